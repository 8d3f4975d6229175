//! One group with a worker in Rust, one in Python and one in Node, for a whole chaos run.
//!
//! Each worker prints a record's value before it commits. Workers and their two gateways are killed
//! or stopped now and then. Every acknowledged record must be printed, and none after its commit.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant};

use loadgen::Failure;
use loadgen::random::Random;
use millrace_client::NewRecord;
use millrace_client::driver::blocking::{Cursors, Producer, Streams};
use millrace_client::driver::{
    Ack, ClientError, CursorsConfig, ProducerConfig, Retention, StreamsConfig,
};

use super::load::Setting;
use super::tenants::POOL;
use crate::Paths;
use crate::local::process::{Process, die_with_us};

const STREAM: &str = "orders";
const GROUP: &str = "billing";
const KINDS: [&str; 3] = ["Rust", "Python", "HTTP"];
/// They are in the run's own network namespace.
const GATEWAYS: [&str; 2] = ["127.0.0.1:7080", "127.0.0.1:7081"];
const NODE_WORKER: &str = include_str!("../../../../examples/http/worker.mjs");
const PYTHON_WORKER: &str = r#"
import millrace, signal, sys
with millrace.Reader(sys.argv[1], stream="orders", group="billing", follow=True) as reader:
    signal.signal(signal.SIGTERM, lambda *_: reader.stop())
    while records := reader.receive():
        print(b"\n".join(records.values()).decode(), flush=True)
        reader.done()
"#;
const ROUND: Duration = Duration::from_millis(250);
const RECORDS_EACH_ROUND: usize = 25;
const ROUNDS_BETWEEN_SIGNALS: u64 = 30;
/// How long a printed line may take to be read.
const PIPE_US: u64 = 500_000;
const CATCH_UP: Duration = Duration::from_secs(60);

/// A worker of this kind has printed this record at this time.
type Printed = (usize, usize, u64);
/// For each shard and cursor offset, when it was first seen.
type Commits = BTreeMap<(u16, u64), u64>;

/// The programs of the group.
pub struct Crew {
    setting: Setting,
    millrace: PathBuf,
    python: PathBuf,
    script: PathBuf,
    producer: Producer,
    cursors: Cursors,
}

impl Crew {
    /// Creates the stream. `python` has the package installed.
    pub fn new(setting: Setting, paths: &Paths, python: &Path) -> Result<Crew, Failure> {
        let (nodes, script) = (&setting.addresses, paths.work.join("worker.mjs"));
        std::fs::write(&script, NODE_WORKER).map_err(|error| Failure::at(&script, error))?;
        let connect = || -> Result<_, ClientError> {
            let streams = Streams::connect(nodes, &StreamsConfig::new())?;
            streams.create(STREAM, POOL, Retention::new())?;
            let producer = Producer::connect(nodes, &ProducerConfig::new().stream(STREAM))?;
            Ok((
                producer,
                Cursors::connect(nodes, &CursorsConfig::new().stream(STREAM).timeout(ROUND))?,
            ))
        };
        let (producer, cursors) = connect().map_err(Failure::failed)?;
        Ok(Crew {
            setting,
            millrace: paths.bin.join("millrace"),
            python: python.to_owned(),
            script,
            producer,
            cursors,
        })
    }

    /// Starts the worker of a kind, or after these a gateway.
    fn start(&self, kind: usize, printed: Sender<Printed>) -> Result<Process, Failure> {
        let (nodes, setting) = (self.setting.addresses.join(","), self.setting.clone());
        let mut command = Command::new(match kind {
            1 => &self.python,
            2 => Path::new("node"),
            _ => &self.millrace,
        });
        match kind {
            0 => command.args([
                "read", "--follow", "--node", &nodes, "--stream", STREAM, "--group", GROUP,
            ]),
            1 => command.args(["-c", PYTHON_WORKER, &nodes]),
            2 => command
                .arg(&self.script)
                .args(GATEWAYS.map(|it| format!("http://{it}"))),
            _ => command
                .args([
                    "gateway",
                    "--node",
                    &nodes,
                    "--listen",
                    GATEWAYS[kind - KINDS.len()],
                ])
                .stderr(Stdio::null()),
        };
        let (output, pipe) = io::pipe().map_err(Failure::failed)?;
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                // A kill may cut a line short.
                if let Some(Ok(number)) = line.strip_suffix('.').map(str::parse) {
                    let _ = printed.send((kind, number, setting.now_us()));
                }
            }
        });
        die_with_us(command.stdout(pipe));
        Process::start(&mut command)
    }

    /// Notes the cursors. Returns whether all are at their ends.
    fn note_commits(&self, commits: &mut Commits) -> bool {
        let mut at_end = 0;
        for shard in 0..POOL {
            if let Ok(cursor) = self.cursors.get(shard, GROUP) {
                commits
                    .entry((shard, cursor.offset.0))
                    .or_insert(self.setting.now_us());
                at_end += u16::from(cursor.lag == 0);
            }
        }
        at_end == POOL
    }

    /// Works until the load is over and the group has caught up. Returns a line for the report.
    pub fn run(self) -> Result<String, Failure> {
        let ((sender, printed), mut random) = (mpsc::channel(), Random::new(self.setting.seed));
        let started = (0..KINDS.len() + GATEWAYS.len()).map(|it| self.start(it, sender.clone()));
        let mut processes = started.collect::<Result<Vec<_>, _>>()?;
        let (mut sent, mut commits, mut restarts, mut last_send) =
            (Vec::new(), Commits::new(), 0, Instant::now());
        loop {
            let is_sent = self.setting.is_over() && self.producer.held_records() == 0;
            if self.note_commits(&mut commits) && is_sent || last_send.elapsed() > CATCH_UP {
                break;
            }
            for (kind, process) in processes.iter_mut().enumerate() {
                if process.ended().is_some() {
                    *process = self.start(kind, sender.clone())?;
                    restarts += 1;
                }
            }
            if !self.setting.is_over() {
                for _ in 0..RECORDS_EACH_ROUND {
                    let value = format!("{}.", sent.len());
                    sent.push(
                        self.producer
                            .send(NewRecord::new(value.clone()).key(value))
                            .map_err(Failure::failed)?,
                    );
                }
                if random.below(ROUNDS_BETWEEN_SIGNALS) == 0 {
                    let signal = [libc::SIGKILL, libc::SIGTERM][random.below(2) as usize];
                    processes[random.below(processes.len() as u64) as usize].signal(signal);
                }
                last_send = Instant::now();
            }
            thread::sleep(ROUND);
        }
        drop((processes, sender));
        let acks = Vec::from_iter(
            sent.into_iter()
                .map(|it| it.wait().ok().as_ref().map(place)),
        );
        let line = judge(&acks, &Vec::from_iter(printed), &commits).map_err(Failure::Failed)?;
        Ok(format!("workers     {line}; {restarts} restarts\n"))
    }
}

fn place(ack: &Ack) -> (u16, u64) {
    (ack.shard.0, ack.offset.0)
}

fn judge(
    acks: &[Option<(u16, u64)>],
    printed: &[Printed],
    commits: &Commits,
) -> Result<String, String> {
    let (mut times, mut by_kind) = (vec![0; acks.len()], [0; KINDS.len()]);
    for &(kind, number, at_us) in printed {
        let Some((shard, offset)) = acks[number] else {
            continue;
        };
        times[number] += 1;
        by_kind[kind] += 1;
        let commit = commits.range((shard, offset + 1)..(shard + 1, 0)).next();
        if times[number] > 1 && commit.is_some_and(|(_, seen_us)| seen_us + PIPE_US < at_us) {
            return Err(format!(
                "the {} worker has repeated {shard}:{offset} after its commit, at {at_us} us",
                KINDS[kind]
            ));
        }
    }
    if let Some((shard, offset)) = acks
        .iter()
        .zip(&times)
        .find_map(|(ack, times)| ack.filter(|_| *times == 0))
    {
        return Err(format!("no worker has handled {shard}:{offset}"));
    }
    if let Some(kind) = by_kind.iter().position(|it| *it == 0) {
        return Err(format!("the {} worker has handled no record", KINDS[kind]));
    }
    let (twice, [rust, python, http]) = (times.iter().filter(|it| **it > 1).count(), by_kind);
    Ok(format!(
        "{} records, {twice} repeated; Rust {rust}, Python {python}, HTTP {http}",
        acks.iter().flatten().count()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeat_before_the_commit_passes() {
        let (acks, commits) = (
            [Some((0, 0)), Some((0, 1)), None],
            Commits::from([((0, 1), 10)]),
        );
        let with = |last| judge(&acks, &[(0, 0, 1), (1, 0, 2), last], &commits);
        assert!(
            with((2, 1, 2 * PIPE_US))
                .unwrap()
                .contains("2 records, 1 repeated")
        );
        assert!(
            with((2, 0, 2 * PIPE_US))
                .unwrap_err()
                .contains("after its commit")
        );
        assert!(
            with((2, 0, 3))
                .unwrap_err()
                .contains("no worker has handled 0:1")
        );
    }
}
