//! Divides the node's catch-up rate among the logs that catch up now.
//!
//! Each core counts these logs in the published statuses, so the shares follow a change with the
//! next status. A log that is in sync has the share that it would get if all logs lagged. Many logs
//! that fall behind at once therefore start within the rate.

use super::driver::Core;
use crate::status::Slot;
use millrace_engine::shard::Event;
use std::cell::LazyCell;
use std::sync::atomic::Ordering;

/// Gives each log of the core its share. Call it after the core has published its status.
pub(crate) fn share_rate(core: &Core) {
    let node = &core.node;
    let rate = node.catch_up_bytes_per_s.load(Ordering::Relaxed);
    let least = node.rate_limit_per_log(rate);
    // A core whose logs are in sync does not read the statuses of other cores.
    let lagging = LazyCell::new(|| {
        let published = node.published.iter().map(Slot::read);
        let counts = published.map(|logs| logs.iter().filter(|log| log.catches_up).count());
        counts.sum::<usize>() as u64
    });
    for (log, status) in node.published[core.index].read().iter().enumerate() {
        let bytes_per_s = if status.catches_up {
            rate.div_ceil(*lagging)
        } else {
            least
        };
        if bytes_per_s != status.catch_up_bytes_per_s {
            core.deliver(log, Event::CatchUp { bytes_per_s });
        }
    }
}
