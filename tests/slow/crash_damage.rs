//! Damage after a crash, on real nodes: no record acknowledged at `quorum` is lost.
//!
//! One node of three is behind. The two others crash or stop, and one of them gets a damaged file.
//! The nodes start in any order, and the last one may be late. `trial.rs` runs one such plan, and
//! decides by its own clock and its own damage whether `docs/concepts/guarantees.md` allows a loss.
//!
//! `TRIALS=n` sets the number of random trials, and `SEED=n` the first of them.

pub mod damage;
pub mod trial;

use crate::support::{Cluster, finish, text, wait_until};
use damage::{Damage, File, Harm, Spot};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::thread;
use trial::{End, Outcome, Plan, Power};

/// Trials that run at a time. A trial mostly waits for timeouts.
const AT_ONCE: usize = 5;

const ORDERS: [[usize; 3]; 6] = [
    [1, 2, 3],
    [1, 3, 2],
    [2, 1, 3],
    [2, 3, 1],
    [3, 1, 2],
    [3, 2, 1],
];

/// Draws numbers by SplitMix64.
struct Dice(u64);

impl Dice {
    fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.number() as usize % choices.len()]
    }
}

fn random_plan(seed: u64) -> Plan {
    let mut dice = Dice(seed);
    let [behind, damaged, _] = dice.pick(&ORDERS);
    let spots = [
        Spot::Written,
        Spot::Written,
        Spot::LastBlock,
        Spot::LastHeader,
        Spot::Anywhere,
    ];
    let (flip, zero, cut) = (Harm::FlippedBit, Harm::ZeroedSector, Harm::Shortened);
    let is_reused = dice.pick(&[false, true]);
    // Retention must not reach the records of a trial.
    let largest = if is_reused { 9000 } else { 40_000 };
    Plan {
        name: format!("SEED={seed}"),
        behind,
        damaged,
        blocks_of_all: dice.pick(&[0, 1, 10]),
        blocks_of_two: dice.pick(&[1, 2, 5, 20, 60]),
        record_bytes: dice.pick(&[100, 100, 3500, 9000, largest]),
        rests: dice.number().is_multiple_of(8),
        ends: [0; 3].map(|_| dice.pick(&[End::Crash, End::Crash, End::Stop])),
        power: dice.pick(&[Power::Stays, Power::Fails]),
        is_reused,
        damage: Damage {
            harm: dice.pick(&[
                flip,
                flip,
                zero(512),
                zero(4096),
                Harm::NoisySector(512),
                Harm::NoisySector(4096),
                Harm::ZeroedTail,
                Harm::NoisyTail,
                cut(1),
                cut(4096),
                Harm::Missing,
            ]),
            file: dice.pick(&[
                File::Segment,
                File::Segment,
                File::Segment,
                File::Checkpoint,
            ]),
            spot: dice.pick(&spots),
            number: dice.number() as usize,
        },
        order: dice.pick(&ORDERS),
        is_last_late: dice.pick(&[false, true]),
    }
}

/// Runs all plans, prints how they ended, and fails if any of them failed.
fn run_all(plans: Vec<Plan>) -> Vec<Outcome> {
    let (left, ended) = (Mutex::new(plans.iter()), Mutex::new(Vec::new()));
    let next = || left.lock().expect("nobody panics in here").next();
    let work = || {
        while let Some(plan) = next() {
            let outcome = catch_unwind(AssertUnwindSafe(|| trial::run(plan)));
            let outcome = outcome.map_err(|why| why.downcast_ref::<String>().cloned());
            println!("{}: {outcome:?}", plan.name);
            let mut ended = ended.lock().expect("nobody panics in here");
            ended.push((plan, outcome));
        }
    };
    thread::scope(|scope| (0..AT_ONCE).for_each(|_| drop(scope.spawn(work))));
    let ended = ended.into_inner().expect("nobody panics in here");
    let mut counts = BTreeMap::<_, usize>::new();
    for (plan, outcome) in &ended {
        let words = outcome.as_ref().map_or("FAILED", |it| it.words());
        *counts.entry(words).or_default() += 1;
        if *outcome != Ok(Outcome::Healed) {
            println!("{words}: {plan:?}");
        }
    }
    println!("{} trials: {counts:?}", ended.len());
    let outcomes = ended.into_iter().map(|(_, outcome)| outcome);
    outcomes.collect::<Result<_, _>>().expect("no trial fails")
}

#[test]
fn a_flipped_bit_on_either_crashed_node_loses_nothing_in_any_start_order() {
    let plan = |damaged, order| Plan {
        name: format!("node {damaged} damaged, order {order:?}"),
        behind: 3,
        damaged,
        blocks_of_all: 0,
        blocks_of_two: 200,
        record_bytes: 100,
        rests: false,
        ends: [End::Crash; 3],
        power: Power::Stays,
        is_reused: false,
        damage: Damage {
            harm: Harm::FlippedBit,
            file: File::Segment,
            spot: Spot::Record,
            number: 10,
        },
        order,
        is_last_late: true,
    };
    let plans = [1, 2].map(|damaged| ORDERS.map(|order| plan(damaged, order)));
    let outcomes = run_all(plans.into_iter().flatten().collect());
    assert_eq!(outcomes, [Outcome::Healed; 12]);
}

/// Node 3 lacks the last batch, node 2 loses it, and node 1 is late.
fn destroyed_last_batch(harm: Harm, is_reused: bool, power: Power) -> Plan {
    Plan {
        name: format!("{harm:?}, reused: {is_reused}, {power:?}"),
        behind: 3,
        damaged: 2,
        blocks_of_all: 1,
        blocks_of_two: 1,
        record_bytes: 9000,
        rests: false,
        ends: [End::Crash; 3],
        power,
        is_reused,
        damage: Damage {
            harm,
            file: File::Segment,
            spot: Spot::LastHeader,
            number: 1,
        },
        order: [2, 3, 1],
        is_last_late: true,
    }
}

/// The trial judges each outcome. If a checkpoint recorded the block in time, nothing is lost.
#[test]
fn a_loss_after_a_kill_or_an_expired_wait_is_never_silent() {
    let plan = |power| destroyed_last_batch(Harm::ZeroedTail, false, power);
    run_all([Power::Stays, Power::FailsWithShortWait].map(plan).into());
}

#[test]
fn status_names_the_node_that_a_majority_waits_for_and_a_new_disk_ends_the_wait() {
    let mut set = Cluster::new(3)
        .shards(1)
        .with("cluster.crash_wait_s = 3600")
        .started();
    set.append(0..10);
    trial::wait_until_all_vote(&set);
    set.kill_all();
    for node in [1, 2] {
        damage::reboot(&set.data(node));
        set.start_node(node);
    }
    wait_until("`status` explains the wait", || {
        let said = text(&finish(set.command("status")).stdout);
        said.contains("start node 3") && said.contains("stops waiting in 3")
    });
    set.erase(3);
    set.start_node(3);
    let fix = format!("node replace 3 {}", set.address(3));
    set.wait_until_status_says(&fix);
    crate::support::succeeds(set.command_on(1, &format!("{fix} --node {}", set.address(1))));
    set.append(10..20);
    set.assert_holds(0..20);
}

mod counted {
    use super::*;
    use crate::support::counts::{repeats, seed, setting};

    #[test]
    fn one_damaged_file_after_a_crash_loses_no_acknowledged_record() {
        let (first, trials) = (seed(), setting("TRIALS", repeats(10, 200)));
        run_all((first..first + trials).map(random_plan).collect());
    }

    #[test]
    fn a_last_block_that_a_power_loss_destroyed_is_not_lost() {
        let harms = [
            Harm::NoisySector(512),
            Harm::ZeroedTail,
            Harm::NoisySector(4096),
            Harm::NoisyTail,
            Harm::ZeroedSector(512),
            Harm::ZeroedSector(4096),
        ];
        let plans = harms.map(|harm| {
            [true, false].map(|is_reused| destroyed_last_batch(harm, is_reused, Power::Fails))
        });
        let plans = plans.into_iter().flatten().take(repeats(1, 12) as usize);
        assert!(
            run_all(plans.collect())
                .iter()
                .all(|it| *it == Outcome::Healed)
        );
    }
}
