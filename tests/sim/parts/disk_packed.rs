//! Packed segments on the simulated disk.
//!
//! The disk stores the real packed bytes, and makes and reads them with the node's own code. So
//! damage strikes those bytes. For the checkers it keeps a *view* of each packed file: what a read
//! of all of it returns. They compare that with the blocks that were sealed.

use super::content::{Content, Pages, sectors};
use super::disk::{Disk, DiskFault, InFlight, Node, failed};
use millrace::wal::op::{DiskError, DiskOp, DiskResult, FileName};
use millrace::wire::packed::{self, Source, Table, Target};
use std::io;
use std::rc::Rc;

pub(super) const NO_ERROR: &str = "memory has no I/O errors";

#[derive(Clone, Debug)]
pub(super) struct PackedFile {
    /// The table as it was when the file was opened.
    table: Rc<Table>,
    pub(super) view: Pages,
    /// The next process may find another table.
    may_differ: bool,
}

impl Source for Content {
    fn size(&self) -> io::Result<u64> {
        Ok(self.current().len())
    }

    fn read(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        bytes.copy_from_slice(&self.current().read(position, bytes.len()));
        Ok(())
    }
}

impl Target for Content {
    fn write(&mut self, position: u64, bytes: &[u8]) -> io::Result<()> {
        sectors(position, bytes).for_each(|(sector, part)| self.write_dirty(sector, part));
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.make_durable(&self.dirty().clone());
        Ok(())
    }
}

/// Fails with a line that `scripts/mutants` takes for a checker's verdict.
#[track_caller]
pub(super) fn require(holds: bool, op: &DiskOp, otherwise: &str) {
    assert!(holds, "\nverdict: disk_misused {op:?}: {otherwise}");
}

impl Disk {
    /// Whether a reader finds this file packed.
    pub fn is_packed(&self, name: FileName) -> bool {
        self.names
            .get(&name)
            .is_some_and(|node| self.packed.contains_key(node))
    }

    /// The bytes of a file as they are stored.
    pub fn stored(&self, name: FileName) -> Option<&Content> {
        Some(&self.nodes[self.names.get(&name)?])
    }

    /// Whether a copy has replaced this file, and a loss of power could still undo that.
    pub fn is_half_swapped(&self, name: FileName) -> bool {
        let nodes = self.names.get(&name).zip(self.durable_names.get(&name));
        name != FileName::Next
            && nodes.is_some_and(|(new, old)| {
                self.packed.contains_key(new) != self.packed.contains_key(old)
            })
    }

    /// Reads the table of a file anew, as opening it does.
    pub fn reopen(&mut self, name: FileName) {
        if let (FileName::Segment(_), Some(node)) = (name, self.names.get(&name)) {
            self.load_table(*node);
        }
    }

    pub(super) fn reopen_changed(&mut self) {
        let changed = self.packed.iter().filter(|(_, file)| file.may_differ);
        for node in Vec::from_iter(changed.map(|(node, _)| *node)) {
            self.load_table(node);
        }
    }

    fn load_table(&mut self, node: Node) {
        self.packed.remove(&node);
        let content = &self.nodes[&node];
        if let Some(table) = Table::open(content).expect(NO_ERROR) {
            self.show(node, Rc::new(table), !content.dirty().is_empty());
        }
    }

    /// The bytes of a file have changed behind the log's back.
    pub(super) fn renew_view(&mut self, node: Node) {
        match self.packed.get(&node) {
            Some(file) if self.open.values().any(|it| *it == node) => {
                self.show(node, file.table.clone(), true)
            }
            Some(_) => self.load_table(node),
            None => {}
        }
    }

    fn show(&mut self, node: Node, table: Rc<Table>, may_differ: bool) {
        let mut bytes = vec![0; table.end() as usize];
        table
            .read(&self.nodes[&node], 0, &mut bytes)
            .expect(NO_ERROR);
        let mut view = Pages::zeros(table.end().max(self.options.segment_bytes));
        view.set_pages(0, &bytes);
        self.packed.insert(
            node,
            PackedFile {
                table,
                view,
                may_differ,
            },
        );
    }

    /// The answer to `Open`.
    pub(super) fn padded_end(&self, node: Node) -> usize {
        self.packed
            .get(&node)
            .map_or(0, |file| file.table.end() as usize)
    }

    /// None unless the file is packed.
    pub(super) fn read_packed(&self, node: Node, position: u64, len: usize) -> Option<Vec<u8>> {
        let table = &self.packed.get(&node)?.table;
        let mut bytes = vec![0xAA; len];
        table
            .read(&self.nodes[&node], position, &mut bytes)
            .expect(NO_ERROR);
        Some(bytes)
    }

    /// Asserts the part of the disk contract that concerns packing.
    pub(super) fn check_packing(&self, op: &DiskOp, node: Node) {
        let is_packed = self.packed.contains_key(&node);
        let mut others = self.in_flight.iter().filter(|other| other.node == node);
        let is_replaced = others.clone().any(|other| match other.op {
            DiskOp::Swap { .. } => true,
            DiskOp::Unpack { .. } => !matches!(op, DiskOp::Read { .. }),
            _ => false,
        });
        require(!is_replaced, op, "the file is being replaced");
        match op {
            DiskOp::Write { .. } => require(!is_packed, op, "the file is packed"),
            DiskOp::Pack { .. } => require(
                !is_packed && self.copy.is_none(),
                op,
                "it has a copy already",
            ),
            DiskOp::Unpack { .. } => require(is_packed, op, "the file is not packed"),
            DiskOp::Swap { .. } => {
                require(
                    self.copy.as_ref().is_some_and(|(of, _)| *of == node),
                    op,
                    "the file has no copy",
                );
                require(others.next().is_none(), op, "the file is in use");
            }
            _ => {}
        }
    }

    /// The file that a `Swap` or an `Unpack` puts in the place of `old`.
    pub(super) fn make_successor(&mut self, op: &DiskOp, old: Node) -> Option<Node> {
        let content = match op {
            DiskOp::Swap { .. } => self.copy.take()?.1,
            DiskOp::Unpack { header, .. } => {
                let PackedFile { table, view, .. } = &self.packed[&old];
                let mut copy = Content::zeros(view.len());
                packed::unpack(&self.nodes[&old], table, header, &mut copy).expect(NO_ERROR);
                copy
            }
            _ => return None,
        };
        let new = self.new_node();
        self.nodes.insert(new, content);
        self.load_table(new);
        Some(new)
    }

    pub(super) fn end_packing(&mut self, entry: &InFlight) -> DiskResult {
        match entry.op {
            DiskOp::Pack { .. } if entry.fault == Some(DiskFault::NoSpace) => {
                return Err(DiskError::NoSpace);
            }
            DiskOp::Pack { header, next, .. } => {
                failed(entry.fault)?;
                if let Some(copy) = self.sealed_dense_part(entry.node, &header, &next) {
                    let len = copy.current().len() as usize;
                    self.copy = Some((entry.node, copy));
                    return Ok(len);
                }
                let mut copy = Content::zeros(0);
                if let Some(table) =
                    packed::pack(&self.nodes[&entry.node], &header, &next, &mut copy)
                        .expect(NO_ERROR)
                {
                    self.copy = Some((entry.node, copy));
                    return Ok(table.file_bytes() as usize);
                }
            }
            DiskOp::Swap { file, .. } | DiskOp::Unpack { file, .. } => {
                self.end_name_change(entry)?;
                self.open
                    .insert(file, entry.successor.expect("it was made at the start"));
                let mut old = self.nodes[&entry.node].clone();
                if matches!(
                    entry.op,
                    DiskOp::Swap {
                        is_reusable: true,
                        ..
                    }
                ) && old.current().len() == self.options.segment_bytes
                {
                    packed::retire(&mut old).expect(NO_ERROR);
                    self.used.push(old);
                }
            }
            _ => self.copy = None,
        }
        Ok(0)
    }
}
