//! Backup and restore on real processes: `millrace backup` beside running nodes, `millrace restore`
//! into new ones.

use crate::support::{
    self, Cluster, Node, Place, assert_appended, copies, finish, millrace, ports, prints, text,
    wait_until,
};
use millrace::offline::backup::pace::least_time;
use millrace::offline::backup::removals::{Removals, Start, Starts};
use millrace::types::LogId;
use std::fs;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

fn append(address: &str, lines: &[String]) {
    assert_appended(&support::append(address, 0, lines.join("\n") + "\n", &[]));
}

fn lines(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| format!("record {number}")).collect()
}

fn path(path: &Path) -> &str {
    path.to_str().expect("a path of a test is text")
}

fn flip(file: &Path, at: u64) {
    let file = fs::File::options().read(true).write(true).open(file);
    let file = file.expect("the file is there");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("readable");
    file.write_all_at(&[byte[0] ^ 1], at).expect("writable");
}

/// A second run adds what is new, the files equal the node's, and what is restored goes on.
#[test]
fn a_backup_goes_on_and_is_restored() {
    let place = Place::new();
    let config = place.init("");
    let node = Node::start(&config, &place.address());
    let backup = place.directory.path().join("backup");
    append(&node.address, &lines(0..10));
    let run = ["backup", "--node", &node.address, "--to", path(&backup)];
    let said = prints(&run, 0);
    assert!(said.contains("offsets 0 to 10, "), "{said}");
    // As those do who keep a backup of each day.
    let yesterday = place.directory.path().join("yesterday");
    copies::link_all(&backup, &yesterday);
    let of_yesterday = copies::files(&yesterday);
    append(&node.address, &lines(10..30));
    let said = prints(&run, 0);
    copies::assert_unchanged(&yesterday, &of_yesterday);
    assert!(said.contains("offsets 0 to 30, "), "{said}");
    let said = prints(&run, 0);
    assert!(said.contains("offsets 0 to 30, 0 blocks new"), "{said}");
    let said = prints(&["backup", "--verify", path(&backup)], 0);
    assert!(said.contains("offsets 0 to 30, sound"), "{said}");

    assert!(node.stop().success());
    let name = format!("7-0/{:020}.seg", 0);
    let copied = fs::read(backup.join(&name)).expect("copied");
    let own = fs::read(place.data().join(&name)).expect("there");
    assert!(
        copied.len() > 4096 && copied == own[..copied.len()],
        "not verbatim"
    );

    let restored = Place::new();
    let config = restored.config_for_restore();
    let restore = [
        "restore",
        "--from",
        path(&backup),
        "--config",
        path(&config),
    ];
    let said = prints(&restore, 0);
    assert!(said.contains("offsets 0 to 30, restored"), "{said}");
    let said = prints(&restore, 2);
    assert!(said.contains("into an empty directory only"), "{said}");
    let node = Node::start(&config, &restored.address());
    append(&node.address, &lines(30..31));
    let read = prints(&["read", "--node", &node.address], 0);
    assert_eq!(read, lines(0..31).join("\n") + "\n");
}

/// The check, the next backup and the restore all report the file and block of a flipped byte. The
/// failed restore leaves no files.
#[test]
fn a_flipped_byte_of_a_backup_is_named() {
    let place = Place::new();
    let node = Node::start(&place.init(""), &place.address());
    for line in lines(0..5) {
        append(&node.address, &[line]);
    }
    let backup = place.directory.path().join("backup");
    let run = ["backup", "--node", &node.address, "--to", path(&backup)];
    prints(&run, 0);
    let segment = backup.join(format!("7-0/{:020}.seg", 0));
    // The header's page, the block that opens the epoch, two records: the third one's, a page each.
    flip(&segment, 4 * 4096 + 300);
    let restored = Place::new();
    let config = restored.config_for_restore();
    for command in [
        &["backup", "--verify", path(&backup)][..],
        &run,
        &[
            "restore",
            "--from",
            path(&backup),
            "--config",
            path(&config),
        ],
    ] {
        let said = prints(command, 1);
        let place = format!("{} is damaged at 16384, block 3", segment.display());
        assert!(said.contains(&place), "{command:?}: {said}");
    }
    assert!(!restored.data().exists(), "something half-made is left");
    flip(&segment, 4 * 4096 + 300);
    flip(&backup.join("7-0/checkpoint"), 5000);
    let said = prints(&["backup", "--verify", path(&backup)], 1);
    assert!(said.contains("checkpoint is damaged at 4096"), "{said}");
}

/// Killed again and again, a backup goes on, and ends with the node's own bytes.
#[test]
fn a_killed_backup_goes_on() {
    let place = Place::new();
    let node = Node::start(&place.init(""), &place.address());
    let long: Vec<String> = (0..3000).map(|n| format!("{n:04000}")).collect();
    append(&node.address, &long);
    let backup = place.directory.path().join("backup");
    let run = ["backup", "--node", &node.address, "--to", path(&backup)];
    for after_ms in [5, 20, 40, 80, 160, 320, 640] {
        let mut child = millrace()
            .args(run)
            .args(["--bytes-per-s", "12000000"])
            .stdout(Stdio::null())
            .spawn()
            .expect("the command runs");
        std::thread::sleep(Duration::from_millis(after_ms));
        child.kill().expect("the child is ours");
        child.wait().expect("the child is ours");
    }
    // As a write that a kill cut short leaves it.
    let mut newest: Vec<PathBuf> = fs::read_dir(backup.join("7-0"))
        .expect("begun")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|end| end == "seg"))
        .collect();
    newest.sort();
    let newest = fs::File::options()
        .append(true)
        .open(&newest[newest.len() - 1]);
    let half = newest.and_then(|mut file| file.write_all(&[0x5A; 5000]));
    half.expect("writable");
    let said = prints(&run, 0);
    assert!(said.contains("offsets 0 to 3000, "), "{said}");
    prints(&["backup", "--verify", path(&backup)], 0);
    assert!(node.stop().success());
    let mut segments = 0;
    for entry in fs::read_dir(backup.join("7-0")).expect("there") {
        let copied = entry.expect("an entry").path();
        if copied.extension().is_some_and(|end| end == "seg") {
            let own = place
                .data()
                .join("7-0")
                .join(copied.file_name().expect("a name"));
            let (copied, own) = (fs::read(copied), fs::read(own).expect("there"));
            let copied = copied.expect("readable");
            assert!(copied == own[..copied.len()], "not verbatim");
            segments += 1;
        }
    }
    assert!(segments > 2, "{segments} segments");
}

/// The backup reports records that were trimmed before it could copy them. The run that finds the
/// gap also signals it in its exit code. Records copied earlier are kept.
#[test]
fn a_gap_is_named() {
    let place = Place::new();
    let more = "retention = \"fifo\"\nretention_bytes = 8388608\n";
    let node = Node::start(&place.init(more), &place.address());
    append(&node.address, &lines(0..7));
    let backup = place.directory.path().join("backup");
    let run = ["backup", "--node", &node.address, "--to", path(&backup)];
    prints(&run, 0);
    let long: Vec<String> = (0..2500).map(|n| format!("{n:04000}")).collect();
    wait_until("the log is trimmed", || {
        append(&node.address, &long);
        node.status()["shards"][0]["log_start"] != 0
    });
    let said = prints(&run, 1);
    assert!(said.contains("log 7-0: offsets 7 to "), "{said}");
    assert!(said.contains("are missing"), "{said}");
    assert!(backup.join("7-0.offsets-0-7/checkpoint").is_file());
    let said = prints(&run, 0);
    assert!(said.contains("are missing"), "{said}");
    let said = prints(&["backup", "--verify", path(&backup)], 0);
    assert!(said.contains("are missing"), "{said}");
    let kept = backup.join(format!("7-0.offsets-0-7/{:020}.seg", 0));
    flip(&kept, 2 * 4096 + 300);
    let said = prints(&["backup", "--verify", path(&backup)], 1);
    assert!(said.contains(path(&kept)), "{said}");

    let restored = Place::new();
    let config = restored.config_for_restore();
    let restore = [
        "restore",
        "--from",
        path(&backup),
        "--config",
        path(&config),
    ];
    prints(&restore, 0);
    let node = Node::start(&config, &restored.address());
    let read = prints(&["read", "--node", &node.address], 0);
    assert!(read.contains(&long[long.len() - 1]) && read.contains("the log begins at"));
}

/// Directories that are not a backup's, other clusters and blank places are refused or named.
#[test]
fn wrong_places_are_refused() {
    let place = Place::new();
    let config = place.init("");
    let node = Node::start(&config, &place.address());
    let data = place.data();
    let said = prints(&["backup", "--node", &node.address, "--to", path(&data)], 1);
    assert!(said.contains("is not a backup"), "{said}");
    let said = prints(&["backup", "--verify", path(&data)], 1);
    assert!(said.contains("is not a backup"), "{said}");
    let to_file = ["backup", "--node", &node.address, "--to", path(&config)];
    let said = prints(&to_file, 1);
    assert!(said.contains("is not a directory; fix: "), "{said}");
    let backup = place.directory.path().join("backup");
    let nobody = format!("127.0.0.1:{}", ports::reserve(1));
    let said = prints(&["backup", "--node", &nobody, "--to", path(&backup)], 1);
    assert!(said.contains("no node answered"), "{said}");
    // A node that is down beside one that answers costs nothing.
    let both = ["backup", "--node", &nobody, "--node", &node.address];
    prints(&[&both[..], &["--to", path(&backup)]].concat(), 0);
    let other = Place::new();
    let config = other.config_for_restore();
    let restore = [
        "restore",
        "--from",
        path(&backup),
        "--config",
        path(&config),
    ];
    let said = prints(&[&restore[..], &["--cluster-id", "8"]].concat(), 2);
    assert!(said.contains("cluster.id"), "{said}");
    assert!(!other.data().exists());
}

/// `loadgen verify` proves the acknowledged records of a run from a backup.
#[test]
fn the_load_generator_verifies_a_backup() {
    let place = Place::new();
    let node = Node::start(&place.init(""), &place.address());
    let backup = place.directory.path().join("backup");
    let ledger = place.directory.path().join("ledger");
    let mut run = crate::support::loadgen::loadgen();
    run.args(["run", "--warmup", "0", "--seconds", "2", "--rate", "2000"]);
    run.args([
        "--batch-records",
        "10",
        "--nodes",
        &node.address,
        "--ledger",
    ]);
    let output = finish({
        run.arg(&ledger);
        run
    });
    assert!(output.status.success(), "{}", text(&output.stderr));
    prints(
        &["backup", "--node", &node.address, "--to", path(&backup)],
        0,
    );
    let mut verify = crate::support::loadgen::loadgen();
    verify.args(["verify", "--data", path(&backup), "--ledger", path(&ledger)]);
    let output = finish(verify);
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(
        output.status.success() && said.contains("missing 0"),
        "{said}"
    );
}

/// Another machine with a hand-written configuration. `init` has no way to begin with a backup.
fn new_machine(shards: u16) -> Cluster {
    Cluster::by_hand(1).shards(shards).pool(support::SMALL_POOL)
}

/// Runs `restore` into a new directory. A refusal must leave nothing there.
fn restore(single: &Cluster, backup: &Path, more: &[&str], code: i32) -> String {
    let config = single.config(1);
    let words = ["restore", "--from", path(backup), "--config", path(&config)];
    let said = prints(&[&words[..], more].concat(), code);
    assert_eq!(single.data(1).exists(), code == 0, "{said}");
    said
}

#[test]
fn a_backup_that_lost_a_log_or_its_end_is_refused() {
    let old = Cluster::new(1).shards(2).started();
    let (backup, earlier) = (old.file("backup"), old.file("earlier"));
    let run = ["backup", "--node", &old.address(1), "--to", path(&backup)];
    let verify = ["backup", "--verify", path(&backup)];
    old.append(0..10);
    prints(&run, 0);
    copies::link_all(&backup, &earlier);
    old.append(10..20);
    prints(&run, 0);
    assert!(prints(&verify, 0).contains("the last complete run began at 20"));

    let mut new = new_machine(2);
    let is_refused = |words: &str| {
        for said in [prints(&verify, 1), restore(&new, &backup, &[], 1)] {
            assert!(said.contains(words) && said.contains("fix: "), "{said}");
        }
    };
    fs::remove_dir_all(backup.join("7-1")).unwrap();
    copies::link_all(&earlier.join("7-1"), &backup.join("7-1"));
    is_refused("log 7-1: it ends at offset 10, but the last complete run copied offsets 0 to 20");
    assert!(prints(&run, 0).contains("it is copied again"));
    prints(&verify, 0);
    fs::remove_dir_all(backup.join("7-1")).unwrap();
    is_refused("log 7-1: it is missing or empty");

    restore(&new, &backup, &["--incomplete"], 0);
    new.start_all();
    assert_appended(&support::append(&new.address(1), 1, "again\n", &[]));
    assert_eq!([0, 1].map(|shard| new.read(1, shard).len()), [20, 1]);
}

#[test]
fn a_backup_whose_only_run_was_interrupted_is_refused() {
    let old = Cluster::new(1).started();
    old.append(0..500);
    let backup = old.file("backup");
    let mut slow = old.command("backup --bytes-per-s 1");
    support::die_with_us(&mut slow);
    let mut child = slow.arg("--to").arg(&backup).spawn().unwrap();
    let segment = backup.join(format!("7-0/{:020}.seg", 0));
    wait_until("the first blocks", || segment.exists());
    child.kill().unwrap();
    child.wait().unwrap();
    let said = prints(&["backup", "--verify", path(&backup)], 1);
    assert!(said.contains("every run was interrupted"), "{said}");
    restore(&new_machine(1), &backup, &[], 1);
}

/// The logs of both formats are alike, so only `backup.toml` is set back.
#[test]
fn a_backup_of_format_1_is_checked_restored_and_continued() {
    let old = Cluster::by_hand(1).shards(2).started();
    old.append(0..10);
    let backup = old.file("backup");
    let run = ["backup", "--node", &old.address(1), "--to", path(&backup)];
    let verify = ["backup", "--verify", path(&backup)];
    prints(&run, 0);
    let format_1 = "format = 1\ncluster = 7\nshards = 2\n";
    fs::write(backup.join("backup.toml"), format_1).unwrap();
    assert!(prints(&verify, 0).contains("a release before 0.2 wrote this backup"));
    let new = new_machine(2);
    restore(&new, &backup, &[], 0);
    new.started().assert_holds(0..10);
    fs::remove_dir_all(backup.join("7-1")).unwrap();
    assert!(prints(&verify, 1).contains("log 7-1: it is missing"));
    prints(&run, 0);
    assert!(prints(&verify, 0).contains("the last complete run"));
}

#[test]
fn a_run_notices_a_missing_file_of_the_backup() {
    let old = Cluster::of_star(7, 1, 1).started();
    old.append(0..3000);
    let backup = old.file("backup");
    let run = ["backup", "--node", &old.address(1), "--to", path(&backup)];
    prints(&run, 0);
    let second = old.segments(1, "7-0").into_keys().nth(1).unwrap();
    fs::remove_file(backup.join("7-0").join(&second)).unwrap();
    let said = prints(&run, 1);
    assert!(said.contains(&second), "{said}");
    assert!(said.contains("the file is missing"), "{said}");
}

/// The cluster goes back to an older backup. Only shard 0 differs from the newer one.
#[test]
fn a_restored_cluster_adds_nothing_to_the_backup_of_its_lost_history() {
    let mut single = Cluster::new(1).shards(2).started();
    let (older, newer, node) = (
        single.file("older"),
        single.file("newer"),
        single.address(1),
    );
    single.append(0..10);
    prints(&["backup", "--node", &node, "--to", path(&older)], 0);
    for line in lines(0..5) {
        append(&node, &[line]);
    }
    let run = ["backup", "--node", &node, "--to", path(&newer)];
    prints(&run, 0);
    single.stop_all();
    single.erase(1);
    restore(&single, &older, &["--new-cluster"], 0);
    single.start_all();
    for shard in 0..2 {
        assert_appended(&support::append(&node, shard, "new\n", &[]));
    }
    let before = copies::files(&newer);
    assert!(prints(&run, 1).contains("differs from the backup"));
    copies::assert_unchanged(&newer, &before);
}

#[test]
fn a_log_without_its_oldest_file_blocks_no_other() {
    let old = Cluster::new(1).shards(2).started();
    old.append(0..5000);
    old.create("empty", 1);
    let backup = old.file("backup");
    let run = ["backup", "--node", &old.address(1), "--to", path(&backup)];
    let said = prints(&run, 0);
    assert!(
        said.contains("shard 0 of stream empty, log 7-3: offsets 0 to 0,"),
        "{said}"
    );
    fs::remove_file(backup.join(format!("7-0/{:020}.seg", 0))).unwrap();
    old.append(5000..5010);
    assert!(prints(&run, 1).contains("log 7-0 is not copied"));
    let (machine, from) = (
        support::machine::Machine::new(),
        format!("--from-backup {}", path(&backup)),
    );
    support::fails(machine.init(&from), &["--incomplete"]);
    support::succeeds(machine.init(&format!("{from} --incomplete")));
    let mut new = new_machine(2);
    assert!(restore(&new, &backup, &[], 1).contains("--incomplete"));
    let said = restore(&new, &backup, &["--incomplete"], 0);
    new.start_all();
    new.wait_until_equal();
    assert_eq!(new.read(1, 1).len(), 5010);
    let start = 5000 - new.read(1, 0).len();
    assert!(
        start < 5000 && said.contains(&format!("offsets 0 to {start} (exclusive) are lost")),
        "{said}"
    );
}

#[test]
fn dump_prints_the_records_after_damage_in_a_salvaged_folder() {
    let mut single = Cluster::new(1).started();
    (0..6).for_each(|it| append(&single.address(1), &lines(it..it + 1)));
    single.stop_all();
    let segment = single.data(1).join(format!("7-0/{:020}.seg", 0));
    let bytes = fs::read(&segment).unwrap();
    let place = |record: &[u8]| bytes.windows(8).position(|it| it == record).unwrap() as u64;
    // A record, the header of a later block, and the header of the last one.
    flip(&segment, place(b"record 1"));
    flip(&segment, place(b"record 3") / 4096 * 4096);
    flip(&segment, place(b"record 5") / 4096 * 4096);
    support::succeeds(single.command_on(1, "salvage --log 7-0 --yes"));
    let said = prints(&["dump", path(&single.data(1).join("salvaged/7-0-1"))], 1);
    let printed = (0..6).filter(|it| said.contains(&format!("record {it}")));
    assert_eq!(Vec::from_iter(printed), [0, 2, 4]);
    for loss in [
        "offsets 1 to 2 (exclusive)",
        "offsets 3 to 4 (exclusive)",
        "any offsets from 5 on",
    ] {
        assert!(
            said.contains(&format!("log 7-0: {loss} are lost")),
            "{said}"
        );
    }
}

#[test]
fn the_default_pace_stays_ahead_of_any_appends() {
    let second = Duration::from_secs(1);
    for logs in [1, 12, 1024] {
        for appended_to_each in [1 << 10, 6 << 20, 1 << 30] {
            assert!(logs * least_time(appended_to_each, second, logs, None) <= second / 2);
        }
    }
    // A quiet cluster keeps the default of 64 MiB/s, and the flag is a strict limit.
    assert_eq!(least_time(64 << 20, 3600 * second, 12, None), second);
    assert_eq!(least_time(8 << 20, second, 12, Some(4 << 20)), 2 * second);
}

#[test]
fn a_removal_counts_from_the_first_run_that_saw_it() {
    let (mut removals, log) = (Removals::default(), LogId::default());
    let start = |block| Start {
        block,
        offset: block,
    };
    // The time, the start at the leader and the lowest one, and where a backup that keeps removed
    // records for 100 s may begin.
    for (now_s, leader, lowest, place) in [
        (1000, 5, 5, 0),
        (1099, 7, 7, 0),
        (1100, 7, 7, 5),
        // A clock that is behind once makes nothing older.
        (10, 8, 8, 0),
        (1101, 8, 8, 5),
        // A secondary still has block 6.
        (1199, 9, 6, 6),
        (1200, 9, 9, 8),
    ] {
        let starts = Starts {
            leader: start(leader),
            lowest: start(lowest),
        };
        assert_eq!(
            removals.note(log, starts, now_s, Some(100)),
            start(place),
            "at {now_s}"
        );
    }
    assert_eq!(removals.offsets_after(log, 1150), 8..9);
}
