//! A node with a bucket and a task goes through the procedures of the manual, and skips nothing
//! unseen. `forward.rs` has salvage, and `state.rs` has retention and the return to an old copy.

use super::site::{Site, copy};
use crate::support::{succeeds, wait_until};

#[test]
fn a_node_with_a_new_disk_sends_what_the_old_disk_had_pending() {
    let mut site = Site::start(3, "");
    site.append("a", 1..=10);
    site.assert_arrive("a", 1..=10);
    assert_eq!(site.run("forward pause copy").0, 0);
    wait_until("it is paused", || site.task()["status"] == "paused");
    site.append("a", 11..=20);
    site.edge.wait_until_equal();
    site.edge.stop(1);
    site.edge.erase(1);
    site.edge.start_node(1);
    site.append("a", 21..=30);
    site.assert_arrive("a", 1..=30);
    assert_eq!(site.task()["counts"]["conflicts"], 0);
}

#[test]
fn a_restored_node_names_the_records_that_it_does_not_send() {
    let mut site = Site::start(1, "mode = 'paused'");
    site.append("a", 1..=10);
    let backup = site.edge.file("backup").display().to_string();
    let (code, said) = site.run(&format!("backup --to {backup}"));
    assert_eq!(code, 0, "{said}");
    site.append("a", 11..=20);
    site.wait_for_pending(20);
    site.edge.stop(1);
    let bucket = site.edge.file("bucket");
    copy(&site.path(""), &bucket);
    site.set_task("");
    let restore = |site: &Site| {
        site.edge.erase(1);
        succeeds(
            site.edge
                .command_on(1, &format!("restore --from {backup} --new-cluster")),
        )
    };

    assert!(restore(&site).contains("millrace forward backfill"));
    site.edge.start_all();
    site.append("a", [21]);
    site.assert_arrive("a", [21]);
    site.edge.wait_until_logged(1, "ForwardNewTask");
    wait_until("`forward list` counts them", || {
        site.run("forward list")
            .1
            .contains("hold 10 records from before")
    });
    assert_eq!(site.run("forward backfill copy").0, 0);
    site.assert_arrive("a", (1..=10).chain([21]));
    site.edge.stop(1);

    // With the bucket's folder of the old node, whose index and queue are ahead of the backup.
    restore(&site);
    copy(&bucket, &site.edge.data(1).join("edge"));
    site.edge.start_all();
    site.append("a", 31..=45);
    site.assert_arrive("a", (1..=10).chain([21]).chain(31..=45));
}

#[test]
fn records_that_replace_diverged_ones_are_forwarded() {
    let mut site = Site::start(2, "");
    site.append("a", 1..=10);
    site.assert_arrive("a", 1..=10);
    site.edge.wait_until_equal();
    site.edge.stop_all();
    let [one, two, late] = ["one", "two", "late"].map(|name| site.edge.file(name));
    copy(&site.edge.data(1), &one);
    copy(&site.edge.data(2), &two);
    site.edge.start_all();
    site.append("mine", 1..=10);
    site.assert_arrive("mine", 1..=10);
    site.edge.stop_all();
    copy(&site.edge.data(1), &late);
    // Both nodes go back and commit other records. Then node 1 returns to its first history.
    copy(&one, &site.edge.data(1));
    copy(&two, &site.edge.data(2));
    site.set_task("mode = 'paused'");
    site.edge.start_all();
    site.append("theirs", 1..=15);
    site.edge.wait_until_equal();
    site.edge.stop_all();
    copy(&late, &site.edge.data(1));
    site.set_task("");
    let resolve = "diverge resolve --log 7-0 --from 10 --keep 2 --yes";
    succeeds(site.edge.command_on(1, resolve));
    site.edge.start_all();
    site.assert_arrive("theirs", 1..=15);
    site.append("a", [11]);
    site.assert_arrive("a", 1..=11);
}

#[test]
fn compact_records_are_forwarded_and_survive_a_rebuild() {
    let mut site = Site::start(1, "");
    site.append("a", 1..=10);
    let (code, said) = site.run("finalize --compact-records --yes");
    assert_eq!(code, 0, "{said}");
    site.append("a", 11..=20);
    site.assert_arrive("a", 1..=20);
    site.edge.stop(1);
    site.lose_index();
    site.edge.start_all();
    site.append("a", 21..=30);
    site.assert_arrive("a", 1..=30);
    for stored in site.api().records("central", "a") {
        assert!(stored.value == super::edge::value("a", stored.time));
        assert_eq!(stored.labels["number"], stored.time.to_string());
    }
}
