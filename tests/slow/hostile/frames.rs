//! One valid frame of every type, and ways to corrupt it.
//!
//! The frames are the golden ones of `tests/data/wire/frames.txt`, so a type without one is caught
//! here. The expected answers are an exhaustive match, so a new type does not compile without its
//! line.

use crate::support::wire::{Answer, SECURED};
use millrace::limits::FRAME_HEADER;
use millrace::types::LogId;
use millrace::wire::body::{Body, TYPES};
use millrace::wire::code::Code;
use millrace::wire::cursors::ClaimKind;
use millrace::wire::frame;
use millrace::wire::record::{BatchBuilder, Record};

const GOLDEN: &str = include_str!("../../data/wire/frames.txt");
const CRC: usize = 8;
/// The correlation id of the frame under attack. Between nodes, a higher one would number the
/// frame, and every further frame with it would be dropped as a repeat.
pub const NUMBER: u64 = 0x44_5566_7700;

/// A sound frame: header, typed body, payload.
#[derive(Clone, Debug)]
pub struct Sample {
    pub name: &'static str,
    pub bytes: Vec<u8>,
    /// Bytes of header and typed body.
    pub head: usize,
}

impl Sample {
    /// The bits to flip under an unchanged CRC: one of each byte of the head. The CRC treats all
    /// bits alike, and `clients_of_a_single_node` flips every one.
    pub fn bit_of_each_byte(&self) -> impl Iterator<Item = usize> {
        (0..self.head).map(|byte| 8 * byte + byte % 8)
    }
}

fn unhex(text: &str) -> Vec<u8> {
    let digits = text.trim_start_matches('-');
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("hex");
    (0..digits.len()).step_by(2).map(byte).collect()
}

/// Body of the golden frame of each type, in the order of `TYPES`.
fn golden_bodies() -> Vec<Body> {
    let lines = GOLDEN.lines().filter(|line| !line.starts_with('#'));
    let bodies: Vec<Body> = lines
        .map(|line| {
            let mut words = line.split_whitespace();
            let number = words.next().expect("a number").trim_start_matches("0x");
            let number = u8::from_str_radix(number, 16).expect("a number");
            let body: Vec<u8> = words.skip(2).flat_map(unhex).collect();
            let body = Body::decode(number, &body).expect("a known type");
            body.expect("a sound body")
        })
        .collect();
    let found: Vec<(u8, &str)> = bodies.iter().map(|b| (b.kind(), b.name())).collect();
    assert_eq!(found, TYPES, "every type has its sample");
    bodies
}

/// Body of the golden frame of this name.
pub fn golden(name: &str) -> Body {
    let mut bodies = golden_bodies().into_iter();
    bodies.find(|body| body.name() == name).expect("a type")
}

/// A batch as it leaves a client.
pub fn batch(records: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for number in 0..records {
        builder.push(&Record::new(number as u64, b"what a client wants to keep"));
    }
    builder.finish()
}

/// A frame for `log`, with a batch as payload if its type carries one.
pub fn frame_of(body: &Body, log: LogId) -> Sample {
    let payload = match body {
        Body::Append(_) | Body::AppendIf(_) => batch(1),
        _ => Vec::new(),
    };
    let mut bytes = body.encode(NUMBER, log, payload.len());
    let head = bytes.len();
    bytes.extend(payload);
    Sample {
        name: body.name(),
        bytes,
        head,
    }
}

/// One frame of every type, except two whose variants rightly make a node add thousands of logs.
pub fn samples(log: LogId) -> Vec<Sample> {
    let mut bodies = golden_bodies();
    bodies.retain(|it| !matches!(it, Body::Logs(_) | Body::MoreLogs(_)));
    bodies.iter().map(|body| frame_of(body, log)).collect()
}

/// The samples for an attack on `address`. Each attack opens thousands of connections, so a node
/// with TLS gets only the token and the frames that carry records.
pub fn samples_for(address: &str, log: LogId) -> Vec<Sample> {
    let is_plain = !SECURED.lock().expect("sound").contains_key(address);
    let mut samples = samples(log);
    samples.retain(|it| is_plain || ["Token", "Append", "Replicate"].contains(&it.name));
    samples
}

/// Makes the frame's CRC fit whatever its header and body hold.
pub fn reseal(bytes: &mut [u8], head: usize) {
    bytes[CRC..CRC + 4].fill(0);
    let crc = crc32fast::hash(&bytes[..head]);
    bytes[CRC..CRC + 4].copy_from_slice(&crc.to_le_bytes());
}

/// How a node parses some bytes followed by the end of the stream.
#[derive(Clone, Debug)]
pub enum Fate {
    /// An incomplete frame: no answer is expected.
    Short,
    /// Not a frame: the node sends `BadFrame` and closes.
    NoFrame,
    /// A frame of an unknown type.
    Unknown,
    /// The body is invalid for its type: the node sends `BadFrame` and closes.
    BadBody,
    /// A frame, whole with its payload.
    Frame(Body),
}

pub fn fate(bytes: &[u8]) -> Fate {
    let Some((head, rest)) = bytes.split_first_chunk::<FRAME_HEADER>() else {
        return Fate::Short;
    };
    let Ok(header) = frame::read_header(head) else {
        return Fate::NoFrame;
    };
    let Some(body) = rest.get(..header.body_len) else {
        return Fate::Short;
    };
    if frame::check(&header, head, body).is_err() {
        return Fate::NoFrame;
    }
    if rest.len() < header.body_len + header.payload_len {
        return Fate::Short;
    }
    match Body::decode(header.kind, body) {
        None => Fate::Unknown,
        Some(Err(_)) => Fate::BadBody,
        Some(Ok(body)) => Fate::Frame(body),
    }
}

/// The expected response to a client's frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owed {
    /// This answer, or a refusal about the request; the connection stays.
    Answer(&'static str),
    /// Nothing; the connection stays.
    Nothing,
    /// This refusal; the connection stays.
    Refusal(Code),
    /// A refusal that ends the connection.
    End(Code),
    /// Any refusal meant for a peer; the connection ends.
    EndOfPeer,
}

/// The expected response to a client's bytes. `first` says whether they start the connection.
pub fn owed(fate: &Fate, first: bool) -> Option<Owed> {
    match fate {
        Fate::Short => None,
        Fate::NoFrame | Fate::BadBody => Some(Owed::End(Code::BadFrame)),
        Fate::Unknown => Some(Owed::Refusal(Code::Unsupported)),
        Fate::Frame(body) => Some(owed_for_frame(body, first)),
    }
}

fn owed_for_frame(body: &Body, first: bool) -> Owed {
    match body {
        Body::Hello(_) if first => Owed::EndOfPeer,
        Body::Metadata(_) | Body::MoreLogs(_) => Owed::Answer("MetadataOk"),
        Body::Append(_) | Body::AppendIf(_) => Owed::Answer("AppendOk"),
        Body::Cursor(_) | Body::CursorIf(_) => Owed::Answer("CursorOk"),
        Body::Read(_) => Owed::Answer("ReadOk"),
        Body::Find(_) => Owed::Answer("FindOk"),
        Body::Status(_) => Owed::Answer("StatusOk"),
        Body::Blocks(_) => Owed::Answer("BlocksOk"),
        Body::Star(_) => Owed::Answer("StarOk"),
        Body::Tag(_) => Owed::Answer("TagOk"),
        Body::Tokens(_) => Owed::Answer("TokensOk"),
        Body::NewSecret(_) => Owed::Refusal(Code::NotANode),
        Body::Claim(it) => Owed::Answer(match it.kind {
            ClaimKind::Take | ClaimKind::Release => "CursorOk",
            ClaimKind::Attend | ClaimKind::Leave => "ClaimOk",
        }),
        Body::Use(_) | Body::Token(_) | Body::Progress(_) | Body::Error(_) => Owed::Nothing,
        Body::Hello(_)
        | Body::HelloOk(_)
        | Body::Where(_)
        | Body::Position(_)
        | Body::Replicate(_)
        | Body::ReplicateOk(_)
        | Body::Nack(_)
        | Body::Limits(_)
        | Body::Pause(_)
        | Body::Resume(_)
        | Body::Fetch(_)
        | Body::FetchOk(_)
        | Body::Ping(_)
        | Body::Pong(_)
        | Body::Sealed(_)
        | Body::Stopped(_)
        | Body::Pulse(_)
        | Body::Rest(_)
        | Body::Roster(_)
        | Body::Doubt(_)
        | Body::Marked(_)
        | Body::Held(_)
        | Body::HeldOk(_)
        | Body::HasBlock(_)
        | Body::HasBlockOk(_)
        | Body::CursorOk(_)
        | Body::TagOk(_)
        | Body::ClaimOk(_)
        | Body::StreamReadOk(_)
        | Body::Logs(_)
        | Body::GrantsOffer(_)
        | Body::GrantsWanted(_)
        | Body::Grants(_)
        | Body::TokensOk(_)
        | Body::Watch(_)
        | Body::Report(_)
        | Body::Reign(_)
        | Body::MetadataOk(_)
        | Body::AppendOk(_)
        | Body::ReadOk(_)
        | Body::FindOk(_)
        | Body::StatusOk(_)
        | Body::BlocksOk(_)
        | Body::StarOk(_)
        | Body::TakeOver(_)
        | Body::Disks(_)
        | Body::Challenge(_)
        | Body::Proof(_)
        | Body::ProofOk(_)
        | Body::Trusted(_) => Owed::End(Code::WrongDirection),
    }
}

/// False for codes that concern a connection or a peer, never a client's request.
pub fn is_about_a_request(code: Code) -> bool {
    !matches!(
        code,
        Code::Unsupported
            | Code::WrongDirection
            | Code::BadFrame
            | Code::WrongCluster
            | Code::WrongNode
            | Code::WrongFingerprint
            | Code::WrongMembers
            | Code::StaleEpoch
            | Code::OutOfSync
            | Code::Diverged
            | Code::OverCredit
            | Code::MemoryLost
            | Code::LogFailed
            | Code::LogBehind
    )
}

/// Whether the answers match the expected response.
pub fn is_paid(owed: Owed, answers: &[Answer]) -> bool {
    let refusal = |code: &Code| {
        answers
            .first()
            .is_some_and(|a| a.refusal().is_some_and(|r| r.0 == *code))
    };
    match owed {
        Owed::Nothing => answers.is_empty(),
        Owed::Refusal(code) | Owed::End(code) => answers.len() == 1 && refusal(&code),
        Owed::EndOfPeer => answers.len() == 1 && answers[0].refusal().is_some(),
        Owed::Answer(name) => {
            let about = |answer: &Answer| match answer.refusal() {
                Some((code, _)) => is_about_a_request(code),
                None => answer.body.name() == name,
            };
            answers.len() == 1 && about(&answers[0])
        }
    }
}
