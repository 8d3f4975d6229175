//! `millrace read --entry NAME`: the records of one entry by time, with their current labels.
//!
//! An entry is all records with the same key. The command looks up their positions at the node's
//! HTTP port, then reads the records at the client port.

use super::credentials::credentials;
use super::http::{admin_port, get};
use super::nodes::Nodes;
use super::print::{Format, Shown};
use super::{Failure, encoded};
use millrace::bucket::records::{At, Records};
use millrace::bucket::{Operation, RecordPosition, Row};
use millrace::status::EntryPage;
use std::io::{self, BufWriter, Write};
use std::process::ExitCode;

pub(super) fn read(
    nodes: &Nodes,
    entry: &str,
    (from, to): (u64, u64),
    format: Format,
) -> Result<ExitCode, Failure> {
    if from > to {
        let text = "--to-time: must not be before --from-time; fix: exchange them";
        return Err(Failure::Input(text.to_owned()));
    }
    let node = nodes.first()?.address;
    let port = admin_port(&node)?;
    let mut records = Records::new(&node, &credentials());
    let mut out = BufWriter::new(io::stdout().lock());
    let (mut next, mut goes_on) = (Some(from), false);
    while let Some(from) = next {
        let name = encoded(entry);
        let path = format!("/entry?name={name}&from={from}&to={to}&goes_on={goes_on}");
        goes_on = true;
        let page: EntryPage = get(&port, &path)?;
        let rows: Vec<Row> = page.rows.into_iter().map(row).collect();
        for rows in rows.chunk_by(|one, other| one.time == other.time) {
            print(&mut records, entry, rows, format, &mut out)?;
        }
        let last = rows.last().filter(|_| page.more);
        next = last.and_then(|last| last.time.checked_add(1));
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn row((time, shard, offset, is_update): (u64, u16, u64, bool)) -> Row {
    Row {
        time,
        place: RecordPosition { shard, offset },
        operation: if is_update {
            Operation::Update
        } else {
            Operation::Write
        },
    }
}

fn print(
    records: &mut Records,
    entry: &str,
    rows: &[Row],
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let At::There(found) = records.read(entry, rows)? else {
        // Retention has already trimmed the record.
        return Ok(());
    };
    let labels = found.labels.iter();
    let shown = Shown {
        offset: rows[0].place.offset,
        timestamp: rows[0].time,
        key: entry.as_bytes(),
        labels: labels
            .map(|(name, value)| (&name[..], &value[..]))
            .collect(),
        value: &found.value,
        is_update: false,
    };
    format.print(&shown, out)?;
    Ok(())
}
