//! Text as Windows and editors save it: byte order marks, UTF-16, and carriage returns.
//!
//! `millrace append --text` passes its input through a [`Decoder`], and each line through
//! [`clean_line`]. The input is UTF-8, unless its byte order mark names UTF-16.

use encoding_rs::{DecoderResult, UTF_8};
use memchr::memchr;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Stands for bytes that are not text. No UTF-8 has this byte, so [`clean_line`] refuses its line.
const BROKEN: u8 = 0xff;

/// Whether a label's value seems to go on with more labels, as in `a=1,b=2`.
pub fn has_more_labels(value: &[u8]) -> bool {
    let mut later = value.split(|it| b",;& ".contains(it)).skip(1);
    later.any(|it| memchr(b'=', it).is_some_and(|at| at > 0))
}

/// Drops a byte order mark. Files that were joined with `cat` have one on later lines too.
pub(crate) fn without_mark(line: &[u8]) -> &[u8] {
    line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line)
}

/// A decoded line without its byte order mark. Refuses a line that is not text.
pub fn clean_line(line: &[u8]) -> Result<&[u8], &'static str> {
    if line.contains(&0) || str::from_utf8(line).is_err() {
        return Err(
            "it is not text in UTF-8, or in UTF-16 with a byte order mark; fix: convert the input, \
             for example with `iconv -f WINDOWS-1252 -t UTF-8`, or leave out --text to keep its \
             bytes",
        );
    }
    Ok(without_mark(line))
}

/// Converts a stream to UTF-8, and CRLF and CR to LF.
pub struct Decoder {
    decoder: encoding_rs::Decoder,
    follows_return: bool,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder {
            decoder: UTF_8.new_decoder(),
            follows_return: false,
        }
    }
}

impl Decoder {
    /// Converts the next piece of the stream. A piece may end anywhere.
    pub fn decode(&mut self, mut piece: &[u8], is_last: bool) -> Vec<u8> {
        let (mut text, mut buffer) = (Vec::with_capacity(piece.len()), [0; 4096]);
        let decoder = &mut self.decoder;
        loop {
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(piece, &mut buffer, is_last);
            text.extend_from_slice(&buffer[..written]);
            piece = &piece[read..];
            match result {
                DecoderResult::InputEmpty => break,
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => text.push(BROKEN),
            }
        }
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
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines of an input that arrives in pieces of this length. A refused line is `None`.
    fn lines(input: &[u8], piece: usize) -> Vec<Option<String>> {
        let mut decoder = Decoder::default();
        let mut text = Vec::from_iter(input.chunks(piece).flat_map(|it| decoder.decode(it, false)));
        text.extend(decoder.decode(&[], true));
        let line = |line| Some(String::from_utf8(clean_line(line).ok()?.to_vec()).unwrap());
        text.split(|byte| *byte == b'\n').map(line).collect()
    }

    #[test]
    fn every_encoding_and_line_end_gives_the_same_lines_in_any_pieces() {
        let long = "größe 🌡".repeat(1000);
        for end in ["\n", "\r\n", "\r"] {
            let text = format!("\u{feff}{long}{end}{end}\u{feff}b");
            let wide = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
            let inputs: [Vec<u8>; 3] = [
                wide(u16::to_le_bytes),
                wide(u16::to_be_bytes),
                text.clone().into(),
            ];
            for (input, piece) in inputs
                .iter()
                .flat_map(|it| [(it, 1), (it, 3), (it, 1 << 16)])
            {
                assert_eq!(
                    lines(input, piece),
                    [&*long, "", "b"].map(|it| Some(it.to_owned()))
                );
            }
        }
    }

    #[test]
    fn a_line_that_is_not_text_is_refused_and_never_repaired() {
        for (what, input) in [
            ("Latin-1", &b"a\ngr\xf6\xdfe"[..]),
            ("a cut character", b"a\n\xc3"),
            ("UTF-16 without a mark", b"a\nb\0c\0"),
            ("half a surrogate pair", b"\xff\xfea\0\n\0\x3c\xd8b\0"),
            ("half a unit", b"\xff\xfea\0\n\0b"),
        ] {
            assert_eq!(lines(input, 2), [Some("a".to_owned()), None], "{what}");
        }
    }
}
