//! Compares the free space with the segment files that the logs need, for `millrace check`.
//!
//! A log with records needs two whole files: the one in use and the next one. Spare files
//! count as free space, because logs take them (`datadir/spares.rs`). Nothing is changed.

use super::{nearest_directory, raise_open_files};
use crate::config::{Config, ConfigError};
use crate::datadir::files::{available, refused_file};
use crate::datadir::identity;
use millrace_wire::limits::{
    SPACE_RESERVE, THINNEST_RATIO, UNPACKED_SEGMENTS, bookkeeping_allowance,
};
use millrace_wire::streams::LogKind;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Files that a log needs to take appends.
const FILES_OF_LOG: u64 = 2;

/// The limits of named streams are in their logs, which this check does not read.
const ONLY_DEFAULT: &str = "log.retention limits only the stream `default`, so other streams may \
                            fill the disk; fix: none if `millrace stream list` shows limits that \
                            fit, else `millrace stream set`";

/// Fails if a log would refuse appends for lack of space. Warns if no further segment file fits, or
/// if the disk is full before the logs reach `log.retention_bytes`.
pub fn space(config: &Config) -> Result<Option<String>, ConfigError> {
    let (data, segment_bytes) = (&config.node.data_dir, config.log.segment_bytes);
    let directory = nearest_directory(data);
    let free = available(directory)
        .map_err(|error| refused_file(directory, &error, "its free space must be known"))?;
    let spare_bytes: u64 = segment_sizes(&data.join("spare")).iter().sum();
    let room = free.saturating_sub(SPACE_RESERVE) + spare_bytes;
    let follows_list = identity::follows_list(config);
    let logs = config.cluster.default_logs();
    // `millrace resize` checks the space for the logs that it moves here.
    let logs: Vec<Vec<u64>> = logs
        .map(|log| segment_sizes(&data.join(log.to_string())))
        .filter(|files| !follows_list || !files.is_empty())
        .collect();
    let of_streams = files_of_streams(config);
    let needed: u64 = logs
        .iter()
        .chain(&of_streams)
        .map(|files| lacks(files, segment_bytes))
        .sum();
    let (count, mib) = (logs.len(), |bytes: u64| bytes >> 20);
    if needed > room {
        let value = format!("{} with room for {} MiB", data.display(), mib(room));
        let rule = format!(
            "each of the {} logs needs {FILES_OF_LOG} segment files to take appends, which is {} \
             MiB more",
            count + of_streams.len(),
            mib(needed)
        );
        let fix = "free space, use a larger disk, or lower log.segment_bytes";
        return Err(ConfigError::new("node.data_dir", value, rule, fix));
    }
    if room - needed < segment_bytes {
        return Ok(Some(
            "the disk has no room for another segment file, so appends fail once a log needs one; \
             fix: free space, or use a larger disk"
                .to_owned(),
        ));
    }
    let Some(limit) = config.log.retention.limit_bytes() else {
        return Ok(None);
    };
    let for_packing = if config.log.pack {
        UNPACKED_SEGMENTS as u64 + 1
    } else {
        0
    };
    let most =
        limit + 2 * bookkeeping_allowance(limit) + (FILES_OF_LOG + for_packing) * segment_bytes;
    let (most, has) = (
        most * count as u64,
        room + logs.concat().iter().sum::<u64>(),
    );
    if most > has {
        return Ok(Some(format!(
            "at log.retention_bytes the {count} logs may take {} MiB, and the disk has room for {} \
             MiB: appends fail when it is full; fix: use a larger disk, or lower the limit",
            mib(most),
            mib(has)
        )));
    }
    Ok((!of_streams.is_empty()).then(|| ONLY_DEFAULT.to_owned()))
}

/// The sizes of the segment files of each log that a named stream has written to.
fn files_of_streams(config: &Config) -> Vec<Vec<u64>> {
    let logs = config.cluster.logs();
    logs.filter(|log| config.cluster.kind_of(*log) == LogKind::Pool)
        .map(|log| segment_sizes(&config.node.data_dir.join(log.to_string())))
        // A free log of the pool has one sparse file, however many elections it has seen.
        .filter(|files| files.iter().sum::<u64>() >= config.log.segment_bytes)
        .collect()
}

/// The bytes that a log with files of these sizes still needs to take appends.
fn lacks(files: &[u64], segment_bytes: u64) -> u64 {
    match files {
        [] => FILES_OF_LOG * segment_bytes,
        [only] => FILES_OF_LOG * segment_bytes - segment_bytes.min(*only),
        _ => 0,
    }
}

/// Warns if the logs would run out of descriptors before they fill the disk or reach
/// `log.retention_bytes`. Each segment keeps one open.
pub fn few_descriptors(config: &Config) -> Option<String> {
    let data = &config.node.data_dir;
    let segment_bytes = config.log.segment_bytes / if config.log.pack { THINNEST_RATIO } else { 1 };
    let logs = || config.cluster.default_logs();
    let held = logs().flat_map(|log| segment_sizes(&data.join(log.to_string())));
    let of_streams = files_of_streams(config).concat().len();
    let fit = (held.count() + of_streams) as u64
        + available(nearest_directory(data)).ok()? / segment_bytes;
    let retained = |limit| (limit / segment_bytes + FILES_OF_LOG) * logs().count() as u64;
    // `log.retention` does not limit named streams.
    let limit_bytes = config
        .log
        .retention
        .limit_bytes()
        .filter(|_| of_streams == 0);
    let segments = fit.min(limit_bytes.map_or(fit, retained));
    let limit = raise_open_files()?;
    (segments > limit as u64).then(|| {
        format!(
            "the logs may grow to {segments} segments, and appends fail at {limit} open files; \
             fix: raise log.segment_bytes, or the limit (LimitNOFILE in the service)"
        )
    })
}

/// The disk space of the segment files and spares in a directory, which need not exist.
fn segment_sizes(directory: &Path) -> Vec<u64> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let is_segment = |file: &fs::DirEntry| {
        let path = file.path();
        let has_end = |end: &&str| path.extension().is_some_and(|it| it == *end);
        ["seg", "dense", "ready", "dirty"].iter().any(has_end)
    };
    let sizes = files.filter(is_segment).map(|file| file.metadata());
    sizes
        .flatten()
        .map(|it| it.len().min(it.blocks() * 512))
        .collect()
}
