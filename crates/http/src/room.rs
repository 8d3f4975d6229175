//! A budget for the memory that HTTP bodies take. The bucket's API and the gateway use it.
//!
//! Bodies that arrive slowly may keep two thirds of it. A further slow body gives its memory up
//! when another body waits.

use axum::body::{Body, Bytes};
use millrace_wire::limits::SLOW_BODY_MS;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::sleep;

/// Memory is counted in units of this many bytes.
const UNIT: u64 = 1024;
/// How often a slow body checks whether it must give way.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Memory for bodies on their way in or out.
pub struct Room {
    free: Arc<Semaphore>,
    units: u64,
    /// The part that slow bodies may keep.
    for_slow: Semaphore,
    /// Has a receiver for each request that waits for memory.
    waiting: watch::Sender<()>,
}

impl Room {
    /// A budget of so many bytes.
    pub fn new(bytes: usize) -> Room {
        let units = bytes as u64 / UNIT;
        let free = Arc::new(Semaphore::new(units as usize));
        Room {
            free,
            units,
            for_slow: Semaphore::new(units as usize / 3 * 2),
            waiting: watch::Sender::new(()),
        }
    }

    /// Waits until `bytes` of memory are free, and reserves them.
    pub async fn take(&self, bytes: u64) -> OwnedSemaphorePermit {
        let _waiting = self.waiting.subscribe();
        let taken = self.free.clone().acquire_many_owned(self.units_of(bytes));
        taken.await.expect("the semaphore is never closed")
    }

    /// Reserves `bytes` if they are free now.
    pub fn try_take(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let free = self.free.clone();
        free.try_acquire_many_owned(self.units_of(bytes)).ok()
    }

    /// Whether a request waits for memory.
    pub fn is_wanted(&self) -> bool {
        self.waiting.receiver_count() > 0
    }

    /// Ends when a body that has reserved `bytes` must give way. Poll it while the body arrives.
    pub async fn displaces(&self, bytes: u64) {
        sleep(Duration::from_millis(SLOW_BODY_MS)).await;
        loop {
            if let Ok(_kept) = self.for_slow.try_acquire_many(self.units_of(bytes)) {
                return std::future::pending().await;
            }
            if self.is_wanted() {
                return;
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// The bytes that are taken now.
    pub fn used_bytes(&self) -> u64 {
        (self.units - self.free.available_permits() as u64) * UNIT
    }

    fn units_of(&self, bytes: u64) -> u32 {
        bytes.div_ceil(UNIT).min(self.units) as u32
    }
}

/// Gives back what a reservation has beyond `bytes`.
pub fn shrink(room: &mut OwnedSemaphorePermit, bytes: usize) {
    let needed = bytes.div_ceil(UNIT as usize);
    drop(room.split(room.num_permits().saturating_sub(needed)));
}

/// A response body that releases its reserved memory once the client has the bytes.
pub fn outgoing(bytes: Vec<u8>, mut room: OwnedSemaphorePermit) -> Body {
    shrink(&mut room, bytes.len());
    Bytes::from_owner(Outgoing { bytes, _room: room }).into()
}

struct Outgoing {
    bytes: Vec<u8>,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Outgoing {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
