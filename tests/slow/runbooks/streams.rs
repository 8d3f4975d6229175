//! Streams in rights, leaders, lists, metrics and alerts.

use super::kit::*;
use crate::monitoring::prometheus::Prometheus;
use crate::support::loadgen::loadgen;
use crate::support::{http, ports};
use serde_json::Value;
use std::collections::BTreeMap;

fn logs(machine: &Machine) -> Vec<Value> {
    let status: Value = succeeds(machine.command("status --json")).parse().unwrap();
    status["shards"].as_array().unwrap().clone()
}

#[test]
fn the_manuals_rights_suffice_for_each_job_and_open_no_other_stream() {
    let api = format!("127.0.0.1:{}", ports::reserve(1));
    let [a] = Machine::cluster(&format!(
        "--secure-clients --set bucket.name=b --set bucket.listen={api}"
    ));
    succeeds(a.command("stream create orders"));
    succeeds(a.command("stream create other"));
    succeeds(a.command("status --wait 20"));
    let curl = "curl -fs --noproxy '*' --cacert ca.pem -H \"authorization: Bearer $(cat token)\"";
    let record = format!("https://{api}/api/v1/b/b/camera?ts=1");
    let load = format!(
        "{:?} run --stream orders --warmup 0 --seconds 1 --rate 10000",
        loadgen().get_program()
    );
    let jobs = [
        (
            "append",
            "echo one | millrace append --stream orders".to_owned(),
        ),
        (
            "read",
            "millrace read --stream orders | grep one".to_owned(),
        ),
        (
            "work in a group",
            "millrace read --stream orders --group billing | grep one".to_owned(),
        ),
        (
            "forward",
            format!("{curl} -d value {record} && {curl} {record}"),
        ),
        (
            "monitor",
            format!(
                "millrace status --wait 20 && {curl} https://{}/metrics",
                a.admin
            ),
        ),
        (
            "back up",
            "millrace backup --to backup && test -f backup/settings.toml".to_owned(),
        ),
        ("load", load),
    ];
    let manual = include_str!("../../../docs/operating/security.md");
    for (job, line) in jobs {
        let (_, row) = manual.split_once(&format!("\n| {job} | ")).expect(job);
        let token = succeeds(a.command(&format!("token new job {}", printed(row, "--"))));
        fs::write(a.file("token"), token).unwrap();
        let typed = |line: &str| a.shell(&format!("export MILLRACE_TOKEN_FILE=token; {line}"));
        succeeds(typed(&line));
        refused(
            typed("echo x | millrace append --stream other"),
            "lacks the right",
            &[],
        );
        refused(
            typed("millrace stream delete other --yes"),
            "lacks the right",
            &[],
        );
        if job != "back up" {
            refused(
                typed("millrace read --stream other"),
                "lacks the right",
                &[],
            );
        }
    }
}

#[test]
fn lists_and_promote_know_streams() {
    let [a, _b, _c] = cluster();
    succeeds(a.command("cursor set billing --stream orders --from start"));
    assert!(succeeds(a.command("cursor list")).contains("orders/0"));
    let cursor: Value = succeeds(a.command("cursor list --json")).parse().unwrap();
    assert_eq!(
        (&cursor["stream"], &cursor["lag"]),
        (&"orders".into(), &1.into())
    );
    let streams = succeeds(a.command("stream list --json"));
    let orders: Value = streams
        .lines()
        .find(|it| it.contains("orders"))
        .unwrap()
        .parse()
        .unwrap();
    assert!(
        orders["stream"] == "orders" && orders["bytes"].as_u64() > Some(0),
        "{orders}"
    );
    let log = logs(&a)
        .into_iter()
        .find(|it| it["stream"]["name"] == "orders")
        .unwrap();
    let to = log["leader"].as_u64().unwrap() % 3 + 1;
    let moved = succeeds(a.command(&format!("promote 0 {to} --stream orders")));
    assert!(
        moved.contains(&format!("node {to} leads shard orders/0")),
        "{moved}"
    );
}

#[test]
fn a_lost_majority_alerts_for_its_stream_only() {
    let mut machines =
        Machine::cluster::<6>("--set cluster.shards=1 --set cluster.stream_shards=8");
    succeeds(machines[0].command("stream create orders"));
    // This spreads the two streams over different nodes.
    succeeds(machines[0].command(&format!("node add {}", machines[1].address)));
    let prometheus = Prometheus::start(&machines.each_ref().map(|it| it.admin.clone()));
    let alerts = include_str!("../../../examples/monitoring/alerts.yml");
    let (_, rule) = alerts.split_once("MillraceNoLeader").unwrap();
    let (rule, _) = rule
        .split_once("expr: |")
        .unwrap()
        .1
        .split_once("for:")
        .unwrap();
    prometheus.wait_for_numbers("count(up == 1) == 6");
    let holders = machines
        .iter_mut()
        .filter(|it| logs(it).iter().any(|it| it["stream"].is_object()));
    holders.take(2).for_each(Machine::kill);
    let of_orders = format!("({rule}) and on (stream) millrace_shard_role{{stream=\"orders\"}}");
    wait_until("one alert", || {
        prometheus.query(&of_orders).len() == 1 && prometheus.query(rule).len() == 1
    });
}

mod alone {
    use super::*;

    #[test]
    fn streams_have_even_leaders_right_after_node_add_and_fit_one_screen() {
        let a = Machine::founder("--set cluster.shards=12");
        succeeds(a.command("stream create one --shards 4"));
        succeeds(a.command("stream create two --shards 4"));
        let [b, c] = [(); 2].map(|()| Machine::joining(&a.invitation()));
        let added = succeeds(a.command(&format!("node add {} {}", b.address, c.address)));
        succeeds(a.command("stream create new --shards 3"));
        // On a busy machine a leader may fail over, so this counts the preferred ones.
        let mut led = BTreeMap::<String, [usize; 3]>::new();
        wait_until("node 1 knows all shards", || {
            logs(&a)
                .iter()
                .filter(|it| it["stream"].is_object())
                .count()
                == 11
        });
        for log in logs(&a).iter().filter(|it| it["stream"].is_object()) {
            let node = log["roster"]["preferred"].as_u64().unwrap() as usize;
            led.entry(log["stream"]["name"].to_string()).or_default()[node - 1] += 1;
        }
        assert!(
            led.values().flatten().all(|it| (1..=2).contains(it)),
            "{led:?}"
        );
        assert!(
            added.contains("holds 20 copies") && succeeds(a.command("node list")).contains(" 23 ")
        );
        let _site: [Machine; 3] = a.second_site();
        for words in ["status", "star show"] {
            let mut shown = String::new();
            wait_until(words, || {
                shown = said(a.command(words));
                shown.contains("all is well")
            });
            assert!(shown.lines().count() <= 40, "{shown}");
        }
        let (_, metrics) = http::ask(&a.admin, "GET", "/metrics");
        assert_eq!(
            metrics.matches("kind=\"pool\"").count(),
            64 - 11,
            "one line for each free log"
        );
    }
}
