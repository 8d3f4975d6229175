//! Encodes and parses the headers of ReductStore's HTTP API, version 1. Both the sender and the
//! node's own API use this module.
//!
//! ```text
//! POST  .../ENTRY?ts=TIME   content-type: image/jpeg        one record; also the answer to GET
//!                           x-reduct-label-NAME: value
//! POST  .../ENTRY/batch     x-reduct-time-TIME: 1024,image/jpeg,name=value,other="a,b"
//! PATCH .../ENTRY/batch     x-reduct-time-TIME: 0,,changed=value,removed=
//! HEAD  .../ENTRY/batch?q=  x-reduct-time-TIME: as in POST; x-reduct-last: true or false
//! answer to a batch         x-reduct-error-TIME: 409,message
//! ```
//!
//! A body holds the values in ascending order of time. One invalid label fails a whole batch and
//! can even stop a ReductStore server. So every record's headers go through [`Head::new`], which
//! percent-encodes characters that a header cannot carry. Header names are lower case, as HTTP
//! libraries return them. `verdict.rs` interprets the responses.

use std::collections::BTreeMap;
use std::fmt;

/// Records that one request may have: the server takes 100 headers.
pub const RECORDS_MOST: usize = 80;
/// Bytes of values that one request may have, unless a single record is larger.
pub const BYTES_MOST: u64 = 8_000_000;
/// Bytes of headers that one request may have, unless a single record has more.
pub const HEADERS_MOST: usize = 64 * 1024;
/// Exclusive upper limit for record times, in microseconds: the start of the year 10000. Later
/// times stop a ReductStore server.
pub const TIME_END: u64 = 253_402_300_800_000_000;

/// The label under which a record's content type travels in the log.
pub const CONTENT_TYPE: &str = "content-type";
/// The content type of records that name none.
pub const DEFAULT_TYPE: &str = "application/octet-stream";
const TIME: &str = "x-reduct-time-";
const LABEL: &str = "x-reduct-label-";
const ERROR: &str = "x-reduct-error-";

/// Name and value.
pub type Header = (String, String);

/// A header or a record that the protocol does not allow. A server answers 422 with this text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Malformed(pub String);

impl fmt::Display for Malformed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Malformed {}

fn malformed<T>(text: String) -> Result<T, Malformed> {
    Err(Malformed(text))
}

/// What headers say of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// Time of the record, microseconds since the Unix epoch.
    pub time: u64,
    /// Bytes of its value; 0 in an update.
    pub length: u64,
    /// Empty: `application/octet-stream`.
    pub content_type: String,
    /// In an update, an empty value removes the label.
    pub labels: BTreeMap<String, String>,
    /// Why the record cannot be taken.
    pub fault: Option<Malformed>,
}

impl Head {
    /// The head of a record from the log, and how many of its labels had to be percent-encoded. The
    /// last of several labels with one name wins.
    pub fn new<'a>(
        time: u64,
        length: u64,
        labels: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<(Head, u64), Malformed> {
        let mut head = Head::empty(check_time(time)?, length);
        let mut encoded = 0;
        for (name, value) in labels {
            if name == CONTENT_TYPE.as_bytes() {
                head.content_type = encode(value, |byte| byte != b',');
                continue;
            }
            let header_name = encode_name(name, |_| false);
            let header_value = encode(value, |byte| !matches!(byte, b'"' | b'%'));
            let same = header_name.as_bytes() == name && header_value.as_bytes() == value;
            encoded += u64::from(!same);
            head.labels.insert(header_name, header_value);
        }
        Ok((head, encoded))
    }

    /// The head of a log record, for clients that read from this node. Unlike [`Head::new`], it
    /// does not encode `%` and quotes, so labels written over HTTP are returned unchanged.
    pub fn to_read<'a>(
        time: u64,
        length: u64,
        labels: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Head {
        let mut head = Head::empty(time, length);
        DEFAULT_TYPE.clone_into(&mut head.content_type);
        for (name, value) in labels {
            if name != CONTENT_TYPE.as_bytes() {
                let name = encode_name(name, |byte| byte == b'%');
                head.labels.insert(name, encode(value, |_| true));
            } else if !value.is_empty() {
                head.content_type = encode(value, |byte| byte != b',');
            }
        }
        head
    }

    fn empty(time: u64, length: u64) -> Head {
        Head {
            time,
            length,
            content_type: String::new(),
            labels: BTreeMap::new(),
            fault: None,
        }
    }

    /// The header of this record in a batch.
    pub fn to_batch(&self) -> Header {
        let mut text = format!("{},{}", self.length, self.content_type);
        for (name, value) in &self.labels {
            let quote = if value.contains(',') { "\"" } else { "" };
            // In a quoted value, an inner quote could be read as the end, so encode it.
            let is_open = quote.is_empty() && !value.starts_with('"');
            let value = match is_open {
                true => value.clone(),
                false => value.replace('"', "%22"),
            };
            text += &format!(",{name}={quote}{value}{quote}");
        }
        (format!("{TIME}{}", self.time), text)
    }

    /// Reads the header of one record in a batch. Takes what ReductStore and its clients write.
    pub fn from_batch(time: u64, text: &str) -> Result<Head, Malformed> {
        let Some((length, rest)) = text.split_once(',') else {
            return malformed(format!("no comma after the length of record {time}"));
        };
        let mut head = Head::empty(check_time(time)?, number(length.trim())?);
        let (content_type, mut rest) = rest.split_once(',').unwrap_or((rest, ""));
        head.content_type = content_type.trim().to_owned();
        loop {
            rest = rest.trim_start_matches([',', ' ', '\t']);
            if rest.is_empty() {
                return Ok(head);
            }
            let Some((name, behind)) = rest.split_once('=') else {
                return malformed(format!("a label of record {time} has no `=`"));
            };
            let (value, behind) = take_value(behind);
            head.add(name.trim(), value)?;
            rest = behind;
        }
    }

    /// Headers of a request or an answer with this record alone.
    pub fn to_single(&self) -> Vec<Header> {
        let content_type = match &self.content_type[..] {
            "" => DEFAULT_TYPE,
            known => known,
        };
        let labels = self.labels.iter();
        let labels = labels.map(|(name, value)| (format!("{LABEL}{name}"), value.clone()));
        let content_type = (CONTENT_TYPE.to_owned(), content_type.to_owned());
        std::iter::once(content_type).chain(labels).collect()
    }

    /// Reads a request or an answer with one record. The time comes from the address of a request
    /// (`ts`) or from the header `x-reduct-time` of an answer.
    pub fn from_single<'a>(
        time: u64,
        headers: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Head, Malformed> {
        let mut head = Head::empty(check_time(time)?, 0);
        let mut length = None;
        for (name, value) in headers {
            if name == "content-length" {
                length = Some(number(value)?);
            } else if name == CONTENT_TYPE {
                head.content_type = value.trim().to_owned();
            } else if let Some(name) = name.strip_prefix(LABEL) {
                head.add(name, value.trim())?;
            }
        }
        head.length = length.ok_or_else(|| Malformed("no content-length".to_owned()))?;
        Ok(head)
    }

    fn add(&mut self, name: &str, value: &str) -> Result<(), Malformed> {
        if name.is_empty() || name.starts_with('@') || name.contains([',', '"']) {
            let rule = "a name must not be empty, begin with @, or contain a comma or quote";
            return malformed(format!("a label of record {}: {rule}", self.time));
        }
        self.labels.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    /// Whether the single-record header format can carry this head. That format has no upper-case
    /// label names, and each label uses one of the 100 headers that a server accepts.
    fn fits_single(&self) -> bool {
        let capital = |name: &String| name.bytes().any(|byte| byte.is_ascii_uppercase());
        self.labels.len() <= RECORDS_MOST && !self.labels.keys().any(capital)
    }
}

/// Splits the leading value from the rest of the text. A quote or comma ends the value only before
/// another label or the end of the text. Clients do not escape quotes, and `reduct-py` omits them.
fn take_value(text: &str) -> (&str, &str) {
    let is_end = |behind: &str| {
        let behind = behind.trim_start();
        let next = behind.strip_prefix(',').map(str::trim_start);
        let begins_label = |next: &str| {
            let end = next.find(['=', ',', '"', ' ']);
            end.is_some_and(|end| end > 0 && next[end..].starts_with('='))
        };
        behind.is_empty() || next == Some("") || next.is_some_and(begins_label)
    };
    let (text, end) = match text.trim_start().strip_prefix('"') {
        Some(quoted) => (quoted, '"'),
        None => (text, ','),
    };
    for (at, _) in text.match_indices(end) {
        let behind = if end == '"' { at + 1 } else { at };
        if is_end(&text[behind..]) {
            return (text[..at].trim(), &text[behind..]);
        }
    }
    (text.trim(), "")
}

/// Percent-encodes bytes that are not visible ASCII or that `wanted` rejects. Encodes spaces only
/// at the ends, where servers strip them.
fn encode(bytes: &[u8], wanted: impl Fn(u8) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for (at, byte) in bytes.iter().copied().enumerate() {
        let inner_blank = byte == b' ' && at > 0 && at + 1 < bytes.len();
        if wanted(byte) && (byte.is_ascii_graphic() || inner_blank) {
            text.push(char::from(byte));
        } else {
            text += &format!("%{byte:02X}");
        }
    }
    text
}

/// Percent-encodes bytes that a header name cannot contain. Also encodes `%` unless `wanted`
/// accepts it, so that names never collide. A lone `%` encodes the empty name.
fn encode_name(name: &[u8], wanted: impl Fn(u8) -> bool) -> String {
    let token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$&'*+-.^_`|~".contains(&byte);
    match name {
        b"" => "%".to_owned(),
        name => encode(name, |byte| token(byte) || wanted(byte)),
    }
}

/// A text that a header can carry: what is not visible ASCII is percent-encoded.
pub fn visible(text: &str) -> String {
    encode(text.as_bytes(), |_| true)
}

fn check_time(time: u64) -> Result<u64, Malformed> {
    if time >= TIME_END {
        return malformed(format!("time {time} is after the year 9999"));
    }
    Ok(time)
}

fn number(text: &str) -> Result<u64, Malformed> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|_| digits);
    number.ok_or_else(|| Malformed("a length or time is not a whole number".to_owned()))
}

/// Parses all record heads of a batch, in the order of their values in the body. A record with
/// invalid labels gets its own `fault`.
pub fn read_batch<'a>(
    headers: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<Vec<Head>, Malformed> {
    let mut heads = BTreeMap::new();
    for (name, value) in headers {
        let Some(time) = name.strip_prefix(TIME) else {
            continue;
        };
        let time = number(time)?;
        let head = match Head::from_batch(time, value) {
            Ok(head) => head,
            Err(fault) => {
                let length = value.split(',').next().unwrap_or(value);
                Head {
                    fault: Some(fault),
                    ..Head::empty(check_time(time)?, number(length.trim())?)
                }
            }
        };
        if heads.insert(time, head).is_some() {
            return malformed(format!("record {time} is there twice"));
        }
    }
    Ok(heads.into_values().collect())
}

/// Headers of an answer with one record.
pub fn write_record(head: &Head, entry: &str) -> Vec<Header> {
    let mut headers = head.to_single();
    headers.push(("content-length".to_owned(), head.length.to_string()));
    headers.push(("x-reduct-time".to_owned(), head.time.to_string()));
    headers.push(("x-reduct-entry".to_owned(), entry.to_owned()));
    headers
}

/// Builds the headers for one page of query results, in ascending order of time. `last` marks the
/// final page.
pub fn write_page(heads: &[Head], last: bool) -> Vec<Header> {
    let length: u64 = heads.iter().map(|head| head.length).sum();
    let mut headers: Vec<Header> = heads.iter().map(Head::to_batch).collect();
    headers.push(("content-length".to_owned(), length.to_string()));
    headers.push((CONTENT_TYPE.to_owned(), DEFAULT_TYPE.to_owned()));
    headers.push(("x-reduct-last".to_owned(), last.to_string()));
    headers
}

/// Returns the times and lengths of a page's records in body order, and whether the page is the
/// last. Ignores labels, because other clients may have written invalid ones. Status 204 also ends
/// a query.
pub fn read_lengths<'a>(
    headers: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<(Vec<(u64, u64)>, bool), Malformed> {
    let (mut records, mut last) = (Vec::new(), false);
    for (name, value) in headers {
        if let Some(time) = name.strip_prefix(TIME) {
            let length = value.split(',').next().unwrap_or(value);
            records.push((number(time)?, number(length.trim())?));
        }
        last |= name == "x-reduct-last" && value == "true";
    }
    records.sort_unstable();
    Ok((records, last))
}

/// The body of `POST .../ENTRY/q` for all records from one time to another, both included.
pub fn query(first: u64, last: u64) -> String {
    let stop = last.saturating_add(1);
    format!(r#"{{"query_type":"QUERY","start":{first},"stop":{stop}}}"#)
}

/// What a request does with its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Writes whole records.
    Write,
    /// Changes labels of records that are there.
    Update,
}

/// The records of one request, up to its limits.
#[derive(Clone, Debug)]
pub struct Batch {
    attempt: Attempt,
    heads: Vec<Head>,
    bytes: u64,
    header_bytes: usize,
}

impl Batch {
    /// A request without records.
    pub fn new(attempt: Attempt) -> Batch {
        Batch {
            attempt,
            heads: Vec::new(),
            bytes: 0,
            header_bytes: 0,
        }
    }

    /// Adds a record unless it makes the request larger than allowed; the first always fits. Add
    /// records in ascending order of time, and their values to the body in the same order.
    pub fn push(&mut self, head: Head, bytes_most: u64) -> bool {
        let (name, value) = head.to_batch();
        let bytes = self.bytes.saturating_add(head.length);
        let header_bytes = self.header_bytes + name.len() + value.len() + 4;
        let last = self.heads.last();
        assert!(
            last.is_none_or(|last| last.time < head.time),
            "not in order"
        );
        let fits = self.heads.len() < RECORDS_MOST
            && bytes <= bytes_most.min(BYTES_MOST)
            && header_bytes <= HEADERS_MOST;
        if !fits && !self.heads.is_empty() {
            return false;
        }
        self.heads.push(head);
        (self.bytes, self.header_bytes) = (bytes, header_bytes);
        true
    }

    /// Bytes of the body.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The records, in ascending order of time.
    pub fn heads(&self) -> &[Head] {
        &self.heads
    }

    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    /// The record's time, if it uses a single-record request, which a disconnect cannot corrupt.
    pub fn single(&self) -> Option<u64> {
        match &self.heads[..] {
            [head] if self.attempt == Attempt::Write => {
                let fits = head.fits_single() && self.header_bytes <= HEADERS_MOST;
                fits.then_some(head.time)
            }
            _ => None,
        }
    }

    /// What follows the entry in the address.
    pub fn address_end(&self) -> String {
        match self.single() {
            Some(time) => format!("?ts={time}"),
            None => "/batch".to_owned(),
        }
    }

    /// The headers, without `content-length`.
    pub fn headers(&self) -> Vec<Header> {
        match self.single() {
            Some(_) => self.heads[0].to_single(),
            None => self.heads.iter().map(Head::to_batch).collect(),
        }
    }
}

/// What a target says of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordError {
    /// An HTTP status; 0 if it cannot be read.
    pub code: u16,
    /// The target's own words.
    pub message: String,
}

impl RecordError {
    /// The header for this error in the answer to a batch.
    pub fn to_header(&self, time: u64) -> Header {
        let message = visible(&self.message);
        (format!("{ERROR}{time}"), format!("{},{message}", self.code))
    }

    fn from_header(text: &str) -> RecordError {
        let (code, message) = text.split_once(',').unwrap_or((text, ""));
        RecordError {
            code: code.trim().parse().unwrap_or(0),
            message: message.trim().to_owned(),
        }
    }
}

/// An answer to a request that writes or updates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Status of the whole request; 0 if the answer does not come from a ReductStore.
    pub status: u16,
    /// The target's own words on the whole request.
    pub message: String,
    /// Errors of single records, by time.
    pub errors: BTreeMap<u64, RecordError>,
}

/// Statuses that apply to the record in a single-record request.
const OF_THE_RECORD: [u16; 6] = [400, 404, 409, 422, 500, 507];

impl Answer {
    /// Parses a response. `single` is [`Batch::single`] of the request. If it is set, an error of
    /// the request becomes an error of its record, as in a batch. A header value that is not text
    /// counts as empty.
    pub fn read<'a>(
        status: u16,
        headers: impl IntoIterator<Item = (&'a str, &'a str)>,
        single: Option<u64>,
    ) -> Answer {
        let (mut reduct, mut message, mut errors) = (false, None, BTreeMap::new());
        for (name, value) in headers {
            reduct |= name == "x-reduct-api";
            if name == "x-reduct-error" {
                message = Some(value.to_owned());
            } else if let Some(time) = name.strip_prefix(ERROR) {
                // If the time is unreadable, any record may have failed: none counts as stored.
                let time = number(time).ok();
                reduct &= time.is_some();
                errors.insert(time.unwrap_or(0), RecordError::from_header(value));
            }
        }
        let mut answer = Answer {
            status,
            message: message.clone().unwrap_or_default(),
            errors,
        };
        if matches!(status, 200..=299 | 400 | 422 | 431) && !reduct {
            // A captive portal answers 200, and an HTTPS port answers 400 to plain HTTP. Neither
            // may settle or drop a record. A proxy's 413 counts, so that requests shrink.
            answer.status = 0;
            answer.message = "the answer does not come from a ReductStore".to_owned();
        } else if status == 400 && is_cut(&answer.message) {
            answer.status = 408;
        } else if let (Some(time), Some(message)) = (single, message)
            && OF_THE_RECORD.contains(&status)
        {
            let error = RecordError {
                code: status,
                message,
            };
            answer.status = 200;
            answer.errors.insert(time, error);
        }
        answer
    }
}

/// Whether the target timed out waiting for the rest of a request. It answers 400, but the records
/// are in the same state as after a broken connection.
fn is_cut(message: &str) -> bool {
    message.contains("receiving data") || message.contains("shorter than expected")
}

#[cfg(test)]
#[path = "http_tests.rs"]
mod tests;
