//! The world's own account of what it did to each disk, and of what it must excuse.
//!
//! Nothing here asks a node what it knows. A disk counts as harmed from a damage until it holds a
//! block that was committed later. `rot.rs` does the damage.
//!
//! docs/concepts/guarantees.md excuses a loss if "writes vanish without a trace" before the
//! checkpoint has recorded them, "and the other holder is late". The world judges both by its own
//! clock. After a reboot, late means later than `cluster.crash_wait_s`.

use super::image::Image;
use super::node::Node;
use super::world::World;
use crate::checks::excuses;
use crate::checks::facts::BlockFacts;
use crate::checks::verdict::{Checked, Name, Verdict};
use crate::parts::rng::Chance;
use millrace::shard::FileName;
use millrace::types::BlockNo;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// The checkpoint records a block within a second, if the node and its disk work. The rest is for
/// the save itself.
const RECORDED_WITHIN_US: u64 = 1_300_000;
/// A disk or a network that is at times this slow can make any node late.
const SLOW_US: u64 = 50_000;

/// What happened to one disk.
#[derive(Debug, Default)]
pub struct Harm {
    /// The committed end at the last damage; none once the disk has healed.
    since_block: Option<u64>,
    /// Number and CRC of the blocks that it held while harmed. Its acks for them were honest.
    held: BTreeSet<(u64, u32)>,
    /// A file is missing or short, or its header is damaged together with something else.
    pub lacks_file: bool,
    /// Damage since the last recovery may have left no trace.
    pub is_traceless: bool,
    /// The machine has lost power since the last recovery.
    pub has_rebooted: bool,
    /// The blocks that may have been on their way to the disk when a loss of power cut off a write.
    torn: Range<u64>,
    /// The starts after such damage.
    vanished: Vec<Vanished>,
    /// The end of the blocks that were undamaged at its last start.
    pub sound_end: u64,
    /// How long the node has worked undisturbed, and its durable ends at such times.
    calm_us: u64,
    ends: VecDeque<(u64, u64)>,
    /// The checkpoint has had the time to record the blocks below it.
    pub recorded_end: u64,
}

/// A start that may not notice that blocks are gone.
#[derive(Clone, Copy, Debug)]
struct Vanished {
    started_us: u64,
    /// How far the machine's monotonic clock was ahead.
    ahead_us: u64,
    recorded_end: u64,
    has_rebooted: bool,
}

impl Harm {
    pub fn is_harmed(&self) -> bool {
        self.since_block.is_some()
    }

    pub fn begin(&mut self, committed_end: u64) {
        self.since_block = Some(committed_end);
    }

    /// Remembers the blocks that the node may now lose.
    pub fn note_held(&mut self, image: &Image) {
        if self.is_harmed() {
            let blocks = image.below(image.end());
            self.held
                .extend(blocks.iter().map(|it| (it.block, it.header_crc)));
        }
    }

    pub fn has_held(&self, facts: &BlockFacts) -> bool {
        self.held.contains(&(facts.block, facts.header_crc))
    }

    pub fn started(&mut self, now_us: u64, ahead_us: u64, sound_end: u64) {
        self.sound_end = sound_end;
        if self.is_traceless {
            self.vanished.push(Vanished {
                started_us: now_us,
                ahead_us,
                recorded_end: self.recorded_end,
                has_rebooted: self.has_rebooted,
            });
        }
    }

    /// A loss of power has cut off a write. The disk was given `taken_end` blocks at most, and
    /// the log now ends at `end`.
    pub fn tear(&mut self, end: u64, taken_end: u64) {
        self.torn = end..self.torn.end.max(taken_end).max(end + 1);
    }

    pub fn recovered(&mut self) {
        self.is_traceless = false;
        self.has_rebooted = false;
    }

    /// The node has worked for another `us`, and holds the blocks below `end`.
    fn worked(&mut self, us: u64, end: u64) {
        self.calm_us += us;
        self.ends.push_back((self.calm_us, end));
        let is_old = |(at, _): &mut (u64, u64)| *at + RECORDED_WITHIN_US <= self.calm_us;
        while let Some((_, end)) = self.ends.pop_front_if(is_old) {
            self.recorded_end = end;
        }
    }

    pub fn wiped(&mut self) {
        self.truncated(0);
        self.torn = 0..0;
    }

    /// The blocks from `end` on are gone, so their successors are new.
    pub fn truncated(&mut self, end: u64) {
        self.recorded_end = self.recorded_end.min(end);
        self.ends.iter_mut().for_each(|it| it.1 = end.min(it.1));
    }
}

impl Node {
    /// Whether the node runs, has recovered, and has a disk that is neither slow nor full.
    fn works(&mut self) -> bool {
        let has_recovered = self.process.as_ref().is_some_and(|it| it.has_recovered);
        let is_open = has_recovered && self.awake() && !self.is_closed;
        let disk = self.disk.options_mut();
        let is_slow = disk.slow != Chance::NEVER && disk.slow_us >= SLOW_US;
        is_open && !self.is_stranger && !is_slow && !disk.full && disk.no_space == Chance::NEVER
    }
}

impl World {
    /// Keeps the account. Call it every `us`.
    pub fn watch_harm(&mut self, us: u64) {
        let net = &self.net.options;
        let is_slow = net.spike != Chance::NEVER && net.spike_us >= SLOW_US;
        let flips = (net.head_flip, net.payload_flip) != (Chance::NEVER, Chance::NEVER);
        let mut is_calm = !is_slow && !flips && !self.net.is_partitioned();
        let primary = self.primary();
        for node in &mut self.nodes {
            // A mirror always lags, so any new block heals it.
            let checker = self.checker.current(node.shard);
            let end = if node.site == primary {
                u64::MAX
            } else {
                node.image.end()
            };
            let last = checker.committed_end().min(end).checked_sub(1);
            let last = last.and_then(|block| checker.committed_block(block));
            if node.works() && self.now_us >= self.chaos.hung_until_us {
                node.harm.worked(us, node.image.end());
            } else {
                is_calm = false;
            }
            let harm = &node.harm;
            if let (Some(since), Some(last)) = (harm.since_block, last)
                && last.block >= since.max(node.image.start())
                && !harm.has_held(last)
                && node.image.holds(last)
                && node.rot.is_empty()
                && (!harm.lacks_file || node.process.as_ref().is_some_and(|it| it.has_recovered))
            {
                let harm = &mut node.harm;
                (harm.since_block, harm.vanished) = (None, Vec::new());
                (harm.lacks_file, harm.is_traceless) = (false, false);
            }
        }
        if !is_calm {
            self.chaos.disturbed_us = self.now_us;
        }
    }

    /// A set must wait if a damaged block may be committed. It may, if most voters are its only
    /// holder, an emptied node, or a node whose write of it a loss of power has torn.
    pub fn excuse_wait(&self, mut verdict: Verdict) -> Verdict {
        let is_undecidable = |shard| {
            let set = self.set(self.primary(), shard);
            let logs = || set.iter().map(|it| &self.nodes[*it]);
            let has_only_copy_damaged = |at: &Node| {
                let others = logs().filter(|it| it.index != at.index);
                let shared = others.map(|it| it.image.end()).max().unwrap_or(0);
                let lone = shared.max(self.checker.current(shard).committed_end())..at.image.end();
                let mut bases = lone.filter_map(|block| Some(BlockNo(at.image.place_of(block)?.0)));
                bases.any(|it| {
                    at.rot.is_in(FileName::Segment(it)) || at.rot.gaps().contains_key(&it)
                })
            };
            let is_torn = |it: &Node| it.harm.torn.contains(&it.image.end());
            let unsure = logs().filter(|it| it.blank || is_torn(it) || has_only_copy_damaged(it));
            logs().any(has_only_copy_damaged)
                && logs().any(|it| it.blank)
                && 2 * unsure.count() > set.len()
        };
        let waits = verdict.name == Name::Stuck && !self.options.mesh;
        if excuses::MAY_BE_COMMITTED.covers(waits && self.shards().any(is_undecidable)) {
            verdict.name = Name::Undecidable;
        }
        verdict
    }

    /// Checks that the newest leader holds every committed block.
    pub fn check_leader_holds_all(&self, node: usize) -> Checked {
        let image = &self.nodes[node].image;
        let checker = self.checker_of(node);
        let last = checker.committed_end().checked_sub(1);
        let last = last.and_then(|block| checker.committed_block(block));
        let Some(last) = last.filter(|last| !image.holds(last)) else {
            return Ok(());
        };
        let lacks = |block: &u64| {
            let facts = checker.committed_block(*block);
            facts.is_some_and(|facts| !image.holds(facts))
        };
        let first = (0..=last.block).find(lacks).unwrap_or(last.block);
        let is_undecidable = |at: &Node, start: &Vanished| {
            // A node measures both waits by its own clock, which may have jumped since.
            let jumped_us = at.clock_ahead_us - start.ahead_us;
            let waited_us = self.now_us - start.started_us + jumped_us;
            let must_wait = start.has_rebooted
                && !self.options.mesh
                && waited_us < self.options.link.crash_wait_us;
            let disturbed_us = self.chaos.disturbed_us.checked_sub(start.started_us);
            let is_late =
                disturbed_us.is_some_and(|us| us + jumped_us > self.options.link.gather_us / 2);
            first >= start.recorded_end && is_late && !must_wait
        };
        let mut set = self.set_of(node).into_iter().map(|it| &self.nodes[it]);
        let is_excused = set.any(|at| at.harm.vanished.iter().any(|it| is_undecidable(at, it)));
        Err(Verdict {
            name: if excuses::VANISHED_WRITES.covers(is_excused) {
                Name::Undecidable
            } else {
                Name::AckedLost
            },
            details: format!(
                "node {node} leads without the committed blocks {first} to {}",
                last.block
            ),
        })
    }
}
