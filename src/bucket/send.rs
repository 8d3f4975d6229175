//! The sender of one task: a thread that does what `forward/sender.rs` decides.
//!
//! The sender thread looks up pending records, reads them from the log and sends them. The target's
//! responses decide which references leave the ring. A slow target blocks only this thread. After a
//! failure the sender restarts and asks the target which records have arrived.

use super::files::RingError;
use super::follow::News;
use super::index::Row;
use super::records::{At, Labels, Records};
use super::store::{Store, Task, Trouble, lock};
use super::target::{Heard, Target};
use crate::faults::{self, Fault};
use crate::forward::http::{Answer, Attempt, Batch, Head, query, read_lengths};
use crate::forward::ring::Operation;
use crate::forward::sender::{
    Action, Kind, Lost, Next, Reference, Reply, Report, Request, Sender, Settings,
};
use crate::forward::verdict::Loss;
use crate::link::LinkStatus;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

/// How many references of a ring the sender sees at once.
const VIEW: usize = crate::forward::http::RECORDS_MOST;
/// How often rings and orders are polled.
const LOOK: Duration = Duration::from_millis(100);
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
    target: Result<Target, String>,
    news: &'a SyncSender<News>,
    /// Shards that the indexer has caught up on. References queued for them from now on are new.
    shards: BTreeSet<u16>,
    /// Losses since the last line about them.
    unlogged: u64,
    logged: Option<Instant>,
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
        news,
        shards: BTreeSet::new(),
        unlogged: 0,
        logged: None,
        since: Instant::now(),
    };
    loop {
        if store.is_closed() {
            return Err(Trouble::Closed);
        }
        sending.step()?;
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
        let shards = 0..self.store.base.shards;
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
                thread::sleep(left.min(LOOK));
                Ok(())
            }
            Next::Send(request) => {
                let report = self.carry(&request)?;
                self.count(&report);
                let actions = self.sender.finish(self.now(), report);
                for action in actions {
                    self.act(action)?;
                }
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

    /// Publishes the state of the link.
    fn tell(&self) {
        let mut status = self.sender.status().clone();
        if let Err(why) = &self.target
            && status.word != LinkStatus::Paused
        {
            status.word = LinkStatus::Disconnected;
            status.cause.clone_from(why);
            status.fix = "create the file, or correct its path in the configuration";
        }
        let mut told = lock(&self.task.told);
        if told.status != status.word {
            told.since = Instant::now();
            let (task, cause, fix) = (&self.task.config.name, &status.cause, status.fix);
            match status.word {
                LinkStatus::Disconnected => {
                    tracing::warn!(id = "ForwardDisconnected", %task, "{cause}; fix: {fix}");
                }
                LinkStatus::WaitingForCredit => {
                    tracing::warn!(id = "ForwardWaits", %task, "{cause}; fix: {fix}");
                }
                word => tracing::info!(id = "ForwardStatus", %task, "{}", word.name()),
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
            Reply::Listed { .. } | Reply::Unsent | Reply::Unread(_) => {}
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
            Action::ReadToken => self.target = Target::new(&self.task.config),
        }
        Ok(())
    }

    /// Does a request, and reports what came of it.
    fn carry(&mut self, request: &Request) -> Result<Report, Trouble> {
        if self.target.is_err() {
            self.target = Target::new(&self.task.config);
        }
        let reply = match (&self.target, request.kind) {
            (Err(why), _) => Reply::Nothing(why.clone()),
            (Ok(target), Kind::CreateBucket) => {
                let json = vec![("content-type".to_owned(), "application/json".to_owned())];
                let time = self.time_out(0);
                answer(target.ask("POST", "", &json, b"{}".to_vec(), time), None)
            }
            (Ok(target), Kind::Ask) => match self.list(target, request) {
                Ok(listing) => self.compare(request, &listing)?,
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

    /// The entry's path at the target, relative to the bucket.
    fn path(&self, request: &Request) -> String {
        let prefix = &self.task.config.prefix;
        let slash = if prefix.is_empty() { "" } else { "/" };
        format!("/{prefix}{slash}{}", request.target_entry())
    }

    /// Asks which records the target has.
    fn list(&self, target: &Target, request: &Request) -> Result<Listing, Reply> {
        let (Some(first), Some(last)) = (request.times.first(), request.times.last()) else {
            return Err(Reply::Unsent);
        };
        let (path, time) = (self.path(request), self.time_out(0));
        let json = vec![("content-type".to_owned(), "application/json".to_owned())];
        let body = query(*first, *last).into_bytes();
        let asked = match target.ask("POST", &format!("{path}/q"), &json, body, time) {
            Ok(heard) if heard.status == 200 => heard,
            other => return Err(answer(other, None)),
        };
        let id: Option<serde_json::Value> = serde_json::from_slice(&asked.body).ok();
        let Some(id) = id.and_then(|answer| answer["id"].as_u64()) else {
            return Err(Reply::Nothing("the answer to a query has no id".to_owned()));
        };
        let mut listing = Listing {
            found: Vec::new(),
            through: *first,
        };
        for _ in 0..PAGES_MOST {
            let page = format!("{path}/batch?q={id}");
            let page = target.ask("HEAD", &page, &[], Vec::new(), time);
            let page = page.map_err(Reply::Nothing)?;
            let is_last = match page.status {
                204 => true,
                200 => {
                    let lengths = read_lengths(page.headers());
                    let (records, is_last) =
                        lengths.map_err(|error| Reply::Nothing(error.to_string()))?;
                    let last = records.last().map_or(0, |(time, _)| *time);
                    listing.through = listing.through.max(last);
                    let records = records.into_iter();
                    let wanted = records.filter(|(time, _)| request.times.contains(time));
                    listing.found.extend(wanted);
                    is_last
                }
                status => {
                    let why = format!("a page of a query ended with {status}");
                    return Err(Reply::Nothing(why));
                }
            };
            if is_last {
                listing.through = *last;
                break;
            }
        }
        Ok(listing)
    }

    /// Compares what the target has with the records here, value by value.
    fn compare(&mut self, request: &Request, listing: &Listing) -> Result<Reply, Trouble> {
        let (mut times, mut others) = (Vec::new(), Vec::new());
        let found = listing.found.iter().map(|(time, _)| *time);
        let rows = self.rows(&request.entry, &found.collect::<Vec<_>>())?;
        for ((time, rows), (_, length)) in rows.into_iter().zip(&listing.found) {
            let own = match self.read(&request.entry, Attempt::Write, &rows) {
                Ok(Some((_, own))) => own,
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
                    Err(why) => return Ok(Reply::Nothing(why)),
                };
            if is_same {
                times.push(time);
            } else {
                others.push(time);
            }
        }
        Ok(Reply::Listed {
            times,
            others,
            through: listing.through,
        })
    }

    /// Fetches a value from the target. Returns None if the target cannot read it: `GET` returns
    /// 404 or 500, or two attempts fail. An attempt fails if the body has the wrong length, or if
    /// the target responds to `HEAD` but not to `GET`.
    fn fetch(&self, request: &Request, time: u64, length: u64) -> Result<Option<Vec<u8>>, String> {
        let target = self.target.as_ref().map_err(String::clone)?;
        let path = format!("{}?ts={time}", self.path(request));
        let ask = |method| target.ask(method, &path, &[], Vec::new(), self.time_out(length));
        for _ in 0..2 {
            let Ok(heard) = ask("GET") else {
                ask("HEAD")?;
                continue;
            };
            match heard.status {
                200 if heard.body.len() as u64 == length => return Ok(Some(heard.body)),
                200 => {}
                // The target lists the record but does not return its value.
                404 | 500 => return Ok(None),
                status => return Err(format!("a record was not read: {status}")),
            }
        }
        Ok(None)
    }

    /// Writes records, or updates labels.
    fn write(&mut self, request: &Request) -> Result<Report, Trouble> {
        let (attempt, operation) = match request.kind {
            Kind::Update => (Attempt::Update, "PATCH"),
            _ => (Attempt::Write, "POST"),
        };
        let mut batch = Batch::new(attempt);
        let (mut body, mut taken, mut lost, mut encoded) = (Vec::new(), 0, Vec::new(), 0);
        for (time, rows) in self.rows(&request.entry, &request.times)? {
            let read = match self.read(&request.entry, attempt, &rows) {
                Err(error @ (Trouble::Node(_) | Trouble::Later)) if taken == 0 => {
                    return Ok(unread(error.to_string()));
                }
                // The earlier records can still be sent.
                Err(Trouble::Node(_) | Trouble::Later) => break,
                read => read?,
            };
            let head = read.as_ref().map(|(labels, value)| {
                let labels = labels.iter().map(|(name, value)| (&name[..], &value[..]));
                Head::new(time, value.len() as u64, labels)
            });
            let (cause, why) = match head {
                Some(Ok((head, changed))) => {
                    if !batch.push(head, request.bytes_most) {
                        break;
                    }
                    encoded += changed;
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
        let bytes = batch.bytes();
        let reply = match &self.target {
            _ if batch.is_empty() => Reply::Unsent,
            Err(why) => Reply::Nothing(why.clone()),
            Ok(target) => {
                let path = self.path(request) + &batch.address_end();
                let time = self.time_out(bytes);
                let heard = target.ask(operation, &path, &batch.headers(), body, time);
                answer(heard, batch.single())
            }
        };
        if matches!(&reply, Reply::Answer(answer) if answer.status == 200) {
            self.rings().count(&request.entry, |tally| {
                tally.encoded += encoded;
                tally.bytes += bytes;
            });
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
        let found = self.store.index(|index| {
            let look = index.look()?;
            let times = times.iter();
            let rows = times.map(|time| Ok((*time, look.rows(entry, *time, *time, usize::MAX)?)));
            rows.collect::<super::index::Result<Vec<_>>>()
        })?;
        if found.iter().any(|(_, rows)| rows.is_empty()) {
            return Err(self.renew(&entry.into()));
        }
        Ok(found)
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
