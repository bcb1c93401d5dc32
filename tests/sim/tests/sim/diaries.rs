//! Mounts that write behind.

use bftfs_sim::coverage::Branch;
use bftfs_sim::faults::Sabotage;
use bftfs_sim::workload::DiariesLoad;
use bftfs_sim::{Choices, Load, World};

use super::search::first_finding;

fn run(seed: u64) -> Option<String> {
    Load::Diaries.run(seed, &Choices::default()).violation
}

/// Some seed finds that a rule is broken, and passes with the rule. Only every third one has links
/// that fail.
fn is_found(by: &str, sabotage: Sabotage) {
    let run = |third: u64, sabotage| {
        let choices = Choices { sabotage, ..Choices::honest(Some(4)) };
        World::new(3 * third, &choices, DiariesLoad::of(3 * third)).run()
    };
    let third = first_finding(&[by], |third| run(third, Some(sabotage))).unwrap();
    assert_eq!(run(third, None).violation, None, "seed {}", 3 * third);
}

#[test]
fn broken_rules_of_mounts_are_found() {
    is_found("I10", Sabotage::TrustDelegation);
}

#[test]
fn replicas_that_reclaim_after_five_seconds_are_found() {
    is_found("I28", Sabotage::ReclaimEarly);
}

#[test]
fn holders_read_back_what_they_have_dropped() {
    let reads_back = |seed: &u64| {
        let report = Load::Diaries.run(*seed, &Choices::default());
        assert_eq!(report.violation, None, "seed {seed}");
        report.coverage.has(Branch::ReadBack)
    };
    assert_eq!((1..200).step_by(4).filter(reads_back).take(2).count(), 2);
}

mod long {
    use super::*;

    #[test]
    fn what_a_mount_has_acknowledged_is_true() {
        for seed in 1..=60 {
            assert_eq!(run(seed), None, "seed {seed}");
        }
    }
}
