//! `millrace star show`: the topology, and the state of every log in every cluster.
//!
//! It exits with 1 if any cluster has a problem (`problems.rs`). With `--json` or `--toml`, the
//! exit code says only whether a node of a star answered.

use crate::cli::nodes::Nodes;
use crate::cli::sockets::Sockets;
use crate::cli::table::{age, aligned, cell};
use crate::cli::{Failure, say};
use clap::Args;
use millrace::operator::star::{Watch, problems};
use millrace::star::change::OrderError;
use millrace::status_json::{Link, Log, LogStar, Mirror, Role, StarCluster};
use millrace::types::OriginId;
use millrace::wire::topology::Node;
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::io;
use std::process::ExitCode;

/// With more rows than this, the shards of a node that have the same state share one.
const ROWS: usize = 24;

#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: Nodes,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
    /// Print the topology as a file for `millrace star apply`.
    #[arg(long, conflicts_with = "json")]
    toml: bool,
}

/// What the command shows. The names of the fields, here and below, are the keys of `--json`.
#[derive(Serialize)]
struct Overview<'a> {
    version: &'a str,
    primary: u32,
    clusters: &'a [StarCluster],
    nodes: Vec<NodeRow<'a>>,
    problems: Vec<String>,
}

#[derive(Serialize)]
struct NodeRow<'a> {
    cluster: u32,
    node: u32,
    address: &'a str,
    /// Why the node has no status.
    error: Option<String>,
    shards: Vec<LogRow<'a>>,
    feeds: &'a [Link],
}

#[derive(Serialize)]
struct LogRow<'a> {
    shard: u16,
    /// Such as `orders/1`; none for a log without a stream.
    name: Option<String>,
    role: &'a Role,
    committed_offset: u64,
    star: Option<&'a LogStar>,
}

impl LogRow<'_> {
    fn mirror(&self) -> Option<&Mirror> {
        self.star?.mirror.as_ref()
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let watch = problems::ask_all(&mut Sockets::new(), &arguments.nodes.addresses)?;
    if arguments.toml {
        let text = millrace::plans::star::write(watch.topology()?);
        say(format_args!("{text}"))?;
        return Ok(ExitCode::SUCCESS);
    }
    let newest = watch.all().max_by_key(|it| it.version());
    let star = newest.unwrap_or(watch.first()).status.star.as_ref();
    let star = star.ok_or(OrderError::NoStar)?;
    let mut nodes = Vec::new();
    for cluster in problems::clusters(&watch) {
        nodes.extend(cluster.nodes.iter().map(|it| node(&watch, cluster.id, it)));
    }
    let star = Overview {
        version: &star.version,
        primary: star.primary,
        clusters: &star.clusters,
        nodes,
        problems: problems::of(&watch, |_| true),
    };
    if arguments.json {
        say(format_args!("{}", json!(star)))?;
        return Ok(ExitCode::SUCCESS);
    }
    print_clusters(&star)?;
    print_logs(&star)?;
    say(format_args!(""))?;
    if star.problems.is_empty() {
        say(format_args!("all is well"))?;
    }
    for problem in &star.problems {
        say(format_args!("! {problem}"))?;
    }
    Ok(ExitCode::from(u8::from(!star.problems.is_empty())))
}

fn node<'a>(watch: &'a Watch, cluster: OriginId, node: &'a Node) -> NodeRow<'a> {
    let seen = watch.nodes(cluster).find(|it| it.node == node.id);
    let row = |log: &'a Log| LogRow {
        shard: log.shard,
        name: (!log.is_light()).then(|| log.name()),
        role: &log.role,
        committed_offset: log.committed_offset,
        star: log.star.as_ref(),
    };
    NodeRow {
        cluster: cluster.0,
        node: node.id.0,
        address: &node.address,
        error: seen.is_none().then(|| watch.absence(&node.address).why),
        shards: seen
            .iter()
            .flat_map(|it| &it.status.shards)
            .map(row)
            .collect(),
        feeds: seen.map_or(&[], |it| &it.status.feeds),
    }
}

fn print_clusters(star: &Overview<'_>) -> io::Result<()> {
    let (version, primary) = (star.version, star.primary);
    say(format_args!(
        "topology {version}: cluster {primary} is the primary\n"
    ))?;
    let mut lines = vec![
        ["cluster", "role", "from", "nodes"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for cluster in star.clusters {
        let role = if cluster.id == primary {
            "primary"
        } else if cluster.removed {
            "removed"
        } else {
            "secondary"
        };
        let nodes: Vec<_> = cluster.nodes.iter().map(|it| cell(&it.address)).collect();
        let (id, from) = (cell(cluster.id), cell(&cluster.from));
        lines.push(vec![id, role.to_owned(), from, nodes.join(",")]);
    }
    aligned(&lines)?;
    say(format_args!(""))
}

fn print_logs(star: &Overview<'_>) -> io::Result<()> {
    let titles = "cluster,node,shard,topology,state,since,records,lag records,feed lag";
    let mut lines = vec![titles.split(',').map(str::to_owned).collect()];
    let logs = star.nodes.iter().flat_map(|it| &it.shards);
    let is_long = logs.filter(|it| it.name.is_some()).count() > ROWS;
    for node in &star.nodes {
        let mut alike = BTreeMap::<_, Vec<&LogRow<'_>>>::new();
        for log in node.shards.iter().filter(|it| it.name.is_some()) {
            let state = match log.role {
                Role::Mirror => cell(log.mirror().map(|it| &it.state)),
                role => cell(role),
            };
            alike
                .entry((
                    (!is_long).then_some(log.shard),
                    cell(log.star.map(|it| &it.version)),
                    state,
                ))
                .or_default()
                .push(log);
        }
        for ((_, version, state), logs) in alike {
            let mirrors = || logs.iter().map(|it| it.mirror());
            let slowest = logs
                .iter()
                .max_by_key(|it| it.mirror().map(|it| it.lag_records))
                .unwrap_or(&logs[0]);
            lines.push(vec![
                cell(node.cluster),
                cell(node.node),
                match logs[..] {
                    [only] => cell(&only.name),
                    _ => format!("{} shards", logs.len()),
                },
                version,
                state,
                cell(mirrors().flatten().map(|it| it.since_ms).min().map(age)),
                cell(logs.iter().map(|it| it.committed_offset).sum::<u64>()),
                cell(mirrors().map(|it| it?.lag_records).sum::<Option<u64>>()),
                cell(feed_lag(star, node, slowest.shard)),
            ]);
        }
    }
    aligned(&lines)
}

/// A mirror's lag, as measured by the node that sends it blocks.
fn feed_lag(star: &Overview<'_>, to: &NodeRow<'_>, shard: u16) -> Option<String> {
    let mut feeds = star.nodes.iter().flat_map(|node| node.feeds);
    let wanted = (Some(to.cluster), to.node, shard);
    let feed = feeds.find(|it| (it.cluster, it.peer, it.shard) == wanted)?;
    let (bytes, seconds) = (cell(feed.lag.bytes), feed.lag.seconds?);
    Some(format!("{bytes} B, {}", age((seconds * 1000.0) as u64)))
}
