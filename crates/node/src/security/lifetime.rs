//! Judges the dates of a file's certificates by this machine's clock.
//!
//! A wrong clock looks like an expired certificate, so every text also says what the clock says.
//! Texts change at most once a day, and the node logs each new text. `keys.rs` applies the results.

use super::x509::Facts;
use millrace_client::transport::pem::Unusable;
use millrace_wire::limits::CERTIFICATE_WARNING_DAYS;
use rustls::pki_types::UnixTime;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub(super) const DAY_S: i64 = 86_400;

/// The wall clock, in seconds since the Unix epoch.
pub(super) fn now_s() -> i64 {
    UnixTime::now().as_secs().cast_signed()
}

/// Why a node's certificate or one of its intermediates is not valid now.
pub(super) fn of_chain(chain: &[Facts], now_s: i64) -> Option<Unusable> {
    (0..chain.len()).find_map(|index| untimely(chain, index, now_s))
}

/// Why none of the CAs that matter is valid now. If the file has the issuer of the node's own
/// certificates, only that CA matters. Other CAs may be left over from a change of the CA.
pub(super) fn of_authorities(all: &[Facts], issuer: &[u8], now_s: i64) -> Option<Unusable> {
    let has_issuer = all.iter().any(|ca| ca.subject == issuer);
    let matters = |index: &usize| !has_issuer || all[*index].subject == issuer;
    let verdicts = (0..all.len()).filter(matters);
    let verdicts: Option<Vec<_>> = verdicts.map(|at| untimely(all, at, now_s)).collect();
    verdicts?.into_iter().next()
}

/// A warning if a certificate of the file expires soon, or has expired.
pub(super) fn warning(all: &[Facts], now_s: i64) -> Option<String> {
    let index = (0..all.len()).min_by_key(|index| all[*index].expires_at_s)?;
    let (name, end_s) = (name(all, index), all[index].expires_at_s);
    let when = nearness(end_s, now_s)?;
    Some(format!(
        "{name} {when}, at {}; fix: renew it, or remove it if it is no longer in use; the node \
         needs no restart",
        moment(end_s)
    ))
}

/// How near the last valid second is, in words; none while it is too early to warn.
pub(super) fn nearness(end_s: i64, now_s: i64) -> Option<String> {
    Some(match (end_s - now_s).div_euclid(DAY_S) {
        CERTIFICATE_WARNING_DAYS.. => return None,
        ..0 => "has expired".to_owned(),
        0 => "expires within a day".to_owned(),
        days => format!("expires within {} days", days + 1),
    })
}

fn untimely(all: &[Facts], index: usize, now_s: i64) -> Option<Unusable> {
    let facts = &all[index];
    let (what, fix) = if now_s > facts.expires_at_s {
        let what = format!("has expired at {}", moment(facts.expires_at_s));
        (what, "renew it; if the clock is wrong, set the clock")
    } else if now_s < facts.begins_at_s {
        let what = format!("is not valid before {}", moment(facts.begins_at_s));
        (
            what,
            "wait until then; if the clock is wrong, set the clock",
        )
    } else {
        return None;
    };
    let (name, now) = (name(all, index), moment(now_s));
    let today = now.split('T').next().unwrap_or_default();
    let why = format!("{name} {what} (this machine's date is {today})");
    Some(Unusable::new(why, fix))
}

fn name(all: &[Facts], index: usize) -> String {
    match all.len() {
        1 => "the certificate".to_owned(),
        count => format!("certificate {} of {count}", index + 1),
    }
}

pub(super) fn moment(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok();
    let text = time.and_then(|time| time.format(&Rfc3339).ok());
    text.unwrap_or_else(|| format!("Unix time {seconds}"))
}

#[cfg(test)]
#[path = "lifetime_tests.rs"]
mod tests;
