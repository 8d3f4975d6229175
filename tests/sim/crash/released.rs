//! A log without a star has the same segments as in the first release, `f92b274`, but for the epoch
//! that a segment's first batch names, and the CRCs that cover it.
//!
//! A single node runs a fixed script with producers, rolls, retention, a kill and clean stops. The
//! expected CRCs come from running this script at that commit. The checkpoint and the run after the
//! kill differ from that release, and are not compared. `tests/data` has whole directories of the
//! releases, which `tests/node` opens.

use crate::parts::buffers::SimBuffers;
use crate::parts::disk::{Disk, DiskOptions};
use crate::parts::rng::Rng;
use millrace::limits::{BLOCK_HEADER, DISK_ALIGNMENT};
use millrace::shard::{Action, Event, FileName, LogSettings, ReplicatedLog, Request};
use millrace::types::{ConnectionId, Level, LogId, NodeId, OriginId, ShardId, Time};
use millrace::wire::body::Body;
use millrace::wire::record::{BatchBuilder, Record};

const SEGMENT_BYTES: u64 = 256 << 10;
const APPENDS: u32 = 100;
/// The first segment's name and the CRC of all segments, after each run up to the kill.
const RELEASED: [(u64, u32); 2] = [(0, 3859419180), (43, 3781300567)];

struct Node {
    log: ReplicatedLog,
    disk: Disk,
    buffers: SimBuffers,
    now: Time,
    acks: u32,
}

impl Node {
    fn start(disk: Disk, now: Time, reuses_files: bool) -> Node {
        let (node, origin, shard) = (NodeId(1), OriginId(1), ShardId(0));
        let mut settings =
            LogSettings::with_defaults(node, node, LogId { origin, shard }, vec![node]);
        settings.wal.segment_bytes = SEGMENT_BYTES;
        settings.wal.reuses_files = reuses_files;
        settings.wal.max_block_bytes = 16 << 10;
        settings.wal.max_batch_bytes = 8 << 10;
        settings.wal.retention.trim_bytes = Some(4 * SEGMENT_BYTES);
        let mut node = Node {
            log: ReplicatedLog::new(settings, disk.files(), now),
            disk,
            buffers: SimBuffers::new(256 << 20),
            now,
            acks: 0,
        };
        node.tell(Event::Timer);
        node
    }

    /// Delivers an event 10 ms later, and completes all I/O that follows from it.
    fn tell(&mut self, mut event: Event) {
        self.now = self.now.plus_us(10_000);
        loop {
            self.log.handle(self.now, event, &mut self.buffers);
            while let Some(action) = self.log.poll_action(self.now, &mut self.buffers) {
                match action {
                    Action::Disk(op) => _ = self.disk.submit(op, &mut self.buffers),
                    Action::Release(buffer) => self.buffers.release(buffer),
                    Action::Reply { body, .. } => {
                        assert!(matches!(body, Body::AppendOk(_)), "{body:?}");
                        self.acks += 1;
                    }
                    _ => {}
                }
            }
            let Some(ticket) = self.disk.in_flight().next().map(|op| op.ticket()) else {
                return;
            };
            let (ticket, result) = self.disk.complete(ticket, &mut self.buffers);
            event = Event::Disk { ticket, result };
        }
    }

    /// Three producers take turns with a client that has no producer id.
    fn append(&mut self, number: u32) {
        let mut batch = BatchBuilder::new();
        if !number.is_multiple_of(4) {
            batch.producer((number % 4).into(), 0, number / 4);
        }
        let value = vec![number as u8; number as usize * 977 % 7_000];
        batch.push(&Record::new(number.into(), &value).with_key(b"key"));
        let bytes = batch.finish();
        let buffer = self.buffers.put(&bytes).expect("the pool is large");
        self.tell(Event::Append {
            condition: None,
            attempt: Default::default(),
            request: Request {
                connection: ConnectionId(1),
                correlation: number.into(),
            },
            level: Level::Quorum,
            timeout_ms: 1_000,
            buffer,
            start: 0,
            len: bytes.len(),
        });
        self.tell(Event::Timer);
    }
}

/// The page at `index` of a file, with zeros for that epoch and its CRCs.
fn comparable(page: &[u8], index: usize) -> Vec<u8> {
    let mut page = page.to_vec();
    if page.starts_with(b"MRSG") {
        page[8..12].fill(0);
        page[40..44].fill(0);
    } else if page.starts_with(b"MRBK") {
        page[8..20].fill(0);
        if index == 1 {
            page[BLOCK_HEADER..][8..12].fill(0);
            page[BLOCK_HEADER..][50..54].fill(0);
        }
    }
    page
}

/// The first segment's name, the CRC of all segments, and the CRC of the checkpoint.
fn summary(disk: &Disk) -> (u64, u32, u32) {
    let crc = |names: &[FileName]| {
        let mut hasher = crc32fast::Hasher::new();
        for name in names {
            let pages = disk.content(*name).expect("it is listed");
            for index in 0..pages.len() as usize / DISK_ALIGNMENT {
                let page = comparable(pages.page(index), index);
                // Backwards, or a page with its own CRC could cancel itself out.
                hasher.update(&Vec::from_iter(page.into_iter().rev()));
            }
        }
        hasher.finalize()
    };
    let names = Vec::from_iter(disk.segments().map(|it| FileName::Segment(it.0)));
    let (first, _) = disk.segments().next().expect("a segment");
    (first.0, crc(&names), crc(&[FileName::Checkpoint]))
}

/// The summary after each of three runs. The second ends with a kill.
fn summaries(appends: u32, reuses_files: bool) -> Vec<(u64, u32, u32)> {
    let mut disk = Disk::new(DiskOptions::sound(SEGMENT_BYTES), 1);
    let mut found = Vec::new();
    for run in 0..3 {
        let mut node = Node::start(disk, Time(u64::from(run + 1) * 10_000_000), reuses_files);
        (run * appends..(run + 1) * appends).for_each(|number| node.append(number));
        assert_eq!(node.acks, appends);
        if run != 1 {
            node.tell(Event::Stop);
        }
        disk = node.disk.kill(&mut Rng::new(1));
        found.push(summary(&disk));
    }
    assert_eq!(disk.reuses() > 0, reuses_files);
    found
}

#[test]
fn a_log_without_a_star_has_the_segments_of_the_first_release() {
    let found = summaries(APPENDS, false);
    assert_eq!([0, 1].map(|run| (found[run].0, found[run].1)), RELEASED);
}

#[test]
fn reused_files_leave_no_trace_after_a_clean_stop() {
    let [zeroed, reused] = [false, true].map(|reuses| summaries(4 * APPENDS, reuses));
    assert_ne!(reused[1], zeroed[1], "a kill leaves leftovers");
    assert_eq!((reused[0], reused[2]), (zeroed[0], zeroed[2]));
}
