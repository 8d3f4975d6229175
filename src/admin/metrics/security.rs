//! The metrics of TLS and of the access rules, from the part `security` of the status.

use super::{Page, Rows, Sample};
use crate::status::Snapshot;
use prometheus_client::registry::Unit;
use serde_json::Value;
use std::fmt;

pub(super) fn security(page: &mut Page<'_>, look: &Snapshot) -> fmt::Result {
    let status = &look.status["security"];
    let whole = |value: &Value| Sample::Whole(value.as_u64().unwrap_or_default());
    let one = |value: &Value| vec![(Vec::new(), whole(value))];
    let each = |list: &str, labels: &[&'static str], value: &str| -> Rows {
        let rows = status[list].as_array().into_iter().flatten().map(|row| {
            let label = |key: &&'static str| (*key, row[key].as_str().unwrap_or("").to_owned());
            (labels.iter().map(label).collect(), whole(&row[value]))
        });
        rows.collect()
    };
    let rows = each("certificates", &["file", "serial"], "expires_at_s");
    let help = "The earliest expiry of a file's certificates, as Unix time";
    page.gauge("tls_certificate_expiry", Some(Unit::Seconds), help, rows)?;
    let rows = one(&status["failed_handshakes"]);
    let help = "TLS handshakes that an accepted connection did not complete";
    page.counter("tls_failed_handshakes", None, help, rows)?;
    let rows = ["node", "client"].map(|kind| {
        let labels = vec![("kind", kind.to_owned())];
        (labels, whole(&status["plain_connections"][kind]))
    });
    let help = "Open connections without TLS";
    page.gauge("plain_connections", None, help, rows.into())?;
    let rows = one(&status["plain_http_requests"]);
    page.counter(
        "plain_http_requests",
        None,
        "HTTP requests without TLS",
        rows,
    )?;
    let rows = one(&status["anonymous_requests"]);
    let help = "Requests that the rule for anonymous allowed";
    page.counter("anonymous_requests", None, help, rows)?;
    let rows = each("denials", &["name", "right"], "count");
    let help = "Requests that the access rules refused";
    page.counter("access_denials", None, help, rows)
}
