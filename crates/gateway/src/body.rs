//! The bodies of requests: gzip, the formats of records, and a cursor's position. No I/O.
//!
//! Lines are taken as editors and shippers send them: CRLF and a byte order mark are dropped, and
//! the last line needs no line end. Other bytes are kept. `media.rs` chooses the format if the
//! request names none.

use super::HttpError;
use super::query::whole;
use crate::lines::json;
use crate::lines::text::without_mark;
use flate2::write::MultiGzDecoder;
use memchr::{memchr, memchr_iter};
use millrace_client::{NewRecord, RecordRef};
use millrace_wire::limits::{BATCH_HEADER, EPOCH_MAX, GATEWAY_BODY_BYTES, GATEWAY_SMALL_BYTES};
use millrace_wire::streams::DEFAULT;
use millrace_wire::types::Epoch;
use serde_json::Value;
use serde_json::value::RawValue;
use std::io::{self, Write};

/// What a body holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// One value a line.
    Lines,
    /// One object a line.
    Json,
    /// The whole body is the value of one record.
    Value,
    /// Each JSON document is a value, however many lines it has. Only a `Content-Type` names this.
    Documents,
}

impl Format {
    /// The format of this name.
    pub fn from_name(name: &str) -> Option<Format> {
        match name {
            "lines" => Some(Format::Lines),
            "json" => Some(Format::Json),
            "value" => Some(Format::Value),
            _ => None,
        }
    }
}

/// Collects a body from its pieces, and unpacks it.
pub struct Collector {
    sink: Sink,
    received: usize,
}

enum Sink {
    Plain(Limited),
    Gzip(Box<MultiGzDecoder<Limited>>),
}

struct Limited(Vec<u8>);

impl Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > GATEWAY_BODY_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The refusal of a body above the limit.
pub(super) fn too_large() -> HttpError {
    HttpError::too_large(format!(
        "the body has more than {GATEWAY_BODY_BYTES} bytes, packed or unpacked; fix: send it in \
         several requests"
    ))
}

fn not_unpacked(error: io::Error) -> HttpError {
    match error.kind() {
        io::ErrorKind::FileTooLarge => too_large(),
        _ => HttpError::bad(format!(
            "the body is not complete gzip ({error}); fix: pack it with gzip and send it with \
             `curl --data-binary`, or leave out Content-Encoding"
        )),
    }
}

impl Collector {
    /// An empty body.
    pub fn new(is_gzip: bool) -> Collector {
        let bytes = Limited(Vec::new());
        let sink = if is_gzip {
            Sink::Gzip(MultiGzDecoder::new(bytes).into())
        } else {
            Sink::Plain(bytes)
        };
        Collector { sink, received: 0 }
    }

    /// Adds the next piece.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), HttpError> {
        self.received += piece.len();
        match &mut self.sink {
            _ if self.received > GATEWAY_BODY_BYTES => Err(too_large()),
            Sink::Plain(sink) => sink.write_all(piece).map_err(not_unpacked),
            Sink::Gzip(sink) => sink.write_all(piece).map_err(not_unpacked),
        }
    }

    /// The whole body.
    pub fn finish(self) -> Result<Vec<u8>, HttpError> {
        match self.sink {
            Sink::Plain(sink) => Ok(sink.0),
            Sink::Gzip(sink) => Ok(sink.finish().map_err(not_unpacked)?.0),
        }
    }
}

/// One record of a body.
#[derive(Debug)]
pub enum Item<'a> {
    /// Its value is a part of the body.
    Borrowed(RecordRef<'a>),
    /// From a line of JSON.
    Parsed(NewRecord),
}

impl Item<'_> {
    /// The record in either case.
    #[inline]
    pub fn record(&self) -> RecordRef<'_> {
        match self {
            Item::Borrowed(record) => *record,
            Item::Parsed(record) => record.into(),
        }
    }
}

/// The records of a body, each checked to fit a batch.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    /// None after the last line.
    rest: Option<&'a [u8]>,
    format: Format,
    line_end: u8,
    line: usize,
    /// The key and the labels that the parameters give to all records.
    template: &'a NewRecord,
    max_batch_bytes: usize,
    stream: &'a str,
    /// The stream's shards, if keys overrule the shards that the lines name.
    by_key: Option<usize>,
}

impl<'a> Records<'a> {
    /// The records of a body in this format.
    pub fn new(
        body: &'a [u8],
        format: Format,
        template: &'a NewRecord,
        max_batch_bytes: usize,
    ) -> Records<'a> {
        // An empty body has no lines, but it is one empty value.
        let is_without_records = format != Format::Value && without_mark(body).is_empty();
        Records {
            rest: (!is_without_records).then_some(body),
            format,
            // Only in a body without any line feed does a carriage return end a line.
            line_end: memchr(b'\n', body).map_or(b'\r', |_| b'\n'),
            line: 0,
            template,
            max_batch_bytes,
            stream: DEFAULT,
            by_key: None,
        }
    }

    /// The same records for this stream. With its number of shards in `by_key`, keys choose them.
    pub(super) fn bound_for(self, stream: &'a str, by_key: Option<usize>) -> Records<'a> {
        Records {
            stream,
            by_key,
            ..self
        }
    }

    /// The number of the line that gave the last record.
    pub fn line(&self) -> usize {
        self.line
    }

    /// Skips the remaining lines without splitting them, if they differ only in their values and
    /// even their sum fits a batch. Returns their number, and at least their encoded size.
    pub fn skip_short_lines(&mut self) -> Option<(usize, usize)> {
        let rest = self.rest?;
        let all = RecordRef::from(self.template).value(rest);
        if self.format != Format::Lines
            || BATCH_HEADER + all.encoded_len() > self.max_batch_bytes
            || all.check_for(self.max_batch_bytes).is_err()
        {
            return None;
        }
        let ends = memchr_iter(self.line_end, rest).count();
        let lines = ends + usize::from(rest.last() != Some(&self.line_end));
        self.rest = None;
        Some((
            lines,
            rest.len() - ends + lines * self.template.encoded_len(),
        ))
    }

    #[inline]
    fn next_line(&mut self) -> Option<&'a [u8]> {
        let rest = self.rest.take()?;
        self.line += 1;
        if self.format == Format::Value {
            return Some(rest);
        }
        let end = memchr(self.line_end, rest);
        self.rest = end.map(|end| &rest[end + 1..]).filter(|it| !it.is_empty());
        let line = without_mark(&rest[..end.unwrap_or(rest.len())]);
        Some(line.strip_suffix(b"\r").unwrap_or(line))
    }

    fn next_document(&mut self) -> Option<Result<&'a [u8], HttpError>> {
        let rest = without_mark(self.rest.take()?.trim_ascii_start());
        self.line += 1;
        let mut documents = serde_json::Deserializer::from_slice(rest).into_iter::<&RawValue>();
        Some(match documents.next()? {
            Ok(document) => {
                self.rest = Some(&rest[documents.byte_offset()..]);
                Ok(document.get().as_bytes())
            }
            Err(error) => Err(HttpError::bad(format!(
                "{} is not JSON, which the Content-Type names: {error}; fix: correct it, or add \
                 format=lines or format=value",
                self.place()
            ))),
        })
    }

    /// Names the last record in an error.
    fn place(&self) -> String {
        match self.format {
            Format::Value => "the value".to_owned(),
            Format::Documents => format!("document {}", self.line),
            Format::Lines | Format::Json => format!("line {}", self.line),
        }
    }

    /// A blank line of JSON has no record.
    fn parse(&self, line: &[u8]) -> Result<Option<NewRecord>, HttpError> {
        let bad = |error| HttpError::bad(format!("{}: {error}", self.place()));
        let Some(mut record) = json::parse_for(line, self.stream).map_err(bad)? else {
            return Ok(None);
        };
        if record.key.is_empty() {
            record.key.clone_from(&self.template.key);
        }
        if let Some(shards) = self.by_key {
            json::route_by_key(&mut record, shards);
        }
        record.labels.extend_from_slice(&self.template.labels);
        self.check((&record).into())?;
        Ok(Some(record))
    }

    #[inline]
    fn check(&self, record: RecordRef<'_>) -> Result<(), HttpError> {
        let checked = record.check_for(self.max_batch_bytes);
        checked.map_err(|failure| HttpError::too_large(format!("{}: {failure}", self.place())))
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Item<'a>, HttpError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let line = match self.format {
                Format::Documents => match self.next_document()? {
                    Ok(document) => document,
                    Err(error) => return Some(Err(error)),
                },
                _ => self.next_line()?,
            };
            if self.format != Format::Json {
                let record = RecordRef::from(self.template).value(line);
                return Some(self.check(record).map(|()| Item::Borrowed(record)));
            }
            if let Some(record) = self.parse(line).transpose() {
                return Some(record.map(Item::Parsed));
            }
        }
    }
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Position {
    offset: Option<Value>,
    epoch: Option<Value>,
}

/// The offset and the epoch in the body of `PUT` on a cursor. A missing epoch is 0.
pub fn position(body: &[u8]) -> Result<(u64, Epoch), HttpError> {
    let bad = |cause: &str| {
        HttpError::bad(format!(
            "{cause}; fix: send JSON in UTF-8, such as {{\"offset\":3,\"epoch\":1}}"
        ))
    };
    // Parsed JSON takes many times its text.
    if body.len() > GATEWAY_SMALL_BYTES {
        return Err(bad("the body is far too long for a position"));
    }
    // Serde would also take an array for the struct.
    let body = without_mark(body).trim_ascii_start();
    if !body.starts_with(b"{") {
        return Err(bad("the body is not a JSON object"));
    }
    let Position { offset, epoch } = serde_json::from_slice(body)
        .map_err(|error| bad(&format!("the body is not a position: {error}")))?;
    // A header's value arrives as a string.
    let number = |it: Value| it.as_u64().or_else(|| whole(it.as_str()?.trim()));
    let offset = offset.and_then(number);
    let offset = offset.ok_or_else(|| bad("`offset` must be a whole number, 0 or more"))?;
    let epoch = epoch.map_or(Some(0), number);
    let epoch = epoch.filter(|epoch| *epoch <= u64::from(EPOCH_MAX));
    let epoch = epoch.ok_or_else(|| bad("`epoch` must be that of the record before the offset"))?;
    Ok((offset, Epoch(epoch as u32)))
}

#[cfg(test)]
#[path = "body_tests.rs"]
mod tests;
