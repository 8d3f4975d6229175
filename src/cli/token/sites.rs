//! Connects `operator/src/tokens.rs` to the nodes, in the name of this machine's node.

use crate::cli::credentials::{act_as_node, credentials};
use crate::cli::sockets::Sockets;
use crate::cli::{ConfigArguments, Failure};
use millrace::Error;
use millrace::client::driver::blocking::Client;
use millrace::datadir::identity;
use millrace::operator::tokens::{self, Sites};
use millrace::operator::{self, stage};
use millrace::security::grants::TokenList;
use millrace::wire::code::Code;
use millrace::wire::grants::{Grant, Grants};

/// Gives a node these entries, and returns its tokens.
pub(in crate::cli) fn ask(
    address: &str,
    entries: &[Grant],
) -> Result<TokenList, operator::Failure> {
    let asked = || -> Result<_, Error> {
        let mut client = Client::connect_with(address, &credentials())?;
        let mut pieces = Grants::from_iter(entries.to_vec()).news_for(&Grants::default());
        let last = pieces.pop().unwrap_or_default();
        pieces
            .into_iter()
            .try_for_each(|it| client.tokens(it).map(drop))?;
        client.tokens(last)
    };
    let json = asked().map_err(|error| match error.failure() {
        Some(millrace::Failure::Refused {
            code: Some(Code::Unsupported),
            ..
        }) => operator::Failure::new(TOO_OLD.to_owned()),
        _ => operator::Failure::temporary(error.to_string()),
    })?;
    serde_json::from_slice(&json).map_err(|error| {
        operator::Failure::temporary(format!("its answer cannot be read: {error}"))
    })
}

const TOO_OLD: &str = "its version has no shared tokens; fix: upgrade it, or pass --file";

/// Asks the sites of this machine's node.
pub(super) fn find(arguments: &ConfigArguments) -> Result<Sites, Failure> {
    let refuse = |text: &str| Err(Failure::Input(text.to_owned()));
    if arguments.file().is_none() {
        return refuse(
            "there is no millrace.toml; fix: run this on a machine of the cluster, or pass \
             --config, or edit an access file with --file",
        );
    }
    let config = arguments.load()?;
    if config.access_file.is_none() {
        return refuse(
            "this node has no access rules; fix: write some with --file, and set access.file",
        );
    }
    if !config.admits_nodes() {
        return refuse(
            "this command cannot prove to the node who it is; fix: pass --file, or set \
                       cluster.secret_file",
        );
    }
    if identity::has_removed(&config, config.node.id) {
        return refuse("this node was removed; fix: run this on a machine of the cluster");
    }
    act_as_node(&config)?;
    let number = identity::standing(&config).map_or(0, |it| it.membership.cluster);
    let (own, ids) = (&config.node.public_address, (config.cluster.id.0, number));
    let (world, peers) = (&mut Sockets::new(), identity::peer_addresses(&config));
    let status = stage::once(world, |it| tokens::member(it, own, &peers, ids))?;
    Ok(Sites::ask(world, &status)?)
}
