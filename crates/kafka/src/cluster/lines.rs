//! Connections to cores. Each one carries the requests of many clients, in the order given.
//!
//! A request is sent once. If its connection breaks, its outcome is unknown, and the next request
//! opens another one. Appends and reads have connections of their own, so that a full queue of
//! appends holds up no read. Topics are spread over a bounded number of them.

use super::topics::Topic;
use crate::errors::Failed;
use crate::limits::{BUFFERED_LINES, IDLE_LINE_TIME};
use crate::lock;
use bytes::Bytes;
use millrace_client::driver::Credentials;
use millrace_client::driver::frames::Frames;
use millrace_client::driver::socket::Socket;
use millrace_wire::body::{Body, Use};
use millrace_wire::code::Code;
use millrace_wire::streams::StreamKey;
use millrace_wire::types::{LogId, ShardId};
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// A thread's connections to one core for each purpose, beside those of `default`.
const LANES: u64 = 32;
/// The frames of one write.
const FRAMES_AT_ONCE: usize = 256;
/// `Frames` receives a payload of this length into a buffer of its own, and reads no further.
const LONG_PAYLOAD_BYTES: usize = 32 << 10;

thread_local! {
    /// A line that holds one of these keeps the buffers of its last long answers.
    static BUFFERED: Arc<Semaphore> = Arc::new(Semaphore::new(BUFFERED_LINES));
}

/// A body that is no `Error`, and its payload.
pub type Replied = Result<(Body, Bytes), Failed>;

/// Memory that stays reserved until the core has answered, even if the client has gone.
pub type Reserved = Option<Arc<OwnedSemaphorePermit>>;

struct Outgoing {
    stream: Option<StreamKey>,
    log: LogId,
    body: Body,
    payload: Bytes,
    waiter: Waiter,
}

/// With the number of the request's log.
type Waiter = (oneshot::Sender<Replied>, Reserved, ShardId);

/// One connection. It closes once it is dropped and all its requests are answered.
pub struct Line(mpsc::UnboundedSender<Outgoing>);

/// The answer to a request that is under way.
pub struct Reply(oneshot::Receiver<Replied>);

impl Reply {
    pub async fn wait(self) -> Replied {
        self.0.await.unwrap_or(Err(Failed::default()))
    }
}

impl Line {
    pub fn open(address: String, credentials: Credentials) -> Line {
        let (sender, requests) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            if let Err(error) = carry(address.clone(), &credentials, requests).await {
                tracing::debug!(%error, address, "the Kafka port lost a connection to a core");
            }
        });
        Line(sender)
    }

    /// Queues the request at once. All requests of a line name a stream, or none does.
    pub fn send(
        &self,
        (stream, log): (Option<StreamKey>, LogId),
        body: Body,
        payload: Bytes,
        reserved: Reserved,
    ) -> Reply {
        let (sender, reply) = oneshot::channel();
        let waiter = (sender, reserved, log.shard);
        // If the connection has ended, the dropped sender says so.
        let _ = self.0.send(Outgoing {
            stream,
            log,
            body,
            payload,
            waiter,
        });
        Reply(reply)
    }

    pub async fn ask(&self, log: LogId, body: Body) -> Replied {
        self.send((None, log), body, Bytes::new(), None)
            .wait()
            .await
    }
}

async fn carry(
    address: String,
    credentials: &Credentials,
    mut requests: mpsc::UnboundedReceiver<Outgoing>,
) -> io::Result<()> {
    let socket = Socket::open(address, credentials).await?;
    let waiting = Mutex::new(BTreeMap::new());
    let sending = async {
        let (mut taken, mut correlation, mut named) = (Vec::new(), 0, Named::default());
        while requests.recv_many(&mut taken, FRAMES_AT_ONCE).await > 0 {
            let mut pieces: Vec<Bytes> = Vec::new();
            for Outgoing {
                stream,
                log,
                body,
                payload,
                waiter,
            } in taken.drain(..)
            {
                let is_busy = || lock(&waiting).values().any(|it: &Waiter| it.2 == log.shard);
                if !named.may_ask(stream, log.shard, is_busy) {
                    continue;
                }
                pieces.extend(named.change_to(stream));
                correlation += 1;
                lock(&waiting).insert(correlation, waiter);
                pieces.push(body.encode(correlation, log, payload.len()).into());
                pieces.extend((!payload.is_empty()).then_some(payload));
            }
            let mut slices = Vec::from_iter(pieces.iter().map(|it| IoSlice::new(it)));
            socket.write_all(&mut slices).await?;
        }
        let is_awaited = |(sender, ..): &Waiter| !sender.is_closed();
        while lock(&waiting).values().any(is_awaited) {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        Ok(())
    };
    futures_lite::future::or(sending, receive(&socket, &waiting)).await
}

/// The streams that one connection has named.
#[derive(Default)]
struct Named {
    last: Option<StreamKey>,
    of_logs: BTreeMap<ShardId, u64>,
}

impl Named {
    /// False while a request of the log's earlier stream is open. The log would take it for one of
    /// the next stream. Kafka's clients repeat a request that is dropped.
    fn may_ask(
        &mut self,
        stream: Option<StreamKey>,
        log: ShardId,
        is_busy: impl Fn() -> bool,
    ) -> bool {
        let Some(key) = stream else { return true };
        let known = self.of_logs.entry(log).or_insert(key.id);
        if *known != key.id && !is_busy() {
            *known = key.id;
        }
        *known == key.id
    }

    /// The frame that names the stream, unless it was the last one.
    fn change_to(&mut self, stream: Option<StreamKey>) -> Option<Bytes> {
        let is_other = std::mem::replace(&mut self.last, stream) != stream;
        is_other.then(|| {
            Body::from(Use { stream })
                .encode(0, LogId::default(), 0)
                .into()
        })
    }
}

async fn receive(socket: &Socket, waiting: &Mutex<BTreeMap<u64, Waiter>>) -> io::Result<()> {
    let (mut frames, mut keeps_buffers) = (Frames::default(), None);
    loop {
        match socket.read(frames.room()).await? {
            Some(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => frames.received(count.unwrap_or(0)),
        }
        while let Some((correlation, body, payload)) =
            frames.next_frame().map_err(io::Error::other)?
        {
            if payload.is_empty() {
                // `Frames` has freed them.
                keeps_buffers = None;
            } else if payload.len() >= LONG_PAYLOAD_BYTES && keeps_buffers.is_none() {
                keeps_buffers = BUFFERED.with(|it| it.clone().try_acquire_owned().ok());
                if keeps_buffers.is_none() {
                    frames = Frames::default();
                }
            }
            let Some((sender, ..)) = lock(waiting).remove(&correlation) else {
                continue;
            };
            let _ = sender.send(match body {
                Body::Error(error) => Err(Failed {
                    code: Code::from_number(error.code),
                    details: [error.detail, error.detail_two],
                }),
                body => Ok((body, payload)),
            });
        }
    }
}

/// What a connection is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    Appends,
    Reads,
}

/// A lane, a core and a purpose. `default` has no lane.
type Open = BTreeMap<(Option<u64>, Arc<str>, Purpose), (Line, Instant)>;

/// The connections of one thread.
pub struct Lines {
    credentials: Credentials,
    open: Mutex<Open>,
}

impl Lines {
    pub fn new(credentials: Credentials) -> Lines {
        let open = Mutex::default();
        Lines { credentials, open }
    }

    /// Uses the topic's connection to the core at `address`. Others use it too if `is_shared`.
    pub fn with(
        &self,
        topic: &Topic,
        address: &Arc<str>,
        (purpose, is_shared): (Purpose, bool),
        send: impl FnOnce(&Line) -> Reply,
    ) -> Reply {
        let id = topic.key.id;
        let lane = (!topic.is_default()).then_some(if is_shared { id % LANES } else { id });
        let connect = || Line::open(address.to_string(), self.credentials.clone());
        let (mut open, now) = (lock(&self.open), Instant::now());
        let entry = open.entry((lane, address.clone(), purpose));
        let (line, used_at) = entry.or_insert_with(|| (connect(), now));
        if line.0.is_closed() {
            *line = connect();
        }
        *used_at = now;
        send(line)
    }

    pub fn close_idle(&self) {
        lock(&self.open).retain(|_, (_, used_at)| used_at.elapsed() < IDLE_LINE_TIME);
    }
}
