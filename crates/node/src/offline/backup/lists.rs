//! The small text files of a backup. Each has a spare, so that one damaged file costs nothing.
//!
//! `NAME` and `NAME.spare` have the same text under a checksum (`wire/src/sealed.rs`). Early
//! releases write only `NAME`, and without a checksum, so that file counts unless it is damaged.

use crate::atomic_file;
use millrace_wire::sealed::{self, Contents};
use std::path::{Path, PathBuf};
use std::{fs, io};

pub(super) struct List {
    name: &'static str,
    /// How the file begins without a checksum. None if a release would misread a checksum:
    /// only the spare then has one, and the spare counts first.
    old_start: Option<&'static str>,
}

/// See `manifest.rs`.
pub(super) const MANIFEST: List = List {
    name: "backup.toml",
    old_start: Some("format = "),
};
/// See `noted.rs`.
pub(super) const SETTINGS: List = List {
    name: "settings.toml",
    old_start: Some("secure_clients = "),
};
/// See `removals.rs`.
pub(super) const REMOVALS: List = List {
    name: "removed.toml",
    old_start: Some("[["),
};
/// The addresses of the nodes, one a line. Release 0.4 would refuse them in the manifest.
pub(super) const NODES: List = List {
    name: "nodes",
    old_start: None,
};

pub(super) const ALL: [List; 4] = [MANIFEST, SETTINGS, REMOVALS, NODES];

impl List {
    pub(super) fn path(&self, directory: &Path) -> PathBuf {
        directory.join(self.name)
    }

    fn spare(&self, directory: &Path) -> PathBuf {
        self.path(directory).with_added_extension("spare")
    }

    pub(super) fn exists(&self, directory: &Path) -> bool {
        self.path(directory).is_file() || self.spare(directory).is_file()
    }

    pub(super) fn write(&self, directory: &Path, text: &str) -> io::Result<()> {
        let sealed = sealed::write(text);
        let own = self.old_start.map_or(text, |_| &sealed);
        atomic_file::write(&self.path(directory), own.as_bytes())?;
        atomic_file::write(&self.spare(directory), sealed.as_bytes())
    }

    /// The text, or else the error of the file `NAME`.
    pub(super) fn read(&self, directory: &Path) -> io::Result<String> {
        match (self.read_own(directory), self.read_spare(directory)) {
            (Err(_), Ok(spare)) => Ok(spare),
            (_, Ok(spare)) if self.old_start.is_none() => Ok(spare),
            (own, _) => own,
        }
    }

    /// The file of the two that cannot be read. A missing spare is normal after an early release.
    pub(super) fn damaged(&self, directory: &Path) -> Option<PathBuf> {
        if self.exists(directory) && self.read_own(directory).is_err() {
            return Some(self.path(directory));
        }
        let spare = self.spare(directory);
        (spare.exists() && self.read_spare(directory).is_err()).then_some(spare)
    }

    fn read_own(&self, directory: &Path) -> io::Result<String> {
        match sealed::read(
            &fs::read(self.path(directory))?,
            self.old_start.unwrap_or(""),
        ) {
            Contents::Checked(text) | Contents::Unchecked(text) => Ok(text.to_owned()),
            Contents::Damaged => Err(io::Error::other("it is damaged")),
        }
    }

    fn read_spare(&self, directory: &Path) -> io::Result<String> {
        let file = fs::read_to_string(self.spare(directory))?;
        let text = file.split_once('\n').map(|(_, text)| text.to_owned());
        text.filter(|it| sealed::write(it) == file)
            .ok_or(io::ErrorKind::InvalidData.into())
    }
}
