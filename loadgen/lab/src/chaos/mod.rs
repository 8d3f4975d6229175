//! `lab chaos`: real nodes, real faults, and a checker that knows neither.
//!
//! Nodes run in network namespaces that `scripts/chaos` made, on small disks of their own. Clients
//! append and read while `faults.rs` disturbs the nodes and damages one disk, and retention trims
//! the logs. Then all is healed, every log is read back from every node, the nodes are stopped and
//! their files compared. `checker.rs` checks the records. This file checks the times: how long a
//! shard was without an ack, and whether the cluster settled. Read `history.rs` next.

pub mod checker;
mod crew;
mod faults;
mod fleet;
pub mod history;
mod kafka;
pub(super) mod load;
mod mover;
mod net;
pub(super) mod report;
mod tenants;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Args;
use loadgen::Failure;
use loadgen::net::nodes;
use loadgen::records::ledger::Ledger;
use loadgen::signals::catch_signals;
use loadgen::verify::{self, reader::Progress};
use millrace_node::status_json::LinkState;
use millrace_wire::streams::log_count;
use millrace_wire::types::{ReadLevel, whole};

use super::accounts::{self, Account};
use super::star::{self, Star, disaster::Tail};
use super::{Paths, keep_logs, rest, say};
use checker::Verdict;
use crew::Crew;
use faults::{Event, Faults, Kind, Missing};
use fleet::Fleet;
use history::{Cut, History, Readback};
use load::{Clients, Setting};
use mover::Mover;
use net::Net;
use tenants::Tenants;

/// The logs for streams on each node.
const POOL: u16 = tenants::POOL + kafka::LOGS;
/// Producers, and the appends a second that they make together.
const PRODUCERS: u32 = 6;
const RATE: u64 = 3_000;
const RATE_OF_CHANGES: u64 = 6_000;
/// Load before the first disturbance, and after the last.
const BEFORE: Duration = Duration::from_secs(2);
const AFTER: Duration = Duration::from_secs(3);
/// How long the cluster may take to be led, and to come to rest once all is healed.
const LED: Duration = Duration::from_secs(30);
const REST: Duration = Duration::from_secs(60);
/// The longest allowed gap between a shard's acks: after its leader is killed, and at any time with
/// `--leader-changes`.
const GAP_MS: u64 = 3_000;
const CHANGES_GAP_MS: u64 = 5_000;
/// The least percentage of all appends that must be acked.
const ACKED_PERCENT: u64 = 60;

/// Flags of `chaos`.
#[derive(Args, Clone, Debug)]
pub struct ChaosArgs {
    #[command(flatten)]
    paths: Paths,
    /// Name prefix of the network namespaces that scripts/chaos created
    #[arg(long)]
    net: String,
    /// A millrace built with the feature faults, to skew clocks [default: no skew]
    #[arg(long)]
    faulty: Option<PathBuf>,
    /// Seconds of fault injection
    #[arg(long, default_value_t = 60, value_parser = whole(5_u64, 86_400))]
    seconds: u64,
    /// Nodes: 3 or 5
    #[arg(long, default_value_t = 3, value_parser = whole(3_u16, 5))]
    nodes: u16,
    /// Seed of targets, times and values [default: from the clock]
    #[arg(long, value_parser = whole(0_u64, u64::MAX))]
    seed: Option<u64>,
    /// Appends a second [default: 3,000; with --leader-changes 6,000]
    #[arg(long, value_parser = whole(100_u64, 100_000))]
    rate: Option<u64>,
    /// Longest gap between a shard's acks after its leader is killed (with --leader-changes: at any
    /// time), milliseconds. Raise it only on a machine that stalls [default: 3,000; with
    /// --leader-changes 5,000; with --star 60,000]
    #[arg(long, value_parser = whole(1_u64, 600_000))]
    gap_ms: Option<u64>,
    /// Only change the leader this many times, every tenth by a kill; replaces --seconds
    #[arg(long, value_parser = whole(1_u32, 10_000))]
    leader_changes: Option<u32>,
    /// Run two clusters of three nodes as a star, with switches and one forced promotion
    #[arg(long, conflicts_with_all = ["nodes", "leader_changes"])]
    star: bool,
    /// Move the copies of the shards between four nodes during the faults.
    #[arg(long, conflicts_with_all = ["nodes", "leader_changes", "star"])]
    resize: bool,
    /// Keep one group with workers in Rust, Node and this Python, which has the package
    #[arg(long, value_name = "PYTHON", conflicts_with = "star")]
    workers: Option<PathBuf>,
}

impl ChaosArgs {
    /// Nodes of a cluster, and also its shards.
    fn size(&self) -> u16 {
        if self.resize {
            mover::NODES
        } else {
            self.nodes
        }
    }
}

/// All that was seen.
struct Seen {
    seed: u64,
    /// The number of logs.
    shards: u16,
    /// The kinds of faults in the deck.
    kinds: &'static [Kind],
    /// The report's lines about the star, the moves and the streams.
    lines: String,
    /// The kinds of faults that came about too seldom.
    missing: Vec<Missing>,
    /// Changes of leader that were asked for, if nothing else was.
    leader_changes: Option<u32>,
    /// How long a shard may go without an ack.
    gap_ms: u64,
    /// Appends a second that were asked for.
    rate: u64,
    /// How long there was load, microseconds.
    lasted_us: u64,
    history: History,
    events: Vec<Event>,
    flips: u64,
    /// Trimmed segment files that logs got back.
    reused: u64,
    /// Segments that the nodes have packed.
    packed: u64,
    /// What the checker says.
    verdict: Verdict,
    /// Whether it finds out what was changed on purpose.
    red: [(&'static str, bool); 2],
    /// What is wrong with the files of the stopped nodes, or with the end of the run.
    failures: Vec<String>,
    /// Bytes of segment files held against each other.
    compared_bytes: u64,
    /// The credit counters of each link at the end.
    accounts: Vec<Account>,
}

/// Runs the experiment. Returns whether every check passed.
pub fn chaos(args: &ChaosArgs) -> Result<bool, Failure> {
    let paths = args.paths.checked()?;
    // SAFETY: no other thread exists yet.
    unsafe { fleet::export_credentials(&paths) };
    catch_signals();
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let clock = since.unwrap_or_default().as_micros() as u64;
    let seed = args.seed.unwrap_or(clock % 1_000_000);
    let nodes = if args.star {
        2 * star::SIZE
    } else {
        args.size()
    };
    say(&format!("seed {seed}, {nodes} nodes, {} s", args.seconds));
    let net = Net::new(&args.net);
    let mut fleet = Fleet::new(&paths, &net, args.faulty.as_deref(), nodes, args.star)?;
    let result = fleet.found();
    let result =
        result.and_then(|()| disturbed(args, &paths, &net, &mut fleet, seed, clock as u32));
    let seen = result.inspect_err(|_| keep_logs("chaos", &paths.work, fleet.ids()))?;
    report::show(&seen)?;
    if !report::failures(&seen).is_empty() {
        keep_logs("chaos", &paths.work, fleet.ids());
    }
    Ok(report::failures(&seen).is_empty())
}

/// Appends a second, and the longest time without an ack.
fn rate_and_gap(args: &ChaosArgs) -> (u64, u64) {
    let (rate, gap_ms) = match args.leader_changes {
        // A switch that a fault interrupts leaves the shards closed until that fault ends.
        None if args.star => (RATE, REST.as_millis() as u64),
        None => (RATE, GAP_MS),
        Some(_) => (RATE_OF_CHANGES, CHANGES_GAP_MS),
    };
    (args.rate.unwrap_or(rate), args.gap_ms.unwrap_or(gap_ms))
}

/// In five minutes each kind of fault has its turn seven times or so.
fn least_of_a_kind(args: &ChaosArgs) -> usize {
    match args.leader_changes {
        None => (args.seconds / 60) as usize,
        Some(_) => 0,
    }
}

/// Injects the faults and heals them. Returns the records that a star lost with its primary.
fn inject(args: &ChaosArgs, faults: &mut Faults<'_>, run: u32) -> Result<Option<Tail>, Failure> {
    let lasts = Duration::from_secs(args.seconds);
    let disturbed = match args.leader_changes {
        Some(count) => faults.change_leaders(count).map(|()| None),
        None if args.star => faults.run_star(lasts, run).map(Some),
        None => faults.run(lasts).map(|()| None),
    };
    let disturbed = disturbed.and_then(|tail| faults.make_up(least_of_a_kind(args)).map(|()| tail));
    let healed = faults.heal();
    disturbed.and_then(|tail| healed.map(|()| tail))
}

/// As [`inject`], while copies move if the run asks for that. Also returns a line about the moves.
fn inject_beside(
    args: &ChaosArgs,
    faults: &mut Faults<'_>,
    mover: &Mover<'_>,
    run: u32,
) -> Result<(Option<Tail>, String), Failure> {
    if !args.resize {
        return Ok((inject(args, faults, run)?, String::new()));
    }
    mover.begin(REST)?;
    let is_over = AtomicBool::new(false);
    let (tail, counts) = thread::scope(|scope| {
        let moving = scope.spawn(|| mover.keep_moving(|| !is_over.load(Ordering::Relaxed)));
        let tail = inject(args, faults, run);
        is_over.store(true, Ordering::Relaxed);
        let healed = Instant::now();
        (
            tail,
            moving
                .join()
                .expect("a panic ends the process")
                .map(|it| (it, healed)),
        )
    });
    let (tail, (counts, healed)) = (tail?, counts?);
    Ok((tail, mover.finish(counts, healed, REST)?))
}

/// Fails unless a star recovers in time, under load. Returns a line for the report.
fn recovery(star: &Star) -> Result<String, Failure> {
    let healed = Instant::now();
    star.catch_up(REST)?;
    Ok(format!(
        "recovery    every link and mirror replicates {:.1} s after the last fault (allowed: {})\n",
        healed.elapsed().as_secs_f64(),
        REST.as_secs()
    ))
}

/// Waits until nothing is in flight. Returns the accounts of credit, and what is wrong.
fn settle(fleet: &Fleet, star: Option<&Star>) -> Result<(Vec<Account>, Vec<String>), Failure> {
    if let Some(star) = star {
        return star.catch_up(REST).map(|_| Default::default());
    }
    let mut failures = Vec::from_iter(come_to_rest(fleet).err());
    let accounts = accounts::all(&fleet.addresses())?;
    // The accounts were whole at rest. Since then a leader may have begun to hand over.
    if !failures.is_empty() {
        failures.extend(accounts.iter().filter_map(Account::failure));
    }
    Ok((accounts, failures))
}

/// The load begins now.
fn setting(args: &ChaosArgs, fleet: &Fleet, seed: u64, run: u32) -> Setting {
    Setting {
        addresses: fleet.addresses(),
        is_star: args.star,
        moves_copies: args.resize,
        damaged: Some(1 + (seed % fleet.ids().len() as u64) as u16),
        shards: args.size(),
        run,
        seed,
        start: Instant::now(),
        over: Arc::default(),
    }
}

type Running<T> = Option<std::thread::JoinHandle<T>>;
type Worked = Result<String, Failure>;

/// Starts one of the native users of the pool.
fn use_streams(
    args: &ChaosArgs,
    paths: &Paths,
    setting: &Setting,
) -> Result<(Running<Tenants>, Running<Worked>), Failure> {
    let setting = setting.clone();
    let Some(python) = &args.workers else {
        return Ok((Some(Tenants::start(setting)), None));
    };
    let crew = Crew::new(setting, paths, python)?;
    Ok((None, Some(std::thread::spawn(|| crew.run()))))
}

fn disturbed(
    args: &ChaosArgs,
    paths: &Paths,
    net: &Net,
    fleet: &mut Fleet,
    seed: u64,
    run: u32,
) -> Result<Seen, Failure> {
    led(&fleet.addresses())?;
    let star = args.star.then(|| fleet.found_star()).transpose()?;
    let setting = setting(args, fleet, seed, run);
    let (rate, gap_ms) = rate_and_gap(args);
    let kafka = kafka::Clients::start(setting.clone(), paths)?;
    let clients = Clients::start(&setting, PRODUCERS, rate)?;
    let (tenants, crew) = use_streams(args, paths, &setting)?;
    rest(BEFORE).and_then(|()| kafka.wait_for_group())?;
    let mut faults = Faults::new(fleet, net, paths, star.as_ref(), &setting);
    let mover = Mover {
        paths,
        setting: &setting,
    };
    let (tail, moves) = inject_beside(args, &mut faults, &mover, run)?;
    let missing = faults.missing(least_of_a_kind(args));
    let Faults {
        events,
        flips,
        reused,
        packed,
        damages_us,
        ..
    } = faults;
    let mut lines = star.as_ref().map_or(Ok(moves), recovery)?;
    rest(AFTER)?;
    setting.end();
    let lasted_us = setting.start.elapsed().as_micros() as u64;
    say("all is healed; waiting for the last answers");
    let (producers, reads) = clients.finish();
    let tenants = tenants.map(|it| it.join().expect("a panic ends the process"));
    let crew = crew.map(|it| it.join().expect("a panic ends the process"));
    let kafka = kafka.finish(tail.as_ref());
    let (accounts, mut failures) = settle(fleet, star.as_ref())?;
    lines.extend(tenants.map(|it| it.judge(tail.as_ref().map(|it| it.promoted_us), &mut failures)));
    for worked in crew.into_iter().chain([kafka]) {
        lines.extend(worked.map_err(|error| failures.push(error.to_string())));
    }
    setting.damaged.map_or(Ok(()), |node| fleet.scrub(node))?;
    let mut history = History {
        producers,
        reads,
        readbacks: read_back(&setting, fleet)?,
        cuts: cuts(fleet)?,
        damages_us,
        trims: true,
    };
    lines.extend(tail.map(|it| it.line(it.write_off(&mut history))));
    let compared_bytes = compare_files(fleet, &mut failures)?;
    say("checking");
    Ok(Seen {
        seed,
        shards: args.size(),
        kinds: if args.star { &Kind::STAR } else { &Kind::ALL },
        lines,
        missing,
        leader_changes: args.leader_changes,
        gap_ms,
        rate,
        lasted_us,
        accounts,
        verdict: checker::check(&history),
        red: checker::red(&history),
        history,
        events,
        flips,
        failures,
        reused: reused.sum,
        packed: packed.sum,
        compared_bytes,
    })
}

/// Stops the nodes and checks their files. Returns how many bytes were compared.
fn compare_files(fleet: &mut Fleet, failures: &mut Vec<String>) -> Result<u64, Failure> {
    fleet.stop()?;
    let files = verify::verify(&Ledger::default(), &fleet.data(), &Progress::default());
    let files = files.map_err(Failure::failed)?;
    failures.extend(files.findings.iter().map(ToString::to_string));
    if !files.replicas_identical {
        failures.push("the segments of the nodes differ".to_owned());
    }
    failures.extend(fleet.trimmed_too_far().map_err(Failure::failed)?);
    Ok(files.totals.compared_bytes)
}

/// Reads every log from every node, at both levels. The reads run in parallel, because each fetches
/// small blocks one at a time.
fn read_back(setting: &Setting, fleet: &Fleet) -> Result<Vec<Readback>, Failure> {
    say("reading every log back from every node");
    let levels = [ReadLevel::Committed, ReadLevel::Local];
    let nodes = fleet
        .ids()
        .flat_map(|node| levels.map(|level| (node, level)));
    let all = (0..setting.shards).flat_map(|shard| nodes.clone().map(move |one| (shard, one)));
    thread::scope(|scope| {
        let read = |(shard, (node, level))| {
            scope.spawn(move || load::read_back(setting, node, shard, level))
        };
        let threads: Vec<_> = all.map(read).collect();
        let threads = threads.into_iter();
        let join = |thread: thread::ScopedJoinHandle<'_, _>| {
            thread.join().expect("a panic ends the process")
        };
        threads.map(join).collect()
    })
}

/// What the nodes say that they cut.
fn cuts(fleet: &Fleet) -> Result<Vec<Cut>, Failure> {
    let mut cuts = Vec::new();
    for node in fleet.ids() {
        let said = std::fs::read_to_string(fleet.log(node)).map_err(Failure::failed)?;
        cuts.extend(said.lines().filter_map(Cut::of));
    }
    Ok(cuts)
}

fn led(addresses: &[String]) -> Result<(), Failure> {
    let late = |missing| Failure::Failed(format!("after {} s: {missing}", LED.as_secs()));
    nodes::wait_until_led(addresses, LED).map_err(late)
}

/// Every log is led, no follower lacks anything, every link replicates.
fn come_to_rest(fleet: &Fleet) -> Result<(), String> {
    let until = Instant::now() + REST;
    loop {
        let problem = unrest(fleet);
        match problem {
            None => return Ok(()),
            Some(problem) if Instant::now() >= until => {
                return Err(format!(
                    "{} s after all was healed: {problem}",
                    REST.as_secs()
                ));
            }
            Some(_) => rest(Duration::from_millis(200)).map_err(|_| "interrupted".to_owned())?,
        }
    }
}

/// What is not at rest; an account of credit that is not whole says that something is in flight.
fn unrest(fleet: &Fleet) -> Option<String> {
    let nodes = fleet.ids().count();
    let shards = usize::from(log_count(nodes as u16, POOL));
    let mut led = 0;
    let mut links = 0;
    for node in fleet.ids() {
        let status = match fleet.status(node) {
            Ok(status) => status,
            Err(Failure::BadInput(text) | Failure::Failed(text)) => return Some(text),
        };
        led += status.leads().len();
        for link in status.links() {
            links += 1;
            if link.status != LinkState::Replicating || link.lag_records > 0 {
                return Some(format!(
                    "shard {} of node {node} to node {}: {}, {} records behind",
                    link.shard, link.peer, link.status, link.lag_records
                ));
            }
        }
    }
    let expected = shards * (nodes - 1);
    let Ok(accounts) = accounts::all(&fleet.addresses()) else {
        return Some("a node does not tell its accounts".to_owned());
    };
    if let Some(failure) = accounts.iter().find_map(Account::failure) {
        return Some(failure);
    }
    (led != shards || links != expected)
        .then(|| format!("{led} of {shards} logs are led, with {links} of {expected} links"))
}
