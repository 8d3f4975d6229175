//! Measures what the machine can do without millrace: its disk, loopback and CRC.
//!
//! Results are shown as shares of these limits, so that a slow machine is not mistaken for slow
//! nodes. Call each function while no load runs. Read `measure.rs` next.

use std::fs::{self, File};
use std::hint::black_box;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use loadgen::Failure;
use loadgen::measure::stats::histogram;
use serde::Serialize;
use serde_json::Value;

use super::cases::NODES;
use crate::Paths;
use crate::child::Child;

/// Seconds of one measurement of the disk's bandwidth.
const DISK_SECONDS: u64 = 2;
/// Length of one measurement in memory.
const BRIEF: Duration = Duration::from_millis(200);
const CHUNK_BYTES: usize = 256 << 10;
const ROUND_TRIPS: u32 = 1000;
/// Time that a measuring program may take beyond its own.
const GRACE: Duration = Duration::from_secs(60);

/// The hardware, and its limits that do not change during a run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Machine {
    /// CPUs, memory, kernel and file system.
    pub hardware: String,
    /// The rate of one TCP connection.
    pub loopback_bytes_per_s: f64,
    /// The rate of one core.
    pub crc_bytes_per_s: f64,
}

impl Machine {
    /// This machine, with the file system of `work`.
    pub fn measure(work: &Path) -> Result<Machine, Failure> {
        let chunk = vec![0x5a; CHUNK_BYTES];
        let crc = chunks_per_s(|| {
            black_box(crc32fast::hash(black_box(&chunk)));
            Ok(())
        });
        let loopback = over_loopback(
            |mut server| {
                let mut chunk = vec![0; CHUNK_BYTES];
                while matches!(server.read(&mut chunk), Ok(1..)) {}
            },
            |mut client| chunks_per_s(|| client.write_all(&chunk)),
        );
        Ok(Machine {
            hardware: hardware(work),
            loopback_bytes_per_s: loopback? * CHUNK_BYTES as f64,
            crc_bytes_per_s: crc.map_err(Failure::failed)? * CHUNK_BYTES as f64,
        })
    }
}

/// The parts of the least latency of a durable, replicated append, each at p50 and p99.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Floor {
    /// A durable write of one block, with three writers.
    pub write_us: [f64; 2],
    /// A round trip over loopback.
    pub round_trip_us: [f64; 2],
}

impl Floor {
    /// One write and two round trips, at p50 and p99.
    pub fn latency_ms(&self) -> [f64; 2] {
        [0, 1].map(|index| (self.write_us[index] + 2.0 * self.round_trip_us[index]) / 1000.0)
    }
}

fn chunks_per_s(mut one: impl FnMut() -> io::Result<()>) -> io::Result<f64> {
    let (began, mut chunks) = (Instant::now(), 0.0);
    while began.elapsed() < BRIEF {
        one()?;
        chunks += 1.0;
    }
    Ok(chunks / began.elapsed().as_secs_f64())
}

/// Runs both ends of a new connection. `serve` must return when the connection ends.
fn over_loopback<T>(
    serve: impl FnOnce(TcpStream) + Send,
    call: impl FnOnce(TcpStream) -> io::Result<T>,
) -> Result<T, Failure> {
    let run = || {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let client = TcpStream::connect(listener.local_addr()?)?;
        let (server, _) = listener.accept()?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        thread::scope(|scope| {
            scope.spawn(move || serve(server));
            call(client)
        })
    };
    run().map_err(|error| Failure::Failed(format!("cannot measure loopback: {error}")))
}

fn hardware(work: &Path) -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let field = |path: &str, key: &str| {
        let text = read(path);
        let line = text.lines().find(|line| line.starts_with(key))?;
        Some(line.split_once(':')?.1.trim().to_owned())
    };
    let cpus = thread::available_parallelism().map_or(0, usize::from);
    let model = field("/proc/cpuinfo", "model name").unwrap_or_else(|| "unknown".to_owned());
    let memory = field("/proc/meminfo", "MemTotal");
    let kib = memory.and_then(|text| text.trim_end_matches(" kB").parse::<f64>().ok());
    let (work, mounts) = (fs::canonicalize(work), read("/proc/mounts"));
    let mounts = mounts.lines().filter_map(|line| {
        let mut words = line.split(' ');
        let (device, point, kind) = (words.next()?, words.next()?, words.next()?);
        let holds_work = work.as_ref().is_ok_and(|work| work.starts_with(point));
        holds_work.then(|| (point.len(), format!("{kind} on {device}")))
    });
    let disk = mounts.max_by_key(|(depth, _)| *depth).unwrap_or_default().1;
    format!(
        "{cpus} CPUs ({model}), {:.0} GiB of memory, Linux {}, {disk}",
        kib.unwrap_or(0.0) / f64::from(1 << 20),
        read("/proc/sys/kernel/osrelease").trim()
    )
}

/// Waits until the file system of `work` has written what is pending, such as the deletion of a
/// cluster's files. Otherwise that work would slow the next measurement.
pub(super) fn flush(work: &Path) {
    if let Ok(folder) = File::open(work) {
        // SAFETY: the descriptor is open. A failure only leaves the work pending.
        unsafe { libc::syncfs(folder.as_raw_fd()) };
    }
}

/// The bytes written so far to the block device of `work`; none if it has no device of its own.
pub(super) fn device_bytes(work: &Path) -> Option<u64> {
    let device = fs::metadata(work).ok()?.dev();
    let (major, minor) = (libc::major(device), libc::minor(device));
    let counters = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    // The kernel counts sectors of 512 bytes, whatever the device's own are.
    let sectors: u64 = counters.split_whitespace().nth(6)?.parse().ok()?;
    Some(512 * sectors)
}

/// Runs a measuring program on a quiet disk, and picks figures from the JSON at the end of its
/// output.
pub(super) fn run_for_json<T>(
    command: &mut Command,
    work: &Path,
    seconds: f64,
    pick: impl Fn(&Value) -> Option<T>,
) -> Result<T, Failure> {
    flush(work);
    let limit = Duration::from_secs_f64(seconds) + GRACE;
    let ended = Child::start(command, work, "limit", limit)?.wait()?;
    flush(work);
    let from = ended.stdout.rfind("\n{").unwrap_or(0);
    let output: Option<Value> = serde_json::from_str(&ended.stdout[from..]).ok();
    let program = command.get_program().to_string_lossy();
    let failed = || Failure::Failed(format!("{program}: {}", ended.tail(5)));
    output.as_ref().and_then(pick).ok_or_else(failed)
}

/// The rate of three writers together on the disk of `paths.work`, bytes a second.
pub fn disk(paths: &Paths) -> Result<f64, Failure> {
    let mut command = Command::new(paths.bin.join("millrace"));
    command
        .args(["check", "--disk", "--json"])
        .args(["--seconds", &DISK_SECONDS.to_string()])
        .arg("--data-dir")
        .arg(&paths.work);
    let pick = |output: &Value| output["disk"]["total_bytes_per_s"].as_f64();
    run_for_json(&mut command, &paths.work, DISK_SECONDS as f64, pick)
}

/// Acknowledged bytes a second of the program of `benches/limit.rs`.
pub fn reference(
    program: &Path,
    work: &Path,
    seconds: f64,
    batch_bytes: u64,
) -> Result<f64, Failure> {
    let mut command = Command::new(program);
    command
        .args(["--seconds", &seconds.ceil().to_string()])
        .args(["--batch-bytes", &batch_bytes.to_string()])
        .arg("--dir")
        .arg(work);
    run_for_json(&mut command, work, seconds, |output| {
        output["bytes_per_s"].as_f64()
    })
}

/// The latency of the disk and of loopback, for `rate` blocks a second of `bytes` each.
pub fn floor(work: &Path, rate: f64, bytes: usize, seconds: f64) -> Result<Floor, Failure> {
    Ok(Floor {
        write_us: paced_writes(work, rate, bytes.next_multiple_of(4096), seconds)?,
        round_trip_us: round_trips(rate, bytes)?,
    })
}

fn paced_writes(work: &Path, rate: f64, bytes: usize, seconds: f64) -> Result<[f64; 2], Failure> {
    let mut command = Command::new("fio");
    command
        .current_dir(work)
        .args(["--name=floor", "--size=32m", "--overwrite=1", "--unlink=1"])
        .args(["--rw=write", "--direct=1", "--sync=dsync"])
        .args(["--time_based", "--group_reporting", "--output-format=json"])
        .arg(format!("--numjobs={NODES}"))
        .arg(format!("--bs={bytes}"))
        .arg(format!("--rate_iops={rate:.0}"))
        .arg(format!("--runtime={:.0}ms", seconds * 1000.0));
    let pick = |output: &Value| {
        let ns = |key: &str| output["jobs"][0]["write"]["clat_ns"]["percentile"][key].as_f64();
        Some([ns("50.000000")? / 1000.0, ns("99.000000")? / 1000.0])
    };
    run_for_json(&mut command, work, seconds, pick)
}

fn round_trips(rate: f64, bytes: usize) -> Result<[f64; 2], Failure> {
    let answer = |mut server: TcpStream| {
        let mut request = vec![0; bytes];
        while server.read_exact(&mut request).is_ok() && server.write_all(&[0]).is_ok() {}
    };
    over_loopback(answer, |mut client| {
        let (request, mut times_us, began) = (vec![0; bytes], histogram(), Instant::now());
        for trip in 1..=ROUND_TRIPS {
            let due = Duration::from_secs_f64(f64::from(trip) / rate);
            thread::sleep(due.saturating_sub(began.elapsed()));
            let sent = Instant::now();
            client.write_all(&request)?;
            client.read_exact(&mut [0])?;
            times_us.saturating_record(sent.elapsed().as_micros() as u64);
        }
        Ok([0.5, 0.99].map(|quantile| times_us.value_at_quantile(quantile) as f64))
    })
}
