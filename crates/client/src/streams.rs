//! The commands that create, grow, change, delete and repair streams. There is no controller.
//!
//! A command first appends the table with the next stamp, on the condition that no other command
//! came between. That one commit decides. Then it tags the logs, which any later command can do as
//! well. So a command that was killed is finished by repeating it.
//!
//! The functions are async only to wait for [`Logs`]. They have no clock and no I/O, so the
//! simulator runs them as they are. `streams/repair.rs` rebuilds the table from the tags,
//! `streams/differences.rs` compares the two, and `streams/pool.rs` finds the logs for new shards.

mod differences;
mod growth;
mod pool;
mod repair;

pub use differences::{Difference, InForce, differences};
pub use growth::grow;
pub use pool::{check_room, make_room, order_ahead};
pub use repair::{Raised, repair};

use crate::Failure;
use millrace_wire::body::TagOk;
use millrace_wire::catalog::{
    Entry, FIRST_DETAILED, Former, GROWTH, RETENTION_BYTES, RETENTION_MS, Settings, Table,
};
use millrace_wire::code::Code;
use millrace_wire::cursors::Name;
use millrace_wire::faults::{Fault, active};
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::names::StreamName;
use millrace_wire::streams::{DEFAULT, DEFAULT_ID, Label, StreamKey, TagChange, TagOrder};
use millrace_wire::types::{Epoch, NodeId, Offset};
use pool::Finder;

/// The end of the catalog, and the epoch of its last record.
pub type Position = (Offset, Epoch);

/// A cluster's logs, as the commands use them.
#[allow(async_fn_in_trait)]
pub trait Logs {
    /// How many shards `default` has, which is the catalog's number.
    fn catalog(&self) -> u16;
    /// The node and the core that lead each log of the cluster, if a leader is known.
    fn leaders(&self) -> Vec<Option<(NodeId, u16)>>;
    /// A random number that is not 0.
    fn random_id(&self) -> u64;
    /// Milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
    /// Gives an entry's hidden shards the cursors that all its other shards have.
    async fn extend_cursors(&self, entry: &Entry) -> Result<(), Failure>;
    /// How many logs, counted from 0, the other clusters of a star have too.
    async fn mirrored(&self) -> Result<u16, Failure>;
    /// Orders logs as `MoreLogs` does, and brings [`Logs::leaders`] up to date.
    async fn order(&self, needed: u16, wanted: u16) -> Result<(), Failure>;
    /// Waits a moment for new logs. Fails once the command has waited too long.
    async fn pause(&self) -> Result<(), Failure>;
    /// The newest table, and where the catalog ends. Fails with [`Failure::OutOfRange`] only if the
    /// catalog begins after that table.
    async fn table(&self) -> Result<(Table, Position), Failure>;
    /// Appends a table if the catalog still ends there. After `false`, a retry may have done so.
    async fn append(&self, table: &Table, at: Position) -> Result<bool, Failure>;
    /// Sends orders to logs, many at once. The answers come in the same order.
    async fn tag(&self, orders: Vec<(u16, TagOrder)>) -> Result<Vec<TagOk>, Failure>;
}

fn refused<T>(code: Code, details: [u64; 2]) -> Result<T, Failure> {
    let code = Some(code);
    Err(Failure::Refused { code, details })
}

/// How many deleted and refused streams the table remembers.
const FORMERS: usize = 256;

/// A stream that is to be created.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Plan {
    pub name: StreamName,
    pub shards: u16,
    pub retention: TrimLimits,
    pub settings: Settings,
}

/// Creates streams of different names with one new table, or finishes earlier creates with the
/// same settings.
pub async fn create(logs: &impl Logs, plans: &[Plan]) -> Result<Vec<Entry>, Failure> {
    let (mut own_ids, mut finder) = (Vec::new(), Finder::default());
    'again: loop {
        let (mut table, at) = logs.table().await?;
        let mut missing = Vec::new();
        for plan in plans {
            match table.get(plan.name.stored()) {
                Some(it) if it.is_deleting || own_ids.contains(&it.key.id) || plan.is_like(it) => {}
                Some(it) => return refused(Code::StreamExists, [it.logs.len() as u64, 0]),
                None => missing.push(plan),
            }
        }
        if let Some(first) = missing.first() {
            let shards = missing.iter().map(|it| it.shards).sum();
            let Some(mut chosen) = finder.find(logs, &table, shards).await? else {
                continue;
            };
            let mut next = without(&table, first.name.stored());
            for plan in missing {
                let (name, id, stamp) = (plan.name.stored(), logs.random_id(), next.stamp);
                own_ids.push(id);
                next.formers.retain(|it| it.name != name);
                next.entries.push(Entry {
                    key: StreamKey { name, id, stamp },
                    name: plan.name,
                    settings: plan.settings.clone(),
                    retention: plan.retention,
                    logs: chosen.drain(..usize::from(plan.shards)).collect(),
                    is_deleting: false,
                });
            }
            next.entries.sort_by_key(|it| it.key.name);
            if !replace(logs, &table, &next, at).await? {
                continue;
            }
            table = next;
        }
        let entries = plans.iter().filter_map(|it| table.get(it.name.stored()));
        let entries = Vec::from_iter(entries.cloned());
        for entry in &entries {
            if !carry_out(logs, &table, entry).await? || entry.is_deleting {
                continue 'again;
            }
        }
        return Ok(entries);
    }
}

impl Plan {
    fn is_like(&self, entry: &Entry) -> bool {
        (entry.logs.len(), entry.retention) == (self.shards.into(), self.retention)
            && entry.settings.is_compacted() == self.settings.is_compacted()
            && [&entry.settings, &Settings::default()].contains(&&self.settings)
    }
}

/// Changes a stream's retention. `change` gets the present one.
pub async fn set(
    logs: &impl Logs,
    name: Name,
    change: impl Fn(TrimLimits) -> TrimLimits,
) -> Result<Entry, Failure> {
    let mut meant = None;
    loop {
        let (table, at) = logs.table().await?;
        let mut entry = match table.get(name) {
            Some(it) if !it.is_deleting && *meant.get_or_insert(it.key.id) == it.key.id => {
                it.clone()
            }
            None if name.as_str() == DEFAULT => default_entry(logs.catalog()),
            _ => return refused(Code::NoSuchStream, [0; 2]),
        };
        let (old, new) = (entry.retention, changed(logs, &entry, &change).await?);
        entry.retention = new;
        let stale = [
            (RETENTION_BYTES, old.bytes != new.bytes),
            (RETENTION_MS, old.age_s != new.age_s),
        ];
        for (key, _) in stale.into_iter().filter(|it| it.1) {
            entry.settings.set(key, None);
        }
        if let Some(entry) = put(logs, &table, at, entry).await?
            && carry_out(logs, &table, &entry).await?
        {
            return Ok(entry);
        }
    }
}

/// Replaces a stream's retention and settings. False if its entry no longer has this `key`.
pub async fn configure(
    logs: &impl Logs,
    key: StreamKey,
    retention: TrimLimits,
    mut settings: Settings,
) -> Result<bool, Failure> {
    let (table, at) = logs.table().await?;
    let usual = default_entry(logs.catalog());
    let found = table.get(key.name).unwrap_or(&usual);
    if found.key != key || found.is_deleting {
        return Ok(false);
    }
    settings.set(GROWTH, found.settings.get(GROWTH).map(str::to_owned));
    let entry = Entry {
        retention,
        settings,
        ..found.clone()
    };
    match put(logs, &table, at, entry).await? {
        Some(entry) => carry_out(logs, &table, &entry).await,
        None => Ok(false),
    }
}

/// Tags the logs of a stream whose creation was cut short.
pub async fn finish(logs: &impl Logs, key: StreamKey) -> Result<(), Failure> {
    let (table, _) = logs.table().await?;
    if let Some(entry) = table.get(key.name).filter(|it| it.key == key) {
        tag_logs(logs, &table, entry).await?;
    }
    Ok(())
}

/// Notes that the creation of this stream was refused, unless it exists.
pub async fn note_refused(logs: &impl Logs, name: Name) -> Result<(), Failure> {
    let (shards, retention) = (0, TrimLimits::default());
    let former = Former {
        name,
        shards,
        retention,
    };
    loop {
        let (table, at) = logs.table().await?;
        if table.get(name).is_some() || table.formers.contains(&former) {
            return Ok(());
        }
        replace(logs, &table, &ending(&table, former), at).await?;
    }
}

/// A stream's retention after `change`. After a restore, a tag may be newer than the table. A limit
/// that the change leaves alone must not fall back to the table's then.
async fn changed(
    logs: &impl Logs,
    entry: &Entry,
    change: &impl Fn(TrimLimits) -> TrimLimits,
) -> Result<TrimLimits, Failure> {
    let by_table = change(entry.retention);
    if by_table == change(TrimLimits::default()) || active(Fault::SetLowersOtherLimit) {
        return Ok(by_table);
    }
    let numbers = Vec::from_iter(entry.logs.iter().flatten().copied());
    let answers = match probe(logs, numbers, 0).await {
        // A probe needs space, and this change may be what frees it.
        Err(Failure::Refused {
            code: Some(Code::NoSpace),
            ..
        }) => return Ok(by_table),
        answers => answers?,
    };
    let tags = answers.iter().map(|it| &it.tag);
    let current = tags.filter(|it| it.id() == entry.key.id && it.stamp >= entry.key.stamp);
    let limits = current.filter_map(|it| Some(it.label?.retention));
    Ok(change(limits.fold(entry.retention, TrimLimits::widest)))
}

/// Asks logs for their tags. They refuse orders below `stamp` from now on.
async fn probe(
    logs: &impl Logs,
    numbers: impl IntoIterator<Item = u16>,
    stamp: u64,
) -> Result<Vec<TagOk>, Failure> {
    let order = TagOrder {
        stamp,
        epoch_floor: Default::default(),
        change: TagChange::Probe,
    };
    let orders = numbers.into_iter().map(|log| (log, order)).collect();
    logs.tag(orders).await
}

/// Deletes the stream that has this name now, and never a later one. Returns its id.
pub async fn delete(logs: &impl Logs, name: Name) -> Result<u64, Failure> {
    let mut meant = None;
    loop {
        let (table, at) = logs.table().await?;
        let found = table
            .get(name)
            .filter(|it| *meant.get_or_insert(it.key.id) == it.key.id);
        let Some(found) = found.cloned() else {
            return meant.map_or(refused(Code::NoSuchStream, [0; 2]), Ok);
        };
        // Without the mark, a create of this name would tag the freed logs again.
        let marked = if found.is_deleting {
            Some(found)
        } else {
            let is_deleting = !active(Fault::DeleteWithoutMark);
            put(
                logs,
                &table,
                at,
                Entry {
                    is_deleting,
                    ..found
                },
            )
            .await?
        };
        if let Some(mut entry) = marked {
            entry.is_deleting = true;
            carry_out(logs, &table, &entry).await?;
        }
    }
}

/// The entry of `default`, before it has a retention of its own.
pub fn default_entry(shards: u16) -> Entry {
    let name = Name::new(DEFAULT).expect("it is a name");
    Entry {
        key: StreamKey {
            name,
            id: DEFAULT_ID,
            stamp: 0,
        },
        name: name.into(),
        settings: Settings::default(),
        retention: TrimLimits::default(),
        logs: (0..shards).map(Some).collect(),
        is_deleting: false,
    }
}

/// The next table, without the entry of this name.
fn without(table: &Table, name: Name) -> Table {
    let mut next = table.clone();
    next.stamp = FIRST_DETAILED.max(table.stamp + 1);
    next.entries.retain(|it| it.key.name != name);
    next.formers.retain(|it| it.name != name);
    next
}

/// The next table, in which this stream is a former one.
fn ending(table: &Table, former: Former) -> Table {
    let mut next = without(table, former.name);
    next.formers.push(former);
    next.formers
        .drain(..next.formers.len().saturating_sub(FORMERS));
    next
}

/// Appends the table with this entry, which gets the next stamp. None if the table has changed.
async fn put(
    logs: &impl Logs,
    table: &Table,
    at: Position,
    mut entry: Entry,
) -> Result<Option<Entry>, Failure> {
    let mut next = without(table, entry.key.name);
    entry.key.stamp = next.stamp;
    next.entries.push(entry.clone());
    next.entries.sort_by_key(|it| it.key.name);
    Ok(replace(logs, table, &next, at).await?.then_some(entry))
}

/// Appends the successor of `table`, if the catalog still ends at `at`.
async fn replace(
    logs: &impl Logs,
    table: &Table,
    next: &Table,
    mut at: Position,
) -> Result<bool, Failure> {
    if active(Fault::AppendWithoutCondition) {
        at = logs.table().await?.1;
    }
    assert!(next.stamp > table.stamp, "each table has a higher stamp");
    assert!(
        next.epoch_floor >= table.epoch_floor,
        "the epochs of deleted streams stay used"
    );
    assert!(
        next.entries
            .is_sorted_by(|one, two| one.key.name < two.key.name),
        "a name belongs to one stream"
    );
    logs.append(next, at).await
}

/// Tags or frees an entry's logs. Returns false if the command must begin again.
async fn carry_out(logs: &impl Logs, table: &Table, entry: &Entry) -> Result<bool, Failure> {
    if tag_logs(logs, table, entry).await? {
        return Ok(true);
    }
    // If no other command has overtaken this one, the table and the tags disagree.
    if logs.table().await?.0.entries.contains(entry) {
        repair(logs).await?;
    }
    Ok(false)
}

/// Tags an entry's logs, or frees them and then removes the entry. False if a log refuses.
async fn tag_logs(logs: &impl Logs, table: &Table, entry: &Entry) -> Result<bool, Failure> {
    let (StreamKey { id, stamp, .. }, name) = (entry.key, entry.name);
    let (shards, retention) = (entry.logs.len() as u16, entry.retention);
    let order = |(shard, log): (u16, &Option<u16>)| {
        let change = if entry.is_deleting {
            TagChange::Free(id)
        } else {
            TagChange::Label(Label {
                id,
                name,
                shard,
                shards,
                retention,
                is_compacted: entry.settings.is_compacted(),
            })
        };
        let epoch_floor = table.epoch_floor;
        Some((
            (*log)?,
            TagOrder {
                stamp,
                epoch_floor,
                change,
            },
        ))
    };
    let orders = (0..).zip(&entry.logs).filter_map(order).collect();
    let answers = logs.tag(orders).await?;
    let is_accepted = answers.iter().all(|it| it.is_accepted);
    if is_accepted && entry.is_deleting {
        remove(logs, entry, epoch_floor(&answers)).await?;
    }
    Ok(is_accepted)
}

/// Removes the entry of a stream whose logs are free, unless another command has changed it.
async fn remove(logs: &impl Logs, entry: &Entry, epoch_floor: Epoch) -> Result<(), Failure> {
    let (key, is_plain) = (entry.key, entry.settings == Settings::default());
    let former = Former {
        name: key.name,
        shards: if is_plain { entry.logs.len() as u16 } else { 0 },
        retention: entry.retention,
    };
    loop {
        let (table, at) = logs.table().await?;
        let mut next = ending(&table, former);
        next.epoch_floor = next.epoch_floor.max(epoch_floor);
        // After a forced promotion, another command may have given the entry the same stamp.
        let is_marked =
            |it: &Entry| it.key == key && (it.is_deleting || active(Fault::DeleteWithoutMark));
        if !table.get(key.name).is_some_and(is_marked) || replace(logs, &table, &next, at).await? {
            return Ok(());
        }
    }
}

/// The highest epoch that a client of these logs' earlier streams may have seen.
fn epoch_floor(answers: &[TagOk]) -> Epoch {
    let floors = answers.iter().map(|it| it.tag.start.epoch_floor);
    floors.max().unwrap_or_default()
}
