//! Who a request is to the nodes, and the clients that the gateway keeps for each caller.
//!
//! The gateway passes a caller's token on, and the nodes judge every request. So each token has
//! connections of its own. Only the gateway's own Unix user may come without a token, and then has
//! the gateway's credentials. `port.rs` finds out who that is.
//!
//! A new token is tried at a node before it gets a place in the table, so strangers displace
//! nobody. The table has a limit, and closes the clients that were unused longest.

use super::port::Peer;
use super::{Gateway, HttpError, Shared};
use aws_lc_rs::digest::{SHA256, digest};
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use millrace_client::Scope;
use millrace_client::driver::{ClientError, Credentials, Cursors, CursorsConfig, ErrorKind};
use millrace_http::caller::{self, Names, other_page};
use millrace_wire::limits::{GATEWAY_CLIENTS, GATEWAY_TOKEN_CHECKS};
use millrace_wire::streams::DEFAULT;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// The clients of a caller and a stream are closed after this time without a request.
const UNUSED: Duration = Duration::from_secs(300);
/// No cluster has this token. Nodes that accept it do not judge tokens.
const MADE_UP_TOKEN: &str = "the-gateway-expects-a-refusal";
/// Proxies add one of these headers to a request.
const OF_PROXIES: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// Tells callers apart. The time of a look-up by hash reveals nothing about a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CallerId {
    OwnUser,
    Token([u8; 32]),
}

/// Who a request is to the nodes.
#[derive(Clone)]
pub(super) struct Caller {
    pub id: CallerId,
    pub credentials: Credentials,
}

impl Caller {
    pub(super) fn own_user(shared: &Shared) -> Caller {
        Caller {
            id: CallerId::OwnUser,
            credentials: shared.settings.credentials.clone(),
        }
    }

    fn with_token(shared: &Shared, token: &[u8]) -> Result<Caller, HttpError> {
        let text = String::from_utf8_lossy(token);
        let credentials = shared.settings.credentials.clone().token(&text);
        let hash = digest(&SHA256, token);
        Ok(Caller {
            id: CallerId::Token(hash.as_ref().try_into().expect("SHA-256 has 32 bytes")),
            credentials: credentials.map_err(|it| HttpError::unauthorized(it.to_string()))?,
        })
    }
}

struct Entry {
    gateway: Arc<Gateway>,
    used: Instant,
}

/// See the module.
pub(super) struct Callers {
    /// By caller and name of the stream.
    table: Mutex<BTreeMap<(CallerId, String), Entry>>,
    checks: Semaphore,
}

impl Callers {
    pub(super) fn new() -> Callers {
        Callers {
            table: Mutex::default(),
            checks: Semaphore::new(GATEWAY_TOKEN_CHECKS),
        }
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<(CallerId, String), Entry>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn len(&self) -> usize {
        self.table().len()
    }

    pub(super) fn get(&self, caller: CallerId, stream: &str) -> Option<Arc<Gateway>> {
        let mut table = self.table();
        let entry = table.get_mut(&(caller, stream.to_owned()))?;
        entry.used = Instant::now();
        Some(entry.gateway.clone())
    }

    /// Keeps `new`, unless the table has a gateway for the same caller and logs. Returns the kept
    /// gateway. A displaced gateway lives until its requests end.
    pub(super) fn keep(&self, stream: &str, new: Gateway) -> Arc<Gateway> {
        let (mut table, key) = (self.table(), (new.caller.id, stream.to_owned()));
        let gateway = match table.remove(&key) {
            Some(known) if is_same(&known.gateway.scope, &new.scope) => known.gateway,
            _ => Arc::new(new),
        };
        if table.len() >= GATEWAY_CLIENTS {
            let oldest = table.iter().min_by_key(|(_, it)| it.used);
            let oldest = oldest.expect("the table is full").0.clone();
            table.remove(&oldest);
        }
        let entry = Entry {
            gateway: gateway.clone(),
            used: Instant::now(),
        };
        table.insert(key, entry);
        gateway
    }

    pub(super) fn forget_stream(&self, stream: &str) {
        self.table().retain(|(_, name), _| name != stream);
    }

    /// The next request of this caller is checked like its first.
    pub(super) fn forget(&self, caller: CallerId) {
        self.table().retain(|(id, _), _| *id != caller);
    }

    /// The connected gateway that was used last. It knows the cluster's present nodes.
    pub(super) fn latest(&self) -> Option<Arc<Gateway>> {
        let table = self.table();
        let connected = table.values().filter(|it| it.gateway.clients.initialized());
        Some(connected.max_by_key(|it| it.used)?.gateway.clone())
    }

    /// Closes unused clients, except the latest, which follow the changes of the nodes.
    pub(super) fn close_unused(&self) {
        let latest = self.latest();
        let is_latest = |entry: &Entry| latest.iter().any(|it| Arc::ptr_eq(it, &entry.gateway));
        self.table()
            .retain(|_, it| it.used.elapsed() < UNUSED || is_latest(it));
    }

    /// Each gateway in the table holds the table, so it must be emptied at the end.
    pub(super) fn clear(&self) {
        self.table().clear();
    }
}

fn is_same(one: &Scope, other: &Scope) -> bool {
    match (one, other) {
        (Scope::Stream(one), Scope::Stream(other)) => {
            (one.key.id, &one.logs) == (other.key.id, &other.logs)
                && one.shown_shards() == other.shown_shards()
        }
        _ => one == other,
    }
}

/// The caller's gateway for the stream `default`. Refuses web pages and strangers.
///
/// `needs_check` is for an answer that the gateway gives without a node, which would otherwise not
/// notice a revocation.
pub(super) async fn admit(
    shared: &Arc<Shared>,
    peer: &Peer,
    headers: &HeaderMap,
    needs_check: bool,
) -> Result<Arc<Gateway>, HttpError> {
    let caller = identify(shared, peer, headers)?;
    let known = shared.callers.get(caller.id, DEFAULT);
    if caller.id != CallerId::OwnUser && (known.is_none() || needs_check) {
        let _hold = peer.activity.hold();
        check(shared, &caller, known.is_none()).await?;
    }
    Ok(known.unwrap_or_else(|| {
        let new = Gateway::new(shared.clone(), caller, Scope::Default, shared.nodes());
        shared.callers.keep(DEFAULT, new)
    }))
}

fn identify(shared: &Shared, peer: &Peer, headers: &HeaderMap) -> Result<Caller, HttpError> {
    if !peer.is_private {
        return Err(HttpError::forbidden(
            "this port speaks plain HTTP, and only to its proxy; fix: ask the proxy, or add this \
             machine's address to the gateway's --proxy",
        ));
    }
    if let Some(page) = other_page(headers) {
        return Err(HttpError::forbidden(format!(
            "a web page of {page} sent this request; fix: let the page's own server call the \
             gateway"
        )));
    }
    if let Some(header) = headers.get(AUTHORIZATION) {
        let token = caller::token(header.as_bytes()).unwrap_or_default();
        return Caller::with_token(shared, &token);
    }
    if !peer.is_own_user || OF_PROXIES.iter().any(|it| headers.contains_key(*it)) {
        return Err(HttpError::unauthorized(
            "the request has no token; fix: send `Authorization: Bearer` with a token from \
             `millrace token new`",
        ));
    }
    match Names::default().strange_host(headers) {
        None => Ok(Caller::own_user(shared)),
        Some(name) => Err(HttpError::forbidden(format!(
            "the request is for the host {name} and has no token, so a web page may have sent it; \
             fix: use localhost or an IP address, or send a token"
        ))),
    }
}

/// Asks a node whether it knows the token.
async fn check(shared: &Shared, caller: &Caller, is_new: bool) -> Result<(), HttpError> {
    let patience = shared.settings.timeout;
    let _place = timeout(patience, shared.callers.checks.acquire())
        .await
        .map_err(|_| HttpError::unavailable("other tokens wait for their check; fix: try again"))?;
    match connect(shared, &caller.credentials, patience).await {
        Ok(()) if is_new => refuse_if_open(shared).await,
        Ok(()) => Ok(()),
        Err(error) if is_denial(&error) => {
            shared.callers.forget(caller.id);
            Err(error.into())
        }
        Err(error) => Err(shared.no_node(&error)),
    }
}

/// Nodes without access rules accept any token, and so do all nodes if the gateway has a node's
/// certificate. A stranger would then have the gateway's rights.
async fn refuse_if_open(shared: &Shared) -> Result<(), HttpError> {
    let stranger = Caller::with_token(shared, MADE_UP_TOKEN.as_bytes())?;
    match connect(shared, &stranger.credentials, shared.settings.timeout).await {
        Err(error) if is_denial(&error) => Ok(()),
        Err(error) => Err(shared.no_node(&error)),
        Ok(()) => Err(HttpError::unauthorized(
            "the nodes do not check the gateway's tokens, so it serves only its own Unix user; \
             fix: give the nodes an access.file, and give the gateway no node's certificate",
        )),
    }
}

/// Opens one connection, and closes it again.
pub(super) async fn connect(
    shared: &Shared,
    credentials: &Credentials,
    patience: Duration,
) -> Result<(), ClientError> {
    let config = CursorsConfig::new().credentials(credentials.clone());
    let config = config.connect_timeout(patience);
    Cursors::connect(&shared.nodes(), &config).await.map(drop)
}

/// Whether a node has answered, and has refused the caller.
pub(super) fn is_denial(error: &ClientError) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unauthenticated | ErrorKind::PermissionDenied
    )
}
