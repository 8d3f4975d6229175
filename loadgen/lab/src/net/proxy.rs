//! A proxy between the nodes of one machine: it delays their connections, garbles or cuts them.
//!
//! A connection that begins with `Hello` is between the nodes named in it. TLS hides the names, so
//! it counts as between unknown nodes, unless the proxy is there to delay clients. Any other
//! connection is a client's: it can only be delayed. Each direction has a bounded queue for delayed
//! bytes. `relay.rs` owns the sockets.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Cursor, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use loadgen::random::Random;
use millrace_wire::body::{Body, Channel, Hello};
use millrace_wire::frame;
use millrace_wire::limits::{FRAME_BODY, FRAME_HEADER};
use millrace_wire::types::{LogId, NodeId};

use super::relay::{Connection, Direction, Relay};

/// How long a first frame may take.
const WAIT: Duration = Duration::from_secs(5);
/// Bytes read at once, and how many of such pieces wait for their delay in one direction.
const PIECE: usize = 64 << 10;
const PIECES: usize = 1024;

/// The first bytes of a TLS handshake.
const TLS: [u8; 2] = [22, 3];

/// Where to listen, and whom to reach there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The proxy's own address.
    pub listen: SocketAddr,
    /// The node's address.
    pub target: SocketAddr,
}

/// The faults of a proxy; none by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trouble {
    /// How late each direction between nodes is.
    pub delay: Duration,
    /// Bytes, on average, from one that is changed to the next, in each direction; 0: none is.
    pub flip_every: u64,
    /// How late each direction of a client's connection is. A client connects to the addresses
    /// that the nodes name, so with a delay the proxy puts its own into their answers. It cannot do
    /// that under TLS.
    pub client_delay: Duration,
}

/// An open data connection between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// Names the connection.
    pub id: u64,
    /// The node that dialed: the leader.
    pub from: NodeId,
    /// The follower.
    pub to: NodeId,
    /// Whose blocks it carries.
    pub log: LogId,
}

/// A running proxy; dropping it closes everything.
pub struct Proxy {
    shared: Arc<Shared>,
    _relays: Vec<Relay>,
}

#[derive(Default)]
struct Shared {
    routes: Vec<Route>,
    trouble: Trouble,
    flips: AtomicU64,
    bytes: AtomicU64,
    severed: AtomicBool,
    last_id: AtomicU64,
    /// The open connections between nodes, by id.
    peers: Mutex<BTreeMap<u64, Peers>>,
}

struct Peers {
    connection: Arc<Connection>,
    link: Option<Link>,
    /// The target has answered: the connection is in use.
    answered: Arc<AtomicBool>,
}

/// One direction of a connection.
struct Way<'a> {
    trouble: Trouble,
    /// Decides which bytes are changed.
    seed: u64,
    /// Set when the first bytes arrive.
    answered: Option<&'a AtomicBool>,
}

impl Proxy {
    /// Listens at all routes.
    pub fn start(routes: &[Route], trouble: Trouble) -> io::Result<Proxy> {
        let shared = Arc::new(Shared {
            routes: routes.to_vec(),
            trouble,
            ..Shared::default()
        });
        let listen = |route: &Route| {
            let shared = shared.clone();
            // After an error, both ends see the connection close.
            let serve = move |connection: &Arc<Connection>| drop(shared.serve(connection));
            Relay::start(route.listen, route.target, serve)
                .map_err(|error| io::Error::other(format!("{}: {error}", route.listen)))
        };
        let _relays = routes.iter().map(listen).collect::<io::Result<_>>()?;
        Ok(Proxy { shared, _relays })
    }

    /// The data connections between nodes that are in use, oldest first.
    pub fn links(&self) -> Vec<Link> {
        let peers = self.shared.peers();
        let used = peers
            .values()
            .filter(|it| it.answered.load(Ordering::Relaxed));
        used.filter_map(|it| it.link).collect()
    }

    /// Closes a connection on both sides. Returns whether it was open.
    pub fn cut(&self, id: u64) -> bool {
        let peers = self.shared.peers();
        peers.get(&id).inspect(|it| it.connection.close()).is_some()
    }

    /// Closes the oldest data connection in use, so that every link has its turn. Returns whether
    /// there was one.
    pub fn cut_oldest(&self) -> bool {
        self.links().first().is_some_and(|link| self.cut(link.id))
    }

    /// Ends and refuses all connections between nodes, or allows them again. Clients always pass.
    pub fn set_severed(&self, severed: bool) {
        let peers = self.shared.peers();
        self.shared.severed.store(severed, Ordering::Relaxed);
        if severed {
            peers.values().for_each(|it| it.connection.close());
        }
    }

    /// Bytes changed so far.
    pub fn flips(&self) -> u64 {
        self.shared.flips.load(Ordering::Relaxed)
    }

    /// Bytes passed on so far, of nodes and clients, both ways.
    pub fn bytes(&self) -> u64 {
        self.shared.bytes.load(Ordering::Relaxed)
    }
}

impl Shared {
    fn peers(&self) -> MutexGuard<'_, BTreeMap<u64, Peers>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, connection: &Arc<Connection>) -> io::Result<()> {
        connection.dialer.set_read_timeout(Some(WAIT))?;
        let (first, hello) = first_frame(&connection.dialer)?;
        connection.dialer.set_read_timeout(None)?;
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let answered = Arc::new(AtomicBool::new(false));
        let mut trouble = Trouble {
            delay: self.trouble.client_delay,
            ..Trouble::default()
        };
        let is_plain = first
            .first_chunk()
            .is_some_and(|head| frame::read_header(head).is_ok());
        let is_tls = !is_plain && first.starts_with(&TLS);
        if hello.is_some() || is_tls && self.trouble.client_delay.is_zero() {
            trouble = self.trouble;
            let data = hello.as_ref().filter(|it| it.0.channel == Channel::Data);
            let entry = Peers {
                connection: connection.clone(),
                link: data.map(|(hello, log)| Link {
                    id,
                    from: hello.node,
                    to: hello.target,
                    log: *log,
                }),
                answered: answered.clone(),
            };
            let mut peers = self.peers();
            if self.severed.load(Ordering::Relaxed) {
                return Ok(());
            }
            peers.insert(id, entry);
        }
        let renames = is_plain && hello.is_none() && !trouble.delay.is_zero();
        connection.both_ways(|direction, from, mut to| {
            let way = Way {
                trouble,
                seed: 2 * id + u64::from(direction == Direction::Up),
                answered: (direction == Direction::Down).then_some(&*answered),
            };
            match direction {
                Direction::Up => {
                    thread::sleep(trouble.delay);
                    if to.write_all(&first).is_ok() {
                        self.pass_on(from, to, connection, &way);
                    }
                }
                Direction::Down if renames => {
                    self.pass_on(Renaming::new(from, &self.routes), to, connection, &way);
                }
                Direction::Down => self.pass_on(from, to, connection, &way),
            }
        });
        self.peers().remove(&id);
        Ok(())
    }

    /// Delays and changes the bytes of one direction, until its source or its sink ends.
    fn pass_on(&self, mut from: impl Read, to: &TcpStream, connection: &Connection, way: &Way) {
        let Trouble {
            delay, flip_every, ..
        } = way.trouble;
        let mut piece = vec![0; PIECE];
        let mut random = Random::new(way.seed);
        let mut until_flip = random.below(2 * flip_every);
        thread::scope(|scope| {
            let (sender, receiver) = sync_channel(PIECES);
            scope.spawn(move || {
                write_late(to, receiver);
                connection.close();
            });
            while let Ok(count @ 1..) = from.read(&mut piece) {
                self.bytes.fetch_add(count as u64, Ordering::Relaxed);
                if let Some(answered) = way.answered {
                    answered.store(true, Ordering::Relaxed);
                }
                if flip_every > 0 && count as u64 > until_flip {
                    piece[until_flip as usize] ^= 1 << random.below(8);
                    self.flips.fetch_add(1, Ordering::Relaxed);
                    until_flip = count as u64 + random.below(2 * flip_every);
                }
                until_flip = until_flip.saturating_sub(count as u64);
                let due = Instant::now() + delay;
                if sender.send((due, piece[..count].to_vec())).is_err() {
                    return;
                }
            }
        });
    }
}

/// A node's frames to a client, with the proxy's addresses in place of the nodes'.
struct Renaming<'a> {
    node: BufReader<&'a TcpStream>,
    routes: &'a [Route],
    /// The rest of the current frame: its header and body, then bytes of its payload.
    head: Cursor<Vec<u8>>,
    payload_left: usize,
}

impl<'a> Renaming<'a> {
    fn new(node: &'a TcpStream, routes: &'a [Route]) -> Renaming<'a> {
        Renaming {
            node: BufReader::with_capacity(PIECE, node),
            routes,
            head: Cursor::default(),
            payload_left: 0,
        }
    }

    fn next_frame(&mut self) -> io::Result<()> {
        let mut head = [0; FRAME_HEADER];
        self.node.read_exact(&mut head)?;
        let header = frame::read_header(&head)
            .ok()
            .filter(|it| it.body_len <= FRAME_BODY);
        let header = header.ok_or(io::ErrorKind::InvalidData)?;
        let mut bytes = head.to_vec();
        bytes.resize(FRAME_HEADER + header.body_len, 0);
        self.node.read_exact(&mut bytes[FRAME_HEADER..])?;
        if let Some(Ok(Body::MetadataOk(mut answer))) =
            Body::decode(header.kind, &bytes[FRAME_HEADER..])
        {
            for node in &mut answer.nodes {
                let leads_there = |route: &&Route| node.address.parse() == Ok(route.target);
                if let Some(route) = self.routes.iter().find(leads_there) {
                    node.address = route.listen.to_string();
                }
            }
            bytes =
                Body::MetadataOk(answer).encode(header.correlation, header.log, header.payload_len);
        }
        (self.head, self.payload_left) = (Cursor::new(bytes), header.payload_len);
        Ok(())
    }
}

impl Read for Renaming<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.head.position() == self.head.get_ref().len() as u64 && self.payload_left == 0 {
            self.next_frame()?;
        }
        let head = self.head.read(into)?;
        let most = self.payload_left.min(into.len() - head);
        if most == 0 {
            return Ok(head);
        }
        let payload = self.node.read(&mut into[head..head + most])?;
        self.payload_left -= payload;
        Ok(head + payload)
    }
}

fn write_late(mut to: &TcpStream, pieces: Receiver<(Instant, Vec<u8>)>) {
    for (due, piece) in pieces {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        if to.write_all(&piece).is_err() {
            return;
        }
    }
}

/// The bytes of a first frame, and the Hello with its log if it is one.
type First = (Vec<u8>, Option<(Hello, LogId)>);

/// Reads the first frame up to its payload.
fn first_frame(mut stream: &TcpStream) -> io::Result<First> {
    let mut bytes = vec![0; FRAME_HEADER];
    stream.read_exact(&mut bytes)?;
    let head = bytes.first_chunk::<FRAME_HEADER>().expect("read just now");
    let Ok(header) = frame::read_header(head) else {
        return Ok((bytes, None));
    };
    if header.body_len > FRAME_BODY {
        return Ok((bytes, None));
    }
    bytes.resize(FRAME_HEADER + header.body_len, 0);
    stream.read_exact(&mut bytes[FRAME_HEADER..])?;
    let hello = match Body::decode(header.kind, &bytes[FRAME_HEADER..]) {
        Some(Ok(Body::Hello(hello))) => Some((hello, header.log)),
        _ => None,
    };
    Ok((bytes, hello))
}

#[cfg(test)]
#[path = "proxy_tests.rs"]
mod tests;
