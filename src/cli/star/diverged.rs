//! Warns the user of `millrace read` when the log being read has diverged from the primary's.
//!
//! Such a log stays readable, but its last records are not in the primary, and it gets no new ones.

use crate::cli::nodes::status;
use crate::cli::table::cell;
use millrace::status_json::{MirrorState, Role};
use millrace::types::Epoch;
use millrace::wire::body::MetadataOk;
use std::io::{self, Write};
use std::thread;
use std::time::Duration;

/// Time between two checks while the reader follows the log.
const EVERY: Duration = Duration::from_secs(5);

/// Checks the node that sent `cluster`: once, or in the background if the reader `follows`. Without
/// a `shard`, it checks the whole stream.
pub fn warn_if_diverged(
    seeds: &[String],
    cluster: &MetadataOk,
    stream: &str,
    shard: Option<u16>,
    follows: bool,
) {
    let node = cluster.nodes.iter().find(|it| it.node == cluster.node);
    let address = match (seeds, node) {
        ([_, _, ..], Some(node)) => node.address.clone(),
        _ => seeds[0].clone(),
    };
    if follows {
        let stream = stream.to_owned();
        thread::spawn(move || {
            while check(&address, &stream, shard) {
                thread::sleep(EVERY);
            }
        });
    } else if cluster.epochs.contains(&Epoch(0)) {
        // A log with an open epoch is no mirror, and needs no check.
        check(&address, stream, shard);
    }
}

/// Prints the warning if it is due. Returns whether it may become due later.
fn check(address: &str, stream: &str, shard: Option<u16>) -> bool {
    let Ok(status) = status(address) else {
        return true;
    };
    let diverged = status
        .shards
        .iter()
        .filter(|it| it.mirror_is(MirrorState::Diverged));
    let mut numbers = diverged
        .filter(|it| !it.is_light() && it.stream_name() == stream)
        .map(|log| log.stream.as_ref().map_or(log.shard, |it| it.shard));
    if let Some(shard) = numbers.find(|it| shard.is_none_or(|wanted| wanted == *it)) {
        let _ = writeln!(
            io::stderr(),
            "millrace: warning: shard {shard} at {address} has diverged: it gets no new records, \
             and the primary may lack its last ones; fix: read from cluster {}",
            cell(status.star.as_ref().map(|star| star.primary))
        );
        return false;
    }
    status.star.is_some()
        || status
            .shard(0)
            .is_none_or(|log| log.role == Role::Recovering)
}
