//! Rebuilds the table of streams from the tags, after a forced promotion or a restore.
//!
//! Each log may then have lost its last blocks, so the table and the tags may disagree in any way.
//! The tags win: **absence from the table never deletes a record.**
//!
//! Probes raise every stamp, so no stamp tells which retention is the newest. A stream gets the
//! largest limits of its entry and its tags: **a repair never lowers a limit.**

use super::growth::show_added;
use super::pool::make_room;
use super::{Logs, default_entry, epoch_floor, probe, replace, tag_logs};
use crate::Failure;
use millrace_wire::body::TagOk;
use millrace_wire::catalog::{Entry, Settings, Table};
use millrace_wire::cursors::Name;
use millrace_wire::faults::{Fault, active};
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::names::StreamName;
use millrace_wire::streams::{Label, StreamKey};
use millrace_wire::types::{Epoch, Offset};
use std::collections::{BTreeMap, BTreeSet};

/// A stream whose entry or tags had a lower limit before a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Raised {
    /// The stream's name.
    pub name: StreamName,
    /// The retention that was replaced.
    pub from: TrimLimits,
    /// What all its shards keep now.
    pub to: TrimLimits,
}

/// Makes the table and the tags agree, and finishes the deletes and growths that have begun.
pub async fn repair(logs: &impl Logs) -> Result<Vec<Raised>, Failure> {
    let mut raised = Vec::new();
    let catalog = logs.catalog();
    loop {
        let epoch = catalog_epoch(logs).await?;
        let (table, at) = match logs.table().await {
            Err(Failure::OutOfRange { end, .. }) => (Table::default(), (Offset(end), Epoch(0))),
            found => found?,
        };
        // A promoted site may lack logs that the table lists.
        let count = count_logs(logs, &table).await?;
        // The logs keep this stamp, which fences the orders that are still on their way.
        let answers = probe(logs, 0..count, table.stamp + 1).await?;
        let mut next = rebuilt(&table, &answers, catalog);
        let kept = next.entries.iter().filter(|it| !it.is_deleting);
        let lacking = kept.flat_map(|it| &it.logs).filter(|it| it.is_none());
        if let lacking @ 1.. = lacking.count() as u16
            && make_room(logs, &next, lacking).await.is_ok()
            && logs.leaders().len() > count.into()
        {
            continue;
        }
        for entry in &mut next.entries {
            widen(entry, &answers, &mut raised);
        }
        if !is_current(logs, epoch).await? || !replace(logs, &table, &next, at).await? {
            continue;
        }
        let mut agrees = true;
        for entry in &next.entries {
            agrees &= tag_logs(logs, &next, entry).await?
                || !logs.table().await?.0.entries.contains(entry);
        }
        if !agrees || !is_current(logs, epoch).await? {
            continue;
        }
        let is_growing = |it: &&Entry| it.is_growing() && !it.is_deleting;
        for entry in next.entries.iter().filter(is_growing) {
            show_added(logs, entry).await?;
        }
        if is_current(logs, epoch).await? {
            // Another command may have overtaken an earlier round.
            raised.retain(|it| {
                next.get(it.name.stored())
                    .is_some_and(|now| now.retention == it.to)
            });
            return Ok(raised);
        }
    }
}

/// How many logs the cluster has, once it has all that the table lists.
async fn count_logs(logs: &impl Logs, table: &Table) -> Result<u16, Failure> {
    // The answer to any order has the newest number. A node of version 0.4 refuses it.
    if !active(Fault::RepairKnowsOldPool) {
        let _ = logs.order(0, 0).await;
    }
    make_room(logs, table, 0).await?;
    Ok(logs.leaders().len() as u16)
}

/// Whether the catalog still has this epoch. A forced promotion brings a new one, and the probes
/// then describe another history.
async fn is_current(logs: &impl Logs, epoch: Epoch) -> Result<bool, Failure> {
    Ok(catalog_epoch(logs).await? == epoch || active(Fault::RepairSpansCut))
}

async fn catalog_epoch(logs: &impl Logs) -> Result<Epoch, Failure> {
    let catalog = logs.catalog();
    Ok(probe(logs, catalog..catalog + 1, 0).await?[0].epoch)
}

/// Gives an entry the largest limits among its own and those of its logs.
fn widen(entry: &mut Entry, answers: &[TagOk], raised: &mut Vec<Raised>) {
    if entry.is_deleting || active(Fault::RepairLowersLimit) {
        return;
    }
    let logs = entry.logs.iter().flatten();
    let tags = logs.map(|log| &answers[usize::from(*log)].tag);
    if !entry.settings.is_compacted() && tags.clone().any(|it| it.is_compacted()) {
        entry.settings.compact();
    }
    let in_force = tags.filter_map(|it| Some(it.label?.retention));
    let name = entry.name;
    let to = in_force.clone().fold(entry.retention, TrimLimits::widest);
    for from in in_force.chain([entry.retention]) {
        assert_eq!(to.widest(from), to, "a repair never lowers a limit");
        let change = Raised { name, from, to };
        if from != to && !raised.contains(&change) {
            raised.push(change);
        }
    }
    entry.retention = to;
}

/// The table that lists every tag. `answers` has one for each log of the cluster.
fn rebuilt(table: &Table, answers: &[TagOk], catalog: u16) -> Table {
    let highest = answers
        .iter()
        .map(|it| it.tag.stamp)
        .fold(table.stamp + 1, u64::max);
    // A higher stamp belongs to a command of the lost history, whose orders may still arrive.
    let stamp = highest + u64::from(highest > table.stamp + 1);
    let label = |log: u16| answers[usize::from(log)].tag.label;
    let mut entries = BTreeMap::new();
    if let Some(Label {
        name, retention, ..
    }) = (0..catalog).find_map(label)
    {
        entries.insert(
            name.stored(),
            Entry {
                retention,
                ..default_entry(catalog)
            },
        );
    }
    for mut entry in table.entries.iter().cloned() {
        for log in &mut entry.logs {
            log.take_if(|it| *it > catalog && label(*it).is_none_or(|it| it.id != entry.key.id));
        }
        if entry.logs.iter().any(Option::is_some) {
            entries.insert(entry.key.name, entry);
        }
    }
    let listed = BTreeSet::from_iter(entries.values().flat_map(|it| it.logs.clone()).flatten());
    let pool = catalog + 1..answers.len() as u16;
    for (log, label) in pool.clone().filter_map(|it| Some((it, label(it)?))) {
        // A stream has as many shards as any of its tags says.
        if let Some(entry) = entries.get_mut(&label.name.stored())
            && entry.key.id == label.id
            && let more @ 1.. = usize::from(label.shards).saturating_sub(entry.logs.len())
        {
            entry.add_hidden(vec![None; more]);
        }
        if !listed.contains(&log) {
            adopt(&mut entries, log, label);
        }
    }
    let mut free = pool.filter(|it| label(*it).is_none());
    for entry in entries.values_mut() {
        entry.key.stamp = stamp;
        if !entry.is_deleting {
            entry
                .logs
                .iter_mut()
                .for_each(|it| *it = it.or_else(|| free.next()));
        }
    }
    let formers = table
        .formers
        .iter()
        .filter(|it| !entries.contains_key(&it.name));
    Table {
        formers: formers.copied().collect(),
        stamp,
        epoch_floor: table.epoch_floor.max(epoch_floor(answers)),
        entries: entries.into_values().collect(),
    }
}

/// Lists a log under the name in its tag. If that place is taken, it becomes `found-LOG`.
fn adopt(entries: &mut BTreeMap<Name, Entry>, log: u16, label: Label) {
    let new = |name: StreamName, logs| Entry {
        name,
        settings: Settings::default(),
        key: StreamKey {
            name: name.stored(),
            id: label.id,
            stamp: 0,
        },
        retention: label.retention,
        logs,
        is_deleting: active(Fault::RepairFreesUnlisted),
    };
    let named = entries.entry(label.name.stored());
    let named = named.or_insert_with(|| new(label.name, vec![None; label.shards.into()]));
    match named.logs.get_mut(usize::from(label.shard)) {
        Some(place @ None) if named.key.id == label.id => *place = Some(log),
        _ => {
            let name = Name::new(&format!("found-{log}")).expect("it is a name");
            entries.insert(name, new(name.into(), vec![Some(log)]));
        }
    }
}
