//! The client driver: it runs a session on the tasks and sockets of tokio.
//!
//! Each connection has a reading and a writing task, and each session has a timer task. They share
//! the session under a lock that is never held across an await. `producing.rs` and `consuming.rs`
//! make all decisions. `producer.rs` and `reader.rs` have the application's handles.

use super::Credentials;
use super::error::{Error, ErrorKind};
use super::frames::Frames;
use super::pending::Outcomes;
use super::setup::Clock;
use super::socket::Socket;
use crate::{Action, Event, Failure, Session};
use bytes::Bytes;
use millrace_wire::body::{Body, MetadataOk};
use millrace_wire::code::Code;
use millrace_wire::types::{ConnectionId, Time};
use std::collections::BTreeMap;
use std::io::IoSlice;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::AbortHandle;

/// Shortest time between two calls of `Session::receiving`.
const RECEIVING_EVERY: Duration = Duration::from_millis(50);
/// Most frames that share one write.
const FRAMES_AT_ONCE: usize = 64;

type Outgoing = (Vec<u8>, Bytes);

/// What the driver needs from a session beyond `Session`: delivering outcomes after each event.
pub(super) trait Machine: Session + Send + 'static {
    /// Delivers the outcomes, and reports the failures that no `Pending` waits for.
    fn settle(&mut self, _: &mut Outcomes) {}
    /// Times out the records that wait for their outcome.
    fn give_up(&mut self) {}
    /// Whether no record waits for its outcome.
    fn is_idle(&self) -> bool;
}

struct Link {
    out: mpsc::UnboundedSender<Outgoing>,
    tasks: Vec<AbortHandle>,
}

pub(super) struct Core<S> {
    pub(super) session: S,
    links: BTreeMap<ConnectionId, Link>,
    /// The deadline that the timer task sleeps until.
    timer_at: Option<Time>,
    pub(super) outcomes: Outcomes,
    /// The application dropped its last handle. The session ends once no outcome is pending.
    pub(super) dropped: bool,
    /// Whether to look for the shards that the session lacks. False while `growth.rs` does so.
    pub(super) may_look: bool,
    closed: bool,
}

pub(super) struct Engine<S> {
    core: Mutex<Core<S>>,
    /// Signals that the session has handled an event.
    changed: Notify,
    /// Signals that the next deadline may be earlier, or that the session has ended.
    timer: Notify,
    pub(super) clock: Clock,
    /// The addresses that the application gave.
    pub(super) seeds: String,
    pub(super) credentials: Credentials,
    /// Where tasks run. The blocking client calls from threads outside this runtime.
    pub(super) runtime: Handle,
    /// See `Handle::open`.
    pub(super) turns: OnceLock<Arc<Semaphore>>,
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
        credentials.check()?;
        let core = Core {
            session,
            links: BTreeMap::new(),
            timer_at: None,
            outcomes: Outcomes::default(),
            dropped: false,
            may_look: false,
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

    pub(super) fn lock(&self) -> MutexGuard<'_, Core<S>> {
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

    /// From now on, the session gets the shards that its stream gains.
    pub(super) fn follow_growth(self: &Arc<Self>) {
        let mut core = self.lock();
        core.may_look = true;
        self.act(&mut core);
    }

    /// Lets all callers look again. It does not take the session's lock.
    pub(super) fn wake_callers(&self) {
        self.changed.notify_waiters();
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
    pub(super) async fn until<V>(&self, mut there: impl FnMut(&mut Core<S>) -> Option<V>) -> V {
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
    pub(super) fn act(self: &Arc<Self>, core: &mut Core<S>) {
        self.act_quietly(core);
        self.changed.notify_waiters();
    }

    /// Like `act`, but wakes no other caller.
    pub(super) fn act_quietly(self: &Arc<Self>, core: &mut Core<S>) {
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
        if core.may_look && core.session.outgrown().is_some() && !core.closed {
            core.may_look = false;
            self.runtime.spawn(super::growth::follow(Arc::clone(self)));
        }
        let at = core.session.poll_timeout();
        if at.is_some_and(|at| core.timer_at.is_none_or(|before| at < before)) {
            core.timer_at = at;
            self.timer.notify_one();
        }
    }

    pub(super) fn shut(&self, core: &mut Core<S>) {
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
        let sent = self.credentials.current();
        let socket = match Socket::open(address, &sent).await {
            Ok(socket) => Arc::new(socket),
            Err(error) => return self.event(Event::Lost(connection, error.to_string())),
        };
        {
            let mut core = self.lock();
            let Some(link) = core.links.get_mut(&connection) else {
                return;
            };
            let listen = Arc::clone(&self).listen(connection, socket.clone(), sent);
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

    async fn listen(
        self: Arc<Self>,
        connection: ConnectionId,
        socket: Arc<Socket>,
        sent: Credentials,
    ) {
        let mut frames = Frames::default();
        let mut told_at = Instant::now();
        let why = loop {
            if frames.lacks_turn() {
                frames.turn = self.turn(connection).await;
            } else {
                match socket.read(frames.room()).await {
                    Ok(Some(0)) => break "the other side closed it".to_owned(),
                    Ok(count) => frames.received(count.unwrap_or(0)),
                    Err(error) => break error.to_string(),
                }
            }
            frames.takes_turns = self.turns.get().is_some();
            let (mut has_frame, mut is_outdated) = (false, false);
            let tell = |event| {
                has_frame = true;
                // The session sees a lost connection, and repeats its requests with the new token.
                is_outdated = is_outdated || self.refuses_replaced_token(&event, &sent);
                if !is_outdated {
                    self.event(event);
                }
            };
            if let Err(what) = frames.deliver(connection, tell) {
                break what.to_owned();
            }
            if is_outdated {
                break "the token file has a new token".to_owned();
            }
            if !has_frame && told_at.elapsed() >= RECEIVING_EVERY {
                told_at = Instant::now();
                self.receiving(connection);
            }
        };
        self.end(connection, &why);
    }

    /// Whether a node denies access to a token that is no longer in the token file.
    fn refuses_replaced_token(&self, event: &Event, sent: &Credentials) -> bool {
        let Event::Frame {
            body: Body::Error(error),
            ..
        } = event
        else {
            return false;
        };
        let (code, details) = (Code::from_number(error.code), [0; 2]);
        let kind = Error::from(Failure::Refused { code, details }).kind();
        matches!(
            kind,
            ErrorKind::Unauthenticated | ErrorKind::PermissionDenied
        ) && self.credentials.current().bearer() != sent.bearer()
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
    pub(super) fn is_closed(&self) -> bool {
        self.closed
    }

    fn settle(&mut self) {
        if self.closed {
            self.session.give_up();
        }
        self.session.settle(&mut self.outcomes);
    }

    fn close(&mut self, connection: ConnectionId) {
        if let Some(link) = self.links.remove(&connection) {
            link.tasks.iter().for_each(AbortHandle::abort);
        }
    }
}
