//! Writes the files of `millrace init`: never over another file, and all of them or none.

use crate::datadir::files::{rename_new, sync_directory};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The user who runs the node, if that is not the one who runs `init`.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    /// Gives this user a file, or a folder with all that it holds.
    pub fn take(self, path: &Path) -> io::Result<()> {
        if fs::symlink_metadata(path)?.is_dir() {
            contents(path)?.try_for_each(|it| self.take(&it))?;
        }
        lchown(path, Some(self.user), Some(self.group))
    }

    /// The owner of an existing data directory, if root acts for that user.
    pub fn of_data(data: &Path) -> Option<Owner> {
        let found = fs::metadata(data).ok()?;
        rustix::process::geteuid().is_root().then(|| Owner {
            user: found.uid(),
            group: found.gid(),
        })
    }

    /// Looks a user up, wherever this machine keeps its users.
    pub fn named(name: &str) -> Option<Owner> {
        let number = |flag| {
            let output = Command::new("id").args([flag, "--", name]).output().ok()?;
            String::from_utf8(output.stdout).ok()?.trim().parse().ok()
        };
        Some(Owner {
            user: number("-u")?,
            group: number("-g")?,
        })
    }
}

/// Who may read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readers {
    /// Every user.
    All,
    /// The user of the node.
    Node,
    /// Only the user who runs `init`.
    Operator,
}

/// What was written so far. Dropping it without [`Files::keep`] takes everything back.
#[derive(Debug)]
pub struct Files {
    folder: PathBuf,
    data: PathBuf,
    /// The data directory was empty, so all that it holds was written here.
    owns_data: bool,
    owner: Option<Owner>,
    written: Vec<PathBuf>,
    /// Those of them that go to the node's user in the end.
    of_node: Vec<PathBuf>,
    /// The folders that did not exist, each after its parent.
    folders: Vec<PathBuf>,
    /// A file's old name and its new one.
    set_aside: Option<(PathBuf, PathBuf)>,
}

/// What a folder holds, but for the folder that a file system has at its root.
fn contents(folder: &Path) -> io::Result<impl Iterator<Item = PathBuf>> {
    Ok(fs::read_dir(folder)?
        .flatten()
        .map(|it| it.path())
        .filter(|it| !it.ends_with("lost+found")))
}

/// Lets the node's user through a new folder, whatever the umask. The folder stays the operator's,
/// so the node cannot replace its files. Each secret in it has its own mode.
fn open_to_all(folder: &Path) -> io::Result<()> {
    let mode = fs::metadata(folder)?.mode();
    fs::set_permissions(folder, Permissions::from_mode(mode | 0o755))
}

fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        let path = path.display();
        io::Error::other(match error.kind() {
            ErrorKind::AlreadyExists => format!(
                "{path} is in the way, and `init` never overwrites; fix: use another folder, or \
                 move it away if no node needs it"
            ),
            _ => format!("{path}: {error}; fix: use a folder that this user may write, or sudo"),
        })
    }
}

impl Files {
    /// Prepares the `folder` of the configuration, and an empty `data` directory.
    pub fn begin(folder: &Path, data: &Path, owner: Option<Owner>) -> io::Result<Files> {
        let mut files = Files {
            folder: folder.to_owned(),
            data: data.to_owned(),
            owns_data: false,
            owner,
            written: Vec::new(),
            of_node: Vec::new(),
            folders: Vec::new(),
            set_aside: None,
        };
        files.make_folder(folder)?;
        files.make_folder(data)?;
        if let Some(entry) = contents(data).map_err(at(data))?.next() {
            return Err(at(&entry)(ErrorKind::AlreadyExists.into()));
        }
        Ok(files)
    }

    fn make_folder(&mut self, path: &Path) -> io::Result<()> {
        let missing = Vec::from_iter(path.ancestors().take_while(|it| !it.exists()));
        for folder in missing.into_iter().rev() {
            fs::create_dir(folder).map_err(at(path))?;
            self.folders.push(folder.to_owned());
            if self.owner.is_some() {
                open_to_all(folder).map_err(at(folder))?;
            }
            sync_directory(folder.parent().unwrap_or(folder)).map_err(at(path))?;
        }
        Ok(())
    }

    /// Where a file of this name goes.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Renames a file, so that its name is free.
    pub fn set_aside(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        rename_new(from, to).map_err(at(to))?;
        self.set_aside = Some((from.to_owned(), to.to_owned()));
        Ok(())
    }

    /// Creates a file in the folder, and returns its path.
    pub fn write(
        &mut self,
        name: impl AsRef<Path>,
        text: &str,
        readers: Readers,
    ) -> io::Result<PathBuf> {
        let path = self.folder.join(name);
        self.make_folder(path.parent().unwrap_or(&path))?;
        let mut write = || {
            let mut file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&path)?;
            self.written.push(path.clone());
            match (readers, self.owner) {
                (Readers::All, _) => file.set_permissions(Permissions::from_mode(0o644))?,
                (Readers::Node, Some(_)) => self.of_node.push(path.clone()),
                (Readers::Node | Readers::Operator, _) => {}
            }
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().map_err(at(&path))?;
        Ok(path)
    }

    /// Creates a file of the node's user. The operator may have copied it here already.
    pub fn write_or_adopt(&mut self, name: &str, text: &str) -> io::Result<()> {
        let path = self.path(name);
        if !fs::read(&path).is_ok_and(|it| it.trim_ascii() == text.trim().as_bytes()) {
            return self.write(name, text, Readers::Node).map(drop);
        }
        fs::set_permissions(&path, Permissions::from_mode(0o600)).map_err(at(&path))?;
        self.of_node.push(path);
        Ok(())
    }

    /// Closes the data directory to other users, and counts what it gets as written here.
    pub fn claim_data(&mut self) -> io::Result<()> {
        // Of two commands with one data directory, only the first may go on, and take things back.
        self.write(self.data.join("lock"), "", Readers::Operator)?;
        self.owns_data = true;
        fs::set_permissions(&self.data, Permissions::from_mode(0o700)).map_err(at(&self.data))
    }

    /// Gives the data directory and the secrets to the node's user, and makes everything durable.
    pub fn keep(mut self) -> io::Result<()> {
        if let Some(owner) = self.owner {
            for path in self.of_node.iter().chain([&self.data.join(".")]) {
                owner.take(path).map_err(at(path))?;
            }
        }
        sync_directory(&self.folder).map_err(at(&self.folder))?;
        (self.written, self.folders, self.set_aside, self.owns_data) = Default::default();
        Ok(())
    }
}

impl Drop for Files {
    /// Ignores errors, because the one that ended `init` matters more.
    fn drop(&mut self) {
        if self.owns_data {
            for path in contents(&self.data).into_iter().flatten() {
                let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
            }
        }
        for path in &self.written {
            let _ = fs::remove_file(path);
        }
        for path in self.folders.iter().rev() {
            let _ = fs::remove_dir(path);
        }
        if let Some((from, to)) = &self.set_aside {
            let _ = rename_new(to, from);
        }
    }
}
