//! Where a reader begins, and where it goes on.

use super::Start;
use millrace_wire::limits::EPOCH_MAX;
use millrace_wire::types::{Epoch, Offset, ShardId};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The offset after a record, and that record's epoch; 0 if the epoch is not known.
pub type Mark = (Offset, Epoch);

/// Where each shard begins. With a cursor or a group, it applies only where no cursor exists yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Begin {
    /// At the oldest record that the log keeps.
    #[default]
    First,
    /// After the newest record.
    End,
    /// So many records before the end, or at the oldest record.
    Last(u64),
    /// At the first record of at least this time, microseconds since the Unix epoch.
    Time(u64),
    /// Where an earlier reader stopped.
    At(Bookmark),
}

/// Each shard's next offset, and the epoch of the record before it.
///
/// Store it as text: `shard:offset:epoch` for each shard, with commas. A shard that it omits begins
/// at its oldest record, or at the time after a final `@`. Without either, the text is `start`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bookmark {
    /// The shards whose place is known.
    pub shards: BTreeMap<ShardId, Mark>,
    /// Where the other shards begin, microseconds since the Unix epoch.
    pub time_us: Option<u64>,
}

impl Bookmark {
    /// Sets one shard's next offset. With epoch 0, the reader cannot notice a truncation before it.
    pub fn with(mut self, shard: ShardId, offset: Offset, epoch: Epoch) -> Bookmark {
        self.shards.insert(shard, (offset, epoch));
        self
    }
}

impl fmt::Display for Bookmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (shard, (offset, epoch))) in self.shards.iter().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            write!(f, "{comma}{shard}:{offset}:{epoch}")?;
        }
        match self.time_us {
            Some(time_us) => write!(f, "@{time_us}"),
            None if self.shards.is_empty() => f.write_str("start"),
            None => Ok(()),
        }
    }
}

/// A text is no [`Bookmark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BookmarkError;

impl fmt::Display for BookmarkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "a bookmark names each shard at most once, as shard:offset:epoch; fix: write for \
             example 0:17:1,1:5:1",
        )
    }
}

impl core::error::Error for BookmarkError {}

fn number<T: FromStr>(text: &str) -> Result<T, BookmarkError> {
    // `parse` alone would accept a leading `+`.
    if text.starts_with('+') {
        return Err(BookmarkError);
    }
    text.parse().map_err(|_| BookmarkError)
}

impl FromStr for Bookmark {
    type Err = BookmarkError;

    fn from_str(text: &str) -> Result<Bookmark, BookmarkError> {
        let mut list = text.trim_start_matches('\u{feff}').trim();
        let mut bookmark = Bookmark::default();
        if let Some((shards, time)) = list.split_once('@') {
            list = if shards.is_empty() { "start" } else { shards };
            bookmark.time_us = Some(number(time)?);
        }
        if list.eq_ignore_ascii_case("start") {
            return Ok(bookmark);
        }
        for one in list.split(',') {
            let (shard, rest) = one.split_once(':').ok_or(BookmarkError)?;
            let (offset, epoch) = rest.split_once(':').unwrap_or((rest, "0"));
            let (offset, epoch) = (Offset(number(offset)?), Epoch(number(epoch)?));
            let earlier = bookmark
                .shards
                .insert(ShardId(number(shard)?), (offset, epoch));
            if earlier.is_some() || epoch.0 > EPOCH_MAX {
                return Err(BookmarkError);
            }
        }
        Ok(bookmark)
    }
}

/// Where one shard begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    First,
    Last(u64),
    Time(u64),
    /// The application has named it, so it may lie beyond the end.
    Named(Mark),
    /// The log has reached it, so a node that lacks it is behind.
    Reached(Mark),
}

impl Place {
    pub(crate) fn of(begin: &Begin, shard: ShardId) -> Place {
        match begin {
            Begin::First => Place::First,
            Begin::End => Place::Last(0),
            Begin::Last(records) => Place::Last(*records),
            Begin::Time(time_us) => Place::Time(*time_us),
            Begin::At(bookmark) => match bookmark.shards.get(&shard) {
                Some(mark) => Place::Named(*mark),
                None => bookmark.time_us.map_or(Place::First, Place::Time),
            },
        }
    }

    pub(crate) fn mark(self) -> Option<Mark> {
        match self {
            Place::Named(mark) | Place::Reached(mark) => Some(mark),
            Place::First | Place::Last(_) | Place::Time(_) => None,
        }
    }
}

impl From<Start> for Place {
    fn from(start: Start) -> Place {
        match start {
            Start::First => Place::First,
            Start::Offset(offset) => Place::Named((offset, Epoch(0))),
            Start::Time(time_us) => Place::Time(time_us),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_kit::Dice;

    #[test]
    fn any_text_is_refused_or_survives_a_round_trip() {
        let pieces = [
            "0:1",
            "1:5:2",
            ",",
            ",",
            ":",
            "@",
            "7",
            "start",
            "+",
            "é",
            "99999999999",
        ];
        let (mut dice, mut accepted) = (Dice(1), 0);
        for _ in 0..20_000 {
            let text = String::from_iter((0..dice.below(6)).map(|_| pieces[dice.below(11)]));
            if let Ok(bookmark) = text.parse::<Bookmark>() {
                assert_eq!(format!("\u{feff}{bookmark}\r\n").parse(), Ok(bookmark));
                accepted += 1;
            }
        }
        assert!(accepted > 1_000);
        for text in ["", "0:1,0:2", "0:+1", "0:1:2:3", "70000:1", "0:1@"] {
            assert_eq!(text.parse::<Bookmark>(), Err(BookmarkError), "{text}");
        }
    }
}
