//! The arguments of `millrace salvage`, and the files behind `operator/src/salvage.rs`.

use super::sockets::Sockets;
use super::{ConfigArguments, Failure};
use clap::Args;
use millrace::config::Config;
use millrace::datadir::{identity, journal};
use millrace::offline::salvage::tails::Tails;
use millrace::offline::salvage::{self, GivenUp, Survey};
use millrace::operator;
use millrace::operator::salvage::{Facts, StoppedLog};
use millrace::types::{BlockNo, LogId, Offset, OriginId, ShardId};
use millrace::wire::topology::Topology;
use std::fs::File;
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of `salvage`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    config: ConfigArguments,
    /// The log, as the node's messages and data directory name it.
    #[arg(long, value_name = "ORIGIN-SHARD", value_parser = log_id)]
    log: LogId,
    /// Truncate the log where the damage begins. Without this flag nothing is changed.
    #[arg(long)]
    yes: bool,
    /// In the primary of a star: truncate although a secondary may still hold the records. Every
    /// secondary that does must then start again with empty data directories.
    #[arg(long)]
    despite_secondaries: bool,
}

/// A log of a stopped node.
pub(super) struct Stopped {
    config: Config,
    log: LogId,
    directory: PathBuf,
    _lock: File,
}

impl Stopped {
    /// Locks the configured data directory and selects one of its logs.
    pub(super) fn open(arguments: &ConfigArguments, log: LogId) -> Result<Stopped, Failure> {
        let config = arguments.load()?;
        let logs: Vec<LogId> = config.cluster.logs().collect();
        if !logs.contains(&log) {
            let known: Vec<String> = logs.iter().map(LogId::to_string).collect();
            let text = format!(
                "--log {log}: no log of this cluster; it has {}",
                known.join(", ")
            );
            return Err(Failure::Input(text));
        }
        let directory = config.node.data_dir.join(log.to_string());
        if !directory.is_dir() {
            let text = format!("{}: no such directory", directory.display());
            return Err(Failure::Input(text));
        }
        let (lock, _) = identity::take_over(&config)?;
        Ok(Stopped {
            config,
            log,
            directory,
            _lock: lock,
        })
    }

    fn failed(&self, error: &std::io::Error) -> operator::Failure {
        operator::Failure::new(format!("{}: {error}", self.directory.display()))
    }
}

impl StoppedLog for Stopped {
    fn facts(&self) -> Facts {
        Facts {
            cluster: self.config.cluster.id,
            node: self.config.node.id,
            nodes: identity::node_list(&self.config).ids().to_vec(),
            log: self.log,
            has_peers: salvage::has_peers(&self.config, &self.directory),
            salvaged: self.config.node.data_dir.join("salvaged"),
        }
    }

    fn survey(&self) -> Result<Survey, operator::Failure> {
        salvage::survey(&self.directory, self.log, self.facts().nodes)
            .map_err(|it| self.failed(&it))
    }

    fn topology(&self) -> Result<Topology, operator::Failure> {
        Tails::open(&self.config)
            .and_then(|it| it.topology())
            .map_err(|it| operator::Failure::new(it.to_string()))
    }

    fn block_at(&self, offset: Offset) -> Result<BlockNo, operator::Failure> {
        salvage::block_at(&self.directory, self.log, offset).map_err(|it| self.failed(&it))
    }

    fn give_up(&mut self, from: BlockNo, abstains: bool) -> Result<GivenUp, operator::Failure> {
        let cluster = self.config.cluster.id;
        salvage::give_up(&self.directory, cluster, self.log, from, abstains)
            .map_err(|it| self.failed(&it))
    }
}

/// Parses a log id in the form of its directory name, `ORIGIN-SHARD`.
pub(super) fn log_id(text: &str) -> Result<LogId, String> {
    let parts = text.split_once('-').and_then(|(origin, shard)| {
        let (origin, shard) = (origin.parse().ok()?, shard.parse().ok()?);
        Some(LogId {
            origin: OriginId(origin),
            shard: ShardId(shard),
        })
    });
    parts.ok_or_else(|| "must be ORIGIN-SHARD, two whole numbers, such as 1-0".to_owned())
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let mut stopped = Stopped::open(&arguments.config, arguments.log)?;
    let Arguments {
        yes,
        despite_secondaries,
        ..
    } = *arguments;
    let data = &stopped.config.node.data_dir;
    if yes && journal::give_up(data, arguments.log).map_err(|it| stopped.failed(&it))? {
        eprintln!("the records that only the journal held are given up");
    }
    let is_sound =
        operator::salvage::run(&mut Sockets::new(), &mut stopped, despite_secondaries, yes)?;
    Ok(ExitCode::from(u8::from(!is_sound)))
}
