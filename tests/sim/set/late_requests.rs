//! Requests that arrive after their client has moved on: late ones, and repeated ones.
//!
//! Nobody waits for their answers. The checkers see what they do to the log.

use super::chaos::Step;
use super::client::{ClientRequest, Waiting};
use super::node::Arrival;
use super::world::{Task, World};
use crate::checks::excuses;
use millrace::shard::Event;
use millrace::wire::batch::client_half;

/// How many requests are kept for a repeat.
const KEPT: usize = 64;
/// Longest delay of a request, microseconds.
const LATE_US: u64 = 1_000_000;

impl World {
    /// Keeps a request if a client may send it twice: a numbered batch, or one about cursors.
    pub fn keep_for_repeat(&mut self, client: usize, request: &ClientRequest, waiting: Waiting) {
        let is_first = match request {
            ClientRequest::Append { batch, .. } => client_half(batch).base_sequence == 0,
            _ => false,
        };
        let is_in_pool = self.options.is_in_pool(self.clients[client].shard);
        let may_repeat = match waiting {
            _ if excuses::NAMES_ITS_STREAM.forbids(is_first && is_in_pool) => false,
            Waiting::Append { .. } => self.clients[client].producer.is_some(),
            _ => matches!(request, ClientRequest::Cursor(..)),
        };
        if may_repeat && self.options.has(super::options::Fault::RepeatedRequest) {
            let kept = &mut self.chaos.repeatable;
            kept.push_front((client, request.clone()));
            kept.truncate(KEPT);
        }
    }

    /// The next requests of a client are held up, and the client soon connects anew.
    pub fn delay_requests(&mut self, node: usize) {
        let client = node % self.clients.len();
        let until_us = self.now_us + self.chaos.rng.between(1_000, LATE_US);
        let Some(session) = &mut self.clients[client].session else {
            return;
        };
        session.last_arrival_us = session.last_arrival_us.max(until_us);
        self.chaos.late_until_us = self.chaos.late_until_us.max(until_us);
        self.report.count("late_request", 1);
        let patience_us = self.chaos.rng.below(4 * self.options.client_every_us);
        self.after(patience_us, Task::Chaos(Step::HangUp { client }));
    }

    /// Some recent requests reach the present leader again, each on a connection of its own.
    pub fn repeat_requests(&mut self) {
        for _ in 0..self.chaos.repeatable.len().min(4) {
            let which = self.chaos.rng.index(self.chaos.repeatable.len());
            let (client, request) = self.chaos.repeatable[which].clone();
            let (node, connection) = (self.leader_for(client), self.net.fresh_id());
            let arrival = Arrival::Request {
                connection,
                correlation: 1,
                request,
            };
            let run = self.nodes[node].run;
            self.after(0, Task::Request { node, run, arrival });
            self.deliver_after(10_000, node, Event::ClientGone { connection });
            self.report.count("repeated_request", 1);
        }
    }
}
