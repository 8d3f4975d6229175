//! Words the engine's causes (`engine/src/trouble.rs`) with their fixes, for status and log.

use millrace_engine::replica::DoubtView;
use millrace_engine::shard::Notice;
use millrace_engine::star::MirrorView;
use millrace_engine::star::change::OrderError;
use millrace_engine::trouble::{EpochWait, Lack, MirrorCause, Trouble};
use millrace_wire::doubt::Doubt;
use millrace_wire::types::{BlockNo, NodeId};

/// The whole text of a log line.
pub(crate) fn of_notice(notice: &Notice) -> String {
    match notice.trouble.as_deref() {
        None => notice.text.clone(),
        Some(Trouble::Epoch(wait)) => of_wait(wait),
        Some(Trouble::Doubt(doubt, end)) => format!(
            "this node {}; its log now ends at block {end}",
            lack_of(doubt)
        ),
        Some(Trouble::Mirror(cause)) => format!("{}: {}", notice.text, of_cause(cause)),
    }
}

pub(crate) fn of_wait(wait: &EpochWait) -> String {
    let why = match wait {
        EpochWait::Votes {
            others,
            answered,
            voters,
            lack,
        } => {
            return format!(
                "cannot open an epoch yet: {answered} of {others} other members answered and \
                 {voters} can vote for this node; {}",
                of_lack(*lack)
            );
        }
        EpochWait::Doubt(node, doubt, absent) => {
            let (lack, fix) = (lack_of(doubt), fix_for(doubt, absent));
            return format!("cannot open an epoch yet: node {node} {lack}; fix: {fix}");
        }
        EpochWait::Lost => {
            "the checkpoint is lost, so records may be missing; fix: restore the log's directory \
             from a copy, or start this node once with --new-member to accept the records on disk \
             as the complete log"
        }
        EpochWait::LostShard(shard) => &format!(
            "the only copy has lost its disk or its checkpoint, so records may be missing; fix: \
             stop this node and run `millrace restore --from BACKUP --shard {shard}`, or see \
             `millrace recover` to give up what is not on its disk"
        ),
        // Another cluster may hold the lost records. `--new-member` would discard them.
        EpochWait::LostInStar => {
            "the disk or the checkpoint is lost, so records may be missing; fix: run `millrace \
             star promote --force` on a secondary, which still has them; after `star rejoin`, \
             only wait for the primary; if no other cluster is left, start this node once with \
             --new-member to accept the records on disk"
        }
        EpochWait::LastEpochPromised(epoch) => &format!(
            "a member promised epoch {epoch} and none is above it; fix: restart that member with \
             an empty data directory"
        ),
        EpochWait::EpochsUsed(epoch) => &format!(
            "a member promised epoch {epoch} and none is above it; fix: copy the records to a new \
             cluster, because this log has used all epochs"
        ),
    };
    format!("cannot open an epoch: {why}")
}

fn of_lack(lack: Lack) -> &'static str {
    match lack {
        Lack::WholeMesh => {
            "all must answer, because any of them may hold earlier records of this node; if it \
             never wrote any, start this node with --new-member"
        }
        Lack::Answers => "fix: start the other nodes, or repair the network to them",
        Lack::PrimaryLost => {
            "most nodes of this primary have lost their data; fix: stop them all, and run \
             `millrace star promote --force` on a secondary"
        }
        Lack::OwnHistory => {
            "this node has no complete history, so its own vote does not count; fix: if no other \
             node leads soon, see `millrace recover`"
        }
        Lack::OthersBlank => {
            "fix: if the other nodes are new, see `millrace recover`, or restart one of them with \
             --new-member"
        }
        Lack::Majority => {
            "a majority is needed; fix: if no other node leads soon, see `millrace recover`"
        }
    }
}

/// Why a mirror does not replicate; empty if it does.
pub(crate) fn of_mirror(mirror: &MirrorView) -> String {
    mirror.cause.as_ref().map(of_cause).unwrap_or_default()
}

fn of_cause(cause: &MirrorCause) -> String {
    let text = match cause {
        MirrorCause::NoSource => {
            "no leader of the primary is reachable; fix: if it lasts, check the primary with \
             `millrace status`, and the line to it"
        }
        MirrorCause::Refused(_, text) => text,
        MirrorCause::NoStar => &OrderError::NoStar.to_string(),
        MirrorCause::LostStar => &OrderError::LostStar.to_string(),
        MirrorCause::DiskFull => "this node's disk is full; fix: free space, or use a larger disk",
        MirrorCause::DiskDamaged => {
            "blocks on this node's disk are damaged; fix: if it lasts, see `millrace scrub`"
        }
        MirrorCause::DiskHangs => {
            "this node's disk hangs; fix: see the kernel's log (dmesg), or replace the disk"
        }
        MirrorCause::SourceDamaged(peer, block) => &format!(
            "block {block} is damaged on {peer}, and no other reachable node has it; fix: start \
             the nodes that are down, or see `millrace status` in that cluster"
        ),
        MirrorCause::UnknownStall => "this node's disk is full or damaged, or hangs",
        MirrorCause::Gap(from, to) => &format!(
            "records {from} up to {to} are trimmed on every reachable node, and this log may hold \
             records that were never mirrored; fix: if it lasts, stop this node and run `millrace \
             star rejoin`"
        ),
        MirrorCause::GapWithoutRoom(from, to) => &format!(
            "records {from} up to {to} are trimmed on every reachable node, and this disk lacks \
             the room to keep the older ones in salvaged/; fix: free space, or stop this node and \
             move the log's directory to another disk"
        ),
        MirrorCause::Diverged(at) => &format!(
            "this log differs from the primary's at block {at}; fix: stop this node and run \
             `millrace star rejoin`"
        ),
        MirrorCause::Removed => {
            "this cluster was removed from the star; fix: add it again with `millrace star \
             apply`, or make it writable with `millrace star promote --force`"
        }
    };
    text.to_owned()
}

/// What to do about a replica's doubt if no leader is elected.
pub(crate) fn fix_of_doubt(view: &DoubtView) -> String {
    let fix = fix_for(&view.doubt, &view.absent);
    match view.left_s {
        Some(seconds) => format!("{fix}; this node stops waiting in {seconds} s"),
        None => fix,
    }
}

/// What a replica lacks, as the rest of a sentence about it.
pub(crate) fn lack_of(doubt: &Doubt) -> String {
    match doubt.committed_end {
        BlockNo(0) if doubt.is_of_whole_epoch() => {
            "may have lost its last blocks when its machine went down".to_owned()
        }
        BlockNo(0) => format!(
            "may have acknowledged blocks below {} that it lost in a crash",
            doubt.end
        ),
        end => format!("has lost the end of its log, which was committed below block {end}"),
    }
}

fn fix_for(doubt: &Doubt, absent: &[NodeId]) -> String {
    let ids: Vec<String> = absent.iter().map(ToString::to_string).collect();
    let recover = "see `millrace recover`";
    let start = match &ids[..] {
        [] if doubt.committed_end == BlockNo(0) => {
            return "the log must be open on every node that holds it".to_owned();
        }
        [] => return format!("if no node holds those blocks, {recover}"),
        [id] => format!("start node {id}, which may hold the only copy"),
        _ => format!(
            "start each of nodes {}, which may hold the only copy",
            ids.join(", ")
        ),
    };
    let otherwise = match doubt.committed_end {
        BlockNo(0) => "replace it",
        _ => recover,
    };
    format!("unless a leader is elected soon, {start}; only if its disk is lost, {otherwise}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_wire::types::{Epoch, Offset};

    #[test]
    fn only_a_mirror_that_may_hold_other_records_is_told_to_rejoin() {
        let says_rejoin = |cause| of_cause(&cause).contains("`millrace star rejoin`");
        assert!(says_rejoin(MirrorCause::Diverged(BlockNo(4))));
        assert!(says_rejoin(MirrorCause::Gap(Offset(1), Offset(9))));
        assert!(!says_rejoin(MirrorCause::GapWithoutRoom(
            Offset(1),
            Offset(9)
        )));
    }

    #[test]
    fn a_doubt_names_the_node_to_start_and_the_time_left() {
        let doubt = Doubt {
            epoch: Epoch(1),
            end: BlockNo(9),
            committed_end: BlockNo(0),
        };
        let fix = fix_of_doubt(&DoubtView {
            doubt,
            absent: vec![NodeId(3)],
            left_s: Some(5),
        });
        assert!(
            fix.contains("start node 3") && fix.ends_with("in 5 s"),
            "{fix}"
        );
    }
}
