//! Tests the sender against a model target that breaks connections, refuses requests, goes offline
//! and fills up.
//!
//! The simulated target uses real headers and fails like the real server: an interrupted batch
//! leaves unfinished records that return 409 forever. After the faults end, every record must be at
//! the target (in its entry or under `/resent`) or be counted as lost.

use super::model_target::{Stored, Target};
use super::*;
use crate::rules::http::{
    Answer, Batch, Carrier, Head, Header, RecordError, read_batch, read_lengths, write_page,
};
use crate::rules::verdict::Loss;
use std::collections::BTreeSet;

const ENTRIES: [&str; 3] = ["a", "b", "c/d"];
const HOUR: u64 = 3_600 * SECOND;
/// The time that a sender gets after the last fault, although nothing is pending.
const CHECKS: u64 = 300 * SECOND;

/// Random numbers below a bound (xorshift).
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }
}

/// What goes wrong with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    Away,
    /// The connection breaks in the middle of the body.
    Cut,
    /// The same, but the server had the rest already and stores it within seconds.
    Late,
    /// The server stores everything, and the answer is lost.
    NoAnswer,
    /// The server is killed while it writes a record. After the restart it may list that record as
    /// complete, but with the wrong bytes. It may also lack what it acknowledged last.
    Killed,
    /// The whole request gets this status.
    Status(u16),
    /// Each record gets this error.
    Quota,
}

/// A reference in the ring of an entry, and the record in the log.
struct Source {
    sequence: u64,
    time: u64,
    update: bool,
    settled: bool,
}

/// All references of an entry.
#[derive(Default)]
struct Ring {
    references: Vec<Source>,
    /// References before this position are settled.
    read: usize,
    /// Whether the references changed since they were last offered to the sender.
    changed: bool,
    /// `Sender::begin` has been called with the references from before the sender's start.
    begun: bool,
}

impl Ring {
    fn pending(&self) -> impl Iterator<Item = &Source> {
        self.references[self.read..]
            .iter()
            .filter(|known| !known.settled)
    }

    fn settle(&mut self, sequence: u64) {
        let known = &mut self.references[sequence as usize];
        assert!(!known.settled, "settled twice");
        known.settled = true;
        self.changed = true;
        while self
            .references
            .get(self.read)
            .is_some_and(|known| known.settled)
        {
            self.read += 1;
        }
    }
}

struct World {
    random: Random,
    now: u64,
    target: Target,
    rings: BTreeMap<&'static str, Ring>,
    /// Newest label of each record; none: retention removed it.
    log: BTreeMap<(&'static str, u64), Option<u64>>,
    sender: Sender,
    settings: Settings,
    counts: Counts,
    lost: Vec<(String, u64, Loss)>,
    faults_until: u64,
    /// Read positions when the index was last made durable.
    durable: BTreeMap<&'static str, usize>,
    restarts: u32,
    /// Whether a killed target may forget records. The node must not restart then.
    forgets: bool,
}

impl World {
    fn new(seed: u64, trust_409: bool) -> World {
        let settings = Settings {
            max_bytes_per_s: 0,
            trust_409,
        };
        let now = 1_000 * HOUR;
        let mut random = Random((seed + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        World {
            faults_until: now + (100 + random.below(300)) * SECOND,
            sender: Sender::new(settings, seed, now),
            target: Target::default(),
            rings: ENTRIES
                .iter()
                .map(|entry| (*entry, Ring::default()))
                .collect(),
            log: BTreeMap::new(),
            counts: Counts::default(),
            lost: Vec::new(),
            durable: BTreeMap::new(),
            restarts: 0,
            forgets: false,
            random,
            now,
            settings,
        }
    }

    /// Appends records, and sometimes an update of an earlier one.
    fn append(&mut self, count: u64) {
        for _ in 0..count {
            let entry = ENTRIES[self.random.below(3) as usize];
            self.append_to(entry);
        }
    }

    fn append_to(&mut self, entry: &'static str) {
        let ring = self.rings.get_mut(entry).expect("a ring");
        ring.changed = true;
        let ring = &mut ring.references;
        let sequence = ring.len() as u64;
        let earlier = ring
            .get(self.random.below(sequence + 1) as usize)
            .map(|known| known.time);
        let good = earlier.filter(|time| time % 64 > 2 && self.random.one_in(8));
        let update = good.is_some();
        // Unique times in random order.
        let time = good.unwrap_or(1_000_000 + self.random.below(1 << 40) * 4096 + sequence);
        let label = (time % 64 != 2).then_some(sequence);
        self.log.insert((entry, time), label);
        ring.push(Source {
            sequence,
            time,
            update,
            settled: false,
        });
    }

    fn head(&self, entry: &'static str, time: u64) -> Option<Head> {
        let label = self.log[&(entry, time)]?.to_string();
        let content_type = match time % 64 {
            0 => "refused",
            1 => "huge",
            _ => "text/plain",
        };
        let labels = [("content-type", content_type), ("newest", &label)];
        let labels = labels.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let head = Head::new(
            time,
            100 + time % 900,
            labels,
            Attempt::Write,
            Carrier::Batch,
        );
        Some(head.expect("a record"))
    }

    fn fault(&mut self) -> Fault {
        if self.now > self.faults_until || !self.random.one_in(8) {
            return Fault::None;
        }
        let faults = [
            Fault::Away,
            Fault::Cut,
            Fault::Cut,
            Fault::Late,
            Fault::NoAnswer,
            Fault::Killed,
            Fault::Quota,
            Fault::Status(401),
            Fault::Status(429),
            Fault::Status(503),
            Fault::Status(507),
        ];
        faults[self.random.below(faults.len() as u64) as usize]
    }

    /// The thread around the sender: one round.
    fn step(&mut self) {
        for (entry, ring) in self.rings.iter_mut().filter(|(_, ring)| ring.changed) {
            ring.changed = false;
            let references = ring.pending().take(RECORDS_MOST).map(|known| Reference {
                sequence: known.sequence,
                time: known.time,
                update: known.update,
            });
            let references: Vec<Reference> = references.collect();
            if !std::mem::replace(&mut ring.begun, true) {
                self.sender.begin(entry, &references);
            }
            self.sender.offer(entry, &references);
        }
        let request = match self.sender.next(self.now) {
            Next::Wait(until) => {
                assert!(
                    until > self.now && until <= self.now + 90 * SECOND,
                    "waits too long"
                );
                self.now = until;
                return;
            }
            Next::Send(request) => request,
        };
        let fault = self.fault();
        self.target.save(self.now);
        let report = match request.kind {
            Kind::Ask | Kind::Check => self.ask(&request, fault),
            Kind::Uptime => self.uptime(fault),
            Kind::CreateBucket => self.create(fault),
            Kind::Write | Kind::Update => self.send(&request, fault),
        };
        self.now += match self.random.below(20) {
            0 => 12 * SECOND,
            slow => slow * SECOND / 10,
        };
        for action in self.sender.finish(self.now, report) {
            self.act(action);
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Settle { entry, sequences } => {
                let ring = self.rings.get_mut(&entry[..]).expect("a ring");
                sequences
                    .into_iter()
                    .for_each(|sequence| ring.settle(sequence));
            }
            Action::Count { counts, .. } => {
                self.counts.delivered += counts.delivered;
                self.counts.conflicts += counts.conflicts;
                self.counts.resent += counts.resent;
                self.counts.updated += counts.updated;
            }
            Action::Lose { entry, lost } => self.lost.push((entry, lost.time, lost.cause)),
            Action::Requeue {
                entry,
                times,
                update,
            } => {
                let ring = self.rings.get_mut(&entry[..]).expect("a ring");
                ring.changed = true;
                let sequences = ring.references.len() as u64..;
                let source = |(sequence, time)| Source {
                    sequence,
                    time,
                    update,
                    settled: false,
                };
                ring.references.extend(sequences.zip(times).map(source));
            }
            Action::ReadToken => {}
        }
    }

    fn uptime(&self, fault: Fault) -> Report {
        let reply = match fault {
            Fault::None => Reply::Uptime((self.now - self.target.started) / SECOND),
            _ => Reply::Nothing("connection reset".to_owned()),
        };
        Report {
            reply,
            taken: 0,
            lost: Vec::new(),
            bytes: 0,
        }
    }

    fn create(&mut self, fault: Fault) -> Report {
        let reply = if fault == Fault::None {
            self.target.bucket = true;
            Reply::Answer(Answer::read(200, [("x-reduct-api", "1.21")], None))
        } else {
            Reply::Nothing("connection refused".to_owned())
        };
        Report {
            reply,
            taken: 0,
            lost: Vec::new(),
            bytes: 0,
        }
    }

    fn ask(&mut self, request: &Request, fault: Fault) -> Report {
        let (first, last) = (request.times[0], request.times[request.times.len() - 1]);
        let whole = |known: &&Stored| known.whole_at <= self.now;
        let reply = match (fault, self.target.entries.get(&request.target_entry())) {
            (Fault::None | Fault::Quota, None) => Reply::Answer(Answer::read(404, [], None)),
            (Fault::None | Fault::Quota, Some(records)) => {
                let listed = records.range(first..=last).map(|(_, stored)| stored);
                let heads: Vec<Head> = listed
                    .filter(whole)
                    .map(|known| known.head.clone())
                    .collect();
                let page = &heads[..heads.len().min(85)];
                let complete = page.len() == heads.len();
                let headers = write_page(page, complete);
                let (lengths, complete) = read_lengths(texts(&headers)).expect("a page");
                let times = lengths.into_iter().map(|(time, _)| time);
                let (times, others) = times.partition(|time| records[time].sound);
                let through = if complete {
                    last
                } else {
                    page[page.len() - 1].time
                };
                Reply::Listed {
                    times,
                    others,
                    through,
                }
            }
            (Fault::Status(status), _) => Reply::Answer(Answer::read(status, [], None)),
            _ => Reply::Nothing("connection reset".to_owned()),
        };
        Report {
            reply,
            taken: 0,
            lost: Vec::new(),
            bytes: 0,
        }
    }

    fn send(&mut self, request: &Request, fault: Fault) -> Report {
        let entry = *ENTRIES
            .iter()
            .find(|entry| **entry == request.entry)
            .expect("an entry");
        let update = request.kind == Kind::Update;
        let mut batch = Batch::new(if update {
            Attempt::Update
        } else {
            Attempt::Write
        });
        let (mut taken, mut lost) = (0, Vec::new());
        for time in request.times.iter().copied() {
            let Some(head) = self.head(entry, time) else {
                lost.push(Lost {
                    time,
                    cause: Loss::Trimmed,
                    why: String::new(),
                });
                taken += 1;
                continue;
            };
            if !batch.push(head, request.bytes_most) {
                break;
            }
            taken += 1;
        }
        let reply = if batch.is_empty() {
            Reply::Unsent
        } else {
            self.receive(&request.target_entry(), &batch, update, fault)
        };
        Report {
            reply,
            taken,
            lost,
            bytes: batch.bytes(),
        }
    }

    fn receive(&mut self, entry: &str, batch: &Batch, update: bool, fault: Fault) -> Reply {
        let mut headers = batch.headers();
        let heads = match batch.single() {
            Some(time) => {
                headers.push(("content-length".to_owned(), batch.bytes().to_string()));
                vec![Head::from_single(time, texts(&headers)).expect("a record")]
            }
            None => read_batch(texts(&headers)).expect("a batch"),
        };
        // Records before `cut` are stored. At most 64 later records are left unfinished.
        let cut = match fault {
            Fault::Away => return Reply::Nothing("connection refused".to_owned()),
            Fault::Status(status) => return Reply::Answer(Answer::read(status, [], None)),
            Fault::Cut | Fault::Late | Fault::Killed => self.random.below(heads.len() as u64),
            Fault::None | Fault::NoAnswer | Fault::Quota => u64::MAX,
        };
        let rest_at = match fault {
            Fault::Late => self.now + self.random.below(4 * SECOND),
            _ => u64::MAX,
        };
        let mut errors = BTreeMap::new();
        for (at, head) in heads.iter().enumerate() {
            let at = at as u64;
            // The server rolls back an interrupted single record, unless it is killed.
            let taken_back = batch.single().is_some() && fault == Fault::Cut;
            let error = if fault == Fault::Quota {
                let message = "Quota of 'central' exceeded".to_owned();
                Some(RecordError { code: 400, message })
            } else if update {
                self.target.update(entry, head)
            } else if at < cut {
                self.target.write(entry, head, 0)
            } else if at < cut + 64 && !taken_back {
                self.target.write(entry, head, rest_at)
            } else {
                None
            };
            errors.extend(error.map(|error| (head.time, error)));
        }
        if fault == Fault::Killed {
            self.kill_target(entry);
        }
        if !matches!(fault, Fault::None | Fault::Quota) {
            return Reply::Nothing("connection reset".to_owned());
        }
        let mut headers = vec![("x-reduct-api".to_owned(), "1.21".to_owned())];
        let mut status = 200;
        for (time, error) in &errors {
            if batch.single().is_some() {
                status = error.code;
                headers.push(("x-reduct-error".to_owned(), error.message.clone()));
            } else {
                headers.push(error.to_header(*time));
            }
        }
        Reply::Answer(Answer::read(status, texts(&headers), batch.single()))
    }

    /// The target dies while it writes to an entry, and starts again.
    fn kill_target(&mut self, entry: &str) {
        self.target.started = self.now;
        if self.forgets && self.random.one_in(2) {
            self.target.drop_journal(entry);
        }
        if self.random.one_in(2) {
            self.target.recover(self.now);
        }
    }

    /// The node dies: the rings are as they were when the index was last durable.
    fn restart(&mut self) {
        for (entry, ring) in &mut self.rings {
            (ring.changed, ring.begun) = (true, false);
            ring.read = self.durable.get(entry).copied().unwrap_or(0);
            ring.references[ring.read..]
                .iter_mut()
                .for_each(|known| known.settled = false);
        }
        self.now += SECOND;
        self.sender = Sender::new(self.settings, self.now, self.now);
        self.restarts += 1;
    }

    fn make_durable(&mut self) {
        self.durable = self
            .rings
            .iter()
            .map(|(entry, ring)| (*entry, ring.read))
            .collect();
    }

    fn pending(&self) -> bool {
        self.rings
            .values()
            .any(|ring| ring.pending().next().is_some())
    }

    /// Compares source and target after everything was settled.
    fn check(&self) -> Result<(), String> {
        let mut lost = BTreeSet::new();
        for (entry, time, cause) in &self.lost {
            let expected = match time % 64 {
                0 | 1 => Loss::Refused,
                2 => Loss::Trimmed,
                _ => return Err(format!("lost a good record: {entry} {time} {cause:?}")),
            };
            assert_eq!(*cause, expected, "{entry} {time}");
            lost.insert((&entry[..], *time));
        }
        let mut missing = BTreeSet::new();
        for ((entry, time), label) in &self.log {
            let places = (0..=3).map(|deep| entry.to_string() + &"/resent".repeat(deep));
            let places: Vec<String> = places.collect();
            let found = places
                .iter()
                .position(|place| self.target.has(place, *time, self.now).is_some());
            let Some(deep) = found else {
                missing.insert((*entry, *time));
                continue;
            };
            let stored = self
                .target
                .has(&places[deep], *time, self.now)
                .expect("found");
            let newest = label.map(|label| label.to_string());
            if deep == 0 && stored.head.labels.get("newest") != newest.as_ref() {
                return Err(format!("old labels: {entry} {time}"));
            }
        }
        if missing != lost {
            let quietly = missing.difference(&lost).count();
            return Err(format!("{quietly} records are missing and not counted"));
        }
        let counted = self.counts.delivered + self.lost.len() as u64;
        let may_repeat = self.restarts > 0 || self.forgets && counted > self.log.len() as u64;
        let once = may_repeat || counted == self.log.len() as u64;
        if !once || self.counts.conflicts > 0 && self.restarts == 0 {
            return Err(format!(
                "wrong counters: {:?}, {} lost",
                self.counts,
                self.lost.len()
            ));
        }
        Ok(())
    }
}

fn texts(headers: &[Header]) -> impl Iterator<Item = (&str, &str)> {
    headers.iter().map(|(name, value)| (&name[..], &value[..]))
}

/// What happens in a run besides the faults of requests.
#[derive(Clone, Copy, PartialEq)]
enum Trial {
    Plain,
    NodeRestarts,
    TargetForgets,
}

fn run(seed: u64, trust_409: bool, trial: Trial) -> Result<Counts, String> {
    let mut world = World::new(seed, trust_409);
    let restarts = trial == Trial::NodeRestarts;
    world.forgets = trial == Trial::TargetForgets;
    let end = world.now + 24 * HOUR;
    let mut rounds = 0_u64;
    while world.now < world.faults_until + CHECKS || world.pending() {
        if world.now < world.faults_until && rounds.is_multiple_of(8) {
            let count = world.random.below(100);
            world.append(count);
        }
        if world.now >= world.faults_until && world.pending() && rounds.is_multiple_of(16) {
            // A failure can be blamed on specific records only if other records arrive.
            ENTRIES.iter().for_each(|entry| world.append_to(entry));
        }
        if rounds.is_multiple_of(16) {
            world.make_durable();
        }
        if restarts && world.now < world.faults_until && world.random.one_in(40) {
            world.restart();
        }
        world.step();
        rounds += 1;
        if world.now > end {
            return Err(format!(
                "still pending after a day: {:?}",
                world.sender.status()
            ));
        }
    }
    world.check().map(|()| world.counts)
}

#[test]
fn every_record_arrives_or_is_counted() {
    let (mut resent, mut updated) = (0, 0);
    for seed in 0..200 {
        let counts =
            run(seed, false, Trial::Plain).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        resent += counts.resent;
        updated += counts.updated;
    }
    assert!(
        resent > 0,
        "no cut left an unfinished record: the faults are too mild"
    );
    assert!(updated > 0, "no update came alone");
}

/// The last delivered records are pending again, so the sender queries the target.
#[test]
#[ignore = "scripts/check runs it"]
fn every_record_arrives_though_the_node_restarts() {
    for seed in 0..200 {
        run(seed, false, Trial::NodeRestarts)
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[test]
fn every_record_arrives_though_a_killed_target_forgets_some() {
    for seed in 0..200 {
        run(seed, false, Trial::TargetForgets)
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

/// Shows that the tests above can fail: treating 409 as delivered loses records.
#[test]
fn records_are_missing_if_409_is_trusted() {
    let missing =
        |seed| run(seed, true, Trial::Plain).is_err_and(|error| error.contains("missing"));
    let noticed = (0..20).filter(|seed| missing(*seed)).count();
    assert!(noticed >= 5, "only {noticed} of 20 runs noticed");
}
