//! Owns all fetched records, and knows what the application was given.
//!
//! Each shard has a queue and three offsets: *given* to the application, *done* by it, and
//! *committed*. Every read call takes its records from here as it returns, so a shard that is
//! stopped or removed yields nothing more. The shards are served in turns.

use super::begin::{Bookmark, Mark, Place};
use super::records::{RecordBatch, Records};
use millrace_wire::faults::{self, Fault};
use millrace_wire::record::Record;
use millrace_wire::types::{Epoch, Offset, ShardId};
use std::collections::VecDeque;

/// One shard of the reader.
#[derive(Debug)]
pub(crate) struct Held {
    /// Each batch with the memory that it keeps until its last record is gone.
    queue: VecDeque<(RecordBatch, usize)>,
    holder: u64,
    given: Option<Mark>,
    /// Only while it is above `committed`.
    done: Option<Mark>,
    committed: Offset,
    /// Where a rewind leads: the last seek, or what was done or committed since.
    back: Place,
    /// The application has got records since the last seek.
    has_given: bool,
    /// The first fetched offset of each epoch.
    epochs: Vec<(Offset, Epoch)>,
}

impl Held {
    pub fn holder(&self) -> u64 {
        self.holder
    }

    pub fn given(&self) -> Option<Mark> {
        self.given
    }

    pub fn committed(&self) -> Offset {
        self.committed
    }

    /// What is done and not yet committed.
    pub fn done(&self) -> Option<Mark> {
        self.done
    }

    /// What is given or done, and not yet committed.
    pub fn uncommitted(&self) -> Option<Mark> {
        self.given.max(self.done).filter(|it| it.0 > self.committed)
    }

    pub fn back(&self) -> Place {
        self.back
    }

    /// Where the application's next record is.
    pub fn next(&self) -> Place {
        match self.given {
            Some(mark) if self.has_given => Place::Reached(mark),
            _ => self.back,
        }
    }

    /// The mark after a record, if the application has got that far.
    pub fn mark_after(&self, record: Offset) -> Option<Mark> {
        if record >= self.given.max(self.done).map_or(self.committed, |it| it.0) {
            return None;
        }
        let epoch = self.epochs.iter().rfind(|(first, _)| *first <= record);
        Some((Offset(record.0 + 1), epoch.map_or(Epoch(0), |it| it.1)))
    }

    /// The shard's cursor stands here.
    pub fn open_at(&mut self, cursor: Mark) {
        self.given = Some(cursor);
        self.committed = cursor.0;
    }

    /// The application has got the records below this mark, or skips them.
    #[inline]
    pub fn give_to(&mut self, mark: Mark) {
        self.given = Some(mark);
        self.has_given = true;
    }

    /// The records that are not done no longer count as given.
    pub fn take_back(&mut self) {
        self.given = None;
    }

    pub fn note_done(&mut self, mut mark: Mark) {
        let given = self.given.max(self.done).unwrap_or_default().0;
        assert!(
            mark.0 <= given.max(self.committed),
            "only given records can be done"
        );
        if faults::active(Fault::DonePassesGiven) {
            mark = self.queue.back().map_or(mark, |(it, _)| (it.end, it.epoch));
        }
        if mark.0 > self.committed {
            self.done = self.done.max(Some(mark));
        }
        self.pass(mark);
    }

    pub fn note_committed(&mut self, offset: Offset) {
        self.committed = self.committed.max(offset);
        self.done.take_if(|it| it.0 <= offset);
    }

    /// The log will not take what is done.
    pub fn forget_done(&mut self) {
        self.done = None;
    }

    /// No rewind leads below this mark.
    pub fn pass(&mut self, mark: Mark) {
        let is_given = self.has_given && self.given.is_some_and(|it| mark.0 <= it.0);
        if is_given && self.back.mark().is_none_or(|back| back.0 < mark.0) {
            self.back = Place::Reached(mark);
        }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// By shard.
    shards: Vec<Option<Box<Held>>>,
    /// The shards whose queue has records.
    turns: VecDeque<ShardId>,
    bytes: usize,
}

impl Delivery {
    pub fn add(&mut self, shard: ShardId, place: Place, holder: u64) {
        let index = usize::from(shard.0);
        self.shards
            .resize_with(self.shards.len().max(index + 1), || None);
        assert!(self.shards[index].is_none(), "a shard is held once");
        self.shards[index] = Some(Box::new(Held {
            queue: VecDeque::new(),
            holder,
            given: None,
            done: None,
            committed: Offset(0),
            back: place,
            has_given: false,
            epochs: Vec::new(),
        }));
    }

    pub fn remove(&mut self, shard: ShardId) -> Option<Box<Held>> {
        self.clear(shard);
        self.shards.get_mut(usize::from(shard.0))?.take()
    }

    pub fn get(&self, shard: ShardId) -> Option<&Held> {
        self.shards.get(usize::from(shard.0))?.as_deref()
    }

    #[inline]
    pub fn get_mut(&mut self, shard: ShardId) -> Option<&mut Held> {
        self.shards.get_mut(usize::from(shard.0))?.as_deref_mut()
    }

    pub fn iter(&self) -> impl Iterator<Item = (ShardId, &Held)> {
        let all = self.shards.iter().enumerate();
        all.filter_map(|(shard, held)| Some((ShardId(shard as u16), held.as_deref()?)))
    }

    /// Drops a shard's fetched records.
    pub fn clear(&mut self, shard: ShardId) {
        if let Some(held) = self.get_mut(shard) {
            let queue = std::mem::take(&mut held.queue);
            self.bytes -= queue.iter().map(|(_, bytes)| bytes).sum::<usize>();
            self.turns.retain(|it| *it != shard);
        }
    }

    /// The shard's next records come from this place.
    pub fn seek(&mut self, shard: ShardId, place: Place) {
        self.clear(shard);
        let held = self.get_mut(shard).expect("only a held shard is read");
        held.back = place;
        held.has_given = false;
    }

    /// Queues an answer's batches. A quiet shard does not wait behind the backlog of the others.
    pub fn push(&mut self, shard: ShardId, batches: Vec<RecordBatch>, is_quiet: bool) {
        let held = self.get_mut(shard).expect("only a held shard is read");
        let (is_new, mut added) = (held.queue.is_empty() && !batches.is_empty(), 0);
        for batch in batches {
            let end = held.queue.back().map(|(it, _)| it.end);
            assert!(
                end.is_none_or(|end| end == batch.first),
                "a queue has no gap"
            );
            while held.epochs.pop_if(|it| it.0 >= batch.first).is_some() {}
            if held.epochs.last().is_none_or(|it| it.1 != batch.epoch) {
                held.epochs.push((batch.first, batch.epoch));
            }
            let bytes = batch.body.len() + size_of::<RecordBatch>();
            added += bytes;
            held.queue.push_back((batch, bytes));
        }
        self.bytes += added;
        if is_new && is_quiet {
            self.turns.push_front(shard);
        } else if is_new {
            self.turns.push_back(shard);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// The unpacked size of all queues.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn batches_of(&self, shard: ShardId) -> usize {
        self.get(shard).map_or(0, |it| it.queue.len())
    }

    /// Gives the next record, unless it ends its batch. So it frees no memory, and ends no turn.
    #[inline(always)]
    pub fn give_inner_record<V>(
        &mut self,
        convert: impl FnOnce(&RecordBatch, Offset, Record<'_>) -> V,
    ) -> Option<V> {
        let held = self.get_mut(*self.turns.front()?)?;
        let (batch, _) = held.queue.front_mut()?;
        let next = Offset(batch.first.0 + 1);
        if next >= batch.end {
            return None;
        }
        held.given = Some((next, batch.epoch));
        held.has_given = true;
        batch.pop(convert)
    }

    /// Gives the next batch, or its first records.
    pub fn give_batch(&mut self, max_records: u64) -> Option<RecordBatch> {
        let shard = self.turns.pop_front()?;
        let held = self.get_mut(shard).expect("only a held shard has a turn");
        let (first, _) = held
            .queue
            .front_mut()
            .expect("a shard with a turn has records");
        let batch_end = first.end;
        let (batch, freed) = match first.split_front(max_records) {
            Some(part) => (part, 0),
            None => held.queue.pop_front()?,
        };
        let end = if faults::active(Fault::BatchCountsAsGiven) {
            batch_end
        } else {
            batch.end
        };
        held.give_to((end, batch.epoch));
        if !held.queue.is_empty() {
            self.turns.push_back(shard);
        } else if held.queue.capacity() > 64 {
            held.queue = VecDeque::new();
        }
        self.bytes -= freed;
        Some(batch)
    }

    /// Gives what has arrived, with an equal part for each shard. The first batch may be larger
    /// than `max_bytes`.
    pub fn give_list(&mut self, max_records: u64, max_bytes: usize) -> Records {
        let (mut list, mut bytes) = (Records::default(), 0);
        let part = max_records.div_ceil(self.turns.len().max(1) as u64);
        while let Some(next) = self
            .turns
            .front()
            .and_then(|it| self.get(*it)?.queue.front())
        {
            let (left, (next, _)) = (max_records - list.len() as u64, next);
            let records = next.end.0 - next.first.0;
            let wanted = part.min(left).min(records);
            bytes += (next.body.len() as u64 * wanted / records) as usize;
            if left == 0 || bytes > max_bytes && !list.is_empty() {
                break;
            }
            list.push(self.give_batch(wanted).expect("a shard has a turn"));
        }
        list
    }

    pub fn note_all_done(&mut self) {
        for held in self.shards.iter_mut().flatten() {
            if let Some(mark) = held.given {
                held.note_done(mark);
            }
        }
    }

    /// Where the application goes on. If omitted shards differ, their earliest start counts.
    pub fn bookmark(&self) -> Bookmark {
        let (mut bookmark, mut times) = (Bookmark::default(), Vec::new());
        for (shard, held) in self.iter() {
            match held.next() {
                Place::Named(mark) | Place::Reached(mark) => {
                    _ = bookmark.shards.insert(shard, mark)
                }
                Place::Time(time_us) => times.push(Some(time_us)),
                Place::First | Place::Last(_) => times.push(None),
            }
        }
        bookmark.time_us = times.into_iter().min().flatten();
        bookmark
    }
}
