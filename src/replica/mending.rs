//! Blocks that are damaged here are fetched from another member, and given to one that asks.
//!
//! A follower asks its leader, a leader each follower in turn, with the frames by which an opening
//! leader copies. One question is out at a time. A member that cannot give the blocks (damaged or
//! trimmed there too) says `BlocksDamaged`, and the next one is asked; when all were, the blocks
//! wait and are asked for again a little later. Whether what comes is what was there, its owner
//! decides: it must chain to the sound blocks on both sides. This never moves a position: what is
//! repaired was counted all along. Read `copying.rs` for the other use of the frames.

use super::admit::{self, Run};
use super::leader::Leader;
use super::output::{Output, ServeFetch, Verdict};
use super::progress::Stage;
use super::state::State;
use super::view::LogView;
use super::{Replica, Role};
use crate::limits::{MAX_BUFFER_BYTES, REPAIR_RETRY_MS};
use crate::types::{BlockNo, ConnectionId, Epoch, NodeId, Time};
use crate::wire::block::BlockHeader;
use crate::wire::body::{Body, CreditLimits, Fetch, FetchOk, ReplicaMemory};
use crate::wire::code::Code;
use crate::wire::message::Message;
use std::collections::BTreeMap;

/// Damaged blocks that are wanted from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged {
    /// First block.
    pub first: BlockNo,
    /// Epoch of the block before it; 0 if there is none.
    pub prev_epoch: Epoch,
    /// Most bytes that they take, padded.
    pub max_bytes: u64,
}

/// What came of blocks that were fetched for a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mended {
    /// They are being written.
    Taken,
    /// They are not sound, or not wanted any more.
    Useless,
    /// Nothing proves that they are the blocks that stood here.
    Unproven,
    /// They do not chain to the sound blocks beside the damage.
    Differ,
}

/// The question that is out.
#[derive(Clone, Copy, Debug)]
struct Asked {
    connection: ConnectionId,
    peer: NodeId,
    first: BlockNo,
    until: Time,
    /// Whoever was asked led this epoch, and had opened it.
    leads: bool,
}

/// Repairs under way.
#[derive(Debug, Default)]
pub struct Mending {
    asked: Option<Asked>,
    /// By first block: who was asked in vain since the last pause.
    tried: BTreeMap<BlockNo, Vec<NodeId>>,
    retry_at: Option<Time>,
    /// Operators were told that nobody has these blocks.
    told: Option<BlockNo>,
    /// How many blocks are damaged.
    blocks: u64,
}

impl Mending {
    /// A connection is gone.
    pub(super) fn down(&mut self, connection: ConnectionId) {
        self.asked.take_if(|asked| asked.connection == connection);
    }

    /// When something is due.
    pub(super) fn due(&self) -> Option<Time> {
        let asked = self.asked.map(|asked| asked.until);
        asked.into_iter().chain(self.retry_at).min()
    }

    fn in_vain(&mut self, asked: Asked) {
        self.tried.entry(asked.first).or_default().push(asked.peer);
    }
}

impl Replica {
    /// Asks for damaged blocks, unless a question is out: for the first range that somebody was
    /// not asked for yet.
    pub fn mend(&mut self, now: Time, damaged: &[Damaged]) {
        self.look(now);
        if let Some(asked) = self.mending.asked.take_if(|asked| now >= asked.until) {
            self.mending.in_vain(asked);
        }
        if damaged.is_empty() {
            self.mending = Mending {
                blocks: self.mending.blocks,
                ..Mending::default()
            };
            return;
        }
        if self.mending.retry_at.is_some_and(|at| now >= at) {
            self.mending.retry_at = None;
            self.mending.tried.clear();
        }
        if self.mending.asked.is_some() || !self.state.started || self.state.failed {
            return;
        }
        let members = self.may_give();
        let untried = |one: &Damaged| {
            let tried = self.mending.tried.get(&one.first);
            let mut members = members.iter();
            members.find(|(peer, _)| tried.is_none_or(|tried| !tried.contains(peer)))
        };
        let found = damaged.iter().find_map(|one| Some((*one, *untried(one)?)));
        let Some((wanted, (peer, connection))) = found else {
            return self.nobody_has(now, damaged[0].first, members.len());
        };
        let most = wanted.max_bytes.min(MAX_BUFFER_BYTES as u64);
        let body = Fetch {
            epoch: self.epoch(),
            first: wanted.first,
            prev_epoch: wanted.prev_epoch,
            max_bytes: most as u32,
        };
        self.state.send(connection, body);
        self.mending.asked = Some(Asked {
            connection,
            peer,
            first: wanted.first,
            until: now.plus_us(self.state.config.rpc_timeout_us),
            leads: self.follower.is_led_by(connection),
        });
    }

    /// Members that may be asked now, with their connections.
    fn may_give(&self) -> Vec<(NodeId, ConnectionId)> {
        match &self.leader {
            Some(leader) if !leader.is_idle(&self.state) && !leader.is_copying() => {
                let links = leader.links.iter();
                let able = links.filter(|link| link.stage >= Stage::Promised);
                able.filter_map(|link| Some((link.peer, link.data?)))
                    .collect()
            }
            Some(leader) if !leader.is_idle(&self.state) => Vec::new(),
            _ => {
                let following = self.follower.following;
                let peer = |connection| Some((self.follower.peer_of(connection)?, connection));
                following.and_then(peer).into_iter().collect()
            }
        }
    }

    /// Everybody who can be reached was asked in vain: the blocks wait.
    fn nobody_has(&mut self, now: Time, first: BlockNo, asked: usize) {
        if self.mending.retry_at.is_some() {
            return;
        }
        self.mending.retry_at = Some(now.plus_us(REPAIR_RETRY_MS * 1000));
        if asked > 0 && self.mending.told != Some(first) {
            self.mending.told = Some(first);
            let text = format!(
                "{}: no node that can be asked gives block {first}; it is asked for again",
                self.state.config.log
            );
            self.state.notice(Message::DamageStays, text);
        }
        if let Some(leader) = &mut self.leader {
            leader.lead_anew(now, first, asked, &mut self.state);
        }
    }

    /// An operator wants the damaged blocks to be asked for again at once.
    pub fn mend_now(&mut self) {
        self.mending.retry_at = None;
        self.mending.tried.clear();
    }

    /// What the damaged blocks wait for; empty if they are asked for.
    pub fn mends(&self) -> String {
        match (self.mending.asked, self.mending.retry_at) {
            (Some(asked), _) => format!("asks node {}", asked.peer),
            (None, Some(_)) if self.mending.told.is_some() => {
                "no node that can be asked has them; tried again every few seconds".to_owned()
            }
            (None, Some(_)) => "waits for a node that can be asked".to_owned(),
            (None, None) => String::new(),
        }
    }

    /// A run came that was asked for to repair blocks here. None: it was not.
    pub(super) fn run_for_repair(
        &mut self,
        connection: ConnectionId,
        body: &Body,
        headers: Option<&[BlockHeader]>,
        view: &dyn LogView,
    ) -> Option<Verdict> {
        let &Body::FetchOk(FetchOk { committed_end, .. }) = body else {
            return None;
        };
        let run = Run::of(body)?;
        self.mending
            .asked
            .filter(|asked| asked.connection == connection && asked.first == run.first)?;
        let sound = admit::agree(&run, headers, self.state.config.log);
        if run.count > 0 && sound.is_ok() {
            return Some(Verdict::Repair { committed_end });
        }
        self.mended(Mended::Useless, view);
        Some(match sound {
            Ok(_) => Verdict::AckAgain,
            Err(code) => Verdict::Refuse(code),
        })
    }

    /// Truncates the log before a damaged, uncommitted block that the leader cannot replace: the
    /// leader has trimmed the block, or may hold another one. This follower may have acknowledged
    /// what it removes, so it neither votes nor acknowledges until it has caught up.
    fn gives_up(&mut self, asked: Asked, what: Mended, view: &dyn LogView) -> bool {
        let (from, state) = (asked.first, &mut self.state);
        let hopeless = what == Mended::Unproven || from < self.follower.leader_start;
        let of_leader = asked.leads && self.follower.is_led_by(asked.connection);
        let may = !state.config.mesh && state.saving.is_none() && view.damaged_from() == Some(from);
        if !(hopeless && of_leader && may) {
            return false;
        }
        state.promise.memory = ReplicaMemory::Lost;
        state.save(state.promise);
        state.out.push_back(Output::CutTail { from });
        // On a new connection the leader says how far this follower must catch up.
        self.end_connection(self.state.clock, asked.connection, Code::Replaced);
        true
    }

    /// What came of the run of the last [`Verdict::Repair`].
    pub fn mended(&mut self, what: Mended, view: &dyn LogView) {
        let Some(asked) = self.mending.asked.take() else {
            return;
        };
        match what {
            Mended::Taken => {
                self.mending.tried.remove(&asked.first);
                self.mending.told = None;
            }
            _ if self.gives_up(asked, what, view) => {}
            Mended::Useless | Mended::Unproven => self.mending.in_vain(asked),
            Mended::Differ => {
                let text = format!(
                    "{}: node {} holds other blocks at block {}: they do not fit what is sound \
                     here; nothing is overwritten",
                    self.state.config.log, asked.peer, asked.first
                );
                self.state.notice(Message::LogsDiverged, text);
                self.mending.in_vain(asked);
            }
        }
    }

    /// Whether the frame says that the blocks asked for cannot be given.
    pub(super) fn cannot_mend(
        &mut self,
        connection: ConnectionId,
        body: &Body,
        view: &dyn LogView,
    ) -> bool {
        let Body::Nack(nack) = body else {
            return false;
        };
        let asked = self
            .mending
            .asked
            .filter(|asked| asked.connection == connection && asked.first == nack.first);
        let code = Code::from_number(nack.code);
        if asked.is_some() && code == Some(Code::BlocksDamaged) {
            self.mended(Mended::Useless, view);
            return true;
        }
        // An answer that comes too late; a leader's links know what to make of others.
        let leads = self
            .leader
            .as_ref()
            .is_some_and(|one| one.knows(connection));
        code == Some(Code::BlocksDamaged) && !leads
    }

    /// A run could not be sent: a block of it is damaged here. Its link waits for the repair.
    pub fn run_damaged(&mut self, now: Time, connection: ConnectionId) {
        self.run_sent(now, connection, (&[], 0));
        if let Some(leader) = &mut self.leader
            && let Some(link) = leader.links.iter_mut().find(|l| l.data == Some(connection))
        {
            link.damaged = true;
        }
    }

    /// So many blocks are damaged here. If they are fewer than before, as some were repaired or
    /// trimmed or are sound after all, links that wait for them go on. Whether they do.
    pub fn note_damage(&mut self, blocks: u64) -> bool {
        let before = core::mem::replace(&mut self.mending.blocks, blocks);
        if let Some(leader) = self.leader.as_mut().filter(|_| blocks < before) {
            for link in &mut leader.links {
                link.damaged = false;
                link.blocked = false;
            }
        }
        blocks < before
    }

    /// The copy here was read from end to end: every follower that has all of it is asked whether
    /// its own is the same, by the block before `end`.
    pub fn compare(&mut self, now: Time, end: BlockNo, view: &dyn LogView) {
        if self.role() == Role::Leader
            && let Some(leader) = &mut self.leader
        {
            leader.compare(now, end, &mut self.state, view);
        }
    }
}

impl Leader {
    /// A follower asks for blocks that are damaged in its log: it gets what is held here.
    pub(super) fn on_fetch(
        &mut self,
        index: usize,
        body: &Fetch,
        state: &mut State,
        view: &dyn LogView,
    ) {
        let Some(connection) = self.links[index].data else {
            return;
        };
        let here = body.first >= view.log_start() && body.first < view.log_end();
        if !here || state.failed {
            let nothing = CreditLimits::default();
            let nack = state.nack(Code::BlocksDamaged, body.first, body.first, nothing);
            return state.send(connection, nack);
        }
        state.out.push_back(Output::ServeFetch(ServeFetch {
            connection,
            from: body.first,
            end: view.log_end(),
            max_bytes: u64::from(body.max_bytes).min(MAX_BUFFER_BYTES as u64),
            head: FetchOk {
                epoch: body.epoch,
                first: body.first,
                prev_epoch: body.prev_epoch,
                committed_end: state.high_watermark,
                count: 0,
                padded_len: 0,
            },
        }));
    }

    /// Asks each follower on whose link nothing moves whether its block before `end` is the one
    /// here: on the others every frame asks that.
    pub(super) fn compare(
        &mut self,
        now: Time,
        end: BlockNo,
        state: &mut State,
        view: &dyn LogView,
    ) {
        let head = self.head(end, state, view);
        // One that may have died without a word is to be missed, and not asked.
        let answers = 2 * state.config.heartbeat_us;
        for link in &mut self.links {
            let idle = now.since_us(link.data_heard) <= answers
                && link.stage == Stage::Streaming
                && link.in_flight() == 0
                && link.loading.is_none()
                && link.stopped.is_none()
                && link.matched >= end;
            if let Some(connection) = link.data.filter(|_| idle) {
                link.sent(now, (end, link.round()), (&[], 0));
                state.send(connection, head.clone());
            }
        }
    }
}
