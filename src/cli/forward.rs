//! `millrace forward`: the tasks that forward records to a central store.
//!
//! The subcommands read the tasks' state from the node's status, and send changes to its HTTP port.
//! The exception is `ring`: it reads a task's queue file, so it also works on a stopped node.

use super::http::{admin_port, order};
use super::nodes::Nodes;
use super::sockets::Sockets;
use super::table::{Column, age, cell, table};
use super::times::time_us;
use super::{Failure, encoded, say};
use clap::{Args, Subcommand};
use millrace::forward::ring::{HEADER, Ring};
use millrace::operator::backfill;
use millrace::status_json::{self, Subject};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Arguments of `forward`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show each task's status, pending records and losses. Exits with 1 if records were lost in
    /// the last hour or soon will be, or if the index does not work.
    List {
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Pause sending until the task is resumed or the node restarts. Records are still queued.
    Pause(Task),
    /// Resume a task and retry at once.
    Resume(Task),
    /// Queue records that are already in the log, and wait until the target has them. Safe to
    /// repeat.
    Backfill(Backfill),
    /// Delete the queue files of a task that is not configured any more.
    Remove(Task),
    /// Show the positions and the pending references of a queue file.
    Ring {
        /// The file: DATA/BUCKET/ENTRY/TASK.log.
        file: PathBuf,
    },
}

#[derive(Args, Debug)]
struct Task {
    /// The task's name.
    task: String,
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(Args, Debug)]
struct Backfill {
    #[command(flatten)]
    task: Task,
    /// Start of the time range: a date, an age such as 1h, or a number since 1970 with its unit.
    #[arg(long, value_name = "TIME", value_parser = time_us)]
    #[arg(allow_hyphen_values = true)]
    from_time: Option<u64>,
    /// End of the time range, inclusive.
    #[arg(long, value_name = "TIME", value_parser = time_us)]
    #[arg(allow_hyphen_values = true)]
    to_time: Option<u64>,
    /// Comma-separated patterns of entry names (record keys); default: the task's own patterns.
    #[arg(long, value_name = "PATTERNS")]
    entries: Option<String>,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let give = |task: &Task, what: &str| {
        let port = admin_port(&task.nodes.first()?.address)?;
        order(&port, &format!("/forward/{}/{what}", encoded(&task.task)))?;
        Ok(ExitCode::SUCCESS)
    };
    match &arguments.action {
        Action::List { nodes } => list(nodes),
        Action::Pause(task) => give(task, "pause"),
        Action::Resume(task) => give(task, "resume"),
        Action::Remove(task) => give(task, "remove"),
        Action::Backfill(wanted) => backfill(wanted),
        Action::Ring { file } => ring(file),
    }
}

const COLUMNS: &[Column<status_json::Task>] = &[
    ("task", |task| cell(&task.name)),
    ("status", |task| cell(&task.status)),
    ("since", |task| duration(Some(task.since_s))),
    ("cause", |task| cell(&task.cause)),
    ("pending", |task| cell(task.pending)),
    ("oldest", |task| duration(task.oldest_s)),
    ("trimmed in", |task| duration(task.trimmed_in_s)),
    ("sent/s", |task| format!("{:.0}", task.sent_per_s)),
    ("new/s", |task| format!("{:.0}", task.new_per_s)),
    ("caught up in", |task| match task.caught_up_in_s {
        Some(0.0) => "now".to_owned(),
        seconds => duration(seconds),
    }),
];

fn duration(seconds: Option<f64>) -> String {
    cell(seconds.map(|seconds| age((seconds * 1000.0) as u64)))
}

fn list(nodes: &Nodes) -> Result<ExitCode, Failure> {
    let status = nodes.first()?.status;
    let Some(bucket) = &status.bucket else {
        let text = "this node has no bucket; fix: set bucket.name and restart it";
        return Err(Failure::Failed(text.to_owned()));
    };
    table(COLUMNS, &bucket.tasks)?;
    for task in &bucket.tasks {
        losses(task)?;
    }
    if bucket.removed > 0 {
        say(format_args!(
            "removed with their tasks: {} pending records",
            bucket.removed
        ))?;
    }
    for (reason, count) in bucket.left_out.iter().filter(|(_, count)| **count > 0) {
        let text = match reason.as_str() {
            "no_time" => "records whose entry had no free time left",
            "taken" => "repeated writes over HTTP, which got 409",
            "no_record" => "new labels for records that are not there",
            "trimmed" => "records that retention removed before they were indexed",
            "large" => "records over HTTP that are larger than link.max_batch_bytes",
            other => other,
        };
        say(format_args!("not forwarded: {count} {text}"))?;
    }
    let mut code = ExitCode::SUCCESS;
    let problems = status.health_problems();
    for problem in problems.iter().filter(|it| it.subject == Subject::Bucket) {
        eprintln!("millrace: {}", problem.text_and_fix());
        code = ExitCode::FAILURE;
    }
    Ok(code)
}

/// Prints a task's lost records by cause, and any advice for the operator.
fn losses(task: &status_json::Task) -> Result<(), Failure> {
    let name = &task.name;
    let lost = task.lost.iter().filter(|(_, count)| **count > 0);
    let lost: Vec<String> = lost
        .map(|(cause, count)| format!("{cause} {count}"))
        .collect();
    if !lost.is_empty() {
        let requeued = cell(task.counts.get("requeued"));
        let last = cell(&task.last_loss);
        let lost = lost.join(", ");
        say(format_args!(
            "{name} lost: {lost}; queued again: {requeued}; last: {last}"
        ))?;
    }
    if task.requeues {
        say(format_args!(
            "{name}: more records wait in the log, and are queued as soon as there is room"
        ))?;
    }
    let conflicts = task.counts.get("conflicts").copied();
    if let Some(conflicts) = conflicts.filter(|conflicts| *conflicts > 0) {
        say(format_args!(
            "{name}: {conflicts} records conflict with different records of the same time at the \
             target; set prefix if several devices write the same entries"
        ))?;
    }
    let changed = task.counts.get("encoded_labels");
    if let Some(changed) = changed.filter(|changed| **changed > 0) {
        say(format_args!(
            "{name}: {changed} labels arrived changed, because the target cannot hold them; see \
             docs/operating/forward.md"
        ))?;
    }
    if let Some(older) = task.counts.get("older").filter(|older| **older > 0) {
        say(format_args!(
            "{name}: the logs hold {older} records from before the task began here; only `millrace \
             forward backfill {name}` sends them"
        ))?;
    }
    if !task.fix.is_empty() {
        say(format_args!("{name}: {}", task.fix))?;
    }
    Ok(())
}

fn backfill(wanted: &Backfill) -> Result<ExitCode, Failure> {
    let request = backfill::Request {
        task: wanted.task.task.clone(),
        times_us: wanted.from_time.unwrap_or(0)..=wanted.to_time.unwrap_or(u64::MAX),
        entries: wanted.entries.clone().unwrap_or_default(),
    };
    let lost = backfill::run(&mut Sockets::new(), &wanted.task.nodes.addresses, &request)?;
    Ok(ExitCode::from(u8::from(lost > 0)))
}

fn ring(path: &Path) -> Result<ExitCode, Failure> {
    let failed =
        |error: &dyn std::fmt::Display| Failure::Failed(format!("{}: {error}", path.display()));
    let file = File::open(path).map_err(|error| failed(&error))?;
    let bytes = file.metadata()?.len();
    let mut header = [0; HEADER];
    file.read_exact_at(&mut header, 0)
        .map_err(|_| failed(&"this is not a queue file"))?;
    let ring = Ring::from_header(bytes, &header).map_err(|error| failed(&error))?;
    let read = |offset, slot: &mut [u8]| file.read_exact_at(slot, offset).map_err(Unread::Io);
    let pending = ring.peek(usize::MAX, read);
    let pending = pending.map_err(|error| failed(&error))?;
    say(format_args!(
        "{} of {} references pending",
        pending.len(),
        ring.capacity()
    ))?;
    for one in pending {
        let (operation, time) = (one.reference.operation.name(), one.reference.time_us);
        say(format_args!("{operation} {time}"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Why a slot cannot be read.
#[derive(Debug)]
enum Unread {
    Io(std::io::Error),
    Damaged(millrace::forward::ring::Damaged),
}

impl From<millrace::forward::ring::Damaged> for Unread {
    fn from(what: millrace::forward::ring::Damaged) -> Unread {
        Unread::Damaged(what)
    }
}

impl std::fmt::Display for Unread {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Unread::Io(error) => error.fmt(formatter),
            Unread::Damaged(what) => what.fmt(formatter),
        }
    }
}
