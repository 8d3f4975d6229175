//! Writes a node's log lines to standard error, on a separate thread.
//!
//! A core must never wait for standard error, which may be an unread pipe or a file on a busy disk.
//! So cores only queue their lines. When the queue is full, lines are dropped and counted, and the
//! count is logged once there is room.

use millrace::config::{ConfigError, LogFormat};
use millrace::wire::text::one_line;
use std::fmt;
use std::io::IsTerminal;
use std::time::Duration;
use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FormatFields, MakeWriter};

/// What `MILLRACE_LOG` may name.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// Lines that may wait for standard error.
const WAITING_LINES: usize = 4096;
/// How often dropped lines are looked for.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts a node's logging, with two threads. Dropping the guard flushes queued lines for up to a
/// second.
pub(super) fn start(format: LogFormat) -> Result<WorkerGuard, ConfigError> {
    let filter = filter()?;
    let (writer, guard) = NonBlockingBuilder::default()
        .lossy(true)
        .buffered_lines_limit(WAITING_LINES)
        .thread_name("log")
        .finish(std::io::stderr());
    let dropped = writer.error_counter();
    write_to(writer, format, filter);
    let watch = std::thread::Builder::new().name("log-watch".to_owned());
    if let Err(error) = watch.spawn(move || tell_of_dropped(&dropped)) {
        tracing::warn!(%error, "dropped log lines will not be reported");
    }
    Ok(guard)
}

/// Starts logging for a short-lived command. Lines go straight to standard error, which may block.
pub(super) fn start_of_command() -> Result<(), ConfigError> {
    write_to(std::io::stderr, LogFormat::Text, filter()?);
    Ok(())
}

/// The log filter from `MILLRACE_LOG`. Every directive must name a level, because the library would
/// treat any other word as a module to log in full.
fn filter() -> Result<EnvFilter, ConfigError> {
    let text = std::env::var_os("MILLRACE_LOG").unwrap_or_default();
    let text = text.to_string_lossy();
    if text.is_empty() {
        return Ok(EnvFilter::new("info,glommio=error"));
    }
    let has_level = |part: &str| {
        let level = part.rsplit_once('=').map_or(part, |(_, level)| level);
        LEVELS.contains(&level.trim().to_ascii_lowercase().as_str())
    };
    let filter = text.split(',').all(has_level);
    let filter = filter.then(|| EnvFilter::try_new(&text).ok()).flatten();
    filter.ok_or_else(|| {
        let levels = LEVELS.join(", ");
        let rule = format!("must be one of {levels}, or MODULE=LEVEL, separated by commas");
        let fix = "write for example info or info,glommio=error, or unset it";
        ConfigError::new("MILLRACE_LOG", &text, rule, fix)
    })
}

fn write_to<W>(writer: W, format: LogFormat, filter: EnvFilter)
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let lines = tracing_subscriber::fmt()
        .with_writer(writer)
        .with_env_filter(filter)
        .with_target(false);
    match format {
        LogFormat::Text => {
            let lines = lines.with_ansi(std::io::stderr().is_terminal());
            lines.fmt_fields(OneLine).init();
        }
        LogFormat::Json => lines.json().flatten_event(true).init(),
    }
}

/// Keeps an event in one line of plain text, whatever a client has put into its fields.
struct OneLine;

impl<'a> FormatFields<'a> for OneLine {
    fn format_fields<R: RecordFields>(&self, mut line: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        line.write_str(&one_line(&text))
    }
}

/// Reports how many lines were dropped since the last report. Never returns.
fn tell_of_dropped(counter: &ErrorCounter) {
    let mut told = 0;
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let dropped = counter.dropped_lines();
        if dropped > told {
            let lines = dropped - told;
            tracing::warn!(
                lines,
                "lines of the log were dropped: standard error is slow"
            );
            told = dropped;
        }
    }
}
