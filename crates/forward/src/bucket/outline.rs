//! Finds an entry's rows by offset, although the index sorts them by time.
//!
//! `requeue.rs` fills a gap in many steps, in the order of the log. An outline scans the entry
//! once, and notes the lowest offset of each page of rows. A step then reads only the pages that
//! have its rows. These are few, unless the times of the records are in random order.

use super::index::Row;
use super::store::Trouble;
use std::collections::BTreeMap;
use std::ops::Range;

/// Rows of one page. An outline takes 24 bytes for each page.
pub(super) const PAGE: usize = 1_024;

/// Reads the first [`PAGE`] rows from one time to another, and all further rows of the last record.
pub(super) trait ReadPage: Fn(u64, u64) -> Result<Vec<Row>, Trouble> {}
impl<T: Fn(u64, u64) -> Result<Vec<Row>, Trouble>> ReadPage for T {}

struct Page {
    /// First and last time.
    times: (u64, u64),
    /// No row of the page that the outline covers has a lower offset.
    lowest: u64,
}

/// Where the rows of one entry are.
#[derive(Default)]
pub(super) struct Outline {
    /// The offsets that it covers. Each search gives up the offsets before its own.
    offsets: Range<u64>,
    pages: Vec<Page>,
}

impl Outline {
    /// Reads the whole entry. The index must have all rows with these offsets already.
    pub(super) fn scan(read: &impl ReadPage, offsets: Range<u64>) -> Result<Outline, Trouble> {
        let mut pages = Vec::new();
        each_page(read, (0, u64::MAX), |rows| {
            let times = (rows[0].time, rows[rows.len() - 1].time);
            let found = rows.iter().map(|row| row.place.offset);
            let lowest = found.filter(|offset| *offset >= offsets.start).min();
            pages.extend(lowest.map(|lowest| Page { times, lowest }));
        })?;
        Ok(Outline { offsets, pages })
    }

    pub(super) fn covers(&self, offsets: Range<u64>) -> bool {
        self.offsets.start <= offsets.start && offsets.end <= self.offsets.end
    }

    /// Visits the rows with these offsets, in any order. `visit` returns the end of the offsets
    /// that it still wants.
    pub(super) fn visit(
        &mut self,
        read: &impl ReadPage,
        offsets: Range<u64>,
        mut visit: impl FnMut(&Row) -> u64,
    ) -> Result<(), Trouble> {
        let Range { start, mut end } = offsets;
        assert!(start >= self.offsets.start, "searches only move forward");
        self.offsets.start = start;
        self.pages.sort_by_key(|page| page.lowest);
        for page in &mut self.pages {
            if page.lowest >= end {
                break;
            }
            let mut lowest = u64::MAX;
            each_page(read, page.times, |rows| {
                for row in rows.iter().filter(|row| row.place.offset >= start) {
                    lowest = lowest.min(row.place.offset);
                    if row.place.offset < end {
                        end = visit(row);
                    }
                }
            })?;
            page.lowest = lowest;
        }
        Ok(())
    }

    /// The first `most` rows with these offsets, in log order.
    pub(super) fn oldest(
        &mut self,
        read: &impl ReadPage,
        offsets: Range<u64>,
        most: usize,
    ) -> Result<Vec<Row>, Trouble> {
        let (mut rows, mut end) = (BTreeMap::new(), offsets.end);
        self.visit(read, offsets, |row| {
            rows.insert(row.place.offset, *row);
            if rows.len() > most
                && let Some((offset, _)) = rows.pop_last()
            {
                end = offset;
            }
            end
        })?;
        Ok(rows.into_values().collect())
    }
}

/// Visits the rows from one time to another, in pages that are not empty.
fn each_page(
    read: &impl ReadPage,
    (mut from, to): (u64, u64),
    mut visit: impl FnMut(&[Row]),
) -> Result<(), Trouble> {
    loop {
        let rows = read(from, to)?;
        let Some(last) = rows.last() else {
            return Ok(());
        };
        visit(&rows);
        if rows.len() < PAGE || last.time == to {
            return Ok(());
        }
        from = last.time + 1;
    }
}

#[cfg(test)]
#[path = "outline_tests.rs"]
mod tests;
