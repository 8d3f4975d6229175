//! A trim that overtakes a manifest, which the drawn plots hardly ever reach.

use bytes::Bytes;
use millrace::client::Failure;
use millrace::client::snapshots::{Lookup, Step};
use millrace::types::{Epoch, LogId, Offset, ShardId, Tick};
use millrace::wire::batch::{self, Kind, LeaderHalf};
use millrace::wire::body::ReadOk;
use millrace::wire::code::Code;
use millrace::wire::snapshot::{Chunk, Manifest};

/// The log has one chunk at offset 20, and at 21 its manifest, whose horizon is 10.
fn answer(lookup: &mut Lookup, log_start: u64) -> Result<Step, Failure> {
    let manifest = Manifest {
        epoch: Epoch(1),
        horizon: Offset(10),
        chunks: vec![Chunk {
            end: Offset(10),
            latest_us: 1,
            places: vec![Offset(20)],
        }],
        ..Manifest::default()
    };
    let mut bytes = batch::hidden(1, &manifest.encode(4096).unwrap());
    let leader = LeaderHalf {
        kind: Kind::Data,
        log: LogId::default(),
        base_offset: Offset(21),
        tick: Tick(1),
        txn_id: 0,
        origin_epoch: Epoch(1),
    };
    batch::write_leader_half(&mut bytes, &leader);
    let ok = ReadOk {
        next: Offset(22),
        high_watermark: Offset(22),
        log_start: Offset(log_start),
        last_epoch: Epoch(1),
    };
    lookup.answered(&ok, &Bytes::from(bytes))
}

fn hinted() -> Lookup {
    Lookup::new(ShardId(0), [10, 21], (Offset(0), Epoch(0)), None)
}

#[test]
fn a_manifest_below_the_log_start_gives_an_error_and_no_table() {
    let mut lookup = hinted();
    for _ in 0..2 {
        assert!(matches!(answer(&mut lookup, 11), Ok(Step::Ask)));
    }
    let failure = answer(&mut lookup, 11).unwrap_err();
    let missing = Some(Code::SnapshotMissing);
    assert!(matches!(failure, Failure::Refused { code, .. } if code == missing));
}

#[test]
fn a_reader_leaves_a_snapshot_that_a_trim_has_overtaken() {
    let mut lookup = hinted();
    assert!(matches!(answer(&mut lookup, 10), Ok(Step::Ask)));
    assert!(matches!(answer(&mut lookup, 11), Ok(Step::Restart)));
}
