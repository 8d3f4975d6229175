//! Input that is easily misread: the command and the gateway store what was meant, or say why not.

use crate::support::gateway::Gateway;
use crate::support::streams::{pooled, rest_of};
use crate::support::{Cluster, fails, feed, succeeds, text};
use millrace::{ReaderConfig, shard_of_key};

/// Runs `append`, expects the exit code, and returns its standard error.
#[track_caller]
fn append(node: &Cluster, flags: &str, input: impl Into<Vec<u8>>, code: i32) -> String {
    let output = feed(node.command(&format!("append {flags}")), input);
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    text(&output.stderr)
}

#[test]
fn a_copy_into_other_shards_keeps_each_key_together_or_warns() {
    let node = pooled(1, 6);
    node.fill(&node.create("narrow", 2), 0..100);
    node.create("wide", 4);
    let lines = succeeds(node.command("read --stream narrow --format json"));
    let copy = |flags, code| append(&node, &format!("--format json {flags}"), &*lines, code);
    let gateway = Gateway::start(&node);
    let http = &gateway.http;
    let post = |query| {
        http.post(
            &format!("/v1/streams/wide/records?format=json{query}"),
            &lines,
        )
    };
    assert_eq!(copy("--stream wide --by-key", 0), "");
    post("&by_key=true").ok();
    let stored = rest_of(&mut node.reader(ReaderConfig::all().stream("wide")));
    assert_eq!(stored.len(), 200);
    assert!(stored.iter().all(|it| it.shard == shard_of_key(&it.key, 4)));

    assert_eq!(copy("--stream narrow", 0), "");
    assert_eq!(copy("--stream wide", 0).matches("--by-key").count(), 1);
    assert!(
        post("").headers["millrace-warning"]
            .to_str()
            .unwrap()
            .contains("by_key=true")
    );
    assert!(copy("--stream default", 1).contains("fix: pass --by-key"));
    assert_eq!(copy("--stream default --by-key", 0), "");
}

#[test]
fn each_line_of_a_dump_goes_to_its_stream() {
    let node = pooled(1, 2);
    node.create("orders", 2);
    let line = r#"{"shard":1,"stream":"orders","value":"tea"}"#;
    append(
        &node,
        "--format json",
        format!("{line}\n{{\"value\":\"plain\"}}"),
        0,
    );
    append(&node, "--format json --stream orders", line, 0);
    let said = append(&node, "--format json --stream default", line, 1);
    assert!(said.contains("belongs to stream orders"), "{said}");
    let gateway = Gateway::start(&node);
    let http = &gateway.http;
    http.post("/v1/streams/orders/records?format=json", line)
        .ok();
    http.post("/v1/records?format=json", line)
        .refused(400, "belongs to stream orders");
    assert_eq!(
        succeeds(node.command("read --stream orders --shard 1")),
        "tea\n".repeat(3)
    );
    assert_eq!(succeeds(node.command("read")), "plain\n");
}

#[test]
fn surprising_input_is_named() {
    let node = pooled(1, 1);
    let unmarked = Vec::from_iter("tea\n".encode_utf16().flat_map(u16::to_le_bytes));
    let gateway = Gateway::start(&node);
    let http = &gateway.http;
    assert!(append(&node, "--text", unmarked, 1).contains("with a byte order mark"));
    let objects = "{\"value\":1}\r{\"value\":2}\r";
    assert!(append(&node, "--format json", objects, 1).contains("carriage returns"));
    assert_eq!(succeeds(node.command("read")), "");

    let said = append(&node, "--label a=1,b=2", "a", 0);
    assert!(
        said.contains("--label a=1 --label b=2") && said.lines().count() == 1,
        "{said}"
    );
    assert_eq!(append(&node, "--label a=1,2", "a", 0), "");
    let answer = http.post("/v1/shards/0?label=a=1,b=2", "a");
    assert!(
        answer.headers["millrace-warning"]
            .to_str()
            .unwrap()
            .contains("&label=b=2")
    );
    let address = node.address(1);
    fails(
        node.command(&format!("status --node http://{address}")),
        &["not a URL", &format!("like {address}")],
    );
}
