//! The threads that run one core's blocking work: operations on files, or TLS handshakes.
//!
//! They are not pinned, so they do not compete with their core for its CPU. Start them on a thread
//! that is not pinned, because they inherit its CPUs. A finished job rings the core's bell
//! (`bell.rs`).

use super::bell::{self, Bell};
use crate::background::run_in_background;
use std::io;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;

/// Threads for the files of a core with this many logs, and so file operations at once. A file
/// system commits the syncs that wait together in one go.
pub(crate) fn threads_for(logs: usize) -> usize {
    (logs / 16).clamp(2, 32)
}

/// Handshakes get a tenth of a busy CPU.
const HANDSHAKE_NICENESS: i32 = 10;

type Job = Box<dyn FnOnce() + Send>;

/// The blocking threads of one core. They end when this is dropped.
#[derive(Debug)]
pub(crate) struct Blocking {
    jobs: Sender<Job>,
}

impl Blocking {
    /// Starts the threads that open, rename and sync files.
    pub(crate) fn for_files(core: usize, threads: usize, bell: &Arc<Bell>) -> io::Result<Blocking> {
        Blocking::start(&format!("files-{core}"), threads, bell, || ())
    }

    /// Starts the thread for TLS handshakes. Strangers can cause any number of them, so it has a
    /// low priority.
    pub(crate) fn for_handshakes(core: usize, bell: &Arc<Bell>) -> io::Result<Blocking> {
        let begin = || run_in_background(HANDSHAKE_NICENESS);
        Blocking::start(&format!("handshakes-{core}"), 1, bell, begin)
    }

    fn start(name: &str, threads: usize, bell: &Arc<Bell>, begin: fn()) -> io::Result<Blocking> {
        let (jobs, queue) = channel::<Job>();
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..threads {
            let (queue, bell) = (queue.clone(), bell.clone());
            let next = move || queue.lock().ok()?.recv().ok();
            let work = move || {
                begin();
                while let Some(job) = next() {
                    job();
                    bell.ring();
                }
            };
            thread::Builder::new().name(name.to_owned()).spawn(work)?;
        }
        Ok(Blocking { jobs })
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
}
