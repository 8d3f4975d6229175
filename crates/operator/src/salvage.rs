//! `millrace salvage`: reports damage in a log of a stopped node, and with `--yes` truncates there.
//!
//! It is for logs that no peer can repair. The removed part is kept in `data_dir/salvaged/`.
//! Only an operator drops committed records, on a stopped node: the loss is then a deliberate
//! choice, and the bytes can still be inspected.

use crate::{Failure, World};
use millrace_node::offline::salvage::{GivenUp, Survey};
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, LogId, NodeId, Offset, OriginId};
use std::path::PathBuf;

/// Where a stopped log belongs.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The id of its node's cluster.
    pub cluster: OriginId,
    /// Its node.
    pub node: NodeId,
    /// All nodes of that cluster.
    pub nodes: Vec<NodeId>,
    /// Its id.
    pub log: LogId,
    /// Whether other nodes hold it too.
    pub has_peers: bool,
    /// The folder for the blocks that it gives up.
    pub salvaged: PathBuf,
}

/// The files of one log on a stopped node.
pub trait StoppedLog {
    /// Where it belongs.
    fn facts(&self) -> Facts;
    /// Looks at every block.
    fn survey(&self) -> Result<Survey, Failure>;
    /// The newest topology that its node knows.
    fn topology(&self) -> Result<Topology, Failure>;
    /// The first block to drop when truncating at `offset`.
    fn block_at(&self, offset: Offset) -> Result<BlockNo, Failure>;
    /// Truncates the log at `from`. If it `abstains`, it votes again only once it has caught up.
    fn give_up(&mut self, from: BlockNo, abstains: bool) -> Result<GivenUp, Failure>;
}

/// Returns whether the log is without damage afterwards.
pub fn run(
    world: &mut dyn World,
    stopped: &mut dyn StoppedLog,
    despite_secondaries: bool,
    yes: bool,
) -> Result<bool, Failure> {
    let facts = stopped.facts();
    let survey = stopped.survey()?;
    let Survey {
        log_start,
        sound_end,
        sound_offset,
        behind,
        ..
    } = &survey;
    say!(
        world,
        "log {}: blocks {log_start} to {sound_end} are sound; offsets end at {sound_offset}",
        facts.log
    )?;
    let Some(damage) = &survey.damage else {
        say!(world, "no damage in this log")?;
        return Ok(true);
    };
    say!(
        world,
        "damage at block {}: {} at {}: {}",
        damage.block,
        damage.file.display(),
        damage.position,
        damage.rule
    )?;
    let (blocks, records, end) = (behind.blocks, behind.records, behind.end);
    match blocks {
        0 => say!(
            world,
            "after the damage: no sound block is left, so what was there is lost, unless a copy \
             has it. Is a .seg or .dense file missing?"
        )?,
        _ => say!(
            world,
            "after the damage: {blocks} sound blocks with {records} records, the last below block \
             {end}"
        )?,
    }
    if facts.has_peers {
        say!(
            world,
            "other nodes hold this log too. Start this node, and it repairs damaged blocks from \
             them. Use this command only if the log stays closed, or if they cannot help"
        )?;
    }
    if !despite_secondaries {
        refuse_if_mirrored(&facts, &stopped.topology()?)?;
    }
    if !yes {
        say!(
            world,
            "nothing was changed; with --yes the log ends at block {} and the rest is kept in {}",
            damage.block,
            facts.salvaged.display()
        )?;
        return Ok(false);
    }
    let done = stopped.give_up(damage.block, facts.has_peers)?;
    say!(
        world,
        "log {} ends at block {}, offset {sound_offset}; the removed part is in {}",
        facts.log,
        done.end,
        done.aside.display()
    )?;
    Ok(true)
}

/// A primary of one node would write new records where its secondaries hold the acknowledged ones.
fn refuse_if_mirrored(facts: &Facts, topology: &Topology) -> Result<(), Failure> {
    let own = facts.cluster;
    let is_alone = topology.primary == own && !facts.has_peers;
    let mut clusters = topology.clusters.iter();
    match clusters.find(|it| it.id != own && !it.removed) {
        Some(secondary) if is_alone => Err(Failure::new(format!(
            "nothing was changed: this cluster is the primary of a star, and cluster {} may hold \
             the damaged records; fix: run `millrace star promote --force` there, then move this \
             node's data directory aside, set star.origin and star.join, remove cluster.join if \
             it is set, and start it. If no secondary has the records, pass \
             --despite-secondaries",
            secondary.id
        ))),
        _ => Ok(()),
    }
}
