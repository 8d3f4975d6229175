//! Bit rot in a set of real nodes: one flipped bit in every part of the files, on the leader and on
//! a follower, while they run and while they are down.
//!
//! Every flip must be detected, reported and repaired exactly from the other nodes. The next scrub
//! must find nothing, and no acknowledged record may be missing. The results are printed as a
//! table. The index has no row: it exists only in memory and is built from block headers.

use crate::mount::Mount;
use crate::support::{self, Cluster, assert_appended, finish, millrace, text, wait_until};
use millrace::wire::block::{self, BlockHeader};
use millrace::wire::checkpoint;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const SEGMENT_HEADER: usize = 4096;
const NODES: usize = 3;
/// Bytes of one of the two copies of a checkpoint.
const COPY: usize = 4096;

/// A part of the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    BlockHeader,
    BatchHeader,
    Body,
    Padding,
    SegmentHeader,
    CheckpointCopy,
}

const PARTS: [Part; 6] = [
    Part::BlockHeader,
    Part::BatchHeader,
    Part::Body,
    Part::Padding,
    Part::SegmentHeader,
    Part::CheckpointCopy,
];

/// Which byte of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Byte {
    First,
    Last,
    Random(u64),
}

/// Three nodes with one shard in small segments. They do not run yet.
fn set() -> Cluster {
    Cluster::new(NODES).shards(1).with(
        "cluster.election_timeout_ms = 2000
         log.segment_bytes = 1048576
         log.max_block_bytes = 65536
         log.scrub_bytes_per_s = 1073741824",
    )
}

fn shard(set: &Cluster, node: usize) -> Value {
    set.status(node)["shards"][0].take()
}

fn wait_until_back(set: &Cluster, node: usize) {
    wait_until("the node is back", || {
        matches!(
            shard(set, node)["role"].as_str(),
            Some("leader" | "follower")
        )
    });
}

fn append(set: &Cluster, lines: std::ops::Range<usize>) {
    let flags = ["--level", "quorum", "--timeout-ms", "20000"];
    let leader = set.address(set.leader(0));
    assert_appended(&support::append(&leader, 0, lines_of(lines), &flags));
}

/// Every record of a node is there.
fn check_records(set: &Cluster, node: usize, lines: usize) {
    let mut command = millrace();
    command.args(["read", "--node", &set.node(node).address, "--shard", "0"]);
    let output = finish(command);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(text(&output.stdout) == lines_of(0..lines), "records differ");
}

fn log_path(set: &Cluster, node: usize) -> PathBuf {
    set.data(node).join("7-0")
}

/// The segment files of a node, by name.
fn segments(set: &Cluster, node: usize) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(log_path(set, node)).expect("the log is there");
    let mut found = BTreeMap::new();
    for entry in entries {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_string_lossy();
        if name.ends_with(".seg") && name != "next.seg" {
            let bytes = read_as_far(&path);
            found.insert(name.into_owned(), bytes);
        }
    }
    found
}

fn flip(set: &Cluster, node: usize, file: &str, position: usize) {
    let path = log_path(set, node).join(file);
    let file = fs::File::options().read(true).write(true).open(&path);
    let file = file.expect("it is there");
    let mut byte = [0];
    file.read_exact_at(&mut byte, position as u64)
        .expect("long enough");
    file.write_all_at(&[byte[0] ^ 8], position as u64)
        .expect("writable");
    file.sync_all().expect("it can be synced");
}

/// Reads everything again; what the command said, and its exit code.
fn scrub(set: &Cluster, node: usize) -> (String, Option<i32>) {
    let mut command = set.operator();
    command.args(["scrub", "--now", "--node", &set.node(node).address]);
    let output = finish(command);
    let said = text(&output.stdout) + &text(&output.stderr);
    (said, output.status.code())
}

fn counter(set: &Cluster, node: usize, name: &str) -> u64 {
    shard(set, node)["counters"][name]
        .as_u64()
        .expect("a number")
}

/// Places found damaged, and what was written anew by itself: both count a rewrite.
fn found(set: &Cluster, node: usize) -> u64 {
    counter(set, node, "damage_found") + counter(set, node, "rewritten")
}

/// Whether both copies of a node's checkpoint are sound.
fn has_both_copies(set: &Cluster, node: usize) -> bool {
    let bytes = fs::read(log_path(set, node).join("checkpoint")).expect("readable");
    let (first, second) = bytes.split_at(COPY);
    [first, &second[..COPY]]
        .map(checkpoint::read)
        .iter()
        .all(Option::is_some)
}

/// The copy of a node is that of another one, up to the last block.
fn check_files(set: &Cluster, node: usize, before: &BTreeMap<String, Vec<u8>>) {
    let now = segments(set, node);
    for (name, bytes) in before {
        let end = end_of(bytes);
        assert!(
            now[name][..end] == bytes[..end],
            "{name} differs on node {node}"
        );
    }
}

/// Reads a file up to its first unreadable page. It reads page by page, because a kernel read-ahead
/// fails as a whole.
fn read_as_far(path: &Path) -> Vec<u8> {
    let file = fs::File::open(path).expect("it is there");
    for advice in [libc::POSIX_FADV_DONTNEED, libc::POSIX_FADV_RANDOM] {
        // SAFETY: takes integers only.
        unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, advice) };
    }
    let len = file.metadata().expect("it has a length").len() as usize;
    let mut bytes = vec![0; len];
    let pages = bytes.chunks_mut(SEGMENT_HEADER).enumerate();
    let read = |(at, page): &mut (usize, &mut [u8])| {
        let position = (*at * SEGMENT_HEADER) as u64;
        file.read_exact_at(page, position).is_ok()
    };
    let pages = pages
        .map(|mut page| read(&mut page))
        .take_while(|is_read| *is_read);
    let read = pages.count() * SEGMENT_HEADER;
    bytes.truncate(read);
    bytes
}

fn lines_of(range: std::ops::Range<usize>) -> String {
    let line = |number: usize| format!("record {number} {}\n", "x".repeat(200 + number % 97));
    range.map(line).collect()
}

fn blocks_of(bytes: &[u8]) -> Vec<(usize, BlockHeader)> {
    let mut blocks = Vec::new();
    let mut at = SEGMENT_HEADER;
    while let Some(rest) = bytes.get(at..) {
        let Ok(header) = block::read_header(rest) else {
            break;
        };
        blocks.push((at, header));
        at += header.padded_len();
    }
    blocks
}

fn end_of(bytes: &[u8]) -> usize {
    let last = blocks_of(bytes).pop();
    last.map_or(SEGMENT_HEADER, |(at, header)| at + header.padded_len())
}

/// File and position of the byte to flip, and where its block or copy begins; `turn` chooses
/// another block each time.
fn place_of(
    part: Part,
    byte: Byte,
    segments: &BTreeMap<String, Vec<u8>>,
    turn: usize,
) -> (String, usize, usize) {
    let pick = |range: std::ops::Range<usize>| match byte {
        Byte::First => range.start,
        Byte::Last => range.end - 1,
        Byte::Random(seed) => range.start + seed as usize % range.len(),
    };
    if part == Part::CheckpointCopy {
        let copy = turn % 2 * COPY;
        return ("checkpoint".to_owned(), pick(copy..copy + COPY), copy);
    }
    let names: Vec<&String> = segments.keys().collect();
    let name = names[turn % names.len()];
    if part == Part::SegmentHeader {
        return (name.clone(), pick(0..SEGMENT_HEADER), 0);
    }
    // Blocks of a leader's own have no body.
    let has_all = |(_, header): &(usize, BlockHeader)| {
        let used = header.used_len as usize;
        used > 256 && header.padded_len() > used
    };
    let all = blocks_of(&segments[name]);
    let all: Vec<_> = all.into_iter().filter(has_all).collect();
    let (at, header) = all[turn % all.len()];
    let used = header.used_len as usize;
    let range = match part {
        Part::BlockHeader => 0..128,
        Part::BatchHeader => 128..256,
        Part::Body => 256..used,
        _ => used..header.padded_len(),
    };
    (name.clone(), at + pick(range), at)
}

/// One flip, to its end: the row of the table.
fn cell(
    set: &mut Cluster,
    stopped: bool,
    leads: bool,
    part: Part,
    byte: Byte,
    turn: usize,
) -> String {
    let leader = set.leader(0);
    let node = if leads { leader } else { leader % NODES + 1 };
    let before = segments(set, node);
    let (file, position, start) = place_of(part, byte, &before, turn);
    let found_before = if stopped { 0 } else { found(set, node) };
    let said_before = set.log(node).len();
    let what = format!("{part:?} {byte:?} {file} at {position}, node {node}");
    if stopped {
        set.stop(node);
        flip(set, node, &file, position);
        set.start_node(node);
    } else {
        flip(set, node, &file, position);
    }
    wait_until_back(set, node);
    let (said, code) = scrub(set, node);
    assert_eq!(code, Some(0), "{what}: {said}");
    wait_until("the damage to be repaired", || {
        let log = shard(set, node);
        let faulty = log["damage"]["faulty"].as_array();
        faulty.is_some_and(Vec::is_empty) && found(set, node) > found_before
    });
    let is_block = !matches!(part, Part::SegmentHeader | Part::CheckpointCopy);
    if is_block && !stopped {
        let named = format!("{file} at {start}, blocks ");
        wait_until("the damage to be named", || {
            set.log(node)[said_before..].contains(&named)
        });
    }
    wait_until("both copies of the checkpoint", || {
        has_both_copies(set, node)
    });
    let rewritten = counter(set, node, "rewritten");
    let repaired = counter(set, node, "blocks_repaired");
    set.wait_until_equal();
    check_files(set, node, &before);
    let (said, code) = scrub(set, node);
    assert_eq!(code, Some(0), "{what}: {said}");
    let last = shard(set, node)["damage"]["last"]["found"].clone();
    assert_eq!(last, 0, "{what}: the second pass finds something: {said}");
    format!(
        "{:<14} {:<15} {:<8} {:<7} found, repaired (blocks {repaired}, rewritten {rewritten}), \
         second pass clean",
        format!("{part:?}"),
        format!("{byte:?}"),
        if leads { "leader" } else { "follower" },
        if stopped { "stopped" } else { "running" },
    )
}

/// An operator orders a repair of blocks that are waiting for a peer. Once the peer is back, the
/// blocks are repaired and the command exits.
#[test]
fn an_order_to_repair_is_followed_to_its_end() {
    const LINES: usize = 3000;
    let mut set = set().started();
    append(&set, 0..LINES);
    set.wait_until_equal();
    let node = set.leader(0) % NODES + 1;
    let others: Vec<usize> = (1..=NODES).filter(|other| *other != node).collect();
    for other in &others {
        set.stop(*other);
    }
    let before = segments(&set, node);
    let (file, position, _) = place_of(Part::Body, Byte::First, &before, 1);
    flip(&set, node, &file, position);
    let address = set.node(node).address.clone();
    let order = |option: &str| {
        let mut command = set.operator();
        command.args(["scrub", option, "--node", &address]);
        std::thread::spawn(move || finish(command))
    };
    // With nobody to ask, what is found stays, and is said to wait.
    let reading = order("--now");
    wait_until("the damage to wait for a node", || {
        let damage = shard(&set, node)["damage"].clone();
        let waits_for = damage["waits_for"].as_str().unwrap_or_default();
        damage["faulty"][0].is_object() && waits_for.starts_with("waits for")
    });
    let repairing = order("--repair");
    let heard = |wish: &str| {
        let said = set.log(node);
        let mut orders = said
            .lines()
            .filter(|line| line.contains("operator's order"));
        orders.any(|line| line.contains(wish))
    };
    wait_until("the order in the node's log", || heard("read: false"));
    assert!(!repairing.is_finished(), "nobody can have repaired it");
    assert_eq!(counter(&set, node, "blocks_repaired"), 0);
    for other in others {
        set.start_node(other);
    }
    for order in [reading, repairing] {
        let output = order.join().expect("the command ends");
        let said = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(0), "{said}");
        let last = said.lines().last().unwrap_or_default();
        assert!(!last.contains("DAMAGED"), "{said}");
    }
    assert!(counter(&set, node, "blocks_repaired") > 0);
    set.wait_until_equal();
    check_files(&set, node, &before);
    check_records(&set, node, LINES);
    set.stop_all();
}

/// Unreadable sectors are treated like any other damage: their data is rewritten byte for byte.
#[test]
fn sectors_that_cannot_be_read_are_repaired() {
    const LINES: usize = 6000;
    const NODE: usize = 2;
    let mount = Mount::ext4(96 << 20);
    let mut set = set();
    std::os::unix::fs::symlink(&mount.directory, set.data(NODE)).expect("a link to the disk");
    set.start_all();
    append(&set, 0..LINES);
    set.wait_until_equal();
    let before = segments(&set, NODE);
    set.stop(NODE);
    let first = before.keys().next().expect("a segment");
    let path = log_path(&set, NODE).join(first);
    let used = end_of(&before[first]) as u64;
    let cut = mount.make_unreadable(&path, used);
    cut.expect("the device loses a part");

    set.start_node(NODE);
    wait_until_back(&set, NODE);
    let (said, code) = scrub(&set, NODE);
    assert_eq!(code, Some(0), "{said}");
    assert!(counter(&set, NODE, "blocks_repaired") > 0, "{said}");
    assert!(set.log(NODE).contains("cannot read"), "{}", set.log(NODE));
    set.wait_until_equal();
    check_files(&set, NODE, &before);
    let (said, _) = scrub(&set, NODE);
    let last = shard(&set, NODE)["damage"]["last"]["found"].clone();
    assert_eq!(last, 0, "the second pass finds something: {said}");
    append(&set, LINES..LINES + 10);
    set.wait_until_equal();
    check_records(&set, NODE, LINES + 10);
    set.stop_all();
}

mod counted {
    use super::*;
    use crate::support::counts::repeats;

    #[test]
    fn a_flipped_bit_in_any_part_is_repaired() {
        let mut set = set().started();
        let mut lines = 0;
        while segments(&set, set.leader(0)).len() < 4 {
            append(&set, lines..lines + 1500);
            lines += 1500;
        }
        set.wait_until_equal();
        let mut table: Vec<String> = Vec::new();
        let mut bytes = [Byte::First, Byte::Last, Byte::Random(104_729)]
            .into_iter()
            .cycle();
        let mut turn = 0;
        for stopped in [false, true] {
            for leads in [true, false] {
                for byte in bytes.by_ref().take(repeats(1, 3) as usize) {
                    for part in PARTS {
                        turn += 1;
                        let row = cell(&mut set, stopped, leads, part, byte, turn);
                        println!("{row}");
                        table.push(row);
                    }
                    let leader = set.leader(0);
                    append(&set, lines..lines + 10);
                    lines += 10;
                    set.wait_until_equal();
                    check_records(&set, leader, lines);
                }
            }
        }
        for node in 1..=NODES {
            check_records(&set, node, lines);
        }
        println!("{} cells: found, repaired, second pass clean", table.len());
        // No index lies on the disk: every file of a log is one of these.
        for node in 1..=NODES {
            for entry in fs::read_dir(log_path(&set, node)).expect("readable") {
                let name = entry.expect("an entry").file_name();
                let name = name.to_string_lossy();
                assert!(name.ends_with(".seg") || name == "checkpoint", "{name}");
            }
        }
        set.stop_all();
    }
}
