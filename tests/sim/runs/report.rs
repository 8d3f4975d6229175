//! What a run did: how often each kind of fault happened, and how much was acknowledged.
//!
//! Sums over many runs show that the swarm reached every kind of fault: a kind that never happened
//! proves nothing. `world.rs` and its siblings update these counters.

use super::pairs::{FEATURES, Pairs};
use crate::checks::log_checks::Outcome;
use crate::checks::rule::Rule;
use core::fmt;
use std::collections::BTreeMap;

/// Counts of one run, or of many.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Kind of fault, event or feature -> how often.
    pub faults: BTreeMap<&'static str, u64>,
    /// Excuse or defect -> the runs in which it applied, and the seed of one.
    pub rules: BTreeMap<&'static str, (u64, u64)>,
    /// Which features met which faults.
    pub pairs: Pairs,
    /// Acknowledged at `local`, `leader`, `quorum`.
    pub acked: [u64; 3],
    /// Batches acknowledged at `quorum` while the faults went on.
    pub under_faults: u64,
    /// Reads answered with records.
    pub reads: u64,
    /// Batches that producers sent again.
    pub retries: u64,
    /// Reads answered with the news that earlier records were truncated.
    pub truncated_reads: u64,
    /// Searches by time answered with an offset.
    pub finds: u64,
    /// Reads below the log start, answered with the log start.
    pub below_start: u64,
    /// Requests about cursors that succeeded.
    pub cursor_answers: u64,
    /// Conditions that were met, and those that were not.
    pub conditions: [u64; 2],
    /// Files freed.
    pub freed: u64,
    /// Log resets.
    pub resets: u64,
    /// Trace events.
    pub events: u64,
    /// Virtual time, microseconds.
    pub virtual_us: u64,
    /// Results of the final log checks.
    pub outcome: Outcome,
    /// Blocks that nodes reported as truncated.
    pub blocks_cut: u64,
    /// Epochs opened in electing sets, and the number of leader changes.
    pub elections: [u64; 2],
    /// Hash of the trace; of many runs, of the last one.
    pub trace_hash: u64,
}

/// What a thorough run of resized sets must have seen.
pub const MOVES: [&str; 8] = [
    "copying",
    "copying_turned_back",
    "joint",
    "joint_turned_back",
    "leaving",
    "moved",
    "inherited_move",
    "deletion",
];

/// What a thorough run of stars must have seen.
pub const OF_STARS: [&str; 15] = [
    "switch",
    "forced",
    "forced_twice",
    "forced_in_switch",
    "add_from_now",
    "add_from_start",
    "remove",
    "change_after_promotion",
    "restore_secondary",
    "restore_alone",
    "diverged",
    "salvaged",
    "retry_across_clusters",
    "blank_disk_in_pair",
    "new_address",
];

/// What a thorough run of old worlds must have passed.
pub const OF_AGE: [&str; 7] = [
    "epochs_of_a_slot",
    "epochs_of_all_slots",
    "held_blocks",
    "table_of_cursors",
    "all_records_expired",
    "changed_settings",
    "starved",
];

/// Every kind of fault that a full run must have reached.
pub const KINDS: [&str; 45] = [
    "delay",
    "cut",
    "one_way_cut",
    "reset",
    "head_flip",
    "payload_flip",
    "append_flip",
    "kill",
    "power_loss",
    "power_loss_of_all",
    "pause",
    "pause_between_calls",
    "clock_step",
    "lost_write",
    "torn_write",
    "reordered_write",
    "write_error",
    "short_write",
    "no_space",
    "blank_disk",
    "paused_link",
    "full_disk",
    "append_without_space",
    "promoted_leader",
    "elected_leader",
    "flipped_at_rest",
    "misdirected",
    "unreadable",
    "zeroed_sector",
    "noisy_sector",
    "vanished_write",
    "shortened_file",
    "missing_file",
    "damage_in_a_crash",
    "damage_one_behind",
    "damaged_header",
    "damaged_checkpoint",
    "hung_disk",
    "stop",
    "foreign_disk",
    "lost_checkpoint",
    "handover",
    "late_request",
    "repeated_request",
    OF_FIVE,
];

/// Runs that ended in a loss or a wait that the manual excuses.
pub const UNDECIDABLE: &str = "undecidable";

/// What follows from damage and power losses. No run needs to reach these.
pub const AFTERMATH: [&str; 8] = [
    UNDECIDABLE,
    "file_replaced",
    "damaged_packed_file",
    "unpacked",
    "lost_state",
    "gap",
    "bare_majority_waits",
    "bare_majority_elects",
];

/// What happens only to applications with the real reader.
pub const OF_READERS: [&str; 4] = ["missed", "cancelled_call", "lost_answer", "end_of_read"];

/// The same, if their handlers are drawn too.
pub const OF_HANDLERS: [&str; 3] = ["failing_handler", "slow_handler", "ended_with_error"];

/// An answer about a cursor that no committed block backs.
pub const HELD_COMMIT: &str = "held_commit";

/// What happens only if small blocks go by a journal.
pub const OF_JOURNALS: [&str; 4] = [
    "journal",
    "damaged_journal",
    "dense_step",
    "damaged_dense_part",
];

/// The fault kind that needs a set of five.
const OF_FIVE: &str = "two_harmed_at_once";

/// Fault kinds that need elections or a large set, and so never occur in a mesh.
const OF_SETS: [&str; 4] = ["handover", "promoted_leader", "elected_leader", OF_FIVE];

/// Kinds that follow from other faults, and so have no row in the table of pairs.
pub const OUTCOMES: [&str; 4] = [
    "append_without_space",
    "promoted_leader",
    "elected_leader",
    OF_FIVE,
];

impl Report {
    /// Counts a fault.
    pub fn count(&mut self, kind: &'static str, times: u64) {
        if times == 0 {
            return;
        }
        assert!(
            [
                &OF_AGE[..],
                &KINDS,
                &MOVES,
                &OF_STARS,
                &OF_READERS,
                &OF_HANDLERS,
                &FEATURES,
                &[HELD_COMMIT],
                &OF_JOURNALS,
                &["recoveries"],
                &AFTERMATH
            ]
            .iter()
            .any(|it| it.contains(&kind)),
            "{kind} has no row in the table"
        );
        *self.faults.entry(kind).or_default() += times;
        self.pairs.note(kind);
    }

    /// One line for each of these kinds, with its count.
    pub fn table_of(&self, kinds: &[&str]) -> String {
        let row = |kind: &&str| format!("{kind:<24}{:>9}\n", self.faults.get(kind).unwrap_or(&0));
        kinds.iter().map(row).collect()
    }

    /// One line for each of these rules, with the runs in which it applied.
    pub fn table_of_rules(&self, title: &str, rules: &[Rule]) -> String {
        let row = |Rule { name, .. }: &Rule| match self.rules.get(name) {
            Some((runs, seed)) => format!("{name:<24}{runs:>9}  such as {seed}\n"),
            None => format!("{name:<24}{:>9}\n", 0),
        };
        format!(
            "{title:<24}    seeds\n{}",
            String::from_iter(rules.iter().map(row))
        )
    }

    /// Those of these kinds that never happened.
    pub fn missing_among(&self, kinds: &[&'static str]) -> Vec<&'static str> {
        let never = |kind: &&str| self.faults.get(kind).is_none_or(|times| *times == 0);
        kinds.iter().copied().filter(never).collect()
    }

    /// Adds another run.
    pub fn add(&mut self, other: &Report) {
        for (kind, times) in &other.faults {
            *self.faults.entry(kind).or_default() += times;
        }
        for (sum, more) in self.acked.iter_mut().zip(other.acked) {
            *sum += more;
        }
        for (name, (runs, seed)) in &other.rules {
            self.rules.entry(name).or_insert((0, *seed)).0 += runs;
        }
        self.pairs.add(&other.pairs);
        self.under_faults += other.under_faults;
        self.reads += other.reads;
        self.retries += other.retries;
        self.truncated_reads += other.truncated_reads;
        self.finds += other.finds;
        self.below_start += other.below_start;
        self.freed += other.freed;
        self.cursor_answers += other.cursor_answers;
        self.conditions[0] += other.conditions[0];
        self.conditions[1] += other.conditions[1];
        self.resets += other.resets;
        self.events += other.events;
        self.virtual_us += other.virtual_us;
        self.outcome.add(&other.outcome);
        self.blocks_cut += other.blocks_cut;
        self.elections[0] += other.elections[0];
        self.elections[1] += other.elections[1];
        self.trace_hash = other.trace_hash;
    }

    /// Kinds of faults that never happened.
    pub fn missing(&self) -> Vec<&'static str> {
        let count = |kind: &&'static str| self.faults.get(kind).copied().unwrap_or(0);
        KINDS.into_iter().filter(|kind| count(kind) == 0).collect()
    }

    /// Fault kinds that are possible in a mesh but never occurred.
    pub fn missing_in_mesh(&self) -> Vec<&'static str> {
        let missing = self.missing().into_iter();
        missing.filter(|kind| !OF_SETS.contains(kind)).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<20} {:>10}", "fault", "times")?;
        for kind in KINDS.into_iter().chain(AFTERMATH) {
            let times = self.faults.get(kind).copied().unwrap_or(0);
            writeln!(f, "{kind:<20} {times:>10}")?;
        }
        let [local, leader, quorum] = self.acked;
        writeln!(
            f,
            "acked appends: quorum {quorum}, leader {leader}, local {local}"
        )?;
        writeln!(
            f,
            "leader-acked cut after lost history: {}, local-acked gone: {}, blocks cut: {}",
            self.outcome.leader_acked_cut, self.outcome.local_acked_gone, self.blocks_cut
        )?;
        writeln!(
            f,
            "files given back: {}, logs begun anew: {}, reads below a log start: {}, searches: {}",
            self.freed, self.resets, self.below_start, self.finds
        )?;
        let [epochs, changes] = self.elections;
        writeln!(
            f,
            "epochs by election: {epochs}, changes of the leader: {changes}"
        )?;
        write!(
            f,
            "in the logs: {} batches, {} records; reads answered: {}; events: {}; \
             virtual time: {} s",
            self.outcome.batches,
            self.outcome.records,
            self.reads,
            self.events,
            self.virtual_us / 1_000_000
        )
    }
}
