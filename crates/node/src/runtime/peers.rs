//! The frames between nodes.
//!
//! A connection begins in `dial.rs` or `hello.rs`, proves the secret in `trust.rs`, and compares
//! the node lists in `meeting.rs`. Then `peer.rs` or `star.rs` passes its frames to the logs.

pub(super) mod dial;
pub(super) mod grants;
pub(super) mod hello;
pub(super) mod meeting;
pub(super) mod peer;
pub(super) mod pool;
pub(super) mod star;
pub(super) mod trust;
