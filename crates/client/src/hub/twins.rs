//! Keeps a session out of a *twin*: a second cluster with the same id, founded on empty disks.
//!
//! Only their random numbers tell the two apart. Old nodes that return after a restore still list
//! the restored one, so the session asks all seeds before its first request. Should one of them
//! belong to a twin, nothing shows which cluster is the right one, so the session ends. Later it
//! stays where it is, and ends if a twin has taken its cluster's place. Only `millrace recover`
//! changes a cluster's number, and its nodes then tell the former numbers too.

use millrace_wire::body::MetadataOk;

/// How a node relates to the session's cluster, whose id it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kin {
    /// It belongs to that cluster, or tells no number.
    Same,
    /// It belongs to that cluster after a recovery, but nodes with the old number still answer.
    Recovered,
    Twin,
}

#[derive(Debug, Default)]
pub(super) struct Twins {
    /// The number of the session's cluster.
    number: Option<u64>,
    /// The seeds that must answer, fail or be slow before the first request.
    awaited: Vec<String>,
}

impl Twins {
    /// The session has its first answer, and waits for these seeds.
    pub(super) fn begin(&mut self, seeds: Vec<String>) {
        self.awaited = seeds;
    }

    /// Stops waiting for the seeds that have answered, have failed or are slow.
    pub(super) fn await_only(&mut self, is_opening: impl Fn(&str) -> bool) {
        self.awaited.retain(|it| is_opening(it));
    }

    pub(super) fn awaits_any(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Judges a node by its cluster's number and former numbers. `is_gone`: the session has no
    /// connection left to its own cluster.
    pub(super) fn judge(&mut self, number: Option<u64>, formers: &[u64], is_gone: bool) -> Kin {
        if let (Some(own), Some(found)) = (self.number, number)
            && own != found
        {
            if !formers.contains(&own) {
                return Kin::Twin;
            }
            if !is_gone {
                return Kin::Recovered;
            }
        }
        self.number = number.or(self.number);
        Kin::Same
    }
}

/// Whether one of a cluster's nodes has this address.
pub(super) fn lists(cluster: &MetadataOk, address: &str) -> bool {
    cluster.nodes.iter().any(|it| it.address == address)
}
