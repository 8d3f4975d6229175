//! A star drawn from a seed: its sizes and faults, and two to four changes of the primary.

use super::chaos::FAULTS;
use super::operator::Operator;
use super::restore::Backup;
use super::world::{SHARDS, World};
use crate::checks::verdict::{Checked, Verdict};
use crate::parts::rng::{Chance, Rng};
use crate::runs::report::Report;
use crate::scenarios::Traced;
use crate::set::options::Options;
use millrace::star::MirrorState;

/// The events that a swarm must reach.
pub const KINDS: &[&str] = &[
    "switch",
    "forced",
    "forced_twice",
    "forced_in_switch",
    "add_from_now",
    "add_from_start",
    "remove",
    "restore_secondary",
    "restore_alone",
    "diverged",
    "gap",
    "retry_across_clusters",
    "kill",
    "power_loss",
    "power_loss_of_cluster",
    "pause",
    "cut",
    "one_way_cut",
    "reset",
    "delay",
    "payload_flip",
    "full_disk",
    "hung_disk",
    "blank_disk",
    "blank_disk_in_pair",
    "replace",
    "damaged_mirror",
    "clock_step",
];

/// Small blocks and segments, without faults.
pub fn quiet(rng: &mut Rng) -> Options {
    let mut options = Options::quiet(3);
    options.election_seed = rng.next_u64();
    options.max_block_bytes = 8 << 10;
    options.max_batch_bytes = (8 << 10) - 128;
    options.disk.segment_bytes = 64 << 10;
    options.link.heartbeat_us = 60_000;
    options.link.retry_backoff_us = 200_000;
    options.client_every_us = 30_000;
    options
}

fn draw(seed: u64, resizes: bool, trace: Traced) -> Operator {
    let mut rng = Rng::new(seed);
    let mut options = quiet(&mut rng);
    options.fault_every_us = *rng.pick(&[150_000, 400_000, 1_000_000]);
    options.write_depth = *rng.pick(&[1, 2, 8]);
    options.disk.segment_bytes = *rng.pick(&[32 << 10, 64 << 10, 256 << 10]);
    options.disk.latency_us = *rng.pick(&[(20, 80), (50, 500), (200, 3_000)]);
    options.disk.slow = Chance(*rng.pick(&[0, 5_000]));
    options.network.spike_us = *rng.pick(&[20_000, 200_000]);
    options.link.initial_credit_bytes = *rng.pick(&[32 << 10, 256 << 10]);
    options.link.catch_up_bytes_per_s = *rng.pick(&[0, 2 << 20, 128 << 20]);
    let usual: &[usize] = match resizes {
        true => &[2, 3, 4, 4, 5, 6],
        false => &[1, 2, 2, 3, 3, 3, 3, 5],
    };
    let sizes = (0..*rng.pick(&[2, 3, 3])).map(|_| *rng.pick(usual));
    let sizes: Vec<usize> = sizes.collect();
    let distance_us = *rng.pick(&[0, 2_000, 20_000]);
    let mut world = World::new(&sizes, &options, distance_us, rng.fork(), trace);
    world.note(format_args!(
        "seed {seed}: sizes {sizes:?}, {distance_us} us apart"
    ));
    for (index, site) in world.sites.iter_mut().enumerate() {
        site.from_now = index > 0 && rng.below(3) == 0;
        site.options.retention.trim_bytes = *rng.pick(&[None, Some(512 << 10), Some(1 << 20)]);
        site.options.retention.age_us = seed.is_multiple_of(2).then_some(6_000_000);
        if resizes && (index == 0 || rng.below(4) > 0) {
            site.copies = Some(site.nodes.len().min(*rng.pick(&[1, 2, 3, 3, 3])));
        }
    }
    let mut operator = Operator::new(world);
    operator.chaos.faults = FAULTS.into_iter().filter(|_| rng.flip()).collect();
    operator.chaos.faults.push(FAULTS[0]);
    operator
}

pub fn run(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    play(draw(seed, false, trace))
}

/// Most sites are resized, and the primary changes while its shards move.
pub fn run_resized(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    play(draw(seed, true, trace))
}

fn play(mut it: Operator) -> Result<Report, Verdict> {
    it.world.start(it.world.nodes())?;
    it.world.run_for(500_000)?;
    add(&mut it, 1)?;
    for _ in 0..it.world.rng.between(2, 4) {
        it.repairs = true;
        let members = it.members();
        if let Some(site) = (0..it.sites).find(|site| !members.contains(site))
            && (members.len() == 1 || it.world.rng.below(4) > 0)
        {
            add(&mut it, site)?;
        }
        let members = it.members();
        let site = *it.world.rng.pick(&members);
        let backup = Backup::take(&it.world, site).filter(|_| it.is_complete(site));
        it.begin_moves()?;
        change_primary(&mut it)?;
        linger(&mut it)?;
        match (backup, it.world.rng.below(10)) {
            (Some(backup), 0) => return backup.restore_alone(it),
            (Some(backup), 1..=5) => backup.restore_secondary(&mut it)?,
            _ => {}
        }
        if it.world.rng.below(5) == 0 {
            let (gone, mut rest) = (secondaries(&mut it)[0], it.members());
            rest.retain(|site| *site != gone);
            it.repairs = true;
            it.apply(&rest)?;
            it.world.count("remove");
            linger(&mut it)?;
        }
    }
    it.finish()
}

fn linger(it: &mut Operator) -> Checked {
    let time_us = *it.world.rng.pick(&[0, 100_000, 400_000, 1_500_000]);
    it.pass(time_us)
}

fn add(it: &mut Operator, site: usize) -> Checked {
    let (members, primary) = (it.members(), it.primary());
    let stays = |other: &usize| members.contains(other) || [site, primary].contains(other);
    let from_now = it.world.sites[site].from_now;
    it.world.count(if from_now {
        "add_from_now"
    } else {
        "add_from_start"
    });
    it.apply(&Vec::from_iter((0..it.sites).filter(stays)))
}

/// The secondaries in random order.
fn secondaries(it: &mut Operator) -> Vec<usize> {
    let mut sites = it.members();
    sites.retain(|site| *site != it.primary());
    if it.world.rng.flip() {
        sites.reverse();
    }
    sites
}

fn change_primary(it: &mut Operator) -> Checked {
    let (old, mut targets) = (it.primary(), secondaries(it));
    let kind = match it.world.rng.below(8) {
        0 => "forced_in_switch",
        1 | 2 if targets.len() > 1 => "forced_twice",
        2 | 3 => "forced",
        _ => "switch",
    };
    it.world.note(format_args!(
        "operator: {kind} from site {old} to {targets:?}"
    ));
    let branch = it.version().branch();
    match kind {
        "switch" => return switch(it, targets[0]),
        "forced_in_switch" => {
            let members = it.members();
            it.wait("all copies", |it| {
                members.iter().all(|site| it.is_complete(*site))
            })?;
            it.begin_switch(targets[0])?;
            targets = vec![*it.world.rng.pick(&members)];
        }
        _ => {
            targets.truncate(if kind == "forced" { 1 } else { 2 });
            it.wait("the copies", |it| {
                targets.iter().all(|site| it.is_complete(*site))
            })?;
        }
    }
    it.repairs = false;
    it.begin_moves()?;
    if kind == "forced" && it.world.rng.flip() {
        // One node of the promoted cluster gets ahead of the others.
        let shard = it.world.rng.index(SHARDS);
        let mut behind = it.world.set(targets[0], shard);
        behind.remove(it.world.rng.index(behind.len()));
        it.world.isolate(&behind, true);
        it.pass(200_000)?;
    }
    it.world.isolate_site(old, true);
    if !targets.contains(&old) && it.world.rng.flip() {
        it.pass(100_000)?;
        it.world.crash(it.world.nodes_of(old), true);
    }
    for site in targets {
        it.force(site)?;
        it.chaos.aim(&[site; 3]);
    }
    let is_forced = it.version().branch() > branch;
    it.world.count(if is_forced { kind } else { "switch" });
    linger(it)?;
    it.world.net.heal(it.world.now_us);
    it.world.start(it.world.nodes_of(old))?;
    await_leaders(it)
}

fn has_leaders(it: &Operator) -> bool {
    (0..SHARDS).all(|shard| it.leader(shard).is_some())
}

fn await_leaders(it: &mut Operator) -> Checked {
    it.wait("the new primary", has_leaders)
}

/// If retention overtakes the new primary during the switch, the old primary is forced back.
fn switch(it: &mut Operator, to: usize) -> Checked {
    let old = it.primary();
    it.begin_switch(to)?;
    it.world.count("switch");
    it.chaos.aim(&[to, old, to, old]);
    let until_us = it.world.now_us + 10_000_000;
    it.wait("the switch", |it| {
        let has_gap = it
            .logs(to)
            .iter()
            .any(|log| matches!(log.state(), Some(MirrorState::Gap(..))));
        has_leaders(it) || has_gap && it.world.now_us > until_us
    })?;
    if !has_leaders(it) {
        it.force(old)?;
        it.world.net.heal(it.world.now_us);
    }
    await_leaders(it)
}
