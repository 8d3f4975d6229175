//! Tests of the bounds: each is met at its limit, missed beyond it, and never met without figures.

use Standing::{Met, Missed, NotDecided};

use super::*;
use crate::lab::cases::Floor;
use crate::report::Report;

/// A second with 180 MB of values, on a disk that takes 200 MB/s from each node.
pub fn run(change: impl Fn(&mut Window)) -> Run {
    let mut window = Window {
        seconds: 1.0,
        nodes: 3,
        acked: 180_000,
        cpu_s: 0.9,
        write_bytes: 567_000_000,
        link_bytes: 360_000_000,
        idle_share: 0.3,
        ..Window::default()
    };
    change(&mut window);
    let latency = Latency {
        p50: 600,
        p99: 1_501,
        p999: 6_000,
        ..Latency::default()
    };
    let report = Report {
        record_bytes: 1000,
        seconds: 1.0,
        window: Some(window),
        latency_us: Some(latency),
        late_us: Some(Latency::default()),
        ..Report::default()
    };
    let mut run = Run::new(report, 1.0);
    run.set_disk([600e6, 500e6]);
    run
}

fn standing(bound: Bound, run: &Run) -> Standing {
    let runs = std::slice::from_ref(run);
    check(bound, runs, runs).standing
}

#[test]
fn costs_are_met_at_their_bounds() {
    let usual = run(|_| ());
    assert_eq!(standing(Bound::Bytes(1.05), &usual), Met);
    assert_eq!(standing(Bound::Bytes(1.049), &usual), Missed);
    assert_eq!(standing(Bound::Cpu(5.0), &usual), Met);
    assert_eq!(standing(Bound::Cpu(4.99), &usual), Missed);
    assert_eq!(standing(Bound::Idle(0.5), &usual), NotDecided);
    let in_memory = run(|window| window.write_bytes = 0);
    assert_eq!(standing(Bound::Bytes(1.05), &in_memory), NotDecided);
}

#[test]
fn the_reference_counts_only_where_the_cpu_is_the_limit() {
    assert_eq!(standing(Bound::DiskShare(0.9), &run(|_| ())), Met);
    let slow = |idle_share, reference| {
        let mut run = run(|window| (window.acked, window.idle_share) = (90_000, idle_share));
        run.reference_bytes_per_s = reference;
        standing(Bound::DiskShare(0.9), &run)
    };
    assert_eq!(slow(0.10, Some(100e6)), Missed);
    assert_eq!(slow(0.09, Some(100e6)), Met);
    assert_eq!(slow(0.09, Some(101e6)), Missed);
    assert_eq!(slow(0.09, None), NotDecided);
}

#[test]
fn latency_is_held_against_a_write_and_two_round_trips() {
    let mut run = run(|_| ());
    assert_eq!(standing(Bound::FloorP50(2.0), &run), NotDecided);
    run.floor = Some(Floor {
        write_us: [200.0, 300.0],
        round_trip_us: [50.0, 100.0],
    });
    assert_eq!(standing(Bound::FloorP50(2.0), &run), Met);
    assert_eq!(standing(Bound::FloorP99(3.0), &run), Missed);
    run.report.late_us.as_mut().unwrap().p99 = 800;
    assert_eq!(standing(Bound::FloorP99(3.0), &run), NotDecided);
}

#[test]
fn a_flat_tail_counts_only_at_the_rate_asked_for() {
    let mut run = run(|_| ());
    assert_eq!(standing(Bound::Tail(10.0), &run), Met);
    assert_eq!(standing(Bound::Tail(9.9), &run), Missed);
    run.report.rate = "200000".to_owned();
    assert_eq!(standing(Bound::Tail(10.0), &run), Missed);
}

#[test]
fn background_work_must_happen_in_the_window() {
    let busy = |trimmed| {
        let run = run(|it| (it.rolls, it.scrub_bytes, it.trimmed_blocks) = (1, 1, trimmed));
        standing(Bound::Background(2.0), &run)
    };
    assert_eq!((busy(0), busy(1)), (NotDecided, Met));
}

#[test]
fn the_middle_run_counts_and_of_two_the_worse() {
    let runs = [0.9, 1.8, 0.18, 3.6].map(|cpu_s| run(|window| window.cpu_s = cpu_s));
    let value = |runs: &[Run]| check(Bound::Cpu(6.0), runs, runs).value;
    assert_eq!((value(&runs[..3]), value(&runs)), (5.0, 10.0));
}

#[test]
fn the_codec_is_judged_by_its_interval_and_its_own_ratio() {
    let none = vec![run(|_| ()); 8];
    let auto = |swing: u64| {
        let turn = |index: u64| {
            let mut run = run(|window| window.acked = 360_000 - swing + 2 * swing * (index % 2));
            (run.report.raw_bytes, run.report.stored_bytes) = (200, 100);
            run
        };
        (0..8).map(turn).collect::<Vec<_>>()
    };
    let judge = |bound, swing| check(bound, &none, &auto(swing)).standing;
    assert_eq!(judge(Bound::AutoRate(1.5), 0), Met);
    assert_eq!(judge(Bound::AutoRate(2.1), 0), Missed);
    assert_eq!(judge(Bound::AutoRate(1.5), 120_000), NotDecided);
    assert_eq!(judge(Bound::AutoDisk(0.99), 0), Met);
    assert_eq!(judge(Bound::AutoLinks(1.01), 0), Missed);
}
