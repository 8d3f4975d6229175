//! A node's configuration, as a table that can be changed and written.
//!
//! It checks no key: the node does that, and tests need files that the node refuses.

use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::str::FromStr;

use loadgen::Failure;
use toml::{Table, Value};

/// A whole configuration, or some settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Config(Table);

impl Config {
    /// The configuration of a node that lists no nodes yet.
    pub fn new(cluster: u32, node: u32, data: &Path) -> Config {
        let mut config = Config::default();
        config.set("cluster.id", cluster);
        config.set("node.id", node);
        config.set_path("node.data_dir", data);
        // Empty sections show where settings go.
        for section in ["cores", "link", "log"] {
            config.0.insert(section.to_owned(), Table::new().into());
        }
        config
    }

    /// Reads a file.
    pub fn read(path: &Path) -> Result<Config, Failure> {
        let failed = |error: &dyn Display| Failure::at(path, error);
        let text = fs::read_to_string(path).map_err(|error| failed(&error))?;
        text.parse().map_err(|error| failed(&error))
    }

    /// Writes or replaces a file.
    pub fn write(&self, path: &Path) -> Result<(), Failure> {
        fs::write(path, self.0.to_string()).map_err(|error| Failure::at(path, error))
    }

    /// The value of `section.key`, or of a `key` outside all sections.
    pub fn get(&self, key: &str) -> Option<&Value> {
        match key.split_once('.') {
            Some((section, key)) => self.0.get(section)?.get(key),
            None => self.0.get(key),
        }
    }

    /// Sets `section.key`, or a `key` outside all sections.
    pub fn set(&mut self, key: &str, value: impl Into<Value>) {
        let nest = |value, key: &str| Table::from_iter([(key.to_owned(), value)]);
        let table = match key.split_once('.') {
            Some((section, key)) => nest(nest(value.into(), key).into(), section),
            None => nest(value.into(), key),
        };
        merge(&mut self.0, table);
    }

    /// Sets a key to a path.
    pub fn set_path(&mut self, key: &str, path: &Path) {
        self.set(key, path.display().to_string());
    }

    /// Sets a key to a value from a command line, where a string needs no quotes.
    pub fn set_text(&mut self, key: &str, text: &str) {
        let parsed = text.parse::<Value>().ok().filter(|it| !it.is_datetime());
        self.set(key, parsed.unwrap_or_else(|| text.into()));
    }

    /// Removes `section.key`, and returns its value.
    pub fn remove(&mut self, key: &str) -> Option<Value> {
        let (section, key) = key.split_once('.')?;
        self.0.get_mut(section)?.as_table_mut()?.remove(key)
    }

    /// Each key of a section as `section.key`, with its value.
    pub fn entries(&self) -> Vec<(String, Value)> {
        let mut entries = Vec::new();
        for (section, keys) in &self.0 {
            for (key, value) in keys.as_table().into_iter().flatten() {
                entries.push((format!("{section}.{key}"), value.clone()));
            }
        }
        entries
    }

    /// Sets those of the `keys` that `other` has to its values.
    pub fn copy(&mut self, other: &Config, keys: &[&str]) {
        for key in keys {
            if let Some(value) = other.get(key) {
                self.set(key, value.clone());
            }
        }
    }

    /// Applies settings of the form `section.key=value`, in their order.
    pub fn apply(&mut self, settings: &[String]) {
        for (key, value) in settings.iter().filter_map(|it| it.split_once('=')) {
            self.set_text(key, value);
        }
    }

    /// Adds the `settings`. They replace values with the same key.
    pub fn merge(&mut self, settings: &Config) {
        merge(&mut self.0, settings.0.clone());
    }

    /// Opens an admin port that takes orders.
    pub fn take_orders_at(&mut self, address: &str) {
        self.set("node.admin", address);
        self.set("node.admin_control", true);
    }

    /// Lets the node find its star, whose first primary is cluster 1, at these addresses.
    pub fn join_star(&mut self, addresses: Vec<String>) {
        self.set("star.origin", 1);
        self.set("star.join", addresses);
    }
}

impl FromStr for Config {
    type Err = toml::de::Error;

    fn from_str(text: &str) -> Result<Config, Self::Err> {
        text.parse().map(Config)
    }
}

/// A list of nodes, as configurations and the files of `resize` and `star apply` have it.
pub fn node_list(nodes: impl IntoIterator<Item = (u32, String)>) -> Value {
    let entry = |(id, address): (u32, String)| {
        let fields = [("id", Value::from(id)), ("address", address.into())];
        Table::from_iter(fields.map(|(key, value)| (key.to_owned(), value)))
    };
    Vec::from_iter(nodes.into_iter().map(entry)).into()
}

/// The file for `star apply` that makes cluster 1 the primary. Clusters count from 1, and so do the
/// nodes of each.
pub fn star_file(clusters: &[Vec<String>]) -> Config {
    let entry = |(id, addresses): (u32, &Vec<String>)| {
        let mut cluster = Config::default();
        cluster.set("id", id);
        cluster.set("nodes", node_list((1..).zip(addresses.clone())));
        cluster.0
    };
    let mut file = Config::default();
    file.set("primary", 1);
    file.set("clusters", Vec::from_iter((1..).zip(clusters).map(entry)));
    file
}

fn merge(into: &mut Table, from: Table) {
    for (key, value) in from {
        match (into.get_mut(&key), value) {
            (Some(Value::Table(old)), Value::Table(new)) => merge(old, new),
            (_, value) => drop(into.insert(key, value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_on_a_command_line_needs_no_quotes() {
        let cases: [(&str, Value); 7] = [
            ("4_096", 4096.into()),
            ("true", true.into()),
            ("[0, 1]", vec![0, 1].into()),
            ("\"12\"", "12".into()),
            ("fifo", "fifo".into()),
            ("10:20:30", "10:20:30".into()),
            ("/a \"b\"\n[node]", "/a \"b\"\n[node]".into()),
        ];
        for (text, value) in cases {
            let mut config = Config::default();
            config.set_text("log.key", text);
            let again: Config = config.0.to_string().parse().unwrap();
            assert_eq!(again.get("log.key"), Some(&value), "{text}");
        }
    }

    #[test]
    fn settings_replace_only_their_own_keys() {
        let mut config = Config::new(7, 2, Path::new("/data"));
        config.merge(&"node.id = 3".parse().unwrap());
        assert_eq!(config.get("node.id"), Some(&3.into()));
        assert_eq!(config.get("node.data_dir"), Some(&"/data".into()));
    }
}
