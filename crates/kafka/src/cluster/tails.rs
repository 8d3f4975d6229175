//! Follows the ends of the shards whose consumers have caught up.
//!
//! A core cannot cancel a waiting read, and lets a connection have only a few. So a thread keeps
//! one for each such shard, and that read wakes all its waiting fetches. The newest answers stay
//! for a moment, so that those fetches need no read of their own.

use super::shards::{Found, Met, Shard};
use crate::limits::TAIL_BYTES;
use crate::lock;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use uuid::Uuid;

const WAIT_MS: u32 = 1_000;
/// A shard is no longer followed once no fetch has looked at it for this long.
const UNUSED_TIME: Duration = Duration::from_secs(2);
/// How long a large answer stays for the fetches that it has woken.
const LAST_ANSWER_TIME: Duration = Duration::from_millis(100);

struct Tail {
    /// Tells this tail from a later one of the same shard.
    number: u64,
    /// The committed end, as far as it is known.
    end: u64,
    /// Whether a read waits at that end.
    is_followed: bool,
    /// Consecutive answers.
    recent: VecDeque<Arc<Found>>,
    bytes: usize,
    used_at: Instant,
    waiting: Vec<Weak<Notify>>,
}

impl Tail {
    fn wake(&mut self) {
        self.waiting
            .drain(..)
            .filter_map(|it| it.upgrade())
            .for_each(|it| it.notify_one());
    }
}

/// What a tail knows of an offset.
pub enum Known {
    Records(Vec<Arc<Found>>),
    /// The shard ends there. The bell will ring when that changes.
    End,
    Nothing,
}

/// The tails of one thread.
#[derive(Default)]
pub struct Tails(Mutex<BTreeMap<(Uuid, u16), Tail>>);

fn key(shard: &Shard) -> (Uuid, u16) {
    (shard.topic.id, shard.log)
}

impl Tails {
    pub fn look(&self, shard: &Shard, offset: u64, bell: &Arc<Notify>) -> Known {
        if offset < shard.deleted_end() {
            return Known::Nothing;
        }
        let mut tails = lock(&self.0);
        let Some(tail) = tails.get_mut(&key(shard)) else {
            return Known::Nothing;
        };
        if tail.is_followed && offset == tail.end {
            tail.used_at = Instant::now();
            tail.waiting.push(Arc::downgrade(bell));
            return Known::End;
        }
        let first = tail.recent.partition_point(|it| it.ok.next.0 <= offset);
        if tail.recent.get(first).is_none_or(|it| it.from > offset) {
            return Known::Nothing;
        }
        tail.used_at = Instant::now();
        Known::Records(tail.recent.range(first..).cloned().collect())
    }

    /// A read has just found the shard to end here.
    pub fn follow(&self, shard: &Shard, end: u64) {
        let mut tails = lock(&self.0);
        if tails.get(&key(shard)).is_some_and(|it| it.is_followed) {
            return;
        }
        let tail = Tail {
            number: crate::random(),
            end,
            is_followed: true,
            recent: VecDeque::new(),
            bytes: 0,
            used_at: Instant::now(),
            waiting: Vec::new(),
        };
        tokio::spawn(follow(shard.clone(), tail.number, end));
        tails.insert(key(shard), tail);
    }

    /// Takes the answer of the waiting read. Returns where the next one should wait.
    fn take_in(&self, shard: &Shard, met: Option<Met>) -> Option<u64> {
        let mut tails = lock(&self.0);
        let tail = tails.get_mut(&key(shard))?;
        tail.is_followed = match met {
            Some(Met::Records(found)) => {
                let has_more = found.ok.next < found.ok.high_watermark;
                (tail.end, tail.bytes) = (found.ok.next.0, tail.bytes + found.payload.len());
                tail.recent.push_back(Arc::new(found));
                while tail.bytes > TAIL_BYTES && tail.recent.len() > 1 {
                    tail.bytes -= tail.recent.pop_front().map_or(0, |it| it.payload.len());
                }
                tail.bytes <= TAIL_BYTES && !has_more
            }
            Some(Met::End(end)) => {
                (tail.recent, tail.bytes) = (VecDeque::new(), 0);
                end == tail.end
            }
            None => false,
        };
        tail.is_followed &= tail.used_at.elapsed() < UNUSED_TIME;
        tail.wake();
        tail.is_followed.then_some(tail.end)
    }
}

async fn follow(shard: Shard, number: u64, mut end: u64) {
    let tails = &shard.worker.tails;
    loop {
        let met = shard.read(end, TAIL_BYTES, WAIT_MS).wait().await;
        match tails.take_in(&shard, met.ok()) {
            Some(next) => end = next,
            None => break,
        }
    }
    tokio::time::sleep(LAST_ANSWER_TIME).await;
    let mut tails = lock(&tails.0);
    if tails
        .get(&key(&shard))
        .is_some_and(|it| it.number == number)
    {
        tails.remove(&key(&shard));
    }
}
