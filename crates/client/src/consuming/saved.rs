//! All that a worker must remember, as bytes. The gateway puts them into a token.
//!
//! The bytes are a list of numbers, seven bits to a byte. A client can make up any list. That harms
//! only its own group, whose cursors it may set anyway: the logs check each take and commit.
//!
//! Gateways of two releases may serve one worker, so the list keeps its length. Later facts travel
//! in the high bits of flags, of which a gateway that predates them asks only whether they are 0.

use super::lease::Lease;
use super::pace::Pace;
use crate::reading::begin::Mark;
use millrace_wire::limits::{EPOCH_MAX, MAX_SHARDS, WORKER_LEASE_MOST_S};
use millrace_wire::types::{Epoch, Offset, Time};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SavedShard {
    /// How often the worker has held the shard before.
    pub tenures: u64,
    /// The cursor has existed, so the worker never creates it.
    pub has_seen: bool,
    /// None unless the worker holds the shard.
    pub given: Option<Mark>,
    pub committed: Offset,
    /// For how long the requests have waited in vain for a read of the held shard.
    pub silence_ms: u32,
    /// The holder in the last list.
    pub last_holder: u64,
    pub check_at: Time,
    pub free_since: Option<Time>,
    pub avoid_until: Time,
    /// When and where the worker gave the shard up for balance.
    pub gave: Option<(Time, Offset)>,
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    pub(super) worker: u64,
    pub(super) pace: Pace,
    /// When the last answer was made; 0 if that is not known.
    pub(super) answered: Time,
    pub(super) lease: Lease,
    /// The last list had all records of its shards.
    pub(super) keeps_up: bool,
    /// The end and the length of the last pause of handovers.
    pub(super) pause: (Time, u64),
    pub(super) shards: Vec<SavedShard>,
}

const _: () = assert!(WORKER_LEASE_MOST_S <= 0xfff);

fn put(out: &mut Vec<u8>, numbers: &[u64]) {
    for mut number in numbers.iter().copied() {
        while number >= 0x80 {
            out.push(number as u8 | 0x80);
            number >>= 7;
        }
        out.push(number as u8);
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        let last = bytes.iter().take(10).position(|byte| *byte < 0x80)?;
        let digits = bytes.split_off(..=last)?.iter().rev();
        *number = digits.fold(0, |high, byte| high << 7 | u64::from(byte & 0x7f));
    }
    Some(numbers)
}

impl Saved {
    /// A new worker. `worker` is random.
    pub fn new(worker: u64, shards: usize) -> Saved {
        Saved {
            worker,
            pace: Pace::default(),
            answered: Time(0),
            lease: Lease::default(),
            keeps_up: false,
            pause: (Time(0), 0),
            shards: vec![SavedShard::default(); shards],
        }
    }

    /// The client gets it at this time, so its next request shows how rarely it asks.
    pub fn answered_at(self, answered: Time) -> Saved {
        Saved { answered, ..self }
    }

    /// How many shards its stream has.
    pub fn shards(&self) -> usize {
        self.shards.len()
    }

    /// Appends its bytes.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (given_at, records) = self.pace.list.unwrap_or((self.answered, 0));
        let flags = u64::from(self.keeps_up)
            | u64::from(self.pace.size_doublings) << 1
            | u64::from(self.lease.grown_s) << 6
            | self.lease.until_s << 18;
        put(out, &[self.worker, self.pause.0.0, self.pause.1]);
        put(
            out,
            &[self.pace.doublings.into(), given_at.0, records, flags],
        );
        for it in &self.shards {
            let ((given, epoch), (gave_at, gave)) =
                (it.given.unwrap_or_default(), it.gave.unwrap_or_default());
            let free_since = it.free_since.unwrap_or_default();
            put(out, &[it.tenures, it.has_seen.into(), it.last_holder]);
            put(
                out,
                &[
                    it.given.map_or(0, |_| 1 + u64::from(it.silence_ms)),
                    given.0,
                    epoch.0.into(),
                    it.committed.0,
                ],
            );
            put(
                out,
                &[
                    it.check_at.0,
                    free_since.0,
                    it.avoid_until.0,
                    gave_at.0,
                    gave.0,
                ],
            );
        }
    }

    /// None if the bytes are no worker.
    pub fn read(mut bytes: &[u8]) -> Option<Saved> {
        let [
            worker,
            pause_until,
            pause_us,
            doublings,
            given_at,
            records,
            flags,
        ] = take(&mut bytes)?;
        let mut shards = Vec::new();
        while !bytes.is_empty() && shards.len() < MAX_SHARDS {
            let [tenures, has_seen, last_holder] = take(&mut bytes)?;
            let [is_held, given, epoch, committed] = take(&mut bytes)?;
            let [check_at, free_since, avoid_until, gave_at, gave] = take(&mut bytes)?;
            let epoch = u32::try_from(epoch).ok().filter(|it| *it <= EPOCH_MAX)?;
            shards.push(SavedShard {
                tenures,
                has_seen: has_seen > 0,
                given: (is_held > 0).then_some((Offset(given), Epoch(epoch))),
                committed: Offset(committed),
                silence_ms: is_held.saturating_sub(1) as u32,
                last_holder,
                check_at: Time(check_at),
                free_since: (free_since > 0).then_some(Time(free_since)),
                avoid_until: Time(avoid_until),
                gave: (gave_at > 0).then_some((Time(gave_at), Offset(gave))),
            });
        }
        let pace = Pace {
            doublings: doublings.min(Pace::DOUBLINGS_MOST.into()) as u32,
            list: (records > 0).then_some((Time(given_at), records)),
            size_doublings: (flags >> 1) as u32 & 0x1f,
        };
        let lease = Lease {
            grown_s: (flags >> 6) as u32 & 0xfff,
            until_s: flags >> 18,
        };
        let pause = (Time(pause_until), pause_us);
        (bytes.is_empty() && !shards.is_empty()).then_some(Saved {
            worker,
            pace,
            answered: Time(given_at),
            lease,
            keeps_up: flags & 1 > 0,
            pause,
            shards,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_kit::Dice;

    #[test]
    fn any_bytes_are_refused_or_survive_a_round_trip() {
        let (mut dice, mut accepted) = (Dice(1), 0);
        for _ in 0..10_000 {
            let bytes = Vec::from_iter((0..dice.below(120)).map(|_| dice.below(256) as u8));
            if let Some(saved) = Saved::read(&bytes) {
                let mut again = Vec::new();
                saved.write(&mut again);
                assert_eq!(Saved::read(&again), Some(saved));
                accepted += 1;
            }
        }
        assert!(accepted > 100);
    }
}
