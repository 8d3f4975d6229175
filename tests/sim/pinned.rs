//! Seeds of `scripts/simulate` that have found a bug in a case too rare for the gate's swarms.
//!
//! Most have a mutant that brings the bug back. So `scripts/mutants` fails if a change makes a
//! seed miss its case. Then let `scripts/simulate` find another seed for that mutant.

use crate::checks::verdict::Verdict;
use crate::runs::report::Report;
use crate::runs::{long, runs_exactly, seed};
use crate::scenarios::Traced;
use crate::workers;
use millrace::faults::Fault;

/// Any other read, trim or timeout changes the course of a seed, and some cases take thousands of
/// seeds to find. So pinned seeds run without the fixes that these faults undo.
pub const LATER_FIXES: &[Fault] = &[
    Fault::CountFiles,
    Fault::TrimLargeSegment,
    Fault::SealDroppedBlocks,
    Fault::LightWithoutReserve,
    Fault::FixedTimeouts,
    Fault::WaitForTrim,
    Fault::PaceCountsPadding,
    Fault::ScrubChasesAppends,
    Fault::StartMatchesAll,
    Fault::CloseAtMissingFile,
    Fault::DropUnkept,
    Fault::DeleteWithoutLeader,
    Fault::TrustOldCopy,
    Fault::DeleteLastCopy,
    Fault::ReuseOnlyWithLimit,
    Fault::ZeroOnlyAtRoll,
    Fault::VouchBeforeCommit,
    Fault::SearchForNobody,
    Fault::RejoinTakesVote,
    Fault::VouchAlone,
    Fault::VouchDespiteDamage,
    Fault::DivergeOnlyWithSource,
    Fault::RejoinNeedsLeader,
    Fault::DoubtBySetting,
    Fault::ForgetDoubtUntold,
    Fault::JoinDuringSkip,
    Fault::RepairAcrossBranches,
    Fault::FollowerAsksNoOutsider,
    Fault::DamageHidesFork,
    Fault::CopyFromEmptyVoter,
    Fault::RepairNeedsTwoCommits,
    Fault::FormerPrimaryTrims,
];

const PINNED: seed::Wanted = seed::Wanted {
    is_pinned: true,
    ..long::WANTED
};

const WITH_WHOLE_FILES: seed::Wanted = seed::Wanted {
    saves_space: Some(false),
    ..PINNED
};

const STAR: seed::Wanted = seed::Wanted {
    shape: Some(seed::Shape::Star),
    ..long::WANTED
};

/// For a seed that was found with the fixes before this one.
fn found_before(fix: Fault, number: u64, trace: Traced) -> Result<Report, Verdict> {
    undo_from(fix);
    seed::run(long::WANTED, number, trace)
}

/// The same for a seed of `--star`.
fn star_found_before(fix: Fault, number: u64, trace: Traced) -> Result<Report, Verdict> {
    undo_from(fix);
    seed::run(STAR, number, trace)
}

fn undo_from(fix: Fault) {
    let at = LATER_FIXES.iter().position(|it| *it == fix);
    millrace::faults::set_for_thread(&LATER_FIXES[at.expect("it is listed")..]);
}

macro_rules! pinned {
    ($run:expr; $($name:ident: $seed:literal,)*) => {$(
        #[test]
        fn $name() {
            let script = |_, trace| $run($seed, trace);
            runs_exactly(script, stringify!($name), 1);
        }
    )*};
}

pinned! {
    |number, trace| seed::run(WITH_WHOLE_FILES, number, trace);
    a_promoted_node_waits_for_no_source_without_blocks: 21002659,
    a_diverged_mirror_keeps_what_the_primary_never_had: 22001041,
    a_fork_is_found_in_a_damaged_block: 22002612,
    a_promoted_leader_repairs_from_another_cluster: 22006548,
    a_condition_on_a_record_of_the_losing_promotion_is_refused: 33005475,
    a_fixed_leader_copies_again_what_it_cannot_verify: 35005449,
    a_former_primary_takes_no_repair_from_after_the_promotion: 35006028,
    a_mirror_that_skipped_just_past_the_fork_is_diverged: 38000380,
    empty_nodes_do_not_outvote_the_restored_one: 39002412,
    a_replica_heals_a_damaged_header_before_an_unwritten_block: 42001449,
    a_diverged_follower_does_not_regain_its_vote: 43000881,
    the_copies_of_a_restored_node_reuse_no_epoch: 45002385,
    a_mirror_that_joined_a_foreign_cluster_is_emptied_again: 47000007,
    a_shortened_file_takes_new_blocks_after_a_truncation: 48004870,
    the_last_scrub_begins_after_the_last_commit: 49000632,
    a_mirror_heals_a_torn_checkpoint_beside_a_damaged_one: 50001680,
    the_last_appends_wait_for_a_hand_over_from_a_full_disk: 52002479,
    the_successor_of_a_dropped_block_begins_a_segment: 53000684,
    an_order_trims_ahead_for_a_full_follower_that_lost_power: 54000514,
}

pinned! {
    |number, trace| seed::run(PINNED, number, trace);
    a_leader_that_failed_to_commit_a_promotion_skips_a_gap: 1798852315454,
}

pinned! {
    |number, trace| found_before(Fault::CloseAtMissingFile, number, trace);
    a_sealed_segment_keeps_no_block_of_a_dropped_end: 1798909000000,
}

pinned! {
    |number, trace| found_before(Fault::SearchForNobody, number, trace);
    a_promoted_cluster_goes_on_once_its_only_copy_of_a_block_is_sound: 1798949000245,
    a_leader_that_plans_a_hand_over_ends_its_rest_at_once: 1798951000029,
}

pinned! {
    |number, trace| found_before(Fault::ZeroOnlyAtRoll, number, trace);
    a_roll_waits_for_the_zeros_that_are_written_ahead: 1798969222650,
}

pinned! {
    |number, trace| found_before(Fault::VouchAlone, number, trace);
    no_search_waits_for_those_of_clients_that_have_left: 1799057993736,
}

pinned! {
    |number, trace| found_before(Fault::DivergeOnlyWithSource, number, trace);
    a_record_ages_during_a_pause_before_its_write: 6100825,
    damage_that_is_drawn_for_an_empty_file_does_nothing: 6101241,
    a_rejoin_cuts_a_packed_file_with_a_damaged_header: 1799071283726,
    a_log_diverges_at_a_block_that_waits_for_room: 1799082048445,
}

pinned! {
    |number, trace| found_before(Fault::DoubtBySetting, number, trace);
    an_emptied_node_of_a_promoted_pair_copies_the_old_primary: 1799082049838,
    damage_takes_both_copies_of_an_unmirrored_block: 8800484,
}

pinned! {
    |number, trace| found_before(Fault::JoinDuringSkip, number, trace);
    a_short_file_is_doubted_after_the_segment_size_was_lowered: 8805608,
    an_added_log_keeps_its_doubt_until_it_is_told_its_role: 8805844,
    an_answered_mark_waits_in_the_open_block_of_a_full_disk: 8811576,
    a_mirror_learns_late_that_it_is_a_holder: 1799095048099,
}

pinned! {
    |number, trace| found_before(Fault::RepairAcrossBranches, number, trace);
    a_node_that_has_skipped_a_gap_can_feed_its_emptied_partner: 9100814,
    five_nodes_wait_after_a_damaged_an_emptied_and_a_torn_log: 9113112,
    a_torn_repair_leaves_a_shortened_file_damaged: 1799120357023,
    a_link_that_is_slower_than_its_clients_catches_up_when_they_slow_down: 1799147172645,
    a_record_ages_during_a_pause_in_an_open_block: 9406132,
    a_jump_of_the_clock_makes_the_other_holder_late: 9406624,
    five_nodes_wait_after_a_torn_log_has_caught_up_in_part: 9408858,
}

pinned! {
    |number, trace| found_before(Fault::FollowerAsksNoOutsider, number, trace);
    a_former_primary_takes_no_repair_from_a_lower_epoch_of_the_new_one: 9409294,
}

pinned! {
    |number, trace| star_found_before(Fault::DamageHidesFork, number, trace);
    a_promoted_follower_repairs_from_another_cluster: 9600063,
    a_paused_resized_leader_counts_an_ack_from_before_the_promotion: 9601226,
}

pinned! {
    |number, trace| seed::run(STAR, number, trace);
    damage_does_not_hide_that_a_former_primary_has_diverged: 9602175,
    a_fixed_leader_takes_the_start_of_a_voter_that_holds_no_block: 9602320,
    an_operator_repairs_a_leaderless_primary_while_faults_go_on: 9602372,
    a_leader_repairs_from_a_voter_that_has_not_heard_of_the_commit: 9603084,
    a_restarted_former_primary_keeps_the_records_that_only_it_has: 9603400,
    a_record_of_a_plain_log_ages_during_a_pause_in_an_open_block: 9603688,
}

#[test]
#[ignore = "scripts/check runs it"]
fn a_position_from_before_a_lost_disk_tells_the_leader_nothing_of_it() {
    let script = |_, trace| found_before(Fault::SearchForNobody, 5550547, trace);
    runs_exactly(script, "old_position", 1);
}

pinned! {
    workers::run;
    a_worker_that_waits_for_a_free_shard_keeps_its_place: 5122,
    a_repeated_request_that_has_released_a_shard_reports_no_loss: 7011,
    requests_that_end_during_a_check_do_not_put_it_off: 7471,
}
