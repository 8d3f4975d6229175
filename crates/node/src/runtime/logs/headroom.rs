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
use millrace_wire::types::Time;
use std::collections::BTreeMap;

/// How long the sums stay in use, for each log. Otherwise each of thousands would count all others.
const SIZES_US_PER_LOG: u64 = 250;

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

/// The published sizes of the node's logs, summed up.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    old_at: Time,
    /// Of each stream without a limit.
    streams: BTreeMap<u64, u64>,
    node_bytes: u64,
    /// What each log of this core has added: to which stream, and how much.
    own: Vec<(Option<u64>, u64)>,
}

impl Sizes {
    fn of(core: &Core) -> Sizes {
        let cluster = &core.node.config.cluster;
        let kept_us = SIZES_US_PER_LOG * u64::from(cluster.log_count());
        let mut sizes = Sizes {
            old_at: core.clock.now().plus_us(kept_us),
            ..Sizes::default()
        };
        for (index, logs) in core.node.published.iter().map(Slot::read).enumerate() {
            for status in logs.iter() {
                let stream = unlimited_stream(status, cluster.kind_of(status.log));
                sizes.node_bytes += status.damage.bytes;
                if let Some(id) = stream {
                    *sizes.streams.entry(id).or_insert(0) += status.damage.bytes;
                }
                if index == core.index {
                    sizes.own.push((stream, status.damage.bytes));
                }
            }
        }
        sizes
    }
}

impl Share {
    /// The share of a log of this core. `None` if it may use all space.
    pub(crate) fn of(core: &Core, log: usize) -> Option<Share> {
        // The published status of this log may be from before its recovery.
        let own = core.logs.get(log).status(core.clock.now());
        let stream = unlimited_stream(&own, core.node.config.cluster.kind_of(own.log))?;
        let mut sizes = core.sizes.borrow_mut();
        if core.clock.now() >= sizes.old_at {
            *sizes = Sizes::of(core);
        }
        let counted = sizes.own.get(log).copied().unwrap_or_default();
        let counted_in_stream = if counted.0 == Some(stream) {
            counted.1
        } else {
            0
        };
        let stream_bytes = sizes
            .streams
            .get(&stream)
            .map_or(0, |it| it - counted_in_stream);
        let stream_bytes = stream_bytes + own.damage.bytes;
        let others = sizes.streams.iter().filter(|it| *it.0 != stream);
        Some(Share {
            stream_bytes,
            largest_bytes: others.map(|it| *it.1).fold(stream_bytes, u64::max),
            node_bytes: sizes.node_bytes - counted.1 + own.damage.bytes,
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
