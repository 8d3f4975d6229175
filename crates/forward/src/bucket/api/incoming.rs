//! Reads a request body one value at a time, and limits the memory that values use.
//!
//! A body is never buffered whole: each value goes to the log before the next one is read. A broken
//! connection leaves only complete records in the log. `write.rs` appends the values.

use super::answer::ApiError;
use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use futures_lite::StreamExt;
use futures_lite::future::or;
use millrace_node::admin::room;
pub(super) use millrace_node::admin::room::outgoing;
use millrace_node::status::Board;
use millrace_wire::limits::{BUCKET_BODY_BYTES, BUCKET_ROOM_BYTES, BUCKET_SMALL_BYTES};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

/// A request fails if nothing of its body arrives for this long. A body that moves has no deadline.
const SILENCE: Duration = Duration::from_secs(30);
/// How long a request waits for memory that others use.
const WAIT: Duration = Duration::from_secs(10);

/// A body that is still arriving.
pub(super) struct Incoming {
    stream: BodyDataStream,
    /// Bytes received but not consumed yet.
    rest: Bytes,
    /// No bytes are on their way: the client waits for the server to read, or has gone silent.
    waits: bool,
}

impl Incoming {
    /// `waits`: the request says `expect: 100-continue`.
    pub(super) fn new(body: Body, waits: bool) -> Incoming {
        Incoming {
            stream: body.into_data_stream(),
            rest: Bytes::new(),
            waits,
        }
    }

    /// Reads the given number of bytes and passes them to `keep` in chunks.
    pub(super) async fn take(
        &mut self,
        length: u64,
        mut keep: impl FnMut(&[u8]),
    ) -> Result<(), ApiError> {
        let mut left = length;
        while left > 0 {
            let Some(mut piece) = self.next().await? else {
                let text = "Content is shorter than expected: no more data to read";
                return Err(ApiError::new(400, text));
            };
            let size = piece.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            keep(&piece.split_to(size));
            self.rest = piece;
            left -= size as u64;
        }
        Ok(())
    }

    /// Fails unless the body ends here. A chunked body may be longer than its headers say.
    async fn end(&mut self) -> Result<(), ApiError> {
        while let Some(piece) = self.next().await? {
            if !piece.is_empty() {
                let text = "the body is longer than its headers say; fix: give the size in bytes";
                return Err(ApiError::new(422, text));
            }
        }
        Ok(())
    }

    /// Reads the whole body. Refuses a body of more than `most` bytes.
    pub(super) async fn all(&mut self, most: usize) -> Result<Vec<u8>, ApiError> {
        let mut bytes = Vec::new();
        while self.announced().saturating_add(bytes.len() as u64) <= most as u64 {
            match self.next().await? {
                Some(piece) => bytes.extend(piece),
                None => return Ok(bytes),
            }
        }
        let text = format!("this request takes at most {most} bytes");
        Err(ApiError::new(413, text))
    }

    /// The bytes that `content-length` still promises; 0 for a chunked body.
    fn announced(&self) -> u64 {
        HttpBody::size_hint(&self.stream).lower()
    }

    /// The next bytes; none at the end of the body.
    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        self.waits = false;
        if !self.rest.is_empty() {
            return Ok(Some(std::mem::take(&mut self.rest)));
        }
        // Not status 400: a replicating ReductStore would not retry.
        let late = |_| ApiError::new(503, "Timeout while receiving data");
        let piece = timeout(SILENCE, self.stream.next()).await;
        self.waits = piece.is_err();
        piece.map_err(late)?.transpose().map_err(broken)
    }

    /// Discards the rest of the body while the response goes out. Otherwise a client that is still
    /// sending would miss the response. After `BUCKET_BODY_BYTES` the connection is closed.
    pub(super) fn discard(mut self) {
        if self.waits || self.stream.is_end_stream() {
            return;
        }
        tokio::spawn(async move {
            let mut left = BUCKET_BODY_BYTES;
            while left > 0
                && let Ok(Some(piece)) = self.next().await
            {
                left = left.saturating_sub(piece.len() as u64);
            }
        });
    }
}

fn broken(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(400, format!("Error while receiving data: {error}"))
}

/// The memory for values on their way in or out.
pub(super) struct Room {
    memory: room::Room,
    /// What `status` calls this memory when it runs out.
    name: &'static str,
    board: Arc<dyn Board>,
}

impl Room {
    pub(super) fn new(name: &'static str, board: Arc<dyn Board>) -> Room {
        let memory = room::Room::new(BUCKET_ROOM_BYTES);
        Room {
            memory,
            name,
            board,
        }
    }

    /// Receives the next value of a body. Returns it with the memory that it has reserved.
    pub(super) async fn receive(
        &self,
        body: &mut Incoming,
        length: u64,
        is_last: bool,
    ) -> Result<(Vec<u8>, Option<OwnedSemaphorePermit>), ApiError> {
        let value = async {
            let mut value = Vec::with_capacity(length as usize);
            body.take(length, |piece| value.extend_from_slice(piece))
                .await?;
            if is_last {
                body.end().await?;
            }
            Ok::<_, ApiError>(value)
        };
        if length <= BUCKET_SMALL_BYTES {
            return Ok((value.await?, None));
        }
        let memory = self.take(length).await?;
        let displaced = async {
            self.memory.displaces(length).await;
            Err(self.refuse())
        };
        Ok((or(value, displaced).await?, Some(memory)))
    }

    /// Waits until `bytes` of memory are free, and reserves them.
    pub(super) async fn take(&self, bytes: u64) -> Result<OwnedSemaphorePermit, ApiError> {
        let taken = timeout(WAIT, self.memory.take(bytes)).await;
        taken.map_err(|_| self.refuse())
    }

    fn refuse(&self) -> ApiError {
        note_shortage(&*self.board, self.name);
        let text = format!(
            "other requests are using all {BUCKET_ROOM_BYTES} bytes for values; \
             fix: try again or use fewer connections"
        );
        ApiError::new(503, text)
    }
}

/// Lets `status` show that a request was refused because other clients hold this budget.
pub(super) fn note_shortage(board: &dyn Board, budget: &'static str) {
    board.bucket().shortage.put(Some((Instant::now(), budget)));
}
