//! Owns all fetched records, and knows what the application was given.
//!
//! Each shard has a queue and three offsets: *given* to the application, *done* by it, and
//! *committed*. Every read call takes its records from here as it returns, so a shard that is
//! stopped or removed yields nothing more. The shards are served in turns.
//!
//! An application may also report single records. *Done* then stops at the first unhandled record,
//! and the handled records beyond it are not given again.
//!
//! Hidden batches and cleaned records leave *gaps* in the offsets. A gap is given with the record
//! after it. One after the last record is given with that record, and is done when that record is.

use super::begin::{Bookmark, Mark, Place};
use super::handled::Handled;
use super::records::{RecordBatch, Records};
use millrace_wire::faults::{self, Fault};
use millrace_wire::record::Record;
use millrace_wire::types::{Epoch, Offset, ShardId};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// The gaps that are remembered for an application that has not reported a single record yet. It
/// may begin with any record of its last lists.
const UNREPORTED_GAPS: usize = 1 << 18;

/// What one answer has brought.
#[derive(Debug)]
pub(crate) struct Fetched {
    /// The offset that was asked for.
    pub from: Offset,
    pub batches: Vec<RecordBatch>,
    /// Where the read goes on; none while it looks for a time.
    pub end: Option<Mark>,
}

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
    /// The offset of `back`, also if that is a time or the log's start.
    first_open: Offset,
    handled: Handled,
    /// The gap after the last fetched record: its start, and its end.
    fetched_gap: Option<(Offset, Mark)>,
    /// The same once it is given, until it is done.
    given_gap: Option<(Offset, Mark)>,
    /// The application has reported a single record.
    reports_each: bool,
    /// The end of the records that were given since the last seek, and then taken back.
    taken_back_end: Offset,
    /// The same since the shard was added.
    ever_given_end: Offset,
    /// When it was first served since its last progress, by `Delivery::clock`.
    served_at: Option<u64>,
    /// When a rewind last blamed it, unless it has made progress since.
    blamed_at: Option<u64>,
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
        Some((Offset(record.0 + 1), self.epoch_of(record)))
    }

    fn epoch_of(&self, record: Offset) -> Epoch {
        let epoch = self.epochs.iter().rfind(|(first, _)| *first <= record);
        epoch.map_or(Epoch(0), |it| it.1)
    }

    fn given_end(&self) -> Offset {
        self.given.unwrap_or_default().0
    }

    /// The end of all records that the application has ever got.
    pub fn ever_given_end(&self) -> Offset {
        self.ever_given_end
            .max(self.given_end())
            .max(self.committed)
    }

    /// Whether it has made no progress since a rewind blamed it.
    pub fn is_blamed(&self) -> bool {
        self.blamed_at.is_some()
    }

    /// The first record that is neither done nor handled.
    pub fn first_open(&self) -> Offset {
        self.first_open
    }

    /// How far an application that reports single records has got beyond that one.
    pub fn lead(&self) -> u64 {
        if !self.reports_each || !self.has_given {
            return 0;
        }
        self.given_end().0.saturating_sub(self.first_open.0)
    }

    /// Notes one record. It does not count if a seek has intervened.
    pub fn note_handled(&mut self, record: Offset) {
        self.reports_each = true;
        let given_end = if self.has_given {
            self.given_end()
        } else {
            Offset(0)
        };
        if (self.first_open..given_end.max(self.taken_back_end)).contains(&record) {
            let covers_earlier = faults::active(Fault::HandledCoversEarlier);
            let start = if covers_earlier {
                self.first_open
            } else {
                record
            };
            self.handled.insert(start..Offset(record.0 + 1));
        }
    }

    /// Lets the handled records up to the first unhandled one be done. Returns their end if it
    /// lies beyond the application's next record, because a handler has ended after a rewind.
    pub fn pass_handled(&mut self) -> Option<Mark> {
        let end = self.handled.skip(self.first_open);
        if !self.reports_each || end == self.first_open {
            return None;
        }
        let epoch = self.epoch_of(Offset(end.0 - 1));
        let is_ahead = !self.has_given || self.given_end() < end;
        if is_ahead {
            self.give_to((end, epoch));
        }
        self.note_done((end, epoch));
        is_ahead.then_some((end, epoch))
    }

    /// The application skips these records, which retention has removed.
    pub fn miss(&mut self, records: Range<Offset>) {
        if !self.has_given {
            self.first_open = records.start;
        }
        // A commit after them must not name the epoch of an older record.
        self.epochs.retain(|it| it.0 < records.start);
        self.epochs.push((records.start, Epoch(0)));
        self.give_to((records.end, Epoch(0)));
        self.handled.insert(records);
    }

    /// Keeps the epochs of later records, unless the log has replaced those records.
    /// The gap before these offsets begins at `from`.
    fn note_epoch(&mut self, from: Offset, Range { start, end }: Range<Offset>, epoch: Epoch) {
        if self.epoch_of(start) == epoch && self.epoch_of(Offset(end.0 - 1)) == epoch {
            return;
        }
        while self.epochs.pop_if(|it| it.0 >= from).is_some() {}
        if self.epochs.last().is_none_or(|it| it.1 != epoch) {
            self.epochs
                .extend((from < start).then_some((from, Epoch(0))));
            self.epochs.push((start, epoch));
        }
        self.handled.forget_from(from);
        self.taken_back_end = self.taken_back_end.min(from);
    }

    /// Gives the records from `first` up to a mark. Returns whether a gap lay before them.
    fn give_from(&mut self, first: Offset, mark: Mark) -> bool {
        let gap = self.given_end()..first;
        let has_gap = self.has_given && !gap.is_empty();
        if has_gap {
            if gap.contains(&self.first_open) {
                self.first_open = gap.end;
            }
            self.handled.insert(gap);
        }
        self.give_to(mark);
        has_gap
    }

    /// Gives the gap after the last record, if no record is left. Returns whether it has.
    fn give_last_gap(&mut self) -> bool {
        let Some((start, end)) = self.fetched_gap.take_if(|_| self.queue.is_empty()) else {
            return false;
        };
        let before = self
            .given_gap
            .filter(|it| it.1.0 == start && self.has_given);
        self.given_gap = Some((before.map_or(start, |it| it.0), end));
        if !self.has_given {
            self.first_open = end.0;
        }
        self.give_from(end.0, end);
        self.pass_last_gap();
        true
    }

    fn pass_last_gap(&mut self) {
        let reached = self.done.map_or(self.committed, |it| it.0);
        let is_due = |(start, end): &mut (Offset, Mark)| {
            self.has_given && self.given == Some(*end) && *start <= reached
        };
        if let Some((_, end)) = self.given_gap.take_if(is_due)
            && !faults::active(Fault::StopsAtHidden)
        {
            self.note_done(end);
        }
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
        if self.has_given {
            self.taken_back_end = self.taken_back_end.max(self.given_end());
        }
        self.ever_given_end = self.ever_given_end();
        self.given = None;
        self.served_at = None;
    }

    /// The application wants all records from its new place on, also those that it has handled.
    pub fn forget_handled(&mut self) {
        self.ever_given_end = self.ever_given_end();
        self.handled = Handled::default();
        self.taken_back_end = Offset(0);
        self.blamed_at = None;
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
        self.pass_last_gap();
    }

    pub fn note_committed(&mut self, offset: Offset) {
        self.committed = self.committed.max(offset);
        self.done.take_if(|it| it.0 <= offset);
        self.pass_last_gap();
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
            self.first_open = self.first_open.max(mark.0);
            self.handled.forget_below(mark.0);
            (self.served_at, self.blamed_at) = (None, None);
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
    /// Counts the turns and the rewinds.
    clock: u64,
    /// A shard's longest lead.
    pub window: u64,
    /// The shards that have just used their window up, and must be fetched no further.
    pub at_window: Vec<ShardId>,
    /// The shards that may have got further by a gap, without a word from the application.
    pub past_gap: BTreeSet<ShardId>,
    /// Counts the gaps that were given.
    gaps: usize,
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
            first_open: place.mark().unwrap_or_default().0,
            handled: Handled::default(),
            fetched_gap: None,
            given_gap: None,
            reports_each: false,
            taken_back_end: Offset(0),
            ever_given_end: Offset(0),
            served_at: None,
            blamed_at: None,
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
            held.fetched_gap = None;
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
        if let Some((offset, _)) = place.mark() {
            held.first_open = offset;
        }
    }

    /// Of the shards that are rewound, the first that has made no progress most likely has the
    /// record that has failed. It comes last from now on. Returns it if it was blamed before.
    pub fn blame(&mut self, rewound: &[ShardId]) -> Option<ShardId> {
        let served_at = |shard: &ShardId| self.get(*shard)?.served_at;
        let shard = rewound
            .iter()
            .copied()
            .min_by_key(|it| served_at(it).unwrap_or(u64::MAX))?;
        if faults::active(Fault::FailedShardKeepsTurn) {
            return None;
        }
        self.clock += 1;
        let now = self.clock;
        self.get_mut(shard)?.blamed_at.replace(now).map(|_| shard)
    }

    /// Serves the shards in order, from one that moves on with each given record.
    pub fn take_turns_by_offsets(&mut self) {
        let given = self.iter().map(|(_, it)| it.given_end().0);
        let first = given
            .fold(0, u64::wrapping_add)
            .checked_rem(self.turns.len() as u64);
        self.turns.make_contiguous().sort_unstable();
        self.turns.rotate_left(first.unwrap_or(0) as usize);
    }

    /// Queues an answer's batches. A quiet shard does not wait behind the backlog of the others.
    pub fn push(&mut self, shard: ShardId, fetched: Fetched, is_quiet: bool) {
        let Fetched {
            mut from,
            batches,
            end,
        } = fetched;
        let held = self.get_mut(shard).expect("only a held shard is read");
        let gap_start = held.fetched_gap.take().map(|it| it.0);
        let (is_new, mut added) = (held.queue.is_empty() && !batches.is_empty(), 0);
        if is_new && !held.has_given {
            held.first_open = batches[0].first;
        }
        let queued_end = held.queue.back().map(|(it, _)| it.end);
        assert!(
            queued_end.is_none() || queued_end == gap_start.or(Some(from)),
            "a queue lacks no record"
        );
        for batch in batches {
            held.note_epoch(from, batch.first..batch.end, batch.epoch);
            let bytes = batch.held_bytes();
            (from, added) = (batch.end, added + bytes);
            held.queue.push_back((batch, bytes));
        }
        if let Some(end @ (offset, epoch)) = end.filter(|it| it.0 > from) {
            held.note_epoch(from, Offset(offset.0 - 1)..offset, epoch);
            held.fetched_gap = Some((held.queue.back().map_or(from, |(it, _)| it.end), end));
        }
        let is_past_gap = held.give_last_gap();
        let blamed_at = held.blamed_at;
        self.bytes += added;
        if is_new && is_quiet && blamed_at.is_none() {
            self.turns.push_front(shard);
        } else if is_new {
            let is_later = |it: &&ShardId| self.get(**it).and_then(|it| it.blamed_at) > blamed_at;
            let later = self.turns.iter().rev().take_while(is_later).count();
            self.turns.insert(self.turns.len() - later, shard);
        }
        if is_past_gap {
            self.note_gap(shard);
        }
        self.drop_handled(shard);
    }

    #[cold]
    fn note_gap(&mut self, shard: ShardId) {
        let held = self.get(shard).expect("only a held shard is read");
        if held.reports_each || held.queue.is_empty() {
            self.past_gap.insert(shard);
        }
        self.gaps += 1;
        if !self.gaps.is_multiple_of(UNREPORTED_GAPS / 4) {
            return;
        }
        let all = self.shards.iter_mut().flatten();
        let all = Vec::from_iter(all.filter(|it| !it.reports_each).map(|it| &mut it.handled));
        if all.iter().map(|it| it.len()).sum::<usize>() > UNREPORTED_GAPS {
            all.into_iter().for_each(Handled::forget_lower_half);
        }
    }

    /// Lets the shard's queue begin with an unhandled record, and within the window.
    pub fn drop_handled(&mut self, shard: ShardId) {
        let window = self.window;
        let Some(held) = self.get_mut(shard).filter(|it| it.reports_each) else {
            return;
        };
        let (mut freed, mut is_past_gap) = (0, false);
        while let Some((batch, bytes)) = held.queue.front_mut() {
            let (end, epoch) = (held.handled.skip(batch.first).min(batch.end), batch.epoch);
            let first = batch.first;
            if end == first {
                break;
            }
            if batch.split_front(end.0 - first.0).is_none() {
                freed += *bytes;
                held.queue.pop_front();
            }
            is_past_gap |= held.give_from(first, (end, epoch));
        }
        is_past_gap |= held.give_last_gap();
        let (is_at_window, is_empty) = (held.lead() >= window, held.queue.is_empty());
        self.bytes -= freed;
        if is_past_gap {
            self.note_gap(shard);
        }
        if is_at_window && !self.at_window.contains(&shard) {
            self.at_window.push(shard);
        }
        if is_at_window || is_empty {
            self.clear(shard);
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
        // The gap before a batch needs `give_batch`.
        let follows = held.given.is_some_and(|it| it.0 == batch.first) || !held.has_given;
        if next >= batch.end || held.reports_each || !follows {
            return None;
        }
        held.given = Some((next, batch.epoch));
        held.has_given = true;
        batch.pop(convert)
    }

    /// Gives the next batch, or its first records.
    pub fn give_batch(&mut self, mut max_records: u64) -> Option<RecordBatch> {
        let shard = self.turns.pop_front()?;
        self.clock += 1;
        let now = self.clock;
        let held = self.get_mut(shard).expect("only a held shard has a turn");
        held.served_at.get_or_insert(now);
        let (first, _) = held
            .queue
            .front_mut()
            .expect("a shard with a turn has records");
        let batch_end = first.end;
        if let Some(handled) = held.handled.next_after(first.first) {
            max_records = max_records.min(handled.0 - first.first.0);
        }
        let (batch, freed) = match first.split_front(max_records) {
            Some(part) => (part, 0),
            None => held.queue.pop_front()?,
        };
        let end = if faults::active(Fault::BatchCountsAsGiven) {
            batch_end
        } else {
            batch.end
        };
        let is_past_gap = held.give_from(batch.first, (end, batch.epoch)) | held.give_last_gap();
        if !held.queue.is_empty() {
            self.turns.push_back(shard);
        } else if held.queue.capacity() > 64 {
            held.queue = VecDeque::new();
        }
        self.bytes -= freed;
        if is_past_gap {
            self.note_gap(shard);
        }
        self.drop_handled(shard);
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
