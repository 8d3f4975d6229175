//! Tests of the ring file: its bytes, its errors, and a model made of a `VecDeque`.

use super::*;
use proptest::prelude::*;
use std::collections::VecDeque;

/// A ring of capacity 3, after a write at time 1 and an update at time 2.
const GOLDEN: &str = "0000000000000022 0000000000000010 000000000000000001 010000000000000002 \
                      000000000000000000 000000000000000000";

fn write(time_us: u64) -> Reference {
    let operation = Operation::Write;
    Reference { operation, time_us }
}

fn update(time_us: u64) -> Reference {
    let operation = Operation::Update;
    Reference { operation, time_us }
}

/// A ring with the bytes of its file.
#[derive(Clone, Debug)]
struct File {
    ring: Ring,
    bytes: Vec<u8>,
}

impl File {
    fn new(capacity: u32) -> File {
        let bytes = vec![0; file_bytes(capacity) as usize];
        let ring = Ring::open(capacity, bytes.len() as u64, Totals::default()).unwrap();
        let mut file = File { ring, bytes };
        file.write_header();
        file
    }

    fn write(&mut self, writes: Vec<(u64, Vec<u8>)>) {
        for (position, bytes) in writes {
            self.bytes[position as usize..][..bytes.len()].copy_from_slice(&bytes);
        }
    }

    fn write_header(&mut self) {
        self.write(vec![self.ring.header()]);
    }

    fn append(&mut self, references: &[Reference]) -> Vec<Reference> {
        let appended = self.ring.append(references, reader(&self.bytes)).unwrap();
        let slots_first = appended
            .writes
            .iter()
            .rev()
            .skip(1)
            .all(|(at, _)| *at >= 16);
        assert!(slots_first && appended.writes.len() <= 3);
        self.write(appended.writes);
        appended.discarded
    }

    fn settle(&mut self, sequences: &[u64]) -> u64 {
        let settled = self.ring.settle(sequences);
        self.write_header();
        settled
    }

    fn peek(&self, count: usize) -> Vec<Pending> {
        self.ring.peek(count, reader(&self.bytes)).unwrap()
    }

    fn times(&self) -> Vec<u64> {
        let pending = self.peek(usize::MAX).into_iter();
        pending.map(|pending| pending.reference.time_us).collect()
    }

    /// Starts again from the totals of an index.
    fn reopen(&mut self, totals: Totals) {
        let capacity = self.ring.capacity() as u32;
        self.ring = Ring::open(capacity, self.bytes.len() as u64, totals).unwrap();
        self.write_header();
    }

    /// The state that a restart would restore if the index were committed now.
    fn commit(&self) -> (Totals, Vec<Pending>) {
        let mut copy = self.clone();
        copy.reopen(self.ring.totals());
        (copy.ring.totals(), copy.peek(usize::MAX))
    }

    fn read_header(&self) -> Result<Ring, Damaged> {
        let header = self.bytes[..HEADER].try_into().unwrap();
        Ring::from_header(self.bytes.len() as u64, &header)
    }
}

fn reader(file: &[u8]) -> impl Fn(u64, &mut [u8]) -> Result<(), Damaged> {
    |position, into| {
        into.copy_from_slice(&file[position as usize..][..into.len()]);
        Ok(())
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn the_bytes_are_those_of_the_design() {
    let mut file = File::new(3);
    assert!(file.append(&[write(1), update(2)]).is_empty());
    assert_eq!(hex(&file.bytes), GOLDEN.replace(' ', ""));
    assert_eq!(file_bytes(360_000), 3_240_025);
    assert_eq!(capacity_of(3_240_025), Ok(360_000));
}

#[test]
fn a_full_ring_discards_its_oldest_reference() {
    let mut file = File::new(3);
    assert!(file.append(&[write(1), update(2), write(3)]).is_empty());
    assert_eq!(file.append(&[write(4)]), [write(1)]);
    assert_eq!(file.times(), [2, 3, 4]);
    // On overflow, existing references are discarded first, then the oldest new references.
    let many: Vec<Reference> = (5..10).map(write).collect();
    assert_eq!(
        file.append(&many),
        [update(2), write(3), write(4), write(5), write(6)]
    );
    assert_eq!(file.times(), [7, 8, 9]);
    let totals = Totals {
        written: 9,
        read: 6,
    };
    assert_eq!(file.ring.totals(), totals);
    // An hour at 100 references a second.
    let mut file = File::new(360_000);
    let hour: Vec<Reference> = (0..360_000).map(write).collect();
    assert!(file.append(&hour).is_empty());
    assert_eq!(file.append(&[write(360_000)]), [write(0)]);
}

#[test]
fn a_settled_reference_behind_a_pending_one_takes_a_slot() {
    let mut file = File::new(4);
    file.append(&[write(1), write(2), write(3)]);
    assert_eq!(file.ring.settle(&[1, 2]), 2);
    assert_eq!((file.ring.pending(), file.ring.free()), (1, 1));
    assert_eq!(file.ring.settle(&[0]), 1);
    assert_eq!((file.ring.pending(), file.ring.free()), (0, 4));
}

#[test]
fn references_are_settled_by_number_and_not_by_count() {
    let mut file = File::new(4);
    file.append(&[write(1), write(2), write(3), write(4)]);
    let batch: Vec<u64> = file
        .peek(2)
        .iter()
        .map(|pending| pending.sequence)
        .collect();
    assert_eq!(batch, [0, 1]);
    // The batch's first reference is discarded while the batch is in flight.
    assert_eq!(file.append(&[write(5)]), [write(1)]);
    assert_eq!(file.settle(&batch), 1);
    assert_eq!(file.times(), [3, 4, 5]);
    assert_eq!(file.settle(&batch), 0);
    assert_eq!(file.settle(&[99]), 0);
}

#[test]
fn the_read_position_waits_for_the_oldest_reference() {
    let mut file = File::new(4);
    file.append(&[write(1), write(2), write(3), write(4)]);
    assert_eq!(file.settle(&[2, 1]), 2);
    assert_eq!((file.ring.totals().read, file.ring.pending()), (0, 2));
    assert_eq!(file.times(), [1, 4]);
    assert_eq!(file.peek(1)[0].reference, write(1));
    // A slot is free only once all earlier references are settled or discarded.
    assert_eq!(file.append(&[write(5)]), [write(1)]);
    assert_eq!((file.ring.totals().read, file.ring.pending()), (3, 2));
    assert!(file.append(&[write(6), write(7)]).is_empty());
    assert_eq!(file.times(), [4, 5, 6, 7]);
}

#[test]
fn a_lost_index_is_replaced_by_the_header() {
    let mut file = File::new(3);
    let newest = |file: &File| file.ring.newest(reader(&file.bytes)).unwrap();
    assert_eq!(newest(&file), None);
    file.append(&[write(1), write(2), write(3)]);
    file.append(&[update(4)]);
    file.ring = file.read_header().unwrap();
    assert_eq!(file.times(), [2, 3, 4]);
    assert_eq!(newest(&file), Some(update(4)));
    let all: Vec<u64> = file
        .peek(3)
        .iter()
        .map(|pending| pending.sequence)
        .collect();
    assert_eq!(file.settle(&all), 3);
    assert_eq!(newest(&file), Some(update(4)));
    assert_eq!(file.read_header().unwrap().pending(), 0);
}

#[test]
fn damage_is_named() {
    let open = |bytes, written, read| {
        let totals = Totals { written, read };
        Ring::open(3, bytes, totals).unwrap_err().to_string()
    };
    assert_eq!(open(51, 0, 0), "the file has 51 bytes; capacity 3 needs 52");
    for (written, read) in [(1, 2), (6, 2), (u64::MAX, u64::MAX)] {
        let error = open(52, written, read);
        let counts = format!("the index counts {written} references written and {read} read");
        assert_eq!(error, format!("{counts}; capacity is 3"));
    }
    for bytes in [0, 16, 24, 51, u64::MAX] {
        let error = capacity_of(bytes).unwrap_err().to_string();
        assert!(error.contains("16 bytes and 9 for each slot"), "{error}");
    }
    let mut file = File::new(3);
    file.append(&[write(1), write(2)]);
    let sound = file.bytes.clone();
    for (at, position, name) in [(0, 0, "write"), (0, 35, "write"), (8, 52, "read")] {
        file.bytes = sound.clone();
        file.bytes[at..at + 8].copy_from_slice(&u64::to_be_bytes(position));
        let error = file.read_header().unwrap_err().to_string();
        let what = format!("the {name} position is {position}; slots begin at 16 + 9n below 52");
        assert_eq!(error, what);
    }
    file.bytes = sound;
    file.bytes[25] = 7;
    let error = file
        .ring
        .peek(9, reader(&file.bytes))
        .unwrap_err()
        .to_string();
    let what = "the slot at byte 25 has the operation 7; known are 0 (write) and 1 (update)";
    assert_eq!(error, what);
    let before = file.ring.totals();
    let many = [write(3); 4];
    assert!(file.ring.append(&many, reader(&file.bytes)).is_err());
    assert_eq!(file.ring.totals(), before, "an error changes nothing");
}

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<Reference>),
    /// Settles the pending references with these places in the queue.
    Settle(Vec<usize>),
    Reopen,
    ReopenFromHeader,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let reference = prop_oneof![any::<u64>().prop_map(write), any::<u64>().prop_map(update)];
    let step = prop_oneof![
        4 => prop::collection::vec(reference, 0..9).prop_map(Step::Append),
        4 => prop::collection::vec(0_usize..9, 0..6).prop_map(Step::Settle),
        1 => Just(Step::Reopen),
        1 => Just(Step::ReopenFromHeader),
    ];
    prop::collection::vec(step, 0..40)
}

/// References from the oldest pending one on, each with whether it is settled.
#[derive(Default)]
struct Model(VecDeque<(Reference, bool)>);

impl Model {
    fn drop_settled(&mut self) {
        while self.0.front().is_some_and(|(_, settled)| *settled) {
            self.0.pop_front();
        }
    }

    /// Appends one at a time; the ring gets them together.
    fn append(&mut self, references: &[Reference], capacity: usize) -> Vec<Reference> {
        let mut discarded = Vec::new();
        for reference in references {
            self.0.push_back((*reference, false));
            if self.0.len() > capacity {
                discarded.extend(self.0.pop_front().map(|(reference, _)| reference));
                self.drop_settled();
            }
        }
        discarded
    }

    fn settle(&mut self, places: &[usize]) {
        for place in places {
            if let Some((_, settled)) = self.0.get_mut(*place) {
                *settled = true;
            }
        }
        self.drop_settled();
    }

    fn reopen(&mut self) {
        self.0.iter_mut().for_each(|(_, settled)| *settled = false);
    }

    fn pending(&self) -> Vec<Reference> {
        let pending = self.0.iter().filter(|(_, settled)| !settled);
        pending.map(|(reference, _)| *reference).collect()
    }
}

fn references(pending: &[Pending]) -> Vec<Reference> {
    pending.iter().map(|pending| pending.reference).collect()
}

proptest! {
    #[test]
    fn a_ring_is_a_queue(capacity in 0_u32..7, steps in steps(), count in 0_usize..9) {
        let mut file = File::new(capacity);
        let mut model = Model::default();
        let size = file.bytes.len();
        for step in steps {
            match step {
                Step::Append(new) => {
                    let written = file.ring.totals().written + new.len() as u64;
                    prop_assert_eq!(file.append(&new), model.append(&new, capacity as usize));
                    prop_assert_eq!(file.ring.totals().written, written);
                }
                Step::Settle(places) => {
                    let read = file.ring.totals().read;
                    let before = file.ring.pending();
                    let numbers: Vec<u64> = places.iter().map(|at| read + *at as u64).collect();
                    let settled = file.settle(&numbers);
                    model.settle(&places);
                    prop_assert_eq!(settled, before - file.ring.pending());
                }
                Step::Reopen => {
                    file.reopen(file.ring.totals());
                    model.reopen();
                }
                Step::ReopenFromHeader => {
                    file.ring = file.read_header().unwrap();
                    model.reopen();
                }
            }
            let all = model.pending();
            let Totals { written, read } = file.ring.totals();
            prop_assert_eq!(written - read, model.0.len() as u64);
            prop_assert_eq!(file.ring.pending(), all.len() as u64);
            prop_assert_eq!(references(&file.peek(usize::MAX)), &all[..]);
            prop_assert_eq!(references(&file.peek(count)), &all[..count.min(all.len())]);
            prop_assert_eq!(file.bytes.len(), size);
        }
    }

    /// The test commits the index durably from time to time, and whenever an append would overwrite
    /// a slot that the index still counts as pending. A power loss then restores exactly the
    /// references that were pending at that commit.
    #[test]
    fn a_loss_of_power_brings_back_the_last_commit(
        capacity in 1_u32..7,
        steps in steps(),
        commits in prop::collection::vec(any::<bool>(), 40),
    ) {
        let mut file = File::new(capacity);
        let mut durable = file.commit();
        for (step, commit) in steps.into_iter().zip(commits) {
            match step {
                Step::Append(new) => {
                    if new.len() as u64 > file.ring.room(durable.0.read) {
                        file.ring.make_room(new.len(), reader(&file.bytes)).unwrap();
                        durable = file.commit();
                    }
                    file.append(&new);
                }
                Step::Settle(places) => {
                    let read = file.ring.totals().read;
                    let numbers: Vec<u64> = places.iter().map(|at| read + *at as u64).collect();
                    file.settle(&numbers);
                }
                Step::Reopen | Step::ReopenFromHeader => {
                    file.reopen(durable.0);
                    prop_assert_eq!(&file.peek(usize::MAX), &durable.1);
                }
            }
            if commit {
                durable = file.commit();
            }
        }
        file.reopen(durable.0);
        prop_assert_eq!(file.peek(usize::MAX), durable.1);
    }

    /// Whatever a file holds, it is read or refused.
    #[test]
    fn foreign_bytes_do_no_harm(bytes in prop::collection::vec(any::<u8>(), HEADER..99)) {
        let header = bytes[..HEADER].try_into().unwrap();
        let _ = Ring::from_header(bytes.len() as u64, &header);
        let length = file_bytes(capacity_of(bytes.len() as u64).unwrap_or(0));
        let mut bytes = bytes;
        bytes.resize(length as usize, 0xee);
        for position in [0, 8] {
            let slot = u64::from(bytes[position]) % ((length - 16) / 9);
            bytes[position..position + 8].copy_from_slice(&(16 + 9 * slot).to_be_bytes());
        }
        let ring = Ring::from_header(length, &bytes[..HEADER].try_into().unwrap()).unwrap();
        let _ = ring.peek(usize::MAX, reader(&bytes));
        let _ = ring.newest(reader(&bytes));
    }
}
