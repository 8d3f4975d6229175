//! The manual's loop and recipe for HTTP workers, run by Node as they are printed.

use crate::support::gateway::Gateway;
use crate::support::streams::{pooled, values};
use crate::support::{die_with_us, succeeds, wait_until};
use lab::local::process::Process;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

const PAGE: &str = include_str!("../../../docs/clients/http.md");

/// What the manual leaves to its reader. The first answers to the loop and to the handler are those
/// of a proxy in trouble. With 0, none comes.
const OWN_PART: &str = r#"
const [real, ofLoop, ofHandler] = [fetch, [0, 429, 502, 504], [0, 429, 503]];
globalThis.fetch = async (url, request) => {
  const status = (url.includes("failed") ? ofHandler : ofLoop).pop();
  if (status === 0) throw new TypeError("fetch failed");
  return status ? new Response('{"message":"proxy"}', { status }) : real(url, request);
};
async function ship(record) {
  if (record.value.endsWith(" 7")) throw new Error("always");
  console.log(record.value);
}
"#;

#[test]
fn the_printed_worker_outlives_a_proxy_and_sets_a_bad_record_aside() {
    let node = pooled(1, 5);
    let orders = node.create("orders", 4);
    node.create("failed", 1);
    node.fill(&orders, 0..500);
    let (gateway, script, output) = (Gateway::start(&node), node.file("w.mjs"), node.file("out"));
    let section = PAGE.split("## Workers").nth(1).unwrap();
    let blocks = section
        .split("```js")
        .skip(1)
        .map(|it| it.split("```").next().unwrap());
    let printed = String::from_iter(blocks).replace("localhost:7080", &gateway.http.address);
    fs::write(&script, OWN_PART.to_owned() + &printed).unwrap();
    let mut command = Command::new("node");
    command
        .arg(script)
        .stdout(fs::File::create(&output).unwrap());
    die_with_us(&mut command);
    let mut worker = Process::start(&mut command).unwrap();
    wait_until("each record is handled or set aside", || {
        assert_eq!(worker.ended(), None);
        let aside = succeeds(node.command("read --stream failed"));
        let all = fs::read_to_string(&output).unwrap() + &aside;
        aside.ends_with(" 7\n")
            && BTreeSet::from_iter(all.lines().map(str::to_owned)) == values(&orders, 0..500)
    });
}

#[test]
fn a_chosen_lease_keeps_the_shard_of_a_slow_worker() {
    let node = pooled(1, 1);
    node.fill(&node.create("orders", 1), 0..3);
    let gateway = Gateway::start(&node);
    let receive = |query: &str, last: &mut Value| {
        let path = format!("/v1/streams/orders/groups/g/receive?count=1&wait_s=1{query}");
        let body = json!({ "token": last["token"] }).to_string();
        *last = gateway.http.post(&path, body).json(200);
        last["records"][0]["offset"].as_u64()
    };
    let (mut slow, mut rival) = (Value::Null, Value::Null);
    wait_until("a record comes", || {
        receive("&lease_s=600", &mut slow) == Some(0)
    });
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(15) {
        assert_eq!(receive("", &mut rival), None);
    }
    receive("&lease_s=600", &mut slow);
    assert_eq!(slow["notices"], json!([]));
    let cursor = gateway.http.get("/v1/streams/orders/shards/0/cursors/g");
    assert_eq!(cursor.json(200)["offset"], 1);
}
