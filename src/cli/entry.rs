//! `millrace read --entry KEY`: the records of one key by time, with their current labels.
//!
//! The command looks up their positions at the node's HTTP port, then reads the records at the
//! client port. A key has an entry for each shard that holds it. They are printed one by one.

use super::credentials::credentials;
use super::http::{admin_port, get};
use super::nodes::Nodes;
use super::print::{Format, Screened, Shown};
use super::{Failure, encoded};
use millrace::StreamsConfig;
use millrace::blocking::Streams;
use millrace::bucket::records::{At, Found, Records};
use millrace::bucket::{Operation, RecordPosition, Row};
use millrace::status::EntryPage;
use std::collections::VecDeque;
use std::io::{self, BufWriter, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Poll interval for a record that the node does not know as committed yet.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn read(
    nodes: &Nodes,
    key: &str,
    from: u64,
    to: u64,
    format: Format,
    patience: Duration,
) -> Result<ExitCode, Failure> {
    if from > to {
        let text = "--to-time: must not be before --from-time; fix: exchange them";
        return Err(Failure::Input(text.to_owned()));
    }
    let node = nodes.first()?.address;
    let port = admin_port(&node)?;
    let mut records = None;
    let mut out = Screened(BufWriter::new(io::stdout().lock()));
    let (mut goes_on, mut printed) = (false, 0_u64);
    let mut entries = VecDeque::from([key.to_owned()]);
    while let Some(entry) = entries.pop_front() {
        let mut next = Some(from);
        while let Some(from) = next {
            let name = encoded(&entry);
            let path = format!("/entry?name={name}&from={from}&to={to}&goes_on={goes_on}");
            let page: EntryPage = get(&port, &path)?;
            if !std::mem::replace(&mut goes_on, true) {
                entries.extend(page.others);
            }
            let records = match &mut records {
                Some(records) => records,
                none => none.insert(records_of(&node, page.stream.as_deref())?),
            };
            let rows: Vec<Row> = page.rows.into_iter().map(row).collect();
            for rows in rows.chunk_by(|one, other| one.time == other.time) {
                if let Some(found) = fetch(records, &entry, rows, patience)? {
                    print(&found, key, &rows[0], format, &mut out)?;
                    printed += 1;
                }
            }
            let last = rows.last().filter(|_| page.more);
            next = last.and_then(|last| last.time.checked_add(1));
        }
    }
    out.flush()?;
    if printed == 0 {
        eprintln!("millrace: the bucket has no record of {key} in this time range");
    }
    Ok(ExitCode::SUCCESS)
}

/// A reader of the bucket's stream.
fn records_of(node: &str, stream: Option<&str>) -> Result<Records, Failure> {
    let config = StreamsConfig::new().credentials(credentials()).only_lists();
    let scope = stream.map(|name| Streams::connect(node, &config)?.scope(name));
    Ok(Records::new(
        node,
        &credentials(),
        scope.transpose()?.unwrap_or_default(),
    ))
}

fn row(sent: (u64, u16, u64, bool)) -> Row {
    let (time, shard, offset, is_update) = sent;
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

/// The record of these rows; `None` if retention has trimmed it.
fn fetch(
    records: &mut Records,
    entry: &str,
    rows: &[Row],
    patience: Duration,
) -> Result<Option<Found>, Failure> {
    let until = Instant::now() + patience;
    let why = loop {
        match records.read(entry, rows)? {
            At::There(found) => return Ok(Some(found)),
            At::Trimmed => return Ok(None),
            At::Later if Instant::now() < until => std::thread::sleep(POLL_INTERVAL),
            At::Later => break "the node does not have it as committed yet",
            At::Other => break "the bucket's index does not fit the log",
        }
    };
    Err(Failure::Failed(format!(
        "the record of {entry} at time {} cannot be read: {why}; fix: see `millrace status`, then \
         try again",
        rows[0].time
    )))
}

fn print(
    found: &Found,
    entry: &str,
    row: &Row,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let labels = found.labels.iter();
    let shown = Shown {
        offset: row.place.offset,
        timestamp: row.time,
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
