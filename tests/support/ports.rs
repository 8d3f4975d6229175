//! Reserves ports for nodes under test.
//!
//! The ports are below the kernel's ephemeral range. Otherwise another socket could take the port
//! of a node that is starting or down, and a test would talk to the wrong process. A test reserves
//! a port machine-wide by binding the UDP port of the same number. Nothing else uses that socket,
//! and it closes with the process. Only the newest reservations are kept, because a user may have
//! as few as 1,024 open files.

use lab::net::port::probe;
use std::collections::VecDeque;
use std::net::UdpSocket;
use std::sync::Mutex;

const FIRST: u16 = 10_000;
const LAST: u16 = 32_000;
const HELD_MAX: usize = 400;

/// Every port that this process holds, and where it looks next.
static RESERVED: Mutex<(VecDeque<UdpSocket>, Option<u16>)> = Mutex::new((VecDeque::new(), None));

/// Reserves `count` consecutive ports. Returns the first.
pub fn reserve(count: u16) -> u16 {
    reserve_with(count, None)
}

/// As [`reserve`], and also the port that `init --kafka` derives from the first.
pub fn reserve_with_kafka(count: u16) -> u16 {
    reserve_with(count, Some(lab::kcat::PORT_ABOVE))
}

fn reserve_with(count: u16, also_above: Option<u16>) -> u16 {
    let mut reserved = RESERVED.lock().expect("nobody panics in here");
    // Processes that start at the same time begin at different places.
    let spread = std::process::id() * 64 % u32::from(LAST - FIRST);
    let mut first = reserved.1.unwrap_or(FIRST + spread as u16);
    for _ in FIRST..LAST {
        if first + count + also_above.unwrap_or(0) > LAST {
            first = FIRST;
        }
        let ports = (first..first + count).chain(also_above.map(|it| first + it));
        let held: Option<Vec<UdpSocket>> = ports.map(hold).collect();
        if let Some(held) = held {
            reserved.0.extend(held);
            let excess = reserved.0.len().saturating_sub(HELD_MAX);
            reserved.0.drain(..excess);
            reserved.1 = Some(first + count);
            return first;
        }
        first += 1;
    }
    panic!("no {count} free ports in a row between {FIRST} and {LAST}");
}

/// Reserves a port, unless another test has it or a process listens on it.
fn hold(port: u16) -> Option<UdpSocket> {
    let token = UdpSocket::bind(("127.0.0.1", port)).ok()?;
    probe(&format!("127.0.0.1:{port}")).ok()?;
    Some(token)
}
