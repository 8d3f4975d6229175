//! The scratch stream of a run: its size, its creation and its removal.
//!
//! A run that is killed cannot delete its stream. So the stream's retention bounds its size and
//! age, and its name holds the time by which the run must have ended. A later run deletes the
//! streams whose time has passed. It only names the others, because their runs may still go on.

use std::time::Duration;

use millrace_client::driver::blocking::Streams;
use millrace_client::driver::{ClientError, ErrorKind, Retention, StreamInfo, StreamsConfig};
use millrace_node::status_json::Status;
use millrace_wire::limits::MAX_SHARDS;

use crate::Failure;
use crate::measure::progress::wall_us;
use crate::net::credentials;
use crate::output::note;

const PREFIX: &str = "loadgen-";
/// Frees the records of a stream that was left behind.
const RETENTION_AGE: Duration = Duration::from_secs(600);
/// What a shard keeps if the disks have room, so that a follower or reader may lag a little.
const RETENTION_BYTES: u64 = 256 << 20;
/// The least that a node keeps of a shard.
const SEGMENTS_KEPT: u64 = 2;
/// A log's files beside those that retention counts: the open segment, the next one and a spare.
const SEGMENTS_BESIDE: u64 = 3;
/// Covers connecting, the last answers, and clocks that differ.
const GRACE: Duration = Duration::from_secs(300);

const OTHER_STREAM: &str = "to load an existing stream instead, pass --stream NAME";

/// A stream that exists for one run.
pub struct Scratch {
    /// The stream's name.
    pub name: String,
    /// How many shards it has.
    pub shards: u16,
    streams: Streams,
}

impl Scratch {
    /// Creates the stream for a run that takes at most `lasts`. Without `shards`, it has one for
    /// each core of the cluster, as far as they fit. After an error, there is no stream.
    pub fn create(
        nodes: &[String],
        statuses: &[Status],
        shards: Option<u16>,
        run: u32,
        lasts: Duration,
    ) -> Result<Scratch, Failure> {
        let config = StreamsConfig::new().credentials(credentials::current());
        let streams = Streams::connect(nodes, &config).map_err(Failure::failed)?;
        let now_s = wall_us() / 1_000_000;
        delete_leftovers(&streams, now_s).map_err(refused)?;
        let size = Room::of(statuses)?.size(shards)?;
        let name = name(now_s + (lasts + GRACE).as_secs(), run);
        let scratch = Scratch {
            name,
            shards: size.shards,
            streams,
        };
        let retention = Retention::new().bytes(size.kept_bytes).age(RETENTION_AGE);
        if let Err(error) = scratch
            .streams
            .create(&scratch.name, size.shards, retention)
        {
            // A create that failed may be half done.
            if error.kind() != ErrorKind::PermissionDenied
                && let Err(failure) = scratch.delete()
            {
                note(failure);
            }
            return Err(refused(error));
        }
        note(format_args!(
            "loading the scratch stream {} (shards: {}, each keeps {} MiB); Ctrl-C ends the run",
            scratch.name,
            size.shards,
            size.kept_bytes >> 20
        ));
        Ok(scratch)
    }

    /// Deletes the stream with its records.
    pub fn delete(self) -> Result<(), Failure> {
        let name = &self.name;
        delete(&self.streams, name).map_err(|error| {
            Failure::Failed(format!(
                "the scratch stream is left: {error}; then run `millrace stream delete {name} \
                 --yes` in a node's folder"
            ))
        })
    }
}

fn refused(error: ClientError) -> Failure {
    let hint = match error.kind() {
        ErrorKind::PermissionDenied => "in a node's folder, the operator's token is used; ",
        _ => "",
    };
    Failure::Failed(format!(
        "cannot create a scratch stream: {error}\n{hint}{OTHER_STREAM}"
    ))
}

fn delete(streams: &Streams, name: &str) -> Result<(), ClientError> {
    match streams.delete(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

fn name(ends_s: u64, run: u32) -> String {
    format!("{PREFIX}{ends_s}-{run:08x}")
}

/// When the run of a scratch stream is over, in seconds since 1970. `None` for any other stream.
fn end_s(stream: &StreamInfo) -> Option<u64> {
    let (ends_s, run) = stream.name.strip_prefix(PREFIX)?.split_once('-')?;
    let (ends_s, run) = (ends_s.parse().ok()?, u32::from_str_radix(run, 16).ok()?);
    let is_scratch =
        stream.name == name(ends_s, run) && stream.retention_age == Some(RETENTION_AGE);
    is_scratch.then_some(ends_s)
}

/// Deletes the scratch streams of runs that are over.
fn delete_leftovers(streams: &Streams, now_s: u64) -> Result<(), ClientError> {
    for stream in &streams.list()? {
        let name = &stream.name;
        match end_s(stream) {
            Some(ends_s) if ends_s < now_s || stream.is_deleting => {
                delete(streams, name)?;
                note(format_args!("deleted {name}, which an earlier run left"));
            }
            Some(_) => note(format_args!(
                "{name} belongs to another run; if that was killed, run in a node's folder: \
                 millrace stream delete {name} --yes"
            )),
            None => {}
        }
    }
    Ok(())
}

/// What the cluster has to spare.
#[derive(Clone, Copy, Debug)]
struct Room {
    cores: u64,
    /// What the stream may take on each node.
    disk_bytes: u64,
    segment_bytes: u64,
}

#[derive(Debug, PartialEq)]
struct Size {
    shards: u16,
    /// The retention of each shard.
    kept_bytes: u64,
}

impl Room {
    fn of(statuses: &[Status]) -> Result<Room, Failure> {
        let free = statuses.iter().filter_map(|it| it.resources);
        let segments = statuses.iter().map(|it| it.resize.segment_bytes);
        let (Some(free_bytes), Some(segment_bytes)) =
            (free.map(|it| it.disk_free_bytes).min(), segments.max())
        else {
            return Err(Failure::Failed(format!(
                "no node reports its free disk space and its segment size; fix: see `millrace \
                 status`; {OTHER_STREAM}"
            )));
        };
        Ok(Room {
            cores: statuses.iter().map(|it| it.cores).sum(),
            // Half stays free, even if all nodes share one disk.
            disk_bytes: free_bytes / 2 / statuses.len() as u64,
            segment_bytes,
        })
    }

    fn size(self, asked: Option<u16>) -> Result<Size, Failure> {
        let shard_bytes = (SEGMENTS_KEPT + SEGMENTS_BESIDE) * self.segment_bytes;
        let fit = (self.disk_bytes / shard_bytes).min(MAX_SHARDS as u64) as u16;
        let space = format!(
            "a shard needs {} MiB on each node, and the stream may take {} MiB",
            shard_bytes >> 20,
            self.disk_bytes >> 20
        );
        if fit == 0 {
            return Err(Failure::Failed(format!(
                "the disks are too full for a scratch stream: {space}; fix: free some space"
            )));
        }
        let shards = asked.unwrap_or(self.cores.clamp(1, fit.into()) as u16);
        if shards > fit {
            return Err(Failure::BadInput(format!(
                "--scratch-shards {shards}: {space}; fix: pass {fit} or less"
            )));
        }
        let room = self.disk_bytes / u64::from(shards) - SEGMENTS_BESIDE * self.segment_bytes;
        let segments = room.min(RETENTION_BYTES) / self.segment_bytes;
        let kept_bytes = segments.max(SEGMENTS_KEPT) * self.segment_bytes;
        Ok(Size { shards, kept_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const AMPLE: Room = Room {
        cores: 3,
        disk_bytes: 100_000 * MIB,
        segment_bytes: 64 * MIB,
    };

    fn size(room: Room, asked: Option<u16>) -> Result<(u16, u64), String> {
        let size = room.size(asked).map_err(|failure| failure.to_string())?;
        Ok((size.shards, size.kept_bytes / MIB))
    }

    #[test]
    fn each_core_gets_a_shard() {
        assert_eq!(size(AMPLE, None), Ok((3, 256)));
        assert_eq!(size(Room { cores: 48, ..AMPLE }, None), Ok((48, 256)));
        assert_eq!(size(AMPLE, Some(64)), Ok((64, 256)));
    }

    #[test]
    fn the_stream_fits_the_disk() {
        let with = |mib: u64| Room {
            disk_bytes: mib * MIB,
            ..AMPLE
        };
        assert_eq!(size(with(1_200), None), Ok((3, 192)));
        assert_eq!(size(with(700), None), Ok((2, 128)));
        assert!(size(with(700), Some(3)).is_err_and(|it| it.contains("pass 2 or less")));
        assert!(size(with(319), None).is_err_and(|it| it.contains("needs 320 MiB")));
    }
}
