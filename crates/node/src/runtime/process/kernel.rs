//! Reads the boot id and the version of the kernel.
//!
//! The boot id shows whether the machine has restarted. Some versions are known to stall writes.

use std::fs;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The kernel's boot id, which changes with each reboot. If it is unreadable, a reboot cannot be
/// ruled out, so each start gets a new id.
pub(crate) fn boot_id() -> [u8; 16] {
    let text = fs::read_to_string(BOOT_ID).unwrap_or_default();
    read_boot_id(&text).unwrap_or_else(|| {
        tracing::warn!(
            "{BOOT_ID} cannot be read: each start after a crash counts as one after a loss of \
             power, which can delay elections; fix: let the service read it (systemd: \
             ProcSubset=all)"
        );
        new_boot_id()
    })
}

fn read_boot_id(text: &str) -> Option<[u8; 16]> {
    let digits = text.trim().replace('-', "");
    let is_id = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let id = is_id.then(|| u128::from_str_radix(&digits, 16).ok())??;
    Some(id.to_be_bytes())
}

/// A random id in the kernel's format (RFC 9562, version 4). The format matters: checkpoints store
/// a flag in a variant bit that is always 0 in such an id.
fn new_boot_id() -> [u8; 16] {
    let mut id = [0; 16];
    getrandom::fill(&mut id).expect("the kernel has random numbers");
    id[6] = id[6] & 0x0f | 0x40;
    id[8] = id[8] & 0x3f | 0x80;
    id
}

/// Major, minor and patch number.
type Version = (u32, u32, u32);

/// Warns if writes through io_uring may stall on this kernel.
pub(crate) fn warn_if_writes_may_stall() {
    let names = rustix::system::uname();
    let release = names.release().to_string_lossy().into_owned();
    let build = names.version().to_string_lossy();
    let signature = fs::read_to_string("/proc/version_signature").unwrap_or_default();
    if let Some(version) = upstream(&release, &build, &signature)
        && stalls_writes(version)
    {
        let (major, minor, patch) = version;
        tracing::warn!(
            "Linux {major}.{minor}.{patch} can stall writes through io_uring: a log may stop until \
             the node is restarted; fix: update to Linux 5.14.19, 5.15.3 or later"
        );
    }
}

/// Whether the kernel lacks the fix "io-wq: serialize hash clear with wakeup". Without it, workers
/// may miss that a file is free for the next write. 5.11 to 5.13 never got the fix.
fn stalls_writes(version: Version) -> bool {
    matches!(version, (5, 11..=13, _) | (5, 14, 0..=18) | (5, 15, 0..=2))
}

/// The upstream kernel version. Distributions report patch level 0 and backport later patches.
/// Ubuntu and Debian expose the real level; for other distributions it is unknown.
fn upstream(release: &str, build: &str, signature: &str) -> Option<Version> {
    if let Some(version) = signature.split_whitespace().last() {
        return numbers(version);
    }
    if let Some((_, version)) = build.split_once("Debian ") {
        return numbers(version);
    }
    let version = numbers(release)?;
    let is_patched = version.2 == 0 && release.contains('-');
    (!is_patched).then_some(version)
}

fn numbers(text: &str) -> Option<Version> {
    let number = |text: &str| {
        let digits = text.split(|letter: char| !letter.is_ascii_digit()).next()?;
        digits.parse().ok()
    };
    let mut parts = text.splitn(3, '.');
    Some((
        number(parts.next()?)?,
        number(parts.next()?)?,
        number(parts.next()?)?,
    ))
}

/// The memory that this process may use: the machine's, or the lowest limit of its cgroups.
pub(crate) fn memory_bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    let machine = machine.totalram as u128 * u128::from(machine.mem_unit);
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limit = cgroup_limit(&groups, std::path::Path::new("/sys/fs/cgroup"));
    limit.unwrap_or(u64::MAX).min(machine as u64)
}

/// The lowest memory limit of the groups in the text of `/proc/self/cgroup`, and of those above.
fn cgroup_limit(groups: &str, root: &std::path::Path) -> Option<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let (root, names) = match line.split(':').nth(1) {
            Some("") => (root.to_owned(), &["memory.max", "memory.high"][..]),
            Some("memory") => (root.join("memory"), &["memory.limit_in_bytes"][..]),
            _ => continue,
        };
        let group = line.splitn(3, ':').nth(2).unwrap_or_default();
        for group in std::path::Path::new(group.trim_start_matches('/')).ancestors() {
            let read = |name| std::fs::read_to_string(root.join(group).join(name)).ok();
            let texts = names.iter().filter_map(read);
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
#[path = "kernel_tests.rs"]
mod tests;
