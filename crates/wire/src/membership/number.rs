//! How a client tells two clusters with one id apart, and hears of changed nodes.
//!
//! A client *watches* by naming the log [`WATCH`] in its `Metadata` request. The answer's payload
//! then has the cluster's random number, and the node repeats the answer whenever its node list
//! changes, or the client's stream has gained shards.

use super::facts::TrimLimits;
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

/// What follows the leaders of the pool. A node of 0.4 sends at most the first field.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rest {
    /// The numbers that the cluster had before its recoveries.
    pub formers: Vec<u64>,
    /// How many shards the client's stream has; 0 if that is not told.
    pub shards: u16,
    /// The limits that the nodes' files give `default`. None if they refuse appends at a limit, or
    /// if another node may keep more.
    pub configured: Option<TrimLimits>,
}

impl Rest {
    /// Appends it to a payload.
    pub fn add_to(&self, payload: &mut Vec<u8>) {
        if payload.len() == POOL_AT {
            PoolLeaders::default().put(payload);
        }
        self.formers.put(payload);
        self.shards.put(payload);
        for limit in self.configured.iter().flat_map(|it| [it.bytes, it.age_s]) {
            limit.unwrap_or(0).put(payload);
        }
    }

    /// Reads as much as the payload has.
    pub fn from_payload(payload: &[u8]) -> Rest {
        let (mut rest, mut bytes) = (Rest::default(), payload.get(POOL_AT..).unwrap_or_default());
        let _ = rest.take_from(&mut bytes);
        rest
    }

    fn take_from(&mut self, bytes: &mut &[u8]) -> Option<()> {
        PoolLeaders::take(bytes).ok()?;
        self.formers = Vec::take(bytes).ok()?;
        self.shards = u16::take(bytes).ok()?;
        let mut limit = || Some(Some(u64::take(bytes).ok()?).filter(|it| *it > 0));
        let (bytes, age_s) = (limit()?, limit()?);
        self.configured = Some(TrimLimits { bytes, age_s });
        Some(())
    }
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
            let (bytes, age_s) = (None, Some(60));
            let rest = Rest {
                formers: vec![7, 8],
                shards: 6,
                configured: Some(TrimLimits { bytes, age_s }),
            };
            rest.add_to(&mut payload);
            assert_eq!(Rest::from_payload(&payload), rest);
            assert_eq!(PoolLeaders::from_payload(&payload), pool);
            for cut in (0..payload.len()).map(|len| Rest::from_payload(&payload[..len])) {
                assert!(cut.configured.is_none() && [0, 2].contains(&cut.formers.len()));
            }
        }
    }

    #[test]
    fn the_number_follows_the_capabilities() {
        let payload = to_payload(Capabilities::HERE, Some(0x0102));
        assert_eq!(payload, b"\x40\0\x48\0\0\0\0\0\x02\x01\0\0\0\0\0\0");
        assert_eq!(from_payload(&payload), Some(0x0102));
        assert!((0..payload.len()).all(|len| from_payload(&payload[..len]).is_none()));
        assert_eq!(from_payload(&to_payload(Capabilities::NONE, None)), None);
    }
}
