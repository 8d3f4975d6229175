//! A reader as a `Stream` of records.
//!
//! While it waits, the reader lives inside a future, and comes back with the result. So dropping a
//! `next()` loses no record.

use super::Message;
use super::error::{Error, ErrorKind};
use super::tokio::Reader;
use futures_core::{FusedStream, Stream};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

type Fetched = (Reader, Result<Option<Message>, Error>);
type Fetch = Pin<Box<dyn Future<Output = Fetched> + Send + Sync>>;

/// The records of a [`Reader`] as a `Stream`, from [`Reader::into_stream`].
///
/// It ends at the end of the log, unless the reader follows. After an error of the kind
/// [`Unavailable`](ErrorKind::Unavailable) it tries again at the same offset. Any other error would
/// repeat, so it is the last item. The stream is `Unpin`, and cancelling `next()` loses no record.
#[must_use = "a stream reads nothing until it is polled"]
pub struct ReaderStream {
    state: State,
}

enum State {
    Idle(Reader),
    Waiting(Fetch),
    Ended,
}

impl ReaderStream {
    pub(super) fn new(reader: Reader) -> ReaderStream {
        ReaderStream {
            state: State::Idle(reader),
        }
    }
}

fn fetch(mut reader: Reader) -> Fetch {
    Box::pin(async move {
        let record = reader.next_record().await;
        (reader, record)
    })
}

impl Stream for ReaderStream {
    type Item = Result<Message, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let State::Idle(reader) = &self.state
            && let Some(message) = reader.try_record()
        {
            return Poll::Ready(Some(Ok(message)));
        }
        let mut fetching = match std::mem::replace(&mut self.state, State::Ended) {
            State::Idle(reader) => fetch(reader),
            State::Waiting(fetching) => fetching,
            State::Ended => return Poll::Ready(None),
        };
        let Poll::Ready((reader, record)) = fetching.as_mut().poll(context) else {
            self.state = State::Waiting(fetching);
            return Poll::Pending;
        };
        let continues = match &record {
            Ok(record) => record.is_some(),
            Err(error) => error.kind() == ErrorKind::Unavailable,
        };
        if continues {
            self.state = State::Idle(reader);
        }
        Poll::Ready(record.transpose())
    }
}

impl FusedStream for ReaderStream {
    fn is_terminated(&self) -> bool {
        matches!(self.state, State::Ended)
    }
}

impl fmt::Debug for ReaderStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReaderStream")
            .field("is_terminated", &self.is_terminated())
            .finish_non_exhaustive()
    }
}
