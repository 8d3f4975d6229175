//! Holds requests until a majority has confirmed that this node still leads.
//!
//! A write needs none of this: its commit proves the leadership. A confirmed read writes nothing,
//! nor does a refused condition or a cursor request that changes nothing. A deposed leader would
//! answer those from a stale log. `replica/leader/confirming.rs` asks the majority.
//!
//! An answer that shows a held change also waits until a majority has saved it (`held.rs`).

use super::Refusal;
use super::held::Hold;
use super::reads::{Read, Reads};
use super::{Context, Request, Role, View};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::replica::{Confirmation, Ticket};
use millrace_wire::body::Body;
use millrace_wire::code::Code;
use millrace_wire::limits::WAITING_READS;
use millrace_wire::types::{ConnectionId, Time};

/// The requests of one log that wait for a majority, oldest first.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed(Vec<Held>);

#[derive(Debug)]
struct Held {
    request: Request,
    what: What,
    deadline: Time,
    /// The table of held changes that must be saved first; 0 for none.
    table: u64,
    /// None until the end of the round of events in which the request came.
    ticket: Option<Ticket>,
}

#[derive(Debug)]
enum What {
    /// A read, and how long it may wait for records afterwards, in milliseconds.
    Read(Read, u32),
    /// An answer that is already decided.
    Answer(Box<Body>),
    /// The same for a change of a cursor that is not committed, with the trim that it allows.
    Change(Box<(Body, Hold)>),
}

impl Unconfirmed {
    /// Drops the requests of a closed connection.
    pub fn forget(&mut self, connection: ConnectionId) {
        self.0.retain(|held| held.request.connection != connection);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        self.0.iter().map(|held| held.deadline).min()
    }
}

/// Holds a confirmed read. It looks at the log only after the confirmation.
pub(super) fn read(cx: &mut Context, now: Time, read: Read, wait_ms: u32) {
    let deadline = now.plus_us(cx.config.link.rpc_timeout_us);
    hold(cx, read.request, What::Read(read, wait_ms), 0, deadline);
}

/// Sends an answer that rests on this leader's log, once that log is known to be current. The
/// request must have changed nothing: it is refused if no majority answers by `deadline`.
pub(super) fn reply(cx: &mut Context, request: Request, body: Body, table: u64, deadline: Time) {
    if table == 0 && !may_be_deposed(cx) || faults::active(Fault::AnswerUnconfirmed) {
        return cx.reply(request, body, None);
    }
    hold(cx, request, What::Answer(Box::new(body)), table, deadline);
}

/// As [`reply`], for a change that this leader only holds (`held.rs`). It has taken effect here, so
/// without a majority its outcome is unknown.
pub(super) fn reply_held(cx: &mut Context, request: Request, body: Body, it: Hold, deadline: Time) {
    hold(
        cx,
        request,
        What::Change(Box::new((body, it))),
        it.table,
        deadline,
    );
}

/// Without elections no other node can lead, and such a log stays available in a partition.
fn may_be_deposed(cx: &Context) -> bool {
    cx.replica.config().electing
}

fn refuse(cx: &mut Context, request: Request, what: &What, refusal: Refusal) {
    match what {
        What::Change(_) => cx.refuse(request, Refusal::Plain(Code::Unknown)),
        What::Read(..) | What::Answer(_) => cx.refuse(request, refusal),
    }
}

fn hold(cx: &mut Context, request: Request, what: What, table: u64, deadline: Time) {
    if cx.unconfirmed.0.len() >= WAITING_READS {
        return refuse(
            cx,
            request,
            &what,
            Refusal::Detailed(Code::Overloaded, [WAITING_READS as u64, 0]),
        );
    }
    cx.unconfirmed.0.push(Held {
        request,
        what,
        deadline,
        table,
        ticket: None,
    });
}

/// Serves the requests that are confirmed, and refuses those that cannot be. Returns whether the
/// replica has a new ticket to act on.
pub(super) fn advance(
    cx: &mut Context,
    reads: &mut Reads,
    now: Time,
    buffers: &mut dyn Buffers,
) -> bool {
    if cx.unconfirmed.0.is_empty() {
        return false;
    }
    let (refusal, is_mesh) = (refusal(cx), cx.replica.config().mesh);
    // Until a new leader commits, acknowledged records may lie above its high watermark.
    let knows_end =
        !cx.replica.awaits_first_commit() || faults::active(Fault::ConfirmBeforeFirstCommit);
    let mut has_new_ticket = false;
    for mut held in std::mem::take(&mut cx.unconfirmed.0) {
        let is_read = matches!(held.what, What::Read(..));
        let cannot = (is_read && is_mesh).then_some(Refusal::Plain(Code::CannotConfirm));
        if let Some(refusal) = cannot.or(refusal) {
            refuse(cx, held.request, &held.what, refusal);
            continue;
        }
        let needs_ticket = is_read || may_be_deposed(cx);
        has_new_ticket |= held.ticket.is_none() && needs_ticket;
        let confirmation = match needs_ticket {
            true => {
                let ticket = *held.ticket.get_or_insert_with(|| cx.replica.ticket());
                cx.replica.confirmation(ticket)
            }
            false => Confirmation::Confirmed,
        };
        // A first block may wait for the very space that a change is to free.
        let may_answer = knows_end || !needs_ticket || matches!(held.what, What::Change(_));
        let code = match confirmation {
            Confirmation::Confirmed if may_answer && cx.replica.is_held_stored(held.table) => {
                match held.what {
                    What::Read(read, wait_ms) => reads.begin(cx, now, read, wait_ms, buffers),
                    What::Answer(body) => cx.reply(held.request, *body, None),
                    What::Change(it) => {
                        cx.held.on_answer(it.1);
                        cx.reply(held.request, it.0, None);
                    }
                }
                continue;
            }
            Confirmation::NoMajority => Code::NoMajority,
            Confirmation::Deposed => Code::NotReady,
            _ if held.deadline <= now => Code::NotReady,
            Confirmation::Confirmed | Confirmation::Pending => {
                cx.unconfirmed.0.push(held);
                continue;
            }
        };
        refuse(cx, held.request, &held.what, Refusal::Plain(code));
    }
    has_new_ticket
}

/// Why this node can confirm nothing now. Only a log that takes the appends is current.
fn refusal(cx: &Context) -> Option<Refusal> {
    let not_ready = Refusal::Plain(Code::NotReady);
    let of_star = cx.star.refuses_appends(&View(&cx.log)).map(Refusal::from);
    match cx.role() {
        Role::Failed => Some(Refusal::Plain(Code::LogFailed)),
        Role::Mirror => of_star.or(Some(not_ready)),
        Role::Idle if cx.star.is_mirror() => of_star.or(Some(not_ready)),
        Role::Follower | Role::Idle => Some(cx.redirect()),
        _ if cx.stopping => Some(Refusal::Plain(Code::Stopping)),
        Role::Recovering | Role::Opening => Some(not_ready),
        Role::Leader => of_star,
    }
}
