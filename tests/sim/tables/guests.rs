//! The clients of a compacted stream: a writer, cleaners and readers, each a real session.

use super::history::{Change, History, Records};
use super::{SECOND, SHARD};
use crate::set::tenants::key;
use crate::set::world::World;
use crate::workers::line::{Line, addresses};
use bytes::Bytes;
use millrace::client::consuming::{Consuming, Plan, Ready};
use millrace::client::snapshots::{Cleaned, Order, Outcome, Reply, clean};
use millrace::client::{At, Event, Failure, Requests, Scope, Session, cursor_request};
use millrace::shard::LogStatus;
use millrace::types::{Level, NodeId, ShardId, Time};
use millrace::wire::body::{Append, Body, Cursor};
use millrace::wire::catalog::Entry;
use millrace::wire::cursors::{self, Marking, Operation, Position};
use millrace::wire::form;
use millrace::wire::record::{BatchBuilder, Record};
use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

const ONLY: ShardId = ShardId(0);
const WORKER: &str = "worker";

fn scope() -> Scope {
    Scope::Stream(Box::new(Entry {
        key: key(1),
        name: key(1).name.into(),
        settings: Default::default(),
        retention: Default::default(),
        logs: vec![Some(SHARD as u16)],
        is_deleting: false,
    }))
}

fn line(world: &mut World) -> Line {
    let mut line = Line::default();
    (line.latency_us, line.may_mark) = (world.rng.between(100, 3_000), true);
    line
}

fn requests(world: &World) -> Requests<()> {
    let mut session = Requests::new(addresses(world), None, 5 * SECOND).within(scope());
    session.handle(Time(world.now_us), Event::Tick);
    session
}

/// Gives a session its events, and carries out its actions.
fn pump(session: &mut impl Session, line: &mut Line, world: &mut World) {
    let now = Time(world.now_us);
    while let Some(event) = line.pop(world) {
        session.handle(now, event);
    }
    if session.poll_timeout().is_some_and(|at| at <= now) {
        session.handle(now, Event::Tick);
    }
    while let Some(action) = session.poll_action() {
        line.carry_out(world, action);
    }
}

pub fn is_workers(cursor: &cursors::Entry) -> bool {
    cursor.name.as_str() == WORKER
}

pub struct Writer {
    pub line: Line,
    pub is_active: bool,
    session: Requests<()>,
    keys: u64,
    next_us: u64,
    open: usize,
    value: u64,
}

impl Writer {
    pub fn new(world: &mut World) -> Writer {
        Writer {
            line: line(world),
            is_active: true,
            session: requests(world),
            keys: *world.rng.pick(&[10, 60, 300]),
            next_us: 0,
            open: 0,
            value: 0,
        }
    }

    fn push(&mut self, world: &World, body: Body, payload: Vec<u8>) {
        let now = Time(world.now_us);
        (self.session.push_with(now, ONLY, body, payload.into(), ())).expect("it has that shard");
        self.open += 1;
    }

    /// Sets a marked cursor at the end, or deletes it.
    pub fn mark_end(&mut self, world: &World, sets: bool) {
        let operation = if sets {
            Operation::Set
        } else {
            Operation::Delete
        };
        let request = Cursor {
            position: Position::End,
            marking: Marking::Replace,
            trim_after_s: Some(0),
            ..cursor_request(operation, cursors::Name::new("mark"))
        };
        self.push(world, request.into(), Vec::new());
    }

    pub fn step(&mut self, world: &mut World, history: &mut History) {
        pump(&mut self.session, &mut self.line, world);
        while self.session.poll_replied().is_some() {
            self.open -= 1;
        }
        let is_ready = self.is_active && self.open < 3 && self.session.cluster().is_some();
        if !is_ready || world.now_us < self.next_us {
            return;
        }
        self.next_us = world.now_us + world.rng.below(80_000);
        let (mut batch, mut changes) = (BatchBuilder::new(), Vec::new());
        batch.compact();
        for _ in 0..world.rng.between(1, 20) {
            // Low keys change often, and high ones may stay for many cleanings.
            let most = world.rng.between(1, self.keys);
            let key = world.rng.below(most) as u16;
            self.value += 1;
            let change: Change = (key, (world.rng.below(5) > 0).then_some(self.value));
            let noise = Vec::from_iter((0..4).flat_map(|_| world.rng.next_u64().to_le_bytes()));
            let value = change.1.map(|it| [&it.to_le_bytes(), &noise[..]].concat());
            let (key, bytes) = (key.to_le_bytes(), value.as_deref().unwrap_or_default());
            let labels = Vec::from_iter(value.is_none().then_some((form::NAME, form::DELETE)));
            batch.push_labelled(&Record::new(self.value, bytes).with_key(&key), &labels);
            changes.push(change);
        }
        let batch = batch.finish();
        history.note_sent(&batch, changes);
        let append = Append {
            level: Level::Quorum.number(),
            timeout_ms: 2_000,
        };
        self.push(world, append.into(), batch);
    }
}

/// The request of a run, and then its reply.
type Mailbox = Rc<RefCell<(Option<(Body, Bytes)>, Option<Reply>)>>;

pub struct Cleaner {
    pub line: Line,
    session: Requests<()>,
    mailbox: Mailbox,
    run: Pin<Box<dyn Future<Output = Result<Cleaned, Failure>>>>,
    /// It sends no request before this time.
    paused_until_us: u64,
    gives_up_us: u64,
}

impl Cleaner {
    /// Unlike a node's, it goes on after this leader has lost the log.
    pub fn new(world: &mut World, log: &LogStatus, delete_retention_us: u64) -> Cleaner {
        let (start, rng) = (log.tag.expect("it has a stream").start, &mut world.rng);
        let order = Order {
            shard: ONLY,
            start,
            epoch: log.epoch,
            log_start: start.shown_offset(log.log_start_offset),
            now_us: world.now_us + 100 * SECOND,
            log_bytes: log.size.record_bytes,
            segment_bytes: world.options.disk.segment_bytes,
            batch_bytes: world.options.max_batch_bytes,
            room_bytes: u64::MAX,
            lag_us: 0,
            delete_retention_us,
            chunk_bytes: *rng.pick(&[1_000, 5_000]),
            most_keys: *rng.pick(&[56, 1_000]),
            seeds: [rng.next_u64(), rng.next_u64()],
        };
        let mailbox = Mailbox::default();
        let own = mailbox.clone();
        let ask = move |body, payload| {
            own.borrow_mut().0 = Some((body, payload));
            let own = own.clone();
            std::future::poll_fn(move |_| {
                own.borrow_mut().1.take().map_or(Poll::Pending, Poll::Ready)
            })
        };
        Cleaner {
            line: line(world),
            session: requests(world),
            mailbox,
            run: Box::pin(async move { clean(&order, ask).await }),
            paused_until_us: 0,
            gives_up_us: world.now_us + 10 * SECOND,
        }
    }

    pub fn step(&mut self, world: &mut World) -> Option<Result<Outcome, Failure>> {
        pump(&mut self.session, &mut self.line, world);
        if self.session.cluster().is_none() {
            return (world.now_us > self.gives_up_us).then_some(Err(Failure::Unknown));
        }
        if let Some(replied) = self.session.poll_replied() {
            self.mailbox.borrow_mut().1 = Some(replied.outcome.map(|it| (it, replied.payload)));
            if world.rng.below(30) == 0 {
                self.paused_until_us = world.now_us + world.rng.below(SECOND);
            }
        }
        if world.now_us < self.paused_until_us {
            return None;
        }
        if let Poll::Ready(ended) = self
            .run
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            return Some(ended.map(|it| it.outcome));
        }
        if let Some((body, payload)) = self.mailbox.borrow_mut().0.take() {
            let pushed = self
                .session
                .push_with(Time(world.now_us), ONLY, body, payload, ());
            pushed.expect("it has that shard");
        }
        pump(&mut self.session, &mut self.line, world);
        None
    }
}

#[derive(Debug)]
pub enum Ended {
    At(u64),
    Failed(Failure),
}

pub struct Reader {
    pub line: Line,
    pub records: Records,
    pub began_us: u64,
    /// At its first end it waits until this is false, and then reads on.
    pub stays_at_end: bool,
    session: Consuming,
    is_started: bool,
    is_calling: bool,
    has_ended: bool,
    reports_each: bool,
    busy_until_us: u64,
    most_work_us: u64,
}

impl Reader {
    pub fn new(world: &mut World, is_worker: bool) -> Reader {
        let (mut plan, rng) = (Plan::new(world.rng.flip().then_some(ONLY)), &mut world.rng);
        plan.options.max_bytes = *rng.pick(&[1, 2_048, 1 << 20]);
        plan.options.timeout_us = 5 * SECOND;
        plan.window_records = *rng.pick(&[50, 10_000]);
        if is_worker {
            (plan.cursor, plan.options.follow) = (cursors::Name::new(WORKER), true);
        } else {
            plan.to_current_end = rng.flip();
            if rng.below(4) == 0 {
                plan.options.at = At::Node(NodeId(rng.between(1, 3) as u32));
            }
        }
        let (reports_each, most_work_us) = (rng.flip(), *rng.pick(&[1, 1, 15_000]));
        let mut session = Consuming::new(addresses(world), scope(), plan);
        session.handle(Time(world.now_us), Event::Tick);
        Reader {
            line: line(world),
            records: Records::new(),
            began_us: world.now_us,
            stays_at_end: false,
            session,
            is_started: false,
            is_calling: false,
            has_ended: false,
            reports_each,
            busy_until_us: 0,
            most_work_us,
        }
    }

    pub fn step(&mut self, world: &mut World) -> Option<Ended> {
        pump(&mut self.session, &mut self.line, world);
        let now = Time(world.now_us);
        if !self.is_started {
            self.session.cluster()?;
            self.session
                .start(now, world.rng.next_u64() | 1)
                .expect("it has that shard");
            self.is_started = true;
        }
        while world.now_us >= self.busy_until_us && !(self.stays_at_end && self.has_ended) {
            if !std::mem::replace(&mut self.is_calling, true) {
                self.session.begin_call(now, false);
            }
            match self.session.poll(now, false) {
                None => break,
                Some(Ready::Records) => self.take_batch(world),
                Some(Ready::End) if self.stays_at_end => self.has_ended = true,
                Some(Ready::End) => {
                    return Some(Ended::At(self.session.given(ONLY).map_or(0, |it| it.0.0)));
                }
                Some(Ready::Failed(_, failure)) => return Some(Ended::Failed(failure)),
                Some(other) => unreachable!("{other:?}"),
            }
            self.session.end_call(now);
            self.is_calling = false;
        }
        pump(&mut self.session, &mut self.line, world);
        None
    }

    fn take_batch(&mut self, world: &mut World) {
        let now = Time(world.now_us);
        let Some(batch) = self.session.give_batch(now, world.rng.between(1, 30)) else {
            return;
        };
        for (offset, record) in batch.records() {
            let last = self.records.last_key_value();
            assert!(last.is_none_or(|it| *it.0 < offset.0), "offsets ascend");
            let value = record.value.first_chunk().copied().map(u64::from_le_bytes);
            assert_eq!(record.is_delete(), value.is_none());
            let key = <[u8; 2]>::try_from(record.key).ok().map(u16::from_le_bytes);
            self.records.insert(offset.0, key.map(|it| (it, value)));
            if self.reports_each {
                let _ = self
                    .session
                    .handled(now, ONLY, offset)
                    .expect("it was given");
            }
        }
        if !self.reports_each {
            let _ = self.session.done(now, None).expect("it was given");
        }
        self.busy_until_us = world.now_us + world.rng.below(self.most_work_us);
    }
}
