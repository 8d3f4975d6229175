//! Looks up the host names of nodes, away from the threads that write to the disk.
//!
//! A look-up cannot be cancelled, and blocks for half a minute if no name server answers. So each
//! look-up gets its own thread. A name has at most one look-up running, which limits the threads to
//! one per cluster node. If a look-up fails or takes too long, the dial uses the addresses from the
//! last successful one. Read `dial.rs` for how the addresses are tried.

use super::timer::sleep;
use millrace_wire::limits::{LOOK_UP_AGAIN_MS, LOOK_UP_MS};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Interval between checks for the result of a look-up.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// What is known of each `host:port` that was asked for.
static NAMES: Mutex<BTreeMap<String, Name>> = Mutex::new(BTreeMap::new());

#[derive(Debug, Default)]
struct Name {
    /// The last good answer.
    found: Vec<SocketAddr>,
    /// The IP address of the last successful connection.
    worked: Option<IpAddr>,
    /// When the running lookup began.
    looking_since: Option<Instant>,
    /// When the last look-up ended, and its error.
    answered: Option<(Instant, Option<String>)>,
}

impl Name {
    /// The addresses to dial now.
    fn addresses(&self) -> io::Result<Vec<SocketAddr>> {
        if self.found.is_empty() {
            let error = self.answered.as_ref().and_then(|(_, error)| error.clone());
            let silent = || "no name server has answered yet".to_owned();
            return Err(io::Error::other(error.unwrap_or_else(silent)));
        }
        let mut found = self.found.clone();
        found.sort_by_key(|address| Some(address.ip()) != self.worked);
        Ok(found)
    }

    fn look_up(&mut self, address: &str) {
        let name = address.to_owned();
        let look_up = move || {
            let found = resolve(&name);
            known().entry(name).or_default().end(found);
        };
        self.looking_since = Some(Instant::now());
        let thread = std::thread::Builder::new().name("names".to_owned());
        if let Err(error) = thread.spawn(look_up) {
            self.end(Err(error));
        }
    }

    fn end(&mut self, found: io::Result<Vec<SocketAddr>>) {
        let error = found.as_ref().err().map(io::Error::to_string);
        self.found = found.unwrap_or_else(|_| std::mem::take(&mut self.found));
        self.looking_since = None;
        self.answered = Some((Instant::now(), error));
    }
}

fn known() -> MutexGuard<'static, BTreeMap<String, Name>> {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Every address of `host:port`. Blocks for as long as the name servers of the system take.
pub fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(numeric) = address.parse() {
        return Ok(vec![numeric]);
    }
    let parts = address.rsplit_once(':');
    let parts = parts.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let (host, port) = parts.ok_or(io::ErrorKind::InvalidInput)?;
    // Strip the brackets but keep a zone, as in `fe80::1%eth0`. The resolver turns the interface
    // name into the scope id.
    let inner = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let found: Vec<SocketAddr> = (inner.unwrap_or(host), port).to_socket_addrs()?.collect();
    if found.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(found)
}

/// The addresses of `host:port` for a request made at `asked`. None if the caller should keep
/// waiting.
fn answer(address: &str, asked: Instant) -> Option<io::Result<Vec<SocketAddr>>> {
    let mut names = known();
    let name = names.entry(address.to_owned()).or_default();
    // With earlier addresses to fall back on, a dial need not wait long.
    let patience_ms = if name.found.is_empty() {
        LOOK_UP_MS
    } else {
        LOOK_UP_AGAIN_MS
    };
    let patience = Duration::from_millis(patience_ms);
    let answered = name.answered.as_ref().is_some_and(|(at, _)| *at >= asked);
    let late = |since: Instant| since.elapsed() >= patience;
    if answered || name.looking_since.is_some_and(late) {
        return Some(name.addresses());
    }
    if name.looking_since.is_none() {
        name.look_up(address);
    }
    None
}

/// Resolves `host:port` without blocking the executor. The last address that worked comes first.
pub(crate) async fn addresses(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(numeric) = address.parse() {
        return Ok(vec![numeric]);
    }
    let asked = Instant::now();
    loop {
        if let Some(found) = answer(address, asked) {
            return found;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Records that a connection to `address` succeeded at the IP address `at`.
pub(crate) fn note_reached(address: &str, at: IpAddr) {
    known().entry(address.to_owned()).or_default().worked = Some(at);
}

/// Whether a connection to the node at `address` was ever opened by this process.
pub(crate) fn was_reached(address: &str) -> bool {
    known()
        .get(address)
        .is_some_and(|name| name.worked.is_some())
}

/// Looks up several names at once; each has its answer, or an error, within a limited time.
pub fn look_up_all<'a>(
    addresses: impl Iterator<Item = &'a str> + Clone,
) -> Vec<(&'a str, io::Result<Vec<SocketAddr>>)> {
    let asked = Instant::now();
    let wait = |address| loop {
        if let Some(found) = answer(address, asked) {
            return (address, found);
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    addresses
        .clone()
        .for_each(|address| drop(answer(address, asked)));
    addresses.map(wait).collect()
}

#[cfg(test)]
#[path = "names_tests.rs"]
mod tests;
