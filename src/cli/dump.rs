//! `millrace dump`: prints the records in a backup or in a folder of `salvaged/`, as lines of JSON.
//!
//! `offline/dump.rs` chooses the blocks. `star rejoin --dump` writes the same lines.

use super::Failure;
use super::print::{Screened, Shown};
use clap::Args;
use millrace::client::codec;
use millrace::offline::backup::Backup;
use millrace::offline::dump::{Findings, Selection, read_backup, read_folder};
use millrace::security::grants::now_s;
use millrace::types::whole;
use millrace::wire::batch::{self, BatchPrefix};
use millrace::wire::block::{self, BlockHeader};
use millrace::wire::record;
use millrace::wire::streams::{DEFAULT_ID, KAFKA_GROUPS, Tag};
use std::collections::BTreeMap;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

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
    let (mut out, mut is_whole) = (Screened(BufWriter::new(io::stdout().lock())), true);
    let wanted = arguments.from.unwrap_or(0)..arguments.before.unwrap_or(u64::MAX);
    // For each compacted shard: its offsets since the last gap.
    let mut tables = BTreeMap::<_, Range<u64>>::new();
    let found = read(arguments, |header, bytes, tag| {
        if let Some(label) = tag.label.filter(|it| it.is_compacted) {
            let new = tag.start.shown_offset(header.base_offset).0;
            let held = tables.entry((label.name, label.shard)).or_default();
            let start = if held.end == new { held.start } else { new };
            *held = start..tag.start.shown_offset(header.end_offset).0;
        }
        for (bytes, prefix) in block::walk(bytes, header) {
            if !write_batch(bytes, &prefix, tag, &wanted, &mut out)? {
                eprintln!("millrace: {}", undecodable(&prefix));
                is_whole = false;
            }
        }
        Ok(())
    });
    out.flush()?;
    let found = found?;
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
    // A folder of salvaged/ holds only the end of a log anyway.
    tables.retain(|_, it| it.start > wanted.start && Backup::is_in(&arguments.folder));
    if let Some(((name, shard), Range { start, .. })) = tables.first_key_value() {
        return Err(Failure::Failed(format!(
            "{name}/{shard} is compacted, and this dump lacks keys that were last written before \
             offset {start}; fix: restore the backup, and read the stream"
        )));
    }
    if !is_whole || !found.losses.is_empty() || !found.unnamed.is_empty() {
        let text = "the records named above were left out; fix: look for them in another copy of \
                    the backup or on another node, if there is one";
        return Err(Failure::Failed(text.to_owned()));
    }
    check_selection(arguments, &found)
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
        let mut line = Shown::new(&record, offset, half.flags & batch::FLAG_UPDATE != 0).json();
        line.shard = Some(prefix.log.shard.0);
        // The log may belong to another stream by now.
        if let Some(label) = tag.label.as_ref().filter(|it| it.id != DEFAULT_ID) {
            (line.stream, line.shard) = (Some(label.name.as_str()), Some(label.shard));
        }
        line.write_line(out)?;
    }
    Ok(true)
}
