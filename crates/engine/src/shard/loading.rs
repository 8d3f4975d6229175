//! The loads from disk that are in flight, and what each is for.
//!
//! Every read and fetch checks the number of loads against a limit. The counts are therefore
//! updated as loads begin and end, and never computed by a scan.

use super::event::{BlocksWanted, Request};
use super::reads::Read;
use crate::faults::{Fault, active};
use crate::replica::{SendRun, ServeFetch};
use crate::wal::log::Log;
use millrace_wire::body::HasBlock;
use millrace_wire::types::{ConnectionId, Offset};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
pub(super) enum Purpose {
    Read(Read),
    /// Nobody waits for it: a read ahead at this offset, or the load of a client that has left.
    Ahead(Option<Offset>),
    Find(Request),
    Blocks(BlocksWanted),
    Run(SendRun),
    Fetch(ServeFetch),
    LookUp(ConnectionId, HasBlock),
}

#[derive(Debug, Default)]
pub(super) struct Loading {
    purposes: BTreeMap<u64, Purpose>,
    last_id: u64,
    reads: usize,
    /// The number of reads per client connection; no entry is zero.
    reads_of: BTreeMap<ConnectionId, usize>,
    fetches: usize,
    finds: usize,
    /// The offsets at which loads for readers begin, each with the load's id.
    offsets: BTreeSet<(Offset, u64)>,
}

impl Loading {
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Loads of any kind.
    pub fn len(&self) -> usize {
        self.purposes.len()
    }

    /// Loads for readers: the total, and the number for this connection.
    pub fn reads(&self, connection: ConnectionId) -> (usize, usize) {
        let own = self.reads_of.get(&connection).copied();
        let sums = (self.reads, own.unwrap_or_default());
        debug_assert_eq!(sums, self.walked(connection), "sums of the loads");
        sums
    }

    /// Loads for peers that fetch blocks.
    pub fn fetches(&self) -> usize {
        self.fetches
    }

    /// Whether a load for readers begins at this offset.
    pub fn begins_at(&self, offset: Offset) -> bool {
        let mut there = self.offsets.range((offset, 0)..=(offset, u64::MAX));
        there.next().is_some()
    }

    /// Lets the loads of a closed connection end without an answer.
    pub fn forget(&mut self, connection: ConnectionId, log: &mut Log) {
        if !self.reads_of.contains_key(&connection) && self.finds == 0 {
            return;
        }
        self.disown(log, |request| request.connection == connection);
    }

    /// Whether a client waits for a load.
    pub fn has_client(&self) -> bool {
        self.reads + self.finds > 0
    }

    /// Lets the loads of all clients end without an answer. Returns their requests.
    pub fn abandon(&mut self, log: &mut Log) -> Vec<Request> {
        self.disown(log, |_| true)
    }

    /// A search may have a whole segment left to read while other loads wait, so it is cut short.
    fn disown(&mut self, log: &mut Log, is_meant: impl Fn(&Request) -> bool) -> Vec<Request> {
        let all = self.purposes.iter();
        let all = all.filter_map(|(id, purpose)| Some((*id, request(purpose)?)));
        let own = BTreeMap::from_iter(all.filter(|(_, request)| is_meant(request)));
        if !active(Fault::SearchForNobody) {
            log.end_searches(|id| own.contains_key(&id));
        }
        for id in own.keys() {
            let purpose = self.end(*id).expect("it is in flight");
            self.begin(*id, Purpose::Ahead(offset(&purpose)));
        }
        own.into_values().collect()
    }

    /// Records a load under an id from [`Loading::next_id`].
    pub fn begin(&mut self, id: u64, purpose: Purpose) {
        if let Some(connection) = reader(&purpose) {
            self.reads += 1;
            *self.reads_of.entry(connection).or_default() += 1;
        }
        self.finds += usize::from(matches!(purpose, Purpose::Find(_)));
        self.fetches += usize::from(is_for_peer(&purpose));
        self.offsets.extend(offset(&purpose).map(|at| (at, id)));
        let before = self.purposes.insert(id, purpose);
        assert!(before.is_none(), "load {id} begins twice");
    }

    /// Removes a finished load and returns its purpose.
    pub fn end(&mut self, id: u64) -> Option<Purpose> {
        let purpose = self.purposes.remove(&id)?;
        if let Some(connection) = reader(&purpose) {
            self.reads -= 1;
            let own = self.reads_of.get_mut(&connection);
            let own = own.expect("counted when it began");
            *own -= 1;
            if *own == 0 {
                self.reads_of.remove(&connection);
            }
        }
        if let Some(offset) = offset(&purpose) {
            self.offsets.remove(&(offset, id));
        }
        self.finds -= usize::from(matches!(purpose, Purpose::Find(_)));
        self.fetches -= usize::from(is_for_peer(&purpose));
        Some(purpose)
    }

    /// The result of [`Loading::reads`] computed by a scan, for assertions.
    fn walked(&self, connection: ConnectionId) -> (usize, usize) {
        let reads = self.purposes.values().filter_map(reader);
        let own = reads.clone().filter(|of| *of == connection).count();
        (reads.count(), own)
    }
}

/// The client connection whose answer will hold the load's buffer, if any.
fn reader(purpose: &Purpose) -> Option<ConnectionId> {
    match purpose {
        Purpose::Read(read) => Some(read.request.connection),
        Purpose::Blocks(wanted) => Some(wanted.request.connection),
        Purpose::Ahead(_)
        | Purpose::Find(_)
        | Purpose::Run(_)
        | Purpose::Fetch(_)
        | Purpose::LookUp(..) => None,
    }
}

fn is_for_peer(purpose: &Purpose) -> bool {
    matches!(purpose, Purpose::Fetch(_) | Purpose::LookUp(..))
}

fn request(purpose: &Purpose) -> Option<Request> {
    match purpose {
        Purpose::Read(read) => Some(read.request),
        Purpose::Blocks(wanted) => Some(wanted.request),
        Purpose::Find(request) => Some(*request),
        Purpose::Ahead(_) | Purpose::Run(_) | Purpose::Fetch(_) | Purpose::LookUp(..) => None,
    }
}

fn offset(purpose: &Purpose) -> Option<Offset> {
    match purpose {
        Purpose::Read(read) => Some(read.offset),
        Purpose::Ahead(offset) => *offset,
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    //! Compares the running counts of loads with a scan, while loads begin and end at random.

    use super::*;
    use millrace_wire::body::FetchOk;
    use millrace_wire::types::{BlockNo, Epoch, Offset, ReadLevel};
    use proptest::prelude::*;

    const CONNECTIONS: u64 = 4;

    /// Derives a load's purpose and connection from `number`. The purpose is a fetch, a search by
    /// time, a request for blocks or a read.
    fn purpose(number: u64) -> Purpose {
        let request = Request {
            connection: ConnectionId(number % CONNECTIONS),
            correlation: number,
        };
        match number % 7 {
            0 => Purpose::Fetch(ServeFetch {
                connection: request.connection,
                from: BlockNo(0),
                end: BlockNo(1),
                max_bytes: 1,
                head: FetchOk {
                    epoch: Epoch(1),
                    first: BlockNo(0),
                    prev_epoch: Epoch(0),
                    committed_end: BlockNo(0),
                    count: 0,
                    padded_len: 0,
                },
            }),
            1 => Purpose::Find(request),
            2 => Purpose::Blocks(BlocksWanted {
                request,
                first: BlockNo(0),
                max_bytes: 1,
            }),
            _ => Purpose::Read(Read {
                request,
                offset: Offset(number),
                last_epoch: Epoch(0),
                max_bytes: 1,
                level: ReadLevel::Local,
                is_confirmed: false,
            }),
        }
    }

    fn assert_sums(loading: &Loading) {
        for connection in (0..=CONNECTIONS).map(ConnectionId) {
            assert_eq!(loading.reads(connection), loading.walked(connection));
        }
        let is_fetch = |purpose: &&Purpose| matches!(purpose, Purpose::Fetch(_));
        let fetches = loading.purposes.values().filter(is_fetch).count();
        assert_eq!(loading.fetches(), fetches);
        assert_eq!(loading.len(), loading.purposes.len());
    }

    proptest! {
        #[test]
        fn sums_are_those_of_a_walk(
            steps in proptest::collection::vec((0..100_u64, any::<bool>()), 1..200),
        ) {
            let mut loading = Loading::default();
            for (number, (drawn, begins)) in steps.iter().enumerate() {
                if *begins {
                    loading.begin(number as u64, purpose(*drawn));
                } else {
                    let known = loading.purposes.keys().nth(*drawn as usize % 8).copied();
                    let ended = known.map(|known| loading.end(known));
                    prop_assert!(ended.is_none_or(|ended| ended.is_some()));
                    prop_assert!(loading.end(u64::MAX).is_none());
                }
                assert_sums(&loading);
            }
            while let Some(known) = loading.purposes.keys().next().copied() {
                loading.end(known);
            }
            prop_assert!(loading.reads_of.is_empty());
            assert_sums(&loading);
        }
    }
}
