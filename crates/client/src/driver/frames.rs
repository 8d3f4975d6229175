//! Splits the bytes of a connection into frames.
//!
//! Memory for a payload is reserved only after the CRC of header and body has been checked. If
//! readers take turns, a payload of records also needs a turn, and holds it while it lives.
//! A payload that is not complete yet is received straight into its own buffer. That buffer is used
//! again once the application has dropped the records in it.

use crate::Event;
use crate::reading::records::tied;
use bytes::{Bytes, BytesMut};
use millrace_wire::body::Body;
use millrace_wire::frame;
use millrace_wire::limits::{FRAME_HEADER, MAX_BLOCK_BYTES};
use millrace_wire::types::ConnectionId;
use std::ops::Range;
use tokio::sync::OwnedSemaphorePermit;

/// Maximum bytes of one socket read outside a payload.
const READ_BYTES: usize = 16 << 10;
/// Buffers kept for later payloads: the application reads one, one waits, and one is received.
const SPARES: usize = 3;

/// A whole frame: correlation, body, payload.
pub type Frame = (u64, Body, Bytes);

/// See the module.
#[derive(Debug, Default)]
pub struct Frames {
    /// Takes headers and bodies, and whatever arrives with them.
    bytes: Vec<u8>,
    unparsed: Range<usize>,
    /// The buffer for the payload of the frame that is begun, and the part that is still missing.
    payload: Option<(BytesMut, Range<usize>)>,
    /// The buffers of the last payloads, the oldest first.
    spares: Vec<Bytes>,
    /// A frame whose header and body passed the CRC check, and whose payload is still incomplete.
    begun: Option<(u64, Body, usize)>,
    pub(super) takes_turns: bool,
    /// The turn for the frame that is begun.
    pub(super) turn: Option<OwnedSemaphorePermit>,
}

impl Frames {
    /// Where the socket's next bytes belong. Call it only after `next_frame` has returned none.
    pub fn room(&mut self) -> &mut [u8] {
        if let Some((buffer, missing)) = &mut self.payload {
            return &mut buffer[missing.clone()];
        }
        if self.unparsed.start > 0 {
            self.bytes.copy_within(self.unparsed.clone(), 0);
            self.unparsed = 0..self.unparsed.len();
        }
        self.bytes.resize(self.unparsed.end + READ_BYTES, 0);
        &mut self.bytes[self.unparsed.end..]
    }

    /// So many bytes were put at the start of the `room`.
    pub fn received(&mut self, count: usize) {
        match &mut self.payload {
            Some((_, missing)) => missing.start += count,
            None => self.unparsed.end += count,
        }
    }

    /// Whether the frame that is begun must not be received without a turn.
    pub(super) fn lacks_turn(&self) -> bool {
        let has_records = matches!(
            self.begun,
            Some((_, Body::ReadOk(_) | Body::StreamReadOk(_), 1..))
        );
        self.takes_turns && has_records && self.turn.is_none()
    }

    /// The next whole frame, if it is there. An error ends the connection.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, &'static str> {
        if self.begun.is_none() {
            self.begun = self.begin()?;
        }
        let Some((_, _, payload_len)) = self.begun else {
            return Ok(None);
        };
        if self.lacks_turn() {
            return Ok(None);
        }
        let Some(mut payload) = self.take_payload(payload_len) else {
            return Ok(None);
        };
        if let Some(turn) = self.turn.take() {
            payload = tied(payload, turn);
        }
        let begun = self.begun.take();
        Ok(begun.map(|(correlation, body, _)| (correlation, body, payload)))
    }

    /// The payload of the frame that is begun, once it is complete.
    fn take_payload(&mut self, len: usize) -> Option<Bytes> {
        if self.payload.is_none() {
            let here = self.unparsed.start..self.unparsed.end.min(self.unparsed.start + len);
            self.unparsed.start = here.end;
            if here.len() == len {
                // An idle reader gets only empty answers, and gives its memory back.
                if len == 0 {
                    self.spares.clear();
                }
                return Some(Bytes::copy_from_slice(&self.bytes[here]));
            }
            let mut buffer = self.buffer(len);
            buffer[..here.len()].copy_from_slice(&self.bytes[here.clone()]);
            self.payload = Some((buffer, here.len()..len));
        }
        let is_complete = |(_, missing): &mut (_, Range<usize>)| missing.start == len;
        let buffer = self.payload.take_if(is_complete)?.0.freeze();
        if self.keeps_buffer_of(len) {
            if self.spares.len() == SPARES {
                self.spares.remove(0);
            }
            self.spares.push(buffer.clone());
        }
        Some(buffer.slice(..len))
    }

    fn keeps_buffer_of(&self, len: usize) -> bool {
        !self.takes_turns && len <= 2 * MAX_BLOCK_BYTES
    }

    /// A buffer of at least `len` bytes. It is not much larger, as the application may keep it.
    fn buffer(&mut self, len: usize) -> BytesMut {
        let fits = |spare: &Bytes| spare.is_unique() && (len..=4 * len).contains(&spare.len());
        match self.spares.iter().position(fits) {
            Some(place) => self.spares.remove(place).into(),
            None if self.keeps_buffer_of(len) => BytesMut::zeroed(len.next_power_of_two()),
            None => BytesMut::zeroed(len),
        }
    }

    /// Delivers every complete frame of a connection. An error ends the connection.
    pub(super) fn deliver(
        &mut self,
        connection: ConnectionId,
        mut tell: impl FnMut(Event),
    ) -> Result<(), &'static str> {
        while let Some((correlation, body, payload)) = self.next_frame()? {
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
        let bytes = &self.bytes[self.unparsed.clone()];
        let Some(head) = bytes.first_chunk::<FRAME_HEADER>() else {
            return Ok(None);
        };
        if head.starts_with(b"HTTP/") {
            return Err(frame::IS_HTTP);
        }
        let header = frame::read_header(head).map_err(|_| "a frame that is too long")?;
        let Some(body) = bytes[FRAME_HEADER..].get(..header.body_len) else {
            return Ok(None);
        };
        let fits = frame::check(&header, head, body);
        fits.map_err(|_| "a frame with a wrong CRC")?;
        let body = match Body::decode(header.kind, body) {
            Some(Ok(body)) => body,
            _ => return Err("a frame of an unknown type"),
        };
        self.unparsed.start += FRAME_HEADER + header.body_len;
        Ok(Some((header.correlation, body, header.payload_len)))
    }
}

#[cfg(test)]
mod tests {
    //! Tests that frames are reassembled from partial reads, and that damage is detected.

    use super::*;
    use millrace_wire::body::{Status, StatusOk};
    use millrace_wire::types::LogId;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use std::io::Read;

    fn two_frames() -> Vec<u8> {
        let mut bytes = Body::from(StatusOk {}).encode(7, LogId::default(), 5);
        bytes.extend_from_slice(b"hello");
        bytes.extend(Body::from(Status {}).encode(8, LogId::default(), 0));
        bytes
    }

    /// Receives `bytes` in pieces of at most `piece`, and passes each frame on.
    fn receive(
        mut bytes: &[u8],
        piece: usize,
        mut take: impl FnMut(Frame),
    ) -> Result<(), &'static str> {
        let mut frames = Frames::default();
        while !bytes.is_empty() {
            let count = (&mut bytes).take(piece as u64).read(frames.room()).unwrap();
            assert!(count > 0, "no room would look like a closed connection");
            frames.received(count);
            while let Some(frame) = frames.next_frame()? {
                take(frame);
            }
        }
        Ok(())
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn reused_buffers_never_change_a_payload_that_is_kept(
            payloads in prop::collection::vec((0..5 * READ_BYTES, any::<bool>()), 1..12),
            piece in 100..3 * READ_BYTES,
        ) {
            let payload = |number: u64| vec![number as u8 + 1; payloads[number as usize].0];
            let (mut bytes, mut kept, mut count) = (Vec::new(), Vec::new(), 0);
            for (number, (len, _)) in (0..).zip(&payloads) {
                bytes.extend(Body::from(StatusOk {}).encode(number, LogId::default(), *len));
                bytes.extend(payload(number));
            }
            let take = |(number, _, found): Frame| {
                assert!(found == payload(number));
                kept.extend(payloads[number as usize].1.then_some((number, found)));
                count += 1;
            };
            receive(&bytes, piece, take).unwrap();
            assert_eq!(count, payloads.len());
            assert!(kept.iter().all(|(number, found)| *found == payload(*number)));
        }
    }

    #[test]
    fn frames_come_out_whatever_the_pieces() {
        let bytes = two_frames();
        for piece in 1..=bytes.len() {
            let mut found = Vec::new();
            receive(&bytes, piece, |frame| found.push(frame)).unwrap();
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
            let take = |_| panic!("byte {at}");
            assert!(receive(&bytes, bytes.len(), take).is_err(), "byte {at}");
        }
    }
}
