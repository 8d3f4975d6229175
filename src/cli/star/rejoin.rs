//! `millrace star rejoin`: moves aside the blocks of a stopped node that the primary does not have.
//!
//! Those blocks are a log's *tail*. This file asks the primary for its block CRCs, and writes the
//! tails' records to the `--dump` file. The dump is durable before any log is changed.
//! `offline/salvage/tails.rs` finds and moves the tails, and makes an interrupted run repeatable.

use super::end_preview;
use crate::cli::credentials::credentials;
use crate::cli::sockets::Sockets;
use crate::cli::{ConfigArguments, Failure, backup, dump, say};
use clap::Args;
use millrace::client::driver::blocking::Client;
use millrace::config::Config;
use millrace::datadir::identity;
use millrace::offline::salvage::tails::{self, Chain, Tail, Tails};
use millrace::operator::star::Watch;
use millrace::operator::star::rejoin::find_primary;
use millrace::operator::{self, Step, stage};
use millrace::types::{BlockNo, LogId};
use millrace::wire::block;
use millrace::wire::streams::{Label, LogKind};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a new leader may take until it serves its blocks.
const PATIENCE: Duration = Duration::from_secs(5);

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
    let _lock = identity::lock(data)?;
    identity::check(&config, false)?;
    let mut tails = Tails::open(&config).map_err(at(data))?;
    let known = tails.topology().map_err(at(data))?;
    let watch = find_primary(&mut Sockets::new(), &arguments.primary, &config, &known)?;
    let unled = find_tails(&mut tails, &config, &watch)?;
    // An interrupted run may have begun to cut a log that has no leader now.
    if let Some(shard) = unled.first()
        && (tails.is_empty() || tails.was_interrupted())
    {
        return Err(watch.no_leader(*shard).into());
    }
    if !arguments.yes {
        return if tails.is_empty() {
            Ok(())
        } else {
            end_preview()
        };
    }
    // If the command is repeated after it succeeded, it finds no tails. Keep the first run's dump.
    if let Some(path) = &arguments.dump
        && !(tails.is_empty() && path.exists())
    {
        // The tables in the catalog are no records of an application.
        let has_records = |log| config.cluster.kind_of(log) != LogKind::Catalog;
        let fill = |out: &mut dyn Write| {
            tails.read(|header, bytes, tag| {
                if has_records(header.log) {
                    dump::write_block(header, bytes, tag, out)
                } else {
                    Ok(())
                }
            })
        };
        tails::write_once(path, fill).map_err(at(path))?;
        say(format_args!("the records are in {}", path.display()))?;
        if identity::is_resized(&config) {
            say(format_args!(
                "that file has only this node's shards: keep the dump of every node"
            ))?;
        }
    }
    for aside in tails.move_aside().map_err(at(data))? {
        say(format_args!(
            "the removed blocks are in {}",
            aside.display()
        ))?;
    }
    if let Some(shard) = unled.first() {
        say(format_args!(
            "repeat this command once the other logs have a leader, with a new file for --dump"
        ))?;
        return Err(watch.no_leader(*shard).into());
    }
    Ok(say(format_args!(
        "start the node, and it will follow cluster {}",
        watch.primary()
    ))?)
}

/// Compares each log with the primary's, and says what was not mirrored. Returns the logs that have
/// no leader to compare with.
fn find_tails(tails: &mut Tails, config: &Config, watch: &Watch) -> Result<Vec<u16>, Failure> {
    let mut unled = Vec::new();
    let data = &config.node.data_dir;
    let mut in_pool = BTreeMap::new();
    for log in config.cluster.logs() {
        let shard = log.shard.0;
        let Some(leader) = watch.current_leader(shard) else {
            say(format_args!(
                "log {log}: left as it is, because it has no leader"
            ))?;
            unled.push(shard);
            continue;
        };
        let mut client = Client::connect_with(&leader.address, &credentials())?;
        client.use_stored_logs()?;
        let tail = tails.find(log, |end| chain(&mut client, log, end));
        let tail = tail.map_err(at(&data.join(log.to_string())))?;
        let with_records = tail.clone().filter(|it| !it.records.is_empty());
        match (config.cluster.kind_of(log), with_records) {
            (LogKind::Default, _) => say(format_args!("shard {shard}: {}", describe(tail)))?,
            (LogKind::Catalog, Some(_)) => say(format_args!(
                "a change of the list of streams was not mirrored"
            ))?,
            (LogKind::Pool, Some(tail)) => _ = in_pool.insert(log, tail),
            (_, None) => {}
        }
    }
    for (label, tail) in by_stream(tails, &in_pool).map_err(at(data))? {
        let (shard, name) = (label.shard, label.name);
        say(format_args!(
            "shard {shard} of {name}: {}",
            describe(Some(tail))
        ))?;
    }
    Ok(unled)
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

fn describe(tail: Option<Tail>) -> String {
    match tail {
        None => "nothing to do".to_owned(),
        Some(Tail {
            is_whole_log: true,
            records,
            ..
        }) => format!(
            "a delete or retention has left no block in common with the primary, so the whole log \
             is moved aside; offsets {} up to {} may not have been mirrored",
            records.start, records.end
        ),
        Some(tail) if tail.records.is_empty() => "only empty blocks differ".to_owned(),
        Some(Tail { records, .. }) => {
            format!(
                "records {} up to {} were not mirrored",
                records.start, records.end
            )
        }
    }
}

fn at(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::Failed(format!("{}: {error}", path.display()))
}

/// Asks a leader for the CRC of the committed block before `end`.
fn chain(client: &mut Client, log: LogId, end: BlockNo) -> io::Result<Chain> {
    let last = end.previous().unwrap_or(end);
    let asked = stage::retrying(&mut Sockets::new(), PATIENCE, |_| {
        match client.blocks(log, last, 1) {
            Err(error) if backup::is_later(&error) => {
                Err(operator::Failure::temporary(error.to_string()).into())
            }
            answer => Ok(Step::Done(answer.map_err(|it| it.to_string())?)),
        }
    });
    let (ok, bytes) = asked.map_err(|why| io::Error::other(why.text))?;
    match block::read_header(&bytes) {
        _ if end < ok.log_start => Ok(Chain::Trimmed),
        _ if end == ok.log_start => Ok(Chain::Crc(ok.prev_crc)),
        _ if end > ok.committed_end => Ok(Chain::NotCommitted),
        Ok(header) if (header.log, header.block) == (log, last) => {
            Ok(Chain::Crc(header.header_crc))
        }
        _ => Err(io::Error::other(format!(
            "the primary's block {last} arrived damaged; fix: run the command again"
        ))),
    }
}
