//! The lab's command line, which the scripts call.
//!
//! Exit codes are those of `loadgen`: 0 passed, 1 failed, 2 bad input. Each experiment is a module
//! of its own. Read `experiment.rs` next.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use loadgen::Failure;
use loadgen::cli::{abort_on_panic, exit_code};
use loadgen::load::report::Report;
use loadgen::net::credentials::load;
use loadgen::net::nodes;
use loadgen::output::print;
use loadgen::random::Random;
use loadgen::signals::{catch_signals, rest};
use millrace_client::transport::Flags;
use millrace_wire::types::whole;

use crate::age::{self, AgeArgs};
use crate::bench::{self, BenchArgs};
use crate::catchup::{self, CatchupArgs};
use crate::chaos::{self, ChaosArgs};
use crate::disk::damage;
use crate::disk::tamper::{self, Change, TamperError};
use crate::disk::writelog::WriteLog;
use crate::local::command::{self as local, ClusterArgs};
use crate::net::proxy::{Proxy, Route, Trouble};
use crate::reach::{self, ReachArgs};
use crate::rolling::{self, RollingArgs};
use crate::stall::{self, StallArgs};
use crate::star::{self, stall::StarStallArgs, switches::SwitchesArgs};
use crate::star::{tour::TourArgs, wan::WanArgs};
use crate::summary;
use crate::tokens::{self, TokensArgs};

/// Experiments and tools that test and measure millrace itself.
#[derive(Parser, Debug)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Damage a copy of a node's directory, to see that `loadgen verify` notices
    Tamper(TamperArgs),
    /// Wait until every shard has a leader that takes appends
    Wait {
        #[command(flatten)]
        args: WaitArgs,
        #[command(flatten)]
        credentials: Flags,
    },
    /// Start and stop nodes on this machine; see scripts/cluster --help
    Cluster(ClusterArgs),
    /// Run the benchmark cases, each on a fresh cluster of three nodes
    Bench(Box<BenchArgs>),
    /// Suspend a follower under load and measure the cost to the leader
    Stall(StallArgs),
    /// Restart or upgrade every node of a fresh cluster under load; clients must not notice
    Rolling(RollingArgs),
    /// Erase a follower's disk repeatedly and measure how its catch-up slows live appends
    Catchup(CatchupArgs),
    /// Flood a node with wrong tokens and measure the cost to its other clients
    Tokens(TokensArgs),
    /// Measure the gateway against the Rust client, a shared producer, and the cost of cursors
    Reach(ReachArgs),
    /// Inject faults into nodes in network namespaces and check every answer that clients got
    Chaos(ChaosArgs),
    /// Take a fresh cluster through years of changes, and read every record back
    Age(AgeArgs),
    /// Switch a star of two clusters there and back, kill its primary, and verify all files
    Star(TourArgs),
    /// Switch the primary of a star many times under load
    StarSwitches(SwitchesArgs),
    /// Measure the lag and the cost of a mirror behind a 40 ms round trip
    StarWan(WanArgs),
    /// Suspend a secondary under load and measure the cost to the primary
    StarStall(StarStallArgs),
    /// Proxy the connections of nodes and clients to delay or break them
    Proxy(ProxyArgs),
    /// Build the disk image that a power loss would leave, from a write log
    Cut(CutArgs),
    /// Damage the newest segment or the checkpoint of one log of a stopped node
    Damage {
        /// The node's data directory
        #[arg(long)]
        data: PathBuf,
        /// Seed of the file, the place and the kind of damage
        #[arg(long, default_value_t = 1, value_parser = whole(0, u64::MAX))]
        seed: u64,
    },
    /// Combine a run's report with its verification; exit 0 only if every check passes
    Summary(SummaryArgs),
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("change").required(true))]
struct TamperArgs {
    /// A copy of a node's data directory
    #[arg(long)]
    data: PathBuf,
    /// Flip one bit of a record
    #[arg(long, group = "change")]
    flip: bool,
    /// Remove a record and recompute all later CRCs
    #[arg(long, group = "change")]
    remove: bool,
    /// Swap two records and recompute all later CRCs
    #[arg(long, group = "change")]
    swap: bool,
    /// In the log of this shard [default: the first that has such a record]
    #[arg(long, value_parser = whole(0, u16::MAX))]
    shard: Option<u16>,
}

#[derive(Args, Debug)]
struct CutArgs {
    /// The write log, from QEMU's blklogwrites or Linux's dm-log-writes
    #[arg(long)]
    log: PathBuf,
    /// The disk image before the first write; if omitted, print the entries and flush positions
    #[arg(long, requires = "image", requires = "at")]
    base: Option<PathBuf>,
    /// The disk image to create
    #[arg(long, requires = "base")]
    image: Option<PathBuf>,
    /// The power is lost at this byte of the log
    #[arg(long, requires = "base", value_parser = whole(0, u64::MAX))]
    at: Option<u64>,
    /// Drop or tear unflushed writes at random
    #[arg(long, requires = "base", value_parser = whole(0, u64::MAX))]
    seed: Option<u64>,
}

#[derive(Args, Debug)]
struct WaitArgs {
    /// Base addresses of all nodes, host:port, separated by commas
    #[arg(long, required = true, value_delimiter = ',')]
    nodes: Vec<String>,
    /// Give up after this many seconds
    #[arg(long, default_value_t = 30, value_parser = whole(0, u64::MAX))]
    seconds: u64,
}

#[derive(Args, Debug)]
struct ProxyArgs {
    /// Listen address and target, ADDRESS=ADDRESS, separated by commas
    #[arg(long, required = true, value_delimiter = ',', value_parser = parse_route)]
    route: Vec<Route>,
    /// One-way delay between nodes, milliseconds
    #[arg(long, default_value_t = 0, value_parser = whole(0_u64, 3_600_000))]
    delay_ms: u64,
    /// One-way delay of clients, microseconds. The proxy then replaces each target in the nodes'
    /// metadata with its listen address, so that clients without TLS stay behind it
    #[arg(long, default_value_t = 0, value_parser = whole(0_u64, 1_000_000))]
    client_delay_us: u64,
    /// Break the oldest data connection between nodes at this interval, milliseconds
    #[arg(long, value_parser = whole(1_u64, 3_600_000))]
    cut_every_ms: Option<u64>,
}

fn parse_route(text: &str) -> Result<Route, String> {
    let pair = text.split_once('=');
    let route = pair.and_then(|(listen, target)| {
        Some(Route {
            listen: listen.parse().ok()?,
            target: target.parse().ok()?,
        })
    });
    route.ok_or_else(|| "not ADDRESS=ADDRESS, for example 127.0.0.1:7250=127.0.0.1:7200".to_owned())
}

#[derive(Args, Debug)]
struct SummaryArgs {
    /// The report that run wrote
    #[arg(long)]
    run: PathBuf,
    /// The verdict that verify wrote
    #[arg(long)]
    verify: PathBuf,
    /// Where to write the report with the verdict in it
    #[arg(long)]
    json: Option<PathBuf>,
    /// Print only the main figures, unless a check fails
    #[arg(long)]
    brief: bool,
}

/// Runs the command that the process was called with.
pub fn main() -> ExitCode {
    abort_on_panic();
    let command = Cli::parse().command;
    let program = match command {
        Command::Cluster(_) => "scripts/cluster",
        _ => "lab",
    };
    let result = match command {
        Command::Tamper(args) => tamper(&args),
        Command::Wait { args, credentials } => load(credentials).and_then(|()| wait(&args)),
        Command::Cluster(args) => local::cluster(&args),
        Command::Bench(args) => bench::bench(&args),
        Command::Chaos(args) => chaos::chaos(&args),
        Command::Age(args) => age::age(&args),
        Command::Stall(args) => stall::stall(&args),
        Command::Rolling(args) => rolling::rolling(&args),
        Command::Catchup(args) => catchup::catchup(&args),
        Command::Reach(args) => reach::reach(&args),
        Command::Tokens(args) => tokens::tokens(&args),
        Command::Star(args) => star::tour::tour(&args),
        Command::StarSwitches(args) => star::switches::switches(&args),
        Command::StarWan(args) => star::wan::wan(&args),
        Command::StarStall(args) => star::stall::stall(&args),
        Command::Proxy(args) => proxy(&args),
        Command::Cut(args) => cut(&args),
        Command::Damage { data, seed } => damage(&data, seed),
        Command::Summary(args) => summary(&args),
    };
    exit_code(program, result)
}

fn damage(data: &Path, seed: u64) -> Result<bool, Failure> {
    let done = damage::damage(data, &mut Random::new(seed));
    let done = done.map_err(|error| Failure::BadInput(format!("--data: {error}")))?;
    let none = "--data: it holds no log; fix: name a node's data directory";
    println!(
        "{}",
        done.ok_or_else(|| Failure::BadInput(none.to_owned()))?
    );
    Ok(true)
}

fn tamper(args: &TamperArgs) -> Result<bool, Failure> {
    let (change, what) = match (args.flip, args.remove) {
        (true, _) => (Change::Flip, "flipped a bit of"),
        (_, true) => (Change::Remove, "removed"),
        _ => (Change::Swap, "exchanged with the one before it"),
    };
    match tamper::tamper(&args.data, change, args.shard) {
        Ok(place) => {
            let optional = |number: Option<u64>| number.unwrap_or(0);
            print(&format!(
                "{what} the record at {} position {} block {} offset {} producer {} sequence {}\n",
                place.file,
                optional(place.position),
                optional(place.block),
                optional(place.offset),
                place.producer.unwrap_or(0),
                place.sequence.unwrap_or(0)
            ))?;
            Ok(true)
        }
        Err(TamperError::Nothing) => {
            let text = "--data: no log has such a record in a batch without a codec; append more \
                        records first";
            Err(Failure::BadInput(text.to_owned()))
        }
        Err(TamperError::Io(error)) => Err(Failure::failed(error)),
    }
}

fn cut(args: &CutArgs) -> Result<bool, Failure> {
    let bad = |error| Failure::BadInput(format!("{}: {error}", args.log.display()));
    let log = WriteLog::open(&args.log).map_err(bad)?;
    let (Some(base), Some(image), Some(at)) = (&args.base, &args.image, args.at) else {
        let flushes = log.flushes().map(|end| format!("flush {end}\n"));
        let end = log.entries.last().map_or(0, |last| last.end);
        let text: String = flushes.collect();
        print(&format!("{text}entries {} end {end}\n", log.entries.len()))?;
        return Ok(true);
    };
    let cut = log.cut(base, image, at, args.seed);
    let cut = cut.map_err(|error| Failure::Failed(format!("{}: {error}", image.display())))?;
    print(&format!(
        "durable {} kept {} torn {} dropped {}\n",
        cut.durable, cut.kept, cut.torn, cut.dropped
    ))?;
    Ok(true)
}

fn wait(args: &WaitArgs) -> Result<bool, Failure> {
    let led = nodes::wait_until_led(&args.nodes, Duration::from_secs(args.seconds));
    let late = |missing| Failure::Failed(format!("after {} s: {missing}", args.seconds));
    led.map(|()| true).map_err(late)
}

/// Proxies connections between the nodes until a signal arrives.
fn proxy(args: &ProxyArgs) -> Result<bool, Failure> {
    catch_signals();
    let trouble = Trouble {
        delay: Duration::from_millis(args.delay_ms),
        client_delay: Duration::from_micros(args.client_delay_us),
        ..Trouble::default()
    };
    let proxy = Proxy::start(&args.route, trouble);
    let proxy = proxy.map_err(|error| Failure::BadInput(format!("--route {error}")))?;
    let mut cuts = 0_u64;
    let step = Duration::from_millis(args.cut_every_ms.unwrap_or(100));
    while rest(step).is_ok() {
        if args.cut_every_ms.is_some() && proxy.cut_oldest() {
            cuts += 1;
        }
    }
    print(&format!(
        "{} bytes passed on, {cuts} connections cut\n",
        proxy.bytes()
    ))?;
    Ok(true)
}

fn summary(args: &SummaryArgs) -> Result<bool, Failure> {
    let bad = |path: &PathBuf, error| Failure::BadInput(format!("{}: {error}", path.display()));
    let mut report = Report::read(&args.run).map_err(|error| bad(&args.run, error))?;
    let verdict = summary::read_verdict(&args.verify).map_err(|error| bad(&args.verify, error))?;
    if args.brief {
        print(&summary::brief(&report, &verdict))?;
    } else {
        print(&summary::text(&report, &verdict))?;
    }
    let holds = summary::failures(&report, &verdict).is_empty();
    report.verify = Some(verdict);
    if let Some(path) = &args.json {
        report
            .write(path)
            .map_err(|error| Failure::Failed(format!("{}: {error}", path.display())))?;
    }
    Ok(holds)
}
