//! What a disk remembers of `millrace recover`, which gives a cluster a new random number.
//!
//! The nodes that took no part keep the old number, so the others refuse them (`list.rs`). Such a
//! node is *shut out* once a disk of its own list tells it so. `engine/src/recover.rs` has the
//! steps of the command.

use crate::body::{BodyError, Disks};
use crate::faults::{Fault, active};
use crate::field::{Field, struct_fields};
use crate::membership::list::Membership;
use crate::types::NodeId;

/// The recoveries that a disk took part in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recoveries {
    /// The cluster's former numbers, oldest first.
    pub formers: Vec<u64>,
    /// The disks that took part in the last one.
    pub disks: Vec<u64>,
}

struct_fields! { Recoveries { formers, disks } }

impl Recoveries {
    /// Whether a disk that has the number `cluster` is to take the new number.
    pub fn includes(&self, cluster: u64, disk: u64) -> bool {
        self.formers.contains(&cluster) && self.disks.contains(&disk)
    }
}

impl Membership {
    /// This disk under the cluster's new number. None if it takes no part in that recovery.
    pub fn renumbered(&self, number: u64, recoveries: &Recoveries) -> Option<Membership> {
        let takes_part = recoveries.includes(self.list.cluster, self.disk);
        if !takes_part || self.is_lost() || number == 0 || self.list.is_none() {
            return None;
        }
        let mut after = self.clone();
        after.list.cluster = number;
        after.recoveries = recoveries.clone();
        after.is_shut_out = false;
        Some(after)
    }

    /// What this disk must store because `peer` knows of a later recovery.
    pub(crate) fn after_recovery(&self, peer: NodeId, said: &Disks) -> Option<Membership> {
        let (list, theirs) = (&self.list, said.extras.recoveries.as_ref()?);
        let is_later = said.cluster != list.cluster && theirs.formers.contains(&list.cluster);
        if !is_later || list.of(peer)?.disk != said.disk {
            return None;
        }
        let shut_out = Membership {
            is_shut_out: !active(Fault::IgnoreRecovery),
            ..self.clone()
        };
        let after = self.renumbered(said.cluster, theirs).unwrap_or(shut_out);
        (after != *self).then_some(after)
    }
}
