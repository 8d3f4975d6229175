//! The network of a chaos run: a namespace for each node, one more for the switch and the clients.
//!
//! `scripts/chaos` creates and removes the namespaces. This file injects faults with nftables rules
//! in the affected node's namespace. Nodes normally connect directly. To slow or corrupt a link,
//! its connections are reset and redirected through a proxy in the switch's namespace. Read
//! `fleet.rs` next.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Command, Stdio};

use loadgen::Failure;

use crate::net::proxy::{Proxy, Route, Trouble};

/// Base port of every node, until it is replaced.
pub const PORT: u16 = 7000;
/// Port of every node's HTTP server, as `init` chooses it.
pub const ADMIN: u16 = PORT + 800;
/// Where the clients are.
const CLIENTS: &str = "10.77.0.100";
/// The kernel stops translating addresses when its last such rule goes. A node would then never
/// hear that the proxy has closed, and the end of a slow link would be a partition.
const KEEP_TRANSLATING: &str =
    "chain keep {\ntype nat hook output priority -100\nct status dnat accept\n}\n";

/// Which packets of a node are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Those that it is sent.
    In,
    /// Those that it sends.
    Out,
    /// Both.
    Both,
}

/// The namespaces.
#[derive(Clone, Debug)]
pub struct Net {
    prefix: String,
}

impl Net {
    /// Those whose names begin with `prefix`.
    pub fn new(prefix: &str) -> Net {
        let prefix = prefix.to_owned();
        Net { prefix }
    }

    /// Address of a node.
    pub fn host(node: u16) -> String {
        format!("10.77.0.{node}")
    }

    /// Where clients and other nodes reach a node.
    pub fn address(node: u16) -> String {
        format!("{}:{PORT}", Net::host(node))
    }

    /// Leads the clients' connections for [`PORT`] to `port`, as a load balancer would. The line
    /// between the clusters of a star starts at the clients' host too. Other nodes are not led.
    pub fn forward(&self, node: u16, port: u16) -> Result<(), Failure> {
        let host = Net::host(node);
        let chain = format!(
            "chain entrance {{\ntype nat hook prerouting priority -100\nip saddr {CLIENTS} tcp \
             dport {PORT} dnat to {host}:{port}\n}}\n"
        );
        self.table(node, "entrance", &chain)
    }

    /// How the other cluster of a star reaches a node: through a proxy on the clients' host. So a
    /// node that is cut off from the clients is also cut off from the other cluster.
    pub fn long_line(node: u16) -> Route {
        Route {
            listen: ([10, 77, 0, 100], PORT + node).into(),
            target: ([10, 77, 0, node as u8], PORT).into(),
        }
    }

    /// A command that runs in the namespace of a node.
    pub fn command(&self, node: u16, program: &std::path::Path) -> Command {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &format!("{}-{node}", self.prefix)])
            .arg(program);
        command
    }

    /// Drops packets between `node` and `others` in the direction `way`. With `clients`, also drops
    /// the clients' packets.
    pub fn cut(&self, node: u16, others: &[u16], way: Way, clients: bool) -> Result<(), Failure> {
        self.rules(node, &cut_rules(others, way, clients))
    }

    /// Leads the connections of two nodes to each other through proxies with this trouble.
    pub fn trouble(&self, pair: [u16; 2], trouble: Trouble) -> Result<Proxy, Failure> {
        let address = |net: u8, node: u16| ([10, 77, net, node as u8], PORT).into();
        let routes = pair.map(|node| Route {
            listen: address(1, node),
            target: address(0, node),
        });
        let proxy = Proxy::start(&routes, trouble).map_err(Failure::failed)?;
        for [node, other] in [pair, [pair[1], pair[0]]] {
            self.table(node, "translation", KEEP_TRANSLATING)?;
            self.rules(node, &detour_rules(other))?;
        }
        Ok(proxy)
    }

    /// Takes every rule of a node away.
    pub fn clear(&self, node: u16) -> Result<(), Failure> {
        self.rules(node, "")
    }

    fn rules(&self, node: u16, chains: &str) -> Result<(), Failure> {
        self.table(node, "chaos", chains)
    }

    fn table(&self, node: u16, name: &str, chains: &str) -> Result<(), Failure> {
        // Nothing of before stays, whether there was anything or not; all of it at one moment.
        let mut text = format!("table ip {name} {{\n}}\ndelete table ip {name}\n");
        if !chains.is_empty() {
            let _ = write!(text, "table ip {name} {{\n{chains}}}\n");
        }
        let mut command = self.command(node, "nft".as_ref());
        command.args(["-f", "-"]).stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(Failure::failed)?;
        let mut input = child.stdin.take().expect("it is piped");
        input.write_all(text.as_bytes()).map_err(Failure::failed)?;
        drop(input);
        let output = child.wait_with_output().map_err(Failure::failed)?;
        if output.status.success() {
            return Ok(());
        }
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        Err(Failure::Failed(format!("nft for node {node}: {said}")))
    }
}

fn cut_rules(others: &[u16], way: Way, clients: bool) -> String {
    let mut hosts: Vec<String> = others.iter().map(|node| Net::host(*node)).collect();
    hosts.extend(clients.then(|| CLIENTS.to_owned()));
    let hosts = hosts.join(", ");
    let mut text = String::new();
    for (own, hook, end) in [(Way::In, "input", "saddr"), (Way::Out, "output", "daddr")] {
        if way == own || way == Way::Both {
            let _ = write!(
                text,
                "chain {hook} {{\ntype filter hook {hook} priority 0\nip {end} {{ {hosts} }} \
                 drop\n}}\n"
            );
        }
    }
    text
}

/// New connections to the other node go to its proxy, and what is open to it is reset.
fn detour_rules(other: u16) -> String {
    let host = Net::host(other);
    format!(
        "chain detour {{\ntype nat hook output priority -100\nip daddr {host} tcp dport {PORT} \
         dnat to 10.77.1.{other}\n}}\nchain output {{\ntype filter hook output priority 0\nip \
         daddr {host} tcp sport != {PORT} reject with tcp reset\n}}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_names_hosts_and_hooks() {
        let both = cut_rules(&[1, 3], Way::Both, true);
        assert!(both.contains("ip saddr { 10.77.0.1, 10.77.0.3, 10.77.0.100 } drop"));
        assert!(both.contains("ip daddr { 10.77.0.1, 10.77.0.3, 10.77.0.100 } drop"));
        let one = cut_rules(&[2], Way::In, false);
        assert!(one.contains("hook input") && !one.contains("hook output"));
    }
}
