//! Byzantine replicas and clients: each role alone, seeds that once failed, and more Byzantine
//! replicas than are tolerated.

use bftfs_adversary::Role;
use bftfs_sim::workload::{FilesLoad, ListsLoad};
use bftfs_sim::{Choices, RunReport, World};

/// Seeds that once failed with the cast that they choose; see `docs/testing.md`.
const ONCE_FAILED: [u64; 22] = [
    21, 105, 130, 133, 142, 164, 190, 208, 509, 3704, 7635, 3076, 50_275, 52_154, 52_662, 304_990,
    3_200_464, 3_405_076, 4_201_492, 661, 21_609, 6_002_748,
];
/// Seeds that once failed with two Byzantine clients.
const ONCE_FAILED_BY_CLIENTS: [u64; 4] = [4, 23, 86, 99];

fn run(seed: u64, choices: &Choices) -> RunReport {
    if seed.is_multiple_of(2) {
        World::new(seed, choices, FilesLoad::of(seed)).run()
    } else {
        World::new(seed, choices, ListsLoad::default()).run()
    }
}

fn passes(seed: u64, choices: &Choices) {
    let report = run(seed, choices);
    assert_eq!(report.violation, None, "seed {seed}, {:?}", report.cast);
}

#[test]
fn seeds_that_failed_once_with_liars_pass() {
    let no_caches = Choices { no_caches: true, ..Choices::default() };
    ONCE_FAILED.iter().for_each(|seed| passes(*seed, &no_caches));
    let choices = Choices { rogues: Some(2), ..no_caches };
    ONCE_FAILED_BY_CLIENTS.iter().for_each(|seed| passes(*seed, &choices));
}

/// With `--replicas 7 --liars 2 --role turncoat --faulty 0 --no-caches`.
#[test]
fn seeds_that_failed_once_with_two_turncoats_pass() {
    let honest = Choices { no_caches: true, ..Choices::honest(Some(7)) };
    let choices = Choices { role: Some(Role::Turncoat), liars: Some(2), rogues: None, ..honest };
    [86, 217].iter().for_each(|seed| passes(*seed, &choices));
}

/// With `--workload lists --role silent-to-one`.
#[test]
fn a_client_need_not_wait_for_a_replica_that_fetched_its_state() {
    let choices = Choices { role: Some(Role::SilentToOne), ..Choices::default() };
    for seed in [56, 1156] {
        let report = World::new(seed, &choices, ListsLoad::default()).run();
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

/// With `--workload large`. Seed 158 once failed for a fault of the checker.
#[test]
fn large_answers_are_undone() {
    let run = |seed, role| {
        let choices = Choices { role, ..Choices::default() };
        let report = World::new(seed, &choices, ListsLoad::large()).run();
        assert_eq!(report.violation, None, "seed {seed}");
        report.undone
    };
    run(158, None);
    assert!((1..=30).map(|seed| run(seed, Some(Role::Turncoat))).sum::<u64>() > 30);
}

#[test]
fn links_follow_no_revocation_that_is_undone() {
    let choices = Choices { role: Some(Role::Turncoat), rogues: Some(1), ..Choices::default() };
    let undone = (1..=30).map(|seed| {
        let report = World::new(seed, &choices, ListsLoad::revocations()).run();
        assert_eq!(report.violation, None, "seed {seed}");
        report.undone
    });
    assert!(undone.sum::<u64>() > 30);
}

/// Runs on lists, and returns how many replicas were replaced.
fn replaced(seed: u64, choices: Choices) -> u64 {
    let choices = Choices { replace: true, faulty: Some(0), ..choices };
    let report = World::new(seed, &choices, ListsLoad::default()).run();
    assert_eq!(report.violation, None, "seed {seed}, {:?}", report.cast);
    report.replaced
}

/// Seed 336 once left two replicas behind; with 361 and 134, new machines accused correct ones.
#[test]
fn replicas_are_replaced_by_others() {
    let once_failed = [134, 336, 361].map(|seed| replaced(seed, Choices::honest(Some(4))));
    assert!(once_failed.iter().all(|count| *count > 0), "{once_failed:?}");
    let replaced: u64 = (1..=60).map(|seed| replaced(seed, Choices::default())).sum();
    assert!(replaced >= 30, "only {replaced}");
}

#[test]
fn replicas_are_added_and_removed() {
    let choices = Choices { resize: true, faulty: Some(0), ..Choices::default() };
    let resized = (1..=100).map(|seed| {
        let report = World::new(seed, &choices, ListsLoad::default()).run();
        assert_eq!(report.violation, None, "seed {seed}, {:?}", report.cast);
        report.resized
    });
    let resized: u64 = resized.sum();
    assert!(resized >= 30, "only {resized}");
}

/// It once failed because an idle client believed an answer after the last decision of the run.
#[test]
fn seed_288_passes() {
    passes(288, &Choices::default());
}

#[test]
fn seeds_in_which_a_replica_did_not_catch_up_pass() {
    [20_072_300, 20_087_298, 20_089_669].iter().for_each(|seed| passes(*seed, &Choices::default()));
}

#[test]
fn every_role_is_tolerated_as_primary_and_as_backup() {
    for role in Role::ALL {
        let honest = Choices::honest(Some(4));
        let any = Choices { role: Some(*role), liars: Some(1), ..honest };
        [1, 2, 3].iter().for_each(|seed| passes(*seed, &any));
        passes(4, &Choices { backups_only: true, ..any });
    }
}

#[test]
fn equal_seeds_with_liars_give_equal_runs() {
    let choices = Choices { liars: Some(2), rogues: Some(1), ..Choices::honest(Some(7)) };
    let (first, second) = (run(7, &choices), run(7, &choices));
    assert_eq!(first.trace, second.trace);
    assert_eq!(first.cast.liars.len(), 2);
}

/// Returns the violation of the first seed that fails with two Byzantine replicas of four.
fn two_liars(role: Role) -> String {
    let choices = Choices { role: Some(role), liars: Some(2), ..Choices::honest(Some(4)) };
    let fails = |seed| World::new(seed, &choices, ListsLoad::default()).run().violation;
    (1..20).find_map(fails).unwrap_or_default()
}

#[test]
fn more_liars_than_are_tolerated_are_noticed() {
    assert!(two_liars(Role::Equivocate).starts_with("I3"), "{}", two_liars(Role::Equivocate));
    assert!(two_liars(Role::WrongVotes).starts_with("I7"), "{}", two_liars(Role::WrongVotes));
    assert!(two_liars(Role::Silent).starts_with("I13"), "{}", two_liars(Role::Silent));
}
