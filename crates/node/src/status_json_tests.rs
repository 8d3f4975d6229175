//! Tests with the documents in `tests/data/status`, which have every key that 0.4 always sends.

use super::*;
use serde_json::json;

/// A node with TLS and a bucket, in the primary of a star.
const PRIMARY: &str = include_str!("../../../tests/data/status/6f7f514-primary.json");
const SECONDARY: &str = include_str!("../../../tests/data/status/6f7f514-secondary.json");

pub(crate) fn primary() -> Status {
    serde_json::from_str(PRIMARY).expect("a status")
}

pub(crate) fn secondary() -> Status {
    serde_json::from_str(SECONDARY).expect("a status")
}

fn value(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

#[test]
fn a_released_status_is_written_back_unchanged() {
    for text in [PRIMARY, SECONDARY] {
        let status: Status = serde_json::from_str(text).expect("a status");
        assert_eq!(status.to_string(), value(text).to_string());
    }
}

#[test]
fn keys_that_only_some_nodes_send_are_written_back_unchanged() {
    let mut released = value(PRIMARY);
    released["resize"]["version"] = json!(2);
    released["resize"]["copies"] = json!(3);
    released["members"][0]["rack"] = json!("east");
    released["shards"][0]["roster"] = json!({
        "epoch": 2, "step": "joint", "from": [1], "to": [2], "preferred": 2, "waits_for": "",
        "bytes_left": 0,
    });
    released["shards"][0]["cursors"] = json!([{
        "name": "billing", "offset": 3, "lag": 100, "missed": 0, "moved_us": 1, "trim_after_s": 60,
    }]);
    released["security"]["rules_digest"] = json!("0a1b");
    released["security"]["warnings"] = json!(["a certificate expires soon"]);
    released["security"]["certificates"][0]["problem"] = json!("it has expired");
    released["security"]["denials"] = json!([{ "name": "ann", "right": "read", "count": 1 }]);
    let pass =
        json!({ "since_us": 1, "lasted_us": 1, "bytes": 4096, "total_bytes": 8192, "found": 1 });
    released["shards"][0]["damage"]["running"] = pass;
    released["shards"][0]["damage"]["faulty"] = json!([{ "from": 1, "end": 2, "since_us": 3 }]);
    let status: Status = serde_json::from_value(released.clone()).expect("a status");
    assert!(status.counters.other.is_empty());
    assert_eq!(json!(status), released);
}

#[test]
fn a_released_status_has_no_unknown_names() {
    let primary = primary();
    assert!(primary.counters.other.is_empty());
    assert_eq!(primary.shards[0].role, Role::Leader);
    assert_eq!(primary.feeds[0].status, LinkState::Replicating);
    let secondary: Status = serde_json::from_str(SECONDARY).expect("a status");
    assert_eq!(secondary.shards[0].role, Role::Mirror);
    assert!(secondary.shards[0].mirror_is(MirrorState::Replicating));
    assert_eq!(
        LinkState::WaitingForCredit.to_string(),
        "waiting_for_credit"
    );
    assert_eq!(MirrorState::NoSource.to_string(), "no_source");
}

#[test]
fn a_later_node_may_add_keys_and_states() {
    let mut later = value(PRIMARY);
    later["weather"] = json!({ "rain": true });
    later["counters"]["drops"] = json!(3);
    later["shards"][0]["colour"] = json!("blue");
    later["shards"][0]["role"] = json!("witness");
    later["links"][0]["status"] = json!("draining");
    let status: Status = serde_json::from_value(later).expect("a status");
    assert_eq!(status.shards[0].role, Role::Other("witness".to_owned()));
    assert_eq!(status.links[0].status.to_string(), "draining");
    assert_eq!(json!(status.counters)["drops"], 3);
}

#[test]
fn a_later_node_may_add_severities_and_subjects() {
    let mut later = value(PRIMARY);
    later["problems"] = json!([
        { "kind": "flood", "severity": "wet", "about": "rack", "rack": 3, "text": "a", "fix": "b" },
        { "kind": "disk_full", "severity": "unhealthy", "about": "log", "origin": 7, "shard": 1,
          "text": "c", "fix": null },
        { "kind": "task_waits", "severity": "elsewhere", "about": "node", "text": "d" },
    ]);
    let status: Status = serde_json::from_value(later.clone()).expect("a status");
    let [flood, full] = &status.health_problems()[..] else {
        panic!("{:?}", status.problems);
    };
    assert_eq!(flood.to_string(), "a; fix: b");
    assert_eq!(flood.subject, Subject::Node);
    assert_eq!(json!(full), later["problems"][1]);
}

#[test]
fn a_missing_number_is_an_error() {
    let mut broken = value(PRIMARY);
    broken["links"][0]["lag"] = json!({});
    let error = serde_json::from_value::<Status>(broken).expect_err("the lag is unknown");
    assert!(error.to_string().contains("`records`"), "{error}");
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..Default::default()
    })]

    #[test]
    fn a_damaged_status_is_refused_or_can_be_read_again(at in 0..PRIMARY.len(), byte: u8) {
        let mut bytes = PRIMARY.as_bytes().to_vec();
        bytes[at] = byte;
        if let Ok(status) = serde_json::from_slice::<Status>(&bytes) {
            let again: Status = serde_json::from_value(json!(status)).expect("a status");
            assert_eq!(again, status);
        }
    }
}
