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
}
