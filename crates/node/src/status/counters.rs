//! The counters of a node's process.
//!
//! A row of the table below makes the field that the cores increment, the key in `counters` of the
//! status document, and the metric. The counters of a log are in the engine's `shard/status.rs`.

use crate::counter::SplitCounter;
use std::sync::atomic::{AtomicU64, Ordering};

/// A row has the field, its type, its name in the status and among the metrics, and its help.
macro_rules! process_counters {
    ($($field:ident: $kind:ty, $name:literal, $help:literal;)*) => {
        /// Counts of the process since its start.
        #[derive(Debug, Default)]
        pub struct ProcessCounters {
            $(#[doc = $help] pub $field: $kind,)*
        }

        impl ProcessCounters {
            /// The name and the help of each counter.
            pub const HELP: &[(&str, &str)] = &[$(($name, $help)),*];

            /// The name and the value of each counter.
            pub fn read(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$(($name, self.$field.load(Ordering::Relaxed))),*].into_iter()
            }
        }
    };
}

process_counters! {
    bad_frames: AtomicU64, "bad_frames", "Frames refused for their CRC or lengths";
    unknown_frames: AtomicU64, "unknown_frames", "Frames of a type not known here";
    shortcut_frames: AtomicU64, "shortcut_frames", "Small frames of logs that shared a connection";
    refused_peers: AtomicU64, "refused_peers", "Nodes refused at their first frame";
    accepted: AtomicU64, "connections_accepted", "Connections accepted";
    refused: AtomicU64, "connections_refused",
        "Connections closed because a core reached its connection limit";
    sends_uncopied: SplitCounter, "zero_copy_sends_uncopied",
        "Zero-copy sends that the kernel made without a copy";
    sends_copied: SplitCounter, "zero_copy_sends_copied",
        "Zero-copy sends that the kernel copied after all";
    sends_refused: AtomicU64, "zero_copy_sends_refused",
        "Zero-copy sends that the kernel refused";
}
