//! What real nodes do with their memory, their files and their seats when they are used in earnest.

use crate::support::wire::Wire;
use crate::support::{Cluster, wait_until};
use millrace::blocking::{Producer, Reader};
use millrace::types::{Epoch, LogId, Offset, OriginId, ReadLevel, ShardId};
use millrace::wire::body::{Body, Read};
use millrace::wire::code::Code;
use millrace::{NewRecord, ProducerConfig, ReaderConfig};
use std::time::Duration;

const LEAST_MEMORY: u64 = 32 << 20;

fn producer(set: &Cluster) -> Producer {
    Producer::connect(set.addresses(), &ProducerConfig::new()).unwrap()
}

/// Appends `count` records to each shard. A record's bytes are its offset.
fn fill(set: &Cluster, shards: u16, count: u8, bytes: usize) {
    let producer = producer(set);
    for number in 0..count {
        for shard in 0..shards {
            let record = NewRecord::new(vec![number; bytes]).shard(shard);
            producer.send(record).unwrap();
        }
    }
    producer.finish().unwrap();
}

fn assert_reads(set: &Cluster, shard: u16, count: u8) {
    let mut reader = Reader::connect(set.addresses(), &ReaderConfig::new(shard)).unwrap();
    for number in 0..count {
        let message = reader.next_record().unwrap().expect("a record");
        assert_eq!(message.value.last(), Some(&number));
    }
    assert_eq!(reader.next_record().unwrap(), None);
}

fn counter(set: &Cluster, node: usize, name: &str) -> u64 {
    set.status(node)["counters"][name].as_u64().unwrap()
}

fn read(offset: u64, wait_ms: u32) -> Vec<u8> {
    let read = Read {
        offset: Offset(offset),
        max_bytes: 1 << 20,
        wait_ms,
        level: ReadLevel::Committed.number(),
        last_epoch: Epoch(0),
    };
    let (origin, shard) = (OriginId(7), ShardId(0));
    Body::from(read).encode(1, LogId { origin, shard }, 0)
}

#[test]
fn many_logs_work_within_the_least_memory_even_while_a_follower_stands_still() {
    let settings = format!("node.memory_bytes = {LEAST_MEMORY}\nlog.segment_bytes = 2097152");
    let mut set = Cluster::new(3).shards(48).with(&settings).started();
    set.wait_until_led();
    fill(&set, 48, 4, 700_000);
    // Node 3 hands its logs over, and comes back as a follower.
    set.stop(3);
    set.start_node(3);
    set.wait_until_equal();
    set.node(3).signal(libc::SIGSTOP);
    fill(&set, 48, 4, 700_000);
    set.node(3).signal(libc::SIGCONT);
    set.wait_until_equal();
    for node in set.ids() {
        assert!(counter(&set, node, "buffer_bytes") <= LEAST_MEMORY);
    }
}

#[test]
fn idle_logs_give_their_memory_back() {
    let set = Cluster::new(1).shards(16);
    let set = set.with("log.segment_bytes = 8388608").started();
    fill(&set, 16, 12, 500_000);
    assert!(counter(&set, 1, "buffer_bytes") > 64 << 20);
    wait_until("the memory is back", || {
        std::thread::sleep(Duration::from_millis(200));
        counter(&set, 1, "buffer_bytes") < 4 << 20
    });
    assert_reads(&set, 5, 12);
}

/// Bytes that a node has read from its disk.
fn disk_bytes(set: &Cluster) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/io", set.node(1).pid())).unwrap();
    let bytes = text.lines().find_map(|it| it.strip_prefix("read_bytes: "));
    bytes.unwrap().parse().unwrap()
}

#[test]
fn readers_share_their_reads_of_the_disk_and_those_that_leave_hold_nothing() {
    let mut set = Cluster::new(1).shards(1);
    set.set(&format!("node.memory_bytes = {}", 4 * LEAST_MEMORY));
    set.start_all();
    fill(&set, 1, 200, 100_000);
    set.stop(1);
    set.start_all();
    let before = disk_bytes(&set);
    std::thread::scope(|scope| {
        for _ in 0..10 {
            scope.spawn(|| assert_reads(&set, 0, 200));
        }
    });
    let bytes = disk_bytes(&set) - before;
    assert!(bytes < 2 * 200 * 100_000, "{bytes}");

    for _ in 0..4 {
        set.stop(1);
        set.start_all();
        let reads: Vec<_> = (0..200).map(|offset| read(offset, 0)).collect();
        for read in reads {
            Wire::open(&set.address(1)).send(&read);
        }
        assert_reads(&set, 0, 200);
    }
}

/// The Kafka port reads like this.
#[test]
fn the_next_block_is_loaded_ahead_for_a_reader_that_names_no_epoch() {
    let mut set = Cluster::new(1).shards(1).started();
    fill(&set, 1, 8, 1_000_000);
    set.stop(1);
    set.start_all();
    set.wait_until_led();
    let (before, mut wire) = (disk_bytes(&set), Wire::open(&set.address(1)));
    assert!(wire.send(&read(0, 0)));
    wait_until("two blocks are read", || {
        disk_bytes(&set) - before >= 2_000_000
    });
}

#[test]
fn readers_that_take_nothing_do_not_hold_up_another() {
    let set = Cluster::new(1).shards(1).started();
    fill(&set, 1, 8, 1_000_000);
    let requests = (0..8).map(|offset| read(offset, 0));
    let requests: Vec<u8> = requests.zip(1..).flat_map(numbered).collect();
    let mut stuck: Vec<Wire> = (0..48).map(|_| Wire::open(&set.address(1))).collect();
    stuck.iter_mut().for_each(|it| assert!(it.send(&requests)));
    std::thread::sleep(Duration::from_millis(500));
    // The node drops such readers after 10 s.
    let config = ReaderConfig::new(0).timeout(Duration::from_secs(4));
    let mut reader = Reader::connect(set.addresses(), &config).unwrap();
    assert!(reader.next_record().unwrap().is_some());
}

/// The same frame with another correlation id.
fn numbered((mut frame, number): (Vec<u8>, u64)) -> Vec<u8> {
    let header = millrace::wire::frame::read_header(frame.first_chunk().unwrap()).unwrap();
    millrace::wire::frame::write_header(&mut frame, header.kind, number, header.log, 0);
    frame
}

#[test]
fn idle_clients_make_room_and_operators_and_nodes_always_get_in() {
    let mut set = Cluster::new(3).shards(3);
    set.set("node.max_clients = 8");
    set.start_all();
    set.wait_until_led();
    let waiting = read(0, 60_000);
    // Clients that wait for a record are not idle.
    let mut busy = Vec::new();
    for _ in 0..8 {
        let mut wire = Wire::open(&set.address(1));
        assert!(wire.send(&waiting) && wire.ask_still_there());
        assert_eq!(wire.until_still_there(), (Vec::new(), true));
        busy.push(wire);
    }
    let silent: Vec<Wire> = (0..400).map(|_| Wire::open(&set.address(1))).collect();
    for _ in 0..8 {
        let mut wire = Wire::open(&set.address(1));
        wire.send(&waiting);
        let refusal = wire.until_closed()[0].refusal();
        assert_eq!(refusal, Some((Code::TooManyConnections, [8, 0])));
    }
    assert_eq!(set.log(1).matches("ConnectionsFull").count(), 1);
    assert_eq!(set.roles(1).len(), 3);
    set.stop(2);
    set.start_node(2);
    set.wait_until_equal();
    drop((busy, silent));

    let mut idle: Vec<Wire> = (0..300).map(|_| Wire::open(&set.address(1))).collect();
    idle.iter_mut().for_each(|it| _ = it.ask_still_there());
    assert_eq!(set.roles(1).len(), 3);
    fill(&set, 3, 2, 100);
}

#[test]
fn trimmed_files_are_reused_and_a_kill_and_a_stop_leave_equal_logs() {
    let settings = "log.segment_bytes = 2097152\nlog.retention = 'fifo'\n\
                    log.retention_bytes = 8388608";
    let mut set = Cluster::new(3).shards(1).with(settings).started();
    set.wait_until_led();
    let producer = producer(&set);
    for round in 0..2 {
        for number in 0..250 {
            let record = NewRecord::new(vec![number; 70_000 + 300 * usize::from(number)]);
            producer.send(record).unwrap().wait().unwrap();
        }
        set.wait_until_equal();
        assert!(counter(&set, 1, "segments_provided_reused") >= 3);
        if round == 0 {
            set.kill(3);
            set.start_node(3);
        }
    }
    assert!(!set.log(3).contains("TornTail"), "{}", set.log(3));
    set.stop_all();
    let [one, two, three] = [1, 2, 3].map(|node| set.segments(node, "7-0"));
    // The handovers of the stop add blocks to the newest file of some nodes only.
    for (name, bytes) in one.iter().rev().skip(1).take(2) {
        assert!(two[name] == *bytes && three[name] == *bytes, "{name}");
    }
}
