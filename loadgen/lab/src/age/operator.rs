//! The commands that an operator types in one machine's folder.
//!
//! Leaders and nodes change all the time, so a command may fail. The operator then repeats it, as
//! the manual advises. The report counts these retries, and a command that keeps failing ends the
//! run.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use loadgen::Failure;
use millrace_client::NewRecord;
use millrace_client::driver::blocking::{Producer, Reader, Streams};
use millrace_client::driver::{
    ClientError, Credentials, ErrorKind, ProducerConfig, ReaderConfig, StreamInfo, StreamsConfig,
};
use millrace_wire::streams::{DEFAULT, KAFKA_GROUPS};

use super::PATIENCE;
use super::orders::ORDERS;
use crate::child::Child;
use crate::local::init::Home;
use crate::local::process::withhold_credentials;
use crate::{Paths, kcat, require, retry, star};

/// The operator of one machine.
pub struct Operator {
    program: PathBuf,
    home: Home,
    /// For each error without its digits: how often it came, and its last text.
    retries: Mutex<BTreeMap<String, (u32, String)>>,
}

/// A stream and a token with the same name.
pub struct Tenant {
    name: String,
    credentials: Credentials,
}

impl Operator {
    /// The operator who works in this home.
    pub fn new(paths: &Paths, home: Home) -> Operator {
        Operator {
            program: paths.bin.join("millrace"),
            home,
            retries: Mutex::default(),
        }
    }

    /// The address of the machine's node.
    pub fn address(&self) -> &str {
        &self.home.address
    }

    /// What a member of a Kafka group prints of a topic, from the group's offsets to the end.
    pub fn read_in_kafka_group(&self, group: &str, topic: &str) -> Result<String, Failure> {
        let brokers = super::machines::kafka_address(&self.home);
        let mut member = kcat::member(&brokers, group, &format!("-e {topic}"));
        star::output(Child::start(
            &mut member,
            &self.home.folder,
            "kcat",
            PATIENCE,
        )?)
    }

    /// The program without the user's nodes and credentials, which are for another cluster.
    pub fn millrace(&self) -> Command {
        let mut command = Command::new(&self.program);
        withhold_credentials(command.env_remove("MILLRACE_NODES"));
        command
    }

    /// Runs a command once, and returns its output.
    pub fn run_once(&self, name: &str, arguments: &[&str]) -> Result<String, Failure> {
        star::output(self.start(name, arguments, PATIENCE)?)
    }

    /// Starts a command that may run for `limit`.
    pub fn start(&self, name: &str, arguments: &[&str], limit: Duration) -> Result<Child, Failure> {
        static NUMBER: AtomicU64 = AtomicU64::new(1);
        let (mut command, folder) = (self.millrace(), &self.home.folder);
        command
            .current_dir(folder)
            .args(name.split(' '))
            .args(arguments);
        let unique = format!("{name} number {}", NUMBER.fetch_add(1, Ordering::Relaxed));
        Child::start(&mut command, folder, &unique, limit)
    }

    /// Runs a command until it succeeds.
    pub fn run(&self, name: &str, arguments: &[&str]) -> Result<(), Failure> {
        self.insist(name, || self.run_once(name, arguments).map(drop))
    }

    /// Repeats an attempt until it succeeds, and counts its failures under `name`.
    pub fn insist<T>(
        &self,
        name: &str,
        mut attempt: impl FnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let count = |error: Failure| {
            let mut retries = self.retries.lock().expect("a panic ends the process");
            let text = format!("{name}: {error}").replace('\n', " ");
            let (count, last) = retries
                .entry(text.replace(char::is_numeric, ""))
                .or_default();
            *count += 1;
            last.clone_from(&text);
            Failure::Failed(text)
        };
        retry(PATIENCE, || attempt().map_err(count))
    }

    /// The report's lines about failed commands.
    pub fn retries(&self) -> String {
        let mut lines = String::new();
        let retries = self.retries.lock().expect("a panic ends the process");
        for (count, last) in retries.values() {
            let _ = writeln!(lines, "retries     {count} like {last}");
        }
        lines
    }

    /// Waits until neither the primary nor the star reports a problem.
    pub fn wait_until_mirrored(&self) -> Result<(), Failure> {
        retry(PATIENCE, || {
            self.run_once("status", &[])?;
            self.run_once("star show", &[]).map(drop)
        })
    }

    /// The folder of the backup.
    pub fn backup(&self) -> PathBuf {
        self.home.folder.join("backup")
    }

    /// Makes or extends the backup, and verifies it. A retry would hide a gap, because only the
    /// first run that meets one fails.
    pub fn back_up(&self) -> Result<String, Failure> {
        self.run_once("backup", &["--to", "backup"])?;
        self.run_once("backup", &["--verify", "backup"])?;
        Ok("complete and verified".to_owned())
    }

    /// All streams, `default` first.
    pub fn streams(&self) -> Result<Vec<StreamInfo>, Failure> {
        let streams = Streams::connect(self.address(), &StreamsConfig::new().timeout(PATIENCE));
        streams.and_then(|it| it.list()).map_err(Failure::failed)
    }

    /// Makes a stream and a token, and appends a record with them. The stream must then hold only
    /// that record, although its log has held other streams.
    pub fn add_tenant(&self, number: u32) -> Result<Tenant, Failure> {
        let name = format!("tenant-{number}");
        self.run("stream create", &[&name])?;
        let [append, read] = ["append", "read"].map(|right| format!("--{right}={name}"));
        self.run("token new", &[&name, &append, &read, "--out", &name])?;
        let credentials = self.credentials(&self.home.folder.join(&name))?;
        let tenant = Tenant { name, credentials };
        let mut most = 0;
        // A node that was down refuses the token until it has met another node.
        let values = self.insist("append and read", || {
            most += 1;
            tenant
                .append_and_read(self.address())
                .map_err(Failure::failed)
        })?;
        let is_own = values.iter().all(|it| *it == tenant.name);
        require(is_own && (1..=most).contains(&values.len()), || {
            format!("the new stream {} holds {values:?}", tenant.name)
        })?;
        Ok(tenant)
    }

    /// Deletes a tenant's stream, and revokes its token.
    pub fn remove_tenant(&self, tenant: &Tenant) -> Result<(), Failure> {
        self.run("stream delete", &[&tenant.name, "--yes"])?;
        self.insist("token revoke", || {
            // The command exits with 1 while the mirror is down, so its effect decides.
            let said = self.run_once("token revoke", &[&tenant.name]);
            require(self.refuses(tenant), || {
                format!("the token of {} is not refused after {said:?}", tenant.name)
            })
        })
    }

    /// Fails if a deleted stream is listed.
    pub fn check_streams(&self) -> Result<String, Failure> {
        let names = Vec::from_iter(self.streams()?.into_iter().map(|it| it.name));
        let text = format!("the streams are {}", names.join(", "));
        require(names == [DEFAULT, KAFKA_GROUPS, ORDERS], || text.clone())?;
        Ok(text)
    }

    /// Fails if a tenant's token is listed, or if the node accepts that of `removed`.
    pub fn check_tokens(&self, removed: &Tenant) -> Result<String, Failure> {
        retry(PATIENCE, || {
            require(self.refuses(removed), || "a revoked token works".to_owned())
        })?;
        let left = self
            .run_once("token list", &[])?
            .matches("\ntenant-")
            .count();
        require(left == 0, || format!("{left} revoked tokens are listed"))?;
        Ok("no revoked token is listed, and the oldest is refused".to_owned())
    }

    fn refuses(&self, tenant: &Tenant) -> bool {
        let config = StreamsConfig::new().credentials(tenant.credentials.clone());
        let connected = Streams::connect(self.address(), &config);
        connected.is_err_and(|it| it.kind() == ErrorKind::Unauthenticated)
    }

    fn credentials(&self, token_file: &Path) -> Result<Credentials, Failure> {
        let tls = Credentials::tls(self.home.ca_file()).map_err(Failure::failed)?;
        tls.token_file(token_file).map_err(Failure::failed)
    }
}

impl Tenant {
    fn append_and_read(&self, address: &str) -> Result<Vec<String>, ClientError> {
        let (name, credentials) = (self.name.as_str(), &self.credentials);
        let config = ProducerConfig::new()
            .stream(name)
            .credentials(credentials.clone());
        let producer = Producer::connect(address, &config)?;
        producer.send(NewRecord::new(name).key(name))?.wait()?;
        let config = ReaderConfig::new(0).stream(name).confirmed();
        let mut reader = Reader::connect(address, &config.credentials(credentials.clone()))?;
        let mut values = Vec::new();
        while let Some(batch) = reader.next_batch()? {
            let records = batch.records();
            values.extend(records.map(|(_, it)| String::from_utf8_lossy(it.value).into_owned()));
        }
        Ok(values)
    }
}
