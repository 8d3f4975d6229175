//! The process and its machine: checks before the start, signals and resources.

pub(super) mod founding;
pub(super) mod kernel;
pub(super) mod notify;
pub(super) mod options;
pub mod preflight;
pub(super) mod resources;
pub mod secret;
pub(super) mod signals;
