//! The requests that need no right: ApiVersions, and a login by SASL PLAIN.
//!
//! SCRAM is not offered, because a node knows only the hashes of its tokens.

use super::{Answer, Close, Head, OFFERED, text};
use crate::caller::{Asked, Rejection};
use crate::errors::Error;
use bytes::Bytes;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};

const MECHANISM: &str = "PLAIN";

pub fn versions() -> ApiVersionsResponse {
    let keys = OFFERED.map(|(key, least, most)| {
        let version = ApiVersion::default().with_api_key(key as i16);
        version.with_min_version(least).with_max_version(most)
    });
    ApiVersionsResponse::default().with_api_keys(keys.into())
}

/// Tells a client that has opened with a later version of ApiVersions which ones it may use.
pub fn other_version(correlation: i32) -> Result<Answer, Close> {
    let (key, mut body) = (ApiKey::ApiVersions, versions());
    body.api_keys.retain(|it| it.api_key == key as i16);
    let head = Head {
        key,
        version: 0,
        correlation,
    };
    head.answer(&body.with_error_code(Error::UnsupportedVersion.code()))
}

/// Answers SaslHandshake or SaslAuthenticate.
pub fn answer(asked: &Asked, head: Head, body: Bytes) -> Result<Answer, Close> {
    let (answer, failure) = if head.key == ApiKey::SaslHandshake {
        let request: SaslHandshakeRequest = head.decode(body)?;
        let is_known = &*request.mechanism == MECHANISM;
        let mut body = SaslHandshakeResponse::default().with_mechanisms(vec![text(MECHANISM)]);
        body.error_code = if is_known {
            0
        } else {
            Error::UnsupportedSaslMechanism.code()
        };
        let why = "it asks for an unknown SASL mechanism; fix: set sasl.mechanism=PLAIN";
        (head.answer(&body)?, (!is_known).then(|| why.to_owned()))
    } else {
        let request: SaslAuthenticateRequest = head.decode(body)?;
        let failure = failure(asked, &request.auth_bytes)?;
        let mut body = SaslAuthenticateResponse::default();
        if let Some(why) = &failure {
            body.error_code = Error::SaslAuthenticationFailed.code();
            body.error_message = Some(text(why));
        }
        (head.answer(&body)?, failure)
    };
    let then = failure.map_or(Ok(()), |why| Err(Close::because(why)));
    Ok(Answer { then, ..answer })
}

/// After version 0 of the handshake, the message and its empty answer have only a length.
pub fn answer_bare(asked: &Asked, message: &[u8]) -> Result<Answer, Close> {
    match failure(asked, message)? {
        Some(why) => Err(Close::because(why)),
        None => Ok(Answer {
            bytes: vec![0; 4],
            room: None,
            then: Ok(()),
        }),
    }
}

fn failure(asked: &Asked, message: &[u8]) -> Result<Option<String>, Close> {
    match asked.caller.log_in(message) {
        Ok(()) => Ok(None),
        Err(Rejection::Wrong(why)) => Ok(Some(why)),
        Err(Rejection::TooEarly) => Err(Close::Quietly),
    }
}
