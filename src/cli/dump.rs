//! `millrace dump`: prints the records in a folder of `salvaged/`, as lines of JSON.
//!
//! `star rejoin --dump` writes the same lines.

use super::Failure;
use super::print::Shown;
use clap::Args;
use millrace::client::codec;
use millrace::offline::salvage::folder;
use millrace::wire::block::{self, BlockHeader};
use millrace::wire::streams::{DEFAULT_ID, Tag};
use millrace::wire::{batch, record};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::PathBuf;

/// Arguments of `dump`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// A folder in salvaged/ of a node's data directory. The node may run.
    folder: PathBuf,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (path, mut out) = (
        arguments.folder.display(),
        BufWriter::new(io::stdout().lock()),
    );
    let read = folder::read(&arguments.folder, |header, bytes, tag| {
        write_block(header, bytes, tag, &mut out)
    });
    out.flush()?;
    read.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => error.into(),
        ErrorKind::NotFound | ErrorKind::InvalidInput | ErrorKind::NotADirectory => {
            Failure::Input(format!(
                "{path} is no folder of salvaged/ on this machine; fix: name one that `millrace \
                 status` lists, under the name that the node gave it"
            ))
        }
        _ => Failure::Failed(format!("{path}: {error}")),
    })
}

/// Writes the records of a block as `read --format json` does, each with its shard.
pub(super) fn write_block(
    header: &BlockHeader,
    bytes: &[u8],
    tag: &Tag,
    out: &mut dyn Write,
) -> io::Result<()> {
    for (bytes, prefix) in block::walk(bytes, header).filter(|it| it.1.record_count > 0) {
        let unreadable = || {
            io::Error::other(format!(
                "the batch at offset {} of shard {} cannot be decoded; salvaged/ keeps its \
                 bytes; fix: for `star rejoin`, leave out --dump",
                prefix.base_offset, header.log.shard
            ))
        };
        let half = batch::client_half(bytes);
        let stored = &bytes[usize::from(prefix.header_len)..prefix.total_len()];
        let body = codec::decompress(&half, stored).map_err(|_| unreadable())?;
        for (offset, record) in
            (tag.start.shown_offset(prefix.base_offset).0..).zip(record::read_body(&half, &body))
        {
            let record = record.map_err(|_| unreadable())?;
            let mut line = Shown::new(&record, offset, half.flags & batch::FLAG_UPDATE != 0).json();
            line["shard"] = header.log.shard.0.into();
            // The log may belong to another stream by now.
            if let Some(label) = tag.label.filter(|it| it.id != DEFAULT_ID) {
                (line["stream"], line["shard"]) = (label.name.as_str().into(), label.shard.into());
            }
            writeln!(out, "{line}")?;
        }
    }
    Ok(())
}
