//! A set that a test drives frame by frame, to count frames and writes and to ask in between.
//!
//! Nothing here is random. Frames wait until the test lets them travel, and each node has its own
//! clock, which the test may stop. Nodes are named by their ids, from 1 on.

use crate::parts::buffers::SimBuffers;
use crate::parts::disk::{Disk, DiskOptions};
use crate::parts::framing;
use millrace::buffers::Buffers;
use millrace::shard::{
    Action, Event, LogSettings, LogStatus, Part, Pulses, ReplicatedLog, Request,
};
use millrace::types::{ConnectionId, LogId, NodeId, OriginId, ShardId, Time};
use millrace::wire::body::{Body, Channel};
use millrace::wire::streams::{LogKind, StreamKey};
use std::collections::{BTreeMap, BTreeSet};

const LOG: LogId = LogId {
    origin: OriginId(7),
    shard: ShardId(0),
};
const SEGMENT_BYTES: u64 = 4 << 20;
/// How far the clocks move at a time.
const TICK_US: u64 = 10_000;

pub struct Node {
    log: ReplicatedLog,
    pub disk: Disk,
    pub buffers: SimBuffers,
    now: Time,
    pulses: Pulses,
    pub is_clock_stopped: bool,
    pub is_disk_stalled: bool,
}

/// A frame on its way, or without bytes the end of the connection.
struct Travelling {
    from: u32,
    to: u32,
    connection: ConnectionId,
    bytes: Option<Vec<u8>>,
}

#[derive(Default)]
pub struct Lockstep {
    pub nodes: BTreeMap<u32, Node>,
    /// The directions, from and to, in which frames wait.
    pub held: BTreeSet<(u32, u32)>,
    /// Control connections carry pulses, even in a held direction.
    pub has_pulses: bool,
    /// The frames sent so far, by name.
    pub frames: BTreeMap<&'static str, usize>,
    /// The disk operations begun so far.
    pub disk_operations: usize,
    /// The stream that new requests name.
    pub stream: Option<StreamKey>,
    /// Bytes in the payload of the last answer.
    pub payload_bytes: usize,
    connections: Vec<([u32; 2], Channel)>,
    travelling: Vec<Travelling>,
    requests: u64,
    answers: BTreeMap<u64, Body>,
}

impl Lockstep {
    /// A set that prefers node 1 as its leader, and holds elections from three nodes on.
    pub fn new(count: u32) -> Lockstep {
        Lockstep::of(count, LogKind::Default)
    }

    pub fn of(count: u32, kind: LogKind) -> Lockstep {
        let mut set = Lockstep::default();
        for id in 1..=count {
            set.start_blank(id, count, kind);
        }
        set
    }

    /// Gives the last node a blank disk.
    pub fn erase_last(&mut self) {
        let last = self.nodes.len() as u32;
        for number in 0..self.connections.len() {
            if self.connections[number].0.contains(&last) {
                self.send(last, ConnectionId(number as u64 + 1), None);
            }
        }
        self.settle();
        let now = self.node(last).now;
        self.start_blank(last, last, LogKind::Default);
        self.node(last).now = now;
    }

    fn start_blank(&mut self, id: u32, count: u32, kind: LogKind) {
        let members = (1..=count).map(NodeId).collect();
        let mut config = LogSettings::with_defaults(NodeId(id), NodeId(1), LOG, members);
        (config.electing, config.new_member) = (count >= 3, count == 1);
        (config.wal.segment_bytes, config.wal.kind) = (SEGMENT_BYTES, kind);
        let disk = Disk::new(DiskOptions::sound(SEGMENT_BYTES), 1);
        let now = Time(1_000_000);
        let node = Node {
            pulses: Pulses::new(config.link.heartbeat_us),
            log: ReplicatedLog::new(config, disk.files(), now),
            disk,
            buffers: SimBuffers::new(256 << 20),
            now,
            is_clock_stopped: false,
            is_disk_stalled: false,
        };
        self.nodes.insert(id, node);
        self.tell(id, Event::Timer);
        (1..id).for_each(|lower| self.connect(lower, id, Channel::Control));
    }

    pub fn node(&mut self, id: u32) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of the set")
    }

    pub fn status(&self, id: u32) -> LogStatus {
        self.nodes[&id].log.status(self.nodes[&id].now)
    }

    /// Holds all frames between a node and the others.
    pub fn cut_off(&mut self, id: u32) {
        let pairs = self.nodes.keys().flat_map(|it| [(id, *it), (*it, id)]);
        self.held.extend(pairs);
    }

    /// Gives a node a client's request. The node acts on it with its next [`Lockstep::tell`].
    pub fn ask(&mut self, id: u32, event: impl FnOnce(Request) -> Event) -> Request {
        self.requests += 1;
        let request = Request {
            connection: ConnectionId(1_000_000 + self.requests),
            correlation: self.requests,
        };
        if let Some(key) = self.stream {
            self.handle(id, Event::Use(request.connection, Box::new(key)));
        }
        self.handle(id, event(request));
        request
    }

    pub fn answer(&self, request: Request) -> Option<&Body> {
        self.answers.get(&request.correlation)
    }

    fn handle(&mut self, id: u32, event: Event) {
        let node = self.node(id);
        node.log.note_pulses(node.now, &node.pulses);
        node.log.handle(node.now, event, &mut node.buffers);
    }

    /// Gives a node an event, and carries out its actions.
    pub fn tell(&mut self, id: u32, event: Event) {
        self.handle(id, event);
        self.poll(id);
    }

    /// The node was paused for `us` between its last event and the poll for its actions.
    pub fn resume_after(&mut self, id: u32, us: u64) {
        let node = self.node(id);
        node.now = node.now.plus_us(us);
        self.poll(id);
    }

    fn poll(&mut self, id: u32) {
        loop {
            let node = self.node(id);
            let Some(action) = node.log.poll_action(node.now, &mut node.buffers) else {
                return;
            };
            self.act(id, action);
        }
    }

    fn act(&mut self, id: u32, action: Action) {
        let node = self.node(id);
        match action {
            Action::Disk(op) => {
                node.disk.submit(op, &mut node.buffers);
                self.disk_operations += 1;
            }
            Action::Release(buffer) => node.buffers.release(buffer),
            Action::Reply {
                request,
                body,
                part,
            } => {
                self.payload_bytes = part.map_or(0, |it| it.len);
                self.answers.insert(request.correlation, body);
            }
            Action::Send {
                connection,
                body,
                parts,
            } => {
                let bytes_of = |it: &Part| &node.buffers.bytes(it.buffer)[it.start..][..it.len];
                let payload = Vec::from_iter(parts.iter().flat_map(bytes_of).copied());
                *self.frames.entry(body.name()).or_default() += 1;
                self.send(id, connection, Some(framing::encode(&body, LOG, &payload)));
                let bytes = payload.len();
                if bytes > 0 {
                    self.handle(id, Event::Sent { connection, bytes });
                }
            }
            Action::Close { connection, .. } => self.send(id, connection, None),
            Action::Dial { peer } if self.held.contains(&(id, peer.0)) => {
                self.handle(id, Event::DialFailed { peer, why: None });
            }
            Action::Dial { peer } => self.connect(id, peer.0, Channel::Data),
            _ => {}
        }
    }

    fn connect(&mut self, from: u32, to: u32, channel: Channel) {
        let connection = ConnectionId(self.connections.len() as u64 + 1);
        self.connections.push(([from, to], channel));
        for (id, peer) in [(to, from), (from, to)] {
            let up = Event::PeerUp {
                peer: NodeId(peer),
                connection,
                channel,
                dialed: id == from,
            };
            self.handle(id, up);
        }
    }

    fn send(&mut self, from: u32, connection: ConnectionId, bytes: Option<Vec<u8>>) {
        let ([one, other], _) = self.connections[connection.0 as usize - 1];
        self.travelling.push(Travelling {
            from,
            to: if from == one { other } else { one },
            connection,
            bytes,
        });
    }

    /// Every node acts, then the frames that are on their way arrive. The frames that they cause
    /// wait for the next hop. Returns whether anything happened.
    pub fn hop(&mut self) -> bool {
        let mut is_busy = false;
        for id in Vec::from_iter(self.nodes.keys().copied()) {
            self.tell(id, Event::Timer);
            is_busy |= self.complete_disk_operation(id);
        }
        let is_free = |it: &mut Travelling| !self.held.contains(&(it.from, it.to));
        for frame in Vec::from_iter(self.travelling.extract_if(.., is_free)) {
            is_busy = true;
            self.arrive(frame);
        }
        is_busy
    }

    fn complete_disk_operation(&mut self, id: u32) -> bool {
        let node = self.node(id);
        let next = node.disk.in_flight().next().map(|op| op.ticket());
        if node.is_disk_stalled {
            return false;
        }
        let Some(ticket) = next else {
            return false;
        };
        let (ticket, result) = node.disk.complete(ticket, &mut node.buffers);
        self.tell(id, Event::Disk { ticket, result });
        true
    }

    fn arrive(
        &mut self,
        Travelling {
            to,
            connection,
            bytes,
            ..
        }: Travelling,
    ) {
        let Some(bytes) = bytes else {
            return self.tell(to, Event::PeerDown { connection });
        };
        let frame = framing::decode(&bytes, LOG).expect("a sound frame");
        let buffers = &mut self.node(to).buffers;
        let put = |bytes: Vec<u8>| (buffers.put(&bytes).expect("room"), bytes.len());
        let event = Event::Frame {
            connection,
            body: frame.body,
            payload: frame.payload.map(put),
        };
        self.tell(to, event);
        self.tell(to, Event::Timer);
    }

    /// Hops until nothing more happens. No time passes.
    pub fn settle(&mut self) {
        while self.hop() {}
    }

    fn tick(&mut self) {
        for (id, node) in &mut self.nodes {
            if !node.is_clock_stopped {
                node.now = node.now.plus_us(TICK_US);
            }
            for ((ends, channel), number) in self.connections.iter().zip(1..) {
                if self.has_pulses && *channel == Channel::Control && ends.contains(id) {
                    node.pulses.hear(node.now, ConnectionId(number));
                }
            }
        }
    }

    pub fn run_for(&mut self, us: u64) {
        for _ in 0..us / TICK_US {
            self.tick();
            self.settle();
        }
    }

    /// Runs until `holds`, which is asked after each hop.
    #[track_caller]
    pub fn run_until(&mut self, what: &str, holds: impl Fn(&Lockstep) -> bool) {
        for _ in 0..20_000 {
            if holds(self) {
                return;
            }
            if !self.hop() {
                self.tick();
            }
        }
        panic!("never: {what}");
    }
}
