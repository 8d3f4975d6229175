//! `grants.toml`: stores the tokens of `millrace token`, and puts them in force.
//!
//! `wire/src/grants.rs` merges them, `runtime/peers/grants.rs` passes them on, and `pass.rs` looks
//! a caller up. A change is in force before it is stored, so a full disk delays no revocation.

use super::expiries::Expiries;
use super::openness::closing;
use super::reload::lock;
use super::rules::Rule;
use super::visitors::Visitor;
use crate::atomic_file;
use crate::config::ConfigError;
use millrace_wire::grants::{Grant, Grants};
use millrace_wire::limits::{GRANTS_BYTES, GRANTS_WARNING_PERCENT};
use millrace_wire::sealed::{self, Contents};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

/// The name of the file in a data directory.
pub const FILE: &str = "grants.toml";

#[derive(Deserialize, Serialize)]
#[serde(remote = "Grant")]
struct Keys {
    hash: String,
    name: String,
    #[serde(
        rename = "revoked",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    is_revoked: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    rights: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_s: Option<u64>,
}

/// A grant in TOML or JSON.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Row(#[serde(with = "Keys")] pub Grant);

#[derive(Deserialize, Serialize)]
struct Stored {
    tokens: Vec<Row>,
}

/// A node's answer to `Tokens`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct TokenList {
    /// The id of its cluster, and its own.
    pub ids: (u32, u32),
    /// What it has on its disk.
    pub stored: Vec<Row>,
    /// The tokens of its access file.
    pub of_file: Vec<Row>,

    /// Why it can have no grants, or has refused a step towards a new secret, and the fix.
    pub refuses: Option<String>,
    /// Why its last write has failed, and the fix.
    pub problem: Option<String>,
    /// Who has come without a token or without TLS.
    pub visitors: Vec<Visitor>,
    /// Whether it has TLS for clients.
    pub has_tls: bool,
}

/// The time by which grants expire.
pub fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs()
}

/// The file that holds these grants.
pub fn text_of(grants: &Grants) -> String {
    let tokens = grants.iter().cloned().map(Row).collect();
    sealed::write(&toml::to_string(&Stored { tokens }).expect("sound grants are valid TOML"))
}

/// The grants in a file; none if it is damaged.
pub fn parse(bytes: &[u8]) -> Option<Grants> {
    let Contents::Checked(text) = sealed::read(bytes, "[[") else {
        return None;
    };
    let Stored { tokens } = toml::from_str(text).ok()?;
    Some(tokens.into_iter().map(|it| it.0).collect())
}

/// How full the table of tokens is, in percent. From 100 on, no token is granted.
pub fn percent_full(grants: &Grants) -> usize {
    grants.iter().map(Grant::bytes).sum::<usize>() * 100 / GRANTS_BYTES
}

/// How to make tokens that take no room in the table.
pub fn fix_of_full_table(access_file: &Path) -> String {
    let path = std::path::absolute(access_file).unwrap_or_else(|_| access_file.to_owned());
    format!(
        "add further tokens to the access file, as in `millrace token new NAME --read --file {}`, \
         and copy that file to every node",
        path.display()
    )
}

/// The grants at one time.
#[derive(Debug)]
pub(crate) struct InForce {
    pub(crate) grants: Grants,
    pub(crate) digest: [u8; 32],
    /// The rights of each valid token, by its hash.
    pub(super) rules: BTreeMap<String, Arc<Rule>>,
    pub(super) expiries: Expiries,
    /// They include the entry of `millrace close`.
    pub(super) is_closed: bool,
    percent_full: usize,
    /// The times at which the same tokens are valid. A clock may also be set back.
    during_s: std::ops::Range<u64>,
}

impl InForce {
    fn new(grants: Grants) -> Arc<InForce> {
        let now_s = now_s();
        let mut digest = Sha256::new();
        // Nodes of different versions compare digests, so the hashed text must not change.
        for it in grants.iter() {
            let expiry = it.expires_at_s.unwrap_or(0);
            digest.update(format!(
                "{} {} {} {expiry} {}\n",
                it.hash, it.is_revoked, it.name, it.rights
            ));
        }
        let valid = grants.iter().filter(|it| it.is_valid(now_s));
        let rules = valid
            .map(|it| (it.hash.clone(), Arc::new(Rule::of_grant(it))))
            .collect();
        let expiries = || grants.iter().filter_map(|it| it.expires_at_s);
        let from = expiries().filter(|at| *at <= now_s).max().unwrap_or(0);
        let until = expiries()
            .filter(|at| *at > now_s)
            .min()
            .unwrap_or(u64::MAX);
        Arc::new(InForce {
            digest: digest.finalize().into(),
            rules,
            expiries: Expiries::new(&grants, now_s),
            is_closed: grants.covers(&closing()),
            percent_full: percent_full(&grants),
            during_s: from..until,
            grants,
        })
    }

    /// A line with its fix if the table is nearly full.
    pub(super) fn warning(&self, access_file: &Path) -> Option<String> {
        (self.percent_full >= GRANTS_WARNING_PERCENT).then(|| {
            format!(
                "the token table is {} percent full, revoked and expired tokens included; a full \
                 table takes no new token; fix: {}",
                self.percent_full.min(100),
                fix_of_full_table(access_file)
            )
        })
    }
}

/// What has arrived, and is not in force yet.
#[derive(Debug, Default)]
struct Inbox {
    entries: Grants,
    /// With it, the node has all that one peer has.
    completes: bool,
}

/// The grants of a node. A core waits only for locks that are held briefly.
#[derive(Debug)]
pub(crate) struct Store {
    path: PathBuf,
    in_force: Mutex<Arc<InForce>>,
    /// Grows whenever other grants are in force.
    version: AtomicU64,
    inbox: Mutex<Inbox>,
    /// What the file holds. The lock is held while the file is written.
    stored: Mutex<Arc<InForce>>,
    problem: Mutex<Option<String>>,
    /// False on a blank disk, until a peer has sent its grants.
    is_informed: AtomicBool,
}

impl Store {
    /// A damaged file is an error, because it may have held revocations.
    pub(super) fn load(data_dir: &Path) -> Result<Store, ConfigError> {
        let path = data_dir.join(FILE);
        let refused = |why: &str, fix| ConfigError::new("node.data_dir", path.display(), why, fix);
        let mut grants = Grants::default();
        if path.exists() {
            let bytes = std::fs::read(&path)
                .map_err(|error| refused(&error.to_string(), "run this as the node's user"))?;
            let fix = "remove this file, and the node gets it from the others; on a single node, \
                       then make its tokens again, and revoke those of access.file again";
            grants = parse(&bytes).ok_or_else(|| refused("the file is damaged", fix))?;
        }
        let in_force = InForce::new(grants);
        Ok(Store {
            path,
            stored: Mutex::new(in_force.clone()),
            in_force: Mutex::new(in_force),
            version: AtomicU64::new(0),
            inbox: Mutex::default(),
            problem: Mutex::default(),
            is_informed: AtomicBool::new(true),
        })
    }

    pub(crate) fn in_force(&self) -> Arc<InForce> {
        lock(&self.in_force).clone()
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn is_informed(&self) -> bool {
        self.is_informed.load(Ordering::Acquire)
    }

    pub(crate) fn set_informed(&self, is_informed: bool) {
        self.is_informed.store(is_informed, Ordering::Release);
    }

    pub(crate) fn problem(&self) -> Option<String> {
        lock(&self.problem).clone()
    }

    /// Keeps entries for the next [`Store::settle`]. With `completes`, their sender has no more.
    pub(crate) fn receive(&self, entries: Vec<Grant>, completes: bool) {
        let mut inbox = lock(&self.inbox);
        inbox.entries.merge(entries);
        inbox.completes |= completes;
    }

    /// Puts new entries and expiries in force, and stores them. Returns what is stored. Blocks.
    pub(crate) fn settle(&self) -> Arc<InForce> {
        let mut stored = lock(&self.stored);
        let inbox = std::mem::take(&mut *lock(&self.inbox));
        let mut now = self.in_force();
        let has_news = !inbox.entries.iter().all(|it| now.grants.covers(it));
        if has_news || !now.during_s.contains(&now_s()) {
            let mut grants = now.grants.clone();
            grants.merge(inbox.entries.iter().cloned());
            assert!(
                now.grants.iter().all(|it| grants.covers(it)),
                "no revocation is undone"
            );
            now = InForce::new(grants);
            *lock(&self.in_force) = now.clone();
            self.version.fetch_add(1, Ordering::Release);
        }
        if inbox.completes {
            self.set_informed(true);
        }
        if stored.digest != now.digest {
            let written = atomic_file::write(&self.path, text_of(&now.grants).as_bytes());
            *lock(&self.problem) = written.as_ref().err().map(|error| {
                format!(
                    "{}: {error}; fix: free space, or correct its owner",
                    self.path.display()
                )
            });
            if written.is_ok() {
                *stored = now;
            }
        }
        stored.clone()
    }
}
