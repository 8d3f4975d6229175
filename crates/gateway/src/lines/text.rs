//! Text as Windows and editors save it: byte order marks, UTF-16, and carriage returns.
//!
//! `millrace append` stores bytes unchanged, and uses [`oddity`] to warn of such input. With
//! `--text` it passes the input through a [`Decoder`], and each line through [`clean_line`].
//! The command and the gateway both use [`is_binary`] to tell data from lines.

use memchr::{memchr, memmem};

/// How much of an input shows what it is.
const SAMPLE_BYTES: usize = 4096;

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

/// The name for `iconv` of wide text that a [`Decoder`] does not convert.
pub fn unconverted(start: &[u8]) -> Option<&'static str> {
    match start {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Some("UTF-32"),
        [b' '..=b'~', 0, 0, 0, b'\t'..=b'~', 0, 0, 0, ..] => Some("UTF-32LE"),
        [0, 0, 0, b' '..=b'~', 0, 0, 0, b'\t'..=b'~', ..] => Some("UTF-32BE"),
        _ => unmarked_utf16(start),
    }
}

/// The number of the first line in UTF-16, in text that begins in another encoding. PowerShell's
/// `>>` makes such files, and so does `cat`.
pub fn later_utf16_line(text: &[u8]) -> Option<usize> {
    let zero = memchr(0, text)?;
    let start = memchr::memrchr(b'\n', &text[..zero])? + 1;
    begins_utf16(&text[start..]).then(|| 1 + memchr::memchr_iter(b'\n', &text[..start]).count())
}

/// Stricter than [`is_utf16`]: it needs a mark or three Latin characters.
fn begins_utf16(line: &[u8]) -> bool {
    let is_latin = |pairs: &[u8]| {
        pairs.len() >= 6
            && pairs[..6]
                .chunks(2)
                .all(|it| matches!(it, [b'\n' | b'\r' | b' '..=b'~', 0]))
    };
    matches!(line, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) || is_latin(line)
}

/// The name for `iconv` of UTF-16 that only its line ends reveal, because it begins with neither a
/// mark nor a Latin character. That is enough to refuse the input, but not to convert it.
fn unmarked_utf16(start: &[u8]) -> Option<&'static str> {
    let sample = &start[..start.len().min(SAMPLE_BYTES)];
    if !sample.len().is_multiple_of(2) || matches!(sample, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        return None;
    }
    let ends = |end: &[u8]| {
        memmem::find_iter(sample, end)
            .filter(|at| at % 2 == 0)
            .count()
    };
    let (little, big) = (ends(b"\n\0"), ends(b"\0\n"));
    let (encoding, name) = if little >= big {
        (Encoding::LittleEndian, "UTF-16LE")
    } else {
        (Encoding::BigEndian, "UTF-16BE")
    };
    // Other characters seldom have the byte of a line feed.
    let are_most = 2 * little.max(big) > memchr::memchr_iter(b'\n', sample).count();
    // A C program may write the zero that ends each of its strings.
    let is_ascii = sample
        .iter()
        .all(|it| matches!(it, 0 | b'\t' | b'\n' | b'\r' | b' '..=b'~'));
    (are_most && !is_ascii && encoding != Encoding::of(sample)).then_some(name)
}

/// Whether a byte is a control character that text does not have.
pub fn is_control(byte: u8) -> bool {
    byte < b' ' && !b"\t\n\r\x1b".contains(&byte)
}

/// Whether an input is data rather than lines of text.
///
/// Logs come in any encoding. They may have a stray control character, or use one between their
/// fields. So the more an input has the shape of a log, the more it takes to count as binary.
pub fn is_binary(input: &[u8]) -> bool {
    let sample = &input[..input.len().min(SAMPLE_BYTES)];
    let ends_line = input.ends_with(b"\n");
    let first_end = memchr(b'\n', input).unwrap_or(input.len());
    let is_like_log = (ends_line || input.len() > SAMPLE_BYTES) && first_end + 1 < input.len();
    let controls = Vec::from_iter(sample.iter().copied().filter(|it| is_control(*it)));
    if let Some(&first) = controls.first() {
        let has_header = sample.iter().take(2).any(|it| is_control(*it));
        let are_stray = 50 * controls.len() < sample.len() && !has_header;
        let are_separators = is_like_log
            && sample[0] >= b' '
            && controls.iter().all(|it| *it == first)
            && controls.len() > 1
            && 2 * controls.len() < sample.len();
        if !are_stray && !are_separators {
            return true;
        }
    }
    match sample.first() {
        // So begin the maps and lists of MessagePack and CBOR, but no word in UTF-8 or Latin-1.
        Some(0x80..0xc0 | 0xff) => !is_like_log,
        Some(b'\n') => (!ends_line || !controls.is_empty()) && is_protobuf(input),
        _ => false,
    }
}

/// Whether the bytes are exactly a run of numbers and strings, as Protocol Buffers encode them.
/// Such a message begins with a line feed if its first field is a string.
fn is_protobuf(mut bytes: &[u8]) -> bool {
    fn varint(bytes: &mut &[u8]) -> Option<u64> {
        let last = bytes.iter().take(10).position(|it| *it < 0x80)?;
        let digits = bytes.split_off(..=last)?.iter().rev();
        Some(digits.fold(0, |sum, it| sum << 7 | u64::from(it & 0x7f)))
    }
    while !bytes.is_empty() {
        let rest = match varint(&mut bytes).map(|key| key & 7) {
            Some(0) => varint(&mut bytes).map(|_| bytes),
            Some(1) => bytes.get(8..),
            Some(2) => varint(&mut bytes).and_then(|len| bytes.get(len as usize..)),
            Some(5) => bytes.get(4..),
            _ => None,
        };
        let Some(rest) = rest else { return false };
        bytes = rest;
    }
    true
}

/// Whether a label's value seems to go on with more labels, as in `a=1,b=2`.
pub fn has_more_labels(value: &[u8]) -> bool {
    let mut later = value.split(|it| b",;& ".contains(it)).skip(1);
    later.any(|it| memchr(b'=', it).is_some_and(|at| at > 0))
}

/// What shows that a line is text from Windows, as the rest of a sentence about the line.
pub fn oddity(line: &[u8], is_first: bool) -> Option<&'static str> {
    if is_first && is_utf16(line) || begins_utf16(line) {
        Some("looks like UTF-16, which is not split into lines correctly")
    } else if line.starts_with(BYTE_ORDER_MARK) {
        Some("begins with a byte order mark")
    } else if line.ends_with(b"\r") {
        Some("ends with a carriage return")
    } else {
        memchr(b'\r', line).map(|_| "has a carriage return, which does not end a record")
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
        if begins_utf16(line) {
            return Err("the input changes to UTF-16 here; fix: append the rest on its own");
        }
        if line.starts_with(&[0x1f, 0x8b]) {
            return Err("it is not text, but packed by gzip; fix: pipe it through `gunzip`");
        }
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
