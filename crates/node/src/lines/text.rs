//! Text as Windows and editors save it: byte order marks, UTF-16, and carriage returns.
//!
//! `millrace append` stores bytes unchanged, and uses [`oddity`] to warn of such input. With
//! `--text` it passes the input through a [`Decoder`], and each line through [`clean_line`].

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Stands for broken UTF-16. No UTF-8 has this byte, so [`finish_line`] refuses its line.
const BROKEN: u8 = 0xff;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Utf8,
    LittleEndian,
    BigEndian,
}

impl Encoding {
    /// Without a byte order mark, UTF-16 is recognized if it begins with a Latin character.
    fn of(start: &[u8]) -> Encoding {
        match start {
            [0xff, 0xfe, ..] | [1..=255, 0, ..] => Encoding::LittleEndian,
            [0xfe, 0xff, ..] | [0, 1..=255, ..] => Encoding::BigEndian,
            _ => Encoding::Utf8,
        }
    }
}

/// Whether a stream that begins like this is probably UTF-16.
pub fn is_utf16(start: &[u8]) -> bool {
    Encoding::of(start) != Encoding::Utf8
}

/// What shows that a line is text from Windows, as the rest of a sentence about the line.
pub fn oddity(line: &[u8], is_first: bool) -> Option<&'static str> {
    if is_first && is_utf16(line) {
        Some("looks like UTF-16, which is not split into lines correctly")
    } else if line.starts_with(BYTE_ORDER_MARK) {
        Some("begins with a byte order mark")
    } else {
        line.ends_with(b"\r")
            .then_some("ends with a carriage return")
    }
}

/// Drops a byte order mark, which joined files also have on later lines. Refuses what is no text.
pub fn finish_line(line: &mut Vec<u8>) -> Result<(), &'static str> {
    let mark = line.len() - clean_line(line)?.len();
    line.drain(..mark);
    Ok(())
}

/// Like [`finish_line`], for a borrowed line.
pub fn clean_line(line: &[u8]) -> Result<&[u8], &'static str> {
    let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
    if line.contains(&0) || str::from_utf8(line).is_err() {
        return Err(
            "it is not text in UTF-8 or UTF-16; fix: convert the input, for example with \
                    `iconv -f WINDOWS-1252 -t UTF-8`, or leave out --text to keep its bytes",
        );
    }
    Ok(line)
}

/// Converts a stream in UTF-8 or UTF-16 to UTF-8, and CRLF and CR to LF.
#[derive(Debug, Default)]
pub struct Decoder {
    encoding: Option<Encoding>,
    /// The start of a character or of the stream; at most three bytes.
    rest: Vec<u8>,
    follows_return: bool,
}

impl Decoder {
    /// Converts the next piece of the stream. A piece may end anywhere.
    pub fn decode(&mut self, piece: &[u8], is_last: bool) -> Vec<u8> {
        self.rest.extend_from_slice(piece);
        if self.encoding.is_none() && self.rest.len() < 2 && !is_last {
            return Vec::new();
        }
        let mut text = match *self.encoding.get_or_insert(Encoding::of(&self.rest)) {
            Encoding::Utf8 => core::mem::take(&mut self.rest),
            Encoding::LittleEndian => self.narrow(u16::from_le_bytes, is_last),
            Encoding::BigEndian => self.narrow(u16::from_be_bytes, is_last),
        };
        text.retain_mut(|byte| {
            let follows_return = core::mem::replace(&mut self.follows_return, *byte == b'\r');
            let is_kept = !(follows_return && *byte == b'\n');
            if *byte == b'\r' {
                *byte = b'\n';
            }
            is_kept
        });
        text
    }

    /// Takes the whole characters out of `rest`, which is UTF-16.
    fn narrow(&mut self, unit: fn([u8; 2]) -> u16, is_last: bool) -> Vec<u8> {
        let pairs = self.rest.as_chunks().0;
        let mut units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        // The first half of a surrogate pair waits for the second.
        units.pop_if(|last| !is_last && (0xd800..0xdc00).contains(last));
        self.rest.drain(..2 * units.len());
        let mut text = Vec::with_capacity(units.len());
        for character in char::decode_utf16(units) {
            match character {
                Ok(it) => text.extend_from_slice(it.encode_utf8(&mut [0; 4]).as_bytes()),
                Err(_) => text.push(BROKEN),
            }
        }
        if is_last && self.rest.pop().is_some() {
            text.push(BROKEN);
        }
        text
    }
}

#[cfg(test)]
#[path = "text_tests.rs"]
mod tests;
