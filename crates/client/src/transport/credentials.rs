//! How a client secures its connections and says who it is: a CA, a certificate, a token.
//!
//! A token travels in the first frame of a connection, below the session, which never sees it.
//! Beyond loopback it travels only over TLS. Read `stream.rs` next.

use super::own_node::{self, CA, OPERATOR_TOKEN, Strangers};
use super::pem::{self, Unusable};
use super::{Stream, TokenFile, connect, dialing, token_ca};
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
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use thiserror::Error;

/// The correlation id of a `Token` frame. A node answers only another node's proof.
pub const TOKEN_CORRELATION: u64 = u64::MAX;

/// How the tokens of `millrace token new` begin.
pub const TOKEN_PREFIX: &str = "mr_";

/// Opens the connections of a client that is part of a node.
pub trait Opener: Send + Sync {
    /// A connection that is ready for requests.
    fn open(&self, address: &str, timeout: Duration) -> io::Result<Stream>;
}

/// What a client needs for a cluster with TLS or access rules. The default is a plain connection
/// without a name, but a client that is given no credentials uses [`Credentials::found`].
#[derive(Clone, Default)]
pub struct Credentials {
    tls: Option<Arc<Tls>>,
    token: Option<Arc<str>>,
    /// Where `token` came from.
    token_file: Option<Arc<TokenFile>>,
    opener: Option<Arc<dyn Opener>>,
    /// With it, a node that the CA does not verify gets a plain connection without the token.
    strangers: Option<Arc<Strangers>>,
    /// Stands for all other fields, and is filled at the first connection.
    found: Option<Arc<OnceLock<Result<Credentials, CredentialsError>>>>,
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
    /// What the machine offers, which is looked up at the first connection. These are the files
    /// that `MILLRACE_TOKEN_FILE`, `MILLRACE_CA_FILE`, `MILLRACE_CERT_FILE` and `MILLRACE_KEY_FILE`
    /// name. Without those, it is the operator's token of this machine's node, if this user may
    /// read it. If a named file is of no use, `connect` fails with the reason.
    pub fn found() -> Credentials {
        Credentials {
            found: Some(Arc::default()),
            ..Credentials::default()
        }
    }

    fn search() -> Result<Credentials, CredentialsError> {
        let file = |name| std::env::var_os(format!("MILLRACE_{name}_FILE")).map(PathBuf::from);
        let named = Credentials::of_named(["CA", "CERT", "KEY", "TOKEN"].map(file))?;
        let own = || {
            let config = std::path::absolute(own_node::config_file()?).ok()?;
            let token = config.with_file_name(OPERATOR_TOKEN);
            Credentials::of_own_node(config.with_file_name(CA), Some(token))
        };
        Ok(named.is_none().then(own).flatten().unwrap_or(named))
    }

    /// The credentials of the CA, the certificate, its key and the token that are named.
    pub(super) fn of_named(files: [Option<PathBuf>; 4]) -> Result<Credentials, CredentialsError> {
        let [ca, cert, key, token] = files;
        let tls = match (ca, cert, key) {
            (None, None, None) => Credentials::default(),
            (Some(ca), None, None) => Credentials::tls(ca)?,
            (Some(ca), Some(cert), Some(key)) => Credentials::mutual_tls(ca, cert, key)?,
            _ => {
                let fix = "pass --ca-file, --cert-file and --key-file, or set MILLRACE_CA_FILE, \
                           MILLRACE_CERT_FILE and MILLRACE_KEY_FILE";
                return Err(CredentialsError {
                    what: "a client certificate".to_owned(),
                    problem: Unusable::new("it needs a CA, a certificate and its key", fix),
                });
            }
        };
        token.into_iter().try_fold(tls, Credentials::token_file)
    }

    /// The operator's credentials for this machine's cluster, which are safe to use with any other
    /// cluster. None if a file is of no use.
    #[doc(hidden)]
    pub fn of_own_node(ca_file: PathBuf, token_file: Option<PathBuf>) -> Option<Credentials> {
        Some(Credentials {
            strangers: Some(Arc::default()),
            ..Credentials::of_named([Some(ca_file), None, None, token_file]).ok()?
        })
    }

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

    /// Adds a token from `millrace token new`. Such a token carries its cluster's CA, which is used
    /// unless these credentials name one. A token without any CA is sent only over loopback.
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
        if let Some(Ok(found)) = self.look_up() {
            return found.current();
        }
        let read = self.token_file.as_ref().map(|file| file.current());
        let read = read.filter(|token| token.len() <= TOKEN_BYTES);
        Credentials {
            token: read.or_else(|| self.token.clone()),
            token_file: None,
            ..self.clone()
        }
    }

    /// Fails if the environment names a file that is of no use.
    pub(crate) fn check(&self) -> Result<(), CredentialsError> {
        match self.look_up() {
            Some(Err(error)) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    fn look_up(&self) -> Option<&Result<Credentials, CredentialsError>> {
        Some(self.found.as_ref()?.get_or_init(Credentials::search))
    }

    fn with_token(self, bytes: &[u8]) -> Result<Credentials, Unusable> {
        let token = pem::token(bytes)?;
        if token.len() > TOKEN_BYTES {
            let why = format!("a token is one word of 1 to {TOKEN_BYTES} ASCII characters");
            return Err(Unusable::new(why, pem::TOKEN_FIX));
        }
        token_ca::read(&token)?;
        let token = Some(token.into());
        Ok(Credentials {
            token,
            token_file: None,
            found: None,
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
        match self.look_up() {
            Some(found) => found.as_ref().is_ok_and(Credentials::is_none),
            None => self.tls.is_none() && self.token.is_none() && self.opener.is_none(),
        }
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
        if let Some(found) = self.look_up() {
            let found = found.as_ref().map_err(|it| io::Error::other(it.clone()))?;
            return found.open(address, timeout);
        }
        let current = self.current();
        let open = || {
            let mut stream = current.secure(connect(address, timeout)?, address)?;
            if let Some(token) = current.bearer().map(str::to_owned) {
                let frame = Body::from(Token { token });
                stream.write_all(&frame.encode(TOKEN_CORRELATION, LogId::default(), 0))?;
            }
            Ok(stream)
        };
        let Some(strangers) = &self.strangers else {
            return open();
        };
        let own = strangers.verified(address, open)?;
        own.map_or_else(|| Credentials::default().open(address, timeout), Ok)
    }

    /// The current credentials for one HTTP port. May block for a handshake.
    #[doc(hidden)]
    pub fn for_http(&self, address: &str, timeout: Duration) -> io::Result<Credentials> {
        let current = self.current();
        let shake = || current.secure(connect(address, timeout)?, address);
        Ok(match &current.strangers {
            Some(strangers) if strangers.verified(address, shake)?.is_none() => Default::default(),
            _ => current,
        })
    }

    /// Starts TLS on a connection to `address`, if there is a CA. Fails if the token would cross a
    /// network in clear. Blocks.
    #[doc(hidden)]
    pub fn secure(&self, tcp: TcpStream, address: &str) -> io::Result<Stream> {
        match self.tls_config()? {
            Some(tls) => Stream::with_tls(tcp, &tls, address, |_| ()),
            None if self.token.is_some() && !tcp.peer_addr()?.ip().to_canonical().is_loopback() => {
                Err(io::Error::other(
                    "the token was not sent: it carries no CA or is cut off, and would cross the \
                     network in clear; fix: use a whole token from `millrace token new`, or pass \
                     the cluster's ca.pem (--ca-file or MILLRACE_CA_FILE)",
                ))
            }
            None => Ok(Stream::plain(tcp)),
        }
    }

    fn tls_config(&self) -> io::Result<Option<Arc<ClientConfig>>> {
        if let Some(tls) = &self.tls {
            return Ok(Some(tls.renewed()));
        }
        // The file of a token may have been damaged since its first read.
        let carried = self.token.as_deref().map(token_ca::read).transpose();
        let carried = carried.map_err(|it| io::Error::other(it.why))?.flatten();
        let config = |roots| {
            dialing()
                .with_root_certificates(roots)
                .with_no_client_auth()
        };
        Ok(carried.map(config).map(Arc::new))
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
