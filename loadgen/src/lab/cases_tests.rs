//! Tests of the judgement: floors, the share of the disk, lag, and loads that were cut short.

use super::*;
use crate::report::Lag;

fn case(name: &str) -> Case {
    let found = CASES.into_iter().find(|case| case.name == name);
    found.expect("a case of that name")
}

/// A run of 20 s with this rate on a disk of 1,000 MB/s.
fn run(records_per_s: f64, record_bytes: u64) -> Run {
    let report = Report {
        records_per_s: Some(records_per_s),
        mb_per_s: Some(records_per_s * record_bytes as f64 / 1e6),
        record_bytes,
        seconds: 19.9,
        ..Report::default()
    };
    let mut run = Run::new(report, 20.0);
    run.set_disk([900e6, 1_000e6]);
    run
}

#[test]
fn a_floor_is_met_by_its_rate() {
    assert_eq!(run(400_000.0, 100).standing(&case("100b")), Standing::Met);
    assert_eq!(
        run(399_999.0, 100).standing(&case("100b")),
        Standing::Missed
    );
    assert_eq!(run(12_208.0, 16_384).standing(&case("16k")), Standing::Met);
}

#[test]
fn a_missed_floor_counts_as_met_only_from_half_of_the_disk_on() {
    // 162,800 x 1,024 x 3 = 500.1 MB/s; the case of 1 KiB asks for less, that of 100 B for more.
    let half = run(162_800.0, 1024);
    assert!(
        (half.disk_share - 0.5001).abs() < 1e-3,
        "{}",
        half.disk_share
    );
    assert_eq!(half.standing(&case("100b")), Standing::MetByDisk);
    assert_eq!(half.standing(&case("1k")), Standing::Met);
    let below = run(162_000.0, 1024);
    assert_eq!(below.standing(&case("100b")), Standing::Missed);
    assert!(Standing::Missed.fails() && !Standing::MetByDisk.fails());
}

#[test]
fn a_load_that_was_cut_short_never_counts() {
    let mut short = run(900_000.0, 100);
    short.report.seconds = 12.0;
    assert_eq!(short.standing(&case("100b")), Standing::Cut);
    assert_eq!(short.standing(&case("single")), Standing::Cut);
    assert!(Standing::Cut.fails());
}

#[test]
fn the_lag_goal_is_held_at_all_three_percentiles_and_at_the_rate() {
    let standing = |records_per_s, [p50, p95, p99]: [u64; 3], blocks| {
        let mut run = run(records_per_s, 100);
        run.report.lag_us = Lag {
            p50,
            p95,
            p99,
            blocks,
        };
        run.standing(&case("open"))
    };
    let goals = [5_000, 15_000, 30_000];
    assert_eq!(standing(50_000.0, goals, 7), Standing::Met);
    assert_eq!(standing(49_501.0, goals, 7), Standing::Met);
    assert_eq!(standing(49_400.0, goals, 7), Standing::Missed);
    assert_eq!(standing(50_000.0, goals, 0), Standing::Missed);
    for at in 0..3 {
        let mut late = goals;
        late[at] += 1;
        assert_eq!(standing(50_000.0, late, 7), Standing::Missed, "{late:?}");
    }
}

#[test]
fn the_cases_are_those_of_the_floors() {
    let names: Vec<_> = CASES.iter().map(|case| case.name).collect();
    assert_eq!(
        names[..10],
        [
            "100b",
            "1k",
            "1k-zstd",
            "16k",
            "single",
            "open",
            "shanghai",
            "wan",
            "fresh-1k",
            "fresh-one"
        ]
    );
    assert_eq!(case("16k").batch_records, 8);
    assert_eq!(case("single").batch_records, 1);
    assert_eq!(case("shanghai").settings, ["link.preset=shanghai"]);
}

#[test]
fn fresh_nodes_are_held_against_nodes_whose_files_are_ready() {
    let (rate, latency) = (case("fresh-1k").goal, case("fresh-one").goal);
    assert_eq!(rate.holds(0.9, 7.0), Some(true));
    assert_eq!(rate.holds(0.89, 1.0), Some(false));
    assert_eq!(latency.holds(1.0, 1.5), Some(true));
    assert_eq!(latency.holds(1.0, 1.51), Some(false));
    assert_eq!(case("1k").goal.holds(0.1, 9.0), None);
}

/// The plain and compressed cases differ only in their codec. The report shows the bytes sent on
/// each link along with their rates.
#[test]
fn packed_records_are_an_arm_of_their_own() {
    let (plain, packed) = (case("1k"), case("1k-zstd"));
    assert_eq!((plain.codec, packed.codec), (None, Some("zstd")));
    let like = |case: &Case| {
        (
            case.record_bytes,
            case.batch_records,
            case.rate,
            case.delay_ms,
        )
    };
    assert_eq!(like(&plain), like(&packed));
    let mut run = run(1000.0, 1024);
    let link = crate::report::LinkReport {
        sent_bytes: 7_300_000,
        ..Default::default()
    };
    run.report.nodes = vec![crate::report::NodeReport {
        links: vec![link],
        ..Default::default()
    }];
    assert!(super::super::bench::table::links(&run).contains("7.3 MB"));
}

#[test]
fn the_cases_take_the_figures_of_the_source() {
    assert_eq!(case("open").rate, Some(50_000.0));
    assert_eq!(
        (case("wan").rate, case("wan").delay_ms),
        (Some(5_000.0), 15)
    );
    // The preset closes a block at 100 records: at each of these batches.
    for name in ["open", "shanghai", "wan"] {
        assert_eq!(case(name).batch_records, 100);
    }
    // The preset waits for 10 ms, and so do the nodes' defaults.
    assert_eq!(millrace_wire::limits::BATCH_TIMEOUT_MS, 10);
}

#[test]
fn the_lag_goal_over_a_wan_is_its_own() {
    let mut run = run(5_000.0, 100);
    run.report.lag_us = Lag {
        p50: 50_000,
        p95: 150_000,
        p99: 300_000,
        blocks: 9,
    };
    assert_eq!(run.standing(&case("wan")), Standing::Met);
    run.report.lag_us.p99 += 1;
    assert_eq!(run.standing(&case("wan")), Standing::Missed);
}
