//! TLS and tokens at the Kafka port.

use super::{consume, consume_in_group, kcat, produce, set_of};
use crate::support::{Cluster, feed, finish, succeeds, tail, text, wait_until};
use lab::local::process::{Process, log_to};

/// The flags with which `kcat` uses TLS and this token.
fn login(cluster: &Cluster, token: &str) -> String {
    format!(
        "-X security.protocol=SASL_SSL -X ssl.ca.location={} -X sasl.mechanism=PLAIN \
         -X sasl.username=any -X sasl.password={token}",
        cluster.home(1).ca_file().display()
    )
}

/// Makes the token `shop` for the topic `orders.v1` and the group `billing`.
pub fn shop_token(cluster: &Cluster) -> String {
    let path = cluster.file("shop.token");
    let mut new = cluster.command_on(1, "token new shop --append=orders.v1 --read=orders.v1");
    new.args(["--cursors=billing", "--out"]).arg(&path);
    succeeds(new);
    std::fs::read_to_string(path).unwrap().trim().to_owned()
}

/// A node as `init --secure-clients` leaves it, and its Kafka port.
pub fn secured() -> (Cluster, String) {
    let mut cluster = set_of(1).started();
    let brokers = cluster.brokers();
    cluster.stop(1);
    let cluster = cluster.with("access.own_user = false").started();
    wait_until("the port is open", || {
        std::net::TcpStream::connect(&brokers).is_ok()
    });
    (cluster, brokers)
}

#[test]
fn a_token_gives_only_its_rights_and_its_revocation_ends_a_waiting_fetch() {
    let (cluster, brokers) = secured();
    let shop = login(&cluster, &shop_token(&cluster));
    produce(&brokers, &format!("orders.v1 {shop}"), "tea\n");
    assert_eq!(consume(&brokers, &format!("orders.v1 {shop}")), "tea\n");
    assert_eq!(
        consume_in_group(&brokers, &format!("{shop} orders.v1")),
        "tea\n"
    );
    let listed = succeeds(kcat(&brokers, &format!("-L {shop}")));
    assert!(
        listed.contains("1 topics") && listed.contains("orders.v1"),
        "{listed}"
    );

    let wrong = login(&cluster, &"0".repeat(64));
    for (words, said) in [
        (
            format!("-P -t default {shop}"),
            "Topic authorization failed",
        ),
        (
            format!("-C -e -t default {shop}"),
            "Topic authorization failed",
        ),
        (
            format!("-G other -e {shop} orders.v1"),
            "Group authorization failed",
        ),
        (format!("-L -m 2 {wrong}"), "SASL authentication error"),
        ("-L -m 2".to_owned(), "Failed to acquire metadata"),
    ] {
        let output = feed(kcat(&brokers, &words), "milk\n");
        assert!(text(&output.stderr).contains(said), "{words}: {output:?}");
        assert!(!output.status.success(), "{words}");
    }
    // These clients came within seconds, and the log has the fix for each.
    for fix in [
        "--append=default",
        "--cursors=other",
        "as the SASL password",
        "this node requires TLS",
    ] {
        cluster.wait_until_logged(1, fix);
    }
    for fix in ["as the SASL password", "this node requires TLS"] {
        cluster.wait_until_status_says(fix);
    }
    assert_eq!(finish(cluster.command("read --shard 0")).stdout, b"");

    let words = format!("-C -u -t orders.v1 -X fetch.wait.max.ms=30000 {shop}");
    let (mut waiting, log) = (kcat(&brokers, &words), cluster.file("kcat.log"));
    waiting.args(["-o", "-1"]);
    log_to(&mut waiting, &log).unwrap();
    let mut waiting = Process::start(&mut waiting).unwrap();
    wait_until("the consumer has read", || tail(&log).contains("tea"));
    succeeds(cluster.command_on(1, "token revoke shop"));
    feed(cluster.command("append --stream orders.v1"), "secret\n");
    wait_until("the consumer ends", || waiting.ended().is_some());
    assert!(!tail(&log).contains("secret"), "{}", tail(&log));
}

#[test]
fn a_local_client_that_leaves_before_the_node_looks_causes_no_warning() {
    let cluster = set_of(1).started();
    let brokers = cluster.brokers();
    cluster.node(1).freeze();
    let mut client = std::net::TcpStream::connect(&brokers).unwrap();
    std::io::Write::write_all(&mut client, &[0, 0, 0, 10]).unwrap();
    drop(client);
    cluster.node(1).signal(libc::SIGCONT);
    produce(&brokers, "default", "milk\n");
    assert!(!cluster.log(1).contains("requires TLS"));
    cluster.wait_until_status_says("all is well");
}
