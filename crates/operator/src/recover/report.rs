//! What `millrace recover` says before it changes anything, and afterwards.

use super::survivors::Survivors;
use crate::text::cell;
use crate::{Failure, Line, Order, Reply, World, tokens};
use millrace_engine::recover::{Adoption, Need, best_holder};
use millrace_wire::types::{NodeId, ShardId};
use std::collections::BTreeMap;

pub(super) fn before(
    world: &mut dyn World,
    survivors: &Survivors,
    needs: &BTreeMap<ShardId, Need>,
) -> Result<(), Failure> {
    for member in survivors
        .cluster
        .members
        .iter()
        .filter(|it| it.status.is_err())
    {
        say!(
            world,
            "node {} at {} is silent, and will be shut out",
            member.id,
            member.address
        )?;
    }
    let participants = survivors.participants();
    let mut lines = vec![
        ["stuck shard", "best copy", "ends at offset"]
            .map(str::to_owned)
            .to_vec(),
    ];
    let mut damaged = Vec::new();
    for (shard, _) in needs.iter().filter(|(_, it)| it.is_stuck()) {
        let holder = best_holder(&participants, *shard);
        let log = holder.and_then(|it| survivors.node(it).status.shard(shard.0));
        damaged.extend(
            log.filter(|it| !it.damage.faulty.is_empty())
                .map(|it| it.name()),
        );
        if log.is_none_or(|it| !it.is_light()) {
            lines.push(vec![
                log.or(survivors.first().shard(shard.0))
                    .map_or(cell(shard.0), |it| it.name()),
                holder.map_or("none".to_owned(), |it| format!("node {it}")),
                cell(log.map(|it| it.durable_offset)),
            ]);
        }
    }
    if lines.len() > 1 {
        world.say(Line::Table(lines))?;
        say!(
            world,
            "later records are lost, even if they were acknowledged\n\
             a block that is damaged in every copy loses its records, or ends its shard sooner"
        )?;
    }
    if !damaged.is_empty() {
        say!(world, "damage is known so far in {}", damaged.join(", "))?;
    }
    let mut lists = Vec::new();
    for node in &survivors.nodes {
        if let Ok(Reply::Tokens(list)) =
            world.order(&node.recipient(), &Order::Tokens(Vec::new()))?
        {
            lists.push(list);
        }
    }
    let tokens = tokens::merged(lists.iter());
    if tokens.iter().next().is_some() {
        say!(
            world,
            "\nthese tokens stay valid; revoke again any that you had revoked:"
        )?;
        world.say(Line::Tokens(tokens))?;
    }
    Ok(say!(world, "")?)
}

/// What these orders do.
pub(super) fn adoptions(survivors: &Survivors, orders: &[(NodeId, ShardId, Adoption)]) -> String {
    let cuts = Vec::from_iter(orders.iter().filter_map(|(node, shard, order)| {
        let Adoption::GiveUp(block) = order else {
            return None;
        };
        let name = survivors.node(*node).status.shard(shard.0)?.name();
        Some(format!(
            "shard {name}: no copy has block {block} intact, so node {node} mends it as far as \
             it can; if that costs records, they are named below"
        ))
    }));
    if cuts.is_empty() {
        return "the best copies become the whole logs".to_owned();
    }
    cuts.join("\n")
}

pub(super) fn after(
    world: &mut dyn World,
    survivors: &Survivors,
    lost: &[ShardId],
) -> Result<(), Failure> {
    for member in survivors.silent() {
        let (id, new) = (member.id, survivors.cluster.new_machine(member.id));
        say!(
            world,
            "node {id} is shut out: move its data directory aside, if that is left, and start it \
             with an empty one; or {new}, and run `millrace node replace {id} HOST:PORT`"
        )?;
    }
    for node in &survivors.nodes {
        let problems = node.status.problems.iter();
        for gone in problems.filter(|it| matches!(&*it.kind, "records_kept" | "records_lost")) {
            say!(world, "node {}: {gone}", node.status.node)?;
        }
    }
    if survivors.secondary().is_some() {
        say!(
            world,
            "start each secondary that `millrace star show` calls diverged with \
             empty data directories, and keep the old ones"
        )?;
    }
    if !lost.is_empty() {
        return Err(without_copies(survivors, lost));
    }
    if !survivors.is_secondary() && survivors.first().stream_shards() > 0 {
        // The list of streams and their logs may have lost different changes.
        let order = Order::RepairStreams(survivors.addresses());
        world.order(&survivors.nodes[0].recipient(), &order)??;
    }
    let problems = survivors.nodes.iter().flat_map(|it| &it.status.problems);
    let tables = problems.filter(|it| it.kind == "keys_missing");
    let tables = Vec::from_iter(tables.map(ToString::to_string));
    if !tables.is_empty() {
        let text = tables.join("\n");
        return Err(Failure::new(format!(
            "all shards take appends again, but {text}"
        )));
    }
    Ok(say!(
        world,
        "recovered; restart the programs that report a second cluster"
    )?)
}

fn without_copies(survivors: &Survivors, lost: &[ShardId]) -> Failure {
    let mut text = format!(
        "no copy is left of {} shards; fix: one after the other,",
        lost.len()
    );
    for node in survivors.participants() {
        // Once most holders have a shard, it has a leader, and a further restore is refused.
        let holds = |it: &&ShardId| {
            node.logs[it].voters.iter().any(|voters| {
                let present = survivors
                    .participants()
                    .into_iter()
                    .filter(|it| voters.contains(&it.node));
                present
                    .take(voters.len() / 2 + 1)
                    .any(|it| it.node == node.node)
            })
        };
        let shards = Vec::from_iter(lost.iter().filter(holds).map(ShardId::to_string)).join(",");
        if !shards.is_empty() {
            let NodeId(id) = node.node;
            text += &format!(
                "\n  stop node {id}, run `millrace restore --from BACKUP --shard \
                 {shards}` there, and start it"
            );
        }
    }
    Failure::new(text + "\nor give their records up with `millrace recover --without-backup --yes`")
}
