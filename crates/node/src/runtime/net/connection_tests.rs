//! If the remote end stops reading, the connection pins whole buffers, even if it has to send only
//! a small part of each.

use super::*;
use crate::reactor::buffers::Pool;
use crate::reactor::event_loop::tests::small_ring;
use millrace_wire::body::Progress;

const BUFFER: usize = 1 << 20;

/// A connection on which nothing is ever sent, of this kind.
fn standing(kind: Kind, test: impl FnOnce(&Connection, &mut Pool)) {
    all_standing([kind], |[connection], pool| test(connection, pool));
}

/// One connection of each of these kinds, on which nothing is ever sent.
fn all_standing<const N: usize>(kinds: [Kind; N], test: impl FnOnce([&Connection; N], &mut Pool)) {
    let ring = small_ring();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut open = Vec::new();
    for kind in kinds {
        let stream = std::net::TcpStream::connect(address).unwrap();
        let socket = Socket::new(&ring, stream.into()).unwrap();
        let id = ConnectionId(open.len() as u64);
        let connection = Connection::new(id, address, socket, Time(0), Rc::default());
        connection.kind.set(kind);
        open.push(connection);
    }
    let mut pool = Pool::new(128 << 20);
    test(std::array::from_fn(|index| &open[index]), &mut pool);
    for connection in &open {
        connection.drop_queue(&mut pool);
        assert_eq!(connection.held_bytes.get(), 0);
        assert!(!connection.is_send_queue_full());
    }
    pool.trim();
    pool.trim();
    assert_eq!(pool.allocated(), 0, "every buffer came back");
}

/// Queues a frame whose payload is `parts` slices of one buffer, ten bytes each.
fn send_little(connection: &Connection, pool: &mut Pool, parts: usize) {
    let buffer = pool.take_for_peer(BUFFER).unwrap();
    let part = |index| Part {
        buffer,
        start: 100 * index,
        len: 10,
    };
    let parts = (0..parts).map(part).collect();
    connection.send_parts(vec![1; 32], parts, None, pool);
    pool.release(buffer);
}

#[test]
fn a_client_is_read_no_further_while_its_answers_keep_much() {
    standing(Kind::Client, |connection, pool| {
        let most = limits::CONNECTION_ANSWER_BYTES / BUFFER;
        for sent in 0..most {
            assert!(!connection.is_send_queue_full(), "after {sent} answers");
            assert_eq!(connection.held_bytes.get(), sent * (BUFFER + 32));
            send_little(connection, pool, 1 + sent % 3);
        }
        assert!(connection.is_send_queue_full());
    });
}

#[test]
fn small_answers_share_pieces_and_keep_their_order() {
    standing(Kind::Client, |connection, pool| {
        let (body, log) = (Body::from(Progress {}), LogId::default());
        let mut expected = Vec::new();
        for correlation in 0..1000 {
            connection.send_body(body.clone(), correlation, log);
            expected.extend(body.encode(correlation, log, 0));
            if correlation == 10 {
                connection.send_bytes(vec![1], vec![2], Recipient::Log(0));
                expected.extend([1, 2]);
            }
        }
        let queue = connection.queue.borrow();
        let pieces = Vec::from_iter(pieces(&queue, pool).into_iter().map(|it| it.1));
        assert_eq!(connection.held_bytes.get(), expected.len());
        assert_eq!(connection.core_queued_bytes.get(), expected.len());
        assert_eq!((pieces.len(), pieces.concat()), (5, expected));
    });
}

#[test]
fn a_peer_that_takes_nothing_is_cut_off_by_what_it_keeps() {
    let kind = Kind::Peer {
        node: NodeId(2),
        channel: Channel::Data,
        dialed: false,
    };
    standing(kind, |connection, pool| {
        let mut sent = 0;
        while !connection.is_dead() {
            assert!(sent * BUFFER <= limits::PEER_QUEUE_BYTES + BUFFER);
            send_little(connection, pool, 1);
            sent += 1;
        }
        assert!(sent * BUFFER >= limits::PEER_QUEUE_BYTES);
    });
}

/// Both sockets send from the same memory that the disk write uses. Nothing is encoded per
/// follower, and nothing is copied.
#[test]
fn two_followers_are_sent_one_buffer() {
    let kinds = [2, 3].map(|node| Kind::Peer {
        node: NodeId(node),
        channel: Channel::Data,
        dialed: false,
    });
    all_standing(kinds, |connections, pool| {
        let buffer = pool.take_for_peer(BUFFER).unwrap();
        let (start, len) = (4096, BUFFER - 4096);
        let allocated = pool.allocated();
        for connection in connections {
            let run = Part { buffer, start, len };
            connection.send_parts(vec![1; 32], vec![run], None, pool);
        }
        pool.release(buffer);
        assert_eq!(pool.allocated(), allocated);
        let written = pool.bytes(buffer)[start..].as_ptr_range();
        for connection in connections {
            let queue = connection.queue.borrow();
            let pieces = Vec::from_iter(pieces(&queue, pool).into_iter().map(|it| it.1));
            assert_eq!(pieces.len(), 2, "its header, and the run");
            assert_eq!(pieces[1].as_ptr_range(), written);
        }
    });
}
