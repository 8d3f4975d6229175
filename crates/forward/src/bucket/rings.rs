//! The ring files of one task: carries out on disk what `rules/ring.rs` decides.
//!
//! Each entry has a ring at `<bucket>/<entry>/<task>.log`. The indexer appends references and the
//! task's sender removes them, each holding the task's lock for one ring at a time. There may be
//! thousands of rings, so no file stays open. The index stores their counters (`indexer.rs`).
//!
//! A changed slot could name another record, and its own record would never be sent. So a ring's
//! checksum is verified when the ring is opened, and again whenever it becomes empty.
//!
//! At the limit of rings, a new entry takes over the file of an empty ring. The index must know
//! durably that this ring is empty. Then the replay after a crash finds a ring for each entry too.

use super::files::{self, Result, RingError};
use super::tally::{RingState, Tally};
use crate::rules::ring::{self, Damaged, Pending, Reference, Ring, Totals};
use crate::rules::verdict::Loss;
use millrace_wire::limits::{BUCKET_RINGS, REQUEUE_RINGS};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

/// The index stores the counters of a task's freed rings under this name, which no entry can have.
pub(super) const FREED: &str = "";

#[derive(Debug)]
struct Queue {
    ring: Ring,
    state: RingState,
    /// Read total in the last durable commit of the index, and in the commit under way.
    durable_read: u64,
    saving_read: u64,
    /// The index does not have the state yet.
    is_news: bool,
    /// Slots were written that the disk may not have yet.
    is_unsynced: bool,
    /// Until the ring is read up to this sequence, requeued old records may follow newer ones. The
    /// first pending record is then not necessarily the oldest.
    mixed_to: u64,
    /// Time of the first pending record.
    first_us: Option<u64>,
    /// The lowest offset that was pending since the checksum was last verified.
    unverified_from: u64,
    /// The references that left the ring were not those that entered it.
    is_unsound: bool,
    /// The references that the sender saw last. True if they have been counted as trimmed since.
    offered: BTreeMap<u64, bool>,
    appended_at: Instant,
}

/// What remains of the rings that were freed.
#[derive(Debug, Default)]
struct Freed {
    tally: Tally,
    /// The index does not have the tally yet.
    is_news: bool,
    /// The entries that the index still has to forget.
    entries: Vec<Arc<str>>,
    /// A new ring starts at this sequence, so an entry that returns repeats no sequence.
    sequence: u64,
}

/// The state of a ring file that is unknown to the index.
pub(super) enum Adopted {
    /// The newest reference that was written to the file.
    UpTo(Reference),
    /// Nothing was ever written to it.
    Empty,
    /// References are lost, because the file is damaged or the ring has become too small.
    Damaged,
}

/// A ring as operators see it.
pub(super) struct View<'a> {
    pub(super) entry: &'a Arc<str>,
    pub(super) pending: u64,
    /// Time of the first pending record, once `sweep.rs` has looked it up.
    pub(super) first_us: Option<u64>,
    /// A lower bound for the offsets of the pending records.
    pub(super) oldest: u64,
}

/// The rings of one task.
#[derive(Debug)]
pub(super) struct Rings {
    folder: PathBuf,
    task: Arc<str>,
    capacity: u32,
    queues: BTreeMap<Arc<str>, Queue>,
    freed: Freed,
    /// References that were sent or given up since the rings were opened.
    taken_out: u64,
    /// Entries whose pending references changed since the sender looked.
    touched: BTreeSet<Arc<str>>,
    /// When a record was last lost for good.
    pub(super) lost_at: Option<Instant>,
    /// A ring is new or has lost records, and the index does not have that yet.
    pub(super) is_urgent: bool,
}

impl Rings {
    /// No rings yet. `folder` is the bucket's.
    pub(super) fn new(folder: &Path, task: &str, capacity: u32) -> Rings {
        Rings {
            folder: folder.to_owned(),
            task: task.into(),
            capacity,
            queues: BTreeMap::new(),
            freed: Freed::default(),
            taken_out: 0,
            touched: BTreeSet::new(),
            lost_at: None,
            is_urgent: false,
        }
    }

    fn path(&self, entry: &str) -> PathBuf {
        path_of(&self.folder, entry, &self.task)
    }

    /// Opens a ring with its state from the index. Returns the number of references lost because
    /// the file is damaged or has become too small. Requeue them starting at `RingState::oldest`.
    pub(super) fn open(&mut self, entry: &Arc<str>, mut state: RingState) -> Result<u64> {
        if **entry == *FREED {
            self.freed.tally = state.tally;
            return Ok(0);
        }
        let path = self.path(entry);
        let before = state.totals;
        let cause = match self.verify_and_fit(&path, &mut state) {
            Ok(()) => Loss::Overflow,
            Err(RingError::Damaged(why)) => {
                files::create(&path, self.capacity)?;
                (state.totals.read, state.checksum) = (before.written, Some(0));
                if before.read < before.written {
                    let path = path.display();
                    tracing::warn!(id = "ForwardRing", %path, %why,
                        "a queue file was damaged and is recreated; its records are queued again");
                }
                Loss::Ring
            }
            Err(error) => return Err(error),
        };
        let lost = state.totals.read - before.read;
        state.tally.lose(cause, lost);
        self.insert(entry, state, lost > 0)?;
        Ok(lost)
    }

    fn verify_and_fit(&self, path: &Path, state: &mut RingState) -> Result<()> {
        let mut checksum = files::checksum(path, state.totals)?;
        if state.checksum.is_some_and(|stored| stored != checksum) {
            return Err(Damaged::new("its references do not match their checksum").into());
        }
        let totals = files::fit(path, self.capacity, state.totals)?;
        if totals != state.totals {
            checksum = files::checksum(path, totals)?;
        }
        (state.totals, state.checksum) = (totals, Some(checksum));
        Ok(())
    }

    /// Takes over a ring file that the index knows nothing of. Damage to it will requeue the
    /// records from offset `oldest` on.
    pub(super) fn adopt(&mut self, entry: &Arc<str>, oldest: u64) -> Result<Adopted> {
        let path = self.path(entry);
        let (totals, adopted) = match files::read_header(&path) {
            Ok((totals, Some(newest))) => (totals, Adopted::UpTo(newest)),
            Ok((totals, None)) => (totals, Adopted::Empty),
            Err(RingError::Damaged(_)) => (Totals::default(), Adopted::Damaged),
            Err(error) => return Err(error),
        };
        let state = RingState {
            totals,
            oldest,
            ..RingState::default()
        };
        let lost = self.open(entry, state)?;
        // Marks the ring's state as changed, so that the next durable commit stores it.
        self.count(entry, |_| {});
        Ok(if lost > 0 { Adopted::Damaged } else { adopted })
    }

    fn insert(&mut self, entry: &Arc<str>, state: RingState, is_news: bool) -> Result<()> {
        let bytes = ring::file_bytes(self.capacity);
        let ring = Ring::open(self.capacity, bytes, state.totals)?;
        files::write_all(&self.path(entry), &[ring.header()])?;
        let read = state.totals.read;
        let queue = Queue {
            ring,
            state,
            durable_read: read,
            saving_read: read,
            is_news,
            is_unsynced: true,
            mixed_to: state.totals.written,
            first_us: None,
            unverified_from: state.oldest,
            is_unsound: false,
            offered: BTreeMap::new(),
            appended_at: Instant::now(),
        };
        self.queues.insert(entry.clone(), queue);
        self.touched.insert(entry.clone());
        Ok(())
    }

    pub(super) fn has(&self, entry: &str) -> bool {
        self.queues.contains_key(entry)
    }

    /// Whether an entry has a ring, or can get one now.
    pub(super) fn takes(&self, entry: &str) -> bool {
        self.has(entry) || self.vacancies() > 0 || self.queues.values().any(Queue::is_spare)
    }

    fn vacancies(&self) -> usize {
        BUCKET_RINGS.saturating_sub(self.queues.len())
    }

    /// Whether a gap or a backfill may queue records of an entry, perhaps after a durable commit.
    pub(super) fn takes_old(&self, entry: &str) -> bool {
        if self.oldest(entry).is_some() {
            return true;
        }
        let has_old = |it: &&Queue| it.ring.totals().read < it.mixed_to;
        self.queues.values().filter(has_old).count() < REQUEUE_RINGS
            && (self.takes(entry) || self.queues.values().any(Queue::is_idle))
    }

    /// Whether these entries may lack rings that a durable commit would make available.
    pub(super) fn needs_commit_for(&self, entries: &[&str]) -> bool {
        let count = |is: fn(&Queue) -> bool| self.queues.values().filter(|it| is(it)).count();
        if entries.iter().filter(|it| !self.has(it)).count() <= self.vacancies() {
            return false;
        }
        let spare = count(Queue::is_spare);
        spare < entries.len() && spare < count(Queue::is_idle)
    }

    /// Gives an entry an empty ring. At the limit, it frees the spare ring that is longest unused.
    fn create(&mut self, entry: &Arc<str>) -> Result<()> {
        let spare = self.queues.iter().filter(|(_, queue)| queue.is_spare());
        let spare = spare.min_by_key(|(_, queue)| queue.appended_at);
        match spare {
            Some((old, queue)) if self.vacancies() == 0 => {
                let old = old.clone();
                files::reuse(&self.path(&old), &self.path(entry), self.capacity)?;
                // `reuse` prepares the file for a ring that starts at its first slot.
                let slots = u64::from(self.capacity) + 1;
                let sequence = queue.ring.totals().written.next_multiple_of(slots);
                self.freed.sequence = self.freed.sequence.max(sequence);
                self.freed.tally.add(&queue.state.tally);
                self.freed.is_news = true;
                self.queues.remove(&old);
                self.touched.insert(old.clone());
                self.freed.entries.push(old);
            }
            _ => files::create(&self.path(entry), self.capacity)?,
        }
        let totals = Totals {
            written: self.freed.sequence,
            read: self.freed.sequence,
        };
        self.is_urgent = true;
        self.insert(
            entry,
            RingState {
                totals,
                ..RingState::default()
            },
            true,
        )
    }

    /// Whether `count` references can be appended now. If not, call [`Rings::make_room`] and commit
    /// durably first.
    pub(super) fn has_room(&self, entry: &str, count: usize) -> bool {
        let queue = self.queues.get(entry);
        queue.is_none_or(|queue| queue.ring.room(queue.durable_read) >= count as u64)
    }

    /// References that fit without discarding any.
    pub(super) fn free(&self, entry: &str) -> u64 {
        let queue = self.queues.get(entry);
        queue.map_or(u64::from(self.capacity), |queue| queue.ring.free())
    }

    /// Discards the oldest references until `count` new ones fit. Returns the discarded references.
    pub(super) fn make_room(&mut self, entry: &str, count: usize) -> Result<Vec<Reference>> {
        let path = self.path(entry);
        let Some(queue) = self.queues.get_mut(entry) else {
            return Ok(Vec::new());
        };
        let references =
            queue.advance(&path, |ring| ring.make_room(count, files::reader(&path)))?;
        self.touched.insert(entry.into());
        Ok(queue.discarded(references))
    }

    /// Appends references to records at offset `oldest` or later. A full ring discards its oldest
    /// references, which are returned.
    pub(super) fn append(
        &mut self,
        entry: &Arc<str>,
        references: &[Reference],
        oldest: u64,
    ) -> Result<Vec<Reference>> {
        let path = self.path(entry);
        if !self.has(entry) {
            self.create(entry)?;
        }
        let queue = self.queues.get_mut(entry).expect("made above");
        queue.appended_at = Instant::now();
        let was_empty = queue.ring.pending() == 0;
        let append = |ring: &mut Ring| ring.append(references, files::reader(&path));
        let appended = queue.advance(&path, append)?;
        let kept = &references[references.len().saturating_sub(self.capacity as usize)..];
        let checksum = queue.state.checksum.unwrap_or(0);
        queue.state.checksum = Some(checksum.wrapping_add(ring::checksum(kept)));
        queue.note_oldest(oldest, was_empty);
        files::write_all(&path, &appended.writes)?;
        (queue.is_news, queue.is_unsynced) = (true, true);
        queue.state.tally.queued += references.len() as u64;
        self.touched.insert(entry.clone());
        Ok(queue.discarded(appended.discarded))
    }

    /// Marks every ring as changed, for a new sender.
    pub(super) fn touch_all(&mut self) {
        self.touched.extend(self.queues.keys().cloned());
    }

    /// Marks a ring as changed, so that the sender rereads it.
    pub(super) fn touch(&mut self, entry: &Arc<str>) {
        self.touched.insert(entry.clone());
    }

    /// Entries whose pending references changed since this was last asked.
    pub(super) fn take_touched(&mut self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut self.touched)
    }

    /// The oldest pending references, at most `count`, for the sender.
    pub(super) fn peek(&mut self, entry: &str, count: usize) -> Result<Vec<Pending>> {
        let pending = self.peek_from(entry, 0, count)?;
        if let Some(queue) = self.queues.get_mut(entry) {
            queue.offered = pending.iter().map(|it| (it.sequence, false)).collect();
        }
        Ok(pending)
    }

    /// The pending references from the sequence number `first` on, at most `count`.
    pub(super) fn peek_from(&self, entry: &str, first: u64, count: usize) -> Result<Vec<Pending>> {
        let Some(queue) = self.queues.get(entry) else {
            return Ok(Vec::new());
        };
        let path = self.path(entry);
        queue.ring.peek_from(first, count, files::reader(&path))
    }

    /// Takes references out of a ring for the sender, which counts what became of them.
    pub(super) fn settle(&mut self, entry: &Arc<str>, sequences: &[u64]) -> Result<()> {
        if let Some(queue) = self.queues.get_mut(entry) {
            // Retention may have removed records while they were being sent.
            let counted = sequences.iter().map(|it| queue.offered.remove(it));
            let counted = counted.filter(|it| *it == Some(true)).count();
            queue.state.tally.regain(Loss::Trimmed, counted as u64);
        }
        self.take_out(entry, sequences).map(|_| ())
    }

    /// Takes references to trimmed records out of a ring. Returns how many it counted as lost.
    pub(super) fn give_up(&mut self, entry: &Arc<str>, sequences: &[u64]) -> Result<u64> {
        let count = self.take_out(entry, sequences)?;
        self.count(entry, |tally| tally.lose(Loss::Trimmed, count));
        if let Some(queue) = self.queues.get_mut(entry) {
            for sequence in sequences {
                queue.offered.entry(*sequence).and_modify(|it| *it = true);
            }
        }
        Ok(count)
    }

    /// Returns how many of the references were still pending.
    fn take_out(&mut self, entry: &Arc<str>, sequences: &[u64]) -> Result<u64> {
        let path = self.path(entry);
        let Some(queue) = self.queues.get_mut(entry) else {
            return Ok(0);
        };
        let count = queue.advance(&path, |ring| Ok(ring.settle(sequences)))?;
        self.taken_out += count;
        queue.is_news = true;
        files::write_all(&path, &[queue.ring.header()])?;
        self.touched.insert(entry.clone());
        Ok(count)
    }

    /// The sequence number that the entry's next reference will get.
    pub(super) fn written(&self, entry: &str) -> u64 {
        let queue = self.queues.get(entry);
        queue.map_or(self.freed.sequence, |queue| queue.ring.totals().written)
    }

    /// Sequence of the oldest pending reference of an entry.
    pub(super) fn read(&self, entry: &str) -> u64 {
        let queue = self.queues.get(entry);
        queue.map_or(self.freed.sequence, |queue| queue.ring.totals().read)
    }

    /// Updates an entry's counters, even if its ring has just been freed.
    pub(super) fn count(&mut self, entry: &str, change: impl FnOnce(&mut Tally)) {
        let (tally, is_news) = match self.queues.get_mut(entry) {
            Some(queue) => (&mut queue.state.tally, &mut queue.is_news),
            None => (&mut self.freed.tally, &mut self.freed.is_news),
        };
        let before = tally.lost_for_good();
        change(tally);
        *is_news = true;
        if tally.lost_for_good() > before {
            (self.lost_at, self.is_urgent) = (Some(Instant::now()), true);
        }
    }

    /// The counters of the whole task.
    pub(super) fn tally(&self) -> Tally {
        let mut sum = self.freed.tally;
        for queue in self.queues.values() {
            sum.add(&queue.state.tally);
        }
        sum
    }

    /// Notes the first pending reference of an entry, and the offset of its record.
    pub(super) fn set_first(&mut self, entry: &str, first: Pending, offset: Option<u64>) {
        let Some(queue) = self.queues.get_mut(entry) else {
            return;
        };
        queue.first_us = Some(first.reference.time_us);
        if let Some(offset) = offset
            && first.sequence >= queue.mixed_to
        {
            // An update may seem older than it is, if its record has had other updates.
            queue.state.oldest = offset.max(queue.state.oldest);
        }
    }

    /// The sequence number from which an entry's references are in the order of the log.
    pub(super) fn mixed_to(&self, entry: &str) -> u64 {
        self.queues.get(entry).map_or(0, |queue| queue.mixed_to)
    }

    /// Notes what a scan of the ring found: the lowest offset, and [`Rings::mixed_to`].
    pub(super) fn set_order(&mut self, entry: &str, oldest: u64, mixed_to: u64) {
        if let Some(queue) = self.queues.get_mut(entry) {
            queue.state.oldest = oldest.max(queue.state.oldest);
            queue.mixed_to = mixed_to;
        }
    }

    /// Counts the last `count` references as requeued, not new.
    pub(super) fn queue_again(&mut self, entry: &str, count: u64) {
        if let Some(queue) = self.queues.get_mut(entry) {
            queue.state.tally.requeued += count;
            queue.state.tally.queued -= count;
            queue.mixed_to = queue.ring.totals().written;
        }
    }

    /// A lower bound for the offsets of the entry's pending records. None if nothing is pending.
    pub(super) fn oldest(&self, entry: &str) -> Option<u64> {
        let queue = self.queues.get(entry);
        let queue = queue.filter(|queue| queue.ring.pending() > 0);
        queue.map(|queue| queue.state.oldest)
    }

    /// Entries with pending references.
    pub(super) fn waiting(&self) -> Vec<Arc<str>> {
        let waiting = self.queues.iter();
        let waiting = waiting.filter(|(_, queue)| queue.ring.pending() > 0);
        waiting.map(|(entry, _)| entry.clone()).collect()
    }

    /// Entries whose ring has failed its checksum.
    pub(super) fn unsound(&self) -> Vec<Arc<str>> {
        let unsound = self.queues.iter().filter(|(_, queue)| queue.is_unsound);
        unsound.map(|(entry, _)| entry.clone()).collect()
    }

    /// Running counts of the references and bytes that have left the rings.
    pub(super) fn done(&self) -> (u64, u64) {
        (self.taken_out, self.tally().bytes)
    }

    /// Whether the index lacks the state of a ring.
    pub(super) fn has_news(&self) -> bool {
        self.freed.is_news || self.queues.values().any(|queue| queue.is_news)
    }

    /// Recreates a damaged ring. Returns the offset to requeue from.
    pub(super) fn renew(&mut self, entry: &Arc<str>) -> Result<u64> {
        let Some(queue) = self.queues.get_mut(entry) else {
            return Ok(0);
        };
        let mut state = queue.state;
        let totals = queue.ring.totals();
        state.tally.lose(Loss::Ring, queue.ring.pending());
        state.totals = Totals {
            read: totals.written,
            ..totals
        };
        state.checksum = Some(0);
        let from = if queue.is_unsound {
            queue.unverified_from
        } else {
            state.oldest
        };
        let path = self.path(entry);
        tracing::warn!(id = "ForwardRing", path = %path.display(),
            "a queue file was damaged and is recreated; its records are queued again");
        files::create(&path, self.capacity)?;
        self.insert(entry, state, true)?;
        Ok(from)
    }

    /// Files with slots that the disk may not have yet.
    pub(super) fn unsynced(&mut self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for (entry, queue) in &mut self.queues {
            if std::mem::take(&mut queue.is_unsynced) {
                found.push(path_of(&self.folder, entry, &self.task));
            }
        }
        found
    }

    /// States that the index does not have yet, and none for a freed ring. Commit them in this
    /// order, and then call [`Rings::saved`].
    pub(super) fn news(&mut self) -> Vec<(Arc<str>, Option<RingState>)> {
        self.is_urgent = false;
        let mut found = Vec::from_iter(self.freed.entries.drain(..).map(|entry| (entry, None)));
        if std::mem::take(&mut self.freed.is_news) && self.freed.tally != Tally::default() {
            let state = RingState {
                tally: self.freed.tally,
                ..RingState::default()
            };
            found.push((FREED.into(), Some(state)));
        }
        for (entry, queue) in &mut self.queues {
            queue.state.totals = queue.ring.totals();
            queue.saving_read = queue.state.totals.read;
            if std::mem::take(&mut queue.is_news) {
                found.push((entry.clone(), Some(queue.state)));
            }
        }
        found
    }

    /// Notes that the states last returned by `news` are now durable in the index.
    pub(super) fn saved(&mut self) {
        for queue in self.queues.values_mut() {
            queue.durable_read = queue.saving_read;
        }
    }

    /// Every ring, as operators see it.
    pub(super) fn view(&self) -> impl Iterator<Item = View<'_>> {
        self.queues.iter().map(|(entry, queue)| {
            let pending = queue.ring.pending();
            View {
                entry,
                pending,
                first_us: if pending > 0 { queue.first_us } else { None },
                oldest: queue.state.oldest,
            }
        })
    }
}

impl Queue {
    /// Whether the ring is empty and sound, and the sender holds none of its references.
    fn is_idle(&self) -> bool {
        self.ring.pending() == 0 && self.offered.is_empty() && !self.is_unsound
    }

    /// Whether another entry may take the ring over.
    fn is_spare(&self) -> bool {
        self.is_idle() && self.durable_read == self.ring.totals().written
    }

    /// Changes the ring, and takes the references that leave it out of the checksum. Their slots
    /// must not be overwritten yet.
    fn advance<T>(
        &mut self,
        path: &Path,
        change: impl FnOnce(&mut Ring) -> Result<T>,
    ) -> Result<T> {
        let before = self.ring.totals();
        let result = change(&mut self.ring)?;
        let read = self.ring.totals().read.min(before.written);
        let gone = self
            .ring
            .read_checksum(before.read..read, files::reader(path));
        self.is_unsound |= gone.is_err();
        let left = self.state.checksum.unwrap_or(0).wrapping_sub(gone?);
        self.is_unsound |= read == before.written && left != 0;
        self.state.checksum = Some(left);
        Ok(result)
    }

    /// Notes the lowest offset of references that were appended.
    fn note_oldest(&mut self, oldest: u64, was_empty: bool) {
        if was_empty && !self.is_unsound {
            (self.state.oldest, self.unverified_from, self.first_us) = (oldest, oldest, None);
        }
        self.state.oldest = self.state.oldest.min(oldest);
        self.unverified_from = self.unverified_from.min(oldest);
    }

    fn discarded(&mut self, references: Vec<Reference>) -> Vec<Reference> {
        self.is_news |= !references.is_empty();
        let count = references.len() as u64;
        self.state.tally.lose(Loss::Overflow, count);
        references
    }
}

/// Where the ring file of an entry and a task is.
pub(super) fn path_of(folder: &Path, entry: &str, task: &str) -> PathBuf {
    folder.join(entry).join(format!("{task}.log"))
}

#[cfg(test)]
#[path = "rings_tests.rs"]
mod tests;
