//! Knows which lines of the input are appended, so that a second run of `append` skips them.
//!
//! Each shard has its lines without gaps, but one shard may be ahead of another that has failed.
//! So a [`Place`] has the lines before the first missing one, and the last line of each shard that
//! is ahead. As text it is `300-9f3ac2d1,orders:2/4:350`: 300 lines with that checksum, and all
//! lines up to 350 that go to shard 2 of `orders` when that stream has 4 shards.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The first lines of the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Prefix {
    lines: u64,
    /// CRC-32 of those lines. It stops a second run that gets other input.
    checksum: u32,
}

impl Prefix {
    /// The number of the line that follows.
    pub(super) fn next_line(self) -> u64 {
        self.lines + 1
    }
}

/// A shard, and the number of shards among which its keys were divided.
pub(super) type Part = (u16, u16);

/// The last appended line of each part, by stream.
type Ahead = BTreeMap<(String, Part), u64>;

/// The value of `--resume`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Place {
    appended: Prefix,
    ahead: Ahead,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.appended.lines, self.appended.checksum)?;
        for ((stream, (shard, of)), line) in &self.ahead {
            write!(f, ",{stream}:{shard}/{of}:{line}")?;
        }
        Ok(())
    }
}

impl FromStr for Place {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Place, &'static str> {
        parse(text.trim()).ok_or("must be what a failed `append` has printed, such as 300-9f3ac2d1")
    }
}

fn parse(text: &str) -> Option<Place> {
    let mut parts = text.split(',');
    let (lines, checksum) = parts.next()?.split_once('-')?;
    let appended = Prefix {
        lines: lines.parse().ok()?,
        checksum: u32::from_str_radix(checksum, 16).ok()?,
    };
    let shard = |part: &str| {
        let (stream, rest) = part.split_once(':')?;
        let (shard, line) = rest.split_once(':')?;
        let (shard, of) = shard.split_once('/')?;
        let part = (shard.parse().ok()?, of.parse().ok().filter(|it| *it > 0)?);
        Some(((stream.to_owned(), part), line.parse().ok()?))
    };
    let ahead = parts.map(shard).collect::<Option<_>>()?;
    Some(Place { appended, ahead })
}

/// Follows the lines that are read, and their outcomes.
#[derive(Debug, Default)]
pub(super) struct Progress {
    lines: u64,
    checksum: crc32fast::Hasher,
    /// The lines before the first one that has failed, or whose outcome is unknown.
    before_missing: Option<Prefix>,
    /// As in [`Place`], from this run and from the one before.
    ahead: Ahead,
}

impl Progress {
    /// For lines that go to this stream and shard. A place of another run then fits no input.
    pub(super) fn new(stream: &str, shard: Option<u16>) -> Progress {
        let mut progress = Progress::default();
        progress
            .checksum
            .update(format!("{stream}/{shard:?}").as_bytes());
        progress
    }

    /// The lines so far.
    pub(super) fn prefix(&self) -> Prefix {
        Prefix {
            lines: self.lines,
            checksum: self.checksum.clone().finalize(),
        }
    }

    /// Notes the next line of the input.
    pub(super) fn read(&mut self, line: &[u8]) {
        self.lines += 1;
        self.checksum.update(line);
        self.checksum.update(b"\n");
    }

    /// Whether more lines must be read and skipped to reach `place`.
    pub(super) fn is_before(&self, place: &Place) -> bool {
        self.lines < place.appended.lines
    }

    /// Goes on from an earlier run. Returns false if the lines so far are not those of that run.
    pub(super) fn resume(&mut self, place: &Place) -> bool {
        self.ahead.clone_from(&place.ahead);
        self.prefix() == place.appended
    }

    /// Whether an earlier run has appended the line that was read last. `shard_among` finds its
    /// shard among so many.
    pub(super) fn has(&self, stream: &str, shard_among: impl Fn(u16) -> u16) -> bool {
        self.ahead.iter().any(|((name, (shard, of)), last)| {
            self.lines <= *last && name == stream && shard_among(*of) == *shard
        })
    }

    /// Notes that the line after `before` is appended. Outcomes come in the order of the lines.
    pub(super) fn appended(&mut self, before: Prefix, stream: &str, part: Part) {
        if self
            .before_missing
            .is_some_and(|it| it.lines < before.lines)
        {
            let key = (stream.to_owned(), part);
            self.ahead.insert(key, before.next_line());
        }
    }

    /// Notes that the line after `before` is not known to be appended.
    pub(super) fn missing(&mut self, before: Prefix) {
        if self.before_missing.is_none_or(|it| before.lines < it.lines) {
            self.before_missing = Some(before);
        }
    }

    /// Where a second run goes on; none if it has nothing to skip.
    pub(super) fn place(&self) -> Option<Place> {
        let appended = self.before_missing.unwrap_or_else(|| self.prefix());
        let mut ahead = self.ahead.clone();
        ahead.retain(|_, line| *line > appended.lines);
        Some(Place { appended, ahead }).filter(|it| *it != Place::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        /// Each line is a key. In each run, a shard fails after so many lines. The stream grows.
        #[test]
        fn runs_that_fail_anywhere_append_each_line_once(
            input in prop::collection::vec(0..12_u8, 0..30),
            failures in prop::collection::vec([0..8_u32, 0..8, 0..8], 0..5),
        ) {
            let (mut appended, mut place) = (Vec::new(), Place::default());
            let runs = failures.into_iter().chain([[u32::MAX; 3]]);
            for (mut left, shards) in runs.zip([2, 2, 3, 3, 3]) {
                let (mut progress, mut lines) = (Progress::default(), input.iter());
                while progress.is_before(&place) {
                    progress.read(&[*lines.next().unwrap()]);
                }
                assert!(progress.resume(&place));
                for &key in lines {
                    let (before, shard) = (progress.prefix(), u16::from(key) % shards);
                    let at = usize::from(shard);
                    progress.read(&[key]);
                    if progress.has("orders", |of| u16::from(key) % of) {
                        continue;
                    }
                    if left[at] == 0 {
                        progress.missing(before);
                        continue;
                    }
                    left[at] -= 1;
                    appended.push((key, before.next_line()));
                    progress.appended(before, "orders", (shard, shards));
                }
                place = progress.place().unwrap_or_default().to_string().parse().unwrap();
            }
            let mut lines = Vec::from_iter(input.into_iter().zip(1..));
            lines.sort_by_key(|it| it.0);
            appended.sort_by_key(|it| it.0);
            assert_eq!(appended, lines);
        }
    }
}
