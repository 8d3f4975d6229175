//! The figures that `bench` reports, and how a load's report gives them.
//!
//! A figure that was not measured is absent, never 0. The names in the JSON are never changed.

use std::collections::BTreeMap;

use loadgen::load::report::Report;
use loadgen::measure::stats::Latency;
use loadgen::measure::window::Window;
use serde::Serialize;

use super::cases::NODES;
use super::limits::{Floor, Machine};
use Figure::*;

/// A load that lasted less than this share of its time met a full disk.
const TIME_SHARE: f64 = 0.9;

/// The figures of one run of a variant.
pub type Figures = BTreeMap<Figure, f64>;

/// A measured quantity. For memory and idle use, the node with the highest value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Figure {
    RecordsPerS,
    MbPerS,
    HighestRecordsPerS,
    ReferenceMbPerS,
    /// Three times the acked bytes, as a share of the machine's limit. So are the next two.
    DiskShare,
    LoopbackShare,
    CrcShare,
    P50Ms,
    P99Ms,
    P999Ms,
    /// The p99 of the measured time before any loaded log rolled.
    UnrolledP99Ms,
    /// The length of that time.
    UnrolledS,
    /// The median p50 of the timeline's slices in which every sample showed an unpacked segment.
    PackingP50Ms,
    /// The same for the slices in which no sample did.
    NotPackingP50Ms,
    /// The part of the latency before the load generator sent the batch.
    LateP99Ms,
    FloorP50Ms,
    FloorP99Ms,
    /// Replication lag of the slowest link. So are the next two.
    LagP50Ms,
    LagP95Ms,
    LagP99Ms,
    /// Records that failed or have an unknown outcome, warm-up included.
    Failed,
    CpuUsPerRecord,
    /// Of all nodes together.
    CpuUsPerBlock,
    /// CPU seconds a second, of all nodes together.
    NodeCpus,
    Handoffs,
    MachineIdlePercent,
    WrittenPerByte,
    /// What the block device wrote for each value byte and node, whichever process caused it.
    DevicePerByte,
    /// What a node added to its segments for each value byte, before any packing.
    FilledPerByte,
    /// A node's blocks with their padding, for each value byte.
    KeptPerByte,
    SentPerByte,
    CodecRatio,
    BlockBytes,
    Rolls,
    /// The rolls in the measured time of the loaded log that rolled least, on any node.
    FewestRolls,
    /// The most segments of one log that waited for packing in a sample.
    MostUnpacked,
    /// Samples in which appends had waited for packing within the last two seconds.
    PackingWaits,
    /// All samples that the nodes gave of their packing.
    PackingSamples,
    ScrubbedMb,
    TrimmedBlocks,
    /// 1 if all nodes gave their status at both ends of the measured time, else 0.
    StatusAnswers,
    ReadRecordsPerS,
    ReadMbPerS,
    ReadP50Ms,
    ReadP99Ms,
    /// Records that the workers of a group have read and called done.
    HandledPerS,
    /// From a record's `send` until a worker has it. So is the next.
    HandledP50Ms,
    HandledP99Ms,
    BehindRecords,
    DiskReadMbPerS,
    /// From the start of `Cluster::up`, which also runs `init` and `node add`.
    LedS,
    IdlePercent,
    ResidentMb,
    ResidentMib,
    PeakMb,
    RestartPeakMb,
    Sockets,
    /// Seconds of load on Kafka's brokers and client before their first measurement.
    KafkaWarmupS,
}

/// Ratios of two figures, reported for every variant that has both.
pub const SHARES: [(Figure, Figure); 8] = [
    (P99Ms, UnrolledP99Ms),
    (PackingP50Ms, NotPackingP50Ms),
    (MbPerS, ReferenceMbPerS),
    (P50Ms, FloorP50Ms),
    (P99Ms, FloorP99Ms),
    (ReadMbPerS, MbPerS),
    (ReadP50Ms, P50Ms),
    (DiskReadMbPerS, ReadMbPerS),
];

impl Figure {
    /// The label in tables.
    pub fn text(self) -> &'static str {
        match self {
            RecordsPerS => "records/s",
            MbPerS => "MB/s",
            HighestRecordsPerS => "highest records/s",
            ReferenceMbPerS => "reference MB/s",
            DiskShare => "x3 / disk",
            LoopbackShare => "x3 / loopback",
            CrcShare => "x3 / CRC",
            P50Ms => "append p50 ms",
            P99Ms => "append p99 ms",
            P999Ms => "append p99.9 ms",
            UnrolledP99Ms => "p99 ms before any roll",
            UnrolledS => "seconds before any roll",
            PackingP50Ms => "p50 ms while packing",
            NotPackingP50Ms => "p50 ms while not packing",
            LateP99Ms => "sent late, p99 ms",
            FloorP50Ms => "floor p50 ms",
            FloorP99Ms => "floor p99 ms",
            LagP50Ms => "lag p50 ms",
            LagP95Ms => "lag p95 ms",
            LagP99Ms => "lag p99 ms",
            Failed => "failed or unknown records",
            CpuUsPerRecord => "node CPU us a record",
            CpuUsPerBlock => "node CPU us a block",
            NodeCpus => "CPUs used by all nodes",
            Handoffs => "requests handed on",
            MachineIdlePercent => "machine idle, %",
            WrittenPerByte => "bytes written a byte",
            DevicePerByte => "bytes to the device a byte",
            FilledPerByte => "bytes into segments a byte",
            KeptPerByte => "bytes kept a byte",
            SentPerByte => "bytes on a link a byte",
            CodecRatio => "codec ratio",
            BlockBytes => "bytes a block",
            Rolls => "segments begun",
            FewestRolls => "fewest rolls of a log",
            MostUnpacked => "most unpacked segments",
            PackingWaits => "samples with a packing wait",
            PackingSamples => "samples of packing",
            ScrubbedMb => "MB scrubbed",
            TrimmedBlocks => "blocks trimmed",
            StatusAnswers => "status answers (1: yes)",
            ReadRecordsPerS => "read records/s",
            ReadMbPerS => "read MB/s",
            ReadP50Ms => "append to read p50 ms",
            ReadP99Ms => "append to read p99 ms",
            HandledPerS => "handled records/s",
            HandledP50Ms => "append to worker p50 ms",
            HandledP99Ms => "append to worker p99 ms",
            BehindRecords => "records behind at the end",
            DiskReadMbPerS => "disk read MB/s",
            LedS => "seconds until led",
            IdlePercent => "idle, % of a core",
            ResidentMb => "idle, resident MB",
            ResidentMib => "idle, resident MiB",
            PeakMb => "peak resident MB",
            RestartPeakMb => "peak MB at a restart",
            Sockets => "sockets",
            KafkaWarmupS => "seconds of Kafka's warm-up",
        }
    }
}

/// One measured load.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Run {
    pub report: Report,
    /// The disk's limit before and after the load, bytes a second.
    pub disk_bytes_per_s: [f64; 2],
    /// Three times the acked bytes, as a share of the larger limit.
    pub disk_share: f64,
    /// Seconds asked for.
    pub seconds: f64,
    /// Acked bytes a second of the reference program, if it ran after this load.
    pub reference_bytes_per_s: Option<f64>,
    /// The machine's least latency, if the case measures it.
    pub floor: Option<Floor>,
    /// Percent of a core that the busiest node used without load, if the case measures it.
    pub idle_percent: Option<f64>,
}

impl Run {
    /// A load that was to be measured for `seconds`.
    pub fn new(report: Report, seconds: f64) -> Run {
        Run {
            report,
            seconds,
            ..Run::default()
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
    fn share_of(&self, bytes_per_s: f64) -> f64 {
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

    /// A figure of the window; NaN without a window.
    pub fn of_window(&self, figure: impl Fn(&Window) -> f64) -> f64 {
        self.report.window.as_ref().map_or(f64::NAN, figure)
    }

    /// Whether the acks ended well before the measured time did.
    pub fn is_cut_short(&self) -> bool {
        self.report.seconds < TIME_SHARE * self.seconds
    }

    /// All figures of the load. A missing one is NaN or absent.
    pub fn figures(&self, machine: &Machine) -> Figures {
        let (report, [records_per_s, mb_per_s]) = (&self.report, self.rates());
        let known = |value: Option<f64>| value.unwrap_or(f64::NAN);
        let ms = |latency: Option<Latency>, pick: fn(Latency) -> u64| {
            known(latency.map(|us| pick(us) as f64 / 1000.0))
        };
        let peak = report.nodes.iter().filter_map(|node| node.rss_max).max();
        let mut figures = Figures::from([
            (RecordsPerS, records_per_s),
            (MbPerS, mb_per_s),
            (ReferenceMbPerS, known(self.reference_bytes_per_s) / 1e6),
            (DiskShare, self.share_of(self.disk_limit())),
            (LoopbackShare, self.share_of(machine.loopback_bytes_per_s)),
            (CrcShare, self.share_of(machine.crc_bytes_per_s)),
            (P50Ms, ms(report.latency_us, |us| us.p50)),
            (P99Ms, ms(report.latency_us, |us| us.p99)),
            (P999Ms, ms(report.latency_us, |us| us.p999)),
            (LagP50Ms, report.lag_us.p50 as f64 / 1000.0),
            (LagP95Ms, report.lag_us.p95 as f64 / 1000.0),
            (LagP99Ms, report.lag_us.p99 as f64 / 1000.0),
            (Failed, (report.failed + report.unknown) as f64),
            (PeakMb, known(peak.map(|bytes| bytes as f64 / 1e6))),
            (StatusAnswers, f64::from(report.window.is_some())),
        ]);
        if report.rate != "max" {
            figures.insert(LateP99Ms, ms(report.late_us, |us| us.p99));
        }
        if report.raw_bytes != report.stored_bytes {
            let ratio = report.raw_bytes as f64 / report.stored_bytes as f64;
            figures.insert(CodecRatio, ratio);
        }
        if let Some(floor) = self.floor {
            figures.extend([FloorP50Ms, FloorP99Ms].into_iter().zip(floor.latency_ms()));
        }
        if let Some(window) = &report.window {
            figures.extend(costs(window, report.record_bytes));
        }
        if let Some(read) = &report.read {
            figures.extend([
                (ReadRecordsPerS, known(read.records_per_s)),
                (ReadMbPerS, known(read.mb_per_s)),
                (ReadP50Ms, ms(read.latency_us, |us| us.p50)),
                (ReadP99Ms, ms(read.latency_us, |us| us.p99)),
                (BehindRecords, read.behind_records as f64),
            ]);
        }
        figures
    }
}

fn costs(window: &Window, record_bytes: u64) -> Figures {
    let read_mb = window.read_bytes as f64 / 1e6;
    Figures::from([
        (CpuUsPerRecord, window.cpu_s_per_million()),
        (CpuUsPerBlock, window.cpu_s * 1e6 / window.blocks_of_node()),
        (MachineIdlePercent, 100.0 * window.idle_share),
        (WrittenPerByte, window.written_per_byte(record_bytes)),
        (FilledPerByte, window.filled_per_byte(record_bytes)),
        (SentPerByte, window.sent_per_byte(record_bytes)),
        (BlockBytes, window.block_bytes()),
        (Handoffs, window.handoffs as f64),
        (Rolls, window.rolls as f64),
        (ScrubbedMb, window.scrub_bytes as f64 / 1e6),
        (TrimmedBlocks, window.trimmed_blocks as f64),
        (DiskReadMbPerS, read_mb / window.seconds),
    ])
}
