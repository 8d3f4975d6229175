//! Tests that the table of cases is consistent, and keeps the released names.

use clap::Parser;
use loadgen::load::run::RunArgs;

use super::*;

#[test]
fn every_released_case_is_in_its_group() {
    let names = |group| {
        let cases = all().into_iter().filter(|case| case.group == group);
        cases.map(|case| case.name).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        names(Group::Basic),
        "100b 1k 1k-zstd 16k single open shanghai wan fresh-1k fresh-one tls"
    );
    assert_eq!(
        names(Group::Speed),
        "100b-1000 1k-random 16k-random 256k-random auto-json auto-random 1k-single idle half"
    );
    assert_eq!(
        names(Group::Used),
        "reads follow read-latency awaited keys producers everyday everyday-full rounds \
         rounds-64 rounds-full rounds-1 rounds-1000 rounds-wan core-tuning batch-tuning \
         size-tuning two-cores logs-32 loads headline bulk remote latency quarter keys-64 \
         keys-1024 fifo-1k fifo-16k packing zero-copy shards pool busy-shard memory cores \
         idle-cores steady packing-full shard-count journal-12 journal-100 journal-full-12 \
         journal-full-100"
    );
    assert_eq!(
        names(Group::Kafka),
        "kafka-100b kafka-1k kafka-keys kafka-200 kafka-10k kafka-keys-100 kafka-10k-100"
    );
}

#[test]
fn loads_have_valid_flags_and_variants_name_each_other() {
    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        _run: RunArgs,
    }
    for case in all() {
        assert!(
            !case.in_turns || case.variants.len() <= 5,
            "there are ports for five clusters"
        );
        let index_of = |name| case.variants.iter().position(|it| it.name == name);
        for (variant, over, _) in &case.ratios {
            assert!(index_of(*variant).and(index_of(*over)).is_some());
        }
        for (index, variant) in case.variants.iter().enumerate() {
            assert!(variant.shards < 256 || case.settings.contains("segment_bytes"));
            assert!(!case.in_turns || variant.only_load().is_some());
            for step in &variant.steps {
                match step {
                    Load(flags)
                    | BriefLoad(flags)
                    | Prepare(flags)
                    | HighestRate(flags)
                    | PartLoad(flags, _)
                    | Worked { flags, .. } => {
                        let line = format!("run --nodes a --ledger b {flags}");
                        let parsed = Flags::try_parse_from(line.split_whitespace());
                        assert!(parsed.is_ok(), "{flags}");
                    }
                    Fio { like, .. } => assert!(index_of(*like).is_some_and(|it| it < index)),
                    _ => {}
                }
            }
        }
    }
}

#[test]
fn the_compressed_case_differs_only_in_its_codec() {
    let flags = |name| {
        let case = all().into_iter().find(|case| case.name == name);
        case.and_then(|case| case.variants[0].only_load()).unwrap()
    };
    assert_eq!(flags("1k-zstd"), format!("{} --codec zstd", flags("1k")));
}
