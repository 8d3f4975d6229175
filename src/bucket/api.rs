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
//! | `DELETE` | 405: only retention deletes records |
//!
//! `HEAD` answers as `GET`, without a body. Read `path.rs` next, then `write.rs`.

mod access;
mod answer;
mod incoming;
mod info;
mod path;
mod query;
mod source;
mod write;

use super::{Bucket, target};
use crate::admin::gate;
use crate::admin::listen::{self, Limits};
use crate::config::{Config, ConfigError, open_port};
use crate::limits::{BUCKET_CONNECTIONS, BUCKET_READERS};
use crate::security::Need;
use crate::status::BUCKET_THREADS;
use access::Access;
use answer::{Refusal, done};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, header};
use axum::response::Response;
use incoming::Incoming;
use info::Info;
use path::{Address, Entry, Part, number};
use query::Queries;
use source::Source;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use write::Writer;

/// Senders keep a connection for days, so only an idle timeout closes it. That timeout must exceed
/// the clients' own (up to 90 s): if the server closes first, a replicating ReductStore drops the
/// records that it is sending.
const LIMITS: Limits = Limits {
    connections: BUCKET_CONNECTIONS,
    timeout: Duration::from_secs(300),
    traffic_renews: true,
};
/// Size limit of a query's JSON body.
const QUERY_BYTES: usize = 17 << 10;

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
        access: Access(token),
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

impl Api {
    /// Starts the thread, which serves until the process ends.
    pub(super) fn start(self, bucket: Arc<Bucket>) -> Result<(), ConfigError> {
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
        let source = Arc::new(Source::new(bucket));
        let server = Arc::new(Server {
            is_public: !self
                .listener
                .local_addr()
                .is_ok_and(|it| it.ip().is_loopback()),
            access: self.access,
            info: self.info,
            writer: Writer::new(source.clone(), self.max_batch_bytes),
            queries: Mutex::new(Queries::new()),
            source,
        });
        let listener = self.listener;
        super::spawn("api", move || runtime.block_on(serve(listener, server))).map_err(refused)
    }
}

async fn serve(listener: TcpListener, server: Arc<Server>) {
    let security = server.source.base().board.security().clone();
    let router = Router::new().fallback(answer_to).with_state(server);
    if let Err(error) = listen::serve(listener, LIMITS, security, router).await {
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
    body.drain().await;
    answer.unwrap_or_else(|refusal| {
        let Refusal { status, text } = &refusal;
        tracing::debug!(method = %head.method, path = head.uri.path(), status, "{text}");
        refusal.respond()
    })
}

impl Server {
    async fn carry_out(&self, head: &Parts, body: &mut Incoming) -> Result<Response, Refusal> {
        let reads = matches!(head.method, Method::GET | Method::HEAD);
        let address = Address::read(head.uri.path());
        let need = match &address {
            Some(Address::Alive) if reads => None,
            Some(Address::Entry(_, Part::Query)) => Some(Need::Read(None)),
            // A sender asks whether the bucket exists before it writes.
            Some(Address::Bucket(_)) if head.method == Method::HEAD => Some(Need::Any),
            _ if reads => Some(Need::Read(None)),
            _ => Some(Need::Append(None)),
        };
        let security = self.source.base().board.security();
        let checked = gate::check(
            security,
            &head.headers,
            &head.extensions,
            need,
            self.is_public,
        );
        let is_tls = checked.map_err(|(status, text)| Refusal::new(status, text))?;
        if need.is_none() {
            return Ok(done());
        }
        let has_rules = security.rules_version().is_some();
        self.access.check(&head.headers, has_rules, is_tls)?;
        if let Some(encoding) = head.headers.get(header::CONTENT_ENCODING)
            && encoding != "identity"
        {
            let text = "compressed bodies are not supported; fix: send the values as they are";
            return Err(Refusal::new(415, text));
        }
        match address {
            None => Err(Refusal::new(
                404,
                "Not found; the API is described in docs/forward.md",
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
                self.source.check_index(&entry.name)?;
                self.carry_out_entry(&entry, part, head, body).await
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
    ) -> Result<Response, Refusal> {
        let query = head.uri.query();
        match (&head.method, part) {
            (&Method::POST, Part::Query) => {
                let wanted = body.all(QUERY_BYTES).await?;
                query::open(&self.source, &self.queries, entry, &wanted).await
            }
            (&Method::POST, _) => self.writer.write(entry, part, head, body).await,
            (&Method::PATCH, Part::Record | Part::Batch) => {
                self.writer.update(entry, part, head).await
            }
            (&Method::GET | &Method::HEAD, Part::Record) => {
                self.source.read_one(entry, number(query, "ts")?).await
            }
            (&Method::GET | &Method::HEAD, Part::Batch) => match number(query, "q")? {
                Some(id) => query::read_page(&self.source, &self.queries, entry, id).await,
                None => Err(Refusal::new(
                    422,
                    "'q' parameter is required for batched reads",
                )),
            },
            (&Method::GET | &Method::HEAD, Part::Query) => Err(Refusal::new(
                405,
                "a query begins with POST, and JSON as its body",
            )),
            (method, _) => Err(refuse_method(method)),
        }
    }
}

fn refuse_method(method: &Method) -> Refusal {
    let text = match *method {
        Method::DELETE => {
            "records are deleted by retention only; fix: set log.retention, and wait".to_owned()
        }
        _ => format!("{method} does nothing here"),
    };
    Refusal::new(405, text)
}
