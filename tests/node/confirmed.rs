//! Confirmed reads through the library and the command, and readers at a node that is cut off.
//!
//! The simulator counts their frames, and `tests/slow/history.rs` tries them under faults.

use crate::support::star::{star, value};
use crate::support::{
    Cluster, Network, die_with_us, fails, finish, millrace, succeeds, wait_until,
};
use millrace::blocking::{Cursors, Reader};
use millrace::{CursorSetting, CursorsConfig, ErrorKind, ReadLevel, ReaderConfig};
use std::fs::{self, File};
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

fn read_at(address: &str, flags: &str) -> Command {
    let mut command = millrace();
    command.args(["read", "--node", address]);
    command.args(flags.split(' '));
    command
}

/// What `read` prints for these offsets of shard 0.
fn lines(offsets: Range<u64>) -> String {
    offsets.map(|offset| value(0, offset) + "\n").collect()
}

/// A running set of three with one shard and one record.
fn set_with_network() -> (Cluster, Network) {
    let mut set = Cluster::by_hand(3).shards(1);
    let network = Network::of(&mut set);
    set.start_all();
    set.append(0..1);
    set.wait_until_equal();
    (set, network)
}

#[test]
fn confirmed_reads_and_ends_follow_a_handover() {
    let set = Cluster::new(3).shards(1).started();
    let cursors = Cursors::connect(set.addresses(), &CursorsConfig::new()).unwrap();
    let config = ReaderConfig::new(0).confirmed();
    let mut reader = Reader::connect(set.addresses(), &config).unwrap();
    for offset in 0..30 {
        if offset % 10 == 5 {
            // The former leader stays a follower, and learns of each commit late.
            wait_until("a handover", || {
                let words = format!("promote 0 {}", set.leader(0) % 3 + 1);
                finish(set.command(&words)).status.success()
            });
        }
        set.append(offset..offset + 1);
        assert_eq!(cursors.offsets(0).unwrap(), 0..offset + 1);
        assert_eq!(cursors.confirmed_offsets(0).unwrap(), 0..offset + 1);
        assert_eq!(reader.next_record().unwrap().unwrap().offset.0, offset);
        assert_eq!(reader.next_record().unwrap(), None);
    }
    for address in set.addresses() {
        let last_two = read_at(&address, "--level confirmed --from -2");
        assert_eq!(succeeds(last_two), lines(28..30));
    }
}

#[test]
fn a_cursor_is_not_set_by_the_search_of_a_former_leader() {
    let (set, network) = set_with_network();
    set.finalize();
    let cursors = Cursors::connect(set.addresses(), &CursorsConfig::new()).unwrap();
    assert_eq!(cursors.offsets(0).unwrap(), 0..1);
    let leader = set.leader(0);
    network.cut_off(leader);
    wait_until("the leader steps down", || !set.leads(leader, 0));
    set.append(1..2);
    let after_all_records = CursorSetting::time_us(u64::MAX / 2);
    assert_eq!(cursors.set(0, "a", after_all_records).unwrap().offset.0, 2);
}

#[test]
fn a_confirmed_read_fails_without_a_majority() {
    let mut pair = Cluster::new(2).shards(1).started();
    pair.append(0..3);
    assert_eq!(
        succeeds(pair.command("read --level confirmed")),
        lines(0..3)
    );
    pair.kill(2);
    let cursors = Cursors::connect(pair.address(1), &CursorsConfig::new()).unwrap();
    let error = cursors.confirmed_offsets(0).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("NoMajority"), "{error}");
    let confirmed = read_at(&pair.address(1), "--level confirmed --timeout-ms 2000");
    fails(confirmed, &["NoMajority"]);
    // No other node can lead, so what needs no confirmation still works.
    assert_eq!(cursors.offsets(0).unwrap(), 0..3);
    assert_eq!(
        succeeds(read_at(&pair.address(1), "--from -1")),
        lines(2..3)
    );
}

#[test]
fn a_mesh_and_contrary_settings_refuse_confirmed_reads_by_name() {
    let mesh = Cluster::by_hand(2).shards(1).with("cluster.kind = 'mesh'");
    let mesh = mesh.started();
    let confirmed = read_at(&mesh.address(1), "--level confirmed");
    fails(confirmed, &["CannotConfirm", "mesh"]);
    let cursors = Cursors::connect(mesh.address(1), &CursorsConfig::new()).unwrap();
    let error = cursors.confirmed_offsets(0).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert_eq!(cursors.offsets(0).unwrap(), 0..0);

    let config = || ReaderConfig::new(0).confirmed();
    let local = config().level(ReadLevel::Local);
    for config in [local, config().at_node(1), config().at_seed()] {
        let error = Reader::connect(mesh.address(1), &config).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    }
}

#[test]
fn in_a_star_only_the_primary_confirms() {
    let [mut first, second] = star(1);
    first.append(0..2);
    let config = ReaderConfig::new(0).confirmed().from_offset(2);
    let mut reader = Reader::connect(second.addresses(), &config).unwrap();
    assert_eq!(reader.next_record().unwrap(), None);
    assert_eq!(reader.cluster().cluster.0, first.id);

    first.switch_to(&second);
    second.append(2..3);
    assert_eq!(reader.next_record().unwrap().unwrap().offset.0, 2);
    assert_eq!(reader.cluster().cluster.0, second.id);

    second.switch_to(&first);
    first.kill_all();
    let confirmed = read_at(&second.address(1), "--level confirmed --timeout-ms 2000");
    fails(confirmed, &["is a secondary"]);
}

#[test]
fn a_following_read_says_that_its_node_is_cut_off_and_goes_on_at_the_leader() {
    let (set, network) = set_with_network();
    let follower = set.leader(0) % 3 + 1;
    let [out, said] = ["out", "said"].map(|name| set.file(name));
    let mut command = read_at(&set.address(follower), "--follow --count 2");
    command.stdout(File::create(&out).unwrap());
    command.stderr(File::create(&said).unwrap());
    die_with_us(&mut command);
    let mut child = command.spawn().unwrap();
    let printed = |file| fs::read_to_string(file).unwrap();
    wait_until("the first record", || printed(&out) == lines(0..1));
    network.cut_off(follower);
    set.append(1..2);
    wait_until("the read ends", || child.try_wait().unwrap().is_some());
    assert!(child.wait().unwrap().success());
    assert_eq!(printed(&out), lines(0..2));
    assert!(printed(&said).contains("is cut off"), "{}", printed(&said));
}

#[test]
fn a_following_reader_leaves_a_deposed_leader_unless_it_is_tied_to_it() {
    let (set, network) = set_with_network();
    let leader = set.leader(0);
    let config = || ReaderConfig::new(0).follow();
    let [mut free, mut tied] = [config(), config().at_node(leader as u32)].map(|config| {
        let mut reader = Reader::connect(set.addresses(), &config).unwrap();
        assert_eq!(reader.next_record().unwrap().unwrap().offset.0, 0);
        reader
    });
    network.cut_off(leader);
    wait_until("the leader steps down", || !set.leads(leader, 0));
    set.append(1..2);
    let next = |reader: &mut Reader| reader.next_batch_within(Duration::from_millis(20)).unwrap();
    wait_until("the reader moves on", || next(&mut free).is_some());
    wait_until("the other reader knows", || {
        assert_eq!(next(&mut tied), None);
        tied.is_cut_off()
    });
    network.heal();
    wait_until("its record arrives", || next(&mut tied).is_some());
    assert!(!free.is_cut_off() && !tied.is_cut_off());
}
