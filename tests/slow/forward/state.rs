//! The bucket's own state: no lost or damaged file and no wrong clock skips or adds records, and
//! every loss shows when it happens.

use super::site::{Site, copy};
use crate::support::copies::{assert_unchanged, files, link_all};
use crate::support::{ports, wait_until};
use millrace::client::NewRecord;
use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const PAUSED: &str = "mode = 'paused'";
const CHECKED: &str = "was not closed cleanly";

fn flip(path: &std::path::Path, byte: impl FnOnce(&[u8]) -> usize) {
    let mut bytes = fs::read(path).unwrap();
    let byte = byte(&bytes);
    bytes[byte] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn find(bytes: &[u8], wanted: &[u8]) -> usize {
    let mut windows = bytes.windows(wanted.len());
    windows.position(|it| it == wanted).unwrap() + wanted.len()
}

#[test]
fn a_loss_is_announced_and_then_counted_while_the_target_is_down() {
    let mut site = Site::new(1);
    site.central.stop(1);
    site.set_task("");
    site.edge
        .set("log = { retention = 'fifo', retention_bytes = 8388608 }");
    site.edge.start_all();
    let append = |site: &Site, times: std::ops::RangeInclusive<u64>| {
        for time in times {
            let record = NewRecord::new(vec![b'x'; 100_000]);
            site.send([record.key("a").timestamp_us(time)]);
            if time.is_multiple_of(25) {
                let queued = || site.task()["counts"]["queued"] == time;
                wait_until("they are queued", queued);
            }
        }
    };
    append(&site, 1..=1);
    wait_until("`status` names the target", || {
        let (code, said) = site.run("status");
        code == 0 && said.contains("warning: task copy of node 1 is disconnected")
    });
    assert_eq!(site.page("/healthz").0, 200);
    assert_eq!(site.run("forward list").0, 0);

    append(&site, 2..=30);
    let says = |words: &str| site.page("/healthz").1.contains(words);
    wait_until("the loss is near", || says("will soon remove the oldest"));
    let near = "millrace_forward_loss_near{task=\"copy\"} 1";
    assert!(site.page("/metrics").1.contains(near));
    assert_eq!(site.task()["lost"]["trimmed"], 0);

    append(&site, 31..=125);
    let mut trimmed = 0;
    wait_until("exactly the trimmed records are counted", || {
        trimmed = site.edge.logs(1)[0]["log_start_offset"].as_u64().unwrap();
        let task = site.task();
        trimmed > 0 && task["lost"]["trimmed"] == trimmed && task["pending"] == 125 - trimmed
    });
    for command in ["status", "forward list"] {
        let (code, said) = site.run(command);
        assert!(code == 1 && said.contains("task copy has lost"), "{said}");
    }
    assert_eq!(site.page("/healthz").0, 503);
    assert_eq!(site.page("/readyz").0, 200);
    site.edge.wait_until_logged(1, "ForwardLost");
    site.central.start_all();
    site.resume();
    site.assert_arrive("a", trimmed + 1..=125);
    assert_eq!(site.task()["lost"]["trimmed"], trimmed);
}

#[test]
fn a_kill_before_the_index_opens_does_not_move_the_start_of_a_task() {
    let mut site = Site::new(1);
    site.edge.start_all();
    site.append("a", 1..=3);
    wait_until("the index is whole", || site.path("index.redb").exists());
    site.edge.stop(1);
    // While a folder has the name of the index, the index cannot open.
    let (index, aside) = (site.path("index.redb"), site.edge.file("index.aside"));
    fs::rename(&index, &aside).unwrap();
    fs::create_dir(&index).unwrap();
    site.set_task("");
    site.edge.start_all();
    site.append("a", 4..=6);
    site.edge.kill(1);
    fs::remove_dir(&index).unwrap();
    fs::rename(&aside, &index).unwrap();
    site.edge.start_all();
    site.assert_arrive("a", 4..=6);
}

#[test]
fn no_clock_and_no_rebuild_moves_the_start_of_a_task() {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let (now_s, month_s) = (now_s.as_secs(), 30 * 86_400);
    // The clock of the run before the task, and of the task's first run.
    for (before, first) in [(now_s + month_s, 5), (now_s - month_s, now_s + month_s)] {
        let mut site = Site::new(1);
        site.start_at(before);
        site.append("a", 1..=30);
        site.append("old", 1..=3);
        site.edge.stop(1);
        site.set_task(PAUSED);
        site.start_at(first);
        site.append("a", [31]);
        site.wait_for_pending(1);
        site.edge.stop(1);
        site.lose_index();
        fs::remove_file(site.path("a/copy.log")).unwrap();
        site.set_task("");
        site.edge.start_all();
        site.append("a", [32]);
        site.assert_arrive("a", 31..=32);

        // Now the task has a queue file.
        site.edge.stop(1);
        site.lose_index();
        site.edge.start_all();
        site.append("a", [33]);
        site.assert_arrive("a", 31..=33);
        assert_eq!(site.arrived("old"), [0; 0]);
        wait_until("the older records are counted", || {
            site.task()["counts"]["older"] == 33
        });
    }
}

/// The released version stored a time for each task.
#[test]
fn the_start_time_of_an_older_version_becomes_an_offset() {
    let mut site = Site::new(1);
    site.edge.start_all();
    site.append("a", 1..=30);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    site.append("a", 31..=32);
    site.edge.stop(1);
    let since = since.as_micros();
    let old = format!(r#"{{"copy":{{"since_us":{since},"gaps":{{}},"truncated":{{}}}}}}"#);
    fs::write(site.path("tasks.json"), old).unwrap();
    site.lose_index();
    site.set_task("");
    site.edge.start_all();
    site.assert_arrive("a", 31..=32);
}

#[test]
fn a_flipped_bit_in_any_file_skips_and_adds_nothing() {
    let mut site = Site::new(1);
    site.edge.start_all();
    site.append("flipped", 1..=10);
    site.edge.stop(1);
    site.set_task(PAUSED);
    for (round, file) in (1..).zip(["flipped/copy.log", "tasks.json", "index.sums", "index.redb"]) {
        site.edge.start_all();
        site.append("flipped", 10 * round + 1..=10 * round + 10);
        site.wait_for_pending(10);
        site.edge.stop(1);
        match file {
            // The first reference then names record 10, which is older than the task.
            "flipped/copy.log" => flip(&site.path(file), |_| 16 + 8),
            "tasks.json" => flip(&site.path(file), |bytes| find(bytes, br#""0":["#)),
            "index.sums" => flip(&site.path(file), |_| 13),
            _ => {
                // In every copy of the page with the rows.
                let mut bytes = fs::read(site.path(file)).unwrap();
                for page in bytes.chunks_mut(4096) {
                    if page.windows(7).filter(|it| it == b"flipped").count() > 20 {
                        page[find(page, b"flipped")] ^= 1;
                    }
                }
                fs::write(site.path(file), bytes).unwrap();
            }
        }
        site.edge.start_all();
        site.resume();
        site.assert_arrive("flipped", 11..=10 * round + 10);
        site.edge.stop(1);
    }
    let log = site.edge.log(1);
    for id in ["ForwardRing", "BucketMarks", CHECKED, "BucketIndex"] {
        assert!(log.contains(id), "no {id} in {log}");
    }
}

#[test]
fn a_copy_by_hard_links_never_changes_and_forwards_when_it_is_put_back() {
    let mut site = Site::start(1, "");
    site.append("a", 1..=10);
    site.assert_arrive("a", 1..=10);
    site.edge.stop(1);
    let linked = site.edge.file("linked");
    link_all(&site.edge.data(1), &linked);
    let before = files(&linked);
    site.edge.start_all();
    site.append("a", 11..=50);
    site.assert_arrive("a", 1..=50);
    site.edge.stop(1);
    assert_unchanged(&linked, &before);

    // First with the bucket of the later run, whose index is ahead of the log.
    let later = site.edge.file("later");
    copy(&site.path(""), &later);
    for (entry, bucket) in [("b", later), ("c", linked.join("edge"))] {
        copy(&linked, &site.edge.data(1));
        copy(&bucket, &site.edge.data(1).join("edge"));
        site.edge.start_all();
        site.append(entry, 1..=5);
        site.assert_arrive(entry, 1..=5);
        site.edge.stop(1);
    }
    let rebuilds = site.edge.log(1).matches("BucketIndex").count();
    assert_eq!(rebuilds, 1);
}

#[test]
fn the_target_gets_every_update_of_a_record_that_matched() {
    let site = Site::start(1, r#"when = '{"&even": {"$eq": true}}'"#);
    site.append("a", 1..=2);
    site.assert_arrive("a", [2]);
    let producer = site.producer();
    for (name, value) in [("even", "false"), ("note", "later")] {
        for time in [1, 2] {
            let labels = NewRecord::new("").key("a").timestamp_us(time);
            let update = producer.update(labels.label(name, value));
            update.unwrap().wait().unwrap();
        }
        wait_until("the label arrives", || {
            let stored = site.api().records("central", "a");
            stored[0].labels.get(name).is_some_and(|it| it == value)
        });
    }
    site.assert_arrive("a", [2]);
}

#[test]
fn a_backfill_says_why_it_does_not_finish() {
    let mut site = Site::start(1, PAUSED);
    site.append("a", 1..=3);
    site.wait_for_pending(3);
    let (code, said) = site.run("forward backfill copy");
    assert!(code == 1 && said.contains("copy is paused"), "{said}");
    assert!(said.contains("fix: `millrace forward resume copy`"));

    site.central.stop(1);
    site.resume();
    let said = site.edge.file("said");
    let mut command = site.edge.command("forward backfill copy");
    command.stderr(fs::File::create(&said).unwrap());
    crate::support::die_with_us(&mut command);
    let mut backfill = command.spawn().unwrap();
    wait_until("it names the cause", || {
        let has_ended = backfill.try_wait().unwrap().is_some();
        let said = fs::read_to_string(&said).unwrap();
        assert!(!has_ended, "{said}");
        said.contains("waiting for copy, which is disconnected")
    });
    site.central.start_all();
    site.api();
    site.resume();
    wait_until("it ends", || backfill.try_wait().unwrap().is_some());
    assert!(backfill.wait().unwrap().success());
    site.assert_arrive("a", 1..=3);
}

/// The queue is too short for the backfill, so a paused task never gets all of it queued.
#[test]
fn a_backfill_can_be_repeated_while_it_still_queues() {
    let mut site = Site::new(1);
    site.edge.start_all();
    site.append("a", 1..=300);
    site.edge.stop(1);
    site.set_task(&format!("{PAUSED}\ncapacity = 100"));
    site.edge.start_all();
    wait_until("the backfill has begun", || {
        let (_, said) = site.run("forward backfill copy");
        said.contains("copy is paused")
    });
    wait_until("some are queued", || site.task()["pending"] != 0);
    let (code, said) = site.run("forward backfill copy");
    assert!(code == 1 && said.contains("copy is paused"), "{said}");
    let (code, said) = site.run("forward backfill copy --entries b");
    assert!(code == 1 && said.contains("of other records"), "{said}");

    site.resume();
    let (code, said) = site.run("forward backfill copy");
    assert!(code == 0 && said.contains("of 300 records"), "{said}");
    assert_eq!(site.arrived("a"), Vec::from_iter(1..=300));
}

#[test]
fn only_a_crash_makes_the_next_start_check_the_index() {
    let mut site = Site::start(1, "");
    for time in 1..=3 {
        site.append("a", [time]);
        site.assert_arrive("a", 1..=time);
        assert_eq!(site.edge.log(1).contains(CHECKED), time == 3);
        if time == 1 {
            site.edge.stop(1);
        } else {
            site.edge.kill(1);
        }
        site.edge.start_all();
    }
}

#[test]
fn a_node_is_not_ready_while_its_bucket_is_closed() {
    let mut site = Site::new(1);
    let listen = format!("127.0.0.1:{}", ports::reserve(1));
    site.edge.set(&format!("bucket.listen = '{listen}'"));
    site.edge.start_all();
    site.append("a", [1]);
    site.edge.stop(1);
    site.lose_index();
    fs::create_dir(site.path("index.redb")).unwrap();
    site.edge.start_all();
    site.append("a", [2]);
    let read = || crate::support::http::ask(&listen, "GET", "/api/v1/b/edge/a?ts=2").0;
    wait_until("`forward list` fails", || site.run("forward list").0 == 1);
    assert_eq!(read(), 503);
    let (code, why) = site.page("/readyz");
    assert!(code == 503 && why.contains("API of the bucket"), "{why}");
    fs::remove_dir(site.path("index.redb")).unwrap();
    wait_until("the node is ready", || site.page("/readyz").0 == 200);
    assert_eq!(read(), 200);
}

/// Appends a record of 100 bytes each second.
fn trickle(site: &Site, times: std::ops::RangeInclusive<u64>) {
    for time in times {
        site.send([NewRecord::new(vec![b'x'; 100]).key("a").timestamp_us(time)]);
        std::thread::sleep(Duration::from_secs(1));
    }
}

#[test]
fn a_few_records_do_not_rewrite_the_index() {
    let mut site = Site::start(1, "");
    trickle(&site, 1..=1);
    site.assert_arrive("a", [1]);
    site.edge.stop(1);
    site.edge.start_all();
    trickle(&site, 2..=2);
    site.assert_arrive("a", 1..=2);
    let before = fs::read(site.path("index.redb")).unwrap();
    // Longer than between two rounds of the indexer's housekeeping.
    trickle(&site, 3..=8);
    assert!(fs::read(site.path("index.redb")).unwrap() == before);
    site.edge.kill(1);
    site.edge.start_all();
    trickle(&site, 9..=9);
    site.assert_arrive("a", 1..=9);
}

#[test]
fn awaited_readings_wait_in_packed_segments_beyond_their_padded_size() {
    let mut site = Site::new(1);
    site.edge.set(crate::packing::SMALL);
    site.edge
        .set("log = { retention = 'fifo', retention_bytes = 2097152 }");
    site.set_task("mode = 'paused'");
    site.edge.start_all();
    let producer = site.producer();
    for time in 1..=2400 {
        producer
            .send(
                millrace::NewRecord::new("21.5")
                    .key("sensor")
                    .timestamp_us(time),
            )
            .unwrap()
            .wait()
            .unwrap();
    }
    crate::packing::wait_until_packed(&site.edge);
    site.resume();
    site.assert_arrive("sensor", 1..=2400);
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_quiet_edge_writes_at_most_12_kb_a_record() {
        let mut site = Site::new(1);
        site.set_task("");
        site.edge
            .set("link.preset = 'edge'\nlog.segment_bytes = 16777216");
        site.edge.start_all();
        let written = || {
            let io = fs::read_to_string(format!("/proc/{}/io", site.edge.node(1).pid())).unwrap();
            let mut lines = io.lines();
            let bytes = lines.find_map(|line| line.strip_prefix("write_bytes: "));
            bytes.unwrap().parse::<u64>().unwrap()
        };
        trickle(&site, 1..=20);
        let before = written();
        trickle(&site, 21..=620);
        let each = (written() - before) / 600;
        println!("{each} bytes written for each record");
        assert!((1..=12_000).contains(&each), "{each}");
    }
}
