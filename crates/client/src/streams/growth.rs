//! Adds shards to a stream.
//!
//! The table first gets the new logs, but hides them. They are tagged, and get the cursors that all
//! other shards have, at their start. Only then does the table show them. So a group that begins
//! new shards at their end still misses none of their records, even if it was stopped meanwhile.

use super::{Finder, Logs, carry_out, put, refused};
use crate::Failure;
use millrace_wire::catalog::{Entry, Growth};
use millrace_wire::code::Code;
use millrace_wire::cursors::Name;
use millrace_wire::faults::{Fault, active};

/// Lets a stream have so many shards, or finishes an earlier call. It never takes any away.
pub async fn grow(logs: &impl Logs, name: Name, shards: u16) -> Result<Entry, Failure> {
    let (mut meant, mut finder) = (None, Finder::default());
    loop {
        let (table, at) = logs.table().await?;
        let mut entry = match table.get(name) {
            Some(it) if !it.is_deleting && *meant.get_or_insert(it.key.id) == it.key.id => {
                it.clone()
            }
            _ => return refused(Code::NoSuchStream, [0; 2]),
        };
        match shards.checked_sub(entry.logs.len() as u16) {
            None => return refused(Code::StreamExists, [entry.logs.len() as u64, 0]),
            Some(0) if !carry_out(logs, &table, &entry).await? => {}
            Some(0) if !entry.is_growing() => return Ok(entry),
            Some(0) => show_added(logs, &entry).await?,
            Some(more) => {
                if let Some(chosen) = finder.find(logs, &table, more).await? {
                    entry.add_hidden(chosen);
                    put(logs, &table, at, entry).await?;
                }
            }
        }
    }
}

/// Shows an entry's hidden shards, which must be tagged, unless another command has changed it.
pub(super) async fn show_added(logs: &impl Logs, entry: &Entry) -> Result<(), Failure> {
    if !active(Fault::GrowWithoutCursors) {
        logs.extend_cursors(entry).await?;
    }
    let mut shown = entry.clone();
    shown.set_growth(Growth {
        shown_shards: entry.logs.len() as u16,
        shown_at_ms: logs.now_ms(),
        ..entry.growth()
    });
    loop {
        let (table, at) = logs.table().await?;
        if !table.entries.contains(entry) || put(logs, &table, at, shown.clone()).await?.is_some() {
            return Ok(());
        }
    }
}
