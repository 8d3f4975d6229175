//! Keeps the frames of one link in order over two ways, without any I/O.
//!
//! The link's own connection is reliable. The shortcut may lose or delay any frame. Every frame has
//! a number, and confirms the frames of the other direction. The sender keeps a copy of each
//! unconfirmed frame on the shortcut, and its own connection gets these copies before any later
//! frame. So the receiver never waits: it takes the next number from either way, and drops others.

use std::collections::VecDeque;
use std::mem::take;

/// The most that a link may have unconfirmed on the shortcut.
const WINDOW_BYTES: usize = 16 << 10;
/// Nor may it have more than a quarter of what was confirmed in the last period. So a slow line
/// gets a small window, and few bytes in front of its heartbeats.
const WINDOWS_IN_PERIOD: usize = 4;
/// Periods for which a link avoids the shortcut after a block was late there.
const REST_PERIODS: u8 = 50;
/// Ids and numbers have 24 bits.
const WRAP: u64 = 1 << 24;

/// The `correlation` of a link's frame. From the top: the sender's id of the connection, the
/// frame's number, and in 16 bits the count of frames that the sender has taken.
#[derive(Clone, Copy, Debug)]
pub struct Label(pub u64);

impl Label {
    /// None for a frame without a label, whose `correlation` is 0.
    pub fn id(self) -> Option<u64> {
        Some(self.0 >> 40).filter(|id| *id != 0)
    }
}

/// Both directions of one data connection.
#[derive(Debug, Default)]
pub struct Sequence {
    sent: u64,
    confirmed: u64,
    taken: u64,
    /// The newest frames sent, if they took the shortcut and are not confirmed.
    copies: VecDeque<Kept>,
    /// Bytes sent that do not count as confirmed yet.
    open_bytes: usize,
    /// In this period.
    confirmed_bytes: usize,
    window_bytes: usize,
    rest_periods: u8,
}

#[derive(Debug)]
struct Kept {
    frame: Vec<u8>,
    has_blocks: bool,
    /// It was sent before this period.
    is_old: bool,
}

impl Sequence {
    /// The label of the next frame. `id` tells this connection from others of its log.
    pub fn label(&self, id: u64) -> Label {
        Label((id % (WRAP - 1) + 1) << 40 | (self.sent % WRAP) << 16 | u64::from(self.taken as u16))
    }

    /// Whether the next frame may take the shortcut. There it must not overtake another.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.sent - self.confirmed == self.copies.len() as u64
            && self.open_bytes + bytes <= self.window_bytes
    }

    pub fn sent_by_shortcut(&mut self, frame: Vec<u8>, has_blocks: bool) {
        assert!(self.has_room(frame.len()), "the window bounds the copies");
        self.sent += 1;
        self.open_bytes += frame.len();
        self.copies.push_back(Kept {
            frame,
            has_blocks,
            is_old: false,
        });
    }

    /// The next frame takes the link's own connection. Returns the frames to send before it.
    pub fn sent_directly(&mut self, bytes: usize) -> Vec<Vec<u8>> {
        self.sent += 1;
        self.open_bytes += bytes;
        self.leave_shortcut()
    }

    fn leave_shortcut(&mut self) -> Vec<Vec<u8>> {
        if !self.copies.is_empty() {
            // So a link sends at most one window twice in a period.
            self.window_bytes = 0;
        }
        self.copies.drain(..).map(|it| it.frame).collect()
    }

    /// Whether the log gets this frame.
    pub fn takes(&mut self, label: Label, by_shortcut: bool) -> bool {
        let ahead = (label.0 >> 16).wrapping_sub(self.taken) % WRAP;
        // An `Error` has a number, but never gets here. So the link's own frames may skip one.
        if ahead >= if by_shortcut { 1 } else { WRAP / 2 } {
            return false;
        }
        self.taken += ahead + 1;
        // A step of more than 16 bits counts too few, which only keeps the link off the shortcut.
        let step = (label.0 as u16).wrapping_sub(self.confirmed as u16);
        self.confirmed = self.sent.min(self.confirmed + u64::from(step));
        let open = (self.sent - self.confirmed) as usize;
        let done = self.copies.drain(..self.copies.len().saturating_sub(open));
        let bytes = if open == 0 {
            self.open_bytes
        } else {
            done.map(|it| it.frame.len()).sum()
        };
        self.open_bytes -= bytes;
        self.confirmed_bytes += bytes;
        true
    }

    /// Sets the next window. Returns the frames to send again, on the link's own connection.
    pub fn end_period(&mut self) -> Vec<Vec<u8>> {
        self.rest_periods = self.rest_periods.saturating_sub(1);
        // The last ack before a pause is never confirmed, so it says nothing about the shortcut.
        if self.copies.iter().any(|it| it.is_old && it.has_blocks) {
            self.rest_periods = REST_PERIODS;
        }
        let earned = WINDOW_BYTES.min(take(&mut self.confirmed_bytes) / WINDOWS_IN_PERIOD);
        self.window_bytes = if self.rest_periods == 0 { earned } else { 0 };
        if self.copies.front().is_some_and(|it| it.is_old) {
            return self.leave_shortcut();
        }
        self.copies.iter_mut().for_each(|it| it.is_old = true);
        Vec::new()
    }

    pub fn has_window(&self) -> bool {
        self.window_bytes > 0
    }
}

#[cfg(test)]
#[path = "sequence_tests.rs"]
mod tests;
