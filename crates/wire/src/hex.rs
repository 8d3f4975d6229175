//! Bytes as hex digits, for hashes, tokens and secrets.

/// Two small hex digits for each byte.
pub fn encode(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    let digit = |digit| char::from_digit(u32::from(digit), 16);
    digits.filter_map(digit).collect()
}

/// The bytes of such a text; none if it is not pairs of hex digits.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let digit = |pair: &[u8], at| char::from(*pair.get(at)?).to_digit(16);
    let byte = |pair| Some((digit(pair, 0)? * 16 + digit(pair, 1)?) as u8);
    text.as_bytes().chunks(2).map(byte).collect()
}
