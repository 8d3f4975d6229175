//! `millrace replace NODE`: reads the new machine's files for `operator/src/replace.rs`.

use super::sockets::{OwnNode, Sockets};
use super::times::seconds;
use super::{ConfigArguments, Failure};
use clap::Args;
use millrace::config::NodeList;
use millrace::datadir::identity;
use millrace::operator::replace::{self, Machine};
use millrace::runtime::replace::membership;
use std::process::ExitCode;
use std::time::Duration;

/// Arguments of `replace`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The id of the node that is replaced; the configuration must be that node's.
    node: u32,
    #[command(flatten)]
    config: ConfigArguments,
    /// Seconds to wait until the new node has all records.
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    #[arg(value_parser = seconds(0, u64::MAX))]
    wait: u64,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let config = arguments.config.load()?;
    let node = config.node.id;
    if node.0 != arguments.node {
        let text = format!(
            "replace: the configuration is that of node {node}, not of node {}; fix: run it on \
             the new machine, with the configuration that its node starts with",
            arguments.node
        );
        return Err(Failure::Input(text));
    }
    if !identity::node_list(&config).has_peers() {
        return Err(replace::without_peers(node, config.cluster.join).into());
    }
    let security = super::credentials::act_as_node(&config)?;
    let membership = membership(&config)?;
    let machine = Machine {
        cluster: config.cluster.id.0,
        node: node.0,
        address: config.node.public_address.clone(),
        disk: membership.disk,
        list: membership.list.clone(),
        seeds: identity::peer_addresses(&config),
        peers: &|stored| {
            let list = NodeList::new(&config, stored);
            list.peers().map(|(id, at)| (id, at.to_owned())).collect()
        },
        has_node_ca: config.tls.node_ca_file.is_some(),
        names_other_host: security.names_other_host(),
    };
    let mut world = Sockets::of_node(OwnNode {
        config: config.clone(),
        security,
        membership,
    });
    replace::run(&mut world, &machine, Duration::from_secs(arguments.wait))?;
    Ok(ExitCode::SUCCESS)
}
