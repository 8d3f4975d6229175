//! Parses the paths of the API.
//!
//! Entry names contain `/`, so paths are parsed by hand. A final `batch` or `q` belongs to the API,
//! as in ReductStore, unless the request names a record's time. `api.rs` lists the routes.

use super::answer::ApiError;
use percent_encoding::percent_decode_str;

const ROOT: &str = "/api/v1/";

/// What a request is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Address {
    /// `alive`
    Alive,
    /// `info`
    Info,
    /// `list`
    List,
    /// `b/BUCKET`
    Bucket(String),
    /// `b/BUCKET/ENTRY`, with what follows it.
    Entry(Entry, Part),
    /// `io/BUCKET/ACTION`: records of several entries.
    Entries(String, Action),
}

/// What a request does with records of several entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Write,
    Update,
    Remove,
    Query,
    Read,
}

/// An entry of a bucket, neither of which need exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) bucket: String,
    pub(super) name: String,
}

/// What follows an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// Nothing: one record.
    Record,
    /// `/batch`
    Batch,
    /// `/q`
    Query,
}

impl Address {
    /// Reads the path of a request; none if there is nothing at this address.
    pub(super) fn read(path: &str) -> Option<Address> {
        let path = decode(path)?;
        let place = match path.strip_prefix(ROOT)? {
            "alive" => return Some(Address::Alive),
            "info" => return Some(Address::Info),
            "list" => return Some(Address::List),
            other if other.starts_with("io/") => return Address::of_entries(&other[3..]),
            other => other.strip_prefix("b/")?,
        };
        let Some((bucket, entry)) = place.split_once('/') else {
            return (!place.is_empty()).then(|| Address::Bucket(place.to_owned()));
        };
        let end = |word| entry.strip_suffix(word).filter(|name| !name.is_empty());
        let (name, part) = match (end("/batch"), end("/q")) {
            (Some(name), _) => (name, Part::Batch),
            (None, Some(name)) => (name, Part::Query),
            (None, None) => (entry, Part::Record),
        };
        let (bucket, name) = (bucket.to_owned(), name.to_owned());
        let is_whole = !bucket.is_empty() && !name.is_empty();
        is_whole.then_some(Address::Entry(Entry { bucket, name }, part))
    }

    /// The address of a request with these parameters. `ts` names one record, so a final `batch` or
    /// `q` is then part of the entry's name: a value must never be run as a query.
    pub(super) fn with_parameters(self, query: Option<&str>) -> Address {
        let has_time = number(query, "ts") != Ok(None);
        let (mut entry, end) = match self {
            Address::Entry(entry, Part::Batch) if has_time => (entry, "/batch"),
            Address::Entry(entry, Part::Query) if has_time => (entry, "/q"),
            other => return other,
        };
        entry.name += end;
        Address::Entry(entry, Part::Record)
    }

    fn of_entries(place: &str) -> Option<Address> {
        let (bucket, action) = place.split_once('/')?;
        let action = match action {
            "write" => Action::Write,
            "update" => Action::Update,
            "remove" => Action::Remove,
            "q" => Action::Query,
            "read" => Action::Read,
            _ => return None,
        };
        Some(Address::Entries(bucket.to_owned(), action))
    }
}

/// Decodes percent-encoding. None if the encoding is invalid or the result is not text.
fn decode(path: &str) -> Option<String> {
    // `percent_decode_str` would keep a `%` that no two hexadecimal digits follow.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !path.split('%').skip(1).all(is_escape) {
        return None;
    }
    Some(percent_decode_str(path).decode_utf8().ok()?.into_owned())
}

/// Parses a numeric query parameter.
pub(super) fn number(query: Option<&str>, name: &str) -> Result<Option<u64>, ApiError> {
    let mut pairs = query.unwrap_or("").split('&');
    let found = pairs.find_map(|pair| match pair.split_once('=') {
        Some((known, value)) if known == name => Some(value),
        _ => None,
    });
    let Some(text) = found else {
        return Ok(None);
    };
    // `parse` alone would accept a leading `+`.
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    match text.parse() {
        Ok(number) if is_digits => Ok(Some(number)),
        _ if name == "ts" => {
            let text = "'ts' must be an unix timestamp in microseconds";
            Err(ApiError::new(422, text))
        }
        _ => Err(ApiError::new(422, format!("'{name}' must be a number"))),
    }
}

#[cfg(test)]
#[path = "path_tests.rs"]
mod tests;
