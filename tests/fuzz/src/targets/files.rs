//! Files: headers and checkpoints alone, and whole directories with changed bytes.
//!
//! A log of a few segments is made once. An input is a list of changes to its files: bytes, blocks
//! and headers with recomputed CRCs, pages from elsewhere, files cut, grown, swapped, missing or
//! under another name. Whatever is there then, recovery opens the log or says why not, serves no
//! block that fails its checks, and gives the same result when repeated.

use super::checksums::{self, Place};
use super::input::Input;
use super::logs::{LOG, Rig, SEGMENT_BYTES, assert_sound};
use crate::parts::content::Content;
use crate::parts::disk::{Disk, DiskOptions};
use crate::parts::rng::Rng;
use millrace::client::snapshots::unpack;
use millrace::limits::{BLOCK_HEADER, CHECKPOINT_COPY, DISK_ALIGNMENT, SEGMENT_HEADER};
use millrace::types::{BlockNo, Epoch};
use millrace::wal::op::FileName;
use millrace::wire::batch::ClientHalf;
use millrace::wire::journal::{Contents, Mark};
use millrace::wire::packed::{Dense, Table};
use millrace::wire::snapshot::Manifest;
use millrace::wire::{checkpoint, crc_with_zeroed, sealed, segment, summary};
use std::collections::BTreeMap;

/// Longest file that a change makes.
const FILE_BYTES: usize = 2 * SEGMENT_BYTES as usize;
/// Maximum blocks read back after a recovery.
const LOADS: u64 = 64;

/// The bytes as headers, and as changes to a log.
pub fn play(bytes: &[u8]) {
    headers(bytes);
    headers(&checksums::segment(bytes));
    headers(&checksums::checkpoint(bytes));
    summary_file(bytes);
    packed_file(bytes);
    journal_file(bytes);
    snapshot(bytes);
    let mut input = Input::new(bytes);
    let mut files = Files::new(input.u8());
    while !input.is_empty() {
        files.change(&mut input);
    }
    recover(&files.disk());
}

/// The bytes as a summary, as they are and with a right start and CRC. It must round-trip.
fn summary_file(bytes: &[u8]) {
    let mut fixed = [b"MRSM\x03\0\0\0\0\0\0\0", bytes].concat();
    let crc = crc_with_zeroed(&fixed, 8);
    fixed[8..12].copy_from_slice(&crc.to_le_bytes());
    for bytes in [bytes, &fixed] {
        if let Some(read) = summary::decode(bytes) {
            let written = summary::encode(&read);
            assert!(written == bytes || bytes[4] < 3);
            assert_eq!(summary::decode(&written), Some(read));
        }
    }
}

/// The bytes as a manifest, and as a chunk before its compression.
fn snapshot(bytes: &[u8]) {
    let manifest = Manifest::decode(bytes).unwrap_or_default();
    let packed = zstd::bulk::compress(bytes, 1).expect("the output has room");
    for batch in unpack(LOG.shard, &manifest, packed.into()).unwrap_or_default() {
        let offsets = batch.records().map(|(offset, _)| offset);
        assert!(offsets.is_sorted() && batch.records().next().is_some());
    }
}

/// The bytes as the first live page of a journal, under a right CRC.
fn journal_file(bytes: &[u8]) {
    let mark = Mark::first(2);
    let mut file = vec![0; mark.file_bytes()];
    for (at, page) in file.chunks_mut(DISK_ALIGNMENT).enumerate() {
        mark.write_new((at * DISK_ALIGNMENT) as u64, page);
    }
    let page = &mut file[DISK_ALIGNMENT..2 * DISK_ALIGNMENT];
    let pieces = &bytes[..bytes.len().min(DISK_ALIGNMENT - 20)];
    page[6..8].copy_from_slice(&(pieces.len() as u16).to_le_bytes());
    page[12..20].copy_from_slice(&mark.first_live.to_le_bytes());
    page[20..20 + pieces.len()].copy_from_slice(pieces);
    let crc = crc_with_zeroed(page, 8);
    page[8..12].copy_from_slice(&crc.to_le_bytes());
    let contents = Contents::of(&file).expect("its marks are sound");
    for patch in contents.patches.values() {
        let stretches = patch.stretches(DISK_ALIGNMENT);
        assert_eq!(stretches.len() * DISK_ALIGNMENT, patch.covered_bytes());
    }
}

/// The bytes as the body and the table of a packed segment, under a right CRC. A read of a part
/// must agree with a read of the whole.
fn packed_file(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let end = (2 + usize::from(input.u8() % 100)) * DISK_ALIGNMENT;
    let (frames, from) = (
        usize::from(input.u8() % 4),
        usize::from(input.u8()) * end / 256,
    );
    let mut file = vec![0; SEGMENT_HEADER];
    segment::write_packed(&mut file, &Default::default(), end as u64);
    file.extend(bytes);
    let (body_end, table_len) = (file.len() as u64, 12 * frames + 32);
    file.resize(
        (file.len() + table_len).next_multiple_of(DISK_ALIGNMENT) - table_len,
        0,
    );
    let mut table = Vec::new();
    for frame in 0..frames as u32 {
        table.extend((1 + frame * u32::from(input.u8())).to_le_bytes());
        table.extend(u64::from(4096 + frame * u32::from(input.u8())).to_le_bytes());
    }
    table.extend(b"MRPK\0\0\0\0");
    table.extend(
        [end as u64, body_end, frames as u64]
            .map(u64::to_le_bytes)
            .concat(),
    );
    let crc = crc_with_zeroed(&table, 12 * frames + 4);
    table[12 * frames + 4..][..4].copy_from_slice(&crc.to_le_bytes());
    file.extend(table);
    for file in [file, bytes.to_vec()] {
        if let Some(table) = Table::open(&file).unwrap() {
            let (mut whole, mut part) = (vec![1; end], vec![2; end - from]);
            table.read(&file, 0, &mut whole).unwrap();
            table.read(&file, from as u64, &mut part).unwrap();
            assert!(whole[from..] == part);
        }
        let dense = Dense::open(&file).unwrap();
        let (mut whole, mut part) = (vec![1; end], vec![1; end - from]);
        dense.apply(&file, 0, &mut whole).unwrap();
        dense.apply(&file, from as u64, &mut part).unwrap();
        assert!(whole[from..] == part);
    }
}

/// Accepted headers must round-trip.
fn headers(bytes: &[u8]) {
    if let Some(header) = segment::read(bytes) {
        let mut again = vec![0xff; SEGMENT_HEADER];
        segment::write(&mut again, &header);
        assert_eq!(again, bytes[..SEGMENT_HEADER], "{header:?}");
        let name = segment::file_name(header.base_block);
        assert_eq!(segment::base_of(&name), Some(header.base_block));
    }
    if let Some(facts) = checkpoint::read(bytes) {
        let mut again = vec![0xff; CHECKPOINT_COPY];
        checkpoint::write(&mut again, &facts);
        assert_eq!(again, bytes[..CHECKPOINT_COPY], "{facts:?}");
    }
    if let sealed::Contents::Checked(text) = sealed::read(bytes, "format = ") {
        assert_eq!(sealed::write(text).as_bytes(), bytes);
    }
    if let Some(base) = std::str::from_utf8(bytes).ok().and_then(segment::base_of) {
        assert_eq!(segment::file_name(base).as_bytes(), bytes);
    }
}

/// Recovers a disk twice and compares the results.
fn recover(disk: &Disk) {
    let mut rng = Rng::new(1);
    let first = Rig::start(disk.clone());
    let Some(found) = first.recovered.clone() else {
        // Refused: nothing was changed, so the next start refuses too.
        let again = Rig::start(first.disk.kill(&mut rng));
        assert_eq!(again.refused, first.refused);
        return;
    };
    assert!(found.log_start.block <= found.log_end, "{found:?}");
    let after = first.disk.kill(&mut rng);
    let mut second = Rig::start(after);
    let again = second.recovered.clone();
    let Some(mut again) = again else {
        panic!("first {found:?}, then {:?}", second.refused);
    };
    assert_eq!(again.torn, None, "a torn tail is reported once");
    again.torn = found.torn;
    assert!(
        again.rewritten.is_empty(),
        "what is written anew is so once"
    );
    again.rewritten = found.rewritten.clone();
    again.is_clean = found.is_clean;
    assert_eq!(again, found, "a second recovery finds the same");
    serve(&mut second);
    if second.failed.is_none() {
        let disk = second.stop().kill(&mut rng);
        let third = Rig::start(disk);
        let again = third.recovered.expect("it opened before a clean stop");
        assert_eq!((again.torn, again.log_end), (None, found.log_end));
    }
}

/// Checks that every served block is valid, and that blocks scanned by recovery form a chain.
/// Recovery trusts the checkpoint for older files, so forged CRCs may break the chain there.
fn serve(rig: &mut Rig) {
    let (start, end) = (rig.log.log_start().block.0, rig.log.log_end().0);
    let scanned = rig.log.checkpoint().scan_from.0;
    let mut before = None;
    for block in (start..end).take(LOADS as usize) {
        let Some((header, bytes)) = rig.load(BlockNo(block)) else {
            before = None;
            continue;
        };
        assert_sound(&header, &bytes);
        assert_eq!(header.block, BlockNo(block));
        if block > scanned
            && let Some(crc) = before
        {
            assert_eq!(header.prev_header_crc, crc, "{header:?}");
        }
        before = Some(header.header_crc);
    }
}

/// The log that inputs modify: eighteen blocks in three files, five of them committed. `clean`
/// chooses a clean stop over a crash.
fn original(clean: bool) -> Disk {
    let mut rig = Rig::start(Disk::new(DiskOptions::sound(SEGMENT_BYTES), 1));
    rig.create();
    for number in 0..18_u32 {
        let half = ClientHalf {
            record_count: 1 + number % 3,
            stored_len: 300 + 900 * (number % 9),
            max_timestamp: 1000 + u64::from(number),
            producer_id: u64::from(1 + number % 2),
            base_sequence: (number / 2) * 2,
            ..ClientHalf::default()
        };
        rig.append(Epoch(1 + number / 7), &half);
        if number == 9 {
            rig.log.note_committed(BlockNo(5));
        }
    }
    let disk = if clean { rig.stop() } else { rig.disk };
    disk.kill(&mut Rng::new(1))
}

thread_local! {
    static ORIGINALS: [Disk; 2] = [original(false), original(true)];
}

/// The directory, with the files that were changed as bytes.
struct Files {
    disk: Disk,
    changed: BTreeMap<FileName, Option<Vec<u8>>>,
}

impl Files {
    fn new(which: u8) -> Files {
        Files {
            disk: ORIGINALS.with(|disks| disks[usize::from(which % 2)].clone()),
            changed: BTreeMap::new(),
        }
    }

    fn disk(self) -> Disk {
        let mut disk = self.disk;
        for (name, bytes) in self.changed {
            let content = bytes.map(|bytes| {
                let mut content = Content::zeros(bytes.len() as u64);
                content.write_durably(0, &bytes);
                content
            });
            disk.put_file(name, content);
        }
        disk.kill(&mut Rng::new(1))
    }

    fn names(&self) -> Vec<FileName> {
        let mut names: Vec<_> = self.disk.files().iter().map(|file| file.name).collect();
        names.extend(self.changed.keys());
        names.sort();
        names.dedup();
        names.retain(|name| !matches!(self.changed.get(name), Some(None)));
        names
    }

    fn pick(&self, input: &mut Input<'_>) -> FileName {
        let names = self.names();
        names[usize::from(input.u8()) % names.len()]
    }

    /// A segment, if there is one.
    fn pick_segment(&self, input: &mut Input<'_>) -> FileName {
        let mut names = self.names();
        if names.len() > 1 {
            names.retain(|name| *name != FileName::Checkpoint);
        }
        names[usize::from(input.u8()) % names.len()]
    }

    fn bytes(&mut self, name: FileName) -> &mut Vec<u8> {
        let disk = &self.disk;
        let read = || disk.content(name).map(|pages| pages.read(0, FILE_BYTES));
        let bytes = self.changed.entry(name).or_insert_with(read);
        bytes.get_or_insert_default()
    }

    /// The bytes from a page of a file on.
    fn page(&mut self, name: FileName, page: u8) -> &mut [u8] {
        let bytes = self.bytes(name);
        let pages = (bytes.len() / DISK_ALIGNMENT).max(1);
        let at = usize::from(page) % pages * DISK_ALIGNMENT;
        let len = bytes.len();
        &mut bytes[at.min(len)..]
    }

    fn change(&mut self, input: &mut Input<'_>) {
        match input.u8() % 14 {
            0 => self.write(input),
            1 => self.edit_header(input),
            2 => self.edit_block(input),
            3 => self.new_block(input),
            4 | 5 => self.copy_page(input),
            6 => self.swap(input),
            7 => self.resize(input),
            8 => {
                let name = self.pick_segment(input);
                if name != FileName::Checkpoint {
                    self.changed.insert(name, None);
                }
            }
            9 => {
                let name = self.pick(input);
                let page = self.page(name, input.u8());
                let len = page.len().min(DISK_ALIGNMENT);
                page[..len].fill(0);
            }
            10 | 11 => self.edit_checkpoint(input),
            12 => self.edit_segment_header(input),
            _ => self.copy_file(input),
        }
    }

    /// Overwrites bytes at any position.
    fn write(&mut self, input: &mut Input<'_>) {
        let name = self.pick(input);
        let page = self.page(name, input.u8());
        let at = usize::from(input.u16()) % DISK_ALIGNMENT;
        lay(page, at, input.run());
    }

    /// Edits a block's header and fixes its CRC.
    fn edit_header(&mut self, input: &mut Input<'_>) {
        let name = self.pick_segment(input);
        let page = self.page(name, input.u8());
        let at = usize::from(input.u8()) % BLOCK_HEADER;
        if let Some(header) = page.get_mut(..BLOCK_HEADER) {
            lay(header, at, input.run());
            let crc = millrace::wire::crc_with_zeroed(header, 8);
            checksums::put(header, 8, &crc.to_le_bytes());
        }
    }

    /// Edits a block and fixes all its CRCs.
    fn edit_block(&mut self, input: &mut Input<'_>) {
        let name = self.pick_segment(input);
        let page = self.page(name, input.u8());
        let at = usize::from(input.u16());
        if page.len() < DISK_ALIGNMENT {
            return;
        }
        let used = (checksums::u32_at(page, 20) as usize).clamp(2 * BLOCK_HEADER, page.len());
        lay(&mut page[..used], at % used, input.run());
        let fixed = checksums::block(&page[..used]);
        page[..used].copy_from_slice(&fixed);
    }

    /// Writes a self-consistent block. The input chooses its contents and its place in the chain.
    fn new_block(&mut self, input: &mut Input<'_>) {
        let name = self.pick_segment(input);
        let page = self.page(name, input.u8());
        let place = Place {
            log: LOG,
            epoch: u32::from(input.u8()),
            block: u64::from(input.u8()),
            prev_crc: input.u32(),
            base_offset: u64::from(input.u8()),
            last_tick: 1_000_000 + u64::from(input.u16()),
        };
        let block = checksums::sums(input.run(), &place);
        lay(page, 0, &block);
    }

    fn copy_page(&mut self, input: &mut Input<'_>) {
        let from = self.pick(input);
        let page = self.page(from, input.u8());
        let len = page
            .len()
            .min(DISK_ALIGNMENT * (1 + usize::from(input.u8() % 4)));
        let copy = page[..len].to_vec();
        let to = self.pick(input);
        lay(self.page(to, input.u8()), 0, &copy);
    }

    fn swap(&mut self, input: &mut Input<'_>) {
        let (one, other) = (self.pick_segment(input), self.pick_segment(input));
        if one != FileName::Checkpoint && other != FileName::Checkpoint {
            let taken = self.bytes(one).clone();
            let other = std::mem::replace(self.bytes(other), taken);
            *self.bytes(one) = other;
        }
    }

    fn resize(&mut self, input: &mut Input<'_>) {
        let name = self.pick_segment(input);
        if name != FileName::Checkpoint {
            let len = usize::from(input.u8()) * DISK_ALIGNMENT;
            self.bytes(name).resize(len.min(FILE_BYTES), 0);
        }
    }

    /// Edits one or both checkpoint copies and fixes the CRC.
    fn edit_checkpoint(&mut self, input: &mut Input<'_>) {
        let which = input.u8();
        let at = usize::from(input.u16()) % CHECKPOINT_COPY;
        let run = input.run();
        let bytes = self.bytes(FileName::Checkpoint);
        let (copies, _) = bytes.as_chunks_mut::<CHECKPOINT_COPY>();
        for (copy, bytes) in copies.iter_mut().take(2).enumerate() {
            if which % 3 != copy as u8 {
                lay(bytes, at, run);
                let fixed = checksums::checkpoint(bytes);
                bytes.copy_from_slice(&fixed);
            }
        }
    }

    fn edit_segment_header(&mut self, input: &mut Input<'_>) {
        let name = self.pick_segment(input);
        let page = self.page(name, 0);
        let at = usize::from(input.u8() % 44);
        if let Some(header) = page.get_mut(..SEGMENT_HEADER) {
            lay(header, at, input.run());
            let fixed = checksums::segment(header);
            header.copy_from_slice(&fixed);
        }
    }

    fn copy_file(&mut self, input: &mut Input<'_>) {
        let from = self.pick_segment(input);
        let name = match input.u8() {
            0xff => FileName::Next,
            base => FileName::Segment(BlockNo(u64::from(base))),
        };
        let copy = self.bytes(from).clone();
        *self.bytes(name) = copy;
    }
}

/// Copies as much of `bytes` as fits into `over` at `at`.
fn lay(over: &mut [u8], at: usize, bytes: &[u8]) {
    if let Some(over) = over.get_mut(at..) {
        let len = bytes.len().min(over.len());
        over[..len].copy_from_slice(&bytes[..len]);
    }
}
