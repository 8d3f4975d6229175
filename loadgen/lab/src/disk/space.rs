//! Checks the free space before an experiment starts.
//!
//! Each node writes every record once and preallocates segments. Too little space for the nodes is
//! an error. Too little for the load is a warning: the load ends early, which only spoils its
//! figure.

use std::io::{self, Write};
use std::path::Path;

use loadgen::Failure;
use loadgen::measure::usage::free_bytes;

/// What the nodes need before the first record: ready segments, and what a load leaves free.
const BASE_BYTES: u64 = 2_500_000_000;
const NODE_BYTES: u64 = 1_000_000_000;

/// More than a closed loop ever reached for one node, bytes a second.
const FASTEST_NODE: u64 = 450_000_000;

/// Bytes of a record besides its value, headers and padding included, at most.
const RECORD_MORE: u64 = 33;

/// What `nodes` nodes write of a load of so many records of `record_bytes` a second at most.
pub fn written(nodes: u64, record_bytes: u64, rate: Option<f64>, seconds: f64) -> u64 {
    let bytes = (record_bytes + RECORD_MORE) as f64;
    let fastest = FASTEST_NODE as f64;
    // A closed loop of small records is bound by what makes them.
    let per_s = rate.unwrap_or(4e6) * bytes * 1.25;
    (nodes as f64 * per_s.min(fastest) * seconds) as u64
}

/// Says what is needed; refused if there is not enough for `nodes` nodes at all.
pub fn check(work: &Path, nodes: u64, written: u64) -> Result<(), Failure> {
    let least = BASE_BYTES + nodes * NODE_BYTES;
    let gb = |bytes: u64| bytes as f64 / 1e9;
    let Some(free) = free_bytes(work) else {
        let text = format!("--work {}: cannot read its free space", work.display());
        return Err(Failure::BadInput(text));
    };
    let (place, need) = (work.display(), least + written);
    if free < least {
        return Err(Failure::Failed(format!(
            "{:.1} GB are needed at least in {place}, {:.1} GB are free; name a folder with more \
             room",
            gb(least),
            gb(free)
        )));
    }
    let note = if free < need {
        ": a load that runs out of space ends early and does not count"
    } else {
        ""
    };
    let (need, free) = (gb(need), gb(free));
    let line =
        format!("space       at most {need:.1} GB needed in {place}, {free:.1} GB free{note}");
    let _ = writeln!(io::stderr(), "{line}");
    Ok(())
}
