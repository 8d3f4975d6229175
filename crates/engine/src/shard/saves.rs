//! Writes to the checkpoint what `replica` and `star` must not forget, and tells them when it is
//! durable.
//!
//! Neither acts on a vote, a roster or a topology before then. The WAL may merge several saves
//! into one write, so one report can complete several of them.

use super::{Context, View};
use crate::replica::{Promise, SaveToken};
use crate::wal::{SaveId, State};
use millrace_wire::body::{HeldOk, ReplicaHistory};
use millrace_wire::checkpoint::History;
use millrace_wire::held::HeldTable;
use millrace_wire::membership::roster::Roster;
use millrace_wire::topology::{Topology, Version};
use millrace_wire::types::Time;
use std::collections::VecDeque;

/// The checkpoint writes in flight, oldest first.
#[derive(Debug, Default)]
pub(super) struct Saves {
    /// The replica's saves, each with the token that it waits for.
    promises: VecDeque<(SaveId, SaveToken)>,
    /// The roster for the replica's next save.
    roster: Option<Box<Roster>>,
    /// The saves of held changes, each with what the replica learns of it.
    tables: VecDeque<(SaveId, HeldOk)>,
    /// The star's saves.
    topologies: VecDeque<SaveId>,
}

impl Saves {
    /// The next [`Saves::save_promise`] writes this roster too.
    pub fn set_roster(&mut self, roster: Box<Roster>) {
        self.roster = Some(roster);
    }

    /// Writes the replica's vote to the checkpoint. The first save creates a blank log's files.
    pub fn save_promise(&mut self, cx: &mut Context, token: SaveToken, promise: Promise) {
        let history = match promise.history {
            ReplicaHistory::Whole => History::Whole,
            ReplicaHistory::Lost | ReplicaHistory::Blank => History::Lost,
        };
        if cx.log.is_blank() {
            if cx.log.state() != State::Open {
                // The log stopped or failed before it was created, so the vote is never sent.
                return;
            }
            cx.log.create(history);
        }
        let id = cx.log.save(|checkpoint| {
            checkpoint.promised = promise.epoch;
            checkpoint.vote = promise.leader;
            checkpoint.history = history;
            if let Some(roster) = self.roster.take() {
                checkpoint.set_roster(*roster);
            }
        });
        self.promises.push_back((id, token));
    }

    /// Writes a table of held changes.
    pub fn save_held(&mut self, cx: &mut Context, table: Box<HeldTable>) {
        let saved = HeldOk {
            stamp: table.stamp,
            is_stored: cx.log.checkpoint().has_room_for(&table),
        };
        let id = cx.log.save(|checkpoint| checkpoint.held = Some(table));
        self.tables.push_back((id, saved));
    }

    /// Writes the star's topology, and the last reign that this log has `joined` as a member.
    pub fn save_topology(&mut self, cx: &mut Context, topology: Topology, joined: Version) {
        if cx.log.state() != State::Open {
            return;
        }
        if cx.log.is_blank() {
            cx.log.create(History::Lost);
            cx.replica.leave_blank();
        }
        self.topologies.push_back(cx.log.save(|checkpoint| {
            checkpoint.topology = Some(topology);
            checkpoint.config_epoch = joined.0;
        }));
    }

    /// The save `id` is durable, and so are all earlier ones.
    pub fn on_saved(&mut self, cx: &mut Context, now: Time, id: SaveId) {
        while let Some((_, token)) = self.promises.pop_front_if(|(saved, _)| *saved <= id) {
            cx.replica.saved(now, token, &View(&cx.log));
        }
        while let Some((_, saved)) = self.tables.pop_front_if(|(saved, _)| *saved <= id) {
            cx.replica.held_saved(saved);
        }
        while self.topologies.pop_front_if(|saved| *saved <= id).is_some() {
            cx.star.saved();
        }
    }
}
