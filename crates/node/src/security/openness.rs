//! Who is served without a token, and the check that a node is open only on purpose.
//!
//! A node is *open* while `access.insecure` is set and `millrace close` has not run. Otherwise only
//! its own Unix user may come without a token, at a port that listens only on loopback. `pass.rs`
//! applies this to each caller.

use super::Security;
use super::rules::{ANONYMOUS, Need};
use crate::config::{Config, ConfigError, TlsMode};
use crate::reactor::names;
use millrace_http::own_user::is_own_user;
use millrace_wire::grants::Grant;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Where a connection comes from.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    pub(super) host: IpAddr,
    pub(super) is_own_user: bool,
}

impl Source {
    /// The source of a connection from `peer`, which the port bound to `listener` has accepted.
    pub fn new(security: &Security, listener: SocketAddr, peer: SocketAddr) -> Source {
        let is_admitted = security.config.admits.own_user;
        Source {
            host: peer.ip().to_canonical(),
            is_own_user: is_admitted && is_own_user(listener, peer),
        }
    }
}

impl Default for Source {
    /// A stranger.
    fn default() -> Source {
        Source {
            host: Ipv4Addr::UNSPECIFIED.into(),
            is_own_user: false,
        }
    }
}

/// The entry that `millrace close` stores among the tokens. No token has this hash, and like every
/// revocation it reaches all sites and is never undone.
pub fn closing() -> Grant {
    Grant {
        hash: ANONYMOUS.to_owned(),
        name: ANONYMOUS.to_owned(),
        is_revoked: true,
        ..Grant::default()
    }
}

/// Refuses to start a node that other machines could use without a token, or with a token in clear.
pub fn check(security: &Security) -> Result<(), ConfigError> {
    let config = &security.config;
    if config.admits.strangers {
        return Ok(());
    }
    let (rules, is_closed) = (security.rules(), security.is_closed());
    let anonymous = rules.as_ref().and_then(|it| it.anonymous());
    for (key, address) in ports(config).filter(|(_, address)| is_public(address)) {
        // Anonymous callers never reach a public bucket, and it may have a token of its own.
        let needs_rules = key != "bucket.listen";
        let (lack, page) = if needs_rules && rules.is_none() {
            ("the node has no access rules", BY_HAND)
        } else if config.tls.clients == TlsMode::Off {
            ("clients have no TLS", BY_HAND)
        } else if is_closed {
            continue;
        } else if needs_rules && anonymous.is_some_and(|it| it.allows(Need::Any)) {
            ("[anonymous] has rights in access.file", CLOSE)
        } else if config.tls.clients == TlsMode::Accept {
            ("clients may come without TLS", CLOSE)
        } else {
            continue;
        };
        let rule = format!("other machines can reach this address, and {lack}");
        let fix = format!(
            "to start as an open node, set `insecure = true` under [access], or pass --set \
             access.insecure=true; {page}"
        );
        return Err(ConfigError::new(key, address, rule, fix));
    }
    Ok(())
}

const CLOSE: &str = "once all nodes run, give each client a token from `millrace token new`, run \
                     `millrace close`, and remove that key";
const BY_HAND: &str = "to close it, see operating/by-hand.md in the manual; a cluster from \
                       `millrace init` is closed from the start";

fn ports(config: &Config) -> impl Iterator<Item = (&'static str, &String)> {
    let bucket = config.bucket.as_ref().and_then(|it| it.listen.as_ref());
    let all = [
        ("node.address", Some(&config.node.address)),
        ("node.admin", config.node.admin.as_ref()),
        ("kafka.listen", config.kafka.as_ref().map(|it| &it.listen)),
        ("bucket.listen", bucket),
    ];
    all.into_iter().filter_map(|(key, it)| Some((key, it?)))
}

/// A name that does not resolve is reported when its port is bound.
fn is_public(address: &str) -> bool {
    let mut found = names::resolve(address).into_iter().flatten();
    found.any(|it| !it.ip().to_canonical().is_loopback())
}
