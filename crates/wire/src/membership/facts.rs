//! What a node tells a peer about itself when they meet.
//!
//! The facts travel at the end of a `Disks` frame (`layout.rs`). `engine/src/membership.rs`
//! decides what follows from them.

use crate::body::BodyError;
use crate::field::{Field, struct_fields};

/// The limits above which a node trims its logs. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrimLimits {
    /// Bytes of records in one log.
    pub bytes: Option<u64>,
    /// The age of a segment, seconds.
    pub age_s: Option<u64>,
}

impl TrimLimits {
    /// The larger of each limit. The result keeps every record that either side keeps.
    pub fn widest(self, other: TrimLimits) -> TrimLimits {
        let larger = |one: Option<u64>, two: Option<u64>| Some(one?.max(two?));
        TrimLimits {
            bytes: larger(self.bytes, other.bytes),
            age_s: larger(self.age_s, other.age_s),
        }
    }
}

/// Set in `NodeFacts::finalized` if the node has `log.pack` on. No capability has this bit.
pub const PACKS: u64 = 1;

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// The capabilities that the node has finalized, and [`PACKS`].
    pub finalized: u64,
    /// Whether its disk was blank when its process started.
    pub started_blank: bool,
    /// Its own retention.
    pub trims: TrimLimits,
}

struct_fields! {
    NodeFacts { finalized, started_blank, trims }
}
