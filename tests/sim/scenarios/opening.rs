//! A single node whose disk completes one operation at a time, so a test can ask in between.

use millrace::shard::{Action, Event, LogSettings, ReplicatedLog, Request, Role};
use millrace::types::{
    ConnectionId, Epoch, Level, LogId, NodeId, Offset, OriginId, ReadLevel, ShardId, Time,
};
use millrace::wire::body::Body;
use millrace::wire::code::Code;
use millrace::wire::record::{BatchBuilder, Record};

use crate::parts::buffers::SimBuffers;
use crate::parts::disk::{Disk, DiskOptions};
use crate::parts::rng::Rng;

const SEGMENT_BYTES: u64 = 2 << 20;
const NOW: Time = Time(1_000_000);
const REQUEST: Request = Request {
    connection: ConnectionId(1),
    correlation: 1,
};

struct Single {
    shard: ReplicatedLog,
    disk: Disk,
    buffers: SimBuffers,
    replies: Vec<Body>,
}

impl Single {
    fn on(disk: Disk) -> Single {
        let (node, origin, shard) = (NodeId(1), OriginId(7), ShardId(0));
        let mut config =
            LogSettings::with_defaults(node, node, LogId { origin, shard }, vec![node]);
        config.new_member = true;
        config.wal.segment_bytes = SEGMENT_BYTES;
        let mut single = Single {
            shard: ReplicatedLog::new(config, disk.files(), NOW),
            disk,
            buffers: SimBuffers::new(256 << 20),
            replies: Vec::new(),
        };
        single.tell(Event::Timer);
        single
    }

    fn tell(&mut self, event: Event) {
        self.shard.handle(NOW, event, &mut self.buffers);
        while let Some(action) = self.shard.poll_action(NOW, &mut self.buffers) {
            match action {
                Action::Disk(op) => _ = self.disk.submit(op, &mut self.buffers),
                Action::Release(buffer) => self.buffers.release(buffer),
                Action::Reply { body, .. } => self.replies.push(body),
                _ => {}
            }
        }
    }

    /// Completes one disk operation. Returns false if there is none.
    fn step(&mut self) -> bool {
        let Some(ticket) = self.disk.in_flight().next().map(|op| op.ticket()) else {
            return false;
        };
        let (ticket, result) = self.disk.complete(ticket, &mut self.buffers);
        self.tell(Event::Disk { ticket, result });
        true
    }
}

/// The kill has lost the high watermark. It is back only when the new epoch's first block commits.
#[test]
fn a_new_leader_does_not_end_a_read_before_it_knows_its_high_watermark() {
    let mut node = Single::on(Disk::new(DiskOptions::sound(SEGMENT_BYTES), 1));
    while node.step() {}
    let mut batch = BatchBuilder::new();
    batch.push(&Record::new(1, b"one"));
    batch.push(&Record::new(1, b"two"));
    let batch = batch.finish();
    let append = Event::Append {
        request: REQUEST,
        level: Level::Quorum,
        timeout_ms: 1000,
        buffer: node.buffers.put(&batch).expect("room"),
        start: 0,
        len: batch.len(),
        condition: None,
        attempt: Default::default(),
    };
    node.tell(append);
    while node.replies.is_empty() {
        assert!(node.step());
    }
    assert!(matches!(node.replies[..], [Body::AppendOk(_)]));

    let mut node = Single::on(node.disk.kill(&mut Rng::new(1)));
    while node.shard.role() != Role::Leader {
        assert!(node.step());
    }
    let read = |node: &mut Single| {
        node.tell(Event::Read {
            request: REQUEST,
            offset: Offset(0),
            max_bytes: 1 << 20,
            wait_ms: 0,
            level: ReadLevel::Committed,
            last_epoch: Epoch(0),
        });
        node.tell(Event::Timer);
        while node.step() {}
        node.replies.pop()
    };
    let early = read(&mut node);
    assert!(
        matches!(&early, Some(Body::Error(it)) if it.code == Code::NotReady.number()),
        "{early:?}"
    );
    assert!(matches!(read(&mut node), Some(Body::ReadOk(_))));
}
