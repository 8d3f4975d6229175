//! Sizes of requests, pages and entries, and requests that a clean stop meets.

use super::Case;
use crate::support::{PATIENCE, wait_until};
use serde_json::json;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

/// Sends the headers of a request, and nothing of its body.
fn begin(case: &Case, line: &str, more: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", case.port)).expect("the port is open");
    // Less than the 30 s after which the node answers a silent client anyway.
    let patience = PATIENCE.min(std::time::Duration::from_secs(20));
    stream.set_read_timeout(Some(patience)).unwrap();
    write!(stream, "{line} HTTP/1.1\r\n{more}\r\n").unwrap();
    BufReader::new(stream)
}

/// The status line and the headers of the next answer.
fn head(stream: &mut BufReader<TcpStream>) -> String {
    let lines = stream.lines().map(|line| line.expect("an answer"));
    let lines: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    lines.join("\n")
}

/// A node whose index has caught up.
fn case() -> Case {
    let case = Case::new("", &[]);
    wait_until("a write succeeds", || {
        case.write("cam?ts=0", &[], b"v").status == 200
    });
    case
}

#[test]
fn a_body_that_announces_too_much_is_refused_at_once() {
    let case = case();
    let huge = "content-length: 1000000000\r\n";
    let alone = format!("{huge}x-reduct-time-1: 1000000000,\r\n");
    let first = format!("{huge}x-reduct-time-1: 999999999,\r\nx-reduct-time-2: 1,\r\n");
    let entries = "x-reduct-entries: cam\r\nx-reduct-start-ts: 1\r\nx-reduct-0-0: 1000000000,\r\n";
    for (path, more, said) in [
        ("b/central/cam?ts=1", huge, "HTTP/1.1 413"),
        ("b/central/cam/q", huge, "HTTP/1.1 413"),
        ("b/other/cam?ts=1", huge, "HTTP/1.1 404"),
        ("b/central/cam/batch", &alone, "x-reduct-error-1: 413"),
        ("b/central/cam/batch", &first, "HTTP/1.1 413"),
        ("io/central/write", &format!("{huge}{entries}"), "0-0: 413"),
    ] {
        let answer = head(&mut begin(&case, &format!("POST /api/v1/{path}"), more));
        assert!(answer.contains(said), "{path}: {answer}");
    }
}

#[test]
fn pages_of_one_entry_fit_the_headers_that_node_js_takes() {
    let case = case();
    let text = format!("1,,note={}", "x".repeat(174));
    let names: Vec<String> = (1..=80).map(|it| format!("x-reduct-time-{it}")).collect();
    let heads: Vec<(&str, &str)> = names.iter().map(|name| (&name[..], &text[..])).collect();
    assert_eq!(case.write("cam/batch", &heads, &[b'v'; 80]).status, 200);
    let pages = case.query("cam", &json!({ "query_type": "QUERY", "start": 1 }));
    assert_eq!(pages.iter().map(|page| page.body.len()).sum::<usize>(), 80);
    for page in pages {
        let sizes = page.headers.iter().map(|it| it.0.len() + it.1.len() + 4);
        assert!(sizes.sum::<usize>() < 16 << 10);
    }
    let none = json!({ "query_type": "QUERY", "stop": 0 });
    assert!(case.query("cam", &none).is_empty(), "stop is exclusive");
}

#[test]
fn a_clean_stop_lets_requests_finish() {
    let case = case();
    let mut idle = begin(&case, "GET /api/v1/alive", "");
    assert!(head(&mut idle).starts_with("HTTP/1.1 200"));
    let more = "content-length: 5\r\nexpect: 100-continue\r\n";
    let mut upload = begin(&case, "POST /api/v1/b/central/cam?ts=1", more);
    assert!(head(&mut upload).starts_with("HTTP/1.1 100"));
    case.node.signal(libc::SIGTERM);
    assert_eq!(idle.read(&mut [0]).expect("closed"), 0);
    wait_until("the port closes", || {
        TcpStream::connect(("127.0.0.1", case.port)).is_err()
    });
    upload.get_mut().write_all(b"whole").expect("sent");
    let answer = head(&mut upload);
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(case.node.stop().success());
}

#[test]
fn an_entry_has_the_size_of_its_values() {
    let case = case();
    assert_eq!(case.write("cam?ts=1", &[], &[b'v'; 1000]).status, 200);
    assert_eq!(case.write("cam?ts=1", &[], b"refused").status, 409);
    let label = [("x-reduct-label-a", "1")];
    let updated = case.ask("PATCH", "/b/central/cam?ts=1", &label, b"");
    assert_eq!(updated.status, 200);
    let entry = &case.ask("GET", "/b/central", &[], b"").json()["entries"][0];
    assert_eq!(entry["record_count"], 2);
    assert_eq!(entry["size"], 1001);
}
