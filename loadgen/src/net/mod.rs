//! Connections to running nodes: single requests, and their status.

pub mod credentials;
pub mod exchange;
pub mod nodes;
