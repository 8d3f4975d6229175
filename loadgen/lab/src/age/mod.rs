//! `lab age`: takes a real cluster through years of changes, and compares it with its youth.
//!
//! This file has the order of events. `machines.rs` runs the nodes, `operator.rs` the commands,
//! and `years.rs` repeats the changes. `orders.rs` appends to the stream that stays, and compares
//! each read of it with the ledger. `footprint.rs` measures memory and descriptors.
//!
//! Node 1 runs from the first measurement to the second, because a restart would hide a leak.

mod footprint;
mod machines;
mod operator;
mod orders;
mod years;

use std::time::{Duration, Instant};

use clap::Args;
use loadgen::Failure;
use loadgen::output::print;
use loadgen::signals::catch_signals;
use millrace_wire::types::whole;

use super::experiment::{Check, failed, verdict};
use super::{Paths, go_on, keep_logs, say};
use crate::disk::space;
use footprint::Footprint;
use machines::{FOUNDER, MIRROR, Machines};
use operator::{Operator, Tenant};
use orders::{Ledger, Shards};
use years::{Counts, Years};

/// How long a command, a request or a wait may take. Only a stall lasts that long.
const PATIENCE: Duration = Duration::from_secs(120);
/// Six nodes and a backup, with their spare files.
const WRITTEN_BYTES: u64 = 4 << 30;

/// Flags of `age`.
#[derive(Args, Clone, Debug)]
pub struct AgeArgs {
    #[command(flatten)]
    paths: Paths,
    /// Scale all counts down to this percentage
    #[arg(long, default_value_t = 100, value_parser = whole(1_u32, 100))]
    percent: u32,
    /// Leader changes of one shard, and of the catalog [default: 3,000, scaled]
    #[arg(long, value_parser = whole(1_u32, 10_000))]
    leader_changes: Option<u32>,
    /// Seed of the nodes' settings
    #[arg(long, default_value_t = 1, value_parser = whole(0_u64, u64::MAX))]
    seed: u64,
}

/// Runs the experiment. Returns whether every check passed.
pub fn age(args: &AgeArgs) -> Result<bool, Failure> {
    let paths = args.paths.checked()?;
    space::check(&paths.work, 6, WRITTEN_BYTES)?;
    super::kcat::check()?;
    catch_signals();
    let mut counts = Counts::scaled(args.percent);
    counts.leader_changes = args.leader_changes.unwrap_or(counts.leader_changes);
    say(&format!("seed {}, {} percent", args.seed, args.percent));
    let mut machines = Machines::new(&paths, args.seed);
    let operator = machines.operator(FOUNDER);
    let mut checks = Vec::new();
    let result = timed("in all", || {
        run(&mut machines, &operator, counts, &mut checks)
    });
    go_on()?;
    let errors = [result, machines.check_alive()].into_iter();
    checks.extend(
        errors
            .filter_map(Result::err)
            .map(|it| (false, it.to_string())),
    );
    print(&(operator.retries() + &verdict(&checks)))?;
    let has_passed = failed(&checks).is_empty();
    if !has_passed {
        keep_logs("age", &paths.work, machines.numbers());
    }
    Ok(has_passed)
}

fn run(
    machines: &mut Machines,
    operator: &Operator,
    counts: Counts,
    checks: &mut Vec<Check>,
) -> Result<(), Failure> {
    let ledger = Ledger::new();
    let (young, sleepers) = timed("a new cluster", || {
        machines.found(operator)?;
        orders::create(operator, &ledger)?;
        let young = Footprint::measure(machines, operator, counts.small_blocks)?;
        Ok((young, Sleepers::begin(machines, operator, &ledger)?))
    })?;
    timed("ageing", || {
        Years::new(operator, &ledger, counts).pass(machines, checks)
    })?;
    checks.push(ledger.check_outcomes());
    timed("the mirror catches up", || {
        machines.start(MIRROR)?;
        operator.wait_until_mirrored()
    })?;
    timed("the same load again", || {
        checks.extend(Footprint::measure(machines, operator, counts.small_blocks)?.compare(&young));
        Ok(())
    })?;
    timed("a backup and reads", || {
        // The backup comes first, so that the sleeping group can also resume after the restore.
        checks.push(check("the backup that slept", operator.back_up()));
        checks.extend(ledger.check_resumed("primary", operator, &sleepers.read_by_group));
        for (place, number) in [("primary", FOUNDER), ("mirror", MIRROR)] {
            let site = machines.operator(number);
            checks.extend(ledger.check_readers(place, &site));
            checks.push(check(place, site.check_streams()));
            checks.push(check(place, site.check_tokens(&sleepers.tenant)));
        }
        checks.push(ledger.check_copy("mirror", machines.operator(MIRROR).address()));
        // Only node 1 has files from the first day. It must recover them too.
        machines.stop(FOUNDER, libc::SIGTERM)?;
        machines.start(FOUNDER)?;
        operator.wait_until_mirrored()?;
        for (_, home) in machines.members() {
            checks.push(ledger.check_copy("primary", &home.address));
        }
        Ok(())
    })?;
    timed("a restore and reads", || {
        let site = machines.restore(&operator.backup())?;
        checks.extend(ledger.check_resumed("restored", &site, &sleepers.read_by_group));
        checks.extend(ledger.check_readers("restored", &site));
        checks.push(check("restored", site.check_streams()));
        Ok(())
    })
}

/// What the groups, the mirror and the backup saw last.
struct Sleepers {
    read_by_group: [Shards; 2],
    /// A stream and a token that are removed during the sleep.
    tenant: Tenant,
}

impl Sleepers {
    fn begin(
        machines: &mut Machines,
        operator: &Operator,
        ledger: &Ledger,
    ) -> Result<Sleepers, Failure> {
        let tenant = operator.add_tenant(0)?;
        let read_by_group = ledger.read_before_sleep(operator)?;
        operator.back_up()?;
        operator.wait_until_mirrored()?;
        machines.stop(MIRROR, libc::SIGTERM)?;
        operator.remove_tenant(&tenant)?;
        Ok(Sleepers {
            read_by_group,
            tenant,
        })
    }
}

/// Runs a step, and prints how long it took.
fn timed<T>(name: &str, step: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    let began = Instant::now();
    let result = step();
    let seconds = began.elapsed().as_secs_f64();
    print(&format!("time        {seconds:>6.1} s  {name}\n"))?;
    result
}

/// A check that holds unless `result` is an error.
fn check(subject: &str, result: Result<String, Failure>) -> Check {
    match result {
        Ok(text) => (true, format!("{subject}: {text}")),
        Err(error) => (false, format!("{subject}: {error}")),
    }
}
