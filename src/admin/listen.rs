//! Serves an HTTP port with limits on the number and the lifetime of its connections.
//!
//! The admin port, the bucket's API and the gateway use this listener. A node's count against the
//! same open-file limit as the segment files, so idle or slow clients must not hold many. Every
//! connection has a deadline. At the connection limit, a new connection replaces the connection
//! whose deadline is nearest, so idle clients cannot lock out other clients.

use super::secured::Secured;
use crate::security::{Security, Session};
use axum::Router;
use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep};

/// Pause after a failed `accept`, which usually means that no file descriptor is free.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);

/// The limits of a port.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Most connections at one time.
    pub(crate) connections: usize,
    /// A connection is closed after this time.
    pub(crate) timeout: Duration,
    /// Whether every read and write restarts the timeout. A write that had to wait for a slow line
    /// always does.
    pub(crate) traffic_renews: bool,
}

/// Serves requests until `stop` is ready. Then closes the port and the idle connections, and
/// returns once the requests under way are answered.
pub(crate) async fn serve(
    port: std::net::TcpListener,
    limits: Limits,
    security: Arc<Security>,
    router: Router,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let listener = Listener::new(TcpListener::from_std(port)?, limits);
    let router = router.into_make_service_with_connect_info::<Origin>();
    let server = axum::serve(Port { listener, security }, router);
    server.with_graceful_shutdown(stop).await
}

/// Like [`serve`], without TLS. Each request carries its connection's [`Activity`].
pub(crate) async fn serve_plain(
    port: std::net::TcpListener,
    limits: Limits,
    router: Router,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let listener = Listener::new(TcpListener::from_std(port)?, limits);
    let router = router.into_make_service_with_connect_info::<Activity>();
    let server = axum::serve(PlainPort(listener), router);
    server.with_graceful_shutdown(stop).await
}

pub(crate) struct PlainPort(Listener);

impl axum::serve::Listener for PlainPort {
    type Io = Bounded;
    type Addr = Activity;

    async fn accept(&mut self) -> (Bounded, Activity) {
        let tcp = self.0.accept().await;
        // A held connection has no timeout, so only this notices a client that has vanished.
        let probes = socket2::TcpKeepalive::new().with_time(self.0.limits.timeout);
        let _ = socket2::SockRef::from(&tcp.stream).set_tcp_keepalive(&probes);
        let activity = tcp.activity.clone();
        (tcp, activity)
    }

    fn local_addr(&self) -> io::Result<Activity> {
        Ok(Activity::new())
    }
}

impl Connected<IncomingStream<'_, PlainPort>> for Activity {
    fn connect_info(stream: IncomingStream<'_, PlainPort>) -> Activity {
        stream.remote_addr().clone()
    }
}

/// The connection that a request came on.
#[derive(Clone, Debug, Default)]
pub(super) struct Origin(Arc<OnceLock<Session>>);

impl Origin {
    /// The other side of the TLS session; `None` on a plain connection.
    pub(super) fn session(&self) -> Option<&Session> {
        self.0.get()
    }
}

impl Connected<IncomingStream<'_, Port>> for Origin {
    fn connect_info(stream: IncomingStream<'_, Port>) -> Origin {
        stream.remote_addr().clone()
    }
}

struct Port {
    listener: Listener,
    security: Arc<Security>,
}

impl axum::serve::Listener for Port {
    type Io = Secured;
    type Addr = Origin;

    async fn accept(&mut self) -> (Secured, Origin) {
        let (tcp, origin) = (self.listener.accept().await, Origin::default());
        (
            Secured::new(tcp, self.security.clone(), origin.0.clone()),
            origin,
        )
    }

    fn local_addr(&self) -> io::Result<Origin> {
        Ok(Origin::default())
    }
}

/// When a connection's timeout last started.
#[derive(Clone, Debug)]
pub(crate) struct Activity(Arc<Times>);

#[derive(Debug)]
struct Times {
    opened: Instant,
    renewed_ms: AtomicU64,
    holds: AtomicU64,
}

/// Keeps a connection from timing out, while it is the server that makes the client wait.
pub(crate) struct Hold(Activity);

impl Activity {
    fn new() -> Activity {
        Activity(Arc::new(Times {
            opened: Instant::now(),
            renewed_ms: AtomicU64::new(0),
            holds: AtomicU64::new(0),
        }))
    }

    pub(crate) fn hold(&self) -> Hold {
        self.0.holds.fetch_add(1, Ordering::Relaxed);
        Hold(self.clone())
    }

    fn renew(&self) {
        let ms = self.0.opened.elapsed().as_millis() as u64;
        self.0.renewed_ms.store(ms, Ordering::Relaxed);
    }

    fn last(&self) -> Instant {
        if self.0.holds.load(Ordering::Relaxed) > 0 {
            return Instant::now();
        }
        self.0.opened + Duration::from_millis(self.0.renewed_ms.load(Ordering::Relaxed))
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.renew();
        self.0.0.holds.fetch_sub(1, Ordering::Relaxed);
    }
}

struct Listener {
    inner: TcpListener,
    limits: Limits,
    /// Oldest first. A message closes the connection.
    open: Vec<(Activity, oneshot::Sender<()>)>,
}

impl Listener {
    fn new(inner: TcpListener, limits: Limits) -> Listener {
        Listener {
            inner,
            limits,
            open: Vec::new(),
        }
    }

    /// Adds a connection, and evicts another one at the limit.
    fn take_in(&mut self, stream: TcpStream) -> Bounded {
        self.open.retain(|(_, end)| !end.is_closed());
        if self.open.len() >= self.limits.connections {
            let all = self.open.iter().enumerate();
            let nearest = all.min_by_key(|(_, (activity, _))| activity.last());
            if let Some(place) = nearest.map(|(place, _)| place) {
                // The connection may have just ended.
                let _ = self.open.remove(place).1.send(());
            }
        }
        let (end, evicted) = oneshot::channel();
        let activity = Activity::new();
        self.open.push((activity.clone(), end));
        Bounded {
            stream,
            limits: self.limits,
            activity,
            timer: Box::pin(sleep(self.limits.timeout)),
            evicted,
            is_evicted: false,
            write_waits: false,
        }
    }

    async fn accept(&mut self) -> Bounded {
        loop {
            match self.inner.accept().await {
                Ok((stream, _)) => {
                    // A failure here only delays responses.
                    let _ = stream.set_nodelay(true);
                    return self.take_in(stream);
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept an HTTP connection");
                    sleep(PAUSE_AFTER_ERROR).await;
                }
            }
        }
    }
}

/// A connection that fails once it has timed out or is evicted.
pub(crate) struct Bounded {
    stream: TcpStream,
    limits: Limits,
    activity: Activity,
    timer: Pin<Box<Sleep>>,
    evicted: oneshot::Receiver<()>,
    is_evicted: bool,
    /// The last write found the socket full.
    write_waits: bool,
}

impl Bounded {
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if !self.evicted.is_terminated() {
            // An error means that the port was closed. The connection may finish its request.
            self.is_evicted = Pin::new(&mut self.evicted).poll(context) == Poll::Ready(Ok(()));
        }
        let mut is_over = self.is_evicted;
        while !is_over && self.timer.as_mut().poll(context).is_ready() {
            let until = self.activity.last() + self.limits.timeout;
            is_over = until <= Instant::now();
            self.timer.as_mut().reset(until);
        }
        if is_over {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }
}

impl AsyncRead for Bounded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() && self.limits.traffic_renews {
            self.activity.renew();
        }
        read
    }
}

impl AsyncWrite for Bounded {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    /// So the server queues a few pieces of a body, instead of copying it into a large buffer.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, bytes);
        let has_waited = std::mem::replace(&mut self.write_waits, written.is_pending());
        if written.is_ready() && (has_waited || self.limits.traffic_renews) {
            self.activity.renew();
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
#[path = "listen_tests.rs"]
mod tests;
