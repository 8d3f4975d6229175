//! The arguments of `millrace close`. `operator/src/tokens/close.rs` has the procedure.

use super::Failure;
use super::sockets::Sockets;
use super::token::sites::OwnNode;
use clap::Args;
use millrace::operator::tokens::close::{self, Consent};
use std::process::ExitCode;

/// Arguments of `close`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    own: OwnNode,
    /// Close now, in all sites; this cannot be undone.
    #[arg(long)]
    yes: bool,
    /// Close although clients without a token or TLS are connected.
    #[arg(long, requires = "yes")]
    force: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let consent = match (arguments.yes, arguments.force) {
        (false, _) => Consent::None,
        (true, false) => Consent::Yes,
        (true, true) => Consent::Force,
    };
    close::run(&mut Sockets::new(), arguments.own.sites()?, consent)?;
    Ok(ExitCode::SUCCESS)
}
