//! `millrace cursor list`: the cursors of every stream and shard that the caller may read.

use super::{List, Place, span};
use crate::cli::credentials::credentials;
use crate::cli::table::aligned;
use crate::cli::{Failure, say};
use millrace::StreamsConfig;
use millrace::blocking::Streams;
use millrace::client::driver::blocking::Cursors;
use millrace::client::driver::{ClientError, Cursor, ErrorKind};
use millrace::limits::CLIENT_IN_FLIGHT;
use millrace::wire::streams::DEFAULT;
use std::ops::Range;
use std::thread;
use std::time::{Duration, SystemTime};

struct Row {
    stream: String,
    origin: u32,
    /// What the table calls its shard.
    shard: String,
    cursor: Cursor,
}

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
    found
        .rows
        .sort_by(|one, two| one.cursor.name.cmp(&two.cursor.name));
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
            for (shard, listed) in list_each(&cursors, shards.clone()) {
                let (noun, shard) = if self.is_mesh {
                    ("log", format!("{origin}-{shard}"))
                } else {
                    ("shard", format!("{prefix}{shard}"))
                };
                match listed {
                    Ok(all) => self.rows.extend(all.into_iter().map(|cursor| Row {
                        stream: place.stream().to_owned(),
                        origin,
                        shard: shard.clone(),
                        cursor,
                    })),
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                        self.denied = Some(error);
                        continue;
                    }
                    Err(error) if error.kind() == ErrorKind::Unavailable => self
                        .lacking
                        .push((format!("{noun} {shard}"), error.to_string())),
                    Err(error) => return Err(error.into()),
                }
                self.is_allowed = true;
            }
        }
        Ok(())
    }
}

/// Asks many shards at once, so that those without a leader share one timeout.
fn list_each(
    cursors: &Cursors,
    shards: Range<u16>,
) -> Vec<(u16, Result<Vec<Cursor>, ClientError>)> {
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

fn print_json(
    Row {
        stream,
        origin,
        cursor,
        ..
    }: &Row,
) -> std::io::Result<()> {
    let line = serde_json::json!({
        "name": cursor.name,
        "stream": stream,
        "origin": origin,
        "shard": cursor.shard.0,
        "offset": cursor.offset.0,
        "lag": cursor.lag,
        "missed": cursor.missed,
        "moved_us": cursor.moved_us,
        "trim_after_s": cursor.trim_after.map(|it| it.as_secs()),
    });
    say(format_args!("{line}"))
}

fn cells(Row { shard, cursor, .. }: &Row) -> Vec<String> {
    let moved = SystemTime::UNIX_EPOCH + Duration::from_micros(cursor.moved_us);
    let missed = (cursor.missed > 0).then(|| format!("missed {} records", cursor.missed));
    let trims = cursor
        .trim_after
        .map(|it| format!("trims after {}", span(it)));

    vec![
        cursor.name.clone(),
        shard.clone(),
        cursor.offset.to_string(),
        cursor.lag.to_string(),
        format!("{} ago", span(moved.elapsed().unwrap_or_default())),
        missed
            .into_iter()
            .chain(trims)
            .collect::<Vec<_>>()
            .join(", "),
    ]
}
