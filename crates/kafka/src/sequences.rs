//! Decides whether a gap in a producer's sequence is real.
//!
//! A batch that does not continue its producer's sequence may just have overtaken a failed one.
//! Clients retry in order. So a gap is real only if the lowest failed sequence meets it again. A
//! producer that the log has forgotten goes on at once, unless a lower sequence has failed.

use crate::limits::{FAILED_SEQUENCE_MS, FAILED_SEQUENCES};
use millrace_wire::producers::distance;
use std::collections::BTreeMap;

/// A producer's id and epoch, and a hash of the topic and partition.
pub type Sender = (u64, u16, u64);

/// How a failed sequence relates to the sender's other failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// A lower one may have failed before.
    Later,
    Lowest,
    /// It was the lowest one already.
    Again,
}

/// The lowest failed sequence of each sender, and when it last failed.
#[derive(Debug, Default)]
pub struct FailedSequences {
    lowest: BTreeMap<Sender, (u32, u64)>,
    swept_ms: u64,
}

impl FailedSequences {
    /// Notes a failure.
    pub fn note_failure(&mut self, sender: Sender, sequence: u32, now_ms: u64) -> Rank {
        let is_fresh = |at_ms: u64| now_ms.saturating_sub(at_ms) < FAILED_SEQUENCE_MS;
        if !is_fresh(self.swept_ms) {
            self.lowest.retain(|_, (_, at_ms)| is_fresh(*at_ms));
            self.swept_ms = now_ms;
        }
        let known = self.lowest.get(&sender).filter(|it| is_fresh(it.1));
        let known = known.map(|it| it.0);
        let is_lowest = known.is_none_or(|it| distance(sequence, it) < 1 << 30);
        if !is_lowest || known.is_none() && self.lowest.len() >= FAILED_SEQUENCES {
            return Rank::Later;
        }
        self.lowest.insert(sender, (sequence, now_ms));
        if known == Some(sequence) {
            Rank::Again
        } else {
            Rank::Lowest
        }
    }

    pub fn note_success(&mut self, sender: Sender) {
        self.lowest.remove(&sender);
    }
}

#[cfg(test)]
mod tests {
    use super::Rank::{Again, Later, Lowest};
    use super::*;

    const SENDER: Sender = (7, 0, 13);

    #[test]
    fn only_the_lowest_sequence_fails_twice() {
        // The second pair lies on both sides of the wrap.
        for [low, high] in [[10, 20], [(1 << 31) - 5, 5]] {
            let mut failed = FailedSequences::default();
            let mut fail = |sequence| failed.note_failure(SENDER, sequence, 0);
            let again = [high, low, high, high, low].map(&mut fail);
            assert_eq!(again, [Lowest, Lowest, Later, Later, Again]);
        }
    }

    #[test]
    fn a_success_and_time_make_it_forget() {
        let mut failed = FailedSequences::default();
        failed.note_failure(SENDER, 10, 0);
        failed.note_success(SENDER);
        assert_eq!(failed.note_failure(SENDER, 10, 1), Lowest);
        assert_eq!(failed.note_failure(SENDER, 10, 1 + FAILED_SEQUENCE_MS), Lowest);
        assert_eq!(failed.note_failure(SENDER, 10, 2 + FAILED_SEQUENCE_MS), Again);
    }

    #[test]
    fn a_full_table_takes_a_producer_once_others_have_expired() {
        let mut failed = FailedSequences::default();
        for id in 0..FAILED_SEQUENCES as u64 {
            failed.note_failure((100 + id, 0, 0), 1, 0);
        }
        let mut fail = |now_ms| failed.note_failure(SENDER, 1, now_ms);
        let again = [1, 2, FAILED_SEQUENCE_MS, FAILED_SEQUENCE_MS + 1].map(&mut fail);
        assert_eq!(again, [Later, Later, Lowest, Again]);
    }
}
