//! Injects the faults of a chaos run. They overlap, and may hit a majority.
//!
//! Kinds come from a shuffled deck, so each gets its turn; targets and times come from the seed.
//! [`Faults::may_hit`] has every combination that is left out, with the words of the manual that
//! allow it. A fault ends when its time is over, or by [`Faults::heal`]. Read `net.rs` and
//! `fleet.rs` next.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::ops::Range;
use std::time::{Duration, Instant};

use loadgen::Failure;
use loadgen::random::Random;
use millrace_node::status_json::LinkState;
use millrace_node::status_json::Role;

use super::fleet::Fleet;
use super::load::Setting;
use super::net::{Net, Way};
use crate::child::Child;
use crate::net::proxy::{Proxy, Trouble};
use crate::star::{self, Star, disaster::Tail};
use crate::{Paths, rest};

const STEP: Duration = Duration::from_millis(50);
/// Between two looks at nodes that are to catch up, and the lag at which they have.
const REFRESH_EVERY: Duration = Duration::from_millis(400);
const CAUGHT_UP_RECORDS: u64 = 4_000;
/// How long one change of leader may take on average when nothing else is done.
const CHANGE: Duration = Duration::from_secs(6);
/// How long a planned change of leader may take.
const PROMOTION: Duration = Duration::from_secs(30);
/// How long a star without faults may take until every mirror replicates.
const SETTLED: Duration = Duration::from_secs(60);
/// How long a record may take to reach a second disk, or its ack to be noticed, without a fault.
const SPREAD_US: u64 = 3_000_000;
/// By how much a clock is off, milliseconds.
const CLOCKS_MS: [i64; 8] = [
    -86_400_000,
    -3_600_000,
    -60_000,
    -1_500,
    1_500,
    60_000,
    3_600_000,
    86_400_000,
];

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// SIGKILL and, some time later, a start.
    Kill,
    /// Kills and restarts the leader of a shard.
    LeaderKill,
    /// A node is killed, and one of its newest files is damaged.
    Damage,
    /// The same, while all other nodes of its cluster are killed too. They return in any order.
    Blackout,
    /// SIGSTOP and SIGCONT.
    Pause,
    /// Nothing passes between a node and one or all others.
    Partition,
    /// Nothing passes in one direction.
    OneWay,
    /// Two nodes hear each other late.
    SlowLink,
    /// Bytes between two nodes change on the way.
    Corruption,
    /// Not a byte is free on a node's disk.
    FullDisk,
    /// A node is killed and starts with a clock that is wrong.
    Clock,
    /// `millrace promote`.
    Promotion,
    /// Nothing passes between the clusters of a star.
    LineCut,
    /// `millrace star switch`.
    Switch,
    /// A node is killed, and starts with an empty data directory.
    BlankDisk,
    /// A node returns with a blank disk at a new address, with `millrace replace`.
    Replace,
    /// All nodes of the secondary lose their disks, and one is restored from a backup.
    Restore,
}

impl Kind {
    /// The kinds for a star.
    pub const STAR: [Kind; 13] = [
        Kind::Kill,
        Kind::LeaderKill,
        Kind::Damage,
        Kind::Blackout,
        Kind::Pause,
        Kind::Partition,
        Kind::OneWay,
        Kind::FullDisk,
        Kind::LineCut,
        Kind::Switch,
        Kind::BlankDisk,
        Kind::Replace,
        Kind::Restore,
    ];

    /// The kinds for one cluster.
    pub const ALL: [Kind; 12] = [
        Kind::Kill,
        Kind::LeaderKill,
        Kind::Damage,
        Kind::Blackout,
        Kind::Pause,
        Kind::Partition,
        Kind::OneWay,
        Kind::SlowLink,
        Kind::Corruption,
        Kind::FullDisk,
        Kind::Clock,
        Kind::Promotion,
    ];

    /// The name in the report.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Kill => "kill and restart",
            Kind::LeaderKill => "kill of a leader",
            Kind::Damage => "kill and damage",
            Kind::Blackout => "kill all, damage",
            Kind::Pause => "stop and go on",
            Kind::Partition => "partition",
            Kind::OneWay => "one-way partition",
            Kind::SlowLink => "slow link",
            Kind::Corruption => "changed bytes",
            Kind::FullDisk => "full disk",
            Kind::Clock => "wrong clock",
            Kind::Promotion => "planned change",
            Kind::LineCut => "cut of the line",
            Kind::Switch => "planned switch",
            Kind::BlankDisk => "blank disk",
            Kind::Replace => "replaced node",
            Kind::Restore => "restored backup",
        }
    }

    /// The shortest and the longest that it lasts, milliseconds.
    fn lasts_ms(self) -> [u64; 2] {
        match self {
            Kind::Kill | Kind::LeaderKill | Kind::Damage | Kind::BlankDisk => [1_000, 4_000],
            Kind::Blackout => [100, 4_000],
            Kind::Pause => [500, 6_000],
            Kind::Partition | Kind::OneWay | Kind::LineCut => [1_000, 7_000],
            Kind::SlowLink | Kind::Corruption => [2_000, 6_000],
            Kind::FullDisk => [4_000, 8_000],
            Kind::Clock | Kind::Promotion | Kind::Switch | Kind::Replace | Kind::Restore => [0, 1],
        }
    }

    fn is_of_network(self) -> bool {
        matches!(
            self,
            Kind::Partition | Kind::OneWay | Kind::SlowLink | Kind::Corruption
        )
    }

    /// Whether it ends or suspends a process.
    fn is_of_process(self) -> bool {
        use Kind::*;
        matches!(
            self,
            Kill | LeaderKill | Damage | Blackout | Pause | Clock | BlankDisk | Replace
        )
    }

    /// Whether a node cannot have both at once: it has one process, one ballast file and one table
    /// of network rules.
    fn clashes_with(self, other: Kind) -> bool {
        self == other
            || self.is_of_process() && other.is_of_process()
            || self.is_of_network() && other.is_of_network()
    }

    /// Whether it counts as the failure of a node.
    fn impairs(self) -> bool {
        !matches!(
            self,
            Kind::SlowLink | Kind::Promotion | Kind::LineCut | Kind::Switch | Kind::Restore
        )
    }
}

/// Something that was done. Times are since the load began, microseconds.
#[derive(Clone, Debug)]
pub struct Event {
    /// What.
    pub kind: Kind,
    /// To whom, and how.
    pub text: String,
    /// When it began.
    pub from_us: u64,
    /// When it was undone; it may show for a while after.
    pub to_us: u64,
    /// Shards that the node led which was killed.
    pub led: Vec<u16>,
    /// Whether it was undone, and a planned change of leader came about.
    pub is_done: bool,
}

/// A kind of fault that came about too seldom.
#[derive(Clone, Copy, Debug)]
pub struct Missing {
    /// What.
    pub kind: Kind,
    /// How often it was done.
    pub times: usize,
    /// How often it is needed.
    pub least: usize,
}

/// How to undo it.
enum Undo {
    Start(u16),
    GoOn(u16),
    Clear(u16),
    Direct([u16; 2], Proxy),
    Free(u16),
    Reconnect,
    /// The node runs already.
    Started,
    Await(Child),
}

struct Active {
    event: usize,
    kind: Kind,
    node: u16,
    until: Instant,
    undo: Undo,
}

impl Active {
    fn impaired(&self) -> Option<u16> {
        self.kind.impairs().then_some(self.node)
    }

    fn concerns(&self, node: u16) -> bool {
        match &self.undo {
            Undo::Direct(pair, _) => pair.contains(&node),
            _ => self.node == node,
        }
    }
}

/// Injects faults, and keeps the active and the past ones.
pub struct Faults<'a> {
    fleet: &'a mut Fleet,
    net: &'a Net,
    paths: &'a Paths,
    star: Option<&'a Star>,
    random: Random,
    start: Instant,
    deck: Vec<Kind>,
    active: Vec<Active>,
    /// Nodes that have not caught up again.
    behind: Vec<u16>,
    /// Nodes that lost their disks, and have not caught up since.
    blank: Vec<u16>,
    /// The one node whose disk gets damaged.
    damaged: Option<u16>,
    refreshed: Instant,
    /// When all nodes were last well.
    calm_us: u64,
    /// Files that the nodes have reused, and segments that they have packed.
    pub reused: Total,
    pub packed: Total,
    /// For each damage, the times of the acks that only the damaged disk may have held.
    pub damages_us: Vec<Range<u64>>,
    /// All that was done.
    pub events: Vec<Event>,
    /// Bytes that were changed between nodes.
    pub flips: u64,
}

impl<'a> Faults<'a> {
    /// Nothing is done yet.
    pub fn new(
        fleet: &'a mut Fleet,
        net: &'a Net,
        paths: &'a Paths,
        star: Option<&'a Star>,
        setting: &Setting,
    ) -> Faults<'a> {
        Faults {
            fleet,
            net,
            paths,
            star,
            random: Random::new(setting.seed),
            start: setting.start,
            deck: Vec::new(),
            active: Vec::new(),
            behind: Vec::new(),
            blank: Vec::new(),
            damaged: setting.damaged,
            refreshed: setting.start,
            calm_us: 0,
            reused: Total::default(),
            packed: Total::default(),
            damages_us: Vec::new(),
            events: Vec::new(),
            flips: 0,
        }
    }

    /// Disturbs for so long.
    pub fn run(&mut self, lasts: Duration) -> Result<(), Failure> {
        let until = Instant::now() + lasts;
        let mut next = Instant::now() + Duration::from_millis(1_500);
        while Instant::now() < until {
            self.step()?;
            if Instant::now() >= next && self.deal()? {
                let pause_ms = match self.events.last().map(|event| event.kind) {
                    // Leave the next leader alone until the gap has been measured.
                    Some(Kind::LeaderKill) => [4_000, 5_000],
                    // Let the next fault hit the switch.
                    Some(Kind::Switch) => [50, 600],
                    _ => [1_200, 5_000],
                };
                next = Instant::now() + Duration::from_millis(self.between(pause_ms));
            }
        }
        Ok(())
    }

    /// Does the faults that the run has drawn fewer than `least` times, each in a calm cluster.
    /// Some faults need one, and overlapping faults may leave none in time.
    pub fn make_up(&mut self, least: usize) -> Result<(), Failure> {
        let missing = self.missing(least).into_iter();
        let count: usize = missing.map(|it| it.least - it.times).sum();
        let until = Instant::now() + SETTLED * count as u32;
        while let Some(first) = self.missing(least).first()
            && Instant::now() < until
        {
            if self.is_calm() {
                self.begin(first.kind)?;
            }
            self.step()?;
        }
        Ok(())
    }

    /// The kinds that were done fewer than `least` times. One restore is enough.
    pub fn missing(&self, least: usize) -> Vec<Missing> {
        let count = |kind| {
            let events = self.events.iter();
            Missing {
                kind,
                times: events.filter(|it| it.kind == kind && it.is_done).count(),
                least: match kind {
                    Kind::Restore => least.min(1),
                    _ => least,
                },
            }
        };
        let all = self.kinds().into_iter().map(count);
        all.filter(|it| it.times < it.least).collect()
    }

    /// The kinds that this run can draw.
    fn kinds(&self) -> Vec<Kind> {
        let mut kinds = match self.star {
            Some(_) => Kind::STAR.to_vec(),
            None => Kind::ALL.to_vec(),
        };
        kinds.retain(|kind| self.fleet.has_clocks() || *kind != Kind::Clock);
        kinds
    }

    /// Waits a moment, and ends the faults whose time is over.
    fn step(&mut self) -> Result<(), Failure> {
        rest(STEP)?;
        self.fleet.fallen()?;
        self.undo_due(false)?;
        self.refresh_status()
    }

    /// Whether no fault is active, and every node has caught up.
    fn is_calm(&self) -> bool {
        self.active.is_empty() && self.behind.is_empty()
    }

    /// Disturbs a star for so long, and loses its primary halfway.
    pub fn run_star(&mut self, lasts: Duration, run: u32) -> Result<Tail, Failure> {
        self.run(lasts / 2)?;
        self.heal()?;
        let tail = Tail::of_disaster(self.star(), self.fleet, run, self.start)?;
        self.run(lasts / 2)?;
        Ok(tail)
    }

    fn star(&self) -> &'a Star {
        self.star.expect("only a star gets the faults of a star")
    }

    /// Changes leaders so many times, every tenth time by a kill, one change after the other.
    pub fn change_leaders(&mut self, count: u32) -> Result<(), Failure> {
        let until = Instant::now() + CHANGE * count;
        while self.changes() < count as usize && Instant::now() < until {
            self.step()?;
            if self.is_calm() {
                let kind = match self.events.len() % 10 {
                    9 => Kind::LeaderKill,
                    _ => Kind::Promotion,
                };
                self.begin(kind)?;
            }
        }
        Ok(())
    }

    /// How many leaders were changed.
    fn changes(&self) -> usize {
        self.events.iter().filter(|event| event.is_done).count()
    }

    /// Undoes everything.
    pub fn heal(&mut self) -> Result<(), Failure> {
        // Commands come last, because they may wait for the end of the other faults.
        self.active
            .sort_by_key(|one| matches!(one.undo, Undo::Await(_)));
        self.undo_due(true)
    }

    fn between(&mut self, [least, most]: [u64; 2]) -> u64 {
        least + self.random.below(most - least)
    }

    fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    /// Nodes that nothing is done to.
    fn well(&self) -> Vec<u16> {
        let mut well = self.unimpaired();
        well.retain(|node| !self.behind.contains(node));
        well
    }

    /// Nodes that are well, or catching up.
    fn unimpaired(&self) -> Vec<u16> {
        let impaired = |node: &u16| self.active.iter().any(|one| one.impaired() == Some(*node));
        self.fleet.ids().filter(|node| !impaired(node)).collect()
    }

    fn is_free_for(&self, kind: Kind, node: u16) -> bool {
        let mut active = self.active.iter();
        !active.any(|one| one.concerns(node) && one.kind.clashes_with(kind))
    }

    /// Whether this fault may hit this node now.
    fn may_hit(&self, kind: Kind, node: u16) -> bool {
        let is_well = self.well().contains(&node);
        let is_under_way = |kind| self.active.iter().any(|one| one.kind == kind);
        let is_allowed = match kind {
            // `docs/concepts/guarantees.md`: `quorum` survives "a crash of any nodes together with
            // any damage to one disk", and "the loss of any minority of disks".
            Kind::Damage | Kind::Blackout => {
                let cluster = self.fleet.cluster_of(node);
                let is_other_disk = |other: &u16| *other != node && cluster.contains(other);
                self.damaged == Some(node) && !self.blank.iter().any(is_other_disk)
            }
            // The same minority, and `docs/operating/replace.md`: "The other nodes run."
            Kind::BlankDisk | Kind::Replace => is_well && self.has_room(node),
            // The time without an ack is judged. `docs/concepts/guarantees.md`: "A leader steps
            // down if it gets no answer from a majority."
            Kind::LeaderKill => is_well && self.has_room(node) && self.behind.is_empty(),
            // These are an operator's commands, which need the nodes that they name.
            Kind::Promotion => is_well,
            Kind::Switch => is_well && !is_under_way(Kind::LineCut) && !is_under_way(kind),
            Kind::Restore => self.is_calm(),
            Kind::LineCut => !is_under_way(kind),
            _ => true,
        };
        is_allowed && self.is_free_for(kind, node)
    }

    /// Whether the cluster of `node` keeps its majority if one more node fails.
    fn has_room(&self, node: u16) -> bool {
        let (nodes, well) = (self.fleet.cluster_of(node), self.well());
        let most = (nodes.len() - 1) / 2;
        nodes.filter(|node| !well.contains(node)).count() < most
    }

    /// Does the first thing of the deck that may be done now; whether there was one.
    fn deal(&mut self) -> Result<bool, Failure> {
        if self.deck.is_empty() {
            self.deck = self.kinds();
            // A restore copies the whole log several times. More of them would take most of a run.
            if self.events.iter().any(|event| event.kind == Kind::Restore) {
                self.deck.retain(|kind| *kind != Kind::Restore);
            }
            for last in (1..self.deck.len()).rev() {
                let other = self.random.below(last as u64 + 1) as usize;
                self.deck.swap(last, other);
            }
            // Even a short run gets a blackout, at a time when the logs write into reused files.
            if self.events.is_empty() {
                self.deck.retain(|kind| *kind != Kind::Blackout);
                self.deck.insert(3, Kind::Blackout);
            }
        }
        for index in 0..self.deck.len() {
            if self.begin(self.deck[index])? {
                self.deck.remove(index);
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn begin(&mut self, kind: Kind) -> Result<bool, Failure> {
        let targets = self.fleet.ids().filter(|node| self.may_hit(kind, *node));
        let targets: Vec<u16> = targets.collect();
        let needs_leader = matches!(kind, Kind::LeaderKill | Kind::Promotion | Kind::Switch);
        let leaders = self.leaders(if needs_leader { &targets } else { &[] });
        if targets.is_empty() || needs_leader && leaders.is_empty() {
            return Ok(false);
        }
        let node = if leaders.is_empty() {
            self.random.pick(&targets)
        } else {
            self.random.pick(&leaders).1
        };
        let is_pair = matches!(kind, Kind::SlowLink | Kind::Corruption | Kind::Promotion);
        let is_partner = |other: &u16| *other != node && (!is_pair || targets.contains(other));
        let others: Vec<u16> = self.fleet.cluster_of(node).filter(is_partner).collect();
        if others.is_empty() {
            return Ok(false);
        }
        let other = self.random.pick(&others);
        let led: Vec<u16> = match kind {
            Kind::LeaderKill => leaders
                .iter()
                .filter(|one| one.1 == node)
                .map(|one| one.0)
                .collect(),
            _ => Vec::new(),
        };
        let from_us = self.now_us();
        let (mut text, undo) = self.disturb(kind, node, other, &leaders)?;
        if !led.is_empty() {
            text = format!("{text}, which led {led:?}");
        }
        let lasts_ms = self.activate(kind, node, undo);
        say(&format!(
            "{:>7.1} s  {}: {text}, {lasts_ms} ms",
            from_us as f64 / 1e6,
            kind.name()
        ));
        self.events.push(Event {
            kind,
            text,
            from_us,
            to_us: from_us,
            led,
            is_done: false,
        });
        Ok(true)
    }

    /// Notes how to undo a part of the event that begins. Returns how long that part lasts.
    fn activate(&mut self, kind: Kind, node: u16, undo: Undo) -> u64 {
        let lasts_ms = self.between(kind.lasts_ms());
        self.active.push(Active {
            event: self.events.len(),
            kind,
            node,
            until: Instant::now() + Duration::from_millis(lasts_ms),
            undo,
        });
        lasts_ms
    }

    /// Kills a node, in a blackout with all others that run, and then damages its disk.
    fn crash_and_damage(&mut self, kind: Kind, node: u16) -> Result<(String, Undo), Failure> {
        let dies =
            |one: &u16| *one == node || kind == Kind::Blackout && self.is_free_for(kind, *one);
        let dying: Vec<u16> = self.fleet.cluster_of(node).filter(dies).collect();
        // A kill takes a while, and no node may react to another's death.
        for one in &dying {
            self.fleet.signal(*one, libc::SIGSTOP)?;
        }
        for &one in &dying {
            self.fleet.kill(one)?;
            if one != node {
                self.activate(kind, one, Undo::Start(one));
            }
        }
        let done = self.fleet.damage(node, &mut self.random)?;
        let acked_us = self.calm_us.saturating_sub(SPREAD_US)..self.now_us() + SPREAD_US;
        self.damages_us.extend(done.is_some().then_some(acked_us));
        let done = done.unwrap_or_else(|| "no file yet".to_owned());
        Ok((
            format!("nodes {dying:?}; node {node}: {done}"),
            Undo::Start(node),
        ))
    }

    /// Does it.
    fn disturb(
        &mut self,
        kind: Kind,
        node: u16,
        other: u16,
        leaders: &[(u16, u16)],
    ) -> Result<(String, Undo), Failure> {
        let name = format!("node {node}");
        Ok(match kind {
            Kind::Kill | Kind::LeaderKill => {
                self.fleet.kill(node)?;
                (name, Undo::Start(node))
            }
            Kind::Damage | Kind::Blackout => self.crash_and_damage(kind, node)?,
            Kind::Pause => {
                self.fleet.signal(node, libc::SIGSTOP)?;
                (name, Undo::GoOn(node))
            }
            Kind::Partition | Kind::OneWay => self.cut(kind, node, other)?,
            Kind::LineCut | Kind::Switch => self.disturb_star(kind, node)?,
            Kind::BlankDisk | Kind::Replace | Kind::Restore => self.lose_disks(kind, node)?,
            Kind::SlowLink => {
                let ms = self.between([20, 150]);
                let trouble = Trouble {
                    delay: Duration::from_millis(ms),
                    ..Trouble::default()
                };
                let proxy = self.net.trouble([node, other], trouble)?;
                (
                    format!("{name} and {other}, {ms} ms"),
                    Undo::Direct([node, other], proxy),
                )
            }
            Kind::Corruption => {
                let trouble = Trouble {
                    flip_every: self.between([20_000, 400_000]),
                    ..Trouble::default()
                };
                let proxy = self.net.trouble([node, other], trouble)?;
                (
                    format!("{name} and {other}"),
                    Undo::Direct([node, other], proxy),
                )
            }
            Kind::FullDisk => {
                self.fleet.fill(node)?;
                (name, Undo::Free(node))
            }
            Kind::Clock => {
                let ms = self.random.pick(&CLOCKS_MS);
                self.fleet.kill(node)?;
                self.fleet.start(node, Some(ms))?;
                (
                    format!("{name}, off by {} s", ms as f64 / 1e3),
                    Undo::Started,
                )
            }
            Kind::Promotion => {
                let shards = leaders.iter().filter(|one| one.1 == node).map(|one| one.0);
                let shards: Vec<u16> = shards.collect();
                let shard = self.random.pick(&shards);
                let other = self.successor(shard, node, other);
                let child = self.promote(shard, node, other)?;
                (
                    format!("shard {shard} from {name} to {other}"),
                    Undo::Await(child),
                )
            }
        })
    }

    fn disturb_star(&self, kind: Kind, leader: u16) -> Result<(String, Undo), Failure> {
        if kind == Kind::LineCut {
            self.star().line.set_severed(true);
            return Ok(("both ways".to_owned(), Undo::Reconnect));
        }
        let to = if self.fleet.cluster_of(1).contains(&leader) {
            2
        } else {
            1
        };
        Ok((
            format!("to cluster {to}"),
            Undo::Await(self.star().start_switch(to)?),
        ))
    }

    fn lose_disks(&mut self, kind: Kind, node: u16) -> Result<(String, Undo), Failure> {
        let name = format!("node {node}");
        self.blank.push(node);
        if kind == Kind::BlankDisk {
            self.fleet.erase(node)?;
            return Ok((name, Undo::Start(node)));
        }
        if kind == Kind::Replace {
            return Ok((name, Undo::Await(self.fleet.replace(node)?)));
        }
        let (primary, _) = self.star().catch_up(SETTLED)?;
        let secondary = 3 - primary;
        self.fleet.restore(primary, secondary)?;
        self.behind.extend(star::nodes_of(secondary));
        self.blank = self.behind.clone();
        Ok((format!("cluster {secondary}"), Undo::Started))
    }

    fn cut(&mut self, kind: Kind, node: u16, other: u16) -> Result<(String, Undo), Failure> {
        let all: Vec<u16> = self
            .fleet
            .cluster_of(node)
            .filter(|one| *one != node)
            .collect();
        let is_pair = self.random.below(3) == 0;
        let others = if is_pair { vec![other] } else { all };
        let ways: &[Way] = match kind {
            Kind::Partition => &[Way::Both],
            _ => &[Way::In, Way::Out],
        };
        let way = self.random.pick(ways);
        let clients = !is_pair && self.random.below(2) == 0;
        self.net.cut(node, &others, way, clients)?;
        let with = if clients { " and the clients" } else { "" };
        let text = match way {
            Way::In => format!("node {node} hears nothing of {others:?}{with}"),
            Way::Out => format!("node {node} is not heard by {others:?}{with}"),
            Way::Both => format!("node {node} and {others:?}{with}"),
        };
        Ok((text, Undo::Clear(node)))
    }

    /// `drawn`, unless the shard has moved away from that node.
    fn successor(&self, shard: u16, leader: u16, drawn: u16) -> u16 {
        let voters = self.fleet.status(leader).map(|it| it.voters(shard));
        let others = voters.into_iter().flatten().map(|node| node as u16);
        let others = others.filter(|node| *node != leader);
        others.max_by_key(|node| *node == drawn).unwrap_or(drawn)
    }

    fn promote(&self, shard: u16, from: u16, to: u16) -> Result<Child, Failure> {
        let mut command = self.fleet.operator();
        command
            .args(["promote", &shard.to_string(), &to.to_string()])
            .args(["--node", &Net::address(from)]);
        let name = format!("promote-{}", self.events.len());
        Child::start(&mut command, &self.paths.work, &name, PROMOTION)
    }

    /// Shard and leader, as the nodes named say; a node that does not answer leads nothing.
    fn leaders(&self, nodes: &[u16]) -> Vec<(u16, u16)> {
        let mut leaders = Vec::new();
        for node in nodes {
            let Ok(status) = self.fleet.status(*node) else {
                continue;
            };
            let led = status.leads().into_iter().map(|log| log.1 as u16);
            let is_loaded = |it: &u16| status.0.shard(*it).is_some_and(|it| it.kind.is_none());
            leaders.extend(led.filter(is_loaded).map(|shard| (shard, *node)));
        }
        leaders
    }

    fn undo_due(&mut self, all: bool) -> Result<(), Failure> {
        let mut index = 0;
        while index < self.active.len() {
            let one = &mut self.active[index];
            let is_due = match &mut one.undo {
                Undo::Await(child) => all || child.has_ended()?,
                _ => all || Instant::now() >= one.until,
            };
            if !is_due {
                index += 1;
                continue;
            }
            let one = self.active.remove(index);
            self.events[one.event].is_done = true;
            self.behind.extend(one.impaired());
            self.undo(one.undo, one.event)?;
            self.events[one.event].to_us = self.now_us();
        }
        Ok(())
    }

    fn undo(&mut self, undo: Undo, event: usize) -> Result<(), Failure> {
        match undo {
            Undo::Start(node) => self.fleet.start(node, None),
            Undo::GoOn(node) => self.fleet.signal(node, libc::SIGCONT),
            Undo::Clear(node) => self.net.clear(node),
            Undo::Direct(pair, proxy) => {
                self.flips += proxy.flips();
                // Another fault may have silenced the link.
                if self.events[event].kind == Kind::Corruption && proxy.flips() == 0 {
                    self.events[event].is_done = false;
                    self.deck.push(Kind::Corruption);
                }
                pair.iter().try_for_each(|node| self.net.clear(*node))
            }
            Undo::Free(node) => self.fleet.free(node),
            Undo::Reconnect => {
                self.star().line.set_severed(false);
                Ok(())
            }
            Undo::Started => Ok(()),
            Undo::Await(child) if self.events[event].kind == Kind::Replace => {
                star::output(child).map(drop)
            }
            Undo::Await(child) => {
                let ended = child.wait()?;
                if ended.code != 0 {
                    // The other node may have been killed meanwhile: no failure, and no change.
                    self.events[event].is_done = false;
                    if self.events[event].kind == Kind::Switch {
                        self.deck.push(Kind::Switch);
                    }
                    say(&format!("           {}", ended.last_line()));
                }
                Ok(())
            }
        }
    }

    /// Notes which nodes have caught up, and how many files they have reused.
    fn refresh_status(&mut self) -> Result<(), Failure> {
        if self.is_calm() {
            self.calm_us = self.now_us();
        }
        if self.refreshed.elapsed() < REFRESH_EVERY {
            return Ok(());
        }
        self.refreshed = Instant::now();
        let there = self.unimpaired();
        let mut late: Vec<u16> = self.fleet.ids().filter(|it| !there.contains(it)).collect();
        let (mut led, mut logs) = (0, 0);
        for node in &there {
            let Ok(status) = self.fleet.status(*node) else {
                late.push(*node);
                continue;
            };
            led += status.leads().len();
            logs = logs.max(status.0.shards.len());
            self.reused
                .note(*node, status.0.counters.segments_provided_reused);
            self.packed.note(
                *node,
                status
                    .0
                    .shards
                    .iter()
                    .filter_map(|it| it.counters.segments_packed)
                    .sum(),
            );
            // Who is disturbed now is nobody else's delay.
            for link in status.links() {
                let peer = self.fleet.cluster_of(*node).start() - 1 + link.peer as u16;
                let lags =
                    link.status != LinkState::Replicating || link.lag_records > CAUGHT_UP_RECORDS;
                // A node that a shard is moving to counts for no majority yet.
                let voters = status.voters(link.shard as u16);
                let learns = !voters.is_empty() && !voters.contains(&(link.peer as u32));
                if lags && !learns && there.contains(&peer) {
                    late.extend([*node, peer]);
                }
            }
            if status.0.shards.is_empty() {
                late.push(*node);
            }
            for log in &status.0.shards {
                let lag = log.mirror().and_then(|mirror| mirror.lag_records);
                let lags = log.role == Role::Mirror && lag.is_none_or(|it| it > CAUGHT_UP_RECORDS);
                // A node that lost its disk has no topology at first, and then no vote.
                let votes = self.star.is_none() || log.star.as_ref().is_some_and(|it| it.can_vote);
                if lags || !votes || log.role == Role::Recovering {
                    late.push(*node);
                }
            }
        }
        // Only a leader knows who is behind.
        if led >= logs {
            self.behind.retain(|node| late.contains(node));
            self.blank.retain(|node| late.contains(node));
        }
        Ok(())
    }
}

fn say(text: &str) {
    // A closed stderr is no reason to stop.
    let _ = writeln!(io::stderr(), "{text}");
}

/// The sum of a counter over all nodes and their restarts.
#[derive(Debug, Default)]
pub struct Total {
    last: BTreeMap<u16, u64>,
    pub sum: u64,
}

impl Total {
    fn note(&mut self, node: u16, count: u64) {
        let before = self.last.insert(node, count).unwrap_or(0);
        // A restart sets the counter back.
        self.sum += count.checked_sub(before).unwrap_or(count);
    }
}
