//! How elections allow for blocks that a voter may have lost in a crash.
//!
//! A replica whose recovery erased a tail has a *doubt* (`wire/src/doubt.rs`), and acts as if it
//! still held those blocks. Compare "Protocol-Aware Recovery for Consensus-Based Storage" (FAST
//! '18).
//!
//! * A vote counts only for a log that reaches the voter's doubt. The blocks may be committed.
//! * If the vote of a former leader counts, other doubts up to its epoch do not. Every commit of
//!   that epoch included the leader's disk.
//! * Once all voters have promised, doubts do not count. A committed block has an undamaged copy,
//!   so the best log holds it.
//! * No log wins that lacks blocks whose commit an erased header proves. Only an operator may drop
//!   them. A forced promotion is that operator's word for the blocks of the old primary.
//!
//! A loss of power can destroy the last blocks without a trace. So after an unclean stop and a
//! reboot, a voter doubts its whole epoch. Only that doubt expires, after `crash_wait_us`. After a
//! hole in its journal, a voter doubts its whole epoch too.
//!
//! `opening.rs` applies these rules.
//!
//! A torn tail could instead cost a replica its whole history, but then one loss of power would
//! stop the set.

use crate::faults::{Fault, active};
use crate::replica::leader::member::Member;
use crate::replica::{LogView, State};
use millrace_wire::body;
use millrace_wire::doubt::Doubt;
use millrace_wire::types::{Epoch, NodeId, Time};

/// What a replica says about the end of its log, beside its position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TailReport {
    pub doubt: Option<Doubt>,
    /// The last epoch that the replica knows it has led; 0 for none.
    pub led: Epoch,
    /// It was not stopped cleanly, and has neither caught up nor led since. Its last writes may
    /// have vanished without a trace.
    pub has_crashed: bool,
}

impl TailReport {
    pub fn of_frame(frame: &body::Doubt) -> TailReport {
        let doubt = Doubt {
            epoch: frame.epoch,
            end: frame.end,
            committed_end: frame.committed_end,
        };
        TailReport {
            doubt: (frame.end.0 > 0).then_some(doubt),
            led: frame.led,
            has_crashed: frame.crashed != 0,
        }
    }

    /// Whether the replica may lack blocks that it acknowledged.
    pub fn is_unsure(&self) -> bool {
        self.has_crashed || self.doubt.is_some()
    }

    /// None if there is nothing to report.
    pub fn frame(&self) -> Option<body::Doubt> {
        let doubt = self.doubt.unwrap_or_default();
        (*self != TailReport::default()).then_some(body::Doubt {
            epoch: doubt.epoch,
            end: doubt.end,
            committed_end: doubt.committed_end,
            led: self.led,
            crashed: u8::from(self.has_crashed),
        })
    }
}

/// A doubt that keeps a candidate from winning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// This node's erased headers prove the commit of blocks that the best log lacks.
    Proven(NodeId, Doubt),
    /// Without this node's vote there is no majority, unless all voters promise.
    Unproven(NodeId, Doubt),
}

/// Weighs the votes of `voters` and the candidate's own. `is_enough` says whether the nodes that
/// pass a test can open an epoch; it must hold for all these nodes together.
pub fn objection<'a>(
    voters: impl Iterator<Item = &'a Member> + Clone,
    members: &[Member],
    is_enough: impl Fn(&dyn Fn(NodeId) -> bool) -> bool,
    state: &State,
    log: &dyn LogView,
) -> Option<Objection> {
    // A sole candidate copies the best log among its voters. Any other has it already.
    let positions = voters.clone().filter_map(Member::position);
    let own = (log.last_epoch(), log.log_end());
    let best = positions.fold(own, |best, at| best.max((at.last_epoch, at.next)));
    let (node, of) = (state.config().node, |it: &Member| (it.id(), it.tail()));

    let answering = members.iter().map(of).chain([(node, state.tail())]);
    let mut doubts = answering.filter_map(|(node, tail)| Some((node, tail.doubt?)));
    let may_abandon = |doubt: &Doubt| {
        state
            .star_terms()
            .is_some_and(|it| it.may_abandon(doubt.epoch))
            && !active(Fault::MirroredProof)
    };
    let is_proof = |doubt: &Doubt| doubt.committed_end > best.1 && !may_abandon(doubt);
    if let Some((node, doubt)) = doubts.find(|(_, doubt)| is_proof(doubt))
        && !active(Fault::IgnoreProof)
    {
        return Some(Objection::Proven(node, doubt));
    }

    let own = (!active(Fault::OwnDoubtIgnored)).then_some((node, state.tail()));
    let voting = voters.map(of).chain(own);
    let open = |tail: &TailReport| tail.doubt.filter(|doubt| doubt.position() > best);
    let witnesses = voting.clone().filter(|(_, tail)| open(tail).is_none());
    let settled = witnesses.map(|(_, tail)| tail.led).max();
    let doubting = voting.filter_map(|(node, tail)| Some((node, open(&tail)?)));
    let doubting: Vec<_> = doubting
        .filter(|(_, doubt)| Some(doubt.epoch) > settled.filter(|epoch| epoch.0 > 0))
        .collect();
    if is_enough(&|node| doubting.iter().all(|(doubter, _)| *doubter != node)) {
        return None;
    }
    let highest = doubting.into_iter().max_by_key(|it| it.1.position());
    highest.map(|(node, doubt)| Objection::Unproven(node, doubt))
}

/// The log line of a winner that goes on in spite of a node's doubt.
pub fn explain_drop(node: NodeId, doubt: &Doubt) -> String {
    let Doubt { epoch, end, .. } = doubt;
    let blocks = if doubt.is_of_whole_epoch() {
        "any later blocks".to_owned()
    } else {
        format!("the blocks below {end}")
    };
    format!(
        "all voters answered, and none holds {blocks} of epoch {epoch} that node {node} may have \
         begun to write: going on without them"
    )
}

/// A replica's own doubt, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DoubtView {
    /// The highest position that the replica may have acknowledged.
    pub doubt: Doubt,
    /// The voters that this node has no connection with.
    pub absent: Vec<NodeId>,
    /// Seconds until the doubt expires, if it does.
    pub left_s: Option<u64>,
}

impl DoubtView {
    pub(crate) fn of(now: Time, state: &State) -> Option<DoubtView> {
        let (config, lasting) = (state.config(), state.lasting_doubt());
        let doubt = lasting.or(state.tail().doubt)?;
        let left_s = match (lasting, state.doubt_expires_at()) {
            (None, Some(at)) => Some(at.since_us(now).div_ceil(1_000_000)),
            _ => None,
        };
        let is_absent =
            |it: &NodeId| *it != config.node && state.rosters().control_of(*it).is_none();
        let absent = config.voters.iter().copied().filter(is_absent).collect();
        Some(DoubtView {
            doubt,
            absent,
            left_s,
        })
    }
}
