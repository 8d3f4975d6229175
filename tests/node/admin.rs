//! Health, status, metrics and admin commands of three real nodes, over HTTP and the command line.
//!
//! The tests check only numbers that they have changed themselves.

use crate::support::http::{append_lines, ask_as, fixed_on_node_1, get, led_by_node_1, order};
use crate::support::{Cluster, Node, Place, finish, millrace, text, wait_until};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Runs `millrace link ...` at a node. Returns the exit code and the output.
fn order_link(set: &Cluster, node: usize, action: &str, peer: u32) -> (Option<i32>, String) {
    let mut command = set.operator();
    command.args([
        "link",
        action,
        &peer.to_string(),
        "--node",
        &set.address(node),
    ]);
    let output = finish(command);
    (
        output.status.code(),
        text(&output.stdout) + &text(&output.stderr),
    )
}

/// The link from node 1 to `peer` as the status of node 1 has it.
fn link_to(set: &Cluster, peer: u64) -> Value {
    let (code, body) = get(set, 1, "/status");
    assert_eq!(code, 200, "{body}");
    let status: Value = serde_json::from_str(&body).unwrap();
    let links = status["links"].as_array().unwrap();
    let link = links.iter().find(|link| link["peer"] == peer);
    link.unwrap_or_else(|| panic!("no link to {peer} in {body}"))
        .clone()
}

/// Waits until the link from node 1 to `peer` is as it should be.
fn wait_for_link(set: &Cluster, peer: u64, what: &str, is: impl Fn(&Value) -> bool) -> Value {
    let mut last = Value::Null;
    wait_until(what, || {
        last = link_to(set, peer);
        is(&last)
    });
    // In the metrics the link has this status and no other.
    let page = metrics(&get(set, 1, "/metrics").1);
    let name = last["status"].as_str().unwrap();
    let labels = format!("origin=\"7\",shard=\"0\",peer=\"{peer}\"");
    let of = |status: &str| {
        page[&format!("millrace_link_status{{{labels},status=\"{status}\"}}")] as u64
    };
    if link_to(set, peer)["status"] == last["status"] {
        for status in [
            "replicating",
            "waiting_for_credit",
            "paused",
            "disconnected",
        ] {
            assert_eq!(of(status), u64::from(status == name), "{status}: {what}");
        }
    }
    last
}

/// Parses the metrics page into samples by name and labels. Asserts that a scraper would accept it:
/// each family has help and type, names end in their unit, counters in `_total`, and buckets add
/// up.
fn metrics(page: &str) -> BTreeMap<String, f64> {
    assert!(page.ends_with("# EOF\n"), "{page}");
    let mut samples = BTreeMap::new();
    let mut family = (String::new(), String::new());
    let mut buckets = 0.0;
    for line in page.lines().filter(|line| *line != "# EOF") {
        if let Some(comment) = line.strip_prefix("# ") {
            let words: Vec<&str> = comment.splitn(3, ' ').collect();
            let [kind, name, rest] = words[..] else {
                panic!("a comment of three parts: {line}");
            };
            assert!(name.starts_with("millrace_"), "{line}");
            match kind {
                "HELP" => assert!(!rest.is_empty(), "{line}"),
                "TYPE" => family = (name.to_owned(), rest.to_owned()),
                "UNIT" => assert!(name.ends_with(&format!("_{rest}")), "{line}"),
                _ => panic!("no such comment: {line}"),
            }
            continue;
        }
        let (name, value) = line.rsplit_once(' ').expect("a sample has a value");
        let value: f64 = value.parse().expect("a sample's value is a number");
        let bare = name.split('{').next().unwrap();
        let suffix = bare.strip_prefix(&family.0);
        let suffix = suffix.unwrap_or_else(|| panic!("{line} is not of {family:?}"));
        match (family.1.as_str(), suffix) {
            ("counter", "_total") | ("gauge", "") => {}
            ("histogram", "_sum") => buckets = 0.0,
            ("histogram", "_count") => {}
            ("histogram", "_bucket") => {
                assert!(value >= buckets, "buckets add up: {line}");
                buckets = value;
                // The last bucket holds everything.
                if name.contains("le=\"+Inf\"") {
                    let count = name.replace("_bucket{", "_count{");
                    let count = count.replace("le=\"+Inf\",", "");
                    assert_eq!(samples.get(&count), Some(&value), "{line}");
                }
            }
            other => panic!("{other:?}: {line}"),
        }
        assert!(samples.insert(name.to_owned(), value).is_none(), "{line}");
    }
    let named = |part: &str| samples.keys().filter(|name| name.contains(part)).count();
    assert_eq!(
        named("le=\"+Inf\""),
        named("_seconds_count"),
        "each histogram ends with the bucket of everything"
    );
    samples
}

#[test]
fn a_node_serves_the_released_counters_and_its_problems() {
    let mut set = fixed_on_node_1(2).started();
    append_lines(&set, 1);
    let released = include_str!("../data/status/6f7f514-primary.json");
    let released: Value = serde_json::from_str(released).unwrap();
    let status = set.status(1);
    for part in ["/counters", "/shards/0/counters"] {
        for key in released.pointer(part).unwrap().as_object().unwrap().keys() {
            assert!(!status.pointer(part).unwrap()[key].is_null(), "{key}");
        }
    }
    assert!(status["counters"]["connections_accepted"].as_u64() > Some(0));
    assert_eq!(status["counters"]["zero_copy_sends_refused"], 0);
    assert_eq!(status["shards"][0]["whole_history"], true);
    set.kill(2);
    wait_until("the leader names both problems", || {
        let problems = set.status(1)["problems"].as_array().unwrap().clone();
        let kinds = problems.iter().map(|it| it["kind"].as_str().unwrap());
        kinds.eq(["cannot_commit", "peer_not_connected"])
    });
    let page = get(&set, 1, "/metrics").1;
    let sample = r#"millrace_problems{kind="cannot_commit",severity="unhealthy"}"#;
    assert_eq!(metrics(&page)[sample], 1.0);
    // Only the node's own problem fails its health check.
    assert_eq!(get(&set, 1, "/healthz").1.lines().count(), 1);
}

#[test]
fn a_node_alone_tells_what_it_did() {
    let set = led_by_node_1(1)
        .with("node.admin_control = false")
        .started();
    wait_until("healthy", || {
        get(&set, 1, "/healthz") == (200, "ok\n".to_owned())
    });
    let log = "{origin=\"7\",shard=\"0\"}";
    let before = metrics(&get(&set, 1, "/metrics").1);
    append_lines(&set, 3000);
    let moved = [
        "millrace_appends_total",
        "millrace_blocks_sealed_total",
        "millrace_written_bytes_total",
        "millrace_shard_committed_records",
        "millrace_append_latency_seconds_count",
        "millrace_append_latency_seconds_sum",
        "millrace_disk_write_latency_seconds_count",
        "millrace_shard_cpu_seconds_total",
    ];
    let mut after = BTreeMap::new();
    let now = |name: &str, page: &BTreeMap<String, f64>| page[&format!("{name}{log}")];
    wait_until("the page shows the appends", || {
        after = metrics(&get(&set, 1, "/metrics").1);
        now("millrace_shard_committed_records", &after) == 3000.0
    });
    for name in moved {
        assert!(
            now(name, &after) > now(name, &before),
            "{name} has not moved"
        );
    }
    assert_eq!(after["millrace_records_encoded_total"], 0.0);
    assert_eq!(now("millrace_crc_failures_total", &after), 0.0);
    let (code, body) = get(&set, 1, "/status");
    assert_eq!(code, 200);
    let page: Value = serde_json::from_str(&body).unwrap();
    let frame = set.node(1).status();
    let keys = |value: &Value| {
        value
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .collect::<Vec<_>>()
    };
    assert_eq!(keys(&page), keys(&frame));
    assert_eq!(page["shards"][0]["committed_offset"], 3000);
    assert!(page["shards"][0]["counters"]["bytes_written"].as_u64() > Some(3000 * 400));
    let (code, body) = get(&set, 1, "/links");
    assert!(code == 404 && body.contains("/healthz"), "{code} {body}");
    let (code, body) = order(&set, 1, "/links/2/pause", "");
    assert!(
        code == 403 && body.contains("node.admin_control"),
        "{code} {body}"
    );
}

#[test]
#[ignore = "scripts/check runs it"]
fn the_four_statuses_can_be_told_apart_and_links_paused() {
    let mut set = fixed_on_node_1(3);
    set.start_node(1);
    // Two of three are not there: no age since the epoch of the clock, and a reason.
    let link = link_to(&set, 2);
    assert_eq!(link["status"], "disconnected");
    assert!(link["since_ms"].as_u64().unwrap() < 60_000, "{link}");
    wait_until("unwell, with the reason", || {
        let (code, body) = get(&set, 1, "/healthz");
        code == 503 && body.contains("no open epoch")
    });
    set.start_node(2);
    set.start_node(3);
    for peer in [2, 3] {
        wait_for_link(&set, peer, "replicating", |link| {
            link["status"] == "replicating"
        });
    }
    paused_from_either_side(&set);
    // Its credit is 128 KiB: a suspended node soon runs out of it.
    set.node(2).signal(libc::SIGSTOP);
    append_lines(&set, 2000);
    let waits = |link: &Value| link["status"] == "waiting_for_credit";
    let link = wait_for_link(&set, 2, "waiting for credit", waits);
    assert_eq!(link["cause"], "credit exhausted");
    assert!(link["lag"]["bytes"].as_u64().unwrap() > 0, "{link}");
    set.node(2).signal(libc::SIGCONT);
    wait_for_link(&set, 2, "caught up", |link| link["lag"]["records"] == 0);
    set.kill(3);
    let link = wait_for_link(&set, 3, "disconnected", |link| {
        link["status"] == "disconnected"
    });
    assert_ne!(link["cause"], "", "{link}");
    assert_eq!(link["last_error"], link["cause"], "{link}");
    set.start_node(3);
    let link = wait_for_link(&set, 3, "connected", |link| link["status"] == "replicating");
    assert!(link["cause"] == "" && link["last_error"] != "", "{link}");
}

#[test]
fn a_follower_resumes_by_the_name_of_a_former_leader() {
    let set = led_by_node_1(3).started();
    for peer in [2, 3] {
        wait_for_link(&set, peer, "replicating", |link| {
            link["status"] == "replicating"
        });
    }
    let changed_links = |action| {
        let (code, said) = order_link(&set, 2, action, 1);
        assert_eq!(code, Some(0), "{said}");
        said.split(' ')
            .next()
            .and_then(|it| it.parse::<u32>().ok())
            .expect(&said)
    };
    let paused = changed_links("pause");
    wait_until("node 3 leads", || {
        let mut command = set.operator();
        command.args(["promote", "0", "3", "--node", &set.address(1)]);
        finish(command);
        set.node(2).status()["shards"][0]["leader"] == 3
    });
    assert_eq!(changed_links("resume"), paused);
}

#[test]
fn every_node_counts_the_padding_of_small_blocks() {
    let set = led_by_node_1(2).started();
    append_lines(&set, 1);
    for node in [1, 2] {
        let log = || set.node(node).status()["shards"][0].take();
        wait_until("the record", || log()["committed_offset"] == 1);
        let mut command = set.operator();
        command.args(["status", "--detail", "--node", &set.address(node)]);
        let table = text(&finish(command).stdout);
        let mut lines = table.lines().skip_while(|it| !it.contains("padding %"));
        let at = lines
            .next()
            .and_then(|it| it.find("padding %"))
            .expect(&table);
        let cell = lines
            .next()
            .and_then(|it| it[at..].split_whitespace().next());
        let percent: u64 = cell.and_then(|it| it.parse().ok()).expect(&table);
        assert!((70..100).contains(&percent), "{table}");
    }
}

#[test]
fn what_each_link_takes_is_told() {
    let set = led_by_node_1(2).started();
    let even = |link: &Value| link["status"] == "replicating" && link["lag"]["records"] == 0;
    wait_for_link(&set, 2, "replicating", even);
    let page = |node: usize| metrics(&get(&set, node, "/metrics").1);
    let of = |page: &BTreeMap<String, f64>, name: &str, peer: u32| {
        let row = format!("millrace_{name}{{origin=\"7\",shard=\"0\",peer=\"{peer}\"}}");
        // A link shows up with the first report that knows it.
        page.get(&row).copied().unwrap_or_default()
    };
    let before = page(1);
    append_lines(&set, 1000);
    wait_for_link(&set, 2, "even", even);
    // What they took shows in their reports, a little later.
    let bytes = 1000.0 * 400.0;
    wait_until("the follower's report", || {
        of(&page(2), "link_received_bytes_total", 1) > bytes
    });
    let grew = |name: &str| of(&page(1), name, 2) - of(&before, name, 2);
    wait_until("the leader's report", || {
        grew("link_sent_bytes_total") > bytes
    });
    for name in ["link_received_bytes_total", "link_cpu_seconds_total"] {
        assert!(grew(name) > 0.0, "{name}");
    }
    assert!(grew("replication_lag_seconds_count") > 0.0);
    let link = link_to(&set, 2);
    assert!(
        link["network"]["sent_bytes"].as_f64().unwrap() > bytes,
        "{link}"
    );
    assert!(link["cpu_s"].as_f64().unwrap() > 0.0, "{link}");
    // Nothing waits for the socket of a link that is even.
    wait_for_link(&set, 2, "nothing queued", |link| link["queued_bytes"] == 0);
    let row = "millrace_link_queued_bytes{origin=\"7\",shard=\"0\",peer=\"2\"}";
    wait_until("the same on the page", || page(1).get(row) == Some(&0.0));
}

fn paused_from_either_side(set: &Cluster) {
    // The two ports of a node are easily taken for each other.
    let mut command = millrace();
    command.args(["link", "pause", "2", "--node", &set.admin(1)]);
    let output = finish(command);
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    for word in [&set.admin(1)[..], "HTTP", "node.admin", "node.address"] {
        assert!(said.contains(word), "{word} is not in {said}");
    }
    let (code, said) = order_link(set, 1, "resume", 2);
    assert!(code == Some(0) && said.contains("has not paused"), "{said}");
    let (code, said) = order_link(set, 1, "pause", 9);
    assert!(
        code == Some(1) && said.contains("its peers are 2, 3"),
        "{said}"
    );
    // At the leader.
    let (code, said) = order_link(set, 1, "pause", 2);
    assert!(code == Some(0) && said.contains("1 of 1 links"), "{said}");
    let (_, said) = order_link(set, 1, "pause", 2);
    assert!(said.contains("were paused already"), "{said}");
    let is_paused = |link: &Value| link["status"] == "paused";
    let link = wait_for_link(set, 2, "paused by the leader", is_paused);
    assert_eq!(link["cause"], "manual");
    assert_eq!(link["cause_code"], "paused_here");
    append_lines(set, 200);
    let lags = |link: &Value| link["lag"]["records"].as_u64() >= Some(200);
    let link = wait_for_link(set, 2, "a paused link lags", |link| {
        is_paused(link) && lags(link)
    });
    assert_eq!(link["cause"], "manual", "{link}");
    // The lag is also reported in bytes, and its age grows even without new appends.
    let age = link["lag"]["seconds"].as_f64().expect("an age");
    wait_for_link(set, 2, "a growing age", |link| {
        let lag = &link["lag"];
        lag["seconds"].as_f64() > Some(age + 0.5) && lag["bytes"].as_u64() > Some(0)
    });
    // The follower is connected and knows all the same that it lacks something.
    wait_until("the follower is unwell", || {
        let (code, body) = get(set, 2, "/healthz");
        code == 503 && body.contains(" behind its leader") && body.contains("link resume 2")
    });
    let behind = metrics(&get(set, 2, "/metrics").1);
    let of =
        |name: &str| behind[&format!("millrace_shard_behind_{name}{{origin=\"7\",shard=\"0\"}}")];
    assert!(of("blocks") > 0.0 && of("seconds") >= 5.0);
    let (code, said) = order_link(set, 1, "resume", 2);
    assert!(code == Some(0) && said.contains("resumed"), "{said}");
    wait_until("the follower is well", || get(set, 2, "/healthz").0 == 200);
    let even = |link: &Value| link["lag"]["records"] == 0 && link["status"] == "replicating";
    wait_for_link(set, 2, "even again", even);
    // At the follower: both sides show it.
    let (code, said) = order_link(set, 2, "pause", 1);
    assert_eq!(code, Some(0), "{said}");
    let link = wait_for_link(set, 2, "paused by the follower", is_paused);
    assert_eq!(link["cause"], "follower: manual");
    assert_eq!(link["cause_code"], "paused_there");
    let status: Value = serde_json::from_str(&get(set, 2, "/status").1).unwrap();
    let following = &status["shards"][0]["following"];
    assert_eq!(following["leader"], 1, "{following}");
    assert_eq!(following["status"], "paused", "{following}");
    assert_eq!(following["cause"], "manual", "{following}");
    assert_eq!(following["cause_code"], "paused_here");
    append_lines(set, 10);
    assert_eq!(order_link(set, 2, "resume", 1).0, Some(0));
    wait_for_link(set, 2, "even again", even);
}

/// Any web page can make a browser `POST` to any address, including one that the page's own host
/// name resolves to.
#[test]
fn a_web_page_gives_no_orders() {
    let set = fixed_on_node_1(2).started();
    let runs = |link: &Value| link["status"] == "replicating";
    wait_for_link(&set, 2, "replicating", runs);
    let address = set.admin(1);
    let page = "user-agent: Mozilla/5.0\r\norigin: http://page.example\r\n";
    let order = |headers: &str| ask_as(&address, "POST", "/links/2/pause", headers);
    for (host, who) in [
        (&address[..], "page.example"),
        ("page.example", "page.example is not a host name"),
    ] {
        let own = page.replace("page.example", host);
        let headers = if host == address { page } else { &own };
        let (code, body) = order(&format!("host: {host}\r\n{headers}"));
        assert!(
            code == 403 && body.contains(who) && body.contains("fix: "),
            "{code} {body}"
        );
    }
    assert!(runs(&link_to(&set, 2)));
    let (code, body) = order(&format!("host: {address}\r\nuser-agent: curl/8.5.0\r\n"));
    assert_eq!(code, 200, "{body}");
    wait_for_link(&set, 2, "paused", |link| link["status"] == "paused");
}

#[test]
fn without_an_http_port_a_link_cannot_be_paused_and_says_why() {
    let place = Place::new();
    let _node = Node::start(&place.write_config(1, ""), &place.address());
    let mut command = millrace();
    command.args(["link", "pause", "2", "--node", &place.address()]);
    let output = finish(command);
    assert_eq!(output.status.code(), Some(1));
    let said = text(&output.stderr);
    assert!(said.contains("fix: set node.admin"), "{said}");
}

#[test]
fn a_taken_port_is_refused_by_its_key() {
    let set = led_by_node_1(1);
    let command = set.command_on(1, "serve");
    let _taken = std::net::TcpListener::bind(set.admin(1)).unwrap();
    crate::support::refuses(command, &["node.admin", &set.admin(1), "in use"]);
}

#[test]
fn a_node_waits_for_the_port_of_its_last_run() {
    let mut set = led_by_node_1(1);
    let taken = std::net::TcpListener::bind(set.admin(1)).unwrap();
    std::thread::spawn(|| {
        std::thread::sleep(Duration::from_millis(500));
        drop(taken);
    });
    set.start_node(1);
    wait_until("the node answers", || set.try_status(1).is_some());
    assert_eq!(get(&set, 1, "/status").0, 200);
}

#[test]
fn lines_are_json_with_an_entry_of_the_catalogue_and_a_normal_start_is_calm() {
    let mut set = fixed_on_node_1(2);
    set.start_node_with(1, "serve --set node.log=json");
    let file = set.file("node-1.log");
    let lines = || -> Vec<Value> {
        let text = std::fs::read_to_string(&file).unwrap();
        // The last one may be on its way.
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        let parse = |line| serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"));
        whole.lines().map(parse).collect()
    };
    let find = |id: &str| lines().into_iter().find(|line| line["id"] == id);
    // Alone it waits for the other node; that is no error.
    wait_until("it says what it waits for", || find("EpochWaits").is_some());
    set.start_node(2);
    wait_until("it leads", || find("EpochOpened").is_some());
    for id in ["EpochWaits", "EpochOpened"] {
        let line = find(id).unwrap();
        assert_eq!(
            (&line["level"], &line["log"]),
            (&"INFO".into(), &"7-0".into()),
            "{line}"
        );
    }
    let grave = lines().into_iter().find(|line| line["level"] == "ERROR");
    assert_eq!(grave, None);
}

/// An operator can change or remove the rate limit of a running catch-up. The follower starts after
/// the last append, because newly sealed blocks would raise its catch-up rate.
#[test]
#[ignore = "scripts/check runs it"]
fn the_pace_of_a_catch_up_is_set_while_it_runs() {
    const BEFORE: u64 = 2 << 20;
    const PACE: u64 = 256 << 10;
    const LINES: usize = 60_000;
    let mut set = led_by_node_1(3).started();
    let even = |link: &Value| link["status"] == "replicating" && link["lag"]["records"] == 0;
    wait_for_link(&set, 3, "replicating", even);
    set.stop(3);
    append_lines(&set, LINES);
    set.start_node_with(
        3,
        &format!("serve --set link.catch_up_bytes_per_s={BEFORE}"),
    );
    let behind = || {
        let (code, body) = get(&set, 3, "/status");
        assert_eq!(code, 200, "{body}");
        let status: Value = serde_json::from_str(&body).unwrap();
        status["shards"][0].clone()
    };
    let set_pace = |pace: u64| {
        let mut command = set.operator();
        command.args(["link", "catch-up", &pace.to_string()]);
        command.args(["--node", &set.address(3)]);
        let output = finish(command);
        assert!(output.status.success(), "{}", text(&output.stderr));
        wait_until("the pace in the status", || {
            behind()["catch_up"]["bytes_per_s"] == pace
        });
    };
    let bytes = |shard: &Value| shard["damage"]["bytes"].as_u64().expect("a number");
    wait_until("it is being brought up", || {
        behind()["catch_up"]["active"] == true
    });
    wait_until("the only log that lags has the whole rate", || {
        behind()["catch_up"]["bytes_per_s"] == BEFORE
    });
    set_pace(PACE);

    let (before, since) = (bytes(&behind()), Instant::now());
    std::thread::sleep(Duration::from_secs(4));
    let now = behind();
    let most = 3.0 * PACE as f64 * since.elapsed().as_secs_f64();
    let came = bytes(&now) - before;
    println!("{came} bytes came in {:?}", since.elapsed());
    assert_eq!(now["catch_up"]["active"], true, "{now}");
    assert!(came > 0 && (came as f64) < most, "{came} of at most {most}");

    let lifted = Instant::now();
    set_pace(0);
    wait_for_link(&set, 3, "even", even);
    println!("the rest came in {:?}", lifted.elapsed());
    wait_until("all of it is there", || {
        let now = behind();
        now["catch_up"]["active"] == false && bytes(&now) > LINES as u64 * 400
    });
}
