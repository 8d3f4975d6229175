//! Limits how many of a core's logs dial one node at a time, under TLS.
//!
//! All logs dial at once after a start or a change of the node list. On a busy CPU, hundreds of
//! handshakes would all miss their deadline, again and again, and so would that of the control
//! connection. A fixed limit would be slow on a long line, so it grows while dials are quick.

use millrace_wire::limits::{FIRST_DIALS, QUICK_DIAL_MS};
use std::collections::VecDeque;
use std::time::Duration;

/// How a dial has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Open,
    /// Nothing listens at the address.
    NoPort,
    Failed,
}

/// The dials to one node. Drop it once it is idle, so that each burst begins slowly.
#[derive(Debug)]
pub(super) struct Window<T> {
    waiting: VecDeque<T>,
    running: usize,
    most: usize,
}

impl<T> Window<T> {
    pub(super) fn new() -> Window<T> {
        Window {
            waiting: VecDeque::new(),
            running: 0,
            most: FIRST_DIALS,
        }
    }

    pub(super) fn push(&mut self, dial: T) {
        self.waiting.push_back(dial);
    }

    /// The next dial, if it may begin now.
    pub(super) fn begin(&mut self) -> Option<T> {
        let dial = self.waiting.pop_front_if(|_| self.running < self.most)?;
        self.running += 1;
        Some(dial)
    }

    /// A dial has ended. If the node is silent or down, returns the waiting dials, which fail with
    /// it: a silent address would otherwise hold them for minutes.
    pub(super) fn end(&mut self, took: Duration, ending: Ending) -> VecDeque<T> {
        self.running -= 1;
        let is_quick = took < Duration::from_millis(QUICK_DIAL_MS);
        let has_failed = ending != Ending::Open;
        if has_failed && !is_quick || ending == Ending::NoPort {
            self.most = FIRST_DIALS;
            return std::mem::take(&mut self.waiting);
        }
        self.most = if is_quick && !has_failed {
            self.most + 1
        } else {
            FIRST_DIALS.max(self.most - 1)
        };
        VecDeque::new()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running == 0 && self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_wire::limits::HANDSHAKE_MS;

    /// Dials 1,024 times through one CPU. Returns the time for all, and for the slowest.
    fn dial_all(cpu_ms: u64, line_ms: u64) -> (u64, u64) {
        let (mut window, mut running) = (Window::new(), VecDeque::new());
        (0..1024).for_each(|_| window.push(()));
        let (mut now, mut busy_until, mut slowest) = (0, 0, 0);
        while !window.is_idle() {
            while window.begin().is_some() {
                busy_until = busy_until.max(now) + cpu_ms;
                running.push_back((now, busy_until + line_ms));
            }
            let (began, ended) = running.pop_front().unwrap();
            (now, slowest) = (ended, slowest.max(ended - began));
            window.end(Duration::from_millis(ended - began), Ending::Open);
        }
        (now, slowest)
    }

    #[test]
    fn a_busy_cpu_makes_no_dial_miss_its_deadline() {
        for cpu_ms in [5, 50, 250] {
            let (all_ms, slowest_ms) = dial_all(cpu_ms, 0);
            assert_eq!(all_ms, 1024 * cpu_ms);
            assert!(slowest_ms < HANDSHAKE_MS, "{slowest_ms}");
        }
    }

    #[test]
    fn waiting_dials_share_a_timeout_or_a_closed_port_but_no_refusal() {
        let mut window = Window::new();
        (0..4).for_each(|it| window.push(it));
        assert_eq!([window.begin(), window.begin()], [Some(0), Some(1)]);
        assert!(window.end(Duration::ZERO, Ending::Failed).is_empty());
        assert_eq!(
            window.end(Duration::from_millis(HANDSHAKE_MS), Ending::Failed),
            [2, 3]
        );
        assert!(window.is_idle());
        (4..7).for_each(|it| window.push(it));
        assert_eq!(window.begin(), Some(4));
        assert_eq!(window.end(Duration::ZERO, Ending::NoPort), [5, 6]);
    }

    #[test]
    fn a_long_line_needs_few_rounds() {
        assert!(dial_all(0, 1_200).0 <= 8 * 1_200);
    }
}
