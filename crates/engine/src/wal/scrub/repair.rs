//! Decides which fetched blocks may be written over damage.
//!
//! The blocks must continue the sound block before the damage. That alone is not enough: a member
//! with a stale suffix sends such blocks too. The first rule that applies decides:
//!
//! 1. A fetched block matches a CRC known locally (from memory, the next segment's header or an
//!    intact block header). The CRC chain proves the fetched blocks up to it, so they are written.
//! 2. A fetched block contradicts such a CRC or a known epoch, or has a later epoch than this log's
//!    last block: nothing is written.
//! 3. No CRC is known: the damage reaches past the fetched blocks. Write those that are surely
//!    committed on both members, and those with the locally known epoch, since epoch and number
//!    identify a block.

use super::damage::Site;
use crate::faults::{Fault, active};
use crate::wal::files::Files;
use crate::wal::output::RepairRefusal;
use millrace_wire::block::BlockHeader;
use millrace_wire::types::BlockNo;

/// How many of the fetched blocks may be written at `site`. The sender's blocks below
/// `committed_end` are known to be committed.
pub(crate) fn proven(
    files: &Files,
    site: &Site,
    headers: &[BlockHeader],
    committed_end: BlockNo,
) -> Result<usize, RepairRefusal> {
    let committed_end = committed_end.min(files.committed_end());
    let is_trusted = |header: &BlockHeader| {
        header.block < committed_end || files.index.epoch_of(header.block) == Some(header.epoch)
    };
    let (mut walk, mut trusted, mut contradicts) = (site.walk, 0, false);
    for (at, header) in headers.iter().enumerate() {
        let known = files.crc_of(header.block);
        // After a forced promotion, two members may have committed different blocks.
        let has_other_epoch = match files.index.epoch_of(header.block) {
            Some(epoch) => header.epoch != epoch,
            None => header.epoch > files.index.tail().epoch,
        };
        let is_ignored = active(Fault::RepairFromLaterEpoch) || active(Fault::RepairFromStaleLog);
        if has_other_epoch && !is_ignored
            || !walk.tail.continued_by(header)
            || known.is_some_and(|crc| crc != header.header_crc)
        {
            contradicts |= is_trusted(header);
            break;
        }
        let start = walk.position;
        walk.pass(header);
        // The block's CRC is in its own header, and in the header of the next block.
        let marks_of = |block| site.marks.iter().filter(move |it| it.header.block == block);
        let own =
            marks_of(header.block).map(|mark| (mark.header.header_crc, mark.position == start));
        let next = marks_of(header.block.next())
            .map(|mark| (mark.header.prev_header_crc, mark.position == walk.position));
        for (crc, in_place) in own.chain(next).chain(known.map(|crc| (crc, true))) {
            if crc == header.header_crc && in_place {
                return Ok(at + 1);
            }
            contradicts |= crc != header.header_crc && is_trusted(header);
        }
        if is_trusted(header) {
            trusted = at + 1;
        }
    }
    match trusted {
        _ if contradicts => Err(RepairRefusal::Differs),
        0 => Err(RepairRefusal::Unproven),
        count => Ok(count),
    }
}
