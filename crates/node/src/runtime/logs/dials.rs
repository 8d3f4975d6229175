//! The queue of connections that a core's logs have asked for. `peers/dial.rs` drains it.

mod window;

use crate::config::TlsMode;
use crate::reactor::local::Signal;
use millrace_engine::star::Peer;
use millrace_wire::types::NodeId;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;
pub(crate) use window::Ending;
use window::Window;

/// The other end of a connection for one log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Member(NodeId),
    /// A node of the star, with its address unless it belongs to this cluster.
    Star(Peer, Option<String>),
}

/// The data connections that logs have asked for, until a task dials them.
#[derive(Debug, Default)]
pub(crate) struct Dials {
    queue: RefCell<Vec<(usize, Target)>>,
    windows: RefCell<BTreeMap<Target, Window<usize>>>,
    signal: Signal,
    /// The nodes for which a task keeps the control connections open.
    members: RefCell<BTreeMap<NodeId, Rc<PeerCores>>>,
}

/// What one core knows of the cores of a peer.
#[derive(Debug, Default)]
pub(crate) struct PeerCores {
    /// How many cores the peer last reported.
    pub(crate) count: Cell<usize>,
    /// The peer's cores, other than its first, that a task is dialing or serving.
    pub(crate) dialed: RefCell<BTreeSet<usize>>,
}

impl Dials {
    /// The log later gets an event with the connection, or with the failure.
    pub(crate) fn request(&self, log: usize, target: Target) {
        self.queue.borrow_mut().push((log, target));
        self.signal.notify();
    }

    /// Waits until a dial was requested or has ended.
    pub(crate) async fn wait(&self) {
        self.signal.wait().await;
    }

    /// False if this member has its task already.
    pub(crate) fn add_member(&self, node: NodeId) -> bool {
        let mut members = self.members.borrow_mut();
        !members.contains_key(&node) && members.insert(node, Rc::default()).is_none()
    }

    pub(crate) fn members(&self) -> BTreeMap<NodeId, Rc<PeerCores>> {
        self.members.borrow().clone()
    }

    /// Takes the dials that may begin now.
    pub(crate) fn take_due(&self, mode: TlsMode) -> Vec<(usize, Target)> {
        if mode == TlsMode::Off {
            return self.queue.take();
        }
        let (mut windows, mut due) = (self.windows.borrow_mut(), Vec::new());
        windows.retain(|_, window| !window.is_idle());
        for (log, target) in self.queue.take() {
            windows.entry(target).or_insert_with(Window::new).push(log);
        }
        for (target, window) in windows.iter_mut() {
            due.extend(std::iter::from_fn(|| {
                Some((window.begin()?, target.clone()))
            }));
        }
        due
    }

    /// A dial has ended. Returns the logs whose dials fail with it.
    pub(crate) fn end(&self, target: &Target, took: Duration, ending: Ending) -> VecDeque<usize> {
        self.signal.notify();
        let mut windows = self.windows.borrow_mut();
        windows
            .get_mut(target)
            .map(|it| it.end(took, ending))
            .unwrap_or_default()
    }
}
