//! A real ReductStore for a test: its process, its port and its directory.
//!
//! `scripts/setup` installs the server. Without it a test fails, and is never skipped. The server
//! listens on loopback and is killed by its own id when its handle is dropped; its directory goes
//! away with it. If a test fails, the end of the server's output is printed.
//!
//! With `MILLRACE_TARGET=millrace` the server is a millrace with the bucket `central`, so that the
//! same tests run against both kinds of target.

use super::api::{Api, Stored};
use crate::support::{millrace, ports, wait_until, wait_until_stopped};
use serde_json::json;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// The token with all rights.
pub const TOKEN: &str = "secret";

/// Names the program if it is not where `scripts/setup` puts it.
const PROGRAM: &str = "MILLRACE_REDUCTSTORE";
const INSTALLED: &str = ".cache/millrace/reductstore-1.21.4/bin/reductstore";

/// Lines of the server's output that a failed test prints.
const LAST_LINES: usize = 25;

/// A ReductStore. It keeps its port and its data while it is down.
pub struct Store {
    directory: TempDir,
    port: u16,
    server: Option<Child>,
    api: Api,
    is_millrace: bool,
}

impl Store {
    /// Starts an empty server and waits until it answers.
    pub fn start() -> Store {
        Store::start_as(is_millrace())
    }

    /// The same with a millrace, which has the bucket `central`.
    pub fn start_millrace() -> Store {
        Store::start_as(true)
    }

    /// The same with the given kind of server, whatever `MILLRACE_TARGET` says.
    pub fn start_as(is_millrace: bool) -> Store {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"));
        let directory = directory.expect("a temporary directory");
        let port = ports::reserve(2);
        let mut store = Store {
            directory,
            port,
            server: None,
            is_millrace,
            api: Api::new(&format!("http://127.0.0.1:{port}"), TOKEN),
        };
        let token = File::options()
            .create_new(true)
            .write(true)
            .mode(0o600)
            .open(store.token_file());
        let written = token.and_then(|mut file| file.write_all(TOKEN.as_bytes()));
        written.expect("the token is written");
        store.launch(&[]);
        store
    }

    /// `host:port`, for a proxy.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// A file with the token, which only its owner may read.
    pub fn api(&self) -> &Api {
        &self.api
    }

    pub fn token_file(&self) -> PathBuf {
        self.directory.path().join("token")
    }

    /// Everything that the server has printed since the first start.
    pub fn log(&self) -> String {
        let bytes = fs::read(self.log_file()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Creates a bucket without a quota.
    pub fn create_bucket(&self, name: &str) {
        if !self.is_millrace {
            self.api.create_bucket(name, &json!({}));
        }
    }

    /// Creates a bucket that refuses a record once it would have more than `bytes`.
    pub fn create_bucket_with_quota(&self, name: &str, bytes: u64) {
        let settings = json!({"quota_type": "HARD", "quota_size": bytes});
        self.api.create_bucket(name, &settings);
    }

    /// The names of a bucket's entries, in order.
    pub fn entries(&self, bucket: &str) -> Vec<String> {
        self.api.entries(bucket)
    }

    /// Every record of an entry that can be read whole, in order of time. An entry that does not
    /// exist has none.
    pub fn records(&self, bucket: &str, entry: &str) -> Vec<Stored> {
        self.api.records(bucket, entry)
    }

    /// Whether an entry has a record of this time.
    pub fn has(&self, bucket: &str, entry: &str, time: u64) -> bool {
        self.api.has(bucket, entry, time)
    }

    /// Stops the server cleanly.
    pub fn stop(&mut self) {
        self.signal(libc::SIGTERM);
        wait_until("ReductStore stops", || {
            self.running().try_wait().expect("ours").is_some()
        });
        self.server = None;
    }

    /// Takes the values out of the files of an entry, while the server is down.
    pub fn empty_blocks(&self, bucket: &str, entry: &str) {
        let place = self.directory.path().join("data").join(bucket).join(entry);
        let files = fs::read_dir(place).expect("the entry has files");
        let blocks = files.map(|file| file.expect("listed").path());
        let blocks = blocks.filter(|path| path.extension().is_some_and(|end| end == "blk"));
        let emptied = blocks.map(|path| File::create(path).expect("the file is ours"));
        assert!(emptied.count() > 0, "no blocks");
    }

    /// Leaves the journals of an entry as a kill in the middle of a write does: without their end
    /// mark. The server must be down.
    pub fn tear_journals(&self, bucket: &str, entry: &str) {
        let place = self.directory.path().join("data").join(bucket).join(entry);
        let files = fs::read_dir(place.join(".wal")).expect("the entry has journals");
        let torn = files.map(|file| {
            let path = file.expect("listed").path();
            let mut bytes = fs::read(&path).expect("the file is ours");
            let mark = bytes.iter().rposition(|byte| *byte != 0);
            bytes[mark.expect("it is not empty")] = 0;
            fs::write(path, bytes).expect("the file is ours");
        });
        assert!(torn.count() > 0, "no journals");
    }

    /// How many torn journals the server has dropped, with the records that they held.
    pub fn dropped_journals(&self) -> usize {
        self.log().matches("Failed to read WAL").count()
    }

    /// `kill -9`; returns when the process is gone.
    pub fn kill(&mut self) {
        let mut server = self.server.take().expect("the server runs");
        server.kill().expect("the child is ours");
        server.wait().expect("the child is ours");
    }

    /// Starts the server again with its port and data, and waits until it answers. Stops it first
    /// if it runs.
    pub fn restart(&mut self) {
        self.restart_with(&[]);
    }

    /// [`Store::restart`] with more environment variables, which hold until the next start.
    pub fn restart_with(&mut self, variables: &[(&str, &str)]) {
        if self.server.is_some() {
            self.stop();
        }
        self.launch(variables);
    }

    /// Stops every thread of the server; its connections stay open. Returns when all have stopped.
    pub fn freeze(&mut self) {
        self.signal(libc::SIGSTOP);
        wait_until_stopped(self.running().id());
    }

    /// Lets a frozen server go on.
    pub fn thaw(&mut self) {
        self.signal(libc::SIGCONT);
    }

    fn running(&mut self) -> &mut Child {
        self.server.as_mut().expect("the server runs")
    }

    fn signal(&mut self, signal: i32) {
        // SAFETY: the child is ours and was not waited for, so its number is not another process's.
        let sent = unsafe { libc::kill(self.running().id() as i32, signal) };
        assert_eq!(sent, 0, "signal {signal} was not sent");
    }

    fn log_file(&self) -> PathBuf {
        self.directory.path().join("reductstore.log")
    }

    fn last_lines(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
    }

    fn millrace(&self) -> Command {
        let (data, token) = (self.directory.path().join("data"), self.token_file());
        let (listen, port) = (self.address(), self.port + 1);
        let text = format!(
            "[node]\nid = 1\ndata_dir = {data:?}\n[cluster]\nid = 8\n[[cluster.nodes]]\nid = 1\n\
             address = \"127.0.0.1:{port}\"\n[log]\nsegment_bytes = 4194304\n[bucket]\n\
             name = \"central\"\nlisten = {listen:?}\ntoken_file = {token:?}\n"
        );
        let config = self.directory.path().join("central.toml");
        fs::write(&config, text).expect("the configuration is written");
        let mut command = millrace();
        command.args(["serve", "--config"]).arg(config);
        crate::support::found_if_empty(&mut command);
        command
    }

    fn reductstore(&self) -> Command {
        let mut command = Command::new(program());
        // Do not inherit proxy variables or other settings from the user's environment.
        command.env_clear();
        command
            .env("RS_HOST", "127.0.0.1")
            .env("RS_PORT", self.port.to_string())
            .env("RS_DATA_PATH", self.directory.path().join("data"))
            .env("RS_API_TOKEN", TOKEN)
            // Disable the bucket for the server's own log lines. A server killed while creating it
            // cannot start again.
            .env("RS_SYSTEM_EVENTS_ENABLED", "false");
        command
    }

    fn launch(&mut self, variables: &[(&str, &str)]) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_file())
            .expect("the server's log opens");
        let mut command = if self.is_millrace {
            self.millrace()
        } else {
            self.reductstore()
        };
        command
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log);
        self.server = Some(command.spawn().expect("ReductStore starts"));
        wait_until("ReductStore answers", || {
            let ended = self.running().try_wait().expect("the child is ours");
            assert!(ended.is_none(), "ReductStore ended: {ended:?}");
            self.api.is_alive()
        });
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Some(server) = &mut self.server {
            let _ = server.kill();
            let _ = server.wait();
        }
        if std::thread::panicking() {
            eprintln!("-- end of ReductStore's output\n{}", self.last_lines());
        }
    }
}

fn is_millrace() -> bool {
    std::env::var_os("MILLRACE_TARGET").is_some_and(|name| name == "millrace")
}

/// The program of the server. Fails the test if it is not installed.
fn program() -> PathBuf {
    let home = std::env::var_os("HOME").unwrap_or_default();
    let named = std::env::var_os(PROGRAM).map(PathBuf::from);
    let path = named.unwrap_or_else(|| Path::new(&home).join(INSTALLED));
    let shown = path.display();
    assert!(
        path.is_file(),
        "ReductStore is missing: {shown}; run `scripts/setup`, or name the program in {PROGRAM}"
    );
    path
}
