//! Tests of when a run stops sending.

use super::*;

fn run_with(max_bytes: Option<u64>) -> Run {
    let plan = Plan {
        due_times: false,
        logs: Vec::new(),
        nodes: Vec::new(),
        connections: 1,
        in_flight: 1,
        batch_records: 1,
        record_bytes: 100,
        payload: Payload::Random,
        keys: Vec::new(),
        random_times: false,
        codec: Codec::None,
        level: Level::Quorum,
        timeout_ms: 1000,
        rate: Rate::Max,
        warmup: Duration::ZERO,
        seconds: Duration::from_secs(600),
        seed: 1,
        run: 1,
        has_ledger: true,
        cpu: None,
        acks: None,
        disk: None,
        max_bytes,
        turns: None,
    };
    Run::new(plan, Arc::default())
}

#[test]
fn a_run_ends_with_the_batch_that_reaches_max_bytes() {
    let (limited, unlimited) = (run_with(Some(1000)), run_with(None));
    // The bytes after the codec count, because those reach the disk.
    limited.packed(5000, 999);
    assert!(!limited.over());
    limited.packed(1, 1);
    assert!(limited.over());
    unlimited.packed(5000, 5000);
    assert!(!unlimited.over());
}
