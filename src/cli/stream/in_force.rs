//! Reads the list of streams for `operator/src/streams.rs`.

use super::limits_text;
use crate::cli::credentials::credentials;
use crate::cli::sockets::Sockets;
use millrace::StreamsConfig;
use millrace::blocking::Streams;
pub(super) use millrace::operator::streams::Copies;
use millrace::operator::streams::problem;
use millrace::status::cluster::Cluster;
use millrace::status::problems::Problem;
use std::time::Duration;

/// How long `status` waits for each answer.
const PATIENCE: Duration = Duration::from_secs(5);

pub(super) fn ask(addresses: &[String], patience: Duration) -> Result<Copies, String> {
    Copies::ask(&mut Sockets::new(), addresses, patience).map_err(|why| why.text)
}

/// The problems for `stream list`.
pub(super) fn of_nodes(
    streams: &Streams,
    copies: Result<Copies, String>,
    addresses: &[String],
    patience: Duration,
) -> Vec<Problem> {
    if streams.pool_size() == 0 {
        return Vec::new();
    }
    let ask = || ask(addresses, patience);
    copies
        .and_then(|copies| compare(streams, copies, ask))
        .unwrap_or_else(not_compared)
}

/// The problems for `status`. It reports a catalog without a leader or a table by itself.
pub(in crate::cli) fn of_cluster(cluster: &Cluster) -> Vec<Problem> {
    let Some(copies) = Copies::to_compare(cluster) else {
        return Vec::new();
    };
    let addresses = Vec::from_iter(cluster.answering().map(|(it, _)| it.address.clone()));
    let config = StreamsConfig::new().credentials(credentials()).only_lists();
    Streams::connect(
        &addresses,
        &config.timeout(PATIENCE).connect_timeout(PATIENCE),
    )
    .map_err(|error| error.to_string())
    .and_then(|streams| compare(&streams, copies, || ask(&addresses, PATIENCE)))
    .unwrap_or_else(not_compared)
}

fn not_compared(why: String) -> Vec<Problem> {
    vec![Problem::StreamsNotCompared { why }]
}

fn compare(
    streams: &Streams,
    copies: Copies,
    ask: impl Fn() -> Result<Copies, String>,
) -> Result<Vec<Problem>, String> {
    let read = || streams.table().map_err(|error| error.to_string());
    let table = read()?;
    let lasting = copies.compare(&mut Sockets::new(), &table, || Ok((read()?, ask()?)));
    let lasting = lasting.map_err(|why| why.text)?.into_iter();
    let mut found = Vec::from_iter(lasting.map(|(shards, it)| problem(shards, &it, limits_text)));
    if let Some(names) = copies.unseen(&table) {
        found.extend(not_compared(format!("no copy of {names} answers")));
    }
    Ok(found)
}
