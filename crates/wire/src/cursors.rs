//! Cursors as frames and logs hold them. A *cursor* is a name with the next offset to read.
//!
//! ```text
//! entry    name string, offset u64, epoch u32, holder u64, moved_us u64, trim_after_s option(u32)
//!
//! "MRCE" version u8, entry          a cursor's whole new entry
//! "MRCD" version u8, name string    a cursor is deleted
//! "MRCT" version u8, list(entry)    all cursors, ascending by name, at the start of a segment
//! ```
//!
//! Each of the three is the body of a batch of kind `local`, whose CRCs cover it. Fields are
//! encoded as in frames (`field.rs`). `wal/write/cursors.rs` keeps the table.
//!
//! A cursor lives in the log that it reads, so replication, repair, backups and mirrors carry it
//! unchanged, and it cannot outlive the records before it.

use super::body::BodyError;
use super::bytes::position_fits;
use super::field::{Field, with_version};
use crate::limits::{CURSOR_NAME_BYTES, CURSORS};
use crate::types::{BlockNo, Epoch, Offset};
use core::fmt;

const ENTRY: [u8; 4] = *b"MRCE";
const DELETED: [u8; 4] = *b"MRCD";
const TABLE: [u8; 4] = *b"MRCT";
const VERSION: u8 = 1;

/// Maximum bytes of a table with this many entries.
pub const fn max_len(entries: usize) -> usize {
    7 + entries * (CURSOR_NAME_BYTES + 35)
}

/// The name of a cursor: 1 to 64 letters, digits, `_` and `-`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name([u8; CURSOR_NAME_BYTES]);

impl Name {
    /// The rule, as the end of a sentence about a name.
    pub const RULE: &str = "must have 1 to 64 letters, digits, _ and -";

    /// None if the text breaks the rule.
    pub fn new(text: &str) -> Option<Name> {
        // Allow no more: with a dot in one name, released clients could not read the list of
        // streams.
        let is_good = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        let mut bytes = [0; CURSOR_NAME_BYTES];
        bytes
            .get_mut(..text.len())?
            .copy_from_slice(text.as_bytes());
        (!text.is_empty() && text.bytes().all(is_good)).then_some(Name(bytes))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        let text = str::from_utf8(&self.0).expect("a name is ASCII");
        text.trim_end_matches('\0')
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl Field for Name {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_str().to_owned().put(out);
    }

    fn take(from: &mut &[u8]) -> Result<Name, BodyError> {
        Name::new(&String::take(from)?).ok_or(BodyError)
    }
}

/// One cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Identifies the cursor within its log.
    pub name: Name,
    /// The next record to read.
    pub offset: Offset,
    /// Epoch of the record before it; 0 if that is not known.
    pub epoch: Epoch,
    /// The random id of the reader that may commit, or of the last request to set it; 0 for none.
    pub holder: u64,
    /// When the offset last changed, by the leader's clock: microseconds since the Unix epoch.
    /// Any other change adds 1, so that it orders a cursor's entries.
    pub moved_us: u64,
    /// If the cursor is *marked*: the age at which segments before it are trimmed.
    pub trim_after_s: Option<u32>,
}

impl Entry {
    /// Whether this entry keeps the mark of `before`, and is not behind it. If such a change is
    /// lost, no record is skipped or trimmed early.
    pub fn is_forward_from(&self, before: &Entry) -> bool {
        self.offset >= before.offset && self.trim_after_s == before.trim_after_s
    }
}

impl Field for Entry {
    fn put(&self, out: &mut Vec<u8>) {
        self.name.put(out);
        self.offset.put(out);
        self.epoch.put(out);
        self.holder.put(out);
        self.moved_us.put(out);
        self.trim_after_s.put(out);
    }

    fn take(from: &mut &[u8]) -> Result<Entry, BodyError> {
        let entry = Entry {
            name: Field::take(from)?,
            offset: Field::take(from)?,
            epoch: Field::take(from)?,
            holder: Field::take(from)?,
            moved_us: Field::take(from)?,
            trim_after_s: Field::take(from)?,
        };
        let fits = position_fits(entry.offset.0);
        fits.then_some(entry).ok_or(BodyError)
    }
}

/// What one batch says about a log's cursors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A cursor is created or changed.
    Entry(Entry),
    /// A cursor is deleted.
    Deleted(Name),
    /// These are all cursors.
    Table(Vec<Entry>),
}

impl Change {
    /// The body of its batch.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Change::Entry(entry) => with_version(ENTRY, entry),
            Change::Deleted(name) => with_version(DELETED, name),
            Change::Table(entries) => with_version(TABLE, entries),
        }
    }

    /// None if the body is about something else, or of another version.
    pub fn decode(body: &[u8]) -> Option<Change> {
        let (magic, rest) = body.split_first_chunk()?;
        let from = &mut rest.strip_prefix(&[VERSION])?;
        let change = match *magic {
            ENTRY => Change::Entry(Field::take(from).ok()?),
            DELETED => Change::Deleted(Field::take(from).ok()?),
            TABLE if body.len() <= max_len(CURSORS) => {
                let entries: Vec<Entry> = Field::take(from).ok()?;
                let is_sorted = entries.is_sorted_by(|one, next| one.name < next.name);
                is_sorted.then_some(Change::Table(entries))?
            }
            _ => return None,
        };
        from.is_empty().then_some(change)
    }
}

/// A moment of a log, as its leader names it: see `shard/stamps.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// How many requests to open, set or delete it had decided, modulo 2^32.
    pub count: u32,
    /// The leader's high watermark when it gave out the stamp.
    pub committed_end: BlockNo,
}

impl Stamp {
    /// Always stale, so a request with it only fetches a stamp.
    pub const NONE: Stamp = Stamp::from_details([0; 2]);

    /// The stamp that the error `CursorChanged` carries.
    pub const fn from_details([first, second]: [u64; 2]) -> Stamp {
        Stamp {
            epoch: Epoch(first as u32),
            count: (first >> 32) as u32,
            committed_end: BlockNo(second),
        }
    }

    /// The stamp as the details of that error.
    pub fn details(self) -> [u64; 2] {
        let first = u64::from(self.count) << 32 | u64::from(self.epoch.0);
        [first, self.committed_end.0]
    }
}

impl Field for Stamp {
    fn put(&self, out: &mut Vec<u8>) {
        self.details().iter().for_each(|number| number.put(out));
    }

    fn take(from: &mut &[u8]) -> Result<Stamp, BodyError> {
        Ok(Stamp::from_details([u64::take(from)?, u64::take(from)?]))
    }
}

/// What a `Cursor` frame asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Gives the cursor to a reader. The position counts only if the cursor is new.
    Open,
    /// Moves the cursor forward, if the reader still holds it.
    Commit,
    /// Returns all cursors.
    List,
    /// Creates or moves the cursor, and takes it away from its reader.
    Set,
    /// Deletes the cursor.
    Delete,
}

/// What a worker of a group asks for in a `Claim` frame. A *group* is a cursor name that several
/// readers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimKind {
    /// Says that the worker lives, and renews its lease if it holds the cursor.
    Attend,
    /// Opens the cursor, unless another worker's lease still runs.
    Take,
    /// Gives the cursor up, if the worker holds it.
    Release,
    /// Says that the worker ends.
    Leave,
}

/// The position that a `Cursor` frame names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The frame's offset.
    Offset,
    /// The log start.
    Start,
    /// The high watermark.
    End,
}

/// What `Operation::Set` does with the cursor's mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marking {
    /// The mark stays as it is.
    Keep,
    /// The cursor gets the frame's `trim_after_s`.
    Replace,
}

#[cfg(test)]
mod tests {
    //! Tests of stored cursors: golden bytes, names, and bytes that are something else.

    use super::*;
    use crate::golden;
    use proptest::prelude::*;

    const GOLDEN: &str = include_str!("../../../tests/data/wire/cursors.txt");

    fn entry(name: &str, trim_after_s: Option<u32>) -> Entry {
        Entry {
            name: Name::new(name).unwrap(),
            offset: Offset(0x1112_1314_1516_1718),
            epoch: Epoch(0x2122_2324),
            holder: 0x3132_3334_3536_3738,
            moved_us: 0x4142_4344_4546_4748,
            trim_after_s,
        }
    }

    fn examples() -> [Change; 3] {
        [
            Change::Entry(entry("billing", None)),
            Change::Deleted(Name::new("billing").unwrap()),
            Change::Table(vec![entry("a", Some(0x5152_5354)), entry("b", None)]),
        ]
    }

    #[test]
    fn stored_cursors_have_their_golden_bytes() {
        let lines: Vec<_> = golden::lines(GOLDEN).collect();
        assert_eq!(lines.len(), 3);
        for (words, change) in lines.iter().zip(examples()) {
            let bytes = golden::unhex(&words[1..]);
            assert_eq!(change.encode(), bytes, "{}", words[0]);
            assert_eq!(Change::decode(&bytes), Some(change));
        }
    }

    #[test]
    fn the_longest_table_has_the_stated_length() {
        let longest = |number| entry(&format!("{number:064}"), Some(1));
        let table = Change::Table((0..CURSORS).map(longest).collect());
        assert_eq!(table.encode().len(), max_len(CURSORS));
        assert_eq!(Change::decode(&table.encode()), Some(table));
    }

    #[test]
    fn names_follow_their_rule() {
        for good in ["a", "Billing_2-x", &"x".repeat(64)] {
            assert_eq!(Name::new(good).unwrap().as_str(), good);
        }
        for bad in ["", "a b", "a/b", "a\0", "ä", "a.b", &"x".repeat(65)] {
            assert_eq!(Name::new(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn a_table_with_a_name_twice_is_no_table() {
        let twice = Change::Table(vec![entry("a", None), entry("a", None)]);
        assert_eq!(Change::decode(&twice.encode()), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn changed_bytes_are_refused_or_encode_the_same(
            which in 0..3_usize,
            edits in prop::collection::vec(any::<(usize, u8)>(), 0..3),
            len in 0..120_usize,
        ) {
            let mut bytes = examples()[which].encode();
            for (at, byte) in edits {
                let at = at % bytes.len();
                bytes[at] = byte;
            }
            bytes.truncate(len);
            if let Some(change) = Change::decode(&bytes) {
                prop_assert_eq!(change.encode(), bytes);
            }
        }
    }
}
