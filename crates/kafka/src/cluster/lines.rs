//! Connections to cores. Each one carries the requests of many clients, in the order given.
//!
//! A request is sent once. If its connection breaks, its outcome is unknown, and the next request
//! opens another one. A thread has two for each stream and core, so that a full queue of appends
//! holds up no read.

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
use millrace_wire::types::LogId;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use uuid::Uuid;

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
    log: LogId,
    body: Body,
    payload: Bytes,
    waiter: Waiter,
}

type Waiter = (oneshot::Sender<Replied>, Reserved);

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
    pub fn open(address: String, credentials: Credentials, stream: Option<StreamKey>) -> Line {
        let (sender, requests) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            if let Err(error) = carry(address.clone(), &credentials, stream, requests).await {
                tracing::debug!(%error, address, "the Kafka port lost a connection to a core");
            }
        });
        Line(sender)
    }

    /// Queues the request at once.
    pub fn send(&self, log: LogId, body: Body, payload: Bytes, reserved: Reserved) -> Reply {
        let (sender, reply) = oneshot::channel();
        let waiter = (sender, reserved);
        // If the connection has ended, the dropped sender says so.
        let _ = self.0.send(Outgoing {
            log,
            body,
            payload,
            waiter,
        });
        Reply(reply)
    }

    pub async fn ask(&self, log: LogId, body: Body) -> Replied {
        self.send(log, body, Bytes::new(), None).wait().await
    }
}

async fn carry(
    address: String,
    credentials: &Credentials,
    stream: Option<StreamKey>,
    mut requests: mpsc::UnboundedReceiver<Outgoing>,
) -> io::Result<()> {
    let socket = Socket::open(address, credentials).await?;
    let waiting = Mutex::new(BTreeMap::new());
    let sending = async {
        if stream.is_some() {
            let head = Body::from(Use { stream }).encode(0, LogId::default(), 0);
            socket.write_all(&mut [IoSlice::new(&head)]).await?;
        }
        let (mut taken, mut correlation) = (Vec::new(), 0);
        while requests.recv_many(&mut taken, FRAMES_AT_ONCE).await > 0 {
            let mut pieces: Vec<Bytes> = Vec::new();
            for Outgoing {
                log,
                body,
                payload,
                waiter,
            } in taken.drain(..)
            {
                correlation += 1;
                lock(&waiting).insert(correlation, waiter);
                pieces.push(body.encode(correlation, log, payload.len()).into());
                pieces.extend((!payload.is_empty()).then_some(payload));
            }
            let mut slices = Vec::from_iter(pieces.iter().map(|it| IoSlice::new(it)));
            socket.write_all(&mut slices).await?;
        }
        let is_awaited = |(sender, _): &Waiter| !sender.is_closed();
        while lock(&waiting).values().any(is_awaited) {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        Ok(())
    };
    futures_lite::future::or(sending, receive(&socket, &waiting)).await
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
            let Some((sender, _)) = lock(waiting).remove(&correlation) else {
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

type Open = BTreeMap<(Uuid, Arc<str>, Purpose), (Line, Instant)>;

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

    /// Uses the topic's connection to the core at `address`.
    pub fn with(
        &self,
        topic: &Topic,
        address: &Arc<str>,
        purpose: Purpose,
        send: impl FnOnce(&Line) -> Reply,
    ) -> Reply {
        let stream = (!topic.is_default()).then_some(topic.key);
        let connect = || Line::open(address.to_string(), self.credentials.clone(), stream);
        let (mut open, now) = (lock(&self.open), Instant::now());
        let entry = open.entry((topic.id, address.clone(), purpose));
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
