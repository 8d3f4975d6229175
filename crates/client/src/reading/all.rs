//! A reader's session for several shards, over shared connections and in bounded memory.
//!
//! Each shard takes *turns*: it fetches one answer, puts its batches into the common queue, and
//! waits behind the other shards. A shard with a backlog gets a turn only if its answer has room. A
//! shard at its end may wait at its node without room, because most such requests bring nothing. If
//! one brings records while the queue is full, they are dropped, and fetched again in turn.
//!
//! An answer costs the same for any number of shards. `shard.rs` reads each of them.

use super::records::RecordBatch;
use super::shard::ShardReader;
use super::{Next, ReaderOptions, Start, hub_for};
use crate::event::{Action, Event, Failure, Session};
use crate::hub::pauses::BACKOFF_MOST_US;
use crate::hub::scope::Scope;
use crate::hub::{Answer, Hub, News};
use millrace_wire::body::MetadataOk;
use millrace_wire::limits::READ_AHEAD_ANSWERS;
use millrace_wire::types::{ConnectionId, Epoch, Offset, ShardId, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A request waits this long for each shard of the stream, so an idle reader sends at most 200 a
/// second.
const WAIT_MS_PER_SHARD: u32 = 5;

/// What [`ReadingAll`] has for the application.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Taken {
    /// The next records of some shard, and the token with which that shard was added.
    Batch(RecordBatch, u64),
    /// Every shard has confirmed its end after the application asked for a batch.
    End,
    /// Reading this shard failed. The others go on, and it is tried again after a pause.
    Failed(ShardId, Failure),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It waits for a turn, in `due`.
    Due,
    /// It has a turn, which began during the call with this number.
    Asking(u64),
    /// It was at its end in such a turn.
    Ended(u64),
    /// It has failed, and pauses.
    Failed,
}

#[derive(Debug)]
struct Slot {
    reader: ShardReader,
    token: u64,
    phase: Phase,
    wake_at: Option<Time>,
    /// The end of the last batch that the application got.
    taken: Option<Offset>,
}

/// See the module. It begins without shards.
#[derive(Debug)]
pub struct ReadingAll {
    hub: Hub,
    options: ReaderOptions,
    is_confirmed: bool,
    slots: BTreeMap<ShardId, Slot>,
    due: VecDeque<ShardId>,
    /// The shards for whose answers room is kept.
    with_room: BTreeSet<ShardId>,
    /// The shards that have a turn, and lack a connection or pause before a retry.
    unsent: BTreeSet<ShardId>,
    /// By correlation id.
    asked: BTreeMap<u64, ShardId>,
    timers: BTreeSet<(Time, ShardId)>,
    ready: VecDeque<RecordBatch>,
    ready_bytes: usize,
    failures: BTreeMap<ShardId, Failure>,
    /// Counts the application's calls.
    call: u64,
    is_wanted: bool,
    /// Shards are still to be added, so there is no end yet.
    expects_more: bool,
}

impl ReadingAll {
    /// As [`super::Reading::new`] or `confirmed`. It ignores the shard and the start of `options`.
    pub fn new(seeds: Vec<String>, options: ReaderOptions, is_confirmed: bool) -> ReadingAll {
        ReadingAll {
            hub: hub_for(seeds, options.at, is_confirmed),
            options,
            is_confirmed,
            slots: BTreeMap::new(),
            due: VecDeque::new(),
            with_room: BTreeSet::new(),
            unsent: BTreeSet::new(),
            asked: BTreeMap::new(),
            timers: BTreeSet::new(),
            ready: VecDeque::new(),
            ready_bytes: 0,
            failures: BTreeMap::new(),
            call: 0,
            is_wanted: false,
            expects_more: false,
        }
    }

    /// Works on these logs instead of the configured shards.
    pub fn within(mut self, scope: Scope) -> Self {
        self.hub.routes.scope = scope;
        self
    }

    /// Reads one more shard, or reads it anew. `cursor` is the epoch of a cursor that stands at
    /// `start`. Call it only when the cluster is known.
    pub fn add(
        &mut self,
        now: Time,
        shard: ShardId,
        start: Start,
        cursor: Option<Epoch>,
        token: u64,
    ) {
        self.remove(now, shard);
        let wait_ms = WAIT_MS_PER_SHARD * self.hub.routes.shards() as u32;
        let options = ReaderOptions {
            shard,
            start,
            wait_ms: wait_ms.max(self.options.wait_ms),
            ..self.options.clone()
        };
        let mut reader = ShardReader::new(options, self.is_confirmed);
        if let (Start::Offset(offset), Some(epoch)) = (start, cursor) {
            reader.resume(offset, epoch);
        }
        let slot = Slot {
            reader,
            token,
            phase: Phase::Due,
            wake_at: None,
            taken: None,
        };
        self.slots.insert(shard, slot);
        self.due.push_back(shard);
        self.give_turns(now);
    }

    /// Stops reading a shard. Returns the end of the last batch that the application got of it.
    pub fn remove(&mut self, now: Time, shard: ShardId) -> Option<Offset> {
        self.slots.get(&shard)?;
        self.end_turn(shard, Phase::Due);
        self.due.retain(|it| *it != shard);
        self.asked.retain(|_, it| *it != shard);
        self.failures.remove(&shard);
        self.ready.retain(|it| it.shard != shard);
        self.ready_bytes = self.ready.iter().map(weight).sum();
        let slot = self.slots.remove(&shard)?;
        self.give_turns(now);
        slot.taken
    }

    /// Says whether shards are still to be added. Until then, no call gets `End`.
    pub fn expect_more(&mut self, expects_more: bool) {
        self.expects_more = expects_more;
    }

    /// Lets the application's next call fail.
    pub fn fail(&mut self, shard: ShardId, failure: Failure) {
        self.failures.insert(shard, failure);
    }

    /// From now on, waits for new records at the end of each log.
    pub fn follow(&mut self, now: Time) {
        self.options.follow = true;
        self.ask_again(now, u64::MAX);
    }

    /// Whether some shard waits at a node that gets no new records.
    pub fn is_cut_off(&self) -> bool {
        self.slots.values().any(|it| it.reader.is_cut_off())
    }

    /// The application wants the next batch.
    pub fn want(&mut self, now: Time) {
        // A cancelled call goes on, or short calls in a loop might never reach the end.
        self.call += u64::from(!self.is_wanted);
        self.is_wanted = true;
        self.give_turns(now);
    }

    /// The result of the call that `want` started, once there is one.
    pub fn take(&mut self, now: Time) -> Option<Taken> {
        // A failure follows the batches of its own shard, but busy shards must not hide it.
        let is_next = |shard: &ShardId| self.ready.iter().all(|it| it.shard != *shard);
        let taken = if let Some(shard) = self.failures.keys().copied().find(is_next) {
            Taken::Failed(shard, self.failures.remove(&shard)?)
        } else if let Some(batch) = self.ready.pop_front() {
            self.ready_bytes -= weight(&batch);
            let slot = self.slot(batch.shard);
            slot.taken = Some(batch.end);
            Taken::Batch(batch, slot.token)
        } else if self.has_ended(now) {
            Taken::End
        } else {
            return None;
        };
        self.is_wanted = false;
        self.give_turns(now);
        Some(taken)
    }

    /// Whether all shards have confirmed their ends during this call. Asks those that did earlier.
    fn has_ended(&mut self, now: Time) -> bool {
        if self.options.follow || self.expects_more || !self.with_room.is_empty() {
            return false;
        }
        self.ask_again(now, self.call);
        self.slots
            .values()
            .all(|it| it.phase == Phase::Ended(self.call))
    }

    /// Queues the shards that ended before this call.
    fn ask_again(&mut self, now: Time, call: u64) {
        for (shard, slot) in &mut self.slots {
            if matches!(slot.phase, Phase::Ended(at) if at < call) {
                slot.phase = Phase::Due;
                self.due.push_back(*shard);
            }
        }
        self.give_turns(now);
    }

    fn slot(&mut self, shard: ShardId) -> &mut Slot {
        self.slots
            .get_mut(&shard)
            .expect("a removed shard is in no queue")
    }

    fn has_room(&self) -> bool {
        let answers = self.ready_bytes / self.options.max_bytes.max(1) as usize;
        answers + self.with_room.len() < READ_AHEAD_ANSWERS
    }

    fn give_turns(&mut self, now: Time) {
        while self.call > 0
            && self.has_room()
            && let Some(shard) = self.due.pop_front()
        {
            self.begin_turn(now, shard, false);
        }
    }

    fn begin_turn(&mut self, now: Time, shard: ShardId, waits: bool) {
        let slot = self
            .slots
            .get_mut(&shard)
            .expect("only its own shards get turns");
        slot.phase = Phase::Asking(self.call);
        slot.reader.wait_at_end(waits);
        slot.reader.want(&mut self.hub, now);
        if !waits {
            self.with_room.insert(shard);
        }
        self.advance(now, shard);
    }

    fn end_turn(&mut self, shard: ShardId, next: Phase) {
        self.slot(shard).phase = next;
        self.with_room.remove(&shard);
        self.unsent.remove(&shard);
        self.set_timer(shard, None);
        if next == Phase::Due {
            self.due.push_back(shard);
        }
    }

    fn set_timer(&mut self, shard: ShardId, at: Option<Time>) {
        if let Some(old) = std::mem::replace(&mut self.slot(shard).wake_at, at) {
            self.timers.remove(&(old, shard));
        }
        self.timers.extend(at.map(|at| (at, shard)));
    }

    /// Collects what a shard's turn has brought, or lets the turn go on.
    fn advance(&mut self, now: Time, shard: ShardId) {
        let slot = self
            .slots
            .get_mut(&shard)
            .expect("only its own shards get turns");
        let Phase::Asking(call) = slot.phase else {
            return;
        };
        let reader = &mut slot.reader;
        let mut outcome = reader.take().or_else(|| {
            reader.pump(&mut self.hub, now);
            reader.take()
        });
        if outcome.is_none() {
            return self.go_on(shard);
        }
        while let Some(Next::Batch(batch)) = outcome {
            self.ready_bytes += weight(&batch);
            self.ready.push_back(batch);
            outcome = reader.take();
        }
        let waits = self.options.follow && reader.is_at_end();
        if let Some(Next::Failed(failure)) = outcome {
            reader.put_off();
            self.failures.insert(shard, failure);
            self.end_turn(shard, Phase::Failed);
            return self.set_timer(shard, Some(now.plus_us(BACKOFF_MOST_US)));
        }
        if outcome.is_none() && !waits {
            return self.end_turn(shard, Phase::Due);
        }
        self.end_turn(shard, Phase::Ended(call));
        if waits {
            self.begin_turn(now, shard, true);
        }
    }

    /// Notes what a turn waits for.
    fn go_on(&mut self, shard: ShardId) {
        let reader = &self.slot(shard).reader;
        let (asked, wake_at) = (reader.asked(), reader.wake_at());
        self.set_timer(shard, wake_at);
        if let Some(number) = asked {
            self.asked.insert(number, shard);
            self.unsent.remove(&shard);
        } else {
            // Shards without a leader must not keep the others from their turns.
            self.with_room.remove(&shard);
            self.unsent.insert(shard);
        }
    }

    fn answer(&mut self, now: Time, number: u64, answer: Answer) {
        let Some(shard) = self.asked.remove(&number) else {
            return;
        };
        let has_room = self.with_room.contains(&shard) || self.has_room();
        let reader = &mut self.slots.get_mut(&shard).expect("it has asked").reader;
        if reader.asked() != Some(number) {
            return;
        }
        if !has_room && matches!(answer, Answer::Ok(..)) {
            reader.put_off();
            return self.end_turn(shard, Phase::Due);
        }
        reader.answer(&mut self.hub, now, number, answer);
        self.advance(now, shard);
    }

    fn lose(&mut self, now: Time, numbers: Vec<u64>) {
        for number in numbers {
            if let Some(shard) = self.asked.remove(&number) {
                self.slot(shard).reader.lose(&[number]);
                self.advance(now, shard);
            }
        }
    }
}

/// The memory that a batch takes in the queue.
fn weight(batch: &RecordBatch) -> usize {
    batch.body.len() + size_of::<RecordBatch>()
}

impl Session for ReadingAll {
    fn handle(&mut self, now: Time, event: Event) {
        let news = self.hub.handle(now, event);
        let may_have_routes = !matches!(news, News::Answer(..));
        match news {
            News::None => {}
            News::Answer(number, answer) => self.answer(now, number, answer),
            News::Lost(numbers) => self.lose(now, numbers),
        }
        let lost = self.hub.tick(now);
        self.lose(now, lost);
        let expired = self.timers.iter().take_while(|(at, _)| *at <= now);
        let mut woken = Vec::from_iter(expired.map(|(_, shard)| *shard));
        if may_have_routes {
            woken.extend(&self.unsent);
        }
        for shard in woken {
            match self.slot(shard) {
                it if it.phase == Phase::Failed && it.wake_at <= Some(now) => {
                    self.end_turn(shard, Phase::Due);
                }
                _ => self.advance(now, shard),
            }
        }
        self.give_turns(now);
    }

    fn receiving(&mut self, now: Time, connection: ConnectionId) {
        self.hub.receiving(now, connection);
        for slot in self.slots.values_mut() {
            slot.reader.receiving(&self.hub, now, connection);
        }
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.hub.poll_action()
    }

    fn poll_timeout(&self) -> Option<Time> {
        let first = self.timers.first().map(|(at, _)| *at);
        first.into_iter().chain(self.hub.deadline()).min()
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
}
