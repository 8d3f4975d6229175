//! Types the README's example into one shell, with the worker that the README prints.
//!
//! The shell has a network of its own, so the printed port is free. Two commands would build for
//! minutes, and use the build of the tests instead: `cargo install` and `cargo run`.

use crate::support::loadgen::build_test;
use crate::support::{die_with_us, millrace, text};
use millrace::local::SYSTEM_CONFIG_VARIABLE;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Runs before the example. For `install`, cargo only checks the path, the features and the lock.
const PRELUDE: &str = r#"
set -euxo pipefail
ip link set lo up
cargo() {
    case "$*" in
        'install --locked --path '*)
            command cargo tree --locked --depth 0 --manifest-path "$4/Cargo.toml" "${@:5}"
            PATH="${PROGRAM%/*}:$PATH" ;;
        run)
            grep -q '^millrace = .*"client"' Cargo.toml
            test -e worker || rustc --edition 2024 -D warnings src/main.rs -o worker \
                @/dev/stdin <<<"$LIBRARIES"
            echo 'the worker starts'
            ./worker ;;
        *) command cargo "$@" ;;
    esac
}
"#;

/// The section's commands as a script, which saves the Rust code where the section prints it.
fn example() -> String {
    let readme = fs::read_to_string(format!("{ROOT}/README.md")).unwrap();
    let mut sections = readme.split("\n## ");
    let section = sections.find(|it| it.starts_with("A stream and a worker\n"));
    let section = section.expect("the example's section");
    let (before, rest) = section.split_once("```rust\n").expect("the worker");
    let (worker, after) = rest.split_once("```\n").expect("the worker's end");
    let [before, after] = [before, after].map(|part| {
        Vec::from_iter(part.lines().filter_map(|it| it.strip_prefix("    "))).join("\n")
    });
    format!("{before}\ncat >src/main.rs <<'END'\n{worker}END\n{after}\n")
}

/// The flags of rustc, one on each line, for the libraries that `cargo test --workspace` builds.
/// Only cargo knows their paths.
fn libraries() -> String {
    let mut cargo = build_test("tidy");
    cargo.args(["--message-format", "json"]);
    // There is no time limit, because cargo may wait for another build.
    let output = cargo.output().expect("cargo runs");
    assert!(output.status.success(), "{}", text(&output.stderr));
    let mut flags = Vec::new();
    for line in text(&output.stdout).lines() {
        let message: Value = serde_json::from_str(line).unwrap();
        let files = message["filenames"].as_array().into_iter().flatten();
        for file in files.filter_map(Value::as_str) {
            let (folder, name) = file.rsplit_once('/').expect("a whole path");
            flags.push(format!("-Ldependency={folder}"));
            if name.starts_with("libmillrace-") {
                flags.push(format!("--extern=millrace={file}"));
            }
        }
    }
    flags.dedup();
    flags.join("\n")
}

#[test]
fn the_example_bills_each_order_once() {
    crate::need_root();
    // Below our tree, `cargo new` would add its project to our workspace.
    let folder = tempfile::tempdir_in("/var/tmp").unwrap();
    // The clone is a real folder, so that its `..` is the temporary folder.
    let clone = folder.path().join("millrace");
    fs::create_dir(&clone).unwrap();
    for entry in fs::read_dir(ROOT).unwrap().map(Result::unwrap) {
        symlink(entry.path(), clone.join(entry.file_name())).unwrap();
    }

    // The node ends with the shell's process namespace, also after a failure. The time limit is
    // longer than usual, because the example runs the compiler.
    let mut shell = Command::new("unshare");
    shell
        .args("--net --pid --mount-proc --kill-child timeout 180 bash -c".split(' '))
        .arg(format!("{PRELUDE}{}wait $!", example()))
        .current_dir(clone)
        .env("PROGRAM", millrace().get_program())
        .env("LIBRARIES", libraries())
        .env("CARGO_NET_OFFLINE", "true")
        .env(SYSTEM_CONFIG_VARIABLE, "")
        .env_remove("MILLRACE_NODES");
    die_with_us(&mut shell);
    let output = shell.output().expect("unshare runs");
    let printed = text(&output.stdout);
    assert!(output.status.success(), "{printed}{}", text(&output.stderr));
    let runs = Vec::from_iter(printed.split("the worker starts\n").skip(1));
    assert_eq!(runs, ["billed tea\nbilled coffee\n", ""], "{printed}");
}
