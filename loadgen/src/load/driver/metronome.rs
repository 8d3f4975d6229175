//! The metronome: one plain thread that wakes the executor about once a millisecond.
//!
//! glommio 0.9 can park while it has runnable tasks. If its preemption timer fires between two
//! polls of its rings, it mistakes "ran nothing" for "nothing to run". A wake from another thread
//! unparks it. The task that consumes the wake can get stuck too, so the wake is repeated. The
//! intervals grow because wakers are counted in an `i16`. Only the executor's thread clones or
//! drops the waker.
//!
//! The executor can also park before its first task has run. There is no waker yet, so a signal
//! interrupts its wait in the kernel. `mod.rs` starts the metronome.

use std::future::{Future, poll_fn};
use std::io;
use std::mem::zeroed;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::thread;
use std::time::Duration;

const BEAT: Duration = Duration::from_millis(1);
/// Beats after which a wake that was not consumed is repeated; each time doubles them.
const FIRST_REPEAT: u32 = 8;
const LAST_REPEAT: u32 = 1024;
/// Ends a wait; ignored where nobody handles it.
const SIGNAL: libc::c_int = libc::SIGURG;

#[derive(Default)]
struct Shared {
    waker: Mutex<Option<Waker>>,
    /// A wake is on its way.
    pending: AtomicBool,
    /// The executor's thread once it runs; 0 before.
    thread: AtomicI32,
}

/// The executor's end of it.
pub(super) struct Metronome(Arc<Shared>);

impl Metronome {
    /// Starts the thread, which beats for the life of the process.
    pub(super) fn start() -> io::Result<Metronome> {
        extern "C" fn nothing(_: libc::c_int) {}
        // SAFETY: zeros are a valid sigaction; the handler does nothing, which is always allowed.
        let set = unsafe {
            let mut action: libc::sigaction = zeroed();
            action.sa_sigaction = nothing as extern "C" fn(libc::c_int) as libc::sighandler_t;
            action.sa_flags = libc::SA_RESTART;
            libc::sigaction(SIGNAL, &action, null_mut())
        };
        if set != 0 {
            return Err(io::Error::last_os_error());
        }
        let shared = Arc::new(Shared::default());
        let beats = shared.clone();
        thread::Builder::new()
            .name("metronome".to_owned())
            .spawn(move || beat(&beats))?;
        Ok(Metronome(shared))
    }

    /// Call it on the executor's thread before that runs its first task.
    pub(super) fn starts_here(&self) {
        // SAFETY: takes nothing and cannot fail.
        let thread = unsafe { libc::gettid() };
        self.0.thread.store(thread, Ordering::Release);
    }

    /// A task for the executor: it takes the beats and never ends.
    pub(super) fn listen(self) -> impl Future<Output = ()> + 'static {
        poll_fn(move |context| {
            let mut waker = self.0.waker.lock().expect("nothing panics under the lock");
            if !waker
                .as_ref()
                .is_some_and(|old| old.will_wake(context.waker()))
            {
                *waker = Some(context.waker().clone());
            }
            self.0.pending.store(false, Ordering::Release);
            Poll::Pending
        })
    }
}

fn beat(shared: &Shared) {
    let (mut waited, mut repeat_after) = (0, FIRST_REPEAT);
    loop {
        thread::sleep(BEAT);
        let waker = shared.waker.lock().expect("nothing panics under the lock");
        let Some(waker) = &*waker else {
            interrupt(shared.thread.load(Ordering::Acquire));
            continue;
        };
        if !shared.pending.swap(true, Ordering::AcqRel) {
            (waited, repeat_after) = (0, FIRST_REPEAT);
        } else if waited < repeat_after {
            waited += 1;
            continue;
        } else {
            (waited, repeat_after) = (0, LAST_REPEAT.min(repeat_after * 2));
        }
        waker.wake_by_ref();
    }
}

fn interrupt(thread: i32) {
    if thread != 0 {
        // SAFETY: three integers. A thread that has ended is not found, which is no harm.
        unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, SIGNAL) };
    }
}
