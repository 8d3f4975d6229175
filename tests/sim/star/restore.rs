//! Backups and restores in a simulated star: of a secondary, and of the last cluster left.
//!
//! The files are copied here. The checkpoint and the topology come from the code that `millrace
//! restore` uses.

use super::ledger::Key;
use super::operator::Operator;
use super::swarm::quiet;
use super::world::{SHARDS, World, logs_of};
use crate::checks::verdict::{Checked, Verdict};
use crate::parts::content::Content;
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::runs::runs;
use crate::set::node::{listed, node_id};
use millrace::limits::{CHECKPOINT_COPY, DISK_ALIGNMENT};
use millrace::shard::restored::{self, Restored};
use millrace::types::{BlockNo, ShardId};
use millrace::wal::op::FileName;
use millrace::wire::checkpoint::{self, LogStart};
use millrace::wire::topology::Topology;
use millrace::wire::{block, segment};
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

fn copy(world: &World, log: usize) -> Option<Copied> {
    let (at, shard) = (&world.logs[log], log % SHARDS);
    let (image, disk) = (&at.host.image, &at.host.disk);
    let end = at.live()?.high_watermark.0.min(image.end());
    let last = image.chained(end.checked_sub(1)?)?;
    if !at.host.rot.is_empty() || at.is_idle() {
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
    let nodes = world.nodes_of(at.site).len();
    let copies = world.sites[at.site].copies.unwrap_or(nodes);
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
        topology: world.ledger.topology_at(Key::of(shard, last)),
        is_mirror: true,
    };
    Some(Copied { files, restored })
}

fn file(bytes: &[u8]) -> Option<Content> {
    let mut content = Content::zeros(bytes.len() as u64);
    content.write_durably(0, bytes);
    Some(content)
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
        let logs = (0..SHARDS).map(of_shard).collect::<Option<_>>()?;
        Some(Backup { site, logs })
    }

    /// Empties all nodes of the site, and restores to the first one, or to all if it is resized.
    /// `alone` is the topology of a cluster that leaves the star.
    fn write(&self, it: &mut Operator, alone: Option<&Topology>) {
        let (branch, world) = (it.version().branch(), &mut it.world);
        let (nodes, cluster) = (world.nodes_of(self.site), world.sites[self.site].cluster);
        world.crash(nodes.clone(), true);
        for log in logs_of(nodes.clone()) {
            world.wipe(log, branch);
            world.logs[log].joins = true;
        }
        let is_resized = world.sites[self.site].copies.is_some();
        let copies = self
            .logs
            .iter()
            .cycle()
            .take(if is_resized { usize::MAX } else { SHARDS });
        for (log, copied) in logs_of(nodes).zip(copies) {
            let (host, mut restored) = (&mut world.logs[log].host, copied.restored.clone());
            let holds = restored.roster.voters.has(node_id(host.index));
            for (base, bytes) in copied.files.iter().filter(|_| holds) {
                let name = FileName::Segment(BlockNo(*base));
                host.disk.put_file(name, file(bytes));
            }
            let own = restored.topology.filter(|it| it.cluster(cluster).is_some());
            (restored.topology, restored.is_mirror) = (alone.cloned().or(own), alone.is_none());
            let mut bytes = vec![0; CHECKPOINT_COPY];
            let saved = match holds {
                true => restored.checkpoint(host.time(world.now_us)),
                false => restored.idle_checkpoint(),
            };
            checkpoint::write(&mut bytes, &saved);
            host.disk
                .overwrite(FileName::Checkpoint, 0, &bytes.repeat(2));
        }
    }

    /// Rebuilds the site as a secondary, unless it is the primary now or `restore` would refuse.
    pub fn restore_secondary(&self, it: &mut Operator) -> Checked {
        let [founder, cluster] = [0, self.site].map(|site| it.world.sites[site].cluster);
        let mut topologies = self.logs.iter().map(|it| it.restored.topology.as_ref());
        if it.primary() == self.site
            || topologies.any(|it| it.map_or(founder, |it| it.primary) == cluster)
        {
            return Ok(());
        }
        it.world.count("restore_secondary");
        self.write(it, None);
        it.world.start(it.world.nodes_of(self.site))
    }

    /// Ends a run: all clusters are lost, and the site takes appends alone.
    pub fn restore_alone(&self, mut it: Operator) -> Result<Report, Verdict> {
        it.world.report.under_faults = it.world.sites.iter().flat_map(|it| it.acks).sum();
        (it.chaos.faults, it.repairs) = (Vec::new(), false);
        it.wait("the last fault", |it| it.chaos.is_over())?;
        it.world.net.heal(it.world.now_us);
        it.world.count("restore_alone");
        let planned = it.plan(&[self.site]).clusters.remove(0);
        let alone = restored::alone(planned, it.version()).expect("it fits");
        it.world.crash(it.world.nodes(), true);
        it.world.ledger.retire_epochs();
        self.write(&mut it, Some(&alone));
        let nodes = it.world.nodes_of(self.site);
        let voters = nodes.start..nodes.start + 1 + nodes.len() / 2;
        let is_resized = it.world.sites[self.site].copies.is_some();
        for log in logs_of(voters.start + 1..voters.end) {
            it.world.logs[log].host.new_member = !is_resized;
        }
        it.world
            .start(if is_resized { nodes.clone() } else { voters })?;
        it.await_acks(self.site)?;
        it.world.start(nodes)?;
        it.wait("all copies", |it| it.is_complete(self.site))?;
        it.world.report.trace_hash = it.world.trace.borrow().hash();
        Ok(it.world.report)
    }
}

/// The restart after the backup opens the epoch that a restore must not use again.
#[test]
fn a_restored_cluster_uses_no_epoch_of_the_lost_history() {
    let script = |seed, trace| {
        let mut rng = Rng::new(seed);
        let nodes = [1, 3, 2][seed as usize % 3];
        let world = World::new(&[nodes, 1], &quiet(&mut rng), 10_000, rng, trace);
        let mut it = Operator::new(world);
        it.world.start(it.world.nodes())?;
        it.apply(&[0, 1])?;
        it.await_acks(0)?;
        let backup = Backup::take(&it.world, 0).expect("all nodes run");
        it.world.crash(it.world.nodes_of(0), true);
        it.world.start(it.world.nodes_of(0))?;
        it.await_acks(0)?;
        backup.restore_alone(it)
    };
    runs(script, "restore", 3);
}
