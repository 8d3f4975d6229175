//! One replicated log on one node: its WAL, its replica and its clients.
//!
//! This code has no clock, no I/O and no callbacks. Its *shell* (the runtime or the simulator)
//! passes each event to [`ReplicatedLog::handle`], calls [`ReplicatedLog::poll_action`] until it
//! returns `None`, and sends [`Event::Timer`] when [`ReplicatedLog::poll_timeout`] is due. Payloads
//! stay in the shell's buffers (see `buffers.rs`).
//!
//! `wal` makes bytes durable; `replica` decides who leads and which blocks to accept. This file
//! connects the two. An append passes through `shard/appends.rs`, `pump` and `send_run` on the
//! leader, `on_run` on a follower, and then `note_committed` on the leader.

mod answers;
mod appends;
pub mod config;
mod confirming;
mod cursors;
mod disk;
pub mod event;
mod held;
mod loading;
mod picking;
mod reads;
mod repair;
pub mod restored;
mod retention;
mod runs;
mod stamps;
pub mod status;
mod view;

use crate::buffers::Buffers;
use crate::faults::{self, Fault};
pub use crate::replica::Pulses;
use crate::replica::{self, LogView, Promise, Replica, SaveToken, SendRun, ServeFetch, Verdict};
use crate::star::{self, Star, change};
pub use crate::wal::HintBudget;
pub use crate::wal::config::Config as WalConfig;
pub use crate::wal::least_remembered;
pub use crate::wal::op::{CHECKPOINT_FILE, DiskError, DiskOp, DiskResult, FileEntry, FileName};
pub use crate::wal::retention::Retention;
use crate::wal::{self, Load, Loaded, Log, ReadError, Recovered, SaveId, State};
use appends::Appends;
pub use config::{LinkConfig, LogSettings};
use confirming::Unconfirmed;
use disk::DiskWatch;
pub use event::{Action, CursorOrder, Event, Notice, Part, Request};
use held::Held;
use loading::{Loading, Purpose};
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{Body, CreditLimits, Error, FindOk, Nack, ReplicaHistory};
use millrace_wire::checkpoint::{History, LogStart};
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::message::Message;
use millrace_wire::producers::Producer;
use millrace_wire::roster::{Listed, Roster};
use millrace_wire::summary::Summary;
use millrace_wire::topology::Version;
use millrace_wire::types::{BlockNo, BufferId, ConnectionId, Epoch, NodeId, Offset, Time};
use reads::Reads;
use repair::Repair;
use retention::Trimming;
use runs::{block_parts, rewrite_headers, sound_blocks, spoil_padding};
use stamps::Stamps;
pub use status::{Counters, Following, LinkStatus, LinkView, LogStatus, Obstacle, Role, Size};
use std::collections::VecDeque;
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
    /// Checkpoint writes in flight, each with the token that `replica` waits for.
    saves: VecDeque<(SaveId, SaveToken)>,
    /// The roster for the replica's next save.
    roster_to_save: Option<Box<Roster>>,
    /// The star's checkpoint writes in flight.
    star_saves: VecDeque<SaveId>,
    /// The reason for the latest truncation, for its log line.
    truncation_reason: String,
    /// An epoch whose first block the WAL could not accept yet.
    opening: Option<Epoch>,
    /// A stopping leader tries to hand over until this time.
    handover_until: Option<Time>,
    /// Why the log is closed and how to fix it; empty while it is not.
    failed: String,
    /// See [`LogStatus::recovered_end`].
    recovered_end: Option<(Offset, Epoch)>,
}

/// The components that appends, reads, repair and the disk watch borrow for each call.
#[derive(Debug)]
struct Context {
    config: LogSettings,
    log: Log,
    replica: Replica,
    star: Star,
    loads: Loading,
    unconfirmed: Unconfirmed,
    held: Held,
    stamps: Stamps,
    counters: Counters,
    actions: VecDeque<Action>,
    committed_offset: Offset,
    stopping: bool,
}

/// An error code for a client, with the two numbers that explain it.
type Refusal = (Code, [u64; 2]);

fn error_of((code, detail): Refusal) -> Body {
    let error = Error {
        code: code.number(),
        detail: detail[0],
        detail_two: detail[1],
    };
    error.into()
}

impl ReplicatedLog {
    /// Starts recovery of a log whose directory holds `files`.
    pub fn new(mut config: LogSettings, files: Vec<FileEntry>, now: Time) -> ReplicatedLog {
        (config.wal.repairs, config.wal.is_mesh) = (config.wal.members.len() > 1, config.mesh);
        (config.wal.node, config.wal.is_resized) = (config.node, config.listed.is_some());
        ReplicatedLog {
            reads: Reads::new(config.wal.answer_bytes),
            cx: Context {
                log: Log::new(config.wal.clone(), &files, now),
                replica: Replica::new(config.replica()),
                star: Star::new(config.star.clone(), config.replica()),
                config,
                loads: Loading::default(),
                unconfirmed: Unconfirmed::default(),
                held: Held::default(),
                stamps: Stamps::default(),
                counters: Counters::default(),
                actions: VecDeque::new(),
                committed_offset: Offset(0),
                stopping: false,
            },
            appends: Appends::default(),
            repair: Repair::default(),
            trimming: Trimming::default(),
            disk: DiskWatch::default(),
            saves: VecDeque::new(),
            roster_to_save: None,
            star_saves: VecDeque::new(),
            truncation_reason: String::new(),
            opening: None,
            handover_until: None,
            failed: String::new(),
            recovered_end: None,
        }
    }

    /// See [`Log::set_summary`].
    pub fn set_summary(&mut self, summary: Summary) {
        self.cx.log.set_summary(summary);
    }

    /// See [`Log::poll_summary`].
    pub fn poll_summary(&mut self, now: Time, is_last: bool) -> Option<Summary> {
        self.cx.log.poll_summary(now, is_last)
    }

    /// See [`Replica::note_pulses`].
    pub fn note_pulses(&mut self, now: Time, pulses: &Pulses) {
        self.cx.replica.note_pulses(now, pulses);
    }

    /// Handles one event. [`ReplicatedLog::poll_action`] returns the actions that result.
    pub fn handle(&mut self, now: Time, event: Event, buffers: &mut dyn Buffers) {
        self.cx.replica.look(now);
        self.cx.log.look(now);
        self.cx.star.look(now);
        if matches!(event, Event::Promote { .. } | Event::Stop) {
            held::write_all(&mut self.cx, now, true, buffers);
        }
        self.dispatch(now, event, buffers);
        self.disk.check(&mut self.cx, now);
        self.continue_stop(now, buffers);
    }

    /// The next action for the shell, or `None` if there is nothing to do.
    pub fn poll_action(&mut self, now: Time, buffers: &mut dyn Buffers) -> Option<Action> {
        loop {
            if self.cx.actions.is_empty() {
                self.pump(now, buffers);
            }
            let action = self.cx.actions.pop_front();
            let action = action.or_else(|| self.cx.log.poll_op(buffers).map(Action::Disk));
            // `poll_op` may finish a job that needs no I/O, which leaves an output to pump.
            if action.is_some() || !self.cx.log.has_output() {
                return action;
            }
        }
    }

    /// When the shell must send the next [`Event::Timer`].
    pub fn poll_timeout(&self) -> Option<Time> {
        // While a mirror delays retention, the star's heartbeats provide the timer.
        let trims =
            matches!(self.role(), Role::Leader | Role::Mirror) && self.cx.star.needed().is_none();
        let timeouts = [
            self.cx.log.poll_timeout(),
            self.cx.replica.poll_timeout(),
            self.cx.star.poll_timeout(),
            trims
                .then(|| self.trimming.poll_timeout(&self.cx))
                .flatten(),
            self.appends.poll_timeout(),
            held::poll_timeout(&self.cx),
            self.reads.poll_timeout(),
            self.cx.unconfirmed.poll_timeout(),
            self.disk.poll_timeout(&self.cx),
            self.handover_until,
        ];
        timeouts.into_iter().flatten().min()
    }

    /// Starts an operator's change of the star; see [`Star::order`]. Poll for actions afterwards.
    pub fn order(&mut self, now: Time, order: &change::Order) -> Result<Version, change::Refusal> {
        let cx = &mut self.cx;
        cx.replica.look(now);
        cx.star.look(now);
        cx.star.order(order, &mut cx.replica, &View(&cx.log))
    }

    /// This node's role for the log.
    pub fn role(&self) -> Role {
        self.cx.role()
    }

    /// Bytes of buffers that [`Event::MemoryShort`] could free.
    pub fn spare_bytes(&self) -> usize {
        self.cx.log.spare_bytes()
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

    /// Whether this node scrubs the log: it is open, and other members can supply repairs.
    pub fn can_scrub(&self) -> bool {
        self.cx.log.repairs() && self.failed.is_empty() && self.role() != Role::Idle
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
        LogStatus {
            log: self.cx.config.wal.log,
            role: self.role(),
            leader: replica.leader(),
            epoch: replica.epoch(),
            open_epoch: self.epoch_known_open(now),
            log_start: log.log_start().block,
            log_start_offset: log.log_start().offset,
            high_watermark,
            durable_end,
            log_end: view.log_end(),
            durable_offset: view
                .end_offset_of(durable_end)
                .unwrap_or(log.durable_offset()),
            committed_offset: self.cx.committed_offset,
            recovered_end: self.recovered_end,
            is_full: log.is_full(),
            disk_waits_us: log.owed_since().map(|at| now.since_us(at)),
            waits_for: replica.waits_for().to_owned(),
            doubt: replica.doubt(),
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
            granted: replica.granted(),
            cursors: held::applied(&self.cx, log.cursors().sealed()),
            size: Size {
                record_bytes: log.record_bytes(),
                bookkeeping_bytes: log.bookkeeping_bytes(),
                refuse_bytes: self.cx.config.wal.retention.refuse_bytes,
            },
            links: replica.links(now, &view),
            roster: replica.roster().cloned(),
            obstacle: replica.obstacle(),
            star: self.cx.star.status(now, replica, &view),
        }
    }

    fn dispatch(&mut self, now: Time, event: Event, buffers: &mut dyn Buffers) {
        let cx = &mut self.cx;
        let view = View(&cx.log);
        match event {
            Event::Append { .. } => self.appends.on_append(cx, now, &event, buffers),
            Event::Cursor(order) => self.appends.on_cursor(cx, now, order, buffers),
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
                capabilities,
            } => {
                cx.replica.peer_can(peer, capabilities);
                cx.replica.peer_up(now, peer, connection, channel, dialed);
            }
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
            Event::NodeView(view) => cx.star.set_node_view(view),
            Event::DialFailed { peer, why } => cx.replica.dial_failed(now, peer, why),
            Event::PeerRefused { peer, why } => cx.replica.peer_refused(peer, why),
            Event::Frame {
                connection,
                body,
                payload,
            } => self.on_frame(now, connection, &body, payload, buffers),
            Event::Receiving { connection } => cx.receiving(now, connection),
            Event::Sent { connection, bytes } => {
                self.reads.on_sent(connection, bytes);
                cx.replica.payload_left(connection, bytes);
                cx.star.payload_left(connection, bytes);
            }
            Event::Timer => {
                cx.log.on_time(now, buffers);
                self.disk.on_time(cx, now);
                cx.replica.on_time(now, &View(&cx.log));
                self.appends.on_time(cx, now);
                self.reads.on_time(cx, now);
                self.reads.recheck_room();
                cx.star.retry_loads();
            }
            Event::PauseLink { peer, pause } => cx.replica.pause_link(now, peer, pause, &view),
            Event::Promote { to } => _ = cx.replica.promote(now, to, &view),
            Event::Listed(listed) => cx.list(listed),
            Event::Move(target) => _ = cx.replica.move_to(target),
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

    fn forget_client(&mut self, connection: ConnectionId) {
        self.appends.forget(&mut self.cx, connection);
        self.reads.forget(connection);
        self.cx.loads.forget(connection);
        self.cx.unconfirmed.forget(connection);
    }

    /// Passes outputs between the WAL and the replica until both are idle. Sealing happens here
    /// and not per append, so the appends of one round of events share a block.
    fn pump(&mut self, now: Time, buffers: &mut dyn Buffers) {
        let mut idle = false;
        while !idle {
            idle = true;
            if self.repair.advance(&mut self.cx, now) {
                self.reads.recheck_room();
            }
            self.open_epoch(now, buffers);
            self.appends.retry(&mut self.cx, now, buffers);
            held::advance(&mut self.cx, now, buffers);
            self.cx.log.seal_if_due(now, buffers);
            while let Some(output) = self.cx.log.poll_output() {
                idle = false;
                self.on_log_output(now, output, buffers);
            }
            while let Some(output) = self.cx.replica.poll(now, &View(&self.cx.log)) {
                idle = false;
                self.on_replica_output(now, output, buffers);
            }
            self.appends.answer(&mut self.cx, now);
            idle &= !self.pump_star(now, buffers);
            idle &= !confirming::advance(&mut self.cx, &mut self.reads, now, buffers);
        }
        self.trimming.advance(&mut self.cx, now);
        self.reads.retry(&mut self.cx, buffers);
    }

    /// Carries out what the star has decided. Returns whether the WAL or the replica may have work.
    fn pump_star(&mut self, now: Time, buffers: &mut dyn Buffers) -> bool {
        let cx = &mut self.cx;
        cx.star.look(now);
        if let Some(topology) = cx.star.topology_to_append(&cx.replica, &View(&cx.log)) {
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
                star::Output::Save(..) if cx.log.state() != State::Open => {}
                star::Output::Save(topology, joined) => {
                    if cx.log.is_blank() {
                        cx.log.create(History::Lost);
                        cx.replica.leave_blank();
                    }
                    self.star_saves.push_back(cx.log.save(|checkpoint| {
                        checkpoint.topology = Some(topology);
                        checkpoint.config_epoch = joined.0;
                    }));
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
                cx.replica.sealed(now, &header, &view);
            }
            Output::Durable { end, .. } => {
                cx.replica.durable(now, &view);
                self.appends.durable(end);
            }
            Output::Health(health) => Repair::on_health(cx, now, health),
            Output::Space { full } => self.disk.on_space(cx, now, full),
            Output::Saved(id) => {
                while let Some((_, token)) = self.saves.pop_front_if(|(saved, _)| *saved <= id) {
                    cx.replica.saved(now, token, &view);
                }
                while self.star_saves.pop_front_if(|saved| *saved <= id).is_some() {
                    cx.star.saved();
                }
            }
            Output::Truncating { blocks, records } => {
                cx.counters.blocks_cut += blocks.end.0 - blocks.start.0;
                // The checker in `chaos/history.rs` parses the range of records.
                let text = format!(
                    "truncating blocks {} to {}, records {} to {}: {}",
                    blocks.start, blocks.end, records.start, records.end, self.truncation_reason
                );
                cx.notice(Message::BlocksCut, text);
            }
            Output::Truncated => {
                // The durable end moved back: the replacement blocks are not durable yet.
                self.appends.durable(cx.log.durable_end());
                cx.replica.deleted();
                cx.replica.truncated();
            }
            Output::Loaded { request, result } => self.on_loaded(now, request, result, buffers),
            Output::Found { request, result } => match (cx.loads.end(request), result) {
                (Some(Purpose::Find(client)), Ok(found)) if cx.role() != Role::Idle => {
                    let offset = found.unwrap_or(cx.committed_offset);
                    cx.reply(client, FindOk { offset }.into(), None);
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
            Output::SendRun(run) => self.load_run(now, run, buffers),
            Output::ServeFetch(fetch) => self.load_fetch(fetch),
            Output::Save { token, promise } => self.save(token, promise),
            Output::SaveRoster(roster) => self.roster_to_save = Some(roster),
            Output::EndDoubt => cx.log.end_doubt(),
            Output::Delete => self.delete(),
            Output::AppendEpoch { epoch } => {
                self.opening = Some(epoch);
                (cx.held, cx.stamps) = Default::default();
                self.open_epoch(now, buffers);
            }
            Output::Truncate { from } => {
                let reason = "they are damaged, and no other member can replace them";
                self.truncate(from, reason.to_owned());
            }
            Output::Committed { end } => self.note_committed(end),
            Output::CommitNears => self.appends.commit_nears(cx, now),
            Output::Dial { peer } => cx.actions.push_back(Action::Dial { peer }),
            Output::Close { connection, code } => {
                cx.actions.push_back(Action::Close { connection, code });
            }
            Output::Fenced { epoch } => {
                self.opening = None;
                cx.log.discard_open();
                cx.held = Held::default();
                self.appends.abandon();
                let text = format!("lost the leadership of epoch {epoch}");
                cx.notice(Message::EpochLost, text);
            }
            Output::Suspect { block } => cx.log.forget_recent(block),
            Output::Notice { message, text } => cx.notice(message, text),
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
            && self.cx.log.append_local(now, epoch, buffers).is_ok()
        {
            self.opening = None;
        }
    }

    /// Deletes this node's copy. A former leader's last records may be on no other node.
    fn delete(&mut self) {
        let cx = &mut self.cx;
        let mut text = Message::CopyDeleted.meaning().to_owned();
        let (from, end) = (cx.committed_offset, cx.log.end_offset());
        if from < end {
            // The checker in `chaos/history.rs` parses the range of records.
            text += &format!(", records {from} to {end}: this node has not seen them committed");
        }
        cx.notice(Message::CopyDeleted, text);
        cx.log.delete();
        cx.committed_offset = Offset(0);
        self.appends.committed(BlockNo(0));
    }

    /// Writes the replica's vote to the checkpoint. The first save creates a blank log's files.
    fn save(&mut self, token: SaveToken, promise: Promise) {
        let history = match promise.history {
            ReplicaHistory::Whole => History::Whole,
            ReplicaHistory::Lost | ReplicaHistory::Blank => History::Lost,
        };
        if self.cx.log.is_blank() {
            if self.cx.log.state() != State::Open {
                // The log stopped or failed before it was created, so the vote is never sent.
                return;
            }
            self.cx.log.create(history);
        }
        let id = self.cx.log.save(|checkpoint| {
            checkpoint.promised = promise.epoch;
            checkpoint.vote = promise.leader;
            checkpoint.history = history;
            if let Some(roster) = self.roster_to_save.take() {
                checkpoint.set_roster(*roster);
            }
        });
        self.saves.push_back((id, token));
    }

    // Sending blocks to peers.

    fn load_run(&mut self, now: Time, run: SendRun, buffers: &mut dyn Buffers) {
        let cx = &mut self.cx;
        if !buffers.may_queue(run.connection) {
            return cx.run_sent(now, run.connection, &[], 0);
        }
        let (id, from) = (cx.loads.next_id(), wal::From::Block(run.from));
        match cx.log.load(id, from, run.end, run.max_bytes as usize) {
            Load::Now(loaded) => self.send_run(now, &run, &loaded, buffers),
            Load::Later => cx.loads.begin(id, Purpose::Run(run)),
            Load::NotHeld => cx.run_sent(now, run.connection, &[], 0),
        }
    }

    /// Sends a follower as many of the loaded blocks as fit into the run.
    fn send_run(&mut self, now: Time, run: &SendRun, loaded: &Loaded, buffers: &dyn Buffers) {
        let cx = &mut self.cx;
        let mut headers = Vec::with_capacity(loaded.blocks.len());
        for (header, _) in &loaded.blocks {
            if !run.takes(&headers, header) {
                break;
            }
            headers.push(*header);
        }
        if !headers.is_empty() {
            let body = replica::with_run(run.head.clone(), &headers).into();
            let parts = block_parts(loaded).take(headers.len()).collect();
            cx.send(run.connection, body, parts);
        }
        let held = buffers.bytes(loaded.buffer).len();
        cx.run_sent(now, run.connection, &headers, held);
    }

    fn load_fetch(&mut self, fetch: ServeFetch) {
        let cx = &mut self.cx;
        // A correct peer has at most one fetch in flight.
        if cx.loads.fetches() >= limits::MAX_NODES {
            return self.send_fetch(&fetch, None);
        }
        let (id, from) = (cx.loads.next_id(), wal::From::Block(fetch.from));
        match cx.log.load(id, from, fetch.end, fetch.max_bytes as usize) {
            Load::Now(loaded) => self.send_fetch(&fetch, Some(&loaded)),
            Load::Later => cx.loads.begin(id, Purpose::Fetch(fetch)),
            Load::NotHeld => self.send_fetch(&fetch, None),
        }
    }

    /// Answers a fetch with all loaded blocks, which may be none.
    fn send_fetch(&mut self, fetch: &ServeFetch, loaded: Option<&Loaded>) {
        let mut body = fetch.head.clone();
        for (header, _) in loaded.iter().flat_map(|loaded| &loaded.blocks) {
            body.count += 1;
            body.padded_len += header.padded_len() as u32;
        }
        let parts = loaded.into_iter().flat_map(block_parts).collect();
        self.cx.send(fetch.connection, body.into(), parts);
    }

    /// Tells the peer that the blocks it fetches are damaged on this node.
    fn refuse_fetch(&mut self, fetch: &ServeFetch) {
        let nack = Nack {
            code: Code::BlocksDamaged.number(),
            first: fetch.from,
            next: fetch.from,
            promised: self.cx.replica.promise().epoch,
            hint_epoch: Epoch(0),
            hint_first: BlockNo(0),
            limits: CreditLimits::default(),
        };
        self.cx.send(fetch.connection, nack.into(), Vec::new());
    }

    // Receiving blocks from peers.

    fn on_frame(
        &mut self,
        now: Time,
        connection: ConnectionId,
        body: &Body,
        payload: Option<(BufferId, usize)>,
        buffers: &mut dyn Buffers,
    ) {
        if matches!(body, Body::Replicate(_) | Body::FetchOk(_)) {
            return self.on_run(now, connection, body, payload, buffers);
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

    /// The only path from a peer to the disk. Checks every CRC and the padding of a run, then
    /// carries out the verdict of `replica`, which is final.
    fn on_run(
        &mut self,
        now: Time,
        connection: ConnectionId,
        body: &Body,
        payload: Option<(BufferId, usize)>,
        buffers: &mut dyn Buffers,
    ) {
        let cx = &mut self.cx;
        let bytes = payload.map_or(&[][..], |(buffer, len)| &buffers.bytes(buffer)[..len]);
        let headers = sound_blocks(bytes);
        let (checked, view) = (headers.as_deref(), View(&cx.log));
        let verdict = match body {
            Body::Replicate(run) if cx.star.uses(connection) => {
                cx.star.on_run(connection, run, checked, &cx.replica, &view)
            }
            _ => cx.replica.on_run(now, connection, body, checked, &view),
        };
        let damaged = headers.is_none() || verdict == Verdict::Refuse(Code::BadCrc);
        cx.counters.crc_failures += u64::from(damaged);
        let Some((buffer, _)) = payload else {
            return;
        };
        let headers = headers.unwrap_or_default();
        match verdict {
            Verdict::Write => {
                if faults::active(Fault::ReEncode) {
                    spoil_padding(buffers.bytes_mut(buffer), &headers);
                }
                cx.counters.blocks_admitted += headers.len() as u64;
                return cx.log.write_run(buffer, &headers, buffers);
            }
            Verdict::Repair { committed_end } => {
                return Repair::on_run(cx, buffer, &headers, committed_end);
            }
            Verdict::Truncate { from } => {
                let reason = format!(
                    "they conflict with epoch {}",
                    cx.replica.epoch().max(headers[0].epoch)
                );
                self.truncate(from, reason);
            }
            Verdict::Reset { start } => self.reset(start),
            Verdict::AckAgain | Verdict::Refuse(_) | Verdict::Ignore => {}
        }
        self.cx.release(buffer);
    }

    fn truncate(&mut self, from: BlockNo, reason: String) {
        if !self.cx.log.is_truncating() {
            self.truncation_reason = reason;
            self.cx.log.truncate(from);
        }
    }

    /// Discards the whole log and restarts it at the leader's log start.
    fn reset(&mut self, start: LogStart) {
        let cx = &mut self.cx;
        cx.counters.resets += 1;
        cx.counters.blocks_cut += cx.log.log_end().0 - cx.log.committed_end().0;
        let LogStart { block, offset, .. } = start;
        let text = format!("resetting to the leader's log start: block {block}, record {offset}");
        cx.notice(Message::BlocksCut, text);
        cx.log.reset(start);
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
                    rewrite_headers(loaded, buffers);
                }
                self.send_run(now, &run, loaded, buffers);
            }
            (Purpose::Fetch(fetch), Ok(loaded)) => self.send_fetch(&fetch, Some(loaded)),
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
        let (refusal, detail) = match cx.role() {
            Role::Idle => cx.redirect(),
            _ => (code, [0; 2]),
        };
        match purpose {
            Purpose::Read(read) => cx.refuse(read.request, refusal, detail),
            Purpose::Blocks(wanted) => cx.refuse(wanted.request, refusal, detail),
            Purpose::Find(request) => cx.refuse(request, refusal, detail),
            Purpose::Ahead(_) => {}
            Purpose::Run(run) if repairable => {
                cx.replica.run_damaged(now, run.connection);
                cx.star.run_sent(run.connection, &[], 0);
            }
            Purpose::Run(run) => cx.run_sent(now, run.connection, &[], 0),
            Purpose::Fetch(fetch) if repairable => self.refuse_fetch(&fetch),
            Purpose::Fetch(fetch) => self.send_fetch(&fetch, None),
        }
        self.reads.recheck_room();
        Repair::on_read_error(&mut self.cx, error);
    }

    // Start and stop.

    /// Starts the replica, and tells operators what recovery found.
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
        cx.replica.recovered_roster(saved.roster(), &view);
        cx.replica
            .recovered_tail(recovered.doubt, recovered.is_clean);
        cx.star.look(now);
        cx.star.started(topology, joined, &mut cx.replica, &view);
        cx.replica
            .started(now, promise, recovered.high_watermark, &view);
        self.appends.durable(cx.log.durable_end());
        self.note_committed(self.cx.replica.high_watermark());

        let cx = &mut self.cx;
        Repair::on_recovered(cx, recovered);
        if recovered.history == ReplicaHistory::Lost && cx.log.repairs() && cx.role() != Role::Idle
        {
            let text = Message::MemoryLost.meaning().to_owned();
            cx.notice(Message::MemoryLost, text);
        }
        if !recovered.is_clean {
            let text = format!(
                "not stopped cleanly: records acknowledged at `local` may be lost; offsets from {} \
                 on will be reused",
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
        // A mirror does not vote, so its doubt delays no election.
        if cx.replica.is_member()
            && let Some(doubt) = cx.replica.doubt()
        {
            let (text, end) = (doubt.text(), recovered.log_end);
            let text = format!("this node {text}; its log now ends at block {end}");
            cx.notice(Message::DoubtKept, text);
        }
    }

    /// Closes the log until the node restarts.
    fn close(&mut self, now: Time, mut text: String) {
        if !text.contains("fix: ") {
            text = format!("{text}; fix: {}", Code::LogFailed.fix());
        }
        let line = format!("log closed until restart: {text}");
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

impl Context {
    fn role(&self) -> Role {
        match self.log.state() {
            State::Recovering => Role::Recovering,
            State::Refused | State::Failed => Role::Failed,
            State::Open | State::Stopping | State::Stopped => match self.replica.role() {
                replica::Role::Starting => Role::Recovering,
                replica::Role::Opening => Role::Opening,
                replica::Role::Leader => Role::Leader,
                replica::Role::Follower if self.star.is_mirror() => Role::Mirror,
                replica::Role::Follower => Role::Follower,
                replica::Role::Idle => Role::Idle,
                replica::Role::Failed => Role::Failed,
            },
        }
    }

    /// Whether new blocks wait for a handover, or for a topology. Otherwise appends to a busy disk
    /// could starve the topology.
    fn holds_appends_back(&mut self) -> bool {
        let topology = self
            .star
            .topology_to_append(&self.replica, &View(&self.log));
        topology.is_some() || self.replica.hands_over()
    }

    fn list(&mut self, listed: Listed) {
        self.replica.list(listed, &View(&self.log));
        self.log.set_resized();
    }

    /// Sends a client on to the leader or a mirror, or asks it to wait for one.
    fn redirect(&self) -> Refusal {
        match self.replica.leader().or(self.star.holder(&self.replica)) {
            Some(leader) => (Code::NotLeader, [u64::from(leader.0), 0]),
            None => (Code::NotReady, [0; 2]),
        }
    }

    fn receiving(&mut self, now: Time, connection: ConnectionId) {
        self.replica.receiving(now, connection, &View(&self.log));
        self.star.receiving(connection);
    }

    fn run_sent(
        &mut self,
        now: Time,
        connection: ConnectionId,
        headers: &[BlockHeader],
        buffer_bytes: usize,
    ) {
        self.replica
            .run_sent(now, connection, headers, buffer_bytes);
        self.star.run_sent(connection, headers, buffer_bytes);
    }

    fn reply(&mut self, request: Request, body: Body, part: Option<Part>) {
        self.actions.push_back(Action::Reply {
            request,
            body,
            part,
        });
    }

    fn refuse(&mut self, request: Request, code: Code, detail: [u64; 2]) {
        self.reply(request, error_of((code, detail)), None);
    }

    fn send(&mut self, connection: ConnectionId, body: Body, parts: Vec<Part>) {
        self.actions.push_back(Action::Send {
            connection,
            body,
            parts,
        });
    }

    fn release(&mut self, buffer: BufferId) {
        self.actions.push_back(Action::Release(buffer));
    }

    /// Emits a log line. Strips a leading log id from `text`, because the line has a field for it.
    fn notice(&mut self, message: Message, text: String) {
        let log = self.config.wal.log;
        let stripped = text.strip_prefix(&format!("{log}: ")).map(str::to_owned);
        let text = stripped.unwrap_or(text);
        let notice = Notice { message, log, text };
        self.actions.push_back(Action::Log(notice));
    }
}
