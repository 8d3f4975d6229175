//! Limits on the process that a node would only meet under load.

use rustix::process::{Resource, getrlimit};
use rustix::thread::sched_getaffinity;

/// Address space beside the buffers: the program, stacks, and the allocator's arenas.
const OTHER_BYTES: u64 = 1 << 30;

/// A warning with its fix, if a cgroup allows fewer CPUs than so many executors use.
pub fn cpu_warning(executors: usize) -> Option<String> {
    // This is the quota, rounded down, unless the affinity is lower.
    let usable = std::thread::available_parallelism().ok()?.get();
    let allowed = sched_getaffinity(None).ok()?.count() as usize;
    cpu_warning_for(executors.min(allowed), usable)
}

fn cpu_warning_for(executors: usize, quota: usize) -> Option<String> {
    (quota < executors).then(|| {
        format!(
            "a CPU quota gives {executors} executors the time of {quota}, so under load the \
             kernel stops them all several times a second; fix: set cores.count = {quota}, or lift \
             the quota (CPUQuota in the service, --cpus for a container)"
        )
    })
}

/// The limit of `ulimit -v`, less what a node needs beside its buffers.
fn address_space_bytes() -> Option<u64> {
    Some(getrlimit(Resource::As).current?.saturating_sub(OTHER_BYTES))
}

/// A warning with its fix, if buffers of so many bytes may not fit into the address space.
pub fn address_space_warning(buffer_bytes: u64) -> Option<String> {
    (address_space_bytes()? < buffer_bytes).then(|| {
        format!(
            "the address space is limited to less than about {} MiB, so the node may end under \
             load; fix: lift the limit (ulimit -v unlimited, or LimitAS=infinity in the service)",
            (buffer_bytes + OTHER_BYTES) >> 20
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quota_below_the_executors_is_reported() {
        assert_eq!(cpu_warning_for(4, 4), None);
        assert!(
            cpu_warning_for(4, 2)
                .unwrap()
                .contains("fix: set cores.count = 2")
        );
    }
}
