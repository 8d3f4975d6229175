//! Checks the credit counters at both ends of each link of an idle cluster.
//!
//! With nothing in flight, sender and receiver must agree and the whole window must be available.
//! The counters are cumulative, so any record or byte that was lost or counted twice shows.
//! `chaos/mod.rs` uses this check.

use std::fmt::Write as _;

use loadgen::Failure;
use loadgen::net::nodes::{Books, NodeStatus};
use loadgen::output::grouped;
use millrace_node::status_json::LinkState;
use millrace_wire::limits::{INITIAL_CREDIT, INITIAL_CREDIT_BYTES};
use serde::Serialize;

/// One link at the end, as both of its ends see it.
#[derive(Clone, Debug, Serialize)]
pub struct Account {
    /// The shard whose log the link carries.
    pub shard: u64,
    /// The sending node.
    pub leader: u64,
    /// The receiving node.
    pub follower: u64,
    /// What the leader calls its state.
    pub status: LinkState,
    /// Data connections since the start.
    pub connections: u64,
    /// What the leader has spent and may spend on this connection.
    pub sender: Option<Books>,
    /// What the follower saw arrive on it and granted.
    pub receiver: Option<Books>,
    /// Records and bytes that the follower has not disposed of.
    pub held: Option<[u64; 2]>,
}

/// The books of each link at both of its ends.
pub fn all(addresses: &[String]) -> Result<Vec<Account>, Failure> {
    let ask = |address: &String| NodeStatus::ask(address).map_err(Failure::failed);
    let statuses: Vec<NodeStatus> = addresses.iter().map(ask).collect::<Result<_, _>>()?;
    let mut accounts = Vec::new();
    for leader in &statuses {
        for link in leader.links() {
            let follower = statuses.iter().find(|status| status.node() == link.peer);
            let account = follower.and_then(|status| status.receiver(link.shard));
            accounts.push(Account {
                shard: link.shard,
                leader: leader.node(),
                follower: link.peer,
                status: link.status,
                connections: link.connections,
                sender: leader.sender(link.shard, link.peer),
                receiver: account.map(|(books, _)| books),
                held: account.map(|(_, held)| held),
            });
        }
    }
    Ok(accounts)
}

impl Account {
    /// The first check that this link fails, as a sentence.
    pub fn failure(&self) -> Option<String> {
        let link = format!(
            "shard {} of node {} to node {}",
            self.shard, self.leader, self.follower
        );
        let (Some(sender), Some(receiver), Some(held)) = (self.sender, self.receiver, self.held)
        else {
            return Some(format!("{link}: a node reports no credit counters"));
        };
        let window = [INITIAL_CREDIT, INITIAL_CREDIT_BYTES];
        let room = [0, 1].map(|unit| sender.limit[unit].wrapping_sub(sender.used[unit]));
        if self.status != LinkState::Replicating {
            return Some(format!("{link}: {} at the end", self.status));
        }
        if sender != receiver {
            return Some(format!(
                "{link}: {sender:?} at the leader, {receiver:?} at the follower"
            ));
        }
        if room != window || held != [0, 0] {
            let text = format!("credit is {room:?} of {window:?}, with {held:?} in use");
            return Some(format!("{link}: with nothing in flight {text}"));
        }
        None
    }
}

/// All of them for people.
pub fn table(accounts: &[Account]) -> String {
    let mut out = format!(
        "{:<8} {:>7} {:>9} {:>12} {:>18} {:>20} {:>20}  {}\n",
        "shard",
        "leader",
        "follower",
        "connections",
        "spent records",
        "spent bytes",
        "room bytes",
        "books"
    );
    for account in accounts {
        let books = account.sender.unwrap_or_default();
        let _ = writeln!(
            out,
            "{:<8} {:>7} {:>9} {:>12} {:>18} {:>20} {:>20}  {}",
            account.shard,
            account.leader,
            account.follower,
            account.connections,
            grouped(books.used[0]),
            grouped(books.used[1]),
            grouped(books.limit[1].saturating_sub(books.used[1])),
            if account.failure().is_none() {
                "exact"
            } else {
                "DIFFER"
            }
        );
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(change: impl FnOnce(&mut Account)) -> Option<String> {
        let books = Books {
            used: [500, 8192],
            limit: [500 + INITIAL_CREDIT, 8192 + INITIAL_CREDIT_BYTES],
        };
        let mut account = Account {
            shard: 0,
            leader: 1,
            follower: 2,
            status: LinkState::Replicating,
            connections: 6,
            sender: Some(books),
            receiver: Some(books),
            held: Some([0, 0]),
        };
        change(&mut account);
        account.failure()
    }

    #[test]
    fn exact_accounts_hold() {
        assert_eq!(failure(|_| ()), None);
    }

    #[test]
    fn each_failure_is_named() {
        let fails = |change: fn(&mut Account), words: &str| {
            let failure = failure(change).expect(words);
            assert!(failure.contains(words), "{failure}");
        };
        // One record lost on the way: the sender has spent it, the receiver never saw it.
        let lost = |it: &mut Account| it.receiver.as_mut().expect("books").used[0] -= 1;
        fails(lost, "to node 2: Books");
        // Both agree, and a page of the window is gone.
        let leaked = |it: &mut Account| {
            for books in [&mut it.sender, &mut it.receiver] {
                books.as_mut().expect("books").limit[1] -= 4096;
            }
        };
        fails(leaked, "[262144, 33550336] of [262144, 33554432]");
        fails(|it| it.held = Some([1, 0]), "with [1, 0] in use");
        fails(|it| it.receiver = None, "reports no credit counters");
        fails(|it| it.status = LinkState::Paused, "paused at the end");
    }
}
