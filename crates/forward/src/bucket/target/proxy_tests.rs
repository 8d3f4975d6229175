//! Tests of the choice of a proxy. They open no connection.

use super::*;
use proptest::prelude::*;

fn choose(url: &str, variables: &[(&str, &str)]) -> Result<Option<String>, String> {
    let chosen = Proxy::choose(url, |name| {
        let found = variables.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| (*value).to_owned())
    });
    let chosen = chosen.map_err(|unready| unready.why)?;
    Ok(chosen.map(|proxy| proxy.to_string()))
}

#[test]
fn the_scheme_of_the_target_chooses_the_variable() {
    const P: &str = "http://user:secret@p.example:3128";
    for (scheme, variables, expected) in [
        ("http", &[("HTTPS_PROXY", P), ("HTTP_PROXY", P)][..], None),
        ("https", &[("http_proxy", P)], None),
        (
            "https",
            &[("HTTPS_PROXY", P), ("ALL_PROXY", P)],
            Some("HTTPS_PROXY"),
        ),
        (
            "https",
            &[("HTTPS_PROXY", P), ("https_proxy", P)],
            Some("https_proxy"),
        ),
        (
            "http",
            &[("http_proxy", ""), ("ALL_PROXY", P)],
            Some("ALL_PROXY"),
        ),
        (
            "http",
            &[("http_proxy", "p.example:3128")],
            Some("http_proxy"),
        ),
        (
            "http",
            &[("http_proxy", P), ("NO_PROXY", "a, t.example")],
            None,
        ),
    ] {
        let expected = expected.map(|name| format!("p.example:3128 of {name}"));
        let chosen = choose(&format!("{scheme}://t.example:8383/x"), variables);
        assert_eq!(chosen, Ok(expected), "{variables:?}");
    }
}

#[test]
fn a_proxy_that_cannot_be_used_is_refused_by_name() {
    for (value, words) in [
        (
            "socks5://user:secret@p.example",
            "ALL_PROXY names a SOCKS5 proxy",
        ),
        (
            "ftp://user:secret@p.example",
            "ALL_PROXY is not the address",
        ),
        (
            "http://user:secret@p example",
            "ALL_PROXY is not the address",
        ),
    ] {
        let why = choose("https://t.example", &[("ALL_PROXY", value)]).unwrap_err();
        assert!(why.contains(words) && !why.contains("secret"), "{why}");
        let unused = [("ALL_PROXY", value), ("no_proxy", "*")];
        assert_eq!(choose("https://t.example", &unused), Ok(None));
    }
}

#[test]
fn no_proxy_knows_domains_blanks_and_networks() {
    for (host, list, expected) in [
        ("a.Example.com", "localhost, example.COM", true),
        ("example.com.", "localhost .example.com", true),
        ("a.example.com", "*.example.com", true),
        ("notexample.com", "example.com", false),
        ("example.com", ",, ,.", false),
        ("10.1.2.3", "10.0.0.0/8", true),
        ("10.1.2.3", "10.*", true),
        ("10.1.2.3", "10.1.2.3", true),
        ("10.1.2.3", "10.1.2.4/31,2.3,10.0.0.0/33,::/0", false),
        ("[fd00::1]", "fd00::/8", true),
        ("[::1]", "::/0", true),
        ("[::1]", "[::1]", true),
        ("[::1]", "0.0.0.1", false),
    ] {
        assert_eq!(is_listed(host, list), expected, "{host} in {list}");
    }
}

proptest! {
    #[test]
    fn any_setting_is_read_or_refused(
        proxy in "(http://|socks5://)?[a1:/@%.\\[\\] \u{e9}]{0,10}",
        list in "[a19:/*,.\\[\\] \u{e9}]{0,20}",
    ) {
        for url in ["http://a.a", "http://127.0.0.1", "http://[::1]"] {
            let _ = choose(url, &[("http_proxy", &proxy), ("no_proxy", &list)]);
        }
    }
}
