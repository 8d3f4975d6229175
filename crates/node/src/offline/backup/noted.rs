//! `settings.toml`: what a backup notes of its cluster, for `millrace init --from-backup`.

use crate::status_json::Status;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The settings of a cluster at its last backup.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[non_exhaustive]
pub struct NotedSettings {
    /// Release 0.4 needs this key to read the file.
    compact_records: bool,
    /// Keys of the configuration, each with its value as `--set` takes it. Keys of `[kafka]` are
    /// here only if the cluster had that port.
    pub shared: BTreeMap<String, String>,
}

impl NotedSettings {
    pub(super) fn of(status: &Status) -> NotedSettings {
        let mut shared = status.resize.shared_settings.clone();
        let segment_bytes = status.resize.segment_bytes.to_string();
        shared.insert("log.segment_bytes".to_owned(), segment_bytes);
        shared.extend(status.kafka.iter().flat_map(|it| it.settings.clone()));
        NotedSettings {
            compact_records: true,
            shared,
        }
    }

    /// Keeps only the keys about logs and topics. A restored cluster has no star, and its own
    /// addresses and files.
    pub(super) fn parse(text: &str) -> Result<NotedSettings, toml::de::Error> {
        let mut noted: NotedSettings = toml::from_str(text)?;
        let is_kept = |key: &str| {
            ["kafka.", "link.", "log."]
                .iter()
                .any(|it| key.starts_with(it))
        };
        noted.shared.retain(|key, _| is_kept(key));
        Ok(noted)
    }
}
