//! Start-up checks. Each failure exits with code 2 and one line that names the rule and the fix.
//!
//! Real processes: a seccomp filter and a resource limit are set in the child, after the fork. Some
//! of these states would otherwise show as a panic of the executor about old kernels, or as damage
//! much later.

use crate::support::{Node, Place, lock_at_most, millrace, refuses};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

fn serve(config: &Path) -> Command {
    let mut command = millrace();
    command.arg("serve").arg("--config").arg(config);
    command
}

/// Makes a system call fail with `errno`.
fn forbid(call: libc::c_long, errno: i32) -> std::io::Result<()> {
    let filter = [
        // Load the number of the system call; if it is `call`, fail, else allow.
        libc::sock_filter {
            code: 0x20,
            jt: 0,
            jf: 0,
            k: 0,
        },
        libc::sock_filter {
            code: 0x15,
            jt: 0,
            jf: 1,
            k: call as u32,
        },
        libc::sock_filter {
            code: 0x06,
            jt: 0,
            jf: 0,
            k: 0x0005_0000 | errno as u32,
        },
        libc::sock_filter {
            code: 0x06,
            jt: 0,
            jf: 0,
            k: 0x7fff_0000,
        },
    ];
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_ptr().cast_mut(),
    };
    // SAFETY: both calls change this process only, which is the child between fork and exec; the
    // program is read during the call.
    let set = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program) == 0
    };
    if set {
        Ok(())
    } else {
        Err(std::io::Error::last_os_error())
    }
}

#[test]
fn io_uring_forbidden() {
    let place = Place::new();
    for (errno, cause) in [(libc::EPERM, "seccomp"), (libc::EACCES, "SELinux")] {
        let mut command = serve(&place.init(""));
        // SAFETY: the closure makes two system calls and touches no memory of the parent.
        unsafe { command.pre_exec(move || forbid(libc::SYS_io_uring_setup, errno)) };
        refuses(command, &["io_uring must be allowed", cause]);
    }
}

#[test]
fn a_file_system_without_rename_noreplace_fails_the_check() {
    let place = Place::new();
    let directory = place.directory.path();
    let check = || {
        let mut command = millrace();
        command.args(["check", "--data-dir"]).arg(directory);
        command
    };
    assert!(crate::support::succeeds(check()).contains("I/O scheduler    ok, "));
    let mut command = check();
    // SAFETY: the closure makes two system calls and touches no memory of the parent.
    unsafe { command.pre_exec(|| forbid(libc::SYS_renameat2, libc::EINVAL)) };
    let output = crate::support::finish(command);
    let said = crate::support::text(&output.stdout);
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(said.contains("must support RENAME_NOREPLACE"), "{said}");
    assert_eq!(std::fs::read_dir(directory).unwrap().count(), 0);
}

#[test]
fn too_little_locked_memory() {
    let place = Place::new();
    let mut command = serve(&place.init(""));
    let limit = || {
        let limit = libc::rlimit {
            rlim_cur: 65_536,
            rlim_max: 65_536,
        };
        // SAFETY: the call reads the struct that it is given.
        match unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &limit) } {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        }
    };
    // SAFETY: the closure makes one system call and touches no memory of the parent.
    unsafe { command.pre_exec(limit) };
    refuses(command, &["memlock limit", "65536", "ulimit -l"]);
}

/// What two cores need is not enough for twenty. The line names the need of this kernel.
#[test]
fn too_little_locked_memory_for_all_cores() {
    let place = Place::new();
    let config = place.write_config(1, "[cores]\ncount = 20\n");
    let words = [
        "memlock limit",
        "for 20 cores",
        "ulimit -l ",
        "LimitMEMLOCK=",
    ];
    let mut command = serve(&config);
    lock_at_most(&mut command, 512);
    refuses(command, &words);
    let mut command = millrace();
    command.arg("check").arg("--config").arg(&config);
    lock_at_most(&mut command, 512);
    let output = crate::support::finish(command);
    let said = crate::support::text(&output.stdout);
    assert_eq!(output.status.code(), Some(2), "{said}");
    for word in words {
        assert!(said.contains(word), "no `{word}` in: {said}");
    }
}

#[test]
fn port_in_use() {
    let place = Place::new();
    let config = place.init("");
    let held = std::net::TcpListener::bind(place.address()).unwrap();
    refuses(serve(&config), &["node.address", "the port must be free"]);
    drop(held);
}

#[test]
fn more_executors_than_cpus() {
    let place = Place::new();
    place.init("");
    let mut command = serve(&place.init("[cores]\ncount = 2\n"));
    let keep_one_cpu = || {
        let mut only = rustix::thread::CpuSet::new();
        only.set(rustix::thread::sched_getcpu());
        Ok(rustix::thread::sched_setaffinity(None, &only)?)
    };
    // SAFETY: the closure makes two system calls and touches no memory of the parent.
    unsafe { command.pre_exec(keep_one_cpu) };
    refuses(command, &["cores.count", "CPU mask = 2"]);
}

#[test]
fn no_data_directory() {
    let place = Place::new();
    let config = place.init("");
    std::fs::remove_dir_all(place.data()).unwrap();
    std::fs::write(place.data(), "a file").unwrap();
    refuses(serve(&config), &["node.data_dir", "must be a directory"]);
}

#[test]
fn data_directory_of_another_node_or_in_use() {
    let place = Place::new();
    let config = place.write_config(1, "");
    let running = Node::start(&config, &place.address());

    let other = Place {
        directory: place.directory,
        ..Place::new()
    };
    let same_directory = other.write_config(1, "");
    refuses(
        serve(&same_directory),
        &["node.data_dir", "one process at a time"],
    );
    running.kill();

    let another_node = other.write_config(2, "");
    refuses(serve(&another_node), &["its node is 1", "node.id is 2"]);
    let more_shards = other.write_config(1, "");
    let mut command = serve(&more_shards);
    command.args(["--set", "cluster.shards=2"]);
    refuses(command, &["its shards is 1", "cluster.shards is 2"]);
    let mut command = serve(&more_shards);
    command.args(["--set", "cluster.kind=\"mesh\""]);
    refuses(command, &["its kind is set", "cluster.kind is mesh"]);
}

/// As a start has it: what is missing is created, where that is possible.
#[test]
fn a_check_takes_a_directory_that_a_start_would_create() {
    let place = Place::new();
    let config = place.write_config(1, "");
    let check = |arguments: &[&std::ffi::OsStr]| {
        let mut command = millrace();
        command.arg("check").args(arguments);
        crate::support::finish(command)
    };
    let deep = place.directory.path().join("not/there/yet");
    for arguments in [
        ["--config".as_ref(), config.as_os_str()],
        ["--data-dir".as_ref(), deep.as_os_str()],
    ] {
        let output = check(&arguments);
        let said = crate::support::text(&output.stdout);
        assert!(output.status.success(), "{said}");
        let within = format!(
            "ok, will be created in {}",
            place.directory.path().display()
        );
        assert!(said.contains(&within), "{said}");
    }
    assert!(
        !place.data().exists() && !deep.exists(),
        "check makes nothing"
    );
    let node = Node::start(&config, &place.address());
    node.kill();
    // Below a file nothing can be created, and a start says the same.
    let below = config.join("data");
    let output = check(&["--data-dir".as_ref(), below.as_os_str()]);
    assert_eq!(output.status.code(), Some(2));
    let said = crate::support::text(&output.stdout);
    assert!(
        said.contains("must be a directory that this user can write"),
        "{said}"
    );
    let mut command = serve(&config);
    command.arg("--data-dir").arg(below);
    refuses(command, &["must be a directory that this user can write"]);
}

/// A limit of open files that cannot carry the logs is refused, by `check` as well.
#[test]
fn too_few_open_files() {
    let place = Place::new();
    let config = place.init("");
    let few = |mut command: Command| {
        let limit = || {
            let limit = libc::rlimit {
                rlim_cur: 40,
                rlim_max: 40,
            };
            // SAFETY: the call reads the struct that it is given.
            match unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) } {
                0 => Ok(()),
                _ => Err(std::io::Error::last_os_error()),
            }
        };
        // SAFETY: the closure makes one system call and touches no memory of the parent.
        unsafe { command.pre_exec(limit) };
        command
    };
    refuses(
        few(serve(&config)),
        &["limit of open files", "40", "ulimit -Hn"],
    );
    let mut check = millrace();
    check.arg("check").arg("--config").arg(&config);
    let output = crate::support::finish(few(check));
    assert_eq!(output.status.code(), Some(2));
    let said = crate::support::text(&output.stdout);
    assert!(
        said.contains("open files") && said.contains("ulimit -Hn"),
        "{said}"
    );
}

/// A device that never ends is no configuration.
#[test]
fn an_endless_file_is_no_configuration() {
    refuses(serve(Path::new("/dev/zero")), &["--config", "at most"]);
}
