//! Keeps the slowest appends that a core has lately committed.
//!
//! Histograms cannot show what happened together. These have their stages and their wall time, so
//! they can be matched with other nodes and with the machine's own records.

use crate::reactor::stages::Stage;
use crate::runtime::cluster::status::SLOWEST_APPENDS;
use crate::status_json::SlowAppend;
use millrace_engine::shard::BlockTimes;
use millrace_wire::types::{LogId, Time};
use std::time::SystemTime;

const KEPT_FOR_US: u64 = 60_000_000;

/// The slowest first, each with the time of its commit.
#[derive(Default)]
pub(super) struct Slowest(Vec<(Time, SlowAppend)>);

impl Slowest {
    /// Also counts the stages.
    pub(crate) fn note(&mut self, log: LogId, times: BlockTimes) {
        let mut append = SlowAppend {
            shard: log.shard.0,
            committed_at_us: 0,
            seal_us: times.sealed.since_us(times.arrived),
            write_us: times.durable.since_us(times.sealed),
            followers_us: times.committed.since_us(times.durable),
        };
        Stage::Seal.took_us(append.seal_us);
        Stage::Write.took_us(append.write_us);
        Stage::Followers.took_us(append.followers_us);
        let place = self
            .0
            .partition_point(|(_, it)| it.total_us() >= append.total_us());
        if place < SLOWEST_APPENDS {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            append.committed_at_us = now.as_micros() as u64;
            self.0.truncate(SLOWEST_APPENDS - 1);
            self.0.insert(place, (times.committed, append));
        }
    }

    /// Forgets the old ones, and returns the others.
    pub(super) fn recent(&mut self, now: Time) -> Vec<SlowAppend> {
        self.0.retain(|(at, _)| now.since_us(*at) < KEPT_FOR_US);
        self.0.iter().map(|(_, it)| *it).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sixteen_slowest_stay_for_a_minute() {
        let mut slowest = Slowest::default();
        for number in 0..100 {
            let (arrived, committed) = (Time(0), Time(number * 37 % 100));
            slowest.note(
                LogId::default(),
                BlockTimes {
                    arrived,
                    sealed: arrived,
                    durable: arrived,
                    committed,
                },
            );
        }
        assert!(
            slowest
                .recent(Time(100))
                .iter()
                .map(SlowAppend::total_us)
                .eq((84..100).rev())
        );
        assert_eq!(slowest.recent(Time(60_000_097)).len(), 2);
    }
}
