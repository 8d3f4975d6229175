//! Decides what a cursor request does, as the leader of the log.
//!
//! The decision sees the open block and uncommitted blocks too. So `appends.rs` holds every answer,
//! even a refusal, until the blocks so far have reached the ack level. `wal/cursors.rs` has the
//! table.

use super::event::CursorOrder;
use super::{Context, Refusal};
use crate::limits::cursors_of;
use crate::types::{Epoch, Offset, Time};
use crate::wal::Common;
use crate::wire::body::Cursor;
use crate::wire::code::Code;
use crate::wire::cursors::{Entry, Marking, Name, Operation, Position};

/// The named cursor after the request; none if the request deletes it.
pub(super) fn decide(
    cx: &Context,
    now: Time,
    order: &CursorOrder,
    name: Name,
) -> Result<Option<Entry>, Refusal> {
    let (body, before) = (&order.body, cx.log.cursors().get(name));
    let refuse = |code| Err((code, [0; 2]));
    let after = match (body.operation, before) {
        (Operation::List, _) => before,
        (Operation::Commit | Operation::Delete, None) => return refuse(Code::NoSuchCursor),
        (Operation::Delete, Some(_)) => None,
        (Operation::Commit, Some(entry)) if entry.holder != body.holder || body.holder == 0 => {
            return refuse(Code::CursorTaken);
        }
        (Operation::Commit, Some(entry)) => {
            let moved = moved(cx, now, body, entry)?;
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
            ..placed(cx, now, body, new(cx, now, order, name)?)?
        }),
        (Operation::Set, _) => {
            let entry = before.map_or_else(|| new(cx, now, order, name), Ok)?;
            Some(Entry {
                holder: 0,
                trim_after_s: match body.marking {
                    Marking::Keep => entry.trim_after_s,
                    Marking::Replace => body.trim_after_s,
                },
                ..placed(cx, now, body, entry)?
            })
        }
    };
    let mark = |entry: Option<Entry>| entry?.trim_after_s;
    if mark(before) != mark(after) && !order.may_mark {
        return refuse(Code::NoTrimRight);
    }
    Ok(after)
}

/// A cursor at offset 0, if the log can take another one.
fn new(cx: &Context, now: Time, order: &CursorOrder, name: Name) -> Result<Entry, Refusal> {
    let count = cx.log.cursors().all().len();
    let most = cursors_of(cx.config.wal.max_block_bytes);
    // Restored and replaced nodes forget that they were finalized, so only the first cursor asks.
    if count == 0 && !order.is_finalized {
        return Err((Code::NotFinalized, [0; 2]));
    }
    if count >= most {
        return Err((Code::TooManyCursors, [most as u64, 0]));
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
fn placed(cx: &Context, now: Time, body: &Cursor, entry: Entry) -> Result<Entry, Refusal> {
    let moved = moved(cx, now, body, entry)?;
    if moved.offset < cx.log.log_start().offset {
        return Err(out_of_range(cx));
    }
    Ok(moved)
}

/// The entry at the position that the request names.
fn moved(cx: &Context, now: Time, body: &Cursor, entry: Entry) -> Result<Entry, Refusal> {
    let (offset, epoch) = match body.position {
        Position::Offset => (body.offset, body.epoch),
        Position::Start => (cx.log.log_start().offset, Epoch(0)),
        Position::End => (cx.committed_offset, Epoch(0)),
    };
    let is_inside = offset <= cx.log.open_end_offset();
    match cx.log.common(epoch, offset) {
        Common::Parted(from, epoch) => Err((Code::Truncated, [from.0, epoch.0.into()])),
        // This leader may be deposed, or waits for a repair.
        Common::Behind if is_inside || epoch > cx.replica.epoch() => Err((Code::NotReady, [0; 2])),
        _ if !is_inside => Err(out_of_range(cx)),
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

fn out_of_range(cx: &Context) -> Refusal {
    let (start, end) = (cx.log.log_start().offset, cx.log.open_end_offset());
    (Code::OutOfRange, [start.0, end.0])
}
