//! The known defects that the simulator lets pass: a better design would not have them.
//!
//! This list may only shrink. The manual calls each a known defect, and a directed run must still
//! reach it, so that a fixed defect leaves the list (`star/scenarios/defects.rs`).

use super::rule::rules;

rules! {
    /// Such a reader forgets what it has read.
    LAST_BATCH_TRIMMED = "concepts/guarantees.md":
        "A reader that stands exactly at the log's start may not be told that its last batch was \
         truncated";
    /// At rest, such a reader starts again.
    READER_OF_THE_LOSER = "concepts/guarantees.md":
        "a reader of the loser's own records may get a timeout instead of `Truncated`";
    /// With damage to a second node, the run ends and is counted.
    LEFT_BEHIND = "concepts/guarantees.md":
        "A node of a promoted cluster that needs `star rejoin` does not vote";
}
