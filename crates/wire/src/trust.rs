//! Authentication between nodes: each proves to the other that it knows the cluster's secret.
//!
//! A cluster may have a secret, stored in a file on each node (`cluster.secret_file`). Every data
//! or control connection between two nodes then begins with an exchange of proofs. Neither side
//! accepts any other frame until the exchange is done:
//!
//! | step | dialing node | accepting node |
//! |---|---|---|
//! | 1 | `Hello`, which says that it has a secret | checks cluster, nodes, cluster facts |
//! | 2 | | `Challenge` with its nonce |
//! | 3 | `Proof` with its own nonce | checks it |
//! | 4 | | `ProofOk` with its own proof, `HelloOk` |
//! | 5 | checks both, `Trusted`, then its frames | takes frames |
//!
//! A proof is HMAC-SHA-256 under the secret over four parts: a 16-byte label for the proving side,
//! the whole `Hello` frame encoded with correlation 0, the dialing node's nonce and the accepting
//! node's nonce (32 bytes each). Fresh nonces prevent replay. Distinct labels and the order of the
//! node ids prevent reflection. The dialing node proves first, so a stranger who connects gets
//! nothing derived from the secret. A node that refuses sends the reason before it closes.
//!
//! Under TLS a fifth part follows: a value that only the two ends of the session share. Somebody on
//! the path who holds a session with each node therefore cannot pass a proof on. Without TLS, later
//! frames are neither encrypted nor authenticated.
//!
//! To change the secret without an outage, restart the nodes one after the other, three times:
//! first with `secret_file = [old, new]` each, then with `[new, old]`, then with `new`. A node
//! proves with the first secret and accepts both, so all nodes accept each other at every step.

use super::body::{Body, Challenge, Hello, Proof, ProofOk};
use super::code::Code;
use crate::limits::{SECRET_BYTES_MAX, SECRET_BYTES_MIN};
use crate::types::LogId;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::fmt;

/// Bit of `capabilities` in a Hello: the sender has a secret and wants proofs.
pub const HAS_SECRET: u64 = 1;

/// Labels of a voucher and of its answer: see `security/member.rs`.
const VOUCHES: &[u8; 16] = b"millrace vouches";
const ANSWERS: &[u8; 16] = b"millrace answers";

/// A nonce or a proof.
type Bytes = [u8; 32];

/// A secret, prepared as an HMAC key. It cannot be printed.
#[derive(Clone)]
pub struct Secret(Hmac<Sha256>);

impl Secret {
    /// Makes a secret from all of `bytes`. `None` unless the length is between `SECRET_BYTES_MIN`
    /// and `SECRET_BYTES_MAX`.
    pub fn new(bytes: &[u8]) -> Option<Secret> {
        let fits = (SECRET_BYTES_MIN..=SECRET_BYTES_MAX).contains(&bytes.len());
        let mac = fits.then(|| Hmac::new_from_slice(bytes));
        mac.map(|mac| Secret(mac.expect("any length is a key")))
    }

    fn over(&self, side: Side, meeting: &Meeting, dialing_nonce: &Bytes) -> Hmac<Sha256> {
        let mut mac = self.0.clone();
        mac.update(side.label());
        mac.update(&Body::from(meeting.hello.clone()).encode(0, meeting.log, 0));
        mac.update(dialing_nonce);
        mac.update(&meeting.accepting_nonce);
        mac.update(meeting.binding.as_slice().as_flattened());
        mac
    }

    fn over_session(&self, label: &[u8; 16], binding: Option<&Bytes>) -> Hmac<Sha256> {
        let mac = self.0.clone().chain_update(label);
        mac.chain_update(binding.copied().as_slice().as_flattened())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// The end of a connection that gives a proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Dialing,
    Accepting,
}

impl Side {
    /// Both labels have the same length, so the following bytes cannot pass for part of a label.
    fn label(self) -> &'static [u8; 16] {
        match self {
            Side::Dialing => b"millrace dialing",
            Side::Accepting => b"millrace accepts",
        }
    }
}

/// The inputs of a proof besides the dialing node's nonce. They bind it to this connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meeting {
    /// The dialing node's Hello.
    pub hello: Hello,
    /// The log in that frame's header.
    pub log: LogId,
    /// The accepting node's nonce.
    pub accepting_nonce: Bytes,
    /// What both ends export from their TLS session, if they have one.
    pub binding: Option<Bytes>,
}

impl Meeting {
    /// The `Challenge` frame that the accepting node sends.
    pub fn challenge(&self) -> Challenge {
        Challenge {
            nonce: self.accepting_nonce,
        }
    }
}

/// A node's secrets: one for its own proofs, and during rotation a second that it also accepts.
#[derive(Clone, Debug)]
pub struct Secrets {
    /// The secret for this node's proofs.
    pub first: Secret,
    /// Another secret accepted in peers' proofs.
    pub second: Option<Secret>,
}

impl Secrets {
    /// The dialing node's answer to a challenge. `nonce`: its own, from the operating system.
    pub fn answer(&self, meeting: &Meeting, nonce: Bytes) -> Proof {
        Proof {
            nonce,
            proof: self.prove(Side::Dialing, meeting, &nonce),
        }
    }

    /// Verifies the dialing node's answer. Returns the accepting node's own proof, or
    /// `WrongSecret`.
    pub fn check_answer(&self, meeting: &Meeting, answer: &Proof) -> Result<ProofOk, Code> {
        self.check(Side::Dialing, meeting, &answer.nonce, &answer.proof)?;
        let proof = self.prove(Side::Accepting, meeting, &answer.nonce);
        Ok(ProofOk { proof })
    }

    /// Verifies the accepting node's proof on the dialing node, which sent `answer`. Returns
    /// `WrongSecret` if the proof is invalid.
    pub fn check_ok(&self, meeting: &Meeting, answer: &Proof, ok: &ProofOk) -> Result<(), Code> {
        self.check(Side::Accepting, meeting, &answer.nonce, &ok.proof)
    }

    /// The proof of a client that is part of a node.
    pub fn voucher(&self, binding: Option<&Bytes>) -> Bytes {
        let proof = self.first.over_session(VOUCHES, binding).finalize();
        proof.into_bytes().into()
    }

    /// Verifies a voucher. Returns the node's own proof, or `WrongSecret`.
    pub fn check_voucher(&self, binding: Option<&Bytes>, voucher: &[u8]) -> Result<ProofOk, Code> {
        self.verify(voucher, |secret| secret.over_session(VOUCHES, binding))?;
        let proof = self.first.over_session(ANSWERS, binding).finalize();
        let proof = proof.into_bytes().into();
        Ok(ProofOk { proof })
    }

    /// Verifies the answer to a voucher.
    pub fn check_voucher_ok(&self, binding: Option<&Bytes>, proof: &[u8]) -> Result<(), Code> {
        self.verify(proof, |secret| secret.over_session(ANSWERS, binding))
    }

    fn prove(&self, side: Side, meeting: &Meeting, nonce: &Bytes) -> Bytes {
        let proof = self.first.over(side, meeting, nonce).finalize();
        proof.into_bytes().into()
    }

    fn check(
        &self,
        side: Side,
        meeting: &Meeting,
        nonce: &Bytes,
        proof: &Bytes,
    ) -> Result<(), Code> {
        self.verify(proof, |secret| secret.over(side, meeting, nonce))
    }

    /// Verifies a proof in constant time.
    fn verify(&self, proof: &[u8], mac: impl Fn(&Secret) -> Hmac<Sha256>) -> Result<(), Code> {
        let secrets = [Some(&self.first), self.second.as_ref()];
        let fits = |secret| mac(secret).verify_slice(proof).is_ok();
        if secrets.into_iter().flatten().any(fits) {
            Ok(())
        } else {
            Err(Code::WrongSecret)
        }
    }
}

#[cfg(test)]
#[path = "trust_tests.rs"]
mod tests;
