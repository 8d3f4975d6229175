//! The network between the nodes of a cluster, as TCP proxies that a test can block one way.
//!
//! In a blocked direction, bytes and the end of a connection wait until it is open again, as they
//! do when packets are dropped. Clients learn the proxies' addresses too, but are never blocked.

use super::relay::{self, Connection, Direction, PIECE_BYTES, Relay};
use super::{Cluster, finish, wait_until};
use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::sync::{Arc, Condvar, Mutex};

/// The type of a node's first frame, and its place in that frame.
const HELLO: (u8, usize) = (0x01, 4);

/// The sending node and the receiving node.
type Way = (usize, usize);

pub struct Network {
    nodes: usize,
    shared: Arc<Shared>,
    _relays: Vec<Relay>,
}

#[derive(Default)]
struct Shared {
    blocked: Mutex<BTreeSet<Way>>,
    changed: Condvar,
}

impl Network {
    /// Makes the nodes dial each other through proxies. Call it before they start.
    pub fn of(cluster: &mut Cluster) -> Network {
        let (shared, mut relays) = (Arc::<Shared>::default(), Vec::new());
        for from in cluster.ids() {
            for to in cluster.ids().filter(|to| *to != from) {
                let shared = shared.clone();
                let relay = relay::start(&cluster.address(to), move |connection| {
                    // After an error, both ends see the connection close.
                    let _ = shared.serve(connection, from, to);
                });
                cluster.route(from, to, &relay.address().to_string());
                relays.push(relay);
            }
        }
        Network {
            nodes: cluster.ids().count(),
            shared,
            _relays: relays,
        }
    }

    pub fn block(&self, from: usize, to: usize) {
        self.shared.change(|it| _ = it.insert((from, to)));
    }

    /// Blocks both directions between a node and all others.
    pub fn cut_off(&self, node: usize) {
        let pairs = (1..=self.nodes).flat_map(|other| [(node, other), (other, node)]);
        self.shared.change(|blocked| blocked.extend(pairs));
    }

    /// Makes a node the leader of shard 0, and cuts it off while it is.
    pub fn cut_off_leader(&self, cluster: &Cluster, node: usize) {
        wait_until("the node leads, and is cut off", || {
            self.heal();
            finish(cluster.command(&format!("promote 0 {node}")));
            cluster.wait_until_equal();
            self.cut_off(node);
            cluster.leads(node, 0)
        });
    }

    pub fn heal(&self) {
        self.shared.change(BTreeSet::clear);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Ends the threads that wait in a blocked direction.
        self.heal();
    }
}

impl Shared {
    fn change(&self, change: impl FnOnce(&mut BTreeSet<Way>)) {
        change(&mut self.blocked.lock().expect("nobody panics"));
        self.changed.notify_all();
    }

    fn serve(&self, connection: &Connection, dialer: usize, target: usize) -> io::Result<()> {
        let mut start = [0; HELLO.1 + 1];
        (&connection.dialer).read_exact(&mut start)?;
        (&connection.target).write_all(&start)?;
        let is_peer = start[HELLO.1] == HELLO.0;
        connection.pump(PIECE_BYTES, |direction, _| {
            let way = match direction {
                Direction::Up => (dialer, target),
                Direction::Down => (target, dialer),
            };
            let blocked = self.blocked.lock().expect("nobody panics");
            drop(
                self.changed
                    .wait_while(blocked, |it| is_peer && it.contains(&way)),
            );
        });
        Ok(())
    }
}
