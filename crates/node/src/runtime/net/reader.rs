//! Reads frames from a socket, without interpreting them.
//!
//! Headers and small payloads pass through a read buffer, many per `recv`. A large payload is
//! received directly into its final buffer. Blocks are placed at multiples of 4096, with zeroed
//! padding. Read `client.rs` and `peer.rs` next.

use super::Net;
use super::connection::Connection;
use crate::reactor::tasks::yield_if_needed;
use millrace_engine::buffers::Buffers;
use millrace_wire::block;
use millrace_wire::body::{Body, BodyError};
use millrace_wire::frame::{self, FrameError, FrameHeader};
use millrace_wire::limits::{BLOCK_HEADER, FRAME_HEADER, READ_BUFFER_BYTES};
use millrace_wire::types::{BufferId, padded};
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;

/// Payload pieces from this size on bypass the read buffer. Smaller pieces share a `recv`.
const DIRECT_BYTES: usize = READ_BUFFER_BYTES / 4;

/// The reading side of a connection.
pub(crate) struct Reader {
    net: Rc<Net>,
    connection: Rc<Connection>,
    buffer: Vec<u8>,
    filled: Range<usize>,
}

/// A frame whose payload is still to be read.
pub(crate) struct Incoming {
    pub(crate) header: FrameHeader,
    /// None if the frame type is unknown.
    pub(crate) body: Option<Result<Body, BodyError>>,
}

/// Why there is no further frame.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// The other side has closed between two frames, or this side has.
    Ended,
    /// The socket failed, or ended within a frame.
    Io(io::Error),
    /// Bytes that are no frame.
    Frame(FrameError),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        ReadError::Io(error)
    }
}

impl Reader {
    pub(crate) fn new(net: Rc<Net>, connection: Rc<Connection>) -> Reader {
        Reader {
            net,
            connection,
            buffer: vec![0; READ_BUFFER_BYTES],
            filled: 0..0,
        }
    }

    /// The next frame's header and body. The payload of the one before must have been read.
    pub(crate) async fn frame(&mut self) -> Result<Incoming, ReadError> {
        if self.filled.is_empty() {
            self.connection.traffic.note_between_frames();
        }
        loop {
            if let Some(incoming) = self.buffered_frame()? {
                return Ok(incoming);
            }
            if !self.fill(self.filled.len() + 1).await? {
                return Err(ReadError::Ended);
            }
        }
    }

    /// Like [`Reader::frame`]; none if that would have to receive.
    pub(crate) fn buffered_frame(&mut self) -> Result<Option<Incoming>, ReadError> {
        let Some((head, rest)) = self.buffer[self.filled.clone()].split_first_chunk() else {
            return Ok(None);
        };
        let header = frame::read_header(head).map_err(ReadError::Frame)?;
        let Some(body) = rest.get(..header.body_len) else {
            return Ok(None);
        };
        frame::check(&header, head, body).map_err(ReadError::Frame)?;
        let body = Body::decode(header.kind, body);
        self.filled.start += FRAME_HEADER + header.body_len;
        Ok(Some(Incoming { header, body }))
    }

    /// Reads an append's payload into a new buffer; none if that would have to wait.
    pub(crate) fn buffered_append(&mut self, len: usize) -> Option<BufferId> {
        let payload = self.buffer[self.filled.clone()].get(..len)?;
        let mut pool = self.net.pool.borrow_mut();
        let buffer = pool.take_for_append(len)?;
        pool.bytes_mut(buffer)[..len].copy_from_slice(payload);
        self.filled.start += len;
        Some(buffer)
    }

    /// The next bytes, as many as a frame's header has. They stay unread.
    pub(super) async fn peek(&mut self) -> Result<&[u8; FRAME_HEADER], ReadError> {
        if !self.fill(FRAME_HEADER).await? {
            return Err(ReadError::Ended);
        }
        let bytes = self.buffer[self.filled.start..].first_chunk();
        Ok(bytes.expect("they were just buffered"))
    }

    /// Gives up the bytes that were received and not read.
    pub(super) fn take_buffered(&mut self) -> &[u8] {
        &self.buffer[std::mem::take(&mut self.filled)]
    }

    /// Buffers `count` bytes. Returns false if the stream ended before the first byte.
    pub(crate) async fn fill(&mut self, count: usize) -> Result<bool, ReadError> {
        if self.filled.len() >= count {
            return Ok(true);
        }
        if self.filled.start > 0 {
            self.buffer.copy_within(self.filled.clone(), 0);
            self.filled = 0..self.filled.len();
        }
        while self.filled.len() < count {
            let end = self.filled.end;
            let space = &mut self.buffer[end..];
            let received = poll_fn(|context| self.connection.poll_read(context, space)).await?;
            if received == 0 {
                let between = self.filled.is_empty();
                return if between || self.connection.is_dead() {
                    Ok(false)
                } else {
                    Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())
                };
            }
            self.filled.end += received;
        }
        Ok(true)
    }

    /// Reads payload to `range` of a buffer.
    pub(super) async fn read_to(
        &mut self,
        buffer: BufferId,
        mut range: Range<usize>,
    ) -> Result<(), ReadError> {
        while !range.is_empty() {
            if self.filled.is_empty() && range.len() >= DIRECT_BYTES {
                range.start += self.receive(buffer, range.clone()).await?;
                continue;
            }
            if self.filled.is_empty() && !self.fill(1).await? {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            let count = self.filled.len().min(range.len());
            let source = &self.buffer[self.filled.start..self.filled.start + count];
            let mut pool = self.net.pool.borrow_mut();
            let target = &mut pool.bytes_mut(buffer)[range.start..range.start + count];
            target.copy_from_slice(source);
            self.filled.start += count;
            range.start += count;
        }
        Ok(())
    }

    async fn receive(&mut self, buffer: BufferId, range: Range<usize>) -> io::Result<usize> {
        let (net, connection) = (&self.net, &self.connection);
        let received = poll_fn(|context| {
            let mut pool = net.pool.borrow_mut();
            let target = &mut pool.bytes_mut(buffer)[range.clone()];
            connection.poll_read(context, target)
        })
        .await?;
        if received == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(received)
    }

    /// Reads past `count` bytes of payload.
    pub(crate) async fn skip(&mut self, mut count: usize) -> Result<(), ReadError> {
        while count > 0 {
            if self.filled.is_empty() && !self.fill(1).await? {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            let step = self.filled.len().min(count);
            self.filled.start += step;
            count -= step;
        }
        Ok(())
    }

    /// Reads and drops everything until the other side closes or the connection dies.
    pub(crate) async fn drain(&mut self) {
        self.filled = 0..0;
        while matches!(self.fill(1).await, Ok(true)) {
            self.filled = 0..0;
            yield_if_needed().await;
        }
    }

    /// Reads a run of `count` blocks, `payload` bytes in total, into the first `room` bytes of a
    /// buffer. An impossible length makes later blocks impossible to locate. Zeros take their
    /// place, so validation rejects the run there.
    pub(crate) async fn read_run(
        &mut self,
        buffer: BufferId,
        count: u32,
        payload: usize,
        room: usize,
    ) -> Result<(), ReadError> {
        let (mut left, mut at) = (payload, 0);
        for _ in 0..count {
            if left < BLOCK_HEADER || room - at < BLOCK_HEADER {
                break;
            }
            self.read_to(buffer, at..at + BLOCK_HEADER).await?;
            left -= BLOCK_HEADER;
            // The log checks the header.
            let Some(used) = block::claimed_len(&self.net.pool.borrow().bytes(buffer)[at..]) else {
                break;
            };
            let rest = used - BLOCK_HEADER;
            if rest > left || padded(used) > room - at {
                break;
            }
            self.read_to(buffer, at + BLOCK_HEADER..at + used).await?;
            left -= rest;
            self.zero(buffer, at + used..at + padded(used));
            at += padded(used);
            yield_if_needed().await;
        }
        if at < room {
            self.zero(buffer, at..room);
        }
        self.skip(left).await
    }

    fn zero(&self, buffer: BufferId, range: Range<usize>) {
        self.net.pool.borrow_mut().bytes_mut(buffer)[range].fill(0);
    }

    /// Waits until this core has a buffer for a peer's blocks; none once the connection is dead.
    pub(crate) async fn run_buffer(&self, len: usize) -> Option<BufferId> {
        self.wait_for(|| self.net.pool.borrow_mut().take_for_peer(len))
            .await
    }

    /// Waits until `take` gets a buffer; none once the connection is dead.
    pub(super) async fn wait_for(&self, take: impl Fn() -> Option<BufferId>) -> Option<BufferId> {
        poll_fn(|context| {
            if self.connection.is_dead() {
                return Poll::Ready(None);
            }
            if let Some(buffer) = take() {
                return Poll::Ready(Some(buffer));
            }
            self.net.balance_memory();
            self.net.pool.borrow_mut().wait(context.waker());
            self.connection.progress.register(context.waker());
            Poll::Pending
        })
        .await
    }

    /// Waits while `hold` says so; false once the connection is dead.
    pub(crate) async fn wait_while(&self, hold: impl Fn(&Connection) -> bool) -> bool {
        poll_fn(|context| {
            if self.connection.is_ending() {
                return Poll::Ready(false);
            }
            if !hold(&self.connection) {
                return Poll::Ready(true);
            }
            self.connection.progress.register(context.waker());
            Poll::Pending
        })
        .await
    }
}

impl std::fmt::Display for ReadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ReadError::Ended => f.write_str("closed"),
            ReadError::Io(error) => error.fmt(f),
            ReadError::Frame(FrameError::TooLong) => f.write_str("a frame that is too long"),
            ReadError::Frame(FrameError::Crc) => f.write_str("a frame with a wrong CRC"),
        }
    }
}
