//! All groups with their offsets, as one coordinator has decided them.
//!
//! A request changes the table at once, and marks the entries that the log must get. An answer that
//! rests on an entry is held until `tenure.rs` has written them.
//!
//! An offset must not outlive its records. A promotion, a restore or a recovery gives a log a new
//! *branch*: the upper 16 bits of its epochs. The table then expels the members, so that they ask
//! for their offsets again, and calls the older commits stale until they are capped.

use super::members::{Members, Turn};
use super::stored::{Change, GroupEntry, Record};
use super::{Answer, Answers, Claim, Commit, Description, Join, Reply, Request, Standing, Ticket};
use crate::errors::Error;
use crate::limits::{GROUP_EXPIRY_MS, GROUP_STATE_BYTES, ORPHAN_MS, SESSION_MS};
use std::collections::{BTreeMap, BTreeSet};

/// What an entry takes in memory besides its texts.
const ENTRY_BYTES: usize = 128;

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
    /// How many sites the star has.
    pub sites: usize,
    /// The largest batch.
    pub batch_bytes: usize,
}

#[derive(Debug, Default)]
struct Group {
    members: Members,
    offsets: BTreeMap<Place, Commit>,
    /// The bytes of the offsets' texts.
    text_bytes: usize,
    used_ms: u64,
}

impl Group {
    fn bytes(&self, name: &str) -> usize {
        let entries = (1 + self.offsets.len()) * (ENTRY_BYTES + name.len());
        entries + self.text_bytes + self.members.bytes()
    }

    fn set(&mut self, place: Place, commit: Option<Commit>) {
        let old = match commit {
            Some(commit) => {
                self.text_bytes += commit.text.len();
                self.used_ms = self.used_ms.max(commit.at_ms);
                self.offsets.insert(place, commit)
            }
            None => self.offsets.remove(&place),
        };
        self.text_bytes -= old.map_or(0, |it| it.text.len());
    }
}

fn branch(epoch: u32) -> u32 {
    epoch >> 16
}

/// See the module.
#[derive(Debug, Default)]
pub struct Table {
    groups: BTreeMap<String, Group>,
    /// The groups in which something can expire.
    active: BTreeSet<String>,
    /// The entries that the log lacks: a group's own, or one of its offsets.
    unwritten: BTreeSet<(String, Option<Place>)>,
    bytes: usize,
    /// The last known epoch of each log.
    epochs: BTreeMap<u16, u32>,
    around: Surroundings,
    now_ms: u64,
    pub(super) answers: Answers,
}

impl Table {
    /// The table that these entries of the log make.
    pub(super) fn loaded(
        entries: impl Iterator<Item = Change>,
        around: Surroundings,
        now_ms: u64,
    ) -> Table {
        let mut table = Table {
            now_ms,
            ..Table::default()
        };
        let own_branch = around.epochs.get(&around.own_log).copied().map(branch);
        table.around.batch_bytes = around.batch_bytes;
        for change in entries {
            match change {
                Change::Group(name, Some(entry)) => table.change(&name, |group, turn| {
                    group.used_ms = group.used_ms.max(entry.used_ms);
                    group.members = Members::restored(entry.members, turn);
                    if own_branch != Some(branch(entry.epoch)) {
                        group.members.expel_all(turn);
                    }
                }),
                Change::Offset(name, place, commit) => {
                    table.change(&name, |group, _| group.set(place, commit));
                }
                Change::Begin | Change::Group(_, None) => {}
            }
        }
        table.set_surroundings(around);
        table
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
            let is_stale = |(place, commit): (&Place, _)| {
                first_seen.contains(&place.log) && self.standing(*place, commit) == Standing::Stale
            };
            if has_branched || self.groups[&name].offsets.iter().any(is_stale) {
                self.change(&name, |group, turn| group.members.expel_all(turn));
            }
        }
    }

    fn standing(&self, place: Place, commit: &Commit) -> Standing {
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
            self.groups.insert(name.to_owned(), Group::default());
        }
        let group = self.groups.get_mut(name).expect("it is there");
        let mut turn = Turn {
            now_ms: self.now_ms,
            answers: &mut self.answers,
            room: self
                .around
                .batch_bytes
                .saturating_sub(2 * ENTRY_BYTES + name.len()),
        };
        let result = change(group, &mut turn);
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
                    .for_each(|(place, old, end)| self.cap(name, place, old, end));
                Ok(self.offsets(name))
            }
            Request::Describe => Ok(Reply::Described(self.describe(name))),
            Request::List => {
                let all = self.groups.iter();
                let all = all.map(|(name, it)| (name.clone(), it.members.describe(false)));
                Ok(Reply::Listed(all.collect()))
            }
            Request::Delete | Request::DeleteOffsets(_) if !is_known => Err(Error::GroupIdNotFound),
            Request::Delete if self.groups[name].members.len() > 0 => Err(Error::NonEmptyGroup),
            Request::Delete => {
                self.delete(name);
                Ok(Reply::Done)
            }
            Request::DeleteOffsets(places) => self.delete_offsets(name, &places),
        };
        self.answers.held.push((ticket, answer));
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
            return self.make_room();
        }
        // Known groups go on beyond the limit, but not without any.
        if self.bytes > 2 * GROUP_STATE_BYTES {
            self.make_room()
        } else {
            Ok(())
        }
    }

    fn make_room(&mut self) -> Result<(), Error> {
        if self.is_full() {
            let has_expired =
                |it: &Group| it.members.is_idle() && it.used_ms + GROUP_EXPIRY_MS <= self.now_ms;
            let expired = self.groups.iter().filter(|it| has_expired(it.1));
            for name in Vec::from_iter(expired.map(|it| it.0.clone())) {
                self.delete(&name);
            }
        }
        if self.is_full() {
            Err(Error::PolicyViolation)
        } else {
            Ok(())
        }
    }

    /// Whether new groups need room.
    pub fn is_full(&self) -> bool {
        self.bytes >= GROUP_STATE_BYTES
    }

    fn commit(&mut self, name: &str, claim: &Claim, offsets: Vec<(Place, i64, String)>) -> Answer {
        match self.groups.get_mut(name) {
            Some(group) => group.members.check_commit(claim, self.now_ms)?,
            None if claim.generation >= 0 => return Err(Error::IllegalGeneration),
            None => self.make_room()?,
        }
        if self.bytes > 2 * GROUP_STATE_BYTES {
            self.make_room()?;
        }
        let commits = offsets.into_iter().map(|(place, offset, text)| {
            let old = self.groups.get(name).and_then(|it| it.offsets.get(&place));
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

    fn cap(&mut self, name: &str, place: Place, old: Commit, end: i64) {
        let stored = self.groups.get(name).and_then(|it| it.offsets.get(&place));
        if stored == Some(&old)
            && let Some(&epoch) = self.epochs.get(&place.log)
        {
            let offset = old.offset.min(end);
            self.set(
                name,
                vec![(
                    place,
                    Some(Commit {
                        offset,
                        epoch,
                        ..old
                    }),
                )],
            );
        }
    }

    fn offsets(&self, name: &str) -> Reply {
        let all = self.groups.get(name).into_iter().flat_map(|it| &it.offsets);
        let all = all.map(|(place, it)| (*place, it.clone(), self.standing(*place, it)));
        Reply::Offsets(all.collect())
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

    fn delete(&mut self, name: &str) {
        let group = self.groups.remove(name).expect("it is known");
        self.bytes -= group.bytes(name);
        self.active.remove(name);
        let entries = group.offsets.into_keys().map(Some).chain([None]);
        self.unwritten
            .extend(entries.map(|place| (name.to_owned(), place)));
    }

    fn delete_offsets(&mut self, name: &str, places: &[(Place, String)]) -> Answer {
        let (mut outcomes, mut gone, mut reads) = (Vec::new(), Vec::new(), BTreeMap::new());
        let members = &self.groups[name].members;
        for (place, topic) in places {
            let is_read = *reads.entry(topic).or_insert_with(|| members.reads(topic));
            if is_read.ok_or(Error::NonEmptyGroup)? {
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

    /// The same, and then all entries. Offsets of long deleted streams are dropped first.
    pub(super) fn take_all(&mut self) -> Vec<Record> {
        for name in Vec::from_iter(self.groups.keys().cloned()) {
            let is_orphan = |(place, commit): &(&Place, &Commit)| {
                !self.around.streams.contains(&place.stream)
                    && commit.at_ms + ORPHAN_MS <= self.now_ms
            };
            let offsets = &self.groups[&name].offsets;
            let orphans = Vec::from_iter(offsets.iter().filter(is_orphan).map(|it| (*it.0, None)));
            let entries = offsets.keys().copied().map(Some).chain([None]);
            self.unwritten
                .extend(entries.map(|place| (name.clone(), place)));
            self.set(&name, orphans);
        }
        self.take_changes()
    }

    fn record(&self, name: String, place: Option<Place>) -> Record {
        let group = self.groups.get(&name);
        let change = match place {
            Some(place) => {
                let commit = group.and_then(|it| it.offsets.get(&place));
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

    /// At least the bytes of all entries in the log.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Each group with its number of members and its offsets.
    pub fn groups(&self) -> impl Iterator<Item = (&str, usize, &BTreeMap<Place, Commit>)> {
        let all = self.groups.iter();
        all.map(|(name, it)| (name.as_str(), it.members.len(), &it.offsets))
    }
}
