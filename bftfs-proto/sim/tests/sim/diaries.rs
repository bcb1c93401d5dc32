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

/// One seed of several hundred finds these, and a change of the mount moves them all.
#[test]
fn broken_rules_of_mounts_are_found() {
    let rules = [(Sabotage::TrustDelegation, 2304), (Sabotage::HideLoans, 139)];
    for (rule, first) in rules {
        let (role, sabotage) = (Some(Role::SilentToOne), Some(rule));
        let choices = Choices { role, sabotage, ..Choices::default() };
        let fails = |seed| World::new(seed, &choices, DiariesLoad::of(seed)).run().violation;
        let failed = |seed| Some((seed, fails(seed)?));
        let found = (first..first + 1500).find_map(failed);
        let (seed, found) = found.unwrap_or_else(|| panic!("{rule:?}: no seed finds it"));
        assert!(found.starts_with("I10: read"), "{rule:?}, seed {seed}: {found:.200}");
        assert_eq!(run(seed), None, "seed {seed}");
    }
}
