//! A reader's connections: to the cluster that it reads, and from a secondary to the primary.
//!
//! Records come from the home cluster. The primary is dialed only when it must confirm an end.

use crate::event::{Action, Event};
use crate::hub::{Hub, News, OF_PRIMARY};
use millrace_wire::catalog::Entry;
use millrace_wire::types::{ConnectionId, Time};

/// See the module. The two hubs never use the same connection or correlation id.
#[derive(Debug)]
pub(super) struct Hubs {
    pub home: Hub,
    primary: Option<Hub>,
}

impl Hubs {
    pub fn new(home: Hub) -> Hubs {
        Hubs {
            home,
            primary: None,
        }
    }

    /// The hub of the cluster that takes the appends.
    pub fn of_appends(&mut self, now: Time) -> &mut Hub {
        if self.home.is_secondary() {
            self.dial_primary(now);
        }
        self.primary.as_mut().unwrap_or(&mut self.home)
    }

    /// The home cluster is a secondary. The second hub follows the primary from now on.
    pub fn dial_primary(&mut self, now: Time) {
        self.primary
            .get_or_insert_with(|| self.home.toward_primary(now));
    }

    /// Whether records and confirmations may come from different clusters.
    pub fn are_two(&self) -> bool {
        self.primary.is_some()
    }

    fn all(&self) -> impl Iterator<Item = &Hub> {
        std::iter::once(&self.home).chain(&self.primary)
    }

    pub fn of(&mut self, connection: ConnectionId) -> &mut Hub {
        match &mut self.primary {
            Some(primary) if connection.0 >= OF_PRIMARY => primary,
            _ => &mut self.home,
        }
    }

    pub fn handle(&mut self, now: Time, event: Event) -> News {
        match event {
            Event::Connected(connection)
            | Event::Lost(connection, _)
            | Event::Frame { connection, .. } => self.of(connection).handle(now, event),
            Event::Tick => News::None,
        }
    }

    pub fn grow(&mut self, now: Time, entry: Entry) {
        if let Some(primary) = &mut self.primary {
            primary.grow(now, entry.clone());
        }
        self.home.grow(now, entry);
    }

    pub fn tick(&mut self, now: Time) -> Vec<u64> {
        let mut lost = self.home.tick(now);
        if let Some(primary) = &mut self.primary {
            lost.extend(primary.tick(now));
        }
        lost
    }

    pub fn poll_action(&mut self) -> Option<Action> {
        self.home
            .poll_action()
            .or_else(|| self.primary.as_mut()?.poll_action())
    }

    pub fn deadline(&self) -> Option<Time> {
        self.all().filter_map(Hub::deadline).min()
    }

    pub fn retry_at(&self, now: Time) -> Option<Time> {
        self.all().filter_map(|hub| hub.retry_at(now)).min()
    }
}
