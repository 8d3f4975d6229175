//! The users of a log of the pool: commands that tag it, and clients and workers of its streams.
//!
//! Each request has a connection of its own, and may name a stream that is long gone. Answers are
//! judged by the committed blocks alone. The world's other clients use the same log as stored.

use super::client::Client;
use super::options::{Fault, Options};
use super::producer::ProducerSide;
use super::world::{Task, World};
use super::world_client::batches_of;
use crate::checks::checker::{Checker, SentAppend};
use crate::checks::facts::BatchId;
use crate::checks::verdict::{Checked, Name, ensure};
use crate::parts::rng::Rng;
use millrace::shard::{CursorOrder, Event, Request};
use millrace::types::{ConnectionId, Epoch, Level, Offset, ReadLevel, Time};
use millrace::wire::body::{self, Body, Cursor};
use millrace::wire::code::Code;
use millrace::wire::cursors::{self, ClaimKind, Marking, Operation, Position};
use millrace::wire::membership::facts::TrimLimits;
use millrace::wire::streams::{Label, StreamKey, TagChange, TagOrder};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The lease that the manual promises.
const LEASE_US: u64 = 10_000_000;

#[derive(Debug)]
pub struct Tenants {
    /// Makes the batches, and draws.
    client: Client,
    /// The last batch and its stream. It is the first of its producer's epoch, and may be retried.
    last_batch: Option<(u64, BatchId, Vec<u8>)>,
    orders: Vec<TagOrder>,
    /// The log's stream in the last answer to an order.
    seen: Option<u64>,
    /// The ids of all streams, which are also their first stamps.
    streams: Vec<u64>,
    deleting: BTreeSet<u64>,
    /// A draw of eight deletes the stream from this number on. Only a stream that lives long gets
    /// old.
    deletes_from: u64,
    segment_bytes: u64,
    /// So many orders had been sent when a leader last lacked space.
    sent_while_full: usize,
    /// The present holder id of each worker. A release ends it.
    holders: [u64; 3],
    /// By stream, leader and epoch: the holder that was last confirmed, and the leader's time then.
    leases: BTreeMap<(u64, usize, Epoch), (u64, Time)>,
    open: BTreeMap<ConnectionId, (u64, Asked)>,
    /// Shard and start of each damaged log that held no block during a forced promotion.
    pub promoted_empty: BTreeSet<(usize, u64)>,
}

#[derive(Clone, Copy, Debug)]
enum Asked {
    Order,
    Append(BatchId),
    Read(u64),
    /// With the holder, and the lease of another worker that ran at the time of a take.
    Claim(u64, Option<(u64, Time)>),
}

pub fn key(id: u64) -> StreamKey {
    StreamKey {
        name: cursors::Name::new("orders").unwrap(),
        id,
        stamp: id,
    }
}

pub fn label(id: u64, bytes: Option<u64>) -> TagChange {
    limited(id, TrimLimits { bytes, age_s: None })
}

pub fn limited(id: u64, retention: TrimLimits) -> TagChange {
    TagChange::Label(Label {
        id,
        name: key(id).name.into(),
        shard: 0,
        shards: 1,
        retention,
        is_compacted: false,
    })
}

pub fn tag_event(request: Request, order: TagOrder) -> Event {
    Event::Tag(
        request,
        Box::new(body::Tag {
            order: Box::new(order),
            timeout_ms: 2_000,
        }),
    )
}

/// A claim of the only group. Without a kind, it is a commit of `offset`.
pub fn claim_event(request: Request, kind: Option<ClaimKind>, holder: u64, offset: u64) -> Event {
    let body = Cursor {
        operation: kind.map_or(Operation::Commit, |_| Operation::Open),
        name: cursors::Name::new("group"),
        position: kind.map_or(Position::Offset, |_| Position::Start),
        offset: Offset(offset),
        epoch: Epoch(0),
        holder,
        marking: Marking::Keep,
        trim_after_s: None,
        timeout_ms: 2_000,
    };
    let claim = kind.map(|kind| (kind, holder));
    let order = CursorOrder {
        request,
        body,
        stamp: None,
        claim,
        may_mark: false,
    };
    Event::Cursor(Box::new(order))
}

impl Tenants {
    pub fn new(options: &Options) -> Tenants {
        let mut client = Client::new(1_000, Rng::new(options.election_seed), options);
        client.producer = (options.producers > 0).then(|| ProducerSide::new(client.id));
        Tenants {
            client,
            last_batch: None,
            orders: Vec::new(),
            seen: None,
            streams: Vec::new(),
            deleting: BTreeSet::new(),
            deletes_from: if options.has(Fault::Pause) && options.election_seed.is_multiple_of(2) {
                8
            } else {
                5
            },
            segment_bytes: options.disk.segment_bytes,
            sent_while_full: 0,
            holders: [1 << 32, 2 << 32, 3 << 32],
            leases: BTreeMap::new(),
            open: BTreeMap::new(),
            promoted_empty: BTreeSet::new(),
        }
    }

    /// Whether a delete or a limit has met full disks, and no later order is committed. `stamp` is
    /// that of the committed tag.
    pub fn has_urgent_order(&mut self, is_full: bool, stamp: u64) -> bool {
        if is_full {
            self.sent_while_full = self.orders.len();
        }
        let open = self.orders[..self.sent_while_full].iter().rev();
        open.take_while(|it| it.stamp >= stamp)
            .any(|it| match it.change {
                TagChange::Probe => false,
                TagChange::Free(_) => true,
                TagChange::Label(label) => {
                    it.stamp > stamp && label.retention != TrimLimits::default()
                }
            })
    }

    fn draw_order(&mut self) -> TagOrder {
        let (stamp, rng) = (self.orders.len() as u64 + 1, &mut self.client.rng);
        let change = match (self.seen, rng.below(8)) {
            (_, 0) if stamp > 1 => return *rng.pick(&self.orders),
            (_, 1) => TagChange::Probe,
            (None, _) => {
                self.streams.push(stamp);
                label(stamp, None)
            }
            (Some(id), draw) if draw < self.deletes_from && !self.deleting.contains(&id) => {
                let bytes = *rng.pick(&[None, None, None, Some(1), Some(4 * self.segment_bytes)]);
                let age_s = rng.flip().then_some(1);
                limited(id, TrimLimits { bytes, age_s })
            }
            (Some(id), _) => {
                self.deleting.insert(id);
                TagChange::Free(id)
            }
        };
        let order = TagOrder {
            stamp,
            epoch_floor: Epoch(0),
            change,
        };
        self.orders.push(order);
        order
    }
}

/// The log's offsets that belong to a stream in the committed blocks. No end while it lives.
fn extent(checker: &Checker, id: u64) -> Range<u64> {
    let (mut found, mut may_begin) = (0..0, true);
    for block in (0..).map_while(|it| checker.committed_block(it)) {
        let is_own = block.tag.is_some_and(|it| it.id() == id);
        if is_own && may_begin {
            (found, may_begin) = (block.base_offset..u64::MAX, false);
        } else if !is_own && (block.tag.is_some() || block.lacks_tag()) {
            found.end = found.end.min(block.base_offset);
        }
        // `check_cursors` judges whether a log may have lost its tag.
        may_begin |= block.lacks_tag();
    }
    found
}

impl World {
    /// Gives the leader an order, in a run without other users of the pool.
    pub fn order_tag(&mut self, stamp: u64, change: TagChange) -> Checked {
        let leader = self.leader_in(self.primary(), self.options.shards - 1);
        let request = Request {
            connection: self.net.fresh_id(),
            correlation: 0,
        };
        self.deliver(
            leader,
            tag_event(
                request,
                TagOrder {
                    stamp,
                    epoch_floor: Epoch(0),
                    change,
                },
            ),
        )
    }

    /// Sends one request, mostly to the leader.
    pub fn tenant_step(&mut self) -> Checked {
        let shard = self.options.shards - 1;
        let (leader, machines) = (self.leader_in(self.primary(), shard), self.machines().len());
        let Tenants {
            client: Client { rng, .. },
            seen,
            streams,
            ..
        } = &mut self.tenants;
        let any = rng.index(machines) * self.options.shards + shard;
        let node = if rng.below(5) == 0 { any } else { leader };
        let recent = streams.iter().copied().nth_back(rng.index(2));
        let id = if rng.below(5) == 0 { recent } else { *seen };
        let (draw, pause_us) = (rng.below(20), rng.between(1, 30_000));
        self.after(
            pause_us * if self.chaos.is_calm { 4 } else { 1 },
            Task::Tenant,
        );
        if !self.clients_active || !self.nodes[node].awake() || self.nodes[node].is_stranger {
            return Ok(());
        }
        let connection = self.net.fresh_id();
        let request = Request {
            connection,
            correlation: 0,
        };
        let (asked, event) = match (id, draw) {
            (_, 0) | (None, 1..6) => (Asked::Order, tag_event(request, self.tenants.draw_order())),
            (None, _) => return Ok(()),
            (Some(id), 1..8) => self.draw_append(node, id, request),
            (Some(_), 8..13) => self.draw_read(request),
            (Some(id), _) => self.draw_claim(node, id, request),
        };
        let id = id.unwrap_or(0);
        if !matches!(asked, Asked::Order) {
            self.deliver(node, Event::Use(connection, Box::new(key(id))))?;
        }
        self.tenants.open.insert(connection, (id, asked));
        self.deliver(node, event)
    }

    fn draw_batch(&mut self, node: usize, stream: u64, request: Request) -> (BatchId, Vec<u8>) {
        let Tenants {
            client, last_batch, ..
        } = &mut self.tenants;
        if let Some(producer) = &mut client.producer {
            if let Some((of, id, batch)) = last_batch
                && *of == stream
                && client.rng.below(3) == 0
            {
                return (*id, batch.clone());
            }
            producer.begin_anew();
        }
        let (id, batch) = client.batch(self.now_us, &self.options);
        *last_batch = Some((stream, id, batch.clone()));
        let sent = SentAppend {
            session: request.connection.0,
            digest: Client::digest_of(&batch),
            record_count: millrace::wire::batch::client_half(&batch).record_count,
            retried: client.producer.is_some(),
        };
        self.checker.append_sent(self.nodes[node].shard, id, sent);
        (id, batch)
    }

    fn draw_append(&mut self, node: usize, stream: u64, request: Request) -> (Asked, Event) {
        let (id, batch) = self.draw_batch(node, stream, request);
        let buffer = self
            .process(node)
            .buffers
            .put(&batch)
            .expect("a core's memory is enough");
        let (level, len) = (Level::Quorum, batch.len());
        let event = Event::Append {
            request,
            level,
            timeout_ms: 200,
            buffer,
            start: 0,
            len,
            condition: None,
            attempt: Default::default(),
        };
        (Asked::Append(id), event)
    }

    fn draw_read(&mut self, request: Request) -> (Asked, Event) {
        let offset = *self.tenants.client.rng.pick(&[0, 0, 3, 20, 100]);
        let event = Event::Read {
            request,
            offset: Offset(offset),
            max_bytes: 1 << 16,
            wait_ms: 200,
            level: ReadLevel::Committed,
            last_epoch: Epoch(0),
        };
        (Asked::Read(offset), event)
    }

    fn draw_claim(&mut self, node: usize, id: u64, request: Request) -> (Asked, Event) {
        use ClaimKind::{Attend, Release, Take};
        let place = (id, node, Epoch(self.epoch_of(node)));
        let Tenants {
            client: Client { rng, .. },
            holders,
            leases,
            ..
        } = &mut self.tenants;
        let kind = *rng.pick(&[
            Some(Attend),
            Some(Attend),
            Some(Take),
            Some(Take),
            Some(Release),
            None,
        ]);
        let worker = &mut holders[rng.index(3)];
        let holder = *worker;
        *worker += u64::from(kind == Some(Release));
        let rival = leases
            .get(&place)
            .filter(|it| it.0 != holder && kind == Some(Take));
        (
            Asked::Claim(holder, rival.copied()),
            claim_event(request, kind, holder, rng.below(30)),
        )
    }

    /// Judges an answer. None if it is for another client.
    pub fn tenant_answered(
        &mut self,
        node: usize,
        to: Request,
        body: &Body,
        payload: &[u8],
    ) -> Option<Checked> {
        let (id, asked) = self.tenants.open.remove(&to.connection)?;
        self.deliver_after(
            3_000,
            node,
            Event::ClientGone {
                connection: to.connection,
            },
        );
        Some(
            self.observe(node)
                .and_then(|_| self.judge_tenant(node, id, asked, body, payload)),
        )
    }

    fn judge_tenant(
        &mut self,
        node: usize,
        id: u64,
        asked: Asked,
        body: &Body,
        payload: &[u8],
    ) -> Checked {
        let (own, now) = (
            extent(self.read_checker(node), id),
            self.nodes[node].time(self.now_us),
        );
        let committed = |block: u64| self.read_checker(node).committed_block(block);
        let is_right = match (asked, body) {
            (Asked::Order, Body::TagOk(ok)) => {
                let stored = committed(ok.tag.block.0).and_then(|it| it.tag);
                self.tenants.seen = ok.tag.label.map(|it| it.id);
                self.report.count("streams", 1);
                stored == Some(*ok.tag)
            }
            (Asked::Append(batch), Body::AppendOk(ok)) => {
                let mut batches = committed(ok.block.0).into_iter().flat_map(|it| &it.batches);
                let at = own.start + ok.base_offset.0;
                own.contains(&at) && batches.any(|it| (it.id, it.base_offset) == (Some(batch), at))
            }
            (Asked::Read(offset), Body::StreamReadOk(ok)) => {
                let mut batches = batches_of(payload).expect("whole batches");
                batches.retain(|it| it.record_count > 0);
                let first = batches.first().map(|it| it.base_offset..it.end_offset());
                first.is_none_or(|it| it.contains(&(own.start + offset)))
                    && batches.iter().all(|it| own.contains(&it.base_offset))
                    && batches
                        .last()
                        .is_none_or(|it| it.end_offset() == own.start + ok.answer.next.0)
            }
            (Asked::Claim(holder, _), Body::ClaimOk(ok)) => {
                if ok.holds {
                    let place = (id, node, Epoch(self.epoch_of(node)));
                    self.tenants.leases.insert(place, (holder, now));
                }
                ok.rank < ok.workers
            }
            (Asked::Claim(_, rival), Body::CursorOk(_)) => {
                self.report.count("groups", 1);
                let holders = &self.tenants.holders;
                rival.is_none_or(|(holder, at)| {
                    !holders.contains(&holder) || now.since_us(at) >= LEASE_US
                })
            }
            (_, Body::Error(error)) if error.code == Code::NoSuchStream.number() => {
                if let Asked::Append(batch) = asked
                    && !self.checker_of(node).is_retried(batch)
                {
                    self.checker.append_refused(self.nodes[node].shard, batch);
                }
                // After a fork, a later order may have brought a lost stream back.
                own.end < u64::MAX || self.checker.branches(0).count() > 1
            }
            (_, body) => matches!(body, Body::Error(_)),
        };
        ensure(is_right, Name::ReadWrong, || {
            format!("node {node} answers {asked:?} of stream {id}, at {own:?}, with {body:?}")
        })
    }
}
