//! The checkers of a star: every block ever written, and the committed history of each branch.
//!
//! Blocks are parsed from the bytes that go to a disk or a socket. Together they form one tree for
//! each shard. The committed blocks are a single path in it, which only a forced promotion forks.

use super::world::SHARDS;
use crate::checks::facts::{BatchId, BlockFacts, block_facts};
use crate::checks::verdict::{Checked, Name, ensure};
use millrace::types::OriginId;
use millrace::wire::batch::Kind;
use millrace::wire::block;
use millrace::wire::body::AppendOk;
use millrace::wire::topology::{Topology, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// A block's shard, number and header CRC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub usize, pub u64, pub u32);

impl Key {
    pub fn of(shard: usize, facts: &BlockFacts) -> Key {
        Key(shard, facts.block, facts.header_crc)
    }
}

struct Block {
    facts: BlockFacts,
    parent: Option<Key>,
    /// The newest topology in this block or before it.
    topology: Option<Rc<Topology>>,
    /// The logs that have had it on their disks.
    holders: BTreeSet<usize>,
    committed: bool,
}

/// The committed blocks of one shard in one branch, from block 0 on.
#[derive(Default)]
struct History {
    blocks: Vec<Key>,
    /// The block and first offset of each batch.
    batches: BTreeMap<BatchId, (u64, u64)>,
    versions: BTreeSet<Version>,
}

#[derive(Default)]
pub struct Ledger {
    blocks: BTreeMap<Key, Block>,
    /// By shard and branch.
    histories: BTreeMap<(usize, u32), History>,
    /// The cluster that wrote each epoch of each shard.
    epochs: BTreeMap<(usize, u32), OriginId>,
    /// The epochs that were used before the whole star was restored from a backup.
    retired: BTreeSet<(usize, u32)>,
    /// Acknowledged blocks that were not yet found at the end of a disk's life.
    owed: BTreeSet<Key>,
    /// Arguments of `fed` that can be judged only when their branch has begun.
    fed_early: Vec<(usize, Key, u32)>,
}

impl Ledger {
    /// A node of `cluster` hands these bytes to its disk. The first to write a block is its author.
    pub fn written(&mut self, shard: usize, cluster: OriginId, mut bytes: &[u8]) -> Checked {
        while let Ok(header) = block::read_header(bytes) {
            let key = Key(shard, header.block.0, header.header_crc);
            if !self.blocks.contains_key(&key) {
                self.authored(key, cluster, bytes)?;
            }
            bytes = &bytes[header.padded_len()..];
        }
        Ok(())
    }

    fn authored(&mut self, key: Key, cluster: OriginId, bytes: &[u8]) -> Checked {
        let facts = block_facts(bytes).expect("a write holds whole blocks");
        let parent = key
            .1
            .checked_sub(1)
            .map(|at| Key(key.0, at, facts.prev_header_crc));
        let inherited = parent.and_then(|it| self.blocks[&it].topology.clone());
        let topology = topology_in(bytes).map(Rc::new).or(inherited);
        let owner = *self.epochs.entry((key.0, facts.epoch)).or_insert(cluster);
        ensure(owner == cluster, Name::EpochShared, || {
            format!(
                "clusters {owner} and {cluster} wrote epoch {}: {key:?}",
                facts.epoch
            )
        })?;
        let is_fresh = !self.retired.contains(&(key.0, facts.epoch));
        ensure(is_fresh, Name::EpochShared, || {
            format!("{key:?} has epoch {} of the lost history", facts.epoch)
        })?;
        if let Some(topology) = &topology
            && facts.end_offset > facts.base_offset
        {
            self.check_writer(key, cluster, topology)?;
        }
        let block = Block {
            facts,
            parent,
            topology,
            holders: BTreeSet::new(),
            committed: false,
        };
        self.blocks.insert(key, block);
        Ok(())
    }

    /// Only the primary writes records, and only after every log has committed the switch to it.
    fn check_writer(&self, key: Key, cluster: OriginId, topology: &Topology) -> Checked {
        let (primary, reign) = (topology.primary, topology.reign);
        ensure(primary == cluster, Name::BehindTopology, || {
            format!("cluster {cluster} wrote records in {key:?}, where {primary} is the primary")
        })?;
        let is_closed = |shard| {
            let history = self.histories.get(&(shard, reign.branch()));
            history.is_some_and(|it| it.versions.contains(&reign))
        };
        let alone = reign.0 == 0 || reign.is_forced() || (0..SHARDS).all(is_closed);
        ensure(alone, Name::TwoWriters, || {
            format!("cluster {cluster} wrote records in {key:?} before all logs committed {reign}")
        })
    }

    /// No new block may have an epoch that was used so far.
    pub fn retire_epochs(&mut self) {
        self.retired.extend(self.epochs.keys());
    }

    /// The newest topology in this block or before it.
    pub fn topology_at(&self, key: Key) -> Option<Topology> {
        self.blocks[&key].topology.as_deref().cloned()
    }

    /// The block is durable in `log`.
    pub fn held(&mut self, log: usize, shard: usize, facts: &BlockFacts) -> Checked {
        let key = Key::of(shard, facts);
        let block = self.blocks.get_mut(&key).expect("it was written");
        block.holders.insert(log);
        ensure(
            block.facts.digest == facts.digest,
            Name::BytesDiffer,
            || format!("log {log} holds other bytes in {key:?} than its author wrote"),
        )
    }

    /// A log with these groups of voters counts the block as committed, in `branch`.
    pub fn committed(&mut self, key: Key, branch: u32, voters: &[Vec<usize>]) -> Checked {
        let block = &self.blocks[&key];
        if block.committed {
            return Ok(());
        }
        for set in voters {
            let holders = set.iter().filter(|it| block.holders.contains(it)).count();
            ensure(2 * holders > set.len(), Name::AckedBeforeDurable, || {
                format!("{key:?} counts as committed with {holders} copies among the logs {set:?}")
            })?;
        }
        let len = self
            .histories
            .entry((key.0, branch))
            .or_default()
            .blocks
            .len();
        let added: Vec<Key> = self.path(key).take_while(|it| it.1 >= len as u64).collect();
        let history = self.histories.entry((key.0, branch)).or_default();
        let parent = added.last().map(|first| self.blocks[first].parent);
        ensure(
            parent == Some(history.blocks.last().copied()),
            Name::CommittedChanged,
            || format!("{key:?} does not continue the {len} committed blocks of branch {branch}"),
        )?;
        for key in added.into_iter().rev() {
            let block = self.blocks.get_mut(&key).expect("it is on the path");
            block.committed = true;
            history.blocks.push(key);
            history
                .versions
                .extend(block.topology.as_ref().map(|it| it.version));
            for batch in &block.facts.batches {
                let place = (key.1, batch.base_offset);
                let first = batch.id.and_then(|id| history.batches.insert(id, place));
                ensure(first.is_none(), Name::AckedTwice, || {
                    format!("{:?} is at {first:?} and again in {key:?}", batch.id)
                })?;
            }
        }
        let mut early = std::mem::take(&mut self.fed_early).into_iter();
        early.try_for_each(|(log, key, branch)| self.fed(log, key, Some(branch)))
    }

    /// The block and all blocks before it, newest first.
    fn path(&self, key: Key) -> impl Iterator<Item = Key> {
        std::iter::successors(Some(key), |key| self.blocks[key].parent)
    }

    /// Whether the block is committed in this branch.
    pub fn is_in(&self, branch: u32, key: Key) -> bool {
        let history = self.histories.get(&(key.0, branch));
        history.is_some_and(|it| it.blocks.get(key.1 as usize) == Some(&key))
    }

    /// A log feeds the block to a mirror, as part of `branch`. A promoted cluster that has not
    /// written yet names no branch to its own nodes.
    pub fn fed(&mut self, log: usize, key: Key, branch: Option<u32>) -> Checked {
        let committed = self.blocks.get(&key).is_some_and(|it| it.committed);
        ensure(committed, Name::FedUncommitted, || {
            format!("log {log} feeds {key:?}")
        })?;
        let Some(branch) = branch else { return Ok(()) };
        if !self.histories.contains_key(&(key.0, branch)) {
            self.fed_early.push((log, key, branch));
            return Ok(());
        }
        ensure(self.is_in(branch, key), Name::FedStale, || {
            format!("log {log} fed {key:?}, which is not in branch {branch}")
        })
    }

    /// A leader of `branch` acknowledged a batch at `quorum`.
    pub fn acked(&mut self, shard: usize, branch: u32, id: BatchId, ack: &AppendOk) -> Checked {
        let history = self.histories.entry((shard, branch)).or_default();
        let place = history.batches.get(&id);
        ensure(
            place == Some(&(ack.block.0, ack.base_offset.0)),
            Name::AckedLost,
            || format!("{id:?} got {ack:?}, and is committed at {place:?}"),
        )?;
        self.owed.insert(history.blocks[ack.block.0 as usize]);
        Ok(())
    }

    /// A disk ends with this block, so it has kept or trimmed all earlier ones. Only blocks outside
    /// the branch `except` count: a disk that is replaced does not excuse the primary.
    pub fn found(&mut self, last: Key, except: Option<u32>) {
        let counts = |key: &Key| except.is_none_or(|branch| !self.is_in(branch, *key));
        for key in self.path(last).take_while(counts).collect::<Vec<_>>() {
            self.owed.remove(&key);
        }
    }

    /// Call it after `found` for all disks.
    pub fn nothing_is_lost(&self) -> Checked {
        ensure(self.owed.is_empty(), Name::AckedLost, || {
            format!("no node has the acknowledged blocks {:?}", self.owed)
        })
    }
}

fn topology_in(bytes: &[u8]) -> Option<Topology> {
    let header = block::read_header(bytes).ok()?;
    let mut batches = block::walk(bytes, &header);
    let (batch, prefix) = batches.find(|(_, prefix)| prefix.kind == Kind::Config.number())?;
    Some(Topology::decode(&batch[usize::from(prefix.header_len)..])?.0)
}
