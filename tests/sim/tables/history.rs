//! Judges a reader's records by the committed blocks and by what the writer has sent.

use super::SHARD;
use super::guests::Reader;
use crate::checks::checker::Checker;
use crate::checks::facts::client_digest;
use crate::checks::verdict::{Checked, Name, ensure};
use crate::set::world::World;
use std::collections::BTreeMap;

/// A key and its value. None deletes the key.
pub type Change = (u16, Option<u64>);

/// The records by offset. None is a record without a key, from the world's own clients.
pub type Records = BTreeMap<u64, Option<Change>>;

pub struct History {
    pub delete_retention_us: u64,
    /// The writer's batches, by digest.
    sent: BTreeMap<u64, Vec<Change>>,
}

impl History {
    pub fn new(delete_retention_us: u64) -> History {
        History {
            delete_retention_us,
            sent: BTreeMap::new(),
        }
    }

    pub fn note_sent(&mut self, batch: &[u8], changes: Vec<Change>) {
        self.sent.insert(client_digest(batch), changes);
    }

    /// All that the stream has ever held below `end`, in one branch.
    fn records(&self, checker: &Checker, end: u64) -> Records {
        let (mut records, mut start) = (Records::new(), None);
        for block in (0..).map_while(|it| checker.committed_block(it)) {
            start = start.or(block
                .tag
                .filter(|it| it.label.is_some())
                .map(|it| it.start.offset.0));
            let Some(start) = start else { continue };
            for batch in &block.batches {
                let offsets = batch.base_offset - start..batch.end_offset() - start;
                match self.sent.get(&batch.digest) {
                    Some(changes) => records.extend(offsets.zip(changes.iter().copied().map(Some))),
                    None if batch.id.is_some() => records.extend(offsets.map(|it| (it, None))),
                    None => {}
                }
            }
        }
        records.split_off(&end);
        records
    }

    /// The reader has reported this end.
    pub fn check(&self, world: &World, reader: &Reader, end: u64) -> Checked {
        let may_miss_deletes = world.now_us - reader.began_us >= self.delete_retention_us;
        let branches = world.checker.branches(SHARD);
        let faults = branches
            .map(|(_, it)| fault(&self.records(it, end), &reader.records, may_miss_deletes));
        let faults = Vec::from_iter(faults);
        ensure(faults.contains(&None), Name::ReadWrong, || {
            format!("a read up to {end}: {faults:?}")
        })
    }
}

fn table(records: &Records) -> BTreeMap<u16, Option<u64>> {
    records.values().flatten().copied().collect()
}

fn fault(all: &Records, read: &Records, may_miss_deletes: bool) -> Option<String> {
    if let Some(wrong) = read.iter().find(|(offset, it)| all.get(offset) != Some(it)) {
        return Some(format!("{wrong:?} is not in the log"));
    }
    if let Some((offset, _)) = all
        .iter()
        .find(|(at, it)| it.is_none() && !read.contains_key(at))
    {
        return Some(format!("record {offset} has no key, and is missing"));
    }
    let found = table(read);
    table(all).into_iter().find_map(|(key, value)| {
        let got = found.get(&key).copied().flatten();
        let is_right = got == value || value.is_none() && may_miss_deletes;
        (!is_right).then(|| format!("key {key} is {got:?}, not {value:?}"))
    })
}
