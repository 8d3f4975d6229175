//! One core of a node hangs. Its shards get new leaders; the other core keeps its shards.
//!
//! To mimic a bug or an endless page fault, the core's thread is stopped through `ptrace`, while
//! the process and its other core keep running. Needs two CPUs and the right to trace a child.

use crate::support::{Cluster, append, assert_appended, lines, need_two_cpus, read, wait_until};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;

const CORES: usize = 2;
const SHARDS: usize = 6;
/// Two shards that node 1 normally leads. The second is on its second core.
const STAYS: usize = 0;
const MOVES: usize = 3;
const RECORDS: usize = 1000;

/// A thread of a child that is stopped until this is dropped.
struct Hung {
    thread: i32,
}

impl Hung {
    /// Stops a thread, or returns why the kernel refused.
    fn new(thread: i32) -> Result<Hung, String> {
        trace(libc::PTRACE_SEIZE, thread)?;
        // From here on, dropping the guard resumes the thread.
        let hung = Hung { thread };
        trace(libc::PTRACE_INTERRUPT, thread)?;
        let mut status = 0;
        // SAFETY: the thread is traced by this one, and the status lives through the call.
        let found = unsafe { libc::waitpid(thread, &mut status, libc::__WALL) };
        if found == thread && libc::WIFSTOPPED(status) {
            return Ok(hung);
        }
        Err(format!("thread {thread} does not stop: {status}"))
    }
}

impl Drop for Hung {
    fn drop(&mut self) {
        // A thread that is gone needs nothing.
        let _ = trace(libc::PTRACE_DETACH, self.thread);
    }
}

fn trace(request: libc::c_uint, thread: i32) -> Result<(), String> {
    // SAFETY: these requests take no memory of ours; the thread is one of a child that we started.
    match unsafe { libc::ptrace(request, thread, 0, 0) } {
        -1 => Err(std::io::Error::last_os_error().to_string()),
        _ => Ok(()),
    }
}

/// The thread of a node's core. Threads that it starts inherit its name, and have later numbers.
fn thread_of(process: i32, core: usize) -> i32 {
    let tasks = fs::read_dir(format!("/proc/{process}/task")).expect("the child runs");
    let named = |number: &i32| {
        let comm = fs::read_to_string(format!("/proc/{process}/task/{number}/comm"));
        comm.is_ok_and(|name| name.starts_with(&format!("core-{core}-")))
    };
    let numbers = tasks.filter_map(|task| task.ok()?.file_name().to_str()?.parse().ok());
    numbers.filter(named).min().expect("each core has a thread")
}

/// Role and epoch of each shard as a node shows them; a core that is hung shows nothing.
fn views(cluster: &Cluster, node: usize) -> BTreeMap<usize, (String, u64)> {
    let view = |shard: Value| {
        let role = shard["role"].as_str()?.to_owned();
        let number = shard["shard"].as_u64()? as usize;
        Some((number, (role, shard["epoch"].as_u64()?)))
    };
    cluster.logs(node).into_iter().filter_map(view).collect()
}

fn two_cores_each() -> Cluster {
    let settings = format!("cluster.election_timeout_ms = 2000\ncores.count = {CORES}");
    let cluster = Cluster::new(3)
        .shards(SHARDS as u16)
        .with(&settings)
        .started()
        .restarted();
    wait_until("each node leads its shards", || {
        (0..SHARDS).all(|shard| cluster.leads(shard % 3 + 1, shard))
    });
    cluster
}

fn quorum(cluster: &Cluster, node: usize, shard: usize) {
    let more = ["--level", "quorum", "--timeout-ms", "20000"];
    let output = append(&cluster.address(node), shard, lines(shard, RECORDS), &more);
    assert_appended(&output);
}

/// Each core sends its own shards' heartbeats, so a hung core loses their leadership.
#[test]
fn hung_core_loses_leadership() {
    need_two_cpus();
    let mut cluster = two_cores_each();
    for shard in 0..SHARDS {
        quorum(&cluster, shard % 3 + 1, shard);
    }
    let before = views(&cluster, 1);
    let since = std::time::Instant::now();
    let hung = Hung::new(thread_of(cluster.node(1).pid(), MOVES % CORES));
    let hung = hung.expect("this test needs the right to trace a child");
    wait_until("another node leads the hung core's shard", || {
        [2, 3].iter().any(|node| cluster.leads(*node, MOVES))
    });
    println!("led by another node after {:?}", since.elapsed());
    let next = [2, 3].into_iter().find(|node| cluster.leads(*node, MOVES));
    quorum(&cluster, next.expect("one of them leads"), MOVES);
    // The other core of the same node keeps its shard, in the same epoch, and commits there.
    quorum(&cluster, 2, STAYS);
    let shown = views(&cluster, 2);
    assert_eq!(shown[&STAYS], ("follower".to_owned(), before[&STAYS].1));
    wait_until("node 2 shows the new epoch", || {
        views(&cluster, 2)[&MOVES].1 > before[&MOVES].1
    });

    drop(hung);
    wait_until("the hung core follows or leads again", || {
        let views = views(&cluster, 1);
        let role = views
            .get(&MOVES)
            .filter(|(_, epoch)| *epoch > before[&MOVES].1);
        role.is_some_and(|(role, _)| role == "follower" || role == "leader")
    });
    cluster.wait_until_equal();
    wait_until("node 1 is given its shard back", || cluster.leads(1, MOVES));
    assert_eq!(views(&cluster, 1)[&STAYS].1, before[&STAYS].1);
    let twice = lines(MOVES, RECORDS).repeat(2);
    for node in cluster.ids() {
        let found = read(&cluster.address(node), MOVES, 2 * RECORDS);
        assert!(found == twice, "node {node}");
    }
    cluster.stop_all();
}

#[test]
fn a_node_whose_core_does_not_stop_exits_with_1() {
    let place = crate::support::Place::new();
    let node = crate::support::Node::start(&place.init(""), &place.address());
    // A core that is still starting may hold the lock of the log lines.
    assert_appended(&append(&place.address(), 0, "a", &[]));
    let hung = Hung::new(thread_of(node.pid(), 0));
    let hung = hung.expect("this test needs the right to trace a child");
    node.signal(libc::SIGTERM);
    // The process cannot be waited for until its tracer has collected the thread.
    wait_until("the process ends without its core", || {
        let (mut status, flags) = (0, libc::__WALL | libc::WNOHANG);
        // SAFETY: the thread is traced by this one, and the status lives through the call.
        let found = unsafe { libc::waitpid(hung.thread, &mut status, flags) };
        found == hung.thread && !libc::WIFSTOPPED(status)
    });
    assert_eq!(node.stop().code(), Some(1));
}
