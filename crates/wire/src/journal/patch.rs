//! Pages of a segment that the journal has, and that the segment's file may still lack.

use super::PAGE;
use core::ops::Range;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Whole pages of one file. Each is kept without the zeros at its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Patch(BTreeMap<u64, Arc<[u8]>>);

impl Patch {
    /// Adds the page at `position`, which begins with these bytes.
    pub fn add(&mut self, position: u64, start: &[u8]) {
        assert!(position.is_multiple_of(PAGE as u64) && start.len() <= PAGE);
        self.0.insert(position, start.into());
    }

    /// Adds the pages of another patch that lie within these bytes of the file.
    pub fn add_from(&mut self, other: &Patch, bytes: Range<u64>) {
        let pages = other.0.range(bytes);
        self.0.extend(pages.map(|(at, page)| (*at, page.clone())));
    }

    /// The position after its last page; 0 if it has none.
    pub fn end(&self) -> u64 {
        let last = self.0.last_key_value();
        last.map_or(0, |(position, _)| position + PAGE as u64)
    }

    /// The bytes that it covers.
    pub fn covered_bytes(&self) -> usize {
        self.0.len() * PAGE
    }

    /// Those bytes without the zeros at the end of each page.
    pub fn used_bytes(&self) -> usize {
        self.0.values().map(|it| it.len()).sum()
    }

    /// Whether it has the page at this position.
    pub fn has(&self, position: u64) -> bool {
        self.0.contains_key(&position)
    }

    /// Corrects `bytes`, which were read from the file at `position`.
    pub fn apply(&self, position: u64, bytes: &mut [u8]) {
        let (first, end) = (
            position - position % PAGE as u64,
            position + bytes.len() as u64,
        );
        for (&at, start) in self.0.range(first..end) {
            let (from, to) = (at.max(position), (at + PAGE as u64).min(end));
            let page = &mut bytes[(from - position) as usize..(to - position) as usize];
            let start = start.get((from - at) as usize..).unwrap_or_default();
            let (used, zeros) = page.split_at_mut(start.len().min(page.len()));
            used.copy_from_slice(&start[..used.len()]);
            zeros.fill(0);
        }
    }

    /// The writes that bring it into the file, ascending, each of at most `most_bytes`.
    pub fn stretches(&self, most_bytes: usize) -> Vec<Range<u64>> {
        let mut all: Vec<Range<u64>> = Vec::new();
        for &at in self.0.keys() {
            let end = at + PAGE as u64;
            match all.last_mut() {
                Some(last) if last.end == at && end - last.start <= most_bytes as u64 => {
                    last.end = end;
                }
                _ => all.push(at..end),
            }
        }
        all
    }
}
