//! Tests of single rules of the sender. `sender/model_tests.rs` tests all of them together.

use super::*;
use crate::rules::http::Answer;
use crate::rules::verdict::Loss;
use std::collections::BTreeSet;

const API: (&str, &str) = ("x-reduct-api", "1.21");
const START: u64 = 100 * SECOND;

fn references(sequences: std::ops::Range<u64>) -> Vec<Reference> {
    let write = |sequence| Reference {
        sequence,
        time: 1_000 + sequence,
        update: false,
    };
    sequences.map(write).collect()
}

/// A sender that has already queried the target for all records from before its start.
fn sender(entries: &[&str]) -> Sender {
    let mut sender = Sender::new(Settings::default(), 1, START);
    for entry in entries {
        sender.begin(entry, &references(0..1));
        sender.offer(entry, &references(0..1));
    }
    for _ in entries {
        assert_eq!(request(&mut sender, START).kind, Kind::Ask);
        sender.finish(START, answer(404));
    }
    for entry in entries {
        sender.offer(entry, &[]);
    }
    sender
}

fn request(sender: &mut Sender, now: u64) -> Request {
    match sender.next(now) {
        Next::Send(request) => request,
        Next::Wait(until) => panic!("waits for {} us", until - now),
    }
}

fn waits_until(sender: &mut Sender, now: u64) -> u64 {
    match sender.next(now) {
        Next::Send(request) => panic!("sends {request:?}"),
        Next::Wait(until) => until,
    }
}

fn report(reply: Reply, taken: usize) -> Report {
    Report {
        reply,
        taken,
        lost: Vec::new(),
        bytes: 1_000,
    }
}

/// A response with no per-record errors, to a request that was sent completely.
fn answer(status: u16) -> Report {
    report(Reply::Answer(Answer::read(status, [API], None)), usize::MAX)
}

fn record_errors(errors: &[(u64, &str)]) -> Report {
    let headers = errors
        .iter()
        .map(|(time, text)| (format!("x-reduct-error-{time}"), *text));
    let headers: Vec<(String, &str)> = headers.collect();
    let headers = headers.iter().map(|(name, text)| (&name[..], *text));
    report(
        Reply::Answer(Answer::read(200, headers.chain([API]), None)),
        usize::MAX,
    )
}

fn no_answer() -> Report {
    report(Reply::Nothing("connection refused".to_owned()), usize::MAX)
}

fn settled(actions: &[Action]) -> Vec<u64> {
    let sequences = actions.iter().filter_map(|action| match action {
        Action::Settle { sequences, .. } => Some(sequences.clone()),
        _ => None,
    });
    sequences.flatten().collect()
}

#[test]
fn requests_grow_on_a_fast_link_and_shrink_on_a_slow_one() {
    let mut sender = sender(&["a"]);
    let mut now = START;
    let mut next = 1;
    for (took, expected) in [
        (0, 1),
        (SECOND, 2),
        (SECOND, 4),
        (5 * SECOND, 8),
        (SECOND, 8),
        (11 * SECOND, 16),
        (SECOND, 8),
        (SECOND, 16),
        (SECOND, 32),
        (SECOND, 64),
        (SECOND, 80),
        (SECOND, 80),
    ] {
        sender.offer("a", &references(next..next + 80));
        let request = request(&mut sender, now);
        assert_eq!((request.kind, request.times.len()), (Kind::Write, expected));
        now += took;
        assert_eq!(settled(&sender.finish(now, answer(200))).len(), expected);
        next += expected as u64;
    }
    sender.offer("a", &references(next..next + 80));
    request(&mut sender, now);
    sender.finish(now, answer(503));
    now += 2 * SECOND;
    assert_eq!(request(&mut sender, now).kind, Kind::Ask);
    sender.finish(now, answer(404));
    assert_eq!(request(&mut sender, now).kind, Kind::Uptime);
    sender.finish(now, report(Reply::Uptime(1_000), 0));
    assert_eq!(request(&mut sender, now).times.len(), 1);
}

/// The retry delay doubles from 1 s to 60 s, with a jitter factor of 0.5 to 1.5. Retries never end.
#[test]
fn retries_slow_down_and_never_end() {
    let mut sender = sender(&["a"]);
    sender.offer("a", &references(1..2));
    let mut now = START;
    let mut factors = BTreeSet::new();
    for attempt in 0..100 {
        request(&mut sender, now);
        sender.finish(now, no_answer());
        let pause = (SECOND << attempt.min(6)).min(60 * SECOND);
        let waited = waits_until(&mut sender, now) - now;
        assert!(
            (pause / 2..=pause * 3 / 2).contains(&waited),
            "{attempt}: {waited}"
        );
        factors.insert(waited * 10 / pause);
        now += waited;
    }
    assert!(factors.len() > 8, "{factors:?}");
    let status = sender.status();
    assert_eq!(
        (status.word, status.since),
        (LinkStatus::Disconnected, START)
    );
    assert_eq!(status.cause, "connection refused");
}

#[test]
fn the_status_says_what_is_wrong_and_what_to_do() {
    for (reply, word, cause, reads_token) in [
        (
            no_answer(),
            LinkStatus::Disconnected,
            "connection refused",
            false,
        ),
        (answer(503), LinkStatus::Disconnected, "503", false),
        (answer(401), LinkStatus::Disconnected, "401", true),
        (answer(403), LinkStatus::Disconnected, "403", true),
        (answer(429), LinkStatus::WaitingForCredit, "429", false),
        (answer(507), LinkStatus::WaitingForCredit, "507", false),
        (
            record_errors(&[(1_001, "400,Quota of 'x' exceeded")]),
            LinkStatus::WaitingForCredit,
            "400 Quota of 'x' exceeded",
            false,
        ),
    ] {
        let mut sender = sender(&["a"]);
        sender.offer("a", &references(1..2));
        request(&mut sender, START);
        let actions = sender.finish(START, reply);
        assert!(settled(&actions).is_empty(), "{cause}");
        assert_eq!(actions.contains(&Action::ReadToken), reads_token, "{cause}");
        let status = sender.status().clone();
        assert_eq!((status.word, &status.cause[..]), (word, cause));
        assert!(!status.fix.is_empty(), "{cause}");
    }
}

#[test]
fn a_paused_sender_sends_nothing_until_it_is_resumed() {
    let mut sender = sender(&["a"]);
    sender.offer("a", &references(1..3));
    request(&mut sender, START);
    sender.pause(START + 1);
    assert_eq!(settled(&sender.finish(START + 2, answer(200))), [1]);
    waits_until(&mut sender, START + SECOND);
    assert_eq!(
        (sender.status().word, sender.status().since),
        (LinkStatus::Paused, START + 1)
    );
    sender.resume(START + SECOND);
    assert_eq!(request(&mut sender, START + SECOND).times, [1_002]);
    assert_eq!(sender.status().word, LinkStatus::Replicating);
}

/// Entries take turns, and one that is refused does not stop the others.
#[test]
fn entries_take_turns() {
    let mut sender = sender(&["a", "b", "c"]);
    let mut served = String::new();
    for _ in 0..9 {
        for entry in ["a", "b", "c"] {
            sender.offer(entry, &references(1..81));
        }
        let request = request(&mut sender, START);
        served += &request.entry;
        sender.finish(START, answer(200));
    }
    assert_eq!(served, "abcabcabc");

    let (mut now, mut sent) = (START, 0);
    while now < START + 100 * SECOND {
        for entry in ["a", "b"] {
            sender.offer(entry, &references(1_000..1_080));
        }
        now = match sender.next(now) {
            Next::Wait(until) => until,
            Next::Send(request) => {
                let reply = if request.entry == "a" {
                    no_answer()
                } else {
                    answer(200)
                };
                sent += settled(&sender.finish(now + SECOND / 10, reply)).len();
                now + SECOND / 10
            }
        };
    }
    assert!(
        sent > 10_000,
        "only {sent} records while another entry failed"
    );
}

#[test]
fn the_byte_rate_is_kept() {
    let mut sender = sender(&["a"]);
    sender.set(Settings {
        max_bytes_per_s: 10_000,
        trust_409: false,
    });
    let (mut now, mut bytes, mut next) = (START, 0, 1);
    while now < START + 60 * SECOND {
        sender.offer("a", &references(next..next + 80));
        now = match sender.next(now) {
            Next::Wait(until) => until,
            Next::Send(request) => {
                assert_eq!(request.bytes_most, 10_000);
                let taken = request.times.len().min(10);
                next += taken as u64;
                bytes += taken as u64 * 1_000;
                let mut report = answer(200);
                (report.taken, report.bytes) = (taken, taken as u64 * 1_000);
                sender.finish(now + SECOND / 10, report);
                now + SECOND / 10
            }
        };
    }
    assert!(
        (580_000..=620_000).contains(&bytes),
        "{bytes} bytes in a minute"
    );
}

/// The timeout is 30 s + bytes / rate, at a tenth of the measured rate and at least 4 KB/s.
#[test]
fn time_outs_follow_the_size_and_the_rate() {
    let mut sender = sender(&["a"]);
    assert_eq!(sender.time_out(0), 30 * SECOND);
    assert_eq!(sender.time_out(4_000_000), 1_030 * SECOND);
    let mut send = |now: u64, took, bytes, reply: Report| {
        sender.offer("a", &references(now / SECOND..now / SECOND + 1));
        request(&mut sender, now);
        sender.finish(now + took, Report { bytes, ..reply });
        sender.time_out(4_000_000)
    };
    assert_eq!(send(START, SECOND, 1_000_000, answer(200)), 70 * SECOND);
    // Only a long request gives a measurement of the link's bandwidth.
    assert_eq!(send(2 * START, SECOND / 10, 100, answer(200)), 70 * SECOND);
    assert_eq!(
        send(3 * START, 10 * SECOND, 5_000_000, answer(200)),
        110 * SECOND
    );
    // The next attempt gets more time: a fixed time-out repeats a large record for ever.
    assert_eq!(
        send(4 * START, 60 * SECOND, 4_000_000, no_answer()),
        1_030 * SECOND
    );
}

#[test]
fn a_request_holds_what_the_link_carries_in_ten_seconds() {
    let mut sender = sender(&["a"]);
    for (at, bytes, expected) in [
        (1, 8_000, 40_000),
        (2, 9_000_000, 80_000),
        (3, 0, BYTES_MOST),
    ] {
        sender.offer("a", &references(at..at + 1));
        assert_eq!(request(&mut sender, at * START).bytes_most, expected);
        sender.finish(
            at * START + SECOND,
            Report {
                bytes,
                ..answer(200)
            },
        );
    }
}

/// The first record is larger than the target's quota, or a middlebox cuts every request with it.
#[test]
fn a_record_that_never_gets_through_holds_up_no_other_and_is_kept() {
    let full = record_errors(&[(1_001, "500,storage limit exceeded")]);
    for failure in [full, no_answer()] {
        let mut sender = sender(&["a"]);
        let mut pending = references(1..500);
        let (mut now, mut attempts) = (START, 0);
        while !pending.is_empty() {
            assert!(now < START + 600 * SECOND, "{} are held up", pending.len());
            sender.offer("a", &pending);
            let request = match sender.next(now) {
                Next::Send(request) => request,
                Next::Wait(until) => {
                    now = until;
                    continue;
                }
            };
            let is_stuck = request.times.contains(&1_001) && attempts < 8;
            let report = match request.kind {
                Kind::Ask => answer(404),
                _ if is_stuck => {
                    attempts += 1;
                    assert_eq!(pending.len(), if attempts <= 3 { 499 } else { 1 });
                    failure.clone()
                }
                _ => answer(200),
            };
            let actions = sender.finish(now, report);
            assert!(
                !actions
                    .iter()
                    .any(|action| matches!(action, Action::Lose { .. }))
            );
            let settled = settled(&actions);
            pending.retain(|reference| !settled.contains(&reference.sequence));
        }
        assert_eq!(attempts, 8);
    }
}

/// Updates are sent first. A record that is written whole includes its updates.
#[test]
fn updates_go_first_and_one_record_is_sent_once() {
    let mut sender = sender(&["a"]);
    let of = |sequence, time, update| Reference {
        sequence,
        time,
        update,
    };
    let pending = [
        of(1, 10, false),
        of(2, 20, true),
        of(3, 10, true),
        of(4, 20, true),
    ];
    sender.offer("a", &pending);
    let update = request(&mut sender, START);
    assert_eq!((update.kind, &update.times[..]), (Kind::Update, &[20][..]));
    let not_found = record_errors(&[(20, "404,not found")]);
    assert!(settled(&sender.finish(START, not_found)).is_empty());
    let write = request(&mut sender, START);
    assert_eq!((write.kind, &write.times[..]), (Kind::Write, &[10, 20][..]));
    // Somebody else's record is there: it still gets the new labels.
    let actions = sender.finish(START, record_errors(&[(10, "409,already exists")]));
    assert_eq!(settled(&actions), [2, 4]);
    let later = START + 5 * SECOND;
    assert_eq!(request(&mut sender, later).kind, Kind::Ask);
    let listed = Reply::Listed {
        times: vec![10],
        others: Vec::new(),
        through: 10,
    };
    let actions = sender.finish(later, report(listed, usize::MAX));
    assert_eq!(settled(&actions), [1]);
    let update = request(&mut sender, later);
    assert_eq!((update.kind, &update.times[..]), (Kind::Update, &[10][..]));
    assert_eq!(settled(&sender.finish(later, answer(200))), [3]);
}

#[test]
fn only_the_record_that_spoils_a_request_is_lost() {
    let mut sender = sender(&["a"]);
    let (mut pending, mut lost, mut requests) = (references(1..1_001), Vec::new(), 0);
    while !pending.is_empty() {
        sender.offer("a", &pending[..pending.len().min(80)]);
        let times = request(&mut sender, START).times;
        let spoilt = times.iter().any(|time| time % 100 == 7);
        let actions = sender.finish(START, answer(if spoilt { 422 } else { 200 }));
        let settled = settled(&actions);
        pending.retain(|known| !settled.contains(&known.sequence));
        lost.extend(actions.into_iter().filter_map(|action| match action {
            Action::Lose { lost, .. } => Some((lost.time, lost.cause)),
            _ => None,
        }));
        requests += 1;
        assert!(requests < 300, "{requests} requests for 10 bad records");
    }
    let expected = (10..20).map(|hundred| (hundred * 100 + 7, Loss::Refused));
    assert_eq!(lost, expected.collect::<Vec<_>>());
}

/// A missing bucket answers 200 with a 404 for each record.
#[test]
fn a_missing_bucket_is_created_once() {
    let missing = || record_errors(&[(1_001, "404,Bucket 'x' is not found")]);
    let mut sender = sender(&["a"]);
    sender.offer("a", &references(1..2));
    request(&mut sender, START);
    assert!(settled(&sender.finish(START, missing())).is_empty());
    assert_eq!(request(&mut sender, START).kind, Kind::CreateBucket);
    sender.finish(START, answer(403));
    assert_eq!(
        (sender.status().word, &sender.status().cause[..]),
        (LinkStatus::Disconnected, "403")
    );
    let mut now = START;
    // Each retry tries to create the bucket again: the token may have more rights by now.
    for _ in 0..5 {
        now = waits_until(&mut sender, now);
        assert_eq!(request(&mut sender, now).kind, Kind::Write);
        sender.finish(now, missing());
        assert_eq!(request(&mut sender, now).kind, Kind::CreateBucket);
        assert_eq!(sender.finish(now, answer(403)), [Action::ReadToken]);
    }
    now = waits_until(&mut sender, now);
    assert!(now > START + 16 * SECOND, "retries do not slow down");
    request(&mut sender, now);
    sender.finish(now, missing());
    request(&mut sender, now);
    assert_eq!(sender.finish(now, answer(200)), []);
    request(&mut sender, now);
    assert_eq!(settled(&sender.finish(now, answer(200))), [1]);
}

/// A full target still answers queries. Those answers must not hide that it is full or speed up the
/// retries.
#[test]
fn only_a_record_that_arrives_ends_a_failure() {
    let mut sender = sender(&["a"]);
    sender.offer("a", &references(1..2));
    let mut now = START;
    for attempt in 0..10 {
        if attempt > 0 {
            assert_eq!(request(&mut sender, now).kind, Kind::Ask);
            sender.finish(
                now,
                report(
                    Reply::Listed {
                        times: Vec::new(),
                        others: Vec::new(),
                        through: 1_001,
                    },
                    0,
                ),
            );
        }
        assert_eq!(request(&mut sender, now).kind, Kind::Write);
        sender.finish(now, answer(507));
        let status = sender.status();
        assert_eq!(
            (status.word, status.since),
            (LinkStatus::WaitingForCredit, START)
        );
        now = waits_until(&mut sender, now);
    }
    assert!(now > START + 100 * SECOND, "retries do not slow down");
}

/// A broken connection leaves half a record at the target, which answers 409 but never lists it.
#[test]
fn an_unfinished_record_is_sent_to_resent() {
    let mut sender = sender(&["camera-1"]);
    sender.offer("camera-1", &references(1..2));
    request(&mut sender, START);
    sender.finish(START, no_answer());
    let mut now = waits_until(&mut sender, START);
    let nothing = || {
        report(
            Reply::Listed {
                times: Vec::new(),
                others: Vec::new(),
                through: 1_001,
            },
            0,
        )
    };
    assert_eq!(request(&mut sender, now).kind, Kind::Ask);
    sender.finish(now, nothing());
    assert_eq!(request(&mut sender, now).kind, Kind::Write);
    let taken = record_errors(&[(1_001, "409,already exists")]);
    assert_eq!(sender.finish(now, taken), []);
    while let Next::Wait(until) = sender.next(now) {
        now = until;
    }
    assert!((START + 5 * SECOND..START + 6 * SECOND).contains(&now));
    sender.finish(now, nothing());
    let resent = request(&mut sender, now);
    assert_eq!(
        (resent.kind, &resent.target_entry()[..]),
        (Kind::Write, "camera-1/resent")
    );
    let counts = Counts {
        delivered: 1,
        resent: 1,
        ..Counts::default()
    };
    let entry = "camera-1".to_owned();
    assert!(
        sender
            .finish(now, answer(200))
            .contains(&Action::Count { entry, counts })
    );
}

/// After a restart, the oldest references may already have been sent. Each reference found at the
/// target extends that range by the same length.
#[test]
fn references_from_before_the_start_are_asked_about() {
    let mut sender = Sender::new(Settings::default(), 1, START);
    let (mut pending, mut asked) = (references(0..1_000), BTreeSet::new());
    sender.begin("a", &pending[..80]);
    while !pending.is_empty() {
        sender.offer("a", &pending[..pending.len().min(80)]);
        let request = request(&mut sender, START);
        let report = if request.kind == Kind::Ask {
            asked.extend(request.times.iter().copied());
            let there = request.times.iter().copied().filter(|time| *time < 1_200);
            report(
                Reply::Listed {
                    times: there.collect(),
                    others: Vec::new(),
                    through: u64::MAX,
                },
                0,
            )
        } else {
            assert!(request.times[0] >= 1_200);
            answer(200)
        };
        let settled = settled(&sender.finish(START, report));
        pending.retain(|known| !settled.contains(&known.sequence));
    }
    assert_eq!(asked, (1_000..1_359).collect());
}
