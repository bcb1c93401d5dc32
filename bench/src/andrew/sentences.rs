//! The conclusions of a report in words, each with its spread.

use super::estimate::{Estimate, Verdict};
use crate::stats::Summary;

/// Says how many of the `operations` of a mount in `mode` were `unordered`.
pub(crate) fn kept_out(mode: &str, unordered: Summary, operations: f64, rounds: usize) -> String {
    let Summary { median, min, max, .. } = unordered;
    let spread = match rounds {
        1 => "one round".to_owned(),
        _ if min == max => "every round".to_owned(),
        _ => format!("{min} to {max}"),
    };
    format!(
        "The read-only path kept {median:.0} of {operations:.0} operations out of the agreement \
         in {mode} ({spread})."
    )
}

/// Says what r/o lookup saves of the time of strict. In the `paper` it saved that many percent.
pub(crate) fn saving(estimate: Estimate, paper: f64) -> String {
    let saved = |ratio| 0.0 - overhead(ratio);
    // A loss is given as a positive cost, and not as a negative saving.
    let (verb, percent): (_, fn(f64) -> f64) =
        if estimate.verdict == Verdict::Slower { ("costs", overhead) } else { ("saves", saved) };
    let spread = format!("{}; paper: saves {paper} %", spread(estimate, percent));
    match doubt(estimate) {
        Some(doubt) => format!("The time that the read-only path saves {doubt} ({spread})."),
        None => format!(
            "The read-only path {verb} {} % of the time of strict ({spread}).",
            percent(estimate.ratio)
        ),
    }
}

/// Says what `subject` costs, beside the percent of the `paper`.
pub(crate) fn cost(subject: &str, estimate: Estimate, paper: Option<f64>) -> String {
    let paper = paper.map(|percent| format!("; paper: {percent} %")).unwrap_or_default();
    let finding = doubt(estimate)
        .map_or_else(|| format!("is {:+} %", overhead(estimate.ratio)), str::to_owned);
    format!("The cost of {subject} {finding} ({}{paper}).", spread(estimate, overhead))
}

/// Returns the words that replace a figure which cannot be believed.
fn doubt(estimate: Estimate) -> Option<&'static str> {
    match estimate.verdict {
        Verdict::Faster | Verdict::Slower => None,
        Verdict::WithinNoise => Some("is within the noise"),
        Verdict::Busy => Some("is unknown: the machine was busy"),
        Verdict::TooFewRounds => Some("is unknown: too few rounds"),
    }
}

/// Formats the interval, or else the range of the rounds. `percent` converts a ratio.
fn spread(estimate: Estimate, percent: fn(f64) -> f64) -> String {
    let (kind, ends) = match estimate.interval {
        Some(interval) => ("", interval),
        None => ("seen: ", [estimate.rounds.min, estimate.rounds.max]),
    };
    match ends.map(percent) {
        [a, b] if a == b => format!("{kind}{a} %"),
        [a, b] => format!("{kind}{} to {} %", a.min(b), a.max(b)),
    }
}

fn overhead(ratio: f64) -> f64 {
    (ratio * 100.0).round() - 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate(ratios: &[f64], busy: bool) -> Estimate {
        let base = vec![1.0; ratios.len()];
        Estimate::of(ratios, &base, &[ratios, &base], busy).expect("there are rounds")
    }

    #[test]
    fn a_saving_is_stated_only_if_the_rounds_show_it() {
        let says = |ratios: &[f64], busy, wanted: &str| {
            let sentence = saving(estimate(ratios, busy), 5.0);
            assert!(sentence.ends_with(&format!("{wanted}; paper: saves 5 %).")), "{sentence}");
        };
        says(&[0.78, 0.8, 0.82], false, "saves 20 % of the time of strict (15 to 25 %");
        says(&[1.12; 3], false, "costs 12 % of the time of strict (7 to 18 %");
        says(&[1.12, 0.8, 0.85], false, "saves is within the noise (-43 to 42 %");
        says(&[0.78, 0.8, 0.82], true, "is unknown: the machine was busy (seen: 18 to 22 %");
        says(&[1.12], false, "is unknown: too few rounds (seen: -12 %");
        says(&[0.8, 1.0], false, "is unknown: too few rounds (seen: 0 to 20 %");
    }

    #[test]
    fn a_count_that_differs_between_rounds_has_its_range() {
        let of = |counts: &[f64]| {
            kept_out("strict", Summary::of(counts).expect("counts"), 9.0, counts.len())
        };
        assert!(of(&[7.0, 4.0, 6.0]).ends_with("(4 to 7)."));
        assert!(of(&[7.0]).ends_with("(one round)."));
    }
}
