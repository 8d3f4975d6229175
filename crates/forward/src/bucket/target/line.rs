//! The TCP connection to a target or its proxy. It times out only while nothing moves.
//!
//! A socket takes megabytes at once, and a slow line then needs minutes for them. So a byte moves
//! when the socket takes it, when the other side acknowledges it, and when it is received. `ureq`
//! adds TLS and HTTP on top; its own timeouts are not used.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport,
};
use ureq::{Error, Timeout};

/// Timeout for connecting to one address.
const CONNECT: Duration = Duration::from_secs(10);
/// How often a waiting connection checks whether bytes were acknowledged.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Limit on the silence while the other side has not acknowledged all bytes. The longer silence
/// that a request may ask for is meant for bytes inside a proxy.
const UNACKNOWLEDGED: Duration = Duration::from_secs(90);
/// Size of the buffers below TLS, which has its own for the headers.
const BELOW_TLS_BYTES: usize = 64 << 10;

/// How long the request under way may stand still. All connections of a target share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Silence(Arc<AtomicU64>);

impl Silence {
    pub(super) fn set(&self, most: Duration) {
        self.0.store(most.as_millis() as u64, Ordering::Relaxed);
    }

    fn get(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}

/// No address of the host accepted a connection.
#[derive(Debug)]
pub(super) struct Unreachable(io::Error);

impl std::fmt::Display for Unreachable {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(formatter)
    }
}

impl std::error::Error for Unreachable {}

/// Opens connections, unless a tunnel through a proxy is open already.
#[derive(Debug)]
pub(super) struct Dialer(pub(super) Silence);

impl<In: Transport> Connector<In> for Dialer {
    type Out = Either<In, Line>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        tunnel: Option<In>,
    ) -> Result<Option<Self::Out>, Error> {
        if let Some(tunnel) = tunnel {
            return Ok(Some(Either::A(tunnel)));
        }
        let mut stream = Err(ErrorKind::AddrNotAvailable.into());
        for address in details.addrs.iter() {
            stream = stream.or_else(|_| TcpStream::connect_timeout(address, CONNECT));
        }
        let stream = stream.map_err(|error| Error::Other(Box::new(Unreachable(error))))?;
        let config = details.config;
        let buffers = if details.needs_tls() {
            LazyBuffers::new(BELOW_TLS_BYTES, BELOW_TLS_BYTES)
        } else {
            LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size())
        };
        Ok(Some(Either::B(Line::new(stream, buffers, self.0.clone())?)))
    }
}

/// An open connection.
#[derive(Debug)]
pub(super) struct Line {
    stream: TcpStream,
    buffers: LazyBuffers,
    silence: Silence,
}

impl Line {
    fn new(stream: TcpStream, buffers: LazyBuffers, silence: Silence) -> io::Result<Line> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(POLL_INTERVAL))?;
        stream.set_write_timeout(Some(POLL_INTERVAL))?;
        Ok(Line {
            stream,
            buffers,
            silence,
        })
    }
}

impl Transport for Line {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), Error> {
        let mut rest = &self.buffers.output()[..amount];
        while !rest.is_empty() {
            let written = patiently(&self.stream, &self.silence, |mut to| to.write(rest))?;
            rest = &rest[written..];
        }
        Ok(())
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, Error> {
        let room = self.buffers.input_append_buf();
        let amount = patiently(&self.stream, &self.silence, |mut from| from.read(room))?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    /// An idle connection can be used again if the other side has neither closed it nor written.
    fn is_open(&mut self) -> bool {
        let flags = rustix::net::RecvFlags::PEEK | rustix::net::RecvFlags::DONTWAIT;
        let peeked = rustix::net::recv(&self.stream, &mut [0; 1], flags);
        matches!(peeked, Err(rustix::io::Errno::AGAIN))
    }
}

/// Repeats a read or write until it moves a byte, or the connection has stood still for too long.
fn patiently(
    stream: &TcpStream,
    silence: &Silence,
    mut step: impl FnMut(&TcpStream) -> io::Result<usize>,
) -> Result<usize, Error> {
    let (mut moved, mut waiting) = (Instant::now(), None);
    loop {
        match step(stream) {
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            done => return Ok(done?),
        }
        let left = unacknowledged(stream)?;
        if waiting.replace(left).is_some_and(|before| left < before) {
            moved = Instant::now();
        }
        let still = moved.elapsed();
        if still > silence.get() || (left > 0 && still > UNACKNOWLEDGED) {
            return Err(Error::Timeout(Timeout::Global));
        }
    }
}

/// Bytes that the socket has taken and the other side has not acknowledged.
fn unacknowledged(stream: &TcpStream) -> io::Result<libc::c_int> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open, and for this request the kernel writes one int.
    match unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) } {
        0 => Ok(bytes),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
#[path = "line_tests.rs"]
mod tests;
