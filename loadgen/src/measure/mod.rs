//! The measurements of a running load: counts, latencies, and the resources that the nodes use.

pub mod progress;
pub mod stats;
pub mod timeline;
pub mod usage;
pub mod window;
