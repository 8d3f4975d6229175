//! Opens a log again that an error of its disk has closed, while the node's other logs go on.
//!
//! A new log recovers from the same files, as it would after a restart. It knows none of the old
//! one's peers, so their connections end, and the peers dial again. A log that damage has closed
//! stays closed: it might open, and would then hide the damage until the next read finds it.

use super::cluster_news;
use super::driver::Core;
use super::opening;
use crate::datadir::summaries;
use crate::reactor::tasks::spawn;
use crate::runtime::net::connection::Kind;
use millrace_engine::shard::ReplicatedLog;
use millrace_wire::limits::REOPEN_S;
use millrace_wire::types::Time;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

const SECOND_US: u64 = 1_000_000;

/// The logs that are closed, or have been lately.
#[derive(Debug, Default)]
pub(super) struct Closed(RefCell<BTreeMap<usize, Attempts>>);

#[derive(Debug)]
struct Attempts {
    pause_s: u64,
    /// When the log closed, or the last attempt began.
    since: Time,
    is_under_way: bool,
}

impl Closed {
    pub(super) fn note(&self, log: usize, now: Time) {
        self.0.borrow_mut().entry(log).or_insert(Attempts {
            pause_s: *REOPEN_S.start(),
            since: now,
            is_under_way: false,
        });
    }
}

/// Begins the attempts that are due. Call it a few times a second.
pub(crate) fn start_due(core: &Rc<Core>, now: Time) {
    core.closed.0.borrow_mut().retain(|&log, attempts| {
        let waited_s = now.since_us(attempts.since) / SECOND_US;
        let is_journalled = || core.disk.borrow().is_in_journal(log);
        if attempts.is_under_way || waited_s < attempts.pause_s || is_journalled() {
            return true;
        }
        if !core.logs.get(log).may_reopen() {
            // After this long without an error, the next one gets the shortest pause.
            return waited_s < *REOPEN_S.end() || core.logs.is_closed(log);
        }
        *attempts = Attempts {
            pause_s: (2 * attempts.pause_s).min(*REOPEN_S.end()),
            since: now,
            is_under_way: true,
        };
        spawn(attempt(core.clone(), log));
        true
    });
}

async fn attempt(core: Rc<Core>, log: usize) {
    let (log_dir, checkpoint) = core.disk.borrow().directory_of(log);
    let (node, id) = (core.node.clone(), core.logs.id(log));
    let look = move || {
        let summary = summaries::read(&node.config.node.data_dir, id);
        let is_in_star = opening::first_has_topology(&node);
        (log_dir.list_again(&checkpoint), summary, is_in_star)
    };
    let (listed, summary, is_in_star) = core.blocking().run(look).await;
    match listed {
        // A stop has ended the old log, and must not wait for a new one.
        Ok(_) if core.is_stopping() => {}
        Ok(files) => {
            tracing::info!(log = %core.name_of(log), "opening the closed log again");
            end_connections(&core, log);
            core.disk.borrow_mut().close_segments(log);
            let settings = opening::settings(&core, id, core.logs.count(), is_in_star);
            let mut new = ReplicatedLog::new(settings, files, core.clock.now());
            if let Some(summary) = summary {
                new.set_summary(summary);
            }
            core.logs.replace(log, new);
            cluster_news::tell_again(&core, log);
            core.net.work.notify();
        }
        Err(error) => tracing::warn!(log = %core.name_of(log), %error, "the log stays closed"),
    }
    if let Some(attempts) = core.closed.0.borrow_mut().get_mut(&log) {
        attempts.is_under_way = false;
    }
}

/// Ends the connections between the log and other nodes, without telling the log.
fn end_connections(core: &Core, log: usize) {
    for connection in core.net.connections.all().values() {
        if matches!(connection.kind.get(), Kind::Peer { .. })
            && connection.attached_logs.borrow_mut().remove(&log)
        {
            connection.kill();
        }
    }
}
