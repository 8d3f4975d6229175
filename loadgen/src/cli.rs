//! The command line: flags in, exit code out.
//!
//! Exit codes match those of `millrace`: 0 passed, 1 failed, 2 bad input (one line names the flag
//! and the fix). Each command is a module of its own. Read `load/run.rs` next.

use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use millrace_client::transport::Flags;
use millrace_node::local::export_variables;
use millrace_wire::types::whole;

use crate::Failure;
use crate::load::readers::command::{self as read, ReadArgs};
use crate::load::run::{self, RunArgs};
use crate::load::tune::{self, TuneArgs};
use crate::net::credentials::load;
use crate::output::{print, write_json};
use crate::records::ledger::Ledger;
use crate::verify::{self, reader::Progress};

/// How long the lock of a data directory may outlive its node.
const LOCK_PATIENCE: Duration = Duration::from_secs(5);

/// Load generator and verifier for millrace.
#[derive(Parser, Debug)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Load a cluster, and report its rate, its latency and what limited them
    ///
    /// In a node's folder it needs no flag: it finds the cluster and the operator's token as
    /// `millrace` does, loads a scratch stream, and deletes that stream afterwards.
    Run {
        #[command(flatten)]
        args: Box<RunArgs>,
        #[command(flatten)]
        credentials: Flags,
    },
    /// Find the best number of shards and the best producer settings for your records
    ///
    /// It finds the cluster as `run` does, and runs short loads on scratch streams.
    Tune {
        #[command(flatten)]
        args: TuneArgs,
        #[command(flatten)]
        credentials: Flags,
    },
    /// Read existing logs to their end through the client library, and measure the rate
    Read {
        #[command(flatten)]
        args: ReadArgs,
        #[command(flatten)]
        credentials: Flags,
    },
    /// Prove from the files of stopped nodes that a ledger's acked records are there
    Verify(VerifyArgs),
    /// Write the manual pages into a folder
    #[command(hide = true)]
    Man {
        /// An existing folder
        folder: PathBuf,
    },
}

#[derive(Args, Debug)]
struct VerifyArgs {
    /// The ledger that run wrote
    #[arg(long)]
    ledger: PathBuf,
    /// Data directories of the stopped nodes, separated by commas
    #[arg(long, required = true, value_delimiter = ',')]
    data: Vec<PathBuf>,
    /// Count only this many records as acked, and the later ones as unknown
    #[arg(long, default_value_t = u64::MAX, hide_default_value = true,
        value_parser = whole(0, u64::MAX))]
    acked: u64,
    /// Where to write the verdict
    #[arg(long)]
    json: Option<PathBuf>,
}

/// The definition of the command line.
fn definition(program: &'static str) -> clap::Command {
    // `parse` supplies --nodes, so the usage must not demand it.
    let usage = |it: clap::Command| match it.get_name() {
        name @ ("run" | "tune" | "read") => {
            let usage = format!("{program} {name} [OPTIONS]");
            it.override_usage(usage)
        }
        _ => it,
    };
    Cli::command().name(program).mut_subcommands(usage)
}

/// Parses the arguments. A command that lacks `--nodes` asks this machine's node. The parser prints
/// wrong arguments, and exits with 2.
fn parse(program: &'static str) -> Command {
    let matches = definition(program).try_get_matches().unwrap_or_else(|_| {
        // SAFETY: no other thread exists yet.
        unsafe { export_variables(true) };
        definition(program)
            .try_get_matches()
            .unwrap_or_else(|error| {
                // Help and usage lines show --nodes as optional where the local node stands in for
                // it.
                let optional = |it: clap::Arg| {
                    if it.get_env().is_some() {
                        it.required(false)
                    } else {
                        it
                    }
                };
                let shown = definition(program).mut_subcommands(|it| it.mut_args(optional));
                shown.try_get_matches().err().unwrap_or(error).exit()
            })
    });
    let parsed = Cli::from_arg_matches(&matches);
    parsed.unwrap_or_else(|error| error.exit()).command
}

/// Runs the command that the process was called with. Call it first in `main`.
pub fn main(name: &'static str) -> ExitCode {
    abort_on_panic();
    let result = match parse(name) {
        Command::Run { args, credentials } => load(credentials).and_then(|()| run::run(&args)),
        Command::Tune { args, credentials } => load(credentials).and_then(|()| tune::tune(&args)),
        Command::Read { args, credentials } => load(credentials).and_then(|()| read::read(&args)),
        Command::Verify(args) => verify(&args),
        Command::Man { folder } => write_pages(name, &folder),
    };
    exit_code(name, result)
}

/// Lets a panic in any thread end the process. The other threads would wait for it forever.
pub fn abort_on_panic() {
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        hook(info);
        std::process::abort();
    }));
}

/// The exit code for a command's verdict. Prints a failure after the name of the program.
pub fn exit_code(program: &str, result: Result<bool, Failure>) -> ExitCode {
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(failure) => {
            let (code, text) = match failure {
                Failure::Failed(text) => (1, text),
                Failure::BadInput(text) => (2, text),
            };
            let _ = writeln!(io::stderr(), "{program}: {text}");
            ExitCode::from(code)
        }
    }
}

fn write_pages(program: &'static str, folder: &Path) -> Result<bool, Failure> {
    let written = clap_mangen::generate_to(definition(program), folder);
    written
        .map(|()| true)
        .map_err(|error| Failure::at(folder, error))
}

fn verify(args: &VerifyArgs) -> Result<bool, Failure> {
    args.data.iter().try_for_each(|data| refuse_running(data))?;
    let ledger = Ledger::read_until(&args.ledger, args.acked);
    let ledger =
        ledger.map_err(|error| Failure::BadInput(format!("{}: {error}", args.ledger.display())))?;
    refuse_bad_data(&args.data)?;
    let verdict = verify::verify(&ledger, &args.data, &Progress::default());
    let verdict = verdict.map_err(Failure::failed)?;
    write_json(args.json.as_deref(), &verdict)?;
    print(&verdict.text())?;
    Ok(verdict.holds())
}

/// Refuses a directory that a running node has locked: its files would change during verification.
/// The kernel releases the lock shortly after the node exits, once its io_uring is gone.
fn refuse_running(data: &Path) -> Result<(), Failure> {
    let Ok(lock) = File::open(data.join("lock")) else {
        return Ok(());
    };
    let began = Instant::now();
    while let Err(TryLockError::WouldBlock) = lock.try_lock() {
        if began.elapsed() > LOCK_PATIENCE {
            return Err(Failure::BadInput(format!(
                "{}: a node runs on this directory; fix: stop it first",
                data.display()
            )));
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Refuses missing or repeated directories: comparing a node with itself proves nothing.
fn refuse_bad_data(all: &[PathBuf]) -> Result<(), Failure> {
    let mut places: Vec<(PathBuf, &PathBuf)> = Vec::new();
    for data in all {
        let name = data.display();
        let bad = |text: String| Err(Failure::BadInput(format!("--data {name}: {text}")));
        let Some(place) = data.canonicalize().ok().filter(|place| place.is_dir()) else {
            return bad("no such directory".to_owned());
        };
        // A data directory and the `data` in it are one node.
        let inner = place.join("data");
        let place = if inner.is_dir() { inner } else { place };
        if let Some((_, other)) = places.iter().find(|(known, _)| *known == place) {
            let other = other.display();
            return bad(format!(
                "the same directory as {other}; name each node's once"
            ));
        }
        places.push((place, data));
    }
    Ok(())
}
