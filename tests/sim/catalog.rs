//! The real stream commands, interleaved at every request, over logs that are plain registers.
//!
//! A command may be killed at any step, and each order may arrive again at any later time. A *cut*
//! is a forced promotion or a restore: every log goes back to any earlier state of its own, while
//! commands and orders live on. `set/tenants.rs` tests the logs behind the registers.

use crate::parts::rng::Rng;
use crate::runs::{number, scaled};
use millrace::client::Failure;
use millrace::client::streams::{self, Logs, Position};
use millrace::types::{BlockNo, Epoch, NodeId, Offset};
use millrace::wire::body::TagOk;
use millrace::wire::catalog::{Entry, Table};
use millrace::wire::cursors::Name;
use millrace::wire::node_facts::TrimLimits;
use millrace::wire::streams::{Tag, TagOrder};
use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// One shard of `default`, the catalog, and a pool of three.
const LOGS: u16 = 5;
const STEPS_MOST: usize = 20_000;

#[derive(Default)]
struct Cluster {
    seed: u64,
    cuts: u32,
    ids: u64,
    /// The records of the catalog, and the history of each log.
    tables: Vec<(Table, Epoch)>,
    tags: [Vec<Tag>; LOGS as usize],
    sent: Vec<(u16, TagOrder)>,
    /// The streams that a delete has found under its name, and those that it has reported as gone.
    condemned: BTreeSet<u64>,
    deleted: BTreeSet<u64>,
    /// The results of the creates since the last cut.
    created: Vec<Entry>,
    /// The logs that have had one stream ever since the last cut.
    survivors: BTreeSet<u16>,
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
        self.tags[usize::from(log)]
            .last()
            .copied()
            .unwrap_or_default()
    }

    fn table(&self) -> (Table, Position) {
        let (table, epoch) = self.tables.last().cloned().unwrap_or_default();
        (table, (Offset(self.tables.len() as u64), epoch))
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.tables.last().into_iter().flat_map(|it| &it.0.entries)
    }

    fn deliver(&mut self, (log, order): (u16, TagOrder)) -> TagOk {
        let (before, epoch) = (self.tag(log), Epoch(self.cuts + 1));
        let after = before.after(&order, BlockNo(0), Offset(0), epoch);
        let tag = after.unwrap_or(before);
        if before.label.is_some() && tag.id() != before.id() {
            self.ensure(self.condemned.contains(&before.id()), "acked_lost");
            self.survivors.remove(&log);
        }
        if tag != before {
            self.tags[usize::from(log)].push(tag);
        }
        TagOk {
            is_accepted: after.is_some(),
            epoch,
            tag,
        }
    }

    fn cut(&mut self, rng: &mut Rng) {
        let mut kept = |len: usize| if rng.flip() { len } else { rng.index(len + 1) };
        self.tables.truncate(kept(self.tables.len()));
        self.tags
            .iter_mut()
            .for_each(|it| it.truncate(kept(it.len())));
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
            let facts = |it: &Entry| (it.key.name, it.key.id, it.logs.clone());
            self.ensure(
                self.entries().any(|it| facts(it) == facts(made)),
                "stream_unlisted",
            );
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

    fn check_agreement(&self) {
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
                let wanted = (entry.key.name, shard, entry.retention);
                self.ensure(found == Some(wanted) && !entry.is_deleting, "tags_differ");
            }
        }
    }
}

/// One command's connection.
struct Caller<'a> {
    cluster: &'a RefCell<Cluster>,
    /// The name that it deletes, until it has seen a table.
    deletes: Cell<Option<Name>>,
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
        vec![Some((NodeId(1), 0)); LOGS.into()]
    }

    fn random_id(&self) -> u64 {
        self.cluster.borrow_mut().ids += 1;
        self.cluster.borrow().ids
    }

    async fn table(&self) -> Result<(Table, Position), Failure> {
        let mut cluster = self.turn().await;
        let (table, at) = cluster.table();
        let meant = self.deletes.take().and_then(|name| table.get(name));
        cluster.condemned.extend(meant.map(|it| it.key.id));
        Ok((table, at))
    }

    async fn append(&self, table: &Table, at: Position) -> Result<bool, Failure> {
        let mut cluster = self.turn().await;
        if cluster.table().1 != at {
            return Ok(false);
        }
        let stored = Table::decode(&table.encode()).expect("a command writes sound tables");
        let epoch = Epoch(cluster.cuts + 1);
        cluster.tables.push((stored, epoch));
        // Now and then the answer is lost, and the retry fails its condition.
        Ok(!(cluster.seed + at.0.0).is_multiple_of(11))
    }

    async fn tag(&self, orders: Vec<(u16, TagOrder)>) -> Result<Vec<TagOk>, Failure> {
        self.cluster.borrow_mut().sent.extend(&orders);
        let mut answers = Vec::new();
        for order in orders {
            answers.push(self.turn().await.deliver(order));
        }
        Ok(answers)
    }
}

#[derive(Clone, Copy)]
enum Verb {
    Create(u16),
    Set,
    Delete,
    Repair,
}

async fn command(cluster: &RefCell<Cluster>, verb: Verb, name: &str) {
    let (name, cuts) = (Name::new(name).unwrap(), cluster.borrow().cuts);
    let deletes = Cell::new(matches!(verb, Verb::Delete).then_some(name));
    let logs = &Caller { cluster, deletes };
    match verb {
        Verb::Create(shards) => {
            let made = streams::create(logs, name, shards, TrimLimits::default()).await;
            if let Ok(made) = made
                && cluster.borrow().cuts == cuts
                && !made.logs.contains(&None)
            {
                cluster.borrow_mut().created.push(made);
            }
        }
        Verb::Set => {
            _ = streams::set(logs, name, |it| TrimLimits {
                bytes: Some(7),
                ..it
            })
            .await
        }
        Verb::Delete => {
            let id = streams::delete(logs, name).await;
            cluster.borrow_mut().deleted.extend(id);
        }
        Verb::Repair => {
            streams::repair(logs).await.expect("every log answers");
            let cluster = cluster.borrow();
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

fn run(seed: u64, mut cuts: u64) {
    use Verb::{Create, Delete, Repair, Set};
    let (cluster, mut rng) = (
        RefCell::new(Cluster {
            seed,
            ..Cluster::default()
        }),
        Rng::new(seed),
    );
    let draw = |_| {
        let verb = *rng.pick(&[Create(1), Create(2), Create(2), Set, Delete, Delete, Repair]);
        Box::pin(command(&cluster, verb, rng.pick::<&str>(&["a", "a", "b"])))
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
            cluster.deliver(*rng.pick(&cluster.sent));
        }
        if cuts > 0 && rng.below(20) == 0 {
            cuts -= 1;
            cluster.cut(&mut rng);
        } else if cluster.cuts == 0 {
            cluster.check_uncut();
        }
    }
    let mut repair = Box::pin(command(&cluster, Repair, "a"));
    let is_repaired = (0..STEPS_MOST).any(|_| has_ended(&mut repair));
    let cluster = cluster.borrow();
    cluster.ensure(running.is_empty() && is_repaired, "stuck");
    cluster.check_agreement();
    cluster.check_created();
}

fn seeds() -> std::ops::Range<u64> {
    number("SEED").map_or(0..scaled(5_000, 200_000), |seed| seed..seed + 1)
}

#[test]
fn concurrent_commands_keep_table_and_tags_together() {
    seeds().for_each(|seed| run(seed, 0));
}

#[test]
fn no_forced_promotion_lets_a_command_drop_another_stream() {
    seeds().for_each(|seed| run(seed, 1 + seed % 2));
}
