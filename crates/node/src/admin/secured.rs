//! A connection of an HTTP port or of the Kafka port, which is plain or TLS, as its first byte
//! says.
//!
//! The handshake runs with the first read, in the connection's own task. So a slow client never
//! delays `accept`, and the limits of `listen.rs` cover the handshake too.

use crate::security::{Security, Session};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_rustls::TlsAcceptor;

/// The first byte of a TLS handshake. No HTTP request and no Kafka request begins with it.
const HANDSHAKE: u8 = 22;

/// A socket.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

type Opening = Pin<Box<dyn Future<Output = io::Result<Box<dyn Io>>> + Send>>;

/// See the module.
pub enum Secured {
    /// Nothing was read yet, or the handshake is under way.
    Opening(Opening),
    /// Bytes can flow.
    Open(Box<dyn Io>),
    /// The handshake has failed.
    Failed,
}

impl Secured {
    /// `session` is set once a handshake is complete.
    pub fn new(tcp: impl Io, security: Arc<Security>, session: Arc<OnceLock<Session>>) -> Secured {
        let Some(keys) = security.keys() else {
            return Secured::Open(Box::new(tcp));
        };
        Secured::Opening(Box::pin(async move {
            // It only holds the first byte, because thousands of connections may be open.
            let mut tcp = BufReader::with_capacity(1, tcp);
            if tcp.fill_buf().await?.first() != Some(&HANDSHAKE) {
                return Ok(Box::new(tcp) as Box<dyn Io>);
            }
            let tls = TlsAcceptor::from(keys.accepting.clone()).accept(tcp).await;
            let tls = tls.inspect_err(|_| security.count_failed_handshake())?;
            session.get_or_init(|| keys.judge(tls.get_ref().1));
            Ok(Box::new(tls))
        }))
    }

    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn Io>>> {
        if let Secured::Opening(opening) = self {
            let opened = ready!(opening.as_mut().poll(context));
            *self = opened.map_or(Secured::Failed, Secured::Open);
        }
        Poll::Ready(match self {
            Secured::Open(io) => Ok(Pin::new(&mut **io)),
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        })
    }
}

impl AsyncRead for Secured {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Secured {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_shutdown(context)
    }
}
