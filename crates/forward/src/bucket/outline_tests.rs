//! An outline finds each row once, and reads the entry only a few times.

use super::super::index::RecordPosition;
use super::*;
use crate::rules::ring::Operation;
use std::cell::Cell;

const ROWS: u64 = 200_000;

/// Fills a gap in 49 steps. Returns how often that read each row, on average.
fn reads(time_of: fn(u64) -> u64) -> u64 {
    let row = |offset| Row {
        time: time_of(offset),
        place: RecordPosition { shard: 0, offset },
        operation: Operation::Write,
    };
    let index = BTreeMap::from_iter((0..ROWS).map(|it| (time_of(it), row(it))));
    let count = Cell::new(0);
    let read = |from: u64, to: u64| {
        let rows = Vec::from_iter(index.range(from..=to).take(PAGE).map(|it| *it.1));
        count.set(count.get() + rows.len() as u64);
        Ok(rows)
    };
    let (mut outline, end) = (Outline::scan(&read, 7..ROWS).unwrap(), ROWS - 7);
    for first in (7..end).step_by(4_096) {
        let rows = outline.oldest(&read, first..end, 4_096).unwrap();
        assert!(rows.into_iter().eq((first..end).take(4_096).map(row)));
        assert!(outline.covers(first..ROWS));
        assert!(!outline.covers(first - 1..ROWS) && !outline.covers(first..ROWS + 1));
    }
    count.get().div_ceil(ROWS)
}

#[test]
fn filling_a_gap_reads_each_row_a_few_times() {
    // The scan reads a page, then its own step, and then the next step. Some pages span two steps.
    assert!(reads(|offset| offset) <= 4);
    assert!(reads(|offset| u64::MAX - offset) <= 4);
    // Two writers with different clocks.
    assert!(reads(|offset| offset % 2 * ROWS + offset) <= 4);
}

#[test]
fn rows_with_scattered_times_are_found_in_log_order() {
    reads(|offset| offset * 7_919 % ROWS);
}
