//! Tests of the watcher's figures, with made-up samples and folders.

use std::fs;

use loadgen::measure::stats::Latency;
use loadgen::measure::timeline::Slice;
use millrace_wire::segment::file_name;

use super::*;

const SECOND_US: u64 = 1_000_000;

/// A load of 1 MB/s that begins at second 100, and is measured from 102 to 110. Its p50 and its
/// p99 so far grow by a millisecond with each slice of two seconds.
fn run() -> Run {
    let slice = |ms: u64| Slice {
        seconds: 2.0,
        acked: 1,
        latency_us: Some(Latency {
            p50: 1000 * ms,
            ..Latency::default()
        }),
        p99_so_far_us: Some(1000 * ms),
    };
    let report = Report {
        began_us: Some(100 * SECOND_US),
        warmup_s: 2.0,
        mb_per_s: Some(1.0),
        timeline: (1..=4).map(slice).collect(),
        ..Report::default()
    };
    Run {
        report,
        seconds: 8.0,
        ..Run::default()
    }
}

/// A sample for each second, of logs whose rolls are first seen in these seconds. The device
/// writes 6 MB/s.
fn samples(logs: &[&[u64]]) -> Vec<Sample> {
    let sample = |second: u64| {
        let rolls = |log: &&[u64]| log.iter().filter(|at| **at <= second).count() as u64;
        Sample {
            at_us: second * SECOND_US,
            rolls: logs.iter().map(rolls).collect(),
            device_bytes: Some(second * 6_000_000),
            packing: None,
        }
    };
    (99..=112).map(sample).collect()
}

#[test]
fn the_time_before_any_roll_ends_with_the_last_slice_that_has_none() {
    let unrolled = |logs| {
        let figures = before_any_roll(&samples(logs), &run().report);
        Vec::from_iter(figures.into_values())
    };
    assert_eq!(unrolled(&[&[109], &[107]]), [2.0, 4.0]);
    // The roll may have come just after second 105, within the second slice.
    assert_eq!(unrolled(&[&[109], &[106]]), [1.0, 2.0]);
    assert!(unrolled(&[&[104]]).is_empty(), "within the first slice");
    assert!(unrolled(&[&[101]]).is_empty(), "within the warm-up");
    assert!(unrolled(&[&[]]).is_empty(), "no roll");
}

#[test]
fn the_p50_while_packing_leaves_out_slices_that_packed_only_in_part() {
    let packing_in = |seconds: std::ops::Range<u64>| {
        let mut samples = samples(&[]);
        for sample in &mut samples {
            sample.packing = Some(Packing {
                unpacked: seconds.contains(&(sample.at_us / SECOND_US)).into(),
                has_waited: false,
            });
        }
        p50_by_packing(&samples, &run().report)
    };
    // The second and the fourth slice are mixed.
    let expected = [(PackingP50Ms, 3.0), (NotPackingP50Ms, 1.0)];
    assert_eq!(packing_in(105..109), expected.into());
    assert!(packing_in(105..107).is_empty(), "no whole slice");
    assert!(packing_in(0..200).is_empty(), "nothing to compare with");
}

#[test]
fn rolls_and_writes_count_only_in_the_measured_time() {
    let figures = in_measured_time(&samples(&[&[101, 105, 111], &[104, 106, 108]]), &run());
    // Three nodes share the 6 MB/s.
    assert_eq!(figures, [(FewestRolls, 1.0), (DevicePerByte, 2.0)].into());
}

#[test]
fn a_folder_counts_new_segments_though_old_ones_are_trimmed() {
    let dir = tempfile::tempdir().unwrap();
    let path = |base| dir.path().join(file_name(BlockNo(base)));
    let mut folder = LogFolder {
        path: dir.path().to_owned(),
        newest: None,
        rolls: 0,
    };
    let mut look_after = |bases: &[u64]| {
        for base in bases {
            fs::write(path(*base), "").unwrap();
        }
        folder.look().unwrap()
    };
    assert_eq!(look_after(&[0, 10]), 0);
    fs::remove_file(path(0)).unwrap();
    assert_eq!(look_after(&[20, 30]), 2);
    assert_eq!(look_after(&[]), 2);
}

#[test]
fn packing_is_read_from_the_metrics_and_never_assumed() {
    let page = |unpacked: u64, waits: u64| {
        format!(
            "millrace_problems{{kind=\"disk_full\",severity=\"unhealthy\"}} 1\n\
             millrace_problems{{kind=\"waits_for_packing\",severity=\"unhealthy\"}} {waits}\n\
             millrace_shard_unpacked_segments{{origin=\"1\",shard=\"0\"}} {unpacked}\n\
             millrace_shard_unpacked_segments{{origin=\"1\",shard=\"1\"}} 1\n"
        )
    };
    let sample = |page: &str| Sample {
        packing: Packing::of(page),
        ..Sample::default()
    };
    let samples = [&page(0, 0), &page(3, 1), "HTTP/1.1 401"].map(sample);
    let expected = [
        (MostUnpacked, 3.0),
        (PackingWaits, 1.0),
        (PackingSamples, 2.0),
    ];
    assert_eq!(packing(&samples), expected.into());
    assert!(packing(&samples[2..]).is_empty());
}
