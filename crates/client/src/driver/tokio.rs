//! The client driver: it runs a session on the tasks and sockets of tokio.
//!
//! Each connection has a reading and a writing task, and each session has a timer task. They share
//! the session under a lock that is never held across an await. Connect inside a runtime with I/O
//! and time enabled. `producing.rs` and `reading.rs` make all decisions.

use super::addresses::{Addresses, seeds};
use super::cursors::{Held, checked_name};
use super::error::Error;
use super::failures::{FailedBatch, Failures};
use super::frames::{Frames, READ_BYTES};
use super::setup::{Clock, check_update, messages, wall_clock_us};
use super::socket::Socket;
use super::{Ack, Credentials, Expect, Message, ProducerConfig, ReaderConfig, ReaderStream};
use crate::{
    Action, Ends, Event, Failure, NewRecord, Next, Producing, Reading, RecordBatch, Session, Start,
};
use bytes::Bytes;
use millrace_wire::body::MetadataOk;
use millrace_wire::types::{ConnectionId, Epoch, Offset, ShardId, Time};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::Future;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;

/// Shortest time between two calls of `Session::receiving`.
const RECEIVING_EVERY: Duration = Duration::from_millis(50);
/// Most frames that share one write.
const FRAMES_AT_ONCE: usize = 64;

type Outcome = Result<Ack, Arc<FailedBatch>>;
type Token = oneshot::Sender<Outcome>;
type Outgoing = (Vec<u8>, Bytes);

/// What the driver needs from a session beyond `Session`: delivering outcomes after each event.
pub(super) trait Machine: Session + Send + 'static {
    /// Delivers the outcomes, and reports the failures that no `Pending` waits for.
    fn settle(&mut self, _: &mut Failures) {}
    /// Times out the records that wait for their outcome.
    fn give_up(&mut self) {}
    /// Whether no record waits for its outcome.
    fn is_idle(&self) -> bool;
}

impl Machine for Reading {
    fn is_idle(&self) -> bool {
        true
    }
}

impl Machine for Producing<Token> {
    fn settle(&mut self, failures: &mut Failures) {
        let mut unseen: Vec<(Failure, usize)> = Vec::new();
        while let Some(mut done) = self.poll_done() {
            let outcome = done.outcome.map_err(|failure| {
                failures.first.get_or_insert_with(|| failure.clone());
                let records = done.tokens.len();
                done.tokens.retain(|token| !token.is_closed());
                let dropped = records - done.tokens.len();
                match unseen.iter_mut().find(|(same, _)| *same == failure) {
                    Some((_, count)) => *count += dropped,
                    None => unseen.push((failure.clone(), dropped)),
                }
                FailedBatch::new(failure, done.tokens.len(), &failures.handler)
            });
            for (token, number) in done.tokens.into_iter().zip(0..) {
                // The send fails only if the application dropped its `Pending`.
                let _ = token.send(outcome.clone().map(|batch| Ack {
                    shard: done.shard,
                    offset: Offset(batch.0 + number),
                    batch,
                }));
            }
        }
        for (failure, count) in unseen.into_iter().filter(|(_, count)| *count > 0) {
            failures.handler.report(&failure, count);
        }
    }

    fn give_up(&mut self) {
        self.time_out();
    }

    fn is_idle(&self) -> bool {
        self.held_bytes() == 0
    }
}

struct Link {
    out: mpsc::UnboundedSender<Outgoing>,
    tasks: Vec<AbortHandle>,
}

struct Core<S> {
    session: S,
    links: BTreeMap<ConnectionId, Link>,
    /// The deadline that the timer task sleeps until.
    timer_at: Option<Time>,
    failures: Failures,
    /// The application dropped its last handle. The session ends once no outcome is pending.
    dropped: bool,
    closed: bool,
}

pub(super) struct Engine<S> {
    core: Mutex<Core<S>>,
    /// Signals that the session has handled an event.
    changed: Notify,
    /// Signals that the next deadline may be earlier, or that the session has ended.
    timer: Notify,
    clock: Clock,
    /// The addresses that the application gave.
    seeds: String,
    credentials: Credentials,
    /// Where tasks run. The blocking client calls from threads outside this runtime.
    runtime: Handle,
    /// See [`Reader::take_turns`].
    turns: OnceLock<Arc<Semaphore>>,
}

/// Ends a session that never got to know its cluster.
struct Starting<S: Machine>(Option<Arc<Engine<S>>>);

impl<S: Machine> Drop for Starting<S> {
    fn drop(&mut self) {
        self.0.iter().for_each(|engine| engine.close());
    }
}

/// Ends a session when its runtime drops the timer task, so that no record vanishes unreported.
struct Running<S: Machine>(Arc<Engine<S>>);

impl<S: Machine> Drop for Running<S> {
    fn drop(&mut self) {
        let mut core = self.0.lock();
        self.0.shut(&mut core);
        core.settle();
        self.0.changed.notify_waiters();
    }
}

impl<S: Machine> Engine<S> {
    /// Starts the session and waits until it knows the cluster.
    pub(super) async fn start(
        session: S,
        seeds: &str,
        timeout: Duration,
        credentials: &Credentials,
    ) -> Result<Arc<Engine<S>>, Error> {
        let core = Core {
            session,
            links: BTreeMap::new(),
            timer_at: None,
            failures: Failures::default(),
            dropped: false,
            closed: false,
        };
        let engine = Arc::new(Engine {
            core: Mutex::new(core),
            changed: Notify::new(),
            timer: Notify::new(),
            clock: Clock::new(),
            seeds: seeds.to_owned(),
            credentials: credentials.clone(),
            runtime: Handle::current(),
            turns: OnceLock::new(),
        });
        // The caller may give up while this waits.
        let mut starting = Starting(Some(Arc::clone(&engine)));
        engine.event(Event::Tick);
        let running = Running(Arc::clone(&engine));
        tokio::spawn(async move {
            Arc::clone(&running.0).keep_time().await;
            drop(running);
        });
        let known = engine.until(|core| {
            if let Some(failure) = core.session.fatal() {
                return Some(Err(Error::Failed(failure.clone())));
            }
            core.session.cluster().map(|_| Ok(()))
        });
        let known = tokio::time::timeout(timeout, known).await;
        let known = known.unwrap_or_else(|_| {
            Err(Error::NoNode {
                seeds: seeds.to_owned(),
                waited_ms: timeout.as_millis(),
                problem: engine.lock().session.problem().to_owned(),
            })
        });
        known?;
        starting.0 = None;
        Ok(engine)
    }

    fn lock(&self) -> MutexGuard<'_, Core<S>> {
        // `drop` takes the lock too, and a second panic there would abort the process.
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls into the session, and carries out what follows.
    pub(super) fn call<V>(self: &Arc<Self>, call: impl FnOnce(&mut S, Time) -> V) -> V {
        let mut core = self.lock();
        let value = call(&mut core.session, self.clock.now());
        self.act(&mut core);
        value
    }

    /// Ends the session and its connections.
    pub(super) fn close(&self) {
        self.shut(&mut self.lock());
    }

    pub(super) fn cluster(&self) -> MetadataOk {
        let cluster = self.lock().session.cluster().cloned();
        cluster.expect("connect waits for it")
    }

    /// Waits until `there` returns a value. Calls it after every event.
    async fn until<V>(&self, mut there: impl FnMut(&mut Core<S>) -> Option<V>) -> V {
        // Most calls need not wait.
        if let Some(value) = there(&mut self.lock()) {
            return value;
        }
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            // Register before checking, so that an event right after the check is not missed.
            changed.as_mut().enable();
            if let Some(value) = there(&mut self.lock()) {
                return value;
            }
            changed.await;
        }
    }

    fn event(self: &Arc<Self>, event: Event) {
        let mut core = self.lock();
        if !core.closed {
            core.session.handle(self.clock.now(), event);
            self.act(&mut core);
        }
    }

    /// Executes the session's actions. Call it after every call into the session.
    fn act(self: &Arc<Self>, core: &mut Core<S>) {
        self.act_quietly(core);
        self.changed.notify_waiters();
    }

    /// Like `act`, but wakes no other caller. A reader has none.
    fn act_quietly(self: &Arc<Self>, core: &mut Core<S>) {
        while let Some(action) = core.session.poll_action() {
            match action {
                Action::Connect {
                    connection,
                    address,
                } => {
                    let (out, queue) = mpsc::unbounded_channel();
                    let carry = Arc::clone(self).carry(connection, address, queue);
                    let tasks = vec![self.runtime.spawn(carry).abort_handle()];
                    core.links.insert(connection, Link { out, tasks });
                }
                Action::Send {
                    connection,
                    head,
                    payload,
                } => {
                    if let Some(link) = core.links.get(&connection) {
                        // If the writer task has exited, it has reported the lost connection.
                        let _ = link.out.send((head, payload));
                    }
                }
                Action::Close(connection) => core.close(connection),
            }
        }
        core.settle();
        if core.dropped && core.session.is_idle() {
            self.shut(core);
        }
        let at = core.session.poll_timeout();
        if at.is_some_and(|at| core.timer_at.is_none_or(|before| at < before)) {
            core.timer_at = at;
            self.timer.notify_one();
        }
    }

    fn shut(&self, core: &mut Core<S>) {
        core.closed = true;
        let all: Vec<ConnectionId> = core.links.keys().copied().collect();
        all.into_iter()
            .for_each(|connection| core.close(connection));
        self.timer.notify_one();
    }

    async fn keep_time(self: Arc<Self>) {
        loop {
            let at = {
                let mut core = self.lock();
                let now = self.clock.now();
                if !core.closed && core.session.poll_timeout().is_some_and(|at| at <= now) {
                    core.session.handle(now, Event::Tick);
                    self.act(&mut core);
                }
                if core.closed {
                    return;
                }
                core.timer_at = core.session.poll_timeout();
                core.timer_at
            };
            let nearer = self.timer.notified();
            match at.map(|at| self.clock.instant(at)) {
                None => nearer.await,
                Some(at) => {
                    let left = at.saturating_duration_since(Instant::now());
                    // After a wake-up or a timeout alike, the loop rechecks the deadline.
                    let _ = tokio::time::timeout(left, nearer).await;
                }
            }
        }
    }

    /// A connection's writer task: connects, starts the reader task, then writes queued frames.
    async fn carry(
        self: Arc<Self>,
        connection: ConnectionId,
        address: String,
        mut queue: mpsc::UnboundedReceiver<Outgoing>,
    ) {
        let socket = match Socket::open(address, &self.credentials).await {
            Ok(socket) => Arc::new(socket),
            Err(error) => return self.event(Event::Lost(connection, error.to_string())),
        };
        {
            let mut core = self.lock();
            let Some(link) = core.links.get_mut(&connection) else {
                return;
            };
            let listen = Arc::clone(&self).listen(connection, socket.clone());
            link.tasks.push(tokio::spawn(listen).abort_handle());
        }
        self.event(Event::Connected(connection));
        let mut frames = Vec::new();
        while queue.recv_many(&mut frames, FRAMES_AT_ONCE).await > 0 {
            let pieces = frames
                .iter()
                .flat_map(|(head, payload)| [head, &payload[..]]);
            let pieces = pieces.filter(|piece| !piece.is_empty());
            let mut pieces: Vec<_> = pieces.map(IoSlice::new).collect();
            if let Err(error) = socket.write_all(&mut pieces).await {
                return self.end(connection, &error.to_string());
            }
            frames.clear();
        }
    }

    async fn listen(self: Arc<Self>, connection: ConnectionId, socket: Arc<Socket>) {
        let (mut frames, mut bytes) = (Frames::default(), vec![0; READ_BYTES]);
        let mut told_at = Instant::now();
        let why = loop {
            if frames.lacks_turn() {
                frames.turn = self.turn(connection).await;
            } else {
                match socket.read(&mut bytes).await {
                    Ok(Some(0)) => break "the other side closed it".to_owned(),
                    Ok(count) => frames.feed(&bytes[..count.unwrap_or(0)]),
                    Err(error) => break error.to_string(),
                }
            }
            frames.takes_turns = self.turns.get().is_some();
            let mut has_frame = false;
            let tell = |event| {
                has_frame = true;
                self.event(event);
            };
            if let Err(what) = frames.deliver(connection, tell) {
                break what.to_owned();
            }
            if !has_frame && told_at.elapsed() >= RECEIVING_EVERY {
                told_at = Instant::now();
                self.receiving(connection);
            }
        };
        self.end(connection, &why);
    }

    /// Waits for a turn. To the session, that looks like a slow line and not like a silent node.
    async fn turn(self: &Arc<Self>, connection: ConnectionId) -> Option<OwnedSemaphorePermit> {
        let mut turn = std::pin::pin!(self.turns.get()?.clone().acquire_owned());
        loop {
            match tokio::time::timeout(4 * RECEIVING_EVERY, &mut turn).await {
                Ok(turn) => return Some(turn.expect("the turns are never closed")),
                Err(_) => self.receiving(connection),
            }
        }
    }

    fn receiving(self: &Arc<Self>, connection: ConnectionId) {
        let mut core = self.lock();
        if !core.closed {
            core.session.receiving(self.clock.now(), connection);
            self.act(&mut core);
        }
    }

    fn end(self: &Arc<Self>, connection: ConnectionId, why: &str) {
        self.event(Event::Lost(connection, why.to_owned()));
        self.lock().close(connection);
    }
}

impl<S: Machine> Core<S> {
    fn settle(&mut self) {
        if self.closed {
            self.session.give_up();
        }
        self.session.settle(&mut self.failures);
    }

    fn close(&mut self, connection: ConnectionId) {
        if let Some(link) = self.links.remove(&connection) {
            link.tasks.iter().for_each(AbortHandle::abort);
        }
    }
}

/// The future outcome of one record. It resolves within the producer's timeout, unless a slow line
/// is still moving. Dropping it does not cancel the append, and a failure then goes to
/// [`ProducerConfig::on_failure`].
pub struct Pending(oneshot::Receiver<Outcome>);

impl fmt::Debug for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pending").finish_non_exhaustive()
    }
}

impl Future for Pending {
    type Output = Result<Ack, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|sent| match sent {
            Ok(outcome) => outcome.map_err(|failed| failed.take_error()),
            // Only a panic drops a sender.
            Err(_) => Err(Failure::Unknown.into()),
        })
    }
}

/// Appends records, on tokio.
///
/// The records of a shard reach the log in the order of `send`, each once. Clones are cheap, and
/// share connections, batches and limits. After the last clone is dropped, the producer runs in the
/// background until every record has its outcome. If the runtime shuts down first, the other
/// records fail. So end with [`finish`](Producer::finish), which waits for the outcomes.
#[derive(Clone)]
#[doc(alias("Client", "Publisher"))]
pub struct Producer {
    engine: Arc<Engine<Producing<Token>>>,
    _closer: Arc<Closer>,
}

/// Closes a producer's session when its last clone is dropped.
struct Closer(Arc<Engine<Producing<Token>>>);

impl Producer {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`.
    pub async fn connect<A>(
        addresses: impl Addresses<A>,
        config: &ProducerConfig,
    ) -> Result<Producer, Error> {
        let seeds = seeds(addresses)?;
        let names = seeds.join(", ");
        let mut session = Producing::new(seeds, config.options()?);
        if config.is_eager {
            session = session.eager();
        }
        let engine =
            Engine::start(session, &names, config.connect_timeout, &config.credentials).await?;
        if let Some(handler) = &config.on_failure {
            engine.lock().failures.handler = handler.clone();
        }
        let _closer = Arc::new(Closer(Arc::clone(&engine)));
        Ok(Producer { engine, _closer })
    }

    /// The cluster's metadata.
    pub fn cluster(&self) -> MetadataOk {
        self.engine.cluster()
    }

    /// Adds a record to its batch. Waits while the producer's buffer (`max_held_bytes`) is full. An
    /// error means that the record was not sent. Await the [`Pending`] for the record's [`Ack`].
    pub async fn send(&self, record: NewRecord) -> Result<Pending, Error> {
        self.give(record.encoded_len(), |session, now, token| {
            session.push(now, &record, token)
        })
        .await
    }

    /// Changes the labels of the earlier record that has the same key and time as `labels`. An
    /// empty label value removes that label. Waits and fails like [`Producer::send`].
    pub async fn update(&self, labels: NewRecord) -> Result<Pending, Error> {
        check_update(&labels)?;
        self.give(labels.encoded_len(), |session, now, token| {
            session.push_update(now, &labels, token)
        })
        .await
    }

    /// Starts a transaction on a shard.
    pub fn transaction(&self, shard: u16) -> Transaction<'_> {
        Transaction {
            producer: self,
            shard: ShardId(shard),
            records: Vec::new(),
        }
    }

    /// Calls `push` once there is room for `bytes`.
    async fn give(
        &self,
        bytes: usize,
        push: impl Fn(&mut Producing<Token>, Time, Token) -> Result<(), Failure>,
    ) -> Result<Pending, Error> {
        let (token, outcome) = oneshot::channel();
        let mut token = Some(token);
        let engine = &self.engine;
        let taken = engine.until(|core| {
            if !core.session.has_room(bytes) {
                return None;
            }
            let token = token.take()?;
            let now = engine.clock.now();
            core.session.follow_clock(now, wall_clock_us);
            let taken = push(&mut core.session, now, token);
            if core.session.take_stirred() {
                engine.act(core);
            }
            Some(taken)
        });
        taken.await?;
        Ok(Pending(outcome))
    }

    /// Sends all open batches now. Waits until every record sent so far has an outcome, successful
    /// or not. The producer's timeout limits the wait.
    pub async fn flush(&self) {
        let flush = self.engine.call(Producing::flush);
        let flushed =
            |core: &mut Core<Producing<Token>>| core.session.is_flushed(flush).then_some(());
        self.engine.until(flushed).await;
    }

    /// Like [`flush`](Producer::flush), but waits at most `most`. Returns whether every record has
    /// its outcome. The producer goes on sending the others.
    pub async fn flush_within(&self, most: Duration) -> bool {
        tokio::time::timeout(most, self.flush()).await.is_ok()
    }

    /// How many records have no outcome yet. A transaction counts as one.
    pub fn held_records(&self) -> usize {
        self.engine.lock().session.held_records()
    }

    /// Flushes, and closes the connections if this is the last clone. It reports no failure;
    /// [`finish`](Producer::finish) does.
    pub async fn close(self) {
        self.flush().await;
    }

    /// Like [`close`](Producer::close), but returns the first failure since `connect`.
    ///
    /// `Ok` means that every record sent so far, by any clone, is acknowledged. It makes no
    /// difference whether a record's [`Pending`] was awaited or dropped. An error that `send`
    /// itself returned is not repeated.
    pub async fn finish(self) -> Result<(), Error> {
        self.flush().await;
        self.first_failure()
    }

    /// Like [`finish`](Producer::finish), but waits at most `most`. Then all records without an
    /// outcome time out, also those of other clones.
    pub async fn finish_within(self, most: Duration) -> Result<(), Error> {
        if !self.flush_within(most).await {
            self.time_out();
        }
        self.first_failure()
    }

    pub(super) fn time_out(&self) {
        self.engine.call(|session, _| session.time_out());
    }

    pub(super) fn first_failure(&self) -> Result<(), Error> {
        let failure = self.engine.lock().failures.first.clone();
        failure.map_or(Ok(()), |failure| Err(failure.into()))
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("addresses", &self.engine.seeds)
            .finish_non_exhaustive()
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        let engine = &self.0;
        let mut core = engine.lock();
        core.dropped = true;
        if core.session.is_idle() {
            engine.shut(&mut core);
        } else {
            core.session.flush(engine.clock.now());
            engine.act(&mut core);
        }
    }
}

/// Records that are appended to one shard as one batch: all or none, once, at consecutive offsets.
/// Nothing is sent before `commit` or `send`, so dropping a transaction aborts it.
#[must_use = "a transaction sends nothing until `commit` or `send`"]
#[derive(Debug)]
pub struct Transaction<'a> {
    producer: &'a Producer,
    shard: ShardId,
    records: Vec<NewRecord>,
}

impl Transaction<'_> {
    /// Adds a record. The limits of a batch are checked when the transaction is sent.
    pub fn push(&mut self, record: NewRecord) {
        self.records.push(record);
    }

    /// Sends the records and waits for their outcome. The ack is that of the first record.
    pub async fn commit(self) -> Result<Ack, Error> {
        self.send().await?.await
    }

    /// Queues the records without waiting for their outcome. Waits only while the producer's buffer
    /// is full. An error means that nothing was sent: for example, the transaction is empty or does
    /// not fit one batch.
    pub async fn send(self) -> Result<Pending, Error> {
        self.queue(None).await
    }

    /// Like [`commit`](Self::commit), but only if the log ends where `expect` says. Otherwise the
    /// error's kind is `WrongOffset` or `Truncated`. The ack level is at least the cluster's
    /// default.
    pub async fn commit_if(self, expect: Expect) -> Result<Ack, Error> {
        self.queue(Some(expect)).await?.await
    }

    /// Like [`commit_if`](Self::commit_if), without waiting. The producer must have
    /// `stop_at_failure`: after a failed batch, another writer's records could meet this condition.
    pub async fn send_if(self, expect: Expect) -> Result<Pending, Error> {
        if !self.producer.engine.lock().session.stops_at_failure() {
            let rule = "the producer must stop at the first failure";
            let fix = "set stop_at_failure, or wait for each batch with commit_if";
            return Err(Error::Setting("send_if", rule, fix));
        }
        self.queue(Some(expect)).await
    }

    #[doc(hidden)]
    pub async fn queue(self, expect: Option<Expect>) -> Result<Pending, Error> {
        let condition = expect.map(|expect| (expect.offset, expect.epoch));
        let Transaction {
            producer,
            shard,
            records,
        } = self;
        if records.iter().any(|it| it.shard.unwrap_or(shard) != shard) {
            let rule = "one of its records names another shard";
            let fix = "use one transaction for each shard";
            return Err(Error::Setting("transaction", rule, fix));
        }
        let engine = &producer.engine;
        let bytes = engine.lock().session.check_transaction(shard, &records)?;
        let queued = producer.give(bytes, |session, now, token| {
            session.push_transaction_if(now, shard, &records, condition, token)
        });
        queued.await
    }
}

/// Reads one shard, forward only, on tokio.
#[doc(alias("Consumer", "Subscriber"))]
pub struct Reader {
    engine: Arc<Engine<Reading>>,
    messages: VecDeque<Message>,
    cursor: Option<Held>,
    /// The offset after the last record that the application got, and that record's epoch.
    returned: Option<(Offset, Epoch)>,
}

impl Reader {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`.
    pub async fn connect<A>(
        addresses: impl Addresses<A>,
        config: &ReaderConfig,
    ) -> Result<Reader, Error> {
        let seeds = seeds(addresses)?;
        let names = seeds.join(", ");
        let name = config.cursor.as_deref().map(checked_name).transpose()?;
        let session = config.session(seeds.clone())?;
        let engine =
            Engine::start(session, &names, config.connect_timeout, &config.credentials).await?;
        let mut reader = Reader {
            engine,
            messages: VecDeque::new(),
            cursor: None,
            returned: None,
        };
        if let Some(name) = name {
            let origin = config.options.origin.unwrap_or(reader.cluster().origin);
            let (held, cursor) = Held::open(seeds, config, name, origin).await?;
            if !held.is_at_time {
                let session = &mut reader.engine.lock().session;
                session.resume(cursor.offset, cursor.epoch);
            }
            (reader.cursor, reader.returned) = (Some(held), Some((cursor.offset, cursor.epoch)));
        }
        Ok(reader)
    }

    /// The cluster's metadata.
    pub fn cluster(&self) -> MetadataOk {
        self.engine.cluster()
    }

    /// The next batch. At the end of the log, a reader with `follow` set waits. Any other reader
    /// returns `None`, and a later call continues from there. Cancelling a call loses no batch. Do
    /// not mix with `next_record`, which buffers the rest of its batch.
    pub async fn next_batch(&mut self) -> Result<Option<RecordBatch>, Error> {
        let batch = self.fetch().await?;
        let end = batch.as_ref().map(|batch| (batch.end, batch.epoch));
        self.returned = end.or(self.returned);
        Ok(batch)
    }

    async fn fetch(&mut self) -> Result<Option<RecordBatch>, Error> {
        let engine = &self.engine;
        {
            let mut core = engine.lock();
            core.session.want(engine.clock.now());
            engine.act_quietly(&mut core);
        }
        let next = engine.until(|core| {
            let next = core.session.take(engine.clock.now());
            if next.is_some() {
                engine.act_quietly(core);
            }
            next
        });
        match next.await {
            Next::Batch(batch) => Ok(Some(batch)),
            Next::End => Ok(None),
            Next::Failed(failure) => Err(failure.into()),
        }
    }

    /// The next record. At the end of the log, waits if `follow` is set, and else returns `None`.
    #[doc(alias("next", "recv"))]
    pub async fn next_record(&mut self) -> Result<Option<Message>, Error> {
        while self.messages.is_empty() {
            match self.fetch().await? {
                Some(batch) => self.messages.extend(messages(&batch)),
                None => return Ok(None),
            }
        }
        let message = self.messages.pop_front();
        self.returned = message
            .as_ref()
            .map(|it| (Offset(it.offset.0 + 1), it.epoch));
        Ok(message)
    }

    /// Moves the reader's [cursor](ReaderConfig::cursor) past the records returned so far. It is
    /// durable when this returns. If a newer reader holds the cursor, the error's kind is
    /// `CursorTaken`.
    pub async fn commit(&self) -> Result<(), Error> {
        let (offset, epoch) = self.returned.unwrap_or_default();
        self.commit_at(offset, epoch).await
    }

    /// Like [`commit`](Self::commit), but only up to `offset`. `epoch` is that of the record before
    /// it. A cursor never moves backwards by a commit.
    pub async fn commit_at(&self, offset: Offset, epoch: Epoch) -> Result<(), Error> {
        let Some(cursor) = &self.cursor else {
            let fix = "name one with ReaderConfig::cursor";
            return Err(Error::Setting("commit", "the reader has no cursor", fix));
        };
        if self.returned.is_none_or(|(end, _)| offset > end) {
            let rule = "the reader has not returned the records before this offset";
            return Err(Error::Setting("commit", rule, "read them first"));
        }
        cursor.commit(offset, epoch).await
    }

    /// The offset after the last record returned, and that record's epoch. Before the first record
    /// it is the position of the reader's cursor, or none.
    pub fn position(&self) -> Option<(Offset, Epoch)> {
        self.returned
    }

    /// From now on, waits for new records at the end of the log.
    pub fn follow(&mut self) {
        self.engine.lock().session.follow();
    }

    /// The remaining records as a `Stream`.
    pub fn into_stream(mut self) -> ReaderStream {
        ReaderStream::new(std::mem::take(&mut self.messages), self)
    }

    /// Where the log ended when the reader last reached its end. None before that, or if the node
    /// does not report it.
    pub fn ends(&self) -> Option<Ends> {
        self.engine.lock().session.ends()
    }

    /// Whether this following reader waits at a node that gets no new records, such as a follower
    /// without a leader. Silence then does not mean that the log is idle. A reader that is not tied
    /// to its node goes on at the leader, once it can reach one.
    pub fn is_cut_off(&self) -> bool {
        self.engine.lock().session.is_cut_off()
    }

    /// Continues from another position. Call it after `Truncated` and `OutOfRange`.
    pub fn seek(&mut self, start: Start) {
        self.messages.clear();
        self.engine.lock().session.seek(start);
    }
}

/// For the gateway, which runs many readers in bounded memory, and uses each again.
impl Reader {
    /// From now on, receives records only with a permit of `turns`. It keeps the permit until those
    /// records' batches are dropped, so drop each batch before asking for the next.
    #[doc(hidden)]
    pub fn take_turns(&mut self, turns: Arc<Semaphore>) {
        self.engine.turns.get_or_init(|| turns);
        self.engine.lock().session.spare();
    }

    /// The offset after the last record fetched, or where the log had no more.
    #[doc(hidden)]
    pub fn asks_for(&self) -> Option<Offset> {
        self.engine.lock().session.position()
    }

    /// Drops what it has fetched, and goes on after a record that it has returned.
    #[doc(hidden)]
    pub fn resume(&mut self, offset: Offset, epoch: Epoch) {
        let session = &mut self.engine.lock().session;
        session.rest();
        session.resume(offset, epoch);
    }

    /// Ends the read, but keeps the connections.
    #[doc(hidden)]
    pub fn rest(&mut self) {
        self.engine.lock().session.rest();
    }

    /// Begins another read after `rest`. Only the position and the options of `config` count.
    #[doc(hidden)]
    pub fn restart(&mut self, config: &ReaderConfig) {
        let (options, epoch) = (config.options.clone(), config.last_epoch);
        self.engine
            .call(|session, now| session.restart(now, options, epoch));
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader")
            .field("addresses", &self.engine.seeds)
            .finish_non_exhaustive()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.engine.close();
    }
}
