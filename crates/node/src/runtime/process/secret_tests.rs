//! Files that may hold a secret, and files that may not.

use super::*;
use rustix::fs::{CWD, Mode, mkfifoat};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

const SECRET: &[u8] = b"a word that nobody may read anywhere";

fn file(directory: &Path, name: &str, bytes: &[u8], mode: u32) -> PathBuf {
    let path = directory.join(name);
    fs::write(&path, bytes).expect("written");
    fs::set_permissions(&path, Permissions::from_mode(mode)).expect("ours");
    path
}

/// Checks that a file is refused with this text, and that the error hides the file's contents.
fn refusal(path: &Path, words: &[&str]) {
    let error = read_one(path, node_user(Path::new("/"))).expect_err("it may not hold a secret");
    let text = error.to_string();
    assert!(text.starts_with("cluster.secret_file = "), "{text}");
    assert!(text.contains(path.to_str().expect("a name")), "{text}");
    for word in words.iter().chain(&["; fix: "]) {
        assert!(text.contains(word), "{text}");
    }
    assert!(!text.contains("nobody may read anywhere"), "{text}");
}

/// Each invalid secret file is refused with the specific reason.
#[test]
fn a_file_that_others_may_read_is_refused() {
    let place = tempfile::tempdir().expect("a directory");
    let place = place.path();
    // The group is the one of this process.
    for mode in [0o400, 0o600, 0o440, 0o640] {
        let path = file(place, "sound", SECRET, mode);
        assert!(
            read_one(&path, node_user(Path::new("/"))).is_ok(),
            "{mode:o}"
        );
        fs::remove_file(path).expect("ours");
    }
    for mode in [0o604, 0o644, 0o660, 0o620, 0o610] {
        let path = file(place, "open", SECRET, mode);
        refusal(&path, &[&format!("mode {mode:04o}"), "chmod 600"]);
    }
    let short = file(place, "short", &SECRET[..31], 0o600);
    refusal(&short, &["31 bytes", "32 to 4096 bytes", "/dev/urandom"]);
    refusal(&file(place, "empty", b"", 0o600), &["0 bytes"]);
    let long = file(place, "long", &[7; SECRET_BYTES_MAX + 1], 0o600);
    refusal(&long, &["more", "32 to 4096 bytes"]);
    refusal(&place.join("gone"), &["No such file", "mode 0600"]);
    refusal(place, &["must be a file"]);
    let pipe = place.join("pipe");
    mkfifoat(CWD, &pipe, Mode::RUSR).expect("a FIFO");
    refusal(&pipe, &["must be a file"]);
}

#[test]
fn a_file_of_another_user_is_refused() {
    let owner = |user, group| Owner { user, group };
    let check = |mode, file| check_access(Path::new("secret"), mode, file, owner(1000, 100));
    for file in [owner(1000, 100), owner(1000, 0), owner(0, 100), owner(0, 0)] {
        check(0o440, file).expect("the node and root may have access");
    }
    check(0o600, owner(1000, 65_534)).expect("the other group has no access");
    for (mode, file, words) in [
        (
            0o600,
            owner(65_534, 100),
            ["owner 65534", "chown 1000 secret"],
        ),
        (
            0o440,
            owner(1000, 65_534),
            ["mode 0440", "group of root or of the node"],
        ),
    ] {
        let text = check(mode, file)
            .expect_err("others have access")
            .to_string();
        assert!(words.iter().all(|word| text.contains(word)), "{text}");
    }
}
