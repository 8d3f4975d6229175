//! A backup accepts only blocks that continue its log, whatever a node sends.

use super::*;
use millrace_wire::batch::{self, ClientHalf, Kind, LeaderHalf};
use millrace_wire::block::{BatchesCrc, BlockHeader};
use millrace_wire::limits::{BATCH_HEADER, BLOCK_HEADER};
use millrace_wire::types::{Epoch, Offset, ShardId, Tick, padded};
use proptest::prelude::*;

const LOG: LogId = LogId {
    origin: OriginId(7),
    shard: ShardId(0),
};
const BLOCKS: usize = 12;

/// The blocks of a log, one record each, four to a segment.
fn chain() -> Vec<Vec<u8>> {
    let (mut blocks, mut prev_header_crc) = (Vec::new(), 0);
    for number in 0..BLOCKS as u64 {
        let body = vec![number as u8; 1 + 900 * number as usize];
        let mut bytes = vec![0; BLOCK_HEADER + BATCH_HEADER];
        bytes.extend_from_slice(&body);
        let batch = &mut bytes[BLOCK_HEADER..];
        let half = ClientHalf {
            record_count: 1,
            stored_len: body.len() as u32,
            raw_len: body.len() as u32,
            ..ClientHalf::default()
        };
        batch::write_client_half(batch, &half);
        let leader = LeaderHalf {
            kind: Kind::Data,
            log: LOG,
            base_offset: Offset(number),
            tick: Tick(number + 1),
            txn_id: 0,
            origin_epoch: Epoch(1),
        };
        let mut crc = BatchesCrc::default();
        crc.add(batch::write_leader_half(batch, &leader));
        let header = BlockHeader {
            log: LOG,
            epoch: Epoch(1),
            block: BlockNo(number),
            prev_header_crc,
            batches_crc: crc.finish(),
            used_len: bytes.len() as u32,
            batch_count: 1,
            record_count: 1,
            base_offset: Offset(number),
            end_offset: Offset(number + 1),
            last_tick: Tick(number + 1),
            first_in_segment: number % 4 == 0,
            ..BlockHeader::default()
        };
        bytes.resize(padded(bytes.len()), 0);
        prev_header_crc = block::write_header(&mut bytes, &header);
        blocks.push(bytes);
    }
    blocks
}

/// A kill during the write of a segment's first block leaves a file with no block.
#[test]
fn a_file_without_a_block_is_made_anew() {
    let folder = tempfile::tempdir().expect("a folder");
    let chain = chain();
    let backup = Backup::create(folder.path(), OriginId(7), 1).expect("begun");
    let (mut copy, _) = end_of(backup.copy(LOG).expect("readable"));
    copy.add(&chain[..5].concat())
        .expect("it continues the log");
    drop(copy);
    let newest = folder.path().join("7-0").join(file_name(BlockNo(4)));
    let newest = File::options().write(true).open(newest).expect("there");
    newest.set_len(SEGMENT_HEADER as u64).expect("cut");
    let (mut copy, end) = end_of(backup.copy(LOG).expect("readable"));
    assert_eq!(end, 4);
    copy.add(&chain[4..].concat()).expect("it goes on");
}

/// How the test alters a run of blocks before the backup receives it.
#[derive(Clone, Debug)]
enum Change {
    None,
    Flip(usize),
    CutAt(usize),
    Other(Vec<u8>),
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        2 => Just(Change::None),
        1 => any::<usize>().prop_map(Change::Flip),
        1 => any::<usize>().prop_map(Change::CutAt),
        1 => proptest::collection::vec(any::<u8>(), 1..300).prop_map(Change::Other),
    ]
}

fn end_of(copy: Result<Copy, Damage>) -> (Copy, usize) {
    let copy = copy.expect("nothing is damaged");
    let end = copy.held().end.block.0 as usize;
    (copy, end)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// A kill follows each run, so unsaved blocks are checked again.
    #[test]
    fn what_a_node_sends_does_no_harm(
        runs in proptest::collection::vec((0..BLOCKS, 1..BLOCKS, change()), 1..6)
    ) {
        let folder = tempfile::tempdir().expect("a folder");
        let chain = chain();
        let backup = Backup::create(folder.path(), OriginId(7), 1).expect("begun");
        for (from, count, change) in runs {
            let (mut copy, before) = end_of(backup.copy(LOG).expect("readable"));
            let to = BLOCKS.min(from + count);
            let mut run = chain[from..to].concat();
            let is_sound = matches!(change, Change::None);
            match change {
                Change::None => {}
                Change::Flip(at) => {
                    let at = at % run.len();
                    run[at] ^= 1;
                }
                Change::CutAt(at) => run.truncate(at % run.len()),
                Change::Other(bytes) => run = bytes,
            }
            let taken = copy.add(&run).is_ok();
            drop(copy);
            let held = backup.verify(LOG).expect("readable").expect("sound");
            let end = held.end.block.0 as usize;
            prop_assert!(end >= before && end <= before.max(to));
            let continues = from == before || from + 1 == before;
            prop_assert_eq!(taken && is_sound, continues && is_sound);
            prop_assert!(!taken || !is_sound || end == before.max(to));
        }
        let (mut copy, end) = end_of(backup.copy(LOG).expect("readable"));
        copy.add(&chain[end..].concat()).expect("it continues the log");
        copy.save().expect("saved");
        let files = [0, 4, 8].map(|base| {
            let file = folder.path().join("7-0").join(file_name(BlockNo(base)));
            fs::read(file).expect("a segment")[SEGMENT_HEADER..].to_vec()
        });
        prop_assert!(files.concat() == chain.concat());
    }
}
