//! `[[forward]]`: the tasks that send records of this node's bucket to other stores.
//!
//! Defines [`Forward`] and validates its keys. `crates/forward/src/rules/filter.rs` checks the
//! contents of `entries` and `when`. Tasks can be configured only in the file. Read `source.rs`
//! next, which finds their line numbers.

use super::address::is_host_name;
use super::bucket::{ip, is_name, no_bucket, path};
use super::check::{Checked, missing, or};
use super::file::{Size, Whole};
use super::keys::FORWARD;
use super::{ConfigError, Source};
use millrace_wire::limits;
use millrace_wire::names::StreamName;
use serde::de::DeserializeOwned;
use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;
use toml::{Table, Value};

/// One `[[forward]]`.
#[derive(Clone, Debug)]
pub struct Forward {
    /// Names the task in commands and metrics, and its ring files.
    pub name: String,
    /// The stream that it sends; none for that of the bucket.
    pub stream: Option<StreamName>,
    /// The target: scheme, host, port and path prefix, without a slash at the end.
    pub url: String,
    /// The bucket at the target.
    pub bucket: String,
    /// The file of the token that the target asks for.
    pub token_file: Option<PathBuf>,
    /// Patterns of the entry names (record keys) to send, as written; empty: all.
    pub entries: Vec<String>,
    /// The condition on labels, as written; empty: none.
    pub when: String,
    /// Prefix of entry names at the target, without the separating slash; may be empty.
    pub prefix: String,
    /// Maximum records queued per entry. A queue holds references to records in the log.
    pub capacity: u32,
    /// Whether it queues and sends.
    pub mode: Mode,
    /// Maximum send rate, bytes per second; 0 for no limit.
    pub max_bytes_per_s: u64,
    /// Certificate file of a private CA that may have signed the target's certificate.
    pub ca_file: Option<PathBuf>,
    /// Whether the token may travel unencrypted to another machine.
    pub insecure_http: bool,
}

impl Forward {
    /// Whether a connection to `host`, the target or a proxy, would show the token to the network
    /// although the task does not allow that.
    pub fn exposes_token_at(&self, host: &str) -> bool {
        let is_plain = self.token_file.is_some() && self.url.starts_with("http://");
        is_plain && !self.insecure_http && !ip(host).is_some_and(|ip| ip.is_loopback())
    }
}

/// `mode` of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Queues new records and sends them.
    Enabled,
    /// Queues new records and sends nothing.
    Paused,
    /// Ignores new records.
    Disabled,
}

impl Mode {
    /// The value as written in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Enabled => "enabled",
            Mode::Paused => "paused",
            Mode::Disabled => "disabled",
        }
    }
}

/// The keys of a task, in the order in which they are printed.
pub(super) const KEYS: [&str; 13] = [
    "name",
    "stream",
    "url",
    "bucket",
    "token_file",
    "entries",
    "when",
    "prefix",
    "capacity",
    "mode",
    "max_bytes_per_s",
    "ca_file",
    "insecure_http",
];

/// The keys of a task that are paths.
pub(super) const PATHS: [&str; 2] = ["token_file", "ca_file"];

/// One `[[forward]]` as it is written.
#[derive(Clone, Debug)]
pub(super) struct Task {
    /// The keys of the task. Unknown keys have been refused already.
    pub(super) table: Table,
    /// The file and line of the task, for errors.
    pub(super) source: Source,
}

/// The full name of a task's key, for error messages. Tasks are counted from 0.
pub(super) fn full_name(index: usize, key: &str) -> String {
    format!("{FORWARD}[{index}].{key}")
}

pub(super) fn check(tasks: &[Task], has_bucket: bool) -> Checked<Vec<Forward>> {
    let (count, most) = (tasks.len(), limits::FORWARD_TASKS);
    if count > 0 && !has_bucket {
        return Err(no_bucket(FORWARD, &format!("{count} task(s)")));
    }
    if count > most {
        let rule = format!("a node has at most {most} tasks");
        let fix = "remove or merge tasks";
        return Err(ConfigError::new(FORWARD, count, rule, fix));
    }
    let mut finished: Vec<Forward> = Vec::new();
    for (index, task) in tasks.iter().enumerate() {
        let table = &task.table;
        let task = Reader { index, table }.task()?;
        if let Some(other) = finished.iter().position(|other| other.name == task.name) {
            let keys = format!(
                "{} and {}",
                full_name(other, "name"),
                full_name(index, "name")
            );
            let rule = "two tasks have the same name and would share queue files";
            return Err(ConfigError::new(
                keys,
                task.name,
                rule,
                "name each task once",
            ));
        }
        finished.push(task);
    }
    Ok(finished)
}

/// Reads the keys of one task, and names them in refusals.
struct Reader<'a> {
    index: usize,
    table: &'a Table,
}

impl Reader<'_> {
    fn task(&self) -> Checked<Forward> {
        let url = self.url()?;
        let capacity = self.number(
            "capacity",
            limits::FORWARD_CAPACITY,
            1,
            limits::FORWARD_CAPACITY_MAX,
        )?;
        let stream: Option<String> = self.get("stream")?;
        let stream = stream.map(|it| super::bucket::stream(&full_name(self.index, "stream"), &it));
        let task = Forward {
            name: self.name()?,
            stream: stream.transpose()?,
            bucket: self.bucket()?,
            token_file: self.path("token_file")?,
            entries: self.get("entries")?.unwrap_or_default(),
            when: self.when()?,
            prefix: self.prefix()?,
            capacity: capacity as u32,
            mode: self.mode()?,
            max_bytes_per_s: self.size("max_bytes_per_s", limits::FORWARD_BYTES_PER_S_MAX)?,
            ca_file: self.ca_file(&url)?,
            insecure_http: self.get("insecure_http")?.unwrap_or(false),
            url,
        };
        let address = task.url.split('/').nth(2).unwrap_or_default();
        if task.exposes_token_at(host_and_port(address).0) {
            let rule = "http:// would send the token of token_file unencrypted to another machine";
            let fix = "write https://, or set insecure_http = true in this task if the network \
                       itself is encrypted, as a VPN is";
            return self.refused("url", format!("{:?}", task.url), rule, fix);
        }
        Ok(task)
    }

    fn refused<T>(&self, key: &str, value: impl fmt::Display, rule: &str, fix: &str) -> Checked<T> {
        Err(ConfigError::new(
            full_name(self.index, key),
            value,
            rule,
            fix,
        ))
    }

    /// The value of a key, if it is set.
    fn get<T: DeserializeOwned>(&self, key: &str) -> Checked<Option<T>> {
        let Some(value) = self.table.get(key) else {
            return Ok(None);
        };
        value.clone().try_into().map(Some).or_else(|error| {
            let fix = match key {
                "entries" => "write a list, for example [\"camera-*\"]",
                _ => "correct or remove it",
            };
            self.refused(key, shown(key, value), error.message(), fix)
        })
    }

    fn needed(&self, key: &str, fix: &str) -> Checked<String> {
        let value = self.get(key)?;
        value.ok_or_else(|| missing(&full_name(self.index, key), fix))
    }

    fn number(&self, key: &str, default: u64, least: u64, most: u64) -> Checked<u64> {
        let value: Option<Whole> = self.get(key)?;
        or(&full_name(self.index, key), &value, default, least, most)
    }

    /// Bytes; 0 if the key is not set.
    fn size(&self, key: &str, most: u64) -> Checked<u64> {
        let value = self.get::<Size>(key)?.map(|it| it.0);
        or(&full_name(self.index, key), &value, 0, 0, most)
    }

    fn path(&self, key: &str) -> Checked<Option<PathBuf>> {
        let text: Option<String> = self.get(key)?;
        path(&full_name(self.index, key), text.as_deref())
    }

    fn name(&self) -> Checked<String> {
        let name = self.needed("name", "name the task, for example \"copy-to-cloud\"")?;
        let most = limits::FORWARD_NAME_BYTES;
        if is_name(&name) && name.len() <= most {
            return Ok(name);
        }
        let rule = format!("must be 1 to {most} letters, digits, _ and -");
        let fix = "write for example \"copy-to-cloud\"";
        self.refused("name", format!("{name:?}"), &rule, fix)
    }

    fn url(&self) -> Checked<String> {
        const EXAMPLE: &str = "write for example \"https://central.example:8383\"";
        let url = self.needed("url", EXAMPLE)?;
        let shown = format!("{url:?}");
        let refused = |rule, fix| self.refused("url", shown_url(&shown), rule, fix);
        if url.contains('@') {
            let rule = "must hold no user name and no password";
            let fix = "write the target's token into a file, and set token_file to its path";
            return refused(rule, fix);
        }
        if url.contains(['?', '#']) {
            let rule = "must hold no query and no fragment";
            let fix = "remove what begins with ? or #; for a token there is token_file";
            return refused(rule, fix);
        }
        let mut schemes = ["https://", "http://"].into_iter();
        let Some(rest) = schemes.find_map(|scheme| url.strip_prefix(scheme)) else {
            return refused("must begin with https:// or http://", EXAMPLE);
        };
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if path.contains("/api/v1") {
            let rule = "must end before /api/v1";
            return refused(
                rule,
                "remove that part, and set bucket to the name of the bucket",
            );
        }
        if !is_host(host) || !path.bytes().all(is_of_path) {
            return refused("must be a host, with a port and a path if needed", EXAMPLE);
        }
        Ok(url.trim_end_matches('/').to_owned())
    }

    fn bucket(&self) -> Checked<String> {
        let bucket = self.needed("bucket", "name the bucket at the target")?;
        if is_name(&bucket) {
            return Ok(bucket);
        }
        let rule = "must be letters, digits, _ and -";
        let fix = "write the bucket's name at the target";
        self.refused("bucket", format!("{bucket:?}"), rule, fix)
    }

    fn when(&self) -> Checked<String> {
        let when: String = self.get("when")?.unwrap_or_default();
        let most = limits::FORWARD_WHEN_BYTES;
        if when.len() <= most {
            return Ok(when);
        }
        let value = format!("({} bytes)", when.len());
        let rule = format!("has at most {most} bytes");
        self.refused("when", value, &rule, "write a shorter condition")
    }

    fn prefix(&self) -> Checked<String> {
        let prefix: String = self.get("prefix")?.unwrap_or_default();
        if prefix.is_empty() || prefix.split('/').all(is_name) {
            return Ok(prefix);
        }
        let rule = "must be letters, digits, _ and -, in parts divided by single slashes";
        let fix = "write for example \"robot-7\", without a slash at either end";
        self.refused("prefix", format!("{prefix:?}"), rule, fix)
    }

    fn mode(&self) -> Checked<Mode> {
        let Some(text) = self.get::<String>("mode")? else {
            return Ok(Mode::Enabled);
        };
        let mut modes = [Mode::Enabled, Mode::Paused, Mode::Disabled].into_iter();
        let rule = "must be \"enabled\", \"paused\" or \"disabled\"";
        match modes.find(|mode| mode.name() == text) {
            Some(mode) => Ok(mode),
            None => self.refused("mode", format!("{text:?}"), rule, "write one of them"),
        }
    }

    fn ca_file(&self, url: &str) -> Checked<Option<PathBuf>> {
        let file = self.path("ca_file")?;
        if let Some(file) = &file
            && !url.starts_with("https://")
        {
            let keys = format!("ca_file and {}", full_name(self.index, "url"));
            let value = format!("{} and {url}", file.display());
            let rule = "only https has certificates to check";
            return self.refused(&keys, value, rule, "write https:// or remove ca_file");
        }
        Ok(file)
    }
}

fn host_and_port(text: &str) -> (&str, &str) {
    match text.rsplit_once(':') {
        // A colon inside brackets belongs to an IPv6 address.
        Some((host, port)) if !text.ends_with(']') => (host, port),
        _ => (text, "443"),
    }
}

/// Whether this is a host by name or address, with or without a port.
fn is_host(text: &str) -> bool {
    let (host, port) = host_and_port(text);
    let digits = port.bytes().all(|byte| byte.is_ascii_digit());
    let is_port = digits && port.parse::<u16>().is_ok_and(|port| port > 0);
    let inner = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let is_host = match inner {
        Some(ip) => ip.parse::<Ipv6Addr>().is_ok(),
        None => is_host_name(host),
    };
    is_port && is_host
}

/// Whether RFC 3986 allows a byte in a URL path. `@` is excluded.
fn is_of_path(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte)
}

/// The URL for display, or a placeholder if it may hold a password or a query with a token.
fn shown_url(url: &str) -> &str {
    if url.contains(['@', '?', '#']) {
        "(not shown)"
    } else {
        url
    }
}

/// A task as one line of TOML, with the defaults that matter.
pub(super) fn text(table: &Table) -> String {
    let default = |key: &str| match key {
        "capacity" => Some(limits::FORWARD_CAPACITY.to_string()),
        "mode" => Some(quoted(Mode::Enabled.name())),
        _ => None,
    };
    let pair = |key: &&str| {
        let written = table.get(*key).map(|value| shown(key, value));
        let value = written.or_else(|| default(key))?;
        Some(format!("{key} = {value}"))
    };
    let pairs: Vec<String> = KEYS.iter().filter_map(pair).collect();
    format!("{{ {} }}", pairs.join(", "))
}

/// The value of a key as TOML in one line, without what may be secret.
fn shown(key: &str, value: &Value) -> String {
    let text = one_line(value);
    match key {
        "url" => shown_url(&text).to_owned(),
        _ => text,
    }
}

/// A value as one line of TOML. The `toml` crate would write some strings on several lines.
fn one_line(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(values) => {
            let values: Vec<String> = values.iter().map(one_line).collect();
            format!("[{}]", values.join(", "))
        }
        other => other.to_string(),
    }
}

/// A JSON string is also a valid TOML string, except for the character 7F.
fn quoted(text: &str) -> String {
    let text = serde_json::Value::from(text).to_string();
    text.replace('\u{7f}', "\\u007f")
}

#[cfg(test)]
#[path = "forward_tests.rs"]
mod tests;
