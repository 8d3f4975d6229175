//! Tests of the table of cases and of the judging, with made-up figures.

use std::cell::RefCell;

use clap::Parser;

use super::cases::Step;
use super::*;
use crate::run::RunArgs;

fn case(name: &str) -> &'static Case {
    CASES.iter().find(|case| case.name == name).expect("a case")
}

fn standings(outcome: &Outcome) -> Vec<Standing> {
    outcome.checks.iter().map(|check| check.standing).collect()
}

#[test]
fn every_load_has_valid_flags_and_every_goal_its_variants() {
    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        _run: RunArgs,
    }
    for case in CASES {
        assert!(
            crate::lab::cases::CASES
                .iter()
                .all(|old| old.name != case.name)
        );
        let outcome = run(case, 1, true, |_, _, _| Ok(()));
        assert!(!outcome.holds(), "{} holds without a figure", case.name);
        for (index, variant) in case.variants.iter().enumerate() {
            let is_earlier = |like| {
                case.variants[..index]
                    .iter()
                    .any(|other| other.name == like)
            };
            assert!(variant.imitates().is_none_or(is_earlier));
            assert!(variant.shards < 256 || case.settings.contains("segment_bytes"));
            for step in variant.steps {
                let Step::Load(flags) = step else { continue };
                let all = format!("run --nodes a --ledger b {flags}");
                assert!(
                    Flags::try_parse_from(all.split_whitespace()).is_ok(),
                    "{flags}"
                );
            }
        }
    }
}

#[test]
fn rounds_alternate_and_the_median_ratio_counts() {
    let order = RefCell::new(Vec::new());
    let outcome = run(case("awaited"), 3, false, |variant, _, figures| {
        let ms = [1.0, 1.1, 6.0, 2.0, 4.0, 4.0][order.borrow().len()];
        order.borrow_mut().push(variant.name);
        figures.insert(Figure::P50Ms, ms);
        Ok(())
    });
    assert_eq!(
        *order.borrow(),
        ["own", "library", "library", "own", "own", "library"]
    );
    assert_eq!(outcome.checks[0].value, 1.1);
    assert_eq!(outcome.variants[0].medians[&Figure::P50Ms], 2.0);
    assert!(outcome.holds());
}

#[test]
fn a_failed_variant_is_reported_beside_the_others() {
    let outcome = run(case("keys"), 1, false, |variant, _, figures| {
        if variant.shards == 64 {
            return Err(Failure::failed("no leader"));
        }
        figures.insert(Figure::RecordsPerS, 9000.0 / f64::from(variant.shards));
        Ok(())
    });
    assert_eq!(
        standings(&outcome),
        [Standing::Met, Standing::NotDecided, Standing::Missed]
    );
    let text = outcome.text();
    assert!(
        text.contains("library-64: FAILED: no leader") && text.contains("3,000"),
        "{text}"
    );
}

#[test]
fn variants_of_the_old_build_are_left_out_without_it() {
    let outcome = run(case("reads"), 1, false, |variant, _, _| {
        assert!(!variant.is_old);
        Ok(())
    });
    assert!(outcome.holds());
    assert!(outcome.text().contains("old-1ms: left out"));
}

#[test]
fn one_of_two_alternative_goals_is_enough() {
    let of = |fio: f64| {
        let outcome = run(case("shards"), 1, false, |variant, _, figures| {
            let mb = match variant.name {
                "3" => 100.0,
                "fio-64" => fio,
                _ => 50.0,
            };
            figures.insert(Figure::MbPerS, mb);
            Ok(())
        });
        standings(&outcome)[3..5].to_vec()
    };
    assert_eq!(of(52.0), [Standing::Shown, Standing::Met]);
    assert_eq!(of(80.0), [Standing::Missed, Standing::Missed]);
}
