//! The checkers: invariants that every history must satisfy.
//!
//! They are independent of the simulator and of the code under test, and never look inside a node.
//! They take facts (requests, answers, disk contents at that moment, node status) and return a
//! verdict, so a scripted history can test each checker. `verdict.rs` names the verdicts.
//! `log_checks.rs` checks whole logs at the end of a run.

use super::excuses;
use super::facts::{Ack, BatchFacts, BatchId, BlockFacts};
use super::verdict::{Checked, Name, ensure};
use millrace::limits::PRODUCER_BATCHES;
use millrace::types::{Level, ReadLevel};
use millrace::wire::body::CreditLimits;
use millrace::wire::producers::Producer;
use millrace::wire::streams::Tag;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// An append that a client sent.
#[derive(Clone, Copy, Debug)]
pub struct SentAppend {
    /// The connection it went over: appends of one session keep their order.
    pub session: u64,
    /// Digest of the body and the client's half of the header.
    pub digest: u64,
    /// Its records.
    pub record_count: u32,
    /// Whether the client retries it until it is acknowledged. It may then get several acks.
    pub retried: bool,
}

/// What the disks held when an answer was given.
#[derive(Clone, Copy, Debug)]
pub struct Holders {
    /// Whether the answering leader's disk held the block, with the batch at its place.
    pub leader: bool,
    /// Number of nodes, the leader included, whose disks held this block and all before it.
    pub nodes: usize,
    /// Whether another node was already seen to lead in a later epoch.
    pub overtaken: bool,
}

/// The positions that a node reports at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// Number of its process: rises with each restart.
    pub run: u64,
    /// Epoch that it leads or has promised.
    pub epoch: u32,
    /// Committed blocks.
    pub high_watermark: u64,
    /// Durable blocks.
    pub durable_end: u64,
    /// Blocks held.
    pub log_end: u64,
    /// Blocks that this process reports as truncated.
    pub blocks_cut: u64,
}

/// A read's answer.
#[derive(Clone, Debug)]
pub struct ReadAnswer {
    /// The level asked for.
    pub level: ReadLevel,
    /// The offset asked for.
    pub asked: u64,
    /// The batches returned; `None` if the payload did not parse.
    pub batches: Option<Vec<BatchFacts>>,
    /// The reported offset after the last record.
    pub next: u64,
    /// The reported offset after the last committed record.
    pub high_watermark: u64,
}

/// The history observed so far, and the state derived from it.
#[derive(Debug)]
pub struct Checker {
    majority: usize,
    pub(super) sent: BTreeMap<BatchId, SentAppend>,
    pub(super) acked: BTreeMap<BatchId, (Ack, u64)>,
    pub(super) refused: BTreeSet<BatchId>,
    /// Per session: sequence -> acknowledged range of offsets.
    sessions: BTreeMap<u64, BTreeMap<u32, (u64, u64)>>,
    /// The log as committed, by number, from the first block on.
    pub(super) committed: Vec<Rc<BlockFacts>>,
    /// Committed batches with records, by their first offset.
    by_offset: BTreeMap<u64, BatchFacts>,
    /// (epoch, block) -> header CRC and digest, as first written anywhere.
    written: BTreeMap<(u32, u64), (u32, u64)>,
    marks: BTreeMap<usize, Marks>,
    /// Nodes whose durable end moved back. Each must report a truncation before it advances.
    cutting: BTreeMap<usize, Marks>,
    /// The observed leader of each epoch.
    leaders: BTreeMap<u32, usize>,
    /// Incremented when the leader changes or loses its history. Either may lose batches
    /// acknowledged earlier at `leader`.
    history_losses: u64,
    /// Offset after the last record acknowledged at `quorum`.
    quorum_end: u64,
}

impl Checker {
    /// A checker for a set of `members` nodes.
    pub fn new(members: usize) -> Checker {
        Checker {
            majority: members / 2 + 1,
            sent: BTreeMap::new(),
            acked: BTreeMap::new(),
            refused: BTreeSet::new(),
            sessions: BTreeMap::new(),
            committed: Vec::new(),
            by_offset: BTreeMap::new(),
            written: BTreeMap::new(),
            marks: BTreeMap::new(),
            cutting: BTreeMap::new(),
            leaders: BTreeMap::new(),
            history_losses: 0,
            quorum_end: 0,
        }
    }

    /// A checker for another branch of this log. It knows only what the clients have sent.
    pub fn fork(&self) -> Checker {
        Checker {
            majority: self.majority,
            sent: self.sent.clone(),
            refused: self.refused.clone(),
            ..Checker::new(0)
        }
    }

    /// The committed blocks with an append that was acknowledged at `quorum`.
    pub fn quorum_blocks(&self) -> impl Iterator<Item = &BlockFacts> {
        let acks = self.acked.values().map(|(ack, _)| ack);
        let acks = acks.filter(|ack| ack.level == Level::Quorum);
        acks.filter_map(|ack| self.committed_block(ack.block))
    }

    /// Number of the first block not known to be committed.
    pub fn committed_end(&self) -> u64 {
        self.committed.len() as u64
    }

    /// Offset after the last committed record.
    pub fn committed_offset(&self) -> u64 {
        self.committed.last().map_or(0, |block| block.end_offset)
    }

    /// A committed block, whether it is still in the logs or not.
    pub fn committed_block(&self, block: u64) -> Option<&BlockFacts> {
        self.committed.get(block as usize).map(Rc::as_ref)
    }

    /// Offset after the last record acknowledged at any level.
    pub fn acked_end(&self) -> u64 {
        let end = |(id, (ack, _)): (&BatchId, &(Ack, u64))| {
            ack.base_offset + u64::from(self.sent[id].record_count)
        };
        self.acked.iter().map(end).max().unwrap_or(0)
    }

    /// The same at `quorum`. A confirmed read that arrives now must see that far.
    pub fn quorum_end(&self) -> u64 {
        self.quorum_end
    }

    /// Appends acknowledged at this level.
    pub fn acked_count(&self, level: Level) -> u64 {
        self.acked
            .values()
            .filter(|(ack, _)| ack.level == level)
            .count() as u64
    }

    /// A client sends an append.
    pub fn append_sent(&mut self, id: BatchId, append: SentAppend) {
        let before = self.sent.insert(id, append);
        assert!(before.is_none(), "clients never send an append again");
    }

    /// Whether an append is retried until it is acknowledged.
    pub fn is_retried(&self, id: BatchId) -> bool {
        self.sent[&id].retried
    }

    /// Records a definite refusal: the append must never appear in the log.
    pub fn append_refused(&mut self, id: BatchId) {
        self.refused.insert(id);
    }

    /// Forgets what a node reported, because its disk was replaced by a blank one.
    pub fn history_lost(&mut self, node: usize) {
        self.marks.remove(&node);
    }

    /// Forgets each written block for which `held(epoch, block)` is false.
    pub fn forget_written(&mut self, held: impl Fn(u32, u64) -> bool) {
        self.written
            .retain(|(epoch, block), _| held(*epoch, *block));
    }

    /// Checks a claim, by a follower or its leader, that the follower has the leader's log up to
    /// and including block `facts`.
    pub fn matched(&self, node: usize, facts: &BlockFacts, holds: bool) -> Checked {
        ensure(holds, Name::AckedBeforeDurable, || {
            format!(
                "node {node} counts as holding block {} of epoch {}, it does not",
                facts.block, facts.epoch
            )
        })
    }

    /// The highest epoch that a node has promised or led, as far as it was seen.
    pub fn epoch_of(&self, node: usize) -> u32 {
        self.marks.get(&node).map_or(0, |marks| marks.epoch)
    }

    /// Checks that a node does not use an epoch below the one it has promised.
    pub fn epoch_said(&self, node: usize, epoch: u32) -> Checked {
        let promised = self.epoch_of(node);
        ensure(epoch >= promised, Name::WatermarkWentBack, || {
            format!("node {node} acknowledges in epoch {epoch} and has promised {promised}")
        })
    }

    /// The leader's disk was replaced by a blank one.
    pub fn leader_lost_history(&mut self) {
        self.history_losses += 1;
    }

    /// Records the leader of an epoch, and checks that the epoch has no other leader.
    pub fn leader_seen(&mut self, node: usize, epoch: u32) -> Checked {
        let last = self.newest_leader();
        let first = *self.leaders.entry(epoch).or_insert(node);
        if excuses::OTHER_LEADER.covers(self.newest_leader() != last && last.is_some()) {
            self.history_losses += 1;
        }
        ensure(first == node, Name::TwoLeaders, || {
            format!("nodes {first} and {node} both lead in epoch {epoch}")
        })
    }

    /// Records a leader that took over without dropping a record.
    pub fn primary_switched(&mut self, node: usize, epoch: u32) {
        self.leaders.entry(epoch).or_insert(node);
    }

    /// The node that led in the highest epoch seen.
    pub fn newest_leader(&self) -> Option<usize> {
        self.leaders.last_key_value().map(|(_, node)| *node)
    }

    /// The same among these nodes.
    pub fn newest_leader_among(&self, nodes: &std::ops::Range<usize>) -> Option<usize> {
        self.leaders
            .values()
            .copied()
            .rfind(|it| nodes.contains(it))
    }

    /// The number of epochs with an observed leader, and the number of leader changes.
    pub fn elections(&self) -> [u64; 2] {
        let nodes: Vec<usize> = self.leaders.values().copied().collect();
        let changes = nodes.windows(2).filter(|pair| pair[0] != pair[1]);
        [nodes.len() as u64, changes.count() as u64]
    }

    /// Whether this node was the next to lead after this epoch.
    pub fn led_next(&self, epoch: u32, node: usize) -> bool {
        let next = self.leaders.range(epoch + 1..).next();
        next.is_some_and(|(_, leader)| *leader == node)
    }

    /// The node that led in this epoch, if one was seen to.
    pub fn leader_of(&self, epoch: u32) -> Option<usize> {
        self.leaders.get(&epoch).copied()
    }

    /// Whether a later epoch has had a leader.
    pub fn is_overtaken(&self, epoch: u32) -> bool {
        self.leaders.range(epoch + 1..).next().is_some()
    }

    /// A node acknowledges an append. `holders` is what the disks hold at this very moment.
    pub fn append_acked(&mut self, id: BatchId, ack: Ack, holders: Holders) -> Checked {
        let sent = self.sent[&id];
        let name = Name::AckedBeforeDurable;
        ensure(ack.level == Level::Local || holders.leader, name, || {
            format!("{id:?} {ack:?}: the leader's own disk does not hold it")
        })?;
        let enough = ack.level != Level::Quorum || holders.nodes >= self.majority;
        ensure(enough, name, || {
            format!("{id:?} {ack:?}: durable on {} node(s) only", holders.nodes)
        })?;
        self.note_ack(id, ack, holders.overtaken)?;
        let range = (
            ack.base_offset,
            ack.base_offset + u64::from(sent.record_count),
        );
        if ack.level == Level::Quorum {
            self.quorum_end = self.quorum_end.max(range.1);
        }
        let gone = self.overlapping(id, range);
        let session = self.sessions.entry(sent.session).or_default();
        gone.iter().for_each(|sequence| {
            session.remove(sequence);
        });
        let earlier = session.range(..id.sequence).next_back();
        let later = session.range(id.sequence + 1..).next();
        let ordered = earlier.is_none_or(|(_, (_, end))| *end <= range.0)
            && later.is_none_or(|(_, (start, _))| range.1 <= *start);
        ensure(ordered, Name::Reordered, || {
            format!("{id:?} at {range:?}, its neighbours {earlier:?} and {later:?}")
        })?;
        session.insert(id.sequence, range);
        Ok(())
    }

    /// Sequences of the session's batches that conflict with `range` and may legally be lost.
    /// The session is in order, so they lie next to this batch.
    fn overlapping(&self, id: BatchId, range: (u64, u64)) -> Vec<u32> {
        let sent = self.sent[&id];
        let Some(session) = self.sessions.get(&sent.session) else {
            return Vec::new();
        };
        let before = session.range(..id.sequence).rev();
        let before = before.take_while(|(_, (_, end))| *end > range.0);
        let behind = session.range(id.sequence + 1..);
        let behind = behind.take_while(|(_, (start, _))| *start < range.1);
        let gone = before.chain(behind).filter(|(sequence, _)| {
            let sequence = **sequence;
            let (ack, losses) = self.acked[&BatchId { sequence, ..id }];
            self.may_be_gone(ack.level, losses)
        });
        gone.map(|(sequence, _)| *sequence).collect()
    }

    /// Whether an ack at `level` may be void, given that `losses` came before it.
    pub(super) fn may_be_gone(&self, level: Level, losses: u64) -> bool {
        excuses::LOCAL_ACK.covers(level == Level::Local)
            || level == Level::Leader && self.history_losses > losses
    }

    /// Whether this very batch is committed.
    pub fn is_committed(&self, batch: &BatchFacts) -> bool {
        self.by_offset.get(&batch.base_offset) == Some(batch)
    }

    /// Records an ack. A repeated ack must name the same position, unless the level of the first
    /// ack allowed the batch to be lost.
    fn note_ack(&mut self, id: BatchId, ack: Ack, overtaken: bool) -> Checked {
        let sent = self.sent[&id];
        // A batch that a stale leader acks at `leader` may already be lost.
        let losses = self.history_losses.saturating_sub(u64::from(overtaken));
        let before = self.acked.insert(id, (ack, losses));
        let Some((first, losses)) = before else {
            return Ok(());
        };
        let same = (first.base_offset, first.block) == (ack.base_offset, ack.block);
        let may_be_gone = self.may_be_gone(first.level, losses);
        ensure(
            sent.retried && (same || may_be_gone),
            Name::AckedTwice,
            || format!("{id:?} was answered twice: {before:?}, then {ack:?}"),
        )?;
        if !same {
            // The first copy was lost, and so were the session's later batches.
            let session = self.sessions.entry(sent.session).or_default();
            session.split_off(&id.sequence);
        } else if first.level > ack.level {
            self.acked.insert(id, (first, losses));
        }
        Ok(())
    }

    /// Checks that every batch in a reader's copy matches the committed log.
    pub fn copy_is_committed(&self, client: u32, copy: &[BatchFacts]) -> Checked {
        let other = copy
            .iter()
            .find(|batch| self.by_offset.get(&batch.base_offset) != Some(batch));
        ensure(other.is_none(), Name::ReadWrong, || {
            let there = other.and_then(|batch| self.by_offset.get(&batch.base_offset));
            format!("client {client} was never told that {other:?} is gone; there is {there:?}")
        })
    }

    /// Checks an idle node's producer table against the committed log from this offset on.
    pub fn producers_known(&self, node: usize, said: &[Producer], from: u64) -> Checked {
        let mut known: BTreeMap<u64, (u16, VecDeque<(u32, u64)>)> = BTreeMap::new();
        // A log forgets its producers with their stream.
        let (mut stream, mut stream_start) = (Tag::default().id(), 0);
        for block in &self.committed {
            if let Some(tag) = block.tag
                && tag.id() != stream
            {
                (stream, stream_start) = (tag.id(), block.base_offset);
            }
        }
        for (_, batch) in self.by_offset.range(stream_start.max(from)..) {
            let Some((id, epoch, sequence)) = batch.producer else {
                continue;
            };
            let (last_epoch, batches) = known.entry(id).or_default();
            if *last_epoch != epoch {
                batches.clear();
            }
            *last_epoch = epoch;
            batches.push_back((sequence, batch.base_offset));
            if batches.len() > PRODUCER_BATCHES {
                batches.pop_front();
            }
        }
        let said = said.iter().map(|producer| {
            let batches = producer.batches.iter();
            let batches = batches.map(|batch| (batch.base_sequence, batch.base_offset.0));
            (producer.id, (producer.epoch, batches.collect()))
        });
        let said: BTreeMap<u64, (u16, VecDeque<(u32, u64)>)> = said.collect();
        ensure(said == known, Name::ProducersDiffer, || {
            format!("node {node} knows {said:?}, the committed log has {known:?}")
        })
    }

    /// Checks the end that a node reports to its leader (`said_end`) against `disk_end`, where the
    /// chain of the leader's blocks ends on its disk.
    pub fn position_said(&self, node: usize, said_end: u64, disk_end: u64) -> Checked {
        ensure(said_end <= disk_end, Name::AckedBeforeDurable, || {
            format!("node {node} says it holds all below {said_end}, its disk does to {disk_end}")
        })
    }

    /// Records a durable block. Blocks with the same epoch and number must be identical everywhere.
    pub fn block_written(&mut self, node: usize, facts: &BlockFacts) -> Checked {
        let key = (facts.epoch, facts.block);
        let mine = (facts.header_crc, facts.digest);
        let first = *self.written.entry(key).or_insert(mine);
        ensure(first == mine && facts.sound, Name::BytesDiffer, || {
            format!(
                "node {node} wrote block {} of epoch {}: {mine:x?} where {first:x?} was first, \
                 sound: {}",
                facts.block, facts.epoch, facts.sound
            )
        })
    }

    /// A node says that `facts` is committed; `nodes` disks hold it and all before it.
    pub fn committed_seen(&mut self, node: usize, facts: &Rc<BlockFacts>, nodes: usize) -> Checked {
        if let Some(known) = self.committed.get(facts.block as usize) {
            return ensure(known == facts, Name::CommittedChanged, || {
                format!(
                    "block {} was {known:?}, node {node} has {facts:?}",
                    facts.block
                )
            });
        }
        ensure(
            facts.block == self.committed_end(),
            Name::WatermarkWentBack,
            || {
                format!(
                    "node {node} counts block {} as committed, the last one known is below {}",
                    facts.block,
                    self.committed_end()
                )
            },
        )?;
        ensure(nodes >= self.majority, Name::WatermarkWentBack, || {
            format!(
                "node {node} counts block {} as committed, {nodes} disk(s) hold it",
                facts.block
            )
        })?;
        let chained = facts.block == 0
            || self.committed.last().map(|last| last.header_crc) == Some(facts.prev_header_crc);
        ensure(chained, Name::CommittedChanged, || {
            format!(
                "block {} does not follow the committed one before it",
                facts.block
            )
        })?;
        for batch in facts.batches.iter().filter(|batch| batch.record_count > 0) {
            self.by_offset.insert(batch.base_offset, batch.clone());
        }
        self.committed.push(Rc::clone(facts));
        Ok(())
    }

    /// Records the positions of a node with known damage, without comparing them to earlier ones.
    pub fn marks_beside_damage(&mut self, node: usize, marks: Marks) {
        self.marks.insert(node, marks);
        self.cutting.remove(&node);
    }

    /// A node's positions. `disk_end` is where the chain of blocks on its disk ends.
    pub fn marks_seen(&mut self, node: usize, marks: Marks, disk_end: u64) -> Checked {
        let name = Name::WatermarkWentBack;
        let before = self.marks.insert(node, marks);
        let ordered =
            marks.high_watermark <= marks.durable_end && marks.durable_end <= marks.log_end;
        ensure(ordered, name, || {
            format!("node {node}: not high watermark <= durable end <= log end: {marks:?}")
        })?;
        ensure(
            marks.durable_end <= disk_end,
            Name::AckedBeforeDurable,
            || format!("node {node}: {marks:?}, its disk holds blocks up to {disk_end}"),
        )?;
        let promised = before.map_or(0, |before| before.epoch);
        ensure(marks.epoch >= promised, name, || {
            format!("node {node}: epoch {promised} -> {}", marks.epoch)
        })?;
        let Some(before) = before.filter(|before| before.run == marks.run) else {
            return ensure(marks.durable_end == disk_end, name, || {
                format!("node {node} recovered {marks:?} where its disk has all to {disk_end}")
            });
        };
        if marks.durable_end < before.durable_end {
            self.cutting.entry(node).or_insert(before);
        }
        let cutting = self.cutting.get(&node).copied();
        let cutting = cutting.filter(|before| before.run == marks.run);
        let counted = cutting.is_none_or(|before| marks.blocks_cut > before.blocks_cut);
        ensure(
            counted || marks.durable_end <= before.durable_end,
            name,
            || format!("node {node}: durable end {cutting:?} -> {marks:?} without a cut"),
        )?;
        if counted {
            self.cutting.remove(&node);
        }
        ensure(marks.high_watermark >= before.high_watermark, name, || {
            format!("node {node}: high watermark {before:?} -> {marks:?}")
        })
    }

    /// Checks `offset`, the answer to a search for the first batch at or after `timestamp`.
    /// `bounds` has two offsets: the node's log start when it answered, and its committed end when
    /// it was asked.
    pub fn found(&self, timestamp: u64, offset: u64, bounds: (u64, u64)) -> Checked {
        let late = |batch: &BatchFacts| batch.max_timestamp >= timestamp;
        let there = self.by_offset.get(&offset).is_some_and(late);
        // The search may miss batches committed after the request.
        let end = offset.min(bounds.1);
        let mut before = self.by_offset.range(bounds.0.min(end)..end);
        let passed = before.find(|(_, batch)| late(batch));
        ensure(passed.is_none(), Name::ReadWrong, || {
            format!("a search for time {timestamp} found offset {offset} and passed {passed:?}")
        })?;
        ensure(there || offset >= bounds.1, Name::ReadWrong, || {
            format!("a search for time {timestamp} found offset {offset}, where none is as late")
        })
    }

    /// Checks the answer to a read. `node_committed` is that node's committed end offset. All
    /// blocks below it must already have been passed to `committed_seen`.
    pub fn read_answered(&self, answer: &ReadAnswer, node_committed: u64) -> Checked {
        let wrong = |why: &str| ensure(false, Name::ReadWrong, || format!("{why}: {answer:?}"));
        let Some(batches) = &answer.batches else {
            return wrong("bytes that are no batches");
        };
        if answer.high_watermark > self.committed_offset() {
            return wrong("its high watermark is above what is committed");
        }
        if answer.level == ReadLevel::Committed && answer.next > self.committed_offset() {
            return wrong("a committed read above the high watermark");
        }
        if answer.level == ReadLevel::Committed && answer.next > node_committed {
            return wrong("a committed read above the node's own high watermark");
        }
        let mut at = None;
        for batch in batches {
            if at.is_some_and(|at| at != batch.base_offset) {
                return wrong("batches that do not follow one another");
            }
            let first = at.is_none() && batch.record_count > 0;
            if first && !(batch.base_offset..batch.end_offset()).contains(&answer.asked) {
                return wrong("the first batch does not hold the offset asked for");
            }
            if batch.id.is_some() && self.sent_as(batch).is_none() {
                return wrong("a batch that nobody sent");
            }
            let committed = batch.end_offset() <= node_committed.min(self.committed_offset());
            let same = self.by_offset.get(&batch.base_offset) == Some(batch);
            if committed && batch.record_count > 0 && !same {
                return wrong("another batch than the committed one");
            }
            at = Some(batch.end_offset());
        }
        if at.is_some_and(|at| at != answer.next) {
            return wrong("it ends elsewhere than it says");
        }
        Ok(())
    }

    /// The id of the append that produced `batch`, if the bytes match what was sent.
    pub(super) fn sent_as(&self, batch: &BatchFacts) -> Option<BatchId> {
        let id = batch.id?;
        let sent = self.sent.get(&id)?;
        let same = sent.digest == batch.digest && sent.record_count == batch.record_count;
        same.then_some(id)
    }
}

/// Checks that both ends of an idle connection agree on the totals sent and granted.
pub fn books_agree(
    link: &str,
    sender: (CreditLimits, CreditLimits),
    receiver: (CreditLimits, CreditLimits),
) -> Checked {
    ensure(sender == receiver, Name::CreditLeak, || {
        format!("{link}: sent and granted are {sender:?}, the other end says {receiver:?}")
    })
}

/// Checks an idle link's credit against the expected values.
pub fn credit_at_rest(link: &str, records: (u64, u64), bytes: (u64, u64)) -> Checked {
    let same = records.0 == records.1 && bytes.0 == bytes.1;
    ensure(same, Name::CreditLeak, || {
        format!(
            "{link}: at rest the credit is {} records, {} bytes; granted were {} and {}",
            records.0, bytes.0, records.1, bytes.1
        )
    })
}

/// Checks a node's buffer memory against the bound derived from its settings.
pub fn memory_held(node: usize, held: usize, bound: usize, when: &str) -> Checked {
    ensure(held <= bound, Name::MemoryUnbounded, || {
        format!("node {node} holds {held} bytes of buffers {when}, at most {bound} add up")
    })
}

/// Checks that a deadline in virtual time was met.
pub fn done_in_time(done: bool, what: impl FnOnce() -> String) -> Checked {
    ensure(done, Name::Stuck, what)
}
