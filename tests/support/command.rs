//! Runs commands, and checks how they end.

use super::PATIENCE;
use millrace::local::SYSTEM_CONFIG_VARIABLE;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The command, without arguments and without the user's settings.
pub fn millrace() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
    for (name, _) in std::env::vars() {
        if name.starts_with("MILLRACE_") && name != "MILLRACE_FAULT" {
            command.env_remove(name);
        }
    }
    command.env(SYSTEM_CONFIG_VARIABLE, "");
    command
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The last lines of a file.
pub fn tail(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(25)..].join("\n")
}

/// Leaves a command with so much locked memory, and without the right to lock what it likes.
pub fn lock_at_most(command: &mut Command, kib: u64) {
    let limit = move || {
        let limit = libc::rlimit {
            rlim_cur: kib << 10,
            rlim_max: kib << 10,
        };
        // SAFETY: the calls only read their arguments. The second drops a capability for the
        // program that is executed next.
        let set = unsafe {
            libc::setrlimit(libc::RLIMIT_MEMLOCK, &limit) == 0
                && (libc::geteuid() != 0 || libc::prctl(libc::PR_CAPBSET_DROP, 14, 0, 0, 0) == 0)
        };
        if set {
            Ok(())
        } else {
            Err(std::io::Error::last_os_error())
        }
    };
    // SAFETY: the closure makes three system calls and touches no memory of the parent.
    unsafe { command.pre_exec(limit) };
}

/// Runs a command that should end by itself, soon.
#[track_caller]
pub fn finish(command: Command) -> Output {
    finish_within(2 * PATIENCE, command)
}

/// [`finish`] for a command that takes minutes.
#[track_caller]
pub fn finish_within(limit: Duration, mut command: Command) -> Output {
    command.stdin(Stdio::null());
    run(limit, command, Vec::new())
}

/// Like [`finish`], with this standard input.
#[track_caller]
pub fn feed(mut command: Command, input: impl Into<Vec<u8>>) -> Output {
    command.stdin(Stdio::piped());
    run(2 * PATIENCE, command, input.into())
}

#[track_caller]
fn run(limit: Duration, mut command: Command, input: Vec<u8>) -> Output {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn();
    let mut child = child.unwrap_or_else(|error| panic!("{command:?} does not run: {error}"));
    if let Some(mut stdin) = child.stdin.take() {
        // The write may fail: a command that ends early closes its input.
        std::thread::spawn(move || stdin.write_all(&input));
    }
    // Both are read while it runs: a full pipe would stop it.
    let stdout = drain(child.stdout.take().expect("piped"));
    let stderr = drain(child.stderr.take().expect("piped"));
    let until = Instant::now() + limit;
    let status = loop {
        if let Some(status) = child.try_wait().expect("the child is ours") {
            break status;
        }
        if Instant::now() > until {
            child.kill().expect("the child is ours");
            child.wait().expect("the child is ours");
            panic!("{command:?} does not end");
        }
        std::thread::sleep(Duration::from_millis(2));
    };
    Output {
        status,
        stdout: stdout.join().expect("the thread reads"),
        stderr: stderr.join().expect("the thread reads"),
    }
}

fn drain(mut pipe: impl Read + Send + 'static) -> JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe.read_to_end(&mut bytes).expect("a pipe can be read");
        bytes
    })
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub fn succeeds(command: Command) -> String {
    let name = format!("{:?}", command.get_args().collect::<Vec<_>>());
    let output = finish(command);
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{name}: {out}{err}");
    out
}

/// Runs `millrace`, which must end with this code. Returns both of its outputs.
#[track_caller]
pub fn prints(arguments: &[&str], code: i32) -> String {
    let mut command = millrace();
    command.args(arguments);
    let output = finish(command);
    let said = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {said}");
    said
}

/// Runs a command that must fail with these words and a fix.
#[track_caller]
pub fn fails(command: Command, words: &[&str]) {
    let output = finish(command);
    assert!(matches!(output.status.code(), Some(1 | 2)), "{output:?}");
    assert_names_a_fix(&text(&output.stderr), words);
}

/// A node that must refuse to start: exit 2 and one line, which has all of `words` and a fix.
#[track_caller]
pub fn refuses(command: Command, words: &[&str]) {
    let output = finish(command);
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert_eq!(said.lines().count(), 1, "one line: {said}");
    assert_names_a_fix(&said, words);
}

#[track_caller]
fn assert_names_a_fix(said: &str, words: &[&str]) {
    for word in words.iter().chain(&["fix: "]) {
        assert!(said.contains(word), "no `{word}` in: {said}");
    }
}

/// Runs `millrace append` with these further flags.
#[track_caller]
pub fn append(address: &str, shard: usize, input: impl Into<Vec<u8>>, more: &[&str]) -> Output {
    let mut command = millrace();
    command.args(["append", "--node", address, "--shard", &shard.to_string()]);
    command.args(more);
    feed(command, input)
}

#[track_caller]
pub fn assert_appended(output: &Output) {
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// The records of a shard below `end`, one a line. Waits for them.
#[track_caller]
pub fn read(address: &str, shard: usize, end: usize) -> Vec<u8> {
    let mut command = millrace();
    command.args(["read", "--node", address, "--shard", &shard.to_string()]);
    command.args(["--to", &end.to_string()]);
    succeeds(command).into_bytes()
}

/// Input for [`append`].
pub fn lines(shard: usize, count: usize) -> Vec<u8> {
    let line = |number| format!("record {number} of shard {shard}, one line of the input\n");
    (0..count).map(line).collect::<String>().into_bytes()
}

/// A line of letters that zstd shrinks by less than half.
pub fn noise(bytes: usize) -> String {
    let mut random = ::loadgen::random::Random::new(1);
    let letter = |_| char::from(b'a' + random.below(26) as u8);
    (0..bytes).map(letter).collect()
}
