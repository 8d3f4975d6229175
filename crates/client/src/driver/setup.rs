//! The settings of producers, and the values that producers and readers return.
//!
//! The blocking client and the tokio client share them.

use super::error::Error;
use super::failures::Handler;
use super::streams::Wanted;
use super::{Credentials, ReaderConfig};
use crate::{Codec, NewRecord, ProducerOptions, RecordBatch, Scope};
use millrace_wire::record::Record;
use millrace_wire::types::{Epoch, Level, Offset, ShardId, Time};
use std::fmt;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How long opening a connection may take, over all addresses of a name.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Confirms that a record is in the log and has reached the requested ack level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The shard whose log holds the record.
    pub shard: ShardId,
    /// The record's offset there.
    pub offset: Offset,
    /// The offset of the first record of its batch.
    pub batch: Offset,
}

impl fmt::Display for Ack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {} offset {}", self.shard, self.offset)
    }
}

/// One record as read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The shard whose log holds the record.
    pub shard: ShardId,
    /// The record's position in that log, counted in records from 0.
    pub offset: Offset,
    /// Epoch of the leader that accepted the record.
    pub epoch: Epoch,
    /// Record time, microseconds since the Unix epoch.
    pub timestamp_us: u64,
    /// The record's key; may be empty.
    pub key: Vec<u8>,
    /// Names and values.
    pub labels: Vec<(Vec<u8>, Vec<u8>)>,
    /// The application's bytes, as the producer sent them.
    pub value: Vec<u8>,
}

impl Message {
    /// Whether it deletes its key from a compacted stream.
    pub fn is_delete(&self) -> bool {
        let last = self.labels.last().map(|it| (&it.0[..], &it.1[..]));
        millrace_wire::form::is_delete(&self.key, last, &self.value)
    }
}

/// The condition of an append: where the log must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expect {
    pub(super) offset: Offset,
    pub(super) epoch: Epoch,
}

impl Expect {
    /// The first record must get this offset.
    pub fn offset(offset: u64) -> Expect {
        let (offset, epoch) = (Offset(offset), Epoch(0));
        Expect { offset, epoch }
    }

    /// The first record must follow this one. If the log has dropped it, the error is `Truncated`.
    pub fn after(message: &Message) -> Expect {
        Expect::offset(message.offset.0.saturating_add(1)).epoch(message.epoch)
    }

    /// The epoch that the record before the offset must have.
    pub fn epoch(mut self, epoch: Epoch) -> Expect {
        self.epoch = epoch;
        self
    }
}

#[inline(always)]
pub(super) fn message_of(batch: &RecordBatch, offset: Offset, record: Record<'_>) -> Message {
    Message {
        shard: batch.shard,
        offset,
        epoch: batch.epoch,
        timestamp_us: record.timestamp,
        key: owned(record.key),
        labels: owned_labels(&record),
        value: owned(record.value),
    }
}

/// It takes fewer instructions than `to_vec`, above all for an empty key.
#[inline(always)]
fn owned(bytes: &[u8]) -> Vec<u8> {
    if bytes.is_empty() {
        Vec::new()
    } else {
        Box::<[u8]>::from(bytes).into_vec()
    }
}

#[inline(always)]
fn owned_labels(record: &Record<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
    // Unlike `collect`, this costs nothing for a record without labels.
    let mut labels = Vec::new();
    for (name, value) in record.labels() {
        labels.push((name.to_vec(), value.to_vec()));
    }
    labels
}

/// Checks a label update: it needs the key and time of the record to change, and has no value.
pub(super) fn check_update(update: &NewRecord) -> Result<(), Error> {
    let names_record = !update.key.is_empty() && update.timestamp_us.is_some();
    if names_record && !update.labels.is_empty() && update.value.is_empty() {
        return Ok(());
    }
    let rule = "it needs the key and the time of a record, and labels; it has no value";
    let fix = "read the record for its time, or send a new one";
    Err(Error::Setting("update", rule, fix))
}

/// How a producer works. Every setting has a default; durations are rounded to microseconds.
#[derive(Clone, Debug)]
pub struct ProducerConfig {
    options: ProducerOptions,
    /// No `linger` was set.
    pub(super) is_eager: bool,
    of_bucket_api: bool,
    pub(super) on_failure: Option<Handler>,
    pub(super) stream: Wanted,
    pub(super) connect_timeout: Duration,
    pub(super) credentials: Credentials,
}

impl Default for ProducerConfig {
    fn default() -> ProducerConfig {
        ProducerConfig::new()
    }
}

pub(super) fn us(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl ProducerConfig {
    /// The defaults.
    pub fn new() -> ProducerConfig {
        ProducerConfig {
            options: ProducerOptions::new(1),
            is_eager: true,
            of_bucket_api: false,
            on_failure: None,
            stream: Wanted::default(),
            connect_timeout: Duration::from_secs(10),
            credentials: Credentials::found(),
        }
    }

    /// Append to the stream of this name, whose shards and offsets count from 0. Default: the
    /// stream `default`.
    pub fn stream(mut self, name: impl Into<String>) -> ProducerConfig {
        self.stream = Wanted::Named(name.into());
        self
    }

    /// As `stream`, for a stream that was looked up before.
    #[doc(hidden)]
    pub fn within(mut self, scope: Scope) -> ProducerConfig {
        self.stream = Wanted::Found(scope);
        self
    }

    /// Marks the batches as those of a bucket's HTTP API.
    #[doc(hidden)]
    pub fn of_bucket_api(mut self) -> ProducerConfig {
        self.of_bucket_api = true;
        self
    }

    /// The ack level. Default: the cluster's default (`quorum` if `cluster.kind` is `set`).
    pub fn level(mut self, level: Level) -> ProducerConfig {
        self.options.level = Some(level);
        self
    }

    /// How batches are compressed. Default: uncompressed.
    pub fn codec(mut self, codec: Codec) -> ProducerConfig {
        self.options.codec = codec;
        self
    }

    /// How long a batch that is not full waits for more records. By default it waits only for the
    /// answers to the last batches that went to its leader: at most 1 ms, and 4 ms more for each
    /// further batch among them. A fast stream to more than 8 shards waits four times as long. No
    /// wait exceeds 200 ms.
    pub fn linger(mut self, linger: Duration) -> ProducerConfig {
        (self.options.linger_us, self.is_eager) = (us(linger), false);
        self
    }

    /// How long a record may wait for its ack. After that it is reported as failed, or its outcome
    /// as unknown. The time restarts while its shard acks or a slow line moves. Default: 30 s.
    pub fn timeout(mut self, timeout: Duration) -> ProducerConfig {
        self.options.timeout_us = us(timeout);
        self
    }

    /// Maximum records per batch; does not apply to transactions. Default: the cluster's limit.
    pub fn max_batch_records(mut self, records: u32) -> ProducerConfig {
        self.options.max_batch_records = records;
        self
    }

    /// Maximum bytes per batch before compression. Default: the cluster's limit.
    pub fn max_batch_bytes(mut self, bytes: usize) -> ProducerConfig {
        self.options.max_batch_bytes = bytes;
        self
    }

    /// Maximum batches in flight over all shards. Default: 32. One shard never has more than 5.
    pub fn max_in_flight(mut self, batches: usize) -> ProducerConfig {
        self.options.max_in_flight_batches = batches;
        self
    }

    /// Maximum bytes in flight. The default, 16 MiB, can only be lowered.
    pub fn max_in_flight_bytes(mut self, bytes: usize) -> ProducerConfig {
        self.options.max_in_flight_bytes =
            bytes.min(millrace_wire::limits::CONNECTION_APPEND_BYTES);
        self
    }

    /// Maximum memory for records without an outcome. A record counts with its bytes in the batch
    /// and 32 more, and a batch with 640 more. `send` waits at this limit. Default: 32 MiB.
    pub fn max_held_bytes(mut self, bytes: usize) -> ProducerConfig {
        self.options.max_held_bytes = bytes;
        self
    }

    /// Stop sending after the first record that fails or has an unknown outcome, so that no later
    /// record takes the place of a missing one. Default: each record has its own outcome.
    pub fn stop_at_failure(mut self) -> ProducerConfig {
        self.options.stop_at_failure = true;
        self
    }

    /// Calls `handler` for failed records whose `Pending` was dropped without returning the error.
    /// It gets the error and the number of records; a transaction counts as one. Default: a line on
    /// standard error, at most every 10 s.
    ///
    /// The producer waits while `handler` runs, so `handler` must not block or use the producer.
    pub fn on_failure(
        mut self,
        handler: impl Fn(Error, usize) + Send + Sync + 'static,
    ) -> ProducerConfig {
        self.on_failure = Some(Handler::new(handler));
        self
    }

    /// TLS, and who the client is. Default: a plain connection without a name.
    pub fn credentials(mut self, credentials: Credentials) -> ProducerConfig {
        self.credentials = credentials;
        self
    }

    /// How long `connect` waits for a node. Default: 10 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> ProducerConfig {
        self.connect_timeout = timeout;
        self
    }

    /// Reads from the acknowledged record on, with this producer's stream and credentials.
    pub fn reader_at(&self, ack: &Ack) -> ReaderConfig {
        let config = ReaderConfig::new(ack.shard.0).from_offset(ack.offset.0);
        let mut config = config.credentials(self.credentials.clone());
        config.stream = self.stream.clone();
        config.connect_timeout(self.connect_timeout)
    }

    /// The settings for a new session, with a fresh producer id.
    pub(super) fn options(&self) -> Result<ProducerOptions, Error> {
        let options = ProducerOptions {
            producer_id: millrace_wire::batch::producer_id(random_id(), self.of_bucket_api),
            ..self.options.clone()
        };
        let wrong = |key, rule, fix| Err(Error::Setting(key, rule, fix));
        if options.max_batch_records == 0 {
            return wrong("max_batch_records", "must not be 0", "name at least 1");
        }
        if options.max_in_flight_batches == 0 {
            return wrong("max_in_flight", "must not be 0", "name at least 1");
        }
        if options.timeout_us == 0 {
            return wrong("timeout", "must not be 0", "name at least a millisecond");
        }
        Ok(options)
    }
}

/// A random 64-bit id, so a collision with another producer or reader is very unlikely.
pub(super) fn random_id() -> u64 {
    let hasher = RandomState::new().build_hasher();
    hasher.finish().max(1)
}

/// The wall clock, microseconds since the Unix epoch. It may step in both directions.
pub(super) fn wall_clock_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, us)
}

/// The clock of timeouts: the wall-clock time at start plus the monotonic time since then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    start: Instant,
    start_us: u64,
}

impl Clock {
    pub(super) fn new() -> Clock {
        Clock {
            start: Instant::now(),
            start_us: wall_clock_us(),
        }
    }

    pub(super) fn now(&self) -> Time {
        Time(self.start_us).plus_us(us(self.start.elapsed()))
    }

    pub(super) fn instant(&self, time: Time) -> Instant {
        self.start + Duration::from_micros(time.since_us(Time(self.start_us)))
    }
}
