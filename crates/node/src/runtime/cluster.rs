//! What the node knows of itself and of its cluster. All threads share it, and it has no sockets.
//!
//! Start with `node.rs`.

pub(super) mod members;
pub(super) mod node;
pub(super) mod pool;
pub(super) mod resize;
pub(super) mod status;
pub(super) mod streams;
