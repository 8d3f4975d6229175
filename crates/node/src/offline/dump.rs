//! Chooses the blocks that `millrace dump` prints, from a backup or from one folder of a log.
//!
//! A backup gives all that it has of a stream: also the records before a gap, and those in
//! `deleted/`. Damage never stops a dump. `intact.rs` finds the blocks, and what is lost.

use super::backup::{Backup, parse_part};
use super::intact::{ALL_OFFSETS, Remains, overlap};
use super::owner::{Loss, Owner};
use crate::datadir::files::parse_log_directory;
use crate::datadir::kept;
use millrace_wire::block::BlockHeader;
use millrace_wire::streams::{LogKind, Tag};
use millrace_wire::types::{BlockNo, LogId};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

/// Which records of a backup are wanted. The default is all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Only the streams of this name.
    pub stream: Option<String>,
    /// Only this shard of a stream.
    pub shard: Option<u16>,
    /// Only the records that a run after this Unix time was the first to find removed.
    pub removed_after_s: Option<u64>,
}

/// What a dump has found, besides blocks.
#[derive(Debug, Default)]
pub struct Findings {
    /// The wanted records that are damaged or missing.
    pub losses: Vec<Loss>,
    /// Logs with records that may be wanted, but have lost the name of their stream.
    pub unnamed: BTreeSet<LogId>,
    /// The name of every stream in the backup, with the ids under which it gave records.
    pub streams: BTreeMap<String, BTreeSet<u64>>,
}

impl Selection {
    /// Whether an owner's records are wanted. None if only its lost name could tell.
    fn takes(&self, owner: &Owner) -> Option<bool> {
        if self.stream.is_none() && self.shard.is_none() {
            return Some(true);
        }
        let (stream, shard) = owner.shard()?;
        let is_stream = self.stream.as_ref().is_none_or(|it| it == stream);
        Some(is_stream && self.shard.is_none_or(|it| it == shard))
    }
}

/// A backup skips a log whose end is damaged, and so does not see what that has lost.
fn check_removals_known(backup: &Backup, selection: &Selection) -> io::Result<()> {
    for log in backup.logs()? {
        let owner = backup.last_owner(log)?;
        if selection.takes(&owner) == Some(true) && backup.scan(log, false)?.is_err() {
            return Err(io::Error::other(format!(
                "{owner} is damaged, so its removals are unknown; fix: dump each shard with \
                 --shard, this one without --removed-within"
            )));
        }
    }
    Ok(())
}

/// Visits the selected blocks of a backup, log by log, each with its tag.
pub fn read_backup(
    backup: &Backup,
    selection: &Selection,
    mut visit: impl FnMut(&BlockHeader, &[u8], &Tag) -> io::Result<()>,
) -> io::Result<Findings> {
    let (mut found, removals) = (Findings::default(), backup.removals());
    if selection.removed_after_s.is_some() {
        check_removals_known(backup, selection)?;
    }
    for log in backup.logs()? {
        if backup.kind(log) == LogKind::Catalog {
            continue;
        }
        let remains = backup.remains(log, &backup.parts(log)?)?;
        let after_s = selection.removed_after_s;
        let wanted = after_s.map_or(ALL_OFFSETS, |it| removals.offsets_after(log, it));
        for (owner, offsets) in remains.owners() {
            let (takes, mut has_records) = (selection.takes(&owner), false);
            let wanted = overlap(&offsets, &wanted);
            if takes != Some(false) && !wanted.is_empty() {
                found
                    .losses
                    .extend(remains.read(owner, &wanted, |header, bytes| {
                        has_records |= header.record_count > 0;
                        takes.map_or(Ok(()), |_| visit(header, bytes, &owner.tag))
                    })?);
            }
            if let Some((stream, _)) = owner.shard() {
                let ids = found.streams.entry(stream.to_owned()).or_default();
                ids.extend(has_records.then(|| owner.tag.id()));
            } else if has_records && takes.is_none() {
                found.unnamed.insert(log);
            }
        }
    }
    Ok(found)
}

/// Visits the intact blocks in one folder of `salvaged/` or of a backup, each with its tag. Returns
/// what is lost. Fails with `InvalidInput` if the folder's name is not that of a log.
pub fn read_folder(
    folder: &Path,
    mut visit: impl FnMut(&BlockHeader, &[u8], &Tag) -> io::Result<()>,
) -> io::Result<Vec<Loss>> {
    let folder = folder.canonicalize()?;
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let (log, offsets) = kept::parse_name(&folder)
        .or_else(|| parse_part(&name).map(|(log, offsets)| (log, Some(offsets))))
        .or_else(|| Some((parse_log_directory(&name)?, None)))
        .ok_or(io::ErrorKind::InvalidInput)?;
    let mut remains = Remains::new(log, None);
    remains.add(&folder)?;
    // A node keeps whole segments, so the first one may begin with records that are still in use.
    let wanted = offsets.as_ref().map_or(0, |it| it.start)..ALL_OFFSETS.end;
    match offsets {
        Some(offsets) => remains.expect(offsets),
        None => remains.expect_blocks(&folder, BlockNo(0)),
    }
    let mut losses = Vec::new();
    for (owner, offsets) in remains.owners() {
        let visit = |header: &BlockHeader, bytes: &[u8]| visit(header, bytes, &owner.tag);
        losses.extend(remains.read(owner, &overlap(&offsets, &wanted), visit)?);
    }
    Ok(losses)
}
