//! The journal against a model: plain files, in which each acknowledged write is there at once.
//!
//! Several logs append, read and truncate, while the journal's tasks end late, in any order, or
//! fail. After each step a copy of the disk loses power, perhaps with damage, and is replayed.

use crate::checks::verdict::{Checked, Name, ensure};
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::runs::{Script, runs_exactly, scaled};
use millrace::journal::{Append, Journal, Patches, Switch, Task};
use millrace::limits::{
    CROWD_BEGINS, CROWD_LINGERS_S, DISK_ALIGNMENT, JOURNAL_PACE_US, JOURNAL_WRITE_PAGES,
};
use millrace::types::{BlockNo, BufferId, FileId, LogId, ShardId, Ticket, Time};
use millrace::wal::op::{DiskError, DiskOp, DiskResult, Sharing};
use millrace::wire::journal::{Contents, Mark, SegmentId};
use std::sync::Arc;

const PAGE: usize = DISK_ALIGNMENT;
const LOGS: usize = 3;
const SLOTS: u32 = 12;
const FILE: FileId = FileId(1);
const FILE_BYTES: usize = 24 * PAGE;
const EIO: DiskError = DiskError::Errno(5);

fn segment(log: usize) -> SegmentId {
    let log = LogId {
        shard: ShardId(log as u16),
        ..LogId::default()
    };
    let base = BlockNo(0);
    SegmentId { log, base }
}

/// Lets small writes of two logs overlap until the core is crowded.
fn crowd(journal: &mut Journal, now: Time) {
    (0..=CROWD_BEGINS as usize).for_each(|it| _ = journal.note_write(now, it % 2, 1));
}

#[derive(Clone, Debug)]
enum Step {
    /// The log, and the used bytes of its block.
    Append(usize, usize),
    /// The log zeroes its last page.
    Truncate(usize),
    Wait(u64),
    EndWrite {
        fails: bool,
    },
    /// The write-back takes its next step: a file, or a mark.
    WriteBack {
        fails: bool,
    },
}

struct Rig {
    journal: Journal,
    now: Time,
    buffer: Vec<u8>,
    ring: Vec<u8>,
    files: [Vec<u8>; LOGS],
    /// What the logs have written, and how much of it is acknowledged.
    model: [Vec<u8>; LOGS],
    acked: [usize; LOGS],
    /// A log with a failed write is closed.
    has_failed: [bool; LOGS],
    write: Option<(u64, usize)>,
    /// With the number of steps that it has taken.
    write_back: Option<(Arc<Patches>, Mark, usize)>,
    appends: u8,
}

impl Rig {
    fn new() -> Rig {
        let mut rig = Rig {
            journal: Journal::new(Switch::new(1), SLOTS),
            now: Time(0),
            buffer: vec![0; JOURNAL_WRITE_PAGES * PAGE],
            ring: Vec::new(),
            files: core::array::from_fn(|_| vec![0; FILE_BYTES]),
            model: Default::default(),
            acked: [0; LOGS],
            has_failed: [false; LOGS],
            write: None,
            write_back: None,
            appends: 0,
        };
        rig.take(&Step::Wait(0));
        rig
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Append(log, _) | Step::Truncate(log) if self.has_failed[log] => {}
            Step::Append(log, used) => self.append(log, used),
            Step::Truncate(log) => self.truncate(log),
            Step::Wait(us) => {
                self.now = self.now.plus_us(us);
                crowd(&mut self.journal, self.now);
            }
            Step::EndWrite { fails } => self.end_write(fails),
            Step::WriteBack { fails } => self.step_back(fails),
        }
        while let Some(task) = self.journal.poll(self.now, &mut self.buffer) {
            match task {
                Task::Create(mark) => {
                    self.ring = vec![0; mark.file_bytes()];
                    for (at, page) in self.ring.chunks_mut(PAGE).enumerate() {
                        mark.write_new((at * PAGE) as u64, page);
                    }
                    self.journal.on_created(self.now, true);
                }
                Task::Write { position, len } => {
                    assert_eq!(self.write.replace((position, len)), None);
                }
                Task::WriteBack(patches, mark) => {
                    assert!(self.write_back.replace((patches, mark, 0)).is_none());
                }
            }
        }
        assert!(self.journal.timeout().is_none_or(|at| at > self.now));
    }

    fn append(&mut self, log: usize, used: usize) {
        self.appends = self.appends % 200 + 1;
        let mut block = vec![self.appends; used];
        block.resize(used.next_multiple_of(PAGE), 0);
        let position = self.model[log].len();
        let end = position + block.len();
        if end > FILE_BYTES {
            return;
        }
        let append = Append {
            file: (log, FILE),
            segment: segment(log),
            position: position as u64,
            ticket: Ticket(end as u64),
        };
        if !self.journal.append(self.now, append, &block) {
            if self.acked[log] < position {
                return;
            }
            self.files[log][position..end].copy_from_slice(&block);
            self.acked[log] = end;
        }
        self.model[log].extend(block);
    }

    fn truncate(&mut self, log: usize) {
        let end = self.model[log].len();
        if end == 0 || self.acked[log] < end {
            return;
        }
        let zeros = DiskOp::Write {
            ticket: Ticket(0),
            file: FILE,
            position: (end - PAGE) as u64,
            buffer: BufferId(0),
            start: 0,
            len: PAGE,
            sharing: Sharing::Never,
        };
        if self.journal.must_wait(log, &zeros) {
            return self.journal.hurry();
        }
        self.files[log][end - PAGE..end].fill(0);
        self.model[log].truncate(end - PAGE);
        self.acked[log] = end - PAGE;
    }

    fn end_write(&mut self, fails: bool) {
        let Some((position, len)) = self.write.take() else {
            return;
        };
        // Even a write that fails may have reached the disk.
        self.ring[position as usize..][..len].copy_from_slice(&self.buffer[..len]);
        let answer = |log: usize, ticket: Ticket, result: DiskResult| match result {
            Ok(_) => self.acked[log] = ticket.0 as usize,
            Err(_) => self.has_failed[log] = true,
        };
        let result = if fails { Err(EIO) } else { Ok(len) };
        self.journal.on_written(self.now, result, answer);
    }

    fn step_back(&mut self, fails: bool) {
        let Some((patches, mark, steps)) = self.write_back.take() else {
            return;
        };
        match patches.iter().nth(steps) {
            Some(((log, _), patch)) => patch.apply(0, &mut self.files[*log]),
            None => {
                let position = mark.positions()[steps - patches.len()];
                mark.write(&mut self.ring[position as usize..][..PAGE]);
            }
        }
        if fails || steps == patches.len() + 1 {
            self.journal.on_retired(self.now, fails);
        } else {
            self.write_back = Some((patches, mark, steps + 1));
        }
    }

    fn check_reads(&self) -> Checked {
        for (log, model) in self.model.iter().enumerate() {
            let mut read = self.files[log].clone();
            let patch = self.journal.patch_for((log, FILE), 0..FILE_BYTES as u64);
            patch.apply(0, &mut read);
            let is_right = read.starts_with(model) && read[model.len()..].iter().all(|it| *it == 0);
            ensure(is_right, Name::AckedLost, || {
                format!("a read of log {log} is wrong")
            })?;
        }
        Ok(())
    }

    /// The write in flight reaches the pages of the bits in `reached`. A page gets `damage`.
    fn check_replay(&self, reached: u64, damage: Option<usize>) -> Checked {
        let mut ring = self.ring.clone();
        let (position, len) = self.write.unwrap_or_default();
        for at in (0..len / PAGE).filter(|it| reached & (1 << it) != 0) {
            let page = &self.buffer[at * PAGE..][..PAGE];
            ring[position as usize + at * PAGE..][..PAGE].copy_from_slice(page);
        }
        if let Some(at) = damage {
            ring[at] ^= 1;
        }
        let contents = Contents::of(&ring).expect("one mark is sound");
        let is_calm = damage.is_none() && self.write.is_none() && !self.has_failed.contains(&true);
        ensure(contents.is_whole || !is_calm, Name::AckedLost, || {
            "a hole without a cause".to_owned()
        })?;
        for (log, model) in self.model.iter().enumerate() {
            let mut file = self.files[log].clone();
            if let Some(patch) = contents.patches.get(&segment(log)) {
                patch.apply(0, &mut file);
            }
            let may_lose = !contents.is_whole && damage.is_some();
            let is_kept = file.starts_with(&model[..self.acked[log]]);
            ensure(is_kept || may_lose, Name::AckedLost, || {
                format!("log {log} has lost a block")
            })?;
            for (at, page) in file.chunks(PAGE).enumerate() {
                let is_own = model.get(at * PAGE..(at + 1) * PAGE) == Some(page);
                ensure(is_own || page == [0; PAGE], Name::AckedLost, || {
                    format!("log {log} has a wrong page")
                })?;
            }
        }
        Ok(())
    }
}

fn draw(rng: &mut Rng) -> Step {
    let (log, fails) = (rng.index(LOGS), rng.below(60) == 0);
    match rng.below(26) {
        0..6 => Step::Append(log, 1 + rng.index(500)),
        6..8 => Step::Append(log, 1 + rng.index(3 * PAGE)),
        8..11 => Step::Truncate(log),
        11..13 => Step::Wait(JOURNAL_PACE_US),
        // Long enough for a generation, or for a new file after a failure.
        13 => Step::Wait(*rng.pick(&[2_000_000, 100_000_000])),
        14..20 => Step::EndWrite { fails },
        _ => Step::WriteBack { fails },
    }
}

#[test]
fn reads_and_replays_find_every_acknowledged_block_or_a_hole() {
    let script: Script = |seed, _| {
        let (mut rig, mut rng) = (Rig::new(), Rng::new(seed));
        for _ in 0..200 {
            rig.take(&draw(&mut rng));
            rig.check_reads()?;
            rig.check_replay(rng.next_u64(), None)?;
            rig.check_replay(rng.next_u64(), Some(rng.index(rig.ring.len())))?;
        }
        for _ in 0..20 {
            rig.take(&Step::Wait(2_000_000));
            rig.take(&Step::EndWrite { fails: false });
            rig.take(&Step::WriteBack { fails: false });
        }
        let mut files = rig.files.iter().zip(&rig.model);
        let are_complete = files.all(|(file, model)| file.starts_with(model));
        ensure(rig.journal.is_empty() && are_complete, Name::Stuck, || {
            "a block is not written back".to_owned()
        })?;
        Ok(Report::default())
    };
    runs_exactly(script, "journal_model", scaled(40, 2000));
}

#[test]
fn a_damaged_page_costs_only_its_own_blocks() {
    let script: Script = |damaged, _| {
        let mut rig = Rig::new();
        for log in 0..LOGS {
            rig.take(&Step::Append(log, 300));
            rig.take(&Step::EndWrite { fails: false });
        }
        rig.ring[Mark::first(SLOTS).position_of(damaged) as usize] ^= 1;
        let contents = Contents::of(&rig.ring).expect("the marks are sound");
        let is_kept = |log| contents.patches.contains_key(&segment(log));
        let is_right = (0..LOGS).all(|log| is_kept(log) == (log as u64 != damaged));
        ensure(is_right && !contents.is_whole, Name::AckedLost, || {
            format!("page {damaged} has taken others with it, or left no hole")
        })?;
        Ok(Report::default())
    };
    runs_exactly(script, "journal_page", LOGS as u64);
}

#[test]
fn only_a_write_for_several_logs_delays_the_next_one() {
    for (second_log, is_delayed) in [(1, false), (2, true)] {
        let mut rig = Rig::new();
        let end = Step::EndWrite { fails: false };
        let appends = [0, 1, second_log].map(|log| Step::Append(log, 300));
        appends.iter().for_each(|it| rig.take(it));
        [end.clone(), Step::Append(0, 300), end]
            .iter()
            .for_each(|it| rig.take(it));
        assert_eq!(rig.write.is_none(), is_delayed);
        rig.take(&Step::Wait(JOURNAL_PACE_US));
        assert!(rig.write.is_some());
    }
}

#[test]
fn a_lone_log_and_awaited_appends_never_get_a_journal() {
    let mut journal = Journal::new(Switch::new(1), SLOTS);
    for at in 0..10_000 {
        journal.note_write(Time(at), 0, 5);
    }
    for at in 10_000..20_000 {
        journal.note_write(Time(at), at as usize % 12, 0);
    }
    assert!(journal.poll(Time(20_000), &mut []).is_none());
}

#[test]
fn a_core_that_has_calmed_down_writes_straight_to_the_files_again() {
    let mut rig = Rig::new();
    assert!(rig.journal.note_write(Time(1), 0, 0));
    let later = Time(CROWD_LINGERS_S * 1_000_000);
    assert!(!rig.journal.note_write(later, 0, 0));
}
