//! `loadgen read`: reads existing logs from their start to their end, and writes nothing.
//!
//! The time runs from when all readers are connected until the last reader is at its log's end.
//! `readers.rs` has the readers and the report.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use millrace_wire::types::whole;

use super::{ReadFrom, ReadPlan, Readers};
use crate::Failure;
use crate::load::run::{parse_pid, places};
use crate::load::stream;
use crate::measure::progress::Progress;
use crate::net::nodes::Process;
use crate::output::{print, write_json};
use crate::signals::catch_signals;

/// Flags of `read`.
#[derive(Args, Clone, Debug)]
pub struct ReadArgs {
    /// Base addresses of nodes, host:port, separated by commas [default: the node of millrace.toml,
    /// else of /etc/millrace/node.toml]
    #[arg(long, alias = "node", required = true, value_delimiter = ',')]
    #[arg(env = "MILLRACE_NODES", hide_env_values = true)]
    nodes: Vec<String>,
    /// The stream
    #[arg(long, default_value = "default")]
    stream: String,
    /// Read all shards of a set with one reader
    #[arg(long, conflicts_with_all = ["shards", "readers"])]
    all: bool,
    /// Shards to read, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_parser = whole(0, u16::MAX))]
    shards: Vec<u16>,
    /// Readers of each log
    #[arg(long, default_value_t = 1, value_parser = whole(1_u32, 1000))]
    readers: u32,
    /// Stop after this many seconds, even before the end
    #[arg(long, default_value_t = 20, value_parser = whole(1_u64, 1_000_000))]
    seconds: u64,
    /// Read at the node that answers first, such as a node behind `proxy --client-delay-us`,
    /// instead of at the leader
    #[arg(long)]
    at_seed: bool,
    /// Processes of the nodes, id=pid separated by commas, for the bytes read from disk
    #[arg(long, value_delimiter = ',', value_parser = parse_pid)]
    pids: Vec<(u64, u32)>,
    /// Where to write the report
    #[arg(long)]
    json: Option<PathBuf>,
}

/// Reads the logs and prints the report.
pub fn read(args: &ReadArgs) -> Result<bool, Failure> {
    let metadata = stream::metadata(&args.nodes, &args.stream)?;
    if args.all && metadata.origins.len() > 1 {
        return Err(Failure::BadInput(
            "--all: it needs a set; leave it out".to_owned(),
        ));
    }
    let plan = ReadPlan {
        stream: args.stream.clone(),
        is_all: args.all,
        logs: places(&args.nodes, &args.shards, &metadata)?
            .into_iter()
            .collect(),
        each: args.readers,
        from: ReadFrom::Start,
        at_seed: args.at_seed,
        warmup: Duration::ZERO,
        stops_after: Some(Duration::from_secs(args.seconds)),
    };
    let disk_bytes = || -> io::Result<u64> {
        let processes = args.pids.iter().map(|(_, pid)| Process::read(*pid));
        processes.map(|process| Ok(process?.read_bytes)).sum()
    };
    let before = disk_bytes().map_err(|error| Failure::BadInput(format!("--pids: {error}")))?;
    let progress: Arc<Progress> = Arc::default();
    let readers = Readers::start(plan, Arc::clone(&progress))?;
    catch_signals();
    progress.begin();
    let mut report = readers.finish(Duration::ZERO);
    if !args.pids.is_empty() {
        report.disk_read_bytes = disk_bytes().ok().map(|after| after.saturating_sub(before));
    }
    let json = serde_json::to_value(&report).map_err(Failure::failed)?;
    write_json(args.json.as_deref(), &json)?;
    print(&report.text())?;
    report
        .failure
        .map_or(Ok(true), |failure| Err(Failure::Failed(failure)))
}
