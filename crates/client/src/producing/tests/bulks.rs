//! Bulks store what single records store.

use super::*;
use millrace_wire::record;
use proptest::test_runner::RngSeed;

/// Every record of every shard, as text. Checks each batch's header against its records.
fn stored(run: &Run, options: &ProducerOptions) -> Vec<String> {
    let mut all = Vec::new();
    for (shard, log) in run.world.logs.iter().enumerate() {
        for bytes in &log.batches {
            let half = batch::client_half(bytes);
            let records = record::read_body(&half, &bytes[BATCH_HEADER..]);
            let records = Vec::from_iter(records.map(Result::unwrap));
            assert!(bytes.len() <= options.max_batch_bytes);
            assert!(half.record_count <= options.max_batch_records);
            assert_eq!(half.record_count as usize, records.len());
            assert_eq!(half.base_timestamp, records[0].timestamp);
            let latest = records.iter().map(|it| it.timestamp).max();
            assert_eq!(Some(half.max_timestamp), latest);
            let has_key = records.iter().any(|it| !it.key.is_empty());
            assert_eq!(half.flags & batch::FLAG_KEYED != 0, has_key);
            all.extend(records.iter().map(|it| format!("{shard} {it:?}")));
        }
    }
    all
}

/// Records that are alike, as those of one bulk often are.
fn similar_records() -> impl Strategy<Value = Vec<NewRecord>> {
    let each = prop::collection::vec((0..90_usize, any::<u64>()), 0..9);
    (each, 0..4_u16, any::<[bool; 2]>()).prop_map(|(each, shard, [has_time, has_label])| {
        let record = |(len, time): (usize, u64)| NewRecord {
            shard: (shard < 2).then_some(ShardId(shard)),
            timestamp_us: has_time.then_some(time),
            key: vec![shard as u8; shard.into()],
            labels: vec![(b"unit".into(), b"C".into()); has_label.into()],
            value: vec![time as u8; len],
        };
        each.into_iter().map(record).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    /// Also if the bulk was begun under other limits, or in the other encoding.
    #[test]
    fn bulks_store_the_same_records_as_single_pushes(
        bulks in prop::collection::vec(prop::collection::vec(similar_records(), 1..3), 1..9),
        [is_compact, is_foreign] in any::<[bool; 2]>(),
        max_batch_records in 1..30_u32,
        max_batch_bytes in 300..2000_usize,
    ) {
        let small = ProducerOptions { max_batch_records, max_batch_bytes, ..options() };
        let [mut single, mut bulky] = [(); 2].map(|()| {
            let mut world = World::new(2, 1);
            if is_compact {
                world.finalized[0] = Capabilities::OPT_IN;
            }
            Run::at(world, SEEDS, small.clone())
        });
        let other = Run::new(2, 1, options());
        let mut bulk = if is_foreign { &other } else { &bulky }.session.bulk();
        let (mut now, mut count) = (single.world.now, 0);
        for records in bulks {
            now = now.plus_us(3);
            let mut ids = count..;
            for record in records.concat() {
                single.session.push(now, &record, count).unwrap();
                bulk.push(&record).unwrap();
                count += 1;
            }
            let join = |all: &mut Vec<u64>, count| all.extend(ids.by_ref().take(count as usize));
            bulky.session.push_bulk(now, &mut bulk, join).unwrap();
            assert!(bulk.is_empty());
        }
        for run in [&mut single, &mut bulky] {
            (run.world.now, run.pushed) = (now, vec![ShardId(0); count as usize]);
            run.settle();
            run.finish();
            assert_eq!(run.acked() as u64, count);
        }
        assert_eq!(stored(&bulky, &small), stored(&single, &small));
        assert_eq!(bulky.outcomes, single.outcomes);
    }
}

#[test]
fn large_bulks_go_at_once_and_share_a_batch_only_behind_a_full_window() {
    let mut run = Run::new(1, 1, options());
    run.session.is_eager = true;
    run.push(0);
    run.finish();
    (0..9).for_each(|_| run.push_bulk([0; 5000]));
    run.finish();
    let batches = run.world.logs[0].batches[1..].iter();
    let bulks = batches.map(|it| batch::client_half(it).record_count / 5000);
    assert_eq!(Vec::from_iter(bulks), [1, 1, 1, 1, 1, 1, 3]);
    let is_in_place = |(id, outcome): (&u64, &_)| *outcome == Ok((ShardId(0), *id));
    assert!(run.outcomes.iter().all(is_in_place));
}

#[test]
fn records_without_a_shard_fill_every_batch() {
    let options = ProducerOptions {
        max_batch_bytes: BATCH_HEADER + 10 * 120,
        ..options()
    };
    let mut run = Run::new(3, 1, options);
    for id in 0..30 {
        let record = NewRecord::new([0; 100]);
        run.session.push(run.world.now, &record, id).unwrap();
        run.pushed.push(ShardId(0));
    }
    run.settle();
    run.finish();
    let logs = run.world.logs.iter().map(|it| (it.batches.len(), it.end));
    assert_eq!(Vec::from_iter(logs), [(1, 10); 3]);
}
