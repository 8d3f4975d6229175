//! Holds the runs of a case against its bounds.
//!
//! With several runs the middle one counts; of two middle ones, the worse. A figure that is missing
//! is never met: the check is then `not decided`, and its note says why. Read `results.rs` next.

use serde::Serialize;

use super::paired::Ratio;
use crate::lab::cases::{Bound, NODES, Run, Standing};
use crate::lab::median;
use crate::report::{Latency, grouped};
use crate::window::{Window, figure};

/// With a smaller idle share, the machine's CPU limits the rate.
const IDLE_LEAST: f64 = 0.1;
/// Share of its rate that an open loop must reach for its latency to count.
const RATE_LEAST: f64 = 0.97;

/// One bound of one case, judged.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// The figure's name.
    pub what: &'static str,
    /// NaN if it was not measured.
    pub value: f64,
    /// The bound in words.
    pub goal: String,
    /// Whether the value is within it.
    pub standing: Standing,
    /// The measurements behind the value.
    pub note: String,
    /// How far the value is beyond the bound; negative within it.
    #[serde(skip)]
    excess: f64,
}

impl Check {
    fn at_most(what: &'static str, value: f64, most: f64) -> Check {
        Check::new(what, value, format!("<= {most}"), value - most)
    }

    fn at_least(what: &'static str, value: f64, least: f64) -> Check {
        Check::new(what, value, format!(">= {least}"), least - value)
    }

    fn new(what: &'static str, value: f64, goal: String, excess: f64) -> Check {
        let standing = if !value.is_finite() {
            Standing::NotDecided
        } else if excess <= 0.0 {
            Standing::Met
        } else {
            Standing::Missed
        };
        Check {
            what,
            value,
            goal,
            standing,
            note: String::new(),
            excess,
        }
    }

    fn noting(self, note: String) -> Check {
        Check { note, ..self }
    }

    fn overruled(mut self, standing: Standing, why: &str) -> Check {
        self.standing = standing;
        self.note = format!("{why}; {}", self.note);
        self
    }

    /// Refused and unsent batches have no latency, so a load that lost any proves nothing.
    fn if_rate_kept(self, run: &Run) -> Check {
        let asked: f64 = run.report.rate.parse().unwrap_or(0.0);
        let lost = run.report.measured.failed + run.report.measured.unknown;
        if lost == 0 && run.rates()[0] >= RATE_LEAST * asked {
            return self;
        }
        self.overruled(Standing::Missed, "the nodes did not keep the rate")
    }
}

/// Whether the machine's CPU limited the run.
pub fn is_cpu_bound(run: &Run) -> bool {
    run.of_window(|window| window.idle_share) < IDLE_LEAST
}

/// Judges a bound. `first` and `second` are the runs of the case's sides, or both of its only side.
pub fn check(bound: Bound, first: &[Run], second: &[Run]) -> Check {
    let each = |judge: &dyn Fn(&Run, &Run) -> Check| {
        let pairs = first.iter().zip(second);
        let mut all: Vec<Check> = pairs.map(|(one, two)| judge(one, two)).collect();
        all.sort_by(|a, b| {
            a.standing
                .cmp(&b.standing)
                .then(a.excess.total_cmp(&b.excess))
        });
        all.swap_remove(all.len() / 2)
    };
    match bound {
        Bound::Bytes(most) => each(&|run, _| bytes(run, most)),
        Bound::Cpu(most) => each(&|run, _| {
            let cpu_s = run.of_window(Window::cpu_s_per_million);
            Check::at_most("CPU s a million records", cpu_s, most)
        }),
        Bound::DiskShare(least) => each(&|run, _| disk_share(run, least)),
        Bound::FloorP50(most) => each(&|run, _| floor(run, 0, most)),
        Bound::FloorP99(most) => each(&|run, _| floor(run, 1, most)),
        Bound::Idle(most) => each(&|run, _| {
            let percent = run.idle_percent.unwrap_or(f64::NAN);
            Check::at_most("% of a core, idle node", percent, most)
        }),
        Bound::Tail(most) => each(&|run, _| tail(run, most)),
        Bound::Background(most) => each(&|plain, busy| background(plain, busy, most)),
        Bound::AutoGain(least) => each(&|none, auto| {
            let gain = auto.rates()[0] / none.rates()[0];
            Check::at_least("rate auto / none", gain, least)
        }),
        Bound::AutoRate(least) => auto_rate(first, second, least),
        Bound::AutoDisk(least) => {
            let what = "disk saving / codec ratio";
            saving(what, [first, second], Window::written_per_byte, least)
        }
        Bound::AutoLinks(least) => {
            let what = "link saving / codec ratio";
            saving(what, [first, second], Window::sent_per_byte, least)
        }
    }
}

fn bytes(run: &Run, most: f64) -> Check {
    let check = Check::at_most("bytes written a byte", run.written_per_byte(), most);
    if check.value.is_nan() {
        return check.noting("no write reached a block device".to_owned());
    }
    let rolls = run.of_window(|window| window.rolls as f64);
    check.noting(format!("{rolls} new segments in the window"))
}

fn disk_share(run: &Run, least: f64) -> Check {
    let mb_per_s = run.rates()[1];
    let note = format!(
        "{mb_per_s:.0} of {:.0} MB/s, machine {:.0} % idle",
        run.disk_limit() / NODES as f64 / 1e6,
        run.of_window(|window| 100.0 * window.idle_share)
    );
    let of_disk = Check::at_least("share of the disk's limit", run.disk_share, least);
    if of_disk.standing == Standing::Met || !is_cpu_bound(run) {
        return of_disk.noting(note);
    }
    let Some(reference) = run.reference_bytes_per_s.map(|bytes| bytes / 1e6) else {
        let why = "the CPU is the limit, and --reference is missing";
        return of_disk.noting(note).overruled(Standing::NotDecided, why);
    };
    let note = format!("reference {reference:.0} MB/s; disk: {note}");
    Check::at_least("share of the reference", mb_per_s / reference, least).noting(note)
}

/// `index` is 0 for p50 and 1 for p99.
fn floor(run: &Run, index: usize, most: f64) -> Check {
    let what = ["p50 / floor", "p99 / floor"][index];
    let pick = |latency: Latency| [latency.p50, latency.p99][index] as f64;
    let [us, late_us] =
        [run.report.latency_us, run.report.late_us].map(|of| of.map_or(f64::NAN, pick));
    let Some(floor) = run.floor else {
        let note = "the floor needs fio; scripts/setup installs it";
        return Check::at_most(what, f64::NAN, most).noting(note.to_owned());
    };
    let (write_us, trip_us) = (floor.write_us[index], floor.round_trip_us[index]);
    let floor_us = write_us + 2.0 * trip_us;
    let note = format!(
        "{us:.0} us, sent {late_us:.0} us late; floor: write {write_us:.0} + 2 x round trip \
         {trip_us:.0} us"
    );
    let mut check = Check::at_most(what, us / floor_us, most).noting(note);
    if check.standing == Standing::Missed && late_us > us / 2.0 {
        check = check.overruled(
            Standing::NotDecided,
            "the load generator's lateness dominates",
        );
    }
    check.if_rate_kept(run)
}

fn p999_ms(run: &Run) -> f64 {
    run.report.latency_ms(|latency| latency.p999)
}

fn tail(run: &Run, most: f64) -> Check {
    let (p50, p999) = (run.report.latency_ms(|latency| latency.p50), p999_ms(run));
    let late = run.report.late_us.unwrap_or_default().p999 as f64 / 1000.0;
    let note = format!(
        "{p999:.1} / {p50:.2} ms at {} records/s, sent {late:.1} ms late; {}",
        grouped(run.rates()[0] as u64),
        events(&run.report.window.unwrap_or_default())
    );
    let check = Check::at_most("p99.9 / p50", p999 / p50, most);
    check.noting(note).if_rate_kept(run)
}

fn background(plain: &Run, busy: &Run, most: f64) -> Check {
    let (without, with) = (p999_ms(plain), p999_ms(busy));
    let window = busy.report.window.unwrap_or_default();
    let note = format!("{with:.1} / {without:.1} ms; {}", events(&window));
    let mut check = Check::at_most("p99.9 with background work", with / without, most).noting(note);
    if [window.rolls, window.scrub_bytes, window.trimmed_blocks].contains(&0) {
        let why = "an event is missing in the window, raise --seconds";
        check = check.overruled(Standing::NotDecided, why);
    }
    check.if_rate_kept(busy)
}

fn events(window: &Window) -> String {
    format!(
        "{} rolls, {:.0} MB scrubbed, {} blocks trimmed",
        window.rolls,
        window.scrub_bytes as f64 / 1e6,
        grouped(window.trimmed_blocks)
    )
}

/// The second side's figure divided by the first side's, pair by pair.
pub fn ratios(first: &[Run], second: &[Run], figure: impl Fn(&Run) -> f64) -> Vec<f64> {
    let pairs = first.iter().zip(second);
    pairs.map(|(one, two)| figure(two) / figure(one)).collect()
}

fn auto_rate(none: &[Run], auto: &[Run], least: f64) -> Check {
    let ratio = Ratio::of(&ratios(none, auto, |run| run.rates()[0]));
    let note = format!("{} pairs: {}", none.len(), ratio.range());
    let check = Check::at_least("rate auto / none", ratio.estimate, least).noting(note);
    match ratio.interval {
        Some([low, high]) if low >= least || high < least => check,
        _ => check.overruled(Standing::NotDecided, "raise --seconds"),
    }
}

fn saving(
    what: &'static str,
    sides: [&[Run]; 2],
    per_byte: fn(&Window, u64) -> f64,
    least: f64,
) -> Check {
    // A mean, because a turn writes either whole new segments or none.
    let [none, auto] = sides.map(|runs| {
        let of = |run: &Run| run.of_window(|window| per_byte(window, run.report.record_bytes));
        runs.iter().map(of).sum::<f64>() / runs.len() as f64
    });
    let packed = |run: &Run| run.report.raw_bytes as f64 / run.report.stored_bytes as f64;
    let codec = median(&sides[1].iter().map(packed).collect::<Vec<_>>());
    let [before, after, ratio] = [none, auto, codec].map(|value| figure(value, 3));
    let note = format!("{before} down to {after} bytes a byte; codec ratio {ratio}");
    Check::at_least(what, none / auto / codec, least).noting(note)
}

#[cfg(test)]
#[path = "checks_tests.rs"]
pub(super) mod tests;
