//! Real monitoring tools against real nodes.
//!
//! See `monitoring/prometheus.rs` and `monitoring/browser.rs` for the tools, `examples/monitoring`
//! for the alerts and the board that are tested here, and `docs/reference/metrics.md` for the
//! manual.

pub mod browser;
pub mod prometheus;

use crate::support::http::{append_lines, get, led_by_node_1};
use crate::support::{Cluster, finish, text, wait_until};
use browser::Browser;
use prometheus::{Prometheus, python_reads, tool};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

const MANUAL: &str = include_str!("../../docs/reference/metrics.md");
/// Only a node with TLS and access rules serves these; `security.rs` and `node/tokens.rs` check
/// them.
const OF_SECURITY: [&str; 3] = [
    "tls_certificate_expiry_seconds",
    "token_expiry_seconds",
    "access_denials",
];
const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/monitoring");

#[test]
fn prometheus_computes_latencies() {
    let set = led_by_node_1(1).started();
    let prometheus = Prometheus::start(&[set.admin(1)]);
    append_lines(&set, 500);
    for name in ["append_latency", "disk_write_latency"] {
        let buckets = format!("sum by (le) (millrace_{name}_seconds_bucket)");
        for quantile in [0.5, 0.99, 1.0] {
            let quantile = format!("histogram_quantile({quantile}, {buckets})");
            let seconds = prometheus.wait_for_numbers(&quantile)[0];
            assert!(seconds > 0.0 && seconds < 68.0, "{quantile}: {seconds}");
        }
    }
}

#[test]
fn the_parser_of_python_reads_the_whole_page() {
    // A limit has a metric of its own.
    let hard = "log = { retention = 'hard', retention_bytes = 1073741824 }";
    let set = led_by_node_1(2).with(hard).started();
    wait_until("both are well", || {
        set.ids().all(|node| get(&set, node, "/healthz").0 == 200)
    });
    append_lines(&set, 100);
    for node in set.ids() {
        let page = get(&set, node, "/metrics").1;
        let families = page.matches("# TYPE ").count();
        let read = python_reads(&page, &set.file("metrics"));
        assert_eq!(read, families, "{page}");
    }
    the_manual_lists_exactly_the_metrics(&set);
}

/// Compares both ways. The set needs a leader and a follower: each has metrics of its own.
fn the_manual_lists_exactly_the_metrics(set: &Cluster) {
    add_a_cursor(set);
    let (_, reference) = MANUAL.split_once("# Metrics").unwrap();
    // `kafka/records.rs` and `node/star/orders.rs` check the last two sections.
    let (reference, _) = reference.split_once("\n## The Kafka port").unwrap();
    let cells = reference.lines().filter_map(|row| row.split('|').nth(1));
    let names = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let listed: BTreeSet<String> = names.map(str::to_owned).collect();
    let mut served = bucket_metrics();
    served.extend(OF_SECURITY.map(str::to_owned));
    // Some metrics appear only after a heartbeat or a first measurement.
    let until = std::time::Instant::now() + crate::support::PATIENCE;
    while !listed.is_subset(&served) && std::time::Instant::now() < until {
        std::thread::sleep(std::time::Duration::from_millis(20));
        let pages = get(set, 1, "/metrics").1 + &get(set, 2, "/metrics").1;
        for family in pages.split("# TYPE millrace_").skip(1) {
            served.insert(family.split(' ').next().unwrap().to_owned());
        }
    }
    let (unlisted, stale) = (&served - &listed, &listed - &served);
    assert!(unlisted.is_empty(), "the manual lacks {unlisted:?}");
    assert!(stale.is_empty(), "no node serves {stale:?}");
}

fn add_a_cursor(set: &Cluster) {
    set.finalize();
    crate::support::succeeds(set.command("cursor set billing --shard 0 --from start"));
}

/// Read from the source, because a node serves some of them only while forwarding fails.
fn bucket_metrics() -> BTreeSet<String> {
    let source = include_str!("../../crates/node/src/admin/metrics/bucket.rs");
    let parts: Vec<&str> = source.split('"').collect();
    let mut names = BTreeSet::new();
    for pair in parts.windows(2) {
        let (name, after) = (pair[0], pair[1]);
        if name.starts_with("forward_") || name.starts_with("bucket_") {
            let suffix = match after.split(',').nth(1).map(str::trim) {
                Some("Some(Unit::Seconds)") => "_seconds",
                Some("Some(Unit::Bytes)") => "_bytes",
                _ => "",
            };
            names.insert(format!("{name}{suffix}"));
        }
    }
    names
}

#[test]
fn alerts_come_when_they_should() {
    let promtool = tool("promtool");
    let mut command = Command::new(promtool);
    command.args(["test", "rules", "alerts_test.yml"]);
    command.current_dir(FILES);
    let output = finish(command);
    let said = format!("{}{}", text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{said}");
}

/// Every name of a metric in a text.
fn metrics_in(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("millrace_"))
}

/// Each expression of the board gives data, and each metric of an alert exists.
#[test]
fn the_board_shows_data_and_alerts_name_real_metrics() {
    // Only a log with a limit serves the metric of its limit.
    let task = "bucket = { name = 'edge', listen = 'off' }
        log = { retention = 'hard', retention_bytes = 1073741824 }
        forward = [{ name = 'copy', url = 'http://127.0.0.1:9', bucket = 'b', mode = 'paused' }]";
    let set = led_by_node_1(3).with(task).started();
    let keyed = crate::support::feed(set.command("append --key a"), "pending\n");
    assert!(keyed.status.success(), "{keyed:?}");
    add_a_cursor(&set);
    let nodes: Vec<String> = set.ids().map(|node| set.admin(node)).collect();
    let prometheus = Prometheus::start(&nodes);
    let board = std::fs::read_to_string(Path::new(FILES).join("grafana.json")).unwrap();
    let board: Value = serde_json::from_str(&board).expect("the board is JSON");
    let panels = board["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    let expressions: Vec<&str> = targets
        .map(|target| target["expr"].as_str().unwrap())
        .collect();
    assert!(expressions.len() > 20);
    for expression in expressions {
        // As Grafana fills them in.
        let expression = expression
            .replace("$job", "millrace")
            .replace("$instance", ".*")
            .replace("$__rate_interval", "30s");
        assert!(!expression.contains('$'), "{expression}");
        wait_until(&expression, || {
            let values = prometheus.query(&expression);
            let has_data = !values.is_empty() && values.iter().all(|value| value.is_finite());
            if !has_data {
                // Rates and percentiles want something to happen between two scrapes.
                append_lines(&set, 50);
            }
            has_data
        });
    }
    let alerts = std::fs::read_to_string(Path::new(FILES).join("alerts.yml")).unwrap();
    // Only a star serves these; `node/star/orders.rs` compares them with the manual.
    let (_, star) = MANUAL.split_once("\n## Star").unwrap();
    let is_of_star = |name: &str| star.contains(&(name.replace("millrace_", "`") + "`"));
    let needs_tls = |name: &str| OF_SECURITY.iter().any(|it| name.ends_with(it));
    // `kafka/groups.rs` asks a node with a Kafka group for these.
    let needs_group = |name: &str| name.starts_with("millrace_kafka_group");
    let is_served = |name: &str| !is_of_star(name) && !needs_tls(name) && !needs_group(name);
    for metric in metrics_in(&alerts).filter(|name| is_served(name)) {
        prometheus.wait_for_numbers(metric);
    }
}

#[test]
fn the_page_works_with_a_password_in_its_address() {
    let set = led_by_node_1(1).started();
    let browser = Browser::start();
    let credentials = set.credentials();
    let token = credentials.bearer().expect("the operator has one");
    browser.open(&format!("http://any:{token}@{}/", set.admin(1)));
    browser.wait_for("Node 1 is well");
}

/// The page as an operator sees it while a node is killed and comes back.
#[test]
fn the_page_shows_a_node_that_is_killed_and_back() {
    let mut set = led_by_node_1(3).started();
    let browser = Browser::start();
    let page = format!("http://{}/", set.admin(1));
    browser.open(&page);
    browser.wait_for("Node 1 is well, and the others are connected");
    append_lines(&set, 1000);
    browser.wait_for("1,000");
    add_a_cursor(&set);
    browser.wait_for("billing");
    browser.wait_for("1,000 records behind");
    crate::support::succeeds(set.command("cursor delete billing"));
    set.kill(3);
    append_lines(&set, 500);
    // The first letter is a matter of style.
    browser.wait_for("ode 3 is not connected; it lacks 500 records or more");
    set.start_node(3);
    let is_back =
        || !browser.text().contains("not connected") && !browser.text().contains("behind");
    wait_until("the page shows that the node is back", is_back);
    // Untrusted text must be shown as text, even if it contains markup.
    let evil = "<img src=x onerror=alert(1)>; fix: `<b>x</b>`";
    let item = format!("problem({{ text: {evil:?}, fix: {evil:?} }})");
    let script = format!("document.getElementById('all').append({item}); return 1");
    browser.run(&script);
    browser.wait_for("<img src=x onerror=alert(1)>");
    assert_eq!(browser.run("return document.images.length"), 0);
    assert_eq!(browser.complaints(), Vec::<String>::new());
    let requests = browser.requests();
    assert!(requests.len() > 3, "{requests:?}");
    let strangers = requests.iter().filter(|url| !url.starts_with(&page));
    assert_eq!(strangers.count(), 0, "{requests:?}");
    fits_and_can_be_read(&browser);
}

#[test]
fn the_primarys_page_and_metrics_show_a_secondary_that_is_down() {
    let [primary, mut secondary] = crate::support::star::star(1);
    let browser = Browser::start();
    browser.open(&format!("http://{}/", secondary.admin(1)));
    browser.wait_for(&format!("node 1: {}", primary.address(1)));
    browser.open(&format!("http://{}/", primary.admin(1)));
    browser.wait_for(&format!("node 1: {}", secondary.address(1)));
    browser.wait_for("✓ Node 1 is well");
    let has_feeds = |count: &str| {
        let page = get(&primary, 1, "/metrics").1;
        let mut lines = page.lines();
        lines.any(|line| line.starts_with("millrace_star_feeds{") && line.ends_with(count))
    };
    assert!(has_feeds(" 1"));
    secondary.kill_all();
    browser.wait_for("luster 2 does not mirror 1 log of this node");
    browser.wait_for("others need a look");
    assert!(has_feeds(" 0"));
    assert_eq!(browser.complaints(), Vec::<String>::new());
    fits_and_can_be_read(&browser);
}

/// Nothing sticks out at the width of a phone, and every control and table has a name.
fn fits_and_can_be_read(browser: &Browser) {
    for (width, scheme) in [(390, "dark"), (1280, "light")] {
        browser.look_like(width, scheme);
        let wide = browser.run("return document.documentElement.scrollWidth");
        assert!(wide.as_u64() <= Some(width.into()), "{wide} at {width}");
    }
    let nameless = "return [...document.querySelectorAll('button, meter, table')].filter(\
        (one) => !(one.innerText || one.getAttribute('aria-label') || one.ariaLabelledByElements))\
        .length + (document.documentElement.lang ? 0 : 1)";
    assert_eq!(browser.run(nameless), 0);
}
