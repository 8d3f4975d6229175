//! Checks `bucket.token_file`, and keeps web pages away from the API.
//!
//! `admin/gate.rs` has applied the access rules already. Without rules or a token the API listens
//! on this machine only (`config/bucket.rs`). A web page in a local browser could still reach it.
//! So the API refuses requests that a browser marks as sent by a page, and any `Host` that an
//! attacker could register (DNS rebinding). `admin/caller.rs` explains the headers.

use super::answer::ApiError;
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN, USER_AGENT};
use axum::http::{HeaderMap, HeaderValue};
use millrace_client::transport::TokenFile;
use millrace_client::transport::pem::Unusable;
use millrace_wire::message::Message;
use std::net::IpAddr;
use std::path::Path;

/// The token that requests need, if there is one.
pub(super) struct Access(pub(super) Option<TokenFile>);

impl Access {
    /// Follows the file from which the token was read.
    pub(super) fn new(token: Option<&str>, file: Option<&Path>) -> Access {
        Access(token.map(|token| TokenFile::new(token, file, log_unusable)))
    }

    /// Authorizes a request. `has_rules`: the access rules have allowed it already.
    pub(super) fn check(
        &self,
        headers: &HeaderMap,
        has_rules: bool,
        is_tls: bool,
    ) -> Result<(), ApiError> {
        let named = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        let named = named.and_then(|named| named.strip_prefix(b"Bearer "));
        let Some(token) = &self.0 else {
            // A browser adds a password or a certificate by itself, but never a bearer token.
            if has_rules && named.is_some() {
                return Ok(());
            }
            return refuse_pages(headers, is_tls);
        };
        let Some(named) = named else {
            return Err(ApiError::new(401, "No bearer token in request header"));
        };
        if !token.admits(named) {
            return Err(ApiError::new(401, "Invalid token"));
        }
        Ok(())
    }
}

fn log_unusable(path: &Path, Unusable { why, fix }: &Unusable) {
    tracing::error!(
        id = Message::NotReloaded.name(),
        "the earlier token stays in force: bucket.token_file {}: {why}; fix: {fix}",
        path.display()
    );
}

fn refuse_pages(headers: &HeaderMap, is_tls: bool) -> Result<(), ApiError> {
    let fix = "fix: send a token (bucket.token_file or access.file), or use curl or a \
               ReductStore client";
    // "none": somebody typed the address.
    let site = headers.get("sec-fetch-site");
    if headers.contains_key(ORIGIN) || site.is_some_and(|site| site != "none") {
        let text = format!("a web page sent this request, and it was refused; {fix}");
        return Err(ApiError::new(403, text));
    }
    let named = headers.get(HOST).map(|host| host.to_str().unwrap_or("?.?"));
    // Browsers always send `User-Agent`. Under TLS they have checked that the host is this node.
    let needs_local_host = headers.contains_key(USER_AGENT) && !is_tls;
    if needs_local_host
        && let Some(host) = named
        && !is_local(host)
    {
        let text = format!("a web page of {host} may have sent this request; {fix}");
        return Err(ApiError::new(403, text));
    }
    Ok(())
}

/// Whether the host is safe from DNS rebinding: an IP address or a local network name.
fn is_local(named: &str) -> bool {
    let host = match named.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => named.rsplit_once(':').map_or(named, |(host, _)| host),
    };
    !host.contains('.') || host.ends_with(".localhost") || host.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;
