//! Tests of the paired verdicts, on seeded noise around a known ratio.

use loadgen::random::Random;

use super::super::measure::order;
use super::*;

/// Ratios of pairs whose turns are each off by up to `spread`; every twentieth turn is halved.
fn ratios(seed: u64, truth: f64, spread: f64, pairs: usize) -> Vec<f64> {
    let mut random = Random::new(seed);
    let mut turn = || {
        let stall = if random.below(20) == 0 { 0.5 } else { 1.0 };
        stall * (1.0 + spread * (random.below(2001) as f64 / 1000.0 - 1.0))
    };
    (0..pairs).map(|_| truth * turn() / turn()).collect()
}

/// How many of 200 experiments end with the verdict.
fn count(verdict: Verdict, truth: f64, spread: f64, pairs: usize) -> usize {
    let judge = |seed| Ratio::of(&ratios(seed, truth, spread, pairs)).verdict(0.03);
    (0..200).filter(|seed| judge(*seed) == verdict).count()
}

/// Two equal sides do not differ, and that is a result like another.
#[test]
fn no_difference_is_a_result() {
    assert!(count(Verdict::NoDifference, 1.0, 0.04, 60) >= 190);
    assert_eq!(count(Verdict::Slower, 1.0, 0.04, 60), 0);
    assert_eq!(count(Verdict::Faster, 1.0, 0.04, 60), 0);
}

#[test]
fn five_percent_are_found() {
    assert!(count(Verdict::Slower, 0.95, 0.04, 60) >= 190);
    assert!(count(Verdict::Faster, 1.05, 0.04, 60) >= 190);
    let cpu = Ratio::of(&ratios(1, 1.05, 0.01, 60));
    assert_eq!(cpu.cost_verdict(0.03), Verdict::Slower);
}

#[test]
fn too_much_noise_decides_nothing() {
    assert_eq!(count(Verdict::NoDifference, 0.95, 0.15, 10), 0);
    assert!(count(Verdict::NotDecided, 1.0, 0.15, 10) >= 180);
    assert_eq!(Ratio::of(&[1.0; 5]).verdict(0.03), Verdict::NotDecided);
    assert_eq!(Ratio::of(&[f64::NAN; 9]).verdict(0.03), Verdict::NotDecided);
    assert_eq!(Ratio::of(&[1.0; 6]).verdict(0.03), Verdict::NoDifference);
}

#[test]
fn the_interval_holds_the_truth_19_times_in_20() {
    let holds = |seed: &u64| {
        let [low, high] = Ratio::of(&ratios(*seed, 1.2, 0.15, 20)).interval.unwrap();
        (low..=high).contains(&1.2)
    };
    let held = (0..1000).filter(holds).count();
    assert!((930..=975).contains(&held), "{held}");
}

#[test]
fn no_difference_needs_both_figures() {
    use Verdict::{Faster, NoDifference, NotDecided, Slower};
    for (rate, cpu, overall) in [
        (NoDifference, NoDifference, NoDifference),
        (NotDecided, NoDifference, NotDecided),
        (NoDifference, NotDecided, NotDecided),
        (NoDifference, Slower, Slower),
        (NotDecided, Slower, Slower),
        (Faster, Slower, Faster),
    ] {
        assert_eq!(Verdict::overall(rate, cpu), overall);
    }
}

#[test]
fn each_side_is_first_equally_often() {
    let sides: Vec<_> = (0..4).flat_map(|round| order(2, round)).collect();
    assert_eq!(sides, [0, 1, 1, 0, 0, 1, 1, 0]);
}
