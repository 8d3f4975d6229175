//! Decides what a target's answer means for each record and for the link.
//!
//! The table here is the whole error policy. A record is dropped only if the target refuses that
//! very record. An expired token, a full disk or a busy server is temporary, so the sender retries.
//! 409 never counts as delivered: an interrupted attempt may have left half a record at the target.
//! `sender.rs` acts on the verdict.

use super::http::{Attempt, RecordError};

/// What happens with a reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The target has the record, or the new labels.
    Delivered,
    /// The target has a record with this time, perhaps half-written: query the target first.
    Doubtful,
    /// Nothing was stored: send it again.
    Stays,
    /// The target may have stored all or part of the record: query the target before resending.
    Unknown,
    /// The target lacks the updated record: send the whole record with its current labels.
    Whole,
    /// One record fails the whole request: send half of the records. A record that fails alone is
    /// lost.
    Half,
    /// The target failed on this record: try three times, then it is lost.
    ThreeTries,
    /// The target will never take this record.
    Refused,
}

/// What happens with the link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    /// The target accepts requests.
    #[default]
    Open,
    /// The target accepts nothing now: wait for credit.
    Full,
    /// The target is away or busy: disconnected.
    Away,
    /// The target refuses the token: disconnected; read the token file again.
    Token,
    /// The bucket does not exist: create it once; if that is refused, disconnected.
    Bucket,
}

impl Link {
    /// What an operator can do about it.
    pub fn fix(self) -> &'static str {
        match self {
            Link::Open => "",
            Link::Full => "raise the target's quota or storage limit, or free disk space there",
            Link::Away => "check that the target runs, and the url and the network to it",
            Link::Token => "give the token in token_file the right to read and write the bucket",
            Link::Bucket => "create the bucket at the target, or correct its name",
        }
    }
}

/// Why a reference left its ring undelivered. After `Overflow` and `Ring` the record is requeued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// The ring was full.
    Overflow,
    /// Retention removed the record before it was sent.
    Trimmed,
    /// The ring file was damaged and made anew.
    Ring,
    /// The task was deleted.
    Removed,
    /// The target refused the record.
    Refused,
}

impl Loss {
    /// Every cause.
    pub const ALL: [Loss; 5] = [
        Loss::Overflow,
        Loss::Trimmed,
        Loss::Ring,
        Loss::Removed,
        Loss::Refused,
    ];

    /// The name in metrics and in `millrace forward list`.
    pub fn name(self) -> &'static str {
        match self {
            Loss::Overflow => "overflow",
            Loss::Trimmed => "trimmed",
            Loss::Ring => "ring",
            Loss::Removed => "removed",
            Loss::Refused => "refused",
        }
    }
}

/// Decides what a response means for one reference in the request. `status` is the HTTP status of
/// the whole request, or `None` if no response arrived. `error` is the target's error for this
/// record.
pub fn judge(status: Option<u16>, error: Option<&RecordError>, attempt: Attempt) -> (Fate, Link) {
    match (status, error) {
        (Some(200..=299), None) => (Fate::Delivered, Link::Open),
        (Some(200..=299), Some(error)) => judge_record(error, attempt),
        (Some(429), _) => (Fate::Stays, Link::Full),
        (Some(507), _) => (Fate::Unknown, Link::Full),
        (Some(401 | 403), _) => (Fate::Stays, Link::Token),
        (Some(404), _) if attempt == Attempt::Update => (Fate::Whole, Link::Open),
        (Some(400 | 413 | 422 | 431), _) => (Fate::Half, Link::Open),
        // No connection, timeout, 408, 409 (the entry is being deleted), 5xx, and any status that
        // ReductStore never sends.
        _ => (Fate::Unknown, Link::Away),
    }
}

fn judge_record(error: &RecordError, attempt: Attempt) -> (Fate, Link) {
    let says = |words: &str| error.message.contains(words);
    match error.code {
        404 if attempt == Attempt::Update => (Fate::Whole, Link::Open),
        404 => (Fate::Stays, Link::Bucket),
        // This conflict concerns the entry or its bucket, not the record.
        409 if says("being deleted") || attempt == Attempt::Update => (Fate::Stays, Link::Away),
        409 => (Fate::Doubtful, Link::Open),
        400 if says("Quota") => (Fate::Stays, Link::Full),
        500 if says("storage limit") || says("No space left") => (Fate::Stays, Link::Full),
        429 | 507 => (Fate::Stays, Link::Full),
        401 | 403 => (Fate::Stays, Link::Token),
        408 | 502..=504 => (Fate::Unknown, Link::Away),
        413 | 422 => (Fate::Refused, Link::Open),
        _ => (Fate::ThreeTries, Link::Open),
    }
}

#[cfg(test)]
#[path = "verdict_tests.rs"]
mod tests;
