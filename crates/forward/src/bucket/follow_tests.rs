//! Only an answer of the node tells whether a log was truncated.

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
