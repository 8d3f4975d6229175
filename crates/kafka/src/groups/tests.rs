//! Tests of one coordinator on a log without rivals: sessions, takeovers, branches and limits.
//!
//! The errors of single requests are compared with those of Kafka itself, in `tests/slow/kafka`.

use super::*;
use crate::limits::{FIRST_JOIN_MS, GROUP_EXPIRY_MS, REWRITE_BYTES};
use std::collections::BTreeMap;

const PLACE: Place = Place { stream: 1, log: 4 };
const SESSION_MS: u64 = 10_000;

pub fn surroundings() -> Surroundings {
    Surroundings {
        epochs: [(3, 1), (4, 1)].into(),
        own_log: 3,
        streams: [1].into(),
        grown: BTreeMap::new(),
        is_mirrored: false,
        allows_pieces: true,
        batch_bytes: 1 << 20,
        rewrite_bytes: REWRITE_BYTES,
        memory_bytes: 64 << 20,
    }
}

pub fn claim_of(member: &str, generation: i32) -> Claim {
    let (member, instance) = (member.to_owned(), None);
    Claim {
        member,
        instance,
        generation,
    }
}

pub fn join_of(member: &str, new_id: &str, instance: Option<&str>) -> Request {
    Request::Join(Join {
        member: member.to_owned(),
        new_id: new_id.to_owned(),
        asks_for_id: false,
        protocol_type: "consumer".to_owned(),
        profile: Profile {
            instance: instance.map(str::to_owned),
            session_ms: SESSION_MS,
            rebalance_ms: 2 * SESSION_MS,
            protocols: vec![("range".to_owned(), "\0\0\0\0\0\x01\0\x01t".into())],
            ..Profile::default()
        },
    })
}

struct Rig {
    tenure: Tenure,
    log: Vec<Record>,
    mark: u64,
    is_full: bool,
    now_ms: u64,
    tickets: Ticket,
    answers: BTreeMap<Ticket, Answer>,
}

impl Rig {
    fn new() -> Rig {
        let mut rig = Rig {
            tenure: Tenure::new(surroundings()),
            log: Vec::new(),
            mark: 0,
            is_full: false,
            now_ms: 1_000,
            tickets: 0,
            answers: BTreeMap::new(),
        };
        rig.pass(0);
        rig
    }

    /// A stable group `g` in generation 1, whose members `a` and `b` have their own names as
    /// assignments. `a` leads, and is static.
    fn stable() -> Rig {
        let mut rig = Rig::new();
        rig.send("g", join_of("", "a", Some("first")));
        rig.send("g", join_of("", "b", None));
        rig.pass(FIRST_JOIN_MS);
        let assignments = vec![("a".into(), "a".into()), ("b".into(), "b".into())];
        for member in ["a", "b"] {
            let (claim, assignments) = (claim_of(member, 1), assignments.clone());
            let synced = rig.ask(Request::Sync(Sync {
                claim,
                assignments,
                ..Sync::default()
            }));
            assert!(matches!(synced, Ok(Reply::Synced(.., own)) if own == member));
        }
        rig
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.tenure.on_time(self.now_ms);
        while let Some(call) = self.tenure.next_call() {
            let end = |log: &[Record]| Position {
                offset: log.len() as u64,
                epoch: 1,
            };
            let outcome = match call {
                Call::FindStart => Outcome::Found(self.mark),
                Call::FindEnd => Outcome::Found(self.log.len() as u64),
                Call::Read(from) => {
                    Outcome::Read(self.log[from as usize..].to_vec(), end(&self.log))
                }
                Call::Append(_, records) if self.is_full => Outcome::NoSpace(records),
                Call::Append(_, records) => {
                    let bytes = records.iter().map(|it| it.key.len() + it.value.len());
                    assert!(bytes.sum::<usize>() < surroundings().batch_bytes);
                    self.log.extend(records);
                    Outcome::Appended(end(&self.log))
                }
                Call::Mark(offset) => {
                    self.mark = offset;
                    Outcome::Marked
                }
            };
            self.tenure.on_outcome(self.now_ms, outcome).unwrap();
        }
        self.answers.extend(self.tenure.take_answers());
    }

    fn take_over(&mut self, around: Surroundings) {
        self.tenure = Tenure::new(around);
        self.pass(0);
    }

    fn send(&mut self, group: &str, request: Request) -> Ticket {
        self.tickets += 1;
        self.tenure
            .handle(self.now_ms, self.tickets, group, request);
        self.pass(0);
        self.tickets
    }

    fn ask_of(&mut self, group: &str, request: Request) -> Answer {
        let ticket = self.send(group, request);
        self.answers.remove(&ticket).expect("an answer")
    }

    fn ask(&mut self, request: Request) -> Answer {
        self.ask_of("g", request)
    }

    fn beat(&mut self, member: &str) -> Option<Error> {
        self.ask(Request::Heartbeat(claim_of(member, 1))).err()
    }

    fn commit(&mut self, member: &str, offset: i64) -> Option<Error> {
        let offsets = vec![(PLACE, offset, String::new())];
        self.ask(Request::Commit(claim_of(member, 1), offsets))
            .err()
    }

    fn offset(&mut self) -> (Commit, Standing) {
        let Ok(Reply::Offsets(mut all)) = self.ask(Request::Offsets) else {
            panic!("no offsets");
        };
        all.pop()
            .map(|(_, commit, standing)| (commit, standing))
            .unwrap()
    }
}

#[test]
fn a_new_coordinator_needs_no_rebalance_and_restarts_the_sessions() {
    let mut rig = Rig::stable();
    rig.now_ms += 10 * SESSION_MS;
    rig.take_over(surroundings());
    let written = rig.log.len();
    rig.pass(SESSION_MS - 1);
    assert_eq!([rig.beat("a"), rig.beat("b")], [None, None]);
    assert_eq!(rig.log.len(), written, "heartbeats write nothing");
}

#[test]
fn an_expelled_member_cannot_commit_at_the_next_coordinator() {
    let mut rig = Rig::stable();
    rig.pass(SESSION_MS - 1);
    rig.beat("a");
    rig.pass(1);
    rig.take_over(surroundings());
    assert_eq!(rig.commit("b", 5), Some(Error::UnknownMemberId));
    assert_eq!(
        (rig.commit("a", 6), rig.beat("a")),
        (None, Some(Error::RebalanceInProgress))
    );
}

#[test]
fn a_restarted_static_leader_keeps_its_assignment_and_fences_its_old_self() {
    let mut rig = Rig::stable();
    let Ok(Reply::Joined(joined)) = rig.ask(join_of("", "c", Some("first"))) else {
        panic!("it must not wait");
    };
    assert_eq!(
        (joined.generation, &joined.leader[..], joined.members.len()),
        (1, "a", 0)
    );
    rig.take_over(surroundings());
    let old = Claim {
        instance: Some("first".into()),
        ..claim_of("a", 1)
    };
    assert_eq!(
        rig.ask(Request::Heartbeat(old)),
        Err(Error::FencedInstanceId)
    );
    let synced = rig.ask(Request::Sync(Sync {
        claim: claim_of("c", 1),
        ..Sync::default()
    }));
    assert!(matches!(synced, Ok(Reply::Synced(.., own)) if own == "a"));
    assert_eq!(rig.beat("b"), None);
}

#[test]
fn a_member_that_beats_but_never_joins_is_left_out_in_the_end() {
    let mut rig = Rig::stable();
    let joining = rig.send("g", join_of("a", "", Some("first")));
    for _ in 0..4 {
        assert!(!rig.answers.contains_key(&joining));
        assert_eq!(rig.beat("b"), Some(Error::RebalanceInProgress));
        rig.pass(SESSION_MS / 2);
    }
    assert!(matches!(&rig.answers[&joining], Ok(Reply::Joined(it)) if it.members.len() == 1));
}

#[test]
fn a_new_branch_expels_the_members_and_makes_their_offsets_stale() {
    let epochs = [(3, 1), (4, 1 << 16 | 1)].into();
    let branched = Surroundings {
        epochs,
        ..surroundings()
    };
    for is_takeover in [false, true] {
        let mut rig = Rig::stable();
        assert_eq!(rig.commit("a", 150), None);
        match is_takeover {
            true => rig.take_over(branched.clone()),
            false => rig.tenure.set_surroundings(branched.clone()),
        }
        assert_eq!(rig.commit("a", 160), Some(Error::UnknownMemberId));
        let (commit, standing) = rig.offset();
        assert_eq!((commit.offset, standing), (150, Standing::Stale));
        rig.ask(Request::Cap(vec![(PLACE, commit.epoch, 100)]))
            .unwrap();
        rig.take_over(branched.clone());
        let (commit, standing) = rig.offset();
        assert_eq!((commit.offset, standing), (100, Standing::Sound));
    }
}

#[test]
fn loading_stays_short_however_many_commits_there_were() {
    let mut rig = Rig::stable();
    // A commit takes a block of 4 KiB.
    let count = 7 * REWRITE_BYTES / 2 / 4096;
    for offset in 0..count {
        assert_eq!(rig.commit("a", offset as i64), None);
    }
    assert!(rig.log.len() - (rig.mark as usize) < count / 3);
    rig.take_over(surroundings());
    assert_eq!(
        (rig.offset().0.offset, rig.beat("b")),
        (count as i64 - 1, None)
    );
}

#[test]
fn a_full_table_refuses_new_groups_until_empty_ones_are_old() {
    let mut rig = Rig::new();
    let commit = |rig: &mut Rig, group: &str| {
        let offsets = (0..1024).map(|log| (Place { stream: 1, log }, 1, "x".repeat(4096)));
        rig.ask_of(group, Request::Commit(claim_of("", -1), offsets.collect()))
            .err()
    };
    let refused = (0..).find(|number| commit(&mut rig, &format!("g{number}")).is_some());
    // Each group takes a little more than 4 MiB, and new ones may fill 56.
    assert_eq!(refused, Some(14));
    rig.pass(GROUP_EXPIRY_MS - 1);
    assert_eq!(
        [commit(&mut rig, "new"), commit(&mut rig, "g0")],
        [Some(Error::PolicyViolation), None]
    );
    rig.pass(1);
    assert_eq!(commit(&mut rig, "new"), None);
    rig.take_over(surroundings());
    assert!(matches!(rig.ask(Request::List), Ok(Reply::Listed(all)) if all.len() == 2));
}

#[test]
fn a_thousand_members_with_long_subscriptions_outlive_their_coordinator() {
    let (mut rig, mut noise) = (Rig::new(), 1_u64);
    for number in 0..1000 {
        let Request::Join(mut join) = join_of("", &format!("m{number}"), None) else {
            unreachable!();
        };
        // Java's subscription to 200 topics has 18 KB. The noise makes the entry exceed a batch.
        let mut subscription = vec![b't'; 16_000];
        subscription.resize_with(18_000, || {
            noise = noise
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (noise >> 56) as u8
        });
        join.profile.protocols[0].1 = subscription.into();
        rig.send("g", Request::Join(join));
    }
    rig.pass(FIRST_JOIN_MS);
    let (claim, before) = (claim_of("m0", 1), rig.log.len());
    let sync = Sync {
        claim,
        ..Sync::default()
    };
    rig.ask(Request::Sync(sync)).unwrap();
    assert!(rig.log.len() > before + 1, "the entry has several pieces");
    rig.take_over(surroundings());
    assert_eq!([rig.beat("m0"), rig.beat("m999")], [None, None]);

    // A coordinator that dies between the pieces has not written the entry.
    rig.log.truncate(before + 1);
    rig.take_over(surroundings());
    assert_eq!(rig.beat("m0"), Some(Error::UnknownMemberId));
}

#[test]
fn until_an_upgrade_is_finalized_a_group_must_fit_into_a_batch() {
    let mut rig = Rig::new();
    rig.take_over(Surroundings {
        allows_pieces: false,
        ..surroundings()
    });
    let Request::Join(mut join) = join_of("", "a", None) else {
        unreachable!();
    };
    join.profile.protocols[0].1 = vec![0; surroundings().batch_bytes].into();
    let refused = rig.ask(Request::Join(join.clone()));
    assert_eq!(refused, Err(Error::GroupMaxSizeReached));
    rig.tenure.set_surroundings(surroundings());
    let joining = rig.send("g", Request::Join(join));
    rig.pass(FIRST_JOIN_MS);
    assert!(matches!(rig.answers[&joining], Ok(Reply::Joined(_))));
}

#[test]
fn without_space_members_go_on_and_their_commits_are_stored_later() {
    let mut rig = Rig::stable();
    assert_eq!(rig.commit("a", 5), None);
    rig.is_full = true;
    rig.take_over(surroundings());
    for offset in [6, 7] {
        assert_eq!(rig.commit("a", offset), Some(Error::RequestTimedOut));
        assert_eq!(rig.offset().0.offset, offset);
    }
    let joined = rig.ask(join_of("", "c", Some("first")));
    assert!(matches!(joined, Ok(Reply::Joined(_))));
    rig.is_full = false;
    rig.pass(1_000);
    rig.take_over(surroundings());
    assert_eq!((rig.offset().0.offset, rig.beat("c")), (7, None));
}

#[test]
fn only_a_group_that_is_older_than_a_partition_stands_at_its_start() {
    let (mut rig, added) = (Rig::new(), Place { stream: 1, log: 5 });
    let commit = |rig: &mut Rig, group| {
        let request = Request::Commit(claim_of("", -1), vec![(PLACE, 7, String::new())]);
        assert_eq!(rig.ask_of(group, request), Ok(Reply::Done));
    };
    commit(&mut rig, "stopped");
    commit(&mut rig, "running");
    let grown = Surroundings {
        grown: [(1, (rig.now_ms, vec![added]))].into(),
        ..surroundings()
    };
    rig.tenure.set_surroundings(grown.clone());
    rig.pass(3_600_000);
    commit(&mut rig, "running");
    commit(&mut rig, "new");
    rig.take_over(grown);
    for (group, offsets) in [
        ("stopped", &[7, 0][..]),
        ("running", &[7, 0]),
        ("new", &[7]),
    ] {
        let Ok(Reply::Offsets(found)) = rig.ask_of(group, Request::Offsets) else {
            panic!("no offsets of {group}");
        };
        assert!(found.iter().map(|it| &it.1.offset).eq(offsets), "{group}");
    }
}

#[test]
fn a_log_with_a_foreign_record_gets_no_append() {
    let mut tenure = Tenure::new(surroundings());
    tenure.next_call();
    tenure.on_outcome(0, Outcome::Found(0)).unwrap();
    assert_eq!(tenure.next_call(), Some(Call::Read(0)));
    let tea = Record {
        key: Vec::new(),
        value: b"tea".to_vec(),
    };
    let read = Outcome::Read(vec![tea], Position::default());
    assert_eq!(tenure.on_outcome(0, read), Err(End::ForeignRecords));
}
