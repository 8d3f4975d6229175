//! The disk of a core on a real file system, through a real ring, without an executor.
//!
//! The test thread stands in for the executor's tasks. It carries out requests itself and polls the
//! ring until they complete.

use super::*;
use crate::reactor::event_loop::tests::small_ring;
use millrace_engine::journal::Switch;
use millrace_engine::shard::FileEntry;
use millrace_wire::types::BlockNo;
use std::path::Path;
use std::time::{Duration, Instant};

const SEGMENT: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(20);

struct Rig {
    disk: Disk,
    pool: Pool,
    log_dir: LogDirectory,
    found: Vec<FileEntry>,
    last_ticket: u64,
    directory: tempfile::TempDir,
}

impl Rig {
    fn new() -> Rig {
        let executable = std::env::current_exe().unwrap();
        let below = executable.parent().unwrap();
        Rig::at(tempfile::tempdir_in(below).unwrap())
    }

    fn at(directory: tempfile::TempDir) -> Rig {
        let log_dir = LogDirectory {
            directory: directory.path().join("7-0"),
            dsync: true,
        };
        let found = log_dir.prepare().unwrap();
        let spares = Spares::open(&directory.path().join("spare"), SEGMENT, 1).unwrap();
        let (switch, path) = (Switch::new(1), directory.path().join("1.journal"));
        let journal = CoreJournal::new(switch, path, 1 << 20, true);
        let mut disk = Disk::new(small_ring(), Arc::new(spares), journal);
        let checkpoint = log_dir.path(FileName::Checkpoint);
        let checkpoint = crate::datadir::files::open_direct(&checkpoint, false, true).unwrap();
        disk.add_log(Default::default(), log_dir.clone(), checkpoint);
        Rig {
            disk,
            pool: Pool::new(64 << 20),
            log_dir,
            found,
            last_ticket: 0,
            directory,
        }
    }

    fn ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        Ticket(self.last_ticket)
    }

    fn start(&mut self, operation: DiskOp) {
        self.disk.start(Time(0), 0, operation, &mut self.pool);
        self.disk.ring.borrow_mut().enter(false);
    }

    /// The next operation that ends, by its ticket.
    fn ended(&mut self) -> (Ticket, DiskResult) {
        let until = Instant::now() + TIMEOUT;
        loop {
            let request = self.disk.requests().queue.borrow_mut().pop_front();
            if let Some(request) = request {
                let done = self.disk.finished(request.carry_out(None));
                return (done.ticket, done.result);
            }
            if let Some(done) = self.disk.completed(|| Time(0), &mut self.pool) {
                assert_eq!(done.log, 0);
                return (done.ticket, done.result);
            }
            assert!(Instant::now() < until, "the disk does not answer");
            std::thread::sleep(Duration::from_micros(100));
            self.disk.ring.borrow_mut().enter(false);
        }
    }

    fn run(&mut self, operation: DiskOp) -> DiskResult {
        let ticket = operation.ticket();
        self.start(operation);
        let (ended, result) = self.ended();
        assert_eq!(ended, ticket);
        result
    }

    fn write(&mut self, file: FileId, position: u64, buffer: BufferId, start: usize, len: usize) {
        let ticket = self.ticket();
        let operation = DiskOp::Write {
            ticket,
            file,
            position,
            buffer,
            start,
            len,
            sharing: Sharing::Never,
        };
        assert_eq!(self.run(operation), Ok(len));
    }

    fn read(&mut self, file: FileId, position: u64, len: usize) -> (DiskResult, Vec<u8>) {
        let (ticket, buffer) = (self.ticket(), self.pool.take(len).unwrap());
        let operation = DiskOp::Read {
            ticket,
            file,
            position,
            buffer,
            len,
        };
        let result = self.run(operation);
        let bytes = self.pool.bytes(buffer)[..len].to_vec();
        self.pool.release(buffer);
        (result, bytes)
    }

    fn provide(&mut self, file: FileId) {
        let ticket = self.ticket();
        assert_eq!(
            self.run(DiskOp::Provide {
                is_sparse: false,
                leaves_room: false,
                ticket,
                file,
                may_reuse: false
            }),
            Ok(millrace_engine::wal::op::COLD)
        );
    }
}

fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap();
    let mut names: Vec<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn a_new_log_has_a_checkpoint_of_zeros() {
    let mut rig = Rig::new();
    let names: Vec<FileName> = rig.found.iter().map(|entry| entry.name).collect();
    assert_eq!(names, [FileName::Checkpoint]);
    assert_eq!(rig.found[0].len, 8192);
    assert_eq!(
        rig.read(CHECKPOINT_FILE, 4096, 4096),
        (Ok(4096), vec![0; 4096])
    );
}

#[test]
fn part_of_a_buffer_goes_to_the_disk_and_comes_back() {
    let mut rig = Rig::new();
    rig.provide(FileId(1));
    let buffer = rig.pool.take(16_384).unwrap();
    for (index, byte) in rig.pool.bytes_mut(buffer).iter_mut().enumerate() {
        *byte = (index / 4096 + 1) as u8;
    }
    rig.write(FileId(1), 8192, buffer, 4096, 8192);
    let (result, bytes) = rig.read(FileId(1), 4096, 16_384);
    assert_eq!(result, Ok(16_384));
    let firsts: Vec<u8> = bytes.chunks(4096).map(|page| page[0]).collect();
    assert_eq!(firsts, [0, 2, 3, 0]);
    // The operation has ended: the bytes may change again.
    rig.pool.bytes_mut(buffer)[0] = 9;
}

#[test]
fn a_read_past_the_end_is_short_and_says_so() {
    let mut rig = Rig::new();
    rig.provide(FileId(1));
    let (result, _) = rig.read(FileId(1), SEGMENT - 4096, 8192);
    assert_eq!(result, Ok(4096));
}

#[test]
fn files_are_named_freed_and_found_again() {
    let mut rig = Rig::new();
    rig.provide(FileId(1));
    let ticket = rig.ticket();
    let (file, base) = (FileId(1), BlockNo(0));
    assert_eq!(rig.run(DiskOp::Name { ticket, file, base }), Ok(0));
    rig.provide(FileId(2));
    let segment = format!("{:020}.seg", 0);
    let all = ["checkpoint", "next.seg", &segment];
    let mut sorted = all.to_vec();
    sorted.sort_unstable();
    assert_eq!(names(&rig.log_dir.directory), sorted);

    // After a restart, these files are listed for recovery.
    let Rig {
        directory, disk, ..
    } = rig;
    drop(disk);
    let mut rig = Rig::at(directory);
    let found: Vec<FileName> = rig.found.iter().map(|entry| entry.name).collect();
    assert_eq!(
        found,
        [
            FileName::Checkpoint,
            FileName::Next,
            FileName::Segment(BlockNo(0))
        ]
    );

    let (ticket, file, name) = (rig.ticket(), FileId(5), FileName::Segment(BlockNo(0)));
    assert_eq!(rig.run(DiskOp::Open { ticket, file, name }), Ok(0));
    let ticket = rig.ticket();
    assert_eq!(rig.run(DiskOp::Sync { ticket, file }), Ok(0));
    let ticket = rig.ticket();
    assert_eq!(
        rig.run(DiskOp::Free {
            ticket,
            file,
            is_reusable: false
        }),
        Ok(0)
    );
    let ticket = rig.ticket();
    assert_eq!(rig.run(DiskOp::SyncDirectory { ticket }), Ok(0));
    assert_eq!(names(&rig.log_dir.directory), ["checkpoint", "next.seg"]);
    assert_eq!(names(&rig.directory.path().join("spare")).len(), 1);
}

/// A write to a hard-linked file goes to a copy, after the writes in flight have finished. Writes
/// that arrive meanwhile wait, and also go to the copy.
#[test]
fn a_file_with_a_hard_link_is_copied_before_it_is_written() {
    let mut rig = Rig::new();
    rig.provide(FileId(1));
    let buffer = rig.pool.take(4096).unwrap();
    rig.pool.bytes_mut(buffer).fill(1);
    rig.write(FileId(1), 4096, buffer, 0, 4096);
    let [next, link] = ["7-0/next.seg", "link"].map(|name| rig.directory.path().join(name));
    std::fs::hard_link(&next, &link).unwrap();
    let before = std::fs::read(&link).unwrap();
    std::thread::sleep(Duration::from_millis(LINK_CHECK_MS));

    let base = BlockNo(0);
    for position in [8192, 12_288] {
        let ticket = rig.ticket();
        rig.start(DiskOp::Write {
            ticket,
            file: FileId(1),
            position,
            buffer,
            start: 0,
            len: 4096,
            sharing: Sharing::Never,
        });
    }
    let (ticket, file) = (rig.ticket(), FileId(1));
    rig.start(DiskOp::Name { ticket, file, base });
    let ended: Vec<_> = (0..3).map(|_| rig.ended().1).collect();
    assert_eq!(ended, [Ok(4096), Ok(4096), Ok(0)]);
    // Later writes go through io_uring again.
    rig.write(FileId(1), 16_384, buffer, 0, 4096);
    assert!(rig.disk.logs[0].change_queues.is_empty());

    let (result, bytes) = rig.read(FileId(1), 0, 24_576);
    assert_eq!(result, Ok(24_576));
    let firsts: Vec<u8> = bytes.chunks(4096).map(|page| page[0]).collect();
    assert_eq!(firsts, [0, 1, 1, 1, 1, 0]);
    assert!(std::fs::read(&link).unwrap() == before, "the link changed");
    let named = rig.log_dir.path(FileName::Segment(base));
    assert_eq!(std::fs::read(named).unwrap()[..24_576], bytes[..]);
    assert!(!next.exists());
}

#[test]
fn what_is_not_there_is_an_errno() {
    let mut rig = Rig::new();
    let (ticket, file, name) = (rig.ticket(), FileId(1), FileName::Next);
    let result = rig.run(DiskOp::Open { ticket, file, name });
    assert_eq!(result, Err(DiskError::Errno(libc::ENOENT)));
}

#[test]
fn more_operations_than_the_ring_holds_all_end() {
    let mut rig = Rig::new();
    rig.provide(FileId(1));
    let buffer = rig.pool.take(4096).unwrap();
    let count = 100;
    for index in 0..count {
        let operation = DiskOp::Write {
            ticket: rig.ticket(),
            file: FileId(1),
            position: index * 4096,
            buffer,
            start: 0,
            len: 4096,
            sharing: Sharing::Never,
        };
        rig.disk.start(Time(0), 0, operation, &mut rig.pool);
    }
    let mut tickets: Vec<u64> = (0..count).map(|_| rig.ended().0.0).collect();
    tickets.sort_unstable();
    tickets.dedup();
    assert_eq!(tickets.len() as u64, count);
}

/// A permission error is not a disk failure. The message names the file, the user and the fix.
#[test]
fn a_file_that_may_not_be_used_is_named() {
    let path = Path::new("/data/7-0/checkpoint");
    for errno in [libc::EACCES, libc::EPERM] {
        let error = std::io::Error::from_raw_os_error(errno);
        let told = crate::datadir::files::refused_file(path, &error, "must open").to_string();
        for word in ["/data/7-0/checkpoint", "user ", "chown", "chmod"] {
            assert!(told.contains(word), "no `{word}` in: {told}");
        }
        assert!(!told.contains("O_DIRECT"), "{told}");
        let told = DiskError::Errno(errno).text();
        assert!(
            told.contains("permission") && !told.contains("device"),
            "{told}"
        );
    }
    let error = std::io::Error::from_raw_os_error(libc::EINVAL);
    let told = crate::datadir::files::refused_file(path, &error, "must open").to_string();
    assert!(told.contains("O_DIRECT"), "{told}");
}

#[test]
fn naming_a_segment_does_not_wait_for_other_file_operations() {
    let mut rig = Rig::new();
    let provide = Job::Provide {
        is_sparse: false,
        leaves_room: false,
        may_reuse: true,
    };
    let name = Job::Name(BlockNo(0));
    for job in [provide, Job::Free(FileName::Next, true), name, name] {
        let ticket = rig.ticket();
        rig.disk.queue_job(0, ticket, CHECKPOINT_FILE, job);
    }
    let requests = rig.disk.requests();
    let take = |only_names| requests.take(only_names).map(|request| request.ticket.0);
    let taken = [false, true, true, false, false].map(take);
    assert_eq!(taken, [Some(3), Some(4), None, Some(1), Some(2)]);
}
