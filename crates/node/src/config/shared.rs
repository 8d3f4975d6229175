//! The settings that all nodes of a cluster should share. A joining node gets them from the
//! cluster, and `millrace status` compares them.

use super::Config;
use millrace_wire::limits::CRASH_WAIT_S;
use millrace_wire::membership::facts::TrimLimits;
use std::collections::BTreeMap;

impl Config {
    /// The settings that must agree, each with its value as `--set` takes it. A limit that is not
    /// set is left out.
    pub fn shared_settings(&self) -> BTreeMap<String, String> {
        let retention = self.log.retention;
        let kind = if retention.refuse_bytes.is_some() {
            "hard"
        } else if self.trim_limits() == TrimLimits::default() {
            "none"
        } else {
            "fifo"
        };
        let numbers = [
            // One node with a shorter wait can end an election's wait for all.
            (
                "cluster.crash_wait_s",
                Some(self.cluster.crash_wait_s).filter(|it| *it != CRASH_WAIT_S),
            ),
            ("cluster.shards", Some(self.cluster.shards.into())),
            (
                "cluster.stream_shards",
                Some(self.cluster.stream_shards().into()).filter(|it| *it > 0),
            ),
            (
                "kafka.retention_age_s",
                self.kafka.as_ref().and_then(|it| it.retention_age_s),
            ),
            (
                "link.max_batch_bytes",
                Some(self.log.max_batch_bytes as u64),
            ),
            ("log.max_block_bytes", Some(self.log.max_block_bytes as u64)),
            (
                "log.max_block_records",
                Some(self.log.max_block_records.into()),
            ),
            ("log.retention_age_s", retention.age_s),
            ("log.retention_bytes", retention.limit_bytes()),
            (
                "star.lease_ms",
                Some(self.star.lease_ms).filter(|it| *it > 0),
            ),
        ];
        let numbers = numbers.into_iter();
        let set = numbers.filter_map(|(key, value)| Some((key.to_owned(), value?.to_string())));
        set.chain([("log.retention".to_owned(), kind.to_owned())])
            .chain((!self.log.pack).then(|| ("log.pack".to_owned(), "false".to_owned())))
            .collect()
    }

    /// The limits by which this node would trim if it were alone.
    pub fn trim_limits(&self) -> TrimLimits {
        TrimLimits {
            bytes: self.log.retention.trim_bytes,
            age_s: self.log.retention.age_s,
        }
    }
}
