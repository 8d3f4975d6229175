//! A model of ReductStore for `model_tests.rs`. It covers only behaviour that a sender can observe.

use super::SECOND;
use crate::rules::http::{Head, RecordError};
use std::collections::BTreeMap;

/// A record at the target.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    /// Complete from this time on; `u64::MAX`: never.
    pub(super) whole_at: u64,
    /// Its value is the one that was sent.
    pub(super) sound: bool,
    pub(super) head: Head,
}

#[derive(Default)]
pub(super) struct Target {
    pub(super) bucket: bool,
    pub(super) entries: BTreeMap<String, BTreeMap<u64, Stored>>,
    pub(super) started: u64,
    /// The records and updates of each entry that are not saved yet, with what they replaced.
    journals: BTreeMap<String, Vec<(u64, Option<Stored>)>>,
    saved: u64,
}

impl Target {
    pub(super) fn has(&self, entry: &str, time: u64, now: u64) -> Option<&Stored> {
        let stored = self.entries.get(entry)?.get(&time)?;
        (stored.whole_at <= now && stored.sound).then_some(stored)
    }

    /// Saves the journals, once a minute.
    pub(super) fn save(&mut self, now: u64) {
        if now >= self.saved + 60 * SECOND {
            self.saved = now;
            self.journals.clear();
        }
    }

    /// Drops the journal of an entry, as after a kill in the middle of a write to it.
    pub(super) fn drop_journal(&mut self, entry: &str) {
        let journal = self.journals.remove(entry).unwrap_or_default();
        for (time, before) in journal.into_iter().rev() {
            let records = self.entries.get_mut(entry).expect("it has a journal");
            records.remove(&time);
            records.extend(before.map(|before| (time, before)));
        }
    }

    /// Starts again after a kill.
    pub(super) fn recover(&mut self, now: u64) {
        let all = self.entries.values_mut().flat_map(BTreeMap::values_mut);
        for stored in all.filter(|stored| stored.whole_at > now) {
            (stored.whole_at, stored.sound) = (now, false);
        }
    }

    /// Writes one record, which is complete from `whole_at` on.
    pub(super) fn write(&mut self, entry: &str, head: &Head, whole_at: u64) -> Option<RecordError> {
        let error = |code, message: &str| {
            let message = message.to_owned();
            Some(RecordError { code, message })
        };
        if !self.bucket {
            return error(404, "Bucket 'central' is not found");
        }
        match head.content_type.as_str() {
            "refused" => return error(422, "not allowed"),
            "huge" => return error(500, "Failed to keep quota of 'central'"),
            _ => {}
        }
        let records = self.entries.entry(entry.to_owned()).or_default();
        if records.contains_key(&head.time) {
            return error(409, "A record with this timestamp already exists");
        }
        let head = head.clone();
        let sound = true;
        let stored = Stored {
            whole_at,
            sound,
            head,
        };
        let journal = self.journals.entry(entry.to_owned()).or_default();
        journal.push((stored.head.time, None));
        records.insert(stored.head.time, stored);
        None
    }

    pub(super) fn update(&mut self, entry: &str, head: &Head) -> Option<RecordError> {
        let stored = self
            .entries
            .get_mut(entry)
            .and_then(|all| all.get_mut(&head.time));
        let Some(stored) = stored else {
            let message = "Record not found".to_owned();
            return Some(RecordError { code: 404, message });
        };
        let journal = self.journals.entry(entry.to_owned()).or_default();
        journal.push((head.time, Some(stored.clone())));
        stored.head.labels.extend(head.labels.clone());
        None
    }
}
