//! `millrace status --detail`: one node's full status, as tables.

use crate::cli::say;
use crate::cli::table::{Column, age, cell, short, table};
use millrace::operator::text::role_in_star;
use millrace::status_json::{Link, Log, Role, Source, Status};
use serde_json::json;
use std::io;

const LOGS: &[Column<Log>] = &[
    ("origin", |log| cell(log.origin)),
    ("shard", |log| cell(log.shard)),
    ("role", |log| cell(&log.role)),
    ("leader", |log| cell(log.leader)),
    ("epoch", |log| cell(log.epoch)),
    ("start block", |log| cell(log.log_start)),
    ("committed block", |log| cell(log.high_watermark)),
    ("durable block", |log| cell(log.durable_end)),
    ("end block", |log| cell(log.log_end)),
    ("committed offset", |log| cell(log.committed_offset)),
    ("padding %", |log| cell(padding_percent(log))),
    ("from leader", |log| {
        cell(log.following.as_ref().map(|it| &it.status))
    }),
    ("cause", |log| {
        cell(log.following.as_ref().map(|it| short(&it.cause)))
    }),
];

const LINKS: &[Column<Link>] = &[
    ("origin", |link| cell(link.origin)),
    ("shard", |link| cell(link.shard)),
    ("peer", |link| cell(link.peer)),
    ("status", |link| cell(&link.status)),
    ("cause", |link| cell(short(&link.cause))),
    ("since", |link| age(link.since_ms)),
    ("lag records", |link| cell(link.lag.records)),
    ("lag bytes", |link| cell(link.lag.bytes)),
    ("lag s", |link| cell(link.lag.seconds)),
    ("credit records", |link| cell(link.credit.records)),
    ("credit bytes", |link| cell(link.credit.bytes)),
    ("sent", |link| cell(link.sent)),
    ("matched", |link| cell(link.matched)),
];

const MIRRORS: &[Column<Log>] = &[
    ("shard", |log| cell(log.shard)),
    ("mirror", |log| cell(log.mirror().map(|it| &it.state))),
    ("from cluster", |log| cell(source(log).map(|it| it.cluster))),
    ("node", |log| cell(source(log).map(|it| it.node))),
    ("lag records", |log| {
        cell(log.mirror().map(|it| it.lag_records))
    }),
    ("cause", |log| cell(log.mirror().map(|it| short(&it.cause)))),
];

const FEEDS: &[Column<Link>] = &[
    ("shard", |feed| cell(feed.shard)),
    ("feed to cluster", |feed| cell(feed.cluster)),
    ("node", |feed| cell(feed.peer)),
    ("status", |feed| cell(&feed.status)),
    ("cause", |feed| cell(short(&feed.cause))),
    ("since", |feed| age(feed.since_ms)),
    ("lag records", |feed| cell(feed.lag.records)),
    ("lag bytes", |feed| cell(feed.lag.bytes)),
    ("lag s", |feed| cell(feed.lag.seconds)),
];

/// Of the bytes written since the node's start. A block's padding counts just before its write.
fn padding_percent(log: &Log) -> Option<u64> {
    let percent = (100 * log.counters.padding_bytes?).checked_div(log.counters.bytes_written)?;
    Some(percent.min(100))
}

fn source(log: &Log) -> Option<Source> {
    log.mirror()?.source
}

pub(super) fn print(status: &Status) -> io::Result<()> {
    print_node(status)?;
    say(format_args!(""))?;
    let stream: Column<Log> = ("stream", |log| match (&log.stream, &log.kind) {
        (Some(it), _) => cell(format!("{}/{}", it.name, it.shard)),
        (None, Some(_)) => log.name(),
        (None, None) => cell(log.stream_name()),
    });
    let mut columns = LOGS.to_vec();
    if status.stream_shards() > 0 {
        columns.insert(2, stream);
    }
    table(&columns, &status.shards)?;
    for log in &status.shards {
        let name = log.title();
        if !log.failed.is_empty() {
            say(format_args!("{name} is closed: {}", log.failed))?;
        }
        if let Some(doubt) = &log.doubt {
            say(format_args!("{name} {}", doubt.text))?;
        }
        if !log.waits_for.is_empty() {
            say(format_args!("{name} {}", log.waits_for))?;
        }
    }
    if !status.links.is_empty() {
        say(format_args!(""))?;
        table(LINKS, &status.links)?;
    }
    print_star(status)?;
    print_long_causes(status)?;
    say(format_args!(""))?;
    let counters = json!(status.counters);
    for (name, value) in counters.as_object().into_iter().flatten() {
        let name = name.replace('_', " ");
        say(format_args!("{name:<26}{}", cell(value)))?;
    }
    Ok(())
}

/// Prints the node's identity, version and capabilities.
fn print_node(status: &Status) -> io::Result<()> {
    say(format_args!(
        "node {} of cluster {} ({}), millrace {}, up {} s",
        status.node,
        status.cluster,
        status.kind,
        status.version,
        status.uptime_s.round()
    ))?;
    let list = |names: &[String]| match names {
        [] => "nothing".to_owned(),
        _ => names.join(" "),
    };
    say(format_args!(
        "protocol {}, knows {}, finalized with {}",
        status.protocol,
        list(&status.capabilities),
        list(&status.finalized)
    ))
}

/// Prints the node's mirrors (logs copied from the primary) and feeds (links that supply mirrors).
fn print_star(status: &Status) -> io::Result<()> {
    if let Some(line) = role_in_star(status) {
        say(format_args!("\n{line}"))?;
    }
    if status.shards.iter().any(|log| log.role == Role::Mirror) {
        say(format_args!(""))?;
        table(MIRRORS, &status.shards)?;
    }
    if !status.feeds.is_empty() {
        say(format_args!(""))?;
        table(FEEDS, &status.feeds)?;
    }
    Ok(())
}

/// Prints in full the causes that the tables abbreviate: what was refused, and the fix.
fn print_long_causes(status: &Status) -> io::Result<()> {
    let following = status.shards.iter().filter_map(|log| {
        let cause = &log.following.as_ref()?.cause;
        Some((log.id(), "from its leader".to_owned(), cause))
    });
    let links = status.links.iter();
    let links = links.map(|link| {
        (
            link.log(),
            format!("link to node {}", link.peer),
            &link.cause,
        )
    });
    for ((origin, shard), link, cause) in following.chain(links) {
        if short(cause) != cause {
            say(format_args!("log {origin}-{shard}, {link}: {cause}"))?;
        }
    }
    Ok(())
}
