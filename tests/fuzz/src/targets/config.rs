//! Configurations: any file, any `--set`, any `--nodes` and any environment.

use millrace::config::{self, Config, ConfigError, NodeList, Overrides, Source};
use std::fs;
use std::path::PathBuf;

/// Separates the file from its overrides, which take one line each.
const SPLIT: &str = "\n---\n";

/// The input is a file's text, a line of three dashes, then one override per line: `KEY=VALUE`,
/// `+ID=HOST:PORT` for a node, or `$NAME=VALUE` for a variable.
pub fn play(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (file, over) = text.split_once(SPLIT).unwrap_or((&text, ""));
    let mut overrides = Overrides::default();
    let mut environment = Vec::new();
    for line in over.lines() {
        let pair = |line: &str| {
            let (name, value) = line.split_once('=').unwrap_or((line, ""));
            (name.to_owned(), value.to_owned())
        };
        match (line.strip_prefix('+'), line.strip_prefix('$')) {
            (Some(node), _) => overrides.nodes.push(node.to_owned()),
            (_, Some(variable)) => environment.push(pair(variable)),
            _ => overrides.set.push(pair(line)),
        }
    }
    overrides.file = written(file);
    let loaded = config::load(&overrides, environment.clone().into_iter());
    let listed = config::list(&overrides, environment.into_iter());
    remove(&overrides);
    match &loaded {
        Ok(config) => {
            assert!(listed.is_ok(), "what is in force can be listed");
            stands(config);
        }
        Err(error) => refused(error),
    }
    if let Err(error) = listed {
        assert!(loaded.is_err(), "{error}");
        refused(&error);
    }
}

/// A file with this text; none if there is no text.
fn written(text: &str) -> Option<PathBuf> {
    if text.is_empty() {
        return None;
    }
    let name = format!("millrace-fuzz-{}.toml", std::process::id());
    let path = std::env::temp_dir().join(name);
    fs::write(&path, text).expect("the directory for temporary files takes one");
    Some(path)
}

fn remove(overrides: &Overrides) {
    if let Some(path) = &overrides.file {
        // A leftover file is harmless.
        let _ = fs::remove_file(path);
    }
}

/// A refusal is one line that names key, value, rule and fix.
fn refused(error: &ConfigError) {
    let named = [&error.key, &error.rule, &error.fix];
    assert!(
        named.iter().all(|part| !part.trim().is_empty()),
        "{error:?}"
    );
    let line = error.to_string();
    assert!(!line.contains(['\n', '\r']), "{line:?}");
    assert!(line.contains("; fix: "), "{line:?}");
}

/// A printed configuration must parse back to the same configuration.
fn stands(config: &Config) {
    let set = config.values.iter().filter(|value| {
        let is_list = ["cluster.nodes", "forward"].contains(&value.key);
        !is_list && value.source != Source::Default && !matches!(value.source, Source::Preset(_))
    });
    let tasks = config.values.iter().filter(|value| value.key == "forward");
    let tasks: Vec<&str> = tasks.map(|value| value.text.as_str()).collect();
    let file = match tasks[..] {
        [] => String::new(),
        _ => format!("forward = [{}]", tasks.join(", ")),
    };
    let overrides = Overrides {
        file: written(&file),
        set: set
            .map(|value| (value.key.to_owned(), value.text.clone()))
            .collect(),
        nodes: NodeList::new(config, &Default::default())
            .known()
            .map(|(node, address)| format!("{node}={address}"))
            .collect(),
    };
    let again = config::load(&overrides, std::iter::empty());
    remove(&overrides);
    let again = again.unwrap_or_else(|error| panic!("{error}: {:?}", config.values));
    assert_eq!(again.fingerprint(), config.fingerprint());
    let texts = |config: &Config| -> Vec<_> {
        let values = config.values.iter();
        values
            .map(|value| (value.key, value.text.clone()))
            .collect()
    };
    assert_eq!(texts(&again), texts(config));
}
