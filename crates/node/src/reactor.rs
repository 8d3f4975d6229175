//! The event loop of one core: its io_uring, tasks, timers, sockets and buffers.
//!
//! It knows nothing about logs, frames or the configuration. Each core has its own loop. Other
//! threads reach a core only through its bell (`bell.rs`) and its lanes (`lane.rs`). A task must
//! never block: `blocking.rs` has threads for that.
//!
//! Start with `reactor/event_loop.rs`, then read `tasks.rs` and `ring.rs`.

pub(crate) mod bell;
pub(crate) mod blocking;
pub(crate) mod buffers;
pub(crate) mod cpu_time;
pub(crate) mod event_loop;
pub(crate) mod lane;
pub(crate) mod local;
pub(crate) mod memory;
pub mod names;
pub(crate) mod ring;
pub(crate) mod socket;
pub(crate) mod stages;
pub(crate) mod stopwatch;
pub(crate) mod tasks;
pub(crate) mod timer;
pub(crate) mod turn_clock;
