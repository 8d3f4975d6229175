//! Gives a client's batch its buffer, so that slow producers cannot hold all memory for appends.
//!
//! A batch takes its whole buffer before it arrives. It may then take any time if it has a *place*,
//! and the places cover three quarters of that memory. When memory is short:
//!
//! | the batch | what happens |
//! |---|---|
//! | is small | it arrives in the read buffer; a client's only append may then use a reserve |
//! | has no place, and starts slowly | it waits for a place |
//! | has no place, and starts fast | it goes on, and is cut off if it lags while others wait |
//!
//! `client.rs` then passes the batch to its log.

use super::Net;
use super::connection::Connection;
use super::reader::{ReadError, Reader};
use crate::reactor::buffers::size_for;
use crate::reactor::local::WaitQueue;
use millrace_wire::limits::{FAST_BATCH_MS, SLOW_BATCH_START_MS, SMALL_BATCH_BYTES};
use millrace_wire::types::{BufferId, Time};
use std::cell::Cell;
use std::future::poll_fn;
use std::ops::Range;
use std::task::Poll;

/// The places of one core.
#[derive(Debug, Default)]
pub(crate) struct Places {
    taken_bytes: Cell<usize>,
    queue: WaitQueue,
}

/// How a client's present batch stands with the memory for appends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// There is no batch, or it may take any time.
    #[default]
    Settled,
    /// Memory is short, and the batch has no buffer yet.
    Waiting { since: Time },
    /// The batch has a buffer without a place.
    Hurrying { since: Time },
}

/// One batch's place, until it is dropped.
struct Place<'a> {
    places: &'a Places,
    bytes: usize,
}

impl Place<'_> {
    /// The first place always fits.
    fn take(net: &Net, len: usize) -> Option<Place<'_>> {
        let (places, bytes) = (&net.places, size_for(len));
        let taken = places.taken_bytes.get();
        if taken > 0 && taken + bytes > net.pool.borrow().append_bytes() / 4 * 3 {
            return None;
        }
        places.taken_bytes.set(taken + bytes);
        Some(Place { places, bytes })
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.places.taken_bytes.update(|taken| taken - self.bytes);
        self.places.queue.wake_first();
    }
}

/// Receives a batch into `range` of a new buffer.
pub(crate) async fn receive(
    net: &Net,
    connection: &Connection,
    reader: &mut Reader,
    range: Range<usize>,
) -> Result<BufferId, ReadError> {
    let mut place = Place::take(net, range.end);
    let take = |_| net.pool.borrow_mut().take_for_append(range.end);
    let buffer = match place.as_ref().and_then(take) {
        Some(buffer) => buffer,
        None if range.len() <= SMALL_BATCH_BYTES => {
            drop(place.take());
            wait_as_small(net, connection, reader, &range).await?
        }
        None => wait_as_large(net, connection, reader, range.end, &mut place).await?,
    };
    let now = net.clock.now();
    connection.arrival.set(match place {
        Some(_) => Arrival::Settled,
        None => Arrival::Hurrying { since: now },
    });
    // Set a deadline: a client that stalls mid-batch holds a buffer that other clients may need.
    connection.traffic.begin_payload(now);
    if let Err(error) = reader.read_to(buffer, range).await {
        net.pool.borrow_mut().release(buffer);
        return Err(error);
    }
    connection.traffic.end_payload();
    connection.arrival.set(Arrival::Settled);
    Ok(buffer)
}

/// Whether a batch without a place has taken too long, while others need its memory.
pub(crate) fn is_in_the_way(net: &Net, connection: &Connection, now: Time) -> bool {
    let Arrival::Hurrying { since } = connection.arrival.get() else {
        return false;
    };
    now.since_us(since) >= FAST_BATCH_MS * 1000 && net.pool.borrow().has_waiters()
}

async fn wait_as_small(
    net: &Net,
    connection: &Connection,
    reader: &mut Reader,
    range: &Range<usize>,
) -> Result<BufferId, ReadError> {
    read_ahead(net, connection, reader, range.len()).await?;
    let since = net.clock.now();
    connection.arrival.set(Arrival::Waiting { since });
    let take = || {
        let mut pool = net.pool.borrow_mut();
        if connection.has_unanswered_writes() {
            pool.take_for_append(range.end)
        } else {
            pool.take_for_small_append(range.end)
        }
    };
    reader.wait_for(take).await.ok_or(ReadError::Ended)
}

async fn wait_as_large<'a>(
    net: &'a Net,
    connection: &Connection,
    reader: &mut Reader,
    len: usize,
    place: &mut Option<Place<'a>>,
) -> Result<BufferId, ReadError> {
    let since = net.clock.now();
    connection.arrival.set(Arrival::Waiting { since });
    if place.is_none() {
        read_ahead(net, connection, reader, SMALL_BATCH_BYTES).await?;
        if net.clock.now().since_us(since) >= SLOW_BATCH_START_MS * 1000 {
            *place = wait_for_place(net, connection, len).await;
        }
    }
    let take = || net.pool.borrow_mut().take_for_append(len);
    reader.wait_for(take).await.ok_or(ReadError::Ended)
}

/// Receives the first `len` bytes of a batch into the connection's own read buffer.
async fn read_ahead(
    net: &Net,
    connection: &Connection,
    reader: &mut Reader,
    len: usize,
) -> Result<(), ReadError> {
    connection.traffic.begin_payload(net.clock.now());
    let has_arrived = reader.fill(len).await?;
    connection.traffic.end_payload();
    has_arrived.then_some(()).ok_or(ReadError::Ended)
}

/// None once the connection is dead.
async fn wait_for_place<'a>(
    net: &'a Net,
    connection: &Connection,
    len: usize,
) -> Option<Place<'a>> {
    let (queue, mut ticket) = (&net.places.queue, None);
    poll_fn(|context| {
        if connection.is_dead() {
            queue.leave(&mut ticket);
            return Poll::Ready(None);
        }
        let mut place = None;
        let take = || {
            place = Place::take(net, len);
            place.is_some()
        };
        if queue.may_proceed(&mut ticket, context.waker(), take) {
            return Poll::Ready(place);
        }
        connection.progress.register(context.waker());
        Poll::Pending
    })
    .await
}
