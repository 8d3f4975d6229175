//! Parses a Fetch request of versions 4 to 12.
//!
//! A fetch may wait for long. So this keeps only the fields that the port uses, where the library's
//! decoder would keep every tagged field.

use crate::fields::Parser;

const WITH_LOG_START: i16 = 5;
const WITH_SESSION: i16 = 7;
const WITH_EPOCH: i16 = 9;
const WITH_RACK: i16 = 11;
/// The first version with varints for lengths, and with tagged fields.
const FLEXIBLE: i16 = 12;

pub struct FetchRequest<'a> {
    pub max_wait_ms: i32,
    pub min_bytes: i32,
    pub max_bytes: i32,
    pub isolation_level: u8,
    /// Whether it continues a session.
    pub is_incremental: bool,
    pub topics: Vec<(&'a str, Vec<Partition>)>,
    /// Its topics and partitions together.
    pub items: usize,
}

pub struct Partition {
    pub partition: i32,
    pub current_leader_epoch: i32,
    pub fetch_offset: i64,
    pub max_bytes: i32,
}

/// None if the bytes are no such request, or name too many partitions.
pub fn parse(body: &[u8], version: i16) -> Option<FetchRequest<'_>> {
    let mut parser = Parser::new(body, version >= FLEXIBLE);
    let _replica = parser.from.i32()?;
    let mut request = FetchRequest {
        max_wait_ms: parser.from.i32()?,
        min_bytes: parser.from.i32()?,
        max_bytes: parser.from.i32()?,
        isolation_level: parser.from.byte()?,
        is_incremental: false,
        topics: Vec::new(),
        items: 0,
    };
    if version >= WITH_SESSION {
        let (session, epoch) = (parser.from.i32()?, parser.from.i32()?);
        request.is_incremental = session != 0 && epoch > 0;
    }
    for _ in 0..parser.count()? {
        let name = str::from_utf8(parser.string()??).ok()?;
        let partitions = (0..parser.count()?).map(|_| partition(&mut parser, version));
        request
            .topics
            .push((name, partitions.collect::<Option<_>>()?));
        parser.skip_tags()?;
    }
    request.items = parser.items();
    if version >= WITH_SESSION {
        // The partitions that a session should forget.
        for _ in 0..parser.count()? {
            let (_name, partitions) = (parser.string()?, parser.count()?);
            parser.from.take(4 * partitions)?;
            parser.skip_tags()?;
        }
    }
    if version >= WITH_RACK {
        parser.string()?;
    }
    parser.skip_tags()?;
    Some(request)
}

fn partition(parser: &mut Parser<'_>, version: i16) -> Option<Partition> {
    let from = &mut parser.from;
    let partition = from.i32()?;
    let current_leader_epoch = match version >= WITH_EPOCH {
        true => from.i32()?,
        false => -1,
    };
    let fetch_offset = from.i64()?;
    // Only a follower of Kafka's sends its last epoch and its log start.
    from.take(4 * usize::from(version >= FLEXIBLE) + 8 * usize::from(version >= WITH_LOG_START))?;
    let max_bytes = from.i32()?;
    parser.skip_tags()?;
    Some(Partition {
        partition,
        current_leader_epoch,
        fetch_offset,
        max_bytes,
    })
}
