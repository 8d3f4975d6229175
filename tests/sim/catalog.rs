//! The real stream commands, interleaved at every request, over logs that trim by their tags.
//!
//! A command may be killed at any step, and each order may arrive again at any later time. A *cut*
//! is a forced promotion or a restore. A mirror or a backup lags by log, so every log goes back to
//! any earlier state of its own, while commands and orders live on. The pool grows on order, and a
//! cut may take its last logs.
//!
//! Only the newest retention that an operator chose may remove a record. The checker knows that
//! retention from what the operators typed. `set/tenants.rs` tests the real logs.

use crate::parts::rng::Rng;
use crate::runs::{number, scaled};
use millrace::client::Failure;
use millrace::client::streams::{self, Logs, Position};
use millrace::types::{BlockNo, Epoch, NodeId, Offset, OriginId};
use millrace::wire::body::TagOk;
use millrace::wire::catalog::{Entry, Table};
use millrace::wire::code::Code;
use millrace::wire::cursors::Name;
use millrace::wire::membership::facts::TrimLimits;
use millrace::wire::streams::{LogKind, Tag, TagChange, TagOrder};
use millrace::wire::topology::{self, Topology};
use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// One shard of `default`, the catalog, and a pool of up to three.
const LOGS: u16 = 5;
const FIRST_LOGS: u16 = 3;
const STEPS_MOST: usize = 20_000;

/// A limit on bytes, then one on the age. Each record has one byte, and each step takes a second.
type Limits = [Option<u64>; 2];

fn limits(retention: TrimLimits) -> Limits {
    [retention.bytes, retention.age_s]
}

/// The limits that a command names.
type Typed = [Option<Option<u64>>; 2];

fn applied(typed: Typed, old: TrimLimits) -> TrimLimits {
    TrimLimits {
        bytes: typed[0].unwrap_or(old.bytes),
        age_s: typed[1].unwrap_or(old.age_s),
    }
}

/// What an operator chose for the stream with this id.
#[derive(Clone, Copy)]
struct Choice {
    id: u64,
    typed: Typed,
}

impl Choice {
    fn is_in(&self, id: u64, retention: TrimLimits) -> bool {
        self.id == id && applied(self.typed, retention) == retention
    }
}

#[derive(Clone, Default)]
struct Log {
    tag: Tag,
    /// When each record was appended.
    records: VecDeque<u64>,
    /// For each limit, the number of the last choice that reached the log. Earlier ones are void.
    chosen: [usize; 2],
}

#[derive(Clone, Copy)]
struct Sent {
    log: u16,
    order: TagOrder,
    /// The number of its command's choice.
    choice: Option<usize>,
    /// The cuts before its command began.
    cuts: u32,
}

#[derive(Default)]
struct Cluster {
    seed: u64,
    cuts: u32,
    ids: u64,
    /// The records of the catalog, and the history of each log.
    tables: Vec<(Table, Epoch)>,
    logs: [Vec<Log>; LOGS as usize],
    /// How many logs have a leader, and how many are ordered.
    running: u16,
    ordered: u16,
    sent: Vec<Sent>,
    /// How many records the catalog lacks at its start.
    skipped: u64,
    now_s: u64,
    /// In the order in which the catalog took them. No cut undoes what an operator wants.
    choices: Vec<Choice>,
    /// The streams that a delete has found under its name, and those that it has reported as gone.
    condemned: BTreeSet<u64>,
    deleted: BTreeSet<u64>,
    /// The results of the creates since the last cut.
    created: Vec<Entry>,
    /// The logs that have had one stream ever since the last cut.
    survivors: BTreeSet<u16>,
    /// The logs that have got the cursors of a stream, with its id.
    with_cursors: BTreeSet<(u64, Option<u16>)>,
}

impl Cluster {
    #[track_caller]
    fn ensure(&self, holds: bool, verdict: &str) {
        let tags = || Vec::from_iter((0..LOGS).map(|it| self.tag(it)));
        let seed = self.seed;
        assert!(
            holds,
            "verdict: {verdict} after {seed} seeds: {:?} {:?}",
            self.table(),
            tags()
        );
    }

    fn tag(&self, log: u16) -> Tag {
        let newest = self.logs[usize::from(log)].last();
        newest.map(|it| it.tag).unwrap_or_default()
    }

    fn table(&self) -> (Table, Position) {
        let (table, epoch) = self.tables.last().cloned().unwrap_or_default();
        (table, (Offset(self.tables.len() as u64), epoch))
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.tables.last().into_iter().flat_map(|it| &it.0.entries)
    }

    fn deliver(&mut self, sent: Sent) -> TagOk {
        let Sent { log, order, .. } = sent;
        let (before, epoch) = (self.tag(log), Epoch(self.cuts + 1));
        let after = before.after(&order, BlockNo(0), Offset(0), epoch);
        let tag = after.unwrap_or(before);
        if before.label.is_some() && tag.id() != before.id() {
            self.ensure(self.condemned.contains(&before.id()), "acked_lost");
            self.survivors.remove(&log);
        }
        if tag != before {
            let history = &self.logs[usize::from(log)];
            let same_stream = history.last().filter(|_| tag.id() == before.id());
            let mut next = same_stream.cloned().unwrap_or_default();
            next.tag = tag;
            self.note_choice(&mut next, sent);
            self.logs[usize::from(log)].push(next);
        }
        TagOk {
            is_accepted: after.is_some(),
            epoch,
            tag: Box::new(tag),
        }
    }

    fn note_choice(&self, log: &mut Log, sent: Sent) {
        let TagChange::Label(label) = sent.order.change else {
            return;
        };
        if sent.cuts < self.cuts {
            // Nothing orders a command that outlives a cut with the commands after the cut.
            log.chosen = [0; 2];
        } else if let Some(number) = sent.choice
            && self.choices[number].is_in(label.id, label.retention)
        {
            for limit in (0..2).filter(|it| self.choices[number].typed[*it].is_some()) {
                log.chosen[limit] = number;
            }
        }
    }

    /// Lets a second pass: each stream's log gets a record, and trims as its tag says.
    fn append_and_trim(&mut self) {
        self.now_s += 1;
        let mut is_allowed = true;
        for log in self.logs.iter_mut().filter_map(|it| it.last_mut()) {
            let Some(label) = log.tag.label else { continue };
            log.records.push_back(self.now_s);
            loop {
                let held = [log.records.len() as u64, self.now_s - log.records[0]];
                let exceeds =
                    |limit: usize, most: Option<u64>| most.is_some_and(|it| held[limit] > it);
                if !(0..2).any(|it| exceeds(it, limits(label.retention)[it])) {
                    break;
                }
                log.records.pop_front();
                is_allowed &= (0..2).any(|limit| {
                    let mut newest = self.choices[log.chosen[limit]..].iter();
                    newest.any(|it| it.id == label.id && exceeds(limit, it.typed[limit].flatten()))
                });
            }
        }
        self.ensure(is_allowed, "trimmed_by_old_limit");
    }

    /// After a repair, a choice that has survived in one shard binds all shards of its stream.
    fn spread_choices(&mut self) {
        let all = Vec::from_iter(self.logs.iter().filter_map(|it| it.last().cloned()));
        let stream = |log: &Log| log.tag.label.map(|it| (it.id, it.name.stored()));
        for log in self.logs.iter_mut().filter_map(|it| it.last_mut()) {
            let own = stream(log);
            for other in all.iter().filter(|it| stream(it) == own) {
                log.chosen = [0, 1].map(|it| log.chosen[it].max(other.chosen[it]));
            }
        }
    }

    fn cut(&mut self, rng: &mut Rng) {
        let mut kept = |len: usize| if rng.flip() { len } else { rng.index(len + 1) };
        self.tables.truncate(kept(self.tables.len()));
        self.logs
            .iter_mut()
            .for_each(|it| it.truncate(kept(it.len())));
        if rng.below(4) == 0 {
            self.running = rng.between(FIRST_LOGS.into(), self.running.into()) as u16;
            self.ordered = self.running;
            let lost = &mut self.logs[self.running.into()..];
            lost.iter_mut().for_each(Vec::clear);
        }
        self.cuts += 1;
        self.created.clear();
        self.survivors = self.used().collect();
    }

    fn used(&self) -> impl Iterator<Item = u16> {
        (0..LOGS).filter(|it| self.tag(*it).label.is_some())
    }

    fn check_listed(&self, log: u16) {
        let has_it = |it: &Entry| it.key.id == self.tag(log).id() && it.logs.contains(&Some(log));
        self.ensure(self.entries().any(has_it), "stream_unlisted");
    }

    fn check_created(&self) {
        for made in self
            .created
            .iter()
            .filter(|it| !self.condemned.contains(&it.key.id))
        {
            let is_it = |it: &Entry| {
                (it.key.name, it.key.id) == (made.key.name, made.key.id)
                    && it.logs.starts_with(&made.logs)
                    && it.shown_shards() >= made.shown_shards()
            };
            self.ensure(self.entries().any(is_it), "stream_unlisted");
        }
    }

    /// A group would skip the first records of a shard that clients see before it has its cursor.
    fn check_shown(&self, next: &Table) {
        for before in self.entries() {
            let Some(after) = next.get(before.key.name) else {
                continue;
            };
            let shown = after.logs.iter().take(after.shown_shards().into());
            let mut added = shown.skip(before.shown_shards().into());
            let has_cursors = |log: &Option<u16>| self.with_cursors.contains(&(after.key.id, *log));
            let is_other = after.key.id != before.key.id || after.growth().shown_at_ms == 0;
            self.ensure(is_other || added.all(has_cursors), "acked_lost");
        }
    }

    /// What holds at every step, unless a cut has come.
    fn check_uncut(&self) {
        self.check_created();
        for log in self.used() {
            self.ensure(
                !self.deleted.contains(&self.tag(log).id()),
                "stream_revived",
            );
            self.check_listed(log);
        }
    }

    fn reported(&self) -> Vec<u16> {
        let tags = (0..LOGS).map(|log| (log, self.tag(log).label.map(|it| (it.id, it.retention))));
        let found = streams::differences(&self.table().0, &tags.collect());
        found.iter().map(|it| it.log).collect()
    }

    /// An operator can trust the list for each used log that is not reported.
    fn check_reported(&self) {
        let reported = self.reported();
        for log in self.used().filter(|it| !reported.contains(it)) {
            let kept = self.tag(log).label.map(|it| it.retention);
            let mut listed = self.entries().filter(|it| it.logs.contains(&Some(log)));
            self.ensure(
                listed.any(|it| it.is_deleting || Some(it.retention) == kept),
                "difference_hidden",
            );
        }
    }

    fn check_agreement(&self) {
        self.ensure(self.reported().is_empty(), "tags_differ");
        self.used().for_each(|log| self.check_listed(log));
        for entry in self.entries() {
            for (shard, log) in (0..)
                .zip(&entry.logs)
                .filter_map(|it| Some((it.0, (*it.1)?)))
            {
                let found = self
                    .tag(log)
                    .label
                    .map(|it| (it.name, it.shard, it.retention));
                let wanted = (entry.name, shard, entry.retention);
                let is_settled = !entry.is_deleting && !entry.is_growing();
                self.ensure(found == Some(wanted) && is_settled, "tags_differ");
            }
        }
    }
}

/// One command's connection.
struct Caller<'a> {
    cluster: &'a RefCell<Cluster>,
    /// The name that it deletes, until it has seen a table.
    deletes: Cell<Option<Name>>,
    name: Name,
    typed: Typed,
    /// The number of its choice, once the catalog has taken it.
    choice: Cell<Option<usize>>,
    cuts: u32,
    /// The logs that it knows.
    known: Cell<u16>,
}

impl Caller<'_> {
    /// Lets anything else happen first.
    async fn turn(&self) -> RefMut<'_, Cluster> {
        let mut polls = [Poll::Pending].into_iter();
        poll_fn(|_| polls.next().unwrap_or(Poll::Ready(()))).await;
        self.cluster.borrow_mut()
    }
}

impl Logs for Caller<'_> {
    fn catalog(&self) -> u16 {
        1
    }

    fn leaders(&self) -> Vec<Option<(NodeId, u16)>> {
        vec![Some((NodeId(1), 0)); self.known.get().into()]
    }

    fn random_id(&self) -> u64 {
        self.cluster.borrow_mut().ids += 1;
        self.cluster.borrow().ids
    }

    fn now_ms(&self) -> u64 {
        1 + self.cluster.borrow().now_s * 1000
    }

    async fn extend_cursors(&self, entry: &Entry) -> Result<(), Failure> {
        for log in &entry.logs[entry.shown_shards().into()..] {
            self.turn().await.with_cursors.insert((entry.key.id, *log));
        }
        Ok(())
    }

    async fn mirrored(&self) -> Result<u16, Failure> {
        Ok(LOGS)
    }

    async fn order(&self, needed: u16, wanted: u16) -> Result<(), Failure> {
        let mut cluster = self.turn().await;
        if needed > LOGS {
            let (code, details) = (Some(Code::TooManyShards), [0; 2]);
            return Err(Failure::Refused { code, details });
        }
        cluster.ordered = cluster.ordered.max(wanted.min(LOGS));
        // A client never forgets a log.
        self.known.update(|known| known.max(cluster.running));
        Ok(())
    }

    async fn pause(&self) -> Result<(), Failure> {
        let mut cluster = self.turn().await;
        cluster.running = cluster.ordered.min(cluster.running + 1);
        Ok(())
    }

    async fn table(&self) -> Result<(Table, Position), Failure> {
        let mut cluster = self.turn().await;
        let (table, at) = cluster.table();
        let (start, end) = (cluster.skipped, at.0.0);
        if let Some(offset) = end.checked_sub(1).filter(|it| *it < start) {
            return Err(Failure::OutOfRange { offset, start, end });
        }
        let meant = self.deletes.take().and_then(|name| table.get(name));
        cluster.condemned.extend(meant.map(|it| it.key.id));
        Ok((table, at))
    }

    async fn append(&self, table: &Table, at: Position) -> Result<bool, Failure> {
        let mut cluster = self.turn().await;
        let end = cluster.table().1;
        if at != end && at != (end.0, Epoch(0)) {
            return Ok(false);
        }
        let stored = Table::decode(&table.encode());
        let stored = stored.and_then(|it| it.with_details(&table.encode_details()));
        let stored = stored.expect("a command writes sound tables");
        cluster.check_shown(&stored);
        let epoch = Epoch(cluster.cuts + 1);
        cluster.tables.push((stored, epoch));
        if let Some(entry) = table.get(self.name) {
            let choice = Choice {
                id: entry.key.id,
                typed: self.typed,
            };
            if choice.is_in(entry.key.id, entry.retention) {
                self.choice.set(Some(cluster.choices.len()));
                cluster.choices.push(choice);
            }
        }
        // Now and then the answer is lost, and the retry fails its condition.
        Ok(!(cluster.seed + at.0.0).is_multiple_of(11))
    }

    async fn tag(&self, orders: Vec<(u16, TagOrder)>) -> Result<Vec<TagOk>, Failure> {
        let orders = Vec::from_iter(orders.into_iter().map(|(log, order)| Sent {
            log,
            order,
            choice: self.choice.get(),
            cuts: self.cuts,
        }));
        self.cluster.borrow_mut().sent.extend(&orders);
        let mut answers = Vec::new();
        for order in orders {
            let mut cluster = self.turn().await;
            if order.log >= cluster.running {
                let (code, details) = (Some(Code::UnknownLog), [0; 2]);
                return Err(Failure::Refused { code, details });
            }
            answers.push(cluster.deliver(order));
        }
        Ok(answers)
    }
}

#[derive(Clone, Copy)]
enum Verb {
    Create(u16),
    /// Creates `a` and `b` with one table.
    CreateBoth,
    Grow(u16),
    Set,
    Delete,
    Repair,
}

async fn create(logs: &Caller<'_>, names: &[Name], shards: u16) {
    let plan = |name: &Name| streams::Plan {
        name: (*name).into(),
        shards,
        retention: applied(logs.typed, TrimLimits::default()),
        settings: Default::default(),
    };
    let made = streams::create(logs, &Vec::from_iter(names.iter().map(plan))).await;
    let mut cluster = logs.cluster.borrow_mut();
    if let Ok(mut made) = made
        && cluster.cuts == logs.cuts
    {
        assert!(made.iter().map(|it| &it.key.name).eq(names));
        made.retain(|it| !it.logs.contains(&None));
        cluster.created.extend(made);
    }
}

async fn command(cluster: &RefCell<Cluster>, verb: Verb, name: &str, typed: Typed) {
    let (name, cuts) = (Name::new(name).unwrap(), cluster.borrow().cuts);
    let deletes = Cell::new(matches!(verb, Verb::Delete).then_some(name));
    let logs = &Caller {
        cluster,
        deletes,
        name,
        typed,
        choice: Cell::new(None),
        cuts,
        // It may have connected long ago.
        known: Cell::new(FIRST_LOGS),
    };
    match verb {
        Verb::Create(shards) => create(logs, &[name], shards).await,
        Verb::CreateBoth => create(logs, &["a", "b"].map(|it| Name::new(it).unwrap()), 1).await,
        Verb::Grow(shards) => {
            if let Ok(grown) = streams::grow(logs, name, shards).await
                && cluster.borrow().cuts == cuts
                && !grown.logs.contains(&None)
            {
                assert_eq!(grown.shown_shards(), shards);
                cluster.borrow_mut().created.push(grown);
            }
        }
        Verb::Set => _ = streams::set(logs, name, |old| applied(typed, old)).await,
        Verb::Delete => {
            let id = streams::delete(logs, name).await;
            cluster.borrow_mut().deleted.extend(id);
        }
        Verb::Repair => {
            let is_repaired = streams::repair(logs).await.is_ok();
            let cluster = cluster.borrow();
            if !is_repaired {
                return assert!(cluster.cuts > cuts, "only a cut takes a log away");
            }
            cluster
                .survivors
                .iter()
                .for_each(|log| cluster.check_listed(*log));
        }
    }
}

fn has_ended(command: &mut Pin<Box<impl Future>>) -> bool {
    command
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_ready()
}

/// Draws a command: its verb, its stream and its limits.
type Operator = fn(&mut Rng) -> (Verb, &'static str, Typed);

fn creates_and_deletes(rng: &mut Rng) -> (Verb, &'static str, Typed) {
    use Verb::{Create, Delete, Repair, Set};
    let verb = *rng.pick(&[Create(1), Create(2), Create(2), Set, Delete, Delete, Repair]);
    let bytes = matches!(verb, Set).then_some(Some(7));
    (verb, *rng.pick(&["a", "a", "b"]), [bytes, None])
}

fn creates_together(rng: &mut Rng) -> (Verb, &'static str, Typed) {
    use Verb::{Create, CreateBoth, Delete, Grow, Repair};
    let verbs = [CreateBoth, CreateBoth, Create(1), Grow(2), Delete, Repair];
    (*rng.pick(&verbs), *rng.pick(&["a", "b"]), [None; 2])
}

fn grows(rng: &mut Rng) -> (Verb, &'static str, Typed) {
    use Verb::{Create, Delete, Grow, Repair, Set};
    let verbs = [
        Create(1),
        Create(1),
        Grow(2),
        Grow(2),
        Grow(3),
        Set,
        Delete,
        Repair,
    ];
    let verb = *rng.pick(&verbs);
    let bytes = matches!(verb, Set).then_some(Some(7));
    (verb, *rng.pick(&["a", "a", "a", "b"]), [bytes, None])
}

fn changes_limits(rng: &mut Rng) -> (Verb, &'static str, Typed) {
    let [bytes, age] = [(); 2].map(|()| Some(*rng.pick(&[None, Some(2), Some(5), Some(12)])));
    let typed = *rng.pick(&[[bytes, None], [None, age], [bytes, age]]);
    match rng.below(8) {
        0..3 => (Verb::Create(2), "a", [bytes, age]),
        3..6 => (Verb::Set, "a", typed),
        6 => (Verb::Set, "default", typed),
        _ => (Verb::Repair, "a", [None; 2]),
    }
}

fn run(seed: u64, mut cuts: u64, operator: Operator) -> RefCell<Cluster> {
    let (cluster, mut rng) = (
        RefCell::new(Cluster {
            seed,
            running: FIRST_LOGS,
            ordered: FIRST_LOGS,
            ..Cluster::default()
        }),
        Rng::new(seed),
    );
    let draw = |_| {
        let (verb, name, typed) = operator(&mut rng);
        Box::pin(command(&cluster, verb, name, typed))
    };
    let mut running = Vec::from_iter((0..8).map(draw));
    let (kills, stays, mut at) = (rng.flip(), rng.between(1, 8), 0);
    for _ in 0..STEPS_MOST {
        if running.is_empty() {
            break;
        }
        if at >= running.len() || rng.below(stays) == 0 {
            at = rng.index(running.len().min(3));
        }
        if kills && rng.below(30) == 0 || has_ended(&mut running[at]) {
            drop(running.remove(at));
        }
        let cluster = &mut *cluster.borrow_mut();
        if rng.below(4) == 0 && !cluster.sent.is_empty() {
            let late = *rng.pick(&cluster.sent);
            (late.log < cluster.running).then(|| cluster.deliver(late));
        }
        cluster.append_and_trim();
        if cuts > 0 && rng.below(20) == 0 {
            cuts -= 1;
            cluster.cut(&mut rng);
        } else if cluster.cuts == 0 {
            cluster.check_uncut();
        }
    }
    cluster.borrow().ensure(running.is_empty(), "stuck");
    drop(running);
    cluster.borrow().check_reported();
    cluster
}

fn repair_and_check(cluster: &RefCell<Cluster>) {
    let mut repair = Box::pin(command(cluster, Verb::Repair, "a", [None; 2]));
    let is_repaired = (0..STEPS_MOST).any(|_| has_ended(&mut repair));
    let mut cluster = cluster.borrow_mut();
    cluster.ensure(is_repaired, "stuck");
    cluster.check_agreement();
    cluster.check_created();
    cluster.spread_choices();
    (0..15).for_each(|_| cluster.append_and_trim());
}

fn seeds() -> std::ops::Range<u64> {
    number("SEED").map_or(0..scaled(5_000, 200_000), |seed| seed..seed + 1)
}

#[test]
fn concurrent_commands_keep_table_and_tags_together() {
    seeds().for_each(|seed| repair_and_check(&run(seed, 0, creates_and_deletes)));
}

#[test]
fn no_forced_promotion_lets_a_command_drop_another_stream() {
    seeds().for_each(|seed| repair_and_check(&run(seed, 1 + seed % 2, creates_and_deletes)));
}

#[test]
fn streams_that_share_a_change_survive_kills_and_promotions() {
    seeds().for_each(|seed| repair_and_check(&run(seed, seed % 3, creates_together)));
}

#[test]
fn a_stream_grows_through_kills_and_promotions() {
    seeds().for_each(|seed| repair_and_check(&run(seed, seed % 3, grows)));
}

#[test]
fn only_the_newest_retention_removes_a_record() {
    seeds().for_each(|seed| repair_and_check(&run(seed, seed % 3, changes_limits)));
}

#[test]
fn a_repair_without_the_table_keeps_streams_and_limits() {
    for seed in seeds().step_by(5) {
        let mut cluster = run(seed, seed % 2, changes_limits);
        let state = cluster.get_mut();
        state.skipped = state.tables.len() as u64;
        state.survivors = state.used().collect();
        repair_and_check(&cluster);
    }
}

#[test]
fn a_secondary_from_now_knows_the_earlier_streams() {
    let cluster = run(0, 0, changes_limits).into_inner();
    let secondary = topology::Cluster {
        id: OriginId(2),
        from_now: true,
        ..Default::default()
    };
    let star = Topology {
        clusters: vec![secondary],
        ..Default::default()
    };
    // Each table takes one block.
    let placed = star.placed(None, BlockNo(cluster.tables.len() as u64), Epoch(1));
    let first = placed.for_log(LogKind::Catalog, None).clusters[0].first;
    let mirrored = &cluster.tables[first.0 as usize..];
    cluster.ensure(!mirrored.is_empty(), "stream_unlisted");
}
