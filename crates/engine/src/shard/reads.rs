//! Reads, searches by time and block copies, from the client's request to its answer.
//!
//! A read returns whole batches (`picking.rs`). Readers at the same place share one load from the
//! disk, and the blocks after an answer are loaded ahead. A
//! `committed` read ends at the high watermark. A `local` read also sees the open block, so a
//! client can always read its own acknowledged append from the same node. A read that finds no
//! records yet waits for them. A reader may name the epoch of its last batch; if that batch is no
//! longer in the log, the answer is `Truncated`. `answers.rs` limits the memory that answers hold.
//! A *confirmed* read is a `committed` read that first waits in `confirming.rs`.

use super::Refusal;
use super::answers::Answers;
use super::event::BlocksWanted;
use super::loading::Purpose;
use super::picking::{Picked, join_recent};
use super::view::View;
use super::{Context, Event, LinkStatus, Part, Request, Role, confirming, users};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::star::MirrorState;
use crate::wal::{Common, From, Load, Loaded};
use millrace_wire::body::{BlocksOk, ReadOk};
use millrace_wire::code::{CUT_OFF, Code, MIRROR_DIVERGED, MIRROR_GAP, MIRROR_REMOVED};
use millrace_wire::limits::{
    LOADS_AT_ONCE, READ_AHEAD_FROM_BYTES, READ_ROOM_MS, WAITING_READS, WAITING_READS_EACH,
};
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, Offset, ReadLevel, Time};

#[derive(Debug)]
pub(super) struct Reads {
    waiting: Vec<Waiting>,
    answers: Answers,
    /// A read waits for room, a buffer or another reader's load.
    is_room_wanted: bool,
    /// One of these may have come since the last retry.
    room_freed: bool,
    /// The log end, the high watermark and the end of the open block at the last retry.
    seen_ends: (BlockNo, BlockNo, Offset),
}

/// What a client asks to read; see [`Event::Read`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    pub request: Request,
    pub offset: Offset,
    pub last_epoch: Epoch,
    pub max_bytes: u32,
    pub level: ReadLevel,
    pub is_confirmed: bool,
}

/// A read that waits for records, or for room for its answer.
#[derive(Debug)]
struct Waiting {
    read: Read,
    deadline: Time,
    /// The reader waits for new records, instead of asking where the log ends.
    follows: bool,
    /// The deadline was already extended to wait for room.
    extended: bool,
}

impl Reads {
    pub fn new(answer_bytes: usize) -> Reads {
        Reads {
            waiting: Vec::new(),
            answers: Answers::new(answer_bytes),
            is_room_wanted: false,
            room_freed: false,
            seen_ends: Default::default(),
        }
    }

    /// Handles an [`Event::Read`].
    pub fn on_read(
        &mut self,
        cx: &mut Context,
        now: Time,
        event: &Event,
        buffers: &mut dyn Buffers,
    ) {
        let Event::Read {
            request,
            offset,
            max_bytes,
            wait_ms,
            level,
            last_epoch,
        } = *event
        else {
            unreachable!("only reads are dispatched here");
        };
        let read = Read {
            request,
            offset,
            last_epoch,
            max_bytes,
            level,
            is_confirmed: false,
        };
        self.begin(cx, now, read, wait_ms, buffers);
    }

    /// Serves the read, or lets it wait for up to `wait_ms`.
    pub fn begin(
        &mut self,
        cx: &mut Context,
        now: Time,
        read: Read,
        wait_ms: u32,
        buffers: &mut dyn Buffers,
    ) {
        let request = read.request;
        if cx.loads.len() >= WAITING_READS {
            return cx.refuse(
                request,
                Refusal::Detailed(Code::Overloaded, [WAITING_READS as u64, 0]),
            );
        }
        if let Some(refusal) = abandoned(cx, &read) {
            if read.is_confirmed {
                return cx.refuse(request, refusal);
            }
            let frame = refusal.to_frame(cx.users.start_of(request.connection));
            let deadline = now.plus_us(cx.config.link.rpc_timeout_us);
            return confirming::reply(cx, request, frame.into(), 0, deadline);
        }
        cx.log.note_reader(now);
        // A read that need not wait is served even if the queue is full.
        if self.try_read(cx, &read, buffers) {
            return;
        }
        let all = self.waiting.iter();
        let own = all.filter(|other| other.read.request.connection == request.connection);
        if self.waiting.len() >= WAITING_READS || own.count() >= WAITING_READS_EACH {
            return cx.refuse(
                request,
                Refusal::Detailed(Code::Overloaded, [WAITING_READS as u64, 0]),
            );
        }
        if cx.stopping {
            return cx.refuse(request, Refusal::Plain(Code::Stopping));
        }
        self.waiting.push(Waiting {
            read,
            deadline: now.plus_us(u64::from(wait_ms) * 1000),
            follows: wait_ms > 0,
            extended: false,
        });
    }

    /// Serves or refuses the read. Returns false if it has to wait for records or for a buffer.
    fn try_read(&mut self, cx: &mut Context, read: &Read, buffers: &mut dyn Buffers) -> bool {
        let request = read.request;
        if let Some(refusal) = other_stream(cx, read).or_else(|| refusal(cx, read)) {
            cx.refuse(request, refusal);
            return true;
        }
        let sealed = cx.log.end_offset();
        let (end, end_offset) = readable(cx, read.level);
        // Until its epoch is open, a new leader may hold acknowledged records above its high
        // watermark. So it must not report the high watermark as the end of the log.
        if (end_offset..sealed).contains(&read.offset) && cx.role() == Role::Opening {
            cx.refuse(request, Refusal::Plain(Code::NotReady));
            return true;
        }
        if read.offset >= end_offset {
            return false;
        }
        let is_served = if !self.has_room(cx, request.connection, buffers) {
            false
        } else if read.offset >= sealed {
            self.read_open(cx, read, buffers)
        } else {
            self.read_sealed(cx, read, end, buffers)
        };
        self.is_room_wanted |= !is_served;
        is_served
    }

    /// Whether unsent answers and loads in flight leave room for one more answer.
    fn has_room(&self, cx: &Context, connection: ConnectionId, buffers: &mut dyn Buffers) -> bool {
        let most = cx.config.wal.block_bytes().next_power_of_two();
        let (all, own) = cx.loads.reads(connection);
        self.answers
            .have_room(connection, most, all * most, own * most)
            && buffers.may_queue(connection)
    }

    /// Answers with a copy, because the open block still changes. False if no buffer is free.
    fn read_open(&mut self, cx: &mut Context, read: &Read, buffers: &mut dyn Buffers) -> bool {
        let Some((open, header)) = cx.log.open_block() else {
            return false;
        };
        let mut picked = Picked::new(read.offset, read.max_bytes as usize);
        picked.add(open, 0, &header, buffers);
        let Some(copy) = picked.copy(buffers) else {
            return false;
        };
        self.reply(cx, read.request, copy, &picked, buffers);
        cx.release(copy.buffer);
        true
    }

    /// Answers from memory, or starts a load. False if another load begins at the same offset.
    fn read_sealed(
        &mut self,
        cx: &mut Context,
        read: &Read,
        end: BlockNo,
        buffers: &mut dyn Buffers,
    ) -> bool {
        if cx.log.in_memory(read.offset).is_some() {
            self.answer(cx, read, None, buffers);
            return true;
        }
        if cx.loads.begins_at(read.offset) {
            return false;
        }
        let (id, from) = (cx.loads.next_id(), From::Offset(read.offset));
        match cx.log.load(id, from, end, read.max_bytes as usize) {
            Load::Now(loaded) => self.answer(cx, read, Some(&loaded), buffers),
            Load::Later => cx.loads.begin(id, Purpose::Read(*read)),
            Load::NotHeld => cx.refuse(read.request, Refusal::Plain(Code::NotReady)),
        }
        true
    }

    /// Answers a read whose load has ended, unless its answer finds no room by now.
    pub fn on_loaded(
        &mut self,
        cx: &mut Context,
        now: Time,
        read: Read,
        loaded: &Loaded,
        buffers: &mut dyn Buffers,
    ) {
        if let Some(refusal) = other_stream(cx, &read) {
            return cx.refuse(read.request, refusal);
        }
        if buffers.may_queue(read.request.connection) || cx.stopping {
            return self.answer(cx, &read, Some(loaded), buffers);
        }
        self.is_room_wanted = true;
        self.waiting.push(Waiting {
            read,
            deadline: now.plus_us(READ_ROOM_MS * 1000),
            follows: false,
            extended: true,
        });
    }

    /// Answers with the loaded blocks, if any, and those in memory.
    fn answer(
        &mut self,
        cx: &mut Context,
        read: &Read,
        loaded: Option<&Loaded>,
        buffers: &mut dyn Buffers,
    ) {
        let loaded = loaded.map(|it| (it.buffer, &it.blocks[..]));
        let first = loaded.or_else(|| cx.log.in_memory(read.offset));
        let first = first.expect("the caller has found the blocks");
        let (header, start) = &first.1[0];
        let end = readable(cx, read.level).0.max(header.block.next());
        let max_bytes = cx.config.wal.block_bytes().min(read.max_bytes as usize);
        let mut picked = Picked::new(read.offset, max_bytes);
        picked.gather(first, &cx.log, end, buffers);
        let mut copy = None;
        if picked.whole().is_none() {
            copy = picked.copy(buffers);
            if copy.is_none() {
                picked = Picked::new(read.offset, max_bytes);
                picked.add(first.0, *start, header, buffers);
            }
        }
        let part = copy.or_else(|| picked.whole());
        let part = part.expect("the batches of one block are adjacent");
        self.reply(cx, read.request, part, &picked, buffers);
        copy.iter().for_each(|copy| cx.release(copy.buffer));
        read_ahead(cx, read, picked.next);
    }

    fn reply(
        &mut self,
        cx: &mut Context,
        request: Request,
        part: Part,
        picked: &Picked,
        buffers: &dyn Buffers,
    ) {
        let held = buffers.bytes(part.buffer).len();
        self.answers.made(request.connection, part.len, held);
        self.room_freed = true;
        let body = ReadOk {
            next: picked.next,
            high_watermark: cx.committed_offset,
            log_start: cx.log.log_start().offset,
            last_epoch: picked.last_epoch,
        };
        cx.reply(request, body.into(), Some(part));
    }

    /// Refuses a read whose block was trimmed or truncated while it was being loaded.
    pub fn on_removed(&mut self, cx: &mut Context, read: &Read) {
        self.room_freed = true;
        let trimmed = read.offset < cx.log.log_start().offset;
        match other_stream(cx, read).or_else(|| refusal(cx, read)) {
            Some(refusal) if trimmed => cx.refuse(read.request, refusal),
            _ => cx.refuse(read.request, Refusal::Plain(Code::NotReady)),
        }
    }

    /// Retries the waiting reads if the log has changed or room for answers was freed.
    pub fn retry(&mut self, cx: &mut Context, buffers: &mut dyn Buffers) {
        let open_end = cx.log.open_end_offset();
        let ends = (cx.log.log_end(), cx.replica.high_watermark(), open_end);
        let seen = std::mem::replace(&mut self.seen_ends, ends);
        let room = std::mem::take(&mut self.room_freed) && std::mem::take(&mut self.is_room_wanted);
        let is_idle = !self.waiting.is_empty() && cx.role() == Role::Idle;
        let room = room || is_idle;
        if seen == ends && !room {
            return;
        }
        // Growth of the open block alone helps only `local` reads.
        let only_local = (seen.0, seen.1) == (ends.0, ends.1) && !room;
        for waiting in std::mem::take(&mut self.waiting) {
            let skip = only_local && waiting.read.level != ReadLevel::Local;
            if skip || !self.try_read(cx, &waiting.read, buffers) {
                self.waiting.push(waiting);
            }
        }
    }

    /// Serves committed blocks unchanged, for a backup. It never waits: the client retries.
    pub fn on_blocks(&mut self, cx: &mut Context, wanted: BlocksWanted, buffers: &mut dyn Buffers) {
        let BlocksWanted { request, first, .. } = wanted;
        match cx.role() {
            Role::Failed => return cx.refuse(request, Refusal::Plain(Code::LogFailed)),
            Role::Recovering => return cx.refuse(request, Refusal::Plain(Code::NotReady)),
            Role::Idle => {
                let holder = cx.holder().map_or(0, |it| it.0.into());
                return cx.refuse(request, Refusal::Detailed(Code::NotLeader, [holder, 0]));
            }
            Role::Opening | Role::Leader | Role::Follower | Role::Mirror => {}
        }
        let end = cx.replica.high_watermark();
        if first < cx.log.log_start().block || first >= end {
            return self.answer_blocks(cx, request, None, buffers);
        }
        if cx.loads.len() >= WAITING_READS || !self.has_room(cx, request.connection, buffers) {
            return cx.refuse(request, Refusal::Plain(Code::Overloaded));
        }
        let (id, from) = (cx.loads.next_id(), From::Block(first));
        match cx.log.load(id, from, end, wanted.max_bytes as usize) {
            Load::Now(loaded) => {
                let max_bytes = cx.config.wal.block_bytes().min(wanted.max_bytes as usize);
                let joined = join_recent(&cx.log, first..end, max_bytes, buffers);
                self.answer_blocks(cx, request, joined.as_ref().or(Some(&loaded)), buffers);
                joined.iter().for_each(|it| cx.release(it.buffer));
            }
            Load::Later => cx.loads.begin(id, Purpose::Blocks(wanted)),
            Load::NotHeld => cx.refuse(request, Refusal::Plain(Code::NotReady)),
        }
    }

    /// Answers with the loaded blocks, as far as they are contiguous in their buffer.
    pub fn answer_blocks(
        &mut self,
        cx: &mut Context,
        request: Request,
        loaded: Option<&Loaded>,
        buffers: &dyn Buffers,
    ) {
        let part = loaded.and_then(|loaded| {
            let (_, start) = *loaded.blocks.first()?;
            let mut len = 0;
            for (header, at) in &loaded.blocks {
                if *at != start + len {
                    break;
                }
                len += header.padded_len();
            }
            let buffer = loaded.buffer;
            Some(Part { buffer, start, len })
        });
        if let Some(Part { buffer, len, .. }) = part {
            let held = buffers.bytes(buffer).len();
            self.answers.made(request.connection, len, held);
        }
        self.room_freed = true;
        let start = cx.log.log_start();
        let body = BlocksOk {
            committed_end: cx.replica.high_watermark(),
            log_start: start.block,
            start_offset: start.offset,
            prev_epoch: start.prev_epoch,
            prev_crc: start.prev_crc,
        };
        cx.reply(request, body.into(), part);
    }

    /// Starts a search of the committed records by time.
    pub fn on_find(&self, cx: &mut Context, request: Request, timestamp: u64) {
        // A stopping WAL would find nothing, and the client would conclude that no record matches.
        if cx.stopping {
            return cx.refuse(request, Refusal::Plain(Code::Stopping));
        }
        if matches!(cx.role(), Role::Failed | Role::Recovering) {
            return cx.refuse(request, Refusal::Plain(Code::NotReady));
        }
        if cx.role() == Role::Idle {
            let refusal = cx.redirect();
            return cx.refuse(request, refusal);
        }
        if cx.loads.len() >= WAITING_READS {
            return cx.refuse(
                request,
                Refusal::Detailed(Code::Overloaded, [WAITING_READS as u64, 0]),
            );
        }
        let id = cx.loads.next_id();
        cx.loads.begin(id, Purpose::Find(request));
        cx.log.find(id, timestamp, cx.replica.high_watermark());
    }

    /// Makes the next [`Reads::retry`] look at the reads that found no room.
    pub fn recheck_room(&mut self) {
        self.room_freed = true;
    }

    pub fn on_sent(&mut self, connection: ConnectionId, bytes: usize) {
        self.answers.left(connection, bytes);
        self.room_freed = true;
    }

    pub fn has_unsent_answers(&self) -> bool {
        !self.answers.is_empty()
    }

    /// Whether a read may go on once an answer has been sent.
    pub fn wants_room(&self) -> bool {
        self.is_room_wanted
    }

    /// Drops the reads and answers of a closed connection.
    pub fn forget(&mut self, connection: ConnectionId) {
        self.waiting
            .retain(|waiting| waiting.read.request.connection != connection);
        self.answers.forget(connection);
        self.room_freed = true;
    }

    /// Refuses all waiting reads, because no more records will arrive.
    pub fn stop(&mut self, cx: &mut Context) {
        for waiting in self.waiting.drain(..) {
            cx.refuse(waiting.read.request, Refusal::Plain(Code::Stopping));
        }
    }

    /// Ends the reads whose deadline has passed.
    pub fn on_time(&mut self, cx: &mut Context, now: Time) {
        for mut waiting in std::mem::take(&mut self.waiting) {
            let (read, open_end) = (waiting.read, cx.log.open_end_offset());
            let end = match read.level {
                ReadLevel::Committed => cx.committed_offset,
                ReadLevel::Local => open_end,
            };
            if waiting.deadline > now {
                self.waiting.push(waiting);
            } else if read.offset >= end {
                // A reader that does not wait takes `Timeout` for the end of the log.
                let may_be_acked = read.offset < open_end && cx.replica.awaits_first_commit();
                match waiting.follows.then(|| why_spent(cx, now)).flatten() {
                    Some(why) => {
                        cx.refuse(read.request, Refusal::Detailed(Code::NoSource, [0, why]))
                    }
                    None if may_be_acked && !waiting.follows => {
                        cx.refuse(read.request, Refusal::Plain(Code::NotReady));
                    }
                    None if waiting.follows && is_cut_off(cx, now) => {
                        cx.refuse(read.request, Refusal::Detailed(Code::Timeout, CUT_OFF));
                    }
                    None => cx.refuse(read.request, Refusal::Timeout { end, open_end }),
                }
            } else if waiting.extended {
                cx.refuse(read.request, Refusal::Plain(Code::Overloaded));
            } else {
                // The records exist; only room for the answer is missing.
                waiting.extended = true;
                waiting.deadline = now.plus_us(READ_ROOM_MS * 1000);
                self.waiting.push(waiting);
            }
        }
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        self.waiting.iter().map(|waiting| waiting.deadline).min()
    }
}

/// Handles an [`Event::ConfirmedRead`].
pub(super) fn on_confirmed_read(cx: &mut Context, now: Time, event: &Event) {
    let Event::ConfirmedRead {
        request,
        offset,
        max_bytes,
        wait_ms,
        last_epoch,
    } = *event
    else {
        unreachable!("only confirmed reads are dispatched here");
    };
    let read = Read {
        request,
        offset,
        last_epoch,
        max_bytes,
        level: ReadLevel::Committed,
        is_confirmed: true,
    };
    confirming::read(cx, now, read, wait_ms);
}

/// Whether the log may grow on other nodes, while this copy gets none of the new records.
fn is_cut_off(cx: &Context, now: Time) -> bool {
    match cx.role() {
        Role::Leader => false,
        Role::Opening => cx.replica.config().electing,
        Role::Mirror => {
            let status = cx.star.status(now, &cx.replica, &View(&cx.log));
            status.mirror.map(|it| it.state) != Some(MirrorState::Replicating)
        }
        Role::Follower => cx.replica.following(now).is_none_or(|link| {
            let is_silent = link.silence_us >= Some(cx.replica.config().election_timeout_us);
            is_silent || link.status != LinkStatus::Replicating || cx.log.is_full()
        }),
        Role::Recovering | Role::Failed | Role::Idle => true,
    }
}

/// Why a mirror gets no more records until an operator acts, as a detail of `NoSource`.
fn why_spent(cx: &Context, now: Time) -> Option<u64> {
    if !cx.star.is_mirror() {
        return None;
    }
    let status = cx.star.status(now, &cx.replica, &View(&cx.log));
    match status.mirror?.state {
        MirrorState::Diverged(_) => Some(MIRROR_DIVERGED),
        MirrorState::Removed => Some(MIRROR_REMOVED),
        MirrorState::Gap(..) => Some(MIRROR_GAP),
        _ => None,
    }
}

/// The refusal of a read whose stream has left the log since the read arrived.
fn other_stream(cx: &Context, read: &Read) -> Option<Refusal> {
    if faults::active(Fault::ReadCrossesTag) {
        return None;
    }
    users::refusal(cx, read.request.connection)
}

/// The refusal of a reader whose last batch has an epoch that this log will never have. It holds
/// only if this node still leads.
fn abandoned(cx: &Context, read: &Read) -> Option<Refusal> {
    let is_abandoned = read.last_epoch > cx.replica.epoch()
        && read.offset.0 > 0
        && read.offset >= cx.log.log_start().offset
        && cx.role() == Role::Leader
        && cx.star.has_outlived(read.last_epoch, &View(&cx.log));
    is_abandoned.then(|| {
        other_stream(cx, read).unwrap_or_else(|| {
            let from = cx.log.open_end_offset().min(Offset(read.offset.0 - 1));
            let epoch = cx.log.epoch_before(from);
            Refusal::Truncated { from, epoch }
        })
    })
}

/// The reason to refuse a read at once, if there is one.
fn refusal(cx: &Context, read: &Read) -> Option<Refusal> {
    match cx.role() {
        Role::Failed => return Some(Refusal::Plain(Code::LogFailed)),
        Role::Recovering => return Some(Refusal::Plain(Code::NotReady)),
        Role::Idle if !faults::active(Fault::IdleReadsEmpty) => return Some(cx.redirect()),
        Role::Opening | Role::Leader | Role::Follower | Role::Mirror | Role::Idle => {}
    }
    let (start, end) = (cx.log.log_start().offset, cx.log.open_end_offset());
    // A confirmed read far past the end asks where the committed records end.
    let named_end = if read.is_confirmed {
        cx.committed_offset
    } else {
        end
    };
    let connection = read.request.connection;
    let out_of_range = || {
        Some(Refusal::OutOfRange {
            start: users::first_offset(cx, connection),
            end: named_end,
        })
    };
    if read.offset < start {
        return users::compacted(cx, connection, start).or_else(out_of_range);
    }
    let may_catch_up = matches!(cx.role(), Role::Opening | Role::Follower)
        && !faults::active(Fault::AheadIsOutOfRange);
    match cx.log.common(read.last_epoch, read.offset) {
        Common::Parted(offset, epoch) => Some(Refusal::Truncated {
            from: offset,
            epoch,
        }),
        Common::Behind if read.offset > end && !may_catch_up => out_of_range(),
        // This replica has not caught up. It lacks the reader's last batch, or has stale records.
        Common::Behind => Some(Refusal::Plain(Code::NotReady)),
        Common::Same if read.offset > end => out_of_range(),
        Common::Same => None,
    }
}

/// The block and the offset at which reads of this level end.
fn readable(cx: &Context, level: ReadLevel) -> (BlockNo, Offset) {
    match level {
        ReadLevel::Committed if faults::active(Fault::ReadUncommitted) => {
            (cx.log.durable_end(), cx.log.durable_offset())
        }
        ReadLevel::Committed => (cx.replica.high_watermark(), cx.committed_offset),
        ReadLevel::Local => (cx.log.log_end(), cx.log.open_end_offset()),
    }
}

/// Loads the committed blocks at `next` while the answer before them travels. A small request may
/// be all that its reader wants.
fn read_ahead(cx: &mut Context, read: &Read, next: Offset) {
    let goes_on = read.max_bytes as usize >= READ_AHEAD_FROM_BYTES;
    let is_missing = next < cx.committed_offset && cx.log.in_memory(next).is_none();
    let has_room = cx.loads.len() < LOADS_AT_ONCE && !cx.stopping;
    if goes_on && is_missing && has_room && !cx.loads.begins_at(next) {
        let (id, end) = (cx.loads.next_id(), cx.replica.high_watermark());
        if let Load::Later = cx
            .log
            .load(id, From::Offset(next), end, read.max_bytes as usize)
        {
            cx.loads.begin(id, Purpose::Ahead(Some(next)));
        }
    }
}
