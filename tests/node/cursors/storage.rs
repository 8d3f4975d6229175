//! The table of cursors through segments, restarts, restores and trims.

use super::{consume, cursors, offset_of, reader, single};
use crate::support::http::get;
use crate::support::star::record;
use crate::support::{Cluster, fails, finish, succeeds, text, wait_until};
use millrace::types::Level;
use millrace::wire::body::{Append, Body};
use millrace::wire::record::{BatchBuilder, Record};
use millrace::{CursorSetting, ErrorKind};
use std::time::Duration;

const FIFO: &str = "log = { retention = 'fifo', retention_bytes = 2097152 }";

fn log_start(cluster: &Cluster) -> u64 {
    cursors(cluster).offsets(0).unwrap().start
}

fn restart(cluster: &mut Cluster) {
    cluster.kill_all();
    cluster.start_all();
}

fn mark(cluster: &Cluster, name: &str, offset: u64, age_s: u64) {
    let setting = CursorSetting::offset(offset).trim_after(Duration::from_secs(age_s));
    cursors(cluster).set(0, name, setting).unwrap();
}

/// The first block and the first offset of each segment of node 1.
fn segments(cluster: &Cluster) -> Vec<(u64, u64)> {
    let number = |bytes: &[u8]| u64::from_le_bytes(bytes[..8].try_into().unwrap());
    let files = cluster.segments(1, "1-0").into_values();
    let files = files.filter(|bytes| bytes.len() > 4096);
    files
        .map(|it| (number(&it[20..]), number(&it[28..])))
        .collect()
}

/// A node whose retention has passed the cursor `idle`.
fn with_a_passed_cursor() -> Cluster {
    let node = single(FIFO);
    node.append(0..5);
    consume(&node, "idle");
    node.append(5..5000);
    wait_until("the log is trimmed", || log_start(&node) > 2000);
    node
}

/// The simulator cuts the power. Here the nodes crash, and then lose their disks.
#[test]
fn cursor_is_never_ahead_after_power_loss_or_restore() {
    let mut set = Cluster::of_star(1, 3, 1).founded();
    set.append(0..100);
    consume(&set, "a");
    set.back_up();
    set.append(100..150);
    consume(&set, "a");
    restart(&mut set);
    assert_eq!(offset_of(&set, "a"), 150);
    set.restore();
    assert_eq!(offset_of(&set, "a"), 100);
    set.append(100..120);
    assert_eq!(consume(&set, "a"), (100..120).collect::<Vec<_>>());
    assert_eq!(consume(&set, "b").len(), 120);
}

#[test]
fn idle_cursor_outlives_every_segment() {
    let mut node = with_a_passed_cursor();
    restart(&mut node);
    assert_eq!(offset_of(&node, "idle"), 5);
}

#[test]
fn trimmed_cursor_is_an_error() {
    let node = with_a_passed_cursor();
    let error = reader(&node, "idle").next_record().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::OutOfRange);
    fails(
        node.command("read --cursor idle"),
        &["has missed", "--from start"],
    );
    wait_until(
        "the status and the metrics count the missed records",
        || {
            let missed = log_start(&node) - 5;
            let metrics = get(&node, 1, "/metrics").1;
            let has = |name: &str, value: u64| {
                let mut lines = metrics.lines().filter(|it| it.starts_with(name));
                lines.any(|it| it.contains("\"idle\"") && it.ends_with(&format!(" {value}")))
            };
            succeeds(node.command("status")).contains(&format!("has missed {missed} records"))
                && has("millrace_cursor_missed_records", missed)
                && has("millrace_cursor_lag_records", 4995)
        },
    );
    succeeds(node.command("cursor set idle --from start"));
    assert_eq!(consume(&node, "idle").last(), Some(&4999));
}

#[test]
fn abandoned_cursor_does_not_block_retention() {
    let node = single(FIFO);
    consume(&node, "plain");
    mark(&node, "marked", 0, 3600);
    node.append(0..5000);
    wait_until("the log is trimmed", || log_start(&node) > 2000);
}

#[test]
fn segment_with_one_unread_record_stays() {
    let node = single("");
    node.append(0..4500);
    let firsts: Vec<u64> = segments(&node).iter().map(|it| it.1).collect();
    let assert_starts_at = |first: u64| {
        wait_until("the log is trimmed", || log_start(&node) >= first);
        // Each of these is a turn of the log, in which it could trim more.
        for _ in 0..20 {
            reader(&node, "unmarked");
            assert_eq!(log_start(&node), first);
        }
    };
    mark(&node, "slow", firsts[2] - 1, 3600);
    mark(&node, "fast", 4500, 0);
    assert_starts_at(0);
    mark(&node, "slow", firsts[2] - 1, 0);
    assert_starts_at(firsts[1]);
    succeeds(node.command(&format!("cursor set slow --from {}", firsts[2])));
    assert_starts_at(firsts[2]);
}

#[test]
fn an_idle_log_is_trimmed_when_the_age_of_its_mark_is_reached() {
    let node = single("");
    node.append(0..1500);
    mark(&node, "a", 1500, 4);
    wait_until("the first segment goes", || segments(&node)[0].1 > 0);
}

#[test]
fn commit_passes_a_full_log() {
    let node = single("log = { retention = 'hard', retention_bytes = 2097152 }");
    mark(&node, "queue", 0, 0);
    let producer = node.producer();
    let append = || {
        let mut transaction = producer.transaction(0);
        (0..3).for_each(|_| transaction.push(record(0, 0)));
        transaction.commit().map_err(|it| it.kind())
    };
    assert!((0..1000).any(|_| append() == Err(ErrorKind::LogFull)));
    let end = consume(&node, "queue").len() as u64;
    assert_eq!(offset_of(&node, "queue"), end);
    wait_until("the log has room again", || append().is_ok());
}

#[test]
fn commits_do_not_fill_a_hard_log_and_its_limit_is_announced() {
    let mut node = single("log = { retention = 'hard', retention_bytes = 4194304 }");
    node.append(0..1200);
    let mut consumer = reader(&node, "a");
    while consumer.next_record().unwrap().is_some() {
        consumer.commit().unwrap();
    }
    let record_bytes = |node: &Cluster| node.shard()["size"]["record_bytes"].as_u64().unwrap();
    let counted = record_bytes(&node);
    node.stop_all();
    node.start_all();
    node.wait_until_led();
    assert!(counted < 2 << 20 && record_bytes(&node).abs_diff(counted) < 8192);
    assert!(!succeeds(node.command("status")).contains("limit"));
    let mut end = 1200;
    while record_bytes(&node) < 3_400_000 {
        node.append(end..end + 100);
        end += 100;
    }
    assert!(succeeds(node.command("status")).contains("percent of its limit"));
    assert_eq!(get(&node, 1, "/healthz").0, 200);
    assert!((0..1000).any(|_| node.try_append() == "RetentionFull" || {
        let _ = node.producer().send(record(0, 0)).unwrap().wait();
        false
    }));
    wait_until("the node is unwell", || get(&node, 1, "/healthz").0 == 503);
    assert_eq!(get(&node, 1, "/readyz").0, 200);
    assert!(
        get(&node, 1, "/metrics")
            .1
            .contains("millrace_shard_limit_bytes{")
    );
    let output = finish(node.command("status"));
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains("refuses appends") && !said.contains("fifo"),
        "{said}"
    );
}

#[test]
fn smallest_block_holds_all_three_tables() {
    let small = "log.max_block_bytes = 4096";
    // Such blocks are too small for a pool.
    let mut primary = single(&format!("{small}\ncluster.stream_shards = 0"));
    let secondary = primary.secondary(2, 1).with(small).started();
    primary.apply(&[&secondary]);
    let names = ["a", "b", "c", "d"].map(|letter| letter.repeat(64));
    names.iter().for_each(|name| mark(&primary, name, 0, 0));
    fails(primary.command("cursor set e --from 0"), &["at most: 4"]);
    // Each of them is a new producer.
    (0..100).for_each(|offset| primary.append(offset..offset + 1));
    primary.append(100..1500);
    secondary.wait_level_with(&primary);
    names.iter().for_each(|name| mark(&primary, name, 1500, 0));
    primary.append(1500..2500);
    for cluster in [&primary, &secondary] {
        wait_until("the log is trimmed", || segments(cluster)[0].1 > 0);
    }
    restart(&mut primary);
    assert_eq!(names.map(|name| offset_of(&primary, &name)), [1500; 4]);
    primary.append(2500..2501);
    secondary.wait_level_with(&primary);
}

/// Without producers and a star, nothing comes before the cursor's entry.
#[test]
fn first_cursor_can_start_a_segment() {
    let mut node = single("");
    let append_block = || {
        let mut batch = BatchBuilder::new();
        batch.push(&Record::new(1, b"a"));
        let (level, timeout_ms) = (Level::Leader.number(), 10_000);
        match node.ask(Append { level, timeout_ms }, &batch.finish()).body {
            Body::AppendOk(ok) => ok.block.0,
            other => panic!("{other:?}"),
        }
    };
    while append_block() < 300 {}
    let third = 2 * segments(&node)[1].0;
    while append_block() < third - 1 {}
    assert_eq!(segments(&node).len(), 2);
    cursors(&node)
        .set(0, "first", CursorSetting::offset(7))
        .unwrap();
    assert_eq!(segments(&node)[2].0, third);
    restart(&mut node);
    assert_eq!(offset_of(&node, "first"), 7);
}
