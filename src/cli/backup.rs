//! `millrace backup`: copies and verifies the committed blocks of every log of a running cluster.
//!
//! It asks the given nodes first, then every other reachable member, so a node that is down or
//! behind does no harm. Any node with newer committed blocks extends the backup, leader or not.
//! Read `offline/backup.rs` for the files.

use super::credentials::credentials;
use super::{Failure, node_address, say};
use clap::Args;
use millrace::client;
use millrace::client::driver::ClientError;
use millrace::client::driver::blocking::Client;
use millrace::limits::{CATCH_UP_BYTES_PER_S, MAX_BLOCK_BYTES};
use millrace::offline::backup::{Backup, Copy, Held, Refused};
use millrace::offline::salvage::Damage;
use millrace::types::{BlockNo, LogId, NodeId, OriginId, ReadLevel, ShardId, whole};
use millrace::wire::body::{BlocksOk, MetadataOk};
use millrace::wire::checkpoint::LogStart;
use millrace::wire::code::{Code, Retry};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

/// Total time spent retrying one node's temporary errors.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

/// Arguments of `backup`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// A node of the cluster. To name several, separate them with commas or repeat the option. The
    /// other nodes are discovered automatically.
    #[arg(long, visible_alias = "nodes", value_name = "HOST:PORT", value_parser = node_address)]
    #[arg(
        env = "MILLRACE_NODES",
        value_delimiter = ',',
        required_unless_present = "verify"
    )]
    node: Vec<String>,
    /// The backup directory: a new one, or an existing backup to extend.
    #[arg(long, value_name = "DIR", required_unless_present = "verify")]
    to: Option<PathBuf>,
    /// Maximum bytes per second to copy; 0 for no limit.
    #[arg(long, value_name = "BYTES", default_value_t = CATCH_UP_BYTES_PER_S)]
    #[arg(value_parser = whole(0, u64::MAX))]
    bytes_per_s: u64,
    /// Read a backup from end to end and compare it with its checksums. Asks no node.
    #[arg(long, value_name = "DIR", conflicts_with = "to")]
    verify: Option<PathBuf>,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    match (&arguments.verify, &arguments.to) {
        (Some(directory), _) => verify(directory),
        (None, Some(directory)) => Run::new(arguments, directory).copy(),
        (None, None) => Err(Failure::Input("--to DIR is missing".to_owned())),
    }
}

/// Reads all of a backup; exit code 1 if anything in it is damaged.
fn verify(directory: &Path) -> Result<ExitCode, Failure> {
    let backup = Backup::open(directory)?;
    let mut is_sound = true;
    for log in backup.logs()? {
        match backup.verify(log)? {
            Ok(held) if held.end.block == BlockNo(0) => print(&held, "nothing was copied")?,
            Ok(held) => print(&held, "sound")?,
            Err(damage) => {
                is_sound = false;
                eprintln!("millrace: log {log}: {}", damaged(&damage));
            }
        }
    }
    Ok(ExitCode::from(u8::from(!is_sound)))
}

/// Where a backup is damaged, and what to do.
pub(super) fn damaged(damage: &Damage) -> String {
    format!(
        "{} is damaged at {}, block {}: {}; fix: take another copy of this backup, or begin a \
         new one in an empty directory",
        damage.file.display(),
        damage.position,
        damage.block,
        damage.rule
    )
}

/// Prints what a log holds, and which offsets it lacks.
pub(super) fn print(held: &Held, what: &str) -> std::io::Result<()> {
    let Held {
        log, start, end, ..
    } = held;
    say(format_args!(
        "log {log}: blocks {} to {}, offsets {} to {}, {what}",
        start.block, end.block, start.offset, end.offset
    ))?;
    for (from, to) in &held.before {
        say(format_args!(
            "log {log}: offsets {from} to {to} are kept separately in {log}.offsets-{from}-{to}"
        ))?;
    }
    for (from, to) in held.missing() {
        say(format_args!(
            "log {log}: offsets {from} to {to} are missing: the cluster trimmed them before they \
             were copied"
        ))?;
    }
    Ok(())
}

/// One run of the command.
struct Run<'a> {
    directory: &'a Path,
    backup: Option<Backup>,
    /// Nodes yet to be asked.
    queue: VecDeque<String>,
    known: BTreeSet<String>,
    asked: BTreeSet<(OriginId, NodeId)>,
    logs: BTreeMap<LogId, OneLog>,
    pace: Pace,
}

/// The progress of copying one log.
struct OneLog {
    copy: Copy,
    from: BlockNo,
    /// The highest high watermark that any node has reported.
    committed_end: BlockNo,
    /// The block that the backup must reach. Each node's first answer gives a high watermark, and
    /// this is the highest of them.
    target: Option<BlockNo>,
    /// The backup has a gap or does not match the cluster's log, so the command must exit with 1.
    is_wrong: bool,
}

/// Why copying a log from a node stopped.
enum Stopped {
    /// The node failed; another node may still supply the blocks.
    Node(String),
    /// The backup's own files or their contents are at fault.
    Backup(String),
}

impl<'a> Run<'a> {
    fn new(arguments: &Arguments, directory: &'a Path) -> Run<'a> {
        Run {
            directory,
            backup: None,
            queue: arguments.node.iter().cloned().collect(),
            known: arguments.node.iter().cloned().collect(),
            asked: BTreeSet::new(),
            logs: BTreeMap::new(),
            pace: Pace {
                bytes_per_s: arguments.bytes_per_s,
                begun: Instant::now(),
                bytes: 0,
            },
        }
    }

    fn copy(mut self) -> Result<ExitCode, Failure> {
        while let Some(address) = self.queue.pop_front() {
            let mut client = match Client::connect_with(&address, &credentials()) {
                Ok(client) => client,
                Err(error) => {
                    eprintln!("millrace: {error}");
                    continue;
                }
            };
            let cluster = client.cluster().clone();
            if !self.asked.insert((cluster.cluster, cluster.node)) {
                continue;
            }
            self.open(&cluster)?;
            for node in &cluster.nodes {
                if !self.asked.contains(&(cluster.cluster, node.node))
                    && self.known.insert(node.address.clone())
                {
                    self.queue.push_back(node.address.clone());
                }
            }
            self.ask(&mut client, &address)?;
        }
        if self.backup.is_none() {
            let text = "no node answered: nothing was copied; fix: name a node that runs";
            return Err(Failure::Failed(text.to_owned()));
        }
        self.end()
    }

    /// Opens the backup with the first node that answers; the others must be of the same cluster.
    fn open(&mut self, cluster: &MetadataOk) -> Result<(), Failure> {
        let shards = cluster.leaders.len() as u16;
        // Identify a set's backup by the origin of its logs. All clusters of a star share that
        // origin, so any of them can extend the backup.
        let is_set = cluster.default_read_level == ReadLevel::Committed.number();
        let id = if is_set {
            cluster.origin
        } else {
            cluster.cluster
        };
        // If the backup is already open, only check that the cluster matches.
        let backup = match self.backup.take() {
            Some(backup) => backup.of(id, shards)?,
            None => Backup::create(self.directory, id, shards)?,
        };
        if !self.logs.is_empty() {
            self.backup = Some(backup);
            return Ok(());
        }
        for shard in (0..shards).map(ShardId) {
            for origin in cluster.origins.iter().copied() {
                let log = LogId { origin, shard };
                let copy = backup.copy(log)?;
                let copy = copy.map_err(|damage| Failure::Failed(damaged(&damage)))?;
                let one = OneLog {
                    from: copy.held().end.block,
                    copy,
                    committed_end: BlockNo(0),
                    target: None,
                    is_wrong: false,
                };
                self.logs.insert(log, one);
            }
        }
        self.backup = Some(backup);
        Ok(())
    }

    /// Copies from a node the blocks that the backup lacks.
    fn ask(&mut self, client: &mut Client, address: &str) -> Result<(), Failure> {
        let mut patience = PATIENCE;
        for (log, one) in &mut self.logs {
            match one.take(client, *log, &mut self.pace, &mut patience) {
                Ok(()) => {}
                Err(Stopped::Backup(text)) => {
                    let text = format!("{}: {text}", self.directory.display());
                    return Err(Failure::Failed(text));
                }
                Err(Stopped::Node(text)) => eprintln!("millrace: {address}: log {log}: {text}"),
            }
        }
        Ok(())
    }

    fn end(mut self) -> Result<ExitCode, Failure> {
        let mut is_whole = true;
        for (log, one) in &mut self.logs {
            one.copy.save()?;
            let held = one.copy.held();
            let new = held.end.block.0.saturating_sub(one.from.0);
            print(held, &format!("{new} blocks new"))?;
            let reaches = one.target.is_some_and(|target| held.end.block >= target);
            if !reaches {
                eprintln!(
                    "millrace: log {log}: no node returned the whole log; fix: see above, and run \
                     the command again"
                );
            } else if one.committed_end < held.end.block {
                let end = one.committed_end;
                eprintln!(
                    "millrace: log {log}: the cluster has blocks up to {end} only, fewer than the \
                     backup; fix: if the cluster was restored or lost records, keep this backup \
                     and begin a new one in an empty directory; else run the command again"
                );
                one.is_wrong = true;
            }
            is_whole &= reaches && !one.is_wrong;
        }
        Ok(ExitCode::from(u8::from(!is_whole)))
    }
}

impl OneLog {
    /// Copies up to the high watermark in the node's first answer. The target is fixed because a
    /// live log keeps growing. Fetches the backup's last block again to check that the node has the
    /// same log.
    fn take(
        &mut self,
        client: &mut Client,
        log: LogId,
        pace: &mut Pace,
        patience: &mut Duration,
    ) -> Result<(), Stopped> {
        let held = self.copy.held();
        let mut first = match self.copy.is_empty() {
            true => held.end.block,
            false => BlockNo(held.end.block.0 - 1),
        };
        let mut target = None;
        loop {
            let (ok, run) = loop {
                match client.blocks(log, first, MAX_BLOCK_BYTES as u32) {
                    Ok(answer) => break answer,
                    Err(error) if is_later(&error) && !patience.is_zero() => {
                        thread::sleep(PAUSE);
                        *patience = patience.saturating_sub(PAUSE);
                    }
                    Err(error) => return Err(Stopped::Node(explain(&error))),
                }
            };
            let target = *target.get_or_insert(ok.committed_end);
            self.target = self.target.max(Some(target));
            self.committed_end = self.committed_end.max(ok.committed_end);
            if run.is_empty() && first < ok.log_start {
                self.begin_behind_gap(&ok)?;
                first = ok.log_start;
                continue;
            }
            self.add(&run)?;
            pace.wait(run.len());
            first = self.copy.held().end.block;
            if run.is_empty() || first >= target {
                return Ok(());
            }
        }
    }

    /// Handles a node whose log starts after the requested block.
    fn begin_behind_gap(&mut self, ok: &BlocksOk) -> Result<(), Stopped> {
        let start = LogStart {
            block: ok.log_start,
            offset: ok.start_offset,
            prev_epoch: ok.prev_epoch,
            prev_crc: ok.prev_crc,
        };
        // No gap: the node's log starts exactly where the backup ends.
        if start == self.copy.held().end {
            return Ok(());
        }
        self.is_wrong |= !self.copy.is_empty();
        self.from = start.block;
        let begun = self.copy.begin_anew(start);
        begun.map_err(|error| Stopped::Backup(error.to_string()))
    }

    fn add(&mut self, run: &[u8]) -> Result<(), Stopped> {
        self.copy.add(run).map_err(|refused| match refused {
            Refused::Files(error) => Stopped::Backup(error.to_string()),
            Refused::Unsound(block) => Stopped::Node(format!(
                "block {block} arrived damaged; fix: run the command again, and `millrace scrub` \
                 on that node if it repeats"
            )),
            Refused::Parted(block) => {
                self.is_wrong = true;
                Stopped::Node(format!(
                    "block {block} differs from the backup: this is another cluster, or it lost \
                     records; fix: begin a new backup in an empty directory, and keep this one"
                ))
            }
        })
    }
}

/// Whether a retry may succeed soon.
pub(super) fn is_later(error: &ClientError) -> bool {
    code_of(error).is_some_and(|code| code.retry() == Retry::Later)
}

fn code_of(error: &ClientError) -> Option<Code> {
    match error {
        ClientError::Failed(client::Failure::Refused { code, .. }) => *code,
        _ => None,
    }
}

fn explain(error: &ClientError) -> String {
    match code_of(error) {
        Some(Code::Unsupported) => "this node runs an older version of millrace, which cannot \
                                    serve backups; fix: upgrade it, or name a newer node"
            .to_owned(),
        _ => error.to_string(),
    }
}

/// Limits the copy rate, to leave disk and network bandwidth for the cluster's clients.
struct Pace {
    bytes_per_s: u64,
    begun: Instant,
    bytes: u64,
}

impl Pace {
    /// Counts received bytes and sleeps to stay within the rate limit.
    fn wait(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if self.bytes_per_s > 0 {
            let due = self.bytes as f64 / self.bytes_per_s as f64;
            let due = self.begun + Duration::from_secs_f64(due);
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
    }
}
