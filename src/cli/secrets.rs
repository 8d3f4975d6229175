//! The arguments of `millrace secrets`, and its files on this machine.
//!
//! `operator/src/tokens/secrets.rs` has the procedure.

use super::credentials::act_as_node;
use super::sockets::Sockets;
use super::token::sites::OwnNode;
use super::{Failure, say};
use clap::{Args, Subcommand};
use millrace::config::TlsMode;
use millrace::init::JoinToken;
use millrace::operator::join::new_node::JOIN_TOKEN;
use millrace::operator::tokens::secrets::Replacement;
use millrace::security::secret_change::{Change, NewSecret};
use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use std::process::ExitCode;

/// Arguments of `secrets`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Give all nodes of all sites a new `secret` and `operator.token`, and refuse the old ones.
    /// The nodes keep running. If it stops halfway, repeat it.
    Replace(OwnNode),
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let Action::Replace(own) = &arguments.action;
    replace(own).map(|()| ExitCode::SUCCESS)
}

pub(super) fn replace(own: &OwnNode) -> Result<(), Failure> {
    let (mut sites, arguments) = (own.sites()?, own.arguments());
    let config = arguments.load()?;
    if config.tls.mode != TlsMode::Require {
        return Err(Failure::Input(
            "the new secret may travel only over TLS; fix: set tls.mode = \"require\", or change \
             the secret as operating/by-hand.md in the manual says"
                .to_owned(),
        ));
    }
    let (world, security) = (&mut Sockets::new(), act_as_node(&config)?);
    let mut carry_out = |change: Change| {
        let address = &config.node.public_address;
        let mut replacement = Replacement::new(&mut sites, address, change.target())?;
        security.set_secrets(change.secrets());
        replacement.announce(world)?;
        security.set_secrets(change.used().secrets());
        replacement.complete(world)
    };
    // A machine that has left since then may know the secret of an unfinished change.
    Change::stored(&config)?.map(&mut carry_out).transpose()?;
    let mut secret = NewSecret::default();
    getrandom::fill(&mut secret).map_err(|error| Failure::Failed(error.to_string()))?;
    let nodes = carry_out(Change::begin(&config, secret).map_err(Failure::Input)?)?;
    say(format_args!(
        "{nodes} node(s) have a new secret and operator.token, and refuse the old ones"
    ))?;
    let file = arguments.file().unwrap_or_default();
    Ok(renew_join_token(&file.with_file_name(JOIN_TOKEN), &secret)?)
}

/// Puts the new secrets into the join token, if this user has one here.
fn renew_join_token(path: &Path, secret: &NewSecret) -> std::io::Result<()> {
    let bytes = fs::read(path).unwrap_or_default();
    let Ok(Some(token)) = JoinToken::parse(&bytes) else {
        return Ok(());
    };
    let old = fs::metadata(path)?;
    let fill = |file: &mut fs::File| {
        file.set_permissions(old.permissions())?;
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
        writeln!(file, "{}", token.with_secret(secret).word())
    };
    millrace::atomic_file::replace(path, &path.with_added_extension("new"), fill)?;
    say(format_args!("{} has them too", path.display()))
}
