//! Suspends the retention of a restored log, until an operator has seen its limits.
//!
//! A backup may hold far more than its limits allow, and a limit may be the very mistake to undo.
//! So a restore adds one block, with the cursor [`HOLD`]. As part of the log, that cursor reaches
//! every later leader, and survives restarts. `engine/src/shard/retention.rs` obeys it.
//!
//! The block depends only on the backup, so nodes that are restored separately get equal logs. It
//! is not committed: the first leader commits it, as it would any tail.
//!
//! [`HOLD`]: millrace_engine::shard::restored::HOLD

use crate::config::Config;
use crate::offline::backup::Held;
use crate::offline::intact::Blocks;
use crate::offline::padded::unpack;
use crate::offline::scan::{cursor_changes, header_at, segments};
use millrace_engine::shard::restored::{HOLD_MARK_S, hold_name};
use millrace_wire::batch::{self, ClientHalf, Kind, LeaderHalf};
use millrace_wire::block::{self, BatchesCrc, BlockHeader};
use millrace_wire::cursors::{Change, Entry, Name};
use millrace_wire::limits::{BATCH_HEADER, BLOCK_HEADER, SEGMENT_HEADER, cursors_of};
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::streams::{KAFKA_GROUPS, LogKind, Tag};
use millrace_wire::types::{Epoch, Tick, padded};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// What a restore does about a log's retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The log has no limit and no marked cursor, or it follows a primary.
    Needless,
    /// The log trims nothing until the cursor is deleted.
    Set,
    /// The log has its limit of cursors, so its retention applies at once.
    NoRoom,
}

/// What is in force at the end of a log. Each segment repeats it.
#[derive(Default)]
struct InForce {
    tag: Tag,
    cursors: BTreeMap<Name, Entry>,
}

impl InForce {
    fn take_in(&mut self, header: &BlockHeader, bytes: &[u8]) {
        self.tag = Tag::in_block(bytes, header).unwrap_or(self.tag);
        for change in cursor_changes(header, bytes) {
            match change {
                Change::Entry(entry) => _ = self.cursors.insert(entry.name, entry),
                Change::Deleted(name) => _ = self.cursors.remove(&name),
                Change::Table(all) => self.cursors.extend(all.iter().map(|it| (it.name, *it))),
            }
        }
    }

    fn decide(&self, kind: LogKind, configured: TrimLimits, most_cursors: usize) -> Hold {
        let limits = match (self.tag.label, kind) {
            // Only the Kafka port may change its cursors, and its trims lose nothing.
            (Some(label), _) if label.name.as_str() == KAFKA_GROUPS => return Hold::Needless,
            (Some(label), _) if label.is_compacted => return Hold::Needless,
            (Some(label), _) => label.retention,
            (None, LogKind::Default) => configured,
            (None, LogKind::Catalog | LogKind::Pool) => return Hold::Needless,
        };
        let has_mark = self.cursors.values().any(|it| it.trim_after_s.is_some());
        if limits == TrimLimits::default() && !has_mark {
            Hold::Needless
        } else if self.cursors.len() < most_cursors || self.cursors.contains_key(&hold_name()) {
            Hold::Set
        } else {
            Hold::NoRoom
        }
    }
}

/// Adds the hold to the log that was just copied into `folder`, if anything could trim that log.
pub(super) fn add(folder: &Path, held: &Held, config: &Config) -> io::Result<Hold> {
    let log = held.log;
    let Some(newest) = segments(folder, log)?.pop() else {
        return Ok(Hold::Needless);
    };
    let (mut blocks, mut in_force) = (Blocks::open(&newest, log)?, InForce::default());
    let (mut last, mut position) = (BlockHeader::default(), SEGMENT_HEADER as u64);
    while let Some((header, bytes)) = blocks.next()? {
        in_force.take_in(&header, bytes);
        (last, position) = (header, position + header.padded_len() as u64);
    }
    let Some(start) = newest
        .start
        .filter(|_| last.header_crc == held.end.prev_crc)
    else {
        return Err(io::Error::other(format!(
            "{} differs from the backup's file; fix: check both disks, and restore again",
            newest.path.display()
        )));
    };
    let kind = LogKind::of(log.shard.0, config.cluster.shards);
    let hold = in_force.decide(
        kind,
        config.trim_limits(),
        cursors_of(config.log.max_block_bytes),
    );
    if hold == Hold::Set {
        unpack(&newest.path, &header_at(log, &start))?;
        let file = File::options().write(true).open(&newest.path)?;
        file.write_all_at(&block_after(&last), position)?;
        file.sync_all()?;
    }
    Ok(hold)
}

/// The padded block that sets the cursor, at the end of the restored records.
fn block_after(last: &BlockHeader) -> Vec<u8> {
    let tick = Tick(last.last_tick.0 + 1);
    let entry = Entry {
        name: hold_name(),
        offset: last.end_offset,
        epoch: Epoch(0),
        holder: 0,
        moved_us: tick.0,
        trim_after_s: Some(HOLD_MARK_S),
    };
    let body = Change::Entry(entry).encode();
    let mut bytes = [&[0; BLOCK_HEADER + BATCH_HEADER], &body[..]].concat();
    let client = ClientHalf {
        stored_len: body.len() as u32,
        raw_len: body.len() as u32,
        ..ClientHalf::default()
    };
    batch::write_client_half(&mut bytes[BLOCK_HEADER..], &client);
    let leader = LeaderHalf {
        kind: Kind::Local,
        log: last.log,
        base_offset: last.end_offset,
        tick,
        txn_id: 0,
        origin_epoch: last.epoch,
    };
    let mut crc = BatchesCrc::default();
    crc.add(batch::write_leader_half(
        &mut bytes[BLOCK_HEADER..],
        &leader,
    ));
    let header = BlockHeader {
        log: last.log,
        epoch: last.epoch,
        block: last.block.next(),
        prev_header_crc: last.header_crc,
        batches_crc: crc.finish(),
        used_len: bytes.len() as u32,
        batch_count: 1,
        base_offset: last.end_offset,
        end_offset: last.end_offset,
        committed_end: last.block.next(),
        last_tick: tick,
        ..BlockHeader::default()
    };
    bytes.resize(padded(bytes.len()), 0);
    block::write_header(&mut bytes, &header);
    assert_eq!(
        block::check_batches(&bytes, &header),
        Ok(()),
        "a node accepts the block"
    );
    bytes
}
