//! Private file systems for a test, removed on drop, even after a failure. They need root.

use crate::need_root;
use crate::support::text;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const BLOCK: u64 = 4096;
const LAZY_NOTHING: &str = "lazy_itable_init=0,lazy_journal_init=0";
/// Size of a filler file. It equals the size of the file to move, so nothing else fits after that.
const PIECE: u64 = 1 << 20;

/// A mounted file system.
pub struct Mount {
    pub directory: PathBuf,
    /// The file that holds it, unless it lies in memory.
    image: Option<PathBuf>,
    /// The file system that holds the image. It is unmounted after this one.
    _below: Option<Box<Mount>>,
    _place: tempfile::TempDir,
}

impl Mount {
    /// Mounts an ext4 image of `bytes` under the build directory.
    pub fn ext4(bytes: u64) -> Mount {
        need_root();
        Mount::ext4_in(None, bytes).expect("a loop device")
    }

    /// Mounts an ext4 image of `bytes` backed by only `memory_bytes` of memory. Once that is used
    /// up, a write to a new place fails with an I/O error.
    pub fn ext4_on_too_small(bytes: u64, memory_bytes: u64) -> Mount {
        need_root();
        let place = place().expect("a directory");
        let directory = place.path().join("memory");
        fs::create_dir(&directory).expect("a directory");
        let mut mount = Command::new("mount");
        mount.args([
            "-t",
            "tmpfs",
            "-o",
            &format!("size={memory_bytes}"),
            "tmpfs",
        ]);
        run(mount.arg(&directory)).expect("a tmpfs");
        let memory = Mount {
            directory,
            image: None,
            _below: None,
            _place: place,
        };
        Mount::ext4_in(Some(memory), bytes).expect("a loop device")
    }

    fn ext4_in(below: Option<Mount>, bytes: u64) -> Result<Mount, String> {
        let place = place()?;
        let inside = below
            .as_ref()
            .map_or(place.path(), |below| &below.directory);
        let (image, directory) = (inside.join("image"), place.path().join("mounted"));
        let file = File::create(&image).map_err(|error| error.to_string())?;
        file.set_len(bytes).map_err(|error| error.to_string())?;
        fs::create_dir(&directory).map_err(|error| error.to_string())?;
        // One block group and no lazy initialization, so that only file data follows file data.
        let how = ["-q", "-F", "-b", "4096", "-m", "0", "-E", LAZY_NOTHING];
        run(Command::new("mkfs.ext4").args(how).arg(&image))?;
        let mut mount = Command::new("mount");
        run(mount.args(["-o", "loop"]).args([&image, &directory]))?;
        Ok(Mount {
            directory,
            image: Some(image),
            _below: below.map(Box::new),
            _place: place,
        })
    }

    /// Moves a file to the end of the free space, then cuts the device off in the middle of the
    /// file's first `len` bytes. Reads of any later sector fail with EIO until it is rewritten.
    pub fn make_unreadable(&self, path: &Path, len: u64) -> Result<(), String> {
        let filler = self.directory.join("filler");
        let (moved, size) = (path.with_extension("moved"), PIECE.to_string());
        let mut fills = Vec::new();
        // Fill the file system with pieces; the last one takes the remainder. Then delete the piece
        // nearest the end of the device to make room.
        let rest = loop {
            let piece = filler.with_extension(fills.len().to_string());
            let mut take = Command::new("fallocate");
            if run(take.args(["-l", &size]).arg(&piece)).is_err() {
                break piece;
            }
            fills.push((place_of(&piece)?, piece));
        };
        fills.sort();
        let (_, last) = fills.pop().ok_or("the file system has no space")?;
        fs::remove_file(last).map_err(|error| error.to_string())?;
        run(Command::new("sync").arg("-f").arg(&self.directory))?;
        run(Command::new("cp").arg(path).arg(&moved))?;
        run(Command::new("sync").arg(&moved))?;
        fs::rename(&moved, path).map_err(|error| error.to_string())?;
        for piece in fills.iter().map(|(_, piece)| piece).chain([&rest]) {
            fs::remove_file(piece).map_err(|error| error.to_string())?;
        }
        run(Command::new("sync").arg("-f").arg(&self.directory))?;
        let image = self.image.as_ref().expect("it lies in a file");
        let device = output(
            Command::new("losetup")
                .args(["-n", "-O", "NAME", "-j"])
                .arg(image),
        )?;
        let mut direct = Command::new("losetup");
        run(direct.args(["--direct-io=on", device.trim()]))?;
        let file = File::options().write(true).open(image);
        let end = place_of(path)? + len / 2 / BLOCK * BLOCK;
        file.and_then(|file| file.set_len(end))
            .map_err(|error| error.to_string())
    }

    /// Where the image lies.
    pub fn below(&self) -> Option<&Path> {
        self._below.as_ref().map(|below| below.directory.as_path())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // A process that was just killed may hold its files for a moment.
        for _ in 0..100 {
            if run(Command::new("umount").arg(&self.directory)).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        let _ = run(Command::new("umount").arg("-l").arg(&self.directory));
    }
}

fn place() -> Result<tempfile::TempDir, String> {
    let below = Path::new(env!("CARGO_TARGET_TMPDIR"));
    tempfile::tempdir_in(below).map_err(|error| error.to_string())
}

/// Where on the device the longest part of a file lies.
fn place_of(path: &Path) -> Result<u64, String> {
    let said = output(Command::new("filefrag").arg("-e").arg(path))?;
    // number: from.. to: from.. to: length: ...
    let parts = said.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split([':', '.']).map(str::trim).collect();
        let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
        number(0)?;
        let numbers: Vec<u64> = (1..fields.len()).filter_map(number).collect();
        Some((*numbers.get(4)?, *numbers.get(2)?))
    });
    let longest = parts.max().ok_or(format!("no place in: {said}"))?;
    Ok(longest.1 * BLOCK)
}

fn run(command: &mut Command) -> Result<(), String> {
    output(command).map(drop)
}

fn output(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    Err(format!("{command:?}: {}", text(&output.stderr)))
}
