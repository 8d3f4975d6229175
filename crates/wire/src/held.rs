//! Changes of cursors that no committed block holds, as frames and checkpoints carry them.
//!
//! ```text
//! table  reign u64, epoch u32, count u64, list(entry, decided_in u32)
//! ```
//!
//! A table is overwritten in place, so it needs no free space. `cursors.rs` has the entry,
//! `engine/src/shard/held.rs` fills the table, and `engine/src/replica/held.rs` spreads it.

use super::body::BodyError;
use super::cursors::Entry;
use super::field::{Field, struct_fields};
use crate::topology::Version;
use crate::types::Epoch;

/// Orders the tables of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldStamp {
    /// The reign (`Topology::reign`) of the leader that made the table.
    pub reign: Version,
    /// That leader's epoch; 0 if there is no table.
    pub epoch: Epoch,
    /// Counts that leader's tables, from 1.
    pub count: u64,
}

/// A cursor that is ahead of the committed blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldEntry {
    /// The cursor. Of two entries of one epoch, the later one has the higher `moved_us`.
    pub entry: Entry,
    /// The last epoch whose leader had this as the cursor's newest entry.
    pub decided_in: Epoch,
}

/// See the module. A table replaces all earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldTable {
    /// Which table this is.
    pub stamp: HeldStamp,
    /// The cursors, by name.
    pub entries: Vec<HeldEntry>,
}

struct_fields! {
    HeldStamp { reign, epoch, count }
    HeldEntry { entry, decided_in }
    HeldTable { stamp, entries }
}

impl HeldTable {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }
}

#[cfg(test)]
pub(crate) mod tests {
    //! Tests of the table's place in a checkpoint.

    use super::*;
    use crate::checkpoint::{self, Checkpoint};
    use crate::cursors::Name;
    use crate::types::Offset;

    pub(crate) fn example() -> HeldTable {
        let entry = Entry {
            name: Name::new("billing").unwrap(),
            offset: Offset(0x0a0b),
            epoch: Epoch(3),
            holder: 0x0c0d,
            moved_us: 0x0e0f,
            trim_after_s: Some(9),
        };
        let (reign, epoch, decided_in) = (Version(7), Epoch(5), Epoch(4));
        HeldTable {
            stamp: HeldStamp {
                reign,
                epoch,
                count: 2,
            },
            entries: vec![HeldEntry { entry, decided_in }],
        }
    }

    #[test]
    fn a_checkpoint_keeps_each_table_that_it_has_room_for() {
        let (mut table, mut bytes) = (example(), [0; 4096]);
        for count in 0..=64 {
            table.entries = vec![example().entries[0]; count];
            let saved = Checkpoint {
                held: Some(table.clone().into()),
                ..Checkpoint::default()
            };
            checkpoint::write(&mut bytes, &saved);
            let has_room = saved.has_room_for(&table);
            assert_eq!(
                (has_room, bytes[4]),
                if count <= 62 { (true, 17) } else { (false, 1) }
            );
            let read = checkpoint::read(&bytes).expect("a sound copy");
            assert_eq!(read.held, saved.held.filter(|_| has_room));
        }
    }
}
