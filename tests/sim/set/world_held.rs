//! Checks changes of cursors that were answered although no committed block holds them.
//!
//! Such a change must be in the checkpoints of a majority, and no later leader may go back behind
//! it. `world_cursors.rs` has the model of the committed cursors.

use super::image::newest_checkpoint;
use super::world::World;
use crate::checks::excuses;
use crate::checks::verdict::{Checked, Name, ensure};
use millrace::shard::{LogStatus, Role};
use millrace::types::{Epoch, NodeId};
use millrace::wal::op::FileName;
use millrace::wire::cursors::{self, Entry};
use std::collections::BTreeMap;

/// The answers that no committed block backed.
#[derive(Debug, Default)]
pub struct Promised {
    /// The newest one of each cursor, with its leader's branch and epoch.
    newest: BTreeMap<cursors::Name, (Entry, (u32, Epoch))>,
    all: Vec<Entry>,
}

impl Promised {
    pub fn note(&mut self, entry: Entry, leader: (u32, Epoch)) {
        let newest = self.newest.entry(entry.name).or_insert((entry, leader));
        if entry.moved_us > newest.0.moved_us || leader.0 != newest.1.0 {
            *newest = (entry, leader);
        }
        self.all.push(entry);
    }

    pub fn forget(&mut self, name: cursors::Name) {
        self.newest.remove(&name);
    }

    /// A later leader must not have a cursor in an earlier state. `past` has the committed ones. A
    /// restore and a forced promotion begin another branch, which may lack any acknowledged change.
    pub fn check(
        &self,
        (node, branch): (usize, u32),
        status: &LogStatus,
        past: &[Entry],
    ) -> Checked {
        let went_back = |it: &&Entry| {
            self.newest.get(&it.name).is_some_and(|(answered, leader)| {
                branch == leader.0
                    && status.epoch > leader.1
                    && it.moved_us < answered.moved_us
                    && (past.contains(it) || self.all.contains(it))
            })
        };
        let lost = status.cursors.iter().find(went_back);
        ensure(
            lost.is_none() || status.role != Role::Leader,
            Name::AckedLost,
            || {
                let answered = lost.map(|it| self.newest[&it.name]);
                format!("node {node} leads with {lost:?} after the answer {answered:?}")
            },
        )
    }
}

impl World {
    /// The cursors that this leader and a majority have in their checkpoints, or later states of
    /// them. A disk that the world has harmed may have lost its copy since.
    pub fn held_by_majority(&self, node: usize, status: &LogStatus) -> Vec<Entry> {
        let table_of = |node: usize| -> Vec<Entry> {
            let disk = &self.nodes[node].disk;
            let saved = disk.durable_content(FileName::Checkpoint);
            let table = saved.and_then(|_| newest_checkpoint(disk)?.held);
            let entries = table.unwrap_or_default().entries;
            entries.iter().map(|it| it.entry).collect()
        };
        let (Some(roster), Role::Leader) = (&status.roster, status.role) else {
            return Vec::new();
        };
        let holders = roster.holders().into_iter();
        let tables: BTreeMap<NodeId, _> = holders
            .map(|id| (id, table_of(self.peer_of(node, id))))
            .collect();
        let has = |id: &NodeId, entry: &Entry| {
            let mut table = tables[id].iter();
            table.any(|it| it.name == entry.name && it.moved_us >= entry.moved_us)
                || self.nodes[self.peer_of(node, *id)].harm.is_harmed()
        };
        let is_spread = |entry: &Entry| {
            let voters = &roster.voters.nodes;
            2 * voters.iter().filter(|id| has(id, entry)).count() > voters.len()
                || excuses::CURSOR_IN_MESH.covers(self.options.mesh)
        };
        let all = tables.values().flatten().copied();
        let own = self.nodes[node].id;
        all.filter(|it| has(&own, it) && is_spread(it)).collect()
    }
}
