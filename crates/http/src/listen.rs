//! Serves an HTTP port with limits on the number and the lifetime of its connections.
//!
//! The admin port, the bucket's API and the gateway use this listener. A node's count against the
//! same open-file limit as the segment files, so idle or slow clients must not hold many. Every
//! connection has a deadline. At the connection limit, a new connection replaces the connection
//! whose deadline is nearest, so idle clients cannot lock out other clients.

use axum::Router;
use axum::extract::ConnectInfo;
use futures_lite::future::or;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use socket2::SockRef;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{SetOnce, oneshot, watch};
use tokio::time::{Instant, Sleep, sleep};

/// Connections that wait to be accepted. The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;
/// What a lasting connection may buffer in each direction. The longest address of a request fits.
const LASTING_BUFFER_BYTES: usize = 68 << 10;
/// Pause after a failed `accept`, which usually means that no file descriptor is free.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);

/// The limits of a port.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Most connections at one time.
    pub connections: usize,
    /// A connection is closed after this time.
    pub timeout: Duration,
    /// Whether every read and write restarts the timeout. A write that had to wait for a slow line
    /// always does.
    pub traffic_renews: bool,
}

/// As [`serve_each`], for connections that may be held for hours, and so must take little memory.
pub async fn serve_lasting<
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    I: Clone + Send + Sync + 'static,
>(
    port: std::net::TcpListener,
    limits: Limits,
    router: Router,
    stop: impl Future<Output = ()>,
    open: impl Fn(Bounded) -> (S, I),
) -> io::Result<()> {
    let open = |tcp: Bounded| {
        // A held connection has no timeout, so only this notices a client that has vanished.
        let probes = socket2::TcpKeepalive::new().with_time(limits.timeout);
        let _ = SockRef::from(&tcp.stream).set_tcp_keepalive(&probes);
        open(tcp)
    };
    let mut http = Builder::new();
    http.max_buf_size(LASTING_BUFFER_BYTES);
    serve_each(port, limits, http, router, stop, open).await
}

/// Serves requests until `stop` is ready. Then closes the port and the idle connections, and
/// returns once the requests under way are answered.
///
/// `open` gives a connection's stream, and the `ConnectInfo` of its requests.
pub async fn serve_each<
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    I: Clone + Send + Sync + 'static,
>(
    port: std::net::TcpListener,
    limits: Limits,
    mut http: Builder,
    router: Router,
    stop: impl Future<Output = ()>,
    open: impl Fn(Bounded) -> (S, I),
) -> io::Result<()> {
    SockRef::from(&port).listen(BACKLOG)?;
    let mut listener = Listener::new(TcpListener::from_std(port)?, limits);
    // A client that has closed its sending side still waits for the answer.
    http.half_close(true);
    let (stopping, _) = watch::channel(());
    let accepting = async {
        loop {
            let (stream, info) = open(listener.accept().await);
            let router = TowerToHyperService::new(router.clone());
            let service = service_fn(move |mut request: hyper::Request<Incoming>| {
                request.extensions_mut().insert(ConnectInfo(info.clone()));
                router.call(request)
            });
            let connection = http.serve_connection(TokioIo::new(stream), service);
            let mut stopping = stopping.subscribe();
            // A connection's error is its client's concern.
            tokio::spawn(async move {
                let mut connection = pin!(connection);
                let ended = async {
                    let _ = connection.as_mut().await;
                    true
                };
                if !or(ended, async { stopping.changed().await.is_err() }).await {
                    connection.as_mut().graceful_shutdown();
                    let _ = connection.await;
                }
            });
        }
    };
    or(stop, accepting).await;
    drop(listener);
    stopping.send_replace(());
    stopping.closed().await;
    Ok(())
}

/// What a connection and its requests know of each other.
#[derive(Clone, Debug)]
pub struct Activity(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    opened: Instant,
    /// When the timeout last started.
    renewed_ms: AtomicU64,
    holds: AtomicU64,
    hung_up: SetOnce<()>,
    wants_reset: AtomicBool,
}

/// Keeps a connection from timing out, while it is the server that makes the client wait.
pub struct Hold(Activity);

impl Activity {
    fn new() -> Activity {
        Activity(Arc::new(Shared {
            opened: Instant::now(),
            renewed_ms: AtomicU64::new(0),
            holds: AtomicU64::new(0),
            hung_up: SetOnce::new(),
            wants_reset: AtomicBool::new(false),
        }))
    }

    /// See [`Hold`].
    pub fn hold(&self) -> Hold {
        self.0.holds.fetch_add(1, Ordering::Relaxed);
        Hold(self.clone())
    }

    /// Ends when the client of a held connection has closed it, or only its sending side.
    pub async fn hung_up(&self) {
        self.0.hung_up.wait().await;
    }

    /// Resets the connection unless the answer is completed, also if the process is killed. In
    /// HTTP/1.0, which proxies speak, a plain close marks the end of a complete answer.
    pub fn reset_unless_completed(&self) {
        self.0.wants_reset.store(true, Ordering::Relaxed);
    }

    fn is_held(&self) -> bool {
        self.0.holds.load(Ordering::Relaxed) > 0
    }

    fn renew(&self) {
        let ms = self.0.opened.elapsed().as_millis() as u64;
        self.0.renewed_ms.store(ms, Ordering::Relaxed);
    }

    fn last(&self) -> Instant {
        if self.is_held() {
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
pub struct Bounded {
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
    /// The address of the client.
    pub fn peer_addr(&self) -> io::Result<std::net::SocketAddr> {
        self.stream.peer_addr()
    }

    /// What the connection and its requests know of each other.
    pub fn activity(&self) -> Activity {
        self.activity.clone()
    }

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
        if self.activity.0.wants_reset.swap(false, Ordering::Relaxed) {
            SockRef::from(&self.stream).set_linger(Some(Duration::ZERO))?;
        }
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, bytes);
        let has_waited = std::mem::replace(&mut self.write_waits, written.is_pending());
        if written.is_ready() && (has_waited || self.limits.traffic_renews) {
            self.activity.renew();
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        // The server does not read while it answers, but it flushes whenever it wakes.
        if self.activity.is_held()
            && let Poll::Ready(Ok(0) | Err(_)) =
                self.stream.poll_peek(context, &mut ReadBuf::new(&mut [0]))
        {
            let _ = self.activity.0.hung_up.set(());
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        SockRef::from(&self.stream).set_linger(None)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
#[path = "listen_tests.rs"]
mod tests;
