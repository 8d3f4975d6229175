//! The key of one direction of a TLS 1.3 session (RFC 8446, sections 5.2, 5.3, 7.2 and 7.3).
//!
//! It seals and opens single records. It also counts them, so no caller can repeat a nonce. The
//! ciphers are those of aws-lc-rs, which rustls uses too. Read `records.rs` next.

use aws_lc_rs::aead::{self, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rustls::crypto::tls13::OkmBlock;
use rustls::{CipherSuite, Tls13CipherSuite};

/// Bytes of a record's header: type, version and length.
pub(super) const HEADER: usize = 5;
/// Bytes of a record's authentication tag.
pub(super) const TAG: usize = 16;
/// Bytes that a record adds to its content: the header, the content's type and the tag.
pub(super) const OVERHEAD: usize = HEADER + 1 + TAG;
/// Most bytes of content in one record.
pub(super) const CONTENT: usize = 1 << 14;
/// The type of application data, and the outer type of every encrypted record.
pub(super) const DATA: u8 = 23;

/// See the module.
pub struct TrafficKey {
    suite: &'static Tls13CipherSuite,
    secret: OkmBlock,
    key: LessSafeKey,
    iv: [u8; NONCE_LEN],
    sequence: u64,
}

impl TrafficKey {
    /// The key of a traffic secret that has protected `sequence` records so far.
    pub fn new(suite: &'static Tls13CipherSuite, secret: &[u8], sequence: u64) -> TrafficKey {
        let cipher = match suite.common.suite {
            CipherSuite::TLS13_AES_128_GCM_SHA256 => &aead::AES_128_GCM,
            CipherSuite::TLS13_AES_256_GCM_SHA384 => &aead::AES_256_GCM,
            CipherSuite::TLS13_CHACHA20_POLY1305_SHA256 => &aead::CHACHA20_POLY1305,
            other => unreachable!("the provider does not offer {other:?}"),
        };
        let secret = OkmBlock::new(secret);
        let key = expand(suite, &secret, b"tls13 key", cipher.key_len());
        let key = UnboundKey::new(cipher, &key.as_ref()[..cipher.key_len()]);
        let iv = expand(suite, &secret, b"tls13 iv", NONCE_LEN);
        TrafficKey {
            suite,
            secret,
            key: LessSafeKey::new(key.expect("the key has the cipher's length")),
            iv: *iv.as_ref().first_chunk().expect("a hash is longer"),
            sequence,
        }
    }

    /// Moves on to the next secret, after a `KeyUpdate` message.
    pub fn update(&mut self) {
        let len = self.secret.as_ref().len();
        let next = expand(self.suite, &self.secret, b"tls13 traffic upd", len);
        *self = TrafficKey::new(self.suite, next.as_ref(), 0);
    }

    pub(super) fn iv(&self) -> &[u8] {
        &self.iv
    }

    /// Whether the cipher's limit leaves room for only one more record, the `KeyUpdate`.
    pub(super) fn is_used_up(&self) -> bool {
        self.sequence >= self.suite.common.confidentiality_limit - 1
    }

    /// Encrypts `content` of type `kind` into `record`, which is 22 bytes longer.
    pub fn seal(&mut self, kind: u8, content: &[u8], record: &mut [u8]) {
        let [high, low] = ((record.len() - HEADER) as u16).to_be_bytes();
        let header = [DATA, 3, 3, high, low];
        record[..HEADER].copy_from_slice(&header);
        let (body, end) = record[HEADER..].split_at_mut(content.len());
        let nonce = self.next_nonce();
        self.key
            .seal_out_of_place_scatter(nonce, Aad::from(header), content, body, &[kind], end)
            .expect("the record has the right length");
    }

    /// Decrypts a record into `to`, or else in place. Returns the content with its type and
    /// padding; none if the record is not authentic.
    pub(super) fn open<'a>(
        &mut self,
        record: &'a mut [u8],
        to: Option<&'a mut [u8]>,
    ) -> Option<&'a [u8]> {
        let (header, rest) = record.split_at_mut(HEADER);
        let (nonce, header) = (self.next_nonce(), Aad::from(header));
        let Some(to) = to else {
            return Some(self.key.open_in_place(nonce, header, rest).ok()?);
        };
        let (body, tag) = rest.split_at(to.len());
        let opened = self.key.open_separate_gather(nonce, header, body, tag, to);
        opened.is_ok().then_some(to)
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = self.iv;
        for (byte, count) in nonce[4..].iter_mut().zip(self.sequence.to_be_bytes()) {
            *byte ^= count;
        }
        self.sequence = self
            .sequence
            .checked_add(1)
            .expect("2^64 records take ages");
        Nonce::assume_unique_for_key(nonce)
    }
}

/// HKDF-Expand-Label without a context. The result is the first `len` bytes of the block, which
/// erases itself when it is dropped.
fn expand(suite: &Tls13CipherSuite, secret: &OkmBlock, label: &[u8], len: usize) -> OkmBlock {
    let lengths = [0, len as u8, label.len() as u8];
    let expander = suite.hkdf_provider.expander_for_okm(secret);
    expander.expand_block(&[&lengths, label, &[0]])
}
