//! Failures of stars that users of other systems have reported. Each test names its thread.
//!
//! The ignored tests are the full forms, with long counts or time limits: run them on an idle
//! machine.

mod replacements;

use crate::need_strace;
use crate::support::star::{mirror, plain_star, record, star, value};
use crate::support::{Cluster, copies, fails, finish, millrace, succeeds, text, wait_until};
use millrace::client::driver::ReaderConfig;
use millrace::client::driver::blocking::Reader;
use millrace::limits::CHECKPOINT_COPY;
use millrace::types::{Epoch, Offset};
use millrace::wire::body::{Body, Read};
use millrace::wire::checkpoint::{self, History};
use millrace::wire::code::Code;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const TWO_SEGMENTS: &str = "log.retention = \"fifo\"\nlog.retention_bytes = 2097152";

/// Cluster 1 is dead, with records from 10 up to `end` that cluster 2 lacks. Cluster 2 is promoted
/// and has written its own records 10 to 14. Also returns the epoch of cluster 1's records.
fn failed_over(end: u64) -> (Cluster, Cluster, Epoch) {
    let [mut old, mut new] = star(1);
    old.append(0..10);
    new.assert_holds(0..10);
    new.stop_all();
    old.append(10..end);
    let epoch = old.read(1, 0)[10].epoch;
    old.kill_all();
    new.start_all();
    new.promote();
    new.append(10..15);
    (old, new, epoch)
}

#[track_caller]
fn assert_dumped(cluster: &Cluster, offsets: Range<u64>) {
    let dump = fs::read_to_string(cluster.file("dump")).unwrap();
    assert_eq!(dump.lines().count() as u64, offsets.end - offsets.start);
    for (line, offset) in dump.lines().zip(offsets) {
        let line: Value = serde_json::from_str(line).unwrap();
        assert_eq!(line["offset"], offset);
        assert_eq!(line["value"], value(0, offset));
    }
}

/// One of the replayed changes removes the very cluster that replays it.
#[test]
fn milvus_52727_replayed_topologies_do_not_stop_a_new_mirror() {
    let [a, b, mut c] = star(1);
    a.append(0..10);
    a.apply(&[&b]);
    c.kill_all();
    c.erase(1);
    a.switch_to(&b);
    b.append(10..20);
    b.switch_to(&a);
    a.switch_to(&b);
    c.start_all();
    b.apply(&[&a, &c]);
    assert_eq!(c.shard()["star"]["version"], "0.6");
    b.append(20..30);
    c.wait_level_with(&b);
    c.assert_holds(0..30);
    a.assert_holds(0..30);
}

/// Returns the time from the order to the first acks.
fn promote_beside_a_frozen_primary() -> Duration {
    let a = Cluster::of_star(1, 1, 2).founded();
    let b = a
        .secondary(2, 1)
        .with("link.rpc_timeout_ms = 1000")
        .started();
    a.apply(&[&b]);
    a.append(0..10);
    b.assert_holds(0..10);
    a.signal_all(libc::SIGSTOP);
    b.wait_state("no_source");
    let ordered = Instant::now();
    b.promote();
    a.signal_all(libc::SIGCONT);
    b.append(10..20);
    let took = ordered.elapsed();
    a.wait_level_with(&b);
    a.assert_holds(0..20);
    assert_eq!(a.try_append(), "NotPrimary");
    took
}

#[test]
fn milvus_50871_a_living_old_primary_does_not_block_the_promoted_cluster() {
    promote_beside_a_frozen_primary();
}

/// Kills a command at its `step`th fsync. False if it succeeds with fewer.
fn is_killed_at(command: &Command, step: u32) -> bool {
    let mut traced = Command::new("strace");
    traced.args(["-o", "/dev/null", "-e", "trace=fsync", "-e"]);
    traced.arg(format!("inject=fsync:signal=KILL:when={step}"));
    traced.arg(command.get_program()).args(command.get_args());
    traced.envs(
        command
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    let output = finish(traced);
    let is_killed = output.status.signal() == Some(libc::SIGKILL);
    assert!(is_killed || output.status.success(), "{output:?}");
    is_killed
}

fn undo_rejoin(cluster: &mut Cluster, before: &BTreeMap<PathBuf, Vec<u8>>) {
    cluster.erase(1);
    fs::remove_file(cluster.file("dump")).unwrap();
    for (path, bytes) in before {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

/// The tail spans two segments.
#[test]
fn patroni_3685_milvus_53512_rejoin_survives_a_kill_at_each_step() {
    need_strace();
    let (mut a, b, _) = failed_over(1100);
    let (before, tail) = (copies::files(&a.data(1)), a.segments(1, "1-0"));
    assert!(tail.len() > 1);
    let said = succeeds(a.rejoin_command(&b));
    assert!(said.contains("records 10 up to 1100 were not"), "{said}");
    let rejoined = a.segments(1, "1-0");
    for step in 1.. {
        undo_rejoin(&mut a, &before);
        let was_killed = is_killed_at(&a.rejoin_command(&b), step);
        println!("step {step}: {}", succeeds(a.rejoin_command(&b)));
        assert!(a.segments(1, "1-0") == rejoined);
        let kept = copies::files(&a.data(1).join("salvaged"));
        assert!(
            tail.values()
                .all(|file| kept.values().any(|it| it.starts_with(file)))
        );
        assert_dumped(&a, 10..1100);
        a.start_all();
        a.wait_level_with(&b);
        a.assert_holds(0..15);
        a.kill_all();
        if !was_killed {
            assert!(step > 5, "rejoin syncs each of its steps");
            break;
        }
    }
}

#[test]
fn pgsql_hackers_pg_rewind_two_promotions_are_two_histories() {
    let [mut a, mut b, mut c] = star(1);
    a.append(0..10);
    for cluster in [&mut b, &mut c] {
        cluster.assert_holds(0..10);
        cluster.stop_all();
    }
    a.kill_all();
    // Both write the same values at the same offsets.
    let epochs = [&mut b, &mut c].map(|cluster| {
        cluster.start_all();
        cluster.promote();
        cluster.append(10..20);
        let epoch = cluster.read(1, 0)[10].epoch;
        cluster.stop_all();
        epoch
    });
    assert_ne!(epochs[0], epochs[1]);
    [&mut c, &mut b, &mut a]
        .into_iter()
        .for_each(Cluster::start_all);
    b.wait_state("diverged");
    assert_eq!(b.try_append(), "NotPrimary");
    b.stop_all();
    let said = succeeds(b.rejoin_command(&c));
    assert!(said.contains("records 10 up to 20 were not"), "{said}");
    assert_dumped(&b, 10..20);
    b.start_all();
    c.append(20..30);
    b.assert_holds(0..30);
    assert_eq!(b.read(1, 0)[10].epoch, epochs[1]);
}

/// Waits until retention has removed the records below `offset`. Returns the log start.
fn trimmed(cluster: &Cluster, offset: u64) -> u64 {
    let start = || cluster.shard()["log_start_offset"].as_u64().unwrap();
    wait_until("retention", || start() >= offset);
    start()
}

/// Returns the time from the mirror's start to its report.
fn report_a_gap() -> Duration {
    let a = Cluster::of_star(1, 1, 1).with(TWO_SEGMENTS).founded();
    let mut b = a.secondary(2, 1).started();
    a.apply(&[&b]);
    a.append(0..10);
    b.assert_holds(0..10);
    b.stop_all();
    a.append(10..4000);
    trimmed(&a, 11);
    let began = Instant::now();
    b.start_all();
    b.wait_until_logged(1, "offsets 0 up to 10 leave this log");
    let took = began.elapsed();
    b.wait_level_with(&a);
    b.assert_holds(trimmed(&b, 11)..4000);
    assert_eq!(
        b.dump_kept("1-0"),
        (0..10).map(|it| (it, value(0, it))).collect()
    );
    let salvaged = b.data(1).join("salvaged");
    assert_dump_names_bad_folders(&salvaged);
    fs::remove_dir_all(salvaged).unwrap();
    wait_until("the warning ends", || {
        !b.status(1).to_string().contains("records_kept")
    });
    took
}

#[test]
fn kafka_22451_22819_a_gap_is_reported_with_its_offsets() {
    report_a_gap();
}

fn assert_dump_names_bad_folders(salvaged: &Path) {
    let dump = |folder: &Path| {
        let mut command = millrace();
        command.arg("dump").arg(folder);
        command
    };
    let mut files = copies::files(salvaged).into_iter();
    let (segment, bytes) = files
        .find(|it| it.0.extension() == Some("seg".as_ref()))
        .unwrap();
    for wrong in [salvaged, &salvaged.join("absent"), &segment] {
        fails(dump(wrong), &["is no folder of salvaged/"]);
    }
    for kept in [0, 100, 5000] {
        fs::write(&segment, &bytes[..kept]).unwrap();
        fails(dump(segment.parent().unwrap()), &["left out"]);
    }
}

/// While node 2 is down, the emptied node 1 copies more from the old primary than node 2 holds.
#[test]
fn a_node_that_copied_the_old_primary_rejoins_without_a_leader() {
    let mut old = Cluster::of_star(1, 1, 1).founded();
    let mut new = old.secondary(2, 2).started();
    old.apply(&[&new]);
    old.append(0..10);
    new.assert_holds(0..10);
    old.stop_all();
    new.promote();
    new.append(10..12);
    new.stop_all();
    new.erase(1);
    old.start_all();
    (10..40).for_each(|offset| old.append(offset..offset + 1));
    new.start_node(1);
    new.wait_level_with(&old);
    old.stop_all();
    new.start_node(2);
    wait_until("divergence", || mirror(&new.shard())["state"] == "diverged");
    new.stop(1);
    let mut rejoin = new.command_on(1, "star rejoin --yes");
    rejoin.args(["--node", &new.address(2), "--dump"]);
    rejoin.arg(new.file("dump"));
    succeeds(rejoin);
    assert_dumped(&new, 10..40);
    new.start_node(1);
    new.append(12..15);
    new.assert_holds(0..15);
}

#[test]
fn a_log_without_a_leader_does_not_hold_up_the_rejoin_of_the_others() {
    let [mut old, mut new] = plain_star(2);
    old.append(0..10);
    new.assert_holds(0..10);
    new.stop_all();
    old.append(10..20);
    old.kill_all();
    new.start_all();
    new.promote();
    new.stop_all();
    let is_second = |path: &Path| path.parent().unwrap().ends_with("1-1");
    let mut files = Vec::from_iter(copies::files(&new.data(1)));
    files.retain(|it| is_second(&it.0));
    for (path, _) in files
        .iter()
        .filter(|it| it.0.extension() == Some("seg".as_ref()))
    {
        fs::remove_file(path).unwrap();
    }
    new.start_node(1);
    let before = old.segments(1, "1-1");
    fails(old.rejoin_command(&new), &["shard 1"]);
    assert_dumped(&old, 10..20);
    assert!(old.segments(1, "1-1") == before);
    new.kill_all();
    files
        .iter()
        .for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    new.start_all();
    fs::remove_file(old.file("dump")).unwrap();
    succeeds(old.rejoin_command(&new));
    old.start_all();
    new.append(10..12);
    old.assert_holds(0..12);
}

#[test]
fn no_mirror_skips_to_a_primary_that_was_founded_again() {
    let [mut a, b] = plain_star(1);
    a.append(0..10);
    b.assert_holds(0..10);
    a.kill_all();
    a.erase(1);
    a.set(TWO_SEGMENTS);
    a.found_again();
    a.finalize();
    a.append(0..4000);
    trimmed(&a, 11);
    fails(a.apply_command(&[&b]), &["started new logs"]);
    b.wait("the cause", |shard| {
        mirror(shard)["cause"]
            .to_string()
            .contains("started new logs")
    });
    b.assert_holds(0..10);
    assert!(!b.data(1).join("salvaged").exists());
}

#[test]
fn redpanda_30785_each_cluster_keeps_its_own_retention_over_a_switch() {
    let short = Cluster::of_star(1, 1, 1).with(TWO_SEGMENTS).founded();
    let long = short
        .secondary(2, 1)
        .with("log.retention_bytes = 1073741824")
        .started();
    short.apply(&[&long]);
    // Small steps, so that retention cannot overtake the mirror.
    for from in (0..4000).step_by(500) {
        short.append(from..from + 500);
        long.wait_level_with(&short);
    }
    trimmed(&short, 1);
    short.switch_to(&long);
    long.append(4000..8000);
    short.wait_level_with(&long);
    trimmed(&short, 4000);
    long.switch_to(&short);
    long.wait_level_with(&short);
    long.assert_holds(0..8000);
    short.assert_holds(trimmed(&short, 4000)..8000);
}

/// Each round has one record, a burst of 1,000, and a restart. The sides take turns, and so do
/// kills and clean stops. The burst is many times the mirror's credit.
fn bursts_and_restarts(rounds: u64) {
    let mut a = Cluster::of_star(1, 1, 2).founded();
    let mut b = a
        .secondary(2, 1)
        .with("link.initial_credit_bytes = 131072")
        .started();
    a.apply(&[&b]);
    for round in 0..rounds {
        let from = round * 1001;
        a.append(from..from + 1);
        a.append(from + 1..from + 1001);
        let side = if round % 2 == 0 { &mut a } else { &mut b };
        if round % 4 < 2 {
            side.kill_all()
        } else {
            side.stop_all()
        }
        side.start_all();
        b.wait_level_with(&a);
    }
    b.assert_holds(0..rounds * 1001);
}

#[test]
fn pulsar_25097_26002_mirrors_resume_after_bursts_and_restarts() {
    bursts_and_restarts(4);
}

#[test]
fn strimzi_3375_a_rebuilt_secondary_gets_everything_again() {
    let a = Cluster::of_star(1, 1, 1).founded();
    let mut b = a.secondary(2, 3).started();
    a.apply(&[&b]);
    a.append(0..1500);
    b.wait_level_with(&a);
    b.kill_all();
    b.ids().for_each(|node| b.erase(node));
    b.start_all();
    b.assert_holds(0..1500);
}

#[test]
fn strimzi_9609_pulsar_14817_a_reader_resumes_or_learns_of_the_truncation() {
    let (_a, b, last_epoch) = failed_over(13);
    let resume = |offset| {
        let read = Read {
            offset: Offset(offset),
            max_bytes: 1 << 20,
            wait_ms: 0,
            level: b.producer().cluster().default_read_level,
            last_epoch,
        };
        b.ask(read, &[])
    };
    let answer = resume(10);
    assert!(matches!(answer.body, Body::ReadOk(_)), "{answer:?}");
    let records = text(&answer.payload);
    assert!(records.contains("<0:10>") && !records.contains("<0:9>"));
    let answer = resume(13);
    assert!(
        matches!(answer.refusal(), Some((Code::Truncated, [10, _]))),
        "{answer:?}"
    );
}

/// One producer and one reader are given only the first cluster, and live through all switches.
fn switches_under_load(round_trips: u32) {
    let a = Cluster::of_star(1, 3, 2).founded();
    let b = a.secondary(2, 3).started();
    a.apply(&[&b]);
    let mut reader = Reader::connect(a.addresses(), &ReaderConfig::new(1).follow()).unwrap();
    let (producer, mut sent, mut end) = (a.producer(), Vec::new(), 0);
    std::thread::scope(|scope| {
        let operator = scope.spawn(|| {
            for (from, to) in (0..round_trips).flat_map(|_| [(&a, &b), (&b, &a)]) {
                from.switch_to(to);
                assert_eq!(from.try_append(), "NotPrimary");
                let committed = || to.shard()["committed_offset"].as_u64();
                let before = committed();
                wait_until("appends in the new primary", || committed() > before);
            }
        });
        while !operator.is_finished() {
            sent.extend([0, 1].map(|shard| (end, producer.send(record(shard, end)).unwrap())));
            end += 1;
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    for (offset, pending) in sent {
        assert_eq!(pending.wait().unwrap().offset.0, offset);
    }
    println!("{end} records of each shard are acknowledged; reading all replicas");
    a.assert_holds(0..end);
    b.assert_holds(0..end);
    for offset in 0..end {
        assert_eq!(reader.next_record().unwrap().unwrap().offset.0, offset);
    }
}

#[test]
fn redis_6062_a_switch_under_load_loses_and_doubles_nothing() {
    switches_under_load(1);
}

#[test]
fn mariadb_operator_1852_a_frozen_third_cluster_does_not_block_a_switch() {
    let [a, b, c] = star(2);
    c.signal_all(libc::SIGSTOP);
    a.append(0..10);
    a.switch_to(&b);
    b.append(10..20);
    a.assert_holds(0..20);
    c.signal_all(libc::SIGCONT);
    c.assert_holds(0..20);
    c.wait("the new source", |shard| {
        mirror(shard)["source"]["cluster"] == 2
    });
    finish(a.command("star switch 2 --yes"));
    assert_eq!(b.shard()["star"]["version"], "0.2");
}

/// The wait is several election timeouts long.
#[test]
fn patroni_2814_a_secondary_never_promotes_itself() {
    let mut a = Cluster::of_star(1, 1, 1).founded();
    let b = a
        .secondary(2, 3)
        .with("cluster.election_timeout_ms = 300")
        .started();
    a.apply(&[&b]);
    a.kill_all();
    b.wait_state("no_source");
    succeeds(b.command("star promote --force"));
    b.wait("two seconds without a primary", |shard| {
        assert_eq!(shard["role"], "mirror");
        assert_eq!(b.try_append(), "NotPrimary");
        mirror(shard)["since_ms"].as_u64() > Some(2000)
    });
    b.promote();
    b.append(0..10);
}

#[test]
fn repmgr_311_a_returned_primary_takes_no_append() {
    let (mut a, b, _) = failed_over(20);
    a.start_all();
    wait_until("a redirect", || {
        let answers: Vec<_> = (0..50).map(|_| a.try_append()).collect();
        assert!(!answers.contains(&"AppendOk"), "{answers:?}");
        answers.contains(&"NotPrimary")
    });
    a.wait_state("diverged");
    // The kill may have lost the high watermark, and no election restores it.
    let kept = succeeds(a.command("read --level local"));
    assert!(kept.lines().eq((0..20).map(|offset| value(0, offset))));
    b.assert_holds(0..15);
}

#[test]
fn a_switch_waits_until_every_node_has_rejoined() {
    let mut a = Cluster::of_star(1, 3, 1).founded();
    let mut b = a.secondary(2, 1).started();
    a.apply(&[&b]);
    a.append(0..10);
    b.assert_holds(0..10);
    b.stop_all();
    a.append(10..20);
    a.wait_until_equal();
    a.stop_all();
    b.start_all();
    b.promote();
    let rejoin = |a: &mut Cluster, node| {
        let mut command = a.command_on(node, "star rejoin --yes");
        command
            .args(["--node", &b.address(1), "--dump"])
            .arg(a.file(&format!("dump{node}")));
        succeeds(command);
        a.start_node(node);
    };
    [2, 3].into_iter().for_each(|node| rejoin(&mut a, node));
    a.start_node(1);
    wait_until("only node 1 is left behind", || {
        let shards = a.all_shards();
        shards
            .iter()
            .map(|it| &mirror(it)["state"])
            .eq(&["diverged", "replicating", "replicating"])
            && shards[1..].iter().all(|it| it["star"]["can_vote"] == true)
    });
    fails(
        b.command("star switch 1 --yes"),
        &["its node 1 would hold no copy", "star rejoin"],
    );
    // Node 1 has learnt of the promotion, so it needs no word from the others to vote.
    a.stop_all();
    rejoin(&mut a, 1);
    wait_until("node 1 can vote", || {
        a.status(1)["shards"][0]["star"]["can_vote"] == true
    });
    [2, 3].into_iter().for_each(|node| a.start_node(node));
    b.switch_to(&a);
}

#[test]
fn a_log_rejoins_whole_after_an_interrupted_trim() {
    let retention = "log.retention = \"fifo\"\nlog.retention_bytes = 2097152";
    let mut a = Cluster::of_star(1, 1, 1).with(retention).founded();
    let b = a.secondary(2, 1).with(retention).started();
    a.apply(&[&b]);
    let oldest = |it: &Cluster| {
        let all = fs::read_dir(it.data(1).join("1-0"))
            .unwrap()
            .map(|it| it.unwrap().path());
        all.filter(|it| it.extension().is_some_and(|it| it == "seg"))
            .min()
            .unwrap()
    };
    a.append(0..4000);
    a.wait("a trim", |shard| shard["log_start_offset"] != 0);
    a.stop_all();
    let trimmed = oldest(&a);
    let bytes = fs::read(&trimmed).unwrap();
    a.start_all();
    a.append(4000..8000);
    wait_until("another trim", || !trimmed.exists());
    b.wait_level_with(&a);
    a.kill_all();
    fs::write(&trimmed, bytes).unwrap();
    b.promote();
    b.append(8000..14_000);
    b.wait("no common block", |shard| {
        shard["log_start_offset"].as_u64() > Some(8000)
    });
    let mut rejoin = a.command_on(1, "star rejoin --yes");
    rejoin
        .args(["--node", &b.address(1), "--dump"])
        .arg(a.file("dump"));
    assert!(succeeds(rejoin).contains("the whole log"));
    assert!(!trimmed.exists());
    a.start_all();
    a.wait_level_with(&b);
}

/// The sockets of a frozen process stay open, so only silence reveals the stall.
#[test]
fn nats_server_8633_a_stalled_link_has_a_status_a_cause_and_an_age() {
    let a = Cluster::of_star(1, 1, 1)
        .with("link.rpc_timeout_ms = 60000")
        .founded();
    let settings = "link.rpc_timeout_ms = 1000\nlink.initial_credit_bytes = 131072";
    let b = a.secondary(2, 1).with(settings).started();
    a.apply(&[&b]);
    let is_explained = |link: &Value| {
        link["cause"].as_str().is_some_and(|it| !it.is_empty())
            && link["since_ms"].as_u64() > Some(200)
    };
    b.signal_all(libc::SIGSTOP);
    a.append(0..1000);
    wait_until("a feed without credit", || {
        let feed = &a.status(1)["feeds"][0];
        feed["status"] == "waiting_for_credit"
            && feed["lag"]["records"] == 1000
            && is_explained(feed)
    });
    b.signal_all(libc::SIGCONT);
    b.wait_level_with(&a);
    a.signal_all(libc::SIGSTOP);
    b.wait("a mirror without a source", |shard| {
        mirror(shard)["state"] == "no_source" && is_explained(mirror(shard))
    });
    assert_eq!(mirror(&b.shard())["lag_records"], Value::Null);
    wait_until("an unhealthy node", || {
        b.status(1)["reasons"]
            .to_string()
            .contains("has not mirrored")
    });
    a.signal_all(libc::SIGCONT);
    b.wait_level_with(&a);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn milvus_50871_writable_within_5_s() {
        let took = promote_beside_a_frozen_primary();
        println!("writable after {took:?}");
        assert!(took < Duration::from_secs(5));
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn kafka_22451_22819_gap_within_5_s() {
        let took = report_a_gap();
        println!("gap after {took:?}");
        assert!(took < Duration::from_secs(5));
    }
}

mod counted {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn pulsar_25097_26002_a_hundred_restarts_of_each_side() {
        bursts_and_restarts(200);
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn redis_6062_a_hundred_switches() {
        switches_under_load(50);
    }
}

mod lengthy {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_log_that_rejoin_leaves_half_cut_has_no_vote() {
        need_strace();
        let (mut a, b, _) = failed_over(1100);
        a.start_all();
        a.wait_state("diverged");
        a.stop_all();
        let has_vote = |a: &Cluster| {
            let bytes = fs::read(a.data(1).join("1-0/checkpoint")).unwrap();
            let copies = bytes.chunks(CHECKPOINT_COPY).filter_map(checkpoint::read);
            copies.max_by_key(|it| it.sequence).unwrap().history == History::Whole
        };
        let (before, whole) = (copies::files(&a.data(1)), a.segments(1, "1-0"));
        succeeds(a.rejoin_command(&b));
        assert!(has_vote(&a), "it was cut in one run");
        let (cut, mut half_cut) = (a.segments(1, "1-0"), 0);
        for step in 1.. {
            undo_rejoin(&mut a, &before);
            if !is_killed_at(&a.rejoin_command(&b), step) {
                break;
            }
            let left = a.segments(1, "1-0");
            let is_half_cut = left != whole && left != cut;
            assert!(!is_half_cut || !has_vote(&a), "step {step}");
            succeeds(a.rejoin_command(&b));
            assert!(!is_half_cut || !has_vote(&a), "step {step}, repeated");
            half_cut += u32::from(is_half_cut);
        }
        assert!(half_cut > 0);
    }
}
