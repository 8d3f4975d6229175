//! `lab rolling`: every node of a cluster is stopped and started again under load, one after
//! the other, and clients must not notice.
//!
//! The load comes from the client library, as an application's would: a producer for each shard, at
//! level `quorum`. With `--from` the nodes start on other binaries, and each restart upgrades one
//! of them: the binary is replaced while the node is down, as in a package upgrade. With
//! `--tls` the restarts switch TLS on, and the certificate is renewed. Afterwards every record is
//! read back by its offset, and the files of all nodes are compared. Read `cluster.rs` next.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use clap::Args;
use loadgen::Failure;
use loadgen::net::nodes::{wait_until_equal, wait_until_led, wait_until_near};
use loadgen::net::{credentials, exchange};
use loadgen::records::ledger::Ledger;
use loadgen::verify::{self, reader::Progress};
use millrace_client::NewRecord;
use millrace_client::driver::blocking::{Pending, Producer, Reader};
use millrace_client::driver::{Credentials, ProducerConfig, ReaderConfig};
use millrace_wire::types::{Level, whole};
use serde::Serialize;

use super::cluster::Cluster;
use super::experiment::{Common, Outcome, checks_of};
use super::{rest, say};
use crate::disk::space;
use crate::local::Setup;
use crate::local::config::Config;

const SHARDS: u16 = 3;
const RECORD_BYTES: usize = 100;
/// The load runs alone for so long before the first stop and after the last start.
const CALM: Duration = Duration::from_secs(3);
/// How long a node may take to catch up before the next one is stopped.
const CAUGHT_UP: Duration = Duration::from_secs(60);

/// How long a renewed certificate may take to be in force on all nodes.
const RENEWED: Duration = Duration::from_secs(60);

/// Flags of `rolling`.
#[derive(Args, Clone, Debug)]
pub struct RollingArgs {
    #[command(flatten)]
    common: Common,
    /// A folder with the binaries to upgrade from; each restart upgrades one node
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// Go from tls.mode off to accept to require, and then renew the certificate
    #[arg(long, conflicts_with_all = ["from", "rounds"])]
    tls: bool,
    /// How often every node is restarted
    #[arg(long, default_value_t = 1, value_parser = whole(1_u32, 1_000))]
    rounds: u32,
    /// Records a second, over all shards
    #[arg(long, default_value_t = 3_000, value_parser = whole(30_u64, 100_000))]
    rate: u64,
    /// The longest time that a shard may go without an ack, milliseconds; 0 for no limit
    #[arg(long, default_value_t = 200)]
    gap_ms: u64,
}

/// What the client of one shard saw.
#[derive(Clone, Debug, Default, Serialize)]
struct Shard {
    shard: u16,
    acked: u64,
    failed: u64,
    /// Neither acked nor refused.
    unknown: u64,
    /// The longest time between two acks, milliseconds.
    gap_ms: u64,
    /// Acked records that are not at the offset of their ack, or there more than once.
    wrong: u64,
    /// The first thing that went wrong.
    problem: String,
    /// Offset of each record, by its number; none if it was not acked.
    #[serde(skip)]
    offsets: Vec<Option<u64>>,
}

/// What the loads are told.
#[derive(Default)]
struct Orders {
    /// Once it is set, each load connects again with it.
    tls: OnceLock<Credentials>,
    is_over: AtomicBool,
}

/// Runs the experiment. Returns whether every check passed.
pub fn rolling(args: &RollingArgs) -> Result<bool, Failure> {
    let paths = args.common.paths.checked()?;
    let seconds = u64::from(args.rounds) * 3 * 15;
    let written = space::written(3, 4096, Some(args.rate as f64), seconds as f64);
    // The programs that the nodes run, in a folder where they can be exchanged.
    let programs = paths.work.join("programs");
    fs::create_dir_all(&programs).map_err(Failure::failed)?;
    let first = args.from.as_deref().unwrap_or(&paths.bin);
    swap_in(&first.join("millrace"), &programs)?;
    swap_in(&paths.bin.join("loadgen"), &programs)?;
    let setup = Setup {
        shards: Some(SHARDS),
        is_tls: args.tls,
        settings: Vec::from_iter(args.tls.then(|| "tls.mode=off".to_owned())),
        ..Setup::default()
    };
    let common = Common {
        paths: paths.with_bin(&programs),
        ..args.common.clone()
    };
    let upgrade = |_| swap_in(&paths.bin.join("millrace"), &programs);
    common.run(&setup, written, |cluster| roll(args, cluster, upgrade))
}

fn roll(
    args: &RollingArgs,
    cluster: &Cluster,
    upgrade: impl Fn(u16) -> Result<(), Failure>,
) -> Result<Outcome, Failure> {
    let orders = Arc::new(Orders::default());
    let start = |shard| load(cluster, shard, args.rate / u64::from(SHARDS), &orders);
    let loads = (0..SHARDS).map(start).collect::<Result<Vec<_>, _>>()?;
    let restarted = rest(CALM).and_then(|()| {
        if args.tls {
            switch_tls_on(args, cluster, &orders)?;
        } else {
            for round in 1..=args.rounds {
                restart_all(args, cluster, &format!("round {round}"), &upgrade)?;
            }
        }
        rest(CALM)
    });
    orders.is_over.store(true, Ordering::Relaxed);
    let seen = loads.into_iter().map(JoinHandle::join);
    let mut seen: Vec<Shard> = seen.map(|one| one.expect("a panic ends it")).collect();
    restarted?;
    for shard in &mut seen {
        read_back(cluster, shard)?;
    }
    let identical = wait_until_equal(cluster.addresses(), CAUGHT_UP) && compare(cluster)?;
    let failures = failures(args, &seen, identical);
    Ok(Outcome {
        text: seen.iter().map(line).collect(),
        checks: checks_of(
            &failures,
            "every append is acked, and is on every node once",
        ),
        figures: serde_json::json!({
            "shards": seen, "identical": identical, "failures": failures,
        }),
    })
}

/// Puts a program into a folder, in place of one of the same name that may be running.
fn swap_in(program: &Path, folder: &Path) -> Result<(), Failure> {
    let name = program.file_name().expect("a program has a name");
    let new = folder.join("new");
    fs::copy(program, &new)
        .and_then(|_| fs::rename(&new, folder.join(name)))
        .map_err(|error| Failure::BadInput(format!("{}: {error}", program.display())))
}

/// Restarts the nodes one by one. `change` runs while a node is down.
fn restart_all(
    args: &RollingArgs,
    cluster: &Cluster,
    step: &str,
    change: impl Fn(u16) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for node in cluster.ids() {
        cluster.stop_node(node)?;
        change(node)?;
        cluster.start(node)?;
        wait_until_led(cluster.addresses(), CAUGHT_UP).map_err(Failure::Failed)?;
        // What is under way at any moment is no backlog.
        if !wait_until_near(cluster.addresses(), args.rate / 4, CAUGHT_UP) {
            let text = format!("node {node} has not caught up a minute after its start");
            return Err(Failure::Failed(text));
        }
        say(&format!("{step}: node {node} restarted"));
    }
    Ok(())
}

/// The steps of `docs/operating/by-hand.md`.
fn switch_tls_on(args: &RollingArgs, cluster: &Cluster, orders: &Orders) -> Result<(), Failure> {
    for mode in ["accept", "require"] {
        restart_all(args, cluster, mode, |node| {
            let mut config = Config::read(&cluster.config_file(node))?;
            config.set("tls.mode", mode);
            config.write(&cluster.config_file(node))
        })?;
        let tls = cluster.tls()?;
        credentials::set(orders.tls.get_or_init(|| tls).clone());
        rest(CALM)?;
    }
    wait_for_preferred_leaders(cluster)?;
    renew(cluster)
}

/// A restarted node gets its shard back after a while. That handover replaces the shard's links.
fn wait_for_preferred_leaders(cluster: &Cluster) -> Result<(), Failure> {
    let began = Instant::now();
    while began.elapsed() < CAUGHT_UP {
        let known = exchange::any_metadata(cluster.addresses()).map_err(Failure::failed)?;
        let preferred = known.nodes.iter().map(|it| it.node);
        if preferred.eq(known.leaders) {
            return rest(CALM);
        }
        rest(Duration::from_millis(200))?;
    }
    let text = "a shard is not back at its preferred leader a minute after the last restart";
    Err(Failure::Failed(text.to_owned()))
}

/// Replaces the certificate. Every node must show the new one, and no link may reconnect.
fn renew(cluster: &Cluster) -> Result<(), Failure> {
    let serial_and_links = |address: &String| {
        let status = exchange::status(address).map_err(Failure::failed)?;
        let links = status.links.into_iter();
        let links = links.map(|link| (link.status, link.connections));
        let certificate = status.security.certificates.into_iter().next();
        let missing = || Failure::Failed(format!("{address} shows no certificate"));
        let serial = certificate.ok_or_else(missing)?.serial;
        Ok((serial, links.collect::<Vec<_>>()))
    };
    let all = || {
        cluster
            .addresses()
            .iter()
            .map(serial_and_links)
            .collect::<Result<Vec<_>, Failure>>()
    };
    let (before, began) = (all()?, Instant::now());
    cluster.renew()?;
    while all()?.iter().any(|(serial, _)| *serial == before[0].0) {
        if began.elapsed() > RENEWED {
            return Err(Failure::Failed("the old certificate stays".to_owned()));
        }
        rest(Duration::from_millis(50))?;
    }
    let ms = began.elapsed().as_millis();
    rest(CALM)?;
    let after = all()?;
    if before.iter().zip(&after).any(|(was, is)| was.1 != is.1) {
        return Err(Failure::Failed(format!(
            "a link went down: {before:?}, {after:?}"
        )));
    }
    let serial = &after[0].0;
    say(&format!(
        "renewed: serial {serial} on all nodes after {ms} ms, no link down"
    ));
    Ok(())
}

/// Appends to one shard at a steady rate until it is over.
fn load(
    cluster: &Cluster,
    shard: u16,
    rate: u64,
    orders: &Arc<Orders>,
) -> Result<JoinHandle<Shard>, Failure> {
    let config = ProducerConfig::new().level(Level::Quorum);
    let mut producer = Producer::connect(cluster.addresses(), &config).map_err(Failure::failed)?;
    let (orders, addresses) = (orders.clone(), cluster.addresses().to_vec());
    let (sent, outcomes) = mpsc::channel::<Pending>();
    let acks = thread::spawn(move || take(shard, outcomes));
    Ok(thread::spawn(move || {
        let begin = Instant::now();
        let mut number = 0_u64;
        let mut plain = Some(config);
        while !orders.is_over.load(Ordering::Relaxed) {
            if let Some(tls) = orders.tls.get()
                && let Some(config) = plain.take()
            {
                let next = Producer::connect(&addresses, &config.credentials(tls.clone()));
                producer = next.expect("every node accepts TLS");
            }
            let record = NewRecord::new(value(shard, number)).shard(shard);
            let outcome = producer.send(record).expect("a small record is taken");
            sent.send(outcome).expect("the other thread takes all");
            number += 1;
            let due = begin + Duration::from_micros(number * 1_000_000 / rate);
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        // The other thread counts the failures.
        let _ = producer.close();
        drop(sent);
        acks.join().expect("a panic ends it")
    }))
}

/// Takes the outcomes of a shard's records, which come in their order.
fn take(shard: u16, outcomes: mpsc::Receiver<Pending>) -> Shard {
    let mut seen = Shard {
        shard,
        ..Shard::default()
    };
    let mut last: Option<Instant> = None;
    for outcome in outcomes {
        let outcome = outcome.wait();
        if let Ok(ack) = &outcome {
            let now = Instant::now();
            let gap = last.map_or(Duration::ZERO, |last| now - last);
            seen.gap_ms = seen.gap_ms.max(gap.as_millis() as u64);
            last = Some(now);
            seen.acked += 1;
            seen.offsets.push(Some(ack.offset.0));
            continue;
        }
        let error = outcome.expect_err("just seen");
        if seen.problem.is_empty() {
            seen.problem = error.to_string();
        }
        if error.is_unknown() {
            seen.unknown += 1;
        } else {
            seen.failed += 1;
        }
        seen.offsets.push(None);
    }
    seen
}

/// What record `number` of a shard holds.
fn value(shard: u16, number: u64) -> String {
    let text = format!("{shard} {number} ");
    format!("{text:.<RECORD_BYTES$}")
}

/// Reads the shard from its beginning: each acked record must be at its offset, and nothing twice.
fn read_back(cluster: &Cluster, seen: &mut Shard) -> Result<(), Failure> {
    let config = ReaderConfig::new(seen.shard).credentials(credentials::current());
    let reader = Reader::connect(cluster.addresses(), &config);
    let mut reader = reader.map_err(Failure::failed)?;
    let mut found = vec![None; seen.offsets.len()];
    while let Some(message) = reader.next_record().map_err(Failure::failed)? {
        let text = String::from_utf8_lossy(&message.value);
        let number = text.split(' ').nth(1).and_then(|part| part.parse().ok());
        let slot = number.and_then(|number: usize| found.get_mut(number));
        match slot {
            Some(slot) if slot.is_none() => *slot = Some(message.offset.0),
            _ => seen.wrong += 1,
        }
    }
    let both = seen.offsets.iter().zip(&found);
    let lost = both.filter(|(acked, found)| acked.is_some() && acked != found);
    seen.wrong += lost.count() as u64;
    Ok(())
}

/// Stops the nodes and compares their files.
fn compare(cluster: &Cluster) -> Result<bool, Failure> {
    cluster.down()?;
    // No record of this run is in a ledger: only the files are held against each other.
    let verdict = verify::verify(&Ledger::default(), &cluster.data(), &Progress::default());
    let verdict = verdict.map_err(Failure::failed)?;
    say(verdict.text().trim_end());
    Ok(verdict.holds())
}

/// One sentence for each failed check.
fn failures(args: &RollingArgs, seen: &[Shard], identical: bool) -> Vec<String> {
    let mut failures = Vec::new();
    for shard in seen {
        let name = format!("shard {}", shard.shard);
        if shard.failed + shard.unknown > 0 {
            failures.push(format!(
                "{name}: {} appends failed and {} are unknown: {}",
                shard.failed, shard.unknown, shard.problem
            ));
        }
        if shard.wrong > 0 {
            let text = "records are missing, duplicated or not at their acknowledged offset";
            failures.push(format!("{name}: {} {text}", shard.wrong));
        }
        if shard.acked == 0 {
            failures.push(format!("{name}: nothing was acked"));
        }
        if args.gap_ms > 0 && shard.gap_ms > args.gap_ms {
            let (gap, most) = (shard.gap_ms, args.gap_ms);
            failures.push(format!("{name}: no ack for {gap} ms, at most {most} ms"));
        }
    }
    if !identical {
        failures.push("the files of the nodes differ, see above".to_owned());
    }
    failures
}

fn line(shard: &Shard) -> String {
    format!(
        "shard {}: {} acked, {} failed, {} unknown, longest time without an ack {} ms\n",
        shard.shard, shard.acked, shard.failed, shard.unknown, shard.gap_ms
    )
}
