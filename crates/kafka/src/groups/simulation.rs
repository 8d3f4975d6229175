//! Rival coordinators on one simulated log, with lost, late and refused calls, and with trims.
//!
//! The checker knows only what clients were told. An offset that is fetched must be that of the
//! last commit that was acknowledged before, or of a later one. A member that was told that it has
//! left must never commit again.

use super::tests::{claim_of, join_of, surroundings};
use super::*;
use std::collections::{BTreeMap, BTreeSet};

const GROUPS: [&str; 3] = ["a", "b", "c"];
const PLACE: Place = Place { stream: 1, log: 4 };

struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        ((mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb) >> 33) as usize % bound
    }
}

#[derive(Default)]
struct Log {
    records: Vec<Record>,
    start: u64,
    mark: u64,
    ignores_conditions: bool,
}

impl Log {
    fn carry_out(&mut self, call: Call, random: &mut Random) -> Outcome {
        let (end, epoch) = (self.records.len() as u64, 1);
        match call {
            Call::FindStart => Outcome::Found(self.mark.max(self.start)),
            Call::FindEnd => Outcome::Found(end),
            Call::Read(from) if from < self.start => Outcome::Failed,
            Call::Read(from) => {
                let offset = end.min(from + 1 + random.below(40) as u64);
                let records = self.records[from as usize..offset as usize].to_vec();
                Outcome::Read(records, Position { offset, epoch })
            }
            Call::Append(at, _) if at.offset != end && !self.ignores_conditions => Outcome::Failed,
            Call::Append(_, records) if random.below(12) == 0 => Outcome::NoSpace(records),
            Call::Append(_, records) => {
                self.records.extend(records);
                let offset = self.records.len() as u64;
                Outcome::Appended(Position { offset, epoch })
            }
            Call::Mark(offset) => {
                self.mark = offset;
                // Whole segments go, so the start may lie anywhere before the mark.
                self.start = self
                    .start
                    .max(offset.saturating_sub(random.below(9) as u64));
                Outcome::Marked
            }
        }
    }
}

/// What a client waits for.
enum Asked {
    Join,
    Sync(Claim),
    /// The offset, and whether its member had left by then.
    Commit(i64, bool),
    /// The offset that was acknowledged when it asked.
    Offsets(i64),
    Leave(String),
}

/// The clients of one group. They commit one at a time, with rising offsets.
#[derive(Default)]
struct Clients {
    /// Every member that has ever had an assignment.
    members: Vec<Claim>,
    joined: Option<Claim>,
    left: BTreeSet<String>,
    sent: i64,
    acknowledged: i64,
    is_committing: bool,
}

#[derive(Default)]
struct World {
    now_ms: u64,
    log: Log,
    tenures: BTreeMap<u64, Tenure>,
    /// Calls on their way to the log, and outcomes on their way back. Each names its tenure.
    calls: Vec<(u64, Call)>,
    outcomes: Vec<(u64, Outcome)>,
    /// Tenure, group and question of each ticket.
    asked: BTreeMap<Ticket, (u64, usize, Asked)>,
    clients: [Clients; 3],
    last_number: u64,
    checks: usize,
}

impl World {
    fn step(&mut self, random: &mut Random) -> Result<(), String> {
        self.now_ms += random.below(120) as u64;
        self.last_number += 1;
        let some = self
            .tenures
            .keys()
            .nth(random.below(self.tenures.len().max(1)))
            .copied();
        match (random.below(200), some) {
            (0..3, _) | (_, None) if self.tenures.len() < 3 => {
                let around = Surroundings {
                    is_mirrored: random.below(2) == 0,
                    rewrite_bytes: 8_000 << random.below(4),
                    batch_bytes: 3_000,
                    ..surroundings()
                };
                self.tenures.insert(self.last_number, Tenure::new(around));
            }
            (3, Some(id)) => self.end(id),
            (4..60, Some(id)) => self.ask(id, random),
            (60..130, _) if !self.calls.is_empty() => {
                let (id, call) = self.calls.swap_remove(random.below(self.calls.len()));
                let outcome = self.log.carry_out(call, random);
                let is_lost = random.below(80) == 0;
                self.outcomes
                    .push((id, if is_lost { Outcome::Failed } else { outcome }));
            }
            _ if !self.outcomes.is_empty() => {
                let (id, outcome) = self.outcomes.swap_remove(random.below(self.outcomes.len()));
                match self
                    .tenures
                    .get_mut(&id)
                    .map(|it| it.on_outcome(self.now_ms, outcome))
                {
                    Some(Err(End::ForeignRecords)) => return Err("foreign records".to_owned()),
                    Some(Err(End::Failed)) => self.end(id),
                    _ => {}
                }
            }
            _ => {}
        }
        let mut answers = Vec::new();
        for (id, tenure) in &mut self.tenures {
            tenure.on_time(self.now_ms);
            self.calls
                .extend(tenure.next_call().map(|call| (*id, call)));
            answers.extend(tenure.take_answers());
        }
        answers
            .into_iter()
            .try_for_each(|(ticket, answer)| self.judge(ticket, answer))
    }

    /// Its call may still reach the log.
    fn end(&mut self, id: u64) {
        self.tenures.remove(&id);
        for (_, (_, group, asked)) in self.asked.extract_if(.., |_, it| it.0 == id) {
            self.clients[group].is_committing &= !matches!(asked, Asked::Commit(..));
        }
    }

    fn ask(&mut self, id: u64, random: &mut Random) {
        let group = random.below(GROUPS.len());
        let clients = &mut self.clients[group];
        // Mostly the newest member, but also those before it.
        let member = clients
            .members
            .iter()
            .rev()
            .nth(random.below(5).saturating_sub(3))
            .cloned();
        let (asked, request) = match (random.below(20), clients.joined.take(), member) {
            (_, Some(claim), _) => {
                let sync = Sync {
                    claim: claim.clone(),
                    ..Sync::default()
                };
                (Asked::Sync(claim), Request::Sync(sync))
            }
            (0, ..) => (
                Asked::Join,
                join_of("", &format!("m{}", self.last_number), None),
            ),
            (1, _, Some(claim)) => (
                Asked::Leave(claim.member.clone()),
                Request::Leave(vec![claim]),
            ),
            (2..14, _, member) if !clients.is_committing => {
                (clients.sent, clients.is_committing) = (clients.sent + 1, true);
                let claim = member
                    .filter(|_| random.below(3) > 0)
                    .unwrap_or(claim_of("", -1));
                let asked = Asked::Commit(clients.sent, clients.left.contains(&claim.member));
                (
                    asked,
                    Request::Commit(claim, vec![(PLACE, clients.sent, String::new())]),
                )
            }
            _ => (Asked::Offsets(clients.acknowledged), Request::Offsets),
        };
        self.asked.insert(self.last_number, (id, group, asked));
        let tenure = self.tenures.get_mut(&id).unwrap();
        tenure.handle(self.now_ms, self.last_number, GROUPS[group], request);
    }

    fn judge(&mut self, ticket: Ticket, answer: Answer) -> Result<(), String> {
        let (_, group, asked) = self.asked.remove(&ticket).ok_or("two answers")?;
        let clients = &mut self.clients[group];
        clients.is_committing &= !matches!(asked, Asked::Commit(..));
        match (asked, answer) {
            (Asked::Commit(_, true), Ok(_)) => return Err("a member that left commits".into()),
            (Asked::Commit(offset, _), Ok(_)) => clients.acknowledged = offset,
            (Asked::Offsets(least), Ok(Reply::Offsets(found))) => {
                let offset = found.first().map_or(0, |it| it.1.offset);
                self.checks += usize::from(least > 0);
                if !(least..=clients.sent).contains(&offset) {
                    return Err(format!("lost commit: {offset} after {least}"));
                }
            }
            (Asked::Join, Ok(Reply::Joined(it))) => {
                clients.joined = Some(claim_of(&it.member, it.generation));
            }
            (Asked::Sync(claim), Ok(_)) => clients.members.push(claim),
            (Asked::Leave(member), Ok(Reply::Each(all))) if all == [Ok(())] => {
                clients.left.insert(member);
            }
            _ => {}
        }
        Ok(())
    }
}

fn run(seed: u64, ignores_conditions: bool) -> Result<World, String> {
    let (mut world, mut random) = (World::default(), Random(seed));
    world.log.ignores_conditions = ignores_conditions;
    (0..600).try_for_each(|_| world.step(&mut random))?;
    Ok(world)
}

#[test]
fn rival_coordinators_lose_no_commit() {
    let (mut checks, mut trims, mut leaves) = (0, 0, 0);
    for seed in 0..2_000 {
        let world = run(seed, false).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        checks += world.checks;
        trims += usize::from(world.log.start > 0);
        leaves += world.clients.iter().map(|it| it.left.len()).sum::<usize>();
    }
    assert!(
        checks > 20_000 && trims > 500 && leaves > 100,
        "{checks} {trims} {leaves}"
    );
}

#[test]
fn without_the_condition_of_the_appends_a_commit_is_lost() {
    let is_lost = |seed| run(seed, true).is_err_and(|why| why.starts_with("lost commit"));
    assert!((0..200).filter(|seed| is_lost(*seed)).count() >= 10);
}
