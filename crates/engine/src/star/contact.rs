//! Whether a primary has heard enough of the other clusters to take appends.
//!
//! One of them may have been promoted by force. So a log asks them after its start, and a lease
//! (`Config::lease_us`) limits how long it goes on alone.

use millrace_wire::limits::STAR_START_MS;
use millrace_wire::types::Time;

#[derive(Debug, Default)]
pub struct Contact {
    /// After a start, appends wait until the other clusters have reported, or until this time.
    asks_until: Time,
    /// When another cluster was last heard.
    heard_at: Time,
}

impl Contact {
    pub fn begin_asking(&mut self, now: Time) {
        self.asks_until = now.plus_us(STAR_START_MS * 1000);
    }

    pub fn end_asking(&mut self) {
        self.asks_until = Time(0);
    }

    pub fn is_asking(&self, now: Time) -> bool {
        now < self.asks_until
    }

    pub fn renew_lease(&mut self, now: Time) {
        self.heard_at = now;
    }

    /// A lease of 0 never expires.
    pub fn has_expired(&self, lease_us: u64, now: Time) -> bool {
        lease_us > 0 && now.since_us(self.heard_at) >= lease_us
    }
}
