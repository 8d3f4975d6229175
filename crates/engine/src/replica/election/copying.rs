//! A new leader copies the blocks it lacks from the most up-to-date member that voted for it.
//!
//! The leader fetches one run at a time, starting at the first block that may differ, and admits it
//! by the rules of `admit.rs`. If a run conflicts with a committed block (in a mesh, with any
//! block), the copy stops and nothing is deleted. `opening.rs` chooses the source and acts on the
//! [`Progress`].

use crate::faults::{Fault, active};
use crate::replica::admit::{self, Hints, Place, Run};
use crate::replica::leader::member::{Member, Stage};
use crate::replica::{LogView, State, Verdict};
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{Fetch, Nack, Position};
use millrace_wire::code::Code;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The next fetch is due.
    Ready,
    /// A fetch is in flight.
    Fetching,
    Done,
    /// The source is gone, or no longer holds the blocks.
    Failed,
    /// The source's log conflicts with this block, which must not be truncated.
    Diverged(BlockNo),
}

/// A copy from one member, on one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copying {
    connection: ConnectionId,
    epoch: Epoch,
    /// First block of the next fetch.
    next: BlockNo,
    source_start: BlockNo,
    source_end: BlockNo,
    progress: Progress,
    /// The last run was dropped because of damage before it.
    awaits_repair: bool,
}

impl Copying {
    /// Starts to copy from `source`; none unless its log is ahead.
    pub fn start(
        source: &Member,
        epoch: Epoch,
        state: &mut State,
        log: &dyn LogView,
    ) -> Option<Copying> {
        let (position, connection) = source.position().zip(source.link().connection())?;
        let end = position.next;
        if (position.last_epoch, end) <= (log.last_epoch(), log.log_end()) {
            return None;
        }
        let text = format!("copying the blocks below {end} from node {}", source.id());
        state.notice(Message::BlocksCopied, text);
        // Fetch at least the last block: the answer shows where the logs differ.
        let last = end.previous().expect("a log that is ahead is not empty");
        Some(Copying {
            connection,
            epoch,
            next: admit::step_back(log, Hints::of_position(position)).min(last),
            source_start: position.log_start,
            source_end: end,
            progress: Progress::Ready,
            awaits_repair: false,
        })
    }

    /// Whether a fetch to `member` is in flight.
    pub fn awaits(&self, member: &Member) -> bool {
        self.progress == Progress::Fetching && member.uses(self.connection)
    }

    /// Sends the next fetch if it is due.
    pub fn advance(
        &mut self,
        source: &mut Member,
        state: &mut State,
        log: &dyn LogView,
    ) -> Progress {
        if !source.uses(self.connection) {
            return Progress::Failed;
        }
        self.awaits_repair &= !log.can_truncate(self.next);
        if self.progress != Progress::Ready || log.is_truncating() || self.awaits_repair {
            return self.progress;
        }
        if self.next >= self.source_end {
            return Progress::Done;
        }
        // The source trims only committed blocks, so the local log may reset to the source's start.
        let resets = self.next <= self.source_start && self.source_start > log.log_start();
        self.next = self.next.max(self.source_start);
        if self.next < log.log_start() {
            return Progress::Diverged(self.next);
        }
        let prev_epoch = log.epoch_before(self.next);
        let fetch = Fetch {
            epoch: self.epoch,
            first: self.next,
            // A log that is reset keeps no block before the first one, so it names epoch 0.
            prev_epoch: if resets { Epoch(0) } else { prev_epoch },
            max_bytes: u32::try_from(state.config().run_bytes).unwrap_or(u32::MAX),
        };
        source.link_mut().await_answer(Some(state.now()));
        state.send(self.connection, fetch);
        self.progress = Progress::Fetching;
        self.progress
    }

    /// Judges the run of a `FetchOk`. After a truncation or reset the run is fetched again.
    pub fn on_run(
        &mut self,
        source: &mut Member,
        run: &Run,
        headers: Option<&[BlockHeader]>,
        state: &mut State,
        log: &dyn LogView,
    ) -> Verdict {
        if !self.awaits(source) || run.epoch != self.epoch || run.first != self.next {
            return Verdict::Ignore;
        }
        source.link_mut().heard(state.now(), self.connection);
        source.link_mut().await_answer(None);
        // An empty log has only its start to copy. The blocks before that were committed.
        if let Some(start) = source.start_of_empty_log()
            && start.block > state.high_watermark().max(log.log_start())
            && !active(Fault::CopyFromEmptyVoter)
        {
            (self.next, self.progress) = (start.block, Progress::Ready);
            return Verdict::Reset { start };
        }
        if run.count == 0 {
            self.progress = Progress::Failed;
            return Verdict::AckAgain;
        }
        self.progress = Progress::Ready;
        let (next, verdict) = match admit::judge(run, headers, self.source_start, state, log) {
            Place::Refuse(Code::Overloaded) => (run.first, Verdict::Ignore),
            Place::Next => (run.end(), Verdict::Write),
            Place::Held => (run.end(), Verdict::AckAgain),
            Place::Reset(start) => (run.first, Verdict::Reset { start }),
            Place::Truncate(from) if log.can_truncate(from) => (from, Verdict::Truncate { from }),
            Place::Truncate(_) => (run.first, Verdict::Refuse(Code::BlocksDamaged)),
            Place::OutOfSync(hints) => {
                // Continue after the part that is held, or at the first block that differs.
                let mut held = headers
                    .into_iter()
                    .flatten()
                    .filter(|h| h.block < hints.next);
                let equal = hints.next == log.log_end()
                    && hints.next > run.first
                    && held.all(|header| log.epoch_of(header.block) == Some(header.epoch));
                let differs = hints.next.previous().unwrap_or_default();
                (if equal { hints.next } else { differs }, Verdict::AckAgain)
            }
            Place::Diverged(_) => (run.first, Verdict::Refuse(Code::Diverged)),
            Place::Refuse(code) => (run.first, Verdict::Refuse(code)),
        };
        self.next = next;
        match verdict {
            Verdict::Refuse(Code::Diverged) => self.progress = Progress::Diverged(next),
            Verdict::Refuse(Code::BlocksDamaged) if !log.can_truncate(next) => {
                self.awaits_repair = true;
            }
            Verdict::Refuse(code) => source.fail(code, state),
            _ => {}
        }
        verdict
    }

    /// The source refused the fetch. Returns whether a fetch of earlier blocks can succeed.
    pub fn step_back(&mut self, nack: &Nack, log: &dyn LogView) -> bool {
        let next = admit::step_back(log, Hints::of_nack(nack)).max(self.source_start);
        let retries = nack.code == Code::OutOfSync.number() && next < self.next;
        if retries {
            (self.next, self.progress) = (next, Progress::Ready);
        }
        retries
    }
}

/// The voters not to copy from: the next block that this node lacks is damaged there. Only the
/// leader could repair it for them.
///
/// They are left out only if all voters have promised, and they are too few for a commit. Every
/// committed block is then in another voter's log.
pub fn dead_ends(
    members: &[Member],
    refused_fetches: &[u32],
    state: &State,
    log: &dyn LogView,
) -> Vec<NodeId> {
    let (config, mut end) = (state.config(), log.log_end());
    let (mut dead, mut unsure) = (
        Vec::new(),
        Vec::from_iter((!state.is_whole()).then_some(config.node)),
    );
    let is_damaged = |at: &Position| at.durable_end == log.log_end() && at.durable_end < at.next;
    for (member, refusals) in members.iter().zip(refused_fetches) {
        match member.position() {
            _ if !config.is_voter(member.id()) => {}
            None => return Vec::new(),
            Some(_) if !member.is_whole() => unsure.push(member.id()),
            Some(_) if member.stage() != Stage::Promised => return Vec::new(),
            Some(at) if *refusals > 0 && is_damaged(at) => dead.push(member.id()),
            Some(at) => end = end.max(at.next),
        }
    }
    let tails = members.iter().map(Member::tail).chain([state.tail()]);
    let is_proven = tails
        .filter_map(|it| it.doubt)
        .any(|it| it.committed_end > end);
    let could_commit = config.could_commit(|it| dead.contains(&it) || unsure.contains(&it));
    if config.mesh || is_proven || could_commit || active(Fault::CopyDamagedTail) {
        dead.clear();
    }
    dead
}
