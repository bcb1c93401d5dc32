//! Snapshots and retention: seeds give each checker something to judge, and each can fail.

use std::collections::BTreeSet;

use bftfs_fs::history::{HistoryChange, history};
use bftfs_fs::{
    Call, Credentials, Errno, FileSystem, Ino, LEVEL, Operation, Outcome, ROOT, Response,
    decode_outcome, encode_outcome,
};
use bftfs_proto::Tree;
use bftfs_proto::service::{Context, Service};
use bftfs_proto::types::{ClientId, Seq, SessionId, Wall};
use bftfs_sim::coverage::Sight;
use bftfs_sim::linear::Calls;
use bftfs_sim::{Choices, Load, past};
use bytes::Bytes;

use crate::search::SEEDS_MAX;

#[test]
fn seeds_give_each_checker_something_to_judge() {
    let mut unseen = BTreeSet::from_iter(Sight::ALL);
    for seed in 1..=SEEDS_MAX {
        let report = Load::History.run(seed, &Choices::default());
        assert_eq!(report.violation, None, "seed {seed}");
        let seen = report.sights.unwrap();
        unseen.retain(|sight| !seen.contains(sight));
        if unseen.is_empty() {
            return;
        }
    }
    panic!("no seed has {unseen:?}");
}

/// One server and one mount. A test can tell the mount what the server has not done.
#[derive(Clone)]
struct Scene {
    service: FileSystem,
    states: Vec<Tree>,
    calls: Calls,
}

fn encode(operation: &Operation) -> Bytes {
    Call { credentials: Credentials::default(), operation: operation.clone() }.encode()
}

fn append(ino: Ino, data: &'static str) -> Operation {
    Operation::Write { ino, offset: 0, append: true, data: data.into() }
}

fn remove(number: u64) -> Operation {
    Operation::ChangeHistory(HistoryChange::Remove { numbers: vec![number] })
}

impl Scene {
    /// With an empty file, which is retained or not.
    fn with_file(is_retained: bool) -> (Self, Ino) {
        let administrators = vec![ClientId(1)];
        let service = FileSystem { administrators, ..FileSystem::new(1 << 30, 100) };
        let mut tree = Tree::new();
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, LEVEL);
        let mut scene = Self { service, states: vec![tree], calls: Calls::default() };
        let retain = HistoryChange::Retain { name: "top".into(), period_secs: 60, owner: None };
        scene.call(&Operation::ChangeHistory(retain)).unwrap();
        let parent = if is_retained { history(scene.state()).retained[0].ino } else { ROOT };
        let (name, exclusive, truncate) = ("log".into(), true, false);
        let create = Operation::Create { parent, name, mode: 0o644, exclusive, mask: 6, truncate };
        let Ok(Response::Attributes(file)) = scene.call(&create) else { panic!() };
        (scene, file.ino)
    }

    fn state(&self) -> &Tree {
        self.states.last().unwrap()
    }

    fn next_ticket(&self) -> u64 {
        self.calls.iter().count() as u64
    }

    fn execute(&mut self, operation: &Operation) -> Outcome {
        let (mut tree, step) = (self.state().clone(), self.states.len() as u64);
        let (client, session) = (ClientId(1), SessionId(1));
        let context = Context { client, session, time: Wall(step), seq: Seq(step) };
        let result = self.service.execute(&mut tree, &context, &encode(operation), &mut Vec::new());
        self.states.push(tree);
        decode_outcome(&result.to_bytes()).unwrap()
    }

    fn answer(&mut self, operation: &Operation, outcome: &Outcome) {
        let ticket = self.next_ticket();
        self.calls.invoke(ticket, encode(operation));
        self.calls.complete(ticket, &encode_outcome(outcome)).unwrap();
    }

    fn call(&mut self, operation: &Operation) -> Outcome {
        let outcome = self.execute(operation);
        self.answer(operation, &outcome);
        outcome
    }

    fn take(&mut self) -> u64 {
        let take = HistoryChange::Take { name: self.next_ticket().to_string(), keep_secs: 60 };
        self.call(&Operation::ChangeHistory(take)).unwrap();
        history(self.state()).snapshots.last().unwrap().number
    }

    fn violation(&self) -> Option<String> {
        past::judge(&self.calls, |_| 0, &Vec::from_iter(&self.states)).err()
    }

    /// It is correct, and has this violation after the fault.
    #[track_caller]
    fn finds(&self, violation: &str, fault: impl FnOnce(&mut Self)) {
        assert_eq!(self.violation(), None);
        let mut faulty = self.clone();
        fault(&mut faulty);
        let found = faulty.violation().unwrap_or_default();
        assert!(found.starts_with(violation), "{found:?}");
    }
}

#[test]
fn a_snapshot_that_changes_or_vanishes_is_found() {
    let [(mut scene, ino, number), (other, ..)] = ["true", "fake"].map(|data| {
        let (mut scene, ino) = Scene::with_file(false);
        scene.call(&append(ino, data)).unwrap();
        let number = scene.take();
        (scene, ino, number)
    });
    scene.call(&append(ino, "later")).unwrap();
    let read = Operation::Getattr { ino }.at(number).unwrap();
    scene.call(&read).unwrap();
    for wrong in [scene.call(&Operation::Getattr { ino }), Err(Errno::ESTALE)] {
        scene.finds("I46: Getattr", |scene| scene.answer(&read, &wrong));
    }
    scene.finds("I46: Read", |scene| scene.states.push(other.state().clone()));
    scene.finds("I46: snapshot", |scene| drop(scene.execute(&remove(number))));
}

#[test]
fn a_snapshot_may_lack_an_append_only_until_that_is_synced() {
    let (mut scene, ino) = Scene::with_file(false);
    let take_while_unsent = |scene: &mut Scene, data, syncs| {
        scene.answer(&append(ino, data), &Ok(Response::Done));
        if syncs {
            scene.call(&Operation::Null).unwrap();
        }
        scene.take();
        scene.execute(&append(ino, data)).unwrap();
    };
    take_while_unsent(&mut scene, "first", false);
    scene.finds("I47", |scene| take_while_unsent(scene, "second", true));
}

#[test]
fn a_cache_that_serves_a_removed_snapshot_is_found() {
    let (mut scene, ino) = Scene::with_file(false);
    let number = scene.take();
    let list = Operation::Snapshots { ino: ROOT, name: None };
    let reads = [Operation::Getattr { ino }.at(number).unwrap(), list];
    let cache = reads.map(|read| (scene.call(&read), read));
    scene.call(&remove(number)).unwrap();
    for (cached, read) in cache {
        assert_ne!(scene.call(&read), cached);
        scene.finds("I48", |scene| scene.answer(&read, &cached));
    }
}

#[test]
fn the_loss_of_a_retained_name_or_byte_is_found() {
    let (mut scene, ino) = Scene::with_file(true);
    let mut other = scene.clone();
    scene.call(&append(ino, "true")).unwrap();
    other.call(&append(ino, "fake")).unwrap();
    // Without the directory, without the file, without its bytes, and with others.
    for wrong in other.states {
        scene.finds("I49: step", |scene| scene.states.push(wrong));
    }
    scene.finds("I49: append", |scene| scene.answer(&append(ino, "lost"), &Ok(Response::Done)));
}
