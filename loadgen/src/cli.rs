//! The command line: flags in, exit code out.
//!
//! Exit codes match those of `millrace`: 0 passed, 1 failed, 2 bad input (one line names the flag
//! and the fix). Each command is a module of its own. Read `run.rs` next.

use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use millrace_client::transport::Flags;
use millrace_node::local::export_variables;
use millrace_wire::types::whole;

use crate::Failure;
use crate::disk::damage;
use crate::disk::tamper::{self, Change, TamperError};
use crate::disk::writelog::WriteLog;
use crate::lab::age::{self, AgeArgs};
use crate::lab::bench::{self, BenchArgs};
use crate::lab::catchup::{self, CatchupArgs};
use crate::lab::chaos::{self, ChaosArgs};
use crate::lab::reach::{self, ReachArgs};
use crate::lab::rolling::{self, RollingArgs};
use crate::lab::stall::{self, StallArgs};
use crate::lab::star::{self, stall::StarStallArgs, switches::SwitchesArgs};
use crate::lab::star::{tour::TourArgs, wan::WanArgs};
use crate::lab::sweep::{self, SweepArgs};
use crate::lab::tokens::{self, TokensArgs};
use crate::load::readers::command::{self as read, ReadArgs};
use crate::load::report::Report;
use crate::load::run::{self, RunArgs};
use crate::local::command::{self as local, ClusterArgs};
use crate::net::credentials::load;
use crate::net::nodes;
use crate::net::proxy::{Proxy, Route, Trouble};
use crate::output::print;
use crate::random::Random;
use crate::records::ledger::Ledger;
use crate::summary;
use crate::verify::{self, reader::Progress};

/// How long the lock of a data directory may outlive its node.
const LOCK_PATIENCE: Duration = Duration::from_secs(5);

/// The commands for a user's own cluster. The help lists all others apart.
const FOR_USERS: [&str; 3] = ["run", "read", "verify"];

/// Load generator and verifier for millrace.
#[derive(Parser, Debug)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Load a cluster, and report its rate, its latency and what limited them
    ///
    /// In a node's folder it needs no flag: it finds the cluster and the operator's token as
    /// `millrace` does, loads a scratch stream, and deletes that stream afterwards.
    Run {
        #[command(flatten)]
        args: Box<RunArgs>,
        #[command(flatten)]
        credentials: Flags,
    },
    /// Read existing logs to their end through the client library, and measure the rate
    Read {
        #[command(flatten)]
        args: ReadArgs,
        #[command(flatten)]
        credentials: Flags,
    },
    /// Prove from the files of stopped nodes that a ledger's acked records are there
    Verify(VerifyArgs),
    /// Damage a copy of a node's directory, to see that verify notices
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
    /// Find the fastest combination of some settings, each tried on a fresh cluster
    Sweep(Box<SweepArgs>),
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
    /// Write the manual pages into a folder
    #[command(hide = true)]
    Man {
        /// An existing folder
        folder: PathBuf,
    },
}

#[derive(Args, Debug)]
struct VerifyArgs {
    /// The ledger that run wrote
    #[arg(long)]
    ledger: PathBuf,
    /// Data directories of the stopped nodes, separated by commas
    #[arg(long, required = true, value_delimiter = ',')]
    data: Vec<PathBuf>,
    /// Count only this many records as acked, and the later ones as unknown
    #[arg(long, default_value_t = u64::MAX, hide_default_value = true,
        value_parser = whole(0, u64::MAX))]
    acked: u64,
    /// Where to write the verdict
    #[arg(long)]
    json: Option<PathBuf>,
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

/// The definition of the command line. clap has no headings for commands, so the lab's are hidden
/// and listed again below the options.
fn definition(program: &'static str) -> clap::Command {
    let all = Cli::command().name(program);
    let is_of_lab = |it: &clap::Command| !it.is_hide_set() && !FOR_USERS.contains(&it.get_name());
    let mut lab = "Commands of the lab, which tests and measures millrace itself:".to_owned();
    for command in all.get_subcommands().filter(|it| is_of_lab(it)) {
        let about = command.get_about().expect("every command has a comment");
        lab += &format!("\n  {:<14} {about}", command.get_name());
    }
    let hidden = |it: clap::Command| if is_of_lab(&it) { it.hide(true) } else { it };
    // `parse` supplies --nodes, so the usage must not demand it.
    let usage = |it: clap::Command| match it.get_name() {
        name @ ("run" | "read") => {
            let usage = format!("{program} {name} [OPTIONS]");
            it.override_usage(usage)
        }
        _ => it,
    };
    let all = all.mut_subcommands(hidden).mut_subcommands(usage);
    all.after_help(lab)
}

/// Parses the arguments. A command that lacks `--nodes` asks this machine's node. The parser prints
/// wrong arguments, and exits with 2.
fn parse(program: &'static str) -> Command {
    let matches = definition(program).try_get_matches().unwrap_or_else(|_| {
        // SAFETY: no other thread exists yet.
        unsafe { export_variables(true) };
        definition(program)
            .try_get_matches()
            .unwrap_or_else(|error| {
                // Help and usage lines show --nodes as optional where the local node stands in for
                // it.
                let optional = |it: clap::Arg| {
                    if it.get_env().is_some() {
                        it.required(false)
                    } else {
                        it
                    }
                };
                let shown = definition(program).mut_subcommands(|it| it.mut_args(optional));
                shown.try_get_matches().err().unwrap_or(error).exit()
            })
    });
    let parsed = Cli::from_arg_matches(&matches);
    parsed.unwrap_or_else(|error| error.exit()).command
}

/// Runs the command that the process was called with. Call it first in `main`.
pub fn main(name: &'static str) -> ExitCode {
    // If only the metronome or the executor died of a panic, the other would wait forever.
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        hook(info);
        std::process::abort();
    }));
    let command = parse(name);
    let program = match command {
        Command::Cluster(_) => "scripts/cluster",
        _ => name,
    };
    let result = match command {
        Command::Run { args, credentials } => load(credentials).and_then(|()| run::run(&args)),
        Command::Read { args, credentials } => load(credentials).and_then(|()| read::read(&args)),
        Command::Verify(args) => verify(&args),
        Command::Tamper(args) => tamper(&args),
        Command::Wait { args, credentials } => load(credentials).and_then(|()| wait(&args)),
        Command::Cluster(args) => local::cluster(&args),
        Command::Bench(args) => bench::bench(&args),
        Command::Sweep(args) => sweep::sweep(&args),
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
        Command::Man { folder } => write_pages(name, &folder),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(failure) => {
            let (code, text) = match failure {
                Failure::Failed(text) => (1, text),
                Failure::BadInput(text) => (2, text),
            };
            let _ = writeln!(io::stderr(), "{program}: {text}");
            ExitCode::from(code)
        }
    }
}

fn write_pages(program: &'static str, folder: &Path) -> Result<bool, Failure> {
    let written = clap_mangen::generate_to(definition(program), folder);
    written
        .map(|()| true)
        .map_err(|error| Failure::at(folder, error))
}

fn verify(args: &VerifyArgs) -> Result<bool, Failure> {
    args.data.iter().try_for_each(|data| refuse_running(data))?;
    let ledger = Ledger::read_until(&args.ledger, args.acked);
    let ledger =
        ledger.map_err(|error| Failure::BadInput(format!("{}: {error}", args.ledger.display())))?;
    refuse_bad_data(&args.data)?;
    let verdict = verify::verify(&ledger, &args.data, &Progress::default());
    let verdict = verdict.map_err(Failure::failed)?;
    if let Some(path) = &args.json {
        summary::write_verdict(path, &verdict)
            .map_err(|error| Failure::Failed(format!("{}: {error}", path.display())))?;
    }
    print(&verdict.text())?;
    Ok(verdict.holds())
}

/// Refuses a directory that a running node has locked: its files would change during verification.
/// The kernel releases the lock shortly after the node exits, once its io_uring is gone.
fn refuse_running(data: &Path) -> Result<(), Failure> {
    let Ok(lock) = File::open(data.join("lock")) else {
        return Ok(());
    };
    let began = Instant::now();
    while let Err(TryLockError::WouldBlock) = lock.try_lock() {
        if began.elapsed() > LOCK_PATIENCE {
            return Err(Failure::BadInput(format!(
                "{}: a node runs on this directory; fix: stop it first",
                data.display()
            )));
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Refuses missing or repeated directories: comparing a node with itself proves nothing.
fn refuse_bad_data(all: &[PathBuf]) -> Result<(), Failure> {
    let mut places: Vec<(PathBuf, &PathBuf)> = Vec::new();
    for data in all {
        let name = data.display();
        let bad = |text: String| Err(Failure::BadInput(format!("--data {name}: {text}")));
        let Some(place) = data.canonicalize().ok().filter(|place| place.is_dir()) else {
            return bad("no such directory".to_owned());
        };
        // A data directory and the `data` in it are one node.
        let inner = place.join("data");
        let place = if inner.is_dir() { inner } else { place };
        if let Some((_, other)) = places.iter().find(|(known, _)| *known == place) {
            let other = other.display();
            return bad(format!(
                "the same directory as {other}; name each node's once"
            ));
        }
        places.push((place, data));
    }
    Ok(())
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
    crate::signals::catch_signals();
    let trouble = Trouble {
        delay: Duration::from_millis(args.delay_ms),
        client_delay: Duration::from_micros(args.client_delay_us),
        ..Trouble::default()
    };
    let proxy = Proxy::start(&args.route, trouble);
    let proxy = proxy.map_err(|error| Failure::BadInput(format!("--route {error}")))?;
    let mut cuts = 0_u64;
    let step = Duration::from_millis(args.cut_every_ms.unwrap_or(100));
    while crate::signals::rest(step).is_ok() {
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
