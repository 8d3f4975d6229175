//! A node's process.
//!
//! A [`Process`] ends with its handle, and with the thread that started it. A [`Daemon`] outlives
//! the command that started it, and a later command finds it by its pid file. Neither signals a
//! process that it cannot prove to be its own.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use loadgen::Failure;

/// Time between two looks at a process.
const POLL: Duration = Duration::from_millis(10);

/// How long a node may take to stop.
pub const STOP: Duration = Duration::from_secs(30);

/// Adds the arguments that make `millrace` run a node.
pub fn serve<'a>(command: &'a mut Command, config: &Path) -> &'a mut Command {
    command.args(["serve", "--config"]).arg(config)
}

/// The flag with which the first start of a hand-written node founds its cluster.
pub const NEW_CLUSTER: &str = "--new-cluster";

/// Whether this `millrace` has [`NEW_CLUSTER`] and the key `node.allow_tmpfs`. Older ones refuse
/// both, and need neither.
pub fn guards_its_directory(program: &Path) -> bool {
    let help = Command::new(program).args(["serve", "--help"]).output();
    help.is_ok_and(|it| String::from_utf8_lossy(&it.stdout).contains(NEW_CLUSTER))
}

/// Appends the command's output to a file.
pub fn log_to(command: &mut Command, path: &Path) -> Result<(), Failure> {
    let open = || File::options().create(true).append(true).open(path);
    let open = || open().map_err(|error| Failure::at(path, error));
    command.stdout(open()?).stderr(open()?);
    Ok(())
}

/// Keeps the credentials that the environment names from a program.
pub fn withhold_credentials(command: &mut Command) {
    for name in ["CA", "CERT", "KEY", "TOKEN"] {
        command.env_remove(format!("MILLRACE_{name}_FILE"));
    }
}

/// Has the kernel kill the command's process when this thread ends, also after a `kill -9`.
pub fn die_with_us(command: &mut Command) {
    let die = || {
        // SAFETY: the call takes integers, and changes only the calling process.
        match unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    };
    // SAFETY: the closure makes one system call, and touches no memory of the parent.
    unsafe { command.pre_exec(die) };
}

/// The last lines of a text.
pub fn last_lines(text: &str, count: usize) -> String {
    let lines = Vec::from_iter(text.lines());
    lines[lines.len().saturating_sub(count)..].join("\n")
}

fn spawn(command: &mut Command) -> Result<Child, Failure> {
    let spawned = command.stdin(Stdio::null()).spawn();
    spawned.map_err(|error| Failure::at(command.get_program().as_ref(), error))
}

fn send(pid: u32, signal: libc::c_int) {
    // SAFETY: the call takes integers. It fails only if the process has ended.
    unsafe { libc::kill(pid as libc::pid_t, signal) };
}

/// Polls until `holds` is true. Returns false at the limit.
fn wait(limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !holds() {
        if began.elapsed() >= limit {
            return false;
        }
        thread::sleep(POLL);
    }
    true
}

/// A child process. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Once this is set, the pid may belong to another process.
    ended: Option<ExitStatus>,
}

impl Process {
    /// Starts the command, and returns at once.
    pub fn start(command: &mut Command) -> Result<Process, Failure> {
        let child = spawn(command)?;
        Ok(Process { child, ended: None })
    }

    /// Starts the command with pipes to its input and from its output.
    pub fn start_piped(
        command: &mut Command,
    ) -> Result<(Process, ChildStdin, ChildStdout), Failure> {
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = spawned.map_err(|it| Failure::at(command.get_program().as_ref(), it))?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.expect("both are piped");
        Ok((Process { child, ended: None }, input, output))
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal, unless the process is known to have ended.
    pub fn signal(&self, signal: libc::c_int) {
        if self.ended.is_none() {
            send(self.pid(), signal);
        }
    }

    /// How the process ended; none while it runs.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.ended = self.child.try_wait().expect("the child is ours");
        self.ended
    }

    /// Waits for the end of the process; none at the limit.
    pub fn wait(&mut self, limit: Duration) -> Option<ExitStatus> {
        wait(limit, || self.ended().is_some());
        self.ended
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(libc::SIGKILL);
        // An error means that a test has waited for it already.
        let _ = self.child.wait();
    }
}

/// A node that may run in the background.
#[derive(Debug)]
pub struct Daemon {
    /// The node's program, without symbolic links.
    pub program: PathBuf,
    /// The node's configuration. The pid file lies beside it.
    pub config: PathBuf,
}

impl Daemon {
    fn pid_file(&self) -> PathBuf {
        self.config.with_extension("pid")
    }

    /// Starts the node with this command, which runs [`Daemon::program`]. `founds` says that this
    /// is the first start of a hand-written node.
    pub fn start(&self, command: &mut Command, founds: bool) -> Result<(), Failure> {
        serve(command, &self.config);
        if founds && guards_its_directory(&self.program) {
            command.arg(NEW_CLUSTER);
        }
        // In a process group of its own, the node does not get the terminal's Ctrl-C.
        let mut child = spawn(command.process_group(0))?;
        let path = self.pid_file();
        if let Err(error) = fs::write(&path, format!("{}\n", child.id())) {
            drop(Process { child, ended: None });
            return Err(Failure::at(&path, error));
        }
        // The kernel shows the new command line a moment after `spawn` returns.
        wait(STOP, || {
            self.pid().is_some() || !matches!(child.try_wait(), Ok(None))
        });
        thread::spawn(move || child.wait());
        Ok(())
    }

    /// The node's pid if it runs. A process counts only with this program and configuration.
    pub fn pid(&self) -> Option<u32> {
        let pid = fs::read_to_string(self.pid_file()).ok()?;
        let pid: u32 = pid.trim().parse().ok()?;
        let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
        let program = program.as_os_str().as_bytes();
        // An upgrade replaces the file of a running program.
        let program = program.strip_suffix(b" (deleted)").unwrap_or(program);
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let mut words = line.split(|byte| *byte == 0);
        let is_ours = program == self.program.as_os_str().as_bytes()
            && words.any(|word| word == self.config.as_os_str().as_bytes());
        is_ours.then_some(pid)
    }

    /// Sends a signal, if the node runs.
    pub fn signal(&self, signal: libc::c_int) {
        if let Some(pid) = self.pid() {
            send(pid, signal);
        }
    }

    /// Waits until the node has ended. Returns false if it still runs after [`STOP`].
    pub fn wait(&self) -> bool {
        let has_ended = wait(STOP, || self.pid().is_none());
        if has_ended {
            // An error means that the node never ran.
            let _ = fs::remove_file(self.pid_file());
        }
        has_ended
    }
}
