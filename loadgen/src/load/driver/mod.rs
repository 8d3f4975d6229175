//! Drives the load: one executor, one lane per connection, one watchdog.
//!
//! Owns the only use of glommio in this program. Connecting may block, so `exchange.rs` opens the
//! sockets and does the handshake. Everything but compression runs on one thread and shares a
//! `Run`; nothing here may block it. A batch has exactly one outcome: acknowledged, refused or
//! unknown, and is never sent a second time. Read `lane.rs` next, then `session.rs`.
//! `library.rs` carries out the same plan with the client library, on tokio.

mod lane;
pub mod library;
mod metronome;
mod pacer;
mod session;
mod turns;
mod watch;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use glommio::{LocalExecutorBuilder, Placement, PoolPlacement};
use millrace_client::codec::Codec;
use millrace_wire::types::{Level, LogId};

use crate::load::schedule::Rate;
use crate::measure::progress::{Progress, wall_us};
use crate::measure::stats::Stats;
use crate::measure::timeline::{Slice, Timeline};
use crate::output::note;
use crate::random::Random;
use crate::records::keys::Keys;
use crate::records::ledger::{Entry, State};
use crate::records::payload::{Payload, Texts};
use crate::signals::INTERRUPTED;
use metronome::Metronome;
use session::Session;
use turns::{Baton, Gate};

const DAY_US: u64 = 86_400_000_000;

/// The load to send.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Logs to write to; connections take them in turn.
    pub logs: Vec<LogId>,
    /// For each of `logs`, in their order: base addresses of nodes that know its leader.
    pub nodes: Vec<Vec<String>>,
    /// Connections.
    pub connections: u32,
    /// Maximum batches in flight per connection.
    pub in_flight: usize,
    /// Records in a batch.
    pub batch_records: u32,
    /// Bytes of a record's value.
    pub record_bytes: usize,
    /// What the values look like.
    pub payload: Payload,
    /// The keys of each of `logs`, in their order; empty if records get none.
    pub keys: Vec<Keys>,
    /// Whether record times come in random order.
    pub random_times: bool,
    /// Whether a record's time is the time when it was due, for the latency of readers.
    pub due_times: bool,
    /// How bodies are packed.
    pub codec: Codec,
    /// When an append is acknowledged.
    pub level: Level,
    /// When the node gives up on an append.
    pub timeout_ms: u32,
    /// How fast to send.
    pub rate: Rate,
    /// Before measuring.
    pub warmup: Duration,
    /// The time to measure.
    pub seconds: Duration,
    /// Decides the texts of the payloads.
    pub seed: u64,
    /// Id of this run.
    pub run: u32,
    /// Whether the outcome of every batch is wanted. These take memory for the whole run.
    pub has_ledger: bool,
    /// Where to pin the executor.
    pub cpu: Option<usize>,
    /// The file that acks so far are entered into.
    pub acks: Option<PathBuf>,
    /// A directory on the nodes' disk: the load ends early when it is nearly full.
    pub disk: Option<PathBuf>,
    /// The load ends early once it has sent this many bytes of batches.
    pub max_bytes: Option<u64>,
    /// The folder through which this load takes turns with another.
    pub turns: Option<PathBuf>,
}

/// The measurements and ledger entries of a finished load.
#[derive(Debug)]
pub struct Outcome {
    /// The counts.
    pub stats: Stats,
    /// Every batch, in the order of their ends.
    pub entries: Vec<Entry>,
    /// The measured time, slice by slice.
    pub timeline: Vec<Slice>,
}

/// Carries out the plan; returns once every batch has an end.
pub fn drive(plan: Plan, progress: Arc<Progress>) -> io::Result<Outcome> {
    let baton = plan.turns.as_deref().map(Baton::open).transpose()?;
    let metronome = Metronome::start()?;
    let run = move || {
        let placement = plan.cpu.map_or(Placement::Unbound, Placement::Fixed);
        let executor = LocalExecutorBuilder::new(placement)
            // Keep this small: its buffers are unused here, but it is locked three times and counts
            // against a locked-memory limit shared with the nodes.
            .io_memory(64 << 10)
            .preempt_timer(Duration::from_millis(2))
            .blocking_thread_pool_placement(PoolPlacement::Unbound(4))
            .make()
            .map_err(|error| io::Error::other(format!("cannot start the executor: {error}")))?;
        metronome.starts_here();
        Ok(executor.run(supervise(plan, progress, baton, metronome)))
    };
    let executor = thread::Builder::new().name("load".to_owned()).spawn(run)?;
    let failed = |_| Err(io::Error::other("the executor failed: see the panic above"));
    executor.join().unwrap_or_else(failed)
}

/// What all lanes share.
pub(crate) struct Run {
    plan: Plan,
    texts: Texts,
    start: Instant,
    end_ns: u64,
    stats: RefCell<Stats>,
    timeline: RefCell<Timeline>,
    progress: Arc<Progress>,
    gate: Gate,
    entries: RefCell<Vec<Entry>>,
    /// Each log's index in the plan.
    places: BTreeMap<LogId, usize>,
    producers: Cell<u32>,
    sessions: RefCell<BTreeMap<u32, Rc<Session>>>,
    complaints: RefCell<Complaints>,
    done: Cell<bool>,
    /// When it was first found that nothing more is to be sent.
    over_ns: Cell<Option<u64>>,
    /// The nodes' disk is nearly full, or the load has sent `max_bytes`.
    ends_early: Cell<bool>,
}

impl Run {
    fn new(plan: Plan, progress: Arc<Progress>) -> Run {
        let from_ns = plan.warmup.as_nanos() as u64;
        let places = plan.logs.iter().copied().zip(0..).collect();
        Run {
            texts: Texts::new(plan.seed, plan.record_bytes),
            start: progress.begin(),
            end_ns: from_ns + plan.seconds.as_nanos() as u64,
            stats: RefCell::new(Stats::new(from_ns, plan.logs.len())),
            timeline: RefCell::new(Timeline::new(plan.warmup, plan.seconds)),
            progress,
            gate: Gate::default(),
            entries: RefCell::default(),
            places,
            producers: Cell::new(0),
            sessions: RefCell::default(),
            complaints: RefCell::default(),
            done: Cell::new(false),
            over_ns: Cell::new(None),
            ends_early: Cell::new(false),
            plan,
        }
    }

    fn now_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    /// Whether nothing more is to be sent.
    fn over(&self) -> bool {
        let now_ns = self.now_ns();
        let over =
            now_ns >= self.end_ns || self.ends_early.get() || INTERRUPTED.load(Ordering::Relaxed);
        if over && self.over_ns.get().is_none() {
            self.over_ns.set(Some(now_ns));
        }
        over
    }

    /// The record time of a batch, if the plan asks for another than the current time.
    fn record_time_us(&self, due_ns: u64, random: &mut Random) -> Option<u64> {
        if self.plan.random_times {
            return Some(wall_us().saturating_sub(random.below(DAY_US)));
        }
        let (_, start_us) = self.progress.began()?;
        self.plan.due_times.then_some(start_us + due_ns / 1000)
    }

    /// Ends the run, once every batch has an outcome.
    fn close(&self) {
        self.done.set(true);
        let until_ns = self.end_ns.min(self.now_ns());
        self.stats.borrow_mut().close(self.stopped_ns(), until_ns);
    }

    /// When sending stopped. If no sender saw an end, each came to that of its timetable.
    fn stopped_ns(&self) -> u64 {
        self.over_ns.get().unwrap_or(self.end_ns)
    }

    fn into_outcome(self) -> Outcome {
        let stopped_ns = self.stopped_ns();
        Outcome {
            stats: self.stats.into_inner(),
            entries: self.entries.into_inner(),
            timeline: self.timeline.into_inner().finish(stopped_ns),
        }
    }

    /// Counts the bytes of a batch before and after its codec.
    fn packed(&self, raw: usize, stored: usize) {
        let mut stats = self.stats.borrow_mut();
        stats.packed(raw, stored);
        let [_, sent] = stats.batch_bytes;
        if self.plan.max_bytes.is_some_and(|max| sent >= max) {
            self.ends_early.set(true);
        }
    }

    /// A producer number that was never used in this run.
    fn new_producer(&self) -> u32 {
        self.producers.set(self.producers.get() + 1);
        self.producers.get()
    }

    /// Enters the end of a batch.
    fn ended(&self, entry: Entry, due_ns: u64, sent_ns: u64) {
        let log = self.places[&entry.log];
        let now_ns = self.now_ns();
        let mut stats = self.stats.borrow_mut();
        stats.ended(entry.state, log, entry.count, due_ns, now_ns);
        stats.note_lateness(due_ns, sent_ns);
        if stats.total.is_settled() {
            self.gate.wake();
        }
        if let State::Acked(_) = entry.state {
            self.progress.set_acked(stats.total.acked);
            let mut timeline = self.timeline.borrow_mut();
            timeline.acked(entry.count, due_ns, now_ns);
        }
        self.entries.borrow_mut().push(entry);
        if let State::Failed(code) | State::Unknown(code) = entry.state {
            self.complaints.borrow_mut().code(code);
        }
    }
}

/// Prints each kind of trouble once, so that a thousand reconnects are one line.
#[derive(Default)]
struct Complaints {
    codes: BTreeMap<u16, ()>,
    last: Option<Instant>,
}

impl Complaints {
    fn code(&mut self, number: u16) {
        if number == 0 || self.codes.insert(number, ()).is_some() {
            return;
        }
        match millrace_wire::code::Code::from_number(number) {
            Some(code) => note(format_args!(
                "answered {}: {}; fix: {}",
                code.name(),
                code.text(),
                code.fix()
            )),
            None => note(format_args!("answered with unknown code {number}")),
        }
    }

    fn connection(&mut self, log: LogId, error: &io::Error) {
        self.rarely(format_args!("no connection for log {log}: {error}"));
    }

    /// At most one line a second.
    fn rarely(&mut self, text: std::fmt::Arguments<'_>) {
        if self
            .last
            .is_none_or(|last| last.elapsed() >= Duration::from_secs(1))
        {
            self.last = Some(Instant::now());
            note(text);
        }
    }
}

async fn supervise(
    plan: Plan,
    progress: Arc<Progress>,
    baton: Option<Baton>,
    metronome: Metronome,
) -> Outcome {
    glommio::spawn_local(metronome.listen()).detach();
    let run = Rc::new(Run::new(plan, progress));
    run.gate.is_closed.set(baton.is_some());
    let turns = baton.map(|baton| glommio::spawn_local(turns::run(run.clone(), baton)).detach());
    let lanes: Vec<_> = (0..run.plan.connections)
        .map(|index| glommio::spawn_local(lane::run(run.clone(), index)).detach())
        .collect();
    let watch = glommio::spawn_local(watch::run(run.clone())).detach();
    for lane in lanes {
        lane.await.expect("a lane is never cancelled");
    }
    run.close();
    if let Some(turns) = turns {
        turns.await.expect("the turns are never cancelled");
    }
    watch.await.expect("the watch is never cancelled");
    let run = Rc::into_inner(run).expect("every task has ended");
    run.into_outcome()
}

#[cfg(test)]
#[path = "run_tests.rs"]
mod tests;
