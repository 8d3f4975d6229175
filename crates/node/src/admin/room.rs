//! A budget for the memory that HTTP bodies take. The bucket's API and the gateway use it.

use axum::body::{Body, Bytes};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Memory is counted in units of this many bytes.
const UNIT: u64 = 1024;

/// Memory for bodies on their way in or out.
pub struct Room {
    free: Arc<Semaphore>,
    units: u64,
}

impl Room {
    /// A budget of so many bytes.
    pub fn new(bytes: usize) -> Room {
        let units = bytes as u64 / UNIT;
        let free = Arc::new(Semaphore::new(units as usize));
        Room { free, units }
    }

    /// Waits until `bytes` of memory are free, and reserves them.
    pub async fn take(&self, bytes: u64) -> OwnedSemaphorePermit {
        let taken = self.free.clone().acquire_many_owned(self.units_of(bytes));
        taken.await.expect("the semaphore is never closed")
    }

    /// Reserves `bytes` if they are free now.
    pub fn try_take(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let free = self.free.clone();
        free.try_acquire_many_owned(self.units_of(bytes)).ok()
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
