//! How the indexer's reader judges the answers of its node.

use super::*;

#[test]
fn a_failed_read_does_not_clear_a_log() {
    let judge = |failure| last_common(Err(ClientError::Failed(failure)));
    let outside = |offset| Failure::OutOfRange {
        offset,
        start: 10,
        end: 20,
    };
    let refused = Failure::Refused {
        code: None,
        details: [0; 2],
    };
    assert!(matches!(last_common(Ok(None)), Ok(None)));
    assert!(matches!(judge(outside(5)), Ok(None)));
    let truncated = Failure::Truncated { last_common: 12 };
    assert!(matches!(judge(truncated), Ok(Some(12))));
    // The node lags, or cannot read the log now.
    assert!(matches!(judge(outside(25)), Err(Trouble::Node(_))));
    assert!(matches!(judge(refused), Err(Trouble::Node(_))));
}

#[test]
fn the_index_waits_neither_for_new_records_nor_for_truncated_ones() {
    let answers = |all: [(u64, u64); 3]| {
        let mut first = None;
        all.map(|(readable, held)| {
            let (readable, held) = (Offset(readable), Offset(held));
            is_behind(Some(Ends { readable, held }), &mut first)
        })
    };
    assert_eq!(answers([(5, 20), (19, 30), (20, 40)]), [true, true, false]);
    assert_eq!(answers([(5, 20), (5, 15), (15, 15)]), [true, true, false]);
}
