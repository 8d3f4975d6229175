//! One replicated log on one node: its WAL, its replica and its clients.
//!
//! This code has no clock, no I/O and no callbacks. Its *shell* (the runtime or the simulator)
//! passes each event to [`ReplicatedLog::handle`], calls [`ReplicatedLog::poll_action`] until it
//! returns `None`, and sends [`Event::Timer`] when [`ReplicatedLog::poll_timeout`] is due. Payloads
//! stay in the shell's buffers (see `buffers.rs`).
//!
//! `wal` makes bytes durable; `replica` decides who leads and which blocks to accept. This file
//! connects the two. An append passes through `shard/appends.rs`, `pump` and `shard/sending.rs` on
//! the leader, `shard/receiving.rs` on a follower, and then `note_committed` on the leader.

mod answers;
mod appends;
pub mod config;
mod confirming;
mod context;
mod cursors;
mod disk;
pub mod event;
mod groups;
mod held;
mod loading;
mod picking;
mod reads;
mod receiving;
mod refusal;
pub mod rejoined;
mod repair;
pub mod restored;
mod retention;
mod saves;
mod sending;
mod short_path;
mod stamps;
pub mod status;
mod timing;
mod users;
mod view;

use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::recover::Adoption;
pub use crate::replica::CoreTurns;
pub use crate::replica::Pulses;
use crate::replica::{self, LogView, Promise};
use crate::star::{self, change};
use crate::trouble::Trouble;
pub use crate::wal::config::Config as WalConfig;
pub use crate::wal::least_remembered;
pub use crate::wal::op::{
    CHECKPOINT_FILE, DiskError, DiskOp, DiskResult, FileEntry, FileName, Kept, Sharing,
};
pub use crate::wal::retention::Retention;
use crate::wal::{self, Loaded, ReadError, Recovered, State};
pub use crate::wal::{HintBudget, ScrubBudget};
use appends::Appends;
pub use config::{LinkConfig, LogSettings};
use context::Context;
use disk::DiskWatch;
pub use event::{Action, Attempt, CursorOrder, Event, Notice, Part, Request};
use groups::Groups;
use held::Held;
use loading::Purpose;
use millrace_wire::body::{Body, FindOk, ReplicaHistory};
use millrace_wire::capability::Capability;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::message::Message;
use millrace_wire::producers::Producer;
use millrace_wire::summary::Summary;
use millrace_wire::topology::Version;
use millrace_wire::types::{BlockNo, BufferId, ConnectionId, Epoch, NodeId, Offset, Time};
use reads::Reads;
use receiving::Receiving;
use refusal::Refusal;
use repair::Repair;
use retention::Trimming;
use saves::Saves;
use short_path::{Repeat, ShortPath, Signs};
pub use status::{Counters, Following, LinkStatus, LinkView, LogStatus, Obstacle, Role, Size};
pub use timing::BlockTimes;
use timing::Stage;
use view::View;

/// One log on this node.
#[derive(Debug)]
pub struct ReplicatedLog {
    cx: Context,
    appends: Appends,
    reads: Reads,
    repair: Repair,
    trimming: Trimming,
    disk: DiskWatch,
    saves: Saves,
    receiving: Receiving,
    short_path: ShortPath,
    /// An epoch whose first block the WAL could not accept yet.
    opening: Option<Epoch>,
    /// A stopping leader tries to hand over until this time.
    handover_until: Option<Time>,
    /// Why the log is closed and how to fix it; empty while it is not.
    failed: String,
    /// See [`LogStatus::recovered_end`].
    recovered_end: Option<(Offset, Epoch)>,
}

impl ReplicatedLog {
    /// Starts recovery of a log whose directory holds `files`.
    pub fn new(mut config: LogSettings, files: Vec<FileEntry>, now: Time) -> ReplicatedLog {
        (config.wal.repairs, config.wal.is_mesh) = (config.wal.members.len() > 1, config.mesh);
        config.wal.node = config.node;
        ReplicatedLog {
            reads: Reads::new(config.wal.answer_bytes),
            trimming: Trimming::new(&config.wal),
            cx: Context::new(config, &files, now),
            appends: Appends::default(),
            repair: Repair::default(),
            disk: DiskWatch::default(),
            saves: Saves::default(),
            receiving: Receiving::default(),
            short_path: ShortPath::default(),
            opening: None,
            handover_until: None,
            failed: String::new(),
            recovered_end: None,
        }
    }

    /// See [`wal::Log::set_summary`].
    pub fn set_summary(&mut self, summary: Summary) {
        self.cx.log.set_summary(summary);
    }

    /// See [`wal::Log::poll_summary`].
    pub fn poll_summary(&mut self, now: Time, is_last: bool) -> Option<Summary> {
        self.cx.log.poll_summary(now, is_last)
    }

    /// See [`replica::Replica::note_pulses`].
    pub fn note_pulses(&mut self, now: Time, pulses: &Pulses) {
        self.short_path.settled_at = None;
        self.cx.replica.note_pulses(now, pulses);
    }

    /// As [`Event::Stalled`]. It only lengthens timeouts, so the log need not be polled afterwards.
    pub fn note_stall(&mut self, now: Time, lasted_us: u64) {
        self.cx.replica.stalled(now, lasted_us);
    }

    /// Handles one event. [`ReplicatedLog::poll_action`] returns the actions that result.
    pub fn handle(&mut self, now: Time, mut event: Event, buffers: &mut dyn Buffers) {
        self.short_path.settled_at = None;
        self.cx.replica.advance_time(now);
        self.cx.log.advance_time(now);
        self.cx.star.advance_time(now);
        if matches!(event, Event::Promote { .. } | Event::Stop) {
            held::write_all(&mut self.cx, now, wal::Reserve::Half, buffers);
        }
        if self.cx.users.is_empty() || self.admits(&mut event) {
            self.dispatch(now, event, buffers);
        }
        self.disk.check(&mut self.cx, now);
        self.continue_stop(now, buffers);
    }

    /// Takes the news of an [`Event::Sent`] if nothing waits for the room that it frees. No poll
    /// need follow then. Otherwise it returns false, and the shell must deliver the event.
    pub fn take_sent(
        &mut self,
        connection: ConnectionId,
        bytes: usize,
        buffers: &mut dyn Buffers,
    ) -> bool {
        let Some(at) = self.short_path.settled_at else {
            return false;
        };
        let is_awaited =
            self.reads.wants_room() || self.cx.replica.has_unsent(connection, &View(&self.cx.log));
        if is_awaited || !self.is_settled(at, buffers) {
            return false;
        }
        self.on_sent(connection, bytes);
        self.audit(|it| it.pump(at, buffers));
        true
    }

    /// The next action for the shell, or `None` if there is nothing to do.
    pub fn poll_action(&mut self, now: Time, buffers: &mut dyn Buffers) -> Option<Action> {
        loop {
            if self.cx.actions.is_empty() {
                if self.is_settled(now, buffers) {
                    self.audit(|it| it.pump(now, buffers));
                } else {
                    self.short_path.has_begun_write = false;
                    self.pump(now, buffers);
                }
            }
            let action = self.cx.actions.pop_front();
            let action = action.or_else(|| self.poll_op(buffers).map(Action::Disk));
            // `poll_op` may finish a job that needs no I/O, which leaves an output to pump.
            if action.is_some() || !self.cx.log.has_output() {
                return action;
            }
        }
    }

    /// The WAL's next operation. The write of a block makes no other operation possible.
    fn poll_op(&mut self, buffers: &mut dyn Buffers) -> Option<wal::op::DiskOp> {
        if self.short_path.has_begun_write && !self.short_path.is_audited {
            return None;
        }
        let looks_for_work = !self.cx.log.has_op();
        let op = self.cx.log.poll_op(buffers);
        if self.short_path.has_begun_write && (op.is_some() || self.cx.log.has_output()) {
            let text = format!("after a block's write, the WAL has more work: {op:?}");
            self.short_path.missed_work.get_or_insert(text);
        }
        self.short_path.has_begun_write |= looks_for_work && self.cx.log.only_writes_blocks();
        op
    }

    /// For the simulator: checks from now on that the short path skips no work.
    pub fn audit_short_path(&mut self) {
        self.short_path.is_audited = true;
    }

    /// The effect of the first skipped work that the audit has found.
    pub fn missed_work(&self) -> Option<&str> {
        self.short_path.missed_work.as_deref()
    }

    /// Takes the next action only if it is a waiting [`Action::Release`]. Unlike `poll_action`
    /// this seals no block, so the shell may call it between the events of one round.
    pub fn poll_release(&mut self) -> Option<BufferId> {
        let Action::Release(buffer) = *self.cx.actions.front()? else {
            return None;
        };
        self.cx.actions.pop_front();
        Some(buffer)
    }

    /// The times of the next block of appends that this leader has committed.
    pub fn poll_times(&mut self) -> Option<BlockTimes> {
        self.appends.timing.poll()
    }

    /// When the shell must send the next [`Event::Timer`].
    pub fn poll_timeout(&self) -> Option<Time> {
        let timeouts = [
            self.cx.log.poll_timeout(),
            self.cx.replica.poll_timeout(),
            self.cx.star.poll_timeout(),
            self.trimming.poll_timeout(&self.cx),
            self.trimming.segment_timeout(),
            self.appends.poll_timeout(),
            held::poll_timeout(&self.cx),
            self.reads.poll_timeout(),
            self.cx.unconfirmed.poll_timeout(),
            self.disk.poll_timeout(&self.cx),
            self.handover_until,
        ];
        Time::earliest(&timeouts)
    }

    /// Starts an operator's change of the star; see [`star::Star::order`]. Poll afterwards.
    pub fn order(
        &mut self,
        now: Time,
        order: &change::Order,
    ) -> Result<Version, change::OrderError> {
        self.short_path.settled_at = None;
        let cx = &mut self.cx;
        cx.replica.advance_time(now);
        cx.star.advance_time(now);
        cx.star.order(order, &mut cx.replica, &View(&cx.log))
    }

    /// This node's role for the log.
    pub fn role(&self) -> Role {
        self.cx.role()
    }

    /// Which shard of which stream the log is, if its tag says so.
    pub fn label(&self) -> Option<millrace_wire::streams::Label> {
        self.cx.log.tag()?.label
    }

    /// Bytes of buffers that [`Event::MemoryShort`] could free.
    pub fn spare_bytes(&self) -> usize {
        self.cx.log.spare_bytes()
    }

    /// Whether appends will soon wait for packing, unless it runs flat out.
    pub fn is_packing_urgent(&self) -> bool {
        self.cx.log.is_packing_urgent()
    }

    /// The known producers of sealed blocks, ascending by id.
    pub fn producers(&self) -> Vec<Producer> {
        self.cx.log.producers().cloned().collect()
    }

    /// The leader of the log, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.cx.replica.leader()
    }

    /// The epoch in which the leader accepts appends, as far as this node knows.
    pub fn epoch_known_open(&self, now: Time) -> Option<Epoch> {
        let knows = matches!(self.role(), Role::Leader | Role::Follower | Role::Idle);
        if !knows || self.cx.stopping {
            return None;
        }
        self.cx.replica.epoch_known_open(now)
    }

    /// Two high watermarks: the one that the leader last reported, and this node's own.
    pub fn committed_there_and_here(&self) -> Option<(BlockNo, BlockNo)> {
        let (cx, view) = (&self.cx, View(&self.cx.log));
        let report = cx.star.leader_report(&cx.replica, &view);
        let mirrored = report.map(|it| it.committed_end);
        let there = mirrored.or(cx.replica.leader_committed())?;
        Some((there, self.cx.replica.high_watermark()))
    }

    /// Whether an operator has paused the link with `peer`; `None` if there is no such link.
    pub fn is_link_paused(&self, peer: NodeId) -> Option<bool> {
        self.cx.replica.is_paused(peer)
    }

    /// Whether the leadership could be handed to `to` now; `None` if this node does not lead.
    pub fn can_promote(&self, to: NodeId) -> Option<bool> {
        self.cx.replica.can_promote(to, &View(&self.cx.log))
    }

    /// Whether a disk error has closed the log, and nothing of it is under way. A new log may then
    /// recover from its files, as after a restart of the node.
    pub fn may_reopen(&self) -> bool {
        let log = &self.cx.log;
        log.has_disk_error() && !log.has_abandoned_ops() && !self.reads.has_unsent_answers()
    }

    /// Whether this node scrubs the log: it is open, and has a copy here.
    pub fn can_scrub(&self) -> bool {
        self.failed.is_empty() && self.role() != Role::Idle
    }

    /// The state of the log, for operators.
    pub fn status(&self, now: Time) -> LogStatus {
        let Context { log, replica, .. } = &self.cx;
        let view = View(log);
        let high_watermark = replica.high_watermark();
        let mut durable_end = view.durable_end();
        if !self.failed.is_empty() {
            // The log may have closed during a write or truncation: trust only committed blocks.
            durable_end = durable_end.min(high_watermark);
        }
        let mut start = log.log_start();
        if start.block > view.log_end() && !faults::active(Fault::StartPastEnd) {
            // The copy is being deleted, and the view shows it as empty already.
            start = LogStart::default();
        }
        LogStatus {
            log: self.cx.config.wal.log,
            role: self.role(),
            leader: replica.leader(),
            epoch: replica.epoch(),
            open_epoch: self.epoch_known_open(now),
            log_start: start.block,
            log_start_offset: start.offset,
            high_watermark,
            durable_end,
            log_end: view.log_end(),
            last_epoch: view.last_epoch(),
            durable_offset: view
                .end_offset_of(durable_end)
                .unwrap_or(log.durable_offset()),
            committed_offset: self.cx.committed_offset,
            recovered_end: self.recovered_end,
            is_full: log.is_full(),
            disk_waits_us: log.owed_since().map(|at| now.since_us(at)),
            waits_for: replica.waits_for().cloned(),
            doubt: replica.doubt(now),
            verified_end: replica.verified_end(),
            following: replica.following(now),
            append_latency: self.appends.latency(),
            failed: self.failed.clone(),
            damage: Repair::status(&self.cx, now, self.can_scrub()),
            catch_up_bytes_per_s: replica.catch_up_bytes_per_s(),
            catches_up: replica.catches_up() || self.cx.star.catches_up(),
            counters: Counters {
                bytes_written: log.bytes_written(),
                ..self.cx.counters
            },
            producer_memory_us: log.producer_memory_us(now),
            catch_up_left_us: replica.catch_up_left_us(now),
            starved_us: replica.starved_us(now),
            granted: replica.granted(),
            cursors: held::applied(&self.cx, log.cursors().all()),
            tag: log.tag().copied(),
            workers: self.cx.groups.sizes(now),
            size: self.size(now),
            links: replica.links(now, &view),
            roster: replica.roster().cloned(),
            obstacle: replica.obstacle(),
            star: self.cx.star.status(now, replica, &view),
        }
    }

    fn size(&self, now: Time) -> Size {
        let (log, retention) = (&self.cx.log, self.cx.config.wal.retention);
        Size {
            record_bytes: log.record_bytes(),
            bookkeeping_bytes: log.bookkeeping_bytes(),
            refuse_bytes: retention.refuse_bytes,
            has_limit: self.trimming.has_limit(&self.cx),
            unpacked_segments: log.unpacked_segments() as u64,
            since_packing_wait_us: log.waited_for_packing_at().map(|at| now.since_us(at)),
            is_sparse: log.is_sparse(),
            disk_bytes: log.disk_bytes(),
        }
    }

    /// Translates the request of a stream's client. If the log is not that stream, refuses it.
    fn admits(&mut self, event: &mut Event) -> bool {
        let Some(request) = event.request() else {
            return true;
        };
        let Err(refusal) = users::admit(&mut self.cx, request.connection, event) else {
            return true;
        };
        self.cx.refuse(request, refusal);
        if let Event::Append { buffer, .. } = event {
            self.cx.release(*buffer);
        }
        false
    }

    fn dispatch(&mut self, now: Time, event: Event, buffers: &mut dyn Buffers) {
        let cx = &mut self.cx;
        let view = View(&cx.log);
        match event {
            Event::Append { .. } => self.appends.on_append(cx, now, &event, buffers),
            Event::Cursor(order) => self.appends.on_cursor(cx, now, order, buffers),
            Event::Tag(request, tag) => self.appends.on_tag(cx, now, request, tag, buffers),
            Event::Use(connection, key) => cx.users.add(connection, *key),
            Event::Read { .. } => self.reads.on_read(cx, now, &event, buffers),
            Event::ConfirmedRead { .. } => reads::on_confirmed_read(cx, now, &event),
            Event::Find { request, timestamp } => self.reads.on_find(cx, request, timestamp),
            Event::Blocks(wanted) => self.reads.on_blocks(cx, wanted, buffers),
            Event::ClientGone { connection } => self.forget_client(connection),
            Event::Disk { ticket, result } => cx.log.on_disk(now, ticket, result, buffers),
            Event::PeerUp {
                peer,
                connection,
                channel,
                dialed,
            } => cx.replica.peer_up(now, peer, connection, channel, dialed),
            Event::PeerDown { connection } => {
                cx.replica.peer_down(now, connection);
                cx.star.peer_down(connection);
            }
            Event::StarUp {
                peer,
                connection,
                dialed,
            } => cx.star.peer_up(peer, connection, dialed, &mut cx.replica),
            Event::StarDialFailed { peer, why } => cx.star.dial_failed(peer, why),
            Event::NodeView(view) => cx.star.set_node_view(view, &View(&cx.log)),
            Event::DialFailed { peer, why } => cx.replica.dial_failed(now, peer, why),
            Event::PeerRefused { peer, why } => cx.replica.peer_refused(peer, why),
            Event::Frame {
                connection,
                body,
                payload,
            } => self.on_frame(now, connection, &body, payload, buffers),
            Event::Receiving { connection } => cx.receiving(now, connection),
            Event::Sent { connection, bytes } => self.on_sent(connection, bytes),
            Event::Timer => self.on_timer(now, buffers),
            Event::PauseLink { peer, pause } => cx.replica.pause_link(now, peer, pause, &view),
            Event::Promote { to } => _ = cx.replica.promote(now, to, &view),
            Event::ClusterNodes(nodes) => cx.set_cluster_nodes(nodes),
            Event::TrimLimits(limits) => self.trimming.set_limits(limits),
            Event::Pack(packs) => cx.log.set_packing(packs),
            Event::Finalized(all) => cx.config.finalized = all,
            Event::Stalled { lasted_us } => self.note_stall(now, lasted_us),
            Event::Move(target) => _ = cx.replica.move_to(target),
            Event::Adopt(adoption) => self.adopt(now, *adoption),
            Event::CatchUp { bytes_per_s } => cx.replica.set_catch_up(bytes_per_s),
            Event::Scrub { read } => {
                if read {
                    cx.log.scrub(now);
                }
                cx.replica.repair_now();
            }
            Event::MemoryShort { bytes } => cx.log.relieve(bytes),
            Event::Stop => self.begin_stop(now, buffers),
        }
    }

    fn on_sent(&mut self, connection: ConnectionId, bytes: usize) {
        self.reads.on_sent(connection, bytes);
        self.cx.replica.payload_left(connection, bytes);
        self.cx.star.payload_left(connection, bytes);
    }

    fn on_timer(&mut self, now: Time, buffers: &mut dyn Buffers) {
        let cx = &mut self.cx;
        cx.log.on_time(now, buffers);
        self.disk.on_time(cx, now);
        cx.replica.on_time(now, &View(&cx.log));
        self.appends.on_time(cx, now);
        self.reads.on_time(cx, now);
        self.reads.recheck_room();
        cx.star.retry_loads();
    }

    fn forget_client(&mut self, connection: ConnectionId) {
        self.appends.forget(&mut self.cx, connection);
        self.reads.forget(connection);
        self.cx.loads.forget(connection, &mut self.cx.log);
        self.cx.unconfirmed.forget(connection);
        self.cx.users.forget(connection);
    }

    /// Passes outputs between the WAL and the replica until both are idle. Sealing happens here
    /// and not per append, so the appends of one round of events share a block.
    fn pump(&mut self, now: Time, buffers: &mut dyn Buffers) {
        self.cx.log.advance_time(now);
        let is_routine = loop {
            let repeat = self.run_parts(now, buffers);
            let is_routine = self.is_routine();
            match repeat {
                Repeat::No => {}
                Repeat::UnlessRoutine if is_routine => {
                    self.audit(|it| _ = it.run_parts(now, buffers));
                }
                Repeat::UnlessRoutine | Repeat::Yes => continue,
            }
            let urgent = self.appends.take_urgent_trim();
            let has_ticket = self.trimming.advance(&mut self.cx, now, urgent);
            if !self.trimming.end_old_segment(&mut self.cx, now, buffers) && !has_ticket {
                break is_routine;
            }
        };
        self.reads.retry(&mut self.cx, buffers);
        // A trim leaves the WAL with steps, and an overdue segment is tried at each pump.
        let log = &self.cx.log;
        let is_settled =
            is_routine && log.is_routine() && log.segment_due().is_none_or(|at| at > now);
        self.short_path.settled_at = is_settled.then_some(now);
    }

    /// Runs each part once.
    fn run_parts(&mut self, now: Time, buffers: &mut dyn Buffers) -> Repeat {
        let mut repeat = Repeat::No;
        if self.repair.advance(&mut self.cx, now) {
            self.reads.recheck_room();
        }
        self.open_epoch(now, buffers);
        self.appends.retry(&mut self.cx, now, buffers);
        held::advance(&mut self.cx, now, buffers);
        self.cx.log.seal_if_due(now, buffers);
        while let Some(output) = self.cx.log.poll_output() {
            repeat = Repeat::UnlessRoutine;
            self.on_log_output(now, output, buffers);
        }
        while let Some(output) = self.cx.replica.poll(now, &View(&self.cx.log)) {
            repeat = Repeat::UnlessRoutine;
            self.on_replica_output(now, output, buffers);
        }
        self.appends.answer(&mut self.cx, now);
        let has_worked = self.pump_star(now, buffers) | held::advance_table(&mut self.cx);
        if confirming::advance(&mut self.cx, &mut self.reads, now, buffers) || has_worked {
            return Repeat::Yes;
        }
        repeat
    }

    /// See `short_path.rs`.
    fn is_routine(&self) -> bool {
        short_path::is_routine(&self.cx)
            && self.opening.is_none()
            && self.appends.is_routine(&self.cx)
            && self.repair.is_idle()
    }

    /// Whether another pump would do nothing. A write that has just begun may allow a seal.
    fn is_settled(&mut self, now: Time, buffers: &mut dyn Buffers) -> bool {
        self.short_path.settled_at == Some(now) && {
            self.cx.log.seal_if_due(now, buffers);
            !self.cx.log.has_output()
        }
    }

    /// In the simulator, does the `skipped` work after all, and notes if it has an effect.
    fn audit(&mut self, skipped: impl FnOnce(&mut Self)) {
        if !self.short_path.is_audited {
            return;
        }
        let before = Signs::of(&self.cx, self.poll_timeout());
        skipped(self);
        let after = Signs::of(&self.cx, self.poll_timeout());
        if before != after {
            let text = format!("{before:?} became {after:?}");
            self.short_path.missed_work.get_or_insert(text);
        }
    }

    /// Carries out what the star has decided. Returns whether the WAL or the replica may have work.
    fn pump_star(&mut self, now: Time, buffers: &mut dyn Buffers) -> bool {
        let cx = &mut self.cx;
        cx.star.advance_time(now);
        cx.star.set_light(cx.log.is_light());
        if cx.star.is_absent(&View(&cx.log)) && !cx.star.has_output() {
            return cx.log.has_output() || cx.replica.has_output();
        }
        if held::make_way(cx, now, buffers)
            && let Some(topology) = cx.star.topology_to_append(&cx.replica, &View(&cx.log))
        {
            cx.log
                .append_topology(now, cx.replica.epoch(), topology, buffers);
        }
        let role = cx.replica.role();
        while let Some(output) = self.cx.star.poll(&mut self.cx.replica, &View(&self.cx.log)) {
            let cx = &mut self.cx;
            match output {
                star::Output::Common(output) => self.on_replica_output(now, output, buffers),
                star::Output::Dial(peer, address) => {
                    cx.actions.push_back(Action::DialStar { peer, address })
                }
                star::Output::Save(topology, joined) => {
                    self.saves.save_topology(cx, topology, joined)
                }
            }
        }
        let Context { log, replica, .. } = &self.cx;
        log.has_output() || replica.has_output() || replica.role() != role
    }

    fn on_log_output(&mut self, now: Time, output: wal::Output, buffers: &mut dyn Buffers) {
        use wal::Output;
        let cx = &mut self.cx;
        let view = View(&cx.log);
        match output {
            Output::Recovered(recovered) => self.on_recovered(now, &recovered),
            Output::Refused(refusal) => self.close(now, refusal.to_string()),
            Output::Failed(text) => self.close(now, text),
            Output::Sealed(header, _) => {
                cx.counters.blocks_sealed += 1;
                cx.counters.count_padding(&header);
                self.appends
                    .timing
                    .reached(Stage::Sealed, header.block.next(), now);
                cx.replica.sealed(now, &header, &view);
            }
            Output::Durable { end, .. } => {
                cx.replica.durable(now, &view);
                self.appends.durable(end);
                self.appends.timing.reached(Stage::Durable, end, now);
            }
            Output::Health(health) => Repair::on_health(cx, now, health),
            Output::Space { full } => self.disk.on_space(cx, now, full),
            Output::Saved(id) => self.saves.on_saved(cx, now, id),
            Output::Truncating { blocks, records } => {
                self.receiving.on_truncating(cx, blocks, records)
            }
            Output::Kept(kept) => receiving::on_kept(cx, kept),
            Output::Skip { had_room } => receiving::on_skip(cx, had_room),
            Output::Truncated => {
                // The durable end moved back: the replacement blocks are not durable yet.
                self.appends.durable(cx.log.durable_end());
                cx.committed_offset = cx.committed_offset.min(cx.log.end_offset());
                cx.replica.deleted();
                cx.replica.truncated();
            }
            Output::Loaded { request, result } => self.on_loaded(now, request, result, buffers),
            Output::Found { request, result } => match (cx.loads.end(request), result) {
                (Some(Purpose::Find(client)), Ok(found)) if cx.role() != Role::Idle => {
                    let offset = found.unwrap_or(cx.committed_offset);
                    match users::compacted(cx, client.connection, offset) {
                        Some(refusal) => cx.refuse(client, refusal),
                        None => cx.reply(client, FindOk { offset }.into(), None),
                    }
                }
                (Some(purpose), result) => {
                    self.on_load_error(now, purpose, result.err().unwrap_or(ReadError::NotHeld));
                }
                (None, _) => {}
            },
            Output::Release(buffer) => cx.release(buffer),
            Output::Stopped => self.on_stopped(now),
        }
    }

    fn on_replica_output(&mut self, now: Time, output: replica::Output, buffers: &mut dyn Buffers) {
        use replica::Output;
        let cx = &mut self.cx;
        match output {
            Output::Send { connection, body } => cx.send(connection, body, Vec::new()),
            Output::SendRun(run) => sending::load_run(cx, now, run, buffers),
            Output::ServeFetch(fetch) => sending::load_fetch(cx, fetch),
            Output::LookUp {
                connection,
                question,
            } => sending::look_up(cx, connection, question),
            Output::Save { token, promise } => self.saves.save_promise(cx, token, promise),
            Output::SaveRoster(roster) => self.saves.set_roster(roster),
            Output::SaveHeld(table) => self.saves.save_held(cx, table),
            Output::EndDoubt => cx.log.end_doubt(),
            Output::AcceptBoot => cx.log.accept_boot(),
            Output::Delete { keeps } => self.delete(keeps),
            Output::AppendEpoch { epoch } => {
                self.opening = Some(epoch);
                cx.stamps = Default::default();
                held::inherit(cx, epoch);
                cx.groups = Groups::new(now);
                self.open_epoch(now, buffers);
            }
            Output::Truncate { from } => {
                self.receiving.drop_damaged(cx, from);
            }
            Output::Committed { end } => {
                self.appends.timing.reached(Stage::Committed, end, now);
                self.note_committed(end);
            }
            Output::CommitNears => self.appends.commit_nears(cx, now),
            Output::Dial { peer } => cx.actions.push_back(Action::Dial { peer }),
            Output::Close { connection, code } => {
                cx.actions.push_back(Action::Close { connection, code });
            }
            Output::Fenced { epoch } => {
                self.opening = None;
                cx.log.discard_open();
                cx.held = Held::default();
                cx.groups = Groups::new(now);
                self.appends.abandon();
                let text = format!("lost the leadership of epoch {epoch}");
                cx.notice(Message::EpochLost, text);
            }
            Output::Suspect { block } => cx.log.forget_recent(block),
            Output::Notice {
                message,
                text,
                trouble,
            } => cx.notice_with(message, text, trouble),
        }
    }

    fn note_committed(&mut self, end: BlockNo) {
        let cx = &mut self.cx;
        cx.log.note_committed(end);
        cx.committed_offset = cx.log.end_offset_of(end).unwrap_or(cx.committed_offset);
        self.appends.committed(end);
    }

    /// Appends the first block of a new epoch as soon as the WAL accepts it.
    fn open_epoch(&mut self, now: Time, buffers: &mut dyn Buffers) {
        if let Some(epoch) = self.opening
            && !self.cx.replica.is_saving_held()
            && self.cx.log.append_local(now, epoch, buffers).is_ok()
        {
            self.opening = None;
        }
    }

    /// Carries out an order of `millrace recover`.
    fn adopt(&mut self, now: Time, adoption: Adoption) {
        let cx = &mut self.cx;
        if let Adoption::GiveUp(block) = adoption {
            let may_mend = cx.config.finalized.has(Capability::HiddenBatches)
                && !faults::active(Fault::CutAtBadBit);
            if may_mend && cx.log.mend(block) || !cx.log.can_cut(block) {
                return;
            }
        }
        if let Some(from) = cx.replica.adopt(now, adoption, &View(&cx.log)) {
            self.receiving.cut(cx, from);
            self.appends.committed(cx.replica.high_watermark());
        }
    }

    /// Deletes this node's copy.
    fn delete(&mut self, keeps: bool) {
        let cx = &mut self.cx;
        let text = Message::CopyDeleted.meaning().to_owned();
        cx.notice_emptying(Message::CopyDeleted, text);
        cx.log.delete(keeps);
        cx.committed_offset = Offset(0);
        self.appends.committed(BlockNo(0));
    }

    fn on_frame(
        &mut self,
        now: Time,
        connection: ConnectionId,
        body: &Body,
        payload: Option<(BufferId, usize)>,
        buffers: &mut dyn Buffers,
    ) {
        if matches!(body, Body::Replicate(_) | Body::FetchOk(_)) {
            return self
                .receiving
                .on_run(&mut self.cx, now, connection, body, payload, buffers);
        }
        let cx = &mut self.cx;
        if cx.star.uses(connection) {
            cx.star
                .on_body(connection, body, &mut cx.replica, &View(&cx.log));
        } else {
            cx.replica.on_body(now, connection, body, &View(&cx.log));
        }
        if let Some((buffer, _)) = payload {
            cx.release(buffer);
        }
    }

    // Completed loads from disk.

    fn on_loaded(
        &mut self,
        now: Time,
        id: u64,
        mut result: Result<Loaded, ReadError>,
        buffers: &mut dyn Buffers,
    ) {
        let (cx, reads) = (&mut self.cx, &mut self.reads);
        let purpose = cx.loads.end(id).expect("every load has a purpose");
        let is_for_readers = matches!(purpose, Purpose::Read(_) | Purpose::Ahead(_));
        reads.recheck_room();
        match (purpose, &mut result) {
            (purpose @ (Purpose::Read(_) | Purpose::Blocks(_)), _) if cx.role() == Role::Idle => {
                self.on_load_error(now, purpose, ReadError::NotHeld);
            }
            (Purpose::Read(read), Ok(loaded)) => reads.on_loaded(cx, now, read, loaded, buffers),
            // If this load met damage, so will the reader that gets there.
            (Purpose::Ahead(_), _) => {}
            (Purpose::Read(read), Err(ReadError::NotHeld)) => reads.on_removed(cx, &read),
            (Purpose::Blocks(wanted), Ok(loaded)) => {
                reads.answer_blocks(cx, wanted.request, Some(loaded), buffers);
            }
            (Purpose::Run(run), Ok(loaded)) => {
                if faults::active(Fault::ReEncodeOnCatchUp) {
                    sending::rewrite_headers(loaded, buffers);
                }
                sending::send_run(cx, now, &run, loaded, buffers);
            }
            (Purpose::Fetch(fetch), Ok(loaded)) => sending::send_fetch(cx, &fetch, Some(loaded)),
            (Purpose::LookUp(connection, question), Ok(loaded)) => {
                sending::answer_look_up(cx, connection, &question, sending::first_crc(loaded));
            }
            (Purpose::Find(_), _) => panic!("a search is answered by Found"),
            (purpose, Err(error)) => self.on_load_error(now, purpose, *error),
        }
        match result {
            Ok(loaded) if is_for_readers => self.cx.log.shelve(loaded, buffers),
            Ok(loaded) => self.cx.release(loaded.buffer),
            Err(_) => {}
        }
    }

    /// Tells the client or peer that its load failed, then reports any damage.
    fn on_load_error(&mut self, now: Time, purpose: Purpose, error: ReadError) {
        let cx = &mut self.cx;
        let repairable = matches!(error, ReadError::Corrupt { .. }) && cx.log.repairs();
        let code = match error {
            _ if repairable => Code::BlocksDamaged,
            ReadError::NotHeld => Code::NotReady,
            ReadError::Corrupt { .. } | ReadError::Disk(_) => Code::LogFailed,
        };
        // If the log has moved away during the load, its ends may already be 0.
        let refusal = match cx.role() {
            Role::Idle => cx.redirect(),
            _ => Refusal::Plain(code),
        };
        match purpose {
            Purpose::Read(read) => cx.refuse(read.request, refusal),
            Purpose::Blocks(wanted) => cx.refuse(wanted.request, refusal),
            Purpose::Find(request) => cx.refuse(request, refusal),
            Purpose::Ahead(_) | Purpose::LookUp(..) => {}
            Purpose::Run(run) if repairable => {
                cx.replica.run_damaged(now, run.connection);
                cx.star.run_damaged(run.connection, run.from);
            }
            Purpose::Run(run) => cx.run_sent(now, run.connection, &[], 0),
            Purpose::Fetch(fetch) if repairable => sending::refuse_fetch(cx, &fetch),
            Purpose::Fetch(fetch) => sending::send_fetch(cx, &fetch, None),
        }
        self.reads.recheck_room();
        Repair::on_read_error(&mut self.cx, error);
    }

    // Start and stop.

    /// Starts the star and the replica with what recovery found.
    fn on_recovered(&mut self, now: Time, recovered: &Recovered) {
        let promise = Promise {
            epoch: recovered.promised,
            leader: recovered.vote,
            history: recovered.history,
        };
        self.recovered_end = Some((self.cx.log.end_offset(), self.cx.log.last_epoch()));
        let cx = &mut self.cx;
        let (saved, view) = (cx.log.checkpoint(), View(&cx.log));
        let (topology, joined) = (saved.topology.clone(), Version(saved.config_epoch));
        cx.replica.recovered_roster(saved, &view);
        cx.replica
            .recovered_tail(recovered.doubt, recovered.is_clean);
        if recovered.has_rebooted {
            cx.replica.rebooted(now, promise.epoch);
        }
        cx.star.advance_time(now);
        cx.star.started(topology, joined, &mut cx.replica, &view);
        cx.replica
            .started(now, promise, recovered.high_watermark, &view);
        self.appends.durable(cx.log.durable_end());
        self.note_committed(self.cx.replica.high_watermark());
        report_recovery(&mut self.cx, now, recovered);
    }

    /// Closes the log for good. After a disk error, its owner opens another in its place.
    fn close(&mut self, now: Time, mut text: String) {
        if !text.contains("fix: ") {
            text = format!("{text}; fix: {}", Code::LogFailed.fix());
        }
        let text = text.replace("ORIGIN-SHARD", &self.cx.config.wal.log.to_string());
        let until = match self.cx.log.has_disk_error() {
            true => "its disk works again",
            false => "restart",
        };
        let line = format!("log closed until {until}: {text}");
        self.cx.notice(Message::LogClosed, line);
        self.failed = text;
        self.cx.replica.latched(now);
        self.cx.star.stop();
        self.appends.abandon();
        if self.cx.stopping {
            self.on_stopped(now);
        }
    }

    /// Begins a planned stop. A leader hands over first, which takes milliseconds instead of an
    /// election timeout. It holds new appends back meanwhile, then redirects them to its successor.
    fn begin_stop(&mut self, now: Time, buffers: &mut dyn Buffers) {
        if self.cx.stopping {
            return;
        }
        self.cx.stopping = true;
        self.reads.stop(&mut self.cx);
        self.handover_until = Some(now.plus_us(limits::LEAVE_MS * 1000));
        self.continue_stop(now, buffers);
    }

    /// Stops the WAL once the handover is done, impossible or out of time.
    fn continue_stop(&mut self, now: Time, buffers: &mut dyn Buffers) {
        let Some(until) = self.handover_until else {
            return;
        };
        if now < until && self.cx.replica.leave(now, &View(&self.cx.log)) {
            return;
        }
        self.handover_until = None;
        self.appends.stop();
        self.cx.star.stop();
        match self.cx.log.state() {
            State::Refused | State::Failed | State::Stopped => self.on_stopped(now),
            State::Recovering | State::Open | State::Stopping => self.cx.log.stop(now, buffers),
        }
    }

    fn on_stopped(&mut self, now: Time) {
        self.cx.replica.stopped(now);
        self.handover_until = None;
        self.appends.stop();
        self.appends.abandon();
        self.cx.actions.push_back(Action::Stopped);
    }
}

/// Tells operators what recovery found.
fn report_recovery(cx: &mut Context, now: Time, recovered: &Recovered) {
    Repair::on_recovered(cx, recovered);
    if recovered.history == ReplicaHistory::Lost && cx.log.repairs() && cx.role() != Role::Idle {
        let text = Message::MemoryLost.meaning().to_owned();
        cx.notice(Message::MemoryLost, text);
    }
    if !recovered.is_clean {
        let text = format!(
            "not stopped cleanly: records acknowledged at `local` may be lost; offsets from {} \
                 on will be reused, unless another node holds their records",
            recovered.end_offset
        );
        cx.notice(Message::UncleanStart, text);
    }
    if let Some(torn) = recovered.torn {
        let (count, from) = (torn.blocks, torn.from);
        cx.counters.blocks_cut += count;
        let text = format!("truncated {count} torn or damaged block(s) at block {from}");
        cx.notice(Message::TornTail, text);
    }
    // A mirror's doubt delays no election.
    if cx.replica.is_member()
        && let Some(doubt) = cx.replica.doubt(now)
    {
        let trouble = Trouble::Doubt(doubt.doubt, recovered.log_end);
        cx.notice_with(Message::DoubtKept, String::new(), Some(Box::new(trouble)));
    }
}
