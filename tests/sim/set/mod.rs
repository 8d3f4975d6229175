//! The simulated world: sites of nodes with real shards, their clients, and their faults.
//!
//! Start with `world.rs`.

pub mod chaos;
pub mod client;
pub mod clock;
pub mod harm;
pub mod image;
pub mod known_disks;
pub mod limits;
pub mod node;
pub mod options;
pub mod producer;
pub mod reader;
pub mod resizing;
pub mod rest;
pub mod rot;
pub mod sites;
pub mod tenants;
pub mod world;

mod erasures;
mod late_requests;
mod old;
mod salvaged;
mod world_client;
mod world_confirmed;
mod world_cursors;
mod world_held;
mod world_node;
mod world_producer;
mod world_star;
