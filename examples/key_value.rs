//! A replicated key-value store on shard 0, with one writer, snapshots and a cursor. A line
//! `KEY=VALUE` of standard input writes, and `KEY` reads. A second copy takes over: the first one's
//! next write fails. All copies need the same snapshot file, so keep it on shared storage.
//!
//! ```text
//! printf 'colour=blue\ncolour\n' | cargo run --example key_value -- 127.0.0.1:7200 snapshot
//! ```

use millrace::blocking::{Cursors, Producer, Reader};
use millrace::{CursorSetting, CursorsConfig, Expect, ProducerConfig, ReaderConfig};
use std::{collections::BTreeMap, fs, io, io::Write, path::Path, time::Duration};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
type Store = BTreeMap<String, String>;

/// Carries out `input`. The nodes must be finalized, and have `node.admin_control`.
pub fn run(nodes: &str, file: &Path, input: impl io::BufRead, mut out: impl Write) -> Result<()> {
    let snapshot = match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => "0\n".to_owned(),
        text => text?,
    };
    let (first, pairs) = snapshot.split_once('\n').ok_or("this is no snapshot")?;
    let mut store = Store::new();
    pairs.lines().for_each(|pair| apply(&mut store, pair));

    // This record moves the end of the log, so every condition of an earlier writer fails.
    let producer = Producer::connect(nodes, &ProducerConfig::new())?;
    let fence = producer.send(millrace::NewRecord::new("").shard(0))?;
    let mut end = fence.wait()?.offset.0 + 1;
    let config = ReaderConfig::new(0).from_offset(first.parse()?).follow();
    let mut reader = Reader::connect(nodes, &config)?;
    for _ in first.parse()?..end {
        let message = reader.next_record()?.ok_or("the log has ended")?;
        apply(&mut store, &String::from_utf8(message.value)?);
    }
    for line in input.lines() {
        let line = line?;
        if !line.contains('=') {
            writeln!(out, "{}", store.get(&line).map_or("", String::as_str))?;
            continue;
        }
        let mut write = producer.transaction(0);
        write.push(line.as_str().into());
        end = write.commit_if(Expect::offset(end))?.offset.0 + 1;
        apply(&mut store, &line);
        if end % 1000 == 0 {
            save(nodes, file, &store, end)?;
        }
    }
    Ok(())
}

fn apply(store: &mut Store, line: &str) {
    store.extend(line.split_once('=').map(|it| (it.0.into(), it.1.into())));
}

/// Makes a snapshot durable. Only then does it let the log drop the records before it.
fn save(nodes: &str, file: &Path, store: &Store, end: u64) -> Result<()> {
    let pairs: String = store.iter().map(|(k, v)| format!("{k}={v}\n")).collect();
    let new = std::path::absolute(file)?.with_extension(format!("{end}"));
    fs::write(&new, format!("{end}\n{pairs}"))?;
    fs::File::open(&new)?.sync_all()?;
    fs::rename(&new, file)?;
    fs::File::open(new.parent().ok_or("no folder")?)?.sync_all()?;
    let setting = CursorSetting::offset(end).trim_after(Duration::from_secs(3600));
    Cursors::connect(nodes, &CursorsConfig::new())?.set(0, "snapshot", setting)?;
    Ok(())
}

fn main() -> std::result::Result<(), String> {
    let [_, nodes, file] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: key_value NODES SNAPSHOT_FILE".into());
    };
    run(nodes, file.as_ref(), io::stdin().lock(), io::stdout()).map_err(|it| it.to_string())
}
