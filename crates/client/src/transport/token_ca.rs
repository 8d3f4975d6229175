//! The CAs that a token carries, so that a program needs no second file.
//!
//! Such a token is `mr_`, 64 digits, then for each CA its name and its public key, and a CRC-32 of
//! all that. The parts are in hex, with dots between them. A node hashes the whole text, like that
//! of any other token.

use super::TOKEN_PREFIX;
use super::pem::Unusable;
use millrace_wire::hex;
use millrace_wire::limits::TOKEN_BYTES;
use rustls::RootCertStore;
use rustls::pki_types::TrustAnchor;

const DIGITS: usize = 64;

/// Adds CAs to a new token. None if they do not fit, or if one has name constraints.
pub fn add(token: &str, authorities: &RootCertStore) -> Option<String> {
    let mut text = token.to_owned();
    for ca in &authorities.roots {
        if ca.name_constraints.is_some() {
            return None;
        }
        let key = &ca.subject_public_key_info;
        text += &format!(".{}.{}", hex::encode(&ca.subject), hex::encode(key));
    }
    Some(sealed(&text)).filter(|it| it.len() <= TOKEN_BYTES)
}

/// The CAs of a token; none if it is of another form.
pub(super) fn read(token: &str) -> Result<Option<RootCertStore>, Unusable> {
    let parts = token
        .strip_prefix(TOKEN_PREFIX)
        .and_then(|it| it.split_once('.'));
    if !parts.is_some_and(|(digits, _)| digits.len() == DIGITS && hex::decode(digits).is_some()) {
        return Ok(None);
    }
    let damaged = || Unusable::new("the token is cut off or changed", "copy all of it again");
    let (text, _) = token.rsplit_once('.').ok_or_else(damaged)?;
    let parts: Option<Vec<_>> = text.split('.').skip(1).map(hex::decode).collect();
    let parts = parts
        .filter(|_| sealed(text) == token)
        .ok_or_else(damaged)?;
    let anchor = |[subject, key]: &[Vec<u8>; 2]| TrustAnchor {
        subject: subject.clone().into(),
        subject_public_key_info: key.clone().into(),
        name_constraints: None,
    };
    Ok(Some(parts.as_chunks().0.iter().map(anchor).collect()))
}

fn sealed(text: &str) -> String {
    format!("{text}.{:08x}", crc32fast::hash(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_token_gives_its_own_authorities_or_none(
            random: [u8; 32],
            pairs in vec((vec(any::<u8>(), 1..40), vec(any::<u8>(), 1..100)), 1..4),
            at: usize,
            other in b'!'..=b'~',
        ) {
            let anchors = pairs.into_iter().map(|(subject, key)| TrustAnchor {
                subject: subject.into(),
                subject_public_key_info: key.into(),
                name_constraints: None,
            });
            let all = RootCertStore::from_iter(anchors);
            let bare = format!("{TOKEN_PREFIX}{}", hex::encode(&random));
            let token = add(&bare, &all).unwrap();
            prop_assert_eq!(read(&token).unwrap().unwrap().roots, all.roots);
            prop_assert!(read(&bare).unwrap().is_none());

            let at = at % token.len();
            let mut changed = token.clone();
            changed.replace_range(at..=at, &char::from(other).to_string());
            for damaged in [&token[..at], &changed].into_iter().filter(|it| **it != token) {
                // Damage in the random part makes it a token that no node knows.
                prop_assert!(read(damaged).is_err() || at <= bare.len());
                prop_assert!(!matches!(read(damaged), Ok(Some(_))));
            }
        }
    }
}
