//! The send queue of one TCP connection, and the task that writes it to the socket.
//!
//! A connection has a reading task and a writing task. The writer passes headers and payloads
//! straight from their buffers to one `sendmsg`, without a copy; TLS encrypts from them.
//! `zero_copy.rs` also saves the kernel's copy. A buffer is held until its bytes are sent. Killing
//! a connection shuts the socket down, which wakes and ends both tasks. Read `reader.rs` for the
//! reading task.

use super::Net;
use super::arrivals::Arrival;

use super::share::Share;
use super::shortcut::Shortcut;
use super::traffic::Traffic;
use super::zero_copy;
use crate::reactor::buffers::Pool;
use crate::reactor::local::Signal;
use crate::reactor::socket::Socket;
use crate::reactor::stopwatch::Stopwatch;
use crate::reactor::tasks::{is_turn_over, yield_if_needed};
use crate::reactor::turn_clock;
use crate::runtime::cluster::streams::Using;
use crate::security::grants::InForce;
use crate::security::{Pass, Session, Source};
use millrace_client::transport::Encrypted;
use millrace_engine::buffers::Buffers;
use millrace_engine::shard::Part;
use millrace_wire::body::{Body, Channel, Error, Logs};
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::types::{BufferId, ConnectionId, LogId, NodeId, OriginId, RingMap, Time};
use rustix::net::Shutdown;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Pieces of memory given to one `sendmsg`.
const PIECES: usize = 64;
/// Bytes given to one `sendmsg`: more would not fit a socket's buffer anyway.
const GATHER_BYTES: usize = 1 << 20;
/// The largest buffer of encrypted bytes for a zero-copy send.
const ENCRYPTED_BYTES: usize = 256 << 10;

/// Room for a usual frame without payload.
const SMALL_FRAME_BYTES: usize = 128;
/// Small frames share one piece of memory, until it has this many bytes.
const JOINED_BYTES: usize = 16 << 10;

/// How long the remote end may take to close after this side has sent its reason for closing.
const LINGER_US: u64 = 1_000_000;

/// Who is at the other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// No frame has arrived yet.
    New,
    Client,
    /// A node of this cluster or of the star. `dialed` is true if this node opened the connection.
    Peer {
        node: NodeId,
        channel: Channel,
        dialed: bool,
    },
}

/// The member list's change count when a connection was made. None if the peer does not support
/// member lists.
pub(crate) type Agreed = Option<u64>;

/// One connection's part in `peers/grants.rs`.
#[derive(Debug, Default)]
pub(crate) struct GrantExchange {
    pub(crate) takes: Cell<bool>,
    /// What the peer was offered or sent.
    pub(crate) told: RefCell<Option<Arc<InForce>>>,
}

/// The other end of a connection that takes part in `peers/pool.rs`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Partner {
    pub(crate) cluster: OriginId,
    pub(crate) node: NodeId,
    /// Whether it has the capability `many_logs`.
    pub(crate) adds_logs: bool,
    /// On a control connection: how many cores it has, and which one this is.
    pub(crate) core: Option<(usize, usize)>,
}

/// One connection's part in `peers/pool.rs`.
#[derive(Debug, Default)]
pub(crate) struct PoolExchange {
    pub(crate) partner: Cell<Option<Partner>>,
    pub(crate) told: RefCell<Option<Logs>>,
    pub(crate) heard: RefCell<Option<Logs>>,
    /// The logs below this number use the connection.
    pub(crate) common: Cell<u16>,
}

/// A connection of this core.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) id: ConnectionId,
    pub(crate) address: SocketAddr,
    socket: Socket,
    /// Set once a TLS handshake is complete.
    tls: OnceCell<(RefCell<Encrypted>, Session)>,
    /// Whether TLS has taken bytes from the socket since the reader last yielded for it.
    has_received: Cell<bool>,
    /// Where an accepted connection comes from.
    pub(crate) source: Cell<Source>,
    /// Who the client or the mirror is.
    pub(crate) pass: RefCell<Pass>,
    pub(crate) kind: Cell<Kind>,
    /// Deadline for the awaited input: the first frame, the reply to our first frame, or the remote
    /// close.
    pub(crate) deadline: Cell<Option<Time>>,
    pub(crate) traffic: Traffic,
    pub(crate) arrival: Cell<Arrival>,
    /// The client has sent a `Progress` frame, so it can read them too.
    pub(super) knows_progress: Cell<bool>,
    /// Whether it counts against `node.max_clients`.
    pub(crate) is_seated: Cell<bool>,
    /// When the client's last frame began.
    pub(crate) heard_at: Cell<Time>,
    /// What its queued buffers count against, once it is known who is at the other end.
    share: OnceCell<Rc<Share>>,
    /// The last frame with a buffer waited long for the socket.
    was_slow: Cell<bool>,
    pub(super) zero_copy: Rc<zero_copy::State>,
    pub(super) shortcut: RefCell<Shortcut>,
    /// The member list that both nodes had when they made the connection.
    pub(crate) agreed: Cell<Agreed>,
    /// The last `Members::news` that the connection has outlived.
    pub(crate) outlived: Cell<u64>,
    pub(crate) grants: GrantExchange,
    pub(crate) pool: PoolExchange,
    /// The client wants the metadata again whenever the node list changes.
    pub(crate) watches_nodes: Cell<bool>,
    /// The stream that the client has named.
    pub(crate) using: Using,
    queue: RefCell<VecDeque<Frame>>,
    /// Memory held by the send queue. A buffer counts in full, once for each frame.
    held_bytes: Cell<usize>,
    /// Bytes queued outside pool buffers, summed over the core's connections.
    core_queued_bytes: Rc<Cell<usize>>,
    writable: Signal,
    /// Wakes the reader when a response is created or sent.
    pub(crate) progress: Signal,
    closing: Cell<bool>,
    dead: Cell<bool>,
    /// Append size in bytes of each unanswered request.
    unanswered: RefCell<RingMap<u64, usize>>,
    unanswered_bytes: Cell<usize>,
    /// Logs that know of this connection.
    pub(crate) attached_logs: RefCell<BTreeSet<usize>>,
    /// Other cores that were handed requests of this connection.
    pub(crate) handoff_cores: RefCell<BTreeSet<usize>>,
}

/// The log to notify when a payload has been sent. It may be on this core or another.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Recipient {
    /// A log of this core, by its index.
    Log(usize),
    /// A log of another core: that core's index, and the log's id.
    Owner(usize, LogId),
}

/// A frame on its way out: header and body, then its payload, copied or in buffers. Several small
/// frames may count as one.
#[derive(Debug)]
struct Frame {
    head: Vec<u8>,
    copied: Vec<u8>,
    parts: Vec<Part>,
    sent: usize,
    total: usize,
    /// Bytes of memory that the frame holds until it is fully sent.
    held: usize,
    /// When it was queued, if it holds a buffer.
    since: Option<Instant>,
    recipient: Option<Recipient>,
}

impl Connection {
    /// The member of this cluster at the other end of a data or control connection.
    pub(crate) fn member(&self) -> Option<NodeId> {
        match self.kind.get() {
            Kind::Peer { node, channel, .. } if channel != Channel::Star => Some(node),
            _ => None,
        }
    }

    pub(crate) fn is_of(&self, wanted: Channel) -> bool {
        matches!(self.kind.get(), Kind::Peer { channel, .. } if channel == wanted)
    }

    pub(crate) fn new(
        id: ConnectionId,
        address: SocketAddr,
        socket: Socket,
        deadline: Time,
        core_queued_bytes: Rc<Cell<usize>>,
    ) -> Connection {
        Connection {
            id,
            address,
            socket,
            tls: OnceCell::new(),
            has_received: Cell::new(false),
            source: Cell::default(),
            pass: RefCell::default(),
            kind: Cell::new(Kind::New),
            deadline: Cell::new(Some(deadline)),
            traffic: Traffic::default(),
            arrival: Cell::default(),
            knows_progress: Cell::new(false),
            is_seated: Cell::new(false),
            heard_at: Cell::new(Time(0)),
            share: OnceCell::new(),
            was_slow: Cell::new(false),
            zero_copy: Rc::default(),
            shortcut: RefCell::default(),
            agreed: Cell::new(None),
            outlived: Cell::new(0),
            grants: Default::default(),
            pool: Default::default(),
            watches_nodes: Cell::new(false),
            using: Default::default(),
            queue: RefCell::default(),
            held_bytes: Cell::new(0),
            core_queued_bytes,
            writable: Signal::default(),
            progress: Signal::default(),
            closing: Cell::new(false),
            dead: Cell::new(false),
            unanswered: RefCell::default(),
            unanswered_bytes: Cell::new(0),
            attached_logs: RefCell::default(),
            handoff_cores: RefCell::default(),
        }
    }

    /// Call it once, before any frame with a buffer is queued.
    pub(crate) fn identify(&self, kind: Kind, share: Rc<Share>) {
        self.kind.set(kind);
        self.share.set(share).expect("it is identified once");
    }

    pub(crate) fn share(&self) -> Option<&Rc<Share>> {
        self.share.get()
    }

    /// Whether the last answer with a buffer, or the one that is leaving, has waited long.
    pub(crate) fn is_slow(&self) -> bool {
        self.was_slow.get() || self.queue.borrow().front().is_some_and(Frame::is_slow)
    }

    /// Records a request of `bytes` as unanswered. False if its correlation id is in use; the first
    /// request then keeps its entry, which its answer removes.
    pub(crate) fn note_request(&self, correlation: u64, bytes: usize) -> bool {
        if !self.unanswered.borrow_mut().insert(correlation, bytes) {
            return false;
        }
        self.unanswered_bytes.update(|all| all + bytes);
        true
    }

    /// Marks a request as answered, unless `body` only reports progress. Returns whether to send
    /// `body`.
    pub(crate) fn note_answer(&self, correlation: u64, body: &Body) -> bool {
        if let Body::Progress(_) = body {
            return self.wants_progress();
        }
        let bytes = self.unanswered.borrow_mut().remove(correlation);
        self.unanswered_bytes.update(|all| all - bytes.unwrap_or(0));
        self.progress.notify();
        true
    }

    /// The correlation ids of the unanswered requests that write nothing. Only appends and cursor
    /// requests have bytes.
    pub(crate) fn unanswered_reads(&self) -> Vec<u64> {
        let unanswered = self.unanswered.borrow();
        let reads = unanswered
            .sorted()
            .into_iter()
            .filter(|(_, bytes)| **bytes == 0);
        reads.map(|(correlation, _)| correlation).collect()
    }

    /// Whether an append or a cursor request waits for its answer.
    pub(super) fn has_unanswered_writes(&self) -> bool {
        self.unanswered_bytes.get() > 0
    }

    /// Whether the client must read responses before it may send more requests.
    pub(crate) fn is_at_limit(&self) -> bool {
        self.unanswered_bytes.get() >= limits::CONNECTION_APPEND_BYTES
            || self.unanswered.borrow().len() >= limits::CONNECTION_REQUESTS
            || self.is_send_queue_full()
    }

    /// Whether no request is arriving or waits for its answer.
    pub(crate) fn is_idle(&self) -> bool {
        self.unanswered.borrow().is_empty() && !self.has_queue() && !self.traffic.has_payload()
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.dead.get()
    }

    /// Whether the connection is dead, or will close once its queued frames are sent.
    pub(crate) fn is_ending(&self) -> bool {
        self.dead.get() || self.closing.get()
    }

    /// Whether something waits for the socket.
    fn has_queue(&self) -> bool {
        !self.queue.borrow().is_empty()
    }

    /// Whether frames are queued or responses from other cores are pending.
    pub(crate) fn has_pending_output(&self) -> bool {
        let asks_others = !self.handoff_cores.borrow().is_empty();
        self.has_queue() || (asks_others && !self.unanswered.borrow().is_empty())
    }

    /// Queues a frame that is entirely in `head`, including any payload.
    pub(crate) fn send(&self, head: Vec<u8>) {
        if self.accepts_frames() {
            self.enqueue(head, Vec::new(), Vec::new(), 0, None);
        }
    }

    /// Queues a frame whose payload is a copy. `recipient` names the log to notify once it is sent.
    pub(crate) fn send_bytes(&self, head: Vec<u8>, payload: Vec<u8>, recipient: Recipient) {
        if self.accepts_frames() {
            self.enqueue(head, payload, Vec::new(), 0, Some(recipient));
        }
    }

    /// Queues a body without payload.
    pub(crate) fn send_body(&self, body: impl Into<Body>, correlation: u64, log: LogId) {
        self.send_joined(|to| body.into().encode_to(to, correlation, log, 0));
    }

    /// Queues the small frame that `write` appends. It may share its memory with the one before.
    pub(super) fn send_joined(&self, write: impl FnOnce(&mut Vec<u8>)) {
        if !self.accepts_frames() {
            return;
        }
        if let Some(last) = self.queue.borrow_mut().back_mut()
            && last.total == last.head.len()
            && last.total < JOINED_BYTES
        {
            write(&mut last.head);
            let added = last.head.len() - last.total;
            last.total += added;
            last.held += added;
            self.held_bytes.update(|held| held + added);
            self.core_queued_bytes.update(|all| all + added);
            return;
        }
        let mut head = Vec::with_capacity(SMALL_FRAME_BYTES);
        write(&mut head);
        self.send(head);
    }

    /// Queues a refusal.
    pub(crate) fn refuse(&self, code: Code, details: [u64; 2], correlation: u64, log: LogId) {
        let body = Error {
            code: code.number(),
            detail: details[0],
            detail_two: details[1],
        };
        self.send_body(body, correlation, log);
    }

    /// Queues a frame whose payload is in buffers, and holds them until it is sent. `recipient`
    /// names the log to notify then.
    pub(crate) fn send_parts(
        &self,
        head: Vec<u8>,
        parts: Vec<Part>,
        recipient: Option<Recipient>,
        pool: &mut Pool,
    ) {
        if !self.accepts_frames() {
            return;
        }
        parts.iter().for_each(|part| pool.hold(part.buffer));
        let buffers = parts.chunk_by(|one, next| one.buffer == next.buffer);
        let buffer_bytes = buffers.map(|same| pool.bytes(same[0].buffer).len()).sum();
        self.enqueue(head, Vec::new(), parts, buffer_bytes, recipient);
    }

    /// Whether another frame may be queued. Reading from a client pauses while too many responses
    /// are queued. A peer that stops reading is disconnected.
    fn accepts_frames(&self) -> bool {
        let is_peer = matches!(self.kind.get(), Kind::Peer { .. });
        if is_peer && !self.is_ending() && self.held_bytes.get() > limits::PEER_QUEUE_BYTES {
            let (peer, bytes) = (self.address, self.held_bytes.get());
            tracing::warn!(%peer, bytes, "closed the connection of a peer that stopped reading");
            self.kill();
        }
        !self.is_ending()
    }

    fn enqueue(
        &self,
        head: Vec<u8>,
        copied: Vec<u8>,
        parts: Vec<Part>,
        buffer_bytes: usize,
        recipient: Option<Recipient>,
    ) {
        let payload: usize = parts.iter().map(|part| part.len).sum();
        let own = head.len() + copied.len();
        let (total, held) = (own + payload, own + buffer_bytes);
        self.held_bytes.set(self.held_bytes.get() + held);
        let all = &self.core_queued_bytes;
        all.set(all.get() + own);
        self.share().inspect(|share| share.lend(buffer_bytes));
        self.queue.borrow_mut().push_back(Frame {
            since: (!parts.is_empty()).then(turn_clock::recent),
            head,
            copied,
            parts,
            sent: 0,
            total,
            held,
            recipient,
        });
        self.writable.notify();
    }

    /// Closes the connection once all queued frames are sent, and at the latest at time `by`.
    pub(crate) fn close_after_queue(&self, by: Time) {
        self.closing.set(true);
        self.deadline.set(Some(by));
        self.writable.notify();
    }

    /// Half-closes the socket after the queue has drained. Input is read and discarded for a while,
    /// because closing with unread bytes would reset the connection and lose the data just sent.
    fn end_sending(&self, now: Time) {
        self.close_tls();
        self.socket.shut_down(Shutdown::Write);
        self.deadline.set(Some(now.plus_us(LINGER_US)));
    }

    fn close_tls(&self) {
        if let Some((tls, _)) = self.tls.get() {
            tls.borrow_mut().close();
            self.send_alert(&mut tls.borrow_mut());
        }
    }

    /// TLS's last record is a courtesy, so nothing waits for room in the socket.
    fn send_alert(&self, tls: &mut Encrypted) {
        let _ = tls.poll_flush(|pieces| Poll::Ready(self.socket.try_write(pieces)));
    }

    /// Ends the connection now: both its tasks wake up to find it dead.
    pub(crate) fn kill(&self) {
        if self.dead.replace(true) {
            return;
        }
        if self
            .tls
            .get()
            .is_some_and(|(tls, _)| tls.borrow().has_close_notice())
        {
            self.close_tls();
        }
        self.socket.shut_down(Shutdown::Both);
        self.writable.notify();
        self.progress.notify();
    }

    /// The client sent a `Progress` frame.
    pub(crate) fn note_progress(&self) {
        self.knows_progress.set(true);
        self.traffic.note_report();
    }

    /// Whether to tell the client that its appends move. A client that does not read must not make
    /// its queue grow.
    pub(crate) fn wants_progress(&self) -> bool {
        self.knows_progress.get() && !self.has_queue()
    }

    /// The bare socket, below TLS.
    pub(crate) fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Encrypts all later frames. No frame has been queued before.
    pub(super) fn start_tls(&self, tls: Encrypted, session: Session) {
        let set = self.tls.set((tls.into(), session));
        assert!(
            set.is_ok() && !self.has_queue(),
            "TLS comes first, and once"
        );
    }

    /// The other side of the TLS session; `None` on a plain connection.
    pub(crate) fn session(&self) -> Option<&Session> {
        self.tls.get().map(|(_, session)| session)
    }

    /// Receives some bytes. 0 means that the stream has ended.
    pub(super) fn poll_read(
        &self,
        context: &Context<'_>,
        to: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let receive = |to: &mut [u8]| {
            let received = self.socket.poll_read(context, to);
            match received {
                Poll::Ready(Ok(bytes)) => self.traffic.note_received(bytes),
                _ => self.traffic.note_drained(),
            }
            received
        };
        let Some((tls, _)) = self.tls.get() else {
            return receive(to);
        };
        let read = tls.borrow_mut().poll_read(to, |to| {
            // A stranger can send any number of records that hold no frame, such as key updates.
            if self.has_received.take() && is_turn_over() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let received = receive(to);
            self.has_received.set(received.is_ready());
            received
        });
        if let Poll::Ready(Err(_)) = read {
            self.send_alert(&mut tls.borrow_mut());
        }
        read
    }

    fn poll_write(&self, context: &Context<'_>, pieces: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let send = |pieces: &[IoSlice<'_>]| self.socket.poll_write(context, pieces);
        match self.tls.get() {
            Some((tls, _)) => tls.borrow_mut().poll_write(pieces, send),
            None => send(pieces),
        }
    }

    /// Subtracts a sent or dropped frame from the counts of queued bytes.
    fn uncount(&self, frame: &Frame) {
        self.held_bytes.set(self.held_bytes.get() - frame.held);
        let all = &self.core_queued_bytes;
        let own = frame.head.len() + frame.copied.len();
        all.set(all.get() - own);
        self.share().inspect(|it| it.give_back(frame.held - own));
        if frame.since.is_some() {
            self.was_slow.set(frame.is_slow());
        }
    }

    /// Whether to stop reading until the remote end has read some responses. True if this
    /// connection's send queue is full. Also true if the queue is not empty while the core as a
    /// whole has too many bytes queued.
    pub(crate) fn is_send_queue_full(&self) -> bool {
        let all = self.core_queued_bytes.get();
        self.held_bytes.get() >= limits::CONNECTION_ANSWER_BYTES
            || (self.has_queue() && all >= limits::CORE_ANSWER_BYTES)
    }

    /// Drops unsent frames. Returns the logs to notify, with payload sizes.
    pub(crate) fn drop_queue(&self, pool: &mut Pool) -> Vec<(Recipient, usize)> {
        let frames = std::mem::take(&mut *self.queue.borrow_mut());
        let mut dropped = Vec::new();
        for frame in frames {
            self.uncount(&frame);
            dropped.extend(finish(&frame, pool));
        }
        dropped
    }
}

/// Releases a frame's buffers. Returns the log to notify and the payload size.
fn finish(frame: &Frame, pool: &mut Pool) -> Option<(Recipient, usize)> {
    frame.parts.iter().for_each(|part| pool.unhold(part.buffer));
    let bytes = frame.total - frame.head.len();
    // A log counts only payload bytes, so it need not hear of a frame without any.
    if bytes == 0 {
        return None;
    }
    Some((frame.recipient?, bytes))
}

impl Frame {
    fn is_slow(&self) -> bool {
        let slow = Duration::from_millis(limits::SLOW_ANSWER_MS);
        self.since
            .is_some_and(|since| turn_clock::recent() - since >= slow)
    }
}

/// Bytes to send, and the pool's buffer if they lie in one.
pub(super) type Piece<'a> = (Option<BufferId>, &'a [u8]);

/// Passes the pieces for the next send to `take`, at most [`PIECES`].
fn each_piece<'a>(queue: &'a VecDeque<Frame>, pool: &'a Pool, mut take: impl FnMut(Piece<'a>)) {
    let (mut count, mut bytes) = (0, 0);
    for frame in queue {
        let mut skip = frame.sent;
        let mut add = |buffer, piece: &'a [u8]| {
            let skipped = skip.min(piece.len());
            skip -= skipped;
            if skipped < piece.len() {
                take((buffer, &piece[skipped..]));
                (count, bytes) = (count + 1, bytes + piece.len() - skipped);
            }
            count < PIECES && bytes < GATHER_BYTES
        };
        let has_room = add(None, &frame.head)
            && add(None, &frame.copied)
            && frame.parts.iter().all(|part| {
                let piece = &pool.bytes(part.buffer)[part.start..part.start + part.len];
                add(Some(part.buffer), piece)
            });
        if !has_room {
            break;
        }
    }
}

fn pieces<'a>(queue: &'a VecDeque<Frame>, pool: &'a Pool) -> Vec<Piece<'a>> {
    let mut all = Vec::new();
    each_piece(queue, pool, |piece| all.push(piece));
    all
}

/// Lends the pieces for the next send to `send`. A few need no allocation.
fn with_slices<T>(queue: &VecDeque<Frame>, pool: &Pool, send: impl FnOnce(&[IoSlice]) -> T) -> T {
    let mut few = [IoSlice::new(&[]); 4];
    let (mut count, mut many) = (0, Vec::new());
    each_piece(queue, pool, |(_, piece)| {
        match few.get_mut(count) {
            Some(slot) => *slot = IoSlice::new(piece),
            None if many.is_empty() => {
                many.reserve(PIECES);
                many.extend(few.into_iter().chain([IoSlice::new(piece)]));
            }
            None => many.push(IoSlice::new(piece)),
        }
        count += 1;
    });
    send(few.get(..count).unwrap_or(&many))
}

/// Hears what a writing task has done.
pub(crate) trait SendObserver {
    /// A payload of `bytes` has been written to a connection's socket.
    fn payload_sent(&self, connection: ConnectionId, recipient: Recipient, bytes: usize);

    /// A write to the socket has taken the time since `began`.
    fn socket_written(&self, connection: &Connection, began: Stopwatch);
}

/// The writing task of a connection.
pub(crate) async fn write_all(
    net: Rc<Net>,
    observer: Rc<impl SendObserver>,
    connection: Rc<Connection>,
) {
    loop {
        wait_for_work(&connection).await;
        if connection.is_dead() {
            break;
        }
        if connection.queue.borrow().is_empty() {
            connection.end_sending(net.clock.now());
            break;
        }
        match send(&net, &*observer, &connection).await {
            // It ended during a zero-copy send, and its queue may be gone.
            Ok(_) if connection.is_dead() => break,
            Ok(count) => advance(&net, &*observer, &connection, count),
            Err(error) => {
                tracing::debug!(%error, peer = %connection.address, "connection lost");
                connection.kill();
                break;
            }
        }
        yield_if_needed().await;
    }
}

async fn wait_for_work(connection: &Connection) {
    poll_fn(|context| {
        let ready = connection.is_ending() || !connection.queue.borrow().is_empty();
        if ready {
            return Poll::Ready(());
        }
        connection.writable.register(context.waker());
        Poll::Pending
    })
    .await;
}

/// Sends as much of the queue as the socket takes. Returns that many bytes.
async fn send(
    net: &Net,
    observer: &impl SendObserver,
    connection: &Connection,
) -> io::Result<usize> {
    let is_large = connection.held_bytes.get() >= limits::ZERO_COPY_FROM_BYTES;
    if is_large && zero_copy::is_wanted(net, connection) {
        let sent = match connection.tls.get() {
            Some((tls, _)) => send_encrypted(net, connection, tls).await?,
            None => {
                let message =
                    zero_copy::Message::new(pieces(&connection.queue.borrow(), &net.pool.borrow()));
                zero_copy::send(net, connection, message).await?
            }
        };
        if let Some(count) = sent {
            return Ok(count);
        }
    }
    poll_fn(|context| gather(net, observer, connection, context)).await
}

/// Encrypts the front of the queue into a buffer of the pool, and sends that without a copy. None
/// if little is queued, or if memory is short.
async fn send_encrypted(
    net: &Net,
    connection: &Connection,
    tls: &RefCell<Encrypted>,
) -> io::Result<Option<usize>> {
    let (buffer, sealed) = {
        let (queue, mut pool) = (connection.queue.borrow(), net.pool.borrow_mut());
        let mut bytes = 0;
        each_piece(&queue, &pool, |(_, piece)| bytes += piece.len());
        let is_large = bytes >= limits::ZERO_COPY_FROM_BYTES;
        let Some(buffer) = is_large
            .then(|| pool.take_for_peer(bytes.min(ENCRYPTED_BYTES)))
            .flatten()
        else {
            return Ok(None);
        };
        let sealed = pool.fill(buffer, |pool, to| {
            with_slices(&queue, pool, |it| tls.borrow_mut().seal_into(it, to))
        });
        (buffer, sealed)
    };
    let sent = match sealed {
        Ok((taken, len)) => zero_copy::send_all(net, connection, buffer, len)
            .await
            .map(|()| Some(taken)),
        Err(error) => Err(error),
    };
    net.pool.borrow_mut().release(buffer);
    net.balance_memory();
    sent
}

/// Sends with a plain `sendmsg`, once the socket has room.
fn gather(
    net: &Net,
    observer: &impl SendObserver,
    connection: &Connection,
    context: &Context<'_>,
) -> Poll<io::Result<usize>> {
    if connection.is_dead() {
        return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
    }
    let began = Stopwatch::start();
    let pool = net.pool.borrow();
    let queue = connection.queue.borrow();
    let sent = with_slices(&queue, &pool, |it| connection.poll_write(context, it));
    observer.socket_written(connection, began);
    sent
}

/// Advances the queue by `count` sent bytes and releases the buffers of completed frames.
fn advance(net: &Net, observer: &impl SendObserver, connection: &Connection, count: usize) {
    let mut left = count;
    let mut has_freed = false;
    while left > 0 {
        let mut queue = connection.queue.borrow_mut();
        let front = queue.front_mut().expect("no more leaves than was queued");
        let step = left.min(front.total - front.sent);
        front.sent += step;
        left -= step;
        if front.sent < front.total {
            break;
        }
        connection.uncount(front);
        has_freed |= !front.parts.is_empty();
        let completed = finish(front, &mut net.pool.borrow_mut());
        queue.pop_front();
        drop(queue);
        if let Some((recipient, bytes)) = completed {
            observer.payload_sent(connection.id, recipient, bytes);
        }
    }
    connection.progress.notify();
    if has_freed {
        net.balance_memory();
    }
}

#[cfg(test)]
#[path = "connection_tests.rs"]
mod tests;
