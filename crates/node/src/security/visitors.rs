//! Remembers the hosts whose clients would lose their access if an open node were closed.
//!
//! `pass.rs` reports them, and `millrace close` shows them.

use super::grants::now_s;
use super::reload::lock;
use millrace_wire::limits::VISITOR_HOSTS;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};

/// What a caller has come without.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Lack {
    /// A token or a known certificate.
    Token,
    /// TLS; it has a token.
    Tls,
}

/// The callers of one host that lack the same.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Visitor {
    /// The unspecified address stands for all hosts that found the table full.
    pub host: IpAddr,
    /// What they lack.
    pub lacks: Lack,
    /// Their open connections.
    pub connections: u64,
    /// Seconds since the last of them came or left.
    pub idle_s: u64,
}

type Key = (IpAddr, Lack);

#[derive(Debug, Default)]
struct Seen {
    connections: u64,
    at_s: u64,
}

/// All visitors since the node has started.
#[derive(Clone, Debug, Default)]
pub(super) struct Visitors(Arc<Mutex<BTreeMap<Key, Seen>>>);

/// Counts as a connection until it is dropped.
#[derive(Debug)]
pub(super) struct Visit(Visitors, Key);

impl Visitors {
    pub(super) fn enter(&self, host: IpAddr, lacks: Lack) -> Visit {
        let (mut all, mut key) = (lock(&self.0), (host, lacks));
        if all.len() >= VISITOR_HOSTS && !all.contains_key(&key) {
            key.0 = Ipv4Addr::UNSPECIFIED.into();
        }
        let seen = all.entry(key).or_default();
        (seen.connections, seen.at_s) = (seen.connections + 1, now_s());
        Visit(self.clone(), key)
    }

    pub(super) fn list(&self) -> Vec<Visitor> {
        let visitor = |((host, lacks), seen): (&Key, &Seen)| Visitor {
            host: *host,
            lacks: *lacks,
            connections: seen.connections,
            idle_s: now_s().saturating_sub(seen.at_s),
        };
        lock(&self.0).iter().map(visitor).collect()
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let mut all = lock(&self.0.0);
        let seen = all.get_mut(&self.1).expect("no host is forgotten");
        (seen.connections, seen.at_s) = (seen.connections - 1, now_s());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_beyond_the_limit_share_one_row() {
        let visitors = Visitors::default();
        let hosts = (1..=VISITOR_HOSTS as u32 + 50).map(|it| Ipv4Addr::from(it).into());
        let mut visits = Vec::from_iter(hosts.map(|host| visitors.enter(host, Lack::Token)));
        visits.pop();
        let list = visitors.list();
        assert_eq!(list.len(), VISITOR_HOSTS + 1);
        assert!(list[0].host.is_unspecified());
        assert_eq!(list[0].connections, 49);
    }
}
