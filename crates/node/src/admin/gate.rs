//! Applies the TLS mode and the access rules to an HTTP request.
//!
//! The admin port and the bucket's API share it. A token comes as `Authorization: Bearer`. A
//! browser can send it only as the password of `Basic`, with any user name.

use super::listen::Origin;
use crate::security::{Need, Pass, Security};
use axum::extract::ConnectInfo;
use axum::http::header::AUTHORIZATION;
use axum::http::{Extensions, HeaderMap};
pub use millrace_http::caller::token;

/// One request, as far as it says who has sent it.
pub struct Gate<'a> {
    security: &'a Security,
    headers: &'a HeaderMap,
    origin: Origin,
}

/// An HTTP status and its text.
pub type Refusal = (u16, String);

impl<'a> Gate<'a> {
    /// The gate of the request with these headers and extensions.
    pub fn new(security: &'a Security, headers: &'a HeaderMap, more: &Extensions) -> Gate<'a> {
        let origin = more.get::<ConnectInfo<Origin>>();
        Gate {
            security,
            headers,
            origin: origin.map(|it| it.0.clone()).unwrap_or_default(),
        }
    }

    /// Whether the request came by TLS.
    pub fn is_tls(&self) -> bool {
        self.origin.session().is_some()
    }

    /// Refuses a plain request, if the caller must use TLS.
    pub fn check_tls(&self) -> Result<(), Refusal> {
        if !self.is_tls() {
            self.security.count_plain_request();
        }
        if self.lacks_tls() {
            let text = "this port requires TLS; fix: use https, or pass --ca-file to millrace";
            return Err((403, text.to_owned()));
        }
        Ok(())
    }

    /// Checks TLS and a right. With `needs_name`, a caller without a name has no right.
    pub fn check(&self, need: Need, needs_name: bool) -> Result<(), Refusal> {
        self.check_tls()?;
        let mut pass = self.pass();
        if needs_name {
            pass.demand_name();
        }
        let checked = pass.check(self.security, need);
        checked.map_err(|denial| (denial.http_status(), denial.to_string()))
    }

    /// Whether the caller has a right that its request does not need. Nothing is counted.
    pub fn has(&self, need: Need) -> bool {
        !self.lacks_tls() && self.pass().peek(self.security, need)
    }

    fn lacks_tls(&self) -> bool {
        !self.is_tls() && self.security.requires_tls(self.origin.source)
    }

    fn pass(&self) -> Pass {
        let mut pass = Pass::new(self.origin.source, self.origin.session(), false);
        // ReductStore's clients may send a token even to a bucket that has none.
        let header = self.headers.get(AUTHORIZATION);
        if let Some(header) = header.filter(|_| self.security.rules_version().is_some()) {
            pass.show_token(&token(header.as_bytes()).unwrap_or_default());
        }
        pass
    }
}
