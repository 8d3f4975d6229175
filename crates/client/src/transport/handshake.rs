//! A TLS handshake, which rustls carries out, and the handover of its keys to `records.rs`.
//!
//! rustls gets one record at a time, so it never holds a byte that follows the handshake. Its
//! `kernel` interface would derive the later keys, but has no exporter, which the proofs between
//! nodes need. So the traffic secrets come through a key log that belongs to this one connection.

use super::buffers::{Count, Queued, Received, Room};
use super::{Encrypted, TrafficKey, failure};
use rustls::ConnectionTrafficSecrets::{Aes128Gcm, Aes256Gcm, Chacha20Poly1305};
use rustls::crypto::tls13::OkmBlock;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, KeyLog, ServerConfig, ServerConnection};
use std::fmt;
use std::io::{self, IoSlice};
use std::sync::{Arc, OnceLock};
use std::task::Poll;

/// A handshake under way. Flush, receive and shake until rustls is done, flush, and then finish.
pub struct Handshake {
    tls: Box<Connection>,
    secrets: Arc<Secrets>,
    received: Received,
    /// Bytes of the current record that rustls has not got yet.
    record_left: usize,
    queued: Queued,
}

#[derive(Default)]
struct Secrets {
    client: OnceLock<OkmBlock>,
    server: OnceLock<OkmBlock>,
}

impl Handshake {
    /// The side that opened the connection.
    pub fn dial(config: &ClientConfig, host: ServerName<'static>) -> io::Result<Handshake> {
        let (mut config, secrets) = (config.clone(), Arc::<Secrets>::default());
        config.key_log = secrets.clone();
        config.enable_secret_extraction = true;
        let tls = ClientConnection::new(config.into(), host).map_err(failure)?;
        Ok(Handshake::new(tls.into(), secrets, &[]))
    }

    /// The other side. `received` are bytes that were already taken from the socket.
    pub fn accept(config: &ServerConfig, received: &[u8]) -> io::Result<Handshake> {
        let (mut config, secrets) = (config.clone(), Arc::<Secrets>::default());
        config.key_log = secrets.clone();
        config.enable_secret_extraction = true;
        let tls = ServerConnection::new(config.into()).map_err(failure)?;
        Ok(Handshake::new(tls.into(), secrets, received))
    }

    fn new(tls: Connection, secrets: Arc<Secrets>, received: &[u8]) -> Handshake {
        Handshake {
            tls: Box::new(tls),
            secrets,
            received: Received::new(received),
            record_left: 0,
            queued: Queued::default(),
        }
    }

    /// The state of the handshake.
    pub fn tls(&self) -> &Connection {
        &self.tls
    }

    /// Waits until there are received bytes to process. 0 means that the stream has ended.
    pub fn poll_receive(&mut self, receive: impl FnOnce(&mut [u8]) -> Count) -> Count {
        match self.next_len() {
            0 => self.received.poll_more(receive),
            len => Poll::Ready(Ok(len)),
        }
    }

    /// How many of the unread bytes belong to the current record.
    fn next_len(&mut self) -> usize {
        if self.record_left == 0 {
            self.record_left = self.received.header().map_or(0, |(_, len)| len);
        }
        self.record_left.min(self.received.unread.len())
    }

    /// Processes the received part of the handshake. This is the costly step.
    pub fn shake(&mut self) -> io::Result<()> {
        while self.tls.is_handshaking()
            && let len @ 1.. = self.next_len()
        {
            let taken = self.tls.read_tls(&mut &self.received.unread()[..len])?;
            if taken == 0 {
                // The other side has said that it closes.
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.received.unread.start += taken;
            self.record_left -= taken;
            self.tls.process_new_packets().map_err(failure)?;
        }
        Ok(())
    }

    /// Sends this side's messages, or its alert after an error.
    pub fn poll_flush(
        &mut self,
        send: impl FnMut(&[IoSlice<'_>]) -> Count,
    ) -> Poll<io::Result<()>> {
        let mut bytes = Vec::new();
        while self.tls.wants_write() {
            self.tls.write_tls(&mut bytes)?;
        }
        self.queued.add(bytes.len()).copy_from_slice(&bytes);
        self.queued.poll_flush(send)
    }

    /// The session of a handshake that is complete and flushed.
    pub fn finish(self) -> io::Result<Encrypted> {
        let suite = self.tls.negotiated_cipher_suite().and_then(|it| it.tls13());
        let (is_client, own, other) = match *self.tls {
            Connection::Client(_) => (true, &self.secrets.client, &self.secrets.server),
            Connection::Server(_) => (false, &self.secrets.server, &self.secrets.client),
        };
        let in_use = self.tls.dangerous_extract_secrets().map_err(failure)?;
        let key = |secret: &OnceLock<OkmBlock>, (sequence, in_use)| {
            let key = TrafficKey::new(suite?, secret.get()?.as_ref(), sequence);
            // The count of records holds only for the key that rustls was using.
            match in_use {
                Aes128Gcm { iv, .. } | Aes256Gcm { iv, .. } | Chacha20Poly1305 { iv, .. } => {
                    (iv.as_ref() == key.iv()).then_some(key)
                }
                _ => None,
            }
        };
        let (Some(sealing), Some(opening)) = (key(own, in_use.tx), key(other, in_use.rx)) else {
            let text = "TLS failed: the keys changed within the handshake";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        };
        let received = self.received.unread();
        Ok(Encrypted::from_keys(sealing, opening, is_client, received))
    }
}

impl KeyLog for Secrets {
    fn log(&self, label: &str, _client_random: &[u8], secret: &[u8]) {
        let slot = match label {
            "CLIENT_TRAFFIC_SECRET_0" => &self.client,
            "SERVER_TRAFFIC_SECRET_0" => &self.server,
            _ => return,
        };
        slot.get_or_init(|| OkmBlock::new(secret));
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}
