//! Trims a log, and tells operators about trims by age and about clocks that disagree.
//!
//! Limits and marks travel in the log, so a node that is cut off may hold outdated ones. Therefore
//! no node trims by them on its own word:
//!
//! | role | trims what `wal/retention.rs` calls for |
//! |---|---|
//! | leader | once a majority has confirmed that it still led when that was due |
//! | mirror | as far as the primary has trimmed, or the node's own settings allow |
//! | follower | no: it trims to its leader's log start |
//!
//! The retention in a log's tag overrules the node's settings. While a tag is not committed, the
//! log keeps everything, unless disks are full ([`point_ahead_of`]). So does a restored log, until
//! an operator deletes its hold (`restored.rs`).
//!
//! A compacted log trims only up to the horizon of a snapshot that this very copy holds. Its leader
//! also waits for connected copies that lack those blocks: they would have to begin anew.
//!
//! A cursor counts once its entry is committed. While disks are too full for that, it is enough
//! that a majority has saved it beside the log (`held.rs`): a trim needs no space.
//!
//! No other removal rests only on a clock, or on one node's belief that it leads, either:
//!
//! - A mirror skips a gap. That needs a source that has committed later blocks; the old records are
//!   kept unless their stream has removed them.
//! - A follower truncates. That needs blocks of a leader with a majority's durable votes; never
//!   what the follower knows to be committed. It keeps what may have been acknowledged all the same
//!   (`receiving.rs`).
//! - A leader truncates a damaged block. That needs enough voters that lack the block, so it cannot
//!   be committed.
//! - A fixed leader truncates a damaged block whose copy it cannot verify. That needs enough other
//!   voters to hold all that is committed; it then copies from them.
//! - Recovery erases a torn tail. That needs a doubt that it has saved first.
//! - A node deletes its copy after a move. That needs a newer roster, written after a majority of
//!   the new voters held the blocks.
//! - A packed copy replaces a segment. That needs a saved commit of a later block; every block is
//!   checked, and the copy is synced and read back.

use super::restored::{HOLD_MARK_S, hold_name};
use super::{Context, Retention, Role, View, WalConfig, held};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::replica::{Confirmation, Ticket};
use crate::wal::Mark;
use millrace_wire::limits::{SLOW_COPY_S, TICK_AHEAD_S, bookkeeping_allowance};
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::message::Message;
use millrace_wire::snapshot;
use millrace_wire::streams::{Label, LogKind, TagChange, TagOrder};
use millrace_wire::types::{BlockNo, Offset, Time};

const SECOND_US: u64 = 1_000_000;

fn retention_of(label: &Label, cx: &Context) -> Retention {
    // With less than two segments, each roll would drop records that were just written.
    let least = 2 * cx.config.wal.segment_bytes;
    Retention {
        trim_bytes: label.retention.bytes.map(|it| it.max(least)),
        refuse_bytes: None,
        age_us: label.retention.age_s.map(|it| it.saturating_mul(SECOND_US)),
    }
}

/// The log start that this order will call for once it is committed, if the log accepts it. On full
/// disks its tag may need the very space that it frees. The catalog has already decided the change.
pub(super) fn point_ahead_of(order: &TagOrder, cx: &mut Context, now: Time) -> Option<BlockNo> {
    let before = cx.log.tag().copied().unwrap_or_default();
    let (end, epoch) = (cx.log.log_end(), cx.replica.epoch());
    let after = before.after(order, end, cx.log.open_end_offset(), epoch);
    after.and_then(|tag| match &order.change {
        TagChange::Probe => None,
        TagChange::Free(_) => Some(tag.start.block),
        TagChange::Label(label) => {
            cx.log.set_retention(retention_of(label, cx));
            let point = cx.log.retention_point(now, None, None);
            cx.log.set_retention(cx.config.wal.retention);
            point
        }
    })
}

/// Whether a restore has suspended the log's retention.
fn is_on_hold(cx: &Context) -> bool {
    let cursors = cx.log.cursors();
    cursors.mark().is_some()
        && !cx.held.is_hold_lifted
        && cursors.get(hold_name()).and_then(|it| it.trim_after_s) == Some(HOLD_MARK_S)
}

/// How far the snapshot of a compacted log reaches.
fn horizon(cx: &Context) -> Offset {
    held::cursor(cx, snapshot::cursor_name()).map_or(Offset(0), |it| it.offset)
}

fn point_of_follower(cx: &Context, now: Time) -> Option<BlockNo> {
    let start = Some(cx.replica.leader_start());
    let is_free = !cx.log.is_compacted() || faults::active(Fault::FollowerTrimsTable);
    // On a full disk, only the trim lets the snapshot arrive.
    if is_free || start <= Some(cx.log.log_start().block) || cx.log.is_full() {
        return start;
    }
    // With a slow disk, the manifest may be here before readers can get it.
    let readable = cx.log.tag()?.start.shown_offset(cx.committed_offset);
    let cursor = held::cursor(cx, snapshot::cursor_name()).filter(|it| it.holder < readable.0)?;
    let mark = Mark {
        offset: cursor.offset,
        age_us: 0,
        since: BlockNo(0),
    };
    start.min(cx.log.retention_point(now, Some(mark), None))
}

/// Trims up to `to`, and tells operators if age was the reason.
fn trim(cx: &mut Context, now: Time, to: Option<BlockNo>) {
    let before = cx.log.log_start();
    let Some(to) = to.filter(|to| *to > before.block) else {
        return;
    };
    let expired_us = cx.log.expired_us(now, to);
    cx.log.trim(to);
    let start = cx.log.log_start();
    if let (Some(age_us), Some(limit_us)) = (expired_us, cx.config.wal.retention.age_us)
        && cx.role() != Role::Follower
        && start != before
    {
        let (age_s, limit_s) = (age_us / SECOND_US, limit_us / SECOND_US);
        let tag = cx.log.tag().copied().unwrap_or_default();
        let setting = tag
            .label
            .map_or("log.retention_age_s", |_| "the stream's limit in seconds");
        let text = format!(
            "trimmed records {} to {}: a segment is at least {age_s} s old, and \
                 {setting} is {limit_s}",
            tag.start.shown_offset(before.offset),
            tag.start.shown_offset(start.offset)
        );
        cx.notice(Message::TrimmedByAge, text);
    }
}

/// A trim that waits for a majority.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    ticket: Ticket,
    /// What the committed limits and marks called for when the ticket was taken.
    due: Option<BlockNo>,
    /// The same for an order that full disks hold up.
    urgent: Option<BlockNo>,
}

#[derive(Debug, Default)]
pub(super) struct Trimming {
    /// The retention without a tag, and its allowance for bookkeeping.
    configured: (Retention, Option<u64>),
    /// Whether this process has warned of a tick that is ahead of its clock.
    has_warned: bool,
    /// What the marked cursors allow once the blocks below this end are committed.
    noted: Option<(BlockNo, Mark)>,
    committed: Option<Mark>,
    proposal: Option<Proposal>,
    /// When the age limit will end the newest segment.
    segment_due: Option<Time>,
    /// Since when a compacted log has a trim due.
    due_since: Option<Time>,
    /// That trim waits for a slow copy, and looks at the copies again at this time.
    look_at: Option<Time>,
}

impl Trimming {
    pub fn new(config: &WalConfig) -> Trimming {
        Trimming {
            configured: (config.retention, config.bookkeeping_allowance),
            ..Trimming::default()
        }
    }

    /// Replaces the configured limits with those on which the nodes agree.
    pub fn set_limits(&mut self, limits: TrimLimits) {
        let retention = &mut self.configured.0;
        retention.trim_bytes = limits.bytes;
        retention.age_us = limits.age_s.map(|it| it.saturating_mul(SECOND_US));
    }

    /// The retention that counts now, and its allowance for bookkeeping.
    fn current(&self, cx: &Context) -> (Retention, Option<u64>) {
        let Some((tag, label)) = cx.log.tag().and_then(|it| Some((it, it.label.as_ref()?))) else {
            return match cx.config.wal.kind {
                LogKind::Default => self.configured,
                // No limit applies. The catalog grows by a whole table with each change.
                LogKind::Catalog | LogKind::Pool => Default::default(),
            };
        };
        if tag.block >= cx.replica.high_watermark() && !faults::active(Fault::TrimByUncommittedTag)
        {
            return Default::default();
        }
        let retention = retention_of(label, cx);
        (retention, retention.trim_bytes.map(bookkeeping_allowance))
    }

    /// Whether a limit is set. It counts at once, although trims wait until it is committed.
    pub fn has_limit(&self, cx: &Context) -> bool {
        let retention = match cx.log.tag().and_then(|it| it.label.as_ref()) {
            Some(label) => retention_of(label, cx),
            None => self.current(cx).0,
        };
        let limits = [
            retention.trim_bytes,
            retention.refuse_bytes,
            retention.age_us,
        ];
        limits.iter().any(Option::is_some)
    }

    /// Trims what is due, or `urgent` by [`point_ahead_of`]. Returns whether the replica has a new
    /// ticket to act on.
    pub fn advance(&mut self, cx: &mut Context, now: Time, urgent: Option<BlockNo>) -> bool {
        (cx.config.wal.retention, cx.config.wal.bookkeeping_allowance) = self.current(cx);
        if is_on_hold(cx) {
            let retention = &mut cx.config.wal.retention;
            (retention.trim_bytes, retention.age_us) = (None, None);
        }
        cx.log.set_retention(cx.config.wal.retention);
        self.note_committed_mark(cx);
        match cx.role() {
            Role::Leader => {
                self.check_tick(cx, now);
                return self.advance_leader(cx, now, urgent);
            }
            Role::Mirror => trim(cx, now, self.point_of_mirror(cx, now)),
            Role::Follower => trim(cx, now, point_of_follower(cx, now)),
            Role::Recovering | Role::Opening | Role::Idle | Role::Failed => return false,
        }
        self.check_tick(cx, now);
        false
    }

    /// As leader: ends a segment that is too old, because only sealed segments are trimmed. If that
    /// is not possible now, a later event brings the next attempt. Returns whether it has.
    pub fn end_old_segment(
        &mut self,
        cx: &mut Context,
        now: Time,
        buffers: &mut dyn Buffers,
    ) -> bool {
        self.segment_due = cx.log.segment_due().filter(|_| cx.role() == Role::Leader);
        if self.segment_due.take_if(|due| *due <= now).is_none()
            || cx.holds_appends_back()
            || cx.star.refuses_appends(&View(&cx.log)).is_some()
            || held::is_short_of_space(cx)
        {
            return false;
        }
        let end = cx.log.log_end();
        cx.log.end_segment(now, cx.replica.epoch(), buffers);
        cx.log.log_end() > end
    }

    pub fn segment_timeout(&self) -> Option<Time> {
        self.segment_due
    }

    fn advance_leader(&mut self, cx: &mut Context, now: Time, urgent: Option<BlockNo>) -> bool {
        let due = self.point(cx, now);
        let waits = self.waits_for_copy(cx, now, due);
        let due = due.filter(|_| !waits);
        // No other node can depose a sole candidate.
        if !cx.replica.config().electing || faults::active(Fault::TrimUnconfirmed) {
            self.proposal = None;
            trim(cx, now, due.max(urgent));
            return false;
        }
        if let Some(proposal) = self.proposal {
            match cx.replica.confirmation(proposal.ticket) {
                Confirmation::Pending | Confirmation::NoMajority => return false,
                // A limit that was raised meanwhile counts at once.
                Confirmation::Confirmed => {
                    trim(cx, now, proposal.due.min(due).max(proposal.urgent))
                }
                Confirmation::Deposed => {}
            }
        }
        let has_work = due.max(urgent).is_some_and(|to| cx.log.would_trim(to));
        self.proposal = has_work.then(|| Proposal {
            ticket: cx.replica.ticket(),
            due,
            urgent,
        });
        has_work
    }

    fn waits_for_copy(&mut self, cx: &Context, now: Time, due: Option<BlockNo>) -> bool {
        let due = due.filter(|it| cx.log.is_compacted() && cx.log.would_trim(*it));
        let Some(due) = due.filter(|_| !held::is_short_of_space(cx)) else {
            (self.due_since, self.look_at) = (None, None);
            return false;
        };
        if self.look_at.is_some_and(|at| now < at) {
            return true;
        }
        let ends = [cx.replica.shortest_follower(), cx.star.shortest_mirror()];
        let waits = ends.into_iter().flatten().any(|end| end < due)
            && now.since_us(*self.due_since.get_or_insert(now)) < SLOW_COPY_S * SECOND_US;
        self.look_at = waits.then(|| now.plus_us(SECOND_US));
        waits
    }

    /// The log start that this node's limits and marks call for.
    fn point(&self, cx: &Context, now: Time) -> Option<BlockNo> {
        if cx.star.keeps_all() {
            return None;
        }
        cx.log.retention_point(now, self.mark(cx), cx.star.needed())
    }

    fn point_of_mirror(&self, cx: &Context, now: Time) -> Option<BlockNo> {
        let due = self.point(cx, now)?;
        let certain = match cx.log.tag() {
            _ if faults::active(Fault::MirrorTrimsAlone) => Some(due),
            // No later order brings back the streams before this one.
            Some(tag) if tag.label.is_some() => Some(tag.start.block),
            _ => cx.log.retention_point(now, None, cx.star.needed()),
        };
        Some(due).min(certain.max(cx.star.trimmed_elsewhere(&cx.replica, &View(&cx.log))))
    }

    /// When the oldest segment is old enough to go. For a mirror, and for a leader that waits for
    /// one, the star's heartbeats provide the timer.
    pub fn poll_timeout(&self, cx: &Context) -> Option<Time> {
        if self.look_at.is_some() && cx.role() == Role::Leader {
            return self.look_at;
        }
        let waits = self.proposal.is_some() || cx.star.needed().is_some() || cx.star.keeps_all();
        if waits || cx.role() != Role::Leader {
            return None;
        }
        cx.log.retention_timeout(self.mark(cx))
    }

    fn mark(&self, cx: &Context) -> Option<Mark> {
        let marks = cx.held.mark().into_iter().chain(self.committed);
        let mut mark = marks.max_by_key(|mark| mark.offset)?;
        if cx.log.is_compacted() && !faults::active(Fault::MarkTrimsTable) {
            mark.offset = mark.offset.min(horizon(cx));
        }
        Some(mark)
    }

    /// Notes what the committed cursors allow. A later entry that allows less counts at once.
    fn note_committed_mark(&mut self, cx: &Context) {
        let newest = match cx.log.cursors().mark() {
            // A follower needs no mark: it trims to its leader's log start.
            Some(mark) if matches!(cx.role(), Role::Leader | Role::Mirror) => mark,
            _ => {
                (self.noted, self.committed) = (None, None);
                return;
            }
        };
        let (end, committed_end) = (cx.log.log_end(), cx.replica.high_watermark());
        if end <= committed_end || faults::active(Fault::TrimByUncommittedCursor) {
            self.noted = Some((committed_end, newest));
        }
        self.noted.take_if(|(_, mark)| mark.since != newest.since);
        self.committed.take_if(|mark| mark.since != newest.since);
        if let Some((_, mark)) = self.noted.take_if(|(end, _)| *end <= committed_end) {
            self.committed = Some(mark);
        }
        self.noted.get_or_insert((end, newest));
    }

    fn check_tick(&mut self, cx: &mut Context, now: Time) {
        let ahead_us = cx.log.last_tick().0.saturating_sub(now.0);
        if ahead_us > TICK_AHEAD_S * SECOND_US && !self.has_warned {
            self.has_warned = true;
            let text = format!(
                "the log's last append time is {} s ahead of this node's clock: this clock is \
                 behind, or a leader's clock was ahead. No record is trimmed early",
                ahead_us / SECOND_US
            );
            cx.notice(Message::TickAhead, text);
        }
    }
}
