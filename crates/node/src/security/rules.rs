//! The access file: names, how each is recognized, and its rights.
//!
//! ```toml
//! [billing]
//! tokens = ["sha256:…"]                   # hashes, as `millrace token new` writes them
//! certificates = ["billing.example.com"]  # DNS names
//! append = [0, 1, "orders"]               # these shards of `default`, and this stream
//! read = true                             # all streams
//! cursors = ["billing"]                   # these cursors, on shards that it may read
//! ```
//!
//! This file parses the text and answers questions; it does no I/O. An error never shows a value,
//! because a token may stand where its hash belongs. Read `pass.rs` next.

use millrace_client::transport::pem::Unusable;
use millrace_wire::cursors::Name;
use millrace_wire::grants::Grant;
pub use millrace_wire::hex::encode as hex;
use millrace_wire::limits::{MAX_SHARDS, NAME_BYTES};
use millrace_wire::names::{StreamName, cursor_of_group, is_number};
use millrace_wire::streams::DEFAULT;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use toml::{Table, Value};

/// The name of callers that show no token and no known certificate.
pub const ANONYMOUS: &str = "anonymous";
/// The name under which wrong tokens and certificates are counted.
pub(super) const UNKNOWN: &str = "unknown";
/// How the hash of a token begins.
pub const HASH_PREFIX: &str = "sha256:";
/// In a list of rights, this tells the stream `12` from the shard.
pub const STREAM_PREFIX: &str = "stream:";

/// What a request needs. `None` stands for all shards, or all cursors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// Any right of a client: to connect, and to learn the nodes and leaders.
    Any,
    /// To append to this shard.
    Append(Option<u16>),
    /// To append to this stream.
    AppendTo(Name),
    /// To read this shard.
    Read(Option<u16>),
    /// To read this stream.
    ReadFrom(Name),
    /// To open, commit, set or delete a cursor.
    Cursor(Option<Name>),
    /// To see the status and the metrics.
    Status,
    /// To give orders.
    Control,
    /// To take part in the star, as a node of another cluster.
    Mirror,
}

impl Need {
    /// The key of the right in the file.
    pub fn name(self) -> &'static str {
        match self {
            Need::Any => "any",
            Need::Append(_) | Need::AppendTo(_) => "append",
            Need::Read(_) | Need::ReadFrom(_) => "read",
            Need::Cursor(_) => "cursors",
            Need::Status => "status",
            Need::Control => "control",
            Need::Mirror => "mirror",
        }
    }
}

/// What a caller can show.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Identity {
    /// The hash of a token, as the file has it. A lookup's timing tells nothing about the token.
    Token(String),
    /// A DNS name of a certificate, in lower case.
    Certificate(String),
    /// The id of a cluster whose node knows the secret.
    Cluster(u32),
}

/// The hash of a token, as the file has it.
pub fn hash(token: &[u8]) -> String {
    format!("{HASH_PREFIX}{}", hex(&Sha256::digest(token)))
}

/// The rights of one name.
#[derive(Debug, Default)]
pub struct Rule {
    name: String,
    identities: Vec<Identity>,
    /// With `None` for all shards. `Any` is implied, and so is `Status` by `Control`.
    rights: BTreeSet<Need>,
    /// The names in those rights, as users see them.
    typed: BTreeMap<Need, String>,
}

impl Rule {
    /// The rule of the node's own user: to use the logs, and whatever `anonymous` may do.
    fn of_own_user(anonymous: Option<&Rule>) -> Rule {
        let uses = [Need::Append(None), Need::Read(None), Need::Cursor(None)];
        let more = anonymous.into_iter().flat_map(Rule::rights);
        Rule {
            name: ANONYMOUS.to_owned(),
            rights: uses.into_iter().chain([Need::Status]).chain(more).collect(),
            ..Rule::default()
        }
    }

    /// The name of the rule's section in the access file.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// How the name is recognized.
    pub fn identities(&self) -> &[Identity] {
        &self.identities
    }

    /// The rights, as they were written.
    pub fn rights(&self) -> impl Iterator<Item = Need> {
        self.rights.iter().copied()
    }

    /// The rights, such as `append=0,1 read`.
    pub fn text(&self) -> String {
        let mut rights: Vec<String> = Vec::new();
        for right in self.rights() {
            let one = match right {
                Need::Append(Some(shard)) | Need::Read(Some(shard)) => shard.to_string(),
                Need::Cursor(Some(name)) | Need::AppendTo(name) | Need::ReadFrom(name) => self
                    .typed
                    .get(&right)
                    .cloned()
                    .unwrap_or_else(|| name.to_string()),
                _ => {
                    rights.push(right.name().to_owned());
                    continue;
                }
            };
            match rights.last_mut().filter(|it| it.starts_with(right.name())) {
                Some(last) => *last += &format!(",{one}"),
                None => rights.push(format!("{}={one}", right.name())),
            }
        }
        rights.join(" ")
    }

    /// The rule of a grant, whose rights are what [`Rule::text`] writes.
    pub fn of_grant(grant: &Grant) -> Rule {
        let mut rule = Rule {
            name: grant.name.clone(),
            ..Rule::default()
        };
        for word in grant.rights.split(' ') {
            let (key, listed) = word.split_once('=').unwrap_or((word, ""));
            let item = |text: &str| match text.parse::<i64>() {
                Ok(shard) if key != "cursors" => Value::from(shard),
                _ => text.into(),
            };
            let value = if key == word {
                true.into()
            } else {
                Value::Array(listed.split(',').map(item).collect())
            };
            // A later version may know more rights.
            let _ = rule.take(key, &value);
        }
        rule
    }

    /// Whether the name has a right.
    pub fn allows(&self, need: Need) -> bool {
        let wider = match need {
            Need::Any => return self.rights().any(|right| right != Need::Mirror),
            Need::Append(_) | Need::AppendTo(_) => Need::Append(None),
            Need::Read(_) | Need::ReadFrom(_) => Need::Read(None),
            Need::Cursor(_) => Need::Cursor(None),
            Need::Status => Need::Control,
            Need::Control | Need::Mirror => need,
        };
        let by_name = || match need {
            Need::Append(Some(_)) => Name::new(DEFAULT).map(Need::AppendTo),
            Need::Read(Some(_)) => Name::new(DEFAULT).map(Need::ReadFrom),
            _ => None,
        };
        let has = |right| self.rights.contains(&right);
        has(need) || has(wider) || by_name().is_some_and(has)
    }

    fn add(&mut self, right: Need, typed: String) {
        self.rights.insert(right);
        self.typed.insert(right, typed);
    }

    /// Takes in one key of the name's table. An error says what the key must be.
    fn take(&mut self, key: &str, value: &Value) -> Result<(), &'static str> {
        let mut add = |rule, one: fn(&Value) -> Option<Identity>| {
            self.identities.extend(list(value, one).ok_or(rule)?);
            Ok(())
        };
        let right = match key {
            "tokens" => return add("must be a list of hashes, not of tokens", token),
            "certificates" => return add("must be a list of DNS names", certificate),
            "clusters" => return add("must be a list of cluster ids", cluster),
            "append" | "read" if value.is_array() => {
                let rule = "must list shards from 0 to 1023, and names of streams";
                let is_append = key == "append";
                for one in list(value, shard_or_stream).ok_or(rule)? {
                    match one {
                        Target::Shard(shard) if is_append => {
                            _ = self.rights.insert(Need::Append(Some(shard)))
                        }
                        Target::Shard(shard) => _ = self.rights.insert(Need::Read(Some(shard))),
                        Target::Stream(name) if is_append => {
                            self.add(Need::AppendTo(name.stored()), in_list(&name))
                        }
                        Target::Stream(name) => {
                            self.add(Need::ReadFrom(name.stored()), in_list(&name))
                        }
                    }
                }
                return Ok(());
            }
            "append" | "read" if !value.is_bool() => {
                return Err("must be true, false or a list of shards and streams");
            }
            "cursors" if !value.is_bool() => {
                let names = list(value, |it| {
                    Some(it.as_str()?.to_owned()).filter(|it| !it.is_empty())
                });
                for name in names.ok_or("must be true, false or a list of cursors and groups")? {
                    let cursor = cursor_of_group(&name);
                    // Spaces and commas separate rights, and no name may steer a terminal.
                    let is_plain = name.bytes().all(|it| it.is_ascii_graphic() && it != b',');
                    let shown = if is_plain { name } else { cursor.to_string() };
                    self.add(Need::Cursor(Some(cursor)), shown);
                }
                return Ok(());
            }
            "cursors" => Need::Cursor(None),
            "append" => Need::Append(None),
            "read" => Need::Read(None),
            "status" => Need::Status,
            "control" => Need::Control,
            "mirror" => Need::Mirror,
            _ => return Err("is not a key of a name"),
        };
        if value.as_bool().ok_or("must be true or false")? {
            self.rights.insert(right);
        }
        Ok(())
    }
}

/// Enough of a text to find it, and too little to use it if it is a token.
fn start_of(text: &str) -> String {
    text.chars().take(16).collect()
}

fn list<T>(value: &Value, one: fn(&Value) -> Option<T>) -> Option<Vec<T>> {
    value.as_array()?.iter().map(one).collect()
}

fn token(value: &Value) -> Option<Identity> {
    let text = value.as_str()?.to_ascii_lowercase();
    let digits = text.strip_prefix(HASH_PREFIX)?;
    let fits = digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    fits.then_some(Identity::Token(text))
}

fn certificate(value: &Value) -> Option<Identity> {
    let name = value.as_str()?.trim_end_matches('.');
    rustls::pki_types::DnsName::try_from(name).ok()?;
    Some(Identity::Certificate(name.to_ascii_lowercase()))
}

fn cluster(value: &Value) -> Option<Identity> {
    let id = u32::try_from(value.as_integer()?).ok()?;
    (id > 0).then_some(Identity::Cluster(id))
}

/// What a right to append or read covers.
enum Target {
    Shard(u16),
    Stream(Box<StreamName>),
}

fn shard_or_stream(value: &Value) -> Option<Target> {
    let Some(text) = value.as_str() else {
        return shard(value).map(Target::Shard);
    };
    let name = text
        .strip_prefix(STREAM_PREFIX)
        .or(Some(text).filter(|it| !is_number(it)));
    Some(Target::Stream(StreamName::new(name?)?.into()))
}

/// A stream's name as a list of rights has it.
pub fn in_list(name: &StreamName) -> String {
    let prefix = if is_number(name.as_str()) {
        STREAM_PREFIX
    } else {
        ""
    };
    format!("{prefix}{name}")
}

fn shard(value: &Value) -> Option<u16> {
    let shard = u16::try_from(value.as_integer()?).ok()?;
    (usize::from(shard) < MAX_SHARDS).then_some(shard)
}

/// All names of a file.
#[derive(Debug, Default)]
pub struct Rules {
    names: BTreeMap<String, Arc<Rule>>,
    known: BTreeMap<Identity, Arc<Rule>>,
    own_user: Arc<Rule>,
    digest: String,
    clients_digest: String,
}

const FORM: &str = "a name is a table such as [billing], with the keys tokens, certificates, \
                    clusters, append, read, cursors, status, control and mirror; \
                    `millrace token new` writes one";

impl Rules {
    /// Parses a file.
    pub fn parse(bytes: &[u8]) -> Result<Rules, Unusable> {
        let text = std::str::from_utf8(bytes);
        let text = text.map_err(|_| Unusable::new("it is not UTF-8", "save it as UTF-8"))?;
        let table: Table = text.parse().map_err(|error: toml::de::Error| {
            let before = &bytes[..error.span().map_or(0, |span| span.start.min(bytes.len()))];
            let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
            let why = format!("line {line} is not TOML: {}", error.message());
            Unusable::new(why, "correct that line")
        })?;
        let mut rules = Rules::default();
        for (name, keys) in &table {
            let added = rules.add(name, keys);
            added.map_err(|why| Unusable::new(why, FORM))?;
        }
        rules.own_user = Rule::of_own_user(rules.anonymous().map(|it| &**it)).into();
        rules.digest = digest_of(rules.all());
        rules.clients_digest = digest_of(rules.all().filter(|it| it.allows(Need::Any)));
        Ok(rules)
    }

    /// Parses a file that a node is to use.
    pub fn parse_for_node(bytes: &[u8]) -> Result<Rules, Unusable> {
        let rules = Rules::parse(bytes)?;
        // An empty file is more often a failed copy than a wish to refuse everybody.
        let fix = "add one with `millrace token new`; a line [anonymous] alone refuses everybody";
        if rules.names.is_empty() {
            return Err(Unusable::new("it has no names", fix));
        }
        Ok(rules)
    }

    /// Eight hex digits that tell different rules apart. Comments and order do not count.
    pub fn digest(&self) -> &str {
        &self.digest
    }

    /// The same without the names that only mirror.
    pub fn clients_digest(&self) -> &str {
        &self.clients_digest
    }

    fn add(&mut self, name: &str, keys: &Value) -> Result<(), String> {
        let good = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        if !(1..=NAME_BYTES).contains(&name.len()) || !name.bytes().all(good) || name == UNKNOWN {
            let start = start_of(name);
            return Err(format!(
                "the name that begins with {start:?} must be 1 to {NAME_BYTES} letters, digits, _ \
                 and -, and not `{UNKNOWN}`"
            ));
        }
        let mut rule = Rule {
            name: name.to_owned(),
            ..Rule::default()
        };
        for (key, value) in keys.as_table().ok_or(format!("{name} is not a table"))? {
            let taken = rule.take(key, value);
            taken.map_err(|rule| format!("in [{name}], {:?} {rule}", start_of(key)))?;
        }
        if name == ANONYMOUS && !rule.identities.is_empty() {
            return Err(format!(
                "[{name}] is for callers without token or certificate"
            ));
        }
        let rule = Arc::new(rule);
        for identity in &rule.identities {
            let other = self.known.insert(identity.clone(), rule.clone());
            if let Some(other) = other.filter(|other| other.name != name) {
                let other = &other.name;
                return Err(format!(
                    "[{name}] and [{other}] share a token, certificate or cluster"
                ));
            }
        }
        self.names.insert(name.to_owned(), rule);
        Ok(())
    }

    /// Every name, in order.
    pub fn all(&self) -> impl Iterator<Item = &Rule> {
        self.names.values().map(|rule| &**rule)
    }

    /// Every token, as if it were granted.
    pub fn tokens(&self) -> Vec<Grant> {
        let grant = |(identity, rule): (&Identity, &Arc<Rule>)| match identity {
            Identity::Token(hash) => Some(Grant {
                hash: hash.clone(),
                name: rule.name.clone(),
                rights: rule.text(),
                ..Grant::default()
            }),
            _ => None,
        };
        self.known.iter().filter_map(grant).collect()
    }

    /// The name that an identity belongs to.
    pub fn of(&self, identity: &Identity) -> Option<&Arc<Rule>> {
        self.known.get(identity)
    }

    /// The rights of callers without a name.
    pub fn anonymous(&self) -> Option<&Arc<Rule>> {
        self.names.get(ANONYMOUS)
    }

    /// The rights of the node's own user, if that user shows no name.
    pub(super) fn own_user(&self) -> &Arc<Rule> {
        &self.own_user
    }
}

/// Nodes of different versions compare digests, so the hashed text must not change.
fn digest_of<'a>(rules: impl Iterator<Item = &'a Rule>) -> String {
    let mut lines = BTreeSet::new();
    for rule in rules {
        let identities = rule.identities.iter().map(|identity| match identity {
            Identity::Token(hash) => hash.clone(),
            Identity::Certificate(name) => format!("certificate:{name}"),
            Identity::Cluster(id) => format!("cluster:{id}"),
        });
        let rights = rule.rights().map(|right| match right {
            Need::Append(Some(shard)) | Need::Read(Some(shard)) => {
                format!("{}:{shard}", right.name())
            }
            Need::Cursor(Some(name)) | Need::AppendTo(name) | Need::ReadFrom(name) => {
                format!("{}:{name}", right.name())
            }
            _ => right.name().to_owned(),
        });
        let facts = identities.chain(rights);
        lines.extend(facts.map(|fact| format!("{} {fact}\n", rule.name)));
    }
    hex(&Sha256::digest(lines.into_iter().collect::<String>())[..4])
}

#[cfg(test)]
#[path = "rules_tests.rs"]
mod tests;
