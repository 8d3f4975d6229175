//! Tests of doubts: what each trace stands for, and that no damage hides an acknowledged block.

use crate::wal::Config;
use crate::wal::op::FileName;
use crate::wal::output::State;
use crate::wal::rig::{Random, Rig, config, value};
use millrace_wire::body::ReplicaHistory;
use millrace_wire::doubt::Doubt;
use millrace_wire::limits::SEGMENT_BYTES_MOST;
use millrace_wire::types::{BlockNo, Epoch};

const PAGE: usize = 4096;
const MOST_BLOCKS: u64 = SEGMENT_BYTES_MOST / PAGE as u64 - 1;
const PROMISED: Epoch = Epoch(5);

fn replicated() -> Config {
    Config {
        repairs: true,
        ..config()
    }
}

/// Blocks of one page and epoch 1, each committed before the next. No hint knows of the last ones.
fn crashed_after(blocks: usize, config: Config) -> Rig {
    let mut rig = Rig::created(config);
    rig.log.save(|saved| saved.promised = PROMISED);
    for number in 0..blocks {
        rig.append_durably(&value(number, 1_000));
        rig.log.note_committed(BlockNo(number as u64 + 1));
    }
    rig
}

fn doubt(epoch: Epoch, end: u64, committed_end: u64) -> Option<Doubt> {
    Some(Doubt {
        epoch,
        end: BlockNo(end),
        committed_end: BlockNo(committed_end),
    })
}

#[test]
fn each_trace_stands_for_the_most_that_it_can() {
    type Harm = fn(&mut Vec<u8>);
    let cases: [(&str, Harm, Option<Doubt>); 7] = [
        ("nothing", |_| {}, None),
        (
            "the last body",
            |it| it[6 * PAGE + 300] ^= 1,
            doubt(Epoch(1), 6, 0),
        ),
        (
            "the last header",
            |it| it[6 * PAGE + 40] ^= 1,
            doubt(PROMISED, 6, 0),
        ),
        (
            "an earlier body",
            |it| it[3 * PAGE + 300] ^= 1,
            doubt(Epoch(1), 6, 5),
        ),
        (
            "a zeroed sector",
            |it| it[6 * PAGE..][..512].fill(0),
            doubt(PROMISED, 6, 0),
        ),
        (
            "a far page",
            |it| it[9 * PAGE + 9] ^= 1,
            doubt(PROMISED, 9, 0),
        ),
        (
            "a short file",
            |it| it.truncate(5 * PAGE),
            doubt(PROMISED, MOST_BLOCKS, 0),
        ),
    ];
    for (what, harm, expected) in cases {
        let mut rig = crashed_after(6, replicated());
        harm(rig.segment(0));
        let rig = rig.restart();
        assert_eq!(rig.report().doubt, expected, "{what}");
        assert_eq!(rig.report().history, ReplicaHistory::Whole, "{what}");
        assert_eq!(rig.restart().report().doubt, expected, "{what}, again");
    }
}

#[test]
fn a_short_file_leaves_a_doubt_after_the_segment_size_was_lowered() {
    for pages_left in [9, 11] {
        let mut rig = crashed_after(13, replicated());
        rig.segment(0).truncate(pages_left * PAGE);
        rig.config.segment_bytes = 10 * PAGE as u64;
        let doubt = rig.restart().report().doubt;
        assert!(doubt.is_some_and(|it| it.end.0 >= 13), "{doubt:?}");
    }
}

#[test]
fn a_clean_stop_a_mesh_and_a_single_node_leave_no_doubt() {
    let mesh = Config {
        is_mesh: true,
        ..replicated()
    };
    for (config, stops) in [(replicated(), true), (mesh, false), (config(), false)] {
        let mut rig = crashed_after(6, config);
        if stops {
            rig.stop();
        }
        rig.segment(0)[7 * PAGE + 9] ^= 1;
        assert_eq!(rig.restart().report().doubt, None);
    }
}

#[test]
fn a_doubt_stays_until_it_is_ended_or_the_log_reaches_it() {
    for ends in [true, false] {
        let mut rig = crashed_after(6, replicated());
        rig.segment(0)[6 * PAGE + 300] ^= 1;
        let mut rig = rig.restart();
        rig.stop();
        assert_eq!(rig.disk.file(FileName::Checkpoint)[4], 9, "its version");
        let mut rig = rig.restart();
        assert!(rig.report().doubt.is_some());
        if ends {
            rig.log.end_doubt();
            rig.run();
        } else {
            rig.append_durably(b"again");
        }
        let mut rig = rig.restart();
        assert_eq!(rig.report().doubt, None);
        assert_eq!(rig.disk.file(FileName::Checkpoint)[4], 1, "its version");
    }
}

#[test]
fn recovery_knows_the_commits_that_the_headers_record() {
    let rig = crashed_after(6, replicated()).restart();
    assert_eq!(rig.report().high_watermark, BlockNo(5));
}

/// Damages any byte of any segment in a way that leaves a trace.
fn damage(rig: &mut Rig, random: &mut Random) {
    let bases = rig.disk.segments();
    let base = bases[bases.len() - 1 - random.below(bases.len().min(2))];
    let file = rig.disk.segment(base);
    let at = random.below(file.len());
    match random.below(4) {
        0 => file[at] ^= 1 << random.below(8),
        1 => file[at / PAGE * PAGE + at % 128] ^= 1 << random.below(8),
        2 => file[at / PAGE * PAGE..][..PAGE].fill(0xFF),
        _ => file.truncate(at),
    }
}

#[test]
fn after_any_crash_and_damage_a_voter_holds_or_doubts_what_it_acknowledged() {
    let mut doubts = 0;
    for seed in 0..1000 {
        let mut random = Random(seed);
        let mut rig = crashed_after(1, replicated());
        let trims = random.below(2) == 0;
        for number in 0..random.below(60) {
            _ = rig.append(&value(number, 1 + random.below(9_000)));
            for _ in 0..random.below(6) {
                if !rig.pending.is_empty() {
                    rig.complete(random.below(rig.pending.len()));
                }
            }
            rig.log.note_committed(rig.log.durable_end());
            if trims {
                rig.log.trim(rig.log.durable_end());
                rig.drain();
            }
        }
        let acknowledged = (Epoch(1), rig.log.durable_end());
        let mut rig = rig.crash(&mut random);
        damage(&mut rig, &mut random);
        let rig = Rig::recovered(replicated(), rig.disk);
        if rig.log.state() != State::Open || rig.report().history != ReplicaHistory::Whole {
            continue;
        }
        let found = rig.report();
        let held = (found.last_epoch, found.log_end);
        let doubted = found.doubt.map_or(held, |doubt| doubt.position());
        assert!(doubted >= acknowledged, "seed {seed}: {found:?}");
        doubts += u32::from(held < acknowledged);
    }
    assert!(
        doubts > 50,
        "only {doubts} seeds lost an acknowledged block"
    );
}

/// Direct I/O refuses a write of part of a page, and so does the rig.
#[test]
fn a_file_that_ends_within_a_page_takes_new_blocks() {
    let mut written = Rig::created(replicated());
    for number in 0..8 {
        written.append_durably(&value(number, 9_000));
    }
    // Five blocks of three pages fill the first file, and three lie in the second.
    for base in [0, 5] {
        for len in (PAGE + 1..16 * PAGE).step_by(1_531) {
            let mut disk = written.disk.clone();
            disk.segment(base).truncate(len);
            let mut rig = Rig::recovered(replicated(), disk);
            assert_eq!(rig.log.state(), State::Open, "{base}, {len}");
            let end = rig.report().log_end;
            for number in 0..6 {
                rig.append_durably(&value(number, 9_000));
            }
            let grown = rig.restart().report().log_end;
            assert_eq!(grown, BlockNo(end.0 + 6), "{base}, {len}");
        }
    }
}
