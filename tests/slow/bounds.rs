//! Measures how much memory hostile clients can make a real node use.
//!
//! Each test states its memory bound (see `limits.rs`) and allows `MARGIN` for other allocations.
//! Without the bound, the same clients would cost several times as much. Another client's appends
//! and reads must succeed throughout.

use crate::support::{Node, PATIENCE, Place, wait_until};
use millrace::client::NewRecord;
use millrace::client::driver::blocking::{Producer, Reader};
use millrace::client::driver::{ProducerConfig, ReaderConfig};
use millrace::limits;
use millrace::types::{Epoch, Level, LogId, Offset, OriginId, ReadLevel, ShardId};
use millrace::wire::body::{Body, Metadata, PROTOCOL, Read, Status};
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;

/// Recent blocks, blocks in flight, fragments of the allocator.
const MARGIN: usize = 64 << 20;
/// How long a hostile client's writes must block before it counts as throttled.
const STUCK: Duration = Duration::from_millis(500);

/// Resident bytes of the node's process.
fn resident(node: &Node) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("it runs");
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    kib.and_then(|kib| kib.parse::<usize>().ok())
        .expect("a size")
        * 1024
}

/// Writes frame after frame until the node reads no further or `most` were taken; never reads.
fn flood(address: &str, frame: impl Fn(u64) -> Vec<u8>, most: u64) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("the node listens");
    stream.set_write_timeout(Some(STUCK)).expect("a socket");
    for number in 1..=most {
        if stream.write_all(&frame(number)).is_err() {
            break;
        }
    }
    stream
}

fn log(shard: u16) -> LogId {
    let (origin, shard) = (OriginId(7), ShardId(shard));
    LogId { origin, shard }
}

/// Asserts that a well-behaved client can append a record and read it back, retrying if the node
/// asks it to.
fn is_served(node: &Node, shard: u16) {
    let offset = append(node, shard, 100, 1);
    let config = ReaderConfig::new(shard)
        .from_offset(offset)
        .timeout(PATIENCE);
    let reader = Reader::connect([&node.address[..]], &config.at_seed());
    let mut reader = reader.expect("the node answers");
    assert!(reader.next_record().expect("it is served").is_some());
}

/// Appends so many batches of one record of so many bytes; the offset of the last one.
fn append(node: &Node, shard: u16, bytes: usize, batches: u64) -> u64 {
    let config = ProducerConfig::new().level(Level::Quorum).timeout(PATIENCE);
    let producer = Producer::connect([&node.address[..]], &config.max_batch_records(1));
    let producer = producer.expect("the node answers");
    let send = |_| {
        let record = NewRecord::new(vec![7; bytes]).shard(shard).timestamp_us(1);
        producer.send(record).expect("there is room")
    };
    let waiting: Vec<_> = (0..batches).map(send).collect();
    let acks = waiting
        .into_iter()
        .map(|pending| pending.wait().expect("it is acknowledged"));
    acks.last().expect("at least one").offset.0
}

/// The most that the node holds above `before` while `clients` stay.
fn peak_above(before: usize, node: &Node, clients: &[TcpStream]) -> usize {
    let looks = (0..20).map(|_| {
        std::thread::sleep(Duration::from_millis(50));
        resident(node)
    });
    let peak = looks.max().expect("looked");
    assert!(!clients.is_empty());
    peak.saturating_sub(before)
}

/// Twenty-four clients ask for 900 reads of 1 MiB each and take no answer.
fn pipelined_reads(cores: u16, shard: u16) {
    const BLOCKS: u64 = 48;
    let place = Place::new();
    let path = place.init(&format!("[cluster]\nshards = 2\n[cores]\ncount = {cores}"));
    let node = Node::start(&path, &place.address());
    append(&node, shard, 1_000_000, BLOCKS);
    let before = resident(&node);
    let read = |number: u64| {
        let body = Read {
            offset: Offset(number % BLOCKS),
            max_bytes: 1 << 20,
            wait_ms: 20_000,
            level: ReadLevel::Committed.number(),
            last_epoch: Epoch(0),
        };
        Body::from(body).encode(number, log(shard), 0)
    };
    let hostile: Vec<_> = (0..24).map(|_| flood(&node.address, read, 900)).collect();
    let above = peak_above(before, &node, &hostile);
    // Buffers of answers; through another core also their copies, and what the lanes hold.
    let copies = if cores > 1 {
        limits::READ_ANSWER_BYTES + 2 * limits::HANDOFF_BYTES
    } else {
        0
    };
    let most = limits::READ_ANSWER_BYTES + copies + MARGIN;
    println!("held {} of at most {} MiB", above >> 20, most >> 20);
    assert!(above <= most, "{above} bytes above what it held before");
    is_served(&node, shard);
    drop(hostile);
    is_served(&node, 1 - shard);
    assert!(node.stop().success());
}

#[test]
fn pipelined_reads_that_nobody_takes_hold_a_bounded_part_of_memory() {
    pipelined_reads(1, 0);
}

#[test]
fn pipelined_reads_through_another_core_are_bounded_too() {
    crate::support::need_two_cpus();
    pipelined_reads(2, 1);
}

/// Sending never blocks: twelve sockets that take nothing hold up nobody else.
#[test]
fn answers_that_nobody_takes_stop_the_questions() {
    let place = Place::new();
    let node = Node::start(&place.init(""), &place.address());
    is_served(&node, 0);
    let before = resident(&node);
    let status = |number| Body::from(Status {}).encode(number, log(0), 0);
    let hostile: Vec<_> = (0..12)
        .map(|_| flood(&node.address, status, 100_000))
        .collect();
    let above = peak_above(before, &node, &hostile);
    let most = limits::CORE_ANSWER_BYTES + MARGIN;
    println!("held {} of at most {} MiB", above >> 20, most >> 20);
    assert!(above <= most, "{above} bytes above what it held before");
    is_served(&node, 0);
    drop(hostile);
    assert!(node.stop().success());
}

#[test]
fn a_thousand_idle_connections_cost_their_read_buffers() {
    const IDLE: usize = 1_000;
    raise_file_limit();
    let place = Place::new();
    let node = Node::start(&place.init(""), &place.address());
    is_served(&node, 0);
    let before = resident(&node);
    let hello = |number| Body::from(Metadata { protocol: PROTOCOL }).encode(number, log(0), 0);
    let idle: Vec<_> = (0..IDLE).map(|_| flood(&node.address, hello, 1)).collect();
    let above = peak_above(before, &node, &idle);
    let most = IDLE * 2 * limits::READ_BUFFER_BYTES;
    println!("held {} of at most {} MiB", above >> 20, most >> 20);
    assert!(above <= most, "{above} bytes above what it held before");
    is_served(&node, 0);
    let open = node.status()["counters"]["connections_open"].clone();
    assert!(open.as_u64() >= Some(IDLE as u64), "{open} are open");
    drop(idle);
    assert!(node.stop().success());
}

/// A node without descriptors for new connections logs this, counts them and keeps running. Clients
/// cannot use up the descriptors that the log needs for new segments.
#[test]
fn connections_that_find_no_descriptor_are_told_and_counted() {
    let place = Place::new();
    let path = place.init("");
    let said = place.directory.path().join("said");
    let mut command = crate::support::millrace();
    command.arg("serve").arg("--config").arg(&path);
    command.stderr(fs::File::create(&said).expect("a file"));
    let limit = || {
        let limit = libc::rlimit {
            rlim_cur: 96,
            rlim_max: 96,
        };
        // SAFETY: the call reads the struct that it is given.
        match unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) } {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        }
    };
    // SAFETY: the closure makes one system call and touches no memory of the parent.
    unsafe { command.pre_exec(limit) };
    let node = Node::spawn(command, &place.address());
    is_served(&node, 0);
    let connect = |_| TcpStream::connect(&node.address).expect("the kernel takes it");
    let usual = node.limit_files(3);
    let many: Vec<_> = (0..120).map(connect).collect();
    wait_until("the node logs it", || {
        fs::read_to_string(&said).is_ok_and(|said| said.contains("NotAccepted"))
    });
    node.limit_files(usual);
    let lines = "x".repeat(900_000) + "\n";
    let mut append = crate::support::millrace();
    append.args(["append", "--node", &node.address, "--shard", "0"]);
    let mut append = append
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("it runs");
    let mut input = append.stdin.take().expect("piped");
    for _ in 0..30 {
        input.write_all(lines.as_bytes()).expect("it reads on");
    }
    drop(input);
    assert!(
        append.wait().expect("it ends").success(),
        "the log has rolled six times"
    );
    drop(many);
    is_served(&node, 0);
    assert_eq!(node.status()["shards"][0]["failed"], "");
    let refused = node.status()["counters"]["connections_refused"].clone();
    assert!(refused.as_u64() > Some(0), "{refused} were counted");
    assert!(node.stop().success());
}

/// Raises the open-file limit to its maximum, for this process and the node that it starts.
fn raise_file_limit() {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: both calls take a limit that lives through them.
    unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit);
        limit.rlim_cur = limit.rlim_max;
        libc::setrlimit(libc::RLIMIT_NOFILE, &limit);
    }
}
