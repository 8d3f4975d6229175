//! Stores a record that exceeds a batch, such as that of a group with a thousand members.
//!
//! ```text
//! key      "MRKG" version u8 (1), kind u8 (3), index, count, the whole record's key
//! value    one piece of the whole record's value, which is compressed with zstd
//! ```
//!
//! Members mostly subscribe to the same topics, so one piece is usually enough. The pieces follow
//! each other in the log. If one is missing, the record counts as never written.

use super::stored::{MAGIC, Record};
use super::tenure::End;
use crate::fields::{Reader, put_signed};

const KIND: u8 = 3;
/// The most bytes that a piece adds to the key.
const KEY_BYTES: usize = 32;

/// The records that stand for `record`. Key and value of each have at most `most_bytes` together.
pub fn split(record: Record, most_bytes: usize) -> Vec<Record> {
    if record.key.len() + record.value.len() <= most_bytes {
        return vec![record];
    }
    let packed = zstd::bulk::compress(&record.value, 1).expect("any bytes can be compressed");
    let room = most_bytes.saturating_sub(KEY_BYTES + record.key.len());
    let values = packed.chunks(room.max(1));
    let count = values.len() as i64;
    let piece = |(index, value): (i64, &[u8])| {
        let mut key = [MAGIC, &[KIND]].concat();
        put_signed(&mut key, index);
        put_signed(&mut key, count);
        key.extend(&record.key);
        let value = value.to_vec();
        Record { key, value }
    };
    (0..).zip(values).map(piece).collect()
}

/// Undoes [`split`], for the records of a log in their order.
#[derive(Debug, Default)]
pub struct Joiner {
    packed: Vec<u8>,
    next_index: i64,
}

impl Joiner {
    /// The whole record that ends with this one, if any does.
    pub fn push(&mut self, record: Record) -> Result<Option<Record>, End> {
        let mut before = std::mem::take(self);
        let kind = record.key.strip_prefix(MAGIC);
        let Some(mut key) = kind.and_then(|it| it.strip_prefix(&[KIND])).map(Reader) else {
            return Ok(Some(record));
        };
        let (index, count) = key.signed().zip(key.signed()).ok_or(End::ForeignRecords)?;
        if index == 0 {
            before = Joiner::default();
        }
        if index != before.next_index {
            return Ok(None);
        }
        before.packed.extend(&record.value);
        before.next_index += 1;
        if before.next_index < count {
            *self = before;
            return Ok(None);
        }
        let value = zstd::decode_all(&before.packed[..]).map_err(|_| End::ForeignRecords)?;
        let key = key.0.to_vec();
        Ok(Some(Record { key, value }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(log: &[&[Record]]) -> Vec<Record> {
        let mut joiner = Joiner::default();
        let whole = |record| joiner.push(record).unwrap();
        log.concat().into_iter().filter_map(whole).collect()
    }

    #[test]
    fn a_record_counts_only_with_all_its_pieces() {
        let record = Record {
            key: b"k".to_vec(),
            value: (0..=255).collect(),
        };
        let pieces = split(record.clone(), 133);
        assert_eq!(pieces[1].key, b"MRKG\x01\x03\x02\x06k");
        assert_eq!(joined(&[&pieces[..2], &pieces]), [record]);
        assert_eq!(joined(&[&pieces[1..], &pieces[..1], &pieces[2..]]), []);
    }
}
