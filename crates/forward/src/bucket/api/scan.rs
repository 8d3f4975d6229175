//! Walks through the records of a query, in the order of time and then of entry.
//!
//! A scan remembers for each entry the time from which it goes on. So a continuous query does not
//! return a record that is written later with an earlier time, as in ReductStore. Each page of a
//! continuous query looks for new records and new entries. `query.rs` keeps the scans.

use super::answer::ApiError;
use super::page::Page;
use super::source::{Source, stale};
use super::wanted::{Names, Wanted};
use crate::bucket::records::{At, Found, Records, texts};
use crate::bucket::store::{Store, Trouble};
use crate::rules::select::{Choice, Counts};
use millrace_wire::limits::BUCKET_QUERY_ENTRIES;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Time limit for filling a page. The page is then returned even if empty, and the client requests
/// the next one.
const SEARCH: Duration = Duration::from_secs(2);

/// A query, and how far it is.
#[derive(Debug)]
pub(super) struct Scan {
    wanted: Wanted,
    cursors: BTreeMap<Arc<str>, Cursor>,
    /// The time of the next record of each entry that has one.
    ahead: BTreeSet<(u64, Arc<str>)>,
}

/// How far a query is in one entry.
#[derive(Debug)]
struct Cursor {
    /// Records before this time are done.
    from: u64,
    counts: Counts,
}

impl Scan {
    pub(super) fn new(wanted: Wanted) -> Scan {
        Scan {
            wanted,
            cursors: BTreeMap::new(),
            ahead: BTreeSet::new(),
        }
    }

    pub(super) fn wanted(&self) -> &Wanted {
        &self.wanted
    }

    /// How many entries the scan keeps in memory.
    pub(super) fn entries(&self) -> usize {
        self.cursors.len()
    }

    /// Whether no record is left. A continuous query may find more later.
    pub(super) fn is_at_end(&self) -> bool {
        self.ahead.is_empty()
    }

    /// Fails while the index may lack records of the query.
    fn check_index(&self, source: &Source) -> Result<(), ApiError> {
        match &self.wanted.names {
            Names::Address(name) => source.check_index(Some(name)),
            Names::Listed(names) => names.iter().try_for_each(|it| source.check_index(Some(it))),
            Names::Matching(_) => source.check_index(None),
        }
    }

    /// Finds the entries of the query, and the next record of each.
    pub(super) fn refresh(&mut self, source: &Source, store: &Store) -> Result<(), ApiError> {
        self.check_index(source)?;
        self.ahead.clear();
        for entry in self.names(source, store)? {
            self.cursors.entry(entry.clone()).or_insert(Cursor {
                from: self.wanted.times.start,
                counts: Counts::default(),
            });
            let next = self.next_time(store, &entry, self.cursors[&entry].from)?;
            self.ahead.extend(next.map(|time| (time, entry)));
        }
        Ok(())
    }

    fn names(&self, source: &Source, store: &Store) -> Result<Vec<Arc<str>>, ApiError> {
        let patterns = match &self.wanted.names {
            Names::Address(name) => {
                let ends = store.index(|index| index.snapshot()?.ends(name))?;
                if ends.is_none() && self.cursors.is_empty() {
                    return Err(source.no_entry(name));
                }
                return Ok(vec![name[..].into()]);
            }
            Names::Listed(names) => return Ok(names.iter().map(|name| name[..].into()).collect()),
            Names::Matching(patterns) => patterns,
        };
        let (mut names, mut behind) = (Vec::new(), Arc::from(""));
        while let Some(name) = store.index(|index| index.snapshot()?.next_entry(&behind))? {
            if patterns.matches_name(&name) {
                names.push(name.clone());
            }
            if names.len() > BUCKET_QUERY_ENTRIES {
                let text = format!(
                    "more than {BUCKET_QUERY_ENTRIES} entries match; fix: use narrower patterns"
                );
                return Err(ApiError::new(422, text));
            }
            behind = name;
        }
        Ok(names)
    }

    /// The time of the entry's first record in the query's range, from `from` on.
    fn next_time(&self, store: &Store, entry: &str, from: u64) -> Result<Option<u64>, Trouble> {
        let end = self.wanted.times.end;
        if from >= end {
            return Ok(None);
        }
        let rows = store.index(|index| index.snapshot()?.rows(entry, from, end - 1, 1))?;
        Ok(rows.first().map(|row| row.time))
    }

    /// Fills the next page. An error skips no record: the next call tries the same record again.
    pub(super) fn fill(
        &mut self,
        page: &mut Page,
        source: &Source,
        store: &Store,
    ) -> Result<(), ApiError> {
        if self.wanted.continuous {
            self.refresh(source, store)?;
        } else {
            self.check_index(source)?;
        }
        let began = Instant::now();
        let filled = source.with_reader(|reader| {
            while began.elapsed() < SEARCH
                && let Some((time, entry)) = self.ahead.first().cloned()
            {
                let found = read(source, store, reader, &entry, time)?;
                if !self.offer(page, store, time, entry, found)? {
                    break;
                }
            }
            Ok(())
        });
        // The scan has moved past the page's records, so the client must get them.
        if page.is_empty() { filled } else { Ok(()) }
    }

    /// Moves past the next record, and adds it to the page if the query wants it. Returns false,
    /// and stays at the record, if the page is full.
    fn offer(
        &mut self,
        page: &mut Page,
        store: &Store,
        time: u64,
        entry: Arc<str>,
        found: Option<Found>,
    ) -> Result<bool, ApiError> {
        let mut from = time + 1;
        let mut next = self.next_time(store, &entry, from)?;
        let mut counts = self.cursors[&entry].counts.clone();
        if let Some(found) = found {
            let labels = texts(&found.labels);
            match self.wanted.selection.choose(&mut counts, time, &labels) {
                Choice::Take if !page.push(&entry, time, &found) => return Ok(false),
                Choice::Lacks(label) if self.wanted.strict => {
                    return Err(ApiError::new(404, format!("Reference '{label}' not found")));
                }
                Choice::End => (from, next) = (u64::MAX, None),
                Choice::Take | Choice::Skip | Choice::Lacks(_) => {}
            }
        }
        self.ahead.pop_first();
        self.ahead.extend(next.map(|time| (time, entry.clone())));
        self.cursors.insert(entry, Cursor { from, counts });
        Ok(true)
    }
}

/// Reads a record; none if retention has removed it.
fn read(
    source: &Source,
    store: &Store,
    reader: &mut Records,
    entry: &str,
    time: u64,
) -> Result<Option<Found>, ApiError> {
    let rows = store.index(|index| index.snapshot()?.rows(entry, time, time, usize::MAX))?;
    if !rows.iter().any(|row| source.is_kept(row)) {
        return Ok(None);
    }
    match reader.read(entry, &rows)? {
        At::There(found) => Ok(Some(found)),
        At::Trimmed => Ok(None),
        At::Later => Err(Trouble::Later.into()),
        At::Other => Err(stale(entry)),
    }
}
