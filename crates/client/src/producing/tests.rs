//! Producers against a small cluster: nothing lost, doubled or out of order.

mod bulks;
mod rounds;

use super::*;
use crate::shard_of_key;
use crate::test_kit::{FORCED, Faults, World, star};
use millrace_wire::batch;
use millrace_wire::capability::Capabilities;
use millrace_wire::code::Code;
use proptest::prelude::*;

fn options() -> ProducerOptions {
    ProducerOptions {
        max_in_flight_batches: 8,
        ..ProducerOptions::new(77)
    }
}

const SEEDS: &[&str] = &["host:100", "host:300"];

/// How each record ended: its offset, or why not.
type Outcomes = BTreeMap<u64, Result<(ShardId, u64), Failure>>;

struct Run {
    world: World,
    session: Producing<u64>,
    outcomes: Outcomes,
    /// The shard of each record, in push order.
    pushed: Vec<ShardId>,
}

impl Run {
    fn new(shards: usize, seed: u64, options: ProducerOptions) -> Run {
        Run::at(World::new(shards, seed), SEEDS, options)
    }

    fn at(world: World, seeds: &[&str], options: ProducerOptions) -> Run {
        let seeds = seeds.iter().map(|seed| (*seed).to_owned()).collect();
        let mut run = Run {
            world,
            session: Producing::new(seeds, options),
            outcomes: Outcomes::new(),
            pushed: Vec::new(),
        };
        run.session.handle(run.world.now, Event::Tick);
        run.until(|run| run.session.cluster().is_some());
        run
    }

    fn push(&mut self, shard: u16) {
        let id = self.pushed.len() as u64;
        let record = NewRecord::new(id.to_string()).shard(shard);
        self.pushed.push(ShardId(shard));
        let pushed = self.session.push(self.world.now, &record, id);
        if let Err(failure) = pushed {
            self.outcomes.insert(id, Err(failure));
        }
        self.settle();
    }

    fn push_bulk(&mut self, shards: impl IntoIterator<Item = u16>) {
        let (mut bulk, mut ids) = (self.session.bulk(), self.pushed.len() as u64..);
        for shard in shards {
            let value = self.pushed.len().to_string();
            bulk.push(RecordRef::new(&value).shard(shard)).unwrap();
            self.pushed.push(ShardId(shard));
        }
        let join = |all: &mut Vec<u64>, count| all.extend(ids.by_ref().take(count as usize));
        let pushed = self.session.push_bulk(self.world.now, &mut bulk, join);
        pushed.unwrap();
        self.settle();
    }

    fn settle(&mut self) {
        self.world.act(&mut self.session);
        while let Some(done) = self.session.poll_done() {
            for (id, number) in done.tokens.into_iter().zip(0..) {
                let outcome = done.outcome.clone();
                let outcome = outcome.map(|first| (done.shard, first.0 + number));
                let before = self.outcomes.insert(id, outcome);
                assert_eq!(before, None, "record {id} ended twice");
            }
        }
    }

    /// Delivers one event, or advances the time to the session's next timeout.
    fn step(&mut self) {
        if !self.world.step(&mut self.session) {
            match self.session.poll_timeout() {
                Some(at) => self.world.now = self.world.now.max(at),
                None => assert_eq!(self.outcomes.len(), self.pushed.len(), "it waits for ever"),
            }
            self.session.handle(self.world.now, Event::Tick);
        }
        self.settle();
    }

    fn until(&mut self, done: impl Fn(&Run) -> bool) {
        for _ in 0..200_000 {
            if done(self) {
                return;
            }
            self.step();
        }
        panic!("it does not end: {:?}", self.session);
    }

    fn finish(&mut self) {
        self.until(|run| run.outcomes.len() == run.pushed.len());
        // Late frames change nothing.
        while self.world.step(&mut self.session) {}
        self.settle();
        assert_eq!(self.session.held_bytes(), 0);
        assert_eq!(
            (self.session.held_tokens, self.session.held_batches),
            (0, 0)
        );
        assert_eq!(self.session.under_way, (0, 0));
    }

    /// Checks that acked records are in the log once, in order, at the acked offset. Failed records
    /// must be absent, and records with an unknown outcome present at most once.
    fn check(&self) {
        for (shard, log) in self.world.logs.iter().enumerate() {
            let values = log.values();
            let ids: Vec<u64> = values
                .iter()
                .map(|value| String::from_utf8_lossy(value).parse().unwrap())
                .collect();
            let mut last_acked = None;
            for (id, of) in (0..).zip(&self.pushed) {
                if usize::from(of.0) != shard {
                    continue;
                }
                let places: Vec<usize> = (0..ids.len()).filter(|at| ids[*at] == id).collect();
                match &self.outcomes[&id] {
                    Ok((_, at)) => {
                        assert_eq!(places, [*at as usize], "record {id}");
                        assert!(last_acked < Some(*at), "record {id} at {at} overtook");
                        last_acked = Some(*at);
                    }
                    Err(Failure::Unknown) => assert!(places.len() <= 1, "record {id} twice"),
                    Err(failure) => {
                        assert!(places.is_empty(), "record {id} is there: {failure}");
                    }
                }
            }
        }
    }

    fn acked(&self) -> usize {
        self.outcomes
            .values()
            .filter(|outcome| outcome.is_ok())
            .count()
    }
}

fn chaos(seed: u64, faults: Faults, timeout_us: u64) -> Run {
    let most = ProducerOptions {
        max_batch_records: 3,
        timeout_us,
        ..options()
    };
    chaos_with(seed, faults, most)
}

fn chaos_with(seed: u64, faults: Faults, options: ProducerOptions) -> Run {
    let mut world = World::new(2, seed);
    if seed % 2 == 1 {
        world.finalized[0] = Capabilities::OPT_IN;
    }
    let mut run = Run::at(world, SEEDS, options);
    run.world.faults = faults;
    run.session.is_eager = seed % 4 >= 2;
    for _ in 0..60 {
        if run.session.stopped.is_some() {
            break;
        }
        let shard = run.world.dice.below(2) as u16;
        match run.world.dice.below(12) as u16 {
            0 => run.push_bulk([shard; 5]),
            1 => run.push_bulk([shard, 0, 1, shard]),
            _ => run.push(shard),
        }
        for _ in 0..run.world.dice.below(6) {
            run.step();
        }
    }
    run.finish();
    run.check();
    run
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// With a long enough timeout, every record is acked once and in order. This holds despite
    /// broken connections, duplicate and late frames, refusals, unknown outcomes and leader
    /// changes.
    #[test]
    fn every_record_is_there_once_and_in_order(seed in any::<u64>(), stale in any::<bool>()) {
        let faults = Faults { network: true, leaders: true, stale, forget: false };
        let run = chaos(seed, faults, u64::MAX / 4);
        prop_assert_eq!(run.acked(), run.pushed.len());
    }

    /// With a short timeout, an outcome may be unknown but is never wrong. A failed record is not
    /// in the log, and no record is in the log twice.
    #[test]
    fn an_outcome_is_never_more_than_is_known(seed in any::<u64>(), stale in any::<bool>()) {
        let faults = Faults { network: true, leaders: true, stale, forget: false };
        chaos(seed, faults, 300_000);
    }

    /// If a node forgets the producer, outcomes may be unknown, but no record is duplicated.
    #[test]
    fn a_forgotten_producer_doubles_nothing(seed in any::<u64>()) {
        let faults = Faults { network: true, leaders: true, stale: false, forget: true };
        chaos(seed, faults, u64::MAX / 4);
    }
}

/// If the log forgets an idle producer, the producer continues in a new epoch.
#[test]
fn an_idle_producer_goes_on_after_it_was_forgotten() {
    let mut run = Run::new(1, 1, options());
    (0..3).for_each(|_| run.push(0));
    run.finish();
    run.world.logs[0].forget_all();
    (0..3).for_each(|_| run.push(0));
    run.finish();
    run.check();
    assert_eq!(run.acked(), 6);
}

#[test]
fn a_batch_waits_for_its_linger_time_and_then_goes_whole() {
    let mut run = Run::new(1, 1, options());
    let start = run.world.now;
    (0..10).for_each(|_| run.push(0));
    while run.world.step(&mut run.session) {}
    assert_eq!(run.world.logs[0].batches.len(), 0);
    assert_eq!(run.session.poll_timeout(), Some(start.plus_us(1000)));
    run.finish();
    assert_eq!(run.world.logs[0].batches.len(), 1);
    run.check();
}

#[test]
fn an_eager_producer_lingers_only_behind_a_batch_in_flight() {
    let mut run = Run::new(1, 1, options());
    run.session.is_eager = true;
    (0..3).for_each(|_| run.push(0));
    run.until(|run| run.outcomes.len() == 3);
    let start = run.world.now;
    (0..10).for_each(|_| run.push(0));
    assert_eq!(run.session.poll_timeout(), Some(start));
    run.session.handle(start, Event::Tick);
    (0..10).for_each(|_| run.push(0));
    assert_eq!(run.session.poll_timeout(), Some(start.plus_us(1000)));
    // The ack lets the second batch go, without any time passing.
    while run.world.step(&mut run.session) {}
    assert_eq!(run.world.logs[0].batches.len(), 3);
    run.settle();
    run.finish();
    run.check();
}

#[test]
fn every_one_of_many_shards_gets_its_turn() {
    let mut run = Run::new(300, 1, options());
    (0..3000).for_each(|number| run.push(number * 7 % 300));
    run.until(|run| run.outcomes.len() == 3000);
    assert_eq!((run.session.under_way, run.session.held), ((0, 0), 0));
    run.check();
}

#[test]
fn a_full_batch_goes_at_once_and_flush_sends_the_rest() {
    let few = ProducerOptions {
        max_batch_records: 4,
        linger_us: 1 << 40,
        ..options()
    };
    let mut run = Run::new(1, 1, few);
    (0..6).for_each(|_| run.push(0));
    while run.world.step(&mut run.session) {}
    run.settle();
    assert_eq!(run.acked(), 4);
    let flush = run.session.flush(run.world.now);
    assert!(!run.session.is_flushed(flush));
    run.push(0);
    run.until(|run| run.session.is_flushed(flush));
    assert_eq!(run.acked(), 6);
    run.session.flush(run.world.now);
    run.finish();
    run.check();
}

/// At most five batches per shard and eight in total are in flight.
#[test]
fn the_window_holds() {
    let one = ProducerOptions {
        max_batch_records: 1,
        ..options()
    };
    let mut run = Run::new(3, 1, one);
    (0..10).for_each(|_| run.push(0));
    run.until(|run| run.session.under_way.0 >= 5);
    assert_eq!(run.session.under_way.0, 5);
    for shard in [1, 2] {
        (0..10).for_each(|_| run.push(shard));
    }
    for _ in 0..1000 {
        assert!(run.session.under_way.0 <= 8);
        let lanes = run.session.lanes.iter();
        assert!(lanes.map(|lane| lane.under_way().0).all(|count| count <= 5));
        run.step();
        if run.outcomes.len() == 30 {
            break;
        }
    }
    run.finish();
    run.check();
}

#[test]
fn records_go_where_their_key_or_their_turn_says() {
    let mut run = Run::new(3, 1, options());
    let send = |run: &mut Run, record: NewRecord| {
        let id = run.pushed.len() as u64;
        run.pushed.push(ShardId(0));
        run.session.push(run.world.now, &record, id).unwrap();
    };
    for _ in 0..2 {
        send(&mut run, NewRecord::new("a").key("some key"));
        run.finish();
    }
    let here = usize::from(shard_of_key(b"some key", 3).0);
    assert_eq!(here, crc32fast::hash(b"some key") as usize % 3);
    assert_eq!(run.world.logs[here].values().len(), 2);
    for _ in 0..6 {
        send(&mut run, NewRecord::new("b"));
        run.finish();
    }
    let ends: Vec<u64> = run.world.logs.iter().map(|log| log.end).collect();
    assert_eq!(ends.iter().sum::<u64>(), 8);
    assert!(
        (0..3).all(|shard| ends[shard] == 2 + 2 * u64::from(shard == here)),
        "{ends:?}"
    );
}

/// Requests for a shard go only to the port of the core that owns it.
#[test]
fn batches_go_to_the_core_that_owns_the_shard() {
    let mut run = Run::new(3, 1, options());
    run.world.leaders = vec![1, 1, 1];
    run.world.cores = 2;
    run.world.links_break(&mut run.session);
    for shard in 0..3 {
        run.push(shard);
    }
    run.finish();
    run.check();
    assert_eq!(run.acked(), 3);
    assert_eq!(run.world.dialed.get("host:201"), Some(&1));
    assert_eq!(run.world.handoffs, 0);
    // The client forgets a node's core count when any connection to that node breaks. It requests
    // the count again before it sends anything else to the node.
    for core in [1, 0, 1] {
        run.world.core_breaks(&mut run.session, 1, core);
        for shard in 0..3 {
            run.push(shard);
        }
        run.finish();
    }
    run.check();
    assert_eq!((run.acked(), run.world.handoffs), (12, 0));
}

/// Leaders move and connections break: every request goes to the core that owns its shard.
#[test]
fn no_request_is_handed_from_core_to_core() {
    for seed in 0..20 {
        let mut run = Run::new(4, seed, options());
        run.world.cores = 3;
        run.world.links_break(&mut run.session);
        run.world.faults = Faults {
            network: true,
            leaders: true,
            ..Faults::default()
        };
        for number in 0..40 {
            run.push(number % 4);
        }
        run.finish();
        run.check();
        assert_eq!(run.world.handoffs, 0, "seed {seed}");
    }
}

/// Pushes a record to a shard and waits for its outcome. Returns the wait in microseconds.
fn take_us(run: &mut Run, shard: u16) -> u64 {
    let start = run.world.now;
    run.push(shard);
    run.finish();
    run.check();
    assert_eq!(run.acked(), run.pushed.len());
    run.world.now.since_us(start)
}

/// With port forwarding, the client can reach the nodes only at its seed addresses.
#[test]
fn a_client_stays_at_the_addresses_that_answer() {
    for drops in [false, true] {
        let mut world = World::new(3, 1);
        world.cores = 2;
        if drops {
            world.drops = vec!["host:"];
        } else {
            world.refuses = vec!["host:"];
        }
        let seeds = ["forward:100", "forward:200", "forward:300"];
        let mut run = Run::at(world, &seeds, options());
        for shard in 0..3 {
            let took_us = take_us(&mut run, shard);
            assert!(took_us < 2_000_000, "{took_us} us");
        }
        assert!(take_us(&mut run, 0) < 50_000);
    }
}

/// If a firewall allows only the base port, that port also serves the other cores' shards.
#[test]
fn the_base_port_serves_shards_whose_port_is_closed() {
    let mut world = World::new(2, 1);
    world.cores = 2;
    world.leaders = vec![0, 0];
    world.drops = vec!["host:101"];
    let mut run = Run::at(world, SEEDS, options());
    let took_us = take_us(&mut run, 1);
    assert!(took_us < 1_000_000, "{took_us} us");
    for _ in 0..100 {
        run.world.now = run.world.now.plus_us(1_000_000);
        let took_us = take_us(&mut run, 1);
        assert!(took_us < 50_000, "{took_us} us");
        take_us(&mut run, 0);
    }
    assert_eq!(run.world.handoffs, 101);
    let tried = run.world.dialed["host:101"];
    assert!((2..6).contains(&tried), "{tried} times");
}

/// The client does not wait for a dead leader, even while the followers still name it.
#[test]
fn a_new_client_finds_the_next_leader_while_the_last_one_is_gone() {
    let mut world = World::new(1, 1);
    world.drops = vec!["host:100"];
    let mut run = Run::at(world, &["host:200"], options());
    let start = run.world.now;
    run.push(0);
    run.until(|run| run.world.now > start.plus_us(1_500_000));
    (run.world.leaders, run.world.epoch) = (vec![2], 2);
    run.finish();
    run.check();
    let took_us = run.world.now.since_us(start);
    assert!(run.acked() == 1 && took_us < 2_000_000, "{took_us} us");
}

/// A planned restart of a leader does not delay the client.
#[test]
fn the_next_leader_is_followed_at_once() {
    let mut run = Run::new(1, 1, options());
    take_us(&mut run, 0);
    for (leader, epoch) in [(1, 2), (2, 3), (0, 4), (1, 5)] {
        run.world.now = run.world.now.plus_us(2_000_000);
        (run.world.leaders, run.world.epoch) = (vec![leader], epoch);
        assert_eq!(take_us(&mut run, 0), 1000, "only the linger time");
        run.world.now = run.world.now.plus_us(2_000_000);
        run.world.links_break(&mut run.session);
        assert_eq!(take_us(&mut run, 0), 1000, "only the linger time");
    }
}

/// The client abandons a hung node within seconds, long before the batch times out.
#[test]
fn a_hung_node_is_left() {
    let mut run = Run::new(1, 1, options());
    run.push(0);
    run.finish();
    let start = run.world.now;
    run.world.hung = vec![0];
    run.push(0);
    run.until(|run| run.world.now > start.plus_us(3_000_000));
    (run.world.leaders, run.world.epoch) = (vec![1], 2);
    run.finish();
    run.check();
    assert_eq!(run.acked(), 2);
    // The client switches as soon as another node leads, without waiting for the probe to time out.
    let took_us = run.world.now.since_us(start);
    assert!(took_us < 4_000_000, "{took_us} us");
}

/// If the leader hangs and no other node takes over, the client waits until its probe times out. It
/// then reconnects to the same leader.
#[test]
fn a_hung_leader_that_nobody_replaces_is_asked_again() {
    let mut run = Run::new(1, 1, options());
    run.push(0);
    run.finish();
    let start = run.world.now;
    run.world.hung = vec![0];
    run.push(0);
    run.until(|run| run.world.now > start.plus_us(6_500_000));
    assert_eq!(run.acked(), 1);
    assert_eq!(run.world.dialed["host:100"], 1, "it is still waited for");
    run.until(|run| run.world.now > start.plus_us(9_000_000));
    run.world.hung.clear();
    run.finish();
    run.check();
    assert_eq!(run.acked(), 2);
}

/// At the timeout, a record that no node accepted is reported as failed. A record that may be in
/// the log is reported as unknown.
#[test]
fn at_the_end_of_its_time_a_record_has_failed_or_is_unknown() {
    let mut run = Run::new(1, 1, options());
    run.world.hung = vec![0, 1, 2];
    run.push(0);
    run.until(|run| run.session.under_way.0 == 1);
    run.finish();
    assert_eq!(run.outcomes[&0], Err(Failure::Unknown));
    let start = run.world.now;
    run.push(0);
    run.until(|run| run.outcomes.len() == 2);
    assert!(run.world.now.since_us(start) >= options().timeout_us);
    let failed = run.outcomes[&1].clone();
    assert!(failed.is_err(), "{failed:?}");
    run.check();
}

/// With `stop_at_failure`, no record is appended after a failed one.
#[test]
fn nothing_follows_a_failure_if_told_so() {
    let stop = ProducerOptions {
        max_batch_records: 1,
        stop_at_failure: true,
        ..options()
    };
    let mut run = Run::new(1, 1, stop);
    run.world.refuse_next = Some(Code::TooLarge);
    (0..20).for_each(|_| run.push(0));
    run.finish();
    run.check();
    let refused = Failure::Refused {
        code: Some(Code::TooLarge),
        details: [0, 0],
    };
    assert_eq!(run.outcomes[&0], Err(refused));
    assert!(
        (1..20).all(|id| run.outcomes[&id] == Err(Failure::Stopped)),
        "{:?}",
        run.outcomes
    );
    assert_eq!(run.world.logs[0].end, 0);
}

/// Whatever fails first, each log holds the first records of its shard without a gap.
#[test]
fn a_producer_that_stops_at_a_failure_leaves_no_gap() {
    for seed in 1..2_000 {
        let faults = Faults {
            network: true,
            leaders: true,
            stale: false,
            forget: true,
        };
        let stop = ProducerOptions {
            max_batch_records: 1,
            timeout_us: [300_000, u64::MAX / 4][seed as usize % 2],
            stop_at_failure: true,
            ..options()
        };
        let run = chaos_with(seed, faults, stop);
        for (shard, log) in (0..).zip(&run.world.logs) {
            let pushed = (0..).zip(&run.pushed).filter(|(_, to)| to.0 == shard);
            let pushed = Vec::from_iter(pushed.map(|(id, _)| format!("{id}").into_bytes()));
            assert!(
                pushed.starts_with(&log.values()),
                "seed {seed}: {:?}",
                run.outcomes
            );
        }
    }
}

/// Without `stop_at_failure`, the batches after a failed one are renumbered and appended.
#[test]
fn others_go_on_after_a_failure() {
    let one = ProducerOptions {
        max_batch_records: 1,
        ..options()
    };
    let mut run = Run::new(1, 1, one);
    run.world.refuse_next = Some(Code::TooLarge);
    (0..20).for_each(|_| run.push(0));
    run.finish();
    run.check();
    assert_eq!(run.acked(), 19);
}

#[test]
fn what_fits_nowhere_is_refused_at_once() {
    let mut run = Run::new(2, 1, options());
    let now = run.world.now;
    let mut push = |record: NewRecord| run.session.push(now, &record, 0);
    let large = push(NewRecord::new(crate::codec::tests::noise(1 << 20).concat()));
    assert!(matches!(large, Err(Failure::TooLarge { .. })), "{large:?}");
    let long = push(NewRecord::new("v").key(vec![0; 1 << 16]));
    assert_eq!(long, Err(Failure::FieldTooLong));
    let (shard, shards) = (2, 2);
    let nowhere = push(NewRecord::new("v").shard(2));
    assert_eq!(nowhere, Err(Failure::NoSuchShard { shard, shards }));
    for failure in [large, long, nowhere] {
        let text = failure.unwrap_err().to_string();
        assert!(text.contains("fix: "), "{text}");
    }
}

/// All queued batches end as unknown at once: they need new ids but may already be in the log. The
/// open batch must then be sent immediately, because no other event would wake the producer.
#[test]
fn an_open_batch_does_not_wait_behind_nothing() {
    let faults = Faults {
        network: true,
        leaders: true,
        stale: false,
        forget: false,
    };
    chaos(149_567_855_557_975_968, faults, 300_000);
}

impl Run {
    /// A producer in a star whose first site is the primary, after one acked record.
    fn in_star(seed: u64, seeds: &[&str]) -> Run {
        let mut world = World::new(2, seed);
        world.topologies.fill(Some(star(1, 0)));
        let mut run = Run::at(
            world,
            seeds,
            ProducerOptions {
                max_batch_records: 1,
                ..options()
            },
        );
        run.append(1);
        run
    }

    fn append(&mut self, count: usize) {
        (0..count).for_each(|_| self.push(0));
        self.finish();
    }

    /// Runs for a while. Some record must be waiting.
    fn wait_us(&mut self, us: u64) {
        let until = self.world.now.plus_us(us);
        self.until(|run| run.world.now >= until);
    }
}

#[test]
fn a_producer_finds_the_primary_from_any_cluster() {
    for seeds in [
        &["second:200"][..],
        &["third:100", "second:100", "host:100"],
    ] {
        let run = Run::in_star(1, seeds);
        run.check();
        assert_eq!((run.acked(), run.world.last_site), (1, 0));
        assert!(run.world.now < Time(1_100_000));
    }
}

/// At first, the old and the new primary each name the other as primary. Then the new primary
/// elects its leaders. A third cluster hangs throughout.
#[test]
fn a_producer_waits_at_the_new_primary_during_a_switch() {
    let mut run = Run::in_star(1, SEEDS);
    run.world.hung_site = Some(2);
    run.world.topologies[0] = Some(star(2, 1));
    (0..8).for_each(|_| run.push(0));
    run.wait_us(100_000);
    for _ in 0..20 {
        assert_eq!(run.session.cluster().unwrap().cluster.0, 10);
        run.wait_us(50_000);
    }
    (run.world.topologies[1], run.world.is_opening) = (Some(star(2, 1)), true);
    run.wait_us(1_000_000);
    run.world.is_opening = false;
    let opened = run.world.now;
    run.finish();
    run.check();
    assert_eq!((run.acked(), run.world.last_site), (9, 1));
    assert!(run.world.now.since_us(opened) <= 100_000);
}

/// Whether each batch of shard 0 is compact.
fn compact_batches(run: &Run) -> Vec<bool> {
    let halves = run.world.logs[0]
        .batches
        .iter()
        .map(|it| batch::client_half(it));
    halves
        .map(|half| half.flags & batch::FLAG_COMPACT != 0)
        .collect()
}

#[test]
fn batches_are_compact_once_a_node_says_so_and_a_resent_one_keeps_its_bytes() {
    let mut run = Run::new(1, 1, options());
    run.world.finalized[0] = Capabilities::HERE.without(Capabilities::OPT_IN);
    run.append(1);
    run.world.links_break(&mut run.session);
    run.append(1);
    run.push(0);
    run.session.flush(run.world.now);
    run.until(|run| run.world.logs[0].end == 3);
    run.world.finalized[0] = Capabilities::HERE;
    // The ack is lost. The log accepts the retry only if it has the same header.
    run.world.links_break(&mut run.session);
    assert_eq!(run.outcomes.len(), 2);
    run.finish();
    run.append(2);
    run.check();
    assert_eq!(run.acked(), 5);
    let records = [NewRecord::new("5")];
    run.pushed.push(ShardId(0));
    let pushed = run
        .session
        .push_transaction(run.world.now, ShardId(0), &records, 5);
    assert_eq!(pushed, Ok(()));
    run.finish();
    assert_eq!(compact_batches(&run), [false, false, false, true, true]);
}

#[test]
fn new_batches_have_the_encoding_of_the_current_primary() {
    let mut run = Run::in_star(1, SEEDS);
    run.world.finalized[1] = Capabilities::HERE;
    for (version, primary) in [(2, 1), (3, 2)] {
        run.world.topologies.fill(Some(star(version, primary)));
        // The first batch is sealed before the producer learns of the switch.
        run.append(1);
        run.append(1);
    }
    run.check();
    assert_eq!(compact_batches(&run), [false, false, true, true, false]);
}

/// Guards against the bug of Redis issue 6062: a planned failover lost acknowledged writes.
#[test]
fn switches_over_a_bad_network_fail_and_double_nothing() {
    for seed in 0..40 {
        let mut run = Run::in_star(seed, &["host:100", "third:200"]);
        run.session.options.timeout_us = u64::MAX / 4;
        run.world.faults = Faults {
            network: true,
            leaders: true,
            stale: true,
            forget: false,
        };
        let mut primary = 0;
        for version in 2..8 {
            let next = (primary + 1 + run.world.dice.below(2)) % 3;
            for site in [primary, next, 3 - primary - next] {
                run.world.topologies[site] = Some(star(version, next));
                (0..4).for_each(|number| run.push(number % 2));
                (0..run.world.dice.below(80)).for_each(|_| run.step());
            }
            primary = next;
        }
        run.append(1);
        run.check();
        assert_eq!(run.acked(), run.pushed.len(), "seed {seed}");
    }
}

/// The promoted cluster has all, some or none of the producer's batches.
#[test]
fn a_producer_goes_on_after_a_forced_promotion() {
    for (mirrored, is_silent) in (0..3).flat_map(|it| [(it, false), (it, true)]) {
        let mut run = Run::in_star(1, SEEDS);
        let mut copies = vec![Default::default(), run.world.logs[0].clone()];
        run.append(1);
        copies.push(run.world.logs[0].clone());
        // Five batches are in flight, and two are not sent yet.
        (0..7).for_each(|_| run.push(0));
        run.world.lose_site(&mut run.session, 0, is_silent);
        run.wait_us(3_000_000);
        run.world.logs[0] = copies.swap_remove(mirrored);
        run.world.topologies[1] = Some(star(FORCED, 1));
        let promoted = run.world.now;
        run.finish();
        assert!(run.world.now.since_us(promoted) <= 500_000);
        let first = if mirrored == 2 { 2 } else { 7 };
        assert!((2..first).all(|id| run.outcomes[&id] == Err(Failure::Unknown)));
        assert!((first..9).all(|id| run.outcomes[&id].is_ok()));
        let kept = (0..mirrored as u64).chain(first..9);
        let kept: Vec<_> = kept.map(|id| id.to_string().into_bytes()).collect();
        assert_eq!(run.world.logs[0].values(), kept);
    }
}

#[test]
fn a_busy_producer_learns_of_a_star_that_is_founded_later() {
    let mut run = Run::new(1, 1, options());
    run.append(1);
    run.world.topologies.fill(Some(star(1, 0)));
    run.world.now = run.world.now.plus_us(1_000_000);
    run.append(1);
    assert!(run.world.dialed.keys().all(|it| it.starts_with("host")));
    run.world.lose_site(&mut run.session, 0, false);
    run.world.topologies[2] = Some(star(FORCED, 2));
    run.append(1);
    assert_eq!((run.acked(), run.world.last_site), (3, 2));
}

#[test]
fn a_seed_leads_to_a_promoted_cluster_only_within_the_star() {
    for (topology, acked) in [(Some(star(FORCED, 1)), 2), (None, 1)] {
        let mut run = Run::at(World::new(1, 1), &["host:100", "second:100"], options());
        run.append(1);
        run.world.lose_site(&mut run.session, 0, false);
        run.world.topologies[1] = topology;
        run.append(1);
        run.check();
        assert_eq!(run.acked(), acked);
    }
}

#[test]
fn a_cluster_that_left_the_star_attracts_no_producer() {
    let mut run = Run::in_star(1, SEEDS);
    let mut alone = star(FORCED, 1);
    alone.clusters.retain(|it| it.slot == 1);
    (run.world.topologies[1], run.world.is_opening) = (Some(alone), true);
    run.push(0);
    run.wait_us(5_000_000);
    run.world.is_opening = false;
    run.finish();
    assert!(run.world.dialed.contains_key("second:100"));
    assert_eq!((run.acked(), run.world.last_site), (2, 0));
}

#[test]
fn an_unreachable_primary_is_named_in_the_failure() {
    let mut world = World::new(1, 1);
    world.topologies.fill(Some(star(1, 0)));
    world.refuses.push("host");
    let mut run = Run::at(
        world,
        &["second:100"],
        ProducerOptions {
            linger_us: 0,
            ..options()
        },
    );
    run.append(1);
    let text = run.outcomes[&0].clone().unwrap_err().to_string();
    assert!(
        text.contains("cluster 9, does not answer at host:100"),
        "{text}"
    );
}

/// A transaction is retried as a whole, also across a switch.
#[test]
fn a_transaction_is_one_batch_despite_retries() {
    for seed in 0..40 {
        let mut run = Run::in_star(seed, SEEDS);
        run.session.options.max_batch_records = 2;
        run.world.faults.network = true;
        run.push(0);
        let records = ["a", "b", "c"].map(NewRecord::new);
        let (now, shard) = (run.world.now, ShardId(0));
        run.session
            .push_transaction(now, shard, &records, 2)
            .unwrap();
        run.pushed.push(shard);
        (0..seed % 4).for_each(|_| run.step());
        run.world.links_break(&mut run.session);
        run.world.topologies.fill(Some(star(2, 1)));
        run.append(1);
        assert_eq!(run.outcomes[&2], Ok((shard, 2)));
        assert_eq!(run.world.logs[0].values().concat(), b"01abc3");
        assert_eq!(run.world.logs[0].batches.len(), 4);
    }
}

#[test]
fn a_transaction_may_fill_a_batch_but_not_exceed_it() {
    let mut run = Run::in_star(1, SEEDS);
    let most = (1 << 20) - millrace_wire::limits::BATCH_HEADER;
    let small = NewRecord::new("");
    let of = |bytes: usize| {
        [
            small.clone(),
            NewRecord::new(vec![0; bytes - 2 * small.encoded_len()]),
        ]
    };
    let (now, session) = (run.world.now, &mut run.session);
    let (bytes, is_own) = (most + 1, false);
    let refused = session.push_transaction(now, ShardId(0), &of(bytes), 1);
    assert_eq!(
        refused,
        Err(Failure::TooLarge {
            bytes,
            most,
            is_own
        })
    );
    assert_eq!((session.held_bytes(), session.poll_action()), (0, None));
    session
        .push_transaction(now, ShardId(0), &of(most), 1)
        .unwrap();
    run.pushed.push(ShardId(0));
    run.finish();
    assert_eq!(run.world.logs[0].batches[1].len(), 1 << 20);
}

#[test]
fn tiny_and_compressed_records_count_with_their_bookkeeping() {
    for (codec, max_batch_records) in [(Codec::None, 1), (Codec::None, 500), (Codec::Zstd, 500)] {
        let max_held_bytes = 1 << 20;
        let options = ProducerOptions {
            codec,
            max_batch_records,
            max_held_bytes,
            ..options()
        };
        let mut run = Run::new(1, 1, options);
        let (record, mut records) = (NewRecord::new("0123456789"), 0);
        while run.session.has_room(record.encoded_len()) {
            run.session.push(run.world.now, &record, 0).unwrap();
            records += 1;
        }
        let batches = records / max_batch_records as usize;
        let beside = records * HELD_TOKEN_BYTES + batches * HELD_BATCH_BYTES;
        assert!(beside <= max_held_bytes, "{records} records");
        assert!(beside > max_held_bytes / 2, "only {records} records");
    }
}

#[test]
fn a_producer_goes_on_after_its_records_were_timed_out() {
    for seed in 0..20 {
        let options = ProducerOptions {
            max_batch_records: 2,
            ..options()
        };
        let mut run = Run::new(2, seed, options);
        (0..41).for_each(|number| run.push(number % 2));
        (0..seed).for_each(|_| run.step());
        run.session.time_out();
        run.settle();
        assert_eq!(run.outcomes.len(), 41);
        let acked = run.acked();
        (0..10).for_each(|number| run.push(number % 2));
        run.finish();
        run.check();
        assert_eq!(run.acked(), acked + 10, "seed {seed}");
    }
}
