//! A task that has seen many entries forwards like a new task, and its background work ends.

use super::edge::record;
use super::site::Site;
use crate::support::{http, wait_until, wait_up_to};
use millrace::limits::BUCKET_RINGS;
use serde_json::Value;
use std::fs;
use std::ops::Range;
use std::time::Duration;

/// Each entry costs a request and several syncs.
fn wait_long(what: &str, mut is_done: impl FnMut() -> bool) {
    wait_up_to(Duration::from_secs(180), what, || {
        std::thread::sleep(Duration::from_millis(100));
        is_done()
    });
}

fn order_backfill(site: &Site, query: &str) -> (u16, String) {
    http::order(
        &site.edge,
        1,
        &format!("/forward/copy/backfill?{query}"),
        "",
    )
}

fn backfill_progress(site: &Site) -> Value {
    serde_json::from_str(&site.page("/forward/copy/backfill").1).unwrap()
}

#[test]
fn new_entries_take_over_empty_queues() {
    const ALL: usize = 1_500;
    let mut site = Site::start(1, "mode = 'paused'\ncapacity = 8");
    let append = |site: &Site, jobs: Range<usize>, time| {
        site.send(jobs.map(|job| record(&format!("job-{job}/out"), time)));
    };
    let wait_for_delivered = |site: &Site, count: usize| {
        wait_long("they arrive", || {
            site.task()["counts"]["delivered"] == count
        });
    };
    append(&site, 0..BUCKET_RINGS, 1);
    wait_long("they are queued", || site.task()["pending"] == BUCKET_RINGS);
    // No queue is empty, so these entries wait in the log, also over a crash.
    append(&site, BUCKET_RINGS..ALL - 20, 1);
    wait_long("they wait", || site.task()["counts"]["queued"] == ALL - 20);
    assert_eq!(site.task()["requeues"], true);
    site.edge.kill(1);
    site.edge.start_all();
    site.resume();
    wait_for_delivered(&site, ALL - 20);

    append(&site, ALL - 20..ALL, 1);
    site.append("late", [1]);
    wait_for_delivered(&site, ALL + 1);
    let folders = fs::read_dir(site.path("")).unwrap().flatten();
    assert_eq!(
        folders.filter(|it| it.path().is_dir()).count(),
        BUCKET_RINGS
    );

    // An entry returns, and the counters of the freed queues survive a crash.
    let freed = |site: &Site| (0..ALL).find(|it| !site.path(&format!("job-{it}")).exists());
    let job = freed(&site).unwrap();
    append(&site, job..job + 1, 2);
    wait_for_delivered(&site, ALL + 2);
    site.set_task("capacity = 8");
    site.edge.kill(1);
    site.edge.start_all();
    wait_for_delivered(&site, ALL + 2);
    site.assert_arrive(&format!("job-{job}/out"), [1, 2]);

    // After a rebuild, the entries without a queue get one in turn.
    site.edge.stop(1);
    site.lose_index();
    site.edge.start_all();
    site.append("last", [1]);
    wait_long("it arrives", || site.api().has("central", "last", 1));
    site.assert_arrive("last", [1]);
    assert_eq!(
        site.api()
            .entries("central")
            .iter()
            .filter(|it| it.ends_with("/out"))
            .count(),
        ALL
    );
}

/// A paused task, with 12 older records of the entry `a`. Four of them fit a step of a backfill.
fn with_older_records() -> Site {
    let mut site = Site::new(1);
    site.edge.start_all();
    site.append("a", 1..=12);
    site.edge.stop(1);
    site.set_task("mode = 'paused'\ncapacity = 8");
    site.edge.start_all();
    site
}

fn begin_backfill(site: &Site, to: u64) {
    wait_until("the index is open", || {
        order_backfill(site, &format!("from=0&to={to}")).0 == 200
    });
    site.wait_for_pending(4);
}

#[test]
fn a_backfill_leaves_later_appends_to_the_task() {
    let site = with_older_records();
    begin_backfill(&site, u64::MAX);
    site.append("a", 13..=15);
    site.append("b", [1]);
    site.wait_for_pending(8);
    site.resume();
    wait_until("it ends", || backfill_progress(&site)["done"] == true);
    assert_eq!(backfill_progress(&site)["seen"], 12);
    site.assert_arrive("a", 1..=15);
    site.assert_arrive("b", [1]);
}

#[test]
fn a_refused_backfill_marks_no_times() {
    let mut site = with_older_records();
    begin_backfill(&site, 10);
    let (_, said) = site.run("forward backfill copy");
    assert!(said.contains("an earlier backfill"), "{said}");
    site.edge.stop(1);
    let marks = fs::read_to_string(site.path("tasks.json")).unwrap();
    assert!(marks.contains(r#""backfilled":[0,10]"#), "{marks}");
}

#[test]
fn a_gap_of_several_pages_with_scattered_times_arrives_whole() {
    let site = Site::start(1, "mode = 'paused'\ncapacity = 800");
    site.append("a", (0..2_500).map(|it| it * 7 % 2_500 + 1));
    wait_until("they overflow", || site.task()["lost"]["overflow"] == 1_700);
    site.resume();
    wait_long("they arrive", || {
        site.task()["counts"]["delivered"] == 2_500
    });
    site.assert_arrive("a", 1..=2_500);
}
