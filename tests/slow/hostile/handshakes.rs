//! TLS handshakes that are damaged, too large, or never finished, and sessions without frames.

use crate::hostile::nodes::Witness;
use crate::support::wire::client_hello;
use crate::support::{Cluster, PATIENCE};
use millrace::transport::{dialing, host_of, pem};
use rustls::ClientConnection;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

/// Unfinished handshakes at one time, and the memory that each may cost.
const STALLED: usize = 400;
const BYTES_EACH: usize = 256 << 10;

/// The start of a handshake message that claims `claimed` bytes, in `records` full records.
fn huge(claimed: u32, records: usize) -> Vec<u8> {
    let mut bytes = [&[22, 3, 1, 0x40, 0][..], &[7; 0x4000]]
        .concat()
        .repeat(records);
    bytes[5..9].copy_from_slice(&(1 << 24 | claimed).to_be_bytes());
    bytes
}

fn send(address: &str, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("the port is open");
    stream.set_read_timeout(Some(PATIENCE)).expect("open");
    // The node may close before it has read everything.
    let _ = stream.write_all(bytes);
    stream
}

fn assert_closes(mut stream: TcpStream) {
    let ended = stream.read_to_end(&mut Vec::new()).map_err(|it| it.kind());
    assert!(
        matches!(ended, Ok(_) | Err(ErrorKind::ConnectionReset)),
        "{ended:?}"
    );
}

/// A ClientHello that ends early or has one changed byte, at every position.
pub fn damaged(address: &str, witness: &mut Witness) {
    let hello = client_hello();
    for at in 0..hello.len() {
        let mut changed = hello.clone();
        changed[at] ^= 0x81;
        for bytes in [&hello[..at], &changed] {
            let stream = send(address, bytes);
            let _ = stream.shutdown(Shutdown::Write);
            assert_closes(stream);
        }
    }
    assert_closes(send(address, &huge(0xff_ffff, 64)));
    witness.works();
}

/// Handshakes that stop short of the largest message, and one that sends a byte now and then.
pub fn stalled(nodes: &Cluster, witness: &mut Witness) {
    let resident = || {
        let path = format!("/proc/{}/statm", nodes.node(1).pid());
        let text = std::fs::read_to_string(path).expect("the node runs");
        let pages = text
            .split(' ')
            .nth(1)
            .and_then(|it| it.parse::<usize>().ok());
        pages.expect("a number") * 4096
    };
    let (address, before, almost) = (nodes.address(1), resident(), huge(0xff00, 3));
    let all: Vec<TcpStream> = (0..STALLED).map(|_| send(&address, &almost)).collect();
    let (mut slow, mut most) = (send(&address, &almost), 0);
    let _ = slow.write_all(&[22, 3, 1, 0x20, 0]);
    let steps = PATIENCE.as_millis() / 100;
    let ends = (0..steps).any(|_| {
        witness.works();
        most = most.max(resident().saturating_sub(before));
        std::thread::sleep(Duration::from_millis(100));
        slow.write_all(&[7]).is_err()
    });
    assert!(ends, "traffic does not extend the time for a handshake");
    all.into_iter().for_each(assert_closes);
    println!(
        "an unfinished handshake takes {} KiB",
        most / STALLED / 1024
    );
    assert!(most < STALLED * BYTES_EACH, "{most} bytes");
}

/// A flood of key updates, during which the core must serve other clients.
pub fn key_updates(nodes: &Cluster, witness: &mut Witness) {
    let ca =
        pem::read(&nodes.data(1).with_file_name("ca.pem")).and_then(|it| pem::authorities(&it));
    let config = dialing().with_root_certificates(ca.expect("the CA"));
    let address = nodes.address(1);
    let host = host_of(&address).expect("a host");
    let mut tls = ClientConnection::new(config.with_no_client_auth().into(), host).expect("made");
    let mut stream = send(&address, &[]);
    tls.complete_io(&mut stream).expect("a handshake");
    // The start of a frame with a long body. Each further byte of it permits more key updates.
    let mut head = [0; 32];
    (head[1], head[27]) = (0x40, 0x40);
    tls.writer().write_all(&head).expect("room");
    std::thread::scope(|scope| {
        let flood = scope.spawn(move || {
            let mut round = || {
                (0..30).for_each(|_| tls.refresh_traffic_keys().expect("TLS 1.3"));
                tls.writer().write_all(&[0])?;
                tls.complete_io(&mut stream)
            };
            (0..0x3fff).take_while(|_| round().is_ok()).count()
        });
        while !flood.is_finished() {
            witness.works();
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(flood.join().expect("no panic") > 0);
    });
}
