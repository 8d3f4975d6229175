//! Hostile input from strangers, clients and members against real nodes. Each frame gets the
//! expected answer, other clients keep working, and only acknowledged appends change a log.
//!
//! The table of attacks with the count of each outcome is printed (`--nocapture`). Read
//! `hostile/frames.rs` for the expected answers, `hostile/clients.rs` and `hostile/members.rs` for
//! the attacks, `hostile/nodes.rs` for the invariants.

mod admin;
mod clients;
mod dialed;
mod frames;
mod handshakes;
mod led;
mod members;
mod nodes;
mod settings;
mod tally;
mod unproven;

use crate::support::Cluster;
use clients::Attack;
use dialed::Listening;
use members::{Dialing, FOLLOWED};
use nodes::{Held, Witness, log};
use tally::Tally;
use unproven::Unproven;

/// Lines that a node may say of others' mistakes: a few a second on each core.
fn assert_quiet(nodes: &Cluster, node: usize, seconds: u64) {
    let log = nodes.log(node);
    let said: Vec<&str> = log.lines().collect();
    let errors: Vec<_> = said
        .iter()
        .filter(|line| line.contains(" ERROR "))
        .collect();
    assert!(errors.is_empty(), "{errors:?}");
    let most = (seconds + 2) * 5 * u64::from(nodes::CORES) + 50;
    assert!(
        (said.len() as u64) < most,
        "{} lines in {seconds} s",
        said.len()
    );
}

/// One port of one node, attacked by a client.
fn attack_port(nodes: &Cluster, node: usize, core: u16, shard: u16) -> (Tally, u64, u64) {
    let mut witness = Witness::new(nodes, shard);
    let led = nodes::leader(nodes, shard).0 == node;
    let mut attack = Attack {
        address: nodes.core_address(node, core),
        log: log(shard),
        led,
        witness: &mut witness,
        tally: Tally::default(),
        acked: 0,
        unknown: 0,
    };
    // All ports parse frames with the same code, so only one gets all cases.
    if nodes.ids().count() == 1 && core == 0 {
        attack.all_frames();
    } else {
        attack.frames_for_a_log();
    }
    attack.requests();
    attack.lengths();
    if led {
        attack.batches();
        attack.manners();
    }
    let (tally, acked, unknown) = (attack.tally, attack.acked, attack.unknown);
    (tally, acked + witness.appended, unknown)
}

/// Every frame of every type on every port of a node that is a cluster by itself.
#[test]
fn clients_of_a_single_node() {
    let start = std::time::Instant::now();
    let nodes = nodes::start(nodes::set(1, 2), 1);
    let mut tally = Tally::default();
    for shard in 0..2 {
        nodes::wait_until_open(&nodes, shard);
    }
    let held = Held::of(&nodes.data(1));
    for core in 0..nodes::CORES {
        let before = nodes::end_offset(&nodes, core);
        let (found, acked, unknown) = attack_port(&nodes, 1, core, core);
        tally.add(found);
        let grown = nodes::end_offset(&nodes, core) - before;
        assert!(
            acked <= grown && grown <= acked + unknown,
            "{grown}: {acked} and {unknown}"
        );
    }
    held.assert_kept();
    println!("a node by itself, {:?}\n{tally}", start.elapsed());
    assert_quiet(&nodes, 1, start.elapsed().as_secs());
    nodes::stop(nodes);
}

/// Every frame of every type on both ports of a leader and of a follower.
#[test]
fn clients_of_a_set() {
    let start = std::time::Instant::now();
    let nodes = nodes::start(nodes::set(3, 3), 3);
    let mut tally = Tally::default();
    for shard in 0..3 {
        nodes::wait_until_open(&nodes, shard);
    }
    let held: Vec<Held> = (1..=3).map(|node| Held::of(&nodes.data(node))).collect();
    for node in 1..=2 {
        for core in 0..nodes::CORES {
            // Node 2 leads shard 1: so there is a leader and a follower, and a wrong port.
            let (before, known) = (nodes::end_offset(&nodes, 1), nodes::retries(&nodes, 1));
            let (found, acked, unknown) = attack_port(&nodes, node, core, 1);
            tally.add(found);
            let grown = nodes::end_offset(&nodes, 1) - before;
            // What was said to another port already is known, if it names a producer.
            let known = nodes::retries(&nodes, 1) - known;
            assert!(
                acked <= grown + known && grown + known <= acked + unknown,
                "{grown} and {known} known: {acked} and {unknown}"
            );
        }
    }
    held.iter().for_each(Held::assert_kept);
    println!("a set of three, {:?}\n{tally}", start.elapsed());
    for node in 1..=3 {
        assert_quiet(&nodes, node, start.elapsed().as_secs());
    }
    nodes::stop(nodes);
}

/// A member that dials: Hellos that do not fit, frames that are none, blocks that lie.
#[test]
fn a_member_that_dials() {
    let start = std::time::Instant::now();
    let nodes = nodes::start(nodes::set(3, 4), 2);
    let mut tally = Tally::default();
    for shard in 0..2 {
        nodes::wait_until_open(&nodes, shard);
    }
    let held: Vec<Held> = (1..=2).map(|node| Held::of(&nodes.data(node))).collect();
    for node in 1..=2 {
        let mut witness = Witness::new(&nodes, node as u16 - 1);
        let mut dialing = Dialing::new(&nodes, node, &mut witness);
        dialing.capabilities();
        dialing.hellos();
        let unknown = || nodes.node(node).status()["counters"]["unknown_frames"].as_u64();
        let before = unknown();
        let sent = dialing.unknown();
        assert_eq!(unknown(), before.map(|before| before + sent));
        // Both nodes follow the member's shard. Node 1 also leads a shard on the same core.
        if node == 1 {
            dialing.frames();
            dialing.leads();
        }
        tally.add(dialing.tally);
    }
    held.iter().for_each(Held::assert_kept);
    println!("a member that dials, {:?}\n{tally}", start.elapsed());
    nodes::stop(nodes);
}

/// A member that is dialed: answers that are none, and answers that lie.
#[test]
fn a_member_that_is_dialed() {
    let start = std::time::Instant::now();
    let nodes = nodes::start(nodes::set(3, 4), 2);
    let mut tally = Tally::default();
    let listening = Listening::start(&nodes);
    for shard in 0..2 {
        nodes::wait_until_open(&nodes, shard);
    }
    let held: Vec<Held> = (1..=2).map(|node| Held::of(&nodes.data(node))).collect();
    let mut witness = Witness::new(&nodes, 0);
    listening.run(&mut witness, &mut tally);
    // The shard whose follower lied is led, and works, as soon as it is let alone.
    nodes::wait_until_open(&nodes, FOLLOWED);
    held.iter().for_each(Held::assert_kept);
    println!("a member that is dialed, {:?}\n{tally}", start.elapsed());
    nodes::stop(nodes);
}

/// An impostor knows everything about the cluster except its secret. It poses as a member on
/// inbound and outbound connections. No frame takes effect before authentication completes, and
/// stalled handshakes time out. Clients need no authentication and are served throughout.
#[test]
fn a_member_that_does_not_know_the_secret() {
    let start = std::time::Instant::now();
    let nodes = nodes::start(nodes::with_secret(nodes::set(3, 4), unproven::SECRET), 2);
    let mut tally = Tally::default();
    for shard in 0..2 {
        nodes::wait_until_open(&nodes, shard);
    }
    let held: Vec<Held> = (1..=2).map(|node| Held::of(&nodes.data(node))).collect();
    for node in 1..=2 {
        let mut witness = Witness::new(&nodes, node as u16 - 1);
        let mut unproven = Unproven(Dialing::new(&nodes, node, &mut witness));
        unproven.frames();
        unproven.proofs();
        unproven.waits();
        tally.add(unproven.0.tally);
    }
    unproven::dialed(&nodes, &mut tally);
    held.iter().for_each(Held::assert_kept);
    println!("without the secret, {:?}\n{tally}", start.elapsed());
    for node in 1..=2 {
        assert_quiet(&nodes, node, start.elapsed().as_secs());
        let secret = std::str::from_utf8(unproven::SECRET).expect("a text");
        assert!(!nodes.log(node).contains(secret));
    }
    nodes::stop(nodes);
}

/// Clients that take what others need: memory for batches, places for reads, answers in flight.
#[test]
fn clients_that_hoard() {
    let nodes = nodes::start(nodes::set(1, 1), 1);
    nodes::wait_until_open(&nodes, 0);
    let mut witness = Witness::new(&nodes, 0);
    clients::hoard(&nodes, &mut witness);
    assert_quiet(&nodes, 1, 60);
    nodes::stop(nodes);
}

/// Settings against each other, and the HTTP port.
#[test]
fn operators_and_those_who_play_them() {
    let mut tally = Tally::default();
    settings::contradict(&mut tally);
    let served = admin::Served::start();
    served.requests(&mut tally);
    served.orders(&mut tally);
    served.waiters(&mut tally);
    served.stop();
    println!("settings and the HTTP port\n{tally}");
}

mod lengthy {
    use super::*;

    /// The attacks of a client and of a member inside TLS, and attacks on the handshake itself.
    #[test]
    #[ignore = "scripts/check long runs it"]
    fn clients_and_members_with_tls() {
        let start = std::time::Instant::now();
        let nodes = nodes::start(nodes::with_tls(nodes::set(3, 4)), 2);
        for shard in 0..2 {
            nodes::wait_until_open(&nodes, shard);
        }
        let held = Held::of(&nodes.data(1));
        let before = nodes::end_offset(&nodes, 0);
        let (mut tally, acked, unknown) = attack_port(&nodes, 1, 0, 0);
        assert!((acked..=acked + unknown).contains(&(nodes::end_offset(&nodes, 0) - before)));
        let mut witness = Witness::new(&nodes, 0);
        handshakes::damaged(&nodes.address(1), &mut witness);
        handshakes::stalled(&nodes, &mut witness);
        handshakes::key_updates(&nodes, &mut witness);
        clients::hoard(&nodes, &mut witness);
        let mut dialing = Dialing::new(&nodes, 1, &mut witness);
        dialing.hellos();
        dialing.frames();
        tally.add(dialing.tally);
        held.assert_kept();
        println!("with TLS, {:?}\n{tally}", start.elapsed());
        assert_quiet(&nodes, 1, start.elapsed().as_secs());
        nodes::stop(nodes);
    }
}
