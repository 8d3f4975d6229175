//! Keeps cursor changes beside the log while it has no room for them.
//!
//! A change takes a block, and blocks leave a log only at its start. A consumer that commits each
//! record would so need far more space than its records, and could never drain a full disk. Hence
//! the leader may answer a change that it only *holds*, and write the latest entry later:
//!
//! * on a full disk, its own or those of a majority, until there is space;
//! * above the log's allowance for bookkeeping, after a pause that grows with the excess.
//!
//! The answer waits until a majority has the change in its checkpoint, in a *table* of all cursors
//! that are ahead of the committed blocks (`replica/held.rs`). The next leader goes on from there.
//!
//! Only a *forward* change is held (`Entry::is_forward_from`). A mirror or a backup lacks it, so
//! their readers get records again, and skip none. Read `retention.rs` for the trim that ends a
//! full disk.

use super::{Context, Role, View};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::{AppendRefusal, Common, Mark, Reserve};
use millrace_wire::capability::Capability;
use millrace_wire::cursors::{Entry, Name};
use millrace_wire::held::{HeldEntry, HeldTable};
use millrace_wire::limits::{HELD_PAUSE_MS, HELD_PAUSE_STEPS};
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, Epoch, Offset, Time};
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
    /// An answer waits for the next table.
    wants_table: bool,
    /// The highest `moved_us` that this leader has changed, made or inherited in a table.
    newest_us: u64,
    has_warned: bool,
    /// The delete of a restore's hold has found no space, which only trims can make.
    pub is_hold_lifted: bool,
}

/// What the marked cursors allowed when a request was decided. It counts once that is answered.
#[derive(Clone, Copy, Debug)]
struct Release {
    mark: Mark,
    setbacks: u64,
}

/// What goes with the answer to a change that no committed block holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    /// See [`table_for_answer`].
    pub table: u64,
    release: Option<Release>,
}

impl Hold {
    /// For the request that was just decided.
    pub fn new(cx: &mut Context) -> Hold {
        Hold {
            table: table_for_answer(cx),
            release: release(cx),
        }
    }
}

impl Held {
    /// The request that carried `hold` is answered.
    pub fn on_answer(&mut self, hold: Hold) {
        if let Some(release) = hold.release
            && (release.setbacks == self.setbacks || faults::active(Fault::TrimPastSetback))
        {
            self.answered = Some(release.mark);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.answered.is_none() && !self.wants_table
    }

    pub fn has_changes(&self) -> bool {
        !self.entries.is_empty()
    }

    /// The log has changed its stream, which ends all cursors.
    pub fn end_stream(&mut self) {
        *self = Held {
            newest_us: self.newest_us,
            ..Held::default()
        };
    }

    /// The least `moved_us` of a cursor's next entry. A table must never pass for newer than a
    /// later change, also of a cursor that was deleted and made again.
    pub fn next_us(&self, before: Option<Entry>) -> u64 {
        before
            .map_or(self.newest_us, |it| it.moved_us)
            .saturating_add(1)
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

/// Begins `epoch` with the changes of the newest table that the log lacks.
pub(super) fn inherit(cx: &mut Context, epoch: Epoch) {
    cx.held = Held::default();
    let (log, end) = (&cx.log, settled_end(cx));
    let table = cx.replica.held_table();
    let Some(table) = table.filter(|it| it.stamp.epoch >= log.last_epoch()) else {
        return;
    };
    // Such a log is a prefix of that of the table's leader, also where damage hides its epochs.
    let is_prefix = table.stamp.epoch == log.last_epoch();
    let mut entries = table.entries.clone();
    entries.retain_mut(|HeldEntry { entry, decided_in }| {
        let common = log.common(entry.epoch, entry.offset);
        let is_here = common == Common::Same || common == Common::Behind && is_prefix;
        if entry.offset > log.end_offset() || !is_here {
            return false;
        }
        if let Some(written) = log.cursors().get(entry.name)
            && *entry != written
            && entry.is_forward_from(&written)
            && (*decided_in > log.last_epoch()
                || entry.moved_us > written.moved_us
                || faults::active(Fault::HeldOverridesLog))
        {
            entry.moved_us = entry.moved_us.max(cx.held.next_us(Some(written)));
            *decided_in = epoch;
            cx.held.entries.insert(entry.name, *entry);
            return true;
        }
        // The log has a later change, but the next leader's log may lack it.
        !log.cursors().is_settled(entry.name, end)
    });
    if let Some(newest_us) = entries.iter().map(|it| it.entry.moved_us).max() {
        cx.held.newest_us = newest_us;
        cx.replica.publish_held(entries);
    }
}

/// No single fault takes the blocks below this one out of the log.
fn settled_end(cx: &Context) -> BlockNo {
    if cx.replica.config().mesh {
        cx.log.durable_end()
    } else {
        cx.replica.high_watermark()
    }
}

/// The offset that goes with [`settled_end`].
fn settled_offset(cx: &Context) -> Offset {
    if cx.replica.config().mesh {
        cx.log.durable_offset()
    } else {
        cx.committed_offset
    }
}

/// The table that this leader would make now, if `new` were held too.
fn next_table(cx: &Context, new: Option<Entry>) -> HeldTable {
    let (cursors, end, decided_in) = (cx.log.cursors(), settled_end(cx), cx.replica.epoch());
    let ahead = cursors.all().into_iter().filter_map(|written| {
        let name = written.name;
        let held = new.filter(|it| it.name == name);
        let held = held.or_else(|| cx.held.entries.get(&name).copied());
        held.or((!cursors.is_settled(name, end)).then_some(written))
    });
    HeldTable {
        entries: ahead.map(|entry| HeldEntry { entry, decided_in }).collect(),
        ..HeldTable::default()
    }
}

/// The number of the table for which the answer to the last request must wait; 0 for none.
pub(super) fn table_for_answer(cx: &mut Context) -> u64 {
    if !(cx.held.has_changes() || is_short_of_space(cx) || is_blocked(cx))
        || !cx.config.finalized.has(Capability::HeldCommits)
    {
        return 0;
    }
    let (next, count) = (next_table(cx, None), cx.replica.held_count());
    if next.entries.is_empty() {
        return 0;
    }
    let last = cx.replica.held_table().filter(|_| count > 0);
    let is_new = last.is_none_or(|it| it.entries != next.entries);
    cx.held.wants_table |= is_new;
    count + u64::from(is_new)
}

/// Makes the table that an answer waits for. It replaces the last one, so each change that is not
/// forward must be committed first.
pub(super) fn advance_table(cx: &mut Context) -> bool {
    if !cx.held.wants_table {
        return false;
    }
    let end = settled_end(cx);
    let has_begun = cx.log.tag().is_none_or(|it| it.start.block < end);
    if cx.log.cursors().setbacks_end() > end || !has_begun {
        return false;
    }
    cx.held.wants_table = false;
    let table = next_table(cx, None);
    let fits = cx.log.checkpoint().has_room_for(&table);
    if fits {
        cx.replica.publish_held(table.entries);
    }
    fits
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
fn release(cx: &Context) -> Option<Release> {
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
    let times = cursor(cx, name)
        .into_iter()
        .chain(after)
        .map(|it| it.moved_us);
    cx.held.newest_us = times.fold(cx.held.newest_us, u64::max);
    let is_forward = |(before, after): &(Entry, Entry)| {
        after.is_forward_from(before) || faults::active(Fault::HoldSetback)
    };
    let Some((before, entry)) = cursor(cx, name).zip(after).filter(is_forward) else {
        write(cx, now, name, after, Reserve::Half, buffers)?;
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
    // The next leader drops an entry that lies past its log.
    let is_safe = entry.offset <= settled_offset(cx).max(before.offset)
        || faults::active(Fault::HoldPastSettled);
    let may_hold =
        |cx: &Context| is_safe && cx.log.checkpoint().has_room_for(&next_table(cx, after));
    if frees || is_favoured || is_due(cx, now) || !may_hold(cx) {
        let reserve = if frees { Reserve::Half } else { Reserve::Whole };
        match write(cx, now, name, after, reserve, buffers) {
            Err(AppendRefusal::NoSpace) if may_hold(cx) => {}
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

/// Puts a change into the log.
fn write(
    cx: &mut Context,
    now: Time,
    name: Name,
    entry: Option<Entry>,
    reserve: Reserve,
    buffers: &mut dyn Buffers,
) -> Result<(), AppendRefusal> {
    if is_blocked(cx) && reserve != Reserve::None {
        return Err(AppendRefusal::NoSpace);
    }
    let epoch = cx.replica.epoch();
    cx.log
        .append_cursor(now, epoch, name, entry, reserve, buffers)?;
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
        write_all(cx, now, Reserve::Whole, buffers);
    }
}

/// Writes as many held changes as the log takes now. Call it before a planned change of leader.
pub(super) fn write_all(cx: &mut Context, now: Time, reserve: Reserve, buffers: &mut dyn Buffers) {
    cx.held.tried_at = now;
    let may_append = cx.role() == Role::Leader
        && cx.star.refuses_appends(&View(&cx.log)).is_none()
        && !cx.holds_appends_back();
    if may_append {
        write_each(cx, now, reserve, buffers);
    }
}

/// Returns whether no held change is left.
fn write_each(cx: &mut Context, now: Time, reserve: Reserve, buffers: &mut dyn Buffers) -> bool {
    while let Some(entry) = cx.held.entries.values().next().copied()
        && write(cx, now, entry.name, Some(entry), reserve, buffers).is_ok()
    {}
    !cx.held.has_changes()
}

/// Whether the next topology may be appended. If it makes another cluster the primary, the held
/// changes go first, because that cluster gets only blocks.
pub(super) fn make_way(cx: &mut Context, now: Time, buffers: &mut dyn Buffers) -> bool {
    if !cx.held.has_changes() {
        return true;
    }
    let next = cx.star.topology_to_append(&cx.replica, &View(&cx.log));
    next.is_none_or(|it| it.primary == cx.config.star.cluster)
        || write_each(cx, now, Reserve::None, buffers)
}

/// When [`advance`] has work.
pub(super) fn poll_timeout(cx: &Context) -> Option<Time> {
    if cx.held.entries.is_empty() || cx.role() != Role::Leader {
        return None;
    }
    Some(due_at(cx)?.max(cx.held.tried_at.plus_us(HELD_PAUSE_MS * 1000)))
}
