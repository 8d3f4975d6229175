//! The client: producers and readers as pure state machines, and a driver that does their I/O.
//!
//! A [`Session`] takes events and returns actions. [`Producing`] appends; its retries are
//! deduplicated, so a record is in the log once or not at all. `consuming.rs` is the reader.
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

pub mod codec;
#[doc(hidden)]
pub mod consuming;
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
pub mod merge;
mod packer;
mod producing;
mod reading;
mod requests;
#[doc(hidden)]
pub mod snapshots;
#[doc(hidden)]
pub mod streams;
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

pub use codec::Codec;
pub use consuming::Notice;
pub use event::{Action, Event, Failure, Session};
pub use hub::routes::{Refusal, Route, Routes};
pub use hub::scope::Scope;
pub use producing::batching::shard_of_key;
pub use producing::bulk::Bulk;
pub use producing::lane::Done;
pub use producing::records::{NewRecord, RecordRef};
pub use producing::{ProducerOptions, Producing};
pub use reading::all::{ReadingAll, Taken};
pub use reading::begin::{Begin, Bookmark, BookmarkError};
pub use reading::records::{RecordBatch, Records};
pub use reading::{At, Ends, Next, ReaderOptions, Reading, Start};
pub use requests::{Replied, Requests, cursor_request};

#[cfg(test)]
mod test_kit;
