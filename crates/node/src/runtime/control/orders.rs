//! Applies operators' orders to the logs of one core.
//!
//! The admin thread puts an order into each core's mailbox, and never wakes the core: neither
//! monitoring nor an order can stall it. `housekeeping.rs` polls the mailbox. Orders for the star
//! are in `star.rs`, and changes of the node list in `resize.rs`.

use crate::runtime::cluster::resize;
use crate::runtime::logs::driver::{Core, FREE};
use crate::status::{Order, Wish};
use millrace_engine::shard::{Event, Role};
use std::sync::atomic::Ordering;

/// Carries out the waiting orders. An answer names each log that the order applies to, and whether
/// the order changed it.
pub(super) fn take(core: &Core) {
    while let Some(Order { wish, answer }) = core.node.mailboxes[core.index].take() {
        let mut done = Vec::new();
        for (index, log) in core.logs.ids() {
            done.extend(apply(core, index, &wish).map(|changed| (log, changed)));
        }
        // The requester may have timed out or disconnected.
        let _ = answer.send(done);
    }
}

/// Returns whether the order changed the log, or `None` if it does not apply to the log.
fn apply(core: &Core, index: usize, wish: &Wish) -> Option<bool> {
    let log = core.logs.id(index);
    let (changes, event) = match *wish {
        Wish::Pause { peer, pause } => {
            let is_paused = core.logs.get(index).is_link_paused(peer)?;
            (is_paused != pause, Event::PauseLink { peer, pause })
        }
        Wish::Promote { shard, .. } if log.shard != shard => return None,
        Wish::Promote { to, .. } => {
            let can_promote = core.logs.get(index).can_promote(to)?;
            (can_promote, Event::Promote { to })
        }
        Wish::Move(ref targets) => {
            let to = targets.get(&log.shard)?;
            if !resize::are_listed(&core.node, to) || core.logs.get(index).role() != Role::Leader {
                return None;
            }
            core.deliver(index, Event::Move(to.clone()));
            return Some(true);
        }
        Wish::Adopt(ref orders) => (true, Event::Adopt(orders.get(&log.shard)?.clone().into())),
        Wish::HandOver(ref successors) => {
            let to = *successors.get(&log.shard)?;
            (core.logs.get(index).can_promote(to)?, Event::Promote { to })
        }
        Wish::CatchUp { bytes_per_s } => {
            let of_node = &core.node.catch_up_bytes_per_s;
            of_node.store(bytes_per_s, Ordering::Relaxed);
            let bytes_per_s = core.node.rate_limit_per_log(bytes_per_s);
            (true, Event::CatchUp { bytes_per_s })
        }
        Wish::Scrub { .. } if !core.logs.get(index).can_scrub() => return None,
        Wish::Scrub { read } => (true, Event::Scrub { read }),
    };
    if changes {
        let log = core.name_of(index);
        if log != FREE {
            tracing::info!(%log, ?event, "an operator's order");
        }
        core.deliver(index, event);
    }
    Some(changes)
}
