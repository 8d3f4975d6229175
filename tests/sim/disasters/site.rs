//! A cluster with one producer, and the things that can happen to its disks.

use super::records;
use crate::checks::facts::BatchId;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::content::Content;
use crate::parts::disk::Disk;
use crate::parts::rng::Rng;
use crate::scenarios::{Traced, small_blocks, world};
use crate::set::client::{Client, ClientRequest};
use crate::set::image::newest_checkpoint;
use crate::set::known_disks;
use crate::set::node::Arrival;
use crate::set::resizing::group;
use crate::set::world::{GUESTS, World};
use millrace::limits::{CHECKPOINT_COPY, DISK_ALIGNMENT};
use millrace::shard::{Event, FileName, Role};
use millrace::types::{BlockNo, ConnectionId, Level};
use millrace::wire::body::Body;
use millrace::wire::membership::list::Membership;
use std::collections::BTreeSet;

/// A data directory.
pub type Volume = (Disk, Membership);

pub struct Site {
    pub world: World,
    pub rng: Rng,
    /// The batches that were acknowledged at `quorum`.
    pub acked: BTreeSet<BatchId>,
    /// The directories that the operator was told to keep.
    pub aside: Vec<Disk>,
    /// How many batches the application offers between the disaster and the operator's arrival.
    pub unattended_appends: u64,
    /// Whether a move was ordered.
    pub has_moves: bool,
    /// Whether damage is one bit anywhere in a block, rather than more in its first headers.
    pub has_single_bits: bool,
    /// Whether damage must cost no other block its place in the log.
    pub keeps_offsets: bool,
    producer: Client,
}

impl Site {
    /// With `copies`, the cluster is resized, and the first nodes hold the log.
    pub fn found(
        nodes: usize,
        copies: Option<usize>,
        seed: u64,
        trace: Traced,
    ) -> Result<Site, Verdict> {
        let (mut options, mut rng) = (small_blocks(), Rng::new(!seed));
        (options.members, options.copies, options.may_move) = (nodes, copies, copies.is_some());
        (options.electing, options.election_seed) = (true, seed);
        (options.clients, options.producers) = (0, 0);
        options.packs_from_us = rng.flip().then_some(0);
        // Damage stays hidden until something reads it.
        options.scrub_interval_us = 86_400_000_000;
        let producer = Client::new(0, rng.fork(), &options);
        let mut world = world(seed, options, trace)?;
        world.is_disaster = true;
        world.run_for(2_000_000)?;
        let mut site = Site {
            world,
            rng,
            acked: BTreeSet::new(),
            aside: Vec::new(),
            unattended_appends: 0,
            has_moves: false,
            has_single_bits: false,
            keeps_offsets: false,
            producer,
        };
        ensure(site.append(5)?, Name::Stuck, || {
            "the new cluster takes no appends".to_owned()
        })?;
        Ok(site)
    }

    /// Offers batches to each node that leads. Returns whether any was acknowledged.
    pub fn append(&mut self, count: u64) -> Result<bool, Verdict> {
        let (world, before) = (&mut self.world, self.acked.len());
        for _ in 0..count {
            for node in world.machines() {
                if world.nodes[node].awake() && world.observe(node)?.role == Role::Leader {
                    let (id, batch) = self.producer.batch(world.now_us, &world.options);
                    let request = ClientRequest::Append {
                        batch,
                        level: Level::Quorum,
                        timeout_ms: 200,
                        condition: None,
                        is_retry: false,
                    };
                    let (connection, correlation) = (ConnectionId(GUESTS), id.sequence.into());
                    world.arrive(
                        node,
                        Arrival::Request {
                            connection,
                            correlation,
                            request,
                        },
                    )?;
                }
            }
            world.run_for(3_000)?;
        }
        for (request, body, _) in world.guest_replies.drain(..) {
            if let Body::AppendOk(_) = body {
                let sequence = request.correlation as u32;
                self.acked.insert(BatchId {
                    client: 0,
                    sequence,
                });
            }
        }
        Ok(self.acked.len() > before)
    }

    /// Waits for an election, and until the checkpoints know of all blocks.
    pub fn settle(&mut self) -> Checked {
        self.world.run_for(1_500_000)
    }

    pub fn tell_all(&mut self, event: impl Fn() -> Event) -> Checked {
        self.world
            .machines()
            .try_for_each(|node| self.world.deliver(node, event()))
    }

    pub fn begin_move(&mut self, to: &[usize]) -> Checked {
        self.has_moves = true;
        self.tell_all(|| Event::Move(group(to)))
    }

    pub fn stop(&mut self, node: usize) {
        if self.world.nodes[node].process.is_some() {
            self.world.crash_node(node, self.rng.flip());
        }
    }

    pub fn snapshot(&mut self, node: usize) -> Volume {
        let at = &self.world.nodes[node];
        (at.disk.crash(&mut self.rng), at.membership.clone())
    }

    /// Stops a node, and exchanges its data directory.
    pub fn mount(&mut self, node: usize, (disk, membership): Volume) -> Volume {
        self.stop(node);
        self.world
            .note(format_args!("n{node} gets the disk {}", membership.disk));
        let at = &mut self.world.nodes[node];
        (
            std::mem::replace(&mut at.disk, disk),
            std::mem::replace(&mut at.membership, membership),
        )
    }

    pub fn empty(&mut self, node: usize) -> Volume {
        let disk = Disk::new(self.world.options.disk.clone(), self.rng.next_u64());
        self.mount(
            node,
            (disk, known_disks::blank(node, self.world.nodes[node].run)),
        )
    }

    /// Damages a block, if the node has it.
    pub fn flip(&mut self, node: usize, block: u64) {
        self.world
            .note(format_args!("n{node} gets a bad bit in block {block}"));
        let at = &mut self.world.nodes[node];
        let Some((base, position)) = at.image.place_of(block) else {
            return;
        };
        let name = FileName::Segment(BlockNo(base));
        let position = match at.disk.stored(name).filter(|_| at.disk.is_packed(name)) {
            Some(_) => DISK_ALIGNMENT as u64 + self.rng.below(1000),
            None => position + self.rng.below(if self.has_single_bits { 400 } else { 200 }),
        };
        at.disk.flip_bit(name, position, 1);
        if !self.has_single_bits {
            at.disk.flip_bit(name, position, 2);
        }
    }

    /// Stops a node, and removes or shortens one of its segments.
    pub fn lose_file(&mut self, node: usize) {
        self.stop(node);
        let disk = &mut self.world.nodes[node].disk;
        disk.sync_names();
        let names = Vec::from_iter(disk.segments().map(|(base, _)| FileName::Segment(base)));
        if names.is_empty() {
            return;
        }
        let name = *self.rng.pick(&names);
        let file = disk.stored(name).expect("it is there").current();
        let mut rest = Content::zeros(0);
        rest.write_durably(0, &file.read(0, self.rng.index(3) * DISK_ALIGNMENT));
        disk.put_file(name, self.rng.flip().then_some(rest));
        self.world
            .note(format_args!("n{node} loses {name:?}, or its end"));
    }

    pub fn lose_checkpoint(&mut self, node: usize) {
        self.stop(node);
        let garbage = [0xFF; 2 * CHECKPOINT_COPY];
        self.world.nodes[node]
            .disk
            .overwrite(FileName::Checkpoint, 0, &garbage);
    }

    /// The acknowledged batches that `find` sees on a node's disk, or on one of the `others`.
    pub fn surviving<'a>(
        &'a self,
        others: impl Iterator<Item = &'a Disk>,
        find: fn(&Disk) -> BTreeSet<BatchId>,
    ) -> BTreeSet<BatchId> {
        let disks = self.world.nodes.iter().map(|it| &it.disk).chain(others);
        // A copy that a finished move had begun to delete was gone before the disaster.
        let disks = disks.filter(|it| newest_checkpoint(it).is_none_or(|it| !it.deleting));
        disks
            .flat_map(find)
            .filter(|it| self.acked.contains(it))
            .collect()
    }

    /// Checks that these batches are in the log or, if they `may_leave` it, in a named place.
    pub fn check_kept(&self, batches: &BTreeSet<BatchId>, may_leave: bool) -> Checked {
        let disks = self.world.nodes.iter().map(|it| &it.disk);
        let mut found = records::in_log(disks.clone());
        if may_leave {
            found.extend(disks.chain(&self.aside).flat_map(records::salvaged));
            found.extend(self.aside.iter().flat_map(records::intact));
        }
        let lost = Vec::from_iter(batches.difference(&found).map(|it| it.sequence));
        ensure(lost.is_empty(), Name::AckedLost, || {
            format!("these batches had survived, and are gone: {lost:?}")
        })
    }
}
