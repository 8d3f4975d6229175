//! The HTTP API of a node's bucket against a real node, byte for byte as clients of ReductStore use
//! it.
//!
//! The unit tests are in `src/bucket/api/`. Here everything works together: appends, the index, the
//! log and the port.

mod limits;

use crate::support::{Node, PATIENCE, Place, noise, ports, wait_until};
use millrace::client::NewRecord;
use millrace::client::driver::ProducerConfig;
use millrace::client::driver::blocking::Producer;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

type Headers<'a> = &'a [(&'a str, &'a str)];
/// Method, path, headers and body of a request; status and a word of its answer.
type Refused<'a> = (&'a str, &'a str, Headers<'a>, &'a [u8], u16, &'a str);

/// A node with the bucket `central`.
struct Case {
    place: Place,
    node: Node,
    port: u16,
}

struct Answer {
    status: u16,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Answer {
    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("JSON")
    }

    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |text| text)
    }

    /// The error of the request, or of the record with this time.
    fn error(&self, time: &str) -> &str {
        self.header(&format!("x-reduct-error{time}"))
    }
}

impl Case {
    fn new(more: &str, headers: Headers<'_>) -> Case {
        let (place, port) = (Place::new(), ports::reserve(1));
        let bucket = format!("[bucket]\nname = \"central\"\nlisten = \"127.0.0.1:{port}\"\n{more}");
        // The access rules of `init` cover the bucket, and exclude its own token file.
        let config = if more.contains("token_file") {
            place.write_config(1, &bucket)
        } else {
            place.init(&bucket)
        };
        let node = Node::start(&config, &place.address());
        Case { place, node, port }.opened(headers)
    }

    /// The same once its index is open.
    fn opened(self, headers: Headers<'_>) -> Case {
        wait_until("the index opens", || {
            self.ask("GET", "/b/central", headers, b"").status != 503
        });
        self
    }

    fn ask(&self, method: &str, path: &str, headers: Headers<'_>, body: &[u8]) -> Answer {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).expect("the port is open");
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut text = format!("{method} /api/v1{path} HTTP/1.1\r\nhost: 127.0.0.1\r\n");
        for (name, value) in headers {
            text += &format!("{name}: {value}\r\n");
        }
        text += &format!(
            "connection: close\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(text.as_bytes()).unwrap();
        stream.write_all(body).unwrap();
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).expect("an answer");
        let end = bytes
            .windows(4)
            .position(|four| four == b"\r\n\r\n")
            .expect("headers end");
        let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
        let mut lines = head.lines();
        let status = lines
            .next()
            .and_then(|line| line.split(' ').nth(1))
            .expect("a status");
        let headers = lines.filter_map(|line| line.split_once(": "));
        Answer {
            status: status.parse().expect("a number"),
            headers: headers
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            body: bytes[end + 4..].to_vec(),
        }
    }

    fn write(&self, path: &str, headers: Headers<'_>, body: &[u8]) -> Answer {
        self.ask("POST", &format!("/b/central/{path}"), headers, body)
    }

    fn read(&self, path: &str) -> Answer {
        self.ask("GET", &format!("/b/central/{path}"), &[], b"")
    }

    /// The pages of a query, until there are no more.
    fn query(&self, entry: &str, wanted: &Value) -> Vec<Answer> {
        let begun = self.write(&format!("{entry}/q"), &[], wanted.to_string().as_bytes());
        assert_eq!(begun.status, 200, "{}", begun.error(""));
        let id = begun.json()["id"].as_u64().expect("an id");
        let pages = std::iter::repeat_with(|| self.read(&format!("{entry}/batch?q={id}")));
        pages.take_while(|page| page.status == 200).collect()
    }
}

#[test]
fn records_written_over_http_are_read_back() {
    let case = Case::new("", &[]);
    let labels = [
        ("content-type", "image/jpeg"),
        ("x-reduct-label-note", "50%, \"x\""),
    ];
    let written = case.write("robot-1/cam?ts=100", &labels, b"first");
    assert_eq!(
        (written.status, written.header("x-reduct-api")),
        (200, "1.19")
    );
    let batch = [
        ("x-reduct-time-300", "3,,n=3"),
        ("x-reduct-time-200", "2,text/plain,n=2,box=\"[1,2]\""),
        ("x-reduct-time-100", "1,"),
    ];
    let written = case.write("robot-1/cam/batch", &batch, b"xaabbb");
    let taken = "409,A record with timestamp 100 already exists";
    assert_eq!((written.status, written.error("-100")), (200, taken));
    assert_eq!((written.error("-200"), written.error("-300")), ("", ""));
    let again = case.write("robot-1/cam?ts=100", &[], b"other");
    assert_eq!((again.status, again.error("")), (409, &taken[4..]));

    let first = case.read("robot-1/cam?ts=100");
    assert_eq!((first.status, &first.body[..]), (200, &b"first"[..]));
    let more = [("x-reduct-time", "100"), ("content-length", "5")];
    for (name, value) in labels.into_iter().chain(more) {
        assert_eq!(first.header(name), value);
    }
    let latest = case.ask("HEAD", "/b/central/robot-1/cam", &[], b"");
    assert_eq!((latest.status, latest.body.len()), (200, 0));
    let said = (
        latest.header("x-reduct-time"),
        latest.header("content-length"),
    );
    assert_eq!(said, ("300", "3"));
    for (path, word) in [
        ("robot-1/cam?ts=101", "Record 101"),
        ("robot-1", "Entry 'robot-1'"),
    ] {
        let missing = case.read(path);
        let said = missing.error("");
        assert!(missing.status == 404 && said.contains(word), "{said}");
    }
}

#[test]
fn programs_that_append_write_to_the_same_entries() {
    let case = Case::new("", &[]);
    let producer = Producer::connect([&case.node.address[..]], &ProducerConfig::new()).unwrap();
    let record = NewRecord::new("value").key("cam").timestamp_us(400);
    producer.send(record.label("n", "4")).unwrap();
    // That time is taken, so this record gets the next one.
    let other = NewRecord::new("other").key("cam").timestamp_us(400);
    producer.send(other).unwrap().wait().unwrap();
    producer.close().unwrap();
    wait_until("the record arrives", || {
        case.read("cam?ts=401").status == 200
    });
    assert_eq!(&case.read("cam?ts=401").body[..], b"other");
    let read = case.read("cam?ts=400");
    assert_eq!(
        (&read.body[..], read.header("x-reduct-label-n")),
        (&b"value"[..], "4")
    );
    assert_eq!(case.write("cam?ts=400", &[], b"other").status, 409);
}

/// Writes 90 records of one byte, at the times from 0 on.
fn write_90(case: &Case) {
    let heads = (0..90).map(|time| {
        let name = format!("x-reduct-time-{time}");
        (name, format!("1,,n={time},old=1"))
    });
    let heads: Vec<(String, String)> = heads.collect();
    let heads = heads.iter().map(|(name, value)| (&name[..], &value[..]));
    let written = case.write("cam/batch", &heads.collect::<Vec<_>>(), &[b'v'; 90]);
    assert_eq!(written.status, 200);
}

#[test]
fn labels_are_changed() {
    let case = Case::new("", &[]);
    write_90(&case);
    let patch =
        |path: &str, headers| case.ask("PATCH", &format!("/b/central/{path}"), headers, b"");
    let change = [("x-reduct-label-old", ""), ("x-reduct-label-new", "yes")];
    assert_eq!(patch("cam?ts=7", &change).status, 200);
    assert_eq!(patch("cam?ts=90", &change).status, 404);
    let change = [
        ("x-reduct-time-8", "0,,new=yes"),
        ("x-reduct-time-91", "0,,new=yes"),
    ];
    let changed = patch("cam/batch", &change);
    assert_eq!((changed.status, &changed.error("-91")[..4]), (200, "404,"));
    for (path, n, old) in [("cam?ts=7", "7", ""), ("cam?ts=8", "8", "1")] {
        let read = case.read(path);
        let labels = ["n", "new", "old"].map(|name| read.header(&format!("x-reduct-label-{name}")));
        assert_eq!((labels, &read.body[..]), ([n, "yes", old], &b"v"[..]));
    }
}

#[test]
fn records_are_found_by_time_and_label() {
    let case = Case::new("", &[]);
    write_90(&case);
    let records = |pages: &[Answer]| pages.iter().map(|page| page.body.len()).collect::<Vec<_>>();
    let pages = case.query("cam", &json!({ "query_type": "QUERY" }));
    assert_eq!(records(&pages), [80, 10]);
    let last: Vec<&str> = pages
        .iter()
        .map(|page| page.header("x-reduct-last"))
        .collect();
    assert_eq!(last, ["false", "true"]);
    let pages = case.query(
        "cam",
        &json!({ "query_type": "QUERY", "start": 5, "stop": 9 }),
    );
    assert_eq!(records(&pages), [4]);
    let seven = "1,application/octet-stream,n=7,old=1";
    assert_eq!(pages[0].header("x-reduct-time-7"), seven);
    let when = json!({ "query_type": "QUERY", "when": { "&n": { "$gte": 88 } } });
    assert_eq!(records(&case.query("cam", &when)), [2]);

    let when = json!({ "query_type": "QUERY", "when": { "$gate": 2 } }).to_string();
    let refused = case.write("cam/q", &[], when.as_bytes());
    let said = refused.error("");
    assert!(refused.status == 422 && said.contains("$gate"), "{said}");
    assert_eq!(case.read("cam/batch?q=1").status, 404);
    let missing = case.write("dog/q", &[], br#"{"query_type":"QUERY"}"#);
    assert_eq!(missing.status, 404);

    let bucket = case.ask("GET", "/b/central", &[], b"").json();
    assert_eq!(bucket["info"]["entry_count"], 1);
    assert_eq!(bucket["entries"][0]["record_count"], 90);
    let list = case.ask("GET", "/list", &[], b"").json();
    assert_eq!(list["buckets"][0]["name"], "central");
}

/// Readers go on from batch to batch while the log grows.
#[test]
fn a_record_can_be_read_as_soon_as_it_is_written() {
    let case = Case::new("", &[]);
    for time in 0..400 {
        let path = format!("cam?ts={time}");
        assert_eq!(case.write(&path, &[], b"v").status, 200);
        let read = case.read(&path);
        assert_eq!(read.status, 200, "record {time}: {}", read.error(""));
    }
}

#[test]
fn what_a_log_cannot_do_is_refused_with_the_reason() {
    let case = Case::new("[link]\nmax_batch_bytes = 65536\n", &[]);
    let large = noise(140_000).into_bytes();
    let many: Vec<(String, &str)> = (0..120)
        .map(|time| (format!("x-reduct-time-{time}"), "0,"))
        .collect();
    let many: Vec<(&str, &str)> = many
        .iter()
        .map(|(name, value)| (&name[..], *value))
        .collect();
    let huge = [("x-reduct-time-1", "70000000,")];
    let page = [("origin", "http://evil.example")];
    let refused: &[Refused<'_>] = &[
        ("POST", "/b/central", &[], b"", 409, "already exists"),
        ("POST", "/b/other", &[], b"", 403, "'central'"),
        ("GET", "/b/other", &[], b"", 404, "'central'"),
        ("POST", "/b/other/cam?ts=1", &[], b"v", 404, "'central'"),
        ("DELETE", "/b/central/cam", &[], b"", 405, "retention"),
        ("DELETE", "/b/central/cam?ts=1", &[], b"", 405, "retention"),
        ("PUT", "/b/central", &[], b"{}", 405, "PUT"),
        ("POST", "/b/central/cam", &[], b"v", 422, "'ts'"),
        ("POST", "/b/central/c.am?ts=1", &[], b"v", 422, "Entry name"),
        (
            "POST",
            "/b/central/cam?ts=1",
            &[],
            &large,
            413,
            "link.max_batch_bytes",
        ),
        (
            "POST",
            "/b/central/cam/batch",
            &huge[..0],
            b"v",
            422,
            "content-length",
        ),
        (
            "POST",
            "/b/central/cam?ts=1",
            &[("content-encoding", "gzip")],
            b"v",
            415,
            "compressed",
        ),
        ("GET", "/list", &page, b"", 403, "web page"),
        ("GET", "/alive", &page, b"", 200, ""),
        ("GET", "/tokens", &[], b"", 404, "Not found"),
    ];
    for (method, path, headers, body, status, word) in refused {
        let answer = case.ask(method, path, headers, body);
        let said = answer.error("");
        assert!(
            answer.status == *status && said.contains(word),
            "{method} {path}: {} {said}",
            answer.status
        );
        assert!(answer.headers.contains_key("x-reduct-api"));
    }
    // As many headers as a ReductStore takes.
    assert_eq!(case.write("cam/batch", &many, b"").status, 431);
    assert_eq!(case.read("cam").status, 404, "nothing was written");
}

#[test]
fn a_replaced_token_file_needs_no_restart() {
    let folder = tempfile::tempdir().unwrap();
    let token = folder.path().join("token");
    std::fs::write(&token, "old").unwrap();
    let with = |token| [("authorization", token)];
    let case = Case::new(&format!("token_file = {token:?}\n"), &with("Bearer old"));
    std::fs::write(&token, "new").unwrap();
    for (token, status) in [("Bearer new", 200), ("Bearer old", 401)] {
        assert_eq!(case.ask("GET", "/info", &with(token), b"").status, status);
    }
}

#[test]
fn a_token_protects_everything_but_the_sign_of_life() {
    let folder = tempfile::tempdir().unwrap();
    let token = folder.path().join("token");
    std::fs::write(&token, "secret\n").unwrap();
    let with = |token| [("authorization", token)];
    let case = Case::new(&format!("token_file = {token:?}\n"), &with("Bearer secret"));
    for (path, headers, status) in [
        ("/alive", &[][..], 200),
        ("/info", &[], 401),
        ("/b/central", &with("Bearer other"), 401),
        ("/b/central", &with("Bearer secret"), 200),
    ] {
        assert_eq!(case.ask("GET", path, headers, b"").status, status, "{path}");
    }
    let large = vec![b'v'; 1 << 20];
    let refused = case.write("cam?ts=1", &with("Bearer other"), &large);
    assert_eq!((refused.status, refused.error("")), (401, "Invalid token"));
    assert_eq!(
        case.write("cam?ts=1", &with("Bearer secret"), b"v").status,
        200
    );
    // A restart keeps what was written.
    let Case { place, node, port } = case;
    assert!(node.stop().success());
    let name = format!("node-1-{}.toml", place.port);
    let config = place.directory.path().join(name);
    let node = Node::start(&config, &place.address());
    let case = Case { place, node, port }.opened(&with("Bearer secret"));
    let until = Instant::now() + PATIENCE;
    // 503 until the index has what the log has: never 404.
    let kept = loop {
        let kept = case.ask("GET", "/b/central/cam?ts=1", &with("Bearer secret"), b"");
        if kept.status != 503 || Instant::now() > until {
            break kept;
        }
    };
    assert_eq!((kept.status, &kept.body[..]), (200, &b"v"[..]));
}
