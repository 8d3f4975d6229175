//! The connections of one real client session to the world's machines.
//!
//! It stands in for the client's driver and for the node's shell: it answers `Metadata`, and passes
//! every other request to its log. In a star, the addresses of this file lead to the machines of
//! the primary, and the session hears of no other site. With `sees_star`, it uses the world's
//! addresses.

use crate::set::client::ClientRequest;
use crate::set::node::{Arrival, LOG};
use crate::set::world::{GUESTS, Task, World};
use bytes::Bytes;
use millrace::client::{Action, Event};
use millrace::limits::FRAME_HEADER;
use millrace::shard::{self, CursorOrder, Request, Role};
use millrace::types::{ConnectionId, Level, NodeId, ReadLevel};
use millrace::wire::body::{self, Body, CONFIRMED, MetadataOk, NodeAddress, PROTOCOL};
use millrace::wire::code::Code;
use millrace::wire::{frame, topology};
use std::collections::{BTreeMap, VecDeque};

pub fn address(machine: usize) -> String {
    format!("machine{machine}:7200")
}

fn machines(world: &World) -> std::ops::Range<usize> {
    let site = if world.is_star() { world.primary() } else { 0 };
    world.sites[site].machines.clone()
}

pub fn addresses(world: &World) -> Vec<String> {
    (0..machines(world).len()).map(address).collect()
}

#[derive(Clone, Copy)]
struct Link {
    machine: usize,
    /// The machine's first log, and its process.
    node: usize,
    run: u64,
    /// The connection as the logs know it.
    there: ConnectionId,
}

#[derive(Default)]
pub struct Line {
    pub latency_us: u64,
    /// Requests to these machines vanish.
    pub cut: Vec<usize>,
    /// Only reads vanish, or only the other requests.
    pub cuts_reads: Option<bool>,
    /// The nodes tell their site and the topology.
    pub sees_star: bool,
    /// The session has the right `control`.
    pub may_mark: bool,
    links: BTreeMap<ConnectionId, Link>,
    inbox: VecDeque<(u64, Event)>,
}

impl Line {
    pub fn next_at(&self) -> Option<u64> {
        self.inbox.front().map(|it| it.0)
    }

    pub fn pop(&mut self, world: &World) -> Option<Event> {
        if let Some((_, event)) = self.inbox.pop_front_if(|it| it.0 <= world.now_us) {
            return Some(event);
        }
        let (dead, _) = self
            .links
            .extract_if(.., |_, it| !world.runs(it.node, it.run))
            .next()?;
        Some(Event::Lost(dead, "reset".to_owned()))
    }

    /// Takes a log's answer, if it is for this line.
    pub fn hear(&mut self, now_us: u64, to: Request, body: &Body, payload: &[u8]) {
        if let Some((&connection, _)) = self.links.iter().find(|it| it.1.there == to.connection) {
            let (body, payload) = (body.clone(), Bytes::copy_from_slice(payload));
            let frame = Event::Frame {
                connection,
                correlation: to.correlation,
                body,
                payload,
            };
            self.inbox.push_back((now_us + self.latency_us, frame));
        }
    }

    /// Ends all connections. Answers on their way are lost.
    pub fn reset(&mut self, world: &mut World) {
        self.inbox.clear();
        for connection in Vec::from_iter(self.links.keys().copied()) {
            self.carry_out(world, Action::Close(connection));
            self.inbox
                .push_back((world.now_us, Event::Lost(connection, "reset".to_owned())));
        }
    }

    pub fn carry_out(&mut self, world: &mut World, action: Action) {
        match action {
            Action::Connect {
                connection,
                address: to,
            } => {
                let machine = machines(world)
                    .enumerate()
                    .find_map(|(place, it)| (address(place) == to).then_some(it))
                    .filter(|_| !self.sees_star)
                    .or_else(|| world.machines().find(|it| world.address(*it) == to))
                    .expect("a known address");
                let (node, there) = (
                    machine * world.options.shards,
                    ConnectionId(GUESTS + world.net.fresh_id().0),
                );
                self.links.insert(
                    connection,
                    Link {
                        machine,
                        node,
                        run: world.nodes[node].run,
                        there,
                    },
                );
                self.inbox
                    .push_back((world.now_us + self.latency_us, Event::Connected(connection)));
            }
            Action::Send {
                connection,
                head,
                payload,
            } => {
                if let Some(&link) = self.links.get(&connection) {
                    self.send(world, link, &head, &payload);
                }
            }
            Action::Close(connection) => {
                let Some(link) = self.links.remove(&connection) else {
                    return;
                };
                for node in world.beside(link.node) {
                    world.deliver_after(
                        self.latency_us,
                        node,
                        shard::Event::ClientGone {
                            connection: link.there,
                        },
                    );
                }
            }
        }
    }

    fn send(&mut self, world: &mut World, link: Link, head: &[u8], payload: &[u8]) {
        let header = frame::read_header(head.first_chunk().unwrap()).unwrap();
        let body = Body::decode(header.kind, &head[FRAME_HEADER..])
            .unwrap()
            .unwrap();
        let is_cut = self.cut.contains(&link.machine)
            && self
                .cuts_reads
                .is_none_or(|it| it == matches!(body, Body::Read(_)));
        if is_cut || !world.runs(link.node, link.run) {
            return;
        }
        let request = Request {
            connection: link.there,
            correlation: header.correlation,
        };
        if let Body::Metadata(_) = body {
            let mut known = metadata(world, link);
            if self.sees_star {
                show_site(world, link, &mut known);
            }
            return self.hear(world.now_us, request, &known.into(), &[]);
        }
        if self.sees_star && matches!(body, Body::Star(_)) {
            let topology = world.nodes[link.node]
                .live()
                .and_then(|it| it.star.topology.clone());
            return self.hear(
                world.now_us,
                request,
                &body::StarOk { topology }.into(),
                &[],
            );
        }
        if let Body::Use(body::Use { stream: Some(key) }) = body {
            for node in world.beside(link.node) {
                let event = shard::Event::Use(link.there, key.into());
                world.deliver_after(self.latency_us, node, event);
            }
            return;
        }
        let (node, run) = (link.node + usize::from(header.log.shard.0), link.run);
        if let Body::Append(append) = body {
            let arrival = Arrival::Request {
                connection: link.there,
                correlation: header.correlation,
                request: ClientRequest::Append {
                    batch: payload.to_vec(),
                    level: Level::from_number(append.level & !body::RETRY).unwrap(),
                    timeout_ms: append.timeout_ms,
                    condition: None,
                    is_retry: append.level & body::RETRY != 0,
                },
            };
            return world.after(self.latency_us, Task::Request { node, run, arrival });
        }
        match event_of(request, body, self.may_mark) {
            Some(event) => world.deliver_after(self.latency_us, node, event),
            None => self.refuse(world.now_us, request, Code::Unsupported),
        }
    }

    fn refuse(&mut self, now_us: u64, request: Request, code: Code) {
        let refusal = body::Error {
            code: code.number(),
            detail: 0,
            detail_two: 0,
        };
        self.hear(now_us, request, &refusal.into(), &[]);
    }
}

fn event_of(request: Request, body: Body, may_mark: bool) -> Option<shard::Event> {
    let cursor = |body, stamp, claim| {
        shard::Event::Cursor(Box::new(CursorOrder {
            request,
            body,
            stamp,
            claim,
            may_mark,
        }))
    };
    Some(match body {
        Body::Cursor(it) => cursor(it, None, None),
        Body::CursorIf(it) => cursor(it.request, Some(it.stamp), None),
        Body::Claim(it) => cursor(it.request, None, Some((it.kind, it.worker))),
        Body::Find(it) => shard::Event::Find {
            request,
            timestamp: it.timestamp,
        },
        Body::Read(body::Read {
            offset,
            max_bytes,
            wait_ms,
            level,
            last_epoch,
        }) => match level {
            CONFIRMED => shard::Event::ConfirmedRead {
                request,
                offset,
                max_bytes,
                wait_ms,
                last_epoch,
            },
            _ => shard::Event::Read {
                request,
                offset,
                max_bytes,
                wait_ms,
                level: ReadLevel::Committed,
                last_epoch,
            },
        },
        _ => return None,
    })
}

fn metadata(world: &World, link: Link) -> MetadataOk {
    let logs = || {
        world.nodes[world.beside(link.node)]
            .iter()
            .map(|it| it.live())
    };
    let entry = |machine| NodeAddress {
        node: NodeId(machine as u32 + 1),
        address: address(machine),
        cores: 1,
    };
    MetadataOk {
        protocol: PROTOCOL,
        node: world.nodes[link.node].id,
        cluster: LOG.origin,
        default_level: 3,
        max_batch_bytes: world.options.max_batch_bytes as u32,
        max_batch_records: world.options.max_block_records,
        nodes: (0..machines(world).len()).map(entry).collect(),
        leaders: logs()
            .map(|it| it.and_then(|it| it.leader).unwrap_or_default())
            .collect(),
        epochs: logs()
            .map(|it| it.map(|it| it.epoch).unwrap_or_default())
            .collect(),
        origin: LOG.origin,
        origins: vec![LOG.origin],
        default_read_level: ReadLevel::Committed.number(),
    }
}

/// Names the machine's own site. A mirror names itself in the place of a leader, as a node does.
fn show_site(world: &World, link: Link, known: &mut MetadataOk) {
    let site = world.nodes[link.node].site;
    let entry = |it: topology::Node| NodeAddress {
        node: it.id,
        address: it.address,
        cores: 1,
    };
    known.cluster = world.sites[site].cluster;
    known.nodes = world.entries(site).into_iter().map(entry).collect();
    for (leader, node) in known.leaders.iter_mut().zip(world.beside(link.node)) {
        if world.nodes[node]
            .live()
            .is_some_and(|it| it.role == Role::Mirror)
        {
            *leader = known.node;
        }
    }
}
