//! The driver's part when a stream gains shards: it copies the cursors, and finds the new shards.
//!
//! A node tells a session that its stream has more shards than the session knows. A task then looks
//! the stream up, until the table shows them. `../streams/growth.rs` has the command.

use super::ReaderConfig;
use super::cursors::{Cursor, Cursors, checked_name};
use super::engine::{Engine, Machine};
use super::error::{Error, ErrorKind};
use super::streams::Wanted;
use crate::Scope;
use crate::requests::cursor_request;
use millrace_wire::body;
use millrace_wire::catalog::{Entry, Growth};
use millrace_wire::cursors::{Marking, Operation, Position};
use std::sync::Arc;
use std::time::Duration;

/// The pauses between two looks double. They get long only after a command that was cut short.
const PAUSE_LEAST: Duration = Duration::from_millis(100);
const PAUSE_MOST: Duration = Duration::from_secs(30);
const LOOK_TIME: Duration = Duration::from_secs(10);

/// Gives the session the shards that it lacks. The engine runs one such task at a time.
pub(super) async fn follow<S: Machine>(engine: Arc<Engine<S>>) {
    let mut pause = PAUSE_LEAST;
    loop {
        let (known, nodes) = {
            let mut core = engine.lock();
            let known = core.session.outgrown().filter(|_| !core.is_closed());
            let Some(known) = known.cloned() else {
                core.may_look = true;
                return;
            };
            let listed = core.session.cluster().into_iter().flat_map(|it| &it.nodes);
            (known, Vec::from_iter(listed.map(|it| it.address.clone())))
        };
        let mut seeds = Vec::from_iter(engine.seeds.split(", ").map(str::to_owned));
        seeds.extend(Vec::from_iter(
            nodes.into_iter().filter(|it| !seeds.contains(it)),
        ));
        let wanted = Wanted::Named(known.name.to_string());
        match wanted.find(&seeds, LOOK_TIME, &engine.credentials).await {
            // The session's next request finds that its stream is deleted.
            Ok(Scope::Stream(found)) if found.key.id != known.key.id => return,
            Err(error) if error.kind() == ErrorKind::NotFound => return,
            Ok(Scope::Stream(found)) if found.shown_shards() > known.shown_shards() => {
                engine.call(|session, now| session.grow(now, *found));
            }
            _ => {
                tokio::time::sleep(pause).await;
                pause = PAUSE_MOST.min(2 * pause);
            }
        }
    }
}

fn with_logs(entry: &Entry) -> impl Iterator<Item = u16> + use<> {
    let shards = (0..).zip(&entry.logs).filter(|it| it.1.is_some());
    Vec::from_iter(shards.map(|it| it.0)).into_iter()
}

/// The cursors that all shown shards have.
async fn common_cursors(cursors: &Cursors, entry: &Entry) -> Result<Vec<Cursor>, Error> {
    let mut common: Option<Vec<Cursor>> = None;
    for shard in with_logs(entry).take_while(|it| *it < entry.shown_shards()) {
        let there = cursors.list(shard).await?;
        let so_far = common.get_or_insert_with(|| there.clone());
        so_far.retain(|cursor| there.iter().any(|it| it.name == cursor.name));
    }
    Ok(common.unwrap_or_default())
}

/// Fails if the caller lacks a right that [`extend_cursors`] needs. It changes nothing.
pub(super) async fn check_rights(
    seeds: Vec<String>,
    config: ReaderConfig,
    entry: Entry,
) -> Result<(), Error> {
    let cursors = Cursors::start(seeds, &config, None, Scope::Stream(entry.clone().into())).await?;
    let first = with_logs(&entry).next().unwrap_or(0);
    for cursor in common_cursors(&cursors, &entry).await? {
        // A node checks the right, and then refuses this commit, which names no holder.
        let commit = cursor_request(Operation::Commit, Some(checked_name(&cursor.name)?));
        if let Err(error) = cursors.order(first, commit).await
            && error.kind() == ErrorKind::PermissionDenied
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Gives an entry's hidden shards the cursors that all its other shards have, with their marks.
pub(super) async fn extend_cursors(
    seeds: Vec<String>,
    config: ReaderConfig,
    entry: Entry,
) -> Result<(), Error> {
    let (mut whole, shown) = (entry.clone(), entry.shown_shards());
    whole.set_growth(Growth {
        shown_shards: entry.logs.len() as u16,
        ..entry.growth()
    });
    let cursors = Cursors::start(seeds, &config, None, Scope::Stream(whole.into())).await?;
    let common = common_cursors(&cursors, &entry).await?;
    for shard in with_logs(&entry).filter(|it| *it >= shown) {
        let there = cursors.list(shard).await?;
        for cursor in &common {
            if there.iter().all(|it| it.name != cursor.name) {
                let request = body::Cursor {
                    position: Position::Start,
                    marking: Marking::Replace,
                    trim_after_s: cursor.trim_after.map(|it| it.as_secs() as u32),
                    ..cursor_request(Operation::Set, Some(checked_name(&cursor.name)?))
                };
                cursors.order(shard, request).await?;
            }
        }
    }
    Ok(())
}
