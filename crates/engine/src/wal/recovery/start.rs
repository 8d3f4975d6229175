//! Turns what the scan found into a log in service.
//!
//! First the blocks behind the log's end are linked into `salvaged/`, and the checkpoint is saved
//! with the doubt. Then a torn tail is erased, unused files are
//! freed, and damaged segment headers are rewritten. Next, every scanned file is synced, a
//! `next.seg` that holds blocks of the log is renamed, and the directory is synced. Last, the
//! checkpoint is saved with this run's state. Only then do the recovered blocks count as durable.

use super::arrange::{Found, Layout};
use super::scan::{Findings, Scanned};
use crate::faults::{self, Fault};
use crate::wal::disk::Work;
use crate::wal::files::Files;
use crate::wal::job::steps::Step;
use crate::wal::job::truncate::{erase, zero_range};
use crate::wal::op::FileName;
use crate::wal::output::{Recovered, Torn};
use crate::wal::retention::Age;
use crate::wal::write::prepare::Prepared;
use crate::wal::write::saver::Saver;
use crate::wal::write::segments::{Segment, Segments};
use millrace_wire::body::ReplicaHistory;
use millrace_wire::segment::{SegmentHeader, file_name};
use millrace_wire::types::Tick;

/// Loads the scan's result into `files`, and queues every step except the final checkpoint save.
pub(crate) fn install((layout, mut found, producers): Scanned, files: &mut Files) -> Recovered {
    let (saved, tail, history) = (&layout.checkpoint, found.index.tail(), layout.past.history);
    let (kept, segment_bytes) = (&layout.chain[..found.kept], files.config.segment_bytes);
    let now = files.disk.clock();
    let segment = |(one, header): &(Found, SegmentHeader)| segment(one, header, files);
    files.segments = Segments::new(kept.iter().map(segment).collect(), segment_bytes);
    files.segments.truncate(tail.next, found.end);
    // A log that is known to be free never has a reused file, and zeros would fill its sparse one.
    let is_free = producers
        .tag()
        .is_some_and(|it| it.label.is_none() && it.start.block.0 > 0);
    if saved.has_leftovers && found.sweep.is_none() && !is_free {
        files.segments.expect_leftovers();
    }
    files.index = core::mem::take(&mut found.index);
    for (one, header) in kept.iter().filter(|(_, it)| it.base_block < tail.next) {
        let index = &mut files.index;
        index.note_epoch_before(header.base_block, one.epoch_before);
    }
    files.writer.restart_at(&tail);
    files.arrivals.note(tail.next, now);
    files.commit(saved.high_watermark.min(tail.next));
    // The checkpoint's hint may lag. A node must never truncate blocks that its own headers call
    // committed.
    if !faults::active(Fault::ForgetCommits) {
        files.commit(found.committed_end.min(tail.next));
    }
    let committed_end = files.committed_end();
    files
        .index
        .forget_oldest(files.config.held_blocks, committed_end);
    files.saver = Saver::new(saved.clone(), layout.past.first_copy);
    if !faults::active(Fault::ForgetProducers) {
        files.producers = producers;
    }
    if files.config.repairs {
        for (first, end) in &saved.faulty {
            let bases = kept.iter().map(|(_, header)| header.base_block);
            let within = bases.filter(|base| first < base && base < end);
            found.damaged.extend(within.chain([*first]));
        }
    }
    found.damaged.iter().for_each(|block| files.suspect(*block));
    let missing = found.missing.as_ref().map(|one| ((one.from, one.end), now));
    files.damage.set_missing(missing);
    files.segments.has_dropped_end = missing.is_some();
    files.dropped = found.dropped;
    if let Some((kept, _)) = found.dropped {
        let is_forced = found.ends_early;
        files
            .steps
            .push(Work::Keep, [Step::Keep { kept, is_forced }]);
    }
    queue_steps(&layout, &found, files);
    let (from, blocks) = (tail.next, found.torn.len() as u64);
    let config = &files.config;
    let votes = history == ReplicaHistory::Whole && config.repairs && !config.is_mesh;
    Recovered {
        history,
        torn: (blocks > 0).then_some(Torn { from, blocks }),
        doubt: saved.doubt,
        is_clean: saved.clean || history == ReplicaHistory::Blank,
        has_rebooted: votes && !saved.clean && saved.boot_id != config.boot_id,
        log_start: files.index.start(),
        log_end: tail.next,
        end_offset: tail.end_offset,
        last_epoch: tail.epoch,
        last_tick: tail.tick,
        promised: saved.promised,
        vote: saved.vote,
        high_watermark: files.committed_end(),
        damage: found.missing.into_iter().collect(),
        rewritten: rewritten(&layout, found.kept),
    }
}

fn segment(one: &Found, header: &SegmentHeader, files: &Files) -> Segment {
    let is_sound = !one.has_bad_table && !one.is_rebuilt;
    let packed_end = one.packed_end.filter(|_| is_sound);
    Segment {
        header: *header,
        file: Some(one.file),
        end: packed_end.unwrap_or(one.entry.len),
        is_end_known: packed_end.is_some(),
        first_len: one.entry.len,
        // A file that was cut short grows again when it is repaired.
        len: one.entry.len.max(files.config.segment_bytes),
        named: true,
        packed_len: one.packed_len,
        prepared: if files.config.prepares_late {
            Prepared::UNKNOWN
        } else {
            Prepared::WHOLLY
        },
        first_tick: one.first.map_or(Tick(0), |first| first.last_tick),
        age_before: Age::new(files.disk.clock()),
        leftovers_end: 0,
        is_reusable: false,
    }
}

/// Names the damaged headers that recovery writes again.
fn rewritten(layout: &Layout, kept: usize) -> Vec<String> {
    let rebuilt = layout.chain[..kept]
        .iter()
        .filter(|(one, _)| one.is_rebuilt && one.packed_len.is_none());
    let headers = rebuilt.map(|(_, one)| format!("the header of {}", file_name(one.base_block)));
    let copy = layout.past.rotten_copy.map(|at| {
        format!("both copies of the checkpoint: the one at {at} was damaged, or cut off by a crash")
    });
    headers.chain(copy).collect()
}

fn queue_steps(layout: &Layout, found: &Findings, files: &mut Files) {
    let (kept, gone) = layout.chain.split_at(found.kept);
    let gone = gone.iter().map(|(one, _)| one).chain(&layout.suspect);
    let mut frees = layout.frees.clone();
    frees.extend(gone.map(|one| one.file));
    let mut steps = erase(
        found.torn.clone(),
        found.sweep.as_ref(),
        &frees,
        &files.disk,
    );
    if let Some((file, range)) = found.unsealed.clone().filter(|it| !frees.contains(&it.0)) {
        steps.extend(zero_range(file, range));
    }
    if layout.past.history == ReplicaHistory::Blank {
        return files.steps.push(Work::Settle, steps);
    }
    if !steps.is_empty() {
        // Save before erasing: the doubt is the only trace of what goes. The checkpoint may also
        // exist in one copy only, or in the drive's cache.
        steps.insert(0, Step::Saved(files.saver.lower(files.index.tail().next)));
    }
    for (at, (one, header)) in kept.iter().enumerate() {
        if one.packed_len.is_some() {
            files.disk.note_packed(one.file, *header);
            steps.extend((at + 1 == kept.len()).then_some(Step::Unpack(one.file)));
        } else if one.is_rebuilt {
            steps.push(Step::Header(one.file, *header));
        }
        // A dead process may have left new blocks or a repair in the device's cache.
        let was_written =
            at >= layout.scan_at || files.damage.first_in(header.base_block).is_some();
        if was_written && !faults::active(Fault::SkipSync) {
            steps.push(Step::Sync(one.file));
        }
        if one.entry.name == FileName::Next {
            steps.push(Step::Name(one.file, header.base_block));
        }
    }
    steps.push(Step::SyncDirectory);
    files.steps.push(Work::Settle, steps);
    for (one, _) in kept {
        if one.packed_len.is_some() && (one.is_rebuilt || one.has_bad_table) {
            files.steps.push(Work::Rewrite, [Step::Unpack(one.file)]);
        }
    }
}

/// Saves the checkpoint of this run. A blank log has none until it is created.
pub(crate) fn first_save(recovered: &Recovered, files: &mut Files) {
    if recovered.history == ReplicaHistory::Blank {
        return;
    }
    files.saver.lower(recovered.log_end);
    files.saver.save(|saved| {
        (saved.clean, saved.deleting) = (false, false);
        saved.has_leftovers = files.segments.has_leftovers();
        if !recovered.has_rebooted || faults::active(Fault::RebootForgotten) {
            saved.boot_id = files.config.boot_id;
        }
        saved.volatile = !files.config.writes_survive;
    });
    let saved = Step::Saved(files.save_hints());
    files.steps.push(Work::Settle, [saved]);
}
