//! Backups and restores: of a set or mesh, of a secondary, and of the last cluster left of a star.
//!
//! The files are copied here. The checkpoint and the topology come from the code that `millrace
//! restore` uses.

use super::operator::Operator;
use super::scenarios::sites;
use crate::checks::ledger::Key;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::content::Content;
use crate::parts::disk::Disk;
use crate::runs::report::Report;
use crate::runs::runs;
use crate::scenarios::Traced;
use crate::set::known_disks;
use crate::set::node::{listed, node_index};
use crate::set::world::World;
use millrace::limits::{CHECKPOINT_COPY, DISK_ALIGNMENT};
use millrace::shard::restored::{self, Restored};
use millrace::types::{BlockNo, ShardId};
use millrace::wal::op::FileName;
use millrace::wire::checkpoint::{self, LogStart};
use millrace::wire::topology::Topology;
use millrace::wire::{block, packed, segment};
use std::collections::BTreeMap;

/// The committed blocks of a site's logs.
pub struct Backup {
    site: usize,
    logs: Vec<Copied>,
}

struct Copied {
    /// Segment files by their first block.
    files: BTreeMap<u64, Vec<u8>>,
    restored: Restored,
}

/// None unless the site is resized.
fn copies_after_restore(world: &World, site: usize) -> Option<usize> {
    let may_move = world.options_of(site).may_move;
    may_move.then_some(world.sites[site].least_copies)
}

fn copy(world: &World, log: usize) -> Option<Copied> {
    let (at, shard) = (&world.nodes[log], world.nodes[log].shard);
    let (image, disk) = (&at.image, &at.disk);
    let end = at.live()?.high_watermark.0.min(image.end());
    let last = image.chained(end.checked_sub(1)?)?;
    if !at.rot.is_empty() || at.is_idle() {
        return None;
    }
    let mut lengths = BTreeMap::new();
    for facts in image.below(end) {
        let (base, position) = image.place_of(facts.block)?;
        lengths.insert(base, position as usize + facts.padded_len);
    }
    let mut files = BTreeMap::new();
    for (base, len) in lengths {
        let pages = disk.durable_content(FileName::Segment(BlockNo(base)))?;
        files.insert(base, pages.read(0, len));
    }
    let first = segment::read(&files.values().next()?[..DISK_ALIGNMENT])?;
    let newest = files.values().next_back()?;
    let header = block::read_header(&newest[newest.len() - last.padded_len..]).ok()?;
    let nodes = world.machines_of(at.site).len();
    let copies = copies_after_restore(world, at.site).unwrap_or(nodes);
    let restored = Restored {
        log: first.log,
        roster: listed(nodes, copies).first_roster(ShardId(shard as u16))?,
        start: LogStart {
            block: first.base_block,
            offset: first.base_offset,
            prev_epoch: first.prev_epoch,
            prev_crc: first.prev_crc,
        },
        end: LogStart {
            block: header.block.next(),
            offset: header.end_offset,
            prev_epoch: header.epoch,
            prev_crc: header.header_crc,
        },
        topology: world.checker.topology_at(Key::of(shard, last)).cloned(),
        is_mirror: true,
    };
    Some(Copied { files, restored })
}

fn file(bytes: &[u8]) -> Option<Content> {
    let mut content = Content::zeros(bytes.len() as u64);
    content.write_durably(0, bytes);
    Some(content)
}

impl Copied {
    fn write_files(&self, disk: &mut Disk, packs: bool) {
        let header = |bytes: &[u8]| segment::read(bytes).expect("the copy is sound");
        for (base, bytes) in &self.files {
            let mut copy = bytes.clone();
            if packs && let Some((_, next)) = self.files.range(base + 1..).next() {
                copy.clear();
                let table = packed::pack(bytes, &header(bytes), &header(next), &mut copy);
                assert!(table.is_ok_and(|it| it.is_some()), "the copy is sound");
            }
            disk.put_file(FileName::Segment(BlockNo(*base)), file(&copy));
        }
    }
}

impl Backup {
    /// None if some log has no running, sound copy in this site.
    pub fn take(world: &World, site: usize) -> Option<Backup> {
        let of_shard = |shard| {
            world
                .set(site, shard)
                .into_iter()
                .find_map(|log| copy(world, log))
        };
        let logs = world.shards().map(of_shard).collect::<Option<_>>()?;
        Some(Backup { site, logs })
    }

    /// Empties all nodes of the site, and restores to one machine, or to all if it is resized.
    /// `change` adapts what each log starts with. Returns the nodes that stay empty.
    fn write(&self, world: &mut World, change: impl Fn(&mut Restored)) -> Vec<usize> {
        let machines = world.machines_of(self.site);
        let chosen = machines.start + world.options_of(self.site).leader;
        let copies = copies_after_restore(world, self.site);
        world.crash_machines(machines.clone(), true);
        let packs = world.options.packs_from_us.is_some();
        let mut empty = Vec::new();
        for node in world.nodes_of(self.site) {
            world.wipe(node);
            let (is_chosen, joins) = (world.machine_of(node) == chosen, world.is_star());
            let at = &mut world.nodes[node];
            at.membership = known_disks::founded(node_index(at.id), machines.len());
            (at.joins, at.before_loss) = (joins, None);
            if !is_chosen && copies.is_none() {
                empty.push(node);
                continue;
            }
            let copied = &self.logs[at.shard];
            let mut restored = copied.restored.clone();
            change(&mut restored);
            let holds = restored.roster.voters.has(at.id);
            if holds {
                copied.write_files(&mut at.disk, packs);
            }
            let mut bytes = vec![0; CHECKPOINT_COPY];
            let saved = if holds {
                restored.checkpoint(at.time(world.now_us))
            } else {
                restored.idle_checkpoint()
            };
            checkpoint::write(&mut bytes, &saved);
            at.disk.overwrite(FileName::Checkpoint, 0, &bytes.repeat(2));
            at.blank = !holds;
        }
        if let Some(copies) = copies {
            world.found_resized(self.site, copies);
        }
        world.report.count("restores", 1);
        empty
    }

    /// Rebuilds the site as a secondary, unless it is the primary now or `restore` would refuse.
    pub fn restore_secondary(&self, it: &mut Operator) -> Checked {
        let [founder, cluster] = [0, self.site].map(|site| it.world.sites[site].cluster);
        let mut topologies = self.logs.iter().map(|it| it.restored.topology.as_ref());
        if it.world.primary() == self.site
            || topologies.any(|it| it.map_or(founder, |it| it.primary) == cluster)
        {
            return Ok(());
        }
        it.world.report.count("restore_secondary", 1);
        it.world.give_disks_back()?;
        self.write(&mut it.world, |restored| {
            restored
                .topology
                .take_if(|it| it.cluster(cluster).is_none());
        });
        it.world.start_machines(it.world.machines_of(self.site))
    }

    /// All clusters are lost. The site is restored, and takes appends alone.
    pub fn restore_alone(&self, it: &mut Operator) -> Checked {
        let (branch, empty) = self.write_alone(it)?;
        self.start_alone(it, &empty)?;
        self.check_restored(it, branch)
    }

    /// Returns the new branch, and the nodes that stay empty.
    fn write_alone(&self, it: &mut Operator) -> Result<(u32, Vec<usize>), Verdict> {
        it.repairs = false;
        it.world.give_disks_back()?;
        let alone = it.world.is_star().then(|| self.leave_star(it));
        let world = &mut it.world;
        world.crash_machines(world.machines(), true);
        let empty = self.write(world, |restored| {
            (restored.topology, restored.is_mirror) = (alone.clone(), false);
        });
        world.restores += u32::from(alone.is_none());
        let branch = alone.map_or(world.restores, |it| it.version.branch());
        world.checker.restore(branch);
        Ok((branch, empty))
    }

    /// A majority starts first. Its empty nodes vote at once, except in a mesh.
    fn start_alone(&self, it: &mut Operator, empty: &[usize]) -> Checked {
        let world = &mut it.world;
        let machines = world.machines_of(self.site);
        let voters = machines.len() / 2 * world.options.shards;
        for node in empty.iter().take(voters) {
            world.nodes[*node].new_member = !world.options.mesh;
        }
        for node in world.nodes_of(self.site) {
            if !empty.iter().skip(voters).any(|it| *it == node) {
                world.start_node(node)?;
            }
        }
        // The others follow once there is a leader, or when a crash makes the majority wait.
        let (before, until_us) = (
            world.sites[self.site].acks.clone(),
            world.now_us + 2_000_000,
        );
        it.wait("a leader", |it| {
            it.world.sites[self.site].acks != before || it.world.now_us > until_us
        })?;
        it.world.start_machines(machines)
    }

    /// Waits for new commits, which must continue the backup's blocks.
    fn check_restored(&self, it: &mut Operator, branch: u32) -> Checked {
        it.await_acks(self.site)?;
        // The ack of a retry needs no new commit.
        it.wait("a commit", |it| {
            it.world
                .shards()
                .all(|shard| it.world.checker.branch(shard, branch).committed_end() > 0)
        })?;
        for node in it.world.nodes_of(self.site) {
            it.world.nodes[node].new_member = false;
        }
        for (shard, copied) in self.logs.iter().enumerate() {
            let LogStart {
                block, prev_crc, ..
            } = copied.restored.end;
            let last = Key(shard, block.0 - 1, prev_crc);
            ensure(
                it.world.checker.is_in(branch, last),
                Name::AckedLost,
                || format!("the restored log lacks {last:?} of its backup"),
            )?;
        }
        Ok(())
    }

    /// Gives up the other sites. Returns the topology of this one.
    fn leave_star(&self, it: &mut Operator) -> Topology {
        it.world.net.heal(it.world.now_us);
        it.world.report.count("restore_alone", 1);
        let planned = it.plan(&[self.site]).clusters.remove(0);
        let alone = restored::alone(planned, it.world.version()).expect("it fits");
        for (index, site) in it.world.sites.iter_mut().enumerate() {
            site.is_attended = index == self.site;
        }
        alone
    }
}

/// A star and a backup of its primary. A restart then opens the epoch that a restore must not use.
fn backed_up(size: usize, seed: u64, trace: Traced) -> Result<(Operator, Backup), Verdict> {
    let mut it = sites(&[size, 1], seed, trace);
    it.world.start_machines(it.world.machines())?;
    it.apply(&[0, 1])?;
    it.await_acks(0)?;
    it.pass(500_000)?;
    let backup = Backup::take(&it.world, 0).expect("all nodes run");
    it.world.crash_machines(it.world.machines_of(0), true);
    it.world.start_machines(it.world.machines_of(0))?;
    it.await_acks(0)?;
    Ok((it, backup))
}

#[test]
fn a_restored_cluster_uses_no_epoch_of_the_lost_history() {
    let script = |seed, trace| {
        let (mut it, backup) = backed_up([1, 3, 2][seed as usize % 3], seed, trace)?;
        backup.restore_alone(&mut it)?;
        it.finish()
    };
    runs(script, "restore", 3);
}

/// Both empty nodes copy this part of shard 0. Then the restored node is away for a while.
fn restored_node_leaves(percent: u64, seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let (mut it, backup) = backed_up(3, seed, trace)?;
    let (branch, _) = backup.write_alone(&mut it)?;
    for log in it.world.nodes_on(1..2) {
        it.world.nodes[log].new_member = true;
    }
    it.world.tune(0).link.initial_credit_bytes = 8 << 10;
    it.world.start_machines(0..3)?;
    let end = backup.logs[0].restored.end.block.0 * percent / 100;
    it.world.step_until("copies", |it| {
        [2, 4].iter().all(|log| it.nodes[*log].image.end() >= end)
    })?;
    it.world.cut_off(0, true);
    it.pass(3_000_000)?;
    it.world.cut_off(0, false);
    backup.check_restored(&mut it, branch)?;
    it.finish()
}

#[test]
fn empty_nodes_do_not_outvote_the_restored_one() {
    let script = |seed, trace| restored_node_leaves(50, seed, trace);
    runs(script, "half_copied", 2);
}

#[test]
fn the_copies_of_a_restored_node_reuse_no_epoch() {
    let script = |seed, trace| restored_node_leaves(100, seed, trace);
    runs(script, "wholly_copied", 2);
}
