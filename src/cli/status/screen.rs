//! Makes the tables of `millrace status` fit a screen, however many streams there are.
//!
//! A table's first row has its titles.

use crate::cli::say;
use crate::cli::table::{aligned, cell};
use millrace::wire::streams::DEFAULT;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;

/// A table with more rows than this is shortened.
pub(super) const ROWS: usize = 16;
/// The rows that are left of a table that is cut.
pub(super) const KEPT_ROWS: usize = 5;

type Row = Vec<String>;

fn is_usual(state: &str) -> bool {
    ["leader", "follower", "mirror", "-"].contains(&state)
}

/// Sums up the shards of each stream without records, and in a long table those of all streams. If
/// it is still long, trouble comes first, and then the streams with the most records.
pub(super) fn folded(mut table: Vec<Row>) -> Vec<Row> {
    let shards = table.split_off(1);
    let is_long = shards.len() > ROWS;
    let mut streams = BTreeMap::<Option<&str>, Vec<&Row>>::new();
    for row in &shards {
        let stream = row[0].split_once('/').map(|it| it.0);
        streams.entry(stream).or_default().push(row);
    }
    for (stream, rows) in streams {
        match sum_of(stream.unwrap_or(DEFAULT), &rows) {
            Some(sum) if rows.len() > 1 && (is_long || sum[1] == "0") => table.push(sum),
            _ => table.extend(rows.into_iter().cloned()),
        }
    }
    if table.len() > ROWS + 1 {
        table[1..].sort_by_cached_key(|row| {
            let is_sum = |it: &str| it.starts_with("leads ") || it.starts_with("mirrors ");
            let well = row[2..].iter().filter(|it| is_usual(it) || is_sum(it));
            (well.count(), row[1].parse::<u64>().ok().map(Reverse))
        });
    }
    table
}

/// One row for these shards. None if it would hide trouble that only some of them have.
fn sum_of(stream: &str, rows: &[&Row]) -> Option<Row> {
    let records: Option<u64> = rows.iter().map(|it| it[1].parse::<u64>().ok()).sum();
    let state = |node: usize| {
        let count = |state: &str| rows.iter().filter(|it| it[node] == state).count();
        match rows.iter().find(|it| !is_usual(&it[node])) {
            Some(row) => (count(&row[node]) == rows.len()).then(|| row[node].clone()),
            None if count("mirror") > 0 => Some(format!("mirrors {}", count("mirror"))),
            None => Some(format!("leads {}", count("leader"))),
        }
    };
    let first = [format!("{stream}/*"), cell(records?)].map(Some);
    first
        .into_iter()
        .chain((2..rows[0].len()).map(state))
        .collect()
}

/// Sorts a long table by its last column, the highest number first.
pub(super) fn by_lag(mut table: Vec<Row>) -> Vec<Row> {
    if table.len() > ROWS + 1 {
        let lag = |row: &Row| row.last()?.trim_end_matches('+').parse::<u64>().ok();
        table[1..].sort_by_cached_key(|row| lag(row).map(Reverse));
    }
    table
}

/// Prints a table. Of a long one it prints the first rows, and the command that shows the rest.
pub(super) fn print_cut(table: &[Row], command: &str) -> io::Result<()> {
    if table.len() <= ROWS + 1 {
        return aligned(table);
    }
    let (shown, rest) = table.split_at(KEPT_ROWS + 1);
    aligned(shown)?;
    say(format_args!("and {} more; see `{command}`", rest.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rows: impl IntoIterator<Item = String>) -> Vec<Row> {
        let all = ["shard records a b".to_owned()].into_iter().chain(rows);
        Vec::from_iter(all.map(|it| it.split(' ').map(str::to_owned).collect()))
    }

    #[test]
    fn only_a_stream_without_records_is_summed_up_in_a_short_table() {
        let rows = [
            "0 0 leader follower",
            "1 0 follower leader",
            "a/0 1 leader -",
            "a/1 0 leader -",
        ];
        let shown = folded(table(rows.map(str::to_owned)));
        assert_eq!(shown[1], ["default/*", "0", "leads 1", "leads 1"]);
        assert_eq!([&shown[2][0], &shown[3][0]], ["a/0", "a/1"]);
    }

    #[test]
    fn trouble_comes_first_among_many_streams() {
        let row = |log: u32| {
            let state = if log == 15 { "closed" } else { "leader" };
            format!("s{}/{} {log} {state} refused", log / 2, log % 2)
        };
        let shown = folded(table((0..100).map(row)));
        assert_eq!(shown[1], ["s7/1", "15", "closed", "refused"]);
        assert_eq!(shown[2], ["s49/*", "197", "leads 2", "refused"]);
    }
}
