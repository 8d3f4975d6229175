//! The lag of a group in the shards where it has no cursor yet.
//!
//! A worker creates the group's cursor in a shard when it first takes that shard. Until then, all
//! kept records of the shard count as lag. `status`, `cursor list` and the metrics share this rule.

use crate::status_json::Log;
use millrace_engine::shard::restored::HOLD;
use std::collections::{BTreeMap, BTreeSet};

/// The names whose cursors show that they read the whole stream: several shards have the name, or
/// a group's worker has released it. Any other cursor reads just the shard that its owner named.
///
/// It takes all cursors of one stream: the name, and whether it is released.
pub fn of_whole_stream<'a>(cursors: impl Iterator<Item = (&'a str, bool)>) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    cursors
        .filter(|(name, is_released)| (!seen.insert(*name) || *is_released) && *name != HOLD)
        .map(|(name, _)| name)
        .collect()
}

/// A shard in which a group has no cursor.
#[derive(Clone, Copy, Debug)]
pub struct Untaken<'a> {
    /// The shard.
    pub log: &'a Log,
    /// The group.
    pub name: &'a str,
    /// Only its live workers show that the name is a group's.
    pub is_known_by_workers: bool,
}

impl Untaken<'_> {
    /// All kept records.
    pub fn lag(&self) -> u64 {
        let log = self.log;
        log.committed_offset.saturating_sub(log.log_start_offset)
    }
}

/// The untaken shards among these logs, of which it needs one copy each.
pub fn untaken<'a>(logs: impl Iterator<Item = &'a Log>) -> Vec<Untaken<'a>> {
    let mut streams = BTreeMap::<_, Vec<&Log>>::new();
    for log in logs.filter(|it| !it.is_light() && it.stored_bytes().is_some()) {
        let stream = (log.origin, log.stream_name());
        streams.entry(stream).or_default().push(log);
    }
    let mut found = Vec::new();
    for shards in streams.values() {
        let cursors = shards.iter().flat_map(|it| &it.cursors);
        let stored = of_whole_stream(cursors.map(|it| (it.name.as_str(), it.released)));
        let mut names = stored.clone();
        names.extend(
            shards
                .iter()
                .flat_map(|it| it.workers.keys())
                .map(|it| &it[..]),
        );
        for name in names {
            let lacks_it = |log: &&&Log| log.cursors.iter().all(|it| it.name != name);
            found.extend(shards.iter().filter(lacks_it).map(|log| Untaken {
                log,
                name,
                is_known_by_workers: !stored.contains(name),
            }));
        }
    }
    found
}
