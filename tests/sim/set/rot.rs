//! Damage at rest, to any durable byte of any file, while the node runs or is down.
//!
//! The original bytes are kept until the page is rewritten, so the checkers still see what the node
//! durably wrote. No damage may remain in a log at the end of a run. `harm.rs` keeps the account,
//! and `chaos.rs` has the timing.

use super::image::{Image, newest_checkpoint};
use super::node::Node;
use super::rest::REST_WITHIN_US;
use super::world::World;
use crate::checks::excuses;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::content::{Content, Pages, is_zero};
use crate::parts::disk::Disk;
use millrace::limits::{DISK_ALIGNMENT, SECTOR};
use millrace::shard::Event;
use millrace::types::BlockNo;
use millrace::wal::op::{DiskOp, FileName};
use millrace::wire::segment;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

const PAGE: u64 = DISK_ALIGNMENT as u64;

/// What can happen to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    Flip,
    /// A page gets the bytes of a page of another block.
    Misdirected,
    Unreadable,
    ZeroedSector,
    NoisySector,
    /// The file is zero from a page on.
    Vanished,
    /// The file ends before a page. Only while its node is down.
    Shortened,
    /// Only while its node is down.
    Missing,
}

impl Damage {
    pub const ALL: [Damage; 8] = [
        Damage::Flip,
        Damage::Misdirected,
        Damage::Unreadable,
        Damage::ZeroedSector,
        Damage::Vanished,
        Damage::Shortened,
        Damage::Missing,
        Damage::NoisySector,
    ];

    fn name(self) -> &'static str {
        match self {
            Damage::Flip => "flipped_at_rest",
            Damage::Misdirected => "misdirected",
            Damage::Unreadable => "unreadable",
            Damage::ZeroedSector => "zeroed_sector",
            Damage::NoisySector => "noisy_sector",
            Damage::Vanished => "vanished_write",
            Damage::Shortened => "shortened_file",
            Damage::Missing => "missing_file",
        }
    }
}

/// The original contents of a page, and its damaged contents if known.
type Versions = (Vec<u8>, Option<Vec<u8>>);

/// The damage on one node's disk.
#[derive(Clone, Debug, Default)]
pub struct Rot {
    pages: BTreeMap<(FileName, u64), Versions>,
    /// The contents of removed or shortened segments that are not the last. A node may notice such
    /// a gap only when it reads there.
    gaps: BTreeMap<BlockNo, Pages>,
    /// The undamaged contents of damaged packed files: as stored, and as read. Which pages they
    /// have lost follows from those, and may change when a file is opened again.
    packed: BTreeMap<FileName, [Pages; 2]>,
}

impl Rot {
    /// Whether nothing is damaged.
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty() && self.gaps.is_empty()
    }

    pub fn is_in(&self, name: FileName) -> bool {
        self.pages.keys().any(|(file, _)| *file == name)
    }

    pub fn gaps(&self) -> &BTreeMap<BlockNo, Pages> {
        &self.gaps
    }

    /// Keeps the contents of a page that is about to be corrupted.
    pub fn note(&mut self, disk: &Disk, name: FileName, page: u64) {
        let pages = disk.durable_content(name).expect("the file is there");
        let bytes = pages.read(page * PAGE, DISK_ALIGNMENT);
        self.pages.entry((name, page)).or_insert((bytes, None));
    }

    /// Keeps the contents of a segment that is about to lose its blocks from byte `cut` on.
    fn note_gap(&mut self, disk: &Disk, image: &Image, name: FileName, cut: u64) {
        let (FileName::Segment(base), Some(sound)) = (name, self.sound(disk, name)) else {
            return;
        };
        let mut ends = (image.start()..image.end()).filter_map(|block| {
            let len = image.chained(block)?.padded_len as u64;
            image.place_of(block).map(|(file, at)| (file, at + len))
        });
        if ends.any(|(file, end)| file == base.0 && end > cut) {
            self.gaps.entry(base).or_insert(sound);
        }
    }

    /// Keeps the contents of a packed file that is about to be damaged.
    fn note_packed(&mut self, disk: &Disk, name: FileName) {
        let sides = [disk.stored(name).map(Content::current), disk.content(name)];
        self.packed
            .entry(name)
            .or_insert_with(|| sides.map(|it| it.expect("it is there").clone()));
    }

    /// Notes the pages of damaged packed files that no longer read as they were written.
    fn compare_packed(&mut self, disk: &Disk) {
        self.packed.retain(|&name, [_, sound]| {
            let (FileName::Segment(base), Some(now)) =
                (name, disk.content(name).and(disk.durable_content(name)))
            else {
                return false;
            };
            self.pages.retain(|(file, _), _| *file != name);
            for page in 0..now.len().min(sound.len()) / PAGE {
                let [sound, now] = [&*sound, now].map(|it| it.page(page as usize));
                if sound != now {
                    self.pages
                        .insert((name, page), (sound.to_vec(), Some(now.to_vec())));
                }
            }
            if now.len() < sound.len() {
                self.gaps.insert(base, sound.clone());
            }
            disk.is_packed(name) || disk.is_half_swapped(name)
        });
    }

    /// Replaces a page. Returns false if that changes nothing.
    fn spoil(&mut self, disk: &mut Disk, name: FileName, page: u64, bytes: Vec<u8>) -> bool {
        if self.packed.contains_key(&name) {
            let changes = disk
                .stored(name)
                .is_some_and(|it| it.current().page(page as usize)[..] != bytes);
            disk.overwrite(name, page * PAGE, &bytes);
            return changes;
        }
        let pages = disk.durable_content(name).expect("the file is there");
        if pages.read(page * PAGE, DISK_ALIGNMENT) == bytes {
            return false;
        }
        // The blocks of that file have never counted.
        if name != FileName::Next {
            self.note(disk, name, page);
        }
        disk.overwrite(name, page * PAGE, &bytes);
        if let Some((_, damaged)) = self.pages.get_mut(&(name, page)) {
            *damaged = Some(bytes);
        }
        true
    }

    /// Whether a segment's header is damaged, and some other page too.
    fn has_header_and_more(&self) -> bool {
        let is_header = |((name, page), (_, damaged)): (&(FileName, u64), &Versions)| {
            let is_table = damaged.as_deref().and_then(segment::read_packed).is_some();
            *page == 0 && *name != FileName::Checkpoint && !is_table
        };
        self.pages.len() > 1 && self.pages.iter().any(is_header)
    }

    /// Whether a packed file is damaged at both ends, so that nothing tells its form.
    fn has_header_and_trailer(&self, disk: &Disk, name: FileName) -> bool {
        let (Some([sound, _]), Some(now)) = (self.packed.get(&name), disk.stored(name)) else {
            return false;
        };
        [0, sound.len() - PAGE]
            .into_iter()
            .all(|at| sound.read(at, DISK_ALIGNMENT) != now.current().read(at, DISK_ALIGNMENT))
    }

    /// Forgets the damage in a range that was rewritten.
    pub fn written(&mut self, disk: &Disk, name: FileName, position: u64, len: usize) {
        self.packed.remove(&name);
        let pages = position / PAGE..(position + len as u64).div_ceil(PAGE);
        self.pages
            .retain(|(file, page), _| *file != name || !pages.contains(page));
        if let FileName::Segment(base) = name
            && let Some(whole) = self.gaps.get_mut(&base)
            && let Some(file) = disk.durable_content(name)
            && position + len as u64 <= whole.len()
        {
            let bytes = file.read(position, len);
            for (number, sector) in (position / SECTOR as u64..).zip(bytes.chunks(SECTOR)) {
                whole.set_sector(number, sector);
            }
            if !lacks_sectors(file, whole) {
                self.gaps.remove(&base);
            }
        }
    }

    /// Forgets the damaged blocks that a start dropped, and whose successors began the next file.
    pub fn sealed(&mut self, name: FileName, end: u64) {
        self.pages
            .retain(|(file, page), _| *file != name || *page < end / PAGE);
    }

    /// Forgets the damage in a freed file, and a gap that is no longer inside the log.
    pub fn freed(&mut self, disk: &Disk, name: FileName) {
        self.packed.remove(&name);
        self.pages.retain(|(file, _), _| *file != name);
        self.keep_inner_gaps(disk);
    }

    fn keep_inner_gaps(&mut self, disk: &Disk) {
        // Recovery names `next.seg` if a roll had begun.
        let next = disk
            .content(FileName::Next)
            .filter(|it| it.len() >= PAGE)
            .and_then(|it| segment::read(it.page(0)));
        self.gaps.retain(|base, whole| {
            let has = |order| disk.segments().any(|(it, _)| it.cmp(base) == order);
            let file = disk.content(FileName::Segment(*base));
            let has_successor =
                has(Ordering::Greater) || next.is_some_and(|it| it.base_block > *base);
            let is_held = newest_checkpoint(disk)
                .map_or(has(Ordering::Less), |it| it.log_start.block <= *base);
            let durable = file.and(disk.durable_content(FileName::Segment(*base)));
            has_successor && is_held && durable.is_none_or(|it| lacks_sectors(it, whole))
        });
    }

    /// Forgets the damage in pages that are gone, or that an unfinished write has replaced.
    pub fn keep_within(&mut self, disk: &Disk) {
        self.compare_packed(disk);
        self.keep_inner_gaps(disk);
        self.pages.retain(|(file, page), (sound, damaged)| {
            let pages = disk.content(*file).and(disk.durable_content(*file));
            let Some(pages) = pages.filter(|it| *page * PAGE < it.len()) else {
                return false;
            };
            let now = pages.page(*page as usize).chunks(SECTOR);
            damaged.as_ref().is_none_or(|damaged| {
                let mut sectors = sound.chunks(SECTOR).zip(damaged.chunks(SECTOR)).zip(now);
                let has_new_bytes = sectors
                    .clone()
                    .any(|((sound, damaged), now)| now != sound && now != damaged);
                !has_new_bytes
                    && sectors.any(|((sound, damaged), now)| sound != damaged && damaged == now)
            })
        });
    }

    /// What the node durably wrote into a file.
    pub fn sound(&self, disk: &Disk, name: FileName) -> Option<Pages> {
        let mut pages = disk.durable_content(name)?.clone();
        for ((_, page), (bytes, _)) in self.pages.iter().filter(|((file, _), _)| *file == name) {
            for (index, sector) in bytes.chunks(SECTOR).enumerate() {
                pages.set_sector(page * (PAGE / SECTOR as u64) + index as u64, sector);
            }
        }
        Some(pages)
    }
}

/// Whether a file is still empty somewhere, where it once had data. A torn repair may have filled
/// only some sectors of a page.
fn lacks_sectors(file: &Pages, whole: &Pages) -> bool {
    (0..whole.len() / PAGE).any(|page| {
        let once = whole.page(page as usize);
        if page * PAGE >= file.len() {
            return !is_zero(once);
        }
        let now = file.page(page as usize).chunks(SECTOR);
        let mut sectors = once.chunks(SECTOR).zip(now);
        sectors.any(|(once, now)| is_zero(now) && !is_zero(once))
    })
}

impl World {
    /// Damages a random place of a node's disk. The newest blocks are hit most often.
    pub fn rot(&mut self, damage: Damage, node: usize) {
        let is_origin = self.options.mesh && node == self.leader();
        let place = match self.chaos.rng.below(8) {
            _ if excuses::ORIGINS_TAIL.forbids(is_origin) => self.place_in_origin(node),
            0 => self.any_place(node, Some(PAGE)),
            1 => self.any_place(node, None),
            2 | 3 => self.place_in_blocks(node, 0..u64::MAX),
            _ => self.place_in_blocks(
                node,
                self.nodes[node].image.end().saturating_sub(6)..u64::MAX,
            ),
        };
        let Some((name, position)) = place else {
            return;
        };
        let at = &self.nodes[node];
        let is_down = at.process.is_none();
        let damage = match damage {
            // The shell makes a missing or short checkpoint anew, which `lose_checkpoint` covers.
            Damage::Vanished | Damage::Shortened | Damage::Missing
                if name == FileName::Checkpoint =>
            {
                Damage::ZeroedSector
            }
            Damage::Vanished
                if excuses::ORIGINS_TAIL
                    .forbids(is_origin && self.keeps_lone_block(node, name)) =>
            {
                Damage::ZeroedSector
            }
            _ => damage,
        };
        // The image follows the checkpoint and the named files. It cannot follow these.
        let is_untracked = match name {
            FileName::Checkpoint => !at.has_two_checkpoints(),
            FileName::Next => !is_down,
            FileName::Segment(_) => false,
        };
        if !is_untracked {
            self.damage_at(node, damage, name, position);
        }
    }

    /// A byte of any file, or of its first `within` bytes.
    fn any_place(&mut self, node: usize, within: Option<u64>) -> Option<(FileName, u64)> {
        let disk = &self.nodes[node].disk;
        let mut files = disk.durable_files();
        files.retain(|it| it.len > 0 && disk.content(it.name).is_some());
        let file = *self.chaos.rng.pick(&files);
        Some((file.name, self.chaos.rng.below(within.unwrap_or(file.len))))
    }

    /// A byte of one of these blocks, often of its header.
    fn place_in_blocks(&mut self, node: usize, blocks: Range<u64>) -> Option<(FileName, u64)> {
        let image = &self.nodes[node].image;
        let blocks = blocks.start.max(image.start())..blocks.end.min(image.end());
        if blocks.is_empty() {
            return None;
        }
        let block = blocks.start + self.chaos.rng.below(blocks.end - blocks.start);
        let (base, position) = image.place_of(block)?;
        let len = *self
            .chaos
            .rng
            .pick(&[128, image.chained(block)?.padded_len as u64]);
        let name = FileName::Segment(BlockNo(base));
        let file_len = self.nodes[node].disk.content(name)?.len();
        let position = position + self.chaos.rng.below(len);
        (position < file_len).then_some((name, position))
    }

    /// A mesh leader waits for no vote, so the manual covers only its recorded blocks. And no other
    /// node can repair a block that only the leader has.
    fn place_in_origin(&mut self, node: usize) -> Option<(FileName, u64)> {
        let end = self.nodes[node].harm.recorded_end;
        self.place_in_blocks(node, 0..end.min(self.checker.committed_end()))
    }

    /// Whether this file has a block that no other node has, and that a start would not drop.
    fn keeps_lone_block(&self, node: usize, name: FileName) -> bool {
        let at = &self.nodes[node];
        let is_in_file = |block| {
            at.image
                .place_of(block)
                .is_some_and(|it| FileName::Segment(BlockNo(it.0)) == name)
        };
        let others = self.nodes.iter().filter(|it| it.index != node);
        let lone = others.map(|it| it.image.end()).max().unwrap_or(0)..at.image.end();
        lone.clone().any(is_in_file) && (at.process.is_some() || !is_in_file(lone.end - 1))
    }

    /// The bytes of a file that is about to be damaged, and the place in them. A packed file has
    /// other positions, so its place is drawn anew. An empty file has no place.
    fn place_of_damage(
        &mut self,
        node: usize,
        name: FileName,
        position: u64,
    ) -> Option<(Pages, u64)> {
        let at = &mut self.nodes[node];
        if at.disk.is_half_swapped(name) {
            // The kernel has written the directory by now.
            at.disk.sync_names();
            at.rot.keep_within(&at.disk);
            at.image = Image::scan(&at.disk, &at.rot);
        }
        if !at.disk.is_packed(name) {
            let file = at.disk.durable_content(name).expect("it is there");
            return Some((file.clone(), position.min(file.len().checked_sub(1)?)));
        }
        self.report.count("damaged_packed_file", 1);
        at.rot.note_packed(&at.disk, name);
        let file = at.disk.stored(name).expect("it is there").current().clone();
        let among_last = *self.chaos.rng.pick(&[64, file.len(), file.len()]);
        let drawn = file.len().checked_sub(1)? - self.chaos.rng.below(among_last);
        Some((file, if position < PAGE { position } else { drawn }))
    }

    /// Damages a file at this byte, and enters that in the account.
    pub fn damage_at(&mut self, node: usize, damage: Damage, name: FileName, position: u64) {
        self.note(format_args!(
            "n{node}: {damage:?} in {name:?} at {position}"
        ));
        let source = self.place_in_blocks(node, 0..u64::MAX);
        let bit = 1 << self.chaos.rng.below(8);
        if matches!(damage, Damage::Shortened | Damage::Missing) && self.is_star() {
            // Nobody copies what a promotion has left behind, so this may be its last disk.
            self.keep_disk_aside(node);
        } else if self.version().branch() > 0 {
            self.note_damaged_tail(node, name);
        }
        let Some((file, position)) = self.place_of_damage(node, name, position) else {
            return;
        };
        let at = &mut self.nodes[node];
        let (page, within) = (position / PAGE, (position % PAGE) as usize);
        let mut bytes = file.page(page as usize).to_vec();
        let mut pages = page..page + 1;
        match (damage, source) {
            (Damage::Flip, _) => bytes[within] ^= bit,
            (Damage::Misdirected, None) => {}
            (Damage::Misdirected, Some((from, source))) => {
                let from = at.disk.durable_content(from).expect("it is held");
                bytes = from.read(source / PAGE * PAGE, DISK_ALIGNMENT);
            }
            // This is how the shell reports an unreadable page.
            (Damage::Unreadable, _) => bytes.fill(0xFF),
            (Damage::ZeroedSector, _) => bytes[within / SECTOR * SECTOR..][..SECTOR].fill(0),
            (Damage::NoisySector, _) => {
                let sector = &mut bytes[within / SECTOR * SECTOR..][..SECTOR];
                sector.fill_with(|| self.chaos.rng.next_u64() as u8);
            }
            (Damage::Vanished, _) => {
                (bytes, pages.end) = (vec![0; DISK_ALIGNMENT], file.len() / PAGE)
            }
            (Damage::Shortened | Damage::Missing, _) => pages.end = page,
        }
        let removes = pages.is_empty();
        let spoil = |page| at.rot.spoil(&mut at.disk, name, page, bytes.clone());
        if pages.map(spoil).filter(|changed| *changed).count() == 0 && !removes {
            return;
        }
        at.harm
            .begin(self.checker.current(at.shard).committed_end());
        at.harm.note_held(&at.image);
        if removes {
            assert!(at.process.is_none(), "an open file stays as it is");
            let cut = page * PAGE * u64::from(damage == Damage::Shortened);
            if cut == 0 || !at.disk.is_packed(name) {
                at.rot.note_gap(&at.disk, &at.image, name, cut);
            }
            let rest = Content::cut(&file, position);
            at.disk
                .put_file(name, (damage == Damage::Shortened).then_some(rest));
            at.rot.keep_within(&at.disk);
            at.image = Image::scan(&at.disk, &at.rot);
        }
        self.enter_damage(node, damage, name, page);
    }

    fn enter_damage(&mut self, node: usize, damage: Damage, name: FileName, page: u64) {
        let at = &mut self.nodes[node];
        at.harm.lacks_file |= at.rot.has_header_and_trailer(&at.disk, name);
        at.rot.compare_packed(&at.disk);
        at.harm.lacks_file |=
            matches!(damage, Damage::Shortened | Damage::Missing) || at.rot.has_header_and_more();
        // In a reused file, noise or an old page looks like a leftover.
        let looks_old = matches!(damage, Damage::Misdirected | Damage::NoisySector)
            && at.disk.counts().free > 0;
        at.harm.is_traceless |= looks_old
            || matches!(
                damage,
                Damage::ZeroedSector | Damage::Vanished | Damage::Missing
            );
        if at.process.as_ref().is_some_and(|it| !it.has_recovered) {
            at.note_recovery(self.now_us);
        }
        self.report.count(damage.name(), 1);
        match name {
            FileName::Checkpoint => self.report.count("damaged_checkpoint", 1),
            _ => self.report.count("damaged_header", u64::from(page == 0)),
        }
        self.may_lose_leader_acks(node);
    }

    /// Damages the journal that a node's crash has just left, or else its newest dense part.
    /// Returns how many pages are lost.
    pub fn damage_journal(&mut self, node: usize, damage: Damage, in_dense_part: bool) -> usize {
        let is_origin = self.options.mesh && node == self.leader();
        if excuses::ORIGINS_TAIL.forbids(is_origin) {
            return 0;
        }
        let what = ["damaged_journal", "damaged_dense_part"][usize::from(in_dense_part)];
        self.note(format_args!("n{node}: {what}: {damage:?}"));
        let (rng, at) = (&mut self.chaos.rng, &mut self.nodes[node]);
        let spoil = |file: &mut Vec<u8>| {
            let position = rng.index(file.len());
            let (page, sector) = (
                position / DISK_ALIGNMENT * DISK_ALIGNMENT,
                position / SECTOR,
            );
            match damage {
                Damage::Flip => file[position] ^= 1,
                Damage::Misdirected => file.copy_within(..DISK_ALIGNMENT, page),
                Damage::Unreadable => file[page..][..DISK_ALIGNMENT].fill(0xFF),
                Damage::ZeroedSector => file[sector * SECTOR..][..SECTOR].fill(0),
                Damage::NoisySector => file[sector * SECTOR..][..SECTOR].fill(0x5A),
                Damage::Vanished => file[page..].fill(0),
                Damage::Shortened => file.truncate(position),
                Damage::Missing => file.clear(),
            }
        };
        let Some(lost) = at.disk.replay_damaged(in_dense_part, spoil) else {
            return 0;
        };
        let count = lost.len();
        at.harm
            .begin(self.checker.current(at.shard).committed_end());
        at.harm.note_held(&at.image);
        for (name, position, bytes) in lost {
            at.rot.spoil(&mut at.disk, name, position / PAGE, bytes);
        }
        at.harm.lacks_file |= at.rot.has_header_and_more();
        at.harm.is_traceless |= in_dense_part
            && matches!(
                damage,
                Damage::Vanished | Damage::Shortened | Damage::Missing
            );
        self.report.count(what, 1);
        self.may_lose_leader_acks(node);
        count
    }

    /// Damages a block that a node's disk holds, at this byte of it.
    pub fn damage_block(&mut self, node: usize, damage: Damage, block: u64, byte: u64) {
        let (base, position) = self.nodes[node].image.place_of(block).expect("it is held");
        self.damage_at(
            node,
            damage,
            FileName::Segment(BlockNo(base)),
            position + byte,
        );
    }

    /// Flips a bit of the header of a block that a node's disk holds.
    pub fn flip_in_block(&mut self, node: usize, block: u64) {
        self.damage_block(node, Damage::Flip, block, 8);
    }

    /// Two bad bits, which no start can correct.
    pub fn destroy_header(&mut self, node: usize, block: u64) {
        self.flip_in_block(node, block);
        self.damage_block(node, Damage::Flip, block, 9);
    }

    /// Scrubs every log from end to end, and checks that all damage is repaired.
    pub fn scrub_all(&mut self) -> Checked {
        self.mend_last_copies();
        // A late election may add a block that is still on its way when the scrub ends.
        let committed = Vec::from_iter(
            self.shards()
                .map(|it| self.checker.current(it).committed_end()),
        );
        let holders = self.scrubbed();
        self.end_running_scrubs()?;
        for pass in 0..3 {
            let before = self.scrubs()?;
            for node in 0..self.nodes.len() {
                self.deliver(node, Event::Scrub { read: true })?;
            }
            self.wait_for(
                "the scrub to end and all damage to be repaired",
                move |world| {
                    let passes = world.scrubs()?;
                    let ended = passes.iter().zip(&before).all(|(now, then)| now.0 > then.0);
                    // Damage also ends with a trim, which the disk shows only after a save.
                    let is_saving = |it: &Node| {
                        !it.rot.is_empty()
                            && it
                                .disk
                                .in_flight()
                                .any(|op| matches!(op, DiskOp::Write { .. }))
                    };
                    Ok(ended
                        && !world.nodes.iter().any(is_saving)
                        && passes.iter().all(|(_, open, _)| *open == 0))
                },
            )?;
            if self.scrubbed() != holders {
                // A node has only now learned that its site chose it while it was down.
                self.wait_for("a new holder to catch up", World::at_rest)?;
                return self.scrub_all();
            }
            // The second pass may have begun before the last repair.
            let scrubs = self.scrubs()?;
            let is_clean = pass > 0 && scrubs.iter().all(|(.., found)| *found == 0);
            for (node, (_, _, found)) in self.scrubbed().into_iter().zip(scrubs) {
                ensure(pass < 2 || found == 0, Name::BytesDiffer, || {
                    format!("node {node}: the pass after the repairs finds {found}")
                })?;
                // If a leader lost its tail, unrepaired damage may remain past its log end.
                let at = &mut self.nodes[node];
                let committed = committed[at.shard];
                let end = Image::scan(&at.disk, &Rot::default()).end();
                ensure(end >= committed, Name::BytesDiffer, || {
                    format!("node {node}: sound up to {end} of {committed} after {REST_WITHIN_US}")
                })?;
                at.rot = Rot::default();
            }
            if is_clean {
                break;
            }
        }
        Ok(())
    }

    /// A pass in progress skips what was committed after it went by, so it proves nothing.
    fn end_running_scrubs(&mut self) -> Checked {
        for node in self.scrubbed() {
            let before = self.observe(node)?;
            if before.damage.running.is_some() {
                self.wait_for("a periodic scrub to end", move |world| {
                    Ok(world.observe(node)?.counters.scrubs > before.counters.scrubs)
                })?;
            }
        }
        Ok(())
    }

    /// Undoes the damage in segments that no other disk of a star has.
    fn mend_last_copies(&mut self) {
        if !self.is_star() {
            return;
        }
        for node in self.scrubbed() {
            let others = self
                .holding()
                .into_iter()
                .filter(|it| *it != node)
                .map(|it| &self.nodes[it]);
            let others = others.filter(|it| it.shard == self.nodes[node].shard);
            let shared_from = others.map(|it| it.image.start()).min().unwrap_or(0);
            self.nodes[node].undo_damage(|base| base.0 < shared_from);
        }
    }

    /// The same for a segment with a block that some disk has trimmed, and no other has. A promoted
    /// cluster cannot catch up past it without `millrace recover`. Returns whether there was any.
    pub fn mend_sole_blocks(&mut self) -> Result<bool, Verdict> {
        let mut has_mended = false;
        for node in self.scrubbed() {
            let at = &self.nodes[node];
            let is_other = |it: &&Node| it.shard == at.shard && it.index != node;
            let others = || self.nodes.iter().filter(is_other).map(|it| &it.image);
            let is_sole = |block: &u64| {
                others().any(|it| *block < it.start())
                    && !others().any(|it| (it.start()..it.end()).contains(block))
            };
            let places = (at.image.start()..at.image.end()).filter(is_sole);
            let bases = places.filter_map(|block| Some(BlockNo(at.image.place_of(block)?.0)));
            let bases = Vec::from_iter(bases.filter(|it| at.rot.is_in(FileName::Segment(*it))));
            if self.is_star() && !bases.is_empty() {
                self.nodes[node].undo_damage(|base| bases.contains(&base));
                self.deliver(node, Event::Scrub { read: true })?;
                has_mended = true;
            }
        }
        Ok(has_mended)
    }

    /// The holders whose log has several voters in their site.
    fn scrubbed(&self) -> Vec<usize> {
        let mut holding = self.holding();
        holding.retain(|node| self.voters(*node)[0].len() > 1);
        holding
    }

    /// Per node: scrub passes, damaged ranges, and damaged places found in the last pass.
    fn scrubs(&mut self) -> Result<Vec<(u64, usize, u64)>, crate::checks::verdict::Verdict> {
        let nodes = self.scrubbed().into_iter();
        let status = nodes.map(|node| {
            let status = self.observe(node)?;
            let found = status.damage.last.map_or(0, |pass| pass.found);
            Ok((status.counters.scrubs, status.damage.ranges.len(), found))
        });
        status.collect()
    }
}

impl Node {
    /// Restores the damaged blocks of the segments that are the last copies of some blocks.
    fn undo_damage(&mut self, is_last: impl Fn(BlockNo) -> bool) {
        let is_last = |name| matches!(name, FileName::Segment(base) if is_last(base));
        for (&name, [stored, _]) in &self.rot.packed {
            if is_last(name) && excuses::LAST_COPY_DAMAGED.covers(self.rot.is_in(name)) {
                let sound = stored.read(0, stored.len() as usize);
                self.disk.overwrite(name, 0, &sound);
                self.disk.reopen(name);
            }
        }
        self.rot.compare_packed(&self.disk);
        self.rot.pages.retain(|&(name, page), (sound, _)| {
            let is_undone = is_last(name) && page > 0;
            if excuses::LAST_COPY_DAMAGED.covers(is_undone) {
                self.disk.overwrite(name, page * PAGE, sound);
            }
            !is_undone
        });
    }
}
