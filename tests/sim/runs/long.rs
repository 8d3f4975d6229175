//! The swarm for minutes or hours: seed after seed on every core, until the time is up.
//!
//! Each seed of `seed.rs` runs until enough batches have been acknowledged at `quorum` under its
//! faults. The first failing seed stops the swarm and is replayed with its trace.
//! `scripts/simulate` passes its settings in environment variables and prints this module's
//! standard output. Read `mod.rs` first.

use super::report::{KINDS, MOVES, OF_AGE, OF_STARS, Report};
use super::seed::{self, Shape, Wanted};
use super::{Script, complain, run as run_one};
use crate::checks::excuses;
use crate::checks::verdict::Verdict;
use crate::scenarios::Traced;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Batches that a run must see acknowledged at `quorum` before its faults end.
const LEAST_ACKED: u64 = 200;
/// Time between two lines of progress.
const TOLD_EVERY: Duration = Duration::from_secs(10);
/// After this many seeds that may draw anything, every pair of feature and fault must have met.
const EVERY_PAIR_FROM: usize = 3_000;
/// Seeds of a run that is given neither a time nor a range.
const DEFAULT_SEEDS: u64 = 2;

/// What is to be run.
#[derive(Clone, Debug)]
pub struct Asked {
    /// How long to keep starting new seeds; `None` means no limit.
    pub time: Option<Duration>,
    /// Seeds, the last one not included.
    pub seeds: std::ops::Range<u64>,
    /// Whether to go on after a failing seed, and to list all of them.
    pub keeps_going: bool,
}

impl Asked {
    /// What `scripts/simulate` asks for: `SIMULATE_SECONDS`, and `SIMULATE_SEEDS` as `A..B`.
    pub fn of_environment() -> Asked {
        let text = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let number = |text: &str| -> u64 {
            let number = text.trim().parse();
            number.unwrap_or_else(|_| panic!("{text} is no number of seconds and no seed"))
        };
        let seeds = text("SIMULATE_SEEDS").map(|text| {
            let (first, end) = text.split_once("..").expect("SIMULATE_SEEDS is A..B");
            number(first)..number(end)
        });
        let seconds = text("SIMULATE_SECONDS").map(|text| number(&text));
        let end = seconds.map_or(DEFAULT_SEEDS, |_| u64::MAX);
        Asked {
            time: seconds.map(Duration::from_secs),
            seeds: seeds.unwrap_or(0..end),
            keeps_going: text("SIMULATE_KEEP_GOING").is_some(),
        }
    }
}

/// The flags of `scripts/simulate` that fix some draws.
fn flags() -> String {
    std::env::var("SIMULATE_FLAGS").unwrap_or_default()
}

/// What a seed of `scripts/simulate` may draw without flags.
pub const WANTED: Wanted = Wanted {
    least_acked: LEAST_ACKED,
    ..Wanted::ANY
};

fn seed_with_flags(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut wanted = WANTED;
    for flag in flags().split_whitespace() {
        match flag {
            "--handlers" => return crate::workers::handlers::run(seed, trace),
            "--workers" => return crate::workers::run(seed, trace),
            #[cfg(feature = "node")]
            "--disasters" => return crate::disasters::run(seed, trace),
            "--star" => wanted.shape = Some(Shape::Star),
            "--resize" => wanted.may_move = Some(true),
            "--held" => (wanted.has_cursors, wanted.holds_commits) = (Some(true), Some(true)),
            "--journal" => wanted.has_journal = true,
            "--old" => wanted.is_old = Some(true),
            "--streams" => wanted.has_pool = Some(true),
            "--nodes" => (wanted.shape, wanted.may_move) = (Some(Shape::Set), Some(false)),
            "both" => wanted.members = Some([3, 3, 5][seed as usize % 3]),
            members => wanted.members = Some(members.parse().expect("a flag of scripts/simulate")),
        }
    }
    seed::run(wanted, seed, trace)
}

/// What the threads share.
#[derive(Debug)]
struct Shared {
    next: AtomicU64,
    over: AtomicBool,
    done: Mutex<Done>,
}

/// What the seeds so far did.
#[derive(Debug, Default)]
struct Done {
    sum: Report,
    /// Batches acknowledged at `quorum`, of each seed.
    acked: Vec<u64>,
    /// The lowest seed that failed.
    failed: Option<(u64, Verdict)>,
}

impl Done {
    fn least_and_median(&self) -> (u64, u64) {
        let mut acked = self.acked.clone();
        acked.sort_unstable();
        let least = acked.first().copied().unwrap_or(0);
        (least, acked.get(acked.len() / 2).copied().unwrap_or(0))
    }
}

/// Runs the requested seeds and prints the results. The error describes the failure.
pub fn run(asked: &Asked) -> Result<(), String> {
    let script = seed_with_flags;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let began = Instant::now();
    let shared = Shared {
        next: AtomicU64::new(asked.seeds.start),
        over: AtomicBool::new(false),
        done: Mutex::default(),
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..cores)
            .map(|_| scope.spawn(|| work(script, asked, &shared)))
            .collect();
        let mut told = began;
        while workers.iter().any(|worker| !worker.is_finished()) {
            std::thread::sleep(Duration::from_millis(50));
            let timed_out = asked.time.is_some_and(|time| began.elapsed() >= time);
            shared.over.fetch_or(timed_out, Ordering::Relaxed);
            if told.elapsed() >= TOLD_EVERY {
                told = Instant::now();
                tell_progress(&shared, began);
            }
        }
    });
    let done = shared.done.into_inner().expect("no thread panicked");
    if done.failed.is_none() || asked.keeps_going {
        print_tables(&done.sum);
    }
    if let Some((seed, verdict)) = &done.failed {
        let after = done.acked.len() as u64;
        complain(script, "long_swarm", (*seed, after), verdict);
        let (end, flags) = (seed + 1, flags());
        println!("replay: scripts/simulate --seeds {seed}..{end} {flags}");
        return Err(format!("seed {seed}: {verdict}"));
    }
    judge(asked, script, &done, (cores, began.elapsed()))
}

/// One thread: seed after seed.
fn work(script: Script, asked: &Asked, shared: &Shared) {
    while !shared.over.load(Ordering::Relaxed) {
        let seed = shared.next.fetch_add(1, Ordering::Relaxed);
        if seed >= asked.seeds.end {
            return;
        }
        let (result, _) = run_one(script, seed, 0);
        let mut done = shared.done.lock().expect("no thread panicked");
        match result {
            Ok(report) => {
                done.sum.add(&report);
                done.acked.push(report.under_faults);
            }
            Err(verdict) => {
                if asked.keeps_going {
                    println!(
                        "seed {seed}: {:.200}",
                        verdict.to_string().replace('\n', " ")
                    );
                }

                if done.failed.as_ref().is_none_or(|(first, _)| seed < *first) {
                    done.failed = Some((seed, verdict));
                }
                shared.over.fetch_or(!asked.keeps_going, Ordering::Relaxed);
            }
        }
    }
}

fn tell_progress(shared: &Shared, began: Instant) {
    let done = shared.done.lock().expect("no thread panicked");
    let (seeds, seconds) = (done.acked.len(), began.elapsed().as_secs_f64());
    let (least, median) = done.least_and_median();
    let rate = seeds as f64 / seconds;
    println!(
        "{seconds:5.0} s: {seeds} seeds, {rate:.1} a second; quorum-acked appends a seed: least \
         {least}, median {median}"
    );
}

/// Prints the totals of the passing runs.
fn print_tables(sum: &Report) {
    let events = [&MOVES[..], &OF_STARS, &OF_AGE].concat();
    println!("{sum}\n{}{}", sum.table_of(&events), sum.pairs);
    print!("{}", sum.table_of_rules("excuse", excuses::ALL));
}

/// Reports gaps in the runs' coverage.
fn judge(
    asked: &Asked,
    script: Script,
    done: &Done,
    (cores, took): (usize, Duration),
) -> Result<(), String> {
    let (seeds, first) = (done.acked.len(), asked.seeds.start);
    let rate = seeds as f64 / took.as_secs_f64();
    let (least, median) = done.least_and_median();
    println!(
        "seeds: {seeds} from {first} on, {cores} cores, {:.0} s, {rate:.1} seeds a second",
        took.as_secs_f64(),
    );
    println!("quorum-acked appends a seed, faults going on: least {least}, median {median}");
    let (sum, events) = (&done.sum, [&MOVES[..], &OF_STARS, &OF_AGE].concat());
    let hash = |seed| {
        let (result, trace) = run_one(script, seed, 0);
        result.map(|_| trace.borrow().hash())
    };
    let hashes = [first, first, first + 1].map(hash);
    let [Ok(one), Ok(again), Ok(other)] = hashes else {
        return Err(format!(
            "seeds {first} and {} are not sound again",
            first + 1
        ));
    };
    println!("trace of seed {first}: {one:016x}, once more: {again:016x}");
    println!("trace of seed {}: {other:016x}", first + 1);
    if one != again || one == other {
        return Err("the traces are no function of the seed".to_owned());
    }
    if seeds == 0 {
        return Err("no seed was run; give it more time".to_owned());
    }
    if seeds >= EVERY_PAIR_FROM && flags().is_empty() {
        let missing = sum.missing_among(&[&KINDS[..], &events].concat());
        if !missing.is_empty() {
            return Err(format!("never happened: {missing:?}"));
        }
        sum.pairs.check()?;
    }
    println!("no violation in {seeds} seeds");
    Ok(())
}
