//! The cases of `bench`, as data.
//!
//! A case has variants, and a variant runs its steps on a fresh cluster of `millrace init`: three
//! nodes with three shards, a small pool and one core each, unless the variant says otherwise. Load
//! flags are those of `loadgen run`, whose default is 16 connections with 8 batches of 100 JSON
//! records of 100 B in flight, at level `quorum`. `measure.rs` runs a case, and `steps.rs` one
//! variant.

use super::figures::Figure::{self, *};
use Step::*;

/// Nodes of every cluster.
pub const NODES: u64 = 3;

/// One action of a variant.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// A measured load with these flags.
    Load(&'static str),
    /// A load of one second without warm-up.
    BriefLoad(&'static str),
    /// Creates a stream of 12 shards, which takes the variant's loads. If it `trims`, its age limit
    /// is half of the measured time, and a run without a trim fails.
    Stream { trims: bool },
    /// A load of four seconds, which makes the logs busy. Then waits until their files are ready.
    Prepare(&'static str),
    /// A closed loop that finds the highest rate.
    HighestRate(&'static str),
    /// A measured load at this share of the highest rate that the case's first variant found.
    PartLoad(&'static str, f64),
    /// A measured load on a new stream, which a group of workers reads, or else one plain reader.
    Worked { flags: &'static str, is_group: bool },
    /// A load that writes this many bytes to each shard.
    Fill(u64),
    /// Times the build's own `millrace read` on shard 0, with this round trip in microseconds.
    Read(u64),
    /// Waits until the nodes have stopped writing.
    Settle,
    /// Waits this many seconds and until the nodes stop writing, then measures their idle use.
    Idle(u64),
    /// Stops and starts all nodes.
    Restart,
    /// No cluster: three writers of fio overwrite `files` files each, direct and with dsync. Their
    /// writes are as large as the blocks of the variant `like`.
    Fio { like: &'static str, files: u64 },
    /// No cluster: a measured load on Kafka's brokers.
    Kafka(KafkaLoad),
    /// Such a load, by the same client, on the Kafka port of the variant's nodes.
    Port(KafkaLoad),
}

/// The load of one producer on a new topic with three copies, which one consumer follows.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct KafkaLoad {
    pub partitions: u16,
    pub record_bytes: u64,
    /// 0 for records without keys.
    pub key_count: u32,
    /// Records a second; none for a closed loop.
    pub rate: Option<u32>,
    /// Whether the brokers flush each batch to the disk.
    pub is_flushed: bool,
    /// `topic.KEY=VALUE` and `producer.KEY=VALUE`, separated by spaces.
    pub settings: &'static str,
}

/// What `watcher.rs` samples during a measured load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Watch {
    /// The segment files and the disk. This asks nothing of the nodes.
    Files,
    /// Those, and the nodes' metrics of packing.
    Packing,
}

/// One way to run a case.
#[derive(Clone, Debug)]
pub struct Variant {
    /// Empty in a case with one variant, which takes the name of its build.
    pub name: &'static str,
    /// Whether the nodes are those of the first of two builds.
    pub is_old: bool,
    /// Whether that build's load generator and client library make the load.
    pub has_old_client: bool,
    /// Whether the load uses TLS. At a cluster from `init`, it also sends a token.
    pub is_tls: bool,
    /// Whether `init` chooses the shards and the cores.
    pub is_untouched: bool,
    pub shards: u16,
    /// Cores of each node. They share the CPUs of the machine.
    pub cores: u16,
    /// `section.key=value`, separated by spaces.
    pub settings: &'static str,
    /// Raises `--seconds`, unless `--short` is given.
    pub least_seconds: f64,
    pub watch: Option<Watch>,
    pub steps: Vec<Step>,
}

fn variant(name: &'static str, steps: &[Step]) -> Variant {
    Variant {
        name,
        is_old: false,
        has_old_client: false,
        is_tls: false,
        is_untouched: false,
        shards: 3,
        cores: 1,
        settings: "",
        least_seconds: 0.0,
        watch: None,
        steps: steps.to_vec(),
    }
}

impl Variant {
    fn old(mut self) -> Variant {
        self.is_old = true;
        self
    }

    fn old_with_client(mut self) -> Variant {
        self.has_old_client = true;
        self.old()
    }

    fn tls(mut self) -> Variant {
        self.is_tls = true;
        self
    }

    fn untouched(mut self) -> Variant {
        self.is_untouched = true;
        self
    }

    fn shards(mut self, shards: u16) -> Variant {
        self.shards = shards;
        self
    }

    fn cores(mut self, cores: u16) -> Variant {
        self.cores = cores;
        self
    }

    fn set(mut self, settings: &'static str) -> Variant {
        self.settings = settings;
        self
    }

    fn lasting(mut self, least_seconds: f64) -> Variant {
        self.least_seconds = least_seconds;
        self
    }

    fn watched(mut self, watch: Watch) -> Variant {
        self.watch = Some(watch);
        self
    }

    /// Whether its loads go to a stream of their own instead of `default`.
    pub fn has_stream(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Stream { .. }))
    }

    /// Its load, if it runs on Kafka.
    pub fn kafka_load(&self) -> Option<KafkaLoad> {
        match self.steps[..] {
            [Kafka(load)] => Some(load),
            _ => None,
        }
    }

    /// Its load, if it runs on the Kafka port.
    pub fn port_load(&self) -> Option<KafkaLoad> {
        match self.steps[..] {
            [Port(load)] => Some(load),
            _ => None,
        }
    }

    /// The flags of its load, if that load is its only step. Only such a variant can take turns,
    /// and only without a watcher.
    pub fn only_load(&self) -> Option<&'static str> {
        match self.steps[..] {
            [Load(flags)] if self.watch.is_none() => Some(flags),
            _ => None,
        }
    }
}

/// Cases that `--only` can name together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// The nodes with their defaults. This group has no name.
    Basic,
    /// The nodes beside the limits of the machine.
    Speed,
    /// millrace as applications use it.
    Used,
    /// millrace beside Apache Kafka.
    Kafka,
}

impl Group {
    /// The name for `--only`.
    pub fn name(self) -> Option<&'static str> {
        match self {
            Group::Basic => None,
            Group::Speed => Some("speed"),
            Group::Used => Some("used"),
            Group::Kafka => Some("kafka"),
        }
    }

    /// Whether its cases run only if they or the group are named.
    pub fn is_optional(self) -> bool {
        matches!(self, Group::Used | Group::Kafka)
    }
}

/// The same work without millrace, measured beside a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Baseline {
    /// The least latency of a durable, replicated append, at the size and rate of the blocks.
    Floor,
    /// The rate of `benches/limit.rs`. It runs only if the CPU limited the load.
    Reference,
}

/// One case.
#[derive(Clone, Debug)]
pub struct Case {
    pub name: &'static str,
    pub group: Group,
    pub about: &'static str,
    /// Settings of all variants.
    pub settings: &'static str,
    /// The delay of each direction between two nodes.
    pub delay_ms: Option<u64>,
    /// Raises `--warmup`.
    pub least_warmup_s: f64,
    /// Whether the variants alternate in short turns. Turns resolve a few percent, but do not fill
    /// a disk's cache.
    pub in_turns: bool,
    pub baseline: Option<Baseline>,
    pub variants: Vec<Variant>,
    /// Ratios to report: a figure of one variant, divided by that figure of another.
    pub ratios: Vec<(&'static str, &'static str, Figure)>,
}

fn case(name: &'static str, about: &'static str) -> Case {
    Case {
        name,
        group: Group::Basic,
        about,
        settings: "",
        delay_ms: None,
        least_warmup_s: 0.0,
        in_turns: false,
        baseline: None,
        variants: Vec::new(),
        ratios: Vec::new(),
    }
}

impl Case {
    fn with(mut self, variant: Variant) -> Case {
        self.variants.push(variant);
        self
    }

    fn load(self, flags: &'static str) -> Case {
        self.with(variant("", &[Load(flags)]))
    }

    fn set(mut self, settings: &'static str) -> Case {
        self.settings = settings;
        self
    }

    fn delay_ms(mut self, delay_ms: u64) -> Case {
        self.delay_ms = Some(delay_ms);
        self
    }

    /// At 200 MB/s, three shards need 6 s until they trim their first segments.
    fn warm_up_until_trimmed(mut self) -> Case {
        self.least_warmup_s = 6.0;
        self
    }

    fn in_turns(mut self) -> Case {
        self.in_turns = true;
        self
    }

    fn beside(mut self, baseline: Baseline) -> Case {
        self.baseline = Some(baseline);
        self
    }

    fn ratio(mut self, variant: &'static str, over: &'static str, figure: Figure) -> Case {
        self.ratios.push((variant, over, figure));
        self
    }
}

/// Each log preallocates two segments, so hundreds of default ones would fill the disk.
const SMALL_SEGMENTS: &str = "log.segment_bytes=4194304";
/// Retention of four default segments.
const FIFO: &str = "log.retention=fifo log.retention_bytes=268435456";
/// Small segments, early retention and a scrub that never rests.
const BACKGROUND_WORK: &str = "log.segment_bytes=16777216 log.retention=fifo \
                               log.retention_bytes=50331648 log.scrub_interval_s=1";

const FULL_1K: &str = "--record-bytes 1024";
const FULL_16K: &str = "--record-bytes 16384 --batch-records 8";
const RANDOM_1K: &str = "--payload random --record-bytes 1024";
const SINGLE_100B: &str = "--rate 1000 --batch-records 1";
const SINGLE_1K: &str = "--rate 1000 --batch-records 1 --payload random --record-bytes 1024";
const BULK_100B: &str =
    "--library --readers 1 --bulk --batch-records 8000 --connections 3 --in-flight 2";
const BULK_1K: &str = "--library --readers 1 --bulk --record-bytes 1024 --batch-records 1000 \
                       --connections 3 --in-flight 2";
const AWAITED: &str = "--shards 0 --connections 1 --in-flight 1 --batch-records 1";
const LIBRARY_AWAITED: &str =
    "--shards 0 --connections 1 --in-flight 1 --batch-records 1 --library";

/// All cases, in the order in which they run.
pub fn all() -> Vec<Case> {
    let of = |group, cases: Vec<Case>| cases.into_iter().map(move |case| Case { group, ..case });
    of(Group::Basic, basic())
        .chain(of(Group::Speed, speed()))
        .chain(of(
            Group::Used,
            [
                clients(),
                everyday(),
                rounds(),
                tuning(),
                library(),
                storage(),
                scale(),
                steady_state(),
            ]
            .concat(),
        ))
        .chain(of(Group::Kafka, kafka()))
        .collect()
}

#[rustfmt::skip]
fn basic() -> Vec<Case> {
    let fresh = |name, about, flags| {
        case(name, about)
            .with(variant("ready", &[BriefLoad(flags), Settle, Load(flags)]))
            .with(variant("fresh", &[Load(flags)]))
    };
    vec![
        case("100b", "full load of 100 B in batches of 100").load(""),
        case("1k", "full load of 1 KiB in batches of 100").load(FULL_1K),
        case("1k-zstd", "`1k` with batches that the client compresses")
            .load("--record-bytes 1024 --codec zstd"),
        case("16k", "full load of 16 KiB in batches of 8").load(FULL_16K),
        case("single", "full load of single records of 100 B").load("--batch-records 1"),
        case("open", "50,000 records/s of 100 B").load("--rate 50000"),
        case("shanghai", "`open` with the preset `shanghai`")
            .set("link.preset=shanghai")
            .load("--rate 50000"),
        case("wan", "5,000 records/s of 100 B, with 15 ms each way between the nodes")
            .set("link.preset=wan")
            .delay_ms(15)
            .load("--rate 5000"),
        fresh("fresh-1k", "`1k` on nodes that have prepared their files, and on new ones", FULL_1K),
        fresh("fresh-one", "1,000 single records/s on prepared nodes and on new ones", SINGLE_100B),
        case("tls", "`1k` without any TLS, and with TLS for nodes and clients")
            .in_turns()
            .with(variant("plain", &[Load(FULL_1K)]).set("tls.mode=off"))
            .with(variant("tls", &[Load(FULL_1K)]).tls()),
    ]
}

#[rustfmt::skip]
fn speed() -> Vec<Case> {
    vec![
        case("100b-1000", "full load of 100 B in batches of 1,000").load("--batch-records 1000"),
        case("1k-random", "full load of random 1 KiB in batches of 100")
            .beside(Baseline::Reference)
            .load(RANDOM_1K),
        case("16k-random", "full load of random 16 KiB in batches of 8")
            .beside(Baseline::Reference)
            .load("--payload random --record-bytes 16384 --batch-records 8"),
        case("256k-random", "full load of single random records of 256 KiB")
            .beside(Baseline::Reference)
            .load("--payload random --record-bytes 262144 --batch-records 1"),
        case("auto-json", "JSON of 1 KiB without a codec and with `auto`")
            .with(variant("none", &[Load(FULL_1K)]))
            .with(variant("auto", &[Load("--record-bytes 1024 --codec auto")]))
            .ratio("none", "auto", WrittenPerByte)
            .ratio("none", "auto", SentPerByte),
        case("auto-random", "random 1 KiB without a codec and with `auto`")
            .in_turns()
            .with(variant("none", &[Load(RANDOM_1K)]))
            .with(variant("auto", &[Load("--payload random --record-bytes 1024 --codec auto")])),
        case("1k-single", "1,000 single records/s of 1 KiB, beside the machine's least latency")
            .beside(Baseline::Floor)
            .load(SINGLE_1K),
        case("idle", "nodes without load")
            .with(variant("", &[BriefLoad(SINGLE_1K), Idle(0)])),
        case("half", "1 KiB at half of the highest rate, without and with background work")
            .with(variant("defaults", &[HighestRate(RANDOM_1K), PartLoad(RANDOM_1K, 0.5)]))
            .with(variant("background", &[PartLoad(RANDOM_1K, 0.5)]).set(BACKGROUND_WORK))
            .ratio("background", "defaults", P999Ms),
    ]
}

#[rustfmt::skip]
fn clients() -> Vec<Case> {
    // So many records may be unanswered that the library's own buffer is the limit.
    let keyed = [Load("--library --key-count 20000 --connections 1 --in-flight 2560")];
    let thousand =
        [Load("--library --shards 0,1,2 --connections 1000 --in-flight 1 --batch-records 1")];
    vec![
        case("reads", "`millrace read` on single records: direct, and over a round trip of 1 ms")
            .with(variant("old", &[Load(AWAITED), Read(0)]).shards(1).old())
            .with(variant("new", &[Load(AWAITED), Read(0)]).shards(1))
            .with(variant("old-1ms", &[Load(AWAITED), Read(1000)]).shards(1).old())
            .with(variant("new-1ms", &[Load(AWAITED), Read(1000)]).shards(1))
            .ratio("new", "old", ReadRecordsPerS)
            .ratio("new-1ms", "old-1ms", ReadRecordsPerS),
        case("follow", "full load of 1 KiB with 0, 1 and 20 following readers a shard")
            .with(variant("none", &[Load(FULL_1K)]))
            .with(variant("one", &[Load("--record-bytes 1024 --readers 1")]))
            .with(variant("twenty", &[Load("--record-bytes 1024 --readers 20")]))
            .ratio("one", "none", RecordsPerS),
        case("read-latency", "1,000 single appends/s to one shard, with a following reader")
            .with(variant("own", &[Load("--rate 1000 --batch-records 1 --shards 0 --connections 1 \
                                         --in-flight 64 --readers 1")]))
            .with(variant("library", &[Load("--rate 1000 --batch-records 1 --shards 0 --library \
                                             --connections 1 --in-flight 64 --readers 1")])),
        case("awaited", "one producer that awaits each record: loadgen's own and the library's")
            .with(variant("own", &[Load(AWAITED)]))
            .with(variant("library", &[Load(LIBRARY_AWAITED)]))
            .ratio("library", "own", P50Ms),
        case("keys", "one library producer with keys on 3, 64 and 1,024 shards; loadgen's own on 3")
            .set(SMALL_SEGMENTS)
            .with(variant("own-3", &[Load("--key-count 20000")]))
            .with(variant("library-3", &keyed))
            .with(variant("library-64", &keyed).shards(64))
            .with(variant("library-1024", &keyed).shards(1024))
            .ratio("library-3", "own-3", RecordsPerS)
            .ratio("library-64", "library-3", RecordsPerS)
            .ratio("library-1024", "library-3", RecordsPerS),
        case("producers", "1,000 and 10,000 library producers that await each record")
            .with(variant("old-1000", &thousand).old())
            .with(variant("1000", &thousand))
            .with(variant("10000", &[Load("--library --shards 0,1,2 --connections 10000 \
                                           --in-flight 1 --batch-records 1")]))
            .ratio("1000", "old-1000", CpuUsPerRecord),
    ]
}

/// So many records may be unanswered that the library's own buffer is the limit.
#[rustfmt::skip]
fn everyday() -> Vec<Case> {
    let worked = |name, flags, is_group| variant(name, &[Worked { flags, is_group }]).untouched();
    let light =
        "--key-count 20000 --connections 1 --batch-records 1 --in-flight 256000 --rate 10000";
    let full = "--key-count 20000 --connections 1 --in-flight 2560";
    vec![
        case("everyday", "10,000 records/s with keys to a stream of 12 shards; 3 workers commit")
            .with(worked("", light, true)),
        case("everyday-full", "`everyday` at full load, and one reader without commits")
            .with(worked("workers", full, true))
            .with(worked("reader", full, false))
            .ratio("workers", "reader", HandledPerS),
    ]
}

/// One library producer with keys. Its own buffer limits the unanswered records.
macro_rules! keyed {
    ($more:literal) => {
        Load(concat!(
            "--library --key-count 20000 --connections 1 --in-flight 2560 ",
            $more
        ))
    };
}

#[rustfmt::skip]
fn rounds() -> Vec<Case> {
    let light = [Settle, keyed!("--batch-records 1 --rate 10000")];
    let lingering = [Settle, keyed!("--batch-records 1 --rate 10000 --linger-ms 10")];
    let wide = [Settle, keyed!("--batch-records 1 --rate 20000")];
    let tasks =
        [Load("--library --key-count 20000 --connections 1 --in-flight 1000 --batch-records 1")];
    let distant = [keyed!("--batch-records 1 --rate 1000")];
    let against_old = |name, about, steps: &[Step], shards, figure| {
        case(name, about)
            .with(variant("old", steps).shards(shards).old_with_client())
            .with(variant("new", steps).shards(shards))
            .ratio("new", "old", figure)
    };
    vec![
        against_old("rounds", "10,000 records/s with keys on 12 shards", &light, 12, P50Ms)
            .with(variant("linger-10", &lingering).shards(12))
            .ratio("new", "old", CpuUsPerBlock)
            .ratio("new", "old", CpuUsPerRecord),
        against_old("rounds-64", "20,000 records/s with keys on 64 shards", &wide, 64, P50Ms)
            .set(SMALL_SEGMENTS),
        against_old("rounds-full", "full load with keys on 12 shards", &[keyed!("")], 12, MbPerS)
            .set(FIFO)
            .with(variant("linger-50", &[keyed!("--linger-ms 50")]).shards(12))
            .with(variant("bulk", &[keyed!("--bulk")]).shards(12))
            .with(variant("no-keys", &[Load("--library --connections 1 --in-flight 2560 --bulk")])
                .shards(12))
            .ratio("new", "linger-50", MbPerS)
            .ratio("bulk", "no-keys", MbPerS),
        against_old("rounds-1", "`awaited` with the library", &[Load(LIBRARY_AWAITED)], 3, P50Ms),
        against_old("rounds-1000", "1,000 unanswered records on 12 shards", &tasks, 12, MbPerS),
        against_old("rounds-wan", "1,000 records/s on 12 shards, as in `wan`", &distant, 12, P50Ms)
            .set("link.preset=wan")
            .delay_ms(15),
    ]
}

#[rustfmt::skip]
fn tuning() -> Vec<Case> {
    let light = |name| variant(name, &[keyed!("--batch-records 1 --rate 10000")]).shards(12);
    let steady = |name| variant(name, &[keyed!("--rate 200000")]).shards(12);
    let full = |name| variant(name, &[keyed!("")]).shards(12);
    let at = |name, load| variant(name, &[Settle, load]);
    vec![
        case("core-tuning", "`rounds` with one setting of the cores changed at a time")
            .in_turns()
            .with(light("defaults"))
            .with(light("control"))
            .with(light("cores-2").cores(2))
            .with(light("spin-50").set("cores.spin_us=50"))
            .with(light("one-cpu").set("cores.cpus=[0]")),
        case("batch-tuning", "`rounds` with one setting of the blocks changed at a time")
            .in_turns()
            .with(light("defaults"))
            .with(light("records-1k").set("log.max_block_records=1000"))
            .with(light("block-64k").set("log.max_block_bytes=65536"))
            .with(light("timeout-1").set("log.batch_timeout_ms=1"))
            .with(light("depth-1").set("log.write_depth=1")),
        case("size-tuning", "`rounds-full` with one limit of a block changed at a time")
            .set(FIFO)
            .with(full("defaults"))
            .with(full("records-100").set("log.max_block_records=100"))
            .with(full("block-64k").set("log.max_block_bytes=65536"))
            .with(full("batch-16k").set("link.max_batch_bytes=16384")),
        case("two-cores", "200,000 records/s with keys on 12 shards, with one core and with two")
            .in_turns()
            .with(steady("1"))
            .with(steady("2").cores(2))
            .ratio("2", "1", CpuUsPerRecord),
        case("logs-32", "32 producers at 4,000 records/s in all: on one log, and each on its own")
            .in_turns()
            .with(variant("1", &[Load("--library --connections 32 --batch-records 1 --rate 4000 \
                                       --shards 0")]).shards(32))
            .with(variant("32", &[Load("--library --connections 32 --batch-records 1 --rate 4000 \
                                        --shards 0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17,18,\
                                        19,20,21,22,23,24,25,26,27,28,29,30,31")]).shards(32))
            .ratio("32", "1", P50Ms),
        case("loads", "latency against load: keys on 12 shards, and 16 producers on 3 shards")
            .set(FIFO)
            .with(at("keys-1k", keyed!("--batch-records 1 --rate 1000")).shards(12))
            .with(at("keys-10k", keyed!("--batch-records 1 --rate 10000")).shards(12))
            .with(at("keys-100k", keyed!("--rate 100000")).shards(12))
            .with(at("keys-max", keyed!("")).shards(12))
            .with(at("plain-1k", Load("--library --batch-records 1 --rate 1000")))
            .with(at("plain-10k", Load("--library --batch-records 1 --rate 10000")))
            .with(at("plain-100k", Load("--library --rate 100000")))
            .with(at("plain-max", Load("--library")))
            .ratio("keys-max", "plain-max", RecordsPerS),
    ]
}

#[rustfmt::skip]
fn library() -> Vec<Case> {
    let case = |name, about| case(name, about).set(FIFO).warm_up_until_trimmed();
    let single = [Load("--library --readers 1")];
    let large = [Load(BULK_1K)];
    let bulks = "--library --readers 1 --bulk";
    let paced = [Load("--library --readers 1 --rate 450000")];
    let keyed = [Load("--library --readers 1 --key-count 20000 --connections 1 --in-flight 2560")];
    let everyday = [Prepare(EVERYDAY), Load(EVERYDAY)];
    let keyed_bulk =
        [Load("--library --readers 1 --key-count 20000 --connections 1 --in-flight 2560 --bulk")];
    let spread = |name, about, shards| {
        case(name, about)
            .set("log.segment_bytes=4194304 log.retention=fifo log.retention_bytes=268435456")
            .with(variant("old", &keyed).shards(shards).old_with_client())
            .with(variant("send", &keyed).shards(shards))
            .with(variant("bulk", &keyed_bulk).shards(shards))
            .ratio("send", "old", RecordsPerS)
            .ratio("bulk", "old", RecordsPerS)
    };
    vec![
        case("headline", "16 library producers, retention, and one following reader a shard")
            .with(variant("old-100b", &single).old_with_client())
            .with(variant("100b", &single))
            .with(variant("100b-bulk", &[Load(bulks)]))
            .with(variant("1k", &[Load("--library --readers 1 --record-bytes 1024")]))
            .with(variant("16k", &[Load("--library --readers 1 --record-bytes 16384 \
                                         --batch-records 8")]))
            .ratio("100b", "old-100b", RecordsPerS)
            .ratio("100b-bulk", "old-100b", RecordsPerS),
        case("bulk", "`headline` with 3 producers, each with two full batches in flight")
            .with(variant("old-100b", &single).old_with_client())
            .with(variant("100b", &[Load(BULK_100B)]))
            .with(variant("old-1k", &large).old_with_client())
            .with(variant("1k", &large))
            .with(variant("1k-tls", &large).tls())
            .with(variant("16k", &[Load("--library --readers 1 --bulk --record-bytes 16384 \
                                         --batch-records 63 --connections 3 --in-flight 2")]))
            .ratio("100b", "old-100b", RecordsPerS)
            .ratio("1k", "old-1k", RecordsPerS)
            .ratio("1k-tls", "1k", RecordsPerS),
        case("remote", "clients as the node's user, and with TLS and a token")
            .with(variant("100b", &[Load(BULK_100B)]))
            .with(variant("100b-tls", &[Load(BULK_100B)]).tls())
            .with(variant("1k", &large))
            .with(variant("1k-tls", &large).tls())
            .with(variant("keys", &keyed).shards(12))
            .with(variant("keys-tls", &keyed).shards(12).tls())
            .with(variant("10k", &everyday).shards(12))
            .with(variant("10k-tls", &everyday).shards(12).tls())
            .ratio("100b-tls", "100b", RecordsPerS)
            .ratio("1k-tls", "1k", RecordsPerS)
            .ratio("keys-tls", "keys", RecordsPerS)
            .ratio("10k-tls", "10k", P50Ms),
        case("latency", "`headline` at 450,000 records/s of 100 B")
            .with(variant("old", &paced).old_with_client())
            .with(variant("send", &paced))
            .with(variant("bulk", &[Load("--library --readers 1 --rate 450000 --bulk")]))
            .ratio("send", "old", P50Ms)
            .ratio("bulk", "old", P50Ms),
        case("quarter", "a quarter of the rate of `headline` in bulks, beside the least latency")
            .beside(Baseline::Floor)
            .with(variant("", &[HighestRate(bulks), PartLoad(bulks, 0.25)])),
        spread("keys-64", "one producer with keys on 64 shards, retention and readers", 64),
        spread("keys-1024", "the same on 1,024 shards", 1024),
    ]
}

#[rustfmt::skip]
fn storage() -> Vec<Case> {
    let fifo = |name, about, flags| {
        case(name, about)
            .warm_up_until_trimmed()
            .with(variant("none", &[Load(flags)]))
            .with(variant("fifo", &[Load(flags)]).set(FIFO))
            .with(variant("fio", &[Fio { like: "fifo", files: 3 }]))
            .ratio("fifo", "none", MbPerS)
            .ratio("fifo", "fio", MbPerS)
            .ratio("fifo", "none", P99Ms)
    };
    vec![
        fifo("fifo-1k", "1 KiB without retention, with fifo of 4 segments, and fio", FULL_1K),
        fifo("fifo-16k", "16 KiB without retention, with fifo of 4 segments, and fio", FULL_16K),
        case("packing", "awaited records under fifo, without and with packing")
            .set("log.segment_bytes=16777216 log.retention=fifo log.retention_bytes=67108864")
            .warm_up_until_trimmed()
            .with(variant("padded", &[Load(LIBRARY_AWAITED)]).shards(1).set("log.pack=false"))
            .with(variant("packed", &[Load(LIBRARY_AWAITED)]).shards(1))
            .ratio("packed", "padded", P50Ms)
            .ratio("packed", "padded", P99Ms)
            .ratio("packed", "padded", WrittenPerByte),
        case("zero-copy", "full load of 16 KiB with each value of link.zero_copy, on loopback")
            .with(variant("off", &[Load(FULL_16K)]).set("link.zero_copy=off"))
            .with(variant("auto", &[Load(FULL_16K)]).set("link.zero_copy=auto"))
            .with(variant("on", &[Load(FULL_16K)]).set("link.zero_copy=on"))
            .ratio("auto", "off", MbPerS)
            .ratio("auto", "off", CpuUsPerRecord)
            .ratio("on", "off", MbPerS)
            .ratio("on", "off", CpuUsPerRecord),
    ]
}

#[rustfmt::skip]
fn scale() -> Vec<Case> {
    vec![
        case("shards", "3, 64 and 1,024 shards on one core: idle, then full load; fio on 64 files")
            .set(SMALL_SEGMENTS)
            .with(variant("3", &[Idle(0), Load("")]))
            .with(variant("64", &[Idle(0), Load("")]).shards(64))
            .with(variant("fio-64", &[Fio { like: "64", files: 64 }]))
            .with(variant("1024", &[Idle(0), Load("")]).shards(1024))
            .ratio("64", "3", MbPerS)
            .ratio("64", "fio-64", MbPerS)
            .ratio("1024", "3", MbPerS),
        case("pool", "full load on `default`, without and with 32 free logs for streams")
            .in_turns()
            .with(variant("none", &[Load("")]).set("cluster.stream_shards=0"))
            .with(variant("32", &[Load("")]).set("cluster.stream_shards=32")),
        case("busy-shard", "full load on one shard among 3 and among 1,024")
            .set(SMALL_SEGMENTS)
            .with(variant("3", &[Load("--shards 0")]))
            .with(variant("1024", &[Load("--shards 0")]).shards(1024))
            .ratio("1024", "3", RecordsPerS),
        case("memory", "256 shards that took 12 MB each, idle for 25 s; 1,024 within 256 MiB")
            .set(SMALL_SEGMENTS)
            .with(variant("idle-256", &[Fill(12_000_000), Idle(25)]).shards(256))
            .with(variant("budget-1024", &[Load("--record-bytes 1024 --in-flight 4"), Restart])
                .shards(1024)
                .set("node.memory_bytes=268435456")),
        case("cores", "1 and 8 cores that share the CPUs: 8 shards, 1,000 batches/s of 100")
            .with(variant("1", &[Load("--rate 100000")]).shards(8))
            .with(variant("8", &[Load("--rate 100000")]).shards(8).cores(8))
            .ratio("8", "1", CpuUsPerRecord),
        case("idle-cores", "idle nodes of 32 and 64 cores that share the CPUs, a shard on each")
            .set(SMALL_SEGMENTS)
            .with(variant("32", &[Idle(0)]).shards(32).cores(32))
            .with(variant("64", &[Idle(0)]).shards(64).cores(64))
            .ratio("64", "32", Sockets),
    ]
}

/// One default producer with keys, and a thread that follows all shards.
macro_rules! followed {
    ($more:literal) => {
        concat!(
            "--library --readers 1 --key-count 20000 --connections 1 ",
            $more
        )
    };
}

const EVERYDAY: &str = followed!("--batch-records 1 --in-flight 256000 --rate 10000");
const KEYED_FULL: &str = followed!("--in-flight 2560");
/// With default segments, 100 shards on three nodes would reserve 60 GB.
const SEGMENTS_100: &str = "log.segment_bytes=16777216";
const FIFO_100: &str = "log.segment_bytes=16777216 log.retention=fifo log.retention_bytes=67108864";
/// Each record is a block of its own, which is nearly all padding. More records in flight would
/// share their blocks.
const UNBATCHED: &str = "--batch-records 1 --connections 12 --in-flight 1";

#[rustfmt::skip]
fn steady_state() -> Vec<Case> {
    let steady = |name, flags, trims| {
        variant(name, &[Stream { trims }, Prepare(flags), Load(flags)])
            .untouched()
            .watched(Watch::Packing)
            .lasting(180.0)
    };
    let unbatched = |name, load| {
        variant(name, &[Prepare(UNBATCHED), load]).shards(12).watched(Watch::Packing)
    };
    let on = |name, shards, flags| {
        variant(name, &[Prepare(flags), Load(flags)]).shards(shards).watched(Watch::Files)
    };
    let journal = |name, about, shards, flags| {
        case(name, about)
            .with(on("off", shards, flags).set("log.journal=off"))
            .with(on("on", shards, flags))
            .ratio("on", "off", RecordsPerS)
            .ratio("on", "off", P50Ms)
            .ratio("on", "off", P99Ms)
            .ratio("on", "off", DevicePerByte)
    };
    let full = "--library --key-count 20000 --connections 1 --in-flight 2560";
    let light = "--library --key-count 20000 --connections 1 --batch-records 1 --in-flight 256000 \
                 --rate 10000";
    vec![
        case("steady", "minutes of load with keys on a stream of 12 shards, with a reader")
            .with(steady("everyday", EVERYDAY, false))
            // Segments end every 30 s, and the first ones are trimmed after 150 s.
            .with(steady("retention", EVERYDAY, true).lasting(240.0))
            .with(steady("200k", followed!("--in-flight 2560 --rate 200000"), false)),
        case("packing-full", "single records on 12 shards: at full load, and at 0.48 of its rate")
            .with(unbatched("full", Load(UNBATCHED)))
            .with(unbatched("half", PartLoad(UNBATCHED, 0.48))),
        case("shard-count", "one producer with keys on 1 to 64 shards: full load, and 10,000/s")
            // With default segments, 64 shards would reserve 39 GB.
            .set("log.segment_bytes=16777216")
            .with(on("full-1", 1, full))
            .with(on("full-3", 3, full))
            .with(on("full-12", 12, full))
            .with(on("full-64", 64, full))
            .with(on("10k-1", 1, light))
            .with(on("10k-3", 3, light))
            .with(on("10k-12", 12, light))
            .with(on("10k-64", 64, light))
            .ratio("full-64", "full-3", RecordsPerS),
        journal("journal-12", "10,000 records/s with keys on 12 shards", 12, EVERYDAY),
        journal("journal-100", "10,000 records/s with keys on 100 shards", 100, EVERYDAY)
            .set(SEGMENTS_100),
        journal("journal-full-12", "full load with keys on 12 shards", 12, KEYED_FULL).set(FIFO),
        journal("journal-full-100", "full load with keys on 100 shards", 100, KEYED_FULL)
            .set(FIFO_100),
    ]
}

/// At full load Kafka is fastest with large batches. Its segments and retention match `FIFO`.
macro_rules! kafka_full {
    ($more:literal) => {
        concat!(
            "producer.batch.size=1000000 topic.segment.bytes=67108864 \
             topic.retention.bytes=268435456 ",
            $more
        )
    };
}

#[rustfmt::skip]
fn kafka() -> Vec<Case> {
    let beside = |name, about, millrace: Variant, load: KafkaLoad| {
        let pool = match load.partitions {
            ..=12 => "cluster.stream_shards=16",
            _ => "cluster.stream_shards=104",
        };
        let port = variant("port", &[Port(load)]).set(pool);
        let mut case = case(name, about)
            .with(millrace.watched(Watch::Files))
            .with(port)
            .with(variant("kafka", &[Kafka(load)]))
            .with(variant("flushed", &[Kafka(KafkaLoad { is_flushed: true, ..load })]));
        for over in ["kafka", "flushed"] {
            for figure in [RecordsPerS, P50Ms, P99Ms, KeptPerByte, DevicePerByte] {
                case = case.ratio("millrace", over, figure);
            }
            for figure in [RecordsPerS, P50Ms, P99Ms] {
                case = case.ratio("port", over, figure);
            }
        }
        case
    };
    let ours = |steps: &[Step]| variant("millrace", steps);
    let full = |name, about, flags, load: KafkaLoad| {
        beside(name, about, ours(&[Load(flags)]).shards(load.partitions).set(FIFO), load)
            .warm_up_until_trimmed()
    };
    let batches = KafkaLoad {
        partitions: 3,
        record_bytes: 100,
        key_count: 0,
        rate: None,
        is_flushed: false,
        settings: kafka_full!(""),
    };
    // Each batch reserves its whole size, and 12 partitions have up to 60 in flight. A producer
    // whose buffer is too small for those sends its batches nearly empty.
    let settings = kafka_full!("producer.buffer.memory=134217728");
    let keyed = KafkaLoad { partitions: 12, key_count: 20_000, settings, ..batches };
    // 100 partitions have up to 600.
    let settings = "producer.batch.size=131072 producer.buffer.memory=134217728";
    let wide = KafkaLoad { partitions: 100, settings, ..keyed };
    let at = |rate| KafkaLoad { rate: Some(rate), settings: "", ..keyed };
    let rare = followed!("--batch-records 1 --in-flight 256000 --rate 200");
    // The logs roll about once a minute.
    let everyday = [Stream { trims: false }, Prepare(EVERYDAY), Load(EVERYDAY)];
    vec![
        full("kafka-100b", "full batches of 100 B on 3 shards", BULK_100B, batches),
        full("kafka-1k", "full batches of 1 KiB on 3 shards", BULK_1K,
             KafkaLoad { record_bytes: 1024, ..batches }),
        full("kafka-keys", "full load of 100 B with keys on 12 shards",
             KEYED_FULL, keyed),
        beside("kafka-200", "200 records/s of 100 B with keys on 12 shards",
               ours(&[Prepare(rare), Load(rare)]).shards(12),
               // The default linger of 5 ms would only delay records that come 5 ms apart.
               KafkaLoad { settings: "producer.linger.ms=0", ..at(200) }),
        beside("kafka-10k", "10,000 records/s of 100 B with keys on 12 shards",
               ours(&everyday).untouched().lasting(180.0), at(10_000)),
        beside("kafka-keys-100", "full load of 100 B with keys on 100 shards",
               ours(&[Prepare(KEYED_FULL), Load(KEYED_FULL)]).shards(100), wide).set(FIFO_100),
        beside("kafka-10k-100", "10,000 records/s of 100 B with keys on 100 shards",
               ours(&[Prepare(EVERYDAY), Load(EVERYDAY)]).shards(100),
               KafkaLoad { partitions: 100, ..at(10_000) }).set(SEGMENTS_100),
    ]
}

#[cfg(test)]
#[path = "cases_tests.rs"]
mod tests;
