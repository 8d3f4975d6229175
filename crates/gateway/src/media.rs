//! Chooses the format of a body whose request names none, by its `Content-Type` alone. No I/O.

use super::HttpError;
use super::body::Format;

/// `content_type` is the header's value, or empty.
pub fn format_of(content_type: &str) -> Result<Format, HttpError> {
    let content_type = content_type.to_ascii_lowercase().replace('"', "");
    let (media, parameters) = content_type.split_once(';').unwrap_or((&content_type, ""));
    let (_, name) = media.trim().split_once('/').unwrap_or_default();
    let format = match name.trim_start_matches("x-") {
        // Clients send these by default.
        "" | "plain" | "www-form-urlencoded" => Format::Lines,
        "ndjson" | "jsonl" | "jsonlines" | "json-lines" | "json-seq" => Format::Lines,
        "csv" | "tab-separated-values" | "log" => Format::Lines,
        name if name == "json" || name.ends_with("+json") => Format::Documents,
        _ => Format::Value,
    };
    let is_wide = parameters.contains("charset=utf-16") || parameters.contains("charset=utf-32");
    if is_wide && format != Format::Value {
        return Err(HttpError::bad(
            "a body in UTF-16 or UTF-32 cannot be split into records; fix: send UTF-8, or store \
             the body whole with format=value",
        ));
    }
    Ok(format)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Format::{Documents, Lines, Value};

    #[test]
    fn the_content_type_names_the_format() {
        for (content_type, format) in [
            ("", Some(Lines)),
            ("application/x-www-form-urlencoded", Some(Lines)),
            ("text/plain; charset=utf-8", Some(Lines)),
            ("text/csv", Some(Lines)),
            ("application/x-ndjson", Some(Lines)),
            ("Application/JSON ; charset=utf-8", Some(Documents)),
            ("application/cloudevents+json", Some(Documents)),
            ("application/octet-stream", Some(Value)),
            ("application/x-protobuf", Some(Value)),
            ("image/png", Some(Value)),
            ("application/xml; charset=utf-16", Some(Value)),
            ("text/plain; charset=\"UTF-16LE\"", None),
        ] {
            assert_eq!(format_of(content_type).ok(), format, "{content_type}");
        }
    }
}
