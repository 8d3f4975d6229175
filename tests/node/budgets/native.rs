//! One client holds all that it can of a budget on a node's own port. Another client still appends.

use super::{begin, trickle};
use crate::support::gateway::Gateway;
use crate::support::wire::{Wire, client_hello};
use crate::support::{Cluster, append, assert_appended, feed, wait_until};
use millrace::blocking::Cursors;
use millrace::limits::{
    CORE_CONNECTIONS_MORE, CURSORS, PENDING_APPENDS, PRODUCERS, WAITING_READS, WAITING_READS_EACH,
    WORKERS,
};
use millrace::types::{Epoch, Level, LogId, Offset, OriginId, ReadLevel, ShardId};
use millrace::wire::body::{Append, Body, Claim, Cursor, Find, Read};
use millrace::wire::code::Code;
use millrace::wire::cursors::{ClaimKind, Marking, Name, Operation, Position};
use millrace::wire::record::{BatchBuilder, Record};
use millrace::{CursorSetting, CursorsConfig, NewRecord, Retention};
use std::sync::mpsc::Sender;

const LOG: LogId = LogId {
    origin: OriginId(7),
    shard: ShardId(0),
};
/// It leaves 8 MiB for appends.
const LEAST_MEMORY: &str = "node.memory_bytes = 33554432";

fn node(settings: &str) -> Cluster {
    let node = Cluster::new(1).shards(2).with(settings).started();
    node.wait_until_equal();
    node
}

/// Appends one record with TLS, as the other client.
#[track_caller]
fn assert_appends(node: &Cluster, shard: u16, bytes: usize) {
    let command = node.command(&format!("append --shard {shard} --timeout-ms 25s"));
    assert_appended(&feed(command, "x".repeat(bytes)));
}

fn append_head(number: u64, bytes: usize) -> Vec<u8> {
    let append = Append {
        level: Level::Quorum.number(),
        timeout_ms: 600_000,
    };
    Body::from(append).encode(number, LOG, bytes)
}

/// Producers that each send `fast_bytes` of a batch at once, and the rest slowly.
fn slow_producers(node: &Cluster, count: usize, bytes: usize, fast_bytes: usize) -> Sender<()> {
    let mut start = append_head(1, bytes);
    start.resize(start.len() + fast_bytes, 0);
    let streams = (0..count).map(|_| begin(&node.address(1), &start));
    trickle(streams.collect(), 500)
}

/// `count` reads of offset 0, each of which waits until that record exists.
fn reads(count: usize) -> Vec<u8> {
    let read = Body::from(Read {
        offset: Offset(0),
        max_bytes: 1 << 20,
        wait_ms: 600_000,
        level: ReadLevel::Committed.number(),
        last_epoch: Epoch(0),
    });
    (1..=count as u64)
        .flat_map(|number| read.encode(number, LOG, 0))
        .collect()
}

/// A client whose reads all wait at the node; none if the node has refused any.
fn follower(node: &Cluster, count: usize) -> Option<Wire> {
    let mut wire = Wire::open(&node.address(1));
    wire.send(&reads(count));
    wire.ask_still_there();
    (wire.until_still_there() == (Vec::new(), true)).then_some(wire)
}

fn wait_until_buffers_take(node: &Cluster, mib: u64) {
    wait_until("the memory is taken", || {
        node.status(1)["counters"]["buffer_bytes"].as_u64() >= Some(mib << 20)
    });
}

#[test]
fn slow_producers_leave_memory_for_others() {
    let node = node("node.memory_bytes = 268435456");
    let slow = slow_producers(&node, 70, 1_000_000, 0);
    wait_until_buffers_take(&node, 48);
    assert_appends(&node, 0, 10);
    assert_appends(&node, 0, 900_000);
    node.wait_until_status_says("no memory left for the batches of");
    drop(slow);
    node.wait_until_status_says("all is well");
}

#[test]
fn a_slow_batch_that_had_to_wait_is_acknowledged() {
    let node = node(LEAST_MEMORY);
    let slow = slow_producers(&node, 6, 1_000_000, 0);
    let mut batch = BatchBuilder::new();
    batch.push(&Record::new(1, &[7; 50_000]));
    let (batch, mut wire) = (batch.finish(), Wire::open(&node.address(1)));
    wire.send(&append_head(1, batch.len()));
    let mut rest = &batch[..];
    wait_until("the batch waits", || {
        wire.send(rest.split_off(..100).unwrap());
        node.status(1)["problems"]
            .to_string()
            .contains("appends_wait")
    });
    wire.send(rest);
    assert_appends(&node, 0, 10);
    drop(slow);
    assert_eq!(wire.next().unwrap().name(), "AppendOk");
}

#[test]
fn slow_producers_of_small_batches_leave_memory_for_others() {
    let node = node(LEAST_MEMORY);
    let _slow = slow_producers(&node, 300, 32_000, 0);
    wait_until_buffers_take(&node, 6);
    assert_appends(&node, 0, 10);
    assert_appends(&node, 0, 900_000);
}

#[test]
fn producers_that_start_fast_and_slow_down_give_way() {
    let node = node(LEAST_MEMORY);
    let _slow = slow_producers(&node, 8, 1_000_000, 40_000);
    wait_until_buffers_take(&node, 6);
    assert_appends(&node, 0, 10);
    assert_appends(&node, 0, 900_000);
}

#[test]
fn readers_on_all_seats_stop_no_append() {
    let node = node("node.max_clients = 16");
    let mut readers = Vec::new();
    wait_until("readers have all seats", || {
        readers.extend(follower(&node, 1));
        readers.len() == 16
    });
    assert!(follower(&node, 1).is_none());
    assert_appends(&node, 1, 10);
    node.fill(&node.create("orders", 1), 0..1);
    Gateway::start(&node).http.post("/v1/shards/1", "a").ok();
    node.wait_until_status_says("! node 1: core 0 has reached its limit of 16 clients");
    drop(readers);
    node.wait_until_status_says("all is well");
}

#[test]
fn slow_producers_on_all_connections_stop_no_append() {
    let node = node("node.max_clients = 16");
    let _slow = slow_producers(&node, 16 + CORE_CONNECTIONS_MORE, 100_000, 0);
    assert_appends(&node, 0, 10);
    node.wait_until_status_says("limit of 16 clients");
}

#[test]
fn unfinished_handshakes_on_all_connections_stop_no_append() {
    let node = node("node.max_clients = 16");
    let start = [&[22, 3, 1, 0x20, 0][..], &[1; 100]].concat();
    let stall = |_| begin(&node.address(1), &start);
    let _stalled = Vec::from_iter((0..CORE_CONNECTIONS_MORE + 50).map(stall));
    assert_appends(&node, 0, 10);
}

#[test]
fn a_full_queue_of_reads_stops_no_append() {
    let node = node("");
    let follow = |_| follower(&node, WAITING_READS_EACH).unwrap();
    let _readers = Vec::from_iter((0..WAITING_READS / WAITING_READS_EACH).map(follow));
    wait_until("the node warns", || {
        let mut wire = Wire::open(&node.address(1));
        wire.send(&reads(1));
        assert_eq!(wire.next().unwrap().name(), Code::Overloaded.name());
        node.status(1)["problems"]
            .to_string()
            .contains("log_overloaded")
    });
    assert_appends(&node, 0, 10);
    let mut wire = Wire::open(&node.address(1));
    wire.send_body(Find { timestamp: 0 }, 1, LOG);
    assert!(matches!(wire.next().unwrap().body, Body::FindOk(_)));
}

#[test]
fn readers_that_take_no_answers_stop_no_append() {
    let node = node(LEAST_MEMORY);
    assert_appends(&node, 0, 900_000);
    let stall = |_| begin(&node.address(1), &reads(WAITING_READS_EACH));
    let stalled = Vec::from_iter((0..16).map(stall));
    stalled[0].peek(&mut [0]).unwrap();
    assert_appends(&node, 0, 10);
    assert_appends(&node, 0, 900_000);
}

#[test]
fn a_full_table_of_cursors_stops_no_append() {
    let node = node("");
    let cursors = Cursors::connect(node.addresses(), &CursorsConfig::new()).unwrap();
    let set = |number| cursors.set(0, &format!("c{number}"), CursorSetting::start());
    (0..CURSORS).for_each(|number| _ = set(number).unwrap());
    assert!(
        set(CURSORS)
            .unwrap_err()
            .to_string()
            .contains("no room for another cursor")
    );
    assert_appends(&node, 0, 10);
}

/// An append of one small record. Producer 0 is none.
fn small_append(number: u64, producer: u64) -> Vec<u8> {
    let mut batch = BatchBuilder::new();
    batch.producer(producer, 0, 0);
    batch.push(&Record::new(1, b"a"));
    let batch = batch.finish();
    [append_head(number, batch.len()), batch].concat()
}

/// Sends the requests, and returns the names of their answers.
fn answers(node: &Cluster, requests: impl Iterator<Item = Vec<u8>>) -> Vec<&'static str> {
    let mut wire = Wire::open(&node.address(1));
    let mut names = Vec::new();
    for some in Vec::from_iter(requests).chunks(64) {
        wire.send(&some.concat());
        names.extend(some.iter().map(|_| wire.next().unwrap().name()));
    }
    names
}

#[test]
fn unanswered_appends_of_one_client_leave_places_for_others() {
    let set = Cluster::by_hand(2).shards(1);
    let mut set = set.with("cluster.election = false").started();
    set.wait_until_equal();
    // Without its follower, the leader answers no append at `quorum`.
    set.stop(2);
    let appends = Vec::from_iter((1..=1_000).flat_map(|number| small_append(number, 0)));
    let flood = |_| {
        let mut wire = Wire::open(&set.address(1));
        wire.send(&appends);
        wire.ask_still_there();
        (wire.until_still_there().0, wire)
    };
    let mut greedy = Vec::from_iter((0..PENDING_APPENDS / 1_000 + 2).map(flood));
    // The question does not pass through the shard, so its answer may overtake the refusals.
    let (early, wire) = greedy.last_mut().unwrap();
    let refusal = early.pop().or_else(|| wire.next());
    assert_eq!(refusal.unwrap().name(), Code::Overloaded.name());
    assert!(
        set.status(1)["problems"]
            .to_string()
            .contains("log_overloaded")
    );
    assert_appended(&append(&set.address(1), 0, "a", &["--level", "leader"]));
}

#[test]
fn a_full_table_of_producers_stops_neither_old_nor_new_ones() {
    let node = node("");
    let old = node.producer_of("default");
    let send = || {
        old.send(NewRecord::new("a").shard(0))
            .unwrap()
            .wait()
            .unwrap()
    };
    send();
    let names = answers(
        &node,
        (1..=PRODUCERS as u64 + 1).map(|it| small_append(it, it)),
    );
    assert!(names.iter().all(|it| *it == "AppendOk"));
    assert_appends(&node, 0, 10);
    send();
}

#[test]
fn a_full_table_of_workers_stops_no_append() {
    let node = node("");
    let attend = |worker| {
        let request = Cursor {
            operation: Operation::Open,
            name: Name::new("billing"),
            position: Position::Start,
            offset: Offset(0),
            epoch: Epoch(0),
            holder: worker,
            marking: Marking::Keep,
            trim_after_s: None,
            timeout_ms: 10_000,
        };
        let kind = ClaimKind::Attend;
        Body::from(Claim {
            kind,
            worker,
            request,
        })
        .encode(worker, LOG, 0)
    };
    wait_until("the table is full", || {
        answers(&node, (1..=WORKERS as u64 + 1).map(attend)).contains(&Code::TooManyWorkers.name())
    });
    assert_appends(&node, 0, 10);
}

#[test]
fn a_full_pool_stops_no_append() {
    let mut node = node("");
    node.stop(1);
    node.start_with_files(1, 300);
    let (stream, streams) = (node.create("orders", 1), node.streams());
    let create = |it| streams.create(&format!("greedy-{it}"), 4, Retention::new());
    let refused = (0..100).find_map(|it| create(it).err()).unwrap();
    assert!(refused.to_string().contains("open files"), "{refused}");
    node.fill(&stream, 0..1);
    assert_appends(&node, 0, 10);
}

#[test]
fn a_flood_of_handshakes_stops_no_append() {
    let node = node("");
    let (address, hello) = (node.address(1), client_hello());
    // The node's first byte comes after its key exchange and its signature.
    let shake = || {
        [(); 8]
            .map(|()| begin(&address, &hello))
            .map(|it| it.peek(&mut [0]).unwrap())
    };
    (0..20).for_each(|_| assert_eq!(shake(), [1; 8]));
    std::thread::scope(|scope| {
        let other = scope.spawn(|| assert_appends(&node, 0, 10));
        for _ in (0..2_000).take_while(|_| !other.is_finished()) {
            shake();
        }
    });
}
