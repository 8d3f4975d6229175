//! Changes the tokens of all nodes and sites, in the name of this machine's node.
//!
//! The command gives a change only to the nodes of its own cluster. Other sites fetch it themselves
//! (`node/src/runtime/peers/grants.rs`), and the command watches until they have stored it.

use crate::cli::credentials::{act_as_node, credentials};
use crate::cli::nodes::{all_at_once, statuses};
use crate::cli::{ConfigArguments, Failure};
use millrace::Error;
use millrace::client::driver::blocking::Client;
use millrace::datadir::identity;
use millrace::security::grants::{TokenList, now_s};
use millrace::status::problems::StarNode;
use millrace::status_json::Status;
use millrace::wire::code::Code;
use millrace::wire::grants::{Grant, Grants};
use std::time::{Duration, Instant};

/// How long a change may take to reach the other sites. Their nodes may have to reconnect first.
const SPREAD: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A node of any site, and its last answer.
struct Holder {
    name: StarNode,
    address: String,
    list: Result<TokenList, String>,
}

pub(in crate::cli) struct Sites {
    /// The id of this machine's cluster.
    own: u32,
    holders: Vec<Holder>,
}

/// Gives a node these entries, and returns its tokens.
pub(in crate::cli) fn ask(address: &str, entries: &[Grant]) -> Result<TokenList, String> {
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
        }) => TOO_OLD.to_owned(),
        _ => error.to_string(),
    })?;
    serde_json::from_slice(&json).map_err(|error| format!("its answer cannot be read: {error}"))
}

const TOO_OLD: &str = "its version has no shared tokens; fix: upgrade it, or pass --file";

/// The tokens in these answers. A revocation beats the access file too.
pub(in crate::cli) fn merged<'a>(lists: impl Iterator<Item = &'a TokenList>) -> Grants {
    lists
        .flat_map(|it| it.stored.iter().chain(&it.of_file))
        .map(|it| it.0.clone())
        .collect()
}

impl Holder {
    fn ask(&self, entries: &[Grant]) -> Result<TokenList, String> {
        let list = ask(&self.address, entries)?;
        if list.ids != (self.name.cluster, self.name.node) {
            return Err(format!("another node answers at {}", self.address));
        }
        Ok(list)
    }

    fn lacks(&self, entries: &[Grant]) -> bool {
        self.list.as_ref().is_ok_and(|list| {
            let stored = Grants::from_iter(list.stored.iter().map(|it| it.0.clone()));
            !entries.iter().all(|it| stored.covers(it))
        })
    }
}

impl Sites {
    /// Asks every node of every site that shares this cluster's tokens.
    pub(super) fn ask(arguments: &ConfigArguments) -> Result<Sites, Failure> {
        let status = own_status(arguments)?;
        let own = status.cluster;
        let mut nodes = Vec::from_iter(status.members.iter().map(|it| (own, it.node, &it.address)));
        let sites = status
            .star
            .iter()
            .flat_map(|it| &it.clusters)
            .filter(|it| !it.removed);
        if sites.clone().any(|it| it.id == own) {
            for site in sites.filter(|it| it.id != own) {
                if status.security.as_ref().is_some_and(|it| it.own_grants) {
                    eprintln!(
                        "millrace: with tls.node_ca_file, cluster {} has its own tokens",
                        site.id
                    );
                } else {
                    nodes.extend(site.nodes.iter().map(|it| (site.id, it.id, &it.address)));
                }
            }
        }
        let holders = all_at_once(&nodes, |&(cluster, node, address)| {
            let name = StarNode { cluster, node };
            let mut holder = Holder {
                name,
                address: address.clone(),
                list: Err(String::new()),
            };
            holder.list = holder.ask(&[]);
            holder
        });
        Ok(Sites { own, holders })
    }

    fn lists(&self) -> impl Iterator<Item = &TokenList> {
        self.holders.iter().flat_map(|it| &it.list)
    }

    /// Every token that any node knows.
    pub(super) fn tokens(&self) -> Grants {
        merged(self.lists())
    }

    /// The same without the tokens of the access files.
    pub(super) fn stored(&self) -> Grants {
        let rows = self.lists().flat_map(|it| &it.stored);
        rows.map(|it| it.0.clone()).collect()
    }

    /// Warns if an access file lists revoked tokens of this name. A restore would bring them back.
    pub(super) fn warn_of_files(&self, revoked: &str) {
        let (all, listed) = (self.tokens(), self.lists().flat_map(|it| &it.of_file));
        for Grant { name, hash, .. } in Grants::from_iter(listed.map(|it| it.0.clone())).iter() {
            if name == revoked && all.of(hash).is_some_and(|it| !it.is_valid(now_s())) {
                eprintln!(
                    "millrace: warning: the access file still lists the revoked token {} of \
                     {name}; nothing is needed now, but revoke it again after `millrace restore`",
                    super::shown(hash)
                );
            }
        }
    }

    /// One line for each node that does not answer.
    pub(super) fn silent(&self) -> Vec<String> {
        let line = |it: &Holder| Some(format!("{}: {}", it.name, it.list.as_ref().err()?));
        self.holders.iter().filter_map(line).collect()
    }

    /// Fails if a node that answers could not keep a change.
    fn check(&self) -> Result<(), Failure> {
        for holder in &self.holders {
            let refusal = match &holder.list {
                Ok(list) => list.refuses.as_ref(),
                Err(why) => (why == TOO_OLD).then_some(why),
            };
            if let Some(why) = refusal {
                return Err(Failure::Failed(format!(
                    "nothing was changed: {}: {why}",
                    holder.name
                )));
            }
        }
        Ok(())
    }

    /// Waits until all nodes that answer have stored the entries, and returns how many they are.
    pub(super) fn store(&mut self, entries: &[Grant]) -> Result<usize, Failure> {
        self.check()?;
        let until = Instant::now() + SPREAD;
        loop {
            let answers = all_at_once(&self.holders, |it| {
                let given = if it.name.cluster == self.own {
                    entries
                } else {
                    &[]
                };
                it.lacks(entries).then(|| it.ask(given))
            });
            for (holder, answer) in self.holders.iter_mut().zip(answers) {
                if let Some(list) = answer {
                    holder.list = list;
                }
            }
            let lacking = Vec::from_iter(self.holders.iter().filter(|it| it.lacks(entries)));
            match self.lists().count() {
                0 => return Err(Failure::Failed(self.silent().join("\n"))),
                count if lacking.is_empty() => return Ok(count),
                _ if Instant::now() >= until => return Err(not_stored(&lacking)),
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

fn not_stored(lacking: &[&Holder]) -> Failure {
    let line = |it: &&Holder| {
        let problem = it.list.as_ref().ok().and_then(|it| it.problem.as_deref());
        let apart = "it gets no tokens from this site; fix: see `millrace star show`";
        format!(
            "{} has not stored the change: {}, and repeat this",
            it.name,
            problem.unwrap_or(apart)
        )
    };
    Failure::Failed(Vec::from_iter(lacking.iter().map(line)).join("\n"))
}

/// The status of this machine's node, or else of one of its peers.
fn own_status(arguments: &ConfigArguments) -> Result<Status, Failure> {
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
    let is_member =
        |it: &Status| it.cluster == config.cluster.id.0 && !it.waits_to_join() && !it.is_shut_out();
    let why = match crate::cli::nodes::status(&config.node.public_address) {
        Ok(own) if is_member(&own) => return Ok(own),
        Ok(_) => {
            return refuse("this node is no member of a cluster; fix: run this on one that is");
        }
        Err(why) => why,
    };
    let number = identity::standing(&config).map_or(0, |it| it.membership.cluster);
    let mut peers = statuses(&identity::peer_addresses(&config))
        .into_iter()
        .flatten();
    peers
        .find(|it| is_member(it) && it.number() == number)
        .ok_or(Failure::Failed(why))
}
