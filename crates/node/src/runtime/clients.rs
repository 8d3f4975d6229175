//! The frames of clients, and the rights that they need.
//!
//! Start with `client.rs`.

pub(super) mod access;
pub(super) mod client;
pub(super) mod metadata;
pub(super) mod stream_room;
pub(super) mod tokens;
