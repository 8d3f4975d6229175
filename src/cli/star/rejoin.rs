//! The arguments of `millrace star rejoin`, and the files behind `operator/src/star/rejoin.rs`.
//!
//! `offline/salvage/tails.rs` finds and moves the tails, and makes an interrupted run repeatable.

use crate::cli::sockets::Sockets;
use crate::cli::{ConfigArguments, Failure, backup, dump};
use clap::Args;
use millrace::config::Config;
use millrace::datadir::identity;
use millrace::offline::salvage::tails::{self, Tail, Tails};
use millrace::operator;
use millrace::operator::star::rejoin::{self, Request, StoppedNode};
use millrace::types::{BlockNo, LogId};
use millrace::wire::streams::{Label, LogKind};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    config: ConfigArguments,
    /// Client addresses of the primary's nodes; separate them with commas or repeat the option.
    #[arg(long = "node", value_name = "HOST:PORT", required = true)]
    #[arg(env = "MILLRACE_NODES", value_delimiter = ',', value_parser = crate::cli::node_address)]
    primary: Vec<String>,
    /// Also write the records that were not mirrored to this file, as lines of JSON.
    #[arg(long, value_name = "FILE")]
    dump: Option<PathBuf>,
    /// Make the change. Without this flag nothing is changed.
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let config = arguments.config.load()?;
    let data = &config.node.data_dir;
    if !config
        .cluster
        .logs()
        .any(|log| data.join(log.to_string()).is_dir())
    {
        let why = "no log of this cluster is there; fix: name the stopped node's configuration";
        return Err(Failure::Input(format!("{}: {why}", data.display())));
    }
    let _lock = identity::take_over(&config)?;
    let tails = Tails::open(&config).map_err(at(data))?;
    let known = tails.topology().map_err(at(data))?;
    let world = &mut Sockets::new();
    let watch = rejoin::find_primary(world, &arguments.primary, &config, &known)?;
    let request = Request {
        logs: config
            .cluster
            .logs()
            .map(|it| (it, config.cluster.kind_of(it)))
            .collect(),
        follows_list: identity::follows_list(&config),
        dump: arguments.dump.clone(),
        has_dump: arguments.dump.as_ref().is_some_and(|it| it.exists()),
        yes: arguments.yes,
    };
    let config = &config;
    Ok(rejoin::run(
        world,
        &mut Files { config, tails },
        &watch,
        &request,
    )?)
}

struct Files<'a> {
    config: &'a Config,
    tails: Tails<'a>,
}

impl StoppedNode for Files<'_> {
    fn find_tail(&mut self, log: LogId, address: &str) -> Result<Option<Tail>, operator::Failure> {
        let (_, mut source) = backup::connect(address).map_err(Failure::from)?;
        let chain = |end| rejoin::chain(&mut Sockets::new(), &mut *source, log, end);
        let tail = self.tails.find(log, chain);
        tail.map_err(at(&self.config.node.data_dir.join(log.to_string())))
    }

    fn needs_no_leader(&self, log: LogId, committed: BlockNo) -> Result<bool, operator::Failure> {
        let answer = self.tails.needs_no_leader(log, committed);
        answer.map_err(at(&self.config.node.data_dir.join(log.to_string())))
    }

    fn has_tails(&self) -> bool {
        !self.tails.is_empty()
    }

    fn was_interrupted(&self) -> bool {
        self.tails.was_interrupted()
    }

    fn by_stream(
        &self,
        logs: &BTreeMap<LogId, Tail>,
    ) -> Result<Vec<(Label, Tail)>, operator::Failure> {
        by_stream(&self.tails, logs).map_err(at(&self.config.node.data_dir))
    }

    fn dump(&mut self, path: &Path) -> Result<(), operator::Failure> {
        let fill = |out: &mut dyn Write| {
            self.tails.read(
                |header, bytes, tag| match self.config.cluster.kind_of(header.log) {
                    // Its tables are no records of an application.
                    LogKind::Catalog => Ok(()),
                    _ => dump::write_block(header, bytes, tag, out),
                },
            )
        };
        tails::write_once(path, fill).map_err(at(path))
    }

    fn move_aside(&mut self) -> Result<Vec<PathBuf>, operator::Failure> {
        self.tails
            .move_aside()
            .map_err(at(&self.config.node.data_dir))
    }
}

/// Splits the tails of these logs by stream, and counts offsets as each stream does.
fn by_stream(tails: &Tails, logs: &BTreeMap<LogId, Tail>) -> io::Result<Vec<(Label, Tail)>> {
    let mut parts = BTreeMap::new();
    if !logs.is_empty() {
        tails.read(|header, _, tag| {
            if let Some((label, tail)) = tag.label.zip(logs.get(&header.log))
                && header.record_count > 0
            {
                let key = (label.name, label.id, label.shard);
                let (_, part) = parts.entry(key).or_insert_with(|| {
                    let mut part = tail.clone();
                    part.records.start = tag.start.shown_offset(header.base_offset).0;
                    (label, part)
                });
                part.records.end = tag.start.shown_offset(header.end_offset).0;
            }
            Ok(())
        })?;
    }
    Ok(parts.into_values().collect())
}

fn at(path: &Path) -> impl Fn(io::Error) -> operator::Failure {
    move |error| operator::Failure::new(format!("{}: {error}", path.display()))
}
