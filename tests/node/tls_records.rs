//! Our TLS records against those of rustls, in memory, and the answers to invalid records.

use millrace::transport::{Encrypted, Handshake, PROVIDER, TrafficKey, VERSIONS, host_of};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig};
use rustls::{ServerConnection, Tls13CipherSuite};
use std::collections::VecDeque;
use std::io::{self, IoSlice, Read, Write};
use std::sync::Arc;
use std::task::Poll;

fn suite(index: usize) -> &'static Tls13CipherSuite {
    PROVIDER.cipher_suites[index].tls13().unwrap()
}

fn configs(suite: &'static Tls13CipherSuite) -> (ClientConfig, ServerConfig) {
    let provider = Arc::new(CryptoProvider {
        cipher_suites: vec![suite.into()],
        ..CryptoProvider::clone(&PROVIDER)
    });
    let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(provider.clone());
    let client = client.with_protocol_versions(VERSIONS).unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();
    let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(VERSIONS);
    let server = server.unwrap().with_no_client_auth();
    let server = server.with_single_cert(vec![made.cert.der().clone()], key);
    (client, server.unwrap())
}

/// rustls, behind a socket that moves `step` bytes at once and is full at every second send.
struct Peer {
    tls: Connection,
    step: usize,
    is_full: bool,
    outgoing: VecDeque<u8>,
    data: Vec<u8>,
    received_bytes: usize,
}

impl Peer {
    fn send(&mut self, pieces: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        self.is_full = !self.is_full;
        if self.is_full {
            return Poll::Pending;
        }
        let count = self.tls.read_tls(&mut pieces[0].take(self.step as u64))?;
        self.tls.process_new_packets().map_err(io::Error::other)?;
        let _ = self.tls.reader().read_to_end(&mut self.data);
        self.received_bytes += count;
        Poll::Ready(Ok(count))
    }

    fn receive(&mut self, to: &mut [u8]) -> Poll<io::Result<usize>> {
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.outgoing)?;
        }
        assert!(!self.outgoing.is_empty(), "the receive would never end");
        Poll::Ready((&mut self.outgoing).take(self.step as u64).read(to))
    }

    /// Lets our side write the pieces. Returns the bytes that TLS added.
    fn gets(&mut self, own: &mut Encrypted, pieces: &[&[u8]]) -> usize {
        self.received_bytes = 0;
        let mut rest = &mut Vec::from_iter(pieces.iter().map(|it| IoSlice::new(it)))[..];
        while !rest.is_empty() {
            let count = wait(|| own.poll_write(rest, |it| self.send(it))).unwrap();
            IoSlice::advance_slices(&mut rest, count);
        }
        assert!(self.data == pieces.concat());
        self.received_bytes - std::mem::take(&mut self.data).len()
    }

    /// Lets our side read the expected bytes, `room` at once.
    fn gives(&mut self, own: &mut Encrypted, mut expected: &[u8], room: usize) {
        let mut to = vec![0; room];
        while !expected.is_empty() {
            let count = wait(|| own.poll_read(&mut to, |to| self.receive(to))).unwrap();
            assert!(count > 0 && expected.split_off(..count) == Some(&to[..count]));
        }
    }
}

fn wait<T>(mut poll: impl FnMut() -> Poll<T>) -> T {
    loop {
        if let Poll::Ready(result) = poll() {
            return result;
        }
    }
}

/// The peer's first data follows its handshake at once. The server sends session tickets.
fn connect(suite: &'static Tls13CipherSuite, dials: bool, step: usize) -> (Encrypted, Peer) {
    let ((client, server), host) = (configs(suite), host_of("node").unwrap());
    let (mut own, mut tls): (_, Connection) = if dials {
        let tls = ServerConnection::new(server.into()).unwrap();
        (Handshake::dial(&client, host).unwrap(), tls.into())
    } else {
        let tls = ClientConnection::new(client.into(), host).unwrap();
        (Handshake::accept(&server, &[]).unwrap(), tls.into())
    };
    tls.set_buffer_limit(None);
    tls.writer().write_all(b"first").unwrap();
    let mut peer = Peer {
        tls,
        step,
        is_full: false,
        outgoing: VecDeque::new(),
        data: Vec::new(),
        received_bytes: 0,
    };
    loop {
        wait(|| own.poll_flush(|it| peer.send(it))).unwrap();
        if !own.tls().is_handshaking() {
            let mut own = own.finish().unwrap();
            peer.gives(&mut own, b"first", 100);
            return (own, peer);
        }
        wait(|| own.poll_receive(|to| peer.receive(to))).unwrap();
        own.shake().unwrap();
    }
}

fn length() -> impl Strategy<Value = usize> {
    prop_oneof![
        3..40_usize,
        3_000..5_000_usize,
        16_382..16_388_usize,
        3..150_000_usize
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        cases: 60,
        ..ProptestConfig::default()
    })]

    #[test]
    fn data_key_updates_and_the_close_pass_both_ways(
        index in 0..3_usize,
        dials: bool,
        step in length(),
        room in length(),
        rounds in prop::collection::vec((length(), length(), any::<bool>()), 1..5),
    ) {
        let (mut own, mut peer) = connect(suite(index), dials, step);
        for (len, piece_len, updates) in rounds {
            let data = Vec::from_iter((0..len).map(|at| (at % 251 * (at % 3)) as u8));
            if updates {
                peer.tls.refresh_traffic_keys().unwrap();
            }
            peer.tls.writer().write_all(&data).unwrap();
            peer.gives(&mut own, &data, room);
            prop_assert_eq!(peer.gets(&mut own, &[b"a", b"b"]), 22 + 27 * usize::from(updates));
            let pieces = data.chunks(piece_len).flat_map(|it| [&it[..1], &it[1..]]);
            peer.gets(&mut own, &Vec::from_iter(pieces));
        }
        own.close();
        wait(|| own.poll_flush(|it| peer.send(it))).unwrap();
        prop_assert!(peer.tls.process_new_packets().unwrap().peer_has_closed());
        peer.tls.send_close_notify();
        prop_assert_eq!(wait(|| own.poll_read(&mut [0], |to| peer.receive(to))).unwrap(), 0);
    }
}

#[test]
fn a_key_is_replaced_at_the_limit_of_its_cipher() {
    let common = CipherSuiteCommon {
        confidentiality_limit: 4,
        ..suite(0).common
    };
    let short_lived = Box::leak(Box::new(Tls13CipherSuite {
        common,
        ..*suite(0)
    }));
    let (mut own, mut peer) = connect(short_lived, true, 1000);
    let added = [(); 7].map(|()| peer.gets(&mut own, &[b"a"]));
    assert_eq!(added, [22, 22, 22, 49, 22, 22, 49]);
}

fn key(byte: u8) -> TrafficKey {
    TrafficKey::new(suite(0), &[byte; 32], 0)
}

/// Each record is given with its type and padding. An empty one changes the key instead.
fn sealed(records: &[&[u8]]) -> Vec<u8> {
    let (mut key, mut stream) = (key(2), Vec::new());
    for inner in records {
        let Some((last, content)) = inner.split_last() else {
            key.update();
            continue;
        };
        let mut record = vec![0; content.len() + 22];
        key.seal(*last, content, &mut record);
        stream.extend(record);
    }
    stream
}

fn read(session: &mut Encrypted, room: usize) -> Result<Vec<u8>, String> {
    let mut to = vec![0; room];
    let count = wait(|| session.poll_read(&mut to, |_| Poll::Ready(Ok(0))));
    Ok(to[..count.map_err(|it| it.to_string())?].to_vec())
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        cases: 64,
        ..Default::default()
    })]

    #[test]
    fn records_in_a_given_buffer_fit_it_and_continue_the_session(
        lens in prop::collection::vec(
            prop_oneof![1..60_usize, 4000..4200_usize, 16_380..16_390_usize],
            1..64,
        ),
        room in 2000..300_000_usize,
    ) {
        let (mut own, mut peer) = connect(suite(0), true, 4000);
        peer.tls.refresh_traffic_keys().unwrap();
        peer.tls.writer().write_all(b"new").unwrap();
        peer.gives(&mut own, b"new", 100);
        let pieces = Vec::from_iter(lens.iter().map(|len| vec![*len as u8; *len]));
        let slices = Vec::from_iter(pieces.iter().map(|it| IoSlice::new(it)));
        let mut to = vec![0; room];
        let (taken, len) = own.seal_into(&slices, &mut to).unwrap();
        let mut rest = &to[..len];
        while !rest.is_empty() {
            rest = &rest[wait(|| peer.send(&[IoSlice::new(rest)])).unwrap()..];
        }
        assert!(taken > 0 && std::mem::take(&mut peer.data) == pieces.concat()[..taken]);
        peer.gets(&mut own, &[b"last"]);
    }
}

#[test]
fn padding_split_messages_and_bytes_after_the_close_are_skipped() {
    let stream = sealed(&[
        &[1, 0, 23, 0, 0],
        &[23],
        &[4, 0, 0, 2, 9, 22],
        &[9, 24, 0, 22],
        &[0, 1, 0, 22],
        &[],
        &[1, 90, 21],
        &[2, 23],
        &[1, 0, 21],
        &[3, 23],
    ]);
    let mut client = Encrypted::from_keys(key(1), key(2), true, &stream);
    assert_eq!(read(&mut client, 100), Ok(vec![1, 0, 2]));
    assert_eq!(read(&mut client, 100), Ok(vec![]));
}

#[test]
fn an_invalid_record_ends_the_session_with_its_alert() {
    let unexpected = "UnexpectedMessage";
    let cases = [
        (vec![21, 3, 3, 0, 2, 1, 0], unexpected),
        (vec![23, 3, 3, 0, 0], "BadRecordMac"),
        (sealed(&[&[23]]).repeat(2), "BadRecordMac"),
        (sealed(&[&[23; 16_386]]), "RecordOverflow"),
        (sealed(&[&[0, 0]]), unexpected),
        (sealed(&[&[1, 20]]), unexpected),
        (sealed(&[&[22]]), unexpected),
        (sealed(&[&[1, 0, 0, 21]]), "DecodeError"),
        (sealed(&[&[4, 0, 0, 0, 22]]), unexpected),
        (sealed(&[&[24, 0, 0, 2, 22]]), "DecodeError"),
        (sealed(&[&[24, 0, 0, 1, 2, 22]]), "IllegalParameter"),
        (sealed(&[&[24, 0, 0, 1, 0, 24, 22]]), unexpected),
        (sealed(&[&[24, 22], &[1, 23]]), unexpected),
        (sealed(&[&[23][..]; 65]), unexpected),
    ];
    for (stream, alert) in cases {
        let (mut server, mut sent) = (
            Encrypted::from_keys(key(1), key(2), false, &stream),
            Vec::new(),
        );
        for _ in 0..2 {
            assert!(
                read(&mut server, 100).unwrap_err().ends_with(alert),
                "{alert}"
            );
        }
        let mut send = |pieces: &[IoSlice<'_>]| Poll::Ready(sent.write_vectored(pieces));
        wait(|| server.poll_write(&[IoSlice::new(b"a")], &mut send)).unwrap_err();
        wait(|| server.poll_flush(&mut send)).unwrap();
        let told = read(&mut Encrypted::from_keys(key(2), key(1), true, &sent), 100);
        assert_eq!(
            told,
            Err(format!("TLS failed: received fatal alert: {alert}"))
        );
    }
}

#[test]
fn a_record_with_a_flipped_bit_gives_no_data() {
    let stream = sealed(&[&[7, 8, 23]]);
    for (bit, room) in (0..8 * stream.len()).flat_map(|bit| [(bit, 1), (bit, 100)]) {
        let mut damaged = stream.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        let data = read(
            &mut Encrypted::from_keys(key(1), key(2), true, &damaged),
            room,
        );
        assert!(data.unwrap_or_default().is_empty(), "bit {bit}");
    }
}

#[test]
fn a_node_answers_the_notice_of_a_close_with_its_own() {
    let single = crate::support::Cluster::start(1);
    let stream = single
        .credentials()
        .open(&single.address(1), crate::support::PATIENCE);
    let (mut tcp, tls) = stream.unwrap().into_parts();
    let mut tls = tls.unwrap();
    tls.close();
    wait(|| tls.poll_flush(|it| Poll::Ready(tcp.write_vectored(it)))).unwrap();
    while wait(|| tls.poll_read(&mut [0; 100], |to| Poll::Ready(tcp.read(to)))).unwrap() > 0 {}
    assert!(tls.has_close_notice());
}
