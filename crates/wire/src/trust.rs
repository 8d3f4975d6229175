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
//! A node proves with its first secret and accepts a second one too. So the secret changes without
//! an outage if all nodes take each `SecretStep` before any takes the next.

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
mod tests {
    //! Tests of proofs: golden bytes, and forgeries that must fail.

    use super::*;
    use crate::body::Channel;
    use crate::golden;
    use crate::types::{NodeId, OriginId, ShardId};

    const SECRET: &[u8] = b"of thirty-two bytes, not one less";
    const NONCE: Bytes = [0xd1; 32];

    fn meeting() -> Meeting {
        Meeting {
            binding: None,
            hello: Hello {
                protocol: 3,
                cluster: OriginId(7),
                node: NodeId(1),
                target: NodeId(2),
                channel: Channel::Data,
                cores: 4,
                core: 3,
                fingerprint: 0x0102_0304,
                capabilities: HAS_SECRET,
            },
            log: LogId {
                origin: OriginId(7),
                shard: ShardId(5),
            },
            accepting_nonce: [0xa2; 32],
        }
    }

    fn secrets(first: &[u8], second: Option<&[u8]>) -> Secrets {
        let secret = |bytes: &[u8]| Secret::new(bytes).expect("of sound length");
        Secrets {
            first: secret(first),
            second: second.map(secret),
        }
    }

    fn ours() -> Secrets {
        secrets(SECRET, None)
    }

    /// The result of each side's check of its peer's proof.
    fn meet(dialing: &Secrets, accepting: &Secrets) -> [Result<(), Code>; 2] {
        let meeting = meeting();
        let answer = dialing.answer(&meeting, NONCE);
        match accepting.check_answer(&meeting, &answer) {
            Ok(ok) => [Ok(()), dialing.check_ok(&meeting, &answer, &ok)],
            Err(code) => [Err(code), Ok(())],
        }
    }

    /// The expected bytes of both proofs were computed independently with Python's `hmac`, from the
    /// description at the top of `trust.rs`.
    #[test]
    fn golden_proofs() {
        let bytes: Vec<u8> = (0..32).collect();
        let secrets = secrets(&bytes, None);
        let answer = secrets.answer(&meeting(), NONCE);
        let ok = secrets.check_answer(&meeting(), &answer).expect("its own");
        let golden = [
            "384be7214a7e8b586cd9f81db79fb3ba8c449104efbc43af0c6d716ed94749e8",
            "15d1fee960e3525df758724fdd236c37edcd35c05e7fb2d1e79e9e9dac473f37",
        ];
        assert_eq!(answer.proof.to_vec(), golden::unhex(&golden[..1]));
        assert_eq!(ok.proof.to_vec(), golden::unhex(&golden[1..]));
        assert_eq!(secrets.check_ok(&meeting(), &answer, &ok), Ok(()));
    }

    /// A proof replayed from another connection fails if either side's nonce is new.
    #[test]
    fn a_replayed_proof_is_none() {
        let then = meeting();
        let heard = ours().answer(&then, NONCE);
        let ok = ours().check_answer(&then, &heard).expect("it was one");
        let now = Meeting {
            accepting_nonce: [0xa3; 32],
            ..meeting()
        };
        assert_eq!(
            ours().check_answer(&now, &heard),
            Err(Code::WrongSecret),
            "to an accepting node"
        );
        let asked = ours().answer(&then, [0xd2; 32]);
        let said = ours().check_ok(&then, &asked, &ok);
        assert_eq!(said, Err(Code::WrongSecret), "to a dialing node");
        let other_nonce = Proof {
            nonce: [0xd2; 32],
            ..heard
        };
        let said = ours().check_answer(&then, &other_nonce);
        assert_eq!(said, Err(Code::WrongSecret), "under another nonce");
    }

    /// A node rejects its own proof if a peer reflects it back. This holds on the original
    /// connection and on a connection in the opposite direction with the same nonces.
    #[test]
    fn a_reflected_proof_is_none() {
        let meeting = meeting();
        let answer = ours().answer(&meeting, NONCE);
        let back = ProofOk {
            proof: answer.proof,
        };
        let said = ours().check_ok(&meeting, &answer, &back);
        assert_eq!(said, Err(Code::WrongSecret), "to the node that dialed");
        let ok = ours().check_answer(&meeting, &answer).expect("its own");
        let mut other_way = meeting.clone();
        let hello = &mut other_way.hello;
        std::mem::swap(&mut hello.node, &mut hello.target);
        for (accepting, dialing) in [(meeting.accepting_nonce, NONCE), (NONCE, [0xa2; 32])] {
            other_way.accepting_nonce = accepting;
            for proof in [answer.proof, ok.proof] {
                let forged = Proof {
                    nonce: dialing,
                    proof,
                };
                let said = ours().check_answer(&other_way, &forged);
                assert_eq!(said, Err(Code::WrongSecret), "to the node that accepted");
            }
        }
    }

    /// A proof holds for one protocol, cluster, pair of nodes, channel and log.
    #[test]
    fn every_field_is_proved() {
        let with = |change: &dyn Fn(&mut Meeting)| {
            let mut other = meeting();
            change(&mut other);
            other
        };
        let changed = [
            with(&|other| other.hello.protocol += 1),
            with(&|other| other.hello.cluster = OriginId(8)),
            with(&|other| other.hello.node = NodeId(3)),
            with(&|other| other.hello.target = NodeId(3)),
            with(&|other| other.hello.channel = Channel::Control),
            with(&|other| other.hello.cores += 1),
            with(&|other| other.hello.core += 1),
            with(&|other| other.hello.fingerprint ^= 1),
            with(&|other| other.hello.capabilities ^= 2),
            with(&|other| other.log.origin = OriginId(8)),
            with(&|other| other.log.shard = ShardId(6)),
            with(&|other| other.accepting_nonce[31] ^= 1),
        ];
        let answer = ours().answer(&meeting(), NONCE);
        let ok = ours().check_answer(&meeting(), &answer).expect("its own");
        for other in changed {
            let said = [
                ours().check_answer(&other, &answer).map(|_| ()),
                ours().check_ok(&other, &answer, &ok),
            ];
            assert_eq!(said, [Err(Code::WrongSecret); 2], "{other:?}");
        }
        for bit in 0..256 {
            let (mut answer, mut ok) = (answer.clone(), ok.clone());
            answer.proof[bit / 8] ^= 1 << (bit % 8);
            ok.proof[bit / 8] ^= 1 << (bit % 8);
            let said = [
                ours().check_answer(&meeting(), &answer).map(|_| ()),
                ours().check_ok(&meeting(), &answer, &ok),
            ];
            assert_eq!(said, [Err(Code::WrongSecret); 2], "bit {bit}");
        }
    }

    /// A secret or a proof of the wrong length is refused.
    #[test]
    fn lengths_are_what_they_must_be() {
        let of = |len: usize| Secret::new(&vec![7; len]);
        for len in [0, 1, SECRET_BYTES_MIN - 1, SECRET_BYTES_MAX + 1] {
            assert!(of(len).is_none(), "{len} bytes");
        }
        for len in [SECRET_BYTES_MIN, 64, 65, SECRET_BYTES_MAX] {
            assert!(of(len).is_some(), "{len} bytes");
        }
        let longer = secrets(&[SECRET, b"\n"].concat(), None);
        assert_eq!(meet(&longer, &ours())[0], Err(Code::WrongSecret));
        let answer = Body::from(ours().answer(&meeting(), NONCE));
        let bytes = &answer.encode(0, LogId::default(), 0)[crate::limits::FRAME_HEADER..];
        assert_eq!(Body::decode(0x21, bytes), Some(Ok(answer)));
        for wrong in [&bytes[..63], &bytes[..32], &[bytes, &[0]].concat()] {
            assert!(matches!(Body::decode(0x21, wrong), Some(Err(_))));
        }
    }

    /// At each step of a secret rotation, nodes that have taken the step and nodes that have not
    /// accept each other's proofs. Skipping a step causes a refusal.
    #[test]
    fn a_secret_is_changed_node_by_node() {
        let (old, new) = (SECRET, &b"another secret, of thirty-two bytes"[..]);
        let steps = [
            secrets(old, None),
            secrets(old, Some(new)),
            secrets(new, Some(old)),
            secrets(new, None),
        ];
        let both = [Ok(()); 2];
        for pair in steps.windows(2) {
            assert_eq!(meet(&pair[0], &pair[1]), both);
            assert_eq!(meet(&pair[1], &pair[0]), both);
        }
        let refused = Err(Code::WrongSecret);
        assert_eq!(meet(&steps[0], &steps[3]), [refused, Ok(())]);
        assert_eq!(meet(&steps[3], &steps[0]), [refused, Ok(())]);
        // If only one node accepts the other's proof, the other node reports the mismatch.
        assert_eq!(meet(&steps[0], &steps[2]), [Ok(()), refused]);
        assert_eq!(meet(&steps[2], &steps[0]), [refused, Ok(())]);
    }

    #[test]
    fn a_secret_is_not_shown() {
        let shown = format!("{:?}", secrets(SECRET, Some(&[0x41; 32])));
        assert_eq!(
            shown, "Secrets { first: Secret, second: Some(Secret) }",
            "nothing of what they are"
        );
    }

    #[test]
    fn a_proof_holds_only_in_its_own_tls_session() {
        let secrets = Secrets {
            first: Secret::new(SECRET).unwrap(),
            second: None,
        };
        let sessions = [None, Some([0; 32]), Some([1; 32])];
        let within = |binding| Meeting {
            binding,
            ..meeting()
        };
        for (made, checked) in sessions
            .iter()
            .flat_map(|one| sessions.map(|other| (*one, other)))
        {
            let proof = secrets.answer(&within(made), NONCE);
            assert_eq!(
                secrets.check_answer(&within(checked), &proof).is_ok(),
                made == checked
            );
            let voucher = secrets.voucher(made.as_ref());
            let answer = secrets.check_voucher(checked.as_ref(), &voucher);
            assert_eq!(answer.is_ok(), made == checked);
            assert!(
                secrets.check_voucher_ok(made.as_ref(), &voucher).is_err(),
                "a reflection"
            );
        }
    }
}
