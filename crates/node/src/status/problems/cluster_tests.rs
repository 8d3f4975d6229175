//! Tests the checks of a whole cluster.

use super::*;
use crate::status::cluster::NoStatus;
use crate::status_json::DamagedRange;
use crate::status_json::tests::primary;

const LOG: LogId = LogId {
    origin: OriginId(1),
    shard: ShardId(1),
};

/// A set of three without a leader, whose node 3 is down. `change` edits the status of node 2.
fn leaderless(change: impl FnOnce(&mut Status)) -> Cluster {
    let mut follower = primary();
    follower.shards.remove(0);
    follower.shards[0].leader = None;
    follower.shards[0].following = None;
    let mut changed = follower.clone();
    change(&mut changed);
    let answers = [
        Ok(follower),
        Ok(changed),
        Err(NoStatus::absent("down".into())),
    ];
    let member = |(id, status)| AskedNode {
        id,
        address: format!("host:{id}"),
        status,
        is_connected: false,
    };
    Cluster {
        members: (1..).zip(answers).map(member).collect(),
        strangers: Vec::new(),
        shut_out: Vec::new(),
        twins: Vec::new(),
        is_set: true,
    }
}

fn blames_history(change: impl FnOnce(&mut Log)) -> bool {
    let cluster = leaderless(|status| change(&mut status.shards[0]));
    let found = problems(&cluster);
    let blames = found.contains(&Problem::VoterLostHistory { log: LOG });
    assert_ne!(blames, found.contains(&Problem::Leaderless { log: LOG }));
    blames
}

fn damage(log: &mut Log) {
    log.damage.faulty.push(DamagedRange {
        from: 1,
        end: 2,
        since_us: 0,
    });
}

#[test]
fn a_voter_that_lost_its_history_explains_a_missing_leader() {
    assert!(blames_history(|log| log.whole_history = Some(false)));
    assert!(!blames_history(|log| log.whole_history = Some(true)));
    let damaged_but_whole = |log: &mut Log| {
        damage(log);
        log.whole_history = Some(true);
    };
    assert!(!blames_history(damaged_but_whole));
    let blank = |log: &mut Log| {
        log.whole_history = Some(false);
        log.log_end = 0;
    };
    assert!(!blames_history(blank));
}

#[test]
fn a_node_that_refuses_may_be_the_leader() {
    let mut cluster = leaderless(|_| {});
    let why = "wrong token".to_owned();
    cluster.members[2].status = Err(NoStatus {
        why: why.clone(),
        is_refusal: true,
    });
    assert_eq!(problems(&cluster), [Problem::NodeRefuses { node: 3, why }]);
}

#[test]
fn a_nodes_own_problem_with_a_log_gives_way_to_its_cause() {
    let own = [
        Problem::NoLeader {
            log: LOG,
            seconds: 4,
        },
        Problem::CoreStopping { core: 0 },
    ];
    let cluster = leaderless(|it| it.problems = own.iter().map(Problem::report).collect());
    let lines = Vec::from_iter(problems(&cluster).iter().map(Problem::to_string));
    assert_eq!(lines[2..], ["node 2: core 0 is stopping"]);
}
