//! What the engine runs on in a simulation: randomness, memory, disk and network.
//!
//! Nothing here has a clock, a thread or a file. The fuzz targets include this folder too, so only
//! its tests may use the rest of the simulator. Start with `disk.rs`.

pub mod buffers;
pub mod content;
pub mod disk;
pub mod disk_crash;
mod disk_dense;
mod disk_journal;
pub mod disk_options;
mod disk_packed;
pub mod framing;
pub mod network;
pub mod network_parts;
pub mod rng;

#[cfg(test)]
mod disk_tests;
#[cfg(test)]
mod network_tests;
