//! Whole segment files are lost or cut short while their nodes are down, and come back from peers.

use super::election::electing;
use super::{Traced, world};
use crate::checks::verdict::{Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::runs::runs_exactly;
use crate::set::rot::Damage::{self, Missing, Shortened};
use millrace::wal::op::FileName;

/// Each loss has a node, the number of its file, the damage, and the bytes that stay.
fn heals(
    losses: &[(usize, usize, Damage, u64)],
    seed: u64,
    trace: Traced,
) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    options.packs_from_us = (seed % 2 == 1).then_some(0);
    let mut world = world(seed, options, trace)?;
    world.wait_for("eight files", |it| {
        Ok(it.nodes[0].disk.segments().count() > 8)
    })?;
    world.clients_active = false;
    world.run_for(2_000_000)?;
    let bases = Vec::from_iter(world.nodes[0].disk.segments().map(|(base, _)| base));
    (0..3).for_each(|node| world.crash_node(node, false));
    for &(node, file, damage, kept) in losses {
        world.damage_at(node, damage, FileName::Segment(bases[file]), kept);
    }
    world.start_machines(0..3)?;
    world.wait_for_leader()?;
    world.scrub_all()?;
    world.run_for(1_000_000)?;
    let files = |node: usize| {
        let at = &world.nodes[node];
        at.image.files_below(bases[8].0, &at.disk)
    };
    for node in &world.nodes {
        let is_healed = node.disk.salvaged.is_empty() && files(node.index) == files(0);
        ensure(is_healed, Name::BytesDiffer, || {
            format!("node {} has other files", node.index)
        })?;
    }
    Ok(world.finish())
}

#[test]
fn each_node_gets_back_what_only_it_has_lost() {
    const LOSSES: &[(usize, usize, Damage, u64)] = &[
        (0, 0, Missing, 0),
        (0, 1, Missing, 0),
        (1, 2, Shortened, 8192),
        (1, 6, Shortened, 0),
        (2, 3, Missing, 0),
        (2, 4, Missing, 0),
    ];
    let report = runs_exactly(|seed, trace| heals(LOSSES, seed, trace), "lost_files", 2);
    assert_eq!(report.faults["file_replaced"], 2 * 4);
}

#[test]
fn a_log_without_a_header_to_go_on_from_is_copied_again() {
    const LOSSES: &[(usize, usize, Damage, u64)] = &[(1, 2, Missing, 0), (1, 3, Shortened, 0)];
    runs_exactly(|seed, trace| heals(LOSSES, seed, trace), "lost_header", 2);
}
