//! The command line of `millrace`.
//!
//! Each subcommand has its own file. Exit codes: 0 done, 1 failed, 2 bad input, 130 for an
//! interrupted append or read. Results go to standard output, everything else to standard error.

mod append;
mod backup;
mod check;
mod close;
mod committed;
mod credentials;
mod cursor;
mod diverge;
mod dump;
mod entry;
mod finalize;
mod forward;
mod gateway;
mod help;
mod http;
mod init;
mod lines;
mod link;
mod log;
mod node;
mod nodes;
mod plan_file;
mod print;
mod promote;
mod read;
mod recover;
mod replace;
mod resize;
mod restore;
mod salvage;
mod scrub;
mod secrets;
mod sockets;
mod star;
mod status;
mod stream;
mod table;
mod texts;
mod times;
mod token;

use clap::{Args, CommandFactory, Parser, Subcommand};
use millrace::admin;
use millrace::bucket;
use millrace::config::{Config, ConfigError, Overrides, Value, list, load};
use millrace::datadir::{identity, removal};
use millrace::local;
use millrace::operator;
use millrace::plans::node_address;
use millrace::runtime::{self, ServeOptions, preflight};
use millrace::status::Board;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::cell::RefCell;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

/// A replicated log for Linux on bare metal.
#[derive(Debug, Parser)]
#[command(name = "millrace", version, disable_help_subcommand = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    credentials: millrace::transport::Flags,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write the configuration and the secrets of a new node, site or restored cluster.
    Init(init::Arguments),
    /// Run a node.
    Serve(Serve),
    /// List, add, remove and replace the nodes of a running cluster.
    Node(node::Arguments),
    /// Restart the shards that have lost most of their nodes or disks.
    Recover(recover::Arguments),
    /// Append lines of standard input: one line is one record. Prints `shard offset` per batch.
    Append(append::Arguments),
    /// Print records.
    Read(read::Arguments),
    /// List, set and delete cursors: named read positions that the cluster keeps.
    Cursor(cursor::Arguments),
    /// Create, list, change and delete streams: named shards with their own retention and rights.
    Stream(stream::Arguments),
    /// Serve appends and reads over HTTP.
    Gateway(gateway::Arguments),
    /// Show the cluster and its problems. Exits with 1 if there are any.
    Status(status::Arguments),
    /// Pause or resume replication between two nodes.
    Link(link::Arguments),
    /// Show the tasks that forward records to a central store, and control them.
    Forward(forward::Arguments),
    /// Move a shard's leadership to another node without failing any append.
    Promote(promote::Arguments),
    /// Mirror the logs to other clusters, and change which cluster is the primary.
    Star(star::Arguments),
    /// After an upgrade, show the capabilities of all nodes and make them mandatory.
    Finalize(finalize::Arguments),
    /// Replace a node's lost disk with a blank one. Run it on the new machine.
    Replace(replace::Arguments),
    /// Print the nodes and the number of copies as a file, or apply such a file.
    Resize(resize::Arguments),
    /// Show where the logs of two nodes differ, and choose which blocks to keep.
    Diverge(diverge::Arguments),
    /// Show the damage on a node's disk, or start a scrub or a repair.
    Scrub(scrub::Arguments),
    /// Inspect a damaged log of a stopped node, and truncate it at the damage.
    Salvage(salvage::Arguments),
    /// Print the records in a backup or in a folder of salvaged/, as lines of JSON.
    Dump(dump::Arguments),
    /// Back up the committed blocks of a running cluster. Later runs copy only new blocks.
    Backup(backup::Arguments),
    /// Restore a backup for a new cluster, or one lost shard of a running cluster.
    Restore(restore::Arguments),
    /// Make and revoke tokens, and show who may do what.
    Token(token::Arguments),
    /// Replace the nodes' secret and the operator's token while the nodes run.
    Secrets(secrets::Arguments),
    /// Show who uses an open cluster without a token, and close it while it runs.
    Close(close::Arguments),
    /// Check whether a node could start here, and measure its disk. Changes nothing.
    Check(check::Arguments),
    /// Print every configuration key with its value and source.
    Config(ConfigArguments),
    /// Print the completion script for a shell.
    Completion(texts::Completion),
    /// Write the manual pages into a folder.
    #[command(hide = true)]
    Man(texts::Man),
}

impl Command {
    /// Whether it connects to nodes as a client. `replace` connects as a node.
    fn is_client(&self) -> bool {
        use Command::*;
        let of_node = matches!(
            self,
            Init(_) | Serve(_) | Replace(_) | Salvage(_) | Restore(_) | Check(_)
        );
        !of_node
            && !matches!(
                self,
                Token(_) | Close(_) | Secrets(_) | Dump(_) | Config(_) | Completion(_) | Man(_)
            )
    }
}

/// Where configuration comes from.
#[derive(Args, Clone, Debug, Default)]
struct ConfigArguments {
    /// The configuration file; default: millrace.toml, else /etc/millrace/node.toml; none with
    /// --nodes.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// This node's id (node.id).
    #[arg(long, value_name = "ID")]
    node_id: Option<String>,
    /// The data directory (node.data_dir).
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<String>,
    /// The host and base port that this node listens on (node.address).
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    /// The cluster's number (cluster.id).
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// A node of the cluster; repeat the option for each node (cluster.nodes).
    #[arg(long, value_name = "ID=HOST:PORT", num_args = 1)]
    nodes: Vec<String>,
    /// Any other key, such as --set log.sync=none.
    #[arg(long, value_name = "KEY=VALUE", num_args = 1)]
    set: Vec<String>,
}

/// What `serve --help` says of signals.
const SIGNALS: &str = "Signals: TERM, INT and QUIT stop the node cleanly; another one during the \
    stop changes nothing. HUP, USR1 and USR2 are only logged: changed certificates and access \
    rules apply without a signal, and other settings need a restart. With NOTIFY_SOCKET set, as by \
    systemd's Type=notify, the node reports when its logs are recovered and when it stops.";

#[derive(Args, Debug)]
#[command(after_help = SIGNALS)]
struct Serve {
    #[command(flatten)]
    config: ConfigArguments,
    /// Found a cluster from a hand-written configuration. Pass it to each node, at its first start
    /// only. A node from `millrace init` needs no flag.
    #[arg(long)]
    new_cluster: bool,
    /// Let this node vote with a blank disk: it is new and has lost no data. On a single node
    /// without a checkpoint, accept the records on disk as the complete log.
    /// Also accepts the loss of blocks that this node may have lost in a crash.
    /// After `init` or `resize`, or with cluster.copies, name the shards: --new-member=0,3.
    #[arg(long, value_name = "SHARDS", num_args = 0.., require_equals = true)]
    #[arg(value_delimiter = ',')]
    new_member: Option<Vec<u16>>,
}

impl ConfigArguments {
    /// The keys and values of `--set`.
    fn pairs(texts: &[String]) -> Result<Vec<(String, String)>, ConfigError> {
        let mut set = Vec::new();
        for text in texts {
            let Some((key, value)) = text.split_once('=') else {
                let rule = "must be KEY=VALUE";
                let fix = "write for example --set log.sync=none";
                return Err(ConfigError::new("--set", text, rule, fix));
            };
            set.push((key.to_owned(), value.to_owned()));
        }
        Ok(set)
    }

    /// The configuration file. Only `--nodes` describes a node without one.
    fn file(&self) -> Option<PathBuf> {
        match &self.config {
            None if self.nodes.is_empty() => local::config_file(),
            named => named.clone(),
        }
    }

    fn overrides(&self) -> Result<Overrides, ConfigError> {
        let mut set = ConfigArguments::pairs(&self.set)?;
        let quoted = |text: &String| format!("{text:?}");
        for (key, value) in [
            ("node.id", self.node_id.clone()),
            ("cluster.id", self.cluster_id.clone()),
            ("node.data_dir", self.data_dir.as_ref().map(quoted)),
            ("node.address", self.address.as_ref().map(quoted)),
        ] {
            set.extend(value.map(|value| (key.to_owned(), value)));
        }
        Ok(Overrides {
            file: self.file(),
            set,
            nodes: self.nodes.clone(),
        })
    }

    fn load(&self) -> Result<Config, ConfigError> {
        let overrides = self.overrides()?;
        load(&overrides, environment()).map_err(|mut error| {
            if overrides.file.is_none() && overrides.nodes.is_empty() && error.value == "(not set)"
            {
                error.fix =
                    "there is no millrace.toml: run `millrace init`, or pass --config".to_owned();
            }
            error
        })
    }
}

/// The environment variables that are valid UTF-8.
fn environment() -> impl Iterator<Item = (String, String)> {
    let texts = std::env::vars_os();
    texts.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Why a subcommand did not do what it was asked.
enum Failure {
    /// Exit code 2.
    Input(String),
    /// Exit code 1.
    Failed(String),
}

impl From<operator::Failure> for Failure {
    fn from(failure: operator::Failure) -> Failure {
        match failure.kind {
            operator::Kind::Input => Failure::Input(failure.text),
            _ => Failure::Failed(failure.text),
        }
    }
}

impl From<Failure> for operator::Failure {
    fn from(failure: Failure) -> operator::Failure {
        let (kind, text) = match failure {
            Failure::Input(text) => (operator::Kind::Input, text),
            Failure::Failed(text) => (operator::Kind::Final, text),
        };
        operator::Failure { kind, text }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Failure {
        Failure::Input(error.to_string())
    }
}

impl From<millrace::client::driver::ClientError> for Failure {
    fn from(error: millrace::client::driver::ClientError) -> Failure {
        Failure::Failed(error.to_string())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        Failure::Failed(error.to_string())
    }
}

/// Prints a line. Unlike `println!`, it returns a write error instead of panicking, and the text
/// cannot steer a terminal.
fn say(line: std::fmt::Arguments<'_>) -> std::io::Result<()> {
    let line = line.to_string();
    writeln!(std::io::stdout(), "{}", millrace::wire::text::lines(&line))
}

/// Largest millisecond value of a flag: 49 days, which overflows no clock.
const MS_MOST: u64 = u32::MAX as u64;

/// Percent-encodes every byte except letters, digits, `-`, `_` and `.`.
fn encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Parses the arguments. A command that lacks `--node` asks this machine's node. The parser prints
/// wrong arguments, and exits with 2.
fn parse() -> Arguments {
    Arguments::try_parse().unwrap_or_else(|_| {
        // Programs can be tricked into sending HTTP, so a gateway never takes the operator's token.
        let parsed = Arguments::command().ignore_errors(true).try_get_matches();
        let is_gateway = parsed.is_ok_and(|it| it.subcommand_name() == Some("gateway"));
        // SAFETY: no other thread exists yet.
        unsafe { local::export_variables(!is_gateway) };
        Arguments::try_parse().unwrap_or_else(|error| {
            help::shown()
                .try_get_matches()
                .err()
                .unwrap_or(error)
                .exit()
        })
    })
}

/// Parses the arguments and does what they say.
pub fn run() -> ExitCode {
    runtime::abort_on_panic();
    let arguments = parse();
    if !matches!(arguments.command, Command::Serve(_))
        && let Err(error) = log::start_of_command()
    {
        return ended(Err(error.into()));
    }
    if !matches!(
        arguments.command,
        Command::Serve(_) | Command::Gateway(_) | Command::Append(_)
    ) {
        // Exit when the reader closes the pipe. (Servers ignore SIGPIPE, and `append` must still
        // print its counts.)
        // SAFETY: sets the default action of a signal, before any other thread exists.
        unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    }
    // A log has one file per segment, so raise the open-file limit. A failure is ignored here: if
    // the limit is too low, opening a segment reports the error.
    let _ = preflight::raise_open_files();
    if arguments.command.is_client() {
        let is_gateway = matches!(arguments.command, Command::Gateway(_));
        match arguments.credentials.clone().load() {
            Ok(named) if named.is_none() && !is_gateway => credentials::set(local::operator()),
            Ok(named) => credentials::set(named),
            Err(text) => return ended(Err(Failure::Input(text))),
        }
    }
    let done = match arguments.command {
        Command::Init(own) => init::run(&own, arguments.credentials),
        Command::Node(arguments) => node::run(&arguments),
        Command::Recover(arguments) => recover::run(&arguments),
        Command::Serve(arguments) => serve(&arguments),
        Command::Append(arguments) => append::run(&arguments),
        Command::Read(arguments) => read::run(&arguments),
        Command::Cursor(arguments) => cursor::run(&arguments),
        Command::Stream(arguments) => stream::run(&arguments),
        Command::Gateway(arguments) => gateway::run(&arguments),
        Command::Status(arguments) => status::run(&arguments),
        Command::Link(arguments) => link::run(&arguments),
        Command::Forward(arguments) => forward::run(&arguments),
        Command::Promote(arguments) => promote::run(&arguments),
        Command::Star(arguments) => star::run(&arguments),
        Command::Finalize(arguments) => finalize::run(&arguments),
        Command::Replace(arguments) => replace::run(&arguments),
        Command::Resize(arguments) => resize::run(&arguments),
        Command::Diverge(arguments) => diverge::run(&arguments),
        Command::Scrub(arguments) => scrub::run(&arguments),
        Command::Salvage(arguments) => salvage::run(&arguments),
        Command::Dump(arguments) => dump::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Backup(arguments) => backup::run(&arguments),
        Command::Restore(arguments) => restore::run(&arguments),
        Command::Token(own) => token::run(&own, arguments.credentials.ca_file()),
        Command::Close(arguments) => close::run(&arguments),
        Command::Secrets(arguments) => secrets::run(&arguments),
        Command::Check(arguments) => check::run(&arguments),
        Command::Config(arguments) => print_config(&arguments),
        Command::Completion(arguments) => texts::complete(&arguments),
        Command::Man(arguments) => texts::write_pages(&arguments),
    };
    ended(done)
}

fn ended(done: Result<ExitCode, Failure>) -> ExitCode {
    let (text, code) = match done {
        Ok(code) => return code,
        Err(Failure::Input(text)) => (text, 2),
        Err(Failure::Failed(text)) => (text, 1),
    };
    eprintln!("millrace: {}", millrace::wire::text::lines(&text));
    ExitCode::from(code)
}

fn serve(arguments: &Serve) -> Result<ExitCode, Failure> {
    let options = ServeOptions {
        new_cluster: arguments.new_cluster,
        new_member: arguments.new_member.is_some(),
        new_shards: arguments.new_member.clone().unwrap_or_default(),
    };
    let config = arguments.config.load()?;
    let signals = runtime::Signals::catch()?;
    let _flushes = log::start(config.node.log)?;
    let admin = admin::bind(&config).map_err(|error| {
        // The port may be taken because this node is already running. If so, report the locked data
        // directory instead, which points to the real cause.
        if config.node.data_dir.join("lock").exists() {
            identity::lock(&config.node.data_dir).map_or_else(|busy| busy, |_| error)
        } else {
            error
        }
    })?;
    bucket::check_filters(&config)?;
    let running = RefCell::new(None);
    let start_admin = |board: Arc<dyn Board>| {
        running.replace(bucket::start(&config, board.clone())?);
        millrace::kafka::start(&config, board.clone())?;
        admin.map_or(Ok(()), |admin| admin.start(board))
    };
    let before_stop = || {
        if let Some(bucket) = &*running.borrow() {
            bucket.finish_requests();
        }
    };
    let code = runtime::serve(config.clone(), options, signals, start_admin, before_stop)?;
    if let Some(bucket) = running.into_inner() {
        bucket.close();
    }
    removal::erase_if_removed(&config)?;
    Ok(code)
}

/// Prints every key, even of an invalid configuration, then reports any error.
fn print_config(arguments: &ConfigArguments) -> Result<ExitCode, Failure> {
    let config = match arguments.load() {
        Ok(config) => config,
        Err(error) => {
            // If listing fails, loading fails with the same error.
            let values = list(&arguments.overrides()?, environment()).unwrap_or_default();
            print_values(&values)?;
            return Err(error.into());
        }
    };
    print_values(&config.values)?;
    say(format_args!(
        "# fingerprint of the cluster facts: {:08x}",
        config.fingerprint()
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn print_values(values: &[Value]) -> std::io::Result<()> {
    for value in values {
        let left = format!("{} = {}", value.key, value.text);
        say(format_args!("{left:<56} # {}", value.source))?;
    }
    Ok(())
}
