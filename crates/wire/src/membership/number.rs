//! How a client tells two clusters with one id apart, and hears of changed nodes.
//!
//! A client *watches* by naming the log [`WATCH`] in its `Metadata` request. The answer's payload
//! then has the cluster's random number, and the node repeats the answer whenever its node list
//! changes, or the client's stream has gained shards.

use crate::capability::Capabilities;
use crate::catalog::PoolLeaders;
use crate::field::Field;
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

/// Where the leaders of the pool begin in the payload.
const POOL_AT: usize = 2 * size_of::<u64>();

/// Appends the numbers that the cluster had before its recoveries, after the leaders of the pool.
/// Then follows the number of `shards` of the client's stream, if that is told.
pub fn add_rest(payload: &mut Vec<u8>, formers: &[u64], shards: Option<u16>) {
    if formers.is_empty() && shards.is_none() {
        return;
    }
    if payload.len() == POOL_AT {
        PoolLeaders::default().put(payload);
    }
    formers.to_vec().put(payload);
    shards.inspect(|it| it.put(payload));
}

/// How many shards the client's stream has, if the node tells that.
pub fn shards_from_payload(payload: &[u8]) -> Option<u16> {
    let mut rest = payload.get(POOL_AT..)?;
    PoolLeaders::take(&mut rest).ok()?;
    Vec::<u64>::take(&mut rest).ok()?;
    u16::take(&mut rest).ok()
}

/// The numbers that the cluster had before its recoveries.
pub fn formers_from_payload(payload: &[u8]) -> Vec<u64> {
    let mut rest = payload.get(POOL_AT..).unwrap_or_default();
    let formers = PoolLeaders::take(&mut rest).and_then(|_| Vec::take(&mut rest));
    formers.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Epoch, NodeId};

    #[test]
    fn former_numbers_follow_the_pool_also_if_there_is_none() {
        for logs in [0, 3] {
            let pool = PoolLeaders {
                leaders: vec![NodeId(2); logs],
                epochs: vec![Epoch(5); logs],
            };
            let mut payload = to_payload(Capabilities::HERE, Some(9));
            pool.add_to(&mut payload);
            let mut grown = payload.clone();
            add_rest(&mut grown, &[], Some(6));
            add_rest(&mut payload, &[7, 8], None);
            let shards = [&payload, &grown].map(|it| shards_from_payload(it));
            assert_eq!(shards, [None, Some(6)]);
            assert_eq!(formers_from_payload(&payload), [7, 8]);
            assert_eq!(PoolLeaders::from_payload(&payload), pool);
            assert!((0..payload.len()).all(|len| formers_from_payload(&payload[..len]).is_empty()));
        }
    }

    #[test]
    fn the_number_follows_the_capabilities() {
        let payload = to_payload(Capabilities::HERE, Some(0x0102));
        assert_eq!(payload, b"\x40\0\x08\0\0\0\0\0\x02\x01\0\0\0\0\0\0");
        assert_eq!(from_payload(&payload), Some(0x0102));
        assert!((0..payload.len()).all(|len| from_payload(&payload[..len]).is_none()));
        assert_eq!(from_payload(&to_payload(Capabilities::NONE, None)), None);
    }
}
