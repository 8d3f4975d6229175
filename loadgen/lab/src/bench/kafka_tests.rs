//! Tests of the comparison with Kafka that need no Java: equal loads, commands and kept bytes.

use clap::Parser;
use loadgen::load::run::RunArgs;
use loadgen::load::schedule::Rate;

use super::*;
use crate::bench::cases::{self, Group, Step};

fn cases() -> impl Iterator<Item = cases::Case> {
    cases::all()
        .into_iter()
        .filter(|it| it.group == Group::Kafka)
}

#[test]
fn both_systems_get_the_same_load() {
    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        run: RunArgs,
    }
    assert_eq!(cases().count(), 7);
    for case in cases() {
        let [millrace, port, kafka, flushed] = &case.variants[..] else {
            panic!("{} has no four sides", case.name);
        };
        let Some(Step::Load(flags)) = millrace.steps.last() else {
            panic!("{} ends with no load", case.name);
        };
        let line = format!("run --nodes a {flags}");
        let ours = Flags::parse_from(line.split_whitespace()).run;
        let shards = if millrace.has_stream() {
            12
        } else {
            millrace.shards
        };
        assert_eq!(ours.readers, Some(1));
        assert_eq!(port.port_load(), kafka.kafka_load());
        for (variant, is_flushed) in [(kafka, false), (flushed, true)] {
            let load = variant.kafka_load().unwrap();
            let rate = load.rate.map_or(Rate::Max, |it| Rate::Records(it.into()));
            assert_eq!((load.partitions, rate), (shards, ours.rate));
            assert_eq!(load.record_bytes, ours.record_bytes as u64);
            assert_eq!(load.key_count, ours.key_count.unwrap_or(0));
            let command = command(&load, "a", 1.0, 1.0);
            assert_eq!(command.contains(" topic.flush.messages=1"), is_flushed);
            let has_large_batches = command.contains(" producer.batch.size=");
            assert_eq!(has_large_batches, rate == Rate::Max);
            let limit = |settings: &str| settings.contains("bytes=268435456");
            assert_eq!(limit(&command), limit(millrace.settings));
        }
    }
}

#[test]
fn only_live_segments_count_as_kept() {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in [
        ("00000000000000000000.log.deleted", 1000),
        ("00000000000000000070.log", 30),
        ("00000000000000000070.index", 1000),
        ("00000000000000000090.log", 5),
    ] {
        fs::write(dir.path().join(name), vec![0; bytes]).unwrap();
    }
    let expected = Kept {
        bytes: 70,
        trimmed_records: 140,
    };
    assert_eq!(Kept::of(&vec![dir.path().to_owned(); 2]), expected);
}

#[test]
fn missing_jars_are_refused_with_a_fix() {
    let empty = tempfile::tempdir().unwrap();
    for (jars, fix) in [
        (None, "scripts/bench"),
        (Some(empty.path()), "setup --kafka"),
    ] {
        let refused = check(jars);
        assert!(matches!(refused, Err(Failure::BadInput(text)) if text.contains(fix)));
    }
}
