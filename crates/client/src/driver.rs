//! Connects the sessions of `lib.rs` to sockets and a clock. It makes no decisions.
//!
//! [`tokio`] is the driver. [`blocking`] runs it on a thread, for programs without an async
//! runtime. Both take the settings of `setup.rs` and return the errors of `error.rs`.

mod addresses;
pub mod blocking;
mod confirming;
mod cursors;
mod engine;
mod error;
mod failures;
#[doc(hidden)]
pub mod frames;
mod growth;
#[doc(hidden)]
pub mod handle;
mod opening;
mod pending;
mod pools;
mod producer;
mod reader;
mod reader_config;
mod setup;
#[doc(hidden)]
pub mod socket;
mod stream;
mod stream_room;
mod streams;
pub mod tokio;

pub use crate::transport::{Credentials, CredentialsError};
pub use addresses::Addresses;
pub use cursors::{Cursor, CursorSetting, Cursors, CursorsConfig};
pub use error::{Error as ClientError, ErrorKind, in_time};
pub use handle::Stopper;
pub use reader_config::ReaderConfig;
pub use setup::{Ack, Expect, Message, ProducerConfig};
pub use stream::ReaderStream;
pub use streams::{Retention, StreamInfo, Streams, StreamsConfig};
