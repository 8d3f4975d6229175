//! Every bound of the engine, each with the reason for its size.
//!
//! A format constant changes only with that format's version. A default can be overridden in the
//! configuration. `runtime/logs/memory.rs` divides a node's memory. Read `buffers.rs` next.

/// Unit of direct I/O: every position, length and buffer address is a multiple of it. A constant of
/// the format; 4096 is a multiple of every logical sector size in use.
pub const DISK_ALIGNMENT: usize = 4096;

/// Bytes that a device writes atomically. A torn write loses whole sectors.
pub const SECTOR: usize = 512;

/// Bytes of a block's header.
pub const BLOCK_HEADER: usize = 128;
/// Bytes of a batch's header.
pub const BATCH_HEADER: usize = 128;
/// Bytes of a segment file's header block.
pub const SEGMENT_HEADER: usize = DISK_ALIGNMENT;
/// Bytes of one checkpoint copy.
pub const CHECKPOINT_COPY: usize = DISK_ALIGNMENT;

/// Default for `max_block_bytes`: one durable write of a busy log. At a device latency of about
/// 1 ms, 1 MiB blocks reach well over 500 MB/s. Eight blocks in flight need only 8 MiB.
pub const MAX_BLOCK_BYTES: usize = 1 << 20;

/// Default for `max_batch_bytes` (header + stored body). The batch and a block header must fit
/// together into one padded buffer of `MAX_BLOCK_BYTES`.
pub const MAX_BATCH_BYTES: usize = MAX_BLOCK_BYTES - BLOCK_HEADER;

/// Default for `max_block_records`.
pub const MAX_BLOCK_RECORDS: u32 = 262_144;

/// Blocks of one log in flight to the disk.
pub const WRITE_DEPTH: usize = 8;

/// How far past `durable_end` a write may lie, in bytes. A hole within this distance of the log's
/// end counts as a torn write, not as corruption. This is a format constant: recovery of old files
/// depends on it.
pub const WRITE_WINDOW: u64 = 16 << 20;

/// Highest block number, offset (exclusive ends too) and tick (append time in microseconds)
/// accepted in untrusted input. The sum of a few such values cannot overflow. At a billion per
/// second the range lasts 146 years. A constant of the format.
pub const POSITION_MAX: u64 = 1 << 62;

/// Highest epoch accepted in untrusted input, so a leader can always pick a higher one. A constant
/// of the format.
/// A log that has used this epoch elects no further leader, and logs `CannotLead`.
pub const EPOCH_MAX: u32 = 1 << 31;

/// Default for `segment_bytes`.
pub const SEGMENT_BYTES: u64 = 64 << 20;

/// The most that `segment_bytes` may be.
pub const SEGMENT_BYTES_MOST: u64 = 16 << 30;

/// With an age limit, a segment ends after this part of the limit, even if it is not full.
pub const SEGMENTS_PER_AGE: u64 = 4;

/// It lasts at least this long, because each segment costs the preparation of a whole file.
pub const SHORTEST_SEGMENT_S: u64 = 10;

/// Default for `scrub_bytes_per_s`: a tenth of a slow disk's sequential read rate. A node with
/// more data than that reads in half an interval scrubs faster (`ScrubBudget::fit`).
pub const SCRUB_BYTES_PER_S: u64 = 8 << 20;

/// How long a damaged block must stop a leader before `recover` gives it up. The leader asks every
/// other copy several times meanwhile.
pub const REPAIR_WAIT_S: u64 = 5;

/// Pause before a repair is retried when no node could supply the blocks.
pub const REPAIR_RETRY_MS: u64 = 2_000;

/// Default for `scrub_interval_s`. A daily scrub finds damage while the other replicas are probably
/// still intact.
pub const SCRUB_INTERVAL_S: u64 = 86_400;

/// The first scrub begins at most this long after a start. Otherwise a node that restarts daily
/// would never scrub.
pub const FIRST_SCRUB_S: u64 = 3_600;

/// Bytes at the end of a segment that stay free until the next file exists (at most an eighth of a
/// segment). On a full disk they hold sixteen control blocks, such as those that open an epoch.
pub const CONTROL_ROOM: u64 = 16 * DISK_ALIGNMENT as u64;

/// A log is busy once it writes this part of a segment within [`BUSY_WITHIN_S`]: by default 4 MiB,
/// or 17 lone appends a second. It then gets whole files.
pub const BUSY_PART: u64 = 16;
/// See [`BUSY_PART`].
pub const BUSY_WITHIN_S: u64 = 60;

/// The space that a quiet log keeps ahead: a quarter of what its segment holds, within this range.
/// It has up to three times as much.
pub const QUIET_ROOM: core::ops::RangeInclusive<u64> = (2 * CONTROL_ROOM)..=(1 << 20);

/// The space that is planned for a quiet log beside its records.
pub const QUIET_LOG_BYTES: u64 = 1 << 20;

/// Bytes of the file system left free for new checkpoints, directory entries and the operator.
pub const SPACE_RESERVE: u64 = 4 << 20;

/// The largest stream without a limit leaves one part in so many of a node's space to the other
/// streams. Beyond that its appends get `NoSpace`.
pub const HEADROOM_PART: u64 = 20;
/// The least headroom, in segments: a shard's first record alone takes three files.
pub const HEADROOM_SEGMENTS: u64 = 16;
/// The most headroom, as a part of the node's space, so that a small disk stays useful.
pub const HEADROOM_PART_MAX: u64 = 4;

/// Default for `batch_timeout_ms`: how long the oldest append of the open block may wait while
/// earlier blocks are in flight.
pub const BATCH_TIMEOUT_MS: u64 = 10;

/// Bytes of a frame's header.
pub const FRAME_HEADER: usize = 32;

/// Largest typed body of a frame; it is read before its CRC is known, so it is small.
pub const FRAME_BODY: usize = 16_384;

/// Largest payload of any frame: a run of blocks of one padded buffer, or one batch.
pub const FRAME_PAYLOAD: usize = WRITE_WINDOW as usize;

/// Default credit (flow-control window) of a link, in records. It covers the record rate times the
/// round-trip time, and is enough for a 1 MiB block of 4-byte records.
pub const INITIAL_CREDIT: u64 = 262_144;

/// Default credit of a link in bytes: 32 blocks of 1 MiB. A block counts with its size in memory.
pub const INITIAL_CREDIT_BYTES: u64 = 32 << 20;

/// Bytes of buffers that a link may queue for its socket; the last buffer may exceed it. Further
/// blocks are read from the log when the socket has room, so a slow peer costs no more than this.
pub const LINK_QUEUE_BYTES: usize = 8 << 20;

/// Bytes of buffers that may wait for a peer's socket: a link's queue plus two maximal answers to
/// fetches. Beyond that the peer is not reading, and its connection is closed.
pub const PEER_QUEUE_BYTES: usize = LINK_QUEUE_BYTES + 2 * MAX_BUFFER_BYTES;

/// Bytes of recent blocks that a log caches for its links. Each buffer counts at its full size.
pub const RECENT_BYTES: usize = 8 << 20;

/// The same while the log has readers, and also the bytes that it keeps of blocks loaded for them.
/// At full load a reader may pause for a fifth of a second before it needs the disk.
pub const READER_CACHE_BYTES: usize = 64 << 20;

/// A log that has not used its disk for this long gives its cached blocks back.
pub const CACHE_IDLE_MS: u64 = 3_000;

/// Default for each core's part of `node.memory_bytes`, unless the machine has little memory.
pub const CORE_MEMORY_BYTES: usize = 512 << 20;

/// Least memory of a core: two buffers of the largest size.
pub const CORE_MEMORY_LEAST: usize = 2 * MAX_BUFFER_BYTES;

/// Least memory of a core in its largest blocks: one for each use that has a share of it.
pub const CORE_MEMORY_BLOCKS: usize = 8;

/// Bytes of one core's buffers for recovery and the scrub: sixteen reads keep a device busy.
pub const CORE_BACKGROUND_BYTES: usize = 16 << 20;

/// Fewest blocks that a log keeps metadata for when many logs share a core.
pub const HELD_BLOCKS_LEAST: usize = 512;

/// How many of its newest blocks a log keeps metadata for in memory (epoch, CRC, position). A
/// duplicate of an older block is recognized by its position alone. 65,536 x 48 bytes = 3 MiB.
pub const HELD_BLOCKS: usize = 65_536;

/// Batches a client may have unanswered on one connection.
pub const CLIENT_IN_FLIGHT: usize = 64;

/// Batches of each producer that a log remembers to detect retries. It is also the producer's
/// window, counted from its oldest unanswered batch.
pub const PRODUCER_BATCHES: usize = 5;

/// Producers that a log remembers. Their state, 1,024 x 184 bytes, must fit into one block, so the
/// limit is lower if blocks are too small for that. At the limit, the producer whose last append is
/// oldest is evicted. A batch that it then retries ends with an unknown outcome.
pub const PRODUCERS: usize = 1024;

/// `status` warns if a log forgets a producer sooner than this. A failover and the retry after it
/// take a few seconds.
pub const PRODUCER_MEMORY_MS: u64 = 10_000;

/// A log notes when its blocks arrived, in so many steps of `ARRIVAL_STEP_MS`: twice a producer's
/// default timeout. Older blocks count as if they had come with the oldest step.
pub const ARRIVALS: usize = 256;
/// See `ARRIVALS`.
pub const ARRIVAL_STEP_MS: u64 = 250;

/// Bytes of unanswered appends on one connection. At this limit the node stops reading from it.
pub const CONNECTION_APPEND_BYTES: usize = 16 << 20;

/// Memory that a producer needs beside the encoded bytes: for each token that waits for an outcome,
/// and for each batch's place in its queue. Both count against `max_held_bytes`, or tiny and
/// compressed batches would take many times that limit. The driver has one token for a batch.
pub const HELD_TOKEN_BYTES: usize = 256;
/// See [`HELD_TOKEN_BYTES`].
pub const HELD_BATCH_BYTES: usize = 384;
/// The same for each record: the `Pending` that the application may keep.
pub const HELD_RECORD_BYTES: usize = 32;

/// Shortest time between two lines of a producer about failed records. A dead cluster fails every
/// batch, which would flood standard error.
pub const FAILURE_LINE_EVERY_US: u64 = 10_000_000;

/// Default for a log's `answer_bytes`: two maximal answers, or 32 blocks of the default size.
/// Further reads wait. A node uses a quarter of a core's memory instead.
pub const READ_ANSWER_BYTES: usize = 2 * MAX_BUFFER_BYTES;

/// One connection's share of `READ_ANSWER_BYTES`: two blocks of the default size. A client that
/// stops reading thus leaves room for others until it is disconnected (10 s). One answer of any
/// size always fits.
pub const READ_ANSWER_SHARE: usize = READ_ANSWER_BYTES / 16;

/// A reader counts as slow if its last answer waited this long for the socket. Slow readers get
/// only half of the memory for answers.
pub const SLOW_ANSWER_MS: u64 = 250;

/// The node reads ahead for a reader that asks for at least this many bytes at a time.
pub const READ_AHEAD_FROM_BYTES: usize = 128 << 10;

/// How long a read may wait for a buffer before it is answered `Overloaded`.
pub const READ_ROOM_MS: u64 = 5_000;

/// Concurrent loads (block reads from disk) of one log: enough to keep a device busy. Loads start
/// oldest first. A running load holds a buffer; a waiting load does not.
pub const LOADS_AT_ONCE: usize = 8;

/// Reads and searches that may wait in one log until it has records to return (long polls).
pub const WAITING_READS: usize = 1024;

/// Waiting reads per connection and log. Matches the client library's in-flight limit.
pub const WAITING_READS_EACH: usize = CLIENT_IN_FLIGHT;

/// Cursors of one log. Their table is repeated in each segment's first block, so a log with small
/// blocks holds only one for each KiB of a block.
/// At the limit, a new cursor is refused with `TooManyCursors` until another is deleted.
pub const CURSORS: usize = 64;
/// Bytes of a cursor's name.
pub const CURSOR_NAME_BYTES: usize = 64;

/// How many cursors a log with blocks of this size holds.
pub fn cursors_of(block_bytes: usize) -> usize {
    (block_bytes >> 10).min(CURSORS)
}

/// The allowance for blocks without records, in a log with this limit. Commits take at most twice
/// as much, so a large log needs a quarter more than its limit. The least is 8,192 lone commits.
pub fn bookkeeping_allowance(limit_bytes: u64) -> u64 {
    (limit_bytes / 8).max(32 << 20)
}

/// Above the allowance, the pause between two writes of cursor changes begins at this.
pub const HELD_PAUSE_MS: u64 = 100;
/// The pause doubles this many times on the way to twice the allowance, so it ends at 55 minutes.
pub const HELD_PAUSE_STEPS: u64 = 16;

/// `status` warns from this share of the limit of `hard` retention on, in percent.
pub const NEAR_LIMIT_PERCENT: u64 = 80;

/// Appends of one log that are accepted and not yet answered.
pub const PENDING_APPENDS: usize = 65_536;

/// So many of those places are reserved: each connection may take only one of them.
pub const RESERVED_APPENDS: usize = 8_192;

/// Nodes of one cluster.
pub const MAX_NODES: usize = 16;

/// Shards of a stream.
pub const MAX_SHARDS: usize = 1024;

/// Logs that a client understands: the shards of all streams, the catalog and the free logs.
pub const MAX_LOGS: usize = 16_384;

/// Logs that a cluster agrees to. More were not measured.
pub const CLUSTER_LOGS: usize = 4096;

/// The JSON of a node's status, with all cursors of all logs.
pub const STATUS_BYTES: usize = 256 << 20;

/// Logs of a star, in which each log dials every node. Release 0.4 knows no more in any cluster.
pub const STAR_LOGS: usize = 1024;

/// The memory that is planned for a log beside the buffers. Logs get half of the machine's.
pub const LOG_MEMORY_BYTES: u64 = 256 << 10;

/// The most free logs that a cluster keeps at least, for creates while a node is down.
pub const SPARE_LOGS: u16 = 64;

/// Time between two heartbeats that the leader of a log sends on the control connection.
pub const HEARTBEAT_MS: u64 = 100;

/// A core with more logs than this sends pulses, so that its idle logs can rest.
pub const CROWDED_LOGS: usize = 32;

/// The most heartbeats that the logs of one core send in a second, except in rests and elections.
pub const HEARTBEATS_PER_S: u64 = 640;

/// The quiet logs of one core that may hold an election at a time.
pub const ELECTIONS_AT_ONCE: usize = 32;

/// Time between the first elections of a crowded core's new logs. Each creates several files, and
/// if all began at once, their votes would wait for the disk until they time out.
pub const FIRST_ELECTIONS_APART_US: u64 = 4_000;

/// Heartbeats between two checks that an idle follower's log matches the leader's. That is 5 s, so
/// divergence is reported within seconds. It is also the length of a rest, which all nodes assume.
pub const HEARTBEATS_TO_COMPARE: u32 = 50;

/// Time without any frame from a peer after which its link counts as disconnected
/// (`rpc_timeout_ms`).
pub const RPC_TIMEOUT_MS: u64 = 5_000;

/// Lowest default for `catch_up_bytes_per_s`, over all logs of a node. It leaves most of the disk
/// and the network to live traffic.
pub const CATCH_UP_BYTES_PER_S: u64 = 64 << 20;

/// On solid-state drives, the default catch-up rate refills the whole file system in this time. A
/// replaced node is then complete by the next morning.
pub const CATCH_UP_REFILL_S: u64 = 12 * 3_600;

/// Highest default for `catch_up_bytes_per_s`: less than half of a network of 10 Gbit/s.
pub const CATCH_UP_MOST_BYTES_PER_S: u64 = 512 << 20;

/// The first and the longest pause before a node opens a log again that a disk error has closed. A
/// disk that keeps failing doubles the pause, because each attempt makes the peers reconnect.
pub const REOPEN_S: core::ops::RangeInclusive<u64> = 5..=300;

/// Longest time between two attempts to connect (`retry_backoff_ms`).
pub const RETRY_BACKOFF_MS: u64 = 1_000;

/// Pause before the first retry of a connection; it doubles up to `retry_backoff_ms`. A restarted
/// process is back within this time.
pub const FIRST_RETRY_MS: u64 = 50;

/// Default for `cluster.election_timeout_ms`: ten heartbeats. A follower starts an election after
/// one to two times this long without a leader.
pub const ELECTION_TIMEOUT_MS: u64 = 1_000;

/// Under pressure, timeouts grow to at most so many times the configured one. That outlasts the
/// timeout of a link, so more would not help.
pub const TIMEOUT_GROWTH: u64 = 8;

/// A core tells its logs when it has not run for this long. Shorter delays are normal under load.
pub const STALL_MS: u64 = 300;

/// How long the preferred leader must have been caught up before it is handed the leadership.
pub const HANDOVER_MS: u64 = 10_000;

/// Cap on the wait that starts at `HANDOVER_MS` and doubles each time the preferred leader loses
/// the leadership. A machine that keeps crashing then causes at most six interruptions an hour.
pub const HANDOVER_MOST_MS: u64 = 600_000;

/// How long a stopping leader waits for a follower to take a log over. A handover takes
/// milliseconds, and a service manager waits at least ten seconds before it kills the process.
pub const LEAVE_MS: u64 = 3_000;

/// A disk counts as hung once an operation has taken this long, and its node then does not lead.
/// Slow disks stay well below the limit: a flash drive that erases cells takes up to a second, and
/// a busy hard disk two or three.
pub const DISK_HANGS_MS: u64 = 5_000;

/// Default for `checkpoint_interval_ms`: how long a log may hold blocks that its checkpoint does
/// not know of. Only such blocks can vanish from a disk unnoticed.
pub const CHECKPOINT_INTERVAL_MS: u64 = 1_000;

/// A busy log saves its checkpoint sooner: after this time and `BUSY_CHECKPOINT_WRITES` writes.
pub const BUSY_CHECKPOINT_MS: u64 = 100;

/// See `BUSY_CHECKPOINT_MS`. A save takes two writes, so it adds a sixteenth at most.
pub const BUSY_CHECKPOINT_WRITES: u32 = 32;

/// Most of those saves on one core in a second. A thousand busy logs must not saturate its disk.
pub const CORE_CHECKPOINTS_PER_S: u64 = 100;

/// How long a starting leader, and any candidate after a crash, waits for all voters to answer.
/// After this time it proceeds with a majority.
pub const GATHER_MS: u64 = 1_000;

/// Default for `cluster.crash_wait_s`. Servers differ by a minute in booting, but a machine that
/// never returns is more common than a destroyed last block, so the wait must end.
pub const CRASH_WAIT_S: u64 = 120;

/// Largest buffer, and so the largest block, batch and run of blocks in one frame.
pub const MAX_BUFFER_BYTES: usize = WRITE_WINDOW as usize;

/// Bytes of appends that one core has received from all clients and that its logs have not accepted
/// yet. This is enough for four connections, each at its own limit.
pub const CORE_APPEND_BYTES: usize = 4 * CONNECTION_APPEND_BYTES;

/// A batch of up to this size fits its connection's read buffer, so it needs no shared memory until
/// it has arrived.
pub const SMALL_BATCH_BYTES: usize = 2 * FRAME_BODY;

/// A larger batch counts as slow if its first `SMALL_BATCH_BYTES` take this long: about 1 Mbit/s.
pub const SLOW_BATCH_START_MS: u64 = 250;

/// How long a batch may hold memory that is kept for fast producers, while other batches wait.
/// The producers that wait give up their connections after 7 s.
pub const FAST_BATCH_MS: u64 = 3_000;

/// An HTTP body counts as slow once it has held memory for this long without arriving. That is half
/// the time for which a request to the bucket's API waits for memory.
pub const SLOW_BODY_MS: u64 = 5_000;

/// `status` shows a refusal for lack of a shared budget for this long. Clients retry more often.
pub const SHORTAGE_SHOWN_MS: u64 = 10_000;

/// `status` names a line between two nodes that is full below this rate: 10 Mbit/s, at which a full
/// block takes nearly a second.
pub const SLOW_LINE_BYTES_PER_S: u64 = 1_250_000;

/// Unanswered requests on one client connection. At this limit the node stops reading from it.
/// A reader of all shards waits on each of them, and must still be heard.
pub const CONNECTION_REQUESTS: usize = MAX_SHARDS + CLIENT_IN_FLIGHT;

/// Bytes of answers queued for a client's socket. At this limit the node stops reading its
/// requests. One maximal answer always fits.
pub const CONNECTION_ANSWER_BYTES: usize = MAX_BUFFER_BYTES;

/// Bytes of answers that one core may queue outside its buffer pool: errors, status, and answers
/// from other cores. Above this limit the core stops reading from clients that have an unsent
/// answer, so each connection adds at most one more answer.
pub const CORE_ANSWER_BYTES: usize = 4 * CONNECTION_ANSWER_BYTES;

/// Default for `node.max_clients`, which applies to each core. A client costs its read buffer and
/// two tasks.
pub const CORE_CLIENTS: usize = 16_384;

/// A node warns if its limit of open files leaves a core fewer clients than this.
pub const CORE_CONNECTIONS: usize = 1024;

/// Connections that a core accepts beyond its clients: those of operators, and those that have not
/// identified themselves yet. Above it, each new connection evicts the oldest of these.
pub const CORE_CONNECTIONS_MORE: usize = 256;

/// At the limit of clients, one that has been idle for this long makes room for another.
pub const IDLE_CLIENT_MS: u64 = 1_000;

/// Sends from this size on may be zero-copy. Below about 10 KB, the kernel's documentation expects
/// pinning and the notification to cost more than the copy.
pub const ZERO_COPY_FROM_BYTES: usize = 32 << 10;

/// Evicted connections of one core that may still be closing. Beyond that, connections are closed
/// without an error frame.
pub const CORE_CONNECTIONS_ENDING: usize = 64;

/// Size of a connection's read buffer: twice a frame header plus the largest body. Headers and
/// typed bodies pass through it. A payload larger than a quarter of this size is read directly into
/// its own buffer.
pub const READ_BUFFER_BYTES: usize = 2 * (FRAME_HEADER + FRAME_BODY);

/// Capacity of a lane (a one-way queue between two cores), in messages. Requests use a lane if they
/// arrive at a core that does not own their log. A lane fits all in-flight batches of sixteen such
/// clients. A message without payload is about 200 bytes.
pub const HANDOFF_ENTRIES: usize = 16 * CLIENT_IN_FLIGHT;

/// Bytes in flight per lane between two cores: four default-size blocks, so that sending and
/// receiving overlap. An empty lane accepts one payload of any size, so a lane holds at most the
/// larger of this and `MAX_BUFFER_BYTES`.
pub const HANDOFF_BYTES: usize = 4 * MAX_BLOCK_BYTES;

/// Longest bucket name, in bytes. It becomes a directory name, which file systems limit to 255.
pub const BUCKET_NAME_BYTES: usize = 255;

/// Forwarding tasks of a node. Each task has one thread. It also has one queue file for every entry
/// (a named series of records in the bucket).
pub const FORWARD_TASKS: usize = 64;

/// Longest name of a forwarding task, bytes. Name plus extension must fit a 255-byte file name.
pub const FORWARD_NAME_BYTES: usize = 200;

/// Default for `capacity`: how many record references a forwarding task can queue for each entry.
/// It lasts an hour at 100 records a second, in a file of 3.2 MB.
pub const FORWARD_CAPACITY: u64 = 360_000;

/// Largest `capacity`: eleven days at 100 records a second, in a file of 900 MB.
pub const FORWARD_CAPACITY_MAX: u64 = 100_000_000;

/// Largest `max_bytes_per_s`: faster than any uplink, and sums of a few of them cannot overflow.
pub const FORWARD_BYTES_PER_S_MAX: u64 = 1 << 40;

/// Longest `when` condition of a forwarding task, in bytes. It is limited because it is evaluated
/// for every record. Hand-written conditions are far shorter.
pub const FORWARD_WHEN_BYTES: usize = 16 << 10;

/// Bytes of a cluster's secret. The minimum matches the strength of HMAC-SHA-256; the maximum
/// bounds the read of a file named by mistake.
pub const SECRET_BYTES_MIN: usize = 32;
/// See `SECRET_BYTES_MIN`.
pub const SECRET_BYTES_MAX: usize = 4096;

/// Largest file of certificates, keys or access rules. It holds about 10,000 tokens, and is read
/// five times a second.
/// A larger file is refused, and `millrace token` does not write one.
pub const SECURITY_FILE_BYTES: usize = 1 << 20;

/// A name whose last token has expired is reported this long, which covers a weekend.
pub const EXPIRED_TOKEN_DAYS: i64 = 3;
/// Expiries of tokens in a status, because each is a time series. Later ones wait for their turn.
pub const TOKEN_EXPIRIES: usize = 100;
/// Expiries of tokens with a warning each, so that they fit a screen. The rest share one line.
pub const TOKEN_WARNINGS: usize = 10;
/// A node warns this many days before a certificate or a token expires. A renewal may need several
/// people.
pub const CERTIFICATE_WARNING_DAYS: i64 = 30;

/// Longest name in the access file. A name is a label of a metric.
pub const NAME_BYTES: usize = 64;

/// Hosts that an open node lists for `millrace close`. Further ones share a row, because strangers
/// must not fill the node's memory.
pub const VISITOR_HOSTS: usize = 1024;
/// How long a change of the secret that has begun keeps another one out. A step takes milliseconds.
pub const SECRET_CHANGE_S: u64 = 60;
/// Longest token. It must fit an HTTP header.
pub const TOKEN_BYTES: usize = 1024;
/// One grant, so that it fits a frame. That is enough for the rights on 60 streams with long names.
pub const GRANT_BYTES: usize = 4096;
/// All grants and revocations, above which no token is granted: about 10,000. Every change writes
/// them all, on every node.
/// Revoked and expired tokens count for ever. Revoking and `--file` still work at the limit.
pub const GRANTS_BYTES: usize = 1 << 20;

/// A node warns from this share of `GRANTS_BYTES` on, which leaves about 2,000 tokens.
pub const GRANTS_WARNING_PERCENT: usize = 80;
/// Former cluster numbers that a node remembers. Each run of `millrace recover` adds one.
/// Beyond that the oldest is forgotten. A node with that number is refused with `ForeignDisk`, but
/// does not learn that it is shut out.
pub const FORMER_NUMBERS: usize = 128;

/// Most bytes that a TLS connection takes from its socket at once: about eight records.
pub const TLS_RECEIVE_BYTES: usize = 128 << 10;

/// Most bytes that a TLS connection encrypts ahead of its socket. A connection that has sent so
/// much at once keeps this much memory.
pub const TLS_SEND_BYTES: usize = 128 << 10;

/// TLS records in a row that hold no data, such as key updates. They cost time and reach no other
/// limit, so one more ends the connection.
pub const TLS_EMPTY_RECORDS: usize = 64;

/// Bytes of a TLS session ticket, which is collected and dropped. rustls has the same limit.
pub const TLS_TICKET_BYTES: usize = 0xffff;

/// Timeout for a new connection's first frame, or between nodes for the whole handshake.
pub const HANDSHAKE_MS: u64 = 5_000;

/// Connections to one address that a client's thread opens at once; further ones wait. It is an
/// eighth of tokio's blocking threads, and allows 320 a second at a round trip of 100 ms.
pub const OPENING_AT_ONCE: usize = 64;

/// Logs of a core that may at first dial one node together, under TLS.
pub const FIRST_DIALS: usize = 8;

/// A dial within this time lets one more log dial. It covers four round trips of 300 ms. Later
/// dials may take twice as long, which is still well below `HANDSHAKE_MS`.
pub const QUICK_DIAL_MS: u64 = 1_500;

/// Timeout for the first look-up of a host name. The system resolver retries after 5 s, so a slow
/// name server still has time to answer.
pub const LOOK_UP_MS: u64 = 5_000;

/// Timeout for a later look-up. When it expires, the previous answer is used.
pub const LOOK_UP_AGAIN_MS: u64 = 250;

/// How long a payload may stall while its buffer is reserved.
pub const PAYLOAD_MS: u64 = 10_000;

/// A payload that arrives more slowly than this counts as stalled, or a few bytes could hold a
/// buffer for ever. It is the share of one of 32 connections on a line of 64 kbit/s.
pub const SLOWEST_BYTES_PER_S: u64 = 250;

/// Shortest time between a node's reports that a frame is still arriving. Several reports fit into
/// an election timeout, and they take less than a twentieth of a line of 64 kbit/s.
pub const PROGRESS_MS: u64 = 170;

/// Time between a client's reports that an answer is still arriving. A report lasts 10 s.
pub const CLIENT_PROGRESS_MS: u64 = 1_000;

/// Attempts of one request whose progress restarts a client's timeout. Without a bound, a line that
/// always breaks before the last byte would never cause an error.
pub const SLOW_ATTEMPTS: u32 = 3;

/// How long an unused buffer is kept before it returns to the system, so a burst does not hold
/// memory for ever.
pub const FREE_BUFFER_MS: u64 = 5_000;

/// How long a stopping log may zero leftovers. A handover may take `LEAVE_MS` before that, and the
/// whole stop 10 s.
pub const STOP_ZERO_MS: u64 = 4_000;

/// Zeroed segment files that a node keeps ahead of need for each log with records, besides the one
/// in use and the next one.
pub const SPARES_PER_LOG: usize = 1;

/// A free log of the pool has this much space ahead: four elections on a full disk. Any other log
/// without records has `CONTROL_ROOM`.
pub const FREE_LOG_ROOM: u64 = 4 * DISK_ALIGNMENT as u64;

/// The catalog has this much space ahead, so that streams can be changed on a full disk. That is
/// 64 elections, or changes of a table of a few streams.
pub const CATALOG_ROOM: u64 = 256 << 10;

/// A sealed segment is packed if it has a block for each this many bytes. Padding averages half a
/// page, so larger blocks would shrink by less than a sixth.
pub const THIN_BLOCK_BYTES: u64 = 12 << 10;

/// Packing shrinks a segment at most so many times, and a disk then holds so many more files.
pub const THINNEST_RATIO: u64 = 15;

/// Padded bytes of a frame of a packed segment, which is the least that a read fetches. This is a
/// format constant.
pub const PACKED_FRAME_BYTES: u64 = 256 << 10;

/// Sealed segments of a log that may wait to be packed. Retention does not count them, and the log
/// gets no next file at this number. A disk needs room for them, and for one copy.
pub const UNPACKED_SEGMENTS: usize = 3;

/// The first and the longest pause after a segment could not be packed. Each attempt reads it all.
pub const PACK_RETRY_S: core::ops::RangeInclusive<u64> = 5..=3_600;

/// From this many waiting segments of one log on, packing runs flat out. That leaves it the time in
/// which two more segments fill, before appends wait.
pub const URGENT_SEGMENTS: usize = 2;

/// Bytes that packing reads or writes at once, unless it is urgent. A log write waits for one such
/// request at most.
pub const BACKGROUND_SLICE: usize = 128 << 10;

/// Packing and freeing together may cost this percentage of the bytes that the logs write. Packing
/// alone needs 100 to 125. If that is too little, segments wait until packing is urgent.
pub const BACKGROUND_PERCENT: u64 = 150;

/// The least rate of packing and freeing, so that they also end beside a trickle of writes.
pub const BACKGROUND_BYTES_PER_S: u64 = 8 << 20;

/// Bytes by which a deleted file shrinks at once. A step costs as much as one `BACKGROUND_SLICE`.
pub const FREEING_STEP: u64 = 1 << 20;

/// After such a step, freeing rests for so many times as long, up to so many milliseconds.
pub const FREEING_REST: u32 = 9;
/// See [`FREEING_REST`].
pub const FREEING_REST_MS: u64 = 50;

/// A file that was deleted so long ago is freed without rests, so that freeing keeps up.
pub const FREEING_PATIENCE_S: u64 = 600;

/// Deleted files that may wait to be shrunk; further ones go at once. Each holds a descriptor, and
/// together they take at most a 64th of those.
pub const FREEING_FILES: usize = 4096;

/// With fewer free bytes than this, deleted files go at once: the logs may need their space.
pub const FREEING_ROOM: u64 = 4 << 30;

/// A write of blocks from this size on goes straight into its file. It would cost more to write
/// those bytes twice than the shared write saves.
pub const JOURNAL_BELOW: usize = 32 << 10;

/// The bytes of a journal's ring: a 32nd of its core's memory, within this range. Its blocks stay
/// in memory too, and take up to four times as much there.
pub const JOURNAL_BYTES: core::ops::RangeInclusive<usize> = (1 << 20)..=(16 << 20);

/// The most pages of one write of the journal. Recovery knows that a torn write is never longer.
pub const JOURNAL_WRITE_PAGES: usize = 64;

/// After a write for several logs, the next one begins so many microseconds after it began, or once
/// so many pages wait. Without that pause, most writes would be a page for two or three blocks.
pub const JOURNAL_PACE_US: u64 = 1000;
/// See [`JOURNAL_PACE_US`].
pub const JOURNAL_PACE_PAGES: usize = 4;

/// Bytes that a write-back of the journal writes at once. An append waits for one at most.
pub const JOURNAL_SLICE: usize = 256 << 10;

/// How long a generation of the journal takes blocks. A truncation, a stop and the next start wait
/// for the write-back of two.
pub const JOURNAL_GENERATION_MS: u64 = 2000;

/// The least bytes of blocks by which a segment's dense part grows. Each step wastes about a page.
pub const DENSE_STEP: usize = 16 << 10;

/// A core whose journal has failed, or found no room, goes without one for so long.
pub const JOURNAL_RETRY_S: u64 = 60;

/// A core becomes crowded with so many overlapping small writes in one window: 1,000 a second.
pub const CROWD_BEGINS: u32 = 200;
/// It stays crowded with so many, so that a load near the limit does not switch to and fro.
pub const CROWD_LASTS: u32 = 50;
/// See [`CROWD_BEGINS`].
pub const CROWD_WINDOW_MS: u64 = 200;
/// How long a core stays crowded after the last such window.
pub const CROWD_LINGERS_S: u64 = 3;

/// How long a busy log trusts that its file has no hard link. Only a copy of a running node, which
/// is inconsistent anyway, can change for so long.
pub const LINK_CHECK_MS: u64 = 100;

/// Limit on the total bytes of a node's spares (segment files that are zeroed in advance).
pub const SPARE_BYTES: u64 = 1 << 30;

/// Bytes of a spare zeroed at once while logs are written. A log write waits for one slice at most.
pub const ZERO_SLICE: usize = 64 << 10;

/// Log writes from this size on earn no zeroing. A zeroed file saves each write one update of the
/// file system's metadata, and for a large write that costs less than writing every byte twice.
pub const ZERO_FOR_WRITES_BELOW: usize = 64 << 10;

/// Bytes of spares zeroed for each byte of small log writes: enough for the next file to be ready
/// before it is needed.
pub const ZERO_SHARE: u64 = 2;

/// A write after so long a pause earns no zeros in the file that is in use. This spares the flash
/// memory of a sensor that reports once a second.
pub const ZERO_PAUSE_MS: u64 = 800;

/// Queue files (rings) of one forwarding task: one per entry, each for `capacity` references. Entry
/// names come from record keys, so a device with more entries probably puts data into its keys.
/// A further entry takes over an empty ring. If none is empty, its records wait in the log until
/// one is.
pub const BUCKET_RINGS: usize = 1_024;

/// Rings that gaps and backfills occupy at once. The other rings stay available for new records.
pub const REQUEUE_RINGS: usize = BUCKET_RINGS / 8;

/// Bytes that a reader of the bucket requests at once. It is small because records of other entries
/// lie between the wanted ones.
pub const BUCKET_READ_BYTES: u32 = 64 << 10;

/// Connections to the HTTP API of a bucket: a quarter of the 1,024 files that a process may have
/// open by default. Above it, each new connection evicts the longest-silent one, whose client
/// reconnects.
pub const BUCKET_CONNECTIONS: usize = 256;

/// Bytes of a refused body that the bucket's API still receives, so that the client gets to read
/// the answer: eight times the batch size of ReductStore's clients.
pub const BUCKET_BODY_BYTES: u64 = 64 << 20;

/// Bytes of values that the bucket's API may be receiving or sending, over all connections: four
/// records of the largest size. Further requests wait.
pub const BUCKET_ROOM_BYTES: usize = 4 * MAX_BUFFER_BYTES;

/// A written value of up to this size never waits behind larger ones. Each connection receives one
/// value at a time, so such values take at most 16 MiB.
pub const BUCKET_SMALL_BYTES: u64 = 64 << 10;

/// Requests to the bucket's API that read the log at once. Each keeps a connection to the node for
/// each shard that it has read.
pub const BUCKET_READERS: usize = 4;

/// Bytes of values in one page of a query, unless a single record is larger: as in ReductStore.
/// Programs rely on it, because reduct-py can read a value late only within its page.
pub const BUCKET_PAGE_BYTES: usize = 8_000_000;

/// Bytes of the records' headers in one answer, unless a single record has more. Node.js takes
/// 16 KiB for all headers, and Python's aiohttp 8,190 bytes for one.
pub const BUCKET_PAGE_HEADER_BYTES: usize = 8_000;

/// Entries of all open queries together. Each takes about 200 bytes.
pub const BUCKET_QUERY_ENTRIES: usize = 200_000;

/// Seconds that a clean stop waits for requests to the bucket's API. With the time that the cores,
/// the tasks and the index may take, this stays below the 45 s after which the service is killed.
pub const BUCKET_STOP_S: u64 = 15;

/// Seconds that a clean stop waits for the writes that forwarding tasks have under way. A task
/// sizes its requests to take no longer.
pub const FORWARD_STOP_S: u64 = 10;

/// Limit on open queries. It stops clients that leak them.
/// At the limit, a finished or long unused query makes room. Otherwise a new query gets 503.
pub const BUCKET_QUERIES: usize = 1_000;

/// Seconds for which a query is kept without use, as in ReductStore; clients may ask for more.
pub const BUCKET_QUERY_S: u64 = 60;

/// Clusters that a star (a primary and its secondaries) can ever have. Each cluster gets a number,
/// its slot, which must fit into four bits of an epoch.
/// A removed cluster keeps its slot. A further id is refused, but a removed id can be added again.
pub const MAX_CLUSTERS: usize = 16;

/// Bytes of an encoded topology. It must fit the unused end of a checkpoint copy.
/// A change that would exceed it is refused. The addresses of removed clusters count too.
pub const TOPOLOGY_BYTES: usize = 2_904;

/// Star connections that one log accepts: one from every possible node.
pub const STAR_WATCHERS: usize = MAX_CLUSTERS * MAX_NODES;

/// Time between two heartbeats on a star connection. A change of role is sent at once.
pub const WATCH_MS: u64 = 200;

/// The same for the catalog and a free log, which take no records.
pub const SLOW_WATCH_MS: u64 = 1_000;

/// The same for the pool's logs from number [`FAST_WATCH_LOGS`] on. It stays below
/// [`RPC_TIMEOUT_MS`], after which a node of version 0.4 closes a silent connection.
pub const SLOWEST_WATCH_MS: u64 = 3_000;

/// Each log sends heartbeats to every node of its star. A thousand fast ones would fill a core.
pub const FAST_WATCH_LOGS: u16 = 64;

/// Bytes of records in a chunk of a snapshot. It fits one fetch of Kafka's clients, and a manifest
/// of 1 MiB lists 20 GB.
pub const CHUNK_BYTES: usize = 512 << 10;

/// Runs of consecutive offsets in a chunk. A reader makes a batch of about 130 bytes for each.
pub const CHUNK_RUNS: usize = 8_192;

/// Keys in one pass of the cleaner. They fill a table of 26 MB, and briefly there are two.
pub const CLEANER_KEYS: usize = 7 << 17;

/// Epochs that a manifest remembers, to check the last record of a reader that is behind.
pub const MANIFEST_EPOCHS: usize = 256;

/// How long a compacted log waits with a trim for a connected copy that lacks those blocks. That
/// copy would lack old keys until it reaches the snapshot.
pub const SLOW_COPY_S: u64 = 600;

/// A stream command begins no further step after this many of its timeouts. It repeats its steps
/// when another command overtakes it, and a few of them may each wait for an election.
pub const STREAM_COMMAND_TIMEOUTS: u32 = 4;

/// Time between two signs of life of a group's worker.
pub const ATTEND_MS: u64 = 1_000;

/// A worker loses its shards after this long a silence. It outlasts an election and a reconnect.
pub const WORKER_LEASE_MS: u64 = 10_000;

/// The longest lease that a worker may ask for. A dead worker's shards wait that long. The gateway
/// refuses a longer one, and a leader shortens it.
pub const WORKER_LEASE_MOST_S: u32 = 3_600;

/// How far a reader that reports single records gets ahead of a shard's first unhandled record.
/// The shard then waits. This bounds the reader's memory, and what a crash repeats.
pub const UNHANDLED_WINDOW_RECORDS: u64 = 10_000;

/// A leader forgets a refused worker after this long. A sound worker looks at least every 4 s, and
/// then leaves a free shard to the others for up to 3 s.
pub const WORKER_ASKING_MS: u64 = 8_000;

/// Least time between two commits of a shard in the background. Each costs a durable write, and a
/// crash repeats this much work.
pub const COMMIT_EVERY_MS: u64 = 100;

/// A worker gives up its shards if its application makes no call for this long.
pub const WORKER_IDLE_MS: u64 = 300_000;

/// Longest body with a worker's token. Each shard takes at most 120 characters.
pub const WORKER_TOKEN_BYTES: usize = 128 * MAX_SHARDS;

/// Workers that one leader remembers, over all groups: four groups with one for each shard.
/// A further worker is refused with `TooManyWorkers`. A worker that is silent for `WORKER_LEASE_MS`
/// frees its place.
pub const WORKERS: usize = 4 * MAX_SHARDS;

/// Answers that a reader of all shards fetches ahead. This bounds its memory.
pub const READ_AHEAD_ANSWERS: usize = 8;

/// Reads of all shards that a gateway serves at once. Each has its own connections and read-ahead.
pub const GATEWAY_WHOLE_READS: usize = 32;

/// Least `max_block_bytes` with a pool: a segment's first block also holds the tag.
pub const POOL_BLOCK_BYTES: usize = 16 << 10;

/// Shortest and longest time between two saves of a log's summary. A crash loses what changed since
/// the last save. New segments are saved soon; mere running time is not worth wearing a disk.
pub const SUMMARY_EVERY_MS: core::ops::RangeInclusive<u64> = 1_000..=3_600_000;

/// A long log waits this long for each segment between two saves of its summary, which bounds these
/// writes to 60 KB a second.
pub const SUMMARY_MS_PER_SEGMENT: u64 = 1;

/// A node warns if a log's tick is this far ahead of its clock. Synchronised clocks are far closer.
pub const TICK_AHEAD_S: u64 = 300;

/// How long a disk operation is repeated while the kernel refuses it with a passing error. A stop
/// waits for the operation, and the service gives a stop 30 s.
pub const DISK_REPEAT_MS: u64 = 20_000;

/// The longest pause between two such attempts. The pauses double from 1 ms.
pub const DISK_REPEAT_PAUSE_MS: u64 = 500;

/// A busy producer reads the wall clock this often, so that a record costs no second clock read.
pub const WALL_CLOCK_EVERY_US: u64 = 1_000;

/// How far the default times of keyed records may run ahead of the clock to stay unique across
/// keys. Above a million records a second they would otherwise run away from it.
pub const STAMP_LEAD_US: u64 = 1_000_000;

/// Segments that retention keeps beyond its settings while a mirror still copies them. A new mirror
/// starts at the oldest segment, so the next trim would otherwise leave it with a gap.
/// A mirror that is further behind gets that gap.
pub const MIRROR_SEGMENTS: usize = 4;

/// Retention stops waiting for a mirror that has received nothing for this long.
pub const MIRROR_PROGRESS_MS: u64 = 5_000;

/// How long a restarted primary waits to hear from the other clusters. After this time it accepts
/// appends anyway.
pub const STAR_START_MS: u64 = 5_000;

/// How long a mirror (a secondary's copy of a log) waits for other nodes of its cluster, in two
/// cases. It waits for the gateway, the node that fetches blocks for the whole cluster, to find a
/// source. And it waits for all nodes to learn of a forced promotion.
pub const STAR_PATIENCE_MS: u64 = 1_000;

/// How long a mirror waits before it tries another damaged source, or a skip that lacked room. Each
/// attempt costs a connection and a run of blocks.
pub const SOURCE_RETRY_MS: u64 = 2_000;

/// Free space must exceed `salvaged/` by this share of the disk, or a node keeps nothing more
/// there. So repeated gaps cannot fill the disk.
pub const SALVAGE_RESERVE_PERCENT: u64 = 10;

/// How long a log of the pool puts off trims after a forced promotion. A mirror may skip a gap only
/// once it has compared itself with the new primary, and a delete would remove the blocks for that.
pub const PROMOTION_GRACE_MS: u64 = 3_000;

/// A switch (a planned change of the primary) is refused while the new primary lags by this much,
/// because appends would stall until it has caught up.
pub const SWITCH_LAG_MS: u64 = 2_000;

/// A switch is refused above this epoch, so that enough epochs remain for 48 forced promotions.
/// Each change of the primary uses up to 2^20 epochs.
pub const SWITCH_EPOCH_MAX: u32 = EPOCH_MAX - (48 << 20);

/// Bytes of a request's body at the gateway, also after gzip. It is checked whole before any of it
/// is appended, so it must fit into memory.
pub const GATEWAY_BODY_BYTES: usize = 16 << 20;
/// Bytes of all bodies at the gateway; further requests wait.
pub const GATEWAY_ROOM_BYTES: usize = 48 << 20;
/// A body of up to this size never waits behind larger ones.
pub const GATEWAY_SMALL_BYTES: usize = 16 << 10;
/// Bytes of the batches that the gateway has sent to one stream and that have no outcome yet.
pub const GATEWAY_BATCHES_BYTES: usize = 32 << 20;
/// One shard's share of those: enough to keep its link busy, and little if its leader is gone.
pub const GATEWAY_SHARD_BYTES: usize = 4 << 20;
/// Bytes of all answers at the gateway that wait for their clients. Further ones are short.
pub const GATEWAY_ANSWERS_BYTES: usize = 16 << 20;
/// Size at which the gateway ends a worker's answer, and begins to stream that of a read.
pub const GATEWAY_ANSWER_BYTES: usize = 1 << 20;
/// Reads that the gateway runs at once. Each has its own connections and buffers.
pub const GATEWAY_READS: usize = 256;
/// Reads of one shard that wait for their first answer; further ones queue without a place.
pub const GATEWAY_OPENING_READS: usize = 16;
/// Reads that hold records at once. Each holds up to 4 MiB: packed, unpacked and printed.
pub const GATEWAY_TURNS: usize = 8;
/// Bytes that a read asks a node for at a time.
pub const GATEWAY_FETCH_BYTES: u32 = 256 << 10;
/// Pairs of a token and a stream whose connections to the nodes a gateway keeps. A further pair
/// closes those of the pair that was unused longest.
pub const GATEWAY_CLIENTS: usize = 256;
/// New tokens that a gateway tries at the nodes at once; further ones wait.
pub const GATEWAY_TOKEN_CHECKS: usize = 32;
/// Connections of the gateway. At this limit, a new one replaces the one that was idle longest.
pub const GATEWAY_CONNECTIONS: usize = 1024;

/// Bytes of a rack's name.
pub const RACK_NAME_BYTES: usize = 32;
/// Node ids that a cluster can remove in its life. Each stays in the node list, which must fit into
/// a frame.
/// A change that would remove one more is refused. A node's disk can still be replaced.
pub const REMOVED_NODES: usize = 1000;
