//! Builds the HTTP responses of the API.
//!
//! Every response carries the API version, because clients use it to choose their requests. Errors
//! use ReductStore's status codes and headers. Messages that its clients parse also use its
//! wording. `rules/verdict.rs` shows how a sender interprets each status.

use crate::bucket::store::Trouble;
use crate::rules::filter::FilterError;
use crate::rules::http::{ENCODED, Header, Malformed, visible};
use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use millrace_client::Failure;
use millrace_client::driver::ClientError;
use millrace_wire::code::Code;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// This API is a subset of this version of ReductStore's API. Its clients warn about a server that
/// is more than two versions older than they are. From 1.21 on, a ReductStore may compress what it
/// replicates.
const VERSION: HeaderValue = HeaderValue::from_static("1.19");

/// Why a request, or one record of it, was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ApiError {
    /// The HTTP status.
    pub(super) status: u16,
    pub(super) text: String,
}

/// Refused records, by their place in the request.
pub(super) type ApiErrors = BTreeMap<usize, ApiError>;

impl ApiError {
    pub(super) fn new(status: u16, text: impl Into<String>) -> ApiError {
        let text = text.into();
        ApiError { status, text }
    }

    /// The answer to the request.
    pub(super) fn respond(&self) -> Response {
        let headers = vec![
            ("content-type".to_owned(), "application/json".to_owned()),
            ("x-reduct-error".to_owned(), visible(&self.text)),
        ];
        // Such an answer has no body.
        let body = match self.status {
            204 => Body::empty(),
            _ => json!({ "detail": self.text }).to_string().into(),
        };
        respond(self.status, headers, body)
    }
}

impl From<Malformed> for ApiError {
    fn from(what: Malformed) -> ApiError {
        ApiError::new(422, what.0)
    }
}

impl From<FilterError> for ApiError {
    fn from(error: FilterError) -> ApiError {
        ApiError::new(422, error.to_string())
    }
}

/// Errors of the index or the log are transient: the client may retry.
impl From<Trouble> for ApiError {
    fn from(trouble: Trouble) -> ApiError {
        ApiError::new(503, trouble.to_string())
    }
}

/// Maps a failed append to a status. Senders retry after 429 and 503 and lose nothing. If the log
/// is full, they report that the target currently accepts no records.
impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> ApiError {
        let status =
            match &error {
                ClientError::Failed(Failure::TooLarge { .. }) => 413,
                ClientError::Failed(Failure::FieldTooLong) => 422,
                ClientError::Failed(
                    Failure::Refused { code, .. } | Failure::NotTaken { code, .. },
                ) if matches!(code, Some(Code::NoSpace | Code::RetentionFull)) => 429,
                _ => 503,
            };
        ApiError::new(status, error.to_string())
    }
}

/// 200 without a body.
pub(super) fn done() -> Response {
    respond(200, Vec::new(), Body::empty())
}

pub(super) fn as_json(value: &Value) -> Response {
    let json = ("content-type".to_owned(), "application/json".to_owned());
    respond(200, vec![json], value.to_string().into())
}

pub(super) fn respond(status: u16, headers: Vec<Header>, body: Body) -> Response {
    let mut answer = Response::new(body);
    *answer.status_mut() = StatusCode::from_u16(status).expect("statuses are constants");
    answer.headers_mut().insert("x-reduct-api", VERSION);
    let decoded = HeaderValue::from_static("decoded");
    answer.headers_mut().insert(ENCODED, decoded);
    for (name, value) in headers {
        let header = HeaderName::try_from(name)
            .ok()
            .zip(HeaderValue::try_from(value).ok());
        let is_added =
            header.and_then(|(name, value)| answer.headers_mut().try_append(name, value).ok());
        if is_added.is_none() {
            let text = "the labels of this record are too long or too many for HTTP headers; fix: \
                        read it with `millrace read --entry`";
            return ApiError::new(500, text).respond();
        }
    }
    answer
}
