//! Passes a client's request to the core that owns its log, and the answer back.
//!
//! A core's first request for another core opens two lanes (bounded queues, `reactor/lane.rs`): one
//! for requests and one for their answers. Payloads are copied, because a buffer never leaves its
//! core. If a request lane is full, the connection stops reading. If an answer lane is full,
//! answers queue at the owning core, which takes no requests while that queue is long. A core
//! always accepts answers, so there is no deadlock.
//!
//! A connection's requests stay in order for each shard. The owning core learns of a disconnect
//! only after the connection's last request.

use super::driver::Core;
use crate::reactor::bell;
use crate::reactor::lane::{Receiver, Sender, lane};
use crate::reactor::local::{Signal, WaitQueue};
use crate::reactor::tasks::{spawn, yield_if_needed};
use crate::runtime::net::connection::{Connection, Recipient};
use millrace_engine::buffers::Buffers;
use millrace_engine::shard::{Event, Part, Request};
use millrace_wire::body::Body;
use millrace_wire::limits;
use millrace_wire::types::{ConnectionId, LogId};
use std::cell::RefCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;

/// What goes to the core that owns a log.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all messages are events")]
pub(crate) enum Message {
    /// A client request. An append carries its batch here; its event has no buffer yet.
    Event {
        log: LogId,
        event: Event,
        batch: Vec<u8>,
    },
    /// Payloads of answers were written to the client's socket.
    Sent {
        connection: ConnectionId,
        log: LogId,
        bytes: usize,
    },
    /// The client disconnected. No more messages follow for this connection.
    Gone { connection: ConnectionId },
}

/// A response from the owning core.
#[derive(Debug)]
pub(super) struct Answer {
    request: Request,
    log: LogId,
    body: Body,
    payload: Vec<u8>,
}

/// The ends of new lanes that belong to the core that owns the logs.
#[derive(Debug)]
pub(crate) struct NewLanes {
    from: usize,
    requests: Receiver<Message>,
    answers: Sender<Answer>,
}

/// For each core, the lanes that others have opened to it and that it has not taken yet.
pub(crate) type Inboxes = Arc<[Mutex<Vec<NewLanes>>]>;

/// This core's side of all its lanes, by the index of the other core.
#[derive(Debug)]
pub(crate) struct Handoffs {
    inboxes: Inboxes,
    owners: RefCell<BTreeMap<usize, Rc<Owner>>>,
    homes: RefCell<BTreeMap<usize, Rc<Home>>>,
}

/// A core that owns logs which this core's clients use.
#[derive(Debug)]
struct Owner {
    index: usize,
    requests: Sender<Message>,
    answers: Receiver<Answer>,
    /// Connections that wait for room in the request lane.
    room: WaitQueue,
    /// Wakes the task that receives responses.
    answer_ready: Signal,
    /// Sent payload bytes not yet reported to the log's owner. Has at most one entry for each live
    /// connection and log.
    unreported: RefCell<BTreeMap<(ConnectionId, LogId), usize>>,
}

/// A core whose clients use this core's logs.
#[derive(Debug)]
struct Home {
    lanes: NewLanes,
    /// Wakes the task that receives requests.
    request_ready: Signal,
    /// Wakes the task that sends responses.
    outgoing: Signal,
    /// Answers that wait for room. Their buffers are held.
    outbox: RefCell<VecDeque<Waiting>>,
    /// For each connection of the other core, the local logs that know it.
    known: RefCell<BTreeMap<ConnectionId, BTreeSet<usize>>>,
}

#[derive(Debug)]
struct Waiting {
    request: Request,
    log: LogId,
    body: Body,
    part: Option<Part>,
}

impl Waiting {
    fn bytes(&self) -> usize {
        size_of::<Answer>() + self.part.map_or(0, |part| part.len)
    }
}

impl Handoffs {
    pub(crate) fn new(inboxes: Inboxes) -> Handoffs {
        Handoffs {
            inboxes,
            owners: RefCell::default(),
            homes: RefCell::default(),
        }
    }

    /// A core that this one has handed a request to.
    fn owner(&self, index: usize) -> Rc<Owner> {
        self.owners.borrow()[&index].clone()
    }

    /// Whether anything is on its way to this core or from it.
    pub(crate) fn are_busy(&self) -> bool {
        let is_busy =
            |home: &Rc<Home>| !home.lanes.requests.is_empty() || !home.outbox.borrow().is_empty();
        let owners = self.owners.borrow();
        self.homes.borrow().values().any(is_busy)
            || owners.values().any(|it| !it.answers.is_empty())
    }
}

/// Opens the lanes to another core, unless they are open.
fn open_lanes(core: &Rc<Core>, index: usize) {
    let mut owners = core.handoffs.owners.borrow_mut();
    let Entry::Vacant(place) = owners.entry(index) else {
        return;
    };
    let ((requests, their_requests), (their_answers, answers)) = (lane(), lane());
    new_lanes(core, index).push(NewLanes {
        from: core.index,
        requests: their_requests,
        answers: their_answers,
    });
    let owner = place.insert(Rc::new(Owner {
        index,
        requests,
        answers,
        room: WaitQueue::default(),
        answer_ready: Signal::default(),
        unreported: RefCell::default(),
    }));
    spawn(take_answers(core.clone(), owner.clone()));
}

fn new_lanes(core: &Core, owner: usize) -> MutexGuard<'_, Vec<NewLanes>> {
    // A panic on a core aborts the process.
    let lanes = core.handoffs.inboxes[owner].lock();
    lanes.expect("the lock is not poisoned")
}

/// Handles a ring of the bell by waking the tasks that can proceed.
fn on_bell(core: &Rc<Core>) {
    let mut homes = core.handoffs.homes.borrow_mut();
    let opened = std::mem::take(&mut *new_lanes(core, core.index));
    for lanes in opened {
        let home = Rc::new(Home {
            lanes,
            request_ready: Signal::default(),
            outgoing: Signal::default(),
            outbox: RefCell::default(),
            known: RefCell::default(),
        });
        spawn(take_requests(core.clone(), home.clone()));
        spawn(send_answers(core.clone(), home.clone()));
        homes.insert(home.lanes.from, home);
    }
    for home in homes.values() {
        if !home.lanes.requests.is_empty() {
            home.request_ready.notify();
        }
        if !home.outbox.borrow().is_empty() {
            home.outgoing.notify();
        }
    }
    for owner in core.handoffs.owners.borrow().values() {
        flush_reports(core, owner);
        if !owner.answers.is_empty() {
            owner.answer_ready.notify();
        }
        owner.room.wake_first();
    }
}

/// Starts to listen for other cores.
pub(crate) fn start(core: &Rc<Core>) {
    let core = core.clone();
    spawn(bell::listen(move || {
        on_bell(&core);
        None
    }));
}

/// Hands a request to the core that owns its log. Waits for room in the lane before copying the
/// batch. Returns false if the connection ended first.
pub(crate) async fn hand_over(
    core: &Rc<Core>,
    connection: &Connection,
    owner: usize,
    log: LogId,
    event: Event,
) -> bool {
    let bytes = size_of::<Message>() + append_len(&event);
    open_lanes(core, owner);
    connection.handoff_cores.borrow_mut().insert(owner);
    let room = wait_for_room(core, owner, bytes, Some(connection)).await;
    let buffer = match &event {
        Event::Append { buffer, len, .. } => Some((*buffer, *len)),
        _ => None,
    };
    if room {
        let copy = |(buffer, len)| core.net.pool.borrow().bytes(buffer)[..len].to_vec();
        let batch = buffer.map(copy).unwrap_or_default();
        let message = Message::Event { log, event, batch };
        send_request(core, owner, message, bytes);
        core.node.handoffs[core.index].fetch_add(1, Ordering::Relaxed);
    }
    if let Some((buffer, _)) = buffer {
        core.net.pool.borrow_mut().release(buffer);
        core.net.balance_memory();
    }
    room
}

fn append_len(event: &Event) -> usize {
    match event {
        Event::Append { len, .. } => *len,
        _ => 0,
    }
}

/// Reports a connection's end to every core that received requests from it.
pub(super) async fn leave(core: &Core, connection: &Connection) {
    let owners = std::mem::take(&mut *connection.handoff_cores.borrow_mut());
    for owner in owners {
        wait_for_room(core, owner, size_of::<Message>(), None).await;
        let neighbour = core.handoffs.owner(owner);
        let mut unreported = neighbour.unreported.borrow_mut();
        unreported.retain(|(id, _), _| *id != connection.id);
        drop(unreported);
        let connection = connection.id;
        send_request(
            core,
            owner,
            Message::Gone { connection },
            size_of::<Message>(),
        );
    }
}

fn send_request(core: &Core, owner: usize, message: Message, bytes: usize) {
    core.handoffs.owner(owner).requests.send(message, bytes);
    core.node.bells[owner].ring();
}

/// Waits for room in the request lane. Returns false if a connection is given and dies first.
async fn wait_for_room(
    core: &Core,
    owner: usize,
    bytes: usize,
    connection: Option<&Connection>,
) -> bool {
    let neighbour = core.handoffs.owner(owner);
    let (queue, lane) = (&neighbour.room, &neighbour.requests);
    let mut ticket = None;
    poll_fn(|context| {
        if connection.is_some_and(Connection::is_dead) {
            queue.leave(&mut ticket);
            return Poll::Ready(false);
        }
        if queue.may_proceed(&mut ticket, context.waker(), || lane.has_room(bytes)) {
            return Poll::Ready(true);
        }
        if let Some(connection) = connection {
            connection.progress.register(context.waker());
        }
        Poll::Pending
    })
    .await
}

/// Reports a sent payload to the log's owner once the lane has room.
pub(super) fn report_sent(
    core: &Core,
    connection: ConnectionId,
    owner: usize,
    log: LogId,
    bytes: usize,
) {
    let neighbour = core.handoffs.owner(owner);
    *neighbour
        .unreported
        .borrow_mut()
        .entry((connection, log))
        .or_default() += bytes;
    flush_reports(core, &neighbour);
}

fn flush_reports(core: &Core, neighbour: &Owner) {
    let mut unreported = neighbour.unreported.borrow_mut();
    while !unreported.is_empty() && neighbour.requests.has_room(size_of::<Message>()) {
        let ((connection, log), bytes) = unreported.pop_first().expect("it is not empty");
        let sent = Message::Sent {
            connection,
            log,
            bytes,
        };
        send_request(core, neighbour.index, sent, size_of::<Message>());
    }
}

/// The task that takes requests of another core's clients: never ends.
async fn take_requests(core: Rc<Core>, neighbour: Rc<Home>) {
    let from = neighbour.lanes.from;
    loop {
        let (message, wanted) = poll_fn(|context| {
            let full = neighbour.outbox.borrow().len() >= limits::HANDOFF_ENTRIES;
            let taken = (!full).then(|| neighbour.lanes.requests.take()).flatten();
            if let Some(taken) = taken {
                return Poll::Ready(taken);
            }
            neighbour.request_ready.register(context.waker());
            Poll::Pending
        })
        .await;
        if wanted {
            core.node.bells[from].ring();
        }
        handle_request(&core, &neighbour, message).await;
        yield_if_needed().await;
    }
}

async fn handle_request(core: &Core, neighbour: &Home, message: Message) {
    match message {
        Message::Event { log, event, batch } => {
            let local = core
                .logs
                .index_of(log)
                .expect("the sender looked up the owner");
            let event = with_buffer(core, event, batch).await;
            let connection = connection_of(&event);
            let mut known = neighbour.known.borrow_mut();
            known.entry(connection).or_default().insert(local);
            drop(known);
            core.deliver(local, event);
        }
        Message::Sent {
            connection,
            log,
            bytes,
        } => {
            let local = core.logs.index_of(log).expect("the log has answered");
            core.deliver(local, Event::Sent { connection, bytes });
        }
        Message::Gone { connection } => {
            let known = neighbour.known.borrow_mut().remove(&connection);
            for local in known.into_iter().flatten() {
                core.deliver(local, Event::ClientGone { connection });
            }
        }
    }
}

/// Copies the batch of an append into a buffer of this core. Waits until a buffer is free.
async fn with_buffer(core: &Core, mut event: Event, batch: Vec<u8>) -> Event {
    if let Event::Append { buffer, .. } = &mut event {
        *buffer = poll_fn(|context| {
            let mut pool = core.net.pool.borrow_mut();
            if let Some(buffer) = pool.take_for_append(batch.len()) {
                return Poll::Ready(buffer);
            }
            pool.wait(context.waker());
            core.net.balance_memory();
            Poll::Pending
        })
        .await;
        let mut pool = core.net.pool.borrow_mut();
        pool.bytes_mut(*buffer)[..batch.len()].copy_from_slice(&batch);
    }
    event
}

/// The client that an event comes from.
fn connection_of(event: &Event) -> ConnectionId {
    match (event, event.request()) {
        (Event::Use(connection, _), _) => *connection,
        (_, request) => {
            request
                .expect("only a client's requests are handed over")
                .connection
        }
    }
}

/// Queues a local log's response for a client of core `home`.
pub(super) fn answer(
    core: &Core,
    home: usize,
    log: usize,
    request: Request,
    body: Body,
    part: Option<Part>,
) {
    let neighbour = core.handoffs.homes.borrow()[&home].clone();
    if !neighbour.known.borrow().contains_key(&request.connection) {
        return;
    }
    if let Some(part) = part {
        core.net.pool.borrow_mut().hold(part.buffer);
    }
    let log = core.logs.id(log);
    neighbour.outbox.borrow_mut().push_back(Waiting {
        request,
        log,
        body,
        part,
    });
    neighbour.outgoing.notify();
}

/// The task that sends answers to another core's clients: never ends.
async fn send_answers(core: Rc<Core>, neighbour: Rc<Home>) {
    let to = neighbour.lanes.from;
    loop {
        let waiting = poll_fn(|context| {
            let mut outbox = neighbour.outbox.borrow_mut();
            let bytes = outbox.front().map(Waiting::bytes);
            if bytes.is_some_and(|bytes| neighbour.lanes.answers.has_room(bytes)) {
                return Poll::Ready(outbox.pop_front().expect("it has a first one"));
            }
            neighbour.outgoing.register(context.waker());
            Poll::Pending
        })
        .await;
        let bytes = waiting.bytes();
        let mut payload = Vec::new();
        if let Some(part) = waiting.part {
            let mut pool = core.net.pool.borrow_mut();
            let whole = pool.bytes(part.buffer);
            payload.extend_from_slice(&whole[part.start..part.start + part.len]);
            pool.unhold(part.buffer);
        }
        let answer = Answer {
            request: waiting.request,
            log: waiting.log,
            body: waiting.body,
            payload,
        };
        neighbour.lanes.answers.send(answer, bytes);
        core.node.bells[to].ring();
        core.net.balance_memory();
        neighbour.request_ready.notify();
        yield_if_needed().await;
    }
}

/// The task that takes answers for this core's clients: never ends, never waits for a client.
async fn take_answers(core: Rc<Core>, neighbour: Rc<Owner>) {
    let from = neighbour.index;
    loop {
        let (answer, wanted) = poll_fn(|context| {
            if let Some(taken) = neighbour.answers.take() {
                return Poll::Ready(taken);
            }
            neighbour.answer_ready.register(context.waker());
            Poll::Pending
        })
        .await;
        if wanted {
            core.node.bells[from].ring();
        }
        let Answer {
            request,
            log,
            body,
            payload,
        } = answer;
        if let Some(connection) = core.net.connections.get(request.connection)
            && connection.note_answer(request.correlation, &body)
        {
            if payload.is_empty() {
                connection.send_body(body, request.correlation, log);
            } else {
                let head = body.encode(request.correlation, log, payload.len());
                connection.send_bytes(head, payload, Recipient::Owner(from, log));
            }
        }
        yield_if_needed().await;
    }
}
