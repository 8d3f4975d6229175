//! Nodes whose small blocks share a journal: kills, stops, damage, copies and a full disk.
//!
//! `tests/sim/journal.rs` and the swarm have the races. These tests have the real files.

mod dense;
mod features;

use crate::mount::Mount;
use crate::support::copies::{assert_unchanged, files, link_all};
use crate::support::{Cluster, finish, succeeds, text, wait_until};
use millrace::NewRecord;
use millrace::blocking::Producer;
use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SHARDS: u16 = 12;

fn value(shard: u16, round: u64) -> String {
    format!("<{shard}:{round}>")
}

fn journals(data: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(data).unwrap().map(|it| it.unwrap().path());
    Vec::from_iter(paths.filter(|it| it.extension().is_some_and(|it| it == "journal")))
}

/// A cluster in which each shard has one record of each round.
struct Busy {
    cluster: Cluster,
    producer: Producer,
    rounds: u64,
}

impl Busy {
    fn of(nodes: usize) -> Cluster {
        // Whether this load crowds a core would depend on the machine's speed.
        let sizes = "log = { segment_bytes = 1048576, max_block_bytes = 65536, journal = 'on' }";
        Cluster::new(nodes).shards(SHARDS).with(sizes)
    }

    fn start(cluster: Cluster) -> Busy {
        let cluster = cluster.started();
        cluster.wait_until_led();
        Busy {
            producer: cluster.producer(),
            cluster,
            rounds: 0,
        }
    }

    fn append(&mut self, rounds: u64) {
        for round in self.rounds..self.rounds + rounds {
            let send = |shard| {
                let record = NewRecord::new(value(shard, round)).shard(shard);
                self.producer.send(record).unwrap()
            };
            let sent = Vec::from_iter((0..SHARDS).map(send));
            sent.into_iter().for_each(|it| _ = it.wait().unwrap());
        }
        self.rounds += rounds;
    }

    fn log(&self) -> String {
        format!("{}-0", self.cluster.id)
    }

    /// Whether the files of shard 0 on node 1 have its last record.
    fn is_written_back(&self) -> bool {
        let last = value(0, self.rounds - 1);
        // The raw bytes, because the usual reader of segments adds the journal's blocks.
        let entries = fs::read_dir(self.cluster.data(1).join(self.log())).unwrap();
        let mut files = entries.flat_map(|it| fs::read(it.unwrap().path()));
        files.any(|it| text(&it).contains(&last))
    }

    /// Appends until node 1 has acknowledged a record that only its journal has.
    fn crowd(&mut self) {
        wait_until("a record is only in the journal", || {
            self.append(5);
            self.cluster
                .wait("the last record", |it| it["durable_offset"] == self.rounds);
            !self.is_written_back()
        });
    }

    fn kill_with_full_journal(&mut self) {
        wait_until("a kill comes before the write-back", || {
            if !self.cluster.is_running(1) {
                self.cluster.start_all();
            }
            self.crowd();
            self.cluster.kill_all();
            !self.is_written_back()
        });
    }

    fn assert_holds_all(&self) {
        self.cluster.wait_until_equal();
        for (node, shard) in self
            .cluster
            .ids()
            .flat_map(|it| (0..SHARDS).map(move |s| (it, s)))
        {
            let read = self.cluster.read(node, shard);
            let values = read.iter().map(|it| text(&it.value));
            let sent = (0..self.rounds).map(|round| value(shard, round));
            assert!(values.eq(sent), "shard {shard} of node {node}");
        }
    }
}

#[test]
fn a_killed_node_loses_nothing_that_only_its_journal_has() {
    let mut busy = Busy::start(Busy::of(1).with("cores.count = 2"));
    busy.kill_with_full_journal();
    let (data, copy) = (busy.cluster.data(1), busy.cluster.file("copy"));
    link_all(&data, &copy);
    let before = files(&copy);

    let mut dump = busy.cluster.operator();
    dump.arg("dump").arg(data.join(busy.log()));
    assert_eq!(succeeds(dump).lines().count() as u64, busy.rounds);
    let checked = text(&finish(busy.cluster.command_on(1, "check")).stdout);
    assert!(checked.contains("data directory   ok"), "{checked}");
    assert!(!busy.is_written_back(), "those two commands only read");

    busy.cluster.set("cores.count = 1");
    busy.cluster.start_all();
    busy.assert_holds_all();
    assert_unchanged(&copy, &before);

    busy.cluster.stop_all();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&copy, &data).unwrap();
    let salvage = format!("salvage --log {}", busy.log());
    finish(busy.cluster.command_on(1, &salvage));
    assert!(busy.is_written_back() && journals(&data).is_empty());
    busy.cluster.start_all();
    busy.assert_holds_all();
}

#[test]
fn a_scrub_finds_the_blocks_in_the_journal_and_a_clean_stop_leaves_none_there() {
    let mut busy = Busy::start(Busy::of(1));
    busy.crowd();
    let mut scrub = busy.cluster.command("scrub --now");
    let scrub = std::thread::spawn(move || scrub.output().unwrap());
    while !scrub.is_finished() {
        busy.append(1);
    }
    let scrubbed = scrub.join().unwrap();
    assert!(scrubbed.status.success(), "{scrubbed:?}");
    busy.crowd();
    busy.cluster.stop_all();
    assert!(busy.is_written_back() && journals(&busy.cluster.data(1)).is_empty());
    busy.cluster.start_all();
    busy.assert_holds_all();
}

#[test]
fn a_copy_by_hard_links_of_a_running_node_soon_stops_changing() {
    let mut busy = Busy::start(Busy::of(1));
    busy.crowd();
    let (copy, made) = (busy.cluster.file("copy"), "now share a journal");
    link_all(&busy.cluster.data(1), &copy);
    std::thread::sleep(Duration::from_millis(millrace::limits::LINK_CHECK_MS));
    wait_until("the journal has a new file", || {
        busy.append(20);
        busy.cluster.log(1).matches(made).count() > 1
    });
    let before = files(&copy);
    busy.kill_with_full_journal();
    busy.cluster.start_all();
    busy.assert_holds_all();
    assert_unchanged(&copy, &before);
}

#[test]
fn a_journal_is_replayed_on_a_disk_without_a_free_byte() {
    let (disk, cluster) = (Mount::ext4(512 << 20), Busy::of(1));
    fs::create_dir(disk.directory.join("data")).unwrap();
    symlink(disk.directory.join("data"), cluster.data(1)).unwrap();
    let mut busy = Busy::start(cluster);
    busy.kill_with_full_journal();
    let mut ballast = fs::File::create(disk.directory.join("ballast")).unwrap();
    for len in [1 << 20, 1024] {
        let mut fill = || ballast.write_all(&vec![1; len]).and(ballast.sync_all());
        while fill().is_ok() {}
    }
    drop(ballast);
    busy.cluster.start_all();
    busy.assert_holds_all();
    busy.cluster.kill_all();
}

#[test]
fn the_other_nodes_supply_what_a_lost_journal_held() {
    let mut busy = Busy::start(Busy::of(3));
    busy.kill_with_full_journal();
    let lost = journals(&busy.cluster.data(1));
    lost.iter().for_each(|it| fs::remove_file(it).unwrap());
    busy.cluster.start_all();
    busy.cluster
        .wait_until_logged(1, "the journal is torn, damaged or missing");
    busy.append(1);
    busy.assert_holds_all();
}

#[test]
fn a_backup_has_the_records_that_only_the_journal_had() {
    let mut busy = Busy::start(Busy::of(1));
    busy.fill_dense_part();
    busy.crowd();
    busy.cluster.back_up();
    busy.cluster.restore();
    busy.assert_holds_all();
}

#[test]
fn a_recovery_keeps_what_only_the_journal_of_the_last_node_has() {
    let mut busy = Busy::start(Busy::of(3));
    busy.fill_dense_part();
    busy.kill_with_full_journal();
    [2, 3].into_iter().for_each(|node| busy.cluster.erase(node));
    busy.cluster.start_all();
    succeeds(busy.cluster.command("recover --yes"));
    busy.append(1);
    busy.assert_holds_all();
}

#[test]
fn a_single_node_goes_on_without_its_journal_only_at_the_operators_word() {
    let mut busy = Busy::start(Busy::of(1));
    busy.kill_with_full_journal();
    let (data, aside) = (busy.cluster.data(1), busy.cluster.file("aside"));
    let journal = journals(&data).remove(0);
    fs::rename(&journal, &aside).unwrap();
    let mut dump = busy.cluster.operator();
    dump.arg("dump").arg(data.join(busy.log()));
    let salvage = format!("salvage --log {}", busy.log());
    for command in [dump, busy.cluster.command_on(1, &salvage)] {
        let output = finish(command);
        let names_fix = text(&output.stderr).contains(&format!("{salvage} --yes"));
        assert!(!output.status.success() && names_fix, "{output:?}");
    }
    busy.cluster.start_all();
    busy.cluster
        .wait_until_logged(1, "the newest blocks are still in the file");
    busy.cluster.kill_all();

    fs::rename(&aside, &journal).unwrap();
    busy.cluster.start_all();
    busy.assert_holds_all();

    busy.kill_with_full_journal();
    journals(&data)
        .iter()
        .for_each(|it| fs::remove_file(it).unwrap());
    let given_up = finish(busy.cluster.command_on(1, &format!("{salvage} --yes")));
    assert!(text(&given_up.stderr).contains("given up"), "{given_up:?}");
    succeeds(busy.cluster.command_on(1, &salvage));
}
