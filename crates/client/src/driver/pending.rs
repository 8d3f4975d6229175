//! Carries outcomes from a producer's session to the application.
//!
//! A batch has one outcome, which the `Pending`s of its records share. So a record costs no
//! allocation, and an ack wakes only the tasks that wait. A failure that no `Pending` returns goes
//! to the handler of `failures.rs`, and to the next `flush`.

use super::Ack;
use super::error::Error;
use super::failures::{Handler, Unreturned};
use crate::{Done, Failure};
use millrace_wire::types::{Offset, ShardId};
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker, ready};

/// Where a batch begins, or its failure.
type Outcome = Result<(ShardId, Offset), (Failure, Option<Reporting>)>;

/// Who learns of a failure that no `Pending` returns.
struct Reporting {
    handler: Handler,
    unreturned: Arc<Unreturned>,
}

#[derive(Default)]
struct Batch {
    outcome: OnceLock<Outcome>,
    waiting: Mutex<Vec<Waker>>,
    /// Records that were not reported, and whose `Pending` was dropped without its outcome.
    unseen: AtomicUsize,
}

impl Batch {
    fn waiting(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if let Some(Err((failure, Some(reporting)))) = self.outcome.get()
            && let unseen @ 1.. = *self.unseen.get_mut()
        {
            reporting.handler.report(failure, unseen);
        }
    }
}

/// The session's token for a batch. Dropping it wakes the tasks that wait for the outcome.
pub(super) struct Token {
    batch: Arc<Batch>,
    records: u32,
}

impl Token {
    #[cold]
    fn of_new_batch() -> Vec<Token> {
        let batch = Arc::default();
        vec![Token { batch, records: 0 }]
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        // Only a panic drops a token without an outcome.
        let _ = self.batch.outcome.set(Err((Failure::Unknown, None)));
        let waiting = std::mem::take(&mut *self.batch.waiting());
        waiting.into_iter().for_each(Waker::wake);
    }
}

/// What a producer keeps about its outcomes.
#[derive(Default)]
pub(super) struct Outcomes {
    /// Records without an outcome. A transaction counts as one.
    pub(super) held_records: usize,
    pub(super) first_failure: Option<Failure>,
    pub(super) handler: Handler,
    /// The failures since the last `flush`.
    pub(super) unreturned: Arc<Unreturned>,
}

impl Outcomes {
    /// The `Pending` of records that have just entered the batch with these tokens.
    #[inline(always)]
    pub(super) fn join(&mut self, tokens: &mut Vec<Token>, records: u32) -> Pending {
        if tokens.is_empty() {
            *tokens = Token::of_new_batch();
        }
        let token = &mut tokens[0];
        let index = token.records;
        token.records += records;
        self.held_records += records as usize;
        Pending {
            batch: Arc::clone(&token.batch),
            index,
            unseen: records,
            waker: None,
        }
    }

    /// Delivers outcomes, and reports the failures that no `Pending` waits for.
    pub(super) fn deliver(&mut self, all: impl Iterator<Item = Done<Token>>) {
        let mut unseen: Vec<(Failure, usize)> = Vec::new();
        for done in all {
            let Token { batch, records } = &done.tokens[0];
            self.held_records -= *records as usize;
            let outcome = done.outcome.map(|offset| (done.shard, offset));
            let outcome = outcome.map_err(|failure| {
                self.first_failure.get_or_insert_with(|| failure.clone());
                let dropped = batch.unseen.swap(0, Ordering::Relaxed);
                match unseen.iter_mut().find(|(same, _)| *same == failure) {
                    Some((_, count)) => *count += dropped,
                    None => unseen.push((failure.clone(), dropped)),
                }
                self.unreturned.add(&failure, *records);
                let reporting = Reporting {
                    handler: self.handler.clone(),
                    unreturned: Arc::clone(&self.unreturned),
                };
                (failure, Some(reporting))
            });
            batch.outcome.get_or_init(|| outcome);
        }
        for (failure, count) in unseen.into_iter().filter(|(_, count)| *count > 0) {
            self.handler.report(&failure, count);
        }
    }
}

/// The future outcome of one record. It resolves within the producer's timeout, unless a slow line
/// is still moving. Dropping it does not cancel the append, and a failure then goes to
/// [`ProducerConfig::on_failure`](super::ProducerConfig::on_failure).
pub struct Pending {
    batch: Arc<Batch>,
    /// The place of its first record in the batch.
    index: u32,
    /// The number of its records; 0 once the application has their outcome.
    unseen: u32,
    /// Its place among the batch's wakers.
    waker: Option<u32>,
}

impl Pending {
    /// The outcome, if it has arrived.
    #[inline]
    pub(super) fn take(&mut self) -> Option<Result<Ack, Error>> {
        let outcome = self.peek()?.map_err(|failure| failure.clone().into());
        self.mark_seen();
        Some(outcome)
    }

    #[inline]
    fn mark_seen(&mut self) {
        let records = std::mem::take(&mut self.unseen);
        if let Some(Err((failure, Some(reporting)))) = self.batch.outcome.get() {
            reporting.unreturned.remove(failure, records);
        }
    }

    /// Gives its first `records` a `Pending` of their own.
    fn split_front(&mut self, records: u32) -> Pending {
        let index = self.index;
        (self.index, self.unseen) = (index + records, self.unseen - records);
        Pending {
            batch: Arc::clone(&self.batch),
            index,
            unseen: records,
            waker: None,
        }
    }

    /// Like `take`, but the outcome does not count as seen.
    #[inline]
    fn peek(&self) -> Option<Result<Ack, &Failure>> {
        Some(match self.batch.outcome.get()? {
            Ok((shard, batch)) => Ok(Ack {
                shard: *shard,
                offset: Offset(batch.0 + u64::from(self.index)),
                batch: *batch,
            }),
            Err((failure, _)) => Err(failure),
        })
    }

    #[inline]
    fn poll_arrival(&mut self, context: &Context<'_>) -> Poll<()> {
        match self.batch.outcome.get() {
            Some(_) => Poll::Ready(()),
            None => self.ask_for_wake_up(context.waker()),
        }
    }

    fn ask_for_wake_up(&mut self, waker: &Waker) -> Poll<()> {
        // The outcome is set before the wakers are taken, so no wake-up is missed.
        let mut waiting = self.batch.waiting();
        if self.batch.outcome.get().is_some() {
            return Poll::Ready(());
        }
        match self.waker {
            Some(place) => waiting[place as usize].clone_from(waker),
            None => {
                self.waker = Some(waiting.len() as u32);
                waiting.push(waker.clone());
            }
        }
        Poll::Pending
    }
}

impl Future for Pending {
    type Output = Result<Ack, Error>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        ready!(self.poll_arrival(context));
        Poll::Ready(self.take().expect("it has arrived"))
    }
}

impl Drop for Pending {
    #[inline]
    fn drop(&mut self) {
        if self.unseen > 0 {
            let unseen = self.unseen as usize;
            self.batch.unseen.fetch_add(unseen, Ordering::Relaxed);
        }
    }
}

impl fmt::Debug for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pending").finish_non_exhaustive()
    }
}

/// The future outcome of many records: the [`Ack`] of each, in the order of sending.
///
/// An error means that none of them is in the log, unless its kind is `UnknownOutcome`. That is
/// also the kind if only some records failed. Their own errors then go to
/// [`ProducerConfig::on_failure`](super::ProducerConfig::on_failure), as they do if this is
/// dropped. [`into_parts`](Self::into_parts) tells the records apart.
#[derive(Debug, Default)]
pub struct PendingBulk {
    /// The piles of keyed records (`producing/keyed.rs`), and then runs of the other records.
    parts: Vec<Pending>,
    /// The shard of each pile, ascending.
    piles: Vec<u8>,
    /// The shard of each record in the piles, in the order of sending.
    pub(super) shards: Vec<u8>,
    /// So many parts have their outcome.
    arrived: usize,
}

impl PendingBulk {
    pub(super) fn add_pile(&mut self, ShardId(shard): ShardId, part: Pending) {
        self.piles.push(shard as u8);
        self.parts.push(part);
    }

    /// The index of each shard's pile.
    fn places(&self) -> [u8; 256] {
        let mut places = [0; 256];
        (0..)
            .zip(&self.piles)
            .for_each(|(place, shard)| places[usize::from(*shard)] = place);
        places
    }

    /// The ack of each record. Call it only if every part is acknowledged.
    fn acks(&self) -> Vec<Ack> {
        let mut acks = Vec::with_capacity(self.parts.iter().map(|it| it.unseen as usize).sum());
        let first_of = |part: &Pending| {
            part.peek()
                .and_then(Result::ok)
                .expect("it is acknowledged")
        };
        let (piles, runs) = self.parts.split_at(self.piles.len());
        let (places, mut next) = (self.places(), Vec::from_iter(piles.iter().map(first_of)));
        acks.extend(self.shards.iter().map(|shard| {
            let next = &mut next[usize::from(places[usize::from(*shard)])];
            let ack = *next;
            next.offset.0 += 1;
            ack
        }));
        for run in runs {
            let first = first_of(run);
            let offsets = first.offset.0..first.offset.0 + u64::from(run.unseen);
            acks.extend(offsets.map(Offset).map(|offset| Ack { offset, ..first }));
        }
        acks
    }

    #[inline]
    pub(super) fn add(&mut self, mut part: Pending) {
        match self.parts[self.piles.len()..].last_mut() {
            // The session is locked, so no other record came between.
            Some(last) if Arc::ptr_eq(&last.batch, &part.batch) => {
                last.unseen += std::mem::take(&mut part.unseen);
            }
            _ => self.parts.push(part),
        }
    }

    fn poll_arrival(&mut self, context: &Context<'_>) -> Poll<()> {
        while let Some(part) = self.parts.get_mut(self.arrived) {
            ready!(part.poll_arrival(context));
            self.arrived += 1;
        }
        Poll::Ready(())
    }

    /// Waits for all outcomes, and takes none. Returns whether every record is acknowledged.
    #[doc(hidden)]
    pub async fn succeeds(&mut self) -> bool {
        std::future::poll_fn(|context| self.poll_arrival(context)).await;
        self.parts.iter().all(|it| matches!(it.peek(), Some(Ok(_))))
    }

    /// Splits the records, in the order of sending, into runs that share an outcome. Each run has
    /// its number of records, and the `Pending` of the first. The others get the next offsets.
    pub fn into_parts(mut self) -> impl ExactSizeIterator<Item = (usize, Pending)> {
        let (places, mut runs) = (
            self.places(),
            Vec::with_capacity(self.shards.len() + self.parts.len()),
        );
        for run in self.shards.chunk_by(PartialEq::eq) {
            let pile = &mut self.parts[usize::from(places[usize::from(run[0])])];
            runs.push(pile.split_front(run.len() as u32));
        }
        runs.extend(self.parts.drain(self.piles.len()..));
        runs.into_iter().map(|it| (it.unseen as usize, it))
    }
}

impl Future for PendingBulk {
    type Output = Result<Vec<Ack>, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        ready!(this.poll_arrival(context));
        let mut all = std::mem::take(this);
        let failures = || {
            all.parts
                .iter()
                .map(|it| it.peek().expect("it has arrived").err())
        };
        let may_be_in = failures().any(|it| it.is_none_or(Failure::is_unknown));
        let outcome = match failures().flatten().next() {
            None => Ok(all.acks()),
            Some(_) if may_be_in => Err(Failure::Unknown.into()),
            Some(failure) => Err(failure.clone().into()),
        };
        for part in &mut all.parts {
            let is_refused = matches!(part.peek(), Some(Err(own)) if !own.is_unknown());
            // `Unknown` hides the cause of a refusal, so the handler must get it.
            if !(may_be_in && is_refused) {
                part.mark_seen();
            }
        }
        Poll::Ready(outcome)
    }
}
