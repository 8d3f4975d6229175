//! Records as JSON, one object a line: the printer and the parser.
//!
//! ```text
//! {"key":"k","labels":[["unit","C"]],"offset":7,"timestamp":1798135200000000,"value":"21.5"}
//! ```
//!
//! A JSON string cannot hold arbitrary bytes. So a key, value or label list that is not UTF-8 is
//! printed twice: as text with replacement characters, and exactly in a field that ends in
//! `_base64`. Parsing a printed record gives the same key, labels, time and value.

use super::text::without_mark;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT};
use millrace_client::{NewRecord, shard_of_key, time};
use millrace_wire::form;
use millrace_wire::names::StreamName;
use millrace_wire::record::{FIELD_MAX, Record};
use millrace_wire::streams::DEFAULT;
use millrace_wire::types::ShardId;
use serde::Serialize;
use serde::de::{self, Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::{fmt, io};

/// A record to be printed.
#[derive(Clone, Debug)]
pub struct Shown<'a> {
    /// The record's offset in its log.
    pub offset: u64,
    /// Record time, microseconds since the Unix epoch.
    pub timestamp: u64,
    /// The key; may be empty.
    pub key: &'a [u8],
    /// Names and values.
    pub labels: Vec<(&'a [u8], &'a [u8])>,
    /// Any bytes; they need not be UTF-8.
    pub value: &'a [u8],
    /// Whether this is a label update for an earlier record, instead of a new record.
    pub is_update: bool,
}

impl<'a> Shown<'a> {
    /// A record of a batch.
    pub fn new(record: &Record<'a>, offset: u64, is_update: bool) -> Shown<'a> {
        Shown {
            offset,
            timestamp: record.timestamp,
            key: record.key,
            labels: record.labels().collect(),
            value: record.value,
            is_update,
        }
    }

    /// The record as an object, without the fields that say where it lies.
    pub fn json(&self) -> Object<'a> {
        let (key, key_base64) = spelled(self.key);
        let (value, value_base64) = spelled(self.value);
        let pairs = || self.labels.iter().map(|(name, value)| [*name, *value]);
        let are_text = pairs().flatten().all(|it| str::from_utf8(it).is_ok());
        let exactly = |pair: [&[u8]; 2]| pair.map(|it| STANDARD.encode(it));
        Object {
            delete: form::is_delete(self.key, self.labels.last().copied(), self.value)
                .then_some(true),
            epoch: None,
            key,
            key_base64,
            labels: pairs().map(|it| it.map(text)).collect(),
            labels_base64: (!are_text).then(|| pairs().map(exactly).collect()),
            offset: self.offset,
            shard: None,
            stream: None,
            timestamp: self.timestamp,
            update: self.is_update.then_some(true),
            value,
            value_base64,
        }
    }
}

/// A record as it is printed. The fields are in the order of the alphabet.
#[derive(Clone, Debug, Serialize)]
pub struct Object<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    delete: Option<bool>,
    /// The epoch of its batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u32>,
    key: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    labels: Vec<[Cow<'a, str>; 2]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    labels_base64: Option<Vec<[String; 2]>>,
    offset: u64,
    /// Its shard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u16>,
    /// Its stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<&'a str>,
    timestamp: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    update: Option<bool>,
    value: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl Object<'_> {
    /// Appends it without a line end. It has none within it either.
    pub fn write(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(out, self).expect("a vector takes any bytes");
    }

    /// Writes it as a line, in one piece: its dozens of small parts are slow in other writers.
    pub fn write_line(&self, out: &mut impl io::Write) -> io::Result<()> {
        let mut line = Vec::with_capacity(256 + self.value.len());
        self.write(&mut line);
        line.push(b'\n');
        out.write_all(&line)
    }
}

/// The bytes as text, and also in base64 if that text is not exact.
fn spelled(bytes: &[u8]) -> (Cow<'_, str>, Option<String>) {
    match str::from_utf8(bytes) {
        Ok(text) => (text.into(), None),
        Err(_) => (text(bytes), Some(STANDARD.encode(bytes))),
    }
}

fn text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

/// The longest line that a record of a batch of `batch_bytes` can need. A byte takes up to 6
/// characters as text (`\u0001`), and 4/3 more in base64. The batch header covers the rest.
pub fn max_line_bytes(batch_bytes: usize) -> usize {
    batch_bytes.saturating_mul(8)
}

/// Why a line is not a record. The text never repeats the line's keys, labels or values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{cause}; fix: {fix}")]
pub struct BadLine {
    cause: String,
    fix: Cow<'static, str>,
}

fn bad(cause: impl Into<String>, fix: impl Into<Cow<'static, str>>) -> BadLine {
    let (cause, fix) = (cause.into(), fix.into());
    BadLine { cause, fix }
}

const ONE_OBJECT: &str = "write one object a line, such as {\"value\":\"text\"}; `jq -c` does that";
/// How much of an unknown field's name an error shows.
const NAME_CHARS: usize = 40;

/// Whether a line has nothing but white space and a byte order mark.
pub fn is_blank(line: &[u8]) -> bool {
    without_mark(line).trim_ascii().is_empty()
}

/// Parses a line for the stream `default`. A blank line has no record.
///
/// Only `value`, `value_base64` or `delete` is required, and `null` counts as absent.
/// `offset` and `epoch`
/// are ignored, because the log assigns them. A label update is refused. A value, key or label that
/// is not a string is stored as the line spells it.
pub fn parse(line: &[u8]) -> Result<Option<NewRecord>, BadLine> {
    parse_for(line, DEFAULT)
}

/// As [`parse`], for this stream. A line that names another stream is refused.
pub fn parse_for(line: &[u8], stream: &str) -> Result<Option<NewRecord>, BadLine> {
    let Some(parsed) = parse_any(line)? else {
        return Ok(None);
    };
    if parsed.is_update {
        let fix = "send it with `millrace append --format json`, without --if-offset";
        return Err(bad("it is a label update, not a record", fix));
    }
    parsed.check_stream(stream)?;
    Ok(Some(parsed.record))
}

/// All that a line says.
#[derive(Clone, Debug)]
pub struct Parsed {
    /// The record, or the labels that change.
    pub record: NewRecord,
    /// The stream that the line names.
    pub stream: Option<String>,
    /// Whether it is a label update for an earlier record.
    pub is_update: bool,
}

impl Parsed {
    /// Refuses a line that names another stream than this one.
    pub fn check_stream(&self, stream: &str) -> Result<(), BadLine> {
        match &self.stream {
            Some(own) if own != stream => Err(bad(
                format!("it belongs to stream {own}, not to {stream}"),
                "`millrace append --format json` without --stream sends each line to its own \
                 stream; to move lines to another stream, pass them through `jq -c 'del(.stream)'`",
            )),
            _ => Ok(()),
        }
    }
}

/// Whether a record names another shard than its key has, in a stream of so many shards. Producers
/// would send the key's later records elsewhere.
pub fn splits_key(record: &NewRecord, shards: usize) -> bool {
    !record.key.is_empty()
        && record
            .shard
            .is_some_and(|it| it != shard_of_key(&record.key, shards))
}

/// Lets the key choose the shard. The records without a key of one shard stay together.
pub fn route_by_key(record: &mut NewRecord, shards: usize) {
    record.shard = match record.shard {
        Some(shard) if record.key.is_empty() => Some(ShardId(shard.0 % shards as u16)),
        _ => None,
    };
}

/// As [`parse`], for any stream, and also for a label update.
pub fn parse_any(line: &[u8]) -> Result<Option<Parsed>, BadLine> {
    if is_blank(line) {
        return Ok(None);
    }
    let object = object_text(without_mark(line))?;
    let mut parser = serde_json::Deserializer::from_str(object);
    let mut fields = Fields::default();
    let parsed = parser.deserialize_map(&mut fields);
    match parsed.and_then(|()| parser.end()) {
        Ok(()) => {
            let stream = fields.stream.take();
            if stream
                .as_ref()
                .is_some_and(|it| StreamName::new(it).is_none())
            {
                return Err(bad(
                    "`stream` is no name of a stream",
                    "correct it, or leave it out",
                ));
            }
            Ok(Some(Parsed {
                is_update: fields.update == Some(true),
                record: fields.into_record()?,
                stream,
            }))
        }
        Err(error) => Err(match fields.problem {
            Some(problem) if error.is_data() => problem,
            _ if object.contains("}\r{") => bad(
                "its objects are separated by carriage returns",
                "convert them to line feeds with `tr '\\r' '\\n'`",
            ),
            _ => not_json(&error),
        }),
    }
}

/// The line as text, if it begins like an object.
fn object_text(line: &[u8]) -> Result<&str, BadLine> {
    let text = str::from_utf8(line).map_err(|error| {
        let cause = format!("byte {} is not UTF-8", error.valid_up_to() + 1);
        bad(cause, "convert the input to UTF-8, or use `value_base64`")
    })?;
    match line.trim_ascii_start().first() {
        Some(b'{') => Ok(text),
        Some(b'[') => Err(bad("it is a JSON array", "split it with `jq -c '.[]'`")),
        _ => Err(bad("it is not a JSON object", ONE_OBJECT)),
    }
}

fn not_json(error: &serde_json::Error) -> BadLine {
    if error.is_eof() {
        return bad("the line ends inside the object", ONE_OBJECT);
    }
    // The parser's own line number is always 1.
    let what = error.to_string();
    let what = what.split(" at line ").next().unwrap_or_default();
    let cause = format!("invalid JSON at byte {}: {what}", error.column());
    bad(cause, ONE_OBJECT)
}

/// The fields of one line. Written by hand, because serde's derived errors do not name the field.
#[derive(Default)]
struct Fields {
    delete: Option<bool>,
    key: Option<String>,
    key_base64: Option<String>,
    labels: Option<Labels>,
    labels_base64: Option<Labels>,
    shard: Option<u16>,
    stream: Option<String>,
    timestamp: Option<String>,
    update: Option<bool>,
    value: Option<String>,
    value_base64: Option<String>,
    /// The line has the fields that every printed record has.
    is_printed: bool,
    /// The error to report if the parser has stopped at a field, and not at bad syntax.
    problem: Option<BadLine>,
}

/// The name of a field. It is copied only if it has escapes.
#[derive(serde::Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Visitor<'de> for &mut Fields {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<(), M::Error> {
        let mut seen = Vec::with_capacity(8);
        while let Some(Name(name)) = map.next_key()? {
            if seen.contains(&name) {
                self.problem = Some(bad(format!("`{name}` occurs twice"), "remove one"));
                return Err(de::Error::custom("duplicate field"));
            }
            self.read(&name, &mut map)?;
            seen.push(name);
        }
        let has = |field: &&str| seen.iter().any(|name| name == field);
        self.is_printed = ["offset", "key", "labels"].iter().all(has);
        Ok(())
    }
}

impl Fields {
    /// Reads the value of the field `name`.
    fn read<'de, M: MapAccess<'de>>(&mut self, name: &str, map: &mut M) -> Result<(), M::Error> {
        let string = ("a string", "put it in quotes");
        let any = ("Unicode text or other JSON", "use `value_base64`");
        let scalar = ("a string or a number", "in jq, `tojson` makes a string");
        let pairs = (
            "pairs of strings or numbers",
            "write [[\"name\",\"value\"]] or {\"name\":\"value\"}",
        );
        let shard = (
            "a whole number from 0 to 65535",
            "correct it, or leave it out",
        );
        let flag = ("true or false", "leave it out");
        let (read, (rule, fix)) = match name {
            "delete" => (map.next_value().map(|it| self.delete = it), flag),
            "key" => (next_text::<_, false>(map).map(|it| self.key = it), scalar),
            "key_base64" => (map.next_value().map(|it| self.key_base64 = it), string),
            "labels" => (map.next_value().map(|it| self.labels = it), pairs),
            "labels_base64" => (map.next_value().map(|it| self.labels_base64 = it), pairs),
            "shard" => (next_shard(map).map(|it| self.shard = it), shard),
            "timestamp" => (
                next_text::<_, false>(map).map(|it| self.timestamp = it),
                scalar,
            ),
            "stream" => (map.next_value().map(|it| self.stream = it), string),
            "update" => (map.next_value().map(|it| self.update = it), flag),
            "value" => (next_text::<_, true>(map).map(|it| self.value = it), any),
            "value_base64" => (map.next_value().map(|it| self.value_base64 = it), string),
            "offset" | "epoch" => return map.next_value::<IgnoredAny>().map(drop),
            _ => {
                let name: String = name.chars().take(NAME_CHARS).collect();
                let fix = "use value, key, labels, timestamp and shard; to store the whole line as \
                           the value, do not choose the format json";
                self.problem = Some(bad(format!("unknown field {name:?}"), fix));
                return Err(de::Error::custom("unknown field"));
            }
        };
        read.inspect_err(|_| self.problem = Some(bad(format!("`{name}` must be {rule}"), fix)))
    }

    fn into_record(self) -> Result<NewRecord, BadLine> {
        let deletes = self.delete == Some(true);
        let Some(value) = exact("value", self.value, self.value_base64)?.or(deletes.then(Vec::new))
        else {
            let fix = "add it; an empty value is \"\", and \"delete\":true deletes a key";
            return Err(bad("`value` is missing", fix));
        };
        let timestamp = self.timestamp.map(|it| timestamp_us(&it, self.is_printed));
        let mut record = NewRecord {
            shard: self.shard.map(ShardId),
            timestamp_us: timestamp.transpose()?,
            key: exact("key", self.key, self.key_base64)?.unwrap_or_default(),
            labels: exact_labels(self.labels, self.labels_base64)?,
            value,
        };
        if deletes && !is_delete(&record) {
            record = record.label(form::NAME, form::DELETE);
        }
        if deletes && !is_delete(&record) {
            let fix = "write for example {\"key\":\"pump\",\"delete\":true}";
            return Err(bad("a delete needs a key, and has no value", fix));
        }
        Ok(record)
    }
}

fn is_delete(record: &NewRecord) -> bool {
    let last = record.labels.last().map(|it| (&it.0[..], &it.1[..]));
    form::is_delete(&record.key, last, &record.value)
}

/// A printed record keeps its time, however unlikely that is. So any shard can be copied.
fn timestamp_us(text: &str, is_printed: bool) -> Result<u64, BadLine> {
    if is_printed && let Ok(time_us) = text.parse() {
        return Ok(time_us);
    }
    time::record_us(text).map_err(|why| {
        let (cause, fix) = why.split_once("; fix: ").unwrap_or((&why, "correct it"));
        let fix = format!("{fix}; a date or a unit needs quotes");
        bad(format!("`timestamp` {cause}"), fix)
    })
}

/// The content of a string, or other JSON as it is spelled. `NESTED` allows objects and arrays.
struct Text<const NESTED: bool>(String);

impl<'de, const NESTED: bool> Deserialize<'de> for Text<NESTED> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Text<NESTED>, D::Error> {
        let spelled = <&RawValue>::deserialize(from)?.get();
        let text = match spelled.as_bytes() {
            [b'"', ..] if !spelled.contains('\\') => Some(spelled[1..spelled.len() - 1].to_owned()),
            [b'"', ..] => serde_json::from_str(spelled).ok(),
            [b'{' | b'[' | b'n', ..] if !NESTED => None,
            _ => Some(spelled.to_owned()),
        };
        text.map(Text).ok_or_else(|| de::Error::custom("not text"))
    }
}

fn next_text<'de, M: MapAccess<'de>, const NESTED: bool>(
    map: &mut M,
) -> Result<Option<String>, M::Error> {
    Ok(map.next_value::<Option<Text<NESTED>>>()?.map(|it| it.0))
}

fn next_shard<'de, M: MapAccess<'de>>(map: &mut M) -> Result<Option<u16>, M::Error> {
    let shard = next_text::<_, false>(map)?.map(|text| text.parse());
    shard.transpose().map_err(de::Error::custom)
}

/// The bytes of a field that is given as text, in base64, or both ways. Both must agree, so that
/// a change to only one of them is not lost.
fn exact(
    name: &str,
    plain: Option<String>,
    base64: Option<String>,
) -> Result<Option<Vec<u8>>, BadLine> {
    let Some(base64) = base64 else {
        return Ok(plain.map(String::into_bytes));
    };
    let bytes = decode(name, &base64)?;
    if plain.is_some_and(|plain| plain != text(&bytes)) {
        return Err(differs(name));
    }
    Ok(Some(bytes))
}

/// Like [`exact`], for the labels.
fn exact_labels(plain: Option<Labels>, base64: Option<Labels>) -> Result<Vec<Label>, BadLine> {
    let Some(Labels(base64)) = base64 else {
        let plain = plain.into_iter().flat_map(|plain| plain.0);
        return Ok(plain
            .map(|(name, value)| (name.into(), value.into()))
            .collect());
    };
    let mut labels = Vec::new();
    for (name, value) in &base64 {
        labels.push((decode("labels", name)?, decode("labels", value)?));
    }
    let as_text = |(name, value): &Label| (text(name).into_owned(), text(value).into_owned());
    if plain.is_some_and(|plain| !labels.iter().map(as_text).eq(plain.0)) {
        return Err(differs("labels"));
    }
    Ok(labels)
}

fn decode(name: &str, base64: &str) -> Result<Vec<u8>, BadLine> {
    let fix = "use the digits A-Z, a-z, 0-9, + and /, without line breaks";
    let bytes = STANDARD_PAD_INDIFFERENT.decode(base64);
    bytes.map_err(|_| bad(format!("`{name}_base64` is not base64"), fix))
}

fn differs(name: &str) -> BadLine {
    bad(
        format!("`{name}` and `{name}_base64` differ"),
        "remove the outdated one",
    )
}

type Label = (Vec<u8>, Vec<u8>);

/// Labels as a list of pairs or as an object, in the order of the line.
struct Labels(Vec<(String, String)>);

impl Labels {
    /// Parsed labels take many times their text. One label too many gets the record refused.
    fn push(&mut self, name: String, value: String) {
        if self.0.len() <= FIELD_MAX {
            self.0.push((name, value));
        }
    }
}

impl<'de> Deserialize<'de> for Labels {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Labels, D::Error> {
        from.deserialize_any(Labels(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Labels {
    type Value = Labels;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("labels")
    }

    fn visit_seq<S: SeqAccess<'de>>(mut self, mut pairs: S) -> Result<Labels, S::Error> {
        while let Some((name, Text::<false>(value))) = pairs.next_element()? {
            self.push(name, value);
        }
        Ok(self)
    }

    fn visit_map<M: MapAccess<'de>>(mut self, mut pairs: M) -> Result<Labels, M::Error> {
        while let Some((name, Text::<false>(value))) = pairs.next_entry()? {
            self.push(name, value);
        }
        Ok(self)
    }
}

#[cfg(test)]
#[path = "json_tests.rs"]
mod tests;
