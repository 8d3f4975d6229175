//! The members of one group, and the rebalance by which they agree on a generation.
//!
//! ```text
//! Empty -> Joining --all have joined, or time is up--> Syncing --the leader assigns--> Stable
//!             ^---------------- a member comes, goes or changes its topics ---------------'
//! ```
//!
//! The rules and the order of the checks are Kafka's. A group is stored when it gets assignments
//! and when it loses a member. So a new coordinator needs no rebalance, and knows who is expelled.

use super::{ALLOCATION_BYTES, map_bytes};
use super::{Answers, Claim, Description, Join, Joined, Profile, Reply, Shown, Sync, Ticket};
use crate::errors::Error;
use crate::fields::Reader;
use crate::limits::FIRST_JOIN_MS;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// What a member takes in memory besides its texts and its place in the map: the allocations of its
/// id, instance, client id, host, protocols and assignment, and the texts of a UUID and a host.
const MEMBER_BYTES: usize = 8 * ALLOCATION_BYTES + 80;
/// The same for a protocol. Bytes that are shared have a second allocation.
const PROTOCOL_BYTES: usize = size_of::<(String, Bytes)>() + 4 * ALLOCATION_BYTES;

/// What the log keeps of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    pub protocol_type: String,
    pub protocol: String,
    pub leader: String,
    pub generation: i32,
    pub is_stable: bool,
    /// Id, profile and assignment.
    pub members: Vec<(String, Profile, Bytes)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Empty,
    /// It ends at `until_ms`, or from `earliest_ms` on once all have joined.
    Joining {
        earliest_ms: u64,
        until_ms: u64,
    },
    Syncing,
    Stable,
}

#[derive(Debug)]
struct Member {
    profile: Profile,
    assignment: Bytes,
    heard_ms: u64,
    /// Its request that waits for the others. A session does not end meanwhile.
    waiting: Option<Ticket>,
    /// It is expelled unless it has asked for its assignment by then.
    sync_by_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Members {
    phase: Phase,
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: String,
    all: BTreeMap<String, Member>,
    /// Ids that were given out and not used yet, each with the time at which it expires.
    promised: BTreeMap<String, u64>,
    needs_saving: bool,
}

/// What a change of a group needs besides the group.
pub(super) struct Turn<'a> {
    pub now_ms: u64,
    pub answers: &'a mut Answers,
    /// The bytes to which the members may grow.
    pub room: usize,
}

impl Profile {
    fn subscription(&self, protocol: &str) -> Option<&Bytes> {
        let found = self.protocols.iter().find(|(name, _)| name == protocol);
        found.map(|(_, subscription)| subscription)
    }

    fn bytes(&self) -> usize {
        let protocols = self
            .protocols
            .iter()
            .map(|it| PROTOCOL_BYTES + it.0.len() + it.1.len());
        let instance = self.instance.as_ref().map_or(0, String::len);
        // The id begins with one of the two names.
        MEMBER_BYTES + 2 * (instance + self.client_id.len()) + protocols.sum::<usize>()
    }
}

impl Members {
    /// The group as a new coordinator finds it. Every session starts again.
    pub(super) fn restored(saved: Saved, turn: &mut Turn<'_>) -> Members {
        let member = |(id, profile, assignment)| {
            let new = Member::new(profile, turn.now_ms);
            (id, Member { assignment, ..new })
        };
        let mut members = Members {
            generation: saved.generation,
            protocol_type: saved.protocol_type,
            protocol: saved.protocol,
            leader: saved.leader,
            all: saved.members.into_iter().map(member).collect(),
            ..Members::default()
        };
        if !members.all.is_empty() {
            members.phase = Phase::Stable;
            if !saved.is_stable {
                members.rebalance(turn);
            }
        }
        members
    }

    pub fn saved(&self) -> Saved {
        let all = self.all.iter();
        let all = all.map(|(id, it)| (id.clone(), it.profile.clone(), it.assignment.clone()));
        Saved {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            generation: self.generation,
            is_stable: self.phase == Phase::Stable,
            members: all.collect(),
        }
    }

    pub fn take_need_to_save(&mut self) -> bool {
        std::mem::take(&mut self.needs_saving)
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether nothing can expire.
    pub fn is_idle(&self) -> bool {
        self.phase == Phase::Empty && self.promised.is_empty()
    }

    /// At least its size in memory, and in the log.
    pub fn bytes(&self) -> usize {
        let all = self
            .all
            .values()
            .map(|it| it.profile.bytes() + it.assignment.len());
        let names = [&self.protocol_type, &self.protocol, &self.leader];
        let names = names.into_iter().chain(self.promised.keys());
        let names = names.filter(|it| it.capacity() > 0);
        let texts = all.chain(names.map(|it| ALLOCATION_BYTES + it.capacity()));
        map_bytes(&self.all) + map_bytes(&self.promised) + texts.sum::<usize>()
    }

    /// Frees the node that an emptied map keeps.
    pub fn shrink(&mut self) {
        if self.all.is_empty() {
            self.all.clear();
        }
        if self.promised.is_empty() {
            self.promised.clear();
        }
    }

    pub(super) fn join(&mut self, ticket: Ticket, join: Join, turn: &mut Turn<'_>) {
        if let Err(error) = self.try_join(ticket, join, turn) {
            turn.answers.now.push((ticket, Err(error)));
        }
    }

    fn try_join(&mut self, ticket: Ticket, join: Join, turn: &mut Turn<'_>) -> Result<(), Error> {
        let holder = join
            .profile
            .instance
            .as_ref()
            .and_then(|it| self.holder_of(it));
        let own = holder.cloned().unwrap_or_else(|| join.member.clone());
        if !self.suits(&join, &own) {
            return Err(Error::InconsistentGroupProtocol);
        }
        let before = self.all.get(&own).map_or(0, |it| it.profile.bytes());
        let growth = join.profile.bytes().saturating_sub(before);
        // The last eighth is for the assignments.
        if growth > 0 && self.bytes() + growth > turn.room / 8 * 7 {
            return Err(Error::GroupMaxSizeReached);
        }
        if join.member.is_empty() {
            if !own.is_empty() {
                self.replace(ticket, own, join, turn);
            } else if join.asks_for_id && join.profile.instance.is_none() {
                let expires_ms = turn.now_ms + join.profile.session_ms;
                self.promised.insert(join.new_id.clone(), expires_ms);
                turn.answers
                    .now
                    .push((ticket, Ok(Reply::IdGiven(join.new_id))));
            } else {
                self.admit(ticket, join.new_id.clone(), join, turn);
            }
            return Ok(());
        }
        if own == join.member && self.promised.remove(&own).is_some() {
            self.admit(ticket, own, join, turn);
            return Ok(());
        }
        self.check_member(&join.member, join.profile.instance.as_ref())?;
        let member = self.all.get_mut(&own).expect("it was checked");
        member.heard_ms = turn.now_ms;
        let is_same = member.profile.protocols == join.profile.protocols;
        // A stable group's leader joins to ask for a rebalance. Any other has lost an answer.
        let may_repeat =
            self.phase == Phase::Syncing || self.phase == Phase::Stable && own != self.leader;
        if is_same && may_repeat {
            let joined = Reply::Joined(self.joined(&own));
            turn.answers.now.push((ticket, Ok(joined)));
        } else {
            let instance = member.profile.instance.take();
            member.profile = Profile {
                instance,
                ..join.profile
            };
            self.await_others(ticket, &own, turn);
        }
        Ok(())
    }

    /// Whether the joiner and all other members have a protocol in common.
    fn suits(&self, join: &Join, own: &str) -> bool {
        let others = || {
            self.all
                .iter()
                .filter(|it| it.0 != own)
                .map(|it| &it.1.profile)
        };
        let is_common = |name: &str| others().all(|it| it.subscription(name).is_some());
        !join.protocol_type.is_empty()
            && (self.all.is_empty() || join.protocol_type == self.protocol_type)
            && join
                .profile
                .protocols
                .iter()
                .any(|(name, _)| is_common(name))
    }

    fn holder_of(&self, instance: &String) -> Option<&String> {
        let mut all = self.all.iter();
        let found = all.find(|(_, it)| it.profile.instance.as_ref() == Some(instance));
        found.map(|(id, _)| id)
    }

    fn check_member(&self, id: &String, instance: Option<&String>) -> Result<(), Error> {
        match instance.map(|it| self.holder_of(it)) {
            Some(Some(holder)) if holder != id => Err(Error::FencedInstanceId),
            None | Some(Some(_)) if self.all.contains_key(id) => Ok(()),
            _ => Err(Error::UnknownMemberId),
        }
    }

    /// Checks that the member is in the present generation, and renews its session.
    fn hear(&mut self, claim: &Claim, now_ms: u64) -> Result<&mut Member, Error> {
        self.check_member(&claim.member, claim.instance.as_ref())?;
        if claim.generation != self.generation {
            return Err(Error::IllegalGeneration);
        }
        let member = self.all.get_mut(&claim.member).expect("it was checked");
        member.heard_ms = now_ms;
        Ok(member)
    }

    fn admit(&mut self, ticket: Ticket, id: String, join: Join, turn: &mut Turn<'_>) {
        if self.all.is_empty() {
            (self.protocol_type, self.leader) = (join.protocol_type, id.clone());
        }
        let first_ms = turn.now_ms + FIRST_JOIN_MS;
        self.phase = match self.phase {
            Phase::Empty => Phase::Joining {
                earliest_ms: first_ms,
                until_ms: turn.now_ms + join.profile.rebalance_ms.max(FIRST_JOIN_MS),
            },
            Phase::Joining {
                earliest_ms,
                until_ms,
            } if earliest_ms > turn.now_ms => {
                let earliest_ms = first_ms;
                Phase::Joining {
                    earliest_ms,
                    until_ms,
                }
            }
            other => other,
        };
        self.all
            .insert(id.clone(), Member::new(join.profile, turn.now_ms));
        self.await_others(ticket, &id, turn);
    }

    /// A static member has restarted. It gets a new id, and if possible its old assignment.
    fn replace(&mut self, ticket: Ticket, old: String, join: Join, turn: &mut Turn<'_>) {
        let mut member = self.all.remove(&old).expect("it holds the instance");
        member.end_wait(Error::FencedInstanceId, turn);
        let [before, after] = [&member.profile, &join.profile]
            .map(|it| it.subscription(&self.protocol).map(|it| topics_in(it)));
        let is_same = before == after;
        let new = Member {
            assignment: member.assignment,
            ..Member::new(join.profile, turn.now_ms)
        };
        self.all.insert(join.new_id.clone(), new);
        // With the old leader's id in its answer, a restarted leader does not assign again.
        let joined = self.joined(&join.new_id);
        if self.leader == old {
            self.leader.clone_from(&join.new_id);
        }
        self.needs_saving = true;
        if self.phase == Phase::Stable && is_same && self.choose_protocol() == self.protocol {
            turn.answers.held.push((ticket, Ok(Reply::Joined(joined))));
        } else {
            self.await_others(ticket, &join.new_id, turn);
        }
    }

    fn await_others(&mut self, ticket: Ticket, id: &str, turn: &mut Turn<'_>) {
        self.rebalance(turn);
        let member = self.all.get_mut(id).expect("it is a member");
        member.end_wait(Error::RebalanceInProgress, turn);
        member.waiting = Some(ticket);
        self.complete_join(turn);
    }

    fn rebalance(&mut self, turn: &mut Turn<'_>) {
        if matches!(self.phase, Phase::Syncing | Phase::Stable) {
            for member in self.all.values_mut() {
                member.end_wait(Error::RebalanceInProgress, turn);
                member.sync_by_ms = None;
            }
            self.phase = Phase::Joining {
                earliest_ms: 0,
                until_ms: turn.now_ms + self.rebalance_ms(),
            };
        }
    }

    fn rebalance_ms(&self) -> u64 {
        self.all
            .values()
            .map(|it| it.profile.rebalance_ms)
            .max()
            .unwrap_or(0)
    }

    /// Starts the next generation, if it is time.
    fn complete_join(&mut self, turn: &mut Turn<'_>) {
        let Phase::Joining {
            earliest_ms,
            until_ms,
        } = self.phase
        else {
            return;
        };
        let has_joined = |it: &Member| it.waiting.is_some();
        let has_all = self.promised.is_empty() && self.all.values().all(has_joined);
        if turn.now_ms < until_ms && !(has_all && turn.now_ms >= earliest_ms) {
            return;
        }
        let count = self.all.len();
        // A static member stays until its session ends.
        self.all
            .retain(|_, it| has_joined(it) || it.profile.instance.is_some());
        self.needs_saving |= self.all.len() < count || self.all.is_empty();
        if !self.all.get(&self.leader).is_some_and(has_joined) {
            match self.all.iter().find(|it| has_joined(it.1)) {
                Some((id, _)) => self.leader.clone_from(id),
                None if self.all.is_empty() => self.leader.clear(),
                None => return,
            }
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.choose_protocol();
        self.phase = if self.all.is_empty() {
            Phase::Empty
        } else {
            Phase::Syncing
        };
        let sync_by_ms = Some(turn.now_ms + self.rebalance_ms());
        for id in Vec::from_iter(self.all.keys().cloned()) {
            let joined = Reply::Joined(self.joined(&id));
            let member = self.all.get_mut(&id).expect("it was listed");
            member.sync_by_ms = sync_by_ms;
            if let Some(ticket) = member.waiting.take() {
                member.heard_ms = turn.now_ms;
                turn.answers.now.push((ticket, Ok(joined)));
            }
        }
    }

    /// Each member votes for its best protocol among those that all know.
    fn choose_protocol(&self) -> String {
        let profiles = || self.all.values().map(|it| &it.profile);
        let mut common: BTreeMap<&String, usize> = BTreeMap::new();
        for (name, _) in profiles().take(1).flat_map(|it| &it.protocols) {
            if profiles().all(|it| it.subscription(name).is_some()) {
                common.insert(name, 0);
            }
        }
        for profile in profiles() {
            let best = profile
                .protocols
                .iter()
                .find(|it| common.contains_key(&it.0));
            if let Some(votes) = best.and_then(|it| common.get_mut(&it.0)) {
                *votes += 1;
            }
        }
        let winner = common.into_iter().max_by_key(|(_, votes)| *votes);
        winner.map(|(name, _)| name.clone()).unwrap_or_default()
    }

    fn joined(&self, id: &str) -> Joined {
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            member: id.to_owned(),
            members: if id == self.leader {
                self.shown(true)
            } else {
                Vec::new()
            },
        }
    }

    /// Subscriptions are shown only once a protocol `is_agreed`.
    fn shown(&self, is_agreed: bool) -> Vec<Shown> {
        let content = |it: Option<&Bytes>| it.filter(|_| is_agreed).cloned().unwrap_or_default();
        let show = |(id, member): (&String, &Member)| Shown {
            id: id.clone(),
            instance: member.profile.instance.clone(),
            client_id: member.profile.client_id.clone(),
            host: member.profile.host.clone(),
            subscription: content(member.profile.subscription(&self.protocol)),
            assignment: member.assignment.clone(),
        };
        self.all.iter().map(show).collect()
    }

    pub(super) fn sync(&mut self, ticket: Ticket, sync: Sync, turn: &mut Turn<'_>) {
        if let Err(error) = self.try_sync(ticket, sync, turn) {
            turn.answers.now.push((ticket, Err(error)));
        }
    }

    fn try_sync(&mut self, ticket: Ticket, sync: Sync, turn: &mut Turn<'_>) -> Result<(), Error> {
        let differs = sync
            .protocol_type
            .is_some_and(|it| it != self.protocol_type)
            || sync.protocol.is_some_and(|it| it != self.protocol);
        let phase = self.phase;
        let member = self.hear(&sync.claim, turn.now_ms)?;
        if differs {
            return Err(Error::InconsistentGroupProtocol);
        }
        if matches!(phase, Phase::Joining { .. }) {
            return Err(Error::RebalanceInProgress);
        }
        member.end_wait(Error::RebalanceInProgress, turn);
        (member.waiting, member.sync_by_ms) = (Some(ticket), None);
        if phase == Phase::Syncing && sync.claim.member == self.leader {
            let mut given = BTreeMap::from_iter(sync.assignments);
            let before: usize = self.all.values().map(|it| it.assignment.len()).sum();
            let after: usize = given.values().map(Bytes::len).sum();
            if after > before && self.bytes() + after - before > turn.room {
                self.all
                    .values_mut()
                    .for_each(|it| it.end_wait(Error::GroupMaxSizeReached, turn));
                self.rebalance(turn);
                return Ok(());
            }
            for (id, member) in &mut self.all {
                member.assignment = given.remove(id).unwrap_or_default();
            }
            (self.phase, self.needs_saving) = (Phase::Stable, true);
        }
        if self.phase == Phase::Stable {
            for member in self.all.values_mut() {
                if let Some(ticket) = member.waiting.take() {
                    member.heard_ms = turn.now_ms;
                    let (kind, protocol) = (self.protocol_type.clone(), self.protocol.clone());
                    let synced = Reply::Synced(kind, protocol, member.assignment.clone());
                    turn.answers.held.push((ticket, Ok(synced)));
                }
            }
        }
        Ok(())
    }

    pub fn heartbeat(&mut self, claim: &Claim, now_ms: u64) -> Result<(), Error> {
        self.hear(claim, now_ms)?;
        match self.phase {
            Phase::Joining { .. } => Err(Error::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Whether this client may commit. One outside any generation may, if the group is empty.
    pub fn check_commit(&mut self, claim: &Claim, now_ms: u64) -> Result<(), Error> {
        if claim.generation < 0 && self.phase == Phase::Empty {
            return Ok(());
        }
        self.hear(claim, now_ms)?;
        match self.phase {
            Phase::Syncing => Err(Error::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// A tool may name a static member by its instance alone.
    pub(super) fn leave(&mut self, claim: &Claim, turn: &mut Turn<'_>) -> Result<(), Error> {
        if self.promised.remove(&claim.member).is_none() {
            let holder = claim.instance.as_ref().and_then(|it| self.holder_of(it));
            let id = holder
                .filter(|_| claim.member.is_empty())
                .unwrap_or(&claim.member)
                .clone();
            self.check_member(&id, claim.instance.as_ref())?;
            self.expel(|one, _| *one == id, turn);
        }
        self.complete_join(turn);
        Ok(())
    }

    pub(super) fn expel_all(&mut self, turn: &mut Turn<'_>) {
        self.expel(|_, _| true, turn);
        self.complete_join(turn);
    }

    fn expel(&mut self, goes: impl Fn(&String, &Member) -> bool, turn: &mut Turn<'_>) {
        let gone = Vec::from_iter(self.all.extract_if(.., |id, member| goes(id, member)));
        if !gone.is_empty() {
            self.needs_saving = true;
            self.rebalance(turn);
        }
        for (_, mut member) in gone {
            member.end_wait(Error::UnknownMemberId, turn);
        }
    }

    /// Ends the sessions and waits that are over.
    pub(super) fn on_time(&mut self, turn: &mut Turn<'_>) {
        let now_ms = turn.now_ms;
        self.promised.retain(|_, expires_ms| *expires_ms > now_ms);
        let is_over = |_: &String, it: &Member| {
            let ends_ms = it.heard_ms + it.profile.session_ms;
            it.waiting.is_none() && now_ms >= ends_ms.min(it.sync_by_ms.unwrap_or(u64::MAX))
        };
        self.expel(is_over, turn);
        self.complete_join(turn);
    }

    /// Those of the topics that a member may read. None if the members are no consumers.
    pub fn read_among<'a>(&self, mut topics: BTreeSet<&'a str>) -> Option<BTreeSet<&'a str>> {
        if !self.all.is_empty() && self.protocol_type != "consumer" {
            return None;
        }
        let mut read = BTreeSet::new();
        for (_, subscription) in self.all.values().flat_map(|it| &it.profile.protocols) {
            let list = topics_in(subscription);
            let is_listed = |topic: &&str| {
                let has_topic = |list: &Vec<_>| list.binary_search(&topic.as_bytes()).is_ok();
                list.as_ref().is_none_or(has_topic)
            };
            read.extend(topics.extract_if(.., is_listed));
        }
        Some(read)
    }

    pub fn describe(&self, with_members: bool) -> Description {
        let is_stable = self.phase == Phase::Stable;
        Description {
            state: match self.phase {
                Phase::Empty => "Empty",
                Phase::Joining { .. } => "PreparingRebalance",
                Phase::Syncing => "CompletingRebalance",
                Phase::Stable => "Stable",
            },
            protocol_type: self.protocol_type.clone(),
            protocol: if is_stable {
                self.protocol.clone()
            } else {
                String::new()
            },
            members: if with_members {
                self.shown(is_stable)
            } else {
                Vec::new()
            },
        }
    }
}

impl Member {
    fn new(profile: Profile, now_ms: u64) -> Member {
        Member {
            profile,
            assignment: Bytes::new(),
            heard_ms: now_ms,
            waiting: None,
            sync_by_ms: None,
        }
    }

    fn end_wait(&mut self, error: Error, turn: &mut Turn<'_>) {
        if let Some(ticket) = self.waiting.take() {
            self.heard_ms = turn.now_ms;
            turn.answers.now.push((ticket, Err(error)));
        }
    }
}

/// The topics of a consumer's subscription, sorted: it has a version, then a list of strings.
fn topics_in(subscription: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut from, mut topics) = (Reader(subscription), Vec::new());
    let _version = from.i16()?;
    for _ in 0..from.i32()? {
        let len = from.i16()?;
        topics.push(from.nullable(len.into())??);
    }
    topics.sort_unstable();
    Some(topics)
}
