//! The files `BASE.dense`: it grows, reads, cuts and removes the dense parts of segments.
//!
//! `wire/src/packed/dense.rs` has the format. A log knows nothing of these files. A dense part with
//! a hard link never changes: it stops growing, and a cut empties it. These functions block.

use super::files::{open_direct, sync_directory};
use super::hard_links::{is_linked, open_unshared};
use super::packed::Pages;
use millrace_wire::journal::Patch;
use millrace_wire::limits::DENSE_STEP;
use millrace_wire::packed::{Dense, Source, Step, Table};
use millrace_wire::segment::{self, SegmentHeader};
use millrace_wire::types::BlockNo;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

/// The dense part of an open segment, which may have no block and no file yet.
///
/// Steps and cuts take turns, because a write waits for the journal. Reads and packing do not.
#[derive(Debug)]
pub(crate) struct DensePart {
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DenseSize {
    /// The padded position after the last block.
    pub(crate) end: u64,
    pub(crate) file_bytes: u64,
}

/// A segment's files at one moment.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) padded: Arc<File>,
    pub(crate) file: Option<Arc<File>>,
    pub(crate) dense: Dense,
}

impl DensePart {
    /// For a segment that has no dense part yet.
    pub(crate) fn empty(segment: &Path, padded: Arc<File>) -> DensePart {
        let (file, dense) = (None, Dense::default());
        DensePart {
            path: Dense::path_of(segment),
            state: Mutex::new(State {
                padded,
                file,
                dense,
            }),
        }
    }

    /// The dense part of a padded segment, if it has one.
    pub(crate) fn open(segment: &Path, padded: Arc<File>) -> io::Result<Option<DensePart>> {
        let part = DensePart::empty(segment, padded);
        let Some(file) = unless_missing(open_direct(&part.path, false, false))? else {
            return Ok(None);
        };
        // A killed process may have left a step or a cut that is not durable.
        file.sync_all()?;
        part.lock().dense = Dense::open(&Pages::of(&file))?;
        part.lock().file = Some(Arc::new(file));
        Ok(Some(part))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic aborts the process")
    }

    /// A later cut makes its reads fail their checks.
    pub(crate) fn state(&self) -> State {
        self.lock().clone()
    }

    pub(crate) fn size(&self) -> DenseSize {
        let dense = &self.lock().dense;
        DenseSize {
            end: dense.end(),
            file_bytes: dense.file_bytes(),
        }
    }

    /// Reads the segment, and returns fewer bytes at its end.
    pub(crate) fn read(&self, position: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let state = self.lock();
        let padded = Pages::of(&state.padded);
        let len = (padded.size()?.saturating_sub(position) as usize).min(bytes.len());
        let file = Pages::of(state.file.as_ref().unwrap_or(&state.padded));
        let segment = state.dense.over(&file, &padded);
        segment.read(position, &mut bytes[..len]).map(|()| len)
    }

    /// Begins the step that takes a patch in, if there is one.
    pub(crate) fn begin_step(&self, patch: &Patch) -> io::Result<Option<Step>> {
        let state = self.state();
        if state.file.as_deref().is_some_and(is_linked) {
            return Ok(None);
        }
        let padded = Pages::of(&state.padded);
        let Some(mut step) = state.dense.plan(&padded, patch, DENSE_STEP)? else {
            return Ok(None);
        };
        let file = match state.file {
            Some(file) => file,
            None => Arc::new(open_direct(&self.path, true, false)?),
        };
        self.lock().file = Some(file.clone());
        if file.metadata()?.len() > state.dense.file_bytes() {
            self.undo_step()?;
        }
        step.begin(&mut Pages::of(&file))?;
        Ok(Some(step))
    }

    /// Makes a step durable. Reads then find its blocks here.
    pub(crate) fn finish_step(&self, step: Step) -> io::Result<()> {
        let State { file, dense, .. } = self.state();
        let after = step.finish(&mut Pages::of(&file.expect("the step has made it")))?;
        if dense.is_empty() {
            sync_directory(directory_of(&self.path))?;
        }
        self.lock().dense = after;
        Ok(())
    }

    /// Drops what an unfinished step has written. A start would count its blocks, and a truncation
    /// would miss them.
    pub(crate) fn undo_step(&self) -> io::Result<()> {
        let State { file, dense, .. } = self.state();
        match file.filter(|it| !is_linked(it)) {
            Some(file) if file.metadata()?.len() > dense.file_bytes() => {
                file.set_len(dense.file_bytes())?;
                file.sync_all()
            }
            _ => Ok(()),
        }
    }

    /// Lets the segment take a write at `position`. `padded` is its file, without a hard link.
    pub(crate) fn cut(&self, position: u64, padded: Arc<File>) -> io::Result<()> {
        let mut state = self.lock();
        state.padded = padded.clone();
        let Some(file) = state.file.clone().filter(|_| position < state.dense.end()) else {
            return Ok(());
        };
        let position = if is_linked(&file) { 0 } else { position };
        let rest = (state.dense).cut(&Pages::of(&file), position, &mut Pages::of(&padded))?;
        let synced = if rest.is_empty() {
            let directory = File::open(directory_of(&self.path))?;
            unless_missing(fs::remove_file(&self.path))?;
            state.file = None;
            directory.sync_all()
        } else {
            file.set_len(rest.file_bytes())?;
            file.sync_all()
        };
        state.dense = rest;
        // Without its errno, no error can pass for a lack of space, after which the write repeats.
        synced.map_err(io::Error::other)
    }

    /// Makes a whole dense part a packed segment with a second name. None if it has changed
    /// `since`, or somebody has linked it.
    pub(crate) fn seal(
        &self,
        since: &State,
        header: &SegmentHeader,
        name: &Path,
    ) -> io::Result<Option<Table>> {
        let state = self.lock();
        let is_free = |file: &&File| state.dense == since.dense && !is_linked(file);
        let Some(file) = state.file.as_deref().filter(is_free) else {
            return Ok(None);
        };
        let table = state.dense.seal(&mut Pages::of(file), header)?;
        fs::hard_link(&self.path, name)?;
        file.sync_all().map(|()| Some(table))
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().expect("a file lies in a directory")
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Durably removes the dense part of a segment that is packed, gone, or about to begin.
pub(crate) fn remove(segment: &Path) -> io::Result<()> {
    match unless_missing(fs::remove_file(Dense::path_of(segment)))? {
        Some(()) => sync_directory(directory_of(segment)).map_err(io::Error::other),
        None => Ok(()),
    }
}

/// The dense part of a padded segment of a stopped node, for reading only.
pub fn find(segment: &Path) -> io::Result<Option<(File, Dense)>> {
    let Some(file) = unless_missing(File::open(Dense::path_of(segment)))? else {
        return Ok(None);
    };
    let dense = Dense::open(&Pages::of(&file))?;
    Ok(Some((file, dense)))
}

/// Moves the blocks of all dense parts of a stopped log into its segment files.
pub fn empty_all(directory: &Path) -> io::Result<()> {
    for base in bases(directory)? {
        let path = directory.join(segment::file_name(base));
        let Some(own) = unless_missing(File::open(&path))? else {
            continue;
        };
        if Table::open(&Pages::of(&own))?.is_none()
            && let Some((file, dense)) = find(&path)?
        {
            dense.cut(&Pages::of(&file), 0, &mut Pages::of(&open_unshared(&path)?))?;
        }
        remove(&path)?;
    }
    Ok(())
}

/// The first blocks of the segments that have a dense part in this directory.
pub(super) fn bases(directory: &Path) -> io::Result<Vec<BlockNo>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        found.extend(entry?.file_name().to_str().and_then(Dense::base_of));
    }
    Ok(found)
}
