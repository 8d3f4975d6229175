//! Load that follows the primary, and its verification.
//!
//! The producers are those of a chaos run, so they use the client library. Their history becomes a
//! ledger with one entry for each record, which `loadgen verify` checks against both clusters.

use std::process::Command;
use std::time::Instant;

use loadgen::Failure;
use loadgen::records::ledger::{Entry, Ledger, State};
use loadgen::records::payload::Payload;
use loadgen::verify::Verdict;
use millrace_wire::types::{LogId, Offset, OriginId, ShardId};

use super::{PATIENCE, SIZE, Star};
use crate::chaos::history::{End, History};
use crate::chaos::load::{Clients, Setting};
use crate::summary;
use crate::{child::Child, cluster::Cluster, say};

/// The id in every value. The clusters are new, so they hold no other run.
pub const RUN: u32 = 1;
/// Estimated bytes of log for each record. Blocks are small, so most of them are padding.
pub const RECORD_BYTES: u64 = 2_048;

/// Starts three producers that know only cluster 1.
pub fn start(star: &Star, rate: u64) -> Result<(Setting, Clients), Failure> {
    let setting = Setting {
        addresses: star.addresses[..usize::from(SIZE)].to_vec(),
        is_star: true,
        moves_copies: false,
        damaged: None,
        shards: SIZE,
        run: RUN,
        seed: 1,
        start: Instant::now(),
        over: Default::default(),
    };
    let clients = Clients::produce(&setting, &[30; 3], rate)?;
    star.wait_for_appends(1)?;
    Ok((setting, clients))
}

/// Ends the load, lets the secondary catch up, and stops all nodes.
pub fn finish(
    nodes: &Cluster,
    star: &Star,
    setting: &Setting,
    clients: Clients,
) -> Result<History, Failure> {
    say("== stopping both clusters and verifying their files");
    setting.end();
    let (producers, _) = clients.finish();
    star.catch_up(PATIENCE)?;
    nodes.down()?;
    Ok(History {
        producers,
        ..History::default()
    })
}

/// Runs `loadgen verify` over the files of both clusters.
pub fn verify(nodes: &Cluster, history: &History) -> Result<Verdict, Failure> {
    ledger(history)
        .write(&nodes.ledger())
        .map_err(Failure::failed)?;
    let json = nodes.dir().join("verify.json");
    let mut command = Command::new(nodes.paths().bin.join("loadgen"));
    command.args(["verify", "--ledger"]).arg(nodes.ledger());
    command.arg("--json").arg(&json);
    for data in nodes.data() {
        command.arg("--data").arg(data);
    }
    let ended = Child::start(&mut command, nodes.dir(), "verify", 30 * PATIENCE)?.wait()?;
    let verdict = summary::read_verdict(&json).map_err(|_| Failure::Failed(ended.tail(5)))?;
    std::fs::remove_file(json).map_err(Failure::failed)?;
    Ok(verdict)
}

fn ledger(history: &History) -> Ledger {
    let entries = history.producers.iter().flat_map(|producer| {
        producer.appends.iter().map(|append| Entry {
            producer: producer.number,
            first: append.sequence,
            count: 1,
            log: LogId {
                origin: OriginId(1),
                shard: ShardId(append.shard),
            },
            state: match append.end {
                End::Acked(offset) => State::Acked(Offset(offset)),
                End::Failed => State::Failed(0),
                End::Unknown => State::Unknown(0),
            },
        })
    });
    Ledger {
        run: RUN,
        shards: SIZE.into(),
        payload: Payload::Json,
        by_record: true,
        entries: entries.collect(),
        ..Ledger::default()
    }
}

/// A history of one producer, from the shard, offset and time in milliseconds of each ack.
#[cfg(test)]
pub fn history_of(acks: &[(u16, u64, u64)]) -> History {
    use crate::chaos::history::{Append, Producer};
    let appends = acks
        .iter()
        .zip(0..)
        .map(|(&(shard, offset, ms), sequence)| Append {
            shard,
            sequence,
            digest: 0,
            level: millrace_wire::types::Level::Quorum,
            invoked_us: 0,
            ended_us: ms * 1000,
            end: End::Acked(offset),
        });
    History {
        producers: vec![Producer {
            number: 1,
            appends: appends.collect(),
        }],
        ..History::default()
    }
}
