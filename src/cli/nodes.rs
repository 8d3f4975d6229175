//! The nodes that a command talks to, and their status.
//!
//! Every command takes several nodes and works while one of them answers: `--node A --node B`,
//! `--node A,B`, or the variable `MILLRACE_NODES`. All are asked at the same time, so a dead host
//! costs nothing as long as another node answers.

use super::credentials::credentials;
use super::{Failure, node_address};
use clap::Args;
use millrace::client::driver::blocking::Client;
use serde_json::Value;
use std::sync::mpsc;
use std::thread;

/// The nodes to ask.
#[derive(Args, Clone, Debug)]
pub(super) struct Nodes {
    /// Client addresses of the nodes to ask; separate them with commas or repeat the option.
    #[arg(
        long = "node",
        visible_alias = "nodes",
        value_name = "HOST:PORT",
        required = true
    )]
    #[arg(env = "MILLRACE_NODES", value_delimiter = ',', value_parser = node_address)]
    pub(super) addresses: Vec<String>,
}

/// A node that answered.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    /// Where it was asked.
    pub(super) address: String,
    /// Its status, as JSON.
    pub(super) status: Value,
}

impl Nodes {
    /// The node that answers first.
    pub(super) fn first(&self) -> Result<Answer, Failure> {
        let (sender, answers) = mpsc::channel();
        for address in self.addresses.clone() {
            let sender = sender.clone();
            thread::spawn(move || {
                let said = status(&address);
                // The send fails if another node answered first and the receiver is gone.
                let _ = sender.send((address, said));
            });
        }
        drop(sender);
        let mut errors = Vec::new();
        for (address, said) in answers {
            match said {
                Ok(status) => return Ok(Answer { address, status }),
                Err(why) => errors.push(why),
            }
        }
        Err(Failure::Failed(errors.join("; ")))
    }

    /// Runs an action on each node and reports failures on standard error. Fails only if all nodes
    /// fail.
    pub(super) fn each(
        &self,
        mut act: impl FnMut(&str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut errors = Vec::new();
        for address in &self.addresses {
            match act(address) {
                Ok(()) => {}
                Err(Failure::Failed(why)) => errors.push(why),
                Err(bad_input) => return Err(bad_input),
            }
        }
        if errors.len() == self.addresses.len() {
            return Err(Failure::Failed(errors.join("; ")));
        }
        for why in errors {
            eprintln!("millrace: {why}");
        }
        Ok(())
    }
}

/// The status of a node as it sends it, or why there is none.
pub(super) fn status_text(address: &str) -> Result<String, String> {
    let said = Client::connect_with(address, &credentials()).and_then(|mut client| client.status());
    said.map_err(|error| error.to_string())
}

/// The status of a node, or why there is none.
pub(super) fn status(address: &str) -> Result<Value, String> {
    let text = status_text(address)?;
    serde_json::from_str(&text)
        .map_err(|error| format!("{address}: its status is not JSON: {error}"))
}

/// The statuses of several nodes, asked at the same time, in the order of the addresses.
pub(super) fn statuses(addresses: &[String]) -> Vec<Result<Value, String>> {
    thread::scope(|scope| {
        let asked = addresses
            .iter()
            .map(|address| scope.spawn(|| status(address)));
        let asked: Vec<_> = asked.collect();
        let ended = "asking a node never panics";
        asked
            .into_iter()
            .map(|one| one.join().expect(ended))
            .collect()
    })
}

/// The client address of member `node`, from the member list in `status`.
pub(super) fn address_of(status: &Value, node: u64) -> Option<String> {
    let members = status["members"].as_array()?;
    let member = members.iter().find(|member| member["node"] == node)?;
    member["address"].as_str().map(str::to_owned)
}
