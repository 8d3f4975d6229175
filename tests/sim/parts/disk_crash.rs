//! The states of a simulated disk after a crash.
//!
//! Completed operations are durable. An operation in flight takes effect fully or not at all; a
//! write may also persist any subset of its 512-byte sectors. A power loss also drops any subset of
//! the changes that reached the device but never became durable. The caller passes an [`Outcome`]
//! per operation in flight, or has them drawn at random. A crash cancels injected faults and closes
//! all files except the checkpoint, which is always open.

use super::content::sectors;
use super::disk::{Disk, InFlight};
use super::rng::Rng;
use millrace::limits::SECTOR;
use millrace::types::Ticket;
use millrace::wal::op::{CHECKPOINT_FILE, DiskOp, FileName, Sharing};
use std::collections::BTreeMap;

/// What became of an operation in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It never happened.
    Not,
    /// It happened as if it had completed.
    Whole,
    /// Which sectors of a write persisted, counted from its start. Other operations treat this as
    /// `Whole`.
    Sectors(Vec<bool>),
}

impl Outcome {
    /// Any outcome that is possible for this operation.
    pub fn any(op: &DiskOp, rng: &mut Rng) -> Outcome {
        let DiskOp::Write { len, .. } = *op else {
            return if rng.flip() {
                Outcome::Whole
            } else {
                Outcome::Not
            };
        };
        match rng.below(4) {
            0 => Outcome::Not,
            1 => Outcome::Whole,
            // Devices tear at one place more often than at many.
            2 => {
                let cut = rng.index(len / SECTOR + 1);
                let first_part = rng.flip();
                let kept = |sector| (sector < cut) == first_part;
                Outcome::Sectors((0..len / SECTOR).map(kept).collect())
            }
            _ => Outcome::Sectors((0..len / SECTOR).map(|_| rng.flip()).collect()),
        }
    }
}

impl Disk {
    /// The bytes of a write in flight; empty for other operations.
    pub fn bytes_in_flight(&self, ticket: Ticket) -> &[u8] {
        let mut writes = self.in_flight.iter();
        let write = writes.find(|entry| entry.op.ticket() == ticket);
        write.map_or(&[], |entry| &entry.bytes)
    }

    /// The disk after a loss of power now. `rng` chooses among the legal states.
    pub fn crash(&self, rng: &mut Rng) -> Disk {
        let outcomes: Vec<Outcome> = self.in_flight().map(|op| Outcome::any(op, rng)).collect();
        self.crash_with(&outcomes, rng)
    }

    /// The disk after a power loss, given one outcome per operation in flight, in order. `rng`
    /// decides which earlier non-durable changes survive.
    pub fn crash_with(&self, outcomes: &[Outcome], rng: &mut Rng) -> Disk {
        let mut after = self.clone();
        after.rng = rng.fork();
        let in_flight = after.stop(outcomes);
        for change in std::mem::take(&mut after.late_names) {
            if rng.flip() {
                change.apply(&mut after.durable_names);
            }
        }
        for content in after.nodes.values_mut() {
            content.lose_power(|| rng.flip());
        }
        for (entry, outcome) in in_flight.iter().zip(outcomes) {
            match after.name_change(entry) {
                Some(change) if *outcome != Outcome::Not => change.apply(&mut after.durable_names),
                _ => after.happen(entry, outcome),
            }
        }
        for content in after.nodes.values_mut() {
            content.lose_power(|| true);
        }
        after.names = after.durable_names.clone();
        after.sync_names();
        after.reopen_changed();
        let tears_journal = |(entry, outcome): (&InFlight, &Outcome)| {
            matches!(entry.op, DiskOp::Write { sharing, .. } if sharing == Sharing::Allowed)
                && matches!(outcome, Outcome::Sectors(_))
        };
        after.replay_journal(in_flight.iter().zip(outcomes).any(tears_journal), rng);
        after
    }

    /// The disk after a process crash. Operations in flight may be visible, but a later power loss
    /// may still undo them. `rng` chooses among the legal states.
    pub fn kill(&self, rng: &mut Rng) -> Disk {
        let outcomes: Vec<Outcome> = self.in_flight().map(|op| Outcome::any(op, rng)).collect();
        let mut after = self.clone();
        after.rng = rng.fork();
        for (entry, outcome) in after.stop(&outcomes).iter().zip(&outcomes) {
            match after.name_change(entry) {
                Some(change) if *outcome != Outcome::Not => {
                    change.apply(&mut after.names);
                    after.late_names.push(change);
                }
                _ => after.happen(entry, outcome),
            }
        }
        after.reopen_changed();
        after.replay_journal(false, rng);
        after
    }

    /// Removes and returns the operations in flight, and closes all files.
    fn stop(&mut self, outcomes: &[Outcome]) -> Vec<InFlight> {
        let in_flight = std::mem::take(&mut self.in_flight);
        self.injected.clear();
        self.used.clear();
        self.copy = None;
        assert!(
            outcomes.len() == in_flight.len(),
            "one outcome for each operation in flight"
        );
        let checkpoint = self.names[&FileName::Checkpoint];
        self.open = BTreeMap::from([(CHECKPOINT_FILE, checkpoint)]);
        in_flight
    }

    /// Applies the sectors of a write that reached the device.
    fn happen(&mut self, entry: &InFlight, outcome: &Outcome) {
        let DiskOp::Write { position, .. } = entry.op else {
            return;
        };
        let content = self
            .nodes
            .get_mut(&entry.node)
            .expect("open files are kept");
        for (index, (sector, bytes)) in sectors(position, &entry.bytes).enumerate() {
            let happened = match outcome {
                Outcome::Not => false,
                Outcome::Whole => true,
                Outcome::Sectors(which) => which[index],
            };
            if happened {
                content.write_dirty(sector, bytes);
            }
        }
    }
}
