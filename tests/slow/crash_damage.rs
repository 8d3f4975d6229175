//! Damage after a crash, on real nodes: no record acknowledged at `quorum` is lost.
//!
//! One node of three is behind. The two others crash or stop, and one of them gets a damaged file.
//! The nodes start in any order, and the last one may be late. `trial.rs` runs one such plan, and
//! decides by its own clock and its own damage whether `docs/concepts/guarantees.md` allows a loss.
//!
//! `TRIALS=n` sets the number of random trials, and `SEED=n` the first of them.

mod damage;
mod trial;

use crate::support::counts::{repeats, seed, setting};
use damage::{Damage, File, Harm, Spot};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::thread;
use trial::{End, Outcome, Plan};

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
        Spot::Anywhere,
    ];
    let (flip, zero, cut) = (Harm::FlippedBit, Harm::ZeroedSector, Harm::Shortened);
    Plan {
        name: format!("SEED={seed}"),
        behind,
        damaged,
        blocks_of_all: dice.pick(&[0, 1, 10]),
        blocks_of_two: dice.pick(&[1, 2, 5, 20, 60]),
        record_bytes: dice.pick(&[100, 100, 3500, 9000, 40_000]),
        rests: dice.number().is_multiple_of(8),
        ends: [0; 3].map(|_| dice.pick(&[End::Crash, End::Crash, End::Stop])),
        damage: Damage {
            harm: dice.pick(&[
                flip,
                flip,
                zero(512),
                zero(4096),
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
            let outcome = catch_unwind(AssertUnwindSafe(|| trial::run(plan))).ok();
            println!("{}: {outcome:?}", plan.name);
            let mut ended = ended.lock().expect("nobody panics in here");
            ended.push((plan, outcome));
        }
    };
    thread::scope(|scope| (0..AT_ONCE).for_each(|_| drop(scope.spawn(work))));
    let ended = ended.into_inner().expect("nobody panics in here");
    let mut counts = BTreeMap::<_, usize>::new();
    for (plan, outcome) in &ended {
        let words = outcome.map_or("FAILED", Outcome::words);
        *counts.entry(words).or_default() += 1;
        if *outcome != Some(Outcome::Healed) {
            println!("{words}: {plan:?}");
        }
    }
    println!("{} trials: {counts:?}", ended.len());
    let outcomes = ended.into_iter().map(|(_, outcome)| outcome);
    outcomes.collect::<Option<_>>().expect("no trial fails")
}

#[test]
fn one_damaged_file_after_a_crash_loses_no_acknowledged_record() {
    let (first, trials) = (seed(), setting("TRIALS", repeats(10, 200)));
    run_all((first..first + trials).map(random_plan).collect());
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
