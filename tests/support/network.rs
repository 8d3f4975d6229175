//! The network between the nodes of a cluster, as TCP proxies that a test can block one way.
//!
//! In a blocked direction, bytes and the end of a connection wait until it is open again, as they
//! do when packets are dropped. Clients learn the proxies' addresses too, but are never blocked.

use super::{Cluster, finish, ports, wait_until};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

/// The type of a node's first frame, and its place in that frame.
const HELLO: (u8, usize) = (0x01, 4);

pub struct Network {
    nodes: usize,
    addresses: Vec<String>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// From and to.
    blocked: BTreeSet<(usize, usize)>,
    is_over: bool,
}

impl Network {
    /// Makes the nodes dial each other through proxies. Call it before they start.
    pub fn of(cluster: &mut Cluster) -> Network {
        let (shared, mut addresses) = (Arc::<Shared>::default(), Vec::new());
        for from in cluster.ids() {
            for to in cluster.ids().filter(|to| *to != from) {
                let address = format!("127.0.0.1:{}", ports::reserve(1));
                let listener = TcpListener::bind(&address).expect("a reserved port");
                let (shared, target) = (shared.clone(), cluster.address(to));
                thread::spawn(move || shared.accept(&listener, &target, (from, to)));
                cluster.route(from, to, &address);
                addresses.push(address);
            }
        }
        Network {
            nodes: cluster.ids().count(),
            addresses,
            shared,
        }
    }

    pub fn block(&self, from: usize, to: usize) {
        self.shared.change(|it| _ = it.blocked.insert((from, to)));
    }

    /// Blocks both directions between a node and all others.
    pub fn cut_off(&self, node: usize) {
        let pairs = (1..=self.nodes).flat_map(|other| [(node, other), (other, node)]);
        self.shared.change(|state| state.blocked.extend(pairs));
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
        self.shared.change(|state| state.blocked.clear());
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.shared.change(|state| state.is_over = true);
        self.heal();
        // Wakes the accepting threads.
        for address in &self.addresses {
            let _ = TcpStream::connect(address);
        }
    }
}

impl Shared {
    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock().expect("nobody panics"));
        self.changed.notify_all();
    }

    fn accept(self: Arc<Shared>, listener: &TcpListener, target: &str, way: (usize, usize)) {
        let is_open = |_: &TcpStream| !self.state.lock().expect("nobody panics").is_over;
        for near in listener.incoming().flatten().take_while(is_open) {
            let (shared, target) = (self.clone(), target.to_owned());
            thread::spawn(move || shared.join(near, &target, way));
        }
    }

    fn join(&self, mut near: TcpStream, target: &str, (from, to): (usize, usize)) -> Option<()> {
        let mut start = [0; HELLO.1 + 1];
        near.read_exact(&mut start).ok()?;
        let mut far = TcpStream::connect(target).ok()?;
        far.write_all(&start).ok()?;
        let is_peer = start[HELLO.1] == HELLO.0;
        thread::scope(|scope| {
            scope.spawn(|| self.pass_on(&far, &near, is_peer.then_some((to, from))));
            self.pass_on(&near, &far, is_peer.then_some((from, to)));
        });
        Some(())
    }

    fn pass_on(&self, mut from: &TcpStream, mut to: &TcpStream, way: Option<(usize, usize)>) {
        let _ = to.set_nodelay(true);
        let mut bytes = vec![0; 64 << 10];
        loop {
            let count = from.read(&mut bytes).unwrap_or(0);
            let state = self.state.lock().expect("nobody panics");
            let is_blocked = |state: &mut State| way.is_some_and(|it| state.blocked.contains(&it));
            drop(self.changed.wait_while(state, is_blocked));
            if count == 0 || to.write_all(&bytes[..count]).is_err() {
                break;
            }
        }
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    }
}
