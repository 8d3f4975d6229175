//! The HTTP API of a node's bucket: a subset of version 1 of ReductStore's API.
//!
//! curl, ReductStore's clients, a replicating ReductStore and another millrace can write and read
//! records here. One thread serves requests, and a few more read the log as clients of the node.
//! ENTRY may contain `/`.
//!
//! | request, behind `/api/v1` | answer |
//! |---|---|
//! | `GET /alive` | 200, without a token |
//! | `GET /info`, `/list`, `/b/BUCKET` | describes the bucket and its entries (`info.rs`) |
//! | `POST /b/BUCKET` | 409 for the bucket of this node, 403 for any other |
//! | `POST /b/BUCKET/ENTRY?ts=T`, `.../ENTRY/batch` | writes records (`write.rs`) |
//! | `PATCH .../ENTRY?ts=T`, `.../ENTRY/batch` | changes labels; an empty value removes one |
//! | `GET .../ENTRY?ts=T`, `.../ENTRY` | a record, or the latest one (`source.rs`) |
//! | `POST .../ENTRY/q`, then `GET .../ENTRY/batch?q=ID` until 204 | records by time (`query.rs`) |
//! | `POST /io/BUCKET/write`, `PATCH .../update` | as the batches above, for several entries |
//! | `POST /io/BUCKET/q`, then `GET .../read` until 204 | a query of several entries |
//! | `DELETE` | 405: only retention deletes records |
//!
//! `HEAD` answers as `GET`, without a body. Read `path.rs` next, then `write.rs`.

mod access;
mod answer;
mod incoming;
mod info;
mod page;
mod path;
mod query;
mod request;
mod scan;
mod source;
mod wanted;
mod write;

use super::{Bucket, target};
use access::Access;
use answer::{ApiError, done};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, header};
use axum::response::Response;
use incoming::Incoming;
use info::Info;
use millrace_node::admin::gate::Gate;
use millrace_node::admin::listen::{self, Limits};
use millrace_node::config::{Config, ConfigError, open_port};
use millrace_node::security::Need;
use millrace_node::status::BUCKET_THREADS;
use millrace_wire::limits::{
    BUCKET_CONNECTIONS, BUCKET_READERS, BUCKET_STOP_S, FORWARD_WHEN_BYTES,
};
use page::Format;
use path::{Action, Address, Entry, Part, number};
use query::Queries;
use request::Changes;
use source::Source;
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use write::Writer;

/// Senders keep a connection for days, so only an idle timeout closes it. That timeout must exceed
/// the clients' own (up to 90 s): if the server closes first, a replicating ReductStore drops the
/// records that it is sending.
const LIMITS: Limits = Limits {
    connections: BUCKET_CONNECTIONS,
    timeout: Duration::from_secs(300),
    traffic_renews: true,
};

/// The port, bound and not served yet.
pub(super) struct Api {
    listener: TcpListener,
    access: Access,
    info: Info,
    max_batch_bytes: usize,
}

/// Binds the port and reads the token; none if the configuration wants no API.
pub(super) fn bind(config: &Config) -> Result<Option<Api>, ConfigError> {
    let Some(bucket) = &config.bucket else {
        return Ok(None);
    };
    let Some(address) = &bucket.listen else {
        return Ok(None);
    };
    let token = token(config)?;
    let listener = open_port("bucket.listen", address)?;
    Ok(Some(Api {
        listener,
        access: Access::new(token.as_deref(), bucket.token_file.as_deref()),
        info: Info::of(config),
        max_batch_bytes: config.log.max_batch_bytes,
    }))
}

/// The token that clients need, if there is one.
pub(super) fn token(config: &Config) -> Result<Option<String>, ConfigError> {
    let path = config
        .bucket
        .as_ref()
        .and_then(|bucket| bucket.token_file.as_deref());
    target::token(path).map_err(|error| {
        let rule = "the file must be readable and hold the token";
        let fix = "write the token into it, for example with `openssl rand -hex 32`";
        ConfigError::new("bucket.token_file", error, rule, fix)
    })
}

/// The port while it is served.
pub(super) struct Serving {
    stop: Arc<Notify>,
    /// Gets a message once the last request is answered.
    done: Receiver<()>,
}

impl Serving {
    /// Closes the port, and waits for the requests under way.
    pub(super) fn finish(&self) {
        self.stop.notify_one();
        let most = Duration::from_secs(BUCKET_STOP_S);
        if self.done.recv_timeout(most) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!(
                id = "BucketApiCut",
                "requests to the bucket's API did not finish within {BUCKET_STOP_S} s of the stop, \
                 and are cut; their clients must repeat them"
            );
        }
    }
}

impl Api {
    /// Starts the thread that serves the port.
    pub(super) fn start(self, bucket: Arc<Bucket>) -> Result<Serving, ConfigError> {
        let refused = |error: std::io::Error| {
            let rule = "the HTTP API of the bucket needs threads and an event loop";
            let fix = "raise the limits of processes and files (ulimit -u, ulimit -n)";
            ConfigError::new("bucket.listen", error, rule, fix)
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name(format!("{BUCKET_THREADS}api"))
            // The extra thread resolves the node's name.
            .max_blocking_threads(BUCKET_READERS + 1)
            .build()
            .map_err(refused)?;
        let has_token = self.access.0.is_some();
        if let Ok(address) = self.listener.local_addr() {
            tracing::info!(%address, has_token, "serving the bucket over HTTP");
        }
        let source = Arc::new(Source::new(bucket, self.max_batch_bytes));
        let server = Arc::new(Server {
            is_public: !self
                .listener
                .local_addr()
                .is_ok_and(|it| it.ip().is_loopback()),
            access: self.access,
            info: self.info,
            writer: Writer::new(source.clone()),
            queries: Mutex::new(Queries::new()),
            source,
        });
        let (stop, (tell, done)) = (Arc::new(Notify::new()), mpsc::channel());
        let serving = serve(self.listener, server, stop.clone());
        let work = move || {
            runtime.block_on(serving);
            // The stop may have given up waiting.
            let _ = tell.send(());
        };
        super::spawn("api", work).map_err(refused)?;
        Ok(Serving { stop, done })
    }
}

async fn serve(listener: TcpListener, server: Arc<Server>, stop: Arc<Notify>) {
    let stop = async move { stop.notified().await };
    let security = server.source.base().board.security().clone();
    let router = Router::new().fallback(answer_to).with_state(server);
    if let Err(error) = listen::serve(listener, LIMITS, security, router, stop).await {
        tracing::error!(id = "BucketApi", %error,
            "the HTTP API of the bucket is closed; restart the node to open it again");
    }
}

/// Routes each request to its handler.
struct Server {
    /// Other machines can reach the port, so it serves nobody without a name.
    is_public: bool,
    access: Access,
    source: Arc<Source>,
    info: Info,
    writer: Writer,
    queries: Mutex<Queries>,
}

async fn answer_to(State(server): State<Arc<Server>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let waits = head.headers.contains_key(header::EXPECT);
    let mut body = Incoming::new(body, waits);
    let answer = server.carry_out(&head, &mut body).await;
    body.discard();
    answer.unwrap_or_else(|refusal| {
        let ApiError { status, text } = &refusal;
        tracing::debug!(method = %head.method, path = head.uri.path(), status, "{text}");
        refusal.respond()
    })
}

impl Server {
    async fn carry_out(&self, head: &Parts, body: &mut Incoming) -> Result<Response, ApiError> {
        let reads = matches!(head.method, Method::GET | Method::HEAD);
        let address = Address::read(head.uri.path());
        let address = address.map(|address| address.with_parameters(head.uri.query()));
        let stream = self.source.base().stream.stored();
        let need = match &address {
            Some(Address::Alive) if reads => None,
            Some(Address::Entry(_, Part::Query) | Address::Entries(_, Action::Query)) => {
                Some(Need::ReadFrom(stream))
            }
            // A sender asks whether the bucket exists before it writes.
            Some(Address::Bucket(_)) if head.method == Method::HEAD => Some(Need::Any),
            _ if reads => Some(Need::ReadFrom(stream)),
            _ => Some(Need::AppendTo(stream)),
        };
        let Some(need) = need else {
            return Ok(done());
        };
        let security = self.source.base().board.security();
        let gate = Gate::new(security, &head.headers, &head.extensions);
        let checked = match self.access.0 {
            Some(_) => gate.check_tls(),
            None => gate.check(need, self.is_public),
        };
        checked.map_err(|(status, text)| ApiError::new(status, text))?;
        let has_rules = security.rules_version().is_some();
        self.access.check(&head.headers, has_rules, gate.is_tls())?;
        if let Some(encoding) = head.headers.get(header::CONTENT_ENCODING)
            && encoding != "identity"
        {
            let text = "compressed bodies are not supported; fix: send the values as they are";
            return Err(ApiError::new(415, text));
        }
        match address {
            None => Err(ApiError::new(
                404,
                "Not found; the API is described in docs/operating/forward.md",
            )),
            Some(Address::Info) if reads => self.info.info(&self.source).await,
            Some(Address::List) if reads => self.info.list(&self.source).await,
            Some(Address::Bucket(name)) if reads => {
                self.source.check_bucket(&name)?;
                match head.method {
                    Method::HEAD => Ok(done()),
                    _ => self.info.describe(&self.source).await,
                }
            }
            Some(Address::Bucket(name)) if head.method == Method::POST => {
                Err(self.source.refuse_bucket(&name))
            }
            Some(Address::Entry(entry, part)) => {
                self.carry_out_entry(&entry, part, head, body).await
            }
            Some(Address::Entries(bucket, action)) => {
                self.carry_out_entries(&bucket, action, head, body).await
            }
            _ => Err(refuse_method(&head.method)),
        }
    }

    async fn carry_out_entry(
        &self,
        entry: &Entry,
        part: Part,
        head: &Parts,
        body: &mut Incoming,
    ) -> Result<Response, ApiError> {
        let query = head.uri.query();
        match (&head.method, part) {
            (&Method::POST, Part::Query) => self.open(&entry.bucket, Some(&entry.name), body).await,
            (&Method::POST | &Method::PATCH, Part::Record | Part::Batch) => {
                let changes = Changes::of_entry(entry, part, head)?;
                self.writer.carry_out(changes, body).await
            }
            (&Method::GET | &Method::HEAD, Part::Record) => {
                if number(query, "q")?.is_some() {
                    let text = "a query is read in pages; fix: ask for .../batch?q=ID";
                    return Err(ApiError::new(422, text));
                }
                self.source.read_one(entry, number(query, "ts")?).await
            }
            (&Method::GET | &Method::HEAD, Part::Batch) => {
                let text = "'q' parameter is required for batched reads";
                let id = number(query, "q")?.ok_or_else(|| ApiError::new(422, text))?;
                self.source.check_bucket(&entry.bucket)?;
                let format = Format::OneEntry(entry.name.clone());
                query::read_page(&self.source, &self.queries, id, format).await
            }
            (&Method::GET | &Method::HEAD, Part::Query) => Err(ApiError::new(
                405,
                "a query begins with POST, and JSON as its body",
            )),
            (method, _) => Err(refuse_method(method)),
        }
    }

    async fn carry_out_entries(
        &self,
        bucket: &str,
        action: Action,
        head: &Parts,
        body: &mut Incoming,
    ) -> Result<Response, ApiError> {
        match (&head.method, action) {
            (&Method::POST, Action::Query) => self.open(bucket, None, body).await,
            (&Method::POST, Action::Write) | (&Method::PATCH, Action::Update) => {
                let changes = Changes::of_entries(bucket, head)?;
                self.writer.carry_out(changes, body).await
            }
            (&Method::GET | &Method::HEAD, Action::Read) => {
                let id = head.headers.get("x-reduct-query-id");
                let id = id.and_then(|id| id.to_str().ok()?.parse().ok());
                let text = "the header x-reduct-query-id must hold the id of a query";
                let id = id.ok_or_else(|| ApiError::new(422, text))?;
                self.source.check_bucket(bucket)?;
                query::read_page(&self.source, &self.queries, id, Format::Entries).await
            }
            (method, _) => Err(refuse_method(method)),
        }
    }

    /// Starts a query of the entry in the address, or else of the entries that the body names.
    async fn open(
        &self,
        bucket: &str,
        entry: Option<&str>,
        body: &mut Incoming,
    ) -> Result<Response, ApiError> {
        self.source.check_bucket(bucket)?;
        let wanted = wanted::Wanted::read(&body.all(FORWARD_WHEN_BYTES).await?, entry)?;
        query::open(&self.source, &self.queries, wanted).await
    }
}

fn refuse_method(method: &Method) -> ApiError {
    let text = match *method {
        Method::DELETE => {
            "records are deleted by retention only; fix: set log.retention, and wait".to_owned()
        }
        _ => format!("{method} does nothing here"),
    };
    ApiError::new(405, text)
}
