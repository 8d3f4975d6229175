//! `millrace secrets replace`: gives all nodes of all sites a new secret and operator's token.
//!
//! Every node takes a step before any node takes the next, so the nodes always accept each other,
//! and each `operator.token` always works. The command may end anywhere, and be repeated.
//! `node/src/security/secret_change.rs` has a node's part.

use super::{Holder, Sites, change};
use crate::{Failure, Order, World};
use millrace_node::security::rules::hash;
use millrace_node::security::secret_change::{NewSecret, operator_token};
use millrace_wire::body;
use millrace_wire::body::SecretStep;
use millrace_wire::grants::Grant;

const OPERATOR: &str = "operator";

/// The grant of a token that replaces `operator.token`.
pub(crate) fn operator_grant(token: &str) -> Grant {
    Grant {
        hash: hash(token.as_bytes()),
        name: OPERATOR.to_owned(),
        rights: "append read cursors status control".to_owned(),
        ..Grant::default()
    }
}

/// One change of the secret.
pub struct Replacement<'a> {
    sites: &'a mut Sites,
    secret: NewSecret,
}

impl Replacement<'_> {
    /// Checks that every node can take part. The command acts as the node at the address `own`.
    pub fn new<'a>(
        sites: &'a mut Sites,
        own: &str,
        secret: NewSecret,
    ) -> Result<Replacement<'a>, Failure> {
        if sites.is_partial {
            return Err(Failure::new(
                "with tls.node_ca_file, other sites take no orders from this one; fix: change the \
                 secret as operating/by-hand.md in the manual says"
                    .to_owned(),
            ));
        }
        let title = "these nodes would be locked out; fix: start or remove them, and run `millrace \
                     secrets replace`";
        change::fail_for_silent(sites, title)?;
        sites.check()?;
        // The own node begins first and ends last, so its stored change tells a repeat what to do.
        let Some(at) = sites.holders.iter().position(|it| it.to.address == own) else {
            let text = "this machine has left the cluster; fix: run `millrace secrets replace` on \
                        a member";
            return Err(Failure::new(text.to_owned()));
        };
        sites.holders.swap(0, at);
        Ok(Replacement { sites, secret })
    }

    /// Makes every node accept the new secret and the new token, beside the old ones.
    pub fn announce(&mut self, world: &mut dyn World) -> Result<(), Failure> {
        self.give(world, SecretStep::Accept)?;
        if self.operators().is_empty() {
            return Ok(());
        }
        self.store(world, &[self.grant()])
    }

    /// Makes every node use the new ones, and then refuse the old ones. Returns how many they are.
    pub fn complete(&mut self, world: &mut dyn World) -> Result<usize, Failure> {
        self.give(world, SecretStep::Use)?;
        let (all, new) = (self.operators(), self.grant().hash);
        let old = all.iter().filter(|it| it.hash != new).map(Grant::revoked);
        self.store(world, &Vec::from_iter(old))?;
        self.sites.holders.rotate_left(1);
        self.give(world, SecretStep::Retire)?;
        Ok(self.sites.holders.len())
    }

    fn grant(&self) -> Grant {
        operator_grant(&operator_token(&self.secret))
    }

    /// Revoked tokens count too: some node may not have stored that yet.
    fn operators(&self) -> Vec<Grant> {
        let all = self.sites.tokens();
        Vec::from_iter(all.iter().filter(|it| it.name == OPERATOR).cloned())
    }

    fn store(&mut self, world: &mut dyn World, entries: &[Grant]) -> Result<(), Failure> {
        self.sites.store(world, entries)?;
        let title = "the change has stopped halfway; fix: run `millrace secrets replace` once \
                     these nodes answer";
        change::fail_for_silent(self.sites, title)
    }

    /// Gives one node after the other a step.
    fn give(&mut self, world: &mut dyn World, step: SecretStep) -> Result<(), Failure> {
        let secret = self.secret;
        let order = Order::NewSecret(body::NewSecret { step, secret });
        for holder in &self.sites.holders {
            let answer = Holder::new(holder.to.clone(), &world.order(&holder.to, &order)?);
            let refusal = answer
                .list
                .map_or_else(|why| Some(why.text), |it| it.refuses);
            if let Some(why) = refusal {
                return Err(Failure::new(format!(
                    "{}: {why}\nThe nodes work on, and still accept the old secret. Afterwards \
                     run `millrace secrets replace`.",
                    holder.name()
                )));
            }
        }
        Ok(())
    }
}
