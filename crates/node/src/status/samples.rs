//! Parts of a healthy node's status, which unit tests change and combine.

use super::{CoreReport, Counters, LinkStatus, LinkView, LogStatus, Role, Snapshot};
use crate::status_json::{ListedNode, Status, tests::primary};
use millrace_wire::types::{BlockNo, Buckets, Epoch, LogId, NodeId, Offset, OriginId, ShardId};
use std::sync::Arc;

pub(crate) fn document(kind: &str, node: u32, members: &[(u32, &str)]) -> Status {
    let real = primary();
    let member = |(node, address): &(u32, &str)| ListedNode {
        node: *node,
        address: (*address).to_owned(),
        ..real.members[0].clone()
    };
    Status {
        kind: kind.to_owned(),
        node,
        members: members.iter().map(member).collect(),
        ..real
    }
}

pub(crate) fn node(report: CoreReport) -> Snapshot {
    Snapshot {
        kept: Vec::new(),
        bucket_shortage: None,
        kafka_refusals: Vec::new(),
        uncleaned: Default::default(),
        resources: None,
        withheld: Vec::new(),
        started_blank: false,
        waits_for_cluster: false,
        lost_member_list: None,
        bucket: Arc::default(),
        status: document("mesh", 1, &[]),
        shards: Vec::new(),
        cores: vec![Arc::new(report)],
    }
}

pub(crate) fn shard(role: Role) -> LogStatus {
    LogStatus {
        tag: None,
        workers: Default::default(),
        roster: None,
        obstacle: None,
        cursors: Vec::new(),
        size: Default::default(),
        log: LogId {
            origin: OriginId(7),
            shard: ShardId(0),
        },
        role,
        leader: Some(NodeId(1)),
        epoch: Epoch(1),
        open_epoch: Some(Epoch(1)),
        log_start: BlockNo(0),
        log_start_offset: Offset(0),
        high_watermark: BlockNo(1),
        durable_end: BlockNo(1),
        log_end: BlockNo(1),
        durable_offset: Offset(1),
        committed_offset: Offset(1),
        is_full: false,
        disk_waits_us: None,
        verified_end: BlockNo(1),
        following: None,
        append_latency: Buckets::default(),
        waits_for: None,
        doubt: None,
        failed: String::new(),
        recovered_end: None,
        last_epoch: Epoch(0),
        damage: Default::default(),
        counters: Counters::default(),
        catch_up_bytes_per_s: 0,
        catches_up: false,
        starved_us: None,
        catch_up_left_us: None,
        producer_memory_us: None,
        granted: Default::default(),
        links: Vec::new(),
        star: Default::default(),
    }
}

pub(crate) fn link(peer: u32, status: LinkStatus, since_us: u64) -> LinkView {
    LinkView {
        peer: NodeId(peer),
        status,
        cause: String::new(),
        cause_kind: Default::default(),
        diverged_at: None,
        since_us,
        last_error: String::new(),
        lag_records: 0,
        lag_bytes: None,
        lag_us: None,
        credit_records: 0,
        credit_bytes: 0,
        account: Default::default(),
        sent: BlockNo(1),
        matched: BlockNo(1),
        lag_percentiles_us: [0; 3],
        lag_buckets: Buckets::default(),
        lag_blocks: 0,
        connections: 1,
        sent_bytes: 0,
        queued_bytes: 0,
    }
}
