//! Finds free logs for new shards, and orders more if too few are left.
//!
//! A command takes only logs that have a leader, and that every secondary has too. So it changes
//! nothing while it waits for new ones. It also orders spare logs, because a node that is down
//! prevents any order.

use super::Logs;
use crate::Failure;
use millrace_wire::catalog::Table;
use millrace_wire::limits::SPARE_LOGS;
use millrace_wire::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// One log in so many used ones is kept free, up to [`SPARE_LOGS`].
const SPARE_PART: u16 = 8;

/// What one command knows of the free logs.
#[derive(Default)]
pub(super) struct Finder {
    /// See [`Logs::mirrored`]. None until enough logs were free.
    mirrored: Option<u16>,
}

impl Finder {
    /// The logs for so many shards. None if the command must read the table again, because this
    /// has waited for others.
    pub(super) async fn find(
        &mut self,
        logs: &impl Logs,
        table: &Table,
        shards: u16,
    ) -> Result<Option<Vec<Option<u16>>>, Failure> {
        let Some(mirrored) = self.mirrored.take() else {
            make_room(logs, table, shards).await?;
            self.mirrored = Some(logs.mirrored().await?);
            return Ok(None);
        };
        let leaders = logs.leaders();
        let mut free = free_logs(logs, &leaders, table);
        free.retain(|it| *it < mirrored);
        if free.len() < shards.into() {
            return logs.pause().await.map(|()| None);
        }
        self.mirrored = Some(mirrored);
        Ok(Some(choose(logs, &leaders, table, free, shards)))
    }
}

type Leaders = [Option<(NodeId, u16)>];

fn free_logs(logs: &impl Logs, leaders: &Leaders, table: &Table) -> Vec<u16> {
    let used = BTreeSet::from_iter(table.logs());
    let pool = logs.catalog() + 1..leaders.len() as u16;
    Vec::from_iter(pool.filter(|it| leaders[usize::from(*it)].is_some() && !used.contains(it)))
}

/// How many logs the cluster needs for so many further shards, and how many more it keeps free.
fn needs(logs: &impl Logs, table: &Table, shards: u16) -> (u16, u16) {
    let catalog = logs.catalog();
    let used = (table.logs().filter(|it| *it > catalog).count() as u16).saturating_add(shards);
    let needed = used.saturating_add(catalog + 1);
    let listed = table.logs().max().map_or(0, |it| it + 1);
    (needed.max(listed), SPARE_LOGS.min(used / SPARE_PART))
}

/// Fails as a command would that needs so many further shards. It changes nothing.
pub async fn check_room(logs: &impl Logs, table: &Table, shards: u16) -> Result<(), Failure> {
    let (needed, _) = needs(logs, table, shards);
    if logs.leaders().len() >= needed.into() {
        return Ok(());
    }
    logs.order(needed, 0).await
}

/// Orders the logs for so many further shards, as far as the cluster can have them.
pub async fn order_ahead(logs: &impl Logs, table: &Table, shards: u16) -> Result<(), Failure> {
    let (needed, spare) = needs(logs, table, shards);
    logs.order(0, needed.saturating_add(spare)).await
}

/// Waits until so many logs are free and have a leader.
pub async fn make_room(logs: &impl Logs, table: &Table, shards: u16) -> Result<(), Failure> {
    let (needed, spare) = needs(logs, table, shards);
    let has_room = || {
        let leaders = logs.leaders();
        leaders.len() >= needed.into() && free_logs(logs, &leaders, table).len() >= shards.into()
    };
    while !has_room() || logs.leaders().len() < needed.saturating_add(spare).into() {
        let ordered = logs.order(needed, needed.saturating_add(2 * spare)).await;
        if has_room() {
            break;
        }
        ordered?;
        logs.pause().await?;
    }
    Ok(())
}

/// Picks among the `free` logs, and evens out the load of nodes and cores.
fn choose(
    logs: &impl Logs,
    leaders: &Leaders,
    table: &Table,
    mut free: Vec<u16>,
    shards: u16,
) -> Vec<Option<u16>> {
    let leader = |log: u16| leaders.get(usize::from(log)).copied().flatten();
    // The stream's own shards count first, then all shards. A core's number counts before the
    // leader: that core does the log's work on each node with a copy, whichever node leads.
    let mut own_on_core = BTreeMap::<u16, usize>::new();
    let mut own_led = BTreeMap::<NodeId, usize>::new();
    let mut all_on_core = BTreeMap::<u16, usize>::new();
    let mut all_led = BTreeMap::<(NodeId, u16), usize>::new();
    for (node, core) in table
        .logs()
        .chain(0..logs.catalog())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .filter_map(leader)
    {
        *all_on_core.entry(core).or_default() += 1;
        *all_led.entry((node, core)).or_default() += 1;
    }
    let mut chosen = Vec::new();
    for _ in 0..shards {
        let cost = |at: &usize| {
            leader(free[*at]).map(|(node, core)| {
                [
                    own_on_core.get(&core),
                    own_led.get(&node),
                    all_on_core.get(&core),
                    all_led.get(&(node, core)),
                ]
            })
        };
        let log = free.remove((0..free.len()).min_by_key(cost).expect("enough are free"));
        if let Some((node, core)) = leader(log) {
            *own_on_core.entry(core).or_default() += 1;
            *own_led.entry(node).or_default() += 1;
            *all_on_core.entry(core).or_default() += 1;
            *all_led.entry((node, core)).or_default() += 1;
        }
        chosen.push(Some(log));
    }
    assert!(
        table.logs().all(|it| !chosen.contains(&Some(it))),
        "a log belongs to one stream"
    );
    chosen
}
