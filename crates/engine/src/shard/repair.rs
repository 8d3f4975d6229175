//! Repair of damaged blocks with copies from other members.
//!
//! `wal` finds the damage and accepts only replacements that it can verify. `replica` chooses the
//! member to fetch from. This file passes requests and results between them, and reports both to
//! operators. A log without other members cannot be repaired, so a read that meets damage closes
//! it. The scrub only reports such damage.
//!
//! In a replicated log only the read that meets the damage fails. Unverified data is never served.

use super::status::{DamageView, ScrubView};
use super::{Context, View};
use crate::replica::{Damaged, RepairResult};
use crate::wal::{ALONE_FIX, Health, ReadError, Recovered, RepairRefusal, ScrubReport};
use millrace_wire::block::BlockHeader;
use millrace_wire::message::Message;
use millrace_wire::segment::file_name;
use millrace_wire::types::{BlockNo, BufferId, Time};

/// What `replica` was last told about damage.
#[derive(Debug, Default)]
pub(super) struct Repair {
    fetching: bool,
    /// The damaged block that holds back this node's acknowledgements, if there is one.
    capped: Option<BlockNo>,
    has_damage: bool,
}

/// How long the status names the records that were given up.
const LOSS_SHOWS_US: u64 = 24 * 3600 * 1_000_000;

impl Repair {
    /// Whether `replica` knows of no damage.
    pub fn is_idle(&self) -> bool {
        !self.fetching && self.capped.is_none() && !self.has_damage
    }

    /// Tells `replica` which blocks to fetch. Returns whether the damage has shrunk.
    pub fn advance(&mut self, cx: &mut Context, now: Time) -> bool {
        if self.is_idle() && !cx.log.has_damage() {
            return false;
        }
        self.has_damage = cx.log.has_damage();
        let sound_end = cx.log.sound_end();
        if self.capped.is_some_and(|capped| capped < sound_end) {
            // The blocks after the former damage count as newly durable.
            cx.replica.durable(now, &View(&cx.log));
        }
        self.capped = (sound_end < cx.log.durable_end()).then_some(sound_end);

        let shrunk = cx.replica.note_damage(cx.log.damaged_blocks());
        if shrunk {
            cx.replica.truncated();
        }
        let wanted = cx.log.wanted().map(|wanted| Damaged {
            first: wanted.from,
            prev_epoch: wanted.prev_epoch,
            max_bytes: wanted.max_bytes,
        });
        let wanted: Vec<Damaged> = wanted.collect();
        if !wanted.is_empty() || self.fetching {
            self.fetching = !wanted.is_empty();
            if cx.star.is_mirror() {
                let is_sound = cx.star.is_sound(&cx.replica, &View(&cx.log));
                cx.replica
                    .repair_mirror(&wanted, &cx.star.repair_sources(), is_sound);
            } else {
                let outsiders = cx.star.outsiders_with(&wanted);
                cx.replica.repair(now, &wanted, &outsiders, &View(&cx.log));
            }
        }
        shrunk
    }

    /// Offers fetched blocks to the WAL. Those below `committed` are known to be committed.
    pub fn on_run(cx: &mut Context, buffer: BufferId, headers: &[BlockHeader], committed: BlockNo) {
        let result = cx.log.repair(buffer, headers, committed);
        let outcome = match result {
            Ok(()) => RepairResult::Taken,
            Err(RepairRefusal::NotWanted) => RepairResult::Useless,
            Err(RepairRefusal::Unproven) => RepairResult::Unproven,
            Err(RepairRefusal::Differs) => RepairResult::Differ,
        };
        if result.is_err() {
            cx.release(buffer);
        }
        cx.replica.repair_ended(outcome, &View(&cx.log));
    }

    /// Counts and logs a result of the WAL's scrub or repair.
    pub fn on_health(cx: &mut Context, now: Time, health: Health) {
        match health {
            Health::Damaged(damage) => {
                cx.counters.damage_found += 1;
                cx.notice(Message::DamageFound, damage.to_string());
                // A repair that moved on to later damage may have unblocked a truncation.
                cx.replica.truncated();
            }
            Health::Repaired { from, end } => {
                cx.counters.blocks_repaired += end.0 - from.0;
                let text = format!("repaired blocks {from} up to {end}");
                cx.notice(Message::DamageRepaired, text);
            }
            Health::Lost(offsets) => {
                let start = cx.log.tag().map(|it| it.start).unwrap_or_default();
                let [from, end] = [offsets.start, offsets.end].map(|it| start.shown_offset(it));
                // The records of a deleted stream lie before offset 0, and nobody misses them.
                let Some(last) = end.0.checked_sub(1) else {
                    return;
                };
                cx.lost.insert((from, end), now);
                let text = format!("offsets {from} to {last} are lost: no copy had them intact");
                cx.notice(Message::RecordsLost, text);
            }
            Health::Rewritten(what) => {
                cx.counters.damage_found += 1;
                cx.counters.rewritten += 1;
                cx.notice(Message::Rewritten, format!("rewrote {what}"));
            }
            Health::Packed => cx.counters.segments_packed += 1,
            Health::NotCopied(text) => cx.notice(Message::SegmentNotCopied, text),
            Health::Scrubbed(report) => {
                cx.counters.scrubs += 1;
                cx.counters.scrub_bytes += report.bytes;
                let (bytes, found) = (report.bytes, report.found);
                let text = format!("scrub read {bytes} bytes and found {found} damaged place(s)");
                cx.notice(Message::Scrubbed, text);
                let end = cx.replica.high_watermark();
                cx.replica.compare(now, end, &View(&cx.log));
            }
        }
    }

    /// Counts and logs the damage that recovery found.
    pub fn on_recovered(cx: &mut Context, recovered: &Recovered) {
        for damage in &recovered.damage {
            cx.counters.damage_found += 1;
            cx.notice(Message::DamageFound, damage.to_string());
        }
        for what in &recovered.rewritten {
            cx.counters.rewritten += 1;
            cx.notice(Message::Rewritten, format!("rewrote {what}"));
        }
    }

    /// If a load found a corrupt block, starts its repair or closes the log.
    pub fn on_read_error(cx: &mut Context, error: ReadError) {
        let ReadError::Corrupt {
            file,
            position,
            block,
            blank,
        } = error
        else {
            return;
        };
        cx.counters.crc_failures += 1;
        if cx.log.repairs() {
            return cx.log.suspect(block);
        }
        let (name, next) = (file_name(file), file_name(block));
        let what = if blank {
            format!("{next} is missing, or {name} ends early at {position}: block {block} is lost")
        } else {
            format!("{name} at {position}: block {block} is damaged")
        };
        cx.log.latch(format!("{what}; fix: {ALONE_FIX}"));
    }

    /// The known damage and the progress of the scrub.
    pub fn status(cx: &Context, now: Time, is_scrubbed: bool) -> DamageView {
        let [running, last] = cx.log.scrubs();
        let ranges = cx.log.faulty().into_iter().chain(cx.log.beyond_repair());
        let view = |report: ScrubReport, since: Time, until: Time| ScrubView {
            since_us: now.since_us(since),
            lasted_us: until.since_us(report.began),
            bytes: report.bytes,
            total_bytes: report.total_bytes.max(report.bytes),
            is_overdue: until.since_us(report.began) > cx.config.wal.scrub_interval_us,
            found: report.found,
        };
        DamageView {
            ranges: ranges
                .map(|((from, end), since)| (from, end, now.since_us(since)))
                .collect(),
            lost: (cx.lost.iter())
                .filter(|(_, when)| now.since_us(**when) < LOSS_SHOWS_US)
                .map(|((from, end), _)| *from..*end)
                .collect(),
            waits_for: cx.replica.repair_status(),
            is_scrubbed,
            is_beyond_repair: !cx.log.repairs() && cx.log.beyond_repair().next().is_some(),
            running: running.map(|report| view(report, report.began, now)),
            last: last.map(|report| view(report, report.ended, report.ended)),
            bytes: cx.log.bytes(),
        }
    }
}
