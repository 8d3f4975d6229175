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
//! any write or update       x-millrace-encoded: TIME=MARKS,TIME=MARKS
//! any answer of a millrace  x-millrace-encoded: decoded
//! ```
//!
//! A body holds the values in ascending order of time. One invalid label fails a whole batch and
//! can even stop a ReductStore server. So [`Head::new`] percent-encodes each name or value that the
//! request cannot carry, and no other. The *marks* say which ones: a millrace decodes them, and any
//! other target ignores the marks. Header names are lower case, as HTTP libraries return them.
//! `verdict.rs` interprets the responses.

use std::collections::BTreeMap;
use std::fmt;

/// Records that one request may have: the server takes 100 headers.
pub const RECORDS_MOST: usize = 80;
/// Bytes of values that one request may have, unless a single record is larger.
pub const BYTES_MOST: u64 = 8_000_000;
/// Bytes of headers that one request may have, unless a single record has more.
pub const HEADERS_MOST: usize = 64 * 1024;
/// Bytes of headers that a single record may have. ReductStore and millrace take 408 KiB a request.
pub const HEAD_MOST: usize = 384 * 1024;
/// Limits on a record's labels. Beyond them a ReductStore stores the record, and stops when it is
/// read: its HTTP library takes header names of 64 KiB, and 24,576 headers.
const NAME_MOST: usize = 65_000;
const LABELS_MOST: usize = 16_384;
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
/// The header with the marks of a request's records. A target that decodes them has it in every
/// answer.
pub const ENCODED: &str = "x-millrace-encoded";

// Marks are digits: one for the content type, then one for each label, in the order of the names
// as sent. `PLAIN` fits both.
const PLAIN: u8 = 0;
const NAME_ENCODED: u8 = 1;
const VALUE_ENCODED: u8 = 2;
const TYPE_ENCODED: u8 = 1;
/// The record names the default content type itself. Only here the target loses nothing.
const TYPE_DEFAULT: u8 = 2;
const TYPE_EMPTY: u8 = 3;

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
    /// What is encoded; empty if nothing is.
    marks: Vec<u8>,
}

/// The kind of request that carries a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carrier {
    /// Each label has a header of its own.
    Single,
    /// All labels share a header, where a quote can end a value.
    Batch,
}

impl Head {
    /// The head of a record from the log, for a target. The last of several labels with one name
    /// wins. Fails if no request can carry the record.
    pub fn new<'a>(
        time: u64,
        length: u64,
        labels: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
        attempt: Attempt,
        carrier: Carrier,
    ) -> Result<Head, Malformed> {
        let mut head = Head::empty(check_time(time)?, length);
        let mut labels: BTreeMap<&[u8], &[u8]> = labels.into_iter().collect();
        let content_type = labels.remove(CONTENT_TYPE.as_bytes());
        let type_mark = content_type.map_or(PLAIN, |text| head.set_type(text, attempt));
        // Plain names go first, so that an encoded name never takes the place of one.
        let (plain, others): (Vec<_>, Vec<_>) =
            labels.into_iter().partition(|(name, _)| is_token(name));
        let mut marks = BTreeMap::new();
        for (name, value) in plain.into_iter().chain(others) {
            let is_plain = is_token(name);
            let mut mark = if is_plain { PLAIN } else { NAME_ENCODED };
            let mut name = encode_name(name, |byte| is_plain && byte == b'%');
            while marks.contains_key(&name) {
                name.push('%');
            }
            let mut text = encode(value, |_| true);
            let is_cut = text.starts_with('"') || (text.contains('"') && text.contains(','));
            if text.as_bytes() != value || (is_cut && carrier == Carrier::Batch) {
                text = encode(value, |byte| !matches!(byte, b'"' | b'%'));
                mark |= VALUE_ENCODED;
            }
            marks.insert(name.clone(), mark);
            head.labels.insert(name, text);
        }
        if type_mark != PLAIN || marks.values().any(|mark| *mark != PLAIN) {
            head.marks = std::iter::once(type_mark)
                .chain(marks.into_values())
                .collect();
        }
        head.check_size()
    }

    /// Sets the content type from its label, and returns its mark.
    fn set_type(&mut self, label: &[u8], attempt: Attempt) -> u8 {
        self.content_type = encode(label, |byte| byte != b',');
        if label.is_empty() {
            TYPE_EMPTY
        } else if self.content_type.as_bytes() != label || attempt == Attempt::Update {
            // Without a mark, a target ignores the content type of an update.
            self.content_type = encode(label, |byte| !matches!(byte, b',' | b'%'));
            TYPE_ENCODED
        } else if self.content_type == DEFAULT_TYPE {
            TYPE_DEFAULT
        } else {
            PLAIN
        }
    }

    fn check_size(self) -> Result<Head, Malformed> {
        let (count, bytes) = (self.labels.len(), self.header_bytes());
        let name = self.labels.keys().map(String::len).max().unwrap_or(0);
        if count > LABELS_MOST || bytes > HEAD_MOST || name > NAME_MOST {
            return malformed(format!(
                "record {} has {count} labels of {bytes} bytes as HTTP headers; a request carries \
                 at most {LABELS_MOST} labels, {HEAD_MOST} bytes, and names of {NAME_MOST} bytes; \
                 fix: put such data into the value",
                self.time
            ));
        }
        Ok(self)
    }

    /// Bytes that the record adds to the headers of a batch.
    fn header_bytes(&self) -> usize {
        let (name, value) = self.to_batch();
        name.len() + value.len() + 4 + self.to_marks().map_or(0, |marks| marks.len() + 1)
    }

    /// How many labels arrive changed at a target that does not decode them.
    pub fn encoded(&self) -> u64 {
        let Some((of_type, of_labels)) = self.marks.split_first() else {
            return 0;
        };
        let labels = of_labels.iter().filter(|mark| **mark != PLAIN).count();
        labels as u64 + u64::from(!matches!(*of_type, PLAIN | TYPE_DEFAULT))
    }

    fn to_marks(&self) -> Option<String> {
        let digits = self.marks.iter().map(|mark| char::from(b'0' + mark));
        let digits: String = digits.collect();
        (!digits.is_empty()).then(|| format!("{}={digits}", self.time))
    }

    fn set_marks(&mut self, digits: &str) -> Result<(), Malformed> {
        let is_mark = |digit: u8| matches!(digit, b'0'..=b'3');
        if digits.len() != self.labels.len() + 1 || !digits.bytes().all(is_mark) {
            let time = self.time;
            return malformed(format!(
                "{ENCODED} does not fit the labels of record {time}"
            ));
        }
        self.marks = digits.bytes().map(|digit| digit - b'0').collect();
        Ok(())
    }

    /// The labels for the log, the content type among them, as they were before [`Head::new`].
    pub fn into_labels(self, attempt: Attempt) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut marks = self.marks.into_iter();
        let content_type = match marks.next().unwrap_or(PLAIN) {
            TYPE_ENCODED => Some(decode(&self.content_type)),
            TYPE_DEFAULT => Some(DEFAULT_TYPE.into()),
            TYPE_EMPTY => Some(Vec::new()),
            // Clients name a content type in every request.
            _ if attempt == Attempt::Update => None,
            _ if matches!(&self.content_type[..], "" | DEFAULT_TYPE) => None,
            _ => Some(self.content_type.into_bytes()),
        };
        let labels = self.labels.into_iter().map(|(name, value)| {
            let mark = marks.next().unwrap_or(PLAIN);
            let bytes = |text: String, flag: u8| match mark & flag {
                PLAIN => text.into_bytes(),
                _ => decode(&text),
            };
            (bytes(name, NAME_ENCODED), bytes(value, VALUE_ENCODED))
        });
        let content_type = content_type.map(|text| (CONTENT_TYPE.into(), text));
        labels.chain(content_type).collect()
    }

    /// The head of a log record, for clients that read from this node. It has no marks and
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
            marks: Vec::new(),
        }
    }

    /// The header of this record in a batch.
    pub fn to_batch(&self) -> Header {
        let mut text = format!("{},{}", self.length, self.content_type);
        for (name, value) in &self.labels {
            let quote = if value.contains(',') { "\"" } else { "" };
            // In a quoted value, an inner quote could be read as the end, so encode it.
            let is_open = quote.is_empty() && !value.starts_with('"');
            let value = if is_open {
                value.clone()
            } else {
                value.replace('"', "%22")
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
        let (mut length, mut marks) = (None, "");
        for (name, value) in headers {
            if name == "content-length" {
                length = Some(number(value)?);
            } else if name == CONTENT_TYPE {
                head.content_type = value.trim().to_owned();
            } else if name == ENCODED {
                marks = value;
            } else if let Some(name) = name.strip_prefix(LABEL) {
                head.add(name, value.trim())?;
            }
        }
        if let Some(digits) = read_marks(marks)?.get(&time) {
            head.set_marks(digits)?;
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

/// Percent-encodes bytes that are not visible ASCII or that `wanted` rejects. Encodes spaces and
/// tabs only at the ends, where servers strip them.
fn encode(bytes: &[u8], wanted: impl Fn(u8) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for (at, byte) in bytes.iter().copied().enumerate() {
        let inner_blank = matches!(byte, b' ' | b'\t') && at > 0 && at + 1 < bytes.len();
        if wanted(byte) && (byte.is_ascii_graphic() || inner_blank) {
            text.push(char::from(byte));
        } else {
            text += &format!("%{byte:02X}");
        }
    }
    text
}

/// Reverses [`encode`] and [`encode_name`]. A `%` without two hexadecimal digits is dropped.
fn decode(text: &str) -> Vec<u8> {
    let mut pieces = text.as_bytes().split(|byte| *byte == b'%');
    let mut bytes = pieces.next().unwrap_or_default().to_vec();
    for piece in pieces {
        let digit = |at: usize| char::from(*piece.get(at)?).to_digit(16);
        if let (Some(high), Some(low)) = (digit(0), digit(1)) {
            bytes.push((high * 16 + low) as u8);
            bytes.extend(&piece[2..]);
        } else {
            bytes.extend(piece);
        }
    }
    bytes
}

fn is_of_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

/// Whether a header name can hold this label name.
fn is_token(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().copied().all(is_of_token)
}

/// Percent-encodes bytes that a header name cannot contain. Also encodes `%` unless `wanted`
/// accepts it. A lone `%` encodes the empty name.
fn encode_name(name: &[u8], wanted: impl Fn(u8) -> bool) -> String {
    match name {
        b"" => "%".to_owned(),
        name => encode(name, |byte| {
            (is_of_token(byte) && byte != b'%') || wanted(byte)
        }),
    }
}

/// The marks of a request's records, by time.
fn read_marks(text: &str) -> Result<BTreeMap<u64, &str>, Malformed> {
    let records = text.split_terminator(',').map(|record| {
        let Some((time, digits)) = record.trim().split_once('=') else {
            return malformed(format!("{ENCODED} must be a list of TIME=DIGITS"));
        };
        Ok((number(time)?, digits))
    });
    records.collect()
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
    match text.parse() {
        // `parse` alone would accept a leading `+`.
        Ok(number) if text.bytes().all(|byte| byte.is_ascii_digit()) => Ok(number),
        _ => Err(Malformed(
            "a length or time is not a whole number".to_owned(),
        )),
    }
}

/// Parses all record heads of a batch, in the order of their values in the body. A record with
/// invalid labels gets its own `fault`.
pub fn read_batch<'a>(
    headers: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<Vec<Head>, Malformed> {
    let (mut heads, mut marks) = (BTreeMap::new(), "");
    for (name, value) in headers {
        if name == ENCODED {
            marks = value;
        }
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
    for (time, digits) in read_marks(marks)? {
        if let Some(head) = heads.get_mut(&time).filter(|head| head.fault.is_none()) {
            head.fault = head.set_marks(digits).err();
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

/// Whether an entry has an address for single records. A target takes the end of some names for a
/// route, and would run a value as a query.
pub fn has_single_address(entry: &str) -> bool {
    !(entry.ends_with("/q") || entry.ends_with("/batch") || entry == "rename")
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
    /// The entry has an address for single records.
    has_single: bool,
    /// The target decodes what is encoded.
    decodes: bool,
    /// The record needs the request for single records, so no other may join it.
    is_alone: bool,
}

impl Batch {
    /// A request without records.
    pub fn new(attempt: Attempt) -> Batch {
        Batch {
            attempt,
            heads: Vec::new(),
            bytes: 0,
            header_bytes: 0,
            has_single: true,
            decodes: false,
            is_alone: false,
        }
    }

    /// A request to this entry of a target. `decodes`: the target's last answer had [`ENCODED`].
    pub fn to(entry: &str, attempt: Attempt, decodes: bool) -> Batch {
        Batch {
            has_single: has_single_address(entry),
            decodes,
            ..Batch::new(attempt)
        }
    }

    /// Adds a record from the log, as [`Batch::push`] does. It goes alone if the target then gets
    /// more of its labels unchanged.
    pub fn add<'a>(
        &mut self,
        time: u64,
        length: u64,
        labels: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
        bytes_most: u64,
    ) -> Result<bool, Malformed> {
        let attempt = self.attempt;
        let head = |carrier| Head::new(time, length, labels.clone(), attempt, carrier);
        let shared = head(Carrier::Batch)?;
        if shared.encoded() > 0 && self.has_single && !self.decodes && shared.fits_single() {
            let alone = head(Carrier::Single)?;
            if alone.marks != shared.marks {
                let is_added = self.is_empty() && self.push(alone, bytes_most);
                self.is_alone |= is_added;
                return Ok(is_added);
            }
        }
        Ok(self.push(shared, bytes_most))
    }

    /// Adds a record unless it makes the request larger than allowed; the first always fits. Add
    /// records in ascending order of time, and their values to the body in the same order.
    pub fn push(&mut self, head: Head, bytes_most: u64) -> bool {
        let bytes = self.bytes.saturating_add(head.length);
        let header_bytes = self.header_bytes + head.header_bytes();
        let last = self.heads.last();
        assert!(
            last.is_none_or(|last| last.time < head.time),
            "not in order"
        );
        let fits = !self.is_alone
            && self.heads.len() < RECORDS_MOST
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

    /// Bytes of the records' headers.
    pub fn header_bytes(&self) -> usize {
        self.header_bytes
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
        let is_wanted = self.is_alone || (self.has_single && self.attempt == Attempt::Write);
        match &self.heads[..] {
            [head] if is_wanted && head.fits_single() => Some(head.time),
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
        let mut headers = match self.single() {
            Some(_) => self.heads[0].to_single(),
            None => self.heads.iter().map(Head::to_batch).collect(),
        };
        let marks: Vec<String> = self.heads.iter().filter_map(Head::to_marks).collect();
        // Even without marks, the header tells a millrace to take the names as they are.
        if !marks.is_empty() || self.is_alone {
            headers.push((ENCODED.to_owned(), marks.join(",")));
        }
        headers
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
        if matches!(status, 200..=299 | 400 | 422) && !reduct {
            // A captive portal answers 200, and an HTTPS port answers 400 to plain HTTP. Neither
            // may settle or drop a record. A proxy's 413 and 431 count, so that requests shrink.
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

/// The status of an answer with this body. nginx and Apache refuse large headers with 400, and
/// only their page tells that from other causes.
pub fn status_of(status: u16, body: &[u8]) -> u16 {
    let says = |words: &str| {
        body.windows(words.len())
            .any(|text| text == words.as_bytes())
    };
    if status == 400 && (says("Header Or Cookie Too Large") || says("exceeds server limit")) {
        return 431;
    }
    status
}

/// Whether the target timed out waiting for the rest of a request. It answers 400, but the records
/// are in the same state as after a broken connection.
fn is_cut(message: &str) -> bool {
    message.contains("receiving data") || message.contains("shorter than expected")
}

#[cfg(test)]
#[path = "http_tests.rs"]
mod tests;
