//! Sends single requests to one node: metadata, status, topology, and blocks for a backup.
//!
//! It needs no session and no thread: it uses one socket and never retries.

use crate::client::Failure;
use crate::client::driver::error::Error;
use crate::client::driver::frames::{Frames, READ_BYTES};
use crate::client::driver::setup::CONNECT_TIMEOUT;
use crate::client::driver::{Credentials, in_time};
use crate::transport::Stream;
use crate::types::{BlockNo, LogId};
use crate::wire::body::{Blocks, BlocksOk, Body, Metadata, MetadataOk, PROTOCOL, Star, Status};
use crate::wire::code::Code;
use crate::wire::topology::Topology;
use bytes::Bytes;
use std::io::{self, Read as _, Write as _};

/// A connection to one node, for single requests.
#[derive(Debug)]
pub struct Client {
    stream: Stream,
    address: String,
    cluster: MetadataOk,
    asked: u64,
}

impl Client {
    /// Connects to a node.
    pub fn connect(address: &str) -> Result<Client, Error> {
        Client::connect_with(address, &Credentials::default())
    }

    /// Connects to a node that needs TLS or a token.
    pub fn connect_with(address: &str, credentials: &Credentials) -> Result<Client, Error> {
        let fail = |error| Error::Io(address.to_owned(), in_time(error, CONNECT_TIMEOUT));
        let mut stream = credentials.open(address, CONNECT_TIMEOUT).map_err(fail)?;
        let question = Body::from(Metadata { protocol: PROTOCOL });
        let (body, _) = ask(&mut stream, address, 1, LogId::default(), &question)?;
        let Body::MetadataOk(cluster) = body else {
            let what = "no answer to Metadata";
            return Err(Error::Protocol(address.to_owned(), what));
        };
        Ok(Client {
            stream,
            address: address.to_owned(),
            cluster,
            asked: 1,
        })
    }

    /// The cluster's metadata, as the node reported it.
    pub fn cluster(&self) -> &MetadataOk {
        &self.cluster
    }

    /// The status of the node, as JSON.
    pub fn status(&mut self) -> Result<String, Error> {
        self.asked += 1;
        let question = Body::from(Status {});
        let bad = |what| Error::Protocol(self.address.clone(), what);
        match ask(
            &mut self.stream,
            &self.address,
            self.asked,
            LogId::default(),
            &question,
        )? {
            (Body::StatusOk(_), payload) => {
                String::from_utf8(payload.into()).map_err(|_| bad("status is no text"))
            }
            _ => Err(bad("no answer to Status")),
        }
    }

    /// The newest star topology that the node knows. `None` if its cluster is in no star, or if its
    /// release does not support stars.
    pub fn topology(&mut self) -> Result<Option<Topology>, Error> {
        self.asked += 1;
        let (log, question) = (LogId::default(), Body::from(Star {}));
        match ask(&mut self.stream, &self.address, self.asked, log, &question) {
            Ok((Body::StarOk(ok), _)) => Ok(ok.topology),
            Ok(_) => Err(Error::Protocol(self.address.clone(), "no answer to Star")),
            Err(Error::Failed(Failure::Refused {
                code: Some(Code::Unsupported),
                ..
            })) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Committed blocks of a log from `first` on, each padded to 4096 bytes: as many as fit into
    /// `max_bytes`, at least one. Empty if `first` is trimmed or not committed yet. The caller must
    /// check the blocks. An older node refuses the request with `Unsupported`.
    pub fn blocks(
        &mut self,
        log: LogId,
        first: BlockNo,
        max_bytes: u32,
    ) -> Result<(BlocksOk, Bytes), Error> {
        self.asked += 1;
        let question = Body::from(Blocks { first, max_bytes });
        match ask(&mut self.stream, &self.address, self.asked, log, &question)? {
            (Body::BlocksOk(ok), payload) => Ok((ok, payload)),
            _ => Err(Error::Protocol(self.address.clone(), "no answer to Blocks")),
        }
    }
}

/// Asks and waits for the answer; a refusal is an error.
fn ask(
    stream: &mut Stream,
    address: &str,
    number: u64,
    log: LogId,
    question: &Body,
) -> Result<(Body, Bytes), Error> {
    let fail = |error| Error::Io(address.to_owned(), in_time(error, CONNECT_TIMEOUT));
    let head = question.encode(number, log, 0);
    stream.write_all(&head).map_err(fail)?;
    let (mut frames, mut bytes) = (Frames::default(), vec![0; READ_BYTES]);
    loop {
        let bad = |what| Error::Protocol(address.to_owned(), what);
        if let Some((_, body, payload)) = frames.next().map_err(bad)? {
            return match body {
                Body::Error(error) => Err(Error::Failed(Failure::Refused {
                    code: Code::from_number(error.code),
                    details: [error.detail, error.detail_two],
                })),
                body => Ok((body, payload)),
            };
        }
        match stream.read(&mut bytes).map_err(fail)? {
            0 => return Err(fail(io::ErrorKind::UnexpectedEof.into())),
            count => frames.feed(&bytes[..count]),
        }
    }
}
