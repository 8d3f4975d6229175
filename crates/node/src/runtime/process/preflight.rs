//! Checks the machine before the first executor starts.
//!
//! glommio panics if io_uring is missing, and prints two bare numbers if the memlock limit is low.
//! These checks print one line with the rule and the fix instead. Read `identity.rs` next.

mod descriptors;
mod logs;
mod space;

pub use super::founding::needs_flag as needs_first_start;
pub use crate::datadir::files::nearest_directory;
pub use crate::datadir::filesystem::lasting_directory;
pub use descriptors::{Connections, descriptors, raise_open_files};
pub use logs::{few_producers, stored_members, usable_files};
pub use space::{few_descriptors, space};

use crate::config::{Config, ConfigError, bind_patiently};
use crate::datadir::files::{AlignedBytes, create_directory, rename_new};
use crate::datadir::identity;
use crate::machine::cpus::Cpus;
use crate::machine::sockets::small_buffers;
use crate::reactor::names;
use io_uring::opcode;
use millrace_wire::limits::DISK_ALIGNMENT;
use millrace_wire::message::Message;
use rustix::process::{Resource, getrlimit};
use socket2::{Domain, Protocol, Socket, Type};
use std::fs::{self, OpenOptions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// Memory that glommio registers with each of its three io_uring rings. It is small so that several
/// executors fit an ordinary user's locked-memory limit. The buffer pool uses the heap instead.
pub(crate) const IO_MEMORY: usize = 64 << 10;

/// The locked-memory limit that the executors require, regardless of actual use.
const MEMLOCK_LEAST: u64 = 512 << 10;

/// Sizes in bytes of the queues and submission entries of an executor's rings: glommio's three,
/// then the core's own (`reactor/ring.rs`).
const RINGS: [(u64, u64); 4] = [(4672, 8192), (4672, 8192), (4672, 8192), (9280, 16_384)];

/// Checks that io_uring is permitted and supports the required operations.
pub fn io_uring() -> Result<(), ConfigError> {
    let error = match io_uring::IoUring::new(8) {
        Ok(ring) => {
            let mut probe = io_uring::Probe::new();
            // A kernel without probe support has none of the newer operations.
            let asked = ring.submitter().register_probe(&mut probe).is_ok();
            return operations(|code| asked && probe.is_supported(code));
        }
        Err(error) => error,
    };
    let rule = "io_uring must be allowed (Linux 5.8 or newer)";
    let disabled = fs::read_to_string("/proc/sys/kernel/io_uring_disabled");
    let disabled = disabled.unwrap_or_default().trim().to_owned();
    let fix = match error.raw_os_error() {
        Some(libc::ENOSYS) => "use a newer kernel, or a seccomp profile that allows io_uring",
        Some(libc::EPERM | libc::EACCES) if !matches!(disabled.as_str(), "" | "0") => {
            "set sysctl kernel.io_uring_disabled=0"
        }
        Some(libc::EPERM) => "allow io_uring in the seccomp profile of the container or service",
        Some(libc::EACCES) => {
            "allow io_uring in the SELinux policy (ausearch -m avc shows the denial), or in the \
             seccomp profile"
        }
        _ => ring_fix(&error),
    };
    Err(ConfigError::new("io_uring", error, rule, fix))
}

/// The io_uring operations that glommio and the core's ring (`reactor/ring.rs`) need.
#[rustfmt::skip]
const OPERATIONS: [(u8, &str); 23] = [
    (opcode::Nop::CODE, "NOP"),
    (opcode::Readv::CODE, "READV"),
    (opcode::Writev::CODE, "WRITEV"),
    (opcode::Fsync::CODE, "FSYNC"),
    (opcode::ReadFixed::CODE, "READ_FIXED"),
    (opcode::WriteFixed::CODE, "WRITE_FIXED"),
    (opcode::PollAdd::CODE, "POLL_ADD"),
    (opcode::PollRemove::CODE, "POLL_REMOVE"),
    (opcode::SendMsg::CODE, "SENDMSG"),
    (opcode::RecvMsg::CODE, "RECVMSG"),
    (opcode::Timeout::CODE, "TIMEOUT"),
    (opcode::TimeoutRemove::CODE, "TIMEOUT_REMOVE"),
    (opcode::Accept::CODE, "ACCEPT"),
    (opcode::LinkTimeout::CODE, "LINK_TIMEOUT"),
    (opcode::Connect::CODE, "CONNECT"),
    (opcode::Fallocate::CODE, "FALLOCATE"),
    (opcode::OpenAt::CODE, "OPENAT"),
    (opcode::Close::CODE, "CLOSE"),
    (opcode::Statx::CODE, "STATX"),
    (opcode::Read::CODE, "READ"),
    (opcode::Write::CODE, "WRITE"),
    (opcode::Send::CODE, "SEND"),
    (opcode::Recv::CODE, "RECV"),
];

/// Checks that the kernel supports every operation. The error lists all missing ones.
fn operations(knows: impl Fn(u8) -> bool) -> Result<(), ConfigError> {
    let unknown = OPERATIONS.iter().filter(|(code, _)| !knows(*code));
    let names: Vec<&str> = unknown.map(|(_, name)| *name).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(ConfigError::new(
        "io_uring",
        format!("no {}", names.join(", ")),
        "io_uring must know the operations that are used here",
        "use Linux 5.8 or newer",
    ))
}

/// The advice to print if io_uring setup fails for lack of locked memory.
const MEMLOCK_FIX: &str = "raise the limit of locked memory (ulimit -l, or LimitMEMLOCK in the \
                            service): all processes of the user share this limit";

/// The advice to print for an io_uring error.
pub fn ring_fix(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(libc::ENOMEM) => MEMLOCK_FIX,
        Some(libc::EMFILE | libc::ENFILE) => "raise the limit of open files (ulimit -n)",
        _ => "see the error",
    }
}

/// The memory that the buffers of all cores may take.
pub fn buffer_bytes(config: &Config) -> u64 {
    (config.cores.count * core_bytes(config, super::kernel::memory_bytes())) as u64
}

/// Whether the process may lock as much memory as its executors need.
pub fn memlock(cores: usize) -> Result<(), ConfigError> {
    let limit = getrlimit(Resource::Memlock).current.unwrap_or(u64::MAX);
    let needed = if may_lock_all() {
        // glommio checks the limit even if the process has CAP_IPC_LOCK.
        MEMLOCK_LEAST
    } else {
        memlock_needed(cores, rustix::param::page_size() as u64)
    };
    if limit < needed {
        let value = format!("{limit} bytes");
        let rule = format!("io_uring needs {needed} bytes of locked memory for {cores} cores here");
        let kib = needed.div_ceil(1024);
        let fix = format!(
            "raise it to that at least (ulimit -l {kib}, or LimitMEMLOCK={kib}K in the service): \
             all processes of the user share this limit"
        );
        return Err(ConfigError::new("memlock limit", value, rule, fix));
    }
    Ok(())
}

/// The most cores that the usual limit of locked memory allows, with pages of this size.
pub(crate) fn usually_lockable_cores(page: u64) -> usize {
    (1..)
        .take_while(|cores| memlock_needed(*cores, page) <= 8 << 20)
        .count()
}

/// Locked bytes that the kernel charges for `cores` executors. It charges the I/O memory once for
/// each ring that registers it. The rings themselves are included, because some kernels charge them
/// too (before 5.12, and 6.18).
fn memlock_needed(cores: usize, page: u64) -> u64 {
    let pages = |bytes: u64| bytes.div_ceil(page).next_power_of_two() * page;
    let rings = RINGS
        .iter()
        .map(|(queues, entries)| pages(*queues) + pages(*entries));
    // With pages larger than 4 KiB, the memory may be unaligned and so span one more page.
    let within = if page > 4096 { page } else { 0 };
    let io_memory = 3 * (pages(IO_MEMORY as u64) + within);
    // The rings of the startup probes may not be freed yet.
    let probes = 4 * page;
    MEMLOCK_LEAST.max(cores as u64 * (rings.sum::<u64>() + io_memory) + probes)
}

/// Whether the process has the capability to lock memory without a limit.
fn may_lock_all() -> bool {
    const IPC_LOCK: u32 = 14;
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let held = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let held = held.and_then(|held| u64::from_str_radix(held.trim(), 16).ok());
    held.is_some_and(|held| (held >> IPC_LOCK) & 1 == 1)
}

/// The boot id with which a start would recover the logs.
pub fn boot_id() -> [u8; 16] {
    super::kernel::boot_id()
}

/// The CPU of each executor, and every CPU that the process may use.
pub fn cpus(config: &Config) -> Result<(Vec<usize>, Vec<usize>), ConfigError> {
    let allowed = core_affinity::get_core_ids().unwrap_or_default();
    let allowed: Vec<usize> = allowed.into_iter().map(|core| core.id).collect();
    let cores = &config.cores;
    let list = |cpus: &[usize]| {
        let names: Vec<String> = cpus.iter().map(usize::to_string).collect();
        names.join(",")
    };
    if cores.count > allowed.len() && cores.cpus.is_empty() {
        let value = format!("{} and CPUs {}", cores.count, list(&allowed));
        let keys = "cores.count and the process's CPU mask";
        let rule = "each executor has a CPU of its own";
        let fix = "lower cores.count or widen the mask (taskset, cpuset)";
        return Err(ConfigError::new(keys, value, rule, fix));
    }
    if let Some(cpu) = cores.cpus.iter().find(|cpu| !allowed.contains(cpu)) {
        let rule = format!("the process may only use CPUs {}", list(&allowed));
        let fix = "name one of them or widen the mask";
        return Err(ConfigError::new("cores.cpus", cpu, rule, fix));
    }
    let chosen = if cores.cpus.is_empty() {
        Cpus::read(&allowed).choose(cores.count, config.node.id.0 as usize)
    } else {
        cores.cpus.clone()
    };
    Ok((chosen, allowed))
}

/// Whether the data directory can be made, written and read with direct I/O.
pub fn data_directory(path: &Path) -> Result<(), ConfigError> {
    create_directory(path).map_err(|error| {
        let fix = "create it, or correct its owner";
        refused_directory(
            path,
            &error,
            "must be a directory that this user can write",
            fix,
        )
    })?;
    existing_directory(path)
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT))
}

/// Whether a directory can be written and read with direct I/O. Leaves nothing in it.
pub fn existing_directory(path: &Path) -> Result<(), ConfigError> {
    match direct_io(path) {
        // Consumers and retention free space only while the node runs.
        Err(error) if is_full(&error) && identity::exists_in(path) => Ok(()),
        probed => probed.map_err(|error| refused_probe(path, &error)),
    }
}

/// Whether a directory supports the rename that moves segment files. Leaves nothing in it.
pub fn renames(path: &Path) -> Result<(), ConfigError> {
    let from = path.join(format!("rename-check-{}", std::process::id()));
    let to = from.with_extension("renamed");
    let renamed = fs::File::create_new(&from).and_then(|_| {
        let renamed = rename_new(&from, &to);
        fs::remove_file(if renamed.is_ok() { &to } else { &from }).and(renamed)
    });
    let Err(error) = renamed else { return Ok(()) };
    match error.raw_os_error() {
        Some(libc::EINVAL | libc::ENOSYS | libc::EOPNOTSUPP) => {
            let rule = "its file system must support RENAME_NOREPLACE";
            let fix = "use a directory on ext4 or xfs; ZFS needs version 2.2 or later";
            Err(refused_directory(path, &error, rule, fix))
        }
        // `existing_directory` decides about a disk that is full or not writable.
        _ => Ok(()),
    }
}

fn refused_probe(path: &Path, error: &io::Error) -> ConfigError {
    let (rule, fix) = match error.raw_os_error() {
        Some(libc::EINVAL | libc::EOPNOTSUPP) => (
            "its file system must support O_DIRECT",
            "use a directory on ext4 or xfs",
        ),
        _ if is_full(error) => ("must have space left", "free some space"),
        Some(libc::ENOENT) => ("must exist", "create it, or correct the path"),
        _ => (
            "must be a directory that this user can write",
            "correct its owner or its mount options",
        ),
    };
    refused_directory(path, error, rule, fix)
}

fn refused_directory(path: &Path, error: &io::Error, rule: &str, fix: &str) -> ConfigError {
    let value = format!("{} ({error})", path.display());
    ConfigError::new("node.data_dir", value, rule, fix)
}

/// Writes and reads one aligned block of a file without a name.
fn direct_io(path: &Path) -> io::Result<()> {
    let flags = libc::O_TMPFILE | libc::O_DIRECT | libc::O_DSYNC;
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(flags)
        .open(path)?;
    let mut block = AlignedBytes::zeroed(DISK_ALIGNMENT);
    block.bytes_mut().fill(0xA5);
    file.write_all_at(block.bytes(), 0)?;
    block.bytes_mut().fill(0);
    file.read_exact_at(block.bytes_mut(), 0)?;
    if block.bytes().iter().all(|byte| *byte == 0xA5) {
        Ok(())
    } else {
        Err(io::Error::from_raw_os_error(libc::EIO))
    }
}

/// The cores' listen addresses: base port, base port + 1 and so on. If the name has several
/// addresses, uses the first that other machines can reach.
pub fn addresses(config: &Config) -> Result<Vec<SocketAddr>, ConfigError> {
    let address = &config.node.address;
    let found = names::resolve(address).map_err(|error| {
        let value = format!("{address} ({error})");
        let rule = "the host must have an address";
        let fix = "use an IP address or a name that resolves";
        ConfigError::new("node.address", value, rule, fix)
    })?;
    let outside = found.iter().find(|address| !address.ip().is_loopback());
    let base = *outside.unwrap_or(&found[0]);
    let at = |index: usize| {
        // Copy the whole address to keep fields such as a link-local scope id.
        let mut address = base;
        address.set_port(base.port() + index as u16);
        address
    };
    Ok((0..config.cores.count).map(at).collect())
}

/// Resolves the other nodes' addresses, within seconds. Fails if a name does not resolve.
pub fn members(config: &Config) -> Result<Vec<SocketAddr>, ConfigError> {
    let list = identity::node_list(config);
    let others = list.peers().filter(|(_, address)| !address.is_empty());
    let addresses = others.clone().map(|(_, address)| address);
    let mut all = Vec::new();
    for ((node, _), (address, found)) in others.zip(names::look_up_all(addresses)) {
        all.extend(found.map_err(|error| {
            let value = format!("{address} of node {node} ({error})");
            let rule = "each node must have an address that this machine can look up";
            let fix = "correct the name, or see whether the name server answers";
            ConfigError::new("cluster.nodes", value, rule, fix)
        })?);
    }
    Ok(all)
}

/// Whether this node listens only on loopback although some peers are on other machines.
pub fn is_cut_off(listens: &[SocketAddr], members: &[SocketAddr]) -> bool {
    let here = |address: &SocketAddr| address.ip().is_loopback();
    listens.iter().all(here) && !members.iter().all(here)
}

/// Logs the startup warnings about the machine and the configuration.
pub(crate) fn warn(config: &Config, listens: &[SocketAddr]) {
    let directory = &config.node.data_dir;
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    if let Some(buffers) = small_buffers(config.link.initial_credit_bytes)
        && buffers.is_warning
    {
        tracing::warn!("{}", buffers.text);
    }
    if config.cluster.is_alone() && !identity::has_logs(config) {
        let message = Message::EmptyLog;
        let (id, fix) = (message.name(), message.fix());
        let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.clone());
        tracing::warn!(id, ?directory, "{}; fix: {fix}", message.meaning());
    }
    if listens.iter().all(|address| address.ip().is_loopback()) {
        warn_if_cut_off(config, listens.to_vec());
    }
}

/// Resolves the peers' names, then warns if this node listens on loopback and a peer is remote.
fn warn_if_cut_off(config: &Config, listens: Vec<SocketAddr>) {
    let names = identity::peer_addresses(config);
    let check = move || {
        let found = names::look_up_all(names.iter().map(String::as_str));
        let members = found.into_iter().filter_map(|(_, found)| found.ok());
        if is_cut_off(&listens, &members.flatten().collect::<Vec<_>>()) {
            let message = Message::OnlyLoopback;
            let (id, fix, address) = (message.name(), message.fix(), listens[0]);
            tracing::warn!(id, %address, "{}; fix: {fix}", message.meaning());
        }
    };
    let thread = std::thread::Builder::new().name("names".to_owned());
    if let Err(error) = thread.spawn(check) {
        tracing::debug!(%error, "the members' addresses are not checked");
    }
}

/// Binds a socket to an address that no other process listens on.
pub fn bind(address: SocketAddr) -> Result<Socket, ConfigError> {
    bind_patiently(|| try_bind(address)).map_err(|error| refused_address(address, &error))
}

fn try_bind(address: SocketAddr) -> io::Result<Socket> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    // Allows binding while old connections are in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Why a socket could not be bound, or not listen.
pub fn refused_address(address: SocketAddr, error: &io::Error) -> ConfigError {
    let (rule, fix) = match error.raw_os_error() {
        Some(libc::EADDRINUSE) => (
            "the port must be free",
            "stop what listens there (ss -ltnp), or choose another port",
        ),
        Some(libc::EADDRNOTAVAIL) => (
            "the host must be an address of this machine",
            "set node.address to one of them, or to 0.0.0.0 with the port",
        ),
        Some(libc::EACCES) => (
            "the port must be allowed for this user",
            "choose a port above 1023",
        ),
        _ => ("must be an address to listen on", "see the error"),
    };
    ConfigError::new("node.address", format!("{address} ({error})"), rule, fix)
}

/// Each core's part of the node's memory. `machine` is the memory that the process may use.
pub(crate) fn core_bytes(config: &Config, machine: u64) -> usize {
    let cores = config.cores.count;
    let default = (machine as usize / 4 / cores).min(millrace_wire::limits::CORE_MEMORY_BYTES);
    let bytes = config.node.memory_bytes.map(|bytes| bytes / cores);
    bytes.unwrap_or(default).max(config.log.least_core_memory())
}

#[cfg(test)]
#[path = "preflight_tests.rs"]
mod tests;
