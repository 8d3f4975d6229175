//! Checks the rosters of a resized log against the rules, by what the nodes' checkpoints show.
//!
//! Consecutive rosters must overlap, each must be settled before the next, and no voter may delete
//! its copy.

use super::facts::BlockFacts;
use super::verdict::{Checked, Name, ensure};
use millrace::types::{Epoch, NodeId};
use millrace::wire::checkpoint::{Checkpoint, History};
use millrace::wire::membership::roster::{Group, Roster, RosterStamp, Step};
use std::collections::{BTreeMap, BTreeSet};

/// Whether the nodes that fulfil `counts` are a majority of each half.
pub fn has_majority(roster: &Roster, counts: impl Fn(NodeId) -> bool) -> bool {
    let is_enough = |half: &Group| {
        let counted = half.nodes.iter().filter(|node| counts(**node));
        2 * counted.count() > half.nodes.len()
    };
    match &roster.step {
        Step::Joint(other) => is_enough(&roster.voters) && is_enough(other),
        _ => is_enough(&roster.voters),
    }
}

/// A node's checkpoint, just written.
pub struct Disk<'a> {
    pub node: NodeId,
    pub checkpoint: &'a Checkpoint,
    /// The epoch of its last block before that write.
    pub last_epoch: u32,
    /// It has lost its checkpoint or its disk, and has not caught up since.
    pub has_lost_checkpoint: bool,
}

#[derive(Debug)]
struct Written {
    roster: Roster,
    /// The last committed block when it first appeared.
    committed: Option<BlockFacts>,
    /// The whole nodes that have had it on disk while they promised its epoch.
    witnesses: BTreeSet<NodeId>,
}

/// Every roster that was ever on a disk.
#[derive(Debug)]
pub struct Rosters {
    written: BTreeMap<RosterStamp, Written>,
    /// The roster that the leader of each epoch inherited.
    inherited: BTreeMap<Epoch, Roster>,
    /// The highest stamp that has a successor. No later leader may start below it.
    settled: RosterStamp,
    counts: BTreeMap<&'static str, u64>,
}

impl Rosters {
    pub fn new(voters: Group) -> Rosters {
        let (stamp, step) = (RosterStamp::default(), Step::Stable);
        let first = Written {
            roster: Roster {
                stamp,
                voters,
                step,
            },
            committed: None,
            witnesses: BTreeSet::new(),
        };
        Rosters {
            written: [(stamp, first)].into(),
            inherited: BTreeMap::new(),
            settled: stamp,
            counts: BTreeMap::new(),
        }
    }

    pub fn first(&self) -> &Roster {
        &self.written[&RosterStamp::default()].roster
    }

    pub fn newest(&self) -> &Roster {
        &self.written.values().last().expect("the first").roster
    }

    /// An operator has emptied the last disks with a roster after `stamp`.
    pub fn rewind(&mut self, stamp: RosterStamp) {
        self.written.retain(|it, _| *it <= stamp);
        self.settled = self.settled.min(stamp);
    }

    /// How often each kind of step was taken.
    pub fn counts(&mut self) -> BTreeMap<&'static str, u64> {
        std::mem::take(&mut self.counts)
    }

    /// A node acts on `roster`, as the leader of an epoch or not.
    pub fn acted_on(&mut self, node: NodeId, roster: &Roster, leads: Option<Epoch>) -> Checked {
        let known = self.written.get(&roster.stamp).map(|it| &it.roster);
        broken(known == Some(roster), || {
            format!("node {node} acts on {roster:?}, which no leader saved; known is {known:?}")
        })?;
        let Some(epoch) = leads.filter(|epoch| !self.inherited.contains_key(epoch)) else {
            return Ok(());
        };
        self.inherited.insert(epoch, roster.clone());
        let settled = self.settled;
        broken(roster.stamp >= settled || epoch < settled.epoch, || {
            format!("node {node} leads epoch {epoch} with {roster:?}, after {settled:?} settled")
        })
    }

    /// Takes in a checkpoint. `committed` is the last committed block.
    pub fn saved(
        &mut self,
        disk: &Disk,
        committed: Option<&BlockFacts>,
        holds: impl Fn(NodeId, &BlockFacts) -> bool,
    ) -> Checked {
        let Disk {
            node, checkpoint, ..
        } = *disk;
        let Some(roster) = checkpoint.roster() else {
            return Ok(());
        };
        if !self.written.contains_key(&roster.stamp) {
            self.check_successor(&roster, holds)?;
            let written = Written {
                roster: roster.clone(),
                committed: committed.cloned(),
                witnesses: BTreeSet::new(),
            };
            self.written.insert(roster.stamp, written);
        }
        self.acted_on(node, &roster, None)?;
        if checkpoint.history == History::Whole && checkpoint.promised == roster.stamp.epoch {
            let written = self.written.get_mut(&roster.stamp).expect("just seen");
            written.witnesses.insert(node);
        }
        if checkpoint.deleting {
            self.check_deletion(disk, &roster)
        } else {
            Ok(())
        }
    }

    fn check_successor(
        &mut self,
        next: &Roster,
        holds: impl Fn(NodeId, &BlockFacts) -> bool,
    ) -> Checked {
        let RosterStamp { epoch, count } = next.stamp;
        let Some(count) = count.checked_sub(1) else {
            let own = |it: &Roster| (&it.voters, &it.step) == (&next.voters, &next.step);
            let inherited = self.inherited.get(&epoch).unwrap_or(self.first());
            let step = inherited.step != Step::Stable;
            let is_own = own(inherited);
            broken(is_own, || {
                format!("the leader inherited {inherited:?}, and writes {next:?}")
            })?;
            *self.counts.entry("inherited_move").or_default() += u64::from(step);
            return Ok(());
        };
        let before = &self.written[&RosterStamp { epoch, count }];
        let (last, witnesses) = (&before.roster, &before.witnesses);
        let Some(kind) = kind_of_step(last, next) else {
            return broken(false, || format!("{last:?} and {next:?} need not overlap"));
        };
        // A crash may show a failed log's last write long after later rosters have moved the log.
        let is_late = self.newest().stamp > next.stamp;
        let has_all = |node| is_late || before.committed.iter().all(|it| holds(node, it));
        broken(
            has_majority(last, |it| witnesses.contains(&it) && has_all(it)),
            || format!("{next:?} follows {last:?}, which is not settled: saved by {witnesses:?}"),
        )?;
        if let Step::Copying(target) = &last.step {
            let is_ready = |node: &NodeId| last.voters.has(*node) || witnesses.contains(node);
            broken(
                next.step == Step::Stable || target.nodes.iter().all(is_ready),
                || format!("{next:?} begins although only {witnesses:?} are whole with {last:?}"),
            )?;
        }
        self.settled = self.settled.max(last.stamp);
        *self.counts.entry(kind).or_default() += 1;
        Ok(())
    }

    fn check_deletion(&mut self, disk: &Disk, roster: &Roster) -> Checked {
        let (node, newest) = (disk.node, self.newest());
        let votes = newest.halves().any(|half| half.has(node)) && !disk.has_lost_checkpoint;
        let is_late = disk.last_epoch > roster.stamp.epoch.0;
        let is_needed = votes || is_late || roster.holders().contains(&node);
        ensure(!is_needed, Name::VoterDeleted, || {
            let epoch = disk.last_epoch;
            format!("node {node} deletes blocks of epoch {epoch} by {roster:?}; newest: {newest:?}")
        })?;
        *self.counts.entry("deletion").or_default() += 1;
        Ok(())
    }
}

/// The name of a step, if every majority of `last` overlaps every majority of `next`.
fn kind_of_step(last: &Roster, next: &Roster) -> Option<&'static str> {
    let is_same = last.voters == next.voters;
    match (&last.step, &next.step) {
        (Step::Stable, Step::Copying(_)) if is_same => Some("copying"),
        (Step::Copying(_), Step::Stable) if is_same => Some("copying_turned_back"),
        (Step::Copying(to), Step::Joint(same)) if is_same && to == same => Some("joint"),
        (Step::Joint(to), Step::Joint(from)) if (from, to) == (&last.voters, &next.voters) => {
            Some("joint_turned_back")
        }
        (Step::Joint(to), Step::Leaving(from)) if (from, to) == (&last.voters, &next.voters) => {
            Some("leaving")
        }
        (Step::Leaving(_), Step::Stable) if is_same => Some("moved"),
        _ => None,
    }
}

fn broken(holds: bool, details: impl FnOnce() -> String) -> Checked {
    ensure(holds, Name::RosterBroken, details)
}
