//! The gateway's port: how tokens reach it unread, and what a connection says of its caller.
//!
//! Beyond loopback, the port has TLS (`tls.rs`), or serves only the proxies that it was given.
//! `callers.rs` decides about each request.

use super::tls::{Certificate, Encrypted};
use axum::Router;
use millrace_http::listen::{self, Activity, Bounded, Limits};
use millrace_http::own_user::is_own_user;
use millrace_wire::limits::GATEWAY_CONNECTIONS;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::str::FromStr;
use std::time::Duration;

/// A connection is closed after this much silence, unless its client waits for the gateway.
const IDLE: Duration = Duration::from_secs(60);

/// The address of a reverse proxy, or a network of them such as `10.0.1.0/24`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proxy {
    /// IPv4 addresses are mapped to IPv6.
    network: u128,
    host_bits: u32,
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(it) => it.to_ipv6_mapped().to_bits(),
        IpAddr::V6(it) => it.to_bits(),
    }
}

impl FromStr for Proxy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Proxy, Self::Err> {
        const RULE: &str = "must be the IP address from which the proxy connects, or a network; \
                            fix: write for example 127.0.0.1 or 10.0.1.0/24";
        let (address, prefix) = text.split_once('/').unzip();
        let address: IpAddr = address.unwrap_or(text).parse().map_err(|_| RULE)?;
        let length = if address.is_ipv4() { 32 } else { 128 };
        let prefix: u32 = prefix.map_or(Ok(length), str::parse).map_err(|_| RULE)?;
        Ok(Proxy {
            network: bits(address),
            host_bits: length.checked_sub(prefix).ok_or(RULE)?,
        })
    }
}

impl Proxy {
    fn covers(&self, address: IpAddr) -> bool {
        let differences = self.network ^ bits(address);
        differences.unbounded_shr(self.host_bits) == 0
    }
}

/// A listening socket, with what protects its callers' tokens.
#[derive(Debug)]
pub struct Port {
    /// The socket.
    pub listener: TcpListener,
    /// With a certificate, the port speaks only HTTPS.
    pub certificate: Option<Certificate>,
    /// With a proxy, every caller needs a token.
    pub proxies: Vec<Proxy>,
}

/// The other side of a connection.
#[derive(Clone)]
pub(super) struct Peer {
    pub activity: Activity,
    /// It is the gateway's own Unix user, and no proxy.
    pub is_own_user: bool,
    /// It uses TLS or loopback, or is a proxy.
    pub is_private: bool,
}

impl Port {
    /// Serves requests, each with its [`Peer`], until `stop` is ready.
    pub(super) async fn serve(
        self,
        router: Router,
        stop: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let Port {
            listener,
            certificate,
            proxies,
        } = self;
        listener.set_nonblocking(true)?;
        let (own, has_tls) = (listener.local_addr()?, certificate.is_some());
        let is_near = |peer: SocketAddr| {
            peer.ip().to_canonical().is_loopback() || proxies.iter().any(|it| it.covers(peer.ip()))
        };
        let peer_of = |tcp: &Bounded| {
            let address = tcp.peer_addr().ok();
            Peer {
                activity: tcp.activity(),
                is_own_user: proxies.is_empty() && address.is_some_and(|it| is_own_user(own, it)),
                is_private: has_tls || address.is_some_and(is_near),
            }
        };
        let limits = Limits {
            connections: GATEWAY_CONNECTIONS,
            timeout: IDLE,
            traffic_renews: true,
        };
        let Some(certificate) = certificate else {
            let open = |tcp| {
                let peer = peer_of(&tcp);
                (tcp, peer)
            };
            return listen::serve_lasting(listener, limits, router, stop, open).await;
        };
        let acceptor = certificate.acceptor();
        let open = |tcp| {
            let peer = peer_of(&tcp);
            (Encrypted::new(&acceptor, tcp), peer)
        };
        listen::serve_lasting(listener, limits, router, stop, open).await
    }
}

#[cfg(test)]
mod tests {
    use super::Proxy;

    #[test]
    fn a_proxy_covers_its_address_or_network() {
        for (proxy, address, is_covered) in [
            ("10.0.1.5", "10.0.1.5", true),
            ("10.0.1.5", "::ffff:10.0.1.5", true),
            ("10.0.1.5", "10.0.1.4", false),
            ("10.0.1.5/24", "10.0.1.255", true),
            ("10.0.1.5/24", "10.0.0.5", false),
            ("0.0.0.0/0", "192.0.2.1", true),
            ("0.0.0.0/0", "2001:db8::1", false),
            ("2001:db8::/32", "2001:db8:1::1", true),
            ("2001:db8::/32", "2001:db9::1", false),
            ("::/0", "2001:db8::1", true),
        ] {
            let parsed: Proxy = proxy.parse().unwrap();
            let covers = parsed.covers(address.parse().unwrap());
            assert_eq!(covers, is_covered, "{proxy} and {address}");
        }
        for bad in [
            "",
            "nginx",
            "10.0.1.5:80",
            "10.0.1.5/",
            "10.0.1.5/33",
            "::/129",
        ] {
            assert!(bad.parse::<Proxy>().is_err(), "{bad}");
        }
    }
}
