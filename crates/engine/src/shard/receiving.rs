//! Takes blocks from other nodes into the WAL, and truncates it where they conflict.
//!
//! A run is judged once, by `replica` or `star`. If it needs a truncation, the run is dropped, and
//! the sender resends it after the next grant of credit. So no run waits while the log changes
//! under it. `replica/admit.rs` has the rules, and `sending.rs` the other side.

use super::repair::Repair;
use super::{Context, Kept, View};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::replica::Verdict;
use core::ops::Range;
use millrace_wire::block::{self, BlockHeader};
use millrace_wire::body::Body;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::code::Code;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, BufferId, ConnectionId, Offset, Time};

const UNREPAIRABLE: &str = "they are damaged, and no other member can replace them";

/// The receiving side of one log.
#[derive(Debug, Default)]
pub(super) struct Receiving {
    /// The reason for the latest truncation, for its log line.
    truncation_reason: String,
}

impl Receiving {
    /// The only path from a peer to the disk. Checks every CRC and the padding of a run, then
    /// carries out the verdict of `replica`, which is final.
    pub fn on_run(
        &mut self,
        cx: &mut Context,
        now: Time,
        connection: ConnectionId,
        body: &Body,
        payload: Option<(BufferId, usize)>,
        buffers: &mut dyn Buffers,
    ) {
        let bytes = payload.map_or(&[][..], |(buffer, len)| &buffers.bytes(buffer)[..len]);
        let headers = sound_blocks(bytes);
        let (checked, view) = (headers.as_deref(), View(&cx.log));
        let verdict = match body {
            Body::Replicate(run) if cx.star.uses(connection) => {
                cx.star.on_run(connection, run, checked, &cx.replica, &view)
            }
            _ => cx.replica.on_run(now, connection, body, checked, &view),
        };
        let damaged = headers.is_none() || verdict == Verdict::Refuse(Code::BadCrc);
        cx.counters.crc_failures += u64::from(damaged);
        if let Verdict::Reset { start } = verdict
            && !cx.star.uses(connection)
        {
            announce_reset(cx, start);
            let is_on_branch = cx.star.is_on_branch(&cx.replica, &View(&cx.log));
            let first = if is_on_branch {
                start.block
            } else {
                BlockNo(0)
            };
            let keeps = may_be_last_copy(cx, first);
            cx.log.reset(start);
            cx.log.keep_truncated(keeps.then_some(first));
        }
        let Some((buffer, _)) = payload else {
            return;
        };
        let headers = headers.unwrap_or_default();
        match verdict {
            Verdict::Write => {
                if faults::active(Fault::ReEncode) {
                    spoil_padding(buffers.bytes_mut(buffer), &headers);
                }
                cx.counters.blocks_admitted += headers.len() as u64;
                headers.iter().for_each(|it| cx.counters.count_padding(it));
                return cx.log.write_run(buffer, &headers, buffers);
            }
            Verdict::Repair { committed_end } => {
                return Repair::on_run(cx, buffer, &headers, committed_end);
            }
            Verdict::Truncate { from } => {
                let reason = format!(
                    "they conflict with epoch {}",
                    cx.replica.epoch().max(headers[0].epoch)
                );
                let keeps = may_be_last_copy(cx, from);
                self.truncate(cx, from, reason, keeps);
            }
            Verdict::Reset { start } if cx.star.uses(connection) => {
                let keeps = cx.star.keeps_skipped(&cx.replica, &View(&cx.log));
                if !keeps {
                    announce_reset(cx, start);
                }
                return cx.log.skip(start, buffer, headers[0], keeps, buffers);
            }
            Verdict::Reset { .. } | Verdict::AckAgain | Verdict::Refuse(_) | Verdict::Ignore => {}
        }
        cx.release(buffer);
    }

    /// Truncates the log at a damaged block that is not known to be committed.
    pub fn drop_damaged(&mut self, cx: &mut Context, from: BlockNo) {
        let keeps = may_be_last_copy(cx, from) && !faults::active(Fault::DropUnkept);
        self.truncate(cx, from, UNREPAIRABLE.to_owned(), keeps);
    }

    /// Moves a damaged block and all later ones to `salvaged/`, as an operator has ordered.
    pub fn cut(&mut self, cx: &mut Context, from: BlockNo) {
        self.truncation_reason = UNREPAIRABLE.to_owned();
        cx.log.cut(from);
    }

    /// Starts a truncation, unless one is under way.
    fn truncate(&mut self, cx: &mut Context, from: BlockNo, reason: String, keeps: bool) {
        if !cx.log.is_truncating() {
            self.truncation_reason = reason;
            cx.log.truncate(from);
            cx.log.keep_truncated(keeps.then_some(from));
        }
    }

    /// The WAL has begun to erase these blocks. Tells operators which records go, and why.
    pub fn on_truncating(&self, cx: &mut Context, blocks: Range<BlockNo>, records: Range<Offset>) {
        cx.counters.blocks_cut += blocks.end.0 - blocks.start.0;
        // The checker in `chaos/history.rs` parses the range of records.
        let text = format!(
            "truncating blocks {} to {}, records {} to {}: {}",
            blocks.start, blocks.end, records.start, records.end, self.truncation_reason
        );
        cx.notice(Message::BlocksCut, text);
    }
}

/// Whether the records from `from` on may have been acknowledged, although the leader lacks them.
/// They then go to `salvaged/`, whatever removes them.
///
/// An election may have lost them (`election/gathering.rs`), and a mirror is not told of that. Or a
/// forced promotion has left them behind.
fn may_be_last_copy(cx: &Context, from: BlockNo) -> bool {
    let epoch = cx.log.epoch_of(from);
    epoch.is_some_and(|it| it < cx.replica.marked_epoch())
        || cx.star.is_mirror()
        || !cx.star.is_on_branch(&cx.replica, &View(&cx.log))
            && !faults::active(Fault::PromotionKeepsNothing)
}

/// Tells operators of records that are now in `salvaged/`.
pub(super) fn on_kept(cx: &mut Context, Kept { from, end, .. }: Kept) {
    let text = format!("offsets {from} up to {end} leave this log, and are kept in salvaged/");
    cx.notice(Message::RecordsKept, text);
}

/// Tells a mirror whether its skip takes place.
pub(super) fn on_skip(cx: &mut Context, had_room: bool) {
    cx.star.skip_found_room(had_room);
    if had_room {
        count_reset(cx);
    }
}

fn count_reset(cx: &mut Context) {
    cx.counters.resets += 1;
    cx.counters.blocks_cut += cx.log.log_end().0 - cx.log.committed_end().0;
}

/// The whole log is about to go, and to restart at the sender's log start.
fn announce_reset(cx: &mut Context, start: LogStart) {
    count_reset(cx);
    let LogStart { block, offset, .. } = start;
    let text = format!("resetting to the leader's log start: block {block}, record {offset}");
    cx.notice_emptying(Message::BlocksCut, text);
}

/// The headers of the blocks in a payload; `None` if a block is damaged or incomplete.
fn sound_blocks(bytes: &[u8]) -> Option<Vec<BlockHeader>> {
    let mut headers = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let header = block::read_header(&bytes[at..]).ok()?;
        let block = bytes.get(at..at + header.padded_len())?;
        if !faults::active(Fault::SkipCrc) {
            block::check_batches(block, &header).ok()?;
            block::check_padding(block, &header).ok()?;
        }
        at += header.padded_len();
        headers.push(header);
    }
    Some(headers)
}

/// The deliberate fault `re_encode`: writes other bytes than were received.
fn spoil_padding(bytes: &mut [u8], headers: &[BlockHeader]) {
    let mut at = 0;
    for header in headers {
        let used = header.used_len as usize;
        if used < header.padded_len() {
            bytes[at + used] ^= 1;
        }
        at += header.padded_len();
    }
}
