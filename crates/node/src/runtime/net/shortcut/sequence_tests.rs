//! Two ends of a link, with a shortcut that loses, delays, repeats and reorders frames.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// One end, and the frames that it has sent. A frame is a label and a serial number.
#[derive(Default)]
struct End {
    sequence: Sequence,
    direct: VecDeque<Vec<u8>>,
    shortcut: VecDeque<Vec<u8>>,
    sent: u64,
    got: u64,
}

impl End {
    /// Returns whether it took the shortcut.
    fn send(&mut self, bytes: usize) -> bool {
        let mut frame = [self.sequence.label(0).0, self.sent]
            .map(u64::to_le_bytes)
            .concat();
        frame.resize(bytes, 0);
        self.sent += 1;
        let has_room = self.sequence.has_room(bytes);
        if has_room {
            self.shortcut.push_back(frame.clone());
            self.sequence.sent_by_shortcut(frame, bytes > 16);
        } else {
            self.direct.extend(self.sequence.sent_directly(bytes));
            self.direct.push_back(frame);
        }
        has_room
    }

    fn receive(&mut self, frames: impl IntoIterator<Item = Vec<u8>>, by_shortcut: bool) {
        for frame in frames {
            let [label, serial] = [0, 1].map(|at| u64::from_le_bytes(frame.as_chunks().0[at]));
            if self.sequence.takes(Label(label), by_shortcut) {
                assert_eq!(serial, self.got);
                self.got += 1;
            }
        }
    }

    fn end_period(&mut self) {
        self.direct.extend(self.sequence.end_period());
    }
}

/// One period with so many round trips. Returns how many frames took the shortcut.
fn period(ends: &mut [End; 2], trips: usize) -> usize {
    let mut count = 0;
    for _ in 0..2 * trips {
        let [one, other] = ends;
        count += usize::from(one.send(100));
        other.receive(one.direct.drain(..), false);
        other.receive(one.shortcut.drain(..), true);
        ends.reverse();
    }
    ends.iter_mut().for_each(End::end_period);
    count
}

#[test]
fn the_window_follows_what_the_line_has_carried() {
    let mut ends = Default::default();
    assert_eq!(
        [3, 3, 40, 40].map(|trips| period(&mut ends, trips)),
        [0, 0, 0, 80]
    );
    assert_eq!((0..50).filter(|_| ends[0].send(100)).count(), 10);
}

#[test]
fn a_link_avoids_a_shortcut_that_has_lost_a_block() {
    let mut ends = Default::default();
    period(&mut ends, 40);
    assert!(ends[0].send(100));
    ends[0].shortcut.clear();
    (0..2).for_each(|_| ends[0].end_period());
    assert!((0..50).all(|_| period(&mut ends, 40) <= 40));
    assert_eq!(period(&mut ends, 40), 80);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_frame_arrives_once_and_in_order(
        first in WRAP - 100..WRAP,
        steps in prop::collection::vec((0..16, any::<bool>()), 0..200),
    ) {
        let mut ends: [End; 2] = Default::default();
        for End { sequence, .. } in &mut ends {
            (sequence.sent, sequence.confirmed, sequence.taken) = (first, first, first);
        }
        period(&mut ends, 40);
        for (step, turns) in steps {
            ends.swap(0, usize::from(turns));
            let [one, other] = &mut ends;
            match step {
                0..4 => _ = one.send(16),
                4 => _ = one.send(400),
                5..8 => other.receive(one.direct.pop_front(), false),
                8..11 => other.receive(one.shortcut.pop_front(), true),
                11 => other.receive(one.shortcut.back().cloned(), true),
                12 => _ = one.shortcut.pop_front(),
                13 => one.end_period(),
                _ => _ = period(&mut ends, 8),
            }
        }
        for _ in 0..2 {
            let [one, other] = &mut ends;
            (0..2).for_each(|_| one.end_period());
            other.receive(one.direct.drain(..), false);
            prop_assert_eq!(other.got, one.sent);
            ends.reverse();
        }
    }
}
