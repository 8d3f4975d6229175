//! What arrives equals what was written, or the difference is counted. No record blocks its entry.
//!
//! The expected form of a label at a ReductStore is worked out here, from the manual's rules and
//! without the product's code. `SEED` chooses other random records.

use crate::forward::edge::{Edge, task};
use crate::forward::kit::store::{Store, TOKEN};
use crate::forward::store;
use crate::support::{ports, wait_until};
use millrace::client::NewRecord;
use millrace::client::driver::ReaderConfig;
use millrace::client::driver::blocking::Reader;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read;

type Labels = BTreeMap<Vec<u8>, Vec<u8>>;
/// Labels and value, by entry and time.
type Contents = BTreeMap<(Vec<u8>, u64), (Labels, Vec<u8>)>;

const TYPE: &[u8] = b"content-type";

/// A millrace that takes records for the bucket `edge`, and a task that sends to it.
fn central(tasks: &str) -> (Edge, String) {
    let mut node = Edge::start("", tasks);
    let address = format!("127.0.0.1:{}", ports::reserve(1));
    node.stop();
    node.change("\"off\"", &format!("{address:?}"));
    node.go_on();
    let to = format!("[[forward]]\nname = \"on\"\nurl = \"http://{address}\"\nbucket = \"edge\"\n");
    (node, to)
}

fn append(edge: &Edge, contents: &Contents, is_update: bool) {
    let producer = edge.producer();
    for ((entry, time), (labels, value)) in contents {
        let mut record = NewRecord::new(value.clone()).key(entry.clone());
        record.labels.extend(labels.clone());
        let record = record.timestamp_us(*time);
        let sent = if is_update {
            producer.update(record)
        } else {
            producer.send(record)
        };
        assert!(sent.is_ok());
    }
    producer.finish().unwrap();
}

/// Applies an update, in which an empty value removes a label.
fn change(labels: &mut Labels, update: Labels) {
    for (name, value) in update {
        if value.is_empty() {
            labels.remove(&name);
        } else {
            labels.insert(name, value);
        }
    }
}

/// What a node's log holds, with the updates applied.
fn logged(node: &Edge) -> Contents {
    let config = ReaderConfig::new(0).from_offset(0);
    let mut reader = Reader::connect([node.place.address()], &config).unwrap();
    let mut contents = Contents::new();
    while let Some(batch) = reader.next_batch().unwrap() {
        for (_, record) in batch.records() {
            let labels = record.labels();
            let labels = labels.map(|(name, value)| (name.to_vec(), value.to_vec()));
            let place = (record.key.to_vec(), record.timestamp);
            if batch.is_update() {
                change(&mut contents.get_mut(&place).unwrap().0, labels.collect());
            } else {
                contents.insert(place, (labels.collect(), record.value.to_vec()));
            }
        }
    }
    contents
}

/// The records of an entry at a ReductStore: the text of each one's header, and its value.
fn stored(store: &Store, entry: &str) -> BTreeMap<u64, (String, Vec<u8>)> {
    let config = ureq::Agent::config_builder().proxy(None);
    let config = config.input_buffer_size(1 << 20);
    let agent = config.max_response_header_size(1 << 20).build().new_agent();
    let path = format!("{}/api/v1/b/central/{entry}", store.url());
    let token = format!("Bearer {TOKEN}");
    let query = agent.post(format!("{path}/q"));
    let query = query.header("authorization", &token);
    let mut answer = query.send(r#"{"query_type":"QUERY"}"#).expect(entry);
    let answer = answer.body_mut().read_to_string().unwrap();
    let id = serde_json::from_str::<Value>(&answer).unwrap()["id"].take();
    let mut records = BTreeMap::new();
    loop {
        let page = agent.get(format!("{path}/batch?q={id}"));
        let page = page.header("authorization", &token).call().expect(entry);
        let (head, body) = page.into_parts();
        let headers = head.headers.iter().filter_map(|(name, text)| {
            let time = name.as_str().strip_prefix("x-reduct-time-")?;
            Some((time.parse().unwrap(), text.to_str().unwrap()))
        });
        let mut body = body.into_reader();
        for (time, text) in BTreeMap::<u64, _>::from_iter(headers) {
            let (length, rest) = text.split_once(',').unwrap();
            let mut value = vec![0; length.parse().unwrap()];
            body.read_exact(&mut value).unwrap();
            records.insert(time, (rest.to_owned(), value));
        }
        if head.status == 204 || head.headers["x-reduct-last"] == "true" {
            return records;
        }
    }
}

/// Percent-encodes what is not `wanted`, what is not printable ASCII, and blanks at the ends.
fn percent(bytes: &[u8], wanted: impl Fn(u8) -> bool) -> Vec<u8> {
    let one = |(at, byte): (usize, &u8)| {
        let is_inner = b" \t".contains(byte) && at > 0 && at + 1 < bytes.len();
        if wanted(*byte) && (byte.is_ascii_graphic() || is_inner) {
            vec![*byte]
        } else {
            format!("%{byte:02X}").into_bytes()
        }
    };
    bytes.iter().enumerate().flat_map(one).collect()
}

/// The labels of a write or an update as a ReductStore gets them, and how many of them differ.
fn as_held(entry: &[u8], labels: &Labels, is_update: bool) -> (Labels, u64) {
    let token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    let name_of = |name: &[u8]| match name {
        b"" => b"%".to_vec(),
        _ if name.iter().copied().all(token) => name.to_vec(),
        _ => percent(name, |byte| token(byte) && byte != b'%'),
    };
    let is_route = entry.ends_with(b"/q") || entry.ends_with(b"/batch") || entry == b"rename";
    let has_capital = |name: &Vec<u8>| name_of(name).iter().any(u8::is_ascii_uppercase);
    let can_go_alone = !is_route && !labels.keys().any(has_capital);
    let (mut held, mut differ) = (Labels::new(), 0);
    for (name, value) in labels {
        let has = |byte| value.contains(&byte);
        let is_quoted = value.starts_with(b"\"") || (has(b'"') && has(b','));
        let is_plain = percent(value, |_| true) == *value;
        let text = match &name[..] {
            TYPE if is_update => {
                differ += 1;
                continue;
            }
            TYPE if has(b',') || !is_plain => percent(value, |byte| !b",%".contains(&byte)),
            TYPE => value.clone(),
            _ if is_plain && (can_go_alone || !is_quoted) => value.clone(),
            _ => percent(value, |byte| !b"\"%".contains(&byte)),
        };
        differ += u64::from(name_of(name) != *name || text != *value);
        held.insert(name_of(name), text);
    }
    (held, differ)
}

/// The header with which a ReductStore lists a record, behind the length.
fn as_listed(mut labels: Labels) -> String {
    let content_type = labels.remove(TYPE);
    let pair = |(name, value): (Vec<u8>, Vec<u8>)| {
        let quote: &[u8] = if value.contains(&b',') { b"\"" } else { b"" };
        [&name[..], b"=", quote, &value, quote].concat()
    };
    let mut parts: Vec<_> = labels.into_iter().map(pair).collect();
    parts.sort();
    parts.insert(
        0,
        content_type.unwrap_or(b"application/octet-stream".into()),
    );
    String::from_utf8(parts.join(&b',')).unwrap()
}

fn assert_stored(store: &Store, expected: &Contents) {
    let mut entries = BTreeMap::new();
    for ((entry, time), (labels, value)) in expected {
        let entry = std::str::from_utf8(entry).unwrap();
        let records = entries.entry(entry).or_insert_with(|| stored(store, entry));
        let (header, own) = records.remove(time).expect(entry);
        assert_eq!(header, as_listed(labels.clone()), "{entry} at {time}");
        assert!(own == *value, "the value of {entry} at {time}");
    }
    assert!(entries.values().all(BTreeMap::is_empty));
}

fn assert_arrives(node: &Edge, expected: &Contents) {
    let arrived = logged(node);
    for (place, record) in expected {
        let own = arrived.get(place);
        assert_eq!(own.map(|own| &own.0), Some(&record.0), "{place:?}");
        assert!(own == Some(record), "the value of {place:?}");
    }
    assert_eq!(arrived.len(), expected.len());
}

fn assert_lost(task: &Value, refused: u64) {
    let lost = json!({"overflow": 0, "refused": refused, "removed": 0, "ring": 0, "trimmed": 0});
    assert_eq!(task["lost"], lost, "{task}");
    let counts = &task["counts"];
    assert!(counts["resent"] == 0 && counts["conflicts"] == 0, "{task}");
}

fn labels() -> impl Strategy<Value = Labels> {
    let texts = |pattern: &'static str| pattern.prop_map(String::into_bytes);
    let name = prop_oneof![
        8 => texts("[a-c]{1,2}[%.$]?"),
        1 => texts("[aB][aB]"),
        1 => texts("[a@ =,\"\u{fc}]{0,2}"),
        1 => texts("x(?s:.){1,3}"),
    ];
    let value = prop_oneof![
        4 => texts("(a|B|87%|%25|%0A|\"|,|=| |\t|\\\\){0,5}"),
        1 => texts("\\{\"x\":1,\"y\":\\[2, 3\\]\\}"),
        2 => texts("(?s:.){0,6}"),
        1 => prop::collection::vec(any::<u8>(), 0..6),
    ];
    let content_type = "text/plain; charset=utf-8|application/octet-stream|a%,b|\u{e9}%";
    let labels = prop::collection::btree_map(name, value, 0..4);
    let both = (labels, prop::option::weighted(0.3, texts(content_type)));
    both.prop_map(|(mut labels, content_type)| {
        labels.extend(content_type.map(|text| (TYPE.to_vec(), text)));
        labels
    })
}

/// Records, and updates for some of them.
fn random_records(seed: u64) -> [Contents; 2] {
    let mut runner = TestRunner::new(Config {
        rng_seed: RngSeed::Fixed(seed),
        ..Config::default()
    });
    let part = "(q|batch|rename|resent|wal|Q|[a-zA-Z0-9_-]{1,8})";
    let names = proptest::string::string_regex(&format!("{part}(/{part}){{0,2}}")).unwrap();
    let mut entries = ["arm", "arm/q", "line1/batch", "rename", "q"]
        .map(String::from)
        .to_vec();
    entries.extend((0..5).map(|_| names.new_tree(&mut runner).unwrap().current()));
    let size = prop_oneof![60 => 0..40_usize, 4 => Just(0), 1 => 500_000..700_000_usize];
    let record = (labels(), size, prop::option::weighted(0.3, labels()));
    let [mut written, mut updates] = [const { Contents::new() }; 2];
    for time in 0..300 {
        let (labels, size, update) = record.new_tree(&mut runner).unwrap().current();
        let place = (entries[time as usize % 10].clone().into_bytes(), time);
        let update = update.filter(|labels| !labels.is_empty());
        updates.extend(update.map(|labels| (place.clone(), (labels, Vec::new()))));
        written.insert(place, (labels, vec![time as u8; size]));
    }
    [written, updates]
}

fn one(entry: &str, time: u64, labels: Labels, value: &str) -> Contents {
    Contents::from([((entry.into(), time), (labels, value.into()))])
}

#[test]
fn a_value_is_never_run_as_a_query() {
    let store = store();
    let more = "prefix = \"arm\"";
    let edge = Edge::start("", &task("copy", &store.url(), &store, more));
    edge.append("left", 1..=3);
    edge.wait_until_sent("copy", 3);
    let remove = r#"{"query_type":"REMOVE","start":0,"stop":100}"#;
    for (queued, entry) in (4..).zip(["left/q", "q", "batch"]) {
        append(&edge, &one(entry, 1, Labels::new(), remove), false);
        assert_lost(&edge.wait_until_sent("copy", queued), 0);
        let entry = format!("arm/{entry}");
        assert_stored(&store, &one(&entry, 1, Labels::new(), remove));
    }
    assert_eq!(stored(&store, "arm/left").len(), 3);
}

/// A backfill makes the sender ask the target about every record, as a restart does.
#[test]
fn large_and_many_labels_block_no_entry() {
    let store = store();
    let (node, to_node) = central("");
    let edge = Edge::start("", &(task("copy", &store.url(), &store, "") + &to_node));
    let label = |name: &str, byte, size| (name.into(), vec![byte; size]);
    let mut written = Contents::new();
    for time in 0..80 {
        written.extend(one("a/q", time, [label("k", b'v', 1_700)].into(), "value"));
    }
    written.extend(one("b", 1, [label("k", 0xE9, 45_000)].into(), "large"));
    let many = (0..300).map(|name| label(&format!("n{name}"), b'v', 1));
    written.extend(one("b", 2, many.collect(), "many"));
    let too_large = ["x", "y", "z"].map(|name| label(name, 0xE9, 60_000));
    append(&edge, &one("c", 1, too_large.into(), "lost"), false);
    written.extend(one("c", 2, Labels::new(), "after the lost one"));
    append(&edge, &written, false);
    for name in ["copy", "on"] {
        let task = edge.wait_until_sent(name, 84);
        assert_lost(&task, 1);
        assert!(task["last_loss"].as_str().unwrap().contains("fix: put"));
        edge.run(&["forward", "backfill", name, "--entries", "a/q,b"]);
        wait_until("the target has them already", || {
            edge.task(name)["counts"]["delivered"] == 83 + 82
        });
        assert_lost(&edge.task(name), 1);
    }
    assert_arrives(&node, &written);
    for ((entry, _), (labels, _)) in &mut written {
        *labels = as_held(entry, labels, false).0;
    }
    assert_stored(&store, &written);
}

#[test]
fn a_full_store_makes_the_task_wait_and_smaller_records_pass() {
    let mut store = store();
    store.restart_with(&[("RS_ENGINE_MAX_STORAGE_SIZE", "200000")]);
    let edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    let large = one("camera-1", 0, Labels::new(), &"x".repeat(300_000));
    append(&edge, &large, false);
    for time in 1..=4 {
        edge.append("camera-1", [time]);
        wait_until("the small record passes", || {
            edge.run(&["forward", "resume", "copy"]);
            edge.task("copy")["counts"]["delivered"] == time
        });
    }
    wait_until("the task waits", || {
        let task = edge.task("copy");
        task["status"] == "waiting_for_credit" && task["cause"] == "500 storage limit exceeded"
    });
    store.restart();
    edge.run(&["forward", "resume", "copy"]);
    assert_lost(&edge.wait_until_sent("copy", 5), 0);
    assert_eq!(stored(&store, "camera-1")[&0].1.len(), 300_000);
}

mod counted {
    use super::*;
    use crate::support::counts::seed;

    /// The edge sends to a ReductStore and to a millrace, which sends on to another millrace.
    #[test]
    fn random_names_and_labels_arrive_equal_or_are_counted() {
        let [mut written, updates] = random_records(seed());
        let store = store();
        let (last, to_last) = central("");
        let (middle, to_middle) = central(&to_last);
        let edge = Edge::start("", &(task("copy", &store.url(), &store, "") + &to_middle));
        let (mut held, mut differ, mut queued) = (Contents::new(), 0, 0);
        for (round, is_update) in [(&written.clone(), false), (&updates, true)] {
            append(&edge, round, is_update);
            queued += round.len() as u64;
            for (place, (labels, value)) in round {
                let (arrives, count) = as_held(&place.0, labels, is_update);
                differ += count;
                if is_update {
                    change(&mut held.get_mut(place).unwrap().0, arrives);
                    change(&mut written.get_mut(place).unwrap().0, labels.clone());
                } else {
                    held.insert(place.clone(), (arrives, value.clone()));
                }
            }
            for (from, to) in [(&edge, &middle), (&middle, &last)] {
                let task = from.wait_until_sent("on", queued);
                assert_arrives(to, &written);
                assert_lost(&task, 0);
                assert_eq!(task["counts"]["encoded_labels"], 0);
            }
            let task = edge.wait_until_sent("copy", queued);
            assert_stored(&store, &held);
            assert_lost(&task, 0);
            assert_eq!(task["counts"]["encoded_labels"], differ);
        }
        let row = format!("millrace_forward_encoded_labels_total{{task=\"copy\"}} {differ}\n");
        assert!(edge.page("metrics").contains(&row));
        let list = edge.run(&["forward", "list"]);
        assert!(
            list.contains(&format!("copy: {differ} labels arrived changed")),
            "{list}"
        );
    }
}
