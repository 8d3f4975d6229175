//! The list of streams and the tags of the logs, when they differ, and across a star.

use crate::support::star::mirror;
use crate::support::streams::rest_of;
use crate::support::{Cluster, copies, fails, finish, succeeds, text, wait_until};
use millrace::ReaderConfig;
use millrace::types::{BlockNo, Epoch, Offset};
use millrace::wire::checkpoint;
use std::fs;

const CATALOG: u16 = 1;

fn primary(pool: u16) -> Cluster {
    let node = Cluster::of_star(1, 1, 1).pool(pool).founded();
    node.wait_until_equal();
    node
}

/// Runs a command, and then takes one log back to its state before, as a backup of that time would.
fn lose_in_log(node: &mut Cluster, log: u16, words: &str) {
    let folder = node.data(1).join(format!("1-{log}"));
    node.stop(1);
    let before = copies::files(&folder);
    node.start_node(1);
    succeeds(node.command(words));
    node.stop(1);
    for (path, bytes) in before {
        fs::write(path, bytes).unwrap();
    }
    node.start_node(1);
    node.wait_until_equal();
}

/// Waits until a secondary has all blocks of its logs, also of the catalog and the pool.
fn wait_for_all_logs(secondary: &Cluster, primary: &Cluster) {
    wait_until("every log is mirrored", || {
        let mut pairs = secondary.logs(1).into_iter().zip(primary.logs(1));
        pairs.len() > 0
            && pairs.all(|(copy, source)| {
                copy["high_watermark"] == source["log_end"]
                    && mirror(&copy)["state"] == "replicating"
                    && copy["star"]["can_vote"] == true
            })
    });
}

#[test]
fn an_older_list_lowers_no_limit() {
    for (words, said) in [
        (
            "stream repair",
            "raised what stream orders keeps from 2MiB a shard to 1GiB a shard",
        ),
        (
            "stream set orders --retention-age 7d --yes",
            "keeps 7d, at most 1GiB a shard",
        ),
    ] {
        let mut node = primary(1);
        succeeds(node.command("stream create orders --retention-bytes 2MiB"));
        lose_in_log(
            &mut node,
            CATALOG,
            "stream set orders --retention-bytes 1GiB --yes",
        );
        node.fill_mib("orders", 4);
        let output = succeeds(node.command(words));
        assert!(output.contains(said), "{output}");
        node.fill_mib("orders", 1);
        let mut reader = node.reader(ReaderConfig::all().stream("orders"));
        assert_eq!(rest_of(&mut reader).len(), 5 * 32);
    }
}

#[test]
fn list_and_status_name_a_shard_that_missed_a_raised_limit() {
    let mut node = primary(2);
    succeeds(node.command("stream create orders --shards 2 --retention-age 1h"));
    let log = node.streams().get("orders").unwrap().logs[1].unwrap();
    lose_in_log(
        &mut node,
        log,
        "stream set orders --retention-age none --yes",
    );
    let line = "orders/1: the limit in force is 1h, but the list of streams says everything; fix: \
                run `millrace stream repair`";
    for (words, code) in [("stream list", 0), ("status", 1)] {
        let output = finish(node.command(words));
        assert!(text(&output.stdout).contains(line), "{output:?}");
        assert_eq!(output.status.code(), Some(code));
    }
    assert!(succeeds(node.command("stream repair")).contains("from 1h to everything"));
    assert!(!succeeds(node.command("status --wait 25")).contains("list of streams"));
}

#[test]
fn a_secondary_from_now_opens_the_earlier_streams() {
    let first = primary(1);
    let orders = first.create("orders", 1);
    first.fill(&orders, 0..3);
    let mut second = first.secondary(2, 1).started();
    second.from = "now";
    first.apply(&[&second]);
    wait_for_all_logs(&second, &first);
    assert!(succeeds(second.command("stream list")).contains("orders"));
    first.switch_to(&second);
    second.fill(&orders, 3..6);
    second.assert_reads(&orders, "c", 3..6);
}

/// Leaves the catalog as release 0.3 sent it with `from = "now"`: it begins after its table.
fn skip_the_table(node: &mut Cluster) {
    node.stop(1);
    let folder = node.data(1).join(format!("1-{CATALOG}"));
    let mut bytes = fs::read(folder.join("checkpoint")).unwrap();
    let copies = bytes.chunks(4096).filter_map(checkpoint::read);
    let mut saved = copies.max_by_key(|it| it.sequence).unwrap();
    saved.log_start.block = BlockNo(500);
    saved.log_start.offset = Offset(1);
    saved.log_start.prev_epoch = Epoch(1);
    (saved.scan_from, saved.high_watermark) = (BlockNo(500), BlockNo(500));
    bytes
        .chunks_mut(4096)
        .for_each(|it| checkpoint::write(it, &saved));
    fs::remove_dir_all(&folder).unwrap();
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("checkpoint"), bytes).unwrap();
    node.start_node(1);
    node.wait_until_equal();
}

#[test]
fn a_missing_list_is_named_and_comes_back_from_the_tags() {
    for way in ["repair", "switch", "promote"] {
        let mut first = primary(1);
        let orders = first.create("orders", 1);
        first.fill(&orders, 0..3);
        skip_the_table(&mut first);
        let second = first.secondary(2, 1).started();
        first.apply(&[&second]);
        wait_for_all_logs(&second, &first);
        for words in ["stream list", "read --stream orders", "stream create more"] {
            fails(
                second.command(words),
                &["fix: run `millrace stream repair`"],
            );
        }
        let status = text(&finish(second.command("status")).stdout);
        assert!(status.contains("! this cluster lacks the list"), "{status}");
        match way {
            "repair" => drop(succeeds(first.command("stream repair"))),
            "switch" => first.switch_to(&second),
            _ => {
                first.stop(1);
                second.promote();
            }
        }
        wait_until("the list", || {
            second.logs(1)[usize::from(CATALOG)]["committed_offset"] != 1
        });
        let mut reader = second.reader(ReaderConfig::all().stream("orders"));
        assert_eq!(rest_of(&mut reader).len(), 3, "{way}");
    }
}
