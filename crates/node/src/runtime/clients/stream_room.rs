//! Tells a client whether a new stream fits this node's disk, before the client creates it.
//!
//! A log takes no space until its first record. The new logs must find their files then, and so
//! must every log in use, with one file more. The client has not chosen its logs yet, so a node
//! that holds a part of the pool expects that part of the stream.

use crate::datadir::files::available;
use crate::runtime::logs::driver::Core;
use crate::runtime::logs::snapshots;
use crate::status::{Role, Slot};
use millrace_wire::catalog::shards_in_question;
use millrace_wire::code::Code;
use millrace_wire::limits::SPACE_RESERVE;
use millrace_wire::streams::LogKind;
use millrace_wire::types::LogId;

/// The file in use, and the next one.
const FILES_OF_NEW_SHARD: u64 = 2;

/// The refusal, if a `Metadata` request asks about a stream that does not fit.
pub(super) async fn refusal(core: &Core, question: LogId) -> Option<(Code, [u64; 2])> {
    let shards = u64::from(shards_in_question(question)?);
    let (node, config) = (&core.node, &core.node.config);
    let directory = config.node.data_dir.clone();
    let measured = node.blocking[core.index].run(move || available(&directory));
    let free_bytes = measured.await.ok()?.saturating_sub(SPACE_RESERVE);

    snapshots::publish(core);
    let published = Vec::from_iter(node.published.iter().map(Slot::read));
    let (mut needed, mut free_here, mut elsewhere) = (0, 0, 0);
    for status in published.iter().flat_map(|logs| logs.iter()) {
        let is_here = status.role != Role::Idle;
        match config.cluster.kind_of(status.log) {
            LogKind::Catalog => {}
            LogKind::Pool if !is_here => elsewhere += 1,
            LogKind::Pool if status.stream().is_none() => free_here += 1,
            _ if !is_here => {}
            _ if status.size.is_sparse => needed += FILES_OF_NEW_SHARD + 1,
            _ => needed += 1,
        }
    }
    let files = free_bytes / config.log.segment_bytes + node.spares.ready() as u64;
    let fit_here = files.saturating_sub(needed) / FILES_OF_NEW_SHARD;
    if fit_here >= free_here {
        return None;
    }
    let pool = u64::from(config.cluster.stream_shards);
    let fit = fit_here * pool / (pool - elsewhere);
    (shards > fit).then_some((Code::StreamTooLarge, [config.node.id.0.into(), fit]))
}
