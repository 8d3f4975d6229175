//! The account of a whole world: every block ever written, and a checker for each branch of each
//! shard.
//!
//! The blocks of a shard form a tree. Its committed blocks are a single path, a *branch*, which
//! only an operator forks: by a forced promotion or by a restore. A set has one shard and begins
//! with one branch. This file routes facts to the right `Checker`, and has the checks that span
//! branches, shards or clusters.

use super::checker::{Checker, SentAppend};
use super::excuses;
use super::facts::{BatchId, BlockFacts, block_facts};
use super::log_checks::{NodeLog, Outcome};
use super::verdict::{Checked, Name, Verdict, ensure};
use millrace::types::OriginId;
use millrace::wire::batch::Kind;
use millrace::wire::block;
use millrace::wire::topology::{Topology, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

/// A block's shard, number and header CRC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub usize, pub u64, pub u32);

impl Key {
    pub fn of(shard: usize, facts: &BlockFacts) -> Key {
        Key(shard, facts.block, facts.header_crc)
    }
}

#[derive(Debug)]
struct Block {
    parent: Option<Key>,
    /// The newest topology in this block or before it.
    topology: Option<Rc<Topology>>,
}

/// As a `Checker`, it stands for the current branch of shard 0: all that a set has.
#[derive(Debug)]
pub struct Ledger {
    /// By shard and branch.
    checkers: Vec<BTreeMap<u32, Checker>>,
    /// The branch that the operator goes on with.
    current: u32,
    blocks: BTreeMap<Key, Block>,
    /// The cluster that wrote each epoch of each shard.
    epochs: BTreeMap<(usize, u32), OriginId>,
    /// The epochs that were used before a restore.
    retired: BTreeSet<(usize, u32)>,
    /// The branches that a restore has ended.
    restored_over: BTreeSet<u32>,
    /// Blocks of abandoned branches that were still on a disk at the end of its life.
    kept: BTreeSet<Key>,
    /// Arguments of `fed` that can be judged only when their branch has begun.
    fed_early: Vec<(usize, Key, u32)>,
    /// A shard added to a running star, and the version by then. No earlier switch needs it.
    pub added: Option<(usize, Version)>,
}

impl Deref for Ledger {
    type Target = Checker;

    fn deref(&self) -> &Checker {
        self.current(0)
    }
}

impl DerefMut for Ledger {
    fn deref_mut(&mut self) -> &mut Checker {
        self.branch_mut(0, self.current)
    }
}

// Branches.
impl Ledger {
    pub fn new(shards: usize, members: usize) -> Ledger {
        let first = |_| BTreeMap::from([(0, Checker::new(members))]);
        Ledger {
            checkers: (0..shards).map(first).collect(),
            current: 0,
            blocks: BTreeMap::new(),
            epochs: BTreeMap::new(),
            retired: BTreeSet::new(),
            restored_over: BTreeSet::new(),
            kept: BTreeSet::new(),
            fed_early: Vec::new(),
            added: None,
        }
    }

    pub fn branch(&self, shard: usize, branch: u32) -> &Checker {
        &self.checkers[shard][&branch]
    }

    pub fn branch_mut(&mut self, shard: usize, branch: u32) -> &mut Checker {
        let checker = self.checkers[shard].get_mut(&branch);
        checker.expect("`is_ordered` has seen the branch")
    }

    pub fn branches(&self, shard: usize) -> impl DoubleEndedIterator<Item = (u32, &Checker)> {
        self.checkers[shard].iter().map(|(id, it)| (*id, it))
    }

    pub fn current(&self, shard: usize) -> &Checker {
        self.branch(shard, self.current)
    }

    pub fn go_on_with(&mut self, branch: u32) {
        self.current = branch;
    }

    /// The operator forces a promotion. The branch begins with its first commit.
    pub fn fork(&mut self, branch: u32) {
        for branches in &mut self.checkers {
            let fork = branches[&0].fork();
            branches.entry(branch).or_insert(fork);
        }
    }

    /// All clusters are lost, and one is restored. It may use no epoch that was used so far.
    pub fn restore(&mut self, branch: u32) {
        self.retired.extend(self.epochs.keys());
        self.restored_over.extend(self.checkers[0].keys());
        self.fork(branch);
        self.current = branch;
    }

    /// Checks that a node's branch comes from an order.
    pub fn is_ordered(&self, node: usize, branch: u32) -> Checked {
        ensure(
            self.checkers[0].contains_key(&branch),
            Name::WrongRole,
            || format!("node {node} is on branch {branch}, which no operator has begun"),
        )
    }

    /// Whether the block is committed in this branch.
    pub fn is_in(&self, branch: u32, key: Key) -> bool {
        let block = self.branch(key.0, branch).committed_block(key.1);
        block.is_some_and(|it| it.header_crc == key.2)
    }
}

// Appends and commits.
impl Ledger {
    pub fn append_sent(&mut self, shard: usize, id: BatchId, append: SentAppend) {
        let branches = self.checkers[shard].values_mut();
        branches.for_each(|it| it.append_sent(id, append));
    }

    pub fn append_refused(&mut self, shard: usize, id: BatchId) {
        let branches = self.checkers[shard].values_mut();
        branches.for_each(|it| it.append_refused(id));
    }

    /// A node that acts in `branch` counts a block as committed, and `holders` disks have it.
    /// Returns the newest branch with that block.
    pub fn committed(
        &mut self,
        node: usize,
        (shard, branch): (usize, u32),
        facts: &Rc<BlockFacts>,
        holders: usize,
    ) -> Result<u32, Verdict> {
        let has_it = |it: &Checker| it.committed_block(facts.block) == Some(facts);
        if let Some((known, _)) = self.branches(shard).rfind(|(_, it)| has_it(it)) {
            return Ok(known);
        }
        // A branch begins with the blocks of another one.
        let end = self.branch(shard, branch).committed_end();
        if end < facts.block {
            let parent = Key(shard, facts.block - 1, facts.prev_header_crc);
            let source = self.branches(shard).find(|it| self.is_in(it.0, parent));
            let inherited = source.map(|it| &it.1.committed[end as usize..facts.block as usize]);
            for block in inherited.unwrap_or_default().to_vec() {
                let checker = self.branch_mut(shard, branch);
                checker.committed_seen(node, &block, usize::MAX)?;
            }
        }
        let checker = self.branch_mut(shard, branch);
        checker.committed_seen(node, facts, holders)?;
        for (node, key, branch) in std::mem::take(&mut self.fed_early) {
            self.fed(node, key, Some(branch))?;
        }
        Ok(branch)
    }

    /// A node feeds the block to a mirror, as part of `branch`. A promoted cluster that has not
    /// written yet names no branch to its own nodes.
    pub fn fed(&mut self, node: usize, key: Key, branch: Option<u32>) -> Checked {
        let is_committed = self.branches(key.0).any(|it| self.is_in(it.0, key));
        ensure(is_committed, Name::FedUncommitted, || {
            format!("node {node} feeds {key:?}")
        })?;
        let Some(branch) = branch else { return Ok(()) };
        if self.branch(key.0, branch).committed_end() == 0 {
            self.fed_early.push((node, key, branch));
            return Ok(());
        }
        ensure(self.is_in(branch, key), Name::FedStale, || {
            format!("node {node} fed {key:?}, which is not in branch {branch}")
        })
    }
}

// The tree of blocks.
impl Ledger {
    /// A node of `cluster` hands these bytes to its disk. The first to write a block is its author.
    pub fn written(&mut self, shard: usize, cluster: OriginId, mut bytes: &[u8]) -> Checked {
        while let Ok(header) = block::read_header(bytes) {
            let key = Key(shard, header.block.0, header.header_crc);
            if !self.blocks.contains_key(&key) {
                self.authored(key, cluster, bytes)?;
            }
            bytes = bytes.get(header.padded_len()..).unwrap_or_default();
        }
        Ok(())
    }

    fn authored(&mut self, key: Key, cluster: OriginId, bytes: &[u8]) -> Checked {
        // `Checker::block_written` judges bytes that are no sound block.
        let Some(facts) = block_facts(bytes).filter(|it| it.sound) else {
            return Ok(());
        };
        let parent = key.1.checked_sub(1);
        let parent = parent.map(|block| Key(key.0, block, facts.prev_header_crc));
        let inherited = parent.and_then(|it| self.blocks.get(&it)?.topology.clone());
        let topology = topology_in(bytes).map(Rc::new).or(inherited);
        let epoch = facts.epoch;
        let owner = *self.epochs.entry((key.0, epoch)).or_insert(cluster);
        ensure(owner == cluster, Name::EpochShared, || {
            format!("clusters {owner} and {cluster} wrote epoch {epoch}: {key:?}")
        })?;
        let is_fresh = !self.retired.contains(&(key.0, epoch));
        ensure(is_fresh, Name::EpochShared, || {
            format!("{key:?} has epoch {epoch} of the lost history")
        })?;
        if let Some(topology) = &topology
            && facts.end_offset > facts.base_offset
        {
            self.check_writer(key, cluster, topology)?;
        }
        self.blocks.insert(key, Block { parent, topology });
        Ok(())
    }

    /// Only the primary writes records, and only after every log has committed the switch to it.
    fn check_writer(&self, key: Key, cluster: OriginId, topology: &Topology) -> Checked {
        let (primary, reign) = (topology.primary, topology.reign);
        ensure(primary == cluster, Name::BehindTopology, || {
            format!("cluster {cluster} wrote records in {key:?}, where {primary} is the primary")
        })?;
        let is_closed = |shard| {
            let last = self.branch(shard, reign.branch()).committed.last();
            let topology = last.and_then(|it| self.topology_at(Key::of(shard, it)));
            topology.is_some_and(|it| it.version >= reign)
                || self.added.is_some_and(|it| it.0 == shard && it.1 >= reign)
        };
        let is_alone = reign.0 == 0 || reign.is_forced() || (0..self.checkers.len()).all(is_closed);
        ensure(is_alone, Name::TwoWriters, || {
            format!("cluster {cluster} wrote records in {key:?} before all logs committed {reign}")
        })
    }

    /// The newest topology in this block or before it.
    pub fn topology_at(&self, key: Key) -> Option<&Topology> {
        self.blocks.get(&key)?.topology.as_deref()
    }

    /// The life of a disk ends with this block, so it has kept or trimmed all earlier ones.
    pub fn found(&mut self, last: Key) {
        let path = std::iter::successors(Some(last), |key| self.blocks.get(key)?.parent);
        let abandoned = Vec::from_iter(path.take_while(|key| !self.is_in(self.current, *key)));
        self.kept.extend(abandoned);
    }

    /// No log needs to keep this block if a promotion leaves it behind: it is in `salvaged/`, or
    /// the world has damaged its last copy.
    pub fn settle(&mut self, key: Key) {
        self.kept.insert(key);
    }

    /// The world is at rest, and `found` has seen all disks. `logs` are the copies of a shard.
    pub fn at_rest(&mut self, shard: usize, logs: &[NodeLog]) -> Result<Outcome, Verdict> {
        let branches = Vec::from_iter(self.branches(shard).map(|(branch, _)| branch));
        for branch in branches {
            if excuses::FORCED_PROMOTION.covers(branch != self.current) {
                self.check_abandoned(shard, branch)?;
            }
        }
        self.current(shard).at_rest(logs)
    }

    /// What a forced promotion has left behind stays on the disks of the old primary.
    fn check_abandoned(&mut self, shard: usize, branch: u32) -> Checked {
        self.branch_mut(shard, branch).leader_lost_history();
        let checker = self.branch(shard, branch);
        checker.at_rest(&[])?;
        if excuses::RESTORE.covers(self.restored_over.contains(&branch)) {
            return Ok(());
        }
        let blocks = checker.quorum_blocks().map(|it| Key::of(shard, it));
        let is_lost = |key: &Key| !self.is_in(self.current, *key) && !self.kept.contains(key);
        let lost = Vec::from_iter(blocks.filter(is_lost));
        ensure(lost.is_empty(), Name::AckedLost, || {
            format!("no node has the acknowledged blocks {lost:?} of branch {branch}")
        })
    }
}

fn topology_in(bytes: &[u8]) -> Option<Topology> {
    let header = block::read_header(bytes).ok()?;
    let mut batches = block::walk(bytes, &header);
    let (batch, prefix) = batches.find(|(_, prefix)| prefix.kind == Kind::Config.number())?;
    Some(Topology::decode(&batch[usize::from(prefix.header_len)..])?.0)
}
