//! `receive` and `done`, and what they promise.

use crate::support::streams::{pooled, rest_of};
use crate::support::{Cluster, PATIENCE, succeeds, wait_until};
use lab::local::process::Process;
use millrace::blocking::{Cursors, Producer, Reader};
use millrace::types::{Offset, ShardId};
use millrace::{
    Begin, CursorsConfig, ErrorKind, NewRecord, Notice, ProducerConfig, ReaderConfig, Records,
    Retention,
};
use std::collections::BTreeSet;
use std::io::Read;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

const MOMENT: Duration = Duration::from_millis(20);

fn worker() -> ReaderConfig {
    ReaderConfig::all().group("billing")
}

fn places(records: &Records) -> Vec<(u16, u64)> {
    records
        .iter()
        .map(|(shard, offset, _)| (shard.0, offset.0))
        .collect()
}

/// Runs the manual's loop to the end.
fn work_off(mut reader: Reader) -> Vec<(u16, u64)> {
    let mut found = Vec::new();
    while let Some(records) = reader.receive().unwrap() {
        found.extend(places(&records));
        reader.done().unwrap();
    }
    reader.finish().unwrap();
    found.sort_unstable();
    found
}

fn cursors(cluster: &Cluster) -> Cursors {
    Cursors::connect(cluster.addresses(), &CursorsConfig::new()).unwrap()
}

#[test]
fn a_start_applies_only_to_a_new_cursor() {
    let node = Cluster::new(1).shards(2).started();
    node.append(0..5);
    let kinds = [
        (worker(), 2),
        (ReaderConfig::all().cursor("all"), 2),
        (ReaderConfig::new(1).cursor("one"), 1),
    ];
    for (config, _) in &kinds {
        assert_eq!(work_off(node.reader(config.clone().begin(Begin::End))), []);
    }
    for (first, begin) in [
        (5, Begin::Time(1 << 60)),
        (10, Begin::End),
        (15, Begin::Last(1)),
        (20, Begin::First),
    ] {
        node.append(first..first + 5);
        for (config, shards) in &kinds {
            let found = work_off(node.reader(config.clone().begin(begin.clone())));
            assert_eq!(found.len(), 5 * shards, "{begin:?} {config:?}");
        }
    }
}

#[test]
fn a_join_inside_a_batch_repeats_nothing() {
    let node = pooled(1, 2);
    node.fill(&node.create("orders", 2), 0..40_000);
    let join = || node.reader(worker().stream("orders").follow());
    let (mut first, mut found) = (join(), BTreeSet::new());
    wait_until("it holds both shards", || first.shards().len() == 2);
    let second = join();
    wait_until("one is handed over", || {
        let message = first.next_record().unwrap().unwrap();
        assert!(found.insert((message.shard.0, message.offset.0)));
        if found.len() % 10 == 0 {
            first.commit().unwrap();
        }
        second.shards().len() == 1
    });
    let mut workers = [first, second];
    wait_until("all is handled", || {
        for worker in &mut workers {
            while let Some(records) = worker
                .receive_within(MOMENT)
                .unwrap()
                .filter(|it| !it.is_empty())
            {
                assert!(places(&records).into_iter().all(|it| found.insert(it)));
                worker.done().unwrap();
            }
        }
        found.len() == 40_000
    });
}

#[test]
fn a_failed_handler_gives_its_records_back() {
    let node = Cluster::new(1).shards(3).started();
    node.append(0..100);
    let (mut reader, mut found, mut tries) = (node.reader(worker()), BTreeSet::new(), 0);
    while let Some(records) = reader.receive().unwrap() {
        for (shard, offset, _) in &records {
            tries += 1;
            if tries % 37 == 0 {
                reader.rewind();
                break;
            }
            assert!(found.insert((shard, offset)));
            reader.done_through(shard, offset).unwrap();
        }
    }
    let early = reader.done_through(ShardId(0), Offset(100)).unwrap_err();
    assert_eq!((found.len(), early.kind()), (300, ErrorKind::InvalidInput));
    reader.seek_shard(ShardId(2), Begin::Last(1)).unwrap();
    assert_eq!(work_off(reader), [(2, 99)]);
    assert_eq!(work_off(node.reader(worker())), []);
}

#[test]
fn a_stopped_worker_commits_only_what_is_done() {
    let node = Cluster::new(1).shards(1).started();
    node.append(0..2);
    let mut reader = node.reader(worker().follow());
    assert_eq!(places(&reader.receive().unwrap().unwrap()), [(0, 0)]);
    reader.done().unwrap();
    assert_eq!(places(&reader.receive().unwrap().unwrap()), [(0, 1)]);
    let stopper = reader.stopper();
    let waiting = thread::spawn(move || work_off(reader));
    thread::sleep(MOMENT);
    stopper.stop();
    assert_eq!(waiting.join().unwrap(), []);
    assert_eq!(work_off(node.reader(worker())), [(0, 1)]);
}

#[test]
fn a_bookmark_resumes_every_shard() {
    let node = Cluster::new(1).shards(4).started();
    node.append(0..50);
    let mut reader = node.reader(ReaderConfig::all().begin(Begin::End));
    assert!(reader.receive().unwrap().is_none());
    node.append(50..51);
    let mut found = places(&reader.receive().unwrap().unwrap());
    let bookmark = reader.bookmark().to_string().parse().unwrap();
    found.extend(work_off(
        node.reader(ReaderConfig::all().begin(Begin::At(bookmark))),
    ));
    found.sort_unstable();
    assert_eq!(found, [(0, 50), (1, 50), (2, 50), (3, 50)]);
}

#[test]
fn a_read_to_the_current_end_ends_on_a_growing_stream() {
    let node = Cluster::new(1).shards(3).started();
    node.append(0..3);
    let (mut reader, mut end) = (
        node.reader(ReaderConfig::all().to_current_end().max_records(3)),
        3,
    );
    while reader.receive().unwrap().is_some() {
        node.append(end..end + 2);
        end += 2;
        assert!(end < 200, "the read does not end");
    }
}

#[test]
fn a_quiet_shard_does_not_wait_behind_a_busy_one() {
    let node = Cluster::new(1).shards(2).started();
    let producer = node.producer_of("default");
    let send = |shard, count| {
        producer
            .send_many(&vec![NewRecord::new("x").shard(shard); count])
            .unwrap()
            .wait()
            .unwrap()
    };
    send(0, 200_000);
    let mut reader = node.reader(ReaderConfig::all().follow().max_records(1));
    reader.receive().unwrap();
    send(1, 1);
    wait_until("its record comes", || {
        places(&reader.receive().unwrap().unwrap()) == [(1, 0)]
    });
}

#[test]
fn a_worker_never_creates_its_deleted_cursor_again() {
    let node = Cluster::new(1).shards(1).started();
    node.append(0..1);
    let mut reader = node.reader(worker().follow());
    reader.receive().unwrap();
    reader.commit().unwrap();
    cursors(&node).delete(0, "billing").unwrap();
    assert_eq!(
        reader.receive_within(PATIENCE).unwrap_err().kind(),
        ErrorKind::NotFound
    );
    assert!(cursors(&node).list(0).unwrap().is_empty());
}

#[test]
fn missed_records_are_skipped_only_on_request_and_are_counted() {
    let node = Cluster::new(1)
        .shards(1)
        .pool(1)
        .with("log.segment_bytes = 4194304")
        .started();
    node.streams()
        .create("orders", 1, Retention::new().bytes(8_u64 << 20))
        .unwrap();
    let config = worker().stream("orders");
    work_off(node.reader(config.clone()));
    node.fill_mib("orders", 20);
    wait_until("retention overtakes the group", || {
        node.reader(config.clone()).receive().is_err_and(|it| {
            it.kind() == ErrorKind::OutOfRange && it.to_string().contains("skip_missed")
        })
    });
    let (tell, notices) = mpsc::channel();
    let skipping = config
        .clone()
        .skip_missed()
        .on_notice(move |it| tell.send(it.clone()).unwrap());
    let handled = work_off(node.reader(skipping)).len() as u64;
    let missed = notices.try_iter().map(|it| {
        if let Notice::Missed(_, records) = it {
            records
        } else {
            0
        }
    });
    assert_eq!(handled + missed.sum::<u64>(), 20 * 32);
    assert_eq!(work_off(node.reader(config)), []);
}

#[test]
fn a_following_worker_waits_an_outage_out() {
    let mut node = Cluster::new(1).shards(1).started();
    let (tell, notices) = mpsc::channel();
    node.wait_until_led();
    let config = worker().follow().timeout(Duration::from_secs(2));
    let mut reader = node.reader(config.on_notice(move |it| _ = tell.send(it.kind())));
    node.kill(1);
    let waiting = thread::spawn(move || places(&reader.receive().unwrap().unwrap()));
    assert_eq!(notices.recv_timeout(PATIENCE), Ok("unavailable"));
    node.start_node(1);
    node.append(0..1);
    assert_eq!(waiting.join().unwrap(), [(0, 0)]);
}

#[test]
fn a_shard_that_is_down_stops_neither_workers_nor_producers() {
    let mut set = Cluster::by_hand(3)
        .with("cluster.election = false")
        .started();
    set.append(0..1);
    set.wait_until_equal();
    set.kill(set.leader(0));
    let mut readers =
        [worker(), ReaderConfig::all().cursor("all")].map(|it| set.reader(it.follow()));
    for reader in &mut readers {
        let shards = [(); 2].map(|()| reader.next_record().unwrap().unwrap().shard.0);
        assert_eq!(BTreeSet::from(shards), [1, 2].into());
        reader.commit().unwrap();
    }
    // A fixed leader stays in the metadata, so the producer has to try it once.
    let config = ProducerConfig::new().timeout(Duration::from_secs(3));
    let producer = Producer::connect(set.addresses(), &config).unwrap();
    let acks = (0..30).filter_map(|_| producer.send("x".into()).unwrap().wait().ok());
    assert!(acks.count() >= 28);
}

#[test]
fn short_lived_producers_without_keys_use_all_shards() {
    let node = Cluster::new(1).shards(2).started();
    node.wait_until_led();
    let send = |_| {
        node.producer_of("default")
            .send("x".into())
            .unwrap()
            .wait()
            .unwrap()
            .shard
            .0
    };
    assert_eq!(BTreeSet::from_iter((0..40).map(send)), [0, 1].into());
}

#[test]
fn the_command_leaves_its_group_when_its_pipe_closes() {
    let node = Cluster::new(1).shards(1).started();
    node.append(0..5);
    let mut command = node.command("read --group billing --follow");
    command.stdout(std::io::pipe().unwrap().1);
    let mut process = Process::start(&mut command).unwrap();
    // Another test's child may hold the pipe for a moment, so the first write may pass.
    let mut end = 5;
    wait_until("it ends", || {
        node.append(end..end + 1);
        end += 1;
        process.ended().is_some()
    });
    assert_eq!(cursors(&node).workers(0, "billing").unwrap(), 0);
    assert!(!rest_of(&mut node.reader(worker())).is_empty());
    succeeds(node.command("cursor delete billing"));
}

#[test]
fn a_program_that_only_polls_reaches_the_end() {
    let node = Cluster::new(1).shards(2).started();
    node.append(0..3);
    for (config, records) in [
        (ReaderConfig::new(0), 3),
        (ReaderConfig::all(), 6),
        (worker(), 6),
    ] {
        let (mut reader, mut found) = (node.reader(config), 0);
        wait_until("the end comes", || {
            let list = reader.receive_within(Duration::ZERO).unwrap();
            list.map(|it| found += it.len()).is_none()
        });
        assert_eq!(found, records);
    }
}

#[test]
fn many_timeouts_during_an_outage_leave_no_stale_end() {
    let node = Cluster::new(1).shards(1).started();
    node.append(0..1);
    let mut reader = node.reader(ReaderConfig::new(0));
    assert_eq!(rest_of(&mut reader).len(), 1);
    node.signal_all(libc::SIGSTOP);
    let mut timeouts = 0;
    wait_until("30 calls time out", || {
        timeouts += reader.receive_within(MOMENT).unwrap().iter().count();
        timeouts == 30
    });
    node.signal_all(libc::SIGCONT);
    node.wait_until_led();
    thread::sleep(10 * MOMENT);
    node.append(1..2);
    assert_eq!(rest_of(&mut reader).len(), 1);
}

#[test]
fn the_command_commits_within_a_batch_that_a_slow_pipe_holds_up() {
    let node = Cluster::new(1).shards(1).started();
    let producer = node.producer_of("default");
    let mut batch = producer.transaction(0);
    (0..1000).for_each(|_| batch.push(NewRecord::new("x".repeat(499))));
    batch.commit().unwrap();
    let (mut pipe, output) = std::io::pipe().unwrap();
    let _process = Process::start(node.command("read --group billing").stdout(output)).unwrap();
    let (cursors, mut lines) = (cursors(&node), 0);
    wait_until("the cursor passes what has left the pipe", || {
        if lines < 700 {
            pipe.read_exact(&mut [0; 2500]).unwrap();
            lines += 5;
        }
        let offset = cursors.get(0, "billing").unwrap().offset.0;
        assert!(offset <= lines, "{offset} lines are not read yet");
        offset > 200
    });
}
