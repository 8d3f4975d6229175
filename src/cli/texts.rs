//! `millrace completion` and `millrace man`: shell completion and manual pages.
//!
//! Both are generated from the argument definitions, so they cannot go stale.

use super::{Arguments as All, Failure};
use clap::{Args, CommandFactory};
use clap_complete::Shell;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of `completion`.
#[derive(Args, Debug)]
pub(super) struct Completion {
    /// The shell.
    shell: Shell,
}

/// Arguments of `man`.
#[derive(Args, Debug)]
pub(super) struct Man {
    /// An existing folder for the pages, one for each command.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

pub(super) fn complete(arguments: &Completion) -> Result<ExitCode, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(
        arguments.shell,
        &mut All::command(),
        "millrace",
        &mut script,
    );
    io::Write::write_all(&mut io::stdout(), &script)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn write_pages(arguments: &Man) -> Result<ExitCode, Failure> {
    let folder = &arguments.folder;
    clap_mangen::generate_to(All::command(), folder)
        .map_err(|error| Failure::Failed(format!("{}: {error}", folder.display())))?;
    Ok(ExitCode::SUCCESS)
}
