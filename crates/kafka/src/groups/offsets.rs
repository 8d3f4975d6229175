//! The offsets of one group.
//!
//! They are a sorted list. Most groups have few, and the first node of a tree would take ten times
//! their memory.

use super::{ALLOCATION_BYTES, Commit, Place};

#[derive(Debug, Default)]
pub struct Offsets {
    sorted: Vec<(Place, Commit)>,
    /// The memory of the commits' texts.
    text_bytes: usize,
}

fn text_bytes(commit: &Commit) -> usize {
    match commit.text.len() {
        0 => 0,
        len => ALLOCATION_BYTES + len,
    }
}

impl Offsets {
    fn position(&self, place: Place) -> Result<usize, usize> {
        self.sorted.binary_search_by_key(&place, |it| it.0)
    }

    pub fn get(&self, place: Place) -> Option<&Commit> {
        Some(&self.sorted[self.position(place).ok()?].1)
    }

    /// By place.
    pub fn all(&self) -> &[(Place, Commit)] {
        &self.sorted
    }

    /// `None` deletes.
    pub fn set(&mut self, place: Place, commit: Option<Commit>) {
        self.text_bytes -= self.get(place).map_or(0, text_bytes);
        self.text_bytes += commit.as_ref().map_or(0, text_bytes);
        let len = self.sorted.len();
        match (self.position(place), commit) {
            (Ok(at), Some(commit)) => self.sorted[at].1 = commit,
            (Err(at), Some(commit)) => {
                if len == self.sorted.capacity() {
                    self.sorted.reserve_exact(1 + len / 4);
                }
                self.sorted.insert(at, (place, commit));
            }
            (Ok(at), None) => {
                self.sorted.remove(at);
                self.sorted.shrink_to(2 * (len - 1));
            }
            (Err(_), None) => {}
        }
    }

    /// At least their size in memory.
    pub fn bytes(&self) -> usize {
        ALLOCATION_BYTES + self.sorted.capacity() * size_of::<(Place, Commit)>() + self.text_bytes
    }
}
