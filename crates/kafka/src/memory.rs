//! One thread's share of `kafka.memory_bytes`, in its parts.
//!
//! Threads share no part, because the allocator keeps what a thread has freed for that thread.
//!
//! A request books its worst case before the port reads, decodes or answers it. It waits for the
//! parts in the order of [`Memory`]'s fields, so no two requests wait for each other. A small
//! request fits into its connection's own memory and books nothing, so no other client delays it.
//!
//! `connection.rs` books a request's bytes, and `requests/work.rs` all that follows from them.

use crate::errors::{Error, Refusal};
use crate::limits::{LIGHT_BYTES, SHORT_ANSWER_BYTES, SMALL_BYTES};
use crate::lock;
use millrace_http::room::Room;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, OwnedSemaphorePermit};

pub struct Memory {
    /// Produce requests that arrive, and their batches until their cores have answered.
    pub small_produce: Room,
    pub large_produce: Room,
    /// Fetches wait as long as their clients like, so they share with no other request.
    pub fetches: Room,
    /// Other requests, until they are decoded.
    pub small_others: Room,
    pub large_others: Room,
    /// Decoded requests, and answers that are not encoded yet.
    pub light_work: Room,
    pub heavy_work: Room,
    /// A Produce request and its translation exist together for a moment. This is for that moment,
    /// if the request's own part is full.
    pub translations: Room,
    pub short_answers: Room,
    pub long_answers: Room,
    pub backlog: Backlog,
    /// The sizes of `large_produce`, `heavy_work` and `long_answers`.
    pub large_bytes: usize,
    pub heavy_bytes: usize,
    pub long_bytes: usize,
}

impl Memory {
    /// The parts add up to three quarters. The groups have the rest.
    pub fn new(bytes: usize) -> Memory {
        let part = |sixty_fourths: usize| bytes / 64 * sixty_fourths;
        let (large, heavy, long) = (part(10), part(6), part(17));
        Memory {
            small_produce: Room::new(part(2)),
            large_produce: Room::new(large),
            translations: Room::new(part(2)),
            fetches: Room::new(part(2)),
            small_others: Room::new(part(1)),
            large_others: Room::new(part(2)),
            light_work: Room::new(part(1)),
            heavy_work: Room::new(heavy),
            short_answers: Room::new(part(3)),
            long_answers: Room::new(long),
            backlog: Backlog::new(part(2)),
            large_bytes: large,
            heavy_bytes: heavy,
            long_bytes: long,
        }
    }

    /// The part for a Produce request of this length.
    pub fn for_produce(&self, len: usize) -> &Room {
        match len <= SMALL_BYTES {
            true => &self.small_produce,
            false => &self.large_produce,
        }
    }

    /// The part for a request of this length that is neither Produce nor Fetch.
    pub fn for_other(&self, len: usize) -> &Room {
        match len <= SMALL_BYTES {
            true => &self.small_others,
            false => &self.large_others,
        }
    }

    /// The part for so much work.
    pub fn for_work(&self, bytes: usize) -> &Room {
        match bytes <= LIGHT_BYTES {
            true => &self.light_work,
            false => &self.heavy_work,
        }
    }

    /// The part for an answer of this length.
    pub fn for_answer(&self, len: usize) -> &Room {
        match len <= SHORT_ANSWER_BYTES {
            true => &self.short_answers,
            false => &self.long_answers,
        }
    }
}

/// The memory for the translated batches of one Produce request.
pub struct Batches {
    booked: Arc<OwnedSemaphorePermit>,
    more: Vec<OwnedSemaphorePermit>,
    covered_bytes: usize,
    used_bytes: usize,
}

impl Batches {
    pub fn new(booked: OwnedSemaphorePermit, bytes: usize) -> Batches {
        Batches {
            booked: Arc::new(booked),
            more: Vec::new(),
            covered_bytes: bytes,
            used_bytes: 0,
        }
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    /// Memory for one more batch. A translation can be much longer than what was sent. Waiting for
    /// the difference could block all producers, so the client must retry if it is not free.
    pub fn cover(
        &mut self,
        memory: &Memory,
        bytes: usize,
    ) -> Result<Arc<OwnedSemaphorePermit>, Refusal> {
        let lacking = (self.used_bytes + bytes).saturating_sub(self.covered_bytes);
        if lacking > 0 {
            let rooms = [&memory.large_produce, &memory.heavy_work];
            let more = rooms.iter().find_map(|it| it.try_take(lacking as u64));
            let why = "the port has no memory for the batch now; fix: raise kafka.memory_bytes";
            self.more
                .push(more.ok_or(Refusal::new(Error::NotEnoughReplicas, why))?);
            self.covered_bytes += lacking;
        }
        self.used_bytes += bytes;
        Ok(self.booked.clone())
    }
}

/// Answers that have booked nothing, until they have left. None waits for this memory: a new answer
/// discards the oldest ones instead, whose clients do not read.
pub struct Backlog {
    most_bytes: usize,
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    by_age: BTreeMap<u64, (usize, Arc<Unsent>)>,
    bytes: usize,
    count: u64,
}

/// The bytes of an answer. Any thread may free them at once.
pub struct Unsent {
    /// None once it is discarded.
    pub bytes: Mutex<Option<Vec<u8>>>,
    pub discarded: Notify,
}

impl Unsent {
    pub fn new(bytes: Vec<u8>) -> Arc<Unsent> {
        Arc::new(Unsent {
            bytes: Mutex::new(Some(bytes)),
            discarded: Notify::new(),
        })
    }
}

/// An answer's place in the backlog.
pub struct Entry<'a>(&'a Backlog, u64);

impl Backlog {
    fn new(most_bytes: usize) -> Backlog {
        let kept = Mutex::default();
        Backlog { most_bytes, kept }
    }

    pub fn enter(&self, answer: &Arc<Unsent>, len: usize) -> Entry<'_> {
        let mut kept = lock(&self.kept);
        while kept.bytes + len > self.most_bytes
            && let Some((_, (freed, oldest))) = kept.by_age.pop_first()
        {
            kept.bytes -= freed;
            *lock(&oldest.bytes) = None;
            oldest.discarded.notify_one();
        }
        let number = kept.count;
        kept.by_age.insert(number, (len, answer.clone()));
        kept.bytes += len;
        kept.count += 1;
        Entry(self, number)
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut kept = lock(&self.0.kept);
        kept.bytes -= kept.by_age.remove(&self.1).map_or(0, |it| it.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_translations_take_free_memory_and_then_are_refused() {
        let (memory, mib) = (Memory::new(64 << 20), 1 << 20);
        let mut batches = Batches::new(memory.small_produce.try_take(1024).unwrap(), 1024);
        let covered = (0..64).take_while(|_| batches.cover(&memory, mib).is_ok());
        let free_bytes = memory.large_bytes + memory.heavy_bytes;
        assert_eq!(covered.count(), free_bytes / mib);
        drop(batches);
        assert_eq!(memory.large_produce.used_bytes(), 0);
    }

    #[test]
    fn a_full_backlog_discards_its_oldest_answer_and_no_other() {
        let backlog = Backlog::new(100);
        let answers = [(); 4].map(|()| Unsent::new(vec![0; 40]));
        let _oldest = backlog.enter(&answers[0], 40);
        drop(backlog.enter(&answers[1], 40));
        let _third = backlog.enter(&answers[2], 40);
        assert!(lock(&answers[0].bytes).is_some());
        let _fourth = backlog.enter(&answers[3], 40);
        let are_kept = answers.each_ref().map(|it| lock(&it.bytes).is_some());
        assert_eq!(are_kept, [false, true, true, true]);
    }
}
