//! Makes a set with the commands that the guide gives: `init`, `init --join` and `node add`.
//!
//! The caller starts the nodes between these steps: the founder before the first [`Home::join`],
//! and the others before [`Home::add`]. Each step takes a command that runs `millrace` and has no
//! arguments yet, so the caller chooses the program, its environment and its network namespace.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use loadgen::Failure;

/// The keys of `init` that all nodes need alike, also those of a star's secondary.
pub const CLUSTER_KEYS: [&str; 5] = [
    "cluster.shards",
    "cluster.stream_shards",
    "cluster.secret_file",
    "tls.mode",
    "access.file",
];
/// The keys of `init` with which a node offers TLS to clients.
pub const CERTIFICATE_KEYS: [&str; 3] = ["tls.clients", "tls.cert_file", "tls.key_file"];
/// The other keys that `init` chooses and that are no matter of tuning.
pub const NODE_KEYS: [&str; 8] = [
    "cluster.id",
    "cluster.join",
    "cluster.nodes",
    "node.id",
    "node.address",
    "node.admin",
    "node.admin_control",
    "node.data_dir",
];

/// Where one node lives.
#[derive(Clone, Debug)]
pub struct Home {
    /// The folder for the configuration and the secrets, in which an operator types commands.
    pub folder: PathBuf,
    /// The data directory.
    pub data: PathBuf,
    /// Where clients and other nodes reach the node.
    pub address: String,
}

impl Home {
    /// The configuration that `init` writes.
    pub fn config_file(&self) -> PathBuf {
        self.folder.join("millrace.toml")
    }

    /// The cluster's CA.
    pub fn ca_file(&self) -> PathBuf {
        self.folder.join("ca.pem")
    }

    /// The token that may give orders.
    pub fn token_file(&self) -> PathBuf {
        self.folder.join("operator.token")
    }

    /// Founds a cluster of this one node. Each setting is `section.key=value`.
    pub fn found(&self, mut millrace: Command, settings: &[String]) -> Result<(), Failure> {
        run(self.init(&mut millrace, settings))
    }

    /// Prepares this node for the cluster of the running `founder`. It gets the next free id.
    pub fn join(
        &self,
        mut millrace: Command,
        founder: &Home,
        settings: &[String],
    ) -> Result<(), Failure> {
        founder.admit(self.init(&mut millrace, settings), "--join")
    }

    /// As [`Home::join`], but with the id of a lost node.
    pub fn join_as(
        &self,
        mut millrace: Command,
        founder: &Home,
        id: u32,
        settings: &[String],
    ) -> Result<(), Failure> {
        let init = self.init(&mut millrace, settings);
        founder.admit(init.args(["--node-id", &id.to_string()]), "--join")
    }

    /// Prepares this node for a secondary of the running `founder`. `site` has the addresses of all
    /// its nodes, whose order as texts gives their ids. If it is empty, this node is alone.
    pub fn mirror(
        &self,
        mut millrace: Command,
        founder: &Home,
        site: &[String],
        settings: &[String],
    ) -> Result<(), Failure> {
        let init = self.init(&mut millrace, settings);
        init.args(site.iter().flat_map(|it| ["--site", it]));
        founder.admit(init, "--mirror-of")
    }

    /// Founds a cluster of this one node with the records of a backup.
    pub fn restore(
        &self,
        mut millrace: Command,
        backup: &Path,
        settings: &[String],
    ) -> Result<(), Failure> {
        let init = self.init(&mut millrace, settings);
        run(init.arg("--from-backup").arg(backup))
    }

    /// Adds the running nodes at these addresses to this node's cluster, and waits for the moves.
    /// `words` may go on with flags of `node add`.
    pub fn add(&self, mut millrace: Command, words: &[String]) -> Result<(), Failure> {
        millrace.current_dir(&self.folder);
        run(millrace.args(["node", "add"]).args(words))
    }

    /// Moves the configuration to the absolute path `to`, and leaves a link in the folder.
    pub fn move_config(&self, to: &Path) -> Result<(), Failure> {
        let written = self.config_file();
        let moved = fs::rename(&written, to).and_then(|()| symlink(to, &written));
        moved.map_err(|error| Failure::at(&written, error))
    }

    /// Runs another node's `init` with this node's address after `flag`, and with its `join.token`.
    fn admit(&self, init: &mut Command, flag: &str) -> Result<(), Failure> {
        init.args([flag, &self.address, "--token-file"]);
        run(init.arg(self.folder.join("join.token")))
    }

    fn init<'a>(&self, millrace: &'a mut Command, settings: &[String]) -> &'a mut Command {
        millrace.args(["init", "--address", &self.address]);
        millrace.arg("--config").arg(self.config_file());
        millrace.arg("--data-dir").arg(&self.data);
        millrace.args(settings.iter().flat_map(|it| ["--set", it]))
    }
}

/// Runs a step. Its exit code 2 is bad input here too.
fn run(command: &mut Command) -> Result<(), Failure> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| Failure::at(command.get_program().as_ref(), error))?;
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    match output.status.code() {
        Some(0) => Ok(()),
        Some(2) => Err(Failure::BadInput(said)),
        _ => Err(Failure::Failed(said)),
    }
}
