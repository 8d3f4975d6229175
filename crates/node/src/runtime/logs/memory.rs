//! Spends a core's part of `node.memory_bytes` where the traffic is.
//!
//! No log has memory of its own. Each use has a bound, so that none can starve the writes:
//!
//! | use | at most | enforced |
//! |---|---|---|
//! | cached blocks, which are evicted whenever anything else needs memory | a half | here |
//! | answers that wait for readers; for slow readers half of that | a quarter | here |
//! | blocks that wait for other nodes, in equal parts | a quarter | here |
//! | appends that no block has taken yet | a quarter | `reactor/buffers.rs` |
//! | of those, batches that may arrive slowly | three quarters | `arrivals.rs` |
//! | reads of recovery and the scrub | an eighth | `reactor/buffers.rs` |
//!
//! A log that is refused waits in a queue, and gets a timer event when its turn has come. Read
//! `driver.rs` next.

use super::driver::Core;
use crate::reactor::buffers::Pool;
use crate::runtime::net::connection::Kind;
use crate::runtime::net::share::{Share, Waiters};
use millrace_engine::buffers::Buffers;
use millrace_engine::shard::Event;
use millrace_wire::body::Channel;
use millrace_wire::limits;
use millrace_wire::types::schedule::Turns;
use millrace_wire::types::{BufferId, ConnectionId, NodeId, Time};
use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::rc::Rc;

/// Bytes that a leader's log and links keep about each held block.
const HELD_BLOCK_BYTES: usize = 72;

/// How many blocks each of a core's logs keeps metadata for. That adds an eighth to its memory.
pub(crate) fn held_blocks(core_bytes: usize, logs: usize) -> usize {
    let blocks = core_bytes / 8 / HELD_BLOCK_BYTES / logs.max(1);
    blocks.clamp(limits::HELD_BLOCKS_LEAST, limits::HELD_BLOCKS)
}

/// The blocks that the logs could give up.
#[derive(Debug, Default)]
struct Caches {
    /// For each log: their bytes, and when it last used its disk.
    logs: Vec<(usize, Time)>,
    bytes: usize,
    /// Includes every log that has any. They give up blocks in turn.
    holders: Turns,
}

/// The accounts of one core.
#[derive(Debug)]
pub(super) struct Memory {
    budget: usize,
    /// The most for one other node.
    peer_bytes: usize,
    readers: Rc<Share>,
    /// By address, id, and whether the node is in another cluster.
    peers: RefCell<BTreeMap<(IpAddr, NodeId, bool), Rc<Share>>>,
    /// Whether a log may be waiting for one of those shares.
    is_share_wanted: Cell<bool>,
    for_buffers: Waiters,
    for_background: Waiters,
    caches: RefCell<Caches>,
}

impl Memory {
    pub(crate) fn new(budget: usize, nodes: usize) -> Memory {
        Memory {
            budget,
            peer_bytes: budget / 4 / (nodes.max(3) - 1),
            readers: Share::new(budget / 4),
            peers: RefCell::default(),
            is_share_wanted: Cell::new(false),
            for_buffers: Waiters::default(),
            for_background: Waiters::default(),
            caches: RefCell::default(),
        }
    }

    pub(super) fn add_log(&self) {
        self.caches.borrow_mut().logs.push((0, Time(0)));
    }

    /// The share that a connection's queue counts against.
    pub(super) fn share_of(&self, kind: Kind, address: IpAddr) -> Rc<Share> {
        let Kind::Peer { node, channel, .. } = kind else {
            return self.readers.clone();
        };
        let mut peers = self.peers.borrow_mut();
        peers.retain(|_, share| Rc::strong_count(share) > 1);
        let share = peers.entry((address, node, channel == Channel::Star));
        share.or_insert_with(|| Share::new(self.peer_bytes)).clone()
    }

    pub(super) fn note_disk_use(&self, log: usize, now: Time) {
        self.caches.borrow_mut().logs[log].1 = now;
    }

    /// A log could now give up `bytes`.
    pub(super) fn note_spare(&self, log: usize, bytes: usize) {
        let mut caches = self.caches.borrow_mut();
        let before = std::mem::replace(&mut caches.logs[log].0, bytes);
        caches.bytes = caches.bytes - before + bytes;
        if bytes > 0 {
            caches.holders.push(log);
        }
    }
}

/// Evicts cached blocks if memory is short, and lets waiting logs try again. Returns whether any
/// did, so that another round may be needed.
pub(super) fn balance(core: &Core) -> bool {
    let memory = &core.memory;
    while core.net.pool.borrow().is_short() || memory.caches.borrow().bytes > memory.budget / 2 {
        let Some(log) = memory.caches.borrow_mut().holders.pop() else {
            break;
        };
        core.deliver(log, Event::MemoryShort { bytes: 1 });
        core.collect_ready();
    }
    let (any, background) = core.net.pool.borrow_mut().take_freed();
    let mut shares: Vec<Rc<Share>> = Vec::new();
    if memory.is_share_wanted.get() {
        let peers = memory.peers.borrow();
        let all = peers.values().chain([&memory.readers]);
        let is_wanted = |share: &&Rc<Share>| share.waiters.logs.borrow().count() > 0;
        shares.extend(all.filter(is_wanted).cloned());
        memory.is_share_wanted.set(!shares.is_empty());
    }
    memory.for_buffers.has_chance.set(any);
    memory.for_background.has_chance.set(background);
    let of_shares = shares.iter().map(|share| &share.waiters);
    let mut has_woken = false;
    for waiters in of_shares.chain([&memory.for_buffers, &memory.for_background]) {
        has_woken |= waiters.has_chance.get() && waiters.logs.borrow().count() > 0;
        wake(core, waiters);
    }
    has_woken
}

/// Lets the logs try again, until one is refused.
fn wake(core: &Core, waiters: &Waiters) {
    let count = waiters.logs.borrow().count();
    for _ in 0..count {
        if !waiters.has_chance.get() {
            break;
        }
        let log = waiters.logs.borrow_mut().pop();
        core.deliver(log.expect("it was counted"), Event::Timer);
        core.collect_ready();
    }
}

/// Takes the cached blocks of idle logs away.
pub(crate) fn empty_idle_caches(core: &Core, now: Time) {
    let is_idle = |(bytes, at): &(usize, Time)| {
        *bytes > 0 && now.since_us(*at) >= limits::CACHE_IDLE_MS * 1000
    };
    for log in 0..core.logs.count() {
        if is_idle(&core.memory.caches.borrow().logs[log]) {
            core.deliver(log, Event::MemoryShort { bytes: usize::MAX });
        }
    }
}

/// The pool as one log sees it. It remembers what the log was refused.
pub(super) struct LogBuffers<'a> {
    core: &'a Core,
    pool: RefMut<'a, Pool>,
    log: usize,
}

impl LogBuffers<'_> {
    pub(crate) fn new(core: &Core, log: usize) -> LogBuffers<'_> {
        let pool = core.net.pool.borrow_mut();
        LogBuffers { core, pool, log }
    }

    pub(crate) fn release(&mut self, id: BufferId) {
        self.pool.release(id);
    }

    fn or_wait(&self, taken: Option<BufferId>) -> Option<BufferId> {
        if taken.is_none() {
            self.core.memory.for_buffers.refuse(self.log);
        }
        taken
    }
}

impl Buffers for LogBuffers<'_> {
    fn take(&mut self, len: usize) -> Option<BufferId> {
        let taken = self.pool.take(len);
        self.or_wait(taken)
    }

    fn take_for_background(&mut self, len: usize) -> Option<BufferId> {
        if self.pool.is_background_full(len) {
            self.core.memory.for_background.refuse(self.log);
            return None;
        }
        let taken = self.pool.take_for_background(len);
        self.or_wait(taken)
    }

    fn keep(&mut self, id: BufferId) {
        self.pool.keep(id);
    }

    fn may_queue(&mut self, connection: ConnectionId) -> bool {
        let connections = self.core.net.connections.all();
        // The answers for another core's client are copied, and bounded by the log.
        let Some((connection, share)) = connections.get(&connection).and_then(|it| {
            let share = it.share()?;
            Some((it, share))
        }) else {
            return true;
        };
        let is_slow = connection.kind.get() == Kind::Client && connection.is_slow();
        let has_room = share.has_room(is_slow);
        if !has_room {
            share.waiters.refuse(self.log);
            self.core.memory.is_share_wanted.set(true);
        }
        has_room
    }

    fn bytes(&self, id: BufferId) -> &[u8] {
        self.pool.bytes(id)
    }

    fn bytes_mut(&mut self, id: BufferId) -> &mut [u8] {
        self.pool.bytes_mut(id)
    }

    fn copy(&mut self, from: BufferId, range: Range<usize>, to: BufferId, at: usize) {
        self.pool.copy(from, range, to, at);
    }
}
