//! An edge node with a bucket and forward tasks, as a real process, and access to its status.

use crate::forward::kit::store::Store;
use crate::support::{Node, PATIENCE, Place, finish, millrace, text, wait_up_to};
use millrace::client::NewRecord;
use millrace::client::driver::ProducerConfig;
use millrace::client::driver::blocking::Producer;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Output;
use std::time::{Duration, Instant};

/// An entry with records of 15 KB on average, instead of 1.5 KB. The store's time depends on the
/// number of records, so this entry fills a log sooner.
pub const VIDEO: &str = "video";

/// One node with its configuration.
pub struct Edge {
    pub place: Place,
    pub config: PathBuf,
    /// What the test has added to the configuration.
    more: String,
    pub node: Option<Node>,
}

/// A `[[forward]]` to a bucket `central`.
pub fn task(name: &str, url: &str, store: &Store, more: &str) -> String {
    let token = store.token_file();
    format!(
        "[[forward]]\nname = {name:?}\nurl = {url:?}\nbucket = \"central\"\n\
         token_file = {token:?}\n{more}\n"
    )
}

impl Edge {
    /// Starts a node whose bucket is `edge`. `log` has extra lines for `[log]`.
    pub fn start(log: &str, tasks: &str) -> Edge {
        let place = Place::new();
        let more = format!("{log}\n[bucket]\nname = \"edge\"\nlisten = \"off\"\n{tasks}");
        let config = place.init(&more);
        let mut edge = Edge {
            place,
            config,
            more,
            node: None,
        };
        edge.go_on();
        edge
    }

    /// Starts the node again.
    pub fn go_on(&mut self) {
        self.node = Some(Node::start(&self.config, &self.place.address()));
    }

    pub fn kill(&mut self) {
        self.node.take().expect("it runs").kill();
    }

    pub fn stop(&mut self) {
        let status = self.node.take().expect("it runs").stop();
        assert!(status.success(), "{status}");
    }

    /// Changes the configuration of a node that is down.
    pub fn change(&mut self, from: &str, to: &str) {
        assert!(self.more.contains(from), "{}", self.more);
        self.more = self.more.replace(from, to);
        self.place.init(&self.more);
    }

    pub fn producer(&self) -> Producer {
        let config = ProducerConfig::new();
        Producer::connect([self.place.address()], &config).expect("the node runs")
    }

    /// Appends records to an entry and waits for their acknowledgement.
    pub fn append(&self, entry: &str, times: impl IntoIterator<Item = u64>) {
        let producer = self.producer();
        let sent: Vec<_> = times
            .into_iter()
            .map(|time| producer.send(record(entry, time)).expect("it fits"))
            .collect();
        for pending in sent {
            pending.wait().expect("it is acknowledged");
        }
    }

    /// What the status says of a task.
    pub fn task(&self, name: &str) -> Value {
        let status = self.node.as_ref().expect("it runs").status();
        let tasks = status["bucket"]["tasks"].as_array().cloned();
        let mut tasks = tasks.into_iter().flatten();
        tasks.find(|task| task["name"] == name).unwrap_or_default()
    }

    /// Waits until a task has nothing pending, and everything that was committed is indexed.
    pub fn wait_until_sent(&self, name: &str, queued: u64) -> Value {
        let mut task = Value::Null;
        // Each broken connection costs a pause of a second or two, and some tests break many.
        let limit = Duration::from_secs(360);
        wait_up_to(limit, "everything is sent", || {
            task = self.task(name);
            let counts = &task["counts"];
            let done = counts["queued"].as_u64() >= Some(queued) && task["pending"] == 0;
            if !done {
                std::thread::sleep(Duration::from_millis(200));
            }
            done
        });
        task
    }

    /// A page of the node's HTTP port.
    pub fn page(&self, name: &str) -> String {
        let status = self.node.as_ref().expect("it runs").status();
        let address = status["admin"]["address"].as_str().expect("it has a port");
        let config = ureq::Agent::config_builder().proxy(None).build();
        let page = config
            .new_agent()
            .get(format!("http://{address}/{name}"))
            .call();
        let mut page = page.expect("the port answers");
        page.body_mut().read_to_string().expect("a page is text")
    }

    /// Runs a command at the node; its output.
    pub fn run(&self, arguments: &[&str]) -> String {
        let output = self.ends(arguments);
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Runs a command at the node, without checking its exit status.
    pub fn ends(&self, arguments: &[&str]) -> Output {
        let mut command = self.place.operator();
        let node = ["--node", &self.place.address()];
        command.args(arguments).args(node);
        finish(command)
    }

    /// The queue file of an entry as `millrace forward ring` prints it.
    pub fn ring(&self, entry: &str, task: &str) -> String {
        let mut command = millrace();
        let file = self.place.data().join(format!("edge/{entry}/{task}.log"));
        command.args(["forward", "ring"]).arg(file);
        text(&finish(command).stdout)
    }
}

/// A record whose content follows from entry and time.
pub fn record(entry: &str, time: u64) -> NewRecord {
    NewRecord::new(value(entry, time))
        .key(entry)
        .timestamp_us(time)
        .label("even", time.is_multiple_of(2).to_string())
        .label("number", time.to_string())
        .label("content-type", "text/plain")
}

pub fn value(entry: &str, time: u64) -> Vec<u8> {
    let scale = if entry == VIDEO { 10 } else { 1 };
    let size = scale * (10 + time as usize * 37 % 3000);
    let text = format!("{entry} {time} ");
    text.bytes().cycle().take(size).collect()
}

/// Waits a while for `count` whole records of an entry. A node with nothing pending may still be
/// finding out what a killed target has forgotten. [`assert_has`] then names what is missing.
pub fn wait_for_whole(store: &Store, entry: &str, count: u64) {
    let whole = || {
        let places = [entry.to_owned(), format!("{entry}/resent")];
        let stored = places.iter().flat_map(|it| store.records("central", it));
        stored
            .filter(|it| it.value == value(entry, it.time))
            .count() as u64
    };
    let until = Instant::now() + 5 * PATIENCE;
    while whole() < count && Instant::now() < until {
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// Asserts that the store has exactly these records of an entry, each complete, in the entry or
/// under `resent`. An extra copy that ReductStore left incomplete is allowed.
pub fn assert_has(store: &Store, entry: &str, times: impl IntoIterator<Item = u64>) {
    let mut missing: BTreeSet<u64> = times.into_iter().collect();
    let mut strange = Vec::new();
    for place in [entry, &format!("{entry}/resent")] {
        for stored in store.records("central", place) {
            let time = stored.time;
            let whole = stored.value == value(entry, time)
                && stored.labels.get("number") == Some(&time.to_string());
            if !whole || !missing.remove(&time) {
                strange.push((place.to_owned(), time, whole));
            }
        }
    }
    assert!(
        missing.is_empty(),
        "verdict: missing_at_target {} records: {missing:?}; strange: {strange:?}",
        missing.len()
    );
    let twice = strange.iter().filter(|(.., whole)| *whole);
    assert_eq!(twice.count(), 0, "there twice, or too many: {strange:?}");
}
