//! A slow line in front of one node: a TCP proxy that throttles and counts.
//!
//! All its connections share one rate in each direction, and take turns packet by packet. The
//! kernel's buffers in front of it can take a megabyte, so a sender learns nothing from its socket.

use crate::support::ports;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

const PACKET: usize = 1460;
/// How much lost time a direction makes up for, so that a busy machine does not lower the rate.
const BURST: Duration = Duration::from_millis(200);

pub struct Line {
    pub address: String,
    wire: Arc<Wire>,
}

struct Wire {
    bytes_per_s: AtomicU64,
    /// When each direction has sent the packets that wait for it.
    free_at: [Mutex<Instant>; 2],
    carried: AtomicU64,
    is_over: AtomicBool,
}

impl Line {
    /// The line is fast until [`Line::throttle`].
    pub fn to(target: &str) -> Line {
        let address = format!("127.0.0.1:{}", ports::reserve(1));
        let listener = TcpListener::bind(&address).expect("a reserved port");
        let wire = Arc::new(Wire {
            bytes_per_s: AtomicU64::new(u64::MAX),
            free_at: [(); 2].map(|()| Mutex::new(Instant::now())),
            carried: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
        });
        let (accepting, target) = (wire.clone(), target.to_owned());
        thread::spawn(move || accepting.accept(&listener, &target));
        Line { address, wire }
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

impl Drop for Line {
    fn drop(&mut self) {
        self.wire.is_over.store(true, Ordering::Relaxed);
        // Wakes the accepting thread.
        let _ = TcpStream::connect(&self.address);
    }
}

impl Wire {
    fn accept(self: Arc<Wire>, listener: &TcpListener, target: &str) {
        let is_open = |_: &TcpStream| !self.is_over.load(Ordering::Relaxed);
        for near in listener.incoming().flatten().take_while(is_open) {
            let Ok(far) = TcpStream::connect(target) else {
                continue;
            };
            for (direction, ends) in [[&near, &far], [&far, &near]].into_iter().enumerate() {
                let [from, to] = ends.map(|end| end.try_clone().expect("a descriptor"));
                let wire = self.clone();
                thread::spawn(move || wire.pass_on(from, to, direction));
            }
        }
    }

    fn pass_on(&self, mut from: TcpStream, mut to: TcpStream, direction: usize) {
        let _ = to.set_nodelay(true);
        let mut packet = [0; PACKET];
        while let Ok(count @ 1..) = from.read(&mut packet) {
            let bytes_per_s = self.bytes_per_s.load(Ordering::Relaxed);
            let takes = Duration::from_micros(count as u64 * 1_000_000 / bytes_per_s);
            let arrives_at = {
                let mut free_at = self.free_at[direction].lock().expect("nobody panics");
                *free_at = (Instant::now() - BURST).max(*free_at) + takes;
                *free_at
            };
            thread::sleep(arrives_at.saturating_duration_since(Instant::now()));
            self.carried.fetch_add(count as u64, Ordering::Relaxed);
            if self.is_over.load(Ordering::Relaxed) || to.write_all(&packet[..count]).is_err() {
                break;
            }
        }
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    }
}
