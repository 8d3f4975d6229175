//! Tests the verdict for each kind of error that a target can return.

use super::*;

const WRITE: Attempt = Attempt::Write;
const UPDATE: Attempt = Attempt::Update;

#[derive(Clone, Copy)]
struct Row {
    name: &'static str,
    status: u16,
    error: Option<(u16, &'static str)>,
    attempt: Attempt,
    expected: (Fate, Link),
}

/// An error of the whole request.
fn whole(name: &'static str, status: u16, attempt: Attempt, fate: Fate, link: Link) -> Row {
    let expected = (fate, link);
    Row {
        name,
        status,
        error: None,
        attempt,
        expected,
    }
}

/// An error of one record.
fn record(
    name: &'static str,
    error: (u16, &'static str),
    attempt: Attempt,
    fate: Fate,
    link: Link,
) -> Row {
    let error = Some(error);
    Row {
        error,
        ..whole(name, 200, attempt, fate, link)
    }
}

fn check(rows: &[Row]) {
    for row in rows {
        let error = row.error.map(|(code, message)| RecordError {
            code,
            message: message.to_owned(),
        });
        // 0 stands for no answer.
        let status = (row.status > 0).then_some(row.status);
        let verdict = judge(status, error.as_ref(), row.attempt);
        assert_eq!(
            verdict, row.expected,
            "{}: {} {:?}",
            row.name, row.status, row.error
        );
    }
}

#[test]
fn errors_of_a_whole_request_never_drop_a_record_unless_it_fails_alone() {
    use Fate::{Half, Stays, Unknown, Whole};
    use Link::{Away, Full, Open, Token};
    let mut rows = vec![
        whole(
            "no connection, time-out, TLS error",
            0,
            WRITE,
            Unknown,
            Away,
        ),
        whole("no connection while updating", 0, UPDATE, Unknown, Away),
        whole("busy", 429, WRITE, Stays, Full),
        whole("disk full", 507, WRITE, Unknown, Full),
        whole("entry or bucket missing", 404, UPDATE, Whole, Open),
        whole("entry or bucket being deleted", 409, WRITE, Unknown, Away),
        whole("wrong address", 404, WRITE, Unknown, Away),
        whole("moved", 301, WRITE, Unknown, Away),
    ];
    for status in [408, 500, 502, 503, 504] {
        rows.push(whole("away or busy", status, WRITE, Unknown, Away));
    }
    for status in [401, 403] {
        rows.push(whole(
            "wrong token or no right",
            status,
            WRITE,
            Stays,
            Token,
        ));
        rows.push(whole(
            "wrong token or no right",
            status,
            UPDATE,
            Stays,
            Token,
        ));
    }
    for status in [400, 413, 422, 431] {
        rows.push(whole(
            "one record spoils the request",
            status,
            WRITE,
            Half,
            Open,
        ));
        rows.push(whole(
            "one record spoils the request",
            status,
            UPDATE,
            Half,
            Open,
        ));
    }
    check(&rows);
}

#[test]
fn errors_of_a_record_settle_what_can_be_settled() {
    use Fate::{Delivered, Doubtful, Refused, Stays, ThreeTries, Whole};
    use Link::{Away, Bucket, Full, Open};
    let exists = (409, "A record with timestamp 5 already exists");
    let deleted = (409, "Entry 'a' in bucket 'b' is being deleted");
    let quota = (400, "Quota of 'central' exceeded");
    let too_large = (500, "Failed to keep quota of 'central'");
    let name = (422, "Entry name can contain only letters");
    check(&[
        whole("stored", 200, WRITE, Delivered, Open),
        record(
            "the bucket does not exist",
            (404, "Bucket"),
            WRITE,
            Stays,
            Bucket,
        ),
        record(
            "the record is not there yet",
            (404, "Record"),
            UPDATE,
            Whole,
            Open,
        ),
        record(
            "there already, or half of it",
            exists,
            WRITE,
            Doubtful,
            Open,
        ),
        record("being deleted", deleted, WRITE, Stays, Away),
        record("the target is full", quota, WRITE, Stays, Full),
        record(
            "the target's disk is full",
            (507, "Not enough"),
            WRITE,
            Stays,
            Full,
        ),
        record(
            "the server is full",
            (500, "storage limit exceeded"),
            WRITE,
            Stays,
            Full,
        ),
        record(
            "the disk is full",
            (500, "No space left on device"),
            WRITE,
            Stays,
            Full,
        ),
        record("too large for a millrace", (413, ""), WRITE, Refused, Open),
        record("name or label not allowed", name, WRITE, Refused, Open),
        record(
            "larger than the whole quota",
            too_large,
            WRITE,
            ThreeTries,
            Open,
        ),
        record("an unreadable error", (0, ""), WRITE, ThreeTries, Open),
    ]);
}

/// The names are part of the metrics.
#[test]
fn the_five_causes_of_loss_have_names() {
    let names = Loss::ALL.map(Loss::name);
    assert_eq!(names, ["overflow", "trimmed", "ring", "removed", "refused"]);
}
