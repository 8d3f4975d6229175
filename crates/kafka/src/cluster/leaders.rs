//! The brokers, and the leader of each log, as this node knows them.
//!
//! One task looks at what the cores have published, many times a second. It asks each node for
//! its Kafka address and the state of its copies: whenever that node has connected anew, soon again
//! if one of its copies has begun to lag, and otherwise seldom.
//!
//! A secondary site serves no records. It names the primary's brokers and leaders instead, which it
//! asks the primary for. So clients follow a switch by themselves.

use super::lines::Line;
use crate::limits::ELECTION_WAIT;
use crate::port::Shared;
use millrace_client::codec::unpack_status;
use millrace_client::driver::Credentials;
use millrace_node::config::IDS_PER_SITE;
use millrace_node::deleted;
use millrace_node::status::{Glance, LogStatus, Role};
use millrace_node::status_json::{LAGGING, Status};
use millrace_wire::body::{self, Body, Metadata, PROTOCOL};
use millrace_wire::capability::Capability;
use millrace_wire::catalog::PoolLeaders;
use millrace_wire::membership::number::WATCH;
use millrace_wire::streams::{DEFAULT_ID, StreamStart, log_count};
use millrace_wire::topology::Topology;
use millrace_wire::types::{LogId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// With more logs than these, looks and questions for copies are that much rarer.
const LOGS_PER_LOOK: u16 = 1024;
const LOGS_PER_QUESTION: u16 = 512;
/// How often another node is asked again, and how long its answer may take.
const ASK_EVERY: Duration = Duration::from_millis(500);
const ASK_TIME: Duration = Duration::from_secs(2);
/// The status of thousands of logs takes a busy node seconds.
const STATUS_TIME: Duration = Duration::from_secs(10);
/// The longest pause between two questions for a node's copies. The answer is its status,
/// which costs it time. Kafka itself lists a stalled follower as in sync for 30 s.
const ASK_COPIES_EVERY: Duration = Duration::from_secs(25);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    pub id: i32,
    pub host: String,
    pub port: i32,
    pub rack: Option<String>,
}

/// One log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seat {
    /// A node that can be reached, and its open epoch.
    pub leader: Option<(NodeId, u32)>,
    /// Since when the log has had none.
    pub lost_at: Option<Instant>,
    /// The preferred leader comes first, as in Kafka.
    pub holders: Vec<NodeId>,
    /// The leader, and the holders that keep up with it.
    pub in_sync: Vec<NodeId>,
    /// These two are known only where the log is held.
    pub start: StreamStart,
    pub first_offset: u64,
    /// The id of the log's stream and the end of its deleted records, maybe not yet committed.
    pub deleted: Option<(u64, u64)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leaders {
    /// None in a secondary site.
    pub own: Option<NodeId>,
    slot: u8,
    /// The nodes that can be reached and have the port.
    pub brokers: BTreeMap<NodeId, Broker>,
    /// Where the cores of each node listen.
    pub addresses: BTreeMap<NodeId, String>,
    /// By the number of the log.
    pub seats: Vec<Seat>,
    pub is_compact: bool,
    /// Whether release 0.5 is finalized, so every coordinator reads records in pieces.
    pub allows_pieces: bool,
    /// Whether every node takes several streams on one connection.
    pub shares_lines: bool,
    pub sites: usize,
    /// Whether the port should be open: the node knows a leader, or did until just now.
    pub is_of_use: bool,
}

impl Leaders {
    pub fn broker_id(&self, node: NodeId) -> i32 {
        (u32::from(self.slot) * IDS_PER_SITE)
            .wrapping_add(node.0)
            .cast_signed()
    }

    pub fn seat(&self, log: u16) -> Option<&Seat> {
        self.seats.get(usize::from(log))
    }

    /// The broker that leads a log, and its epoch.
    pub fn leader(&self, log: u16) -> Option<(&Broker, u32)> {
        let (node, epoch) = self.seat(log)?.leader?;
        Some((self.brokers.get(&node)?, epoch))
    }

    /// The epoch in which this node leads a log.
    pub fn own_epoch(&self, log: u16) -> Option<u32> {
        let (node, epoch) = self.seat(log)?.leader?;
        (Some(node) == self.own).then_some(epoch)
    }

    pub fn controller(&self) -> i32 {
        let own = self.own.and_then(|it| self.brokers.get(&it));
        own.or(self.brokers.values().next()).map_or(-1, |it| it.id)
    }

    pub fn copies(&self) -> usize {
        self.seats
            .iter()
            .map(|it| it.holders.len())
            .min()
            .unwrap_or(1)
            .max(1)
    }

    /// Whether a node holds a log without being in sync.
    fn lags(&self, node: NodeId) -> bool {
        let mut held = self.seats.iter().filter(|it| it.holders.contains(&node));
        held.any(|it| !it.in_sync.contains(&node))
    }

    /// Until when an answer about these logs should wait for their elections.
    pub fn awaited_until(&self, logs: &[u16]) -> Option<Instant> {
        let lost = logs.iter().filter_map(|log| self.seat(*log)?.lost_at);
        Some(lost.max()? + ELECTION_WAIT).filter(|it| *it > Instant::now())
    }
}

/// A question that is asked again and again in the background.
struct Inquiry<T> {
    task: Option<JoinHandle<Option<T>>>,
    asked_at: Option<Instant>,
    answer: Option<T>,
}

impl<T> Default for Inquiry<T> {
    fn default() -> Inquiry<T> {
        let (task, asked_at, answer) = (None, None, None);
        Inquiry {
            task,
            asked_at,
            answer,
        }
    }
}

impl<T: Send + 'static> Inquiry<T> {
    /// Takes the last answer in. Asks again if the last question is older than `every`.
    async fn advance<F>(&mut self, [every, patience]: [Duration; 2], ask: impl FnOnce() -> F)
    where
        F: Future<Output = Option<T>> + Send + 'static,
    {
        if let Some(task) = self.task.take_if(|it| it.is_finished()) {
            self.answer = task.await.ok().flatten();
        } else if self.task.is_none() && self.asked_at.is_none_or(|at| at.elapsed() >= every) {
            let question = timeout(patience, ask());
            self.task = Some(tokio::spawn(async { question.await.ok()? }));
            self.asked_at = Some(Instant::now());
        }
    }
}

/// What a node says of itself.
#[derive(Clone, Default)]
struct Card {
    advertise: Option<String>,
    rack: Option<String>,
    /// The number of its logs, and those whose copy on this node is not in sync.
    logs: u16,
    lagging: Arc<BTreeSet<u16>>,
    /// The holders of each log that the node knows. Only a secondary site needs them.
    holders: Arc<BTreeMap<u16, Vec<NodeId>>>,
}

async fn ask_card(address: String, who: Credentials, question: LogId) -> Option<Card> {
    let (_, json) = Line::open(address, who)
        .ask(question, body::Status {}.into())
        .await
        .ok()?;
    let status: Status = serde_json::from_str(&unpack_status(&json)?).ok()?;
    let lagging = status.shards.iter().filter(|it| !it.is_in_sync());
    let holders = status.shards.iter().filter_map(|log| {
        let roster = log.roster.as_ref()?;
        let nodes = roster.from.iter().chain(&roster.to).copied().map(NodeId);
        Some((log.shard, preferred_first(nodes, NodeId(roster.preferred))))
    });
    Some(Card {
        rack: status.member(status.node).and_then(|it| it.rack.clone()),
        logs: log_count(
            status.settings.shards,
            status.settings.stream_shards.unwrap_or(0),
        ),
        lagging: Arc::new(lagging.map(|it| it.shard).collect()),
        holders: Arc::new(holders.collect()),
        advertise: status.kafka.map(|it| it.advertise),
    })
}

/// Each node once, ascending from `preferred` on, and then those below it.
fn preferred_first(nodes: impl IntoIterator<Item = NodeId>, preferred: NodeId) -> Vec<NodeId> {
    let mut nodes = Vec::from_iter(nodes);
    nodes.sort_by_key(|it| (*it < preferred, *it));
    nodes.dedup();
    nodes
}

/// What a node of the primary has told a secondary, on a connection that stays open.
#[derive(Clone)]
struct Report {
    line: Arc<Line>,
    leaders: Vec<Option<(NodeId, u32)>>,
}

async fn ask_primary(address: String, who: Credentials, last: Option<Report>) -> Option<Report> {
    let line = last.map_or_else(|| Arc::new(Line::open(address, who)), |it| it.line);
    let asked = line
        .ask(WATCH, Metadata { protocol: PROTOCOL }.into())
        .await;
    let Ok((Body::MetadataOk(ok), payload)) = asked else {
        return None;
    };
    let pool = PoolLeaders::from_payload(&payload);
    let all = ok
        .leaders
        .into_iter()
        .zip(ok.epochs)
        .chain(pool.leaders.into_iter().zip(pool.epochs));
    let leaders = all
        .map(|(node, epoch)| (epoch.0 > 0).then_some((node, epoch.0)))
        .collect();
    Some(Report { line, leaders })
}

/// What this node has heard of the nodes that serve records.
#[derive(Default)]
struct Heard {
    addresses: BTreeMap<NodeId, String>,
    /// The addresses of the nodes that are up. Any other node's card is out of date.
    reached: BTreeSet<String>,
    cards: BTreeMap<NodeId, Card>,
    /// Only in a secondary.
    leaders: Vec<Option<(NodeId, u32)>>,
}

#[derive(Default)]
struct CardInquiry {
    inquiry: Inquiry<Card>,
    /// Since when some copy of the node has not been in sync.
    lags_since: Option<Instant>,
}

#[derive(Default)]
struct Watcher {
    /// By address, so that a switch or a moved node is asked anew.
    cards: BTreeMap<String, CardInquiry>,
    primaries: BTreeMap<String, Inquiry<Report>>,
    led_at: Option<Instant>,
}

/// Keeps `shared.leaders` current. It never ends.
pub async fn watch(shared: Arc<Shared>) {
    let mut watcher = Watcher::default();
    loop {
        let leaders = watcher.look(&shared).await;
        if *shared.leaders() != leaders {
            shared.leaders.send_replace(Arc::new(leaders));
        }
        sleep(LOOK_EVERY * crowding(&shared, LOGS_PER_LOOK)).await;
    }
}

/// How many times longer a pause must be, if its work grows with the number of logs.
fn crowding(shared: &Shared, logs_at_once: u16) -> u32 {
    u32::from(shared.config.cluster.log_count().div_ceil(logs_at_once))
}

impl Watcher {
    async fn look(&mut self, shared: &Shared) -> Leaders {
        let (glance, config) = (shared.board.glance(), &shared.config);
        let logs = || glance.logs.iter().flat_map(|it| it.iter());
        let star = logs()
            .filter_map(|it| it.star.topology.as_ref())
            .max_by_key(|it| it.version);
        let is_primary = star.map_or(config.star.join.is_empty(), |it| {
            it.primary == config.cluster.id
        });
        let heard = match star.filter(|_| !is_primary) {
            Some(star) => self.hear_primary(shared, star).await,
            None => self.hear_neighbours(shared, &glance).await,
        };
        let mut leaders = Leaders {
            own: is_primary.then_some(config.node.id),
            slot: star
                .and_then(|it| it.cluster(it.primary))
                .map_or(0, |it| it.slot),
            seats: vec![Seat::default(); config.cluster.log_count().into()],
            is_compact: glance.finalized.has(Capability::CompactRecords),
            allows_pieces: glance.finalized.has(Capability::HeldCommits),
            shares_lines: glance.finalized.has(Capability::ManyLogs),
            sites: star.map_or(0, |it| it.clusters.len()),
            ..Leaders::default()
        };
        for (node, card) in &heard.cards {
            let broker = broker_of(leaders.broker_id(*node), card);
            leaders.brokers.extend(broker.map(|it| (*node, it)));
        }
        self.cards.retain(|it, _| heard.reached.contains(it));
        let (before, now) = (shared.leaders(), Instant::now());
        for log in logs() {
            let lost_at = before.seat(log.log.shard.0).and_then(|it| it.lost_at);
            let mut seat = seat_of(log, &heard, is_primary);
            seat.lost_at = seat.leader.is_none().then(|| lost_at.unwrap_or(now));
            // A core publishes a new log before the node counts it.
            if let Some(place) = leaders.seats.get_mut(usize::from(log.log.shard.0)) {
                *place = seat;
            }
        }
        if leaders.seats.iter().any(|it| it.leader.is_some()) {
            self.led_at = Some(now);
        }
        leaders.is_of_use =
            !glance.is_shut_out && self.led_at.is_some_and(|at| now - at < ELECTION_WAIT);
        Leaders {
            addresses: heard.addresses,
            ..leaders
        }
    }

    /// The newest card of a node that is up.
    async fn card(
        &mut self,
        shared: &Shared,
        node: NodeId,
        address: &str,
        question: LogId,
    ) -> Option<Card> {
        let CardInquiry {
            inquiry,
            lags_since,
        } = self.cards.entry(address.to_owned()).or_default();
        let lags = shared.leaders().lags(node);
        *lags_since = lags.then(|| lags_since.unwrap_or_else(Instant::now));
        let last = inquiry.answer.clone();
        let least = (ASK_EVERY * crowding(shared, LOGS_PER_QUESTION)).min(ASK_COPIES_EVERY);
        let every = match (&last, *lags_since) {
            (None, _) => ASK_EVERY,
            // The pauses double, so that the questions do not slow a node that is overloaded.
            (_, Some(since)) => (since.elapsed() / 2).clamp(least, ASK_COPIES_EVERY),
            (_, None) => ASK_COPIES_EVERY,
        };
        let ask = || ask_card(address.to_owned(), shared.credentials.clone(), question);
        inquiry.advance([every, STATUS_TIME], ask).await;
        // A node that is slow to answer remains a broker.
        inquiry.answer = inquiry.answer.take().or(last);
        inquiry.answer.clone()
    }

    async fn hear_neighbours(&mut self, shared: &Shared, glance: &Glance) -> Heard {
        let mut heard = Heard::default();
        self.primaries.clear();
        for member in &glance.members {
            let (node, address) = (NodeId(member.node), &member.address);
            heard.addresses.insert(node, address.clone());
            let mut card = None;
            // A single node leads every log, so it has nothing to ask itself.
            if member.connected && glance.members.len() > 1 {
                heard.reached.insert(address.clone());
                card = self.card(shared, node, address, LAGGING).await;
            }
            if node == shared.config.node.id {
                card.get_or_insert_default().advertise = Some(shared.kafka.advertise.clone());
            }
            if let Some(mut card) = card {
                card.rack.clone_from(&member.rack);
                heard.cards.insert(node, card);
            }
        }
        heard
    }

    async fn hear_primary(&mut self, shared: &Shared, star: &Topology) -> Heard {
        let (mut heard, mut before) = (Heard::default(), std::mem::take(&mut self.primaries));
        for node in star.cluster(star.primary).iter().flat_map(|it| &it.nodes) {
            let mut inquiry = before.remove(&node.address).unwrap_or_default();
            let last = inquiry.answer.clone();
            let ask = || ask_primary(node.address.clone(), shared.credentials.clone(), last);
            inquiry.advance([ASK_EVERY, ASK_TIME], ask).await;
            heard.addresses.insert(node.id, node.address.clone());
            if let Some(report) = &inquiry.answer {
                heard.reached.insert(node.address.clone());
                // A secondary needs the holders of all logs.
                let card = self
                    .card(shared, node.id, &node.address, LogId::default())
                    .await;
                heard.cards.extend(card.map(|it| (node.id, it)));
                heard
                    .leaders
                    .resize(heard.leaders.len().max(report.leaders.len()), None);
                for (known, told) in heard.leaders.iter_mut().zip(&report.leaders) {
                    *known = known.iter().chain(told).copied().max_by_key(|it| it.1);
                }
            }
            self.primaries.insert(node.address.clone(), inquiry);
        }
        heard
    }
}

fn broker_of(id: i32, card: &Card) -> Option<Broker> {
    let (host, port) = card.advertise.as_ref()?.rsplit_once(':')?;
    Some(Broker {
        id,
        host: host.trim_matches(['[', ']']).to_owned(),
        port: port.parse().ok()?,
        rack: card.rack.clone().filter(|it| !it.is_empty()),
    })
}

fn seat_of(log: &LogStatus, heard: &Heard, is_primary: bool) -> Seat {
    let leader = match is_primary {
        true => log.leader.zip(log.open_epoch.map(|it| it.0)),
        false => heard
            .leaders
            .get(usize::from(log.log.shard.0))
            .copied()
            .flatten(),
    };
    let leader = leader.filter(|(node, _)| heard.cards.contains_key(node));
    let (number, leading) = (log.log.shard.0, leader.map(|it| it.0));
    let holders = match log.roster.as_ref().filter(|_| is_primary) {
        Some(roster) => Some(preferred_first(roster.holders(), roster.target().leader)),
        None => leading.and_then(|it| heard.cards[&it].holders.get(&number).cloned()),
    };
    let mut holders = holders.unwrap_or_else(|| heard.addresses.keys().copied().collect());
    holders.extend(leading.filter(|it| !holders.contains(it)));
    let keeps_up = |node: &NodeId| {
        let card = heard.cards.get(node);
        leading == Some(*node)
            || card.is_some_and(|it| number < it.logs && !it.lagging.contains(&number))
    };
    let in_sync = holders.iter().copied().filter(keeps_up).collect();
    let start = log
        .tag
        .filter(|_| log.role != Role::Idle)
        .unwrap_or_default()
        .start;
    let deleted = deleted::end_in(&log.cursors).map(|it| start.shown_offset(it).0);
    let log_start = start.shown_offset(log.first_offset()).0;
    Seat {
        leader,
        lost_at: None,
        holders,
        in_sync,
        start,
        first_offset: log_start.max(deleted.unwrap_or(0)),
        deleted: deleted.map(|end| (log.stream().map_or(DEFAULT_ID, |it| it.id), end)),
    }
}

/// Reads the list of topics again whenever the catalog may have changed. It never ends.
pub async fn follow_catalog(shared: Arc<Shared>) {
    let (mut seen, mut read_at) = (None, Instant::now());
    loop {
        sleep(2 * LOOK_EVERY).await;
        let glance = shared.board.glance();
        let mut logs = glance.logs.iter().flat_map(|it| it.iter());
        let catalog = logs.find(|it| it.log.shard.0 == shared.config.cluster.shards);
        let state = catalog.map(|it| (it.role, it.epoch, it.high_watermark));
        // A node without a copy cannot see a change.
        let is_blind = catalog.is_some_and(|it| it.role == Role::Idle);
        let is_due = seen != state || is_blind && read_at.elapsed() >= 2 * ASK_EVERY;
        if is_due && shared.leaders().is_of_use {
            read_at = Instant::now();
            seen = shared.catalog.confirmed().await.and(state);
        }
    }
}
