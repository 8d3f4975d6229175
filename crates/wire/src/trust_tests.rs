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

/// A node rejects its own proof if a peer reflects it back. This holds on the original connection
/// and on a connection in the opposite direction with the same nonces.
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

/// At each step of a secret rotation, nodes that have taken the step and nodes that have not accept
/// each other's proofs. Skipping a step causes a refusal.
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
