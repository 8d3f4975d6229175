//! Keeps the table of held cursor changes (`shard/held.rs`) in the checkpoints of a majority.
//!
//! * The leader sends its table to each member, which saves it and then answers. A member has at
//!   most one table in flight, so changes that wait together share the next one.
//! * A voter sends its table before its position, and a candidate saves the newest one before it
//!   copies blocks or opens its epoch. So it has each table that a majority had saved, or a later
//!   one.
//! * A link starts only after the member has answered the table of its epoch. So a log with a block
//!   of some epoch no longer needs the tables of earlier epochs, and a member that has caught up
//!   has the table too.
//! * A move waits for the table as it waits for blocks (`leader/moves.rs`).

use super::leader::member::{Member, has};
use super::{Output, State};
use crate::faults::{Fault, active};
use millrace_wire::body::{Held, HeldOk};
use millrace_wire::held::{HeldEntry, HeldStamp, HeldTable};
use millrace_wire::types::{ConnectionId, Epoch};

/// This replica's table.
#[derive(Debug)]
pub struct OwnTable {
    table: HeldTable,
    /// The last save that is done.
    saved: HeldOk,
}

impl OwnTable {
    /// `table` is in the checkpoint.
    pub fn new(table: HeldTable) -> OwnTable {
        let saved = HeldOk {
            stamp: table.stamp,
            is_stored: true,
        };
        OwnTable { table, saved }
    }

    pub fn table(&self) -> &HeldTable {
        &self.table
    }

    pub fn is_saving(&self) -> bool {
        self.saved.stamp != self.table.stamp
    }

    pub fn on_saved(&mut self, saved: HeldOk) {
        self.saved = saved;
    }
}

/// Replaces this replica's table, and saves it.
fn replace(table: HeldTable, state: &mut State) {
    state.push(Output::SaveHeld(Box::new(table.clone())));
    state.held.table = table;
}

/// The number of tables that this node has made as the leader of `epoch`.
#[inline]
pub fn count(epoch: Epoch, state: &State) -> u64 {
    let stamp = state.held.table.stamp;
    let is_own = stamp.epoch == epoch && Some(stamp.reign) == state.star_terms().map(|it| it.reign);
    if is_own { stamp.count } else { 0 }
}

/// Makes the next table, as the leader of `epoch`.
pub fn publish(epoch: Epoch, entries: Vec<HeldEntry>, state: &mut State) {
    let stamp = HeldStamp {
        reign: state.star_terms().unwrap_or_default().reign,
        epoch,
        count: count(epoch, state) + 1,
    };
    replace(HeldTable { stamp, entries }, state);
}

/// Whether this leader and a majority have saved the table `count` of `epoch`, or a later one.
pub fn is_stored(count: u64, epoch: Epoch, members: &[Member], state: &State) -> bool {
    let (config, own) = (state.config(), &state.held.saved);
    let holders = members
        .iter()
        .filter(|it| it.counts(epoch) && it.held.stored >= count);
    let is_spread = config.has_majority(|it| it == config.node || has(holders.clone(), it));
    let is_here = own.is_stored && own.stamp.epoch == epoch && own.stamp.count >= count;
    count == 0 || is_here && (config.mesh || is_spread || active(Fault::HeldAlone))
}

/// Takes the table of the leader that this replica follows on `connection`.
pub fn take_from_leader(connection: ConnectionId, table: &HeldTable, state: &mut State) {
    if table.stamp != state.held.table.stamp {
        replace(table.clone(), state);
    } else if !state.held.is_saving() {
        state.send(connection, state.held.saved.clone());
    }
}

/// Sends this voter's table to a candidate.
pub fn tell_candidate(connection: ConnectionId, state: &mut State) {
    if state.held.table.stamp.epoch.0 > 0 && !active(Fault::HeldUntold) {
        let table = state.held.table.clone();
        state.send(connection, Held { table });
    }
}

/// Takes a voter's table, if it is the newest so far.
pub fn take_from_voter(table: &HeldTable, state: &mut State) {
    if table.stamp > state.held.table.stamp {
        replace(table.clone(), state);
    }
}

/// Which of its tables the leader has given to a member since the member's last promise.
#[derive(Debug, Default)]
pub struct Handed {
    sent: u64,
    answered: u64,
    /// The last one that the member's checkpoint had room for.
    stored: u64,
}

impl Handed {
    pub fn stored(&self) -> u64 {
        self.stored
    }

    /// Sends the table `count` if that is due. Returns whether the member may get blocks.
    pub fn advance(&mut self, count: u64, connection: ConnectionId, state: &mut State) -> bool {
        if self.sent == self.answered && self.sent < count {
            self.sent = count;
            let table = state.held.table.clone();
            state.send(connection, Held { table });
        }
        self.answered > 0
    }

    pub fn on_answer(&mut self, answer: &HeldOk, epoch: Epoch) {
        if (answer.stamp.epoch, answer.stamp.count) == (epoch, self.sent) {
            self.answered = self.sent;
            if answer.is_stored {
                self.stored = self.sent;
            }
        }
    }
}
