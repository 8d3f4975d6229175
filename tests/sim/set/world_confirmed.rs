//! Confirmed reads in a run. An answer must reach every append that was acknowledged at `quorum`
//! before the read arrived, whichever node gave that ack.

use super::client::{ClientRequest, Waiting};
use super::world::World;
use crate::checks::excuses;
use crate::checks::verdict::{Checked, Name, ensure};
use millrace::shard::{Event, Request};
use millrace::types::{Epoch, Offset};
use millrace::wire::body::Body;
use millrace::wire::code::Code;

impl World {
    /// Sends a confirmed read near the end of the log.
    pub fn read_confirmed(&mut self, client: usize) {
        let at = &mut self.clients[client];
        let end = self.checker.current(at.shard).committed_offset();
        let offset = (end + 2).saturating_sub(at.rng.below(12));
        let wait_ms = *at.rng.pick(&[0, 5, 50]);
        let request = ClientRequest::ConfirmedRead { offset, wait_ms };
        let acked = (0, 0);
        self.request(
            client,
            request,
            Waiting::Confirmed { offset, acked },
            wait_ms,
        );
    }

    /// Notes what the read must see, and returns its event.
    pub fn confirmed_read_arrives(
        &mut self,
        node: usize,
        request: Request,
        offset: u64,
        wait_ms: u32,
    ) -> Event {
        let now = (self.nodes[node].branch, self.checker_of(node).quorum_end());
        let key = (request.connection, request.correlation);
        if let Some((_, Waiting::Confirmed { acked, .. })) = self.open_requests.get_mut(&key) {
            *acked = now;
        }
        Event::ConfirmedRead {
            request,
            offset: Offset(offset),
            max_bytes: 1 << 12,
            wait_ms,
            last_epoch: Epoch(0),
        }
    }

    /// Checks the end of the log that an answer names.
    pub fn check_confirmed(&mut self, node: usize, acked: (u32, u64), body: &Body) -> Checked {
        let end = match body {
            Body::ReadOk(ok) => ok.high_watermark.0,
            Body::Error(error) if error.code == Code::Timeout.number() => error.detail,
            Body::Error(error) if error.code == Code::OutOfRange.number() => error.detail_two,
            _ => return Ok(()),
        };
        self.report.count("confirmed", 1);
        let (branch, acked_end) = acked;
        let is_forked = excuses::FORCED_PROMOTION.covers(self.nodes[node].branch != branch);
        ensure(end >= acked_end || is_forked, Name::ReadWrong, || {
            format!("node {node} confirms the end {end}, after an ack up to {acked_end}")
        })
    }
}
