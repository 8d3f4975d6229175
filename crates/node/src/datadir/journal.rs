//! The files `NUMBER.journal` in the data directory: it makes them, writes them back and replays
//! them. `engine/src/journal.rs` says what they are for. These functions block.
//!
//! A journal serves one core of one process. A start replays each log that names one, saves the
//! outcome in that log's checkpoint, and deletes the journal once no checkpoint names it. A crash
//! at any step only repeats the replay. A log that cannot be replayed stays closed. So does a
//! log without other replicas whose journal is *gone*: missing or ruined, which no crash explains.

use super::checkpoint_file::{read_checkpoint, write_checkpoint};
use super::files::{self, AlignedBytes, open_direct, parse_log_directory, sync_directory};
use super::hard_links::open_unshared;
use super::spares::Spares;
use super::unreadable::read_at;
use crate::atomic_file;
use millrace_wire::checkpoint::{Checkpoint, Journalled};
use millrace_wire::journal::{Contents, Mark, Patch, SegmentId};
use millrace_wire::limits::{DISK_ALIGNMENT, JOURNAL_SLICE, SPACE_RESERVE};
use millrace_wire::segment::file_name;
use millrace_wire::types::{BlockNo, LogId};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The patches of one log, by the first block of their segment.
pub(crate) type LogPatches = BTreeMap<BlockNo, Patch>;

pub(crate) fn path_of(data: &Path, number: u8) -> PathBuf {
    data.join(format!("{number}.journal"))
}

/// The numbers of the journals that are there.
pub(crate) fn numbers(data: &Path) -> io::Result<BTreeSet<u8>> {
    let number = |name: &str| name.strip_suffix(".journal")?.parse().ok();
    Ok(listed(data, number)?.into_iter().collect())
}

fn listed<T>(data: &Path, parse: impl Fn(&str) -> Option<T>) -> io::Result<Vec<T>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(data)? {
        found.extend(entry?.file_name().to_str().and_then(&parse));
    }
    Ok(found)
}

/// Durably puts a new journal at `path`, unless the logs may soon need its space.
pub(crate) fn create(path: &Path, mark: Mark, dsync: bool, spares: &Spares) -> io::Result<File> {
    let (len, scratch) = (mark.file_bytes(), spares.scratch(true)?);
    let directory = scratch.parent().expect("a file lies in a directory");
    if files::available(directory)? < 4 * len as u64 + spares.segment_bytes() + SPACE_RESERVE {
        return Err(Errno::NOSPC.into());
    }
    atomic_file::replace(path, &scratch, |_| {
        let file = open_direct(&scratch, false, false)?;
        files::allocate(&file, len as u64)?;
        let mut slice = AlignedBytes::zeroed(JOURNAL_SLICE);
        for start in (0..len).step_by(JOURNAL_SLICE) {
            let bytes = &mut slice.bytes_mut()[..JOURNAL_SLICE.min(len - start)];
            let positions = (start as u64..).step_by(DISK_ALIGNMENT);
            for (position, page) in positions.zip(bytes.chunks_mut(DISK_ALIGNMENT)) {
                mark.write_new(position, page);
            }
            file.write_all_at(bytes, start as u64)?;
        }
        Ok(())
    })?;
    open_direct(path, false, dsync)
}

/// Writes a patch into its file. `each` carries out one write of so many bytes, and may pace it.
pub(crate) fn write_patch(
    patch: &Patch,
    file: &File,
    slice: &mut AlignedBytes,
    mut each: impl FnMut(usize, &dyn Fn() -> io::Result<()>) -> io::Result<()>,
) -> io::Result<()> {
    for stretch in patch.stretches(slice.bytes().len()) {
        let bytes = &mut slice.bytes_mut()[..(stretch.end - stretch.start) as usize];
        patch.apply(stretch.start, bytes);
        each(bytes.len(), &|| file.write_all_at(bytes, stretch.start))?;
    }
    Ok(())
}

/// What a journal holds. None if it is gone.
fn read(data: &Path, number: u8) -> io::Result<Option<Contents>> {
    let file = match File::open(path_of(data, number)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    read_at(&file, &mut bytes, 0)?;
    Ok(Contents::of(&bytes))
}

/// For a log with other replicas, a journal that is gone only counts as a hole.
fn check_not_needed(number: u8, known: &Checkpoint) -> io::Result<()> {
    match known.members.len() {
        1 => Err(io::Error::other(format!(
            "{number}.journal is missing or ruined, and no other node has the newest records in \
             it; put it back, or give them up with `millrace salvage --log {} --yes`",
            known.log
        ))),
        _ => Ok(()),
    }
}

/// Lets a log go on without its journal, if that is gone. Returns whether it was.
pub fn give_up(data: &Path, log: LogId) -> io::Result<bool> {
    let Some((number, known)) = named_by(&data.join(log.to_string())) else {
        return Ok(false);
    };
    let is_gone = read(data, number)?.is_none();
    if is_gone {
        replay_log(data, log, known, &Contents::default())?;
    }
    Ok(is_gone)
}

/// The journal that the log in this directory names, and its checkpoint.
fn named_by(directory: &Path) -> Option<(u8, Checkpoint)> {
    let known = read_checkpoint(directory).ok()??;
    match known.journal? {
        Journalled::In(number) => Some((number, known)),
        Journalled::Lost => None,
    }
}

fn patches_of(contents: &Contents, log: LogId) -> impl Iterator<Item = (BlockNo, &Patch)> {
    let [first, last] = [0, u64::MAX].map(|it| SegmentId {
        log,
        base: BlockNo(it),
    });
    let own = contents.patches.range(first..=last);
    own.map(|(segment, patch)| (segment.base, patch))
}

/// What a replay would write into the log in this directory, and the journal that has it.
pub(crate) fn unreplayed(directory: &Path) -> io::Result<Option<(u8, LogPatches)>> {
    let Some((number, known)) = named_by(directory) else {
        return Ok(None);
    };
    let contents = match read(&directory.join(".."), number)? {
        Some(contents) => contents,
        None => check_not_needed(number, &known).map(|()| Contents::default())?,
    };
    let patches = patches_of(&contents, known.log).map(|(base, patch)| (base, patch.clone()));
    Ok(Some((number, patches.collect())))
}

/// The logs that name each journal, and those whose checkpoint is damaged or cannot be read.
#[derive(Default)]
struct Users {
    named: BTreeMap<u8, Vec<(LogId, Checkpoint)>>,
    damaged: Vec<LogId>,
    has_unreadable: bool,
}

impl Users {
    fn of(data: &Path) -> io::Result<Users> {
        let mut users = Users::default();
        for log in listed(data, parse_log_directory)? {
            match read_checkpoint(&data.join(log.to_string())) {
                Ok(Some(known)) => {
                    if let Some(Journalled::In(number)) = known.journal {
                        users.named.entry(number).or_default().push((log, known));
                    }
                }
                Ok(None) => users.damaged.push(log),
                Err(error) if error.kind() == ErrorKind::NotFound => users.damaged.push(log),
                Err(_) => users.has_unreadable = true,
            }
        }
        Ok(users)
    }
}

/// Replays all journals, under the directory's lock. Returns the numbers that remain in use.
pub fn replay(data: &Path) -> io::Result<BTreeSet<u8>> {
    let mut users = Users::of(data)?;
    for number in numbers(data)? {
        users.named.entry(number).or_default();
    }
    if users.named.is_empty() {
        return Ok(BTreeSet::new());
    }
    for (number, logs) in users.named {
        let path = path_of(data, number);
        let (path, fix) = (path.display(), "correct the cause, and start again");
        let (is_gone, contents) = match read(data, number) {
            Ok(found) => (found.is_none(), found.unwrap_or_default()),
            Err(error) => {
                tracing::error!(%path, %error, "the journal is not replayed; fix: {fix}");
                continue;
            }
        };
        if !contents.is_whole && !logs.is_empty() {
            tracing::warn!(%path, logs = logs.len(), "the journal is torn, damaged or missing, so \
                its logs may lack their last blocks; only other replicas can supply them");
        } else {
            tracing::info!(%path, logs = logs.len(), "replaying the journal");
        }
        for (log, known) in logs {
            let allowed = if is_gone {
                check_not_needed(number, &known)
            } else {
                Ok(())
            };
            if let Err(error) = allowed.and_then(|()| replay_log(data, log, known, &contents)) {
                tracing::error!(%path, %log, %error, "the journal is not replayed; fix: {fix}");
            }
        }
        // Such a log has lost its history, but `millrace recover` may need its records.
        for log in &users.damaged {
            let _ = write_patches(data, *log, &contents);
        }
    }
    remove_unused(data)
}

fn replay_log(data: &Path, log: LogId, known: Checkpoint, contents: &Contents) -> io::Result<()> {
    let is_whole = write_patches(data, log, contents)? && contents.is_whole;
    let replayed = Checkpoint {
        sequence: known.sequence + 1,
        journal: (!is_whole).then_some(Journalled::Lost),
        ..known
    };
    write_checkpoint(&data.join(log.to_string()), &replayed)
}

/// Returns whether all their segments were there.
fn write_patches(data: &Path, log: LogId, contents: &Contents) -> io::Result<bool> {
    let (mut slice, mut are_there) = (AlignedBytes::zeroed(JOURNAL_SLICE), true);
    for (base, patch) in patches_of(contents, log) {
        let path = data.join(log.to_string()).join(file_name(base));
        match open_unshared(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => are_there = false,
            opened => {
                let file = opened?;
                write_patch(patch, &file, &mut slice, |_, write| write())?;
                file.sync_data()?;
            }
        }
    }
    Ok(are_there)
}

/// Deletes the journals that no checkpoint names. Returns the numbers that remain in use.
pub(crate) fn remove_unused(data: &Path) -> io::Result<BTreeSet<u8>> {
    let (users, there) = (Users::of(data)?, numbers(data)?);
    let mut in_use = BTreeSet::from_iter(users.named.into_keys());
    for number in there {
        if users.has_unreadable {
            in_use.insert(number);
        } else if !in_use.contains(&number) {
            fs::remove_file(path_of(data, number))?;
            sync_directory(data)?;
        }
    }
    Ok(in_use)
}
