//! Nodes that know one another by host names: a silent name server, names with several addresses,
//! names that do not exist.
//!
//! Each node has an `/etc/hosts` and an `/etc/resolv.conf` of its own, in a mount namespace of its
//! own, which needs root. Nothing is asked of the name servers of the machine.

use crate::need_root;
use crate::support::{Cluster, finish, millrace, text, wait_until};
use std::ffi::CString;
use std::fs::{self};
use std::io::{BufRead, BufReader, Write};
use std::net::UdpSocket;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

/// Nodes that know each other by these host names, and look them up in `hosts` and at `server`.
fn named(names: &[&str], hosts: &str, server: &str) -> Cluster {
    need_root();
    let mut set = Cluster::by_hand(names.len()).shards(1);
    set.set("log = { segment_bytes = 1048576, max_block_bytes = 65536 }");
    fs::write(set.file("hosts"), hosts).expect("written");
    fs::write(set.file("resolv.conf"), format!("nameserver {server}\n")).expect("written");
    for from in set.ids() {
        for (name, to) in names.iter().zip(1..) {
            set.route(from, to, &set.address(to).replace("127.0.0.1", name));
        }
    }
    set
}

/// Gives a command the files of this test as those of the machine.
fn inside(set: &Cluster, mut command: Command) -> Command {
    let path = |path: &Path| CString::new(path.as_os_str().as_bytes()).expect("no zero byte");
    let files = ["hosts", "resolv.conf"].map(|name| {
        let place = Path::new("/etc").join(name);
        (path(&set.file(name)), path(&place))
    });
    let enter = move || {
        let (none, bind) = (std::ptr::null(), libc::MS_BIND);
        let private = libc::MS_REC | libc::MS_PRIVATE;
        // SAFETY: the system calls read strings that the closure owns. They affect only the
        // child.
        let done = unsafe {
            libc::unshare(libc::CLONE_NEWNS) == 0
                && libc::mount(none, c"/".as_ptr(), none, private, none.cast()) == 0
                && files.iter().all(|(from, to)| {
                    libc::mount(from.as_ptr(), to.as_ptr(), none, bind, none.cast()) == 0
                })
        };
        if done {
            Ok(())
        } else {
            Err(std::io::Error::last_os_error())
        }
    };
    // SAFETY: the closure makes system calls only and touches no memory of the parent.
    unsafe { command.pre_exec(enter) };
    command
}

fn start(set: &mut Cluster, node: usize) {
    set.spawn(
        node,
        inside(set, set.command_on(node, "serve --new-member")),
    );
}

fn check(set: &Cluster) -> Output {
    finish(inside(set, set.command_on(1, "check")))
}

/// Appends lines for so long; the longest time without an acknowledgement.
fn longest_gap(address: &str, lasts: Duration) -> Duration {
    let mut command = millrace();
    command.args([
        "append", "--shard", "0", "--level", "quorum", "--node", address,
    ]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().expect("the command runs");
    let mut input = child.stdin.take().expect("piped");
    let output = BufReader::new(child.stdout.take().expect("piped"));
    let feeder = std::thread::spawn(move || {
        let line = "x".repeat(32_000) + "\n";
        let until = Instant::now() + lasts;
        while Instant::now() < until {
            input.write_all(line.as_bytes()).expect("the command reads");
            std::thread::sleep(Duration::from_millis(5));
        }
    });
    let (mut last, mut longest, mut acks) = (Instant::now(), Duration::ZERO, 0);
    for line in output.lines() {
        line.expect("text");
        longest = longest.max(last.elapsed());
        last = Instant::now();
        acks += 1;
    }
    feeder.join().expect("it feeds");
    assert!(child.wait().expect("the child is ours").success());
    assert!(acks > 100, "{acks} acknowledgements");
    longest
}

/// A look-up that waits for a name server must not keep the log from its next segment file.
#[test]
fn a_silent_name_server_does_not_stop_appends() {
    // An address of loopback for this process alone.
    let pid = std::process::id();
    let server = format!("127.53.{}.{}", pid >> 8 & 255, pid & 255);
    let hosts = ["127.0.0.1", "127.0.0.1", "gone.example"];
    let mut set = named(&hosts, "127.0.0.1 localhost\n", &server);
    let silent = UdpSocket::bind(format!("{server}:53")).expect("root may listen there");
    start(&mut set, 1);
    start(&mut set, 2);
    let gap = longest_gap(&set.address(set.leader(0)), Duration::from_secs(15));
    println!("longest time without an acknowledgement: {gap:?}");
    assert!(gap < Duration::from_secs(4), "{gap:?}");
    let mut question = [0; 512];
    silent.set_nonblocking(true).expect("a socket");
    assert!(
        silent.recv(&mut question).is_ok(),
        "the name server was asked"
    );
}

/// The first address of a name may be that of a dead interface, or of another machine's loopback.
#[test]
fn every_address_of_a_name_is_tried() {
    let hosts = "127.0.0.9 second.example\n127.0.0.1 second.example\n";
    let mut set = named(&["127.0.0.1", "second.example"], hosts, "127.0.0.1");
    start(&mut set, 1);
    start(&mut set, 2);
    wait_until("the link replicates", || {
        set.status(1)["links"][0]["status"] == "replicating"
    });
}

/// `check`, the status and one line of the log name an address that cannot be right.
#[test]
fn a_peer_whose_name_does_not_exist_is_told() {
    let mut set = named(
        &["127.0.0.1", "localhots"],
        "127.0.0.1 localhost\n",
        "127.0.0.1",
    );
    let output = check(&set);
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(2), "{said}");
    let words = ["cluster.nodes", "localhots", "node 2"];
    assert!(words.iter().all(|word| said.contains(word)), "{said}");

    start(&mut set, 1);
    let cause = || set.status(1)["links"][0]["cause"].to_string();
    wait_until("the cause", || cause().contains("NameUnknown"));
    let told = || set.log(1).matches("the peer cannot be reached").count();
    wait_until("a line", || told() > 0);
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(told(), 1, "{}", set.log(1));
}

/// `check` warns of a node that listens on loopback while another one is on another machine.
#[test]
fn a_node_that_others_cannot_reach_is_told() {
    let hosts = "192.0.2.7 far.example\n";
    for (other, is_told) in [("far.example", true), ("127.0.0.1", false)] {
        let output = check(&named(&["127.0.0.1", other], hosts, "127.0.0.1"));
        let said = text(&output.stdout);
        assert!(output.status.success(), "{said}");
        assert_eq!(said.contains("on loopback"), is_told, "{said}");
    }
}

/// The host is right and the port is not: the status says so once the other node has had time to
/// start.
#[test]
fn a_port_where_nobody_ever_answers_is_told() {
    let mut set = named(
        &["127.0.0.1", "localhost"],
        "127.0.0.1 localhost\n",
        "127.0.0.1",
    );
    start(&mut set, 1);
    let cause = || set.status(1)["links"][0]["cause"].to_string();
    wait_until("the cause", || cause().contains("PortUnreachable"));
    let port = set.address(2).replace("127.0.0.1:", "");
    assert!(cause().contains(&port), "{}", cause());
}
