//! `millrace completion` and `millrace man`: shell completion and manual pages.
//!
//! Both are generated from the argument definitions, so they cannot go stale.

use super::{Failure, help};
use clap::Args;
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
    clap_complete::generate(arguments.shell, &mut help::shown(), "millrace", &mut script);
    io::Write::write_all(&mut io::stdout(), &script)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn write_pages(arguments: &Man) -> Result<ExitCode, Failure> {
    let folder = &arguments.folder;
    clap_mangen::generate_to(help::shown(), folder)
        .map_err(|error| Failure::Failed(format!("{}: {error}", folder.display())))?;
    Ok(ExitCode::SUCCESS)
}
