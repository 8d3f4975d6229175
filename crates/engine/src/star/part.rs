//! The state of a log in its star, and what it remembers only in that state.
//!
//! ```text
//!                  +--> Mirror --+
//!                  |     |  ^    |
//!     Recovering --+     v  |    +--> Stopped
//!                  +--> Member --+
//! ```
//!
//! A mirror becomes a member when it joins its own cluster's reign, and a member becomes a mirror
//! when it learns of another reign. `standing.rs` decides both. Each change starts with a fresh
//! state.

use super::MirrorState;
use millrace_wire::limits::STAR_PATIENCE_MS;
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, NodeId, Time};
use std::collections::BTreeMap;

#[derive(Debug)]
pub enum Part {
    Recovering,
    /// It copies committed blocks.
    Mirror(Mirroring),
    /// It votes, leads or follows. So does a log without a star.
    Member(Reigning),
    /// The log has stopped or failed.
    Stopped,
}

#[derive(Debug, Default)]
pub struct Mirroring {
    pub state: MirrorState,
    /// When the name of `state` last changed.
    pub since: Time,
    /// When the mirror was last replicating, or the primary last changed.
    pub settled_at: Time,
    /// Nodes of this cluster that have reported being mirrors too, with their committed ends.
    pub fellows: BTreeMap<NodeId, BlockNo>,
}

#[derive(Debug, Default)]
pub struct Reigning {
    /// An operator's change that waits for the WAL.
    pub ordered: Option<Topology>,
    /// Trims wait until then for nodes that are late for a forced promotion.
    pub keeps_until: Time,
}

impl Part {
    /// Takes up the role that the log's standing gives it, unless it has that role already.
    pub fn take_role(&mut self, is_member: bool, now: Time) {
        *self = match (&self, is_member) {
            (Part::Stopped, _) | (Part::Member(_), true) | (Part::Mirror(_), false) => return,
            (_, true) => Part::Member(Reigning::default()),
            (_, false) => Part::Mirror(Mirroring {
                since: now,
                settled_at: now,
                ..Mirroring::default()
            }),
        };
    }

    pub fn is_running(&self) -> bool {
        matches!(self, Part::Mirror(_) | Part::Member(_))
    }

    pub fn mirror(&self) -> Option<&Mirroring> {
        match self {
            Part::Mirror(mirroring) => Some(mirroring),
            _ => None,
        }
    }

    pub fn member(&self) -> Option<&Reigning> {
        match self {
            Part::Member(reigning) => Some(reigning),
            _ => None,
        }
    }

    /// What the log does as a mirror.
    pub fn state(&self) -> MirrorState {
        self.mirror().map(|it| it.state).unwrap_or_default()
    }

    pub fn ordered(&self) -> Option<&Topology> {
        self.member()?.ordered.as_ref()
    }

    pub fn order(&mut self, next: Topology) {
        let Part::Member(reigning) = self else {
            panic!("only a member leads, and only a leader takes orders");
        };
        assert!(reigning.ordered.is_none(), "one change at a time");
        reigning.ordered = Some(next);
    }

    /// Whether a mirror still waits for the other nodes of its cluster.
    pub fn is_patient(&self, now: Time) -> bool {
        self.mirror()
            .is_some_and(|it| now.since_us(it.settled_at) < STAR_PATIENCE_MS * 1000)
    }
}

impl Mirroring {
    /// Returns whether the state has another name than before.
    pub fn set_state(&mut self, state: MirrorState, now: Time) -> bool {
        let is_new = core::mem::replace(&mut self.state, state).name() != state.name();
        if is_new {
            self.since = now;
        }
        is_new
    }
}
