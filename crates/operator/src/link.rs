//! `millrace link`: gives each named node an order about its links.
//!
//! A pause covers all links between two nodes, in both directions, until `resume` or a restart.

use crate::{Ended, Failure, Order, Recipient, World, stage};

/// Fails if a node that runs has not carried out the order.
pub fn run(world: &mut dyn World, addresses: &[String], order: &Order) -> Result<(), Failure> {
    // A node has no link to itself, so the peer is skipped if several nodes are named.
    let skipped = match order {
        Order::PauseLink(peer) | Order::ResumeLink(peer) if addresses.len() > 1 => Some(*peer),
        _ => None,
    };
    let (mut refusals, mut silent, mut is_done) = (Vec::new(), Vec::new(), false);
    for (address, answer) in addresses.iter().zip(world.statuses(addresses)?) {
        match answer {
            Ok(status) if Some(status.node) == skipped => {}
            Ok(status) => {
                let to = Recipient::new(address, &status);
                match Ended::sift(stage::order_aloud(world, &to, order))? {
                    Ok(()) => is_done = true,
                    Err(why) => refusals.push(why.text),
                }
            }
            Err(error) if error.is_refusal => refusals.push(error.why),
            // A node that is down needs no order: none outlasts a restart.
            Err(error) => silent.push(error.why),
        }
    }
    if is_done && refusals.is_empty() {
        return Ok(stage::note_all(world, silent)?);
    }
    refusals.extend(silent);
    if let Some(peer) = skipped
        && refusals.is_empty()
    {
        refusals.push(format!(
            "every address leads to node {peer}; fix: name another node"
        ));
    }
    Err(Failure::new(refusals.join("; ")))
}
