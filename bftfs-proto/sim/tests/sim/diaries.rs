//! Mounts that write behind.

use bftfs_adversary::Role;
use bftfs_sim::faults::Sabotage;
use bftfs_sim::workload::DiariesLoad;
use bftfs_sim::{Choices, World};

fn run(seed: u64) -> Option<String> {
    World::new(seed, &Choices::default(), DiariesLoad::of(seed)).run().violation
}

#[test]
fn what_a_mount_has_acknowledged_is_true() {
    for seed in 1..=60 {
        assert_eq!(run(seed), None, "seed {seed}");
    }
}

/// `docs/testing.md` lists the bug that they found.
#[test]
fn seeds_that_failed_once_pass() {
    for seed in [1120, 1320, 6240] {
        assert_eq!(run(seed), None, "seed {seed}");
    }
}

/// What the first seed from `first` on finds if a rule is broken. With the rule, it must pass. Only
/// every third seed has links that fail, and a change of the mount may move the one that finds it.
fn found(first: u64, role: Option<Role>, sabotage: Sabotage) -> String {
    let fails = |seed, sabotage| {
        let choices = Choices { role, sabotage, ..Choices::default() };
        World::new(seed, &choices, DiariesLoad::of(seed)).run().violation
    };
    let mut seeds = (first..).step_by(3).take(300);
    let failed = |seed| Some((seed, fails(seed, Some(sabotage))?));
    let (seed, found) = seeds.find_map(failed).expect("a seed finds it");
    assert_eq!(fails(seed, None), None, "seed {seed}");
    found
}

#[test]
fn broken_rules_of_mounts_are_found() {
    let found = found(27, Some(Role::SilentToOne), Sabotage::TrustDelegation);
    assert!(found.starts_with("I10: read"), "{found:.200}");
}

#[test]
fn replicas_that_reclaim_after_five_seconds_are_found() {
    let found = found(42, None, Sabotage::ReclaimEarly);
    assert!(found.starts_with("I28"), "{found:.200}");
}
