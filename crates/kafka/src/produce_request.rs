//! Parses a Produce request of versions 3 to 9, without a copy of its batches.
//!
//! The library's decoder reserves memory by the counts that a request claims, so it gets only small
//! requests. This one reserves only for what it has read.

use crate::fields::Parser;

/// The first version with varints for lengths, and with tagged fields.
const FLEXIBLE: i16 = 9;

/// The body of the request.
#[derive(Debug, PartialEq, Eq)]
pub struct ProduceRequest<'a> {
    /// Whether it names a transaction.
    pub is_transactional: bool,
    /// 0 asks for no answer.
    pub acks: i16,
    /// How long the client waits for replication.
    pub timeout_ms: i32,
    /// The name and the partitions of each topic.
    pub topics: Vec<(&'a str, Vec<Partition<'a>>)>,
}

/// A partition's number and its batch.
pub type Partition<'a> = (i32, &'a [u8]);

/// None if the bytes are no such request, or name too many partitions.
pub fn parse(body: &[u8], version: i16) -> Option<ProduceRequest<'_>> {
    let mut parser = Parser::new(body, version >= FLEXIBLE);
    let mut request = ProduceRequest {
        is_transactional: parser.string()?.is_some_and(|it| !it.is_empty()),
        acks: parser.from.i16()?,
        timeout_ms: parser.from.i32()?,
        topics: Vec::new(),
    };
    for _ in 0..parser.count()? {
        let (name, mut partitions) = (str::from_utf8(parser.string()??).ok()?, Vec::new());
        for _ in 0..parser.count()? {
            let (index, len) = (parser.from.i32()?, parser.long_length()?);
            partitions.push((index, parser.from.nullable(len)?.unwrap_or_default()));
            parser.skip_tags()?;
        }
        parser.skip_tags()?;
        request.topics.push((name, partitions));
    }
    parser.skip_tags()?;
    Some(request)
}

/// The topics and partitions of a request together.
pub(crate) fn items(body: &[u8], version: i16) -> Option<usize> {
    let topics = parse(body, version)?.topics;
    Some(topics.iter().map(|it| 1 + it.1.len()).sum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const OLD: &[u8] =
        b"\xff\xff\xff\xff\0\0\0\x05\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x02\0\0\0\x02ab";
    /// Its partition has a tagged field of one byte.
    const NEW: &[u8] = b"\0\xff\xff\0\0\0\x05\x02\x02t\x02\0\0\0\x02\x03ab\x01\x09\x01x\0\0";

    #[test]
    fn both_layouts_are_read_and_no_shorter_one() {
        for (bytes, version) in [(OLD, 3), (NEW, 9)] {
            let expected = ProduceRequest {
                is_transactional: false,
                acks: -1,
                timeout_ms: 5,
                topics: vec![("t", vec![(2, &b"ab"[..])])],
            };
            assert_eq!(parse(bytes, version), Some(expected));
            assert!((0..bytes.len()).all(|len| parse(&bytes[..len], version).is_none()));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_damaged_request_yields_no_more_than_its_bytes(
            is_new: bool,
            changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
        ) {
            let mut bytes = if is_new { NEW } else { OLD }.to_vec();
            for (at, byte) in changes {
                *at.get_mut(&mut bytes) = byte;
            }
            let request = parse(&bytes, if is_new { 9 } else { 3 });
            let partitions = request.iter().flat_map(|it| &it.topics).flat_map(|it| &it.1);
            assert!(partitions.map(|it| 4 + it.1.len()).sum::<usize>() <= bytes.len());
        }
    }
}
