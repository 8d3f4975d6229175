//! Parses the JSON of a query: its entries, its time range, its condition and its options.
//!
//! `rules/select.rs` parses `when`. The error for an unsupported option names the option.

use super::answer::ApiError;
use crate::rules::filter::Entries;
use crate::rules::select::Selection;
use millrace_wire::limits::BUCKET_QUERY_S;
use serde_json::{Map, Value, json};
use std::ops::Range;
use std::time::Duration;

/// What a client wants.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) names: Names,
    pub(super) times: Range<u64>,
    pub(super) selection: Selection,
    /// A record that lacks a label of the condition fails the query.
    pub(super) strict: bool,
    /// The query stays open and also returns records that are appended later.
    pub(super) continuous: bool,
    /// The query's idle timeout.
    pub(super) kept: Duration,
}

/// The entries of a query.
#[derive(Clone, Debug)]
pub(super) enum Names {
    /// The entry in the address. It must exist.
    Address(String),
    /// Names without patterns. They need no search through all entries.
    Listed(Vec<String>),
    Matching(Entries),
}

fn refused(text: impl Into<String>) -> ApiError {
    ApiError::new(422, text)
}

impl Wanted {
    /// Reads the body of a query. `entry` is the entry in its address, if there is one.
    pub(super) fn read(json: &[u8], entry: Option<&str>) -> Result<Wanted, ApiError> {
        let mut wanted: Map<String, Value> = serde_json::from_slice(json)
            .map_err(|error| refused(format!("Invalid JSON: {error}")))?;
        // Clients send every field that they know, even if it is null.
        wanted.retain(|_, value| !value.is_null());
        match wanted.remove("query_type") {
            Some(kind) if kind == "QUERY" => {}
            Some(kind) if kind == "REMOVE" => {
                let text = "records are deleted by retention only; fix: set log.retention, and \
                            wait";
                return Err(ApiError::new(405, text));
            }
            _ => return Err(refused("query_type must be \"QUERY\"")),
        }
        let mut number = |name: &str| match wanted.remove(name) {
            None => Ok(None),
            Some(value) => value
                .as_u64()
                .map(Some)
                .ok_or_else(|| refused(format!("{name} must be a whole number, not {value}"))),
        };
        let times = number("start")?.unwrap_or(0)..number("stop")?.unwrap_or(u64::MAX);
        if times.start > times.end {
            return Err(refused("Start time must be before stop time"));
        }
        let kept = Duration::from_secs(number("ttl")?.unwrap_or(0).max(BUCKET_QUERY_S));
        let mut flag = |name: &str| match wanted.remove(name) {
            None => Ok(false),
            Some(Value::Bool(flag)) => Ok(flag),
            Some(value) => Err(refused(format!(
                "{name} must be true or false, not {value}"
            ))),
        };
        let (strict, continuous) = (flag("strict")?, flag("continuous")?);
        // Ignored: a client that wants only metadata fetches the pages with `HEAD`.
        flag("only_metadata")?;
        wanted.remove("when");
        let names = Names::read(wanted.remove("entries").unwrap_or(json!([])), entry)?;
        let idle = |value: &Value| *value == json!({}) || *value == json!([]) || *value == false;
        if let Some((name, value)) = wanted.iter().find(|(_, value)| !idle(value)) {
            let text = format!("{name} = {value} is not supported; fix: leave it out");
            return Err(refused(text));
        }
        Ok(Wanted {
            names,
            times,
            selection: Selection::parse(&String::from_utf8_lossy(json))?,
            strict,
            continuous,
            kept,
        })
    }
}

impl Names {
    fn read(list: Value, address: Option<&str>) -> Result<Names, ApiError> {
        let names: Vec<String> = serde_json::from_value(list)
            .map_err(|error| refused(format!("entries must be a list of names: {error}")))?;
        if let Some(entry) = address {
            if names.iter().any(|name| name != entry) {
                let text = "entries differs from the address; fix: send it to /api/v1/io/BUCKET/q";
                return Err(refused(text));
            }
            return Ok(Names::Address(entry.to_owned()));
        }
        if !names.is_empty() && names.iter().all(|name| crate::bucket::is_entry(name)) {
            return Ok(Names::Listed(names));
        }
        let is_known = |c: char| c.is_ascii_alphanumeric() || "_-/*!".contains(c);
        if let Some(name) = names.iter().find(|name| !name.chars().all(is_known)) {
            return Err(refused(format!(
                "entry pattern {name:?} matches no entry: names have letters, digits, _ and -, in \
                 parts divided by /; fix: see the names with GET /api/v1/b/BUCKET"
            )));
        }
        // In ReductStore's queries, `*` and `cam-*` also match `cam-1/left`.
        let patterns = names.into_iter().map(|name| {
            if name.ends_with('*') && !name.contains('/') {
                return name + "/**";
            }
            name
        });
        Ok(Names::Matching(Entries::parse(
            &patterns.collect::<Vec<_>>(),
        )?))
    }
}

#[cfg(test)]
#[path = "wanted_tests.rs"]
mod tests;
