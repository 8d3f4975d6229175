//! Appends, from the client's request to its answer.
//!
//! A batch is checked once, waits for room in the WAL's open block, and is then pending until its
//! block reaches the requested ack level. A retry of a batch that is already in the log is not
//! written again: it waits for the block of the first copy, at the retry's own level. `pump` in
//! `shard.rs` seals the block and replicates it.

use super::Refusal;
use super::cursors::{self, Outcome};
use super::groups::Groups;
use super::held::{self, Hold};
use super::timing::Timing;
use super::{
    Attempt, Context, CursorOrder, Event, Request, Role, View, confirming, retention, users,
};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::replica::Pending;
use crate::wal::{AppendRefusal, Common, Sequence};
use millrace_wire::batch::{self, BatchError, ClientHalf};
use millrace_wire::body::{AppendOk, Body, CursorOk, Progress, Tag, TagOk};
use millrace_wire::code::Code;
use millrace_wire::cursors::{ClaimKind, Entry, Position};
use millrace_wire::limits::{PENDING_APPENDS, RESERVED_APPENDS};
use millrace_wire::snapshot;
use millrace_wire::streams::{self, TagChange, TagOrder};
use millrace_wire::types::{
    BlockNo, Buckets, BufferId, ConnectionId, Epoch, Level, NodeId, Offset, Time,
};
use std::collections::{BTreeSet, VecDeque};

/// The unanswered appends, cursor requests and tags of one log.
#[derive(Debug, Default)]
pub(super) struct Appends {
    /// Requests that wait for room in the open block, oldest first.
    waiting: VecDeque<Waiting>,
    /// Requests in the log that wait for their ack level.
    pending: Pending<Accepted>,
    /// The connections that have taken a reserved place, and have had no answer since.
    in_reserve: BTreeSet<ConnectionId>,
    latency: Buckets,
    pub timing: Timing,
    stopped: bool,
    /// Whether the log was last seen to wait for space.
    is_blocked: bool,
    /// Whether this disk or the followers' were last seen to be full.
    is_short_of_space: bool,
    /// The last order that met full disks. It goes on trimming until its tag is committed.
    urgent: Option<TagOrder>,
    /// The log start that it calls for.
    urgent_trim: Option<BlockNo>,
}

/// A checked request that is not in the log yet.
#[derive(Debug)]
struct Waiting {
    asked: Asked,
    what: What,
}

#[derive(Clone, Copy, Debug)]
struct Asked {
    request: Request,
    level: Level,
    arrived: Time,
    deadline: Time,
}

#[derive(Debug)]
enum What {
    Batch(Batch),
    Cursor(Box<CursorOrder>),
    Tag(Box<Tag>),
}

#[derive(Debug)]
struct Batch {
    buffer: BufferId,
    start: usize,
    len: usize,
    half: ClientHalf,
    client_crc: u32,
    condition: Option<(Offset, Epoch)>,
    attempt: Attempt,
}

/// A request in the log, with the answer that its client will get.
#[derive(Debug)]
struct Accepted {
    request: Request,
    arrived: Time,
    deadline: Time,
    answer: Answer,
}

#[derive(Debug)]
enum Answer {
    Appended(AppendOk),
    Tagged(Box<TagOk>),
    /// The cursor request has written an entry.
    Cursors(Vec<Entry>),
    /// The entry is not committed (`held.rs`), so the answer also waits for `confirming.rs`.
    Held(Vec<Entry>, Hold),
    /// The request has written nothing, so its answer also waits for `confirming.rs`, and for this
    /// table of held changes.
    Unchanged(Result<Vec<Entry>, Refusal>, u64),
}

impl Asked {
    fn new(request: Request, level: Level, now: Time, timeout_ms: u32) -> Asked {
        Asked {
            request,
            level,
            arrived: now,
            deadline: now.plus_us(u64::from(timeout_ms) * 1000),
        }
    }
}

impl Waiting {
    fn refuse(&self, cx: &mut Context, refusal: Refusal) {
        cx.refuse(self.asked.request, refusal);
        self.release(cx);
    }

    fn release(&self, cx: &mut Context) {
        if let What::Batch(batch) = &self.what {
            cx.release(batch.buffer);
        }
    }
}

/// The level at which no single fault takes a block out of the log.
fn safe_level(cx: &Context) -> Level {
    if cx.replica.config().mesh {
        Level::Leader
    } else {
        Level::Quorum
    }
}

/// Why a new batch does not meet its condition, if it has one.
fn unmet(cx: &Context, batch: &Batch) -> Option<Refusal> {
    let ((offset, epoch), end) = (batch.condition?, cx.log.open_end_offset());
    match cx.log.common(epoch, offset) {
        Common::Parted(from, epoch) => Some(Refusal::Truncated { from, epoch }),
        _ if offset != end => Some(Refusal::WrongOffset {
            log_end: end,
            expected: offset,
        }),
        // A majority confirms this leader before it refuses, so the log never had that epoch.
        Common::Behind if epoch > cx.replica.epoch() => Some(Refusal::Truncated {
            from: Offset(offset.0 - 1),
            epoch: Epoch(0),
        }),
        Common::Behind => Some(Refusal::Plain(Code::NotReady)),
        Common::Same => None,
    }
}

fn sequence_of(cx: &Context, batch: &Batch) -> Sequence {
    match cx.log.sequence_of(&batch.half, batch.client_crc) {
        Sequence::UnknownProducer if batch.attempt == Attempt::Resuming => Sequence::Next,
        other => other,
    }
}

/// The refusal of a retry that looks new, if the log may have forgotten its first attempt.
fn forgotten(cx: &Context, now: Time, batch: &Batch) -> Option<Refusal> {
    if batch.attempt != Attempt::Retry || faults::active(Fault::ForgottenIsNew) {
        return None;
    }
    let absent_us = cx.log.forgotten_for_us(batch.half.producer_id, now)?;
    Some(Refusal::Detailed(Code::UnknownProducer, [absent_us, 0]))
}

fn cursors_ok(cx: &Context, request: Request, mut entries: Vec<Entry>) -> Body {
    if cx.log.is_compacted() {
        entries.retain(|it| it.name != snapshot::cursor_name());
    }
    let ok = CursorOk {
        log_start: users::first_offset(cx, request.connection),
        high_watermark: cx.committed_offset,
        entries,
    };
    ok.into()
}

impl Appends {
    /// Handles an [`Event::Append`].
    pub fn on_append(
        &mut self,
        cx: &mut Context,
        now: Time,
        event: &Event,
        buffers: &mut dyn Buffers,
    ) {
        let Event::Append {
            request,
            mut level,
            timeout_ms,
            buffer,
            start,
            len,
            condition,
            attempt,
        } = *event
        else {
            unreachable!("only appends are dispatched here");
        };
        let bytes = &buffers.bytes(buffer)[start..start + len];
        let half = match self.check(cx, request.connection, bytes) {
            Ok(half) => half,
            Err(refusal) => {
                cx.counters.crc_failures += u64::from(refusal == Refusal::Plain(Code::BadCrc));
                cx.refuse(request, refusal);
                return cx.release(buffer);
            }
        };
        // If an acknowledged record were lost, its writer's next condition could match the record
        // of another writer.
        if condition.is_some() && level.number() < safe_level(cx).number() {
            level = safe_level(cx);
        }
        let what = What::Batch(Batch {
            buffer,
            start,
            len,
            half,
            client_crc: batch::client_crc(bytes),
            condition,
            attempt,
        });
        let asked = Asked::new(request, level, now, timeout_ms);
        self.queue(cx, now, Waiting { asked, what }, buffers);
    }

    /// Handles an [`Event::Cursor`].
    pub fn on_cursor(
        &mut self,
        cx: &mut Context,
        now: Time,
        order: Box<CursorOrder>,
        buffers: &mut dyn Buffers,
    ) {
        let asked = Asked::new(order.request, safe_level(cx), now, order.body.timeout_ms);
        let what = What::Cursor(order);
        let one = Waiting { asked, what };
        let refusal = self.refusal_of(cx, &one.what);
        // A worker must be heard even while the queue stands still.
        if let (What::Cursor(order), None) = (&one.what, refusal)
            && let Some((kind @ (ClaimKind::Attend | ClaimKind::Leave), worker)) = order.claim
        {
            let answer = cursors::attend(cx, now, &order.body, kind, worker);
            return match answer {
                Ok(ok) => cx.reply(asked.request, ok.into(), None),
                Err(refusal) => cx.refuse(asked.request, refusal),
            };
        }
        self.queue_or_refuse(cx, now, one, buffers);
    }

    /// Handles an [`Event::Tag`].
    pub fn on_tag(
        &mut self,
        cx: &mut Context,
        now: Time,
        request: Request,
        tag: Box<Tag>,
        buffers: &mut dyn Buffers,
    ) {
        let asked = Asked::new(request, safe_level(cx), now, tag.timeout_ms);
        let what = What::Tag(tag);
        self.queue_or_refuse(cx, now, Waiting { asked, what }, buffers);
    }

    fn queue_or_refuse(
        &mut self,
        cx: &mut Context,
        now: Time,
        one: Waiting,
        buffers: &mut dyn Buffers,
    ) {
        let overload = self.overload(one.asked.request.connection);
        match self.refusal_of(cx, &one.what).or(overload) {
            Some(refusal) => one.refuse(cx, refusal),
            None => self.queue(cx, now, one, buffers),
        }
    }

    fn queue(&mut self, cx: &mut Context, now: Time, one: Waiting, buffers: &mut dyn Buffers) {
        if self.needs_reserve() {
            self.in_reserve.insert(one.asked.request.connection);
        } else if !self.in_reserve.is_empty() {
            self.in_reserve.clear();
        }
        if !self.waiting.is_empty() || !self.try_to_add(cx, now, &one, buffers) {
            self.waiting.push_back(one);
        }
    }

    fn unanswered(&self) -> usize {
        self.pending.len() + self.waiting.len()
    }

    fn needs_reserve(&self) -> bool {
        self.unanswered() >= PENDING_APPENDS - RESERVED_APPENDS
    }

    fn overload(&self, connection: ConnectionId) -> Option<Refusal> {
        let is_full = self.needs_reserve()
            && (self.unanswered() >= PENDING_APPENDS || self.in_reserve.contains(&connection));
        is_full.then_some(Refusal::Detailed(
            Code::Overloaded,
            [PENDING_APPENDS as u64, 0],
        ))
    }

    /// Checks a batch before it is accepted, cheapest check first.
    fn check(
        &self,
        cx: &Context,
        connection: ConnectionId,
        bytes: &[u8],
    ) -> Result<ClientHalf, Refusal> {
        if let Some(refusal) = self.refusal(cx).or(self.overload(connection)) {
            return Err(refusal);
        }
        let max = cx.config.wal.max_batch_bytes;
        if bytes.len() > max {
            return Err(Refusal::Detailed(
                Code::TooLarge,
                [bytes.len() as u64, max as u64],
            ));
        }
        let half = batch::check_from_client(bytes).map_err(|error| match error {
            BatchError::ClientCrc | BatchError::HeaderCrc => Refusal::Plain(Code::BadCrc),
            BatchError::RecordCount => Refusal::Plain(Code::EmptyBatch),
            _ => Refusal::Plain(Code::BadBatch),
        })?;
        let max_records = cx.config.wal.max_block_records;
        if half.record_count > max_records {
            let detail = [u64::from(half.record_count), u64::from(max_records)];
            return Err(Refusal::Detailed(Code::TooLarge, detail));
        }
        Ok(half)
    }

    /// The reason why this node accepts no appends now, if there is one.
    fn refusal(&self, cx: &Context) -> Option<Refusal> {
        let redirect =
            |leader: NodeId| Refusal::Detailed(Code::NotLeader, [u64::from(leader.0), 0]);
        if self.stopped {
            let next = cx.replica.leader().filter(|node| *node != cx.config.node);
            return Some(next.map_or(Refusal::Plain(Code::Stopping), redirect));
        }
        let not_ready = Refusal::Plain(Code::NotReady);
        let of_star = cx.star.refuses_appends(&View(&cx.log)).map(Refusal::from);
        match cx.role() {
            Role::Failed => Some(Refusal::Plain(Code::LogFailed)),
            Role::Mirror => of_star.or(Some(not_ready)),
            Role::Idle if cx.star.is_mirror() => of_star.or(Some(not_ready)),
            Role::Leader if of_star.is_some() => of_star,
            Role::Follower | Role::Idle => Some(cx.redirect()),
            Role::Recovering | Role::Opening => Some(not_ready),
            Role::Leader if cx.log.is_full() => Some(Refusal::Plain(Code::NoSpace)),
            Role::Leader => Some(Refusal::Detailed(
                Code::RetentionFull,
                cx.log.retention_refuses()?,
            )),
        }
    }

    /// As `refusal`. A cursor or a tag may be what lets a full log or disk be trimmed.
    fn refusal_of(&self, cx: &Context, what: &What) -> Option<Refusal> {
        match (what, self.refusal(cx)?) {
            (
                What::Cursor(_) | What::Tag(_),
                Refusal::Detailed(Code::RetentionFull, _) | Refusal::Plain(Code::NoSpace),
            ) => None,
            (_, refusal) => Some(refusal),
        }
    }

    /// Puts a request into the open block, or refuses it. Returns false if it has to wait.
    fn try_to_add(
        &mut self,
        cx: &mut Context,
        now: Time,
        one: &Waiting,
        buffers: &mut dyn Buffers,
    ) -> bool {
        if cx.holds_appends_back() {
            return false;
        }
        if let Some(refusal) = users::refusal(cx, one.asked.request.connection)
            && !faults::active(Fault::TagCheckedBeforeQueue)
        {
            one.refuse(cx, refusal);
            return true;
        }
        match &one.what {
            What::Tag(tag) => self.try_tag(cx, now, one.asked, &tag.order, buffers),
            What::Batch(batch) => self.try_append(cx, now, one.asked, batch, buffers),
            // A new leader's high watermark may still be below acknowledged records.
            What::Cursor(order)
                if order.body.position == Position::End && cx.replica.awaits_first_commit() =>
            {
                false
            }
            What::Cursor(order) => self.try_cursor(cx, now, one.asked, order, buffers),
        }
    }

    fn try_append(
        &mut self,
        cx: &mut Context,
        now: Time,
        mut asked: Asked,
        batch: &Batch,
        buffers: &mut dyn Buffers,
    ) -> bool {
        let (request, buffer) = (asked.request, batch.buffer);
        let range = batch.start..batch.start + batch.len;
        let epoch = cx.replica.epoch();
        let appended = |base_offset, block, epoch| {
            Answer::Appended(AppendOk {
                base_offset,
                block,
                epoch,
            })
        };
        let sequence = sequence_of(cx, batch);
        // A retry of an accepted batch gets its first answer, although the log has grown.
        let is_new = sequence == Sequence::Next || faults::active(Fault::ConditionBeforeRetry);
        match sequence {
            Sequence::Next if let Some(refusal) = forgotten(cx, now, batch) => {
                cx.refuse(request, refusal)
            }
            _ if is_new && let Some(refusal) = unmet(cx, batch) => {
                self.await_log(cx, asked, Answer::Unchanged(Err(refusal), 0));
            }
            Sequence::Next => match cx
                .log
                .append(now, epoch, buffer, range, &batch.half, buffers)
            {
                Ok(at) => {
                    cx.counters.appends += 1;
                    self.timing.appended(at.block, asked.arrived);
                    let answer = appended(at.base_offset, at.block, epoch);
                    self.await_level(asked, at.block, answer);
                }
                Err(AppendRefusal::Full) => return false,
                Err(_) => cx.refuse(request, Refusal::Plain(Code::LogFailed)),
            },
            Sequence::Known(first) => {
                cx.counters.retries += 1;
                if faults::active(Fault::AnswerDuplicateAtOnce) {
                    asked.level = Level::Local;
                }
                let answer = appended(first.base_offset, first.block, first.epoch);
                self.await_level(asked, first.block, answer);
            }
            Sequence::Gap { expected } => cx.refuse(
                request,
                Refusal::Detailed(Code::SequenceGap, [expected.into(), 0]),
            ),
            Sequence::Reused { offset } => cx.refuse(request, Refusal::SequenceReused { offset }),
            Sequence::TooOld => cx.refuse(request, Refusal::Plain(Code::Unknown)),
            Sequence::UnknownProducer => cx.refuse(request, Refusal::Plain(Code::UnknownProducer)),
            Sequence::Fenced { epoch } => cx.refuse(
                request,
                Refusal::Detailed(Code::ProducerFenced, [epoch.into(), 0]),
            ),
        }
        if cx.log.open_block().is_none_or(|(open, _)| open != buffer) {
            cx.release(buffer);
        }
        true
    }

    fn try_cursor(
        &mut self,
        cx: &mut Context,
        now: Time,
        mut asked: Asked,
        order: &CursorOrder,
        buffers: &mut dyn Buffers,
    ) -> bool {
        let answer = match cursors::carry_out(cx, now, order, buffers) {
            Outcome::Waits => return false,
            Outcome::Refused(refusal) => {
                cx.refuse(asked.request, refusal);
                return true;
            }
            Outcome::Written(entries) if !held::is_blocked(cx) => Answer::Cursors(entries),
            Outcome::Written(entries) | Outcome::Held(entries) => {
                Answer::Held(entries, Hold::new(cx))
            }
            // The retry of a held commit must free space too.
            Outcome::Unchanged(Ok(entries)) if held::is_short_of_space(cx) => {
                Answer::Held(entries, Hold::new(cx))
            }
            Outcome::Unchanged(result) => {
                if faults::active(Fault::AnswerCommitAtOnce) {
                    asked.level = Level::Local;
                }
                Answer::Unchanged(result, held::table_for_answer(cx))
            }
        };
        if held::is_blocked(cx) {
            // Forward changes in the blocks that wait for space count as held.
            let last = cx.log.cursors().setbacks_end().previous();
            self.await_level(asked, last.unwrap_or_default(), answer);
        } else {
            self.await_log(cx, asked, answer);
        }
        true
    }

    /// Even a refusal commits a block, because a deposed leader would call a used log free.
    fn try_tag(
        &mut self,
        cx: &mut Context,
        now: Time,
        mut asked: Asked,
        order: &TagOrder,
        buffers: &mut dyn Buffers,
    ) -> bool {
        if held::is_short_of_space(cx) {
            self.urgent_trim = retention::point_ahead_of(order, cx, now);
            self.urgent = Some(*order);
        }
        if cx.replica.waits_for_space() {
            // The client repeats the order, and each time it trims what was committed meanwhile.
            cx.refuse(asked.request, Refusal::Plain(Code::NoSpace));
            return true;
        }
        let (before, epoch) = (
            cx.log.tag().copied().unwrap_or_default(),
            cx.replica.epoch(),
        );
        let mut order = *order;
        if let TagChange::Label(label) = &mut order.change
            && label.id == before.id()
        {
            // No snapshot has the records that are trimmed. Such a log keeps everything instead.
            label.is_compacted &= cx.log.log_start().offset <= before.start.offset;
        }
        let mut is_accepted = false;
        let make = |block, offset| {
            let after = before.after(&order, block, offset, epoch);
            is_accepted = after.is_some();
            after.unwrap_or(before)
        };
        match cx.log.append_tag(now, epoch, make, buffers) {
            Ok(tag) => {
                if tag.id() != before.id() {
                    cx.held.end_stream();
                    cx.groups = Groups::default();
                }
                if faults::active(Fault::AnswerWithoutCommit) {
                    asked.level = Level::Local;
                }
                let ok = TagOk {
                    is_accepted,
                    epoch,
                    tag: Box::new(tag),
                };
                self.await_log(cx, asked, Answer::Tagged(Box::new(ok)));
            }
            Err(AppendRefusal::Full) => return false,
            Err(AppendRefusal::NoSpace) => cx.refuse(asked.request, Refusal::Plain(Code::NoSpace)),
            Err(_) => cx.refuse(asked.request, Refusal::Plain(Code::NotReady)),
        }
        true
    }

    /// Holds an answer that may rest on any block so far: a retry may have found its own entry
    /// there, and a condition may have failed on a record that is never committed.
    fn await_log(&mut self, cx: &Context, asked: Asked, answer: Answer) {
        let open = cx.log.open_block().map(|(_, header)| header.block);
        let last = open.or(cx.log.log_end().previous()).unwrap_or_default();
        self.await_level(asked, last, answer);
    }

    fn await_level(&mut self, asked: Asked, block: BlockNo, answer: Answer) {
        let accepted = Accepted {
            request: asked.request,
            arrived: asked.arrived,
            deadline: asked.deadline,
            answer,
        };
        let connection = asked.request.connection;
        self.pending
            .accept(accepted, connection, block, asked.level, asked.deadline);
    }

    /// Keeps requests that free space from waiting for it.
    fn watch_space(&mut self, cx: &mut Context, now: Time) {
        // The retries of these requests will not wait.
        let was_blocked = core::mem::replace(&mut self.is_blocked, held::is_blocked(cx));
        if self.is_blocked && !was_blocked {
            let is_cursor =
                |it: &Accepted| !matches!(it.answer, Answer::Appended(_) | Answer::Tagged(_));
            self.pending.end_some(Code::Unknown, is_cursor);
        }
        let is_short = cx.replica.waits_for_space()
            || cx.log.is_full() && !faults::active(Fault::LightWithoutReserve);
        if !core::mem::replace(&mut self.is_short_of_space, is_short) && is_short {
            let is_tag = |it: &Accepted| matches!(it.answer, Answer::Tagged(_));
            self.pending.end_some(Code::Unknown, is_tag);
        }
        if let Some(order) = &self.urgent
            && cx.role() == Role::Leader
            && cx.log.tag().is_some_and(|it| {
                it.stamp == order.stamp && it.block >= cx.replica.high_watermark()
            })
        {
            self.urgent_trim = retention::point_ahead_of(order, cx, now);
        }
    }

    /// Whether [`Appends::retry`] has nothing to do.
    pub fn is_routine(&self, cx: &Context) -> bool {
        let is_committed = |it: &streams::Tag| it.block < cx.replica.high_watermark();
        (self.waiting.is_empty() || faults::active(Fault::SkipWaitingAppends))
            && !self.is_blocked
            && !self.is_short_of_space
            && (self.urgent.is_none() || cx.log.tag().is_some_and(is_committed))
    }

    /// The trim that an order needs to end full disks.
    pub fn take_urgent_trim(&mut self) -> Option<BlockNo> {
        self.urgent_trim.take()
    }

    /// Moves waiting requests into the log while there is room.
    pub fn retry(&mut self, cx: &mut Context, now: Time, buffers: &mut dyn Buffers) {
        self.watch_space(cx, now);
        while let Some(first) = self.waiting.pop_front() {
            if let Some(refusal) = self.refusal_of(cx, &first.what) {
                first.refuse(cx, refusal);
            } else if !self.try_to_add(cx, now, &first, buffers) {
                return self.waiting.push_front(first);
            }
        }
    }

    /// Blocks below `end` have reached the level `leader`.
    pub fn durable(&mut self, end: BlockNo) {
        self.pending.durable(end);
    }

    /// Blocks below `end` have reached the level `quorum`.
    pub fn committed(&mut self, end: BlockNo) {
        self.pending.committed(end);
    }

    /// The next block to commit is slowly reaching a majority. Keeps the appends that wait for a
    /// quorum from timing out, here and at their clients.
    pub fn commit_nears(&mut self, cx: &mut Context, now: Time) {
        let until = now.plus_us(cx.config.link.rpc_timeout_us);
        for connection in self.pending.postpone_quorum(until) {
            let correlation = 0;
            let request = Request {
                connection,
                correlation,
            };
            cx.reply(request, Progress {}.into(), None);
        }
    }

    /// Answers the appends that reached their level, timed out or were abandoned.
    pub fn answer(&mut self, cx: &mut Context, now: Time) {
        while let Some((accepted, result)) = self.pending.poll() {
            self.in_reserve.remove(&accepted.request.connection);
            match (result, accepted.answer) {
                (Ok(()), Answer::Appended(ok)) => {
                    self.latency.record(now.since_us(accepted.arrived));
                    cx.reply(accepted.request, ok.into(), None);
                }
                (Ok(()), Answer::Tagged(ok)) => cx.reply(accepted.request, (*ok).into(), None),
                (Ok(()), Answer::Cursors(entries)) => {
                    cx.reply(
                        accepted.request,
                        cursors_ok(cx, accepted.request, entries),
                        None,
                    );
                }
                (Ok(()), Answer::Held(entries, hold)) => {
                    let body = cursors_ok(cx, accepted.request, entries);
                    confirming::reply_held(cx, accepted.request, body, hold, accepted.deadline);
                }
                (Ok(()), Answer::Unchanged(result, table)) => {
                    let start = cx.users.start_of(accepted.request.connection);
                    let body = result.map_or_else(
                        |refusal| refusal.to_frame(start).into(),
                        |entries| cursors_ok(cx, accepted.request, entries),
                    );
                    confirming::reply(cx, accepted.request, body, table, accepted.deadline);
                }
                // The outcome of a refusal is known: nothing was written.
                (Err(_), Answer::Unchanged(Err(_), _)) => {
                    cx.refuse(accepted.request, Refusal::Plain(Code::NotReady));
                }
                (Err(code), _) => cx.refuse(accepted.request, Refusal::Plain(code)),
            }
        }
    }

    /// Ends all pending appends as `Unknown`: followers may hold their blocks and commit them.
    pub fn abandon(&mut self) {
        self.pending.end_all(Code::Unknown);
        self.timing = Timing::default();
    }

    /// Refuses all waiting and future appends.
    pub fn stop(&mut self) {
        self.stopped = true;
    }

    /// Drops the appends of a closed connection.
    pub fn forget(&mut self, cx: &mut Context, connection: ConnectionId) {
        self.pending.drop_connection(connection);
        self.in_reserve.remove(&connection);
        self.waiting.retain(|one| {
            let gone = one.asked.request.connection == connection;
            if gone {
                one.release(cx);
            }
            !gone
        });
    }

    /// Ends the appends whose deadline has passed.
    pub fn on_time(&mut self, cx: &mut Context, now: Time) {
        self.pending.on_time(now);
        self.waiting.retain(|one| {
            let expired = one.asked.deadline <= now;
            if expired {
                one.refuse(cx, Refusal::Plain(Code::Overloaded));
            }
            !expired
        });
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        let deadlines = self.waiting.iter().map(|one| one.asked.deadline);
        deadlines.chain(self.pending.poll_timeout()).min()
    }

    pub fn latency(&self) -> Buckets {
        self.latency
    }
}
