//! Encodes and parses the headers of batches with records of several entries: version 2 of
//! ReductStore's batch protocol. Its clients use it with a server of API version 1.18 or later.
//!
//! ```text
//! x-reduct-entries: cam,arm%2Fleft           the entries, numbered from 0
//! x-reduct-labels: kind,size                 optional: names of labels, numbered from 0
//! x-reduct-start-ts: 1000
//! x-reduct-ENTRY-DELTA: 5,text/plain,0=a,1=  a record at the time 1000 + DELTA
//! x-reduct-error-ENTRY-DELTA: 409,message    in the answer to a write or an update
//! ```
//!
//! A record inherits the content type and the labels of the previous record of its entry. An empty
//! value removes a label. `http.rs` parses the rest of a record's header.

use super::http::{CONTENT_TYPE, DEFAULT_TYPE, Head, Header, Malformed, RecordError};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::collections::{BTreeMap, BTreeSet};

const PREFIX: &str = "x-reduct-";
const ENTRIES: &str = "x-reduct-entries";
const LABELS: &str = "x-reduct-labels";
const START: &str = "x-reduct-start-ts";
/// The bytes that are percent-encoded in a list of names.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// The headers of a request that writes or updates records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The names of the entries.
    pub entries: Vec<String>,
    /// Each record with the number of its entry, in the order of the values in the body. A label
    /// that the request removes has an empty value.
    pub records: Vec<(usize, Head)>,
    start: u64,
}

impl Request {
    /// Parses the headers, given in the order of their arrival.
    pub fn read(headers: &[(&str, &str)]) -> Result<Request, Malformed> {
        let header = |wanted: &str| {
            let found = headers.iter().find(|(name, _)| *name == wanted);
            found.map(|(_, value)| *value)
        };
        let start = header(START).and_then(|start| start.trim().parse().ok());
        let start = start.ok_or_else(|| Malformed(format!("{START} must be a timestamp")))?;
        let mut request = Request {
            entries: read_names(header(ENTRIES).unwrap_or(""))?,
            records: Vec::new(),
            start,
        };
        let labels = read_names(header(LABELS).unwrap_or(""))?;
        let mut texts: Vec<(usize, u64, &str)> = Vec::new();
        for (name, text) in headers {
            texts.extend(
                request
                    .place(name)?
                    .map(|(entry, time)| (entry, time, *text)),
            );
        }
        let came_by_time = texts.is_sorted_by_key(|(entry, time, _)| (*time, *entry));
        texts.sort_unstable();
        let mut seen = BTreeSet::new();
        let mut previous: BTreeMap<&str, Head> = BTreeMap::new();
        for (entry, time, text) in texts {
            let name = &request.entries[entry][..];
            if !seen.insert((name, time)) {
                return Err(Malformed(format!("record {time} of {name} is there twice")));
            }
            let head = read_head(time, text, previous.get(name), &labels)?;
            previous.insert(name, head.clone());
            request.records.push((entry, head));
        }
        // Only `fetch` sends this header, and of the clients only reduct-js uses `fetch`.
        if header("sec-fetch-mode").is_some() {
            request.order_by_time(came_by_time)?;
        }
        Ok(request)
    }

    /// The entry's number and the time in the name of a record's header; none for other headers.
    fn place(&self, name: &str) -> Result<Option<(usize, u64)>, Malformed> {
        let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
        let parts = name.strip_prefix(PREFIX).and_then(|it| it.split_once('-'));
        let Some((entry, delta)) = parts.filter(|(entry, _)| is_number(entry)) else {
            return Ok(None);
        };
        let entry = entry.parse().ok().filter(|it| *it < self.entries.len());
        let time = delta.parse().ok().and_then(|it| self.start.checked_add(it));
        let text = || format!("{name} must name an entry of {ENTRIES} and a time");
        entry.zip(time).map(Some).ok_or_else(|| Malformed(text()))
    }

    /// The protocol orders values by entry, then time. reduct-js orders its headers and values by
    /// time, then entry. Guessing wrong would store each value under another record's time.
    fn order_by_time(&mut self, came_by_time: bool) -> Result<(), Malformed> {
        let key = |(entry, head): &(usize, Head)| (head.time, &self.entries[*entry]);
        let has_values = self.records.iter().any(|(_, head)| head.length > 0);
        if has_values && !came_by_time && !self.records.iter().map(key).is_sorted() {
            let text = "the order of the values in this batch is unclear, perhaps because a proxy \
                        sorted its headers; fix: send one batch for each entry";
            return Err(Malformed(text.to_owned()));
        }
        self.records.sort_by(|one, other| key(one).cmp(&key(other)));
        Ok(())
    }

    /// The headers of the answer. `errors` name the records by their place in `records`.
    pub fn answer(&self, errors: impl IntoIterator<Item = (usize, RecordError)>) -> Vec<Header> {
        let mut headers = vec![
            (ENTRIES.to_owned(), write_names(&self.entries)),
            (START.to_owned(), self.start.to_string()),
        ];
        for (place, error) in errors {
            let (entry, head) = &self.records[place];
            let name = format!("{PREFIX}error-{entry}-{}", head.time - self.start);
            headers.push((name, error.to_header(head.time).1));
        }
        headers
    }
}

fn read_head(
    time: u64,
    text: &str,
    previous: Option<&Head>,
    names: &[String],
) -> Result<Head, Malformed> {
    let mut head = if text.contains(',') {
        Head::from_batch(time, text)?
    } else {
        Head::from_batch(time, &format!("{text},"))?
    };
    let changes = std::mem::take(&mut head.labels);
    if let Some(previous) = previous {
        head.labels.clone_from(&previous.labels);
        if head.content_type.is_empty() {
            head.content_type.clone_from(&previous.content_type);
        }
    }
    for (name, value) in changes {
        let name = match name.parse::<usize>() {
            Ok(number) if !names.is_empty() => names.get(number).cloned(),
            _ => Some(name),
        };
        let name = name.filter(|name| !name.is_empty() && !name.starts_with('@'));
        let rule = || format!("a label of record {time} is not in {LABELS}, or begins with @");
        head.labels
            .insert(name.ok_or_else(|| Malformed(rule()))?, value);
    }
    Ok(head)
}

fn read_names(list: &str) -> Result<Vec<String>, Malformed> {
    let names = list.split_terminator(',').map(|name| {
        let name = percent_decode_str(name.trim()).decode_utf8();
        let name = name.map_err(|_| Malformed(format!("a name in {list:.60} is not UTF-8")))?;
        Ok(name.into_owned())
    });
    names.collect()
}

fn write_names(names: &[String]) -> String {
    let names = names.iter().map(|name| encoded(name.as_bytes()));
    names.collect::<Vec<_>>().join(",")
}

fn encoded(name: &[u8]) -> String {
    percent_encode(name, ENCODED).to_string()
}

/// The headers of one page of a query.
///
/// Some clients take the values by entry, others by time. So an entry gets a new number whenever
/// it follows another entry, which makes both orders the same. Some clients inherit labels by the
/// entry's number, others by its name. So every record names all its labels.
#[derive(Clone, Debug, Default)]
pub struct Page {
    entries: Vec<String>,
    names: Vec<String>,
    start: Option<u64>,
    records: Vec<Header>,
    /// The numbers of the labels of each entry's last record.
    previous: BTreeMap<String, Vec<String>>,
    /// Bytes of the headers, without their fixed part.
    bytes: usize,
}

impl Page {
    /// Adds a record unless the headers would exceed `bytes_most`; the first always fits. Add
    /// records in ascending order of time, and their values to the body in the same order.
    pub fn push(
        &mut self,
        entry: &str,
        time: u64,
        length: u64,
        labels: &BTreeMap<Vec<u8>, Vec<u8>>,
        bytes_most: usize,
    ) -> bool {
        let known = (self.entries.len(), self.names.len());
        if self.entries.last().is_none_or(|last| last != entry) {
            self.entries.push(entry.to_owned());
        }
        let numbered = labels
            .iter()
            .map(|(name, value)| (self.number(name), value));
        let numbered: Vec<(String, &Vec<u8>)> = numbered.collect();
        let pairs = numbered.iter().map(|(name, it)| (name.as_bytes(), &it[..]));
        let mut head = Head::to_read(time, length, pairs);
        let own: Vec<String> = head.labels.keys().cloned().collect();
        for removed in self.previous.get(entry).into_iter().flatten() {
            head.labels.entry(removed.clone()).or_default();
        }
        let delta = time - *self.start.get_or_insert(time);
        let name = format!("{PREFIX}{}-{delta}", self.entries.len() - 1);
        let text = head.to_batch().1;
        let new = self.entries[known.0..].iter().chain(&self.names[known.1..]);
        let lists: usize = new.map(|name| encoded(name.as_bytes()).len() + 1).sum();
        let bytes = self.bytes + lists + name.len() + text.len() + 4;
        if bytes > bytes_most && !self.records.is_empty() {
            self.entries.truncate(known.0);
            self.names.truncate(known.1);
            return false;
        }
        self.bytes = bytes;
        self.records.push((name, text));
        self.previous.insert(entry.to_owned(), own);
        true
    }

    /// The number that stands for a label's name. The content type keeps its name.
    fn number(&mut self, name: &[u8]) -> String {
        // Clients fail on a name that is empty or not text.
        let name = match str::from_utf8(name) {
            Ok(CONTENT_TYPE) => return CONTENT_TYPE.to_owned(),
            Ok("") => "%".to_owned(),
            Ok(name) => name.to_owned(),
            Err(_) => encoded(name),
        };
        let place = self.names.iter().position(|known| *known == name);
        let place = place.unwrap_or_else(|| {
            self.names.push(name);
            self.names.len() - 1
        });
        place.to_string()
    }

    /// The headers for a body of `length` bytes. `last` marks the final page.
    pub fn finish(self, length: usize, last: bool) -> Vec<Header> {
        let mut headers = self.records;
        headers.push((ENTRIES.to_owned(), write_names(&self.entries)));
        headers.push((START.to_owned(), self.start.unwrap_or(0).to_string()));
        if !self.names.is_empty() {
            headers.push((LABELS.to_owned(), write_names(&self.names)));
        }
        headers.push(("content-length".to_owned(), length.to_string()));
        headers.push((CONTENT_TYPE.to_owned(), DEFAULT_TYPE.to_owned()));
        headers.push(("x-reduct-last".to_owned(), last.to_string()));
        headers
    }
}

#[cfg(test)]
#[path = "multi_tests.rs"]
mod tests;
