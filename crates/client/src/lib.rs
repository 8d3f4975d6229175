//! The client: producers and readers as pure state machines, and a driver that does their I/O.
//!
//! A [`Session`] takes events and returns actions. [`Producing`] appends; its retries are
//! deduplicated, so a record is in the log once or not at all. [`Reading`] reads one shard.
//! [`merge`] combines the logs of several writing nodes into one application state.
//!
//! Applications use the [`driver`], which the crate `millrace` exports. To follow a record, read
//! `producing.rs`, `batching.rs`, `lane.rs` and `hub.rs`. `scouts.rs` moves a session between the
//! clusters of a star (a primary cluster and the secondary clusters that mirror it).

#![deny(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unsafe_code
)]

mod batching;
pub mod codec;
#[cfg(feature = "driver")]
#[allow(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unsafe_code
)]
pub mod driver;
mod event;
mod hub;
mod lane;
mod last_batch;
pub mod merge;
mod outbox;
mod packer;
mod pauses;
mod producing;
mod reading;
mod records;
mod requests;
mod routes;
mod scouts;
mod stamps;
#[doc(hidden)]
pub mod time;
#[cfg(feature = "driver")]
#[allow(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unsafe_code
)]
pub mod transport;

pub use batching::{NewRecord, shard_of_key};
pub use codec::Codec;
pub use event::{Action, Event, Failure, Session};
pub use lane::Done;
pub use producing::{ProducerOptions, Producing};
pub use reading::{At, Ends, Next, ReaderOptions, Reading, Start};
pub use records::RecordBatch;
pub use requests::{Replied, Requests};
pub use routes::{Refusal, Route, Routes};

#[cfg(test)]
mod test_kit;
