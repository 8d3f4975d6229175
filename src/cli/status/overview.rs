//! The tables of `millrace status`: nodes, logs, streams, moves and cursors.

use super::screen::{KEPT_ROWS, ROWS, by_lag, folded, print_cut};
use crate::cli::say;
use crate::cli::table::{age, aligned, bytes, cell};
use millrace::operator::text::{bytes_to_move, progress, role_in_star};
use millrace::status::cluster::{AskedNode, BEHIND_S, Cluster, LogKey, NoStatus, is_behind};
use millrace::status::lag::untaken;
use millrace::status_json::{Link, LinkState, Log, MirrorState, Role};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;

/// A line for each node, then one for each log with a column for each node.
pub(super) fn print(cluster: &Cluster) -> io::Result<()> {
    if let Some(line) = cluster
        .answering()
        .find_map(|(_, status)| role_in_star(status))
    {
        say(format_args!("{line}\n"))?;
    }
    let texts = |texts: [&str; 4]| texts.map(str::to_owned).to_vec();
    let mut lines = vec![texts(["node", "address", "millrace", "up"])];
    for member in &cluster.members {
        let (version, up) = match &member.status {
            Ok(status) => {
                let up_ms = status.uptime_s * 1000.0;
                (cell(&status.version), age(up_ms as u64))
            }
            Err(why) => ("-".to_owned(), in_short(why)),
        };
        lines.push(vec![
            member.id.to_string(),
            member.address.clone(),
            version,
            up,
        ]);
    }
    aligned(&lines)?;
    say(format_args!(""))?;
    let nodes = cluster
        .members
        .iter()
        .map(|member| format!("node {}", member.id));
    let title = if cluster.is_set { "shard" } else { "log" };
    let titles = [title, "records"].map(str::to_owned);
    let mut lines: Vec<Vec<String>> = vec![titles.into_iter().chain(nodes).collect()];
    let mut used = Vec::from_iter(cluster.logs_in_use());
    used.sort_by_cached_key(|log| {
        let stream = cluster.best_copy(*log)?.stream.as_ref()?;
        Some((&stream.name, stream.shard))
    });
    for &log in &used {
        let leader = cluster
            .leader(log)
            .and_then(|leader| cluster.replica(leader, log));
        let furthest = cluster.mirrors(log).max_by_key(|it| it.committed_offset);
        let records = leader
            .or(furthest)
            .map_or("?".to_owned(), |it| it.committed_offset.to_string());
        let states = cluster
            .members
            .iter()
            .map(|member| state(cluster, log, member));
        lines.push(
            [cluster.name(log), records]
                .into_iter()
                .chain(states)
                .collect(),
        );
    }
    if cluster.is_set {
        lines = folded(lines);
    }
    print_cut(&lines, "millrace status --detail")?;
    print_sizes(cluster, &used)?;
    print_moves(cluster)?;
    print_jobs(cluster)?;
    print_groups(cluster)?;
    print_kafka_groups(cluster)?;
    print_cursors(cluster, title)
}

/// When each node's scrub and catch-up will end, at their speed so far.
fn print_jobs(cluster: &Cluster) -> io::Result<()> {
    for (member, status) in cluster.answering() {
        // The logs share one rate, so a long log gets faster as the others end.
        let (mut bytes_per_us, mut unread) = (0.0, 0);
        for pass in status.shards.iter().filter_map(|log| log.damage.running) {
            bytes_per_us += pass.bytes as f64 / pass.lasted_us.max(1) as f64;
            unread += pass.total_bytes.saturating_sub(pass.bytes);
        }
        let scrub_us = (bytes_per_us > 0.0).then_some((unread as f64 / bytes_per_us) as u64);
        let catch_up_us = status
            .shards
            .iter()
            .filter_map(|log| log.catch_up.left_us)
            .max();
        for (job, left_us) in [("scrub", scrub_us), ("catch-up", catch_up_us)] {
            if let Some(left_us @ 1_000_000..) = left_us {
                let (node, left) = (member.id, age(left_us / 1000));
                say(format_args!("node {node}: the {job} ends in about {left}"))?;
            }
        }
    }
    Ok(())
}

/// What one copy of each stream takes on a disk.
fn print_sizes(cluster: &Cluster, logs: &[LogKey]) -> io::Result<()> {
    let mut streams = BTreeMap::<&str, Vec<Option<u64>>>::new();
    for copy in logs.iter().filter_map(|log| cluster.best_copy(*log)) {
        streams
            .entry(copy.stream_name())
            .or_default()
            .push(copy.stored_bytes());
    }
    let mut lines = vec![["stream", "size"].map(str::to_owned).to_vec()];
    let sum = |(name, sizes): (_, Vec<_>)| (name, sizes.into_iter().sum::<Option<u64>>());
    let mut sizes = Vec::from_iter(streams.into_iter().map(sum));
    if sizes.len() > ROWS {
        sizes.sort_by_key(|it| Reverse(it.1));
    }
    for (name, size) in sizes {
        lines.push(vec![cell(name), size.map_or("?".to_owned(), bytes)]);
    }
    say(format_args!(""))?;
    print_cut(&lines, "millrace stream list")
}

fn print_moves(cluster: &Cluster) -> io::Result<()> {
    let led = |log| cluster.replica(cluster.leader(log)?, log);
    let moves = cluster
        .logs()
        .into_iter()
        .filter_map(led)
        .filter(|it| !it.is_light());
    let lines = moves.filter_map(|log| Some(format!("shard {}: {}", log.name(), progress(log)?)));
    match Vec::from_iter(lines) {
        lines if lines.is_empty() => Ok(()),
        mut lines => {
            if lines.len() > ROWS {
                let more = lines.drain(KEPT_ROWS..).count();
                lines.push(format!("and {more} more"));
            }
            let left = bytes_to_move(cluster).div_ceil(1 << 20);
            say(format_args!(
                "\n{}\n{left} MiB left to move",
                lines.join("\n")
            ))
        }
    }
}

/// One copy of each log: the leader's, or else the best.
fn leading_copies(cluster: &Cluster) -> Vec<&Log> {
    let copy = |log| {
        cluster
            .leader(log)
            .map_or(cluster.best_copy(log), |it| cluster.replica(it, log))
    };
    cluster.logs().into_iter().filter_map(copy).collect()
}

/// The groups that have workers. Without any, a group is just its cursors.
fn print_groups(cluster: &Cluster) -> io::Result<()> {
    let mut lines = vec![
        ["group", "stream", "workers", "lag"]
            .map(str::to_owned)
            .to_vec(),
    ];
    let logs = leading_copies(cluster);
    for first in logs.iter().filter(|it| !it.workers.is_empty()) {
        let shards = logs.iter().filter(|it| {
            (it.origin, &it.kind, it.stream_name())
                == (first.origin, &first.kind, first.stream_name())
        });
        for (name, workers) in &first.workers {
            let lag: u64 = shards.clone().map(|it| unread(it, name)).sum();
            let is_partial = logs.iter().any(|it| may_hide_records(it, first));
            let lag = format!("{lag}{}", if is_partial { "+" } else { "" });
            lines.push(vec![
                cell(name),
                cell(first.stream_name()),
                cell(workers),
                lag,
            ]);
        }
    }
    if lines.len() == 1 {
        return Ok(());
    }
    say(format_args!(""))?;
    print_cut(&by_lag(lines), "millrace cursor list --stream NAME")
}

/// Only their coordinator reports them.
fn print_kafka_groups(cluster: &Cluster) -> io::Result<()> {
    let ports = cluster.answering().filter_map(|(_, it)| it.kafka.as_ref());
    let Some(port) = ports
        .max_by_key(|it| it.groups.len())
        .filter(|it| !it.groups.is_empty())
    else {
        return Ok(());
    };
    let mut lines = vec![
        ["stream", "Kafka group", "members", "lag"]
            .map(str::to_owned)
            .to_vec(),
    ];
    lines.extend(port.groups.iter().map(|it| {
        let lag = it.lag.map_or("?".to_owned(), |it| it.to_string());
        vec![
            cell(&it.stream),
            cell(&it.name),
            it.members.to_string(),
            lag,
        ]
    }));
    say(format_args!(""))?;
    print_cut(
        &by_lag(lines),
        "kafka-consumer-groups --describe --all-groups",
    )
}

/// A group has no cursor in a shard until a worker takes it. All kept records count there.
fn unread(shard: &Log, group: &str) -> u64 {
    let kept = shard
        .committed_offset
        .saturating_sub(shard.log_start_offset);
    let cursor = shard.cursors.iter().find(|it| it.name == group);
    cursor.map_or(kept, |it| it.lag)
}

/// Whether a log's records are unknown, and it may be a shard of the same stream as `first`.
fn may_hide_records(log: &Log, first: &Log) -> bool {
    log.stored_bytes().is_none()
        && (log.origin, &log.kind) == (first.origin, &first.kind)
        && (log.is_light() || log.stream_name() == first.stream_name())
}

fn print_cursors(cluster: &Cluster, title: &str) -> io::Result<()> {
    let mut lines = vec![
        ["cursor", title, "offset", "lag"]
            .map(str::to_owned)
            .to_vec(),
    ];
    let taken = cluster.cursors();
    let mut rows = Vec::from_iter(taken.map(|(log, it)| (log, &*it.name, Some(it.offset), it.lag)));
    let untaken = untaken(leading_copies(cluster).into_iter());
    rows.extend(
        untaken
            .iter()
            .map(|it| (it.log.id(), it.name, None, it.lag())),
    );
    rows.sort_by_cached_key(|&(log, name, ..)| {
        let stream = cluster.stream(log).map(|it| (&it.name, it.shard));
        (stream, log, name)
    });
    for (log, name, offset, lag) in rows {
        lines.push(vec![cell(name), cluster.name(log), cell(offset), cell(lag)]);
    }
    if lines.len() == 1 {
        return Ok(());
    }
    say(format_args!(""))?;
    print_cut(&by_lag(lines), "millrace cursor list --stream NAME")
}

/// The state of a node's replica of a log, in a word or two.
fn state(cluster: &Cluster, log: LogKey, member: &AskedNode) -> String {
    if let Err(why) = &member.status {
        let votes = cluster.is_voter(log, member.id);
        return if votes { in_short(why) } else { "-".to_owned() };
    }
    let Some(replica) = cluster.replica(member, log) else {
        return "-".to_owned();
    };
    match &replica.role {
        Role::Leader
            if cluster
                .leader(log)
                .is_some_and(|leader| leader.id != member.id) =>
        {
            "was leader".to_owned()
        }
        Role::Mirror => mirroring(replica),
        Role::Failed => "closed".to_owned(),
        Role::Idle => "-".to_owned(),
        Role::Follower
            if replica
                .roster
                .as_ref()
                .is_some_and(|it| it.is_learner(member.id)) =>
        {
            "copying".to_owned()
        }
        Role::Follower => match cluster.link(log, member) {
            None => "follower".to_owned(),
            Some(link) => following(link),
        },
        role => role.to_string(),
    }
}

fn mirroring(replica: &Log) -> String {
    let mirror = replica.mirror();
    if !replica.mirror_is(MirrorState::Replicating) {
        cell(mirror.map(|it| &it.state))
    } else if replica.behind.is_some_and(|it| it.seconds > BEHIND_S) {
        format!("{} behind", cell(mirror.map(|it| it.lag_records)))
    } else {
        "mirror".to_owned()
    }
}

/// A follower's state, as its leader sees the link to it.
fn following(link: &Link) -> String {
    match &link.status {
        LinkState::Replicating | LinkState::WaitingForCredit if is_behind(link) => {
            format!("{} behind", link.lag.records)
        }
        LinkState::Replicating | LinkState::WaitingForCredit => "follower".to_owned(),
        other => other.to_string(),
    }
}

/// Why a node gave no status, for the cell of a table.
fn in_short(error: &NoStatus) -> String {
    let words = if error.is_refusal {
        "refused"
    } else {
        "no answer"
    };
    words.to_owned()
}
