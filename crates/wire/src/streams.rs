//! Streams as frames and logs hold them. A *stream* is a name for some logs of the *pool*.
//!
//! ```text
//! label    id u64, name string, shard u16, shards u16, bytes option(u64), age_s option(u64)
//!          or, if the stream is compacted, the byte 2 in the place of both limits
//! start    block u64, offset u64, epoch_floor u32, epoch_shift u32
//!
//! "MRTG" version u8, stamp u64, block u64, start, option(label)
//! ```
//!
//! The last line is a *tag*: the body of a batch of kind `local`. Each segment repeats the newest
//! tag. The tag alone says whose records a log holds. `catalog.rs` has the list of all streams.

use super::batch::Kind;
use super::block::{self, BlockHeader};
use super::body::BodyError;
use super::cursors::Name;
use super::faults::{Fault, active};
use super::field::{Field, struct_fields, versioned, with_version};
use super::names::StreamName;
use crate::limits::{CURSOR_NAME_BYTES, EPOCH_MAX};
use crate::membership::facts::TrimLimits;
use crate::types::{BlockNo, Epoch, Offset};

const MAGIC: [u8; 4] = *b"MRTG";
const COMPACTED: u8 = 2;

/// The name of the stream that the configured shards form.
pub const DEFAULT: &str = "default";
/// The id of that stream. Its tags hold only a retention.
pub const DEFAULT_ID: u64 = 0;
/// The stream in which the Kafka port keeps its groups and their offsets.
pub const KAFKA_GROUPS: &str = "__kafka_groups";
/// The names that only the Kafka port may create, or that Kafka's tools would misread.
pub const KAFKAS_OWN: [&str; 4] = [
    KAFKA_GROUPS,
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
];

/// What a log of a cluster is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogKind {
    /// A shard of the stream `default`.
    #[default]
    Default,
    /// The log that holds the table of streams.
    Catalog,
    /// A log that is free, or a shard of a stream.
    Pool,
}

impl LogKind {
    /// The kind of log `number`, in a cluster with so many configured `shards`.
    pub fn of(number: u16, shards: u16) -> LogKind {
        match number.checked_sub(shards) {
            None => LogKind::Default,
            Some(0) => LogKind::Catalog,
            Some(_) => LogKind::Pool,
        }
    }
}

/// How many logs a set has: its configured shards, and with a pool also the catalog.
pub fn log_count(shards: u16, stream_shards: u16) -> u16 {
    shards
        .saturating_add(stream_shards)
        .saturating_add((stream_shards > 0).into())
}

/// The stream that a client means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamKey {
    /// Its stored name (`names.rs`), against which rights are checked.
    pub name: Name,
    /// Tells the stream from earlier and later ones of that name.
    pub id: u64,
    /// The stamp of its entry in the table. A log with a lower stamp may not know the stream yet.
    pub stamp: u64,
}

/// Which shard of which stream a log is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    /// The stream's random id.
    pub id: u64,
    /// The stream's name.
    pub name: StreamName,
    /// The log's number in the stream.
    pub shard: u16,
    /// How many shards the stream has.
    pub shards: u16,
    /// What each of them keeps.
    pub retention: TrimLimits,
    /// Whether only a snapshot lets the log trim (`snapshot.rs`). It then has no limits, for good.
    pub is_compacted: bool,
}

/// Where a stream begins in a log, and how its clients count.
///
/// Clients see offsets from 0. They see epochs above those of every deleted stream, so that a
/// position in a deleted stream is no position in its successor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamStart {
    /// The block of the first tag with this id. It begins a segment.
    pub block: BlockNo,
    /// The log's offset for the stream's offset 0.
    pub offset: Offset,
    /// The highest epoch that clients of earlier streams may have seen.
    pub epoch_floor: Epoch,
    /// What is added to the log's epochs to lift them above that.
    pub epoch_shift: u32,
}

impl StreamStart {
    /// A log's offset as the stream's clients see it. Earlier offsets become 0.
    pub fn shown_offset(&self, offset: Offset) -> Offset {
        Offset(offset.0.saturating_sub(self.offset.0))
    }

    /// A client's offset in the log.
    pub fn stored_offset(&self, offset: Offset) -> Offset {
        Offset(offset.0.saturating_add(self.offset.0))
    }

    /// A log's epoch as the stream's clients see it; 0 if it is unknown or older than the stream.
    /// Epochs that the shift lifts above `EPOCH_MAX` all show as `EPOCH_MAX`, so `stored_epoch`
    /// cannot restore them.
    pub fn shown_epoch(&self, epoch: Epoch) -> Epoch {
        let shown = Epoch(epoch.0.saturating_add(self.epoch_shift).min(EPOCH_MAX));
        if epoch.0 == 0 || shown <= self.epoch_floor {
            return Epoch(0);
        }
        shown
    }

    /// A client's epoch in the log. None if it belongs to an earlier stream.
    pub fn stored_epoch(&self, epoch: Epoch) -> Option<Epoch> {
        let is_known = epoch.0 == 0 || epoch > self.epoch_floor;
        is_known.then_some(Epoch(epoch.0.saturating_sub(self.epoch_shift)))
    }
}

/// See the module. The default is the state of a log that was never tagged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tag {
    /// The highest stamp of any order that the log has carried out.
    pub stamp: u64,
    /// The block that brought this tag into the log.
    pub block: BlockNo,
    /// Where the log got its stream, or became free.
    pub start: StreamStart,
    /// None while the log is free.
    pub label: Option<Label>,
}

/// What a command wants of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "orders are rare, and frames box them"
)]
pub enum TagChange {
    /// Tell the tag, and refuse orders with a lower stamp from now on.
    Probe,
    /// Become this shard, or change its name and retention.
    Label(Label),
    /// Drop the records of the stream with this id.
    Free(u64),
}

/// A change of a log's tag, as the table has decided it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TagOrder {
    /// The stamp of the stream's entry in the table.
    pub stamp: u64,
    /// The table's [`StreamStart::epoch_floor`].
    pub epoch_floor: Epoch,
    /// What to do.
    pub change: TagChange,
}

impl Tag {
    /// Whether the log is the one in which the Kafka port keeps its groups.
    pub fn holds_kafka_groups(&self) -> bool {
        self.label
            .is_some_and(|it| it.name.as_str() == KAFKA_GROUPS)
    }

    /// See [`Label::is_compacted`].
    pub fn is_compacted(&self) -> bool {
        self.label.as_ref().is_some_and(|it| it.is_compacted)
    }

    /// The id of the log's stream; `DEFAULT_ID` also for a free log.
    pub fn id(&self) -> u64 {
        self.label.as_ref().map_or(DEFAULT_ID, |it| it.id)
    }

    /// The bytes that a block must keep for this tag.
    pub fn room(&self) -> usize {
        let long = self.label.as_ref().filter(|it| !it.name.is_short());
        78 + long
            .map_or(0, |it| 1 + it.name.as_str().len())
            .max(CURSOR_NAME_BYTES)
    }

    /// The tag after an order, to be written into `block` at `offset` in `epoch`. None if the log
    /// must refuse the order.
    pub fn after(
        &self,
        order: &TagOrder,
        block: BlockNo,
        offset: Offset,
        epoch: Epoch,
    ) -> Option<Tag> {
        let (id, label) = match order.change {
            TagChange::Probe if active(Fault::ProbeKeepsStamp) => return Some(*self),
            TagChange::Probe => {
                let stamp = self.stamp.max(order.stamp);
                return Some(Tag {
                    stamp,
                    block,
                    ..*self
                });
            }
            TagChange::Label(mut label) => {
                // A client of version 0.4 does not know that the stream is compacted.
                if self.is_compacted() {
                    (label.retention, label.is_compacted) = (TrimLimits::default(), true);
                }
                (label.id, Some(label))
            }
            TagChange::Free(id) => (id, None),
        };
        // A late create must not revive a deleted stream.
        if order.stamp < self.stamp && !active(Fault::LabelIgnoresStamp) {
            return None;
        }
        // After a forced promotion, the table may call a used log free.
        if self.label.is_some_and(|it| it.id != id) && !active(Fault::LabelIgnoresId) {
            return None;
        }
        let mut next = Tag {
            stamp: order.stamp,
            block,
            start: self.start,
            label,
        };
        if next.id() != self.id() {
            let seen = self
                .label
                .map_or(Epoch(0), |_| self.start.shown_epoch(epoch));
            let epoch_floor = order.epoch_floor.max(self.start.epoch_floor).max(seen);
            let epoch_shift = (epoch_floor.0 + 1).saturating_sub(epoch.0);
            next.start = StreamStart {
                block,
                offset,
                epoch_floor,
                epoch_shift,
            };
        }
        assert!(
            next.start.epoch_floor >= self.start.epoch_floor,
            "a log never shows the epochs of an earlier stream again"
        );
        assert!(
            next.start == self.start
                || self.label.is_none()
                || next.label.is_none()
                || active(Fault::LabelIgnoresId),
            "only a delete ends the records of a stream"
        );
        Some(next)
    }

    /// The tag in a checked block, if it has one.
    pub fn in_block(bytes: &[u8], header: &BlockHeader) -> Option<Tag> {
        let local = block::walk(bytes, header).filter(|(_, it)| it.kind == Kind::Local.number());
        let mut bodies =
            local.map(|(batch, it)| &batch[usize::from(it.header_len)..it.total_len()]);
        bodies.find_map(Tag::decode)
    }

    /// The body of its batch.
    pub fn encode(&self) -> Vec<u8> {
        with_version(MAGIC, self)
    }

    /// None if the body is about something else, or of another version.
    pub fn decode(body: &[u8]) -> Option<Tag> {
        versioned(MAGIC, body)
    }
}

struct_fields! {
    StreamKey { name, id, stamp }
    TrimLimits { bytes, age_s }
    StreamStart { block, offset, epoch_floor, epoch_shift }
    Tag { stamp, block, start, label }
    TagOrder { stamp, epoch_floor, change }
}

impl Field for Label {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.name.put(out);
        self.shard.put(out);
        self.shards.put(out);
        match self.is_compacted {
            true => out.push(COMPACTED),
            false => self.retention.put(out),
        }
    }

    fn take(from: &mut &[u8]) -> Result<Label, BodyError> {
        let mut label = Label {
            id: Field::take(from)?,
            name: Field::take(from)?,
            shard: Field::take(from)?,
            shards: Field::take(from)?,
            retention: TrimLimits::default(),
            is_compacted: false,
        };
        match from.strip_prefix(&[COMPACTED]) {
            Some(rest) => (*from, label.is_compacted) = (rest, true),
            None => label.retention = Field::take(from)?,
        }
        Ok(label)
    }
}

impl Field for TagChange {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            TagChange::Probe => out.push(0),
            TagChange::Label(label) => {
                out.push(1);
                label.put(out);
            }
            TagChange::Free(id) => {
                out.push(2);
                id.put(out);
            }
        }
    }

    fn take(from: &mut &[u8]) -> Result<TagChange, BodyError> {
        match u8::take(from)? {
            0 => Ok(TagChange::Probe),
            1 => Field::take(from).map(TagChange::Label),
            2 => Field::take(from).map(TagChange::Free),
            _ => Err(BodyError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(id: u64, name: &str) -> TagChange {
        let retention = TrimLimits {
            bytes: Some(5),
            age_s: Some(6),
        };
        let name = StreamName::new(name).unwrap();
        TagChange::Label(Label {
            id,
            name,
            shard: 1,
            shards: 2,
            retention,
            is_compacted: false,
        })
    }

    #[test]
    fn no_later_order_gives_a_compacted_log_a_limit() {
        let TagChange::Label(limited) = label(9, "a") else {
            unreachable!()
        };
        let compacted = Label {
            retention: TrimLimits::default(),
            is_compacted: true,
            ..limited
        };
        let tag = after(Tag::default(), TagChange::Label(compacted));
        assert!(tag.encode().ends_with(b"\x01\0a\x01\0\x02\0\x02"));
        assert_eq!(Tag::decode(&tag.encode()), Some(tag));
        assert_eq!(after(tag, label(9, "a")).label, Some(compacted));
        assert!(!after(after(tag, TagChange::Free(9)), label(10, "a")).is_compacted());
    }

    fn after(tag: Tag, change: TagChange) -> Tag {
        let order = TagOrder {
            stamp: tag.stamp + 1,
            epoch_floor: Epoch(0),
            change,
        };
        let (block, offset) = (BlockNo(tag.block.0 + 3), Offset(tag.start.offset.0 + 4));
        tag.after(&order, block, offset, Epoch(7)).unwrap()
    }

    #[test]
    fn golden_tag() {
        let tag = after(Tag::default(), label(9, "ab"));
        let [one, three, four, five, six, nine] = [1, 3, 4, 5, 6, 9].map(u64::to_le_bytes);
        let head = [&b"MRTG\x01"[..], &one, &three, &three, &four, &[0; 8]].concat();
        let label = [
            &[1][..],
            &nine,
            b"\x02\0ab\x01\0\x02\0\x01",
            &five,
            &[1],
            &six,
        ];
        let bytes = [head, label.concat()].concat();
        assert_eq!(tag.encode(), bytes);
        assert_eq!(Tag::decode(&bytes), Some(tag));
        assert!((0..bytes.len()).all(|len| Tag::decode(&bytes[..len]).is_none()));
    }

    #[test]
    fn the_longest_tag_has_the_stated_size() {
        for len in [CURSOR_NAME_BYTES, crate::names::STREAM_NAME_BYTES] {
            let tag = after(Tag::default(), label(9, &"n".repeat(len)));
            assert_eq!(tag.encode().len(), tag.room());
        }
    }

    #[test]
    fn a_successor_in_the_same_epoch_refuses_the_old_epoch() {
        let first = after(Tag::default(), label(9, "a"));
        let second = after(after(first, TagChange::Free(9)), label(10, "a")).start;
        assert_eq!(second.stored_epoch(first.start.shown_epoch(Epoch(7))), None);
        assert_eq!(
            second.stored_epoch(second.shown_epoch(Epoch(7))),
            Some(Epoch(7))
        );
        assert_eq!(second.stored_offset(Offset(0)), Offset(12));
    }
}
