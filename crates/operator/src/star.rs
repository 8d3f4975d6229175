//! `millrace star`: changes a star, a primary cluster and the secondaries that mirror it.
//!
//! An *order* is a request to change the star's topology. A node checks an order against its own
//! log only. These commands add the checks that need the status of other nodes, send the order, and
//! wait until it has taken effect. Without `--yes` they stop after the checks. Read `star/watch.rs`
//! first, then the file of each subcommand.

mod add;
mod apply;
mod order;
pub mod problems;
mod promote;
pub mod rejoin;
mod switch;
mod watch;

pub use add::add;
pub use apply::apply;
pub use order::refusal;
pub use promote::promote;
pub use switch::switch;
pub(crate) use watch::decode;
pub use watch::{Seen, Watch};
