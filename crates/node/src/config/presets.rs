//! Presets: named sets of values for one way of use (`link.preset`).
//!
//! A preset overrides the defaults; file, variables and flags override its keys one by one. If an
//! override conflicts with another key of the preset, the configuration is refused, never adjusted.
//! Presets also set `log` keys, because block size and batch timeout determine how a link behaves.
//! Block limits must match across the cluster, so give all nodes the same preset.

/// A named set of values that replace defaults.
#[derive(Clone, Copy, Debug)]
pub struct Preset {
    /// The value of `link.preset` that selects it.
    pub name: &'static str,
    /// What it is for.
    pub meaning: &'static str,
    /// Keys with their values; all are whole numbers.
    pub values: &'static [(&'static str, i64)],
}

/// The presets that `link.preset` accepts.
pub const PRESETS: &[Preset] = &[
    Preset {
        name: "shanghai",
        meaning: "blocks of 100 records, and credit for one block",
        values: &[
            ("link.initial_credit", 100),
            ("link.max_batch_size", 100),
            ("link.max_batch_bytes", 1_048_576),
            ("log.batch_timeout_ms", 10),
            ("link.rpc_timeout_ms", 5_000),
            ("link.retry_backoff_ms", 1_000),
        ],
    },
    // It keeps the default credit of 262,144 records: a credit of 100 is less than one such block.
    Preset {
        name: "throughput",
        meaning: "fuller blocks: 1,000 records, up to 100 ms",
        values: &[
            ("link.max_batch_size", 1_000),
            ("log.batch_timeout_ms", 100),
        ],
    },
    Preset {
        name: "latency",
        meaning: "small blocks at once: 10 records, up to 1 ms",
        values: &[("link.max_batch_size", 10), ("log.batch_timeout_ms", 1)],
    },
    // The window is rate times round trip, so 250 MB/s over 300 ms needs 75 MB. Credit returns only
    // when the follower acks a block, which is later than the block's arrival. So the window is
    // doubled, and rounded up to 160 MiB. The record credit assumes 100 bytes per record. A distant
    // peer also gets a longer timeout.
    Preset {
        name: "wan",
        meaning: "credit and timeouts for round trips of up to 300 ms",
        values: &[
            ("link.initial_credit", 1_677_722),
            ("link.initial_credit_bytes", 167_772_160),
            ("log.batch_timeout_ms", 20),
            ("link.rpc_timeout_ms", 15_000),
            ("link.retry_backoff_ms", 2_000),
        ],
    },
    // Smaller blocks and less credit save about 64 MiB of buffers per log. Segment files, including
    // preallocated spares, are a quarter of the default size. The uplink is intermittent, so the
    // node retries less often. Fewer checkpoints spare its flash memory.
    Preset {
        name: "edge",
        meaning: "a small machine: little memory and disk, an uplink that comes and goes",
        values: &[
            ("log.segment_bytes", 16_777_216),
            ("log.max_block_bytes", 262_144),
            ("link.max_batch_size", 65_536),
            ("log.write_depth", 4),
            ("log.checkpoint_interval_ms", 10_000),
            ("link.initial_credit", 65_536),
            ("link.initial_credit_bytes", 4_194_304),
            ("link.rpc_timeout_ms", 10_000),
            ("link.retry_backoff_ms", 5_000),
        ],
    },
];

/// The preset with this name.
pub fn find(name: &str) -> Option<&'static Preset> {
    PRESETS.iter().find(|preset| preset.name == name)
}

/// The names of all presets, for a refusal.
pub fn names() -> String {
    let names: Vec<&str> = PRESETS.iter().map(|preset| preset.name).collect();
    names.join(", ")
}
