//! Small batches for one leader leave in rounds. These tests answer each request by hand.

use super::*;
use millrace_wire::body::{AppendOk, Error};
use millrace_wire::frame;
use millrace_wire::types::BlockNo;

struct Rounds {
    run: Run,
    /// The unanswered requests, with their shards and first sequence numbers.
    sent: Vec<(u16, u32, ConnectionId, u64)>,
}

impl Rounds {
    /// An eager producer that is connected to the leader of all 12 shards.
    fn new() -> Rounds {
        let mut world = World::new(12, 1);
        world.leaders.fill(0);
        let mut run = Run::at(world, SEEDS, options());
        run.session.is_eager = true;
        run.push(11);
        run.finish();
        Rounds {
            run,
            sent: Vec::new(),
        }
    }

    /// Each of these steps returns the shards whose batches have left.
    fn handle(&mut self, event: Event) -> Vec<u16> {
        self.run.session.handle(self.run.world.now, event);
        let before = self.sent.len();
        while let Some(action) = self.run.session.poll_action() {
            if let Action::Send {
                connection,
                head,
                payload,
            } = action
                && !payload.is_empty()
            {
                let header = frame::read_header(head.first_chunk().unwrap()).unwrap();
                let sequence = batch::client_half(&payload).base_sequence;
                self.sent
                    .push((header.log.shard.0, sequence, connection, header.correlation));
            }
        }
        self.sent[before..].iter().map(|it| it.0).collect()
    }

    fn wait_us(&mut self, us: u64) -> Vec<u16> {
        self.run.world.now = self.run.world.now.plus_us(us);
        self.handle(Event::Tick)
    }

    fn push(&mut self, shards: impl IntoIterator<Item = u16>) -> Vec<u16> {
        for shard in shards {
            self.run.world.now = self.run.world.now.plus_us(1);
            let record = NewRecord::new("").shard(shard);
            self.run
                .session
                .push(self.run.world.now, &record, 0)
                .unwrap();
        }
        self.wait_us(0)
    }

    fn answer(&mut self, shard: u16, body: impl Into<Body>) -> Vec<u16> {
        let at = self.sent.iter().position(|it| it.0 == shard).unwrap();
        let (_, _, connection, correlation) = self.sent.remove(at);
        self.handle(Event::Frame {
            connection,
            correlation,
            body: body.into(),
            payload: Default::default(),
        })
    }

    fn ack(&mut self, shard: u16) -> Vec<u16> {
        self.answer(
            shard,
            AppendOk {
                base_offset: Offset(0),
                block: BlockNo(0),
                epoch: Epoch(1),
            },
        )
    }
}

const NONE: [u16; 0] = [];

#[test]
fn the_last_answer_of_a_round_sends_all_waiting_batches_oldest_first() {
    let mut it = Rounds::new();
    assert_eq!(it.push([0, 1]), [0, 1]);
    assert_eq!(it.push([5, 3, 4, 3]), NONE);
    assert_eq!(it.ack(0), NONE);
    assert_eq!(it.ack(1), [5, 3, 4]);
}

#[test]
fn a_stuck_shard_delays_its_neighbours_once() {
    let mut it = Rounds::new();
    assert_eq!(it.push([0, 1]), [0, 1]);
    let opens_at = it.run.world.now.plus_us(5_000);
    it.ack(1);
    assert_eq!(it.push([0, 1]), NONE);
    assert_eq!(it.wait_us(4_000), NONE);
    assert_eq!(it.run.session.poll_timeout(), Some(opens_at));
    assert_eq!(it.wait_us(1_000), [0, 1]);
    for _ in 0..9 {
        assert_eq!(it.push([0, 1]), NONE);
        assert_eq!(it.ack(1), [1]);
    }
}

#[test]
fn a_retry_passes_a_shut_gate_before_the_later_records_of_its_shard() {
    let mut it = Rounds::new();
    assert_eq!(it.push([0, 1, 2]), [0, 1, 2]);
    assert_eq!(it.push([0, 3]), NONE);
    let code = Code::SequenceGap.number();
    assert_eq!(
        it.answer(
            0,
            Error {
                code,
                detail: 0,
                detail_two: 0
            }
        ),
        [0]
    );
    assert_eq!(it.wait_us(2_000), NONE);
    it.ack(1);
    assert_eq!(it.ack(2), [0, 3], "the refusal has counted as an answer");
    let sequences = it.sent.iter().filter(|it| it.0 == 0).map(|it| it.1);
    assert_eq!(Vec::from_iter(sequences), [0, 1]);
}

#[test]
fn a_flush_and_a_full_batch_pass_a_shut_gate() {
    let mut it = Rounds::new();
    it.run.session.options.max_batch_records = 2;
    assert_eq!(it.push([0]), [0]);
    assert_eq!(it.push([1, 2, 2]), [2]);
    it.run.session.flush(it.run.world.now);
    assert_eq!(it.wait_us(0), [1]);
}

#[test]
fn the_rest_of_a_round_that_was_cut_passes_its_gate() {
    let mut it = Rounds::new();
    assert_eq!(it.push(0..10), Vec::from_iter(0..8));
    assert_eq!(it.push([10]), NONE);
    assert_eq!([0, 1, 2].map(|shard| it.ack(shard)).concat(), [8, 9]);
}

#[test]
fn a_linger_that_was_set_has_no_gate() {
    let mut it = Rounds::new();
    (it.run.session.is_eager, it.run.session.options.linger_us) = (false, 0);
    assert_eq!([it.push([0, 1]), it.push([2])].concat(), [0, 1, 2]);
}

/// Sends so many records in each of 60 milliseconds, to a leader that answers within one. Returns
/// the batches of shard 0, and the milliseconds from the last record to the last outcome.
fn stream(shards: u16, records: u16, bytes: usize) -> (usize, u64) {
    let (mut it, mut batches, mut ms) = (Rounds::new(), 0, 0);
    it.run.session.options.max_in_flight_batches = 32;
    while ms < 60 || it.run.session.held_bytes() > 0 {
        for number in (0..records).filter(|_| ms < 60) {
            let record = NewRecord::new(vec![0; bytes]).shard(number % shards);
            it.run.session.push(it.run.world.now, &record, 0).unwrap();
        }
        it.wait_us(0);
        let due = Vec::from_iter(it.sent.iter().map(|it| it.0));
        it.wait_us(900);
        for shard in due {
            batches += usize::from(shard == 0);
            it.ack(shard);
        }
        it.run.world.now = it.run.world.now.plus_us(100);
        ms += 1;
    }
    (batches, ms - 60)
}

#[test]
fn only_a_fast_stream_to_many_shards_lingers_and_only_while_it_lasts() {
    let (batches, tail_ms) = stream(12, 240, 5000);
    assert!(batches <= 20 && tail_ms <= 5, "{batches} {tail_ms}");
    assert_eq!(stream(8, 240, 5000).0, 60, "few shards");
    assert_eq!(stream(12, 60, 20_000).0, 60, "a slow stream");
    assert_eq!(stream(12, 240, 2000).0, 60, "a small backlog");
}
