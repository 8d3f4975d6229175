//! The raw configuration, as parsed from the file, flags and environment.
//!
//! Every field is optional here. `check.rs` reports missing and out-of-range values, because it can
//! name the key and the fix. `source.rs` refuses unknown keys in a file. `forward.rs` parses
//! `[[forward]]` key by key.

use serde::Deserialize;
use serde::de::{Deserializer, Error, SeqAccess, Unexpected, Visitor};
use std::fmt;

/// An integer of any size, as written. `check.rs` checks the range, so the error can name the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Whole {
    /// An integer within TOML's 64-bit range.
    Held(i64),
    /// The digits of an integer outside that range.
    Beyond(String),
}

/// Whether a text is a whole number that TOML cannot hold.
pub(super) fn is_beyond(text: &str) -> bool {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    number && text.parse::<i64>().is_err()
}

impl fmt::Display for Whole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Whole::Held(number) => number.fmt(f),
            Whole::Beyond(digits) => f.write_str(digits),
        }
    }
}

impl<'de> Deserialize<'de> for Whole {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Whole, D::Error> {
        struct Number;
        impl Visitor<'_> for Number {
            type Value = Whole;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a whole number")
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<Whole, E> {
                Ok(Whole::Held(number))
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Whole, E> {
                if is_beyond(text) {
                    return Ok(Whole::Beyond(text.to_owned()));
                }
                Err(E::invalid_type(Unexpected::Str(text), &self))
            }
        }
        from.deserialize_any(Number)
    }
}

/// A number of bytes, which may be written with a unit.
pub(super) struct Size(pub(super) Whole);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Size, D::Error> {
        let text = match toml::Value::deserialize(from)? {
            toml::Value::Integer(bytes) => return Ok(Size(Whole::Held(bytes))),
            toml::Value::String(text) if is_beyond(&text) => return Ok(Size(Whole::Beyond(text))),
            toml::Value::String(text) => text,
            other => other.to_string(),
        };
        let bytes = super::size::parse(&text).map_err(D::Error::custom)?;
        let whole = i64::try_from(bytes).map_or(Whole::Beyond(text), Whole::Held);
        Ok(Size(whole))
    }
}

fn size<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Whole>, D::Error> {
    Ok(Some(Size::deserialize(from)?.0))
}

/// One path, or a list of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Paths(pub(super) Vec<String>);

impl<'de> Deserialize<'de> for Paths {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Paths, D::Error> {
        struct List;
        impl<'de> Visitor<'de> for List {
            type Value = Paths;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a path, or a list of two")
            }

            fn visit_str<E: Error>(self, path: &str) -> Result<Paths, E> {
                Ok(Paths(vec![path.to_owned()]))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Paths, A::Error> {
                let mut paths = Vec::new();
                while let Some(path) = list.next_element()? {
                    paths.push(path);
                }
                Ok(Paths(paths))
            }
        }
        from.deserialize_any(List)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Document {
    pub(super) node: Node,
    pub(super) cluster: Cluster,
    pub(super) cores: Cores,
    pub(super) log: Log,
    pub(super) link: Link,
    pub(super) star: Star,
    pub(super) tls: Tls,
    pub(super) access: Access,
    pub(super) bucket: Bucket,
    pub(super) kafka: Kafka,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Node {
    pub(super) id: Option<Whole>,
    pub(super) data_dir: Option<String>,
    pub(super) allow_tmpfs: Option<bool>,
    pub(super) address: Option<String>,
    pub(super) admin: Option<String>,
    pub(super) admin_control: Option<bool>,
    pub(super) log: Option<String>,
    #[serde(deserialize_with = "size")]
    pub(super) memory_bytes: Option<Whole>,
    pub(super) max_clients: Option<Whole>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Cluster {
    pub(super) id: Option<Whole>,
    pub(super) kind: Option<String>,
    pub(super) shards: Option<Whole>,
    pub(super) stream_shards: Option<Whole>,
    pub(super) copies: Option<Whole>,
    pub(super) join: Option<bool>,
    pub(super) election: Option<bool>,
    pub(super) election_timeout_ms: Option<Whole>,
    pub(super) crash_wait_s: Option<Whole>,
    pub(super) secret_file: Option<Paths>,
    pub(super) nodes: Vec<NodeEntry>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeEntry {
    pub(super) id: Whole,
    pub(super) address: String,
    pub(super) rack: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Cores {
    pub(super) count: Option<Whole>,
    pub(super) cpus: Option<Vec<Whole>>,
    pub(super) spin_us: Option<Whole>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Log {
    #[serde(deserialize_with = "size")]
    pub(super) segment_bytes: Option<Whole>,
    #[serde(deserialize_with = "size")]
    pub(super) max_block_bytes: Option<Whole>,
    pub(super) max_block_records: Option<Whole>,
    pub(super) write_depth: Option<Whole>,
    pub(super) batch_timeout_ms: Option<Whole>,
    pub(super) checkpoint_interval_ms: Option<Whole>,
    pub(super) sync: Option<String>,
    pub(super) retention: Option<String>,
    #[serde(deserialize_with = "size")]
    pub(super) retention_bytes: Option<Whole>,
    pub(super) retention_age_s: Option<Whole>,
    #[serde(deserialize_with = "size")]
    pub(super) scrub_bytes_per_s: Option<Whole>,
    pub(super) scrub_interval_s: Option<Whole>,
    pub(super) pack: Option<bool>,
    pub(super) journal: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Link {
    pub(super) preset: Option<String>,
    pub(super) initial_credit: Option<Whole>,
    #[serde(deserialize_with = "size")]
    pub(super) initial_credit_bytes: Option<Whole>,
    pub(super) max_batch_size: Option<Whole>,
    #[serde(deserialize_with = "size")]
    pub(super) max_batch_bytes: Option<Whole>,
    #[serde(deserialize_with = "size")]
    pub(super) catch_up_bytes_per_s: Option<Whole>,
    pub(super) rpc_timeout_ms: Option<Whole>,
    pub(super) retry_backoff_ms: Option<Whole>,
    pub(super) zero_copy: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Bucket {
    pub(super) name: Option<String>,
    pub(super) stream: Option<String>,
    pub(super) listen: Option<String>,
    pub(super) token_file: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Star {
    pub(super) origin: Option<Whole>,
    pub(super) join: Option<Vec<String>>,
    pub(super) lease_ms: Option<Whole>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Tls {
    pub(super) mode: Option<String>,
    pub(super) clients: Option<String>,
    pub(super) cert_file: Option<String>,
    pub(super) key_file: Option<String>,
    pub(super) node_ca_file: Option<String>,
    pub(super) client_ca_file: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Access {
    pub(super) file: Option<String>,
    pub(super) insecure: Option<bool>,
    pub(super) own_user: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Kafka {
    pub(super) listen: Option<String>,
    pub(super) advertise: Option<String>,
    pub(super) threads: Option<Whole>,
    #[serde(deserialize_with = "size")]
    pub(super) memory_bytes: Option<Whole>,
    pub(super) auto_create_shards: Option<Whole>,
    pub(super) retention_age_s: Option<Whole>,
}
