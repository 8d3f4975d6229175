//! Deliberate bugs that test the tests: `scripts/mutants` checks that each one is caught.
//!
//! Only the tests' build and a build with the feature `faults` have them. There the variable
//! `MILLRACE_FAULT` is read once and enables one fault for the whole process. Elsewhere every fault
//! check is false at compile time. A new fault needs a row in `tests/sim/mutants.txt`, which names
//! the test that catches it.

/// Whether this build has the faults.
pub const ARE_BUILT: bool = cfg!(faults);

/// A deliberate fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Count a block as durable when its write is handed to the disk.
    AckEarly,
    /// Treat a short write as complete.
    IgnoreShortWrite,
    /// Erase a truncated suffix starting with its first block.
    EraseFirstFirst,
    /// Admit blocks without checking their CRCs.
    SkipCrc,
    /// Truncate below the high watermark when asked to.
    TruncateBelowCommit,
    /// As a follower, acknowledge all durable blocks, even those not known to match the leader's.
    AckUnbounded,
    /// Never return the link credit that refused frames used.
    LeakCreditOnNack,
    /// Change a padding byte of each block before writing it.
    ReEncode,
    /// Write one copy of the checkpoint only.
    OneCheckpointCopy,
    /// Compare epochs instead of header CRCs for blocks already held.
    CompareEpochsOnly,
    /// Advance the high watermark over durable blocks that are not known to match the leader's.
    CommitUnbounded,
    /// Accept frames from a stale epoch.
    ForgetFence,
    /// Answer a retry at once, regardless of the original append's progress.
    AnswerDuplicateAtOnce,
    /// Start with no producer state, instead of recovering it from the log.
    ForgetProducers,
    /// Keep the producer state of truncated batches.
    KeepCutProducers,
    /// Promise an epoch to a second candidate.
    GrantTwoVotes,
    /// Go on leading without a majority.
    NoStepDown,
    /// Treat a dead process's writes in the device cache as durable, without a sync.
    SkipSync,
    /// Count a block as durable as soon as a later block is.
    AckOutOfOrder,
    /// Re-encode the headers of blocks that are read from disk for a follower's catch-up.
    ReEncodeOnCatchUp,
    /// Count an unreachable follower towards the majority.
    StaleMajority,
    /// Answer a committed read with all locally durable records, committed or not.
    ReadUncommitted,
    /// Count a forwarded record as delivered whenever the target answers 409.
    Trust409,
    /// Keep accepting appends after logging a topology that makes another cluster the primary.
    AppendBehindTopology,
    /// In a new primary cluster, vote before all logs of the node contain the change of primary.
    JoinEarly,
    /// Choose epochs without the cluster's slot: the bits that keep two clusters' epochs distinct.
    EpochWithoutSlot,
    /// Send uncommitted blocks to the mirrors in secondary clusters.
    FeedUncommitted,
    /// Send blocks to mirrors from a log that may have diverged in a forced promotion.
    FeedWhileStale,
    /// Keep a forced promotion in memory only.
    ForgetOrder,
    /// Measure the age of a segment by the log's ticks, which any leader's clock can advance.
    TrimByTick,
    /// Reuse a segment as it is, although one of its records looks like a block.
    ReuseLookalikes,
    /// Seal a reused segment without zeroing its end.
    KeepLeftovers,
    /// Let the search for blocks jump over the bytes that a leftover header claims.
    TrustLeftovers,
    /// Reuse the buffers of a zero-copy send before the kernel's notification.
    ReuseBeforeNotification,
    /// Do not tell resting logs that their pulses have ceased.
    IgnoreSilence,
    /// Begin a segment without the table of cursors.
    NoCursorTable,
    /// Check a batch's condition although the batch is a retry of an accepted one.
    ConditionBeforeRetry,
    /// Answer a cursor request that changes nothing without waiting for earlier blocks.
    AnswerCommitAtOnce,
    /// Trim up to a marked cursor whose entry is not committed.
    TrimByUncommittedCursor,
    /// Count blocks without records against the limit of retention.
    CountBookkeeping,
    /// Write every commit, however much space blocks without records take.
    UnboundedCommits,
    /// Hold a change in memory that moves a cursor back.
    HoldSetback,
    /// On a full disk, trim by an answered commit although the cursor was set back since.
    TrimPastSetback,
    /// Carry out a cursor request whatever its stamp says.
    IgnoreStamp,
    /// After a restore, open the epoch that follows the backup's last one.
    RestoreReusesEpoch,
    /// Go from copying to the new voters without a joint step.
    SkipJoint,
    /// Answer a candidate whose roster has a lower stamp.
    VoteForOlderRoster,
    /// Take a roster for settled before a majority has saved it.
    SettleWithoutSave,
    /// Take a roster for settled before a majority holds the blocks before it.
    SettleWithoutBlocks,
    /// Count a saved roster of a voter that has promised a later epoch.
    CountLaterPromise,
    /// Count a saved roster of a voter that reports a lost history.
    CountDamagedVoter,
    /// Continue an inherited move without writing its roster under the leader's own epoch.
    ChangeWithoutStamp,
    /// In the joint step, commit with the former voters alone.
    CommitInOneHalf,
    /// Delete a former voter's copy in the leaving step.
    DeleteEarly,
    /// Begin the joint step without a learner that has not saved the roster.
    LearnerWithoutRoster,
    /// Regain a lost history without saving the leader's roster.
    WholeWithoutRoster,
    /// Count a learner's acks towards a majority.
    LearnerCounts,
    /// In a resized cluster, found a log without asking all listed nodes.
    FoundAmongVoters,
    /// Answer reads on a node that does not hold the log.
    IdleReadsEmpty,
    /// Tell a reader that is ahead of a follower that its offset is not in the log.
    AheadIsOutOfRange,
    /// Report the former log start while a copy is deleted.
    StartPastEnd,
    /// Confirm a read without asking a majority.
    ConfirmAlone,
    /// Confirm a read by the answer to a heartbeat that was sent before the read came.
    ConfirmByEarlierHeartbeat,
    /// Serve a confirmed read before the new leader knows its high watermark.
    ConfirmBeforeFirstCommit,
    /// Refuse conditions and list cursors without asking a majority.
    AnswerUnconfirmed,
    /// In a resized cluster, take a missing roster from the configuration.
    RosterFromConfiguration,
    /// Delete a copy by a roster that is older than its last block.
    DeleteByOldRoster,
    /// In the joint step, truncate a damaged block that only one half lacks.
    NeverCommittedInOneHalf,
    /// Erase a torn tail without keeping a doubt.
    TornVotes,
    /// Lose the history for every torn tail.
    TornIsLost,
    /// Keep no doubt, but lose the history if an erased header proves a commit.
    ProofIsLost,
    /// Forget a doubt at the next start.
    DoubtInMemory,
    /// Let a second doubt replace the first.
    DoubtReplaced,
    /// Give a doubt the epoch of the last sound block.
    DoubtOldEpoch,
    /// Let a doubt cover only the first bad block.
    DoubtOneBlock,
    /// End a doubt with the first block from a leader.
    DoubtEndsEarly,
    /// Count a candidate's own vote in spite of its doubt.
    OwnDoubtIgnored,
    /// Count doubts even when all voters have promised.
    DoubtNeverYields,
    /// Treat a voter without history as absent, although it answers.
    BlankIsAbsent,
    /// Believe the position that a voter without history reported before the promises.
    StalePosition,
    /// Report the epoch of the last block as an epoch that this replica has led.
    AnyWitness,
    /// Let a log win that lacks blocks whose commit an erased header proves.
    IgnoreProof,
    /// A promoted cluster waits for blocks that one of its nodes had mirrored and lost.
    MirroredProof,
    /// After a crash, hold an election as soon as a majority answers.
    NoGathering,
    /// Ignore the commits that the recovered headers record.
    ForgetCommits,
    /// Save the hints only when the log is idle.
    LazyHints,
    /// Found a cluster on an empty disk, although the node is set to join one.
    FoundAgain,
    /// Recover a cluster under its old number.
    RecoverKeepsNumber,
    /// Let blank nodes vote before the silent nodes are shut out.
    AdoptsBeforeNewNumber,
    /// Let every blank node vote in a recovery.
    AdoptsTooMany,
    /// Go on, although the cluster was recovered without this node.
    IgnoreRecovery,
    /// Replace a node without asking the others first.
    OrderBeforeCheck,
    /// Take the larger of two sets of grants, instead of their union.
    OneVersion,
    /// Delete a revoked grant, and keep no revocation.
    RevokeDeletes,
    /// As a blank node, turn away members that the configuration does not list.
    DeafToOwnCluster,
    /// Apply a plan that was made from another version of the node list.
    IgnorePlanVersion,
    /// Trim by this node's retention, whatever the others keep.
    TrimAlone,
    /// Append the table of streams although another command has changed it.
    AppendWithoutCondition,
    /// Carry out an order whose stamp is below the log's.
    LabelIgnoresStamp,
    /// Give a log to a stream although another stream has it.
    LabelIgnoresId,
    /// Free a stream's logs without marking its entry first.
    DeleteWithoutMark,
    /// Answer a probe without raising the log's stamp.
    ProbeKeepsStamp,
    /// Answer an order about a tag before its block is committed.
    AnswerWithoutCommit,
    /// In a repair, free the logs of a stream that the table lacks.
    RepairFreesUnlisted,
    /// End a repair although a forced promotion came during it.
    RepairSpansCut,
    /// Take the table's retention for what is in force, whatever the tags say.
    ListTrustsTable,
    /// Give the table's retention to the logs in a repair, even if theirs is larger.
    RepairLowersLimit,
    /// Take a limit that `stream set` does not name from the table alone.
    SetLowersOtherLimit,
    /// Skip the catalog's records for a secondary with `from = "now"`.
    FromNowSkipsCatalog,
    /// Start a segment without the tag.
    NoTagAtRoll,
    /// Check an append's stream only when it arrives.
    TagCheckedBeforeQueue,
    /// Check a read's stream only when it arrives.
    ReadCrossesTag,
    /// Trim by a tag that is not committed.
    TrimByUncommittedTag,
    /// Carry the cursors over into a log's next stream.
    CursorsSurviveDelete,
    /// Reset a mirror in the pool that may hold records which the primary lacks.
    DivergedMirrorResets,
    /// Give a free log's feed to another process between two of its slow heartbeats.
    FeedChangesHands,
    /// Let `star.join` decide whether a new log of the pool is founded here.
    SecondaryFounds,
    /// Give a worker a shard while another worker's lease runs.
    TakeIgnoresLease,
    /// As leader, trim without asking a majority.
    TrimUnconfirmed,
    /// As mirror, trim by the last tag or mark that arrived.
    MirrorTrimsAlone,
    /// Treat a loss of power like a killed process.
    RebootWithoutDoubt,
    /// Save the new boot id at the start, so that a restart ends the wait.
    RebootForgotten,
    /// Save a clean stop during the wait after a reboot.
    StopEndsWait,
    /// Do not tell candidates that the wait after a reboot has ended.
    ExpiryUntold,
    /// Never mark an epoch, so that a late voter keeps nothing.
    NoMark,
    /// Mark an epoch although no voter has crashed.
    MarkEveryEpoch,
    /// Save the log start after a gap before its first block is durable.
    SkipFreesFirst,
    /// Skip a gap without keeping the old segments.
    SkipKeepsNothing,
    /// Skip a gap only while the primary has a leader.
    SkipNeedsLeader,
    /// Let a former primary that lacks the promotion skip a gap.
    FormerPrimarySkips,
    /// Skip a gap although the old segments found no room.
    SkipWithoutRoom,
    /// Let a promoted mirror wait for a source that has no committed block.
    BehindWithoutBlock,
    /// Let a diverged mirror trim to the primary's log start.
    DivergedMirrorTrims,
    /// Keep the fetched records of a shard that is no longer read.
    QueueSurvivesRelease,
    /// Count a whole batch as given with its first records.
    BatchCountsAsGiven,
    /// Count the fetched records as done.
    DonePassesGiven,
    /// Let the answer to a cancelled call prove the end.
    StaleEnd,
    /// As a reader with default settings, take any node's end for the end of the log.
    UnconfirmedEnd,
    /// Answer a worker over HTTP without records if it has given up any shard.
    ReleaseEndsRequest,
    /// Apply a start time to a cursor that exists.
    BeginOverrulesCursor,
    /// Let a worker look at other shards only below its quota.
    NoCheck,
    /// Give a dropped shard to any worker that asks.
    NewestAskerWins,
    /// Keep handing shards to workers that fail.
    NoPause,
    /// Let a worker report the end once it has read its quota of shards.
    EndByQuota,
    /// Let a worker return records without a recent renewal.
    NoLocalLease,
    /// Let a gateway's worker keep a shard that fails, as long as its other shards have records.
    FailureIsOnlyNotice,
    /// Let one handled record count for all earlier ones of its shard.
    HandledCoversEarlier,
    /// After a rewind, serve the shard whose record has failed like any other.
    FailedShardKeepsTurn,
    /// Give every worker the default lease.
    LeaseIsFixed,
    /// Wait for a source that fails at a damaged block before the wanted one.
    EarlierDamageIgnored,
    /// A leader fetches a damaged block only from its own cluster.
    LeaderAsksNoOutsider,
    /// A fixed leader keeps asking for an uncommitted block whose only copy is damaged.
    CopyDamagedTail,
    /// A fixed leader copies only from the best log, even where that is damaged.
    NoDetour,
    /// Fill damage with committed blocks of a later epoch than the log's last one.
    RepairFromLaterEpoch,
    /// A fixed leader keeps damaged blocks whose copies it cannot verify.
    WaitForProof,
    /// Give an empty node of a promoted cluster its vote before it has the others' blocks.
    VoteBeforeLevel,
    /// Close a replica whose last file has blocks, but neither a header nor its first block.
    CloseAtBareBlocks,
    /// Regain a lost history with a log that is long enough, but not the leader's.
    WholeByLength,
    /// Let a doubt wait for a node that a forced promotion has left behind.
    LeftBehindIsAbsent,
    /// Skip no epochs if only the copies of a restored node elect a leader.
    CopiesReuseEpoch,
    /// Ignore a resume that names a former leader.
    ResumeNeedsLeader,
    /// Pack a segment before a later block is known to be committed.
    PackUncommitted,
    /// Pack a segment without checking its batches.
    PackUnchecked,
    /// Replace a segment with a copy that is not durable.
    SwapBeforeSync,
    /// Swap in the copy of a segment that has left the log.
    SwapAfterFree,
    /// Give up the padded file while a load reads it.
    SwapDuringRead,
    /// Write to a packed file without unpacking it.
    WriteToPacked,
    /// Count segments that wait to be packed against the limit.
    CountUnpacked,
    /// Count a segment with the length of this node's file.
    CountFiles,
    /// A blank disk replaces its node's disk although the logs need that.
    TakeAnyBlankDisk,
    /// A former holder deletes its copy although the log has no leader.
    DeleteWithoutLeader,
    /// A former holder keeps nothing in `salvaged/`, although the leader may lack its records.
    DeleteLastCopy,
    /// Only a log with a limit reuses the files of its packed segments.
    ReuseOnlyWithLimit,
    /// A segment that ends by age keeps all its leftovers until the roll.
    ZeroOnlyAtRoll,
    /// A roll zeroes the end of a file while zeros are still being written ahead there.
    ZeroTwice,
    /// A leader lets a former holder delete its copy before a majority has caught up.
    VouchBeforeCommit,
    /// The short path also skips the requests that wait for room.
    SkipWaitingAppends,
    /// A search by time goes on after its client has left.
    SearchForNobody,
    /// `star rejoin` takes the vote of a secondary's node too.
    RejoinTakesVote,
    /// A leader without a connected majority lets a former holder delete its copy.
    VouchAlone,
    /// A leader with damaged blocks lets a former holder delete its copy.
    VouchDespiteDamage,
    /// A mirror that has committed other blocks says so only once a source has compared them.
    DivergeOnlyWithSource,
    /// A log that a promotion has left behind cannot rejoin while its set has no leader.
    RejoinNeedsLeader,
    /// Recovery takes today's `segment_bytes` for the length that a short file has had.
    DoubtBySetting,
    /// An added log forgets its doubt while it waits to be told its role in the star.
    ForgetDoubtUntold,
    /// A mirror joins its set before the block that it has skipped to counts as committed.
    JoinDuringSkip,
    /// A mirror that may be on an old branch fills damage with what the new one has committed.
    RepairAcrossBranches,
    /// A follower asks no other cluster for a damaged block, even while its leader waits for it.
    FollowerAsksNoOutsider,
    /// A mirror takes its damaged blocks for the primary's, although it is known to have diverged.
    DamageHidesFork,
    /// A candidate asks forever for blocks of a voter that is ahead, but holds none.
    CopyFromEmptyVoter,
    /// A leader repairs a committed block only from a voter that knows of the commit.
    RepairNeedsTwoCommits,
    /// A former primary trims as far as the new one has, before their logs were compared.
    FormerPrimaryTrims,
    /// A leader ignores a roster that has the same stamp as its own, but different nodes.
    IgnoreTwinRoster,
    /// A recovery ends once each log has a leader, even one that cannot commit.
    RecoverIgnoresDamage,
    /// A recovery ignores the copies of a move's learners.
    OnlyVotersCount,
    /// A node that has forgotten its acks keeps its vote.
    TrustOldCopy,
    /// A start drops the intact blocks behind damage, and keeps no copy.
    DropUnkept,
    /// A missing or short segment closes a replicated log.
    CloseAtMissingFile,
    /// Trim a segment from a node with larger segments, however little that leaves.
    TrimLargeSegment,
    /// Seal a segment although blocks that recovery has dropped still lie behind its end.
    SealDroppedBlocks,
    /// Allocate no space ahead for the catalog and for free logs.
    LightWithoutReserve,
    /// Keep the election timeout, however often the node stalls or loses its majority.
    FixedTimeouts,
    /// Let a packed copy and the next file wait until all trimmed files are freed.
    WaitForTrim,
    /// Count padding and new appends against the rate of a catch-up.
    PaceCountsPadding,
    /// Let a pass of the scrub go on to the newest block, and forget it at a restart.
    ScrubChasesAppends,
    /// Tell no reader at the log's start that its last batch was truncated.
    StartMatchesAll,
    /// Append the retry of a first batch, although the log may have forgotten its producer.
    ForgottenIsNew,
    /// Provide the next file, however many segments wait to be packed.
    OutrunPacking,
    /// Reuse the old file of a packed segment with its header.
    ReuseLiveHeader,
    /// Take the leftovers of a packed segment for blocks of the file that they lie in.
    SearchBelowBase,
    /// Zero a file only up to its length, even if it was cut within a page.
    ZeroPartOfPage,
    /// Reuse a file whose leftovers lie past the end of the log.
    ReuseAhead,
    /// Write a block where zeros are still being written.
    WriteUnderZeros,
    /// Use 5 percent more CPU time for the same work.
    Slow5,
}

impl Fault {
    /// The positive control of `scripts/bench --compare`. It breaks no rule, so it is no mutant.
    pub const CONTROL: (Fault, &'static str) = (Fault::Slow5, "slow_5");

    /// Every mutant with its name in `MILLRACE_FAULT`.
    pub const ALL: &'static [(Fault, &'static str)] = &[
        (Fault::AckEarly, "ack_early"),
        (Fault::IgnoreShortWrite, "ignore_short_write"),
        (Fault::EraseFirstFirst, "erase_first_first"),
        (Fault::SkipCrc, "skip_crc"),
        (Fault::TruncateBelowCommit, "truncate_below_commit"),
        (Fault::AckUnbounded, "ack_unbounded"),
        (Fault::LeakCreditOnNack, "leak_credit_on_nack"),
        (Fault::ReEncode, "re_encode"),
        (Fault::OneCheckpointCopy, "one_checkpoint_copy"),
        (Fault::CompareEpochsOnly, "compare_epochs_only"),
        (Fault::CommitUnbounded, "commit_unbounded"),
        (Fault::ForgetFence, "forget_fence"),
        (Fault::AnswerDuplicateAtOnce, "answer_duplicate_at_once"),
        (Fault::ForgetProducers, "forget_producers_on_restart"),
        (Fault::KeepCutProducers, "keep_cut_producers"),
        (Fault::GrantTwoVotes, "grant_two_votes"),
        (Fault::NoStepDown, "no_step_down"),
        (Fault::SkipSync, "skip_sync"),
        (Fault::AckOutOfOrder, "ack_out_of_order"),
        (Fault::ReEncodeOnCatchUp, "re_encode_on_catch_up"),
        (Fault::StaleMajority, "stale_majority"),
        (Fault::ReadUncommitted, "read_uncommitted"),
        (Fault::Trust409, "trust_409"),
        (Fault::AppendBehindTopology, "append_behind_topology"),
        (Fault::JoinEarly, "join_early"),
        (Fault::EpochWithoutSlot, "epoch_without_slot"),
        (Fault::FeedUncommitted, "feed_uncommitted"),
        (Fault::FeedWhileStale, "feed_while_stale"),
        (Fault::ForgetOrder, "forget_order"),
        (Fault::TrimByTick, "trim_by_tick"),
        (Fault::ReuseLookalikes, "reuse_lookalikes"),
        (Fault::KeepLeftovers, "keep_leftovers"),
        (Fault::TrustLeftovers, "trust_leftovers"),
        (Fault::ReuseBeforeNotification, "reuse_before_notification"),
        (Fault::IgnoreSilence, "ignore_silence"),
        (Fault::NoCursorTable, "no_cursor_table"),
        (Fault::ConditionBeforeRetry, "condition_before_retry"),
        (Fault::AnswerCommitAtOnce, "answer_commit_at_once"),
        (Fault::TrimByUncommittedCursor, "trim_by_uncommitted_cursor"),
        (Fault::CountBookkeeping, "count_bookkeeping"),
        (Fault::UnboundedCommits, "unbounded_commits"),
        (Fault::HoldSetback, "hold_setback"),
        (Fault::TrimPastSetback, "trim_past_setback"),
        (Fault::IgnoreStamp, "ignore_stamp"),
        (Fault::RestoreReusesEpoch, "restore_reuses_an_epoch"),
        (Fault::SkipJoint, "skip_joint"),
        (Fault::VoteForOlderRoster, "vote_for_older_roster"),
        (Fault::SettleWithoutSave, "settle_without_save"),
        (Fault::SettleWithoutBlocks, "settle_without_blocks"),
        (Fault::CountLaterPromise, "count_later_promise"),
        (Fault::CountDamagedVoter, "count_damaged_voter"),
        (Fault::ChangeWithoutStamp, "change_without_stamp"),
        (Fault::CommitInOneHalf, "commit_in_one_half"),
        (Fault::DeleteEarly, "delete_early"),
        (Fault::LearnerWithoutRoster, "learner_without_roster"),
        (Fault::WholeWithoutRoster, "whole_without_roster"),
        (Fault::LearnerCounts, "learner_counts"),
        (Fault::FoundAmongVoters, "found_among_voters"),
        (Fault::IdleReadsEmpty, "idle_reads_empty"),
        (Fault::AheadIsOutOfRange, "ahead_is_out_of_range"),
        (Fault::StartPastEnd, "start_past_end"),
        (Fault::ConfirmAlone, "confirm_alone"),
        (Fault::ConfirmByEarlierHeartbeat, "confirm_by_earlier_ping"),
        (Fault::ConfirmBeforeFirstCommit, "confirm_before_commit"),
        (Fault::AnswerUnconfirmed, "answer_unconfirmed"),
        (Fault::RosterFromConfiguration, "roster_from_configuration"),
        (Fault::DeleteByOldRoster, "delete_by_old_roster"),
        (
            Fault::NeverCommittedInOneHalf,
            "never_committed_in_one_half",
        ),
        (Fault::TornVotes, "torn_votes"),
        (Fault::TornIsLost, "torn_is_lost"),
        (Fault::ProofIsLost, "proof_is_lost"),
        (Fault::DoubtInMemory, "doubt_in_memory"),
        (Fault::DoubtReplaced, "doubt_replaced"),
        (Fault::DoubtOldEpoch, "doubt_old_epoch"),
        (Fault::DoubtOneBlock, "doubt_one_block"),
        (Fault::DoubtEndsEarly, "doubt_ends_early"),
        (Fault::OwnDoubtIgnored, "own_doubt_ignored"),
        (Fault::DoubtNeverYields, "doubt_never_yields"),
        (Fault::BlankIsAbsent, "blank_is_absent"),
        (Fault::StalePosition, "stale_position"),
        (Fault::AnyWitness, "any_witness"),
        (Fault::IgnoreProof, "ignore_proof"),
        (Fault::MirroredProof, "mirrored_proof"),
        (Fault::NoGathering, "no_gathering"),
        (Fault::ForgetCommits, "forget_commits"),
        (Fault::LazyHints, "lazy_hints"),
        (Fault::FoundAgain, "found_again"),
        (Fault::DeafToOwnCluster, "deaf_to_own_cluster"),
        (Fault::IgnorePlanVersion, "ignore_plan_version"),
        (Fault::TrimAlone, "trim_alone"),
        (Fault::AppendWithoutCondition, "append_without_condition"),
        (Fault::LabelIgnoresStamp, "label_ignores_stamp"),
        (Fault::LabelIgnoresId, "label_ignores_id"),
        (Fault::DeleteWithoutMark, "delete_without_mark"),
        (Fault::ProbeKeepsStamp, "probe_keeps_stamp"),
        (Fault::AnswerWithoutCommit, "answer_without_commit"),
        (Fault::RepairFreesUnlisted, "repair_frees_unlisted"),
        (Fault::RepairSpansCut, "repair_spans_cut"),
        (Fault::ListTrustsTable, "list_trusts_table"),
        (Fault::RepairLowersLimit, "repair_lowers_limit"),
        (Fault::SetLowersOtherLimit, "set_lowers_other_limit"),
        (Fault::FromNowSkipsCatalog, "from_now_skips_catalog"),
        (Fault::NoTagAtRoll, "no_tag_at_roll"),
        (Fault::TagCheckedBeforeQueue, "tag_checked_before_queue"),
        (Fault::ReadCrossesTag, "read_crosses_tag"),
        (Fault::TrimByUncommittedTag, "trim_by_uncommitted_tag"),
        (Fault::CursorsSurviveDelete, "cursors_survive_delete"),
        (Fault::DivergedMirrorResets, "diverged_mirror_resets"),
        (Fault::FeedChangesHands, "feed_changes_hands"),
        (Fault::SecondaryFounds, "secondary_founds"),
        (Fault::TakeIgnoresLease, "take_ignores_lease"),
        (Fault::TrimUnconfirmed, "trim_unconfirmed"),
        (Fault::MirrorTrimsAlone, "mirror_trims_alone"),
        (Fault::RebootWithoutDoubt, "reboot_without_doubt"),
        (Fault::RebootForgotten, "reboot_forgotten"),
        (Fault::StopEndsWait, "stop_ends_wait"),
        (Fault::ExpiryUntold, "expiry_untold"),
        (Fault::NoMark, "no_mark"),
        (Fault::MarkEveryEpoch, "mark_every_epoch"),
        (Fault::SkipFreesFirst, "skip_frees_first"),
        (Fault::SkipKeepsNothing, "skip_keeps_nothing"),
        (Fault::SkipNeedsLeader, "skip_needs_leader"),
        (Fault::FormerPrimarySkips, "former_primary_skips"),
        (Fault::SkipWithoutRoom, "skip_without_room"),
        (Fault::BehindWithoutBlock, "behind_without_block"),
        (Fault::DivergedMirrorTrims, "diverged_mirror_trims"),
        (Fault::QueueSurvivesRelease, "queue_survives_release"),
        (Fault::BatchCountsAsGiven, "batch_counts_as_given"),
        (Fault::DonePassesGiven, "done_passes_given"),
        (Fault::StaleEnd, "stale_end"),
        (Fault::UnconfirmedEnd, "unconfirmed_end"),
        (Fault::ReleaseEndsRequest, "release_ends_request"),
        (Fault::BeginOverrulesCursor, "begin_overrules_cursor"),
        (Fault::NoCheck, "no_check"),
        (Fault::NewestAskerWins, "newest_asker_wins"),
        (Fault::NoPause, "no_pause"),
        (Fault::EndByQuota, "end_by_quota"),
        (Fault::NoLocalLease, "no_local_lease"),
        (Fault::FailureIsOnlyNotice, "failure_is_only_notice"),
        (Fault::HandledCoversEarlier, "handled_covers_earlier"),
        (Fault::FailedShardKeepsTurn, "failed_shard_keeps_turn"),
        (Fault::LeaseIsFixed, "lease_is_fixed"),
        (Fault::EarlierDamageIgnored, "earlier_damage_ignored"),
        (Fault::LeaderAsksNoOutsider, "leader_asks_no_outsider"),
        (Fault::CopyDamagedTail, "copy_damaged_tail"),
        (Fault::NoDetour, "no_detour"),
        (Fault::RepairFromLaterEpoch, "repair_from_later_epoch"),
        (Fault::WaitForProof, "wait_for_proof"),
        (Fault::VoteBeforeLevel, "vote_before_level"),
        (Fault::CloseAtBareBlocks, "close_at_bare_blocks"),
        (Fault::WholeByLength, "whole_by_length"),
        (Fault::LeftBehindIsAbsent, "left_behind_is_absent"),
        (Fault::CopiesReuseEpoch, "copies_reuse_epoch"),
        (Fault::ResumeNeedsLeader, "resume_needs_leader"),
        (Fault::PackUncommitted, "pack_uncommitted"),
        (Fault::PackUnchecked, "pack_unchecked"),
        (Fault::SwapBeforeSync, "swap_before_sync"),
        (Fault::SwapAfterFree, "swap_after_free"),
        (Fault::SwapDuringRead, "swap_during_read"),
        (Fault::WriteToPacked, "write_to_packed"),
        (Fault::CountUnpacked, "count_unpacked"),
        (Fault::CountFiles, "count_files"),
        (Fault::TakeAnyBlankDisk, "take_any_blank_disk"),
        (Fault::DeleteLastCopy, "delete_last_copy"),
        (Fault::DeleteWithoutLeader, "delete_without_leader"),
        (Fault::RecoverIgnoresDamage, "recover_ignores_damage"),
        (Fault::OnlyVotersCount, "only_voters_count"),
        (Fault::TrustOldCopy, "trust_old_copy"),
        (Fault::DropUnkept, "drop_unkept"),
        (Fault::CloseAtMissingFile, "close_at_missing_file"),
        (Fault::TrimLargeSegment, "trim_large_segment"),
        (Fault::SealDroppedBlocks, "seal_dropped_blocks"),
        (Fault::LightWithoutReserve, "light_without_reserve"),
        (Fault::FixedTimeouts, "fixed_timeouts"),
        (Fault::WaitForTrim, "wait_for_trim"),
        (Fault::PaceCountsPadding, "pace_counts_padding"),
        (Fault::ScrubChasesAppends, "scrub_chases_appends"),
        (Fault::StartMatchesAll, "start_matches_all"),
        (Fault::ForgottenIsNew, "forgotten_is_new"),
        (Fault::OutrunPacking, "outrun_packing"),
        (Fault::ReuseLiveHeader, "reuse_live_header"),
        (Fault::SearchBelowBase, "search_below_base"),
        (Fault::ZeroPartOfPage, "zero_part_of_page"),
        (Fault::ReuseOnlyWithLimit, "reuse_only_with_limit"),
        (Fault::ZeroOnlyAtRoll, "zero_only_at_roll"),
        (Fault::ZeroTwice, "zero_twice"),
        (Fault::VouchBeforeCommit, "vouch_before_commit"),
        (Fault::SkipWaitingAppends, "skip_waiting_appends"),
        (Fault::SearchForNobody, "search_for_nobody"),
        (Fault::RejoinTakesVote, "rejoin_takes_vote"),
        (Fault::VouchAlone, "vouch_alone"),
        (Fault::VouchDespiteDamage, "vouch_despite_damage"),
        (Fault::DivergeOnlyWithSource, "diverge_only_with_source"),
        (Fault::RejoinNeedsLeader, "rejoin_needs_leader"),
        (Fault::DoubtBySetting, "doubt_by_setting"),
        (Fault::ForgetDoubtUntold, "forget_doubt_untold"),
        (Fault::JoinDuringSkip, "join_during_skip"),
        (Fault::RepairAcrossBranches, "repair_across_branches"),
        (Fault::FollowerAsksNoOutsider, "follower_asks_no_outsider"),
        (Fault::DamageHidesFork, "damage_hides_fork"),
        (Fault::CopyFromEmptyVoter, "copy_from_empty_voter"),
        (Fault::RepairNeedsTwoCommits, "repair_needs_two_commits"),
        (Fault::FormerPrimaryTrims, "former_primary_trims"),
        (Fault::IgnoreTwinRoster, "ignore_twin_roster"),
        (Fault::ReuseAhead, "reuse_ahead"),
        (Fault::WriteUnderZeros, "write_under_zeros"),
        (Fault::RecoverKeepsNumber, "recover_keeps_number"),
        (Fault::AdoptsBeforeNewNumber, "adopts_before_new_number"),
        (Fault::AdoptsTooMany, "adopts_too_many"),
        (Fault::IgnoreRecovery, "ignore_recovery"),
        (Fault::OrderBeforeCheck, "order_before_check"),
        (Fault::OneVersion, "one_version"),
        (Fault::RevokeDeletes, "revoke_deletes"),
    ];
}

/// Whether `fault` is switched on.
#[cfg(not(faults))]
#[inline(always)]
pub fn active(_fault: Fault) -> bool {
    false
}

/// Whether `fault` is switched on.
#[cfg(faults)]
#[inline]
pub fn active(fault: Fault) -> bool {
    use std::sync::OnceLock;
    static CHOSEN: OnceLock<Option<Fault>> = OnceLock::new();
    let chosen = CHOSEN.get_or_init(|| {
        let name = std::env::var("MILLRACE_FAULT").ok()?;
        let mut all = Fault::ALL.iter().chain([&Fault::CONTROL]);
        let found = all.find(|(_, known)| *known == name);
        assert!(found.is_some(), "MILLRACE_FAULT={name} is no known fault");
        found.map(|(fault, _)| *fault)
    });
    *chosen == Some(fault) || OF_THREAD.get().contains(&fault)
}

thread_local! {
    static OF_THREAD: core::cell::Cell<&'static [Fault]> = const { core::cell::Cell::new(&[]) };
}

/// Switches on these faults too, for the rest of this thread, if the build has faults.
pub fn set_for_thread(faults: &'static [Fault]) {
    OF_THREAD.set(faults);
}
