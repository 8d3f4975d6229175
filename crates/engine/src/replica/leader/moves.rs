//! Moves a log to other nodes, as its leader: one roster after the other.
//!
//! | step | the leader goes on when the roster is settled, and |
//! |---|---|
//! | stable | an operator wants other voters |
//! | copying | each learner has caught up and saved the roster; most new voters answer |
//! | joint | it may lead the new voters; otherwise it hands over first |
//! | leaving | at once |
//!
//! A roster is *settled* when a majority has saved it, and holds all blocks that the leader had on
//! adopting it. The next majority then overlaps with this one in votes and in records. A new leader
//! first writes the roster again under its own epoch, so that an earlier leader's unfinished change
//! loses. `roster.rs` spreads the rosters.
//!
//! Each log's own leader makes its moves, because a separate controller would have to change its
//! own members. A move has a joint step, which always holds elections. One node at a time would
//! pass through sets of two, which hold none, and of four, which can fail with one rack.

use super::handover::{Handover, is_near_end};
use super::member::{Member, Stage};
use crate::faults::{Fault, active};
use crate::replica::{LogView, State, held};
use millrace_wire::body::ReplicaHistory;
use millrace_wire::membership::roster::{Group, Roster, RosterStamp, Step};
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, Epoch, NodeId};

/// What a move waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A majority must save the roster, and hold the blocks before it.
    Majority,
    /// This learner does not answer.
    Silent(NodeId),
    /// This learner has not caught up.
    Copying(NodeId),
    /// Most of the new voters do not answer.
    NewMajority,
    /// This node has records that the log lacks, and the move would delete them.
    Diverged(NodeId),
    /// A new voter must take over.
    Handover,
}

/// The moves of one open epoch.
#[derive(Debug, Default)]
pub struct Moves {
    epoch: Epoch,
    /// The log's end when this leader adopted the roster.
    mark: BlockNo,
    /// How many tables of held changes it had made by then.
    held_mark: u64,
    wanted: Option<Group>,
    obstacle: Option<Obstacle>,
    /// The roster is fixed, or stable and settled.
    is_done: bool,
}

/// What the leader is asked about.
struct Scene<'a> {
    roster: &'a Roster,
    members: &'a [Member],
    state: &'a State,
    log: &'a dyn LogView,
}

impl Moves {
    pub fn new(epoch: Epoch) -> Moves {
        Moves {
            epoch,
            ..Moves::default()
        }
    }

    pub fn obstacle(&self) -> Option<Obstacle> {
        self.obstacle
    }

    /// Whether nothing is left to do.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// An operator wants these voters. The wish lasts until the move has begun, or the epoch ends.
    pub fn want(&mut self, target: Group) {
        (self.wanted, self.is_done) = (Some(target), false);
    }

    /// The roster is no longer fixed.
    pub fn wake(&mut self) {
        self.is_done = false;
    }

    /// This leader's latest roster is on disk.
    pub fn adopted(&mut self, state: &State, log: &dyn LogView) {
        (self.mark, self.held_mark) = (log.log_end(), held::count(self.epoch, state));
    }

    /// Takes the next step, if it is due.
    pub fn advance(
        &mut self,
        members: &[Member],
        handover: &mut Handover,
        state: &mut State,
        log: &dyn LogView,
    ) {
        let rosters = state.rosters();
        let has_twin = rosters.has_twin();
        self.is_done = self.is_done && !has_twin || rosters.is_fixed();
        // One change at a time: the next roster builds on the saved one.
        if self.is_done || state.is_saving() || rosters.is_busy() {
            return;
        }
        // A new roster would end the successor's election, and appends would wait for it in vain.
        let Some(roster) = rosters.current().filter(|_| handover.successor().is_none()) else {
            return;
        };
        let scene = Scene {
            roster,
            members,
            state,
            log,
        };
        let is_own = roster.stamp.epoch == self.epoch;
        let skips = active(Fault::ChangeWithoutStamp) && roster.step != Step::Stable;
        let next = if (is_own || skips) && !has_twin {
            self.next(&scene)
        } else {
            // A new leader first rewrites the roster unchanged, under its own epoch. A higher stamp
            // also replaces a twin.
            Ok(Some((roster.voters.clone(), roster.step.clone())))
        };
        let stamp = RosterStamp {
            epoch: self.epoch,
            count: if is_own { roster.stamp.count + 1 } else { 0 },
        };
        self.obstacle = next.as_ref().err().copied();
        match next {
            Ok(Some((voters, step))) => {
                let is_step = step != roster.step || voters != roster.voters;
                let next = Roster {
                    stamp,
                    voters,
                    step,
                };
                if is_step {
                    state.notice(Message::RosterChanged, format!("the roster is now {next}"));
                }
                state.save_roster(next);
            }
            Ok(None) => self.is_done = true,
            Err(Obstacle::Handover) => {
                let target = roster.target().clone();
                handover.seek_among(&target, members, state, log);
            }
            Err(_) => {}
        }
    }

    /// The voters and the step of the next roster; none if there is nothing to do.
    fn next(&mut self, scene: &Scene) -> Result<Option<(Group, Step)>, Obstacle> {
        let Scene { roster, state, .. } = *scene;
        self.wanted.take_if(|wanted| wanted == roster.target());
        if !self.is_settled(scene) {
            return Err(Obstacle::Majority);
        }
        let differs =
            |it: &&Member| it.stage() == Stage::Promised && it.link().diverged_at().is_some();
        let stays = |it: &&Member| self.wanted.as_ref().unwrap_or(roster.target()).has(it.id());
        if let Some(member) = scene.members.iter().find(|it| differs(it) && !stays(it)) {
            return Err(Obstacle::Diverged(member.id()));
        }
        let (voters, wanted) = (roster.voters.clone(), self.wanted.clone());
        let may_lead = |group: &Group| group.may_lead(state.config().node);
        Ok(Some(match (roster.step.clone(), wanted) {
            (Step::Stable, None) => return Ok(None),
            (Step::Stable, Some(wanted)) => (voters, Step::Copying(wanted)),
            (Step::Copying(_), Some(_)) | (Step::Leaving(_), _) => (voters, Step::Stable),
            (Step::Copying(target), None) => {
                self.are_ready(&target, scene)?;
                if active(Fault::SkipJoint) && may_lead(&target) {
                    (target, Step::Leaving(voters))
                } else {
                    (voters, Step::Joint(target))
                }
            }
            // To turn back, the halves change places. The wish then outlasts a handover.
            (Step::Joint(target), Some(wanted)) if wanted == voters => {
                (target, Step::Joint(voters))
            }
            (Step::Joint(target), _) if may_lead(&target) => (target, Step::Leaving(voters)),
            (Step::Joint(_), _) => return Err(Obstacle::Handover),
        }))
    }

    fn is_settled(&self, scene: &Scene) -> bool {
        let holds = |end| end >= self.mark || active(Fault::SettleWithoutBlocks);
        let has_saved = |member: &Member| {
            let report = scene.state.rosters().report_of(member.id());
            report.is_some_and(|it| {
                let is_loyal = it.promised == self.epoch || active(Fault::CountLaterPromise);
                // The report may be the first news that this voter's disk is damaged.
                let is_whole =
                    it.history == ReplicaHistory::Whole || active(Fault::CountDamagedVoter);
                it.stamp == Some(scene.roster.stamp) && is_loyal && is_whole
            }) || active(Fault::SettleWithoutSave)
        };
        let config = scene.state.config();
        let has_all =
            |it: &Member| holds(it.link().matched()) && it.held.stored() >= self.held_mark;
        config.has_majority(|node| match scene.member(node) {
            Some(it) => it.counts(self.epoch) && has_all(it) && has_saved(it),
            None => node == config.node && holds(scene.log.durable_end()),
        })
    }

    /// Whether the joint step can begin without holding up appends.
    ///
    /// A learner counts as a replica that lost its history until it has saved the roster: a lost
    /// disk forgets rosters too, and a late order to delete must not reach a voter.
    fn are_ready(&self, target: &Group, scene: &Scene) -> Result<(), Obstacle> {
        let Scene { roster, state, .. } = *scene;
        let answers = |member: &Member| {
            let silence_us = state.now().since_us(member.lease_from());
            member.stage() == Stage::Promised && silence_us < state.config().election_timeout_us / 2
        };
        let is_ready = |member: &Member| {
            member.counts(self.epoch) && is_near_end(member.link().matched(), scene.log)
        };
        let learners = scene.members.iter();
        for learner in learners.filter(|it| !roster.voters.has(it.id())) {
            // A learner that has not saved this roster could still obey a late order to delete.
            let report = state.rosters().report_of(learner.id());
            let has_saved = report.is_some_and(|it| {
                it.stamp == Some(roster.stamp) && it.history == ReplicaHistory::Whole
            });
            if active(Fault::LearnerWithoutRoster) && !has_saved {
                continue;
            }
            if !answers(learner) {
                return Err(Obstacle::Silent(learner.id()));
            }
            if !is_ready(learner) || !has_saved {
                return Err(Obstacle::Copying(learner.id()));
            }
        }
        let works = |it: &Member| answers(it) && is_ready(it);
        let working = target.nodes.iter();
        let working = working.filter(|node| scene.member(**node).is_none_or(works));
        // The joint step commits nothing without a majority of the new voters.
        if 2 * working.count() <= target.nodes.len() {
            return Err(Obstacle::NewMajority);
        }
        Ok(())
    }
}

impl Scene<'_> {
    /// None for this node.
    fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id() == node)
    }
}
