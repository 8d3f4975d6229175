//! Workers that come, go and die.

use super::{loaded, timed};
use crate::support::gateway::Gateway;
use crate::support::streams::{pooled, values};
use crate::support::{PATIENCE, die_with_us, fails, succeeds, text, wait_until};
use lab::local::process::Process;
use millrace::ReaderConfig;
use millrace::blocking::Reader;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

/// Lets each worker handle and commit one batch.
fn work(workers: &mut [Reader], found: &mut Vec<String>) {
    for worker in workers {
        if let Some(batch) = worker.next_batch_within(Duration::from_millis(5)).unwrap() {
            found.extend(batch.records().map(|(_, it)| text(it.value)));
        }
        worker.commit().unwrap();
    }
}

#[test]
fn workers_share_a_million_records_and_outlive_a_dead_one() {
    let (rig, load) = loaded(8);
    let (set, orders) = (&rig.cluster, rig.cluster.create("orders", 8));
    (0..100).for_each(|it| set.fill(&orders, it * 10_000..(it + 1) * 10_000));
    let join = || {
        set.reader(
            ReaderConfig::all()
                .stream("orders")
                .group("billing")
                .follow(),
        )
    };
    let (mut workers, mut found) = (Vec::new(), Vec::new());
    for count in [1, 4, 2] {
        workers.resize_with(count, join);
        timed(&format!("{count} workers are balanced"), || {
            work(&mut workers, &mut found);
            workers.iter().all(|it| it.shards().len() == 8 / count)
        });
    }
    wait_until("all is read", || {
        (0..20).for_each(|_| work(&mut workers, &mut found));
        found.len() >= 1_000_000
    });
    found.sort();
    assert!(found.iter().eq(&values(&orders, 0..1_000_000)));

    let ends = || {
        let logs = set.ids().flat_map(|it| set.logs(it));
        let led = logs.filter(|it| it["stream"].is_object() && it["role"] == "leader");
        Vec::from_iter(led.map(|it| (it["epoch"].clone(), it["log_end"].clone())))
    };
    // An election writes a block too.
    wait_until("idle workers write nothing", || {
        let before = ends();
        (0..300).for_each(|_| work(&mut workers, &mut found));
        ends() == before
    });

    workers.truncate(1);
    let mut command = set.command("read --stream orders --group billing --follow");
    die_with_us(&mut command);
    let other = Process::start(&mut command).unwrap();
    std::thread::sleep(Duration::from_secs(4));
    wait_until("it has joined", || workers[0].shards().len() == 4);
    other.signal(libc::SIGKILL);
    set.fill(&orders, 0..1_000);
    timed("a killed worker's shards resume", || {
        work(&mut workers, &mut found);
        found.len() == 1_001_000
    });
    load.finish(&rig);
}

#[test]
fn a_short_list_over_http_fetches_little_of_a_long_backlog() {
    let node = pooled(1, 1);
    let orders = node.create("orders", 1);
    let (gateway, mut answer) = (Gateway::start(&node), Value::Null);
    let ten_values = format!("{:100}\n", orders.id).repeat(10);
    (0..400).for_each(|_| {
        _ = gateway
            .http
            .post("/v1/streams/orders/records", &ten_values)
            .ok()
    });
    let mut receive = || {
        let path = "/v1/streams/orders/groups/billing/receive?count=10";
        let body = json!({ "token": answer["token"] }).to_string();
        answer = gateway.http.post(path, body).json(200);
        answer["records"] != json!([])
    };
    let received_bytes = || {
        let mut sockets = Command::new("ss");
        sockets.args(["-tinH", "dst", &node.address(1)]);
        let words = succeeds(sockets);
        let counts = words
            .split(' ')
            .filter_map(|it| it.strip_prefix("bytes_received:"));
        counts.map(|it| it.parse::<i64>().unwrap()).sum::<i64>()
    };
    wait_until("the gateway knows the records' size", &mut receive);
    let before = received_bytes();
    (0..10).for_each(|_| wait_until("records come", &mut receive));
    // The ten lists hold 10 kB of values, and the backlog 400 kB.
    let bytes = received_bytes() - before;
    assert!((10_000..200_000).contains(&bytes), "{bytes}");
}

mod counted {
    use super::*;
    use crate::support::counts::repeats;

    #[test]
    fn node_workers_miss_nothing_while_gateways_and_workers_are_killed() {
        let node = pooled(1, 4);
        let (orders, output) = (node.create("orders", 4), node.file("handled"));
        let mut gateways = vec![Gateway::start(&node), Gateway::start(&node)];
        let urls = Vec::from_iter(
            gateways
                .iter()
                .map(|it| format!("http://{}", it.http.address)),
        );
        let start = || {
            let mut command = Command::new("node");
            command
                .arg(concat!(
                    env!("CARGO_MANIFEST_DIR"),
                    "/examples/http/worker.mjs"
                ))
                .args(&urls);
            command.stdout(
                fs::File::options()
                    .create(true)
                    .append(true)
                    .open(&output)
                    .unwrap(),
            );
            die_with_us(&mut command);
            Process::start(&mut command).unwrap()
        };
        let (mut workers, rounds) = ([start(), start()], repeats(4, 20));
        for round in 0..rounds {
            node.fill(&orders, round * 1_000..(round + 1) * 1_000);
            let Gateway { process, http } = gateways.remove(0);
            process.kill();
            if round % 2 == 1 {
                let worker = &mut workers[round as usize / 2 % 2];
                assert_eq!(worker.ended(), None);
                worker.signal(libc::SIGKILL);
                *worker = start();
            }
            gateways.push(Gateway::at(&node, &http.address, ""));
            timed("all is handled", || {
                let lines = fs::read_to_string(&output).unwrap();
                BTreeSet::from_iter(lines.lines().map(str::to_owned))
                    .is_superset(&values(&orders, 0..(round + 1) * 1_000))
            });
        }
        fails(
            node.command("cursor delete billing --stream orders"),
            &["running worker"],
        );
        for worker in &mut workers {
            worker.signal(libc::SIGTERM);
            assert!(worker.wait(PATIENCE).unwrap().success());
        }
        succeeds(node.command("cursor delete billing --stream orders"));
    }
}
