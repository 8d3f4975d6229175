//! What librdkafka and native clients read of each other's records, and what a node refuses.

use super::{consume, consume_in_group, free_address, kcat, numbered, produce, set_of};
use crate::support::http::get;
use crate::support::{Cluster, assert_appended, fails, feed, finish, succeeds, text, wait_until};
use loadgen::random::Random;
use millrace::client::driver::StreamsConfig;
use millrace::client::driver::blocking::Streams;
use std::collections::BTreeSet;
use std::time::Duration;

#[test]
fn both_kinds_of_clients_read_each_others_records() {
    let cluster = set_of(3).started();
    let brokers = cluster.brokers();
    let codecs = ["none", "gzip", "snappy", "lz4", "zstd"];
    let long = "tea ".repeat(100);
    for codec in codecs {
        let flags = format!("orders.v1 -z {codec} -K: -Z -H a=1 -H a=2 -H none");
        produce(&brokers, &flags, format!("alice:{long}\nbob:\n:milk\n"));
    }
    let append = cluster.command("append --stream orders.v1 --key carol");
    assert_appended(&feed(append, "coffee\n"));

    let headers = "a=1,a=2,none=NULL";
    let each = format!("5|400|{headers}\n3|-1|{headers}\n-1|4|{headers}\n");
    let read = consume(&brokers, "orders.v1 -f %K|%S|%h\\n");
    assert_eq!(read, each.repeat(codecs.len()) + "5|6|\n");
    let values = format!("{long}\n\nmilk\n").repeat(codecs.len()) + "coffee\n";
    assert_eq!(succeeds(cluster.command("read --stream orders.v1")), values);
    assert_eq!(consume_in_group(&brokers, "orders.v1"), values);
    assert_eq!(consume_in_group(&brokers, "orders.v1"), "");

    produce(&brokers, "orders.v1", numbered(0..7));
    wait_until("status shows the group's lag", || {
        let said = succeeds(cluster.command("status"));
        let mut rows = said.lines().map(|it| Vec::from_iter(it.split_whitespace()));
        rows.any(|it| it == ["orders.v1", "billing", "0", "7"])
    });
    the_manual_lists_exactly_the_metrics(&cluster);
    succeeds(cluster.command("read --stream orders.v1 --group billing"));
    cluster.wait_until_status_says("are both named billing");
}

#[test]
fn a_new_topic_keeps_everything_unless_the_cluster_sets_an_age() {
    let mut cluster = set_of(1).started();
    produce(&cluster.brokers(), "first", "tea\n");
    cluster.stop_all();
    cluster.set("kafka.retention_age_s = 604800");
    cluster.start_all();
    produce(&cluster.brokers(), "second", "tea\n");
    cluster.stop_all();
    cluster.set("kafka.retention_age_s = 60");
    cluster.start_all();
    produce(&cluster.brokers(), "third", "tea\n");
    let config = StreamsConfig::new().credentials(cluster.credentials());
    let streams = Streams::connect(cluster.addresses(), &config).unwrap();
    let streams = streams.list().unwrap();
    for (name, age_s) in [
        ("first", None),
        ("second", Some(604_800)),
        ("third", Some(60)),
    ] {
        let stream = streams.iter().find(|it| it.name == name).unwrap();
        assert_eq!(stream.retention_age, age_s.map(Duration::from_secs));
        assert_eq!(stream.retention_bytes, None);
    }
}

fn the_manual_lists_exactly_the_metrics(cluster: &Cluster) {
    let manual = include_str!("../../../docs/reference/metrics.md");
    let listed = BTreeSet::from_iter(manual.split('`').filter(|it| it.starts_with("kafka_")));
    let pages = String::from_iter(cluster.ids().map(|node| get(cluster, node, "/metrics").1));
    let names = pages
        .lines()
        .filter_map(|it| it.strip_prefix("millrace_")?.split(['{', ' ']).next());
    assert_eq!(
        BTreeSet::from_iter(names.filter(|it| it.starts_with("kafka_"))),
        listed
    );
}

/// Random values do not compress, and with fixed heads they outgrow the largest batch.
#[test]
fn full_batches_pass() {
    let mut random = Random::new(1);
    let mut byte = |at| {
        if at % 101 == 100 {
            b'\n'
        } else {
            11 + random.below(245) as u8
        }
    };
    let lines = Vec::from_iter((0..101 * 20_000).map(&mut byte));
    let cluster = set_of(1).started();
    let brokers = cluster.brokers();
    produce(&brokers, "default -X linger.ms=1000", lines.clone());
    let read = crate::support::finish(kcat(&brokers, "-C -e -q -t default"));
    assert!(read.stdout == lines, "{}", text(&read.stderr));
}

#[test]
fn a_recreated_topic_has_no_offsets_and_a_consumer_skips_what_was_trimmed() {
    let cluster = set_of(1).for_star(7, 1).started();
    let brokers = cluster.brokers();
    for first in [0, 100] {
        let lines = numbered(first..first + 3);
        produce(&brokers, "orders", lines.clone());
        assert_eq!(consume_in_group(&brokers, "orders"), lines);
        succeeds(cluster.command("stream delete orders --yes"));
    }
    produce(&brokers, "orders", "first\n");
    assert_eq!(consume_in_group(&brokers, "orders"), "first\n");
    succeeds(cluster.command("stream set orders --retention-bytes 4MiB --yes"));
    cluster.fill_mib("orders", 12);
    produce(&brokers, "orders", "last\n");
    wait_until("the start is trimmed", || {
        !succeeds(kcat(&brokers, "-Q -t orders:0:-2")).ends_with("offset 0\n")
    });
    assert!(consume_in_group(&brokers, "-f %S\\n orders").ends_with("\n4\n"));
}

#[test]
fn what_is_lacking_is_refused_by_name() {
    let mut cluster = set_of(1).pool(2).started();
    cluster.stop(1);
    cluster.start_with_files(1, 400);
    succeeds(cluster.command("status --wait 60"));
    let brokers = cluster.brokers();
    wait_until("the port", || {
        std::net::TcpStream::connect(&brokers).is_ok()
    });
    let refused = |words: &str, said: &str, logged: &str| {
        let output = feed(kcat(&brokers, words), "tea\n");
        assert!(!output.status.success(), "{words}");
        assert!(text(&output.stderr).contains(said), "{output:?}");
        cluster.wait_until_logged(1, logged);
    };
    produce(&brokers, "orders", "tea\n");
    refused(
        "-P -t orders -X transactional.id=a",
        "no transactions",
        "no transactions; fix",
    );
    cluster.wait_until_status_says("no transactions");
    refused(
        "-P -t __consumer_offsets",
        "Invalid topic",
        "is no topic here",
    );
    // These take all shards that the node has files for.
    for (name, shards) in (0..).zip([64, 32, 16, 8, 4, 2, 1, 1, 1]) {
        finish(cluster.command(&format!("stream create s{name} --shards {shards}")));
    }
    refused(
        "-P -t more -X message.timeout.ms=3000",
        "Delivery failed",
        "ulimit -Hn",
    );
    for shown in ["ulimit -Hn", "no transactions"] {
        cluster.wait_until_status_says(shown);
    }

    let append = feed(cluster.command("append --stream __kafka_groups"), "tea\n");
    assert!(
        !append.status.success(),
        "only the coordinator writes there"
    );
    let limit = cluster.command("stream set __kafka_groups --retention-age 1d --yes");
    fails(limit, &["__kafka_groups"]);
    assert_eq!(consume_in_group(&brokers, "orders"), "tea\n");
}

#[test]
fn a_node_that_cannot_serve_topics_does_not_start() {
    let listen = format!("kafka.listen = {:?}", free_address());
    for (setting, key) in [
        ("cluster.kind = \"mesh\"", "cluster.kind"),
        ("cluster.stream_shards = 0", "cluster.stream_shards"),
        (
            "cluster.stream_shards = 2\nnode.admin_control = false",
            "node.admin_control",
        ),
    ] {
        let cluster = Cluster::by_hand(1).with(&listen).with(setting);
        fails(cluster.command_on(1, "check"), &["kafka.listen", key]);
    }
}
