//! The metrics of TLS and of the access rules, from the part `security` of the status.

use super::{Page, Sample};
use crate::status::Snapshot;
use prometheus_client::registry::Unit;
use std::fmt;

pub(super) fn security(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let status = &snapshot.status.security;
    let one = |value: u64| vec![(Vec::new(), Sample::Whole(value))];
    let rows = status.certificates.iter().map(|it| {
        let labels = vec![("file", it.file.clone()), ("serial", it.serial.clone())];
        (
            labels,
            Sample::Whole(it.expires_at_s.try_into().unwrap_or(0)),
        )
    });
    let rows = rows.collect();
    let help = "The earliest expiry of a file's certificates, as Unix time";
    page.gauge("tls_certificate_expiry", Some(Unit::Seconds), help, rows)?;
    let rows = status.token_expiries.iter().map(|it| {
        let at = Sample::Whole(it.expires_at_s.try_into().unwrap_or(0));
        (vec![("name", it.name.clone())], at)
    });
    let help = "The next expiry of a name's tokens, as Unix time";
    page.gauge("token_expiry", Some(Unit::Seconds), help, rows.collect())?;
    let rows = one(status.reasons().count() as u64);
    let help = "Unusable certificates, and changed files that are not in force";
    page.gauge("security_problems", None, help, rows)?;
    let rows = one(status.failed_handshakes);
    let help = "TLS handshakes that an accepted connection did not complete";
    page.counter("tls_failed_handshakes", None, help, rows)?;
    let plain = status.plain_connections;
    let rows = [("node", plain.node), ("client", plain.client)]
        .map(|(kind, count)| (vec![("kind", kind.to_owned())], Sample::Whole(count)));
    let help = "Open connections without TLS";
    page.gauge("plain_connections", None, help, rows.into())?;
    let rows = one(status.plain_http_requests);
    page.counter(
        "plain_http_requests",
        None,
        "HTTP requests without TLS",
        rows,
    )?;
    let rows = one(status.anonymous_requests);
    let help = "Requests that the rule for anonymous allowed";
    page.counter("anonymous_requests", None, help, rows)?;
    let rows = status.denials.iter().map(|it| {
        let labels = vec![("name", it.name.clone()), ("right", it.right.clone())];
        (labels, Sample::Whole(it.count))
    });
    let help = "Requests that the access rules refused";
    page.counter("access_denials", None, help, rows.collect())
}
