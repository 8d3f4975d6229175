//! The drives below a directory: their I/O schedulers, and the catch-up rate that suits them.
//!
//! It follows partitions, RAID and the device mapper down to the drives. btrfs and ZFS do not name
//! their devices, so their drives are unknown.

use super::{entries, lasting_fix, value};
use millrace_wire::limits::{CATCH_UP_BYTES_PER_S, CATCH_UP_MOST_BYTES_PER_S, CATCH_UP_REFILL_S};
use rustix::fs::{major, minor, stat, statvfs};
use std::path::Path;

#[derive(Debug)]
struct Drive {
    name: String,
    is_solid_state: bool,
    scheduler: String,
}

/// The drives of one file system.
#[derive(Debug, Default)]
pub struct Drives {
    drives: Vec<Drive>,
    file_system_bytes: u64,
}

impl Drives {
    /// Looks up the drives that hold an existing directory.
    pub fn of(directory: &Path) -> Drives {
        let (Ok(file), Ok(space)) = (stat(directory), statvfs(directory)) else {
            return Drives::default();
        };
        let device = format!("{}:{}", major(file.st_dev), minor(file.st_dev));
        Drives {
            drives: below(&Path::new("/sys/dev/block").join(device)),
            file_system_bytes: space.f_blocks.saturating_mul(space.f_frsize),
        }
    }

    /// The default for `link.catch_up_bytes_per_s`. A rotating drive is hardly faster for being
    /// large, so only solid-state drives raise it.
    pub(crate) fn catch_up_bytes_per_s(&self) -> u64 {
        if self.drives.is_empty() || self.drives.iter().any(|drive| !drive.is_solid_state) {
            return CATCH_UP_BYTES_PER_S;
        }
        let refills = self.file_system_bytes / CATCH_UP_REFILL_S;
        refills.clamp(CATCH_UP_BYTES_PER_S, CATCH_UP_MOST_BYTES_PER_S)
    }

    /// Each drive with its scheduler.
    pub fn describe(&self) -> String {
        if self.drives.is_empty() {
            return "the drives are not known".to_owned();
        }
        let one = |drive: &Drive| format!("{} on {}", drive.scheduler, drive.name);
        Vec::from_iter(self.drives.iter().map(one)).join(", ")
    }

    /// The schedulers that may limit their drives, each with its fix.
    pub fn warnings(&self) -> Vec<String> {
        let is_limited = |drive: &&Drive| match drive.scheduler.as_str() {
            "bfq" => drive.is_solid_state,
            "mq-deadline" => drive.name.starts_with("nvme"),
            _ => false,
        };
        let warning = |drive: &Drive| {
            let (name, scheduler) = (&drive.name, &drive.scheduler);
            format!(
                "{name} has the scheduler {scheduler}, which passes the writes of all cores \
                 through one lock; fix: {}",
                lasting_fix(name, &format!("/sys/block/{name}/queue/scheduler"), "none")
            )
        };
        self.drives.iter().filter(is_limited).map(warning).collect()
    }
}

/// The drives that make up a block device, given by its directory in `/sys`.
fn below(device: &Path) -> Vec<Drive> {
    let Ok(mut device) = device.canonicalize() else {
        return Vec::new();
    };
    if device.join("partition").exists() {
        device.pop();
    }
    let members = entries(&device.join("slaves")).flat_map(|member| below(&member.path()));
    let mut drives: Vec<Drive> = members.collect();
    if drives.is_empty() {
        // The file lists all schedulers, with the active one in brackets.
        let listed = value(&device.join("queue/scheduler")).unwrap_or_default();
        let name = device.file_name().unwrap_or_default();
        drives.push(Drive {
            name: name.to_string_lossy().into_owned(),
            is_solid_state: value(&device.join("queue/rotational")).is_some_and(|it| it == "0"),
            scheduler: listed.split(['[', ']']).nth(1).unwrap_or("none").to_owned(),
        });
    }
    drives.sort_by(|one, other| one.name.cmp(&other.name));
    drives.dedup_by(|one, other| one.name == other.name);
    drives
}

#[cfg(test)]
mod tests {
    use super::super::put;
    use super::*;

    /// A machine with a rotating drive, and a RAID over partitions of two NVMe drives.
    fn drives(device: &str, terabytes: u64) -> Drives {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        std::fs::create_dir_all(root.join("md0/slaves")).unwrap();
        put(root, "sda/queue/rotational", "1");
        put(root, "sda/queue/scheduler", "none [bfq]");
        for (name, listed) in [("nvme0n1", "[none] bfq"), ("nvme1n1", "none [bfq]")] {
            let drive = root.join(name);
            put(&drive, "queue/rotational", "0");
            put(&drive, "queue/scheduler", listed);
            put(&drive, "p1/partition", "1");
            let link = root.join(format!("md0/slaves/{name}p1"));
            std::os::unix::fs::symlink(drive.join("p1"), link).unwrap();
        }
        Drives {
            drives: below(&root.join(device)),
            file_system_bytes: terabytes * 1_000_000_000_000,
        }
    }

    #[test]
    fn a_slow_scheduler_is_found_below_a_raid() {
        let raid = drives("md0", 1);
        assert_eq!(raid.describe(), "none on nvme0n1, bfq on nvme1n1");
        let warnings = raid.warnings();
        assert_eq!(warnings.len(), 1);
        assert!(warnings[0].contains("w /sys/block/nvme1n1/queue/scheduler - - - - none"));
        assert!(drives("sda", 1).warnings().is_empty());
    }

    #[test]
    fn the_catch_up_rate_grows_with_solid_state_drives() {
        let mib_per_s = |device, terabytes| drives(device, terabytes).catch_up_bytes_per_s() >> 20;
        assert_eq!(
            [1, 8, 30].map(|size| mib_per_s("md0", size)),
            [64, 176, 512]
        );
        assert_eq!(["sda", "unknown"].map(|name| mib_per_s(name, 30)), [64, 64]);
    }
}
