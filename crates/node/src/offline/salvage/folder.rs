//! Reads a file of `salvaged/` up to its first damage. `offline/dump.rs` reads past damage.

use crate::offline::padded::Padded;
use crate::offline::scan::{Headers, Segment, walk};
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::limits::SEGMENT_HEADER;
use millrace_wire::streams::Tag;
use millrace_wire::types::LogId;
use std::io;
use std::slice;

/// Visits the sound blocks of one file, and follows their tags. Returns where they end.
pub(super) fn read_blocks(
    file: &Segment,
    start: LogStart,
    log: LogId,
    tag: &mut Tag,
    mut visit: impl FnMut(&BlockHeader, &[u8], &Tag) -> io::Result<()>,
) -> io::Result<LogStart> {
    let mut headers = Vec::new();
    let stop = walk(
        slice::from_ref(file),
        start,
        log,
        Headers::Optional,
        |header| {
            headers.push(*header);
            true
        },
    )?;
    let (mut file, mut position) = (Padded::open(&file.path, &file.patch)?, SEGMENT_HEADER);
    for header in headers {
        let bytes = file.view(position as u64, header.padded_len())?;
        *tag = Tag::in_block(bytes, &header).unwrap_or(*tag);
        visit(&header, bytes, tag)?;
        position += header.padded_len();
    }
    Ok(stop.end)
}
