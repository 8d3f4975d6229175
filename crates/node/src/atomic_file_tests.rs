//! Replaces real files: with links, with leftovers of a crash, and with errors at each step.

use super::*;
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, symlink};

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.collect()
}

#[test]
fn a_file_is_created_and_replaced_without_leftovers() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.toml");
    for contents in ["a long first version", "short", ""] {
        write(&path, contents.as_bytes()).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), contents);
        assert_eq!(names(directory.path()), ["node.toml"]);
    }
}

#[test]
fn the_old_contents_stay_until_the_new_file_is_complete() {
    let directory = tempfile::tempdir().unwrap();
    let [path, temporary] = ["file", "next"].map(|name| directory.path().join(name));
    fs::write(&path, "old").unwrap();
    let fill = |file: &mut File| {
        file.write_all(b"new")?;
        assert_eq!(fs::read_to_string(&path)?, "old");
        file.set_permissions(Permissions::from_mode(0o640))
    };
    replace(&path, &temporary, fill).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    let mode = fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o640);
}

#[test]
fn links_to_the_file_or_to_a_leftover_keep_their_contents() {
    let directory = tempfile::tempdir().unwrap();
    let [path, leftover, backup] =
        ["node.toml", "node.toml.new", "backup"].map(|name| directory.path().join(name));
    fs::write(&backup, "old").unwrap();
    fs::hard_link(&backup, &path).unwrap();
    fs::hard_link(&backup, &leftover).unwrap();
    write(&path, b"second").unwrap();
    symlink(&backup, &leftover).unwrap();
    write(&path, b"third").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "third");
    assert_eq!(fs::read_to_string(&backup).unwrap(), "old");
}

#[test]
fn a_failed_write_keeps_the_old_file_and_removes_the_temporary_file() {
    let directory = tempfile::tempdir().unwrap();
    let [path, temporary] = ["file", "next"].map(|name| directory.path().join(name));
    fs::write(&path, "old").unwrap();
    let fill = |file: &mut File| {
        file.write_all(b"half")?;
        Err(io::ErrorKind::StorageFull.into())
    };
    let error = replace(&path, &temporary, fill).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(fs::read_to_string(&path).unwrap(), "old");
    assert_eq!(names(directory.path()), ["file"]);
}

#[test]
fn a_failed_rename_removes_the_temporary_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("folder");
    fs::create_dir(&path).unwrap();
    let error = write(&path, b"new").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
    assert_eq!(names(directory.path()), ["folder"]);
}

#[test]
fn a_bare_file_name_is_in_the_current_directory() {
    assert_eq!(directory_of(Path::new("access.toml")), ".");
    assert_eq!(directory_of(Path::new("etc/access.toml")), "etc");
}
