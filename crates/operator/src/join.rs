//! Asks a running cluster for what `millrace init` needs to make a further node.

pub mod new_node;
pub mod places;

use crate::{Failure, Order, Reply, Running, World, stage};
use millrace_node::init::{Invitation, Purpose, Settings};

/// Asks the running node with the lowest id, so that machines that join together get different ids.
fn invite(
    world: &mut dyn World,
    address: &str,
    purpose: Purpose,
) -> Result<(Invitation, Running), Failure> {
    let cluster = stage::patiently(world, |it| {
        it.node(address)?;
        it.whole_cluster(&[address.to_owned()])
    })?;
    let members = cluster.answering().filter(|(_, it)| !it.waits_to_join());
    let member = members.min_by_key(|(_, it)| it.number() == 0);
    let member = Running::of(member.expect("the cluster has a list"));
    match world.order(&member.recipient(), &Order::Invite(purpose))?? {
        Reply::Invitation(invitation) => Ok((invitation, member)),
        _ => unreachable!("the world gives each order its kind of reply"),
    }
}

/// Takes the cluster's settings. Fails if it needs files that the operator has not chosen.
fn take_settings(
    invitation: &Invitation,
    is_chosen: impl Fn(&str) -> bool,
    settings: &mut Settings,
) -> Result<(), Failure> {
    let missing = invitation
        .files
        .iter()
        .filter(|key| !settings.has(key) && !is_chosen(key));
    let flags = String::from_iter(missing.map(|key| format!(" --set {key}=FILE")));
    if !flags.is_empty() {
        return Err(Failure::input(format!(
            "the cluster's nodes have secrets or certificates that this one lacks; fix: pass its \
             join.token as --token-file; if it has none, bring them here and add{flags}"
        )));
    }
    if !invitation.kafka.is_empty() {
        settings.listen_for_kafka();
    }
    for (key, value) in invitation.settings.iter().chain(&invitation.kafka) {
        settings.set(key, value)?;
    }
    Ok(())
}
