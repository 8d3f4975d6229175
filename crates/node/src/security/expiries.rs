//! Announces the expiry of tokens, as `lifetime.rs` does for certificates.
//!
//! A node cannot know which token of a name a program uses, so each valid token counts until it is
//! revoked. A name whose last token has expired is reported for some more days: the alarm must not
//! end just when its program is shut out.

use super::lifetime::{DAY_S, moment, nearness};
use super::rules::HASH_PREFIX;
use crate::status_json::TokenExpiry;
use millrace_wire::grants::{Grant, Grants};
use millrace_wire::limits::{EXPIRED_TOKEN_DAYS, TOKEN_EXPIRIES, TOKEN_WARNINGS};
use std::collections::BTreeMap;

/// The digits of a hash that `token revoke --hash` needs.
const HASH_DIGITS: usize = 8;

/// The next expiry of each name, or else its last one. It holds until a token expires.
#[derive(Debug)]
pub(super) struct Expiries(Vec<TokenExpiry>);

impl Expiries {
    pub(super) fn new(grants: &Grants, now_s: u64) -> Expiries {
        let mut by_name = BTreeMap::<&str, Vec<&Grant>>::new();
        for grant in grants.iter().filter(|it| !it.is_revoked) {
            by_name.entry(&grant.name).or_default().push(grant);
        }
        let of_name = |mut tokens: Vec<&Grant>| {
            tokens.sort_by_key(|it| it.expires_at_s.unwrap_or(u64::MAX));
            let token = tokens
                .iter()
                .find(|it| it.is_valid(now_s))
                .or(tokens.last())?;
            let digits = token.hash.trim_start_matches(HASH_PREFIX).chars();
            Some(TokenExpiry {
                expires_at_s: token.expires_at_s?.cast_signed(),
                name: token.name.clone(),
                hash: digits.take(HASH_DIGITS).collect(),
            })
        };
        Expiries(by_name.into_values().filter_map(of_name).collect())
    }

    /// The expiries that are nearest to now, so that old ones cannot hide the next.
    pub(super) fn reported(&self, now_s: i64) -> impl Iterator<Item = &TokenExpiry> {
        let since_s = now_s - EXPIRED_TOKEN_DAYS * DAY_S;
        let mut all = Vec::from_iter(self.0.iter().filter(|it| it.expires_at_s > since_s));
        all.sort_by_key(|it| it.expires_at_s.abs_diff(now_s));
        all.into_iter().take(TOKEN_EXPIRIES)
    }

    /// A line with its fix for each token that expires soon, or has expired.
    pub(super) fn warnings(&self, now_s: i64) -> Vec<String> {
        let mut all = self.reported(now_s).filter_map(|it| warning(it, now_s));
        let mut lines = Vec::from_iter(all.by_ref().take(TOKEN_WARNINGS));
        if all.next().is_some() {
            let more = "more tokens expire soon, or have expired; fix: see `millrace token list`";
            lines.push(more.to_owned());
        }
        lines
    }
}

fn warning(token: &TokenExpiry, now_s: i64) -> Option<String> {
    let (name, hash) = (&token.name, &token.hash);
    // Unlike a certificate, a token is not valid in the second of its expiry.
    let when = nearness(token.expires_at_s - 1, now_s)?;
    Some(format!(
        "a token of {name} {when}, at {}; fix: if a program needs it, put one from `millrace \
         token new` into its token file; then run `millrace token revoke {name} --hash {hash}`",
        moment(token.expires_at_s)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_warns_from_30_days_before_its_expiry_until_3_days_after() {
        for (expiry_days, today, expected) in [
            (&[100][..], 69, None),
            (&[100], 70, Some("expires within 30 days")),
            (&[100], 100, Some("has expired")),
            (&[100], 103, None),
            (&[100, 200], 99, Some("expires within a day")),
            (&[100, 200], 100, None),
        ] {
            let grant = |day: &i64| Grant {
                hash: day.to_string(),
                expires_at_s: Some((day * DAY_S).cast_unsigned()),
                ..Grant::default()
            };
            let (grants, now_s): (Grants, i64) =
                (expiry_days.iter().map(grant).collect(), today * DAY_S);
            let said = Expiries::new(&grants, now_s.cast_unsigned())
                .warnings(now_s)
                .concat();
            let is_right = expected.map_or(said.is_empty(), |words| said.contains(words));
            assert!(is_right, "day {today}: {said}");
        }
    }
}
