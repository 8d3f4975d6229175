//! Credit: the receiver's account and the sender's account of one link.
//!
//! The receiver grants cumulative limits per connection, in records and in padded bytes: `limit =
//! disposed of on this connection + window - still held from older connections`. Blocks are *held*
//! from their arrival until they are *disposed of*: made durable or dropped. A limit never falls,
//! so a duplicate or lost grant does no harm. To slow the sender, the receiver stops raising the
//! limit.
//!
//! The sender may send while `sent + block <= limit` in both units. With some credit left and
//! nothing in flight it may send one larger block, so no block is too large for a link.

use millrace_wire::block::BlockHeader;
use millrace_wire::body::CreditLimits;

/// Zero records and zero bytes.
pub const NOTHING: CreditLimits = CreditLimits {
    records: 0,
    bytes: 0,
};

/// What a block costs.
pub fn weight(header: &BlockHeader) -> CreditLimits {
    CreditLimits {
        records: u64::from(header.record_count),
        bytes: header.padded_len() as u64,
    }
}

/// The sum in both units.
pub fn plus(a: CreditLimits, b: CreditLimits) -> CreditLimits {
    CreditLimits {
        records: a.records.saturating_add(b.records),
        bytes: a.bytes.saturating_add(b.bytes),
    }
}

/// The difference in both units, not below zero.
pub fn minus(a: CreditLimits, b: CreditLimits) -> CreditLimits {
    CreditLimits {
        records: a.records.saturating_sub(b.records),
        bytes: a.bytes.saturating_sub(b.bytes),
    }
}

/// Whether `a` is at most `b` in both units.
pub fn within(a: CreditLimits, b: CreditLimits) -> bool {
    a.records <= b.records && a.bytes <= b.bytes
}

fn highest(a: CreditLimits, b: CreditLimits) -> CreditLimits {
    CreditLimits {
        records: a.records.max(b.records),
        bytes: a.bytes.max(b.bytes),
    }
}

/// One side's account on the current connection. With nothing in flight both sides agree, and
/// `limit - used` is the whole window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// Sent, or arrived, on this connection.
    pub used: CreditLimits,
    /// Granted on it so far.
    pub limit: CreditLimits,
    /// Arrived on any connection and not yet disposed of; always zero in the sender's account.
    pub held: CreditLimits,
}

/// The account of the side that grants.
#[derive(Clone, Copy, Debug, Default)]
pub struct Receiver {
    window: CreditLimits,
    /// Arrived on older connections of the link and not yet disposed of.
    older: CreditLimits,
    arrived: CreditLimits,
    disposed: CreditLimits,
    limit: CreditLimits,
    held_back: bool,
    /// Ceiling on the byte limit during catch-up.
    cap: Option<u64>,
    connected: bool,
}

impl Receiver {
    /// An account that holds at most `window`. It grants nothing until it is connected.
    pub fn new(window: CreditLimits) -> Receiver {
        Receiver {
            window,
            ..Receiver::default()
        }
    }

    /// A new connection of the link: all accounts of the connection start at zero.
    pub fn connect(&mut self) {
        self.disconnect();
        self.connected = true;
        self.raise();
    }

    /// Like [`Receiver::connect`], but grants only one block until the cap is raised or removed.
    pub fn connect_capped(&mut self) {
        self.disconnect();
        (self.connected, self.cap) = (true, Some(1));
        self.raise();
    }

    /// The connection is gone. Runs that are still held count against the next connection.
    pub fn disconnect(&mut self) {
        self.older = self.held();
        self.arrived = NOTHING;
        self.disposed = NOTHING;
        self.limit = NOTHING;
        self.cap = None;
        self.connected = false;
    }

    /// Charges a frame of `blocks` blocks. Returns whether the credit covered it.
    pub fn arrive(&mut self, run: CreditLimits, blocks: u32) -> bool {
        let room = minus(self.limit, self.arrived);
        let alone = blocks == 1 && self.arrived == self.disposed;
        let allowed = within(plus(self.arrived, run), self.limit)
            || (alone && room.records > 0 && room.bytes > 0);
        self.arrived = plus(self.arrived, run);
        allowed
    }

    /// Frees the credit of a run on this connection that is durable, a duplicate, or refused.
    pub fn dispose(&mut self, run: CreditLimits) {
        self.disposed = plus(self.disposed, run);
        assert!(
            within(self.disposed, self.arrived),
            "disposed of more than ever arrived"
        );
        self.raise();
    }

    /// Frees the credit of a run from an older connection.
    pub fn dispose_older(&mut self, run: CreditLimits) {
        assert!(
            within(run, self.older),
            "disposed of more than older connections held"
        );
        self.older = minus(self.older, run);
        self.raise();
    }

    /// Stops or resumes raising the limit.
    pub fn hold_back(&mut self, held_back: bool) {
        self.held_back = held_back;
        self.raise();
    }

    /// Freezes the byte limit. Only [`Receiver::raise_cap`] raises it until the cap is removed.
    pub fn cap(&mut self) {
        self.cap = Some(self.limit.bytes);
    }

    /// Raises the ceiling by `more` bytes, to at most `ahead` bytes above what has arrived. Returns
    /// whether the limit rose.
    pub fn raise_cap(&mut self, more: u64, ahead: u64) -> bool {
        let before = self.limit;
        if let Some(cap) = &mut self.cap {
            let most = self.arrived.bytes.saturating_add(ahead).max(before.bytes);
            *cap = cap.saturating_add(more).min(most);
            self.raise();
        }
        self.limit != before
    }

    /// Removes the ceiling.
    pub fn uncap(&mut self) {
        self.cap = None;
        self.raise();
    }

    /// What is granted on this connection so far.
    pub fn limit(&self) -> CreditLimits {
        self.limit
    }

    /// The account as operators see it.
    pub fn account(&self) -> Account {
        Account {
            used: self.arrived,
            limit: self.limit,
            held: self.held(),
        }
    }

    /// What arrived on any connection and is not disposed of.
    pub fn held(&self) -> CreditLimits {
        plus(self.older, minus(self.arrived, self.disposed))
    }

    fn raise(&mut self) {
        if self.connected && !self.held_back {
            let free = minus(self.window, self.older);
            let mut limit = plus(self.disposed, free);
            limit.bytes = self.cap.map_or(limit.bytes, |cap| limit.bytes.min(cap));
            self.limit = highest(self.limit, limit);
        }
    }
}

/// The account of the side that sends, for one connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sender {
    sent: CreditLimits,
    limit: CreditLimits,
}

impl Sender {
    /// Applies a grant, unless an earlier one was higher.
    pub fn raise(&mut self, limit: CreditLimits) {
        self.limit = highest(self.limit, limit);
    }

    /// The account as operators see it.
    pub fn account(&self) -> Account {
        Account {
            used: self.sent,
            limit: self.limit,
            held: NOTHING,
        }
    }

    /// The credit as operators see it: what may still be sent.
    pub fn room(&self) -> CreditLimits {
        minus(self.limit, self.sent)
    }

    /// Whether a block of this weight may go.
    pub fn allows(&self, weight: CreditLimits, nothing_in_flight: bool) -> bool {
        within(plus(self.sent, weight), self.limit)
            || (nothing_in_flight && self.allows_oversized())
    }

    /// Whether any credit is left. If nothing is in flight, one block of any size may then be sent.
    pub fn allows_oversized(&self) -> bool {
        let room = self.room();
        room.records > 0 && room.bytes > 0
    }

    /// Charges blocks that were sent.
    pub fn spend(&mut self, weight: CreditLimits) {
        self.sent = plus(self.sent, weight);
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the sender's and the receiver's credit accounts, separately and together.

    use super::{NOTHING, Receiver, Sender};
    use millrace_wire::body::CreditLimits;

    fn credit(records: u64, bytes: u64) -> CreditLimits {
        CreditLimits { records, bytes }
    }

    const BLOCK: CreditLimits = CreditLimits {
        records: 10,
        bytes: 4096,
    };

    fn pair(records: u64, bytes: u64) -> (Receiver, Sender) {
        let mut receiver = Receiver::new(credit(records, bytes));
        receiver.connect();
        let mut sender = Sender::default();
        sender.raise(receiver.limit());
        (receiver, sender)
    }

    /// Sending 10 records leaves 90 of 100 credits, and the ack returns 10. The same holds for the
    /// next ten records.
    #[test]
    fn worked_example_reads_100_90_100() {
        let (mut receiver, mut sender) = pair(100, 1 << 20);
        for _ in 0..2 {
            assert_eq!(sender.room().records, 100);
            assert!(sender.allows(BLOCK, true));
            sender.spend(BLOCK);
            assert_eq!(sender.room().records, 90);
            assert!(receiver.arrive(BLOCK, 1));
            receiver.dispose(BLOCK);
            sender.raise(receiver.limit());
        }
        assert_eq!(sender.room().records, 100);
    }

    #[test]
    fn zero_grant_sends_nothing() {
        let sender = Sender::default();
        assert!(!sender.allows(BLOCK, true));
        let mut receiver = Receiver::new(credit(100, 0));
        receiver.connect();
        let mut sender = Sender::default();
        sender.raise(receiver.limit());
        assert!(!sender.allows(BLOCK, true), "no bytes are no credit");
        receiver.hold_back(true);
        receiver.connect();
        assert_eq!(receiver.limit(), NOTHING);
    }

    /// A block of any size may be sent if nothing is in flight and some record and byte credit is
    /// left. An oversized block must wait while another block is in flight.
    #[test]
    fn a_block_above_the_window_goes_alone() {
        let large = credit(1000, 1 << 20);
        let (mut receiver, mut sender) = pair(100, 8192);
        assert!(!sender.allows(large, false));
        assert!(sender.allows(large, true));
        sender.spend(large);
        assert_eq!(sender.room(), NOTHING, "never below zero");
        assert!(receiver.arrive(large, 1));
        assert!(!sender.allows(BLOCK, false));
        receiver.dispose(large);
        sender.raise(receiver.limit());
        assert_eq!(sender.room(), credit(100, 8192));
        sender.spend(BLOCK);
        assert!(receiver.arrive(BLOCK, 1));
        assert!(
            !receiver.arrive(large, 1),
            "beside another one it is too much"
        );
    }

    #[test]
    fn doubled_and_old_grants_change_nothing() {
        let (mut receiver, mut sender) = pair(100, 1 << 20);
        let old = receiver.limit();
        sender.spend(BLOCK);
        receiver.arrive(BLOCK, 1);
        assert_eq!(receiver.account().held, BLOCK);
        receiver.dispose(BLOCK);
        assert_ne!(
            sender.account(),
            receiver.account(),
            "the grant is on its way"
        );
        for _ in 0..5 {
            sender.raise(receiver.limit());
            sender.raise(old);
        }
        assert_eq!(sender.room().records, 100);
        assert_eq!(sender.account(), receiver.account());
    }

    #[test]
    fn reconnects_do_not_multiply_windows() {
        let (mut receiver, _) = pair(100, 10 * 4096);
        for _ in 0..100 {
            while receiver.held().bytes < 10 * 4096 {
                assert!(receiver.arrive(BLOCK, 1));
            }
            receiver.connect();
            assert_eq!(
                receiver.limit(),
                NOTHING,
                "the older connection holds it all"
            );
            assert_eq!(receiver.held(), credit(100, 10 * 4096));
            receiver.dispose_older(BLOCK);
            assert_eq!(receiver.limit(), BLOCK);
        }
        for _ in 0..10 {
            let held = receiver.held().bytes;
            if held > 0 {
                receiver.dispose_older(BLOCK);
            }
        }
        receiver.connect();
        assert_eq!(
            receiver.limit(),
            credit(100, 10 * 4096),
            "and all of it comes back"
        );
    }

    #[test]
    fn a_limit_is_never_lowered_on_a_connection() {
        let (mut receiver, _) = pair(100, 1 << 20);
        receiver.arrive(BLOCK, 1);
        receiver.dispose(BLOCK);
        let before = receiver.limit();
        receiver.hold_back(true);
        receiver.arrive(BLOCK, 1);
        receiver.dispose(BLOCK);
        assert_eq!(receiver.limit(), before);
        receiver.hold_back(false);
        assert_eq!(receiver.limit().records, 120);
    }
}
