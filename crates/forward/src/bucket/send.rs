//! The sender of one task: a thread that does what `rules/sender.rs` decides.
//!
//! The sender thread looks up pending records, reads them from the log and sends them. The target's
//! responses decide which references leave the ring. A slow target blocks only this thread. After a
//! failure the sender restarts and asks the target which records have arrived.
//!
//! After a 409 (already exists), the sender reads the target's record and compares the values. A
//! ReductStore keeps a half-written record permanently, and lists it as complete after being
//! killed.

use super::files::RingError;
use super::follow::News;
use super::index::Row;
use super::records::{At, Labels, Records};
use super::store::{Run, Store, Task, Trouble, lock};
use super::target::{Heard, Target, Unready, fix_of};
use crate::rules::http::{Answer, Attempt, Batch, Head, has_single_address, query, read_lengths};
use crate::rules::ring::{self, Operation};
use crate::rules::sender::{
    Action, Kind, Lost, Next, Reference, Reply, Report, Request, Sender, Settings,
};
use crate::rules::verdict::Loss;
use millrace_client::transport::pem::Unusable;
use millrace_engine::faults::{self, Fault};
use millrace_engine::link::LinkStatus;
use millrace_wire::limits::BUCKET_STOP_S;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, MutexGuard, RwLockReadGuard, TryLockError};
use std::thread;
use std::time::{Duration, Instant};

/// How many references of a ring the sender sees at once.
const VIEW: usize = crate::rules::http::RECORDS_MOST;
/// How often rings and orders are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Losses within this interval share one log line.
const LOG_LOSSES: Duration = Duration::from_secs(10);
/// Limit on the result pages read for one query to the target.
const PAGES_MOST: usize = 20;

/// What a target has of the records that it was asked about.
struct Listing {
    /// Times and lengths.
    found: Vec<(u64, u64)>,
    /// The listing is complete up to this record time, and says nothing about later records.
    through: u64,
}

struct Sending<'a> {
    store: &'a Store,
    place: usize,
    task: &'a Task,
    sender: Sender,
    records: Records,
    target: Result<Target, Unready>,
    /// The last refusal of the target's certificate.
    refused: Option<Unusable>,
    news: &'a SyncSender<News>,
    /// Shards that the indexer has caught up on. References queued for them from now on are new.
    shards: BTreeSet<u16>,
    /// Losses since the last line about them.
    unlogged: u64,
    logged: Option<Instant>,
    /// The cause in the last line about the link.
    logged_cause: String,
    /// Makes a clean stop wait for the write under way.
    writing: Option<RwLockReadGuard<'a, ()>>,
    since: Instant,
}

/// Sends until the store is closed.
pub(super) fn run(store: &Store, place: usize, news: &SyncSender<News>) -> Result<(), Trouble> {
    let task = &store.base.tasks[place];
    let settings = Settings {
        max_bytes_per_s: task.config.max_bytes_per_s,
        trust_409: faults::active(Fault::Trust409),
    };
    let seed = RandomState::new().build_hasher().finish();
    lock(&store.rings[place]).touch_all();
    let mut sending = Sending {
        store,
        place,
        task,
        sender: Sender::new(settings, seed, 0),
        records: store.base.records(),
        target: Target::new(&task.config),
        refused: None,
        news,
        shards: BTreeSet::new(),
        unlogged: 0,
        logged: None,
        logged_cause: String::new(),
        writing: None,
        since: Instant::now(),
    };
    loop {
        if store.is_closed() {
            return Err(Trouble::Closed);
        }
        sending.step()?;
    }
}

/// Lets no task begin a write, and waits for the writes under way. A cut write can leave unfinished
/// records at a ReductStore.
pub(super) fn finish_writes(run: &Run) {
    run.is_draining.store(true, Ordering::SeqCst);
    let until = Instant::now() + Duration::from_secs(BUCKET_STOP_S);
    while matches!(run.writes.try_write(), Err(TryLockError::WouldBlock)) {
        if Instant::now() > until {
            tracing::warn!(
                id = "ForwardCut",
                "a target has not answered a write within {BUCKET_STOP_S} s of the stop; nothing \
                 is lost: the next start asks the target which records have arrived"
            );
            return;
        }
        thread::sleep(POLL_INTERVAL / 10);
    }
}

impl Sending<'_> {
    fn now(&self) -> u64 {
        self.since.elapsed().as_micros() as u64
    }

    fn rings(&self) -> MutexGuard<'_, super::rings::Rings> {
        lock(&self.store.rings[self.place])
    }

    fn step(&mut self) -> Result<(), Trouble> {
        self.take_orders();
        let shards = 0..self.store.shards;
        let whole: BTreeSet<u16> = shards.filter(|shard| self.store.is_whole(*shard)).collect();
        let touched = self.rings().take_touched();
        for entry in touched {
            let shard = self.store.shard_of(&entry);
            if !whole.contains(&shard) {
                let why = format!("the log of shard {shard} is still read for the index");
                lock(&self.task.told).cause = why;
                // Wait until the indexer has replayed the log. Otherwise the sender would treat
                // replayed references as new, although they may have been sent before the restart.
                self.rings().touch(&entry);
                continue;
            }
            if !self.rings().has(&entry) {
                self.sender.forget(&entry);
                continue;
            }
            let pending = self.rings().peek(&entry, VIEW);
            let pending = match pending {
                Err(RingError::Damaged(_)) => return Err(self.renew(&entry)),
                other => other?,
            };
            let pending = pending.iter().map(|pending| Reference {
                sequence: pending.sequence,
                time: pending.reference.time_us,
                update: pending.reference.operation == Operation::Update,
            });
            let pending = pending.collect::<Vec<_>>();
            if !self.shards.contains(&shard) {
                self.sender.begin(&entry, &pending);
            }
            self.sender.offer(&entry, &pending);
        }
        self.shards = whole;
        match self.sender.next(self.now()) {
            Next::Wait(until) => {
                self.tell();
                let left = Duration::from_micros(until.saturating_sub(self.now()));
                thread::sleep(left.min(POLL_INTERVAL));
                Ok(())
            }
            Next::Send(request) => {
                let report = self.carry(&request)?;
                self.count(&report);
                let refused = self.target.as_ref().ok().and_then(Target::take_refusal);
                self.refused = refused.or(self.refused.take());
                if matches!(report.reply, Reply::Nothing(_)) && self.task.config.ca_file.is_some() {
                    // The target may have a certificate of a CA that the file has gained since.
                    self.target = Target::new(&self.task.config);
                }
                let actions = self.sender.finish(self.now(), report);
                for action in actions {
                    self.act(action)?;
                }
                self.writing = None;
                self.tell();
                Ok(())
            }
        }
    }

    fn take_orders(&mut self) {
        let is_paused = self.sender.status().word == LinkStatus::Paused;
        let wants_pause = self.task.is_paused.load(Ordering::Acquire);
        let hurry = self.task.hurry.swap(false, Ordering::AcqRel);
        let now = self.now();
        if wants_pause && !is_paused {
            self.sender.pause(now);
        } else if !wants_pause && (is_paused || hurry) {
            self.sender.resume(now);
        }
    }

    /// Publishes the state of the link, and logs each new status or cause.
    fn tell(&mut self) {
        let mut status = self.sender.status().clone();
        status.fix = fix_of(&status.cause, self.refused.as_ref()).unwrap_or(status.fix);
        if let Err(unready) = &self.target
            && status.word != LinkStatus::Paused
        {
            status.word = LinkStatus::Disconnected;
            status.cause.clone_from(&unready.why);
            status.fix = unready.fix;
        }
        let mut told = lock(&self.task.told);
        if told.status != status.word {
            told.since = Instant::now();
        }
        if told.status != status.word || self.logged_cause != status.cause {
            self.logged_cause.clone_from(&status.cause);
            let (task, cause, fix) = (&self.task.config.name, &status.cause, status.fix);
            match status.word {
                LinkStatus::Disconnected => {
                    tracing::warn!(id = "ForwardDisconnected", %task, "{cause}; fix: {fix}");
                }
                LinkStatus::WaitingForCredit => {
                    tracing::warn!(id = "ForwardWaits", %task, "{cause}; fix: {fix}");
                }
                word if cause.is_empty() => {
                    tracing::info!(id = "ForwardStatus", %task, "{}", word.name());
                }
                word => tracing::info!(id = "ForwardStatus", %task, "{}; {cause}", word.name()),
            }
        }
        told.status = status.word;
        told.cause.clone_from(&status.cause);
        status.fix.clone_into(&mut told.fix);
    }

    fn count(&self, report: &Report) {
        let mut told = lock(&self.task.told);
        match &report.reply {
            Reply::Nothing(_) => *told.errors.entry(0).or_default() += 1,
            Reply::Answer(answer) => {
                if !(200..300).contains(&answer.status) {
                    *told.errors.entry(answer.status).or_default() += 1;
                }
                for error in answer.errors.values() {
                    *told.errors.entry(error.code).or_default() += 1;
                }
            }
            Reply::Listed { .. } | Reply::Uptime(_) | Reply::Unsent | Reply::Unread(_) => {}
        }
    }

    fn act(&mut self, action: Action) -> Result<(), Trouble> {
        match action {
            Action::Settle { entry, sequences } => {
                self.rings().settle(&entry.into(), &sequences)?;
            }
            Action::Count { entry, counts } => {
                let task = &self.task.config.name;
                if counts.resent > 0 {
                    tracing::warn!(id = "ForwardResent", %task, %entry, records = counts.resent,
                        "the target keeps unfinished records from a broken connection; complete \
                         copies are in the target's entry {entry}/resent");
                }
                let mut rings = self.rings();
                let mut is_first = false;
                rings.count(&entry, |tally| {
                    is_first = tally.conflicts == 0 && counts.conflicts > 0;
                    tally.delivered += counts.delivered;
                    tally.updated += counts.updated;
                    tally.conflicts += counts.conflicts;
                    tally.resent += counts.resent;
                });
                if is_first {
                    tracing::warn!(id = "ForwardConflict", %task, %entry,
                        "the target has other records of this entry with the same times; fix: set \
                         prefix if several devices write the same entries");
                }
            }
            Action::Lose { entry, lost } => {
                let Lost { time, cause, why } = lost;
                let (task, name) = (&self.task.config.name, cause.name());
                self.unlogged += 1;
                if self
                    .logged
                    .is_none_or(|logged| logged.elapsed() >= LOG_LOSSES)
                {
                    let records = std::mem::take(&mut self.unlogged);
                    tracing::warn!(id = "ForwardLost", %task, %entry, time, cause = name, records,
                        "{why}");
                    self.logged = Some(Instant::now());
                }
                self.rings().count(&entry, |tally| tally.lose(cause, 1));
                lock(&self.task.told).last_loss = format!("{name}: {why}");
            }
            Action::Requeue {
                entry,
                times,
                update,
            } => self.requeue(&entry, &times, update)?,
            Action::ReadToken => self.target = Target::new(&self.task.config),
        }
        Ok(())
    }

    /// Asks the indexer to queue again what the target may have forgotten.
    fn requeue(&self, entry: &str, times: &[u64], update: bool) -> Result<(), Trouble> {
        let operation = if update {
            Operation::Update
        } else {
            let task = &self.task.config.name;
            tracing::warn!(id = "ForwardForgotten", %task, %entry, records = times.len(),
                "the target has restarted without records that it had acknowledged; they are sent \
                 again");
            Operation::Write
        };
        let reference = |time_us| ring::Reference { operation, time_us };
        let references = times.iter().copied().map(reference).collect();
        let news = News::Forgotten(self.place, entry.into(), references);
        self.news.send(news).map_err(|_| Trouble::Closed)
    }

    /// Does a request, and reports what came of it.
    fn carry(&mut self, request: &Request) -> Result<Report, Trouble> {
        if self.target.is_err() {
            self.target = Target::new(&self.task.config);
        }
        let reply = match (&self.target, request.kind) {
            (Err(unready), _) => Reply::Nothing(unready.why.clone()),
            (Ok(target), Kind::CreateBucket) => {
                let json = vec![("content-type".to_owned(), "application/json".to_owned())];
                let time = self.time_out(0);
                answer(target.ask("POST", "", &json, b"{}".to_vec(), time), None)
            }
            (Ok(target), Kind::Ask) => match self.list(target, request) {
                Ok(listing) => self.compare(request, &listing)?,
                Err(reply) => reply,
            },
            // A millrace has made durable what it acknowledges, so its restarts do not matter.
            (Ok(target), Kind::Uptime) if target.decodes() => Reply::Uptime(u64::MAX),
            (Ok(target), Kind::Uptime) => {
                let uptime = target.uptime(self.time_out(0));
                uptime.map_or_else(Reply::Nothing, Reply::Uptime)
            }
            (Ok(target), Kind::Check) => match self.list(target, request) {
                Ok(Listing { found, through }) => Reply::Listed {
                    times: found.into_iter().map(|(time, _)| time).collect(),
                    others: Vec::new(),
                    through,
                },
                Err(reply) => reply,
            },
            (Ok(_), Kind::Write | Kind::Update) => return self.write(request),
        };
        Ok(Report {
            reply,
            taken: request.times.len(),
            lost: Vec::new(),
            bytes: 0,
        })
    }

    fn time_out(&self, bytes: u64) -> Duration {
        Duration::from_micros(self.sender.time_out(bytes))
    }

    /// The entry's name at the target.
    fn entry(&self, request: &Request) -> String {
        let prefix = &self.task.config.prefix;
        let slash = if prefix.is_empty() { "" } else { "/" };
        format!("{prefix}{slash}{}", request.target_entry())
    }

    /// A request without records for the entry at the target.
    fn batch(&self, request: &Request, attempt: Attempt) -> Batch {
        Batch::to(&self.entry(request), attempt, self.decodes())
    }

    fn decodes(&self) -> bool {
        self.target.as_ref().is_ok_and(Target::decodes)
    }

    /// Starts a query for the records from one time to another. Returns the path of its pages.
    fn query(&self, target: &Target, request: &Request, times: [u64; 2]) -> Result<String, Reply> {
        let entry = self.entry(request);
        let json = vec![("content-type".to_owned(), "application/json".to_owned())];
        let (path, body) = (format!("/{entry}/q"), query(times[0], times[1]));
        let asked = match target.ask("POST", &path, &json, body.into(), self.time_out(0)) {
            Ok(heard) if heard.status == 200 => heard,
            other => return Err(answer(other, None)),
        };
        let id: Option<serde_json::Value> = serde_json::from_slice(&asked.body).ok();
        match id.and_then(|answer| answer["id"].as_u64()) {
            Some(id) => Ok(format!("/{entry}/batch?q={id}")),
            None => Err(Reply::Nothing("the answer to a query has no id".to_owned())),
        }
    }

    /// The times and lengths on a query's next page, and whether it is the last one.
    fn page(&self, target: &Target, pages: &str) -> Result<(Vec<(u64, u64)>, bool), String> {
        let page = target.ask("HEAD", pages, &[], Vec::new(), self.time_out(0))?;
        match page.status {
            204 => Ok((Vec::new(), true)),
            200 => read_lengths(page.headers()).map_err(|error| error.to_string()),
            status => Err(format!("a page of a query ended with {status}")),
        }
    }

    /// Asks which records the target has.
    fn list(&self, target: &Target, request: &Request) -> Result<Listing, Reply> {
        let (Some(first), Some(last)) = (request.times.first(), request.times.last()) else {
            return Err(Reply::Unsent);
        };
        let pages = self.query(target, request, [*first, *last])?;
        let (mut found, mut through) = (Vec::new(), None);
        for _ in 0..PAGES_MOST {
            let (records, is_last) = match self.page(target, &pages) {
                Ok(page) => page,
                // On a slow line, the query may expire while a page travels.
                Err(_) if through.is_some() => break,
                Err(why) => return Err(Reply::Nothing(why)),
            };
            through = through.max(records.last().map(|(time, _)| *time));
            let records = records.into_iter();
            found.extend(records.filter(|(time, _)| request.times.contains(time)));
            if is_last {
                through = Some(*last);
                break;
            }
        }
        let through = through.unwrap_or(*first);
        Ok(Listing { found, through })
    }

    /// Compares what the target has with the records here, value by value.
    fn compare(&mut self, request: &Request, listing: &Listing) -> Result<Reply, Trouble> {
        let (mut times, mut others) = (Vec::new(), Vec::new());
        let (mut through, mut encoded) = (listing.through, 0);
        let found = listing.found.iter().map(|(time, _)| *time);
        let rows = self.rows(&request.entry, &found.collect::<Vec<_>>())?;
        for ((time, rows), (_, length)) in rows.into_iter().zip(&listing.found) {
            let (labels, own) = match self.read(&request.entry, Attempt::Write, &rows) {
                Ok(Some(record)) => record,
                // Retention trimmed the local record, so accept the target's copy.
                Ok(None) => {
                    times.push(time);
                    continue;
                }
                Err(error @ (Trouble::Node(_) | Trouble::Later)) => {
                    return Ok(Reply::Unread(error.to_string()));
                }
                Err(trouble) => return Err(trouble),
            };
            let is_same = own.len() as u64 == *length
                && match self.fetch(request, time, *length) {
                    Ok(value) => value == Some(own),
                    Err(reply) if times.is_empty() && others.is_empty() => return Ok(reply),
                    // Keep what is known: a line that often breaks may never carry all values.
                    Err(_) => {
                        through = time.saturating_sub(1);
                        break;
                    }
                };
            if is_same {
                times.push(time);
                let mut batch = self.batch(request, Attempt::Write);
                if batch.add(time, *length, pairs(&labels), 0).is_ok() {
                    encoded += batch.heads()[0].encoded();
                }
            } else {
                others.push(time);
            }
        }
        self.count_encoded(&request.entry, encoded);
        Ok(Reply::Listed {
            times,
            others,
            through,
        })
    }

    /// Fetches a value from the target; none if the target cannot read it.
    fn fetch(&self, request: &Request, time: u64, length: u64) -> Result<Option<Vec<u8>>, Reply> {
        let Ok(target) = &self.target else {
            return Err(Reply::Unsent);
        };
        let entry = self.entry(request);
        if has_single_address(&entry)
            && let Ok(value) = self.get(target, length, || Ok(format!("/{entry}?ts={time}")))
        {
            return Ok(value);
        }
        // That answer has a header for each label, and may have too many. A page has only one.
        self.get(target, length, || self.query(target, request, [time, time]))
    }

    /// Gets a value; each request goes to a new `path`. Returns None if the target cannot read the
    /// value: `GET` returns 204, 404 or 500, or two attempts fail. An attempt fails if the body has
    /// the wrong length, or if the target responds to `HEAD` but not to `GET`.
    fn get(
        &self,
        target: &Target,
        length: u64,
        path: impl Fn() -> Result<String, Reply>,
    ) -> Result<Option<Vec<u8>>, Reply> {
        let time = self.time_out(length);
        let ask = |method, path: String| target.ask(method, &path, &[], Vec::new(), time);
        for _ in 0..2 {
            let Ok(heard) = ask("GET", path()?) else {
                ask("HEAD", path()?).map_err(Reply::Nothing)?;
                continue;
            };
            match heard.status {
                200 if heard.body.len() as u64 == length => return Ok(Some(heard.body)),
                200 => {}
                // The target lists the record but does not return its value.
                204 | 404 | 500 => return Ok(None),
                status => return Err(Reply::Nothing(format!("a record was not read: {status}"))),
            }
        }
        Ok(None)
    }

    /// Counts percent-encoded labels that have arrived, unless the target has decoded them.
    fn count_encoded(&self, entry: &str, labels: u64) {
        if labels == 0 || self.decodes() {
            return;
        }
        let mut is_first = false;
        self.rings().count(entry, |tally| {
            is_first = tally.encoded == 0;
            tally.encoded += labels;
        });
        if is_first {
            let task = &self.task.config.name;
            tracing::warn!(id = "ForwardEncoded", %task, %entry,
                "the target cannot hold some labels of this entry, so they arrive percent-encoded; \
                 fix: use the characters that docs/operating/forward.md lists, or upgrade the \
                 target if it is a millrace");
        }
    }

    /// Writes records, or updates labels.
    fn write(&mut self, request: &Request) -> Result<Report, Trouble> {
        let (attempt, operation) = match request.kind {
            Kind::Update => (Attempt::Update, "PATCH"),
            _ => (Attempt::Write, "POST"),
        };
        let mut batch = self.batch(request, attempt);
        let (mut body, mut taken, mut lost) = (Vec::new(), 0, Vec::new());
        for (time, rows) in self.rows(&request.entry, &request.times)? {
            let read = match self.read(&request.entry, attempt, &rows) {
                Err(error @ (Trouble::Node(_) | Trouble::Later)) if taken == 0 => {
                    return Ok(unread(error.to_string()));
                }
                // The earlier records can still be sent.
                Err(Trouble::Node(_) | Trouble::Later) => break,
                read => read?,
            };
            let is_added = read.as_ref().map(|(labels, value)| {
                batch.add(time, value.len() as u64, pairs(labels), request.bytes_most)
            });
            let (cause, why) = match is_added {
                Some(Ok(false)) => break,
                Some(Ok(true)) => {
                    body.extend(read.into_iter().flat_map(|(_, value)| value));
                    taken += 1;
                    continue;
                }
                Some(Err(error)) => (Loss::Refused, error.to_string()),
                None => {
                    let why = "retention removed the record before it was sent";
                    (Loss::Trimmed, why.to_owned())
                }
            };
            lost.push(Lost { time, cause, why });
            taken += 1;
        }
        let run = &self.store.base.run;
        self.writing = run.writes.read().ok();
        if run.is_draining.load(Ordering::SeqCst) {
            return Err(Trouble::Closed);
        }
        let bytes = batch.bytes();
        let reply = match &self.target {
            _ if batch.is_empty() => Reply::Unsent,
            Err(unready) => Reply::Nothing(unready.why.clone()),
            Ok(target) => {
                let path = format!("/{}{}", self.entry(request), batch.address_end());
                let time = self.time_out(bytes + batch.header_bytes() as u64);
                let heard = target.ask(operation, &path, &batch.headers(), body, time);
                answer(heard, batch.single())
            }
        };
        if let Reply::Answer(answer) = &reply
            && (200..300).contains(&answer.status)
        {
            let heads = batch.heads().iter();
            let stored = heads.filter(|head| !answer.errors.contains_key(&head.time));
            let bytes: u64 = stored.clone().map(|head| head.length).sum();
            self.rings()
                .count(&request.entry, |tally| tally.bytes += bytes);
            self.count_encoded(&request.entry, stored.map(Head::encoded).sum());
        }
        Ok(Report {
            reply,
            taken,
            lost,
            bytes,
        })
    }

    /// Asks the indexer to recreate a damaged ring. This sender then restarts.
    fn renew(&self, entry: &Arc<str>) -> Trouble {
        let damaged = News::Damaged(self.place, entry.clone());
        match self.news.send(damaged) {
            Ok(()) => Trouble::Renewed(format!("the queue file of {entry} is damaged")),
            Err(_) => Trouble::Closed,
        }
    }

    /// The index rows of a request's records. A time that is not in the index belongs to no record,
    /// which means that the ring is damaged.
    fn rows(&self, entry: &str, times: &[u64]) -> Result<Vec<(u64, Vec<Row>)>, Trouble> {
        let found = self
            .store
            .rows_at(times.iter().map(|time| (entry, *time)))?;
        if found.iter().any(Vec::is_empty) {
            return Err(self.renew(&entry.into()));
        }
        Ok(times.iter().copied().zip(found).collect())
    }

    /// Labels and value of a record, or the labels that changed; none if retention removed it.
    fn read(
        &mut self,
        entry: &str,
        attempt: Attempt,
        rows: &[Row],
    ) -> Result<Option<(Labels, Vec<u8>)>, Trouble> {
        let found = match attempt {
            Attempt::Update => self.records.updates(entry, rows)?,
            Attempt::Write => self.records.read(entry, rows)?,
        };
        match found {
            At::There(found) => Ok(Some((found.labels, found.value))),
            At::Trimmed => Ok(None),
            At::Later => Err(Trouble::Later),
            At::Other => {
                let what = format!("a record of {entry} is not where it should be");
                Err(Trouble::Stale(what))
            }
        }
    }
}

fn pairs(labels: &Labels) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
    labels.iter().map(|(name, value)| (&name[..], &value[..]))
}

fn unread(why: String) -> Report {
    Report {
        reply: Reply::Unread(why),
        taken: 0,
        lost: Vec::new(),
        bytes: 0,
    }
}

fn answer(heard: Result<Heard, String>, single: Option<u64>) -> Reply {
    match heard {
        Ok(heard) => Reply::Answer(Answer::read(heard.status, heard.headers(), single)),
        Err(why) => Reply::Nothing(why),
    }
}
