//! Producers that count as Kafka's do: they resume after the log has forgotten them, and their
//! sequences wrap at 2^31. The tests drive their sets frame by frame (`lockstep.rs`).

use super::lockstep::Lockstep;
use millrace::shard::{Attempt, Event, Role};
use millrace::types::Level;
use millrace::wire::body::Body;
use millrace::wire::code::Code;
use millrace::wire::record::{BatchBuilder, Record};

const WRAP: u32 = 1 << 31;

fn led_set() -> Lockstep {
    let mut set = Lockstep::new(3);
    set.run_until("node 1 leads", |set| set.status(1).role == Role::Leader);
    set.run_for(500_000);
    set
}

/// Appends three records of producer 7 at a node. Returns their offset, or the refusal.
fn append(set: &mut Lockstep, node: u32, sequence: u32, attempt: Attempt) -> Result<u64, Code> {
    let mut builder = BatchBuilder::new();
    builder.producer(7, 0, sequence);
    (0..3).for_each(|_| builder.push(&Record::new(1, b"record")));
    let batch = builder.finish();
    let buffer = set.node(node).buffers.put(&batch).expect("room");
    let request = set.ask(node, |request| Event::Append {
        request,
        level: Level::Quorum,
        timeout_ms: 60_000,
        buffer,
        start: 0,
        len: batch.len(),
        condition: None,
        attempt,
    });
    set.settle();
    match set.answer(request) {
        Some(Body::AppendOk(ok)) => Ok(ok.base_offset.0),
        _ => Err(set.refusal(request).expect("an answer").0),
    }
}

#[test]
fn only_an_unknown_producer_resumes_at_any_sequence() {
    let set = &mut led_set();
    assert_eq!(
        append(set, 1, 50, Attempt::First),
        Err(Code::UnknownProducer)
    );
    assert_eq!(append(set, 1, 50, Attempt::Resuming), Ok(0));
    assert_eq!(append(set, 1, 50, Attempt::Resuming), Ok(0));
    assert_eq!(
        append(set, 1, 60, Attempt::Resuming),
        Err(Code::SequenceGap)
    );
    assert_eq!(append(set, 1, 53, Attempt::First), Ok(3));
}

#[test]
fn retries_on_both_sides_of_the_wrap_are_known_to_the_next_leader() {
    // Kafka's clients go on at 1, and ours at 2^31 + 1.
    for after_wrap in [1, WRAP + 1] {
        let set = &mut led_set();
        let sequences = [WRAP - 5, WRAP - 2, after_wrap, after_wrap + 3];
        for (offset, sequence) in (0..).step_by(3).zip(sequences) {
            assert_eq!(append(set, 1, sequence, Attempt::Resuming), Ok(offset));
        }
        let leader = set.depose_node_1();
        for (offset, sequence) in (0..).step_by(3).zip(sequences) {
            assert_eq!(append(set, leader, sequence, Attempt::First), Ok(offset));
        }
        let [next, later] = [after_wrap + 6, after_wrap + 9];
        assert_eq!(
            append(set, leader, later, Attempt::First),
            Err(Code::SequenceGap)
        );
        assert_eq!(append(set, leader, next, Attempt::First), Ok(12));
    }
}
