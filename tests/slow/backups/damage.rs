//! Damages a backup at random. The test finds the blocks in the files by itself, and calls a block
//! intact if none of its bytes has changed.

use super::{LARGE, Shard, append, name_of, offsets, small};
use crate::support::machine::Machine;
use crate::support::{Cluster, copies, finish, millrace, succeeds, text, wait_until};
use loadgen::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Output;

/// Each live shard, with the number and the size of its records: packed segments, padded ones, and
/// a single one.
const SHARDS: [(Shard<'_>, u64, usize); 3] = [
    (("default", 0), 600, 100),
    (("orders", 0), 70, LARGE),
    (("orders", 1), 5, 3000),
];
/// A deleted stream, whose log `orders` has taken over.
const GONE: (Shard<'_>, u64, usize) = (("gone", 0), 7, 3000);

type Files = BTreeMap<PathBuf, Vec<u8>>;

fn backed_up() -> Cluster {
    let mut cluster = small(Cluster::new(1)).started();
    let log = cluster.create("gone", 1).logs[0].unwrap();
    append(&cluster, GONE.0, 0..GONE.1, GONE.2);
    cluster.back_up();
    succeeds(cluster.command("stream delete gone --yes"));
    succeeds(cluster.command("stream create orders --shards 2 --retention-bytes 1GiB"));
    for (shard, count, bytes) in SHARDS {
        append(&cluster, shard, 0..count, bytes);
    }
    wait_until("the deleted records are trimmed", || {
        cluster.logs(1)[usize::from(log)]["log_start"].as_u64() > Some(GONE.1)
    });
    cluster.back_up();
    cluster.stop_all();
    cluster
}

/// Where the blocks of a sound segment file lie, by the layout in the manual.
fn blocks(file: &[u8]) -> Vec<Range<usize>> {
    let (mut found, mut at) = (Vec::new(), 4096);
    while file.get(at..at + 4) == Some(b"MRBK") {
        let len = u32::from_le_bytes(file[at + 20..at + 24].try_into().unwrap()) as usize;
        found.push(at..at + len);
        at += len;
        if file.get(at) == Some(&0) {
            at = at.next_multiple_of(4096);
        }
    }
    found
}

/// The name of the record in a block, if it has one.
fn name_in(block: &[u8]) -> Option<String> {
    let block = text(block);
    Some(format!(
        "<<<<{}>",
        block.rsplit_once("<<<<")?.1.split_once('>')?.0
    ))
}

/// A bad bit, a bad sector, a short file or a missing one.
fn damaged(sound: &[u8], kind: u64, random: &mut Random) -> Option<Vec<u8>> {
    // Headers and trailers are small, so they get a share of their own.
    let (len, mut bytes) = (sound.len() as u64, sound.to_vec());
    let mut headers = vec![0];
    headers.extend(blocks(sound).iter().map(|it| it.start as u64));
    let at = match random.below(6) {
        0 => random.pick(&[0, 4096, len.saturating_sub(128)]) + random.below(128),
        1 | 2 => random.pick(&headers) + random.below(128),
        _ => random.below(len),
    };
    let at = (at % len) as usize;
    match kind % 4 {
        0 => bytes[at] ^= 1 << random.below(8),
        1 => bytes
            .chunks_mut(512)
            .nth(at / 512)?
            .fill(random.pick(&[0, 0xFF])),
        2 => bytes.truncate(at),
        _ => return None,
    }
    Some(bytes)
}

/// The records that a command's lines call lost.
fn named_lost(output: &Output) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for line in text(&output.stderr)
        .lines()
        .filter(|it| it.ends_with("are lost"))
    {
        let words = Vec::from_iter(line.split(' ').map(|it| it.trim_end_matches(',')));
        let [
            _,
            "shard",
            shard,
            _,
            _,
            stream,
            _,
            _,
            "offsets",
            from,
            _,
            end,
            ..,
        ] = words[..]
        else {
            assert!(line.contains("list of streams"), "{line}");
            continue;
        };
        let offsets = from.parse().unwrap()..end.parse().unwrap();
        names.extend(offsets.map(|it| name_of((stream, shard.parse().unwrap()), it)));
    }
    names
}

fn run_on(words: &str, path: &Path) -> Output {
    let mut command = millrace();
    command.args(words.split(' ')).arg(path);
    finish(command)
}

fn check_dump(backup: &Path, lost: &BTreeSet<String>) {
    let output = run_on("dump", backup);
    let mut names = Vec::from_iter(lost.iter().cloned());
    for line in text(&output.stdout).lines() {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        let stream = line["stream"].as_str().unwrap_or("default");
        let shard = line["shard"].as_u64().unwrap() as u16;
        let name = name_of((stream, shard), line["offset"].as_u64().unwrap());
        assert_eq!(line["value"].as_str().unwrap().trim_end_matches('.'), name);
        names.push(name);
    }
    let shards = SHARDS.into_iter().chain([GONE]);
    let all = shards.flat_map(|(shard, count, _)| (0..count).map(move |it| name_of(shard, it)));
    names.sort();
    assert!(
        names.iter().eq(&BTreeSet::from_iter(all)),
        "{}",
        text(&output.stderr)
    );
    assert_eq!(named_lost(&output), *lost);
    assert_eq!(output.status.success(), lost.is_empty());
}

/// `hurt` has the records of the log in which a block is damaged.
fn check_restore(backup: &Path, lost: &BTreeSet<String>, hurt: &BTreeSet<String>) {
    let new = small(Cluster::by_hand(1));
    let words = format!("restore --incomplete --from {}", backup.display());
    let output = finish(new.command_on(1, &words));
    assert!(output.status.success(), "{output:?}");
    if !hurt.contains(&name_of(GONE.0, 0)) {
        assert_eq!(named_lost(&output), *lost);
    }
    let new = new.started();
    succeeds(new.command("stream repair"));
    for (shard, count, _) in SHARDS {
        let found = offsets(&new, shard);
        if !hurt.contains(&name_of(shard, 0)) {
            assert_eq!(found, 0..count, "{shard:?}");
        }
        // One damaged file leaves other segments to a shard that has several.
        assert!(count < 10 || !found.is_empty(), "{shard:?}");
        append(&new, shard, found.end..found.end + 1, 1);
    }
}

fn try_damage(backup: &Path, files: &Files, path: &Path, after: Option<Vec<u8>>) {
    let sound = &files[path];
    match &after {
        Some(bytes) => fs::write(path, bytes).unwrap(),
        None => fs::remove_file(path).unwrap(),
    }
    let after = after.unwrap_or_default();
    let mut changed = blocks(sound);
    changed.retain(|it| after.get(it.clone()) != sound.get(it.clone()));
    let lost = BTreeSet::from_iter(changed.iter().filter_map(|it| name_in(&sound[it.clone()])));
    println!(
        "{} blocks and {} records are lost",
        changed.len(),
        lost.len()
    );
    let mut hurt = BTreeSet::new();
    if !changed.is_empty() {
        for (_, bytes) in files.iter().filter(|it| it.0.parent() == path.parent()) {
            hurt.extend(
                blocks(bytes)
                    .into_iter()
                    .filter_map(|it| name_in(&bytes[it])),
            );
        }
        let verified = run_on("backup --verify", backup);
        assert_eq!(
            (verified.status.code(), &named_lost(&verified)),
            (Some(1), &lost)
        );
    }
    check_dump(backup, &lost);
    check_restore(backup, &lost, &hurt);
    fs::write(path, sound).unwrap();
}

mod counted {
    use super::*;
    use crate::support::counts;

    #[test]
    fn damage_costs_only_the_damaged_blocks() {
        let old = backed_up();
        let backup = old.file("backup");
        let files = copies::files(&backup);
        let paths = files.keys().filter(|it| !it.ends_with("lock"));
        let (segments, lists): (Vec<_>, Vec<_>) =
            paths.partition(|it| it.extension() == Some("seg".as_ref()));
        let mut random = Random::new(counts::seed());
        for round in 0..counts::repeats(6, 100) {
            let path = random.pick(if round % 3 == 2 { &lists } else { &segments });
            print!(
                "round {round}, {}: ",
                path.strip_prefix(&backup).unwrap().display()
            );
            try_damage(
                &backup,
                &files,
                path,
                damaged(&files[path], round, &mut random),
            );
        }
        try_damage(&backup, &files, &backup.join("backup.toml"), None);
    }
}

#[test]
fn the_pipeline_that_a_restore_prints_brings_back_the_records_before_the_damage() {
    let old = small(Cluster::new(1)).started();
    append(&old, ("default", 0), 0..70, LARGE);
    old.back_up();
    let log = old.file("backup").join("7-0");
    let path = log.join(copies::segments(&log).into_keys().next().unwrap());
    let mut bytes = fs::read(&path).unwrap();
    let name = Some(name_of(("default", 0), 10));
    let block = blocks(&bytes)
        .into_iter()
        .find(|it| name_in(&bytes[it.clone()]) == name);
    bytes[block.unwrap().end - 100] ^= 1;
    fs::write(path, bytes).unwrap();

    let new = small(Cluster::by_hand(1));
    let words = format!(
        "restore --incomplete --from {}",
        old.file("backup").display()
    );
    let said = succeeds(new.command_on(1, &words));
    let new = new.started();
    let pipeline = said.split('`').find(|it| it.contains(" | ")).unwrap();
    let mut shell = Machine::new().shell(pipeline);
    shell
        .current_dir(&log)
        .env("MILLRACE_NODES", new.address(1));
    succeeds(shell);
    let read = succeeds(new.command("read --level confirmed"));
    let mut names = Vec::from_iter(read.lines().map(|it| it.trim_end_matches('.')));
    names.sort_unstable();
    let intact = (0..70)
        .filter(|it| *it != 10)
        .map(|it| name_of(("default", 0), it));
    assert_eq!(names, Vec::from_iter(BTreeSet::from_iter(intact)));
}
