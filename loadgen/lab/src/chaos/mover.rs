//! Moves the copies of the shards during a chaos run, with `millrace resize`.
//!
//! Four nodes stand in three racks, which are drawn anew for each resize. The two nodes that share
//! a rack split the shards between them. A command may fail or be killed at any point.

use std::fmt::Write;
use std::fs;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use loadgen::Failure;
use loadgen::random::Random;

use super::fleet::operator;
use super::load::Setting;
use crate::Paths;

/// Nodes of a run with `--resize`.
pub const NODES: u16 = 4;
const STEP: Duration = Duration::from_millis(50);

pub struct Mover<'a> {
    pub paths: &'a Paths,
    pub setting: &'a Setting,
}

impl Mover<'_> {
    /// Runs `millrace` for at most `limit`. Returns whether it succeeded.
    fn run(&self, words: &[&str], limit: Duration) -> Result<bool, Failure> {
        let mut command = operator(self.paths);
        let nodes = self.setting.addresses.join(",");
        command.args(words).args(["--yes", "--node", &nodes]);
        command.current_dir(&self.paths.work);
        let quiet = command.stdout(Stdio::null()).stderr(Stdio::null());
        let (mut child, began) = (quiet.spawn().map_err(Failure::failed)?, Instant::now());
        while began.elapsed() < limit && child.try_wait().map_err(Failure::failed)?.is_none() {
            thread::sleep(STEP);
        }
        // It may have ended already.
        let _ = child.kill();
        Ok(child.wait().map_err(Failure::failed)?.success())
    }

    /// Repeats a command until it succeeds.
    fn insist(&self, words: &[&str], limit: Duration) -> Result<(), Failure> {
        let began = Instant::now();
        while !self.run(words, limit.saturating_sub(began.elapsed()))? {
            if began.elapsed() >= limit {
                let (word, seconds) = (words[0], limit.as_secs());
                let text = format!("`millrace {word}` did not succeed within {seconds} s");
                return Err(Failure::Failed(text));
            }
            thread::sleep(STEP);
        }
        Ok(())
    }

    fn describe(&self, copies: u16, racks: [u64; NODES as usize]) -> Result<(), Failure> {
        let mut text = format!("copies = {copies}\n");
        for ((address, rack), id) in self.setting.addresses.iter().zip(racks).zip(1..) {
            let node = format!("id = {id}\naddress = {address:?}\nrack = \"{rack}\"");
            let _ = writeln!(text, "[[nodes]]\n{node}");
        }
        fs::write(self.paths.work.join("cluster.toml"), text).map_err(Failure::failed)
    }

    /// Leaves three copies of each shard. That needs a scrub, which no short command would finish.
    pub fn begin(&self, limit: Duration) -> Result<(), Failure> {
        self.describe(3, [0, 1, 2, 2])?;
        self.insist(&["resize", "cluster.toml"], limit)
    }

    /// How often a shard has changed its voters so far, by the nodes' log lines.
    fn moves(&self) -> u64 {
        let said = |node| fs::read_to_string(self.paths.work.join(format!("node-{node}.log")));
        let count = |text: String| text.matches("(leaving)").count() as u64;
        (1..=NODES).flat_map(said).map(count).sum()
    }

    /// Resizes again and again while `goes_on`. Returns the number of commands and moves.
    pub fn keep_moving(&self, goes_on: impl Fn() -> bool) -> Result<[u64; 2], Failure> {
        let (mut random, mut commands) = (Random::new(!self.setting.seed), 0);
        let before = self.moves();
        while goes_on() {
            let mut racks = [0, 1, 2, random.below(3)];
            racks.rotate_left(random.below(NODES.into()) as usize);
            self.describe(3, racks)?;
            let limit = Duration::from_millis(500 + random.below(8_000));
            commands += 1;
            self.run(&["resize", "cluster.toml"], limit)?;
            thread::sleep(Duration::from_millis(random.below(2_000)));
        }
        match self.moves() - before {
            0 => Err(Failure::Failed(
                "no shard has moved during the faults".to_owned(),
            )),
            moves => Ok([commands, moves]),
        }
    }

    /// Ends all moves with a copy on every node, so that each can be read back and compared.
    pub fn finish(
        &self,
        [commands, moves]: [u64; 2],
        healed: Instant,
        limit: Duration,
    ) -> Result<String, Failure> {
        self.describe(NODES, [0, 1, 2, 3])?;
        self.insist(
            &["resize", "cluster.toml"],
            limit.saturating_sub(healed.elapsed()),
        )?;
        Ok(format!(
            "moves       {moves} during the faults, by {commands} commands; all moves ended \
             {:.1} s after the last fault (allowed: {})\n",
            healed.elapsed().as_secs_f64(),
            limit.as_secs()
        ))
    }
}
