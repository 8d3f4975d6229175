//! Judges two sides by the ratios of their paired measurements.
//!
//! The estimate is that of Hodges and Lehmann: the median of the means of every two log ratios. Its
//! interval is that of Wilcoxon's signed-rank test. Both tolerate the few wild turns that a shared
//! machine produces. A verdict needs evidence, so a wide interval is `not decided`, never `no
//! difference`. `results.rs` uses it.

use serde::Serialize;

use crate::median;

/// The normal quantile of a two-sided interval of 95 percent.
const Z_95: f64 = 1.96;

/// How much larger the second side's figure is, as a factor.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Ratio {
    /// The best guess.
    pub estimate: f64,
    /// The interval of 95 percent; none with fewer than six pairs.
    pub interval: Option<[f64; 2]>,
}

/// How the second side performs, compared with the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Proven to be within the noise floor.
    NoDifference,
    /// Better.
    Faster,
    /// Worse.
    Slower,
    /// The figures prove none of these.
    NotDecided,
}

impl Ratio {
    /// Estimates it from the ratios of all pairs. Pairs that lack a figure are left out.
    pub fn of(ratios: &[f64]) -> Ratio {
        let logs = ratios.iter().map(|ratio| ratio.ln());
        let logs: Vec<f64> = logs.filter(|log| log.is_finite()).collect();
        let mut means = Vec::new();
        for (index, one) in logs.iter().enumerate() {
            means.extend(logs[index..].iter().map(|other| one.midpoint(*other)));
        }
        means.sort_by(f64::total_cmp);
        let n = logs.len() as f64;
        let deviation = (n * (n + 1.0) * (2.0 * n + 1.0) / 24.0).sqrt();
        let rank = (means.len() as f64 / 2.0 - Z_95 * deviation + 0.5) as usize;
        let ends = || [means[rank - 1], means[means.len() - rank]].map(f64::exp);
        Ratio {
            estimate: if logs.is_empty() {
                f64::NAN
            } else {
                median(&means).exp()
            },
            interval: (rank > 0).then(ends),
        }
    }

    /// The verdict on a figure of which more is better. `noise` is a share, fixed before the run.
    pub fn verdict(self, noise: f64) -> Verdict {
        let Some([low, high]) = self.interval else {
            return Verdict::NotDecided;
        };
        if low >= 1.0 - noise && high <= 1.0 + noise {
            Verdict::NoDifference
        } else if low > 1.0 && self.estimate > 1.0 + noise {
            Verdict::Faster
        } else if high < 1.0 && self.estimate < 1.0 - noise {
            Verdict::Slower
        } else {
            Verdict::NotDecided
        }
    }

    /// The verdict on a figure of which less is better.
    pub fn cost_verdict(self, noise: f64) -> Verdict {
        match self.verdict(noise) {
            Verdict::Faster => Verdict::Slower,
            Verdict::Slower => Verdict::Faster,
            other => other,
        }
    }

    /// The interval in words.
    pub fn range(self) -> String {
        match self.interval {
            Some([low, high]) => format!("{low:.3} to {high:.3}"),
            None => "too few pairs for an interval".to_owned(),
        }
    }
}

impl Verdict {
    /// The verdict on two sides, from those on their rate and their CPU time per record. The rate
    /// comes first. CPU time shows what a load hides when the disk limits it.
    pub fn overall(rate: Verdict, cpu: Verdict) -> Verdict {
        match (rate, cpu) {
            (Verdict::Faster | Verdict::Slower, _) => rate,
            (Verdict::NotDecided, Verdict::NoDifference) => Verdict::NotDecided,
            _ => cpu,
        }
    }

    /// The words in the table and in the JSON.
    pub fn text(self) -> &'static str {
        match self {
            Verdict::NoDifference => "no difference",
            Verdict::Faster => "faster",
            Verdict::Slower => "slower",
            Verdict::NotDecided => "not decided",
        }
    }
}

#[cfg(test)]
#[path = "paired_tests.rs"]
mod tests;
