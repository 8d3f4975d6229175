//! The gateway's errors, and their answers: a status, and JSON with `error` and `message`.
//!
//! Log shippers drop a request that gets a 4xx, and repeat one that gets a 5xx. So whatever may
//! pass by itself is a 503.

use axum::http::header::{ACCEPT_ENCODING, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use millrace_client::Failure;
use millrace_client::driver::{ClientError, ErrorKind};
use millrace_wire::code::Code;
use serde_json::{Value, json};

/// A request that was not carried out, or only in part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpError {
    /// The HTTP status.
    pub status: u16,
    /// A name for programs.
    pub error: &'static str,
    /// The cause and the fix.
    pub message: String,
    /// Further fields of the answer.
    more: Vec<(&'static str, Value)>,
}

impl HttpError {
    pub(super) fn new(status: u16, error: &'static str, message: impl Into<String>) -> HttpError {
        HttpError {
            status,
            error,
            message: message.into(),
            more: Vec::new(),
        }
    }

    pub(super) fn bad(message: impl Into<String>) -> HttpError {
        HttpError::new(400, "bad_request", message)
    }

    pub(super) fn unauthorized(message: impl Into<String>) -> HttpError {
        HttpError::new(401, "unauthorized", message)
    }

    pub(super) fn forbidden(message: impl Into<String>) -> HttpError {
        HttpError::new(403, "forbidden", message)
    }

    pub(super) fn not_found(message: impl Into<String>) -> HttpError {
        HttpError::new(404, "not_found", message)
    }

    pub(super) fn too_large(message: impl Into<String>) -> HttpError {
        HttpError::new(413, "too_large", message)
    }

    pub(super) fn unavailable(message: impl Into<String>) -> HttpError {
        HttpError::new(503, "unavailable", message)
    }

    /// The log differs from the client's at `offset` or earlier.
    pub(super) fn truncated(offset: u64) -> HttpError {
        let message = format!(
            "the record before that offset has another epoch, so the log differs from yours at \
             offset {offset} or earlier; fix: read again from there"
        );
        HttpError::new(409, "truncated", message).with("offset", offset)
    }

    /// Whether the request may have taken effect.
    pub(super) fn is_unknown(&self) -> bool {
        self.error == "unknown_outcome"
    }

    /// Where the log ends, if an offset was outside it.
    pub(super) fn log_end(&self) -> Option<u64> {
        if self.status != 416 {
            return None;
        }
        let (_, end) = self.more.iter().find(|(name, _)| *name == "end")?;
        end.as_u64()
    }

    /// The body of the answer.
    pub(super) fn json(&self) -> Value {
        let mut body = json!({ "error": self.error, "message": self.message });
        for (name, value) in &self.more {
            body[*name] = value.clone();
        }
        body
    }

    /// Adds a field, unless the answer has it.
    pub(super) fn with(mut self, name: &'static str, value: impl Into<Value>) -> HttpError {
        if self.more.iter().all(|(known, _)| *known != name) {
            self.more.push((name, value.into()));
        }
        self
    }
}

impl From<ClientError> for HttpError {
    fn from(error: ClientError) -> HttpError {
        let (code, [one, two]) = match error.failure() {
            Some(Failure::Refused { code, details }) => (*code, *details),
            Some(Failure::Truncated { last_common }) => (None, [*last_common, 0]),
            Some(Failure::OutOfRange { start, end, .. }) => (None, [*start, *end]),
            _ => (None, [0; 2]),
        };
        let new = |status, name| HttpError::new(status, name, error.to_string());
        let refusal = match error.kind() {
            ErrorKind::InvalidInput if matches!(error, ClientError::Setting(..)) => {
                new(400, "bad_request")
            }
            ErrorKind::Unsupported
                if matches!(
                    code,
                    Some(
                        Code::Unsupported
                            | Code::NotFinalized
                            | Code::CannotConfirm
                            | Code::OnlyDefault
                    )
                ) =>
            {
                new(409, "unsupported")
            }
            ErrorKind::Unauthenticated if code == Some(Code::TlsRequired) => {
                HttpError::forbidden(format!("the nodes refuse the gateway: {error}"))
            }
            ErrorKind::Unauthenticated => new(401, "unauthorized"),
            ErrorKind::PermissionDenied => new(403, "forbidden"),
            ErrorKind::NotFound => new(404, "not_found"),
            ErrorKind::WrongOffset => new(409, "wrong_offset").with("offset", one),
            ErrorKind::Truncated => HttpError::truncated(one),
            ErrorKind::TooLarge => new(413, "too_large"),
            ErrorKind::OutOfRange => {
                let message = format!(
                    "the offset is not in the log, which holds {one} to {two}; fix: name one in \
                     between"
                );
                let refusal = HttpError::new(416, "out_of_range", message);
                refusal.with("start", one).with("end", two)
            }
            ErrorKind::AlreadyExists => new(409, "stream_exists"),
            ErrorKind::LogFull if code.is_some_and(Code::limits_shards) => new(409, "pool_full"),
            ErrorKind::LogFull => new(503, "log_full"),
            ErrorKind::UnknownOutcome => new(503, "unknown_outcome").with("outcome", "unknown"),
            _ if code == Some(Code::CursorReserved) => new(400, "bad_request"),
            _ if code == Some(Code::TooManyCursors) => new(409, "too_many_cursors"),
            _ => new(503, "unavailable"),
        };
        error
            .shard()
            .into_iter()
            .fold(refusal, |it, shard| it.with("shard", shard.0))
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let mut response = json_answer(self.json());
        *response.status_mut() = StatusCode::from_u16(self.status).expect("a valid status");
        let (headers, value) = (response.headers_mut(), HeaderValue::from_static);
        match self.status {
            401 => _ = headers.insert(WWW_AUTHENTICATE, value("Bearer")),
            415 => _ = headers.insert(ACCEPT_ENCODING, value("gzip")),
            503 => _ = headers.insert(RETRY_AFTER, value("1")),
            _ => {}
        }
        response
    }
}

/// An answer of one line of JSON.
pub(super) fn json_answer(json: impl std::fmt::Display) -> Response {
    ([(CONTENT_TYPE, "application/json")], format!("{json}\n")).into_response()
}
