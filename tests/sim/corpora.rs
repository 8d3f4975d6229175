//! Replays every corpus file through its fuzz target's function, on stable Rust.
//!
//! `cargo fuzz` is too slow for the gate. Its interesting inputs are kept in
//! `tests/fuzz/corpus` and replayed here in seconds, as regression tests. Read
//! `targets/mod.rs` for the invariants, and `scripts/fuzz` for how to find more inputs.

#[path = "../fuzz/src/targets/mod.rs"]
mod fuzz;

use std::fs;
use std::path::{Path, PathBuf};

/// Bytes that a file of a corpus may have, and files that a corpus may hold.
const FILE_BYTES: usize = 4096;
const FILES: usize = 400;

fn corpus(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../fuzz/corpus")
        .join(target)
}

/// Plays all files of a target, ascending by name; an input that fails is named by the panic.
fn play_all(target: &str, play: fn(&[u8])) {
    let folder = corpus(target);
    let entries = fs::read_dir(&folder).unwrap_or_else(|error| panic!("{folder:?}: {error}"));
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("listed").path()).collect();
    files.sort();
    assert!((10..=FILES).contains(&files.len()), "{} files", files.len());
    for file in files {
        let bytes = fs::read(&file).unwrap_or_else(|error| panic!("{file:?}: {error}"));
        assert!(bytes.len() <= FILE_BYTES, "{file:?} is too long");
        let played = std::panic::catch_unwind(|| play(&bytes));
        assert!(played.is_ok(), "{target} does not stand {file:?}");
    }
}

/// Plays an input many times, each with a few bytes changed by a seeded generator.
fn play_damaged(bytes: &[u8], play: fn(&[u8])) {
    use proptest::prelude::Rng;
    use proptest::test_runner::{RngAlgorithm, TestRng};
    let mut random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    for round in 0..crate::runs::scaled(20, 500) {
        let mut damaged = bytes.to_vec();
        for _ in 0..=round % 3 {
            damaged[random.next_u32() as usize % bytes.len()] = random.next_u32() as u8;
        }
        play(&damaged);
    }
}

#[test]
fn frames() {
    play_all("frame", fuzz::frame::play);
}

#[test]
fn blocks() {
    play_all("block", fuzz::block::play);
}

#[test]
fn files_that_somebody_changed() {
    play_all("files", fuzz::files::play);
}

#[test]
fn configurations() {
    play_all("config", fuzz::config::play);
}

#[test]
fn star_and_cluster_files() {
    play_all("plans", fuzz::plans::play);
}

#[test]
fn what_forwarding_reads() {
    play_all("forward", fuzz::forward::play);
}

#[test]
fn certificates_rules_and_tokens() {
    play_all("security", fuzz::security::play);
}

#[test]
fn damaged_certificates_rules_and_tokens() {
    play_all("security", |it| play_damaged(it, fuzz::security::play));
}

#[test]
fn tls_records() {
    play_all("tls", fuzz::tls::play);
    play_all("tls", |it| play_damaged(it, fuzz::tls::play));
}

#[test]
fn records_as_gateway() {
    play_all("gateway", fuzz::gateway::play);
}

#[test]
fn damaged_tags_tables_positions_and_settings() {
    for name in ["tag", "table", "positions", "settings"] {
        let bytes = fs::read(corpus("gateway").join(format!("stream-{name}"))).unwrap();
        play_damaged(&bytes, fuzz::gateway::play);
    }
}

#[test]
fn records_as_json() {
    play_all("json", fuzz::json::play);
}

#[test]
fn batches_of_kafkas_producers() {
    play_all("kafka", fuzz::kafka::play);
    play_all("kafka", |bytes| play_damaged(bytes, fuzz::kafka::play));
}

#[test]
fn sessions_of_clients() {
    play_all("client", fuzz::client::play);
}

#[test]
fn peers_of_a_shard() {
    play_all("peer", fuzz::peer::play);
}
