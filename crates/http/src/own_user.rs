//! Asks the kernel whether a loopback connection comes from this process's own Unix user.
//!
//! That user can read the node's files anyway, so a port that listens only on loopback asks it for
//! no token. On any other address a local proxy would lend its user to strangers. The request and
//! the answer are those of sock_diag(7), for one socket.

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto, netlink};
use std::io;
use std::net::{IpAddr, SocketAddr};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
/// `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 16 + 56;
/// Positions in the answer: `nlmsghdr`, then `inet_diag_msg`.
const TYPE_AT: usize = 4;
const REMOTE_PORT_AT: usize = 16 + 6;
const UID_AT: usize = 16 + 64;
const INODE_AT: usize = 16 + 68;

/// Whether a process of this process's user has connected from `peer` to the port that is bound to
/// `listener`. Always false for a port that listens beyond loopback.
pub fn is_own_user(listener: SocketAddr, peer: SocketAddr) -> bool {
    if !listener.ip().to_canonical().is_loopback() {
        return false;
    }
    match user_of(peer, listener) {
        Ok(user) => user == Some(rustix::process::geteuid().as_raw()),
        Err(error) => {
            tracing::debug!("the kernel does not name the user at {peer}: {error}");
            false
        }
    }
}

/// Whether the process that has connected from the loopback address `peer` has closed its socket.
/// The kernel then no longer says whose it was.
pub fn has_left(local: SocketAddr, peer: SocketAddr) -> bool {
    peer.ip().to_canonical().is_loopback() && matches!(user_of(peer, local), Ok(None))
}

/// The user who has the TCP socket from `local` to `remote` open, in this network namespace.
fn user_of(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let protocol = Some(netlink::SOCK_DIAG);
    let kernel =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, protocol)?;
    // The kernel answers during the send, so the receive does not wait.
    rustix::net::send(&kernel, &request(local, remote), SendFlags::empty())?;
    let mut answer = [0; INODE_AT + 4];
    rustix::net::recv(&kernel, &mut answer, RecvFlags::empty())?;
    let number = |at: usize| u32::from_ne_bytes([0, 1, 2, 3].map(|byte| answer[at + byte]));
    let is_found = answer[TYPE_AT..][..2] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    // Without a connected socket, the kernel describes a listener on the same port.
    let is_connected = answer[REMOTE_PORT_AT..][..2] == remote.port().to_be_bytes();
    // A socket that its process has closed has no inode, and may show root as its user.
    let is_open = number(INODE_AT) != 0;
    Ok((is_found && is_connected && is_open).then(|| number(UID_AT)))
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = match local.ip().to_canonical() {
        IpAddr::V4(_) => AddressFamily::INET,
        IpAddr::V6(_) => AddressFamily::INET6,
    };
    let tcp = ipproto::TCP.as_raw().get();
    let mut bytes = Vec::with_capacity(REQUEST_BYTES as usize);
    bytes.extend(REQUEST_BYTES.to_ne_bytes());
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(NLM_F_REQUEST.to_ne_bytes());
    bytes.extend([0; 8]); // Sequence number and sender.
    bytes.extend([family.as_raw() as u8, tcp as u8, 0, 0]);
    bytes.extend(u32::MAX.to_ne_bytes()); // Any state.
    bytes.extend(local.port().to_be_bytes());
    bytes.extend(remote.port().to_be_bytes());
    for address in [local, remote] {
        match address.ip().to_canonical() {
            IpAddr::V4(ip) => bytes.extend(ip.octets().into_iter().chain([0; 12])),
            IpAddr::V6(ip) => bytes.extend(ip.octets()),
        }
    }
    bytes.extend([0; 4]); // Any interface.
    bytes.extend([0xFF; 8]); // No cookie.
    bytes
}

#[cfg(test)]
mod tests {
    use super::{has_left, is_own_user};
    use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};

    #[test]
    fn only_an_open_socket_at_a_loopback_listener_is_the_own_user() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bound = listener.local_addr().unwrap();
        let client = TcpStream::connect(bound).unwrap();
        let (_accepted, peer) = listener.accept().unwrap();
        assert!(is_own_user(bound, peer));

        let everywhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, bound.port()));
        assert!(!is_own_user(everywhere, peer));
        let other_listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(!is_own_user(bound, other_listener.local_addr().unwrap()));

        client.shutdown(Shutdown::Write).unwrap();
        assert!(is_own_user(bound, peer), "it still waits for the answer");
        assert!(!has_left(bound, peer));
        drop(client);
        assert!(!is_own_user(bound, peer) && has_left(bound, peer));
    }
}
