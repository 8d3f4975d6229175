//! Tests of the results with made-up runs: ratios, failures, the text, the page and the JSON.

use loadgen::load::report::{NodeReport, Report};
use loadgen::measure::stats::Latency;
use loadgen::measure::timeline::Slice;
use loadgen::net::nodes::{Lag, LinkReport};

use super::super::{cases, html, table};
use super::*;

/// One second with this many records of 1,000 bytes, and a stall in its timeline.
fn run(acked: u64) -> Run {
    let latency_us = Some(Latency {
        p50: 600,
        p99: 1_500,
        ..Latency::default()
    });
    let slice = |acked, latency_us| Slice {
        seconds: 0.1,
        acked,
        latency_us,
        p99_so_far_us: None,
    };
    let window = Window {
        seconds: 1.0,
        nodes: 3,
        acked,
        cpu_s: 0.9,
        ..Window::default()
    };
    let report = Report {
        record_bytes: 1000,
        seconds: 1.0,
        window: Some(window),
        latency_us,
        timeline: vec![slice(9, latency_us), slice(0, None), slice(9, latency_us)],
        latency_curve: vec![(0.0, 0), (0.9, 900), (0.99, 1_500)],
        ..Report::default()
    };
    let mut run = Run {
        report,
        seconds: 1.0,
        ..Run::default()
    };
    run.set_disk([600e6, 500e6]);
    run
}

/// A side with a round for each run. `None` is a round without a load.
fn series(name: &str, runs: impl IntoIterator<Item = Option<Run>>) -> Series {
    let mut series = Series::new(name, false);
    for run in runs {
        let round = Round {
            run,
            keys: name.to_owned(),
            ..Round::default()
        };
        series.add(round, &Machine::default());
    }
    series
}

/// The results of one case, with `text` wherever a user's text can appear.
fn results(case: &str, sides: Vec<Series>, text: &str) -> Results {
    let case = cases::all().into_iter().find(|it| it.name == case);
    Results {
        command: text.to_owned(),
        commit: text.to_owned(),
        plan: text.to_owned(),
        machine: Machine {
            hardware: text.to_owned(),
            ..Machine::default()
        },
        cases: vec![Outcome::new(&case.expect("a case"), sides, 0.03)],
    }
}

fn two_sides(text: &str) -> Results {
    let side = || series(text, [Some(run(180_000))]);
    results("1k", vec![side(), side()], text)
}

#[test]
fn a_slower_side_is_judged_and_is_no_failure() {
    let side = |name, acked| series(name, vec![Some(run(acked)); 8]);
    let results = results("1k", vec![side("A", 100_000), side("B", 90_000)], "");
    assert!(table::summary(&results).contains("B / A: slower"));
    assert!(results.cases[0].is_sound());
}

#[test]
fn ratios_pair_the_sides_round_by_round() {
    let side = |name, rates: [Option<u64>; 4]| series(name, rates.map(|rate| rate.map(run)));
    let few = side("3", [Some(100), None, Some(200), Some(400)]);
    let many = side("1024", [Some(50), Some(9), Some(180), Some(280)]);
    let results = results("busy-shard", vec![few, many], "");
    let outcome = &results.cases[0];
    assert_eq!(outcome.ratios[0].value, 0.7);
    assert_eq!(outcome.comparison.as_ref().unwrap().ratios, [0.5, 0.9, 0.7]);
    assert_eq!(outcome.variants[0].median(Figure::RecordsPerS), 200.0);
}

#[test]
fn failed_and_left_out_sides_are_reported_beside_the_others() {
    let mut failed = series("10000", [None]);
    failed.fail(&Failure::failed("no leader"));
    let good = series("1000", [Some(run(3_000))]);
    let sides = vec![Series::new("old-1000", true), good, failed];
    let results = results("producers", sides, "");
    let text = table::case(&results.cases[0]) + &table::summary(&results);
    for wanted in ["old-1000: left out", "3,000", "10000: FAILED: no leader"] {
        assert!(text.contains(wanted), "{text}");
    }
    assert!(!results.cases[0].is_sound());
}

#[test]
fn a_load_that_was_cut_short_or_fails_verification_fails_the_run() {
    let (mut short, mut rejected) = (run(1_000), run(1_000));
    short.report.seconds = 0.6;
    rejected.report.verify = Some(loadgen::verify::Verdict::default());
    for run in [short, rejected] {
        let results = results("single", vec![series("here", [Some(run)])], "");
        assert!(!results.cases[0].is_sound());
        assert!(html::page(&results).contains("FAILED"));
        assert!(table::summary(&results).contains("FAILED"));
    }
}

#[test]
fn lag_percentiles_and_the_bytes_on_each_link_are_reported() {
    let mut run = run(1_000);
    run.report.lag_us = Lag {
        p50: 5_000,
        p95: 15_000,
        p99: 30_000,
        blocks: 7,
    };
    let link = LinkReport {
        sent_bytes: 7_300_000,
        shard: 0,
        peer: 2,
        status: millrace_node::status_json::LinkState::Replicating,
        connections: 1,
        credit_records: 0,
        credit_bytes: 0,
        lag_records: 0,
    };
    run.report.nodes = vec![NodeReport {
        links: vec![link],
        ..NodeReport::default()
    }];
    let results = results("open", vec![series("here", [Some(run)])], "");
    let text = table::case(&results.cases[0]);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    for wanted in ["lag p50 ms 5 lag p95 ms 15 lag p99 ms 30", "7.3 MB"] {
        assert!(text.contains(wanted), "{text}");
    }
}

#[test]
fn the_page_escapes_all_text_and_loads_nothing() {
    let page = html::page(&two_sides("<i>&'\""));
    assert!(page.contains("&lt;i&gt;&amp;&#39;&quot;"));
    for unwanted in ["<i>", "http", "src=", "url(", "<script", "<link", "NaN"] {
        assert!(!page.contains(unwanted), "{unwanted}");
    }
}

#[test]
fn sides_share_a_chart_and_a_stall_leaves_a_gap() {
    let page = html::page(&two_sides("A"));
    assert_eq!(page.matches("<figure>").count(), 3);
    for chart in page.split("<figure>").skip(1) {
        assert!(chart.contains("line side0") && chart.contains("line side1"));
    }
    let p99 = page.split("side0 dashed' d='").nth(1).unwrap();
    let p99 = p99.split('\'').next().unwrap();
    assert_eq!((p99.matches('M').count(), p99.matches('L').count()), (2, 0));
}

#[test]
fn the_json_has_the_keys_that_scripts_read() {
    let side = |name| series(name, [Some(run(1_000))]);
    let json = results("awaited", vec![side("own"), side("library")], "").json();
    for (path, keys) in [
        ("", "command commit plan machine"),
        (
            "/cases/0",
            "case side goal standing records_per_s mb_per_s spread disk_share loopback_share \
             crc_share written_per_byte cpu_s_per_million idle_share failures keys",
        ),
        (
            "/cases/0/runs/0",
            "report disk_bytes_per_s disk_share seconds reference_bytes_per_s floor \
             idle_percent",
        ),
        (
            "/comparisons/0",
            "case first second ratios median p99 holds noise rate cpu verdict",
        ),
        ("/checks/0", "case what value goal standing note"),
        ("/used/0", "case about settings checks/0/value"),
        (
            "/used/0/variants/0",
            "variant left_out rounds/0/p50_ms medians/records_per_s failures",
        ),
    ] {
        for key in keys.split(' ') {
            let pointer = format!("{path}/{key}");
            assert!(json.pointer(&pointer).is_some(), "{pointer}");
        }
    }
}
