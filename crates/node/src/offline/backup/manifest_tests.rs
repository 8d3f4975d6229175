//! The bytes of `backup.toml` in both formats, and what a changed file does.

use super::*;
use millrace_wire::checkpoint::LogStart;
use proptest::prelude::*;

const FORMAT_1: &str = "format = 1\ncluster = 7\nshards = 2\n";
const FORMAT_2: &str = "format = 2\ncluster = 7\nshards = 2\n\n\
    [complete]\nbegan = \"2026-01-02T03:04:05Z\"\n\n\
    [[complete.logs]]\norigin = 7\nshard = 0\nstart_offset = 0\nend_offset = 90\nend_block = 9\n\
    bytes = 40960\n\n\
    [[complete.logs]]\norigin = 7\nshard = 1\nstart_offset = 0\nend_offset = 40\nend_block = 4\n\
    bytes = 20480\n";

fn held(shard: u16, blocks: u64) -> Held {
    let (origin, shard) = (OriginId(7), ShardId(shard));
    Held {
        log: LogId { origin, shard },
        start: LogStart::default(),
        end: LogStart {
            block: BlockNo(blocks),
            offset: Offset(10 * blocks),
            ..LogStart::default()
        },
        before: Vec::new(),
    }
}

#[test]
fn a_complete_run_upgrades_format_1() {
    let mut manifest = Manifest::parse(FORMAT_1).unwrap();
    assert_eq!(manifest.last_run(), LastRun::Unrecorded);
    assert_eq!(manifest.logs(&[]), [held(0, 0).log, held(1, 0).log]);
    assert_eq!(
        manifest.shortfall(&held(0, 1), StreamStart::default()),
        None
    );
    assert!(
        manifest
            .shortfall(&held(1, 0), StreamStart::default())
            .is_some()
    );
    let began = "2026-01-02T03:04:05Z".to_owned();
    manifest.complete(began, &[(held(0, 9), 40960), (held(1, 4), 20480)]);
    assert_eq!(manifest.text(), FORMAT_2);
    assert_eq!(Manifest::parse(FORMAT_2), Ok(manifest));
}

#[test]
fn a_log_must_reach_the_last_complete_run() {
    let manifest = Manifest::parse(FORMAT_2).unwrap();
    let short = [8, 9, 10].map(|blocks| {
        manifest
            .shortfall(&held(0, blocks), StreamStart::default())
            .is_some()
    });
    assert_eq!(short, [true, false, false]);
}

#[test]
fn a_later_format_is_named() {
    let error = Manifest::parse("format = 5\nother = 1\n").unwrap_err();
    assert!(error.contains("its format is 5"), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_changed_byte_never_hides_a_missing_log(at in 0..FORMAT_2.len(), byte in 0..128u8) {
        let mut bytes = FORMAT_2.as_bytes().to_vec();
        bytes[at] = byte;
        let found = [held(0, 0).log];
        match Manifest::parse(str::from_utf8(&bytes).unwrap()) {
            Ok(manifest) => prop_assert!(manifest.logs(&found).len() > 1),
            Err(error) => prop_assert!(error.contains("fix: ")),
        }
    }
}
