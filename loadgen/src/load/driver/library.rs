//! Drives the load through the public client library, on one thread of tokio.
//!
//! A producer sends *groups* of `batch_records` records and awaits their outcomes in the order of
//! sending. The clock is read and the latency is sampled once a group: from its due time to its
//! last ack. The library forms the batches and retries as it does for any application.
//!
//! Records are numbered by *series*: a producer has one for each shard if the generator knows a
//! record's shard, and otherwise one in all. So the records of a batch have consecutive numbers and
//! offsets, and take one entry in the ledger. Read `pacer.rs` next.

use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use futures_lite::future::zip;
use millrace_client::driver::tokio::{Pending, Producer};
use millrace_client::driver::{Ack, ClientError as Error, ProducerConfig};
use millrace_client::{Bulk, NewRecord, RecordRef};
use millrace_wire::body::MetadataOk;
use millrace_wire::types::LogId;
use rustix::thread::{CpuSet, sched_setaffinity};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{LocalSet, spawn_local, yield_now};

use super::pacer::Pacer;
use super::{Outcome, Plan, Run, watch};
use crate::load::schedule::Schedule;
use crate::measure::progress::Progress;
use crate::net::credentials;
use crate::net::nodes;
use crate::random::Random;
use crate::records::keys;
use crate::records::ledger::{ANY_SHARD, Entry, State};
use crate::records::payload::PayloadMaker;
use crate::signals::INTERRUPTED;

/// Producers that connect at the same time: fewer than a node's listen queue holds.
const CONNECTING: usize = 64;
/// Records that a producer sends before it lets the library's tasks write them.
const TURN_RECORDS: u32 = 1024;

/// What the library's producers need beyond the plan.
#[derive(Clone, Debug)]
pub struct Library {
    /// The stream.
    pub stream: String,
    /// Whether a group is sent in one call.
    pub is_bulk: bool,
    /// Whether records without a key name their shard; otherwise the library chooses it.
    pub names_shards: bool,
    /// Replaces the library's timeout.
    pub timeout: Option<Duration>,
    /// Replaces the library's own choice of when to send.
    pub linger: Option<Duration>,
    /// Replaces the library's largest batch.
    pub max_batch_bytes: Option<usize>,
    /// Replaces the library's number of batches in flight.
    pub max_in_flight: Option<usize>,
    /// The cluster before the load.
    pub metadata: MetadataOk,
}

/// Connects all producers, then carries out the plan. Returns once every record has an outcome.
pub fn drive(plan: Plan, library: Library, progress: Arc<Progress>) -> io::Result<Outcome> {
    let run = move || {
        if let Some(cpu) = plan.cpu {
            pin(cpu).map_err(|error| {
                let fix = "name a CPU that `taskset -cp $$` lists";
                io::Error::other(format!("--cpu {cpu}: {error}; fix: {fix}"))
            })?;
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        LocalSet::new().block_on(&runtime, supervise(plan, library, progress))
    };
    let thread = thread::Builder::new().name("load".to_owned()).spawn(run)?;
    let failed = |_| Err(io::Error::other("the load failed: see the panic above"));
    thread.join().unwrap_or_else(failed)
}

fn pin(cpu: usize) -> io::Result<()> {
    let mut cpus = CpuSet::new();
    if cpu < CpuSet::MAX_CPU {
        cpus.set(cpu);
    }
    Ok(sched_setaffinity(None, &cpus)?)
}

async fn supervise(plan: Plan, library: Library, progress: Arc<Progress>) -> io::Result<Outcome> {
    let routes = (0..plan.connections).map(|index| Route::new(&plan, &library, index));
    let routes: Vec<Route> = routes.collect();
    // Keep every producer until the end: a node must hold all connections at once.
    let clients = connect(&plan, &library, &routes).await?;
    let pacer = Rc::new(Pacer::new(plan.connections)?);
    let run = Rc::new(Run::new(plan, progress));
    let mut tasks = Vec::new();
    for ((route, client), index) in routes.into_iter().zip(&clients).zip(0..) {
        let writer = Writer {
            run: run.clone(),
            client: client.clone(),
            index,
            room: Semaphore::new(run.plan.in_flight),
            route,
            is_bulk: library.is_bulk,
        };
        let pacer = pacer.clone();
        tasks.push(spawn_local(async move {
            let (groups, sent) = mpsc::unbounded_channel();
            zip(writer.send(&pacer, groups), writer.collect(sent)).await;
        }));
    }
    let load = async {
        let mut result = pacer.run(&run).await;
        for task in tasks {
            result = result.and(task.await.map_err(io::Error::other));
        }
        run.close();
        result
    };
    let watch = watch::watch(&run, || tokio::time::sleep(watch::TICK));
    zip(load, watch).await.0?;
    let run = Rc::into_inner(run).expect("every task has ended");
    Ok(run.into_outcome())
}

async fn connect(plan: &Plan, library: &Library, routes: &[Route]) -> io::Result<Vec<Producer>> {
    let files = nodes::raise_open_files();
    let mut config = ProducerConfig::new()
        .stream(&library.stream)
        .level(plan.level)
        .codec(plan.codec)
        .credentials(credentials::current());
    if let Some(timeout) = library.timeout {
        config = config.timeout(timeout);
    }
    if let Some(linger) = library.linger {
        config = config.linger(linger);
    }
    if let Some(bytes) = library.max_batch_bytes {
        config = config.max_batch_bytes(bytes);
    }
    if let Some(batches) = library.max_in_flight {
        config = config.max_in_flight(batches);
    }
    let mut clients = Vec::new();
    for routes in routes.chunks(CONNECTING) {
        if INTERRUPTED.load(Ordering::Relaxed) {
            return Err(io::Error::other("interrupted"));
        }
        let start = |route: &Route| {
            let (seeds, config) = (route.seeds(plan, &library.metadata), config.clone());
            spawn_local(async move { Producer::connect(seeds, &config).await })
        };
        for task in routes.iter().map(start).collect::<Vec<_>>() {
            let number = clients.len() + 1;
            clients.push(task.await?.map_err(|error| {
                let limit = match number {
                    1 => String::new(),
                    _ => format!(" (this process may open {files} files)"),
                };
                io::Error::other(format!("producer {number} cannot connect{limit}: {error}"))
            })?);
        }
    }
    Ok(clients)
}

/// How a record gets its shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Choice {
    Library,
    Key,
    /// The generator, for a whole group.
    Named,
}

/// Where one producer's records go.
struct Route {
    choice: Choice,
    /// The series's logs, as indices into the plan. They have one origin.
    logs: Range<usize>,
}

impl Route {
    fn new(plan: &Plan, library: &Library, index: u32) -> Route {
        let origin = plan.logs[0].origin;
        let shards = plan.logs.partition_point(|log| log.origin == origin);
        let (index, all) = (index as usize, plan.logs.len());
        let first = index % (all / shards) * shards;
        let (choice, logs) = if !plan.keys.is_empty() {
            (Choice::Key, first..first + shards)
        } else if !library.names_shards {
            (Choice::Library, first..first + shards)
        } else if plan.connections as usize >= all {
            (Choice::Named, index % all..index % all + 1)
        } else {
            (Choice::Named, first..first + shards)
        };
        Route { choice, logs }
    }

    fn series_count(&self) -> usize {
        match self.choice {
            Choice::Library => 1,
            Choice::Key | Choice::Named => self.logs.len(),
        }
    }

    /// The leader of its first log comes first, so that a producer of one log needs one socket.
    fn seeds(&self, plan: &Plan, metadata: &MetadataOk) -> Vec<String> {
        let mut seeds = plan.nodes[self.logs.start].clone();
        let leader = metadata.leaders[usize::from(plan.logs[self.logs.start].shard.0)];
        let leader = metadata.nodes.iter().find(|node| node.node == leader);
        seeds.sort_by_key(|seed| leader.is_none_or(|leader| leader.address != *seed));
        seeds
    }
}

/// Consecutive records of one series that share an outcome.
#[derive(Clone, Copy)]
struct Part {
    series: u32,
    records: u32,
}

/// A part with the outcome of its first record.
type Sent = (Part, Result<Pending, State>);

/// Records that were sent together.
struct Group {
    due_ns: u64,
    sent_ns: u64,
    parts: Vec<Sent>,
}

/// The records of one series that have an outcome.
#[derive(Clone, Default)]
struct Series {
    ended: u32,
    /// The series's last entry in the ledger.
    entry: Option<usize>,
}

/// One producer. Its two halves, `send` and `collect`, run in one task.
struct Writer {
    run: Rc<Run>,
    client: Producer,
    index: u32,
    route: Route,
    is_bulk: bool,
    /// A permit for each group that may be sent.
    room: Semaphore,
}

impl Writer {
    /// The producer number of a series in payloads and in the ledger.
    fn number(&self, series: u32) -> u32 {
        1 + self.index * self.route.series_count() as u32 + series
    }

    /// Waits for room and for the timetable. Returns the due time and the current time, or none if
    /// the run is over.
    async fn next_turn(&self, pacer: &Pacer, schedule: &Schedule) -> Option<(u64, u64)> {
        self.room.acquire().await.ok()?.forget();
        let due_ns = schedule.due_ns();
        if (due_ns.is_some() && !pacer.is_due(self.index).await) || self.run.over() {
            return None;
        }
        let now_ns = self.run.now_ns();
        Some((due_ns.unwrap_or(now_ns), now_ns))
    }

    async fn send(&self, pacer: &Pacer, groups: mpsc::UnboundedSender<Group>) {
        let (run, plan, route) = (&self.run, &self.run.plan, &self.route);
        let count = plan.batch_records;
        let mut schedule = Schedule::new(plan.rate, count, plan.connections, self.index);
        let (seed, texts) = (
            plan.seed ^ u64::from(self.index + 1) << 32,
            run.texts.clone(),
        );
        let mut maker = PayloadMaker::new(plan.payload, texts, seed, plan.run, plan.record_bytes);
        let mut random = Random::new(!seed);
        let mut next = vec![0_u32; route.series_count()];
        let (mut series, mut in_turn) = (0, 0);
        let (mut bulk, mut bulk_series) = (self.client.bulk(), Vec::new());
        while let Some((due_ns, sent_ns)) = self.next_turn(pacer, &schedule).await {
            schedule.advance();
            run.stats.borrow_mut().sent(count, due_ns);
            let timestamp_us = run.record_time_us(due_ns, &mut random);
            let mut parts = Vec::with_capacity(if self.is_bulk { 1 } else { count as usize });
            series = (series + 1) % next.len();
            maker.producer(self.number(series as u32));
            for _ in 0..count {
                let (mut record, key) = (RecordRef::new(b""), &mut [0; keys::KEY_BYTES]);
                record.timestamp_us = timestamp_us;
                match route.choice {
                    Choice::Library => {}
                    Choice::Named => record.shard = Some(self.log(series).shard),
                    Choice::Key => {
                        series = random.below(next.len() as u64) as usize;
                        maker.producer(self.number(series as u32));
                        *key = keys::name(plan.keys[route.logs.start + series].draw(&mut random));
                        record.key = key;
                    }
                }
                record.value = maker.make(next[series], record.key);
                next[series] += 1;
                // A series cannot number a further group.
                if next[series] >= u32::MAX - count {
                    run.ends_early.set(true);
                }
                if self.is_bulk {
                    bulk.push(record).expect("the flags were checked");
                    bulk_series.push(series as u32);
                } else {
                    parts.push(self.send_owned(series as u32, record).await);
                }
            }
            if self.is_bulk {
                self.send_bulk(&mut bulk, &bulk_series, &mut parts).await;
                bulk_series.clear();
            }
            let group = Group {
                due_ns,
                sent_ns,
                parts,
            };
            assert!(groups.send(group).is_ok(), "`collect` ends after `send`");
            in_turn += count;
            if in_turn >= TURN_RECORDS {
                in_turn = 0;
                yield_now().await;
            }
        }
        let unsent = schedule.unsent(run.end_ns.min(run.now_ns()));
        run.stats.borrow_mut().unsent += unsent * u64::from(count);
    }

    /// Sends a record as a program does that allocates each one.
    async fn send_owned(&self, series: u32, record: RecordRef<'_>) -> Sent {
        let sent = self.client.send(NewRecord {
            shard: record.shard,
            timestamp_us: record.timestamp_us,
            key: record.key.to_vec(),
            labels: Vec::new(),
            value: record.value.to_vec(),
        });
        let sent = sent.await.map_err(|error| self.state_of(&error));
        (Part { series, records: 1 }, sent)
    }

    /// `all_series` has the series of each record. Records of one batch are of one series.
    async fn send_bulk(&self, bulk: &mut Bulk, mut all_series: &[u32], parts: &mut Vec<Sent>) {
        match self.client.send_bulk(bulk).await {
            Ok(pending) => parts.extend(pending.into_parts().map(|(count, first)| {
                let (series, records) = (all_series[0], count as u32);
                all_series = &all_series[count..];
                (Part { series, records }, Ok(first))
            })),
            Err(error) => {
                let failed = |&series| (Part { series, records: 1 }, Err(self.state_of(&error)));
                parts.extend(all_series.iter().map(failed));
                *bulk = self.client.bulk();
            }
        }
    }

    fn log(&self, series: usize) -> LogId {
        self.run.plan.logs[self.route.logs.start + series]
    }

    async fn collect(&self, mut groups: mpsc::UnboundedReceiver<Group>) {
        let mut all_series = vec![Series::default(); self.route.series_count()];
        let mut outcomes = Vec::new();
        while let Some(mut group) = groups.recv().await {
            for (part, sent) in group.parts.drain(..) {
                let outcome = match sent {
                    Ok(pending) => pending.await.map_err(|error| self.state_of(&error)),
                    Err(state) => Err(state),
                };
                outcomes.push((part, outcome));
            }
            self.enter(&group, &outcomes, &mut all_series);
            outcomes.clear();
            self.room.add_permits(1);
        }
    }

    fn state_of(&self, error: &Error) -> State {
        let mut complaints = self.run.complaints.borrow_mut();
        complaints.rarely(format_args!("a record was not acknowledged: {error}"));
        match error {
            _ if error.is_unknown() => State::Unknown(0),
            Error::Failed(
                millrace_client::Failure::Refused { code, .. }
                | millrace_client::Failure::NotTaken { code, .. },
            ) => State::Failed(code.map_or(0, |code| code.number())),
            _ => State::Failed(0),
        }
    }

    /// Enters the outcomes of a group into the counts and the ledger.
    fn enter(
        &self,
        group: &Group,
        outcomes: &[(Part, Result<Ack, State>)],
        all_series: &mut [Series],
    ) {
        let (run, due_ns, now_ns) = (&self.run, group.due_ns, self.run.now_ns());
        let (mut stats, mut entries) = (run.stats.borrow_mut(), run.entries.borrow_mut());
        let mut acked = 0;
        for &(part, outcome) in outcomes {
            let (number, count) = (part.series, part.records);
            let series = &mut all_series[number as usize];
            let (mut log, mut place) = (self.log(number as usize), number as usize);
            // For a key, the ledger keeps the expected shard, so `verify` checks the library's.
            if self.route.choice == Choice::Library {
                log.shard = outcome.map_or(ANY_SHARD, |ack| ack.shard);
                place = usize::from(log.shard.0);
            }
            let record = Entry {
                producer: self.number(number),
                first: series.ended,
                count,
                log,
                state: outcome.map_or_else(|state| state, |ack| State::Acked(ack.offset)),
            };
            series.ended += count;
            if run.plan.has_ledger
                && !series
                    .entry
                    .is_some_and(|last| entries[last].extend(&record))
            {
                series.entry = Some(entries.len());
                entries.push(record);
            }
            stats.count(
                record.state,
                self.route.logs.start + place,
                count,
                due_ns,
                now_ns,
            );
            acked += count * u32::from(outcome.is_ok());
        }
        stats.note_lateness(due_ns, group.sent_ns);
        if acked > 0 {
            stats.sample(due_ns, now_ns);
            run.progress.set_acked(stats.total.acked);
            run.timeline.borrow_mut().acked(acked, due_ns, now_ns);
        }
    }
}
