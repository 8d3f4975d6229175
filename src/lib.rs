//! The Rust client of millrace, a replicated log for Linux.
//!
//! A cluster keeps its records in *shards*. Each shard is an ordered log, and a record's *offset*
//! is its position there. A [`Producer`] appends records, and a [`Reader`] reads one shard or all
//! shards of a stream. Both find the leaders and retry by themselves. They run on tokio;
//! [`blocking`] has the same client for programs without an async runtime.
//!
//! With `default-features = false, features = ["client"]`, a program builds only the client, and
//! not the server.
//!
//! # Append and read
//!
//! ```no_run
//! use millrace::{Producer, ProducerConfig, Reader, ReaderConfig, RecordRef};
//!
//! async fn example() -> millrace::Result<()> {
//!     let nodes = "10.0.0.1:7200,10.0.0.2:7200";
//!     let producer = Producer::connect(nodes, &ProducerConfig::new()).await?;
//!
//!     // The first await queues the record. The second waits until the cluster has stored it.
//!     let ack = producer.send("hello".into()).await?.await?;
//!     println!("stored at {ack}");
//!
//!     // Many records in one call are much faster.
//!     let readings = Vec::from_iter((0..1000).map(|number| format!("reading {number}")));
//!     let records = readings.iter().map(|text| RecordRef::new(text).key("sensor-1"));
//!     producer.send_many(records).await?;
//!     producer.finish().await?; // fails if any record failed
//!
//!     let config = ReaderConfig::all().group("billing").follow();
//!     let mut reader = Reader::connect(nodes, &config).await?;
//!     while let Some(records) = reader.receive().await? {
//!         for (shard, offset, record) in &records {
//!             println!("{shard}:{offset} {}", String::from_utf8_lossy(record.value));
//!         }
//!         reader.done()?; // commits in the background
//!     }
//!     reader.finish().await
//! }
//! ```
//!
//! **End a producer with [`Producer::finish`].** `send` only queues a record, and records that are
//! still queued when the runtime shuts down are lost. A failure that no [`Pending`] returns goes to
//! standard error, or to [`ProducerConfig::on_failure`].
//!
//! Records with the same key go to the same shard, so they stay in order.
//!
//! # Outcomes
//!
//! | outcome of a record | meaning |
//! |---|---|
//! | an [`Ack`] | It is in the log, and as durable as the producer's [`Level`] says. |
//! | [`ErrorKind::UnknownOutcome`] | It is in the log once or not at all. |
//! | any other [`Error`] | It is not in the log. |
//!
//! A producer's own retries do not duplicate records. Each log remembers its last 1,024 producers,
//! or fewer with small blocks. If it forgets a producer before a retry arrives, the outcome is
//! unknown. A record that your program sends again is a new record.
//!
//! # Where to look next
//!
//! | to | use |
//! |---|---|
//! | choose durability, compression and timeouts | [`ProducerConfig`] |
//! | give an application its own name, retention and rights | [`Streams`] |
//! | read all shards, or share them with workers | [`ReaderConfig::all`], [`ReaderConfig::group`] |
//! | send at the highest rate | [`Producer::send_many`], [`Bulk`] |
//! | append several records, all or none | [`Producer::transaction`] |
//! | start at an offset or a time, or after a record | [`ReaderConfig`] |
//! | see every acknowledged record (a linearizable read) | [`ReaderConfig::confirmed`] |
//! | read without copying each record | [`Reader::next_batch`] |
//! | connect with TLS or a token | [`Credentials`] |
//! | combine the logs of a mesh, where every node takes writes | [`merge`] |
//!
//! In the repository, `docs/start/guide.md` starts a cluster, and `docs/clients/rust.md` describes
//! the client in full. The server's modules are internal and hidden here.
//! `docs/internals/architecture.md` explains them, and `docs/internals/contributing.md` says where
//! a change belongs.

#[cfg(feature = "client")]
#[doc(inline)]
pub use {
    millrace_client::driver::tokio::{Pending, PendingBulk, Producer, Reader, Transaction},
    millrace_client::driver::{
        Ack, Addresses, ClientError as Error, Cursor, CursorSetting, Cursors, CursorsConfig,
        ErrorKind, Expect, Message, ProducerConfig, ReaderConfig, ReaderStream, Retention, Stopper,
        StreamInfo, Streams, StreamsConfig,
    },
    millrace_client::transport::{Credentials, CredentialsError},
    millrace_client::{
        Begin, Bookmark, BookmarkError, Bulk, Codec, Ends, Failure, NewRecord, Notice, RecordBatch,
        RecordRef, Records, Start, merge, shard_of_key,
    },
    millrace_wire::body::{MetadataOk, NodeAddress},
    millrace_wire::code::{Code, Retry},
    millrace_wire::record::Record,
    millrace_wire::types::{Epoch, Level, NodeId, Offset, OriginId, ReadLevel, ShardId, Tick},
};

/// ```no_run
/// use millrace::ProducerConfig;
/// use millrace::blocking::{Producer, Reader};
///
/// fn main() -> millrace::Result<()> {
///     let config = ProducerConfig::new();
///     let producer = Producer::connect("127.0.0.1:7200", &config)?;
///     let ack = producer.send("hello".into())?.wait()?;
///     producer.finish()?;
///
///     let mut reader = Reader::connect("127.0.0.1:7200", &config.reader_at(&ack))?;
///     while let Some(message) = reader.next_record()? {
///         println!("{}", String::from_utf8_lossy(&message.value));
///     }
///     Ok(())
/// }
/// ```
#[cfg(feature = "client")]
#[doc(inline)]
pub use millrace_client::driver::blocking;

/// The result of a call of the client.
#[cfg(feature = "client")]
pub type Result<T, E = Error> = core::result::Result<T, E>;

// The modules in `crates/`, for the command, the tests and the benchmarks.

#[doc(hidden)]
pub mod client {
    pub use millrace_client::*;
    #[cfg(feature = "node")]
    pub use millrace_gateway::lines::{json, text};
}

#[cfg(feature = "client")]
#[doc(hidden)]
pub use millrace_client::transport;
#[cfg(feature = "engine")]
#[doc(hidden)]
pub use millrace_engine::{
    buffers, faults, journal, link, membership, placement, recover, replica, shard, star, trouble,
    wal,
};
#[cfg(feature = "node")]
#[doc(hidden)]
pub use millrace_forward::{bucket, rules as forward};
#[cfg(feature = "node")]
#[doc(hidden)]
pub use millrace_gateway as gateway;
#[cfg(feature = "node")]
#[doc(hidden)]
pub use millrace_kafka as kafka;
#[cfg(feature = "node")]
#[doc(hidden)]
pub use millrace_node::{
    admin, atomic_file, config, datadir, init, local, machine, offline, plans, reactor, runtime,
    security, status, status_json,
};
#[cfg(feature = "node")]
#[doc(hidden)]
pub use millrace_operator as operator;
#[doc(hidden)]
pub use millrace_wire::{self as wire, limits, types};
