//! `lab cluster`, the program behind `scripts/cluster`. That script's `--help` is its manual.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use loadgen::Failure;
use loadgen::output::print;
use millrace_wire::limits::{MAX_NODES, MAX_SHARDS};
use millrace_wire::types::whole;

use super::Setup;
use super::cluster::Cluster;

/// Flags of `cluster`.
#[derive(Args, Debug)]
pub struct ClusterArgs {
    #[command(subcommand)]
    action: Action,
    /// The directory for the nodes' configuration, data, logs and pids
    #[arg(long, global = true, default_value = "./demo-data")]
    dir: PathBuf,
    #[command(flatten)]
    shape: Shape,
}

#[derive(Subcommand, Debug)]
enum Action {
    /// Start this many nodes
    Up {
        #[arg(value_parser = whole(1, MAX_NODES as u16))]
        nodes: u16,
    },
    /// Start one more node, and add it to the cluster
    Add,
    /// Drain a node and remove it
    Remove { id: u16 },
    /// Show each process, and the status that its node reports
    Status,
    /// Stop all nodes cleanly
    Down,
    /// Kill one node, as a crash would
    Kill { id: u16 },
    /// Start one node again
    Start { id: u16 },
    /// Replace the certificate
    Renew,
    /// Print id=pid of each running node
    Pids,
    /// Print the address of each node
    Addresses,
    /// Print the data directory of each node
    Data,
}

/// Only `up` uses these, but every action takes them, so a script can repeat one list of flags.
#[derive(Args, Debug)]
#[command(next_help_heading = "For up")]
struct Shape {
    /// The nodes' program
    #[arg(long, global = true, env = "MILLRACE_BIN")]
    #[arg(default_value = "target/release/millrace")]
    program: PathBuf,
    /// Node i listens 100 * i above this port
    #[arg(long, global = true, default_value_t = 7100, value_parser = whole(0, u16::MAX))]
    base_port: u16,
    /// The kind of the cluster
    #[arg(long, global = true, default_value = "set", value_parser = ["set", "mesh"])]
    kind: String,
    /// Shards [default: one for each node]
    #[arg(long, global = true, value_parser = whole(1, MAX_SHARDS as u16))]
    shards: Option<u16>,
    /// Cores of each node
    #[arg(long, global = true, default_value_t = 1, value_parser = whole(1, u16::MAX))]
    cores: u16,
    /// The nodes reach each other this far above their own ports, for a proxy
    #[arg(long, global = true, default_value_t = 0, value_parser = whole(0_u16, 99))]
    peer_ports: u16,
    /// Start two clusters, ready for `millrace star apply`
    #[arg(long, global = true)]
    star: bool,
    /// Finalize the cluster, and take orders without a token
    #[arg(long, global = true)]
    finalize: bool,
    /// Logs for streams; also take orders without a token
    #[arg(long, global = true, value_parser = whole(1, MAX_SHARDS as u16))]
    stream_shards: Option<u16>,
    /// As --finalize, and switch on compact records in a hand-written cluster
    #[arg(long, global = true)]
    compact: bool,
    /// Make a secret, a CA and a certificate, and require TLS
    #[arg(long, global = true)]
    tls: bool,
    /// A setting of every node, section.key=value
    #[arg(long, global = true)]
    set: Vec<String>,
}

/// Runs the action.
pub fn cluster(args: &ClusterArgs) -> Result<bool, Failure> {
    let text = match args.action {
        Action::Up { nodes } => up(&args.dir, nodes, &args.shape)?,
        _ => act(&mut Cluster::open(&args.dir)?, &args.action)?,
    };
    print(&text)?;
    Ok(true)
}

fn up(dir: &Path, nodes: u16, shape: &Shape) -> Result<String, Failure> {
    let pool = shape
        .stream_shards
        .map(|it| format!("cluster.stream_shards={it}"));
    let setup = Setup {
        nodes: if shape.star { 2 * nodes } else { nodes },
        shards: shape.shards,
        cores: shape.cores,
        settings: pool.iter().chain(&shape.set).cloned().collect(),
        peer_ports: shape.peer_ports,
        is_mesh: shape.kind == "mesh",
        is_star: shape.star,
        is_finalized: shape.finalize || shape.compact || pool.is_some(),
        is_compact: shape.compact,
        is_tls: shape.tls,
        ..Setup::default()
    };
    let former = Cluster::open(dir).ok().map(|it| it.settings());
    let is_new = former.is_none();
    let mut cluster = Cluster::create(dir, &shape.program, shape.base_port, &setup)?;
    let started = cluster.up(&setup);
    if let (Err(Failure::Failed(why)), Some(files)) = (&started, former) {
        cluster.down()?;
        for (path, bytes) in files {
            fs::write(&path, bytes).map_err(|error| Failure::at(&path, error))?;
        }
        let fix = "repeat the flags of the last up, or name another --dir";
        let text = format!("{why}\nthe nodes are stopped, and their settings are back; {fix}");
        return Err(Failure::Failed(text));
    }
    started?;
    let (count, dir) = (setup.nodes, cluster.dir().display());
    let addresses = cluster.addresses().join(",");
    let mut text = format!("{count} nodes at {addresses}, every log led, in {dir}\n");
    let word = |name| shell_word(&format!("{dir}/{name}"));
    if shape.tls {
        text += &format!("for TLS: export MILLRACE_CA_FILE={}\n", word("ca.pem"));
    }
    if cluster.is_made_by_init() && !setup.is_open() {
        text += &format!(
            "for orders: export MILLRACE_CA_FILE={} MILLRACE_TOKEN_FILE={}\n",
            word("ca.pem"),
            word("operator.token")
        );
    }
    if shape.star {
        let (first, second) = (cluster.address(1), cluster.address(nodes + 1));
        text += &format!("cluster 1 answers at {first}, cluster 2 at {second}\n");
    }
    if shape.star && is_new {
        text += &format!("next: millrace star apply {} --yes\n", word("star.toml"));
    }
    Ok(text)
}

/// The text as one word of a shell, with quotes only if it needs them.
fn shell_word(text: &str) -> String {
    if (text.chars()).all(|it| it.is_alphanumeric() || "/._-".contains(it)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Acts on a cluster that exists. Returns the text to print.
fn act(cluster: &mut Cluster, action: &Action) -> Result<String, Failure> {
    let started = |cluster: &Cluster, node| {
        let address = cluster.address(node);
        format!("node {node} started, and answers at {address}\n")
    };
    let silent = |()| String::new();
    match *action {
        Action::Up { .. } => unreachable!("`up` makes the cluster"),
        Action::Add => cluster.add().map(|node| started(cluster, node)),
        Action::Remove { id } => cluster.remove(cluster.check_id(id)?).map(silent),
        Action::Status => status(cluster).map(silent),
        Action::Down => cluster.down().map(silent),
        Action::Kill { id } => {
            let pid = cluster.kill(cluster.check_id(id)?)?;
            Ok(format!("node {id} killed, pid {pid}\n"))
        }
        Action::Start { id } => {
            cluster.start(cluster.check_id(id)?)?;
            Ok(started(cluster, id))
        }
        Action::Renew => cluster.renew().map(silent),
        Action::Pids => Ok(cluster.pids_flag() + "\n"),
        Action::Addresses => Ok(cluster.addresses().join(",") + "\n"),
        Action::Data => {
            let data = |node| cluster.data_of(node).display().to_string();
            Ok(Vec::from_iter(cluster.ids().map(data)).join(",") + "\n")
        }
    }
}

fn status(cluster: &Cluster) -> Result<(), Failure> {
    for node in cluster.ids() {
        let address = cluster.address(node);
        let Ok(pid) = cluster.pid(node) else {
            print(&format!("node {node} at {address}: not running\n"))?;
            continue;
        };
        print(&format!("node {node} at {address}: pid {pid}\n"))?;
        // A node's problems are output here, and no failure.
        let shown = cluster.command(node, &["status", "--detail"]).status();
        shown.map_err(Failure::failed)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_shell_reads_a_printed_path_as_it_is() {
        for path in ["/a/ca.pem", "/my dir/it's $HOME `id` \"*\"\n"] {
            let line = format!("printf %s {}", shell_word(path));
            let output = Command::new("sh").args(["-c", &line]).output().unwrap();
            assert_eq!(output.stdout, path.as_bytes());
        }
    }
}
