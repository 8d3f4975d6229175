//! The records in the log of the groups. Each one sets or deletes one entry.
//!
//! ```text
//! key      "MRKG" version u8 (1), kind u8, and by kind:
//!   0      a coordinator has begun; the value is empty
//!   1      a group: name
//!   2      an offset: the group's name, stream id, log
//!   3      see `pieces.rs`
//! value    empty to delete the entry, or by kind:
//!   1      protocol (0: classic), time, epoch of this log, generation, is_stable, protocol type,
//!          protocol, leader, members
//!   2      offset, epoch, time, text
//! member   id, instance, client id, host, session, rebalance time, assignment, protocols
//! ```
//!
//! Numbers are signed varints, and texts and lists follow their length (`fields.rs`). Kafka's newer
//! group protocol would get another `protocol`, and share the offsets.

use super::members::Saved;
use super::{Commit, Place, Profile};
use crate::fields::{Reader, put_field, put_signed};
use bytes::Bytes;

pub const MAGIC: &[u8] = b"MRKG\x01";
const CLASSIC: i64 = 0;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

/// A group without its offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupEntry {
    pub members: Saved,
    /// When it last had a member, or a commit.
    pub used_ms: u64,
    /// The epoch of the groups' log at that time.
    pub epoch: u32,
}

/// What a record says. `None` deletes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Begin,
    Group(String, Option<GroupEntry>),
    Offset(String, Place, Option<Commit>),
}

impl Change {
    pub fn encode(&self) -> Record {
        let (mut key, mut value) = (MAGIC.to_vec(), Vec::new());
        match self {
            Change::Begin => key.push(0),
            Change::Group(name, entry) => {
                key.push(1);
                put_text(&mut key, name);
                entry.iter().for_each(|it| put_group(&mut value, it));
            }
            Change::Offset(name, place, commit) => {
                key.push(2);
                put_text(&mut key, name);
                put_numbers(&mut key, &[place.stream.cast_signed(), place.log.into()]);
                if let Some(it) = commit {
                    put_numbers(
                        &mut value,
                        &[it.offset, it.epoch.into(), it.at_ms.cast_signed()],
                    );
                    put_text(&mut value, &it.text);
                }
            }
        }
        Record { key, value }
    }

    /// None for a record of another program, or of a later version.
    pub fn decode(record: &Record) -> Option<Change> {
        let (mut key, mut value) = (
            Reader(record.key.strip_prefix(MAGIC)?),
            Reader(&record.value),
        );
        let is_set = !record.value.is_empty();
        let change = match key.byte()? {
            0 => Change::Begin,
            1 if is_set => Change::Group(key.text()?, Some(take_group(&mut value)?)),
            1 => Change::Group(key.text()?, None),
            2 => {
                let (name, stream) = (key.text()?, key.signed()?.cast_unsigned());
                let place = Place {
                    stream,
                    log: number(&mut key)?,
                };
                let commit = if is_set {
                    Some(take_commit(&mut value)?)
                } else {
                    None
                };
                Change::Offset(name, place, commit)
            }
            _ => return None,
        };
        (key.0.is_empty() && value.0.is_empty()).then_some(change)
    }
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    put_field(out, Some(text.as_bytes()));
}

fn put_numbers(out: &mut Vec<u8>, numbers: &[i64]) {
    numbers.iter().for_each(|it| put_signed(out, *it));
}

fn number<T: TryFrom<i64>>(from: &mut Reader<'_>) -> Option<T> {
    from.signed()?.try_into().ok()
}

fn take_bytes(from: &mut Reader<'_>) -> Option<Bytes> {
    from.field()?.map(Bytes::copy_from_slice)
}

fn take_commit(from: &mut Reader<'_>) -> Option<Commit> {
    Some(Commit {
        offset: from.signed()?,
        epoch: number(from)?,
        at_ms: number(from)?,
        text: from.text()?,
    })
}

fn put_group(out: &mut Vec<u8>, entry: &GroupEntry) {
    let saved = &entry.members;
    put_numbers(
        out,
        &[CLASSIC, entry.used_ms.cast_signed(), entry.epoch.into()],
    );
    put_numbers(out, &[saved.generation.into(), saved.is_stable.into()]);
    for text in [&saved.protocol_type, &saved.protocol, &saved.leader] {
        put_text(out, text);
    }
    put_signed(out, saved.members.len() as i64);
    for (id, profile, assignment) in &saved.members {
        put_text(out, id);
        put_field(out, profile.instance.as_ref().map(String::as_bytes));
        put_text(out, &profile.client_id);
        put_text(out, &profile.host);
        put_numbers(
            out,
            &[profile.session_ms, profile.rebalance_ms].map(u64::cast_signed),
        );
        put_field(out, Some(assignment));
        put_signed(out, profile.protocols.len() as i64);
        for (name, subscription) in &profile.protocols {
            put_text(out, name);
            put_field(out, Some(subscription));
        }
    }
}

fn take_group(from: &mut Reader<'_>) -> Option<GroupEntry> {
    from.signed().filter(|it| *it == CLASSIC)?;
    let (used_ms, epoch) = (number(from)?, number(from)?);
    let members = Saved {
        generation: number(from)?,
        is_stable: from.signed()? != 0,
        protocol_type: from.text()?,
        protocol: from.text()?,
        leader: from.text()?,
        members: (0..from.signed()?)
            .map(|_| take_member(from))
            .collect::<Option<_>>()?,
    };
    Some(GroupEntry {
        members,
        used_ms,
        epoch,
    })
}

fn take_member(from: &mut Reader<'_>) -> Option<(String, Profile, Bytes)> {
    let id = from.text()?;
    let mut profile = Profile {
        instance: from
            .field()?
            .map(str::from_utf8)
            .transpose()
            .ok()?
            .map(str::to_owned),
        client_id: from.text()?,
        host: from.text()?,
        session_ms: number::<u32>(from)?.into(),
        rebalance_ms: number::<u32>(from)?.into(),
        protocols: Vec::new(),
    };
    let assignment = take_bytes(from)?;
    for _ in 0..from.signed()? {
        profile.protocols.push((from.text()?, take_bytes(from)?));
    }
    Some((id, profile, assignment))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn golden() -> [(Change, &'static [u8], &'static [u8]); 4] {
        let place = Place { stream: 9, log: 13 };
        let commit = Commit {
            offset: 5,
            text: "t".into(),
            epoch: 2,
            at_ms: 3,
        };
        let profile = Profile {
            instance: None,
            client_id: "c".into(),
            host: "h".into(),
            session_ms: 6,
            rebalance_ms: 7,
            protocols: vec![("p".into(), "s".into())],
        };
        let members = Saved {
            protocol_type: "k".into(),
            protocol: "p".into(),
            leader: "m".into(),
            generation: 4,
            is_stable: true,
            members: vec![("m".into(), profile, "a".into())],
        };
        let group = GroupEntry {
            members,
            used_ms: 3,
            epoch: 2,
        };
        [
            (Change::Begin, b"MRKG\x01\0", b""),
            (Change::Group("g".into(), None), b"MRKG\x01\x01\x02g", b""),
            (
                Change::Offset("g".into(), place, Some(commit)),
                b"MRKG\x01\x02\x02g\x12\x1a",
                b"\x0a\x04\x06\x02t",
            ),
            (
                Change::Group("g".into(), Some(group)),
                b"MRKG\x01\x01\x02g",
                b"\0\x06\x04\x08\x02\x02k\x02p\x02m\x02\
                  \x02m\x01\x02c\x02h\x0c\x0e\x02a\x02\x02p\x02s",
            ),
        ]
    }

    #[test]
    fn golden_records() {
        for (change, key, value) in golden() {
            let record = change.encode();
            assert_eq!((&record.key[..], &record.value[..]), (key, value));
            assert_eq!(Change::decode(&record), Some(change));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn whatever_is_read_can_be_written_again(
            which in 2..4_usize,
            (at, byte) in any::<(prop::sample::Index, u8)>(),
        ) {
            let mut record = golden()[which].0.encode();
            *at.get_mut(&mut record.value) = byte;
            if let Some(change) = Change::decode(&record) {
                assert_eq!(Change::decode(&change.encode()), Some(change));
            }
        }
    }
}
