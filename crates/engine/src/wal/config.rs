//! The settings of a WAL: which log it stores, and its limits.

use super::retention::Retention;
use super::scrub::budget::ScrubBudget;
use super::write::hints::HintBudget;
use crate::journal::Switch;
use millrace_wire::checkpoint::Checkpoint;
use millrace_wire::limits;
use millrace_wire::streams::LogKind;
use millrace_wire::types::{LogId, NodeId, padded};

/// Settings of one log's WAL.
#[derive(Clone, Debug)]
pub struct Config {
    /// The log that is stored. Recovery refuses files of any other log.
    pub log: LogId,
    /// What the log is for.
    pub kind: LogKind,
    /// The replicas' node ids, ascending. Written into the checkpoint when the log is created.
    /// Empty if only the log's roster names them.
    pub members: Vec<NodeId>,
    /// This node; 0 for a tool that only inspects the files, and keeps `repairs` as it is.
    pub node: NodeId,
    /// Bytes of a segment file, a multiple of 4096, header block included.
    pub segment_bytes: u64,
    /// A block is sealed before it would exceed this size, unless a single batch needs more.
    pub max_block_bytes: usize,
    /// Largest batch, header included.
    pub max_batch_bytes: usize,
    /// A block is sealed before it would exceed this count, unless a single batch has more records.
    pub max_block_records: u32,
    /// Writes in flight at most.
    pub write_depth: usize,
    /// How long the open block waits for more appends while earlier blocks are being written, µs.
    pub batch_timeout_us: u64,
    /// How long the checkpoint's hints may lag behind a log that is not busy, µs.
    pub hint_interval_us: u64,
    /// The saves of hints that this log shares with the other logs of its core.
    pub hint_budget: HintBudget,
    /// The journal of the log's core, if it has one.
    pub journal: Option<Switch>,
    /// How many of its newest blocks the log keeps metadata for, unless more are uncommitted.
    pub held_blocks: usize,
    /// Most bytes of recent blocks while the log has readers, and of blocks loaded for readers.
    pub reader_cache_bytes: usize,
    /// Most bytes of buffers for answers to readers, from the disk read until they are sent.
    pub answer_bytes: usize,
    /// What the log keeps.
    pub retention: Retention,
    /// Bytes of blocks without records above which cursor changes are written less often.
    pub bookkeeping_allowance: Option<u64>,
    /// Boot id of the running kernel.
    pub boot_id: [u8; 16],
    /// Whether a completed write survives a power loss (`sync = dsync`, or a protected cache). If
    /// not, recovery assumes that votes and blocks were lost after an unclean stop and a reboot.
    pub writes_survive: bool,
    /// Whether trimmed files may come back without being zeroed, if `writes_survive`.
    pub reuses_files: bool,
    /// Whether sealed segments of small blocks are packed.
    pub packs: bool,
    /// An age limit ends no segment sooner than this, µs.
    pub shortest_segment_us: u64,
    /// Whether the log gets whole files only once it needs them (`write/prepare.rs`).
    pub prepares_late: bool,
    /// Such a log needs them once it writes so much within a minute (`write/load.rs`).
    pub quiet_bytes: u64,
    /// Whether other nodes hold the log too, so that damage can be repaired from them. Otherwise
    /// recovery refuses a damaged log, and a read that finds damage closes the log.
    pub repairs: bool,
    /// Whether the log belongs to a mesh. Its leader needs no votes, so recovery keeps no doubt.
    pub is_mesh: bool,
    /// Read rate of the scrub, bytes per second. 0: scrub only on request, and then at full speed.
    pub scrub_bytes_per_s: u64,
    /// Shares that rate with the node's other logs. `None`: this log has the whole rate.
    pub scrub_budget: Option<ScrubBudget>,
    /// Time between the beginnings of two passes of the scrub, µs.
    pub scrub_interval_us: u64,
}

impl Config {
    /// Bytes of the largest block, padded.
    pub fn block_bytes(&self) -> usize {
        let batch = limits::BLOCK_HEADER + self.max_batch_bytes;
        padded(self.max_block_bytes.max(batch))
    }

    /// Bytes a second that the scrub may read now; 0 for no limit.
    pub(crate) fn scrub_rate(&self) -> u64 {
        let needed = self
            .scrub_budget
            .as_ref()
            .map_or(0, ScrubBudget::needed_rate);
        self.scrub_bytes_per_s.max(needed)
    }

    /// Lets the roster decide whether damage can be repaired.
    pub fn follow(&mut self, checkpoint: &Checkpoint) {
        if self.node.0 > 0 && (self.members.is_empty() || checkpoint.roster.is_some()) {
            self.repairs = checkpoint.has_other_voter(self.node);
        }
    }

    /// Whether a missing or short file is repaired as other damage is.
    pub(crate) fn replaces_files(&self) -> bool {
        self.repairs && !crate::faults::active(crate::faults::Fault::CloseAtMissingFile)
    }

    /// A config with every bound at its default.
    pub fn with_defaults(log: LogId, members: Vec<NodeId>) -> Config {
        Config {
            log,
            kind: LogKind::Default,
            members,
            node: NodeId(0),
            segment_bytes: limits::SEGMENT_BYTES,
            max_block_bytes: limits::MAX_BLOCK_BYTES,
            max_batch_bytes: limits::MAX_BATCH_BYTES,
            max_block_records: limits::MAX_BLOCK_RECORDS,
            write_depth: limits::WRITE_DEPTH,
            batch_timeout_us: limits::BATCH_TIMEOUT_MS * 1000,
            hint_interval_us: limits::CHECKPOINT_INTERVAL_MS * 1000,
            hint_budget: HintBudget::default(),
            journal: None,
            held_blocks: limits::HELD_BLOCKS,
            reader_cache_bytes: limits::RECENT_BYTES,
            answer_bytes: limits::READ_ANSWER_BYTES,
            retention: Retention::default(),
            bookkeeping_allowance: None,
            boot_id: [0; 16],
            writes_survive: true,
            reuses_files: true,
            packs: false,
            shortest_segment_us: limits::SHORTEST_SEGMENT_S * 1_000_000,
            prepares_late: false,
            quiet_bytes: 0,
            repairs: false,
            is_mesh: false,
            scrub_bytes_per_s: limits::SCRUB_BYTES_PER_S,
            scrub_budget: None,
            scrub_interval_us: limits::SCRUB_INTERVAL_S * 1_000_000,
        }
    }
}
