//! The options of `millrace serve` that no configuration can set.

use crate::config::{Config, ConfigError};
use crate::datadir::identity;

/// Options that only the command line sets.
#[derive(Clone, Debug, Default)]
pub struct ServeOptions {
    /// This is the first start of a new cluster.
    pub new_cluster: bool,
    /// This node's disk is blank because it is new, not because it was lost.
    pub new_member: bool,
    /// In a cluster with a layout, that holds only for these shards.
    pub new_shards: Vec<u16>,
}

impl ServeOptions {
    pub(crate) fn check(&self, config: &Config) -> Result<(), ConfigError> {
        let shards = &self.new_shards;
        let (rule, fix) = match (
            self.new_member,
            identity::follows_list(config),
            shards.is_empty(),
        ) {
            (true, true, true) => (
                "without shards, it could make an empty copy of a shard that is intact",
                "start without it and see `millrace recover`, or name shards, \
                 as in --new-member=0,3",
            ),
            (_, false, false) => (
                "in this cluster the flag applies to all shards",
                "leave the shards out",
            ),
            _ if shards.iter().any(|it| *it >= config.cluster.log_count()) => {
                ("the cluster has no such shard", "see `millrace status`")
            }
            _ => return Ok(()),
        };
        Err(ConfigError::new(
            "--new-member",
            format!("{shards:?}"),
            rule,
            fix,
        ))
    }
}
