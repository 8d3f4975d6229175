//! A link to an HTTP server with faults that a test sets while it runs: a TCP proxy on loopback.
//!
//! It reads the HTTP/1.1 requests that pass, so a fault hits a certain request and not a certain
//! byte. Answers pass unread. All connections close when the [`Proxy`] is dropped. It carries no
//! TLS.
//!
//! If several faults are set, the first of these decides: swallow, answer, cut, lose the answer.

use crate::support::ports;
use crate::support::relay::{Connection, Direction, Relay};
use socket2::{SockFilter, SockRef};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

/// Bytes that a thread carries at once.
const CHUNK_BYTES: usize = 64 << 10;

/// A rate-limited link sends about this many chunks a second.
const CHUNKS_PER_SECOND: u64 = 20;

const LINE_END: &[u8] = b"\r\n";

/// A proxy in front of one server.
pub struct Proxy {
    port: u16,
    link: Arc<Link>,
    /// None while connections are refused.
    relay: Mutex<Option<Relay>>,
}

impl Proxy {
    /// A link without faults to `target`, `host:port`. While the target is down, the proxy accepts
    /// connections and closes them.
    pub fn to(target: &str) -> Proxy {
        let proxy = Proxy {
            port: ports::reserve(1),
            link: Arc::new(Link::to(target)),
            relay: Mutex::new(None),
        };
        proxy.refuse(false);
        proxy
    }

    /// `host:port` of the proxy.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// Breaks the connection in the middle of every `n`-th request that has a body, counted from
    /// now. The target gets the first half. 0 ends the fault.
    pub fn cut_every(&self, n: u64) {
        let mut faults = self.link.faults();
        faults.cut_every = n;
        faults.bodies = 0;
    }

    /// Breaks the connection instead of answering the next `count` requests that change the target.
    /// The target gets them whole and handles them.
    pub fn lose_answers(&self, count: u64) {
        self.link.faults().answers_to_lose = count;
    }

    /// Breaks the connection instead of answering the next request that changes the target, and
    /// then answers 503 until [`Proxy::answer`] says otherwise.
    pub fn fail_after_a_write(&self) {
        let mut faults = self.link.faults();
        faults.answers_to_lose = 1;
        faults.then_fails = true;
    }

    /// Answers the next `count` requests itself, with these headers and no body. The target does
    /// not get them. 0 ends the fault.
    pub fn answer(&self, count: u64, status: u16, headers: &[(&str, &str)]) {
        let mut answer = format!("HTTP/1.1 {status} Fault\r\ncontent-length: 0\r\n");
        for (name, value) in headers {
            answer.push_str(&format!("{name}: {value}\r\n"));
        }
        answer.push_str("\r\n");
        let mut faults = self.link.faults();
        faults.answers_to_give = count;
        faults.answer = answer;
    }

    /// Reads requests and never answers them. Connections that have sent one stay silent when the
    /// fault ends.
    pub fn swallow(&self, swallow: bool) {
        self.link.faults().swallow = swallow;
    }

    /// Closes the port and all connections, as if the host were up and the server down. `false`
    /// reopens the port.
    pub fn refuse(&self, refuse: bool) {
        let mut relay = self.relay.lock().expect("sound");
        if refuse {
            *relay = None;
        } else if relay.is_none() {
            let link = self.link.clone();
            let started = Relay::start(self.address(), &self.link.target, move |it| link.serve(it));
            *relay = Some(started.expect("the port is ours"));
        }
    }

    /// Limits each direction of all connections together. The kernel may take some megabytes from
    /// the client before they pass. 0 ends the fault.
    pub fn limit(&self, bytes_per_second: u64) {
        self.link.bytes_per_second.store(bytes_per_second, SeqCst);
    }

    /// Drops one in `one_in` packets from either side, on new connections only. TCP retransmits
    /// them. 0 ends the fault.
    pub fn lose_packets(&self, one_in: u32) {
        self.link.lose_one_in.store(one_in, SeqCst);
    }

    /// Requests whose headers have arrived.
    pub fn requests(&self) -> u64 {
        self.link.requests.load(SeqCst)
    }

    /// Requests cut in the middle of their body.
    pub fn cuts(&self) -> u64 {
        self.link.cuts.load(SeqCst)
    }

    /// Bytes that clients have sent, headers included.
    pub fn bytes_up(&self) -> u64 {
        self.link.bytes_up.load(SeqCst)
    }
}

/// The faults that are set.
#[derive(Default)]
struct Faults {
    swallow: bool,
    answers_to_give: u64,
    answer: String,
    cut_every: u64,
    /// Requests with a body since `cut_every` was set.
    bodies: u64,
    answers_to_lose: u64,
    then_fails: bool,
}

/// What happens to one request.
enum Fate {
    Pass,
    Swallow,
    Answer(String),
    Cut,
    LoseAnswer,
}

impl Faults {
    fn fate(&mut self, head: &Head) -> Fate {
        if self.swallow {
            return Fate::Swallow;
        }
        if self.answers_to_give > 0 {
            self.answers_to_give -= 1;
            return Fate::Answer(self.answer.clone());
        }
        if self.cut_every > 0 && head.body != Body::Bytes(0) {
            self.bodies += 1;
            if self.bodies.is_multiple_of(self.cut_every) {
                return Fate::Cut;
            }
        }
        if self.answers_to_lose > 0 && head.changes_target() {
            self.answers_to_lose -= 1;
            if self.answers_to_lose == 0 && std::mem::take(&mut self.then_fails) {
                self.answers_to_give = u64::MAX;
                self.answer = "HTTP/1.1 503 Fault\r\ncontent-length: 0\r\n\r\n".to_owned();
            }
            return Fate::LoseAnswer;
        }
        Fate::Pass
    }
}

/// What all connections share.
struct Link {
    target: String,
    faults: Mutex<Faults>,
    bytes_per_second: AtomicU64,
    lose_one_in: AtomicU32,
    /// When the bytes that were let through so far have left a limited link.
    up_free: Mutex<Instant>,
    down_free: Mutex<Instant>,
    requests: AtomicU64,
    cuts: AtomicU64,
    bytes_up: AtomicU64,
}

impl Link {
    fn to(target: &str) -> Link {
        Link {
            target: target.to_owned(),
            faults: Mutex::default(),
            bytes_per_second: AtomicU64::new(0),
            lose_one_in: AtomicU32::new(0),
            up_free: Mutex::new(Instant::now()),
            down_free: Mutex::new(Instant::now()),
            requests: AtomicU64::new(0),
            cuts: AtomicU64::new(0),
            bytes_up: AtomicU64::new(0),
        }
    }

    fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().expect("sound")
    }

    /// Serves one client until a fault or one of both ends closes the connection.
    fn serve(&self, connection: &Connection) {
        for stream in [&connection.dialer, &connection.target] {
            if let Some(share) = u32::MAX.checked_div(self.lose_one_in.load(SeqCst)) {
                let filter = SockRef::from(stream).attach_filter(&lossy(share));
                filter.expect("the kernel takes the filter");
            }
        }
        let lose_answer = AtomicBool::new(false);
        connection.both_ways(|direction, _, _| match direction {
            // An error is a closed connection, and then both halves are closed.
            Direction::Up => drop(self.carry_requests(connection, &lose_answer)),
            Direction::Down => self.carry_answers(connection, &lose_answer),
        });
    }

    fn carry_requests(&self, connection: &Connection, lose_answer: &AtomicBool) -> io::Result<()> {
        let (mut client, mut target) = (&connection.dialer, &connection.target);
        let mut from = BufReader::with_capacity(CHUNK_BYTES, client);
        while let Some(head) = Head::read(&mut from)? {
            self.requests.fetch_add(1, SeqCst);
            let fate = self.faults().fate(&head);
            if matches!(fate, Fate::LoseAnswer) {
                lose_answer.store(true, SeqCst);
            }
            let mut nowhere = io::sink();
            let to: &mut dyn Write = match fate {
                Fate::Swallow | Fate::Answer(_) => &mut nowhere,
                Fate::Pass | Fate::Cut | Fate::LoseAnswer => &mut target,
            };
            self.carry(&mut &head.bytes[..], to, head.bytes.len() as u64)?;
            match fate {
                Fate::Swallow => return self.carry(&mut from, to, u64::MAX),
                Fate::Cut => {
                    self.carry_half(&mut from, to, head.body)?;
                    self.cuts.fetch_add(1, SeqCst);
                    return Ok(());
                }
                Fate::Pass | Fate::LoseAnswer => self.carry_body(&mut from, to, head.body)?,
                Fate::Answer(answer) => {
                    self.carry_body(&mut from, to, head.body)?;
                    client.write_all(answer.as_bytes())?;
                }
            }
        }
        Ok(())
    }

    fn carry_body(&self, from: &mut dyn BufRead, to: &mut dyn Write, body: Body) -> io::Result<()> {
        if let Body::Bytes(count) = body {
            return self.carry(from, to, count);
        }
        while let count @ 1.. = self.carry_chunk_size(from, to)? {
            self.carry(from, to, count + LINE_END.len() as u64)?;
        }
        while self.carry_line(from, to)? != LINE_END {}
        Ok(())
    }

    /// Forwards the first half of a body. For a chunked body, whose length is unknown, forwards
    /// half of the first chunk.
    fn carry_half(&self, from: &mut dyn BufRead, to: &mut dyn Write, body: Body) -> io::Result<()> {
        let count = match body {
            Body::Bytes(count) => count,
            Body::Chunks => self.carry_chunk_size(from, to)?,
        };
        self.carry(from, to, count / 2)
    }

    fn carry_chunk_size(&self, from: &mut dyn BufRead, to: &mut dyn Write) -> io::Result<u64> {
        let line = self.carry_line(from, to)?;
        let line = String::from_utf8_lossy(&line);
        let size = line.split(';').next().unwrap_or_default().trim();
        u64::from_str_radix(size, 16).map_err(|_| ErrorKind::InvalidData.into())
    }

    fn carry_line(&self, from: &mut dyn BufRead, to: &mut dyn Write) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        if from.read_until(b'\n', &mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.carry(&mut &line[..], to, line.len() as u64)?;
        Ok(line)
    }

    /// Forwards `count` bytes to the target. Fails if the client closes first.
    fn carry(&self, from: &mut dyn BufRead, to: &mut dyn Write, count: u64) -> io::Result<()> {
        let mut left = count;
        while left > 0 {
            let bytes = from.fill_buf()?;
            if bytes.is_empty() {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let most = self.chunk_bytes().min(bytes.len());
            let count = left.min(most as u64) as usize;
            self.wait(&self.up_free, count);
            // A server may answer and close before it has the whole request. The answer decides.
            let _ = to.write_all(&bytes[..count]);
            from.consume(count);
            self.bytes_up.fetch_add(count as u64, SeqCst);
            left -= count as u64;
        }
        Ok(())
    }

    fn carry_answers(&self, connection: &Connection, lose: &AtomicBool) {
        let (mut client, mut target) = (&connection.dialer, &connection.target);
        let mut bytes = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = target.read(&mut bytes[..self.chunk_bytes()]) {
            // The target answers once it has handled the request.
            if lose.load(SeqCst) {
                break;
            }
            self.wait(&self.down_free, count);
            if client.write_all(&bytes[..count]).is_err() {
                break;
            }
        }
    }

    fn chunk_bytes(&self) -> usize {
        match self.bytes_per_second.load(SeqCst) {
            0 => CHUNK_BYTES,
            limit => (limit / CHUNKS_PER_SECOND).clamp(1, CHUNK_BYTES as u64) as usize,
        }
    }

    /// Waits until a limited link has carried these bytes, after those before them.
    fn wait(&self, free: &Mutex<Instant>, bytes: usize) {
        let limit = self.bytes_per_second.load(SeqCst);
        if limit == 0 {
            return;
        }
        let now = Instant::now();
        let takes = Duration::from_secs_f64(bytes as f64 / limit as f64);
        let done = {
            let mut free = free.lock().expect("sound");
            *free = now.max(*free) + takes;
            *free
        };
        thread::sleep(done - now);
    }
}

/// A filter that drops a packet if a random number is below `share`.
fn lossy(share: u32) -> [SockFilter; 4] {
    let random = (libc::SKF_AD_OFF + libc::SKF_AD_RANDOM) as u32;
    let step = |code: u32, if_true, k| SockFilter::new(code as u16, if_true, 0, k);
    [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, random),
        step(libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K, 1, share),
        step(libc::BPF_RET | libc::BPF_K, 0, 0),
        step(libc::BPF_RET | libc::BPF_K, 0, u32::MAX),
    ]
}

/// How the end of a request's body is found.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Body {
    Bytes(u64),
    Chunks,
}

/// A request up to the empty line after its headers.
struct Head {
    bytes: Vec<u8>,
    body: Body,
}

impl Head {
    /// The next request of a connection; none if the client has closed it.
    fn read(from: &mut impl BufRead) -> io::Result<Option<Head>> {
        let mut bytes = Vec::new();
        let mut body = Body::Bytes(0);
        loop {
            let start = bytes.len();
            if from.read_until(b'\n', &mut bytes)? == 0 {
                return Ok(None);
            }
            if &bytes[start..] == LINE_END {
                return Ok(Some(Head { bytes, body }));
            }
            let line = String::from_utf8_lossy(&bytes[start..]).to_lowercase();
            match line.split_once(':') {
                Some(("content-length", count)) => {
                    let count = count.trim().parse();
                    body = Body::Bytes(count.map_err(|_| ErrorKind::InvalidData)?);
                }
                Some(("transfer-encoding", _)) => body = Body::Chunks,
                _ => {}
            }
        }
    }

    /// Whether it is neither a read nor the start of a query.
    fn changes_target(&self) -> bool {
        let line = self.bytes.split(|byte| *byte == b'\r').next();
        let line = String::from_utf8_lossy(line.unwrap_or_default());
        let mut words = line.split(' ');
        let (method, path) = (words.next(), words.next().unwrap_or_default());
        !matches!(method, Some("GET" | "HEAD")) && !path.ends_with("/q")
    }
}
