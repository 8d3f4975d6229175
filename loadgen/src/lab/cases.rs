//! The cases of `bench`: what is run, and what it must reach.
//!
//! Three nodes with their defaults on one machine, level `quorum`. A case has a [`Goal`] for its
//! rate or its replication lag (over an emulated WAN with a 30 ms round trip), or [`Bound`]s on its
//! costs and its latency. A floor is the minimum rate of a closed loop. Where the disk is slower
//! than the floor needs, the floor counts as met if the nodes use at least half of what the disk
//! can do: every byte is written three times. `bench.rs` runs the cases, and `bench/checks.rs`
//! judges the bounds.

use serde::{Deserialize, Serialize};

use crate::payload::Payload;
use crate::report::{Report, grouped};
use crate::window::Window;

/// Nodes of every case.
pub const NODES: u64 = 3;

/// Share of the disk's limit from which on a missed floor counts as met.
const DISK_SHARE: f64 = 0.5;

/// How far an open loop's achieved rate may be off.
const RATE_SHARE: f64 = 0.01;

/// How much of the measured time a load must have lasted: less, and it met a full disk.
const TIME_SHARE: f64 = 0.9;

/// What a case must reach.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    /// Nothing: it is only shown.
    Shown,
    /// Acked records a second.
    Records(f64),
    /// Acked bytes / 10^6 a second.
    Megabytes(f64),
    /// The rate asked for, with a replication lag of at most p50, p95 and p99 milliseconds.
    Lag([f64; 3]),
    /// Fresh nodes compared with nodes whose files are prepared: a minimum ratio of their rates and
    /// a maximum ratio of their p99 latencies.
    LikeReady {
        /// Of the records a second.
        rate: f64,
        /// Of the latency.
        p99: f64,
    },
}

/// A limit on one figure of a case.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bound {
    /// Bytes that a node writes for an acknowledged value byte, at most.
    Bytes(f64),
    /// CPU seconds of all nodes for a million records, at most.
    Cpu(f64),
    /// Share of the disk's limit, at least; of the reference program if the CPU is the limit.
    DiskShare(f64),
    /// The p50 latency as a multiple of the machine's [`Floor`], at most.
    FloorP50(f64),
    /// The same of the p99 latency.
    FloorP99(f64),
    /// Percent of a core that an idle node uses, at most.
    Idle(f64),
    /// The p99.9 latency as a multiple of the p50, at most.
    Tail(f64),
    /// The p99.9 latency with background work as a multiple of that without, at most.
    Background(f64),
    /// The rate with `--codec auto` as a multiple of that without a codec, at least.
    AutoGain(f64),
    /// The same, close to 1, so it is judged by the interval of many pairs.
    AutoRate(f64),
    /// The share of the codec's ratio by which the bytes on disk shrink, at least.
    AutoDisk(f64),
    /// The same of the bytes on links.
    AutoLinks(f64),
}

/// How a case is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One load.
    Plain,
    /// On nodes whose files are ready, then on fresh nodes.
    Fresh,
    /// Without a codec, then with `--codec auto`.
    Auto,
    /// The same in short turns. They resolve a few percent, but do not fill a disk's cache.
    AutoInTurns,
    /// Plain, and with TLS for the load and between the nodes, in short turns.
    Tls,
    /// At half of the highest rate: with the defaults, then with rolls, scrubs and retention.
    Half,
    /// One load, after which the nodes are left alone.
    Idle,
}

/// One case.
#[derive(Clone, Debug)]
pub struct Case {
    /// Its name for `--only`.
    pub name: &'static str,
    /// Bytes of a value.
    pub record_bytes: u64,
    /// Records in a batch.
    pub batch_records: u64,
    /// Records a second; a closed loop if none.
    pub rate: Option<f64>,
    /// What the client packs its batches with, if it does.
    pub codec: Option<&'static str>,
    /// Settings that are not the nodes' defaults.
    pub settings: &'static [&'static str],
    /// How late each direction between two nodes is; 0: as on loopback.
    pub delay_ms: u64,
    /// What it must reach.
    pub goal: Goal,
    /// Further limits.
    pub bounds: &'static [Bound],
    /// How it is run.
    pub kind: Kind,
    /// What the values look like.
    pub payload: Payload,
    /// Whether records are in the compact encoding.
    pub is_compact: bool,
}

const fn closed(name: &'static str, record_bytes: u64, batch_records: u64, goal: Goal) -> Case {
    Case {
        name,
        record_bytes,
        batch_records,
        rate: None,
        codec: None,
        settings: &[],
        delay_ms: 0,
        goal,
        bounds: &[],
        kind: Kind::Plain,
        payload: Payload::Json,
        is_compact: false,
    }
}

const fn open(name: &'static str, settings: &'static [&'static str], goal: Goal) -> Case {
    Case {
        rate: Some(50_000.0),
        settings,
        ..closed(name, 100, 100, goal)
    }
}

const fn bounded(
    name: &'static str,
    record_bytes: u64,
    batch_records: u64,
    bounds: &'static [Bound],
) -> Case {
    Case {
        bounds,
        payload: Payload::Random,
        is_compact: true,
        ..closed(name, record_bytes, batch_records, Goal::Shown)
    }
}

const AT_DISK_LIMIT: &[Bound] = &[Bound::DiskShare(0.9), Bound::Bytes(1.05)];

/// Every case, in the order in which they run.
pub const CASES: [Case; 20] = [
    closed("100b", 100, 100, Goal::Records(400_000.0)),
    closed("1k", 1024, 100, Goal::Records(120_000.0)),
    Case {
        codec: Some("zstd"),
        ..closed("1k-zstd", 1024, 100, Goal::Shown)
    },
    closed("16k", 16_384, 8, Goal::Megabytes(200.0)),
    closed("single", 100, 1, Goal::Shown),
    open("open", &[], Goal::Lag([5.0, 15.0, 30.0])),
    open("shanghai", &["link.preset=shanghai"], Goal::Shown),
    Case {
        rate: Some(5_000.0),
        delay_ms: 15,
        ..open("wan", &["link.preset=wan"], Goal::Lag([50.0, 150.0, 300.0]))
    },
    Case {
        kind: Kind::Fresh,
        ..closed(
            "fresh-1k",
            1024,
            100,
            Goal::LikeReady {
                rate: 0.9,
                p99: f64::INFINITY,
            },
        )
    },
    Case {
        kind: Kind::Fresh,
        rate: Some(1_000.0),
        ..closed(
            "fresh-one",
            100,
            1,
            Goal::LikeReady {
                rate: 0.9,
                p99: 1.5,
            },
        )
    },
    Case {
        payload: Payload::Json,
        ..bounded(
            "100b-1000",
            100,
            1000,
            &[Bound::Bytes(1.10), Bound::Cpu(0.22)],
        )
    },
    bounded("1k-random", 1024, 100, AT_DISK_LIMIT),
    bounded("16k-random", 16_384, 8, AT_DISK_LIMIT),
    bounded("256k-random", 262_144, 1, AT_DISK_LIMIT),
    Case {
        kind: Kind::Auto,
        payload: Payload::Json,
        ..bounded(
            "auto-json",
            1024,
            100,
            &[
                Bound::AutoGain(1.5),
                Bound::AutoDisk(0.9),
                Bound::AutoLinks(0.9),
            ],
        )
    },
    Case {
        kind: Kind::AutoInTurns,
        ..bounded("auto-random", 1024, 100, &[Bound::AutoRate(0.97)])
    },
    Case {
        rate: Some(1_000.0),
        ..bounded(
            "1k-single",
            1024,
            1,
            &[Bound::FloorP50(2.0), Bound::FloorP99(3.0)],
        )
    },
    Case {
        kind: Kind::Idle,
        rate: Some(1_000.0),
        ..bounded("idle", 1024, 1, &[Bound::Idle(0.5)])
    },
    Case {
        kind: Kind::Half,
        ..bounded(
            "half",
            1024,
            100,
            &[Bound::Tail(10.0), Bound::Background(2.0)],
        )
    },
    Case {
        kind: Kind::Tls,
        ..closed("tls", 1024, 100, Goal::Shown)
    },
];

/// The least latency of a durable, replicated append on this machine, each at p50 and p99.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Floor {
    /// A durable write of 4 KiB, with three writers.
    pub write_us: [f64; 2],
    /// A round trip over loopback.
    pub round_trip_us: [f64; 2],
}

/// What came of a case once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Run {
    /// Of the load.
    pub report: Report,
    /// What the disk could do before and after, bytes a second.
    pub disk_bytes_per_s: [f64; 2],
    /// Acked bytes x 3 as a share of the larger of the two.
    pub disk_share: f64,
    /// Seconds asked for.
    pub seconds: f64,
    /// Whether the nodes took the compact encoding.
    pub is_compact: bool,
    /// Acked bytes a second of the reference program, if it ran after this load.
    pub reference_bytes_per_s: Option<f64>,
    /// Measured before the load, if the case needs it.
    pub floor: Option<Floor>,
    /// Percent of a core that the busiest node used after the load, if the case needs it.
    pub idle_percent: Option<f64>,
}

/// A run's result relative to its goal, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// No goal.
    Shown,
    /// Reached.
    Met,
    /// Not reached, but half of the disk's limit is.
    MetByDisk,
    /// The measurement was too noisy, or a part of it is missing.
    NotDecided,
    /// Not reached.
    Missed,
    /// The load did not last: the disk was full, or it was ended.
    Cut,
}

impl Standing {
    /// Whether the case counts as failed.
    pub fn fails(self) -> bool {
        self >= Standing::NotDecided
    }

    /// In the table.
    pub fn text(self) -> &'static str {
        match self {
            Standing::Shown => "shown",
            Standing::Met => "met",
            Standing::MetByDisk => "met: half of the disk's limit is used",
            Standing::NotDecided => "NOT DECIDED",
            Standing::Missed => "MISSED",
            Standing::Cut => "CUT SHORT: does not count",
        }
    }
}

impl Run {
    /// A load that was to be measured for `seconds`.
    pub fn new(report: Report, seconds: f64) -> Run {
        Run {
            report,
            disk_bytes_per_s: [0.0; 2],
            disk_share: 0.0,
            seconds,
            is_compact: false,
            reference_bytes_per_s: None,
            floor: None,
            idle_percent: None,
        }
    }

    /// Enters the disk's limit before and after the load.
    pub fn set_disk(&mut self, bytes_per_s: [f64; 2]) {
        self.disk_bytes_per_s = bytes_per_s;
        self.disk_share = self.share_of(self.disk_limit());
    }

    /// The larger of the disk's two measurements, bytes a second.
    pub fn disk_limit(&self) -> f64 {
        self.disk_bytes_per_s[0].max(self.disk_bytes_per_s[1])
    }

    /// The share of a limit that every acked value byte passes once for each node.
    pub fn share_of(&self, bytes_per_s: f64) -> f64 {
        self.rates()[1] * 1e6 * NODES as f64 / bytes_per_s
    }

    /// Records and MB a second. Those of the window are exact even for a short load; the report's
    /// own omit the batches that were in flight when the warm-up ended.
    pub fn rates(&self) -> [f64; 2] {
        self.report.window.map_or(self.report.rates(), |window| {
            let per_s = window.acked as f64 / window.seconds;
            [per_s, per_s * self.report.record_bytes as f64 / 1e6]
        })
    }

    /// A figure of the window; NaN if there is none.
    pub fn of_window(&self, figure: impl Fn(&Window) -> f64) -> f64 {
        self.report.window.as_ref().map_or(f64::NAN, figure)
    }

    /// Bytes that a node wrote for each acked value byte.
    pub fn written_per_byte(&self) -> f64 {
        self.of_window(|window| window.written_per_byte(self.report.record_bytes))
    }

    /// The result relative to the case's goal.
    pub fn standing(&self, case: &Case) -> Standing {
        if self.report.seconds < TIME_SHARE * self.seconds {
            return Standing::Cut;
        }
        let lag = self.report.lag_us;
        let [records_per_s, mb_per_s] = self.rates();
        // Each end of a short load may be off by a batch.
        let slack = 2.0 * case.batch_records as f64 / self.seconds;
        let keeps = |rate: f64| (records_per_s - rate).abs() <= slack.max(RATE_SHARE * rate);
        let (reached, by_disk) = match case.goal {
            // The second is for two sides: see `holds`.
            Goal::Shown | Goal::LikeReady { .. } => return Standing::Shown,
            Goal::Records(floor) => (records_per_s >= floor, true),
            Goal::Megabytes(floor) => (mb_per_s >= floor, true),
            Goal::Lag(goals_ms) => {
                let seen = [lag.p50, lag.p95, lag.p99].map(|us| us as f64 / 1000.0);
                let within = seen.iter().zip(goals_ms).all(|(seen, goal)| *seen <= goal);
                let kept = case.rate.is_none_or(keeps);
                (within && kept && lag.blocks > 0, false)
            }
        };
        match (reached, by_disk && self.disk_share >= DISK_SHARE) {
            (true, _) => Standing::Met,
            (false, true) => Standing::MetByDisk,
            (false, false) => Standing::Missed,
        }
    }
}

impl Goal {
    /// Whether fresh nodes meet this goal, given their rate and p99 latency as ratios to prepared
    /// nodes. `None` for other kinds of goal.
    pub fn holds(self, rates: f64, p99s: f64) -> Option<bool> {
        match self {
            Goal::LikeReady { rate, p99 } => Some(rates >= rate && p99s <= p99),
            _ => None,
        }
    }

    /// In the table.
    pub fn text(self) -> String {
        match self {
            Goal::Shown => "-".to_owned(),
            Goal::Records(floor) => format!(">= {} records/s", grouped(floor as u64)),
            Goal::Megabytes(floor) => format!(">= {floor} MB/s"),
            Goal::LikeReady { rate, p99 } if p99.is_finite() => {
                format!("x {rate}, p99 x {p99}")
            }
            Goal::LikeReady { rate, .. } => format!("x {rate} of ready files"),
            Goal::Lag([p50, p95, p99]) => format!("lag <= {p50}/{p95}/{p99} ms"),
        }
    }
}

#[cfg(test)]
#[path = "cases_tests.rs"]
mod tests;
