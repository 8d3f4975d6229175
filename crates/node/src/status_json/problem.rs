//! One problem in the status document: an element of `problems`.
//!
//! A reader chooses problems by their kind, severity and subject. The texts are for people, and may
//! change. `status/problems.rs` lists the kinds.

use millrace_wire::text::one_line;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Something that is wrong, as a node reports it. `Display` writes it as a line of `/healthz`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct ReportedProblem {
    /// A name such as `disk_hangs`.
    pub kind: String,
    /// Which probes fail because of the problem.
    pub severity: Severity,
    /// What has the problem.
    #[serde(flatten)]
    pub subject: Subject,
    /// What is wrong. Commands stand in backquotes.
    pub text: String,
    /// What helps; `None` if nothing does, or if `text` says it.
    pub fix: Option<String>,
}

/// How bad a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// Only a restart helps. `/livez` fails.
    Fatal,
    /// The node is starting or stopping, a log is closed, reads would be stale, or clients cannot
    /// connect. `/readyz` and `/healthz` fail. A rolling restart waits for readiness, so a problem
    /// that the next restart would not worsen, such as a full disk, is only `Unhealthy`.
    Unready,
    /// Needs attention, but works for now.
    Warning,
    /// The node is well, but sees that a peer, a secondary, a cursor or a task's target is not.
    Elsewhere,
    /// `/healthz` fails. A severity that a later version has added also counts as this one.
    #[serde(other)]
    Unhealthy,
}

impl Severity {
    /// Whether `/healthz` lists such a problem.
    pub fn fails_health(self) -> bool {
        matches!(self, Severity::Unready | Severity::Unhealthy)
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// What has a problem. The key `about` names the variant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(tag = "about", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Subject {
    /// One log.
    Log {
        /// The log's origin.
        origin: u32,
        /// The log's shard.
        shard: u16,
    },
    /// Another cluster of the star.
    Cluster {
        /// The cluster's id.
        cluster: u32,
    },
    /// The node's bucket, or one of the bucket's tasks.
    Bucket,
    /// Anything else.
    #[default]
    #[serde(other)]
    Node,
}

/// Marks the bucket's lines in `reasons`.
const BUCKET_MARK: &str = "bucket: ";

impl ReportedProblem {
    /// The text and the fix in one line, without the bucket's mark.
    pub fn text_and_fix(&self) -> String {
        let text = one_line(&self.text);
        match &self.fix {
            Some(fix) => format!("{text}; fix: {}", one_line(fix)),
            None => text.into_owned(),
        }
    }
}

impl fmt::Display for ReportedProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.subject == Subject::Bucket {
            f.write_str(BUCKET_MARK)?;
        }
        f.write_str(&self.text_and_fix())
    }
}
