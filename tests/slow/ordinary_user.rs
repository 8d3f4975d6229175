//! A node runs as a user without rights, who may lock little memory.

use crate::need_root;
use crate::support::machine::Machine;
use crate::support::{
    Cluster, Node, Place, append, assert_appended, die_with_us, feed, finish, lines, lock_at_most,
    need_two_cpus, succeeds, text, wait_until,
};
use millrace::client::driver::blocking::Client;
use serde_json::Value;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::{fs, io};

/// Who runs the node in `an_ordinary_user_can_run_it`.
const NOBODY: u32 = 65_534;

/// Makes the child an ordinary user who may lock 8 MiB.
fn as_nobody(command: &mut Command) {
    command.uid(NOBODY).gid(NOBODY);
    let limit = || {
        let limit = libc::rlimit {
            rlim_cur: 8 << 20,
            rlim_max: 8 << 20,
        };
        // SAFETY: the call reads the struct that it is given.
        match unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &limit) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    };
    // SAFETY: the closure makes one system call and touches no memory of the parent.
    unsafe { command.pre_exec(limit) };
    die_with_us(command);
}

/// A place that belongs to `user`, with a copy of the program and a configuration.
/// The build directory may lie in a folder that other users cannot enter.
fn place_of(user: u32) -> (Place, PathBuf, PathBuf) {
    let place = Place {
        directory: tempfile::tempdir_in("/var/tmp").expect("a directory"),
        ..Place::new()
    };
    let program = place.directory.path().join("millrace");
    // A child of another test could inherit a file that this process writes, and keep it busy.
    let mut copy = Command::new("cp");
    copy.arg(env!("CARGO_BIN_EXE_millrace")).arg(&program);
    succeeds(copy);
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("ours");
    let config = place.write_config(1, "");
    for path in [place.directory.path(), &config] {
        chown(path, Some(user), Some(user)).expect("root may");
    }
    (place, program, config)
}

#[test]
fn an_ordinary_user_can_run_it() {
    need_root();
    let (place, program, config) = place_of(NOBODY);
    let millrace = || Command::new(&program);
    let mut command = millrace();
    command.arg("serve").arg("--config").arg(&config);
    as_nobody(&mut command);
    let node = Node::spawn(command, &place.address());
    let owner = fs::metadata(place.data().join("node.toml")).expect("written");
    assert_eq!(owner.uid(), NOBODY);

    let mut command = millrace();
    command.args(["append", "--node", &node.address]);
    as_nobody(&mut command);
    assert_appended(&feed(command, lines(0, 5000)));
    let mut command = millrace();
    command.args(["read", "--node", &node.address]);
    as_nobody(&mut command);
    let output = finish(command);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(output.stdout == lines(0, 5000));
    assert!(node.stop().success());
}

#[test]
fn files_made_for_a_user_work_under_a_strict_umask() {
    need_root();
    for umask in ["027", "077"] {
        let (place, program, _) = place_of(NOBODY);
        let (top, machine) = (place.directory.path(), Machine::new());
        let (address, admin) = (&machine.address, &machine.admin);
        let millrace = |words: &str| {
            let mut command = Command::new("sh");
            let line = format!("umask {umask}; exec \"$0\" {words} --config etc/node/node.toml");
            command.args(["-c", &line]).arg(&program).current_dir(top);
            command
        };
        let serves = || {
            let mut command = millrace("serve");
            as_nobody(&mut command);
            let node = Node::spawn(command, address);
            let mut append = Command::new(&program);
            as_nobody(append.args(["append", "--node", address]));
            assert_appended(&feed(append, "one\n"));
            assert!(node.stop().success());
        };
        succeeds(millrace(&format!(
            "init --address {address} --user nobody --data-dir srv/node/data \
             --set cores.count=1 --set node.admin={admin} {}",
            Machine::SMALL
        )));
        serves();

        for lost in ["etc/node/node.key", "etc/node/node.pem"] {
            fs::remove_file(top.join(lost)).expect("written");
        }
        succeeds(millrace("init --renew"));
        serves();

        for (name, user, mode) in [
            ("etc/node", 0, 0o755),
            ("etc/node/join.token", 0, 0o600),
            ("etc/node/node.key", NOBODY, 0o600),
            ("etc/node/operator.token", NOBODY, 0o600),
            ("etc/node/secret", NOBODY, 0o600),
            ("srv/node/data", NOBODY, 0o700),
        ] {
            let found = fs::metadata(top.join(name)).expect("written");
            assert_eq!((found.uid(), found.mode() & 0o777), (user, mode), "{name}");
        }
    }
}

/// io_uring cancels a sync while it cannot start a worker thread.
#[test]
fn a_log_outlasts_a_lack_of_threads() {
    need_root();
    // The limit counts all threads of a user, so no other test may run as this one.
    let user = NOBODY - 7;
    let (place, program, config) = place_of(user);
    let as_user = |words: &[&str]| {
        let mut command = Command::new("prlimit");
        command.args(words).uid(user).gid(user);
        command
    };
    let start = |threads: usize| {
        let mut command = as_user(&[&format!("--nproc={threads}:")]);
        command
            .arg(&program)
            .args(["serve", "--set", "access.insecure=true", "--config"])
            .arg(&config);
        die_with_us(&mut command);
        Node::spawn(command, &place.address())
    };
    let append = |node: &Node| assert_appended(&append(&node.address, 0, lines(0, 10), &[]));
    let node = start(1_000);
    append(&node);
    let tasks = fs::read_dir(format!("/proc/{}/task", node.pid())).expect("it runs");
    let names = tasks.filter_map(|task| fs::read(task.ok()?.path().join("comm")).ok());
    let own = names.filter(|name| !name.starts_with(b"iou-")).count();
    assert!(node.stop().success());

    let node = start(own);
    let log = || {
        let status = Client::connect(&node.address).and_then(|mut it| it.status());
        let status: Value = serde_json::from_str(&status.expect("it answers")).expect("JSON");
        status["shards"][0].clone()
    };
    wait_until("the log has waited for a second", || {
        let log = log();
        assert_eq!(log["role"], "recovering", "{log}");
        log["disk_waits_us"].as_u64() > Some(1_000_000)
    });
    succeeds(as_user(&[
        "--nproc=1000:",
        "--pid",
        &node.pid().to_string(),
    ]));
    append(&node);
    assert!(node.stop().success());
}

/// An ordinary user's limit is shared with the nodes of other tests. Root's other nodes do not
/// count.
#[test]
fn two_cores_need_no_more_locked_memory_than_the_manual_says() {
    need_root();
    need_two_cpus();
    let mut cluster = Cluster::new(1).with("cores.count = 2");
    let mut command = cluster.command_on(1, "serve");
    lock_at_most(&mut command, 560);
    cluster.spawn(1, command);
    cluster.stop(1);
}
