//! Reads the bucket for the API: looks records up in the index and fetches them from the log.
//!
//! It owns a pool of log readers, and runs work that may block on other threads. It answers
//! requests for a single record itself. Read `query.rs` for ranges.

use super::answer::{ApiError, respond};
use super::incoming::{Room, outgoing};
use super::path::Entry;
use crate::bucket::index::Row;
use crate::bucket::records::{At, Found, Records};
use crate::bucket::store::{Base, Store, Trouble, lock};
use crate::bucket::{Bucket, desk};
use crate::rules::http::{Head, write_record};
use crate::rules::ring::Operation;
use axum::response::Response;
use millrace_wire::limits::BUCKET_PAGE_BYTES;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;

/// How often the log starts are refreshed. Each refresh takes a snapshot of the whole node.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Where each log begins, by shard, and when that was looked up.
type Starts = Option<(Instant, BTreeMap<u16, u64>)>;

/// Read access to the bucket, shared by all requests.
pub(super) struct Source {
    bucket: Arc<Bucket>,
    /// Idle readers of the log.
    readers: Mutex<Vec<Records>>,
    starts: Mutex<Starts>,
    /// Memory for outgoing values. Writes have their own, so readers do not stop writers.
    room: Room,
    /// The most bytes of values in one response.
    response_bytes: u64,
}

impl Source {
    pub(super) fn new(bucket: Arc<Bucket>, max_batch_bytes: usize) -> Source {
        Source {
            room: Room::new("memory for reads", bucket.base.board.clone()),
            bucket,
            readers: Mutex::default(),
            starts: Mutex::default(),
            response_bytes: BUCKET_PAGE_BYTES.max(max_batch_bytes) as u64,
        }
    }

    pub(super) fn base(&self) -> &Base {
        &self.bucket.base
    }

    /// Reserves memory for the values of one response.
    pub(super) async fn reserve(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        self.room.take(self.response_bytes).await
    }

    /// Fails unless `name` is this node's bucket.
    pub(super) fn check_bucket(&self, name: &str) -> Result<(), ApiError> {
        let own = &self.bucket.base.name;
        if name == own {
            return Ok(());
        }
        let text = format!("Bucket '{name}' is not found; this node has the bucket '{own}'");
        Err(ApiError::new(404, text))
    }

    /// The response to a request to create a bucket.
    pub(super) fn refuse_bucket(&self, name: &str) -> ApiError {
        let own = &self.bucket.base.name;
        if name == own {
            return ApiError::new(409, format!("Bucket '{name}' already exists"));
        }
        let text = format!(
            "a node of millrace has one bucket, here '{own}'; fix: use it, or set bucket.name to \
             '{name}' and restart the node"
        );
        ApiError::new(403, text)
    }

    /// The index, if it is complete. An incomplete index would report existing records as missing.
    pub(super) fn store(&self) -> Result<Arc<Store>, ApiError> {
        desk::open(&self.bucket).map_err(|why| ApiError::new(503, why))
    }

    /// An error while the index may lack records that the log has, of this entry or else of any.
    pub(super) fn check_index(&self, entry: Option<&str>) -> Result<(), ApiError> {
        let store = self.store()?;
        let has_reached = |shard| store.progress.has_reached(shard);
        if match entry {
            Some(entry) => has_reached(store.shard_of(entry)),
            None => (0..store.shards).all(has_reached),
        } {
            return Ok(());
        }
        let text = "the index is catching up with the log; fix: try again in a moment, and see \
                    `millrace status` if it takes longer";
        Err(ApiError::new(503, text))
    }

    /// Runs work on another thread, because it may block on the disk or the log.
    pub(super) async fn apart<T: Send + 'static>(
        self: &Arc<Source>,
        work: impl FnOnce(&Source, &Store) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let (source, store) = (self.clone(), self.store()?);
        let done = tokio::task::spawn_blocking(move || work(&source, &store)).await;
        done.unwrap_or_else(|_| Err(ApiError::new(500, "a thread failed; see the node's log")))
    }

    /// Reads the log with a reader that is connected already, if there is one.
    pub(super) fn with_reader<T>(
        &self,
        work: impl FnOnce(&mut Records) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        let scope = self.bucket.base.layout().scope();
        let reader = lock(&self.readers).pop().filter(|it| it.scope == scope);
        let mut reader = reader.unwrap_or_else(|| self.bucket.base.records());
        let done = work(&mut reader)?;
        lock(&self.readers).push(reader);
        Ok(done)
    }

    pub(super) async fn read_one(
        self: &Arc<Source>,
        entry: &Entry,
        time: Option<u64>,
    ) -> Result<Response, ApiError> {
        self.check_bucket(&entry.bucket)?;
        self.check_index(Some(&entry.name))?;
        let room = self.reserve().await?;
        let name = entry.name.clone();
        let (time, found) = self
            .apart(move |source, store| source.find(store, &name, time))
            .await?;
        let labels = found
            .labels
            .iter()
            .map(|(name, value)| (&name[..], &value[..]));
        let head = Head::to_read(time, found.value.len() as u64, labels);
        Ok(respond(
            200,
            write_record(&head, &entry.name),
            outgoing(found.value, room),
        ))
    }

    /// The record with this time, or else the latest one, and its time.
    pub(super) fn find(
        &self,
        store: &Store,
        entry: &str,
        time: Option<u64>,
    ) -> Result<(u64, Found), ApiError> {
        let (latest, rows) = store.index(|index| {
            let snapshot = index.snapshot()?;
            let latest = snapshot.ends(entry)?.map(|(_, last)| last.time);
            let time = time.or(latest).unwrap_or(0);
            Ok((latest, snapshot.rows(entry, time, time, usize::MAX)?))
        })?;
        if latest.is_none() {
            return Err(self.no_entry(entry));
        }
        let time = time.or(latest).unwrap_or(0);
        let found = if rows.iter().any(|row| self.is_kept(row)) {
            self.with_reader(|reader| Ok(reader.read(entry, &rows)?))?
        } else {
            At::Trimmed
        };
        match found {
            At::There(found) => Ok((time, found)),
            At::Trimmed => Err(self.no_record(entry, time)),
            At::Later => Err(Trouble::Later.into()),
            At::Other => Err(stale(entry)),
        }
    }

    /// Whether the log still has the record of this index row. Rows of trimmed records are deleted
    /// later (`sweep.rs`).
    pub(super) fn is_kept(&self, row: &Row) -> bool {
        let mut starts = lock(&self.starts);
        let known = starts
            .take()
            .filter(|(at, _)| at.elapsed() < REFRESH_INTERVAL);
        let (_, logs) = starts.insert(known.unwrap_or_else(|| {
            let logs = self.bucket.base.logs().into_iter();
            let logs = logs.map(|(shard, (start, _))| (shard, start));
            (Instant::now(), logs.collect())
        }));
        let start = logs.get(&row.place.shard).copied().unwrap_or(0);
        row.operation == Operation::Write && row.place.offset >= start
    }

    pub(super) fn no_entry(&self, entry: &str) -> ApiError {
        let bucket = &self.bucket.base.name;
        ApiError::new(
            404,
            format!("Entry '{entry}' not found in bucket '{bucket}'"),
        )
    }

    pub(super) fn no_record(&self, entry: &str, time: u64) -> ApiError {
        let bucket = &self.bucket.base.name;
        ApiError::new(
            404,
            format!("Record {time} not found in entry {bucket}/{entry}"),
        )
    }
}

/// The index names another record than the log has.
pub(super) fn stale(entry: &str) -> ApiError {
    Trouble::Stale(format!("a record of {entry} is not where it should be")).into()
}
