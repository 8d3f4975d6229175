//! What `millrace recover` says before it changes anything, and afterwards.

use super::survey::Survey;
use crate::cli::table::{aligned, cell};
use crate::cli::{Failure, say, token};
use millrace::recover::{Need, best_holder};
use millrace::types::{NodeId, ShardId};
use std::collections::BTreeMap;

pub(super) fn before(survey: &Survey, needs: &BTreeMap<ShardId, Need>) -> Result<(), Failure> {
    for member in survey
        .cluster
        .members
        .iter()
        .filter(|it| it.status.is_err())
    {
        say(format_args!(
            "node {} at {} is silent, and will be shut out",
            member.id, member.address
        ))?;
    }
    let participants = survey.participants();
    let mut lines = vec![
        ["stuck shard", "best copy", "ends at offset"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for (shard, _) in needs.iter().filter(|(_, it)| it.is_stuck()) {
        let holder = best_holder(&participants, *shard);
        let log = holder.and_then(|it| survey.node(it).status.shard(shard.0));
        if log.is_none_or(|it| !it.is_light()) {
            lines.push(vec![
                log.or(survey.first().shard(shard.0))
                    .map_or(cell(shard.0), |it| it.name()),
                holder.map_or("none".to_owned(), |it| format!("node {it}")),
                cell(log.map(|it| it.durable_offset)),
            ]);
        }
    }
    if lines.len() > 1 {
        aligned(&lines)?;
        say(format_args!(
            "later records are lost, even if they were acknowledged"
        ))?;
    }
    let lists = Vec::from_iter(
        survey
            .nodes
            .iter()
            .flat_map(|it| token::sites::ask(&it.address, &[])),
    );
    let tokens = token::sites::merged(lists.iter());
    if tokens.iter().next().is_some() {
        say(format_args!(
            "\nthese tokens stay valid; revoke again any that you had revoked:"
        ))?;
        token::print(&tokens)?;
    }
    Ok(say(format_args!(""))?)
}

pub(super) fn after(survey: &Survey, lost: &[ShardId]) -> Result<(), Failure> {
    for member in survey.silent() {
        let (id, new) = (member.id, survey.cluster.new_machine(member.id));
        say(format_args!(
            "node {id} is shut out: start it with an empty data directory, or {new}, and run \
             `millrace node replace {id} HOST:PORT`"
        ))?;
    }
    if survey.secondary().is_some() {
        say(format_args!(
            "start each secondary that `millrace star show` calls diverged with \
             empty data directories"
        ))?;
    }
    if !lost.is_empty() {
        return Err(without_copies(survey, lost));
    }
    if !survey.is_secondary() && survey.first().stream_shards() > 0 {
        // The list of streams and their logs may have lost different changes.
        crate::cli::stream::repair_at(&survey.addresses())?;
    }
    Ok(say(format_args!(
        "recovered; restart the programs that report a second cluster"
    ))?)
}

fn without_copies(survey: &Survey, lost: &[ShardId]) -> Failure {
    let mut text = format!(
        "no copy is left of {} shards; fix: one after the other,",
        lost.len()
    );
    for node in survey.participants() {
        // Once most holders have a shard, it has a leader, and a further restore is refused.
        let holds = |it: &&ShardId| {
            node.logs[it].voters.iter().any(|voters| {
                let present = survey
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
    Failure::Failed(
        text + "\nor give their records up with `millrace recover --without-backup --yes`",
    )
}
