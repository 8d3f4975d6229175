//! Workers over HTTP, and the ids with which a read of all shards resumes.

use crate::support::gateway::{Gateway, Http};
use crate::support::star::star;
use crate::support::streams::{pooled, values};
use crate::support::{Cluster, fails, succeeds, wait_until};
use millrace::{CursorsConfig, blocking::Cursors};
use serde_json::{Value, json};

const GROUP: &str = "/v1/streams/orders/groups/billing";

fn body(answer: &Value) -> String {
    json!({ "token": answer["token"] }).to_string()
}

/// Sends the token of an earlier answer.
fn ask(http: &Http, action: &str, after: &Value) -> Value {
    http.post(&format!("{GROUP}/{action}"), body(after))
        .json(200)
}

fn values_of(answer: &Value) -> Vec<String> {
    let records = answer["records"].as_array().unwrap().iter();
    records
        .map(|it| it["value"].as_str().unwrap().to_owned())
        .collect()
}

/// The next answer with records. `last` becomes the answer before it.
fn next_records(http: &Http, last: &mut Value) -> Value {
    let mut answer = last.clone();
    wait_until("records come", || {
        *last = answer.take();
        answer = ask(http, "receive?wait_s=1&count=1", last);
        !values_of(&answer).is_empty()
    });
    answer
}

#[test]
fn workers_share_a_stream_through_any_gateway_and_repeat_nothing() {
    let node = pooled(1, 4);
    let (orders, gateways) = (
        node.create("orders", 4),
        [(); 2].map(|()| Gateway::start(&node)),
    );
    let (mut workers, mut found, mut sent) = (Vec::new(), Vec::new(), 0);
    for count in [1, 2] {
        workers.resize(count, Value::Null);
        wait_until("the new worker gets records", || {
            node.fill(&orders, sent * 20..sent * 20 + 20);
            sent += 1;
            for answer in &mut workers {
                *answer = ask(
                    &gateways[sent as usize % 2].http,
                    "receive?wait_s=0",
                    answer,
                );
                found.extend(values_of(answer));
            }
            !values_of(&workers[count - 1]).is_empty()
        });
    }
    for answer in &workers {
        assert_eq!(
            ask(&gateways[0].http, "leave", answer)["notices"],
            json!([])
        );
    }
    let rest = succeeds(node.command("read --stream orders --group billing"));
    found.extend(rest.lines().map(str::to_owned));
    found.sort();
    assert_eq!(found, Vec::from_iter(values(&orders, 0..sent * 20)));
}

#[test]
fn the_previous_token_gives_records_back_or_only_renews() {
    let node = pooled(1, 1);
    node.create("orders", 1);
    let (gateway, mut last) = (Gateway::start(&node), Value::Null);
    let http = &gateway.http;
    http.post("/v1/streams/orders/records", "a\nb\nc\n").ok();
    for value in ["a", "b"] {
        let answer = next_records(http, &mut last);
        assert!(values_of(&ask(http, "receive?count=0", &last)).is_empty());
        let again = next_records(http, &mut last);
        assert_eq!([values_of(&answer), values_of(&again)], [[value], [value]]);
        last = answer;
    }
    for _ in 0..2 {
        assert_eq!(ask(http, "leave", &last)["notices"], json!([]));
    }
    assert_eq!(
        succeeds(node.command("read --stream orders --group billing")),
        "c\n"
    );
}

#[test]
fn a_wrong_token_is_refused() {
    let node = pooled(1, 1);
    node.create("orders", 1);
    let (gateway, receive) = (Gateway::start(&node), format!("{GROUP}/receive?wait_s=0"));
    let http = &gateway.http;
    let token = body(&ask(http, "receive", &Value::Null));
    http.post(&receive, format!("\u{feff}{token}\r\n")).ok();
    http.post(&receive, token.replace(":\"A", ":\"B"))
        .refused(400, "damaged");
    http.post(&receive, token.replace("token", "tokn"))
        .refused(400, "tokn");
    http.post(&format!("{receive}&from=3"), &token)
        .refused(400, "must be start, end, or -N");
    for path in [
        "/v1/groups/billing/receive",
        "/v1/streams/orders/groups/other/leave",
    ] {
        http.post(path, &token)
            .refused(404, "another group or stream");
    }
    node.streams().delete("orders").unwrap();
    node.create("orders", 1);
    wait_until("the token is refused", || {
        http.post(&receive, &token).status == 404
    });
}

#[test]
fn every_id_travels_with_data_and_resumes_all_shards() {
    let node = Cluster::new(1).shards(17).started();
    let gateway = Gateway::start(&node);
    node.append(0..3);
    let read = |format: &str, id: &mut String| {
        let path = format!("/v1/records?from=end&follow=false&count=5&format={format}");
        let text = gateway
            .http
            .send("GET", &path, &[("last-event-id", id)], b"")
            .ok();
        for event in text.split("\n\n") {
            if let Some(next) = event.lines().find_map(|it| it.strip_prefix("id: ")) {
                assert!(event.contains("data: "), "{event}");
                next.clone_into(id);
            }
        }
        text.matches("\"offset\"").count()
    };
    for (next, format) in [(3, "events"), (4, "lists")] {
        let mut id = String::new();
        assert_eq!(read(format, &mut id), 0);
        assert_eq!(
            gateway.http.get("/v1/records?from=end").headers["millrace-from"],
            id
        );
        node.append(next..next + 1);
        assert_eq!([(); 5].map(|()| read(format, &mut id)), [5, 5, 5, 2, 0]);
    }
}

#[test]
fn a_position_at_the_end_does_not_pass_in_a_later_stream() {
    let node = pooled(1, 1);
    let (gateway, path) = (Gateway::start(&node), "/v1/streams/orders/records?from=");
    node.fill(&node.create("orders", 1), 0..3);
    let end = &gateway.http.get(&format!("{path}end")).headers["millrace-from"];
    gateway.http.send("DELETE", "/v1/streams/orders", &[], b"");
    node.fill(&node.create("orders", 1), 0..9);
    let resumed = gateway
        .http
        .get(&format!("{path}{}", end.to_str().unwrap()));
    assert_eq!(resumed.json(409)["error"], "truncated");
}

#[test]
fn a_worker_at_a_secondary_goes_on_through_a_switch() {
    let [a, b] = star(1);
    let (gateway, mut answer, mut found) = (Gateway::start(&b), Value::Null, Vec::new());
    let mut work_to = |end: u64| {
        wait_until("the records come", || {
            let reply = gateway
                .http
                .post("/v1/groups/billing/receive?wait_s=1", body(&answer));
            if reply.status != 503 {
                answer = reply.json(200);
                found.extend(
                    answer["records"]
                        .as_array()
                        .unwrap()
                        .iter()
                        .map(|it| it["offset"].as_u64().unwrap()),
                );
            }
            found.last() == Some(&(end - 1)) && values_of(&answer).is_empty()
        })
    };
    a.append(0..10);
    work_to(10);
    a.switch_to(&b);
    b.append(10..20);
    work_to(20);
    assert_eq!(found, Vec::from_iter(0..20));
    gateway
        .http
        .post("/v1/groups/billing/leave", body(&answer))
        .ok();
    assert_eq!(succeeds(b.command("read --group billing")), "");
}

#[test]
fn the_fixes_for_missed_records_work_as_typed() {
    let node = Cluster::new(1)
        .shards(1)
        .pool(1)
        .with("log.segment_bytes = 4194304")
        .started();
    node.streams()
        .create("orders", 1, millrace::Retention::new().bytes(8_u64 << 20))
        .unwrap();
    for group in ["billing", "shell"] {
        succeeds(node.command(&format!("cursor set {group} --stream orders --from start")));
    }
    node.fill_mib("orders", 20);
    let cursors =
        Cursors::connect(node.addresses(), &CursorsConfig::new().stream("orders")).unwrap();
    wait_until("retention overtakes both", || {
        cursors.get(0, "shell").unwrap().missed > 0
    });
    let read = "read --stream orders --group shell --count 1";
    fails(node.command(read), &["add --skip-missed"]);
    assert!(!succeeds(node.command(&format!("{read} --skip-missed"))).is_empty());

    let (gateway, mut last) = (Gateway::start(&node), Value::Null);
    wait_until("the worker is refused", || {
        let reply = gateway
            .http
            .post(&format!("{GROUP}/receive?wait_s=1"), body(&last));
        if reply.status == 200 {
            last = reply.json(200);
        } else {
            reply.refused(416, "add skip_missed=true");
        }
        reply.status != 200
    });
    let mut notices = String::new();
    wait_until("records come", || {
        last = ask(&gateway.http, "receive?wait_s=1&skip_missed=true", &last);
        notices += &last["notices"].to_string();
        last["records"] != json!([])
    });
    assert!(notices.contains("missed"), "{notices}");
}

/// Works until an answer holds this record. Shard 1 has a new record for every request.
fn work_until(http: &Http, writer: &Http, answer: &mut Value, wanted: &str) {
    wait_until("the record comes", || {
        writer.post("/v1/shards/1", "busy").ok();
        let reply = http.post("/v1/groups/billing/receive?wait_s=1", body(answer));
        if reply.status != 503 {
            *answer = reply.json(200);
        }
        values_of(answer).iter().any(|it| it == wanted)
    });
}

#[test]
fn a_worker_that_has_read_a_lost_record_goes_on_at_the_cursor() {
    let [mut a, mut b] = star(2);
    let (at_a, mut answer) = (Gateway::start(&a), Value::Null);
    at_a.http.post("/v1/shards/0", "kept").ok();
    work_until(&at_a.http, &at_a.http, &mut answer, "kept");
    // Shard 1 stays at a place that both clusters have.
    let receive = |answer: &Value| {
        let path = "/v1/groups/billing/receive?wait_s=1";
        at_a.http.post(path, body(answer)).json(200)
    };
    wait_until("all is committed", || {
        answer = receive(&answer);
        values_of(&answer).is_empty()
    });
    b.wait_level_with(&a);
    b.kill(1);
    at_a.http.post("/v1/shards/0", "lost").ok();
    wait_until("the record comes", || {
        answer = receive(&answer);
        values_of(&answer) == ["lost"]
    });
    a.kill(1);
    b.start_node(1);
    b.promote();
    let at_b = Gateway::start(&b);
    at_b.http.post("/v1/shards/0", "new").ok();
    work_until(&at_b.http, &at_b.http, &mut answer, "new");
}

#[test]
fn a_secondary_reads_from_the_end_while_its_primary_is_down() {
    let [mut a, b] = star(1);
    a.append(0..10);
    b.wait_level_with(&a);
    let before = Gateway::start(&b);
    assert_eq!(before.http.get("/v1/shards/0?from=-1").records().len(), 1);
    a.kill(1);
    for gateway in [before, Gateway::start(&b)] {
        let get = |from| {
            gateway
                .http
                .get(&format!("/v1/shards/0?level=committed&from={from}"))
        };
        assert_eq!(get("end").headers["millrace-next"], "10");
        assert_eq!(get("-3").records().len(), 3);
    }
}

#[test]
fn a_lease_outside_its_limits_is_refused() {
    let node = Cluster::new(1).started();
    let gateway = Gateway::start(&node);
    let ask = |lease| {
        gateway
            .http
            .post(&format!("/v1/groups/g/receive?lease_s={lease}"), "{}")
    };
    for lease in ["9", "3601", "1m", ""] {
        ask(lease).refused(400, "from 10 to 3600");
    }
    ask("3600").ok();
}
