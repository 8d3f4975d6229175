//! Chooses the proxy for a target from the environment, by curl's rules.
//!
//! The variable of the target's scheme wins over `all_proxy`, and lower case over upper case. As in
//! curl, `HTTP_PROXY` counts only in lower case. A proxy that cannot be used is an error: the task
//! never bypasses it. `target.rs` sends the requests.

use super::Unready;
use std::fmt;
use std::net::IpAddr;
use ureq::ProxyProtocol;
use ureq::http::Uri;

/// A proxy, and the variable that names it. It is displayed without its password.
#[derive(Debug)]
pub(super) struct Proxy {
    variable: &'static str,
    setting: ureq::Proxy,
}

impl Proxy {
    /// The proxy for the target at `url`; none for a direct connection.
    pub(super) fn choose(
        url: &str,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Proxy>, Unready> {
        let first = |names: &[&'static str]| {
            let mut set = names
                .iter()
                .filter_map(|name| Some((*name, environment(name)?)));
            set.find(|(_, value)| !value.trim().is_empty())
        };
        let names: &[&str] = if url.starts_with("https://") {
            &["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"]
        } else {
            &["http_proxy", "all_proxy", "ALL_PROXY"]
        };
        let Some((variable, value)) = first(names) else {
            return Ok(None);
        };
        let url = url.parse::<Uri>().unwrap_or_default();
        let host = url.host().unwrap_or_default();
        if first(&["no_proxy", "NO_PROXY"]).is_some_and(|(_, list)| is_listed(host, &list)) {
            return Ok(None);
        }
        let problem = match ureq::Proxy::new(value.trim()).and_then(|it| with_tunnel(&it)) {
            Ok(setting)
                if matches!(
                    setting.protocol(),
                    ProxyProtocol::Http | ProxyProtocol::Https
                ) =>
            {
                return Ok(Some(Proxy { variable, setting }));
            }
            Ok(setting) => format!(
                "names a {} proxy, which is not supported",
                setting.protocol()
            ),
            // The value may hold a password.
            Err(_) => "is not the address of a proxy".to_owned(),
        };
        Err(Unready {
            why: format!("the environment variable {variable} {problem}"),
            fix: "set it to http://HOST:PORT or https://HOST:PORT, or name the target in no_proxy",
        })
    }

    pub(super) fn setting(&self) -> ureq::Proxy {
        self.setting.clone()
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (host, port) = (self.setting.host(), self.setting.port());
        write!(formatter, "{host}:{port} of {}", self.variable)
    }
}

/// The same proxy, with a tunnel even for `http://`. Its own refusals would otherwise look like
/// the target's.
fn with_tunnel(proxy: &ureq::Proxy) -> Result<ureq::Proxy, ureq::Error> {
    let mut builder = ureq::Proxy::builder(proxy.protocol()).force_tunnel(true);
    if let Some(name) = proxy.username() {
        builder = builder.username(name);
    }
    if let Some(password) = proxy.password() {
        builder = builder.password(password);
    }
    builder.host(proxy.host()).port(proxy.port()).build()
}

/// Whether a list such as `no_proxy` has this host: by its name, a domain above it, its address or
/// its network. Commas and blanks divide the list. Names are not resolved.
fn is_listed(host: &str, list: &str) -> bool {
    let bare = |name: &str| name.trim_matches(['[', ']', '.']).to_ascii_lowercase();
    let host = bare(host);
    let address = host.parse::<IpAddr>().ok();
    let items = list.split([',', ' ', '\t']);
    items.filter(|item| !item.is_empty()).any(|item| {
        if let Some(start) = item.strip_suffix('*') {
            return host.starts_with(&start.to_ascii_lowercase());
        }
        let item = bare(item.trim_start_matches('*'));
        match address {
            Some(address) => is_within(address, &item).unwrap_or(false),
            None => host == item || host.ends_with(&format!(".{item}")),
        }
    })
}

/// Whether an address is in `10.0.0.0/8`, or equals `10.0.0.1`. None if `network` is neither.
fn is_within(address: IpAddr, network: &str) -> Option<bool> {
    let number = |address| match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32_u32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    };
    let (first, prefix) = match network.split_once('/') {
        Some((first, prefix)) => (first, Some(prefix.parse::<u32>().ok()?)),
        None => (network, None),
    };
    let ((address, bits), (first, of_network)) = (number(address), number(first.parse().ok()?));
    let free = of_network.checked_sub(prefix.unwrap_or(of_network))?;
    Some(bits == of_network && (address ^ first).checked_shr(free).unwrap_or(0) == 0)
}

#[cfg(test)]
#[path = "proxy_tests.rs"]
mod tests;
