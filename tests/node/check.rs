//! `millrace check` against a used data directory: it fails where a start fails or closes a log.

use crate::support::wait_until;
use crate::support::{Cluster, append, assert_appended, finish, lines, ports, refuses, text};
use std::fs;
use std::net::TcpListener;

/// A stopped single node with records in both of its shards.
fn used(single: Cluster) -> Cluster {
    let mut single = single.shards(2).started();
    for shard in 0..2 {
        assert_appended(&append(&single.address(1), shard, lines(shard, 10), &[]));
    }
    single.stop(1);
    single
}

#[track_caller]
fn check(cluster: &Cluster, code: i32, words: &str) {
    let output = finish(cluster.command_on(1, "check"));
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(code), "{said}");
    assert!(said.contains(words), "no `{words}` in: {said}");
}

#[test]
fn settings_that_differ_from_the_data_directory_fail_check_and_serve_alike() {
    let mut single = used(Cluster::by_hand(1));
    let (own, address) = (single.node_list(1).to_string(), single.address(1));
    let second = format!(
        ", {{ id = 2, address = '127.0.0.1:{}' }}]",
        ports::reserve(1)
    );
    let more = format!("cluster.nodes = {}", own.replace(']', &second));
    let other = format!("node.id = 2\ncluster.nodes = [{{ id = 2, address = '{address}' }}]");
    for (settings, words) in [
        (&more[..], "were created for nodes 1,"),
        (&other, "its node is 1"),
        ("cluster.shards = 3", "its shards is 2"),
        ("cluster.kind = 'mesh'", "its kind is set"),
        ("cluster.id = 8", "its cluster is 7"),
    ] {
        single.set(settings);
        check(&single, 2, words);
        refuses(single.command_on(1, "serve"), &[words]);
        single.set(&format!(
            "node.id = 1\ncluster = {{ id = 7, shards = 2, kind = 'set', nodes = {own} }}"
        ));
    }
    // Operators check the new file before they stop the node.
    single.start_node(1);
    check(&single, 0, "recovery not tried");
    single.set(&more);
    check(&single, 2, "were created for nodes 1,");
    single.stop(1);
    single.set(&format!("cluster.nodes = {own}"));
    single.set(&format!(
        "star = {{ origin = 1, join = ['127.0.0.1:{}'] }}",
        ports::reserve(1)
    ));
    check(&single, 2, "have origin 7");
    refuses(single.command_on(1, "serve"), &["have origin 7"]);
}

#[test]
fn a_log_that_a_start_would_close_fails_the_check() {
    let mut single = used(Cluster::new(1));
    check(&single, 0, "logs             ok\n");
    let (log, aside) = (single.data(1).join("7-1"), single.file("aside"));
    fs::rename(&log, &aside).unwrap();
    check(&single, 0, "first 7-1, have no files");
    fs::rename(&aside, &log).unwrap();

    fs::rename(log.join("checkpoint"), &aside).unwrap();
    check(&single, 2, "lost its checkpoint");
    check(&single, 2, "--new-member=1");
    fs::copy(
        single.data(1).join("7-0/checkpoint"),
        log.join("checkpoint"),
    )
    .unwrap();
    check(&single, 2, "holds log 7-0");
    fs::rename(&aside, log.join("checkpoint")).unwrap();

    let segment = log.join(single.segments(1, "7-1").into_keys().next().unwrap());
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(8).position(|it| it == b"record 5").unwrap();
    bytes[at] ^= 1;
    fs::write(&segment, bytes).unwrap();
    check(&single, 2, "a start would close log 7-1");
    single.start_node(1);
    wait_until("the start agrees", || {
        single.roles(1) == ["leader", "failed"]
    });
}

#[test]
fn a_taken_port_of_the_bucket_fails_the_check() {
    let address = format!("127.0.0.1:{}", ports::reserve(1));
    let single = Cluster::new(1).with(&format!("bucket = {{ name = 'a', listen = '{address}' }}"));
    check(&single, 0, "bucket port      ok");
    let _held = TcpListener::bind(&address).unwrap();
    check(&single, 2, "bucket.listen");
}

#[test]
fn a_refused_first_start_does_not_fix_the_settings() {
    let mut single = Cluster::by_hand(1).shards(2);
    let taken = TcpListener::bind(single.address(1)).unwrap();
    refuses(single.command_on(1, "serve"), &["the port must be free"]);
    lab::net::port::release(&taken).unwrap();
    single.set("cluster.shards = 3\nlog.max_block_bytes = 65536");
    check(&single, 0, "may remember only 284 producers");
}

#[test]
fn check_and_the_start_warn_of_socket_buffers_below_a_raised_credit() {
    let mut single = Cluster::new(1).started();
    check(&single, 0, "socket buffers   ok\n");
    single.stop(1);
    assert!(!single.log(1).contains("TCP buffers"));
    // The highest credit exceeds the buffers of a tuned machine too.
    single.set("link.initial_credit_bytes = 1073741824");
    check(&single, 0, "ok, but TCP buffers hold ");
    single.start_node(1);
    single.wait_until_logged(1, "sysctl -w net.ipv4.tcp_");
}

#[test]
fn check_warns_if_the_buffers_may_not_fit_into_the_address_space() {
    let single = Cluster::new(1).with("node.memory_bytes = 4294967296");
    let warns = |kib: &str| {
        let check = single.command_on(1, "check");
        let mut limited = std::process::Command::new("sh");
        limited.args(["-c", "ulimit -v \"$0\" && exec \"$@\"", kib]);
        limited.arg(check.get_program()).args(check.get_args());
        crate::support::succeeds(limited).contains("the address space is limited")
    };
    assert_eq!(["3000000", "9000000"].map(warns), [true, false]);
}

#[test]
fn check_warns_if_the_disk_holds_more_segments_than_the_node_may_open() {
    let warns = |settings: &str| {
        let single = Cluster::new(1).with(settings);
        let check = single.command_on(1, "check");
        let mut limited = std::process::Command::new("sh");
        limited.args(["-c", "ulimit -n 100 && exec \"$@\"", "sh"]);
        limited.arg(check.get_program()).args(check.get_args());
        crate::support::succeeds(limited).contains("appends fail at 100 open files")
    };
    assert!(warns(""));
    assert!(!warns(
        "log = { retention = 'fifo', retention_bytes = 8388608 }"
    ));
}

#[test]
fn check_and_create_say_that_log_retention_does_not_limit_a_named_stream() {
    let fifo = "log = { retention = 'fifo', retention_bytes = 8388608 }";
    let single = Cluster::new(1).with(fifo).started();
    single.wait_until_equal();
    let warns = |command| {
        let output = finish(command);
        assert!(output.status.success(), "{output:?}");
        text(&[output.stdout, output.stderr].concat()).contains("only the stream `default`")
    };
    assert!(!warns(single.command_on(1, "check")));
    assert!(!warns(single.command("stream create a --retention-age 1d")));
    assert!(warns(single.command("stream create b")));
    single.fill_mib("b", 2);
    assert!(warns(single.command_on(1, "check")));
}
