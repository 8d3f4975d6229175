//! Serves an HTTP port of a node, plain or with TLS. `millrace_http::listen` has the limits.

use super::secured::Secured;
use crate::security::{Security, Session, Source};
use axum::Router;
use hyper::server::conn::http1::Builder;
pub use millrace_http::listen::Limits;
use millrace_http::listen::{Bounded, serve_each};
use std::io;
use std::sync::{Arc, OnceLock};

/// Serves requests until `stop` is ready. Then closes the port and the idle connections, and
/// returns once the requests under way are answered.
pub async fn serve(
    port: std::net::TcpListener,
    limits: Limits,
    security: Arc<Security>,
    router: Router,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let bound = port.local_addr()?;
    let open = |tcp: Bounded| {
        let source = tcp.peer_addr().map(|it| Source::new(&security, bound, it));
        let origin = Origin {
            source: source.unwrap_or_default(),
            session: Arc::default(),
        };
        let secured = Secured::new(tcp, security.clone(), origin.session.clone());
        (secured, origin)
    };
    serve_each(port, limits, Builder::new(), router, stop, open).await
}

/// The connection that a request came on.
#[derive(Clone, Debug, Default)]
pub(super) struct Origin {
    pub(super) source: Source,
    session: Arc<OnceLock<Session>>,
}

impl Origin {
    /// The other side of the TLS session; `None` on a plain connection.
    pub(super) fn session(&self) -> Option<&Session> {
        self.session.get()
    }
}
