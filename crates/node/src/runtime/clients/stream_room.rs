//! Tells a client whether a new stream fits this node's disk, before the client creates it.
//!
//! A quiet log takes little space. The new logs must find that, after each busy log has got one
//! more file, and with a file to spare. The client has not chosen its logs yet, so a node that
//! holds a part of the pool expects that part of the stream.

use crate::datadir::files::available;
use crate::runtime::logs::driver::Core;
use crate::runtime::logs::snapshots;
use crate::status::{Role, Slot};
use millrace_wire::catalog::shards_in_question;
use millrace_wire::code::Code;
use millrace_wire::limits::{QUIET_LOG_BYTES, SPACE_RESERVE};
use millrace_wire::streams::LogKind;
use millrace_wire::types::LogId;

/// The refusal, if a `Metadata` request asks about a stream that does not fit.
pub(super) async fn refusal(core: &Core, question: LogId) -> Option<(Code, [u64; 2])> {
    let shards = u64::from(shards_in_question(question)?);
    let (node, config) = (&core.node, &core.node.config);
    let directory = config.node.data_dir.clone();
    let measured = node.blocking[core.index].run(move || available(&directory));
    let free_bytes = measured.await.ok()?.saturating_sub(SPACE_RESERVE);

    snapshots::publish_changes(core);
    let published = Vec::from_iter(node.published.iter().map(Slot::read));
    let segment_bytes = config.log.segment_bytes;
    let (mut needed, mut elsewhere) = (segment_bytes, 0);
    for status in published.iter().flat_map(|logs| logs.iter()) {
        let is_here = status.role != Role::Idle;
        match config.cluster.kind_of(status.log) {
            LogKind::Catalog => {}
            LogKind::Pool if !is_here => elsewhere += 1,
            LogKind::Pool if status.stream().is_none() => {}
            _ if !is_here => {}
            _ if status.size.is_sparse => {
                needed += QUIET_LOG_BYTES.saturating_sub(status.size.disk_bytes);
            }
            _ => needed += segment_bytes,
        }
    }
    let room_bytes = free_bytes + node.spares.ready() as u64 * segment_bytes;
    let fit_here = room_bytes.saturating_sub(needed) / QUIET_LOG_BYTES;
    let pool = u64::from(config.cluster.stream_shards()).max(1);
    let fit = (fit_here * pool).checked_div(pool.saturating_sub(elsewhere))?;
    (shards > fit).then_some((Code::StreamTooLarge, [config.node.id.0.into(), fit]))
}
