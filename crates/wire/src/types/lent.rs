//! Tracks the buffers that a connection holds until it has sent their payloads.
//!
//! A queued payload pins its whole buffer, however small the payload is. So socket queues are
//! bounded by buffer size, not by payload size. A buffer that is lent twice counts twice.

use std::collections::VecDeque;

/// Buffers lent to one connection, in send order.
#[derive(Clone, Debug, Default)]
pub struct Lent {
    loans: VecDeque<Loan>,
    bytes: usize,
}

#[derive(Clone, Debug)]
struct Loan {
    /// Bytes of the payload that are not sent yet.
    left: usize,
    /// Size of the buffer that the payload pins.
    buffer: usize,
}

impl Lent {
    /// Total size of the lent buffers.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether no buffer is lent.
    pub fn is_empty(&self) -> bool {
        self.loans.is_empty()
    }

    /// Records `payload` queued bytes in a buffer of `buffer` bytes. An empty payload holds no
    /// buffer.
    pub fn lend(&mut self, payload: usize, buffer: usize) {
        if payload > 0 {
            self.bytes += buffer;
            self.loans.push_back(Loan {
                left: payload,
                buffer,
            });
        }
    }

    /// Records that `payload` bytes were sent. Ignores bytes beyond those lent.
    pub fn left(&mut self, mut payload: usize) {
        while payload > 0
            && let Some(first) = self.loans.front_mut()
        {
            let step = payload.min(first.left);
            first.left -= step;
            payload -= step;
            if first.left == 0 {
                self.bytes -= first.buffer;
                self.loans.pop_front();
            }
        }
    }
}
