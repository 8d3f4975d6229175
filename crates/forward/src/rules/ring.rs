//! The ring file of one task and entry: which records the task still has to send.
//!
//! ```text
//! offset size field
//!      0    8 write position  byte offset of the next slot to write
//!      8    8 read position   byte offset of the oldest pending slot; equal: nothing is pending
//! each slot, from byte 16 to the end
//!      0    1 operation       0 write, 1 update
//!      1    8 time            of the record, microseconds
//! ```
//!
//! All numbers are big-endian. A file has one slot more than its capacity, because equal positions
//! mean empty. References are numbered from 0, and reference n goes into slot n modulo the number
//! of slots. The index stores two totals: references written and references read. They determine
//! both positions, so replaying the log puts the same references into the same slots.
//!
//! The file has no room for a checksum, so the index stores one of the slots between the positions.
//!
//! The caller does all I/O for this module. `sender.rs` decides when a reference leaves the ring.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

/// Bytes before the first slot.
pub const HEADER: usize = 16;
pub(crate) const SLOT: usize = 9;

/// Slots read at once: 36 KiB, so that a full ring of any capacity is read in little memory.
const READ_SLOTS: u64 = 4096;

/// Highest total that an index may carry: no ring gets there, and sums cannot overflow.
const TOTAL_MAX: u64 = 1 << 62;

/// What happened to a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// It was appended.
    Write,
    /// The record's labels changed.
    Update,
}

impl Operation {
    /// As people read it.
    pub fn name(self) -> &'static str {
        match self {
            Operation::Write => "write",
            Operation::Update => "update",
        }
    }
}

/// Names a record that a task has to send. The time is enough, because a ring serves one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    /// What happened to the record.
    pub operation: Operation,
    /// Time of the record, microseconds since the Unix epoch.
    pub time_us: u64,
}

/// A reference that is not settled yet: its record is neither delivered nor given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The sequence number in this ring, as [`Ring::settle`] takes it.
    pub sequence: u64,
    /// What it refers to.
    pub reference: Reference,
}

/// Lifetime counts of references written to and read from a ring, as the index stores them. They
/// never wrap. References discarded on overflow count as read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// References ever written; also the sequence number of the next one.
    pub written: u64,
    /// References ever read; also the sequence number of the oldest pending one.
    pub read: u64,
}

/// What an append changes in the file, and what it pushed out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Byte offsets and the bytes to write there, in this order: slots, then the header.
    pub writes: Vec<(u64, Vec<u8>)>,
    /// Discarded references, oldest first. The caller counts them as `overflow` and requeues them.
    pub discarded: Vec<Reference>,
}

/// What is wrong with a ring file or with its totals. The caller recreates the file and requeues
/// its records from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damaged(String);

impl Damaged {
    /// For damage that only the file system reveals.
    pub fn new(what: &str) -> Damaged {
        Damaged(what.to_owned())
    }
}

impl fmt::Display for Damaged {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Damaged {}

/// Bytes of the file of a ring. Write it full of zeros at creation.
pub fn file_bytes(capacity: u32) -> u64 {
    HEADER as u64 + SLOT as u64 * (u64::from(capacity) + 1)
}

/// The capacity of a ring whose file has so many bytes.
pub fn capacity_of(file_bytes: u64) -> Result<u32, Damaged> {
    let slots = file_bytes.saturating_sub(HEADER as u64) / SLOT as u64;
    let capacity = slots.checked_sub(1).and_then(|slots| slots.try_into().ok());
    capacity
        .filter(|capacity| self::file_bytes(*capacity) == file_bytes)
        .ok_or_else(|| {
            let rule = "a ring file has 16 bytes and 9 for each slot";
            Damaged(format!("the file has {file_bytes} bytes; {rule}"))
        })
}

/// A ring in memory: its positions, and the references that were settled out of order.
#[derive(Clone, Debug)]
pub struct Ring {
    slots: u64,
    totals: Totals,
    /// Sequence numbers settled out of order: between `read` and `written`, never `read` itself. A
    /// restart makes them pending again.
    settled: BTreeSet<u64>,
}

impl Ring {
    /// Opens a ring at the positions given by the index's `totals`, which are 0 for a new ring.
    /// Write its [`Ring::header`] before anything else.
    pub fn open(capacity: u32, file_bytes: u64, totals: Totals) -> Result<Ring, Damaged> {
        let expected = self::file_bytes(capacity);
        if file_bytes != expected {
            let what = format!("the file has {file_bytes} bytes");
            return Err(Damaged(format!(
                "{what}; capacity {capacity} needs {expected}"
            )));
        }
        let Totals { written, read } = totals;
        let pending = written.checked_sub(read);
        if written > TOTAL_MAX || pending.is_none_or(|pending| pending > u64::from(capacity)) {
            let what = format!("the index counts {written} references written and {read} read");
            return Err(Damaged(format!("{what}; capacity is {capacity}")));
        }
        Ok(Ring::with(u64::from(capacity) + 1, totals))
    }

    /// Opens a ring from its file header, to inspect the file or after the index is lost. Sequence
    /// numbers restart.
    pub fn from_header(file_bytes: u64, header: &[u8; HEADER]) -> Result<Ring, Damaged> {
        let slots = u64::from(capacity_of(file_bytes)?) + 1;
        let slot_at = |name: &str, at: usize| {
            let position = u64_at(header, at);
            let behind = position.checked_sub(HEADER as u64);
            let sound = |behind: &u64| behind.is_multiple_of(SLOT as u64) && position < file_bytes;
            behind
                .filter(sound)
                .map(|behind| behind / SLOT as u64)
                .ok_or_else(|| {
                    let rule = format!("slots begin at 16 + 9n below {file_bytes}");
                    Damaged(format!("the {name} position is {position}; {rule}"))
                })
        };
        let (write, read) = (slot_at("write", 0)?, slot_at("read", 8)?);
        let written = read + (write + slots - read) % slots;
        Ok(Ring::with(slots, Totals { written, read }))
    }

    fn with(slots: u64, totals: Totals) -> Ring {
        Ring {
            slots,
            totals,
            settled: BTreeSet::new(),
        }
    }

    /// References that can be pending at once.
    pub fn capacity(&self) -> u64 {
        self.slots - 1
    }

    /// The totals to store in the index.
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// References that are not settled.
    pub fn pending(&self) -> u64 {
        self.totals.written - self.totals.read - self.settled.len() as u64
    }

    /// How many references fit without discarding any. A reference settled out of order still
    /// occupies its slot.
    pub fn free(&self) -> u64 {
        self.capacity() - (self.totals.written - self.totals.read)
    }

    /// The header of the file, with its byte offset. Write it after each change.
    pub fn header(&self) -> (u64, Vec<u8>) {
        let positions = [self.totals.written, self.totals.read];
        let bytes = positions.map(|sequence| self.position(sequence).to_be_bytes());
        (0, bytes.concat())
    }

    /// How many references fit without overwriting a slot that would be pending again after a
    /// crash. `durable_read` is the read total in the index's last durable commit. To append more,
    /// call [`Ring::make_room`] and commit the index durably first. Otherwise a power loss leaves
    /// newer references in the slots of older ones.
    pub fn room(&self, durable_read: u64) -> u64 {
        (durable_read + self.slots).saturating_sub(self.totals.written)
    }

    /// Discards the oldest references until the requested number of new references fits, and
    /// returns what it discarded. `read` fills a slice from a byte offset of the file. After an
    /// error nothing has changed.
    pub fn make_room<E: From<Damaged>>(
        &mut self,
        count: usize,
        read: impl FnMut(u64, &mut [u8]) -> Result<(), E>,
    ) -> Result<Vec<Reference>, E> {
        let written = self.totals.written;
        let keep_from = (written + count as u64).saturating_sub(self.capacity());
        let keep_from = keep_from.clamp(self.totals.read, written);
        let discarded = self.load(0..keep_from, usize::MAX, read)?;
        self.move_read(keep_from);
        Ok(discarded.iter().map(|pending| pending.reference).collect())
    }

    /// Appends references. A full ring discards its oldest references, with the same result as
    /// appending one at a time. The discarded references are read through `read`, as in
    /// [`Ring::make_room`]. An error leaves the ring unchanged.
    pub fn append<E: From<Damaged>>(
        &mut self,
        references: &[Reference],
        read: impl FnMut(u64, &mut [u8]) -> Result<(), E>,
    ) -> Result<Appended, E> {
        let mut discarded = self.make_room(references.len(), read)?;
        let too_many = references.len().saturating_sub(self.capacity() as usize);
        let (fallen_out, mut rest) = references.split_at(too_many);
        discarded.extend_from_slice(fallen_out);
        // If there are too many, the ring is empty by now: read and written are equal.
        self.totals.read += too_many as u64;
        let mut sequence = self.totals.written + too_many as u64;
        self.totals.written += references.len() as u64;
        let mut writes = Vec::new();
        while !rest.is_empty() {
            let run = rest.len().min(self.slots_behind(sequence) as usize);
            let (run, behind) = rest.split_at(run);
            let bytes = run.iter().flat_map(|reference| slot_of(*reference));
            writes.push((self.position(sequence), bytes.collect()));
            sequence += run.len() as u64;
            rest = behind;
        }
        writes.push(self.header());
        Ok(Appended { writes, discarded })
    }

    /// The oldest pending references, at most `count`; `read` as in [`Ring::make_room`].
    pub fn peek<E: From<Damaged>>(
        &self,
        count: usize,
        read: impl FnMut(u64, &mut [u8]) -> Result<(), E>,
    ) -> Result<Vec<Pending>, E> {
        self.peek_from(0, count, read)
    }

    /// As [`Ring::peek`], but skips the references before the sequence number `first`.
    pub fn peek_from<E: From<Damaged>>(
        &self,
        first: u64,
        count: usize,
        read: impl FnMut(u64, &mut [u8]) -> Result<(), E>,
    ) -> Result<Vec<Pending>, E> {
        self.load(first..self.totals.written, count, read)
    }

    /// The [`checksum`] of the references that the file holds for these sequence numbers, settled
    /// or not; `read` as in [`Ring::make_room`].
    pub fn read_checksum<E>(
        &self,
        mut sequences: Range<u64>,
        mut read: impl FnMut(u64, &mut [u8]) -> Result<(), E>,
    ) -> Result<u64, E> {
        let (mut sum, mut bytes) = (0, Vec::new());
        while !sequences.is_empty() {
            let run = (sequences.end - sequences.start).min(READ_SLOTS);
            let run = run.min(self.slots_behind(sequences.start));
            bytes.resize(run as usize * SLOT, 0);
            read(self.position(sequences.start), &mut bytes)?;
            let slots = bytes.as_chunks().0.iter();
            sum = slots.map(hash).fold(sum, u64::wrapping_add);
            sequences.start += run;
        }
        Ok(sum)
    }

    /// The reference written last, settled or not, or `None` if the ring was never written. After
    /// the index is lost, queuing resumes after this reference. A reference to a write at time 0 is
    /// indistinguishable from an unused slot.
    pub fn newest<E: From<Damaged>>(
        &self,
        mut read: impl FnMut(u64, &mut [u8]) -> Result<(), E>,
    ) -> Result<Option<Reference>, E> {
        let position = self.position(self.totals.written + self.slots - 1);
        let mut slot = [0; SLOT];
        read(position, &mut slot)?;
        let reference = reference_of(&slot, position)?;
        Ok((slot != [0; SLOT]).then_some(reference))
    }

    /// Settles references by sequence number, in any order. Returns how many were still pending.
    /// The rest were already settled or discarded.
    pub fn settle(&mut self, sequences: &[u64]) -> u64 {
        let before = self.pending();
        let pending = self.totals.read..self.totals.written;
        let sequences = sequences.iter().copied();
        self.settled
            .extend(sequences.filter(|sequence| pending.contains(sequence)));
        self.move_read(self.totals.read);
        before - self.pending()
    }

    /// Advances the read total to `to`, then past any settled references.
    fn move_read(&mut self, to: u64) {
        let read = &mut self.totals.read;
        *read = to;
        while let Some(first) = self.settled.first().copied()
            && first <= *read
        {
            self.settled.pop_first();
            *read = (*read).max(first + 1);
        }
    }

    /// Pending references with these sequence numbers, oldest first, at most `count`.
    fn load<E: From<Damaged>>(
        &self,
        Range { start, end }: Range<u64>,
        count: usize,
        mut read: impl FnMut(u64, &mut [u8]) -> Result<(), E>,
    ) -> Result<Vec<Pending>, E> {
        let mut found = Vec::new();
        let mut bytes = Vec::new();
        let mut sequence = self.totals.read.max(start);
        while sequence < end && found.len() < count {
            let run = (end - sequence).min(self.slots_behind(sequence));
            let run = run.min(count as u64).min(READ_SLOTS);
            bytes.resize(run as usize * SLOT, 0);
            read(self.position(sequence), &mut bytes)?;
            for slot in bytes.as_chunks().0 {
                if found.len() < count && !self.settled.contains(&sequence) {
                    let reference = reference_of(slot, self.position(sequence))?;
                    found.push(Pending {
                        sequence,
                        reference,
                    });
                }
                sequence += 1;
            }
        }
        Ok(found)
    }

    /// Byte offset of the slot of a reference.
    fn position(&self, sequence: u64) -> u64 {
        HEADER as u64 + SLOT as u64 * (sequence % self.slots)
    }

    /// Slots from that of a reference to the end of the file.
    fn slots_behind(&self, sequence: u64) -> u64 {
        self.slots - sequence % self.slots
    }
}

/// The wrapping sum of the CRC-32 of each reference's slot. So the checksum of a ring grows by that
/// of the references that enter it, and shrinks by that of the references that leave.
pub fn checksum(references: &[Reference]) -> u64 {
    let slots = references.iter().map(|reference| slot_of(*reference));
    slots.map(|slot| hash(&slot)).fold(0, u64::wrapping_add)
}

fn hash(slot: &[u8; SLOT]) -> u64 {
    crc32fast::hash(slot).into()
}

fn slot_of(reference: Reference) -> [u8; SLOT] {
    let mut slot = [0; SLOT];
    slot[0] = u8::from(reference.operation == Operation::Update);
    slot[1..].copy_from_slice(&reference.time_us.to_be_bytes());
    slot
}

fn reference_of(slot: &[u8; SLOT], position: u64) -> Result<Reference, Damaged> {
    let operation = match slot[0] {
        0 => Operation::Write,
        1 => Operation::Update,
        other => {
            let what = format!("the slot at byte {position} has the operation {other}");
            return Err(Damaged(format!(
                "{what}; known are 0 (write) and 1 (update)"
            )));
        }
    };
    let time_us = u64_at(slot, 1);
    Ok(Reference { operation, time_us })
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
#[path = "ring_tests.rs"]
mod tests;
