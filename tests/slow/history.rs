//! Whether one shard of a real set is linearizable under kills, pauses and one-way partitions.
//!
//! Clients append, with and without conditions, read, and use a cursor (`clients.rs`). The checker
//! of the crate `todc-utils` then looks for a legal order of their calls (`model.rs`). Every run
//! begins with a deposed leader that still answers. That alone must make the two controls illegal.

mod clients;
mod model;

use crate::support::{Cluster, Network, wait_until};
use clients::{Client, Modes};
use millrace::Level;
use model::{History, Verdicts};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

const CLIENTS: u64 = 8;
/// The calls before each fault, at its start and during it. This bounds the checker's work.
const CALLS: usize = 100;
const PROMISED: Modes = Modes {
    level: Level::Quorum,
    confirms: true,
};
const LEGAL: Verdicts = Verdicts {
    log: true,
    cursor: true,
};

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillLeader,
    PauseLeader,
    /// Nobody hears the leader.
    MuteLeader,
    /// The leader hears nobody.
    DeafLeader,
    /// One follower does not hear the leader.
    DeafFollower,
    KillAll,
}

struct Rig {
    set: Cluster,
    network: Network,
}

impl Rig {
    /// Node 1 has so long an election timeout that it never steps down by itself.
    fn start() -> Rig {
        let mut set = Cluster::by_hand(3).shards(1);
        let network = Network::of(&mut set);
        set.set("link.retry_backoff_ms = 200");
        set.set_node(1, "cluster.election_timeout_ms = 600000");
        let set = set.founded();
        Rig { set, network }
    }

    fn wait_for_other_leader(&self, old: usize) -> usize {
        let other = || {
            self.set
                .ids()
                .find(|it| *it != old && self.set.leads(*it, 0))
        };
        let mut leader = None;
        wait_until("another node leads", || {
            leader = other();
            leader.is_some()
        });
        leader.expect("waited for")
    }

    /// Cuts node 1 off while it leads, and lets its successor take writes. Clients then call both.
    fn call_a_deposed_leader(&self, history: &History, modes: Modes) {
        let client_at = |node| Client::connect(vec![self.set.address(node)], history, modes);
        let mut first = client_at(self.set.leader(0));
        (0..clients::FIRST_RECORDS).for_each(|_| first.append(None));
        first.set_cursor(1);
        self.network.cut_off_leader(&self.set, 1);
        let mut current = client_at(self.wait_for_other_leader(1));
        current.append(None);
        current.set_cursor(2);
        let end = clients::FIRST_RECORDS + 1;
        thread::scope(|scope| {
            let read = scope.spawn(|| client_at(1).read());
            scope.spawn(|| client_at(1).ask_end());
            scope.spawn(|| client_at(1).get_cursor());
            scope.spawn(|| client_at(1).set_cursor(1));
            scope.spawn(move || client_at(1).append(Some(end)));
            // The pauses give node 1 time for an answer that it must not give.
            thread::sleep(Duration::from_millis(500));
            wait_until("a stale read", || modes.confirms || read.is_finished());
            let append = scope.spawn(|| client_at(1).append(None));
            thread::sleep(Duration::from_millis(500));
            let needs_quorum = modes.level == Level::Quorum;
            wait_until("a lone ack", || needs_quorum || append.is_finished());
            self.network.heal();
        });
    }

    fn begin(&mut self, fault: Fault, leader: usize) {
        let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
        match fault {
            Fault::KillLeader => self.set.kill(leader),
            Fault::PauseLeader => self.set.node(leader).signal(libc::SIGSTOP),
            Fault::MuteLeader => (followers.iter()).for_each(|it| self.network.block(leader, *it)),
            Fault::DeafLeader => (followers.iter()).for_each(|it| self.network.block(*it, leader)),
            Fault::DeafFollower => return self.network.block(leader, followers[0]),
            Fault::KillAll => {
                self.set.kill_all();
                return self.set.start_all();
            }
        }
        self.wait_for_other_leader(leader);
    }

    fn end_fault(&mut self) {
        self.network.heal();
        self.set.signal_all(libc::SIGCONT);
        for node in self.set.ids() {
            if !self.set.is_running(node) {
                self.set.start_node(node);
            }
        }
    }

    /// Lets the clients call at random while the faults come one after the other.
    fn call_under_faults(&mut self, history: &History, faults: &[Fault]) {
        let (permits, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
        let began = Instant::now();
        let take = || permits.try_update(Relaxed, Relaxed, |it| it.checked_sub(1));
        let let_call = |calls| {
            permits.store(calls, Relaxed);
            wait_until("the clients call", || permits.load(Relaxed) == 0);
        };
        thread::scope(|scope| {
            let _ends_the_clients = SetOnDrop(&is_over);
            for seed in 1..=CLIENTS {
                let mut client = Client::connect(self.set.addresses(), history, PROMISED);
                let (take, is_over) = (&take, &is_over);
                scope.spawn(move || {
                    let mut random = seed;
                    while !is_over.load(Relaxed) {
                        if take().is_ok() {
                            client.call_at_random(&mut random);
                        }
                        thread::sleep(Duration::from_millis(5));
                    }
                });
            }
            for fault in faults {
                let_call(CALLS);
                let leader = self.set.leader(0);
                println!("{:.1?}: {fault:?}, led by node {leader}", began.elapsed());
                // The fault strikes while calls are under way.
                permits.store(CALLS, Relaxed);
                wait_until("the first call", || permits.load(Relaxed) < CALLS);
                self.begin(*fault, leader);
                let_call(CALLS);
                self.end_fault();
            }
            let_call(CALLS);
        });
    }

    fn judge(&self, history: &History) -> Verdicts {
        let mut last = Client::connect(self.set.addresses(), history, PROMISED);
        last.get_cursor();
        wait_until("the last read", || last.read());
        history.judge(last.records())
    }
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn appends_conditions_cursors_and_confirmed_reads_are_linearizable() {
    use Fault::{DeafFollower, DeafLeader, KillAll, KillLeader, MuteLeader, PauseLeader};
    let (mut rig, history) = (Rig::start(), History::default());
    rig.call_a_deposed_leader(&history, PROMISED);
    rig.set.kill(1);
    rig.set.unset_node(1, "cluster.election_timeout_ms");
    rig.set.start_node(1);
    let faults = [
        KillLeader,
        MuteLeader,
        PauseLeader,
        DeafFollower,
        KillAll,
        DeafLeader,
        KillLeader,
    ];
    rig.call_under_faults(&history, &faults);
    assert_eq!(rig.judge(&history), LEGAL, "{history}");
    let counts = history.counts();
    println!("{counts:?}");
    for kind in model::KINDS {
        assert!(counts.contains_key(kind), "no {kind} in {counts:?}");
    }
}

/// Runs only the first part, in which the log must be illegal and the cursor legal.
fn assert_illegal_with(modes: Modes) {
    let (rig, history) = (Rig::start(), History::default());
    rig.call_a_deposed_leader(&history, modes);
    let only_the_log = Verdicts {
        log: false,
        ..LEGAL
    };
    assert_eq!(rig.judge(&history), only_the_log, "{history}");
}

#[test]
fn appends_at_level_leader_are_not_linearizable() {
    let level = Level::Leader;
    assert_illegal_with(Modes { level, ..PROMISED });
}

#[test]
fn reads_at_level_committed_are_not_linearizable() {
    let confirms = false;
    assert_illegal_with(Modes {
        confirms,
        ..PROMISED
    });
}
