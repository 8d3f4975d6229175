//! Chooses the format of a body whose request names none, by its `Content-Type`. No I/O.
//!
//! curl and log shippers call lines a form, JSON or plain bytes, so the type alone does not decide.
//! A document is never cut at its line feeds: it becomes one record, or it is refused.

use super::HttpError;
use super::body::{Format, GZIP, without_mark};
use crate::lines::{json, text};
use serde::de::IgnoredAny;

/// How common binary files begin: PNG, JPEG, GIF, PDF, zip, zstd, xz, ELF and Python's pickles.
const BINARY_STARTS: [&[u8]; 10] = [
    b"\x89PNG\r\n",
    b"\xff\xd8\xff",
    b"GIF89a",
    b"%PDF-",
    b"PK\x03\x04",
    b"\x28\xb5\x2f\xfd",
    b"\xfd7zXZ\0",
    b"\x7fELF",
    b"\x80\x04\x95",
    b"\x80\x05\x95",
];

/// The format of `body`. `content_type` is the header's value, or empty.
pub fn format_of(content_type: &str, body: &[u8]) -> Result<Format, HttpError> {
    let media = content_type.split(';').next().unwrap_or_default();
    let media = media.trim().to_ascii_lowercase();
    let (kind, name) = media.split_once('/').unwrap_or_default();
    let unclear = |what: &str| {
        Err(HttpError::bad(format!(
            "the body {what}; fix: add format=value to store it as one record, or format=lines \
             for a record a line"
        )))
    };
    match (kind, name.trim_start_matches("x-")) {
        _ if body.is_empty() => Ok(Format::Lines),
        (_, "csv") if lines(body).any(ends_in_quotes) => {
            unclear("has a line end inside a quoted field")
        }
        (_, "ndjson" | "jsonl" | "jsonlines" | "json-lines" | "json-seq" | "csv" | "log")
        | (_, "tab-separated-values") => Ok(Format::Lines),
        (_, "octet-stream") if is_binary(body) => Ok(Format::Value),
        (_, "octet-stream") if matches!(body[0], b'\n' | b'\r') => {
            unclear("begins with a line end, so it may be binary")
        }
        // Clients send these by default.
        (_, "" | "plain" | "www-form-urlencoded" | "octet-stream") => {
            if BINARY_STARTS.iter().any(|start| body.starts_with(start)) {
                unclear("is a binary file")
            } else if kind != "text" && would_cut_data(body) {
                unclear("is binary, and has the bytes of a line end")
            } else if is_indented_json(body) || is_run_of_indented_json(body) {
                unclear("has a JSON document on several lines")
            } else if is_indented_xml(body) {
                unclear("is an XML document on several lines")
            } else {
                Ok(Format::Lines)
            }
        }
        (_, name) if name == "json" || name.ends_with("+json") => {
            if is_indented_json(body) {
                Ok(Format::Value)
            } else if !has_lines(body) || lines(body).all(is_json) {
                Ok(Format::Lines)
            } else {
                unclear("is neither one JSON document nor one on each line")
            }
        }
        _ if is_binary(body) || !has_lines(body) => Ok(Format::Value),
        _ => unclear("has several lines, but its Content-Type names a document"),
    }
}

/// Whether lines would take binary data apart. `body.rs` refuses gzip and UTF-16 by their names.
fn would_cut_data(body: &[u8]) -> bool {
    let is_named =
        body.starts_with(GZIP) || text::is_utf16(body) || text::unconverted(body).is_some();
    !is_named && memchr::memchr2(b'\n', b'\r', body).is_some() && text::is_binary(body)
}

/// Whether a line of CSV opens a quoted field, and does not close it.
fn ends_in_quotes(line: &[u8]) -> bool {
    // A quote counts at the start of a field, and after a closing quote, which it escapes.
    let (mut is_open, mut may_open) = (false, true);
    for byte in without_mark(line) {
        let counts = *byte == b'"' && (is_open || may_open);
        is_open ^= counts;
        may_open = counts || b",;\t".contains(byte);
    }
    is_open
}

/// The lines that are not blank.
fn lines(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = body.split(|byte| matches!(byte, b'\n' | b'\r'));
    lines.filter(|line| !json::is_blank(line))
}

/// Whether a line ends anywhere before the body's end.
fn has_lines(body: &[u8]) -> bool {
    let mut bytes = body.trim_ascii_end().iter();
    bytes.any(|byte| matches!(byte, b'\n' | b'\r'))
}

fn is_json(text: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(without_mark(text)).is_ok()
}

fn is_indented_json(body: &[u8]) -> bool {
    is_json(body) && lines(body).nth(1).is_some()
}

/// Whether the body is JSON documents of which the first has several lines, as `jq` prints them.
fn is_run_of_indented_json(body: &[u8]) -> bool {
    let documents = serde_json::Deserializer::from_slice(without_mark(body));
    let opens = |line: &[u8]| matches!(without_mark(line).trim_ascii(), b"{" | b"[");
    lines(body).next().is_some_and(opens)
        && documents.into_iter::<IgnoredAny>().all(|it| it.is_ok())
}

/// Whether the body declares XML, and its second line does not do so again.
fn is_indented_xml(body: &[u8]) -> bool {
    let declares = |line: &[u8]| without_mark(line).starts_with(b"<?xml");
    declares(body) && lines(body).nth(1).is_some_and(|line| !declares(line))
}

/// Whether the body is not UTF-8, or has control characters that no log has.
fn is_binary(body: &[u8]) -> bool {
    body.iter().copied().any(text::is_control) || str::from_utf8(body).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use Format::{Lines, Value};

    const FORM: &str = "application/x-www-form-urlencoded";
    const INDENTED: &[u8] = b"{\r\n  \"a\": 1\r\n}\r\n";
    const PNG: &[u8] = b"\x89PNG\r\n\x1a\n\0\0";

    #[test]
    fn a_document_is_one_record_or_is_refused_and_lines_stay_lines() {
        let cases: [(&str, &[u8], Option<Format>); 40] = [
            ("", b"a\nb", Some(Lines)),
            ("text/plain", b"caf\xe9\n\0b", Some(Lines)),
            (FORM, b"\xdcbung\ncaf\xe9", Some(Lines)),
            (FORM, b"\n\x1b[1mbold\x1b[0m\n", Some(Lines)),
            (FORM, b"8=FIX\x0135=A\x01\n8=FIX\x0135=0\x01\n", Some(Lines)),
            (
                FORM,
                b"a log that was being written\n\0when the power failed\n",
                Some(Lines),
            ),
            ("", b"\x08\x01", Some(Lines)),
            ("", b"\x08\n", None),
            (FORM, b"\x08\r", None),
            (FORM, b"\n\x03abc\x10\n", None),
            (FORM, b"\n\tsensor-17", None),
            (
                FORM,
                b"\n2an order whose name is long enough to hide a field\x10\n",
                None,
            ),
            (FORM, b"\x81\xa1a\n", None),
            ("application/octet-stream", b"\x08\n", Some(Value)),
            ("application/octet-stream", b"\n\tsensor-17", None),
            ("text/csv", b"1,\"two\nlines\"\n", None),
            ("text/csv", b"1,\"a \"\"b\"\"\",\"\"\n", Some(Lines)),
            ("text/csv", b"1,5\" disk\n", Some(Lines)),
            ("text/plain; charset=utf-8", b"1\n2\n", Some(Lines)),
            ("text/csv", b"a,b\n1,2\n", Some(Lines)),
            ("application/x-ndjson", b"{}\n{}", Some(Lines)),
            ("application/json", b"{}\n\n[1]\n", Some(Lines)),
            ("application/json", b"{\"a\":1}\n", Some(Lines)),
            ("application/octet-stream", b"a\nb\n", Some(Lines)),
            ("Application/JSON; charset=utf-8", INDENTED, Some(Value)),
            ("application/cloudevents+json", INDENTED, Some(Value)),
            ("image/png", PNG, Some(Value)),
            ("application/octet-stream", b"\n\x02\ra", Some(Value)),
            ("application/x-protobuf", b"\n\x03abc\n\0", Some(Value)),
            ("application/x-protobuf", b"\n\tsensor-17", None),
            ("application/xml", b"<a>\n</a>", None),
            ("application/json", b"{\n}\n{\n}", None),
            (FORM, INDENTED, None),
            (FORM, PNG, None),
            (FORM, b"\x7fELF\x02\x01\x01\n", None),
            (FORM, b"\x80\x04\x95\x05\n.", None),
            (FORM, b"{\n}\n{\n}", None),
            (FORM, b"[\nnot JSON", Some(Lines)),
            (FORM, b"<?xml?>\n<a/>", None),
            (FORM, b"<?xml?><a/>\n<?xml?><b/>", Some(Lines)),
        ];
        for (content_type, body, format) in cases {
            match format_of(content_type, body) {
                Ok(found) => assert_eq!(Some(found), format, "{content_type} {body:?}"),
                Err(it) => assert!(format.is_none() && it.message.contains("format=value")),
            }
        }
    }
}
