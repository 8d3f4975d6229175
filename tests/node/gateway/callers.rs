//! Each caller of the gateway has the rights of its own token.

use super::{SHARD, begin, read_until};
use crate::support::gateway::{Gateway, Http};
use crate::support::{Cluster, fails, streams, succeeds, wait_until};
use millrace::limits::{GATEWAY_CLIENTS, TOKEN_BYTES};
use millrace::security::rules;
use std::fs;

/// A client that sends a new token with these rights.
fn caller(node: &Cluster, gateway: &Gateway, words: &str) -> Http {
    let token = succeeds(node.command_on(1, &format!("token new {words}")));
    gateway.http.with_token(token.trim())
}

#[test]
fn a_caller_has_the_rights_of_its_token_and_not_those_of_the_gateway() {
    let node = streams::pooled(1, 4);
    node.create("orders", 1);
    // The gateway itself has the operator's token.
    let gateway = Gateway::start(&node);
    let shop = caller(&node, &gateway, "shop --append=orders");
    let audit = caller(&node, &gateway, "audit --read=orders");
    let admin = caller(&node, &gateway, "admin --append --read --control");
    let (orders, records) = ("/v1/streams/orders", "/v1/streams/orders/shards/0");
    shop.post(records, "one").ok();
    // Without the right to read, the gateway cannot probe the shard for a large body.
    shop.post(&format!("{orders}/records"), "x".repeat(20_000))
        .ok();
    // The later reads must not get the idle reader of an earlier caller.
    for _ in 0..2 {
        assert_eq!(gateway.http.get(records).records().len(), 2);
        assert_eq!(audit.get(records).records().len(), 2);
        shop.get(records).refused(403, "right");
        shop.get(&format!("{orders}/records")).refused(403, "right");
    }
    shop.post(SHARD, "two").refused(403, "right");
    audit.post(records, "two").refused(403, "right");
    audit.get(SHARD).refused(403, "right");
    let cursor = format!("{records}/cursors/billing");
    let moved = audit.send("PUT", &cursor, &[], br#"{"offset":1}"#);
    moved.refused(403, "right");
    for weak in [&shop, &audit] {
        weak.send("DELETE", orders, &[], b"").refused(403, "right");
    }
    assert_eq!(admin.get(records).records().len(), 2);
    assert_eq!(admin.send("DELETE", orders, &[], b"").status, 204);
}

#[test]
fn a_wrong_token_is_refused_also_for_the_own_user() {
    let node = Cluster::new(1).shards(1).founded();
    let gateway = Gateway::start(&node);
    let (longest, too_long) = ("x".repeat(TOKEN_BYTES), "x".repeat(TOKEN_BYTES + 1));
    for token in ["wrong", "", "two words", "mr_", &longest, &too_long] {
        let reply = gateway.http.with_token(token).post(SHARD, "a");
        assert_eq!(reply.refused(401, "token")["outcome"], "failed");
        assert_eq!(reply.headers["www-authenticate"], "Bearer");
    }
    // Only the own user, who asks for the metric, has a place.
    assert_eq!(gateway.http.metric("clients"), 1);
    assert_eq!(gateway.http.get(SHARD).ok(), "");
}

#[test]
fn nodes_that_check_no_tokens_serve_only_the_own_user() {
    let node = Cluster::by_hand(1).started();
    let gateway = Gateway::start(&node);
    gateway.http.post(SHARD, "a").ok();
    gateway.http.with_token("any").get(SHARD).refused(401, "");
}

#[test]
fn a_revoked_token_is_refused_and_its_follows_end() {
    let node = Cluster::new(1).shards(1).founded();
    let gateway = Gateway::start(&node);
    let other = caller(&node, &gateway, "other --read");
    // The first refusal closes a token's connections, so each request has its own token.
    let requests = [
        ("POST", SHARD),
        ("GET", SHARD),
        ("GET", "/v1/records"),
        ("GET", "/v1/shards"),
        ("GET", "/v1/shards/0/cursors"),
        ("GET", "/v1/streams"),
        ("GET", "/v1/streams/default"),
        ("GET", "/metrics"),
    ];
    let callers = requests.map(|(method, path)| {
        let app = caller(&node, &gateway, "app --append --read");
        app.send(method, path, &[], b"a").ok();
        app
    });
    let follows = [SHARD, "/v1/records"].map(|path| {
        let token = succeeds(node.command_on(1, "token new app --read"));
        let header = format!("authorization: Bearer {}\r\n", token.trim());
        let mut follow = begin(&gateway.http, &format!("GET {path}?format=events"), &header);
        read_until(&mut follow, "\"value\":\"a\"");
        follow
    });
    succeeds(node.command_on(1, "token revoke app"));
    for mut follow in follows {
        read_until(&mut follow, "data: {\"error\":\"unauthorized\"");
    }
    for (app, (method, path)) in callers.iter().zip(requests) {
        let reply = app.send(method, path, &[], b"b");
        assert_eq!(reply.status, 401, "{method} {path}: {}", reply.body);
    }
    assert_eq!(other.get(SHARD).records().len(), 1);
}

#[test]
fn many_tokens_keep_a_bounded_number_of_connections() {
    let node = Cluster::new(1).shards(1).founded();
    let tokens = Vec::from_iter((0..2 * GATEWAY_CLIENTS).map(|it| format!("token-{it}")));
    let hashes = tokens.iter().map(|token| rules::hash(token.as_bytes()));
    let hashes = Vec::from_iter(hashes);
    let file = node.home(1).token_file().with_file_name("access.toml");
    let before = fs::read_to_string(&file).unwrap();
    let rules = format!("{before}\n[devices]\nappend = true\ntokens = {hashes:?}\n");
    fs::write(file, rules).unwrap();
    let gateway = Gateway::start(&node);
    let post = |token: &String| gateway.http.with_token(token).post(SHARD, token);
    wait_until("the rules apply", || post(&tokens[0]).status == 200);
    let open_files = || {
        let folder = format!("/proc/{}/fd", gateway.process.pid());
        fs::read_dir(folder).unwrap().count()
    };
    let (first, second) = tokens.split_at(GATEWAY_CLIENTS);
    first.iter().for_each(|it| drop(post(it).ok()));
    let when_full = open_files();
    second.iter().for_each(|it| drop(post(it).ok()));
    wait_until("the displaced connections close", || {
        open_files() <= when_full
    });
    assert_eq!(gateway.http.metric("clients"), GATEWAY_CLIENTS as u64);
    // A displaced token connects again.
    assert_eq!(post(&tokens[0]).json(200)["first"], tokens.len() + 1);
}

#[test]
fn every_caller_in_a_mesh_uses_the_logs_of_one_node() {
    let keys = Cluster::new(1).founded();
    let mut mesh = keys.secondary_by_hand(2, 2);
    mesh.join.clear();
    (1..=2).for_each(|node| mesh.unset_node(node, "cluster.stream_shards"));
    let mut mesh = mesh.with("cluster.kind = 'mesh'").started();
    mesh.wait_until_equal();
    mesh.stop(1);
    let gateway = Gateway::start(&mesh);
    gateway.http.post(SHARD, "at node 2").ok();
    mesh.start_node(1);
    let token = fs::read_to_string(keys.home(1).token_file()).unwrap();
    let later = gateway.http.with_token(token.trim());
    assert_eq!(later.post(SHARD, "too").json(200)["first"], 1);
}

#[test]
fn web_pages_and_callers_behind_a_proxy_need_a_token() {
    let node = Cluster::new(1).shards(1).founded();
    let gateway = Gateway::start(&node);
    let post = |http: &Http, header| http.send("POST", SHARD, &[header], b"a");
    post(&gateway.http, ("origin", "https://example.com")).refused(403, "web page");
    post(&gateway.http, ("host", "example.com")).refused(403, "web page");
    post(&gateway.http, ("x-forwarded-for", "192.0.2.1")).refused(401, "no token");
    let everywhere = node.command("gateway --listen 0.0.0.0:0");
    fails(everywhere, &["--listen-cert-file", "--proxy"]);
    let taken = node.command(&format!("gateway --listen {}", gateway.http.address));
    fails(taken, &["free port"]);

    let gateway = Gateway::with(&node, "--proxy 127.0.0.1");
    gateway.http.get(SHARD).refused(401, "Bearer");
    gateway.http.get("/healthz").ok();
    let app = caller(&node, &gateway, "app --append");
    assert_eq!(post(&app, ("host", "example.com")).json(200)["first"], 0);
}
