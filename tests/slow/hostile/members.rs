//! Attacks of a member: the test is node 3 of the set, and lies.
//!
//! As a *dialing* member, the test sends a valid Hello and then arbitrary frames. It is the placed
//! leader of shard 2, so the nodes act on its valid frames there. As a *listening* member, it is
//! dialed by the other shards' leaders, follows shard 3 and sends arbitrary answers. Shards 0 and 1
//! belong to the honest nodes, and the witnesses use them.

use crate::hostile::frames::{self, NUMBER, Sample, reseal};
use crate::hostile::led::{Led, seal_batch, seal_block};
use crate::hostile::nodes::{CLUSTER, Witness, log};
use crate::hostile::tally::Tally;
use crate::support::Cluster;
use crate::support::wire::{Answer, Wire};
use millrace::limits::{BATCH_HEADER, BLOCK_HEADER, FRAME_HEADER};
use millrace::types::{LogId, NodeId, OriginId};
use millrace::wire::body::{Body, Channel, Hello, PROTOCOL};
use millrace::wire::capability::Capabilities;
use millrace::wire::code::Code;
use millrace::wire::frame;

/// The test's node id.
pub const ME: NodeId = NodeId(3);
/// The shard that it leads, and one that it follows.
pub const LED: u16 = 2;
pub const FOLLOWED: u16 = 3;
/// Correlation id of the probe that checks whether a connection is still open.
const STILL_THERE: u64 = u64::MAX - 1;

/// Names and positions of the block header fields that summarize the batches. Changing one
/// contradicts the batches, even with a valid CRC.
const CONTRADICTIONS: [(&str, usize); 7] = [
    ("used_len", 20),
    ("batch_count", 24),
    ("record_count", 28),
    ("base_offset", 44),
    ("end_offset", 52),
    ("max_timestamp", 74),
    ("last_tick", 82),
];

/// A frame of an unknown type. The node answers it on any kind of connection.
fn unknown() -> Vec<u8> {
    let mut bytes = vec![0; FRAME_HEADER];
    frame::write_header(&mut bytes, 0x7e, STILL_THERE, LogId::default(), 0);
    bytes
}

/// Returns the frames received before the answer to the unknown frame, and whether it was answered.
pub fn until_still_there(wire: &mut Wire) -> (Vec<Answer>, bool) {
    wire.send(&unknown());
    let mut before = Vec::new();
    while let Some(answer) = wire.next() {
        if answer.correlation == STILL_THERE {
            return (before, true);
        }
        before.push(answer);
    }
    (before, false)
}

/// Answers the node's `Disks`. Without a disk number, the test's member is never put on a list.
/// Returns false if the node sent something else.
pub fn compare_disks(wire: &mut Wire) -> bool {
    let Some(Answer {
        body: Body::Disks(mut disks),
        log,
        ..
    }) = wire.next()
    else {
        return false;
    };
    (disks.disk, disks.is_new) = (0, 0);
    wire.send_body(disks, 0, log);
    true
}

/// Names the last refusal or frame among the answers, ignoring frames that the node sends unasked.
pub fn outcome(answers: &[Answer], open: bool) -> String {
    let own = |answer: &&Answer| {
        !matches!(
            answer.body,
            Body::Where(_) | Body::Ping(_) | Body::Sealed(_) | Body::Stopped(_)
        )
    };
    let name = answers.iter().rfind(own).map_or("nothing", named);
    if open {
        name.to_owned()
    } else {
        format!("{name} + close")
    }
}

/// A Nack by its code, anything else by its name.
fn named(answer: &Answer) -> &'static str {
    match &answer.body {
        Body::Nack(nack) => Code::from_number(nack.code).expect("a known code").name(),
        _ => answer.name(),
    }
}

pub fn sealed(body: impl Into<Body>, log: LogId, payload: &[u8]) -> Sample {
    let body = body.into();
    let mut bytes = body.encode(NUMBER, log, payload.len());
    let head = bytes.len();
    bytes.extend_from_slice(payload);
    Sample {
        name: body.name(),
        bytes,
        head,
    }
}

/// A member that dials one node.
pub struct Dialing<'a> {
    pub address: String,
    pub target: NodeId,
    pub fingerprint: u32,
    pub witness: &'a mut Witness,
    pub tally: Tally,
}

impl Dialing<'_> {
    pub fn new<'a>(nodes: &Cluster, node: usize, witness: &'a mut Witness) -> Dialing<'a> {
        let mut dialing = Dialing {
            address: nodes.core_address(node, LED % crate::hostile::nodes::CORES),
            target: NodeId(node as u32),
            fingerprint: 0,
            witness,
            tally: Tally::default(),
        };
        // A refusal names both values.
        let mut wire = Wire::open(&dialing.address);
        wire.send_body(dialing.hello(Channel::Data), 0, log(LED));
        let answers = wire.until_closed();
        let refusal = answers.first().and_then(Answer::refusal);
        let Some((Code::WrongFingerprint, [here, 0])) = refusal else {
            panic!("another fingerprint is refused with both values: {answers:?}");
        };
        dialing.fingerprint = here as u32;
        dialing
    }

    pub fn hello(&self, channel: Channel) -> Hello {
        Hello {
            protocol: PROTOCOL,
            cluster: OriginId(CLUSTER),
            node: ME,
            target: self.target,
            channel,
            cores: 1,
            core: 0,
            fingerprint: self.fingerprint,
            capabilities: Capabilities::HERE.bits(),
        }
    }

    /// A connection whose Hello was accepted.
    pub fn open(&self, channel: Channel, log: LogId) -> Wire {
        let mut wire = Wire::open(&self.address);
        wire.send_body(self.hello(channel), 0, log);
        let answer = wire.next().expect("the Hello is answered");
        assert!(matches!(answer.body, Body::HelloOk(_)), "{answer:?}");
        assert!(compare_disks(&mut wire), "the node names its disk");
        wire
    }

    /// A peer needs the capabilities of 0.4. Unknown ones are assumed to be from a newer version.
    pub fn capabilities(&mut self) {
        let released = Capabilities::RELEASED.bits();
        for bits in [
            0,
            1 << 1,
            1 << 63,
            released,
            released | 1 << 63,
            u64::MAX - 1,
        ] {
            let mut wire = Wire::open(&self.address);
            let capabilities = bits;
            let hello = Hello {
                capabilities,
                ..self.hello(Channel::Control)
            };
            wire.send_body(hello, 0, log(LED));
            let answer = wire.next().expect("the Hello is answered");
            match &answer.body {
                Body::HelloOk(ok) if bits & released == released => {
                    assert_eq!(ok.capabilities, Capabilities::HERE.bits());
                }
                _ => {
                    assert_ne!(bits & released, released, "{answer:?}");
                    let code = answer.refusal().map(|it| it.0);
                    assert_eq!(code, Some(Code::LacksCapability), "{bits:x}");
                }
            }
            self.tally.count("Hello", "capabilities", answer.name());
        }
        self.witness.works_soon();
    }

    /// An unknown frame is skipped, answered and counted; the connection stays open.
    pub fn unknown(&mut self) -> u64 {
        let mut sent = 0;
        for channel in [Channel::Data, Channel::Control] {
            let mut wire = self.open(channel, log(LED));
            for payload in [0, 1, 100_000] {
                let mut bytes = vec![0; FRAME_HEADER + 5];
                frame::write_header(&mut bytes, 0x7d, NUMBER, log(LED), payload);
                bytes.resize(bytes.len() + payload, 7);
                wire.send(&bytes);
                let own = |answer: &Answer| answer.correlation != NUMBER;
                let answer = std::iter::from_fn(|| wire.next()).find(|answer| !own(answer));
                let answer = answer.expect("it is answered");
                assert_eq!(answer.refusal(), Some((Code::Unsupported, [0, 0])));
                sent += 1;
            }
            assert!(until_still_there(&mut wire).1);
            sent += 1;
            self.tally.count("unknown", "skipped", "Unsupported");
        }
        self.witness.works_soon();
        sent
    }

    /// Each kind of invalid Hello is refused with its code and both values.
    pub fn hellos(&mut self) {
        for (attack, hello, log, code, values) in self.wrong_hellos() {
            let mut wire = Wire::open(&self.address);
            wire.send_body(hello, 0, log);
            let answers = wire.until_closed();
            assert_eq!(answers.len(), 1, "{attack}");
            assert_eq!(answers[0].refusal(), Some((code, values)), "{attack}");
            self.tally.count("Hello", attack, &outcome(&answers, false));
        }
        let wrong_core = log(LED + 1);
        let mut wire = Wire::open(&self.address);
        wire.send_body(self.hello(Channel::Data), 0, wrong_core);
        let answers = wire.until_closed();
        assert!(matches!(answers[0].refusal(), Some((Code::WrongCore, [port, 0])) if port > 0));
        self.tally
            .count("Hello", "wrong core", &outcome(&answers, false));
        self.witness.works_soon();
    }

    fn wrong_hellos(&self) -> Vec<(&'static str, Hello, LogId, Code, [u64; 2])> {
        let sound = self.hello(Channel::Data);
        let here = log(LED);
        let other_log = LogId {
            origin: OriginId(8),
            ..here
        };
        let version = u64::from(PROTOCOL);
        let me = u64::from(self.target.0);
        let print = u64::from(self.fingerprint);
        let with = |change: &dyn Fn(&mut Hello)| {
            let mut hello = sound.clone();
            change(&mut hello);
            hello
        };
        let newer = with(&|hello| hello.protocol += 1);
        let oldest = with(&|hello| hello.protocol = 0);
        let cluster = with(&|hello| hello.cluster = OriginId(8));
        let itself = with(&|hello| hello.node = hello.target);
        let stranger = with(&|hello| hello.node = NodeId(9));
        let another = with(&|hello| hello.target = NodeId(9));
        let facts = with(&|hello| hello.fingerprint ^= 1);
        vec![
            (
                "version",
                newer,
                here,
                Code::WrongVersion,
                [version, version + 1],
            ),
            ("version 0", oldest, here, Code::WrongVersion, [version, 0]),
            (
                "cluster",
                cluster,
                here,
                Code::WrongCluster,
                [u64::from(CLUSTER), 8],
            ),
            ("node of itself", itself, here, Code::WrongNode, [me; 2]),
            ("unknown node", stranger, here, Code::WrongNode, [me; 2]),
            ("for another node", another, here, Code::WrongNode, [me, 9]),
            (
                "fingerprint",
                facts,
                here,
                Code::WrongFingerprint,
                [print, print ^ 1],
            ),
            (
                "unknown shard",
                sound.clone(),
                log(99),
                Code::UnknownLog,
                [0; 2],
            ),
            ("unknown origin", sound, other_log, Code::UnknownLog, [0; 2]),
        ]
    }

    /// Sends every frame on both kinds of connection: truncated, bit-flipped, and for the wrong
    /// log.
    pub fn frames(&mut self) {
        for channel in [Channel::Data, Channel::Control] {
            for sample in frames::samples_for(&self.address, log(LED)) {
                self.cut_off(channel, &sample);
                self.flipped(channel, &sample);
                self.lying(channel, &sample);
                self.witness.works_soon();
            }
        }
    }

    fn alone(&self, channel: Channel, bytes: &[u8]) -> Vec<Answer> {
        let mut wire = self.open(channel, log(LED));
        wire.send(bytes);
        wire.end();
        wire.until_closed()
    }

    fn cut_off(&mut self, channel: Channel, sample: &Sample) {
        let attack = format!("{channel:?}: cut off");
        for len in 0..sample.bytes.len() {
            let answers = self.alone(channel, &sample.bytes[..len]);
            self.tally
                .count(sample.name, &attack, &outcome(&answers, false));
        }
    }

    fn flipped(&mut self, channel: Channel, sample: &Sample) {
        let attack = format!("{channel:?}: bit flipped");
        let mut bytes = sample.bytes.clone();
        for bit in sample.bit_of_each_byte() {
            bytes[bit / 8] ^= 1 << (bit % 8);
            let answers = self.alone(channel, &bytes);
            let refusals: Vec<Code> = answers
                .iter()
                .filter_map(|a| Some(a.refusal()?.0))
                .collect();
            let short = matches!(frames::fate(&bytes), frames::Fate::Short);
            let owed: &[Code] = if short { &[] } else { &[Code::BadFrame] };
            assert_eq!(refusals, owed, "{} bit {bit}", sample.name);
            self.tally
                .count(sample.name, &attack, &outcome(&answers, false));
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }

    fn lying(&mut self, channel: Channel, sample: &Sample) {
        let attack = format!("{channel:?}: bit flipped, CRC fits");
        let mut wire = None;
        for bit in (0..8 * sample.head).filter(|bit| !(64..96).contains(bit)) {
            let mut bytes = sample.bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            reseal(&mut bytes, sample.head);
            if bit < 32 || (208..224).contains(&bit) {
                // The lengths do not fit what is sent.
                let answers = self.alone(channel, &bytes);
                self.tally
                    .count(sample.name, &attack, &outcome(&answers, false));
                continue;
            }
            let on = wire.get_or_insert_with(|| self.open(channel, log(LED)));
            on.send(&bytes);
            let (answers, open) = until_still_there(on);
            if !open {
                wire = None;
            }
            self.tally
                .count(sample.name, &attack, &outcome(&answers, open));
        }
    }

    /// Acts as the shard's leader: valid blocks are accepted and forged ones refused.
    pub fn leads(&mut self) {
        let mut led = Led::adopt(self);
        let taken = led.push(self, |_| {});
        assert_eq!(taken, "ReplicateOk", "a sound block of the placed leader");
        for at in 0..BATCH_HEADER {
            for bit in 0..8 {
                let outcome = led.push(self, |block| {
                    block[BLOCK_HEADER + at] ^= 1 << bit;
                    seal_batch(block, at);
                });
                self.tally
                    .count("Replicate", "batch lies, CRCs fit", &outcome);
            }
        }
        self.witness.works_soon();
        for at in 0..BLOCK_HEADER {
            for bit in 0..8 {
                let outcome = led.push(self, |block| {
                    block[at] ^= 1 << bit;
                    seal_block(block);
                });
                self.tally
                    .count("Replicate", "block lies, CRC fits", &outcome);
            }
        }
        self.witness.works_soon();
        for (field, at) in CONTRADICTIONS {
            let outcome = led.push(self, |block| {
                block[at] ^= 1;
                seal_block(block);
            });
            let refused = ["BadCrc", "BadFrame", "BadCrc + close", "BadFrame + close"];
            assert!(refused.contains(&outcome.as_str()), "{field}: {outcome}");
        }
        for bit in 0..8 * (BLOCK_HEADER + BATCH_HEADER + 40) {
            let outcome = led.push(self, |block| block[bit / 8] ^= 1 << (bit % 8));
            assert_eq!(outcome, "BadCrc", "byte {} of the run", bit / 8);
            self.tally
                .count("Replicate", "bit of payload flipped", &outcome);
        }
        self.witness.works_soon();
        self.leads_lying(&mut led);
        assert_eq!(
            led.push(self, |_| {}),
            "ReplicateOk",
            "and then it is sound again"
        );
    }

    /// Forges each field of the frames while acting as the accepted leader.
    fn leads_lying(&mut self, led: &mut Led) {
        for which in 0..3 {
            let bits = 8 * led.frame(which).head;
            for bit in (0..bits).filter(|bit| *bit >= 8 * FRAME_HEADER) {
                let mut sample = led.frame(which);
                sample.bytes[bit / 8] ^= 1 << (bit % 8);
                reseal(&mut sample.bytes, sample.head);
                let outcome = led.say(self, &sample.bytes);
                self.tally
                    .count(sample.name, "leader lies, CRC fits", &outcome);
            }
            self.witness.works_soon();
        }
    }
}
