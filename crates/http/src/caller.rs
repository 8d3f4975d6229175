//! Finds a request's token, and recognises requests that come from a web page in a browser.
//!
//! Any page can send a `POST` to any address that the browser can reach. The browser reveals this
//! in `Origin` and `Sec-Fetch-Site`, which pages cannot change (W3C Fetch Metadata). With DNS
//! rebinding both headers look right, but `Host` holds the attacker's domain. So `Host` must be an
//! IP address, a local name, or a name from the configuration. A request without `User-Agent` is
//! not from a browser and may use any `Host`. The millrace commands send no `User-Agent`.

use axum::http::header::{HOST, ORIGIN, USER_AGENT};
use axum::http::{HeaderMap, HeaderValue};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::net::IpAddr;

/// Host names that the operator has given, such as those of the cluster's nodes.
#[derive(Clone, Debug, Default)]
pub struct Names(Vec<String>);

impl Names {
    /// These hosts, each with or without a port.
    pub fn new(hosts: &[String]) -> Names {
        Names(hosts.iter().map(|name| host(name)).collect())
    }

    /// The request's `Host`, if a browser may have sent it there after DNS rebinding.
    pub fn strange_host<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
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
pub fn other_page(headers: &HeaderMap) -> Option<&str> {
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
/// The token in the value of an `Authorization` header.
pub fn token(header: &[u8]) -> Option<Vec<u8>> {
    let (scheme, rest) = header.split_at(header.iter().position(|byte| *byte == b' ')?);
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Some(rest.trim_ascii().to_vec());
    }
    if !scheme.eq_ignore_ascii_case(b"basic") {
        return None;
    }
    let both = STANDARD.decode(rest.trim_ascii()).ok()?;
    let colon = both.iter().position(|byte| *byte == b':')?;
    Some(both[colon + 1..].to_vec())
}
