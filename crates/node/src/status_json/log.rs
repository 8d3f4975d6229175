//! One log in the status document: an element of `shards`.
//!
//! End positions are exclusive. Positions count blocks, unless their name ends in `offset`.

use super::{CauseCode, Durations, LinkState, LogStar, Mirror, MirrorState, Units};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A node's copy of one log.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Log {
    /// The log's origin.
    pub origin: u32,
    /// The log's shard.
    pub shard: u16,
    /// `catalog` or `pool`; none for a shard of `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// Whose shard a log of the pool is. Its offsets here then count as in that stream. None if the
    /// log is free, or other nodes hold it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamShard>,
    /// What is in force in this copy. None during recovery, and if other nodes hold the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<Tag>,
    /// The live workers of each group. Only the leader of a stream's shard 0 knows them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub workers: BTreeMap<String, u32>,
    /// The node's role.
    pub role: Role,
    /// The leader, as far as the node knows.
    pub leader: Option<u32>,
    /// The node's current epoch.
    pub epoch: u32,
    /// Whether the leader takes appends, as far as the node knows.
    pub open: bool,
    /// The first block that is kept.
    pub log_start: u64,
    /// The offset of its first record.
    pub log_start_offset: u64,
    /// The end of the committed blocks.
    pub high_watermark: u64,
    /// The end of the durable blocks.
    pub durable_end: u64,
    /// The end of all blocks.
    pub log_end: u64,
    /// The epoch of the last block.
    pub last_epoch: u32,
    /// The offset after the last durable record.
    pub durable_offset: u64,
    /// The offset after the last committed record.
    pub committed_offset: u64,
    /// Whether the disk has no space for the next segment file.
    pub disk_full: bool,
    /// Age of the oldest unfinished disk operation that appends or elections wait for.
    pub disk_waits_us: Option<u64>,
    /// Below this block, a follower's log is known to match its leader's.
    pub verified_end: u64,
    /// The link to the leader; `None` on the leader.
    pub following: Option<Following>,
    /// How far the node is behind the leader; `None` on the leader, and if it cannot know.
    pub behind: Option<Behind>,
    /// Time since the node last heard from the leader.
    pub leader_silence_us: Option<u64>,
    /// The log's part in a star, if it has one.
    pub star: Option<LogStar>,
    /// Why the log is closed, and the fix; empty while it is not.
    pub failed: String,
    /// What the node waits for before it can lead; empty if it is not waiting.
    pub waits_for: String,
    /// What the node may have acknowledged and no longer holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doubt: Option<Doubt>,
    /// Whether the node has all its votes and acknowledged blocks. If not, it may not vote or lead
    /// until it has caught up. `None` during recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub whole_history: Option<bool>,
    /// The limit on the catch-up rate.
    pub catch_up: CatchUp,
    /// Damage on the disk, and the state of the scrub.
    pub damage: Damage,
    /// The credit that the node has granted to the leader.
    pub granted: Granted,
    /// CPU time of the log's own code since the start.
    pub cpu_s: f64,
    /// From the arrival of an append to its answer; `None` before the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub append_times: Option<Durations>,
    /// The writes to the disk; `None` before the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_write_times: Option<Durations>,
    /// Counters since the start.
    pub counters: LogCounters,
    /// What its files hold, and may hold. `None` during recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<Size>,
    /// The log's cursors, sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cursors: Vec<Cursor>,
    /// Which nodes hold the log; none while this node does not know.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roster: Option<super::Roster>,
}

/// Blocks that a node lost in a crash. Its vote counts only for a log that has them, or when all
/// voters answer. The doubt ends when the node has caught up with a leader.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Doubt {
    /// The epoch of the last such block, at most.
    pub epoch: u32,
    /// The end of these blocks, at most.
    pub end: u64,
    /// The end of those that are known to be committed; 0 if none is.
    pub committed_end: u64,
    /// The doubt in words, as the rest of a sentence about the node.
    pub text: String,
    /// What to do if no leader is elected.
    pub fix: String,
}

/// The bytes of a log's files, without the unused part of the newest one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Size {
    /// Bytes that retention counts.
    pub record_bytes: u64,
    /// Bytes that blocks without records take.
    pub bookkeeping_bytes: u64,
    /// With `hard` retention, the `record_bytes` at which the node refuses appends as leader.
    pub refuse_bytes: Option<u64>,
    /// Sealed segments that wait to be packed.
    pub unpacked_segments: u64,
    /// Whether the log gets no whole files, because it is quiet or has no records.
    pub sparse: bool,
    /// The space that its segment files take, also their unused parts and the next file.
    pub disk_bytes: Option<u64>,
}

/// A named read position in a log.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Cursor {
    /// The name that its reader chose.
    pub name: String,
    /// The next record to read.
    pub offset: u64,
    /// Committed records from that offset on, including missed ones.
    pub lag: u64,
    /// Records from that offset on that retention has removed.
    pub missed: u64,
    /// When the offset last changed: microseconds since the Unix epoch, by the leader's clock.
    pub moved_us: u64,
    /// If the cursor is marked: the age at which segments before it are trimmed.
    pub trim_after_s: Option<u32>,
    /// Whether a group's worker has released it, and no other has taken it yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub released: bool,
}

/// A node's role for a log.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Role {
    /// Recovery is reading the log.
    Recovering,
    /// About to lead, but its epoch is not open yet.
    Opening,
    /// Leader with an open epoch.
    Leader,
    /// Replicates from the leader, or waits for one.
    Follower,
    /// Copies the primary of a star.
    Mirror,
    /// Closed by an error of its disk, or by damage.
    Failed,
    /// Other nodes hold the log.
    Idle,
    /// A name that a later version has added.
    #[serde(untagged)]
    Other(String),
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A follower's link to its leader.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Following {
    /// The leader, if one is known.
    pub leader: Option<u32>,
    /// The state of the link.
    pub status: LinkState,
    /// Why the link is in this state; empty if nothing is wrong.
    pub cause: String,
    /// The cause for programs. Read it with [`Self::code`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause_code: Option<CauseCode>,
}

impl Following {
    /// The cause for programs.
    pub fn code(&self) -> CauseCode {
        self.cause_code.unwrap_or(CauseCode::Other)
    }
}

/// The committed blocks that a node lacks.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Behind {
    /// How many blocks the node lacks.
    pub blocks: u64,
    /// How long ago the node learned of the oldest one.
    pub seconds: f64,
}

/// The limit on a node's catch-up rate for one log.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct CatchUp {
    /// The limit; 0 for none.
    pub bytes_per_s: u64,
    /// Whether the node is catching up at that rate now.
    pub active: bool,
    /// About how long that will still take, if the node can tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_us: Option<u64>,
}

/// Damage in the files of a log.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Damage {
    /// The ranges that are not repaired yet.
    pub faulty: Vec<DamagedRange>,
    /// What their repair waits for.
    pub waits_for: String,
    /// Whether the log is scrubbed: it is open, and has a copy on this node.
    pub scrubbed: bool,
    /// Whether it is damaged, and no other node of the cluster holds the log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub beyond_repair: bool,
    /// The pass in progress.
    pub running: Option<ScrubPass>,
    /// The last pass that ended since the start.
    pub last: Option<ScrubPass>,
    /// Size of the log's files, without the unused part of the newest segment.
    pub bytes: u64,
}

/// A range of damaged blocks.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct DamagedRange {
    /// The first damaged block.
    pub from: u64,
    /// The block after the last damaged one.
    pub end: u64,
    /// Time since the damage was found.
    pub since_us: u64,
}

/// One pass of the scrub.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct ScrubPass {
    /// Time since the pass ended, or since it began if it is still running.
    pub since_us: u64,
    /// How long the pass has taken so far.
    pub lasted_us: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Bytes that the whole pass is expected to read.
    pub total_bytes: u64,
    /// Damaged places found.
    pub found: u64,
}

/// A follower's account of the credit on its present connection.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Granted {
    /// What has arrived.
    pub used: Units,
    /// What was granted so far.
    pub limit: Units,
    /// What has arrived and is still in memory.
    pub held: Units,
}

fn is_absent(count: &(impl Copy + Into<Option<u64>>)) -> bool {
    (*count).into().is_none()
}

macro_rules! log_counters {
    ($($name:ident: $type:ty, $metric:expr, $help:literal;)*) => {
        /// The counters of a log, since the start of the process.
        #[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
        #[non_exhaustive]
        pub struct LogCounters {
            $(#[doc = $help] #[serde(skip_serializing_if = "is_absent")] pub $name: $type,)*
        }

        impl From<millrace_engine::shard::status::Counters> for LogCounters {
            fn from(counters: millrace_engine::shard::status::Counters) -> LogCounters {
                LogCounters { $($name: counters.$name.into(),)* }
            }
        }
    };
}

millrace_engine::with_log_counters!(log_counters);

/// The stream that a log's tag names, and the limits by which the log is trimmed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Tag {
    /// The stream's id. None if the log is free, or follows the node's configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream_id: Option<u64>,
    /// None is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_bytes: Option<u64>,
    /// None is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_age_s: Option<u64>,
}

/// One shard of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct StreamShard {
    /// The stream's name.
    pub name: String,
    /// The shard's number in it.
    pub shard: u16,
    /// The offset in the log's files that is the shard's offset 0.
    pub first_offset: u64,
}

impl Log {
    /// Whether this copy belongs to no stream: the log is the catalog, is free, or is elsewhere.
    pub fn is_light(&self) -> bool {
        self.kind.is_some() && self.stream.is_none()
    }

    /// The bytes of its files, without the unused part of the newest one. None if the node does not
    /// hold the log, or has not read it yet.
    pub fn stored_bytes(&self) -> Option<u64> {
        (!matches!(self.role, Role::Recovering | Role::Idle | Role::Failed))
            .then_some(self.damage.bytes)
    }

    /// Whether this copy has all that it ever acknowledged, and keeps up with its leader.
    pub fn is_in_sync(&self) -> bool {
        let link = self.following.as_ref();
        let replicates = link.is_some_and(|it| it.status == LinkState::Replicating);
        // Under load, a healthy follower always lacks the newest blocks.
        let is_close = |it: Behind| it.blocks == 0 || it.seconds < 1.0;
        let keeps_up = replicates && !self.catch_up.active && self.behind.is_some_and(is_close);
        self.role == Role::Leader || keeps_up && self.whole_history != Some(false)
    }

    /// Whether this is the log that holds the table of streams.
    pub fn is_catalog(&self) -> bool {
        self.kind.as_deref() == Some("catalog")
    }

    /// Whether this is the catalog, and it begins after its last table.
    pub fn lacks_table(&self) -> bool {
        self.is_catalog()
            && self.log_start_offset > 0
            && self.log_start_offset == self.durable_offset
    }

    /// Whether the log was added to the pool, and waits for the nodes that lack it.
    pub fn is_unfounded(&self) -> bool {
        let is_blank = self.epoch == 0 && self.log_end == 0 && !self.open && self.failed.is_empty();
        let has_topology = self.star.as_ref().is_some_and(|it| it.version.is_some());
        // Until its recovery ends, every log looks blank.
        self.kind.is_some()
            && self.role != Role::Recovering
            && is_blank
            && !has_topology
            && self.roster.as_ref().is_none_or(|it| it.epoch == 0)
    }

    /// Whether the log is unfounded, or free and in its first election.
    pub fn is_new(&self) -> bool {
        let is_blank = self.high_watermark == 0 && self.log_end <= 1 && self.failed.is_empty();
        let is_free = self.is_light() && !self.is_catalog() && self.role != Role::Recovering;
        self.is_unfounded() || is_free && is_blank
    }

    /// The name of its stream, if it [has one](Log::is_light).
    pub fn stream_name(&self) -> &str {
        self.stream
            .as_ref()
            .map_or(millrace_wire::streams::DEFAULT, |it| &it.name)
    }

    /// What users call it: `3` in the stream `default`, and `orders/3` in another.
    pub fn name(&self) -> String {
        match &self.stream {
            Some(it) => format!("{}/{}", it.name, it.shard),
            None if self.is_catalog() => "(list of streams)".to_owned(),
            None if !self.failed.is_empty() && self.kind.is_some() => {
                format!("(in folder {}-{})", self.origin, self.shard)
            }
            None if self.kind.is_some() && self.high_watermark > 0 => "(free)".to_owned(),
            None if self.kind.is_some() => "(of a stream)".to_owned(),
            None => self.shard.to_string(),
        }
    }

    /// What a sentence calls it: `log 1-3` in `default`, and `shard orders/3` in another stream.
    pub fn title(&self) -> String {
        match self.kind {
            Some(_) => format!("shard {}", self.name()),
            None => format!("log {}-{}", self.origin, self.shard),
        }
    }

    /// The log's origin and shard.
    pub fn id(&self) -> (u32, u16) {
        (self.origin, self.shard)
    }

    /// The mirror, if the node copies this log from the primary of a star.
    pub fn mirror(&self) -> Option<&Mirror> {
        self.star.as_ref()?.mirror.as_ref()
    }

    /// Whether the log has a mirror in this state.
    pub fn mirror_is(&self, state: MirrorState) -> bool {
        self.mirror().is_some_and(|mirror| mirror.state == state)
    }
}
