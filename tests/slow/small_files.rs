//! Damage to the small files of a data directory costs only their node, and does not last.
//!
//! The rules are in `crates/wire/src/sealed.rs` and `crates/wire/src/membership/list.rs`, with
//! their tests. These tests change the files of real nodes.

use crate::support::{
    Cluster, append, assert_appended, finish, http, lines, refuses, succeeds, text, wait_until,
};
use std::fs;
use std::path::PathBuf;

const TEXTS: [&str; 2] = ["node.toml", "members.toml"];

/// Three finalized nodes with one shard. Each has stored the member list.
fn cluster() -> Cluster {
    let cluster = Cluster::new(3)
        .shards(1)
        .with("link.retry_backoff_ms = 100");
    let cluster = cluster.founded();
    wait_until("every node has the list", || {
        let has_list = |node| cluster.status(node)["members"][0]["disk"].is_string();
        cluster.ids().all(has_list)
    });
    append_to(&cluster);
    cluster.wait_until_equal();
    cluster
}

fn append_to(cluster: &Cluster) {
    let quorum = ["--level", "quorum", "--timeout-ms", "20000"];
    assert_appended(&append(&cluster.address(1), 0, lines(0, 3), &quorum));
}

fn texts(cluster: &Cluster, node: usize) -> [String; 2] {
    let read = |name| fs::read(cluster.data(node).join(name)).unwrap_or_default();
    TEXTS.map(|name| String::from_utf8_lossy(&read(name)).into_owned())
}

fn all_texts(cluster: &Cluster) -> Vec<[String; 2]> {
    cluster.ids().map(|node| texts(cluster, node)).collect()
}

/// Starts node 3, waits until it takes part with sound files, and stops it. The others go on alone.
fn heals(cluster: &mut Cluster, sound: &[[String; 2]]) {
    cluster.start_node(3);
    append_to(cluster);
    cluster.wait_until_equal();
    wait_until("node 3 has its files back", || {
        texts(cluster, 3) == sound[2]
    });
    cluster.stop(3);
    append_to(cluster);
    assert_eq!(all_texts(cluster), sound);
}

/// Every file that is neither a segment nor empty.
fn small_files(directory: PathBuf) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory)
        .unwrap()
        .map(|it| it.unwrap().path());
    let mut found = Vec::new();
    for path in paths.filter(|it| !it.ends_with("spare")) {
        if path.is_dir() {
            found.extend(small_files(path));
        } else if path.extension().is_none_or(|it| it != "seg") {
            found.extend((path.metadata().unwrap().len() > 0).then_some(path));
        }
    }
    found.sort();
    found
}

fn flip_bits(count: usize, seed: u64) {
    let mut cluster = cluster();
    cluster.stop(3);
    let sound = all_texts(&cluster);
    for round in 0..count {
        let files = small_files(cluster.data(3));
        let path = &files[round % files.len()];
        let mut bytes = fs::read(path).unwrap();
        let random = crc32fast::hash(format!("{seed} {round}").as_bytes());
        let bit = random as usize % (8 * bytes.len());
        println!(
            "SEED={seed}, round {round}: bit {bit} of {}",
            path.display()
        );
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(path, bytes).unwrap();
        heals(&mut cluster, &sound);
    }
    cluster.start_node(3);
    cluster.wait_until_equal();
    assert_eq!(cluster.logs(1)[0]["committed_offset"], 3 + 6 * count);
    cluster.kill_all();
    for node in [2, 3] {
        assert!(cluster.segments(node, "7-0") == cluster.segments(1, "7-0"));
    }
}

/// The file as a release without checksums wrote it.
fn without_checksum(text: &str) -> String {
    let keys = text.lines().filter(|line| !line.starts_with('#'));
    keys.map(|line| format!("{line}\n")).collect()
}

/// Makes the disk number of node 1 the largest one, or its generation higher.
fn wrong_lists(text: &str) -> [String; 2] {
    let at = text.find("node = 1\ndisk = \"").expect("its entry") + 17;
    let mut disk = text.to_owned();
    disk.replace_range(at..at + 16, "ffffffffffffffff");
    [disk, text.replacen("generation = 0", "generation = 4", 1)]
}

#[test]
fn files_without_checksums_open_and_a_wrong_number_in_them_does_not_spread() {
    let mut cluster = cluster();
    let sound = all_texts(&cluster);
    for wrong in wrong_lists(&without_checksum(&sound[2][1])) {
        cluster.stop_all();
        for (node, files) in cluster.ids().zip(&sound) {
            for (name, text) in TEXTS.iter().zip(files) {
                fs::write(cluster.data(node).join(name), without_checksum(text)).unwrap();
            }
        }
        fs::write(cluster.data(3).join("members.toml"), wrong).unwrap();
        // Neither of these two can tell whose list is right.
        let logged = cluster.log(2).len();
        cluster.start_node(3);
        cluster.start_node(2);
        wait_until("node 2 refuses the list", || {
            cluster.log(2)[logged..].contains("the lists differ for node: 1")
        });
        cluster.stop(3);
        cluster.start_node(1);
        append_to(&cluster);
        heals(&mut cluster, &sound);
    }
}

#[test]
fn a_wholly_lost_file_heals_or_names_its_fix() {
    let mut cluster = cluster();
    cluster.stop(3);
    let sound = all_texts(&cluster);
    let [identity, members] = TEXTS.map(|name| cluster.data(3).join(name));
    fs::write(&members, [0; 512]).unwrap();
    let damaged = "members.toml is damaged or missing";
    assert!(succeeds(cluster.command_on(3, "check")).contains(damaged));
    cluster.stop(2);
    cluster.start_node(3);
    wait_until("`status` names the file", || {
        text(&finish(cluster.command("status")).stdout).contains(damaged)
    });
    assert!(http::get(&cluster, 3, "/healthz").1.contains(damaged));
    cluster.stop(3);
    cluster.start_node(2);
    heals(&mut cluster, &sound);
    fs::remove_file(&members).unwrap();
    heals(&mut cluster, &sound);

    fs::write(&identity, [0; 512]).unwrap();
    refuses(cluster.command_on(3, "serve"), &["remove node.toml"]);
    fs::remove_file(&identity).unwrap();
    cluster.start_node(3);
    cluster.finalize();
    cluster.stop(3);
    assert_eq!(all_texts(&cluster), sound);

    for path in [identity, members] {
        fs::write(path, [0; 512]).unwrap();
    }
    fs::remove_file(cluster.data(3).join("node.toml")).unwrap();
    refuses(cluster.command_on(3, "serve"), &["empty data directory"]);
}

mod counted {
    use super::*;
    use crate::support::counts::seed;

    #[test]
    fn a_flipped_bit_costs_only_its_node() {
        flip_bits(9, seed());
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn two_hundred_flipped_bits_cost_only_their_node() {
        flip_bits(200, seed());
    }
}
