//! A simulated set or mesh: nodes with real shards, their clients, and the faults that hit them.
//!
//! Start with `world.rs`.

pub mod chaos;
pub mod client;
pub mod clock;
pub mod harm;
pub mod image;
pub mod known_disks;
pub mod node;
pub mod options;
pub mod producer;
pub mod reader;
pub mod resizing;
pub mod rest;
pub mod rot;
pub mod world;

mod world_client;
mod world_cursors;
mod world_node;
mod world_producer;
