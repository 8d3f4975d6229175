//! The orders that a star gets under faults: two to four changes of the primary, and between them
//! moves, restores, and clusters that come and go.

use super::operator::Operator;
use super::restore::Backup;
use crate::checks::excuses;
use crate::checks::verdict::{Checked, Verdict};
use millrace::star::change::Order;

pub fn change_the_star(it: &mut Operator) -> Checked {
    it.world.run_for(500_000)?;
    add(it, 1)?;
    for _ in 0..it.world.rng.between(2, 4) {
        it.repairs = true;
        let members = it.members();
        if let Some(site) = (0..it.world.sites.len()).find(|site| !members.contains(site))
            && (members.len() == 1 || it.world.rng.below(4) > 0)
        {
            add(it, site)?;
        }
        let members = it.members();
        let site = *it.world.rng.pick(&members);
        let backup = if it.is_complete(site) {
            Backup::take(&it.world, site)
        } else {
            None
        };
        it.begin_moves()?;
        change_primary(it)?;
        linger(it)?;
        match (backup, it.world.rng.below(10)) {
            (Some(backup), 0) => {
                backup.restore_alone(it)?;
                return linger(it);
            }
            (Some(backup), 1..=5) => backup.restore_secondary(it)?,
            _ => {}
        }
        if it.world.rng.below(5) == 0 {
            let (gone, mut rest) = (secondaries(it)[0], it.members());
            rest.retain(|site| *site != gone);
            it.repairs = true;
            it.apply(&rest)?;
            it.world.report.count("remove", 1);
            linger(it)?;
        }
    }
    Ok(())
}

fn linger(it: &mut Operator) -> Checked {
    let time_us = *it.world.rng.pick(&[0, 100_000, 400_000, 1_500_000]);
    it.pass(time_us)
}

fn add(it: &mut Operator, site: usize) -> Checked {
    let (members, primary) = (it.members(), it.world.primary());
    let stays = |other: &usize| members.contains(other) || [site, primary].contains(other);
    let from_now = it.world.sites[site].from_now;
    it.world.report.count(
        if from_now {
            "add_from_now"
        } else {
            "add_from_start"
        },
        1,
    );
    it.apply(&Vec::from_iter((0..it.world.sites.len()).filter(stays)))
}

/// The secondaries in random order.
fn secondaries(it: &mut Operator) -> Vec<usize> {
    let mut sites = it.members();
    sites.retain(|site| *site != it.world.primary());
    if it.world.rng.flip() {
        sites.reverse();
    }
    sites
}

fn change_primary(it: &mut Operator) -> Checked {
    let (old, mut targets) = (it.world.primary(), secondaries(it));
    let kind = match it.world.rng.below(8) {
        0 => "forced_in_switch",
        1 | 2 if targets.len() > 1 => "forced_twice",
        2 | 3 => "forced",
        _ => "switch",
    };
    it.world.note(format_args!(
        "operator: {kind} from site {old} to {targets:?}"
    ));
    let branch = it.world.version().branch();
    match kind {
        "switch" => return switch(it, targets[0]),
        "forced_in_switch" => {
            let members = it.members();
            await_copies(it, &members)?;
            it.begin_switch(targets[0])?;
            targets = vec![*it.world.rng.pick(&members)];
        }
        _ => {
            targets.truncate(if kind == "forced" { 1 } else { 2 });
            await_copies(it, &targets)?;
        }
    }
    it.repairs = false;
    it.begin_moves()?;
    if kind == "forced" && it.world.rng.flip() {
        // One node of the promoted cluster gets ahead of the others.
        let shard = it.world.rng.index(it.world.options.shards);
        let mut behind = it.world.set(targets[0], shard);
        behind.remove(it.world.rng.index(behind.len()));
        it.world.isolate(&behind, true);
        it.pass(200_000)?;
    }
    it.world.isolate_site(old, true);
    if !targets.contains(&old) && it.world.rng.flip() {
        it.pass(100_000)?;
        it.world.crash_machines(it.world.machines_of(old), true);
    }
    for site in targets {
        it.force(site)?;
        it.world.aim(&[site; 3]);
    }
    let is_forced = it.world.version().branch() > branch;
    it.world
        .report
        .count(if is_forced { kind } else { "switch" }, 1);
    linger(it)?;
    let rest = match it.world.rng.flip() {
        true => change_before_reunion(it)?,
        false => None,
    };
    it.world.net.heal(it.world.now_us);
    it.world.start_machines(it.world.machines_of(old))?;
    await_leaders(it)?;
    // A cluster that is promoted after its removal leaves the star, so the order must not linger.
    rest.map_or(Ok(()), |rest| it.apply(&rest))
}

/// The promoted cluster removes one of two secondaries, if it takes orders by now. So a cluster
/// that has missed the promotion first hears of a later topology. Returns the sites that stay.
fn change_before_reunion(it: &mut Operator) -> Result<Option<Vec<usize>>, Verdict> {
    it.pass(1_000_000)?;
    let (mut rest, secondaries) = (it.members(), secondaries(it));
    if let [gone, _] = secondaries[..] {
        rest.retain(|site| *site != gone);
        let taken = it.order(it.world.primary(), &Order::Apply(it.plan(&rest)))?;
        it.world
            .report
            .count("change_after_promotion", taken.is_some().into());
        it.pass(200_000)?;
        return Ok(taken.map(|_| rest));
    }
    Ok(None)
}

fn await_copies(it: &mut Operator, sites: &[usize]) -> Checked {
    it.wait("the copies", |it| {
        !excuses::EMPTIED_SECONDARY.forbids(sites.iter().any(|site| !it.is_complete(*site)))
    })
}

fn has_leaders(it: &Operator) -> bool {
    it.world.shards().all(|shard| it.leader(shard).is_some())
}

fn await_leaders(it: &mut Operator) -> Checked {
    it.wait("the new primary", has_leaders)
}

/// Whether most voters of some shard were emptied, as the repair of a gap does.
fn has_lost_its_disks(it: &Operator, site: usize) -> bool {
    let logs = it.world.nodes_of(site);
    let present = logs.filter(|log| !it.world.nodes[*log].is_absent);
    present.flat_map(|log| it.world.voters(log)).any(|set| {
        let emptied = set.iter().filter(|log| it.world.nodes[**log].blank);
        2 * emptied.count() > set.len()
    })
}

/// If retention overtakes the new primary during the switch, the old primary is forced back.
fn switch(it: &mut Operator, to: usize) -> Checked {
    let old = it.world.primary();
    it.begin_switch(to)?;
    it.world.report.count("switch", 1);
    it.world.aim(&[to, old, to, old]);
    let until_us = it.world.now_us + 10_000_000;
    it.wait("the switch", |it| {
        let has_gap = it.logs(to).iter().any(|log| {
            let mut sources = it.logs(old).iter().filter(|it| it.shard == log.shard);
            !log.is_idle() && sources.any(|it| it.image.start() > log.image.end())
        });
        let has_stopped = it.world.now_us > until_us && (has_gap || has_lost_its_disks(it, to));
        has_leaders(it) || excuses::SWITCH_STOPS.covers(has_stopped)
    })?;
    if !has_leaders(it) {
        it.force(old)?;
        it.world.net.heal(it.world.now_us);
    }
    await_leaders(it)
}
