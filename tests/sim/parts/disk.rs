//! The simulated disk of one log: a directory that implements `millrace::wal::op`.
//!
//! Submitted operations stay in flight until the caller completes them, in any order. A completed
//! operation is durable; one in flight may or may not have taken effect. [`Disk::crash`] returns
//! the disk after a power loss. [`Disk::kill`] returns it after a process crash, where writes in
//! flight may be readable and still be lost later. Faults are drawn from [`DiskOptions`] or set for
//! one operation with [`Disk::inject`]. A contract violation (unaligned or overlapping writes, a
//! file that is not open, a file freed while in use) is a bug in the core and panics. A write past
//! the end of a segment extends it.
//!
//! Usage: `submit(op, &mut buffers)` returns a random latency. The caller's clock decides when to
//! call `complete(ticket, &mut buffers)`, whose answer goes to the core. A copy of a disk is cheap.
//! Read `content.rs` for the bytes, `disk_crash.rs` for the states after a crash.

use super::buffers::SimBuffers;
use super::content::{Content, Pages, sectors};
use super::disk_dense::DenseParts;
use super::disk_journal::{Shared, Unreplayed};
pub use super::disk_options::{DiskCounts, DiskFault, DiskOptions};
use super::disk_packed::{PackedFile, require};
use super::rng::{Chance, Rng};
use millrace::buffers::Buffers as _;
use millrace::limits::{CHECKPOINT_COPY, DISK_ALIGNMENT, SECTOR};
use millrace::types::{BlockNo, FileId, Ticket};
use millrace::wal::op::{
    CHECKPOINT_FILE, COLD, DiskError, DiskOp, DiskResult, FileEntry, FileName, Kept, REUSED,
};
use millrace::wire::block;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// EIO.
pub const EIO: DiskError = DiskError::Errno(5);

/// Bytes of the checkpoint file.
const CHECKPOINT_BYTES: u64 = 2 * CHECKPOINT_COPY as u64;

/// Identifies a file independently of its name and open id, like an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Node(u64);

/// An operation that has not completed.
#[derive(Clone, Debug)]
pub(super) struct InFlight {
    pub(super) op: DiskOp,
    /// The file it works on; the new file of a `Provide`.
    pub(super) node: Node,
    /// The bytes of a write.
    pub(super) bytes: Rc<[u8]>,
    /// Sectors that a sync will make durable: those that were dirty when it began.
    dirty: BTreeSet<u64>,
    pub(super) fault: Option<DiskFault>,
    /// The copy that takes the file's place.
    pub(super) successor: Option<Node>,
    /// Whether a `Provide` brings a used file.
    is_reused: bool,
}

/// A change of the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameChange {
    Link(FileName, Node),
    /// From, to, and which file.
    Rename(FileName, FileName, Node),
    Unlink(FileName),
    /// The old file, and the new one.
    Replace(Node, Node),
}

/// The directory of one log.
#[derive(Clone, Debug)]
pub struct Disk {
    pub(super) options: DiskOptions,
    pub(super) rng: Rng,
    pub(super) nodes: BTreeMap<Node, Content>,
    pub(super) names: BTreeMap<FileName, Node>,
    pub(super) durable_names: BTreeMap<FileName, Node>,
    /// Changes that `names` shows and `durable_names` does not, oldest first.
    pub(super) late_names: Vec<NameChange>,
    pub(super) open: BTreeMap<FileId, Node>,
    pub(super) in_flight: Vec<InFlight>,
    /// Pending faults, each with the number of segment writes left before it fires.
    pub(super) injected: Vec<(u64, DiskFault)>,
    /// Files that this process has freed as reusable.
    pub(super) used: Vec<Content>,
    pub(super) packed: BTreeMap<Node, PackedFile>,
    /// A file, and its packed copy that waits for the swap.
    pub(super) copy: Option<(Node, Content)>,
    /// Files that lack their space.
    sparse: BTreeSet<Node>,
    reuses: u64,
    /// The folders of `salvaged/`, with their files as they are read.
    pub salvaged: Vec<(Kept, Vec<Pages>)>,
    pub(super) journal: Option<Box<Shared>>,
    pub(super) dense: DenseParts,
    pub(super) unreplayed: Option<Box<Unreplayed>>,
    /// How many writes have gone by a journal.
    pub journalled: u64,
    /// How many steps the dense parts have taken.
    pub dense_steps: u64,
    next_node: u64,
    counts: DiskCounts,
}

impl Disk {
    /// An empty directory with a zeroed checkpoint. `seed` is that of the faults and latencies.
    pub fn new(options: DiskOptions, seed: u64) -> Disk {
        let node = Node(0);
        let names = BTreeMap::from([(FileName::Checkpoint, node)]);
        Disk {
            options,
            rng: Rng::new(seed),
            nodes: BTreeMap::from([(node, Content::zeros(CHECKPOINT_BYTES))]),
            durable_names: names.clone(),
            names,
            late_names: Vec::new(),
            open: BTreeMap::from([(CHECKPOINT_FILE, node)]),
            in_flight: Vec::new(),
            injected: Vec::new(),
            used: Vec::new(),
            packed: BTreeMap::new(),
            copy: None,
            sparse: BTreeSet::new(),
            reuses: 0,
            salvaged: Vec::new(),
            journal: None,
            unreplayed: None,
            journalled: 0,
            dense: DenseParts::new(),
            dense_steps: 0,
            next_node: 1,
            counts: DiskCounts::default(),
        }
    }

    /// Behaves as `options` say again. The size of files is a setting of the node, and stays.
    pub fn heal(&mut self, options: &DiskOptions) {
        self.options = DiskOptions {
            segment_bytes: self.options.segment_bytes,
            ..options.clone()
        };
    }

    /// A node starts with this setting, and drops the spare files of another size.
    pub fn set_segment_bytes(&mut self, bytes: u64) {
        self.options.segment_bytes = bytes;
        self.used.retain(|it| it.current().len() == bytes);
    }

    /// How it behaves; may be changed at any time.
    pub fn options_mut(&mut self) -> &mut DiskOptions {
        &mut self.options
    }

    /// How many files were provided as they were freed.
    pub fn reuses(&self) -> u64 {
        self.reuses
    }

    /// What was submitted so far. A crash does not reset it.
    pub fn counts(&self) -> DiskCounts {
        self.counts
    }

    /// The files a starting log finds.
    pub fn files(&self) -> Vec<FileEntry> {
        self.entries(&self.names)
    }

    /// The files guaranteed to survive a power loss.
    pub fn durable_files(&self) -> Vec<FileEntry> {
        self.entries(&self.durable_names)
    }

    /// The files as a start finds them, with their holes.
    pub fn files_at_start(&self) -> Vec<FileEntry> {
        let with_hole = |entry: FileEntry| FileEntry {
            // The last bytes of a file that was cut within a page are no hole.
            zeros_from: (self.content(entry.name).map(Pages::zeros_from))
                .filter(|_| entry.len.is_multiple_of(4096)),
            ..entry
        };
        self.files().into_iter().map(with_hole).collect()
    }

    fn entries(&self, names: &BTreeMap<FileName, Node>) -> Vec<FileEntry> {
        let entry = |(name, node): (&FileName, &Node)| FileEntry {
            name: *name,
            len: self.nodes[node].listed_len(),
            zeros_from: None,
        };
        names.iter().map(entry).collect()
    }

    /// What a reader of this file sees.
    pub fn content(&self, name: FileName) -> Option<&Pages> {
        let node = self.names.get(&name)?;
        Some(self.padded(node, Content::current))
    }

    fn padded(&self, node: &Node, side: fn(&Content) -> &Pages) -> &Pages {
        self.packed
            .get(node)
            .map_or_else(|| side(&self.nodes[node]), |file| &file.view)
    }

    pub(super) fn new_node(&mut self) -> Node {
        self.next_node += 1;
        Node(self.next_node - 1)
    }

    /// The bytes of this file that are guaranteed to survive a power loss.
    pub fn durable_content(&self, name: FileName) -> Option<&Pages> {
        let node = self.durable_names.get(&name)?;
        Some(self.padded(node, Content::durable))
    }

    /// Operations in flight, oldest first.
    pub fn in_flight(&self) -> impl ExactSizeIterator<Item = &DiskOp> {
        self.in_flight.iter().map(|entry| &entry.op)
    }

    /// How many blocks the writes in flight carry.
    pub fn blocks_in_flight(&self) -> u64 {
        let blocks = |mut bytes: &[u8]| {
            let mut count = 0;
            while !bytes.is_empty() {
                let header = block::read_header(bytes).ok();
                count += u64::from(header.is_some());
                let len = header.map_or(DISK_ALIGNMENT, |it| it.padded_len());
                bytes = bytes.get(len..).unwrap_or_default();
            }
            count
        };
        self.in_flight.iter().map(|it| blocks(&it.bytes)).sum()
    }

    /// Lets `writes` more segment writes pass, then applies `fault` to the next one.
    pub fn inject(&mut self, writes: u64, fault: DiskFault) {
        self.injected.push((writes, fault));
    }

    /// Cancels pending faults set with `inject`.
    pub fn forget_injected(&mut self) {
        self.injected.clear();
    }

    /// Inverts a bit of a file, if it is there and long enough: the medium rots.
    pub fn flip_bit(&mut self, name: FileName, position: u64, bit: u8) -> bool {
        self.make_plain(name);
        let Some(node) = self.names.get(&name) else {
            return false;
        };
        let content = self.nodes.get_mut(node).expect("named files are kept");
        if position >= content.current().len() {
            return false;
        }
        content.flip_bit(position, bit);
        self.renew_view(*node);
        true
    }

    /// Durably overwrites whole pages of a file, bypassing the log.
    pub fn overwrite(&mut self, name: FileName, position: u64, bytes: &[u8]) {
        self.make_plain(name);
        let node = self.names[&name];
        let content = self.nodes.get_mut(&node).expect("named files are kept");
        content.write_durably(position, bytes);
        self.renew_view(node);
    }

    /// Durably creates, replaces or removes a file, bypassing the log.
    pub fn put_file(&mut self, name: FileName, content: Option<Content>) {
        self.make_plain(name);
        self.unreplayed = None;
        self.names.remove(&name);
        if let Some(content) = content {
            let node = self.new_node();
            self.nodes.insert(node, content);
            self.names.insert(name, node);
            self.reopen(name);
        }
        self.durable_names = self.names.clone();
    }

    /// A replaced disk: everything is gone, the checkpoint is zeroed. Only for a stopped log.
    pub fn lose_everything(&mut self) {
        let fresh = Disk::new(self.options.clone(), self.rng.next_u64());
        let counts = self.counts;
        *self = fresh;
        self.counts = counts;
    }

    /// Takes an operation. Returns how long it takes, in microseconds of the caller's clock.
    pub fn submit(&mut self, op: DiskOp, buffers: &mut SimBuffers) -> u64 {
        let ticket = op.ticket();
        assert!(
            self.in_flight().all(|other| other.ticket() != ticket),
            "{ticket:?} is in flight already"
        );
        let node = self.node_of(&op);
        self.check(&op, node);
        self.check_packing(&op, node);
        self.count(&op);
        self.wait_for_journal(&op);
        self.cut_dense_part(&op, node);
        let is_reused = matches!(
            op,
            DiskOp::Provide {
                may_reuse: true,
                ..
            }
        ) && !self.used.is_empty();
        let successor = self.make_successor(&op, node);
        let (bytes, dirty) = self.begin(&op, node, buffers);
        let fault = self.draw_fault(&op);
        self.in_flight.push(InFlight {
            op,
            node,
            bytes,
            dirty,
            fault,
            successor,
            is_reused,
        });
        if self.rng.happens(self.options.slow) {
            return self.options.slow_us;
        }
        let (shortest, longest) = self.options.latency_us;
        self.rng.between(shortest, longest)
    }

    /// Ends the operation with this ticket: its effect is there and durable, or it failed.
    pub fn complete(&mut self, ticket: Ticket, buffers: &mut SimBuffers) -> (Ticket, DiskResult) {
        let index = self
            .in_flight
            .iter()
            .position(|entry| entry.op.ticket() == ticket);
        let entry = self
            .in_flight
            .remove(index.expect("the operation is in flight"));
        let result = self.end(&entry, buffers);
        (ticket, result)
    }

    /// Completes a random operation in flight; `None` if there is none.
    pub fn complete_any(
        &mut self,
        rng: &mut Rng,
        buffers: &mut SimBuffers,
    ) -> Option<(Ticket, DiskResult)> {
        if self.in_flight.is_empty() {
            return None;
        }
        let ticket = self.in_flight[rng.index(self.in_flight.len())].op.ticket();
        Some(self.complete(ticket, buffers))
    }

    fn node_of(&mut self, op: &DiskOp) -> Node {
        match *op {
            DiskOp::Provide { .. } | DiskOp::Create { .. } => self.new_node(),
            DiskOp::Open { name, .. } => self.names.get(&name).copied().unwrap_or(Node(u64::MAX)),
            DiskOp::SyncDirectory { .. }
            | DiskOp::Keep { .. }
            | DiskOp::Unkeep { .. }
            | DiskOp::Discard { .. } => Node(u64::MAX),
            DiskOp::Name { file, .. }
            | DiskOp::Free { file, .. }
            | DiskOp::Write { file, .. }
            | DiskOp::Read { file, .. }
            | DiskOp::Allocate { file, .. }
            | DiskOp::Pack { file, .. }
            | DiskOp::Swap { file, .. }
            | DiskOp::Unpack { file, .. }
            | DiskOp::Sync { file, .. } => {
                require(self.open.contains_key(&file), op, "the file is not open");
                self.open[&file]
            }
        }
    }

    /// Asserts that the operation obeys the disk contract.
    fn check(&self, op: &DiskOp, node: Node) {
        let uses =
            |other: &InFlight| other.node == node && !matches!(other.op, DiskOp::Pack { .. });
        match *op {
            DiskOp::Open { file, name, .. } => {
                assert!(self.names.contains_key(&name), "{op:?}: no such file");
                self.assert_unused(op, file);
            }
            DiskOp::Provide { file, .. } => {
                let coming = self
                    .in_flight()
                    .any(|other| matches!(other, DiskOp::Provide { .. } | DiskOp::Name { .. }));
                let there = self.names.contains_key(&FileName::Next);
                assert!(!there && !coming, "{op:?}: there is a next.seg");
                self.assert_unused(op, file);
            }
            DiskOp::Name { base, .. } => {
                let next = self.names.get(&FileName::Next) == Some(&node);
                assert!(next, "{op:?}: the file is not next.seg");
                let taken = self.names.contains_key(&FileName::Segment(base));
                assert!(!taken, "{op:?}: the name is taken");
            }
            DiskOp::Free { .. } => {
                require(!self.in_flight.iter().any(uses), op, "the file is in use")
            }
            DiskOp::Write { position, len, .. } => {
                let end = position + len as u64;
                let is_segment = node != Node(0);
                assert!(
                    is_segment || end <= CHECKPOINT_BYTES,
                    "{op:?}: past the end"
                );
                let aligned = position.is_multiple_of(DISK_ALIGNMENT as u64)
                    && len.is_multiple_of(DISK_ALIGNMENT)
                    && len > 0;
                require(aligned, op, "not aligned");
                for other in &self.in_flight {
                    if let DiskOp::Write {
                        position: at,
                        len: other_len,
                        ..
                    } = other.op
                    {
                        let apart = end <= at || at + other_len as u64 <= position;
                        require(other.node != node || apart, op, "it overlaps another write");
                    }
                }
            }
            DiskOp::Read { position, len, .. } => {
                let aligned = position.is_multiple_of(DISK_ALIGNMENT as u64)
                    && len.is_multiple_of(DISK_ALIGNMENT)
                    && len > 0;
                assert!(aligned, "{op:?}: not aligned");
            }

            DiskOp::Keep { kept, .. } => {
                assert!(
                    self.names.contains_key(&FileName::Segment(kept.segment)),
                    "{op:?}: no such file"
                );
            }
            _ => {}
        }
    }

    fn assert_unused(&self, op: &DiskOp, file: FileId) {
        let coming = self.in_flight().any(|other| match *other {
            DiskOp::Open { file: id, .. } | DiskOp::Provide { file: id, .. } => id == file,
            _ => false,
        });
        assert!(
            !coming && !self.open.contains_key(&file),
            "{op:?}: the id is in use"
        );
    }

    fn count(&mut self, op: &DiskOp) {
        let counts = &mut self.counts;
        let counter = match op {
            DiskOp::Open { .. } => &mut counts.open,
            DiskOp::Provide { .. } | DiskOp::Create { .. } => &mut counts.provide,
            DiskOp::Name { .. } => &mut counts.name,
            DiskOp::Free { .. }
            | DiskOp::Swap {
                is_reusable: true, ..
            } => &mut counts.free,
            DiskOp::Swap { .. } | DiskOp::Unpack { .. } => &mut counts.name,
            DiskOp::Allocate { .. } | DiskOp::Pack { .. } | DiskOp::Discard { .. } => return,
            DiskOp::Write { file, .. } if *file == CHECKPOINT_FILE => &mut counts.checkpoint,
            DiskOp::Write { .. } => &mut counts.write,
            DiskOp::Read { .. } => &mut counts.read,
            DiskOp::Sync { .. }
            | DiskOp::SyncDirectory { .. }
            | DiskOp::Keep { .. }
            | DiskOp::Unkeep { .. } => &mut counts.sync,
        };
        *counter += 1;
    }

    fn begin(
        &mut self,
        op: &DiskOp,
        node: Node,
        buffers: &mut SimBuffers,
    ) -> (Rc<[u8]>, BTreeSet<u64>) {
        match *op {
            DiskOp::Write {
                buffer, start, len, ..
            } => {
                buffers.hold(buffer);
                assert!(start.is_multiple_of(DISK_ALIGNMENT), "{op:?}: not aligned");
                let bytes = buffers.held_bytes(buffer)[start..start + len].into();
                (bytes, BTreeSet::new())
            }
            DiskOp::Read { buffer, len, .. } => {
                assert!(
                    len <= buffers.bytes(buffer).len(),
                    "{op:?}: the buffer is too small"
                );
                buffers.hold_to_fill(buffer);
                (Rc::new([]), BTreeSet::new())
            }
            DiskOp::Create { header, .. } => {
                let name = FileName::Segment(header.base_block);
                require(!self.names.contains_key(&name), op, "the name is taken");
                let mut page = [0; DISK_ALIGNMENT];
                millrace::wire::segment::write(&mut page, &header);
                let mut content = Content::zeros(self.options.segment_bytes);
                content.write_durably(0, &page);
                self.nodes.insert(node, content);
                (Rc::new([]), BTreeSet::new())
            }
            DiskOp::Sync { .. } => (Rc::new([]), self.nodes[&node].dirty().clone()),
            DiskOp::Provide {
                may_reuse,
                is_sparse,
                ..
            } => {
                self.sparse.extend(is_sparse.then_some(node));
                let used = self.used.pop_if(|_| may_reuse);
                let new = || Content::zeros(self.options.segment_bytes);
                self.nodes.insert(node, used.unwrap_or_else(new));
                (Rc::new([]), BTreeSet::new())
            }
            _ => (Rc::new([]), BTreeSet::new()),
        }
    }

    fn draw_fault(&mut self, op: &DiskOp) -> Option<DiskFault> {
        let options = &self.options;
        let (short, error, no_space) = match op {
            DiskOp::Write { .. } => (options.short_write, options.write_error, options.no_space),
            DiskOp::Provide { .. }
            | DiskOp::Allocate { .. }
            | DiskOp::Pack { .. }
            | DiskOp::Swap { .. }
            | DiskOp::Unpack { .. } => (Chance::NEVER, options.write_error, options.no_space),
            DiskOp::Read { .. } => (Chance::NEVER, options.read_error, Chance::NEVER),
            DiskOp::Open { .. } => (Chance::NEVER, Chance::NEVER, Chance::NEVER),
            _ => (Chance::NEVER, options.write_error, Chance::NEVER),
        };
        let mut fault = None;
        for (chance, kind) in [
            (no_space, DiskFault::NoSpace),
            (error, DiskFault::Error),
            (short, DiskFault::Short),
        ] {
            if self.rng.happens(chance) {
                fault = Some(kind);
            }
        }
        if self.lacks_room(op) {
            fault = Some(DiskFault::NoSpace);
        }
        if matches!(op, DiskOp::Write { file, .. } if *file != CHECKPOINT_FILE) {
            let due = self.injected.iter().position(|(writes, _)| *writes == 0);
            fault = due.map(|index| self.injected.remove(index).1).or(fault);
            for (writes, _) in &mut self.injected {
                *writes = writes.saturating_sub(1);
            }
        }
        self.counts.faults += u64::from(fault.is_some());
        fault
    }

    fn lacks_room(&mut self, op: &DiskOp) -> bool {
        let DiskOptions {
            full, most_files, ..
        } = self.options;
        match *op {
            DiskOp::Provide {
                is_sparse,
                leaves_room,
                ..
            } => {
                let files = self.segments().count() + usize::from(leaves_room);
                full || !is_sparse && most_files.is_some_and(|most| files >= most)
            }
            DiskOp::Allocate {
                file,
                is_for_records,
                ..
            } => full && is_for_records && self.sparse.contains(&self.open[&file]),
            // A packed copy may fit where a segment does not.
            DiskOp::Pack { .. } => full && self.rng.flip(),
            DiskOp::Unpack { .. } => full,
            _ => false,
        }
    }

    fn end(&mut self, entry: &InFlight, buffers: &mut SimBuffers) -> DiskResult {
        match entry.op {
            DiskOp::Write { buffer, .. } => {
                buffers.unhold(buffer);
                self.end_write(entry)
            }
            DiskOp::Read {
                buffer,
                position,
                len,
                ..
            } => {
                let bytes = self.read(entry, position, len);
                buffers.fill(buffer, bytes.as_deref().unwrap_or(&[]));
                bytes.map(|bytes| bytes.len())
            }
            DiskOp::Sync { .. } => {
                failed(entry.fault)?;
                let content = self
                    .nodes
                    .get_mut(&entry.node)
                    .expect("open files are kept");
                content.make_durable(&entry.dirty);
                Ok(0)
            }
            DiskOp::Open { file, .. } => {
                failed(entry.fault)?;
                self.open.insert(file, entry.node);
                Ok(self.padded_end(entry.node))
            }
            DiskOp::SyncDirectory { .. } => {
                failed(entry.fault)?;
                self.sync_names();
                Ok(0)
            }
            DiskOp::Provide { .. } | DiskOp::Create { .. } | DiskOp::Allocate { .. } => {
                self.end_preparing(entry)
            }
            DiskOp::Pack { .. }
            | DiskOp::Swap { .. }
            | DiskOp::Discard { .. }
            | DiskOp::Unpack { .. } => self.end_packing(entry),
            DiskOp::Keep {
                kept, is_forced, ..
            } => failed(entry.fault).map(|()| self.keep(kept, is_forced).into()),
            DiskOp::Unkeep { kept, .. } => {
                self.salvaged.retain(|(folder, _)| *folder != kept);
                Ok(0)
            }
            DiskOp::Name { .. } => self.end_name_change(entry),
            DiskOp::Free {
                file, is_reusable, ..
            } => {
                let content = self.nodes[&entry.node].clone();
                self.end_name_change(entry)?;
                if is_reusable && content.current().len() == self.options.segment_bytes {
                    self.used.push(content);
                }
                self.open.remove(&file);
                Ok(0)
            }
        }
    }

    fn end_preparing(&mut self, entry: &InFlight) -> DiskResult {
        match entry.op {
            DiskOp::Provide { file, .. } | DiskOp::Create { file, .. } => {
                self.end_name_change(entry)?;
                self.open.insert(file, entry.node);
                self.reuses += u64::from(entry.is_reused);
                Ok(match entry.node {
                    _ if entry.is_reused => REUSED,
                    Node(number) if number % 3 == 2 => COLD,
                    _ => 0,
                })
            }
            _ if entry.fault == Some(DiskFault::NoSpace) => Err(DiskError::NoSpace),
            DiskOp::Allocate { len, .. } if len < u64::MAX && self.sparse.contains(&entry.node) => {
                failed(entry.fault).map(|()| len as usize)
            }
            _ => failed(entry.fault).map(|()| {
                self.sparse.remove(&entry.node);
                usize::MAX
            }),
        }
    }

    /// Returns whether there was room.
    fn keep(&mut self, kept: Kept, is_forced: bool) -> bool {
        let has_room = is_forced || self.options.may_keep && !self.options.full;
        if has_room && self.salvaged.iter().all(|(folder, _)| *folder != kept) {
            let files = self.segments().filter(|(base, _)| *base >= kept.segment);
            let files = files.map(|(_, pages)| pages.clone()).collect();
            self.salvaged.push((kept, files));
        }
        has_room
    }

    fn end_write(&mut self, entry: &InFlight) -> DiskResult {
        let DiskOp::Write { position, .. } = entry.op else {
            unreachable!("only writes end here");
        };
        if entry.fault.is_none() {
            self.offer_to_journal(entry);
        }
        let content = self
            .nodes
            .get_mut(&entry.node)
            .expect("open files are kept");
        match entry.fault {
            None => {
                content.write_durably(position, &entry.bytes);
                Ok(entry.bytes.len())
            }
            Some(DiskFault::Short) => {
                let whole = (entry.bytes.len() / SECTOR) as u64;
                let written = self.rng.below(whole) as usize * SECTOR;
                content.write_durably(position, &entry.bytes[..written]);
                Ok(written)
            }
            Some(DiskFault::Error) => {
                for (sector, bytes) in sectors(position, &entry.bytes) {
                    if self.rng.flip() {
                        content.write_dirty(sector, bytes);
                    }
                }
                Err(EIO)
            }
            Some(DiskFault::NoSpace) => Err(DiskError::NoSpace),
        }
    }

    /// A read that overlaps a write in flight sees a random subset of the write's sectors.
    fn read(&mut self, entry: &InFlight, position: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        failed(entry.fault)?;
        if let Some(bytes) = self.read_packed(entry.node, position, len) {
            return Ok(bytes);
        }
        let mut bytes = self.nodes[&entry.node].current().read(position, len);
        let end = position + bytes.len() as u64;
        for other in self
            .in_flight
            .iter()
            .filter(|other| other.node == entry.node)
        {
            let DiskOp::Write { position: at, .. } = other.op else {
                continue;
            };
            for (sector, part) in sectors(at, &other.bytes) {
                let start = sector * SECTOR as u64;
                if start >= position && start < end && self.rng.flip() {
                    let from = (start - position) as usize;
                    bytes[from..from + SECTOR].copy_from_slice(part);
                }
            }
        }
        Ok(bytes)
    }

    pub(super) fn end_name_change(&mut self, entry: &InFlight) -> DiskResult {
        let change = self
            .name_change(entry)
            .expect("the operation changes a name");
        match entry.fault {
            Some(DiskFault::NoSpace) => return Err(DiskError::NoSpace),
            Some(_) => {
                if self.rng.flip() {
                    change.apply(&mut self.names);
                    self.late_names.push(change);
                }
                return Err(EIO);
            }
            None => {}
        }
        change.apply(&mut self.names);
        self.sync_names();
        Ok(0)
    }

    /// Makes all names durable.
    pub fn sync_names(&mut self) {
        self.durable_names = self.names.clone();
        self.late_names.clear();
        let named: BTreeSet<Node> = self.names.values().copied().collect();
        let open: BTreeSet<Node> = self.open.values().copied().collect();
        let busy: BTreeSet<Node> = self
            .in_flight
            .iter()
            .flat_map(|entry| entry.successor.into_iter().chain([entry.node]))
            .collect();
        self.nodes
            .retain(|node, _| named.contains(node) || open.contains(node) || busy.contains(node));
        self.packed.retain(|node, _| self.nodes.contains_key(node));
    }

    /// How an operation changes the directory, if it does.
    pub(super) fn name_change(&self, entry: &InFlight) -> Option<NameChange> {
        match entry.op {
            DiskOp::Provide { .. } => Some(NameChange::Link(FileName::Next, entry.node)),
            DiskOp::Create { header, .. } => Some(NameChange::Link(
                FileName::Segment(header.base_block),
                entry.node,
            )),
            DiskOp::Name { base, .. } => Some(NameChange::Rename(
                FileName::Next,
                FileName::Segment(base),
                entry.node,
            )),
            DiskOp::Free { .. } => {
                let named = self.names.iter().find(|(_, node)| **node == entry.node);
                named.map(|(name, _)| NameChange::Unlink(*name))
            }
            _ => Some(NameChange::Replace(entry.node, entry.successor?)),
        }
    }

    /// The segment files, by first block, with what a reader sees of them.
    pub fn segments(&self) -> impl Iterator<Item = (BlockNo, &Pages)> {
        self.names.iter().filter_map(|(name, node)| match name {
            FileName::Segment(base) => Some((*base, self.padded(node, Content::current))),
            FileName::Checkpoint | FileName::Next => None,
        })
    }
}

impl NameChange {
    /// Applies it, where it can be applied.
    pub(super) fn apply(self, names: &mut BTreeMap<FileName, Node>) {
        match self {
            NameChange::Link(name, node) => {
                names.entry(name).or_insert(node);
            }
            NameChange::Rename(from, to, node) => {
                if names.get(&from) == Some(&node) {
                    names.remove(&from);
                    names.insert(to, node);
                }
            }
            NameChange::Replace(old, new) => {
                if let Some(node) = names.values_mut().find(|node| **node == old) {
                    *node = new;
                }
            }
            NameChange::Unlink(name) => {
                names.remove(&name);
            }
        }
    }
}

pub(super) fn failed(fault: Option<DiskFault>) -> Result<(), DiskError> {
    match fault {
        None => Ok(()),
        Some(_) => Err(EIO),
    }
}
