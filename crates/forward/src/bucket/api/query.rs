//! Keeps the open queries, and answers the requests that start a query or read its next page.
//!
//! As in ReductStore, each page is returned once: a client that loses a page starts a new query. A
//! query expires when it is unused for its `ttl`. That time starts once a slow line can have
//! delivered the last page. `wanted.rs` parses a query, and `scan.rs` finds its records.

use super::answer::{ApiError, as_json, respond};
use super::incoming::{note_shortage, outgoing};
use super::page::{Format, Page};
use super::scan::Scan;
use super::source::Source;
use super::wanted::{Names, Wanted};
use crate::bucket::store::lock;
use axum::response::Response;
use millrace_wire::limits::{BUCKET_QUERIES, BUCKET_QUERY_ENTRIES, BUCKET_QUERY_S};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The rate that a page is assumed to reach at least: a quarter of a line of 64 kbit/s. The node
/// cannot see when a page arrives, because sockets and proxies buffer it.
const SLOWEST_BYTES_PER_S: usize = 2_000;

/// The queries that are open, by id.
pub(super) struct Queries {
    next: u64,
    open: BTreeMap<u64, Open>,
}

struct Open {
    scan: Arc<Mutex<Scan>>,
    kept: Duration,
    used: Instant,
    /// How long a slow line may need for the last page.
    delivery: Duration,
    /// The client has been given the last record.
    is_finished: bool,
    entries: usize,
}

impl Open {
    fn unused(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.used)
    }

    /// How long the client has had its last answer at least.
    fn idle(&self, now: Instant) -> Duration {
        self.unused(now).saturating_sub(self.delivery)
    }
}

/// What one request did with a query.
struct Served {
    bytes: usize,
    is_finished: bool,
    entries: usize,
}

impl Queries {
    pub(super) fn new() -> Queries {
        // Ids must differ from the ids used before a restart.
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        Queries {
            next: now.map_or(1, |now| now.as_millis() as u64),
            open: BTreeMap::new(),
        }
    }

    fn open(&mut self, scan: Scan, now: Instant) -> Result<u64, ApiError> {
        self.open.retain(|_, open| open.idle(now) < open.kept);
        while !self.has_room(scan.entries()) {
            // Finished queries make room first, then the longest unused ones, whatever their ttl.
            let spare = self.open.iter().filter(|(_, open)| {
                open.is_finished || open.unused(now).as_secs() >= BUCKET_QUERY_S
            });
            let spare = spare.max_by_key(|(_, open)| (open.is_finished, open.idle(now)));
            let Some(id) = spare.map(|(id, _)| *id) else {
                let text = format!(
                    "a node keeps at most {BUCKET_QUERIES} queries with {BUCKET_QUERY_ENTRIES} \
                     entries open; fix: try again; an unused query makes room after \
                     {BUCKET_QUERY_S} s"
                );
                return Err(ApiError::new(503, text));
            };
            self.open.remove(&id);
        }
        self.next += 1;
        let open = Open {
            kept: scan.wanted().kept,
            entries: scan.entries(),
            scan: Arc::new(Mutex::new(scan)),
            used: now,
            delivery: Duration::ZERO,
            is_finished: false,
        };
        self.open.insert(self.next, open);
        Ok(self.next)
    }

    fn has_room(&self, entries: usize) -> bool {
        let held: usize = self.open.values().map(|open| open.entries).sum();
        self.open.len() < BUCKET_QUERIES && held + entries <= BUCKET_QUERY_ENTRIES
    }

    fn get(&mut self, id: u64, now: Instant) -> Result<Arc<Mutex<Scan>>, ApiError> {
        let open = self.open.get_mut(&id);
        let Some(open) = open.filter(|open| open.idle(now) < open.kept) else {
            let text = format!(
                "Query {id} not found: it is forgotten {BUCKET_QUERY_S} s after its last use, or \
                 after its ttl if that is longer; fix: begin a new one"
            );
            return Err(ApiError::new(404, text));
        };
        (open.used, open.delivery) = (now, Duration::ZERO);
        Ok(open.scan.clone())
    }

    fn note(&mut self, id: u64, served: &Served, now: Instant) {
        if let Some(open) = self.open.get_mut(&id) {
            let delivery = Duration::from_secs((served.bytes / SLOWEST_BYTES_PER_S) as u64);
            (open.used, open.delivery) = (now, delivery);
            (open.is_finished, open.entries) = (served.is_finished, served.entries);
        }
    }
}

/// Starts a query and answers with its id.
pub(super) async fn open(
    source: &Arc<Source>,
    queries: &Mutex<Queries>,
    wanted: Wanted,
) -> Result<Response, ApiError> {
    let scan = source.apart(|source, store| {
        let mut scan = Scan::new(wanted);
        scan.refresh(source, store)?;
        Ok(scan)
    });
    let scan = scan.await?;
    let opened = lock(queries).open(scan, Instant::now());
    let id = opened.inspect_err(|_| note_shortage(&*source.base().board, "places for queries"))?;
    Ok(as_json(&json!({ "id": id })))
}

/// Answers with the next page of a query, or with 204 if it has no more records.
pub(super) async fn read_page(
    source: &Arc<Source>,
    queries: &Mutex<Queries>,
    id: u64,
    format: Format,
) -> Result<Response, ApiError> {
    let scan = lock(queries).get(id, Instant::now())?;
    let room = source.reserve().await?;
    let page = source.apart(move |source, store| {
        let mut scan = lock(&scan);
        if let Format::OneEntry(entry) = &format
            && !matches!(&scan.wanted().names, Names::Address(own) if own == entry)
        {
            let text = format!("Query {id} does not belong to entry '{entry}'");
            return Err(ApiError::new(404, text));
        }
        let mut page = Page::new(&format);
        scan.fill(&mut page, source, store)?;
        let has_content = !page.is_empty() || !scan.is_at_end();
        let is_finished = scan.is_at_end() && !scan.wanted().continuous;
        let (headers, values) = page.finish(is_finished);
        let served = Served {
            bytes: values.len(),
            is_finished,
            entries: scan.entries(),
        };
        Ok((has_content.then_some((headers, values)), served))
    });
    let (content, served) = page.await?;
    lock(queries).note(id, &served, Instant::now());
    let (headers, values) = content.ok_or_else(|| ApiError::new(204, "No content"))?;
    Ok(respond(200, headers, outgoing(values, room)))
}

#[cfg(test)]
#[path = "query_tests.rs"]
mod tests;
