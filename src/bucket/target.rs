//! The HTTP client that talks to a task's target.
//!
//! It blocks and sends one request at a time. The token file is read before the first request, and
//! again after the target refuses the token. TLS certificates are always verified, against the
//! system's roots or `ca_file`. `send.rs` builds the requests.

use crate::config::Forward;
use crate::transport::pem::{self, Unusable};
use std::io::Read;
use std::path::Path;
use std::time::Duration;
use ureq::http::Request;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Error};

const CONNECT: Duration = Duration::from_secs(10);

/// A connection counts as dead if a response stalls for this long.
const SILENCE: Duration = Duration::from_secs(60);

/// Bytes of headers that an answer may have: a page of records with all their labels.
const HEADERS_MOST: usize = 4 << 20;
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

/// The target of a task.
#[derive(Debug)]
pub(super) struct Target {
    agent: Agent,
    bucket: String,
    token: Option<String>,
}

impl Target {
    /// Reads the files that the configuration names. An error names the unusable file.
    pub(super) fn new(config: &Forward) -> Result<Target, String> {
        let roots = match &config.ca_file {
            None => RootCerts::PlatformVerifier,
            Some(path) => certificates(path)?,
        };
        let tls = TlsConfig::builder().root_certs(roots).build();
        let agent = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(Some(CONNECT))
            .timeout_per_read(Some(SILENCE))
            .max_response_header_size(HEADERS_MOST)
            .user_agent(concat!("millrace/", env!("CARGO_PKG_VERSION")))
            .tls_config(tls)
            .build()
            .new_agent();
        let url = config.url.trim_end_matches('/');
        Ok(Target {
            agent,
            bucket: format!("{url}/api/v1/b/{}", config.bucket),
            token: token(config.token_file.as_deref())?,
        })
    }

    /// Sends a request. `path` is relative to the bucket. An error says why no response arrived.
    pub(super) fn ask(
        &self,
        method: &str,
        path: &str,
        headers: &[(String, String)],
        body: Vec<u8>,
        time_out: Duration,
    ) -> Result<Heard, String> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.bucket));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let answer = if matches!(method, "HEAD" | "GET") {
            let request = request.body(()).map_err(|error| error.to_string())?;
            let request = self.agent.configure_request(request);
            self.agent
                .run(request.timeout_global(Some(time_out)).build())
        } else {
            let request = request.body(body).map_err(|error| error.to_string())?;
            let request = self.agent.configure_request(request);
            self.agent
                .run(request.timeout_global(Some(time_out)).build())
        };
        let mut answer = answer.map_err(|error| reason(&error))?;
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
            status,
            headers,
            body: bytes,
        })
    }
}

fn reason(error: &Error) -> String {
    match error {
        Error::Io(error) => error.to_string(),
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
