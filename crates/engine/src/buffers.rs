//! How the core (the pure state machines, not a CPU core) uses memory that the I/O layer owns.
//!
//! Payload bytes never enter an event. The shell (the I/O layer) keeps pools of 4096-aligned
//! buffers and names each by a [`BufferId`]. The pure core reads and fills them through [`Buffers`]
//! and gives each back with a release action. The runtime implements this over `Rc<DmaBuffer>`, the
//! simulator over `Vec<u8>`.
//!
//! The contract:
//! * a buffer has one *owner* at a time: it belongs to the core from `take`, or from the event that
//!   carries it, until the core's release action;
//! * an action that names a buffer (a write, a send) makes the shell hold it as well, until that
//!   operation has ended; releasing before the operation ended is allowed and usual;
//! * while a write or a send holds a buffer its bytes must not change: `bytes_mut` then panics;
//! * after its release the core never names the buffer again;
//! * a buffer taken for a read is filled by the shell; its bytes are valid once the read completed.

use core::ops::Range;
use millrace_wire::types::{BufferId, ConnectionId};

/// Access to the shell's buffers.
pub trait Buffers {
    /// Takes a buffer of at least `len` bytes. Its capacity is a multiple of 4096 and its contents
    /// are arbitrary. Returns `None` if the pool is exhausted. The core then waits until a buffer
    /// is released, and no data is lost.
    fn take(&mut self, len: usize) -> Option<BufferId>;

    /// Like [`Buffers::take`], for recovery and the scrub. They may have to wait for other logs.
    fn take_for_background(&mut self, len: usize) -> Option<BufferId> {
        self.take(len)
    }

    /// The buffer of an append has become a block, and no longer counts among the appends.
    fn keep(&mut self, _id: BufferId) {}

    /// Whether another buffer may be queued for a connection's socket. If not, the shell sends a
    /// timer event once there is room.
    fn may_queue(&mut self, _connection: ConnectionId) -> bool {
        true
    }

    /// The whole buffer.
    fn bytes(&self, id: BufferId) -> &[u8];

    /// The whole buffer, to be filled. Panics while an operation holds it.
    fn bytes_mut(&mut self, id: BufferId) -> &mut [u8];

    /// Copies `range` of one buffer to position `at` of another one.
    fn copy(&mut self, from: BufferId, range: Range<usize>, to: BufferId, at: usize);
}
