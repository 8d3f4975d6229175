//! Tests of the search on seeded surfaces whose true best point is known.

use loadgen::random::Random;

use super::*;

/// The default grid on two CPUs: 108 points.
const SHAPE: [usize; 5] = [2, 3, 3, 2, 3];
const SEEDS: u64 = 40;

fn uniform(random: &mut Random) -> f64 {
    random.below(1 << 30) as f64 / f64::from(1 << 30)
}

/// A factor whose logarithm is about normal, with this standard deviation.
fn noise(random: &mut Random, deviation: f64) -> f64 {
    let normal = (0..12).map(|_| uniform(random)).sum::<f64>() - 6.0;
    (normal * deviation).exp()
}

/// The true figures of each point. Each setting has its peak anywhere, and costs up to a factor of
/// 1.1 to 4 away from it. Two pairs of settings interact. The p99 grows with one setting.
fn surface(random: &mut Random) -> Vec<Option<Figures>> {
    let hills = SHAPE.map(|_| (uniform(random), random.pick(&[0.1, 0.2, 0.4, 1.4])));
    let pairs = [(0, 1), (2, 4)].map(|pair| (pair, 0.6 * (uniform(random) - 0.5)));
    let figures = |place: &Vec<f64>| {
        let hills = hills.iter().zip(place);
        let alone = hills.map(|((peak, height), at)| -height * (at - peak).powi(2));
        let together = pairs.map(|((one, two), weight)| weight * place[one] * place[two]);
        Some(Figures {
            rate: 1e6 * alone.chain(together).sum::<f64>().exp(),
            p99_ms: 5.0 * 20_f64.powf(place[3]),
        })
    };
    Search::new(&SHAPE, 0.0)
        .places
        .iter()
        .map(figures)
        .collect()
}

fn run(truth: Option<Figures>, deviation: f64, random: &mut Random) -> Option<Figures> {
    truth.map(|truth| Figures {
        rate: truth.rate * noise(random, deviation),
        p99_ms: truth.p99_ms * noise(random, 2.0 * deviation),
    })
}

/// The choice after a quarter of the grid's runs.
fn choose(bound_ms: f64, mut measure: impl FnMut(usize) -> Option<Figures>) -> Option<usize> {
    let search = Search::new(&SHAPE, bound_ms);
    let mut runs = Vec::new();
    for _ in 0..search.places.len() / 4 {
        let point = search.next(&runs)?;
        runs.push((point, measure(point)));
    }
    search.choice(&runs)
}

/// For each seed, the true rate of a choice as a share of the true best, or 0 if the choice breaks
/// the bound. The first list is for the search, the second for the fastest run of a full grid.
fn shares(deviation: f64, bound_ms: f64, is_refused: fn(usize) -> bool) -> [Vec<f64>; 2] {
    let mut shares = [Vec::new(), Vec::new()];
    for seed in 0..SEEDS {
        let random = &mut Random::new(seed);
        let mut truth = surface(random);
        let points = 0..truth.len();
        for point in points.clone().filter(|point| is_refused(*point)) {
            truth[point] = None;
        }
        let usable = |figures: Option<Figures>| match figures {
            Some(figures) if figures.p99_ms <= bound_ms => figures.rate,
            _ => 0.0,
        };
        let best = truth.iter().copied().map(usable).fold(0.0, f64::max);
        let mut measure = |point: usize| run(truth[point], deviation, random);
        let searched = choose(bound_ms, &mut measure).expect("a choice");
        let grid = points.map(|point| (point, usable(measure(point))));
        let fastest = grid.max_by(|one, two| one.1.total_cmp(&two.1));
        shares[0].push(usable(truth[searched]) / best);
        shares[1].push(usable(truth[fastest.expect("points").0]) / best);
    }
    shares
}

fn mean(shares: &[f64]) -> f64 {
    shares.iter().sum::<f64>() / shares.len() as f64
}

/// The part of the seeds that ended within 5 percent of the best.
fn hits(shares: &[f64]) -> f64 {
    shares.iter().filter(|share| **share >= 0.95).count() as f64 / shares.len() as f64
}

#[test]
#[ignore = "scripts/check runs it"]
fn with_little_noise_the_choice_is_within_5_percent_of_the_best() {
    let [search, _] = shares(0.03, 1000.0, |_| false);
    assert!(hits(&search) >= 0.9 && mean(&search) >= 0.98, "{search:?}");
}

#[test]
#[ignore = "scripts/check runs it"]
fn with_much_noise_the_choice_beats_the_fastest_run_of_a_full_grid() {
    let [search, grid] = shares(0.1, 50.0, |_| false);
    assert!(hits(&search) >= 0.8 && mean(&search) >= 0.96, "{search:?}");
    assert!(mean(&search) > mean(&grid), "{search:?} {grid:?}");
    assert!(!search.contains(&0.0), "a choice breaks the bound");
}

#[test]
#[ignore = "scripts/check runs it"]
fn refused_points_do_not_mislead() {
    // Too many cores, or the largest batch with the smallest block.
    let is_refused = |point| point >= 54 || (36..42).contains(&point);
    let [search, _] = shares(0.1, 1000.0, is_refused);
    assert!(hits(&search) >= 0.8 && mean(&search) >= 0.96, "{search:?}");
}

#[test]
fn nothing_is_chosen_without_a_run_within_the_bound() {
    let slow = Figures {
        rate: 1e6,
        p99_ms: 51.0,
    };
    assert_eq!(choose(50.0, |_| Some(slow)), None);
    assert_eq!(choose(50.0, |_| None), None);
}

#[test]
fn a_refused_point_is_not_run_again() {
    let search = Search::new(&[1, 3], 50.0);
    assert_eq!(search.next(&[(0, None), (2, None)]), Some(1));
    assert_eq!(search.next(&[(0, None), (2, None), (1, None)]), None);
}
