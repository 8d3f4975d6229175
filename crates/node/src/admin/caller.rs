//! Refuses requests that come from a web page in an operator's browser.
//!
//! `millrace_http::caller` recognises them. Any page can send an order (a control request). It can
//! read an answer only after DNS rebinding, so a read needs only the check of `Host`.

use crate::config::Config;
use crate::datadir::identity;
use axum::http::HeaderMap;
use millrace_http::caller::{self, other_page};

/// The host names of the cluster's nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Names(caller::Names);

impl Names {
    pub(super) fn of(config: &Config) -> Names {
        let list = identity::node_list(config);
        let nodes = list.known().map(|(_, address)| address);
        let own = [config.node.public_address.as_str()];
        let all = nodes.chain(own).chain(config.node.admin.as_deref());
        Names(caller::Names::new(&Vec::from_iter(all.map(str::to_owned))))
    }

    /// Why a request may not read; none if it may.
    pub(super) fn refuse_read(&self, headers: &HeaderMap) -> Option<String> {
        self.0.strange_host(headers).map(|name| {
            format!(
                "{name} is not a host name of this cluster, so a web page may have sent this \
                 request; fix: use https, the node's IP address, or its name in cluster.nodes"
            )
        })
    }

    /// Why a request may not give an order; none if it may.
    pub(super) fn refuse(&self, headers: &HeaderMap) -> Option<String> {
        if let Some(page) = other_page(headers) {
            return Some(format!(
                "a web page of {page} sent this order, and it was not carried out; fix: if you \
                 meant to send it, use `millrace` or curl; otherwise close that page"
            ));
        }
        self.0.strange_host(headers).map(|name| {
            format!(
                "{name} is not a host name of this cluster, so a web page may have sent this \
                 order; fix: use the node's IP address or its name in cluster.nodes"
            )
        })
    }
}

#[cfg(test)]
#[path = "caller_tests.rs"]
mod tests;
