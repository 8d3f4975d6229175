//! The receiving side of a feed: admits blocks, acknowledges them and grants credit.
//!
//! A mirror applies the follower's rules (`replica/admit.rs`) with two exceptions. It resets a log
//! that holds blocks only as `skip.rs` allows. After a forced promotion it never truncates records,
//! because the old primary may have acknowledged them. A feed carries only committed blocks, so
//! every local block that matches the feed is committed too.
//!
//! A mirror stores the primary's blocks unchanged, including those without records. So offsets,
//! epochs and producers are the same in every cluster, and the log itself is the mirror's position.

use super::output::{Outputs, Peer};
use crate::faults::{Fault, active};
use crate::link::Pace;
use crate::link::credit::Receiver;
use crate::replica::admit::{self, Place, Run};
use crate::replica::{Config, LogView, Replica, Verdict};
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{CreditLimits, Nack, Position, Replicate, ReplicateOk, Sealed};
use millrace_wire::code::Code;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, Time};
use std::collections::VecDeque;

#[derive(Debug)]
pub struct Mirror {
    intake: Option<Intake>,
    credit: Receiver,
    pace: Pace,
    /// Runs that are not durable yet: connection, end and credit cost.
    writing: VecDeque<(ConnectionId, BlockNo, CreditLimits)>,
    /// The end of the local blocks that are proved equal to a source's.
    verified_end: BlockNo,
    /// Only a source that still holds this block is usable. The last source's log started too late
    /// to find where it and the local log agree.
    needs: Option<BlockNo>,
    diverged_at: Option<BlockNo>,
    /// When a skip last failed for lack of room, unless the log has grown since.
    lacked_room_at: Option<Time>,
    /// The first block after a gap, until it is durable. It came from a feed, so it is committed.
    after_gap: Option<BlockNo>,
}

/// The state that ends with the feed.
#[derive(Debug)]
struct Intake {
    peer: Peer,
    connection: ConnectionId,
    verified_end: BlockNo,
    /// The last ack sent; none if the source is waiting for another one.
    acked: Option<(BlockNo, CreditLimits)>,
    /// The mirror has caught up with the source at least once on this feed.
    was_level: bool,
}

impl Mirror {
    pub fn new(config: &Config) -> Mirror {
        Mirror {
            intake: None,
            credit: Receiver::new(config.initial_credit),
            pace: Pace::new(config.catch_up_bytes_per_s),
            writing: VecDeque::new(),
            verified_end: BlockNo(0),
            needs: None,
            diverged_at: None,
            lacked_room_at: None,
            after_gap: None,
        }
    }

    pub fn source(&self) -> Option<(Peer, ConnectionId)> {
        self.intake.as_ref().map(|it| (it.peer, it.connection))
    }

    pub fn is_level(&self) -> bool {
        self.intake.as_ref().is_some_and(|it| it.was_level)
    }

    pub fn is_paced(&self) -> bool {
        self.pace.due().is_some()
    }

    pub fn verified_end(&self) -> BlockNo {
        self.verified_end
    }

    pub fn diverged_at(&self) -> Option<BlockNo> {
        self.diverged_at
    }

    pub fn lacked_room_at(&self) -> Option<Time> {
        self.lacked_room_at
    }

    pub fn set_lacks_room(&mut self, at: Option<Time>) {
        self.lacked_room_at = at;
    }

    /// Whether a source whose log starts at `start` still has the blocks that this mirror needs.
    pub fn can_continue_from(&self, start: BlockNo, log: &dyn LogView) -> bool {
        log.is_empty() || start <= self.needs.unwrap_or(log.log_end())
    }

    /// Forgets all comparisons with sources, because the primary's log may be a different one now.
    pub fn forget(&mut self) {
        (self.verified_end, self.needs, self.diverged_at) = (BlockNo(0), None, None);
        self.after_gap = None;
    }

    /// Asks a source for a feed.
    pub fn start(
        &mut self,
        peer: Peer,
        connection: ConnectionId,
        replica: &Replica,
        log: &dyn LogView,
        out: &mut Outputs,
    ) {
        assert!(self.intake.is_none(), "a mirror has one source at a time");
        // A whole window at once would fill the line between the clusters, whatever the pace.
        match self.pace.bytes_per_s() {
            0 => self.credit.connect(),
            _ => self.credit.connect_capped(),
        }
        let limits = self.credit.limit();
        self.intake = Some(Intake {
            peer,
            connection,
            verified_end: BlockNo(0),
            acked: Some((BlockNo(0), limits)),
            was_level: false,
        });
        let position = Position {
            promised: Epoch(0),
            last_epoch: log.last_epoch(),
            last_crc: log.crc_before(log.log_end()),
            next: log.log_end(),
            durable_end: log.durable_end(),
            committed_end: replica.high_watermark(),
            log_start: log.log_start(),
            history: replica.promise().history,
            hears_leader: 0,
            limits,
        };
        out.send(connection, position);
    }

    /// Whether the log has skipped a gap, and its first block does not count as committed yet.
    pub fn is_skipping(&self, log: &dyn LogView) -> bool {
        self.after_gap == Some(log.log_start())
    }

    /// The feed's connection is gone.
    pub fn stop(&mut self) {
        self.intake = None;
        self.credit.disconnect();
        self.pace = Pace::new(self.pace.bytes_per_s());
    }

    /// The end of the local blocks that this run cannot be compared with, and that would count as
    /// equal: the trimmed ones, or all committed ones if damage hides one that the run touches.
    pub fn uncompared_end(body: &Replicate, replica: &Replica, log: &dyn LogView) -> BlockNo {
        let (start, committed) = (log.log_start(), replica.high_watermark());
        let first = body.first.previous().unwrap_or_default().max(start);
        let mut touched = first.0..Run::replicated(body).end().min(committed).0;
        let is_hidden = touched.any(|block| log.epoch_of(BlockNo(block)).is_none());
        if is_hidden && !active(Fault::DamageHidesFork) {
            return committed;
        }
        start
    }

    /// Places a run in the log. With `keeps_records`, no record may be truncated.
    pub fn place(
        body: &Replicate,
        headers: Option<&[BlockHeader]>,
        keeps_records: bool,
        may_reset: bool,
        replica: &Replica,
        log: &dyn LogView,
    ) -> Place {
        // Only a run at the sender's log start can reset a log. To protect a log that holds blocks,
        // pass a start that no run can match.
        let start = if log.is_empty() || may_reset {
            body.log_start
        } else {
            BlockNo(u64::MAX)
        };
        let first_offset = headers.and_then(<[_]>::first).map(|it| it.base_offset);
        let has_records = log.end_offset_of(log.log_end()) > first_offset;
        match replica.judge(&Run::replicated(body), headers, start, log) {
            Place::Truncate(from) if keeps_records && has_records => Place::Diverged(from),
            // The logs differ before the source's first block. Report `Diverged`: the state `Gap`
            // would not tell the operator that this mirror holds records that the primary lacks.
            Place::OutOfSync(hints)
                if keeps_records && hints.next == body.first && body.first <= body.log_start =>
            {
                Place::Diverged(body.first.previous().unwrap_or_default())
            }
            place => place,
        }
    }

    /// Acts on a run of the feed. An error is the code with which the feed must be closed.
    pub fn on_run(
        &mut self,
        now: Time,
        body: &Replicate,
        headers: Option<&[BlockHeader]>,
        place: Place,
        log: &dyn LogView,
        out: &mut Outputs,
    ) -> Result<Verdict, Code> {
        let intake = self.intake.as_mut().ok_or(Code::WrongDirection)?;
        let (run, connection) = (Run::replicated(body), intake.connection);
        if !intake.was_level {
            self.pace.start(now, &mut self.credit);
        }
        self.pace.note_blocks(headers);
        let allowed = self.credit.arrive(run.weight(), run.count);
        let writes = allowed && place == Place::Next && run.count > 0;
        if writes {
            assert_eq!(
                run.first,
                log.log_end(),
                "an admitted run continues the log"
            );
            self.writing
                .push_back((connection, run.end(), run.weight()));
        } else {
            self.credit.dispose(run.weight());
        }
        let (verdict, code, next) = match place {
            _ if !allowed => return Err(Code::OverCredit),
            Place::Next | Place::Held => {
                intake.verified_end = intake.verified_end.max(run.end());
                self.verified_end = self.verified_end.max(run.end());
                let missing = body.committed_end.0.saturating_sub(run.end().0);
                intake.was_level |= missing == 0;
                self.pace.update(now, missing, &mut self.credit);
                if writes {
                    self.needs = None;
                    self.lacked_room_at = None;
                    return Ok(Verdict::Write);
                }
                intake.acked = None;
                return Ok(Verdict::AckAgain);
            }
            Place::Diverged(at) => {
                self.diverged_at = Some(at);
                return Err(Code::Diverged);
            }
            Place::OutOfSync(hints) if hints.next <= run.first && run.first <= body.log_start => {
                // The source has trimmed the earlier blocks that this mirror needs.
                self.needs = run.first.previous().min(Some(hints.next));
                return Err(Code::NoSource);
            }
            Place::OutOfSync(hints) => (Verdict::Ignore, Code::OutOfSync, hints.next),
            Place::Truncate(from) => (Verdict::Truncate { from }, Code::Overloaded, from),
            Place::Reset(start) => {
                self.needs = None;
                self.after_gap = Some(start.block);
                (Verdict::Reset { start }, Code::Overloaded, run.first)
            }
            Place::Refuse(Code::BlocksDamaged) => (Verdict::Ignore, Code::Overloaded, run.first),
            Place::Refuse(code) => (Verdict::Refuse(code), code, log.log_end()),
        };
        let hints = admit::hints_at(log, next);
        let nack = Nack {
            code: code.number(),
            first: run.first,
            next,
            promised: Epoch(0),
            hint_epoch: hints.epoch,
            hint_first: hints.first,
            limits: self.credit.limit(),
        };
        out.send(connection, nack);
        Ok(verdict)
    }

    /// A part of a run arrived. The source cannot see that, so the mirror repeats its last ack.
    pub fn receiving(&mut self) {
        if let Some(intake) = &mut self.intake {
            intake.acked = None;
        }
    }

    /// The source has written `bytes` so far. The catch-up rate must exceed its write rate.
    pub fn on_growth(&mut self, now: Time, bytes: u64) {
        let epoch = Epoch(0);
        self.pace.hear(now, &Sealed { epoch, bytes });
    }

    /// Commits and acknowledges the durable blocks, and frees their credit.
    pub fn advance(
        &mut self,
        now: Time,
        replica: &mut Replica,
        log: &dyn LogView,
        out: &mut Outputs,
    ) {
        let durable_end = log.durable_end();
        // Runs past the log end were truncated, and never become durable.
        while let Some((connection, _, weight)) = self
            .writing
            .pop_front_if(|run| run.1 <= durable_end || run.1 > log.log_end())
        {
            match self.source() {
                Some((_, current)) if current == connection => self.credit.dispose(weight),
                _ => self.credit.dispose_older(weight),
            }
        }
        let is_durable =
            |it: &mut BlockNo| *it == log.log_start() && *it < durable_end && !log.is_truncating();
        if let Some(block) = self.after_gap.take_if(is_durable) {
            self.verified_end = self.verified_end.max(block.next());
        }
        replica.commit(self.verified_end.min(durable_end));
        let Some(intake) = &mut self.intake else {
            return;
        };
        self.pace
            .set(replica.catch_up_bytes_per_s(), &mut self.credit);
        self.pace.on_time(now, &mut self.credit);
        self.credit.hold_back(log.is_full());
        let (durable_end, limits) = (intake.verified_end.min(durable_end), self.credit.limit());
        if intake.acked.replace((durable_end, limits)) != intake.acked {
            let ack = ReplicateOk {
                epoch: Epoch(0),
                durable_end,
                durable_offset: log.end_offset_of(durable_end).unwrap_or_default(),
                history: replica.promise().history,
                limits,
            };
            out.send(intake.connection, ack);
        }
    }

    pub fn due(&self) -> Option<Time> {
        self.pace.due()
    }
}

#[cfg(test)]
mod tests {
    //! Tests of a mirror's answers. `tests/sim/star` tests whole stars.

    use super::*;
    use crate::replica::test_kit::{Net, Node};
    use crate::replica::{self, empty_run};
    use crate::star::Output;
    use millrace_wire::body::Body;
    use millrace_wire::types::{NodeId, OriginId, padded};

    #[test]
    fn a_block_that_arrives_twice_is_acknowledged_and_not_written() {
        let mut net = Net::founded(1);
        net.append(1, &[5]);
        net.run();
        let Node { replica, log, .. } = net.node(1);
        let (mut mirror, mut out) = (Mirror::new(replica.config()), Outputs::default());
        let peer = Peer {
            cluster: OriginId(2),
            node: NodeId(1),
        };
        mirror.start(peer, ConnectionId(1), replica, log, &mut out);
        out.pop().expect("its position");
        let end = log.log_end();
        let last = log.range(end.0 - 1, end.0);
        let run = Replicate {
            count: 1,
            records: 5,
            padded_len: padded(1) as u32,
            ..empty_run(log.last_epoch(), last[0].block, end, log)
        };
        for _ in 0..2 {
            let place = Mirror::place(&run, Some(last), false, false, replica, log);
            let verdict = mirror.on_run(Time(0), &run, None, place, log, &mut out);
            assert_eq!(verdict, Ok(Verdict::AckAgain));
            mirror.advance(Time(0), replica, log, &mut out);
            let Some(Output::Common(replica::Output::Send { body, .. })) = out.pop() else {
                panic!("no answer");
            };
            assert!(matches!(body, Body::ReplicateOk(ack) if ack.durable_end == end));
        }
    }
}
