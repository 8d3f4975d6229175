//! Renders text tables.

use super::say;
pub(super) use millrace::operator::text::{age, bytes, cell};
use std::io;

/// Shortens a cause to its leading code, if it has one.
pub(super) fn short(cause: &str) -> &str {
    let refused = cause.strip_prefix("refused: ");
    let code = refused.unwrap_or(cause);
    let is_code = code.starts_with(|first: char| first.is_ascii_uppercase());
    match code.find(": ") {
        Some(end) if is_code => &cause[..cause.len() - code.len() + end],
        _ => cause,
    }
}

/// A column's title, and its cell for a row.
pub(super) type Column<Row> = (&'static str, fn(&Row) -> String);

/// Prints the titles, then a line for each row.
pub(super) fn table<Row>(columns: &[Column<Row>], rows: &[Row]) -> io::Result<()> {
    let titles = columns.iter().map(|(title, _)| (*title).to_owned());
    let line = |row| columns.iter().map(|(_, cell)| cell(row)).collect();
    let mut lines: Vec<Vec<String>> = vec![titles.collect()];
    lines.extend(rows.iter().map(line));
    aligned(&lines)
}

/// Lines of equally many cells, each column as wide as its widest cell.
pub(super) fn aligned(lines: &[Vec<String>]) -> io::Result<()> {
    let columns = lines.first().map_or(0, Vec::len);
    let width = |column: usize| {
        lines
            .iter()
            .map(|line| line[column].len())
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    for line in lines {
        let cells = line.iter().zip(&widths);
        let text: String = cells
            .map(|(cell, width)| format!("{cell:<width$}  "))
            .collect();
        say(format_args!("{}", text.trim_end()))?;
    }
    Ok(())
}
