//! Control requests from operators' tools are accepted; requests from other sites are refused.

use super::*;
use axum::http::HeaderValue;

fn refused(headers: &[(&'static str, &'static str)]) -> Option<String> {
    let names = ["db1.example:7100", "127.0.0.1:7900"];
    let names = Names(caller::Names::new(&names.map(str::to_owned)));
    let headers = headers.iter().map(|(name, value)| {
        let name = axum::http::HeaderName::from_static(name);
        (name, HeaderValue::from_static(value))
    });
    names.refuse(&headers.collect())
}

const CURL: (&str, &str) = ("user-agent", "curl/8.5.0");
const BROWSER: (&str, &str) = ("user-agent", "Mozilla/5.0");

#[test]
fn people_and_their_tools_give_orders() {
    for host in [
        "127.0.0.1:7900",
        "[::1]:7900",
        "[2001:db8::7]",
        "10.0.0.7",
        "localhost:7900",
        "db2:7900",
        "DB1.example:7900",
    ] {
        assert_eq!(refused(&[("host", host), CURL]), None, "{host}");
    }
    // The millrace commands send the host name that the user typed, and no browser headers.
    assert_eq!(refused(&[("host", "alias.example:7900")]), None);
    // A page of the node itself.
    let own = ("origin", "http://10.0.0.7:7900");
    let site = ("sec-fetch-site", "same-origin");
    assert_eq!(
        refused(&[("host", "10.0.0.7:7900"), own, site, BROWSER]),
        None
    );
}

#[test]
fn web_pages_of_others_do_not() {
    let host = ("host", "127.0.0.1:7900");
    for page in [
        ("origin", "http://evil.example"),
        ("origin", "null"),
        ("origin", "http://127.0.0.1:8080"),
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-site", "same-site"),
    ] {
        let why = refused(&[host, page, BROWSER]).expect("refused");
        assert!(why.contains("a web page of "), "{why}");
        assert!(refused(&[host, page]).is_some(), "{page:?}");
    }
    // DNS rebinding: the attacker's domain now resolves to this node, so `Origin` matches `Host`.
    let origin = ("origin", "http://evil.example:7900");
    let why = refused(&[("host", "evil.example:7900"), origin, BROWSER]).expect("refused");
    assert!(
        why.contains("evil.example:7900 is not a host name"),
        "{why}"
    );
}
