//! A planned stop: the leadership first, then the log.
//!
//! A leader that stops hands over while it still leads, so appends wait for milliseconds instead of
//! an election. It waits at most `limits::LEAVE_MS`, and not at all if nobody could take over.
//! Appends that came before are held back meanwhile and then sent to the next leader; later ones
//! are refused. Then what was accepted is written and the log is marked as cleanly stopped: the
//! next start says so if it was not. Read `replica/handover.rs` next.

use super::view::View;
use super::{Action, Request, Shard};
use crate::buffers::Buffers;
use crate::limits;
use crate::types::Time;
use crate::wal::{Recovered, State};
use crate::wire::code::Code;
use crate::wire::message::Message;

impl Shard {
    pub(super) fn on_stop(&mut self, now: Time, buffers: &mut dyn Buffers) {
        if self.stopping {
            return;
        }
        self.stopping = true;
        self.end_waiting_reads();
        self.leaves_until = Some(now.plus_us(limits::LEAVE_MS * 1000));
        self.leave(now, buffers);
    }

    /// Goes on with a stop: once another member leads, or none can, the log stops.
    pub(super) fn leave(&mut self, now: Time, buffers: &mut dyn Buffers) {
        let Some(until) = self.leaves_until else {
            return;
        };
        let view = View(&self.log);
        if now < until && self.replica.leave(now, &view) {
            return;
        }
        self.leaves_until = None;
        match self.log.state() {
            State::Refused | State::Failed | State::Stopped => self.on_stopped(now),
            State::Recovering | State::Open | State::Stopping => self.log.stop(now, buffers),
        }
    }

    /// A search by time: a log that stops finds nothing any more, whatever it holds.
    pub(super) fn search(&mut self, request: Request, timestamp: u64) {
        match self.stopping {
            true => self.reply_error(request, Code::Stopping, [0; 2]),
            false => self.on_find(request, timestamp),
        }
    }

    /// Tells operators what an end without a clean stop left.
    pub(super) fn tell_of_crash(&mut self, recovered: &Recovered) {
        if !recovered.is_clean {
            let text = format!(
                "not stopped cleanly: records acknowledged at `local` may be lost; offsets from {} \
                 on are given again",
                recovered.end_offset
            );
            self.notice(Message::UncleanStart, text);
        }
        if let Some(torn) = recovered.torn {
            self.counters.blocks_cut += torn.blocks;
            let text = format!("cut a torn tail: {} from block {}", torn.blocks, torn.from);
            self.notice(Message::TornTail, text);
        }
    }

    pub(super) fn on_stopped(&mut self, now: Time) {
        self.replica.stopped(now);
        self.leaves_until = None;
        self.pending.end_all(Code::Unknown);

        self.actions.push_back(Action::Stopped);
    }
}
