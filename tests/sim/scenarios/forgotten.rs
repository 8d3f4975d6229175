//! The real producer, on a log that has more producers than it remembers.

use super::{Traced, world};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::runs::runs_exactly;
use crate::set::options::Options;
use crate::set::world::World;
use crate::workers::line::{Line, address};
use millrace::client::{Failure, NewRecord, ProducerOptions, Producing, Session};
use millrace::types::{Offset, Time};
use millrace::wire::body::Body;

const QUIET: u64 = 5_000;

struct Producer {
    session: Producing<()>,
    line: Line,
    hears_acks: bool,
}

type Outcome = Option<Result<Offset, Failure>>;

impl Producer {
    fn connect(id: u64, world: &mut World) -> Result<Producer, Verdict> {
        let mut producer = Producer {
            session: Producing::new(vec![address(0)], ProducerOptions::new(id)).eager(),
            line: Line::default(),
            hears_acks: true,
        };
        producer.run(world, 3)?;
        Ok(producer)
    }

    fn append(&mut self, world: &mut World) -> Result<Outcome, Verdict> {
        // The checkers take the first eight bytes for the id of the append.
        let record = NewRecord::new(world.now_us.to_le_bytes());
        self.session.push(Time(world.now_us), &record, ()).unwrap();
        self.run(world, 500)
    }

    /// Runs until a record has its outcome, or for so many steps of 200 microseconds.
    fn run(&mut self, world: &mut World, steps: u32) -> Result<Outcome, Verdict> {
        for _ in 0..steps {
            let mut next = Some(millrace::client::Event::Tick);
            while let Some(event) = next {
                self.session.handle(Time(world.now_us), event);
                while let Some(action) = self.session.poll_action() {
                    self.line.carry_out(world, action);
                }
                next = self.line.pop(world);
            }
            if let Some(done) = self.session.poll_done() {
                return Ok(Some(done.outcome));
            }
            world.run_for(200)?;
            for (to, body, payload) in std::mem::take(&mut world.guest_replies) {
                if self.hears_acks || !matches!(body, Body::AppendOk(_)) {
                    self.line.hear(world.now_us, to, &body, &payload);
                }
            }
        }
        Ok(None)
    }
}

fn crowd_appends(world: &mut World, first_id: u64) -> Checked {
    for id in first_id..first_id + 1_100 {
        let outcome = Producer::connect(id, world)?.append(world)?;
        assert!(matches!(outcome, Some(Ok(_))), "{outcome:?}");
    }
    Ok(())
}

/// A quiet producer loses a request or its answer, and retries.
fn lost_answer(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    // Whether the producer has appended before, whether its request arrives, whether the crowd
    // comes before the retry, and whether the node restarts.
    let (has_appended, arrives, is_crowded, restarts) = [
        (true, true, true, false),
        (false, true, true, true),
        (true, true, false, true),
        (false, false, false, false),
        (false, true, false, false),
    ][seed as usize % 5];
    let mut options = Options::quiet(1);
    (options.max_block_bytes, options.disk.segment_bytes) = (256 << 10, 2 << 20);
    let mut world = world(seed, options, trace)?;
    world.clients_active = false;
    world.wait_for_leader()?;
    let mut quiet = Producer::connect(QUIET, &mut world)?;
    if has_appended {
        assert_eq!(quiet.append(&mut world)?, Some(Ok(Offset(0))));
    }
    crowd_appends(&mut world, 10_000)?;
    world.run_for(2_000_000)?;

    quiet.hears_acks = false;
    quiet.line.cut.extend((!arrives).then_some(0));
    assert_eq!(quiet.append(&mut world)?, None);
    if is_crowded {
        crowd_appends(&mut world, 20_000)?;
    }
    if restarts {
        world.crash_node(0, false);
        world.start_node(0)?;
        world.wait_for_leader()?;
    }
    (quiet.hears_acks, quiet.line.cut) = (true, Vec::new());
    quiet.line.reset(&mut world);
    let outcome = quiet
        .run(&mut world, 10_000)?
        .expect("the retry is answered");

    let blocks = world.nodes[0].image.below(u64::MAX);
    let batches = blocks.iter().flat_map(|it| &it.batches);
    let stored = batches.filter(|it| it.producer.is_some_and(|(id, ..)| id == QUIET));
    let copies = stored.count() - usize::from(has_appended);
    ensure(copies == 1, Name::AckedTwice, || {
        format!("the record is stored {copies} times, with the outcome {outcome:?}")
    })?;
    assert_eq!(outcome.err(), is_crowded.then_some(Failure::Unknown));
    Ok(world.finish())
}

#[test]
fn a_forgotten_producer_stores_no_record_twice() {
    runs_exactly(lost_answer, "lost_answer", 5);
}
