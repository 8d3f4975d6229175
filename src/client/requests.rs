//! A session for single requests to the leaders of logs, such as those about cursors.
//!
//! Requests go where appends go: to the leader in the star's primary, and in a mesh to the log's
//! origin. Each is repeated until it is answered or times out, so it must be safe to repeat.
//! `hub.rs` has the connections.

use super::event::{Action, Event, Failure, Session};
use super::hub::{Answer, Hub, News};
use super::pauses::pause_us;
use super::routes::Refusal;
use super::scouts::Moves;
use crate::types::{NodeId, OriginId, ShardId, Time};
use crate::wire::body::{Body, MetadataOk};
use crate::wire::code::{Code, Retry};
use bytes::Bytes;
use std::collections::VecDeque;

/// The end of one request.
#[derive(Debug)]
#[non_exhaustive]
pub struct Replied<T> {
    /// What the driver passed in with the request.
    pub token: T,
    /// The node's answer.
    pub outcome: Result<Body, Failure>,
    /// Whether an earlier attempt may have taken effect.
    pub was_repeated: bool,
}

#[derive(Debug)]
struct Open<T> {
    token: T,
    shard: ShardId,
    body: Body,
    deadline: Time,
    retry_at: Time,
    tries: u32,
    /// The correlation id of the attempt in flight.
    sent: Option<u64>,
    was_repeated: bool,
    refusal: (Option<Code>, [u64; 2]),
}

/// See the module. `T` is a token that the driver gets back with the outcome.
#[derive(Debug)]
pub struct Requests<T> {
    hub: Hub,
    /// None: the logs that the cluster's clients append to.
    origin: Option<OriginId>,
    timeout_us: u64,
    open: Vec<Open<T>>,
    replied: VecDeque<Replied<T>>,
    wake_at: Option<Time>,
}

impl<T> Requests<T> {
    /// Creates a session that finds the cluster through any of `seeds`, each `host:port`.
    pub fn new(seeds: Vec<String>, origin: Option<OriginId>, timeout_us: u64) -> Requests<T> {
        Requests {
            hub: Hub::new(seeds, Moves::ToPrimary),
            origin,
            timeout_us,
            open: Vec::new(),
            replied: VecDeque::new(),
            wake_at: None,
        }
    }

    /// Queues a request. Call it only when the cluster is known.
    pub fn push(&mut self, now: Time, shard: ShardId, body: Body, token: T) -> Result<(), Failure> {
        let shards = self.hub.routes.shards();
        if usize::from(shard.0) >= shards {
            let shard = shard.0;
            return Err(Failure::NoSuchShard { shard, shards });
        }
        self.open.push(Open {
            token,
            shard,
            body,
            deadline: now.plus_us(self.timeout_us),
            retry_at: now,
            tries: 0,
            sent: None,
            was_repeated: false,
            refusal: (None, [0; 2]),
        });
        self.pump(now);
        Ok(())
    }

    /// The next request that has ended.
    pub fn poll_replied(&mut self) -> Option<Replied<T>> {
        self.replied.pop_front()
    }

    fn end(&mut self, place: usize, outcome: Result<Body, Failure>) {
        let open = self.open.remove(place);
        self.replied.push_back(Replied {
            token: open.token,
            outcome,
            was_repeated: open.was_repeated,
        });
    }

    fn place_of(&self, number: u64) -> Option<usize> {
        self.open.iter().position(|it| it.sent == Some(number))
    }

    fn refused(&mut self, now: Time, place: usize, refusal: &Refusal) {
        let (code, details) = (refusal.code, refusal.details);
        // `Timeout` is the answer to a read at the end of the log. After the other two, the caller
        // may prefer a read that is not confirmed.
        let ends_read = matches!(self.open[place].body, Body::Read(_))
            && matches!(
                code,
                Some(Code::Timeout | Code::NoMajority | Code::LeaseExpired)
            );
        if refusal.retry == Retry::Final || ends_read {
            return self.end(place, Err(Failure::Refused { code, details }));
        }
        let open = &mut self.open[place];
        if refusal.retry != Retry::Elsewhere || open.tries > 0 {
            open.retry_at = now.plus_us(pause_us(refusal, open.tries));
        }
        open.was_repeated |= refusal.retry == Retry::UnknownOutcome;
        open.tries = open.tries.saturating_add(1);
        (open.sent, open.refusal) = (None, (code, details));
    }

    fn send(&mut self, now: Time, place: usize) {
        let shard = self.open[place].shard;
        let mut log = self.hub.routes.log(shard);
        let is_mesh = self.cluster().is_some_and(|it| it.origins.len() > 1);
        log.origin = self.origin.unwrap_or(log.origin);
        let connection = match self.origin.filter(|_| is_mesh) {
            Some(origin) => self.hub.connection(now, NodeId(origin.0), shard),
            None => self.hub.leader(now, shard),
        };
        let open = &mut self.open[place];
        if let Body::Cursor(body) = &mut open.body {
            let left_ms = open.deadline.since_us(now) / 1000;
            body.timeout_ms = u32::try_from(left_ms).unwrap_or(u32::MAX).max(1);
        }
        let ask = |to| self.hub.ask(now, to, log, open.body.clone(), Bytes::new());
        open.sent = connection.map(ask);
    }

    fn pump(&mut self, now: Time) {
        while let Some(place) = self.open.iter().position(|it| it.deadline <= now) {
            let open = &self.open[place];
            let may_be_in = open.was_repeated || open.sent.is_some();
            let failure = match &open.body {
                Body::Cursor(body) if may_be_in && body.name.is_some() => Failure::Unknown,
                _ => Failure::NotTaken {
                    code: open.refusal.0,
                    details: open.refusal.1,
                    problem: self.hub.problem().to_owned(),
                },
            };
            self.end(place, Err(failure));
        }
        for place in 0..self.open.len() {
            if self.open[place].sent.is_none() && self.open[place].retry_at <= now {
                self.send(now, place);
            }
        }
        let times = self.open.iter().flat_map(|it| [it.deadline, it.retry_at]);
        let times = times.filter(|at| *at > now);
        self.wake_at = times.chain(self.hub.retry_at(now)).min();
    }
}

impl<T> Session for Requests<T> {
    fn handle(&mut self, now: Time, event: Event) {
        let mut lost = Vec::new();
        match event {
            Event::Connected(connection) => self.hub.connected(now, connection),
            Event::Lost(connection, why) => lost = self.hub.lost(now, connection, &why),
            Event::Frame {
                connection,
                correlation,
                body,
                payload,
            } => match self.hub.frame(now, connection, correlation, body, payload) {
                News::None => {}
                News::Lost(numbers) => lost = numbers,
                News::Answer(number, answer) => match (self.place_of(number), answer) {
                    (None, _) => {}
                    (Some(place), Answer::Ok(body, _)) => self.end(place, Ok(body)),
                    (Some(place), Answer::Refused(refusal)) => self.refused(now, place, &refusal),
                },
            },
            Event::Tick => {}
        }
        lost.extend(self.hub.tick(now));
        for number in lost {
            if let Some(place) = self.place_of(number) {
                (self.open[place].sent, self.open[place].was_repeated) = (None, true);
            }
        }
        self.pump(now);
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.hub.poll_action()
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.wake_at.into_iter().chain(self.hub.deadline()).min()
    }

    fn cluster(&self) -> Option<&MetadataOk> {
        self.hub.routes.cluster()
    }

    fn fatal(&self) -> Option<&Failure> {
        self.hub.fatal.as_ref()
    }

    fn problem(&self) -> &str {
        self.hub.problem()
    }
}
