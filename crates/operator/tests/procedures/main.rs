//! The refusals and variants of the operator's procedures, as tables.
//!
//! A row changes the status documents of a sound cluster, runs a command, and names words that must
//! follow. `scene.rs` has the documents, and `table.rs` the world in which the command runs.

mod diverge;
mod init;
mod nodes;
mod others;
mod recover;
mod resize;
mod scene;
mod star;
mod table;
mod tokens;
