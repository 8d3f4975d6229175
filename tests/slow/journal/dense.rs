//! Small blocks that leave the journal without their padding, for the dense part of their segment.

use super::{Busy, SHARDS};
use crate::mount::Mount;
use crate::support::copies::{assert_unchanged, blocks, files, link_all};
use crate::support::{Cluster, finish, succeeds, text, wait_until};
use std::fs;
use std::os::unix::fs::{FileExt, symlink};
use std::path::PathBuf;

/// No segment of this size ends during a test.
pub(super) const LONG_SEGMENTS: &str = "log.segment_bytes = 33554432";

impl Busy {
    /// The files of shard 0 on node 1 with this extension.
    pub(super) fn files(&self, extension: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.cluster.data(1).join(self.log())).unwrap();
        let paths = entries.map(|it| it.unwrap().path());
        Vec::from_iter(paths.filter(|it| it.extension().is_some_and(|it| it == extension)))
    }

    /// Appends until shard 0 on node 1 has a dense part with a finished step. Returns its file.
    pub(super) fn fill_dense_part(&mut self) -> PathBuf {
        let has_step = |it: &PathBuf| fs::read(it).is_ok_and(|it| steps(&it) > 0);
        let mut found = None;
        wait_until("a dense part", || {
            self.append(10);
            found = self.files("dense").into_iter().find(has_step);
            found.is_some()
        });
        found.unwrap()
    }

    fn dumped(&self) -> u64 {
        let mut dump = self.cluster.operator();
        dump.arg("dump").arg(self.cluster.data(1).join(self.log()));
        text(&finish(dump).stdout).lines().count() as u64
    }

    /// Also by the reader of `loadgen verify`.
    fn stop_and_assert_whole(&mut self) {
        self.assert_holds_all();
        self.cluster.stop_all();
        let segments = |node| self.cluster.segments(node, &self.log());
        for node in self.cluster.ids() {
            let count: usize = segments(node).values().map(|it| blocks(it).len()).sum();
            assert!(count as u64 > self.rounds, "node {node} has {count} blocks");
        }
    }
}

fn steps(file: &[u8]) -> usize {
    let pages = file.as_chunks::<4096>().0.iter();
    pages.filter(|it| it[4064..].starts_with(b"MRPK")).count()
}

/// Flips a bit of a value that only the dense part holds.
fn damage(dense: &PathBuf) {
    let padded = text(&fs::read(dense.with_extension("seg")).unwrap());
    let bytes = fs::read(dense).unwrap();
    let is_only_here = |it: &[u8]| it.starts_with(b"<0:") && !padded.contains(&text(it)[..5]);
    let at = bytes
        .windows(8)
        .position(|it| it.is_ascii() && is_only_here(it));
    let file = fs::File::options().write(true).open(dense).unwrap();
    file.write_all_at(b"=", at.expect("such a value") as u64)
        .unwrap();
}

#[test]
fn dense_parts_outlast_a_kill_and_a_stop_and_a_link_to_one_never_changes() {
    let mut busy = Busy::start(Busy::of(1).with(LONG_SEGMENTS));
    let dense = busy.fill_dense_part();
    busy.cluster.kill_all();
    assert_eq!(busy.dumped(), busy.rounds);
    busy.cluster.start_all();
    let before = steps(&fs::read(&dense).unwrap());
    wait_until("the dense part goes on growing", || {
        busy.append(10);
        steps(&fs::read(&dense).unwrap()) > before
    });
    busy.cluster.stop_all();
    assert_eq!(busy.dumped(), busy.rounds);

    let copy = busy.cluster.file("copy");
    link_all(&busy.cluster.data(1), &copy);
    let before = files(&copy);
    busy.cluster.start_all();
    busy.append(100);
    succeeds(busy.cluster.command("scrub --now"));
    busy.stop_and_assert_whole();
    assert_unchanged(&copy, &before);
}

#[test]
fn dense_parts_become_packed_segments_and_go_with_a_trim() {
    let mut busy = Busy::start(Busy::of(3));
    wait_until("a packed segment is the file of a dense part", || {
        // So slowly that a segment lasts for more than one generation.
        busy.append(10);
        std::thread::sleep(std::time::Duration::from_millis(150));
        let has_steps = |it: &PathBuf| fs::read(it).is_ok_and(|it| steps(&it) > 1);
        busy.files("seg").iter().any(has_steps)
    });
    succeeds(busy.cluster.command("scrub --now"));
    busy.stop_and_assert_whole();
    assert_eq!(busy.dumped(), busy.rounds);

    busy.cluster.start_all();
    let dense = busy.fill_dense_part();
    busy.cluster.stop_all();
    busy.cluster
        .set("log = { retention = 'fifo', retention_age_s = 1 }");
    busy.cluster.start_all();
    wait_until("the trim", || !dense.with_extension("seg").exists());
    wait_until("its dense part is gone", || !dense.exists());
}

#[test]
fn the_other_nodes_repair_a_dense_part_that_is_damaged_or_gone_under_load() {
    let mut busy = Busy::start(Busy::of(3).with(LONG_SEGMENTS));
    damage(&busy.fill_dense_part());
    let mut scrub = busy.cluster.command("scrub --now");
    let scrub = std::thread::spawn(move || scrub.output().unwrap());
    wait_until("the repair", || {
        busy.append(5);
        scrub.is_finished() && busy.cluster.log(1).contains("repaired")
    });
    busy.cluster.stop(1);
    let other = busy.cluster.data(1).join(format!("{}-1", busy.cluster.id));
    fs::remove_file(other.join("00000000000000000000.dense")).unwrap();
    busy.cluster.start_node(1);
    busy.append(1);
    busy.stop_and_assert_whole();
}

#[test]
fn a_bad_bit_in_the_only_dense_part_costs_one_record_and_salvage_keeps_the_rest() {
    let mut busy = Busy::start(Busy::of(1).with(LONG_SEGMENTS));
    let dense = busy.fill_dense_part();
    busy.cluster.stop_all();
    damage(&dense);
    assert_eq!(busy.dumped(), busy.rounds - 1);
    let salvage = format!("salvage --log {} --yes", busy.log());
    succeeds(busy.cluster.command_on(1, &salvage));
    let mut dump = busy.cluster.operator();
    let aside = format!("salvaged/{}-1", busy.log());
    dump.arg("dump").arg(busy.cluster.data(1).join(aside));
    let last = super::value(0, busy.rounds - 1);
    assert!(text(&finish(dump).stdout).contains(&last) && !dense.exists());
    busy.cluster.start_all();
    assert_eq!(busy.cluster.read(1, 0).len() as u64, busy.dumped());
    assert_eq!(busy.cluster.read(1, SHARDS - 1).len() as u64, busy.rounds);
}

#[test]
fn on_a_full_disk_blocks_go_into_the_space_of_their_segment() {
    let disk = Mount::ext4(2 << 30);
    let cluster: Cluster = Busy::of(1).with(LONG_SEGMENTS);
    fs::create_dir(disk.directory.join("data")).unwrap();
    symlink(disk.directory.join("data"), cluster.data(1)).unwrap();
    let mut busy = Busy::start(cluster);
    // So much makes a shard busy, and only then it has the space of its whole segment.
    busy.append(520);
    busy.fill_dense_part();
    let ballast = fs::File::create(disk.directory.join("ballast")).unwrap();
    let (mut end, flags) = (0, rustix::fs::FallocateFlags::empty());
    for len in [16 << 20, 4096] {
        while rustix::fs::fallocate(&ballast, flags, end, len).is_ok() {
            end += len;
        }
    }
    drop(ballast);
    busy.append(100);
    wait_until("the write-back", || busy.is_written_back());
    busy.cluster.kill_all();
    busy.cluster.start_all();
    busy.assert_holds_all();
    busy.cluster.kill_all();
}
