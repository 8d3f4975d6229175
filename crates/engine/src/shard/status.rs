//! The status of one log, shared by the wire protocol, the status page and the HTTP API.
//!
//! It holds numbers and enums; the code that displays them chooses the words. End positions are
//! exclusive and times are in microseconds. The leader measures lag, per link.

pub use crate::link::{CauseKind, LinkStatus};
pub use crate::replica::{Account, Following, LinkView, Obstacle, Refused};
use millrace_wire::block::BlockHeader;
use millrace_wire::cursors::Name;
use millrace_wire::streams::{DEFAULT_ID, Label, Tag};
use millrace_wire::types::{BlockNo, Buckets, Epoch, LogId, NodeId, Offset};
use std::collections::BTreeMap;

/// This node's role for a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Recovery is reading the log.
    Recovering,
    /// About to lead, but its epoch is not open yet.
    Opening,
    /// Leader with an open epoch.
    Leader,
    /// Replicates from the leader, or waits for one.
    Follower,
    /// Copies the primary of a star; never leads.
    Mirror,
    /// Other nodes hold the log.
    Idle,
    /// Closed: see `failed`.
    Failed,
}

/// One log on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogStatus {
    /// The log's id.
    pub log: LogId,
    /// This node's role.
    pub role: Role,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// This node's current epoch.
    pub epoch: Epoch,
    /// The epoch in which its leader takes appends, as far as this node knows.
    pub open_epoch: Option<Epoch>,
    /// First block kept.
    pub log_start: BlockNo,
    /// Offset of its first record.
    pub log_start_offset: Offset,
    /// Committed blocks.
    pub high_watermark: BlockNo,
    /// Durable blocks.
    pub durable_end: BlockNo,
    /// Blocks held.
    pub log_end: BlockNo,
    /// The epoch of the last block.
    pub last_epoch: Epoch,
    /// Offset after the last durable record.
    pub durable_offset: Offset,
    /// Offset after the last committed record.
    pub committed_offset: Offset,
    /// The end offset and the last epoch that this start's recovery found; `None` until it ends.
    pub recovered_end: Option<(Offset, Epoch)>,
    /// Whether its disk has no space for the next segment file.
    pub is_full: bool,
    /// Age of the oldest unfinished disk operation that appends or elections wait for.
    pub disk_waits_us: Option<u64>,
    /// Below this block, a follower's log is known to match its leader's.
    pub verified_end: BlockNo,
    /// The link to the leader; `None` on the leader.
    pub following: Option<Following>,
    /// Time from arrival to answer, over all acknowledged appends.
    pub append_latency: Buckets,
    /// What this node waits for before it can lead.
    pub waits_for: Option<crate::trouble::EpochWait>,
    /// What this node may have acknowledged and no longer holds.
    pub doubt: Option<crate::replica::DoubtView>,
    /// Why the log is closed and how to fix it; empty while it is not.
    pub failed: String,
    /// Counters since start.
    pub counters: Counters,
    /// Limit on this node's catch-up rate, in bytes per second; 0 for no limit.
    pub catch_up_bytes_per_s: u64,
    /// Whether this node is catching up at that rate now.
    pub catches_up: bool,
    /// How far back the log remembers producers; `None` if it has forgotten none.
    pub producer_memory_us: Option<u64>,
    /// About how long this follower's catch-up will still take.
    pub catch_up_left_us: Option<u64>,
    /// The length of the core's last stall, while stalls lengthen the timeouts.
    pub starved_us: Option<u64>,
    /// What is damaged on the disk, and what the scrub does.
    pub damage: DamageView,
    /// Credit that this node granted the leader, and how much of it is in use.
    pub granted: Account,
    /// What its files hold, and may hold.
    pub size: Size,
    /// The cursors, as of the last sealed block, with the changes that the leader holds.
    pub cursors: Vec<millrace_wire::cursors::Entry>,
    /// The newest tag in the sealed blocks. All offsets here count as the log does.
    pub tag: Option<Tag>,
    /// How many workers of each group this leader hears. All of them attend at a stream's shard 0.
    pub workers: BTreeMap<Name, u32>,
    /// This leader's links to its followers.
    pub links: Vec<LinkView>,
    /// Who holds the log; none while this node does not know.
    pub roster: Option<millrace_wire::membership::roster::Roster>,
    /// What this leader's move waits for.
    pub obstacle: Option<Obstacle>,
    /// The log's part in a star.
    pub star: crate::star::Status,
}

impl LogStatus {
    /// The log's place in a stream other than `default`.
    pub fn stream(&self) -> Option<Label> {
        self.tag?.label.filter(|it| it.id != DEFAULT_ID)
    }

    /// The first offset that the stream's clients can read, in the log or in its snapshot.
    pub fn first_offset(&self) -> Offset {
        let compacted = self.tag.as_ref().filter(|it| it.is_compacted());
        compacted.map_or(self.log_start_offset, |it| it.start.offset)
    }

    /// An offset as the clients of the log's stream count.
    pub fn shown(&self, offset: Offset) -> u64 {
        self.tag
            .map_or(offset, |it| it.start.shown_offset(offset))
            .0
    }

    /// Each group with all its workers. Empty unless this node leads a stream's shard 0.
    pub fn groups(&self) -> impl Iterator<Item = (Name, u32)> {
        let shard = self.stream().map_or(self.log.shard.0, |it| it.shard);
        let known = (shard == 0 && self.role == Role::Leader).then_some(&self.workers);
        known
            .into_iter()
            .flatten()
            .map(|(name, count)| (*name, *count))
    }
}

/// The bytes of a log's files, without the unused part of the newest one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Bytes that retention counts.
    pub record_bytes: u64,
    /// Bytes that blocks without records take.
    pub bookkeeping_bytes: u64,
    /// With `hard` retention, the `record_bytes` at which this node refuses appends as leader.
    pub refuse_bytes: Option<u64>,
    /// Whether a limit on its size or age is set.
    pub has_limit: bool,
    /// Sealed segments that wait to be packed.
    pub unpacked_segments: u64,
    /// Time since blocks last waited for their file because packing was behind.
    pub since_packing_wait_us: Option<u64>,
    /// Whether the log gets no whole files, because it is quiet or has no records.
    pub is_sparse: bool,
    /// The space that its segment files take, also their unused parts and the next file.
    pub disk_bytes: u64,
}

/// Damage in the files of a log. Times in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageView {
    /// Damaged ranges: first block, end, and time since the damage was found.
    pub ranges: Vec<(BlockNo, BlockNo, u64)>,
    /// The offsets that a recovery has given up in the last day, as the stream's clients count.
    pub lost: Vec<core::ops::Range<Offset>>,
    /// What their repair waits for, in a few words.
    pub waits_for: String,
    /// Whether the log is scrubbed: it is open, and has a copy here.
    pub is_scrubbed: bool,
    /// Whether it is damaged, and no other voter can supply the blocks.
    pub is_beyond_repair: bool,
    /// The pass under way.
    pub running: Option<ScrubView>,
    /// The last pass that ended since the start.
    pub last: Option<ScrubView>,
    /// Size of the log's files, without the unused part of the newest segment.
    pub bytes: u64,
}

/// A pass of the scrub. Times in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubView {
    /// Time since the pass ended, or since it began if it is still running.
    pub since_us: u64,
    /// How long it took so far.
    pub lasted_us: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Bytes that the whole pass is expected to read.
    pub total_bytes: u64,
    /// Whether it has taken longer than the interval between two passes.
    pub is_overdue: bool,
    /// Places found damaged.
    pub found: u64,
}

/// Calls the macro `$then` with the counters of a log. A row makes the field of [`Counters`], the
/// key in the status document, and the metric.
///
/// A row has the name, the type in the document, the metric's name if it has one, and the help. A
/// new counter is an `Option<u64>` in the document, because the last release lacks it.
#[macro_export]
macro_rules! with_log_counters {
    ($then:ident) => {
        $then! {
            appends: u64, Some("appends"), "Batches accepted from clients";
            retries: u64, None, "Retries of batches that were in the log already";
            blocks_sealed: u64, Some("blocks_sealed"), "Blocks sealed here as leader";
            blocks_admitted: u64, Some("blocks_admitted"), "Blocks admitted here as follower";
            crc_failures: u64, Some("crc_failures"), "Blocks or batches refused for a CRC";
            blocks_cut: u64, Some("blocks_cut"), "Blocks cut off, torn or truncated";
            resets: u64, None, "Times that the log was reset to the leader's log start";
            bytes_written: u64, Some("written_bytes"), "Bytes handed to the disk, padding included";
            padding_bytes: Option<u64>, Some("padding_bytes"), "Bytes of padding in new blocks";
            damage_found: u64, Some("damage_found"), "Damage found in the log's files";
            blocks_repaired: u64, Some("blocks_repaired"), "Damaged blocks repaired";
            rewritten: u64, Some("rewritten"), "Damaged headers and checkpoint copies rewritten";
            scrubs: u64, Some("scrubs"), "Passes of the scrub that ended";
            scrub_bytes: u64, Some("scrubbed_bytes"), "Bytes read by the scrub";
            segments_packed: Option<u64>, Some("segments_packed"), "Sealed segments packed";
        }
    };
}

macro_rules! counters {
    ($($name:ident: $type:ty, $metric:expr, $help:literal;)*) => {
        /// Counts since the process started.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counters {
            $(#[doc = $help] pub $name: u64,)*
        }
    };
}

with_log_counters!(counters);

impl Counters {
    pub(super) fn count_padding(&mut self, header: &BlockHeader) {
        self.padding_bytes += header.padded_len() as u64 - u64::from(header.used_len);
    }
}
