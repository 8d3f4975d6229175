//! Changes the tokens of all nodes and sites, in the name of this machine's node.
//!
//! The command gives a change only to the nodes of its own cluster. Other sites fetch it themselves
//! (`node/src/runtime/peers/grants.rs`), and the command watches until they have stored it.

pub mod change;
pub mod close;
pub mod secrets;

use crate::stage::{self, SHORT_PAUSE};
use crate::{Failure, Line, Next, Order, Outcome, Recipient, Reply, Step, Stop, Survey, World};
use millrace_node::security::grants::TokenList;
use millrace_node::status::problems::StarNode;
use millrace_node::status_json::Status;
use millrace_wire::grants::{Grant, Grants};
use std::time::Duration;

/// How long a change may take to reach the other sites. Their nodes may have to reconnect first.
const SPREAD: Duration = Duration::from_secs(15);

/// A node of any site, and its last answer.
struct Holder {
    to: Recipient,
    list: Result<TokenList, Failure>,
}

/// The nodes of all sites that share their tokens.
pub struct Sites {
    /// The id of this machine's cluster.
    own: u32,
    holders: Vec<Holder>,
    /// There are further sites, with tokens of their own.
    is_partial: bool,
}

/// The tokens in these answers. A revocation beats the access file too.
pub(crate) fn merged<'a>(lists: impl Iterator<Item = &'a TokenList>) -> Grants {
    lists
        .flat_map(|it| it.stored.iter().chain(&it.of_file))
        .map(|it| it.0.clone())
        .collect()
}

impl Holder {
    fn new(to: Recipient, outcome: &Outcome) -> Holder {
        let list = match outcome {
            Ok(Reply::Tokens(list)) if list.ids == (to.cluster, to.node) => Ok(list.clone()),
            Ok(_) => Err(Failure::temporary(format!(
                "another node answers at {}",
                to.address
            ))),
            Err(why) => Err(why.clone()),
        };
        Holder { to, list }
    }

    fn name(&self) -> StarNode {
        let Recipient { cluster, node, .. } = self.to;
        StarNode { cluster, node }
    }

    fn lacks(&self, entries: &[Grant]) -> bool {
        self.list.as_ref().is_ok_and(|list| {
            let stored = Grants::from_iter(list.stored.iter().map(|it| it.0.clone()));
            !entries.iter().all(|it| stored.covers(it))
        })
    }
}

impl Sites {
    /// Asks every node of every site that shares the tokens of the node with this `status`.
    pub fn ask(world: &mut dyn World, status: &Status) -> Result<Sites, Failure> {
        let own = status.cluster;
        let mut nodes = Vec::from_iter(status.members.iter().map(|it| (own, it.node, &it.address)));
        let mut is_partial = false;
        let sites = status
            .star
            .iter()
            .flat_map(|it| &it.clusters)
            .filter(|it| !it.removed);
        if sites.clone().any(|it| it.id == own) {
            for site in sites.filter(|it| it.id != own) {
                if status.security.own_grants {
                    let id = site.id;
                    let text = format!("with tls.node_ca_file, cluster {id} has its own tokens");
                    world.say(Line::Note(text))?;
                    is_partial = true;
                } else {
                    nodes.extend(site.nodes.iter().map(|it| (site.id, it.id, &it.address)));
                }
            }
        }
        let orders = Vec::from_iter(nodes.into_iter().map(|(cluster, node, address)| {
            let to = Recipient {
                address: address.clone(),
                cluster,
                node,
                admin: None,
            };
            (to, Order::Tokens(Vec::new()))
        }));
        let answers = world.orders(&orders)?.into_iter().zip(orders);
        let holders = answers.map(|(it, (to, _))| Holder::new(to, &it)).collect();
        Ok(Sites {
            own,
            holders,
            is_partial,
        })
    }

    fn lists(&self) -> impl Iterator<Item = &TokenList> {
        self.holders.iter().flat_map(|it| &it.list)
    }

    /// Every token that any node knows.
    pub fn tokens(&self) -> Grants {
        merged(self.lists())
    }

    /// The same without the tokens of the access files.
    fn stored(&self) -> Grants {
        let rows = self.lists().flat_map(|it| &it.stored);
        rows.map(|it| it.0.clone()).collect()
    }

    /// The tokens of the access files alone.
    fn of_files(&self) -> Grants {
        let rows = self.lists().flat_map(|it| &it.of_file);
        rows.map(|it| it.0.clone()).collect()
    }

    /// One line for each node that does not answer.
    fn silent(&self) -> Vec<String> {
        let line = |it: &Holder| Some(format!("{}: {}", it.name(), it.list.as_ref().err()?));
        self.holders.iter().filter_map(line).collect()
    }

    /// Fails if a node that answers could not keep a change.
    fn check(&self) -> Result<(), Failure> {
        for holder in &self.holders {
            let refusal = match &holder.list {
                Ok(list) => list.refuses.as_ref(),
                Err(why) => (!why.is_temporary()).then_some(&why.text),
            };
            if let Some(why) = refusal {
                return Err(Failure::new(format!(
                    "nothing was changed: {}: {why}",
                    holder.name()
                )));
            }
        }
        Ok(())
    }

    /// Waits until all nodes that answer have stored the entries, and returns how many they are.
    fn store(&mut self, world: &mut dyn World, entries: &[Grant]) -> Result<usize, Failure> {
        self.check()?;
        stage::run(world, |survey| self.next(survey, entries))
    }

    fn next(&mut self, survey: &Survey, entries: &[Grant]) -> Next<usize> {
        let asked = self.holders.iter_mut().filter(|it| it.lacks(entries));
        for (holder, ((to, _), outcome)) in asked.zip(&survey.given) {
            assert_eq!(holder.to.address, to.address, "outcomes keep their order");
            *holder = Holder::new(to.clone(), outcome);
        }
        let lacking = Vec::from_iter(self.holders.iter().filter(|it| it.lacks(entries)));
        let order = |it: &&Holder| {
            let is_own = it.to.cluster == self.own;
            let given = if is_own { entries } else { &[] };
            (it.to.clone(), Order::Tokens(given.to_vec()))
        };
        let orders = lacking.iter().map(order).collect();
        match self.lists().count() {
            0 => Err(self.silent().join("\n").into()),
            count if lacking.is_empty() => Ok(Step::Done(count)),
            _ if survey.elapsed >= SPREAD => Err(not_stored(&lacking).into()),
            _ if survey.given.is_empty() => Ok(Step::give(orders, Duration::ZERO)),
            _ => Ok(Step::give(orders, SHORT_PAUSE)),
        }
    }
}

fn not_stored(lacking: &[&Holder]) -> Failure {
    let line = |it: &&Holder| {
        let problem = it.list.as_ref().ok().and_then(|it| it.problem.as_deref());
        let apart = "it gets no tokens from this site; fix: see `millrace star show`";
        format!(
            "{} has not stored the change: {}, and repeat this",
            it.name(),
            problem.unwrap_or(apart)
        )
    };
    Failure::new(Vec::from_iter(lacking.iter().map(line)).join("\n"))
}

/// The status of the node at `own`, or else of a peer with this cluster id and number.
pub fn member(
    survey: &Survey,
    own: &str,
    peers: &[String],
    (cluster, number): (u32, u64),
) -> Result<Status, Stop> {
    let is_member = |it: &Status| it.cluster == cluster && !it.waits_to_join() && !it.is_shut_out();
    let why = match survey.status(own)? {
        Ok(own) if is_member(&own) => return Ok(own),
        Ok(_) => {
            let text = "this node is no member of a cluster; fix: run this on one that is";
            return Err(Failure::input(text.to_owned()).into());
        }
        Err(error) => error.why,
    };
    let mut peers = survey.statuses(peers)?.into_iter().flatten();
    let peer = peers.find(|it| is_member(it) && it.number() == number);
    Ok(peer.ok_or(why)?)
}
