//! How a client secures its connections and says who it is: a CA, a certificate, a token.
//!
//! A token travels in the first frame of a connection, below the session, which never sees it. Read
//! `stream.rs` next.

use super::pem::{self, Unusable};
use super::{Stream, TokenFile, connect, dialing};
use millrace_wire::body::{Body, Token};
use millrace_wire::limits::TOKEN_BYTES;
use millrace_wire::types::LogId;
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use std::fmt;
use std::io::{self, Write};
use std::net::TcpStream;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Once, PoisonError};
use std::time::Duration;
use thiserror::Error;

/// The correlation id of a `Token` frame. Only a node that knows no tokens answers with it.
pub const TOKEN_CORRELATION: u64 = u64::MAX;

/// How the tokens of `millrace token new` begin.
pub const TOKEN_PREFIX: &str = "mr_";

/// Opens the connections of a client that is part of a node.
pub trait Opener: Send + Sync {
    /// A connection that is ready for requests.
    fn open(&self, address: &str, timeout: Duration) -> io::Result<Stream>;
}

/// What a client needs for a cluster with TLS or access rules. The default is a plain connection
/// without a name.
#[derive(Clone, Default)]
pub struct Credentials {
    tls: Option<Arc<Tls>>,
    token: Option<Arc<str>>,
    /// Where `token` came from.
    token_file: Option<Arc<TokenFile>>,
    opener: Option<Arc<dyn Opener>>,
    warning: Warning,
}

/// When a command says that its token goes without TLS. A library prints nothing.
#[derive(Clone, Copy, Default)]
#[allow(dead_code, reason = "only commands have flags")]
pub(super) enum Warning {
    #[default]
    Never,
    BeyondLoopback,
    Always,
}

// A panic cannot leave credentials half changed, and the types that hold them promise these traits.
impl UnwindSafe for Credentials {}
impl RefUnwindSafe for Credentials {}

/// A certificate, key or token that cannot be used.
#[derive(Clone, Debug, Error)]
#[error("{what}: {}; fix: {}", .problem.why, .problem.fix)]
pub struct CredentialsError {
    what: String,
    problem: Unusable,
}

struct Tls {
    ca: PathBuf,
    own: Option<[PathBuf; 2]>,
    /// Made of the last contents of the files that were usable.
    config: Mutex<Arc<ClientConfig>>,
}

impl Credentials {
    /// TLS. A node's certificate must name the host that is dialed, and be signed by a CA in this
    /// PEM file. The file is read again for each connection.
    pub fn tls(ca_file: impl Into<PathBuf>) -> Result<Credentials, CredentialsError> {
        Credentials::of_files(ca_file.into(), None)
    }

    /// Like [`Credentials::tls`], with a client certificate. Its DNS name is the client's identity.
    /// All three PEM files are read again for each connection, so a renewal needs no restart.
    pub fn mutual_tls(
        ca_file: impl Into<PathBuf>,
        cert_file: impl Into<PathBuf>,
        key_file: impl Into<PathBuf>,
    ) -> Result<Credentials, CredentialsError> {
        Credentials::of_files(ca_file.into(), Some([cert_file.into(), key_file.into()]))
    }

    fn of_files(ca: PathBuf, own: Option<[PathBuf; 2]>) -> Result<Credentials, CredentialsError> {
        let config = Mutex::new(load(&ca, own.as_ref())?);
        Ok(Credentials {
            tls: Some(Arc::new(Tls { ca, own, config })),
            ..Credentials::default()
        })
    }

    /// Adds a token from `millrace token new`. Without TLS, anyone on the path can read it.
    pub fn token(self, token: &str) -> Result<Credentials, CredentialsError> {
        let what = "token".to_owned();
        let added = self.with_token(token.as_bytes());
        added.map_err(|problem| CredentialsError { what, problem })
    }

    /// Adds the token that a file holds. The file is read again for each connection, and when a
    /// node refuses the token, so a rotation needs no restart.
    pub fn token_file(self, path: impl AsRef<Path>) -> Result<Credentials, CredentialsError> {
        let path = path.as_ref();
        if path.to_string_lossy().starts_with(TOKEN_PREFIX) && !path.exists() {
            let problem = Unusable::new("there is no such file", "pass a path, not the token");
            let what = format!("{TOKEN_PREFIX}...");
            return Err(CredentialsError { what, problem });
        }
        let added = from_file(path, |bytes| self.with_token(bytes))?;
        let follow = |token| Arc::new(TokenFile::new(token, Some(path), |_, _| {}));
        let token_file = added.bearer().map(follow);
        Ok(Credentials {
            token_file,
            ..added
        })
    }

    /// These credentials, fixed to the token that their file holds now.
    #[doc(hidden)]
    pub fn current(&self) -> Credentials {
        let read = self.token_file.as_ref().map(|file| file.current());
        let read = read.filter(|token| token.len() <= TOKEN_BYTES);
        Credentials {
            token: read.or_else(|| self.token.clone()),
            token_file: None,
            ..self.clone()
        }
    }

    fn with_token(self, bytes: &[u8]) -> Result<Credentials, Unusable> {
        let token = pem::token(bytes)?;
        if token.len() > TOKEN_BYTES {
            let why = format!("a token is one word of 1 to {TOKEN_BYTES} ASCII characters");
            return Err(Unusable::new(why, pem::TOKEN_FIX));
        }
        let token = Some(token.into());
        Ok(Credentials {
            token,
            token_file: None,
            ..self
        })
    }

    /// Credentials that leave everything to `opener`.
    #[doc(hidden)]
    pub fn of_opener(opener: Arc<dyn Opener>) -> Credentials {
        Credentials {
            opener: Some(opener),
            ..Credentials::default()
        }
    }

    /// Whether a bare TCP connection is all that is needed.
    #[doc(hidden)]
    pub fn is_none(&self) -> bool {
        self.tls.is_none() && self.token.is_none() && self.opener.is_none()
    }

    /// The token as it was first read, for an HTTP header. See [`Credentials::current`].
    #[doc(hidden)]
    pub fn bearer(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// A connection to a node's client port, ready for requests. Blocks.
    #[doc(hidden)]
    pub fn open(&self, address: &str, timeout: Duration) -> io::Result<Stream> {
        if let Some(opener) = &self.opener {
            return opener.open(address, timeout);
        }
        let mut stream = self.secure(connect(address, timeout)?, address)?;
        if let Some(token) = self.current().bearer().map(str::to_owned) {
            let frame = Body::from(Token { token });
            stream.write_all(&frame.encode(TOKEN_CORRELATION, LogId::default(), 0))?;
        }
        Ok(stream)
    }

    /// Starts TLS on a connection to `address`, if there is a CA. Blocks.
    #[doc(hidden)]
    pub fn secure(&self, tcp: TcpStream, address: &str) -> io::Result<Stream> {
        match &self.tls {
            Some(tls) if cfg!(feature = "rustls-sessions") => {
                Stream::with_rustls(tcp, tls.renewed(), address)
            }
            Some(tls) => Stream::with_tls(tcp, &tls.renewed(), address, |_| ()),
            None => {
                self.warn(&tcp, address);
                Ok(Stream::plain(tcp))
            }
        }
    }

    #[allow(dead_code, reason = "only commands have flags")]
    pub(super) fn warning(self, warning: Warning) -> Credentials {
        Credentials { warning, ..self }
    }

    fn warn(&self, tcp: &TcpStream, address: &str) {
        static WARNED: Once = Once::new();
        let is_due = match self.warning {
            Warning::Never => false,
            Warning::BeyondLoopback => tcp.peer_addr().is_ok_and(|it| !it.ip().is_loopback()),
            Warning::Always => true,
        };
        if is_due && self.token.is_some() {
            WARNED.call_once(|| {
                eprintln!("warning: the token goes to {address} without TLS; fix: pass --ca-file")
            });
        }
    }
}

impl Tls {
    /// Files that are being replaced do not fit each other, and a pipe can be read only once. Then
    /// the earlier contents stay in use.
    fn renewed(&self) -> Arc<ClientConfig> {
        let mut config = self.config.lock().unwrap_or_else(PoisonError::into_inner);
        let mut paths = self.own.iter().flatten().chain([&self.ca]);
        if paths.all(|path| path.is_file())
            && let Ok(new) = load(&self.ca, self.own.as_ref())
        {
            *config = new;
        }
        config.clone()
    }
}

fn load(ca: &Path, own: Option<&[PathBuf; 2]>) -> Result<Arc<ClientConfig>, CredentialsError> {
    let builder = dialing().with_root_certificates(from_file(ca, pem::authorities)?);
    let Some([cert, key]) = own else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let chain = from_file(cert, pem::certificates)?;
    let key = SingleCertAndKey::from(from_file(key, |bytes| pem::key(bytes, chain))?);
    Ok(Arc::new(builder.with_client_cert_resolver(Arc::new(key))))
}

fn from_file<T>(
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, Unusable>,
) -> Result<T, CredentialsError> {
    let parsed = pem::read(path).and_then(|bytes| parse(&bytes));
    parsed.map_err(|problem| CredentialsError {
        what: path.display().to_string(),
        problem,
    })
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("ca_file", &self.tls.as_ref().map(|tls| &tls.ca))
            .field("has_token", &self.token.is_some())
            .finish_non_exhaustive()
    }
}
