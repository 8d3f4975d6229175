//! Starts the lab's TCP proxy for a test.

use super::ports;
pub use lab::net::relay::{Connection, Direction, Relay};
use std::sync::Arc;

/// Bytes that a proxy carries at once, unless it imitates packets.
pub const PIECE_BYTES: usize = 64 << 10;

/// A proxy on a reserved port in front of `target`. `serve` carries each connection.
pub fn start(target: &str, serve: impl Fn(&Arc<Connection>) + Send + Sync + 'static) -> Relay {
    let address = ("127.0.0.1", ports::reserve(1));
    Relay::start(address, target, serve).expect("a reserved port")
}
