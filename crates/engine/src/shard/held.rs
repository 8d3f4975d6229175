//! Keeps cursor changes in the leader's memory while the log has no room for them.
//!
//! A change takes a block, and blocks leave a log only at its start. A consumer that commits each
//! record would so need far more space than its records, and could never drain a full disk. Hence
//! the leader may answer a change that it only *holds*, and write the latest entry later:
//!
//! * on a full disk, its own or those of a majority, until there is space;
//! * above the log's allowance for bookkeeping, after a pause that grows with the excess.
//!
//! Only a *forward* change is held (`Entry::is_forward_from`). If a new leader lacks it, records
//! are read again, and none is skipped. Read `retention.rs` for the trim that ends a full disk.

use super::{Context, Role, View};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::{AppendRefusal, Mark};
use millrace_wire::cursors::{Entry, Name};
use millrace_wire::limits::{HELD_PAUSE_MS, HELD_PAUSE_STEPS};
use millrace_wire::message::Message;
use millrace_wire::types::Time;
use std::collections::BTreeMap;

/// The changes that the leader of one epoch has not written yet.
#[derive(Debug, Default)]
pub(super) struct Held {
    entries: BTreeMap<Name, Entry>,
    /// When a change was last written.
    written_at: Time,
    /// When the held changes were last due, written or not.
    tried_at: Time,
    /// How many changes were not forward.
    setbacks: u64,
    /// What the last answer allows to trim, while space is short.
    answered: Option<Mark>,
    has_warned: bool,
    /// The delete of a restore's hold has found no space, which only trims can make.
    pub is_hold_lifted: bool,
}

/// What the marked cursors allowed when a request was decided. It counts once that is answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Release {
    mark: Mark,
    setbacks: u64,
}

impl Held {
    /// The request that carried `release` is answered.
    pub fn on_answer(&mut self, release: Release) {
        if release.setbacks == self.setbacks || faults::active(Fault::TrimPastSetback) {
            self.answered = Some(release.mark);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.answered.is_none()
    }

    /// How far answered changes allow a trim, although the log has no space to commit them.
    pub fn mark(&self) -> Option<Mark> {
        self.answered
    }
}

/// A cursor as the leader knows it.
pub(super) fn cursor(cx: &Context, name: Name) -> Option<Entry> {
    let held = cx.held.entries.get(&name).copied();
    held.or_else(|| cx.log.cursors().get(name))
}

/// Replaces the entries for which a change is held.
pub(super) fn applied(cx: &Context, entries: impl IntoIterator<Item = Entry>) -> Vec<Entry> {
    let newest = |it: Entry| cx.held.entries.get(&it.name).copied().unwrap_or(it);
    entries.into_iter().map(newest).collect()
}

/// Whether no further block can be committed before a disk has space.
pub(super) fn is_blocked(cx: &Context) -> bool {
    cx.log.waits_for_space() || cx.replica.waits_for_space()
}

/// Whether this node's disk is full, or those of a majority.
pub(super) fn is_short_of_space(cx: &Context) -> bool {
    cx.log.is_full() || cx.replica.waits_for_space()
}

/// What the answer to a request that was just decided will allow to trim.
pub(super) fn release(cx: &Context) -> Option<Release> {
    if !is_short_of_space(cx) {
        return None;
    }
    let mark = Mark::of(applied(cx, cx.log.cursors().all()), cx.log.log_end())?;
    let setbacks = cx.held.setbacks;
    Some(Release { mark, setbacks })
}

/// Writes or holds a cursor's new entry, or its deletion.
pub(super) fn store(
    cx: &mut Context,
    now: Time,
    name: Name,
    after: Option<Entry>,
    buffers: &mut dyn Buffers,
) -> Result<(), AppendRefusal> {
    let is_forward = |(before, after): &(Entry, Entry)| {
        after.is_forward_from(before) || faults::active(Fault::HoldSetback)
    };
    let Some((before, entry)) = cursor(cx, name).zip(after).filter(is_forward) else {
        write(cx, now, name, after, true, buffers)?;
        cx.held.setbacks += 1;
        if !faults::active(Fault::TrimPastSetback) {
            cx.held.answered = None;
        }
        return Ok(());
    };
    let written = cx.log.cursors().get(name).unwrap_or(before);
    // Only a written mark frees a segment while there is space, and it outlives this leader.
    let frees = entry.trim_after_s.is_some() && cx.log.ends_segment(written.offset, entry.offset);
    // The next change may be long in coming after these two.
    let is_last = entry.offset >= cx.committed_offset || entry.holder != written.holder;
    let is_favoured = is_last && excess(cx).is_none_or(|steps| steps < HELD_PAUSE_STEPS / 2);
    if frees || is_favoured || is_due(cx, now) {
        match write(cx, now, name, after, frees, buffers) {
            Err(AppendRefusal::NoSpace) => {}
            written => return written,
        }
    }
    cx.held.entries.insert(name, entry);
    if !core::mem::replace(&mut cx.held.has_warned, true) {
        let why = if is_short_of_space(cx) {
            "a disk is full"
        } else {
            "blocks without records have reached their allowance"
        };
        let text = format!("{why}, so {}", Message::CommitsHeld.meaning());
        cx.notice(Message::CommitsHeld, text);
    }
    Ok(())
}

/// Puts a change into the log. An urgent one may take space that is kept for a full disk.
fn write(
    cx: &mut Context,
    now: Time,
    name: Name,
    entry: Option<Entry>,
    is_urgent: bool,
    buffers: &mut dyn Buffers,
) -> Result<(), AppendRefusal> {
    if is_blocked(cx) {
        return Err(AppendRefusal::NoSpace);
    }
    let epoch = cx.replica.epoch();
    cx.log
        .append_cursor(now, epoch, name, entry, is_urgent, buffers)?;
    cx.held.entries.remove(&name);
    cx.held.written_at = now;
    Ok(())
}

/// By how many steps the bookkeeping exceeds its allowance, if it does.
fn excess(cx: &Context) -> Option<u64> {
    let allowance = cx.config.wal.bookkeeping_allowance?;
    let bytes = cx.log.bookkeeping_bytes().checked_sub(allowance)?;
    (!faults::active(Fault::UnboundedCommits)).then_some(bytes * HELD_PAUSE_STEPS / allowance)
}

/// When the allowance permits the next write. Never, once the bookkeeping has twice that size.
fn due_at(cx: &Context) -> Option<Time> {
    let pause_us = match excess(cx) {
        None => 0,
        Some(steps @ ..HELD_PAUSE_STEPS) => (HELD_PAUSE_MS * 1000) << steps,
        Some(_) => return None,
    };
    Some(cx.held.written_at.plus_us(pause_us))
}

/// Whether a change is written now. It costs no block if the open one has records.
fn is_due(cx: &Context, now: Time) -> bool {
    let open = cx.log.open_block();
    open.is_some_and(|(_, header)| header.record_count > 0)
        || due_at(cx).is_some_and(|due| due <= now)
}

/// Writes the held changes if they are due.
pub(super) fn advance(cx: &mut Context, now: Time, buffers: &mut dyn Buffers) {
    if cx.held.answered.is_some() && !is_short_of_space(cx) {
        cx.held.answered = None;
    }
    if !cx.held.entries.is_empty() && is_due(cx, now) {
        write_all(cx, now, false, buffers);
    }
}

/// Writes as many held changes as the log takes now. Call it before a planned change of leader.
pub(super) fn write_all(cx: &mut Context, now: Time, is_urgent: bool, buffers: &mut dyn Buffers) {
    cx.held.tried_at = now;
    let may_append = cx.role() == Role::Leader
        && cx.star.refuses_appends(&View(&cx.log)).is_none()
        && !cx.holds_appends_back();
    while may_append
        && let Some(entry) = cx.held.entries.values().next().copied()
        && write(cx, now, entry.name, Some(entry), is_urgent, buffers).is_ok()
    {}
}

/// When [`advance`] has work.
pub(super) fn poll_timeout(cx: &Context) -> Option<Time> {
    if cx.held.entries.is_empty() || cx.role() != Role::Leader {
        return None;
    }
    Some(due_at(cx)?.max(cx.held.tried_at.plus_us(HELD_PAUSE_MS * 1000)))
}
