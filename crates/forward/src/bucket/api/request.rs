//! Reads the headers of a request that writes records or changes labels, and builds its response.
//!
//! Such a request has one record, a batch of one entry, or a batch of several entries. `write.rs`
//! treats all three alike.

use super::answer::{ApiError, ApiErrors, done, respond};
use super::path::{Entry, Part, number};
use crate::rules::http::{ENCODED, Head, RecordError, read_batch};
use crate::rules::multi;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method};
use axum::response::Response;
use millrace_wire::limits::BUCKET_PAGE_HEADER_BYTES;

/// The records that a request writes or updates.
pub(super) struct Changes {
    pub(super) bucket: String,
    /// The request changes labels, and has no values.
    pub(super) is_update: bool,
    form: Form,
    /// The request comes from a millrace, which spells every label exactly.
    is_exact: bool,
}

enum Form {
    Single(String, Head),
    Batch(String, Vec<Head>),
    Entries(multi::Request),
}

impl Changes {
    /// Reads a request whose address names the entry.
    pub(super) fn of_entry(entry: &Entry, part: Part, head: &Parts) -> Result<Changes, ApiError> {
        let mut pairs = pairs(&head.headers)?;
        let name = entry.name.clone();
        if part == Part::Batch {
            return Changes::new(&entry.bucket, Form::Batch(name, read_batch(pairs)?), head);
        }
        let time = number(head.uri.query(), "ts")?;
        let time = time.ok_or_else(|| ApiError::new(422, "'ts' parameter is required"))?;
        // An update has no value, so the declared length does not matter.
        let length = if head.method == Method::PATCH {
            Some("0")
        } else {
            declared_length(&head.headers)
        };
        pairs.extend(length.map(|length| ("content-length", length)));
        let form = Form::Single(name, Head::from_single(time, pairs)?);
        Changes::new(&entry.bucket, form, head)
    }

    /// Reads a request whose headers name the entries.
    pub(super) fn of_entries(bucket: &str, head: &Parts) -> Result<Changes, ApiError> {
        let request = multi::Request::read(&pairs(&head.headers)?)?;
        Changes::new(bucket, Form::Entries(request), head)
    }

    fn new(bucket: &str, form: Form, head: &Parts) -> Result<Changes, ApiError> {
        let changes = Changes {
            bucket: bucket.to_owned(),
            is_update: head.method == Method::PATCH,
            form,
            is_exact: head.headers.contains_key(ENCODED),
        };
        let lengths = changes.records().map(|(_, head)| head.length);
        let bytes = lengths.fold(0, u64::saturating_add);
        let declared = declared_length(&head.headers);
        if !changes.is_update && declared.is_some_and(|length| length.parse() != Ok(bytes)) {
            let text = "content-length header does not match the sum of the content-lengths in the \
                        headers";
            return Err(ApiError::new(422, text));
        }
        Ok(changes)
    }

    /// The records with their entries, in the order of their values in the body.
    pub(super) fn records(&self) -> std::vec::IntoIter<(&str, &Head)> {
        let records = match &self.form {
            Form::Single(entry, head) => vec![(&entry[..], head)],
            Form::Batch(entry, heads) => heads.iter().map(|head| (&entry[..], head)).collect(),
            Form::Entries(request) => {
                let records = request.records.iter();
                let named = records.map(|(entry, head)| (&request.entries[*entry][..], head));
                named.collect()
            }
        };
        records.into_iter()
    }

    /// Whether HTTP may have turned the names of labels into lower case.
    pub(super) fn has_lost_case(&self) -> bool {
        matches!(self.form, Form::Single(..)) && !self.is_exact
    }

    /// Whether a written record keeps a label with an empty value. In a batch of several entries,
    /// that value only cancels a label of the previous record.
    pub(super) fn keeps_empty_labels(&self) -> bool {
        !matches!(self.form, Form::Entries(_))
    }

    /// Builds the response. A single record's refusal is the status of its request. A batch gets
    /// 200, and a header for each refused record.
    pub(super) fn answer(self, mut refusals: ApiErrors) -> Result<Response, ApiError> {
        let errors = |refusals: ApiErrors| {
            let most = BUCKET_PAGE_HEADER_BYTES / refusals.len().max(1);
            refusals.into_iter().map(move |(place, refusal)| {
                let (code, message) = (refusal.status, format!("{:.most$}", refusal.text));
                (place, RecordError { code, message })
            })
        };
        let headers = match self.form {
            Form::Single(..) => return refusals.remove(&0).map_or_else(|| Ok(done()), Err),
            Form::Batch(_, heads) => errors(refusals)
                .map(|(place, error)| error.to_header(heads[place].time))
                .collect(),
            Form::Entries(request) => request.answer(errors(refusals)),
        };
        Ok(respond(200, headers, Body::empty()))
    }
}

/// The length of the body. reduct-js sends a stream in chunks, and its length in another header.
fn declared_length(headers: &HeaderMap) -> Option<&str> {
    let length = headers.get("content-length");
    length
        .or(headers.get("x-reduct-content-length"))?
        .to_str()
        .ok()
}

/// The headers of a request. Refuses a value that is not visible ASCII, because clients could not
/// read it back.
fn pairs(headers: &HeaderMap) -> Result<Vec<(&str, &str)>, ApiError> {
    let pairs = headers.iter().map(|(name, value)| {
        let name = name.as_str();
        match value.to_str() {
            Ok(value) => Ok((name, value)),
            Err(_) if !name.starts_with("x-reduct-") => Ok((name, "")),
            Err(_) => {
                let text = format!("{name} is not ASCII; fix: percent-encode it");
                Err(ApiError::new(422, text))
            }
        }
    });
    pairs.collect()
}
