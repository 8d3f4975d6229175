//! `millrace recover`: restarts the shards that have lost their majority.
//!
//! `engine/src/recover.rs` decides each step. This file gives the orders, `recover/survey.rs` finds
//! the nodes that take part, and `recover/report.rs` says what would be kept.

mod report;
mod survey;

use super::nodes::Nodes;
use super::resize::{hand_back, patiently};
use super::star::end_preview;
use super::times::seconds;
use super::{Failure, node_address, say};
use clap::Args;
use millrace::datadir::identity::random;
use millrace::recover::{Adoption, Need, Recovery, Step};
use millrace::types::{NodeId, ShardId};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use survey::Survey;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `recover`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// Running nodes that `millrace init --join --node-id` has made, one for each lost machine.
    /// Lost disks need none: start those nodes with empty data directories.
    #[arg(value_name = "HOST:PORT", value_parser = node_address)]
    new: Vec<String>,
    #[command(flatten)]
    nodes: Nodes,
    /// Recover now. Records that only the lost nodes held are lost.
    #[arg(long)]
    yes: bool,
    /// Recover a primary, although a secondary may hold more records.
    #[arg(long)]
    despite_secondaries: bool,
    /// Let a shard without any copy begin again, empty, instead of waiting for its backup.
    #[arg(long)]
    without_backup: bool,
    /// Stop waiting after this many seconds without progress.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    #[arg(value_parser = seconds(0, u32::MAX.into()))]
    wait: u64,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let mut survey = patiently(|| Survey::take(&arguments.nodes.addresses, &arguments.new))?;
    let mut recovery = Recovery::new(&survey.participants(), survey.formers(), random()?);
    recovery.accepts_empty = arguments.without_backup;
    let needs = recovery.needs(&survey.participants());
    if needs.values().any(Need::is_stuck) || survey.are_too_few() {
        report::before(&survey, &needs)?;
        check(&survey, &needs, arguments)?;
    } else if survey.may_be_repeated() {
        // An earlier run has given all orders that can lose records.
        recovery.number = survey.first().number();
    } else {
        return Err(Failure::Failed(
            "nothing was changed: no shard has lost its majority; fix: for a lost machine, follow \
             `millrace status`"
                .to_owned(),
        ));
    }
    survey.check_orders()?;
    if !arguments.yes {
        return end_preview().map(|()| ExitCode::SUCCESS);
    }
    let lost = carry_out(&recovery, &mut survey, Duration::from_secs(arguments.wait))?;
    hand_back(&survey.addresses());
    report::after(&survey, &lost)?;
    Ok(ExitCode::SUCCESS)
}

fn check(
    survey: &Survey,
    needs: &BTreeMap<ShardId, Need>,
    arguments: &Arguments,
) -> Result<(), Failure> {
    if let Some(address) = survey.secondary()
        && !arguments.despite_secondaries
    {
        return Err(Failure::Failed(format!(
            "nothing was changed: a secondary may hold more records; fix: stop this cluster's \
             nodes and see `millrace star promote --force --node {address}`, or pass \
             --despite-secondaries"
        )));
    }
    let mut absent = BTreeSet::new();
    for need in needs.values() {
        if let Need::Machines(nodes) = need {
            absent.extend(nodes.iter().map(|it| it.0));
        }
    }
    if arguments.new.is_empty() && survey.are_too_few() {
        absent.extend(survey.silent().map(|it| it.id));
    }
    if absent.is_empty() {
        return Ok(());
    }
    let lines = absent
        .iter()
        .map(|id| format!("\n  {}", survey.cluster.new_machine(*id)));
    let named = String::from_iter(arguments.new.iter().map(|it| format!(" {it}")));
    Err(Failure::Failed(format!(
        "nothing was changed: too few nodes answer; fix: start the silent ones, with an empty data \
         directory if the disk is lost. For lost machines:{}\nthen run `millrace \
         recover{named}{} --yes`",
        String::from_iter(lines),
        " HOST:PORT".repeat(absent.len())
    )))
}

/// Returns the shards that have no copy left.
fn carry_out(
    recovery: &Recovery,
    survey: &mut Survey,
    patience: Duration,
) -> Result<Vec<ShardId>, Failure> {
    let (mut steps, mut advanced_at) = (Vec::new(), Instant::now());
    loop {
        let step = recovery.next(&survey.participants());
        let (line, done) = match &step {
            Step::Done(lost) => return Ok(lost.clone()),
            Step::Renumber(node) => (
                format!("node {node} takes a new cluster number"),
                renumber(recovery, survey, *node),
            ),
            Step::List(node) => (
                format!("node {node} is listed at {}", survey.node(*node).address),
                survey.list(*node),
            ),
            Step::Adopt(orders) => (
                "the best copies become the whole logs".to_owned(),
                adopt(recovery, survey, orders),
            ),
            Step::AwaitNode(node) => (format!("waiting until node {node} has joined"), Ok(())),
            Step::AwaitLog(_) => ("waiting for leaders".to_owned(), Ok(())),
        };
        if !steps.iter().any(|(known, _)| *known == step) {
            if !steps.iter().any(|(_, said)| *said == line) {
                say(format_args!("{line}"))?;
            }
            steps.push((step, line.clone()));
            advanced_at = Instant::now();
        }
        if advanced_at.elapsed() > patience {
            done?;
            return Err(Failure::Failed(format!(
                "no progress for {} s: {line}; fix: read the nodes' log lines, \
                 and repeat the command",
                patience.as_secs()
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
        survey.nodes = patiently(|| survey.look_again())?;
    }
}

fn renumber(recovery: &Recovery, survey: &Survey, node: NodeId) -> Result<(), Failure> {
    let (formers, disks) = (&recovery.recoveries.formers, &recovery.recoveries.disks);
    let order = json!({ "cluster": recovery.number, "formers": formers, "disks": disks });
    survey.node(node).order("/recover/renumber", &order)
}

fn adopt(
    recovery: &Recovery,
    survey: &Survey,
    orders: &[(NodeId, ShardId, Adoption)],
) -> Result<(), Failure> {
    let mut by_node = BTreeMap::<NodeId, Vec<_>>::new();
    for (node, shard, adoption) in orders {
        let after = match adoption {
            Adoption::Vote(after) => Some(after.0),
            Adoption::DropDoubt => None,
        };
        by_node.entry(*node).or_default().push((shard.0, after));
    }
    by_node.into_iter().try_for_each(|(node, shards)| {
        survey.node(node).order(
            "/recover/adopt",
            &json!({ "cluster": recovery.number, "shards": shards }),
        )
    })
}
