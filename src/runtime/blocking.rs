//! The threads that run one core's blocking work: opening, renaming and syncing files.
//!
//! They are not pinned, so they do not compete with their core for its CPU. A finished job rings
//! the core's bell (`bell.rs`).

use super::bell::{self, Bell};
use std::io;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;

/// Blocking threads of a core, and so file operations at once.
pub(super) const THREADS: usize = 2;

type Job = Box<dyn FnOnce() + Send>;

/// The blocking threads of one core. They end when this is dropped.
#[derive(Debug)]
pub(super) struct Blocking {
    jobs: Sender<Job>,
}

impl Blocking {
    /// Starts the threads. Call it on a thread that is not pinned, because they inherit its CPUs.
    pub(super) fn start(core: usize, bell: &Arc<Bell>) -> io::Result<Blocking> {
        let (jobs, queue) = channel::<Job>();
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..THREADS {
            let (queue, bell) = (queue.clone(), bell.clone());
            let next = move || queue.lock().ok()?.recv().ok();
            let work = move || {
                while let Some(job) = next() {
                    job();
                    bell.ring();
                }
            };
            let name = format!("files-{core}");
            thread::Builder::new().name(name).spawn(work)?;
        }
        Ok(Blocking { jobs })
    }

    /// Runs `job` on one of the threads and waits for its result. Call it on their core.
    pub(super) async fn run<T: Send + 'static>(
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
