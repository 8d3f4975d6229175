//! The options of a run, drawn from its seed: how big, how fast, and which faults.
//!
//! A swarm: each seed leaves out some kinds of faults and turns others up, so that rare
//! combinations are reached without any one run drowning in all of them. Everything a run depends
//! on is in here; a directed scenario starts from `quiet` and changes what it needs. Read
//! `world.rs` next.

use crate::checks::excuses;
use crate::parts::disk_options::DiskOptions;
use crate::parts::network_parts::NetOptions;
use crate::parts::rng::{Chance, Rng};
use millrace::limits;
use millrace::shard::{LinkConfig, Retention};
use millrace::types::padded;

/// Kinds of fault that a run can inject at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A partition between two nodes, or between one node and all others.
    Cut,
    /// A partition between two nodes in one direction only.
    OneWayCut,
    /// A connection is dropped.
    Reset,
    /// Frames take much longer for a while.
    Delay,
    /// Bits of frames are inverted for a while.
    Flip,
    /// A process dies, its kernel lives.
    Kill,
    /// A machine loses power.
    PowerLoss,
    /// All machines lose power at one instant.
    PowerLossOfAll,
    /// A process is paused for a while.
    Pause,
    /// A node's clock jumps.
    ClockStep,
    /// A write fails.
    WriteError,
    /// A write is short.
    ShortWrite,
    /// There is no space for a write.
    NoSpace,
    /// A disk is slow for a while.
    SlowDisk,
    /// A disk takes operations and does not answer, for a while or for the rest of the faults.
    HungDisk,
    /// A node is stopped as planned and started again.
    Stop,
    /// A machine comes back with a blank disk.
    BlankDisk,
    /// An operator pauses a link for a while.
    PauseLink,
    /// A disk has no space for another file for a while.
    FullDisk,
    /// An operator asks the leader of an electing set to hand over to another member.
    Promote,
    /// A bit of a block at rest is inverted.
    FlippedAtRest,
    /// A page of a stored block is overwritten with data meant for another place.
    Misdirected,
    /// A page at rest cannot be read any more.
    Unreadable,
    /// A sector at rest is zeroed.
    ZeroedSector,
    /// Completed writes of blocks vanish.
    VanishedWrite,
    /// A sector at rest gets random bytes.
    NoisySector,
    /// A machine crashes, alone or with all others, and its disk gets any damage. Files may also
    /// be shortened or missing.
    DamageInCrash,
    /// The same with all machines, after one other node has fallen behind.
    DamageBehind,
    /// A disk of another set is in a machine for a while.
    ForeignDisk,
    /// A machine comes back without its checkpoint.
    LostCheckpoint,
    /// A client gives up on its connection, whose requests arrive much later.
    LateRequest,
    /// Recent requests that a client may repeat arrive once more.
    RepeatedRequest,
}

impl Fault {
    /// Kinds that half of the runs have.
    pub const ALL: [Fault; 23] = [
        Fault::Cut,
        Fault::OneWayCut,
        Fault::Reset,
        Fault::Delay,
        Fault::Flip,
        Fault::Kill,
        Fault::PowerLoss,
        Fault::PowerLossOfAll,
        Fault::Pause,
        Fault::ClockStep,
        Fault::WriteError,
        Fault::ShortWrite,
        Fault::NoSpace,
        Fault::SlowDisk,
        Fault::BlankDisk,
        Fault::PauseLink,
        Fault::FullDisk,
        Fault::Promote,
        Fault::FlippedAtRest,
        Fault::Misdirected,
        Fault::Unreadable,
        Fault::LateRequest,
        Fault::RepeatedRequest,
    ];

    /// Kinds that interrupt a set for a long time.
    pub const RARE: [Fault; 4] = [
        Fault::HungDisk,
        Fault::Stop,
        Fault::ForeignDisk,
        Fault::LostCheckpoint,
    ];

    /// More kinds that half of the runs have.
    pub const DAMAGE: [Fault; 5] = [
        Fault::ZeroedSector,
        Fault::VanishedWrite,
        Fault::DamageInCrash,
        Fault::DamageBehind,
        Fault::NoisySector,
    ];
}

/// What a run is like.
#[derive(Clone, Debug)]
pub struct Options {
    /// Members of the set.
    pub members: usize,
    /// How many of them found a set that is resized later.
    pub first_members: Option<usize>,
    /// Whether that has happened.
    pub may_move: bool,
    /// The copies of each shard in a set that begins resized.
    pub copies: Option<usize>,
    /// Logs on each machine.
    pub shards: usize,
    /// Whether the last of them is a log of the pool.
    pub has_pool: bool,
    /// No stream ever takes that log.
    pub leaves_pool_free: bool,
    /// Index of the placed leader.
    pub leader: usize,
    /// Whether the set holds elections. If so, `leader` is only the preferred leader.
    pub electing: bool,
    /// Whether the nodes send pulses, so that the log rests whenever it is idle.
    pub pulses: bool,
    /// How long each heartbeat holds up the next, as on a core with many busy logs. Needs pulses.
    pub heartbeats_apart_us: u64,
    /// Whether clients use cursors and conditions.
    pub cursors: bool,
    /// Whether cursors get marks.
    pub marks: bool,
    /// When the cluster is finalized and begins to pack its segments, if ever. Microseconds.
    pub packs_from_us: Option<u64>,
    /// Whether the logs get whole files only once they need them.
    pub prepares_late: bool,
    /// A log that writes less within a minute gets its space in steps.
    pub quiet_bytes: u64,
    /// Whether small blocks go by their core's journal.
    pub has_journal: bool,
    /// Each start of a machine draws one of these sizes. If empty, all have the size of `disk`.
    pub segment_sizes: Vec<u64>,
    /// An age limit ends no segment sooner than this, if it ends any. Microseconds.
    pub shortest_segment_us: u64,
    /// Whether limits are tiny, and each start draws its settings (`old.rs`).
    pub is_old: bool,
    /// Whether some starts do not pack.
    pub varies_packing: bool,
    /// The first epoch lies above this.
    pub skipped_epochs: u32,
    /// Seed for election timeouts.
    pub election_seed: u64,
    /// Whether the log is one of a mesh, and the leader its origin.
    pub mesh: bool,
    /// Virtual length of the fault phase, microseconds.
    pub fault_phase_us: u64,
    /// Mean time between two faults, microseconds.
    pub fault_every_us: u64,
    /// Faults that happen.
    pub faults: Vec<Fault>,
    /// The network without faults.
    pub network: NetOptions,
    /// The disks without faults.
    pub disk: DiskOptions,
    /// The links.
    pub link: LinkConfig,
    /// A block closes before it would grow past this.
    pub max_block_bytes: usize,
    /// Largest batch, header included.
    pub max_batch_bytes: usize,
    /// A block closes before it would hold more records.
    pub max_block_records: u32,
    /// Writes in flight at most.
    pub write_depth: usize,
    /// Longest time that an append waits for its block to close, microseconds.
    pub batch_timeout_us: u64,
    /// Size of a node's buffer pool in bytes; `None` for the engine's per-core size.
    pub pool: Option<usize>,
    /// What the logs keep.
    pub retention: Retention,
    /// Bytes of blocks without records above which leaders hold commits.
    pub bookkeeping_allowance: Option<u64>,
    /// Clients that append and read.
    pub clients: usize,
    /// How many clients number their batches and retry each until it is in the log.
    pub producers: usize,
    /// Bytes a second at which disks are scrubbed; 0 for no scrub.
    pub scrub_bytes_per_s: u64,
    /// Time between two scrubs of a log, microseconds.
    pub scrub_interval_us: u64,
    /// Maximum requests in flight per client.
    pub client_window: usize,
    /// Mean time between two requests of a client, microseconds.
    pub client_every_us: u64,
    /// Largest value of a usual record.
    pub value_bytes: usize,
    /// How often an append has the maximum size.
    pub large_append: Chance,
    /// How often a bit of an append is inverted on its way to the node.
    pub append_flip: Chance,
}

const QUIET_LINK: LinkConfig = LinkConfig {
    initial_credit: 4096,
    initial_credit_bytes: 256 << 10,
    catch_up_bytes_per_s: limits::CATCH_UP_BYTES_PER_S,
    rpc_timeout_us: 500_000,
    retry_backoff_us: 50_000,
    heartbeat_us: 30_000,
    first_election_us: 0,
    gather_us: 300_000,
    // A wait would let the writes finish that a directed run keeps in flight.
    crash_wait_us: 0,
    election_timeout_us: 300_000,
    handover_us: 400_000,
    handover_most_us: 1_600_000,
    disk_hangs_us: 500_000,
};

impl Options {
    /// A sound network, sound disks, no faults: the start of a directed scenario.
    pub fn quiet(members: usize) -> Options {
        Options {
            members,
            first_members: None,
            may_move: false,
            copies: None,
            shards: 1,
            has_pool: false,
            leaves_pool_free: false,
            leader: 0,
            electing: false,
            pulses: false,
            heartbeats_apart_us: 0,
            cursors: false,
            marks: false,
            packs_from_us: None,
            prepares_late: false,
            quiet_bytes: 0,
            has_journal: false,
            segment_sizes: Vec::new(),
            shortest_segment_us: millrace::wire::limits::SHORTEST_SEGMENT_S * 1_000_000,
            is_old: false,
            varies_packing: false,
            skipped_epochs: 0,
            election_seed: 0,
            mesh: false,
            fault_phase_us: 2_000_000,
            fault_every_us: 500_000,
            faults: Vec::new(),
            network: NetOptions {
                latency_us: (50, 200),
                bytes_per_us: 100,
                spike: Chance::NEVER,
                spike_us: 50_000,
                head_flip: Chance::NEVER,
                payload_flip: Chance::NEVER,
                socket_bytes: 128 << 10,
                dial_timeout_us: 300_000,
                lingers: false,
            },
            disk: DiskOptions::sound(256 << 10),
            link: QUIET_LINK,
            max_block_bytes: 16 << 10,
            max_batch_bytes: (16 << 10) - 128,
            max_block_records: 1000,
            write_depth: 4,
            batch_timeout_us: 5_000,
            pool: None,
            retention: Retention::default(),
            bookkeeping_allowance: None,
            clients: 3,
            producers: 2,
            scrub_bytes_per_s: 64 << 20,
            scrub_interval_us: 700_000,
            client_window: 4,
            client_every_us: 10_000,
            value_bytes: 300,
            large_append: Chance::percent(2),
            append_flip: Chance::NEVER,
        }
    }

    /// The options of a seed for a set of `members` nodes.
    pub fn of_members(members: usize, rng: &mut Rng) -> Options {
        let mut options = Options::quiet(members);
        options.leader = rng.index(members);
        options.electing = members >= 3 && rng.below(3) > 0;
        options.election_seed = rng.next_u64();
        options.fault_phase_us = rng.between(1_500_000, 4_000_000);
        options.fault_every_us = *rng.pick(&[100_000, 250_000, 500_000]);
        options.faults = Fault::ALL.into_iter().filter(|_| rng.flip()).collect();
        if rng.below(12) == 0 {
            options.faults.clear();
        }
        // Each rare kind is on in a sixth of the runs. A separate stream keeps the other draws
        // unchanged.
        let mut rare = Rng::new(options.election_seed);
        let is_drawn = |_: &Fault| rare.below(6) == 0;
        options
            .faults
            .extend(Fault::RARE.into_iter().filter(is_drawn));
        options.draw_sizes(rng);
        options.draw_speeds(rng);
        options.pulses = rare.flip();
        if options.pulses && rare.clone().below(8) < 3 {
            options.heartbeats_apart_us = 12 * options.link.heartbeat_us;
        }
        if options.pulses && rare.flip() {
            // The log is often idle when a fault strikes.
            options.client_every_us = 300_000;
        }
        let damage = Fault::DAMAGE.into_iter().filter(|_| rare.flip());
        options.faults.extend(damage);
        options.link.crash_wait_us = *rare.pick(&[1_000_000, 4_000_000]);
        options
    }

    pub fn may_lack_space(&self) -> bool {
        let faults = [Fault::FullDisk, Fault::NoSpace, Fault::ShortWrite];
        faults.iter().any(|it| self.faults.contains(it))
    }

    /// Half of the runs with cursors have no retention, so that every trim by a mark is judged.
    pub fn draw_cursors(&mut self, has_cursors: bool, rng: &mut Rng) {
        self.cursors = has_cursors;
        if has_cursors && rng.flip() {
            self.retention = Retention::default();
        }
        self.marks = has_cursors && (self.retention == Retention::default() || rng.flip());
    }

    /// A star runs many more nodes for much longer, so each gets less to do.
    pub fn fit_to_star(&mut self, rng: &mut Rng) {
        self.shards = (*rng.pick(&[1, 2, 2])).max(1 + usize::from(self.has_pool));
        self.clients = 2 * self.shards;
        self.client_every_us = self.client_every_us.max(20_000);
        self.value_bytes = self.value_bytes.min(200);
        if excuses::TABLE_FITS_A_BLOCK.forbids(self.cursors) {
            self.max_batch_bytes = self.max_batch_bytes.max((8 << 10) - 128);
        }
        self.scrub_interval_us = 5_000_000;
        self.link.heartbeat_us = 60_000;
        self.link.retry_backoff_us = 200_000;
        self.link.election_timeout_us = self.link.election_timeout_us.max(300_000);
        // A mirror must be able to catch up before the primary trims.
        self.link.initial_credit_bytes = self.link.initial_credit_bytes.max(32 << 10);
        let Retention {
            trim_bytes, age_us, ..
        } = &mut self.retention;
        *trim_bytes = trim_bytes.map(|it| it.max(512 << 10));
        *age_us = age_us.map(|it| it.max(3_000_000));
    }

    fn draw_sizes(&mut self, rng: &mut Rng) {
        self.max_block_bytes = *rng.pick(&[4 << 10, 8 << 10, 16 << 10, 64 << 10]);
        // An oversized batch gets a larger block of its own, which must fit too.
        let largest = padded(self.max_block_bytes * *rng.pick(&[1, 1, 2]));
        self.max_batch_bytes = largest - 128;
        self.disk.segment_bytes =
            (*rng.pick(&[48 << 10, 128 << 10, 512 << 10])).max(4096 + 2 * largest as u64);
        // Some logs retain only a few files, or only briefly, so lagging followers must reset.
        let segments = *rng.pick(&[0, 0, 1, 2, 4]);
        self.retention.trim_bytes = (segments > 0).then_some(segments * self.disk.segment_bytes);
        self.retention.age_us = (rng.below(4) == 0).then_some(*rng.pick(&[50_000, 500_000]));
        self.max_block_records = *rng.pick(&[6, 10, 1000]);
        let blocks = *rng.pick(&[1, 2, 4, 32]);
        self.link.initial_credit_bytes = (largest * blocks) as u64;
        self.link.initial_credit = *rng.pick(&[100, 1000, 100_000]);
        self.network.socket_bytes = *rng.pick(&[16 << 10, 128 << 10, 1 << 20]);
        self.write_depth = *rng.pick(&[1, 2, 8]);
        self.value_bytes = *rng.pick(&[16, 200, 2000]);
        self.large_append = Chance::percent(*rng.pick(&[0, 2, 10]));
        self.append_flip = Chance::percent(*rng.pick(&[0, 0, 2]));
    }

    fn draw_speeds(&mut self, rng: &mut Rng) {
        self.network.latency_us = *rng.pick(&[(20, 60), (50, 300), (500, 5_000)]);
        self.network.spike = Chance(*rng.pick(&[0, 1_000, 20_000]));
        self.network.spike_us = *rng.pick(&[5_000, 50_000, 400_000]);
        self.disk.latency_us = *rng.pick(&[(20, 80), (50, 500), (200, 5_000)]);
        self.disk.slow = Chance(*rng.pick(&[0, 5_000, 50_000]));
        self.disk.slow_us = *rng.pick(&[10_000, 100_000]);
        self.batch_timeout_us = *rng.pick(&[500, 5_000, 20_000]);
        self.producers = *rng.pick(&[0, 1, 2, 3]);
        self.client_window = *rng.pick(&[1, 4, 16]);
        self.client_every_us = *rng.pick(&[3_000, 10_000, 30_000]);
        // Reading an old block takes many small disk reads, so slow disks need a lower request
        // rate.
        let late_us = u64::from(self.disk.slow.0) * self.disk.slow_us / 1_000_000;
        if late_us + self.disk.latency_us.1 / 2 >= 2_500 {
            self.client_every_us = self.client_every_us.max(30_000);
        }
        self.link.heartbeat_us = *rng.pick(&[20_000, 50_000]);
        self.link.election_timeout_us = *rng.pick(&[150_000, 300_000, 1_000_000]);
        self.link.handover_us = *rng.pick(&[50_000, 400_000, 2_000_000]);
        self.link.handover_most_us = 2 * self.link.handover_us;
        self.link.catch_up_bytes_per_s = *rng.pick(&[0, 1 << 20, 128 << 20]);
    }

    pub fn is_in_pool(&self, shard: usize) -> bool {
        self.has_pool && shard + 1 == self.shards
    }

    /// Whether this kind of fault happens in the run.
    pub fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    /// Bytes of the buffer that any block fits into.
    pub fn largest_block(&self) -> usize {
        padded(self.max_block_bytes.max(self.max_batch_bytes + 128))
    }

    /// Size of a node's buffer pool in bytes. Defaults to that of a core.
    pub fn pool_bytes(&self) -> usize {
        self.pool.unwrap_or(limits::CORE_MEMORY_BYTES)
    }

    /// Upper bound on a node's buffer memory, derived from its settings and the world's machines.
    pub fn memory_bound(&self, machines: usize) -> usize {
        let largest = self.largest_block();
        // Recent and loaded blocks, and what is handed to each connection.
        let links = 2 * limits::RECENT_BYTES + machines * limits::LINK_QUEUE_BYTES;
        // Blocks in flight to the disk, the open one, one being made, the checkpoint.
        let writing = (self.write_depth + 3) * largest;
        // A follower's credit, plus one block.
        let granted = self.link.initial_credit_bytes as usize + largest;
        // Appends that clients have unanswered, and a read for each.
        let clients = 2 * self.clients * self.client_window * largest;
        links + writing + granted + clients
    }
}
