//! The io_uring of one core. All waiting happens here: for the disk, for sockets and for the clock.
//!
//! A *transfer* reads or writes a file at an address; `runtime/logs/disk.rs` keeps buffer and file
//! alive until it completes. A *poll* wakes a task when a descriptor is ready. An *alarm* ends a
//! wait at a given time. A *send* passes memory to a socket without a copy. Operations are only
//! queued, and [`Ring::enter`] submits them all with one system call. Read `event_loop.rs` next.

use io_uring::types::Timespec;
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue, types};
use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::task::Waker;
use std::time::Instant;

/// The top three bits of an operation's `user_data` give its kind.
const KIND: u64 = 7 << 61;
const TRANSFER: u64 = 0;
const POLL: u64 = 1 << 61;
const ALARM: u64 = 2 << 61;
const CANCEL: u64 = 3 << 61;
const SEND: u64 = 4 << 61;

/// `IORING_SEND_ZC_REPORT_USAGE`, since Linux 6.2: the notification says whether bytes were copied.
const REPORT_USAGE: u16 = 1 << 3;

/// What became of a zero-copy send.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SendNews {
    /// Bytes that the socket took, or a negative errno.
    Taken { result: i32, is_notified: bool },
    /// The kernel no longer reads the memory. Comes after `Taken`, if that `is_notified`.
    Notified { was_copied: bool },
}

/// The ring of one core. Only the thread that made it may use it.
pub(crate) struct Ring {
    ring: IoUring,
    /// Operations that go to the kernel with the next `enter`.
    queued: VecDeque<squeue::Entry>,
    /// Transfers that wait because `depth` transfers are in flight.
    held_back: VecDeque<squeue::Entry>,
    in_flight: usize,
    depth: usize,
    /// Name and result of each transfer that has ended.
    transferred: VecDeque<(u64, i32)>,
    send_news: VecDeque<(u64, SendNews)>,
    transfer_waker: Option<Waker>,
    /// The pending polls, each in the slot that its id names, and the slots without one.
    polls: Vec<Option<(PollId, Waker)>>,
    free_slots: Vec<usize>,
    /// Pending alarms, the earliest last.
    alarms: Vec<Alarm>,
    last_number: u64,
}

/// Names a poll: its slot in the low bits, and above them a count that repeats after 2^37 names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PollId(u64);

const SLOT_BITS: u32 = 24;

impl PollId {
    fn slot(self) -> usize {
        self.0 as usize % (1 << SLOT_BITS)
    }
}

struct Alarm {
    name: u64,
    at: Instant,
    /// The kernel reads this when the alarm is submitted, so it must not move.
    _after: Box<Timespec>,
}

/// One operation on a file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Transfer {
    /// Writes memory to a file.
    Write {
        fd: RawFd,
        from: *const u8,
        len: u32,
        /// Byte position in the file.
        position: u64,
        /// Whether the write completes only once its data and the metadata needed to read it are
        /// durable. If false, the file's open flags decide.
        durable: bool,
    },
    /// Reads a file to memory.
    Read {
        fd: RawFd,
        to: *mut u8,
        len: u32,
        /// Byte position in the file.
        position: u64,
    },
    /// Makes a file durable, its size included.
    Sync { fd: RawFd },
}

impl Ring {
    /// Creates a ring for `depth` transfers at once. Kernel workers may run on any of `cpus`; by
    /// default they would share the executor's CPU. The ring keeps `lock`, the data directory's
    /// lock file, open until the last operation completes. So even after a kill, no new process can
    /// use the directory while writes are in flight.
    pub(crate) fn new(depth: u32, cpus: &[usize], lock: RawFd) -> io::Result<Ring> {
        // Completions should not interrupt a running core. Linux 6.1 can hold them until `enter`,
        // and Linux 5.19 until the next system call.
        let mut deferred = IoUring::builder();
        let deferred = deferred.setup_single_issuer().setup_defer_taskrun();
        let ring = deferred
            .build(depth)
            .or_else(|_| IoUring::builder().setup_coop_taskrun().build(depth))
            .or_else(|_| IoUring::new(depth))?;
        ring.submitter().register_files(&[lock])?;
        // SAFETY: a cpu_set_t is a bit set of integers; all zeros is the empty set.
        let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
        for cpu in cpus.iter().filter(|cpu| **cpu < libc::CPU_SETSIZE as usize) {
            // SAFETY: the number is below CPU_SETSIZE.
            unsafe { libc::CPU_SET(*cpu, &mut set) };
        }
        if let Err(error) = ring.submitter().register_iowq_aff(&set) {
            tracing::debug!(%error, "kernel workers stay on the executor's CPU");
        }
        Ok(Ring {
            ring,
            queued: VecDeque::new(),
            held_back: VecDeque::new(),
            in_flight: 0,
            depth: depth as usize,
            transferred: VecDeque::new(),
            send_news: VecDeque::new(),
            transfer_waker: None,
            polls: Vec::new(),
            free_slots: Vec::new(),
            alarms: Vec::new(),
            last_number: 0,
        })
    }

    /// Queues a transfer whose result will carry `name`. The caller must keep the memory and the
    /// file unchanged until then.
    pub(crate) fn transfer(&mut self, transfer: Transfer, name: u64) {
        assert!(name & KIND == TRANSFER, "a name has at most 61 bits");
        let entry = match transfer {
            Transfer::Write {
                fd,
                from,
                len,
                position,
                durable,
            } => opcode::Write::new(types::Fd(fd), from, len)
                .offset(position)
                .rw_flags(if durable { libc::RWF_DSYNC } else { 0 })
                .build(),
            Transfer::Read {
                fd,
                to,
                len,
                position,
            } => opcode::Read::new(types::Fd(fd), to, len)
                .offset(position)
                .build(),
            Transfer::Sync { fd } => opcode::Fsync::new(types::Fd(fd)).build(),
        };
        self.held_back.push_back(entry.user_data(name));
        self.admit_transfer();
    }

    fn admit_transfer(&mut self) {
        if self.in_flight < self.depth
            && let Some(entry) = self.held_back.pop_front()
        {
            self.queued.push_back(entry);
            self.in_flight += 1;
        }
    }

    /// The next transfer that has ended: its name, and bytes or a negative errno.
    pub(crate) fn transferred(&mut self) -> Option<(u64, i32)> {
        self.transferred.pop_front()
    }

    /// Queues a zero-copy send that never waits for room, and returns its name. The caller must
    /// keep the socket and the message until `Taken`, and the bytes unchanged until the last news.
    pub(crate) fn send(&mut self, fd: RawFd, message: *const libc::msghdr) -> u64 {
        let name = self.new_name(SEND);
        let entry = opcode::SendMsgZc::new(types::Fd(fd), message)
            .ioprio(REPORT_USAGE)
            .flags((libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) as u32);
        self.queued.push_back(entry.build().user_data(name));
        name
    }

    /// The next news of a send, with its name.
    pub(crate) fn send_news(&mut self) -> Option<(u64, SendNews)> {
        self.send_news.pop_front()
    }

    /// Wakes this task whenever a transfer ends or a send has news, from now on.
    pub(crate) fn wake_on_transfers(&mut self, waker: Waker) {
        self.transfer_waker = Some(waker);
    }

    fn new_name(&mut self, kind: u64) -> u64 {
        self.last_number += 1;
        kind | self.last_number
    }

    /// Wakes a task once, when `fd` has one of these `poll(2)` events, an error or a hang-up.
    pub(crate) fn poll(&mut self, fd: RawFd, events: u32, waker: &Waker) -> PollId {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            assert!(self.polls.len() < 1 << SLOT_BITS, "connections are limited");
            self.polls.push(None);
            self.polls.len() - 1
        });
        let id = PollId(POLL | self.new_name(0) << SLOT_BITS & !KIND | slot as u64);
        let entry = opcode::PollAdd::new(types::Fd(fd), events).build();
        self.queued.push_back(entry.user_data(id.0));
        self.polls[slot] = Some((id, waker.clone()));
        id
    }

    fn take_poll(&mut self, id: PollId) -> Option<Waker> {
        let (_, waker) = self.polls[id.slot()].take_if(|it| it.0 == id)?;
        self.free_slots.push(id.slot());
        Some(waker)
    }

    /// Whether a poll is still pending. If so, it will wake `waker`.
    pub(super) fn is_polling(&mut self, id: PollId, waker: &Waker) -> bool {
        let known = self.polls[id.slot()].as_mut().filter(|it| it.0 == id);
        known.map(|known| known.1.clone_from(waker)).is_some()
    }

    /// Ends a poll. A pending poll keeps its socket open, even after the descriptor is closed.
    pub(super) fn cancel(&mut self, id: PollId) {
        if self.take_poll(id).is_some() {
            let entry = opcode::PollRemove::new(id.0).build();
            self.queued.push_back(entry.user_data(CANCEL));
        }
    }

    /// Makes sure that a wait ends at `at` or before. Alarms are never cancelled: one needless
    /// wake-up costs less than resetting a hardware timer for every wait.
    pub(super) fn alarm(&mut self, at: Instant) {
        if self.alarms.last().is_some_and(|alarm| alarm.at <= at) {
            return;
        }
        let name = self.new_name(ALARM);
        let after = Box::new(Timespec::from(at.saturating_duration_since(Instant::now())));
        let entry = opcode::Timeout::new(&raw const *after).build();
        self.queued.push_back(entry.user_data(name));
        self.alarms.push(Alarm {
            name,
            at,
            _after: after,
        });
    }

    /// Submits the queued operations and takes in all completions. If `wait` is set, it first
    /// sleeps until an operation completes or a signal arrives.
    pub(crate) fn enter(&mut self, wait: bool) {
        let mut queue = self.ring.submission();
        while let Some(entry) = self.queued.front() {
            // SAFETY: the caller of `transfer` keeps memory and file alive until the completion,
            // as does that of `send`, and `alarms` keeps each alarm's time. Other operations use no
            // memory.
            if unsafe { queue.push(entry) }.is_err() {
                break;
            }
            self.queued.pop_front();
        }
        let count = queue.len() as u32;
        drop(queue);
        // GETEVENTS also fetches completions that were deferred or did not fit the queue.
        let mut flags = EnterFlags::GETEVENTS;
        if self.in_flight == 0 && self.ring.params().is_feature_no_iowait() {
            // Otherwise `top` shows an idle core as waiting for the disk.
            flags |= EnterFlags::NO_IOWAIT;
        }
        // The kernel does not wait unless it has accepted all `count` entries.
        let least = u32::from(wait && self.queued.is_empty());
        let submitter = self.ring.submitter();
        // SAFETY: the flags ask for no further argument.
        let entered =
            unsafe { submitter.enter::<libc::sigset_t>(count, least, flags.bits(), None) };
        if let Err(error) = entered {
            let errno = error.raw_os_error();
            let passes = matches!(errno, Some(libc::EAGAIN | libc::EBUSY | libc::EINTR));
            assert!(passes, "io_uring_enter: {error}");
        }
        while let Some((name, result, flags)) = self.next_completion() {
            self.complete(name, result, flags);
        }
        // A finished write lets the log seal its next block. Wake the sockets' tasks first, so that
        // the appends that have already arrived are in that block.
        if !self.transferred.is_empty() || !self.send_news.is_empty() {
            self.transfer_waker.iter().for_each(Waker::wake_by_ref);
        }
    }

    fn next_completion(&mut self) -> Option<(u64, i32, u32)> {
        let entry = self.ring.completion().next()?;
        Some((entry.user_data(), entry.result(), entry.flags()))
    }

    fn complete(&mut self, name: u64, result: i32, flags: u32) {
        match name & KIND {
            TRANSFER => {
                self.in_flight -= 1;
                self.admit_transfer();
                self.transferred.push_back((name, result));
            }
            // The task's next system call on the descriptor reports any error.
            POLL => {
                if let Some(waker) = self.take_poll(PollId(name)) {
                    waker.wake();
                }
            }
            SEND => {
                let news = if cqueue::notif(flags) {
                    SendNews::Notified {
                        // `IORING_NOTIF_USAGE_ZC_COPIED` is the top bit.
                        was_copied: result < 0,
                    }
                } else {
                    SendNews::Taken {
                        result,
                        is_notified: cqueue::more(flags),
                    }
                };
                self.send_news.push_back((name, news));
            }
            ALARM => self.alarms.retain(|alarm| alarm.name != name),
            _ => {}
        }
    }
}
