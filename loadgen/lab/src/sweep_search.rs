//! Finds the fastest point of a grid within a latency bound, from few noisy runs. Does no I/O.
//!
//! Two runs of one point differ by more than many settings do, so comparing single runs leads
//! astray. The search instead fits a Gaussian process to all runs, in which each run also informs
//! the points that share some of its settings. It runs the point that could be the fastest, and in
//! the end chooses by the fit, not by the luckiest run. See Rasmussen and Williams, "Gaussian
//! Processes for Machine Learning", chapter 2. Read `sweep.rs` next.

/// Standard deviations of a logarithm, so 0.1 is about 10 percent: between two runs of a point,
/// and of what the settings do only in combination.
const RATE: Spread = Spread {
    noise: 0.1,
    combined: 0.1,
};
const P99: Spread = Spread {
    noise: 0.25,
    combined: 0.25,
};
/// For 1 if a point gave no figures, otherwise 0.
const REFUSAL: Spread = Spread {
    noise: 0.1,
    combined: 0.4,
};

/// The standard deviations that the fit tries for the effect of one setting.
const EFFECTS: [f64; 5] = [0.03, 0.08, 0.2, 0.5, 1.2];

/// The share of a setting's list over which its values act alike.
const REACH: f64 = 0.5;

/// Standard deviations by which the search hopes that a point beats its estimate.
const HOPE: f64 = 1.5;

/// The figures of one run; both are above zero.
#[derive(Clone, Copy, Debug)]
pub struct Figures {
    /// Records a second.
    pub rate: f64,
    /// The p99 latency, milliseconds.
    pub p99_ms: f64,
}

/// A point's index in the grid, and its figures unless it was refused.
pub type Run = (usize, Option<Figures>);

/// A grid and a latency bound.
pub struct Search {
    /// For each point, the places of its values in their lists, from 0 to 1. Last setting first.
    places: Vec<Vec<f64>>,
    p99_bound_ms: f64,
}

#[derive(Clone, Copy)]
struct Spread {
    noise: f64,
    combined: f64,
}

#[derive(Clone, Copy)]
struct Estimate {
    mean: f64,
    variance: f64,
}

impl Estimate {
    fn plus(self, deviations: f64) -> f64 {
        self.mean + deviations * self.variance.max(0.0).sqrt()
    }
}

impl Search {
    /// `shape` has the number of values of each setting. In the order of the points, the last
    /// setting changes fastest. The values of a setting must be sorted.
    pub fn new(shape: &[usize], p99_bound_ms: f64) -> Search {
        let places = |mut point: usize| {
            let place = |&values: &usize| {
                let rank = point % values;
                point /= values;
                rank as f64 / (values - 1) as f64
            };
            let varied = shape.iter().rev().filter(|values| **values > 1);
            varied.map(place).collect()
        };
        Search {
            places: (0..shape.iter().product()).map(places).collect(),
            p99_bound_ms,
        }
    }

    /// The point to run after `runs`, which may be a repetition. None if all points were refused.
    pub fn next(&self, runs: &[Run]) -> Option<usize> {
        let (seen, settings) = (logarithms(runs, |run| run.rate), self.places[0].len());
        let rates = if seen.len() > settings {
            self.fit(&seen, RATE)
        } else {
            // Spread the first runs out. A setting that never varied would seem to do nothing.
            let level: Vec<_> = seen.iter().map(|seen| (seen.0, 0.0)).collect();
            let effects = vec![1.0; settings];
            self.regress(&level, &effects, RATE, self.places.len()).0
        };
        let p99s = self.fit(&logarithms(runs, |run| run.p99_ms), P99);
        let refused = |(point, figures): &Run| (*point, f64::from(figures.is_none()));
        let refusals = self.fit(&runs.iter().map(refused).collect::<Vec<_>>(), REFUSAL);
        let promise = |point: usize| {
            // Penalties, not filters: if no point looks usable, the closest one is tried.
            let too_slow = (p99s[point].plus(-0.5) - self.p99_bound_ms.ln()).max(0.0);
            let refusal = (refusals[point].plus(-0.5) - 0.2).max(0.0);
            rates[point].plus(HOPE) - 10.0 * (too_slow + refusal)
        };
        let is_refused = |point| runs.iter().any(|run| run.0 == point && run.1.is_none());
        let open = (0..self.places.len()).filter(|point| !is_refused(*point));
        open.max_by(|one, two| promise(*one).total_cmp(&promise(*two)))
    }

    /// The point with the highest estimated rate, among those that kept the bound in a run. A point
    /// whose estimated p99 also keeps the bound is preferred.
    pub fn choice(&self, runs: &[Run]) -> Option<usize> {
        let rates = self.fit(&logarithms(runs, |run| run.rate), RATE);
        let p99s = self.fit(&logarithms(runs, |run| run.p99_ms), P99);
        let merit = |point: usize| {
            let too_slow = (p99s[point].mean - self.p99_bound_ms.ln()).max(0.0);
            rates[point].mean - 100.0 * too_slow
        };
        let within = |run: &&Run| run.1.is_some_and(|run| run.p99_ms <= self.p99_bound_ms);
        let points = runs.iter().filter(within).map(|run| run.0);
        points.max_by(|one, two| merit(*one).total_cmp(&merit(*two)))
    }

    /// Estimates every point from the values `seen` at some.
    fn fit(&self, seen: &[(usize, f64)], spread: Spread) -> Vec<Estimate> {
        // One setting may triple the rate while another does nothing. Give each in turn the effect
        // that explains the runs best.
        let mut effects = vec![EFFECTS[2]; self.places[0].len()];
        for setting in 0..effects.len() {
            let surprise = |effect: f64| {
                let mut effects = effects.clone();
                effects[setting] = effect;
                // A few runs must not rule a setting out: prefer middling effects.
                let prior = (effect / EFFECTS[2]).ln().powi(2) / 2.0;
                (self.regress(seen, &effects, spread, 0).1 + prior, effect)
            };
            let tried = EFFECTS.map(surprise).into_iter();
            let best = tried.min_by(|one, two| one.0.total_cmp(&two.0));
            effects[setting] = best.expect("there are effects").1;
        }
        self.regress(seen, &effects, spread, self.places.len()).0
    }

    /// Returns estimates of the first `wanted` points, and the negative log likelihood of `seen`.
    /// It takes in one value at a time, which is a Cholesky decomposition by columns.
    fn regress(
        &self,
        seen: &[(usize, f64)],
        effects: &[f64],
        spread: Spread,
        wanted: usize,
    ) -> (Vec<Estimate>, f64) {
        let covariance = |one: usize, two: usize| {
            // The 1 is for the level that all points share.
            let (mut sum, mut product) = (1.0, spread.combined.powi(2));
            for (setting, effect) in effects.iter().enumerate() {
                let distance = (self.places[one][setting] - self.places[two][setting]) / REACH;
                let likeness = 1.0 / (1.0 + distance * distance / 2.0);
                sum += effect * effect * likeness;
                product *= likeness;
            }
            sum + product
        };
        let points: Vec<usize> = (0..wanted).chain(seen.iter().map(|seen| seen.0)).collect();
        let prior = Estimate {
            mean: seen.first().map_or(0.0, |first| first.1),
            variance: covariance(0, 0),
        };
        let mut estimates = vec![prior; points.len()];
        let mut factors = vec![Vec::<f64>::new(); points.len()];
        let mut surprise = 0.0;
        for (index, &(point, value)) in seen.iter().enumerate() {
            let (expected, own) = (estimates[wanted + index], factors[wanted + index].clone());
            let deviation = (expected.variance + spread.noise.powi(2)).sqrt();
            let error = (value - expected.mean) / deviation;
            surprise += error * error / 2.0 + deviation.ln();
            for row in (0..wanted).chain(wanted + index + 1..points.len()) {
                let known: f64 = own.iter().zip(&factors[row]).map(|(a, b)| a * b).sum();
                let factor = (covariance(point, points[row]) - known) / deviation;
                estimates[row].mean += factor * error;
                estimates[row].variance -= factor * factor;
                factors[row].push(factor);
            }
        }
        estimates.truncate(wanted);
        (estimates, surprise)
    }
}

/// The logarithm of one figure of each run that has figures. Settings tend to act as factors.
fn logarithms(runs: &[Run], figure: fn(Figures) -> f64) -> Vec<(usize, f64)> {
    let of = |&(point, figures): &Run| Some((point, figure(figures?).ln()));
    runs.iter().filter_map(of).collect()
}

#[cfg(test)]
#[path = "sweep_search_tests.rs"]
mod tests;
