//! What has survived on a disk comes back. `tests/sim/disasters` draws the variants.

use crate::packing::{SMALL, append_awaited, assert_holds};
use crate::resize::rig::Rig;
use crate::support::streams::rest_of;
use crate::support::tables::{self, Table};
use crate::support::{Cluster, copies, fails, finish, millrace, succeeds, text, wait_until};
use lab::local::process::Process;
use millrace::ReaderConfig;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// Each record has a block of its own, and a file holds about 250.
fn filled(records: usize) -> Cluster {
    let cluster = Cluster::new(3).shards(1).with(SMALL).started();
    append_awaited(&cluster, 0..records);
    crate::crash_damage::trial::wait_until_all_vote(&cluster);
    cluster
}

fn segments(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    let log = cluster.data(node).join(format!("{}-0", cluster.id));
    copies::segments(&log)
        .into_keys()
        .map(|it| log.join(it))
        .collect()
}

fn end(cluster: &Cluster, node: usize) -> usize {
    cluster.logs(node)[0]["durable_offset"].as_u64().unwrap() as usize
}

fn lose_disks(cluster: &mut Cluster, nodes: [usize; 2]) {
    nodes.into_iter().for_each(|node| cluster.kill(node));
    for node in nodes {
        cluster.erase(node);
        cluster.start_node(node);
    }
}

#[test]
fn a_start_without_the_volumes_expels_no_disk() {
    let mut cluster = filled(50);
    let volumes = [2, 3].map(|node| (node, cluster.file(&format!("volume-{node}"))));
    for (node, volume) in &volumes {
        cluster.stop(*node);
        fs::rename(cluster.data(*node), volume).unwrap();
    }
    for node in [2, 3] {
        cluster.start_node(node);
        wait_until("it is refused", || {
            cluster.log(node).contains("NotReplaced")
        });
    }
    cluster.wait_until_status_says("if its volume is not mounted");
    for (node, _) in &volumes {
        cluster.stop(*node);
    }
    for (node, volume) in &volumes {
        fs::remove_dir_all(cluster.data(*node)).unwrap();
        fs::rename(volume, cluster.data(*node)).unwrap();
        cluster.start_node(*node);
    }
    append_awaited(&cluster, 50..60);
    cluster.wait_until_status_says("all is well");
    assert_holds(&cluster, 60);
}

#[test]
fn a_recovery_keeps_the_records_of_a_node_that_was_still_copying() {
    let mut rig = Rig::start(3, 1, "");
    rig.add(1);
    let cluster = &mut rig.cluster;
    cluster.stop(4);
    cluster.set_node(
        4,
        "link.catch_up_bytes_per_s = 1048576\nlink.initial_credit_bytes = 1048576",
    );
    cluster.start_node(4);
    cluster.stop(3);
    cluster.fill_mib("default", 24);
    let mut replace = cluster.command(&format!("node replace 3 {}", cluster.address(4)));
    let replace = Process::start(&mut replace).unwrap();
    wait_until("node 4 copies", || end(cluster, 4) > 0);
    drop(replace);
    lose_disks(cluster, [1, 2]);
    cluster.start_node(3);
    let copied = end(cluster, 4);
    assert_eq!(cluster.logs(4)[0]["roster"]["step"], "copying");
    succeeds(cluster.command("recover --yes"));
    wait_until("the move has ended with those records", || {
        cluster.roles(3) == ["idle"] && [1, 2, 4].iter().all(|it| end(cluster, *it) >= copied)
    });
}

/// Only node 1 is left, and these bits of one block are wrong there.
fn damage_last_copy(mut cluster: Cluster, is_in_newest: bool, byte: usize, bits: u8) -> Cluster {
    cluster.stop_all();
    let files = segments(&cluster, 1);
    let path = &files[if is_in_newest { files.len() - 1 } else { 0 }];
    let bytes = fs::read(path).unwrap();
    let mut headers = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"MRBK"));
    let at = headers.nth(20).unwrap() + byte;
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[bytes[at] ^ bits], at as u64).unwrap();
    [2, 3].into_iter().for_each(|node| cluster.erase(node));
    cluster.start_all();
    cluster
}

#[test]
fn a_bad_bit_in_the_last_copy_costs_one_record_and_moves_no_other() {
    for is_in_newest in [false, true] {
        let mut cluster = damage_last_copy(filled(600), is_in_newest, 260, 1);
        let said = succeeds(cluster.command("recover --yes"));
        append_awaited(&cluster, 600..601);
        cluster.wait_until_equal();
        cluster.stop_all();
        cluster.start_all();
        let mut reader = cluster.reader(ReaderConfig::all());
        let offsets = Vec::from_iter(rest_of(&mut reader).iter().map(|it| it.offset.0));
        let [lost] = Vec::from_iter((0..601).filter(|it| !offsets.contains(it)))[..] else {
            panic!("{offsets:?}");
        };
        let named = format!("has lost 1 record from offset {lost} on");
        assert!(said.contains(&named), "{said}");
        assert!(said.contains("damage is known") || !is_in_newest, "{said}");
        assert!(!cluster.data(1).join("salvaged").exists());
        succeeds(cluster.command("scrub --now"));
        succeeds(cluster.command("diverge show"));
    }
}

#[test]
fn a_star_goes_on_after_its_primary_has_given_up_a_record() {
    let primary = Cluster::of_star(1, 3, 1).founded();
    append_awaited(&primary, 0..100);
    crate::crash_damage::trial::wait_until_all_vote(&primary);
    let mut earlier = primary.secondary(2, 1).started();
    primary.apply(&[&earlier]);
    // It would repair the block.
    earlier.stop_all();
    let primary = damage_last_copy(primary, true, 260, 1);
    let said = succeeds(primary.command("recover --yes --despite-secondaries"));
    assert!(said.contains("has lost 1 record"), "{said}");
    earlier.start_all();
    append_awaited(&primary, 100..101);
    let later = primary.secondary(3, 1).started();
    primary.apply(&[&earlier, &later]);
    primary.switch_to(&earlier);
    append_awaited(&earlier, 101..102);
    primary.wait_level_with(&earlier);
    later.wait_level_with(&earlier);
    assert_holds(&earlier, 102);
    assert_eq!([primary, later].map(|it| it.read(1, 0).len()), [101; 2]);
}

#[test]
fn a_bad_bit_in_a_header_of_the_last_copy_costs_nothing() {
    let cluster = damage_last_copy(filled(600), true, 45, 1);
    succeeds(cluster.command("recover --yes"));
    cluster.wait_until_status_says("all is well");
    assert_holds(&cluster, 600);
}

/// Flips bits where a log of node 1 has these bytes for the last time.
fn flip_in_last(cluster: &Cluster, log: u64, wanted: &[u8], bits: u8) {
    let folder = cluster.data(1).join(format!("7-{log}"));
    let names = copies::segments(&folder).into_keys().rev();
    let found = names.map(|it| folder.join(it)).find_map(|path| {
        let bytes = fs::read(&path).unwrap();
        Some((
            bytes.windows(wanted.len()).rposition(|it| it == wanted)?,
            path,
        ))
    });
    let (at, path) = found.unwrap();
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[wanted[0] ^ bits], at as u64).unwrap();
}

/// Also returns the number of the table's log.
fn with_cleaned_table() -> (Cluster, Table, u64) {
    let mut cluster = tables::small(Cluster::new(3)).pool(5).started();
    let mut table = Table::create(&cluster, "prices");
    table.write(&cluster, 0..1_000);
    table.write_until_cleaned(&cluster, 0..10, 1);
    tables::stop_cleaning(&mut cluster);
    let log = table.log(&cluster).unwrap()["shard"].as_u64().unwrap();
    (cluster, table, log)
}

#[test]
fn a_recovery_that_costs_a_snapshot_fails_and_says_so() {
    let (mut cluster, table, log) = with_cleaned_table();
    crate::crash_damage::trial::wait_until_all_vote(&cluster);
    cluster.stop_all();
    flip_in_last(&cluster, log, b"MRPC", 3);
    [2, 3].into_iter().for_each(|node| cluster.erase(node));
    cluster.start_all();
    fails(cluster.command("recover --yes"), &["lacks the keys before"]);
    let mut reader = cluster.reader(ReaderConfig::new(0).stream(&table.stream));
    assert!(reader.next_record().is_err());
}

#[test]
fn a_bad_bit_in_the_list_of_streams_or_in_a_snapshot_costs_no_stream_and_no_key() {
    let (mut cluster, table, log) = with_cleaned_table();
    let streams = ["earlier", "newest"].map(|name| cluster.create(name, 1));
    streams.iter().for_each(|it| cluster.fill(it, 0..3));
    crate::crash_damage::trial::wait_until_all_vote(&cluster);
    cluster.stop_all();
    flip_in_last(&cluster, 1, b"newest", 1);
    flip_in_last(&cluster, log, b"MRPC", 1);
    flip_in_last(&cluster, log, b"MRMF", 1);
    [2, 3].into_iter().for_each(|node| cluster.erase(node));
    cluster.start_all();
    assert!(succeeds(cluster.command("recover --yes")).contains("has lost 2 records"));
    for name in ["earlier", "newest"] {
        let read = succeeds(cluster.command(&format!("read --stream {name}")));
        assert_eq!(read.lines().count(), 3, "{name}");
    }
    table.assert_read(&cluster);
    cluster.create("next", 1);
}

#[test]
fn the_records_behind_a_lost_header_in_the_last_copy_go_to_salvaged() {
    for is_in_newest in [false, true] {
        let cluster = damage_last_copy(filled(600), is_in_newest, 200, 0xFF);
        succeeds(cluster.command("recover --yes"));
        let kept = end(&cluster, 1);
        append_awaited(&cluster, kept..kept + 1);
        cluster.wait_until_status_says(&format!("offsets {kept} up to 600 have left"));
        let mut folders = fs::read_dir(cluster.data(1).join("salvaged")).unwrap();
        let folder = folders.next().unwrap().unwrap().path();
        let dumped = |flags: &[&str]| {
            let mut dump = millrace();
            dump.arg("dump").arg(&folder).args(flags);
            text(&finish(dump).stdout).lines().count()
        };
        assert_eq!(kept + dumped(&[]), 599);
        assert_eq!(dumped(&["--from", "590", "--before", "595"]), 5);
        cluster.wait_until_equal();
        assert_holds(&cluster, kept + 1);
    }
}

#[test]
fn missing_and_short_files_come_back_from_the_other_nodes() {
    let mut cluster = filled(1100);
    cluster.stop_all();
    fs::remove_file(&segments(&cluster, 1)[0]).unwrap();
    fs::remove_file(&segments(&cluster, 2)[1]).unwrap();
    let short = fs::File::options()
        .write(true)
        .open(&segments(&cluster, 3)[2]);
    short.unwrap().set_len(10_000).unwrap();
    cluster.start_all();
    cluster.wait("the repairs", |log| {
        log["counters"]["blocks_repaired"].as_u64() > Some(0)
            && log["damage"]["faulty"][0].is_null()
    });
    cluster.wait_until_status_says("all is well");
    assert_holds(&cluster, 1100);
}

#[test]
fn a_node_from_a_snapshot_catches_up_before_it_votes() {
    let mut cluster = filled(10);
    let node = if cluster.leader(0) == 3 { 2 } else { 3 };
    cluster.stop(node);
    let mut copy = std::process::Command::new("cp");
    copy.arg("-a")
        .arg(cluster.data(node))
        .arg(cluster.file("snapshot"));
    succeeds(copy);
    cluster.start_node(node);
    append_awaited(&cluster, 10..60);
    cluster.wait_until_equal();
    cluster.stop(node);
    fs::remove_dir_all(cluster.data(node)).unwrap();
    fs::rename(cluster.file("snapshot"), cluster.data(node)).unwrap();
    cluster.start_node(node);
    wait_until("it gives up its vote", || {
        cluster.log(node).contains("as in an old copy")
    });
    crate::crash_damage::trial::wait_until_all_vote(&cluster);
    assert_holds(&cluster, 60);
}

#[test]
fn a_file_that_is_removed_under_a_running_node_closes_no_log() {
    let mut cluster = filled(300);
    crate::packing::wait_until_packed(&cluster);
    // The newest file comes back when it is packed. The other one is trimmed below.
    segments(&cluster, 1)
        .iter()
        .for_each(|it| fs::remove_file(it).unwrap());
    append_awaited(&cluster, 300..600);
    wait_until("the packed copy is there", || {
        crate::packing::packed_files(&cluster.data(1)) == 1
    });
    succeeds(
        cluster.command("stream set default --retention-bytes 4MiB --retention-age none --yes"),
    );
    cluster.fill_mib("default", 8);
    cluster.wait("the trim", |log| {
        log["log_start_offset"].as_u64() > Some(600)
    });
    cluster.wait_until_status_says("all is well");
    cluster.stop_all();
}
