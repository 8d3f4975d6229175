//! `loadgen tune`: finds the best number of shards and the best settings of a producer.
//!
//! It begins with the defaults, and changes one setting at a time. Each trial is a short `run` on a
//! scratch stream. Short runs are noisy, so the defaults count with the better of two runs, and a
//! change is kept only if it wins twice. `tune/advice.rs` prints the result.

mod advice;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::{Args, FromArgMatches};
use millrace_wire::limits::MAX_BUFFER_BYTES;
use millrace_wire::types::whole;

use crate::Failure;
use crate::load::report::Report;
use crate::load::run::{self, CodecName, RunArgs};
use crate::load::schedule::Rate;
use crate::load::scratch::Scratch;
use crate::output::{note, print};
use crate::records::payload::Payload;
use crate::signals::INTERRUPTED;

/// A change must gain this much, because equal runs often differ by less.
const GAIN: f64 = 1.1;
/// The time is divided into so many trials, their pauses and the streams' creation included.
const TRIALS: f64 = 20.0;
const LEAST_RECORDS: f64 = 100.0;
/// Records without an ack that a producer may have. With fewer, they would limit the rate.
const UNANSWERED: usize = 256_000;

/// Flags of `tune`.
#[derive(Args, Clone, Debug)]
pub struct TuneArgs {
    /// Base addresses of nodes, host:port, separated by commas [default: the node of millrace.toml,
    /// else of /etc/millrace/node.toml]
    #[arg(long, alias = "node", required = true, value_delimiter = ',')]
    #[arg(env = "MILLRACE_NODES", hide_env_values = true)]
    nodes: Vec<String>,
    /// Bytes of a record's value: at least 96 for json, 16 for other payloads
    #[arg(long, default_value_t = 100, value_parser = whole(0, MAX_BUFFER_BYTES))]
    record_bytes: usize,
    /// What the values look like
    #[arg(long, value_enum, default_value_t)]
    payload: Payload,
    /// How the producers compress batches
    #[arg(long, value_enum, default_value_t)]
    codec: CodecName,
    /// Give every record one of this many keys [default: no keys]
    #[arg(long, value_parser = whole(0, u32::MAX))]
    key_count: Option<u32>,
    /// Producers that send at the same time
    #[arg(long, default_value_t = 1, value_parser = whole(0, u32::MAX))]
    connections: u32,
    /// Records a second: seek the lowest p99 at this rate. With max, seek the highest rate
    #[arg(long, default_value = "max")]
    rate: Rate,
    /// Seconds that all trials may take together, at least 10
    #[arg(long, default_value_t = 110, value_parser = whole(10_u32, 86_400))]
    seconds: u32,
}

impl TuneArgs {
    /// The flags of a trial with the defaults.
    fn load(&self) -> RunArgs {
        let run = RunArgs::augment_args(clap::Command::new("run"));
        let given = run.get_matches_from(["run", "--nodes", &self.nodes.join(",")]);
        let trial_s = f64::from(self.seconds) / TRIALS;
        // A call has the records of a tenth of a millisecond, so it adds little to the latency.
        let call = match self.rate {
            Rate::Max => 100,
            Rate::Records(rate) => ((rate / 10_000.0) as u32).clamp(1, 100),
        };
        RunArgs {
            warmup: 0.2 * trial_s,
            seconds: 0.6 * trial_s,
            settle: 2,
            record_bytes: self.record_bytes,
            payload: self.payload,
            codec: self.codec,
            key_count: self.key_count,
            connections: Some(self.connections),
            rate: self.rate,
            batch_records: call,
            in_flight: UNANSWERED / call as usize,
            library: true,
            bulk: true,
            ..RunArgs::from_arg_matches(&given).expect("they are its own flags")
        }
    }
}

/// What a trial changes. `None` is the library's default.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Settings {
    shards: u16,
    max_batch_bytes: Option<usize>,
    linger_ms: Option<u32>,
    max_in_flight: Option<usize>,
}

impl Settings {
    /// The changes to try, the weightiest first.
    const CHANGES: [fn(&mut Settings, &Settings); 8] = [
        |it, first| it.shards = first.shards * 4,
        |it, _| it.shards = 1,
        |it, _| it.linger_ms = Some(0),
        |it, _| it.linger_ms = Some(5),
        |it, _| it.max_batch_bytes = Some(256 << 10),
        |it, _| it.max_batch_bytes = Some(32 << 10),
        |it, _| it.max_in_flight = Some(4),
        |it, _| it.max_in_flight = Some(64),
    ];
}

/// Whether a run is clearly better than another: by its rate, or by its p99 if both kept up with a
/// timetable. A run that lost acks is never better.
fn beats(new: &Report, old: &Report) -> bool {
    let kept_up = |it: &Report| it.rate != "max" && !it.fell_behind();
    let p99 = |it: &Report| it.latency_ms(|latency| latency.p99);
    match (is_sound(new), is_sound(old), kept_up(new), kept_up(old)) {
        (false, ..) => false,
        (true, false, ..) => true,
        (true, true, true, true) => p99(new) * GAIN < p99(old),
        (true, true, false, false) => new.rates()[0] > old.rates()[0] * GAIN,
        (true, true, new_kept_up, _) => new_kept_up,
    }
}

fn is_sound(report: &Report) -> bool {
    report.latency_us.is_some() && report.failed + report.unknown == 0
}

/// Runs one trial. It gives no report if the cluster cannot take the settings, or time is up.
type Trial<'a> = dyn FnMut(Settings) -> Result<Option<Report>, Failure> + 'a;

/// The best settings with their run, after a first run with the defaults.
fn search(first: (Settings, Report), trial: &mut Trial) -> Result<(Settings, Report), Failure> {
    let (defaults, mut best) = (first.0, first);
    if let Some(again) = trial(defaults)?.filter(|it| beats(it, &best.1)) {
        best.1 = again;
    }
    for change in Settings::CHANGES {
        let mut settings = best.0;
        change(&mut settings, &defaults);
        if settings == best.0 || settings == defaults {
            continue;
        }
        let mut win = || Ok(trial(settings)?.filter(|it| beats(it, &best.1)));
        if let Some(one) = win()?
            && let Some(two) = win()?
        {
            best = (settings, if beats(&one, &two) { two } else { one });
        }
    }
    Ok(best)
}

/// The trials on a cluster.
struct Trials {
    load: RunArgs,
    scratch: Option<Scratch>,
    ends: Instant,
    /// The longest trial so far. No trial starts unless it can end in time.
    longest: Duration,
    /// The rows so far. They are printed at the end, so that no progress stands between them.
    table: String,
}

impl Trials {
    fn open(&mut self, shards: Option<u16>) -> Result<u16, Failure> {
        self.close()?;
        (self.load.stream, self.load.scratch_shards) = (None, shards);
        let lasts = self.ends.saturating_duration_since(Instant::now());
        let scratch = run::create_scratch(&self.load, run::new_run(), lasts)?;
        self.load.stream = Some(scratch.name.clone());
        Ok(self.scratch.insert(scratch).shards)
    }

    fn close(&mut self) -> Result<(), Failure> {
        let delete = |it: Scratch| it.delete().map(|()| note("deleted the scratch stream"));
        self.scratch.take().map_or(Ok(()), delete)
    }

    fn measure(&mut self, settings: Settings) -> Result<Report, Failure> {
        let began = Instant::now();
        if self.scratch.as_ref().map(|it| it.shards) != Some(settings.shards) {
            self.open(Some(settings.shards))?;
        }
        self.load.max_batch_bytes = settings.max_batch_bytes;
        self.load.linger_ms = settings.linger_ms;
        self.load.max_in_flight = settings.max_in_flight;
        let report = run::measure(&self.load, run::new_run())?;
        self.longest = self.longest.max(began.elapsed());
        self.table += &advice::row(settings, &report);
        Ok(report)
    }

    fn trial(&mut self, settings: Settings) -> Result<Option<Report>, Failure> {
        if INTERRUPTED.load(Ordering::Relaxed) {
            return Err(Failure::Failed("interrupted".to_owned()));
        }
        let least_batch = 2 * self.load.record_bytes;
        let why = if Instant::now() + self.longest > self.ends {
            "no time was left; pass more --seconds"
        } else if settings.max_batch_bytes.is_some_and(|it| it < least_batch) {
            "the records are too large"
        } else {
            match self.measure(settings) {
                // The flags have passed with the defaults, so the number of shards is at fault.
                Err(Failure::BadInput(_)) => "too few keys, or bytes on the disks",
                outcome => return outcome.map(Some),
            }
        };
        self.table += &advice::skipped(settings, why);
        Ok(None)
    }

    fn best(&mut self) -> Result<(Settings, Report), Failure> {
        let defaults = Settings {
            shards: self.open(None)?,
            ..Settings::default()
        };
        let report = self.measure(defaults)?;
        search((defaults, report), &mut |settings| self.trial(settings))
    }
}

/// Runs the trials, and prints their table and the best settings.
pub fn tune(args: &TuneArgs) -> Result<bool, Failure> {
    run::check_status_right(&args.nodes)?;
    let mut trials = Trials {
        load: args.load(),
        scratch: None,
        ends: Instant::now() + Duration::from_secs(args.seconds.into()),
        longest: Duration::ZERO,
        table: String::new(),
    };
    if matches!(args.rate, Rate::Records(rate) if rate * trials.load.seconds < LEAST_RECORDS) {
        return Err(Failure::BadInput(format!(
            "--rate {}: a trial needs {LEAST_RECORDS} records for a p99; raise it, or --seconds",
            args.rate
        )));
    }
    let best = trials.best();
    let deleted = trials.close().inspect_err(|failure| note(failure));
    if !trials.table.is_empty() {
        print(&format!("{}{}", advice::HEAD, trials.table))?;
    }
    let (settings, report) = best?;
    if !is_sound(&report) {
        let text = "no trial got an ack for every record; fix: see `millrace status`";
        return Err(Failure::Failed(text.to_owned()));
    }
    print(&advice::best(settings, &report))?;
    Ok(deleted.is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::stats::Latency;

    const DEFAULTS: Settings = Settings {
        shards: 3,
        max_batch_bytes: None,
        linger_ms: None,
        max_in_flight: None,
    };

    fn run(rate: &str, records_per_s: f64, p99: u64) -> Report {
        Report {
            rate: rate.to_owned(),
            records_per_s: Some(records_per_s),
            latency_us: Some(Latency {
                p99,
                ..Latency::default()
            }),
            ..Report::default()
        }
    }

    fn best(mut rate: impl FnMut(Settings) -> f64) -> Settings {
        let first = (DEFAULTS, run("max", rate(DEFAULTS), 1));
        let mut trial = |settings| Ok(Some(run("max", rate(settings), 1)));
        search(first, &mut trial).unwrap().0
    }

    #[test]
    fn the_search_combines_the_changes_that_gain() {
        let found = best(|it| {
            let gain = |does| if does { 1.5 } else { 1.0 };
            gain(it.shards == 12) * gain(it.linger_ms == Some(5))
        });
        let expected = Settings {
            shards: 12,
            linger_ms: Some(5),
            ..DEFAULTS
        };
        assert_eq!(found, expected);
    }

    #[test]
    fn no_single_lucky_or_unlucky_run_changes_the_result() {
        for (odd, rate) in (0..10).flat_map(|it| [(it, 0.5), (it, 2.0)]) {
            let mut runs = 0..;
            let found = best(|_| if runs.next() == Some(odd) { rate } else { 1.0 });
            assert_eq!(found, DEFAULTS, "run {odd} at {rate}");
        }
    }

    #[test]
    fn with_a_timetable_the_lower_p99_wins_if_it_keeps_up_and_loses_no_ack() {
        let (quick, slow) = (run("1000", 1e3, 10), run("1000", 1e3, 20));
        assert!(beats(&quick, &slow) && !beats(&slow, &quick));
        let behind = Report {
            unsent: 500,
            ..quick.clone()
        };
        let lossy = Report {
            unknown: 1,
            ..quick
        };
        for bad in [behind, lossy] {
            assert!(beats(&slow, &bad) && !beats(&bad, &slow));
        }
    }
}
