//! What a seed draws, and the course of its run.
//!
//! A seed picks a set, a mesh or a star, then its features and its faults. Two seeds in three have
//! what `millrace init` gives a cluster: rosters, a pool, and files that are packed and prepared
//! late. The faults strike while the operator resizes, switches, promotes and restores. Then they
//! end, and the world must come to rest. `Wanted` fixes some of the draws, to spend a test's time
//! on one feature. `checks/excuses.rs` lists the combinations that are never drawn.

use super::report::Report;
use crate::checks::excuses;
use crate::checks::verdict::{Checked, Verdict};
use crate::parts::rng::{Chance, Rng};
use crate::scenarios::Traced;
use crate::set::options::Options;
use crate::set::world::World;
use crate::star::changes::change_the_star;
use crate::star::operator::Operator;
use crate::star::restore::Backup;
use millrace::types::Level;

/// The deadline for `Wanted::least_acked`, in virtual microseconds.
const ACKED_WITHIN_US: u64 = 60_000_000;
/// Step by which a fault phase with too few acks is extended, microseconds. Each extension makes
/// faults, requests and late frames a quarter rarer. Otherwise some seeds never progress: they have
/// too many faults, more requests than the network can carry before clients time out, or frame
/// delays above the election timeout.
const LONGER_BY_US: u64 = 250_000;
/// Mean time between two faults, at most, microseconds.
const FAULT_EVERY_US: u64 = 2_000_000;
/// Mean time between two requests of a client, at most, microseconds.
const CLIENT_EVERY_US: u64 = 30_000;
/// The same after a third of `ACKED_WITHIN_US`. A link with credit for one block may carry hardly
/// more than the clients send.
const LATE_CLIENT_EVERY_US: u64 = 60_000;
/// The same while such a late run gets no ack at `quorum`. That link may carry even less than the
/// clients send, and catches up only if they slow down.
const WAITING_CLIENT_EVERY_US: u64 = 500_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A star of one site.
    Set,
    /// The log of one origin. No event of one log reaches another, so one stands for all.
    Mesh,
    Star,
}

/// The draws that are fixed. The seed decides what is `None`.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    pub shape: Option<Shape>,
    /// The nodes of a set.
    pub members: Option<usize>,
    pub may_move: Option<bool>,
    /// Whether clients use cursors and conditions.
    pub has_cursors: Option<bool>,
    /// Whether they do, with so little allowance that most commits are held.
    pub holds_commits: Option<bool>,
    /// Whether a log is in the pool, with streams and groups.
    pub has_pool: Option<bool>,
    /// See `set/old.rs`.
    pub is_old: Option<bool>,
    /// Whether small blocks go by their core's journal.
    pub has_journal: bool,
    /// The faults go on until so many batches are acknowledged at `quorum`.
    pub least_acked: u64,
}

impl Wanted {
    pub const ANY: Wanted = Wanted {
        shape: None,
        members: None,
        may_move: None,
        has_cursors: None,
        holds_commits: None,
        has_pool: None,
        is_old: None,
        has_journal: false,
        least_acked: 0,
    };

    pub const fn of(shape: Shape, may_move: bool) -> Wanted {
        Wanted {
            shape: Some(shape),
            may_move: Some(may_move),
            has_pool: Some(false),
            ..Wanted::ANY
        }
    }
}

/// Runs one seed.
pub fn run(wanted: Wanted, seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut rng = Rng::new(seed);
    let is_like_init =
        rng.below(3) > 0 && ![wanted.may_move, wanted.has_pool].contains(&Some(false));
    let may_move = wanted.may_move.unwrap_or(is_like_init || seed % 4 == 3);
    let is_star = wanted
        .shape
        .map_or(rng.below(8) == 0, |it| it == Shape::Star);
    let is_mesh = wanted
        .shape
        .map_or(rng.below(5) == 0, |it| it == Shape::Mesh);
    let shape = match is_mesh {
        _ if excuses::MESH_IS_NO_SITE.forbids(is_star) => Shape::Star,
        true if !excuses::MESH_IS_NOT_RESIZED.forbids(may_move) => Shape::Mesh,
        _ => Shape::Set,
    };
    let usual: &[usize] = match shape {
        Shape::Mesh => &[2, 3],
        Shape::Set if may_move => &[3, 4, 5, 6],
        Shape::Set => &[1, 2, 3, 3, 3, 3, 3, 3, 3, 5, 5, 5],
        Shape::Star if may_move => &[2, 3, 4, 4, 5, 6],
        Shape::Star => &[1, 2, 2, 3, 3, 3, 3, 5],
    };
    let members = wanted.members.unwrap_or(*rng.pick(usual));
    let mut options = Options::of_members(members, &mut rng);
    if wanted.has_pool.unwrap_or(is_like_init || seed % 3 == 1)
        && !excuses::POOL_NEEDS.forbids(shape == Shape::Mesh)
    {
        while excuses::POOL_NEEDS.forbids(options.max_block_bytes < 16_384) {
            options = Options::of_members(members, &mut rng);
        }
        options.has_pool = true;
    }
    options.draw_cursors(wanted.has_cursors.unwrap_or(rng.flip()), &mut rng);
    // A separate stream keeps the other draws unchanged.
    draw_files(&mut options, wanted, is_like_init, &mut Rng::new(!seed));
    options.has_journal = wanted.has_journal;
    options.mesh = shape == Shape::Mesh;
    options.electing &= !options.mesh;
    let note = format_args!("seed {seed}: {shape:?}, resized: {may_move}");
    trace.borrow_mut().note(0, note);
    let mut it = Operator::new(match shape {
        Shape::Star => star(options, usual, may_move, rng, trace)?,
        _ if may_move => resized_set(options, rng, trace)?,
        _ => {
            let mut world = World::new(options, rng, trace);
            world.start()?;
            world
        }
    });
    it.world.note(format_args!("{:?}", it.world.options));
    it.world.begin_faults();
    let mut run = || {
        match shape {
            Shape::Star => change_the_star(&mut it)?,
            Shape::Set | Shape::Mesh => perhaps_restore(&mut it)?,
        }
        prolong_faults(&mut it, wanted.least_acked)
    };
    run().map_err(|verdict| it.world.excuse_wait(verdict))?;
    it.finish()
}

fn draw_files(options: &mut Options, wanted: Wanted, is_like_init: bool, rng: &mut Rng) {
    if rng.below(4) > 0 || is_like_init {
        options.prepares_late = true;
        // Simulated logs are all busy by the usual measure.
        options.quiet_bytes = [0, 64 << 10, u64::MAX][(rng.clone().below(3)) as usize];
        options.packs_from_us =
            *rng.pick(&[None, Some(1_000_000), Some(0), Some(0), Some(0), Some(0)]);
    }
    if wanted.is_old.unwrap_or(rng.below(3) == 0) {
        options.grow_old(rng);
    }
    if options.cursors && wanted.holds_commits.unwrap_or(rng.below(4) == 0) {
        options.bookkeeping_allowance = Some(*rng.pick(&[4 << 10, 64 << 10, 256 << 10]));
    }
}

fn resized_set(options: Options, mut rng: Rng, trace: Traced) -> Result<World, Verdict> {
    let least = if rng.flip() { 3 } else { 1 };
    let first = options.members.min(*rng.pick(&[1, 2, 3, 3, 5]));
    let mut world = World::resized(options, first.max(least), rng, trace)?;
    world.sites[0].least_copies = least;
    world.resizing_mut().draws = true;
    Ok(world)
}

/// Two or three sites with one or two shards. In a resized star, most sites are resized.
fn star(
    mut options: Options,
    usual: &[usize],
    may_move: bool,
    mut rng: Rng,
    trace: Traced,
) -> Result<World, Verdict> {
    options.fit_to_star(&mut rng);
    let sizes = Vec::from_iter((0..*rng.pick(&[2, 3, 3])).map(|_| *rng.pick(usual)));
    let distance_us = *rng.pick(&[0, 2_000, 20_000]);
    let mut world = World::of_sites(&sizes, distance_us, options, rng.fork(), trace);
    world.note(format_args!("sizes {sizes:?}, {distance_us} us apart"));
    for (site, size) in sizes.into_iter().enumerate() {
        world.sites[site].from_now = site > 0 && rng.below(3) == 0;
        let trim_bytes = &mut world.tune(site).retention.trim_bytes;
        *trim_bytes = trim_bytes.and_then(|it| *rng.pick(&[None, Some(it), Some(2 * it)]));
        if may_move && (site == 0 || rng.below(4) > 0) {
            world.found_resized(site, size.min(*rng.pick(&[1, 2, 3, 3, 3, 5])));
            world.sites[site].least_copies = world.tune(site).copies.unwrap_or(size);
        }
    }
    world.start()?;
    Ok(world)
}

/// The fault phase of a set or mesh. In every fifth, all disks are lost and a backup is restored.
fn perhaps_restore(it: &mut Operator) -> Checked {
    let third_us = it.world.options.fault_phase_us / 3;
    it.pass(third_us)?;
    let restores = it.world.rng.below(5) == 0;
    let backup = restores.then(|| Backup::take(&it.world, 0)).flatten();
    it.pass(third_us)?;
    if let Some(backup) = backup {
        backup.restore_alone(it)?;
    }
    it.pass(third_us)
}

fn prolong_faults(it: &mut Operator, least_acked: u64) -> Checked {
    let until_us = it.world.now_us + ACKED_WITHIN_US;
    let acked = |it: &Operator| it.world.report.acked[usize::from(Level::Quorum.number()) - 1];
    while acked(it) < least_acked {
        if it.world.now_us >= until_us {
            return Err(it.give_up(&format!("{} batches acknowledged at quorum", acked(it))));
        }
        let acked_before = acked(it);
        it.pass(LONGER_BY_US)?;
        let is_late = it.world.now_us + ACKED_WITHIN_US * 2 / 3 > until_us;
        let client_every_us = match is_late {
            false => CLIENT_EVERY_US,
            true if acked(it) > acked_before => LATE_CLIENT_EVERY_US,
            true => WAITING_CLIENT_EVERY_US,
        };
        // Several new orders a second can leave no leader the time to acknowledge much.
        if let Some(resizing) = &mut it.world.resizing {
            resizing.draws &= !is_late;
        }
        let (options, net) = (&mut it.world.options, &mut it.world.net);
        let rarer = |every_us: u64, longest_us: u64| (every_us + every_us / 4).min(longest_us);
        options.fault_every_us = rarer(options.fault_every_us, FAULT_EVERY_US);
        options.client_every_us = rarer(options.client_every_us, client_every_us);
        let late = options.network.spike;
        options.network.spike = Chance(late.0 - late.0 / 4);
        if net.options.spike == late {
            net.options.spike = options.network.spike;
        }
    }
    it.world.report.under_faults = acked(it);
    Ok(())
}
