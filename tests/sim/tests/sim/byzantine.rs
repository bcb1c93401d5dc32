//! Byzantine replicas and clients: each role alone, with undo and with changes of the members, and
//! more Byzantine replicas than are tolerated.

use bftfs_adversary::Role;
use bftfs_sim::workload::ListsLoad;
use bftfs_sim::{Choices, Load, RunReport, World};

use super::search::{SEEDS_MAX, first_finding};

fn run(seed: u64, choices: &Choices) -> RunReport {
    if seed.is_multiple_of(2) {
        Load::Files.run(seed, choices)
    } else {
        Load::Lists.run(seed, choices)
    }
}

fn passes(seed: u64, choices: &Choices) {
    let report = run(seed, choices);
    assert_eq!(report.violation, None, "seed {seed}, {:?}", report.cast);
}

/// So many `seeds` pass, and as many more as it takes to reach 30 of the events under test.
#[track_caller]
fn pass(seeds: u64, choices: Choices, load: fn() -> ListsLoad, events: fn(&RunReport) -> u64) {
    let mut reached = 0;
    for seed in 1..=SEEDS_MAX {
        let report = World::new(seed, &choices, load()).run();
        assert_eq!(report.violation, None, "seed {seed}, {:?}", report.cast);
        reached += events(&report);
        if seed >= seeds && reached >= 30 {
            return;
        }
    }
    panic!("only {reached} in {SEEDS_MAX} seeds");
}

#[test]
fn large_answers_are_undone() {
    let choices = Choices { role: Some(Role::Turncoat), ..Choices::default() };
    pass(30, choices, ListsLoad::large, |report| report.undone);
}

#[test]
fn links_follow_no_revocation_that_is_undone() {
    let choices = Choices { role: Some(Role::Turncoat), rogues: Some(1), ..Choices::default() };
    pass(30, choices, ListsLoad::revocations, |report| report.undone);
}

#[test]
fn two_turncoats_among_seven_are_tolerated() {
    let honest = Choices::honest(Some(7));
    let choices = Choices { role: Some(Role::Turncoat), liars: Some(2), ..honest };
    pass(5, choices, ListsLoad::default, |report| report.view);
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

#[test]
fn more_liars_than_are_tolerated_are_noticed() {
    for (role, by) in [
        (Role::Equivocate, ["I1", "I3"]),
        (Role::WrongVotes, ["I1", "I6"]),
        (Role::Silent, ["I13", "I22"]),
    ] {
        let choices = Choices { role: Some(role), liars: Some(2), ..Choices::honest(Some(4)) };
        let run = |seed| Load::Lists.run(seed, &choices);
        first_finding(&by, run).unwrap_or_else(|others| panic!("{role}: {others}"));
    }
}

mod long {
    use super::*;

    #[test]
    fn replicas_are_replaced_by_others() {
        let choices = Choices { replace: true, faulty: Some(0), ..Choices::default() };
        pass(60, choices, ListsLoad::default, |report| report.replaced);
    }

    #[test]
    fn replicas_are_added_and_removed() {
        let choices = Choices { resize: true, faulty: Some(0), ..Choices::default() };
        pass(100, choices, ListsLoad::default, |report| report.resized);
    }
}
