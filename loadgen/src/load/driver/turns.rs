//! Lets two closed loops take very short turns, so that both meet the same machine.
//!
//! A shared machine changes its speed within a second, so loads that run one after the other differ
//! by chance. In a turn the lanes send, and the turn ends when every batch is answered. The loads
//! pass the turn with locks on two files of a folder that they share. Read `lane.rs` next.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use super::Run;
use crate::output::note;

/// How long the lanes send in one turn.
const SENDING: Duration = Duration::from_millis(30);

/// The right to send, shared with another process.
pub(super) struct Baton {
    held: File,
    /// Held while waiting. It keeps the other load from taking two turns in a row.
    next: File,
}

impl Baton {
    pub(super) fn open(folder: &Path) -> io::Result<Baton> {
        let open = |name| {
            let text = |error| format!("--turns {}: {error}; name a folder", folder.display());
            File::create(folder.join(name)).map_err(|error| io::Error::other(text(error)))
        };
        Ok(Baton {
            held: open("turn.held")?,
            next: open("turn.next")?,
        })
    }

    fn take(&self) -> io::Result<()> {
        self.next.lock()?;
        self.held.lock()?;
        self.next.unlock()
    }
}

/// Holds the lanes back between turns.
#[derive(Default)]
pub(super) struct Gate {
    pub(super) is_closed: Cell<bool>,
    waiting: RefCell<Vec<Waker>>,
}

impl Gate {
    /// Waits until `holds`; it is checked after each [`Gate::wake`].
    pub(super) async fn until(&self, holds: impl Fn() -> bool) {
        poll_fn(|context| {
            if holds() {
                return Poll::Ready(());
            }
            self.waiting.borrow_mut().push(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    pub(super) fn wake(&self) {
        self.waiting.take().into_iter().for_each(Waker::wake);
    }

    fn open(&self) {
        self.is_closed.set(false);
        self.wake();
    }
}

/// Takes turns until the run is over.
pub(super) async fn run(run: Rc<Run>, baton: Baton) {
    let baton = Arc::new(baton);
    while !run.over() {
        if let Err(error) = turn(&run, baton.clone()).await {
            note(format_args!(
                "--turns: {error}; the load no longer takes turns"
            ));
            break;
        }
    }
    run.gate.open();
}

async fn turn(run: &Run, baton: Arc<Baton>) -> io::Result<()> {
    let taker = baton.clone();
    run.progress.set_waiting(true);
    let taken = glommio::executor()
        .spawn_blocking(move || taker.take())
        .await;
    run.progress.set_waiting(false);
    taken?;
    run.gate.open();
    glommio::timer::sleep(SENDING).await;
    run.gate.is_closed.set(true);
    run.gate
        .until(|| run.stats.borrow().total.is_settled())
        .await;
    baton.held.unlock()
}
