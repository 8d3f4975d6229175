//! Real nodes pack their sealed segments, and prepare files only for logs with records.

use crate::mount::Mount;
use crate::support::loadgen::loadgen as load_generator;
use crate::support::{
    Cluster, assert_appended, copies, fails, feed, finish, prints, read, succeeds, text, wait_until,
};
use lab::disk::tamper::{Change, tamper};
use millrace::blocking::Producer;
use millrace::wire::segment;
use millrace::{NewRecord, ProducerConfig};
use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const SEGMENT: u64 = 1 << 20;
/// A segment then holds 240 awaited records.
pub const SMALL: &str = "log = { segment_bytes = 1048576, max_block_bytes = 65536 }\n\
                         link = { max_batch_bytes = 60000 }";

fn set(nodes: usize) -> Cluster {
    Cluster::new(nodes).shards(1).with(SMALL)
}

/// Appends records of 100 bytes, each after the answer to the last one.
pub fn append_awaited(cluster: &Cluster, offsets: Range<usize>) {
    let producer = Producer::connect(cluster.addresses(), &ProducerConfig::new()).unwrap();
    for at in offsets {
        producer
            .send(NewRecord::new(format!("{at:.<100}")))
            .unwrap()
            .wait()
            .unwrap();
    }
}

#[track_caller]
pub fn assert_holds(cluster: &Cluster, end: usize) {
    let lines: String = (0..end).map(|at| format!("{at:.<100}\n")).collect();
    for node in cluster.running() {
        assert!(
            read(&cluster.address(node), 0, end) == lines.as_bytes(),
            "node {node} has other records"
        );
    }
}

/// The sealed segments of shard 0 in a data directory or a backup, the oldest first.
fn sealed(folder: &Path) -> Vec<PathBuf> {
    let log = folder.join("7-0");
    let mut bases = loadgen::verify::walk::segment_bases(&log).unwrap();
    bases.pop();
    bases
        .into_iter()
        .map(|base| log.join(segment::file_name(base)))
        .collect()
}

fn contents(folder: &Path) -> Vec<Vec<u8>> {
    sealed(folder)
        .iter()
        .filter_map(|path| fs::read(path).ok())
        .collect()
}

pub fn packed_files(folder: &Path) -> usize {
    contents(folder)
        .iter()
        .filter(|it| segment::read_packed(it).is_some())
        .count()
}

#[track_caller]
pub fn wait_until_packed(cluster: &Cluster) {
    cluster.wait_until_equal();
    for data in cluster.running().into_iter().map(|node| cluster.data(node)) {
        wait_until("all is packed", || {
            packed_files(&data) == sealed(&data).len().max(1)
        });
    }
}

/// What `du` reports.
fn space(path: &Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten();
    fs::metadata(path).map_or(0, |it| it.blocks() * 512)
        + below.map(|it| space(&it.path())).sum::<u64>()
}

/// Takes all free space of a file system. Returns the file that holds it.
fn fill(mount: &Mount) -> PathBuf {
    let path = mount.directory.join("filler");
    assert!(fs::write(&path, vec![1; 64 << 20]).is_err());
    path
}

fn mounted(cluster: &Cluster, node: usize) -> Mount {
    let mount = Mount::ext4(48 << 20);
    fs::create_dir(mount.directory.join("data")).unwrap();
    std::os::unix::fs::symlink(mount.directory.join("data"), cluster.data(node)).unwrap();
    mount
}

#[test]
fn replicas_and_their_backup_have_the_same_small_files() {
    let mut cluster = set(3).started();
    append_awaited(&cluster, 0..600);
    cluster.back_up();
    cluster.stop(2);
    copies::link_all(&cluster.data(2).join("7-0"), &cluster.file("linked"));
    let linked = copies::files(&cluster.file("linked"));
    cluster.start_node(2);
    append_awaited(&cluster, 600..1300);
    wait_until_packed(&cluster);
    cluster.back_up();
    copies::assert_unchanged(&cluster.file("linked"), &linked);
    let (files, backup) = (contents(&cluster.data(1)), cluster.file("backup"));
    assert!(files.len() == 5 && files.iter().all(|it| it.len() < 100_000));
    for folder in [cluster.data(2), cluster.data(3), backup.clone()] {
        assert!(contents(&folder) == files, "{folder:?} differs");
    }
    for words in ["status", "stream list"] {
        let said = succeeds(cluster.command(words));
        let line = said.lines().find(|it| it.starts_with("default ")).unwrap();
        let kib: u64 = line
            .split_once(" KiB")
            .unwrap()
            .0
            .rsplit(' ')
            .next()
            .unwrap()
            .parse()
            .unwrap();
        assert!((800..1000).contains(&kib), "{said}");
    }
    cluster.restore();
    wait_until_packed(&cluster);
    assert_holds(&cluster, 1300);

    let verify = ["backup", "--verify", backup.to_str().unwrap()];
    assert!(prints(&verify, 0).contains("offsets 0 to 1300, sound"));
    fs::write(&sealed(&backup)[1], &files[1][..50_000]).unwrap();
    assert!(prints(&verify, 1).contains("cut short"));
    fails(
        cluster.command(&format!("backup --to {}", backup.display())),
        &["is damaged"],
    );
}

#[test]
fn any_damage_ends_in_identical_packed_files() {
    fn flip_back(file: &mut [u8], distance: usize) {
        file[file.len() - distance] ^= 1;
    }
    let damages: [fn(&mut Vec<u8>); 8] = [
        |header| header[46] ^= 1,
        |block_header| block_header[4096 + 21] ^= 1,
        |batch| batch[4096 + 200] ^= 1,
        |fill| flip_back(fill, 32 + 4 * 12 + 1),
        |table| flip_back(table, 40),
        |trailer| flip_back(trailer, 20),
        |sector| sector[40_960..45_056].fill(0xFF),
        |cut| cut.truncate(50_001),
    ];
    let mut cluster = set(3).started();
    append_awaited(&cluster, 0..2000);
    wait_until_packed(&cluster);
    let sound = contents(&cluster.data(3));
    for (node, runs) in [(1, true), (2, false)] {
        if !runs {
            cluster.stop(node);
        }
        for ((path, mut file), damage) in sealed(&cluster.data(node))
            .iter()
            .zip(sound.clone())
            .zip(damages)
        {
            damage(&mut file);
            fs::write(path, file).unwrap();
        }
        if !runs {
            cluster.start_node(node);
            cluster.wait_until_equal();
        }
        let mut scrub = cluster.operator();
        scrub.args(["scrub", "--now", "--node", &cluster.address(node)]);
        succeeds(scrub);
        wait_until("the files are as before", || {
            contents(&cluster.data(node)) == sound
        });
    }
    assert_holds(&cluster, 2000);
}

#[test]
fn a_single_node_heals_a_cut_that_spares_the_blocks() {
    let mut cluster = set(1).started();
    append_awaited(&cluster, 0..600);
    wait_until_packed(&cluster);
    cluster.stop(1);
    let sound = contents(&cluster.data(1));
    fs::write(
        &sealed(&cluster.data(1))[0],
        &sound[0][..sound[0].len() - 1],
    )
    .unwrap();
    cluster.start_node(1);
    wait_until("the file is as before", || {
        contents(&cluster.data(1)) == sound
    });
    assert_holds(&cluster, 600);
}

#[test]
fn salvage_cuts_a_log_within_a_packed_segment() {
    let mut cluster = set(1).started();
    append_awaited(&cluster, 0..800);
    wait_until_packed(&cluster);
    cluster.stop(1);
    let path = &sealed(&cluster.data(1))[1];
    let mut file = fs::read(path).unwrap();
    let at = file.windows(6).position(|it| it == b"300...").unwrap();
    file[at] ^= 1;
    fs::write(path, file).unwrap();
    succeeds(cluster.command_on(1, "salvage --log 7-0 --yes"));
    cluster.start_node(1);
    append_awaited(&cluster, 300..800);
    wait_until_packed(&cluster);
    assert_holds(&cluster, 800);
}

#[test]
fn a_limit_holds_ten_times_the_records_also_under_a_new_leader() {
    let mut cluster = set(3)
        .with("log = { retention = 'fifo', retention_bytes = 2097152 }")
        .started();
    append_awaited(&cluster, 0..3500);
    cluster.kill(1);
    append_awaited(&cluster, 3500..4000);
    wait_until_packed(&cluster);
    let status = cluster.status(cluster.leader(0));
    let start = status["shards"][0]["log_start_offset"].as_u64().unwrap();
    assert!((1..1600).contains(&start), "the log starts at {start}");
    assert!(status["counters"]["segments_provided_reused"].as_u64() > Some(8));
}

#[test]
fn segments_are_packed_while_any_node_has_the_setting() {
    let mut cluster = Cluster::by_hand(3).shards(1).with(SMALL);
    cluster.set("log.pack = false");
    cluster.start_all();
    append_awaited(&cluster, 0..1300);
    cluster.back_up();
    assert_eq!(
        packed_files(&cluster.data(1)) + packed_files(&cluster.file("backup")),
        0
    );
    for node in [1, 2] {
        cluster.stop(node);
        cluster.unset_node(node, "log.pack");
        cluster.start_node(node);
        cluster.wait_until_equal();
    }
    cluster.wait_until_status_says("log.pack = false");
    wait_until("the old segments are packed", || {
        [1, 3].map(|node| packed_files(&cluster.data(node))) == [5, 5]
    });
    cluster.back_up();
    assert_eq!(packed_files(&cluster.file("backup")), 5);
    // Node 3 stops packing with the last of the others.
    for node in [1, 2] {
        cluster.stop(node);
        cluster.set_node(node, "log.pack = false");
        cluster.start_node(node);
        cluster.wait_until_equal();
    }
    append_awaited(&cluster, 1300..2600);
    assert_holds(&cluster, 2600);
    assert_eq!(packed_files(&cluster.data(3)), 5);
}

#[test]
fn a_log_takes_three_files_once_it_is_busy() {
    let cluster = Cluster::new(1)
        .shards(12)
        .with("log.segment_bytes = 16777216")
        .started();
    succeeds(cluster.command("stream create orders --shards 1"));
    cluster.wait_until_equal();
    assert!(space(&cluster.data(1)) < 4 << 20);
    assert_appended(&feed(cluster.command("append --stream orders"), "one\n"));
    assert!(space(&cluster.data(1)) < 4 << 20);
    cluster.fill_mib("orders", 2);
    wait_until("it has three files", || {
        cluster.status(1)["counters"]["segments_ready"] == 1
    });
    assert_eq!(space(&cluster.data(1)) / (16 << 20), 3);
}

#[test]
fn a_nearly_full_disk_takes_many_times_its_room_and_survives_kills() {
    let unstarted = Cluster::by_hand(1).shards(1).with(SMALL);
    let mount = mounted(&unstarted, 1);
    let mut cluster = unstarted.started();
    cluster.wait_until_equal();
    let filler = fs::File::options().write(true).open(fill(&mount)).unwrap();
    // Without a byte to spare, a log that has no record yet still opens its epoch.
    cluster.kill(1);
    cluster.start_node(1);
    cluster.wait_until_equal();
    filler
        .set_len(filler.metadata().unwrap().len() - (4 << 20) - 5 * SEGMENT)
        .unwrap();
    filler.sync_all().unwrap();
    for round in 0..12 {
        append_awaited(&cluster, round * 250..(round + 1) * 250);
        cluster.kill(1);
        cluster.start_node(1);
    }
    wait_until_packed(&cluster);
    assert_holds(&cluster, 3000);
    assert!(!text(&finish(cluster.command("status")).stdout).contains("full"));
}

#[test]
fn the_verifier_reads_packed_segments_and_notices_a_change_in_one() {
    let mut cluster = set(3).with("log.max_block_records = 1").started();
    let ledger = cluster.file("ledger");
    let mut run = load_generator();
    run.args("run --batch-records 1 --warmup 0 --seconds 3 --rate 500".split(' '));
    run.arg("--ledger");
    run.arg(&ledger).args(["--nodes", &cluster.address(1)]);
    succeeds(run);
    wait_until_packed(&cluster);
    cluster.stop_all();
    let verifies = || {
        let mut verify = load_generator();
        verify
            .args(["verify", "--data"])
            .arg(cluster.data(1))
            .arg("--ledger")
            .arg(&ledger);
        finish(verify).status.success()
    };
    assert!(verifies());
    tamper(&cluster.data(1), Change::Flip, Some(0)).unwrap();
    assert!(!verifies());
}
