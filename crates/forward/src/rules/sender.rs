//! What the sender of one task does next. It decides; the thread around it does the I/O.
//!
//! One request is under way at a time. The thread repeats:
//!
//! 1. [`Sender::offer`] the oldest pending references of each entry whose ring changed.
//! 2. [`Sender::next`] says which request to send, or how long to wait.
//! 3. Send it, until nothing has moved for [`Sender::time_out`]. [`Sender::finish`] it.
//! 4. Do what the returned [`Action`]s say; offer the entry again, because its ring changed.
//!
//! Times are microseconds; `now` comes from any monotonic clock. After a start or a failure, a
//! request carries one record. That number doubles as long as requests are fast. Before it resends
//! an unanswered record, the sender asks whether the target has it (`sender/queue.rs`).
//! After an outage it checks what the target had acknowledged (`sender/recent.rs`). `verdict.rs`
//! interprets the responses.

mod messages;
mod queue;
mod recent;

pub use messages::{
    Action, Counts, Kind, Lost, Next, Reference, Reply, Report, Request, Settings, Status,
};

use super::http::{Attempt, BYTES_MOST, RECORDS_MOST};
use super::verdict::{Link, judge};
use millrace_engine::link::LinkStatus;
use queue::{Outcome, Pause, Queue, Sent};
use recent::Recent;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

const SECOND: u64 = 1_000_000;
/// How often rings are polled while there is nothing to send.
const POLL_INTERVAL_US: u64 = SECOND / 10;
/// Requests grow while they take less than `FAST`, and shrink if one takes more than `SLOW`.
const FAST: u64 = 2 * SECOND;
const SLOW: u64 = 10 * SECOND;
/// How long a request may stand still. A proxy buffers megabytes at once and passes them on unseen,
/// so the time grows with the size of the request.
const TIME_OUT: u64 = 30 * SECOND;
/// Assumed link rate in bytes per second, until a request measures a higher one.
const SLOWEST_LINK: u64 = 4_000;

/// A request under way.
#[derive(Debug)]
struct Flight {
    request: Request,
    started: u64,
    /// Sequence number of the entry's newest offered reference when the request started.
    newest: u64,
}

/// Whether the bucket has to be created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bucket {
    Unknown,
    Create,
    /// The target created the bucket or refused to. Do not ask again before the next retry.
    Tried,
}

/// The sender of one task.
#[derive(Debug)]
pub struct Sender {
    settings: Settings,
    random: u64,
    started: u64,
    queues: BTreeMap<String, Queue>,
    /// The entry that was served last.
    served: String,
    flight: Option<Flight>,
    status: Status,
    pause: Pause,
    /// Records for the next request.
    size: usize,
    /// Bytes per second that the link carries.
    rate: u64,
    /// The number of requests so far that delivered a record or found one at the target.
    arrived: u64,
    /// The earliest time at which `max_bytes_per_s` allows the next request.
    free_at: u64,
    bucket: Bucket,
    recent: Recent,
    /// Whether `recent` chose the last request.
    has_checked: bool,
}

impl Sender {
    /// A sender that starts now. `seed` decides the random part of its pauses.
    pub fn new(settings: Settings, seed: u64, now: u64) -> Sender {
        Sender {
            settings,
            random: seed,
            started: now,
            queues: BTreeMap::new(),
            served: String::new(),
            flight: None,
            status: Status {
                word: LinkStatus::Replicating,
                since: now,
                cause: String::new(),
                fix: "",
            },
            pause: Pause::default(),
            size: 1,
            rate: SLOWEST_LINK,
            arrived: 0,
            free_at: 0,
            bucket: Bucket::Unknown,
            recent: Recent::default(),
            has_checked: false,
        }
    }

    /// Gives the sender an entry's 80 oldest pending references, or all if there are fewer, oldest
    /// first. They replace the references offered before.
    pub fn offer(&mut self, entry: &str, references: &[Reference]) {
        if let Some(queue) = self.queues.get_mut(entry) {
            queue.offer(references);
        } else if !references.is_empty() {
            let mut queue = Queue::new(self.started, &[]);
            queue.offer(references);
            self.queues.insert(entry.to_owned(), queue);
        }
    }

    /// Registers an entry's oldest references that were pending before this sender started. Pass
    /// them as for [`Sender::offer`], and call that next. They may have been sent, so the sender
    /// queries the target.
    pub fn begin(&mut self, entry: &str, references: &[Reference]) {
        let queue = Queue::new(self.started, references);
        self.queues.insert(entry.to_owned(), queue);
    }

    /// Forgets an entry whose ring was freed.
    pub fn forget(&mut self, entry: &str) {
        self.queues.remove(entry);
    }

    /// Changes the settings.
    pub fn set(&mut self, settings: Settings) {
        self.settings = settings;
        self.free_at = 0;
    }

    /// Stops sending. The answer to a request in flight is still processed.
    pub fn pause(&mut self, now: u64) {
        self.report(now, LinkStatus::Paused, String::new(), "");
    }

    /// Goes on after [`Sender::pause`], or tries again at once.
    pub fn resume(&mut self, now: u64) {
        self.pause.clear();
        self.queues
            .values_mut()
            .for_each(|queue| queue.pause.clear());
        self.report(now, LinkStatus::Replicating, String::new(), "");
    }

    /// The state of the link.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Microseconds for which a request with so many bytes may stand still.
    pub fn time_out(&self, bytes: u64) -> u64 {
        let rate = (self.rate / 10).max(SLOWEST_LINK);
        TIME_OUT.saturating_add(bytes.saturating_mul(SECOND) / rate)
    }

    /// What to do next. Call it again after a wait, however long it was.
    pub fn next(&mut self, now: u64) -> Next {
        let until = self.pause.until.max(self.free_at);
        if now < until {
            return Next::Wait(until);
        }
        if self.flight.is_some() || self.status.word == LinkStatus::Paused {
            return Next::Wait(now + POLL_INTERVAL_US);
        }
        let chosen = self.choose(now);
        let has_turn = !self.has_checked || chosen.is_none();
        let check = has_turn.then(|| self.recent.next(now)).flatten();
        self.has_checked = check.is_some();
        let Some((request, newest)) = check.map(|check| (check, 0)).or(chosen) else {
            return Next::Wait(now + POLL_INTERVAL_US);
        };
        if !self.has_checked {
            self.served.clone_from(&request.entry);
        }
        self.flight = Some(Flight {
            request: request.clone(),
            started: now,
            newest,
        });
        Next::Send(request)
    }

    /// Chooses the next request, round-robin over the entries.
    fn choose(&self, now: u64) -> Option<(Request, u64)> {
        // Large records after small ones must not make a request that takes minutes.
        let fits = self.rate.saturating_mul(SLOW / SECOND).min(BYTES_MOST);
        let bytes_most = match self.settings.max_bytes_per_s {
            0 => fits,
            most => most.min(fits),
        };
        let request = |kind, entry: &str, resent, times| Request {
            kind,
            entry: entry.to_owned(),
            resent,
            times,
            bytes_most,
        };
        if self.bucket == Bucket::Create {
            return Some((request(Kind::CreateBucket, &self.served, 0, Vec::new()), 0));
        }
        let served = &self.served[..];
        let behind = self.queues.range::<str, _>((Excluded(served), Unbounded));
        let before = self.queues.range::<str, _>((Unbounded, Included(served)));
        behind.chain(before).find_map(|(entry, queue)| {
            let (kind, resent, times) = queue.next(now, self.size)?;
            Some((request(kind, entry, resent, times), queue.newest()))
        })
    }

    /// Processes the outcome of the request in flight, and returns what the caller must do.
    pub fn finish(&mut self, now: u64, mut report: Report) -> Vec<Action> {
        let Some(flight) = self.flight.take() else {
            return Vec::new();
        };
        report.taken = report.taken.max(1).min(flight.request.times.len());
        let most = self.settings.max_bytes_per_s;
        if let Some(cost) = report.bytes.saturating_mul(SECOND).checked_div(most) {
            self.free_at = self.free_at.max(flight.started).saturating_add(cost);
        }
        if let Reply::Unread(why) = report.reply {
            return self.unread(now, &flight.request.entry, why);
        }
        let mut outcome = Outcome::default();
        match flight.request.kind {
            Kind::CreateBucket => self.created(&report.reply, &mut outcome),
            Kind::Ask => self.listed(&flight, &report.reply, &mut outcome),
            Kind::Write | Kind::Update => self.sent(now, &flight, &report, &mut outcome),
            Kind::Uptime => {
                let factor = self.factor();
                return self.recent.uptime(now, &report.reply, factor);
            }
            Kind::Check => return self.checked(now, flight.request, &report.reply),
        }
        if outcome.link == Link::Away {
            self.recent.away(flight.started);
        } else if report.reply != Reply::Unsent {
            self.recent.back();
        }
        let arrived = std::mem::take(&mut outcome.arrived);
        self.recent.arrived(now, &flight.request, arrived);
        if let Reply::Nothing(why) = &report.reply {
            outcome.cause.clone_from(why);
            if now.saturating_sub(flight.started) >= TIME_OUT {
                self.rate = SLOWEST_LINK;
            }
        }
        if report.reply != Reply::Unsent {
            self.follow_link(now, &flight, &report, &outcome);
        }
        actions(flight.request.entry, outcome)
    }

    fn checked(&mut self, now: u64, request: Request, reply: &Reply) -> Vec<Action> {
        let factor = self.factor();
        let times = self.recent.check(now, &request, reply, factor);
        if times.is_empty() {
            return Vec::new();
        }
        if request.resent > 0 {
            let queue = self.queues.entry(request.entry.clone());
            let queue = queue.or_insert_with(|| Queue::new(self.started, &[]));
            queue.broken.extend(&times);
        }
        vec![Action::Requeue {
            entry: request.entry,
            times,
            update: false,
        }]
    }

    fn unread(&mut self, now: u64, entry: &str, why: String) -> Vec<Action> {
        let factor = self.factor();
        if let Some(queue) = self.queues.get_mut(entry) {
            queue.pause.fail(now, factor);
        }
        let fix = "see this node's log: it cannot read a record of its own";
        self.report(now, self.status.word, format!("{entry}: {why}"), fix);
        Vec::new()
    }

    fn created(&mut self, reply: &Reply, outcome: &mut Outcome) {
        match reply {
            // 409: another task was faster.
            Reply::Answer(answer) if matches!(answer.status, 200..=299 | 409) => {
                self.bucket = Bucket::Tried;
            }
            Reply::Answer(answer) if (400..500).contains(&answer.status) => {
                self.bucket = Bucket::Tried;
                outcome.fail(Link::Bucket, answer);
            }
            Reply::Answer(answer) => {
                self.bucket = Bucket::Unknown;
                outcome.fail(Link::Away, answer);
            }
            _ => {
                self.bucket = Bucket::Unknown;
                outcome.link = Link::Away;
            }
        }
    }

    fn listed(&mut self, flight: &Flight, reply: &Reply, outcome: &mut Outcome) {
        let Some(queue) = self.queues.get_mut(&flight.request.entry) else {
            return;
        };
        if let Some((covered, [same, others])) = reply.listing(&flight.request.times) {
            queue.listed(covered, [&same, &others], flight.newest, outcome);
        } else if let Reply::Answer(answer) = reply {
            let (_, link) = judge(Some(answer.status), None, Attempt::Write);
            outcome.fail(if link == Link::Open { Link::Away } else { link }, answer);
        } else {
            outcome.link = Link::Away;
        }
    }

    fn sent(&mut self, now: u64, flight: &Flight, report: &Report, outcome: &mut Outcome) {
        let request = &flight.request;
        let Some(queue) = self.queues.get_mut(&request.entry) else {
            return;
        };
        let mut times = request.times[..report.taken].to_vec();
        for lost in &report.lost {
            times.retain(|time| *time != lost.time);
            queue.lose(lost.clone(), flight.newest, outcome);
        }
        let answer = match &report.reply {
            Reply::Answer(answer) => Some(answer),
            _ => None,
        };
        let sent = Sent {
            attempt: match request.kind {
                Kind::Update => Attempt::Update,
                _ => Attempt::Write,
            },
            times: &times,
            newest: flight.newest,
            arrived: self.arrived,
            trust_409: self.settings.trust_409,
        };
        queue.answered(now, &sent, answer, outcome);
    }

    /// Adapts pauses, status and the size of requests to the outcome of a request.
    fn follow_link(&mut self, now: u64, flight: &Flight, report: &Report, outcome: &Outcome) {
        let Counts {
            delivered,
            updated,
            conflicts,
            ..
        } = outcome.counts;
        let arrived = delivered + updated + conflicts > 0;
        if arrived {
            self.arrived += 1;
            self.bucket = Bucket::Unknown;
            self.pause.clear();
        } else if outcome.link == Link::Bucket && self.bucket == Bucket::Unknown {
            self.bucket = Bucket::Create;
            return;
        }
        let broken = outcome.link != Link::Open || (outcome.failed && !arrived);
        let sent = matches!(flight.request.kind, Kind::Write | Kind::Update);
        if !broken && !arrived && !sent {
            // A target that answers queries may still refuse every record.
            return;
        }
        let factor = self.factor();
        if let Some(queue) = self.queues.get_mut(&flight.request.entry) {
            queue
                .pause
                .clear_unless(broken || outcome.failed, now, factor);
        }
        self.pause.clear_unless(broken, now, factor);
        if broken {
            (self.size, self.bucket) = (1, Bucket::Unknown);
        } else if sent {
            self.follow_speed(now.saturating_sub(flight.started), report, outcome.half);
        }
        let (word, fix) = match outcome.link {
            _ if !broken => (LinkStatus::Replicating, ""),
            Link::Full => (LinkStatus::WaitingForCredit, Link::Full.fix()),
            Link::Open => (
                LinkStatus::Disconnected,
                "see the target's log: it fails on this record",
            ),
            link => (LinkStatus::Disconnected, link.fix()),
        };
        if self.status.word != LinkStatus::Paused {
            let cause = if broken { &outcome.cause[..] } else { "" };
            self.report(now, word, cause.to_owned(), fix);
        }
    }

    fn follow_speed(&mut self, took: u64, report: &Report, half: bool) {
        if half {
            self.size = (report.taken / 2).max(1);
        } else if took < FAST {
            self.size = (self.size * 2).min(RECORDS_MOST);
        } else if took > SLOW {
            self.size = (self.size / 2).max(1);
        }
        // A short request measures the link's latency, not its bandwidth.
        let rate = report.bytes.saturating_mul(SECOND) / took.max(1);
        if rate > self.rate || took >= SECOND {
            self.rate = rate.max(SLOWEST_LINK);
        }
    }

    fn report(&mut self, now: u64, word: LinkStatus, cause: String, fix: &'static str) {
        let same = self.status.word == word;
        let since = if same { self.status.since } else { now };
        self.status = Status {
            word,
            since,
            cause,
            fix,
        };
    }

    /// A random factor for the backoff, between 500 and 1,500 thousandths (splitmix64).
    fn factor(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        500 + (mixed ^ (mixed >> 31)) % 1001
    }
}

fn actions(entry: String, outcome: Outcome) -> Vec<Action> {
    let mut actions = Vec::new();
    if !outcome.settled.is_empty() {
        let sequences = outcome.settled;
        actions.push(Action::Settle {
            entry: entry.clone(),
            sequences,
        });
    }
    if outcome.counts != Counts::default() {
        let counts = outcome.counts;
        actions.push(Action::Count {
            entry: entry.clone(),
            counts,
        });
    }
    for lost in outcome.lost {
        actions.push(Action::Lose {
            entry: entry.clone(),
            lost,
        });
    }
    if matches!(outcome.link, Link::Token | Link::Bucket) {
        actions.push(Action::ReadToken);
    }
    actions
}

#[cfg(test)]
#[path = "sender_tests.rs"]
mod tests;

#[cfg(test)]
mod model_target;
#[cfg(test)]
mod model_tests;
