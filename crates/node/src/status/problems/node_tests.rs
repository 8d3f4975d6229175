//! Tests that each problem is reported, and that a healthy node reports none.

use super::*;
use crate::status::samples::{document, link, node, shard};
use crate::status::{CoreReport, Following, Resources, ShardUsage};
use crate::status_json::Severity;
use millrace_engine::shard::status::CauseKind;
use millrace_wire::types::BlockNo;

fn lines(node: &Snapshot, now: Instant, is_listed: fn(Severity) -> bool) -> Vec<String> {
    let found = find(node, now).into_iter();
    let listed = found.filter(|problem| is_listed(problem.report().severity));
    listed.map(|problem| problem.to_string()).collect()
}

/// The lines of `/healthz`.
fn reasons(node: &Snapshot, now: Instant) -> Vec<String> {
    lines(node, now, Severity::fails_health)
}

/// The lines of `/readyz`.
fn unready(node: &Snapshot, now: Instant) -> Vec<String> {
    lines(node, now, |severity| severity == Severity::Unready)
}

/// The lines of `/livez`.
fn hung(node: &Snapshot, now: Instant) -> Vec<String> {
    lines(node, now, |severity| severity == Severity::Fatal)
}

#[test]
fn a_core_is_well_as_long_as_it_reports() {
    let start = Instant::now();
    let silent = CoreReport::default();
    assert_eq!(
        reasons(&node(silent), start),
        ["core 0 has not reported yet"]
    );
    let report = CoreReport {
        at: Some(start),
        ..CoreReport::default()
    };
    let later = |ms| start + Duration::from_millis(ms);
    assert!(reasons(&node(report.clone()), later(1900)).is_empty());
    let reason = &reasons(&node(report.clone()), later(3200))[0];
    assert_eq!(reason, "core 0 has not reported for 3.2 s");
    let stopping = CoreReport {
        stopping: true,
        ..report
    };
    assert_eq!(reasons(&node(stopping), start), ["core 0 is stopping"]);
}

#[test]
fn a_node_whose_files_were_deleted_is_ill() {
    let now = Instant::now();
    let mut node = node(CoreReport {
        at: Some(now),
        ..CoreReport::default()
    });
    node.resources = Some(Resources {
        data_gone: true,
        ..Resources::default()
    });
    assert!(reasons(&node, now)[0].contains("millrace backup"));
}

/// The problems reported for a node with this one log, without their fixes.
fn said(kind: &str, shard: LogStatus) -> Vec<String> {
    let now = Instant::now();
    let mut node = node(CoreReport {
        at: Some(now),
        ..CoreReport::default()
    });
    node.status = document(kind, 1, &[]);
    node.shards.push(shard);
    let reasons = reasons(&node, now).into_iter();
    let what = |reason: String| reason.split("; fix: ").next().map(str::to_owned);
    reasons.filter_map(what).collect()
}

#[test]
fn a_leader_needs_a_majority_after_a_while() {
    use LinkStatus::{Disconnected, Paused, Replicating, WaitingForCredit};
    let led = |links: &[(LinkStatus, u64)]| LogStatus {
        links: links
            .iter()
            .map(|(status, us)| link(2, *status, *us))
            .collect(),
        ..shard(Role::Leader)
    };
    let ill = ["log 7-0 cannot commit: 1 of 3 nodes take blocks, it needs 2"];
    let gone = led(&[(Disconnected, GONE_US), (Paused, 2 * GONE_US)]);
    assert_eq!(said("set", gone.clone()), ill);
    assert!(said("mesh", gone).is_empty(), "there it goes on alone");
    for other in [
        (Disconnected, GONE_US - 1),
        (Replicating, 2 * GONE_US),
        (WaitingForCredit, 2 * GONE_US),
    ] {
        let links = [(Disconnected, 2 * GONE_US), other];
        assert!(said("set", led(&links)).is_empty(), "{other:?}");
    }
    assert!(said("set", led(&[])).is_empty(), "a cluster by itself");
}

#[test]
fn a_follower_needs_its_leader_and_a_log_its_space() {
    let follows = |status, silence_us| LogStatus {
        following: Some(Following {
            status,
            cause: String::new(),
            cause_kind: CauseKind::Other,
            silence_us,
        }),
        ..shard(Role::Follower)
    };
    let gone = follows(LinkStatus::Disconnected, Some(4_500_000));
    let ill = ["log 7-0 follows node 1, which has not been heard for 4 s"];
    assert_eq!(said("set", gone.clone()), ill);
    assert!(said("mesh", gone.clone()).is_empty(), "its own logs go on");
    let leaderless = LogStatus {
        leader: None,
        ..gone
    };
    let ill = ["log 7-0 has no leader: none was heard for 4 s"];
    assert_eq!(said("set", leaderless), ill);
    let heard = follows(LinkStatus::Replicating, Some(100_000));
    assert!(said("set", heard).is_empty());
    let paused = follows(LinkStatus::Paused, Some(100_000));
    assert!(said("set", paused).is_empty(), "it lacks nothing yet");
    let full = LogStatus {
        is_full: true,
        ..shard(Role::Leader)
    };
    assert_eq!(
        said("mesh", full),
        ["log 7-0 has no space: its disk is full and appends are refused"]
    );
}

#[test]
fn a_disk_that_hangs_is_a_reason_on_leaders_and_followers() {
    let waits = |role, us| LogStatus {
        disk_waits_us: us,
        ..shard(role)
    };
    for role in [Role::Leader, Role::Follower] {
        assert!(said("set", waits(role, Some(HANGS_US - 1))).is_empty());
        let said = said("mesh", waits(role, Some(12_400_000)));
        let words = "log 7-0: its disk has not finished an operation for 12 s";
        assert!(said.len() == 1 && said[0].starts_with(words), "{said:?}");
    }
}

/// A pause must be lifted on the node that requested it: this node or the follower.
#[test]
fn a_leader_without_a_majority_names_the_command_that_ends_a_pause() {
    let help = |cause_kind| {
        let link = LinkView {
            cause_kind,
            ..link(2, LinkStatus::Paused, GONE_US)
        };
        let led = LogStatus {
            links: vec![link],
            ..shard(Role::Leader)
        };
        let mut node = node(CoreReport::default());
        let members = [(1, "a:1"), (2, "b:1")];
        node.status = document("set", 1, &members);
        node.shards.push(led);
        let reasons = reasons(&node, Instant::now());
        reasons
            .last()
            .and_then(|last| Some(last.split_once("fix: ")?.1.to_owned()))
    };
    let here = "`millrace link resume 2 --node a:1`";
    assert_eq!(help(CauseKind::PausedHere).as_deref(), Some(here));
    let there = "`millrace link resume 1 --node b:1`";
    assert_eq!(help(CauseKind::PausedThere).as_deref(), Some(there));
    let start = "start the other nodes, and check that this node reaches them";
    assert_eq!(help(CauseKind::Other).as_deref(), Some(start));
}

/// The cause does not matter: a pause at either end, divergence or a slow link.
#[test]
fn a_follower_that_lacks_what_was_committed_is_unwell() {
    let now = Instant::now();
    let behind = |seconds: u64, status, cause: &str, cause_kind, catches_up| {
        let shard = LogStatus {
            following: Some(Following {
                status,
                cause: cause.to_owned(),
                cause_kind,
                silence_us: Some(100_000),
            }),
            catches_up,
            ..shard(Role::Follower)
        };
        let mut usage = ShardUsage::default();
        let then = now - Duration::from_secs(seconds);
        usage.behind.sample(then, Some((BlockNo(9), BlockNo(2))));
        let report = CoreReport {
            at: Some(now),
            usage: std::sync::Arc::new([(shard.log, usage)].into()),
            ..CoreReport::default()
        };
        let mut node = node(report);
        let members = [(1, "a:1"), (3, "c:1")];
        node.status = document("set", 3, &members);
        node.shards.push(shard);
        assert_eq!(reasons(&node, now), unready(&node, now));
        reasons(&node, now)
    };
    let (runs, paused) = (LinkStatus::Replicating, LinkStatus::Paused);
    assert!(behind(4, runs, "", CauseKind::Other, false).is_empty());
    let lacks = "log 7-0 is 7 blocks and 6 s behind its leader, so reads here return old records";
    let see = "; fix: see `millrace status --node a:1`";
    let there = ": its leader was told to pause the link; fix: `millrace link resume 3 --node a:1`";
    let here = ": the link was paused here; fix: `millrace link resume 1 --node c:1`";
    for (status, cause, kind, catches_up, why) in [
        (runs, "", CauseKind::Other, false, see),
        (paused, "any words", CauseKind::PausedThere, false, there),
        (runs, "", CauseKind::Other, true, ": it is catching up"),
        (paused, "any words", CauseKind::PausedHere, false, here),
        (paused, "slow_disk", CauseKind::Other, false, ": slow_disk"),
    ] {
        let said = behind(6, status, cause, kind, catches_up);
        assert_eq!(said, [format!("{lacks}{why}")]);
    }
}

#[test]
fn only_a_core_that_hangs_for_a_minute_calls_for_a_restart() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let starts = node(CoreReport::default());
    assert!(hung(&starts, at(900)).is_empty(), "recovery may take long");
    let node = node(CoreReport {
        at: Some(start),
        ..CoreReport::default()
    });
    assert!(hung(&node, at(59)).is_empty());
    assert_eq!(hung(&node, at(61)), ["core 0 has not reported for 61 s"]);
}

#[test]
fn a_stopped_mirror_and_a_refusing_leader_are_reported() {
    let mirror = |state: MirrorState, since_us| {
        let mut log = shard(Role::Mirror);
        log.star.topology = Some(Default::default());
        log.star.mirror = Some(millrace_engine::star::MirrorView {
            hears_leader: false,
            state,
            cause: match state {
                MirrorState::Diverged(at) => Some(MirrorCause::Diverged(at)),
                _ => None,
            },
            since_us,
            ..Default::default()
        });
        said("set", log)
    };
    assert!(mirror(MirrorState::Replicating, GONE_US).is_empty());
    assert!(mirror(MirrorState::NoSource, GONE_US - 1).is_empty());
    assert!(mirror(MirrorState::NoSource, GONE_US)[0].contains("for 3 s (no_source)"));
    assert!(mirror(MirrorState::Diverged(BlockNo(4)), 0)[0].contains("block 4"));
    let mut leader = shard(Role::Leader);
    leader.star.refuses = "no lease".to_owned();
    assert_eq!(said("set", leader), ["log 7-0 refuses appends: no lease"]);
}

#[test]
fn appends_that_have_just_waited_for_packing_are_reported() {
    let waited = |since_us| {
        let mut log = shard(Role::Leader);
        log.size.unpacked_segments = 4;
        log.size.since_packing_wait_us = since_us;
        said("set", log)
    };
    let line = "log 7-0: appends wait for packing, which is 4 segment(s) behind";
    assert_eq!(waited(Some(0)), [line]);
    assert!(waited(Some(PACKING_SHOWN_US)).is_empty());
    assert!(waited(None).is_empty());
}
