//! Values and parts of a status, as the lines of several commands show them.

use millrace_node::status::cluster::Cluster;
use millrace_node::status_json::{Log, Status};
use millrace_wire::text::one_line;
use serde::Serialize;
use serde_json::{Value, json};

/// A value as text of one line; `-` for none and for empty text.
pub fn cell(value: impl Serialize) -> String {
    match json!(value) {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => one_line(&text).into_owned(),
        other => other.to_string(),
    }
}

/// Formats a duration in its two largest units.
pub fn age(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0 => format!("{ms} ms"),
        1..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86400 => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
        _ => format!("{} d {} h", seconds / 86400, seconds / 3600 % 24),
    }
}

/// Formats the size of a disk or of a move.
pub fn size(bytes: u64) -> String {
    match bytes >> 20 {
        mib @ 0..10_240 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib >> 10),
    }
}

/// A message without its fix, for a caller that knows a better one.
pub(crate) fn without_fix(text: &str) -> &str {
    text.split("; fix: ").next().unwrap_or_default()
}

pub(crate) fn joined(ids: &[u32], between: &str) -> String {
    Vec::from_iter(ids.iter().map(u32::to_string)).join(between)
}

/// A log's move and how far it has come, as its leader has it; none without a move.
pub fn progress(log: &Log) -> Option<String> {
    let roster = log.roster.as_ref().filter(|it| !it.is_stable())?;
    let (from, to) = (joined(&roster.from, ","), joined(&roster.to, ","));
    let mut line = match roster.waits_for.as_str() {
        "" => format!("{from} -> {to}  {}", cell(&roster.step)),
        why if why.starts_with(&roster.step) => format!("{from} -> {to}  {}", cell(why)),
        why => format!("{from} -> {to}  {}: {}", cell(&roster.step), cell(why)),
    };
    let (left, all) = (roster.bytes_left, log.damage.bytes.max(roster.bytes_left));
    if left > 0 && roster.silent.is_none() {
        line += &format!(
            ", {} %, {} MiB left",
            (all - left) * 100 / all,
            left.div_ceil(1 << 20)
        );
    }
    Some(line)
}

/// About how many bytes the moves of all shards have left to copy.
pub fn bytes_to_move(cluster: &Cluster) -> u64 {
    let roster = |log| cluster.replica(cluster.leader(log)?, log)?.roster.as_ref();
    cluster
        .logs()
        .into_iter()
        .filter_map(roster)
        .map(|it| it.bytes_left)
        .sum()
}

/// The role of a node's cluster in its star; none without a star.
pub fn role_in_star(status: &Status) -> Option<String> {
    let (star, id) = (status.star.as_ref()?, status.cluster);
    let own = star.clusters.iter().find(|it| it.id == id)?;
    let role = if star.primary == id {
        "is the primary of a star".to_owned()
    } else if own.removed {
        "was removed from its star".to_owned()
    } else {
        format!("is a secondary of cluster {}", star.primary)
    };
    Some(format!("cluster {id} {role} (topology {})", star.version))
}

/// Formats bytes in the largest unit of which there is one.
pub fn bytes(count: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20)];
    match units.into_iter().find(|(_, shift)| count >> shift > 0) {
        Some((unit, shift)) => format!("{:.1} {unit}", count as f64 / (1_u64 << shift) as f64),
        None => format!("{} KiB", count.div_ceil(1024)),
    }
}
