//! Splits the bytes of a connection into frames.
//!
//! Memory for a payload is reserved only after the CRC of header and body has been checked. If
//! readers take turns, a payload of records also needs a turn, and holds it while it lives.

use crate::Event;
use crate::reading::records::tied;
use crate::transport::TOKEN_CORRELATION;
use bytes::{Buf, Bytes, BytesMut};
use millrace_wire::body::Body;
use millrace_wire::frame;
use millrace_wire::limits::FRAME_HEADER;
use millrace_wire::types::ConnectionId;
use tokio::sync::OwnedSemaphorePermit;

/// Maximum bytes of one socket read.
pub(super) const READ_BYTES: usize = 64 << 10;

/// A whole frame: correlation, body, payload.
pub(super) type Frame = (u64, Body, Bytes);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Frames {
    bytes: BytesMut,
    /// A frame whose header and body passed the CRC check, and whose payload is still incomplete.
    begun: Option<(u64, Body, usize)>,
    pub(super) takes_turns: bool,
    /// The turn for the frame that is begun.
    pub(super) turn: Option<OwnedSemaphorePermit>,
}

impl Frames {
    /// Buffers bytes received from the socket.
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Whether the frame that is begun must not be received without a turn.
    pub(super) fn lacks_turn(&self) -> bool {
        let has_records = matches!(self.begun, Some((_, Body::ReadOk(_), 1..)));
        self.takes_turns && has_records && self.turn.is_none()
    }

    /// The next whole frame, if it is there. An error ends the connection.
    pub(super) fn next(&mut self) -> Result<Option<Frame>, &'static str> {
        loop {
            match self.next_of_any()? {
                // An older node does not know tokens, and has no rules that would need one.
                Some((TOKEN_CORRELATION, Body::Error(_), _)) => {}
                other => return Ok(other),
            }
        }
    }

    fn next_of_any(&mut self) -> Result<Option<Frame>, &'static str> {
        if self.begun.is_none() {
            self.begun = self.begin()?;
        }
        let Some((_, _, payload_len)) = self.begun else {
            return Ok(None);
        };
        if self.lacks_turn() {
            return Ok(None);
        }
        if self.bytes.len() < payload_len {
            self.bytes.reserve(payload_len - self.bytes.len());
            return Ok(None);
        }
        let mut payload = self.bytes.split_to(payload_len).freeze();
        if let Some(turn) = self.turn.take() {
            payload = tied(payload, turn);
            // The rest would keep the payload's memory.
            self.bytes = self.bytes[..].into();
        }
        let begun = self.begun.take();
        Ok(begun.map(|(correlation, body, _)| (correlation, body, payload)))
    }

    /// Delivers every complete frame of a connection. An error ends the connection.
    pub(super) fn deliver(
        &mut self,
        connection: ConnectionId,
        mut tell: impl FnMut(Event),
    ) -> Result<(), &'static str> {
        while let Some((correlation, body, payload)) = self.next()? {
            tell(Event::Frame {
                connection,
                correlation,
                body,
                payload,
            });
        }
        Ok(())
    }

    fn begin(&mut self) -> Result<Option<(u64, Body, usize)>, &'static str> {
        let Some(head) = self.bytes.first_chunk::<FRAME_HEADER>() else {
            return Ok(None);
        };
        if head.starts_with(b"HTTP/") {
            return Err(frame::IS_HTTP);
        }
        let header = frame::read_header(head).map_err(|_| "a frame that is too long")?;
        let Some(body) = self.bytes[FRAME_HEADER..].get(..header.body_len) else {
            return Ok(None);
        };
        let fits = frame::check(&header, head, body);
        fits.map_err(|_| "a frame with a wrong CRC")?;
        let body = match Body::decode(header.kind, body) {
            Some(Ok(body)) => body,
            _ => return Err("a frame of an unknown type"),
        };
        self.bytes.advance(FRAME_HEADER + header.body_len);
        Ok(Some((header.correlation, body, header.payload_len)))
    }
}

#[cfg(test)]
mod tests {
    //! Tests that frames are reassembled from partial reads, and that damage is detected.

    use super::*;
    use millrace_wire::body::{Status, StatusOk};
    use millrace_wire::types::LogId;

    fn two_frames() -> Vec<u8> {
        let mut bytes = Body::from(StatusOk {}).encode(7, LogId::default(), 5);
        bytes.extend_from_slice(b"hello");
        bytes.extend(Body::from(Status {}).encode(8, LogId::default(), 0));
        bytes
    }

    #[test]
    fn frames_come_out_whatever_the_pieces() {
        let bytes = two_frames();
        for piece in 1..=bytes.len() {
            let (mut frames, mut found) = (Frames::default(), Vec::new());
            for part in bytes.chunks(piece) {
                frames.feed(part);
                while let Some(frame) = frames.next().unwrap() {
                    found.push(frame);
                }
            }
            let first = (7, StatusOk {}.into(), Bytes::from_static(b"hello"));
            assert_eq!(found, [first, (8, Status {}.into(), Bytes::new())]);
        }
    }

    #[test]
    fn a_flipped_bit_ends_the_connection() {
        // Every byte of the first frame's header after the length field.
        for at in 4..FRAME_HEADER {
            let mut bytes = two_frames();
            bytes[at] ^= 1;
            let mut frames = Frames::default();
            frames.feed(&bytes);
            assert!(frames.next().is_err(), "byte {at}");
        }
    }
}
