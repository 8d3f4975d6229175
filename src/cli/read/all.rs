//! `millrace read` for all shards of a stream, alone or as a worker of a group.
//!
//! It reads at the leaders. With a cursor or a group it commits what it has printed.

use super::{Arguments, Position, missed, refuse_unknown_origin};
use crate::cli::Failure;
use crate::cli::append::{INTERRUPTED_CODE, catch_signals, is_interrupted};
use crate::cli::cursor::COMMIT_EVERY;
use crate::cli::print::{Format, Shown};
use millrace::Failure::OutOfRange;
use millrace::blocking::{Cursors, Reader};
use millrace::{Epoch, Error, ErrorKind, Offset, ReaderConfig, RecordBatch};
use std::io::{self, BufWriter, Write};
use std::process::ExitCode;
use std::time::Instant;

pub(super) fn run(arguments: &Arguments, config: ReaderConfig) -> Result<ExitCode, Failure> {
    let config = match (
        start(arguments, config)?,
        &arguments.group,
        &arguments.cursor,
    ) {
        (config, Some(name), _) => config.group(name),
        (config, _, Some(name)) => config.cursor(name),
        (config, ..) => config,
    };
    let mut reader = Reader::connect(&arguments.nodes.addresses, &config)?;
    refuse_unknown_origin(arguments, &reader.cluster().origins)?;
    arguments.warn_if_diverged(&reader.cluster());
    if cursor(arguments).is_some() {
        catch_signals();
    }
    let mut out = BufWriter::new(io::stdout().lock());
    let done = print_all(arguments, &mut reader, &mut out);
    // What was read before a failure is printed too.
    let committed = commit(arguments, &reader, &mut out);
    done.and_then(|code| committed.map(|()| code))
}

fn cursor(arguments: &Arguments) -> Option<&String> {
    arguments.group.as_ref().or(arguments.cursor.as_ref())
}

/// Sets where each shard begins.
fn start(arguments: &Arguments, mut config: ReaderConfig) -> Result<ReaderConfig, Failure> {
    if arguments.to.is_some() || arguments.from.offset() > 0 {
        let text = "an offset in --from or --to belongs to one shard; fix: name it with --shard, \
                    or use --from-time and --count";
        return Err(Failure::Input(text.to_owned()));
    }
    if let Position::BeforeEnd(records) = arguments.from {
        let of_origin = arguments
            .origin
            .into_iter()
            .fold(arguments.cursors(), |it, id| it.origin(id));
        let logs = Cursors::connect(&arguments.nodes.addresses, &of_origin)?;
        for shard in 0..logs.cluster().leaders.len() as u16 {
            let held = logs.offsets(shard)?;
            let first = held.end.saturating_sub(records).max(held.start);
            config = config.resume_shard(shard, first, Epoch(0));
        }
    }
    Ok(arguments
        .from_time
        .into_iter()
        .fold(config, ReaderConfig::from_time_us))
}

fn print_all(
    arguments: &Arguments,
    reader: &mut Reader,
    out: &mut impl Write,
) -> Result<ExitCode, Failure> {
    let (mut left, mut committed_at) = (arguments.count.unwrap_or(u64::MAX), Instant::now());
    while left > 0 {
        if committed_at.elapsed() >= COMMIT_EVERY {
            commit(arguments, reader, out)?;
            committed_at = Instant::now();
        }
        if is_interrupted() {
            return Ok(ExitCode::from(INTERRUPTED_CODE));
        }
        let Some(next) = reader.poll_batch(COMMIT_EVERY / 4) else {
            continue;
        };
        let Some(batch) = next.map_err(|error| explain(arguments, error))? else {
            break;
        };
        reader.set_returned(None);
        let end = print(arguments.format, &batch, &mut left, out)?;
        reader.set_returned(Some((end, batch.epoch)));
        if arguments.follow {
            out.flush()?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints at most `left` records. Returns the offset after the last one.
fn print(
    format: Format,
    batch: &RecordBatch,
    left: &mut u64,
    out: &mut impl Write,
) -> io::Result<Offset> {
    for (offset, record) in batch.records() {
        if *left == 0 {
            return Ok(offset);
        }
        let shown = Shown::new(&record, offset.0, batch.is_update());
        *left -= u64::from(match format {
            Format::Raw => format.print(&shown, out)?,
            Format::Json => {
                let mut line = shown.json();
                line["shard"] = batch.shard.0.into();
                writeln!(out, "{line}").map(|()| true)?
            }
        });
    }
    Ok(batch.end())
}

fn commit(arguments: &Arguments, reader: &Reader, out: &mut impl Write) -> Result<(), Failure> {
    out.flush()?;
    match cursor(arguments).map_or(Ok(()), |_| reader.commit()) {
        Err(error) if error.kind() == ErrorKind::CursorTaken && arguments.group.is_some() => {
            let shard = error.shard().unwrap_or_default();
            eprintln!("millrace: another worker has taken shard {shard}, and may repeat records");
            Ok(())
        }
        outcome => Ok(outcome?),
    }
}

fn explain(arguments: &Arguments, error: Error) -> Failure {
    match (error.failure(), error.shard(), cursor(arguments)) {
        (Some(&OutOfRange { offset, start, .. }), Some(shard), Some(name)) if offset < start => {
            missed(arguments, name, shard.0, offset, start)
        }
        _ => error.into(),
    }
}
