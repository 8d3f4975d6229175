//! Tests of the names that `--only` takes.

use super::*;

fn choose(names: &str) -> Result<Vec<Case>, Failure> {
    chosen(&Vec::from_iter(
        names.split_terminator(',').map(str::to_owned),
    ))
}

#[test]
fn named_variants_run_alone_and_keep_only_their_ratios() {
    let cases = choose("bulk/1k-tls,bulk/1k").unwrap();
    let [bulk] = &cases[..] else {
        panic!("{cases:?}");
    };
    let names = Vec::from_iter(bulk.variants.iter().map(|it| it.name));
    assert_eq!(names, ["1k", "1k-tls"]);
    let ratios = Vec::from_iter(bulk.ratios.iter().map(|it| (it.0, it.1)));
    assert_eq!(ratios, [("1k-tls", "1k")]);
}

#[test]
fn a_named_case_runs_whole_beside_one_of_its_variants() {
    assert_eq!(choose("tls/plain,tls").unwrap()[0].variants.len(), 2);
}

#[test]
fn kafka_runs_only_if_it_is_named() {
    for (names, count) in [
        ("", 0),
        ("speed,used", 0),
        ("kafka/millrace", 0),
        ("kafka", 14),
    ] {
        let variants = choose(names)
            .unwrap()
            .into_iter()
            .flat_map(|it| it.variants);
        assert_eq!(variants.filter_map(|it| it.kafka_load()).count(), count);
    }
}

#[test]
fn a_wrong_name_is_refused_with_the_right_ones() {
    for (name, why) in [
        ("tls/none", "no such variant; there are plain, tls"),
        ("1k/none", "1k has no variants"),
        ("none/plain", "no such case; there are 100b, 1k,"),
    ] {
        let Err(Failure::BadInput(text)) = choose(name) else {
            panic!("{name} is accepted");
        };
        assert!(text.starts_with(&format!("--only {name}: {why}")), "{text}");
    }
}
