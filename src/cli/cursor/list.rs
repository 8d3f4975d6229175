//! `millrace cursor list`: the cursors of every stream and shard that the caller may read.
//!
//! A group also gets a row for each shard that it has not taken yet (`status/lag.rs` of the node).

use super::{List, Place, span};
use crate::cli::credentials::credentials;
use crate::cli::table::aligned;
use crate::cli::{Failure, say};
use millrace::StreamsConfig;
use millrace::blocking::Streams;
use millrace::client::driver::blocking::Cursors;
use millrace::client::driver::{ClientError, Cursor, ErrorKind};
use millrace::limits::CLIENT_IN_FLIGHT;
use millrace::status::lag::of_whole_stream;
use millrace::wire::streams::DEFAULT;
use std::collections::BTreeSet;
use std::ops::Range;
use std::thread;
use std::time::{Duration, SystemTime};

struct Row {
    stream: String,
    origin: u32,
    /// What the table calls its shard.
    shard_name: String,
    shard: u16,
    name: String,
    offset: u64,
    lag: u64,
    /// None in a shard that the group has not taken yet.
    cursor: Option<Cursor>,
}

/// A shard's cursors.
type Listed = (u16, Result<Vec<Cursor>, ClientError>);

#[derive(Default)]
struct Found {
    rows: Vec<Row>,
    is_mesh: bool,
    /// Whether the caller may read any shard.
    is_allowed: bool,
    denied: Option<ClientError>,
    /// What could not be asked, and why.
    lacking: Vec<(String, String)>,
}

pub(super) fn run(arguments: &List) -> Result<(), Failure> {
    let (place, mut found) = (&arguments.place, Found::default());
    found.add(place, arguments.shard, "")?;
    if place.stream.is_none() && arguments.shard.is_none() && !found.is_mesh {
        found.add_other_streams(place);
    }
    match found.denied.take() {
        Some(error) if !found.is_allowed => return Err(error.into()),
        Some(_) => eprintln!("millrace: shards that the caller may not read are left out"),
        None => {}
    }
    found.rows.sort_by(|one, two| one.name.cmp(&two.name));
    if arguments.json {
        found.rows.iter().try_for_each(print_json)?;
    } else {
        let titles = [
            "name",
            if found.is_mesh { "log" } else { "shard" },
            "offset",
            "lag",
            "moved",
            "",
        ];
        let titles = [titles.map(str::to_owned).to_vec()].into_iter();
        aligned(&Vec::from_iter(titles.chain(found.rows.iter().map(cells))))?;
    }
    let names = Vec::from_iter(found.lacking.iter().map(|(name, _)| &name[..])).join(", ");
    found.lacking.first().map_or(Ok(()), |(_, error)| {
        Err(Failure::Failed(format!(
            "the list lacks the cursors of {names}: {error}"
        )))
    })
}

impl Found {
    fn add_other_streams(&mut self, place: &Place) {
        let patience = Duration::from_millis(place.timeout_ms);
        let config = StreamsConfig::new()
            .only_lists()
            .credentials(credentials())
            .timeout(patience)
            .connect_timeout(patience);
        let streams =
            match Streams::connect(&place.nodes.addresses, &config).and_then(|it| it.list()) {
                Ok(streams) => streams,
                Err(error) => {
                    return self
                        .lacking
                        .push(("other streams".to_owned(), error.to_string()));
                }
            };
        for it in streams
            .into_iter()
            .filter(|it| it.name != DEFAULT && !it.is_deleting)
        {
            let place = Place {
                stream: Some(it.name.clone()),
                ..place.clone()
            };
            if let Err(Failure::Failed(why) | Failure::Input(why)) =
                self.add(&place, None, &format!("{}/", it.name))
            {
                self.lacking.push((it.name, why));
            }
        }
    }

    /// Adds the cursors of one stream. The names of its shards begin with `prefix`.
    fn add(&mut self, place: &Place, shard: Option<u16>, prefix: &str) -> Result<(), Failure> {
        let cluster = place.connect(place.origin, shard)?.cluster();
        self.is_mesh = cluster.origins.len() > 1;
        let origins = cluster.origins.iter().map(|origin| origin.0);
        let shards = shard.map_or(0..cluster.leaders.len() as u16, |it| it..it + 1);
        for origin in origins.filter(|it| place.origin.is_none_or(|named| named == *it)) {
            let cursors = place.connect(Some(origin), None)?;
            let listed = list_each(&cursors, shards.clone());
            let groups = groups(&cursors, &listed);
            for (shard, listed) in listed {
                let (noun, shard_name) = if self.is_mesh {
                    ("log", format!("{origin}-{shard}"))
                } else {
                    ("shard", format!("{prefix}{shard}"))
                };
                let row = |name, offset, lag, cursor| Row {
                    stream: place.stream().to_owned(),
                    origin,
                    shard_name: shard_name.clone(),
                    shard,
                    name,
                    offset,
                    lag,
                    cursor,
                };
                let rows = listed.and_then(|all| {
                    let (mut rows, mut untaken) = (Vec::new(), groups.clone());
                    for it in all {
                        untaken.remove(&it.name);
                        rows.push(row(it.name.clone(), it.offset.0, it.lag, Some(it)));
                    }
                    if !untaken.is_empty() {
                        let Range { start, end } = cursors.offsets(shard)?;
                        let lag = end.saturating_sub(start);
                        rows.extend(untaken.into_iter().map(|it| row(it, start, lag, None)));
                    }
                    Ok(rows)
                });
                match rows {
                    Ok(rows) => self.rows.extend(rows),
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                        self.denied = Some(error);
                        continue;
                    }
                    Err(error) if error.kind() == ErrorKind::Unavailable => self
                        .lacking
                        .push((format!("{noun} {shard_name}"), error.to_string())),
                    Err(error) => return Err(error.into()),
                }
                self.is_allowed = true;
            }
        }
        Ok(())
    }
}

/// The names that read the whole stream.
fn groups(cursors: &Cursors, listed: &[Listed]) -> BTreeSet<String> {
    let all = || listed.iter().flat_map(|(_, it)| it.iter().flatten());
    let mut groups = of_whole_stream(all().map(|it| (&*it.name, it.is_released)));
    if let [(0, Ok(_)), _, ..] = listed {
        let others = Vec::from_iter(all().map(|it| &*it.name).filter(|it| !groups.contains(it)));
        // Only a caller with the right to that cursor may ask.
        let has_workers = |name: &&str| cursors.workers(0, name).is_ok_and(|it| it > 0);
        groups.extend(others.into_iter().filter(has_workers));
    }
    groups.into_iter().map(str::to_owned).collect()
}

/// Asks many shards at once, so that those without a leader share one timeout.
fn list_each(cursors: &Cursors, shards: Range<u16>) -> Vec<Listed> {
    let shards: Vec<u16> = shards.collect();
    let ask = |some: &[u16]| {
        thread::scope(|scope| {
            let list = |&shard| scope.spawn(move || (shard, cursors.list(shard)));
            let asking: Vec<_> = some.iter().map(list).collect();
            let listed = asking.into_iter().map(|it| it.join().expect("no panic"));
            listed.collect::<Vec<_>>()
        })
    };
    shards.chunks(CLIENT_IN_FLIGHT).flat_map(ask).collect()
}

fn print_json(row: &Row) -> std::io::Result<()> {
    let cursor = row.cursor.as_ref();
    let line = serde_json::json!({
        "name": row.name,
        "stream": row.stream,
        "origin": row.origin,
        "shard": row.shard,
        "offset": row.offset,
        "lag": row.lag,
        "taken": cursor.is_some(),
        "missed": cursor.map_or(0, |it| it.missed),
        "moved_us": cursor.map_or(0, |it| it.moved_us),
        "trim_after_s": cursor.and_then(|it| it.trim_after).map(|it| it.as_secs()),
    });
    say(format_args!("{line}"))
}

fn cells(row: &Row) -> Vec<String> {
    let (name, shard, lag) = (
        row.name.clone(),
        row.shard_name.clone(),
        row.lag.to_string(),
    );
    let Some(cursor) = &row.cursor else {
        let [none, never, note] = ["-", "never", "not taken yet"].map(str::to_owned);
        return vec![name, shard, none, lag, never, note];
    };
    let moved = SystemTime::UNIX_EPOCH + Duration::from_micros(cursor.moved_us);
    let moved = format!("{} ago", span(moved.elapsed().unwrap_or_default()));
    let missed = (cursor.missed > 0).then(|| format!("missed {} records", cursor.missed));
    let trims = cursor
        .trim_after
        .map(|it| format!("trims after {}", span(it)));
    let notes = Vec::from_iter(missed.into_iter().chain(trims)).join(", ");
    vec![name, shard, row.offset.to_string(), lag, moved, notes]
}
