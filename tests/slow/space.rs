//! File systems and their limits, with real processes on small file systems of their own. On a full
//! disk nothing crashes, nothing acknowledged is lost, and everything comes back by itself.
//!
//! Needs root and a loop device: an ext4 image of 256 MiB is mounted below the build directory and
//! removed at the end, even after a failure. Every record is a batch of its own with a number
//! in it, so that each answer can be compared with what is read later.

use crate::mount::Mount;
use crate::need_root;
use crate::support::{Cluster, Node, PATIENCE, Place, finish, millrace, refuses, text, wait_until};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const IMAGE_BYTES: u64 = 256 << 20;
const FILLER_BYTES: u64 = 48 << 20;
const RECORD_BYTES: usize = 900_000;

/// Takes space; removing the file gives it back.
fn fill(path: &Path, bytes: u64) {
    let mut file = File::create(path).expect("there is space");
    let piece = vec![0xA5; 1 << 20];
    for _ in 0..bytes >> 20 {
        file.write_all(&piece).expect("there is space");
    }
    file.sync_all().expect("there is space");
}

/// Nodes of one shard with their data on one file system. They do not run yet.
fn set_on(mounted: &Path, nodes: usize) -> Cluster {
    let set = Cluster::new(nodes).shards(1);
    for node in set.ids() {
        let data = mounted.join(format!("node-{node}"));
        fs::create_dir_all(&data).expect("a directory");
        std::os::unix::fs::symlink(data, set.data(node)).expect("a link to the disk");
    }
    set
}

/// What was acknowledged: number of the record by offset.
#[derive(Default)]
struct Acked {
    by_offset: BTreeMap<u64, usize>,
    next: usize,
}

fn record(number: usize) -> Vec<u8> {
    let mut line = format!("{number} ").into_bytes();
    line.resize(RECORD_BYTES, b'a' + (number % 26) as u8);
    line.push(b'\n');
    line
}

impl Acked {
    /// Appends one record; whether it was acknowledged, and what was said if not.
    fn append(&mut self, node: &Node, timeout_ms: u64) -> Result<(), String> {
        let number = self.next;
        self.next += 1;
        let mut command = millrace();
        command.args(["append", "--node", &node.address, "--shard", "0"]);
        command.args(["--level", "quorum", "--timeout-ms", &timeout_ms.to_string()]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().expect("the command runs");
        let mut stdin = child.stdin.take().expect("piped");
        let writer = std::thread::spawn(move || stdin.write_all(&record(number)));
        let output = child.wait_with_output().expect("the command ends");
        // A command that ends early closes its input.
        let _ = writer.join().expect("the thread writes");
        if !output.status.success() {
            return Err(text(&output.stderr));
        }
        let said = text(&output.stdout);
        let offset = said
            .trim()
            .split_once(' ')
            .and_then(|(_, offset)| offset.parse().ok());
        let before = self
            .by_offset
            .insert(offset.expect("shard and offset"), number);
        assert_eq!(before, None, "an offset is given once");
        Ok(())
    }

    /// Appends until the disk is full; how many were acknowledged.
    fn until_full(&mut self, node: &Node) -> usize {
        let before = self.by_offset.len();
        let until = Instant::now() + 4 * PATIENCE;
        while self.by_offset.len() < before + 400 {
            // On a busy machine an append may also just take too long.
            if let Err(said) = self.append(node, 3_000) {
                let full = node.status()["shards"][0]["disk_full"] == true;
                if full || said.contains("the disk is full") {
                    return self.by_offset.len() - before;
                }
                assert!(Instant::now() < until, "neither full nor appending: {said}");
            }
        }
        panic!("400 records of {RECORD_BYTES} bytes on {IMAGE_BYTES}, three times");
    }

    /// Appends go on by themselves, within the patience of a test.
    fn goes_on(&mut self, node: &Node) {
        wait_until("appends go on", || self.append(node, 3_000).is_ok());
    }

    /// Every record that was acknowledged and is not trimmed reads as it was written.
    fn are_there(&self, node: &Node) {
        let read = self.read_as_written(node);
        assert_eq!(read, self.kept_by(node), "records are missing");
    }

    /// Acknowledged records that this node should have.
    fn kept_by(&self, node: &Node) -> usize {
        self.by_offset.range(start_of(&node.status())..).count()
    }

    /// How many acknowledged records this node has: from its first offset on, without a gap, and
    /// as they were written. The other two may have acknowledged more while its disk was full.
    fn read_as_written(&self, node: &Node) -> usize {
        let status = node.status();
        let mut read = millrace();
        read.args(["read", "--node", &node.address, "--shard", "0"]);
        read.args([
            "--level",
            "committed",
            "--from",
            &start_of(&status).to_string(),
        ]);
        let output = finish(read);
        // A node on a full disk may lack the newest records.
        let said = text(&output.stderr);
        let lacks_some = said.contains("records are missing");
        assert!(output.status.success() || lacks_some, "{said}");
        let lines: Vec<&[u8]> = output
            .stdout
            .split_inclusive(|byte| *byte == b'\n')
            .collect();
        let mut as_written = 0;
        for (offset, number) in self.by_offset.range(start_of(&status)..) {
            let Some(line) = lines.get((offset - start_of(&status)) as usize) else {
                break;
            };
            assert!(
                *line == record(*number),
                "record {number} at offset {offset}"
            );
            as_written += 1;
        }
        as_written
    }
}

/// First offset that a node keeps.
fn start_of(status: &serde_json::Value) -> u64 {
    status["shards"][0]["log_start_offset"]
        .as_u64()
        .unwrap_or(0)
}

#[test]
fn a_file_system_that_is_filled_twice_loses_nothing_and_comes_back() {
    let mount = Mount::ext4(IMAGE_BYTES);
    let mut set = set_on(&mount.directory, 3);
    let fillers = [1, 2].map(|number| mount.directory.join(format!("filler-{number}")));
    fillers.iter().for_each(|path| fill(path, FILLER_BYTES));
    set.start_all();
    let mut acked = Acked::default();
    assert!(acked.until_full(set.node(1)) > 0, "there is space at first");
    acked.are_there(set.node(1));

    // A full disk keeps no node from starting, nor from answering reads.
    set.kill(2);
    set.start_node(2);
    assert!(acked.read_as_written(set.node(2)) > 0, "it answers reads");
    acked.are_there(set.node(1));
    fs::remove_file(&fillers[0]).expect("ours");
    acked.goes_on(set.node(1));
    assert!(acked.until_full(set.node(1)) > 0, "the space is used");
    // A node on a full disk stops cleanly.
    set.stop(3);
    set.start_node(3);
    // The nodes share the file system, so two of them may still have had room in their files.
    acked.until_full(set.node(1));

    // With a bound, the logs make the space themselves.
    set.stop_all();
    set.set("log = { retention = 'fifo', retention_bytes = 16777216 }");
    set.start_all();
    acked.goes_on(set.node(1));
    acked.goes_on(set.node(1));
    assert!(start_of(&set.status(1)) > 0, "the oldest segments are gone");
    fs::remove_file(&fillers[1]).expect("ours");
    for _ in 0..10 {
        acked.goes_on(set.node(1));
    }

    set.wait_until_equal();
    let start = |node| start_of(&set.status(node));
    wait_until("all logs start alike", || {
        set.ids().all(|node| start(node) == start(1))
    });
    for node in set.ids() {
        acked.are_there(set.node(node));
        assert_eq!(set.logs(node)[0]["failed"], "");
    }
    // A stop would begin an epoch at the others, and so a block.
    set.kill_all();
    // After a kill, the newest segment may end with the leftovers of a reused file.
    let sealed = |node| {
        let mut all = set.segments(node, "7-0");
        all.pop_last();
        all
    };
    let first = sealed(1);
    assert!(first.len() > 1, "the log has rolled");
    assert!(sealed(2) == first && sealed(3) == first, "replicas differ");
    println!("{} records acknowledged", acked.by_offset.len());
}

/// A mounted image, besides those of `Mount`.
struct Image(PathBuf);

impl Image {
    fn mount(image: &Path, directory: PathBuf) -> Image {
        fs::create_dir(&directory).expect("a directory");
        run(Command::new("mount")
            .args(["-o", "loop"])
            .args([image, &directory]));
        Image(directory)
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        // A process that was just killed may hold its files for a moment.
        for _ in 0..100 {
            let ended = Command::new("umount").arg(&self.0).output();
            if ended.is_ok_and(|ended| ended.status.success()) {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn run(command: &mut Command) {
    let output = command.output().expect("the command runs");
    assert!(
        output.status.success(),
        "{command:?}: {}",
        text(&output.stderr)
    );
}

/// A producer that gets its records from a pipe.
fn producer(node: &Node) -> Child {
    let mut command = millrace();
    command.args(["append", "--node", &node.address, "--shard", "0"]);
    command.args(["--timeout-ms", "60000"]);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::null());
    command.spawn().expect("the command runs")
}

/// Appends these records at once, which is faster than files are prepared.
fn append_all(node: &Node, numbers: std::ops::Range<usize>) {
    let mut child = producer(node);
    let mut stdin = child.stdin.take().expect("piped");
    for number in numbers {
        stdin.write_all(&record(number)).expect("the command reads");
    }
    drop(stdin);
    assert!(child.wait().expect("it ends").success());
}

fn read_all(node: &Node) -> Vec<u8> {
    let mut read = millrace();
    read.args(["read", "--node", &node.address, "--shard", "0"]);
    let output = finish(read);
    assert!(output.status.success(), "{}", text(&output.stderr));
    output.stdout
}

/// The drive keeps every write, as a drive with power-loss protection does. The file system's cache
/// is lost.
#[test]
fn a_protected_drive_keeps_every_record_without_dsync() {
    let mount = Mount::ext4(IMAGE_BYTES);
    // The journal is written when a file is synced, and not by the clock.
    let mut remount = Command::new("mount");
    run(remount
        .args(["-o", "remount,commit=300"])
        .arg(&mount.directory));
    let sync = "log.sync = 'none'";
    let mut set = set_on(&mount.directory, 1).with(sync).started();
    append_all(set.node(1), 0..1);
    set.stop(1);
    // Space that was merely allocated, as a log has it that is faster than the disk.
    let spares = fs::read_dir(set.data(1).join("spare")).expect("the spares");
    let spares = spares.map(|entry| entry.expect("an entry").path());
    for path in spares.chain([set.data(1).join("7-0/next.seg")]) {
        run(Command::new("fallocate")
            .args(["-z", "-l", "4194304"])
            .arg(path));
    }
    run(Command::new("sync").arg("-f").arg(&mount.directory));
    set.start_node(1);
    append_all(set.node(1), 1..6);
    // Until nothing else has the journal written.
    std::thread::sleep(Duration::from_secs(1));
    append_all(set.node(1), 6..7);
    set.kill(1);
    let (image, copy) = (mount.directory.with_file_name("image"), set.file("copy"));
    run(Command::new("cp")
        .arg("--sparse=always")
        .args([&image, &copy]));

    let after = Image::mount(&copy, set.file("after"));
    let data = after.0.join("node-1");
    set.set(&format!("node.data_dir = {data:?}"));
    set.start_node(1);
    let found = read_all(set.node(1));
    set.kill(1);
    let all: Vec<u8> = (0..7).flat_map(record).collect();
    assert!(found == all, "{} of {} bytes", found.len(), all.len());
}

/// Segments have their space, also where files are copied on each write.
#[test]
fn a_full_btrfs_takes_records_into_its_segments() {
    let folder = Place::new();
    let image = folder.directory.path().join("image");
    let file = File::create(&image).expect("a file");
    file.set_len(2 * IMAGE_BYTES).expect("a sparse file");
    need_root();
    run(Command::new("mkfs.btrfs").arg("-q").arg(&image));
    let mounted = Image::mount(&image, folder.directory.path().join("mounted"));
    let set = set_on(&mounted.0, 1).started();
    let node = set.node(1);
    append_all(node, 0..1);
    let mut filler = File::create(mounted.0.join("filler")).expect("there is space");
    for piece in [1 << 20, 1 << 12] {
        while filler.write_all(&vec![0xA5; piece]).is_ok() {}
    }
    // What it took in memory alone may not fit either.
    let _ = filler.sync_all();
    drop(filler);
    append_all(node, 1..3);
    assert_eq!(node.status()["shards"][0]["failed"], "");
    assert!(read_all(node) == (0..3).flat_map(record).collect::<Vec<u8>>());

    // Behind a snapshot each write needs new space: the log waits for it.
    let snapshot = mounted.0.join("snapshot");
    let volume = ["subvolume", "snapshot", "-r"];
    run(Command::new("btrfs")
        .args(volume)
        .args([&mounted.0, &snapshot]));
    let mut writer = producer(node);
    let mut stdin = writer.stdin.take().expect("piped");
    stdin.write_all(&record(3)).expect("the command reads");
    drop(stdin);
    wait_until("the disk is full", || {
        node.status()["shards"][0]["disk_full"] == true
    });
    run(Command::new("btrfs")
        .args(["subvolume", "delete", "--commit-after"])
        .arg(&snapshot));
    fs::remove_file(mounted.0.join("filler")).expect("ours");
    run(Command::new("btrfs")
        .args(["subvolume", "sync"])
        .arg(&mounted.0));
    assert!(writer.wait().expect("it ends").success());
    assert!(read_all(node) == (0..4).flat_map(record).collect::<Vec<u8>>());
}

/// Without a descriptor for the next segment the log waits, as on a full disk.
#[test]
fn a_log_without_descriptors_goes_on_when_there_are_some() {
    let place = Place::new();
    let config = place.init("");
    let said = place.directory.path().join("said");
    let mut command = millrace();
    command.arg("serve").arg("--config").arg(&config);
    command.stderr(File::create(&said).expect("a file"));
    let node = Node::spawn(command, &place.address());
    let mut child = producer(&node);
    let mut stdin = child.stdin.take().expect("piped");
    stdin.write_all(&record(0)).expect("the command reads");
    wait_until("the record is in the log", || {
        node.status()["shards"][0]["log_end"].as_u64() >= Some(2)
    });

    let is_open = |number: &u64| Path::new(&format!("/proc/{}/fd/{number}", node.pid())).exists();
    let first_free = (0..)
        .find(|number| !is_open(number))
        .expect("numbers do not end");
    let before = node.limit_files(first_free);
    let records = std::thread::spawn(move || {
        for number in 1..20 {
            stdin.write_all(&record(number)).expect("the command reads");
        }
    });
    wait_until("the log needs a file", || {
        fs::read_to_string(&said)
            .expect("readable")
            .contains("no descriptor is left")
    });
    node.limit_files(before);
    records.join().expect("all are written");
    let ended = child.wait().expect("it ends");
    let said = fs::read_to_string(&said).expect("readable");
    assert!(ended.success(), "{said}");
    assert!(read_all(&node) == (0..20).flat_map(record).collect::<Vec<u8>>());
    assert!(node.stop().success());
}

#[test]
fn a_log_on_another_file_system_is_refused() {
    let memory = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let place = Place::new();
    let mut serve = millrace();
    serve.args(["serve", "--config"]);
    serve.arg(place.write_config(1, ""));
    fs::create_dir_all(place.data()).expect("a directory");
    std::os::unix::fs::symlink(memory.path(), place.data().join("7-0")).expect("a symlink");
    refuses(serve, &["7-0", "another file system"]);
}
