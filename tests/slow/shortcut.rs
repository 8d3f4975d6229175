//! Busy logs send their small frames over the control connection, and do not depend on it.

use crate::support::relay::{self, Connection, PIECE_BYTES};
use crate::support::{Cluster, wait_until};
use millrace::blocking::Producer;
use millrace::limits::FRAME_HEADER;
use millrace::wire::body::{Body, Channel};
use millrace::wire::frame;
use millrace::{NewRecord, ProducerConfig};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

const SHARDS: u16 = 6;
const SMALL: &[u8] = b"a small record";

/// The large records earn a window, however slow the machine is.
fn append(producer: &Producer) {
    for value in [&[7; 20_000], SMALL, SMALL] {
        let send = |shard| producer.send(NewRecord::new(value).shard(shard)).unwrap();
        for pending in Vec::from_iter((0..SHARDS).map(send)) {
            pending.wait().unwrap();
        }
    }
}

#[test]
fn logs_that_share_a_connection_stay_equal_through_a_kill() {
    let mut set = Cluster::new(3).shards(SHARDS).started();
    set.wait_until_led();
    let producer = Producer::connect(set.addresses(), &ProducerConfig::new()).unwrap();
    let share = |set: &Cluster| {
        wait_until("frames take the shortcut", || {
            append(&producer);
            set.status(3)["counters"]["shortcut_frames"].as_u64() > Some(20)
        });
    };
    share(&set);
    set.kill(3);
    append(&producer);
    set.start_node(3);
    share(&set);
    set.wait_until_equal();
    for node in set.ids() {
        let counters = &set.status(node)["counters"];
        assert!(counters["crc_failures"] == 0 && counters["bad_frames"] == 0);
    }
}

#[derive(Default)]
struct Seen {
    data_connections: AtomicUsize,
    losses: AtomicUsize,
}

/// Closes a control connection in place of each small record that it should carry.
fn lose_small_records(connection: &Connection, seen: &Seen) -> io::Result<()> {
    let mut head = [0; FRAME_HEADER];
    (&connection.dialer).read_exact(&mut head)?;
    let header = frame::read_header(&head).unwrap();
    let mut body = vec![0; header.body_len];
    (&connection.dialer).read_exact(&mut body)?;
    (&connection.target).write_all(&[&head[..], &body].concat())?;
    let first = Body::decode(header.kind, &body);
    let is = |channel| matches!(&first, Some(Ok(Body::Hello(it))) if it.channel == channel);
    seen.data_connections
        .fetch_add(is(Channel::Data).into(), Relaxed);
    connection.pump(PIECE_BYTES, |_, piece| {
        if is(Channel::Control) && piece.windows(SMALL.len()).any(|it| it == SMALL) {
            connection.close();
            seen.losses.fetch_add(1, Relaxed);
        }
    });
    Ok(())
}

#[test]
fn blocks_that_the_shortcut_loses_arrive_on_their_own_connections() {
    let set = Cluster::by_hand(2).shards(SHARDS);
    let mut set = set.with("cluster.election = false\nlink.rpc_timeout_ms = 60000");
    let seen = Arc::<Seen>::default();
    let _relays = [(1, 2), (2, 1)].map(|(from, to)| {
        let seen = seen.clone();
        let relay = relay::start(&set.address(to), move |it| {
            _ = lose_small_records(it, &seen)
        });
        set.route(from, to, &relay.address().to_string());
        relay
    });
    let set = set.started();
    set.wait_until_led();
    let producer = Producer::connect(set.addresses(), &ProducerConfig::new()).unwrap();
    append(&producer);
    let before = seen.data_connections.load(Relaxed);
    // With two nodes, every acknowledgement needs the follower.
    wait_until("the shortcut has lost blocks", || {
        append(&producer);
        seen.losses.load(Relaxed) > 0
    });
    set.wait_until_equal();
    assert_eq!(seen.data_connections.load(Relaxed), before);
}
