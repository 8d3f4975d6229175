//! Keeps the last space of a disk for the streams that are small or have a limit.
//!
//! Each log has a *floor*: it gets more space for records only while the node has at least so much
//! room. Below its floor the disk is full for that log alone, with all that follows from a full
//! disk, on leaders, followers and mirrors. Nothing is deleted.
//!
//! | log | floor |
//! |---|---|
//! | of the largest stream without a limit | the headroom |
//! | of a smaller one | from a quarter of the headroom up, by its share of the largest |
//! | of a stream with a limit; the list of streams; the offsets of Kafka's groups | none |

use super::driver::Core;
use crate::status::{LogStatus, Slot};
use millrace_wire::limits::{HEADROOM_PART, HEADROOM_PART_MAX, HEADROOM_SEGMENTS};
use millrace_wire::streams::{DEFAULT_ID, KAFKA_GROUPS, LogKind};
use std::collections::BTreeMap;

/// The sizes on this node that decide a log's floor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    /// Of the log's stream, which has no limit.
    stream_bytes: u64,
    /// Of the largest stream without a limit.
    largest_bytes: u64,
    /// Of all logs.
    node_bytes: u64,
}

impl Share {
    /// The share of a log of this core. `None` if it may use all space.
    pub(crate) fn of(core: &Core, log: usize) -> Option<Share> {
        // The published status of this log may be from before its recovery.
        let own = core.logs.get(log).status(core.clock.now());
        let cluster = &core.node.config.cluster;
        let unlimited = |it: &LogStatus| unlimited_stream(it, cluster.kind_of(it.log));
        let stream = unlimited(&own)?;
        let published = Vec::from_iter(core.node.published.iter().map(Slot::read));
        let all = published
            .iter()
            .flat_map(|logs| logs.iter().map(|it| &**it));
        let (mut streams, mut node_bytes) = (BTreeMap::new(), 0);
        for status in all.filter(|it| it.log != own.log).chain([&own]) {
            node_bytes += status.damage.bytes;
            if let Some(id) = unlimited(status) {
                *streams.entry(id).or_insert(0) += status.damage.bytes;
            }
        }
        Some(Share {
            stream_bytes: streams[&stream],
            largest_bytes: streams.into_values().max()?,
            node_bytes,
        })
    }

    /// The log's floor, if the node has `room_bytes` in free space and spare files.
    pub(crate) fn floor_bytes(self, room_bytes: u64, segment_bytes: u64) -> u64 {
        // Other programs' files do not count, or a small node on a crowded disk could not start.
        let usable_bytes = room_bytes + self.node_bytes;
        let headroom = (usable_bytes / HEADROOM_PART)
            .max(HEADROOM_SEGMENTS * segment_bytes)
            .min(usable_bytes / HEADROOM_PART_MAX);
        // A stream below the headroom is small, even if no other is larger.
        let large_bytes = self.largest_bytes.max(headroom).max(1);
        let share = self.stream_bytes as f64 / large_bytes as f64;
        (headroom as f64 * (0.25 + 0.75 * share)) as u64
    }
}

/// The id of the log's stream, if nothing limits its growth.
fn unlimited_stream(status: &LogStatus, kind: LogKind) -> Option<u64> {
    match (kind, status.stream()) {
        _ if status.size.has_limit => None,
        (LogKind::Default, _) => Some(DEFAULT_ID),
        // The Kafka port trims this stream, and consumers need it to drain the others.
        (LogKind::Pool, Some(label)) if label.name.as_str() != KAFKA_GROUPS => Some(label.id),
        (LogKind::Pool | LogKind::Catalog, _) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const SEGMENT: u64 = 64 << 20;

    fn floor(stream_bytes: u64, largest_bytes: u64, room_bytes: u64) -> u64 {
        let share = Share {
            stream_bytes,
            largest_bytes,
            node_bytes: largest_bytes,
        };
        share.floor_bytes(room_bytes, SEGMENT)
    }

    #[test]
    fn the_largest_stream_stops_first() {
        // A twentieth of 1,000 GiB.
        let floors = [0, 480, 960].map(|gib| floor(gib * GIB, 960 * GIB, 40 * GIB));
        assert_eq!(floors, [50 * GIB / 4, 50 * GIB * 5 / 8, 50 * GIB]);
    }

    #[test]
    fn a_small_disk_keeps_16_segments_but_at_most_a_quarter() {
        assert_eq!(floor(9 * GIB, 9 * GIB, GIB), GIB);
        assert_eq!(floor(GIB, GIB, GIB), GIB / 2);
    }

    #[test]
    fn a_nearly_empty_node_is_never_stopped() {
        for room_bytes in [SEGMENT, GIB, 1000 * GIB] {
            assert!(floor(1 << 20, 1 << 20, room_bytes) < room_bytes);
        }
    }
}
