//! Sends large runs of blocks to other nodes without the kernel's copy.
//!
//! The network card then reads the buffers that went to the disk, or under TLS those into which
//! they were encrypted. It may do so until the other node has acknowledged the bytes, so the
//! buffers are held until the kernel's notification. That also tells whether the kernel copied
//! after all, as it does for loopback and veth. If the kernel refuses a send, a plain one follows.

use super::Net;
use super::connection::{Connection, Kind, Piece};
use super::share::Share;
use crate::config::ZeroCopy;
use crate::reactor::local::Signal;
use crate::reactor::ring::SendNews;
use millrace_engine::buffers::Buffers;
use millrace_engine::faults::{self, Fault};
use millrace_wire::limits::ZERO_COPY_FROM_BYTES;
use millrace_wire::types::BufferId;
use socket2::SockRef;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long sends stay plain after the kernel lacked locked memory for one.
const PAUSE: Duration = Duration::from_millis(100);

/// The sends of one core that the kernel has not finished with.
#[derive(Default)]
pub(crate) struct Sends {
    under_way: RefCell<BTreeMap<u64, Send>>,
    is_unsupported: Cell<bool>,
    paused_until: Cell<Option<Instant>>,
}

struct Send {
    message: Box<Message>,
    connection: Rc<State>,
    share: Rc<Share>,
    /// Bytes that the socket took.
    taken: usize,
}

/// The zero-copy sends of one connection.
#[derive(Debug, Default)]
pub(super) struct State {
    result: Cell<i32>,
    has_result: Signal,
    under_way: Cell<usize>,
    was_copied: Cell<bool>,
}

/// What the kernel reads for one send.
pub(crate) struct Message {
    header: libc::msghdr,
    pieces: Vec<libc::iovec>,
    /// A copy of the frames' headers, which leave their queue before the notification.
    _heads: Vec<u8>,
    buffers: Vec<BufferId>,
}

impl Message {
    /// None if too few of the bytes lie in buffers.
    pub(crate) fn new(pieces: Vec<Piece<'_>>) -> Option<Box<Message>> {
        let in_buffers = pieces.iter().filter(|(buffer, _)| buffer.is_some());
        if in_buffers.map(|(_, bytes)| bytes.len()).sum::<usize>() < ZERO_COPY_FROM_BYTES {
            return None;
        }
        let heads = pieces.iter().filter(|(buffer, _)| buffer.is_none());
        let heads: Vec<u8> = heads.flat_map(|(_, bytes)| *bytes).copied().collect();
        let mut copies = &heads[..];
        let locate = |(buffer, bytes): &Piece<'_>| {
            let bytes = match buffer {
                Some(_) => *bytes,
                None => copies.split_off(..bytes.len()).expect("it was copied"),
            };
            libc::iovec {
                iov_base: bytes.as_ptr().cast_mut().cast(),
                iov_len: bytes.len(),
            }
        };
        let mut message = Box::new(Message {
            // SAFETY: a msghdr consists of pointers and integers, for which zero means none.
            header: unsafe { std::mem::zeroed() },
            pieces: pieces.iter().map(locate).collect(),
            buffers: pieces.iter().filter_map(|(buffer, _)| *buffer).collect(),
            _heads: heads,
        });
        message.header.msg_iov = message.pieces.as_mut_ptr();
        message.header.msg_iovlen = message.pieces.len() as _;
        Some(message)
    }
}

/// Whether the connection's large sends should be zero-copy now.
pub(super) fn is_wanted(net: &Net, connection: &Connection) -> bool {
    let (sends, is_peer) = (
        &net.zero_copy,
        matches!(connection.kind.get(), Kind::Peer { .. }),
    );
    let is_chosen = match net.node.config.link.zero_copy {
        ZeroCopy::On => true,
        ZeroCopy::Auto => !connection.zero_copy.was_copied.get(),
        ZeroCopy::Off => false,
    };
    let is_paused = || {
        sends
            .paused_until
            .get()
            .is_some_and(|at| Instant::now() < at)
    };
    is_chosen && is_peer && !sends.is_unsupported.get() && !is_paused()
}

/// Sends as much of the message as the socket takes, which is nothing if it had to wait for room.
/// Returns that many bytes, or none if there is no message or the kernel refuses zero-copy.
pub(super) async fn send(
    net: &Net,
    connection: &Connection,
    message: Option<Box<Message>>,
) -> io::Result<Option<usize>> {
    let Some(message) = message else {
        return Ok(None);
    };
    let (state, socket) = (&connection.zero_copy, connection.socket());
    let fd = socket.as_fd().as_raw_fd();
    let name = net.ring.borrow_mut().send(fd, &raw const message.header);
    for buffer in &message.buffers {
        net.pool.borrow_mut().hold(*buffer);
    }
    let send = Send {
        message,
        connection: state.clone(),
        share: connection.share().expect("it has queued a buffer").clone(),
        taken: 0,
    };
    net.zero_copy.under_way.borrow_mut().insert(name, send);
    state.under_way.update(|count| count + 1);
    state.has_result.wait().await;
    match -state.result.get() {
        ..=0 => return Ok(Some(state.result.get() as usize)),
        libc::EAGAIN | libc::EINTR => return socket.wait_for_room().await.map(|()| Some(0)),
        libc::ENOMEM | libc::ENOBUFS => {
            net.zero_copy.paused_until.set(Some(Instant::now() + PAUSE));
        }
        libc::EINVAL | libc::EOPNOTSUPP => {
            if !net.zero_copy.is_unsupported.replace(true) {
                tracing::info!("sends are copied: zero-copy sends need Linux 6.2, or a recent 6.1");
            }
        }
        errno => return Err(io::Error::from_raw_os_error(errno)),
    }
    let refused = &net.node.counters.sends_refused;
    refused.fetch_add(1, Ordering::Relaxed);
    Ok(None)
}

/// Sends the first `len` bytes of a buffer, with plain sends where zero-copy is not to be had.
pub(super) async fn send_all(
    net: &Net,
    connection: &Connection,
    buffer: BufferId,
    len: usize,
) -> io::Result<()> {
    // A node that stops reading holds this buffer too.
    let share = connection.share().expect("a large queue has an owner");
    share.lend(len);
    let mut sent = Ok(0);
    while let Ok(at) = sent
        && at < len
    {
        sent = send_some(net, connection, buffer, at..len)
            .await
            .map(|count| at + count);
    }
    share.give_back(len);
    sent.map(drop)
}

async fn send_some(
    net: &Net,
    connection: &Connection,
    buffer: BufferId,
    rest: Range<usize>,
) -> io::Result<usize> {
    let message = Message::new(vec![(
        Some(buffer),
        &net.pool.borrow().bytes(buffer)[rest.clone()],
    )]);
    let message = message.filter(|_| is_wanted(net, connection));
    if let Some(count) = send(net, connection, message).await? {
        return Ok(count);
    }
    poll_fn(|context| {
        let pool = net.pool.borrow();
        connection
            .socket()
            .poll_write(context, &[IoSlice::new(&pool.bytes(buffer)[rest.clone()])])
    })
    .await
}

/// Passes on the results of sends, and frees the buffers that the kernel has finished with.
pub(crate) fn take_news(net: &Net) {
    let next = || net.ring.borrow_mut().send_news();
    while let Some((name, news)) = next() {
        let mut sends = net.zero_copy.under_way.borrow_mut();
        let send = sends.get_mut(&name).expect("it is under way");
        let mut is_over = true;
        match news {
            SendNews::Taken {
                result,
                is_notified,
            } => {
                send.taken = result.max(0) as usize;
                send.share.lend(send.taken);
                send.connection.result.set(result);
                send.connection.has_result.notify();
                is_over = !is_notified;
            }
            SendNews::Notified { was_copied } if send.taken > 0 => {
                let counters = &net.node.counters;
                let counter = if was_copied {
                    &counters.sends_copied
                } else {
                    &counters.sends_uncopied
                };
                counter.add(1);
                send.connection.was_copied.update(|was| was || was_copied);
            }
            SendNews::Notified { .. } => {}
        }
        if is_over || faults::active(Fault::ReuseBeforeNotification) {
            let mut pool = net.pool.borrow_mut();
            let buffers = send.message.buffers.drain(..);
            buffers.for_each(|buffer| pool.unhold(buffer));
        }
        if is_over {
            send.share.give_back(send.taken);
            send.connection.under_way.update(|count| count - 1);
            sends.remove(&name);
        }
    }
}

/// Makes the closing socket of a dead connection drop its unsent bytes. Otherwise a node that has
/// stopped reading would hold their buffers.
pub(crate) fn abandon(connection: &Connection) {
    if connection.zero_copy.under_way.get() > 0 {
        // If this fails, the socket's own timeout frees them.
        let _ = SockRef::from(connection.socket()).set_linger(Some(Duration::ZERO));
    }
}
