//! Sends single requests to one node: metadata, status, topology, and blocks for a backup.
//!
//! It needs no session and no thread: it uses one socket and never retries.

use crate::driver::confirming::{ends_in, ends_request, is_unconfirmable};
use crate::driver::error::Error;
use crate::driver::frames::Frames;
use crate::driver::setup::CONNECT_TIMEOUT;
use crate::driver::{Credentials, in_time};
use crate::transport::Stream;
use crate::{Failure, Scope};
use bytes::Bytes;
use millrace_wire::body::{
    Blocks, BlocksOk, Body, Metadata, MetadataOk, PROTOCOL, Progress, Star, Status, Use,
};
use millrace_wire::catalog::room_question;
use millrace_wire::code::Code;
use millrace_wire::limits::CLIENT_PROGRESS_MS;
use millrace_wire::membership::number::{UNASKED, WATCH};
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, LogId};
use std::io::{self, Read as _, Write as _};
use std::time::{Duration, Instant};

const PROGRESS_EVERY: Duration = Duration::from_millis(CLIENT_PROGRESS_MS);

/// A connection to one node, for single requests.
#[derive(Debug)]
pub struct Client {
    line: Line,
    cluster: MetadataOk,
}

#[derive(Debug)]
struct Line {
    stream: Stream,
    frames: Frames,
    address: String,
    asked: u64,
}

impl Client {
    /// Connects to a node.
    pub fn connect(address: &str) -> Result<Client, Error> {
        Client::connect_with(address, &Credentials::found())
    }

    /// Connects to a node that needs TLS or a token.
    pub fn connect_with(address: &str, credentials: &Credentials) -> Result<Client, Error> {
        let fail = |error| Error::Io(address.to_owned(), in_time(error, CONNECT_TIMEOUT));
        let mut line = Line {
            stream: credentials.open(address, CONNECT_TIMEOUT).map_err(fail)?,
            frames: Frames::default(),
            address: address.to_owned(),
            asked: 0,
        };
        match line.ask(LogId::default(), Metadata { protocol: PROTOCOL })? {
            (Body::MetadataOk(cluster), _) => Ok(Client { line, cluster }),
            _ => Err(line.unexpected("no answer to Metadata")),
        }
    }

    /// The cluster's metadata, as the node reported it.
    pub fn cluster(&self) -> &MetadataOk {
        &self.cluster
    }

    /// From now on, sees all logs as they are stored: the metadata lists the catalog and the pool
    /// after the configured shards. Returns the number of configured shards.
    pub fn use_stored_logs(&mut self) -> Result<u16, Error> {
        let (Body::MetadataOk(cluster), payload) =
            self.line.ask(WATCH, Metadata { protocol: PROTOCOL })?
        else {
            return Err(self.line.unexpected("no answer to Metadata"));
        };
        let shards = cluster.leaders.len();
        self.cluster = cluster;
        Scope::Stored.show(&mut self.cluster, &payload, 0);
        if self.cluster.leaders.len() > shards {
            let frame = Body::from(Use { stream: None }).encode(0, LogId::default(), 0);
            let sent = self.line.stream.write_all(&frame);
            sent.map_err(|error| Error::Io(self.line.address.clone(), error))?;
        }
        Ok(shards as u16)
    }

    /// Fails with `StreamTooLarge` if a new stream does not fit the node's disk.
    pub(crate) fn check_room(&mut self, shards: u16) -> Result<(), Error> {
        let question = Metadata { protocol: PROTOCOL };
        self.line.ask(room_question(shards), question).map(drop)
    }

    /// The status of the node, as JSON.
    pub fn status(&mut self) -> Result<String, Error> {
        match self.line.ask(LogId::default(), Status {})? {
            (Body::StatusOk(_), payload) => {
                let text = crate::codec::unpack_status(&payload);
                text.ok_or_else(|| self.line.unexpected("status is no text"))
            }
            _ => Err(self.line.unexpected("no answer to Status")),
        }
    }

    /// The node's tokens as JSON, after a `Tokens` or a `NewSecret`.
    #[doc(hidden)]
    pub fn tokens(&mut self, request: impl Into<Body>) -> Result<Bytes, Error> {
        match self.line.ask(LogId::default(), request)? {
            (Body::TokensOk(_), payload) => Ok(payload),
            _ => Err(self.line.unexpected("no answer to Tokens")),
        }
    }

    /// The newest star topology that the node knows. `None` if its cluster is in no star.
    pub fn topology(&mut self) -> Result<Option<Topology>, Error> {
        match self.line.ask(LogId::default(), Star {})? {
            (Body::StarOk(ok), _) => Ok(ok.topology),
            _ => Err(self.line.unexpected("no answer to Star")),
        }
    }

    /// Whether a majority confirms that this node leads the log, or the log needs no confirmation.
    pub fn is_confirmed_leader(&mut self, log: LogId) -> Result<bool, Error> {
        let outcome = self.line.ask(log, ends_request());
        match ends_in(outcome.map(|(body, _)| body)) {
            Ok(_) => Ok(true),
            Err(error @ Error::Failed(_)) => Ok(is_unconfirmable(&error)),
            Err(error) => Err(error),
        }
    }

    /// Committed blocks of a log from `first` on, each padded to 4096 bytes: as many as fit into
    /// `max_bytes`, at least one. Empty if `first` is trimmed or not committed yet. The caller must
    /// check the blocks.
    pub fn blocks(
        &mut self,
        log: LogId,
        first: BlockNo,
        max_bytes: u32,
    ) -> Result<(BlocksOk, Bytes), Error> {
        match self.line.ask(log, Blocks { first, max_bytes })? {
            (Body::BlocksOk(ok), payload) => Ok((ok, payload)),
            _ => Err(self.line.unexpected("no answer to Blocks")),
        }
    }
}

impl Line {
    /// Asks and waits for the answer; a refusal is an error. Only silence times out.
    fn ask(&mut self, log: LogId, question: impl Into<Body>) -> Result<(Body, Bytes), Error> {
        let fail = |error| Error::Io(self.address.clone(), in_time(error, CONNECT_TIMEOUT));
        self.asked += 1;
        let head = question.into().encode(self.asked, log, 0);
        self.stream.write_all(&head).map_err(fail)?;
        let mut reported_at = None;
        loop {
            let bad = |what| Error::Protocol(self.address.clone(), what);
            match self.frames.next_frame().map_err(bad)? {
                Some((_, Body::Progress(_), _) | (UNASKED, Body::MetadataOk(_), _)) => continue,
                // A late answer to a request that has timed out.
                Some((number, ..)) if (1..self.asked).contains(&number) => continue,
                Some((_, Body::Error(error), _)) => {
                    return Err(Error::Failed(Failure::Refused {
                        code: Code::from_number(error.code),
                        details: [error.detail, error.detail_two],
                    }));
                }
                Some((_, body, payload)) => return Ok((body, payload)),
                None => {}
            }
            if reported_at.is_some_and(|at: Instant| at.elapsed() >= PROGRESS_EVERY) {
                let report = Body::from(Progress {}).encode(self.asked, log, 0);
                self.stream.write_all(&report).map_err(fail)?;
                reported_at = None;
            }
            match self.stream.read(self.frames.room()).map_err(fail)? {
                0 => return Err(fail(io::ErrorKind::UnexpectedEof.into())),
                count => self.frames.received(count),
            }
            reported_at.get_or_insert_with(Instant::now);
        }
    }

    fn unexpected(&self, what: &'static str) -> Error {
        Error::Protocol(self.address.clone(), what)
    }
}
