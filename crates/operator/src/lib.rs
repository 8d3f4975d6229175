//! The operator's procedures: everything that a command decides about a running cluster.
//!
//! A procedure is a short sequence of *stages*. A stage is a pure function from a [`Survey`] of the
//! nodes to the next [`Step`]. One loop, in [`stage`], takes the surveys and carries the steps out
//! in a [`World`]. The command's world has sockets, and a test's world has none: this crate has no
//! socket, clock or thread. Only `backup` and `restore` reach files, through `node/src/offline`.
//! Read `stage.rs` first, then `recover.rs`.

#![deny(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unsafe_code
)]

/// Says a formatted line of the command's result.
macro_rules! say {
    ($world:expr, $($text:tt)*) => {
        $world.say($crate::Line::Text(format!($($text)*)))
    };
}

/// Makes a formatted remark.
macro_rules! note {
    ($world:expr, $($text:tt)*) => {
        $world.say($crate::Line::Note(format!($($text)*)))
    };
}

pub mod backfill;
pub mod backup;
pub mod diverge;
mod failure;
pub mod finalize;
pub mod health;
pub mod join;
pub mod link;
pub mod node;
mod order;
pub mod promote;
pub mod recover;
pub mod replace;
pub mod resize;
pub mod restore;
pub mod salvage;
pub mod scrub;
pub mod stage;
pub mod star;
pub mod streams;
mod survey;
pub mod text;
pub mod tokens;
mod world;

pub use failure::{Ended, Failure, Kind};
pub use order::{Order, Orders, Outcome, Recipient, Reply};
pub use stage::{Next, Step, Stop};
pub use survey::{Ask, Running, Survey, newest};
pub use world::{Answer, Line, World};
