//! Runs the operator's real commands against simulated nodes. It stands in for sockets and shell.

use crate::checks::verdict::{Checked, Verdict};
use crate::set::node::{node_id, node_index};
use crate::set::world::World;
use millrace::operator::{self, Answer, Ended, Line, Order, Outcome, Recipient, Reply};
use millrace::shard::Event;
use millrace::status::cluster::NoStatus;
use millrace::status_json::Status;
use millrace::types::NodeId;
use millrace::wire::capability::Capabilities;
use serde_json::json;
use std::sync::LazyLock;
use std::time::Duration;

/// Supplies the figures of a process, which no decision reads.
static TEMPLATE: LazyLock<Status> = LazyLock::new(|| {
    let text = include_str!("../../data/status/6f7f514-primary.json");
    let mut status: Status = serde_json::from_str(text).expect("a status");
    (status.star, status.bucket, status.feeds) = (None, None, Vec::new());
    status.settings.shards = 1;
    status.security.certificates.clear();
    status.capabilities = Capabilities::HERE.names();
    status.finalized = Capabilities::HERE.names();
    status.admin = serde_json::from_value(json!({"address": "", "control": true})).expect("a port");
    status
});

pub fn address(node: usize) -> String {
    format!("machine{node}:7100")
}

/// One command.
pub struct Terminal<'a> {
    world: &'a mut World,
    /// The command is killed after so many orders and pauses.
    steps_left: u64,
    verdict: Checked,
}

impl Terminal<'_> {
    pub fn run<T>(
        world: &mut World,
        steps: u64,
        command: impl FnOnce(&mut Terminal) -> T,
    ) -> Result<T, Verdict> {
        let mut terminal = Terminal {
            world,
            steps_left: steps,
            verdict: Ok(()),
        };
        let outcome = command(&mut terminal);
        terminal.verdict.map(|()| outcome)
    }

    fn step(&mut self, act: impl FnOnce(&mut World) -> Checked) -> Result<(), Ended> {
        if self.steps_left == 0 || self.verdict.is_err() {
            return Err(Ended("killed".to_owned()));
        }
        self.steps_left -= 1;
        self.verdict = act(self.world);
        Ok(())
    }
}

impl operator::World for Terminal<'_> {
    fn statuses(&mut self, addresses: &[String]) -> Result<Vec<Answer>, Ended> {
        let answer = |at: &String| {
            let node = self.world.machines().find(|it| address(*it) == *at);
            let status = status(self.world, node.expect("a known address"));
            status.ok_or(NoStatus::absent(format!("{at} is down")))
        };
        Ok(addresses.iter().map(answer).collect())
    }

    fn order(&mut self, to: &Recipient, order: &Order) -> Result<Outcome, Ended> {
        self.step(|world| {
            world.note(format_args!("node {} gets {order:?}", to.node));
            let delay_us = world.rng.below(20_000);
            world.run_for(delay_us)?;
            carry_out(world, node_index(NodeId(to.node)), order)
        })?;
        Ok(Ok(Reply::Done))
    }

    fn say(&mut self, line: Line) -> Result<(), Ended> {
        self.world.note(format_args!("the command says {line:?}"));
        Ok(())
    }

    fn now(&self) -> Duration {
        Duration::from_micros(self.world.now_us)
    }

    fn pause(&mut self, time: Duration) -> Result<(), Ended> {
        self.step(|world| world.run_for(time.as_micros() as u64))
    }
}

fn carry_out(world: &mut World, node: usize, order: &Order) -> Checked {
    let mut membership = world.nodes[node].membership.clone();
    match order {
        Order::Trial | Order::Tokens(_) => Ok(()),
        Order::Renumber(number, recoveries) => match membership.renumbered(*number, recoveries) {
            Some(after) => world.store_membership(node, after),
            None => Ok(()),
        },
        Order::Replace(new) => {
            let (id, list) = (NodeId(new.node), &mut membership.list);
            if new.checks_only || list.of(id).is_none_or(|it| it.disk == new.disk) {
                return Ok(());
            }
            list.replace(id, new.disk, None);
            world.store_membership(node, membership)
        }
        Order::Adopt(_, orders) => world.deliver(node, Event::Adopt(orders[0].1.clone().into())),
        Order::HandOver(orders) => world.deliver(node, Event::Promote { to: orders[0].1 }),
        other => panic!("no advice leads to {other:?}"),
    }
}

/// None while the node is down.
fn status(world: &World, node: usize) -> Option<Status> {
    let (at, may_move) = (&world.nodes[node], world.options.may_move);
    let log = at.process.as_ref()?.shard.status(at.time(world.now_us));
    let (membership, list) = (&at.membership, &at.membership.list);
    let hex = |number: &u64| format!("{number:016x}");
    let member = |other: usize| {
        let (mut member, id) = (TEMPLATE.members[0].clone(), node_id(other));
        (member.node, member.address) = (id.0, address(other));
        member.connected = world.reached_by(node).contains(&id);
        member.disk = list.of(id).map(|it| hex(&it.disk));
        member.replaced = list.of(id).map(|it| it.generation);
        member
    };
    let resize = json!({
        "version": (may_move && !list.is_none()).then_some(1),
        "cluster_number": (!list.is_none()).then(|| hex(&list.cluster)),
        "former_numbers": Vec::from_iter(membership.recoveries.formers.iter().map(hex)),
        "shut_out": membership.is_shut_out,
        "disk": hex(&membership.disk),
        "address": address(node),
        "shared_settings": {},
        "segment_bytes": TEMPLATE.resize.segment_bytes,
        "copies": world.options.copies,
        "removed": [],
        "waiting_disk": (may_move && list.is_none()).then(|| hex(&membership.disk)),
        "needs_join": false,
        "has_secret": false,
        "refuses": "",
    });
    let (mut status, (log, links)) = (TEMPLATE.clone(), millrace::runtime::describe(&log));
    (status.node, status.shards, status.links) = (at.id.0, vec![log], links);
    status.members = world.machines().map(member).collect();
    status.resize = serde_json::from_value(resize).expect("its keys are known");
    Some(status)
}
