//! Keeps each client inside its stream, and translates its offsets and epochs.
//!
//! A client names its stream first (`Event::Use`). Its first request binds it to the log's
//! committed tag. Then its requests are translated as they arrive, and its answers as they leave.
//! A request may wait while the log gets another stream, so `appends.rs` and `reads.rs` ask
//! [`refusal`] again just before they touch the log.
//!
//! For its clients, a compacted stream begins at offset 0 even after a trim. A read below the log
//! start is sent on to the snapshot.
//!
//! A client that names no stream sees the log as it is stored. The shell decides who may do that.

use super::Refusal;
use super::{Context, Event, Role, held};
use millrace_wire::body::{Body, ReadOk, StreamReadOk};
use millrace_wire::code::Code;
use millrace_wire::snapshot;
use millrace_wire::streams::{StreamKey, StreamStart};
use millrace_wire::types::{ConnectionId, Epoch, Offset};
use std::collections::BTreeMap;

/// The clients that have named a stream.
#[derive(Debug, Default)]
pub(super) struct Users(BTreeMap<ConnectionId, User>);

#[derive(Debug)]
struct User {
    key: StreamKey,
    /// None until a request has found the stream here.
    start: Option<StreamStart>,
}

impl Users {
    /// A client names another stream only while none of its requests waits here.
    pub fn add(&mut self, connection: ConnectionId, key: StreamKey) {
        if self.0.get(&connection).is_none_or(|it| it.key.id != key.id) {
            self.0.insert(connection, User { key, start: None });
        }
    }

    pub fn forget(&mut self, connection: ConnectionId) {
        self.0.remove(&connection);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Where the client's stream begins in the log, once a request has found it.
    pub fn start_of(&self, connection: ConnectionId) -> Option<StreamStart> {
        self.0.get(&connection)?.start
    }

    /// Rewrites an answer as its client counts.
    pub fn translate(&self, connection: ConnectionId, body: &mut Body) {
        let Some(start) = self.start_of(connection) else {
            return;
        };
        match body {
            Body::AppendOk(ok) => {
                ok.base_offset = start.shown_offset(ok.base_offset);
                ok.epoch = start.shown_epoch(ok.epoch);
            }
            Body::ReadOk(ok) => {
                let answer = ReadOk {
                    next: start.shown_offset(ok.next),
                    high_watermark: start.shown_offset(ok.high_watermark),
                    log_start: start.shown_offset(ok.log_start),
                    last_epoch: start.shown_epoch(ok.last_epoch),
                };
                *body = StreamReadOk { start, answer }.into();
            }
            Body::FindOk(ok) => ok.offset = start.shown_offset(ok.offset),
            Body::CursorOk(ok) => {
                ok.log_start = start.shown_offset(ok.log_start);
                ok.high_watermark = start.shown_offset(ok.high_watermark);
                for entry in &mut ok.entries {
                    (entry.offset, entry.epoch) = shown(&start, entry.offset, entry.epoch);
                }
            }

            _ => {}
        }
    }
}

/// An offset, and the epoch of the record before it, as a stream's clients see them.
pub(super) fn shown(start: &StreamStart, offset: Offset, epoch: Epoch) -> (Offset, Epoch) {
    if offset <= start.offset {
        return Default::default();
    }
    (start.shown_offset(offset), start.shown_epoch(epoch))
}

/// The first offset that a client can read, as the log counts.
pub(super) fn first_offset(cx: &Context, connection: ConnectionId) -> Offset {
    let start = cx.log.is_compacted().then(|| cx.users.start_of(connection));
    (start.flatten()).map_or(cx.log.log_start().offset, |it| it.offset)
}

/// The refusal that sends a client to the snapshot, if some of its records are only there.
pub(super) fn compacted(cx: &Context, connection: ConnectionId, offset: Offset) -> Option<Refusal> {
    (first_offset(cx, connection) < cx.log.log_start().offset).then(|| {
        let hint = held::cursor(cx, snapshot::cursor_name()).map_or(0, |it| it.holder);
        Refusal::Compacted { offset, hint }
    })
}

/// Why the log is not this client's stream now, if it is not.
pub(super) fn refusal(cx: &Context, connection: ConnectionId) -> Option<Refusal> {
    let user = cx.users.0.get(&connection)?;
    let code = match (cx.role(), cx.log.tag()) {
        (Role::Idle, _) => return Some(cx.redirect()),
        (Role::Failed, _) => Code::LogFailed,
        (Role::Recovering, _) | (_, None) => Code::NotReady,
        (_, Some(tag)) => {
            let (key, committed) = (&user.key, cx.replica.high_watermark());
            let is_named = tag
                .label
                .as_ref()
                .is_some_and(|it| it.id == key.id && it.name.stored() == key.name);
            let is_same = is_named && user.start.is_none_or(|it| it == tag.start);
            if is_same && tag.start.block < committed {
                return None;
            }
            // A replica that lags must not deny a new stream.
            if tag.stamp < key.stamp || tag.block >= committed {
                Code::NotReady
            } else {
                Code::NoSuchStream
            }
        }
    };
    Some(Refusal::Plain(code))
}

/// Rewrites a client's request as the log counts, or says why it is refused.
pub(super) fn admit(
    cx: &mut Context,
    connection: ConnectionId,
    event: &mut Event,
) -> Result<(), Refusal> {
    if let Some(refusal) = refusal(cx, connection) {
        return Err(refusal);
    }
    let Some((user, tag)) = cx.users.0.get_mut(&connection).zip(cx.log.tag()) else {
        return Ok(());
    };
    assert_eq!(
        tag.id(),
        user.key.id,
        "a client reaches only its own stream"
    );
    let start = *user.start.get_or_insert(tag.start);
    assert_eq!(start, tag.start, "a client's offsets never shift");
    let (offset, epoch) = match event {
        Event::Append {
            condition: Some((offset, epoch)),
            ..
        } => (offset, epoch),
        Event::Read {
            offset, last_epoch, ..
        }
        | Event::ConfirmedRead {
            offset, last_epoch, ..
        } => (offset, last_epoch),
        Event::Cursor(order) => (&mut order.body.offset, &mut order.body.epoch),
        _ => return Ok(()),
    };
    *offset = start.stored_offset(*offset);
    *epoch = start
        .stored_epoch(*epoch)
        .ok_or(Refusal::Plain(Code::Truncated))?;
    Ok(())
}
