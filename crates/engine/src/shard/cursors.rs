//! Decides what a cursor request does, as the leader of the log.
//!
//! The decision sees the open block and uncommitted blocks too. So `appends.rs` holds every answer,
//! even a refusal, until the blocks so far have reached the ack level. `wal/write/cursors.rs` has
//! the table, `held.rs` writes the changes, and `stamps.rs` shuts late copies of a request out.
//!
//! Without that wait, a retry could find its own uncommitted entry and take it for done.

use super::Refusal;
use super::event::CursorOrder;
use super::groups::Lease;
use super::{Context, held, stamps, users};
use crate::buffers::Buffers;
use crate::faults::{Fault, active};
use crate::wal::{AppendRefusal, Common};
use millrace_wire::body::{ClaimOk, Cursor};
use millrace_wire::code::Code;
use millrace_wire::cursors::{ClaimKind, Entry, Marking, Name, Operation, Position};
use millrace_wire::limits::cursors_of;
use millrace_wire::snapshot;
use millrace_wire::types::{Epoch, Offset, Time};

/// What became of a request.
pub(super) enum Outcome {
    /// It must wait for room in the open block.
    Waits,
    /// It has changed nothing, and its refusal rests on no block.
    Refused(Refusal),
    /// It has changed nothing, and gets this answer.
    Unchanged(Result<Vec<Entry>, Refusal>),
    /// The change is in the log. The entry is missing after a deletion.
    Written(Vec<Entry>),
    /// The change is in no block (`held.rs`).
    Held(Vec<Entry>),
}

/// Notes that a worker lives or leaves.
pub(super) fn attend(
    cx: &mut Context,
    now: Time,
    body: &Cursor,
    kind: ClaimKind,
    worker: u64,
) -> Result<ClaimOk, Refusal> {
    let name = body.name.ok_or(Refusal::Plain(Code::NoSuchCursor))?;
    match kind {
        ClaimKind::Leave => cx.groups.forget(name, worker),
        _ => cx.groups.hear(Lease::of(now, body), name, worker)?,
    }
    let holds = held::cursor(cx, name).is_some_and(|it| it.holder == body.holder && it.holder != 0);
    if holds {
        cx.groups.renew(Lease::of(now, body), name);
    }
    Ok(cx.groups.standing(now, name, worker, holds))
}

/// Decides a request, and stores its change.
pub(super) fn carry_out(
    cx: &mut Context,
    now: Time,
    order: &CursorOrder,
    buffers: &mut dyn Buffers,
) -> Outcome {
    let (body, unchanged) = (&order.body, Outcome::Unchanged);
    let name = match (body.name, body.operation) {
        (Some(name), _) => name,
        (None, Operation::List) => return unchanged(Ok(held::applied(cx, cx.log.cursors().all()))),
        (None, _) => return unchanged(Err(Refusal::Plain(Code::NoSuchCursor))),
    };
    let before = held::cursor(cx, name);
    if let Some(stamp) = order.stamp {
        // A copy that finds the work of an earlier copy gets the same answer.
        match (body.operation, before) {
            (Operation::Delete, None) => return unchanged(Err(Refusal::Plain(Code::NoSuchCursor))),
            (Operation::Open | Operation::Set, Some(it))
                if it.holder == body.holder && it.holder != 0 =>
            {
                return unchanged(Ok(vec![it]));
            }
            _ if stamps::is_stale(cx, name, stamp) => {
                return Outcome::Refused(Refusal::Detailed(
                    Code::CursorChanged,
                    stamps::current(cx).details(),
                ));
            }
            _ => {}
        }
    }
    if let (Some((ClaimKind::Take, worker)), Some(entry)) = (order.claim, &before)
        && entry.holder != body.holder
        && let Err(refused) = cx.groups.admit_take(Lease::of(now, body), entry, worker)
    {
        return Outcome::Refused(refused);
    }
    let mut after = decide(cx, now, order, name);
    if let Ok(Some(entry)) = &mut after
        && Some(*entry) != before
    {
        entry.moved_us = entry.moved_us.max(cx.held.next_us(before));
    }
    let change = after.ok().filter(|after| *after != before);
    match change.map(|after| held::store(cx, now, name, after, buffers)) {
        None | Some(Ok(())) => {}
        Some(Err(AppendRefusal::Full)) => return Outcome::Waits,
        Some(Err(AppendRefusal::NoSpace)) => {
            cx.held.is_hold_lifted |= name == super::restored::hold_name() && change == Some(None);
            return Outcome::Refused(Refusal::Plain(Code::NoSpace));
        }
        Some(Err(_)) => return Outcome::Refused(Refusal::Plain(Code::LogFailed)),
    }
    match (order.claim, &after) {
        (Some((ClaimKind::Take, worker)), Ok(Some(entry))) => {
            cx.groups.taken(Lease::of(now, body), entry, worker)
        }
        (Some((ClaimKind::Release, _)), Ok(Some(entry))) if change.is_some() => {
            cx.groups.released(entry, cx.committed_offset)
        }
        (_, Ok(None)) => cx.groups.deleted(name),
        _ => {}
    }
    // A refusal counts too: a later copy might pass, after its client has given up.
    if !matches!(body.operation, Operation::Commit | Operation::List) {
        cx.stamps.note(name, change.unwrap_or(before).is_some());
    }
    match change {
        None => unchanged(after.map(Vec::from_iter)),
        Some(after) if after == cx.log.cursors().get(name) => {
            Outcome::Written(Vec::from_iter(after))
        }
        Some(after) => Outcome::Held(Vec::from_iter(after)),
    }
}

/// The named cursor after the request; none if the request deletes it.
fn decide(
    cx: &Context,
    now: Time,
    order: &CursorOrder,
    name: Name,
) -> Result<Option<Entry>, Refusal> {
    let (body, before) = (&order.body, held::cursor(cx, name));
    let refuse = |code| Err(Refusal::Plain(code));
    let releases = matches!(order.claim, Some((ClaimKind::Release, _)));
    let after = match (body.operation, before) {
        (Operation::List, _) => before,
        _ if cx.log.is_compacted() && name == snapshot::cursor_name() => {
            Some(cleaned(cx, now, order, name)?)
        }
        (_, Some(entry)) if releases && entry.holder == body.holder => {
            Some(Entry { holder: 0, ..entry })
        }
        _ if releases => before,
        (Operation::Commit | Operation::Delete, None) => return refuse(Code::NoSuchCursor),
        (Operation::Delete, Some(_)) => None,
        (Operation::Commit, Some(entry)) if entry.holder != body.holder || body.holder == 0 => {
            return refuse(Code::CursorTaken);
        }
        (Operation::Commit, Some(entry)) => {
            let moved = moved(cx, now, order, entry)?;
            Some(if moved.offset > entry.offset {
                moved
            } else {
                entry
            })
        }
        (Operation::Open, Some(entry)) => Some(Entry {
            holder: body.holder,
            ..entry
        }),
        (Operation::Open, None) => Some(Entry {
            holder: body.holder,
            ..placed(cx, now, order, new(cx, now, name)?)?
        }),
        (Operation::Set, _) => {
            let entry = before.map_or_else(|| new(cx, now, name), Ok)?;
            Some(Entry {
                // No reader knows the id of a request.
                holder: order.stamp.map_or(0, |_| body.holder),
                trim_after_s: match body.marking {
                    Marking::Keep => entry.trim_after_s,
                    Marking::Replace => body.trim_after_s,
                },
                ..placed(cx, now, order, entry)?
            })
        }
    };
    let mark = |entry: Option<Entry>| entry?.trim_after_s;
    if mark(before) != mark(after) && !order.may_mark {
        return refuse(Code::NoTrimRight);
    }
    Ok(after)
}

/// The cursor of a compacted log's cleaner after its request. The request names the epoch in which
/// the snapshot was written, so a log that may lack the snapshot refuses it.
fn cleaned(cx: &Context, now: Time, order: &CursorOrder, name: Name) -> Result<Entry, Refusal> {
    let body = &order.body;
    let is_current = body.epoch == cx.replica.epoch() || active(Fault::CleansAcrossEpochs);
    if body.operation != Operation::Set || !is_current || body.offset > cx.committed_offset {
        return Err(Refusal::Plain(Code::CursorReserved));
    }
    if !order.may_mark {
        return Err(Refusal::Plain(Code::NoTrimRight));
    }
    let entry = held::cursor(cx, name).map_or_else(|| new(cx, now, name), Ok)?;
    if body.offset <= entry.offset {
        return Ok(entry);
    }
    Ok(Entry {
        offset: body.offset,
        holder: body.holder,
        moved_us: now.0,
        trim_after_s: Some(0),
        ..entry
    })
}

/// A cursor at offset 0, if the log can take another one.
fn new(cx: &Context, now: Time, name: Name) -> Result<Entry, Refusal> {
    let count = cx.log.cursors().all().len();
    let most = cursors_of(cx.config.wal.max_block_bytes);
    if count >= most {
        return Err(Refusal::Detailed(Code::TooManyCursors, [most as u64, 0]));
    }
    Ok(Entry {
        name,
        offset: Offset(0),
        epoch: Epoch(0),
        holder: 0,
        moved_us: now.0,
        trim_after_s: None,
    })
}

/// As [`moved`], but refuses an offset below the log start. Only a commit may name one: its reader
/// has those records.
fn placed(cx: &Context, now: Time, order: &CursorOrder, entry: Entry) -> Result<Entry, Refusal> {
    let moved = moved(cx, now, order, entry)?;
    if moved.offset < first_offset(cx, order) {
        return Err(out_of_range(cx, order));
    }
    Ok(moved)
}

/// The entry at the position that the request names.
fn moved(cx: &Context, now: Time, order: &CursorOrder, entry: Entry) -> Result<Entry, Refusal> {
    let body = &order.body;
    let (offset, epoch) = match body.position {
        Position::Offset => (body.offset, body.epoch),
        Position::Start => {
            // The records of the log's earlier stream may not be trimmed yet.
            let first = cx.log.tag().map_or(Offset(0), |it| it.start.offset);
            (first_offset(cx, order).max(first), Epoch(0))
        }
        Position::End => (cx.committed_offset, Epoch(0)),
    };
    let is_inside = offset <= cx.log.open_end_offset();
    match cx.log.common(epoch, offset) {
        Common::Parted(from, epoch) => Err(Refusal::Truncated { from, epoch }),
        // This leader may be deposed, or waits for a repair.
        Common::Behind if is_inside || epoch > cx.replica.epoch() => {
            Err(Refusal::Plain(Code::NotReady))
        }
        _ if !is_inside => Err(out_of_range(cx, order)),
        _ if offset == entry.offset => Ok(entry),
        _ => Ok(Entry {
            offset,
            epoch: match epoch {
                Epoch(0) => cx.log.epoch_before(offset),
                named => named,
            },
            moved_us: now.0,
            ..entry
        }),
    }
}

fn first_offset(cx: &Context, order: &CursorOrder) -> Offset {
    users::first_offset(cx, order.request.connection)
}

fn out_of_range(cx: &Context, order: &CursorOrder) -> Refusal {
    let (start, end) = (first_offset(cx, order), cx.log.open_end_offset());
    Refusal::OutOfRange { start, end }
}
