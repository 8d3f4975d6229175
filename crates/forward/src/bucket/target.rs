//! The HTTP client that talks to a task's target.
//!
//! It blocks and sends one request at a time. The token file is read before the first request, and
//! again after the target refuses the token. TLS certificates are always verified, against the
//! system's roots or `ca_file`. `send.rs` builds the requests. `target/line.rs` has the
//! connection and its timeouts, `target/proxy.rs` chooses the proxy.

mod line;
mod proxy;

use crate::rules::http::{ENCODED, HEAD_MOST, status_of};
use line::{Dialer, Silence, Unreachable};
use millrace_client::transport::pem::{self, Unusable};
use millrace_client::transport::refusal;
use millrace_node::config::Forward;
use proxy::Proxy;
use std::cell::{Cell, RefCell};
use std::io::Read;
use std::path::Path;
use std::time::Duration;
use ureq::http::Request;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, RustlsConnector};
use ureq::{Agent, Error};

/// Bytes of headers that an answer may have. ReductStore ends a page of a query after 512 KB, and
/// the page's last record may add 408 KiB.
const HEADERS_MOST: usize = 1 << 20;
/// Size limit of a response body. It fits a page of records, or any record that a node can store.
const BODY_MOST: u64 = 64 << 20;

/// An answer; header names are in lower case.
#[derive(Debug)]
pub(super) struct Heard {
    pub(super) status: u16,
    headers: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
}

impl Heard {
    pub(super) fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        let headers = self.headers.iter();
        headers.map(|(name, value)| (&name[..], &value[..]))
    }
}

/// How a cause begins if the proxy failed, and not the target.
const OF_PROXY: &str = "the proxy ";

/// Why a task cannot send at all.
#[derive(Clone, Debug)]
pub(super) struct Unready {
    pub(super) why: String,
    pub(super) fix: &'static str,
}

impl From<String> for Unready {
    /// From the error of a file.
    fn from(why: String) -> Unready {
        let fix = "create the file, or correct its path in the configuration";
        Unready { why, fix }
    }
}

/// The target of a task.
#[derive(Debug)]
pub(super) struct Target {
    agent: Agent,
    /// The address of the target's API.
    api: String,
    bucket: String,
    token: Option<String>,
    proxy: Option<Proxy>,
    silence: Silence,
    decodes: Cell<bool>,
    refused: RefCell<Option<Unusable>>,
}

impl Target {
    /// Reads the files that the configuration names, and the proxy variables.
    pub(super) fn new(config: &Forward) -> Result<Target, Unready> {
        let proxy = Proxy::choose(&config.url, |name| std::env::var(name).ok())?;
        if let Some(proxy) = &proxy
            && config.exposes_token_at(proxy.setting().host())
        {
            return Err(Unready {
                why: format!("http:// would send the token unencrypted through the proxy {proxy}"),
                fix: "name the target in no_proxy, or write https:// in the task's url",
            });
        }
        let roots = match &config.ca_file {
            None => RootCerts::PlatformVerifier,
            Some(path) => certificates(path)?,
        };
        let tls = TlsConfig::builder().root_certs(roots).build();
        let settings = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(proxy.as_ref().map(Proxy::setting))
            // The buffers must hold all headers of an answer, and the longest one of a request.
            .input_buffer_size(HEADERS_MOST)
            .output_buffer_size(HEAD_MOST + 1024)
            .max_response_header_size(HEADERS_MOST)
            .user_agent(concat!("millrace/", env!("CARGO_PKG_VERSION")))
            .tls_config(tls)
            .build();
        let silence = Silence::default();
        let connector =
            ().chain(ConnectProxyConnector::default())
                .chain(Dialer(silence.clone()))
                .chain(RustlsConnector::default());
        let url = config.url.trim_end_matches('/');
        Ok(Target {
            agent: Agent::with_parts(settings, connector, DefaultResolver::default()),
            api: format!("{url}/api/v1"),
            bucket: config.bucket.clone(),
            token: token(config.token_file.as_deref())?,
            proxy,
            silence,
            decodes: Cell::new(false),
            refused: RefCell::new(None),
        })
    }

    /// Whether the last answer came from a target that decodes percent-encoded labels.
    pub(super) fn decodes(&self) -> bool {
        self.decodes.get()
    }

    /// Sends a request. `path` is relative to the bucket. It fails once nothing has moved for
    /// `time_out`. An error says why no response arrived.
    pub(super) fn ask(
        &self,
        method: &str,
        path: &str,
        headers: &[(String, String)],
        body: Vec<u8>,
        time_out: Duration,
    ) -> Result<Heard, String> {
        let path = format!("/b/{}{path}", self.bucket);
        self.ask_api(method, &path, headers, body, time_out)
    }

    /// For how many seconds the target has been running.
    pub(super) fn uptime(&self, time_out: Duration) -> Result<u64, String> {
        let heard = self.ask_api("GET", "/info", &[], Vec::new(), time_out)?;
        let info: serde_json::Value = serde_json::from_slice(&heard.body).unwrap_or_default();
        let uptime = info["uptime"].as_u64();
        if uptime.is_none() {
            tracing::warn!(id = "ForwardUptime", bucket = %self.bucket, status = heard.status,
                "the target does not tell its uptime, so records that it has forgotten in a crash \
                 are not sent again; fix: if this persists, let its proxy pass /api/v1/info");
        }
        uptime.ok_or_else(|| "the target does not tell its uptime".to_owned())
    }

    fn ask_api(
        &self,
        method: &str,
        path: &str,
        headers: &[(String, String)],
        body: Vec<u8>,
        time_out: Duration,
    ) -> Result<Heard, String> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.api));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        self.silence.set(time_out);
        let unsent = |error: ureq::http::Error| error.to_string();
        let answer = if matches!(method, "HEAD" | "GET") {
            self.agent.run(request.body(()).map_err(unsent)?)
        } else {
            self.agent.run(request.body(body).map_err(unsent)?)
        };
        let mut answer = answer.map_err(|error| self.reason(&error))?;
        self.decodes.set(answer.headers().contains_key(ENCODED));
        let headers = answer.headers().iter();
        let headers = headers.map(|(name, value)| {
            let value = value.to_str().unwrap_or("").to_owned();
            (name.as_str().to_owned(), value)
        });
        let headers = headers.collect();
        let status = answer.status().as_u16();
        let body = answer.body_mut().with_config().limit(BODY_MOST);
        let mut bytes = Vec::new();
        // A server that cannot read a stored value stops in the middle of it. Callers that need the
        // whole body detect that it is short.
        let _ = body.reader().read_to_end(&mut bytes);
        Ok(Heard {
            status: status_of(status, &bytes),
            headers,
            body: bytes,
        })
    }

    /// Why the last failed request has refused the target's certificate, if it has.
    pub(super) fn take_refusal(&self) -> Option<Unusable> {
        self.refused.take()
    }

    fn reason(&self, error: &Error) -> String {
        self.refused.replace(refused_certificate(error));
        let Some(proxy) = &self.proxy else {
            return reason(error);
        };
        match error {
            // The node resolves and connects to the proxy only.
            Error::HostNotFound | Error::ConnectProxyFailed(_) => {}
            Error::Io(error) if error.to_string().contains("lookup address") => {}
            Error::Other(other) if other.is::<Unreachable>() => {}
            _ => return format!("{}, through the proxy {proxy}", reason(error)),
        }
        format!("{OF_PROXY}{proxy}: {}", reason(error))
    }
}

/// The fix for a cause that lies with the proxy, or with the `refused` certificate of the target.
pub(super) fn fix_of(cause: &str, refused: Option<&Unusable>) -> Option<&'static str> {
    if cause.starts_with(OF_PROXY) {
        return Some(
            "check that the proxy runs and allows CONNECT to the target, or name the target in \
             no_proxy",
        );
    }
    refused
        .filter(|it| cause.contains(&it.why))
        .map(|it| it.fix)
}

/// Why the target's certificate is refused, if that is the error.
fn refused_certificate(error: &Error) -> Option<Unusable> {
    use rustls::CertificateError::{BadSignature, UnknownIssuer};
    let error = match error {
        Error::Rustls(error) => error,
        Error::Io(error) => error.get_ref()?.downcast_ref()?,
        _ => return None,
    };
    let rustls::Error::InvalidCertificate(error) = error else {
        return None;
    };
    let Unusable { why, fix } = refusal(error);
    let fix = match error {
        // Two CAs may have the same name. The wrong one then makes the signature look bad.
        UnknownIssuer | BadSignature => {
            "set the task's ca_file to a file with the CA that signed the target's certificate"
        }
        _ => fix,
    };
    let why = format!("the target's certificate is refused: {why}");
    Some(Unusable { why, fix })
}

fn reason(error: &Error) -> String {
    if let Some(refused) = refused_certificate(error) {
        return refused.why;
    }
    match error {
        Error::Io(error) => error.to_string(),
        Error::Other(error) => error.to_string(),
        Error::ConnectProxyFailed(why) => why.clone(),
        Error::Timeout(_) => "no answer in time".to_owned(),
        Error::Rustls(error) if error.to_string().contains("InvalidContentType") => {
            "the target does not speak TLS there: write http://, or another port".to_owned()
        }
        Error::HostNotFound => "the host is not known".to_owned(),
        other => other.to_string(),
    }
}

/// Reads and parses the file of a configuration key.
fn read<T>(
    key: &str,
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, Unusable>,
) -> Result<T, String> {
    let parsed = pem::read(path).and_then(|bytes| parse(&bytes));
    parsed.map_err(|Unusable { why, .. }| format!("{key} {}: {why}", path.display()))
}

/// Reads a token file. The token may be that of another product.
pub(super) fn token(path: Option<&Path>) -> Result<Option<String>, String> {
    path.map(|path| read("token_file", path, pem::token))
        .transpose()
}

fn certificates(path: &Path) -> Result<RootCerts, String> {
    let all = read("ca_file", path, pem::certificates)?;
    let all = all.iter().map(|der| Certificate::from_der(der).to_owned());
    Ok(all.into())
}
