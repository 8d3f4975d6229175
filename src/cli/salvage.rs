//! `millrace salvage`: reports damage in a log of a stopped node, and with `--yes` truncates there.
//!
//! It is for logs that no peer can repair. The removed part is kept in `data_dir/salvaged/`.
//! Only an operator drops committed records, on a stopped node: the loss is then a deliberate
//! choice, and the bytes can still be inspected.

use super::{ConfigArguments, Failure, say};
use clap::Args;
use millrace::config::Config;
use millrace::datadir::identity;
use millrace::offline::salvage::tails::Tails;
use millrace::offline::salvage::{self, GivenUp, Survey};
use millrace::types::{BlockNo, LogId, Offset, OriginId, ShardId};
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
    pub(super) config: Config,
    pub(super) log: LogId,
    pub(super) directory: PathBuf,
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
        let lock = identity::lock(&config.node.data_dir)?;
        identity::check(&config, false)?;
        Ok(Stopped {
            config,
            log,
            directory,
            _lock: lock,
        })
    }

    /// Looks at every block.
    pub(super) fn survey(&self) -> Result<Survey, Failure> {
        let members = identity::node_list(&self.config).ids().to_vec();
        salvage::survey(&self.directory, self.log, members).map_err(|error| self.failed(&error))
    }

    /// The first block to drop when truncating at `offset`.
    pub(super) fn block_at(&self, offset: Offset) -> Result<BlockNo, Failure> {
        let found = salvage::block_at(&self.directory, self.log, offset);
        found.map_err(|error| self.failed(&error))
    }

    /// Truncates the log at `from`.
    pub(super) fn give_up(&self, from: BlockNo, lost: bool) -> Result<GivenUp, Failure> {
        let done = salvage::give_up(&self.directory, self.log, from, lost);
        done.map_err(|error| self.failed(&error))
    }

    /// Whether other nodes hold the log too.
    pub(super) fn has_peers(&self) -> bool {
        salvage::has_peers(&self.config, &self.directory)
    }

    fn failed(&self, error: &std::io::Error) -> Failure {
        Failure::Failed(format!("{}: {error}", self.directory.display()))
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
    let stopped = Stopped::open(&arguments.config, arguments.log)?;
    let survey = stopped.survey()?;
    let Survey {
        log_start,
        sound_end,
        sound_offset,
        behind,
        ..
    } = &survey;
    say(format_args!(
        "log {}: blocks {log_start} to {sound_end} are sound; offsets end at {sound_offset}",
        stopped.log
    ))?;
    let Some(damage) = &survey.damage else {
        say(format_args!("no damage in this log"))?;
        return Ok(ExitCode::SUCCESS);
    };
    say(format_args!(
        "damage at block {}: {} at {}: {}",
        damage.block,
        damage.file.display(),
        damage.position,
        damage.rule
    ))?;
    say(format_args!(
        "after the damage: {} sound blocks with {} records, the last below block {}",
        behind.blocks, behind.records, behind.end
    ))?;
    if stopped.has_peers() {
        say(format_args!(
            "other nodes hold this log too. Start this node, and it repairs damaged blocks from \
             them. Use this command only if the log stays closed, or if they cannot help"
        ))?;
    }
    if !arguments.despite_secondaries {
        refuse_if_mirrored(&stopped)?;
    }
    if !arguments.yes {
        say(format_args!(
            "nothing was changed; with --yes the log ends at block {} and the rest is kept in {}",
            damage.block,
            stopped.config.node.data_dir.join("salvaged").display()
        ))?;
        return Ok(ExitCode::from(1));
    }
    let done = stopped.give_up(damage.block, stopped.has_peers())?;
    say(format_args!(
        "log {} ends at block {}, offset {sound_offset}; the removed part is in {}",
        stopped.log,
        done.end,
        done.aside.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// A primary of one node would write new records where its secondaries hold the acknowledged ones.
fn refuse_if_mirrored(stopped: &Stopped) -> Result<(), Failure> {
    let own = stopped.config.cluster.id;
    let topology = Tails::open(&stopped.config)?.topology()?;
    let is_alone = topology.primary == own && !stopped.has_peers();
    let mut clusters = topology.clusters.iter();
    match clusters.find(|it| it.id != own && !it.removed) {
        Some(secondary) if is_alone => Err(Failure::Failed(format!(
            "nothing was changed: this cluster is the primary of a star, and cluster {} may hold \
             the damaged records; fix: run `millrace star promote --force` there, then move this \
             node's data directory aside, set star.origin and star.join, remove cluster.join if \
             it is set, and start it. If no secondary has the records, pass \
             --despite-secondaries",
            secondary.id
        ))),
        _ => Ok(()),
    }
}
