//! Every bound of the Kafka port, with its reason and what happens beyond it.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The largest Produce request, as in Kafka, if its part of the memory holds it. A larger request
/// of any kind ends its connection.
pub const PRODUCE_BYTES: usize = 100 << 20;
/// The largest other request.
pub const REQUEST_BYTES: usize = 1 << 20;
/// The largest request of a caller without rights. Such small requests have a reserve of memory.
pub const SMALL_BYTES: usize = 16 << 10;
/// The port takes one connection for each so many bytes of `kafka.memory_bytes`. Their buffers,
/// those of TLS and the two sizes below then add about half of it.
pub const BYTES_PER_SEAT: usize = 64 << 10;
/// A connection's own memory for a request other than Produce, and for an answer.
pub const OWN_REQUEST_BYTES: usize = 4 << 10;
/// Its own memory for decoding and answering. Bookings are worst cases, so about half is used.
pub const OWN_WORK_BYTES: usize = 8 << 10;
/// Work up to this size has a reserve of memory.
pub const LIGHT_BYTES: usize = 128 << 10;
/// Memory for a decoded number or string. The worst is a tagged field: its four take 430 bytes.
pub const FIELD_BYTES: usize = 112;
/// Memory for a topic, partition or group in an answer, with the message of a refusal.
pub const ITEM_BYTES: usize = 512;
/// Memory for a topic or partition of a Fetch that waits.
pub const FETCH_ITEM_BYTES: usize = 256;
/// Memory for all settings of a topic in an answer: 64 of 256 bytes.
pub const SETTINGS_BYTES: usize = 16 << 10;
/// The bytes of a client's id that the port keeps, for its log and for a group's members.
pub const CLIENT_ID_BYTES: usize = 800;
/// Topics, partitions or groups in one request: as many as a cluster can have shards. More end the
/// connection, because each one makes the answer longer.
pub const ITEMS: usize = 16_384;
/// Unanswered bytes of one connection. Beyond them, the port stops reading from it.
pub const CONNECTION_BYTES: usize = 16 << 20;
/// The same for unanswered Produce requests. Any other request is alone in its connection.
pub const CONNECTION_REQUESTS: u32 = 64;

/// What a batch may unpack to: no block is larger. More is `MESSAGE_TOO_LARGE`.
pub const UNPACKED_BYTES: usize = 16 << 20;
/// What a thread keeps of its buffer for unpacking.
pub const KEPT_UNPACKED_BYTES: usize = 2 << 20;
/// The records of a Fetch answer. Only its first batch may be larger.
pub const FETCH_BYTES: usize = 4 << 20;
/// Answers up to this size have a reserve of memory. While the rest is taken, a Fetch asks for half
/// as much, so that stalled consumers hold up no others.
pub const SHORT_ANSWER_BYTES: usize = 128 << 10;
/// What one read asks of a core: a whole block of the default size.
pub const READ_BYTES: usize = 1 << 20;
/// The reads of one Fetch that are under way at once.
pub const READS_AT_ONCE: usize = FETCH_BYTES / READ_BYTES;
/// The newest bytes of a shard that a thread keeps for its waiting consumers. Others read them.
pub const TAIL_BYTES: usize = 64 << 10;
/// The longest wait of a Fetch. It is then answered without records.
pub const FETCH_WAIT: Duration = Duration::from_secs(30);

/// A caller without rights must log in within this time, or is disconnected.
pub const LOGIN_TIME: Duration = Duration::from_secs(10);
/// A connection that moves no byte for this long is closed, as in Kafka.
pub const IDLE_TIME: Duration = Duration::from_secs(600);
/// The same for one whose request or answer holds memory that others wait for.
pub const STALL_TIME: Duration = Duration::from_secs(2);
/// A JoinGroup or SyncGroup keeps its booking this long. By then the coordinator counts it.
pub const HANDOVER_TIME: Duration = Duration::from_millis(100);
/// How long a thread begins large work before it looks for small requests again.
pub const TURN: Duration = Duration::from_millis(2);
/// A thread's connections to cores that keep their buffers between long answers. Each has 3 MiB.
pub const BUFFERED_LINES: usize = 2;
/// An unused connection to a core gives up its seat after this time.
pub const IDLE_LINE_TIME: Duration = Duration::from_secs(60);
/// How long Metadata waits for an election. Some clients fail records if it names no leader.
pub const ELECTION_WAIT: Duration = Duration::from_secs(3);

/// CreateTopics begins no further topic after this time. Most clients wait for 30 s, and would then
/// take their own topics for those of others.
pub const CREATION_TIME: Duration = Duration::from_secs(15);
/// How long DeleteRecords may take. Most clients wait for 30 s. Partitions that it has not reached
/// get `REQUEST_TIMED_OUT`.
pub const DELETION_TIME: Duration = Duration::from_secs(25);
/// What a search by time reads if its first match is deleted. It then names the next unread offset,
/// so a consumer gets earlier records too, and misses none.
pub const SEARCH_BYTES: usize = 16 << 20;

/// How long a producer's lowest failed sequence is remembered, milliseconds.
pub const FAILED_SEQUENCE_MS: u64 = 10_000;
/// How many are remembered. A further producer retries until one has expired.
pub const FAILED_SEQUENCES: usize = 65_536;

/// All groups may take this part of `kafka.memory_bytes`, and one group's members half of that.
/// From seven eighths on, long empty groups expire, and else new ones are refused.
pub const GROUPS_PART: usize = 4;
/// How long a group must have been empty for that, milliseconds: Kafka's seven days.
pub const GROUP_EXPIRY_MS: u64 = 7 * 86_400_000;
/// The offsets of a deleted stream go after this time. Until then, a repair may list it again.
pub const ORPHAN_MS: u64 = 86_400_000;
/// Changes are replaced by a copy of all entries once they outgrow both that copy and this, or a
/// quarter of a segment. So the log frees its old file before it has used up the new one.
pub const REWRITE_BYTES: usize = 4 << 20;
/// The text of a commit, as in Kafka. More is `OFFSET_METADATA_TOO_LARGE`.
pub const COMMIT_TEXT_BYTES: usize = 4096;
/// A group's name. More is `INVALID_GROUP_ID`, because each of its offsets repeats it.
pub const GROUP_NAME_BYTES: usize = 1024;
/// A member's session, milliseconds, as in Kafka. Others are `INVALID_SESSION_TIMEOUT`.
pub const SESSION_MS: RangeInclusive<u64> = 6_000..=1_800_000;
/// How long an empty group waits for further members, milliseconds, as in Kafka.
pub const FIRST_JOIN_MS: u64 = 3_000;
/// The groups' topics that `status` lists. Those with the oldest commits are left out.
pub const REPORTED_GROUPS: usize = 1_000;

/// Clients retry several times a second, so the node logs each cause at most once in this time.
pub const QUIET_TIME: Duration = Duration::from_secs(10);

/// Different causes of one kind that are logged within `QUIET_TIME`. Further ones are left out, so
/// that no client can fill the disk.
pub const LOGGED_CAUSES: usize = 8;
