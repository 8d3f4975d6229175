//! The threads that run one core's blocking work: operations on files, or TLS handshakes.
//!
//! They are not pinned, so they do not compete with their core for its CPU. Start them on a thread
//! that is not pinned, because they inherit its CPUs. A finished job rings the core's bell
//! (`bell.rs`).

use super::bell::{self, Bell};
use super::cpu_time::thread_cpu_ns;
use crate::background::run_in_background;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};
use std::{fmt, io};

/// Threads for the files of a core with this many logs, and so file operations at once. A file
/// system commits the syncs that wait together in one go.
pub(crate) fn threads_for(logs: usize) -> usize {
    (logs / 16).clamp(2, 32)
}

/// Handshakes get one part in so many of a busy CPU.
const HANDSHAKE_SHARE: u32 = 10;
/// The niceness that the kernel gives that share.
const HANDSHAKE_NICENESS: i32 = 10;
/// Handshakes can save up their share for this long, because all logs of a node connect at once.
const HANDSHAKE_SAVINGS: Duration = Duration::from_secs(2);

type Job = Box<dyn FnOnce() + Send>;

/// The blocking threads of one core. They end when this is dropped.
pub(crate) struct Blocking {
    jobs: Sender<Job>,
    threads: AtomicUsize,
    add_thread: Box<dyn Fn() -> io::Result<()> + Send + Sync>,
}

impl fmt::Debug for Blocking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Blocking").finish_non_exhaustive()
    }
}

impl Blocking {
    /// Starts the threads that open, rename and sync files.
    pub(crate) fn for_files(core: usize, threads: usize, bell: &Arc<Bell>) -> io::Result<Blocking> {
        let bell = bell.clone();
        Blocking::start(&format!("files-{core}"), threads, move |jobs| {
            jobs.for_each(|job| carry_out(job, &bell));
        })
    }

    /// Starts the thread that packs segments. It keeps its share of a busy CPU, because appends
    /// wait if it falls behind.
    pub(crate) fn for_packing(core: usize, bell: &Arc<Bell>) -> io::Result<Blocking> {
        let bell = bell.clone();
        Blocking::start(&format!("packing-{core}"), 1, move |jobs| {
            run_in_background(0);
            jobs.for_each(|job| carry_out(job, &bell));
        })
    }

    /// Starts the thread that builds status documents for all cores; see [`Blocking::run_for`]. It
    /// touches no file of a log, so a node with a hanging disk still reports.
    pub(crate) fn for_status() -> io::Result<Blocking> {
        Blocking::start("status", 1, |jobs| jobs.for_each(|job| job()))
    }

    /// Starts the threads for TLS handshakes. Strangers can cause any number of them, so those
    /// beyond their share run at a low priority. The others must not: on a busy machine such a
    /// thread waits for seconds, and commands and new connections between nodes would time out.
    pub(crate) fn for_handshakes(core: usize, bell: &Arc<Bell>) -> io::Result<Blocking> {
        let (bell, excess_bell) = (bell.clone(), bell.clone());
        let excess = Blocking::start(&format!("tls-excess-{core}"), 1, move |jobs| {
            run_in_background(HANDSHAKE_NICENESS);
            jobs.for_each(|job| carry_out(job, &excess_bell));
        })?;
        Blocking::start(&format!("handshakes-{core}"), 1, move |jobs| {
            // The moment at which the share has paid for the handshakes so far.
            let mut paid_at = Instant::now();
            for job in jobs {
                let now = Instant::now();
                if paid_at > now + HANDSHAKE_SAVINGS {
                    let sent = excess.jobs.send(job);
                    sent.expect("that thread outlives this one");
                    continue;
                }
                let before_ns = thread_cpu_ns();
                carry_out(job, &bell);
                let used = Duration::from_nanos(thread_cpu_ns() - before_ns);
                paid_at = paid_at.max(now) + used * HANDSHAKE_SHARE;
            }
        })
    }

    /// Starts threads that each `work` on jobs from one queue.
    fn start(
        name: &str,
        threads: usize,
        work: impl Fn(&mut dyn Iterator<Item = Job>) + Send + Sync + 'static,
    ) -> io::Result<Blocking> {
        let (jobs, queue) = channel::<Job>();
        let (queue, work) = (Arc::new(Mutex::new(queue)), Arc::new(work));
        let name = name.to_owned();
        let add_thread = move || {
            let (queue, work) = (queue.clone(), work.clone());
            let next = move || queue.lock().ok()?.recv().ok();
            let thread = thread::Builder::new().name(name.clone());
            thread
                .spawn(move || work(&mut std::iter::from_fn(next)))
                .map(drop)
        };
        let blocking = Blocking {
            jobs,
            threads: AtomicUsize::new(0),
            add_thread: Box::new(add_thread),
        };
        blocking.grow_to(threads).map(|()| blocking)
    }

    /// Starts threads until there are so many.
    pub(crate) fn grow_to(&self, threads: usize) -> io::Result<()> {
        (self.threads.fetch_max(threads, Relaxed)..threads).try_for_each(|_| (self.add_thread)())
    }

    /// Runs `job` on one of the threads and waits for its result. Call it on their core.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (sender, result) = channel();
        // Sending the result fails only if the caller no longer waits.
        let sent = self.jobs.send(Box::new(move || drop(sender.send(job()))));
        sent.expect("the threads outlive this value");
        bell::listen(|| result.try_recv().ok()).await
    }

    /// The same on a thread that several cores share. `bell` is that of the calling core.
    pub(crate) async fn run_for<T: Send + 'static>(
        &self,
        bell: Arc<Bell>,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (sender, result) = channel();
        let job = Box::new(move || drop(sender.send(job())));
        let sent = self.jobs.send(Box::new(move || carry_out(job, &bell)));
        sent.expect("the thread outlives this value");
        bell::listen(|| result.try_recv().ok()).await
    }
}

fn carry_out(job: Job, bell: &Bell) {
    job();
    bell.ring();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a job that uses so much CPU time. Returns whether its thread had a low priority.
    fn ran_in_background(threads: &Blocking, cpu: Duration) -> bool {
        let (sender, policy) = channel();
        let job = move || {
            let end_ns = thread_cpu_ns() + cpu.as_nanos() as u64;
            while thread_cpu_ns() < end_ns {}
            // SAFETY: the call only reads this thread's policy.
            sender.send(unsafe { libc::sched_getscheduler(0) }).unwrap();
        };
        threads.jobs.send(Box::new(job)).unwrap();
        policy.recv().unwrap() == libc::SCHED_BATCH
    }

    #[test]
    fn only_handshakes_beyond_their_share_get_a_low_priority() {
        let threads = Blocking::for_handshakes(0, &Arc::new(Bell::new().unwrap())).unwrap();
        assert!(!ran_in_background(&threads, Duration::ZERO));
        // A flood. It ends once it exceeds its share, however little CPU this test gets.
        let mut flood = (0..20).map(|_| ran_in_background(&threads, HANDSHAKE_SAVINGS / 4));
        assert!(flood.any(|is_low| is_low));
    }
}
