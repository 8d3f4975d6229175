//! Domain numbers and small enums that every layer shares.
//!
//! Each number is a newtype so that two of them cannot be swapped in a call. Nothing here knows a
//! format, a clock or a device. Units: times are microseconds since the Unix epoch, sizes are
//! bytes, every `_end` is exclusive. Read `limits.rs` next.

mod buckets;
mod lent;
mod ring_map;
pub mod schedule;
mod whole;

pub use buckets::Buckets;
use core::fmt;
pub use lent::Lent;
pub use ring_map::RingMap;
pub use whole::whole;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $inner:ty) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number!(
    /// One process of a cluster.
    NodeId,
    u32
);
number!(
    /// Where a log's writes are first accepted. In a set (nodes that elect a leader for each log),
    /// this is the cluster's id. In a mesh (each node leads its own logs), it is the node's id.
    OriginId,
    u32
);
number!(
    /// Index of a shard, `0..shards`, fixed for the life of a cluster.
    ShardId,
    u16
);
number!(
    /// A leader's term in one log, as in Raft. 0 means "none yet"; epochs count from 1.
    Epoch,
    u32
);
number!(
    /// Number of a block in its log, counted from 0 without gaps.
    BlockNo,
    u64
);
number!(
    /// Number of a record in its log, counted from 0 without gaps.
    Offset,
    u64
);
number!(
    /// Append time at the leader in microseconds, strictly increasing in a log.
    Tick,
    u64
);
number!(
    /// Wall clock at start plus elapsed monotonic time, microseconds since the Unix epoch.
    Time,
    u64
);
number!(
    /// Names one disk operation of one log; never reused within a process.
    Ticket,
    u64
);
number!(
    /// Names one aligned buffer in the I/O layer's pool.
    BufferId,
    u32
);
number!(
    /// Names one connection of a core; never reused within a process.
    ConnectionId,
    u64
);
number!(
    /// Names one open file of one log; chosen by the WAL, never reused within a process.
    FileId,
    u64
);

impl BlockNo {
    /// The block after this one.
    pub fn next(self) -> BlockNo {
        BlockNo(self.0 + 1)
    }

    /// The block before this one, if there is one.
    pub fn previous(self) -> Option<BlockNo> {
        self.0.checked_sub(1).map(BlockNo)
    }
}

impl Time {
    /// This time plus `us` microseconds.
    pub fn plus_us(self, us: u64) -> Time {
        Time(self.0.saturating_add(us))
    }

    /// The earliest of these times. Logs ask after every event, and this compiles to far fewer
    /// instructions than a chain of iterators.
    #[inline(always)]
    pub fn earliest(times: &[Option<Time>]) -> Option<Time> {
        let mut earliest = None;
        for time in times {
            if let Some(time) = *time {
                earliest = Some(earliest.map_or(time, |it: Time| it.min(time)));
            }
        }
        earliest
    }

    /// The first later time that is a multiple of `period_us`. Timers that repeat on such times
    /// fire together, so an idle core wakes once for all its logs.
    pub fn next_period(self, period_us: u64) -> Time {
        self.plus_us(period_us - self.0 % period_us)
    }

    /// Microseconds from `earlier` to `self`; 0 if `earlier` is the later time.
    pub fn since_us(self, earlier: Time) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Identity of a log: the ordered records of one origin in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// Who first accepts the log's writes.
    pub origin: OriginId,
    /// The shard that holds it.
    pub shard: ShardId,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.origin, self.shard)
    }
}

/// When an append is acknowledged. Every append request names its own level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// Accepted in order into the open block of this node's log; not durable.
    Local,
    /// Durable on the leader.
    Leader,
    /// Durable on a majority of the replicas, including the leader.
    Quorum,
}

impl Level {
    /// Every level, weakest first.
    pub const ALL: [Level; 3] = [Level::Local, Level::Leader, Level::Quorum];

    /// The level's number on the wire.
    pub fn number(self) -> u8 {
        match self {
            Level::Local => 1,
            Level::Leader => 2,
            Level::Quorum => 3,
        }
    }

    /// The level with this wire number; `None` for an unknown number.
    pub fn from_number(number: u8) -> Option<Level> {
        Level::ALL
            .into_iter()
            .find(|level| level.number() == number)
    }

    /// The level's name in flags, configuration and output.
    pub fn name(self) -> &'static str {
        match self {
            Level::Local => "local",
            Level::Leader => "leader",
            Level::Quorum => "quorum",
        }
    }

    /// The level with this name, in upper or lower case.
    pub fn from_name(name: &str) -> Option<Level> {
        let mut all = Level::ALL.into_iter();
        all.find(|level| level.name().eq_ignore_ascii_case(name))
    }
}

/// Which records a read may return.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReadLevel {
    /// Records below the high watermark. They survive every failure that the cluster tolerates.
    Committed,
    /// All that this node holds durably or in its open block.
    Local,
}

impl ReadLevel {
    /// The level's number on the wire.
    pub fn number(self) -> u8 {
        match self {
            ReadLevel::Committed => 1,
            ReadLevel::Local => 2,
        }
    }

    /// The read level with this number on the wire.
    pub fn from_number(number: u8) -> Option<ReadLevel> {
        match number {
            1 => Some(ReadLevel::Committed),
            2 => Some(ReadLevel::Local),
            _ => None,
        }
    }
}

/// Rounds `bytes` up to a whole number of `DISK_ALIGNMENT` (4096-byte) units.
pub fn padded(bytes: usize) -> usize {
    bytes.div_ceil(crate::limits::DISK_ALIGNMENT) * crate::limits::DISK_ALIGNMENT
}

/// Whether `text` can name a rack. It is printed in tables and pages.
pub fn is_rack(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    text.len() <= crate::limits::RACK_NAME_BYTES && text.bytes().all(is_plain)
}
