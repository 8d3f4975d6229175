//! Connects the sessions of `client.rs` to sockets and a clock. It makes no decisions.
//!
//! [`tokio`] is the driver. [`blocking`] runs it on a thread, for programs without an async
//! runtime. Both take the settings of `setup.rs` and return the errors of `error.rs`.

#[cfg(feature = "client")]
mod addresses;
#[cfg(feature = "client")]
pub mod blocking;
#[cfg(feature = "client")]
mod confirming;
#[cfg(feature = "client")]
mod cursors;
#[cfg(feature = "client")]
mod error;
#[cfg(feature = "client")]
mod failures;
#[cfg(feature = "client")]
mod frames;
#[cfg(feature = "client")]
mod setup;
#[cfg(feature = "client")]
mod socket;
#[cfg(feature = "client")]
mod stream;
#[cfg(feature = "client")]
pub mod tokio;

#[cfg(feature = "client")]
pub use crate::transport::{Credentials, CredentialsError};
#[cfg(feature = "client")]
pub use addresses::Addresses;
#[cfg(feature = "client")]
pub use cursors::{Cursor, CursorSetting, Cursors, CursorsConfig};
#[cfg(feature = "client")]
pub use error::{Error as ClientError, ErrorKind, in_time};
#[cfg(feature = "client")]
pub use setup::{Ack, Expect, Message, ProducerConfig, ReaderConfig};
#[cfg(feature = "client")]
pub use stream::ReaderStream;
