//! Finds the line number of each key in the configuration file.
//!
//! Unknown sections and keys are refused here, so that the error can name the line. Types and
//! values are checked later, after the file is merged with the other layers.

use super::file::is_beyond;
use super::forward::{self, Task};
use super::keys::{FORWARD, KEYS, NODES, nearest, shown};
use super::{ConfigError, Source, size};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use toml::de::{DeTable, DeValue, Deserializer};
use toml::{Spanned, Table, Value};

/// Size limit of a configuration file, bytes.
const MOST_BYTES: u64 = 1 << 20;

/// The parsed contents of a configuration file.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// The file's sections, without `[[forward]]`.
    pub(super) table: Table,
    /// The file and line of each key.
    pub(super) sources: BTreeMap<&'static str, Source>,
    /// Every `[[forward]]`.
    pub(super) tasks: Vec<Task>,
}

/// Reads a file, and notes the line of every key in it.
pub(super) fn read(path: &Path) -> Result<Written, ConfigError> {
    let text = Text::read(path)?;
    let mut parsed = DeTable::parse(&text.text).map_err(|error| text.no_toml(&error))?;
    let mut sources = BTreeMap::new();
    let mut places = Vec::new();
    for (section, keys) in parsed.get_ref() {
        let source = text.source(section.span().start);
        match &**section.get_ref() {
            FORWARD => places = text.tasks(keys)?,
            section => text.section(section, &source, keys, &mut sources)?,
        }
    }
    parsed
        .get_mut()
        .iter_mut()
        .for_each(|(_, value)| keep_digits(value.get_mut()));
    let table = Table::deserialize(Deserializer::from(parsed));
    let mut table = table.map_err(|error| text.no_toml(&error))?;
    let tasks = match table.remove(FORWARD) {
        Some(Value::Array(tasks)) => tasks,
        _ => Vec::new(),
    };
    let task = |(task, source)| match task {
        Value::Table(table) => Some(Task { table, source }),
        _ => None,
    };
    Ok(Written {
        table,
        sources,
        tasks: tasks.into_iter().zip(places).filter_map(task).collect(),
    })
}

/// A file's text, for mapping byte positions to line numbers.
struct Text {
    name: String,
    text: String,
}

impl Text {
    fn read(path: &Path) -> Result<Text, ConfigError> {
        let name = path.display().to_string();
        let unreadable = |error: std::io::Error| {
            ConfigError::new("--config", &name, error.to_string(), "name a readable file")
        };
        let file = std::fs::File::open(path).map_err(unreadable)?;
        let mut text = String::new();
        let read = file.take(MOST_BYTES + 1).read_to_string(&mut text);
        if read.map_err(unreadable)? as u64 > MOST_BYTES {
            let rule = format!("a configuration has at most {MOST_BYTES} bytes");
            let fix = "name the right file";
            return Err(ConfigError::new("--config", &name, rule, fix));
        }
        Ok(Text { name, text })
    }

    /// The number of the line that holds the byte at `position`, counted from 1.
    fn line(&self, position: usize) -> usize {
        let before = &self.text.as_bytes()[..position.min(self.text.len())];
        before.iter().filter(|byte| **byte == b'\n').count() + 1
    }

    fn source(&self, position: usize) -> Source {
        Source::File {
            file: self.name.clone(),
            line: self.line(position),
        }
    }

    /// A value's text as written in the file.
    fn written(&self, value: &Spanned<DeValue<'_>>) -> &str {
        self.text.get(value.span()).unwrap_or("")
    }

    fn no_toml(&self, error: &toml::de::Error) -> ConfigError {
        let line = error.span().map_or(0, |span| self.line(span.start));
        let rule = format!("line {line} is not TOML: {}", error.message());
        // The parser reports a second `[forward]` as a duplicate key. The user meant `[[forward]]`.
        let text = self.text.lines().nth(line.saturating_sub(1));
        let is_single = text.is_some_and(|text| text.trim_start().starts_with("[forward]"));
        let value = text.and_then(|text| text.split('#').next()?.split_once('='));
        let fix = if is_single {
            "write [[forward]] above the keys of each task"
        } else if value.is_some_and(|(_, value)| size::parse(value).is_ok()) {
            "put a size with a unit in quotes, as in \"256MiB\""
        } else {
            "correct that line"
        };
        ConfigError::new("--config", &self.name, rule, fix)
    }

    /// Records the line of each key in a section. Refuses unknown keys and sections.
    fn section(
        &self,
        section: &str,
        place: &Source,
        value: &Spanned<DeValue<'_>>,
        sources: &mut BTreeMap<&'static str, Source>,
    ) -> Result<(), ConfigError> {
        let is_known = KEYS
            .iter()
            .any(|key| key.name.split('.').next() == Some(section));
        let no_section = |value: &str| {
            let rule = format!("there is no such section ({place})");
            let fix = "write [node], [cluster], [cores], [log], [link], [bucket] or [[forward]]";
            Err(ConfigError::new(section, value, rule, fix))
        };
        let keys = match value.get_ref() {
            DeValue::Table(keys) => keys,
            DeValue::Array(_) if !is_known => return no_section("(a list)"),
            _ => {
                let rule = format!("must be a section ({place})");
                let fix = format!("write it as a table: [{section}]");
                return Err(ConfigError::new(section, self.written(value), rule, fix));
            }
        };
        for (key, value) in keys {
            let place = self.source(key.span().start);
            let full = format!("{section}.{}", key.get_ref());
            let known = KEYS.iter().map(|key| key.name).chain([NODES]);
            let Some(found) = known.clone().find(|known| *known == full) else {
                let value = shown(&full, self.written(value));
                let rule = format!("there is no such key ({place})");
                let nearest = nearest(&full, known).unwrap_or("another one");
                let fix = format!("did you mean {nearest}? `millrace config` lists every key");
                return Err(ConfigError::new(&full, value, rule, fix));
            };
            sources.insert(found, place);
        }
        if is_known {
            Ok(())
        } else {
            no_section("(a section)")
        }
    }

    /// The file and line of each `[[forward]]`. Refuses unknown keys in a task.
    fn tasks(&self, value: &Spanned<DeValue<'_>>) -> Result<Vec<Source>, ConfigError> {
        let no_list = |value: &Spanned<DeValue<'_>>| {
            let rule = format!(
                "must be a list of tables ({})",
                self.source(value.span().start)
            );
            let fix = "write [[forward]], not [forward], above the keys of each task";
            ConfigError::new(FORWARD, "(no list of tables)", rule, fix)
        };
        let DeValue::Array(tasks) = value.get_ref() else {
            return Err(no_list(value));
        };
        let mut places = Vec::new();
        for (index, task) in tasks.iter().enumerate() {
            let DeValue::Table(keys) = task.get_ref() else {
                return Err(no_list(task));
            };
            for (key, value) in keys {
                let (place, key) = (self.source(key.span().start), &**key.get_ref());
                if !forward::KEYS.contains(&key) {
                    let value = shown(key, self.written(value));
                    let rule = format!("there is no such key ({place})");
                    let nearest = nearest(key, forward::KEYS.into_iter()).unwrap_or_default();
                    let all = forward::KEYS.join(", ");
                    let fix = format!("did you mean {nearest}? The keys of a task are {all}");
                    let key = forward::full_name(index, key);
                    return Err(ConfigError::new(key, value, rule, fix));
                }
            }
            places.push(self.source(task.span().start));
        }
        Ok(places)
    }
}

/// Keeps the digits of each number too large for TOML, so that the error can name its key.
fn keep_digits(value: &mut DeValue<'_>) {
    match value {
        DeValue::Integer(number) if is_beyond(number.as_str()) => {
            *value = DeValue::String(number.to_string().into());
        }
        DeValue::Array(values) => values
            .iter_mut()
            .for_each(|value| keep_digits(value.get_mut())),
        DeValue::Table(table) => table
            .iter_mut()
            .for_each(|(_, value)| keep_digits(value.get_mut())),
        _ => {}
    }
}
