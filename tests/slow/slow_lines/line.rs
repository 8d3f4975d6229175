//! A slow line in front of one node: a TCP proxy that throttles and counts.
//!
//! All its connections share one rate in each direction, and take turns packet by packet. The
//! kernel's buffers in front of it can take a megabyte, so a sender learns nothing from its socket.

use crate::support::relay::{self, Direction, Relay};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

const PACKET: usize = 1460;
/// How much lost time a direction makes up for, so that a busy machine does not lower the rate.
const BURST: Duration = Duration::from_millis(200);

pub struct Line {
    pub address: String,
    wire: Arc<Wire>,
    _relay: Relay,
}

struct Wire {
    bytes_per_s: AtomicU64,
    /// When each direction has sent the packets that wait for it.
    free_at: [Mutex<Instant>; 2],
    carried: AtomicU64,
}

impl Line {
    /// The line is fast until [`Line::throttle`].
    pub fn to(target: &str) -> Line {
        let wire = Arc::new(Wire {
            bytes_per_s: AtomicU64::new(u64::MAX),
            free_at: [(); 2].map(|()| Mutex::new(Instant::now())),
            carried: AtomicU64::new(0),
        });
        let shared = wire.clone();
        let relay = relay::start(target, move |connection| {
            connection.pump(PACKET, |direction, packet| {
                shared.carry(direction, packet.len())
            });
        });
        Line {
            address: relay.address().to_string(),
            wire,
            _relay: relay,
        }
    }

    pub fn throttle(&self, bits_per_s: u64) {
        self.wire
            .bytes_per_s
            .store(bits_per_s / 8, Ordering::Relaxed);
        self.wire.carried.store(0, Ordering::Relaxed);
    }

    /// Bytes since [`Line::throttle`], in both directions together.
    pub fn carried(&self) -> u64 {
        self.wire.carried.load(Ordering::Relaxed)
    }
}

impl Wire {
    /// Waits until the line has carried a packet, after the packets before it.
    fn carry(&self, direction: Direction, bytes: usize) {
        if bytes == 0 {
            return;
        }
        let bytes_per_s = self.bytes_per_s.load(Ordering::Relaxed);
        let takes = Duration::from_micros(bytes as u64 * 1_000_000 / bytes_per_s);
        let arrives_at = {
            let mut free_at = self.free_at[direction as usize]
                .lock()
                .expect("nobody panics");
            *free_at = (Instant::now() - BURST).max(*free_at) + takes;
            *free_at
        };
        thread::sleep(arrives_at.saturating_duration_since(Instant::now()));
        self.carried.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}
