//! The core's journal under a simulated disk: the real `Journal`, its bytes, and their replay.
//!
//! The disk's files always show what a log reads. This remembers what they really hold where the
//! journal has blocks. A crash brings those old pages back, and only the replay undoes that. Other
//! logs fill the journal too. `../journal.rs` has the races between its own tasks.

use super::disk::{Disk, InFlight, Node};
use super::disk_dense::DenseParts;
use super::rng::Rng;
use millrace::journal::{Append, Journal, Switch, Task};
use millrace::limits::{CHECKPOINT_COPY, CROWD_BEGINS, DISK_ALIGNMENT, JOURNAL_WRITE_PAGES};
use millrace::types::{BlockNo, FileId, LogId, OriginId, Ticket, Time};
use millrace::wal::op::{DiskOp, FileName, Sharing};
use millrace::wire::checkpoint::{self, Journalled};
use millrace::wire::journal::{Contents, Mark, Patch, SegmentId};
use std::collections::BTreeMap;

const PAGE: usize = DISK_ALIGNMENT;
const SLOTS: u32 = 24;
/// The disk's own log, and another one of its core.
const OWN: usize = 0;
const OTHER: usize = 1;

/// Pages as the files really hold them, by file and position.
pub(super) type OldPages = BTreeMap<(Node, u64), Vec<u8>>;

#[derive(Clone, Debug)]
pub(super) struct Shared {
    journal: Journal,
    now: Time,
    file: Vec<u8>,
    /// Where the next write begins.
    next_position: u64,
    old: OldPages,
    /// The journal has taken a write of the own log, and not yet answered it.
    is_awaited: bool,
    /// The write-back that is under way: its mark, and the patches of the own log.
    writing_back: Option<(Mark, Vec<(Node, Patch)>)>,
}

/// What a crash has left, before the replay.
#[derive(Clone, Debug)]
pub(super) struct Unreplayed {
    file: Vec<u8>,
    old: OldPages,
    dense: DenseParts,
}

fn segment(log: usize, base: BlockNo) -> SegmentId {
    let log = LogId {
        origin: OriginId(log as u32),
        ..LogId::default()
    };
    SegmentId { log, base }
}

impl Shared {
    /// Carries out the journal's tasks, but only begins a write-back.
    fn poll(&mut self, open: &BTreeMap<FileId, Node>) {
        let mut buffer = vec![0; JOURNAL_WRITE_PAGES.min(SLOTS as usize) * PAGE];
        while let Some(task) = self.journal.poll(self.now, &mut buffer) {
            match task {
                Task::Create(mark) => {
                    self.file = vec![0; mark.file_bytes()];
                    for (at, page) in self.file.chunks_mut(PAGE).enumerate() {
                        mark.write_new((at * PAGE) as u64, page);
                    }
                    self.journal.on_created(self.now, true);
                }
                Task::Write { position, len } => {
                    self.file[position as usize..][..len].copy_from_slice(&buffer[..len]);
                    let slots = (position as usize + len) / PAGE - 1;
                    self.next_position = Mark::first(SLOTS).position_of(slots as u64);
                    let answer = |log, _, _| self.is_awaited &= log != OWN;
                    self.journal.on_written(self.now, Ok(len), answer);
                }
                Task::WriteBack(patches, mark) => {
                    let own = patches.iter().filter(|((log, _), _)| *log == OWN);
                    let own = own.map(|((_, file), patch)| (open[file], patch.clone()));
                    self.writing_back = Some((mark, own.collect()));
                }
            }
        }
    }

    fn end_write_back(&mut self, disk: &mut Disk) {
        if let Some((mark, patches)) = self.writing_back.take() {
            for (node, patch) in patches {
                let own = (self.old).extract_if(.., |(own, at), _| *own == node && patch.has(*at));
                disk.write_back(node, &patch, own.collect());
            }
            for position in mark.positions() {
                mark.write(&mut self.file[position as usize..][..PAGE]);
            }
            self.journal.on_retired(self.now, false);
        }
    }

    /// Lets time pass, in which the core stays crowded.
    fn pass(&mut self, us: u64) {
        self.now = self.now.plus_us(us);
        for log in 0..=CROWD_BEGINS as usize {
            self.journal.note_write(self.now, log, 1);
        }
    }
}

impl Disk {
    /// The process that starts has a journal.
    pub fn share_journal(&mut self) -> Switch {
        let switch = Switch::new(1);
        let mut shared = Shared {
            journal: Journal::new(switch.clone(), SLOTS),
            now: Time(0),
            file: Vec::new(),
            next_position: PAGE as u64,
            old: OldPages::new(),
            is_awaited: false,
            writing_back: None,
        };
        shared.pass(0);
        shared.poll(&self.open);
        shared.pass(0);
        (self.journal, self.unreplayed) = (Some(Box::new(shared)), None);
        switch
    }

    /// Writes everything back, as the journal does before an operation that must wait.
    pub fn empty_journal(&mut self) {
        while let Some(mut shared) = self.journal.take_if(|it| !it.journal.is_empty()) {
            shared.end_write_back(self);
            shared.journal.hurry();
            shared.pass(1_000);
            shared.poll(&self.open);
            self.journal = Some(shared);
        }
    }

    /// Call it when an operation begins.
    pub(super) fn wait_for_journal(&mut self, op: &DiskOp) {
        let waits = |it: &Shared| it.journal.must_wait(OWN, op);
        if self.journal.as_deref().is_some_and(waits) {
            self.empty_journal();
        }
    }

    /// Call it before a write without a fault reaches its file.
    pub(super) fn offer_to_journal(&mut self, entry: &InFlight) {
        if let Some(mut shared) = self.journal.take() {
            self.offer_to(&mut shared, entry);
            self.journal = Some(shared);
        }
    }

    fn offer_to(&mut self, shared: &mut Shared, entry: &InFlight) {
        let name = self.names.iter().find(|(_, node)| **node == entry.node);
        let (
            DiskOp::Write {
                file,
                position,
                sharing: Sharing::Allowed,
                ..
            },
            Some((FileName::Segment(base), _)),
        ) = (entry.op, name)
        else {
            return;
        };
        let (now, ticket) = (shared.now, Ticket(0));
        let other = Append {
            file: (OTHER, file),
            segment: segment(OTHER, *base),
            position,
            ticket,
        };
        if self.rng.flip() {
            shared.journal.append(now, other, &entry.bytes[..PAGE]);
        }
        let own = Append {
            file: (OWN, file),
            segment: segment(OWN, *base),
            ..other
        };
        if shared.journal.append(now, own, &entry.bytes) {
            for at in (position..).step_by(PAGE).take(entry.bytes.len() / PAGE) {
                let page = self.nodes[&entry.node].durable().read(at, PAGE);
                shared.old.entry((entry.node, at)).or_insert(page);
            }
            self.journalled += 1;
            shared.is_awaited = true;
        }
        if self.rng.below(6) == 0 {
            shared.end_write_back(self);
        }
        shared.pass(*self.rng.pick(&[1_000, 1_000, 1_000, 800_000]));
        shared.poll(&self.open);
        // At the end of the ring, a block takes two writes.
        while shared.is_awaited {
            shared.pass(1_000);
            shared.poll(&self.open);
        }
    }

    /// The process has ended, and the next one replays. `is_torn`: a write of the journal was cut.
    pub(super) fn replay_journal(&mut self, is_torn: bool, rng: &mut Rng) {
        let Some(mut shared) = self.journal.take() else {
            return;
        };
        for (node, patch) in shared.writing_back.iter().flat_map(|it| &it.1) {
            if !self.tear_dense_step(*node, patch, rng) {
                let is_written = |(own, at): &(Node, u64)| own == node && patch.has(*at);
                shared.old.retain(|at, _| !is_written(at) || rng.flip());
            }
        }
        self.reopen_dense_parts();
        // With a full ring the write went straight to its file, and the next slot is a live one.
        let write = Append {
            file: (OTHER, FileId(0)),
            segment: segment(OTHER, BlockNo(0)),
            position: 0,
            ticket: Ticket(0),
        };
        if is_torn && shared.journal.append(shared.now, write, &[0; PAGE]) {
            shared.file[shared.next_position as usize + PAGE - 1] ^= 1;
        }
        let (file, old, dense) = (shared.file, shared.old, self.dense.clone());
        let unreplayed = Unreplayed { file, old, dense };
        let is_named = self.names_journal();
        let contents = Contents::of(&unreplayed.file).filter(|_| is_named);
        let contents = contents.unwrap_or_default();
        for (name, position, page) in self.replayed(&unreplayed, &contents) {
            self.overwrite(name, position, &page);
        }
        if is_named {
            self.set_journalled((!contents.is_whole).then_some(Journalled::Lost));
            self.unreplayed = Some(Box::new(unreplayed));
        }
    }

    /// The pages in which the files differ from their present bytes after this replay.
    fn replayed(&self, left: &Unreplayed, contents: &Contents) -> Vec<(FileName, u64, Vec<u8>)> {
        let mut pages = Vec::new();
        for (name, node) in &self.names {
            let FileName::Segment(base) = *name else {
                continue;
            };
            let (file, patch) = (
                self.nodes[node].current(),
                contents.patches.get(&segment(OWN, base)),
            );
            let part = left.dense.get(node);
            let old = left.old.range((*node, 0)..=(*node, u64::MAX));
            let old = old.chain(part.iter().flat_map(|it| &it.hidden));
            let mut changed = BTreeMap::from_iter(old.map(|((_, at), it)| (*at, it.clone())));
            for stretch in patch.iter().flat_map(|it| it.stretches(PAGE)) {
                let page = changed.entry(stretch.start).or_insert(vec![0; PAGE]);
                patch.expect("it has pages").apply(stretch.start, page);
            }
            changed.extend(part.iter().flat_map(|it| it.pages()));
            changed.retain(|at, page| file.read(*at, PAGE) != *page);
            pages.extend(changed.into_iter().map(|(at, page)| (*name, at, page)));
        }
        pages
    }

    fn copies(&self) -> [Option<checkpoint::Checkpoint>; 2] {
        let file = self.content(FileName::Checkpoint).expect("it is there");
        [0, 1].map(|at| checkpoint::read(file.page(at)))
    }

    /// A replay also serves a log whose checkpoint is lost.
    fn names_journal(&self) -> bool {
        let newest = self
            .copies()
            .into_iter()
            .flatten()
            .max_by_key(|it| it.sequence);
        newest.is_none_or(|it| matches!(it.journal, Some(Journalled::In(_))))
    }

    /// Changes only the sound copies, so that the world's account of damage stays right.
    fn set_journalled(&mut self, journal: Option<Journalled>) {
        for (at, copy) in self.copies().into_iter().enumerate() {
            if let Some(copy) = copy {
                let mut bytes = [0; CHECKPOINT_COPY];
                checkpoint::write(&mut bytes, &checkpoint::Checkpoint { journal, ..copy });
                self.overwrite(FileName::Checkpoint, (at * CHECKPOINT_COPY) as u64, &bytes);
            }
        }
    }

    /// Repeats the replay after the last crash, but `spoil` first gets the journal's bytes, or
    /// those of the newest dense part. Returns the pages that the files then have instead of their
    /// blocks. None if there was no such file.
    pub fn replay_damaged(
        &mut self,
        in_dense_part: bool,
        spoil: impl FnOnce(&mut Vec<u8>),
    ) -> Option<Vec<(FileName, u64, Vec<u8>)>> {
        let mut left = self.unreplayed.take()?;
        match in_dense_part {
            true => left.dense.values_mut().next_back()?.spoil(spoil),
            false => spoil(&mut left.file),
        }
        let contents = Contents::of(&left.file).unwrap_or_default();
        if !contents.is_whole {
            self.set_journalled(Some(Journalled::Lost));
        }
        Some(self.replayed(&left, &contents))
    }
}
