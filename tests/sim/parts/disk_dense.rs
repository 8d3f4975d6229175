//! Dense parts under a simulated disk: their real bytes, grown, cut and sealed by the node's code.
//!
//! The disk's files always show what a log reads (`disk_journal.rs`). After a crash, the blocks
//! below a dense part's end are those that its bytes yield. A cut and a packed copy use them too.

use super::content::Content;
use super::disk::{Disk, Node};
use super::disk_journal::OldPages;
use super::disk_packed::NO_ERROR;
use super::rng::Rng;
use millrace::limits::DISK_ALIGNMENT;
use millrace::wal::op::{DiskOp, FileName};
use millrace::wire::journal::Patch;
use millrace::wire::packed::{Dense, Step};
use millrace::wire::segment::SegmentHeader;
use std::collections::BTreeMap;

const PAGE: usize = DISK_ALIGNMENT;
/// The least bytes of a step: about two blocks.
const STEP: usize = 600;

pub(super) type DenseParts = BTreeMap<Node, Part>;

#[derive(Clone, Debug)]
pub(super) struct Part {
    file: Content,
    dense: Dense,
    /// What the padded file really holds where only this part has the blocks.
    pub(super) hidden: OldPages,
}

impl Part {
    /// Its blocks with their padding, by position.
    pub(super) fn pages(&self) -> Vec<(u64, Vec<u8>)> {
        let mut bytes = vec![0; self.dense.end() as usize];
        (self.dense.apply(&self.file, 0, &mut bytes)).expect(NO_ERROR);
        let pages = (0..).step_by(PAGE).zip(bytes.chunks(PAGE).map(Vec::from));
        pages.skip(1).collect()
    }

    /// Damages the file of a stopped node.
    pub(super) fn spoil(&mut self, spoil: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.file.current().read(0, usize::MAX);
        spoil(&mut bytes);
        bytes.truncate(bytes.len() / PAGE * PAGE);
        self.file = Content::zeros(0);
        self.file.write_durably(0, &bytes);
        self.dense = Dense::open(&self.file).expect(NO_ERROR);
    }

    fn shorten(&mut self) {
        if self.file.current().len() > self.dense.file_bytes() {
            self.file = Content::cut(self.file.current(), self.dense.file_bytes());
        }
    }
}

impl Disk {
    fn begin_step(&mut self, node: Node, patch: &Patch) -> Option<(Step, &mut Part)> {
        let dense = self.dense.get(&node).map(|it| it.dense.clone());
        let dense = dense.unwrap_or_default();
        let planned = dense.plan(self.nodes.get(&node)?, patch, STEP);
        let mut step = planned.expect(NO_ERROR)?;
        let part = self.dense.entry(node).or_insert(Part {
            file: Content::zeros(0),
            dense,
            hidden: OldPages::new(),
        });
        part.shorten();
        step.begin(&mut part.file).expect(NO_ERROR);
        Some((step, part))
    }

    /// Writes a patch back. `old` is what the padded file holds in its place.
    pub(super) fn write_back(&mut self, node: Node, patch: &Patch, old: OldPages) {
        if let Some((step, part)) = self.begin_step(node, patch) {
            part.dense = step.finish(&mut part.file).expect(NO_ERROR);
            part.hidden.extend(old);
            self.dense_steps += 1;
        }
    }

    /// A crash strikes the write-back of a patch. Returns whether that had begun a step.
    pub(super) fn tear_dense_step(&mut self, node: Node, patch: &Patch, rng: &mut Rng) -> bool {
        let Some((step, part)) = self.begin_step(node, patch) else {
            return false;
        };
        if rng.below(4) == 0 {
            step.finish(&mut part.file).expect(NO_ERROR);
        }
        let odds = *rng.pick(&[2, 8]);
        part.file.lose_power(|| rng.below(odds) > 0);
        true
    }

    pub(super) fn reopen_dense_parts(&mut self) {
        let is_named = |node: &Node| self.names.values().any(|it| it == node);
        self.dense.retain(|node, _| is_named(node));
        for part in self.dense.values_mut() {
            part.dense = Dense::open(&part.file).expect(NO_ERROR);
        }
    }

    /// Call it when an operation begins, after it has waited for the journal.
    pub(super) fn cut_dense_part(&mut self, op: &DiskOp, node: Node) {
        if let (DiskOp::Write { position, .. }, Some(part)) = (*op, self.dense.get_mut(&node))
            && position < part.dense.end()
        {
            let padded = self.nodes.get_mut(&node).expect("open files are kept");
            part.dense = (part.dense.cut(&part.file, position, padded)).expect(NO_ERROR);
            part.shorten();
            part.hidden.retain(|(_, at), _| *at < part.dense.end());
        }
    }

    /// Moves all blocks of a file into it, so that a change of its bytes counts.
    pub(super) fn make_plain(&mut self, name: FileName) {
        self.empty_journal();
        if let Some(node) = self.names.get(&name) {
            self.dense.remove(node);
        }
    }

    /// The packed copy, if the dense part has the whole segment.
    pub(super) fn sealed_dense_part(
        &self,
        node: Node,
        header: &SegmentHeader,
        next: &SegmentHeader,
    ) -> Option<Content> {
        let Part { file, dense, .. } = self.dense.get(&node)?;
        let is_whole = dense.is_whole(file, header, next).expect(NO_ERROR);
        let mut copy = is_whole.then(|| file.clone())?;
        dense.seal(&mut copy, header).expect(NO_ERROR);
        Some(copy)
    }
}
