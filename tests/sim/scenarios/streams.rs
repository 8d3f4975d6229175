//! A log of the pool, frame by frame: requests that meet a change of its tag, and leases.

use super::confirming::judge;
use super::lockstep::Lockstep;
use crate::set::tenants::{claim_event, key, label, tag_event};
use millrace::shard::event::BlocksWanted;
use millrace::shard::{Event, Request, Role};
use millrace::types::Epoch;
use millrace::wire::body::Body;
use millrace::wire::code::Code;
use millrace::wire::cursors::ClaimKind::{self, Attend, Release, Take};
use millrace::wire::streams::{LogKind, TagChange, TagOrder};

/// Node 1 leads the stream with id 1, which has one record.
pub fn stream() -> Lockstep {
    let mut set = Lockstep::of(3, LogKind::Pool);
    set.run_until("node 1 leads", |set| set.status(1).role == Role::Leader);
    set.order(1, label(1, None));
    set.run_for(500_000);
    set.stream = Some(key(1));
    set.commit_record(1);
    set
}

impl Lockstep {
    pub fn order(&mut self, stamp: u64, change: TagChange) -> Request {
        self.order_at(1, stamp, change)
    }

    pub fn order_at(&mut self, node: u32, stamp: u64, change: TagChange) -> Request {
        let (stream, epoch_floor) = (self.stream.take(), Epoch(0));
        let request = self.ask(node, |it| {
            tag_event(
                it,
                TagOrder {
                    stamp,
                    epoch_floor,
                    change,
                },
            )
        });
        self.stream = stream;
        request
    }

    /// Appends far more than fits into so many files on the `full` nodes.
    pub fn overfill(&mut self, full: &[u32], files: usize, burst: usize) {
        for node in full {
            self.node(*node).disk.options_mut().most_files = Some(files);
        }
        for _ in 0..64 / burst {
            (0..burst).for_each(|_| _ = self.append_value(1, &vec![0; 600_000], None));
            self.settle();
        }
    }

    /// Repeats an order as a client does, for at most 3 s. Returns its last refusal.
    fn insist(&mut self, change: TagChange) -> Result<(), Option<Code>> {
        let mut request = self.order(2, change);
        let mut refusal = None;
        for _ in 0..60 {
            self.run_for(50_000);
            match self.answer(request) {
                Some(Body::TagOk(_)) => return Ok(()),
                Some(_) => (refusal, request) = (self.code(request), self.order(2, change)),
                None => {}
            }
        }
        Err(refusal)
    }

    fn recreate(&mut self) {
        self.order(2, TagChange::Free(1));
        self.order(3, label(3, None));
    }

    fn code(&self, request: Request) -> Option<Code> {
        Some(self.refusal(request)?.0)
    }

    /// Whether a node grants a claim, or without a kind a commit.
    fn grants(&mut self, node: u32, kind: Option<ClaimKind>, holder: u64) -> bool {
        let request = self.ask(node, |it| claim_event(it, kind, holder, 1));
        self.settle();
        matches!(
            self.answer(request),
            Some(Body::CursorOk(_) | Body::ClaimOk(_))
        )
    }
}

#[test]
fn a_deposed_leader_tells_no_tag() {
    let mut set = stream();
    set.depose_node_1();
    let orders = [set.order(2, TagChange::Probe), set.order(2, label(2, None))];
    set.settle();
    judge(
        orders.iter().all(|it| set.answer(*it).is_none()),
        "it answers alone",
    );
}

#[test]
fn a_queued_append_does_not_reach_the_next_stream() {
    let mut set = stream();
    set.node(1).is_disk_stalled = true;
    for _ in 0..20 {
        set.append_value(1, &vec![0; 600_000], None);
    }
    set.recreate();
    let late = set.append(1, None);
    set.settle();
    assert_eq!(set.answer(late), None, "it waits behind the delete");
    set.node(1).is_disk_stalled = false;
    set.run_for(500_000);
    judge(
        set.code(late).is_some() && set.status(1).committed_offset.0 == 21,
        "it is appended",
    );
}

#[test]
fn a_waiting_read_gets_no_record_of_the_next_stream() {
    let mut set = stream();
    set.run_for(500_000);
    let reads = [1, 2].map(|node| set.read_committed(node, 1, 60_000));
    set.recreate();
    set.settle();
    set.stream = Some(key(3));
    set.commit_record(1);
    set.run_for(500_000);
    judge(
        reads.iter().all(|it| set.code(*it).is_some()),
        "the old reader is not refused",
    );
}

#[test]
fn a_lagging_replica_does_not_deny_a_new_stream() {
    let mut set = stream();
    set.cut_off(3);
    set.recreate();
    set.settle();
    let old = set.read_committed(1, 0, 0);
    set.stream = Some(key(3));
    let new = set.read_committed(3, 0, 0);
    set.settle();
    assert_eq!(
        [set.code(old), set.code(new)],
        [Code::NoSuchStream, Code::NotReady].map(Some)
    );
}

#[test]
fn an_order_trims_only_once_it_is_committed() {
    for change in [label(1, Some(1)), TagChange::Free(1)] {
        let mut set = stream();
        for _ in 0..24 {
            set.append_value(1, &vec![0; 600_000], None);
            set.settle();
        }
        // The followers still confirm their leader.
        (2..=3).for_each(|it| set.node(it).is_disk_stalled = true);
        set.order(2, change);
        set.run_for(200_000);
        judge(set.status(1).log_start_offset.0 == 0, "records are gone");
        (2..=3).for_each(|it| set.node(it).is_disk_stalled = false);
        set.run_until("the trim", |set| set.status(1).log_start_offset.0 > 0);
    }
}

#[test]
fn a_delete_or_a_lower_limit_ends_full_disks() {
    for full in [&[2, 3][..], &[1, 2, 3], &[1]] {
        for change in [TagChange::Free(1), label(1, Some(1))] {
            for burst in [1, 32] {
                let mut set = stream();
                set.overfill(full, 4, burst);
                assert_eq!(set.insist(change), Ok(()), "{full:?} {change:?} {burst}");
                set.run_until("space", |set| (1..=3).all(|it| !set.status(it).is_full));
            }
        }
    }
}

#[test]
fn an_order_reaches_followers_that_took_more_than_fits() {
    for change in [TagChange::Free(1), label(1, Some(1))] {
        let mut set = stream();
        for count in 0..26 {
            for node in [2, 3] {
                set.node(node).disk.options_mut().most_files = Some(4);
                // They accept two rolls before they find the disk full.
                set.node(node).is_disk_stalled = (17..25).contains(&count);
            }
            set.append_value(1, &vec![0; 600_000], None);
            set.settle();
        }
        assert!(set.status(1).high_watermark < set.status(1).log_end);
        assert_eq!(set.insist(change), Ok(()), "{change:?}");
    }
}

#[test]
fn an_order_that_frees_nothing_is_told_of_the_full_disks() {
    for change in [TagChange::Probe, TagChange::Free(9), label(1, None)] {
        let mut set = stream();
        set.overfill(&[2, 3], 3, 8);
        assert_eq!(set.insist(change), Err(Some(Code::NoSpace)));
        assert_eq!(set.status(1).log_start_offset.0, 0);
    }
}

#[test]
fn a_shard_changes_its_worker_after_a_release_or_a_lease() {
    let mut set = stream();
    assert!(set.grants(1, Some(Take), 1));
    let blocks = set.status(1).log_end;
    for _ in 0..2 {
        assert!(set.grants(1, Some(Attend), 1));
        set.run_for(9_000_000);
        judge(!set.grants(1, Some(Take), 2), "the lease still runs");
    }
    assert_eq!(set.status(1).log_end, blocks, "idle workers write nothing");
    let leader = set.depose_node_1();
    set.run_for(9_000_000);
    judge(
        !set.grants(leader, Some(Take), 2),
        "a new leader counts from its election",
    );
    set.run_for(1_100_000);
    assert!(set.grants(leader, Some(Take), 2));
    assert!(!set.grants(leader, None, 1) && set.grants(leader, None, 2));
    assert!(set.grants(leader, Some(Release), 2) && set.grants(leader, Some(Take), 3));
}

#[test]
fn a_backup_gets_many_small_blocks_in_one_answer() {
    let mut set = stream();
    let (first, max_bytes) = (set.status(1).log_end, 1 << 20);
    (0..20).for_each(|_| set.commit_record(1));
    set.stream = None;
    set.ask(1, |request| {
        Event::Blocks(BlocksWanted {
            request,
            first,
            max_bytes,
        })
    });
    set.settle();
    assert_eq!(set.payload_bytes, 20 * 4096);
}

#[test]
fn a_search_on_a_hung_disk_is_refused() {
    let mut set = stream();
    set.run_for(1_500_000);
    set.node(2).is_disk_stalled = true;
    let search = set.ask(2, |request| Event::Find {
        request,
        timestamp: 0,
    });
    set.run_for(6_000_000);
    judge(
        set.code(search) == Some(Code::NotReady),
        "the search has no deadline",
    );
    set.node(2).is_disk_stalled = false;
    set.settle();
    assert_eq!(
        set.code(search),
        Some(Code::NotReady),
        "it is answered once"
    );
}
