//! Spares on a real file system: zeroed ahead, provided by rename, taken back, zeroed again.

use super::*;

const SEGMENT: u64 = 1 << 20;

struct DataDirectory {
    directory: tempfile::TempDir,
}

impl DataDirectory {
    fn new() -> DataDirectory {
        // A directory beside the test executable, because direct I/O needs a real disk.
        let executable = std::env::current_exe().unwrap();
        let directory = tempfile::tempdir_in(executable.parent().unwrap()).unwrap();
        fs::create_dir(directory.path().join("log")).unwrap();
        DataDirectory { directory }
    }

    fn spares(&self) -> Spares {
        Spares::open(&self.directory.path().join("spare"), SEGMENT, 1).unwrap()
    }

    fn segment(&self, name: &str) -> PathBuf {
        self.directory.path().join("log").join(name)
    }
}

fn zero_three(spares: &Spares) {
    (0..3).for_each(|_| spares.zero_one(&mut || SLICE).unwrap());
}

fn is_zero(path: &Path) -> bool {
    let bytes = fs::read(path).unwrap();
    bytes.len() as u64 == SEGMENT && bytes.iter().all(|byte| *byte == 0)
}

#[test]
fn files_are_ready_before_they_are_needed_and_survive_a_restart() {
    let data = DataDirectory::new();
    let spares = data.spares();
    zero_three(&spares);
    assert_eq!(spares.ready(), 3);
    let again = data.spares();
    assert_eq!(again.ready(), 3);
    again.provide(&data.segment("a"), false).unwrap();
    assert!(is_zero(&data.segment("a")));
    assert_eq!(again.provided_ready.load(Ordering::Relaxed), 1);
}

#[test]
fn an_empty_pool_provides_all_the_same() {
    let data = DataDirectory::new();
    let spares = data.spares();
    spares.provide(&data.segment("a"), false).unwrap();
    assert!(is_zero(&data.segment("a")));
    assert_eq!(spares.provided_cold.load(Ordering::Relaxed), 1);
}

/// An operator may delete spare files to free space while the node runs.
#[test]
fn files_that_were_deleted_are_not_missed() {
    let data = DataDirectory::new();
    let spares = data.spares();
    zero_three(&spares);
    for file in fs::read_dir(data.directory.path().join("spare")).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    spares.provide(&data.segment("a"), false).unwrap();
    assert!(is_zero(&data.segment("a")));
}

#[test]
fn a_file_that_was_used_is_zeros_when_it_comes_again() {
    let data = DataDirectory::new();
    let spares = data.spares();
    for provided in ["from a dirty file", "zeroed by the thread"] {
        let path = data.segment("a");
        spares.provide(&path, false).unwrap();
        assert!(is_zero(&path), "{provided}");
        fs::write(&path, vec![7; SEGMENT as usize]).unwrap();
        spares.reclaim(&path, false).unwrap();
        assert!(!path.exists());
    }
    zero_three(&spares);
    for name in ["a", "b", "c"] {
        spares.provide(&data.segment(name), false).unwrap();
        assert!(is_zero(&data.segment(name)));
    }
}

#[test]
fn no_file_is_ever_replaced() {
    let data = DataDirectory::new();
    let spares = data.spares();
    let path = data.segment("a");
    fs::write(&path, "precious").unwrap();
    spares.provide(&path, false).unwrap_err();
    assert_eq!(fs::read(&path).unwrap(), b"precious");
}

/// A backup made with hard links shares the node's files, so reusing one would destroy the backup.
#[test]
fn a_file_with_a_hard_link_is_never_used_again() {
    let data = DataDirectory::new();
    let spares = data.spares();
    let link = |path: &Path, name: &str| {
        let link = data.directory.path().join(name);
        fs::hard_link(path, &link).unwrap();
        link
    };
    let path = data.segment("a");
    fs::write(&path, vec![7; SEGMENT as usize]).unwrap();
    let freed = link(&path, "freed");
    spares.reclaim(&path, false).unwrap();
    fs::write(&path, vec![7; SEGMENT as usize]).unwrap();
    spares.reclaim(&path, false).unwrap();
    let dirty = link(&spares.state().dirty[0], "dirty");
    zero_three(&spares);
    let ready = link(spares.state().ready.last().unwrap(), "ready");
    for name in ["a", "b", "c", "d"] {
        spares.provide(&data.segment(name), false).unwrap();
        assert!(is_zero(&data.segment(name)));
        fs::write(data.segment(name), "new").unwrap();
    }
    assert!(is_zero(&ready));
    for path in [freed, dirty] {
        assert!(fs::read(path).unwrap().iter().all(|byte| *byte == 7));
    }
}

#[test]
fn a_burst_of_trimmed_files_takes_the_room_of_missing_spares() {
    let data = DataDirectory::new();
    let directory = data.directory.path().join("spare");
    let spares = Spares::open(&directory, SEGMENT, 3).unwrap();
    let path = data.segment("a");
    for _ in 0..8 {
        fs::write(&path, vec![7; SEGMENT as usize]).unwrap();
        spares.reclaim(&path, true).unwrap();
    }
    assert_eq!(spares.state().used.len(), 5);
    zero_three(&spares);
    assert!(spares.state().ready.iter().all(|path| is_zero(path)));
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 6);
}

#[test]
fn logs_that_roll_together_each_find_a_used_file() {
    let data = DataDirectory::new();
    let spares = data.spares();
    let paths = Vec::from_iter((0..6).map(|log| data.segment(&format!("{log}/a"))));
    for path in &paths {
        fs::create_dir(path.parent().unwrap()).unwrap();
        spares.provide(path, true).unwrap();
    }
    for path in &paths {
        spares.reclaim(path, true).unwrap();
    }
    for path in &paths {
        assert_eq!(spares.provide(path, true).unwrap(), REUSED);
    }
}
