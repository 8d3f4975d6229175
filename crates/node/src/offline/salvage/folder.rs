//! Reads the records in a folder of `salvaged/`. No node owns those files, so this needs no lock.

use crate::datadir::kept::parse_name;
use crate::offline::padded::Padded;
use crate::offline::scan::{Headers, Segment, search, segments, walk};
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::limits::SEGMENT_HEADER;
use millrace_wire::streams::Tag;
use millrace_wire::types::LogId;
use std::io;
use std::path::Path;
use std::slice;

/// Visits the blocks that the folder is for, each with the tag that was in force. If some cannot be
/// read, it goes on with the next file, and fails at the end.
pub fn read(
    folder: &Path,
    mut visit: impl FnMut(&BlockHeader, &[u8], &Tag) -> io::Result<()>,
) -> io::Result<()> {
    let Some((log, offsets)) = parse_name(&folder.canonicalize()?) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let from = offsets.as_ref().map_or(0, |it| it.start);
    let (mut tag, mut end, mut is_whole) = (Tag::default(), None::<LogStart>, true);
    for file in &segments(folder, log)? {
        let Some(start) = file.start.or(end.filter(|it| it.block == file.named)) else {
            is_whole = false;
            continue;
        };
        is_whole &= end.map_or(offsets.is_none() || start.offset.0 <= from, |it| {
            it == start
        });
        end = Some(read_blocks(
            file,
            start,
            log,
            &mut tag,
            |header, bytes, tag| {
                if header.base_offset.0 >= from {
                    visit(header, bytes, tag)
                } else {
                    Ok(())
                }
            },
        )?);
        if offsets.is_none() {
            // The name does not say where the records end.
            let stop = walk(slice::from_ref(file), start, log, Headers::Optional, |_| {
                true
            })?;
            search(slice::from_ref(file), &stop, log, |_| is_whole = false)?;
        }
    }
    if !is_whole || end.is_none_or(|end| offsets.is_some_and(|it| end.offset.0 < it.end)) {
        return Err(io::Error::other(
            "a segment is missing or damaged, so some records were left out; fix: use the same \
             log's folder on another node, if there is one",
        ));
    }
    Ok(())
}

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
    let (mut file, mut position) = (Padded::open(&file.path)?, SEGMENT_HEADER);
    for header in headers {
        let bytes = file.view(position as u64, header.padded_len())?;
        *tag = Tag::in_block(bytes, &header).unwrap_or(*tag);
        visit(&header, bytes, tag)?;
        position += header.padded_len();
    }
    Ok(stop.end)
}
