//! The entry of a record, from its key and its shard.
//!
//! A key that is a valid entry name, in the shard to which it hashes, is its own entry. Every other
//! record gets the entry `ESCAPED/_part-N`:
//!
//! | key | `ESCAPED` |
//! |---|---|
//! | `10.0.0.7` | `10_x2E0_x2E0_x2E7` |
//! | none | `_keyless` |
//! | longer than 160 bytes when escaped | the first 128 of them, `-`, and a hash of the key |
//!
//! `N` is the first number with which the name hashes to the record's shard. So all records of an
//! entry are in one log, whose order decides their times (`bucket/times.rs`). Records of several
//! logs have no order that every replay would repeat.
//!
//! Names hash to the shards that a stream was created with, so they stay when it grows. In a shard
//! that was added, `N` is a zero and the shard's number.
//!
//! Two escaped keys never share an entry. A key that spells out such a name does share it, because
//! every valid name stays as it is. Targets hold these names, so they must never change.

use millrace_client::shard_of_key;
use sha2::{Digest, Sha256};
use std::borrow::Cow;

/// Begins the last part of a name that is not the key itself.
pub const PART: &str = "_part-";
const KEYLESS: &str = "_keyless";
/// Leaves room for a task's prefix and for `/resent` in a name of 255 bytes.
const ESCAPED_MOST: usize = 160;
/// Bytes of the hash of a longer key. They are written as twice as many digits.
const HASH_BYTES: usize = 16;

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-')
}

/// Whether this is a valid entry name: parts of letters, digits, `_` and `-`, with `/` between
/// them.
pub fn is_entry(name: &str) -> bool {
    let mut parts = name.split('/');
    name.len() <= 255 && parts.all(|part| !part.is_empty() && part.bytes().all(is_plain))
}

/// How the entries of a stream are spread over its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spread {
    /// The shards that the stream was created with.
    pub first_shards: u16,
    /// False for `default`.
    pub may_grow: bool,
}

impl From<u16> for Spread {
    /// That of `default` with so many shards.
    fn from(first_shards: u16) -> Spread {
        let may_grow = false;
        Spread {
            first_shards,
            may_grow,
        }
    }
}

impl Spread {
    /// The shard that holds the records of an entry.
    pub fn shard_of(self, entry: &str) -> u16 {
        let added = || {
            let digits = entry.rsplit_once("/_part-0").filter(|_| self.may_grow)?.1;
            let shard: u16 = digits.parse().ok()?;
            (shard >= self.first_shards && shard.to_string() == digits).then_some(shard)
        };
        added().unwrap_or_else(|| shard_of_key(entry.as_bytes(), self.first_shards.into()).0)
    }
}

/// The entry of a record with this key in this shard.
pub fn entry_of(key: &[u8], shard: u16, spread: impl Into<Spread>) -> Cow<'_, str> {
    let spread = spread.into();
    let is_added = shard >= spread.first_shards;
    assert!(
        spread.may_grow || !is_added,
        "a bucket covers only its own shards"
    );
    let is_in_shard = |name: &str| spread.shard_of(name) == shard;
    if let Ok(name) = std::str::from_utf8(key)
        && is_entry(name)
        && is_in_shard(name)
    {
        return name.into();
    }
    let stem = stem_of(key);
    if is_added {
        return format!("{stem}0{shard}").into();
    }
    let mut names = (0..u32::MAX).map(|number| format!("{stem}{number}"));
    let name = names.find(|name| is_in_shard(name));
    name.expect("the hashes reach every shard").into()
}

/// Whether a record with this key belongs to the entry, provided that it is in the entry's shard.
pub fn is_entry_of(entry: &str, key: &[u8]) -> bool {
    entry.as_bytes() == key || entry.strip_prefix(&stem_of(key)).is_some_and(is_number)
}

/// What precedes the number in the entries that are made for a key.
pub fn stem_of(key: &[u8]) -> String {
    format!("{}/{PART}", escape(key))
}

/// The key of an entry's records, as patterns see it. It is `_keyless` if they have none, and only
/// the beginning and the hash of a long key.
pub fn key_of(entry: &str) -> Cow<'_, str> {
    match entry.rsplit_once('/') {
        Some((escaped, last)) if last.strip_prefix(PART).is_some_and(is_number) => {
            let key = unescape(escaped.as_bytes());
            String::from_utf8_lossy(&key).into_owned().into()
        }
        _ => entry.into(),
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn escape(key: &[u8]) -> String {
    if key.is_empty() {
        return KEYLESS.to_owned();
    }
    let mut name = String::new();
    for (place, &byte) in key.iter().enumerate() {
        let stays = match byte {
            b'/' => place > 0 && place + 1 < key.len() && !name.ends_with('/'),
            b'_' => escaped_byte(&key[place..]).is_none() && key != KEYLESS.as_bytes(),
            _ => is_plain(byte),
        };
        if stays {
            name.push(byte.into());
        } else {
            name.extend(['_', 'x']);
            name.extend(hex(byte));
        }
        if name.len() > ESCAPED_MOST {
            // The result is one byte longer than any name without a hash.
            name.truncate(ESCAPED_MOST - 2 * HASH_BYTES);
            name.push('-');
            let hash = Sha256::digest(key);
            name.extend(hash.iter().take(HASH_BYTES).copied().flat_map(hex));
            break;
        }
    }
    name
}

const DIGITS: &[u8; 16] = b"0123456789ABCDEF";

fn hex(byte: u8) -> [char; 2] {
    [byte >> 4, byte & 15].map(|digit| DIGITS[usize::from(digit)].into())
}

/// The byte that `text` stands for, if it begins with an escape.
fn escaped_byte(text: &[u8]) -> Option<u8> {
    let [b'_', b'x', high, low, ..] = text else {
        return None;
    };
    let value = |digit| DIGITS.iter().position(|known| known == digit);
    Some((16 * value(high)? + value(low)?) as u8)
}

fn unescape(mut name: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    while let Some(&first) = name.first() {
        let (byte, length) = escaped_byte(name).map_or((first, 1), |byte| (byte, 4));
        key.push(byte);
        name = &name[length..];
    }
    key
}

#[cfg(test)]
#[path = "names_tests.rs"]
mod tests;
