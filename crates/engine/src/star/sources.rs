//! The connections that a log dials: one to every other node of the star.
//!
//! On each, the log sends a `Watch` five times a second and keeps the latest `Report`. A node
//! accepts a reported topology only on these connections, because it chose their addresses itself.
//!
//! A copy of a secondary that is promoted for a drill may dial the real primary. That must not
//! depose the primary.

use super::output::{Output, Outputs, Peer};
use crate::link::{Backoff, Cause, CauseKind, Refused};
use crate::replica::Config;
use millrace_wire::body::{Report, Watch};
use millrace_wire::code::Code;
use millrace_wire::limits::WATCH_MS;
use millrace_wire::types::{BlockNo, ConnectionId, Time};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Sources {
    all: BTreeMap<Peer, Source>,
    watch_at: Time,
}

#[derive(Debug, Default)]
struct Source {
    address: Option<String>,
    connection: Option<ConnectionId>,
    dialing: bool,
    retry_at: Time,
    backoff: Backoff,
    heard_at: Time,
    /// A frame is arriving slowly, and newer reports wait behind it.
    is_receiving: bool,
    report: Option<Report>,
    refused: Option<Refused>,
    damage: Option<(BlockNo, Time)>,
}

/// A connected node and its latest report.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    pub peer: Peer,
    pub connection: ConnectionId,
    pub report: &'a Report,
    /// The last block that it could not send because of damage, and when it said so.
    pub damage: Option<(BlockNo, Time)>,
}

/// How long a star connection may be silent before it is closed. This is always several `Watch`
/// intervals, even if `rpc_timeout` is shorter.
pub fn timeout_us(config: &Config) -> u64 {
    config.rpc_timeout_us.max(3 * WATCH_MS * 1000)
}

impl Source {
    fn down(&mut self, now: Time, config: &Config) {
        (self.connection, self.report, self.dialing) = (None, None, false);
        self.retry_at = now.plus_us(self.backoff.failed(config.retry_backoff_us));
    }

    fn dial_at(&self) -> Option<Time> {
        (self.connection.is_none() && !self.dialing).then_some(self.retry_at)
    }
}

impl Sources {
    /// Watches exactly these nodes from now on, and sends them a `Watch` at once.
    pub fn set(&mut self, peers: BTreeMap<Peer, Option<String>>, out: &mut Outputs) {
        self.all.retain(|peer, source| {
            let stays = peers.get(peer) == Some(&source.address);
            if !stays && let Some(connection) = source.connection {
                out.close(connection, Code::Replaced);
            }
            stays
        });
        for (peer, address) in peers {
            self.all.entry(peer).or_default().address = address;
        }
        self.watch_at = Time(0);
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Dials, sends heartbeats, and closes silent connections.
    pub fn advance(
        &mut self,
        now: Time,
        watch: &Watch,
        every_us: u64,
        config: &Config,
        out: &mut Outputs,
    ) {
        let is_due = now >= self.watch_at;
        if is_due {
            // Slow heartbeats share a moment, so that one wake-up serves all free logs.
            let late_us = if every_us > WATCH_MS * 1000 {
                now.0 % every_us
            } else {
                0
            };
            self.watch_at = now.plus_us(every_us - late_us);
        }
        for (peer, source) in &mut self.all {
            if source.dial_at().is_some_and(|at| at <= now) {
                source.dialing = true;
                out.push(Output::Dial(*peer, source.address.clone()));
            }
            match source.connection {
                Some(connection) if now.since_us(source.heard_at) >= timeout_us(config) => {
                    out.close(connection, Code::Timeout);
                    source.down(now, config);
                }
                Some(connection) if is_due => out.send(connection, watch.clone()),
                _ => {}
            }
        }
    }

    pub fn due(&self) -> Option<Time> {
        let due = |source: &Source| source.dial_at().unwrap_or(self.watch_at).min(self.watch_at);
        self.all.values().map(due).min()
    }

    pub fn up(&mut self, now: Time, peer: Peer, connection: ConnectionId, out: &mut Outputs) {
        let Some(source) = self.all.get_mut(&peer).filter(|source| source.dialing) else {
            return out.close(connection, Code::Replaced);
        };
        (source.connection, source.dialing, source.heard_at) = (Some(connection), false, now);
        self.watch_at = now;
    }

    pub fn dial_failed(&mut self, now: Time, peer: Peer, why: Option<Refused>, config: &Config) {
        if let Some(source) = self.all.get_mut(&peer).filter(|source| source.dialing) {
            source.refused = why;
            source.down(now, config);
        }
    }

    pub fn down(&mut self, now: Time, connection: ConnectionId, config: &Config) {
        if let Some(source) = self.on(connection) {
            source.down(now, config);
        }
    }

    fn on(&mut self, connection: ConnectionId) -> Option<&mut Source> {
        self.all
            .values_mut()
            .find(|source| source.connection == Some(connection))
    }

    pub fn peer_of(&self, connection: ConnectionId) -> Option<Peer> {
        let mut all = self.all.iter();
        all.find_map(|(peer, source)| (source.connection == Some(connection)).then_some(*peer))
    }

    /// A frame arrived.
    pub fn heard(&mut self, now: Time, connection: ConnectionId) {
        if let Some(source) = self.on(connection) {
            (source.heard_at, source.is_receiving) = (now, false);
        }
    }

    /// A part of a frame arrived.
    pub fn receiving(&mut self, now: Time, connection: ConnectionId) {
        if let Some(source) = self.on(connection) {
            (source.heard_at, source.is_receiving) = (now, true);
        }
    }

    /// Whether some node's frame has begun to arrive, and is not complete.
    pub fn is_receiving(&self) -> bool {
        let is_receiving = |source: &Source| source.connection.is_some() && source.is_receiving;
        self.all.values().any(is_receiving)
    }

    pub fn on_report(&mut self, connection: ConnectionId, report: &Report) {
        if let Some(source) = self.on(connection) {
            (source.report, source.refused) = (Some(report.clone()), None);
            source.backoff.succeeded();
        }
    }

    pub fn on_damage(&mut self, now: Time, connection: ConnectionId, block: BlockNo) {
        if let Some(source) = self.on(connection) {
            source.damage = Some((block, now));
        }
    }

    /// The nodes that have reported on their current connection.
    pub fn seen(&self) -> impl Iterator<Item = Seen<'_>> + Clone {
        self.all.iter().filter_map(|(peer, source)| {
            Some(Seen {
                peer: *peer,
                connection: source.connection?,
                report: source.report.as_ref()?,
                damage: source.damage,
            })
        })
    }

    /// Why a node refuses the connection, for operators.
    pub fn refusal(&self) -> Option<(CauseKind, String)> {
        let all = self.all.iter();
        let refusals = all.filter_map(|(peer, it)| Some((peer, it.refused?)));
        // A node that is down must not hide the reason why a running node refuses.
        let is_down = |code| matches!(code, Code::PortUnreachable | Code::NameUnknown);
        let (peer, why) = refusals.min_by_key(|(_, why)| is_down(why.0))?;
        let cause = Cause::Refused(why);
        let kind = match why.0 {
            Code::WrongSecret | Code::SecretMissing => CauseKind::WrongSecret,
            _ => cause.kind(),
        };
        Some((kind, format!("{peer}: {}", cause.text())))
    }
}
