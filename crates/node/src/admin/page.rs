//! Serves `page.html`, the status page, which polls `/status` every two seconds.
//!
//! The page shows untrusted text, such as addresses and causes, so it never parses text as HTML.
//! Its content security policy forbids other origins, inline handlers and frames.

use axum::http::header;
use axum::response::{IntoResponse, Response};

const PAGE: &str = include_str!("page.html");

/// Serves the page. Script and style carry a fresh random nonce in each response. The content
/// security policy allows nothing else.
pub(super) async fn page() -> Response {
    let mut random = [0; 16];
    if let Err(error) = getrandom::fill(&mut random) {
        let text = format!("cannot get a random number: {error}\n");
        return (axum::http::StatusCode::INTERNAL_SERVER_ERROR, text).into_response();
    }
    let nonce = format!("{:032x}", u128::from_ne_bytes(random));
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; \
         img-src data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    );
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8".to_owned()),
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::CACHE_CONTROL, "no-store".to_owned()),
        (header::REFERRER_POLICY, "no-referrer".to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
    ];
    (headers, PAGE.replace("NONCE", &nonce)).into_response()
}
