//! `millrace dump`: prints the records in a backup or in a folder of `salvaged/`, as lines of JSON.
//!
//! `offline/dump.rs` chooses the blocks. `star rejoin --dump` writes the same lines.

mod tables;

use super::Failure;
use super::print::{Screened, Shown};
use clap::Args;
use millrace::client::codec;
use millrace::offline::backup::Backup;
use millrace::offline::dump::{Findings, Selection, read_backup, read_folder};
use millrace::security::grants::now_s;
use millrace::types::{LogId, whole};
use millrace::wire::batch::{self, BatchPrefix};
use millrace::wire::block::{self, BlockHeader};
use millrace::wire::record;
use millrace::wire::streams::{DEFAULT_ID, KAFKA_GROUPS, Tag};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;
use tables::Tables;

/// Arguments of `dump`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// A backup, one log's folder in it or in a stopped node, or a folder in salvaged/ of any node.
    folder: PathBuf,
    /// Only this stream of a backup, which may be deleted; default: all streams. The offsets of
    /// Kafka's groups are never printed.
    #[arg(long, value_name = "NAME", value_parser = super::stream::name)]
    stream: Option<String>,
    /// Only this shard of that stream.
    #[arg(long, value_parser = whole(0, u16::MAX), requires = "stream")]
    shard: Option<u16>,
    /// Only the records that the cluster has trimmed or deleted, and that a run of `millrace
    /// backup` first found removed within this time, such as 1d.
    #[arg(long, value_name = "AGE", value_parser = super::times::age)]
    removed_within: Option<Duration>,
    /// Only the records from this offset on, in each shard.
    #[arg(long, value_name = "OFFSET", value_parser = whole(0, u64::MAX))]
    from: Option<u64>,
    /// Only the records before this offset, in each shard.
    #[arg(long, value_name = "OFFSET", value_parser = whole(0, u64::MAX))]
    before: Option<u64>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut out = Screened(BufWriter::new(io::stdout().lock()));
    let (mut tables, mut is_whole) = (Tables::default(), true);
    let found = print(arguments, &mut tables, &mut is_whole, &mut out);
    out.flush()?;
    let mut found = found?;
    found.losses.retain(|it| !tables.covers(it));
    for (name, ids) in found.streams.iter().filter(|(_, ids)| ids.len() > 1) {
        eprintln!(
            "millrace: warning: these are the records of {} streams that had the name {name}; to \
             get only the last deleted one, pass --removed-within with a shorter time",
            ids.len()
        );
    }
    for loss in &found.losses {
        eprintln!("millrace: {loss}");
    }
    for log in &found.unnamed {
        eprintln!(
            "millrace: log {log} has records that have lost the name of their stream; a dump \
             without --stream prints them as shard {}",
            log.shard
        );
    }
    match tables.lack(arguments.from.unwrap_or(0)) {
        Some(lack) if Backup::is_in(&arguments.folder) => {
            let fix = "dump another copy of the backup, or a new one in an empty directory";
            return Err(Failure::Failed(format!("{lack}; fix: {fix}")));
        }
        Some(lack) => eprintln!("millrace: warning: {lack}; only a whole backup gives them"),
        None => {}
    }
    if !is_whole || !found.losses.is_empty() || !found.unnamed.is_empty() {
        let text = "the records named above were left out; fix: look for them in another copy of \
                    the backup or on another node, if there is one";
        return Err(Failure::Failed(text.to_owned()));
    }
    check_selection(arguments, &found)
}

fn print(
    arguments: &Arguments,
    tables: &mut Tables,
    is_whole: &mut bool,
    out: &mut impl Write,
) -> Result<Findings, Failure> {
    let wanted = arguments.from.unwrap_or(0)..arguments.before.unwrap_or(u64::MAX);
    let mut write = |header: &BlockHeader, bytes: &[u8], tag: &Tag, from: u64, out: &mut _| {
        let wanted = from.max(wanted.start)..wanted.end;
        for (bytes, prefix) in block::walk(bytes, header) {
            if !write_batch(bytes, &prefix, tag, &wanted, out)? {
                eprintln!("millrace: {}", undecodable(&prefix));
                *is_whole = false;
            }
        }
        Ok(())
    };
    // A folder of salvaged/ is read for what the log has lost, which no snapshot tells.
    let is_backup = Backup::is_in(&arguments.folder);
    let found = read(arguments, |header, bytes, tag| {
        match tables.survey(header, bytes, tag) && is_backup {
            true => Ok(()),
            false => write(header, bytes, tag, 0, out),
        }
    })?;
    if tables.is_empty() || !is_backup {
        return Ok(found);
    }
    read(arguments, |header, bytes, tag| {
        for batch in tables.kept_in(header, bytes, tag)? {
            for (offset, record) in batch.records().filter(|it| wanted.contains(&it.0.0)) {
                let shown = Shown::new(&record, offset.0, batch.is_update());
                write_record(&shown, header.log, tag, out)?;
            }
        }
        Ok(())
    })?;
    read(arguments, |header, bytes, tag| match tables.horizon(tag) {
        Some(horizon) => write(header, bytes, tag, horizon.0, out),
        None => Ok(()),
    })?;
    Ok(found)
}

fn read(
    arguments: &Arguments,
    visit: impl FnMut(&BlockHeader, &[u8], &Tag) -> io::Result<()>,
) -> Result<Findings, Failure> {
    let (folder, path) = (&arguments.folder, arguments.folder.display());
    let within = arguments.removed_within;
    let selection = Selection {
        stream: arguments.stream.clone(),
        shard: arguments.shard,
        removed_after_s: within.map(|it| now_s().saturating_sub(it.as_secs())),
    };
    if Backup::is_in(folder) || selection != Selection::default() {
        return Ok(read_backup(&Backup::open(folder)?, &selection, visit)?);
    }
    let losses = read_folder(folder, visit).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => error.into(),
        ErrorKind::NotFound | ErrorKind::InvalidInput | ErrorKind::NotADirectory => {
            Failure::Input(format!(
                "{path} is no folder of salvaged/ and no backup on this machine; fix: name a \
                 backup, a log's folder, or a folder that `millrace status` lists, under the name \
                 that the node gave it"
            ))
        }
        _ => Failure::Failed(format!("{path}: {error}")),
    })?;
    Ok(Findings {
        losses,
        ..Findings::default()
    })
}

/// An empty output must not pass for an undone mistake.
fn check_selection(arguments: &Arguments, found: &Findings) -> Result<(), Failure> {
    if let Some(name) = &arguments.stream
        && !found.streams.contains_key(name)
    {
        let names = Vec::from_iter(found.streams.keys().cloned()).join(", ");
        return Err(Failure::Input(format!(
            "the backup has no stream {name}; fix: name one of {names}"
        )));
    }
    if found.streams.values().any(|ids| !ids.is_empty()) {
        return Ok(());
    }
    if arguments.removed_within.is_some() {
        let text = "the backup has no such records that were removed within that time; fix: run \
                    `millrace backup` first, or pass a longer time";
        return Err(Failure::Failed(text.to_owned()));
    }
    if let Some(shard) = arguments.shard {
        eprintln!("millrace: warning: the backup has no record in a shard {shard} of that stream");
    }
    Ok(())
}

fn undecodable(batch: &BatchPrefix) -> String {
    format!(
        "the batch at offset {} of shard {} cannot be decoded",
        batch.base_offset, batch.log.shard
    )
}

/// Writes the records of a block as `read --format json` does, each with its shard.
pub(super) fn write_block(
    header: &BlockHeader,
    bytes: &[u8],
    tag: &Tag,
    mut out: &mut dyn Write,
) -> io::Result<()> {
    for (bytes, prefix) in block::walk(bytes, header) {
        if !write_batch(bytes, &prefix, tag, &(0..u64::MAX), &mut out)? {
            return Err(io::Error::other(format!(
                "{}; salvaged/ keeps its bytes; fix: for `star rejoin`, leave out --dump",
                undecodable(&prefix)
            )));
        }
    }
    Ok(())
}

/// Returns false if a producer has sent bytes that are no records.
fn write_batch(
    bytes: &[u8],
    prefix: &BatchPrefix,
    tag: &Tag,
    wanted: &Range<u64>,
    out: &mut impl Write,
) -> io::Result<bool> {
    // A dump is made to be appended again, and only the Kafka port may write its groups.
    let is_of_groups = tag.label.is_some_and(|it| it.name.as_str() == KAFKA_GROUPS);
    if prefix.record_count == 0 || is_of_groups {
        return Ok(true);
    }
    let half = batch::client_half(bytes);
    if half.is_hidden() {
        return Ok(true);
    }
    let stored = &bytes[usize::from(prefix.header_len)..prefix.total_len()];
    let Ok(body) = codec::decompress(&half, stored) else {
        return Ok(false);
    };
    let offsets = tag.start.shown_offset(prefix.base_offset).0..;
    for (offset, record) in offsets.zip(record::read_body(&half, &body)) {
        let Ok(record) = record else {
            return Ok(false);
        };
        if !wanted.contains(&offset) {
            continue;
        }
        let shown = Shown::new(&record, offset, half.flags & batch::FLAG_UPDATE != 0);
        write_record(&shown, prefix.log, tag, out)?;
    }
    Ok(true)
}

fn write_record(record: &Shown<'_>, log: LogId, tag: &Tag, out: &mut impl Write) -> io::Result<()> {
    let mut line = record.json();
    line.shard = Some(log.shard.0);
    // The log may belong to another stream by now.
    if let Some(label) = tag.label.as_ref().filter(|it| it.id != DEFAULT_ID) {
        (line.stream, line.shard) = (Some(label.name.as_str()), Some(label.shard));
    }
    line.write_line(out)
}
