//! An edge cluster whose node 1 forwards to a central millrace, for tests of the bucket's state.

use super::edge::record;
use super::kit::api::Api;
use crate::support::{Cluster, finish, http, ports, succeeds, text, wait_until};
use millrace::client::NewRecord;
use millrace::client::driver::ProducerConfig;
use millrace::client::driver::blocking::Producer;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Shifts the wall clock of a process to `START_S` at its first reading.
const CLOCK: &str = r#"
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static long shift;
__attribute__((constructor)) static void begin(void) { shift = atol(getenv("START_S")) - time(0); }
int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_REALTIME) now->tv_sec += shift;
    return result;
}
"#;

pub struct Site {
    pub edge: Cluster,
    pub central: Cluster,
    url: String,
}

impl Site {
    /// The central node runs. The edge has one shard and a bucket, and does not run yet.
    pub fn new(nodes: usize) -> Site {
        Site::around(Cluster::new(nodes))
    }

    /// The same with these nodes as the edge.
    pub fn around(edge: Cluster) -> Site {
        let listen = format!("127.0.0.1:{}", ports::reserve(1));
        let bucket = format!("bucket = {{ name = 'central', listen = '{listen}' }}");
        let mut edge = edge.shards(1);
        edge.set_node(1, "bucket = { name = 'edge', listen = 'off' }");
        Site {
            edge,
            central: Cluster::new(1).with(&bucket).started(),
            url: format!("http://{listen}"),
        }
    }

    /// Configures the task `copy`, or replaces it, for the next start.
    pub fn set_task(&mut self, more: &str) {
        let url = &self.url;
        let task = format!("[[forward]]\nname = 'copy'\nurl = '{url}'\nbucket = 'central'\n{more}");
        self.edge.set_node(1, &task);
    }

    /// A running edge with the task.
    pub fn start(nodes: usize, more: &str) -> Site {
        let mut site = Site::new(nodes);
        site.set_task(more);
        site.edge.start_all();
        site
    }

    /// Starts node 1 with a wall clock that shows this time.
    pub fn start_at(&mut self, start_s: u64) {
        let (source, library) = (self.edge.file("clock.c"), self.edge.file("clock.so"));
        std::fs::write(&source, CLOCK).expect("ours");
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", "-o"]);
        compile.args([&library, &source]);
        succeeds(compile);
        let mut serve = self.edge.command_on(1, "serve");
        serve.env("LD_PRELOAD", library);
        serve.env("START_S", start_s.to_string());
        self.edge.spawn(1, serve);
    }

    /// A path in the bucket's folder on node 1.
    pub fn path(&self, name: &str) -> PathBuf {
        self.edge.data(1).join("edge").join(name)
    }

    /// Deletes the index of the stopped node 1, whether it was complete or not.
    pub fn lose_index(&self) {
        let removed = ["index.redb", "index.new"].map(|it| std::fs::remove_file(self.path(it)));
        assert!(removed.iter().any(Result::is_ok), "{removed:?}");
    }

    pub fn producer(&self) -> Producer {
        Producer::connect(self.edge.addresses(), &ProducerConfig::new()).expect("the edge runs")
    }

    pub fn send(&self, records: impl IntoIterator<Item = NewRecord>) {
        let producer = self.producer();
        let sent = records.into_iter().map(|record| producer.send(record));
        for pending in sent.collect::<Vec<_>>() {
            pending.expect("it fits").wait().expect("acknowledged");
        }
    }

    pub fn append(&self, entry: &str, times: impl IntoIterator<Item = u64>) {
        self.send(times.into_iter().map(|time| record(entry, time)));
    }

    /// The task's status on node 1.
    pub fn task(&self) -> Value {
        self.edge.status(1)["bucket"]["tasks"][0].clone()
    }

    pub fn wait_for_pending(&self, count: u64) {
        wait_until("they are queued", || self.task()["pending"] == count);
    }

    /// The status code and body of a page of node 1.
    pub fn page(&self, path: &str) -> (u16, String) {
        http::get(&self.edge, 1, path)
    }

    /// Runs a command at node 1. Returns its exit code and both outputs.
    pub fn run(&self, words: &str) -> (i32, String) {
        let mut command = self.edge.operator();
        command.args(words.split(' '));
        command.args(["--node", &self.edge.address(1)]);
        let output = finish(command);
        let said = text(&output.stdout) + &text(&output.stderr);
        (output.status.code().expect("it ends by itself"), said)
    }

    pub fn resume(&self) {
        assert_eq!(self.run("forward resume copy").0, 0);
    }

    pub fn api(&self) -> Api {
        wait_until("the target is ready", || {
            let is_up = self.central.try_status(1).is_some();
            is_up && http::get(&self.central, 1, "/readyz").0 == 200
        });
        Api::new(&self.url, "")
    }

    /// The times of an entry at the target.
    pub fn arrived(&self, entry: &str) -> Vec<u64> {
        let stored = self.api().records("central", entry);
        stored.iter().map(|stored| stored.time).collect()
    }

    /// Waits until the target has these records and the task is idle. It must have no others.
    #[track_caller]
    pub fn assert_arrive(&self, entry: &str, times: impl IntoIterator<Item = u64>) {
        let times: Vec<u64> = times.into_iter().collect();
        wait_until("the records arrive", || {
            std::thread::sleep(std::time::Duration::from_millis(100));
            let arrived = self.arrived(entry);
            times.iter().all(|time| arrived.contains(time))
        });
        wait_until("the task is idle", || {
            let bucket = &self.edge.status(1)["bucket"];
            let task = &bucket["tasks"][0];
            let is_open = bucket["rebuilds"] == false && bucket["problem"].is_null();
            is_open && task["pending"] == 0 && task["requeues"] == false
        });
        assert_eq!(self.arrived(entry), times);
    }
}

/// Replaces `to` with a whole copy of `from`.
pub fn copy(from: &Path, to: &Path) {
    if to.exists() {
        std::fs::remove_dir_all(to).expect("ours");
    }
    let mut command = Command::new("cp");
    command.arg("-a").args([from, to]);
    succeeds(command);
}
