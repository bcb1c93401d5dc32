//! The ratio of two columns' times, and what the rounds allow to say about it.

use serde::Serialize;

use crate::stats::{Summary, median};

/// Fewer rounds give no verdict.
pub(crate) const ROUNDS_MIN: usize = 3;
/// An interval reaches at least this factor to each side. All rounds use the same clusters, and
/// with caches, ratios on new ones differ by about that much (`bench/RESULTS.md`).
const MARGIN_FACTOR_MIN: f64 = 1.05;
/// The 97.5 % quantiles of Student's t, by degrees of freedom.
const STUDENT_T: [(usize, f64); 11] = [
    (2, 4.303),
    (3, 3.182),
    (4, 2.776),
    (5, 2.571),
    (6, 2.447),
    (7, 2.365),
    (8, 2.306),
    (10, 2.228),
    (14, 2.145),
    (20, 2.086),
    (40, 2.021),
];

/// How a column compares with its base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    /// The whole interval is below 1.
    Faster,
    /// The whole interval is above 1.
    Slower,
    /// The interval contains 1.
    WithinNoise,
    /// The machine was busy.
    Busy,
    /// There were fewer than [`ROUNDS_MIN`] rounds.
    TooFewRounds,
}

/// The time of a column as a multiple of that of its base.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Estimate {
    /// The ratio of the medians, as in the tables.
    pub ratio: f64,
    /// The ratios within each round.
    pub rounds: Summary,
    /// A confidence interval of at least 95 %; `None` on a busy machine or with too few rounds.
    pub interval: Option<[f64; 2]>,
    /// What follows from them.
    pub verdict: Verdict,
}

impl Estimate {
    /// Compares a `column` with its `base`. These and each column of their `table` are the seconds
    /// of the same rounds. Returns `None` if there are no rounds.
    pub(crate) fn of(column: &[f64], base: &[f64], table: &[&[f64]], busy: bool) -> Option<Self> {
        let ratios = Vec::from_iter(column.iter().zip(base).map(|(time, base)| time / base));
        let (ratio, rounds) = (median(column)? / median(base)?, Summary::of(&ratios)?);
        if busy || ratios.len() < ROUNDS_MIN {
            let verdict = if busy { Verdict::Busy } else { Verdict::TooFewRounds };
            return Some(Self { ratio, rounds, interval: None, verdict });
        }
        // Three ratios often agree by chance. The other columns then still show the noise.
        let margin = margin(&[column, base])?.max(margin(table)?).max(MARGIN_FACTOR_MIN);
        let centre = mean_log(ratios.iter().copied()).exp();
        let (low, high) = (ratio.min(centre / margin), ratio.max(centre * margin));
        let verdict = match (low > 1.0, high < 1.0) {
            (true, _) => Verdict::Slower,
            (_, true) => Verdict::Faster,
            _ => Verdict::WithinNoise,
        };
        Some(Self { ratio, rounds, interval: Some([low, high]), verdict })
    }
}

/// Returns the factor by which the ratio of two of `columns` is uncertain, at 95 %. This is the
/// analysis of variance of logarithms with rounds as blocks: for two columns, the paired t-test.
fn margin(columns: &[&[f64]]) -> Option<f64> {
    let rounds = columns.first()?.len();
    let round_mean = |round: usize| mean_log(columns.iter().map(|column| column[round]));
    let grand_mean = mean_log(columns.concat().into_iter());
    let mut squares = 0.0;
    for column in columns {
        let effect = mean_log(column.iter().copied()) - grand_mean;
        for (round, seconds) in column.iter().enumerate() {
            squares += (seconds.ln() - round_mean(round) - effect).powi(2);
        }
    }
    let freedom = (columns.len() - 1) * (rounds - 1);
    let (_, t) = STUDENT_T.iter().rfind(|(listed, _)| *listed <= freedom)?;
    Some((t * (2.0 * squares / (freedom * rounds) as f64).sqrt()).exp())
}

fn mean_log(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = values.len() as f64;
    values.map(f64::ln).sum::<f64>() / count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fill::mix;

    /// The estimates of 2000 benchmarks whose first column takes `ratio` times as long as two
    /// others. Each column has its `noise`, and the machine drifts by 30 % between rounds.
    fn simulate(ratio: f64, noise: [f64; 3], rounds: usize) -> Vec<Estimate> {
        let mut uniform = (0..).map(|seed| mix(seed) as f64 / u64::MAX as f64 - 0.5);
        let mut factor = |noise: f64| (noise * uniform.by_ref().take(12).sum::<f64>()).exp();
        let benchmark = |_| {
            let drift = Vec::from_iter((0..rounds).map(|_| factor(0.3)));
            let [a, b, c] = [(ratio, 0), (1.0, 1), (1.0, 2)].map(|(time, at)| {
                Vec::from_iter(drift.iter().map(|drift| time * drift * factor(noise[at])))
            });
            Estimate::of(&a, &b, &[&a, &b, &c], false).expect("there are rounds")
        };
        (0..2000).map(benchmark).collect()
    }

    fn share(estimates: &[Estimate], verdict: Verdict) -> f64 {
        estimates.iter().filter(|it| it.verdict == verdict).count() as f64 / estimates.len() as f64
    }

    #[test]
    fn the_margin_of_two_columns_is_that_of_the_paired_t_test() {
        // The differences 0.1, 0.2 and 0.3 have the deviation 0.1, and 4.303 * 0.1 / √3 = 0.2484.
        let [a, b] = [[1.1, 5.2, 2.3], [1.0, 5.0, 2.0]].map(|logs| logs.map(f64::exp));
        assert!((margin(&[&a, &b]).expect("three rounds").ln() - 0.2484).abs() < 1e-4);
    }

    #[test]
    fn equal_columns_are_within_the_noise_nineteen_times_in_twenty() {
        for (noise, rounds) in [([0.1; 3], 3), ([0.2, 0.02, 0.02], 3), ([0.2; 3], 10)] {
            let share = share(&simulate(1.0, noise, rounds), Verdict::WithinNoise);
            // The share of 2000 benchmarks has a standard error of 0.005.
            assert!(share >= 0.94, "{share} with {noise:?} in {rounds} rounds");
        }
    }

    #[test]
    fn a_difference_is_found_although_the_machine_drifts() {
        assert!(share(&simulate(1.45, [0.05; 3], 3), Verdict::Slower) > 0.95);
        assert!(share(&simulate(0.85, [0.05; 3], 6), Verdict::Faster) > 0.95);
    }

    #[test]
    fn the_intervals_of_two_benchmarks_nearly_always_overlap() {
        let intervals =
            Vec::from_iter(simulate(1.2, [0.1; 3], 3).iter().flat_map(|it| it.interval));
        let apart = intervals.windows(2).filter(|it| it[0][1] < it[1][0] || it[1][1] < it[0][0]);
        assert!(apart.count() < intervals.len() / 200);
    }

    #[test]
    fn rounds_that_agree_by_chance_prove_nothing() {
        let verdict = |seconds: f64, third: [f64; 3]| {
            let (a, b) = ([seconds; 3], [1.0; 3]);
            Estimate::of(&a, &b, &[&a, &b, &third], false).expect("three rounds").verdict
        };
        assert_eq!(verdict(1.1, [1.0; 3]), Verdict::Slower);
        assert_eq!(verdict(1.1, [0.8, 1.0, 1.2]), Verdict::WithinNoise);
        assert_eq!(verdict(1.03, [1.0; 3]), Verdict::WithinNoise);
    }
}
