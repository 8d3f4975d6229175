//! Tests how long queries are kept, and which query makes room for a new one.

use super::*;

fn scan(ttl: u64) -> Scan {
    let json = json!({ "query_type": "QUERY", "ttl": ttl }).to_string();
    Scan::new(Wanted::read(json.as_bytes(), Some("cam")).expect("a query"))
}

fn served(bytes: usize, is_finished: bool) -> Served {
    Served {
        bytes,
        is_finished,
        entries: 1,
    }
}

#[test]
fn a_query_lives_for_its_ttl_after_a_slow_line_has_delivered_its_page() {
    let (mut queries, start) = (Queries::new(), Instant::now());
    let at = |seconds| start + Duration::from_secs(seconds);
    let long = queries.open(scan(10_000), start).expect("room");
    assert!(queries.get(long, at(9_999)).is_ok());
    assert_eq!(queries.get(long, at(20_000)).expect_err("old").status, 404);
    // A line of 64 kbit/s needs 131 s for this page.
    let slow = queries.open(scan(0), start).expect("room");
    queries.note(slow, &served(1 << 20, false), start);
    assert!(queries.get(slow, at(131 + 59)).is_ok());
    assert_eq!(queries.get(slow, at(250)).expect_err("old").status, 404);
}

#[test]
fn the_number_of_queries_is_bounded() {
    let (mut queries, start) = (Queries::new(), Instant::now());
    let ids: Vec<u64> = (0..BUCKET_QUERIES)
        .map(|_| queries.open(scan(u64::MAX), start).expect("room"))
        .collect();
    let refusal = queries.open(scan(0), start).expect_err("full");
    assert!(
        refusal.status == 503 && refusal.text.contains("1000 queries"),
        "{refusal:?}"
    );
    queries.note(ids[7], &served(5, true), start);
    assert!(queries.open(scan(u64::MAX), start).is_ok());
    assert_eq!(queries.get(ids[7], start).expect_err("gone").status, 404);
    for id in &ids {
        queries.note(*id, &served(8_000_000, false), start);
    }
    let last = queries.next;
    queries.note(last, &served(8_000_000, false), start);
    // Queries that a client leaked with a long ttl or a large page do not lock others out.
    let later = start + Duration::from_secs(BUCKET_QUERY_S);
    assert!(queries.get(ids[8], later).is_ok());
    assert!(queries.open(scan(0), later).is_ok());
    assert!(queries.get(ids[8], later).is_ok());
}
