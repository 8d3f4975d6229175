//! Checks a `host:port` of the configuration, without asking a name server.

use super::ConfigError;
use super::check::Checked;
use super::keys::{KEYS, variable};
use std::net::Ipv6Addr;

const EXAMPLE: &str = "10.0.0.1:7000";

/// Host and port of `host:port`.
pub(crate) fn split_address<'a>(key: &str, address: &'a str) -> Checked<(&'a str, u16)> {
    split(address).ok_or_else(|| {
        let (rule, fix) = explain(key, address);
        ConfigError::new(key, address, rule, fix)
    })
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let ip = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let ip = ip.unwrap_or(host);
    // A zone follows a link-local address.
    let ip = ip.split_once('%').map_or(ip, |(ip, _)| ip);
    (is_host_name(host) || ip.parse::<Ipv6Addr>().is_ok()).then_some((host, port))
}

/// Whether this can be a host's name or IPv4 address.
pub(super) fn is_host_name(text: &str) -> bool {
    let is_known = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    !text.is_empty() && text.bytes().all(is_known)
}

/// The rule that an address breaks, and the fix. Many come from Kafka's `advertised.listeners`.
fn explain(key: &str, address: &str) -> (&'static str, String) {
    let first = address.split(',').next().unwrap_or_default();
    let bare = first.split_once("://").map_or(first, |(_, rest)| rest);
    let bare = bare.trim().trim_end_matches('/');
    let mut fix = match split(bare) {
        Some(_) => format!("write \"{bare}\""),
        None => format!("write for example {EXAMPLE}"),
    };
    let rule = if address.contains(['$', '{']) {
        if KEYS.iter().any(|it| it.name == key) {
            fix = format!("write the host itself, or set {}", variable(key));
        }
        "must be host:port, and variables are not replaced here"
    } else if first != address {
        "must be one host:port, not a list"
    } else if address.contains("://") {
        "must be host:port, without a protocol"
    } else {
        "must be host:port, with a name or an IP address and a port from 1 to 65535"
    };
    (rule, fix)
}
