//! The names of streams, and of Kafka's groups.
//!
//! A stream may have any name that Kafka allows a topic. Frames, rights and the table of streams
//! hold its *stored* name, which follows the narrower rule of cursors:
//!
//! | as typed | stored |
//! |---|---|
//! | `orders.v1` | `orders_-v1`: a dot becomes `_-` |
//! | too long for that, or a number | its start, `_`, and a hash of 16 hex digits |
//!
//! A name is *short* if its stored name tells it. Any other one also stands in the stream's tags
//! and in the catalog, once the capability `long_names` is finalized.

use super::body::BodyError;
use super::cursors::Name;
use super::field::Field;
use crate::limits::CURSOR_NAME_BYTES;
use core::fmt;

/// The most characters of a stream's name, as in Kafka.
pub const STREAM_NAME_BYTES: usize = 249;

const DOT: &str = "_-";
/// Precedes a name that is not short, in place of its stored name.
const AS_TYPED: char = '=';

/// A stream's name, as users see it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamName {
    text: [u8; STREAM_NAME_BYTES],
    len: u8,
    stored: Name,
}

impl StreamName {
    /// The rule, as the end of a sentence about a name.
    pub const RULE: &str =
        "must have 1 to 249 letters, digits, dots, _ and -, and not be `.` or `..`";

    /// None if the text breaks the rule. `_-` is another way to type a dot.
    pub fn new(text: &str) -> Option<StreamName> {
        let is_good = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let fits = (1..=STREAM_NAME_BYTES).contains(&text.len()) && ![".", ".."].contains(&text);
        if !fits || !text.bytes().all(is_good) {
            return None;
        }
        let spelled = text.replace('.', DOT);
        let plain = Name::new(&spelled).filter(|_| !is_number(text));
        Some(StreamName::with(
            &spelled.replace(DOT, "."),
            plain.unwrap_or_else(|| shortened(&spelled)),
        ))
    }

    fn with(text: &str, stored: Name) -> StreamName {
        let mut bytes = [0; STREAM_NAME_BYTES];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        StreamName {
            text: bytes,
            len: text.len() as u8,
            stored,
        }
    }

    /// The name by which frames, rights and the table know the stream.
    pub fn stored(&self) -> Name {
        self.stored
    }

    /// See the module.
    pub fn is_short(&self) -> bool {
        *self == self.stored.into()
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.text[..self.len.into()]).expect("a name is ASCII")
    }
}

/// The short name that is stored so.
impl From<Name> for StreamName {
    fn from(stored: Name) -> StreamName {
        StreamName::with(&stored.as_str().replace(DOT, "."), stored)
    }
}

impl fmt::Display for StreamName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for StreamName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl Field for StreamName {
    fn put(&self, out: &mut Vec<u8>) {
        match self.is_short() {
            true => self.stored.put(out),
            false => format!("{AS_TYPED}{self}").put(out),
        }
    }

    fn take(from: &mut &[u8]) -> Result<StreamName, BodyError> {
        let text = String::take(from)?;
        let name = match text.strip_prefix(AS_TYPED) {
            Some(typed) => {
                StreamName::new(typed).filter(|it| !it.is_short() && it.as_str() == typed)
            }
            None => Name::new(&text).map(StreamName::from),
        };
        name.ok_or(BodyError)
    }
}

/// Whether a list of rights would take the text for shards.
pub fn is_number(text: &str) -> bool {
    text.bytes().all(|it| it.is_ascii_digit() || it == b'-')
}

/// The cursor whose right covers a Kafka group of any name.
pub fn cursor_of_group(group: &str) -> Name {
    Name::new(group).unwrap_or_else(|| shortened(group))
}

/// FNV-1a, for names and ids that must be the same in every version. It is easy to collide.
pub fn stable_hash(parts: impl Iterator<Item = u64>) -> u64 {
    let step = |hash: u64, part: u64| (hash ^ part).wrapping_mul(0x100_0000_01b3);
    parts.fold(0xcbf2_9ce4_8422_2325, step)
}

fn shortened(text: &str) -> Name {
    // Only whoever grants a right chooses the name that it covers.
    let hash = format!("_{:016x}", stable_hash(text.bytes().map(u64::from)));
    let plain = |it: char| {
        if it.is_ascii_alphanumeric() || it == '-' {
            it
        } else {
            '_'
        }
    };
    let start = String::from_iter(text.chars().map(plain).take(CURSOR_NAME_BYTES - hash.len()));
    Name::new(&(start + &hash)).expect("it has only such characters")
}

#[cfg(test)]
mod tests {
    //! Tests of stored names.

    use super::*;
    use proptest::prelude::*;

    #[test]
    fn stored_names_never_change() {
        let stored = |text: &str| StreamName::new(text).unwrap().stored().to_string();
        assert_eq!(stored("orders.v1"), "orders_-v1");
        assert_eq!(stored("orders_-v1"), "orders_-v1");
        assert_eq!(stored("12"), "12_07f89407b4ba0c0a");
        assert_eq!(
            stored(&"n".repeat(65)),
            "n".repeat(47) + "_64c34f2133638b71"
        );
        for bad in ["", ".", "..", "a b", "a/b", "é", &"n".repeat(250)] {
            assert_eq!(StreamName::new(bad), None, "{bad}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_name_returns_as_typed(text in "[a1._-]{3,8}|[a1._-]{30,249}") {
            let (name, mut bytes) = (StreamName::new(&text).unwrap(), Vec::new());
            name.put(&mut bytes);
            let read = StreamName::take(&mut &bytes[..]).unwrap();
            prop_assert_eq!((read, read.as_str()), (name, &*text.replace(DOT, ".")));
            let by_stored = StreamName::new(name.stored().as_str()).unwrap();
            prop_assert_eq!(by_stored.stored(), name.stored());
        }
    }
}
