//! The library of the fuzz targets. Read `targets/mod.rs` next.

#[allow(dead_code, reason = "the simulator uses the rest")]
#[path = "../../sim/parts/mod.rs"]
mod parts;
mod targets;

pub use targets::*;
