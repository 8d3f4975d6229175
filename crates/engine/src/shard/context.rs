//! What all parts of a shard share: the WAL, the replica, the star, and the queue of actions.
//!
//! Appends, reads, repair and the others each own their state, and borrow the [`Context`] for the
//! length of a call. They reach the shell only through the actions that they queue here.

use super::Refusal;
use super::confirming::Unconfirmed;
use super::groups::Groups;
use super::held::Held;
use super::loading::Loading;
use super::stamps::Stamps;
use super::users::Users;
use super::{Action, Counters, LogSettings, Notice, Part, Request, Role, View};
use crate::replica::{self, Replica};
use crate::star::Star;
use crate::trouble::Trouble;
use crate::wal::op::FileEntry;
use crate::wal::{Log, State};
use millrace_wire::block::BlockHeader;
use millrace_wire::body::Body;
use millrace_wire::code::Code;
use millrace_wire::membership::roster::ClusterNodes;
use millrace_wire::message::Message;
use millrace_wire::types::{BufferId, ConnectionId, NodeId, Offset, Time};
use std::collections::{BTreeMap, VecDeque};

/// The components that appends, reads, repair and the disk watch borrow for each call.
#[derive(Debug)]
pub(super) struct Context {
    pub config: LogSettings,
    pub log: Log,
    pub replica: Replica,
    pub star: Star,
    pub loads: Loading,
    pub unconfirmed: Unconfirmed,
    pub held: Held,
    pub stamps: Stamps,
    pub groups: Groups,
    pub users: Users,
    pub counters: Counters,
    /// The first and end offsets that a recovery has given up, as clients count, and when.
    pub lost: BTreeMap<(Offset, Offset), Time>,
    pub actions: VecDeque<Action>,
    pub committed_offset: Offset,
    pub stopping: bool,
}

impl Context {
    /// Starts the recovery of a log whose directory holds `files`.
    pub fn new(config: LogSettings, files: &[FileEntry], now: Time) -> Context {
        let mut log = Log::new(config.wal.clone(), files, now);
        if config.cluster_nodes.is_some() {
            log.forget_configured_members();
        }
        Context {
            log,
            replica: Replica::new(config.replica()),
            star: Star::new(config.star.clone(), config.wal.kind, config.replica()),
            config,
            loads: Loading::default(),
            unconfirmed: Unconfirmed::default(),
            held: Held::default(),
            stamps: Stamps::default(),
            groups: Groups::default(),
            users: Users::default(),
            counters: Counters::default(),
            lost: BTreeMap::new(),
            actions: VecDeque::new(),
            committed_offset: Offset(0),
            stopping: false,
        }
    }

    pub fn role(&self) -> Role {
        match self.log.state() {
            State::Recovering => Role::Recovering,
            State::Refused | State::Failed => Role::Failed,
            State::Open | State::Stopping | State::Stopped => match self.replica.role() {
                replica::Role::Starting => Role::Recovering,
                replica::Role::Opening => Role::Opening,
                replica::Role::Leader => Role::Leader,
                replica::Role::Follower if self.star.is_mirror() => Role::Mirror,
                replica::Role::Follower => Role::Follower,
                replica::Role::Idle => Role::Idle,
                replica::Role::Failed => Role::Failed,
            },
        }
    }

    /// Whether new blocks wait for a handover, or for a topology. Otherwise appends to a busy disk
    /// could starve the topology.
    pub fn holds_appends_back(&mut self) -> bool {
        let topology = self
            .star
            .topology_to_append(&self.replica, &View(&self.log));
        topology.is_some() || self.replica.hands_over()
    }

    pub fn set_cluster_nodes(&mut self, nodes: ClusterNodes) {
        self.replica.set_cluster_nodes(nodes, &View(&self.log));
        self.log.forget_configured_members();
    }

    /// The leader, or else a mirror.
    pub fn holder(&self) -> Option<NodeId> {
        self.replica.leader().or(self.star.holder(&self.replica))
    }

    /// Sends a client on to the leader or a mirror, or asks it to wait for one.
    pub fn redirect(&self) -> Refusal {
        match self.holder() {
            Some(leader) => Refusal::Detailed(Code::NotLeader, [u64::from(leader.0), 0]),
            None => Refusal::Plain(Code::NotReady),
        }
    }

    pub fn receiving(&mut self, now: Time, connection: ConnectionId) {
        self.replica.receiving(now, connection, &View(&self.log));
        self.star.receiving(connection);
    }

    pub fn run_sent(
        &mut self,
        now: Time,
        connection: ConnectionId,
        headers: &[BlockHeader],
        buffer_bytes: usize,
    ) {
        self.replica
            .run_sent(now, connection, headers, buffer_bytes);
        self.star.run_sent(connection, headers, buffer_bytes);
    }

    pub fn reply(&mut self, request: Request, mut body: Body, part: Option<Part>) {
        self.users.translate(request.connection, &mut body);
        self.actions.push_back(Action::Reply {
            request,
            body,
            part,
        });
    }

    pub fn refuse(&mut self, request: Request, refusal: Refusal) {
        let frame = refusal.to_frame(self.users.start_of(request.connection));
        self.reply(request, frame.into(), None);
    }

    pub fn send(&mut self, connection: ConnectionId, body: Body, parts: Vec<Part>) {
        self.actions.push_back(Action::Send {
            connection,
            body,
            parts,
        });
    }

    pub fn release(&mut self, buffer: BufferId) {
        self.actions.push_back(Action::Release(buffer));
    }

    /// Emits a log line. Strips a leading log id from `text`, because the line has a field for it.
    pub fn notice(&mut self, message: Message, text: String) {
        self.notice_with(message, text, None);
    }

    pub fn notice_with(&mut self, message: Message, text: String, trouble: Option<Box<Trouble>>) {
        let log = self.config.wal.log;
        let stripped = text.strip_prefix(&format!("{log}: ")).map(str::to_owned);
        let text = stripped.unwrap_or(text);
        let notice = Notice {
            message,
            log,
            text,
            trouble,
        };
        self.actions.push_back(Action::Log(notice));
    }

    /// Says that the whole log is about to go. A former leader's last records may be on no other
    /// node, so the line names them.
    pub fn notice_emptying(&mut self, message: Message, mut text: String) {
        let (from, end) = (self.committed_offset, self.log.end_offset());
        if from < end {
            // The checker in `chaos/history.rs` parses the range of records.
            text += &format!(", records {from} to {end}: this node has not seen them committed");
        }
        self.notice(message, text);
    }
}
