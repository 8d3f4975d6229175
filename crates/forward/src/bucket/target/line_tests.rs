//! Tests of the timeout of a connection, on loopback.

use super::*;
use socket2::SockRef;
use std::net::TcpListener;
use std::thread;

const SILENCE: Duration = Duration::from_millis(1_500);

/// A line whose socket has taken `bytes`, and its other end, which buffers little.
fn loaded(bytes: usize) -> (Line, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    SockRef::from(&listener).set_recv_buffer_size(4096).unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    SockRef::from(&stream)
        .set_send_buffer_size(200_000)
        .unwrap();
    let silence = Silence::default();
    silence.set(SILENCE);
    let mut line = Line::new(stream, LazyBuffers::new(100, bytes), silence).unwrap();
    line.transmit_output(bytes, unused()).unwrap();
    (line, listener.accept().unwrap().0)
}

fn unused() -> NextTimeout {
    NextTimeout::default()
}

#[test]
fn a_request_times_out_only_while_nothing_moves() {
    let stands = thread::spawn(|| {
        let (mut line, _other) = loaded(100_000);
        line.await_input(unused())
    });
    let (mut line, mut other) = loaded(100_000);
    assert!(line.is_open());
    // The other side needs longer than the silence that is allowed.
    let reads = thread::spawn(move || {
        for _ in 0..50 {
            other.read_exact(&mut [0; 2_000]).unwrap();
            thread::sleep(SILENCE / 32);
        }
        other.write_all(b"!").unwrap();
    });
    assert!(line.await_input(unused()).unwrap());
    reads.join().unwrap();
    assert!(!line.await_input(unused()).unwrap() && !line.is_open());
    assert!(matches!(stands.join().unwrap(), Err(Error::Timeout(_))));
}
