//! A TLS 1.3 session after its handshake: records, key updates and alerts (RFC 8446, 4.6, 5, 6).
//!
//! The cipher reads the sender's own bytes, and writes into the receiver's own buffer. rustls would
//! allocate and copy each record on both sides, so it only does the handshake (`handshake.rs`).
//! That gain is the reason for this layer: three nodes use 14 percent less CPU time than with
//! rustls's records, for full batches from TLS clients (release build, loopback, two virtual AMD
//! EPYC CPUs; 10 to 19 percent in ten comparisons). Below a tenth, it would not be worth its code.
//!
//! Memory is bounded: one receive, one send, one record of small pieces and one session ticket.

use super::buffers::{Count, Queued, Received, Room};
use super::traffic_key::{CONTENT, DATA, HEADER, OVERHEAD, TAG, TrafficKey};
use millrace_wire::limits::{TLS_EMPTY_RECORDS, TLS_SEND_BYTES, TLS_TICKET_BYTES};
use rustls::AlertDescription as Alert;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::task::{Poll, ready};

// Types of a record's content, of handshake messages, and levels of alerts.
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;
const WARNING: u8 = 1;
const FATAL: u8 = 2;

/// Shorter pieces are copied together, which costs less than a record for each.
const OWN_RECORD_BYTES: usize = 4 << 10;

pub(super) struct Records {
    input: Input,
    output: Output,
    queued: Queued,
    failure: Option<Failure>,
}

struct Input {
    key: TrafficKey,
    received: Received,
    /// Data in `received` that was decrypted in place, because the reader had too little room.
    plain: Range<usize>,
    /// Records since the last one with data.
    empty_records: usize,
    /// The start of a handshake message that continues in the next record.
    message: Vec<u8>,
    is_client: bool,
    /// The other side has asked for a new key before this side's next data.
    wants_update: bool,
    is_closed: bool,
}

struct Output {
    key: TrafficKey,
    /// Pieces that will share a record.
    small: Vec<u8>,
    is_closed: bool,
}

/// The alert that ended a session.
#[derive(Clone, Copy)]
enum Failure {
    Sent(Alert),
    Received(Alert),
}

impl Records {
    pub fn new(
        sealing: TrafficKey,
        opening: TrafficKey,
        is_client: bool,
        received: &[u8],
    ) -> Records {
        Records {
            input: Input {
                key: opening,
                received: Received::new(received),
                plain: 0..0,
                empty_records: 0,
                message: Vec::new(),
                is_client,
                wants_update: false,
                is_closed: false,
            },
            output: Output {
                key: sealing,
                small: Vec::new(),
                is_closed: false,
            },
            queued: Queued::default(),
            failure: None,
        }
    }

    pub fn poll_read(
        &mut self,
        to: &mut [u8],
        mut receive: impl FnMut(&mut [u8]) -> Count,
    ) -> Count {
        let mut filled = 0;
        while filled < to.len() && self.failure.is_none() && !self.input.is_closed {
            match self.input.read(&mut to[filled..]) {
                Ok(Some(count)) => filled += count,
                Ok(None) => {
                    if filled > 0 || ready!(self.input.received.poll_more(&mut receive))? == 0 {
                        break;
                    }
                }
                Err(failure) => self.fail(failure),
            }
        }
        Poll::Ready(match self.failure {
            Some(failure) if filled == 0 => Err(failure.into()),
            _ => Ok(filled),
        })
    }

    fn fail(&mut self, failure: Failure) {
        self.failure = Some(failure);
        match failure {
            Failure::Sent(alert) => self.output.close(FATAL, alert, &mut self.queued),
            Failure::Received(_) => self.output.is_closed = true,
        }
    }

    pub fn queue(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.check_open()?;
        if std::mem::take(&mut self.input.wants_update) {
            self.output.update_key(&mut self.queued);
        }
        Ok(self
            .output
            .seal_pieces(pieces, TLS_SEND_BYTES, &mut self.queued))
    }

    pub fn seal_into(
        &mut self,
        pieces: &[IoSlice<'_>],
        mut to: &mut [u8],
    ) -> io::Result<(usize, usize)> {
        self.check_open()?;
        let room = to.len();
        // Each piece may begin a record. Two key updates take less than three more.
        let most = room.saturating_sub((room / CONTENT + pieces.len() + 3) * OVERHEAD);
        if most > 0 && std::mem::take(&mut self.input.wants_update) {
            self.output.update_key(&mut to);
        }
        let taken = self.output.seal_pieces(pieces, most, &mut to);
        Ok((taken, room - to.len()))
    }

    fn check_open(&self) -> io::Result<()> {
        if self.output.is_closed {
            let closed = io::ErrorKind::BrokenPipe.into();
            return Err(self.failure.map_or(closed, io::Error::from));
        }
        Ok(())
    }

    pub fn has_close_notice(&self) -> bool {
        self.input.is_closed
    }

    pub fn close(&mut self) {
        self.output
            .close(WARNING, Alert::CloseNotify, &mut self.queued);
    }

    pub fn poll_flush(
        &mut self,
        send: impl FnMut(&[IoSlice<'_>]) -> Count,
    ) -> Poll<io::Result<()>> {
        self.queued.poll_flush(send)
    }
}

impl Output {
    /// Encrypts up to `most` bytes, and returns how many.
    fn seal_pieces(&mut self, pieces: &[IoSlice<'_>], most: usize, to: &mut impl Room) -> usize {
        let mut taken = 0;
        for piece in pieces {
            let piece = &piece[..piece.len().min(most - taken)];
            taken += piece.len();
            let is_large = piece.len() >= OWN_RECORD_BYTES;
            if is_large || self.small.len() + piece.len() > CONTENT {
                self.seal_small(to);
            }
            if is_large {
                self.seal_data(piece, to);
            } else {
                self.small.extend_from_slice(piece);
            }
        }
        self.seal_small(to);
        taken
    }

    fn seal_small(&mut self, to: &mut impl Room) {
        let mut small = std::mem::take(&mut self.small);
        self.seal_data(&small, to);
        small.clear();
        self.small = small;
    }

    fn seal_data(&mut self, data: &[u8], to: &mut impl Room) {
        for content in data.chunks(CONTENT) {
            if self.key.is_used_up() {
                self.update_key(to);
            }
            self.seal(DATA, content, to);
        }
    }

    fn update_key(&mut self, to: &mut impl Room) {
        self.seal(HANDSHAKE, &[KEY_UPDATE, 0, 0, 1, 0], to);
        self.key.update();
    }

    fn close(&mut self, level: u8, alert: Alert, to: &mut impl Room) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.seal(ALERT, &[level, alert.into()], to);
        }
    }

    fn seal(&mut self, kind: u8, content: &[u8], to: &mut impl Room) {
        self.key
            .seal(kind, content, to.add(content.len() + OVERHEAD));
    }
}

impl Input {
    /// Takes one step, and returns how much data it put into `to`; none if it needs more bytes.
    fn read(&mut self, to: &mut [u8]) -> Result<Option<usize>, Failure> {
        if !self.plain.is_empty() {
            let count = self.plain.len().min(to.len());
            to[..count].copy_from_slice(&self.received.bytes[self.plain.start..][..count]);
            self.plain.start += count;
            return Ok(Some(count));
        }
        match self.received.header() {
            Some((kind, _)) if kind != DATA => Err(Failure::Sent(Alert::UnexpectedMessage)),
            Some((_, len)) if len > CONTENT + OVERHEAD => Err(Failure::Sent(Alert::RecordOverflow)),
            Some((_, len)) if len < OVERHEAD => Err(Failure::Sent(Alert::BadRecordMac)),
            Some((_, len)) if len <= self.received.unread.len() => self.open(len, to).map(Some),
            _ => Ok(None),
        }
    }

    /// Decrypts the next record, of `len` bytes. Returns how much data it put into `to`.
    fn open(&mut self, len: usize, to: &mut [u8]) -> Result<usize, Failure> {
        let start = self.received.unread.start;
        self.received.unread.start += len;
        let to = to.get_mut(..len - HEADER - TAG);
        let fits = to.is_some();
        let inner = self.key.open(&mut self.received.bytes[start..][..len], to);
        let inner = inner.ok_or(Failure::Sent(Alert::BadRecordMac))?;
        // The type follows the content, and zeros may follow the type.
        let unexpected = Failure::Sent(Alert::UnexpectedMessage);
        let end = inner.iter().rposition(|it| *it != 0).ok_or(unexpected)?;
        let (kind, content) = (inner[end], &inner[..end]);
        let has_data = kind == DATA && end > 0;
        self.empty_records = if has_data { 0 } else { self.empty_records + 1 };
        let interrupts = kind != HANDSHAKE && !self.message.is_empty();
        if interrupts || self.empty_records > TLS_EMPTY_RECORDS {
            return Err(unexpected);
        }
        match (kind, content) {
            (DATA, _) if fits => return Ok(end),
            (DATA, _) => self.plain = start + HEADER..start + HEADER + end,
            (HANDSHAKE, [_, ..]) => {
                self.message.extend_from_slice(content);
                self.take_messages().map_err(Failure::Sent)?;
            }
            (ALERT, &[_level, alert]) => match Alert::from(alert) {
                Alert::CloseNotify => self.is_closed = true,
                Alert::UserCanceled => {}
                alert => return Err(Failure::Received(alert)),
            },
            (ALERT, [_, ..]) => return Err(Failure::Sent(Alert::DecodeError)),
            _ => return Err(unexpected),
        }
        Ok(0)
    }

    /// Acts on the handshake messages that are complete.
    fn take_messages(&mut self) -> Result<(), Alert> {
        let mut rest = &self.message[..];
        while let [kind, high, middle, low, ref after @ ..] = *rest {
            let len = u32::from_be_bytes([0, high, middle, low]) as usize;
            match (kind, after) {
                // No session is ever resumed, so a ticket is skipped.
                (TICKET, _) if self.is_client && len <= TLS_TICKET_BYTES => {}
                (KEY_UPDATE, _) if len != 1 => return Err(Alert::DecodeError),
                (KEY_UPDATE, []) => {}
                (KEY_UPDATE, &[asks @ (0 | 1)]) => {
                    self.wants_update |= asks == 1;
                    self.key.update();
                }
                (KEY_UPDATE, [_]) => return Err(Alert::IllegalParameter),
                // This includes a key update that does not end its record.
                _ => return Err(Alert::UnexpectedMessage),
            }
            let Some(next) = after.get(len..) else { break };
            rest = next;
        }
        self.message = rest.to_vec();
        Ok(())
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> io::Error {
        match failure {
            Failure::Received(alert) => super::failure(rustls::Error::AlertReceived(alert)),
            Failure::Sent(alert) => {
                let text = format!("TLS failed: received an invalid record: {alert:?}");
                io::Error::new(io::ErrorKind::InvalidData, text)
            }
        }
    }
}
