//! Runs each scenario with one seed, or with several if `THOROUGH=1`. A test of `mutants.txt` runs
//! enough seeds to catch its fault. Read `mod.rs` for how a scenario is written.

use super::{changes, damage, disks, election, loss, mesh, producers, script, stops, writes};
use crate::runs::{runs, runs_exactly, scaled};

#[test]
fn every_side_of_a_partition_takes_appends() {
    runs(mesh::partition, "mesh_partition", 6);
}

/// A mesh leader that lost its disk recovers its records from any peer that has them.
#[test]
fn a_lost_disk_of_a_mesh_is_copied_back() {
    runs(mesh::lost_disk, "mesh_lost_disk", 6);
}

#[test]
fn ack_never_passes_verified_end() {
    let name = "stale_suffix_becomes_durable";
    runs(super::stale_suffix_becomes_durable, name, 5);
}

#[test]
fn commit_never_passes_verified_end() {
    runs(super::stale_suffix, "stale_suffix", 10);
}

#[test]
fn blank_disk_does_not_vote() {
    let name = "blank_disk_does_not_vote";
    runs(loss::blank_disk_does_not_vote, name, 3);
}

#[test]
fn blank_leader_copies_first() {
    let name = "blank_leader_copies_first";
    runs(loss::blank_leader_copies_first, name, 3);
}

/// If a replaced disk returns, nodes that check only node ids can form a second majority. Nodes
/// that also compare disks cannot.
#[test]
fn a_replaced_disk_makes_no_second_majority() {
    runs(disks::second_majority, "second_majority", 2);
    let name = "replaced_disk_finds_nobody";
    runs(disks::replaced_disk_finds_nobody, name, 2);
    let name = "old_disk_is_back_first";
    runs(disks::old_disk_is_back_first, name, 2);
}

#[test]
fn blank_disks_that_meet_each_other_first_are_accepted() {
    let name = "blank_disks_meet_first";
    runs(disks::blank_disks_meet_first, name, 2);
}

#[test]
fn a_disk_of_another_set_makes_no_majority() {
    let name = "foreign_disk_finds_nobody";
    runs(disks::foreign_disk_finds_nobody, name, 2);
}

#[test]
fn same_epoch_other_bytes_is_diverged() {
    let name = "same_epoch_other_bytes";
    runs(loss::same_epoch_other_bytes, name, 4);
}

#[test]
fn a_run_that_comes_during_a_truncation_is_sent_again() {
    let name = "a_run_comes_while_a_damaged_end_is_cut";
    runs(damage::a_run_comes_while_a_damaged_end_is_cut, name, 4);
}

#[test]
fn sound_blocks_behind_damage_are_not_given_up() {
    let name = "sound_blocks_behind_damage_stay";
    runs(damage::sound_blocks_behind_damage_stay, name, 6);
}

#[test]
fn a_follower_that_drops_damaged_blocks_loses_its_history() {
    let name = "an_epoch_begins_within_damage";
    runs(damage::an_epoch_begins_within_damage, name, 6);
}

#[test]
fn a_cut_that_waits_for_trimmed_blocks_is_given_up() {
    let name = "a_cut_waits_for_trimmed_blocks";
    runs(damage::a_cut_waits_for_trimmed_blocks, name, 6);
}

#[test]
fn a_fixed_leader_waits_for_no_block_without_a_sound_copy() {
    let name = "the_only_copy_of_a_tail_is_damaged";
    runs(damage::the_only_copy_of_a_tail_is_damaged, name, 6);
}

#[test]
fn a_fixed_leader_takes_a_damaged_block_from_a_shorter_log() {
    runs(
        damage::the_longest_log_is_damaged,
        "the_longest_log_is_damaged",
        6,
    );
}

#[test]
fn lower_epochs_are_refused() {
    let name = "lower_epochs_are_refused";
    runs(loss::lower_epochs_are_refused, name, 3);
}

#[test]
fn committed_blocks_are_not_cut() {
    let name = "committed_blocks_are_not_cut";
    runs_exactly(loss::committed_blocks_are_not_cut, name, 4);
}

#[test]
fn cut_waits_for_writes_in_flight() {
    let name = "cut_with_writes_in_flight";
    runs(super::cut_with_writes_in_flight, name, 10);
}

#[test]
fn torn_after_truncation_is_torn() {
    runs(super::power_loss_in_a_cut, "power_loss_in_a_cut", 20);
}

#[test]
fn roll_survives_power_loss_before_dir_sync() {
    runs(super::power_of_all_lost, "power_of_all_lost", 20);
}

#[test]
fn refused_frames_do_not_leak_credit() {
    runs(super::damaged_payloads, "damaged_payloads", 5);
}

#[test]
fn hundred_lost_connections_do_not_leak_credit() {
    runs(super::hundred_resets, "hundred_resets", 3);
}

#[test]
fn a_thousand_lost_connections_leave_equal_books() {
    runs(super::thousand_resets, "thousand_resets", 1);
}

#[test]
#[ignore = "scripts/check runs it"]
fn a_stopped_follower_costs_its_bound_and_catches_up() {
    runs(super::stopped_follower, "stopped_follower", 2);
}

#[test]
fn typed_body_flip_closes_connection() {
    runs(super::typed_body_flip, "typed_body_flip", 5);
}

#[test]
fn fenced_leader_is_powerless() {
    let name = "fenced_leader_is_powerless";
    runs(script::fenced_leader_is_powerless, name, 3);
}

#[test]
fn an_epoch_is_promised_to_one_candidate() {
    runs(script::one_vote_an_epoch, "one_vote_an_epoch", 3);
}

#[test]
fn an_idle_follower_that_restarts_is_taken_up_again() {
    let name = "idle_follower_restarts";
    runs(super::idle_follower_restarts, name, 4);
}

#[test]
#[ignore = "scripts/check runs it"]
fn a_slow_follower_holds_up_nobody() {
    runs(super::slow_follower, "slow_follower", 2);
}

#[test]
fn a_retry_is_never_appended_twice() {
    let name = "retries_over_restarts";
    let sum = runs_exactly(producers::retries_over_restarts, name, scaled(4, 10));
    assert!(
        sum.retries > scaled(20, 100),
        "{} batches were sent again",
        sum.retries
    );
}

#[test]
fn truncation_rolls_back_producers() {
    let name = "cut_producers";
    let sum = runs_exactly(producers::cut_producers, name, 10);
    assert!(sum.blocks_cut > 0, "nothing was cut");
}

/// What a `local` append was told is read at once, and what is gone is never read on from.
#[test]
fn local_reads_see_the_open_block_and_learn_that_it_is_gone() {
    let name = "lost_open_block";
    let sum = runs_exactly(producers::lost_open_block, name, 5);
    assert!(sum.truncated_reads > 0, "no reader was told");
}

#[test]
#[ignore = "scripts/check runs it"]
fn a_pool_below_what_may_be_kept_stops_nobody() {
    runs(super::small_pool, "small_pool", 2);
}

#[test]
fn a_former_leader_behind_the_log_start_names_what_it_drops() {
    let name = "former_leader_behind_log_start";
    runs(super::former_leader_behind_log_start, name, 3);
}

#[test]
fn a_follower_behind_the_log_start_begins_anew() {
    let name = "behind_log_start";
    let sum = runs(super::behind_log_start, name, 6);
    assert!(sum.resets > 0 && sum.freed > 0, "{sum}");
}

#[cfg(feature = "node")]
#[test]
fn the_preset_latency_shows_a_lower_lag() {
    runs(super::links::latency_preset, "latency_preset", 10);
}

/// The receiver sets the rate of a catch-up, also while it runs.
#[cfg(feature = "node")]
#[test]
#[ignore = "scripts/check runs it"]
fn a_follower_is_brought_up_at_its_own_pace() {
    let name = "paced_catch_up";
    runs(super::links::paced_catch_up, name, 2);
}

#[test]
fn a_leader_that_dies_is_replaced_within_three_seconds() {
    runs(election::leader_killed, "leader_killed", 12);
}

#[test]
fn a_leader_whose_disk_fails_hands_over() {
    runs(election::leader_disk_fails, "leader_disk_fails", 6);
}

#[test]
fn a_leader_that_wakes_too_late_acknowledges_nothing() {
    runs(election::old_leader_wakes, "old_leader_wakes", 6);
}

#[test]
fn a_leader_that_one_side_does_not_hear_steps_down() {
    runs(election::one_way, "one_way", 6);
}

#[test]
fn a_leader_without_a_majority_steps_down() {
    runs(election::minority_leader, "minority_leader", 6);
}

#[test]
fn split_votes_lead_to_one_leader() {
    let sum = runs(election::split_vote, "split_vote", 8);
    assert!(sum.elections[1] > scaled(3, 30), "{:?}", sum.elections);
}

#[test]
fn a_candidate_that_is_behind_is_refused() {
    runs(election::candidate_behind, "candidate_behind", 6);
}

#[test]
fn a_hand_over_fails_no_append() {
    let sum = runs(election::hand_over, "hand_over", 6);
    assert!(sum.elections[1] > scaled(10, 60), "{:?}", sum.elections);
}

#[test]
#[ignore = "scripts/check runs it"]
fn a_flapping_member_deposes_nobody() {
    runs(election::flapping, "flapping", 3);
}

#[test]
fn the_placed_leader_is_given_the_leadership_back() {
    runs(election::given_back, "given_back", 6);
}

#[test]
fn a_thousand_changes_of_the_leader_stall_nothing() {
    let name = "thousand_changes";
    let sum = runs(changes::thousand_changes, name, 1);
    assert!(sum.elections[1] >= changes::count(), "{:?}", sum.elections);
}

#[test]
fn a_retry_over_a_fail_over_is_never_appended_twice() {
    let name = "retries_over_fail_overs";
    let sum = runs(changes::retries_over_fail_overs, name, 6);
    assert!(
        sum.retries > scaled(16, 100),
        "{} batches were sent again",
        sum.retries
    );
    assert!(sum.elections[1] >= scaled(10, 60), "{:?}", sum.elections);
}

#[test]
fn a_followers_writes_follow_from_its_blocks() {
    runs(writes::follower_writes, "follower_writes", 3);
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced() {
    let name = "leader_disk_hangs";
    runs(stops::leader_disk_hangs, name, 8);
}

#[test]
fn a_node_whose_disk_hangs_is_not_given_its_log_back() {
    let name = "preferred_disk_hangs";
    runs(stops::preferred_disk_hangs, name, 4);
}

#[test]
fn a_rolling_restart_fails_no_append_and_waits_for_no_election() {
    runs(stops::rolling_restart, "rolling_restart", 6);
}

#[test]
fn nodes_of_a_new_set_stop_at_any_moment() {
    runs_exactly(stops::stopped_early, "stopped_early", scaled(6, 60));
}

#[test]
fn an_idle_log_rests_and_keeps_its_leader() {
    runs(super::pulses::idle_log, "idle_log", 10);
    runs(super::pulses::short_stalls, "short_stalls", 10);
}

#[test]
fn pulses_stand_in_for_the_heartbeats_of_a_crowded_core() {
    runs_exactly(super::pulses::crowded_core, "crowded_core", 6);
}

#[test]
fn a_quiet_log_rests_while_it_waits_for_a_hand_over() {
    runs(super::pulses::guest_without_turn, "guest_without_turn", 4);
}

#[test]
fn the_silent_leader_of_a_resting_log_is_replaced_in_time() {
    runs_exactly(super::pulses::silent_leader, "silent_leader", 4);
}
