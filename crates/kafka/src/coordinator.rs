//! Runs the coordinator of all groups, while this node leads their stream.
//!
//! `groups/tenure.rs` decides. This task gives it requests, the time and what the node knows, and
//! carries out its calls on the log. After any failure it drops everything, and loads again.

use crate::cluster::leaders::Leaders;
use crate::cluster::shards::{Met, Shard, list_cursors};
use crate::cluster::topics::Topics;
use crate::errors::Error;
use crate::groups::{
    Answer, Call, End, Outcome, Position, Record, Request, Surroundings, Tenure, Ticket,
};
use crate::limits::{GROUPS_PART, READ_BYTES, REWRITE_BYTES};
use crate::port::{Shared, Worker};
use futures_lite::future::or;
use millrace_wire::body::{AppendIf, Body, Cursor};
use millrace_wire::code::Code;
use millrace_wire::cursors::{Marking, Name, Operation};
use millrace_wire::record::{self, BatchBuilder};
use millrace_wire::types::{Epoch, Level, Offset};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, timeout};

mod caps;
mod report;

pub use caps::cap;

const TICK: Duration = Duration::from_millis(100);
/// The pause before the next tenure.
const PAUSE: Duration = Duration::from_millis(200);
/// The pause if only an operator can help.
const LONG_PAUSE: Duration = Duration::from_secs(5);
/// How long a write may take. Kafka gives a commit as much.
const WRITE_MS: u32 = 5_000;
/// The marked cursor from which loading starts.
const CURSOR: &str = "coordinator";

type Letter = (String, Request, oneshot::Sender<Answer>);
/// It outlives a task that panics.
pub type Letters = Arc<Mutex<mpsc::UnboundedReceiver<Letter>>>;

/// The way to the coordinator. Each connection has one request at most on that way.
pub struct Coordinator(mpsc::UnboundedSender<Letter>);

impl Coordinator {
    pub fn new() -> (Coordinator, Letters) {
        let (sender, letters) = mpsc::unbounded_channel();
        (Coordinator(sender), Arc::new(Mutex::new(letters)))
    }

    pub async fn ask(&self, group: &str, request: Request) -> Answer {
        let (sender, answer) = oneshot::channel();
        let _ = self.0.send((group.to_owned(), request, sender));
        answer.await.unwrap_or(Err(Error::NotCoordinator))
    }
}

/// The shard of the groups, and the epoch in which this node leads it.
fn own_shard(worker: &Arc<Worker>) -> Option<(Shard, u32)> {
    let shard = Shard::new(worker, worker.shared.catalog.known().groups.as_ref()?, 0).ok()?;
    let epoch = worker.shared.leaders().own_epoch(shard.log)?;
    Some((shard, epoch))
}

/// Whether this node should be the coordinator now.
pub fn is_here(worker: &Arc<Worker>) -> bool {
    own_shard(worker).is_some()
}

/// The coordinator's task. It never ends.
pub async fn run(worker: Arc<Worker>, letters: Letters) {
    let (shared, mut letters) = (&worker.shared, letters.lock().await);
    let mut pause = Duration::ZERO;
    loop {
        shared.board.kafka().groups.put(Vec::new());
        let refusing = async { while letters.recv().await.is_some() {} };
        let _ = timeout(pause, refusing).await;
        pause = PAUSE / 4;
        let Some((shard, epoch)) = own_shard(&worker) else {
            continue;
        };
        let end = match shard.topic.logs.len() {
            1 => Office::new(shard, epoch).serve(&mut letters).await,
            _ => End::ForeignRecords,
        };
        pause = if end == End::Failed {
            PAUSE
        } else {
            LONG_PAUSE
        };
        if end == End::ForeignRecords {
            let why = "the stream __kafka_groups was made by another program or a later version, \
                       so no group can work; fix: upgrade this node, or run `millrace stream \
                       delete __kafka_groups --yes`, which deletes the offsets of all groups";
            shared.note_trouble(why.to_owned());
        }
    }
}

enum Event {
    Letter(Letter),
    Outcome(Outcome),
    Tick,
}

/// One tenure and its requests. Dropping it answers them with `NOT_COORDINATOR`.
struct Office {
    shard: Shard,
    epoch: u32,
    tenure: Tenure,
    waiting: BTreeMap<Ticket, oneshot::Sender<Answer>>,
    tickets: Ticket,
    seen: (Arc<Leaders>, Arc<Topics>),
}

fn surroundings(shared: &Shared, seen: &(Arc<Leaders>, Arc<Topics>), own_log: u16) -> Surroundings {
    let (leaders, topics) = seen;
    let seats = (0..).zip(&leaders.seats);
    Surroundings {
        epochs: seats
            .filter_map(|(log, it)| Some((log, it.leader?.1)))
            .collect(),
        own_log,
        streams: topics.by_stream_id().into_keys().collect(),
        grown: (topics.by_stream.values())
            .filter(|it| it.growth.shown_at_ms > 0)
            .map(|it| (it.key.id, (it.growth.shown_at_ms, it.added())))
            .collect(),
        is_mirrored: leaders.sites > 1,
        allows_pieces: leaders.allows_pieces,
        batch_bytes: shared.config.log.max_batch_bytes,
        rewrite_bytes: REWRITE_BYTES.min(shared.config.log.segment_bytes as usize / 4),
        memory_bytes: shared.kafka.memory_bytes / GROUPS_PART,
    }
}

impl Office {
    fn new(shard: Shard, epoch: u32) -> Office {
        let shared = &shard.worker.shared;
        let seen = (shared.leaders(), shared.catalog.known());
        Office {
            tenure: Tenure::new(surroundings(shared, &seen, shard.log)),
            waiting: BTreeMap::new(),
            tickets: 0,
            shard,
            epoch,
            seen,
        }
    }

    async fn serve(mut self, letters: &mut mpsc::UnboundedReceiver<Letter>) -> End {
        let (shared, began) = (self.shard.worker.shared.clone(), Instant::now());
        let mut call: Option<Pin<Box<dyn Future<Output = Outcome> + Send>>> = None;
        let (mut ticks, mut reporter) = (interval(TICK), report::Reporter::default());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if let Some(next) = self.tenure.next_call() {
                call = Some(Box::pin(carry_out(self.shard.clone(), next)));
            }
            let outcome = async {
                match &mut call {
                    Some(call) => Event::Outcome(call.await),
                    None => std::future::pending().await,
                }
            };
            let tick = async {
                ticks.tick().await;
                Event::Tick
            };
            let letter = async { letters.recv().await.map_or(Event::Tick, Event::Letter) };
            let event = or(outcome, or(tick, letter)).await;
            if !self.look_around() {
                return End::Failed;
            }
            let (now_ms, was_loading) = (shared.now_ms(), self.tenure.table().is_none());
            match event {
                Event::Letter((group, request, sender)) => {
                    self.tickets += 1;
                    self.waiting.insert(self.tickets, sender);
                    self.tenure.handle(now_ms, self.tickets, &group, request);
                }
                Event::Outcome(outcome) => {
                    call = None;
                    if let Err(end) = self.tenure.on_outcome(now_ms, outcome) {
                        return end;
                    }
                }
                Event::Tick => {
                    self.tenure.on_time(now_ms);
                    self.tenure
                        .table()
                        .inspect(|it| reporter.advance(&self.shard.worker, it));
                }
            }
            if was_loading && self.tenure.table().is_some() {
                let loaded_ms = began.elapsed().as_millis() as u64;
                tracing::info!(loaded_ms, "this node coordinates the Kafka groups");
            }
            for (ticket, answer) in self.tenure.take_answers() {
                let _ = self
                    .waiting
                    .remove(&ticket)
                    .expect("it has one answer")
                    .send(answer);
            }
        }
    }

    /// Passes on what has changed in the cluster. Returns whether this node still leads.
    fn look_around(&mut self) -> bool {
        let shared = &self.shard.worker.shared;
        let (leaders, topics) = (shared.leaders(), shared.catalog.known());
        if Arc::ptr_eq(&leaders, &self.seen.0) && Arc::ptr_eq(&topics, &self.seen.1) {
            return true;
        }
        let leads = leaders.own_epoch(self.shard.log) == Some(self.epoch)
            && topics.groups.as_ref() == Some(&self.shard.topic);
        self.seen = (leaders, topics);
        self.tenure
            .set_surroundings(surroundings(shared, &self.seen, self.shard.log));
        leads
    }
}

async fn carry_out(shard: Shard, call: Call) -> Outcome {
    let outcome = match call {
        Call::FindStart => find_start(&shard).await.map(Outcome::Found),
        Call::FindEnd => shard.offsets().await.ok().map(|it| Outcome::Found(it.end)),
        Call::Read(from) => read(&shard, from).await,
        Call::Append(at, records) => append(&shard, at, records).await,
        Call::Mark(offset) => {
            let set = Cursor {
                operation: Operation::Set,
                name: Name::new(CURSOR),
                offset: Offset(offset),
                marking: Marking::Replace,
                trim_after_s: Some(0),
                ..list_cursors()
            };
            shard.ask(set).await.ok().map(|_| Outcome::Marked)
        }
    };
    outcome.unwrap_or(Outcome::Failed)
}

async fn find_start(shard: &Shard) -> Option<u64> {
    let (Body::CursorOk(ok), _) = shard.ask(list_cursors()).await.ok()? else {
        return None;
    };
    let own = ok.entries.iter().find(|it| it.name.as_str() == CURSOR);
    Some(own.map_or(ok.log_start, |it| it.offset.max(ok.log_start)).0)
}

async fn read(shard: &Shard, from: u64) -> Option<Outcome> {
    let Met::Records(found) = shard.read(from, READ_BYTES, 0).wait().await.ok()? else {
        return Some(Outcome::Read(Vec::new(), Position::default()));
    };
    let mut records = Vec::new();
    for batch in found.batches() {
        for record in batch.ok()?.records() {
            let (offset, record) = record.ok()?;
            let (key, value) = (record.key.to_vec(), record.value.to_vec());
            records.extend((offset >= from).then_some(Record { key, value }));
        }
    }
    let (offset, epoch) = (found.ok.next.0, found.ok.last_epoch.0);
    Some(Outcome::Read(records, Position { offset, epoch }))
}

async fn append(shard: &Shard, at: Position, records: Vec<Record>) -> Option<Outcome> {
    let (mut batch, now_us) = (BatchBuilder::new(), shard.worker.shared.now_ms() * 1000);
    for Record { key, value } in &records {
        batch.push(&record::Record::new(now_us, value).with_key(key));
    }
    let append = AppendIf {
        level: Level::Quorum.number(),
        timeout_ms: WRITE_MS,
        offset: Offset(at.offset),
        epoch: Epoch(at.epoch),
    };
    match shard
        .append(append, batch.finish().into(), None)
        .wait()
        .await
    {
        Ok((Body::AppendOk(ok), _)) => Some(Outcome::Appended(Position {
            offset: ok.base_offset.0 + records.len() as u64,
            epoch: ok.epoch.0,
        })),
        Err(failed) if failed.is(Code::NoSpace) => {
            let why = "the disk has no room for commits, so a new coordinator would repeat records";
            let why = format!("{why}; fix: {}", Code::NoSpace.fix());
            shard.worker.shared.note_trouble(why);
            Some(Outcome::NoSpace(records))
        }
        _ => None,
    }
}
