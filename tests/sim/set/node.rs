//! A simulated node: a disk that outlives its processes, and the process that runs now.
//!
//! The process is the shell around one `millrace::shard::ReplicatedLog`: its pool of buffers, the
//! names of its open files, the connections it knows, and the events queued while it is paused. All
//! of it is gone after a crash; the disk stays, in one of the states a crash may leave. Read
//! `world.rs` next.

use super::clock::{Ages, WallClock};
use super::harm::Harm;
use super::image::{Image, Written};
use super::known_disks;
use super::options::Options;
use super::rot::Rot;
use crate::checks::excuses;
use crate::checks::facts::BlockFacts;
use crate::checks::verdict::{Checked, Name, ensure};
use crate::parts::buffers::SimBuffers;
use crate::parts::disk::Disk;
use crate::parts::disk_crash::Outcome;
use crate::parts::rng::Rng;
use millrace::shard::{CoreTurns, Event, LogSettings, LogStatus, Pulses, ReplicatedLog};
use millrace::star::{self, NodeView, Peer};
use millrace::types::{BlockNo, ConnectionId, FileId, LogId, NodeId, OriginId, ShardId, Time};
use millrace::wal::op::{CHECKPOINT_FILE, DiskOp, FileName};
use millrace::wire::checkpoint::{Checkpoint, History};
use millrace::wire::membership::list::Membership;
use millrace::wire::membership::roster::Roster;
use millrace::wire::streams::LogKind;
use millrace::wire::summary::Summary;
use millrace::wire::topology::Version;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The log of every run.
pub const LOG: LogId = LogId {
    origin: OriginId(7),
    shard: ShardId(0),
};

/// The wall clock when virtual time is 0, microseconds.
const WALL_START_US: u64 = 1_700_000_000_000_000;

/// A resized cluster of so many nodes, without racks.
pub fn listed(nodes: usize, copies: usize) -> millrace::wire::membership::roster::ClusterNodes {
    millrace::wire::membership::roster::ClusterNodes::new(
        (0..nodes).map(|it| (node_id(it), "")),
        copies,
    )
}

/// The id of the machine at this place of its site.
pub fn node_id(index: usize) -> NodeId {
    NodeId(index as u32 + 1)
}

/// The place in its site of the machine with this id.
pub fn node_index(id: NodeId) -> usize {
    id.0 as usize - 1
}

/// Input that may have to wait until the process can take it.
#[derive(Debug)]
pub enum Arrival {
    /// An event, ready.
    Event(Event),
    /// A frame from a peer.
    Frame {
        /// On which connection.
        connection: ConnectionId,
        /// Its bytes.
        bytes: Vec<u8>,
    },
    /// A client's request.
    Request {
        /// Its connection.
        connection: ConnectionId,
        /// The number of the request.
        correlation: u64,
        /// What it wants.
        request: super::client::ClientRequest,
    },
}

/// One running process.
#[derive(Debug)]
pub struct Process {
    /// The system under test.
    pub shard: ReplicatedLog,
    /// Its memory.
    pub buffers: SimBuffers,
    /// Open files by id.
    pub files: BTreeMap<FileId, FileName>,
    /// What each disk operation in flight is, for its completion.
    pub operations: BTreeMap<u64, DiskOp>,
    /// Open peer connections that the shard knows about.
    pub connections: BTreeSet<ConnectionId>,
    /// Those of them that are control connections.
    pub controls: BTreeSet<ConnectionId>,
    /// The pulses that it has heard.
    pub pulses: Pulses,
    /// Arrived during a pause, in order.
    pub inbox: VecDeque<Arrival>,
    /// Arrived when no buffer was free, in order.
    pub starved: VecDeque<Arrival>,
    /// When its pause ends.
    pub paused_until_us: Option<u64>,
    /// It will pause after so many polls of its log, and for so long.
    pub pauses_after: Option<(u32, u64)>,
    /// Whether its recovery has ended.
    pub has_recovered: bool,
    /// Whether it said that it stopped cleanly.
    pub stopped: bool,
    /// Whether a new log is about to take the place of its closed one.
    pub reopens: bool,
    /// A virtual instant and the timer wake-ups at that instant. Detects a spinning timer.
    pub timer_spins: (u64, u32),
    /// Committed blocks already reported to the checkers.
    pub told_committed: u64,
    /// The last log line about blocks that it removed.
    pub cut_line: String,
    /// A branch that has those blocks.
    pub branch_held: Option<u32>,
    /// When the shard wants its next timer event.
    pub timeout: Option<Time>,
    /// Whether its last write of the checkpoint failed.
    pub has_failed_save: bool,
    /// The last view of its machine that it got.
    pub view: NodeView,
    /// Star dials under way, by target.
    pub dials: BTreeMap<usize, VecDeque<Peer>>,
}

/// What a loss of power did to the writes in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WritesCut {
    /// Writes that persisted no sector.
    pub lost: u64,
    /// Writes that persisted only some sectors.
    pub torn: u64,
    /// Writes that persisted at least in part, although an earlier write is incomplete.
    pub reordered: u64,
}

impl WritesCut {
    /// The next write in flight, in the order of submission.
    fn take_in(&mut self, outcome: &Outcome) {
        let (some, all) = match outcome {
            Outcome::Not => (false, false),
            Outcome::Whole => (true, true),
            Outcome::Sectors(which) => (which.contains(&true), !which.contains(&false)),
        };
        self.reordered += u64::from(some && self.lost + self.torn > 0);
        self.lost += u64::from(!some);
        self.torn += u64::from(some && !all);
    }
}

/// A node.
#[derive(Debug)]
pub struct Node {
    /// Its index in the world.
    pub index: usize,
    /// The turns for elections, which the shards of a machine share.
    pub turns: CoreTurns,
    /// Its site.
    pub site: usize,
    /// The shard that it replicates.
    pub shard: usize,
    /// The id of its machine in its site.
    pub id: NodeId,
    /// Its disk.
    pub disk: Disk,
    /// What the disk durably holds.
    pub image: Image,
    /// The disk's corrupt pages.
    pub rot: Rot,
    /// What the world has done to the disk.
    pub harm: Harm,
    /// Number and CRC of the blocks that it has in `salvaged/`.
    pub salvaged: BTreeSet<(u64, u32)>,
    /// The blocks from which members of its own set have sent their logs. It may restart its log
    /// there, and finish that as a mirror.
    pub offered_starts: BTreeSet<u64>,
    /// The epoch and the end of its last ack as a member, which was checked against its disk.
    pub last_ack: (u32, u64),
    /// When its disk last refused space, or wrote only a part.
    pub lacked_space_us: Option<u64>,
    /// Whether it has deleted its copy after a move. Its leader may not know yet.
    pub has_deleted: bool,
    /// The running process, if any.
    pub process: Option<Process>,
    /// Number of its process, or of the last one.
    pub run: u64,
    /// Its small, lasting skew, plus the leaps of its monotonic clock. Microseconds.
    pub clock_ahead_us: u64,
    /// Its wall clock.
    pub wall_clock: WallClock,
    /// The summary that it saved last. It even outlives the disk, because a stale one is harmless.
    summary: Summary,
    pub ages: Ages,
    /// Whether it got a blank disk and has not caught up yet.
    pub blank: bool,
    /// The contents of its replaced disk, kept until the leader learns of the loss. Until then, its
    /// earlier acks may count towards a majority.
    pub before_loss: Option<Image>,
    /// Whether its log is closed.
    pub is_closed: bool,
    /// Number of the kernel's boot.
    pub boot: u8,
    /// Whether the operator says that a blank disk here is a new member.
    pub new_member: bool,
    /// Total time that its processes were paused.
    pub paused_us: u64,
    /// Its view of the set's disks. Stored on its disk, like the logs.
    pub membership: Membership,
    /// Whether it runs with a disk that is not part of the set. The checkers then skip it.
    pub is_stranger: bool,
    /// Its last status with an open log. It outlives the process, but not the disk.
    pub status: Option<LogStatus>,
    /// The branch that it knew before the present event.
    pub branch: u32,
    /// The topology version that it knew when its disk was last idle.
    pub saved: Version,
    /// Whether its machine has yet to get the pool that this log is in.
    pub is_absent: bool,
    /// Whether `star.join` is set.
    pub joins: bool,
    /// Its disk completes no operation before this time.
    pub hangs_until_us: u64,
    /// Bytes of blocks that it was sent from other sites.
    pub remote_bytes: usize,
}

impl Node {
    /// A node with an empty disk that does not run, on one of the `machines` of `site`.
    pub fn new(
        index: usize,
        site: usize,
        machines: &std::ops::Range<usize>,
        options: &Options,
        rng: &mut Rng,
    ) -> Node {
        let place = index / options.shards - machines.start;
        let disk = Disk::new(options.disk.clone(), rng.next_u64());
        Node {
            index,
            turns: CoreTurns::default(),
            site,
            shard: index % options.shards,
            id: node_id(place),
            image: Image::scan(&disk, &Rot::default()),
            disk,
            rot: Rot::default(),
            harm: Harm::default(),
            salvaged: BTreeSet::new(),
            offered_starts: BTreeSet::new(),
            last_ack: (0, 0),
            lacked_space_us: None,
            has_deleted: false,
            process: None,
            run: 0,
            clock_ahead_us: rng.below(10_000_000),
            wall_clock: WallClock::default(),
            summary: Summary::default(),
            ages: Ages::default(),
            blank: false,
            before_loss: None,
            is_closed: false,
            boot: 1,
            new_member: false,
            paused_us: 0,
            membership: known_disks::founded(place, machines.len()),
            is_stranger: false,
            status: None,
            branch: 0,
            saved: Version(0),
            is_absent: false,
            joins: site > 0,
            hangs_until_us: 0,
            remote_bytes: 0,
        }
    }

    /// The node's clock.
    pub fn time(&self, now_us: u64) -> Time {
        Time(self.zero_us() + now_us)
    }

    /// What the node's clock shows at virtual time 0.
    fn zero_us(&self) -> u64 {
        (WALL_START_US + self.clock_ahead_us).strict_add_signed(self.wall_clock.at_start_us)
    }

    /// After an event: saves the summary if it is due, and checks what the node has trimmed.
    pub fn watch_retention(&mut self, now_us: u64, status: &LogStatus) -> Checked {
        let time = self.time(now_us);
        let process = self.process.as_mut().expect("it runs");
        if let Some(summary) = process.shard.poll_summary(time, process.stopped) {
            self.summary = summary;
        }
        self.ages.check(now_us + self.clock_ahead_us, status)
    }

    pub fn lose_summary(&mut self) {
        self.summary = Summary::default();
    }

    /// Virtual time when the node's clock shows `time`.
    pub fn virtual_us(&self, time: Time) -> u64 {
        time.0.saturating_sub(self.zero_us())
    }

    /// Whether its process is running and not paused.
    pub fn awake(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| process.paused_until_us.is_none())
    }

    /// Whether its disk has this exact block and all before it, or had them at the time of the ack.
    pub fn holds(&self, facts: &BlockFacts) -> bool {
        let before = self.before_loss.as_ref();
        self.image.holds(facts)
            || self.harm.has_held(facts)
            || before.is_some_and(|image| image.holds(facts))
    }

    /// Whether its checkpoint marks its history as complete.
    pub fn remembers(&self) -> bool {
        let newest = self.checkpoint();
        newest.is_some_and(|copy| copy.history == History::Whole)
    }

    /// Whether its disk is blank or corrupt, or has lost its history.
    pub fn has_lost_blocks(&self) -> bool {
        let roster = self.checkpoint().and_then(|it| it.roster);
        let votes = |it: Roster| it.halves().any(|half| half.has(self.id));
        self.blank || !self.remembers() && roster.is_none_or(votes) || self.harm.is_harmed()
    }

    /// The epoch that it has promised, and to whom, as its disk says.
    pub fn promise(&self) -> Option<(u32, Option<NodeId>)> {
        let newest = self.checkpoint();
        newest.map(|copy| (copy.promised.0, copy.vote))
    }

    /// The checkpoint proves that all blocks below this one existed, whatever recovery finds.
    pub fn known_end(&self) -> u64 {
        let newest = self.checkpoint();
        newest.map_or(0, |copy| copy.scan_from.max(copy.high_watermark).0)
    }

    /// Whether both copies of its checkpoint say the same.
    pub fn has_two_checkpoints(&self) -> bool {
        let [one, two] = super::image::checkpoints(&self.disk);
        one.is_some() && one.map(|copy| copy.sequence) == two.map(|copy| copy.sequence)
    }

    /// The newer copy of its checkpoint.
    pub fn checkpoint(&self) -> Option<Checkpoint> {
        super::image::newest_checkpoint(&self.disk)
    }

    /// Starts a process on what the disk holds.
    pub fn start(&mut self, now_us: u64, options: &Options, star: star::Config) {
        assert!(self.process.is_none(), "one process a node");
        self.run += 1;
        self.is_closed = false;
        self.image = Image::scan(&self.disk, &self.rot);
        self.note_recovery(now_us);
        let mut config = self.config(options);
        config.star = star;
        config.wal.packs = options.packs_from_us.is_some_and(|us| us <= now_us);
        let machine = (self.index / options.shards) as u64;
        let mut rng = Rng::new(config.seed.wrapping_add(machine));
        options.vary(&mut config, &mut rng);
        self.disk.set_segment_bytes(config.wal.segment_bytes);
        config.wal.journal = options.has_journal.then(|| self.disk.share_journal());
        self.wall_clock.at_start_us = self.wall_clock.error_us;
        self.ages.started(config.wal.retention);
        let own_us = now_us + self.clock_ahead_us;
        self.ages.growth.note(self.image.end(), own_us);
        let mut shard = ReplicatedLog::new(config, self.disk.files_at_start(), self.time(now_us));
        shard.set_summary(self.summary.clone());
        shard.audit_short_path();
        self.process = Some(Process {
            shard,
            buffers: SimBuffers::new(options.pool_bytes()),
            files: BTreeMap::new(),
            operations: BTreeMap::new(),
            connections: BTreeSet::new(),
            controls: BTreeSet::new(),
            pulses: Pulses::new(options.link.heartbeat_us),
            inbox: VecDeque::new(),
            starved: VecDeque::new(),
            paused_until_us: None,
            pauses_after: None,
            has_recovered: false,
            stopped: false,
            reopens: false,
            timer_spins: (0, 0),
            told_committed: 0,
            cut_line: String::new(),
            branch_held: None,
            timeout: None,
            has_failed_save: false,
            view: NodeView::default(),
            dials: BTreeMap::new(),
        });
    }

    /// Notes what a recovery that is under way can find on the disk.
    pub fn note_recovery(&mut self, now_us: u64) {
        let sound_end = if self.harm.is_harmed() {
            self.undamaged_end()
        } else {
            self.image.end()
        };
        self.harm.started(now_us, self.clock_ahead_us, sound_end);
    }

    fn undamaged_end(&self) -> u64 {
        let (sound, start) = (Image::scan(&self.disk, &Rot::default()), self.image.start());
        // A crash may have lost the write of a file's first block, and kept the next.
        if let Some((base, _)) = sound.place_of(start).filter(|(base, _)| *base < start) {
            return base;
        }
        if sound.start() > start {
            return start;
        }
        let is_unusable = |block: &u64| {
            let Some(((base, at), facts)) = sound.place_of(*block).zip(sound.chained(*block))
            else {
                return true;
            };
            let name = FileName::Segment(BlockNo(base));
            let [seen, durable] = [self.disk.content(name), self.disk.durable_content(name)]
                .map(|file| file.map(|it| it.read(at, facts.padded_len)));
            // A misdirected write may have left a copy of a block in another place. And a
            // truncation that failed may be visible, although it is not durable.
            self.image
                .place_of(*block)
                .is_some_and(|own| own != (base, at))
                || seen != durable
        };
        (start..sound.end())
            .find(is_unusable)
            .unwrap_or(sound.end())
    }

    fn config(&self, options: &Options) -> LogSettings {
        let members = (0..options.members).map(node_id).collect();
        let founders = options.first_members.unwrap_or(options.members);
        let leader = node_id((options.leader + self.shard) % founders);
        let shard = ShardId(self.shard as u16);
        let log = LogId { shard, ..LOG };
        let mut config = LogSettings::with_defaults(self.id, leader, log, members);
        (config.link, config.turns) = (options.link, self.turns.clone());
        config.electing = options.electing || options.may_move || options.first_members.is_some();
        if let Some(first) = options.first_members {
            // The first nodes keep their configuration. That of the others lists all nodes.
            let is_added = node_index(self.id) >= first;
            let members = &mut config.wal.members;
            members.retain(|it| is_added || node_index(*it) < first);
            config.leader = node_id(self.shard % first);
        }
        let copies = options.copies.unwrap_or(options.members);
        config.cluster_nodes = options.may_move.then(|| listed(options.members, copies));
        config.seed = options.election_seed.wrapping_add(self.run << 8);
        if options.is_in_pool(self.shard) {
            config.wal.kind = LogKind::Pool;
        }
        config.mesh = options.mesh;
        config.skipped_epochs = options.skipped_epochs;
        config.new_member = self.new_member;
        config.wal.segment_bytes = options.disk.segment_bytes;
        config.wal.max_block_bytes = options.max_block_bytes;
        config.wal.max_batch_bytes = options.max_batch_bytes;
        config.wal.max_block_records = options.max_block_records;
        config.wal.write_depth = options.write_depth;
        config.wal.batch_timeout_us = options.batch_timeout_us;
        config.wal.boot_id = [self.boot & 0x3F; 16];
        config.wal.prepares_late = options.prepares_late;
        config.wal.quiet_bytes = options.quiet_bytes;
        config.wal.retention = options.retention;
        config.wal.shortest_segment_us = options.shortest_segment_us;
        config.wal.bookkeeping_allowance = options.bookkeeping_allowance;
        config.wal.scrub_bytes_per_s = options.scrub_bytes_per_s;
        config.wal.scrub_interval_us = options.scrub_interval_us;
        config
    }

    /// Takes what a completed operation made durable into the node's image.
    pub fn disk_changed(&mut self, op: &DiskOp) -> Vec<Written> {
        let files = &mut self.process.as_mut().expect("it runs").files;
        match *op {
            DiskOp::Open { file, name, .. } => {
                files.insert(file, name);
            }
            DiskOp::Provide { file, .. } => {
                files.insert(file, FileName::Next);
            }
            DiskOp::Create { file, header, .. } => {
                files.insert(file, FileName::Segment(header.base_block));
            }
            DiskOp::Name { file, base, .. } => {
                let name = FileName::Segment(base);
                files.insert(file, name);
                if let Some((before, end)) = self.image.place_of(base.0).filter(|it| it.0 < base.0)
                {
                    self.rot.sealed(FileName::Segment(BlockNo(before)), end);
                }
                let pages = self
                    .rot
                    .sound(&self.disk, name)
                    .expect("its name is durable");
                // The writes were already checked. Leftovers of a crash may follow them.
                self.image.take_in(base.0, &pages, 0, pages.len());
            }
            DiskOp::Free { file, .. } => {
                if let Some(FileName::Segment(base)) = files.remove(&file) {
                    self.harm.note_held(&self.image);
                    self.rot.freed(&self.disk, FileName::Segment(base));
                    self.image.freed(base.0);
                }
            }
            DiskOp::Sync { .. } | DiskOp::SyncDirectory { .. } | DiskOp::Unpack { .. } => {
                self.rot.keep_within(&self.disk);
                self.image = Image::scan(&self.disk, &self.rot);
            }
            DiskOp::Write {
                file,
                position,
                len,
                ..
            } if file == CHECKPOINT_FILE => {
                self.rot
                    .written(&self.disk, FileName::Checkpoint, position, len);
                self.image.read_start(&self.disk);
                if self.checkpoint().is_some_and(|it| it.deleting) {
                    self.image = Image::default();
                }
            }
            DiskOp::Write {
                file,
                position,
                len,
                ..
            } => {
                let name = files[&file];
                self.rot.written(&self.disk, name, position, len);
                // The node gets new blocks only after its leader has learned of the deletion.
                self.has_deleted = false;
                let Some(pages) = self.rot.sound(&self.disk, name) else {
                    return Vec::new();
                };
                let end = position + len as u64;
                return match name {
                    FileName::Segment(base) => self.image.take_in(base.0, &pages, position, end),
                    // A file's blocks count only once the file is named.
                    _ => Image::default().take_in(0, &pages, position, end),
                };
            }
            _ => {}
        }
        Vec::new()
    }

    /// Checks that the copy which has replaced a file holds every block of it, undamaged.
    pub fn check_swap(&mut self, file: FileId) -> Checked {
        let name = self.process.as_ref().expect("it runs").files[&file];
        let FileName::Segment(base) = name else {
            panic!("only a segment is packed")
        };
        let (end, pages) = (
            self.image.end(),
            self.disk.durable_content(name).expect("it is named"),
        );
        self.rot.freed(&self.disk, name);
        self.image.take_in(base.0, pages, 0, pages.len());
        ensure(self.image.end() >= end, Name::AckedLost, || {
            format!(
                "node {} has packed {name:?} without block {}",
                self.index,
                self.image.end()
            )
        })
    }

    /// Crashes the process. Disk operations in flight get random outcomes. Returns the counts of
    /// lost, torn and reordered writes.
    pub fn crash(&mut self, power_lost: bool, rng: &mut Rng) -> WritesCut {
        self.process = None;
        self.harm.note_held(&self.image);
        let mut counts = WritesCut::default();
        if power_lost {
            let outcomes: Vec<Outcome> = self
                .disk
                .in_flight()
                .map(|op| Outcome::any(op, rng))
                .collect();
            for (op, outcome) in self.disk.in_flight().zip(&outcomes) {
                if matches!(op, DiskOp::Write { .. }) {
                    counts.take_in(outcome);
                }
            }
            self.disk = self.disk.crash_with(&outcomes, rng);
            self.boot = self.boot.wrapping_add(1);
            self.harm.has_rebooted = true;
        } else {
            self.disk = self.disk.kill(rng);
        }
        // The world has damaged one copy of the checkpoint, and torn the write of the other.
        let has_lost_both = self.rot.is_in(FileName::Checkpoint) && self.checkpoint().is_none();
        if excuses::MINORITY_OF_DISKS.covers(has_lost_both) {
            self.saved = Version(0);
        }
        self.rot.keep_within(&self.disk);
        self.image = Image::scan(&self.disk, &self.rot);
        counts
    }
}
