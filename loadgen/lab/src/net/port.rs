//! Finds and frees TCP ports in a process whose other threads start programs.
//!
//! From `fork` to `exec`, a child holds a copy of every socket. A listener that is only dropped can
//! therefore keep its port for a moment.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener};

use socket2::SockRef;

/// Stops a listener and all copies of it. On Linux this frees the port, and wakes a thread that
/// waits in `accept`.
pub fn release(listener: &TcpListener) -> io::Result<()> {
    SockRef::from(listener).shutdown(Shutdown::Both)
}

/// Checks that a listener can take `address`, and leaves it free. Port 0 picks any port.
pub fn probe(address: &str) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(address)?;
    let address = listener.local_addr()?;
    release(&listener)?;
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_port_is_free_though_a_copy_of_its_listener_is_open() {
        // No other test takes ports of this address.
        let address = probe("127.0.0.77:0").unwrap().to_string();
        let listener = TcpListener::bind(&address).unwrap();
        let _in_a_child = listener.try_clone().unwrap();
        assert!(probe(&address).is_err());
        release(&listener).unwrap();
        drop(listener);
        assert_eq!(probe(&address).unwrap().to_string(), address);
    }
}
