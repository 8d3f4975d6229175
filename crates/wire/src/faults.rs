//! Deliberate bugs that test the tests: `scripts/mutants` checks that each one is caught.
//!
//! Only the tests' build and a build with the feature `faults` have them. There the variable
//! `MILLRACE_FAULT` is read once and enables one fault for the whole process. Elsewhere every fault
//! check is false at compile time. A new fault needs a row in `tests/sim/mutants.txt`, which names
//! the test that catches it.

/// Whether this build has the faults.
pub const ARE_BUILT: bool = cfg!(faults);

/// A deliberate fault. `MILLRACE_FAULT` names it in snake case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "strum", derive(strum::EnumString, strum::VariantNames))]
#[cfg_attr(feature = "strum", strum(serialize_all = "snake_case"))]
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
    #[cfg_attr(feature = "strum", strum(serialize = "trust_409"))]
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
    /// Answer a held change of a cursor that only the leader has saved.
    HeldAlone,
    /// Vote without telling the candidate of the held changes.
    HeldUntold,
    /// As a new leader, take a held change although the log has a later one.
    HeldOverridesLog,
    /// Hold a commit of records that a crash may still take out of the log.
    HoldPastSettled,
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
    /// In a cluster with a layout, found a log without asking all listed nodes.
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
    /// In a cluster with a layout, take a missing roster from the configuration.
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
    /// Repair only the logs that the cluster had when the command connected.
    RepairKnowsOldPool,
    /// End a segment by age only if the next file is prepared.
    AgeAwaitsNextFile,
    /// Send heartbeats for a quiet log all the time that it waits for its preferred leader.
    GuestNeverRests,
    /// Let no pulse stand in for a heartbeat that waits for its turn.
    LateHeartbeatUncovered,
    /// Take a member's pulse for proof that it has promised no other leader.
    PulseConfirms,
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
    /// Let an empty log keep its borrowed role, although an earlier primary has founded it.
    KeepBorrowedRole,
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
    /// A mirror on a full disk frees its last segment before it has the first block after a gap.
    FullSkipFreesFirst,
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
    /// Let a mirror that may have diverged trim to the primary's log start.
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
    /// Fill damage with committed blocks of an epoch that the log cannot have had there.
    RepairFromLaterEpoch,
    /// A fixed leader keeps damaged blocks whose copies it cannot verify.
    WaitForProof,
    /// Give an empty node of a promoted cluster its vote before it has the others' blocks.
    VoteBeforeLevel,
    /// Close a replica whose last file has blocks, but neither a header nor its first block.
    CloseAtBareBlocks,
    /// Regain a lost history with a log that is long enough, but not the leader's.
    WholeByLength,
    /// Give no vote to a node that its cluster's forced promotion has left behind.
    LeftBehindIsAbsent,
    /// Let a reader of the loser of two promotions wait until the winner reaches its epoch.
    LoserIsAhead,
    /// Drop a stream's records before a gap that `--from-now` has made.
    GapIsAlwaysTrim,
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
    /// A repair trusts a voter whose log was the best only because another had not caught up yet.
    RepairFromStaleLog,
    /// A promoted node resets its log, and keeps none of the old primary's records.
    PromotionKeepsNothing,
    /// A restart forgets that an election may have lost acknowledged records.
    ForgetMark,
    /// A leader ignores a roster that has the same stamp as its own, but different nodes.
    IgnoreTwinRoster,
    /// A recovery ends once each log has a leader, even one that cannot commit.
    RecoverIgnoresDamage,
    /// `millrace recover` ends a log at a block that could be mended.
    CutAtBadBit,
    /// A start ends a log at a committed block that could be mended.
    EndAtBadBit,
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
    /// Show a stream's new shards without the cursors of its other shards.
    GrowWithoutCursors,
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
    /// A segment does not name the epoch of the record before it.
    ForgetEpochBefore,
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
    /// End a replay at the first page of the journal that is missing.
    JournalStopsAtGap,
    /// Take a damaged last page of the journal for a write that was never acknowledged.
    JournalTornIsEnd,
    /// Write the trailer of a dense part's step together with its blocks.
    DenseTrailerFirst,
    /// Count the torn blocks after the last trailer of a dense part.
    DenseTakesTorn,
    /// Write over pages of the journal whose blocks are not in their files yet.
    JournalOverwritesLive,
    /// Truncate blocks that the journal still holds.
    JournalUndoesCut,
    /// Vote as if a hole in the journal had cost the log nothing.
    JournalHoleVotes,
    /// Stop cleanly while the journal still holds blocks.
    StopLeavesJournal,
    /// Put blocks into the journal before the checkpoint names it.
    JournalUnnamed,
    /// Go on in a snapshot, although it has another epoch for the reader's last record.
    SnapshotHidesFork,
    /// Read on after part of a snapshot, although the log has lost records below its horizon.
    SnapshotOutlivesFork,
    /// Keep only the keys of the cleaner's first pass.
    CleansOnePass,
    /// Leave the last snapshot's records out of the next one.
    CleansWithoutBase,
    /// Drop a delete that is still in the log.
    DropsDeleteEarly,
    /// Finish a cleaning under another leader.
    CleansAcrossEpochs,
    /// Let the log trim before the manifest is in it.
    TrimsBeforeManifest,
    /// Trim a compacted log by a user's marked cursor.
    MarkTrimsTable,
    /// As a follower, trim a compacted log before its snapshot has arrived.
    FollowerTrimsTable,
    /// Keep a fixed end below the horizon of the snapshot that is read.
    EndBelowHorizon,
    /// Commit no hidden offsets after the last record.
    StopsAtHidden,
    /// Use 5 percent more CPU time for the same work. This is the positive control of
    /// `scripts/bench --compare`. It breaks no rule, so it is no mutant.
    #[cfg_attr(feature = "strum", strum(serialize = "slow_5"))]
    Slow5,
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
        let fault = name.parse();
        Some(fault.unwrap_or_else(|_| panic!("MILLRACE_FAULT={name} is no known fault")))
    });
    *chosen == Some(fault)
}
