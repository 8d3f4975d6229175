//! Finds the live records among any number of keys, in bounded memory.
//!
//! A *pass* sees all records, and remembers the newest one of each key whose hash lies in a range.
//! The range shrinks until its keys fit. One bit for each record keeps the results of all passes.
//! So more keys cost reads, and never writes.

#![expect(clippy::disallowed_types, reason = "no result depends on an order")]

use millrace_wire::faults::{Fault, active};
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher, Hasher};

/// 128 bits, so that two keys are never taken for one. The first half chooses the pass.
type Hash = (u64, u64);

/// Takes a number that is a hash already.
#[derive(Default)]
struct Hashed(u64);

impl Hasher for Hashed {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a hash is made of numbers");
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// See the module. Records are numbered from 0, the same in each pass.
pub(super) struct Keys {
    /// It has had the secret seed, so nobody can choose keys that collide.
    hasher: DefaultHasher,
    most_keys: usize,
    /// The range of this pass, with both ends.
    lowest: u64,
    highest: u64,
    /// The number and the size of each key's newest record. Its size is 0 if it may go.
    newest: HashMap<Hash, (u32, u32), BuildHasherDefault<Hashed>>,
    live: Vec<u64>,
    pub live_bytes: u64,
    pub live_records: u64,
}

impl Keys {
    pub fn new(seed: u64, most_keys: usize) -> Keys {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(seed);
        Keys {
            hasher,
            most_keys,
            lowest: 0,
            highest: u64::MAX,
            newest: HashMap::default(),
            live: Vec::new(),
            live_bytes: 0,
            live_records: 0,
        }
    }

    /// Notes a record that replaces the earlier ones of its key. With 0 bytes it goes too.
    pub fn note(&mut self, key: &[u8], number: u32, bytes: u32) {
        let mut hasher = self.hasher.clone();
        hasher.write(key);
        let first = hasher.finish();
        if !(self.lowest..=self.highest).contains(&first) {
            return;
        }
        hasher.write_u8(0);
        self.newest
            .insert((first, hasher.finish()), (number, bytes));
        if self.newest.len() >= self.most_keys {
            self.highest = self.lowest.midpoint(self.highest);
            // After `retain`, the table would grow before it is full.
            let all = std::mem::take(&mut self.newest);
            self.newest.reserve(self.most_keys);
            let left = all.into_iter().filter(|(hash, _)| hash.0 <= self.highest);
            self.newest.extend(left);
        }
    }

    /// Notes a record that stays.
    pub fn keep(&mut self, number: u32, bytes: u32) {
        if bytes == 0 || self.is_live(number) {
            return;
        }
        let word = number as usize / 64;
        self.live.resize(self.live.len().max(word + 1), 0);
        self.live[word] |= 1 << (number % 64);
        self.live_bytes += u64::from(bytes);
        self.live_records += 1;
    }

    /// Returns whether another pass must follow.
    pub fn end_pass(&mut self) -> bool {
        let mut newest = std::mem::take(&mut self.newest);
        let keys = newest.len().max(1) as u128;
        for (_, (number, bytes)) in newest.drain() {
            self.keep(number, bytes);
        }
        if self.highest == u64::MAX || active(Fault::CleansOnePass) {
            return false;
        }
        // The next range should fill seven eighths of the table.
        let width = u128::from(self.highest - self.lowest) * self.most_keys as u128 * 7 / 8 / keys;
        self.lowest = self.highest + 1;
        self.highest = (u128::from(self.lowest) + width).min(u64::MAX.into()) as u64;
        self.newest = newest;
        true
    }

    pub fn is_live(&self, number: u32) -> bool {
        let word = self.live.get(number as usize / 64);
        word.is_some_and(|it| it >> (number % 64) & 1 == 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_table_size_finds_the_same_records() {
        for (most_keys, passes) in [(2_000, 1..2), (448, 3..5), (14, 60..140)] {
            let (mut keys, mut count) = (Keys::new(7, most_keys), 0);
            while count == 0 || keys.end_pass() {
                count += 1;
                for number in 0..2_500_u32 {
                    keys.note(&(number % 1_000).to_le_bytes(), number, 1);
                    assert!(keys.newest.capacity() < 2 * most_keys);
                }
            }
            assert!(passes.contains(&count), "{count} passes");
            assert!((0..2_500).all(|it| keys.is_live(it) == (it >= 1_500)));
            assert_eq!(keys.live_bytes, 1_000);
        }
    }
}
