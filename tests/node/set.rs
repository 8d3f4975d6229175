//! Three nodes as real processes: every record on every node, byte for byte, through a kill and a
//! restart.
//!
//! The deep checks of replication run in the simulator. These tests add real sockets, rings and
//! files. Segments are small, so that the logs roll.

use crate::support::{
    Cluster, append, assert_appended, copies::digests, finish, lines, millrace, read, text,
    wait_until,
};
use std::io::Write;
use std::time::Duration;

const LINES: usize = 60_000;
const SMALL_FILES: &str = "log = { segment_bytes = 2097152, max_block_bytes = 65536 }";

/// The first leaders stay, because no election starts within a test.
fn set() -> Cluster {
    Cluster::new(3)
        .with(SMALL_FILES)
        .with("cluster.election_timeout_ms = 60000")
}

fn append_range(address: &str, shard: usize, range: std::ops::Range<usize>) {
    let flags = ["--level", "quorum", "--timeout-ms", "20000"];
    assert_appended(&append(address, shard, expected(range), &flags));
}

fn expected(range: std::ops::Range<usize>) -> Vec<u8> {
    let mut lines = Vec::new();
    for number in range {
        writeln!(
            lines,
            "record {number} of a line that is long enough to fill blocks"
        )
        .unwrap();
    }
    lines
}

#[test]
#[ignore = "scripts/check runs it"]
fn every_record_is_on_every_node_through_a_kill_and_a_restart() {
    let mut set = set().started();
    for shard in 0..3 {
        append_range(&set.address(1), shard, 0..LINES);
    }
    set.wait_until_equal();

    // Node 3 misses a part of the logs of the others.
    set.kill(3);
    append_range(&set.address(2), 0, LINES..2 * LINES);
    append_range(&set.address(2), 1, LINES..2 * LINES);
    set.start_node(3);
    append_range(&set.address(1), 2, LINES..2 * LINES);
    set.wait_until_equal();
    let whole = expected(0..2 * LINES);
    for node in set.ids() {
        for shard in 0..3 {
            let found = read(&set.address(node), shard, 2 * LINES);
            assert!(found == whole, "node {node}, shard {shard}");
            assert_eq!(set.logs(node)[shard]["committed_offset"], 2 * LINES);
        }
        let status = set.status(node);
        assert_eq!(status["counters"]["records_encoded"], 0);
        assert_eq!(status["counters"]["crc_failures"], 0);
    }
    // A stop would begin an epoch at the others, and so a block.
    set.kill_all();
    for log in ["7-0", "7-1", "7-2"] {
        let first = set.segments(1, log);
        assert!(first.len() > 2, "the log has rolled");
        for node in [2, 3] {
            assert!(set.segments(node, log) == first, "log {log} differs");
        }
    }
}

/// A member with different limits is refused. Both sides give the reason in their status and in one
/// log line per connection. The member's lag is reported in records and bytes.
#[test]
fn a_member_of_another_configuration_is_named_by_both_sides() {
    // A placed leader tries for ever, and says so of each of its links.
    let set = Cluster::by_hand(3).with(SMALL_FILES);
    let mut set = set.with("cluster.election = false").started();
    append_range(&set.address(1), 0, 0..2000);
    set.wait_until_equal();
    set.stop(2);
    append_range(&set.address(1), 0, 2000..4000);
    set.stop(1);
    set.start_node(1);
    set.start_node_with(2, "serve --set log.max_block_records=1000");
    let words = "WrongFingerprint: shards, limits or node list differ";
    wait_until("both sides say why", || {
        let (of_one, of_two) = (set.status(1), set.status(2));
        let links = [of_one["links"].as_array(), of_two["links"].as_array()];
        let links: Vec<_> = links.into_iter().flatten().flatten().collect();
        // Of node 1 the link to node 2, of node 2 both; and node 2 follows nobody.
        let between = |link: &&serde_json::Value| link["shard"] == 1 || link["peer"] == 2;
        let mut causes: Vec<_> = links.into_iter().filter(between).cloned().collect();
        let lag = causes[0]["lag"].clone();
        causes.extend([0, 2].map(|shard| of_two["shards"][shard]["following"].clone()));
        causes.push(of_one["shards"][1]["following"].clone());
        let refused = |link: &serde_json::Value| {
            let cause = link["cause"].as_str().unwrap();
            link["status"] == "disconnected" && cause.contains(words) && cause.contains("; fix: ")
        };
        assert_eq!(causes.len(), 6);
        let lacks = lag["records"].as_u64() >= Some(4000) && lag["bytes"].as_u64() > Some(100_000);
        causes.iter().all(refused) && lacks
    });
    let mut command = millrace();
    command.args(["status", "--detail", "--node", &set.address(1)]);
    let table = text(&finish(command).stdout);
    let in_full = format!("log 7-0, link to node 2: refused: {words}");
    assert!(table.contains(&in_full), "{table}");
    // Allow time for each connection's first attempt. If retries were logged too, this wait would
    // produce a dozen lines.
    std::thread::sleep(Duration::from_secs(4));
    let lines = [1, 2].map(|node| {
        set.log(node)
            .lines()
            .filter(|line| line.contains(words))
            .count()
    });
    assert!(
        lines.iter().all(|lines| (1..=6).contains(lines)),
        "no attempt after the first one is news: {lines:?}"
    );
}

/// Until a follower hears from its leader, its high watermark is below its log end. A read explains
/// this and reports the current end, instead of printing nothing.
#[test]
fn a_follower_without_its_leader_says_what_it_cannot_show() {
    let mut set = set().started();
    append_range(&set.address(1), 0, 0..2000);
    set.wait_until_equal();
    let end = set.status(2)["shards"][0]["committed_offset"].clone();
    assert_eq!(end, 2000);
    set.kill_all();

    set.start_node(2);
    wait_until("it follows", || set.roles(2)[0] == "follower");
    let known = set.logs(2)[0]["committed_offset"].as_u64().unwrap();
    assert!(known < 2000, "nothing is left to be committed");
    let ask = |more: &[&str]| {
        let mut command = millrace();
        command.args(["read", "--shard=0", "--node", &set.address(2)]);
        command.args(more);
        let output = finish(command);
        (output.status.code(), text(&output.stderr), output.stdout)
    };
    let end = format!("the committed end known here is {known} while the log ends at 2000");
    let (code, said, lines) = ask(&["--timeout-ms", "500"]);
    assert_eq!((code, lines), (Some(1), expected(0..known as usize)));
    let words = [&end, "records may be missing", "--level local"];
    assert!(words.iter().all(|word| said.contains(word)), "{said}");
    let (code, said, _) = ask(&["--from", "1999", "--to", "2000", "--timeout-ms", "500"]);
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains(&end), "{said}");
    let (code, said, lines) = ask(&["--level", "local"]);
    assert_eq!(
        (code, said.as_str(), lines),
        (Some(0), "", expected(0..2000))
    );
}

/// A clean stop and a start between writing and reading; a follower does not get again what it has.
#[test]
fn restart_keeps_the_log() {
    const COUNT: usize = 20_000;
    let mut cluster = Cluster::start(3);
    for shard in 0..3 {
        // A follower gets also what was acknowledged without it, and nobody asks for it again.
        let level = ["quorum", "leader", "local"][shard];
        let more = ["--batch-records", "20", "--level", level];
        let output = append(&cluster.address(1), shard, lines(shard, COUNT), &more);
        assert_appended(&output);
    }
    cluster.wait_until_equal();
    cluster.stop_all();

    for node in cluster.ids() {
        let before = digests(&cluster.data(node));
        let config = cluster.config(node);
        for (flag, value) in [("--data-dir", cluster.data(node)), ("--config", config)] {
            let mut command = millrace();
            command.arg("check").arg(flag).arg(value);
            let output = finish(command);
            assert!(output.status.success(), "{}", text(&output.stdout));
        }
        assert!(
            digests(&cluster.data(node)) == before,
            "check changed node {node}"
        );
    }

    cluster.start_all();
    cluster.wait_until_led();
    for node in cluster.ids() {
        for shard in 0..3 {
            let found = read(&cluster.address(node), shard, COUNT);
            assert!(found == lines(shard, COUNT), "node {node}, shard {shard}");
        }
        for shard in cluster.default_shards(node) {
            // The first block of the new epoch, and nothing that was there before.
            let admitted = shard["counters"]["blocks_admitted"].as_u64();
            let held = shard["log_end"].as_u64();
            assert!(held > Some(8) && admitted < Some(4), "node {node}: {shard}");
        }
    }
    cluster.stop_all();
}
