//! The actions that a session has for its driver.
//!
//! `hub.rs` and `scouts.rs` share one outbox, so no connection or request id is used twice.

use crate::event::Action;
use bytes::Bytes;
use millrace_wire::body::Body;
use millrace_wire::types::{ConnectionId, LogId};
use std::collections::VecDeque;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    last_connection: u64,
    last_correlation: u64,
    actions: VecDeque<Action>,
}

impl Outbox {
    /// Its connection and correlation ids lie above `base`.
    pub(crate) fn above(base: u64) -> Outbox {
        Outbox {
            last_connection: base,
            last_correlation: base,
            actions: VecDeque::new(),
        }
    }

    pub(crate) fn pop(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(crate) fn connect(&mut self, address: &str) -> ConnectionId {
        self.last_connection += 1;
        let connection = ConnectionId(self.last_connection);
        self.actions.push_back(Action::Connect {
            connection,
            address: address.to_owned(),
        });
        connection
    }

    /// Sends a request. Returns its correlation id.
    pub(crate) fn send(&mut self, to: ConnectionId, body: Body, log: LogId, payload: Bytes) -> u64 {
        self.last_correlation += 1;
        self.actions.push_back(Action::Send {
            connection: to,
            head: body.encode(self.last_correlation, log, payload.len()),
            payload,
        });
        self.last_correlation
    }

    /// As `send`, for a request that concerns no log.
    pub(crate) fn ask(&mut self, to: ConnectionId, body: impl Into<Body>) -> u64 {
        self.send(to, body.into(), LogId::default(), Bytes::new())
    }

    pub(crate) fn close(&mut self, connection: ConnectionId) {
        self.actions.push_back(Action::Close(connection));
    }
}
