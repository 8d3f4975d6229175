//! The Java processes of the comparison: three brokers and the client of `Load.java`.
//!
//! Each ends with its handle, and also if this process is killed. All listen on loopback only, and
//! keep their files in one folder. `kafka.rs` decides what they do.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use loadgen::Failure;

use crate::bench::cases::NODES;
use crate::child::Child;
use crate::go_on;
use crate::local::process::{Process, die_with_us, last_lines, log_to};
use crate::net::port;

/// Time limit of the compiler, of formatting, and of an answer beyond the time of its load.
const PATIENCE: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(100);

/// Any id of 16 bytes will do, here in base64.
const CLUSTER_ID: &str = "bWlsbHJhY2UtYmVuY2gtMQ";

/// The heap and the tuning that Kafka's own start script gives a broker.
const BROKER_FLAGS: &str = "-Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 \
                            -XX:InitiatingHeapOccupancyPercent=35 \
                            -XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15";

/// The settings of all brokers. Those of `log` make retention and deletion prompt, as millrace's
/// are. The last three let the brokers be suspended for a day without an election or a fence.
const BROKER_SETTINGS: &str = "\
process.roles=broker,controller
controller.listener.names=CONTROLLER
auto.create.topics.enable=false
min.insync.replicas=2
log.initial.task.delay.ms=1000
log.retention.check.interval.ms=1000
log.segment.delete.delay.ms=500
broker.session.timeout.ms=86400000
controller.quorum.fetch.timeout.ms=86400000
connections.max.idle.ms=86400000
";

/// Kafka's jars, and the folder for all files of its processes.
pub struct Java {
    pub jars: PathBuf,
    pub dir: PathBuf,
}

/// One broker, which is also a controller.
pub struct Broker {
    pub process: Process,
    /// Where clients reach it.
    pub address: String,
    /// The folder with its partitions.
    pub data: PathBuf,
    log: PathBuf,
}

impl Broker {
    /// Fails if the broker has ended.
    pub fn check_alive(&mut self) -> Result<(), Failure> {
        match self.process.ended() {
            Some(status) => Err(ended(&format!("a Kafka broker ({status})"), &self.log)),
            None => Ok(()),
        }
    }
}

fn ended(what: &str, log: &Path) -> Failure {
    let said = last_lines(&fs::read_to_string(log).unwrap_or_default(), 10);
    Failure::Failed(format!("{what} has ended; its last lines:\n{said}"))
}

impl Java {
    /// A command that runs in the folder, with the classes there and in the jars.
    fn command(&self, flags: &str, class: &str) -> Command {
        let mut command = Command::new("java");
        command
            .current_dir(&self.dir)
            .args(flags.split_whitespace())
            // A killed process would leave its statistics and unpacked libraries in /tmp.
            .args(["-XX:-UsePerfData", "-Djava.io.tmpdir=."])
            .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn")
            .args(["-cp", &format!("{}/*:.", self.jars.display()), class])
            // The terminal's Ctrl-C goes to the benchmark alone, which then ends them in order.
            .process_group(0);
        die_with_us(&mut command);
        command
    }

    fn run(&self, command: &mut Command, name: &str) -> Result<(), Failure> {
        let ended = Child::start(command, &self.dir, name, PATIENCE)?.wait()?;
        match ended.code {
            0 => Ok(()),
            _ => Err(Failure::Failed(format!("{name}: {}", ended.tail(10)))),
        }
    }

    /// Writes a file into the folder.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<(), Failure> {
        let path = self.dir.join(name);
        fs::write(&path, content).map_err(|error| Failure::at(&path, error))
    }

    pub fn compile_client(&self) -> Result<(), Failure> {
        self.write("Load.java", include_str!("Load.java"))?;
        // The manifests of some other jars name missing files, which is a warning.
        let jars = ["kafka-clients-", "HdrHistogram-"].map(|start| jar(&self.jars, start));
        let jars = jars.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut javac = Command::new("javac");
        javac.current_dir(&self.dir).arg("-cp");
        javac.arg(std::env::join_paths(jars).map_err(Failure::failed)?);
        self.run(javac.args(["-Xlint:all", "-Werror", "Load.java"]), "javac")
    }

    /// Formats and starts the brokers. They answer some seconds later.
    pub fn start_brokers(&self) -> Result<Vec<Broker>, Failure> {
        // Below the ports that the kernel gives to outgoing connections.
        let free = (19_092..20_000).filter_map(|it| port::probe(&format!("127.0.0.1:{it}")).ok());
        let free = Vec::from_iter(free.take(2 * NODES as usize));
        if free.len() < 2 * NODES as usize {
            return Err(Failure::failed("no free ports for Kafka from 19092 on"));
        }
        let (clients, controllers) = free.split_at(NODES as usize);
        let voters = (1..).zip(controllers).map(|(id, at)| format!("{id}@{at}"));
        let voters = Vec::from_iter(voters).join(",");
        let mut brokers = Vec::new();
        for (id, (client, controller)) in (1..).zip(clients.iter().zip(controllers)) {
            let (name, file) = (format!("broker-{id}"), format!("broker-{id}.properties"));
            let own = format!(
                "node.id={id}\nlog.dirs={name}\ncontroller.quorum.voters={voters}\n\
                 listeners=PLAINTEXT://{client},CONTROLLER://{controller}\n"
            );
            self.write(&file, own + BROKER_SETTINGS)?;
            let mut format = self.command("-XX:TieredStopAtLevel=1", "kafka.tools.StorageTool");
            format.args(["format", "--cluster-id", CLUSTER_ID, "--config", &file]);
            self.run(&mut format, "kafka-storage")?;
            let data = self.dir.join(name);
            let log = data.with_extension("log");
            let mut command = self.command(BROKER_FLAGS, "kafka.Kafka");
            log_to(command.arg(&file), &log)?;
            brokers.push(Broker {
                process: Process::start(&mut command)?,
                address: client.to_string(),
                data,
                log,
            });
        }
        Ok(brokers)
    }

    /// Starts the client. Its first answer says that all brokers have registered.
    pub fn start_client(&self, brokers: &[Broker]) -> Result<Client, Failure> {
        let addresses = Vec::from_iter(brokers.iter().map(|it| it.address.as_str()));
        let log = self.dir.join("client.log");
        let mut command = self.command("-Xms1G -Xmx1G", "Load");
        command.arg(addresses.join(","));
        command.stderr(File::create(&log).map_err(|error| Failure::at(&log, error))?);
        let (process, input, output) = Process::start_piped(&mut command)?;
        let (lines, answers) = mpsc::channel();
        thread::spawn(move || {
            let all = BufReader::new(output).lines().map_while(Result::ok);
            // The JVM prints its own warnings there too.
            all.filter(|line| line.starts_with('{'))
                .try_for_each(|line| lines.send(line))
        });
        Ok(Client {
            process,
            input,
            answers,
            log,
        })
    }
}

/// The jar in `folder` whose name begins with `start`.
pub fn jar(folder: &Path, start: &str) -> Result<PathBuf, Failure> {
    let mut files = fs::read_dir(folder).into_iter().flatten().flatten();
    let found = files.find(|it| it.file_name().to_string_lossy().starts_with(start));
    found.map(|it| it.path()).ok_or_else(|| {
        let (folder, fix) = (folder.display(), "scripts/setup --kafka fetches the jars");
        Failure::BadInput(format!("--kafka {folder}: no {start}*.jar; fix: {fix}"))
    })
}

/// The process of `Load.java`.
pub struct Client {
    pub process: Process,
    input: ChildStdin,
    answers: Receiver<String>,
    log: PathBuf,
}

impl Client {
    /// Sends a command.
    pub fn tell(&mut self, command: &str) -> Result<(), Failure> {
        let sent = self.input.write_all(format!("{command}\n").as_bytes());
        sent.map_err(|_| ended("Kafka's client", &self.log))
    }

    /// Waits for the answer to a command that takes about `seconds`. After a failure the client is
    /// ended, because its late answer would be taken for that of the next command.
    pub fn answer(&mut self, seconds: f64, brokers: &mut [Broker]) -> Result<String, Failure> {
        let until = Instant::now() + Duration::from_secs_f64(seconds) + PATIENCE;
        let mut wait = || {
            while Instant::now() < until {
                go_on()?;
                brokers.iter_mut().try_for_each(Broker::check_alive)?;
                match self.answers.recv_timeout(POLL) {
                    Ok(line) => return Ok(line),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(_) => return Err(ended("Kafka's client", &self.log)),
                }
            }
            Err(Failure::failed("Kafka's client does not answer"))
        };
        wait().inspect_err(|_| self.process.signal(libc::SIGKILL))
    }
}
