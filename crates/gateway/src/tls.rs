//! HTTPS at the gateway's port: a certificate that follows its files, and the connections.
//!
//! The handshake runs with the first read, in the connection's own task. So a slow client never
//! delays `accept`, and the port's limits cover the handshake too.

use millrace_client::transport::pem::{self, Unusable};
use millrace_client::transport::{PROVIDER, VERSIONS};
use millrace_http::listen::Bounded;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

/// Shortest time between two readings of the files.
const REREAD_AFTER: Duration = Duration::from_secs(1);

/// The certificate of an HTTPS port. A renewal needs no restart.
#[derive(Debug)]
pub struct Certificate {
    cert_file: PathBuf,
    key_file: PathBuf,
    last: Mutex<LastRead>,
}

#[derive(Debug)]
struct LastRead {
    key: Arc<CertifiedKey>,
    at: Instant,
    problem: Option<String>,
}

fn load(cert_file: &Path, key_file: &Path) -> Result<Arc<CertifiedKey>, String> {
    let blame = |path: &Path, Unusable { why, fix }: Unusable| {
        format!("{}: {why}; fix: {fix}", path.display())
    };
    let chain = pem::read(cert_file).and_then(|bytes| pem::certificates(&bytes));
    let chain = chain.map_err(|it| blame(cert_file, it))?;
    let key = pem::read(key_file).and_then(|bytes| pem::key(&bytes, chain));
    key.map(Arc::new).map_err(|it| blame(key_file, it))
}

impl Certificate {
    /// Reads two PEM files. An error names the file, the cause and the fix.
    pub fn load(cert_file: PathBuf, key_file: PathBuf) -> Result<Certificate, String> {
        let last = Mutex::new(LastRead {
            key: load(&cert_file, &key_file)?,
            at: Instant::now(),
            problem: None,
        });
        Ok(Certificate {
            cert_file,
            key_file,
            last,
        })
    }

    pub(super) fn acceptor(self) -> TlsAcceptor {
        let builder = ServerConfig::builder_with_provider(PROVIDER.clone());
        let builder = builder.with_protocol_versions(VERSIONS);
        let builder = builder.expect("the provider has TLS 1.3");
        let config = builder
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(self));
        Arc::new(config).into()
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        // A pipe can be read only once, and opening it again would block.
        let is_due = last.at.elapsed() >= REREAD_AFTER;
        if is_due && self.cert_file.is_file() && self.key_file.is_file() {
            last.at = Instant::now();
            match load(&self.cert_file, &self.key_file) {
                Ok(key) => (last.key, last.problem) = (key, None),
                Err(problem) if last.problem.as_ref() == Some(&problem) => {}
                Err(problem) => {
                    tracing::error!("the earlier certificate stays in use: {problem}");
                    last.problem = Some(problem);
                }
            }
        }
        Some(last.key.clone())
    }
}

enum Stage {
    Opening(Box<Accept<Bounded>>),
    Open(Box<TlsStream<Bounded>>),
    Failed,
}

/// A connection with TLS.
pub(super) struct Encrypted {
    stage: Stage,
    /// The server waits for bytes, so only its own read may take them from the socket.
    read_waits: bool,
}

impl Encrypted {
    pub(super) fn new(acceptor: &TlsAcceptor, tcp: Bounded) -> Encrypted {
        Encrypted {
            stage: Stage::Opening(Box::new(acceptor.accept(tcp))),
            read_waits: false,
        }
    }

    fn poll_open(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Pin<&mut TlsStream<Bounded>>>> {
        if let Stage::Opening(opening) = &mut self.stage {
            let opened = ready!(Pin::new(&mut **opening).poll(context));
            self.stage = opened.map_or(Stage::Failed, |it| Stage::Open(Box::new(it)));
        }
        Poll::Ready(match &mut self.stage {
            Stage::Open(stream) => Ok(Pin::new(&mut **stream)),
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        })
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.read_waits = true;
        let read = ready!(self.poll_open(context))?.poll_read(context, buffer);
        self.read_waits = read.is_pending();
        read
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?.poll_write(context, bytes)
    }

    /// As for [`Bounded`].
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?.poll_write_vectored(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let read_waits = self.read_waits;
        let Stage::Open(stream) = &mut self.stage else {
            return Poll::Ready(Ok(()));
        };
        if !read_waits {
            // A client that hangs up first sends `close_notify`. While that waits in the socket,
            // `Bounded` does not see the end behind it.
            let _ = Pin::new(&mut **stream).poll_fill_buf(context);
        }
        Pin::new(&mut **stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stage {
            Stage::Open(stream) => Pin::new(&mut **stream).poll_shutdown(context),
            Stage::Opening(_) | Stage::Failed => Poll::Ready(Ok(())),
        }
    }
}
