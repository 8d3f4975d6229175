//! A session for single requests to the leaders of logs, such as those about cursors.
//!
//! Requests go where appends go: to the leader in the star's primary, and in a mesh to the log's
//! origin. Each is repeated until it is answered or times out, and a copy may arrive late. So a
//! request to open, set or delete a cursor first fetches a stamp, which lets only one copy take
//! effect (`shard/stamps.rs`). All others are safe to repeat. `hub.rs` has the connections.

use super::event::{Action, Event, Failure, Session};
use super::hub::pauses::{SEARCH_MOST_US, pause_us};
use super::hub::routes::Refusal;
use super::hub::scope::Scope;
use super::hub::scouts::Moves;
use super::hub::{Answer, Hub, News};
use bytes::Bytes;
use millrace_wire::body::{AppendIf, Body, Claim, Cursor, CursorIf, MetadataOk, Tag};
use millrace_wire::capability::Capabilities;
use millrace_wire::catalog::Entry;
use millrace_wire::code::{Code, Retry};
use millrace_wire::cursors::{Marking, Name, Operation, Position, Stamp};
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::types::{Epoch, NodeId, Offset, OriginId, ShardId, Time};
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
    /// The payload of the answer.
    pub payload: Bytes,
}

#[derive(Debug)]
struct Open<T> {
    token: T,
    shard: ShardId,
    body: Body,
    payload: Bytes,
    /// None if the request needs no stamp.
    stamp: Option<Stamp>,
    deadline: Time,
    retry_at: Time,
    tries: u32,
    /// The correlation id of the attempt in flight.
    sent: Option<u64>,
    was_repeated: bool,
    refusal: (Option<Code>, [u64; 2]),
}

impl<T> Open<T> {
    /// Whether the attempt in flight can take effect.
    fn may_act(&self) -> bool {
        self.sent.is_some() && self.stamp != Some(Stamp::NONE)
    }
}

/// A request about a cursor, without a position.
pub fn cursor_request(operation: Operation, name: Option<Name>) -> Cursor {
    Cursor {
        operation,
        name,
        position: Position::Offset,
        offset: Offset(0),
        epoch: Epoch(0),
        holder: 0,
        marking: Marking::Keep,
        trim_after_s: None,
        timeout_ms: 0,
    }
}

fn needs_stamp(body: &Body) -> bool {
    let Body::Cursor(it) = body else { return false };
    !matches!(it.operation, Operation::Commit | Operation::List)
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

    /// Works on these logs instead of the configured shards.
    pub fn within(mut self, scope: Scope) -> Self {
        self.hub.routes.scope = scope;
        self
    }

    /// A session that stays in a secondary cluster, as a reader does. It can only read.
    pub fn for_reads(seeds: Vec<String>, timeout_us: u64) -> Requests<T> {
        Requests {
            hub: Hub::new(seeds, Moves::WhenGone),
            ..Requests::new(Vec::new(), None, timeout_us)
        }
    }

    /// How many shards the stream `default` has, whatever the scope.
    pub fn default_shards(&self) -> usize {
        self.hub.default_shards
    }

    /// The limits that the nodes' files give `default`, if a stream could have the same.
    pub fn configured_limits(&self) -> Option<TrimLimits> {
        self.hub.configured_limits
    }

    /// The formats that the cluster lets clients use.
    pub fn finalized(&self) -> Capabilities {
        self.hub.switched_on
    }

    /// Queues a request. Call it only when the cluster is known.
    pub fn push(&mut self, now: Time, shard: ShardId, body: Body, token: T) -> Result<(), Failure> {
        self.push_with(now, shard, body, Bytes::new(), token)
    }

    /// As [`Requests::push`], for a request with a payload.
    pub fn push_with(
        &mut self,
        now: Time,
        shard: ShardId,
        body: Body,
        payload: Bytes,
        token: T,
    ) -> Result<(), Failure> {
        let shards = self.hub.routes.shards();
        if usize::from(shard.0) >= shards {
            let shard = shard.0;
            return Err(Failure::NoSuchShard { shard, shards });
        }
        self.open.push(Open {
            token,
            shard,
            stamp: needs_stamp(&body).then_some(Stamp::NONE),
            body,
            payload,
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

    /// Forgets all requests. Those in flight may still take effect.
    pub(crate) fn clear(&mut self) {
        self.open.clear();
        self.replied.clear();
    }

    /// The tokens of the requests that have not ended.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = &T> {
        self.open.iter().map(|it| &it.token)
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
            payload: Bytes::new(),
        });
    }

    fn answered(&mut self, place: usize, body: Body, payload: Bytes) {
        let body = match body {
            Body::StreamReadOk(ok) => ok.answer.into(),
            body => body,
        };
        self.end(place, Ok(body));
        self.replied.back_mut().expect("it has ended").payload = payload;
    }

    fn place_of(&self, number: u64) -> Option<usize> {
        self.open.iter().position(|it| it.sent == Some(number))
    }

    fn refused(&mut self, now: Time, place: usize, refusal: &Refusal) {
        let (code, details) = (refusal.code, refusal.details);
        let open = &mut self.open[place];
        match code {
            // The other arms concern only a request with a stamp.
            _ if open.stamp.is_none() => {}
            // The change may be the work of an earlier attempt, with that of others on top.
            Some(Code::CursorChanged) if open.was_repeated => {
                return self.end(place, Err(Failure::Unknown));
            }
            Some(Code::CursorChanged) => {
                (open.sent, open.stamp) = (None, Some(Stamp::from_details(details)));
                return;
            }
            _ => {}
        }
        // `Timeout` is the answer to a read at the end of the log. After the other two, the caller
        // may prefer a read that is not confirmed.
        let ends_read = matches!(self.open[place].body, Body::Read(_))
            && matches!(
                code,
                Some(Code::Timeout | Code::NoMajority | Code::LeaseExpired)
            );
        // A probe that fences nothing must not hold up the order that frees the space.
        let ends_probe = code == Some(Code::NoSpace)
            && matches!(&self.open[place].body, Body::Tag(it) if it.order.stamp == 0);
        if refusal.retry == Retry::Final || ends_read || ends_probe {
            return self.end(place, Err(Failure::Refused { code, details }));
        }
        let open = &mut self.open[place];
        if refusal.retry != Retry::Elsewhere || open.tries > 0 {
            open.retry_at = now.plus_us(pause_us(refusal, open.tries));
        }
        open.was_repeated |= refusal.retry == Retry::UnknownOutcome && open.may_act();
        open.tries = open.tries.saturating_add(1);
        (open.sent, open.refusal) = (None, (code, details));
    }

    fn send(&mut self, now: Time, place: usize) {
        let shard = self.open[place].shard;
        let mut log = self.hub.routes.log(shard);
        let is_mesh = self.cluster().is_some_and(|it| it.origins.len() > 1);
        log.origin = self.origin.unwrap_or(log.origin);
        let connection = match self.origin {
            // In a mesh, the origin of a log is the node that leads it.
            Some(origin) if is_mesh => self.hub.connection(now, NodeId(origin.0), shard),
            _ => self.hub.leader(now, shard),
        };
        let open = &mut self.open[place];
        if let Body::Cursor(Cursor { timeout_ms, .. })
        | Body::Claim(Claim {
            request: Cursor { timeout_ms, .. },
            ..
        })
        | Body::Tag(Tag { timeout_ms, .. })
        | Body::AppendIf(AppendIf { timeout_ms, .. }) = &mut open.body
        {
            let left_ms = open.deadline.since_us(now) / 1000;
            *timeout_ms = u32::try_from(left_ms).unwrap_or(u32::MAX).max(1);
        }
        let body = match (open.body.clone(), open.stamp) {
            (Body::Cursor(request), Some(stamp)) => CursorIf { stamp, request }.into(),
            (body, _) => body,
        };
        let ask = |to| self.hub.ask(now, to, log, body, open.payload.clone());
        open.sent = connection.map(ask);
    }

    fn pump(&mut self, now: Time) {
        let refusal = self.hub.take_token_refusal();
        let refusal = refusal.or_else(|| self.hub.other_cluster().cloned());
        if self.hub.other_cluster().is_some() {
            // A caller that repeats failed requests must not spin.
            for open in &mut self.open {
                open.deadline = open.deadline.min(now.plus_us(SEARCH_MOST_US));
            }
        } else if refusal.is_some() {
            self.open.iter_mut().for_each(|it| it.deadline = now);
        }
        while let Some(place) = self.open.iter().position(|it| it.deadline <= now) {
            let open = &self.open[place];
            let may_be_in = open.was_repeated || open.may_act();
            let failure = match &open.body {
                Body::Cursor(body) if may_be_in && body.name.is_some() => Failure::Unknown,
                _ if let Some(failure) = &refusal => failure.clone(),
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
        match self.hub.handle(now, event) {
            News::None => {}
            News::Lost(numbers) => lost = numbers,
            News::Answer(number, answer) => match (self.place_of(number), answer) {
                (None, _) => {}
                (Some(place), Answer::Ok(body, payload)) => self.answered(place, body, payload),
                (Some(place), Answer::Refused(refusal)) => self.refused(now, place, &refusal),
            },
        }
        lost.extend(self.hub.tick(now));
        for number in lost {
            if let Some(place) = self.place_of(number) {
                let open = &mut self.open[place];
                open.was_repeated |= open.may_act();
                open.sent = None;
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
        self.hub.cluster()
    }

    fn fatal(&self) -> Option<&Failure> {
        self.hub.fatal.as_ref()
    }

    fn problem(&self) -> &str {
        self.hub.problem()
    }

    fn outgrown(&self) -> Option<&Entry> {
        self.hub.outgrown()
    }

    fn grow(&mut self, now: Time, entry: Entry) {
        self.hub.grow(now, entry);
        self.handle(now, Event::Tick);
    }
}
