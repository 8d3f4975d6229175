//! Readers against a small cluster: every record once, in order, never back.

use super::*;
use crate::test_kit::{FORCED, Faults, World, star};
use bytes::Bytes;
use millrace_wire::body::Body;
use millrace_wire::limits::BATCH_HEADER;
use millrace_wire::record::{BatchBuilder, Record};
use proptest::prelude::*;

fn batch(records: &[(u64, &str)]) -> Bytes {
    let mut builder = BatchBuilder::new();
    for (timestamp, value) in records {
        builder.push(&Record::new(*timestamp, value.as_bytes()));
    }
    builder.finish().into()
}

struct Run {
    world: World,
    session: Reading,
    seen: Vec<(u64, String)>,
}

impl Run {
    fn new(options: ReaderOptions) -> Run {
        Run {
            world: World::new(1, 1),
            session: Reading::new(vec!["host:100".to_owned()], options),
            seen: Vec::new(),
        }
    }

    fn add(&mut self, records: &[(u64, &str)]) {
        let bytes = batch(records);
        let log = &mut self.world.logs[0];
        log.push(ShardId(0), &bytes);
        log.committed = log.end;
    }

    fn step(&mut self) {
        if !self.world.step(&mut self.session) {
            let now = self.world.now;
            let at = self.session.poll_timeout().unwrap_or(now.plus_us(1000));
            self.world.now = now.max(at);
            self.session.handle(self.world.now, Event::Tick);
        }
    }

    fn next(&mut self) -> Next {
        self.session.want(self.world.now);
        for _ in 0..100_000 {
            if let Some(next) = self.session.take(self.world.now) {
                if let Next::Batch(batch) = &next {
                    for (offset, record) in batch.records() {
                        let value = String::from_utf8_lossy(record.value).into_owned();
                        self.seen.push((offset.0, value));
                    }
                }
                return next;
            }
            self.step();
        }
        panic!("nothing comes: {:?}", self.session);
    }

    fn offsets(&self) -> Vec<u64> {
        self.seen.iter().map(|(offset, _)| *offset).collect()
    }
}

fn committed() -> ReaderOptions {
    ReaderOptions::new(ShardId(0))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 100,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// Each record is read once and in order, despite broken connections, duplicate frames and
    /// nodes that are not ready.
    #[test]
    fn every_record_comes_once_and_in_order(seed in any::<u64>(), from in 0..40_u64) {
        let mut run = Run::new(ReaderOptions {
            start: Start::Offset(Offset(from)),
            max_bytes: 300,
            timeout_us: u64::MAX / 4,
            ..committed()
        });
        run.world.dice.0 = seed;
        run.world.faults = Faults { network: true, ..Faults::default() };
        let mut count = 0;
        while count < 40 {
            let size = run.world.dice.below(5) + 1;
            run.add(&vec![(count, "v"); size]);
            count += size as u64;
        }
        loop {
            match run.next() {
                Next::Batch(_) => {}
                Next::End => break,
                Next::Failed(failure) => panic!("{failure}"),
            }
        }
        prop_assert_eq!(run.offsets(), (from..count).collect::<Vec<u64>>());
    }
}

/// The reader reports the end of the log only if a request sent after the application's call found
/// no records.
#[test]
fn the_reported_ends_never_lie_before_a_record_that_was_read() {
    let level = Some(ReadLevel::Committed);
    let mut run = Run::new(ReaderOptions {
        level,
        ..committed()
    });
    run.add(&[(1, "a")]);
    run.world.logs[0].committed = 0;
    assert_eq!(run.next(), Next::End);
    run.world.logs[0].committed = 1;
    assert!(matches!(run.next(), Next::Batch(_)));
    let ends = run.session.ends().expect("the node has reported them");
    assert_eq!((ends.readable, ends.held), (Offset(1), Offset(1)));
}

#[test]
fn a_record_acked_before_the_read_is_seen() {
    let mut run = Run::new(committed());
    run.add(&[(1, "a")]);
    assert!(matches!(run.next(), Next::Batch(_)));
    // The prefetch is in flight, and its answer has no records.
    for _ in 0..20 {
        run.world.step(&mut run.session);
    }
    run.add(&[(2, "b")]);
    assert!(matches!(run.next(), Next::Batch(_)));
    assert_eq!(run.next(), Next::End);
    let end = Offset(2);
    let ends = Ends {
        readable: end,
        held: end,
    };
    assert_eq!(run.session.ends(), Some(ends));
    run.add(&[(3, "c")]);
    assert!(matches!(run.next(), Next::Batch(_)));
    assert_eq!(run.offsets(), [0, 1, 2]);
}

#[test]
fn a_reader_that_follows_waits() {
    let mut run = Run::new(ReaderOptions {
        follow: true,
        timeout_us: 5_000_000,
        ..committed()
    });
    run.session.want(run.world.now);
    let start = run.world.now;
    while run.world.now < start.plus_us(20_000_000) {
        // The simulated cluster answers "no records" at once, but time still passes.
        run.world.now = run.world.now.plus_us(100_000);
        run.step();
        assert_eq!(run.session.take(run.world.now), None);
    }
    run.add(&[(1, "a")]);
    assert!(matches!(run.next(), Next::Batch(_)));
}

#[test]
fn a_reader_begins_at_a_time() {
    for (time, first) in [(0, 0), (5, 0), (6, 1), (7, 2), (8, 3), (11, 5), (12, 6)] {
        let start = Start::Time(time);
        let mut run = Run::new(ReaderOptions {
            start,
            ..committed()
        });
        run.add(&[(5, "a"), (6, "b")]);
        run.add(&[(7, "c"), (10, "d"), (9, "e")]);
        run.add(&[(11, "f")]);
        while run.next() != Next::End {}
        let expected: Vec<u64> = (first..6).collect();
        assert_eq!(run.offsets(), expected, "from time {time}");
    }
}

#[test]
fn a_batch_forgets_the_records_that_it_skips_and_keeps_the_times_of_the_others() {
    let mut run = Run::new(committed());
    run.add(&[(7, "a"), (10, "b"), (9, "c")]);
    let Next::Batch(mut batch) = run.next() else {
        panic!("a batch is there");
    };
    for (first, times) in [(1, &[10, 9][..]), (2, &[9]), (3, &[])] {
        let before = batch.body.len();
        batch.skip_to(Offset(first));
        let left = batch.records().map(|(at, it)| (at.0, it.timestamp));
        assert!(left.eq((first..).zip(times.iter().copied())));
        assert!(batch.body.len() < before);
    }
}

/// A node that lost the reader's last batch says so; the reader does not go on by itself.
#[test]
fn a_reader_stands_still_where_its_records_were_cut() {
    let mut run = Run::new(committed());
    run.add(&[(1, "a")]);
    run.add(&[(2, "b")]);
    while run.next() != Next::End {}
    // The node holds another batch there, of another epoch.
    let log = &mut run.world.logs[0];
    log.batches.pop();
    log.end = 1;
    let bytes = batch(&[(3, "other")]);
    log.push_of_epoch(ShardId(0), &bytes, Epoch(2));
    log.committed = log.end;
    for _ in 0..2 {
        let last_common = 1;
        assert_eq!(run.next(), Next::Failed(Failure::Truncated { last_common }));
    }
    run.session.seek(Start::Offset(Offset(1)));
    assert!(matches!(run.next(), Next::Batch(_)));
    assert_eq!(run.seen.last(), Some(&(1, "other".to_owned())));
}

#[test]
fn a_place_outside_the_log_is_told_with_its_bounds() {
    let mut run = Run::new(ReaderOptions {
        start: Start::Offset(Offset(7)),
        ..committed()
    });
    run.add(&[(1, "a")]);
    let (offset, start, end) = (7, 0, 1);
    let failure = Failure::OutOfRange { offset, start, end };
    assert_eq!(run.next(), Next::Failed(failure.clone()));
    assert_eq!(run.next(), Next::Failed(failure));
}

#[test]
fn the_first_record_is_the_first_one_kept() {
    let mut run = Run::new(committed());
    for time in 0..9 {
        run.add(&[(time, "a"), (time, "b")]);
    }
    run.world.logs[0].start = 6;
    assert!(matches!(run.next(), Next::Batch(_)));
    assert_eq!(run.seen.first(), Some(&(6, "a".to_owned())));
    // Once the reader has read a batch, a trim past its position is reported.
    run.world.logs[0].start = 18;
    while let Next::Batch(_) = run.next() {}
    run.session.seek(Start::Offset(Offset(6)));
    assert!(matches!(
        run.next(),
        Next::Failed(Failure::OutOfRange { start: 18, .. })
    ));
}

#[test]
fn a_log_where_nothing_happens_is_followed_beyond_the_time_out() {
    let mut run = Run::new(ReaderOptions {
        follow: true,
        timeout_us: 100_000,
        ..committed()
    });
    run.add(&[(1, "a")]);
    assert!(matches!(run.next(), Next::Batch(_)));
    run.session.want(run.world.now);
    for _ in 0..10 {
        // The node answers at the end of the long poll, well after the timeout.
        run.world.hung = vec![0, 1, 2];
        run.world.now = run.world.now.plus_us(1_000_000);
        run.session.handle(run.world.now, Event::Tick);
        run.world.hung.clear();
        for _ in 0..20 {
            run.step();
            assert_eq!(run.session.take(run.world.now), None);
        }
    }
    run.add(&[(2, "b")]);
    assert!(matches!(run.next(), Next::Batch(_)));
}

/// A batch is corrupted on its way from the node to the reader.
#[test]
fn a_damaged_batch_is_told_and_read_again() {
    let mut run = Run::new(committed());
    run.add(&[(1, "a")]);
    let whole = run.world.logs[0].batches[0].clone();
    let mut bad = whole.to_vec();
    bad[BATCH_HEADER + 3] ^= 1;
    run.world.logs[0].batches[0] = bad.into();
    let Next::Failed(Failure::Damaged { offset: 0, .. }) = run.next() else {
        panic!("bad bytes were taken");
    };
    run.world.logs[0].batches[0] = whole;
    assert!(matches!(run.next(), Next::Batch(_)));
}

/// Records before the start time are skipped, whatever happened to the first answer.
#[test]
fn a_damaged_answer_does_not_forget_the_time() {
    let mut run = Run::new(ReaderOptions {
        start: Start::Time(6),
        ..committed()
    });
    run.add(&[(5, "a"), (6, "b")]);
    run.add(&[(7, "c")]);
    let whole = run.world.logs[0].batches[1].clone();
    let mut bad = whole.to_vec();
    bad[BATCH_HEADER + 3] ^= 1;
    run.world.logs[0].batches[1] = bad.into();
    let next = run.next();
    let damaged = matches!(next, Next::Failed(Failure::Damaged { offset: 2, .. }));
    assert!(damaged, "{next:?}");
    run.world.logs[0].batches[1] = whole;
    while run.next() != Next::End {}
    assert_eq!(run.offsets(), [1, 2]);
}

/// An unrequested answer neither moves the reader nor counts as the end of the log.
#[test]
fn an_answer_to_another_question_moves_nobody() {
    let mut run = Run::new(committed());
    run.add(&[(1, "a"), (2, "b")]);
    while run.next() != Next::End {}
    run.add(&[(3, "c")]);
    for body in [
        millrace_wire::body::FindOk { offset: Offset(0) }.into(),
        Body::StatusOk(millrace_wire::body::StatusOk {}),
    ] {
        let now = run.world.now;
        run.session.want(now);
        let action = run.session.poll_action();
        let Some(Action::Send {
            connection, head, ..
        }) = action
        else {
            panic!("it asks: {action:?}");
        };
        let head = head.first_chunk().expect("a header");
        let correlation = millrace_wire::frame::read_header(head)
            .expect("a frame")
            .correlation;
        let payload = Bytes::new();
        run.session.handle(
            now,
            Event::Frame {
                connection,
                correlation,
                body,
                payload,
            },
        );
        let next = run.session.take(now);
        let told = matches!(next, Some(Next::Failed(Failure::Damaged { offset: 2, .. })));
        assert!(told, "{next:?}");
    }
    while run.next() != Next::End {}
    assert_eq!(run.offsets(), [0, 1, 2]);
}

#[test]
fn a_node_that_never_answers_is_told_in_time() {
    let mut run = Run::new(committed());
    run.add(&[(1, "a")]);
    assert!(matches!(run.next(), Next::Batch(_)));
    run.world.hung = vec![0, 1, 2];
    let start = run.world.now;
    let next = run.next();
    assert!(
        matches!(next, Next::Failed(Failure::NotTaken { .. })),
        "{next:?}"
    );
    let took_us = run.world.now.since_us(start);
    assert!((30_000_000..40_000_000).contains(&took_us), "{took_us} us");
}

/// If a node sends its metadata and then falls silent, the timeout error names that as the cause.
#[test]
fn a_node_that_falls_silent_is_named_as_the_cause() {
    let mut run = Run::new(ReaderOptions {
        timeout_us: 1_500_000,
        ..committed()
    });
    run.add(&[(1, "a")]);
    assert!(matches!(run.next(), Next::Batch(_)));
    run.world.hung = vec![0, 1, 2];
    match run.next() {
        Next::Failed(Failure::NotTaken { problem, .. }) => {
            assert_eq!(problem, "it is connected, but does not answer");
        }
        next => panic!("{next:?}"),
    }
}

#[test]
fn an_end_found_before_the_application_asked_is_not_told() {
    let mut run = Run::new(committed());
    run.add(&[(1, "a")]);
    run.session.want(run.world.now);
    for _ in 0..100 {
        run.step();
    }
    assert!(matches!(run.next(), Next::Batch(_)));
    run.add(&[(2, "b")]);
    assert!(matches!(run.next(), Next::Batch(_)));
    assert_eq!(run.next(), Next::End);
}

/// The next request leaves while the application still waits for the first batch. Its answer, that
/// the log ends there, arrives only after the application has asked again.
#[test]
fn an_end_found_for_an_earlier_call_is_not_told() {
    let mut late_calls = 0;
    for steps in 0..40 {
        let mut run = Run::new(committed());
        run.add(&[(1, "a")]);
        run.session.want(run.world.now);
        (0..steps).for_each(|_| run.step());
        if run.session.take(run.world.now).is_some() {
            late_calls += usize::from(run.session.all.is_fetching());
            run.add(&[(2, "b")]);
            assert!(matches!(run.next(), Next::Batch(_)), "after {steps} steps");
        }
    }
    assert!(late_calls > 0);
}

impl Run {
    /// A reader on the first site of a star, after it has read two batches.
    fn in_star(at: At, primary: usize) -> Run {
        let mut run = Run::new(ReaderOptions { at, ..committed() });
        run.world.topologies.fill(Some(star(1, primary)));
        run.add(&[(1, "a")]);
        run.add(&[(2, "b")]);
        while matches!(run.next(), Next::Batch(_)) {}
        assert_eq!(run.offsets(), [0, 1]);
        run
    }
}

#[test]
fn a_reader_stays_on_its_cluster_while_one_node_answers() {
    let mut run = Run::in_star(At::Leader, 0);
    run.world.topologies.fill(Some(star(2, 1)));
    run.world.hung = vec![0, 1];
    run.add(&[(3, "c")]);
    run.next();
    assert_eq!((run.offsets(), run.world.last_site), (vec![0, 1, 2], 0));
}

/// Guards against the bug of Strimzi issue 9609 and Pulsar issue 14817: consumers started over
/// after a failover.
#[test]
fn a_reader_goes_on_in_another_cluster_and_prefers_the_primary() {
    for is_silent in [false, true] {
        let mut run = Run::in_star(At::Leader, 2);
        run.world.lose_site(&mut run.session, 0, is_silent);
        let lost = run.world.now;
        run.add(&[(3, "c")]);
        run.next();
        assert_eq!((run.offsets(), run.world.last_site), (vec![0, 1, 2], 2));
        assert!((3_000_000..6_000_000).contains(&run.world.now.since_us(lost)));
    }
}

#[test]
fn a_reader_ahead_of_a_mirror_waits_and_then_goes_on_or_is_truncated() {
    for is_forced in [false, true] {
        let mut run = Run::in_star(At::Leader, 0);
        run.world.lose_site(&mut run.session, 0, false);
        run.world.logs[0] = Default::default();
        run.add(&[(1, "a")]);
        assert!(matches!(run.next(), Next::Failed(Failure::NotTaken { .. })));
        assert_ne!(run.world.last_site, 0);
        if is_forced {
            run.world.topologies.fill(Some(star(FORCED, 1)));
            run.world.logs[0].push_of_epoch(ShardId(0), &batch(&[(2, "x")]), Epoch(1 << 16));
            assert_eq!(
                run.next(),
                Next::Failed(Failure::Truncated { last_common: 1 })
            );
        } else {
            run.add(&[(2, "b")]);
            run.add(&[(3, "c")]);
            run.next();
            assert_eq!(run.offsets(), [0, 1, 2]);
        }
    }
}

#[test]
fn a_reader_asks_the_primary_about_a_batch_that_its_secondary_lacks() {
    let mut run = Run::in_star(At::Leader, 1);
    run.world.lagging_site = Some(0);
    run.world.logs[0] = Default::default();
    run.add(&[(1, "a")]);
    run.world.logs[0].push_of_epoch(ShardId(0), &batch(&[(2, "x")]), Epoch(1 << 16));
    let truncated = Failure::Truncated { last_common: 1 };
    assert_eq!(run.next(), Next::Failed(truncated));
}

#[test]
fn a_reader_outwaits_a_lagging_secondary_with_or_without_the_primary() {
    for has_primary in [true, false] {
        let mut run = Run::in_star(At::Leader, 1);
        run.world.lagging_site = Some(0);
        run.add(&[(3, "c")]);
        if !has_primary {
            run.world.lose_site(&mut run.session, 1, false);
        }
        assert!(matches!(run.next(), Next::Failed(Failure::NotTaken { .. })));
        run.world.lagging_site = None;
        run.next();
        assert_eq!((run.offsets(), run.world.last_site), (vec![0, 1, 2], 0));
    }
}

#[test]
fn a_reader_of_one_node_never_changes_its_cluster() {
    for at in [At::Seed, At::Node(NodeId(2))] {
        let mut run = Run::in_star(at, 1);
        run.world.lose_site(&mut run.session, 0, false);
        assert!(matches!(run.next(), Next::Failed(Failure::NotTaken { .. })));
        assert!(run.world.dialed.keys().all(|it| it.starts_with("host")));
    }
}

#[test]
fn a_time_is_found_inside_a_compact_batch_between_fixed_ones() {
    let mut run = Run::new(ReaderOptions {
        start: Start::Time(300),
        ..committed()
    });
    run.add(&[(10, "a")]);
    let mut builder = BatchBuilder::new();
    builder.compact().update();
    for (timestamp, value) in [(200, b"b"), (100, b"c"), (300, b"d"), (250, b"e")] {
        builder.push(&Record::new(timestamp, value));
    }
    run.world.logs[0].push(ShardId(0), &builder.finish().into());
    run.add(&[(400, "f")]);
    let Next::Batch(batch) = run.next() else {
        panic!("no batch");
    };
    assert!(batch.is_update());
    assert!(batch.records().map(|(_, it)| it.timestamp).eq([300, 250]));
    while run.next() != Next::End {}
    assert_eq!(
        run.seen,
        [(3, "d"), (4, "e"), (5, "f")].map(|(at, it)| (at, it.to_owned()))
    );
}
