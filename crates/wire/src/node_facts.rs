//! What a node tells a peer about itself when they meet.
//!
//! The facts travel at the end of a `Disks` frame (`node_list.rs`), and only to a peer with the
//! capability `SharedFacts`. `engine/src/membership.rs` decides what follows from them.

use super::body::BodyError;
use super::field::Field;

/// The limits above which a node trims its logs. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrimLimits {
    /// Bytes of records in one log.
    pub bytes: Option<u64>,
    /// The age of a segment, seconds.
    pub age_s: Option<u64>,
}

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// The capabilities that the node has finalized.
    pub finalized: u64,
    /// Whether its disk was blank when its process started.
    pub started_blank: bool,
    /// Its own retention.
    pub trims: TrimLimits,
}

impl Field for NodeFacts {
    fn put(&self, out: &mut Vec<u8>) {
        self.finalized.put(out);
        self.started_blank.put(out);
        self.trims.bytes.put(out);
        self.trims.age_s.put(out);
    }
    fn take(from: &mut &[u8]) -> Result<NodeFacts, BodyError> {
        Ok(NodeFacts {
            finalized: Field::take(from)?,
            started_blank: Field::take(from)?,
            trims: TrimLimits {
                bytes: Field::take(from)?,
                age_s: Field::take(from)?,
            },
        })
    }
}
