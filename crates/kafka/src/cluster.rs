//! What the port knows of its cluster, and how it asks the cores.
//!
//! | file | owns |
//! |---|---|
//! | `topics.rs` | the topics, which follow the catalog |
//! | `leaders.rs` | the brokers, and the leader of each log |
//! | `lines.rs` | one thread's connections to cores |
//! | `shards.rs` | the reads of one shard over those connections |
//! | `tails.rs` | one thread's waiting reads, which its consumers share |

pub mod leaders;
pub mod lines;
pub mod shards;
pub mod tails;
pub mod topics;
