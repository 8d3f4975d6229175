//! A reader as a `Stream` of records.
//!
//! The reader lives inside the future that fetches its next batch, and comes back with the result.
//! So the stream allocates one future for each batch, and dropping a `next()` loses no record.

use super::Message;
use super::error::{Error, ErrorKind};
use super::setup::pop_message;
use super::tokio::Reader;
use crate::RecordBatch;
use futures_core::{FusedStream, Stream};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

type Fetched = (Reader, Result<Option<RecordBatch>, Error>);
type Fetch = Pin<Box<dyn Future<Output = Fetched> + Send + Sync>>;

/// The records of a [`Reader`] as a `Stream`, from [`Reader::into_stream`].
///
/// It ends at the end of the log, unless the reader follows. After an error of the kind
/// [`Unavailable`](ErrorKind::Unavailable) it tries again at the same offset. Any other error would
/// repeat, so it is the last item. The stream is `Unpin`, and cancelling `next()` loses no record.
#[must_use = "a stream reads nothing until it is polled"]
pub struct ReaderStream {
    /// The rest of the last batch.
    ready: Option<RecordBatch>,
    /// None after the last batch.
    fetch: Option<Fetch>,
}

impl ReaderStream {
    pub(super) fn new(ready: Option<RecordBatch>, reader: Reader) -> ReaderStream {
        let fetch = Some(fetch(reader));
        ReaderStream { ready, fetch }
    }
}

fn fetch(mut reader: Reader) -> Fetch {
    Box::pin(async move {
        let batch = reader.next_batch().await;
        (reader, batch)
    })
}

impl Stream for ReaderStream {
    type Item = Result<Message, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(message) = self.ready.as_mut().and_then(pop_message) {
                return Poll::Ready(Some(Ok(message)));
            }
            self.ready = None;
            let Some(fetching) = &mut self.fetch else {
                return Poll::Ready(None);
            };
            let (reader, batch) = ready!(fetching.as_mut().poll(context));
            let continues = match &batch {
                Ok(batch) => batch.is_some(),
                Err(error) => error.kind() == ErrorKind::Unavailable,
            };
            self.fetch = continues.then(|| fetch(reader));
            self.ready = batch?;
        }
    }
}

impl FusedStream for ReaderStream {
    fn is_terminated(&self) -> bool {
        self.ready.is_none() && self.fetch.is_none()
    }
}

impl fmt::Debug for ReaderStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReaderStream")
            .field("is_terminated", &self.is_terminated())
            .finish_non_exhaustive()
    }
}
