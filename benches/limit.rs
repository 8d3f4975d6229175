//! The I/O of three nodes and their load without any millrace code: a control for its throughput.
//!
//! Run with `cargo bench --bench limit -- --dir DIR --seconds S --batch-bytes N`. There are three
//! logs, each with a client, a leader and two followers, connected by loopback TCP. A leader
//! gathers the client's batches into blocks and sends each block to its followers while it writes
//! it. A batch is acknowledged once it is durable at the leader and one follower. The last line of
//! output is JSON; `bytes_per_s` counts acknowledged bytes.
//!
//! This is an upper bound, so it omits all other work: no headers, checksums or new files. The
//! clients never pause, so every block is full. A batch may span blocks.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, mpsc};
use std::time::{Duration, Instant};
use std::{process, thread};

use clap::{Parser, value_parser};

const BLOCK_BYTES: usize = 1 << 20;
/// Writes of one replica in flight.
const WRITE_DEPTH: usize = 8;
/// Blocks that a leader may have received beyond the durable end of its slowest replica.
const LAG_BLOCKS: u64 = 16;
/// A file is as large as a default segment. The writes wrap around in it.
const FILE_BLOCKS: u64 = 64;
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// Long enough for the followers to reach their steady lag.
const WARM_UP: Duration = Duration::from_millis(500);

/// Measures three replicated logs that do nothing but their I/O.
#[derive(Parser)]
struct Args {
    /// A folder on the disk under test; needs 576 MiB
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// Seconds to measure, after half a second of warm-up
    #[arg(long, default_value = "2", value_parser = seconds)]
    seconds: Duration,
    /// Bytes of a client's batch
    #[arg(long, default_value_t = 102_400, value_parser = value_parser!(u32).range(1..=1 << 26))]
    batch_bytes: u32,
    // `cargo bench [NAME]` passes these two. The name may mean another benchmark.
    #[arg(long, hide = true)]
    bench: bool,
    #[arg(hide = true)]
    name: Option<String>,
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    match text.parse() {
        Ok(seconds @ 0.1..=3600.0) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("use a number from 0.1 to 3600"),
    }
}

fn main() {
    let args = Args::parse();
    if args.name.is_some_and(|name| !"limit".contains(&name)) {
        return;
    }
    let (dir, batch_bytes) = (args.dir.display(), u64::from(args.batch_bytes));
    let refuse = |error| {
        eprintln!("limit: --dir {dir}: {error}; name a folder with room and direct I/O");
        process::exit(2)
    };
    let file = |()| prewritten(&args.dir).unwrap_or_else(refuse);
    let files = [[(); 3]; 3].map(|replicas| replicas.map(file));
    let acked = files.map(|files| start_log(files, batch_bytes).unwrap_or_else(|e| fail(e)));
    let batches = || -> u64 { acked.iter().map(|log| log.load(Ordering::Relaxed)).sum() };
    thread::sleep(WARM_UP);
    let (start, before) = (Instant::now(), batches());
    thread::sleep(args.seconds);
    let (bytes, seconds) = ((batches() - before) * batch_bytes, start.elapsed());
    if bytes == 0 {
        fail(io::Error::other("no acknowledgement; raise --seconds"));
    }
    let bytes_per_s = bytes as f64 / seconds.as_secs_f64();
    println!(r#"{{"batch_bytes":{batch_bytes},"bytes_per_s":{bytes_per_s:.0}}}"#);
}

fn fail(error: io::Error) -> ! {
    eprintln!("limit: {error}");
    process::exit(1)
}

/// Repeats `step` on a new thread until the process ends. An error ends the process.
fn repeat(mut step: impl FnMut() -> io::Result<()> + Send + 'static) {
    thread::spawn(move || {
        loop {
            step().unwrap_or_else(|error| fail(error));
        }
    });
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics")
}

/// Memory for direct I/O. Huge pages are cheaper to pin, and split a write into fewer pieces.
fn aligned(bytes: usize) -> &'static mut [u8] {
    let memory = vec![0_u8; bytes + HUGE_PAGE_BYTES].leak();
    let start = memory.as_ptr().align_offset(HUGE_PAGE_BYTES);
    let memory = &mut memory[start..start + bytes];
    // SAFETY: the range is ours, and the advice keeps its contents. A refusal only costs speed.
    unsafe { libc::madvise(memory.as_mut_ptr().cast(), bytes, libc::MADV_HUGEPAGE) };
    memory
}

/// A file whose blocks are all allocated. It has no name, so it vanishes however the process ends.
fn prewritten(dir: &Path) -> io::Result<File> {
    let path = dir.join(format!("limit-{}", process::id()));
    File::create_new(&path)?;
    let flags = libc::O_DIRECT | libc::O_DSYNC;
    let file = File::options().write(true).custom_flags(flags).open(&path);
    fs::remove_file(&path)?;
    let (mut file, filler) = (file?, aligned(8 * BLOCK_BYTES));
    // Some virtual disks do not allocate space for zeros.
    filler.fill(0x5a);
    (0..FILE_BLOCKS / 8).try_for_each(|_| file.write_all(filler))?;
    Ok(file)
}

/// Both ends of a loopback connection.
fn connection() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    near.set_nodelay(true).and(far.set_nodelay(true))?;
    Ok((near, far))
}

/// Passes each acknowledgement from `socket` to `on_ack`. An acknowledgement is a running total.
fn read_acks(socket: &TcpStream, on_ack: impl Fn(u64) + Send + 'static) -> io::Result<()> {
    let (mut socket, mut ack) = (socket.try_clone()?, [0; 8]);
    repeat(move || {
        socket.read_exact(&mut ack)?;
        on_ack(u64::from_le_bytes(ack));
        Ok(())
    });
    Ok(())
}

/// Starts a client, a leader and two followers. Returns the client's count of acknowledged batches.
fn start_log([own, followers @ ..]: [File; 3], batch_bytes: u64) -> io::Result<&'static AtomicU64> {
    let (client, from_client) = connection()?;
    let leader = Replica::new(from_client, followers.len(), batch_bytes);
    let mut links = Vec::new();
    for (index, file) in followers.into_iter().enumerate() {
        let (mut link, from_leader) = connection()?;
        Replica::new(from_leader, 0, BLOCK_BYTES as u64).start(file, Vec::new());
        read_acks(&link, move |end| leader.follower_acked(index, end))?;
        let (queue, blocks) = mpsc::channel::<Arc<Block>>();
        repeat(move || link.write_all(blocks.recv().map_err(io::Error::other)?.bytes));
        links.push(queue);
    }
    leader.start(own, links);
    start_client(client, batch_bytes as usize)
}

fn start_client(mut socket: TcpStream, batch_bytes: usize) -> io::Result<&'static AtomicU64> {
    let acked: &AtomicU64 = Box::leak(Box::default());
    read_acks(&socket, move |total| acked.store(total, Ordering::Relaxed))?;
    let (mut random, mut start) = (vec![0; BLOCK_BYTES + batch_bytes], 0);
    getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
    repeat(move || {
        // The odd modulus shifts the bytes in each block, so a disk finds no duplicate pages.
        start = (start + batch_bytes) % (BLOCK_BYTES - 1);
        socket.write_all(&random[start..start + batch_bytes])
    });
    Ok(acked)
}

/// A received block. Its buffer returns to the replica after the write and all sends.
struct Block {
    number: u64,
    bytes: &'static mut [u8],
    replica: &'static Replica,
}

impl Drop for Block {
    fn drop(&mut self) {
        let buffer = std::mem::take(&mut self.bytes);
        lock(&self.replica.state).free.push(buffer);
        self.replica.changed.notify_one();
    }
}

/// A leader, or a follower, which is a replica without followers of its own.
struct Replica {
    /// Brings the bytes and takes the acknowledgements.
    upstream: TcpStream,
    /// Acknowledgements count in this unit: batches for a client, blocks for a leader.
    unit_bytes: u64,
    state: Mutex<State>,
    changed: Condvar,
}

/// All ends count blocks.
#[derive(Default)]
struct State {
    /// A stack, because the buffer used last is most likely in the CPU's cache.
    free: Vec<&'static mut [u8]>,
    /// Blocks written out of order, beyond the durable end.
    written: BTreeSet<u64>,
    durable_end: u64,
    follower_ends: Vec<u64>,
    acked_units: u64,
}

impl Replica {
    fn new(upstream: TcpStream, followers: usize, unit_bytes: u64) -> &'static Replica {
        let memory = aligned(LAG_BLOCKS as usize * BLOCK_BYTES);
        Box::leak(Box::new(Replica {
            upstream,
            unit_bytes,
            state: Mutex::new(State {
                free: memory.chunks_mut(BLOCK_BYTES).collect(),
                follower_ends: vec![0; followers],
                ..State::default()
            }),
            changed: Condvar::new(),
        }))
    }

    /// Receives blocks, and passes each to the writers and to the followers' `queues`.
    fn start(&'static self, file: File, mut queues: Vec<mpsc::Sender<Arc<Block>>>) {
        let (writes, blocks) = mpsc::channel();
        queues.insert(0, writes);
        let (file, blocks) = &*Box::leak(Box::new((file, Mutex::new(blocks))));
        for _ in 0..WRITE_DEPTH {
            repeat(move || {
                let block = lock(blocks).recv().map_err(io::Error::other)?;
                file.write_all_at(block.bytes, block.number % FILE_BLOCKS * BLOCK_BYTES as u64)?;
                self.written(block.number);
                Ok(())
            });
        }
        let mut number = 0;
        repeat(move || {
            let block = Arc::new(self.receive(number)?);
            number += 1;
            let mut queues = queues.iter();
            queues.try_for_each(|queue| queue.send(Arc::clone(&block)).map_err(io::Error::other))
        });
    }

    fn receive(&'static self, number: u64) -> io::Result<Block> {
        let must_wait = |state: &mut State| {
            let mut ends = state.follower_ends.iter().chain([&state.durable_end]);
            state.free.is_empty() || ends.any(|end| number >= end + LAG_BLOCKS)
        };
        let state = self.changed.wait_while(lock(&self.state), must_wait);
        let bytes = state.expect("no thread panics").free.pop();
        let bytes = bytes.expect("the wait ends with a free buffer");
        (&self.upstream).read_exact(bytes)?;
        Ok(Block {
            number,
            bytes,
            replica: self,
        })
    }

    fn written(&self, number: u64) {
        let state = &mut *lock(&self.state);
        state.written.insert(number);
        while state.written.remove(&state.durable_end) {
            state.durable_end += 1;
        }
        self.acknowledge(state);
    }

    fn follower_acked(&self, follower: usize, end: u64) {
        let state = &mut *lock(&self.state);
        state.follower_ends[follower] = end;
        self.acknowledge(state);
    }

    /// Acknowledges what is durable here and, at a leader, at one follower.
    fn acknowledge(&self, state: &mut State) {
        let replicated = state.follower_ends.iter().max().unwrap_or(&u64::MAX);
        let units = state.durable_end.min(*replicated) * BLOCK_BYTES as u64 / self.unit_bytes;
        if units > state.acked_units {
            state.acked_units = units;
            let sent = (&self.upstream).write_all(&units.to_le_bytes());
            sent.unwrap_or_else(|error| fail(error));
        }
        self.changed.notify_one();
    }
}
