//! Damages the newest segment or the checkpoint of a crashed node, as a failing disk would.
//!
//! A set must heal this damage without an operator, whichever nodes return first. So it
//! leaves out the header of the last block, whose damage may leave no trace of that write ("What no
//! node can decide" in `docs/concepts/guarantees.md`).

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use loadgen::random::Random;
use loadgen::verify::walk;
use millrace_wire::limits::SEGMENT_HEADER;
use millrace_wire::packed::Dense;
use millrace_wire::{block, segment};

const SECTOR: usize = 512;

/// Damages one log in a data directory. Returns what it did, or none if there is no such file.
pub fn damage(data: &Path, random: &mut Random) -> io::Result<Option<String>> {
    let logs = walk::logs(data)?;
    let folders: Vec<&PathBuf> = logs.values().collect();
    if folders.is_empty() {
        return Ok(None);
    }
    let folder = random.pick(&folders);
    let (path, place) = match random.below(4) {
        0 => (folder.join("checkpoint"), None),
        _ => match newest_blocks(folder)? {
            Some((path, blocks)) => (path, Some(blocks)),
            None => (folder.join("checkpoint"), None),
        },
    };
    let len = fs::metadata(&path).map_or(0, |metadata| metadata.len() as usize);
    if len == 0 {
        return Ok(None);
    }
    let name = path.strip_prefix(data).unwrap_or(&path).display();
    if place.is_none() && random.below(3) == 0 {
        fs::remove_file(&path)?;
        return Ok(Some(format!("removed {name}")));
    }
    let place = place.map_or(0..len, |blocks| recent(&blocks, random));
    let at = place.start as u64 + random.below(place.len() as u64);
    let file = File::options().read(true).write(true).open(&path)?;
    let what = if random.below(2) == 0 {
        file.write_all_at(&[0; SECTOR], at - at % SECTOR as u64)?;
        "zeroed the sector"
    } else {
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ (1 << random.below(8))], at)?;
        "flipped a bit"
    };
    file.sync_all()?;
    Ok(Some(format!("{what} at {at} of {name}")))
}

/// One of the blocks. Half of the time it is among the last four, which few other nodes hold.
fn recent(blocks: &[Range<usize>], random: &mut Random) -> Range<usize> {
    let among = random.pick(&[blocks.len().min(4), blocks.len()]);
    blocks[blocks.len() - 1 - random.below(among as u64) as usize].clone()
}

/// The newest segment, and the bytes of each of its blocks that may be damaged. If it has a dense
/// part, that file and its pages instead.
fn newest_blocks(folder: &Path) -> io::Result<Option<(PathBuf, Vec<Range<usize>>)>> {
    let Some(&base) = walk::segment_bases(folder)?.last() else {
        return Ok(None);
    };
    let path = folder.join(segment::file_name(base));
    if let Ok(dense) = fs::metadata(Dense::path_of(&path))
        && dense.len() > SEGMENT_HEADER as u64
    {
        let starts = (SEGMENT_HEADER..dense.len() as usize).step_by(SEGMENT_HEADER);
        let pages = starts.map(|at| at..at + SEGMENT_HEADER);
        return Ok(Some((Dense::path_of(&path), pages.collect())));
    }
    let bytes = fs::read(&path)?;
    let (mut blocks, mut at) = (Vec::new(), SEGMENT_HEADER);
    // In a reused file, blocks with lower numbers follow.
    while let Some(Ok(header)) = bytes.get(at..).map(block::read_header)
        && header.block.0 == base.0 + blocks.len() as u64
    {
        blocks.push(at..at + header.used_len as usize);
        at += header.padded_len();
    }
    if let Some(last) = blocks.last_mut() {
        last.start += SECTOR;
    }
    blocks.retain(|bytes| !bytes.is_empty());
    Ok((!blocks.is_empty()).then_some((path, blocks)))
}
