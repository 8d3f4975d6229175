//! The bytes of a ring's state in the index.

use super::*;

#[test]
fn a_state_reads_with_and_without_its_checksum() {
    let bytes: Vec<u8> = (1..=17_u64).flat_map(u64::to_be_bytes).collect();
    let state = RingState::from_bytes(&bytes);
    assert_eq!((state.totals.written, state.totals.read), (1, 2));
    assert_eq!((state.oldest, state.tally.queued), (3, 4));
    assert_eq!(state.tally.lost, [12, 13, 14, 15, 16]);
    assert_eq!(state.checksum, Some(17));
    assert_eq!(state.to_bytes(), bytes);
    let older = RingState::from_bytes(&bytes[..16 * 8]);
    assert_eq!((older.tally, older.checksum), (state.tally, None));
}
