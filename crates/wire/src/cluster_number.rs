//! How a client tells two clusters with one id apart, and hears of changed nodes.
//!
//! A client *watches* by naming the log [`WATCH`] in its `Metadata` request. The answer's payload
//! then has the cluster's random number, and the node repeats the answer whenever its node list
//! changes. Older nodes ignore the log of that request, and older clients name none.

use crate::capability::Capabilities;
use crate::types::{LogId, OriginId, ShardId};

/// No cluster has this log.
pub const WATCH: LogId = LogId {
    origin: OriginId(0),
    shard: ShardId(u16::MAX),
};

/// The correlation id of a `MetadataOk` that answers no request.
pub const UNASKED: u64 = u64::MAX - 1;

/// The payload of a `MetadataOk` for a client that watches.
pub fn to_payload(finalized: Capabilities, number: Option<u64>) -> Vec<u8> {
    let mut payload = finalized.to_payload();
    payload.resize(size_of::<u64>(), 0);
    payload.extend(number.unwrap_or(0).to_le_bytes());
    payload
}

/// The cluster's number, if the node knows and tells it.
pub fn from_payload(payload: &[u8]) -> Option<u64> {
    let number = u64::from_le_bytes(*payload.get(size_of::<u64>()..)?.first_chunk()?);
    (number != 0).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_follows_the_capabilities() {
        let payload = to_payload(Capabilities::HERE, Some(0x0102));
        assert_eq!(payload, b"\x40\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0");
        assert_eq!(from_payload(&payload), Some(0x0102));
        assert!((0..payload.len()).all(|len| from_payload(&payload[..len]).is_none()));
        assert_eq!(from_payload(&to_payload(Capabilities::NONE, None)), None);
    }
}
