//! Resolves relative paths in a configuration file against that file's folder.
//!
//! A node thus finds its data from any working directory. Release 0.1.0 put its data below the
//! working directory instead. Data that is found there is refused, because the node would otherwise
//! start empty. Paths in flags and environment variables are always relative to the working
//! directory. `~` is refused: only a shell expands it.

use super::ConfigError;
use std::fs;
use std::path::{Path, absolute};
use toml::{Table, Value};

type Checked<T> = Result<T, ConfigError>;

/// Tests whether the expected content is at a path, such as this node's data for `node.data_dir`.
pub(super) type IsUsed<'a> = &'a dyn Fn(&Path) -> bool;

/// Makes the relative paths in a key's value (one path or a list) absolute.
pub(super) fn place(
    key: &str,
    value: &mut Value,
    folder: &Path,
    is_used: IsUsed<'_>,
) -> Checked<()> {
    match value {
        Value::String(path) => *path = place_one(key, path, folder, is_used)?,
        Value::Array(paths) => {
            for path in paths {
                place(key, path, folder, is_used)?;
            }
        }
        // A later check refuses the wrong type and names the key.
        _ => {}
    }
    Ok(())
}

fn place_one(key: &str, path: &str, folder: &Path, is_used: IsUsed<'_>) -> Checked<String> {
    if path.is_empty() || path.starts_with('~') || Path::new(path).is_absolute() {
        return Ok(path.to_owned());
    }
    let whole = |path: &Path| {
        absolute(path).map_err(|error| {
            let rule = "a relative path needs a working directory that exists";
            ConfigError::new(
                key,
                format!("{path:?} ({error})"),
                rule,
                "write the whole path",
            )
        })
    };
    let (beside_file, below_working) = (whole(&folder.join(path))?, whole(Path::new(path))?);
    let text = |path: &Path| path.display().to_string();
    let (new, old) = (text(&beside_file), text(&below_working));
    if is_same(&beside_file, &below_working) || !is_used(&below_working) {
        return Ok(new);
    }
    if is_used(&beside_file) {
        let rule = "the path exists in two places: beside the configuration file and in the \
                    working directory";
        let value = format!("{path:?} ({new} and {old})");
        let fix = "write the whole path of the right one";
        return Err(ConfigError::new(key, value, rule, fix));
    }
    let rule = "a relative path starts at the configuration file's folder, but this one is in use \
                below the working directory";
    let fix = format!("change the value to {}", Value::String(old));
    Err(ConfigError::new(key, format!("{path:?}"), rule, fix))
}

fn is_same(one: &Path, other: &Path) -> bool {
    let real = |path: &Path| fs::canonicalize(path).ok();
    one == other || real(one).is_some_and(|one| real(other) == Some(one))
}

/// Whether a directory holds the data of this node of this cluster.
pub(super) fn holds_data(directory: &Path, node: Option<&Value>, cluster: Option<&Value>) -> bool {
    let text = fs::read_to_string(directory.join("node.toml")).unwrap_or_default();
    let identity: Table = text.parse().unwrap_or_default();
    let is = |name: &str, ours: Option<&Value>| ours.is_some() && identity.get(name) == ours;
    is("node", node) && is("cluster", cluster)
}
