//! `kill -9` of one node after the other under load, and what the client saw of it.
//!
//! Owns the scenario of `three_nodes_survive_kills_under_load` and of `scripts/lab kill`, which
//! only differ in numbers. One run of the load generator spans all kills. Each node is down for one
//! to two seconds and is started again. Every other time the next node is killed as soon as the ack
//! rate recovers, possibly while the previous node is still catching up. Read `support/load.rs`
//! for how acks are measured.

use crate::support::Cluster;
use crate::support::load::{Acks, BATCH, CONNECTIONS, IN_FLIGHT, Load, Run, now_ms, verify};
use serde_json::Value;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

/// Within this time after the return of a node every shard must ack again.
const RESUME_LIMIT: Duration = Duration::from_secs(10);
/// This many records must be acked in the second before a kill.
const ACKS_BEFORE: u64 = 10_000;

/// What to do.
struct Plan {
    /// How often each node is killed.
    rounds: usize,
    /// Records a second.
    rate: u64,
    /// The shortest time that a node is down; the longest is twice this.
    down: Duration,
}

/// One kill.
struct Kill {
    node: usize,
    at_ms: u64,
    back_ms: u64,
}

/// What a shard did around a kill.
struct Gap {
    /// The longest time without an ack from the kill on.
    stalled_ms: u64,
    /// From the node's return to the first ack after it.
    resumed_ms: Option<u64>,
}

/// The results of the run.
struct Outcome {
    kills: Vec<Kill>,
    acks: Acks,
    run: Run,
}

/// Carries out the plan with three nodes and prints what came of it. Fails the test if a shard does
/// not come back or the files do not hold what was acked.
fn carry_out(plan: &Plan) -> Outcome {
    let start = Instant::now();
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, "load", plan.rate);
    let mut kills = Vec::new();
    for number in 0..plan.rounds * 3 {
        let node = number % 3 + 1;
        if number % 2 == 0 {
            std::thread::sleep(Duration::from_secs(1));
        }
        load.wait_until_acks(ACKS_BEFORE);
        let at_ms = now_ms();
        cluster.kill(node);
        // The exact times do not matter, as long as they differ.
        let more = number as u32 * 7 % 10;
        std::thread::sleep(plan.down + plan.down * more / 10);
        cluster.start_node(node);
        let back_ms = now_ms();
        load.wait_until_resumed(back_ms);
        kills.push(Kill {
            node,
            at_ms,
            back_ms,
        });
    }
    load.wait_until_acks(ACKS_BEFORE);
    let acks = load.acks();
    let run = load.finish();
    cluster.wait_until_equal();
    assert_nothing_encoded(&cluster);
    cluster.stop_all();
    let outcome = Outcome { kills, acks, run };
    // Print the kills before the verdict, to help debug a failure.
    println!("{}", outcome.table());
    let verdict = verify(&cluster, &outcome.run);
    print_verdict(&verdict, start.elapsed());
    outcome
}

/// Asserts that leaders and followers pass on the client's bytes without re-encoding them.
fn assert_nothing_encoded(cluster: &Cluster) {
    for node in cluster.ids() {
        let status = cluster.status(node);
        assert_eq!(status["counters"]["records_encoded"], 0, "node {node}");
        assert_eq!(status["counters"]["crc_failures"], 0, "node {node}");
    }
}

impl Outcome {
    fn gap(&self, kill: &Kill, shard: usize) -> Gap {
        let first_ms = self.acks.first_after(shard, kill.back_ms);
        let until_ms = first_ms.unwrap_or(u64::MAX);
        Gap {
            stalled_ms: self.acks.longest_stall_ms(shard, kill.at_ms, until_ms),
            resumed_ms: first_ms.map(|ms| ms - kill.back_ms),
        }
    }

    /// Checks the outcome against all guarantees.
    fn assert_holds(&self) {
        for (index, kill) in self.kills.iter().enumerate() {
            let before = self.acks.in_the_second_before(kill.at_ms);
            assert!(
                before >= ACKS_BEFORE,
                "kill {}: {before} acks before",
                index + 1
            );
            for shard in 0..3 {
                let resumed_ms = self.gap(kill, shard).resumed_ms.expect("acks resume");
                assert!(
                    u128::from(resumed_ms) <= RESUME_LIMIT.as_millis(),
                    "shard {shard}"
                );
            }
        }
        let [appended, acked, failed, unknown] = self.totals();
        assert_eq!(appended, acked + failed + unknown);
        assert!(acked * 10 >= appended * 9, "{acked} of {appended} acked");
        // A kill affects only the batches in flight to that node, which may lead all three shards.
        // A client that kept sending to a dead or unready leader would exceed this bound.
        let most = self.kills.len() as u64 * 3 * CONNECTIONS * IN_FLIGHT * BATCH;
        assert!(unknown <= most, "{unknown} unknown, at most {most}");
        assert!(failed <= most, "{failed} refused, at most {most}");
    }

    fn totals(&self) -> [u64; 4] {
        ["appended", "acked", "failed", "unknown"].map(|outcome| self.run.records(outcome))
    }

    /// The results as a readable table.
    fn table(&self) -> String {
        let mut out = String::from(
            "per shard: longest time without an ack from the kill on / from the node's return to \
             the next ack, ms\n\
             kill  node  acked in the second before  down ms          shard 0          shard 1  \
             shard 2\n",
        );
        for (index, kill) in self.kills.iter().enumerate() {
            let _ = write!(
                out,
                "{:>4}  {:>4}  {:>26}  {:>7}",
                index + 1,
                kill.node,
                self.acks.in_the_second_before(kill.at_ms),
                kill.back_ms - kill.at_ms
            );
            for shard in 0..3 {
                let gap = self.gap(kill, shard);
                let resumed = gap
                    .resumed_ms
                    .map_or("never".to_owned(), |ms| ms.to_string());
                let _ = write!(out, "  {:>15}", format!("{} / {resumed}", gap.stalled_ms));
            }
            out.push('\n');
        }
        let [appended, acked, failed, unknown] = self.totals();
        let share = acked as f64 * 100.0 / appended as f64;
        let _ = writeln!(
            out,
            "records: appended {appended}  acked {acked} ({share:.2} %)  refused {failed}  unknown \
             {unknown}"
        );
        for refusal in &self.run.refusals {
            let _ = writeln!(out, "refused: {refusal}");
        }
        out
    }
}

fn print_verdict(verdict: &Value, took: Duration) {
    println!(
        "verdict: checked {}  missing {}  duplicated {}  corrupt {}  unknown but there {}  \
         replicas identical {}  in {:.0} s",
        verdict["checked"],
        verdict["missing"],
        verdict["duplicated"],
        verdict["corrupt"],
        verdict["nodes"][0]["unknown_present"],
        verdict["replicas_identical"],
        took.as_secs_f64()
    );
}

mod counted {
    use super::*;
    use crate::support::counts::{repeats, setting};

    #[test]
    fn three_nodes_survive_kills_under_load() {
        let outcome = carry_out(&Plan {
            rounds: setting("KILL_ROUNDS", repeats(1, 3)) as usize,
            rate: setting("KILL_RATE", 30_000),
            down: Duration::from_millis(setting("KILL_DOWN_MS", 1000)),
        });
        outcome.assert_holds();
    }
}
