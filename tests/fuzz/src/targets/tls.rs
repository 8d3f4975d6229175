//! The records of a TLS session after its handshake.
//!
//! The input is a script of records. They are sealed with the right key, to reach the code behind
//! the cipher. Its rest follows them unchanged, as bytes from somebody without the key.

use super::input::Input;
use millrace::transport::{Encrypted, PROVIDER, TrafficKey};
use std::io::Read;
use std::task::Poll;

const DATA: u8 = 23;

/// Only sealed data comes out, in order, however receives and reads cut the stream.
pub fn play(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let choice = usize::from(input.u8());
    let suite = PROVIDER.cipher_suites[choice % 3].tls13().expect("TLS 1.3");
    let key = |byte| TrafficKey::new(suite, &[byte; 32], 0);
    let session = || Encrypted::from_keys(key(1), key(2), choice % 2 == 0, &[]);
    let [receive_len, read_len] = [input.u8(), input.u8()].map(|it| usize::from(it) + 1);
    let (mut sealing, mut stream, mut data) = (key(2), Vec::new(), Vec::new());
    // Bytes of `data` before the first record that may end the session.
    let mut certain = None;
    while let [content @ .., last] = input.run() {
        let mut record = vec![0; content.len() + 22];
        sealing.seal(*last, content, &mut record);
        stream.extend(record);
        let mut inner = [content, &[*last]].concat();
        while inner.pop_if(|it| *it == 0).is_some() {}
        match &inner[..] {
            [content @ .., DATA] if !content.is_empty() => data.extend_from_slice(content),
            _ => certain = certain.or(Some(data.len())),
        }
        // The end of a key update.
        if let [.., 0 | 1, 22] = inner[..] {
            sealing.update();
        }
    }
    stream.extend(input.rest());
    let whole = read_all(session(), &stream, usize::MAX, 1 << 15);
    assert!(data.starts_with(&whole.0) && whole.0.len() >= certain.unwrap_or(data.len()));
    assert_eq!(read_all(session(), &stream, receive_len, read_len), whole);
}

/// The data, and the error that ended it.
fn read_all(
    mut session: Encrypted,
    mut stream: &[u8],
    receive_len: usize,
    read_len: usize,
) -> (Vec<u8>, Option<String>) {
    let (mut data, mut to) = (Vec::new(), vec![0; read_len]);
    loop {
        let receive = |to: &mut [u8]| Poll::Ready((&mut stream).take(receive_len as u64).read(to));
        match session.poll_read(&mut to, receive) {
            Poll::Ready(Ok(0)) => return (data, None),
            Poll::Ready(Ok(count)) => data.extend(&to[..count]),
            Poll::Ready(Err(error)) => return (data, Some(error.to_string())),
            Poll::Pending => panic!("no receive was pending"),
        }
    }
}
