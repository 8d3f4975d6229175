//! `[bucket]`: this node's keyed records, grouped into one *entry* per key, and their HTTP API.
//!
//! Defines and validates [`Bucket`]. The bucket has its own subdirectory, so its name must not
//! clash with another name in the data directory. Its listen address must be free on this node.
//! Read `forward.rs` next, for the tasks that forward the bucket's records.

use super::address::split_address;
use super::check::{Checked, no_home};
use super::{ConfigError, Node, file};
use millrace_wire::limits;
use millrace_wire::names::StreamName;
use millrace_wire::streams::DEFAULT;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

/// `[bucket]`.
#[derive(Clone, Debug)]
pub struct Bucket {
    /// Names the bucket in the API, and its folder in the data directory.
    pub name: String,
    /// The stream that the API serves.
    pub stream: StreamName,
    /// Host and port of its HTTP API; `None` disables the API.
    pub listen: Option<String>,
    /// The file of the token that clients of the API send; none: they need no token.
    pub token_file: Option<PathBuf>,
}

/// Where the API listens by default: only programs on this machine reach it.
const LISTEN: &str = "127.0.0.1:8383";

/// Reserved names in the data directory, besides the directories of logs and disk checks. Names
/// with a dot, such as `node.toml`, are never valid bucket names.
const TAKEN: [&str; 3] = ["lock", "salvaged", "spare"];

pub(super) fn check(
    file: &file::Bucket,
    node: &Node,
    cores: usize,
    has_rules: bool,
) -> Checked<Option<Bucket>> {
    let token_file = path("bucket.token_file", file.token_file.as_deref())?;
    let Some(name) = &file.name else {
        let token_file = token_file.map(|path| path.display().to_string());
        let set = [
            ("bucket.stream", file.stream.clone()),
            ("bucket.listen", file.listen.clone()),
            ("bucket.token_file", token_file),
        ];
        let set = set.into_iter().find_map(|(key, value)| Some((key, value?)));
        return set.map_or(Ok(None), |(key, value)| Err(no_bucket(key, &value)));
    };
    check_name(name)?;
    let listen = file.listen.as_deref().unwrap_or(LISTEN);
    let listen = (listen != "off").then_some(listen);
    if let Some(listen) = listen {
        let (host, _) = split_address("bucket.listen", listen)?;
        if token_file.is_none() && !has_rules && !ip(host).is_some_and(|ip| ip.is_loopback()) {
            let keys = "bucket.listen and bucket.token_file";
            let value = format!("{listen} and (not set)");
            let rule = "other machines can reach this address, and no token protects it";
            let fix = "write a token into a file and set bucket.token_file to its path, set \
                       access.file, or listen on 127.0.0.1";
            return Err(ConfigError::new(keys, value, rule, fix));
        }
        port_is_free("bucket.listen", listen, node, cores)?;
    }
    Ok(Some(Bucket {
        name: name.clone(),
        stream: stream("bucket.stream", file.stream.as_deref().unwrap_or(DEFAULT))?,
        listen: listen.map(str::to_owned),
        token_file,
    }))
}

impl Bucket {
    /// The folder in the data directory for a stream's index and queues.
    pub fn folder_of(&self, stream: StreamName) -> String {
        match stream.as_str() {
            DEFAULT => self.name.clone(),
            _ => format!("{}.{}", self.name, stream.stored()),
        }
    }
}

pub(super) fn stream(key: &str, text: &str) -> Checked<StreamName> {
    let fix = "name one that `millrace stream list` shows, or will show";
    let refused = || ConfigError::new(key, format!("{text:?}"), StreamName::RULE, fix);
    StreamName::new(text).ok_or_else(refused)
}

/// The error for a key that requires a bucket.
pub(super) fn no_bucket(key: &str, value: &str) -> ConfigError {
    let keys = format!("{key} and bucket.name");
    let value = format!("{value} and (not set)");
    let rule = "this node has no bucket, because bucket.name is not set";
    let fix = "set bucket.name, for example to \"edge\"";
    ConfigError::new(keys, value, rule, fix)
}

/// The path of a file; an empty one means that there is none.
pub(super) fn path(key: &str, text: Option<&str>) -> Checked<Option<PathBuf>> {
    let Some(text) = text.filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    no_home(key, text)?;
    Ok(Some(text.into()))
}

/// Whether `text` is valid as a bucket name, a task name or one `/`-separated part of an entry
/// name.
pub(super) fn is_name(text: &str) -> bool {
    let known = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    !text.is_empty() && text.bytes().all(known)
}

fn check_name(name: &str) -> Checked<()> {
    let refused = |rule: String| {
        let fix = "choose another name, for example \"edge\"";
        Err(ConfigError::new(
            "bucket.name",
            format!("{name:?}"),
            rule,
            fix,
        ))
    };
    let most = limits::BUCKET_NAME_BYTES;
    if !is_name(name) || name.len() > most {
        return refused(format!("must be 1 to {most} letters, digits, _ and -"));
    }
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_log = name
        .split_once('-')
        .is_some_and(|(origin, shard)| is_number(origin) && is_number(shard));
    if is_log || name.starts_with("disk-check-") || TAKEN.contains(&name) {
        let rule = "the node uses this name itself in its data directory";
        return refused(rule.to_owned());
    }
    Ok(())
}

/// Checks that the port of the key `own` is neither a core's port nor the admin port.
pub(super) fn port_is_free(own: &str, listen: &str, node: &Node, cores: usize) -> Checked<()> {
    let (host, port) = split_address(own, listen)?;
    let admin = node.admin.as_deref().map(|admin| ("node.admin", admin, 1));
    let taken = [Some(("node.address", node.address.as_str(), cores)), admin];
    for (key, address, count) in taken.into_iter().flatten() {
        let (other, first) = split_address(key, address)?;
        let ports = usize::from(first)..usize::from(first) + count;
        if meet(host, other) && ports.contains(&usize::from(port)) {
            let keys = format!("{own} and {key}");
            let value = format!("{listen} and {address}");
            let rule = match key {
                "node.admin" => "two ports need two addresses".to_owned(),
                _ => format!("the node listens on port..port+{cores} (cores.count) itself"),
            };
            let fix = format!("choose another port for {own}, or \"off\"");
            return Err(ConfigError::new(keys, value, rule, fix));
        }
    }
    Ok(())
}

/// Whether ports on two hosts can collide, judging by the host names.
fn meet(one: &str, other: &str) -> bool {
    let ips = [ip(one), ip(other)];
    let any = ips.iter().flatten().any(IpAddr::is_unspecified);
    one == other || any || ips[0].is_some() && ips[0] == ips[1]
}

pub(super) fn ip(host: &str) -> Option<IpAddr> {
    match host {
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        _ => host.trim_matches(['[', ']']).parse().ok(),
    }
}
