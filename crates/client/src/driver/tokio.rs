//! The client for tokio. Connect inside a runtime with I/O and time enabled.

pub use super::pending::{Pending, PendingBulk};
pub use super::producer::{Producer, Transaction};
pub use super::reader::Reader;
