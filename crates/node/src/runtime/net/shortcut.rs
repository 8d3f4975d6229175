//! Lets the small blocks and the acks of busy logs share the control connection of two cores.
//!
//! System calls are a large part of a small block's cost. On this *shortcut*, the frames of
//! all logs share one send and one receive. Each link keeps its own data connection, for large
//! frames and for whatever the shortcut has not delivered. So a log sees one ordered connection,
//! and never waits behind another's catch-up. `shortcut/sequence.rs` keeps the order.

mod sequence;

use super::connection::{Connection, Kind};
use crate::reactor::buffers::Pool;
use millrace_engine::buffers::Buffers;
use millrace_engine::shard::Part;
use millrace_wire::body::{Body, Channel};
use millrace_wire::frame::FrameHeader;
use millrace_wire::types::{LogId, NodeId};
use sequence::{Label, Sequence};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::rc::{Rc, Weak};

/// What a data connection knows of its shortcut.
#[derive(Debug, Default)]
pub(super) struct Shortcut {
    sequence: Sequence,
    /// Whether it is in the core's table.
    is_listed: bool,
    /// Set for one period at a time.
    control: Weak<Connection>,
}

/// The shortcuts of one core.
pub(crate) struct Shortcuts {
    /// Keeps the ids in labels apart from those of an earlier process.
    first_id: u32,
    /// The data connections, by the peer's id of each.
    links: RefCell<BTreeMap<(NodeId, LogId, u64), Weak<Connection>>>,
    /// Frames sent by a shortcut, until `housekeeping.rs` publishes them.
    pub(crate) frames: Cell<u64>,
}

impl Shortcuts {
    pub(crate) fn new() -> Shortcuts {
        Shortcuts {
            first_id: RandomState::new().hash_one(()) as u32,
            links: RefCell::default(),
            frames: Cell::new(0),
        }
    }

    /// The `correlation` of a log's next frame on this connection. `send` must get that frame.
    pub(crate) fn label(&self, link: &Connection) -> u64 {
        if !link.is_of(Channel::Data) {
            return 0;
        }
        let id = link.id.0 + u64::from(self.first_id);
        link.shortcut.borrow().sequence.label(id).0
    }

    /// Sends a copy of the frame by the shortcut. False if the caller must queue it on `link`.
    pub(crate) fn send(
        &self,
        link: &Connection,
        body: &Body,
        head: &[u8],
        parts: &[Part],
        pool: &Pool,
    ) -> bool {
        let Shortcut {
            sequence, control, ..
        } = &mut *link.shortcut.borrow_mut();
        let bytes = head.len() + parts.iter().map(|part| part.len).sum::<usize>();
        let fits = is_frequent(body) && sequence.has_room(bytes) && !link.is_ending();
        let is_free = |it: &Rc<Connection>| fits && !it.is_ending() && !it.is_send_queue_full();
        let Some(control) = control.upgrade().filter(is_free) else {
            for frame in sequence.sent_directly(bytes) {
                link.send(frame);
            }
            return false;
        };
        let mut frame = Vec::with_capacity(bytes);
        frame.extend_from_slice(head);
        for part in parts {
            frame.extend_from_slice(&pool.bytes(part.buffer)[part.start..][..part.len]);
        }
        control.send_joined(|to| to.extend_from_slice(&frame));
        sequence.sent_by_shortcut(frame, !parts.is_empty());
        self.frames.update(|frames| frames + 1);
        true
    }

    /// The data connection of a frame that came by the shortcut, if it still exists.
    pub(crate) fn link_of(
        &self,
        control: &Connection,
        header: &FrameHeader,
    ) -> Option<Rc<Connection>> {
        let key = (
            control.member()?,
            header.log,
            Label(header.correlation).id()?,
        );
        self.links.borrow().get(&key)?.upgrade()
    }

    /// Whether this frame is the link's next one. It must then be delivered without an await.
    pub(crate) fn takes(
        &self,
        link: &Rc<Connection>,
        header: &FrameHeader,
        by_shortcut: bool,
    ) -> bool {
        let label = Label(header.correlation);
        let (Some(id), Some(node), true) = (label.id(), link.member(), link.is_of(Channel::Data))
        else {
            return true;
        };
        let mut shortcut = link.shortcut.borrow_mut();
        if !std::mem::replace(&mut shortcut.is_listed, true) {
            let older = self
                .links
                .borrow_mut()
                .insert((node, header.log, id), Rc::downgrade(link));
            // An earlier process of the peer has drawn the same id.
            older.and_then(|it| it.upgrade()).inspect(|it| it.kill());
        }
        shortcut.sequence.takes(label, by_shortcut)
    }

    /// Sends late frames again, and chooses the links that take a shortcut in the next period.
    /// `heard` are the control connections that received something in this one.
    pub(crate) fn end_period(&self, heard: &[&Rc<Connection>]) {
        let mut busy = BTreeMap::<_, Vec<_>>::new();
        self.links.borrow_mut().retain(|_, link| {
            let Some(link) = link.upgrade() else {
                return false;
            };
            let mut shortcut = link.shortcut.borrow_mut();
            shortcut.control = Weak::new();
            for frame in shortcut.sequence.end_period() {
                link.send(frame);
            }
            if shortcut.sequence.has_window()
                && let Some(control) = heard.iter().position(|it| can_carry(it, &link))
                && let Kind::Peer { dialed, .. } = link.kind.get()
            {
                busy.entry((control, dialed))
                    .or_default()
                    .push(link.clone());
            }
            true
        });
        // Only links of one direction send at the same moments. A lone one has nothing to share.
        for ((control, _), links) in busy.iter().filter(|(_, links)| links.len() > 1) {
            for link in links {
                link.shortcut.borrow_mut().control = Rc::downgrade(heard[*control]);
            }
        }
    }
}

/// Whether a frame belongs to a data connection, and has come by the shortcut.
pub(crate) fn has_carried(connection: &Connection, header: &FrameHeader, body: &Body) -> bool {
    connection.is_of(Channel::Control)
        && is_frequent(body)
        && Label(header.correlation).id().is_some()
}

fn is_frequent(body: &Body) -> bool {
    matches!(body, Body::Replicate(_) | Body::ReplicateOk(_))
}

fn can_carry(control: &Connection, link: &Connection) -> bool {
    control.member() == link.member()
        && control.session().is_some() == link.session().is_some()
        && !link
            .attached_logs
            .borrow()
            .is_disjoint(&control.attached_logs.borrow())
}
