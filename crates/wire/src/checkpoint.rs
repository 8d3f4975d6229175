//! The checkpoint: durable state that cannot be derived from a log's blocks, such as the vote.
//!
//! ```text
//! offset size field
//!      0    4 magic "MRCP"
//!      4    1 version         1, or 2 with a topology; 2 more while a segment may hold leftovers;
//!                             4 more with a roster; 8 more with a doubt;
//!                             16 more with held changes; 32 more with a journal
//!      5    1 history         0 whole, 1 lost
//!      6    1 clean           1 after a clean stop
//!      7    1 journal         its number, 255 after a hole, or 0 for none
//!      8    4 header_crc      whole 4096 bytes, this field as zero
//!     12    4 origin
//!     16    2 shard
//!     18    2 member_count
//!     20    8 sequence        of this copy; the higher sound one counts
//!     28    4 promised        epoch
//!     32    4 vote            node voted for in `promised`; 0 for none
//!     36    8 config_epoch    in a star: the last reign in which the log became a member
//!     44    8 start_block     log start
//!     52    8 start_offset
//!     60    4 start_epoch     epoch of the block before the log start
//!     64    4 start_crc       header_crc of the block before the log start
//!     68    8 scan_from       recovery's scan begins at this durable block
//!     76    8 high_watermark  a hint that something existed, exclusive
//!     84   16 boot_id         of the kernel that ran when it was written; with bit 6 of its ninth
//!                             byte, which no boot id has, if writes need not survive a loss of
//!                             power
//!    100    4 faulty_count
//!    104   64 members         16 node ids; with a roster, its holders
//!    168 1024 faulty          64 ranges of blocks: from, end
//!   1192 2904 topology        even versions (`topology.rs`); then held changes (`held.rs`), zeros
//! ```
//!
//! A roster takes the 16 bytes of the last range: epoch u32, count u32, a u16 mask over `members`
//! for the voters and one for the other group, the place of each group's leader u8, step u8, and
//! `deleting` u8.
//!
//! A doubt (`doubt.rs`) takes the 32 bytes of the two last ranges that are left: epoch u32,
//! end u64, committed_end u64, and zeros.
//!
//! Two copies lie in one file at 0 and 4096. Both are written, one after the other, before the node
//! acts on their content. So if one copy is corrupted, the other still has the latest vote.

use super::bytes::{
    all_zero, crc_with_zeroed, epoch_fits, position_fits, put, u16_at, u32_at, u64_at,
};
use super::doubt::{self, Doubt};
use super::field::Field;
use super::held::HeldTable;
use super::topology::Topology;
use crate::limits::{CHECKPOINT_COPY, MAX_NODES};
use crate::membership::roster::{PACKED, Roster};
use crate::types::{BlockNo, Epoch, LogId, NodeId, Offset, OriginId, ShardId};

const MAGIC: [u8; 4] = *b"MRCP";
const VERSION: u8 = 1;
/// The version of a checkpoint with a topology. Releases without stars refuse it.
const STAR_VERSION: u8 = 2;
/// Added to the version while a segment may hold leftovers. Releases that would take those for a
/// torn write refuse the log.
const LEFTOVERS: u8 = 2;
/// Added to the version of a checkpoint with a roster. Releases that cannot resize refuse it.
const WITH_ROSTER: u8 = 4;
/// Added to the version of a checkpoint with a doubt. Releases that would vote in spite of the
/// doubt refuse it.
const WITH_DOUBT: u8 = 8;
/// Added to the version of a checkpoint with held changes of cursors.
const WITH_HELD: u8 = 16;
/// Added to the version while the log depends on a journal. Releases without one refuse it.
const WITH_JOURNAL: u8 = 32;
/// Bytes of a range of damaged blocks.
const RANGE: usize = 16;
/// The ranges whose place a doubt takes.
const DOUBT_RANGES: usize = 2;
const ROSTER: usize = 1176;
const DELETING: usize = ROSTER + PACKED;
const TOPOLOGY: usize = 1192;
const HEADER_CRC: usize = 8;
const MEMBERS: usize = 104;
const FAULTY: usize = 168;
/// Position of the boot id's UUID variant byte (RFC 9562). Its bit 6 is 0 in every boot id, so the
/// checkpoint stores `volatile` in that bit.
const VARIANT: usize = 92;
const VOLATILE: u8 = 0x40;

/// Most ranges of damaged blocks that a checkpoint can list. With more, the log closes and the disk
/// must be replaced.
pub const MAX_FAULTY: usize = 64;

/// Where a log begins, with the epoch and CRC that its first block must chain to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStart {
    /// First block kept.
    pub block: BlockNo,
    /// Offset of its first record.
    pub offset: Offset,
    /// Epoch of the block before it, 0 if there is none.
    pub prev_epoch: Epoch,
    /// `header_crc` of the block before it, 0 if there is none.
    pub prev_crc: u32,
}

/// Whether a node still has all that it promised or acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum History {
    /// Everything it ever promised or acknowledged is here.
    #[default]
    Whole,
    /// The node may have lost promises or data. It does not vote, lead or acknowledge yet.
    Lost,
}

/// What a log's files may lack (`journal.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Journalled {
    /// Blocks that lie in the journal with this number, from 1 to 254.
    In(u8),
    /// Any of its last blocks, because its journal had a hole or was missing.
    Lost,
}

impl Journalled {
    fn byte(self) -> u8 {
        match self {
            Journalled::In(number) => number,
            Journalled::Lost => u8::MAX,
        }
    }

    fn of(byte: u8) -> Option<Journalled> {
        match byte {
            0 => None,
            u8::MAX => Some(Journalled::Lost),
            number => Some(Journalled::In(number)),
        }
    }
}

/// The contents of a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The log it belongs to.
    pub log: LogId,
    /// Number of this copy; rises by one with every write.
    pub sequence: u64,
    /// Highest epoch promised; lower epochs are fenced.
    pub promised: Epoch,
    /// Node voted for in `promised`; no node has the id 0.
    pub vote: Option<NodeId>,
    /// In a star: the last reign (`Topology::reign`) in which this replica became a member of the
    /// primary cluster's replica set.
    pub config_epoch: u64,
    /// The nodes that hold the log, ascending. Empty while a node of a cluster with a layout knows
    /// none.
    pub members: Vec<NodeId>,
    /// The newest roster. Without one, all `members` vote.
    pub roster: Option<Roster>,
    /// The segment files no longer count, and must be freed.
    pub deleting: bool,
    /// Where the log begins.
    pub log_start: LogStart,
    /// Recovery's scan begins here; everything below is durable and was verified.
    pub scan_from: BlockNo,
    /// Blocks below this one existed here and were committed.
    pub high_watermark: BlockNo,
    /// Whether the node still has all that it promised or acknowledged for this log.
    pub history: History,
    /// Whether this checkpoint was written by a clean stop.
    pub clean: bool,
    /// Boot id of the kernel under which this checkpoint was written.
    pub boot_id: [u8; 16],
    /// Whether the process that wrote this checkpoint ran with writes that a power loss can drop.
    /// After a clean stop it does not matter.
    pub volatile: bool,
    /// Whether trimmed blocks may lie after the log's end, in a file that was reused as it was.
    pub has_leftovers: bool,
    /// Ranges of damaged blocks: first, end (exclusive), none empty.
    pub faulty: Vec<(BlockNo, BlockNo)>,
    /// What the replica may have acknowledged of a tail that recovery erased.
    pub doubt: Option<Doubt>,
    /// The newest topology that is committed or comes from a forced promotion; none without a star.
    pub topology: Option<Topology>,
    /// The newest table of held changes. It is left out of a copy that has no room for it.
    pub held: Option<Box<HeldTable>>,
    /// None if the segment files have all blocks.
    pub journal: Option<Journalled>,
}

impl Checkpoint {
    /// Whether a copy has room for this table beside the topology.
    pub fn has_room_for(&self, table: &HeldTable) -> bool {
        self.held_position() + table.encode().len() <= CHECKPOINT_COPY
    }

    fn held_position(&self) -> usize {
        TOPOLOGY + self.topology.as_ref().map_or(0, |it| it.encode().len())
    }

    /// The roster that it states or implies.
    pub fn roster(&self) -> Option<Roster> {
        self.roster.clone().or_else(|| self.implied_roster())
    }

    fn implied_roster(&self) -> Option<Roster> {
        Roster::first(&self.members, self.log.shard)
    }

    /// Stores a roster, unless the list of members implies it.
    pub fn set_roster(&mut self, roster: Roster) {
        self.members = roster.holders();
        self.roster = Some(roster).filter(|it| Some(it) != self.implied_roster().as_ref());
    }

    /// Whether a node other than `node` votes for the log, and so can supply its blocks.
    pub fn has_other_voter(&self, node: NodeId) -> bool {
        match &self.roster {
            Some(roster) => roster.halves().any(|half| half.nodes != [node]),
            None => self.members.len() != 1,
        }
    }

    /// How many damaged ranges it can list.
    pub fn most_faulty(&self) -> usize {
        most_faulty(self.roster.is_some(), self.doubt.is_some())
    }

    fn is_plausible(&self) -> bool {
        let fits = |it: &Roster| it.is_sound() && it.holders() == self.members;
        let start = &self.log_start;
        let positions = [
            start.block.0,
            start.offset.0,
            self.scan_from.0,
            self.high_watermark.0,
        ];
        positions.into_iter().all(position_fits)
            && self.roster.as_ref().map_or(!self.deleting, fits)
            && self.doubt.is_none_or(|doubt| doubt.is_plausible())
            && self.faulty.len() <= self.most_faulty()
            && epoch_fits(self.promised)
            && epoch_fits(start.prev_epoch)
            && self.members.is_sorted_by(|before, after| before < after)
            && self
                .faulty
                .iter()
                .all(|(from, end)| from < end && position_fits(end.0))
    }
}

fn most_faulty(has_roster: bool, has_doubt: bool) -> usize {
    MAX_FAULTY - usize::from(has_roster) - DOUBT_RANGES * usize::from(has_doubt)
}

/// Writes one copy to the first 4096 bytes of `bytes`. Panics on values that readers refuse. Also
/// panics on a vote for node 0, which would read back as no vote and allow a second vote.
pub fn write(bytes: &mut [u8], checkpoint: &Checkpoint) {
    assert!(
        checkpoint.members.len() <= MAX_NODES,
        "members are bounded by configuration"
    );
    assert!(
        checkpoint.is_plausible() && checkpoint.vote != Some(NodeId(0)),
        "no reader takes {checkpoint:?}"
    );
    let bytes = &mut bytes[..CHECKPOINT_COPY];
    bytes.fill(0);
    put(bytes, 0, &MAGIC);
    bytes[4] = VERSION;
    if let Some(topology) = &checkpoint.topology {
        bytes[4] = STAR_VERSION;
        put(bytes, TOPOLOGY, &topology.encode());
    }
    bytes[4] += LEFTOVERS * u8::from(checkpoint.has_leftovers);
    if let Some(roster) = &checkpoint.roster {
        bytes[4] += WITH_ROSTER;
        put(bytes, ROSTER, &roster.pack());
        bytes[DELETING] = u8::from(checkpoint.deleting);
    }
    if let Some(doubt) = &checkpoint.doubt {
        bytes[4] += WITH_DOUBT;
        put(
            bytes,
            FAULTY + RANGE * checkpoint.most_faulty(),
            &doubt.pack(),
        );
    }
    if let Some(table) = &checkpoint.held
        && checkpoint.has_room_for(table)
    {
        bytes[4] += WITH_HELD;
        put(bytes, checkpoint.held_position(), &table.encode());
    }
    if let Some(journal) = checkpoint.journal {
        (bytes[4], bytes[7]) = (bytes[4] + WITH_JOURNAL, journal.byte());
    }
    bytes[5] = u8::from(checkpoint.history == History::Lost);
    bytes[6] = u8::from(checkpoint.clean);
    put(bytes, 12, &checkpoint.log.origin.0.to_le_bytes());
    put(bytes, 16, &checkpoint.log.shard.0.to_le_bytes());
    put(bytes, 18, &(checkpoint.members.len() as u16).to_le_bytes());
    put(bytes, 20, &checkpoint.sequence.to_le_bytes());
    put(bytes, 28, &checkpoint.promised.0.to_le_bytes());
    put(
        bytes,
        32,
        &checkpoint.vote.unwrap_or_default().0.to_le_bytes(),
    );
    put(bytes, 36, &checkpoint.config_epoch.to_le_bytes());
    write_log_start(bytes, &checkpoint.log_start);
    put(bytes, 68, &checkpoint.scan_from.0.to_le_bytes());
    put(bytes, 76, &checkpoint.high_watermark.0.to_le_bytes());
    put(bytes, 84, &checkpoint.boot_id);
    bytes[VARIANT] &= !VOLATILE;
    bytes[VARIANT] |= if checkpoint.volatile { VOLATILE } else { 0 };
    put(bytes, 100, &(checkpoint.faulty.len() as u32).to_le_bytes());
    for (index, member) in checkpoint.members.iter().enumerate() {
        put(bytes, MEMBERS + 4 * index, &member.0.to_le_bytes());
    }
    for (index, (from, end)) in checkpoint.faulty.iter().enumerate() {
        put(bytes, FAULTY + RANGE * index, &from.0.to_le_bytes());
        put(bytes, FAULTY + RANGE * index + 8, &end.0.to_le_bytes());
    }
    let crc = crc_with_zeroed(bytes, HEADER_CRC);
    put(bytes, HEADER_CRC, &crc.to_le_bytes());
}

/// Reads one copy. Returns `None` if it is invalid or has an unknown version.
pub fn read(bytes: &[u8]) -> Option<Checkpoint> {
    let bytes = bytes.get(..CHECKPOINT_COPY)?;
    if bytes[..4] != MAGIC || crc_with_zeroed(bytes, HEADER_CRC) != u32_at(bytes, HEADER_CRC) {
        return None;
    }
    let member_count = usize::from(u16_at(bytes, 18));
    let faulty_count = u32_at(bytes, 100) as usize;
    if member_count > MAX_NODES || faulty_count > MAX_FAULTY || bytes[5] > 1 || bytes[6] > 1 {
        return None;
    }
    let journal = Journalled::of(bytes[7]);
    let version = bytes[4].checked_sub(WITH_JOURNAL * u8::from(journal.is_some()))?;
    let has_held = version > WITH_HELD;
    let version = version - WITH_HELD * u8::from(has_held);
    let has_doubt = version > WITH_DOUBT;
    let version = version - WITH_DOUBT * u8::from(has_doubt);
    let has_roster = version > WITH_ROSTER;
    let version = version - WITH_ROSTER * u8::from(has_roster);
    let has_leftovers = version > STAR_VERSION;
    let (topology, mut rest) = match version - LEFTOVERS * u8::from(has_leftovers) {
        VERSION => (None, &bytes[TOPOLOGY..]),
        STAR_VERSION => Topology::decode(&bytes[TOPOLOGY..]).map(|it| (Some(it.0), it.1))?,
        _ => return None,
    };
    let held = has_held.then(|| Field::take(&mut rest)).transpose().ok()?;
    let ranges_end = FAULTY + RANGE * most_faulty(has_roster, has_doubt);
    let zeros = all_zero(rest)
        && all_zero(&bytes[MEMBERS + 4 * member_count..FAULTY])
        && all_zero(bytes.get(FAULTY + RANGE * faulty_count..ranges_end)?);
    if !zeros || has_roster && bytes[DELETING] > 1 {
        return None;
    }
    let member = |i| NodeId(u32_at(bytes, MEMBERS + 4 * i));
    let members: Vec<NodeId> = (0..member_count).map(member).collect();
    let roster = if has_roster {
        Some(Roster::unpack(&bytes[ROSTER..DELETING], &members)?)
    } else {
        None
    };
    let checkpoint = Checkpoint {
        log: LogId {
            origin: OriginId(u32_at(bytes, 12)),
            shard: ShardId(u16_at(bytes, 16)),
        },
        sequence: u64_at(bytes, 20),
        promised: Epoch(u32_at(bytes, 28)),
        vote: Some(NodeId(u32_at(bytes, 32))).filter(|vote| vote.0 != 0),
        config_epoch: u64_at(bytes, 36),
        doubt: if has_doubt {
            Some(read_doubt(&bytes[ranges_end..])?)
        } else {
            None
        },
        members,
        roster,
        deleting: has_roster && bytes[DELETING] == 1,
        log_start: read_log_start(bytes),
        scan_from: BlockNo(u64_at(bytes, 68)),
        high_watermark: BlockNo(u64_at(bytes, 76)),
        history: [History::Whole, History::Lost][usize::from(bytes[5])],
        clean: bytes[6] == 1,
        boot_id: read_boot_id(bytes),
        topology,
        held,
        journal,
        has_leftovers,
        volatile: bytes[VARIANT] & VOLATILE != 0,
        faulty: (0..faulty_count).map(|i| read_range(bytes, i)).collect(),
    };
    checkpoint.is_plausible().then_some(checkpoint)
}

fn read_boot_id(bytes: &[u8]) -> [u8; 16] {
    let mut boot_id: [u8; 16] = bytes[84..100].try_into().expect("sixteen bytes");
    boot_id[VARIANT - 84] &= !VOLATILE;
    boot_id
}

fn read_range(bytes: &[u8], index: usize) -> (BlockNo, BlockNo) {
    let at = FAULTY + RANGE * index;
    (BlockNo(u64_at(bytes, at)), BlockNo(u64_at(bytes, at + 8)))
}

fn write_log_start(bytes: &mut [u8], start: &LogStart) {
    put(bytes, 44, &start.block.0.to_le_bytes());
    put(bytes, 52, &start.offset.0.to_le_bytes());
    put(bytes, 60, &start.prev_epoch.0.to_le_bytes());
    put(bytes, 64, &start.prev_crc.to_le_bytes());
}

fn read_log_start(bytes: &[u8]) -> LogStart {
    LogStart {
        block: BlockNo(u64_at(bytes, 44)),
        offset: Offset(u64_at(bytes, 52)),
        prev_epoch: Epoch(u32_at(bytes, 60)),
        prev_crc: u32_at(bytes, 64),
    }
}

fn read_doubt(bytes: &[u8]) -> Option<Doubt> {
    all_zero(&bytes[doubt::PACKED..DOUBT_RANGES * RANGE]).then(|| Doubt::unpack(bytes))
}

#[cfg(test)]
mod tests {
    //! Tests of the checkpoint copy: golden bytes, round trips, damage, and impossible values.

    use super::*;
    use crate::golden;
    use crate::limits::{EPOCH_MAX, POSITION_MAX};
    use proptest::prelude::*;

    const GOLDEN: &str = include_str!("../../../tests/data/wire/checkpoint.txt");

    fn golden_checkpoint() -> Checkpoint {
        Checkpoint {
            doubt: None,
            roster: None,
            deleting: false,
            topology: None,
            held: None,
            journal: None,
            log: LogId {
                origin: OriginId(0x6162_6364),
                shard: ShardId(0x7172),
            },
            sequence: 0xe1e2_e3e4_e5e6_e7e8,
            promised: Epoch(0x5152_5354),
            vote: Some(NodeId(0x0203_0405)),
            config_epoch: 0xf1f2_f3f4_f5f6_f7f8,
            members: vec![NodeId(1), NodeId(0x0203_0405), NodeId(0xf2f3_f4f5)],
            log_start: LogStart {
                block: BlockNo(0x2122_2324_2526_2728),
                offset: Offset(0x2a2b_2c2d_2e2f_2021),
                prev_epoch: Epoch(0x4142_4344),
                prev_crc: 0xd1d2_d3d4,
            },
            scan_from: BlockNo(0x3132_3334_3536_3738),
            high_watermark: BlockNo(0x3a3b_3c3d_3e3f_3031),
            history: History::Lost,
            clean: true,
            boot_id: core::array::from_fn(|index| 0xa0 + index as u8),
            volatile: false,
            has_leftovers: false,
            faulty: vec![
                (BlockNo(10), BlockNo(11)),
                (
                    BlockNo(0x2a2b_2c2d_2e2f_2021),
                    BlockNo(0x3a3b_3c3d_3e3f_3031),
                ),
            ],
        }
    }

    #[test]
    fn golden_bytes_are_written_and_read() {
        golden::assert_layout(include_str!("checkpoint.rs"), GOLDEN);
        let golden = golden::bytes(GOLDEN);
        assert_eq!(read(&golden), Some(golden_checkpoint()));
        let mut written = vec![0xee; CHECKPOINT_COPY];
        write(&mut written, &golden_checkpoint());
        assert_eq!(written, golden);
    }

    #[test]
    fn a_doubt_takes_the_last_two_ranges_and_a_version_of_its_own() {
        let doubt = Doubt {
            epoch: Epoch(0x5152_5354),
            end: BlockNo(0x3132_3334_3536_3738),
            committed_end: BlockNo(0x2122_2324_2526_2728),
        };
        let packed =
            b"\x54\x53\x52\x51\x38\x37\x36\x35\x34\x33\x32\x31\x28\x27\x26\x25\x24\x23\x22\x21";
        let mut checkpoint = Checkpoint {
            doubt: Some(doubt),
            ..golden_checkpoint()
        };
        let mut golden = golden::patched(&golden::bytes(GOLDEN), 1160..1180, packed);
        golden[4] = 9;
        golden::reseal(&mut golden, HEADER_CRC);
        let mut written = vec![0xee; CHECKPOINT_COPY];
        write(&mut written, &checkpoint);
        assert_eq!(written, golden);
        golden::assert_flips_show(&golden, &checkpoint, read);

        // Beside a roster and as many ranges as still fit.
        let mut roster = checkpoint.roster().unwrap();
        roster.stamp.epoch = Epoch(3);
        checkpoint.set_roster(roster);
        checkpoint.faulty = vec![(BlockNo(1), BlockNo(2)); 61];
        write(&mut written, &checkpoint);
        assert_eq!((written[4], &written[1144..1164]), (13, &packed[..]));
        assert_eq!(read(&written), Some(checkpoint));
    }

    #[test]
    fn damaged_copies_are_refused() {
        let golden = golden::bytes(GOLDEN);
        golden::assert_flips_show(&golden, &golden_checkpoint(), read);
        golden::assert_damage_is_refused(&golden, |bytes| read(bytes).is_some());
    }

    /// All zeros and all ones are no checkpoint.
    #[test]
    fn blank_and_erased_space_is_no_checkpoint() {
        assert_eq!(read(&[0; CHECKPOINT_COPY]), None);
        assert_eq!(read(&[0xff; CHECKPOINT_COPY]), None);
    }

    #[test]
    fn sealed_copies_that_cannot_be_are_refused() {
        let beyond = (POSITION_MAX + 1).to_le_bytes();
        let patches: [(&str, usize, &[u8]); 21] = [
            ("magic", 0, b"MRSG"),
            ("version", 4, &[2]),
            ("history", 5, &[2]),
            ("clean", 6, &[2]),
            ("reserved byte", 7, &[1]),
            ("members above the limit", 18, &[17, 0]),
            ("most members", 18, &[0xff; 2]),
            ("members not ascending", 104, &[6, 4, 3, 2]),
            ("members twice", 104, &[5, 4, 3, 2]),
            ("a member behind the last", 116, &[1]),
            ("promised", 28, &(EPOCH_MAX + 1).to_le_bytes()),
            ("start_block", 44, &beyond),
            ("start_offset", 52, &beyond),
            ("start_epoch", 60, &[0xff; 4]),
            ("scan_from", 68, &beyond),
            ("high_watermark", 76, &beyond),
            ("ranges above the limit", 100, &[65]),
            ("most ranges", 100, &[0xff; 4]),
            ("empty range", 176, &[10]),
            ("a range behind the last", 200, &[1]),
            ("reserved byte", 4095, &[1]),
        ];
        for (what, at, with) in patches {
            let mut bytes = golden::patched(&golden::bytes(GOLDEN), at..at + with.len(), with);
            golden::reseal(&mut bytes, HEADER_CRC);
            assert_eq!(read(&bytes), None, "{what}");
        }
    }

    /// A vote for node 0 would read back as no vote, which would allow a second vote.
    #[test]
    #[should_panic(expected = "no reader takes")]
    fn a_vote_for_node_0_is_not_written() {
        let checkpoint = Checkpoint {
            vote: Some(NodeId(0)),
            ..Checkpoint::default()
        };
        write(&mut [0; CHECKPOINT_COPY], &checkpoint);
    }

    /// Sets the UUID variant bits (RFC 9562) that every real boot id has.
    fn variant_of(mut random: [u8; 16]) -> [u8; 16] {
        random[8] = random[8] & 0x3F | 0x80;
        random
    }

    prop_compose! {
            fn checkpoints()(
                log in any::<(u32, u16)>(),
                numbers in any::<(u64, u64, u32)>(),
                epochs in (0..=EPOCH_MAX, 0..=EPOCH_MAX),
                vote in prop::option::of(1..=u32::MAX),
                members in prop::collection::btree_set(any::<u32>(), 0..=MAX_NODES),
                positions in prop::collection::vec(0..=POSITION_MAX, 4),
                flags in any::<(bool, bool, bool)>(),
                random: [u8; 16],
                faulty in prop::collection::vec((0..POSITION_MAX - 9, 1..9_u64), 0..=MAX_FAULTY),
            ) -> Checkpoint {
                Checkpoint {
                    doubt: None,
                    roster: None,
                    deleting: false,
                    topology: None,
                    journal: None,
    held: None,
                    log: LogId { origin: OriginId(log.0), shard: ShardId(log.1) },
                    sequence: numbers.0,
                    promised: Epoch(epochs.0),
                    vote: vote.map(NodeId),
                    config_epoch: numbers.1,
                    members: members.into_iter().map(NodeId).collect(),
                    log_start: LogStart {
                        block: BlockNo(positions[0]),
                        offset: Offset(positions[1]),
                        prev_epoch: Epoch(epochs.1),
                        prev_crc: numbers.2,
                    },
                    scan_from: BlockNo(positions[2]),
                    high_watermark: BlockNo(positions[3]),
                    history: if flags.0 { History::Lost } else { History::Whole },
                    clean: flags.1,
                    boot_id: variant_of(random),
                    volatile: flags.2,
                    has_leftovers: false,
                    faulty: faulty
                        .into_iter()
                        .map(|(from, len)| (BlockNo(from), BlockNo(from + len)))
                        .collect(),
                }
            }
        }

    proptest! {
        #[test]
        fn checkpoints_round_trip(checkpoint in checkpoints()) {
            let mut bytes = vec![0xee; CHECKPOINT_COPY + 1];
            write(&mut bytes, &checkpoint);
            prop_assert_eq!(read(&bytes), Some(checkpoint));
            prop_assert_eq!(bytes[CHECKPOINT_COPY], 0xee);
        }

        #[test]
        fn arbitrary_bytes_are_no_checkpoint(seed in prop::collection::vec(any::<u8>(), 1..200)) {
            let bytes: Vec<u8> = seed.iter().copied().cycle().take(CHECKPOINT_COPY).collect();
            prop_assert_eq!(read(&bytes), None);
            prop_assert_eq!(read(&seed), None);
        }

        /// Any copy with a valid CRC is either refused or round-trips to the same bytes.
        #[test]
        fn sealed_arbitrary_copies_do_no_harm(
            noise in prop::collection::vec(any::<u8>(), 1..200),
            at in 5..1192_usize,
        ) {
            let mut bytes = golden::bytes(GOLDEN);
            bytes[at..at + noise.len()].copy_from_slice(&noise);
            golden::reseal(&mut bytes, HEADER_CRC);
            if let Some(checkpoint) = read(&bytes) {
                let mut again = vec![0xee; CHECKPOINT_COPY];
                write(&mut again, &checkpoint);
                prop_assert_eq!(again, bytes);
            }
        }
    }
}
