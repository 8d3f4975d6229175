//! At the connection limit, the connection that has been idle longest is closed. An answer that
//! moves is not.

use super::*;
use std::future::poll_fn;
use std::io::{Read, Write};
use std::net::TcpStream as Client;

const LIMITS: Limits = Limits {
    connections: 64,
    timeout: Duration::from_secs(300),
    traffic_renews: true,
};

async fn byte(connection: &mut Bounded) -> io::Result<u8> {
    let mut bytes = [0];
    let mut buffer = ReadBuf::new(&mut bytes);
    poll_fn(|context| Pin::new(&mut *connection).poll_read(context, &mut buffer)).await?;
    assert_eq!(buffer.filled().len(), 1);
    Ok(bytes[0])
}

#[test]
fn the_most_silent_connection_gives_way_to_the_newest() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(async {
        let port = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mut listener = Listener::new(port, LIMITS);
        let address = listener.inner.local_addr().expect("an address");
        let (mut clients, mut served) = (Vec::new(), Vec::new());
        for _ in 0..LIMITS.connections {
            clients.push(Client::connect(address).expect("a connection"));
            served.push(listener.accept().await);
        }
        // Once the first connection sends something, the second has been idle longest.
        sleep(Duration::from_millis(20)).await;
        for place in (0..LIMITS.connections).filter(|place| *place != 1) {
            clients[place].write_all(b"x").expect("sent");
            assert_eq!(byte(&mut served[place]).await.expect("a byte"), b'x');
        }
        clients.push(Client::connect(address).expect("a connection"));
        served.push(listener.accept().await);
        let error = byte(&mut served[1]).await.expect_err("closed");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        clients[0].write_all(b"y").expect("sent");
        assert_eq!(byte(&mut served[0]).await.expect("still open"), b'y');
    });
}

#[test]
fn an_answer_that_moves_slowly_restarts_the_timeout() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(async {
        let port = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let limits = Limits {
            traffic_renews: false,
            ..LIMITS
        };
        let mut listener = Listener::new(port, limits);
        let address = listener.inner.local_addr().expect("an address");
        let mut client = Client::connect(address).expect("a connection");
        let mut served = listener.accept().await;
        let began = served.activity.0.renewed_ms.load(Ordering::Relaxed);
        served.stream.writable().await.expect("an open socket");
        sleep(Duration::from_millis(5)).await;
        let (answer, mut sent) = ([0; 4096], 0);
        let mut context = Context::from_waker(std::task::Waker::noop());
        while let Poll::Ready(count) = Pin::new(&mut served).poll_write(&mut context, &answer) {
            sent += count.expect("an open socket");
        }
        assert_eq!(served.activity.0.renewed_ms.load(Ordering::Relaxed), began);
        client.read_exact(&mut vec![0; sent]).expect("the answer");
        let more = poll_fn(|context| Pin::new(&mut served).poll_write(context, &answer));
        more.await.expect("an open socket");
        assert!(served.activity.0.renewed_ms.load(Ordering::Relaxed) > began);
    });
}
