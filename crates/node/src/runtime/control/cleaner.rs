//! Cleans the compacted logs that this node leads, one at a time, as a client inside the node.
//!
//! `client/src/snapshots/cleaner.rs` does a run. This file says when, paces it, and tells `status`
//! of logs that are overdue. It stores nothing: after a restart or an election, a run begins anew.

use crate::background::run_in_background;
use crate::datadir::files::available;
use crate::runtime::cluster::node::Node;
use crate::security::member;
use crate::status::problems::{Problem, node::keys_missing};
use crate::status::{LogStatus, Role, Slot};
use bytes::Bytes;
use millrace_client::driver::{ClientError, Cursors, CursorsConfig, Streams, StreamsConfig};
use millrace_client::snapshots::{Cleaned, Order, Outcome, clean, due_bytes};
use millrace_client::{Failure, Scope};
use millrace_wire::catalog::{COMPACTION_LAG_MS, DELETE_RETENTION_MS, USUAL_DELETE_RETENTION_MS};
use millrace_wire::code::Code;
use millrace_wire::limits::{BACKGROUND_SLICE, CHUNK_BYTES, CLEANER_KEYS, SPACE_RESERVE};
use millrace_wire::record::stop_counting_this_thread;
use millrace_wire::types::{Epoch, LogId, Offset, ShardId};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::channel;
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::runtime::Runtime;

/// The name of a run's thread. A panic there fails only that run.
pub(crate) const RUN_THREAD: &str = "cleaning";

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The pause after a failed run. It doubles up to the second figure, because each run may leave
/// garbage of a snapshot's size.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(3_600);
/// `status` shows an overdue log after this long. An election alone may fail one run.
const OVERDUE_SHOWN: Duration = Duration::from_secs(30);
/// A read costs the disk less than a write, and a run reads each byte at least twice.
const READS_PER_WRITE: usize = 8;

/// What the cleaner knows of a log that this node leads.
#[derive(Default)]
struct Known {
    /// The id of the log's stream, and this leader's epoch.
    lead: (u64, Epoch),
    /// None until a run has looked.
    snapshot_bytes: Option<u64>,
    /// The log start and the size at the last run that read the whole log.
    last_run: Option<(Offset, u64)>,
    /// When records that were too young for that run are old enough.
    aged_at: Option<Instant>,
    failures: u32,
    retry_at: Option<Instant>,
    /// Why the last run failed.
    trouble: Option<Trouble>,
    overdue_since: Option<Instant>,
}

enum Trouble {
    KeysMissing,
    Other(String),
}

impl From<ClientError> for Trouble {
    fn from(error: ClientError) -> Trouble {
        match error.failure() {
            Some(Failure::Refused { code, .. }) if *code == Some(Code::SnapshotMissing) => {
                Trouble::KeysMissing
            }
            Some(Failure::Refused { code, .. }) if *code == Some(Code::TooLarge) => Trouble::Other(
                "its keys are too many for one snapshot; fix: use a stream with more shards".into(),
            ),
            _ => Trouble::Other(error.to_string()),
        }
    }
}

impl Known {
    /// The size at which the next run begins. Until its start moves, a log must grow by half.
    fn due_bytes(&self, log: &LogStatus, segment_bytes: u64) -> u64 {
        let last = self.last_run.filter(|it| it.0 == log.log_start_offset);
        let last = last.filter(|_| self.aged_at.is_none_or(|at| Instant::now() < at));
        let grown = last.map_or(0, |(_, bytes)| bytes + bytes / 2);
        due_bytes(self.snapshot_bytes.unwrap_or(0), segment_bytes).max(grown)
    }

    /// A new leader also looks whether its copy has a snapshot.
    fn is_due(&self, log: &LogStatus, segment_bytes: u64) -> bool {
        let is_unchecked =
            self.snapshot_bytes.is_none() && log.log_start_offset > log.first_offset();
        self.retry_at.is_none_or(|at| at <= Instant::now())
            && (is_unchecked || log.size.record_bytes >= self.due_bytes(log, segment_bytes))
    }

    fn take_in(&mut self, log: &LogStatus, result: Result<(Cleaned, Duration), Trouble>) {
        let (cleaned, lag) = match result {
            Ok((
                Cleaned {
                    outcome: Outcome::NoRoom(bytes),
                    ..
                },
                _,
            )) => {
                let megabytes = bytes.div_ceil(500_000);
                let why = format!("its snapshot needs {megabytes} MB of free disk; fix: free that");
                return self.fail(log, Trouble::Other(why));
            }
            Ok(ended) => ended,
            Err(trouble) => return self.fail(log, trouble),
        };
        (self.failures, self.trouble) = (0, None);
        self.snapshot_bytes = Some(cleaned.snapshot_bytes);
        let mut bytes = log.size.record_bytes;
        match cleaned.outcome {
            Outcome::NotDue | Outcome::NoRoom(_) => return,
            Outcome::TooLittle => {}
            Outcome::Done { records, kept } => {
                bytes += cleaned.snapshot_bytes;
                tracing::info!(
                    log = name_of(log),
                    "cleaned: {kept} of {records} records stay"
                );
            }
        }
        self.last_run = Some((log.log_start_offset, bytes));
        self.aged_at = Instant::now().checked_add(lag).filter(|_| !lag.is_zero());
    }

    fn fail(&mut self, log: &LogStatus, trouble: Trouble) {
        if let Trouble::Other(why) = &trouble {
            tracing::info!(
                log = name_of(log),
                "a cleaning has failed, and is repeated: {why}"
            );
        }
        let pause = FIRST_PAUSE * (1 << self.failures.min(16));
        self.retry_at = Some(Instant::now() + pause.min(LONGEST_PAUSE));
        (self.failures, self.trouble) = (self.failures + 1, Some(trouble));
    }

    fn problem(&mut self, log: &LogStatus, segment_bytes: u64) -> Option<Problem> {
        let bytes = log.size.record_bytes;
        let why = match &self.trouble {
            Some(Trouble::KeysMissing) => return keys_missing(log),
            Some(Trouble::Other(why)) => why,
            None if bytes / 2 > self.due_bytes(log, segment_bytes) => {
                "the cleaner is slower than the appends; fix: append less, or add nodes"
            }
            None => {
                self.overdue_since = None;
                return None;
            }
        };
        let since = self.overdue_since.get_or_insert_with(Instant::now);
        (since.elapsed() >= OVERDUE_SHOWN).then(|| Problem::CleaningOverdue {
            log: log.log,
            megabytes: bytes / 1_000_000,
            why: why.to_owned(),
        })
    }
}

/// The compacted logs that this node leads.
fn led_logs(node: &Node) -> BTreeMap<LogId, Arc<LogStatus>> {
    let published = Vec::from_iter(node.published.iter().map(Slot::read));
    let logs = published.iter().flat_map(|it| it.iter());
    let is_compacted = |log: &LogStatus| log.tag.as_ref().is_some_and(|it| it.is_compacted());
    let led = logs.filter(|it| it.role == Role::Leader && is_compacted(it));
    led.map(|it| (it.log, it.clone())).collect()
}

fn name_of(log: &LogStatus) -> impl tracing::Value {
    let name = log.stream().map(|it| format!("{}/{}", it.name, it.shard));
    name.map(tracing::field::display)
}

fn lead_of(log: &LogStatus) -> (u64, Epoch) {
    (log.tag.map_or(0, |it| it.id()), log.epoch)
}

/// The thread of the cleaner. It never ends.
pub(crate) fn run(node: &Node) {
    let (segment_bytes, mut all) = (node.config.log.segment_bytes, BTreeMap::new());
    let (mut last, mut is_running) = (LogId::default(), false);
    let (sender, results) = channel::<(Arc<LogStatus>, _)>();
    let sender = &sender;
    thread::scope(|scope| {
        loop {
            if let Ok((log, result)) = results.recv_timeout(LOOK_EVERY) {
                let known = all.get_mut(&log.log);
                if let Some(known) = known.filter(|it: &&mut Known| it.lead == lead_of(&log)) {
                    known.take_in(&log, result);
                }
                is_running = false;
            }
            let logs = led_logs(node);
            all.retain(|id, it| logs.get(id).is_some_and(|log| lead_of(log) == it.lead));
            let mut problems = Vec::new();
            for (id, log) in &logs {
                let known = all.entry(*id).or_default();
                known.lead = lead_of(log);
                problems.extend(known.problem(log, segment_bytes));
            }
            node.uncleaned.put(problems);
            let due = logs
                .values()
                .filter(|it| !is_running && all[&it.log].is_due(it, segment_bytes));
            // The logs take turns.
            let Some(log) = due.min_by_key(|it| (it.log <= last, it.log)).cloned() else {
                continue;
            };
            let urgent_bytes = 2 * all[&log.log].due_bytes(&log, segment_bytes);
            last = log.log;
            let work = move || {
                let result = catch_unwind(AssertUnwindSafe(|| run_once(node, &log, urgent_bytes)));
                let panicked = |_| Err(Trouble::Other("a bug; fix: report the node's log".into()));
                let _ = sender.send((log, result.unwrap_or_else(panicked)));
            };
            let thread = thread::Builder::new().name(RUN_THREAD.to_owned());
            is_running = thread.spawn_scoped(scope, work).is_ok();
        }
    })
}

/// Also returns the stream's lag. While the log is below `urgent_bytes`, the run is paced, and
/// leaves the CPUs to others.
fn run_once(
    node: &Node,
    log: &LogStatus,
    urgent_bytes: u64,
) -> Result<(Cleaned, Duration), Trouble> {
    stop_counting_this_thread();
    let other = |error: std::io::Error| Trouble::Other(error.to_string());
    if !node.config.node.admin_control {
        return Err(Trouble::Other(Code::OrdersOff.explain([0; 2])));
    }
    let free_bytes = available(&node.config.node.data_dir).map_err(other)?;
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().thread_name(RUN_THREAD).build();
    let is_urgent = AtomicBool::new(false);
    let work = async {
        let (cursors, order) = prepare(node, log, free_bytes).await?;
        let (cursors, shard, is_urgent) = (&cursors, order.shard.0, &is_urgent);
        let ask = |body, payload: Bytes| async move {
            let sent = payload.len();
            let (body, payload) = cursors.request(shard, body, payload).await?;
            let now = status_of(node, log.log).filter(|it| lead_of(it) == lead_of(log));
            let now = now.ok_or(Failure::Refused {
                code: Some(Code::NotLeader),
                details: [0; 2],
            })?;
            if now.size.record_bytes >= urgent_bytes {
                is_urgent.store(true, Relaxed);
            } else {
                let mut cost = sent + payload.len() / READS_PER_WRITE;
                // In slices, or packing would take all credit first.
                while let slice @ 1.. = cost.min(BACKGROUND_SLICE) {
                    node.spares.pace.wait_for_work(slice);
                    cost -= slice;
                }
            }
            Ok((body, payload))
        };
        let cleaned = clean(&order, ask).await.map_err(ClientError::from)?;
        Ok((cleaned, Duration::from_micros(order.lag_us)))
    };
    humbly_until(&is_urgent, &runtime.map_err(other)?, work)
}

/// Does the work at a low priority until it is urgent, because busy CPUs would starve it for good.
/// A thread cannot raise its priority again, so this one then takes the work over.
fn humbly_until<T: Send>(
    is_urgent: &AtomicBool,
    runtime: &Runtime,
    work: impl Future<Output = T> + Send,
) -> T {
    let mut work = pin!(work);
    let begin = || {
        run_in_background(10);
        stop_counting_this_thread();
        runtime.block_on(poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Pending if is_urgent.load(Relaxed) => Poll::Ready(None),
            polled => polled.map(Some),
        }))
    };
    let ended = thread::scope(|scope| {
        let humble = thread::Builder::new().name(RUN_THREAD.to_owned());
        let joined = humble.spawn_scoped(scope, begin).ok()?.join();
        joined.unwrap_or_else(|panic| resume_unwind(panic))
    });
    ended.unwrap_or_else(|| {
        run_in_background(0);
        runtime.block_on(work)
    })
}

fn status_of(node: &Node, log: LogId) -> Option<Arc<LogStatus>> {
    let published = node.published[node.owner(log)?].read();
    published.iter().find(|it| it.log == log).cloned()
}

/// Looks the stream's settings up, and connects to its logs.
async fn prepare(
    node: &Node,
    log: &LogStatus,
    free_bytes: u64,
) -> Result<(Cursors, Order), Trouble> {
    let (address, credentials) = (
        member::own_address(&node.config),
        member::credentials(&node.security),
    );
    let (tag, label) = log.tag.zip(log.stream()).expect("it is compacted");
    let config = StreamsConfig::new().credentials(credentials.clone());
    let table = Streams::connect(&address, &config).await?.table().await?;
    let entry = table.entries.into_iter().find(|it| it.key.id == label.id);
    // Without its settings, the cleaner could remove what the stream must still keep.
    let Some(entry) = entry.filter(|it| it.settings.is_compacted()) else {
        let why = "the list of streams lacks its settings; fix: run `millrace stream repair`";
        return Err(Trouble::Other(why.to_owned()));
    };
    let time_us = |key, usual| {
        let ms = entry.settings.get(key).unwrap_or(usual).parse();
        ms.unwrap_or(u64::MAX).saturating_mul(1000)
    };
    let random = || getrandom::u64().expect("the kernel has random numbers");
    let order = Order {
        shard: ShardId(label.shard),
        start: tag.start,
        epoch: log.epoch,
        log_start: tag.start.shown_offset(log.log_start_offset),
        now_us: UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64,
        log_bytes: log.size.record_bytes,
        segment_bytes: node.config.log.segment_bytes,
        batch_bytes: node.config.log.max_batch_bytes,
        // The other half stays for appends.
        room_bytes: free_bytes.saturating_sub(SPACE_RESERVE) / 2,
        lag_us: time_us(COMPACTION_LAG_MS, "0"),
        delete_retention_us: time_us(DELETE_RETENTION_MS, USUAL_DELETE_RETENTION_MS),
        chunk_bytes: CHUNK_BYTES,
        most_keys: CLEANER_KEYS,
        seeds: [random(), random()],
    };
    let config = CursorsConfig::new().within(Scope::Stream(entry.into()));
    let cursors = Cursors::connect(&address, &config.credentials(credentials)).await?;
    Ok((cursors, order))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::getpriority_process;

    #[test]
    fn urgent_work_goes_on_at_the_usual_priority() {
        let niceness = || getpriority_process(Some(rustix::thread::gettid())).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let (usual, is_urgent) = (niceness(), AtomicBool::new(false));
        let seen = humbly_until(&is_urgent, &runtime.unwrap(), async {
            tokio::task::yield_now().await;
            let before = niceness();
            is_urgent.store(true, Relaxed);
            tokio::task::yield_now().await;
            [before, niceness()]
        });
        assert_eq!(seen, [usual.max(10), usual]);
    }
}
