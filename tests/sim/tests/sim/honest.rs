//! Runs without Byzantine members: overloaded machines, determinism, and a service that is wrong.

use bftfs_host::HostedService;
use bftfs_proto::caching::Caching;
use bftfs_proto::client::How;
use bftfs_proto::contents::Contents;
use bftfs_proto::service::{Context, Nudge, Reading, Service};
use bftfs_proto::types::{SessionId, Wall};
use bftfs_proto::{Tree, codec};
use bftfs_sim::invariants::Violation;
use bftfs_sim::linear::Marked;
use bftfs_sim::order::Order;
use bftfs_sim::register::{Command, CommandResult, Registers};
use bftfs_sim::workload::{ListsLoad, Workload};
use bftfs_sim::{Choices, Load, World};
use bytes::Bytes;
use fastrand::Rng;

use super::search::first_finding;

#[test]
fn replicas_on_overloaded_machines_keep_their_primary() {
    for seed in 1..=40 {
        let choices = Choices { starved: true, ..Choices::honest(None) };
        let report = Load::Lists.run(seed, &choices);
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

#[test]
fn equal_seeds_give_equal_runs() {
    let run = |seed| Load::Lists.run(seed, &Choices::honest(Some(4)));
    let (first, second) = (run(1), run(1));
    assert_eq!(first.trace, second.trace);
    assert!(first.completed > 0, "the run did something");
    assert_ne!(first.trace, run(2).trace);
}

/// Registers that answer fast reads with the previous value.
#[derive(Clone, Copy, Debug)]
struct Stale;

/// The key of a register's previous value.
fn before(name: &[u8]) -> Vec<u8> {
    [name, b"before"].concat()
}

impl Caching for Stale {}

impl HostedService for Stale {}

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
    let run = |seed| World::new(seed, &Choices::honest(Some(4)), StaleLoad::default()).run();
    first_finding(&["I10"], run).unwrap();
}
