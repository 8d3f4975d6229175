//! The arguments of `millrace backup`, and the connections for `operator/src/backup.rs`.

use super::credentials::credentials;
use super::sockets::Sockets;
use super::{Failure, node_address};
use bytes::Bytes;
use clap::Args;
use millrace::Error;
use millrace::client::driver::blocking::Client;
use millrace::config::size;
use millrace::operator::backup::{self, Request, Source};
use millrace::security::grants::now_s;
use millrace::types::{BlockNo, LogId};
use millrace::wire::body::{BlocksOk, MetadataOk};
use millrace::wire::topology::Topology;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Arguments of `backup`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// A node of the cluster. To name several, separate them with commas or repeat the option. The
    /// other nodes are discovered automatically.
    #[arg(long, value_name = "HOST:PORT", value_parser = node_address)]
    #[arg(
        env = "MILLRACE_NODES",
        value_delimiter = ',',
        required_unless_present = "verify"
    )]
    node: Vec<String>,
    /// The backup directory: a new one, or an existing backup to extend.
    #[arg(long, value_name = "DIR", required_unless_present = "verify")]
    to: Option<PathBuf>,
    /// Drop the records and streams that the cluster removed longer ago than this, such as 30d;
    /// default: keep them all.
    #[arg(long, value_name = "AGE", value_parser = super::times::age, conflicts_with = "verify")]
    keep: Option<Duration>,
    /// Maximum bytes per second to copy; 0 for no limit. Default: 64 MiB/s, or more to stay ahead
    /// of the appends.
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    bytes_per_s: Option<u64>,
    /// Read a backup from end to end, and compare it with its checksums and with its last complete
    /// run. Asks no node.
    #[arg(long, value_name = "DIR", conflicts_with = "to")]
    verify: Option<PathBuf>,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let world = &mut Sockets::new();
    let is_whole = match (&arguments.verify, &arguments.to) {
        (Some(directory), _) => backup::verify(world, directory)?,
        (None, Some(directory)) => {
            let began = OffsetDateTime::now_utc().truncate_to_second();
            let request = Request {
                seeds: &arguments.node,
                directory,
                bytes_per_s: arguments.bytes_per_s,
                keep: arguments.keep,
                began: began.format(&Rfc3339).unwrap_or_default(),
                now_s,
                connect,
            };
            backup::copy(world, &request)?
        }
        (None, None) => return Err(Failure::Input("--to DIR is missing".to_owned())),
    };
    Ok(ExitCode::from(u8::from(!is_whole)))
}

struct Connection(Client);

pub(super) fn connect(address: &str) -> Result<(u16, Box<dyn Source>), Error> {
    let mut client = Client::connect_with(address, &credentials())?;
    Ok((client.use_stored_logs()?, Box::new(Connection(client))))
}

impl Source for Connection {
    fn cluster(&self) -> &MetadataOk {
        self.0.cluster()
    }

    fn topology(&mut self) -> Result<Option<Topology>, Error> {
        self.0.topology()
    }

    fn is_confirmed_leader(&mut self, log: LogId) -> Result<bool, Error> {
        self.0.is_confirmed_leader(log)
    }

    fn blocks(
        &mut self,
        log: LogId,
        first: BlockNo,
        max_bytes: u32,
    ) -> Result<(BlocksOk, Bytes), Error> {
        self.0.blocks(log, first, max_bytes)
    }
}
