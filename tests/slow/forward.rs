//! An edge node's records reach a real ReductStore despite failures of either side or the network.
//!
//! `forward/kit.rs` has the server and the faulty connection, `forward/edge.rs` the node. Contents
//! are compared, not counts alone. Each test of the second part cites the thread in which users of
//! a similar system reported the failure.

mod age;
mod clients;
mod damaged;
pub mod edge;
mod every;
mod exact;
mod journal;
pub mod kit;
mod kit_checks;
mod others;
mod pairs;
mod released;
pub mod site;
mod soak;
mod state;
mod streams;
mod timed;
mod way;

use crate::support::wait_until;
use edge::{Edge, VIDEO, assert_has, task};
use kit::proxy::Proxy;
use kit::store::Store;
use millrace::client::driver::ProducerConfig;
use millrace::client::driver::blocking::Producer;
use std::time::Duration;

fn store() -> Store {
    let store = Store::start();
    store.create_bucket("central");
    store
}

#[test]
fn a_filter_decides_what_arrives_and_labels_follow() {
    let store = store();
    let filter = r#"entries = ["camera-*", "!camera-9"]
        when = '{"&even": {"$eq": true}}'
        prefix = "robot-7""#;
    let edge = Edge::start("", &task("copy", &store.url(), &store, filter));
    for entry in ["camera-1", "camera-9", "other"] {
        edge.append(entry, 1..=100);
    }
    edge.wait_until_sent("copy", 50);
    let stored = store.records("central", "robot-7/camera-1");
    let times: Vec<u64> = stored.iter().map(|stored| stored.time).collect();
    assert_eq!(times, (2..=100).step_by(2).collect::<Vec<_>>());
    let entries = store.entries("central");
    assert!(
        !entries
            .iter()
            .any(|entry| entry.contains("camera-9") || entry.contains("other"))
    );

    // reductstore 865: a label that is added later sends the record, whole.
    let producer = edge.producer();
    let update = |time, value: &str| {
        let labels = millrace::client::NewRecord::new("")
            .key("camera-1")
            .timestamp_us(time)
            .label("even", value);
        producer.update(labels).unwrap().wait().unwrap();
    };
    update(7, "true");
    update(8, "true");
    edge.wait_until_sent("copy", 52);
    let stored = store.records("central", "robot-7/camera-1");
    let seven = stored.iter().find(|stored| stored.time == 7);
    let seven = seven.expect("it matches now");
    assert!(seven.value == edge::value("camera-1", 7));
    assert_eq!(seven.labels["even"], "true");
    assert_eq!(seven.content_type, "text/plain");
    assert_eq!(edge.task("copy")["counts"]["queued"], 52);
    assert_eq!(stored.len(), 51);

    let times = ["--from-time", "3", "--to-time", "7", "--format", "json"];
    let read = edge.run(&[&["read", "--entry", "camera-1"][..], &times].concat());
    let labels: Vec<_> = read
        .lines()
        .map(|line| line.contains(r#"["even","true"]"#))
        .collect();
    assert_eq!(labels, [false, true, false, true, true]);
}

/// Users of ReductStore and NATS reported that a backlog waited for a new record.
#[test]
fn a_backlog_drains_without_a_new_record() {
    let mut store = store();
    store.stop();
    let mut edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    edge.append("camera-1", 1..=500);
    wait_until("all are queued", || edge.task("copy")["pending"] == 500);
    wait_until("the loss of the target is noticed", || {
        edge.task("copy")["status"] == "disconnected"
    });
    // The same references in the same order.
    let ring = edge.ring("camera-1", "copy");
    assert!(
        ring.starts_with("500 of 360000 references pending\nwrite 1\n"),
        "{ring}"
    );
    edge.stop();
    edge.go_on();
    wait_until("all are queued", || edge.task("copy")["pending"] == 500);
    assert!(edge.ring("camera-1", "copy") == ring);
    store.restart();
    edge.run(&["forward", "resume", "copy"]);
    edge.wait_until_sent("copy", 500);
    assert_has(&store, "camera-1", 1..=500);
}

/// Users of ReductStore reported that a busy target dropped whole batches.
#[test]
fn temporary_refusals_lose_nothing() {
    let store = store();
    let proxy = Proxy::to(&store.address());
    let edge = Edge::start("", &task("copy", &proxy.url(), &store, ""));
    let mut end = 0;
    for status in [429, 503, 401, 507] {
        let headers = [("x-reduct-api", "1.17"), ("x-reduct-error", "not now")];
        proxy.answer(2, status, &headers);
        edge.append("camera-1", end + 1..=end + 100);
        end += 100;
        edge.run(&["forward", "resume", "copy"]);
        edge.wait_until_sent("copy", end);
    }
    assert_has(&store, "camera-1", 1..=end);
    let errors = edge.task("copy")["errors"].clone();
    for status in ["429", "503", "401", "507"] {
        assert!(errors[status].as_u64() > Some(0), "{errors}");
    }
    let lost = edge.task("copy")["lost"].clone();
    assert!(
        lost.as_object().unwrap().values().all(|count| *count == 0),
        "{lost}"
    );
}

/// What falls out of a full queue is counted, and sent once there is room again.
#[test]
fn an_overflow_is_counted_and_made_good() {
    let mut store = store();
    store.stop();
    let edge = Edge::start("", &task("copy", &store.url(), &store, "capacity = 100"));
    edge.append("camera-1", 1..=100);
    wait_until("all are queued", || edge.task("copy")["pending"] == 100);
    assert_eq!(edge.task("copy")["lost"]["overflow"], 0);
    let ring = edge.place.data().join("edge/camera-1/copy.log");
    let size = std::fs::metadata(&ring).unwrap().len();
    assert_eq!(size, 16 + 9 * 101);
    edge.append("camera-1", 101..=350);
    wait_until("the rest falls out", || {
        edge.task("copy")["lost"]["overflow"] == 250
    });
    assert_eq!(std::fs::metadata(&ring).unwrap().len(), size);
    store.restart();
    edge.run(&["forward", "resume", "copy"]);
    wait_until("all arrive", || {
        std::thread::sleep(Duration::from_millis(500));
        store.records("central", "camera-1").len() == 350
    });
    assert_has(&store, "camera-1", 1..=350);
    wait_until("the count is published", || {
        edge.task("copy")["counts"]["requeued"] == 250
    });
}

#[test]
fn a_line_that_is_slow_and_loses_packets_carries_everything() {
    let store = store();
    let proxy = Proxy::to(&store.address());
    proxy.limit(125_000);
    proxy.lose_packets(10);
    let edge = Edge::start("", &task("copy", &proxy.url(), &store, ""));
    edge.append("camera-1", 1..=600);
    edge.wait_until_sent("copy", 600);
    assert_has(&store, "camera-1", 1..=600);
}

/// The records in flight when the node stopped are the oldest in the queue. The records that
/// overflowed the queue come after them.
#[test]
fn a_restart_while_a_full_queue_drains_loses_nothing() {
    let mut store = store();
    store.stop();
    let few = "capacity = 300";
    let mut edge = Edge::start("", &task("copy", &store.url(), &store, few));
    edge.append("camera-1", 1..=1500);
    wait_until("the queue is full", || {
        edge.task("copy")["lost"]["overflow"] == 1200
    });
    store.restart();
    edge.run(&["forward", "resume", "copy"]);
    for _ in 0..3 {
        std::thread::sleep(Duration::from_millis(1300));
        edge.stop();
        edge.go_on();
    }
    wait_until("all arrive", || {
        std::thread::sleep(Duration::from_millis(500));
        let stored = ["camera-1", "camera-1/resent"].map(|entry| store.records("central", entry));
        stored.iter().map(Vec::len).sum::<usize>() >= 1500
    });
    assert_has(&store, "camera-1", 1..=1500);
}

/// reductstore 898, 1048, 425: a kill or a restart broke the queue file.
#[test]
fn kills_of_either_side_lose_nothing() {
    let mut store = store();
    let mut edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    let mut end = 0;
    for round in 0..6 {
        edge.append("camera-1", end + 1..=end + 200);
        end += 200;
        std::thread::sleep(Duration::from_millis(50 * round));
        if round % 2 == 0 {
            edge.kill();
            edge.go_on();
        } else {
            store.kill();
            store.restart();
        }
    }
    if store.dropped_journals() > 0 {
        // The manual asks for this if both sides have restarted.
        edge.run(&["forward", "backfill", "copy"]);
    }
    // After a kill a ReductStore may leave records that it has out of its listings.
    let places = ["camera-1", "camera-1/resent"];
    let mut missing: Vec<u64> = (1..=end).collect();
    wait_until("all arrive", || {
        std::thread::sleep(Duration::from_millis(500));
        missing.retain(|time| !places.iter().any(|it| store.has("central", it, *time)));
        edge.task("copy")["pending"] == 0 && missing.is_empty()
    });
    // Those that it lists are whole, and there once.
    let listed = places.iter().flat_map(|it| store.records("central", it));
    assert_has(&store, "camera-1", listed.map(|stored| stored.time));
}

/// Users of Vector reported that a damaged buffer kept the process from starting.
#[test]
fn a_lost_index_and_a_damaged_queue_lose_nothing() {
    let mut store = store();
    store.stop();
    let mut edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    edge.append("camera-1", 1..=300);
    edge.append("camera-2", 1..=300);
    wait_until("all are queued", || edge.task("copy")["pending"] == 600);
    let before = edge.run(&["read", "--entry", "camera-1"]);
    let folder = edge.place.data().join("edge");
    for damage in ["delete", "flip", "ring"] {
        edge.stop();
        let file = match damage {
            "ring" => folder.join("camera-2/copy.log"),
            _ => folder.join("index.redb"),
        };
        let mut bytes = std::fs::read(&file).unwrap();
        if damage == "delete" {
            std::fs::remove_file(&file).unwrap();
        } else {
            let middle = bytes.len() / 2;
            bytes[16] ^= 0x55;
            bytes[middle] ^= 0x55;
            std::fs::write(&file, bytes).unwrap();
        }
        edge.go_on();
        wait_until("the index is there", || {
            std::thread::sleep(Duration::from_millis(500));
            let task = edge.task("copy");
            let is_noticed = damage != "ring" || task["lost"]["ring"] == 300;
            is_noticed && task["pending"].as_u64() >= Some(300)
        });
        if damage == "ring" {
            assert_eq!(edge.task("copy")["lost"]["ring"], 300);
        }
        assert!(
            edge.run(&["read", "--entry", "camera-1"]) == before,
            "{damage}"
        );
    }
    store.restart();
    edge.run(&["forward", "resume", "copy"]);
    wait_until("all arrive", || {
        std::thread::sleep(Duration::from_millis(500));
        store.records("central", "camera-1").len() + store.records("central", "camera-2").len()
            >= 600
    });
    let task = edge.wait_until_sent("copy", 0);
    let rate = |name: &str| task[name].as_f64().unwrap();
    assert!(rate("sent_per_s") > rate("new_per_s"), "{task}");
    assert_has(&store, "camera-1", 1..=300);
    assert_has(&store, "camera-2", 1..=300);
}

/// When the index is lost, camera-1 has overflowed its queue and camera-2 has no queue file yet.
#[test]
fn a_lost_index_forgets_no_record_that_is_not_in_a_queue() {
    let store = store();
    let more = "capacity = 100\nmode = \"paused\"";
    let mut edge = Edge::start("", &task("copy", &store.url(), &store, more));
    edge.append("camera-2", 1..=10);
    // The index knows append times only to the second.
    std::thread::sleep(Duration::from_millis(1100));
    for (first, end) in [(1, 300), (301, 301)] {
        edge.append("camera-1", first..=end);
        wait_until("the overflow", || {
            edge.task("copy")["lost"]["overflow"] == end - 100
        });
    }
    edge.kill();
    for file in ["edge/index.redb", "edge/camera-2/copy.log"] {
        std::fs::remove_file(edge.place.data().join(file)).unwrap();
    }
    edge.change("mode = \"paused\"", "");
    edge.go_on();
    wait_until("all arrive", || {
        std::thread::sleep(Duration::from_millis(500));
        let counts = ["camera-1", "camera-2"].map(|entry| store.records("central", entry).len());
        println!("{counts:?} have arrived");
        counts == [301, 10]
    });
    assert_has(&store, "camera-1", 1..=301);
    assert_has(&store, "camera-2", 1..=10);
}

/// Users of Vector reported that one dead sink stopped all sinks and then the source.
#[test]
fn a_dead_target_harms_no_other_task() {
    let store = store();
    let proxy = Proxy::to(&store.address());
    proxy.swallow(true);
    let even = "when = '{\"&even\": {\"$eq\": true}}'\nprefix = \"even\"";
    let dead = task("dead", &proxy.url(), &store, "");
    let tasks = task("live", &store.url(), &store, "") + &task("even", &store.url(), &store, even);
    let mut edge = Edge::start("", &(tasks + &dead));
    for round in 0..5 {
        edge.append("camera-1", round * 100 + 1..=round * 100 + 100);
        edge.wait_until_sent("live", (round + 1) * 100);
    }
    assert_has(&store, "camera-1", 1..=500);
    edge.wait_until_sent("even", 250);
    assert_eq!(store.records("central", "even/camera-1").len(), 250);
    assert_eq!(edge.task("dead")["pending"], 500);

    // What a task still had to send goes with it, and is counted.
    let ring = edge.place.data().join("edge/camera-1/dead.log");
    let refused = edge.ends(&["forward", "remove", "dead"]);
    assert_eq!(refused.status.code(), Some(1));
    // Longer than between two durable commits of the index.
    std::thread::sleep(Duration::from_secs(10));
    edge.stop();
    edge.change(&dead, "");
    edge.go_on();
    wait_until("the index is open", || edge.task("live")["pending"] == 0);
    let said = edge.run(&["forward", "remove", "dead"]);
    assert_eq!(
        said,
        "deleted 1 rings of dead with 500 pending references\n"
    );
    assert!(!ring.exists());
}

/// Users of Fluent Bit reported that dropped records were not counted.
#[test]
fn what_retention_takes_is_counted_exactly() {
    let mut store = store();
    let log = "retention = \"fifo\"\nretention_bytes = 8388608";
    let edge = Edge::start(log, &task("copy", &store.url(), &store, ""));
    edge.append(VIDEO, 1..=100);
    edge.wait_until_sent("copy", 100);
    store.stop();
    // There is a warning before anything is lost.
    edge.append(VIDEO, 101..=200);
    wait_until("it is known how long they stay", || {
        edge.task("copy")["trimmed_in_s"].as_f64() > Some(0.0)
    });
    assert_eq!(edge.task("copy")["lost"]["trimmed"], 0);
    // 1,200 records of 15 KB in files of 4 MiB: most of them go.
    for round in 2..12 {
        edge.append(VIDEO, round * 100 + 1..=round * 100 + 100);
        wait_until("all are queued", || {
            edge.task("copy")["counts"]["queued"] == (round + 1) * 100
        });
    }
    store.restart();
    edge.run(&["forward", "resume", "copy"]);
    let task = edge.wait_until_sent("copy", 1200);
    let stored = store.records("central", VIDEO).len() as u64;
    let trimmed = task["lost"]["trimmed"].as_u64().unwrap();
    assert!(trimmed > 100 && stored > 100, "{trimmed} {stored}");
    assert_eq!(stored + trimmed, 1200);
    assert_eq!(task["counts"]["delivered"], stored);
    // What the source forgets stays at the target.
    let first = edge.run(&["read", "--entry", VIDEO, "--to-time", "100us"]);
    assert_eq!(first, "");
    assert_eq!(store.records("central", VIDEO)[0].time, 1);
}

/// The queue holds the newest 200 records. Retention removes only records that have overflowed.
#[test]
fn records_that_overflow_and_are_then_trimmed_are_counted() {
    let store = store();
    let log = "retention = \"fifo\"\nretention_bytes = 8388608";
    let more = "capacity = 200\nmode = \"paused\"";
    let edge = Edge::start(log, &task("copy", &store.url(), &store, more));
    for end in [200, 400, 600] {
        edge.append(VIDEO, end - 199..=end);
        wait_until("all are queued", || {
            edge.task("copy")["counts"]["queued"] == end
        });
    }
    edge.run(&["forward", "resume", "copy"]);
    let mut trimmed = 0;
    wait_until("all are delivered or counted", || {
        let task = edge.wait_until_sent("copy", 600);
        trimmed = task["lost"]["trimmed"].as_u64().unwrap();
        task["counts"]["delivered"] == 600 - trimmed
    });
    assert!(trimmed > 100, "{trimmed}");
    assert_has(&store, VIDEO, trimmed + 1..=600);
}

/// `salvage` cuts the log below the offset that the index has reached, as `star rejoin` does.
#[test]
fn records_that_replace_a_truncated_tail_are_forwarded() {
    let store = store();
    let mut edge = Edge::start("", &task("copy", &store.url(), &store, "capacity = 100"));
    // An overflow makes the index durable at once.
    edge.append("camera-1", 1..=300);
    wait_until("all arrive", || {
        edge.wait_until_sent("copy", 300)["counts"]["delivered"] == 300
    });
    edge.stop();
    let segment = edge.place.data().join(format!("7-0/{:020}.seg", 0));
    let mut bytes = std::fs::read(&segment).unwrap();
    let key = bytes.windows(8).position(|it| it == b"camera-1").unwrap();
    bytes[key] ^= 1;
    std::fs::write(segment, bytes).unwrap();
    let mut salvage = crate::support::millrace();
    salvage
        .args(["salvage", "--log", "7-0", "--yes", "--config"])
        .arg(&edge.config);
    let output = crate::support::finish(salvage);
    assert!(output.status.success(), "{output:?}");
    edge.go_on();
    edge.append("camera-2", 1..=10);
    wait_until("the new records arrive", || {
        std::thread::sleep(Duration::from_millis(200));
        store.records("central", "camera-2").len() == 10
    });
    assert_has(&store, "camera-2", 1..=10);
}

/// A new task does not send what was there before; a backfill does, and may be repeated.
#[test]
fn records_from_before_a_task_are_copied_on_order() {
    let store = store();
    let mut edge = Edge::start("", "");
    edge.append("camera-1", 1..=300);
    edge.append("other", 1..=10);
    edge.stop();
    edge.change(
        "listen = \"off\"\n",
        &format!(
            "listen = \"off\"\n{}",
            task("copy", &store.url(), &store, "")
        ),
    );
    edge.go_on();
    edge.append("camera-1", 301..=310);
    edge.wait_until_sent("copy", 10);
    assert_has(&store, "camera-1", 301..=310);
    let order = [
        "forward",
        "backfill",
        "copy",
        "--from-time",
        "101us",
        "--entries",
        "camera-*",
    ];
    let said = edge.run(&order);
    assert!(said.starts_with("queued 210 of 210 records"), "{said}");
    assert_has(&store, "camera-1", 101..=310);
    edge.run(&order);
    assert_has(&store, "camera-1", 101..=310);
    assert_eq!(store.entries("central"), ["camera-1"]);

    // A time after the year 9999 would stop the target: such a record is refused here, and counted.
    edge.append("late", [300_000_000_000_000_000]);
    let late = ["forward", "backfill", "copy", "--entries", "late"];
    assert_eq!(edge.ends(&late).status.code(), Some(1));
    wait_until("the loss is published", || {
        edge.task("copy")["lost"]["refused"].as_u64() > Some(0)
    });
    let task = edge.task("copy");
    assert!(
        task["last_loss"].as_str().unwrap().contains("9999"),
        "{task}"
    );
}

/// reductstore 1466: many robots, one bucket, the same entry names.
#[test]
fn two_edges_with_one_name_are_told_apart() {
    let store = store();
    let one = Edge::start("", &task("copy", &store.url(), &store, ""));
    let other = Edge::start("", &task("copy", &store.url(), &store, ""));
    one.append("camera-1", 1..=300);
    one.wait_until_sent("copy", 300);
    // The same records again are no conflict, other ones are.
    other.append("camera-1", 1..=100);
    let producer = other.producer();
    let records = (101..=300).map(|time| {
        let record = millrace::client::NewRecord::new("of another robot");
        producer.send(record.key("camera-1").timestamp_us(time))
    });
    records.for_each(|sent| assert!(sent.is_ok()));
    drop(producer);
    let task = other.wait_until_sent("copy", 300);
    assert_eq!(task["counts"]["conflicts"], 200, "{task}");
    assert_has(&store, "camera-1", 1..=300);
}

/// mosquitto 3400: what came between the death of the line and its discovery was missing.
#[test]
fn records_from_before_the_loss_is_noticed_arrive() {
    let mut store = store();
    let edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    edge.append("camera-1", 1..=200);
    edge.wait_until_sent("copy", 200);
    store.freeze();
    edge.append("camera-1", 201..=300);
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(edge.task("copy")["status"], "replicating");
    edge.append("camera-1", 301..=400);
    store.kill();
    store.restart();
    edge.run(&["forward", "resume", "copy"]);
    edge.wait_until_sent("copy", 400);
    assert_has(&store, "camera-1", 1..=400);
}

/// reductstore 1160: times out of order.
#[test]
fn times_may_come_in_any_order() {
    let store = store();
    let edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    let times: Vec<u64> = (1..=500).map(|number| number * 7_919 % 100_003).collect();
    edge.append("camera-1", times.iter().copied());
    edge.wait_until_sent("copy", 500);
    assert_has(&store, "camera-1", times);
}

/// reductstore 1024, vector 22946: sending stopped silently until a restart, and the last record
/// waited for the next one.
#[test]
fn a_single_record_follows_a_restart_of_the_target() {
    soak::follow_restarts(5);
}

/// Each entry has a queue of its own.
#[test]
fn a_full_queue_leaves_those_of_other_entries_alone() {
    let mut store = store();
    store.stop();
    let edge = Edge::start("", &task("copy", &store.url(), &store, "capacity = 100"));
    edge.append("camera-1", 1..=150);
    edge.append("camera-2", 1..=50);
    wait_until("all are queued", || {
        let task = edge.task("copy");
        task["entries"]["camera-1"] == 100 && task["entries"]["camera-2"] == 50
    });
    assert_eq!(edge.task("copy")["lost"]["overflow"], 50);
    let page = edge.page("metrics");
    for row in ["entry=\"camera-1\"} 100\n", "entry=\"camera-2\"} 50\n"] {
        let row = format!("millrace_forward_pending_records{{task=\"copy\",{row}");
        assert!(page.contains(&row), "{page}");
    }
    for entry in ["camera-1", "camera-2"] {
        let folder = std::fs::read_dir(edge.place.data().join("edge").join(entry));
        assert_eq!(folder.unwrap().count(), 1);
    }
}

/// A refused append is not forwarded.
#[test]
fn only_what_was_acknowledged_is_queued() {
    let store = store();
    let log = "retention = \"hard\"\nretention_bytes = 8388608";
    let edge = Edge::start(log, &task("copy", &store.url(), &store, ""));
    let config = ProducerConfig::new().timeout(Duration::from_secs(10));
    let producer = Producer::connect([edge.place.address()], &config).unwrap();
    let records = (1..=800).map(|time| edge::record(VIDEO, time));
    let sent: Vec<_> = records.map(|record| producer.send(record)).collect();
    let acked = sent
        .into_iter()
        .flatten()
        .filter_map(|sent| sent.wait().ok());
    let acked = acked.count() as u64;
    let task = edge.wait_until_sent("copy", acked);
    let all = edge.run(&["read", "--entry", VIDEO, "--format", "json"]);
    let held = all.lines().count() as u64;
    assert!((100..800).contains(&held), "{held} of 800 were taken");
    assert_eq!(task["counts"]["queued"], held);
}

mod counted {
    use super::*;
    use crate::support::counts::repeats;

    /// reductstore 422: a record whose request was cut stayed unfinished, and 409 counted as
    /// delivered.
    #[test]
    fn cut_requests_lose_nothing() {
        let store = store();
        let proxy = Proxy::to(&store.address());
        let edge = Edge::start("", &task("copy", &proxy.url(), &store, ""));
        proxy.cut_every(9);
        let records = repeats(600, 1500);
        edge.append("camera-1", 1..=records);
        edge.wait_until_sent("copy", records);
        assert!(proxy.cuts() > 2, "{}", proxy.cuts());
        assert_has(&store, "camera-1", 1..=records);
        let log = store.log();
        assert!(!log.contains("orrupted"), "{log}");
    }

    /// Users of Mosquitto reported that a bridge never connected again after its queue had been
    /// full.
    #[test]
    fn a_queue_that_was_full_delivers_again_each_time() {
        let store = store();
        let proxy = Proxy::to(&store.address());
        let few = "capacity = 20";
        let edge = Edge::start("", &task("copy", &proxy.url(), &store, few));
        for round in 1..=repeats(4, 20) {
            proxy.refuse(true);
            edge.append("camera-1", round * 100 - 99..=round * 100 - 60);
            wait_until("the queue overflows", || {
                edge.task("copy")["lost"]["overflow"].as_u64() >= Some(20 * round)
            });
            proxy.refuse(false);
            edge.run(&["forward", "resume", "copy"]);
            wait_until("all are there", || {
                store.records("central", "camera-1").len() as u64 == 40 * round
            });
        }
        let ring = edge.place.data().join("edge/camera-1/copy.log");
        assert_eq!(std::fs::metadata(ring).unwrap().len(), 16 + 9 * 21);
    }
}
