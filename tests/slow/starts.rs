//! A node and the load generator start although strace delays their system calls.

use crate::need_strace;
use crate::support::loadgen::loadgen;
use crate::support::{Node, Place, finish, ports, text};
use std::path::Path;
use std::process::Command;

/// An executor that is delayed between two polls of its rings parks before running its first task.
/// It must still be woken.
#[test]
fn a_node_listens_though_its_first_system_calls_are_slow() {
    need_strace();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = Command::new(root.join("scripts/lab"));
    let port = ports::reserve(1).to_string();
    command
        .args(["starts", "--delays", "4", "--calls", "2 3 4 1..20"])
        .args(["--within", "20", "--port", &port])
        .env("MILLRACE_BIN", env!("CARGO_BIN_EXE_millrace"));
    let output = finish(command);
    let said = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{said}");
    assert!(said.contains("4 starts, 0 bad"), "{said}");
}

#[test]
fn the_load_generator_starts_though_its_first_system_calls_are_slow() {
    need_strace();
    let place = Place::new();
    let node = Node::start(&place.init(""), &place.address());
    let mut command = Command::new("strace");
    command
        .args(["-f", "-o", "/dev/null", "-e", "trace=io_uring_enter"])
        .args(["-e", "inject=io_uring_enter:delay_exit=4000:when=1..20"])
        .arg(loadgen().get_program())
        .args(["run", "--nodes", &place.address()])
        .args(["--seconds", "3", "--warmup", "0"])
        .args(["--connections", "1", "--ledger"])
        .arg(place.directory.path().join("ledger"));
    let output = finish(command);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(node.stop().success());
}
