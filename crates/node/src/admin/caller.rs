//! Refuses orders (control requests) that come from a web page in an operator's browser.
//!
//! Any page can send a `POST` to any address that the browser can reach. The browser reveals this
//! in `Origin` and `Sec-Fetch-Site`, which pages cannot change (W3C Fetch Metadata). With DNS
//! rebinding both headers look right, but `Host` holds the attacker's domain. So `Host` must be an
//! IP address, a local name, or a name from the configuration. A request without `User-Agent` is
//! not from a browser and may use any `Host`. The millrace commands send no `User-Agent`.
//!
//! Read-only routes accept any `Host`, so a page that uses DNS rebinding can read them.

use crate::config::Config;
use crate::datadir::identity;
use axum::http::header::{HOST, ORIGIN, USER_AGENT};
use axum::http::{HeaderMap, HeaderValue};
use std::net::IpAddr;

/// Host names that the operator has given, such as those of the cluster's nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names(Vec<String>);

impl Names {
    pub(super) fn of(config: &Config) -> Names {
        let list = identity::node_list(config);
        let nodes = list.known().map(|(_, address)| address);
        let own = [config.node.public_address.as_str()];
        let all = nodes.chain(own).chain(config.node.admin.as_deref());
        Names(all.map(host).collect())
    }

    /// These hosts, each with or without a port.
    pub(crate) fn new(hosts: &[String]) -> Names {
        Names(hosts.iter().map(|name| host(name)).collect())
    }

    /// Why a request may not give an order; none if it may.
    pub(super) fn refuse(&self, headers: &HeaderMap) -> Option<String> {
        if let Some(page) = other_page(headers) {
            return Some(format!(
                "a web page of {page} sent this order, and it was not carried out; fix: if you \
                 meant to send it, use `millrace` or curl; otherwise close that page"
            ));
        }
        self.strange_host(headers).map(|name| {
            format!(
                "{name} is not a host name of this cluster, so a web page may have sent this \
                 order; fix: use the node's IP address or its name in cluster.nodes"
            )
        })
    }

    /// The request's `Host`, if a browser may have sent it there after DNS rebinding.
    pub(crate) fn strange_host<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let mut named = headers.get_all(HOST).iter().map(text);
        named.find(|name| headers.contains_key(USER_AGENT) && !self.is_known(&host(name)))
    }

    /// Whether the host is safe from DNS rebinding: an IP address, a local name (without a dot), or
    /// a name from the configuration.
    fn is_known(&self, host: &str) -> bool {
        let local = !host.contains('.') || host.ends_with(".localhost");
        local || host.parse::<IpAddr>().is_ok() || self.0.iter().any(|known| known == host)
    }
}

/// The site whose page has sent the request, if that is not this port's own.
pub(crate) fn other_page(headers: &HeaderMap) -> Option<&str> {
    let site = headers.get("sec-fetch-site").map(text);
    let is_other_site = site.is_some_and(|site| !matches!(site, "same-origin" | "none"));
    let other_origin = headers.get_all(ORIGIN).iter().map(text).find(|origin| {
        let place = origin.split_once("://").map(|(_, place)| place);
        let mut named = headers.get_all(HOST).iter().map(text);
        !named.any(|host| Some(host) == place)
    });
    other_origin.or(is_other_site.then_some("another site"))
}

/// A header's value. A value that is not text matches no known name.
fn text(value: &HeaderValue) -> &str {
    value.to_str().unwrap_or("an unreadable name.")
}

/// The host of `HOST:PORT` or `HOST`, without the brackets of an IPv6 address.
fn host(address: &str) -> String {
    let host = match address.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => address.rsplit_once(':').map_or(address, |(host, _)| host),
    };
    host.to_ascii_lowercase()
}

#[cfg(test)]
#[path = "caller_tests.rs"]
mod tests;
