//! With default settings, a read that reports the end has every acknowledged record, or it fails.
//! And no running client goes on in another cluster.
//!
//! `tests/sim/workers/ends.rs` checks the ends under random faults.

use crate::support::gateway::Gateway;
use crate::support::star::{star, value};
use crate::support::{Cluster, Network, finish, millrace, text, wait_until};
use millrace::blocking::{Cursors, Producer, Reader};
use millrace::{
    CursorsConfig, Error, ErrorKind, Failure, NewRecord, ProducerConfig, ReadLevel, ReaderConfig,
};
use std::ops::Range;
use std::time::Duration;

/// For reads that are expected to time out.
const BRIEFLY: Duration = Duration::from_secs(1);

/// The offsets up to the end, and the error that came in its place.
fn drain(reader: &mut Reader) -> (Vec<u64>, Option<Error>) {
    let mut offsets = Vec::new();
    loop {
        match reader.next_record() {
            Ok(Some(record)) => offsets.push(record.offset.0),
            outcome => return (offsets, outcome.err()),
        }
    }
}

#[track_caller]
fn assert_ends_after(reader: &mut Reader, offsets: Range<u64>) {
    let (found, error) = drain(reader);
    assert!(error.is_none(), "{error:?}");
    assert_eq!(found, Vec::from_iter(offsets));
}

#[track_caller]
fn assert_fails_after(reader: &mut Reader, offsets: Range<u64>, cause: &str) {
    let (found, error) = drain(reader);
    assert_eq!(found, Vec::from_iter(offsets));
    let error = error.expect("the end is not confirmed");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    let words = ["records may be missing", cause, "level committed"];
    let said = error.to_string();
    assert!(words.iter().all(|it| said.contains(it)), "{said}");
}

/// The exit code of `millrace read` at one node, and what it printed.
fn read_at(address: &str, flags: &str) -> (Option<i32>, String) {
    let mut command = millrace();
    command.args(["read", "--node", address, "--timeout-ms", "1000"]);
    command.args(flags.split_whitespace());
    let output = finish(command);
    (output.status.code(), text(&output.stdout))
}

fn lines(offsets: Range<u64>) -> String {
    offsets.map(|offset| value(0, offset) + "\n").collect()
}

#[test]
fn open_readers_see_each_acknowledged_record_after_a_promote() {
    let set = Cluster::new(3).shards(1).started();
    let gateway = Gateway::start(&set);
    let configs = [
        ReaderConfig::new(0),
        ReaderConfig::all(),
        ReaderConfig::new(0).to_current_end(),
        ReaderConfig::new(0).at_node(1),
    ];
    let mut readers = configs.map(|it| Reader::connect(set.addresses(), &it).unwrap());
    for offset in 0..12 {
        if offset % 4 == 1 {
            // The former leader stays a follower, and learns of each commit late.
            wait_until("a handover", || {
                let words = format!("promote 0 {}", set.leader(0) % 3 + 1);
                finish(set.command(&words)).status.success()
            });
        }
        set.append(offset..offset + 1);
        for reader in &mut readers {
            assert_ends_after(reader, offset..offset + 1);
        }
        let path = format!("/v1/shards/0?from={offset}&format=lines");
        assert_eq!(gateway.http.get(&path).ok(), lines(offset..offset + 1));
    }
}

#[test]
fn a_reader_leaves_a_cut_off_leader_and_a_pinned_one_fails() {
    let mut set = Cluster::by_hand(3).shards(1);
    let network = Network::of(&mut set);
    set.start_all();
    set.append(0..1);
    let leader = set.leader(0);
    let pinned = || ReaderConfig::new(0).at_node(leader as u32);
    let configs = [ReaderConfig::new(0), pinned().level(ReadLevel::Committed)];
    let [mut free, mut stale] = configs.map(|config| {
        let mut reader = Reader::connect(set.addresses(), &config).unwrap();
        assert_ends_after(&mut reader, 0..1);
        reader
    });
    network.cut_off(leader);
    wait_until("the leader steps down", || !set.leads(leader, 0));
    set.append(1..2);
    assert_ends_after(&mut free, 1..2);
    assert_ends_after(&mut stale, 1..1);
    let mut pinned = Reader::connect(set.addresses(), &pinned().timeout(BRIEFLY)).unwrap();
    assert_fails_after(&mut pinned, 0..1, "");
    network.heal();
    set.wait_until_equal();
    wait_until("its record arrives", || drain(&mut pinned).0 == [1]);
}

#[test]
fn the_last_node_serves_all_shards_at_the_level_that_the_error_names() {
    let mut set = Cluster::new(3).shards(3).started();
    set.append(0..2);
    set.wait_until_equal();
    let (_, all) = read_at(&set.address(1), "");
    let read = |set: &Cluster| {
        let (code, printed) = read_at(&set.address(1), "--level committed");
        (code, printed.lines().count())
    };
    wait_until("node 1 knows the commits", || {
        read(&set) == (Some(0), all.lines().count())
    });
    (2..=3).for_each(|node| set.kill(node));
    assert_eq!(read_at(&set.address(1), "").0, Some(1));
    assert_eq!(read(&set), (Some(0), all.lines().count()));
    assert!(!all.is_empty());
}

#[test]
fn a_secondary_without_its_primary_delivers_and_then_fails() {
    let [mut primary, secondary] = star(1);
    let (address, config) = (secondary.address(1), ReaderConfig::new(0));
    let mut reader = Reader::connect(&address, &config).unwrap();
    for offset in 0..5 {
        primary.append(offset..offset + 1);
        let at_ack = config.clone().from_offset(offset + 1);
        assert_ends_after(&mut Reader::connect(&address, &at_ack).unwrap(), 0..0);
        assert_ends_after(&mut reader, offset..offset + 1);
    }
    assert_eq!(reader.cluster().cluster.0, secondary.id);

    primary.kill_all();
    let mut reader = Reader::connect(&address, &config.timeout(BRIEFLY)).unwrap();
    assert_fails_after(&mut reader, 0..5, "the primary, cluster 1, does not answer");
    assert_eq!(read_at(&address, ""), (Some(1), lines(0..5)));
    assert_eq!(
        read_at(&address, "--level committed"),
        (Some(0), lines(0..5))
    );
}

#[test]
fn a_secondary_that_gets_no_more_records_delivers_and_then_fails() {
    let [primary, secondary] = star(1);
    primary.append(0..4);
    secondary.wait_level_with(&primary);
    primary.apply(&[]);
    secondary.wait_state("removed");
    primary.append(4..14);
    let config = ReaderConfig::new(0).timeout(2 * BRIEFLY);
    let mut reader = Reader::connect(secondary.address(1), &config).unwrap();
    assert_fails_after(&mut reader, 0..4, "ends at 4, but the leader at 14");
    assert_eq!(read_at(&secondary.address(1), ""), (Some(1), lines(0..4)));
}

#[test]
fn in_a_mesh_the_origin_confirms_the_end() {
    let mesh = Cluster::by_hand(2).shards(1).with("cluster.kind = 'mesh'");
    let mut mesh = mesh.started();
    let producer = Producer::connect(mesh.address(1), &ProducerConfig::new()).unwrap();
    let config = ReaderConfig::new(0).origin(1);
    let mut reader = Reader::connect(mesh.address(2), &config).unwrap();
    for offset in 0..10 {
        producer.send(NewRecord::new("a")).unwrap().wait().unwrap();
        assert_ends_after(&mut reader, offset..offset + 1);
    }
    mesh.kill(1);
    let connect = |config| Reader::connect(mesh.address(2), &config).unwrap();
    assert_fails_after(&mut connect(config.clone().timeout(BRIEFLY)), 0..10, "");
    assert_ends_after(&mut connect(config.level(ReadLevel::Local)), 0..10);
}

#[test]
fn running_clients_fail_for_good_in_a_restored_cluster() {
    let mut one = Cluster::new(1).shards(1).started();
    one.append(0..2);
    one.back_up();
    let producer = Producer::connect(one.addresses(), &ProducerConfig::new()).unwrap();
    let cursors = Cursors::connect(one.addresses(), &CursorsConfig::new()).unwrap();
    let configs = [
        ReaderConfig::new(0),
        ReaderConfig::all().follow(),
        ReaderConfig::all().group("billing").follow(),
    ];
    let readers = configs.map(|it| Reader::connect(one.addresses(), &it).unwrap());
    one.restore();

    let append = || producer.send(NewRecord::new("lost"))?.wait();
    let mut errors = vec![append().unwrap_err(), append().unwrap_err()];
    errors.push(cursors.list(0).unwrap_err());
    errors.extend(readers.map(|mut it| it.receive().map(drop).unwrap_err()));
    for error in errors {
        let is_final = matches!(error.failure(), Some(Failure::OtherCluster { .. }));
        assert!(is_final, "{error}");
        assert!(error.to_string().contains("restart this client"), "{error}");
    }
    one.assert_holds(0..2);
}
