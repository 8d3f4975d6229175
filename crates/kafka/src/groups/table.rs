//! All groups with their offsets, as one coordinator has decided them.
//!
//! A request changes the table at once, and marks the entries that the log must get. An answer that
//! rests on an entry is held until `tenure.rs` has written them.
//!
//! An offset must not outlive its records. A promotion, a restore, a recovery or a salvage gives a
//! log a new *branch*: the upper 16 bits of its epochs. The table then expels the members, so that
//! they ask for their offsets again, and calls the older commits stale until they are capped.
//!
//! A group that is older than a topic's added partitions stands at their start. In Kafka it would
//! have no offset there, and by default skip the records that came before its next rebalance.

use super::members::{Members, Turn};
use super::offsets::Offsets;
use super::stored::{Change, GroupEntry, Record};
use super::{ALLOCATION_BYTES, map_bytes};
use super::{Answer, Answers, Claim, Commit, Description, Join, Reply, Request, Standing, Ticket};
use crate::errors::Error;
use crate::limits::{GROUP_EXPIRY_MS, ORPHAN_MS, SESSION_MS};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// What a group's entry takes of a batch, besides its name and its members.
const ENTRY_BYTES: usize = 256;
/// How often a full table looks for expired groups while none is due, milliseconds.
const EXPIRY_SEARCH_MS: u64 = 1_000;
/// A group counts as older than a partition for so much longer. That allows for wrong clocks, and
/// for the time until the coordinator hears of the partition.
const GROWTH_SLACK_MS: u64 = 60_000;

/// A partition. A topic that is created again has another stream id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub stream: u64,
    pub log: u16,
}

/// What the coordinator's node knows of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// The open epoch of each log that has a leader.
    pub epochs: BTreeMap<u16, u32>,
    /// The log of the groups.
    pub own_log: u16,
    /// The ids of all streams.
    pub streams: BTreeSet<u64>,
    /// For each stream that has gained partitions: when it last did, and all that it has gained.
    pub grown: BTreeMap<u64, (u64, Vec<Place>)>,
    /// Whether a star has further sites.
    pub is_mirrored: bool,
    /// Whether a group's entry may exceed a batch (`pieces.rs`).
    pub allows_pieces: bool,
    /// The largest batch.
    pub batch_bytes: usize,
    /// The least bytes of changes after which all entries are written again.
    pub rewrite_bytes: usize,
    /// The memory of all groups.
    pub memory_bytes: usize,
}

#[derive(Debug, Default)]
struct Group {
    members: Members,
    offsets: Offsets,
    used_ms: u64,
}

impl Group {
    /// At least its size in memory, and about that in the log, where each entry has the name.
    fn bytes(&self, name: &str) -> usize {
        let own = size_of::<Group>() + 2 * ALLOCATION_BYTES;
        let names = (1 + self.offsets.all().len()) * name.len();
        let as_active = match self.members.is_idle() {
            true => 0,
            false => 3 * size_of::<String>() + ALLOCATION_BYTES + name.len(),
        };
        own + names + as_active + self.offsets.bytes() + self.members.bytes()
    }

    fn set(&mut self, place: Place, commit: Option<Commit>) {
        self.used_ms = self.used_ms.max(commit.as_ref().map_or(0, |it| it.at_ms));
        self.offsets.set(place, commit);
    }

    fn places(&self) -> impl Iterator<Item = Place> {
        self.offsets.all().iter().map(|it| it.0)
    }
}

fn branch(epoch: u32) -> u32 {
    epoch >> 16
}

/// See the module.
#[derive(Debug, Default)]
pub struct Table {
    groups: BTreeMap<String, Box<Group>>,
    /// The groups in which something can expire.
    active: BTreeSet<String>,
    /// The entries that the log lacks: a group's own, or one of its offsets.
    unwritten: BTreeSet<(String, Option<Place>)>,
    /// The memory of the groups, without the map's own.
    bytes: usize,
    /// No group has expired before this time.
    next_expiry_ms: u64,
    /// The last known epoch of each log.
    epochs: BTreeMap<u16, u32>,
    around: Surroundings,
    now_ms: u64,
    pub(super) answers: Answers,
}

/// Builds a table from the records of the log.
#[derive(Debug, Default)]
pub(super) struct Loader {
    table: Table,
    /// The groups with members come last, because their sessions begin then.
    entries: BTreeMap<String, GroupEntry>,
}

impl Loader {
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Begin => {}
            Change::Group(name, Some(entry)) if !entry.members.members.is_empty() => {
                self.entries.insert(name, entry);
            }
            Change::Group(name, Some(entry)) => {
                self.entries.remove(&name);
                self.table.restore(&name, entry);
            }
            Change::Group(name, None) => {
                self.entries.remove(&name);
                self.table.remove(&name);
            }
            Change::Offset(name, _, None) if !self.table.groups.contains_key(&name) => {}
            Change::Offset(name, place, commit) => {
                self.table.change(&name, |it, _| it.set(place, commit));
            }
        }
    }

    pub fn finish(self, around: Surroundings, now_ms: u64) -> Table {
        let mut table = Table {
            now_ms,
            ..self.table
        };
        let own_branch = around.epochs.get(&around.own_log).copied().map(branch);
        for (name, entry) in self.entries {
            let has_branched = own_branch != Some(branch(entry.epoch));
            table.restore(&name, entry);
            if has_branched {
                table.change(&name, |group, turn| group.members.expel_all(turn));
            }
        }
        table.set_surroundings(around);
        table
    }
}

impl Table {
    fn restore(&mut self, name: &str, entry: GroupEntry) {
        self.change(name, |group, turn| {
            group.used_ms = group.used_ms.max(entry.used_ms);
            group.members = Members::restored(entry.members, turn);
        });
    }

    pub(super) fn set_surroundings(&mut self, around: Surroundings) {
        let (mut has_branched, mut first_seen) = (false, BTreeSet::new());
        for (&log, &epoch) in &around.epochs {
            match self.epochs.insert(log, epoch) {
                Some(before) => has_branched |= branch(before) != branch(epoch),
                None => _ = first_seen.insert(log),
            }
        }
        self.around = around;
        if !has_branched && first_seen.is_empty() {
            return;
        }
        for name in self.active.clone() {
            let is_stale = |(place, commit): &(Place, Commit)| {
                first_seen.contains(&place.log) && self.standing(*place, commit) == Standing::Stale
            };
            if has_branched || self.groups[&name].offsets.all().iter().any(is_stale) {
                self.change(&name, |group, turn| group.members.expel_all(turn));
            }
        }
    }

    pub fn standing(&self, place: Place, commit: &Commit) -> Standing {
        match self.epochs.get(&place.log) {
            _ if commit.epoch == 0 || !self.around.streams.contains(&place.stream) => {
                Standing::Sound
            }
            None => Standing::Unknown,
            Some(epoch) if branch(*epoch) == branch(commit.epoch) => Standing::Sound,
            Some(_) => Standing::Stale,
        }
    }

    /// Changes a group, which is created if it is missing, and keeps the books.
    fn change<T>(&mut self, name: &str, change: impl FnOnce(&mut Group, &mut Turn<'_>) -> T) -> T {
        if let Some(group) = self.groups.get(name) {
            self.bytes -= group.bytes(name);
        } else {
            self.groups.insert(name.to_owned(), Box::default());
        }
        let most_bytes = match self.around.allows_pieces {
            true => self.around.memory_bytes / 2,
            false => self
                .around
                .batch_bytes
                .saturating_sub(ENTRY_BYTES + name.len()),
        };
        let left_by_others = self.around.memory_bytes.saturating_sub(self.bytes());
        let group = self.groups.get_mut(name).expect("it is there");
        let mut turn = Turn {
            now_ms: self.now_ms,
            answers: &mut self.answers,
            room: left_by_others
                .saturating_sub(group.offsets.bytes())
                .min(most_bytes),
        };
        let result = change(group, &mut turn);
        group.members.shrink();
        self.bytes += group.bytes(name);
        if group.members.take_need_to_save() {
            group.used_ms = self.now_ms;
            self.unwritten.insert((name.to_owned(), None));
        }
        if group.members.is_idle() {
            self.active.remove(name);
        } else if !self.active.contains(name) {
            self.active.insert(name.to_owned());
        }
        result
    }

    pub(super) fn on_time(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        for name in self.active.clone() {
            self.change(&name, |group, turn| group.members.on_time(turn));
        }
    }

    pub(super) fn handle(&mut self, now_ms: u64, ticket: Ticket, name: &str, request: Request) {
        self.now_ms = self.now_ms.max(now_ms);
        let is_known = self.groups.contains_key(name);
        let answer = match request {
            Request::Join(join) => match self.check_join(name, &join) {
                Ok(()) => return self.change(name, |it, turn| it.members.join(ticket, join, turn)),
                Err(error) => Err(error),
            },
            Request::Sync(_) | Request::Heartbeat(_) if !is_known => Err(Error::UnknownMemberId),
            Request::Sync(sync) => {
                return self.change(name, |it, turn| it.members.sync(ticket, sync, turn));
            }
            Request::Heartbeat(claim) => {
                let members = &mut self.groups.get_mut(name).expect("it is known").members;
                let answer = members.heartbeat(&claim, self.now_ms).map(|()| Reply::Done);
                return self.answers.now.push((ticket, answer));
            }
            Request::Leave(claims) => {
                let leave = |claim| match is_known {
                    true => self.change(name, |it, turn| it.members.leave(claim, turn)),
                    false => Err(Error::UnknownMemberId),
                };
                Ok(Reply::Each(claims.iter().map(leave).collect()))
            }
            Request::Commit(claim, offsets) => self.commit(name, &claim, offsets),
            Request::Offsets => Ok(self.offsets(name)),
            Request::Cap(caps) => {
                caps.into_iter()
                    .for_each(|(place, epoch, end)| self.cap(name, place, epoch, end));
                Ok(Reply::Done)
            }
            Request::Describe(names) => {
                let all = names.iter().map(|name| self.describe(name));
                Ok(Reply::Described(all.collect()))
            }
            Request::List => {
                let all = self.groups.iter();
                let all = all.map(|(name, it)| (name.clone(), it.members.describe(false)));
                Ok(Reply::Listed(all.collect()))
            }
            Request::Delete(_) | Request::DeleteOffsets(_) if !is_known => {
                Err(Error::GroupIdNotFound)
            }
            Request::Delete(readable) => self.delete_if_allowed(name, &readable),
            Request::DeleteOffsets(places) => self.delete_offsets(name, &places),
        };
        self.answers.held.push((ticket, answer));
    }

    fn commits(&self, name: &str) -> &[(Place, Commit)] {
        self.groups.get(name).map_or(&[], |it| it.offsets.all())
    }

    fn commit_at(&self, name: &str, place: Place) -> Option<&Commit> {
        self.groups.get(name)?.offsets.get(place)
    }

    fn check_join(&mut self, name: &str, join: &Join) -> Result<(), Error> {
        if !SESSION_MS.contains(&join.profile.session_ms) {
            return Err(Error::InvalidSessionTimeout);
        }
        if !self.groups.contains_key(name) {
            if !join.member.is_empty() {
                return Err(Error::UnknownMemberId);
            }
            if join.protocol_type.is_empty() || join.profile.protocols.is_empty() {
                return Err(Error::InconsistentGroupProtocol);
            }
            return self.make_room(name);
        }
        // A known group has its own limit.
        self.expire_beside(name);
        Ok(())
    }

    /// If the table is full, deletes the other groups that have long been empty.
    fn expire_beside(&mut self, own: &str) {
        if self.is_full() && self.now_ms >= self.next_expiry_ms {
            let (mut expired, mut next_ms) = (Vec::new(), self.now_ms + EXPIRY_SEARCH_MS);
            let others = self.groups.iter().filter(|it| it.0 != own);
            for (name, group) in others.filter(|it| it.1.members.is_idle()) {
                match group.used_ms + GROUP_EXPIRY_MS {
                    at_ms if at_ms <= self.now_ms => expired.push(name.clone()),
                    at_ms => next_ms = next_ms.min(at_ms),
                }
            }
            self.next_expiry_ms = next_ms;
            expired.iter().for_each(|name| self.delete(name));
        }
    }

    fn make_room(&mut self, name: &str) -> Result<(), Error> {
        self.expire_beside(name);
        if self.is_full() {
            Err(Error::PolicyViolation)
        } else {
            Ok(())
        }
    }

    /// Whether new groups need room. The last eighth is for known groups.
    pub fn is_full(&self) -> bool {
        self.bytes() >= self.around.memory_bytes / 8 * 7
    }

    fn commit(&mut self, name: &str, claim: &Claim, offsets: Vec<(Place, i64, String)>) -> Answer {
        match self.groups.get_mut(name) {
            Some(group) => group.members.check_commit(claim, self.now_ms)?,
            None if claim.generation >= 0 => return Err(Error::IllegalGeneration),
            None => self.make_room(name)?,
        }
        let grows = |(place, _, text): &(Place, i64, String)| {
            let old = self.commit_at(name, *place);
            old.is_none_or(|it| it.text.len() < text.len())
        };
        if self.bytes() >= self.around.memory_bytes && offsets.iter().any(grows) {
            self.make_room(name)?;
        }
        // This commit may replace the last one that shows the group's age.
        let starts = self
            .unbegun(name)
            .into_iter()
            .map(|it| (it, 0, String::new()));
        let commits = starts.chain(offsets).map(|(place, offset, text)| {
            let old = self.commit_at(name, place);
            let epoch = self
                .epochs
                .get(&place.log)
                .copied()
                .or(old.map(|it| it.epoch));
            let (epoch, at_ms) = (epoch.unwrap_or(0), self.now_ms);
            (
                place,
                Some(Commit {
                    offset,
                    text,
                    epoch,
                    at_ms,
                }),
            )
        });
        self.set(name, commits.collect());
        Ok(Reply::Done)
    }

    fn set(&mut self, name: &str, commits: Vec<(Place, Option<Commit>)>) {
        if commits.is_empty() {
            return;
        }
        self.unwritten
            .extend(commits.iter().map(|it| (name.to_owned(), Some(it.0))));
        self.change(name, |group, _| {
            commits
                .into_iter()
                .for_each(|(place, commit)| group.set(place, commit));
        });
    }

    fn cap(&mut self, name: &str, place: Place, stale_epoch: u32, end: i64) {
        if let Some(old) = self.commit_at(name, place)
            && old.epoch == stale_epoch
            && let Some(&epoch) = self.epochs.get(&place.log)
        {
            let capped = Commit {
                offset: old.offset.min(end),
                epoch,
                ..old.clone()
            };
            self.set(name, vec![(place, Some(capped))]);
        }
    }

    fn offsets(&self, name: &str) -> Reply {
        let all = self.commits(name).iter();
        let all = all.map(|(place, it)| (*place, it.clone(), self.standing(*place, it)));
        let starts = self.unbegun(name).into_iter();
        let starts = starts.map(|it| (it, Commit::default(), Standing::Sound));
        Reply::Offsets(all.chain(starts).collect())
    }

    /// The partitions without a commit that the group's topics have gained since it began them.
    fn unbegun(&self, name: &str) -> Vec<Place> {
        let of_streams = self
            .commits(name)
            .chunk_by(|one, next| one.0.stream == next.0.stream);
        let added = of_streams.filter_map(|commits| {
            let (at_ms, added) = self.around.grown.get(&commits[0].0.stream)?;
            let is_older =
                |it: &(Place, Commit)| it.1.at_ms < at_ms.saturating_add(GROWTH_SLACK_MS);
            commits.iter().any(is_older).then_some(added)
        });
        let lacks = |place: &Place| self.commit_at(name, *place).is_none();
        added.flatten().copied().filter(lacks).collect()
    }

    fn describe(&self, name: &str) -> Description {
        let dead = || Description {
            state: "Dead",
            ..Description::default()
        };
        self.groups
            .get(name)
            .map_or_else(dead, |it| it.members.describe(true))
    }

    /// The offsets of deleted topics need no right.
    fn delete_if_allowed(&mut self, name: &str, readable: &BTreeSet<Place>) -> Answer {
        let group = &self.groups[name];
        if group.members.len() > 0 {
            return Err(Error::NonEmptyGroup);
        }
        let is_live = |it: &Place| self.around.streams.contains(&it.stream);
        let unreadable = group
            .places()
            .filter(is_live)
            .find(|it| !readable.contains(it));
        if let Some(place) = unreadable {
            return Ok(Reply::Unreadable(place));
        }
        self.delete(name);
        Ok(Reply::Done)
    }

    fn delete(&mut self, name: &str) {
        let group = self.remove(name).expect("it is known");
        let entries = group.places().map(Some).chain([None]);
        self.unwritten
            .extend(entries.map(|place| (name.to_owned(), place)));
    }

    fn remove(&mut self, name: &str) -> Option<Group> {
        let group = self.groups.remove(name)?;
        self.bytes -= group.bytes(name);
        self.active.remove(name);
        Some(*group)
    }

    fn delete_offsets(&mut self, name: &str, places: &[(Place, String)]) -> Answer {
        let topics = places.iter().map(|it| it.1.as_str()).collect();
        let read = self.groups[name].members.read_among(topics);
        let read = read.ok_or(Error::NonEmptyGroup)?;
        let (mut outcomes, mut gone) = (Vec::new(), Vec::new());
        for (place, topic) in places {
            if read.contains(topic.as_str()) {
                outcomes.push(Err(Error::GroupSubscribedToTopic));
            } else {
                outcomes.push(Ok(()));
                gone.push((*place, None));
            }
        }
        self.set(name, gone);
        Ok(Reply::Each(outcomes))
    }

    /// The records for the entries that have changed since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<Record> {
        let unwritten = std::mem::take(&mut self.unwritten).into_iter();
        unwritten
            .map(|(name, place)| self.record(name, place))
            .collect()
    }

    /// The name of the group that follows `after`, and the records for all its entries. Its offsets
    /// in long deleted streams are dropped first.
    pub(super) fn take_group(&mut self, after: Bound<&str>) -> Option<(String, Vec<Record>)> {
        let mut later = self.groups.range::<str, _>((after, Bound::Unbounded));
        let name = later.next()?.0.clone();
        let is_orphan = |(place, commit): &&(Place, Commit)| {
            !self.around.streams.contains(&place.stream) && commit.at_ms + ORPHAN_MS <= self.now_ms
        };
        let orphans = self.commits(&name).iter().filter(is_orphan);
        self.set(&name, orphans.map(|it| (it.0, None)).collect());
        let entries = self.groups[&name].places().map(Some).chain([None]);
        let records = entries.map(|place| self.record(name.clone(), place));
        let records = records.collect();
        Some((name, records))
    }

    fn record(&self, name: String, place: Option<Place>) -> Record {
        let group = self.groups.get(&name);
        let change = match place {
            Some(place) => {
                let commit = group.and_then(|it| it.offsets.get(place));
                Change::Offset(name, place, commit.cloned())
            }
            None => {
                let entry = group.map(|it| GroupEntry {
                    members: it.members.saved(),
                    used_ms: it.used_ms,
                    epoch: self.epochs.get(&self.around.own_log).copied().unwrap_or(0),
                });
                Change::Group(name, entry)
            }
        };
        change.encode()
    }

    /// At least its memory, and about the bytes of all entries in the log.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + map_bytes(&self.groups)
    }

    /// Each group with its number of members and its offsets.
    pub fn groups(&self) -> impl Iterator<Item = (&str, usize, &[(Place, Commit)])> {
        let all = self.groups.iter();
        all.map(|(name, it)| (name.as_str(), it.members.len(), it.offsets.all()))
    }
}
