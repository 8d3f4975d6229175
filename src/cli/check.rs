//! `millrace check`: whether a node could start here, and what its disk can do.
//!
//! Given a configuration, it runs every start-up check and tries the recovery of the logs. Given
//! only a data directory, it checks the machine and that directory. `--disk` measures the highest
//! write rate that three nodes sharing this disk could reach. The command leaves no files behind.

use super::times::seconds;
use super::{ConfigArguments, Failure, environment, say};
use clap::Args;
use millrace::admin;
use millrace::bucket;
use millrace::config::{Config, ConfigError, list, open_port};
use millrace::datadir::disk_check::{self, DiskSpeed};
use millrace::datadir::identity;
use millrace::machine::cpus::Cpus;
use millrace::machine::drives::Drives;
use millrace::machine::quota;
use millrace::machine::sockets::small_buffers;
use millrace::offline::trial;
use millrace::runtime::{preflight, secret};
use millrace::security::{Security, openness};
use millrace::wire::message::Message;
use serde_json::json;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Arguments of `check`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    config: ConfigArguments,
    /// Measure three concurrent writers on the disk of the data directory.
    #[arg(long)]
    disk: bool,
    /// How long to measure.
    #[arg(long, default_value_t = 5, value_parser = seconds(1, 600))]
    seconds: u64,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// A check's name and result. The note of a passed check may be empty.
type Check = (&'static str, Result<String, ConfigError>);

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let flags = &arguments.config;
    let wants_config = flags.config.is_some()
        || flags.node_id.is_some()
        || flags.data_dir.is_none() && flags.file().is_some();
    let config = if wants_config {
        Some(arguments.config.load()?)
    } else {
        None
    };
    // Without a configuration, this still checks the variables against the known keys.
    let values = match &config {
        Some(config) => config.values.clone(),
        None => list(&arguments.config.overrides()?, environment())?,
    };
    let allow_tmpfs = values
        .iter()
        .any(|it| it.key == "node.allow_tmpfs" && it.text == "true");
    let given = arguments.config.data_dir.as_ref().map(PathBuf::from);
    let directory = config
        .as_ref()
        .map(|config| config.node.data_dir.clone())
        .or(given);
    let Some(directory) = directory else {
        let text = "check: nothing to check; fix: pass --config FILE or --data-dir DIRECTORY";
        return Err(Failure::Input(text.to_owned()));
    };
    let checks = checks(config.as_ref(), &directory, allow_tmpfs);
    // A missing directory will be created on the disk of its nearest existing ancestor.
    let disk = preflight::nearest_directory(&directory);
    let speed = if arguments.disk && checks.iter().all(|(_, result)| result.is_ok()) {
        Some(
            disk_check::measure(disk, arguments.seconds)
                .map_err(|error| Failure::Failed(format!("{}: {error}", disk.display())))?,
        )
    } else {
        None
    };
    let memory = match speed {
        Some(_) => disk_check::memory_file_system(disk)?,
        None => None,
    };
    let warning = memory.map(|name| {
        format!("the directory is on {name}: this is memory, so the figures do not describe a disk")
    });
    if arguments.json {
        print_json(&checks, speed.as_ref(), warning.as_deref())?;
    } else {
        print(&checks, speed.as_ref())?;
        if let Some(warning) = warning {
            say(format_args!("{:<16} {warning}", "warning"))?;
        }
    }
    let bad = checks.iter().any(|(_, result)| result.is_err());
    Ok(if bad {
        ExitCode::from(2)
    } else {
        ExitCode::SUCCESS
    })
}

fn checks(config: Option<&Config>, directory: &Path, allow_tmpfs: bool) -> Vec<Check> {
    let cores = config.map_or(1, |config| config.cores.count);
    let plain = |result: Result<(), ConfigError>| result.map(|()| String::new());
    // A starting node creates missing directories.
    let nearest = preflight::nearest_directory(directory);
    let usable = preflight::lasting_directory(directory, allow_tmpfs)
        .and_then(|()| preflight::existing_directory(nearest))
        .and_then(|()| preflight::renames(nearest));
    let data = usable.map(|()| {
        if nearest == directory {
            String::new()
        } else {
            format!("will be created in {}", nearest.display())
        }
    });
    let mut checks = vec![
        ("io_uring", plain(preflight::io_uring())),
        ("locked memory", plain(preflight::memlock(cores))),
        ("data directory", data),
        ("I/O scheduler", Ok(scheduler(nearest))),
    ];
    if let Some(config) = config {
        if !config.warnings.is_empty() {
            checks.push(("paths", Ok(config.warnings.join("; "))));
        }
        let files = preflight::descriptors(config).map(|found| {
            let clients = format!("{} client connections per core", found.clients);
            match preflight::few_descriptors(config) {
                Some(warning) => format!("{clients}, but {warning}"),
                None => clients,
            }
        });
        checks.push(("open files", files));
        checks.push(("CPUs", cpus(config)));
        if let Some(warning) = quota::address_space_warning(preflight::buffer_bytes(config)) {
            checks.push(("memory", Ok(but(&[warning]))));
        }
        checks.push(("socket buffers", Ok(socket_buffers(config))));
        checks.push(("identity", identity(config)));
        checks.push(("secret", plain(secret::read(config).map(|_| ()))));
        checks.push(("TLS and access", security(config)));
        if config.bucket.is_some() {
            checks.push(("bucket", plain(bucket::check(config))));
        }
        checks.push(("members", members(config)));
        let is_running = identity::is_in_use(directory);
        checks.push(("logs", logs(config, is_running)));
        let space = preflight::space(config).map(|warning| but(warning.as_slice()));
        checks.push(("space", space));
        if let Some(warning) = preflight::few_producers(config) {
            checks.push(("producers", Ok(but(&[warning]))));
        }
        if is_running {
            let note = "not checked: a node runs with this data directory";
            checks.push((
                "ports",
                preflight::addresses(config).map(|_| note.to_owned()),
            ));
        } else {
            checks.extend(ports(config));
        }
    }
    checks
}

fn identity(config: &Config) -> Result<String, ConfigError> {
    identity::check(config, false)?;
    let warnings = identity::warnings(config);
    if warnings.is_empty() && preflight::needs_first_start(config) {
        return Ok("empty: a new cluster needs `millrace serve --new-cluster` once".to_owned());
    }
    Ok(but(&warnings))
}

fn scheduler(directory: &Path) -> String {
    let drives = Drives::of(directory);
    match &drives.warnings()[..] {
        [] => drives.describe(),
        warnings => but(warnings),
    }
}

fn cpus(config: &Config) -> Result<String, ConfigError> {
    let (chosen, _) = preflight::cpus(config)?;
    let mut warnings = Cpus::read(&chosen).warnings();
    warnings.extend(quota::cpu_warning(chosen.len()));
    Ok(match &warnings[..] {
        [] => format!("executors on {chosen:?}"),
        warnings => but(warnings),
    })
}

fn socket_buffers(config: &Config) -> String {
    let has_peers = identity::node_list(config).has_peers();
    match small_buffers(config.link.initial_credit_bytes) {
        Some(buffers) if buffers.is_warning => but(&[buffers.text]),
        Some(buffers) if has_peers || !config.star.join.is_empty() => {
            format!("within one site. {}", buffers.text)
        }
        _ => String::new(),
    }
}

fn ports(config: &Config) -> Vec<Check> {
    let free = preflight::addresses(config).and_then(|all| {
        let mut all = all.into_iter();
        all.try_for_each(|address| preflight::bind(address).map(drop))
    });
    let mut checks = vec![("port", free.map(|()| String::new()))];
    // This port stays open during the next check, as it does in a start.
    let admin = admin::bind(config);
    let bucket = config.bucket.as_ref().and_then(|it| it.listen.as_ref());
    let bucket = bucket.map(|address| open_port("bucket.listen", address));
    if config.node.admin.is_some() {
        checks.push(("HTTP port", admin.map(|_| String::new())));
    }
    checks.extend(bucket.map(|port| ("bucket port", port.map(|_| String::new()))));
    checks
}

/// The note of a check that passed with these warnings.
fn but(warnings: &[String]) -> String {
    match warnings {
        [] => String::new(),
        _ => format!("but {}", warnings.join(". ")),
    }
}

fn security(config: &Config) -> Result<String, ConfigError> {
    let security = Security::load(config, None)?;
    openness::check(&security)?;
    let problem = security.problems().next();
    problem.map_or_else(|| Ok(but(&security.warnings())), Err)
}

/// Whether a start would open every log.
fn logs(config: &Config, is_running: bool) -> Result<String, ConfigError> {
    preflight::usable_files(config)?;
    if is_running {
        return Ok("recovery not tried: a node runs with this data directory".to_owned());
    }
    trial::recover(config, preflight::boot_id()).map(|warnings| but(&warnings))
}

/// Whether the nodes are those of the data directory, have addresses, and can reach this one.
fn members(config: &Config) -> Result<String, ConfigError> {
    preflight::stored_members(config)?;
    let members = preflight::members(config)?;
    // The check of the ports reports an address that cannot be looked up.
    let listens = preflight::addresses(config).unwrap_or_default();
    if listens.is_empty() || !preflight::is_cut_off(&listens, &members) {
        return Ok(String::new());
    }
    let message = Message::OnlyLoopback;
    Ok(format!("but {}; fix: {}", message.meaning(), message.fix()))
}

fn print(checks: &[Check], speed: Option<&DiskSpeed>) -> io::Result<()> {
    for (name, result) in checks {
        match result {
            Ok(note) if note.is_empty() => say(format_args!("{name:<16} ok"))?,
            Ok(note) => say(format_args!("{name:<16} ok, {note}"))?,
            Err(error) => say(format_args!("{name:<16} {error}"))?,
        }
    }
    if let Some(speed) = speed {
        for (index, bytes) in speed.writers.iter().enumerate() {
            say(format_args!("writer {index:<9} {:.0} MB/s", bytes / 1e6))?;
        }
        say(format_args!(
            "{:<16} {:.0} MB/s",
            "total",
            speed.total() / 1e6
        ))?;
        say(format_args!(
            "{:<16} {:.0} MB/s: the most that a set of three nodes on this disk can take",
            "a third",
            speed.total() / 3e6
        ))?;
    }
    Ok(())
}

fn print_json(
    checks: &[Check],
    speed: Option<&DiskSpeed>,
    warning: Option<&str>,
) -> io::Result<()> {
    let checks: Vec<_> = checks
        .iter()
        .map(|(name, result)| {
            json!({
                "check": name,
                "ok": result.is_ok(),
                "note": result.as_ref().ok().filter(|note| !note.is_empty()),
                "problem": result.as_ref().err().map(ConfigError::to_string),
            })
        })
        .collect();
    let disk = speed.map(|speed| {
        json!({
            "seconds": speed.seconds,
            "writers_bytes_per_s": speed.writers,
            "total_bytes_per_s": speed.total(),
            "third_bytes_per_s": speed.total() / 3.0,
        })
    });
    say(format_args!(
        "{}",
        json!({ "checks": checks, "disk": disk, "warning": warning })
    ))?;
    Ok(())
}
