//! Decides whether a core uses its journal, and tells its logs.
//!
//! A block in the journal is written twice, and a torn write there concerns all its logs. That pays
//! only if blocks can share a write. So a core is *crowded* while small writes of different logs
//! often overlap. A lone log never is, nor a producer that awaits each append.

use millrace_wire::limits::{CROWD_BEGINS, CROWD_LASTS, CROWD_LINGERS_S, CROWD_WINDOW_MS};
use millrace_wire::types::Time;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Tells the logs of a core whether its journal is in use. Clones share that.
#[derive(Clone, Debug)]
pub struct Switch {
    number: u8,
    is_always_crowded: bool,
    is_on: Arc<AtomicBool>,
}

impl Switch {
    /// For the journal with this number, which no other journal of the node has.
    pub fn new(number: u8) -> Switch {
        let is_on = Arc::default();
        Switch {
            number,
            is_always_crowded: false,
            is_on,
        }
    }

    /// The same for a core that counts as crowded under any load.
    pub fn always(number: u8) -> Switch {
        Switch {
            is_always_crowded: true,
            ..Switch::new(number)
        }
    }

    /// The number by which checkpoints name the journal.
    pub fn number(&self) -> u8 {
        self.number
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Crowd {
    switch: Switch,
    last_log: usize,
    /// The overlaps in the window that ends then.
    overlaps: u32,
    window_end: Time,
    crowded_until: Time,
}

impl Crowd {
    pub(super) fn new(switch: Switch) -> Crowd {
        Crowd {
            switch,
            last_log: 0,
            overlaps: 0,
            window_end: Time(0),
            crowded_until: Time(0),
        }
    }

    /// A log begins a small write, perhaps while the disk `is_busy` with another one.
    pub(super) fn note(&mut self, now: Time, log: usize, is_busy: bool) {
        if core::mem::replace(&mut self.last_log, log) == log || !is_busy {
            return;
        }
        if now >= self.window_end {
            (self.overlaps, self.window_end) = (0, now.plus_us(CROWD_WINDOW_MS * 1000));
        }
        self.overlaps += 1;
        let needed = match self.is_crowded(now) {
            true => CROWD_LASTS,
            false => CROWD_BEGINS,
        };
        if self.overlaps >= needed {
            self.crowded_until = now.plus_us(CROWD_LINGERS_S * 1_000_000);
        }
    }

    pub(super) fn is_crowded(&self, now: Time) -> bool {
        now < self.crowded_until || self.switch.is_always_crowded
    }

    /// Tells the logs whether the journal is in use, and returns that.
    pub(super) fn switch(&self, now: Time, has_file: bool) -> bool {
        let is_on = has_file && self.is_crowded(now);
        self.switch.is_on.store(is_on, Relaxed);
        is_on
    }
}
