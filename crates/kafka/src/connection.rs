//! One client's connection: reads its requests, and writes their answers in the same order.
//!
//! The batches of a Produce request go to their cores as soon as it is read, so that many are under
//! way. Any other request is read once the answers before it have left, and no later one is read
//! before its own answer has left. So a request that waits behind another holds no memory.
//!
//! A request books its memory before it is read (`memory.rs`). A slow client may lose its
//! connection when others wait for that memory. Bad input ends only this connection. Read
//! `requests.rs` next.

use crate::caller::{Asked, Caller};
use crate::fields::{Parser, Reader};
use crate::limits::{
    CLIENT_ID_BYTES, CONNECTION_BYTES, CONNECTION_REQUESTS, FETCH_ITEM_BYTES, IDLE_TIME,
    ITEM_BYTES, ITEMS, LOGIN_TIME, OWN_REQUEST_BYTES, PRODUCE_BYTES, REQUEST_BYTES, SMALL_BYTES,
    STALL_TIME, UNPACKED_BYTES,
};
use crate::memory::{Batches, Memory, Unsent};
use crate::port::Worker;
use crate::requests::{self, Answer, Body, Close, Head, login, produce};
use crate::socket::Socket;
use crate::throttle::Kind;
use crate::{lock, produce_request};
use bytes::Bytes;
use futures_lite::future::or;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use millrace_http::own_user::has_left;
use millrace_http::room::Room;
use millrace_node::admin::secured::Secured;
use millrace_node::security::{Need, Pass, Source};
use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use tokio::io::{
    AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadHalf, WriteHalf,
};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The topics and partitions of a Produce request that are booked with its bytes: one of each.
const USUAL_ITEMS: usize = 2;
const GROWTH_UNIT: usize = 16;
/// Tiny records grow about so much in a cluster without compact ones. More is not booked ahead.
const MOST_GROWTH: usize = 4 * GROWTH_UNIT;
/// The shortest topic of a Fetch: no name, no partitions and no tagged fields.
const LEAST_FETCH_ITEM_BYTES: usize = 3;

/// A request whose answer is still to come. It may have none.
type Pending = Pin<Box<dyn Future<Output = Result<Option<Answer>, Close>> + Send>>;

/// A request's place in its connection, until its answer has left.
type Place = OwnedSemaphorePermit;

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
        // The client only reports that it was disconnected.
        let said = format!("at {}: {why}", address.ip());
        shared.board.kafka().note_refusal(said);
    }
}

async fn converse(
    worker: Arc<Worker>,
    socket: std::net::TcpStream,
    address: SocketAddr,
    source: Source,
) -> Result<(), Close> {
    socket.set_nodelay(true)?;
    let local = socket.local_addr()?;
    let (security, session) = (
        worker.shared.board.security().clone(),
        Arc::new(OnceLock::new()),
    );
    let socket = Socket::new(TcpStream::from_std(socket)?);
    let secured = Secured::new(socket.clone(), security.clone(), session.clone());
    let (from, to) = tokio::io::split(secured);
    let mut from = BufReader::with_capacity(OWN_REQUEST_BYTES, from);
    let login_by = Instant::now() + LOGIN_TIME;
    // The first read makes the handshake, if there is one.
    let may_be_silent = Pass::new(source, None, false).peek(&security, Need::Any);
    let first_time = if may_be_silent { IDLE_TIME } else { LOGIN_TIME };
    timeout(first_time, from.fill_buf()).await??;
    if session.get().is_none() && security.requires_tls(source) {
        // It may have been the node's own user, who needs no TLS.
        if has_left(local, address) {
            return Err(Close::Quietly);
        }
        return Err(Close::because(
            "this node requires TLS; fix: set security.protocol=SASL_SSL and sasl.mechanism=PLAIN, \
             with a token as the password, and trust the cluster's ca.pem",
        ));
    }
    let (queue, answers) = mpsc::unbounded_channel();
    let pass = Pass::new(source, session.get(), false);
    let caller = Arc::new(Caller::new(worker.clone(), address, pass));
    let reading = Reading {
        caller: caller.clone(),
        socket,
        from,
        queue,
        bytes: Arc::new(Semaphore::new(CONNECTION_BYTES)),
        places: Arc::new(Semaphore::new(CONNECTION_REQUESTS as usize)),
        growth: GROWTH_UNIT,
    };
    // It also ends a client that neither sends nor reads.
    let lacks_login = async {
        sleep_until(login_by).await;
        // A token can be revoked later.
        while caller.has(Need::Any) {
            sleep(LOGIN_TIME).await;
        }
        Err(Close::Quietly)
    };
    let writing = write_answers(&worker.memory, to, answers);
    or(or(reading.run(), writing), lacks_login).await
}

/// Awaits one read or write. It is given up if it stalls while its memory `is_wanted`.
async fn unless_stalled<T>(
    step: impl Future<Output = io::Result<T>>,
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
    mut queue: mpsc::UnboundedReceiver<(Pending, Place)>,
) -> Result<(), Close> {
    let of_answers = [&memory.short_answers, &memory.long_answers];
    let of_batches = [
        &memory.small_produce,
        &memory.large_produce,
        &memory.heavy_work,
    ];
    while let Some((pending, _place)) = queue.recv().await {
        let Some(Answer { bytes, room, then }) = pending.await? else {
            continue;
        };
        let (len, is_booked) = (bytes.len(), room.is_some());
        let unsent = Unsent::new(bytes);
        let _entry =
            (!is_booked && len > OWN_REQUEST_BYTES).then(|| memory.backlog.enter(&unsent, len));
        let is_wanted = || {
            is_booked && of_answers.iter().any(|it| it.is_wanted())
                || !queue.is_empty() && of_batches.iter().any(|it| it.is_wanted())
        };
        let writing = async {
            let mut sent = 0;
            while sent < len {
                sent += unless_stalled(write_from(&mut to, &unsent, sent), is_wanted).await?;
            }
            unless_stalled(to.flush(), is_wanted).await
        };
        let displaced = async {
            match is_booked {
                true => timeout(IDLE_TIME, memory.for_answer(len).displaces(len as u64)).await?,
                false => timeout(IDLE_TIME, unsent.discarded.notified()).await?,
            }
            Err(Close::too_slow())
        };
        or(writing, displaced).await?;
        then?;
    }
    Ok(())
}

/// One write of what follows `start`. It never ends if the answer is discarded.
async fn write_from(
    to: &mut WriteHalf<Secured>,
    answer: &Unsent,
    start: usize,
) -> io::Result<usize> {
    poll_fn(|context| match &*lock(&answer.bytes) {
        Some(bytes) => Pin::new(&mut *to).poll_write(context, &bytes[start..]),
        None => Poll::Pending,
    })
    .await
}

struct Reading {
    caller: Arc<Caller>,
    socket: Socket,
    from: BufReader<ReadHalf<Secured>>,
    queue: mpsc::UnboundedSender<(Pending, Place)>,
    /// The bytes that further Produce requests may have.
    bytes: Arc<Semaphore>,
    /// A Produce request takes one, and any other request all.
    places: Arc<Semaphore>,
    /// The length of the last Produce request's translation, for each `GROWTH_UNIT` of its own.
    growth: usize,
}

/// A request that has arrived.
struct Frame {
    /// Without the length.
    body: Body,
    /// That length.
    len: usize,
    place: Place,
    of_connection: OwnedSemaphorePermit,
}

/// Takes the rest of the header from the front of a request, and returns the client's id. That is a
/// copy, because a slice would keep the whole request in memory.
fn take_header(bytes: &mut Bytes, head: Head) -> Option<StrBytes> {
    // The key, the version and the correlation come first.
    let mut fixed = Parser::new(bytes.get(8..)?, false);
    let id = str::from_utf8(fixed.string()?.unwrap_or_default()).ok()?;
    let id = id[..id.floor_char_boundary(CLIENT_ID_BYTES)].to_owned();
    let has_tags = head.key.request_header_version(head.version) > 1;
    let mut tags = Parser::new(fixed.from.0, has_tags);
    tags.skip_tags()?;
    *bytes = bytes.slice(bytes.len() - tags.from.0.len()..);
    Some(StrBytes::from_string(id))
}

/// The memory for a Produce request, whose translated batches then take its place. They are likely
/// to grow as the connection's last ones did.
fn for_batches(memory: &Memory, len: usize, growth: usize) -> usize {
    let likely = len * growth.min(MOST_GROWTH) / GROWTH_UNIT;
    likely.min(memory.large_bytes).max(len)
}

/// Where a request books before it is read, and how much. None if the connection's own is enough.
fn booking(memory: &Memory, key: i16, len: usize, growth: usize) -> Option<(&Room, usize)> {
    if key == ApiKey::Produce as i16 {
        Some((
            memory.for_produce(len),
            for_batches(memory, len, growth) + USUAL_ITEMS * ITEM_BYTES,
        ))
    } else if len <= OWN_REQUEST_BYTES {
        None
    } else if key == ApiKey::Fetch as i16 {
        let items = (len / LEAST_FETCH_ITEM_BYTES).min(ITEMS);
        Some((&memory.fetches, len + items * FETCH_ITEM_BYTES))
    } else {
        Some((memory.for_other(len), len))
    }
}

impl Reading {
    async fn run(mut self) -> Result<(), Close> {
        loop {
            let mut frame = self.frame().await?;
            let mut start = Reader(&frame.body.bytes);
            let (number, version) = start.i16().zip(start.i16()).ok_or(Close::malformed())?;
            let correlation = start.i32().ok_or(Close::malformed())?;
            let key = match requests::offered(number, version) {
                Some(key) => key,
                None if number == ApiKey::ApiVersions as i16 => {
                    self.answer(login::other_version(correlation)?, frame.place)?;
                    continue;
                }
                None => return Err(Close::not_offered(number, version)),
            };
            let head = Head {
                key,
                version,
                correlation,
            };
            let asked = Asked {
                caller: self.caller.clone(),
                version,
                client_id: take_header(&mut frame.body.bytes, head).ok_or(Close::malformed())?,
            };
            match key {
                ApiKey::ApiVersions => {
                    self.answer(head.answer(&login::versions())?, frame.place)?
                }
                ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => {
                    Box::pin(self.log_in(&asked, head, frame)).await?;
                }
                ApiKey::Produce => self.produce(asked, head, frame).await?,
                _ => {
                    self.check_login()?;
                    let Frame { body, place, .. } = frame;
                    let answer =
                        async move { requests::answer(&asked, head, body).await.map(Some) };
                    self.push(answer, place)?;
                }
            }
        }
    }

    fn check_login(&self) -> Result<(), Close> {
        self.caller.check(Need::Any).map_err(|_| {
            Close::because(
                "it has no valid token; fix: set security.protocol=SASL_SSL and \
                 sasl.mechanism=PLAIN, with a token as the password",
            )
        })
    }

    async fn produce(&mut self, asked: Asked, head: Head, frame: Frame) -> Result<(), Close> {
        self.check_login()?;
        let (worker, Body { bytes, room }) = (&self.caller.worker, frame.body);
        let (memory, len) = (&worker.memory, frame.len);
        if len > OWN_REQUEST_BYTES {
            worker.await_turn().await;
        }
        let items = produce_request::items(&bytes, head.version).ok_or(Close::malformed())?;
        let of_items = match (items.saturating_sub(USUAL_ITEMS) * ITEM_BYTES) as u64 {
            0 => None,
            more => match memory.for_produce(len).try_take(more) {
                None if len <= SMALL_BYTES => Some(memory.large_produce.take(more).await),
                None => Some(memory.heavy_work.take(more).await),
                taken => taken,
            },
        };
        let of_request = match memory.for_produce(len).try_take(len as u64) {
            Some(room) => room,
            None => memory.translations.take(len as u64).await,
        };
        let booked = room.expect("every Produce request books");
        let mut batches = Batches::new(booked, for_batches(memory, len, self.growth) + ITEM_BYTES);
        let begun = produce::begin(asked, bytes, &mut batches).await?;
        drop(of_request);
        self.growth = (GROWTH_UNIT * batches.used_bytes()).div_ceil(len);
        let held = (batches, of_items, frame.of_connection);
        let answer = async move {
            let _held = held;
            begun.finish(head).await
        };
        self.push(answer, frame.place)
    }

    async fn log_in(&mut self, asked: &Asked, head: Head, frame: Frame) -> Result<(), Close> {
        let Frame {
            body, mut place, ..
        } = frame;
        asked.worker().await_turn().await;
        let mut answer = login::answer(asked, head, body.bytes)?;
        drop(body.room);
        if head.key == ApiKey::SaslHandshake && head.version == 0 && answer.then.is_ok() {
            // The next frame is the bare message.
            self.answer(answer, place)?;
            let bare = self.frame().await?;
            (answer, place) = (login::answer_bare(asked, &bare.body.bytes)?, bare.place);
        }
        let is_last = answer.then.is_err();
        self.answer(answer, place)?;
        if is_last {
            // The writer ends the connection, once the client has been told why.
            pending::<()>().await;
        }
        Ok(())
    }

    fn answer(&self, answer: Answer, place: Place) -> Result<(), Close> {
        self.push(async { Ok(Some(answer)) }, place)
    }

    fn push(
        &self,
        answer: impl Future<Output = Result<Option<Answer>, Close>> + Send + 'static,
        place: Place,
    ) -> Result<(), Close> {
        let sent = self.queue.send((Box::pin(answer), place));
        sent.map_err(|_| Close::Quietly)
    }

    /// The length and the kind of the next request.
    async fn start(&mut self) -> Result<[u8; 6], Close> {
        loop {
            let is_busy = self.places.available_permits() == 0;
            let filled = timeout(IDLE_TIME, self.from.fill_buf()).await;
            // A rebalance may take longer than a connection may be idle.
            if filled.is_ok() || !is_busy {
                filled??;
                break;
            }
        }
        let mut start = [0; 6];
        timeout(IDLE_TIME, self.from.read_exact(&mut start)).await??;
        Ok(start)
    }

    async fn frame(&mut self) -> Result<Frame, Close> {
        let start = self.start().await?;
        let mut fields = Reader(&start);
        let (len, key) = fields.i32().zip(fields.i16()).ok_or(Close::malformed())?;
        let is_produce = key == ApiKey::Produce as i16;
        let memory = &self.caller.worker.memory;
        let most = match (self.caller.has(Need::Any), is_produce) {
            (false, _) => SMALL_BYTES,
            (true, true) => memory
                .large_bytes
                .clamp(UNPACKED_BYTES + REQUEST_BYTES, PRODUCE_BYTES),
            (true, false) if is_login(key) => SMALL_BYTES,
            (true, false) => REQUEST_BYTES,
        };
        let fitting = usize::try_from(len)
            .ok()
            .filter(|it| (2..=most).contains(it));
        let len = fitting.ok_or_else(|| Close::too_long(start, most))?;
        let booking = booking(memory, key, len, self.growth);
        let admitted = async {
            let places = if is_produce { 1 } else { CONNECTION_REQUESTS };
            let is_behind = !is_produce && self.places.available_permits() < places as usize;
            let place = self.places.clone().acquire_many_owned(places).await;
            if is_behind {
                // A client that sends many requests at once gets no more turns than any other.
                tokio::task::yield_now().await;
            }
            let own = len.min(CONNECTION_BYTES) as u32;
            let of_connection = self.bytes.clone().acquire_many_owned(own).await;
            let room = match booking {
                Some((room, bytes)) => Some(room.take(bytes as u64).await),
                None => None,
            };
            Some((place.ok()?, of_connection.ok()?, room))
        };
        let abandoned = async {
            // With `acks=0`, a client may leave before its records are read.
            match is_produce {
                true => pending().await,
                false => self.socket.hung_up().await,
            }
            None
        };
        let (place, of_connection, room) = or(admitted, abandoned).await.ok_or(Close::Quietly)?;
        let mut bytes = Vec::with_capacity(len);
        bytes.extend(&start[4..]);
        let mut rest = (&mut self.from).take(len as u64 - 2);
        let is_wanted = || booking.is_some_and(|it| it.0.is_wanted());
        let receiving = async {
            while bytes.len() < len {
                if unless_stalled(rest.read_buf(&mut bytes), is_wanted).await? == 0 {
                    return Err(Close::Quietly);
                }
            }
            Ok(())
        };
        let displaced = async {
            match booking {
                Some((room, bytes)) => timeout(IDLE_TIME, room.displaces(bytes as u64)).await?,
                None => timeout(IDLE_TIME, pending()).await?,
            }
            Err(Close::too_slow())
        };
        or(receiving, displaced).await?;
        let bytes = bytes.into();
        Ok(Frame {
            body: Body { bytes, room },
            len,
            place,
            of_connection,
        })
    }
}

/// A login is decoded without a booking, so it must be small.
fn is_login(key: i16) -> bool {
    key == ApiKey::SaslHandshake as i16 || key == ApiKey::SaslAuthenticate as i16
}
