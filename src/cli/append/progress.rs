//! Knows which lines of the input are appended, so that a second run of `append` skips them.
//!
//! Each shard has its lines without gaps, but one shard may be ahead of another that has failed.
//! So a [`Place`] has the lines before the first missing one, and the last line of each shard that
//! is ahead. As text it is `300-9f3ac2d1,orders:2:350`: 300 lines with that checksum, and in shard
//! 2 of `orders` all lines up to 350.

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

/// The value of `--resume`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Place {
    appended: Prefix,
    /// The last appended line, by stream and shard.
    ahead: BTreeMap<(String, u16), u64>,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.appended.lines, self.appended.checksum)?;
        for ((stream, shard), line) in &self.ahead {
            write!(f, ",{stream}:{shard}:{line}")?;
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
        Some(((stream.to_owned(), shard.parse().ok()?), line.parse().ok()?))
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
    ahead: BTreeMap<(String, u16), u64>,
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

    /// Whether an earlier run has appended the line that was read last. `shard` finds its shard.
    pub(super) fn has(&self, stream: &str, shard: impl FnOnce() -> u16) -> bool {
        !self.ahead.is_empty()
            && (self.ahead.get(&(stream.to_owned(), shard()))).is_some_and(|it| self.lines <= *it)
    }

    /// Notes that the line after `before` is appended. Outcomes come in the order of the lines.
    pub(super) fn appended(&mut self, before: Prefix, stream: &str, shard: u16) {
        if self
            .before_missing
            .is_some_and(|it| it.lines < before.lines)
        {
            let key = (stream.to_owned(), shard);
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

        /// Each line names its shard. In each run, a shard fails after so many lines.
        #[test]
        fn runs_that_fail_anywhere_append_each_line_once(
            input in prop::collection::vec(0..3_u8, 0..30),
            failures in prop::collection::vec([0..8_u32, 0..8, 0..8], 0..5),
        ) {
            let (mut logs, mut place) = (<[Vec<u64>; 3]>::default(), Place::default());
            for mut left in failures.into_iter().chain([[u32::MAX; 3]]) {
                let (mut progress, mut lines) = (Progress::default(), input.iter());
                while progress.is_before(&place) {
                    progress.read(&[*lines.next().unwrap()]);
                }
                assert!(progress.resume(&place));
                for &shard in lines {
                    let (before, at) = (progress.prefix(), usize::from(shard));
                    progress.read(&[shard]);
                    if progress.has("orders", || shard.into()) {
                        continue;
                    }
                    if left[at] == 0 {
                        progress.missing(before);
                        continue;
                    }
                    left[at] -= 1;
                    logs[at].push(before.next_line());
                    progress.appended(before, "orders", shard.into());
                }
                place = progress.place().unwrap_or_default().to_string().parse().unwrap();
            }
            for (shard, log) in (0..3).zip(logs) {
                let own = input.iter().zip(1..).filter(|it| *it.0 == shard);
                assert_eq!(log, Vec::from_iter(own.map(|it| it.1)));
            }
        }
    }
}
