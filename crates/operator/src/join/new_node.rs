//! The steps of `millrace init`, in the order in which a mistake costs least.
//!
//! Everything that can be refused comes before the one step that the cluster remembers: the
//! reservation of an id. `places.rs` finds where the node belongs. The command owns the files, and
//! removes them after a failure.

use super::places::{self, BackedUp, Place};
use super::{invite, take_settings};
use crate::{Failure, Kind, Running, World};
use millrace_node::config::Config;
use millrace_node::init::{Invitation, Purpose, Settings};
use millrace_node::local::OPERATOR_TOKEN;
use std::collections::BTreeMap;

/// The file that holds all secrets of a cluster that `init` has founded.
pub const JOIN_TOKEN: &str = "join.token";

/// The files of the new node.
pub trait Machine {
    /// Makes the secrets of a new cluster.
    fn make_secrets(&mut self, settings: &mut Settings) -> Result<(), Failure>;

    /// Takes the secrets of a running cluster, with which the world then asks it.
    fn take_secrets(&mut self, settings: &mut Settings) -> Result<(), Failure>;

    /// Writes the access file.
    fn write_rules(&mut self, rules: &str, settings: &mut Settings) -> Result<(), Failure>;

    /// Writes or replaces the configuration, and tries what a start would refuse because of it.
    fn write_config(&mut self, text: &str) -> Result<Config, Failure>;

    /// Whether the node at `address` refuses the new node's secret. Any other failure to connect
    /// says nothing about the secret.
    fn is_secret_refused(&mut self, config: &Config, address: &str) -> Result<bool, Failure>;
}

/// Which cluster the node is for.
pub enum Role<'a> {
    /// A new one, perhaps from a backup.
    Founder(Option<BackedUp>),
    /// The one that runs at this address, perhaps with the id of a lost node.
    Member(&'a str, Option<u32>),
    /// A new site with these addresses, which mirrors the cluster at this address.
    Mirror(&'a str, &'a [String]),
}

/// What the operator has asked for.
pub struct Request<'a> {
    /// `--address`.
    pub address: &'a str,
    /// `--from-backup`, `--join` or `--mirror-of`.
    pub role: Role<'a>,
    /// `--set`.
    pub chosen: &'a [(String, String)],
}

/// Writes secrets and configuration. Returns that, and the invitation of a running cluster.
pub fn run(
    world: &mut dyn World,
    machine: &mut dyn Machine,
    request: &Request<'_>,
    mut settings: Settings,
) -> Result<(Config, Option<Invitation>), Failure> {
    let ((id, mut nodes), invitation) = find_place(world, machine, request, &mut settings)?;
    for (key, value) in request.chosen {
        settings.set(key, value)?;
    }
    // A new machine may have the address of a dead one.
    nodes.retain(|_, address| address != request.address);
    let file = |id| {
        let mut nodes = nodes.clone();
        nodes.insert(id, request.address.to_owned());
        settings.clone().into_file(id, &nodes)
    };
    let mut config = machine.write_config(&file(id))?;
    if let Role::Member(asked, _) | Role::Mirror(asked, _) = request.role {
        check_secret(machine, &config, asked)?;
    }
    if let Role::Member(asked, None) = request.role {
        // Another machine may have taken the first id by now.
        let (reserved, _) = ask_cluster(world, asked, Purpose::NewId)?;
        config = machine.write_config(&file(reserved.id))?;
    }
    Ok((config, invitation))
}

fn find_place(
    world: &mut dyn World,
    machine: &mut dyn Machine,
    request: &Request<'_>,
    settings: &mut Settings,
) -> Result<(Place, Option<Invitation>), Failure> {
    let (asked, purpose) = match &request.role {
        Role::Founder(backup) => {
            machine.make_secrets(settings)?;
            if let Some(backup) = backup {
                places::of_backup(world, request.address, backup, settings)?;
            }
            return Ok(((1, BTreeMap::new()), None));
        }
        Role::Member(asked, None) => (asked, Purpose::Preview),
        Role::Member(asked, Some(_)) | Role::Mirror(asked, _) => (asked, Purpose::Settings),
    };
    machine.take_secrets(settings)?;
    let (invitation, Running { status, .. }) = ask_cluster(world, asked, purpose)?;
    let is_chosen = |key: &str| request.chosen.iter().any(|(name, _)| name == key);
    take_settings(&invitation, is_chosen, settings)?;
    if let Some(rules) = &invitation.rules
        && !is_chosen("access.file")
    {
        machine.write_rules(rules, settings)?;
    }
    let place = match request.role {
        Role::Member(_, id) => places::in_cluster(world, id, &invitation, &status, settings)?,
        Role::Mirror(_, site) => places::in_new_site(request.address, site, &status, settings)?,
        Role::Founder(_) => unreachable!("a founder asks nobody"),
    };
    Ok((place, Some(invitation)))
}

fn ask_cluster(
    world: &mut dyn World,
    address: &str,
    purpose: Purpose,
) -> Result<(Invitation, Running), Failure> {
    invite(world, address, purpose).map_err(|why| match why.kind {
        Kind::Ended => why,
        _ => Failure::new(format!(
            "{why}\nNothing was written. --join takes the --address of a running node, and \
             --token-file the {JOIN_TOKEN} of its cluster. If the secrets were replaced since, put \
             a member's `secret` and {OPERATOR_TOKEN} beside that file."
        )),
    })
}

/// The secret in a copy of the join token may have been replaced.
fn check_secret(machine: &mut dyn Machine, config: &Config, address: &str) -> Result<(), Failure> {
    // With a CA of nodes, only members may try a secret.
    if config.tls.node_ca_file.is_none() && machine.is_secret_refused(config, address)? {
        return Err(Failure::new(format!(
            "nothing was written: the node at {address} has another secret than {JOIN_TOKEN}; \
             fix: copy that node's secret to a file `new` here, and add --set \
             cluster.secret_file=new"
        )));
    }
    Ok(())
}
