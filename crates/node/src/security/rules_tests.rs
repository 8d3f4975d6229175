//! Tests of the access file: what it allows, and what it refuses without showing a secret.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn refusal(text: &str) -> String {
    Rules::parse(text.as_bytes()).unwrap_err().why
}

#[test]
fn control_includes_status_and_mirror_includes_nothing() {
    let rules = Rules::parse(b"[a]\ncontrol = true\n[b]\nmirror = true\nread = []").unwrap();
    let [a, b] = rules.all().collect::<Vec<_>>()[..] else {
        panic!("two names");
    };
    assert!(a.allows(Need::Status) && a.allows(Need::Any) && !a.allows(Need::Read(Some(0))));
    assert!(b.allows(Need::Mirror) && !b.allows(Need::Any));
}

#[test]
fn mistakes_are_named() {
    for (text, word) in [
        ("[a]\nappend = \"all\"", "list of shards"),
        ("[a]\nappend = [1024]", "0 to 1023"),
        ("[a]\napend = true", "apend"),
        ("[a]\nstatus = 1", "true or false"),
        ("[a]\ncertificates = [\"*.example\"]", "DNS names"),
        ("[a]\nclusters = [1]\n[b]\nclusters = [1]", "[b] and [a]"),
        ("[anonymous]\nclusters = [1]", "without token"),
        ("[unknown]", "unknown"),
        ("read = true", "not a table"),
        ("[a]\n\n[a]", "line 3"),
    ] {
        assert!(refusal(text).contains(word), "{text}: {}", refusal(text));
    }
}

#[test]
fn a_token_in_place_of_its_hash_is_not_shown() {
    for line in [
        "tokens = [\"mr_5ec\"]",
        "tokens = \"mr_5ec\"",
        "tokens = [mr_5ec]",
        "token = 'mr_5ec'",
    ] {
        assert!(!refusal(&format!("[a]\n{line}")).contains("mr_5ec"));
    }
}

#[test]
fn the_digest_follows_the_rules_and_not_their_spelling() {
    let digest = |text: &str| Rules::parse(text.as_bytes()).unwrap().digest().to_owned();
    let text = "[a]\nclusters = [1, 2]\nread = [0]\nstatus = true\n";
    let respelled = "# Hello.\r\na = { status = true, read = [0], clusters = [2, 1] }";
    assert_eq!([digest(text), digest(respelled)], ["a14b15aa"; 2]);
    for (from, to) in [("[a]", "[b]"), ("2", "3"), ("0", "1"), ("true", "false")] {
        assert_ne!(digest(&text.replace(from, to)), digest(text), "{to}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_name_has_exactly_the_shards_that_are_written(
        append in prop::collection::vec(0..8_u16, 0..8),
        reads: bool,
        token: Vec<u8>,
    ) {
        let hashed = hash(&token);
        let text = format!("[a]\ntokens = [{hashed:?}]\nappend = {append:?}\nread = {reads}");
        let rules = Rules::parse(text.as_bytes()).unwrap();
        let rule = rules.of(&Identity::Token(hashed)).unwrap();
        for shard in 0..9 {
            assert_eq!(rule.allows(Need::Append(Some(shard))), append.contains(&shard));
            assert_eq!(rule.allows(Need::Read(Some(shard))), reads);
        }
        assert!(!rule.allows(Need::Append(None)) && !rule.allows(Need::Status));
        assert_eq!(rule.allows(Need::Any), reads || !append.is_empty());
        assert!(rules.of(&Identity::Token(hash(&[&token[..], b"x"].concat()))).is_none());
    }
}
