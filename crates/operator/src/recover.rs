//! `millrace recover`: restarts the shards that have lost their majority.
//!
//! `engine/src/recover.rs` decides each step. This file makes orders of them, `recover/report.rs`
//! says what would be kept, and `recover/survivors.rs` finds the nodes that take part.

mod report;
mod survivors;

use crate::resize::hand_back;
use crate::stage::{self, PAUSE, STARTING, end_preview};
use crate::{Failure, Next, Order, Orders, Step, Survey, World};
use millrace_engine::recover::{self, Adoption, Need, Participant, Recovery};
use millrace_wire::limits::REPAIR_WAIT_S;
use millrace_wire::types::{BlockNo, NodeId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use survivors::Survivors;

/// A node looks into `salvaged/` every five seconds.
const FOLDER_SHOWS: Duration = Duration::from_secs(6);

/// What the operator has asked for.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// Addresses of members.
    pub seeds: Vec<String>,
    /// Addresses of the machines that take the places of lost ones.
    pub new: Vec<String>,
    /// Whether to change anything.
    pub yes: bool,
    /// Whether to recover a primary, although a secondary may hold more records.
    pub despite_secondaries: bool,
    /// Whether a shard without any copy begins again, empty.
    pub without_backup: bool,
    /// How long to wait without progress.
    pub wait: Duration,
    /// The cluster's new number: random, and not 0.
    pub random: u64,
}

/// A node that elects and copies thousands of logs may miss several questions for its status.
const SILENCE_PER_LOG: Duration = Duration::from_millis(15);

/// Shows what a recovery would keep, and carries it out if the request says so.
pub fn run(world: &mut dyn World, request: &Request) -> Result<(), Failure> {
    let survivors = stage::patiently(world, |it| Survivors::of(it, &request.seeds, &request.new))?;
    let mut recovery = Recovery::new(
        &survivors.participants(),
        survivors.formers(),
        request.random,
    );
    recovery.accepts_empty = request.without_backup;
    let needs = recovery.needs(&survivors.participants());
    let has_refused_disk =
        survivors.has_refused_disk(needs.values().all(|it| *it == Need::Nothing));
    if needs.values().any(Need::is_stuck)
        || survivors.are_too_few()
        || has_refused_disk
        || survivors.is_catching_up()
    {
        report::before(world, &survivors, &needs)?;
        check(&survivors, &needs, request)?;
    } else if survivors.may_be_repeated() {
        // An earlier run has given all orders that can lose records.
        recovery.number = survivors.first().number();
    } else {
        return Err(Failure::new(
            "nothing was changed: no shard has lost its majority; fix: for a lost machine, follow \
             `millrace status`"
                .to_owned(),
        ));
    }
    for (to, order) in survivors.trials() {
        world
            .order(&to, &order)?
            .map_err(|it| it.at_node(to.node))?;
    }
    if !request.yes {
        return end_preview(world);
    }
    let mut run = Run {
        recovery,
        survivors,
        patience: request.wait,
        steps: Vec::new(),
        advanced_at: Duration::ZERO,
        named_at: Duration::ZERO,
        copied: BTreeMap::new(),
        most_led: 0,
        blocked: BTreeMap::new(),
    };
    let logs = run.survivors.first().shards.len() as u32;
    let silence = STARTING + SILENCE_PER_LOG * logs;
    let lost = stage::retrying(world, silence, |survey| run.next(survey))?;
    hand_back(world, &run.survivors.addresses())?;
    report::after(world, &run.survivors, &lost)
}

fn check(
    survivors: &Survivors,
    needs: &BTreeMap<ShardId, Need>,
    request: &Request,
) -> Result<(), Failure> {
    if let Some(address) = survivors.secondary()
        && !request.despite_secondaries
    {
        return Err(Failure::new(format!(
            "nothing was changed: a secondary may hold more records; fix: stop this cluster's \
             nodes and see `millrace star promote --force --node {address}`, or pass \
             --despite-secondaries"
        )));
    }
    let mut absent = BTreeSet::new();
    for need in needs.values() {
        if let Need::Machines(nodes) = need {
            absent.extend(nodes.iter().map(|it| it.0));
        }
    }
    let lacks_roster = needs.values().any(|it| *it == Need::Roster);
    if lacks_roster || request.new.is_empty() && survivors.are_too_few() {
        absent.extend(survivors.silent().map(|it| it.id));
    }
    if absent.is_empty() {
        return Ok(());
    }
    let lines = absent
        .iter()
        .map(|id| format!("\n  {}", survivors.cluster.new_machine(*id)));
    let named = String::from_iter(request.new.iter().map(|it| format!(" {it}")));
    Err(Failure::new(format!(
        "nothing was changed: too few nodes answer; fix: start the silent ones, with an empty data \
         directory if the disk is lost. For lost machines:{}\nthen run `millrace \
         recover{named}{} --yes`",
        String::from_iter(lines),
        " HOST:PORT".repeat(absent.len())
    )))
}

struct Run {
    recovery: Recovery,
    survivors: Survivors,
    patience: Duration,
    /// The steps so far, each with its line. A new step is progress.
    steps: Vec<(recover::Step, String)>,
    advanced_at: Duration,
    /// When the status names the folder of the last cut.
    named_at: Duration,
    /// The ends of the copies that catch up.
    copied: BTreeMap<NodeId, BlockNo>,
    /// The most logs that took appends at once.
    most_led: usize,
    /// Since when damage stops each leader.
    blocked: BTreeMap<(NodeId, ShardId, BlockNo), Duration>,
}

impl Run {
    /// Ends with the shards that have no copy left.
    fn next(&mut self, survey: &Survey) -> Next<Vec<ShardId>> {
        use recover::Step::{Adopt, AwaitLog, AwaitNode, Done, List, Renumber};
        self.survivors.nodes = self.survivors.look_again(survey)?;
        let nodes = self.survivors.participants();
        let step = self.after_repairs(self.recovery.next(&nodes), survey.elapsed);
        if let AwaitLog(shard) = step {
            self.note_catch_up(&nodes, shard, survey.elapsed);
        }
        let (line, orders) = match &step {
            Done(_) if survey.elapsed < self.named_at => return Ok(Step::wait(PAUSE)),
            Done(lost) => return Ok(Step::Done(lost.clone())),
            Renumber(node) => (
                format!("node {node} takes a new cluster number"),
                self.renumber(*node),
            ),
            List(node) => (
                format!(
                    "node {node} is listed at {}",
                    self.survivors.node(*node).address
                ),
                self.survivors.list(*node),
            ),
            Adopt(all) => (report::adoptions(&self.survivors, all), self.adopt(all)),
            AwaitNode(node) => (format!("waiting until node {node} has joined"), Vec::new()),
            AwaitLog(_) => (
                "waiting for leaders, and for a majority to catch up".to_owned(),
                Vec::new(),
            ),
        };
        let (refusals, mut lines) = (survey.refusals()?, Vec::new());
        if !self.steps.iter().any(|(known, _)| *known == step) {
            if !self.steps.iter().any(|(_, said)| *said == line) {
                lines.push(line.clone());
            }
            self.steps.push((step, line));
            self.advanced_at = survey.elapsed;
        } else if survey.elapsed - self.advanced_at > self.patience {
            let stuck = format!(
                "no progress for {} s: {line}; fix: read the nodes' log lines, \
                 and repeat the command",
                self.patience.as_secs()
            );
            return Err(refusals.first().map_or(stuck, Failure::to_string).into());
        }
        Ok(Step::Again {
            lines,
            orders,
            pause: PAUSE,
        })
    }

    /// Holds a cut back until the new leader has had time to ask the other copies for the block.
    fn after_repairs(&mut self, step: recover::Step, now: Duration) -> recover::Step {
        let before = std::mem::take(&mut self.blocked);
        let recover::Step::Adopt(mut orders) = step else {
            return step;
        };
        let waits = orders
            .first()
            .map(|(_, shard, _)| recover::Step::AwaitLog(*shard));
        orders.retain(|(node, shard, order)| {
            let Adoption::GiveUp(block) = order else {
                return true;
            };
            let key = (*node, *shard, *block);
            let since = before.get(&key).copied().unwrap_or(now);
            self.blocked.insert(key, since);
            self.named_at = now + FOLDER_SHOWS;
            (now - since).as_secs() >= REPAIR_WAIT_S
        });
        waits
            .filter(|_| orders.is_empty())
            .unwrap_or(recover::Step::Adopt(orders))
    }

    /// Each new block of a follower is progress, and so is each further log that takes appends.
    fn note_catch_up(&mut self, nodes: &[Participant], shard: ShardId, now: Duration) {
        let logs = nodes.iter().flat_map(|it| it.logs.values());
        let led = logs.filter(|it| it.commits).count();
        if led > self.most_led {
            (self.most_led, self.advanced_at) = (led, now);
        }
        let end = |node: &Participant| {
            let copy = node.logs.get(&shard).filter(|it| !it.leads)?;
            Some((node.node, copy.position.1))
        };
        let ends = BTreeMap::from_iter(nodes.iter().filter_map(end));
        if ends
            .iter()
            .any(|(node, end)| self.copied.get(node).is_some_and(|it| it < end))
        {
            self.advanced_at = now;
        }
        self.copied = ends;
    }

    fn renumber(&self, node: NodeId) -> Orders {
        let order = Order::Renumber(self.recovery.number, self.recovery.recoveries.clone());
        vec![(self.survivors.node(node).recipient(), order)]
    }

    fn adopt(&self, adoptions: &[(NodeId, ShardId, Adoption)]) -> Orders {
        let mut by_node = BTreeMap::<NodeId, Vec<_>>::new();
        for (node, shard, adoption) in adoptions {
            by_node
                .entry(*node)
                .or_default()
                .push((*shard, adoption.clone()));
        }
        let order = |(node, shards)| {
            let to = self.survivors.node(node).recipient();
            (to, Order::Adopt(self.recovery.number, shards))
        };
        by_node.into_iter().map(order).collect()
    }
}
