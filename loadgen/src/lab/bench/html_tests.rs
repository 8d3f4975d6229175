//! Tests of the page and the JSON: escaping, overlaid sides, gaps, and the keys that scripts read.

use super::super::checks::tests::run;
use super::super::limits::Machine;
use super::super::measure::Series;
use super::*;
use crate::lab::cases::CASES;
use crate::verify::Verdict;

/// Every case with two sides, and `text` wherever a user's text can appear.
fn results(text: &str) -> Results {
    let machine = Machine {
        hardware: text.to_owned(),
        loopback_bytes_per_s: 1e9,
        crc_bytes_per_s: 1e9,
    };
    let mut results = Results::new(text.into(), text.into(), text.into(), machine);
    let mut run = run(|_| ());
    let slice = |acked, latency_us| Slice {
        seconds: 0.1,
        acked,
        latency_us,
    };
    let usual = slice(18_000, run.report.latency_us);
    run.report.timeline = vec![usual, slice(0, None), usual];
    run.report.latency_curve = vec![(0.0, 0), (0.9, 900), (0.99, 1_500)];
    let series = || Series {
        side: text.to_owned(),
        runs: vec![run.clone()],
        keys: text.to_owned(),
    };
    for case in &CASES {
        results.add(case, vec![series(), series()], 0.03);
    }
    results
}

#[test]
fn the_page_escapes_all_text_and_loads_nothing() {
    let page = page(&results("<i>&'\""));
    assert!(page.contains("&lt;i&gt;&amp;&#39;&quot;"));
    for unwanted in ["<i>", "http", "src=", "url(", "<script", "<link", "NaN"] {
        assert!(!page.contains(unwanted), "{unwanted}");
    }
}

#[test]
fn sides_share_a_chart_and_a_stall_leaves_a_gap() {
    let charts = charts(&results("A").cases[..2]);
    assert_eq!(charts.matches("<figure>").count(), 3);
    for chart in charts.split_terminator("</figure>\n") {
        assert!(chart.contains("line side0") && chart.contains("line side1"));
    }
    let p99 = charts.split("side0 dashed' d='").nth(1).unwrap();
    let p99 = p99.split('\'').next().unwrap();
    assert_eq!((p99.matches('M').count(), p99.matches('L').count()), (2, 0));
}

#[test]
fn a_load_that_verify_rejects_fails_the_run() {
    let mut run = run(|_| ());
    run.report.verify = Some(Verdict::default());
    let series = Series {
        runs: vec![run],
        ..Series::default()
    };
    let mut results = Results::new(
        String::new(),
        String::new(),
        String::new(),
        Machine::default(),
    );
    let shown = CASES.iter().find(|case| case.name == "single").unwrap();
    results.add(shown, vec![series], 0.03);
    assert!(!results.holds());
    assert!(page(&results).contains("FAILED") && table::text(&results).contains("FAILED"));
}

#[test]
fn the_json_has_the_keys_that_scripts_read() {
    let json = serde_json::to_value(results("A")).unwrap();
    for (path, keys) in [
        (
            "/cases/0",
            "case side goal standing records_per_s mb_per_s spread disk_share runs",
        ),
        (
            "/cases/0/runs/0",
            "report disk_bytes_per_s disk_share seconds",
        ),
        (
            "/comparisons/0",
            "case first second ratios median p99 holds noise verdict",
        ),
        ("/checks/0", "case what value goal standing note"),
    ] {
        for key in keys.split(' ') {
            assert!(
                json.pointer(&format!("{path}/{key}")).is_some(),
                "{path} {key}"
            );
        }
    }
}
