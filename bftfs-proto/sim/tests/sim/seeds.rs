//! Seeds that once failed, negative controls, and determinism.

use bftfs_proto::caching::Caching;
use bftfs_proto::client::How;
use bftfs_proto::contents::Contents;
use bftfs_proto::service::{Context, Nudge, Reading, Service};
use bftfs_proto::types::{SessionId, Wall};
use bftfs_proto::{Tree, codec};
use bftfs_sim::faults::Sabotage;
use bftfs_sim::invariants::Violation;
use bftfs_sim::linear::Marked;
use bftfs_sim::order::Order;
use bftfs_sim::register::{Command, CommandResult, Registers};
use bftfs_sim::workload::{FilesLoad, ListsLoad, Workload};
use bftfs_sim::{Choices, World};
use bytes::Bytes;
use fastrand::Rng;

/// `docs/testing.md` lists the bug that each of them found.
const ONCE_FAILED: [u64; 13] =
    [195, 198, 252, 345, 933, 1602, 1653, 1680, 4872, 6753, 7870, 8696, 8717];

/// The same, with bad disks and clocks; even seeds use the file service.
const ONCE_FAILED_ON_BAD_DISKS: [u64; 15] = [
    84, 1156, 3285, 3644, 3816, 5109, 5370, 5402, 40_000, 40_356, 40_413, 50_416, 50_507, 50_591,
    50_860,
];

#[test]
fn seeds_that_failed_once_on_bad_disks_pass() {
    let choices =
        Choices { liars: Some(0), rogues: Some(0), no_caches: true, ..Choices::default() };
    for seed in ONCE_FAILED_ON_BAD_DISKS {
        let report = if seed.is_multiple_of(2) {
            World::new(seed, &choices, FilesLoad::of(seed)).run()
        } else {
            World::new(seed, &choices, ListsLoad::default()).run()
        };
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

#[test]
fn seeds_that_failed_once_pass() {
    let choices = Choices { no_caches: true, ..Choices::honest(None) };
    for seed in ONCE_FAILED {
        let report = World::new(seed, &choices, ListsLoad::default()).run();
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

#[test]
fn seeds_that_failed_once_with_caches_pass() {
    for seed in [10_038, 11_964, 9_005_640, 9_057_212, 9_089_784] {
        let report = World::new(seed, &Choices::default(), FilesLoad::of(seed)).run();
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

#[test]
fn a_replica_that_caught_up_votes_again() {
    let report = World::new(9_010_011, &Choices::default(), ListsLoad::default()).run();
    assert_eq!(report.violation, None);
}

#[test]
fn replicas_on_overloaded_machines_keep_their_primary() {
    for seed in 1..=40 {
        let choices = Choices { starved: true, ..Choices::honest(None) };
        let report = World::new(seed, &choices, ListsLoad::default()).run();
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

#[test]
fn equal_seeds_give_equal_runs() {
    let run = || World::new(11, &Choices::honest(Some(4)), ListsLoad::default()).run();
    let (first, second) = (run(), run());
    assert_eq!(first.trace, second.trace);
    assert!(first.events > 500, "the run did something");
    let other = World::new(12, &Choices::honest(Some(4)), ListsLoad::default()).run();
    assert_ne!(first.trace, other.trace);
}

/// Returns how many of 40 seeds violate an invariant.
fn red(sabotage: Sabotage) -> usize {
    let sabotage = Some(sabotage);
    let choices = Choices { sabotage, no_caches: true, ..Choices::honest(Some(4)) };
    let run = |seed| World::new(seed, &choices, ListsLoad::default()).run();
    (1..=40).filter(|seed| run(*seed).violation.is_some()).count()
}

#[test]
fn a_vote_before_its_record_is_found() {
    assert!(red(Sabotage::EarlySend) > 20);
}

#[test]
fn a_diverged_state_is_found() {
    assert!(red(Sabotage::StateDrift) > 10);
}

#[test]
fn trust_in_unsynced_data_is_found() {
    for (sabotage, first) in [(Sabotage::TrustCache, 7), (Sabotage::TrustReboot, 106)] {
        let faulty = Some(1);
        let sabotaged = Some(sabotage);
        let honest = Choices { no_caches: true, ..Choices::honest(Some(4)) };
        let choices = Choices { sabotage: sabotaged, faulty, ..honest };
        let run = |seed| World::new(seed, &choices, ListsLoad::default()).run().violation;
        let found = (first..first + 60).find_map(run).unwrap_or_default();
        assert!(found.starts_with("I9"), "{sabotage:?}: {found:.200}");
    }
}

/// Registers that answer fast reads with the previous value.
#[derive(Clone, Copy, Debug)]
struct Stale;

/// The key of a register's previous value.
fn before(name: &[u8]) -> Vec<u8> {
    [name, b"before"].concat()
}

impl Caching for Stale {}

impl Service for Stale {
    fn genesis(&self, _: &mut Tree) {}

    fn execute(
        &self,
        state: &mut Tree,
        context: &Context,
        operation: &Bytes,
        nudges: &mut Vec<Nudge>,
    ) -> Contents {
        if let Ok(Command::Append(name, _) | Command::Put(name, _)) = codec::decode(operation) {
            let value =
                state.try_get(&name).ok().flatten().map(|value| value.to_vec()).unwrap_or_default();
            state.insert(&before(&name), value);
        }
        Registers.execute(state, context, operation, nudges)
    }

    fn query(&self, state: &Tree, context: &Context, operation: &Bytes) -> Option<Reading> {
        match codec::decode(operation) {
            Ok(Command::Get(name)) => {
                let (value, version) = Registers::read(state, &before(&name));
                Some(Reading {
                    result: codec::encode(&CommandResult::Value(value)).into(),
                    version,
                })
            }
            _ => Registers.query(state, context, operation),
        }
    }

    fn unreadable(&self) -> Bytes {
        Bytes::from_static(b"unreadable")
    }

    fn session_closed(&self, _: &mut Tree, _: SessionId, _: Wall, _: &mut Vec<Nudge>) {}
}

/// The workload of lists and registers on this service.
#[derive(Debug, Default)]
struct StaleLoad(ListsLoad);

impl Workload for StaleLoad {
    type Service = Marked<Stale>;

    fn service(&self) -> Self::Service {
        Marked(Stale)
    }

    fn next_operation(&mut self, rng: &mut Rng, ticket: u64) -> (Bytes, How) {
        self.0.next_operation(rng, ticket)
    }

    fn repeat(&mut self, ticket: u64, earlier: u64) -> Option<Bytes> {
        self.0.repeat(ticket, earlier)
    }

    fn rogue_operation(&self, rng: &mut Rng) -> Bytes {
        self.0.rogue_operation(rng)
    }

    fn complete(&mut self, ticket: u64, result: &Bytes) -> Result<(), Violation> {
        self.0.complete(ticket, result)
    }

    fn judge(&self, order: &Order, state: &Tree) -> Result<(), Violation> {
        self.0.judge(order, state)
    }
}

#[test]
fn stale_results_on_which_all_replicas_agree_are_found() {
    let violation =
        |seed| World::new(seed, &Choices::honest(Some(4)), StaleLoad::default()).run().violation;
    let stale = |seed: &u64| violation(*seed).is_some_and(|v| v.starts_with("I10"));
    assert!((1..=20).filter(stale).count() > 15);
}
