//! The records of one shard that are handled, although an earlier record is not.
//!
//! Offsets without a record count as handled.
//!
//! The log stores one offset for a shard, so this set lives only in the reader. `delivery.rs` keeps
//! it small: a shard waits once it is a window ahead of its first unhandled record.

use millrace_wire::types::Offset;
use std::collections::BTreeMap;
use std::ops::Range;

/// Runs of offsets that neither touch nor overlap: the end of each, by its start.
#[derive(Debug, Default)]
pub(super) struct Handled(BTreeMap<Offset, Offset>);

impl Handled {
    pub fn insert(&mut self, run: Range<Offset>) {
        let before = self.0.range(..=run.start).next_back();
        let start = before
            .filter(|(_, end)| **end >= run.start)
            .map_or(run.start, |(start, _)| *start);
        let joined = self.0.extract_if(start..=run.end, |_, _| true);
        let end = joined.fold(run.end, |end, (_, other)| end.max(other));
        self.0.insert(start, end);
    }

    /// The first offset from this one on that is not in the set.
    pub fn skip(&self, offset: Offset) -> Offset {
        let run = self.0.range(..=offset).next_back();
        run.map_or(offset, |(_, end)| offset.max(*end))
    }

    /// The start of the first run above this offset.
    pub fn next_after(&self, offset: Offset) -> Option<Offset> {
        let later = Offset(offset.0.saturating_add(1));
        self.0.range(later..).next().map(|(start, _)| *start)
    }

    /// Forgets the runs that end at or below this offset.
    pub fn forget_below(&mut self, offset: Offset) {
        while let Some(first) = self.0.first_entry().filter(|it| *it.get() <= offset) {
            first.remove();
        }
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn forget_lower_half(&mut self) {
        if let Some(&middle) = self.0.keys().nth(self.0.len() / 2) {
            self.0 = self.0.split_off(&middle);
        }
    }

    pub fn forget_from(&mut self, offset: Offset) {
        self.0.split_off(&offset);
        if let Some(end) = self.0.values_mut().next_back() {
            *end = offset.min(*end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_kit::Dice;

    #[test]
    fn the_runs_agree_with_a_plain_list() {
        let (mut dice, mut runs, mut plain) = (Dice(1), Handled::default(), [false; 64]);
        for _ in 0..10_000 {
            let (start, length) = (dice.below(60) as u64, 1 + dice.below(3) as u64);
            if dice.below(20) == 0 {
                runs.forget_from(Offset(start));
                plain[start as usize..].fill(false);
            } else {
                runs.insert(Offset(start)..Offset(start + length));
                plain[start as usize..][..length as usize].fill(true);
            }
            let at = dice.below(60) as u64;
            let unhandled = (at..).find(|it| !plain[*it as usize]).unwrap();
            assert_eq!(runs.skip(Offset(at)), Offset(unhandled));
            let next = (unhandled..64).find(|it| plain[*it as usize]);
            assert_eq!(runs.next_after(Offset(unhandled)), next.map(Offset));
        }
    }
}
