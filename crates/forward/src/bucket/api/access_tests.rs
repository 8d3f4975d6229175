//! The token opens the API; without one, web pages are shut out.

use super::*;
use axum::http::HeaderName;

fn check(token: Option<&str>, headers: &[(&'static str, &'static str)]) -> Result<(), ApiError> {
    let headers = headers.iter().map(|(name, value)| {
        let name = HeaderName::from_static(name);
        (name, HeaderValue::from_static(value))
    });
    Access::new(token, None).check(&headers.collect(), false, false)
}

#[test]
fn only_the_token_opens_the_api() {
    let with = |header| check(Some("secret"), &[("authorization", header)]);
    assert_eq!(with("Bearer secret"), Ok(()));
    for wrong in ["Bearer ", "Bearer secre", "Bearer secreT", "Bearer secret1"] {
        assert_eq!(with(wrong), Err(ApiError::new(401, "Invalid token")));
    }
    let text = "No bearer token in request header";
    assert_eq!(with("Basic c2VjcmV0"), Err(ApiError::new(401, text)));
    assert_eq!(check(Some("secret"), &[]), Err(ApiError::new(401, text)));
    // A page that has the token may use it.
    let page = [
        ("origin", "https://a.example"),
        ("authorization", "Bearer secret"),
    ];
    assert_eq!(check(Some("secret"), &page), Ok(()));
}

#[test]
fn programs_need_no_token_on_their_own_machine() {
    let client = ("user-agent", "Python/3.11 aiohttp/3.9");
    for host in [
        "127.0.0.1:8383",
        "[::1]:8383",
        "localhost:8383",
        "edge",
        "a.localhost",
    ] {
        assert_eq!(check(None, &[("host", host), client]), Ok(()), "{host}");
    }
    assert_eq!(check(None, &[("host", "edge.example")]), Ok(()));
}

#[test]
fn web_pages_are_refused_without_a_token() {
    let browser = ("user-agent", "Mozilla/5.0");
    for page in [
        ("origin", "http://evil.example"),
        ("origin", "null"),
        ("sec-fetch-site", "cross-site"),
        // This port serves no pages, so the request comes from a page that uses DNS rebinding.
        ("sec-fetch-site", "same-origin"),
        ("host", "evil.example:8383"),
    ] {
        let refusal = check(None, &[browser, page]).expect_err(page.1);
        assert_eq!(refusal.status, 403);
        assert!(refusal.text.contains("fix: "), "{}", refusal.text);
    }
}
