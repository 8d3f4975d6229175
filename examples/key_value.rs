//! A replicated key-value store on shard 0, with one writer, snapshots and a cursor. A line
//! `KEY=VALUE` of standard input writes, and `KEY` reads. A second copy takes over: the first one's
//! next write or read fails. All copies need the same snapshots, so keep them on shared storage.
//!
//! Its cursor lets the log drop old records, which needs the right `control`:
//!
//! ```text
//! export MILLRACE_CA_FILE=ca.pem MILLRACE_TOKEN_FILE=operator.token
//! printf 'colour=blue\ncolour\n' | cargo run --example key_value -- 127.0.0.1:7100 snapshot
//! ```

use millrace::blocking::{Cursors, Producer, Reader};
use millrace::{Credentials, CursorSetting, CursorsConfig, Expect, ProducerConfig, ReaderConfig};
use std::path::{Path, PathBuf};
use std::{collections::BTreeMap, fs, io, io::Write, time::Duration};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
type Store = BTreeMap<String, String>;

/// Carries out `input`.
pub fn run(
    nodes: &str,
    credentials: Credentials,
    file: &Path,
    input: impl io::BufRead,
    mut out: impl Write,
) -> Result<()> {
    let file = &std::path::absolute(file)?;
    let (first, mut store) = load(file)?;
    let config = CursorsConfig::new().credentials(credentials.clone());
    let cursors = Cursors::connect(nodes, &config)?;
    // A missing right should show now, before this copy takes over.
    trim_before(&cursors, first)?;

    // This record moves the end of the log, so every condition of an earlier writer fails.
    let config = ProducerConfig::new().credentials(credentials.clone());
    let producer = Producer::connect(nodes, &config)?;
    let fence = producer.send(millrace::NewRecord::new("").shard(0))?;
    let mut end = fence.wait()?.offset.0 + 1;
    let config = ReaderConfig::new(0).from_offset(first).confirmed();
    let mut reader = Reader::connect(nodes, &config.credentials(credentials))?;
    for _ in first..end {
        let message = reader.next_record()?.ok_or("the log has ended")?;
        apply(&mut store, &String::from_utf8(message.value)?);
    }
    for line in input.lines() {
        let line = line?;
        if !line.contains('=') {
            // The store is current only if the log still ends with this copy's last record.
            if cursors.confirmed_offsets(0)?.end != end {
                return Err("another copy has taken over".into());
            }
            writeln!(out, "{}", store.get(&line).map_or("", String::as_str))?;
            continue;
        }
        let mut write = producer.transaction(0);
        write.push(line.as_str().into());
        end = write.commit_if(Expect::offset(end))?.offset.0 + 1;
        apply(&mut store, &line);
        if end % 1000 == 0 {
            // Only a durable snapshot lets the log drop the records before it.
            save(file, &store, end)?;
            trim_before(&cursors, end)?;
        }
    }
    Ok(())
}

fn trim_before(cursors: &Cursors, offset: u64) -> Result<()> {
    let setting = CursorSetting::offset(offset).trim_after(Duration::from_secs(3600));
    cursors.set(0, "snapshot", setting)?;
    Ok(())
}

fn apply(store: &mut Store, line: &str) {
    store.extend(line.split_once('=').map(|it| (it.0.into(), it.1.into())));
}

/// The snapshots, by the offset at which they end. Each is named `FILE.OFFSET`, so a copy that was
/// paused cannot put its old snapshot in the place of a newer one.
fn snapshots(file: &Path) -> Result<BTreeMap<u64, PathBuf>> {
    let mut snapshots = BTreeMap::new();
    for entry in fs::read_dir(file.parent().ok_or("no folder")?)? {
        let path = entry?.path();
        let end = path.extension().and_then(|it| it.to_str()?.parse().ok());
        if let Some(end) = end
            && path.with_extension("") == file
        {
            snapshots.insert(end, path);
        }
    }
    Ok(snapshots)
}

/// The newest snapshot, and the offset at which it ends.
fn load(file: &Path) -> Result<(u64, Store)> {
    let mut store = Store::new();
    let Some((end, path)) = snapshots(file)?.pop_last() else {
        return Ok((0, store));
    };
    let pairs = fs::read_to_string(path)?;
    pairs.lines().for_each(|pair| apply(&mut store, pair));
    Ok((end, store))
}

/// Makes a snapshot durable, then removes the older ones.
fn save(file: &Path, store: &Store, end: u64) -> Result<()> {
    let pairs: String = store.iter().map(|(k, v)| format!("{k}={v}\n")).collect();
    let done = file.with_added_extension(end.to_string());
    let new = done.with_added_extension("new");
    fs::write(&new, pairs)?;
    fs::File::open(&new)?.sync_all()?;
    fs::rename(&new, done)?;
    fs::File::open(file.parent().ok_or("no folder")?)?.sync_all()?;
    for (_, older) in snapshots(file)?.range(..end) {
        // Another copy may have removed it.
        let _ = fs::remove_file(older);
    }
    Ok(())
}

/// The CA and the token that the environment names.
fn credentials() -> Result<Credentials> {
    let mut credentials = Credentials::default();
    if let Some(ca) = std::env::var_os("MILLRACE_CA_FILE") {
        credentials = Credentials::tls(ca)?;
    }
    if let Some(token) = std::env::var_os("MILLRACE_TOKEN_FILE") {
        credentials = credentials.token_file(token)?;
    }
    Ok(credentials)
}

fn main() -> std::result::Result<(), String> {
    let [_, nodes, file] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: key_value NODES SNAPSHOT_FILE".into());
    };
    let (input, out) = (io::stdin().lock(), io::stdout());
    let ran = credentials().and_then(|it| run(nodes, it, file.as_ref(), input, out));
    ran.map_err(|it| it.to_string())
}
