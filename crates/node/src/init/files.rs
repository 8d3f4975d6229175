//! Writes the files of `millrace init`: never over another file, and all of them or none.

use crate::datadir::files::{create_directory, rename_new, sync_directory};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;

/// What founding writes into the data directory.
const IDENTITY: [&str; 3] = ["lock", "members.toml", "node.toml"];

/// The user who runs the node, if that is not the one who runs `init`.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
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
    owner: Option<Owner>,
    written: Vec<PathBuf>,
    /// Those of them that go to the node's user in the end.
    of_node: Vec<PathBuf>,
    /// The folders that did not exist, each after its parent.
    folders: Vec<PathBuf>,
    /// A file's old name and its new one.
    set_aside: Option<(PathBuf, PathBuf)>,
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
            owner,
            written: Vec::new(),
            of_node: Vec::new(),
            folders: Vec::new(),
            set_aside: None,
        };
        for path in [folder, data] {
            let missing = Vec::from_iter(path.ancestors().take_while(|it| !it.exists()));
            files
                .folders
                .extend(missing.into_iter().rev().map(Path::to_owned));
            create_directory(path).map_err(at(path))?;
        }
        let mut entries = fs::read_dir(data).map_err(at(data))?.flatten();
        match entries.find(|it| it.file_name() != "lost+found") {
            Some(entry) => Err(at(&entry.path())(ErrorKind::AlreadyExists.into())),
            None => Ok(files),
        }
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

    /// Counts the identity of the data directory as written here.
    pub fn expect_identity(&mut self) {
        self.written
            .extend(IDENTITY.map(|name| self.data.join(name)));
    }

    /// Gives the data directory and the secrets to the node's user, and makes everything durable.
    pub fn keep(mut self) -> io::Result<()> {
        if let Some(Owner { user, group }) = self.owner {
            fs::set_permissions(&self.data, Permissions::from_mode(0o700))
                .map_err(at(&self.data))?;
            let inside = IDENTITY
                .iter()
                .chain(&["."])
                .map(|name| self.data.join(name));
            for path in inside.filter(|it| it.exists()).chain(self.of_node.clone()) {
                lchown(&path, Some(user), Some(group)).map_err(at(&path))?;
            }
        }
        sync_directory(&self.folder).map_err(at(&self.folder))?;
        (self.written, self.folders, self.set_aside) = Default::default();
        Ok(())
    }
}

impl Drop for Files {
    /// Ignores errors, because the one that ended `init` matters more.
    fn drop(&mut self) {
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
