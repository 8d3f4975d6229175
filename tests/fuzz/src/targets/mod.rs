//! The bodies of the fuzz targets. Each must handle arbitrary bytes.
//!
//! A target takes foreign bytes as they are, and again with their lengths and CRCs corrected
//! (`checksums.rs`), to reach the code behind the checks. It asserts that nothing panics, accepted
//! values round-trip, and invariants hold. `cargo fuzz` drives these functions (`fuzz_targets`),
//! and `tests/sim/corpora.rs` plays the corpora through them on stable. Read `input.rs` next.

pub mod block;
pub mod client;
#[cfg(feature = "node")]
pub mod config;
pub mod files;
#[cfg(feature = "node")]
pub mod forward;
pub mod frame;
#[cfg(feature = "node")]
pub mod gateway;
#[cfg(feature = "node")]
pub mod json;
#[cfg(feature = "node")]
pub mod kafka;
pub mod peer;
#[cfg(feature = "node")]
pub mod plans;
#[cfg(feature = "node")]
pub mod security;
#[cfg(feature = "node")]
pub mod tls;

mod checksums;
mod input;
mod logs;
mod peer_frames;
