//! Streams through the commands, the gateway and the load generator.

use crate::support::gateway::Gateway;
use crate::support::loadgen::loadgen;
use crate::support::streams::{pooled, rest_of};
use crate::support::{assert_appended, fails, feed, succeeds};
use millrace::{NewRecord, ReaderConfig};

#[test]
fn the_commands_change_nothing_without_yes_and_name_each_fix() {
    let node = pooled(1, 4);
    let says = |words| succeeds(node.command(words));
    for _ in 0..2 {
        assert!(says("stream create orders --shards 3 --retention-age 7d").contains("keeps 7d"));
    }
    assert_appended(&feed(
        node.command("append --stream orders --shard 2"),
        "a\nb\n",
    ));
    // A repair writes blocks, so the sizes in the last two columns may grow.
    let without_sizes = |said: String| {
        let first_cells = |line: &str| {
            let cells = line.split("  ").map(str::trim).filter(|it| !it.is_empty());
            Vec::from_iter(cells.take(3).map(str::to_owned))
        };
        Vec::from_iter(said.lines().map(first_cells))
    };
    let list = without_sizes(says("stream list"));
    says("stream delete orders");
    says("stream set orders --retention-bytes 1GiB");
    for (words, why) in [
        ("stream create orders", "other settings"),
        ("stream create found-1", "reserved"),
        ("stream delete default --yes", "cannot be deleted"),
        ("stream delete none --yes", "does not exist"),
        ("append --stream none", "does not exist"),
        ("cursor set c --stream orders --from 1", "--shard"),
        ("read --stream orders --from 1", "--shard"),
        ("read --stream orders --shard 3", "3"),
    ] {
        fails(node.command(words), &[why]);
    }
    assert_eq!(without_sizes(says("stream repair")), list);
    assert_eq!(
        says("read --stream orders --group billing --count 1"),
        "a\n"
    );
    assert_eq!(says("read --stream orders --group billing"), "b\n");
    assert_eq!(says("read --all"), "");
    assert_eq!(
        says("cursor list --stream orders")
            .matches("billing")
            .count(),
        3
    );
    says("cursor set billing --stream orders --from start");
    assert_eq!(says("read --stream orders --group billing"), "a\nb\n");
    says("cursor delete billing --stream orders --shard 2");
    assert_eq!(
        says("cursor delete billing --stream orders")
            .lines()
            .count(),
        2
    );
    fails(
        node.command("cursor delete billing --stream orders"),
        &["NoSuchCursor"],
    );
    says("stream delete orders --yes");
    assert!(!says("stream list").contains("orders"));
}

#[test]
fn the_fix_for_a_missing_stream_works_as_printed() {
    let node = pooled(1, 1);
    let append = || node.command("append --stream orders");
    fails(append(), &["`millrace stream create NAME`"]);
    succeeds(node.command("stream create orders"));
    assert_appended(&feed(append(), "a\n"));
}

/// The Python tests hold the same keys against the same formula.
#[test]
fn the_command_rust_and_http_agree_on_the_shards_of_keys() {
    let node = pooled(1, 5);
    node.create("orders", 5);
    let keys = || (0..10_000).map(|it| format!("key-{it}"));
    let lines: String = keys()
        .map(|it| format!("{{\"key\":{it:?},\"value\":\"\"}}\n"))
        .collect();
    assert_appended(&feed(
        node.command("append --stream orders --format json"),
        lines.clone(),
    ));
    Gateway::start(&node)
        .http
        .post("/v1/streams/orders/records?format=json", lines)
        .ok();
    let records = Vec::from_iter(keys().map(|it| NewRecord::new("").key(it)));
    node.producer_of("orders")
        .send_many(&records)
        .unwrap()
        .wait()
        .unwrap();
    let found = rest_of(&mut node.reader(ReaderConfig::all().stream("orders")));
    assert_eq!(found.len(), 30_000);
    assert!(
        found
            .iter()
            .all(|it| u32::from(it.shard.0) == crc32fast::hash(&it.key) % 5)
    );
}

#[test]
fn the_gateway_manages_streams_and_resumes_a_read_of_all_shards() {
    let node = pooled(1, 2);
    let gateway = Gateway::start(&node);
    let (http, path) = (&gateway.http, |rest: &str| {
        format!("/v1/streams/orders{rest}")
    });
    let send = |method, body: &str| http.send(method, &path(""), &[], body.as_bytes());
    let field = |events: &str, name| {
        Vec::from_iter(
            events
                .lines()
                .filter_map(|it| it.strip_prefix(name))
                .map(str::to_owned),
        )
    };
    let mut old_id = None;
    for _ in 0..2 {
        http.get(&path("/shards")).refused(404, "does not exist");
        send("PUT", r#"{"shard": 2}"#).refused(400, "no setting");
        assert_eq!(
            send("PUT", "\u{feff}{\"shards\": 2}\r\n").json(200)["shards"],
            2
        );
        send("PUT", "").refused(409, "other settings");
        send("PATCH", r#"{"retention_age_s": 60.0}"#).ok();
        assert_eq!(http.get("/v1/streams").json(200)[1]["retention_age_s"], 60);
        assert_eq!(
            http.post(&path("/shards/0"), "a\nb\n").json(200)["first"],
            0
        );
        http.post(&path("/shards/1"), "c\nd\n").ok();
        let (mut id, mut values) = (String::new(), Vec::new());
        for _ in 0..4 {
            let headers = [("accept", "text/event-stream"), ("last-event-id", &id)];
            let events = http
                .send("GET", &path("/records?format=lines&count=1"), &headers, b"")
                .ok();
            values.push(field(&events, "data: ").remove(0));
            id = field(&events, "id: ").pop().unwrap();
        }
        values.sort();
        assert_eq!(values.concat(), "abcd");
        let follow = path(&format!("/records?from={id}&follow=true&count=1"));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| http.get(&follow).records());
            http.post(&path("/shards/1"), "e\n").ok();
            assert_eq!(waiting.join().unwrap()[0]["shard"], 1);
        });
        if let Some(id) = old_id.replace(id) {
            assert_eq!(
                http.get(&path(&format!("/records?from={id}"))).json(409)["error"],
                "truncated"
            );
        }
        assert_eq!(send("DELETE", "").status, 204);
    }
}

#[test]
fn a_reconnect_keeps_the_start_time_of_silent_shards() {
    let node = pooled(1, 0);
    let gateway = Gateway::start(&node);
    let read = |id: &str| {
        let headers = [("accept", "text/event-stream"), ("last-event-id", id)];
        let path = "/v1/records?from_time=now&follow=false&format=lines";
        gateway.http.send("GET", path, &headers, b"").ok()
    };
    let first = read("");
    gateway.http.post("/v1/records", "between\n").ok();
    let id = first.lines().find_map(|it| it.strip_prefix("id: "));
    assert!(read(id.unwrap()).contains("data: between"));
}

#[test]
fn a_running_gateway_learns_of_a_larger_pool() {
    let mut node = pooled(1, 0);
    let gateway = Gateway::start(&node);
    gateway.http.get("/v1/streams").ok();
    for (pool, name) in [(1, "a"), (2, "b")] {
        node.stop(1);
        node = node.pool(pool).started();
        node.create(name, 1);
        gateway
            .http
            .post(&format!("/v1/streams/{name}/records"), "x\n")
            .ok();
    }
}

#[test]
fn the_load_generator_writes_reads_and_verifies_a_stream() {
    let mut node = pooled(1, 2);
    node.fill(&node.create("old", 2), 0..100);
    node.streams().delete("old").unwrap();
    node.create("orders", 2);
    let (folder, place) = (
        node.file(""),
        format!("--stream orders --nodes {}", node.address(1)),
    );
    let run = |words: String| {
        let mut command = loadgen();
        command.args(words.split(' ')).current_dir(&folder);
        succeeds(command)
    };
    run(format!(
        "run {place} --seconds 1 --warmup 0 --rate 5000 --key-count 9 --readers 1 --ledger l"
    ));
    assert!(run(format!("read {place} --all")).contains(" 0 never read"));
    assert_eq!(succeeds(node.command("read")), "");
    node.stop(1);
    let verdict = run("verify --ledger l --data node-1".to_owned());
    assert!(
        !verdict.contains("trimmed") && !verdict.contains("acked 0"),
        "{verdict}"
    );
}
