//! Takes the old keys of a compacted shard from a snapshot, if its records have a gap.
//!
//! The records before the gap would bring deleted keys back, so they are left out. A manifest comes
//! after its chunks, and those after its horizon. So the blocks are read three times: to find the
//! manifest, for the chunks, and for the records from the horizon on.

use millrace::client::RecordBatch;
use millrace::client::snapshots::unpack;
use millrace::offline::owner::Loss;
use millrace::types::{Offset, ShardId};
use millrace::wire::batch::{self, BatchPrefix};
use millrace::wire::block::{self, BlockHeader};
use millrace::wire::snapshot::{Manifest, bytes_of_piece};
use millrace::wire::streams::Tag;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

/// One compacted shard. Its offsets are those of its stream.
#[derive(Default)]
struct Table {
    name: String,
    /// Those since the last gap.
    offsets: Range<u64>,
    /// The newest one that covers the gap. A chunk leaves it once it is read.
    manifest: Option<Manifest>,
    /// The pieces of the next chunk.
    packed: Vec<u8>,
}

/// By the id of the stream, and the shard.
#[derive(Default)]
pub(super) struct Tables(BTreeMap<(u64, u16), Table>);

fn key(tag: &Tag) -> Option<(u64, u16)> {
    let label = tag.label.filter(|it| it.is_compacted)?;
    Some((label.id, label.shard))
}

fn hidden_batches<'a>(
    header: &BlockHeader,
    bytes: &'a [u8],
) -> impl Iterator<Item = (&'a [u8], BatchPrefix)> {
    block::walk(bytes, header)
        .filter(|(bytes, it)| it.record_count > 0 && batch::client_half(bytes).is_hidden())
        .map(|(bytes, it)| (&bytes[it.header_len.into()..], it))
}

impl Tables {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first reading. Returns whether the block belongs to a compacted shard.
    pub(super) fn survey(&mut self, header: &BlockHeader, bytes: &[u8], tag: &Tag) -> bool {
        let Some((key, label)) = key(tag).zip(tag.label) else {
            return false;
        };
        let table = self.0.entry(key).or_insert_with(|| Table {
            name: format!("{}/{}", label.name, label.shard),
            ..Table::default()
        });
        let start = tag.start.shown_offset(header.base_offset).0;
        if start != table.offsets.end {
            (table.offsets.start, table.manifest) = (start, None);
        }
        table.offsets.end = tag.start.shown_offset(header.end_offset).0;
        for (body, prefix) in hidden_batches(header, bytes) {
            let covers = |it: &Manifest| (1..=it.horizon.0).contains(&table.offsets.start);
            let found = Manifest::decode(body).filter(|it| it.epoch == prefix.origin_epoch);
            table.manifest = found.filter(covers).or(table.manifest.take());
        }
        true
    }

    /// The second reading. Returns the records of the chunks that end in this block.
    pub(super) fn kept_in(
        &mut self,
        header: &BlockHeader,
        bytes: &[u8],
        tag: &Tag,
    ) -> io::Result<Vec<RecordBatch>> {
        let mut kept = Vec::new();
        let Some(Table {
            name,
            manifest: Some(manifest),
            packed,
            ..
        }) = key(tag).and_then(|it| self.0.get_mut(&it))
        else {
            return Ok(kept);
        };
        let malformed = || io::Error::other(format!("the snapshot of {name} is malformed"));
        for (body, prefix) in hidden_batches(header, bytes) {
            let place = tag.start.shown_offset(prefix.base_offset);
            let Some(chunk) = (manifest.chunks.first()).filter(|it| it.places.contains(&place))
            else {
                continue;
            };
            packed.extend(bytes_of_piece(manifest.id, body).ok_or_else(malformed)?);
            if chunk.places.last() == Some(&place) {
                let whole = std::mem::take(packed).into();
                kept.extend(unpack(ShardId(0), manifest, whole).ok_or_else(malformed)?);
                manifest.chunks.remove(0);
            }
        }
        Ok(kept)
    }

    /// Where the third reading begins. None if the shard is not compacted.
    pub(super) fn horizon(&self, tag: &Tag) -> Option<Offset> {
        let table = self.0.get(&key(tag)?)?;
        Some(table.manifest.as_ref().map_or(Offset(0), |it| it.horizon))
    }

    /// Whether a snapshot has all that still counts of these records.
    pub(super) fn covers(&self, loss: &Loss) -> bool {
        let tag = &loss.owner.tag;
        let end = loss.end.map(|it| tag.start.shown_offset(Offset(it)));
        end.is_some_and(|end| Some(end) <= self.horizon(tag))
    }

    /// Names a shard whose keys from `from` on are not all given.
    pub(super) fn lack(&self, from: u64) -> Option<String> {
        let is_whole = |it: &&Table| match &it.manifest {
            Some(manifest) => manifest.chunks.is_empty(),
            None => it.offsets.start <= from,
        };
        let Table { name, offsets, .. } = self.0.values().find(|it| !is_whole(it))?;
        Some(format!(
            "{name} is compacted, and this dump lacks keys that were last written before offset {}",
            offsets.start
        ))
    }
}
