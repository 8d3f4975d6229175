//! What a request to read asks for: where it begins, how it is printed, and when it ends.

use super::HttpError;
use super::printer::Style;
use super::query::{Query, whole};
use axum::http::header::ACCEPT;
use axum::http::request::Parts;
use millrace_client::{Bookmark, time};
use millrace_wire::limits::EPOCH_MAX;
use millrace_wire::types::Epoch;
use std::time::{Duration, UNIX_EPOCH};

/// The longest `wait_s`.
const WAIT_MOST: Duration = Duration::from_secs(300);

/// Where a read begins.
pub(super) enum From {
    Start,
    Offset(u64, Epoch),
    BeforeEnd(u64),
    Time(u64),
    Cursor(String),
    /// Only for all shards.
    Bookmark(Bookmark),
}

/// Who must vouch for the end of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    /// The leader, with a majority where the cluster has one.
    Default,
    /// The node that is read.
    Committed,
    /// Always a majority.
    Confirmed,
}

/// What the request asks for.
pub(super) struct Order {
    pub from: From,
    /// The same request may begin elsewhere later, so a client that reconnects needs an id.
    pub is_relative: bool,
    pub style: Style,
    pub count: u64,
    pub wait: Duration,
    pub follows: bool,
    pub level: Level,
}

pub(super) fn now_us() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}

impl From {
    pub(super) fn of_one(query: &Query) -> Result<From, HttpError> {
        query.at_most_one(&["from", "from_time", "cursor"])?;
        let epoch = query.number("epoch", EPOCH_MAX.into())?;
        let rule = "must be an offset, start, end, or -N for the last N records";
        let from = query.word("from", rule, |text| match (text, text.strip_prefix('-')) {
            ("start", _) => Some(From::Start),
            ("end", _) => Some(From::BeforeEnd(0)),
            (_, Some(records)) => whole(records).map(From::BeforeEnd),
            _ => Some(From::Offset(whole(text)?, Epoch(epoch.unwrap_or(0) as u32))),
        })?;
        if epoch.is_some() && !matches!(from, Some(From::Offset(..))) {
            return Err(HttpError::bad(
                "`epoch` needs an offset in `from`; fix: add it",
            ));
        }
        let time = query.time_us("from_time", now_us())?.map(From::Time);
        let cursor = query.bytes("cursor").map(String::from_utf8_lossy);
        let cursor = cursor.map(|name| From::Cursor(name.into_owned()));
        Ok(from.or(time).or(cursor).unwrap_or(From::Start))
    }

    fn of_all(query: &Query, id: Option<&str>) -> Result<From, HttpError> {
        let from = query.bytes("from").map(String::from_utf8_lossy);
        let text = id.or(from.as_deref()).unwrap_or("start");
        let time_us = query.time_us("from_time", now_us())?;
        if text.eq_ignore_ascii_case("end") {
            let two = "from=end and `from_time` name two starts; fix: remove one";
            return time_us.map_or(Ok(From::BeforeEnd(0)), |_| Err(HttpError::bad(two)));
        }
        let mut bookmark: Bookmark = text.parse().map_err(|_| {
            HttpError::bad(
                "`from` and Last-Event-ID must be start, end, or shard:offset:epoch for some \
                 shards; fix: write for example from=0:17:1,1:5:1",
            )
        })?;
        bookmark.time_us = bookmark.time_us.or(time_us);
        Ok(From::Bookmark(bookmark))
    }

    /// After the event with this id.
    fn after(id: &str) -> Result<From, HttpError> {
        let (offset, epoch) = id.split_once(':').unwrap_or((id, "0"));
        let epoch = whole(epoch).filter(|epoch| *epoch <= EPOCH_MAX.into());
        let (offset, epoch) = whole(offset).zip(epoch).ok_or_else(|| {
            HttpError::bad("Last-Event-ID must be the id of an event; fix: correct or remove it")
        })?;
        Ok(From::Offset(offset, Epoch(epoch as u32)))
    }
}

fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    Some(head.headers.get(name)?.to_str().unwrap_or("?").trim())
}

fn style(query: &Query, head: &Parts) -> Result<Style, HttpError> {
    let format = query.word("format", "must be json, lines, events or lists", |name| {
        ["json", "lines", "events", "lists"]
            .into_iter()
            .find(|it| *it == name)
    })?;
    let accepted = header(head, ACCEPT.as_str())
        .unwrap_or_default()
        .to_ascii_lowercase();
    Ok(Style {
        is_json: format != Some("lines"),
        is_lists: format == Some("lists"),
        is_events: matches!(format, Some("events" | "lists"))
            || accepted.starts_with("text/event-stream"),
    })
}

/// Where a client goes on that reconnects. It sends its first address again.
fn last_event_id(head: &Parts, style: Style) -> Option<&str> {
    header(head, "last-event-id").filter(|id| style.is_events && !id.is_empty())
}

impl Order {
    pub(super) fn new(query: &Query, head: &Parts, is_all: bool) -> Result<Order, HttpError> {
        let style = style(query, head)?;
        let id = last_event_id(head, style);
        let from = if is_all {
            From::of_all(query, id)?
        } else {
            id.map_or(Ok(From::of_one(query)?), From::after)?
        };
        let moves = matches!(from, From::BeforeEnd(_) | From::Cursor(_));
        Ok(Order {
            is_relative: moves || id.is_none() && query.bytes("from_time").is_some(),
            from,
            style,
            count: query.number("count", u64::MAX)?.unwrap_or(u64::MAX),
            wait: wait(query)?.unwrap_or_default(),
            follows: query.flag("follow")?.unwrap_or(style.is_events),
            level: level(query)?,
        })
    }
}

pub(super) fn level(query: &Query) -> Result<Level, HttpError> {
    let rule = "must be committed or confirmed, or be left out";
    let level = query.word("level", rule, |name| match name {
        "committed" => Some(Level::Committed),
        "confirmed" => Some(Level::Confirmed),
        _ => None,
    })?;
    Ok(level.unwrap_or(Level::Default))
}

pub(super) fn wait(query: &Query) -> Result<Option<Duration>, HttpError> {
    let rule = "must be from 0 to 300 seconds";
    query.parsed("wait_s", rule, |text| {
        let unit = if text.parse::<f64>().is_ok() { "s" } else { "" };
        let wait = time::duration_us(&format!("{text}{unit}"));
        wait.map(Duration::from_micros)
            .filter(|it| *it <= WAIT_MOST)
    })
}
