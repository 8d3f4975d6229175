//! The cases of the group `used`, as data: variants, their steps, and goals.
//!
//! A variant is three nodes with three shards on one core each and default settings, unless it says
//! otherwise. Flags are those of `loadgen run`, so a load is 16 connections with 8 batches of 100
//! records of 100 B in flight, unless it says otherwise. `steps.rs` carries a variant out.

use serde::Serialize;

use Figure::*;
use Step::*;

/// Something that a step measures. Figures of nodes are those of the node with the highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Figure {
    RecordsPerS,
    MbPerS,
    P50Ms,
    P99Ms,
    /// Records that failed or have an unknown outcome, warm-up included.
    Failed,
    CpuUsPerRecord,
    BlockBytes,
    TrimmedBlocks,
    /// 1 if all nodes gave their status at both ends of the measured time, else 0.
    StatusAnswers,
    ReadRecordsPerS,
    ReadMbPerS,
    ReadP50Ms,
    ReadP99Ms,
    BehindRecords,
    DiskReadMbPerS,
    /// From the start of `scripts/cluster up`, which adds about half a second.
    LedS,
    IdlePercent,
    ResidentMb,
    ResidentMib,
    PeakMb,
    RestartPeakMb,
    Sockets,
}

impl Figure {
    /// In the table.
    pub fn text(self) -> &'static str {
        match self {
            RecordsPerS => "records/s",
            MbPerS => "MB/s",
            P50Ms => "append p50 ms",
            P99Ms => "append p99 ms",
            Failed => "failed or unknown records",
            CpuUsPerRecord => "node CPU us a record",
            BlockBytes => "bytes a block",
            TrimmedBlocks => "blocks trimmed",
            StatusAnswers => "status answers (1: yes)",
            ReadRecordsPerS => "read records/s",
            ReadMbPerS => "read MB/s",
            ReadP50Ms => "append to read p50 ms",
            ReadP99Ms => "append to read p99 ms",
            BehindRecords => "records behind at the end",
            DiskReadMbPerS => "disk read MB/s",
            LedS => "seconds until led",
            IdlePercent => "idle, % of a core",
            ResidentMb => "idle, resident MB",
            ResidentMib => "idle, resident MiB",
            PeakMb => "peak resident MB",
            RestartPeakMb => "peak MB at a restart",
            Sockets => "sockets",
        }
    }
}

/// One thing that a variant does.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// A measured load with these flags.
    Load(&'static str),
    /// A load that writes so many bytes to each shard.
    Fill(u64),
    /// Times the build's own `millrace read` on shard 0, with this round trip in microseconds.
    Read(u64),
    /// Leaves the nodes alone for so many seconds and until they stop writing, then watches them.
    Idle(u64),
    /// Stops and starts all nodes.
    Restart,
    /// No cluster: three writers of fio overwrite `files` files each, direct and with dsync. Their
    /// writes are as large as the blocks of the variant `like`.
    Fio { like: &'static str, files: u64 },
}

/// One way to run a case.
#[derive(Clone, Copy, Debug)]
pub struct Variant {
    pub name: &'static str,
    /// Whether the nodes are those of the old build.
    pub is_old: bool,
    pub shards: u16,
    /// Of each node. They share the CPUs of the machine.
    pub cores: u16,
    /// `section.key=value`, separated by spaces.
    pub settings: &'static str,
    pub steps: &'static [Step],
}

const fn variant(name: &'static str, steps: &'static [Step]) -> Variant {
    Variant {
        name,
        is_old: false,
        shards: 3,
        cores: 1,
        settings: "",
        steps,
    }
}

impl Variant {
    const fn old(mut self) -> Variant {
        self.is_old = true;
        self
    }

    const fn shards(mut self, shards: u16) -> Variant {
        self.shards = shards;
        self
    }

    const fn cores(mut self, cores: u16) -> Variant {
        self.cores = cores;
        self
    }

    const fn set(mut self, settings: &'static str) -> Variant {
        self.settings = settings;
        self
    }

    /// The variant whose writes it imitates with fio.
    pub fn imitates(&self) -> Option<&'static str> {
        match self.steps {
            [Fio { like, .. }] => Some(like),
            _ => None,
        }
    }
}

/// What a value must reach.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bound {
    AtLeast(f64),
    AtMost(f64),
    Shown,
}

/// A figure of a variant, perhaps divided by another, and its bound.
#[derive(Clone, Copy, Debug)]
pub struct Goal {
    pub of: (&'static str, Figure),
    pub over: Option<(&'static str, Figure)>,
    pub bound: Bound,
    /// Whether one of this goal and the goal before it is enough.
    pub or_previous: bool,
}

const fn value(variant: &'static str, figure: Figure) -> Goal {
    Goal {
        of: (variant, figure),
        over: None,
        bound: Bound::Shown,
        or_previous: false,
    }
}

/// One figure of two variants.
const fn ratio(variant: &'static str, other: &'static str, figure: Figure) -> Goal {
    let mut goal = value(variant, figure);
    goal.over = Some((other, figure));
    goal
}

/// Two figures of one variant.
const fn share(variant: &'static str, figure: Figure, other: Figure) -> Goal {
    let mut goal = value(variant, figure);
    goal.over = Some((variant, other));
    goal
}

impl Goal {
    const fn at_least(mut self, least: f64) -> Goal {
        self.bound = Bound::AtLeast(least);
        self
    }

    const fn at_most(mut self, most: f64) -> Goal {
        self.bound = Bound::AtMost(most);
        self
    }

    const fn or_previous(mut self) -> Goal {
        self.or_previous = true;
        self
    }
}

/// One case.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// For `--only`.
    pub name: &'static str,
    pub about: &'static str,
    /// Settings of all variants.
    pub settings: &'static str,
    /// Raises `--warmup`.
    pub least_warmup_s: f64,
    pub variants: &'static [Variant],
    pub goals: &'static [Goal],
}

const PLAIN: Case = Case {
    name: "",
    about: "",
    settings: "",
    least_warmup_s: 0.0,
    variants: &[],
    goals: &[],
};

/// Each log preallocates two segments, so hundreds of default ones would fill the disk.
const SMALL_SEGMENTS: &str = "log.segment_bytes=4194304";
/// Four default segments.
const FIFO: &str = "log.retention=fifo log.retention_bytes=268435456";
/// At 200 MB/s three shards have trimmed their first segments by then.
const FIFO_WARMUP_S: f64 = 6.0;
/// A reader keeps up if it reads this share of what is written in the same time.
const KEEPS_UP: f64 = 0.98;

const FULL: Step = Load("");
const FULL_1K: Step = Load("--record-bytes 1024");
const FULL_16K: Step = Load("--record-bytes 16384 --batch-records 8");
const AWAITED: Step = Load("--shards 0 --connections 1 --in-flight 1 --batch-records 1");
/// So many records may be unanswered that the library's own buffer is the limit.
const KEYED: Step = Load("--library --key-count 20000 --connections 1 --in-flight 2560");
const THOUSAND: Step =
    Load("--library --shards 0,1,2 --connections 1000 --in-flight 1 --batch-records 1");

const FIFO_GOALS: &[Goal] = &[
    value("fifo", TrimmedBlocks).at_least(1.0),
    ratio("fifo", "none", MbPerS).at_least(1.1),
    ratio("fifo", "fio", MbPerS).at_least(0.9),
    ratio("fifo", "none", P99Ms),
];

/// All cases, in the order in which they run.
#[rustfmt::skip]
pub const CASES: &[Case] = &[
    Case {
        name: "reads",
        about: "`millrace read` on a log of single records: direct, and over a round trip of 1 ms",
        variants: &[
            variant("old", &[AWAITED, Read(0)]).shards(1).old(),
            variant("new", &[AWAITED, Read(0)]).shards(1),
            variant("old-1ms", &[AWAITED, Read(1000)]).shards(1).old(),
            variant("new-1ms", &[AWAITED, Read(1000)]).shards(1),
        ],
        goals: &[
            ratio("new", "old", ReadRecordsPerS).at_least(10.0),
            ratio("new-1ms", "old-1ms", ReadRecordsPerS).at_least(100.0),
        ],
        ..PLAIN
    },
    Case {
        name: "follow",
        about: "full load of 1 KiB with 0, 1 and 20 following readers a shard",
        variants: &[
            variant("none", &[FULL_1K]),
            variant("one", &[Load("--record-bytes 1024 --readers 1")]),
            variant("twenty", &[Load("--record-bytes 1024 --readers 20")]),
        ],
        goals: &[
            ratio("one", "none", RecordsPerS).at_least(0.9),
            share("one", ReadMbPerS, MbPerS).at_least(KEEPS_UP),
            share("one", DiskReadMbPerS, ReadMbPerS).at_most(0.01),
            share("twenty", DiskReadMbPerS, ReadMbPerS),
        ],
        ..PLAIN
    },
    Case {
        name: "read-latency",
        about: "1,000 single appends/s to one shard, with a following reader",
        variants: &[
            variant("own", &[Load("--rate 1000 --batch-records 1 --shards 0 --connections 1 \
                                   --in-flight 64 --readers 1")]),
            variant("library", &[Load("--rate 1000 --batch-records 1 --shards 0 --connections 1 \
                                       --in-flight 64 --readers 1 --library")]),
        ],
        goals: &[
            share("own", ReadP50Ms, P50Ms).at_most(1.5),
            share("library", ReadP50Ms, P50Ms).at_most(1.5),
        ],
        ..PLAIN
    },
    Case {
        name: "awaited",
        about: "one producer that awaits each record: loadgen's own sender and the library",
        variants: &[
            variant("own", &[AWAITED]),
            variant("library", &[Load("--shards 0 --connections 1 --in-flight 1 \
                                       --batch-records 1 --library")]),
        ],
        goals: &[ratio("library", "own", P50Ms).at_most(1.15)],
        ..PLAIN
    },
    Case {
        name: "keys",
        about: "one library producer with keys on 3, 64 and 1,024 shards; loadgen's sender on 3",
        settings: SMALL_SEGMENTS,
        variants: &[
            variant("own-3", &[Load("--key-count 20000")]),
            variant("library-3", &[KEYED]),
            variant("library-64", &[KEYED]).shards(64),
            variant("library-1024", &[KEYED]).shards(1024),
        ],
        goals: &[
            ratio("library-3", "own-3", RecordsPerS).at_least(0.5),
            ratio("library-64", "library-3", RecordsPerS).at_least(0.7),
            ratio("library-1024", "library-3", RecordsPerS).at_least(0.3),
        ],
        ..PLAIN
    },
    Case {
        name: "fifo-1k",
        about: "1 KiB without retention, with fifo of 4 segments, and fio; warm-up of 6 s or more",
        least_warmup_s: FIFO_WARMUP_S,
        variants: &[
            variant("none", &[FULL_1K]),
            variant("fifo", &[FULL_1K]).set(FIFO),
            variant("fio", &[Fio { like: "fifo", files: 3 }]),
        ],
        goals: FIFO_GOALS,
        ..PLAIN
    },
    Case {
        name: "fifo-16k",
        about: "16 KiB without retention, with fifo of 4 segments, and fio; warm-up of 6 s or more",
        least_warmup_s: FIFO_WARMUP_S,
        variants: &[
            variant("none", &[FULL_16K]),
            variant("fifo", &[FULL_16K]).set(FIFO),
            variant("fio", &[Fio { like: "fifo", files: 3 }]),
        ],
        goals: FIFO_GOALS,
        ..PLAIN
    },
    Case {
        name: "shards",
        about: "3, 64 and 1,024 shards on one core: idle, then at full load; fio on 64 files",
        settings: SMALL_SEGMENTS,
        variants: &[
            variant("3", &[Idle(0), FULL]),
            variant("64", &[Idle(0), FULL]).shards(64),
            variant("fio-64", &[Fio { like: "64", files: 64 }]),
            variant("1024", &[Idle(0), FULL]).shards(1024),
        ],
        goals: &[
            value("1024", LedS).at_most(10.0),
            value("1024", Failed).at_most(0.0),
            value("1024", IdlePercent).at_most(3.0),
            ratio("64", "3", MbPerS).at_least(0.8),
            ratio("64", "fio-64", MbPerS).at_least(0.9).or_previous(),
            ratio("1024", "3", MbPerS),
        ],
        ..PLAIN
    },
    Case {
        name: "busy-shard",
        about: "full load on one shard among 3 and among 1,024",
        settings: SMALL_SEGMENTS,
        variants: &[
            variant("3", &[Load("--shards 0")]),
            variant("1024", &[Load("--shards 0")]).shards(1024),
        ],
        goals: &[ratio("1024", "3", RecordsPerS).at_least(0.8)],
        ..PLAIN
    },
    Case {
        name: "memory",
        about: "256 shards that took 12 MB each, idle for 25 s; 1,024 with a budget of 256 MiB",
        settings: SMALL_SEGMENTS,
        variants: &[
            variant("idle-256", &[Fill(12_000_000), Idle(25)]).shards(256),
            variant("budget-1024", &[Load("--record-bytes 1024 --in-flight 4"), Restart])
                .shards(1024)
                .set("node.memory_bytes=268435456"),
        ],
        goals: &[
            value("idle-256", ResidentMb).at_most(150.0),
            value("budget-1024", PeakMb).at_most(512.0),
            value("budget-1024", RestartPeakMb).at_most(512.0),
        ],
        ..PLAIN
    },
    Case {
        name: "producers",
        about: "1,000 and 10,000 library producers that await each record",
        variants: &[
            variant("old-1000", &[THOUSAND]).old(),
            variant("1000", &[THOUSAND]),
            variant("10000", &[Load("--library --shards 0,1,2 --connections 10000 \
                                     --in-flight 1 --batch-records 1")]),
        ],
        goals: &[
            ratio("1000", "old-1000", CpuUsPerRecord).at_most(0.6),
            value("10000", Failed).at_most(0.0),
            value("10000", StatusAnswers).at_least(1.0),
        ],
        ..PLAIN
    },
    Case {
        name: "cores",
        about: "1 and 8 cores that share this machine's CPUs: 8 shards, 1,000 batches/s of 100",
        variants: &[
            variant("1", &[Load("--rate 100000")]).shards(8),
            variant("8", &[Load("--rate 100000")]).shards(8).cores(8),
        ],
        goals: &[ratio("8", "1", CpuUsPerRecord).at_most(1.15)],
        ..PLAIN
    },
    Case {
        name: "idle-cores",
        about: "idle nodes of 32 and 64 cores that share this machine's CPUs, a shard on each",
        settings: SMALL_SEGMENTS,
        variants: &[
            variant("32", &[Idle(0)]).shards(32).cores(32),
            variant("64", &[Idle(0)]).shards(64).cores(64),
        ],
        goals: &[
            value("64", ResidentMib).at_most(400.0),
            // Linear growth gives 2, and quadratic growth 4.
            ratio("64", "32", Sockets).at_most(2.2),
        ],
        ..PLAIN
    },
    Case {
        name: "zero-copy",
        about: "full load of 16 KiB with each value of link.zero_copy, on loopback",
        variants: &[
            variant("off", &[FULL_16K]).set("link.zero_copy=off"),
            variant("auto", &[FULL_16K]).set("link.zero_copy=auto"),
            variant("on", &[FULL_16K]).set("link.zero_copy=on"),
        ],
        goals: &[
            ratio("auto", "off", MbPerS).at_least(0.98),
            ratio("auto", "off", CpuUsPerRecord),
            ratio("on", "off", MbPerS),
            ratio("on", "off", CpuUsPerRecord),
            value("on", Failed).at_most(0.0),
        ],
        ..PLAIN
    },
    Case {
        name: "headline",
        about: "16 library producers, retention, one reader a shard; warm-up of 6 s or more",
        settings: FIFO,
        least_warmup_s: FIFO_WARMUP_S,
        variants: &[
            variant("100b", &[Load("--library --readers 1")]),
            variant("1k", &[Load("--library --readers 1 --record-bytes 1024")]),
            variant("16k", &[Load("--library --readers 1 --record-bytes 16384 --batch-records 8")]),
        ],
        goals: &[
            share("100b", ReadMbPerS, MbPerS).at_least(KEEPS_UP),
            share("1k", ReadMbPerS, MbPerS).at_least(KEEPS_UP),
            share("16k", ReadMbPerS, MbPerS).at_least(KEEPS_UP),
        ],
    },
];
