//! Merges flags, environment, file and preset, and records the source of each value.
//!
//! The layers merge into one TOML table, so parsing and errors are the same for every source. If a
//! key has an alias, the name set in the higher layer wins. `check.rs` validates the result.

use super::file::{Document, is_beyond};
use super::forward::{self, Task};
use super::keys::{
    FAULT_VARIABLES, FORWARD, KEYS, Key, NODES, OTHER_VARIABLES, nearest, shown, variable,
};
use super::paths::{IsUsed, holds_data, place};
use super::{Config, ConfigError, Source, Value, check, presets, source};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use toml::Table;

/// What the command line says.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// The file, if any.
    pub file: Option<PathBuf>,
    /// Keys with their values as text, as in `--set log.sync=none`.
    pub set: Vec<(String, String)>,
    /// `ID=HOST:PORT` of every node; empty: as in the file.
    pub nodes: Vec<String>,
}

/// Two keys for the same setting.
const NAMES_OF_ONE: [&str; 2] = ["log.max_block_records", "link.max_batch_size"];

/// Loads the configuration: flags over `environment` over the file over the preset over defaults.
pub fn load(
    overrides: &Overrides,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<Config, ConfigError> {
    let layers = lay_all(overrides, environment)?;
    let document = layers.document()?;
    let mut config = check::config(document, &layers.tasks)?;
    config.values = layers.values(Some(&config));
    Ok(config)
}

/// Every key with its value and its source, even if the configuration is invalid.
pub fn list(
    overrides: &Overrides,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<Vec<Value>, ConfigError> {
    Ok(lay_all(overrides, environment)?.values(None))
}

fn lay_all(
    overrides: &Overrides,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<Layers, ConfigError> {
    let mut layers = Layers::default();
    if let Some(path) = &overrides.file {
        let written = source::read(path)?;
        (layers.table, layers.sources) = (written.table, written.sources);
        layers.tasks = written.tasks;
    }
    for (name, text) in environment {
        if let Some(key) = key_of_variable(&name, &text)? {
            layers.lay(key, scalar(&text), Source::Environment(name))?;
        }
    }
    for (name, text) in &overrides.set {
        if name == NODES {
            return Err(no_scalar(&format!("--set {NODES}"), text));
        }
        if name.starts_with(FORWARD) {
            return Err(no_task(&format!("--set {name}")));
        }
        layers.lay(known_key(name, text)?, scalar(text), Source::Flag)?;
    }
    if !overrides.nodes.is_empty() {
        layers.lay(NODES, nodes(&overrides.nodes)?, Source::Flag)?;
    }
    layers.lay_preset()?;
    layers.place_paths(overrides.file.as_deref())?;
    Ok(layers)
}

/// The key of this name, or an error that names the nearest one. `text` is its value.
pub(crate) fn known_key(name: &str, text: &str) -> Result<&'static str, ConfigError> {
    let known = KEYS.iter().map(|key| key.name);
    let found = known.clone().find(|key| *key == name);
    found.ok_or_else(|| unknown(name, text, nearest(name, known)))
}

#[derive(Debug, Default)]
struct Layers {
    table: Table,
    sources: BTreeMap<&'static str, Source>,
    /// The tasks of the file; no other layer has any.
    tasks: Vec<Task>,
}

impl Layers {
    /// Makes the relative paths of the file absolute.
    fn place_paths(&mut self, file: Option<&Path>) -> Result<(), ConfigError> {
        let Some(folder) = file.and_then(Path::parent) else {
            return Ok(());
        };
        let ids = ["node.id", "cluster.id"].map(|name| lookup(&self.table, name).cloned());
        let [node, cluster] = ids;
        let holds_data = |path: &Path| holds_data(path, node.as_ref(), cluster.as_ref());
        // No release looked for the other files below the working directory (see `paths.rs`).
        let never = |_: &Path| false;
        let is_used: [(&str, IsUsed<'_>); 8] = [
            ("node.data_dir", &holds_data),
            ("cluster.secret_file", &Path::exists),
            ("bucket.token_file", &never),
            ("tls.cert_file", &never),
            ("tls.key_file", &never),
            ("tls.node_ca_file", &never),
            ("tls.client_ca_file", &never),
            ("access.file", &never),
        ];
        for (key, is_used) in is_used {
            let in_file = matches!(self.sources.get(key), Some(Source::File { .. }));
            if in_file && let Some(mut value) = lookup(&self.table, key).cloned() {
                place(key, &mut value, folder, is_used)?;
                insert(&mut self.table, key, value)?;
            }
        }
        for (index, task) in self.tasks.iter_mut().enumerate() {
            for key in forward::PATHS {
                if let Some(value) = task.table.get_mut(key) {
                    let key = forward::full_name(index, key);
                    place(&key, value, folder, &never)?;
                }
            }
        }
        Ok(())
    }

    /// Sets a value, overriding lower layers.
    fn lay(
        &mut self,
        key: &'static str,
        value: toml::Value,
        source: Source,
    ) -> Result<(), ConfigError> {
        if let Some(other) = other_name(key) {
            let lower = |found: &Source| found.layer() < source.layer();
            if self.sources.get(other).is_some_and(lower) {
                self.sources.remove(other);
                remove(&mut self.table, other);
            }
        }
        self.sources.insert(key, source);
        insert(&mut self.table, key, value)
    }

    /// Applies the preset, if any, to keys that no other layer sets.
    fn lay_preset(&mut self) -> Result<(), ConfigError> {
        let Some(named) = lookup(&self.table, "link.preset") else {
            return Ok(());
        };
        if named.as_str() == Some("none") {
            remove(&mut self.table, "link.preset");
            return Ok(());
        }
        let found = named.as_str().and_then(presets::find);
        let Some(preset) = found else {
            let rule = format!("must be one of {}", presets::names());
            let fix = "name one of them or remove the key";
            return Err(ConfigError::new("link.preset", named, rule, fix));
        };
        for (key, value) in preset.values {
            let names = [Some(*key), other_name(key)];
            let set = names.iter().flatten();
            if !set.clone().any(|name| self.sources.contains_key(name)) {
                insert(&mut self.table, key, (*value).into())?;
                self.sources.insert(key, Source::Preset(preset.name));
            }
        }
        Ok(())
    }

    /// Deserializes the merged table. If a value has the wrong type, the error names its key.
    fn document(&self) -> Result<Document, ConfigError> {
        let whole: Result<Document, _> = self.table.clone().try_into();
        whole.map_err(|error| {
            let bad = self.sources.iter().find_map(|(key, source)| {
                let value = lookup(&self.table, key)?;
                let mut alone = Table::new();
                insert(&mut alone, key, value.clone()).ok()?;
                let refused = alone.try_into::<Document>().err()?;
                Some((*key, value.to_string(), source, refused))
            });
            let fix = match bad {
                Some(("cores.cpus", ..)) => "write a list, for example [0, 1]",
                Some(("star.join", ..)) => "write a list, for example [\"10.0.0.1:7100\"]",
                _ => "correct or remove it",
            };
            match bad {
                Some((key, value, source, refused)) => {
                    let rule = format!("{} ({source})", refused.message());
                    ConfigError::new(key, value, rule, fix)
                }
                None => ConfigError::new("configuration", "(all)", error.message(), fix),
            }
        })
    }

    /// The effective value of every key. Derived values require a finished configuration.
    fn values(&self, config: Option<&Config>) -> Vec<Value> {
        let shown = |name: &str| match (name, config?) {
            ("node.address", config) => Some(format!("{:?}", config.node.address)),
            ("cluster.shards", config) => Some(config.cluster.shards.to_string()),
            ("cluster.election", config) => Some(config.cluster.election.to_string()),
            ("star.origin", config) => Some(config.cluster.origin.to_string()),
            ("cores.count", config) => Some(config.cores.count.to_string()),
            ("link.max_batch_bytes", config) => Some(config.log.max_batch_bytes.to_string()),
            ("link.catch_up_bytes_per_s", config) => {
                Some(config.link.catch_up_bytes_per_s.to_string())
            }
            ("bucket.listen", config) if config.bucket.is_none() => Some("\"off\"".to_owned()),
            ("kafka.advertise", config) => Some(format!("{:?}", config.kafka.as_ref()?.advertise)),
            ("kafka.threads", config) => Some(config.kafka.as_ref()?.threads.to_string()),
            ("kafka.memory_bytes", config) => Some(config.kafka.as_ref()?.memory_bytes.to_string()),
            (name, config) if NAMES_OF_ONE.contains(&name) => {
                Some(config.log.max_block_records.to_string())
            }
            _ => None,
        };
        let source = |key: &str| {
            let names = [Some(key), other_name(key)];
            let found = names
                .iter()
                .flatten()
                .find_map(|name| self.sources.get(name));
            found.cloned().unwrap_or(Source::Default)
        };
        let value = |key: &Key| {
            let set = lookup(&self.table, key.name).map(toml::Value::to_string);
            Value {
                key: key.name,
                text: shown(key.name).or(set).unwrap_or_else(key.default),
                source: source(key.name),
            }
        };
        let entries = config.map_or(&[][..], |config| &config.cluster.nodes);
        let finished = entries.iter().map(|entry| {
            let rack = (!entry.rack.is_empty()).then(|| format!(", rack = {:?}", entry.rack));
            let (id, rack) = (entry.id, rack.unwrap_or_default());
            format!("{{ id = {id}, address = {:?}{rack} }}", entry.address)
        });
        let raw = lookup(&self.table, NODES).map_or("none".to_owned(), toml::Value::to_string);
        let raw = config.is_none().then_some(raw);
        let nodes = finished.chain(raw).map(|text| Value {
            key: NODES,
            text,
            source: source(NODES),
        });
        let tasks = self.tasks.iter().map(|task| Value {
            key: FORWARD,
            text: forward::text(&task.table),
            source: task.source.clone(),
        });
        KEYS.iter().map(value).chain(nodes).chain(tasks).collect()
    }
}

fn other_name(key: &str) -> Option<&'static str> {
    let [one, other] = NAMES_OF_ONE;
    match key {
        _ if key == one => Some(other),
        _ if key == other => Some(one),
        _ => None,
    }
}

fn lookup<'a>(table: &'a Table, name: &str) -> Option<&'a toml::Value> {
    let (section, key) = name.split_once('.')?;
    table.get(section)?.as_table()?.get(key)
}

fn remove(table: &mut Table, name: &str) {
    let (section, key) = name.split_once('.').expect("a key has a section");
    if let Some(section) = table.get_mut(section).and_then(toml::Value::as_table_mut) {
        section.remove(key);
    }
}

fn insert(table: &mut Table, name: &str, value: toml::Value) -> Result<(), ConfigError> {
    let (section, key) = name.split_once('.').expect("a key has a section");
    let entry = table.entry(section).or_insert_with(|| Table::new().into());
    match entry.as_table_mut() {
        Some(section) => section.insert(key.to_owned(), value),
        None => {
            let fix = format!("write it as a table: [{section}]");
            return Err(ConfigError::new(section, entry, "must be a table", fix));
        }
    };
    Ok(())
}

/// Parses a TOML value. Text that TOML cannot parse or represent becomes a string.
pub(crate) fn scalar(text: &str) -> toml::Value {
    let parsed: Result<Table, _> = format!("value = {text}").parse();
    let parsed = parsed.ok().and_then(|mut table| table.remove("value"));
    parsed.unwrap_or_else(|| text.into())
}

/// The key that a variable sets; `None` for an unrelated variable.
fn key_of_variable(name: &str, text: &str) -> Result<Option<&'static str>, ConfigError> {
    if let Some(key) = KEYS.iter().find(|key| variable(key.name) == name) {
        return Ok(Some(key.name));
    }
    if name == variable(NODES) {
        return Err(no_scalar(name, text));
    }
    let other = OTHER_VARIABLES.contains(&name)
        || FAULT_VARIABLES.contains(&name)
        || is_of_service(name, text);
    if !name.starts_with("MILLRACE_") || other {
        return Ok(None);
    }
    if name.starts_with(&variable(FORWARD)) {
        return Err(no_task(name));
    }
    let variables: Vec<String> = KEYS.iter().map(|key| variable(key.name)).collect();
    let known = variables
        .iter()
        .map(String::as_str)
        .chain(OTHER_VARIABLES.iter().copied());
    Err(unknown(name, text, nearest(name, known)))
}

/// Whether Kubernetes sets this variable, for a Service whose name begins with `millrace`: such as
/// `MILLRACE_SERVICE_HOST`, `MILLRACE_PORT=tcp://10.0.0.1:7100` and `MILLRACE_PORT_7100_TCP_ADDR`.
fn is_of_service(name: &str, text: &str) -> bool {
    let behind = |word: &str| name.split_once(word).map(|(_, rest)| rest);
    let port_of_service = |rest: &str| {
        let (number, protocol) = rest.split_once('_').unwrap_or_default();
        let protocols = ["TCP", "UDP", "SCTP"];
        number.parse::<u16>().is_ok() && protocols.iter().any(|known| protocol.starts_with(known))
    };
    let is_service = |rest: &str| rest == "HOST" || rest == "PORT" || rest.starts_with("PORT_");
    behind("_SERVICE_").is_some_and(is_service)
        || behind("_PORT_").is_some_and(port_of_service)
        || (name.ends_with("_PORT") && text.contains("://"))
}

fn unknown(name: &str, text: &str, nearest: Option<&str>) -> ConfigError {
    let rule = "there is no such key";
    let nearest = nearest.unwrap_or("another one");
    let fix = format!("did you mean {nearest}? `millrace config` lists every key");
    ConfigError::new(name, shown(name, text), rule, fix)
}

/// The error for setting the node list as a scalar.
fn no_scalar(name: &str, text: &str) -> ConfigError {
    let rule = "the list of nodes is set in the file or by --nodes only";
    let fix = "write [[cluster.nodes]] with id and address for each node, or pass \
                --nodes ID=HOST:PORT once for each";
    ConfigError::new(name, text, rule, fix)
}

/// The error for setting the tasks as a scalar. It omits the value, which may hold a token.
fn no_task(name: &str) -> ConfigError {
    let rule = "forwarding tasks are set in the file only";
    let fix = "write [[forward]] with name, url and bucket for each task";
    ConfigError::new(name, "(not shown)", rule, fix)
}

fn nodes(list: &[String]) -> Result<toml::Value, ConfigError> {
    let entry = |text: &String| {
        let parts = text.split_once('=');
        let whole = |id: &&str| id.parse::<i64>().is_ok() || is_beyond(id);
        let parts = parts.filter(|(id, _)| whole(id));
        let Some((id, address)) = parts else {
            let rule = "must be ID=HOST:PORT";
            let fix = "write for example --nodes 1=127.0.0.1:7000";
            return Err(ConfigError::new("--nodes", text, rule, fix));
        };
        let mut table = Table::new();
        table.insert("id".to_owned(), scalar(id));
        table.insert("address".to_owned(), address.into());
        Ok(toml::Value::from(table))
    };
    let entries: Result<Vec<_>, _> = list.iter().map(entry).collect();
    Ok(entries?.into())
}
