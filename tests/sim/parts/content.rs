//! One simulated file in two versions: the bytes a reader sees, and the durable bytes.
//!
//! Pages of 4096 bytes are shared between copies and a page of zeros takes no memory, so a disk can
//! be copied thousands of times. Sectors of 512 bytes in which the two versions may differ are
//! *dirty*: written, and not yet durable. This module has no disk operations or file names. Read
//! `disk.rs` next.

use millrace::limits::{DISK_ALIGNMENT, SECTOR};
use std::collections::BTreeSet;
use std::rc::Rc;

type Page = Rc<[u8; DISK_ALIGNMENT]>;

/// Sectors in a page.
const SECTORS: usize = DISK_ALIGNMENT / SECTOR;

static ZEROS: [u8; DISK_ALIGNMENT] = [0; DISK_ALIGNMENT];

/// Whether at most a page of bytes is all zeros. Unlike a loop, this is fast in the dev profile.
pub fn is_zero(bytes: &[u8]) -> bool {
    bytes == &ZEROS[..bytes.len()]
}

/// Bytes of a fixed length, a multiple of 4096, zeros at first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pages(Vec<Option<Page>>);

impl Pages {
    /// `len` zeros.
    pub fn zeros(len: u64) -> Pages {
        assert!(
            len.is_multiple_of(DISK_ALIGNMENT as u64),
            "files are made of whole pages"
        );
        Pages(vec![None; len as usize / DISK_ALIGNMENT])
    }

    /// The position after its last page with data.
    pub fn zeros_from(&self) -> u64 {
        let last = self.0.iter().rposition(Option::is_some);
        last.map_or(0, |it| ((it + 1) * DISK_ALIGNMENT) as u64)
    }

    /// Its length in bytes.
    pub fn len(&self) -> u64 {
        (self.0.len() * DISK_ALIGNMENT) as u64
    }

    /// The page at this index.
    pub fn page(&self, index: usize) -> &[u8; DISK_ALIGNMENT] {
        self.0[index].as_deref().unwrap_or(&ZEROS)
    }

    /// The bytes of a range of whole pages, fewer if the end comes first.
    pub fn read(&self, position: u64, len: usize) -> Vec<u8> {
        let first = (position as usize / DISK_ALIGNMENT).min(self.0.len());
        let last = (first + len / DISK_ALIGNMENT).min(self.0.len());
        let mut bytes = Vec::with_capacity((last - first) * DISK_ALIGNMENT);
        for index in first..last {
            bytes.extend_from_slice(self.page(index));
        }
        bytes
    }

    /// Makes it longer, with zeros, if it is shorter than `len`.
    fn grow(&mut self, len: u64) {
        let pages = (len as usize).div_ceil(DISK_ALIGNMENT);
        self.0.resize(pages.max(self.0.len()), None);
    }

    /// Overwrites the sector with this number.
    pub fn set_sector(&mut self, sector: u64, bytes: &[u8]) {
        let slot = &mut self.0[sector as usize / SECTORS];
        if slot.is_none() && is_zero(bytes) {
            return;
        }
        let page = slot.get_or_insert_with(|| Rc::new([0; DISK_ALIGNMENT]));
        let at = sector as usize % SECTORS * SECTOR;
        Rc::make_mut(page)[at..at + SECTOR].copy_from_slice(bytes);
    }

    /// Overwrites whole pages.
    pub fn set_pages(&mut self, position: u64, bytes: &[u8]) {
        let first = position as usize / DISK_ALIGNMENT;
        for (index, page) in bytes.as_chunks::<DISK_ALIGNMENT>().0.iter().enumerate() {
            let copy = || Rc::new(*page);
            self.0[first + index] = (!is_zero(page)).then(copy);
        }
    }

    fn sector(&self, sector: u64) -> &[u8] {
        let at = sector as usize % SECTORS * SECTOR;
        &self.page(sector as usize / SECTORS)[at..at + SECTOR]
    }
}

/// A file's current and durable contents.
#[derive(Clone, Debug)]
pub struct Content {
    current: Pages,
    durable: Pages,
    /// Sectors whose current and durable contents may differ.
    dirty: BTreeSet<u64>,
    /// Where damage has cut the file, or 0. Reads end at the last whole page.
    cut_at: u64,
}

impl Content {
    /// A file of zeros, durable.
    pub fn zeros(len: u64) -> Content {
        Content {
            current: Pages::zeros(len),
            durable: Pages::zeros(len),
            dirty: BTreeSet::new(),
            cut_at: 0,
        }
    }

    /// What is left of a file that is cut at any byte.
    pub fn cut(file: &Pages, len: u64) -> Content {
        let mut rest = Content::zeros(0);
        rest.write_durably(0, &file.read(0, len as usize));
        rest.cut_at = len;
        rest
    }

    /// The length that its directory shows.
    pub fn listed_len(&self) -> u64 {
        self.current.len().max(self.cut_at)
    }

    /// What a reader sees.
    pub fn current(&self) -> &Pages {
        &self.current
    }

    /// The bytes guaranteed to survive a power loss.
    pub fn durable(&self) -> &Pages {
        &self.durable
    }

    /// Sectors that were written and are not yet durable.
    pub fn dirty(&self) -> &BTreeSet<u64> {
        &self.dirty
    }

    /// Applies a completed, durable write of whole sectors. Extends the file if needed.
    pub fn write_durably(&mut self, position: u64, bytes: &[u8]) {
        self.grow(position + bytes.len() as u64);
        let whole = position.is_multiple_of(DISK_ALIGNMENT as u64)
            && bytes.len().is_multiple_of(DISK_ALIGNMENT);
        if whole && self.dirty.is_empty() {
            self.current.set_pages(position, bytes);
            let first = position as usize / DISK_ALIGNMENT;
            let pages = first..first + bytes.len() / DISK_ALIGNMENT;
            self.durable.0[pages.clone()].clone_from_slice(&self.current.0[pages]);
            return;
        }
        for (sector, part) in sectors(position, bytes) {
            self.current.set_sector(sector, part);
            self.durable.set_sector(sector, part);
            self.dirty.remove(&sector);
        }
    }

    /// Writes a sector without making it durable.
    pub fn write_dirty(&mut self, sector: u64, bytes: &[u8]) {
        self.grow((sector + 1) * SECTOR as u64);
        self.current.set_sector(sector, bytes);
        self.dirty.insert(sector);
    }

    /// The length counts as durable at once: a longer file of zeros is a legal state anyway.
    fn grow(&mut self, len: u64) {
        self.current.grow(len);
        self.durable.grow(len);
    }

    /// Makes these sectors durable as they are.
    pub fn make_durable(&mut self, which: &BTreeSet<u64>) {
        for sector in which {
            if self.dirty.remove(sector) {
                let bytes = self.current.sector(*sector).to_vec();
                self.durable.set_sector(*sector, &bytes);
            }
        }
    }

    /// Simulates a power loss: `stays` decides whether each dirty sector survives. Afterwards no
    /// sector is dirty.
    pub fn lose_power(&mut self, mut stays: impl FnMut() -> bool) {
        for sector in std::mem::take(&mut self.dirty) {
            if stays() {
                let bytes = self.current.sector(sector).to_vec();
                self.durable.set_sector(sector, &bytes);
            }
        }
        self.current = self.durable.clone();
    }

    /// Simulates bit rot: flips one bit in both the current and the durable contents.
    pub fn flip_bit(&mut self, position: u64, bit: u8) {
        let sector = position / SECTOR as u64;
        for side in [&mut self.current, &mut self.durable] {
            let mut bytes = side.sector(sector).to_vec();
            bytes[position as usize % SECTOR] ^= 1 << bit;
            side.set_sector(sector, &bytes);
        }
    }
}

/// The sectors of a write: number and bytes of each.
pub fn sectors(position: u64, bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let first = position / SECTOR as u64;
    let parts = bytes.as_chunks::<SECTOR>().0.iter().enumerate();
    parts.map(move |(index, part)| (first + index as u64, &part[..]))
}
