//! What a log that was restored from a backup starts with: its checkpoint and its topology.
//!
//! The backup's history may have gone on after the backup, and readers may have seen that part. So
//! a restored log that takes appends never continues with the next epoch or topology version.
//! `offline/restore.rs` copies the files; the simulator restores through this module too.

use crate::replica::fresh_epoch;
use crate::star::change::{self, Order, Plan, Planned};
use millrace_wire::checkpoint::{Checkpoint, History, LogStart};
use millrace_wire::cursors::Name;
use millrace_wire::membership::roster::Roster;
use millrace_wire::topology::{Topology, Version};
use millrace_wire::types::{LogId, Time};

/// The name of the cursor with which a restore suspends a log's retention.
pub const HOLD: &str = "restore-hold";
/// That cursor counts only with this mark. The mark stops the trims of other marked cursors, and
/// only an operator may set or delete it.
pub const HOLD_MARK_S: u32 = u32::MAX;

/// [`HOLD`] as the name of a cursor.
pub fn hold_name() -> Name {
    Name::new(HOLD).expect("it is a name")
}

/// A log whose blocks were copied from a backup.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The log that the backup holds.
    pub log: LogId,
    /// The nodes that hold the log in the new cluster.
    pub roster: Roster,
    /// The position of its first block.
    pub start: LogStart,
    /// The position after its last block.
    pub end: LogStart,
    /// The topology that it knows, in a star.
    pub topology: Option<Topology>,
    /// Whether it follows the primary of a star, and so continues the backup's own history.
    pub is_mirror: bool,
}

impl Restored {
    /// The checkpoint that marks all blocks as committed.
    pub fn checkpoint(self, now: Time) -> Checkpoint {
        let last = self.end.prev_epoch;
        let promised = if self.is_mirror {
            last
        } else {
            fresh_epoch(last, now)
        };
        let mut checkpoint = Checkpoint {
            log: self.log,
            sequence: 1,
            promised,
            log_start: self.start,
            scan_from: self.end.block,
            high_watermark: self.end.block,
            history: History::Whole,
            clean: true,
            topology: self.topology,
            ..Checkpoint::default()
        };
        checkpoint.set_roster(self.roster);
        checkpoint
    }

    /// The checkpoint of a node that does not hold the log. It shows that the log is not new.
    pub fn idle_checkpoint(self) -> Checkpoint {
        let mut checkpoint = Checkpoint {
            log: self.log,
            sequence: 1,
            history: History::Lost,
            clean: true,
            topology: self.topology,
            ..Checkpoint::default()
        };
        checkpoint.set_roster(self.roster);
        checkpoint
    }
}

/// The topology for leaving a star: a forced promotion that lists only the restored cluster. That
/// cluster then dials no other cluster, and the others ignore a topology that does not list them.
/// None if the cluster does not fit a topology.
pub fn alone(cluster: Planned, after: Version) -> Option<Topology> {
    let id = cluster.id;
    let plan = Plan {
        clusters: vec![cluster],
        edges: Vec::new(),
    };
    let founded = change::next(None, id, &Order::Apply(plan)).ok()?;
    let version = after.forced(0);
    Some(Topology {
        version,
        reign: version,
        ..founded
    })
}
