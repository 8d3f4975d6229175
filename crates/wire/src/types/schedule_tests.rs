//! Turns and timers.

use super::*;

#[test]
fn a_log_is_queued_once_and_in_turn() {
    let mut queue = Turns::default();
    [7, 2, 7].into_iter().for_each(|log| queue.push(log));
    assert_eq!((queue.count(), queue.pop()), (2, Some(7)));
    queue.push(7);
    assert_eq!(
        [queue.pop(), queue.pop(), queue.pop()],
        [Some(2), Some(7), None]
    );
}

#[test]
fn a_timer_moves_only_to_an_earlier_time() {
    let mut timers = Timers::default();
    assert!(timers.set(0, Time(20)));
    assert!(!timers.set(1, Time(30)));
    assert!(!timers.set(0, Time(40)));
    assert!(timers.set(1, Time(10)));
    assert_eq!(timers.pop(Time(9)), None);
    assert_eq!(
        [(); 3].map(|()| timers.pop(Time(50))),
        [Some(1), Some(0), None]
    );
    assert!(timers.set(0, Time(60)));
}
