//! The tokens that `millrace token` has granted and revoked, as every node stores them.
//!
//! A grant never changes, and a revocation cancels its hash for ever. Two sets merge by union. So
//! the nodes need no leader, lose no concurrent change, and may send a set in any pieces.
//! `node/src/security/grants.rs` stores and applies them.

use super::body::BodyError;
use super::field::{Field, struct_fields};
use crate::faults::{Fault, active};
use crate::limits::{FRAME_BODY, GRANT_BYTES};
use std::collections::BTreeMap;

/// The grant of one token, or its revocation.
///
/// Of two entries for one hash the greater counts, so the order of the fields matters.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Grant {
    /// The token's hash, as the access file would have it.
    pub hash: String,
    /// Whether this is a revocation, which has neither rights nor an expiry.
    pub is_revoked: bool,
    /// The name that the token stands for.
    pub name: String,
    /// Such as `append=orders,0 status`. A node ignores a right that it does not know.
    pub rights: String,
    /// When the token stops working, as Unix time.
    pub expires_at_s: Option<u64>,
}

struct_fields! { Grant { hash, is_revoked, name, rights, expires_at_s } }

impl Grant {
    /// The revocation of this token.
    pub fn revoked(&self) -> Grant {
        Grant {
            hash: self.hash.clone(),
            name: self.name.clone(),
            is_revoked: true,
            ..Grant::default()
        }
    }

    /// Whether the token works at this Unix time.
    pub fn is_valid(&self, now_s: u64) -> bool {
        !self.is_revoked && self.expires_at_s.is_none_or(|at| now_s < at)
    }

    /// The bytes that it takes in a frame, at most.
    pub fn bytes(&self) -> usize {
        self.hash.len() + self.name.len() + self.rights.len() + 16
    }

    /// Whether it fits a frame and a TOML file, and is safe to print.
    pub fn is_sound(&self) -> bool {
        let is_plain = |text: &&String| text.bytes().all(|it| (b' '..=b'~').contains(&it));
        self.bytes() <= GRANT_BYTES
            && self.expires_at_s <= Some(i64::MAX as u64)
            && [&self.hash, &self.name, &self.rights].iter().all(is_plain)
    }
}

/// One entry for each hash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants(BTreeMap<String, Grant>);

impl Grants {
    /// Takes in other entries, and skips unsound ones.
    pub fn merge(&mut self, entries: impl IntoIterator<Item = Grant>) {
        let entries = Vec::from_iter(entries.into_iter().filter(Grant::is_sound));
        if active(Fault::OneVersion) && entries.len() > self.0.len() {
            self.0.clear();
        }
        for entry in entries {
            if entry.is_revoked && active(Fault::RevokeDeletes) {
                self.0.remove(&entry.hash);
            } else if !self.covers(&entry) {
                self.0.insert(entry.hash.clone(), entry);
            }
        }
    }

    /// Whether this entry would change nothing.
    pub fn covers(&self, entry: &Grant) -> bool {
        self.of(&entry.hash) >= Some(entry)
    }

    /// The entry for a hash.
    pub fn of(&self, hash: &str) -> Option<&Grant> {
        self.0.get(hash)
    }

    /// All entries, by hash.
    pub fn iter(&self) -> impl Iterator<Item = &Grant> {
        self.0.values()
    }

    /// The entries that `known` lacks, in pieces that fit a frame each.
    pub fn news_for(&self, known: &Grants) -> Vec<Vec<Grant>> {
        let (mut pieces, mut room) = (Vec::<Vec<Grant>>::new(), 0);
        for entry in self.iter().filter(|it| !known.covers(it)) {
            if room < entry.bytes() {
                pieces.push(Vec::new());
                room = FRAME_BODY / 2;
            }
            room -= entry.bytes();
            pieces.last_mut().expect("one has room").push(entry.clone());
        }
        pieces
    }
}

impl FromIterator<Grant> for Grants {
    fn from_iter<T: IntoIterator<Item = Grant>>(entries: T) -> Grants {
        let mut all = Grants::default();
        all.merge(entries);
        all
    }
}
