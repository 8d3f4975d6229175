//! Applies the TLS mode and the access rules to an HTTP request.
//!
//! The admin port and the bucket's API share it. A token comes as `Authorization: Bearer`. A
//! browser can send it only as the password of `Basic`, with any user name.

use super::listen::Origin;
use crate::config::TlsMode;
use crate::security::{Need, Pass, Security};
use axum::extract::ConnectInfo;
use axum::http::header::AUTHORIZATION;
use axum::http::{Extensions, HeaderMap};
pub use millrace_http::caller::token;

/// Checks a request that needs a right, or none. Returns whether it came by TLS. An error is the
/// HTTP status and its text. With `needs_name`, the rule for `anonymous` does not apply.
pub fn check(
    security: &Security,
    headers: &HeaderMap,
    extensions: &Extensions,
    need: Option<Need>,
    needs_name: bool,
) -> Result<bool, (u16, String)> {
    let origin = extensions.get::<ConnectInfo<Origin>>();
    let session = origin.and_then(|origin| origin.session());
    if session.is_none() {
        security.count_plain_request();
        if security.tls().clients == TlsMode::Require {
            let text = "this port requires TLS; fix: use https, or pass --ca-file to millrace";
            return Err((403, text.to_owned()));
        }
    }
    let (Some(need), Some(_)) = (need, security.rules_version()) else {
        return Ok(session.is_some());
    };
    let mut pass = Pass::new(session, false);
    if needs_name {
        pass.demand_name();
    }
    if let Some(header) = headers.get(AUTHORIZATION) {
        pass.show_token(&token(header.as_bytes()).unwrap_or_default());
    }
    let checked = pass.check(security, need);
    checked.map_err(|denial| (denial.http_status(), denial.to_string()))?;
    Ok(session.is_some())
}
