//! Starting and stopping a node process: every stop signal, and systemd notification.

use crate::support::http::get;
use crate::support::{Cluster, Node, PATIENCE, Place, millrace, text, wait_until};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::{Duration, Instant};

fn serve(place: &Place) -> Command {
    let mut command = millrace();
    command.arg("serve").arg("--config");
    command.arg(place.init(""));
    command
}

/// Sets what a signal does to a child, which would otherwise inherit that from the test. A test
/// under `nohup` ignores SIGHUP, and one in the background of a script ignores SIGQUIT.
fn set_action(command: &mut Command, signal: libc::c_int, action: libc::sighandler_t) {
    let set = move || {
        // SAFETY: sets the action of a signal in the child, between fork and exec.
        unsafe { libc::signal(signal, action) };
        Ok(())
    };
    // SAFETY: the closure makes one system call and touches no memory of the parent.
    unsafe { command.pre_exec(set) };
}

#[test]
fn signals_stop_a_node_cleanly_or_not_at_all() {
    let place = Place::new();
    for signal in [libc::SIGQUIT, libc::SIGINT, libc::SIGTERM] {
        let mut command = serve(&place);
        set_action(&mut command, signal, libc::SIG_DFL);
        let node = Node::spawn(command, &place.address());
        node.signal(libc::SIGUSR1);
        node.signal(libc::SIGUSR2);
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(node.status()["stopping"], false);
        node.signal(signal);
        // Impatience costs nothing.
        node.signal(signal);
        wait_until("the signal stops the node", || {
            TcpStream::connect(&node.address).is_err()
        });
        let ended = node.stop();
        assert!(ended.success(), "signal {signal}: {ended}");
    }
}

/// Operators send it to reload, also to a node that runs under `nohup`.
#[test]
fn a_hangup_leaves_the_node_running() {
    for action in [libc::SIG_DFL, libc::SIG_IGN] {
        let mut single = Cluster::new(1);
        let mut command = single.command_on(1, "serve");
        set_action(&mut command, libc::SIGHUP, action);
        single.spawn(1, command);
        single.node(1).signal(libc::SIGHUP);
        single.wait_until_logged(1, "the node runs on");
        assert_eq!(single.status(1)["stopping"], false);
        single.stop(1);
    }
}

#[test]
fn a_node_is_not_ready_while_a_stream_recovers() {
    let settings = "log = { segment_bytes = 1048576, max_block_bytes = 65536 }";
    let mut single = Cluster::new(1).shards(1).pool(1).with(settings).started();
    single.wait_until_equal();
    single.create("orders", 1);
    single.fill_mib("orders", 60);
    for _ in 0..3 {
        single.kill(1);
        single.start_node(1);
        wait_until("the admin port is open", || {
            TcpStream::connect(single.admin(1)).is_ok()
        });
        let until = Instant::now() + PATIENCE;
        while get(&single, 1, "/readyz").0 != 200 {
            assert!(Instant::now() < until, "the node is never ready");
        }
        for log in single.logs(1) {
            assert_eq!(log["role"], "leader", "{log}");
        }
    }
}

/// A rolling restart must not take a node that has heard no leader for a whole one.
#[test]
fn a_restarted_follower_is_ready_only_with_its_leaders_records() {
    let mut set = Cluster::new(3).shards(1).started();
    set.append(0..10);
    set.stop_all();
    set.start_node(3);
    wait_until("its logs are recovered", || {
        let logs = set.logs(3);
        !logs.is_empty() && logs.iter().all(|it| it["role"] != "recovering")
    });
    assert_eq!(get(&set, 3, "/readyz").0, 503);
    (1..=2).for_each(|node| set.start_node(node));
    wait_until("all are ready", || {
        set.ids().all(|node| get(&set, node, "/readyz").0 == 200)
    });
    assert_eq!(set.logs(3)[0]["committed_offset"], 10);
}

#[test]
fn systemd_is_told_when_the_logs_are_open_and_when_the_node_stops() {
    let place = Place::new();
    let path = place.directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let next = || {
        let mut bytes = [0; 64];
        let len = socket.recv(&mut bytes).expect("a notification");
        text(&bytes[..len])
    };
    let mut command = serve(&place);
    command.env("NOTIFY_SOCKET", &path);
    let node = Node::spawn(command, &place.address());
    assert_eq!(next(), "READY=1\n");
    assert_ne!(node.status()["shards"][0]["role"], "recovering");
    assert!(node.stop().success());
    assert_eq!(next(), "STOPPING=1\n");
}
