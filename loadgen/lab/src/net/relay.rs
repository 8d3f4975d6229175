//! The one TCP proxy of the lab and the tests: it listens, dials a target for each connection, and
//! lets a closure carry the bytes.
//!
//! A [`Relay`] owns the sockets and the threads. It can cut its connections, and dropping it closes
//! them and frees the port. The closure decides what happens to the bytes; most call
//! [`Connection::pump`]. `proxy.rs` is the closure that knows millrace's frames.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// How long the target may take to accept a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`, such as one that found no free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);

/// The direction of bytes on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the dialer to the target.
    Up,
    /// From the target to the dialer.
    Down,
}

/// An accepted connection, and the relay's own connection to the target.
#[derive(Debug)]
pub struct Connection {
    /// The socket that the relay accepted.
    pub dialer: TcpStream,
    /// The socket that the relay dialed.
    pub target: TcpStream,
}

impl Connection {
    /// Closes both sockets, which ends the threads that are blocked on them.
    pub fn close(&self) {
        // An error means that the socket is closed already.
        let _ = self.dialer.shutdown(Shutdown::Both);
        let _ = self.target.shutdown(Shutdown::Both);
    }

    /// Calls `carry` with the source and the sink of each direction, on a thread each. When one
    /// call returns, the connection closes.
    pub fn both_ways(&self, carry: impl Fn(Direction, &TcpStream, &TcpStream) + Sync) {
        thread::scope(|scope| {
            scope.spawn(|| {
                carry(Direction::Down, &self.target, &self.dialer);
                self.close();
            });
            carry(Direction::Up, &self.dialer, &self.target);
            self.close();
        });
    }

    /// Copies both directions in pieces of at most `piece_bytes`, until one ends. `before` sees
    /// each piece first, and may hold it back. An empty piece is the end of its direction.
    pub fn pump(&self, piece_bytes: usize, before: impl Fn(Direction, &[u8]) + Sync) {
        self.both_ways(|direction, mut from, mut to| {
            let mut piece = vec![0; piece_bytes];
            loop {
                let count = from.read(&mut piece).unwrap_or(0);
                before(direction, &piece[..count]);
                if count == 0 || to.write_all(&piece[..count]).is_err() {
                    return;
                }
            }
        });
    }
}

/// A listening proxy in front of one target.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    shared: Arc<Shared>,
    accepting: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    listener: TcpListener,
    target: SocketAddr,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_cut: bool,
    is_dropped: bool,
    open: Vec<Weak<Connection>>,
}

impl Relay {
    /// Listens at `listen`, and calls `serve` on a new thread for each connection. The connection
    /// closes when `serve` returns. While the target is down, the relay accepts and closes.
    pub fn start(
        listen: impl ToSocketAddrs,
        target: impl ToSocketAddrs,
        serve: impl Fn(&Arc<Connection>) + Send + Sync + 'static,
    ) -> io::Result<Relay> {
        let target = target.to_socket_addrs()?.next();
        let shared = Arc::new(Shared {
            listener: TcpListener::bind(listen)?,
            target: target.ok_or(io::ErrorKind::AddrNotAvailable)?,
            state: Mutex::default(),
        });
        let own = shared.clone();
        Ok(Relay {
            address: shared.listener.local_addr()?,
            accepting: Some(thread::spawn(move || own.accept(&Arc::new(serve)))),
            shared,
        })
    }

    /// The address to dial instead of the target.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes all connections and every new one, or lets new ones pass again.
    pub fn set_cut(&self, is_cut: bool) {
        let mut state = self.shared.state();
        state.is_cut = is_cut;
        if is_cut {
            for connection in state.open.drain(..).filter_map(|weak| weak.upgrade()) {
                connection.close();
            }
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.state().is_dropped = true;
        let _ = super::port::release(&self.shared.listener);
        self.set_cut(true);
        if let Some(thread) = self.accepting.take() {
            // A panic there has been printed.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn accept(self: Arc<Self>, serve: &Arc<impl Fn(&Arc<Connection>) + Send + Sync + 'static>) {
        loop {
            let dialer = match self.listener.accept() {
                Ok((dialer, _)) => dialer,
                Err(_) if self.state().is_dropped => return,
                Err(_) => {
                    thread::sleep(ACCEPT_PAUSE);
                    continue;
                }
            };
            let (shared, serve) = (self.clone(), serve.clone());
            thread::spawn(move || {
                // After an error, the dialer sees its connection close.
                if let Ok(connection) = shared.connect(dialer) {
                    serve(&connection);
                    connection.close();
                }
            });
        }
    }

    fn connect(&self, dialer: TcpStream) -> io::Result<Arc<Connection>> {
        if self.state().is_cut {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let target = TcpStream::connect_timeout(&self.target, CONNECT_WITHIN)?;
        dialer.set_nodelay(true)?;
        target.set_nodelay(true)?;
        let connection = Arc::new(Connection { dialer, target });
        let mut state = self.state();
        // A cut may have come while the target was dialed.
        if state.is_cut {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        state.open.retain(|weak| weak.strong_count() > 0);
        state.open.push(Arc::downgrade(&connection));
        Ok(connection)
    }
}
