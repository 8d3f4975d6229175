//! Connects `operator/src/tokens.rs` to the nodes, in the name of this machine's node.

use crate::cli::credentials::{act_as_node, of_node};
use crate::cli::sockets::Sockets;
use crate::cli::{ConfigArguments, Failure};
use clap::Args;
use millrace::Error;
use millrace::client::driver::blocking::Client;
use millrace::datadir::identity;
use millrace::operator::tokens::{self, Sites};
use millrace::operator::{self, stage};
use millrace::security::grants::TokenList;
use millrace::wire::body::{Body, Tokens};
use millrace::wire::grants::{Grant, Grants};
use std::path::PathBuf;

/// The node in whose name a command acts.
#[derive(Args, Debug, Default)]
pub(in crate::cli) struct OwnNode {
    /// The configuration of this machine's node; default: millrace.toml, else
    /// /etc/millrace/node.toml.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl OwnNode {
    pub(in crate::cli) fn arguments(&self) -> ConfigArguments {
        ConfigArguments {
            config: self.config.clone(),
            ..ConfigArguments::default()
        }
    }

    /// Asks the nodes of all sites.
    pub(in crate::cli) fn sites(&self) -> Result<Sites, Failure> {
        find(&self.arguments())
    }
}

/// Gives a node these entries, and returns its tokens.
pub(in crate::cli) fn give(
    address: &str,
    entries: &[Grant],
) -> Result<TokenList, operator::Failure> {
    let mut pieces = Grants::from_iter(entries.to_vec()).news_for(&Grants::default());
    let last = pieces.pop().unwrap_or_default();
    let request = |entries| Body::from(Tokens { entries });
    ask(address, pieces.into_iter().map(request), request(last))
}

/// Sends these requests, and returns the node's tokens after the last one.
pub(in crate::cli) fn ask(
    address: &str,
    earlier: impl IntoIterator<Item = Body>,
    last: Body,
) -> Result<TokenList, operator::Failure> {
    let asked = || -> Result<_, Error> {
        let mut client = Client::connect_with(address, &of_node())?;
        for request in earlier {
            client.tokens(request)?;
        }
        client.tokens(last)
    };
    let json = asked().map_err(|error| operator::Failure::temporary(error.to_string()))?;
    serde_json::from_slice(&json).map_err(|error| {
        operator::Failure::temporary(format!("its answer cannot be read: {error}"))
    })
}

/// Asks the sites of this machine's node.
fn find(arguments: &ConfigArguments) -> Result<Sites, Failure> {
    let refuse = |text: &str| Err(Failure::Input(text.to_owned()));
    if arguments.file().is_none() {
        return refuse(
            "there is no millrace.toml; fix: run this on a machine of the cluster, or pass \
             --config",
        );
    }
    let config = arguments.load()?;
    if config.access_file.is_none() {
        return refuse(
            "this node has no access rules; fix: write some with `millrace token new NAME --file \
             FILE`, and set access.file",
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
    let number = identity::membership(&config).map_or(0, |it| it.list.cluster);
    let (own, ids) = (&config.node.public_address, (config.cluster.id.0, number));
    let (world, peers) = (&mut Sockets::new(), identity::peer_addresses(&config));
    let status = stage::once(world, |it| tokens::member(it, own, &peers, ids))?;
    Ok(Sites::ask(world, &status)?)
}
