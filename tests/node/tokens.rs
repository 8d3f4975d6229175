//! Tokens that expire or fill their table, and token files that are replaced while in use.

use crate::support::gateway::Gateway;
use crate::support::{Cluster, finish, http, succeeds, text, wait_until};
use millrace::blocking::Producer;
use millrace::limits::GRANTS_BYTES;
use millrace::security::{grants, rules};
use millrace::wire::grants::Grant;
use millrace::{Credentials, ErrorKind, NewRecord, ProducerConfig, ReaderConfig};
use std::fs;

const SHARD: &str = "/v1/shards/0";

#[track_caller]
fn token(node: &Cluster, words: &str) -> String {
    succeeds(node.command_on(1, &format!("token {words}")))
}

#[test]
fn an_expiry_is_announced_until_the_printed_fix_is_run() {
    let node = Cluster::new(1).shards(1).founded();
    for (name, life) in [("late", "31d"), ("soon", "2d"), ("gone", "1s")] {
        token(&node, &format!("new {name} --read --expires {life}"));
    }
    node.wait_until_status_says("a token of soon expires within 2 days");
    node.wait_until_status_says("a token of gone has expired");
    node.wait_until_logged(1, "a token of soon expires");
    assert_eq!(http::get(&node, 1, "/healthz").0, 200);
    let samples = || {
        let page = http::get(&node, 1, "/metrics").1;
        page.matches("millrace_token_expiry_seconds{name=").count()
    };
    assert_eq!(samples(), 3);
    token(&node, "new soon --read");
    let status = succeeds(node.command("status"));
    for fix in status.split('`').filter(|it| it.contains("token revoke")) {
        token(&node, fix.strip_prefix("millrace token ").unwrap());
    }
    node.wait_until_status_says("all is well");
    assert_eq!(samples(), 1);
}

#[test]
fn a_rotation_fails_no_request_of_the_library_or_the_gateway() {
    let node = Cluster::new(1).shards(1).founded();
    let file = node.file("app.token");
    let issue = |turn| {
        fs::write(
            &file,
            token(&node, &format!("new app{turn} --append --read")),
        )
        .unwrap()
    };
    issue(0);
    let gateway = Gateway::with(&node, &format!("--token-file {}", file.display()));
    let credentials = Credentials::default().token_file(&file).unwrap();
    let config = ProducerConfig::new().credentials(credentials.clone());
    let producer = Producer::connect(node.addresses(), &config).unwrap();
    let send = || producer.send(NewRecord::new("a")).unwrap().wait();
    let mut reader = node.reader(ReaderConfig::new(0).follow().credentials(credentials));
    // Each turn appends two records.
    let mut work = |turn: u64| {
        assert_eq!(send().unwrap().offset.0, 2 * turn);
        gateway.http.post(SHARD, "b").ok();
        let all = gateway.http.get(&format!("{SHARD}?from=start")).records();
        assert_eq!(all.len() as u64, 2 * turn + 2);
        for offset in [2 * turn, 2 * turn + 1] {
            assert_eq!(reader.next_record().unwrap().unwrap().offset.0, offset);
        }
    };
    work(0);
    for turn in 1..3 {
        issue(turn);
        token(&node, &format!("revoke app{}", turn - 1));
        work(turn);
    }
    // In the wrong order, requests fail until the file is replaced.
    token(&node, "revoke app2");
    assert_eq!(send().unwrap_err().kind(), ErrorKind::Unauthenticated);
    assert_ne!(gateway.http.post(SHARD, "b").status, 200);
    issue(3);
    assert_eq!(send().unwrap().offset.0, 6);
    assert_eq!(gateway.http.post(SHARD, "b").json(200)["first"], 7);
}

/// The status code of this token's order: 403 if it knows the token.
fn ask_with(node: &Cluster, token: &str) -> u16 {
    let header = format!(
        "host: {}\r\nauthorization: Bearer {}\r\n",
        node.admin(1),
        token.trim()
    );
    http::ask_as(&node.admin(1), "POST", "/forward/none/pause", &header).0
}

/// Restarts the node with as many revoked and expired tokens as fit into these bytes.
fn fill_table(node: &mut Cluster, bytes: usize) {
    let old = |number: usize| Grant {
        hash: rules::hash(&number.to_be_bytes()),
        name: "nightly-job".to_owned(),
        is_revoked: number.is_multiple_of(2),
        expires_at_s: (!number.is_multiple_of(2)).then_some(1),
        ..Grant::default()
    };
    let all = (0..bytes / old(0).bytes()).map(old).collect();
    node.stop(1);
    fs::write(node.data(1).join(grants::FILE), grants::text_of(&all)).unwrap();
    node.start_all();
}

#[test]
fn a_full_token_table_is_announced_and_the_printed_fix_works() {
    let mut node = Cluster::new(1).shards(1).founded();
    fill_table(&mut node, GRANTS_BYTES * 80 / 100);
    node.wait_until_status_says("all is well");
    token(&node, "new one-more-job --status");
    node.wait_until_status_says("the token table is 80 percent full");

    fill_table(&mut node, GRANTS_BYTES);
    let last = token(&node, "new the-last-job --status");
    let refusal = finish(node.command_on(1, "token new more --read"));
    let said = text(&refusal.stderr);
    assert_eq!(refusal.status.code(), Some(2), "{said}");
    assert!(said.contains("the token table is full"), "{said}");
    let fix = said.split('`').nth(1).unwrap();
    node.wait_until_status_says(fix);
    let mut command = crate::support::millrace();
    command.args(fix.split(' ').skip(1));
    let made = succeeds(command);
    wait_until("the file is in force", || ask_with(&node, &made) == 403);

    assert_eq!(ask_with(&node, &last), 403);
    token(&node, "revoke the-last-job");
    assert_eq!(ask_with(&node, &last), 401);
}

#[test]
fn the_denials_of_a_name_go_with_its_last_token() {
    let node = Cluster::new(1).shards(1).founded();
    assert_eq!(ask_with(&node, "wrong"), 401);
    for name in ["kept", "gone"] {
        let made = token(&node, &format!("new {name} --read"));
        assert_eq!(ask_with(&node, &made), 403);
    }
    let has = |name: &str| {
        node.status(1)["security"]["denials"]
            .to_string()
            .contains(name)
    };
    wait_until("the denial is counted", || has("gone"));
    token(&node, "revoke gone");
    wait_until("the name is forgotten", || !has("gone"));
    assert!(has("kept") && has("unknown"));
}
