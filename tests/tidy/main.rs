//! Keeps the tree tidy, where cargo and clippy cannot.
//!
//! `rules.rs` checks source files, `manual.rs` the manual, `scripts.rs` the scripts' help, and
//! `registers.rs` the lists that name tests. Each test reports all its problems at once.

mod manual;
mod registers;
mod rules;
mod scripts;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
fn the_root_holds_what_it_should() {
    let expected = "CHANGELOG.md Cargo.lock Cargo.toml LICENSE README.md benches clients crates \
                    docs examples loadgen scripts src tests";
    let tracked = tracked();
    let tops = tracked.iter().filter_map(|path| path.split('/').next());
    let tops = BTreeSet::from_iter(tops.filter(|top| !top.starts_with('.')));
    assert_eq!(tops, expected.split(' ').collect());
}

fn rust_files() -> Vec<String> {
    let mut files = tracked();
    files.retain(|path| path.ends_with(".rs") && !path.starts_with("clients/"));
    files
}

/// The text of a file, given its path from the root.
fn read(path: &str) -> String {
    let bytes = fs::read(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    // Binary files count as empty.
    String::from_utf8(bytes).unwrap_or_default()
}

#[track_caller]
fn assert_none(problems: impl IntoIterator<Item = String>) {
    let list = Vec::from_iter(problems);
    assert!(list.is_empty(), "\n{}\n", list.join("\n"));
}

fn root() -> PathBuf {
    std::env::var_os("CARGO_MANIFEST_DIR").map_or(env!("CARGO_MANIFEST_DIR").into(), PathBuf::from)
}

/// The accepted files below a folder of the root, relative to the root, in order. Build output
/// is left out; a folder that is absent holds no file.
fn files(folder: &str, accept: fn(&Path) -> bool) -> Vec<String> {
    let root = root();
    let mut found = Vec::new();
    let mut folders = vec![root.join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_folder && entry.file_name() != "target" {
                folders.push(path);
            } else if !is_folder && accept(&path) {
                let relative = path.strip_prefix(&root).unwrap_or(&path);
                found.push(relative.to_string_lossy().into_owned());
            }
        }
    }
    found.sort();
    found
}

/// The project's files, relative to the root: the files that git tracks. Without git or without a
/// checkout, all files except those that `.gitignore` excludes at the root.
fn tracked() -> Vec<String> {
    let root = root();
    let mut git = Command::new("git");
    git.arg("-C").arg(&root).args(["ls-files", "-z"]);
    if root.join(".git").exists()
        && let Ok(output) = git.output()
        && output.status.success()
    {
        let list = String::from_utf8_lossy(&output.stdout);
        let list = list
            .split_terminator('\0')
            .filter(|path| root.join(path).exists());
        return list.map(str::to_owned).collect();
    }
    let ignored = read(".gitignore") + "\n.git";
    let mut found = Vec::new();
    for entry in fs::read_dir(&root).expect("the root is readable").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let mut patterns = ignored.lines().map(|line| line.trim_matches('/'));
        if patterns.any(|pattern| match pattern.split_once('*') {
            Some((start, end)) => name.starts_with(start) && name.ends_with(end),
            None => name == pattern,
        }) {
            continue;
        }
        if entry.path().is_dir() {
            found.extend(files(&name, |_| true));
        } else {
            found.push(name);
        }
    }
    found
}
