//! Compacted streams keep the newest record of each key, for every kind of reader.

use crate::support::gateway::Gateway;
use crate::support::streams::rest_of;
use crate::support::tables::{Table, compacting, stop_cleaning};
use crate::support::{fails, succeeds, wait_until};
use millrace::blocking::Cursors;
use millrace::{CursorSetting, CursorsConfig, ErrorKind, ReaderConfig, Retention};
use serde_json::{Value, json};

#[test]
fn all_readers_get_the_newest_records_at_their_offsets() {
    let set = compacting(3);
    let said = succeeds(set.command("stream create prices --compact"));
    assert!(said.contains("keeps the newest of each key"), "{said}");
    crate::support::fails(set.command("stream create prices"), &["`--compact`"]);
    let mut table = Table::new("prices");
    table.write(&set, 0..3_000);
    let producer = set.producer_of("prices");
    producer.delete("7").unwrap().wait().unwrap();
    table.values.remove("7");
    let first = rest_of(&mut set.reader(ReaderConfig::new(0).stream("prices")));
    table.write_until_cleaned(&set, 2_000..2_100, 2);
    table.assert_read(&set);

    let kept = rest_of(&mut set.reader(ReaderConfig::new(0).stream("prices")));
    let is_old = |it: &&millrace::Message| it.offset.0 < first.len() as u64;
    let old = Vec::from_iter(kept.iter().filter(is_old));
    assert_eq!(old.len(), 2_900);
    assert!(old.iter().all(|it| **it == first[it.offset.0 as usize]));
    assert!(old.last().unwrap().is_delete());

    let from_time = ReaderConfig::new(0)
        .stream("prices")
        .from_time_us(old[50].timestamp_us);
    let by_time = kept
        .iter()
        .find(|it| it.timestamp_us >= old[50].timestamp_us);
    assert_eq!(
        set.reader(from_time).next_record().unwrap().as_ref(),
        by_time
    );
    let cursors =
        Cursors::connect(set.addresses(), &CursorsConfig::new().stream("prices")).unwrap();
    let cursor = cursors.set(0, "c", CursorSetting::time_us(old[50].timestamp_us));
    let cursor = cursor.unwrap();
    assert_eq!((cursor.offset, cursor.missed), (by_time.unwrap().offset, 0));
    assert_eq!(cursors.offsets(0).unwrap().start, 0);

    let lines = succeeds(set.command("read --stream prices --format json"));
    let gateway = Gateway::start(&set);
    let page = gateway
        .http
        .send("GET", "/v1/streams/prices/shards/0", &[], b"");
    for text in [&lines, &page.body] {
        let objects = text
            .lines()
            .map(|it| serde_json::from_str::<Value>(it).unwrap());
        let old = Vec::from_iter(objects.take(2_900));
        assert_eq!(old[7]["offset"], 8);
        assert_eq!(
            (&old[2_899]["key"], &old[2_899]["delete"]),
            (&json!("7"), &json!(true))
        );
    }
    set.wait_until_equal();
    succeeds(set.command("status --wait 60"));
}

#[test]
fn a_group_reaches_lag_0_behind_the_last_snapshot() {
    let mut node = compacting(1);
    let mut table = Table::create(&node, "prices");
    table.write_until_cleaned(&node, 0..100, 1);
    stop_cleaning(&mut node);
    let cursors =
        Cursors::connect(node.addresses(), &CursorsConfig::new().stream("prices")).unwrap();
    let hidden = millrace::wire::batch::hidden(1_000, b"");
    table.append_raw(&node, &hidden);
    succeeds(node.command("read --stream prices --group billing"));
    wait_until("lag 0", || {
        let all = cursors.list(0).unwrap();
        all.len() == 1 && all[0].lag == 0
    });
    let end = cursors.offsets(0).unwrap().end;
    succeeds(node.command(&format!("read --stream prices --to {end}")));
}

#[test]
fn nothing_else_removes_or_moves_a_key() {
    let node = compacting(1);
    let mut table = Table::create(&node, "prices");
    table.write(&node, 0..3_000);
    let config = CursorsConfig::new().stream("prices");
    let cursors = Cursors::connect(node.addresses(), &config.credentials(node.credentials()));
    let cursors = cursors.unwrap();
    let at_end = CursorSetting::end().trim_after(std::time::Duration::ZERO);
    cursors.set(0, "mark", at_end).unwrap();
    let refused = cursors.set(0, "__cleaned", at_end).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidInput);
    fails(
        node.command("stream grow prices --shards 2 --yes"),
        &["compacted"],
    );
    fails(
        node.command("stream set prices --retention-age 1s --yes"),
        &["compacted"],
    );
    let limited = Retention::new().compacted().bytes(1 << 30);
    assert!(node.streams().create("other", 1, limited).is_err());
    assert!(node.producer_of("prices").delete("").is_err());
    table.assert_read(&node);
}

#[test]
fn http_creates_such_a_stream_and_deletes_a_key() {
    let node = compacting(1);
    let http = &Gateway::start(&node).http;
    let made = http.send("PUT", "/v1/streams/prices", &[], br#"{"compact": true}"#);
    assert_eq!(made.json(200)["compact"], true);
    let post = |lines: &str| {
        let kind = [("content-type", "application/x-ndjson")];
        http.send(
            "POST",
            "/v1/streams/prices/records?format=json",
            &kind,
            lines.as_bytes(),
        )
    };
    post("{\"key\":\"a\",\"value\":1}\n{\"key\":\"a\",\"delete\":true}\n").json(200);
    post("{\"delete\":true}").json(400);
    post("{\"key\":\"a\",\"value\":1,\"delete\":true}").json(400);
    let read = rest_of(&mut node.reader(ReaderConfig::new(0).stream("prices")));
    assert_eq!(
        Vec::from_iter(read.iter().map(|it| it.is_delete())),
        [false, true]
    );
}
