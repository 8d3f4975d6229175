//! An ordered map for keys that mostly arrive and leave in ascending order, as requests do.
//!
//! Such keys pass through a ring in constant time. A key that arrives out of order goes to a tree,
//! so no choice of keys makes the map slow.

use std::collections::{BTreeMap, VecDeque};

/// See the module.
#[derive(Debug)]
pub struct RingMap<K, V> {
    /// Ascending. A removed entry leaves a gap, except at the front.
    ring: VecDeque<(K, Option<V>)>,
    gaps: usize,
    late: BTreeMap<K, V>,
}

impl<K, V> Default for RingMap<K, V> {
    fn default() -> RingMap<K, V> {
        RingMap {
            ring: VecDeque::new(),
            gaps: 0,
            late: BTreeMap::new(),
        }
    }
}

impl<K: Copy + Ord, V> RingMap<K, V> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.ring.len() - self.gaps + self.late.len()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds an entry. Returns false, and changes nothing, if the key is in use.
    pub fn insert(&mut self, key: K, value: V) -> bool {
        if self.late.contains_key(&key) {
            return false;
        }
        if self.ring.back().is_none_or(|(last, _)| *last < key) {
            self.ring.push_back((key, Some(value)));
        } else if self.position(key).is_some() {
            return false;
        } else {
            self.late.insert(key, value);
        }
        true
    }

    /// Removes an entry, and returns its value.
    pub fn remove(&mut self, key: K) -> Option<V> {
        let Some(at) = self.position(key) else {
            return self.late.remove(&key);
        };
        let value = self.ring[at].1.take();
        self.gaps += 1;
        while let Some((_, None)) = self.ring.front() {
            self.ring.pop_front();
            self.gaps -= 1;
        }
        if 2 * self.gaps > self.ring.len() {
            self.ring.retain(|(_, value)| value.is_some());
            self.gaps = 0;
        }
        value
    }

    /// The value of a key.
    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        match self.position(key) {
            Some(at) => self.ring[at].1.as_mut(),
            None => self.late.get_mut(&key),
        }
    }

    /// Where the ring has a value for this key.
    fn position(&self, key: K) -> Option<usize> {
        let at = if self.ring.front()?.0 == key {
            0
        } else {
            self.ring.binary_search_by_key(&key, |it| it.0).ok()?
        };
        self.ring[at].1.is_some().then_some(at)
    }

    /// The lowest key.
    pub fn first(&self) -> Option<K> {
        let in_ring = self.ring.front().map(|(key, _)| *key);
        match self.late.first_key_value() {
            Some((late, _)) => Some(in_ring.map_or(*late, |key| key.min(*late))),
            None => in_ring,
        }
    }

    /// All entries, ascending.
    pub fn sorted(&self) -> Vec<(K, &V)> {
        let in_ring = self.ring.iter();
        let in_ring = in_ring.filter_map(|(key, value)| Some((*key, value.as_ref()?)));
        let late = self.late.iter().map(|(key, value)| (*key, value));
        let mut all = Vec::from_iter(in_ring.chain(late));
        all.sort_by_key(|(key, _)| *key);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn it_acts_like_a_tree_and_gaps_stay_bounded(
            steps in prop::collection::vec((0..5, 0..6_usize), 0..300),
        ) {
            let (mut map, mut tree) = (RingMap::default(), BTreeMap::new());
            for (step, (choice, ahead)) in steps.into_iter().enumerate() {
                let key = step / 4 + ahead;
                if choice < 2 {
                    let is_new = *tree.entry(key).or_insert(step) == step;
                    prop_assert_eq!(map.insert(key, step), is_new);
                } else {
                    let key = if choice == 2 { map.first().unwrap_or(key) } else { key };
                    prop_assert_eq!(map.remove(key), tree.remove(&key));
                }
                prop_assert_eq!(map.get_mut(key + 1), tree.get_mut(&(key + 1)));
                prop_assert_eq!(map.len(), tree.len());
                prop_assert_eq!(map.first(), tree.keys().next().copied());
                prop_assert_eq!(map.sorted(), Vec::from_iter(tree.iter().map(|(k, v)| (*k, v))));
                prop_assert!(map.ring.len() <= 2 * map.len());
            }
        }
    }
}
