//! A small simulated cluster for session tests. Its nodes track the same log state as real nodes.
//! Its connections lose, duplicate and delay frames.
//!
//! All nodes share the same logs, so appended records survive every leader change. A node remembers
//! the last five batches of each producer. Frames may still arrive after their connection has
//! closed. In a star, the clusters share the logs too, and differ in the topology they know.

use super::{Action, Event, Session};
use bytes::Bytes;
use millrace_wire::batch::{self, ClientHalf, Kind, LeaderHalf};
use millrace_wire::body::{
    AppendOk, Body, CONFIRMED, Error, FindOk, MetadataOk, NodeAddress, PROTOCOL, Read, ReadOk,
    StarOk,
};
use millrace_wire::capability::Capabilities;
use millrace_wire::code::Code;
use millrace_wire::frame;
use millrace_wire::limits::BATCH_HEADER;
use millrace_wire::record;
use millrace_wire::topology::{Cluster, Node, Topology, Version};
use millrace_wire::types::{
    BlockNo, ConnectionId, Epoch, LogId, NodeId, Offset, OriginId, ShardId, Time,
};
use std::collections::{BTreeMap, VecDeque};

/// A seeded random number generator.
#[derive(Clone, Debug)]
pub(super) struct Dice(pub(super) u64);

impl Dice {
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((z ^ (z >> 31)) % bound as u64) as usize
    }

    pub(super) fn one_in(&mut self, bound: usize) -> bool {
        self.below(bound) == 0
    }
}

/// One log, as every node has it.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    /// Whole batches, including the header fields that the leader fills in.
    pub(super) batches: Vec<Bytes>,
    /// First offset that is kept.
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) committed: u64,
    producers: BTreeMap<u64, (u16, VecDeque<(ClientHalf, u64)>)>,
}

impl Log {
    /// The values of all records, in order.
    pub(super) fn values(&self) -> Vec<Vec<u8>> {
        let records = self.batches.iter().flat_map(|bytes| {
            record::read_body(&batch::client_half(bytes), &bytes[BATCH_HEADER..])
        });
        records
            .map(|record| record.unwrap().value.to_vec())
            .collect()
    }

    /// Forgets every producer.
    pub(super) fn forget_all(&mut self) {
        self.producers.clear();
    }

    /// Forgets only producers whose first batch was answered. A log that has forgotten a producer
    /// cannot detect a retry of that producer's first batch.
    fn forget(&mut self) {
        let begun = |last: &VecDeque<(ClientHalf, u64)>| {
            let first = last.front();
            first.is_some_and(|(half, _)| half.base_sequence > 0)
        };
        self.producers.retain(|_, (_, last)| !begun(last));
    }

    fn append(&mut self, shard: ShardId, payload: &Bytes) -> Result<u64, (Code, u64)> {
        let half = batch::check_from_client(payload).expect("sessions make sound batches");
        let known = self.producers.get(&half.producer_id);
        let base = half.base_sequence;
        match known {
            None if base > 0 => return Err((Code::UnknownProducer, 0)),
            Some((epoch, _)) if half.producer_epoch < *epoch => {
                return Err((Code::ProducerFenced, u64::from(*epoch)));
            }
            Some((epoch, _)) if half.producer_epoch > *epoch && base > 0 => {
                return Err((Code::SequenceGap, 0));
            }
            Some((epoch, last)) if half.producer_epoch == *epoch => {
                let (end, _) = last.back().expect("a producer is known by a batch");
                let expected = end.base_sequence + end.record_count;
                if base > expected {
                    return Err((Code::SequenceGap, u64::from(expected)));
                }
                if base < expected {
                    let same = last.iter().find(|(known, _)| *known == half);
                    return same.map(|(_, at)| *at).ok_or((Code::SequenceReused, 0));
                }
            }
            _ => {}
        }
        let at = self.push(shard, payload);
        let entry = self.producers.entry(half.producer_id).or_default();
        if entry.0 != half.producer_epoch {
            *entry = (half.producer_epoch, VecDeque::new());
        }
        entry.1.push_back((half, at));
        if entry.1.len() > 5 {
            entry.1.pop_front();
        }
        Ok(at)
    }

    /// Appends a batch without checking its sequence.
    pub(super) fn push(&mut self, shard: ShardId, payload: &Bytes) -> u64 {
        self.push_of_epoch(shard, payload, Epoch(1))
    }

    /// Appends a batch as a leader of the given epoch would.
    pub(super) fn push_of_epoch(&mut self, shard: ShardId, payload: &Bytes, epoch: Epoch) -> u64 {
        let at = self.end;
        let half = batch::client_half(payload);
        let mut bytes = payload.to_vec();
        let leader = LeaderHalf {
            kind: Kind::Data,
            log: LogId {
                origin: OriginId(9),
                shard,
            },
            base_offset: Offset(at),
            tick: millrace_wire::types::Tick(at + 1),
            txn_id: 0,
            origin_epoch: epoch,
        };
        batch::write_leader_half(&mut bytes, &leader);
        self.end += u64::from(half.record_count);
        self.batches.push(bytes.into());
        at
    }
}

#[derive(Debug)]
struct Link {
    site: usize,
    node: usize,
    core: u16,
    open: bool,
    to_node: VecDeque<(u64, LogId, Body, Bytes)>,
    to_client: VecDeque<(u64, Body, Bytes)>,
}

/// What goes wrong.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    /// Connections break, frames come twice, nodes refuse for a while.
    pub(super) network: bool,
    /// Frames of closed connections may still arrive.
    pub(super) stale: bool,
    /// Nodes forget producers.
    pub(super) forget: bool,
    /// Leaders change.
    pub(super) leaders: bool,
}

/// The cluster and the network around one session.
#[derive(Debug)]
pub(super) struct World {
    pub(super) now: Time,
    pub(super) dice: Dice,
    pub(super) faults: Faults,
    pub(super) logs: Vec<Log>,
    pub(super) leaders: Vec<usize>,
    /// What all nodes say the epoch is.
    pub(super) epoch: u32,
    /// Cores of each node.
    pub(super) cores: u16,
    /// Requests about a shard that came to another core than its own.
    pub(super) handoffs: usize,
    /// `Progress` frames that nodes got.
    pub(super) progress_frames: usize,
    /// Connections opened, by address.
    pub(super) dialed: BTreeMap<String, usize>,
    /// Addresses with these prefixes refuse connections.
    pub(super) refuses: Vec<&'static str>,
    /// Addresses with these prefixes never answer an attempt to connect.
    pub(super) drops: Vec<&'static str>,
    /// Nodes that answer nothing.
    pub(super) hung: Vec<usize>,
    /// What the next append or read is refused with.
    pub(super) refuse_next: Option<Code>,
    /// The topology that each of the `SITES` knows.
    pub(super) topologies: [Option<Topology>; 3],
    /// The capabilities that each of the `SITES` has finalized.
    pub(super) finalized: [Capabilities; 3],
    /// The primary has not elected its leaders yet.
    pub(super) is_opening: bool,
    /// A site whose nodes answer nothing.
    pub(super) hung_site: Option<usize>,
    /// A secondary that lacks every reader's last batch.
    pub(super) lagging_site: Option<usize>,
    /// The site that got the last request about a log.
    pub(super) last_site: usize,
    links: BTreeMap<ConnectionId, Link>,
    events: VecDeque<Event>,
}

const NODES: usize = 3;
/// The host of each cluster. Their ids count from 9; node ids and ports repeat.
pub(super) const SITES: [&str; 3] = ["host", "second", "third"];
/// A topology version that results from a forced promotion.
pub(super) const FORCED: u64 = 17 << 32;

fn id_of(site: usize) -> OriginId {
    OriginId(9 + site as u32)
}

fn address_of(site: usize, node: usize) -> String {
    format!("{}:{}", SITES[site], 100 * (node + 1))
}

/// A star of all sites.
pub(super) fn star(version: u64, primary: usize) -> Topology {
    let cluster = |site| {
        let node = |node| Node {
            id: NodeId(node as u32 + 1),
            address: address_of(site, node),
        };
        Cluster {
            id: id_of(site),
            slot: site as u8,
            nodes: (0..NODES).map(node).collect(),
            ..Cluster::default()
        }
    };
    Topology {
        version: Version(version),
        primary: id_of(primary),
        clusters: (0..SITES.len()).map(cluster).collect(),
        ..Topology::default()
    }
}

impl World {
    pub(super) fn new(shards: usize, seed: u64) -> World {
        World {
            now: Time(1_000_000),
            dice: Dice(seed),
            faults: Faults::default(),
            logs: (0..shards).map(|_| Log::default()).collect(),
            leaders: (0..shards).map(|shard| shard % NODES).collect(),
            epoch: 1,
            cores: 1,
            handoffs: 0,
            progress_frames: 0,
            dialed: BTreeMap::new(),
            refuses: Vec::new(),
            drops: Vec::new(),
            hung: Vec::new(),
            refuse_next: None,
            topologies: Default::default(),
            finalized: Default::default(),
            is_opening: false,
            hung_site: None,
            lagging_site: None,
            last_site: 0,
            links: BTreeMap::new(),
            events: VecDeque::new(),
        }
    }

    /// The primary that a site knows, if that is another cluster.
    fn other_primary(&self, site: usize) -> Option<OriginId> {
        let primary = self.topologies[site].as_ref()?.primary;
        (primary != id_of(site)).then_some(primary)
    }

    fn is_hung(&self, link: &Link) -> bool {
        self.hung.contains(&link.node) || self.hung_site == Some(link.site)
    }

    /// All nodes of a site die, or silently stop answering.
    pub(super) fn lose_site(&mut self, session: &mut impl Session, site: usize, is_silent: bool) {
        if is_silent {
            self.drops.push(SITES[site]);
            self.hung_site = Some(site);
        } else {
            self.refuses.push(SITES[site]);
            self.links_break(session);
        }
    }

    fn metadata(&self, site: usize, node: usize) -> MetadataOk {
        let entry = |other: usize| NodeAddress {
            node: NodeId(other as u32 + 1),
            address: address_of(site, other),
            cores: if other == node { self.cores } else { 0 },
        };
        let (leaders, epoch) = match self.other_primary(site) {
            Some(_) => (vec![node; self.leaders.len()], 0),
            None => (self.leaders.clone(), self.epoch),
        };
        let leaders = leaders.iter().map(|leader| NodeId(*leader as u32 + 1));
        MetadataOk {
            protocol: PROTOCOL,
            node: NodeId(node as u32 + 1),
            cluster: id_of(site),
            default_level: 3,
            max_batch_bytes: 1 << 20,
            max_batch_records: 1 << 18,
            nodes: (0..NODES).map(entry).collect(),
            leaders: leaders.collect(),
            epochs: vec![Epoch(epoch); self.leaders.len()],
            origin: OriginId(9),
            origins: vec![OriginId(9)],
            default_read_level: 1,
        }
    }

    /// Executes the session's actions.
    pub(super) fn act(&mut self, session: &mut impl Session) {
        while let Some(action) = session.poll_action() {
            match action {
                Action::Connect {
                    connection,
                    address,
                } => self.connect(connection, address),
                Action::Send {
                    connection,
                    head,
                    payload,
                } => {
                    let header = frame::read_header(head.first_chunk().unwrap()).unwrap();
                    let body = &head[millrace_wire::limits::FRAME_HEADER..];
                    let body = Body::decode(header.kind, body).unwrap().unwrap();
                    if let Some(link) = self.links.get_mut(&connection).filter(|link| link.open) {
                        let frame = (header.correlation, header.log, body, payload);
                        link.to_node.push_back(frame);
                    }
                }
                Action::Close(connection) => self.close(connection),
            }
        }
    }

    fn connect(&mut self, connection: ConnectionId, address: String) {
        let (host, port) = address.rsplit_once(':').unwrap();
        let site = SITES.iter().position(|it| *it == host).unwrap_or(0);
        let port: u16 = port.parse().unwrap();
        let (node, core) = (usize::from(port / 100 - 1), port % 100);
        let is_one_of = |list: &[&str]| list.iter().any(|begin| address.starts_with(begin));
        let (refuses, drops) = (is_one_of(&self.refuses), is_one_of(&self.drops));
        *self.dialed.entry(address).or_default() += 1;
        if drops {
            return;
        }
        if refuses || self.faults.network && self.dice.one_in(4) {
            self.events
                .push_back(Event::Lost(connection, "refused".to_owned()));
            return;
        }
        let link = Link {
            site,
            node,
            core,
            open: true,
            to_node: VecDeque::new(),
            to_client: VecDeque::new(),
        };
        self.links.insert(connection, link);
        self.events.push_back(Event::Connected(connection));
    }

    fn close(&mut self, connection: ConnectionId) {
        let (stale, some) = (self.faults.stale, self.dice.one_in(2));
        if let Some(link) = self.links.get_mut(&connection) {
            link.open = false;
            link.to_client.clear();
            if !stale || some {
                link.to_node.clear();
            }
        }
    }

    /// Simulates one event. Returns false if nothing can happen until time advances.
    pub(super) fn step(&mut self, session: &mut impl Session) -> bool {
        self.act(session);
        if let Some(event) = self.events.pop_front() {
            session.handle(self.now, event);
            self.act(session);
            return true;
        }
        if self.faults.leaders && self.dice.one_in(40) {
            let shard = self.dice.below(self.leaders.len());
            self.leaders[shard] = self.dice.below(NODES);
        }
        if self.faults.forget && self.dice.one_in(60) {
            let shard = self.dice.below(self.logs.len());
            self.logs[shard].forget();
        }
        if self.faults.network && self.dice.one_in(30) {
            return self.break_one(session);
        }
        let busy = self.links.iter().filter(|(_, link)| {
            !link.to_client.is_empty() || !link.to_node.is_empty() && !self.is_hung(link)
        });
        let busy: Vec<ConnectionId> = busy.map(|(id, _)| *id).collect();
        if busy.is_empty() {
            return false;
        }
        let connection = busy[self.dice.below(busy.len())];
        self.move_frame(connection, session);
        self.act(session);
        true
    }

    /// Every connection breaks.
    pub(super) fn links_break(&mut self, session: &mut impl Session) {
        let open = self.links.iter().filter(|(_, link)| link.open);
        let open: Vec<ConnectionId> = open.map(|(id, _)| *id).collect();
        for connection in open {
            self.close(connection);
            session.handle(self.now, Event::Lost(connection, "broken".to_owned()));
        }
    }

    /// The connections to one core of a node break.
    pub(super) fn core_breaks(&mut self, session: &mut impl Session, node: usize, core: u16) {
        let of_it = |link: &Link| link.open && (link.node, link.core) == (node, core);
        let open = self.links.iter().filter(|(_, link)| of_it(link));
        let open: Vec<ConnectionId> = open.map(|(id, _)| *id).collect();
        assert!(!open.is_empty(), "nothing to break");
        for connection in open {
            self.close(connection);
            session.handle(self.now, Event::Lost(connection, "broken".to_owned()));
        }
    }

    fn break_one(&mut self, session: &mut impl Session) -> bool {
        let open = self.links.iter().filter(|(_, link)| link.open);
        let open: Vec<ConnectionId> = open.map(|(id, _)| *id).collect();
        if open.is_empty() {
            return false;
        }
        let connection = open[self.dice.below(open.len())];
        self.close(connection);
        session.handle(self.now, Event::Lost(connection, "broken".to_owned()));
        self.act(session);
        true
    }

    fn move_frame(&mut self, connection: ConnectionId, session: &mut impl Session) {
        let hung = self.is_hung(&self.links[&connection]);
        let link = self.links.get_mut(&connection).unwrap();
        let answer_first = link.to_node.is_empty() || hung || self.dice.one_in(2);
        if answer_first && let Some(answer) = link.to_client.pop_front() {
            let twice = self.faults.network && self.dice.one_in(20);
            for _ in 0..=usize::from(twice) {
                let (correlation, body, payload) = answer.clone();
                let event = Event::Frame {
                    connection,
                    correlation,
                    body,
                    payload,
                };
                session.handle(self.now, event);
            }
            return;
        }
        let (site, node) = (link.site, link.node);
        let Some((correlation, log, body, payload)) = link.to_node.pop_front() else {
            return;
        };
        if let Body::Progress(_) = body {
            self.progress_frames += 1;
            return;
        }
        if !matches!(body, Body::Metadata(_) | Body::Star(_))
            && link.core != log.shard.0 % self.cores
        {
            self.handoffs += 1;
        }
        let (body, payload) = self.serve(site, node, log, &body, &payload);
        let link = self.links.get_mut(&connection).unwrap();
        if link.open {
            link.to_client.push_back((correlation, body, payload));
        }
    }

    fn serve(
        &mut self,
        site: usize,
        node: usize,
        log: LogId,
        body: &Body,
        payload: &Bytes,
    ) -> (Body, Bytes) {
        if let Body::Metadata(_) = body {
            let payload = self.finalized[site].to_payload();
            return (self.metadata(site, node).into(), payload.into());
        }
        if let Body::Star(_) = body {
            let topology = self.topologies[site].clone();
            return (StarOk { topology }.into(), Bytes::new());
        }
        self.last_site = site;
        if let (Body::Append(_), Some(primary)) = (body, self.other_primary(site)) {
            return refuse(Code::NotPrimary, primary.0.into(), 0);
        }
        let shard = usize::from(log.shard.0);
        if self.faults.network && self.dice.one_in(15) {
            return refuse([Code::NotReady, Code::Overloaded][self.dice.below(2)], 0, 0);
        }
        if matches!(body, Body::Append(_) | Body::Read(_))
            && let Some(code) = self.refuse_next.take()
        {
            return refuse(code, 0, 0);
        }
        match body {
            Body::Append(_) if self.is_opening => refuse(Code::NotReady, 0, 0),
            Body::Append(_) if self.leaders[shard] != node => {
                refuse(Code::NotLeader, self.leaders[shard] as u64 + 1, 0)
            }
            Body::Append(_) => match self.logs[shard].append(log.shard, payload) {
                // The batch is appended, but the leader reports its outcome as unknown.
                Ok(_) if self.faults.network && self.dice.one_in(15) => refuse(Code::Unknown, 0, 0),
                Ok(at) => {
                    let ok = AppendOk {
                        base_offset: Offset(at),
                        block: BlockNo(at),
                        epoch: Epoch(1),
                    };
                    (ok.into(), Bytes::new())
                }
                Err((code, detail)) => refuse(code, detail, 0),
            },
            Body::Read(read) if self.lagging_site == Some(site) => {
                match self.other_primary(site).filter(|_| read.level == CONFIRMED) {
                    Some(primary) => refuse(Code::NotPrimary, primary.0.into(), 0),
                    None => refuse(Code::NotReady, 0, 0),
                }
            }
            Body::Read(read) => match self.logs[shard].read(read) {
                Ok((ok, payload)) => (ok.into(), payload),
                Err((code, one, two)) => refuse(code, one, two),
            },
            Body::Find(find) => {
                let offset = self.logs[shard].find(find.timestamp);
                (FindOk { offset }.into(), Bytes::new())
            }
            other => panic!("no session sends {other:?}"),
        }
    }
}

fn refuse(code: Code, detail: u64, detail_two: u64) -> (Body, Bytes) {
    let error = Error {
        code: code.number(),
        detail,
        detail_two,
    };
    (error.into(), Bytes::new())
}

impl Log {
    fn prefixes(&self) -> impl Iterator<Item = (batch::BatchPrefix, &Bytes)> {
        let batches = self.batches.iter();
        batches.map(|bytes| (batch::read_prefix(bytes).unwrap(), bytes))
    }

    fn read(&self, read: &Read) -> Result<(ReadOk, Bytes), (Code, u64, u64)> {
        if read.offset.0 < self.start || read.offset.0 > self.end {
            return Err((Code::OutOfRange, self.start, self.end));
        }
        let bound = if read.level == 1 {
            self.committed
        } else {
            self.end
        };
        let behind = self
            .prefixes()
            .find(|(prefix, _)| prefix.end_offset() == read.offset);
        let lost = behind.is_some_and(|(prefix, _)| prefix.origin_epoch != read.last_epoch);
        if read.last_epoch.0 > 0 && lost {
            return Err((Code::Truncated, read.offset.0 - 1, 0));
        }
        let (mut payload, mut next, mut last_epoch) = (Vec::new(), read.offset, Epoch(0));
        for (prefix, bytes) in self.prefixes() {
            let wanted = prefix.end_offset() > read.offset && prefix.end_offset().0 <= bound;
            let fits = payload.is_empty() || payload.len() + bytes.len() <= read.max_bytes as usize;
            if wanted && !fits {
                break;
            }
            if wanted {
                payload.extend_from_slice(bytes);
                (next, last_epoch) = (prefix.end_offset(), prefix.origin_epoch);
            }
        }
        if payload.is_empty() {
            return Err((Code::Timeout, bound, self.end));
        }
        let ok = ReadOk {
            next,
            high_watermark: Offset(self.committed),
            log_start: Offset(self.start),
            last_epoch,
        };
        Ok((ok, payload.into()))
    }

    fn find(&self, timestamp: u64) -> Offset {
        let mut highest = 0;
        for (prefix, bytes) in self.prefixes() {
            highest = highest.max(batch::client_half(bytes).max_timestamp);
            if highest >= timestamp {
                return prefix.base_offset;
            }
        }
        Offset(self.end)
    }
}
