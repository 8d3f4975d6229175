//! One client's connection: reads its requests, and writes their answers in the same order.
//!
//! The batches of a Produce request go to their cores as soon as it is read, so that many are under
//! way. Any other request begins once those before it are answered, and no later one overtakes it.
//!
//! A request takes its memory before it is read, and an answer keeps its own until it has left. A
//! slow client may lose its connection when others wait for that memory. Bad input ends only this
//! connection. Read `requests.rs` next.

use crate::caller::{Asked, Caller};
use crate::fields::Reader;
use crate::limits::{
    CONNECTION_BYTES, CONNECTION_REQUESTS, DECODED_PER_BYTE, IDLE_TIME, LOGIN_TIME, PRODUCE_BYTES,
    REQUEST_BYTES, SMALL_BYTES, STALL_TIME,
};
use crate::port::{Memory, Worker};
use crate::requests::{self, Answer, Close, login, produce};
use crate::throttle::Kind;
use bytes::Bytes;
use futures_lite::future::or;
use kafka_protocol::messages::{ApiKey, RequestHeader};
use kafka_protocol::protocol::Decodable;

use millrace_node::admin::secured::Secured;
use millrace_node::security::{Need, Pass, Source};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

/// Requests other than Produce that may wait in one connection.
const OTHER_REQUESTS: u32 = 8;

/// A request whose answer is still to come. It may have none.
type Pending = Pin<Box<dyn Future<Output = Result<Option<Answer>, Close>> + Send>>;

struct Counted(Arc<Worker>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0
            .shared
            .board
            .kafka()
            .connections
            .fetch_sub(1, Relaxed);
    }
}

pub async fn serve(
    worker: Arc<Worker>,
    socket: std::net::TcpStream,
    (address, source): (SocketAddr, Source),
    _seat: OwnedSemaphorePermit,
) {
    let shared = worker.shared.clone();
    shared.board.kafka().connections.fetch_add(1, Relaxed);
    let _counted = Counted(worker.clone());
    let mut leaders = shared.leaders.subscribe();
    let closing = async {
        let _ = leaders.wait_for(|it| !it.is_of_use).await.is_ok();
        Err(Close::Quietly)
    };
    if let Err(Close::Because(why)) = or(converse(worker, socket, address, source), closing).await
        && shared.may_log(Kind::Closed, &why)
    {
        tracing::warn!(%address, "closed the connection of a Kafka client: {why}");
    }
}

async fn converse(
    worker: Arc<Worker>,
    socket: std::net::TcpStream,
    address: SocketAddr,
    source: Source,
) -> Result<(), Close> {
    socket.set_nodelay(true)?;
    let (security, session) = (
        worker.shared.board.security().clone(),
        Arc::new(OnceLock::new()),
    );
    let socket = Secured::new(
        TcpStream::from_std(socket)?,
        security.clone(),
        session.clone(),
    );
    let (from, to) = tokio::io::split(socket);
    let (mut from, login_by) = (BufReader::new(from), Instant::now() + LOGIN_TIME);
    // The first read makes the handshake, if there is one.
    let may_be_silent = Pass::new(source, None, false).peek(&security, Need::Any);
    let first_time = if may_be_silent { IDLE_TIME } else { LOGIN_TIME };
    timeout(first_time, from.fill_buf()).await??;
    if session.get().is_none() && security.requires_tls(source) {
        return Err(Close::because(
            "this node requires TLS; fix: set security.protocol=SASL_SSL and sasl.mechanism=PLAIN, \
             with a token as the password, and trust the cluster's ca.pem",
        ));
    }
    let (queue, pending) = mpsc::channel(CONNECTION_REQUESTS);
    let pass = Pass::new(source, session.get(), false);
    let reading = Reading {
        caller: Arc::new(Caller::new(worker.clone(), address, pass)),
        from,
        login_by,
        queue,
        bytes: Arc::new(Semaphore::new(CONNECTION_BYTES)),
        others: Arc::new(Semaphore::new(OTHER_REQUESTS as usize)),
    };
    or(
        reading.run(),
        write_answers(&worker.shared.memory, to, pending),
    )
    .await
}

/// Awaits one read or write. It is given up if it stalls while its memory `is_wanted`.
async fn unless_stalled<T>(
    step: impl Future<Output = std::io::Result<T>>,
    is_wanted: impl Fn() -> bool,
) -> Result<T, Close> {
    let mut step = std::pin::pin!(step);
    loop {
        match timeout(STALL_TIME, &mut step).await {
            Ok(done) => return Ok(done?),
            Err(_) if is_wanted() => return Err(Close::too_slow()),
            Err(_) => {}
        }
    }
}

async fn write_answers(
    memory: &Memory,
    mut to: WriteHalf<Secured>,
    mut queue: mpsc::Receiver<Pending>,
) -> Result<(), Close> {
    while let Some(pending) = queue.recv().await {
        let Some(mut answer) = pending.await? else {
            continue;
        };
        let (room, len) = (
            memory.for_answer(answer.bytes.len()),
            answer.bytes.len() as u64,
        );
        if answer.room.is_none() && len > SMALL_BYTES as u64 {
            answer.room = Some(room.take(len).await);
        }
        let (holds_memory, rooms) = (
            answer.room.is_some(),
            [&memory.short_answers, &memory.long_answers],
        );
        let is_wanted = || holds_memory && rooms.iter().any(|it| it.is_wanted());
        let writing = async {
            let mut rest = &answer.bytes[..];
            while !rest.is_empty() {
                unless_stalled(to.write_buf(&mut rest), is_wanted).await?;
            }
            unless_stalled(to.flush(), is_wanted).await
        };
        let displaced = async {
            timeout(IDLE_TIME, room.displaces(len)).await?;
            Err(Close::too_slow())
        };
        or(writing, displaced).await?;
        answer.then?;
    }
    Ok(())
}

struct Reading {
    caller: Arc<Caller>,
    from: BufReader<ReadHalf<Secured>>,
    /// The end of the connection, if the caller has no rights then.
    login_by: Instant,
    queue: mpsc::Sender<Pending>,
    /// The bytes that further requests may have.
    bytes: Arc<Semaphore>,
    /// Each unanswered request other than Produce holds one.
    others: Arc<Semaphore>,
}

/// The memory of one request.
pub struct Reserved {
    pub of_port: Arc<OwnedSemaphorePermit>,
    _of_connection: OwnedSemaphorePermit,
    /// How much it is, if the request is large.
    large_bytes: Option<u64>,
}

impl Reading {
    async fn run(mut self) -> Result<(), Close> {
        loop {
            let (mut frame, reserved) = self.frame().await?;
            let mut start = Reader(&frame);
            let (number, version) = start.i16().zip(start.i16()).ok_or(Close::malformed())?;
            let correlation = start.i32().ok_or(Close::malformed())?;
            let key = match requests::offered(number, version) {
                Some(key) => key,
                None if number == ApiKey::ApiVersions as i16 => {
                    self.answer(login::other_version(correlation)?).await?;
                    continue;
                }
                None => return Err(Close::not_offered(number, version)),
            };
            let header = RequestHeader::decode(&mut frame, key.request_header_version(version));
            let asked = Asked {
                caller: self.caller.clone(),
                version,
                client_id: header
                    .map_err(|_| Close::malformed())?
                    .client_id
                    .unwrap_or_default(),
            };
            let head = requests::Head {
                key,
                version,
                correlation,
            };
            match key {
                ApiKey::ApiVersions => self.answer(head.answer(&login::versions())?).await?,
                ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => {
                    drop(reserved);
                    self.log_in(&asked, head, frame).await?;
                }
                _ => self.begin(asked, head, frame, reserved).await?,
            }
        }
    }

    async fn begin(
        &mut self,
        asked: Asked,
        head: requests::Head,
        body: Bytes,
        reserved: Reserved,
    ) -> Result<(), Close> {
        self.caller.check(Need::Any).map_err(|_| {
            Close::because(
                "it has no valid token; fix: set security.protocol=SASL_SSL and \
                 sasl.mechanism=PLAIN, with a token as the password",
            )
        })?;
        if head.key == ApiKey::Produce {
            drop(self.others.acquire_many(OTHER_REQUESTS).await);
            let begun = produce::begin(asked, body, &reserved.of_port).await?;
            return self
                .push(async move {
                    let _reserved = reserved;
                    begun.finish(head).await
                })
                .await;
        }
        let place = self.others.clone().acquire_owned().await;
        let shared = asked.shared().clone();
        self.push(async move {
            let (_place, reserved) = (place, reserved);
            let displaced = async {
                match reserved.large_bytes {
                    Some(bytes) => shared.memory.large_requests.displaces(bytes).await,
                    None => std::future::pending().await,
                }
                Err(Close::because(
                    "its large request waits, and others need the memory",
                ))
            };
            or(requests::answer(&asked, head, body), displaced)
                .await
                .map(Some)
        })
        .await
    }

    /// A login changes the rights, so it waits for the requests before it.
    async fn log_in(
        &mut self,
        asked: &Asked,
        head: requests::Head,
        body: Bytes,
    ) -> Result<(), Close> {
        drop(self.others.acquire_many(OTHER_REQUESTS).await);
        let mut answer = login::answer(asked, head, body)?;
        if head.key == ApiKey::SaslHandshake && head.version == 0 && answer.then.is_ok() {
            // The next frame is the bare message.
            self.answer(answer).await?;
            answer = login::answer_bare(asked, &self.frame().await?.0)?;
        }
        let is_last = answer.then.is_err();
        self.answer(answer).await?;
        if is_last {
            // The writer ends the connection, once the client has been told why.
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    async fn answer(&mut self, answer: Answer) -> Result<(), Close> {
        self.push(async { Ok(Some(answer)) }).await
    }

    async fn push(
        &mut self,
        pending: impl Future<Output = Result<Option<Answer>, Close>> + Send + 'static,
    ) -> Result<(), Close> {
        self.queue
            .send(Box::pin(pending))
            .await
            .map_err(|_| Close::Quietly)
    }

    /// The length and the kind of the next request, and by when the rest of it must have come.
    async fn start(&mut self, has_rights: bool) -> Result<([u8; 6], Instant), Close> {
        let login_by = self.login_by;
        let deadline = |is_patient| match is_patient {
            true => Instant::now() + IDLE_TIME,
            false => login_by,
        };
        loop {
            let is_busy = self.others.available_permits() < OTHER_REQUESTS as usize;
            let filled = timeout_at(deadline(has_rights || is_busy), self.from.fill_buf()).await;
            // A rebalance may take longer than a connection may be idle.
            if filled.is_ok() || !is_busy {
                filled??;
                break;
            }
        }
        let (mut start, until) = ([0; 6], deadline(has_rights));
        timeout_at(until, self.from.read_exact(&mut start)).await??;
        Ok((start, until))
    }

    /// The next request without its length.
    async fn frame(&mut self) -> Result<(Bytes, Reserved), Close> {
        let has_rights = self.caller.has(Need::Any);
        let (start, until) = self.start(has_rights).await?;
        let mut fields = Reader(&start);
        let (len, key) = fields.i32().zip(fields.i16()).ok_or(Close::malformed())?;
        let is_produce = key == ApiKey::Produce as i16;
        let memory = &self.caller.worker.shared.memory;
        let most = match (has_rights, is_produce) {
            (false, _) => SMALL_BYTES,
            (true, true) => PRODUCE_BYTES.min(memory.large_bytes),
            (true, false) => REQUEST_BYTES,
        };
        let fitting = usize::try_from(len)
            .ok()
            .filter(|it| (2..=most).contains(it));
        let len = fitting.ok_or_else(|| Close::too_long(start, most))?;
        // A translated batch takes about as much again.
        let (room, bytes) = match (len <= SMALL_BYTES, is_produce) {
            (true, _) => (&memory.small_requests, 2 * len as u64),
            (false, true) => (&memory.large_requests, 2 * len as u64),
            (false, false) => (&memory.large_requests, (DECODED_PER_BYTE * len) as u64),
        };
        let own = self
            .bytes
            .clone()
            .acquire_many_owned(len.min(CONNECTION_BYTES) as u32);
        let reserved = Reserved {
            _of_connection: own.await.map_err(|_| Close::Quietly)?,
            of_port: Arc::new(room.take(bytes).await),
            large_bytes: (len > SMALL_BYTES).then_some(bytes),
        };
        let mut frame = Vec::with_capacity(len);
        frame.extend(&start[4..]);
        let mut rest = (&mut self.from).take(len as u64 - 2);
        let receiving = async {
            while frame.len() < len {
                if unless_stalled(rest.read_buf(&mut frame), || room.is_wanted()).await? == 0 {
                    return Err(Close::Quietly);
                }
            }
            Ok(())
        };
        let displaced = async {
            timeout_at(until, room.displaces(bytes)).await?;
            Err(Close::too_slow())
        };
        or(receiving, displaced).await?;
        Ok((frame.into(), reserved))
    }
}
