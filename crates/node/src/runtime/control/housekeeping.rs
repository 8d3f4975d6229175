//! The periodic work of one core, about ten times a second.
//!
//! It sends pulses, kills overdue connections, frees idle memory, follows changes of the access
//! rules and the node list, applies operators' orders, opens new and closed logs, and publishes the
//! core's snapshot. One task does all of it, so that an idle core wakes only once.

use super::orders;
use crate::reactor::stopwatch;
use crate::reactor::tasks::mark_as_vital;
use crate::reactor::timer::sleep;
use crate::runtime::clients::{access, metadata};
use crate::runtime::logs::catch_up;
use crate::runtime::logs::driver::Core;
use crate::runtime::logs::memory;
use crate::runtime::logs::opening::{self, Wave};
use crate::runtime::logs::pulses;
use crate::runtime::logs::reopen;
use crate::runtime::logs::snapshots;
use crate::runtime::net::arrivals;
use crate::runtime::net::connection::{Connection, Kind};
use crate::runtime::net::connections::user_timeout;
use crate::runtime::peers::dial;
use crate::runtime::peers::grants;
use crate::runtime::peers::meeting;
use crate::runtime::peers::pool;
use crate::runtime::peers::star;
use futures_lite::future::or;
use millrace_engine::shard::Event;
use millrace_wire::body::{Channel, Progress};
use millrace_wire::limits;
use millrace_wire::types::{LogId, Time};
use socket2::SockRef;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

/// Shortest and longest time between two rounds. The heartbeat interval lies between.
const ROUND_EARLIEST: Duration = Duration::from_millis(90);
const ROUND_LATEST: Duration = Duration::from_millis(110);
/// The longest time until a change is published. That of a role or a leader is published at once.
const PUBLISH_US: u64 = 1_000_000;
/// Time between two statuses of the logs without events, for each log of the core.
const RENEW_US_PER_LOG: u64 = 2_000;
/// In a star, the least time between two publications of changes, for each log of the core.
const STAR_US_PER_LOG: u64 = 1_000;

/// The least time between two checks of the connections, for each log of the core.
const CHECK_US_PER_LOG: u64 = 150;

/// The task that does the rounds. It never ends.
pub(crate) async fn run(core: Rc<Core>, new_logs: Receiver<Wave>) {
    mark_as_vital();
    let (mut rules, mut has_catalog) = (None, core.node.config.cluster.stream_shards() > 0);
    let mut trim_at = core.clock.now();
    let (mut check_at, mut publish_at, mut renew_at) = (trim_at, trim_at, trim_at);
    let (mut round_at, mut star_at, mut was_late) = (trim_at, trim_at, false);
    loop {
        next_round(&core).await;
        stopwatch::renew();
        pulses::send(&core);
        let now = core.clock.now();
        let lasted_us = now.since_us(std::mem::replace(&mut round_at, now));
        let is_late = lasted_us >= limits::STALL_MS * 1000;
        if is_late {
            core.logs.note_stall(now, lasted_us);
        }
        // After a stall, the pulses may be waiting in the socket.
        if std::mem::replace(&mut was_late, is_late) || !is_late {
            pulses::report_silence(&core);
        }
        if now >= check_at {
            check_connections(&core, now);
            memory::empty_idle_caches(&core, now);
            metadata::announce_shards(&core);
            let crowded_us = CHECK_US_PER_LOG * core.logs.count() as u64;
            check_at = now.plus_us(crowded_us.max(limits::PROGRESS_MS * 1000));
        }
        if now >= trim_at {
            core.net.pool.borrow_mut().trim();
            fit_scrub_rate(&core);
            trim_at = now.plus_us(limits::FREE_BUFFER_MS * 1000);
        }
        access::enforce_changes(&core, &mut rules);
        grants::pass_on(&core);
        dial::follow_list(&core);
        orders::take(&core);
        reopen::start_due(&core, now);
        follow_pool(&core, &new_logs, &mut has_catalog);
        // The steps of a star wait for changes that are no news otherwise.
        let is_star_due = now >= star_at && core.told.view.borrow().newest.is_some();
        if is_star_due {
            star_at = now.plus_us(STAR_US_PER_LOG * core.logs.count() as u64);
        }
        if now >= renew_at.min(publish_at) || core.logs.has_news() || is_star_due {
            if now >= renew_at {
                snapshots::publish(&core);
                renew_at = now.plus_us(RENEW_US_PER_LOG * core.logs.count() as u64);
            } else if now >= publish_at || is_star_due {
                snapshots::publish_changes(&core);
            } else {
                snapshots::publish_roles(&core);
            }
            star::share_view(&core);
            catch_up::share_rate(&core);
            if now >= publish_at {
                publish_at = now.plus_us(PUBLISH_US);
            }
        }
        star::take_orders(&core);
    }
}

/// Opens the logs that are prepared, and tells other nodes and clients.
fn follow_pool(core: &Rc<Core>, new_logs: &Receiver<Wave>, has_catalog: &mut bool) {
    // A stop has reached only the logs that were there.
    if !core.is_stopping()
        && let Ok(wave) = new_logs.try_recv()
    {
        opening::open(core, wave);
        dial::dial_cores(core);
    }
    pool::pass_on(core);
    if !*has_catalog && core.node.config.cluster.stream_shards() > 0 {
        *has_catalog = true;
        metadata::announce(core);
    }
}

/// Lets the default rate of the scrub follow the size of the node's logs.
fn fit_scrub_rate(core: &Core) {
    let (node, config) = (&core.node, &core.node.config.log);
    if core.index == 0 && config.is_scrub_rate_default {
        let published = node.published.iter().map(|slot| slot.read());
        let bytes = published.map(|logs| logs.iter().map(|log| log.damage.bytes).sum::<u64>());
        node.scrub_budget.fit(bytes.sum(), config.scrub_interval_s);
    }
}

/// Kills the connections that are overdue, or were made under an old member list.
fn check_connections(core: &Core, now: Time) {
    let connections = core.net.connections.all();
    for connection in connections.values() {
        let is_overdue = connection.deadline.get().is_some_and(|by| by < now);
        if is_overdue || meeting::is_outdated(core, connection) {
            connection.kill();
        }
    }
    let mut heard = Vec::new();
    for connection in connections.values().filter(|one| !one.is_ending()) {
        if connection.is_of(Channel::Control) && connection.traffic.has_received() {
            heard.push(connection);
        }
        follow_traffic(core, connection, now);
    }
    core.net.shortcuts.end_period(&heard);
    let frames = &core.node.counters.shortcut_frames;
    frames.fetch_add(core.net.shortcuts.frames.take(), Ordering::Relaxed);
    core.net.lines.borrow_mut().end_round(now);
}

/// Reports a frame that arrives slowly to the logs or to the client, and ends a stalled payload.
fn follow_traffic(core: &Core, connection: &Connection, now: Time) {
    // A log closes the connection of a peer that makes no progress, so here any byte will do.
    let is_of_log = matches!(
        connection.kind.get(),
        Kind::Peer { channel, .. } if channel != Channel::Control
    );
    let timeout = user_timeout(&core.net);
    let stale_us = timeout.as_micros() as u64;
    let seen = connection.traffic.sample(now, stale_us, is_of_log);
    if seen.is_overdue || arrivals::is_in_the_way(&core.net, connection, now) {
        return connection.kill();
    }
    if let Some(peer) = connection.member() {
        core.net.lines.borrow_mut().note(peer, &seen);
    }
    if let Some(reports) = seen.reports {
        // The kernel also applies the timeout to a closed window. A proxy in front of a slow line
        // keeps its window closed for longer than that while it drains its buffer.
        let timeout = (!reports).then_some(timeout);
        if let Err(error) = SockRef::from(connection.socket()).set_tcp_user_timeout(timeout) {
            tracing::debug!(%error, "an option of a connection could not be set");
        }
    }
    if seen.is_receiving && is_of_log {
        for log in connection.attached_logs.borrow().iter() {
            let connection = connection.id;
            core.deliver(*log, Event::Receiving { connection });
        }
    } else if seen.is_receiving && connection.wants_progress() {
        connection.send_body(Progress {}, 0, LogId::default());
    }
}

/// Waits for the next round. It joins the logs' heartbeat timer if it can, because
/// waking up costs an idle core more than the work itself.
async fn next_round(core: &Core) {
    let earliest = Instant::now() + ROUND_EARLIEST;
    let with_logs = async {
        while Instant::now() < earliest {
            core.deadlines.wait_until_fired().await;
        }
    };
    or(sleep(ROUND_LATEST), with_logs).await;
}
